//! Counts majorities of voters and of members.
//!
//! A member that has shut down cleanly is *stopped*, and does not count; see `lifecycle::roster::majority`.

/// The fewest members that can switch the mode with `--consistency` without being a majority of all members.
pub(crate) const STAYING_MIN: usize = 3;

/// Returns the size of a majority of `all` members.
pub(crate) fn majority_of(all: usize) -> usize {
    all / 2 + 1
}

/// The size of a chosen subset of the members, and of the whole membership.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    all: usize,
    chosen: usize,
    /// Like `all` and `chosen`, but excluding stopped members.
    staying: usize,
    staying_chosen: usize,
}

impl Tally {
    pub(crate) fn of<T: Copy>(
        members: impl IntoIterator<Item = T>,
        rests: impl Fn(T) -> bool,
        is_chosen: impl Fn(T) -> bool,
    ) -> Self {
        let mut tally = Self::default();
        for member in members {
            let (stays, is_chosen) = (!rests(member), is_chosen(member));
            tally.all += 1;
            tally.chosen += usize::from(is_chosen);
            tally.staying += usize::from(stays);
            tally.staying_chosen += usize::from(stays && is_chosen);
        }
        tally
    }

    /// Returns how many more members must be chosen for a majority of all members.
    pub(crate) fn missing(self) -> usize {
        majority_of(self.all).saturating_sub(self.chosen)
    }

    /// Whether the chosen members are a majority of those that are not stopped. If all are stopped, as after a
    /// simultaneous shutdown, all count.
    pub(crate) fn is_majority(self) -> bool {
        match self.staying {
            0 => self.missing() == 0,
            staying => self.staying_chosen >= majority_of(staying),
        }
    }

    /// Whether the chosen members, which have a changed `--consistency`, are enough to switch the cluster's mode.
    pub(crate) fn switches_mode(self) -> bool {
        self.missing() == 0 || self.staying_chosen >= STAYING_MIN && self.is_majority()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(all: u32, resting: u32, chosen: u32) -> Tally {
        Tally::of(0..all, |it| resting >> it & 1 == 1, |it| chosen >> it & 1 == 1)
    }

    #[test]
    fn two_sides_never_both_have_a_majority() {
        for all in 0..7 {
            for (resting, side) in
                (0..1 << all).flat_map(|it| (0..1 << all).map(move |side| (it, side)))
            {
                let sides = [side, !side].map(|it| tally(all, resting, it).is_majority());
                assert_ne!(sides, [true; 2], "{all} members, {resting:b} rest, {side:b}");
            }
        }
    }

    #[test]
    fn resting_members_do_not_count_unless_all_rest() {
        assert!(tally(7, 0b111_1000, 0b011).is_majority());
        assert!(!tally(7, 0, 0b011).is_majority());
        assert!(tally(3, 0b111, 0b011).is_majority());
    }

    #[test]
    fn a_flag_needs_most_of_all_members_or_three_that_stay() {
        assert_eq!(tally(7, 0b111_1000, 0b011).missing(), 2);
        assert!(!tally(7, 0b111_1000, 0b011).switches_mode());
        assert!(tally(7, 0b111_1000, 0b111).switches_mode());
        assert!(tally(3, 0, 0b011).switches_mode());
    }
}
