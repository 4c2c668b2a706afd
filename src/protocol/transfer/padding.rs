//! Measures the rate from a peer by requesting *padding*: frames of filler bytes. Padding respects the link's
//! flow-control window, so votes still get through.
//!
//! The rate is a request's total bytes divided by its total time. Frames wait behind a lost packet and then arrive
//! together, so a rate over a shorter interval could exceed the link's capacity.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::STALL_TIMEOUT;
use super::frame::Frame;
use super::window::Window;
use crate::protocol::model::estimate::Rate;
use crate::protocol::model::time::Time;

/// A padding frame has at most the window's size divided by this, so that several frames are in flight.
const FRAMES_PER_WINDOW: usize = 4;

/// The limits of one padding request. The peer stops sending when it reaches either.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PaddingBudget {
    pub(crate) bytes: usize,
    pub(crate) time: Duration,
}

/// The state of the rate measurements on one link, in both directions.
#[derive(Debug, Default)]
pub(super) struct Padding {
    /// The peer's open request: its number, the bytes left to send, and when to stop.
    peer_request: Option<(u8, usize, Time)>,
    /// The number of this node's last request.
    last_request_number: u8,
    measurement: Option<PaddingMeasurement>,
}

/// A measurement that this node has requested.
#[derive(Debug)]
struct PaddingMeasurement {
    /// The earliest time at which the first byte can arrive.
    began_at: Time,
    /// When the measurement times out, or when its last frame arrived.
    ends_at: Time,
    received_bytes: u64,
}

impl PaddingBudget {
    /// The longest time for which a peer may request padding.
    pub(crate) const TIME_MAX: Duration = Duration::from_secs(3);

    /// Enough to tell a slow link from a fast one.
    pub(crate) const SMALL: Self = Self { bytes: 128 << 10, time: Duration::from_millis(200) };
}

impl Padding {
    /// Starts a measurement in place of any running one, and returns the request to send.
    pub(super) fn start_measurement(
        &mut self,
        now: Time,
        round_trip: Duration,
        budget: PaddingBudget,
    ) -> Frame {
        let (began_at, ends_at) =
            (now + round_trip, now + budget.time + 2 * round_trip + STALL_TIMEOUT);
        self.measurement = Some(PaddingMeasurement { began_at, ends_at, received_bytes: 0 });
        self.last_request_number = self.last_request_number.wrapping_add(1);
        Frame::WantPadding(self.last_request_number, budget)
    }

    pub(super) fn is_measuring(&self) -> bool {
        self.measurement.is_some()
    }

    /// Counts a received padding frame, unless it is late or answers an earlier request.
    pub(super) fn receive(&mut self, now: Time, request: u8, bytes: usize, is_last: bool) {
        if let Some(measurement) = self
            .measurement
            .as_mut()
            .filter(|it| now < it.ends_at && request == self.last_request_number)
        {
            measurement.received_bytes += bytes as u64;
            measurement.ends_at =
                if is_last { now } else { measurement.ends_at.max(now + STALL_TIMEOUT) };
        }
    }

    /// Ends the measurement if it is complete or overdue, and returns its rate.
    pub(super) fn take_rate(&mut self, now: Time) -> Option<Rate> {
        let measurement = self.measurement.take_if(|measurement| measurement.ends_at <= now)?;
        Some(Rate::of(
            measurement.received_bytes,
            measurement.ends_at.since(measurement.began_at),
            now,
        ))
    }

    pub(super) fn on_request(&mut self, now: Time, request: u8, budget: PaddingBudget) {
        self.peer_request =
            Some((request, budget.bytes, now + budget.time.min(PaddingBudget::TIME_MAX)));
    }

    /// Returns the next padding frame for the peer's request, if the window has room.
    pub(super) fn next_frame(&mut self, now: Time, window: &mut Window) -> Option<Frame> {
        let (request, remaining_bytes, until) =
            self.peer_request.take_if(|_| window.in_flight_bytes() < window.bytes())?;
        let length = remaining_bytes.min(window.bytes() / FRAMES_PER_WINDOW);
        self.peer_request = (length < remaining_bytes && now < until).then_some((
            request,
            remaining_bytes - length,
            until,
        ));
        // `mark` identifies the frame's position in the window, for the peer's acknowledgement.
        let (mark, is_last) =
            (window.record_sent(now, length, length), self.peer_request.is_none());
        Some(Frame::Padding { request, mark, is_last, bytes: Bytes::from(vec![0; length]) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the Mbit/s measured by the second of two requests. Each frame has 16 kB, and is given as (request
    /// number, arrival time in ms, `is_last`).
    fn measured_mbit(frames: &[(u8, u64, bool)]) -> f32 {
        let (mut padding, at) = (Padding::default(), |ms| Time::START + Duration::from_millis(ms));
        let budget = PaddingBudget { bytes: usize::MAX, time: Duration::from_millis(700) };
        (0..2).for_each(|_| drop(padding.start_measurement(Time::START, Duration::ZERO, budget)));
        for (request, ms, is_last) in frames {
            padding.receive(at(*ms), *request, 16_000, *is_last);
        }
        let bytes_per_second =
            padding.take_rate(at(9_000)).and_then(|it| it.at(at(9_000))).unwrap();
        let mbit_per_byte = 8e-6;
        bytes_per_second * mbit_per_byte
    }

    #[test]
    fn stale_bunched_and_missing_frames_do_not_inflate_the_rate() {
        // 16 kB every 128 ms is 1 Mbit/s.
        let even = Vec::from_iter((1..=9).map(|number| (2, 128 * number, number == 9)));
        let stale = [&[(1, 50, true)], &even[..]].concat();
        let bunched = Vec::from_iter(
            even.iter().map(|&(request, ms, is_last)| (request, u64::max(ms, 400), is_last)),
        );
        for frames in [even, stale, bunched] {
            assert!((0.99..1.01).contains(&measured_mbit(&frames)), "{frames:?}");
        }
        assert!(measured_mbit(&[(2, 50, false)]) < 1.0);
    }
}
