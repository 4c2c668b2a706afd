//! Routes client requests according to the service state: to the store, the log, a voter or the queue of held requests.

use super::Turn;
use crate::protocol::command::operation::Refused;
use crate::protocol::command::task::Task;
use crate::protocol::strong::mode;
use crate::protocol::strong::requests::Asker;
use crate::protocol::wire::ledger::Call;
use crate::protocol::wire::outcome::Outcome;

impl Turn<'_> {
    /// Executes, queues or refuses a request, according to the service state.
    pub(super) fn dispatch(&mut self, asker: Asker, call: Call) {
        let Some(call) = self.with_requests(|it, cx| it.settle_expired(cx, asker, call)) else {
            return;
        };
        let Some(call) = self.requests.admit(self.now, asker, call) else { return };
        let service = self.service();
        if let Some(call) =
            self.with_requests(|requests, cx| requests.enqueue(cx, service, asker, call))
        {
            let outcome = match Task::decode(&call.operation) {
                Ok(task) => {
                    self.state.tick(self.now);
                    let now = self.now;
                    self.write(|writer, output| writer.execute(now, &task, call.moment, output))
                }
                Err(_) => Outcome::answered(Refused::Syntax.into()),
            };
            self.requests.answer(asker, outcome);
        }
        self.log.poll_later(self.now);
    }

    /// Proposes or forwards queued requests until the queue of writes stops shrinking.
    pub(super) fn propose_all(&mut self) {
        // If an entry is decided at once, the writes that did not fit into it can be proposed in the same flush.
        let mut left = usize::MAX;
        while self.requests.writes_gathered() < left {
            left = self.requests.writes_gathered();
            self.propose_gathered();
            self.advance_log();
        }
        self.with_requests(|requests, cx| requests.send_forwarded(cx));
        self.schedule_poll();
    }

    /// Dispatches the held requests in order, once the replica serves again.
    pub(super) fn release_held(&mut self) {
        if !self.requests.holds_any() {
            return;
        }
        let service = self.service();
        if !service.is_serving() || self.with_requests(|_, cx| cx.awaits_handshakes(service)) {
            return;
        }
        for (_, asker, call) in self.requests.release_held(self.now) {
            self.dispatch(asker, call);
        }
        self.propose_gathered();
    }

    /// Proposes or forwards the queued requests.
    pub(super) fn propose_gathered(&mut self) {
        self.with_requests(|requests, cx| requests.propose(cx));
        let service = self.service();
        for (asker, call) in self.with_requests(|requests, cx| requests.pass_on(cx, service)) {
            self.dispatch(asker, call);
        }
    }

    /// Fails the requests that have timed out.
    pub(super) fn give_up_requests(&mut self) {
        let is_awaited = self.control.switch.awaits_strong(self.view())
            && !mode::is_switching(self.view(), &self.control.voters);
        let service = self.service();
        self.with_requests(|requests, cx| requests.give_up(cx, service, is_awaited));
    }
}
