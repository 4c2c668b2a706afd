//! Detects that a direct link's *sideband* (plain UDP packets sent beside QUIC) is blocked. Relayed packets normally
//! cross a link in its sideband. While that is blocked, `relay.rs` falls back to a QUIC stream.
//!
//! QUIC may pass where the sideband does not: an MTU can be too small for the sideband's overhead, and a firewall can
//! admit only QUIC. So while a link carries relayed packets, it *checks* its sideband with probes that the peer echoes.
//! The probes have full size if the relayed packets are large or the sideband is blocked. A link that carries no
//! relayed packets makes no checks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::driver;
use super::link::Link;
use super::outage::{OUTAGE_POLL_INTERVAL, elicit_ack};
use super::sideband::OVERHEAD_BYTES;
use super::socket::pause;
use super::wait::cancel_on;
use crate::lock::Mutex;

/// The size of a full probe's body: the packet size that QUIC requires of every path (RFC 9000, section 14). The
/// relayed connection's own MTU discovery covers larger sizes.
const FULL_PROBE_BYTES: usize = 1200;
/// How long a check's result is valid: short enough for the stream to take over before a relayed link times out.
const CHECK_LIFETIME: Duration = Duration::from_secs(3);
/// How many probes in a row must be lost, so that a full queue is not taken for a blocked path.
const PROBES_LOST_MAX: usize = 10;

/// Tracks whether one link's sideband is blocked.
#[derive(Default)]
pub(super) struct Fallback(Mutex<State>);

#[derive(Default)]
struct State {
    is_blocked: bool,
    is_checking: bool,
    /// The probe size and the end time of the last check.
    last_check: Option<(usize, Instant)>,
}

/// Whether `link` should send a relayed packet of this size in its sideband. Starts a check in the background, unless
/// one is running or a recent one used probes that were large enough.
pub(super) fn should_use_sideband(link: &Arc<Link>, bytes: usize) -> bool {
    // A link that is itself relayed has no UDP path to its peer.
    if link.hop_count() > 1 {
        return false;
    }
    let mut state = link.sideband_fallback.0.lock();
    let is_blocked = state.is_blocked;
    // A packet that fits every MTU needs only the smallest probe. But a block is lifted only by a full probe, because
    // small ones would also pass a path whose MTU caused the block.
    let needs_full_probe = is_blocked || bytes + OVERHEAD_BYTES > FULL_PROBE_BYTES;
    let probe_bytes = if needs_full_probe { FULL_PROBE_BYTES } else { 0 };
    let has_valid_check = state.last_check.is_some_and(|(checked_bytes, checked_at)| {
        probe_bytes <= checked_bytes && checked_at.elapsed() < CHECK_LIFETIME
    });
    if !has_valid_check && !state.is_checking {
        state.is_checking = true;
        driver::spawn(check_sideband(Arc::clone(link), probe_bytes, is_blocked));
    }
    !is_blocked
}

/// Probes the sideband with packets of this size, and stores whether it is blocked. An echo shows that it is open.
/// Without an echo, a blocked sideband stays blocked, and an open one becomes blocked only if QUIC packets still
/// arrive. Otherwise the whole link is down, and a stream would not help.
async fn check_sideband(link: Arc<Link>, probe_bytes: usize, was_blocked: bool) {
    let probe = link.pending_probes.new_probe(probe_bytes);
    let copies = if was_blocked { 1 } else { PROBES_LOST_MAX };
    let packets_received = || link.connection.stats().udp_rx.datagrams;
    let mut received_before = 0;
    let send_and_wait = async {
        for copy in 0..copies {
            // Halfway through, start to count arriving QUIC packets. An idle link has none, so elicit one.
            if copy == PROBES_LOST_MAX / 2 {
                received_before = packets_received();
                elicit_ack(&link);
            }
            link.send_sideband(link.sideband_addresses, probe.packet());
            pause(OUTAGE_POLL_INTERVAL).await;
        }
        pause(2 * link.round_trip()).await;
    };
    let closed = async { drop(link.connection.closed().await) };
    let echo_or_timeout = cancel_on(send_and_wait, probe.echoed());
    let Some(echo) = cancel_on(closed, echo_or_timeout).await else { return };
    let is_blocked = echo.is_none() && (was_blocked || packets_received() > received_before);
    if is_blocked != was_blocked {
        let how = if is_blocked { "a stream, as UDP packets are lost" } else { "UDP again" };
        log::info!("relayed packets to {} use {how}", link.name);
    }
    *link.sideband_fallback.0.lock() =
        State { is_blocked, is_checking: false, last_check: Some((probe_bytes, Instant::now())) };
}
