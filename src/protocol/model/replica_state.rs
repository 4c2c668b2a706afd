//! What a replica may do now, and what follows from that for a request and for readiness.
//!
//! The shard reports [`Facts`] after every input, and [`ReplicaState::of`] is the only transition. The listener, `Db`,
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
    /// A full copy or a long delta is on its way, or it has only part of its first copy.
    CatchingUp,
    /// It must resync, but no peer can give it a copy. Its store is whole, and may be stale.
    Stranded,
    /// It cannot read the replicated log, and has stopped until the next start.
    Halted,
}

/// What decides a replica's state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) is_halted: bool,
    pub(crate) is_fetching: bool,
    pub(crate) awaits_mode: bool,
    pub(crate) is_resyncing: bool,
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

impl ReplicaState {
    const ALL: [Self; 5] =
        [Self::Serving, Self::Starting, Self::CatchingUp, Self::Stranded, Self::Halted];

    pub(crate) fn of(facts: Facts) -> Self {
        match facts {
            Facts { is_halted: true, .. } => Self::Halted,
            Facts { is_fetching: true, .. } => Self::CatchingUp,
            Facts { awaits_mode: true, .. } => Self::Starting,
            Facts { is_resyncing: true, .. } => Self::Stranded,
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
        let next =
            ReplicaState::of(facts) as u8 | if facts.is_resyncing { Self::RESYNC } else { 0 };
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
            is_resyncing: bits & 1 != 0,
            awaits_mode: bits & 2 != 0,
            is_fetching: bits & 4 != 0,
            is_halted: bits & 8 != 0,
        };
        let expected =
            [&[Serving, Stranded][..], &[Starting; 2], &[CatchingUp; 4], &[Halted; 8]].concat();
        let shared = SharedState::default();
        assert_eq!(shared.get(), Serving);
        for (from, to) in (0..16).flat_map(|from| (0..16).map(move |to| (from, to))) {
            shared.update(facts(from));
            shared.update(facts(to));
            assert_eq!(shared.get(), expected[to], "{:?}", facts(to));
            assert_eq!(shared.is_resyncing(), facts(to).is_resyncing);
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
