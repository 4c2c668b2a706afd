//! The failure detector's *local clock*, which advances only while the node runs.
//!
//! A process that was stopped or starved of processor time wakes to find that every deadline has passed, and would
//! suspect all its peers. So between two calls this clock advances by at most the intended sleep, plus a small
//! tolerance. A node that woke late first processes the messages that arrived meanwhile ([`GRACE`]), and then uses
//! longer timeouts for a while ([`Clock::timeout_factor`]). This is the local health multiplier of Lifeguard (Dadgar,
//! Phillips, Currey 2018, section 4.A), here called *strain*.
//!
//! In a large cluster that shows signs of overload, the clock also runs slower for a while, which lengthens all
//! timeouts and spaces out the pings.

use std::time::Duration;

use crate::protocol::model::time::Time;

/// How late a wake-up may be without counting as starvation. Timers on a busy machine are a few milliseconds late, and
/// a starved node far more.
const LATENESS_MAX: Duration = Duration::from_millis(100);
/// How long a node that woke late processes incoming messages before it checks its deadlines.
const GRACE: Duration = Duration::from_millis(100);
/// The maximum strain, as in Lifeguard. Each point of strain extends a timeout by its normal length.
const STRAIN_MAX: u32 = 7;
/// The unit of time for strain. A late wake-up adds one point of strain, and one more for each whole unit by which it
/// is late. Each unit of time without a late wake-up removes one point.
const STRAIN_UNIT: Duration = Duration::from_secs(1);

/// With more links than this, the clock runs slower while there are signs of overload. Every node pings every suspect,
/// so in a large cluster the traffic from a few false suspicions causes further ones.
const FULL_SPEED_LINKS_MAX: usize = 50;
/// This many peers that are silent at once are a sign of overload, as is any strain.
const OVERLOAD_SILENT_PEERS: usize = 4;
/// How many times slower the clock runs during overload.
const SLOWDOWN: u32 = 8;
/// How long the slowdown lasts after the last sign of overload, in real time.
const SLOWDOWN_TIME: Duration = Duration::from_secs(10);

/// Converts real time into local time: the time during which this node ran.
#[derive(Debug, Default)]
pub(super) struct Clock {
    /// The end of the slowdown, in real time.
    slow_until: Time,
    /// The real time at the last `advance`.
    real: Time,
    /// The local time at that moment.
    local: Time,
    /// The requested wake-up, in real time.
    wake_at: Option<Time>,
    /// No deadline is checked before this local time.
    grace_until: Time,
    /// Whether the detector has checked its deadlines since the last grace period began.
    has_checked: bool,
    strain: u32,
    /// The local time of the last late wake-up, or of the last time that `strain` was due to fall.
    strain_changed_at: Time,
    late_wake_count: u64,
}

impl Clock {
    pub(super) fn new(now: Time) -> Self {
        Self { real: now, has_checked: true, ..Self::default() }
    }

    /// Advances to the real time `now`, and returns the local time.
    pub(super) fn advance(&mut self, now: Time) -> Time {
        let elapsed = now.since(self.real);
        let intended_sleep = self.wake_at.map_or(elapsed, |wake| wake.since(self.real));
        let lateness = elapsed.saturating_sub(intended_sleep);
        self.local = self.local + elapsed.min(intended_sleep + LATENESS_MAX) / self.slowdown();
        self.real = self.real.max(now);
        if lateness > LATENESS_MAX {
            self.late_wake_count += 1;
            let points = lateness.as_millis() / STRAIN_UNIT.as_millis() + 1;
            let points = u32::try_from(points).unwrap_or(STRAIN_MAX);
            self.strain = self.strain.saturating_add(points).min(STRAIN_MAX);
            self.strain_changed_at = self.local;
            // Never grant two grace periods in a row, or a node that is always late would never check its deadlines.
            if std::mem::take(&mut self.has_checked) {
                self.grace_until = self.local + GRACE;
            }
        } else if self.local.since(self.strain_changed_at) >= STRAIN_UNIT {
            self.strain = self.strain.saturating_sub(1);
            self.strain_changed_at = self.local;
        }
        self.local
    }

    /// Returns how many times slower than real time the clock runs.
    pub(super) fn slowdown(&self) -> u32 {
        if self.real < self.slow_until { SLOWDOWN } else { 1 }
    }

    /// Checks for overload, given the numbers of linked peers and of silent peers that are being pinged.
    pub(super) fn check_overload(&mut self, link_count: usize, silent_count: usize) {
        if link_count > FULL_SPEED_LINKS_MAX
            && (self.strain > 0 || silent_count >= OVERLOAD_SILENT_PEERS)
        {
            self.slow_until = self.real + SLOWDOWN_TIME;
        }
    }

    /// Whether deadlines may be checked now. If so, records that they were.
    pub(super) fn may_check(&mut self) -> bool {
        let may_check = self.local >= self.grace_until;
        self.has_checked |= may_check;
        may_check
    }

    /// Converts the deadline `due` from local time to real time, and records the result as the requested wake-up. A
    /// deadline within a grace period moves to its end.
    pub(super) fn schedule_wake(&mut self, due: Option<Time>) -> Option<Time> {
        self.wake_at = due
            .map(|due| self.real + due.max(self.grace_until).since(self.local) * self.slowdown());
        self.wake_at
    }

    /// Returns the factor by which timeouts are extended: 1 unless the node was late recently.
    pub(super) fn timeout_factor(&self) -> u32 {
        1 + self.strain
    }

    /// Returns the number of late wake-ups.
    pub(super) fn late_wakes(&self) -> u64 {
        self.late_wake_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_large_cluster_with_many_suspects_waits_longer() {
        for (links, silent, slowdown) in [(50, 9, 1), (99, 1, 1), (99, 4, 8)] {
            let mut clock = Clock::new(Time::START);
            clock.check_overload(links, silent);
            let wake = clock.schedule_wake(Some(Time::START + SECOND)).unwrap();
            assert_eq!(wake, Time::START + slowdown * SECOND);
            assert_eq!((clock.advance(wake), clock.late_wakes()), (Time::START + SECOND, 0));
        }
    }

    fn at(millis: u64) -> Time {
        Time::START + Duration::from_millis(millis)
    }

    #[test]
    fn clock_follows_real_time_while_wakes_are_punctual() {
        let mut clock = Clock::new(at(5_000));
        assert_eq!(clock.schedule_wake(Some(Time::START + SECOND)), Some(at(6_000)));
        assert_eq!(clock.advance(at(5_400)), at(400), "an input arrives before the wake-up");
        clock.schedule_wake(Some(Time::START + SECOND));
        assert_eq!(clock.advance(at(6_050)), at(1_050), "a little late is on time");
        assert!(clock.may_check());
        assert_eq!((clock.timeout_factor(), clock.late_wakes()), (1, 0));
    }

    #[test]
    fn stopped_node_discounts_the_pause_and_delays_its_checks() {
        let mut clock = Clock::new(at(0));
        clock.schedule_wake(Some(at(500)));
        assert_eq!(clock.advance(at(10_000)), at(600), "the scheduled time plus the tolerance");
        assert!(!clock.may_check(), "queued messages are handled before any check");
        assert_eq!(clock.schedule_wake(Some(at(500))), Some(at(10_100)));
        assert_eq!(clock.timeout_factor(), 8);
        assert_eq!(clock.advance(at(10_100)), at(700));
        assert!(clock.may_check());
    }

    #[test]
    fn always_late_node_checks_every_second_wake_and_recovers() {
        let mut clock = Clock::new(at(0));
        let mut real = at(0);
        let mut may_check = Vec::new();
        for _ in 0..4 {
            real = clock.schedule_wake(Some(at(0))).unwrap() + SECOND;
            clock.advance(real);
            may_check.push(clock.may_check());
        }
        assert_eq!(may_check, [false, true, false, true]);
        for _ in 0..10 {
            real = real + SECOND;
            clock.schedule_wake(None);
            clock.advance(real);
        }
        assert_eq!(clock.timeout_factor(), 1);
    }
}
