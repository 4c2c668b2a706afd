//! Reads the placement table for one node, and proposes that node's edits of the table.
//!
//! The node works in periodic *passes*. A pass reads the table ([`NodeAgent::begin_pass`]), and copies it into a
//! [`Draft`]. Each of the node's replicas may then edit the draft ([`follow_table`](super::host::follow_table)).
//! Finally [`NodeAgent::propose`] returns the edited table as a compare-and-set for the control shard. If another
//! node's proposal commits first, this one is not retried: a later pass derives a new one from the newer table.
//!
//! The node's copy of the table may be out of date, and some actions are unsafe on an old table. For example, a replica
//! retires the members that the table does not list, but a newer table may have just added one of them. Before such an
//! action, the node therefore proposes the table even if nothing in it has changed. If that compare-and-set commits, it
//! is a *proof* that the node's copy was the latest at that moment.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::layout::Layout;
use super::planner;
use super::route::OwnReplica;
use super::table::{NodeEntry, Placement, Proposal, Role, StoredTable, Table};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::shard::Shard;
use crate::protocol::state::peer_clocks::Readings;
use crate::protocol::strong::mode::LEAVE_OUT_AFTER;
use crate::protocol::wire::member::State;

/// The minimum interval between passes. It applies while a request waits for a replica to be found, or is about to be
/// hedged, which means sent to a second replica.
pub(crate) const PASS_INTERVAL_MIN: Duration = Duration::from_millis(5);

/// The intervals between passes while a move or switch is in progress, and while none is.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// How long the set of nodes must be unchanged before moves begin, so that nodes started together are
/// planned together.
const NODES_UNCHANGED_TIME: Duration = Duration::from_millis(500);

/// How long a *resting* node, one that shut down cleanly, keeps its replicas: long enough for a reboot.
const REPLACE_RESTING_AFTER: Duration = Duration::from_secs(60);

/// How long a node counts as new (a *visitor*) after it joins a cluster whose shards are already placed. It may be only
/// temporary, so the planner avoids giving visitors a majority of a shard's replicas.
const VISITOR_TIME: Duration = Duration::from_secs(24 * 3600);

/// How long a committed proposal proves that the table is current.
const PROOF_LIFETIME: Duration = Duration::from_secs(1);

/// The maximum random backoff after a proposal has lost its compare-and-set.
const BACKOFF_MILLISECONDS_MAX: u64 = 60;

/// A pass that has read the table.
#[derive(Debug)]
pub(crate) struct Pass {
    /// The shards for which the node must create an empty replica, unless it already holds one.
    pub(super) shards_to_create: BTreeSet<ShardId>,
    /// The table, if it has changed since the last pass.
    pub(super) changed_table: Option<Arc<StoredTable>>,
    pub(super) draft: Draft,
}

/// The table as the replicas edit it during one pass.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(super) table: Table,
    /// The cluster's wire level.
    pub(super) level: u8,
    /// The linked nodes' clocks.
    pub(super) clocks: Readings,
    /// The incarnation of the node's control replica, which goes into the tickets of routed writes.
    pub(super) incarnation: u64,
    /// A cap on the number of voters that a data shard needs in order to serve, so that it does not wait for nodes that
    /// are down or do not exist: `min(max(nodes up, ceil(replicas / 2)), nodes in the table)`.
    pub(super) voters_needed_max: usize,
    /// The shards that lack a replica and have a live node that could take it.
    pub(super) repairable_shards: BTreeSet<ShardId>,
    /// An extra result of `Host::reconcile`: the state of the replica that has just edited the draft. `follow_table`
    /// takes it out, and passes it to that shard's route.
    pub(super) own_replica: Option<OwnReplica>,
    /// Whether a recent commit has proved that the table is the latest.
    is_proven_current: bool,
    /// Whether a replica needs that proof, so that this pass proposes even an unchanged table.
    wants_proof: bool,
}

/// Tracks the placement table and the members for one node, and proposes that node's edits.
#[derive(Debug)]
pub(crate) struct NodeAgent {
    me: NodeId,
    layout: Layout,
    /// The mode that this node was started with, by `--consistency`.
    consistency_flag: Option<Mode>,
    /// Whether this node has no data directory.
    is_volatile: bool,
    /// The control replica's wire level, incarnation and wall time, as of the last pass.
    level: u8,
    incarnation: u64,
    wall: WallTime,
    /// Its readings of the linked nodes' clocks.
    clocks: Readings,
    /// Where this node's Redis listener is bound.
    pub(crate) redis_address: Option<SocketAddr>,
    /// The table as this node last read it.
    stored_table: Arc<StoredTable>,
    /// This node and its linked peers.
    up: BTreeSet<NodeId>,
    /// The members that have left or were retired.
    departed: BTreeSet<NodeId>,
    /// The table's unreachable nodes, each with the time since which it has been unreachable.
    unreachable_since: BTreeMap<NodeId, Time>,
    /// The unreachable members that shut down cleanly.
    resting: BTreeSet<NodeId>,
    /// When the set of nodes in the table last changed.
    nodes_changed_at: Time,
    /// Whether a proposal awaits its result.
    is_proposing: bool,
    /// The earliest time of the next proposal. While `is_proposing`, the time at which that proposal was made.
    propose_at: Time,
    /// The last table version that this node committed, and when it proposed it.
    last_commit: Option<(u64, Time)>,
    rng: fastrand::Rng,
}

impl Draft {
    /// Returns the incarnation with which routes issue tickets. Returns `None` if the node has no control shard, as in
    /// a simulation with a fixed placement.
    pub(crate) fn ticket_incarnation(&self) -> Option<u64> {
        (self.level > 0).then_some(self.incarnation)
    }

    /// Returns the placement of `shard` for editing. Panics if the table lacks that shard.
    pub(super) fn placement(&mut self, shard: &Shard) -> &mut Placement {
        &mut self.table.shards[usize::from(shard.config().shard.0)]
    }

    /// Whether a recent commit has proved that the table is the latest. If not, makes this pass propose even an
    /// unchanged table, to obtain that proof. Call this before any action on a shard that a newer table might
    /// contradict.
    pub(super) fn is_current_or_request_proof(&mut self) -> bool {
        self.wants_proof |= !self.is_proven_current;
        self.is_proven_current
    }
}

impl NodeAgent {
    /// `consistency_flag` is the node's `--consistency`; `seed` is random.
    pub(crate) fn new(
        me: NodeId,
        layout: Layout,
        consistency_flag: Option<Mode>,
        seed: u64,
    ) -> Self {
        Self {
            me,
            layout,
            consistency_flag,
            is_volatile: false,
            level: 0,
            incarnation: 0,
            wall: WallTime(0),
            clocks: Readings::default(),
            redis_address: None,
            stored_table: Arc::default(),
            up: BTreeSet::new(),
            departed: BTreeSet::new(),
            unreachable_since: BTreeMap::new(),
            resting: BTreeSet::new(),
            nodes_changed_at: Time::START,
            is_proposing: false,
            propose_at: Time::START,
            last_commit: None,
            rng: fastrand::Rng::with_seed(seed),
        }
    }

    /// The last table that was observed.
    pub(crate) fn stored_table(&self) -> &Arc<StoredTable> {
        &self.stored_table
    }

    /// Begins a pass.
    pub(crate) fn begin_pass(&mut self, now: Time, control: &Shard) -> Pass {
        let changed_table = self.observe(now, control).then(|| Arc::clone(&self.stored_table));
        Pass {
            shards_to_create: self.shards_to_create(),
            changed_table,
            draft: self.new_draft(now),
        }
    }

    /// Begins a pass over `stored` in place of a control shard's table, for a simulation with a fixed placement.
    pub(crate) fn begin_pass_with_table(&mut self, now: Time, stored: Arc<StoredTable>) -> Pass {
        self.stored_table = Arc::clone(&stored);
        Pass {
            shards_to_create: self.shards_to_create(),
            changed_table: Some(stored),
            draft: self.new_draft(now),
        }
    }

    /// Reads the table and the members from the control shard. Returns whether the table has changed.
    pub(crate) fn observe(&mut self, now: Time, control: &Shard) -> bool {
        self.is_volatile = !control.state().has_journal();
        (self.level, self.wall) = (control.wire_level(), control.state().wall());
        self.incarnation = control.config().incarnation;
        self.clocks = control.state().peer_clocks().readings();
        self.up = control.peers().chain([self.me]).collect();
        let departed = control.members().filter(|(_, member)| member.state != State::Active);
        self.departed = departed.map(|(node, _)| node).collect();
        self.resting = control.resting_members().collect();
        let unreachable =
            self.stored_table.table.nodes.keys().filter(|node| !self.up.contains(node));
        self.unreachable_since = unreachable
            .map(|node| (*node, self.unreachable_since.get(node).copied().unwrap_or(now)))
            .collect();
        if control.is_superseded() {
            // The cluster was recovered without this node. Use a table in which every shard is marked as not yet in
            // service (`is_open` is false), so that the node's replicas keep their data but serve no requests.
            let mut closed_table = StoredTable::default();
            closed_table.table.shards.resize(self.layout.shards(), Placement::default());
            let before = std::mem::replace(&mut self.stored_table, Arc::new(closed_table));
            return before.table != self.stored_table.table;
        }
        if self.stored_table.is_unchanged_in(control) {
            return false;
        }
        let Some(stored) = StoredTable::read(control) else { return false };
        if !stored.table.nodes.keys().eq(self.stored_table.table.nodes.keys()) {
            self.nodes_changed_at = now;
        }
        self.stored_table = Arc::new(stored);
        true
    }

    /// Returns the shards for which this node may create an empty replica: it is joining the shard and will catch up,
    /// or the shard is not in service yet (`is_open` is false) and so has no data.
    fn shards_to_create(&self) -> BTreeSet<ShardId> {
        let to_create =
            self.stored_table.table.placements().filter(|(_, placement)| {
                match placement.role(self.me) {
                    Some(Role::Joining { .. }) => true,
                    Some(Role::Serving) => !placement.is_open,
                    Some(Role::Leaving) | None => false,
                }
            });
        to_create.map(|(shard, _)| shard).collect()
    }

    fn new_draft(&self, now: Time) -> Draft {
        let table = self.stored_table.table.clone();
        // A proof also counts for later versions of the table, since those were the latest even more recently. If it
        // counted only for its own version, two nodes that both need a proof could block each other forever: A commits
        // version 5, B commits version 6 before A acts, A commits version 7 before B acts, and so on.
        let is_proven_current = self.last_commit.is_some_and(|(version, proposed_at)| {
            version <= table.version && now.since(proposed_at) < PROOF_LIFETIME
        });
        let has_spare =
            |placement| table.spare_nodes(placement).any(|node| self.up.contains(&node));
        let under_replicated = table
            .placements()
            .filter(|(_, placement)| placement.lacks_copies(self.layout) && has_spare(placement));
        let repairable_shards = under_replicated.map(|(shard, _)| shard).collect();
        let voters_needed_max =
            self.up.len().max(self.layout.replicas().div_ceil(2)).min(table.nodes.len());
        Draft {
            table,
            level: self.level,
            clocks: self.clocks.clone(),
            incarnation: self.incarnation,
            voters_needed_max,
            repairable_shards,
            own_replica: None,
            is_proven_current,
            wants_proof: false,
        }
    }

    /// Adds this node's own edits to the draft, and the planner's if this node runs it. Returns a proposal if one is
    /// due. `own_shards` lists the shards of which the node has a replica. The caller reports the proposal's outcome
    /// with [`Self::on_proposal_result`].
    pub(crate) fn propose(
        &mut self,
        now: Time,
        draft: Draft,
        own_shards: &BTreeSet<ShardId>,
    ) -> Option<Proposal> {
        let Draft { mut table, wants_proof, .. } = draft;
        // The local copy does not show this node's last commit yet, so a proposal based on it would lose.
        let awaits_own_commit = self.last_commit.is_some_and(|(version, proposed_at)| {
            version > table.version && now.since(proposed_at) < PROOF_LIFETIME
        });
        if self.is_proposing
            || awaits_own_commit
            || now < self.propose_at
            || self.departed.contains(&self.me)
        {
            return None;
        }
        self.register(&mut table, own_shards);
        if self.is_planner(&table) {
            planner::remove_departed(&mut table, &self.departed);
            planner::leave_out_of_switch(
                &mut table,
                &self.nodes_away_for(now, LEAVE_OUT_AFTER),
                &self.up,
            );
            let resting = &self.nodes_away_for(now, REPLACE_RESTING_AFTER) & &self.resting;
            planner::remove_resting(&mut table, self.layout, &resting, &self.up, None);
            planner::keep_copies_after_loss(&mut table, self.layout);
            planner::follow_consistency_flags(&mut table, &self.resting);
            let are_nodes_stable = table.nodes.keys().eq(self.stored_table.table.nodes.keys())
                && now.since(self.nodes_changed_at) >= NODES_UNCHANGED_TIME;
            if are_nodes_stable {
                planner::plan(&mut table, self.layout, &self.up);
            }
        }
        self.is_proposing = wants_proof || table != self.stored_table.table;
        self.propose_at = now;
        self.is_proposing.then(|| self.stored_table.propose(table))
    }

    /// Records a committed proposal as a proof that the table is current. If the proposal did not commit, delays the
    /// next one by a random time.
    pub(crate) fn on_proposal_result(
        &mut self,
        now: Time,
        proposal: &Proposal,
        is_committed: bool,
    ) {
        self.is_proposing = false;
        if is_committed {
            self.last_commit = Some((proposal.version, self.propose_at));
        } else {
            self.propose_at = now + Duration::from_millis(self.rng.u64(..=BACKOFF_MILLISECONDS_MAX))
        }
    }

    /// Returns the time until the next pass. A route `needs_early_tick` while a request is waiting for a replica or is
    /// about to be hedged.
    pub(crate) fn pass_interval(&self, needs_early_tick: bool) -> Duration {
        match (needs_early_tick, self.stored_table.table.is_at_rest()) {
            (true, _) => PASS_INTERVAL_MIN,
            (false, true) => IDLE_INTERVAL,
            (false, false) => BUSY_INTERVAL,
        }
    }

    /// Returns the table's nodes that have been unreachable for at least `duration`.
    fn nodes_away_for(&self, now: Time, duration: Duration) -> BTreeSet<NodeId> {
        let away =
            self.unreachable_since.iter().filter(|(_, since)| now.since(**since) >= duration);
        away.map(|(node, _)| *node).collect()
    }

    /// Adds or updates this node's entry in the table. Also corrects its role in each shard for which the table lists a
    /// replica here that does not exist.
    fn register(&self, table: &mut Table, own_shards: &BTreeSet<ShardId>) {
        planner::record_consistency_flag(table, self.me, self.consistency_flag, &self.resting);
        let joins_formed_cluster = !table.shards.is_empty();
        let new_until = joins_formed_cluster
            .then(|| WallTime(self.wall.0.saturating_add(VISITOR_TIME.as_millis() as u64)));
        let entry =
            table.nodes.entry(self.me).or_insert(NodeEntry { new_until, ..NodeEntry::default() });
        entry.new_until.take_if(|until| *until <= self.wall);
        (entry.redis, entry.flag, entry.is_volatile) =
            (self.redis_address, self.consistency_flag, self.is_volatile);
        for (shard, placement) in (0..).map(ShardId).zip(&mut table.shards) {
            match placement.role(self.me).filter(|_| !own_shards.contains(&shard)) {
                // The replica is deleted already, so the move is complete.
                Some(Role::Leaving) => placement.remove(self.me),
                // The replica's data is lost. An empty replica must catch up before it serves.
                Some(Role::Serving) if placement.is_open => {
                    placement.set_role(self.me, Role::Joining { replaces: None });
                }
                _ => {}
            }
        }
    }

    /// Whether this node runs the planner, as the reachable node with the lowest id. Two planners at once are safe,
    /// because the log accepts one proposal at a time.
    fn is_planner(&self, table: &Table) -> bool {
        let is_eligible = |node: &&NodeId| self.up.contains(node) && !self.departed.contains(node);
        table.nodes.keys().find(is_eligible) == Some(&self.me)
    }
}
