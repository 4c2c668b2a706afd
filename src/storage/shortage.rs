//! Limits the journal during a *shortage*: while the next snapshot does not fit beside the files.
//!
//! Only deletes can end a shortage, so the journal goes on taking them. But their records use up the space that the
//! smaller snapshot will need. So the journal gets an allowance, which grows with what the deletes free.

use super::budget::{Budget, SHARE_MARGINS, SPARE_BYTES};
use super::estimate::Estimate;

/// The sizes at the time when the snapshot ceased to fit.
#[derive(Debug)]
pub(super) struct Shortage {
    budget: Budget,
    estimate: Estimate,
    /// The longest record since then, which may be the write that began the shortage.
    record: i64,
}

impl Shortage {
    pub(super) fn begin(budget: Budget, estimate: Estimate) -> Self {
        Self { budget, estimate, record: 0 }
    }

    /// Returns by how much the files may still grow, when the next record has `record_bytes`. `expected_files` includes
    /// the records that wait for the disk.
    ///
    /// The write that has made the state too large is kept, or nobody could delete it. A voter has it twice. If peers go
    /// on adding data after it, the journal takes nothing more.
    pub(super) fn allowance(
        &mut self,
        (budget, estimate): (Budget, Estimate),
        record_bytes: i64,
        expected_files: i64,
    ) -> i64 {
        self.record = self.record.max(record_bytes);
        let margin = budget.margin();
        if estimate.deletable > self.estimate.deletable + self.record + margin / 8 {
            return 0;
        }
        let (freed, usable) = (self.budget.state - budget.state, budget.total - SPARE_BYTES / 2);
        let for_deletes = if expected_files + estimate.flush <= usable {
            // The records of a flush fit, so deleting is sure to end the shortage.
            let own_records = (self.estimate.flush - estimate.flush).max(0);
            SHARE_MARGINS * margin + own_records + freed
        } else {
            // Take only deletes that free far more than they cost, unlike those of small keys. The advance for them is
            // reduced by what the snapshot lacked from the start, or each restart would grant it again.
            let advance = margin / 2 + self.budget.room().min(0);
            advance.max(margin / 16) + freed / 4
        };
        (self.budget.files + for_deletes + 2 * self.record).min(usable) - budget.files
    }
}
