//! Strong mode: a primary, a replicated log, and the switch between the modes.
//!
//! # State machine replication
//! Some members are *voters*. They agree on one log (`log`), whose entries are clients' operations
//! with everything decided that is not deterministic, and apply it in order (`apply`) by the same
//! function that eventual mode uses. What an operation writes is an ordinary write under the log's own
//! origin, so the other members get it by push, digest and delta like any other write. They pass their
//! clients' operations to a voter (`requests`). A primary that is busy saves messages and syncs (`batching`).
//!
//! A voter takes the log's writes from the log only: an operation decides by what its keys hold, and
//! that must be the same at every voter. If others have dropped the entries it lacks, it stops
//! *following*, takes writes as everybody does, and goes on from another voter's state (`catching_up`).
//!
//! # Reads
//! A voter that has asked a majority how far the log is, and has applied as much, answers by what it
//! holds: no client, at any member, reads older than an acknowledged write. The time by which keys
//! expire is that of the log.
//!
//! # The mode
//! The group is bootstrapped by the first switch (`bootstrap`) and stays in eventual mode, where it
//! decides nothing but switches. The ledger (`ledger`) says which epoch holds; members that do not
//! vote, or lag behind, learn it from handshakes (`handshake`). How a switch goes is told in `switch`.
//!
//! A group whose only voter has lost what it knew is followed by another one (`voter_recovery`).
//!
//! # What must stay true
//! - No write of a client is acknowledged in an eventual epoch by a member that is *fenced*, and no
//!   strong epoch opens before all members are fenced, but for those left out by name. What they had
//!   acknowledged by then is in the base, which a majority of the voters hold durably.
//! - In strong mode, a write of an earlier epoch that is not in the base takes effect only at a slot of the log (`late`).
//! - Whoever answers past the log is not fenced, so the next strong epoch has not begun.
//!
//! Sources: Schneider 1990, "Implementing Fault-Tolerant Services Using the State Machine Approach";
//! Liskov and Cowling 2012, "Viewstamped Replication Revisited", for views and recovery.

pub(crate) mod applier;
mod batching;
pub(crate) mod context;
pub(crate) mod control;
pub(crate) mod generation;
pub(crate) mod group;
pub(crate) mod history;
pub(crate) mod late;
pub(crate) mod log;
pub(crate) mod mode;
pub(crate) mod orphans;
pub(crate) mod replica_view;
pub(crate) mod requests;
mod restoring;
#[cfg(test)]
mod tests;
pub(crate) mod voters;

use std::time::Duration;

use bytes::Bytes;

use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::wire::standing::Standing;
use requests::Requests;

pub use crate::protocol::wire::ledger::Call;
pub use crate::protocol::wire::ledger::Voter;
pub use crate::protocol::wire::ledger::{InitialConfig, VOTERS_MAX};
pub use crate::protocol::wire::orphan::Orphan;
pub use crate::protocol::wire::outcome::Refusal;
pub use crate::protocol::wire::strong_message::Knows;
pub use crate::protocol::wire::strong_message::{StrongEvent, StrongMessage, Vote};
pub use crate::protocol::wire::switch::Start;
pub use crate::protocol::wire::switch::{SwitchOrder, Switched};
pub(crate) use generation::{BackupSource, RecoveryPlan, RecoveryRefused};
pub(crate) use log::STEP_MILLISECONDS_MIN;

pub use log::{LogRecords, StrongStatus, VoterStatus};
pub(crate) use restoring::Batch;

#[deprecated(note = "renamed to `InitialConfig`")]
pub use InitialConfig as Charter;
#[deprecated(note = "renamed to `StrongMessage`")]
pub use StrongMessage as Word;

/// How often is looked at what waits: a few times within the time that a client should not notice.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// How requests are answered here now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Posture {
    /// At once.
    Direct,
    /// Not now: a switch is under way.
    Held,
    /// Through the log.
    Log,
    /// By a voter.
    Forward,
}

/// Everything about the log and the mode at one member.
#[derive(Debug, Default)]
pub(crate) struct Strong {
    pub(crate) standing: Standing,
    pub(crate) log: log::Log,
    pub(crate) requests: Requests,
    pub(crate) orphans: orphans::Orphans,
    pub(crate) control: control::Control,
    /// See [`Config::hesitates`](crate::protocol::model::config::Config::hesitates).
    hesitates_until: Option<Time>,
}

impl Strong {
    /// With what a start has found.
    pub(crate) fn recovered(
        standing: Standing,
        recovered: (u64, Vec<Bytes>),
        orphans: orphans::Orphans,
    ) -> Self {
        Self { standing, log: log::Log::of(recovered), orphans, ..Self::default() }
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.standing.ledger
    }

    /// Hesitates no longer than a start may.
    pub(crate) fn settle_hesitation(&mut self, state: &mut Replicated, now: Time) {
        if let Some(pause) = state.config().hesitates
            && now >= *self.hesitates_until.get_or_insert(now + pause)
        {
            state.stop_hesitating();
        }
    }

    /// Looks at what waits now, if there are voters: one of them may have to be replaced.
    pub(crate) fn poll_voters(&mut self, now: Time) {
        if self.standing.has_group() {
            self.log.poll_now(now);
        }
    }

    /// When the clock matters next.
    pub(crate) fn deadline(&self, state: &Replicated) -> Option<Time> {
        let hesitates = state.config().hesitates.and(self.hesitates_until);
        self.log.deadline().into_iter().chain(hesitates).min()
    }

    /// About how much memory the orphans take.
    pub(crate) fn orphan_bytes(&self) -> usize {
        self.orphans.memory_bytes()
    }

    /// The epoch that a start begins in.
    pub(crate) fn epoch(&self) -> Epoch {
        self.standing.ledger.epoch
    }
}
