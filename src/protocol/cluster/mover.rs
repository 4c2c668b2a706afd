//! What one replica of a partitioned cluster does to advance its shard's moves and mode switches.
//!
//! The first reachable serving replica is the shard's *driver*. It *opens* a new shard, so that the shard begins to
//! take requests. It also marks a joining replica as serving, retires former members from the roster, and switches the
//! shard's mode.
//!
//! A leaving replica runs its own *hand-over*: it gives up its vote, and makes sure that the serving replicas have all
//! its writes. A replica *confirms* another's writes by reporting that it has them durably (see `confirm`).
//!
//! No state here is persisted: after a crash, the next action is derived from the placement table. A `Draft` is the
//! node's pending edit of that table.

use std::collections::BTreeSet;
use std::time::Duration;

use super::agent::Draft;
use super::confirm::Confirmation;
use super::message::Outgoing;
use super::replica::ReplicaContext;
use super::table::{Placement, Role};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::wire::boundary::Request;
use crate::protocol::wire::member::State;
use crate::protocol::wire::switch::SwitchOrder;

/// How long a replica that has left the roster waits for confirmations, before it rejoins and starts the hand-over
/// again. A peer may have lost one of this replica's writes since it last confirmed them. Peers accept no writes from a
/// former member, so the replica can deliver that write again only after rejoining.
const LEAVE_CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between attempts to switch the mode, since each attempt may block the shard's clients.
const SWITCH_INTERVAL: Duration = Duration::from_secs(2);

/// The stage of a leaving replica's hand-over.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HandOverStage {
    /// The replica is still in the roster, and hands over its vote.
    InRoster,
    /// The serving replicas have confirmed its writes. It has written its departure to the roster, and waits for them
    /// to confirm that write too.
    LeftRoster {
        since: Time,
    },
    /// The departure is confirmed. If the replica has become a voter again meanwhile, it waits to be removed.
    ReleasingVote,
    Done,
}

/// A replica's progress in its own hand-over, and its state as the shard's driver.
#[derive(Debug)]
pub(super) struct Mover {
    stage: HandOverStage,
    pub(super) confirmation: Confirmation,
    /// The earliest time of the next attempt to switch the mode.
    next_switch_at: Time,
}

impl Mover {
    pub(super) fn new(seed: u64) -> Self {
        let confirmation = Confirmation::new(seed);
        Self { stage: HandOverStage::InRoster, confirmation, next_switch_at: Time::START }
    }

    /// Whether the replica has handed everything over.
    pub(super) fn is_done(&self) -> bool {
        self.stage == HandOverStage::Done
    }

    /// Cancels the hand-over, and rejoins the roster if the replica had left it.
    pub(super) fn cancel_hand_over(&mut self, cx: &mut ReplicaContext<'_>) {
        if std::mem::replace(&mut self.stage, HandOverStage::InRoster) != HandOverStage::InRoster {
            // `Stay` makes the shard rejoin the roster.
            cx.request(Request::Stay);
            self.confirmation.reset();
        }
    }

    /// Takes the next step of a hand-over. The replica must have no request in flight.
    pub(super) fn advance_hand_over(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        placement: &Placement,
        outbox: &mut Vec<Outgoing>,
    ) {
        // If a resync is pending, it may yet turn some of this replica's writes into orphans, which no other replica
        // would have. So ask for no confirmation until the resync is over.
        let mut are_writes_confirmed = |cx: &ReplicaContext<'_>| {
            !cx.shard.is_resync_pending()
                && self.confirmation.poll(cx, placement.changed_in, placement.serving(), outbox)
        };
        self.stage = match self.stage {
            // Before the replica leaves the roster, the log must no longer need its vote. The voter that replaces it
            // may have to catch up from this replica, and would accept no writes from a former member.
            //
            // Its handshakes with all serving replicas must also be complete, so that writes flow both ways, because a
            // handshake may start a resync that changes this replica's data.
            HandOverStage::InRoster
                if !cx.shard.has_vote()
                    && placement.serving().all(|node| cx.shard.is_open_to(node))
                    && are_writes_confirmed(cx) =>
            {
                cx.request(Request::Leave);
                self.confirmation.reset();
                HandOverStage::LeftRoster { since: cx.now }
            }
            HandOverStage::LeftRoster { .. } if are_writes_confirmed(cx) => {
                HandOverStage::ReleasingVote
            }
            HandOverStage::LeftRoster { since } if cx.now.since(since) >= LEAVE_CONFIRM_TIMEOUT => {
                return self.cancel_hand_over(cx);
            }
            HandOverStage::ReleasingVote if !cx.shard.has_vote() => HandOverStage::Done,
            stage => stage,
        };
    }

    /// Does the driver's work: retires former members, switches the shard to the table's mode, and opens the shard or
    /// marks a joining replica as serving. Does nothing while this replica is behind its peers or the table's epoch.
    pub(super) fn drive(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        draft: &mut Draft,
        outbox: &mut Vec<Outgoing>,
    ) {
        let is_up_to_date = cx.shard.replica_state().is_current()
            && cx.shard.state().epoch() >= draft.placement(cx.shard).epoch;
        if !is_up_to_date {
            return;
        }
        retire_former_members(cx, draft);
        self.follow_mode(cx, draft);
        let placement = draft.placement(cx.shard);
        let placement_version = placement.changed_in;
        let exchanges_writes_with = |node| cx.shard.is_open_to(node);
        let joining = placement.joining().find(|(node, _)| exchanges_writes_with(*node));
        // A new shard opens once it is in the table's mode (`is_settled`) and all its replicas have confirmed the
        // driver's writes. In an open shard, a joining replica begins to serve once it has confirmed them, and the
        // replica that it replaces begins to leave.
        if !placement.is_open {
            placement.is_open = placement.is_settled
                && placement.nodes().all(exchanges_writes_with)
                && self.confirmation.poll(cx, placement_version, placement.nodes(), outbox);
        } else if let Some((node, replaces)) = joining
            && self.confirmation.poll(cx, placement_version, [node], outbox)
        {
            placement.set_role(node, Role::Serving);
            if let Some(old) = replaces.filter(|old| placement.role(*old) == Some(Role::Serving)) {
                placement.set_role(old, Role::Leaving);
            }
        }
    }

    /// Switches the shard to the table's mode, and marks its placement as settled once it is in that mode.
    fn follow_mode(&mut self, cx: &mut ReplicaContext<'_>, draft: &mut Draft) {
        let (mode, is_switching) = (draft.table.mode, cx.shard.is_switching());
        let awaits_repair = draft.repairable_shards.contains(&cx.shard.config().shard);
        let placement = draft.placement(cx.shard);
        if cx.shard.mode() == mode {
            if !placement.is_settled && !is_switching {
                (placement.is_settled, placement.epoch) = (true, cx.shard.state().epoch());
            }
            return;
        }
        // A switch to strong mode needs all of the shard's members. So wait until all exchange writes with this
        // replica, and the set of members is not about to change. It changes by a move, or by a repair, which adds a
        // missing replica.
        let can_switch = mode == Mode::Eventual
            || !awaits_repair
                && !placement.is_moving()
                && placement.nodes().all(|node| cx.shard.is_open_to(node));
        // A newer table might have the other mode, so act only on a table that is proved to be the latest.
        if can_switch
            && !is_switching
            && self.next_switch_at <= cx.now
            && draft.is_current_or_request_proof()
        {
            self.next_switch_at = cx.now + SWITCH_INTERVAL;
            cx.request(Request::Switch(&SwitchOrder::to(mode)));
        }
    }
}

/// Returns the replicas that should not vote: leaving ones, and all but the preferred primary if the shard is
/// configured for only one voter.
pub(super) fn abstaining_nodes(placement: &Placement, voter_count: usize) -> BTreeSet<NodeId> {
    let preferred = placement.serving().next();
    let abstains = |(node, role): &&(NodeId, Role)| {
        *role == Role::Leaving || voter_count == 1 && preferred.is_some_and(|it| it != *node)
    };
    placement.members.iter().filter(abstains).map(|(node, _)| *node).collect()
}

/// Retires the roster's members that were dropped from the table without a hand-over. They would otherwise block
/// tombstone collection and keep their votes.
fn retire_former_members(cx: &mut ReplicaContext<'_>, draft: &mut Draft) {
    let placement = draft.placement(cx.shard);
    let active = cx.shard.members().filter(|(_, member)| member.state == State::Active);
    let former: Vec<NodeId> =
        active.map(|(node, _)| node).filter(|node| placement.role(*node).is_none()).collect();
    // A newer table might list these members, so act only on a table that is proved to be the latest.
    if !former.is_empty() && draft.is_current_or_request_proof() {
        for node in former {
            cx.request(Request::Retire { node });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::config::Config;
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::time::WallTime;
    use crate::protocol::shard::Shard;
    use crate::protocol::wire::boundary::{Input, Output};

    /// Setting `left_out` makes a resync pending. Without it, the leaving replica asks for a confirmation at once.
    #[test]
    fn a_replica_that_a_switch_left_out_asks_for_no_confirmation_before_its_resync() {
        for left_out in [false, true] {
            let mut shard =
                Shard::new(Config { roster: false, ..Config::new(NodeId(1), Origin(1), 1) });
            let (output, mut outbox, now) = (&mut Output::default(), Vec::new(), Time::START);
            shard.handle(now, Input::PeerUp(NodeId(2), Duration::ZERO), output);
            shard.hard_state_mut().left_out = left_out;
            let placement =
                Placement { members: vec![(NodeId(2), Role::Serving)], ..Placement::default() };
            let mut step = ReplicaContext {
                shard: &mut shard,
                output,
                now,
                wall: WallTime(0),
                unwritable_reason: None,
                is_stopping: false,
                is_disk_full: false,
                shortage_reason: None,
                awaits_space: false,
            };
            Mover::new(1).advance_hand_over(&mut step, &placement, &mut outbox);
            assert_eq!(outbox.is_empty(), left_out);
        }
    }
}
