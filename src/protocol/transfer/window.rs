//! Bounds the bytes in flight to one peer, so that a vote finds only a short queue.
//!
//! QUIC's congestion control fills every queue on the path, and its priorities end at the socket. This window follows
//! the delay instead: it is what the link delivers in a round trip and [`QUEUE_TIME`], plus a fixed share.

use std::collections::VecDeque;
use std::time::Duration;

use crate::protocol::model::estimate::Estimate;
use crate::protocol::model::slack::ROUND_TRIP_COVERED;
use crate::protocol::model::time::Time;

/// The queue to aim for. It must outlast a busy receiver's pauses, or the link would idle.
pub(super) const QUEUE_TIME: Duration = Duration::from_millis(20);

/// What each link may add to that queue. Equal shares make links behind one bottleneck converge.
const SHARE_BYTES: usize = 16 << 10;

const BYTES_MIN: usize = 32 << 10;
pub(super) const BYTES_FIRST: usize = 64 << 10;

/// Twice QUIC's stream window.
const BYTES_MAX: usize = 2 << 20;

/// A piece of a stripe has these bytes, and what its link delivers in this time. All links of a node carry stripes at
/// once, and a forwarder can only pass on whole pieces, so they are short. The fixed share evens out the links' rates.
const PIECE_SHARE_BYTES: usize = 3 << 10;
const PIECE_TIME: Duration = Duration::from_millis(6);

/// The seconds per byte that a new link is taken to need: a tenth of a port of 20 Mbit/s.
const PACE_FIRST: f32 = 4e-6;

/// The bytes per second with which a link's first stripes cover its round trip.
const RATE_FIRST: f32 = 1e6;

/// Two pieces in flight cover a round trip below this. More would only queue ahead of other links' pieces.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(1);

/// The longest queue that timers allow for. A longer delay is more likely a peer that was suspended.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The queue that a node's transfers have met lately. Many links on one narrow medium exceed [`QUEUE_TIME`] even with
/// the smallest windows, and timers that ignored this would fill the medium with retries.
#[derive(Debug, Default)]
pub(super) struct QueueDelay {
    delay: Duration,
    until: Time,
    last_piece: Option<Time>,
    /// The quickest acknowledgement on any link since the node was idle. The first met no queue, so a long time shows a
    /// rise of the round trips before the estimates do.
    quickest: Option<Duration>,
}

impl QueueDelay {
    pub(super) fn observe(&mut self, now: Time, delay: Duration) {
        let delay = delay.clamp(2 * QUEUE_TIME, DELAY_MAX);
        if delay >= self.at(now) {
            (self.delay, self.until) = (delay, now + 5 * delay);
        }
    }

    pub(super) fn note_piece(&mut self, now: Time) {
        self.observe(now, QUEUE_TIME);
        if self.last_piece.replace(now).is_none_or(|it| now.since(it) > 5 * QUEUE_TIME) {
            self.quickest = None;
        }
    }

    /// Records a piece from a peer. Others are then sending too, so a late acknowledgement shows no rise of a round trip.
    pub(super) fn note_received_piece(&mut self, now: Time) {
        self.note_piece(now);
        self.quickest = Some(Duration::ZERO);
    }

    /// Whether a transfer had just ended at this time, and left the queues.
    pub(super) fn is_gap(&self, time: Time) -> bool {
        self.last_piece
            .is_some_and(|it| (it + 2 * self.delay..it + 2 * super::TICK).contains(&time))
    }

    /// Whether pieces have moved within this time.
    pub(super) fn was_busy(&self, now: Time, time: Duration) -> bool {
        !self.delay.is_zero() && now < self.until + time
    }

    /// Whether the last measured queue is so long that the protocol's fixed timeouts do not cover it.
    pub(super) fn is_long(&self) -> bool {
        self.delay > ROUND_TRIP_COVERED
    }

    pub(super) fn at(&self, now: Time) -> Duration {
        if now < self.until { self.delay } else { Duration::ZERO }
    }
}

/// Flow control for one link.
#[derive(Debug)]
pub(super) struct Window {
    bytes: usize,
    /// The acknowledgements that were requested, oldest first.
    marks: VecDeque<Mark>,
    marked_bytes: usize,
    /// The bytes since the last mark, and when the first of them was sent.
    unmarked: (usize, Time),
    last_mark: u64,
    /// The smoothed seconds per byte, beside whatever else this node sends.
    pace: f32,
    /// The bytes of stripes in flight that only cover the distance. All links queue the same amount beyond it, so near
    /// and far ones get equal shares of a port.
    travelling: Option<usize>,
}

#[derive(Debug)]
struct Mark {
    id: u64,
    bytes: usize,
    sent: Time,
    /// The bytes in flight when it was sent, its own included.
    behind: usize,
    /// Whether most of its bytes left at once, so that its time shows the link's rate.
    is_sample: bool,
    is_stripe: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: BYTES_FIRST,
            marks: VecDeque::new(),
            marked_bytes: 0,
            unmarked: (0, Time::START),
            last_mark: 0,
            pace: PACE_FIRST,
            travelling: None,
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

    /// What the link has lately delivered in this time.
    pub(super) fn bytes_in(&self, time: Duration) -> usize {
        (time.as_secs_f32() / self.pace) as usize
    }

    /// The size of the next piece of a stripe, up to `bytes_max`. `None` while two are in flight, besides `travelling`.
    pub(super) fn stripe_piece(&mut self, round_trip: Duration, bytes_max: usize) -> Option<usize> {
        let travelling =
            *self.travelling.get_or_insert((RATE_FIRST * round_trip.as_secs_f32()) as usize);
        // Pieces grow before their number does, since a third piece would give a link half as much again as the others.
        let short = self.bytes_in(PIECE_TIME).saturating_add(PIECE_SHARE_BYTES).min(bytes_max);
        let piece = (short + travelling / 2).min(bytes_max);
        let in_flight: usize = self.marks.iter().filter(|it| it.is_stripe).map(|it| it.bytes).sum();
        (in_flight + piece / 2 < 2 * short + travelling).then_some(piece)
    }

    /// Counts a piece of a stripe, and returns its mark.
    pub(super) fn send_stripe(&mut self, now: Time, bytes: usize) -> u64 {
        self.mark(now, bytes, bytes >= PIECE_SHARE_BYTES, true)
    }

    /// Counts sent bytes. Returns a mark for the peer to acknowledge once `mark_bytes` were sent in quick succession.
    pub(super) fn send(&mut self, now: Time, bytes: usize, mark_bytes: usize) -> Option<u64> {
        if now.since(self.unmarked.1) > 5 * QUEUE_TIME {
            self.unmarked = (0, now);
        }
        self.unmarked.0 += bytes;
        if self.unmarked.0 < mark_bytes {
            return None;
        }
        let (all, _) = std::mem::replace(&mut self.unmarked, (0, now));
        Some(self.mark(now, all, bytes > all / 2, false))
    }

    fn mark(&mut self, now: Time, bytes: usize, is_sample: bool, is_stripe: bool) -> u64 {
        self.marked_bytes += bytes;
        self.last_mark += 1;
        self.marks.push_back(Mark {
            id: self.last_mark,
            bytes,
            sent: now,
            behind: self.marked_bytes,
            is_sample,
            is_stripe,
        });
        self.last_mark
    }

    /// Returns the bytes that the mark stood for.
    pub(super) fn acknowledge(
        &mut self,
        now: Time,
        id: u64,
        estimate: &Estimate,
        queue: &mut QueueDelay,
    ) -> usize {
        let at = self.marks.iter().position(|mark| mark.id == id);
        let Some(mark) = at.and_then(|at| self.marks.remove(at)) else { return 0 };
        self.marked_bytes -= mark.bytes;
        let round_trip = estimate.round_trip().unwrap_or_default();
        let (took, goal) = (now.since(mark.sent), round_trip * 3 / 2 + QUEUE_TIME);
        let fitting =
            (mark.behind as f32 * goal.div_duration_f32(took).min(2.0)) as usize + SHARE_BYTES;
        let bytes =
            if took <= goal { self.bytes.max(fitting) } else { (3 * self.bytes + fitting) / 4 };
        self.bytes = bytes.clamp(BYTES_MIN, BYTES_MAX);
        let quickest = *queue.quickest.insert(queue.quickest.map_or(took, |it| it.min(took)));
        if let Some(travelling) = self.travelling.as_mut().filter(|_| mark.is_stripe) {
            let distance = estimate.latest_round_trip().max(quickest.saturating_sub(PIECE_TIME));
            let distance = if distance < NEAR_ROUND_TRIP { Duration::ZERO } else { distance };
            let needed = (mark.behind as f32 * distance.div_duration_f32(took).min(1.0)) as usize;
            let was_queued = took > distance * 5 / 4 + PIECE_TIME.min(distance / 2);
            *travelling = if was_queued {
                (3 * *travelling + needed) / 4
            } else {
                (2 * needed).max(*travelling)
            };
        }
        if mark.is_sample {
            self.pace = (3.0 * self.pace + took.as_secs_f32() / mark.behind as f32) / 4.0;
        }
        if took > goal {
            queue.observe(now, took - round_trip);
        }
        mark.bytes
    }

    /// Gives up the acknowledgements that are older than `age`.
    pub(super) fn expire(&mut self, now: Time, age: Duration) {
        while let Some(mark) = self.marks.pop_front_if(|mark| now.since(mark.sent) >= age) {
            self.marked_bytes -= mark.bytes;
            self.bytes = BYTES_MIN;
        }
    }
}
