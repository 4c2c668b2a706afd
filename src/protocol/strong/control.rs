//! Owns the components that change the voter set, the mode and the generation, and the one that merges late writes.
//! Passes messages and log entries to them.

use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::NodeId;
use crate::protocol::strong::context::{Context, FollowUp, View};
use crate::protocol::strong::generation::Generations;
use crate::protocol::strong::late::LateWrites;
use crate::protocol::strong::log::Log;
use crate::protocol::strong::mode::Switch;
use crate::protocol::strong::voters::Voters;
use crate::protocol::strong::{mode, voters};
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::ledger::{Entry, Phase};
use crate::protocol::wire::strong_message::{StrongEvent, StrongMessage};

/// The state of the changes that are in progress. Once a change is decided, its result is in the hard state.
#[derive(Debug, Default)]
pub(crate) struct Control {
    pub(crate) voters: Voters,
    pub(crate) generations: Generations,
    pub(crate) switch: Switch,
    pub(crate) late: LateWrites,
}

impl Control {
    /// Whether any of the components has work that needs the poll timer.
    pub(crate) fn needs_poll(&self, view: View<'_>) -> bool {
        self.voters.is_bootstrapping()
            || self.voters.primary.has_pending_work()
            || view.has_lost_only_vote()
            || view.is_recovering()
            || view.hard_state.has_late_writes
            || self.switch.needs_poll(view)
    }

    /// Handles a message about the voter set or a switch.
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>, peer: NodeId, message: StrongMessage) {
        let Self { voters, switch, .. } = self;
        match message {
            StrongMessage::Bootstrap { initial_config } => {
                voters.receive_bootstrap(cx, peer, initial_config)
            }
            StrongMessage::BootstrapConsent { id } => {
                voters.receive_bootstrap_consent(cx, peer, id)
            }
            StrongMessage::CancelBootstrap { id } => voters.receive_bootstrap_cancel(cx, id),
            StrongMessage::AddVoter { voter } => voters.receive_candidate(cx, peer, voter),
            StrongMessage::Succeed(proposal) => voters::receive_voter_recovery(cx, peer, proposal),
            StrongMessage::Consent { number, held: Digest(vector), lamport } => {
                let is_accepted = voters.receive_consent(peer, number, vector, lamport);
                if is_accepted {
                    cx.log.poll_now(cx.now);
                }
            }
            StrongMessage::Fence { epoch, members } => {
                mode::receive_fence(cx, peer, epoch, members)
            }
            StrongMessage::Fenced { epoch, held: Digest(vector), lamport } => {
                switch.receive_fenced(cx, peer, epoch, vector, lamport);
            }
            StrongMessage::Drain { epoch, base: Digest(base) } => {
                switch.receive_drain(cx, peer, epoch, base)
            }
            StrongMessage::Drained { epoch, base, fingerprint } => {
                switch.receive_drained(cx, peer, epoch, base, fingerprint);
            }
            StrongMessage::Switch { id, order } => switch.receive_switch(cx, peer, id, order),
            StrongMessage::Switched { id, outcome } => {
                switch.receive_switched(cx, peer, id, outcome)
            }
            // The log and the requests handle the other messages.
            _ => {}
        }
    }

    /// Applies a log entry that changes the voter set, or that begins or aborts a switch.
    pub(crate) fn apply(&mut self, cx: &mut Context<'_>, entry: Entry<'_>) {
        let Self { voters, switch, .. } = self;
        match entry {
            // `ChangeVoters` adds or removes voters, and `Voters` sets their target number.
            Entry::ChangeVoters { changes, after } => {
                voters.apply_voter_changes(cx, &changes, after)
            }
            Entry::Voters { wanted: voter_target, before } => {
                switch.on_voter_count_decided(voter_target);
                voters.apply_wanted_voters(cx, voter_target, before);
            }
            Entry::Prepare { epoch, members, by, without } => {
                let phase = Phase::Preparing { members, by, without };
                if cx.log.begin_switch(cx.hard_state, epoch, phase)
                    && switch.on_prepared(cx.hard_state, cx.gossip.peers(), cx.now)
                {
                    cx.log.poll_now(cx.now);
                }
            }
            Entry::Abort { epoch } => {
                let Some(next_epoch) = Log::epoch_after_abort(cx.hard_state, epoch) else { return };
                // Remember which members the aborted switch was waiting for.
                switch.record_blockers(switch.waits_for(cx.view(), voters));
                (cx.hard_state.ledger.epoch, cx.hard_state.ledger.phase) =
                    (next_epoch, Phase::Settled);
                cx.output.emit_strong(StrongEvent::Aborted { epoch: next_epoch });
                cx.defer(FollowUp::EnterEpoch);
            }
            _ => {}
        }
    }

    /// Forgets the voter set and the log at the start of a quorum-loss recovery.
    pub(crate) fn reset(&mut self, cx: &mut Context<'_>, voter_target: u32) {
        if cx.hard_state.voter.is_some() {
            cx.forget_voter(StrongEvent::VoteGivenUp);
        }
        // Cancel the switch requests, because one from an earlier change of `--consistency` would undo the mode that
        // the recovery has chosen.
        mode::cancel_mode_requests(cx);
        self.voters.reset();
        cx.log.reset();
        self.generations.reset_ledger(cx, voter_target);
    }

    /// Ends a quorum-loss recovery, if it is still merging the survivors' data. It is called when the recovery's new
    /// log begins, or when a peer turns out to have that log already. This does not journal the hard state.
    pub(crate) fn end_recovery(&mut self, cx: &mut Context<'_>) {
        if cx.hard_state.end_merging() {
            // The operator has chosen the mode, so `--consistency` must not start another switch.
            self.switch.drop_flag_requests();
            let number = cx.view().generation();
            cx.state
                .notify(Notice::Info(format!("recovery complete: this is generation {number}")));
        }
    }
}
