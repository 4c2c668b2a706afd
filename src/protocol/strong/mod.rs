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

mod applier;
mod batching;
pub(crate) mod context;
mod control;
pub(crate) mod event;
pub(crate) mod generation;
pub(crate) mod group;
mod history;
pub(crate) mod late;
pub(crate) mod log;
pub(crate) mod mode;
pub(crate) mod orphans;
pub(crate) mod requests;
mod restoring;
mod service;
mod status;
#[cfg(test)]
mod tests;
mod turn;
pub(crate) mod voters;

use std::time::Duration;

use bytes::Bytes;

use crate::protocol::model::stamp::Dot;
use crate::protocol::state::Replicated;
use crate::protocol::strong::control::Control;
use crate::protocol::strong::orphans::Orphans;
use crate::protocol::wire::outcome::Answered;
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
pub use service::Posture;

#[deprecated(note = "renamed to `InitialConfig`")]
pub use InitialConfig as Charter;
#[deprecated(note = "renamed to `StrongMessage`")]
pub use StrongMessage as Word;

/// How often is looked at what waits: a few times within the time that a client should not notice.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// The log and the mode at one member. [`Strong::handle`] changes it, and `status` answers questions about it.
#[derive(Debug)]
pub(crate) struct Strong {
    standing: Standing,
    log: log::Log,
    requests: Requests,
    orphans: Orphans,
    control: Control,
}

impl Strong {
    /// Starts from what the journal had. `records` are the consensus records, with the number of the last one.
    pub(crate) fn new(
        state: &mut Replicated,
        standing: Standing,
        records: (u64, Vec<Bytes>),
        orphans: Orphans,
    ) -> Self {
        let mut control =
            Control { switch: mode::Switch::new(state.config()), ..Control::default() };
        control.late.track(state, &standing);
        Self {
            standing,
            log: log::Log::of(records),
            requests: Requests::default(),
            orphans,
            control,
        }
    }

    /// The outcomes that the shard's caller has yet to take.
    pub(crate) fn answered(&mut self) -> &mut Answered {
        self.requests.answered()
    }

    /// The late writes that were just left to gossip, for the router.
    pub(crate) fn take_released(&mut self) -> Vec<Dot> {
        self.control.late.take_released()
    }
}
