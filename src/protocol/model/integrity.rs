//! Decides which background duties a replica performs, given the integrity of its data.

/// Whether a replica's data is fit to be passed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Integrity {
    /// The replica has no known damage, and is not resyncing.
    #[default]
    Sound,
    /// Part of the replica's journal was lost, so its vector may name cells that it lacks. It resyncs when it meets a
    /// member.
    Damaged,
    /// The replica sends no data to its peers until it has joined a peer's full copy. `is_damaged` says whether it was
    /// `Damaged` before.
    Resyncing { is_damaged: bool },
}

/// Work that depends on a replica's [`Integrity`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Duty {
    /// Collecting tombstones, purging expired keys, leading folds and repairing cells.
    Upkeep,
    /// Maintaining the roster, and retiring members.
    Membership,
    /// Joining the voters, following the log, and taking part in a switch.
    Consensus,
    /// Being read as a whole: for a snapshot, a backup or the placement table.
    Export,
    /// Asserting that the replica holds every cell that its vector names. A delta, a move, a fold and a replacement of
    /// lost voters rely on that.
    Vouch,
}

impl Integrity {
    /// Whether the replica may perform `duty` now. A damaged replica may have no peer from which to get a full copy,
    /// and must keep working without one. So it performs all duties except `Vouch`.
    pub(crate) fn permits(self, duty: Duty) -> bool {
        match self {
            Self::Sound => true,
            Self::Damaged => duty != Duty::Vouch,
            Self::Resyncing { .. } => false,
        }
    }

    /// Starts a resync. The resync ends only when the replica has joined a full copy, which makes it sound.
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
