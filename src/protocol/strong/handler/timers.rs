//! Strong mode's background work: `after_input` runs after every input or batch of requests, and `poll` runs on a timer
//! while any work is pending.
//!
//! Both only call the components in a fixed order, and each component decides whether it has anything to do.
//! `with_control` calls a part of `Control` (the voter set, the mode switch, late writes or recovery) and then runs the
//! follow-up work that this part has queued. `with_requests` calls the part that handles clients' requests.

use super::InputHandler;
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::strong::event::Effect;
use crate::protocol::strong::recall::Recall;
use crate::protocol::strong::requests::Requester;
use crate::protocol::strong::{late, mode, status};
use crate::protocol::wire::ledger::Call;

impl InputHandler<'_> {
    /// Advances the log, and runs the delayed requests that need not wait any longer. Runs after every input or batch
    /// of requests.
    pub(super) fn after_input(&mut self) {
        if self.log.halted().is_some() {
            // A halted replica only times out its requests in flight.
            self.time_out_requests();
            self.log.cancel_poll();
            if self.requests.needs_poll() {
                self.log.poll_later(self.now);
            }
            return;
        }
        self.with_control(|_, cx| late::resync_if_needed(cx));
        // Start this voter's consensus replica if it is not running yet. `entropy` is the random seed from start-up.
        let entropy = self.view().launch().map(|launch| launch.entropy).unwrap_or_default();
        self.log.begin_voting(self.state, self.gossip.peers(), self.hard_state, self.now, entropy);
        // When a member goes down, the voters end its term, so that the log skips its unfinished writes. A voter that
        // has restarted got no `LinkDown` for the members that went down meanwhile. It therefore counts all members
        // without a link as down.
        if self.requests.terms.has_restarted() && self.log.group().is_some() {
            let members = Vec::from_iter(self.roster.active_members().map(|(node, _)| node));
            self.with_requests(|requests, cx| requests.terms.mark_unlinked_as_down(cx, members));
        }
        // A large entry is first *staged*: sent to the voters ahead of its proposal. Propose those that have arrived.
        self.with_requests(|requests, cx| requests.propose_staged(cx));
        // Check whether another voter would be a better primary.
        if self.control.voters.primary.is_review_due(self.now) {
            self.with_control(|control, cx| control.voters.primary.review(cx));
        }
        self.advance_log();
        self.gossip
            .set_is_voter(self.hard_state.is_strong_mode() && self.hard_state.voter.is_some());
        // A voter that fetches many missed slots pauses gossip deltas meanwhile. Resume them once it has the slots.
        if !self.log.is_replaying(self.hard_state, self.now) {
            self.gossip.resume_deltas(self.state, self.now, self.output);
        }
        self.log.send_due_messages(self.state, self.now, self.output);
        self.control.switch.tick(self.now);
        // Send the next of this member's late writes through the log.
        if self.hard_state.has_late_writes
            && let Some(batch) = self.with_control(|it, cx| it.late.advance(cx))
        {
            self.dispatch(Requester::Late, batch);
        }
        self.release_held();
        // At a member that gets the log's writes by gossip, make the next poll sync them.
        self.log.on_gossiped_writes(self.hard_state, self.output);
        self.schedule_poll();
    }

    /// Sets the poll timer if any work is pending.
    pub(super) fn schedule_poll(&mut self) {
        if self.log.next_poll().is_some() {
            return;
        }
        let has_peer = || self.control.generations.non_foreign_peers(self.view()).next().is_some();
        if self.requests.needs_poll()
            || self.control.needs_poll(self.view())
            || self.startup.is_some_and(|startup| startup.is_starting(has_peer()))
            || self.log.needs_poll(self.state, self.hard_state)
            || self.with_requests(|requests, cx| requests.terms.has_cutoffs_to_propose(cx))
        {
            self.log.poll_later(self.now);
        }
    }

    /// Adapts the log's timers and the requests' deadlines to the current round trips.
    pub(super) fn adapt_to_round_trips(&mut self) {
        self.log.adapt_timing(self.state, self.gossip.peers(), self.hard_state, self.now);
        self.update_request_slack();
    }

    pub(super) fn update_request_slack(&mut self) {
        let round_trip = self.with_requests(|requests, cx| requests.needed_round_trip(cx));
        self.gossip.update_request_slack(self.now, round_trip);
    }

    /// Runs the retries and timeouts of all pending work.
    pub(super) fn poll(&mut self) {
        self.log.cancel_poll();
        #[cfg(test)]
        if self.state.has_injected_bug(InjectedBug::ContinuesWithoutQuorum) {
            self.log.become_sole_voter(self.state, self.gossip.peers(), self.hard_state, self.now);
        }
        self.adapt_to_round_trips();
        // Sync the records that were appended without a sync.
        self.log.request_sync(self.state, self.output);
        self.time_out_requests();
        // If this node can act on its `--consistency` flag now, publish the flag in its roster entry, and request a
        // switch if the flag has changed.
        if self.with_control(|control, cx| control.switch.update_mode_request(cx)) {
            self.effects.push(Effect::UpdateRosterEntry);
            self.with_control(|control, cx| control.switch.request_switch(cx));
        }
        // Advance, in this order: the choice of the first voters, the recovery of a sole voter that has lost its vote,
        // a quorum-loss recovery, a mode switch, and this voter's fetching of the data that a switch needs.
        self.with_control(|control, cx| control.voters.poll_bootstrap(cx));
        self.with_control(|control, cx| control.voters.poll_voter_recovery(cx));
        self.poll_recovery();
        self.poll_switch();
        self.with_control(|control, cx| control.switch.poll_drain(cx));

        // A state transfer skips the slots that this voter has missed, and with them the outcomes of its own entries in
        // those slots. Ask the other voters for those outcomes first (`Recall`), so that they arrive in time.
        self.with_requests(|requests, cx| Recall::request(requests, cx));
        if self.log.poll_state_transfer(
            self.state,
            self.gossip,
            self.hard_state,
            self.now,
            self.output,
        ) {
            self.resume_following();
        }
        // A node's cutoff is the term below which the log skips its writes. Propose the cutoffs that must rise, and ask
        // the other voters to propose those for which reads have waited too long.
        self.with_requests(|requests, cx| requests.propose_cutoffs(cx));
        self.with_requests(|requests, cx| requests.terms.request_cutoffs(cx));
        self.with_requests(|requests, cx| requests.propose_if_stuck(cx));
        // Read the other voters' clocks while one of them seems to have been set.
        self.log.poll_readings(self.state, self.gossip.peers(), self.hard_state, self.output);
        self.with_requests(|requests, cx| requests.retry_read_query(cx));
        self.with_control(|control, cx| control.voters.poll_voter_set(cx));
        self.log.report_progress(
            self.state,
            self.gossip.peers(),
            self.hard_state,
            self.now,
            self.output,
        );
        let service = self.service();

        if let Some(clocks_time) =
            self.log.poll_rewind(self.state, self.roster, self.hard_state, self.now, service)
        {
            // The log's time seems to be ahead of the voters' clocks, and may have to be set back. Confirm that with
            // fresh clock values: propose an empty call, after which each voter sends a progress report with its clock.
            self.dispatch(Requester::Internal, Call::time_only(clocks_time));
        }

        // If the primary is down or silent, propose empty entries until the library replaces it.
        self.log.take_over(self.state, self.gossip.peers(), self.hard_state, self.now);
        self.with_control(|control, cx| control.voters.primary.skip_lost_successor(cx));
        self.with_requests(|requests, cx| requests.send_outcomes_to_peers(cx));
        self.advance_log();
        self.schedule_poll();
    }

    /// Advances the switch requests and any running switch.
    pub(super) fn poll_switch(&mut self) {
        // If the cluster is to start in strong mode, request its first switch once enough members are linked.
        self.with_control(|control, cx| control.switch.request_first_switch(cx, &control.voters));
        let mut still_pending = Vec::new();
        for mut request in self.control.switch.take_requests() {
            let reaches_voters = status::reaches_voters(self.view(), self.service(), self.requests);
            let outcome = self.with_control(|control, cx| {
                control.switch.advance_request(
                    cx,
                    &mut control.voters,
                    &mut request,
                    reaches_voters,
                )
            });
            still_pending
                .extend(self.with_control(|_, cx| mode::answer_if_finished(cx, request, outcome)));
        }
        self.control.switch.put_back(still_pending);
        // If this voter drives the switch, it fences the members, has the voters fetch all writes (*drain*) and
        // proposes the strong epoch. Each stage needs this node's own reply to the one before, and a message to this
        // node itself is delivered only when `with_control` returns. So each stage has its own call.
        if let Some(members) = self.with_control(|control, cx| control.switch.drive(cx)) {
            self.with_control(|control, cx| control.switch.request_drains(cx, &members));
            self.with_control(|control, cx| control.switch.open_if_drained(cx));
        }
    }
}
