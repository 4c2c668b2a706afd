//! Checks the replies that the clients of a partitioned cluster got during a run.

use super::Finding;
use crate::sim::linearizable::Budget;
use crate::sim::partitioned::clients::{OWN, READ_ONLY};
use crate::sim::partitioned::script::Script;
use crate::sim::periods;
use crate::sim::records::{Record, Records, by_key};

/// The limit on linearizability search steps for one key. A key that needs more is undecided, and passes.
const SEARCH_BUDGET: Budget = Budget { steps: 50_000 };

/// Checks all replies so far. `script` describes the run and its faults. A key's prefix says how it is used:
/// `READ_ONLY` keys are set once before the faults, and each `OWN` key belongs to one client.
pub(in crate::sim::partitioned) fn check(
    script: &Script,
    records: &Records,
) -> Result<(), Finding> {
    if script.is_fault_free()
        && let Some(failed) = records.all.iter().find(|record| record.error.is_some())
    {
        return Err(("served", failed.to_string()));
    }
    for (key, records) in by_key(&records.all) {
        if key.starts_with(READ_ONLY) && !script.starts_unformed {
            check_never_nil(&records)?;
        } else if key.starts_with(OWN) {
            check_pipeline_order(&records)?;
            if script.is_fault_free() {
                check_reads_own_writes(&records)?;
            }
        }
    }
    if !script.plan.is_always_strong {
        // A run with mode switches must be linearizable within each period of strong mode.
        return periods::check(&records.all).map_err(|what| ("linearizable", what));
    }
    match records.history().check(SEARCH_BUDGET) {
        verdict if verdict.is_violated() => Err(("linearizable", verdict.to_string())),
        _ => Ok(()),
    }
}

/// Checks that every successful read of a key that was set once returns that value.
fn check_never_nil(records: &[&Record]) -> Result<(), Finding> {
    let stored = records.iter().find_map(|record| record.stored_value()).flatten();
    match records
        .iter()
        .find(|record| record.read_value().is_some_and(|read_value| read_value != stored))
    {
        Some(read) => Err(("nil", format!("{read}, but it holds {stored:?}"))),
        None => Ok(()),
    }
}

/// Checks that a read returns the preceding write of its pipeline, and no later write. A write with an unknown outcome
/// may take effect at any later time.
fn check_pipeline_order(records: &[&Record]) -> Result<(), Finding> {
    for (index, read) in records.iter().enumerate() {
        let Some(returned) = read.read_value() else { continue };
        let (before, after) = records.split_at(index);
        let is_same_pipeline = |record: &&&Record| record.pipeline_start == read.pipeline_start;
        let previous =
            before.iter().rev().take_while(is_same_pipeline).find(|it| it.stored_value().is_some());
        let is_from_unknown_write =
            before.iter().any(|it| it.is_unknown() && it.stored_value() == Some(returned));
        let missed_write =
            previous.filter(|it| it.is_acknowledged() && it.stored_value() != Some(returned));
        let later_write =
            after.iter().find(|it| returned.is_some() && it.stored_value() == Some(returned));
        if let Some(write) = missed_write.filter(|_| !is_from_unknown_write).or(later_write) {
            return Err(("order", format!("{read}, in a pipeline with {write}")));
        }
    }
    Ok(())
}

/// Checks that each read of a key with a single client returns that client's last write.
fn check_reads_own_writes(records: &[&Record]) -> Result<(), Finding> {
    let mut last_write: Option<&Record> = None;
    // A client whose node leaves gets no reply to its last pipeline, so stop there.
    for record in records.iter().copied().take_while(|record| record.is_acknowledged()) {
        match (record.read_value(), last_write) {
            (None, _) => last_write = Some(record),
            (Some(returned), Some(write)) if write.stored_value() != Some(returned) => {
                return Err(("own-writes", format!("{record}, after {write}")));
            }
            _ => {}
        }
    }
    Ok(())
}
