//! Flow control for transfers: bounds the bytes in flight to one peer, so that votes wait only in a short network
//! queue.
//!
//! QUIC's congestion control fills every queue on the path, and its stream priorities have no effect beyond the socket.
//! This window is based on delay instead: its size is what the link delivers in one and a half round trips plus
//! [`QUEUE_TIME`], plus a fixed share.
//!
//! Large values travel in *pieces*. The sender attaches a *mark*, a number that the peer acknowledges, to some frames.
//! Each mark covers a known number of sent bytes, and the time until its acknowledgement shows how long the queue is.
//!
//! *Stripes*, the ranges of a value that its receivers forward to each other, use all of a node's links at once. They
//! have a stricter limit: two short pieces in flight, plus the bytes that only cover the round trip.

use std::collections::VecDeque;
use std::time::Duration;

use crate::protocol::model::estimate::Estimate;
use crate::protocol::model::slack::ROUND_TRIP_COVERED;
use crate::protocol::model::time::Time;

/// The target queueing delay. It must exceed a busy receiver's pauses, or the link would idle.
pub(super) const QUEUE_TIME: Duration = Duration::from_millis(20);

/// After a pause this long, the queues have drained and a new burst begins.
const IDLE_GAP: Duration = QUEUE_TIME.saturating_mul(5);

/// An observed queueing delay is assumed to last for this many times its own length.
const DELAY_LIFETIME_FACTOR: u32 = 5;

/// The bytes that each link may add to the target queue. Equal shares make the rates of links behind one bottleneck
/// converge.
const SHARE_BYTES: usize = 16 << 10;

/// The window's minimum and initial sizes.
const BYTES_MIN: usize = 32 << 10;
pub(super) const INITIAL_WINDOW_BYTES: usize = 64 << 10;

/// The window's maximum size: twice QUIC's stream window.
const BYTES_MAX: usize = 2 << 20;

/// A piece of a stripe has this many bytes, plus what its link delivers in `PIECE_TIME`. Pieces are short because all
/// links of a node carry stripes at once, and a forwarder can only pass on whole pieces. The fixed share evens out the
/// links' rates.
const PIECE_SHARE_BYTES: usize = 3 << 10;
const PIECE_TIME: Duration = Duration::from_millis(6);

/// The seconds per byte assumed for a new link, which corresponds to a tenth of a 20 Mbit/s port.
const INITIAL_SECONDS_PER_BYTE: f32 = 4e-6;

/// The rate assumed for the bandwidth-delay product of a link's first stripes, in bytes per second.
const INITIAL_RATE: f32 = 1e6;

/// Below this round trip, two pieces in flight keep the link busy. More would only queue ahead of other links' pieces.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(1);

/// The longest queueing delay that timers allow for. A longer delay more likely means that the peer was suspended.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The queueing delay that a node's transfers have recently seen. Many links on one slow shared medium exceed
/// [`QUEUE_TIME`] even with the smallest windows, and timers that ignored this would flood the medium with retries.
#[derive(Debug, Default)]
pub(super) struct QueueDelay {
    delay: Duration,
    /// When `delay` stops applying.
    until: Time,
    /// When this node last sent or received a piece.
    last_piece: Option<Time>,
    /// The shortest acknowledgement time on any link since the node was last idle. The first piece after an idle time
    /// meets no queue. So if even this time is long, the round trips themselves have risen, which the estimates show
    /// only later.
    shortest_ack_time: Option<Duration>,
}

impl QueueDelay {
    /// Records a queueing delay, unless a longer one still applies. Even a short one counts as twice the target.
    pub(super) fn observe(&mut self, now: Time, delay: Duration) {
        let delay = delay.clamp(2 * QUEUE_TIME, DELAY_MAX);
        if delay >= self.current(now) {
            (self.delay, self.until) = (delay, now + DELAY_LIFETIME_FACTOR * delay);
        }
    }

    /// Records that a piece was sent, which may fill a queue.
    pub(super) fn record_piece(&mut self, now: Time) {
        self.observe(now, QUEUE_TIME);
        if self.last_piece.replace(now).is_none_or(|previous| now.since(previous) > IDLE_GAP) {
            self.shortest_ack_time = None;
        }
    }

    /// Records a piece from a peer. Other nodes are then filling the queues too, so a late acknowledgement does not
    /// prove that a round trip has risen.
    pub(super) fn record_received_piece(&mut self, now: Time) {
        self.record_piece(now);
        self.shortest_ack_time = Some(Duration::ZERO);
    }

    /// Whether `time` is shortly after the end of a transfer, but late enough for the queues to have drained.
    pub(super) fn is_between_transfers(&self, time: Time) -> bool {
        self.last_piece.is_some_and(|last_piece| {
            let (drained_at, idle_at) = (last_piece + 2 * self.delay, last_piece + 2 * super::TICK);
            (drained_at..idle_at).contains(&time)
        })
    }

    /// Whether transfers were using the queues within the last `time`.
    pub(super) fn was_busy(&self, now: Time, time: Duration) -> bool {
        !self.delay.is_zero() && now < self.until + time
    }

    /// Whether the last measured queue is so long that the protocol's fixed timeouts do not cover it.
    pub(super) fn is_long(&self) -> bool {
        self.delay > ROUND_TRIP_COVERED
    }

    /// Returns the delay that applies at `now`: zero once the last observation has expired.
    pub(super) fn current(&self, now: Time) -> Duration {
        if now < self.until { self.delay } else { Duration::ZERO }
    }
}

/// Flow control for one link.
#[derive(Debug)]
pub(super) struct Window {
    /// The window's size.
    bytes: usize,
    /// The acknowledgements that were requested, oldest first.
    marks: VecDeque<Mark>,
    /// The total bytes of `marks`, which count as in flight.
    marked_bytes: usize,
    /// The bytes since the last mark, and when the first of them was sent.
    unmarked_bytes: usize,
    unmarked_since: Time,
    last_mark: u64,
    /// The link's smoothed seconds per byte, measured alongside this node's other traffic.
    seconds_per_byte: f32,
    /// The bandwidth-delay product for stripes: the bytes in flight that only cover the round trip. All links queue the
    /// same amount beyond it, so near and far peers get equal shares of this node's network port.
    bandwidth_delay_bytes: Option<usize>,
}

/// A requested acknowledgement, and the bytes that it covers.
#[derive(Debug)]
struct Mark {
    id: u64,
    bytes: usize,
    sent: Time,
    /// The bytes in flight when the mark was sent, including its own.
    in_flight_at_send: usize,
    /// Whether most of the mark's bytes were sent at once, so that its acknowledgement time shows the link's rate.
    is_sample: bool,
    is_stripe: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: INITIAL_WINDOW_BYTES,
            marks: VecDeque::new(),
            marked_bytes: 0,
            unmarked_bytes: 0,
            unmarked_since: Time::START,
            last_mark: 0,
            seconds_per_byte: INITIAL_SECONDS_PER_BYTE,
            bandwidth_delay_bytes: None,
        }
    }
}

impl Window {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn in_flight(&self) -> usize {
        self.marked_bytes
    }

    /// Returns the bytes that the link delivers in `time` at its recent rate.
    pub(super) fn bytes_in(&self, time: Duration) -> usize {
        (time.as_secs_f32() / self.seconds_per_byte) as usize
    }

    /// Returns the size of the next piece of a stripe, up to `bytes_max`, or `None` while two pieces are in flight in
    /// addition to `bandwidth_delay_bytes`.
    pub(super) fn stripe_piece_bytes(
        &mut self,
        round_trip: Duration,
        bytes_max: usize,
    ) -> Option<usize> {
        let bandwidth_delay_bytes = *self
            .bandwidth_delay_bytes
            .get_or_insert((INITIAL_RATE * round_trip.as_secs_f32()) as usize);
        // Grow the pieces before adding more, since a third piece would give this link 50 % more than the others.
        let base_bytes = self.bytes_in(PIECE_TIME).saturating_add(PIECE_SHARE_BYTES).min(bytes_max);
        let piece = (base_bytes + bandwidth_delay_bytes / 2).min(bytes_max);
        let in_flight: usize = self.marks.iter().filter(|it| it.is_stripe).map(|it| it.bytes).sum();
        // The piece is allowed if at least half of it fits.
        (in_flight + piece / 2 < 2 * base_bytes + bandwidth_delay_bytes).then_some(piece)
    }

    /// Counts a piece of a stripe, and returns its mark.
    pub(super) fn send_stripe(&mut self, now: Time, bytes: usize) -> u64 {
        let (is_sample, is_stripe) = (bytes >= PIECE_SHARE_BYTES, true);
        self.add_mark(now, bytes, is_sample, is_stripe)
    }

    /// Counts sent bytes. Returns a mark for the peer to acknowledge once `mark_bytes` were sent in quick succession.
    pub(super) fn send(&mut self, now: Time, bytes: usize, mark_bytes: usize) -> Option<u64> {
        if now.since(self.unmarked_since) > IDLE_GAP {
            (self.unmarked_bytes, self.unmarked_since) = (0, now);
        }
        self.unmarked_bytes += bytes;
        if self.unmarked_bytes < mark_bytes {
            return None;
        }
        let covered_bytes = std::mem::take(&mut self.unmarked_bytes);
        self.unmarked_since = now;
        let (is_sample, is_stripe) = (bytes > covered_bytes / 2, false);
        Some(self.add_mark(now, covered_bytes, is_sample, is_stripe))
    }

    fn add_mark(&mut self, now: Time, bytes: usize, is_sample: bool, is_stripe: bool) -> u64 {
        self.marked_bytes += bytes;
        self.last_mark += 1;
        self.marks.push_back(Mark {
            id: self.last_mark,
            bytes,
            sent: now,
            in_flight_at_send: self.marked_bytes,
            is_sample,
            is_stripe,
        });
        self.last_mark
    }

    /// Handles the acknowledgement of a mark, and adapts the window to how long it took. Returns the bytes that the
    /// mark covered, or 0 if it is unknown.
    pub(super) fn acknowledge(
        &mut self,
        now: Time,
        id: u64,
        estimate: &Estimate,
        queue_delay: &mut QueueDelay,
    ) -> usize {
        let index = self.marks.iter().position(|mark| mark.id == id);
        let Some(mark) = index.and_then(|index| self.marks.remove(index)) else { return 0 };
        self.marked_bytes -= mark.bytes;
        let round_trip = estimate.round_trip().unwrap_or_default();
        let (elapsed, target_delay) = (now.since(mark.sent), round_trip * 3 / 2 + QUEUE_TIME);
        self.resize(&mark, elapsed, target_delay);
        let shortest_ack_time = queue_delay.shortest_ack_time.map_or(elapsed, |it| it.min(elapsed));
        queue_delay.shortest_ack_time = Some(shortest_ack_time);
        self.update_bandwidth_delay(&mark, elapsed, estimate, shortest_ack_time);
        if mark.is_sample {
            // A moving average, in which the new sample weighs a quarter.
            self.seconds_per_byte = (3.0 * self.seconds_per_byte
                + elapsed.as_secs_f32() / mark.in_flight_at_send as f32)
                / 4.0;
        }
        if elapsed > target_delay {
            queue_delay.observe(now, elapsed - round_trip);
        }
        mark.bytes
    }

    /// Adapts the window to a mark that was acknowledged after `elapsed`.
    fn resize(&mut self, mark: &Mark, elapsed: Duration, target_delay: Duration) {
        // Scale the bytes that were in flight to the target delay, at most doubling them.
        let target_bytes = (mark.in_flight_at_send as f32
            * target_delay.div_duration_f32(elapsed).min(2.0)) as usize
            + SHARE_BYTES;
        // Grow at once, but shrink only a quarter of the way to the target.
        let bytes = if elapsed <= target_delay {
            self.bytes.max(target_bytes)
        } else {
            (3 * self.bytes + target_bytes) / 4
        };
        self.bytes = bytes.clamp(BYTES_MIN, BYTES_MAX);
    }

    /// Updates the stripes' bandwidth-delay product, if the mark belongs to a stripe.
    fn update_bandwidth_delay(
        &mut self,
        mark: &Mark,
        elapsed: Duration,
        estimate: &Estimate,
        shortest_ack_time: Duration,
    ) {
        if let Some(bandwidth_delay_bytes) =
            self.bandwidth_delay_bytes.as_mut().filter(|_| mark.is_stripe)
        {
            // The round trip without queues. An acknowledgement also waits for its piece to be transmitted.
            let path_delay =
                estimate.latest_round_trip().max(shortest_ack_time.saturating_sub(PIECE_TIME));
            let path_delay = if path_delay < NEAR_ROUND_TRIP { Duration::ZERO } else { path_delay };
            // The portion of the bytes in flight that covered that round trip.
            let needed = (mark.in_flight_at_send as f32
                * path_delay.div_duration_f32(elapsed).min(1.0)) as usize;
            // If the piece took clearly longer than the round trip, it met a queue: move a quarter of the way to
            // `needed`. Otherwise the link may have more capacity, so allow twice as much.
            let was_queued = elapsed > path_delay * 5 / 4 + PIECE_TIME.min(path_delay / 2);
            *bandwidth_delay_bytes = if was_queued {
                (3 * *bandwidth_delay_bytes + needed) / 4
            } else {
                (2 * needed).max(*bandwidth_delay_bytes)
            };
        }
    }

    /// Gives up on the marks that are older than `age`. If there are any, the window shrinks to its minimum.
    pub(super) fn expire(&mut self, now: Time, age: Duration) {
        while let Some(mark) = self.marks.pop_front_if(|mark| now.since(mark.sent) >= age) {
            self.marked_bytes -= mark.bytes;
            self.bytes = BYTES_MIN;
        }
    }
}
