//! Detects when the measuring machine, not the protocol, limits a `compare` run.
//!
//! This file covers three signs: writes are issued late, a thread of this process is nearly always running or waiting
//! for a core, or other processes keep its threads waiting. Only Linux reports the waits. `summary::warnings` applies
//! the limits.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::system::runnable_nanos;

/// The highest acceptable p99 of the *issue lag*, the time by which writes are issued later than planned. A machine
/// that is busy but keeps up overshoots its timers by about a fifth of this.
pub(in crate::lab) const ISSUE_LAG_MS_MAX: f64 = 10.0;

/// Above this utilisation, queueing takes several times as long as the work.
pub(in crate::lab) const BUSY_PERCENT_MAX: f64 = 80.0;

/// The highest acceptable `CpuLoad::queued_percent`. At this value, a thread waits for a core half as long as it runs.
/// On an idle machine it hardly waits at all.
pub(in crate::lab) const QUEUED_PERCENT_MAX: f64 = 33.0;

/// How busy this process was during a run.
pub(in crate::lab) struct CpuLoad {
    /// The share of time in which the busiest thread ran or waited for a core.
    pub(in crate::lab) busy_percent: f64,
    /// The share of that time in which it waited.
    pub(in crate::lab) queued_percent: f64,
}

/// Measures the load of this process since the meter was started.
pub(in crate::lab) struct LoadMeter {
    start: Instant,
    /// For each thread, the nanoseconds that it had run and had waited for a core at the start.
    runnable: BTreeMap<u64, [u64; 2]>,
}

impl LoadMeter {
    pub(in crate::lab) fn start() -> Self {
        Self { start: Instant::now(), runnable: runnable_nanos() }
    }

    /// Returns the load of the busiest thread that has existed since the start, or `None` if the system reports none.
    pub(in crate::lab) fn read(&self) -> Option<CpuLoad> {
        let now = runnable_nanos();
        // A thread's time running or waiting for a core since the start, and the waiting part of it.
        let spent = |(thread, [ran_before, waited_before]): (_, &[u64; 2])| {
            let [ran, waited] = now.get(thread)?;
            let waited = waited.checked_sub(*waited_before)?;
            Some((ran.checked_sub(*ran_before)? + waited, waited))
        };
        let (busy, waited) = self.runnable.iter().filter_map(spent).max()?;
        let percent =
            |part: u64, whole: u64| (100.0 * part as f64 / whole.max(1) as f64).round().min(100.0);
        Some(CpuLoad {
            busy_percent: percent(busy, self.start.elapsed().as_nanos() as u64),
            queued_percent: percent(waited, busy),
        })
    }
}
