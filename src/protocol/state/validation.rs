//! Checks the writes and version vectors that peers send, before they are merged.
//!
//! A failed check returns a `ProtocolViolation`, for which the caller normally quarantines the peer:
//! - `Malformed`: a size, number or epoch is out of bounds.
//! - `Runaway`: the peer's Lamport counter is implausibly far ahead.
//! - `Crowd`: the version vector would have too many origins.
//! - `Overclaim`: the peer's vector has a dot that no node can have issued yet.
//! - `Impostor`: the peer has a dot of this node's origin that this node has not issued. That can also mean *amnesia*:
//!   this node did issue the dot, and has lost the write.

use std::collections::BTreeSet;

use super::Replicated;
use crate::protocol::model::cell::Write;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::version::{Intervals, ORIGINS_MAX, VersionVector};
use crate::protocol::wire::chunk::Captured;
use crate::protocol::wire::event::ProtocolViolation;

impl Replicated {
    /// Checks that a peer's write may be applied.
    pub(crate) fn validate_write(&self, write: &Write) -> Result<(), ProtocolViolation> {
        let (theirs, ours) = (write.stamp.lamport, self.lamport);
        // Only messages of the current epoch are accepted, so no write in them can have a later one.
        if !write.is_well_formed() || write.stamp.epoch > self.epoch {
            return Err(ProtocolViolation::Malformed);
        }
        if self.is_runaway(theirs) {
            return Err(ProtocolViolation::Runaway { theirs, ours });
        }
        self.validate_own_dot(write.last_dot())
    }

    /// Checks that the vector has room for all origins of these writes.
    pub(crate) fn validate_origin_count(&self, writes: &[Write]) -> Result<(), ProtocolViolation> {
        // Two kinds of write do not count. During a resync none does: a full copy also has cells of origins that a fold
        // has dropped, and those origins leave the vector when the resync ends. And a write that is already part of
        // this node's fold (`is_folded`) does not bring its origin back into the vector.
        let writes = writes
            .iter()
            .filter(|write| !self.integrity.is_resyncing() && !self.is_folded(write.dot()));
        let origins = writes.map(|write| write.stamp.origin);
        let unknown = origins.filter(|origin| self.vector.origin(*origin).is_none());
        // This set is empty for nearly every message.
        let unknown: BTreeSet<_> = unknown.collect();
        let origin_count = self.vector.len() + unknown.len();
        if unknown.is_empty() || origin_count <= ORIGINS_MAX {
            return Ok(());
        }
        Err(ProtocolViolation::Crowd { origins: origin_count })
    }

    /// Rejects a peer's dot that has this node's origin, but that this node never issued.
    fn validate_own_dot(&self, dot: Dot) -> Result<(), ProtocolViolation> {
        if dot.origin == self.config.origin && dot.seq > self.seq {
            Err(ProtocolViolation::Impostor { dot, made: self.seq })
        } else {
            Ok(())
        }
    }

    /// Returns whether `violation` shows amnesia: this node has lost writes that it once issued. The caller must then
    /// not quarantine the peer. In a cluster with a roster, every `Impostor` is taken that way. The finding is kept
    /// until `take_amnesia`, whose caller starts a resync.
    pub(crate) fn record_amnesia(&mut self, violation: &ProtocolViolation) -> bool {
        let is_amnesia =
            self.config.roster && matches!(violation, ProtocolViolation::Impostor { .. });
        self.has_amnesia |= is_amnesia;
        is_amnesia
    }

    /// Returns whether amnesia was recorded since the last call.
    pub(crate) fn take_amnesia(&mut self) -> bool {
        std::mem::take(&mut self.has_amnesia)
    }

    /// Checks that a peer's vector has no dots of this node's origin that this node never issued.
    pub(crate) fn validate_peer_vector(
        &self,
        theirs: &VersionVector,
    ) -> Result<(), ProtocolViolation> {
        let origin = self.config.origin;
        let seq = theirs.origin(origin).map_or(0, Intervals::last);
        self.validate_own_dot(Dot { origin, seq })
    }

    /// Checks the version vector and Lamport counter that a peer sends with the last chunk of a delta, or with a state
    /// transfer. Also raises this node's counter to the sender's. A false vector would do lasting harm: once it is
    /// merged, this node never requests the dots that it lists.
    ///
    /// A write's sequence number never exceeds the Lamport counter in its stamp. So once this node's counter is at
    /// least the sender's, the vector cannot have a dot with a higher sequence number. The delta's cells alone may not
    /// raise the counter that far, because the latest write may have been a delete whose tombstone is collected. That
    /// is why `Captured` includes the sender's counter.
    pub(crate) fn validate_capture(
        &mut self,
        captured: &Captured,
    ) -> Result<(), ProtocolViolation> {
        let (theirs, ours) = (captured.lamport, self.lamport);
        if self.is_runaway(theirs) {
            return Err(ProtocolViolation::Runaway { theirs, ours });
        }
        let their_vector = &captured.vector;
        let origin_count = self.vector.len_with(their_vector);
        if origin_count > ORIGINS_MAX && !self.integrity.is_resyncing() {
            return Err(ProtocolViolation::Crowd { origins: origin_count });
        }
        let last_dots = their_vector.iter().map(|(origin, held)| Dot { origin, seq: held.last() });
        self.raise_lamport(captured.lamport);
        match last_dots.into_iter().find(|dot| dot.seq > self.lamport.0) {
            Some(dot) => Err(ProtocolViolation::Overclaim { dot }),
            None => Ok(()),
        }
    }
}
