//! Tracks which members a node reaches, and formats their names for a diagnosis.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Action, Finding, Service, is_or_are};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::member::State;
use crate::text::{counted, printable, short_id, with_id};

/// The most members that a sentence names.
const LISTED_NAMES_MAX: usize = 5;

/// A peer is not in sync if its last digest is younger than `DIGEST_AGE_MAX` and lacked at least this many writes.
/// Under load, a few are always in flight.
const LAGGING_WRITES_MIN: u64 = 1_000;
const DIGEST_AGE_MAX: Duration = Duration::from_secs(3);

/// One node's view of the members at the time of a diagnosis.
pub(super) struct Members {
    names: BTreeMap<NodeId, String>,
    /// This node and the linked peers of its own cluster.
    pub(super) up: BTreeSet<NodeId>,
    /// The active members without a link.
    pub(super) absent: Vec<NodeId>,
    /// The linked peers that are not in sync: their handshake is incomplete, they lag far behind, or they are sending
    /// this node a long delta.
    pub(super) syncing: Vec<NodeId>,
    /// Whether a linked peer may lack writes until the next round, because eager pushes are off in eventual mode.
    pub(super) awaits_round: bool,
    /// The linked peers that belong to a separate cluster.
    split_peers: Vec<NodeId>,
}

impl Members {
    /// Builds the view from the node's `home` replica, whose roster lists the members.
    pub(super) fn from_home(home: &Shard, now: Time) -> Self {
        let peers = || home.peers().filter(|peer| !home.is_foreign(*peer));
        let up = BTreeSet::from_iter(peers().chain([home.config().node]));
        let active = home.members().filter(|(_, member)| member.state == State::Active);
        let absent = active.map(|(node, _)| node).filter(|node| !up.contains(node)).collect();
        let syncing = peers().filter(|peer| !home.is_open_to(*peer)).collect();
        let mut names =
            BTreeMap::from_iter(home.members().map(|(node, member)| (node, member.name.clone())));
        let mut split_peers = Vec::new();
        for (node, name) in home.separate_peers() {
            names.extend(name.map(|name| (node, name)));
            split_peers.push(node);
        }
        let mut members = Self { names, up, absent, syncing, awaits_round: false, split_peers };
        members.add_lag(home, now);
        members
    }

    /// Records which peers are out of sync with `replica`.
    pub(super) fn add_lag(&mut self, replica: &Shard, now: Time) {
        let delta_sender = replica.progress().map(|progress| progress.from);
        let needs_rounds = !replica.config().eager && !replica.is_strong_mode();
        for peer in replica.peers() {
            let lags = replica.lag(peer).is_some_and(|(writes, reported_at)| {
                writes >= LAGGING_WRITES_MIN && now.since(reported_at) < DIGEST_AGE_MAX
            });
            if (lags || delta_sender == Some(peer)) && !self.syncing.contains(&peer) {
                self.syncing.push(peer);
            }
            self.awaits_round |= needs_rounds && replica.lag_max(peer) > 0;
        }
    }

    /// Returns a finding that names the linked peers of another cluster, if there are any.
    pub(super) fn split_finding(&self) -> Option<Finding> {
        let (names, verb) =
            (self.format_list(&self.split_peers, "and"), is_or_are(self.split_peers.len()));
        (!self.split_peers.is_empty()).then(|| Finding {
            service: Service::Degraded,
            description: format!(
                "{names} {verb} in a separate cluster, which never merges with this one"
            ),
            action: Some(Action::Reunite),
        })
    }

    pub(super) fn absent_among(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        nodes.into_iter().filter(|node| !self.up.contains(node)).collect()
    }

    /// Returns the service level, situation and (no) advice for a node without any finding. `mode` is a phrase such as
    /// "strong mode".
    pub(super) fn summary(&self, mode: &str) -> (Service, String, Option<Action>) {
        let (linked_count, absent_count) = (self.up.len() - 1, self.absent.len());
        let relation = if self.awaits_round { "Linked" } else { "In sync" };
        let headline = match (linked_count, absent_count) {
            (0, _) => "Serving alone".to_owned(),
            _ if !self.syncing.is_empty() => {
                format!("Syncing with {}", self.format_list(&self.syncing, "and"))
            }
            (_, 0) => format!("{relation} with {}", counted(linked_count, "peer")),
            _ => format!("{relation} with {linked_count} of {} peers", linked_count + absent_count),
        };
        if absent_count == 0 {
            let caveat =
                if self.awaits_round { ": recent writes may wait for a round" } else { "" };
            return (Service::Normal, format!("{headline}, {mode}{caveat}"), None);
        }
        let (names, verb) = (self.format_list(&self.absent, "and"), is_or_are(absent_count));
        (Service::Degraded, format!("{headline}, {mode}: {names} {verb} unreachable"), None)
    }

    /// Formats a choice of `count` among `nodes`: `bob or cy`, `bob and cy`, or `2 of bob, cy and dee`.
    pub(super) fn format_choice(&self, count: usize, nodes: &[NodeId]) -> String {
        match count {
            _ if count >= nodes.len() => self.format_list(nodes, "and"),
            1 => self.format_list(nodes, "or"),
            _ => format!("{count} of {}", self.format_list(nodes, "and")),
        }
    }

    pub(super) fn format_list(&self, nodes: &[NodeId], conjunction: &str) -> String {
        let mut names = Vec::from_iter(nodes.iter().map(|node| self.name(*node)));
        names.sort();
        if names.len() > LISTED_NAMES_MAX {
            let rest = names.split_off(LISTED_NAMES_MAX - 1);
            names.push(format!("{} others", rest.len()));
        }
        match names.split_last() {
            Some((last, rest)) if !rest.is_empty() => {
                format!("{} {conjunction} {last}", rest.join(", "))
            }
            _ => names.concat(),
        }
    }

    /// Returns a member's name, with its id if another member has that name too.
    fn name(&self, node: NodeId) -> String {
        match self.names.get(&node).filter(|name| !name.is_empty()) {
            Some(name) if self.names.values().filter(|it| *it == name).count() == 1 => {
                printable(name)
            }
            Some(name) => printable(&with_id(name, node)),
            None => format!("a new peer ({})", short_id(node)),
        }
    }
}
