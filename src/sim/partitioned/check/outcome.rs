//! Checks what the cluster holds in the end against what was acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use super::Violation;
use crate::protocol::cell;
use crate::protocol::event::Event;
use crate::protocol::id::Origin;
use crate::protocol::stamp::Stamp;
use crate::sim::linearizable::{Action, Answer};
use crate::sim::partitioned::clients::{COUNTER, DOOMED};
use crate::sim::records::{Orphans, Record, by_key};

/// The writes whose stamp no longer decides whether they show.
#[derive(Debug, Default)]
pub(in crate::sim::partitioned) struct Exceptions {
    /// What a resync wrote or deleted again under a new stamp, and the origin of that stamp.
    rewritten: BTreeMap<(cell::Key, Stamp), Origin>,
    redeleted: BTreeSet<cell::Key>,
    pub(in crate::sim::partitioned) orphans: Orphans,
}

impl Exceptions {
    pub(in crate::sim::partitioned) fn note(&mut self, event: &Event) {
        match event {
            Event::Rewritten { of, keys, stamp, .. } => {
                self.rewritten.extend(keys.iter().map(|key| ((key.clone(), *of), stamp.origin)));
            }
            Event::Redeleted { key, .. } => _ = self.redeleted.insert(key.clone()),
            _ => {}
        }
    }

    /// Whether the write must have taken effect.
    fn counts(&self, record: &Record) -> bool {
        record.is_acknowledged() && !record.has_died && !self.is_orphan(record)
    }

    /// Whether the write, or a later one of its origin to its key, is an orphan, perhaps under the stamp of a resync.
    fn is_orphan(&self, record: &Record) -> bool {
        let (key, Some((stamp, _))) = (name(record), record.written) else { return false };
        let mut later = self
            .rewritten
            .range((key.clone(), stamp)..)
            .take_while(|((other, _), _)| *other == key);
        self.orphans.has(record)
            || later
                .any(|((_, of), new)| of.origin == stamp.origin && self.orphans.has_any(&key, *new))
    }
}

/// Checks the reads from `records[last]` on, which were made with the cluster at rest.
pub(in crate::sim::partitioned) fn check(
    records: &[Record],
    last: usize,
    exceptions: &Exceptions,
) -> Result<(), Violation> {
    let keys = by_key(&records[..last]);
    // Counters come last, because the fault of a register names the write that was lost.
    let mut reads: Vec<_> = records[last..].iter().collect();
    reads.sort_by_key(|read| read.key().starts_with(COUNTER));
    for read in reads {
        let Some(shown) = read.shown() else { return Err(("rest", read.to_string())) };
        let history = keys.get(read.key()).map_or(&[][..], Vec::as_slice);
        match read.key().starts_with(COUNTER) {
            true => counter(read, shown, history, exceptions)?,
            false => register(read, shown, history, exceptions)?,
        }
    }
    Ok(())
}

fn counter(
    read: &Record,
    shown: Option<&str>,
    history: &[&Record],
    exceptions: &Exceptions,
) -> Result<(), Violation> {
    let increments = || history.iter().filter(|it| it.operation.action != Action::Read);
    let least = increments().filter(|it| exceptions.counts(it)).count();
    let most = increments().filter(|it| it.is_acknowledged() || it.is_unknown()).count();
    match shown.map_or(Ok(0), str::parse) {
        Ok(sum) if (least..=most).contains(&sum) => Ok(()),
        _ => Err(("counter", format!("{read}, but {least} to {most} increments took effect"))),
    }
}

/// The write with the greatest stamp wins.
fn register(
    read: &Record,
    shown: Option<&str>,
    history: &[&Record],
    exceptions: &Exceptions,
) -> Result<(), Violation> {
    let stamp = |record: &Record| record.written.map(|(stamp, _)| stamp);
    let certain = || history.iter().filter(|it| exceptions.counts(it));
    let has_deleted = |it: &&&Record| it.operation.answer() == Some(&Answer::Changed(true));
    if read.key().starts_with(DOOMED)
        && shown.is_some()
        && let Some(delete) = certain().find(has_deleted)
    {
        return Err(("resurrection", format!("{read}, after {delete}")));
    }
    let winner = certain().filter(|it| it.written.is_some()).max_by_key(|it| stamp(it));
    let may_win = |it: &Record| {
        it.is_unknown()
            || exceptions.is_orphan(it)
            || stamp(it).is_some_and(|own| {
                Some(own) >= winner.and_then(|winner| stamp(winner))
                    || exceptions.rewritten.contains_key(&(name(it), own))
            })
    };
    let may_be_absent = winner.is_none() || exceptions.redeleted.contains(&name(read));
    if shown.is_none() && may_be_absent
        || history.iter().any(|it| it.stores() == Some(shown) && may_win(it))
    {
        return Ok(());
    }
    Err(match winner {
        Some(it) if it.stores() == Some(None) => ("resurrection", format!("{read}, after {it}")),
        Some(it) => ("kept", format!("{read}, after {it}")),
        None => ("kept", format!("{read}, which nobody stored")),
    })
}

fn name(record: &Record) -> cell::Key {
    cell::Key::from(record.operation.key.as_bytes())
}
