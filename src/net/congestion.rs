//! Congestion control: Cubic, adapted to recover quickly from a network cut.
//!
//! Cubic suits a link with little bandwidth, but not one that was cut. When a cut heals, all packets sent during it are
//! declared lost at once. Cubic treats this as persistent congestion and shrinks the window to 2 packets. At the next
//! cut those 2 packets fill the window, so not even a probe can be sent until QUIC retransmits, seconds later. This
//! wrapper therefore
//! - keeps the window at or above [`WINDOW_BYTES_MIN`], unless queueing delay shows that the loss is due to congestion;
//! - treats persistent congestion as an ordinary loss;
//! - adds a *probe allowance* to the window. While a link is silent, `outage.rs` probes it with tiny datagrams. Each
//!   probe adds 2 packets to the window, so that it can be sent even if the window is full. A response resets the
//!   allowance.
//!
//! On a link that merely has little bandwidth, queueing delay builds up, and Cubic can then shrink the window as usual,
//! down to `QUEUEING_WINDOW_PACKETS_MIN`.
//!
//! Source: RFC 9002, section 7.6 (persistent congestion), which is designed for the internet.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use event_listener::Event;
use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

use super::outage::OUTAGE_POLL_INTERVAL;

/// The initial window. It is sized for an Ethernet switch's buffer, instead of the internet's 14 kB.
const WINDOW_BYTES_INITIAL: u64 = 128 << 10;
/// The minimum window in bytes: about 20 Ethernet packets, or 250 ms of a 1 Mbit/s link.
const WINDOW_BYTES_MIN: u64 = 32 << 10;
/// The minimum window in packets, which exceeds `WINDOW_BYTES_MIN` where packets are large, as on loopback. It is twice
/// the number of packets that a peer acknowledges at once.
const WINDOW_PACKETS_MIN: u64 = 16;
/// The path counts as queueing when the round trip exceeds twice its minimum by this much.
const QUEUEING_DELAY_MIN: Duration = Duration::from_millis(20);
/// The minimum window on a queueing path, in packets. It is small because many links may share the queue, as at a node
/// that relays for others.
const QUEUEING_WINDOW_PACKETS_MIN: u64 = 4;

/// How many packets each probe of a silent link adds to the window.
const EXTRA_PACKETS_PER_PROBE: u64 = 2;

/// Makes a [`CutTolerantCubic`] for each connection.
pub(super) struct CutTolerantCubicFactory;

impl ControllerFactory for CutTolerantCubicFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let mut config = CubicConfig::default();
        config.initial_window(WINDOW_BYTES_INITIAL);
        Box::new(CutTolerantCubic {
            cubic: Cubic::new(Arc::new(config), now, current_mtu),
            packet_bytes: u64::from(current_mtu),
            monitor: Arc::default(),
            next_notify_at: now,
            is_queueing: false,
        })
    }
}

/// Cubic with a minimum window and a probe allowance.
#[derive(Clone, Debug)]
struct CutTolerantCubic {
    cubic: Cubic,
    /// The current maximum packet size (MTU).
    packet_bytes: u64,
    monitor: Arc<CongestionMonitor>,
    /// The earliest time at which `monitor` is told again that a packet was sent.
    next_notify_at: Instant,
    /// Whether the round trip at the last acknowledgement showed queueing; see `QUEUEING_DELAY_MIN`.
    is_queueing: bool,
}

/// The state that a connection's congestion controller shares with the tasks that monitor the link.
#[derive(Debug, Default)]
pub(super) struct CongestionMonitor {
    /// How many probes a silent link may send beyond its window.
    probe_allowance: AtomicU64,
    /// The shortest round trip since the last `take_min_round_trip`; quinn reports single round trips only to the
    /// controller. Stored as the bitwise complement of the microseconds, so that 0 means none and `fetch_max` keeps the
    /// shortest.
    inverted_min_round_trip: AtomicU64,
    /// Notified when the connection sends, at most once per [`OUTAGE_POLL_INTERVAL`].
    pub(super) packet_sent: Event,
}

impl CongestionMonitor {
    /// Returns the monitor of the connection's congestion controller.
    pub(super) fn of(connection: &quinn::Connection) -> Arc<Self> {
        let wrapper = connection.congestion_state().into_any().downcast::<CutTolerantCubic>();
        wrapper.map(|wrapper| wrapper.monitor).unwrap_or_default()
    }

    /// Returns the shortest round trip since the last call, or `None` if no packet was acknowledged.
    pub(super) fn take_min_round_trip(&self) -> Option<Duration> {
        let complement = self.inverted_min_round_trip.swap(0, Ordering::Relaxed);
        (complement != 0).then(|| Duration::from_micros(!complement))
    }

    /// Enlarges the window so that the next probe can be sent even if the window is full.
    pub(super) fn allow_probe(&self) {
        self.probe_allowance.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn reset_probe_allowance(&self) {
        self.probe_allowance.store(0, Ordering::Relaxed);
    }
}

impl Controller for CutTolerantCubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
        if now >= self.next_notify_at {
            self.next_notify_at = now + OUTAGE_POLL_INTERVAL;
            self.monitor.packet_sent.notify(1);
        }
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        let micros = now.saturating_duration_since(sent).as_micros() as u64;
        self.monitor.inverted_min_round_trip.fetch_max(!micros, Ordering::Relaxed);
        self.is_queueing = rtt.get() > 2 * rtt.min() + QUEUEING_DELAY_MIN;
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest_packet_num_acked: Option<u64>,
    ) {
        self.cubic.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        _is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        // What QUIC takes for persistent congestion is usually a cut, so Cubic is told of an ordinary loss.
        let is_persistent_congestion = false;
        self.cubic.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
        self.packet_bytes = u64::from(new_mtu);
    }

    fn window(&self) -> u64 {
        let window_min = if self.is_queueing {
            QUEUEING_WINDOW_PACKETS_MIN * self.packet_bytes
        } else {
            WINDOW_BYTES_MIN.max(WINDOW_PACKETS_MIN * self.packet_bytes)
        };
        let probes = self.monitor.probe_allowance.load(Ordering::Relaxed);
        self.cubic.window().max(window_min) + probes * EXTRA_PACKETS_PER_PROBE * self.packet_bytes
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Every loss is reported as persistent congestion. The first must shrink the window only as an ordinary loss does.
    #[test]
    fn losses_shrink_the_window_to_its_minimum_and_probes_extend_it() {
        let start = Instant::now();
        let mut controller = Arc::new(CutTolerantCubicFactory).build(start, 1200);
        assert_eq!(controller.window(), WINDOW_BYTES_INITIAL);
        let at_second = |n: u32| start + n * Duration::from_secs(1);
        controller.on_congestion_event(at_second(2), at_second(1), true, 1200);
        let after_one_loss = controller.window();
        assert!(after_one_loss < WINDOW_BYTES_INITIAL && after_one_loss > WINDOW_BYTES_INITIAL / 2);
        for n in 2..50 {
            controller.on_congestion_event(at_second(2 * n), at_second(2 * n - 1), true, 1200);
        }
        assert_eq!(controller.window(), WINDOW_BYTES_MIN);
        let wrapper = controller.clone_box().into_any().downcast::<CutTolerantCubic>().unwrap();
        wrapper.monitor.allow_probe();
        assert_eq!(controller.window(), WINDOW_BYTES_MIN + EXTRA_PACKETS_PER_PROBE * 1200);
        wrapper.monitor.reset_probe_allowance();
        assert_eq!(controller.window(), WINDOW_BYTES_MIN);
        controller.on_mtu_update(6_500);
        assert_eq!(controller.window(), WINDOW_PACKETS_MIN * 6_500);
    }
}
