//! Wire levels, which let two releases run in one cluster.
//!
//! A level names the messages and log operations that a release understands. A build speaks a range of
//! levels, and each link uses the highest that both ends speak. The cluster's level rises to the lowest
//! maximum among its active members and never falls. `docs/formats.md` has the rules for adding a level.

use serde::{Deserialize, Serialize};

use crate::protocol::model::level::{LEVEL_FIRST, LEVEL_LATE_WRITES, LEVEL_MAX, LEVEL_MIN};

/// An inclusive range of levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Levels {
    pub(crate) min: u8,
    pub(crate) max: u8,
}

impl Levels {
    /// The levels that this build supports.
    pub(crate) const BUILD: Self = Self { min: LEVEL_MIN, max: LEVEL_MAX };

    /// The levels of a simulated node that speaks at most `max`. Below `LEVEL_MIN` it exchanges this build's messages,
    /// but stores its log, epochs and folds by the rules of `max`.
    #[cfg(any(test, feature = "cli"))]
    pub(crate) fn simulated(max: u8) -> Self {
        Self { min: LEVEL_MIN.min(max), max }
    }

    pub(crate) fn contains(self, level: u8) -> bool {
        (self.min..=self.max).contains(&level)
    }

    /// Returns the highest level in both ranges, or `None` if they do not overlap.
    pub(crate) fn agree(self, other: Self) -> Option<u8> {
        Some(self.max.min(other.max)).filter(|level| *level >= self.min.max(other.min))
    }
}

/// The wire levels in a member's roster entry. Fields are encoded by name.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct DeclaredLevels {
    /// The highest level that the member speaks.
    pub(crate) max: u8,
    /// The cluster's level as the member knew it. A reader takes the highest value in any entry as the cluster's level.
    pub(crate) in_use: u8,
}

impl Default for DeclaredLevels {
    fn default() -> Self {
        Self { max: LEVEL_FIRST, in_use: LEVEL_FIRST }
    }
}

/// The cluster's level as one node knows it.
#[derive(Debug)]
pub(crate) struct ClusterLevel {
    /// The levels that this node speaks.
    supported: Levels,
    /// The highest level that the cluster is known to have reached, and at least the lowest that this node speaks.
    in_use: u8,
}

impl ClusterLevel {
    pub(crate) fn new(supported: Levels) -> Self {
        Self { supported, in_use: supported.min }
    }

    pub(crate) fn supported(&self) -> Levels {
        self.supported
    }

    /// Returns the level whose messages and log operations may be used.
    pub(crate) fn get(&self) -> u8 {
        self.in_use
    }

    /// Returns the level to record for a strong epoch or a fold that begins now. Only a simulated level is too low
    /// to be recorded.
    pub(crate) fn recorded(&self) -> Option<u8> {
        Some(self.get()).filter(|level| *level >= LEVEL_LATE_WRITES)
    }

    /// Returns the levels for this node's roster entry.
    pub(crate) fn declared(&self) -> DeclaredLevels {
        DeclaredLevels { max: self.supported.max, in_use: self.in_use }
    }

    /// Raises the cluster's level to `level`. Returns whether it rose.
    pub(crate) fn raise(&mut self, level: u8) -> bool {
        let is_higher = level > self.in_use;
        self.in_use = self.in_use.max(level);
        is_higher
    }

    /// Returns the level to which the cluster can rise, or `None` if it cannot rise. `other_maxima` yields the highest
    /// level of each other member.
    pub(crate) fn next(&self, mut other_maxima: impl Iterator<Item = u8>) -> Option<u8> {
        let if_higher = |level: u8| Some(level).filter(|level| *level > self.in_use);
        other_maxima
            .try_fold(if_higher(self.supported.max)?, |least, max| if_higher(least.min(max)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_agree_on_their_highest_common_level() {
        let ranges = || (20..25).flat_map(|min| (20..25).map(move |max| Levels { min, max }));
        for (a, b) in ranges().flat_map(|a| ranges().map(move |b| (a, b))) {
            let common = (20..25).rfind(|level| a.contains(*level) && b.contains(*level));
            assert_eq!(a.agree(b), common, "{a:?} {b:?}");
        }
    }

    #[test]
    fn the_level_rises_to_the_lowest_maximum_of_the_members_and_never_falls() {
        let mut level = ClusterLevel::new(Levels { min: 21, max: 23 });
        assert_eq!(level.next([23, 21].into_iter()), None);
        assert_eq!(level.next([22, 24].into_iter()), Some(22));
        assert_eq!(level.next([].into_iter()), Some(23));
        assert!(level.raise(22) && !level.raise(21));
        assert_eq!((level.get(), level.next([22].into_iter())), (22, None));
    }

    /// Otherwise an older release would open a directory whose log it cannot read.
    #[test]
    fn a_node_declares_its_lowest_level_in_use_even_if_a_member_speaks_less() {
        let mut level = ClusterLevel::new(Levels::BUILD);
        assert!(!level.raise(LEVEL_FIRST));
        assert_eq!(level.next([LEVEL_FIRST].into_iter()), None);
        assert_eq!((level.get(), level.declared().in_use), (LEVEL_MIN, LEVEL_MIN));
    }
}
