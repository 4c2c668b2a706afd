//! Access to a shard's orphans: writes that could not merge by their stamps, and stay hidden until they are applied or
//! dismissed.

use super::Shard;
use crate::protocol::model::stamp::Dot;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::strong::orphans::Orphans;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::orphan::Orphan;
use crate::protocol::wire::record::Append;

impl Shard {
    pub(crate) fn orphan_store(&self) -> &Orphans {
        self.strong.orphans()
    }

    /// The orphans that this member keeps, in the order of their dots.
    pub(crate) fn orphans(&self) -> impl Iterator<Item = &Orphan> {
        self.strong.orphans().iter()
    }

    /// The orphans in dot order, starting at `from`.
    pub(crate) fn orphans_from(&self, from: Dot) -> impl Iterator<Item = &Orphan> {
        self.strong.orphans().iter_from(from)
    }

    /// About how many bytes the orphans take in a snapshot.
    pub(crate) fn orphan_bytes(&self) -> usize {
        self.strong.orphans().bytes()
    }

    /// About how much memory the cells and the orphans take.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.state.memory_bytes()
    }

    /// Writes about `bytes_max` bytes of orphans to a snapshot, starting at `from`. Returns the next dot, or `None` at
    /// the end. Changes between two calls are in the journal, which must be replayed after the snapshot.
    pub(crate) fn export_orphans(
        &self,
        from: Dot,
        bytes_max: usize,
        append: &mut Append,
    ) -> Option<Dot> {
        self.strong.orphans().export(from, bytes_max, append)
    }

    /// Discards the orphans if there are exactly `count`, so that none is dismissed that the operator has not seen.
    /// Returns whether it did.
    pub(crate) fn dismiss_orphans(&mut self, count: usize, output: &mut Output) -> bool {
        let has_seen_all = self.strong.orphans().count() == count;
        if has_seen_all {
            self.run_strong(self.state.now(), StrongInput::DismissOrphans, output);
        }
        output.wake = self.next_wake();
        has_seen_all
    }

    /// Records that these orphans were applied.
    pub(crate) fn mark_orphans_applied(&mut self, dots: &[Dot], output: &mut Output) {
        self.run_strong(self.state.now(), StrongInput::OrphansApplied(dots), output);
        output.wake = self.next_wake();
    }
}
