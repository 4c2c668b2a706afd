//! Keeps forwarded writes from overfilling a voter's small disk.
//!
//! A node limits its clients' writes by its own disk, which may be far larger than the voters'. So a voter returns the
//! forwarded writes that do not fit beside those that it already has, and their sender tries again.

use super::{Requester, Requests};
use crate::protocol::command::task::Task;
use crate::protocol::model::time::Time;
use crate::protocol::state::{Replicated, SMALL_WRITE_BYTES, STRONG_COPIES};
use crate::protocol::wire::ledger::Call;

impl Requests {
    /// Returns the call, or `None` if it goes back to its sender.
    pub(crate) fn check_room(
        &mut self,
        state: &Replicated,
        now: Time,
        requester: Requester,
        call: Call,
    ) -> Option<Call> {
        let room = state.disk_use().and_then(|disk| disk.write_bytes_max);
        let (Some(room), Requester::Peer(peer, ..)) = (room, requester) else { return Some(call) };
        if self.is_returning_to(peer) || !Task::needs_disk_space(&call.operation) {
            return Some(call);
        }
        // The copies take space both in the journal and in the next snapshot.
        let (bytes, bytes_max) =
            (call.operation.len(), (room / 2 / STRONG_COPIES).max(SMALL_WRITE_BYTES));
        let proposed_bytes: usize = self.proposed.values().map(|entry| entry.bytes).sum();
        let fits = |this: &Self| this.waiting_bytes + proposed_bytes + bytes <= bytes_max;
        // `waiting_bytes` is only an upper bound.
        if !fits(self) {
            self.recount_waiting(now);
        }
        if fits(self) {
            return Some(call);
        }
        // Waiting does not help a call that is too large by itself.
        let lacks_space = bytes > bytes_max;
        self.forward_or_return(requester, Call { lacks_space, ..call });
        None
    }
}
