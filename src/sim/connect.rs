//! Opens and closes the connections between simulated nodes.
//!
//! Two nodes that can reach each other dial, and are connected after a short delay. A connection is *stuck* while its
//! link is cut or one end is paused. If it stays stuck for the failure detection delay (`Plan::detection`), it closes,
//! as by QUIC's idle timeout. The two ends notice at slightly different times. A restarted node's new connection
//! replaces the old one, whose loss its peers may not have noticed.
//!
//! A pair's connections are numbered from 1. The network knows the real connection, and each node records in
//! `Machine::believed_connections` the number that it believes to be up, or 0 for none.

use std::sync::Arc;
use std::time::Duration;

use super::happening::Happening;
use super::schedule::{Scheduled, to_u32};
use super::world::{Machine, World};

/// The longest delay before a node dials a reachable peer.
const REDIAL_MAX: Duration = Duration::from_millis(500);

impl World {
    /// Connects all nodes at once. This skips the first gossip rounds, in which each pair would only find that it has
    /// nothing to exchange.
    pub(super) fn assume_links(&mut self, round_trip: Duration) {
        let ids = Arc::new((0..self.nodes.len()).map(|node| self.id(node)).collect::<Vec<_>>());
        self.network.connect_all();
        for node in 0..self.nodes.len() {
            self.nodes[node].believed_connections.fill(1);
            self.with_host(node, |host| host.assume_links(Arc::clone(&ids), round_trip));
        }
    }

    /// Re-evaluates a node's links to all other nodes.
    pub(super) fn reevaluate_links_of(&mut self, node: usize) {
        (0..self.nodes.len()).for_each(|peer| self.reevaluate_link(node, peer));
    }

    /// Re-evaluates the links between all pairs of nodes.
    pub(super) fn reevaluate_all_links(&mut self) {
        for one in 0..self.nodes.len() {
            (one + 1..self.nodes.len()).for_each(|other| self.reevaluate_link(one, other));
        }
    }

    /// Re-evaluates the link between two nodes. Schedules a timeout if their connection is stuck, or a dial if they
    /// could connect.
    pub(super) fn reevaluate_link(&mut self, one: usize, other: usize) {
        if one == other {
            return;
        }
        let is_paused = self.nodes[one].is_paused || self.nodes[other].is_paused;
        let is_stuck = is_paused || self.network.is_cut(self.now, one, other);
        let newly_stuck_at = self.network.set_stuck(self.now, one, other, is_stuck);
        let is_connected = self.network.is_connected(one, other);
        if let Some(since) = newly_stuck_at
            && is_connected
        {
            let pair = (to_u32(one), to_u32(other));
            self.schedule
                .push(self.now + self.plan.detection, Scheduled::ConnectionTimeout { pair, since });
        }
        if !is_stuck && !is_connected {
            let wait = self.random_delay(REDIAL_MAX) + self.network.round_trip(one, other);
            self.schedule.push(self.now + wait, Scheduled::Connect(to_u32(one), to_u32(other)));
        }
    }

    /// Applies the cuts that the profile describes for a link, and schedules the next call for when a cut starts or
    /// ends.
    pub(super) fn apply_profile_cuts(&mut self, one: usize, other: usize) {
        self.reevaluate_link(one, other);
        let forward_link = self.network.profile_link(one, other);
        let backward_link = self.network.profile_link(other, one);
        let now = self.network.profile_time(self.now);
        let cuts = forward_link.cuts.iter().chain(&backward_link.cuts);
        let change_times = cuts.filter_map(|cut| {
            // A cut may repeat periodically. Its next change is the start or the end of its current occurrence, or the
            // start of the next one.
            let period = cut.every.unwrap_or_default().as_nanos();
            let periods_elapsed = now.saturating_sub(cut.start).as_nanos().checked_div(period);
            let periods_elapsed =
                u32::try_from(periods_elapsed.unwrap_or_default()).unwrap_or(u32::MAX);
            let start = cut.start + cut.every.unwrap_or_default().saturating_mul(periods_elapsed);
            let next_start = cut.every.map(|every| start + every);
            let changes = [Some(start), Some(start + cut.length), next_start];
            changes.into_iter().flatten().filter(|at| *at > now).min()
        });
        if let Some(next_change) = change_times.min() {
            let entry = Scheduled::ProfileCutChanges(to_u32(one), to_u32(other));
            self.schedule.push(self.now + (next_change - now), entry);
        }
    }

    /// Closes a connection that has timed out, and schedules the notification of both ends.
    pub(super) fn lose_connection(&mut self, one: usize, other: usize) {
        self.network.disconnect(one, other);
        self.schedule_peer_down_with_jitter(one, other, Duration::ZERO);
        self.schedule_peer_down_with_jitter(other, one, Duration::ZERO);
        // If the link has just come back, this schedules a new dial.
        self.reevaluate_link(one, other);
    }

    /// Schedules a `PeerDown` with random jitter, so that the two ends of a connection notice its loss at different
    /// times.
    pub(super) fn schedule_peer_down_with_jitter(
        &mut self,
        node: usize,
        peer: usize,
        after: Duration,
    ) {
        let wait = after + self.random_delay(self.plan.detection / 8);
        self.schedule_peer_down(node, peer, wait);
    }

    /// Makes `node` learn after `wait` that its current connection to `peer` has ended.
    pub(super) fn schedule_peer_down(&mut self, node: usize, peer: usize, wait: Duration) {
        let connection = self.network.connection_number(node, peer);
        let entry = Scheduled::PeerDown { node: to_u32(node), peer: to_u32(peer), connection };
        self.schedule.push(self.now + wait, entry);
    }

    /// Connects two nodes after the round trip of a handshake.
    pub(super) fn dial(&mut self, one: usize, other: usize) {
        let wait = self.network.round_trip(one, other);
        self.schedule.push(self.now + wait, Scheduled::Connect(to_u32(one), to_u32(other)));
    }

    /// Completes a dial, unless the nodes are connected already or cannot connect now, and notifies both ends.
    pub(super) fn connect(&mut self, one: usize, other: usize) {
        let is_responsive = |node: &Machine| node.is_up() && !node.is_paused;
        let pair = [&self.nodes[one], &self.nodes[other]];
        // One end must be a seed node or a member. Otherwise neither would know the other's address.
        let can_connect =
            pair.into_iter().all(is_responsive) && pair.iter().any(|node| node.is_dialable);
        if !can_connect
            || self.network.is_connected(one, other)
            || self.network.is_cut(self.now, one, other)
        {
            return;
        }
        self.network.connect(one, other);
        let connection = self.network.connection_number(one, other);
        for (node, peer) in [(one, other), (other, one)] {
            let previous =
                std::mem::replace(&mut self.nodes[node].believed_connections[peer], connection);
            // If the node has not noticed the loss of its previous connection, report that loss first.
            if previous != 0 {
                let peer_down = Box::new(Happening::PeerDown { node, peer });
                self.schedule.push(self.now, Scheduled::Postponed(peer_down));
            }
            self.schedule.push(self.now, Scheduled::PeerUp(to_u32(node), to_u32(peer)));
        }
    }

    /// Returns a random duration of up to `max`.
    pub(super) fn random_delay(&mut self, max: Duration) -> Duration {
        max.mul_f64(self.network.rng().f64())
    }
}
