//! Flow control for transfers: bounds the bytes in flight to one peer, so that votes wait only in a short network
//! queue.
//!
//! QUIC's congestion control fills every queue on the path. Its stream priorities only order the data that has not left
//! the socket, so a vote would still wait behind a large value in those queues. The `Window` therefore limits the bytes
//! in flight by the delay that they cause. Its size is what the link delivers in one and a half round trips plus
//! `QUEUE_TIME`, plus `EXTRA_BYTES_PER_LINK`.
//!
//! A large value is sent in pieces. To measure the delay, the sender attaches a *mark* to some frames: a number that
//! the peer acknowledges. The acknowledgement confirms the bytes that were sent since the previous mark, and the time
//! that it takes shows how long the queue is.
//!
//! A *stripe* is a range of a value that one receiver forwards to the others. Stripes use all of a node's links at
//! once, so their limit is stricter: two short pieces per link, plus the link's bandwidth-delay product.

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

/// A constant that is added to each link's window. If several links pass through one bottleneck, each then keeps the
/// same number of extra bytes in its queue, which makes their rates converge.
const EXTRA_BYTES_PER_LINK: usize = 16 << 10;

/// The window's minimum and initial sizes.
const WINDOW_BYTES_MIN: usize = 32 << 10;
pub(super) const INITIAL_WINDOW_BYTES: usize = 64 << 10;

/// The window's maximum size: twice QUIC's stream window.
const WINDOW_BYTES_MAX: usize = 2 << 20;

/// A piece of a stripe has `STRIPE_PIECE_FIXED_BYTES`, plus what its link delivers in `STRIPE_PIECE_TIME`. Pieces are
/// short because all links of a node carry stripes at once, and because a receiver can forward a piece only when all of
/// it has arrived. The fixed part is the same for slow and fast links, which evens out their rates.
const STRIPE_PIECE_FIXED_BYTES: usize = 3 << 10;
const STRIPE_PIECE_TIME: Duration = Duration::from_millis(6);

/// The inverse of the rate that is assumed for a new link: 2 Mbit/s, as for one of ten links on a 20 Mbit/s uplink.
const INITIAL_SECONDS_PER_BYTE: f32 = 4e-6;

/// The rate, in bytes per second, from which a link's bandwidth-delay product is computed before it has been measured.
const INITIAL_RATE: f32 = 1e6;

/// Below this round trip, the bandwidth-delay product counts as zero. Two pieces in flight then keep the link busy, and
/// more would only delay the pieces of other links.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(1);

/// The longest queueing delay that timers allow for. A longer delay more likely means that the peer was suspended.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The queueing delay that a node's transfers have recently seen, which the protocol adds to its timers.
///
/// The windows cannot always keep that delay at `QUEUE_TIME`: many links on one slow shared medium exceed it even with
/// the smallest windows. Timers that ignored this would flood the medium with retries.
#[derive(Debug, Default)]
pub(super) struct QueueDelay {
    delay: Duration,
    /// When `delay` stops applying.
    expires_at: Time,
    /// When this node last sent or received a piece.
    last_piece_at: Option<Time>,
    /// The shortest time to an acknowledgement, on any link, in the current burst of pieces.
    ///
    /// The first piece of a burst meets no queue, so this time is about one bare round trip. If the network's round
    /// trips have grown, it shows that sooner than the links' estimates do. `update_bandwidth_delay` uses it so as not
    /// to mistake a longer round trip for a queue.
    shortest_ack_time: Option<Duration>,
}

impl QueueDelay {
    /// Records a queueing delay, unless a longer one still applies. The delay is first clamped, so that timers allow
    /// for at least twice `QUEUE_TIME` and at most `DELAY_MAX`.
    pub(super) fn observe(&mut self, now: Time, delay: Duration) {
        let delay = delay.clamp(2 * QUEUE_TIME, DELAY_MAX);
        if delay >= self.current(now) {
            (self.delay, self.expires_at) = (delay, now + DELAY_LIFETIME_FACTOR * delay);
        }
    }

    /// Records that a piece was sent or received. Any piece may fill a queue, so it counts as an observed delay. After
    /// an idle time it also begins a new burst.
    pub(super) fn record_piece(&mut self, now: Time) {
        self.observe(now, QUEUE_TIME);
        if self.last_piece_at.replace(now).is_none_or(|previous| now.since(previous) > IDLE_GAP) {
            self.shortest_ack_time = None;
        }
    }

    /// Records a piece from a peer. Other nodes are then filling the queues too, so even the first piece of our own
    /// burst may have waited. `shortest_ack_time` is set to zero, so that `update_bandwidth_delay` goes by the links'
    /// estimates alone during this burst.
    pub(super) fn record_received_piece(&mut self, now: Time) {
        self.record_piece(now);
        self.shortest_ack_time = Some(Duration::ZERO);
    }

    /// Whether `time` is in the quiet period just after a transfer. That period begins when the queues have drained,
    /// and ends two ticks of `Transfers::tick` after the last piece. A ping that is sent then measures the round trip
    /// without queues, even if the node sends one large value after another.
    pub(super) fn is_between_transfers(&self, time: Time) -> bool {
        self.last_piece_at.is_some_and(|last_piece_at| {
            let (drained_at, idle_at) =
                (last_piece_at + 2 * self.delay, last_piece_at + 2 * super::TICK);
            (drained_at..idle_at).contains(&time)
        })
    }

    /// Whether transfers were using the queues at any time from `now - within` on.
    pub(super) fn was_busy(&self, now: Time, within: Duration) -> bool {
        !self.delay.is_zero() && now < self.expires_at + within
    }

    /// Whether the last measured queueing delay exceeds the longest round trip that the protocol's fixed timeouts allow
    /// for.
    pub(super) fn is_long(&self) -> bool {
        self.delay > ROUND_TRIP_COVERED
    }

    /// Returns the delay that applies at `now`: zero once the last observation has expired.
    pub(super) fn current(&self, now: Time) -> Duration {
        if now < self.expires_at { self.delay } else { Duration::ZERO }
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
    last_mark_id: u64,
    /// The link's smoothed seconds per byte, measured alongside this node's other traffic.
    seconds_per_byte: f32,
    /// The link's bandwidth-delay product, for stripes: the bytes that can be in flight without waiting in any queue.
    /// Each link may send two pieces beyond it. All links thus queue about the same amount, and near and far peers get
    /// equal parts of this node's uplink. `None` until the first stripe.
    bandwidth_delay_bytes: Option<usize>,
}

/// An acknowledgement that was requested, and the number of bytes that it will confirm.
#[derive(Debug)]
struct Mark {
    id: u64,
    bytes: usize,
    sent_at: Time,
    /// The bytes in flight when the mark was sent, including its own.
    in_flight_bytes_at_send: usize,
    /// Whether most of the mark's bytes were sent at once, so that its acknowledgement time shows the link's rate.
    is_rate_sample: bool,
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
            last_mark_id: 0,
            seconds_per_byte: INITIAL_SECONDS_PER_BYTE,
            bandwidth_delay_bytes: None,
        }
    }
}

impl Window {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn in_flight_bytes(&self) -> usize {
        self.marked_bytes
    }

    /// Returns the bytes that the link delivers in `time` at its recent rate.
    pub(super) fn bytes_delivered_in(&self, time: Duration) -> usize {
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
        // The limit is two pieces of `base_bytes`, plus the bandwidth-delay product. Divide that product between two
        // larger pieces instead of using it for a third piece, which would give this link 50 % more than the others.
        let base_bytes = self
            .bytes_delivered_in(STRIPE_PIECE_TIME)
            .saturating_add(STRIPE_PIECE_FIXED_BYTES)
            .min(bytes_max);
        let piece_bytes = (base_bytes + bandwidth_delay_bytes / 2).min(bytes_max);
        let stripe_bytes_in_flight: usize =
            self.marks.iter().filter(|it| it.is_stripe).map(|it| it.bytes).sum();
        // The piece is allowed if at least half of it fits.
        (stripe_bytes_in_flight + piece_bytes / 2 < 2 * base_bytes + bandwidth_delay_bytes)
            .then_some(piece_bytes)
    }

    /// Counts a piece of a stripe, and returns its mark.
    pub(super) fn record_sent_stripe(&mut self, now: Time, bytes: usize) -> u64 {
        let (is_rate_sample, is_stripe) = (bytes >= STRIPE_PIECE_FIXED_BYTES, true);
        self.add_mark(now, bytes, is_rate_sample, is_stripe)
    }

    /// Counts sent bytes. Once `bytes_per_mark` have been sent since the last mark, returns a new mark for the peer to
    /// acknowledge. The count starts over if that takes longer than `IDLE_GAP`.
    pub(super) fn record_sent(
        &mut self,
        now: Time,
        bytes: usize,
        bytes_per_mark: usize,
    ) -> Option<u64> {
        if now.since(self.unmarked_since) > IDLE_GAP {
            (self.unmarked_bytes, self.unmarked_since) = (0, now);
        }
        self.unmarked_bytes += bytes;
        if self.unmarked_bytes < bytes_per_mark {
            return None;
        }
        let bytes_since_last_mark = std::mem::take(&mut self.unmarked_bytes);
        self.unmarked_since = now;
        let (is_rate_sample, is_stripe) = (bytes > bytes_since_last_mark / 2, false);
        Some(self.add_mark(now, bytes_since_last_mark, is_rate_sample, is_stripe))
    }

    fn add_mark(&mut self, now: Time, bytes: usize, is_rate_sample: bool, is_stripe: bool) -> u64 {
        self.marked_bytes += bytes;
        self.last_mark_id += 1;
        self.marks.push_back(Mark {
            id: self.last_mark_id,
            bytes,
            sent_at: now,
            in_flight_bytes_at_send: self.marked_bytes,
            is_rate_sample,
            is_stripe,
        });
        self.last_mark_id
    }

    /// Handles the acknowledgement of a mark, and adapts the window to how long it took. `estimate` has the link's
    /// round trip. Returns the number of bytes that are confirmed, or 0 if the mark is unknown.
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
        let (elapsed, target_ack_time) = (now.since(mark.sent_at), round_trip * 3 / 2 + QUEUE_TIME);
        self.resize(&mark, elapsed, target_ack_time);
        let shortest_ack_time = queue_delay.shortest_ack_time.map_or(elapsed, |it| it.min(elapsed));
        queue_delay.shortest_ack_time = Some(shortest_ack_time);
        self.update_bandwidth_delay(&mark, elapsed, estimate, shortest_ack_time);
        if mark.is_rate_sample {
            // A moving average, in which the new sample weighs a quarter.
            self.seconds_per_byte = (3.0 * self.seconds_per_byte
                + elapsed.as_secs_f32() / mark.in_flight_bytes_at_send as f32)
                / 4.0;
        }
        if elapsed > target_ack_time {
            queue_delay.observe(now, elapsed - round_trip);
        }
        mark.bytes
    }

    /// Adapts the window to a mark that was acknowledged after `elapsed`.
    fn resize(&mut self, mark: &Mark, elapsed: Duration, target_ack_time: Duration) {
        // Find the window with which the acknowledgement would have taken `target_ack_time`. For example, if 100 KB in
        // flight took twice that time, it is 50 KB. The result is capped at twice the bytes that were in flight, and
        // `EXTRA_BYTES_PER_LINK` is added afterwards.
        let target_bytes = (mark.in_flight_bytes_at_send as f32
            * target_ack_time.div_duration_f32(elapsed).min(2.0))
            as usize
            + EXTRA_BYTES_PER_LINK;
        // Grow at once, but shrink only a quarter of the way to the target.
        let bytes = if elapsed <= target_ack_time {
            self.bytes.max(target_bytes)
        } else {
            (3 * self.bytes + target_bytes) / 4
        };
        self.bytes = bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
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
            // The round trip without queues. `shortest_ack_time` also includes the time to transmit a piece, so
            // subtract that.
            let base_round_trip = estimate
                .latest_round_trip()
                .max(shortest_ack_time.saturating_sub(STRIPE_PIECE_TIME));
            let base_round_trip =
                if base_round_trip < NEAR_ROUND_TRIP { Duration::ZERO } else { base_round_trip };
            // The bandwidth-delay product by this sample: the rate at which the bytes in flight were delivered, times
            // that round trip.
            let measured_product = (mark.in_flight_bytes_at_send as f32
                * base_round_trip.div_duration_f32(elapsed).min(1.0))
                as usize;
            // If the piece took clearly longer than the round trip, it met a queue, so the link is full: move a quarter
            // of the way to `measured_product`. Otherwise the link may have more capacity, so allow twice
            // `measured_product`.
            let was_queued =
                elapsed > base_round_trip * 5 / 4 + STRIPE_PIECE_TIME.min(base_round_trip / 2);
            *bandwidth_delay_bytes = if was_queued {
                (3 * *bandwidth_delay_bytes + measured_product) / 4
            } else {
                (2 * measured_product).max(*bandwidth_delay_bytes)
            };
        }
    }

    /// Gives up on the marks that are older than `age`. If there are any, the window shrinks to its minimum.
    pub(super) fn expire_marks(&mut self, now: Time, age: Duration) {
        while let Some(mark) = self.marks.pop_front_if(|mark| now.since(mark.sent_at) >= age) {
            self.marked_bytes -= mark.bytes;
            self.bytes = WINDOW_BYTES_MIN;
        }
    }
}
