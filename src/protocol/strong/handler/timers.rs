//! Strong mode's background work: `settle` runs after every input or batch of requests, and `poll` runs on a timer
//! while any work is pending.

use super::InputHandler;
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::strong::event::Effect;
use crate::protocol::strong::recall::Recall;
use crate::protocol::strong::requests::Requester;
use crate::protocol::strong::{late, mode, status};
use crate::protocol::wire::ledger::Call;

impl InputHandler<'_> {
    /// Advances the log and releases held requests. Runs after every input or batch of requests.
    pub(super) fn settle(&mut self) {
        if self.log.halted().is_some() {
            // A halted replica only times out its requests in flight.
            self.time_out_requests();
            self.log.cancel_poll();
            if self.requests.needs_poll() {
                self.log.poll_later(self.now);
            }
            return;
        }
        self.step(|_, cx| late::resync_if_needed(cx));
        let entropy = self.view().launched().map(|launch| launch.entropy).unwrap_or_default();
        self.log.begin_voting(self.state, self.gossip.peers(), self.hard_state, self.now, entropy);
        // A voter that has restarted got no `LinkDown` for the members that went down meanwhile. So it counts all
        // members without a link as down.
        if self.requests.terms.has_restarted() && self.log.group().is_some() {
            let members = Vec::from_iter(self.roster.actives().map(|(node, _)| node));
            self.with_requests(|requests, cx| requests.terms.mark_unlinked_as_down(cx, members));
        }
        self.with_requests(|requests, cx| requests.propose_staged(cx));
        // Check whether another voter would be a better primary.
        if self.control.voters.primary.is_due(self.now) {
            self.step(|control, cx| control.voters.primary.review(cx));
        }
        self.advance_log();
        // A voter pauses gossip deltas while it fetches many missed slots. Resume them once that is over.
        if !self.log.is_replaying(self.hard_state, self.now) {
            self.gossip.resume_deltas(self.state, self.now, self.output);
        }
        self.log.send_due_messages(self.state, self.now, self.output);
        self.control.switch.tick(self.now);
        if self.hard_state.has_late_writes
            && let Some(batch) = self.step(|it, cx| it.late.advance(cx))
        {
            self.dispatch(Requester::Late, batch);
        }
        self.release_held();
        self.log.on_gossiped_writes(self.hard_state, self.output);
        self.schedule_poll();
    }

    /// Sets the poll timer if any work is pending.
    pub(super) fn schedule_poll(&mut self) {
        if self.log.next_poll().is_some() {
            return;
        }
        let has_peer = || self.control.generations.peers(self.view()).next().is_some();
        if self.requests.needs_poll()
            || self.control.needs_poll(self.view())
            || self.startup.is_some_and(|startup| startup.is_starting(has_peer()))
            || self.log.needs_poll(self.state, self.hard_state)
            || self.with_requests(|requests, cx| requests.terms.has_cutoffs_to_propose(cx))
        {
            self.log.poll_later(self.now);
        }
    }

    /// Runs the retries and timeouts of all pending work.
    pub(super) fn poll(&mut self) {
        self.log.cancel_poll();
        #[cfg(test)]
        if self.state.has_injected_bug(InjectedBug::ContinuesWithoutQuorum) {
            self.log.become_sole_voter(self.state, self.gossip.peers(), self.hard_state, self.now);
        }
        self.log.retime(self.state, self.gossip.peers(), self.hard_state, self.now);
        self.log.request_sync(self.state, self.output);
        self.time_out_requests();
        // Act on a change of this node's `--consistency` flag.
        if self.step(|control, cx| control.switch.update_request(cx)) {
            self.effects.push(Effect::DeclareFlag);
            self.step(|control, cx| control.switch.request_switch(cx));
        }
        self.step(|control, cx| control.voters.poll_bootstrap(cx));
        self.step(|control, cx| control.voters.poll_voter_recovery(cx));
        self.poll_recovery();
        self.poll_switch();
        self.step(|control, cx| control.switch.poll_drain(cx));

        // Ask for the replies to this voter's own entries before a state transfer, so that they arrive before their
        // slots are skipped.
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
        self.with_requests(|requests, cx| requests.propose_cutoffs(cx));
        self.with_requests(|requests, cx| requests.terms.request_cutoffs(cx));
        self.with_requests(|requests, cx| requests.propose_if_stuck(cx));
        self.log.poll_readings(self.state, self.gossip.peers(), self.hard_state, self.output);
        self.with_requests(|requests, cx| requests.retry_read_query(cx));
        self.step(|control, cx| control.voters.poll_voter_set(cx));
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
            // The log's time seems to be ahead of the clocks. Check that with an empty call: it takes a slot, so the
            // voters send progress reports, which carry their clocks.
            self.dispatch(Requester::Internal, Call::tick(clocks_time));
        }

        self.log.take_over(self.state, self.gossip.peers(), self.hard_state, self.now);
        self.with_requests(|requests, cx| requests.send_outcomes_to_peers(cx));
        self.advance_log();
        self.schedule_poll();
    }

    /// Advances the switch requests and any running switch.
    pub(super) fn poll_switch(&mut self) {
        self.step(|control, cx| control.switch.begin_strong(cx, &control.voters));
        let mut still_pending = Vec::new();
        for mut request in self.control.switch.take_requests() {
            let reaches_voters = status::reaches_voters(self.view(), self.service(), self.requests);
            let outcome = self.step(|control, cx| {
                control.switch.advance_request(
                    cx,
                    &mut control.voters,
                    &mut request,
                    reaches_voters,
                )
            });
            still_pending.extend(self.step(|_, cx| mode::answer_if_finished(cx, request, outcome)));
        }
        self.control.switch.put_back(still_pending);
        // These are separate steps, because each must see this node's own reply to the one before. A message to this
        // node itself is delivered only after the step.
        if let Some(members) = self.step(|control, cx| control.switch.drive(cx)) {
            self.step(|control, cx| control.switch.drain(cx, &members));
            self.step(|control, cx| control.switch.open(cx));
        }
    }
}
