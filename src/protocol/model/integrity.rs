//! Which of its own duties a replica performs, given the state of its data.

/// Whether a replica's data is fit to be passed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Integrity {
    #[default]
    Sound,
    /// Part of its journal was lost, so its vector may name cells that it lacks. It resyncs when it meets a member.
    Damaged,
    /// It gives nothing to its peers until it has joined the copy of one.
    Resyncing { is_damaged: bool },
}

/// Work that depends on a replica's [`Integrity`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Duty {
    /// Collecting tombstones, purging expired keys, leading folds and repairing cells.
    Upkeep,
    /// Judging who the members are, and retiring them.
    Membership,
    /// Joining the voters, following the log, and taking part in a switch.
    Consensus,
    /// Being read as a whole: for a snapshot, a backup or the placement table.
    Export,
    /// Claiming to hold all that its vector names: in a delta, a move, a fold, or a replacement of lost voters.
    Vouch,
}

impl Integrity {
    /// Whether the replica does this work now. A damaged replica that is alone must go on, so it only does not vouch.
    pub(crate) fn permits(self, duty: Duty) -> bool {
        match self {
            Self::Sound => true,
            Self::Damaged => duty != Duty::Vouch,
            Self::Resyncing { .. } => false,
        }
    }

    /// Only a join ends a resync, and makes the replica sound.
    pub(crate) fn begin_resync(&mut self) {
        *self = Self::Resyncing { is_damaged: self.is_damaged() };
    }

    pub(crate) fn is_resyncing(self) -> bool {
        matches!(self, Self::Resyncing { .. })
    }

    pub(crate) fn is_damaged(self) -> bool {
        matches!(self, Self::Damaged | Self::Resyncing { is_damaged: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resync_stops_all_duties_and_remembers_damage() {
        let duties = [Duty::Upkeep, Duty::Membership, Duty::Consensus, Duty::Export, Duty::Vouch];
        for (mut integrity, is_damaged) in [(Integrity::Sound, false), (Integrity::Damaged, true)] {
            assert_eq!(
                duties.map(|it| integrity.permits(it)),
                [true, true, true, true, !is_damaged]
            );
            for _ in 0..2 {
                integrity.begin_resync();
                assert_eq!(integrity, Integrity::Resyncing { is_damaged });
                assert_eq!(duties.map(|it| integrity.permits(it)), [false; 5]);
            }
        }
    }
}
