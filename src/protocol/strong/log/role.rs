//! Whether a member runs a consensus replica, and where its consensus records are while it does not.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::catching_up::StateTransferWait;
use super::takeover::Takeover;
use crate::protocol::model::time::Time;
use crate::protocol::strong::group::Group;
use crate::protocol::wire::ledger::Voter;

/// A member's role in the log. In every role it keeps its consensus records: a voter in its `Group`, which wraps the
/// consensus library, and the others as (number of the last record, records).
#[derive(Debug)]
pub(super) enum Role {
    /// The member does not vote, or has restarted and waits for its peers' handshakes before it votes again.
    Idle((u64, Vec<Bytes>)),
    Voting(Box<Voting>),
    /// The member refuses requests until its next start. The string tells the operator why (see `Log::halt`).
    Halted((u64, Vec<Bytes>), String),
}

/// The state that only a running voter has.
#[derive(Debug)]
pub(super) struct Voting {
    pub(super) group: Group,
    /// A random number that marks the entries proposed since this start, so that the voter recognises the entries that
    /// its clients wait for.
    pub(super) incarnation: u64,
    /// The timers of a wait for a state transfer.
    pub(super) state_transfer: StateTransferWait,
    /// This voter's attempt to replace the primary, if one is running.
    pub(super) takeover: Option<Takeover>,
    pub(super) unanswered_requests: BTreeMap<Voter, UnansweredRequest>,
}

/// A request that another voter has not answered, by which this one detects that it is silent. It is the first
/// slow-path request that was sent to that voter since its last consensus message or progress report.
#[derive(Clone, Copy, Debug)]
pub(super) struct UnansweredRequest {
    pub(super) since: Time,
    /// The log's position when the request was sent.
    pub(super) first_undecided_slot: u64,
}

impl Default for Role {
    fn default() -> Self {
        Self::Idle((0, Vec::new()))
    }
}

impl Role {
    pub(super) fn vote(group: Group, incarnation: u64) -> Self {
        Self::Voting(Box::new(Voting {
            group,
            incarnation,
            state_transfer: StateTransferWait::default(),
            takeover: None,
            unanswered_requests: BTreeMap::new(),
        }))
    }

    pub(super) fn voting(&self) -> Option<&Voting> {
        if let Self::Voting(voting) = self { Some(voting) } else { None }
    }

    pub(super) fn voting_mut(&mut self) -> Option<&mut Voting> {
        if let Self::Voting(voting) = self { Some(voting) } else { None }
    }

    pub(super) fn group_mut(&mut self) -> Option<&mut Group> {
        self.voting_mut().map(|voting| &mut voting.group)
    }

    /// The number of the last consensus record, and the records since the last truncation.
    pub(super) fn records(&self) -> (u64, &[Bytes]) {
        match self {
            Self::Voting(voting) => voting.group.records(),
            Self::Idle((number, records)) | Self::Halted((number, records), _) => {
                (*number, records)
            }
        }
    }

    /// Stops voting and replaces the consensus records. A halted member stays halted.
    pub(super) fn stop(&mut self, records: (u64, Vec<Bytes>)) {
        match self {
            Self::Halted(kept, _) => *kept = records,
            _ => *self = Self::Idle(records),
        }
    }
}
