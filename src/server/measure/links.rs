//! Measures this node's links for `link test`. Nothing is stored.

use std::time::{Duration, Instant};

use async_std::future::timeout;
use async_std::task;

use crate::protocol::id::NodeId;
use crate::protocol::transfer::Budget;
use crate::server::host::Host;
use crate::server::rpc::probe::{Echoes, OPERATIONS_MAX, Outcome, PING_TIME_MAX, Refusal};

/// A packet counts as lost after this time and two round trips.
const ECHO_PATIENCE: Duration = Duration::from_millis(500);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn levels(host: &Host) -> Vec<(NodeId, u8)> {
    let net = host.net();
    net.addresses().into_keys().filter_map(|it| Some((it, net.level(it)?))).collect()
}

pub(super) async fn ping(
    host: &Host,
    peers: &[NodeId],
    count: u16,
    pause: Duration,
) -> Result<Outcome, Refusal> {
    let packets = peers.len().saturating_mul(count.into());
    if packets > OPERATIONS_MAX || pause.saturating_mul(packets as u32) > PING_TIME_MAX {
        return Err(Refusal::OutOfBounds);
    }
    let (began, mut sent) = (Instant::now(), Vec::new());
    for (number, (at, peer)) in (0..).zip(peers.iter().enumerate().cycle().take(packets)) {
        task::sleep((began + pause * number).saturating_duration_since(Instant::now())).await;
        let patience = ECHO_PATIENCE + 2 * host.round_trip(*peer).unwrap_or_default();
        let echo = host.net().ping(*peer);
        sent.extend(echo.map(|it| (at, task::spawn(timeout(patience, it)))));
    }
    let mut all = Vec::from_iter(peers.iter().map(|peer| match host.net().is_direct(*peer) {
        Some(true) => Echoes::Direct(Vec::new()),
        Some(false) => Echoes::Relayed,
        None => Echoes::NoLink,
    }));
    for (at, echo) in sent {
        if let (Ok(time), Echoes::Direct(times)) = (echo.await, &mut all[at]) {
            times.push(time);
        }
    }
    Ok(Outcome::Echoes(all))
}

/// The bytes per second that a peer delivers.
pub(super) async fn fetch(host: &Host, peer: NodeId, time: Duration) -> Option<f32> {
    let budget = Budget { bytes: u32::MAX as usize, time: time.min(Budget::TIME_MAX) };
    host.send_packets(vec![host.transfers.ask_padding(host.now(), peer, budget)?]);
    while host.transfers.awaits_padding(host.now()) {
        task::sleep(POLL_INTERVAL).await;
    }
    host.transfers.rate_from(host.now(), peer)
}
