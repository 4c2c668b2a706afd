//! Tracks the voters that a forwarding member avoids for a while, because they were busy, lagging, silent or out of
//! disk space. The member still uses such a voter if it has no other.

use std::collections::BTreeMap;

use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// The avoided voters by reason, each with the time until which it is avoided.
#[derive(Debug, Default)]
pub(super) struct AvoidedVoters {
    /// The voters that have refused or returned a request, or were silent.
    refusing: BTreeMap<NodeId, Time>,
    out_of_space: BTreeMap<NodeId, Time>,
}

impl AvoidedVoters {
    pub(super) fn record_refusal(&mut self, voter: NodeId, until: Time) {
        self.refusing.insert(voter, until);
    }

    pub(super) fn record_lack_of_space(&mut self, voter: NodeId, until: Time) {
        self.out_of_space.insert(voter, until);
    }

    pub(super) fn remove(&mut self, voter: NodeId) {
        self.refusing.remove(&voter);
        self.out_of_space.remove(&voter);
    }

    pub(super) fn contains(&self, voter: NodeId, now: Time) -> bool {
        self.refusing.get(&voter).is_some_and(|until| now < *until) || self.lacks_space(voter, now)
    }

    fn lacks_space(&self, voter: NodeId, now: Time) -> bool {
        self.out_of_space.get(&voter).is_some_and(|until| now < *until)
    }

    /// Whether requests that were handed back unexecuted should wait before they are sent to this voter. They wait
    /// while it is avoided, unless that is for lack of space. Such a voter still accepts reads and deletes, and has
    /// handed those back only so that they do not overtake a write that it could not store.
    pub(super) fn needs_backoff(&self, voter: NodeId, now: Time) -> bool {
        self.contains(voter, now) && !self.lacks_space(voter, now)
    }
}
