//! A simulated operator, which drains and retires nodes and switches the mode. It repeats each command until the
//! cluster has carried it out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::check::status::collect_status;
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::cluster::table::Table;
use crate::protocol::cluster::{departure, switching};
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::State;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::strong::SwitchOrder;
use crate::protocol::wire::boundary::Request;
use crate::sim::disk::SYNC_INTERVAL;
use crate::sim::host::Host;
use crate::sim::plan::id_of;
use crate::sim::world::World;

/// How long a drained node tries to leave the control shard before it cancels the attempt and starts over.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Operator {
    pub(super) requested_mode: Option<Mode>,
    leaving: BTreeMap<usize, Departure>,
    /// The nodes that were lost with their disks, which the operator must retire.
    destroyed: BTreeSet<usize>,
    /// Every node that was retired or told to leave.
    pub(super) dismissed: BTreeSet<usize>,
    /// Whether the operator has retired any node.
    pub(super) has_retired: bool,
}

/// How far a node has come with leaving the cluster.
#[derive(Clone, Copy, Debug)]
enum Departure {
    /// Its replicas are being moved away.
    Draining,
    /// The node asked to leave the control shard at `since`. `known_since` is the time from which it has had no vote
    /// there and all other nodes have known that it left, or `None` while that is not so.
    Leaving { since: Time, known_since: Option<Time> },
}

impl Operator {
    /// Begins to drain `node`, so that it can be stopped.
    pub(super) fn leave(&mut self, node: usize) {
        self.dismissed.insert(node);
        self.leaving.insert(node, Departure::Draining);
    }

    /// Tells one other node to retire `node`.
    pub(super) fn retire(&mut self, world: &mut World, node: usize) {
        self.dismissed.insert(node);
        self.has_retired = true;
        if let Some(executor) = world.random_responsive_node(Some(node)) {
            world.with_host(executor, |host| {
                host.request_without_reply(Request::Retire { node: id_of(node) })
            });
        }
    }

    pub(super) fn on_destroyed(&mut self, node: usize) {
        self.destroyed.insert(node);
    }

    /// A restarted node rejoins, so its departure begins again.
    pub(super) fn on_crash(&mut self, node: usize) {
        self.leaving.entry(node).and_modify(|departure| *departure = Departure::Draining);
    }

    /// Whether a node has yet to leave. A node with orphans does not count, because it needs a manual decision.
    pub(super) fn has_pending_departure(&self, world: &World) -> bool {
        let has_orphans =
            |host: &Host| host.data_shards().any(|(_, shard)| shard.orphans().next().is_some());
        self.leaving.keys().any(|node| !world.host(*node).is_some_and(has_orphans))
    }

    /// Repeats the commands that `table`, the latest, does not reflect yet. Returns the nodes that may now be stopped.
    pub(super) fn repeat_commands(&mut self, world: &mut World, table: &Table) -> Vec<usize> {
        if let Some(mode) = self.requested_mode.filter(|mode| *mode != table.mode)
            && let Some(node) = world.random_responsive_node(None)
        {
            switch(world, node, &SwitchOrder::to(mode));
        }
        for node in self.destroyed.clone() {
            if table.nodes.contains_key(&id_of(node)) {
                self.retire(world, node);
            }
        }
        let done = self.leaving.extract_if(.., |node, departure| {
            world.is_responsive(*node) && departure.advance(world, *node, table)
        });
        done.map(|(node, _)| node).collect()
    }
}

/// Asks `node` to begin a switch. In a simulation with an even seed, this first makes the checks of `quorumor mode`.
/// With an odd seed it ignores them, as a changed `--consistency` flag does.
fn switch(world: &mut World, node: usize, order: &SwitchOrder) {
    let Some((overview, reports)) = collect_status(world, node) else { return };
    let is_possible = switching::refusal(&overview, order).is_none()
        && switching::unreachable(&overview, &reports, order).is_empty()
        && switching::stuck_shards(&overview, &reports, order.to).is_empty();
    if is_possible || !world.plan().seed.is_multiple_of(2) {
        world.with_host(node, |host| host.edit(|table| _ = switching::begin(table, order)));
    }
}

impl Departure {
    /// Takes the next step. Returns whether the node is no longer needed.
    fn advance(&mut self, world: &mut World, node: usize, table: &Table) -> bool {
        let (now, id) = (world.now(), id_of(node));
        match *self {
            Self::Draining if table.nodes.get(&id).is_some_and(|entry| entry.is_draining) => {
                let is_empty = world.host(node).is_some_and(|it| it.data_shards().next().is_none());
                if is_empty && departure::is_drained(table, id) && table.nodes.len() > 1 {
                    world.with_host(node, |host| host.request_without_reply(Request::Leave));
                    *self = Self::Leaving { since: now, known_since: None };
                }
            }
            // The table does not mark the node as draining yet.
            Self::Draining => {
                let Some((overview, _)) = collect_status(world, node) else { return false };
                world.with_host(node, |host| {
                    host.edit(|table| _ = departure::begin_drain(table, &overview))
                });
            }
            Self::Leaving { since, known_since } => {
                let control = |node: usize| world.host(node).and_then(|host| host.shard(CONTROL));
                let knows_departure = |shard: &Shard| {
                    shard
                        .members()
                        .any(|(member, entry)| member == id && entry.state != State::Active)
                };
                let mut others = (0..world.plan().nodes)
                    .filter(|other| *other != node && !world.is_gone(*other));
                let may_stop = !control(node).is_some_and(Shard::has_vote)
                    && others.all(|other| control(other).is_some_and(knows_departure));
                // Wait for one more sync, so that the others know of the departure durably.
                if may_stop
                    && known_since.is_some_and(|known_since| now.since(known_since) > SYNC_INTERVAL)
                {
                    return true;
                }
                *self = Self::Leaving {
                    since,
                    known_since: may_stop.then_some(known_since.unwrap_or(now)),
                };
                if !may_stop && now.since(since) > LEAVE_TIMEOUT {
                    world.with_host(node, |host| host.request_without_reply(Request::Stay));
                    *self = Self::Draining;
                }
            }
        }
        false
    }
}
