//! Reads a key's TTL at the source and writes it at the target.
//!
//! A TTL from a server is copied as a duration, so the servers' clocks need not agree. A TTL from a backup keeps its
//! absolute expiry time.

use std::time::{Duration, Instant};

use redis::Cmd;

use super::connection::command;
use crate::protocol::model::time::WallTime;

/// The reply of `PTTL` for a missing key, and of `HPTTL` for a missing field.
pub(super) const NO_SUCH_KEY: i64 = -2;

/// The fixed time at which a backup is read, on the local clock and on the target's.
#[derive(Clone, Copy)]
pub(super) struct BackupTime {
    pub(super) instant: Instant,
    pub(super) wall: WallTime,
}

/// A key's time to live.
#[derive(Clone, Copy)]
pub(super) enum Ttl {
    /// The key never expires.
    None,
    Until(Instant),
    /// The key does not exist.
    Gone,
}

/// A TTL to write, in milliseconds.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    /// A duration.
    After(u128),
    /// A Unix time.
    At(u128),
}

impl Ttl {
    /// Reads a `PTTL` reply that was requested at `requested_at`.
    pub(super) fn new(reply: i64, requested_at: Instant) -> Self {
        match u64::try_from(reply) {
            Ok(ms) => {
                requested_at.checked_add(Duration::from_millis(ms)).map_or(Self::None, Self::Until)
            }
            Err(_) if reply == NO_SUCH_KEY => Self::Gone,
            Err(_) => Self::None,
        }
    }

    /// The TTL to write now, if any. The outer `None` means that the key is gone.
    pub(super) fn expiry(self, backup_time: Option<BackupTime>) -> Option<Option<Expiry>> {
        match self {
            Self::None => Some(None),
            Self::Until(deadline) => {
                let millis_from = |instant| deadline.saturating_duration_since(instant).as_millis();
                let remaining = millis_from(Instant::now());
                let absolute = |time: BackupTime| {
                    Expiry::At(u128::from(time.wall.0) + millis_from(time.instant))
                };
                (remaining > 0)
                    .then(|| Some(backup_time.map_or(Expiry::After(remaining), absolute)))
            }
            Self::Gone => None,
        }
    }
}

impl Expiry {
    /// Returns the TTL as an option of `SET`.
    pub(super) fn option(self) -> (&'static str, u128) {
        match self {
            Self::After(ms) => ("PX", ms),
            Self::At(ms) => ("PXAT", ms),
        }
    }

    /// Returns the command that sets this TTL on `key`.
    pub(super) fn command(self, key: &[u8]) -> Cmd {
        match self {
            Self::After(ms) => command("PEXPIRE", (key, ms)),
            Self::At(ms) => command("PEXPIREAT", (key, ms)),
        }
    }
}
