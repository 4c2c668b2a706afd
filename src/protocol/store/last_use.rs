//! A key's last-use time for eviction, in 32 bits.
//!
//! Only one replica sees a read, so it reports the read to its peers (see `usage`). To keep such reports rare, a
//! reported read takes a *lease*: it counts as a use `LEASE_MILLISECONDS` in the future, so that the key's next reads
//! need no report for a while.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

/// When a key was last read or written, as the low 32 bits of a clock in milliseconds. Zero if that is unknown.
#[derive(Default)]
pub(super) struct LastUse(AtomicU32);

impl LastUse {
    /// Returns the milliseconds since the last use, plus `LEASE_MILLISECONDS`. The addition keeps the result from being
    /// negative while the last use lies in the future. So a key that has just got a lease gives 0, and one that was
    /// just written gives `LEASE_MILLISECONDS`. An unknown last use gives `u32::MAX`.
    #[inline]
    pub(super) fn idle_milliseconds(&self, now: u32) -> u32 {
        match self.0.load(Relaxed) {
            0 => u32::MAX,
            last => match now.wrapping_add(LEASE_MILLISECONDS).wrapping_sub(last) {
                // The difference is slightly negative: another thread has stored a later clock reading.
                idle if idle > u32::MAX - AHEAD_MILLISECONDS_MAX => 0,
                idle => idle,
            },
        }
    }

    /// Records a use at `now`, unless a later time is stored already, as during a lease.
    #[inline]
    pub(super) fn touch(&self, now: u32) {
        if self.idle_milliseconds(now) > LEASE_MILLISECONDS {
            self.0.store(now, Relaxed);
        }
    }

    /// Records a use one lease after `now`.
    pub(super) fn start_lease(&self, now: u32) {
        self.0.store(now.wrapping_add(LEASE_MILLISECONDS), Relaxed);
    }
}

/// The length of a lease. For this long, a key whose read was reported seems more recently used than any key that is
/// only written.
pub(crate) const LEASE_MILLISECONDS: u32 = 1_000;

/// How far another thread's clock reading may be ahead. A stored time that seems further ahead is really about 49 days
/// old, after which the 32 bits wrap around.
pub(super) const AHEAD_MILLISECONDS_MAX: u32 = 60_000;
