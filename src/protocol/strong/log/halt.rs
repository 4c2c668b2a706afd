//! Stopping when this version cannot read the replicated log.
//!
//! Journal records and messages have checksums, so bytes that are intact and still unreadable most
//! likely come from another version. Skipping an entry would let replicas diverge, and discarding
//! records would lose votes. A halted shard keeps both, ignores its peers and refuses requests.

use super::Log;
use super::role::Role;
use crate::protocol::state::Replicated;
use crate::protocol::wire::event::Notice;

impl Log {
    /// Why this shard has stopped and what to do, if it has.
    pub(crate) fn halted(&self) -> Option<&str> {
        match &self.role {
            Role::Halted(_, reason) => Some(reason),
            _ => None,
        }
    }

    /// Stops this shard until the next start, and tells the operator the `cause`.
    pub(super) fn halt(&mut self, state: &mut Replicated, cause: &str) {
        // Keep this voter's consensus records, because later snapshots must still contain them.
        let (last_record_number, records) = self.role.records();
        let records = (last_record_number, records.to_vec());
        let reason = format!(
            "this node has stopped: {cause}. Another version of Quorumor may have written that. The \
             data directory is kept: start the node with that version or a newer one. If the other \
             nodes are healthy, you can instead move the directory away and start with an empty one"
        );
        state.notify(Notice::Error(reason.clone()));
        self.role = Role::Halted(records, reason);
    }
}
