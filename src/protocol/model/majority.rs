//! Counts majorities of voters and of members.
//!
//! A member that has announced a clean shutdown is *resting*. `Tally::is_majority` leaves it out of the total, so that
//! nodes that took part briefly cannot outnumber the members that stay (see `lifecycle::roster::majority`). All other
//! members count as *running*, even if they are down.

/// A changed `--consistency` switches the mode if a majority of all members has it, including the resting ones. A
/// majority of the running members is enough too, but only if it has at least this many members.
pub(crate) const RUNNING_MIN: usize = 3;

/// Returns the size of a majority of `all` members.
pub(crate) fn majority_of(all: usize) -> usize {
    all / 2 + 1
}

/// Counts the members, and those among them that are *chosen*: for example the reachable ones, or those that request a
/// switch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    all: usize,
    chosen: usize,
    /// Like `all` and `chosen`, but excluding resting members.
    running: usize,
    running_chosen: usize,
}

impl Tally {
    /// Counts `members`, and those of them that are resting or chosen.
    pub(crate) fn of<T: Copy>(
        members: impl IntoIterator<Item = T>,
        is_resting: impl Fn(T) -> bool,
        is_chosen: impl Fn(T) -> bool,
    ) -> Self {
        let mut tally = Self::default();
        for member in members {
            let (is_running, is_chosen) = (!is_resting(member), is_chosen(member));
            tally.all += 1;
            tally.chosen += usize::from(is_chosen);
            tally.running += usize::from(is_running);
            tally.running_chosen += usize::from(is_running && is_chosen);
        }
        tally
    }

    /// Returns how many more members must be chosen for a majority of all members, including the resting ones.
    pub(crate) fn missing(self) -> usize {
        majority_of(self.all).saturating_sub(self.chosen)
    }

    /// Whether the chosen members are a majority of the running members. If all members are resting, as after a
    /// simultaneous shutdown, a majority of all members is needed.
    pub(crate) fn is_majority(self) -> bool {
        match self.running {
            0 => self.missing() == 0,
            running => self.running_chosen >= majority_of(running),
        }
    }

    /// Whether the chosen members, which have a changed `--consistency`, are enough to switch the cluster's mode.
    pub(crate) fn can_switch_mode(self) -> bool {
        let is_majority_of_all = self.missing() == 0;
        is_majority_of_all || (self.running_chosen >= RUNNING_MIN && self.is_majority())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts `all` members. `resting` and `chosen` are bit masks with one bit per member.
    fn tally(all: u32, resting: u32, chosen: u32) -> Tally {
        let has_bit = |mask: u32, member: u32| (mask >> member) & 1 == 1;
        Tally::of(0..all, |member| has_bit(resting, member), |member| has_bit(chosen, member))
    }

    #[test]
    fn two_sides_never_both_have_a_majority() {
        for all in 0..7 {
            for (resting, side) in
                (0..1 << all).flat_map(|resting| (0..1 << all).map(move |side| (resting, side)))
            {
                let sides = [side, !side].map(|chosen| tally(all, resting, chosen).is_majority());
                assert_ne!(sides, [true; 2], "{all} members, {resting:b} rest, {side:b}");
            }
        }
    }

    #[test]
    fn resting_members_do_not_count_unless_all_are_resting() {
        assert!(tally(7, 0b111_1000, 0b011).is_majority());
        assert!(!tally(7, 0, 0b011).is_majority());
        assert!(tally(3, 0b111, 0b011).is_majority());
    }

    /// Four of seven members are resting. Two of the other three are a majority of the running members, but too few to
    /// switch. In a cluster of three, two are enough.
    #[test]
    fn a_switch_by_flag_needs_a_majority_of_all_or_three_running_members() {
        assert_eq!(tally(7, 0b111_1000, 0b011).missing(), 2);
        assert!(!tally(7, 0b111_1000, 0b011).can_switch_mode());
        assert!(tally(7, 0b111_1000, 0b111).can_switch_mode());
        assert!(tally(3, 0, 0b011).can_switch_mode());
    }
}
