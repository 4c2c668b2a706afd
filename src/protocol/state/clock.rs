//! The clock behind stamps: a Lamport counter, or a hybrid logical clock.
//!
//! A hybrid clock raises the Lamport counter to the physical time before each client write, so that of two
//! concurrent writes the later wins. Stamps keep their format and order, and the counter never decreases.
//! Hence nodes may switch clocks at any restart, and a cluster may mix them.
//!
//! The writer bounds the drift: its physical time stays within `DRIFT_MAX` of the median of the members' clocks.
//! Receivers do not check this bound, because they would have to reject a write that has already been acknowledged.
//!
//! Source: Kulkarni et al. 2014, "Logical Physical Clocks and Consistent Snapshots in Globally Distributed
//! Databases".

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Replicated;
use crate::protocol::model::stamp::Lamport;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::wire::event::Notice;

/// How far a node's physical time may be from the cluster's: far more than NTP leaves on a LAN.
pub(crate) const DRIFT_MAX: Duration = Duration::from_millis(500);

/// How far the counter may be ahead of the physical time before the node warns. It leaves a wide margin, because two
/// clocks may be twice `DRIFT_MAX` apart, and a restart skips about a second of counters.
const COUNTER_AHEAD_MAX: Duration = DRIFT_MAX.saturating_mul(10);

/// The range of hybrid counters. A hybrid counter is the start of this range plus the microseconds since 1970. The
/// range lies above any plain counter, lasts beyond the year 2100, and is exact in a JSON number.
const HYBRID_COUNTERS: Range<u64> = 1 << 52..1 << 53;

/// The greatest physical time in microseconds; the rest of the range is left for counting.
const MICROSECONDS_MAX: u64 = (1 << 52) - (1 << 48);

/// How a node stamps writes in eventual mode.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Clock {
    /// Counts writes: after a partition the busier side wins.
    #[default]
    Lamport,
    /// Also follows physical time: after a partition the later write wins.
    Hybrid,
}

/// Text that names no [`Clock`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a clock: expected lamport or hybrid")]
pub struct ParseClockError(String);

/// The physical part of a hybrid clock.
#[derive(Debug, Default)]
pub(crate) struct HybridClock {
    /// This node's wall-clock time, limited to `DRIFT_MAX` around the cluster's median, and when it was read.
    reading: (WallTime, Time),
    /// Whether this node's wall clock is beyond that limit, so that `reading` differs from it.
    pub(crate) is_skewed: bool,
    /// Whether the counter was last seen far ahead of the physical time.
    is_counter_ahead: bool,
}

impl HybridClock {
    /// Returns the physical time at `now` as a hybrid counter.
    fn counter(&self, now: Time) -> Lamport {
        let (wall, read_at) = self.reading;
        let time = Duration::from_millis(wall.0).saturating_add(now.since(read_at));
        Lamport(HYBRID_COUNTERS.start + time.as_micros().min(MICROSECONDS_MAX.into()) as u64)
    }

    /// Updates the physical time from this node's wall clock and the other members' `clocks`. Returns a warning if this
    /// node's clock has just become skewed, or `counter` has just got far ahead of the physical time.
    fn update(
        &mut self,
        now: Time,
        own_wall: WallTime,
        mut clocks: Vec<WallTime>,
        counter: Lamport,
    ) -> Option<Notice> {
        clocks.push(own_wall);
        clocks.sort_unstable();
        // With an even number of clocks, take the lower median, because a counter that ran ahead cannot go back.
        let median = clocks[(clocks.len() - 1) / 2].0;
        let drift = DRIFT_MAX.as_millis() as u64;
        let bounded = own_wall.0.clamp(median.saturating_sub(drift), median.saturating_add(drift));
        self.reading = (WallTime(bounded), now);
        let counter_lead = Duration::from_micros(counter.0.saturating_sub(self.counter(now).0));
        let was_skewed = std::mem::replace(&mut self.is_skewed, bounded != own_wall.0);
        let was_counter_ahead =
            std::mem::replace(&mut self.is_counter_ahead, counter_lead > COUNTER_AHEAD_MAX);
        let text = if self.is_skewed && !was_skewed {
            let skew = Duration::from_millis(own_wall.0.abs_diff(median));
            format!(
                "this node's clock is {skew:.1?} off the cluster's, which its stamps follow instead"
            )
        } else if self.is_counter_ahead && !was_counter_ahead {
            format!(
                "stamps are {counter_lead:.0?} ahead of the clock and act as Lamport stamps until it catches up"
            )
        } else {
            return None;
        };
        Some(Notice::Warning(format!("{text}; check time synchronization (NTP)")))
    }
}

impl FromStr for Clock {
    type Err = ParseClockError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().to_ascii_lowercase().as_str() {
            "lamport" => Ok(Self::Lamport),
            "hybrid" => Ok(Self::Hybrid),
            _ => Err(ParseClockError(text.to_owned())),
        }
    }
}

impl fmt::Display for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Lamport => "lamport",
            Self::Hybrid => "hybrid",
        })
    }
}

impl Replicated {
    /// The clock that stamps client writes.
    pub(crate) fn clock(&self) -> Clock {
        if self.hybrid.is_some() { Clock::Hybrid } else { Clock::Lamport }
    }

    /// Refreshes the hybrid clock from this node's wall clock and those of other members.
    pub(crate) fn update_hybrid(&mut self, now: Time, others: Vec<WallTime>) {
        let (own_wall, counter) = (self.wall(), self.lamport);
        if let Some(notice) =
            self.hybrid.as_mut().and_then(|hybrid| hybrid.update(now, own_wall, others, counter))
        {
            self.notify(notice);
        }
    }

    /// With a hybrid clock, raises the Lamport counter to the physical time. Call it before a client's request runs.
    pub(crate) fn advance_to_physical_time(&mut self, now: Time) {
        if let Some(hybrid) = &self.hybrid {
            self.raise_lamport(hybrid.counter(now));
        }
    }

    /// Whether a peer's counter is implausibly far ahead of this node's. A hybrid counter never is, because an empty
    /// node or one with a Lamport clock starts far below all hybrid counters, and must still be able to join.
    pub(crate) fn is_runaway(&self, theirs: Lamport) -> bool {
        theirs.0.saturating_sub(self.lamport.0) > self.config.lamport_jump_max
            && !HYBRID_COUNTERS.contains(&theirs.0)
    }

    pub(crate) fn use_clock(&mut self, clock: Clock) {
        self.hybrid = (clock == Clock::Hybrid).then(HybridClock::default);
    }

    /// Whether the hybrid clock follows the cluster's time in place of this node's.
    pub(crate) fn is_clock_skewed(&self) -> bool {
        self.hybrid.as_ref().is_some_and(|it| it.is_skewed)
    }
}
