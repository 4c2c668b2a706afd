//! A replica's published state, which decides whether it serves, forwards, holds or refuses a request.
//!
//! `strong::service` derives the [`ServiceState`], and the shard publishes it after every input. The listener, `Db`,
//! the router and `/ready` read it without the shard's lock. ARCHITECTURE.md has the diagram.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use serde::{Deserialize, Serialize};

/// What a replica does with a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ServiceState {
    /// Answers from its own copy, as in eventual mode.
    Local,
    /// Proposes it to the log, as a voter in strong mode.
    Propose,
    /// Forwards it to a voter.
    Forward,
    /// Holds it, and refuses it if the wait lasts too long.
    Wait(Wait),
    /// Refuses it until the next start, because it cannot read the log.
    Halted,
}

/// Why a replica holds requests. Each message completes the phrase "waits for"; `protocol::diagnosis` adds names and
/// advice.
///
/// The variants appear in `/status` and on the wire, so their names and order must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Wait {
    #[error("an operator, because the cluster was recovered without this node")]
    Superseded,
    #[error("a peer to confirm the mode; without one it goes on in a few seconds")]
    UnknownMode,
    #[error("a mode switch to end")]
    Switch,
    #[error("its writes that missed a mode switch to merge")]
    LateWrites,
    #[error("more replicas to vote, so that a write has enough copies")]
    MoreVoters,
    #[error("its vote to count again")]
    OwnVote,
    #[error("the last writes of strong mode")]
    StrongWrites,
    #[error("a peer's copy, because its journal was damaged")]
    Repair,
    #[error("strong mode to begin")]
    StrongStart,
    #[error("the writes that it is fetching from its peers")]
    CatchUp,
    #[error("its first peer, because it is empty or salvaged and its cluster may have data")]
    FirstPeer,
}

/// How complete a replica's own copy is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Freshness {
    /// Current, as far as this node knows.
    Current,
    /// Far behind a peer after a start or an outage (`gossip::lag`), or about to get a full copy in a resync.
    CatchingUp,
    /// The replica needs a full copy, but no peer can give one. It keeps serving its own data, which may be stale.
    Stranded,
}

/// Why a replica's copy is known to lack much of the data. Each message completes a sentence after "because".
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum MissingData {
    /// The replica is catching up or resyncing now.
    #[error("it is still syncing from its peers")]
    Syncing,
    /// A member is still far ahead, or a long catch-up has begun and is not known to have finished.
    #[error("it has not finished syncing from a peer")]
    Unsynced,
    #[error("its data directory was damaged, and no member has repaired it yet")]
    Damaged,
    #[error("it is empty, and has not synced with any of its peers")]
    NeverSynced,
}

/// What a request needs of the data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// The request reads no data, like a plain `SET`. Such a `SET` is safe while the copy is still incomplete: a peer's
    /// handshake has raised this node's Lamport counter to the peer's, so the `SET` wins over the older writes that
    /// have yet to arrive from that peer.
    Nothing,
    /// A value that is as recent as the consistency mode promises.
    Value,
    /// A value from any complete copy, even a stale one, as for a `READONLY` client.
    StaleValue,
}

/// What a replica publishes about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplicaState {
    /// How the replica treats a request that reads no data. `admit` derives the state for any other request.
    pub(crate) service: ServiceState,
    pub(crate) freshness: Freshness,
    pub(crate) is_resyncing: bool,
    /// Whether most linked clocks contradict this node's (`state::peer_clocks`).
    pub(crate) is_clock_outvoted: bool,
}

impl Wait {
    /// All variants in the order of their declaration, on which `SharedState` relies.
    pub(crate) const ALL: [Self; 11] = [
        Self::Superseded,
        Self::UnknownMode,
        Self::Switch,
        Self::LateWrites,
        Self::MoreVoters,
        Self::OwnVote,
        Self::StrongWrites,
        Self::Repair,
        Self::StrongStart,
        Self::CatchUp,
        Self::FirstPeer,
    ];
}

impl ServiceState {
    pub(crate) fn is_serving(self) -> bool {
        matches!(self, Self::Local | Self::Propose | Self::Forward)
    }
}

impl ReplicaState {
    /// A current replica in eventual mode.
    pub(crate) const LOCAL: Self = Self {
        service: ServiceState::Local,
        freshness: Freshness::Current,
        is_resyncing: false,
        is_clock_outvoted: false,
    };

    /// Returns how to treat a request with this need. A request that would read the local copy waits while the copy
    /// catches up.
    #[inline]
    pub(crate) fn admit(self, need: Need) -> ServiceState {
        use ServiceState::{Halted, Local};
        // A stale read needs neither the log nor the mode, but it does need a copy of the cluster's data.
        let has_copy = !matches!(self.service, Halted | ServiceState::Wait(Wait::FirstPeer));
        let service = if need == Need::StaleValue && has_copy { Local } else { self.service };
        // After one of these three waits the state may become `Local`, and the waiting request would then read this
        // replica's copy. So it must wait for the copy to catch up too.
        let reads_copy = need != Need::Nothing
            && matches!(
                service,
                Local | ServiceState::Wait(Wait::UnknownMode | Wait::StrongWrites | Wait::Repair)
            );
        if reads_copy && self.freshness == Freshness::CatchingUp {
            ServiceState::Wait(Wait::CatchUp)
        } else {
            service
        }
    }

    /// What a read waits for, if anything.
    pub(crate) fn read_wait_reason(self) -> Option<Wait> {
        match self.admit(Need::Value) {
            ServiceState::Wait(wait) => Some(wait),
            _ => None,
        }
    }

    /// Whether the copy is known to lack writes.
    pub(crate) fn is_behind(self) -> bool {
        self.freshness != Freshness::Current
    }

    /// Whether the replica has not halted, has met its cluster, knows the mode and is not behind.
    #[inline]
    pub(crate) fn is_current(self) -> bool {
        !self.is_behind()
            && !matches!(
                self.service,
                ServiceState::Halted | ServiceState::Wait(Wait::UnknownMode | Wait::FirstPeer)
            )
    }
}

/// The layout of `SharedState`'s byte: two bits of freshness, one bit each for a resync and an outvoted clock, and the
/// service state above them.
const FRESHNESS_MASK: u8 = 0b11;
const RESYNCING_SHIFT: u8 = 2;
const OUTVOTED_SHIFT: u8 = 3;
const SERVICE_SHIFT: u8 = 4;

/// The service state's code for the first `Wait`. The other waits follow in the order of `Wait::ALL`.
const FIRST_WAIT_CODE: u8 = 4;
const _: () = assert!(FIRST_WAIT_CODE as usize + Wait::ALL.len() <= 1 << (8 - SERVICE_SHIFT));

/// A [`ReplicaState`] that the shard writes and its readers share. It is packed into one byte, so that a reader gets a
/// consistent state from one atomic load.
#[derive(Clone, Default, Debug)]
pub(crate) struct SharedState(Arc<AtomicU8>);

impl SharedState {
    #[inline]
    pub(crate) fn get(&self) -> ReplicaState {
        let bits = self.0.load(Ordering::Acquire);
        let service = match bits >> SERVICE_SHIFT {
            0 => ServiceState::Local,
            1 => ServiceState::Propose,
            2 => ServiceState::Forward,
            3 => ServiceState::Halted,
            code => ServiceState::Wait(Wait::ALL[usize::from(code - FIRST_WAIT_CODE)]),
        };
        let freshness = match bits & FRESHNESS_MASK {
            0 => Freshness::Current,
            1 => Freshness::CatchingUp,
            _ => Freshness::Stranded,
        };
        let is_resyncing = bits & (1 << RESYNCING_SHIFT) != 0;
        let is_clock_outvoted = bits & (1 << OUTVOTED_SHIFT) != 0;
        ReplicaState { service, freshness, is_resyncing, is_clock_outvoted }
    }

    pub(crate) fn set(&self, state: ReplicaState) {
        let service = match state.service {
            ServiceState::Local => 0,
            ServiceState::Propose => 1,
            ServiceState::Forward => 2,
            ServiceState::Halted => 3,
            ServiceState::Wait(wait) => FIRST_WAIT_CODE + wait as u8,
        };
        let resyncing_bit = u8::from(state.is_resyncing) << RESYNCING_SHIFT;
        let outvoted_bit = u8::from(state.is_clock_outvoted) << OUTVOTED_SHIFT;
        let bits =
            (service << SERVICE_SHIFT) | outvoted_bit | resyncing_bit | state.freshness as u8;
        // Skip redundant stores, which would invalidate the readers' cache line.
        if bits != self.0.load(Ordering::Acquire) {
            self.0.store(bits, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Freshness::{CatchingUp, Current, Stranded};
    use super::ServiceState::{Forward, Halted, Local, Propose};
    use super::*;

    #[test]
    fn readers_get_the_state_that_was_published() {
        let shared = SharedState::default();
        assert_eq!(shared.get(), ReplicaState::LOCAL);
        for service in
            [Local, Propose, Forward, Halted].into_iter().chain(Wait::ALL.map(ServiceState::Wait))
        {
            for (freshness, is_resyncing) in
                [(Current, false), (CatchingUp, false), (CatchingUp, true), (Stranded, true)]
            {
                for is_clock_outvoted in [false, true] {
                    let state =
                        ReplicaState { service, freshness, is_resyncing, is_clock_outvoted };
                    shared.set(state);
                    assert_eq!(shared.get(), state);
                }
            }
        }
    }

    #[test]
    fn only_requests_that_read_the_own_copy_wait_for_it() {
        let [loading, starting, switching, empty] =
            [Wait::CatchUp, Wait::UnknownMode, Wait::Switch, Wait::FirstPeer]
                .map(ServiceState::Wait);
        // `expected` is the treatment of requests that need `Nothing`, a `Value` and a `StaleValue`.
        for (service, freshness, expected) in [
            (Local, Current, [Local; 3]),
            (Local, CatchingUp, [Local, loading, loading]),
            (Local, Stranded, [Local; 3]),
            (starting, Current, [starting, starting, Local]),
            (starting, CatchingUp, [starting, loading, loading]),
            (switching, Current, [switching, switching, Local]),
            (empty, Current, [empty; 3]),
            (Propose, Current, [Propose, Propose, Local]),
            (Forward, CatchingUp, [Forward, Forward, loading]),
            (Halted, CatchingUp, [Halted; 3]),
        ] {
            let state = ReplicaState { service, freshness, ..ReplicaState::LOCAL };
            assert_eq!(
                [Need::Nothing, Need::Value, Need::StaleValue].map(|it| state.admit(it)),
                expected
            );
        }
    }
}
