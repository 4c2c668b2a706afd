//! Strong mode: a primary, a replicated log, and the switch between the modes.
//!
//! Some members are *voters*. They agree on a log of client operations, each with its time and random seed fixed, and
//! apply it with the same code as eventual mode. The results are ordinary writes under the log's own origin. Non-voters
//! get those writes by gossip, and forward their clients' requests to a voter. Reads are linearizable at every member.
//!
//! A voter that *follows* the log computes these writes itself, slot by slot, and does not accept them by gossip.
//! Otherwise it could run an operation on newer data than the other voters did. If it lacks entries that the others
//! have truncated, it stops following until one of them sends it the missing cells, in a *state transfer*.
//!
//! The first switch to strong mode creates the voter set. The voters remain in eventual mode, to decide later switches.
//! The *ledger* records the epoch and the voter set that the log has decided; non-voters and lagging voters learn it
//! from handshakes. A member's *hard state* is its durable copy of the ledger, with its own vote and fence. A member is
//! *fenced* once it has durably promised to stop writing in eventual mode, which is a step of the switch.
//!
//! # Files
//! - `event`, `status`, `service`: inputs and effects, read-only queries, and the service state.
//! - `handler`: routes one input between the parts below.
//! - `requests`: proposing requests, forwarding them to a voter, and making them wait; reads.
//! - `recall`: a state transfer may skip slots with this voter's own requests. This fetches their replies from the
//!   other voters.
//! - `log`, `group`, `batching`: the log, the consensus library's wrapper, and how a busy primary sends fewer messages.
//! - `applier`, `restoring`: turning decided calls and backups into writes.
//! - `control`: owns the state of `mode`, `voters`, `generation` and `late`. `context` is what those four borrow from
//!   the replica.
//! - `mode`, `voters`: the mode switch; bootstrapping, changing and recovering the voter set.
//! - `generation`, `history`: quorum-loss recovery, and comparing forked histories.
//! - `late`, `orphans`: writes that missed a switch, and writes that cannot merge.
//!
//! # Invariants
//! - A fenced member acknowledges no write in an eventual epoch. A strong epoch opens only when every member is fenced
//!   or explicitly left out. It starts from the fenced members' writes, the *base*, which a majority of the voters has
//!   stored durably.
//! - A left-out member may have earlier writes that the base lacks. In strong mode, such a write takes effect only at a
//!   slot of the log.
//! - A member that serves requests from its own copy is not fenced. It therefore knows that no strong epoch has begun
//!   in which it takes part.
//!
//! Sources: Schneider 1990, "Implementing Fault-Tolerant Services Using the State Machine Approach"; Liskov and Cowling
//! 2012, "Viewstamped Replication Revisited", for views and recovery.

mod applier;
mod batching;
pub(crate) mod context;
mod control;
pub(crate) mod event;
pub(crate) mod generation;
pub(crate) mod group;
mod handler;
mod history;
pub(crate) mod late;
pub(crate) mod log;
pub(crate) mod mode;
pub(crate) mod orphans;
mod recall;
pub(crate) mod requests;
mod restoring;
mod service;
mod status;
#[cfg(test)]
mod tests;
pub(crate) mod voters;

use std::time::Duration;

use bytes::Bytes;

use crate::protocol::model::stamp::{Dot, Epoch};
use crate::protocol::state::Replicated;
use crate::protocol::strong::control::Control;
use crate::protocol::strong::orphans::Orphans;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use requests::Requests;

pub use crate::protocol::wire::ledger::Call;
pub use crate::protocol::wire::ledger::InitialConfig;
pub(crate) use crate::protocol::wire::ledger::VOTERS_MAX;
pub use crate::protocol::wire::ledger::Voter;
pub(crate) use crate::protocol::wire::orphan::Orphan;
pub use crate::protocol::wire::outcome::Refusal;
pub use crate::protocol::wire::strong_message::GroupInfo;
pub use crate::protocol::wire::strong_message::{StrongEvent, StrongMessage};
pub use crate::protocol::wire::switch::Start;
pub use crate::protocol::wire::switch::{SwitchOrder, Switched};
pub(crate) use generation::{BackupSource, RecoveryPlan, RecoveryRefused};
pub(crate) use log::CLOCK_JUMP_MILLISECONDS_MIN;

pub(crate) use log::LogRecords;
pub use log::{StrongStatus, VoterStatus};
pub(crate) use recall::is_consensus;
pub(crate) use restoring::RestoreBatch;
pub use service::Posture;

/// The poll interval for pending work: a fraction of the delay that a client would notice.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One member's state of the log and the mode. [`Strong::handle`] changes it, and the module `status` has the queries.
#[derive(Debug)]
pub(crate) struct Strong {
    hard_state: HardState,
    log: log::Log,
    requests: Requests,
    orphans: Orphans,
    control: Control,
}

impl Strong {
    /// Restores the state that was recovered from the journal. `consensus_records` are the consensus library's records.
    pub(crate) fn new(
        state: &mut Replicated,
        hard_state: HardState,
        (last_record_number, consensus_records): (u64, Vec<Bytes>),
        orphans: Orphans,
    ) -> Self {
        let mut control =
            Control { switch: mode::Switch::new(state.config()), ..Control::default() };
        control.late.begin_catch_up(state, &hard_state);
        let mut requests = Requests::default();
        // A restarted voter was not told which members went down in the meantime, so it has to find that out.
        if hard_state.is_strong_mode() && hard_state.voter.is_some() {
            requests.terms.record_restart();
        }
        Self {
            hard_state,
            log: log::Log::from_records((last_record_number, consensus_records)),
            requests,
            orphans,
            control,
        }
    }

    /// Marks a replica that has lost the record of its mode; see `mode::first_peer`.
    pub(crate) fn forget_mode(&mut self, epoch_if_alone: Epoch) {
        self.control.switch.forget_mode(epoch_if_alone);
    }

    /// Durably records whether this member has begun a long catch-up and is still far behind.
    pub(crate) fn set_far_behind(
        &mut self,
        state: &Replicated,
        is_far_behind: bool,
        output: &mut Output,
    ) {
        if self.hard_state.set_far_behind(is_far_behind) {
            state.record_hard_state(&self.hard_state, output);
        }
    }

    /// Ends a *run*, the requests that one client has submitted together and that must keep their order.
    pub(crate) fn end_run(&mut self) {
        self.requests.end_run();
    }

    /// Once this member serves again after merging its late writes, takes the last dot of each origin of those writes.
    /// In a partitioned cluster, another replica must have these dots before it serves this node's clients, or the
    /// clients would miss their own writes.
    pub(crate) fn take_resumed_late_dots(&mut self) -> Vec<Dot> {
        self.control.late.take_resumed_late_dots()
    }
}
