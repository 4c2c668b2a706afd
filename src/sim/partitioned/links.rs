//! Connections between machines, and when each end learns that one has begun or ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::boundary::Lane;
use crate::protocol::time::Time;
use crate::sim::connect::REDIAL_MAX;
use crate::sim::network::Network;
use crate::sim::plan::Plan;
use crate::sim::schedule::{Due, Parcel, Schedule, small};

/// What is due in a world whose messages are frames.
pub(super) type Agenda = Schedule<Due<Vec<u8>>>;

pub(super) struct Links {
    network: Network<Vec<u8>>,
    detection: Duration,
    /// For each node, the connection that it believes it has to each peer.
    known: Vec<BTreeMap<usize, u32>>,
}

impl Links {
    pub(super) fn new(plan: &Plan, rng: fastrand::Rng) -> Self {
        let known = vec![BTreeMap::new(); plan.nodes];
        Self { network: Network::new(plan, rng), detection: plan.detection, known }
    }

    pub(super) fn set_cut(
        &mut self,
        now: Time,
        (one, other): (usize, usize),
        is_cut: bool,
        agenda: &mut Agenda,
    ) {
        self.network.set_cut(one, other, is_cut);
        self.network.set_cut(other, one, is_cut);
        self.review(now, (one, other), agenda);
    }

    /// Starts the timeout of a connection that is cut, or dials if there is none.
    pub(super) fn review(&mut self, now: Time, (one, other): (usize, usize), agenda: &mut Agenda) {
        if one == other {
            return;
        }
        let (is_cut, pair) = (self.network.is_cut(now, one, other), (small(one), small(other)));
        let since = self.network.set_stuck(now, one, other, is_cut);
        match (self.network.is_connected(one, other), since) {
            (true, Some(since)) => agenda.push(now + self.detection, Due::Detect { pair, since }),
            (false, _) if !is_cut => {
                let wait = self.up_to(REDIAL_MAX) + self.network.round_trip(one, other);
                agenda.push(now + wait, Due::Connect(pair.0, pair.1));
            }
            _ => {}
        }
    }

    /// Ends a node's connections. Its peers notice after the detection time.
    pub(super) fn crash(&mut self, now: Time, node: usize, agenda: &mut Agenda) {
        self.known[node].clear();
        for peer in 0..self.known.len() {
            if self.network.is_connected(node, peer) {
                self.network.disconnect(node, peer);
                self.tell_down(now + self.detection, (peer, node), agenda);
            }
        }
    }

    /// Sends a frame on the connection that the sender knows, if that still exists.
    pub(super) fn send(
        &mut self,
        now: Time,
        (from, to): (usize, usize),
        lane: Lane,
        frame: &Arc<Vec<u8>>,
        agenda: &mut Agenda,
    ) {
        let Some(&connection) = self.known[from].get(&to) else { return };
        let (from, to, payload) = (small(from), small(to), Arc::clone(frame));
        let parcel = Parcel { from, to, connection, incarnation: 0, payload };
        if self.carries(&parcel) {
            self.network.send(now, parcel, lane, agenda);
        }
    }

    /// Whether the parcel's connection still exists.
    pub(super) fn carries(&self, parcel: &Parcel<Vec<u8>>) -> bool {
        let (from, to) = (parcel.from as usize, parcel.to as usize);
        self.network.is_connected(from, to)
            && self.network.connection(from, to) == parcel.connection
    }

    /// Returns the round trip if `node` has a connection to `peer` that it did not know.
    pub(super) fn notice_up(&mut self, node: usize, peer: usize) -> Option<Duration> {
        let connection = self.network.connection(node, peer);
        let is_new = self.network.is_connected(node, peer)
            && self.known[node].insert(peer, connection) != Some(connection);
        is_new.then(|| self.network.round_trip(node, peer))
    }

    /// Returns whether `node` still believed in this connection.
    pub(super) fn notice_down(&mut self, node: usize, peer: usize, connection: u32) -> bool {
        self.known[node].get(&peer) == Some(&connection) && self.known[node].remove(&peer).is_some()
    }

    /// Does what is due in the network itself.
    pub(super) fn handle(
        &mut self,
        now: Time,
        due: Due<Vec<u8>>,
        can_meet: impl Fn(usize, usize) -> bool,
        agenda: &mut Agenda,
    ) {
        match due {
            Due::Resend(resend) => self.network.resend(now, resend, agenda),
            Due::Detect { pair, since } => {
                let (one, other) = (pair.0 as usize, pair.1 as usize);
                if self.network.is_stuck_since(one, other, since) {
                    self.network.disconnect(one, other);
                    self.tell_down(now, (one, other), agenda);
                    self.tell_down(now, (other, one), agenda);
                }
            }
            Due::Connect(first, second) => {
                let (one, other) = (first as usize, second as usize);
                let is_possible = can_meet(one, other) && !self.network.is_cut(now, one, other);
                if is_possible && !self.network.is_connected(one, other) {
                    self.network.connect(one, other);
                    agenda.push(now, Due::PeerUp(first, second));
                    agenda.push(now, Due::PeerUp(second, first));
                }
            }
            _ => {}
        }
    }

    fn tell_down(&mut self, at: Time, (node, peer): (usize, usize), agenda: &mut Agenda) {
        let connection = self.network.connection(node, peer);
        let due = Due::PeerDown { node: small(node), peer: small(peer), connection };
        agenda.push(at + self.up_to(self.detection / 8), due);
    }

    fn up_to(&mut self, most: Duration) -> Duration {
        most.mul_f64(self.network.rng().f64())
    }
}
