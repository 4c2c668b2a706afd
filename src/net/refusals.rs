//! Counts refused connections, and rate-limits the warnings about them so that a host cannot flood the log.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::hello::RefusedReason;

/// The minimum interval between warnings about refusals with the same IP address and reason.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of (address, reason) pairs tracked for that interval. For further pairs, `record` asks for no
/// warning.
const REFUSAL_LOG_ADDRESSES_MAX: usize = 256;

/// The refusals since the node started, by either end of a connection.
#[derive(Default)]
pub(super) struct Refusals {
    counts: BTreeMap<RefusedReason, u64>,
    /// When a refusal was last logged, by address and reason.
    last_logged: HashMap<(IpAddr, RefusedReason), Instant>,
}

impl Refusals {
    pub(super) fn counts(&self) -> BTreeMap<RefusedReason, u64> {
        self.counts.clone()
    }

    /// Counts a refusal without affecting the rate limit.
    pub(super) fn count(&mut self, reason: RefusedReason) {
        *self.counts.entry(reason).or_default() += 1;
    }

    /// Counts a refusal, and returns whether it should be logged as a warning.
    pub(super) fn record(&mut self, address: IpAddr, reason: RefusedReason, now: Instant) -> bool {
        self.count(reason);
        self.last_logged
            .retain(|_, logged_at| now.duration_since(*logged_at) < REFUSAL_LOG_INTERVAL);
        let has_room = self.last_logged.len() < REFUSAL_LOG_ADDRESSES_MAX;
        let is_new = !self.last_logged.contains_key(&(address, reason));
        if is_new && has_room {
            self.last_logged.insert((address, reason), now);
        }
        is_new && has_room
    }
}
