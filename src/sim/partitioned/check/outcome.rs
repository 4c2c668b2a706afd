//! Checks a partitioned cluster's final data against the acknowledged writes.
//!
//! A `Finding` begins with the name of the checker that failed, such as "kept". `mod.rs` lists these names.

use super::Finding;
use crate::sim::linearizable::{Action, Answer};
use crate::sim::partitioned::clients::{COUNTER, DELETE_ONLY};
use crate::sim::records::{ExcusedWrites, Record, by_key};

/// Whether the write must have taken effect: it was acknowledged, and neither a crash nor an orphan excuses its loss.
fn must_survive(record: &Record, orphans: &ExcusedWrites) -> bool {
    record.is_acknowledged() && !record.is_lost_in_crash && !orphans.explains_absence_of(record)
}

/// Checks the final reads, which begin at `records[first_final_read]`, against the earlier writes. These reads were
/// made after the cluster had converged.
pub(in crate::sim::partitioned) fn check(
    records: &[Record],
    first_final_read: usize,
    orphans: &ExcusedWrites,
) -> Result<(), Finding> {
    let keys = by_key(&records[..first_final_read]);
    // Counters come last, because the failure of any other key is more useful: it names the lost write.
    let mut reads: Vec<_> = records[first_final_read..].iter().collect();
    reads.sort_by_key(|read| read.key().starts_with(COUNTER));
    for read in reads {
        // A cluster at rest must answer every read.
        let Some(shown) = read.read_value() else { return Err(("rest", read.to_string())) };
        let history = keys.get(read.key()).map_or(&[][..], Vec::as_slice);
        if read.key().starts_with(COUNTER) {
            check_counter(read, shown, history, orphans)?
        } else {
            check_register(read, shown, history, orphans)?
        }
    }
    Ok(())
}

/// Checks that a counter includes every increment that must survive, and at most those that may have run. Each
/// increment adds 1.
fn check_counter(
    read: &Record,
    shown: Option<&str>,
    history: &[&Record],
    orphans: &ExcusedWrites,
) -> Result<(), Finding> {
    let increments = || history.iter().filter(|it| it.operation.action != Action::Read);
    let least = increments().filter(|it| must_survive(it, orphans)).count();
    let most = increments().filter(|it| it.is_acknowledged() || it.is_unknown()).count();
    match shown.map_or(Ok(0), str::parse) {
        Ok(sum) if (least..=most).contains(&sum) => Ok(()),
        _ => Err(("counter", format!("{read}, but {least} to {most} increments took effect"))),
    }
}

/// Checks a key that is only set and deleted: the write with the greatest stamp must win.
fn check_register(
    read: &Record,
    shown: Option<&str>,
    history: &[&Record],
    orphans: &ExcusedWrites,
) -> Result<(), Finding> {
    let stamp = |record: &Record| record.written.map(|(stamp, _)| stamp);
    let surviving_writes = || history.iter().filter(|it| must_survive(it, orphans));
    // Nothing sets a `DELETE_ONLY` key again, so it must stay absent after a successful delete.
    let has_deleted = |it: &&&Record| it.operation.answer() == Some(&Answer::Changed(true));
    if read.key().starts_with(DELETE_ONLY)
        && shown.is_some()
        && let Some(delete) = surviving_writes().find(has_deleted)
    {
        return Err(("resurrection", format!("{read}, after {delete}")));
    }
    // `winner` is the write with the greatest stamp among those that must survive. The final value may come from it, or
    // from a write that may or may not survive: one with a greater stamp, one with an unknown outcome, or an orphan.
    let winner = surviving_writes()
        .filter(|record| record.written.is_some())
        .max_by_key(|record| stamp(record));
    let may_win = |record: &Record| {
        record.is_unknown()
            || orphans.explains_absence_of(record)
            || stamp(record).is_some_and(|record_stamp| {
                Some(record_stamp) >= winner.and_then(|winner| stamp(winner))
            })
    };
    let is_rightly_absent = shown.is_none() && winner.is_none();
    if is_rightly_absent
        || history.iter().any(|record| record.stored_value() == Some(shown) && may_win(record))
    {
        return Ok(());
    }
    Err(match winner {
        // The winner is a delete.
        Some(winner) if winner.stored_value() == Some(None) => {
            ("resurrection", format!("{read}, after {winner}"))
        }
        Some(winner) => ("kept", format!("{read}, after {winner}")),
        None => ("kept", format!("{read}, which nobody stored")),
    })
}
