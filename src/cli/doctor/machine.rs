//! `doctor`'s checks of the clock, the limit on open files and the kernel's UDP buffers.
//!
//! The clock matters because keys expire by it. The order of writes depends on it only with `--clock hybrid`.

use std::time::{Duration, SystemTime};

use super::{Finding, format_size, program_output};
use crate::system::{self, advice};
use crate::text::time::format_system_time;

/// 2026-01-01 in Unix time. This program was built later, so a clock that shows an earlier time is wrong.
const PLAUSIBLE_TIME_MIN: Duration = Duration::from_secs(1_767_225_600);
/// Enough file descriptors for the peers, a few clients and the data files.
const OPEN_FILES_MIN: u64 = 1024;
/// The socket buffer size that a node requests; see `net/socket.rs`.
const BUFFER_BYTES: u64 = 2 << 20;
/// Linux's default limit on socket buffers. A lower limit causes a warning.
const BUFFER_BYTES_MIN: u64 = 208 << 10;

/// Checks that the clock is plausible and synchronized.
pub(super) fn check_clock() -> Vec<Finding> {
    let now = SystemTime::now();
    let since_epoch = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let shown = format_system_time(now, 0);
    if since_epoch < PLAUSIBLE_TIME_MIN {
        return vec![Finding::warn(
            "clock",
            format!("it shows {shown}, which predates this release; keys would expire wrongly"),
            advice::SET_CLOCK,
        )];
    }
    let synchronized =
        program_output("timedatectl", &["show", "--property=NTPSynchronized", "--value"]);
    vec![match synchronized.as_deref().map(str::trim) {
        Some("no") => Finding::warn(
            "clock",
            format!("it shows {shown} and is not synchronized; keys may expire early or late"),
            advice::SET_CLOCK,
        ),
        Some("yes") => Finding::ok("clock", format!("it shows {shown} and is synchronized")),
        _ => Finding::skipped("clock", format!("it shows {shown}; synchronization status unknown")),
    }]
}

/// Checks the limit on open files.
pub(super) fn check_open_files() -> Finding {
    evaluate_open_files(system::open_files_max())
}

fn evaluate_open_files(limit: Option<u64>) -> Finding {
    match limit {
        Some(limit) if limit < OPEN_FILES_MIN => Finding::warn(
            "open files",
            format!("at most {limit}: each client takes one"),
            format!("`ulimit -n {OPEN_FILES_MIN}` or LimitNOFILE= of the service, or more"),
        ),
        Some(limit) => Finding::ok("open files", format!("at most {limit}")),
        None => Finding::ok("open files", "no limit is known"),
    }
}

/// Checks that the kernel's UDP buffers can hold a burst of packets.
pub(super) fn check_udp_buffers() -> Finding {
    evaluate_buffers(system::granted_buffer_bytes(BUFFER_BYTES as usize).ok().map(|it| it as u64))
}

fn evaluate_buffers(limit: Option<u64>) -> Finding {
    let fix = advice::raise_buffers(BUFFER_BYTES as usize);
    match limit {
        Some(limit) if limit < BUFFER_BYTES_MIN => Finding::warn(
            "udp buffers",
            format!("at most {}: bursts are dropped and retransmitted", format_size(limit)),
            fix,
        ),
        Some(limit) if limit < BUFFER_BYTES => Finding::ok(
            "udp buffers",
            format!("at most {}, enough for a gigabit; for more: {fix}", format_size(limit)),
        ),
        Some(limit) => Finding::ok(
            "udp buffers",
            format!("{}, as much as a node asks for", format_size(limit)),
        ),
        None => Finding::skipped("udp buffers", "the limit is not known"),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Health;
    use super::*;

    #[test]
    fn low_limits_cause_warnings() {
        assert_eq!(evaluate_open_files(Some(256)).health, Health::Warn);
        assert_eq!(evaluate_open_files(Some(1024)).health, Health::Ok);
        assert_eq!(evaluate_open_files(None).health, Health::Ok);
        assert_eq!(evaluate_buffers(Some(100_000)).health, Health::Warn);
        assert_eq!(evaluate_buffers(Some(212_992)).health, Health::Ok);
    }

    #[test]
    fn the_current_time_is_plausible() {
        assert!(check_clock().iter().all(|finding| !finding.what.contains("predates")));
    }
}
