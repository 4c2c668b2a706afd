//! What a replica may do now: [`ReplicaState::admit`] for a client's request, and [`Integrity::permits`] for its own work.
//!
//! The shard reports [`Facts`] after every input, and [`ReplicaState::of`] derives the state from them. The listener, `Db`,
//! the router and `/ready` read the result without the shard's lock. ARCHITECTURE.md has the diagram.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// How fit a replica's own copy is to answer clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReplicaState {
    /// It is current as far as this node knows.
    Serving,
    /// It waits, for a bounded time, for the handshake that tells it the cluster's mode.
    Starting,
    /// It expects the copy for a resync, or is far behind a peer. A join outside a resync leaves it serving.
    CatchingUp,
    /// It must resync, but no peer can give it a copy. Its store is whole, and may be stale.
    Stranded,
    /// It cannot read the replicated log, and has stopped until the next start.
    Halted,
}

/// Whether a replica's data is fit to be passed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Integrity {
    #[default]
    Sound,
    /// Part of its journal was lost, so its vector may name cells that it lacks. It resyncs when it meets a member.
    Damaged,
    /// It gives nothing to its peers until it has joined the copy of one.
    Resyncing { is_damaged: bool },
}

/// Work that depends on a replica's [`Integrity`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Duty {
    /// Collecting tombstones, purging expired keys, leading folds and repairing cells.
    Upkeep,
    /// Judging who the members are, and retiring them.
    Membership,
    /// Joining the voters, following the log, and taking part in a switch.
    Consensus,
    /// Being read as a whole: for a snapshot, a backup or the placement table.
    Export,
    /// Claiming to hold all that its vector names: in a delta, a move, a fold, or a replacement of lost voters.
    Vouch,
}

/// What decides a replica's state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) integrity: Integrity,
    pub(crate) is_halted: bool,
    /// It resyncs, and has part of its first copy, is fetching one, or has waited less than 10 s for a peer that could
    /// give one. `lifecycle::rebuild` does the fetching.
    pub(crate) expects_copy: bool,
    /// It has just started or regained its first link, and lacks many writes of a peer (`gossip::lag`).
    pub(crate) is_far_behind: bool,
    /// It has just started, and the cluster may have switched to strong mode meanwhile.
    pub(crate) awaits_mode: bool,
}

/// What a request needs of the replica's own copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Need {
    /// Nothing. A plain `SET` is such a request: the handshake has raised the Lamport counter above all missing writes.
    Nothing,
    /// A read or an update in eventual mode.
    Copy,
    /// A read that accepts stale data, in either mode.
    StaleCopy,
    /// A read or an update in strong mode, which the voters answer.
    Log,
}

/// What happens to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    Serve,
    /// Served, unless the router has sent it: that tries another replica instead.
    ServeUnrouted,
    /// Held until the mode is known.
    Hold,
    /// Held briefly, and then refused with `-LOADING`.
    Loading,
    /// Refused with the reason for the halt.
    Halted,
}

impl Integrity {
    /// Whether the replica does this work now. A damaged replica that is alone must go on, so it only does not vouch.
    pub(crate) fn permits(self, duty: Duty) -> bool {
        match self {
            Self::Sound => true,
            Self::Damaged => duty != Duty::Vouch,
            Self::Resyncing { .. } => false,
        }
    }

    /// Only a join ends a resync, and makes the replica sound.
    pub(crate) fn begin_resync(&mut self) {
        *self = Self::Resyncing { is_damaged: self.is_damaged() };
    }

    pub(crate) fn is_resyncing(self) -> bool {
        matches!(self, Self::Resyncing { .. })
    }

    pub(crate) fn is_damaged(self) -> bool {
        matches!(self, Self::Damaged | Self::Resyncing { is_damaged: true })
    }
}

impl ReplicaState {
    const ALL: [Self; 5] =
        [Self::Serving, Self::Starting, Self::CatchingUp, Self::Stranded, Self::Halted];

    pub(crate) fn of(facts: Facts) -> Self {
        match facts {
            Facts { is_halted: true, .. } => Self::Halted,
            Facts { expects_copy: true, .. } | Facts { is_far_behind: true, .. } => {
                Self::CatchingUp
            }
            Facts { awaits_mode: true, .. } => Self::Starting,
            Facts { integrity: Integrity::Resyncing { .. }, .. } => Self::Stranded,
            _ => Self::Serving,
        }
    }

    /// Decides about a request.
    #[inline]
    pub(crate) fn admit(self, need: Need) -> Admission {
        match (self, need) {
            (Self::Halted, _) => Admission::Halted,
            (Self::Starting, Need::Copy | Need::Log) => Admission::Hold,
            (Self::CatchingUp, Need::Copy | Need::StaleCopy) => Admission::Loading,
            (Self::Stranded, Need::Copy | Need::StaleCopy) => Admission::ServeUnrouted,
            _ => Admission::Serve,
        }
    }

    /// Whether the copy is known to lack writes. Such a replica is not ready.
    pub(crate) fn is_behind(self) -> bool {
        matches!(self, Self::CatchingUp | Self::Stranded)
    }
}

/// A [`ReplicaState`] that the shard writes and its readers share.
#[derive(Clone, Default, Debug)]
pub(crate) struct SharedState(Arc<AtomicU8>);

impl SharedState {
    /// The bit that says whether a resync is under way, as it may be in any state but `Serving`.
    const RESYNC: u8 = 1 << 7;

    #[inline]
    pub(crate) fn get(&self) -> ReplicaState {
        ReplicaState::ALL[usize::from(self.0.load(Ordering::Acquire) & !Self::RESYNC)]
    }

    pub(crate) fn is_resyncing(&self) -> bool {
        self.0.load(Ordering::Acquire) & Self::RESYNC != 0
    }

    pub(crate) fn update(&self, facts: Facts) {
        let next = ReplicaState::of(facts) as u8
            | if facts.integrity.is_resyncing() { Self::RESYNC } else { 0 };
        if next != self.0.load(Ordering::Acquire) {
            self.0.store(next, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::{Hold, Loading, Serve, ServeUnrouted};
    use super::ReplicaState::{CatchingUp, Halted, Serving, Starting, Stranded};
    use super::*;

    #[test]
    fn all_facts_lead_from_every_state_to_the_one_in_the_diagram() {
        let facts = |bits: usize| Facts {
            integrity: [Integrity::Sound, Integrity::Resyncing { is_damaged: false }][bits & 1],
            awaits_mode: bits & 2 != 0,
            expects_copy: bits & 4 != 0,
            is_far_behind: bits & 8 != 0,
            is_halted: bits & 16 != 0,
        };
        let expected =
            [&[Serving, Stranded][..], &[Starting; 2], &[CatchingUp; 12], &[Halted; 16]].concat();
        let shared = SharedState::default();
        assert_eq!(shared.get(), Serving);
        for (from, to) in (0..32).flat_map(|from| (0..32).map(move |to| (from, to))) {
            shared.update(facts(from));
            shared.update(facts(to));
            assert_eq!(shared.get(), expected[to], "{:?}", facts(to));
            assert_eq!(shared.is_resyncing(), to & 1 != 0);
        }
    }

    #[test]
    fn a_resync_stops_all_duties_and_remembers_damage() {
        let duties = [Duty::Upkeep, Duty::Membership, Duty::Consensus, Duty::Export, Duty::Vouch];
        for (mut integrity, is_damaged) in [(Integrity::Sound, false), (Integrity::Damaged, true)] {
            assert_eq!(
                duties.map(|it| integrity.permits(it)),
                [true, true, true, true, !is_damaged]
            );
            for _ in 0..2 {
                integrity.begin_resync();
                assert_eq!(integrity, Integrity::Resyncing { is_damaged });
                assert_eq!(duties.map(|it| integrity.permits(it)), [false; 5]);
            }
        }
    }

    #[test]
    fn every_state_admits_every_request_as_the_table_says() {
        let table = [
            (Serving, [Serve, Serve, Serve, Serve], false),
            (Starting, [Serve, Hold, Serve, Hold], false),
            (CatchingUp, [Serve, Loading, Loading, Serve], true),
            (Stranded, [Serve, ServeUnrouted, ServeUnrouted, Serve], true),
            (Halted, [Admission::Halted; 4], false),
        ];
        assert_eq!(table.map(|(state, ..)| state), ReplicaState::ALL);
        for (state, row, is_behind) in table {
            let needs = [Need::Nothing, Need::Copy, Need::StaleCopy, Need::Log];
            assert_eq!((needs.map(|it| state.admit(it)), state.is_behind()), (row, is_behind));
        }
    }
}
