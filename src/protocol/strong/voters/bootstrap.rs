//! Bootstraps the first *group* (a log with its voters).
//!
//! Two members might each propose a group, and two logs can never merge. So a group begins only when all active members
//! have durably consented to it, except those that the mode switch leaves out. A member consents to one proposal at a
//! time, and is bound until the proposal's *initiator*, the member that made it, cancels it. An initiator that learns
//! of a competing proposal with a smaller id cancels its own, so only one is left.
//!
//! A proposal may be left unfinished, as when its initiator restarts. It is then *resumed*, by asking for the consents
//! again. Only the initiator does that, unless it is no longer a member or is left out. If two members worked on one
//! proposal, one could cancel it while the other begins its log.
//!
//! Suppose that B proposes a group, but C is still bound to an earlier proposal of A. C cannot withdraw that consent,
//! so it sends it to A again, as a reminder. A then resumes its proposal, or repeats its cancellation, or sends a
//! handshake if its log has begun.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Voters, choose_voters};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::{Context, FollowUp};
use crate::protocol::strong::event::Effect;
use crate::protocol::wire::ledger::{InitialConfig, Ledger, VOTERS_MAX, Voter};
use crate::protocol::wire::strong_message::{StrongEvent, StrongMessage};
use crate::protocol::wire::switch::SwitchOrder;

/// How long members may take to consent.
const CONSENT_TIMEOUT: Duration = Duration::from_secs(10);

/// On slow links, `CONSENT_TIMEOUT` is extended for this many round trips.
const CONSENT_ROUND_TRIPS: u32 = 2;

/// This node's proposal of a group, while it waits for consents.
#[derive(Debug)]
pub(super) struct Bootstrap {
    initial_config: InitialConfig,
    missing_consents: BTreeSet<NodeId>,
    deadline: Time,
}

impl Bootstrap {
    /// Returns the members that have not consented yet.
    pub(super) fn waits_for(&self) -> Vec<NodeId> {
        self.missing_consents.iter().copied().collect()
    }
}

impl Voters {
    /// Starts a bootstrap among the active members, except those that `order` leaves out.
    pub(crate) fn start_bootstrap(&mut self, cx: &mut Context<'_>, order: &SwitchOrder) {
        if self.bootstrap.is_some() || cx.hard_state.has_group() || cx.view().is_recovering() {
            return;
        }
        let members = cx.view().members_without(&order.without);
        let initial_config = match cx.hard_state.initial_config.clone() {
            Some(initial_config) => match initiator_of(&initial_config) {
                Some(node) if node != cx.state.config().node && members.contains(&node) => {
                    // This node has consented to another member's proposal, so it reminds that member.
                    return cx.defer(FollowUp::SendDurably(
                        node,
                        StrongMessage::BootstrapConsent { id: initial_config.id },
                    ));
                }
                // Resume the proposal: this node made it before a restart, or its initiator is gone.
                _ => initial_config,
            },
            None => {
                let wanted =
                    order.voters.map_or(cx.state.config().voters, |voters| voters as usize);
                let mut nodes = choose_voters(cx.view(), &members, wanted);
                // This node must be one of the voters, because `initiator_of` searches only those. Normally it is,
                // because a member that would not be chosen forwards the switch request instead of starting a
                // bootstrap. But the member that forwarded the request to this node may have chosen from a different
                // roster.
                if !nodes.contains(&cx.state.config().node) {
                    nodes.pop();
                    nodes.push(cx.state.config().node);
                }
                let mut voters = BTreeMap::new();
                for node in nodes {
                    voters.insert(fresh_voter(cx, &voters), node);
                }
                let id = new_group_id(cx);
                let wanted = u32::try_from(wanted).unwrap_or(u32::MAX);
                InitialConfig { id, voters, wanted, succeeds: Vec::new() }
            }
        };
        consent(cx, initial_config.clone());
        let missing_consents =
            members.into_iter().filter(|node| *node != cx.state.config().node).collect();
        self.bootstrap = Some(Bootstrap {
            initial_config,
            missing_consents,
            deadline: cx.now + CONSENT_TIMEOUT,
        });
        self.poll_bootstrap(cx);
    }

    /// Requests the missing consents, and begins the log once all have arrived. Cancels the proposal after a timeout.
    pub(crate) fn poll_bootstrap(&mut self, cx: &mut Context<'_>) {
        let slack = cx.gossip.peers().slack.times(CONSENT_ROUND_TRIPS, cx.now);
        let Some(bootstrap) = &self.bootstrap else { return };
        if bootstrap.missing_consents.is_empty() {
            let initial_config = bootstrap.initial_config.clone();
            self.bootstrap = None;
            begin_group(cx, &initial_config);
            // Pending switch requests can proceed now.
            cx.defer(FollowUp::AdvanceSwitch);
            cx.emit(Effect::HandshakeAll);
            return;
        }
        let initial_config = bootstrap.initial_config.clone();
        let missing_consents: Vec<_> = bootstrap.missing_consents.iter().copied().collect();
        if bootstrap.deadline + slack <= cx.now {
            self.bootstrap = None;
            cancel_bootstrap(cx, &initial_config.id);
            return cx.defer(FollowUp::FailSwitch(missing_consents));
        }
        for node in missing_consents {
            cx.send(node, StrongMessage::Bootstrap { initial_config: initial_config.clone() });
        }
    }

    /// Handles a peer's proposal. The reply names the proposal that this member consents to, which may be an earlier
    /// one.
    pub(crate) fn receive_bootstrap(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        initial_config: InitialConfig,
    ) {
        let voters = &initial_config.voters;
        let has_distinct_nodes = || voters.values().collect::<BTreeSet<_>>().len() == voters.len();
        let is_valid = !voters.is_empty() && voters.len() <= VOTERS_MAX && has_distinct_nodes();
        if !is_valid || !cx.state.may(Duty::Consensus) || cx.view().is_recovering() {
            return;
        }
        let proposed_id = initial_config.id;
        let consented_id =
            cx.hard_state.initial_config.as_ref().map(|initial_config| initial_config.id);
        match consented_id {
            None => consent(cx, initial_config),
            Some(id) if id == proposed_id => {}
            // The handshake tells the peer about the existing group.
            Some(_) if cx.hard_state.has_group() => return cx.emit(Effect::Handshake(peer)),
            Some(id) => {
                // This node may withdraw only a proposal of its own, and does so if the peer's id is smaller.
                if let Some(bootstrap) = &self.bootstrap
                    && bootstrap.initial_config.id == id
                    && proposed_id < id
                {
                    self.bootstrap = None;
                    cancel_bootstrap(cx, &id);
                    consent(cx, initial_config);
                }
            }
        }
        let Some(ours) = &cx.hard_state.initial_config else { return };
        let id = ours.id;
        let earlier_initiator =
            initiator_of(ours).filter(|node| proposed_id != id && *node != peer);
        for to in std::iter::once(peer).chain(earlier_initiator) {
            cx.defer(FollowUp::SendDurably(to, StrongMessage::BootstrapConsent { id }));
        }
    }

    /// Handles a peer's report that it consents to the proposal `id`, which may be this node's or a competing one.
    pub(crate) fn receive_bootstrap_consent(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        id: [u8; 16],
    ) {
        // Whether this node itself consents to `id`. If it is the initiator, that means that it has not cancelled the
        // proposal.
        let is_own_consent = cx
            .hard_state
            .initial_config
            .as_ref()
            .is_some_and(|initial_config| initial_config.id == id);
        if is_initiator(&id, cx.state.config().node) {
            match (cx.hard_state.has_group(), is_own_consent) {
                // The peer has missed that the log began, or that the proposal was cancelled.
                (true, true) => return cx.emit(Effect::Handshake(peer)),
                (false, false) => return cx.send(peer, StrongMessage::CancelBootstrap { id }),
                // This node made the proposal before a restart.
                (false, true) => self.start_bootstrap(cx, &SwitchOrder::to(Mode::Strong)),
                (true, false) => {}
            }
        }
        let Some(bootstrap) = &mut self.bootstrap else { return };
        if bootstrap.initial_config.id == id {
            bootstrap.missing_consents.remove(&peer);
            if bootstrap.missing_consents.is_empty() {
                self.poll_bootstrap(cx);
            }
        } else if id < bootstrap.initial_config.id {
            // The competing proposal wins. Pending switch requests wait for its outcome.
            let own_id = bootstrap.initial_config.id;
            self.bootstrap = None;
            cancel_bootstrap(cx, &own_id);
        }
    }

    /// Withdraws this member's consent to the proposal `id`, which its initiator has cancelled.
    pub(crate) fn receive_bootstrap_cancel(&mut self, cx: &mut Context<'_>, id: [u8; 16]) {
        if cx.hard_state.has_group() || self.bootstrap.is_some() {
            return;
        }
        if cx.hard_state.withdraw_consent(id) {
            cx.record_hard_state();
        }
    }
}

/// Returns a new group id: 8 random bytes, then 8 that identify the initiator.
fn new_group_id(cx: &mut Context<'_>) -> [u8; 16] {
    let mut id = initiator_tag(cx.state.config().node);
    cx.state.rng().fill(&mut id[..8]);
    id
}

/// Returns a random voter id that is not in use.
pub(super) fn fresh_voter(cx: &mut Context<'_>, taken: &BTreeMap<Voter, NodeId>) -> Voter {
    loop {
        let voter = Voter(cx.state.rng().u32(1..));
        if !taken.contains_key(&voter) && !cx.hard_state.ledger.voter_set.contains_key(&voter) {
            return voter;
        }
    }
}

/// Records this member's consent, and requests a sync.
fn consent(cx: &mut Context<'_>, initial_config: InitialConfig) {
    if cx.hard_state.initial_config.as_ref() == Some(&initial_config) {
        return;
    }
    cx.hard_state.consent(initial_config);
    cx.record_hard_state();
    cx.output.append.urgent = true;
}

/// Begins the log, after all members have consented.
pub(super) fn begin_group(cx: &mut Context<'_>, initial_config: &InitialConfig) {
    let voter_set = initial_config.voters.clone();
    let voter = voter_set.iter().find(|(_, node)| **node == cx.state.config().node);
    let voter = voter.map(|(voter, _)| *voter);
    let hard_state = &mut *cx.hard_state;
    let (epoch, wanted) = (cx.state.epoch(), initial_config.wanted);
    hard_state.ledger = Ledger { epoch, voter_set, wanted, ..Ledger::default() };
    hard_state.begin_log(voter);
    cx.record_hard_state();
    cx.output.append.urgent = true;
    cx.output.emit_strong(StrongEvent::Bootstrapped);
}

/// Withdraws this node's own proposal and tells all peers, unless the log has begun.
fn cancel_bootstrap(cx: &mut Context<'_>, id: &[u8; 16]) {
    if cx.hard_state.has_group() {
        return;
    }
    let hard_state = &mut *cx.hard_state;
    if hard_state.withdraw_consent(*id) {
        cx.record_hard_state();
        let peers: Vec<_> = cx.gossip.peers().ids().collect();
        for peer in peers {
            cx.send(peer, StrongMessage::CancelBootstrap { id: *id });
        }
    }
}

/// Returns the id of a group that `node` initiates, with the random half zeroed.
fn initiator_tag(node: NodeId) -> [u8; 16] {
    // The tag is the low half of the node's id. Simulated nodes differ only in the high half, so they use that.
    let low = node.0 & u128::from(u64::MAX);
    if low == 0 { node.0 >> 64 } else { low }.to_be_bytes()
}

/// Returns the voting node whose tag is in the group's id.
fn initiator_of(initial_config: &InitialConfig) -> Option<NodeId> {
    initial_config.voters.values().copied().find(|node| is_initiator(&initial_config.id, *node))
}

fn is_initiator(group_id: &[u8; 16], node: NodeId) -> bool {
    group_id[8..] == initiator_tag(node)[8..]
}
