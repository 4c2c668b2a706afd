//! The operator, who repeats each command until the cluster has carried it out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::node::Node;
use super::world::World;
use crate::protocol::boundary::Request;
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::cluster::table::Table;
use crate::protocol::operation::Mode;
use crate::protocol::roster::State;
use crate::protocol::shard::Shard;
use crate::protocol::time::Time;
use crate::sim::disk::SYNC_INTERVAL;
use crate::sim::world::id_of;

/// How long a drained node tries to leave the control shard before it stays and starts over.
const LEAVE_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The mode that was asked for last.
    pub(super) mode: Option<Mode>,
    leaving: BTreeMap<usize, Departure>,
    /// The nodes that were destroyed.
    lost: BTreeSet<usize>,
    /// Every node that was retired or told to leave.
    pub(super) dismissed: BTreeSet<usize>,
    pub(super) has_retired: bool,
}

#[derive(Clone, Copy, Debug)]
enum Departure {
    Draining,
    /// It has left the control shard, and all others have known that since `known`.
    Left {
        since: Time,
        known: Option<Time>,
    },
}

impl Operator {
    pub(super) fn leave(&mut self, node: usize) {
        self.dismissed.insert(node);
        self.leaving.insert(node, Departure::Draining);
    }

    /// Tells one other node to retire `node`.
    pub(super) fn retire(&mut self, world: &mut World, node: usize) {
        self.dismissed.insert(node);
        self.has_retired = true;
        if let Some(at) = world.any_node(Some(node)) {
            world.with_node(at, |it| it.order(Request::Retire { node: id_of(node) }));
        }
    }

    pub(super) fn lost(&mut self, node: usize) {
        self.lost.insert(node);
    }

    /// A restarted node rejoins, so its departure begins again.
    pub(super) fn crashed(&mut self, node: usize) {
        self.leaving.entry(node).and_modify(|departure| *departure = Departure::Draining);
    }

    /// Whether a node has yet to leave. One with orphans waits for a person.
    pub(super) fn is_busy(&self, world: &World) -> bool {
        let has_orphans =
            |node: &Node| node.data_shards().any(|(_, shard)| shard.orphans().next().is_some());
        self.leaving.keys().any(|at| !world.node(*at).is_some_and(has_orphans))
    }

    /// Repeats what `table`, the latest, does not show yet. Returns the nodes that may now be stopped.
    pub(super) fn act(&mut self, world: &mut World, table: &Table) -> Vec<usize> {
        if let Some(mode) = self.mode.filter(|mode| *mode != table.mode)
            && let Some(at) = world.any_node(None)
        {
            world.with_node(at, |node| node.edit(|table| _ = table.switch_to(mode)));
        }
        for node in self.lost.clone() {
            if table.nodes.contains_key(&id_of(node)) {
                self.retire(world, node);
            }
        }
        let done = self.leaving.extract_if(.., |at, departure| {
            world.is_responsive(*at) && departure.advance(world, *at, table)
        });
        done.map(|(at, _)| at).collect()
    }
}

impl Departure {
    /// Takes the next step. Returns whether the node is no longer needed.
    fn advance(&mut self, world: &mut World, at: usize, table: &Table) -> bool {
        let (now, id) = (world.now, id_of(at));
        match *self {
            Self::Draining if table.nodes.get(&id).is_some_and(|entry| entry.is_draining) => {
                let is_placed = table.shards.iter().any(|placement| placement.role(id).is_some());
                let is_empty = world.node(at).is_some_and(|it| it.data_shards().next().is_none());
                if is_empty && !is_placed && table.nodes.len() > 1 {
                    world.with_node(at, |node| node.order(Request::Leave));
                    *self = Self::Left { since: now, known: None };
                }
            }
            Self::Draining => world.with_node(at, |node| {
                node.edit(|table| _ = table.nodes.entry(id).and_modify(|it| it.is_draining = true));
            }),
            Self::Left { since, known } => {
                let control = |at: usize| world.node(at).and_then(|node| node.shard(CONTROL));
                let has_heard = |shard: &Shard| {
                    shard.members().any(|(node, it)| node == id && it.state != State::Active)
                };
                let mut others = (0..world.size()).filter(|it| *it != at && !world.is_gone(*it));
                let is_free = !control(at).is_some_and(Shard::has_vote)
                    && others.all(|other| control(other).is_some_and(has_heard));
                if is_free && known.is_some_and(|known| now.since(known) > SYNC_INTERVAL) {
                    return true;
                }
                *self = Self::Left { since, known: is_free.then_some(known.unwrap_or(now)) };
                if !is_free && now.since(since) > LEAVE_TIME {
                    world.with_node(at, |node| node.order(Request::Stay));
                    *self = Self::Draining;
                }
            }
        }
        false
    }
}
