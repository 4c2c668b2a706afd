//! Measures command latency on one connection.
//!
//! The commands that a connection executes in one *tick* (iteration) of the event loop are timed together, from the
//! start of the tick until the last reply may be sent. That time includes waits for the disk and the quorum. Timing
//! them together costs only one clock read.

use std::time::Instant;

use super::command::{Command, Flags, Verb};
use crate::server::redis::latency::{CommandClass, CommandLatency};

/// Times the commands of one tick at a time. Ticks that begin during a measurement are not measured.
#[derive(Debug, Default)]
pub(super) struct Stopwatch(Option<Measurement>);

#[derive(Debug)]
struct Measurement {
    began: Instant,
    class: CommandClass,
    /// How many of the connection's barriers must end before the last reply may be sent. Each *barrier* is a wait for a
    /// journal sync or for an outcome (see `outgoing`).
    barriers: usize,
}

impl Stopwatch {
    /// Starts a measurement, unless one is running. `barriers` is the number of barriers that the connection has now.
    pub(super) fn start(&mut self, began: Instant, class: CommandClass, barriers: usize) {
        self.0.get_or_insert(Measurement { began, class, barriers });
    }

    /// Subtracts the barriers that have just ended, which are always the oldest, and records the latency once none is
    /// left.
    pub(super) fn advance(&mut self, ended_barriers: usize, latency: &CommandLatency) {
        let Some(measurement) = &mut self.0 else { return };
        measurement.barriers = measurement.barriers.saturating_sub(ended_barriers);
        if measurement.barriers == 0 {
            latency.observe(measurement.class, measurement.began.elapsed());
            self.0 = None;
        }
    }
}

#[inline]
pub(super) fn class_of(command: &Command) -> CommandClass {
    if command.may_write() || command.verb == Verb::Exec {
        CommandClass::Write
    } else if command.flags.has(Flags::READONLY) {
        CommandClass::Read
    } else {
        CommandClass::Other
    }
}
