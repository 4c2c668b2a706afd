//! Chooses among the network paths to a peer. A peer may be reachable at several addresses, such as on a LAN and a VPN,
//! and through other members that relay packets.
//!
//! A link to a running peer is replaced when it has *stalled* (gone silent; see `outage.rs`), or by a path that
//! [beats](PathCost::beats) it. While a link could be beaten, small probes go to the peer's other addresses (`dial.rs`)
//! and through other relays (`relay.rs`), and the peer echoes them. A path is dialled only if a whole *series* of
//! probes beats the link.
//!
//! Probes travel in the link's *sideband*: authenticated UDP packets beside QUIC. This file also dispatches the
//! sideband packets that arrive.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use async_std::channel::Receiver;

use super::Net;
use super::emulation::canonical_address;
use super::link::Link;
use super::outage::{self, OUTAGE_POLL_INTERVAL};
use super::sideband::{Addresses, Kind, Packet};
use super::wait::cancel_on;
use crate::protocol::model::id::NodeId;

/// Round-trip gains up to this margin do not justify a new link, because replacing a link fails the requests in flight.
const ROUND_TRIP_GAIN_MIN: Duration = Duration::from_millis(5);
/// How many probes in a row must beat the link, so that an unsteady path does not replace it.
const PROBES_PER_SERIES: usize = 3;
/// The time between the probes of a series.
const PROBE_GAP: Duration = Duration::from_millis(300);
/// The time between two series of probes. It is also the longest wait for an echo.
pub(super) const PROBE_SERIES_INTERVAL: Duration = Duration::from_millis(4500);

/// The cost of a path to a peer. The better path sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct PathCost {
    /// The number of direct links on the path: 1 without a relay.
    pub(super) hops: u8,
    /// A link's recent estimate, which excludes queueing delay, or the round trip of a probe.
    pub(super) round_trip: Duration,
}

impl PathCost {
    /// Whether this path has fewer hops than `other`. With equal hops, whether `2 * round_trip + ROUND_TRIP_GAIN_MIN`
    /// is below the round trip of `other`.
    pub(super) fn beats(self, other: Self) -> bool {
        (self.hops, 2 * self.round_trip + ROUND_TRIP_GAIN_MIN) < (other.hops, other.round_trip)
    }

    /// Whether even the best possible path, direct and without delay, would beat this one.
    pub(super) fn can_be_beaten(self) -> bool {
        Self { hops: 1, round_trip: Duration::ZERO }.beats(self)
    }
}

impl Net {
    /// Stores each link's estimated round trip, by which paths are compared.
    pub(crate) fn record_round_trips(&self, estimate: impl Fn(NodeId) -> Option<Duration>) {
        // Skip links with injected latency, so that it does not make them look worth replacing. A fault is set per
        // peer, so a link at another of the peer's addresses would be just as slow.
        for link in self.links().iter().filter(|it| it.fault_delays.delay(self.now()).is_zero()) {
            let (could_be_beaten, round_trip) =
                (link.path_cost().can_be_beaten(), estimate(link.peer));
            *link.round_trip_estimate.lock() = round_trip;
            // Wake the dial tasks, which start to probe once a link can be beaten.
            if !could_be_beaten && link.path_cost().can_be_beaten() {
                self.inner.links_changed.notify(usize::MAX);
            }
        }
    }

    /// Whether there is a link to `peer` that has not stalled.
    pub(super) fn has_working_link(&self, peer: NodeId) -> bool {
        self.link(peer).is_some_and(|link| !link.outage.is_stalled())
    }

    /// Waits briefly if the link to `peer` has stalled, before a new connection replaces it. The new connection may
    /// only mean that an outage of all paths has just ended. The old link then recovers with its next probes, and can
    /// stay.
    pub(super) async fn await_link_recovery(&self, peer: NodeId) {
        if let Some(link) = self.link(peer).filter(|link| link.outage.is_stalled()) {
            let pause = self.pause(3 * OUTAGE_POLL_INTERVAL + link.path_cost().round_trip);
            cancel_on(pause, link.connection.closed()).await;
        }
    }

    /// Whether a direct link at `address` should replace `link`.
    pub(super) async fn is_better_direct_path(&self, address: SocketAddr, link: &Link) -> bool {
        let to = Addresses { remote: address, local: None };
        let hops = 1;
        self.is_better_path(link, hops, |probe| link.send_sideband(to, probe)).await
    }

    /// Whether the link to `peer` is direct rather than relayed; `None` if there is no link.
    pub(crate) fn is_direct(&self, peer: NodeId) -> Option<bool> {
        Some(self.link(peer)?.route.is_none())
    }

    /// Returns a future that sends one probe and yields its round trip, or `None` without a direct link. The future
    /// never completes if the probe or its echo is lost, or the link has no sideband.
    pub(crate) fn ping(&self, peer: NodeId) -> Option<impl Future<Output = Duration> + use<>> {
        let link = self.link(peer).filter(|it| it.route.is_none())?;
        Some(async move {
            let (probe, sent_at) = (link.pending_probes.new_probe(0), Instant::now());
            link.send_sideband(link.sideband_addresses, probe.packet());
            probe.echoed().await;
            sent_at.elapsed()
        })
    }

    /// Probes another path, and returns whether it should replace `link`. The path has `hops` hops, and `send` sends a
    /// probe on it.
    pub(super) async fn is_better_path(
        &self,
        link: &Link,
        hops: u8,
        send: impl Fn(Packet<'_>),
    ) -> bool {
        for _ in 0..PROBES_PER_SERIES {
            let (probe, sent_at) = (link.pending_probes.new_probe(0), Instant::now());
            send(probe.packet());
            let is_echoed =
                cancel_on(self.pause(PROBE_SERIES_INTERVAL), probe.echoed()).await.is_some();
            if !is_echoed
                || !(PathCost { hops, round_trip: sent_at.elapsed() }).beats(link.path_cost())
            {
                return false;
            }
            // The current link's estimate may be outdated if the link is idle. Elicit an acknowledgement, which lowers
            // the estimate if that link has become faster too.
            outage::elicit_ack(link);
            self.pause(PROBE_GAP).await;
        }
        true
    }

    /// Authenticates and handles the sideband packets that arrive, for as long as the socket lives.
    pub(super) async fn read_sideband(self, inbox: Receiver<(Addresses, Vec<u8>)>) {
        while let Ok((from, bytes)) = inbox.recv().await {
            let Some(packet @ Packet { kind, node, body }) = Packet::parse(&bytes) else {
                continue;
            };
            // `To` and `From` are relayed packets, on their way to or from `node`. They arrive from a direct neighbour.
            // A probe or echo may come by any path, and `node` is its sender.
            let link = match kind {
                Kind::To | Kind::From => self.direct_link_at(canonical_address(from.remote)),
                Kind::Probe | Kind::Echo => self.link(node),
                Kind::Heartbeat => {
                    self.inner.heartbeats.receive(node, &bytes);
                    continue;
                }
            };
            let Some(link) = link.filter(|link| link.verify_sideband(&bytes)) else { continue };
            match kind {
                Kind::To => self.forward_relayed(&link, node, body),
                Kind::From => self.deliver_from_sideband(&link, node, body),
                _ => {
                    if let Some(echo) = link.pending_probes.receive(packet) {
                        link.send_sideband(from, echo);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_beats_exactly_those_of_a_worse_class() {
        let path = |hops, micros| PathCost { hops, round_trip: Duration::from_micros(micros) };
        let (lan, vpn) = ([path(1, 100), path(1, 4_000)], [path(1, 25_000), path(1, 40_000)]);
        // From the best class of paths to the worst.
        let classes = [lan, vpn, [path(2, 200), path(2, 900)], [path(3, 10), path(3, 10)]];
        let ranked =
            || classes.iter().enumerate().flat_map(|(rank, class)| class.map(|path| (rank, path)));
        for (rank, one) in ranked() {
            assert_eq!(one.can_be_beaten(), rank > 0);
            assert!(
                ranked().all(|(other_rank, other)| one.beats(other) == (rank < other_rank)),
                "{one:?}"
            );
        }
    }
}
