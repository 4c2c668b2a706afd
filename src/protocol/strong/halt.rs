//! Stopping when this version cannot read the replicated log.
//!
//! Journal records and messages have checksums, so bytes that are intact and still unreadable most
//! likely come from another version. Skipping an entry would let replicas diverge, and discarding
//! records would lose votes. A halted shard keeps both, ignores its peers and refuses requests.

use super::Refusal;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::{Input, Output, Reply};
use crate::protocol::wire::notice::Notice;

impl Shard {
    /// Why this shard has stopped and what to do, if it has.
    pub(crate) fn halted(&self) -> Option<&str> {
        self.strong.log.halted.as_deref()
    }

    /// Stops until the next start.
    pub(crate) fn halt(&mut self, cause: &str) {
        if let Some(group) = self.strong.log.group.take() {
            // A snapshot that is taken from now on must still contain them.
            let (number, records) = group.records();
            self.strong.log.recovered = (number, records.to_vec());
        }
        let reason = format!(
            "this node has stopped: {cause}. Another version of Quorumor may have written that. The \
             data directory is kept: start the node with that version or a newer one. If the other \
             nodes are healthy, you can instead move the directory away and start with an empty one"
        );
        self.state.notify(Notice::Error(reason.clone()));
        self.strong.log.halted = Some(reason);
        self.publish_availability();
    }

    /// Handles an input after a halt. Requests that were under way time out as usual.
    pub(crate) fn handle_halted(&mut self, input: &Input<'_>, output: &mut Output) {
        let now = self.state.now();
        if let Input::Request(token, _) = input {
            output.reply.push((*token, Reply::Refused(Refusal::NoQuorum)));
        }
        self.give_up_requests(now, output);
        self.strong.log.next = self.strong.requests.waits().then(|| now + super::LOOK_INTERVAL);
        output.wake = self.next_wake();
    }

    /// When a halted shard next looks at the requests that were under way.
    pub(crate) fn halted_deadline(&self) -> Option<Time> {
        self.strong.log.next
    }
}
