//! The voter set and its changes.
//!
//! The voters themselves are in the ledger, which is durable. [`Voters`] tracks the changes in progress. In these
//! modules a *group* is one log with its voters, identified by the id of its initial configuration. One member is more
//! *senior* than another if it has been a member for longer.
//!
//! - `seniority`: the rule that chooses voters.
//! - `bootstrap`: bootstrap of the first voter set.
//! - `replacement`: a new voter set in eventual mode, when most of the old one is gone.
//! - `voter_set`: adding, replacing and removing voters.
//! - `primary`: which voter is the primary.
//! - `voter_recovery`: recovery when the only voter has lost its records.
//! - `handshake`: the voter set and the ledger in handshakes.

mod bootstrap;
mod handshake;
mod primary;
mod replacement;
mod seniority;
mod voter_recovery;
mod voter_set;

use std::collections::{BTreeMap, BTreeSet};

use super::context::View;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::wire::ledger::Voter;
use bootstrap::Bootstrap;
use voter_recovery::VoterRecovery;

#[cfg(test)]
pub(crate) use handshake::settled_voters;
pub(crate) use handshake::{adopt_epoch, group_info};
pub(crate) use primary::CostReport;
pub(crate) use replacement::{
    can_replace_group, depends_on_present_voters, is_replacement_growing,
};
pub(crate) use seniority::{choose_voters, fault_tolerance};
pub(crate) use voter_recovery::{begin_recovered_log, receive_voter_recovery};
pub(crate) use voter_set::{
    down_voters_if_vote_is_critical, has_two_voters, is_short_of_voters, is_vote_needed,
    reaches_voter_majority, unremovable_voters,
};

/// One member's in-memory state of changes to the voter set.
#[derive(Debug, Default)]
pub(crate) struct Voters {
    pub(crate) primary: primary::PrimaryChoice,
    bootstrap: Option<Bootstrap>,
    voter_recovery: Option<VoterRecovery>,
    /// The members that the last event reported as blocking a voter recovery, so that the event is not repeated.
    reported_blockers: Vec<NodeId>,
    /// When this member last checked the voter set, and asked to be added if there was a vacancy.
    voters_checked_at: Option<Time>,
    /// Since when this member has delayed asking for a vacancy, so that a more senior member can take it first.
    awaits_seniors_since: Option<Time>,
    /// Since when the voters have lacked a quorum although all active members are reachable, because too many voters
    /// have left or been retired. After a while this member begins a new group (`replacement`).
    quorum_lost_since: Option<Time>,
    /// The voters that cannot be reached, and since when.
    unreachable_since: BTreeMap<NodeId, Time>,
    /// When the last change of the voter set was applied, if it only removed voters. Those stay in the consensus
    /// library's configuration for a short time, so that their pending proposals are decided first.
    voter_removed_at: Option<Time>,
    /// The slot of the last change of the voter set, or 0 if there was none since this node started. A new voter must
    /// have applied that slot before it is added to the consensus library's configuration.
    last_change_slot: u64,
    /// The last voter set that a peer's handshake reported as *settled*: a majority of it has applied all slots of the
    /// earlier voter sets. A non-voter learns from this when a change of the voter set has taken effect.
    peer_settled_voters: BTreeSet<Voter>,
}

impl Voters {
    /// Whether this member is collecting consents for the first voter set.
    pub(crate) fn is_bootstrapping(&self) -> bool {
        self.bootstrap.is_some()
    }

    /// Returns the members that a bootstrap or a voter recovery waits for.
    pub(crate) fn waits_for(&self, view: View<'_>) -> Vec<NodeId> {
        self.bootstrap.as_ref().map_or_else(|| self.recovery_waits_for(view), Bootstrap::waits_for)
    }

    /// Clears the state of the old log when a new one replaces it.
    pub(crate) fn reset(&mut self) {
        (self.bootstrap, self.voter_recovery, self.last_change_slot) = (None, None, 0);
        self.peer_settled_voters.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::operation::Mode;
    use crate::protocol::strong::context::FollowUp;
    use crate::protocol::strong::context::fixture::{OWN, Parts};
    use crate::protocol::strong::event::Effect;
    use crate::protocol::wire::ledger::InitialConfig;
    use crate::protocol::wire::strong_message::StrongMessage;
    use crate::protocol::wire::switch::SwitchOrder;

    const PEER: NodeId = NodeId(2);

    fn initial_config(id: u8) -> InitialConfig {
        InitialConfig {
            id: [id; 16],
            voters: [(Voter(5), PEER)].into(),
            wanted: 1,
            succeeds: Vec::new(),
        }
    }

    /// A node that is alone needs no consent, and becomes the only voter at once.
    #[test]
    fn a_single_node_bootstraps_at_once() {
        let (mut parts, mut voters) = (Parts::new(), Voters::default());
        let mut cx = parts.context();
        voters.start_bootstrap(&mut cx, &SwitchOrder::to(Mode::Strong));
        assert!(matches!(
            (&cx.follow_ups[..], &cx.effects[..]),
            ([FollowUp::AdvanceSwitch], [Effect::HandshakeAll])
        ));
        assert!(!voters.is_bootstrapping());
        assert_eq!(cx.hard_state.ledger.voter_set.len(), 1);
        assert_eq!(cx.hard_state.ledger.voter_of(OWN), cx.hard_state.voter);
    }

    /// A member consents to a second voter set only after the first has been withdrawn.
    #[test]
    fn a_member_consents_to_one_bootstrap_at_a_time() {
        let (mut parts, mut voters) = (Parts::new(), Voters::default());
        // Cancels the proposal `withdrawn`, offers the proposal `id`, and returns the id that the member consents to.
        let mut offer = |voters: &mut Voters, withdrawn: u8, id| {
            let mut cx = parts.context();
            voters.receive_bootstrap_cancel(&mut cx, [withdrawn; 16]);
            voters.receive_bootstrap(&mut cx, PEER, initial_config(id));
            match cx.follow_ups[..] {
                [FollowUp::SendDurably(PEER, StrongMessage::BootstrapConsent { id })] => id[0],
                _ => panic!("{:?}", cx.follow_ups),
            }
        };
        assert_eq!(offer(&mut voters, 0, 9), 9);
        assert_eq!(offer(&mut voters, 0, 8), 9);
        assert_eq!(offer(&mut voters, 9, 8), 8);
    }

    /// Of two changes that were proposed against the same voter set, only the first counts.
    #[test]
    fn a_stale_change_is_ignored() {
        let (mut parts, mut voters) = (Parts::new(), Voters::default());
        parts.hard_state.ledger.voter_set = [(Voter(1), OWN)].into();
        parts.hard_state.ledger.wanted = 3;
        let mut cx = parts.context();
        voters.apply_voter_changes(&mut cx, &[(Voter(2), Some(PEER))], 0);
        voters.apply_voter_changes(&mut cx, &[(Voter(3), Some(NodeId(3)))], 0);
        assert_eq!(cx.hard_state.ledger.voter_set, [(Voter(1), OWN), (Voter(2), PEER)].into());
        assert!(matches!(cx.effects[..], [Effect::HandshakeAll]));
    }
}
