//! Measures the rate from a peer by asking it for padding. That obeys the link's window, so votes still pass. Level 28.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::frame::Frame;
use super::window::Window;
use crate::protocol::model::estimate::Rate;
use crate::protocol::model::time::Time;

/// How long the last frame may take, besides two round trips.
const PATIENCE: Duration = Duration::from_millis(200);

/// Padding ends with whichever is used up first.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Budget {
    pub(crate) bytes: usize,
    pub(crate) time: Duration,
}

/// Both directions of one link.
#[derive(Debug, Default)]
pub(super) struct Padding {
    /// The bytes to send, and until when.
    owed: Option<(usize, Time)>,
    awaited: Option<Awaited>,
}

#[derive(Debug)]
struct Awaited {
    /// When the first byte can be here, and when the wait ends.
    began: Time,
    deadline: Time,
    bytes: u64,
    last: Time,
    /// The time and the bytes after the first quarter, which a burst or a growing window distorts.
    steady: Option<(Time, u64)>,
}

impl Budget {
    /// The longest that a peer may ask for.
    pub(crate) const TIME_MAX: Duration = Duration::from_secs(3);

    /// Enough to tell a slow link from a fast one.
    pub(crate) const SMALL: Self = Self { bytes: 128 << 10, time: Duration::from_millis(200) };
}

impl Padding {
    pub(super) fn ask(&mut self, now: Time, round_trip: Duration, budget: Budget) -> Frame {
        let (began, deadline) = (now + round_trip, now + budget.time + 2 * round_trip + PATIENCE);
        self.awaited = Some(Awaited { began, deadline, bytes: 0, last: now, steady: None });
        Frame::WantPadding(budget)
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.awaited.is_some()
    }

    pub(super) fn receive(&mut self, now: Time, bytes: usize, is_last: bool) {
        let Some(it) = self.awaited.as_mut().filter(|it| now < it.deadline) else { return };
        (it.bytes, it.last) = (it.bytes + bytes as u64, now);
        if now.since(it.began) >= it.deadline.since(it.began) / 4 {
            it.steady.get_or_insert((now, it.bytes));
        }
        it.deadline = if is_last { now } else { it.deadline };
    }

    /// Ends a measurement that is complete or overdue.
    pub(super) fn take_rate(&mut self, now: Time) -> Option<Rate> {
        let it = self.awaited.take_if(|it| it.deadline <= now)?;
        let is_most = |(at, _): &(Time, u64)| it.last.since(*at) > at.since(it.began);
        let (since, before) = it.steady.filter(is_most).unwrap_or((it.began, 0));
        Some(Rate::of(it.bytes - before, it.last.since(since), now))
    }

    pub(super) fn owe(&mut self, now: Time, budget: Budget) {
        self.owed = Some((budget.bytes, now + budget.time.min(Budget::TIME_MAX)));
    }

    pub(super) fn next_frame(&mut self, now: Time, window: &mut Window) -> Option<Frame> {
        let (rest, until) = self.owed.take_if(|_| window.in_flight() < window.bytes())?;
        let length = rest.min(window.bytes() / 4);
        self.owed = (length < rest && now < until).then_some((rest - length, until));
        let (mark, is_last) = (window.send(now, length, length), self.owed.is_none());
        Some(Frame::Padding { mark, is_last, bytes: Bytes::from(vec![0; length]) })
    }
}
