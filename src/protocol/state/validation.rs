//! Checks on the writes and version vectors that peers send.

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
        // A full sync brings the cells of dropped origins too, which leave the vector when it ends.
        let writes = writes
            .iter()
            .filter(|write| !self.integrity.is_resyncing() && !self.fold_holds(write.dot()));
        let origins = writes.map(|write| write.stamp.origin);
        let unknown = origins.filter(|origin| self.vector.origin(*origin).is_none());
        // This set is empty for nearly every message.
        let unknown: BTreeSet<_> = unknown.collect();
        let origins = self.vector.len() + unknown.len();
        if unknown.is_empty() || origins <= ORIGINS_MAX {
            return Ok(());
        }
        Err(ProtocolViolation::Crowd { origins })
    }

    /// Rejects a peer's dot that has this node's origin, but that this node never issued.
    fn validate_own_dot(&self, dot: Dot) -> Result<(), ProtocolViolation> {
        if dot.origin == self.config.origin && dot.seq > self.seq {
            Err(ProtocolViolation::Impostor { dot, made: self.seq })
        } else {
            Ok(())
        }
    }

    /// Returns whether `violation` is this node's fault: a member has dots of this origin that were lost here.
    /// That is remembered until [`Self::take_amnesia`], and the peer is not to be quarantined.
    pub(crate) fn record_amnesia(&mut self, violation: &ProtocolViolation) -> bool {
        let is_amnesia =
            self.config.roster && matches!(violation, ProtocolViolation::Impostor { .. });
        self.has_amnesia |= is_amnesia;
        is_amnesia
    }

    /// Whether this node has been shown, since the last call, to have lost its own writes.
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

    /// Checks that the vector at the end of a delta may be merged. After the merge, this node never requests those
    /// dots.
    ///
    /// No dot's sequence number exceeds the Lamport counter of its stamp. The sender includes its counter with the
    /// vector, because the cell with the greatest stamp may have been a tombstone that has been collected.
    pub(crate) fn validate_capture(
        &mut self,
        captured: &Captured,
    ) -> Result<(), ProtocolViolation> {
        let (theirs, ours) = (captured.lamport, self.lamport);
        if self.is_runaway(theirs) {
            return Err(ProtocolViolation::Runaway { theirs, ours });
        }
        let theirs = &captured.vector;
        let origins = self.vector.len_with(theirs);
        if origins > ORIGINS_MAX && !self.integrity.is_resyncing() {
            return Err(ProtocolViolation::Crowd { origins });
        }
        let dots = theirs.iter().map(|(origin, held)| Dot { origin, seq: held.last() });
        self.raise_lamport(captured.lamport);
        match dots.into_iter().find(|dot| dot.seq > self.lamport.0) {
            Some(dot) => Err(ProtocolViolation::Overclaim { dot }),
            None => Ok(()),
        }
    }
}
