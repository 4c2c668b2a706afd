//! Requests the first switch of a new cluster, if any member was started with `--consistency strong` (*the flag*).
//!
//! Such a member *awaits* strong mode. It makes client requests wait, and announces in its handshakes how many members
//! it needs before strong mode may begin. The other members serve in eventual mode meanwhile.
//!
//! The first switch also creates the voter set, and concurrent attempts at that would delay each other
//! (`voters::bootstrap`). So only one member, the *starter*, requests the switch. It is the awaiting member that needs
//! the fewest members, and the smallest id breaks a tie. It makes the request once that many members, itself included,
//! gossip with it. The other members consent, whatever their own flags say.
//!
//! All of this applies only until the cluster's mode has been set once, in one of two ways:
//!
//! - The cluster has had a strong epoch (`Ledger::opened`).
//! - An operator has chosen eventual mode before that, which *declines* the strong start. Each member stores that
//!   choice durably, and passes it on in its handshakes.
//!
//! The module `flag` handles later changes of the flag.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Switch;
use super::flag::flag_awaits_strong;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::time::Time;
use crate::protocol::strong::context::{Context, View};
use crate::protocol::strong::event::Effect;
use crate::protocol::strong::voters::Voters;
use crate::protocol::wire::ledger::Phase;
use crate::protocol::wire::strong_message::StrongEvent;
use crate::protocol::wire::switch::{Start, SwitchOrder};

/// The pause after the first failed attempt to switch.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How often that pause doubles, up to about 13 s. Failing attempts must be rare, because the other members hold client
/// requests during each one.
const RETRY_DOUBLINGS_MAX: u32 = 6;

/// How long a new partitioned cluster waits for further nodes, once its control shard has enough members to begin. It
/// applies to nodes with configured peers. The control shard needs only as many nodes as a data shard has replicas.
/// Without the wait, six nodes that start together with three replicas could form two clusters of three.
const FURTHER_NODES_WAIT: Duration = Duration::from_secs(1);

/// The state of a switch that the flags request: the first switch of a cluster, or a later one (see `flag`).
#[derive(Debug, Default)]
pub(super) struct FlagSwitch {
    /// Whether an operator chose eventual mode before the first strong epoch.
    pub(super) is_declined: bool,
    /// Whether an operator has let a control shard begin without the node's peers.
    pub(super) may_begin_alone: bool,
    /// The warning about an ignored flag that was logged last.
    pub(super) logged_warning: String,
    /// When `request_switch` (in `flag`) first ran. If the roster does not know since when a member is away, it counts
    /// as away since this time.
    pub(super) first_polled_at: Option<Time>,
    /// Since when this member awaits the first strong epoch.
    awaits_since: Option<Time>,
    /// Since when enough members are present for the first strong epoch.
    enough_members_since: Option<Time>,
    /// The time of the last attempt to switch, and the number of retries.
    last_attempt: Option<(Time, u32)>,
    /// What the last `StrongEvent::Awaits` reported, so that it is not repeated: how many more members are needed, and
    /// which members are unreachable.
    last_reported_wait: Option<(usize, Vec<NodeId>)>,
}

impl FlagSwitch {
    /// Makes the pause before the next attempt count from `now`. It is called while an attempt is pending, so that the
    /// pause begins when that attempt ends.
    fn restart_retry_pause(&mut self, now: Time) {
        self.last_attempt.iter_mut().for_each(|(attempted_at, _)| *attempted_at = now);
    }
}

impl Switch {
    /// Whether this member holds all client requests until strong mode begins.
    pub(crate) fn awaits_strong(&self, view: View<'_>) -> bool {
        self.awaits_first_strong(view) || flag_awaits_strong(view)
    }

    /// Whether this member was started in strong mode, and its cluster has neither had a strong epoch nor declined the
    /// strong start.
    pub(super) fn awaits_first_strong(&self, view: View<'_>) -> bool {
        let is_declined = self.flag_switch.is_declined;
        view.state.config().starts_strong && !is_declined && view.hard_state.ledger.opened.is_none()
    }

    /// Returns what this member announces in its handshakes: that it awaits strong mode and needs a certain number of
    /// members (`Strong`), that an operator has chosen eventual mode (`Eventual`), or neither (`Untold`).
    pub(crate) fn announced_start(&self, view: View<'_>) -> Start {
        // `alone_after` is how long a node looks for peers before it begins strong mode alone. A node with configured
        // peers has `None`, and never begins alone.
        let needs_peer =
            view.state.config().alone_after.is_none() && !self.flag_switch.may_begin_alone;
        let members_min = if needs_peer { 2 } else { 1 };
        let voters = view
            .launch()
            .and_then(|it| it.initial_voter_count)
            .unwrap_or(view.state.config().voters);
        match view.hard_state.ledger.opened {
            None if self.flag_switch.is_declined => Start::Eventual,
            None if self.awaits_first_strong(view) => Start::Strong(voters.max(members_min)),
            _ => Start::Untold,
        }
    }

    /// Returns how many members the starter needs, and its id. Returns `None` if neither this member nor one that it
    /// gossips with awaits strong mode. Also returns `None` once the first switch has begun or was declined.
    fn starter(&self, view: View<'_>, voters: &Voters) -> Option<(usize, NodeId)> {
        let start_of = |node: NodeId| match view.gossip.peers().live(node) {
            Some(link) => link.start_mode,
            None => self.announced_start(view),
        };
        let members_needed_by = |node: NodeId| match start_of(node) {
            Start::Strong(members) => Some((members, node)),
            _ => None,
        };
        let is_undecided = !has_strong_mode_begun(view, voters) && !self.flag_switch.is_declined;
        gossiping_members(view)
            .into_iter()
            .filter_map(members_needed_by)
            .min()
            .filter(|_| is_undecided)
    }

    /// Requests the first switch, if this member is the starter and enough members are linked.
    pub(crate) fn request_first_switch(&mut self, cx: &mut Context<'_>, voters: &Voters) {
        // Do not start while a large delta is arriving (`progress`). This node would have to finish fetching it during
        // the switch, while the clients of all members wait.
        if !self.awaits_first_strong(cx.view())
            || !cx.state.may(Duty::Consensus)
            || cx.gossip.progress().is_some()
        {
            return;
        }
        if self.requests.has_pending() {
            return self.flag_switch.restart_retry_pause(cx.now);
        }
        let awaits_since = *self.flag_switch.awaits_since.get_or_insert(cx.now);
        if self.flag_blocker(cx.view()).is_none() {
            // If a changed flag is waiting for a switch, `describe_flag_blocker` reports that wait instead.
            self.report_start_wait(cx, voters);
        }
        let Some((members_needed, starter)) = self.starter(cx.view(), voters) else { return };
        let members_present = gossiping_members(cx.view()).len();
        // A node without configured peers looks for other nodes for `alone_after` before it begins alone. They may
        // already have a log, and a second log could never merge with it.
        let has_searched =
            cx.state.config().alone_after.is_some_and(|pause| cx.now.since(awaits_since) >= pause);
        let may_be_alone =
            self.flag_switch.may_begin_alone || has_searched && self.pending_referral.is_none();
        let has_enough_members =
            members_present >= members_needed && (members_present > 1 || may_be_alone);
        let enough_members_since = self.flag_switch.enough_members_since.unwrap_or(cx.now);
        self.flag_switch.enough_members_since = has_enough_members.then_some(enough_members_since);
        let awaits_further_nodes = cx.state.config().shard == ShardId::CONTROL
            && cx.state.config().alone_after.is_none()
            && cx.now.since(enough_members_since) < FURTHER_NODES_WAIT;
        if starter == cx.state.config().node
            && has_enough_members
            && !awaits_further_nodes
            && self.start_waits_for(cx.view(), voters).is_empty()
        {
            self.try_switch(cx, SwitchOrder::to(Mode::Strong));
        }
    }

    /// Queues a switch request unless one is pending. The pause between attempts doubles each time.
    pub(super) fn try_switch(&mut self, cx: &mut Context<'_>, order: SwitchOrder) {
        if self.requests.has_pending() {
            return self.flag_switch.restart_retry_pause(cx.now);
        }
        let is_due = self.flag_switch.last_attempt.is_none_or(|(attempted_at, retries)| {
            cx.now.since(attempted_at) >= RETRY_INTERVAL * (1 << retries.min(RETRY_DOUBLINGS_MAX))
        });
        if is_due {
            let retries = self.flag_switch.last_attempt.map_or(0, |(_, retries)| retries + 1);
            self.flag_switch.last_attempt = Some((cx.now, retries));
            self.request_for_flag(cx.now, order);
        }
    }

    /// Emits an event with the members that this node waits for, if they have changed.
    fn report_start_wait(&mut self, cx: &mut Context<'_>, voters: &Voters) {
        let waits_for =
            (self.missing_to_start(cx.view(), voters), self.start_waits_for(cx.view(), voters));
        let is_new = self.flag_switch.last_reported_wait.as_ref() != Some(&waits_for);
        if is_new && waits_for != (0, Vec::new()) {
            let (missing, nodes) = waits_for.clone();
            cx.output.emit_strong(StrongEvent::Awaits { missing, nodes });
        }
        self.flag_switch.last_reported_wait = Some(waits_for);
    }

    /// Declines the strong start, because an operator has chosen eventual mode. Sends new handshakes, from which the
    /// peers adopt that choice.
    pub(super) fn choose_eventual_start(&mut self, cx: &mut Context<'_>, voters: &Voters) {
        if !has_strong_mode_begun(cx.view(), voters) && !self.flag_switch.is_declined {
            self.decline_strong_start(cx);
            cx.emit(Effect::HandshakeAll);
        }
    }

    /// Adopts an operator's choice of eventual mode from a peer's handshake.
    pub(crate) fn on_peer_start(&mut self, cx: &mut Context<'_>, peer: NodeId, start: Start) {
        if start == Start::Eventual && cx.hard_state.ledger.opened.is_none() {
            if self.awaits_first_strong(cx.view()) {
                cx.output.emit_strong(StrongEvent::StaysEventual { peer });
            }
            if !self.flag_switch.is_declined {
                self.decline_strong_start(cx);
                self.drop_flag_requests();
            }
        }
    }

    /// Whether this member or a linked member awaits the first strong epoch.
    pub(crate) fn is_strong_start_awaited(&self, view: View<'_>, voters: &Voters) -> bool {
        self.starter(view, voters).is_some()
    }

    /// Returns how many more members must link before strong mode begins.
    pub(crate) fn missing_to_start(&self, view: View<'_>, voters: &Voters) -> usize {
        let members_needed = self.starter(view, voters).map_or(0, |(members, _)| members);
        members_needed.saturating_sub(gossiping_members(view).len())
    }

    /// Returns the members that block the first switch, because they do not exchange writes with this one in both
    /// directions.
    pub(super) fn start_waits_for(&self, view: View<'_>, voters: &Voters) -> Vec<NodeId> {
        if !self.is_strong_start_awaited(view, voters) {
            return Vec::new();
        }
        let members = view.members_without(&[]);
        members.into_iter().filter(|node| !view.exchanges_writes_with(*node)).collect()
    }
}

/// Whether the cluster has been in strong mode or is on its way there.
fn has_strong_mode_begun(view: View<'_>, voters: &Voters) -> bool {
    let ledger = &view.hard_state.ledger;
    let is_bootstrapping = voters.is_bootstrapping();
    ledger.opened.is_some() || ledger.phase != Phase::Settled || is_bootstrapping
}

/// Returns this member and the members with which it exchanges writes in both directions.
fn gossiping_members(view: View<'_>) -> BTreeSet<NodeId> {
    let others = view.roster.active_members().map(|(node, _)| node);
    others
        .filter(|node| view.exchanges_writes_with(*node))
        .chain([view.state.config().node])
        .collect()
}
