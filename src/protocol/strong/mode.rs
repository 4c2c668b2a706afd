//! The switch between eventual and strong mode.
//!
//! The mode itself is in the ledger, which is durable. [`Switch`] holds the state of switches in progress. Here and in
//! the submodules, *the flag* is a node's `--consistency`.
//!
//! - `requests`: requests for a switch, and their answers.
//! - `switch`: the protocol that fences, drains and opens a strong epoch.
//! - `start`: the first switch of a cluster that starts in strong mode.
//! - `flag`: switches requested by a changed `--consistency`.
//! - `first_peer`: the wait of an empty node that has not met its cluster yet.

mod first_peer;
mod flag;
mod requests;
mod start;
mod switch;

use std::time::Duration;

use super::context::View;
use crate::protocol::lifecycle::startup::Referral;
use crate::protocol::model::config::Config;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use requests::SwitchRequests;
use start::FlagSwitch;
use switch::{DrainProgress, RunningSwitch};

pub(crate) use flag::{
    LEAVE_OUT_AFTER, SwitchBlocker, cancel_mode_requests, flag_declaration, inherit_flag,
    is_flag_pending, is_switching, split_warning,
};
pub(crate) use requests::answer_if_finished;
pub(crate) use switch::receive_fence;

/// One member's in-memory state of mode switches.
#[derive(Debug, Default)]
pub(crate) struct Switch {
    /// The switch to strong mode that this voter drives, or would take over.
    running_switch: Option<RunningSwitch>,
    /// This voter's progress in fetching the writes that the strong epoch starts with.
    drain_progress: DrainProgress,
    requests: SwitchRequests,
    flag_switch: FlagSwitch,
    knowledge: ModeKnowledge,
    /// The node's referral, for as long as it waits for its first peer.
    pending_referral: Option<Referral>,
    /// Set in a replica that has lost the record of its mode; see `first_peer`.
    epoch_if_alone: Option<Epoch>,
}

/// Whether a node that has just started knows the mode. The cluster may have switched to strong mode while the node was
/// off, so the node does not serve in eventual mode at once. It waits until a peer's handshake says that the peer
/// serves in eventual mode, or at most for the configured start-up wait (`Config::hesitates`).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ModeKnowledge {
    #[default]
    Known,
    /// The node waits this long for a peer, counted from its first input.
    Unknown(Duration),
    /// The first input has come, and the node waits until this time.
    UnknownUntil(Time),
}

impl ModeKnowledge {
    fn at_start(config: &Config) -> Self {
        config.hesitates.map_or(Self::Known, Self::Unknown)
    }
}

impl Switch {
    pub(super) fn new(config: &Config) -> Self {
        Self { knowledge: ModeKnowledge::at_start(config), ..Self::default() }
    }

    pub(super) fn is_mode_unknown(&self) -> bool {
        self.knowledge != ModeKnowledge::Known
    }

    /// Ends the wait for the mode, because a peer serves in eventual mode or the time is up.
    pub(super) fn confirm_mode(&mut self) {
        self.knowledge = ModeKnowledge::Known;
    }

    /// Starts the wait for the mode at the first input, and ends it at its deadline.
    pub(super) fn tick(&mut self, now: Time) {
        if let ModeKnowledge::Unknown(timeout) = self.knowledge {
            self.knowledge = ModeKnowledge::UnknownUntil(now + timeout);
        }
        if self.deadline().is_some_and(|deadline| deadline <= now) {
            self.confirm_mode();
        }
    }

    /// Returns when the wait for the mode ends.
    pub(super) fn deadline(&self) -> Option<Time> {
        if let ModeKnowledge::UnknownUntil(deadline) = self.knowledge {
            Some(deadline)
        } else {
            None
        }
    }

    /// Whether a switch or a request for one needs the poll timer.
    pub(crate) fn needs_poll(&self, view: View<'_>) -> bool {
        self.running_switch.is_some()
            || self.requests.has_pending()
            || self.drain_progress.is_draining()
            || is_flag_pending(view)
            || self.awaits_strong(view)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::operation::Mode;
    use crate::protocol::model::id::NodeId;
    use crate::protocol::model::stamp::Lamport;
    use crate::protocol::model::version::VersionVector;
    use crate::protocol::strong::context::FollowUp;
    use crate::protocol::strong::context::fixture::{OWN, Parts};
    use crate::protocol::strong::voters::Voters;
    use crate::protocol::wire::boundary::Reply;
    use crate::protocol::wire::ledger::{Phase, Voter};
    use crate::protocol::wire::outcome::Token;
    use crate::protocol::wire::strong_message::StrongMessage;
    use crate::protocol::wire::switch::{SwitchOrder, Switched};

    const PEER: NodeId = NodeId(2);

    /// Returns the only voter, whose log has just prepared a switch of this node and `PEER`.
    fn driver_of_prepared_switch() -> Parts {
        let mut parts = Parts::new();
        parts.link(PEER);
        parts.hard_state.voter = Some(Voter(1));
        parts.hard_state.ledger.voter_set = [(Voter(1), OWN)].into();
        parts.hard_state.ledger.phase =
            Phase::Preparing { members: vec![OWN, PEER], by: Voter(1), without: Vec::new() };
        parts
    }

    /// The voters are asked to drain only when every member has answered its fence.
    #[test]
    fn draining_waits_for_all_fences() {
        let (mut parts, mut switch) = (driver_of_prepared_switch(), Switch::default());
        let mut cx = parts.context();
        assert!(switch.on_prepared(cx.hard_state, cx.gossip.peers(), cx.now));
        switch.receive_fenced(&mut cx, OWN, Epoch(1), VersionVector::default(), Lamport(0));
        // This reply is for another epoch, so it does not count.
        switch.receive_fenced(&mut cx, PEER, Epoch(3), VersionVector::default(), Lamport(0));
        assert_eq!(switch.waits_for(cx.view(), &Voters::default()), [PEER]);
        assert!(cx.follow_ups.is_empty());
        switch.receive_fenced(&mut cx, PEER, Epoch(1), VersionVector::default(), Lamport(0));
        assert!(matches!(cx.follow_ups[..], [FollowUp::Send(OWN, StrongMessage::Drain { .. })]));
        assert_eq!(switch.waits_for(cx.view(), &Voters::default()), [OWN]);
    }

    /// The client of an aborted switch learns which members blocked it.
    #[test]
    fn an_aborted_switch_names_the_blocking_members() {
        let (mut parts, mut switch) = (driver_of_prepared_switch(), Switch::default());
        let mut cx = parts.context();
        switch.request(&mut cx, Token(4), &SwitchOrder::to(Mode::Strong));
        assert!(switch.on_prepared(cx.hard_state, cx.gossip.peers(), cx.now));
        switch.record_blockers(vec![PEER]);
        (cx.hard_state.ledger.epoch, cx.hard_state.ledger.phase) = (Epoch(2), Phase::Settled);
        switch.on_new_epoch(&mut cx, &[]);
        assert!(!switch.needs_poll(cx.view()));
        let [(Token(4), Reply::Switched(outcome))] = &parts.output.reply[..] else {
            panic!("{:?}", parts.output.reply)
        };
        assert_eq!(*outcome, Switched::Aborted { epoch: Epoch(2), nodes: vec![PEER] });
    }
}
