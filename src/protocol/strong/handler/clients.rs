//! Routes client requests according to the service state: to the store, the log, a voter or the queue of held requests.
//! A `Call` is such a request in its encoded form.

use super::InputHandler;
use crate::protocol::command::operation::Refused;
use crate::protocol::command::task::Task;
use crate::protocol::strong::mode;
use crate::protocol::strong::requests::Requester;
use crate::protocol::wire::ledger::Call;
use crate::protocol::wire::outcome::Outcome;

impl InputHandler<'_> {
    /// Executes, queues or refuses a request, according to the service state.
    pub(super) fn dispatch(&mut self, requester: Requester, call: Call) {
        self.dispatch_task(None, requester, call);
    }

    /// Like `dispatch`. `task` is what the call encodes, if the caller has it, and saves decoding it.
    pub(super) fn dispatch_task(
        &mut self,
        task: Option<&Task<'_>>,
        requester: Requester,
        call: Call,
    ) {
        // Each of the next four functions either deals with the call, or gives it back. A call that passes all of them
        // runs locally.
        // - `resolve_expired_ticket` deals with a forwarded write whose strong epoch has just ended.
        // - `check_room` hands a forwarded write back if a small disk cannot take it now.
        // - `admit` turns the call away if it exceeds a limit, or if this node must hand it back to the peer that sent
        //   it.
        // - `enqueue` queues or refuses the call, unless the service state lets it run locally.
        let Some(call) =
            self.with_requests(|requests, cx| requests.resolve_expired_ticket(cx, requester, call))
        else {
            return;
        };
        let Some(call) = self.requests.check_room(self.state, self.now, requester, call) else {
            return;
        };
        let Some(call) = self.requests.admit(self.now, requester, call) else { return };
        let service = self.service();
        if let Some(call) =
            self.with_requests(|requests, cx| requests.enqueue(cx, service, requester, call, task))
        {
            let outcome = match Task::decode(&call.operation) {
                Ok(task) => {
                    self.state.advance_to_physical_time(self.now);
                    let now = self.now;
                    self.with_writer(|writer, output| {
                        writer.execute(now, &task, call.moment, output)
                    })
                }
                Err(_) => Outcome::answered(Refused::Syntax.into()),
            };
            self.requests.answer(requester, outcome);
        }
        self.log.poll_later(self.now);
    }

    /// Proposes or forwards queued requests until the queue of writes stops shrinking. Then sends peers the outcomes of
    /// the requests that they have forwarded.
    pub(super) fn propose_all(&mut self) {
        // Repeat, because an entry may be decided at once, as with a single voter. The writes that did not fit into it
        // can then be proposed right away.
        let mut queued = usize::MAX;
        while self.requests.queued_write_count() < queued {
            queued = self.requests.queued_write_count();
            self.propose_queued();
            self.advance_log();
        }
        self.with_requests(|requests, cx| requests.send_outcomes_to_peers(cx));
        self.schedule_poll();
    }

    /// Dispatches the held requests in order, once the replica serves again. While its links are still coming up, it
    /// also waits for the handshakes with voters that it needs to propose or forward.
    pub(super) fn release_held(&mut self) {
        if !self.requests.has_held_requests() {
            return;
        }
        let service = self.service();
        if !service.is_serving() || self.with_requests(|_, cx| cx.awaits_handshakes(service)) {
            return;
        }
        for (_, requester, call) in self.requests.release_held(self.now) {
            self.dispatch(requester, call);
        }
        self.propose_queued();
    }

    /// Proposes or forwards the queued requests. If requests were queued for forwarding and this member no longer
    /// forwards, they are dispatched again.
    pub(super) fn propose_queued(&mut self) {
        self.with_requests(|requests, cx| requests.propose(cx));
        let service = self.service();
        for (requester, call) in
            self.with_requests(|requests, cx| requests.forward_queued(cx, service))
        {
            self.dispatch(requester, call);
        }
    }

    /// Fails the requests that have timed out.
    pub(super) fn time_out_requests(&mut self) {
        // Whether strong mode is requested, but its switch has not begun.
        let awaits_strong_start = self.control.switch.awaits_strong(self.view())
            && !mode::is_switching(self.view(), &self.control.voters);
        let service = self.service();
        self.with_requests(|requests, cx| requests.fail_overdue(cx, service, awaits_strong_start));
    }
}
