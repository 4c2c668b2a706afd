//! Keeps the order of a pipeline whose outcomes come later. Each reply keeps its place among the connection's
//! replies, and a command that must not overtake those under way waits until they are answered.
//!
//! - *Logged* tasks of one hold of the shard's lock become one entry of the log, and reads share one question to a
//!   majority. So only reads are under way together, or writes and the reads behind them, all of one hold. A
//!   transaction is under way alone.
//! - *Routed* tasks of one turn are executed in order by each shard, while different shards work at the same time.
//!   Only `EXEC` has to wait, for the versions that `WATCH` reads.

use super::command::{Command, Flags, Verb};
use crate::server::requests::batch::Path;

/// About how many bytes the replies may take that one client waits for at once, judged by those that it had lately: who
/// reads much larger values than before may get sixteen of them, and as many as fitted before, into memory.
const LATER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// About how much memory a reply takes that comes later, beside its own bytes.
const LATER_BYTES_EXTRA: usize = 256;

/// What a command on keys does, as far as its order is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Write,
    Watch,
    Transaction,
}

/// What of a connection is under way.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Gathered {
    /// The kind of the first task, and the [hold of the lock](crate::server::requests::batch::Batch::lock_number) that it came in.
    first: Option<(Kind, u64)>,
    has_watch: bool,
    /// Whether a transaction has selected a database, which it takes back if it aborts.
    has_select: bool,
}

impl Kind {
    #[inline]
    pub(super) fn of(command: &Command) -> Self {
        match command.verb {
            Verb::Exec => Self::Transaction,
            Verb::Watch => Self::Watch,
            _ if command.flags.has(Flags::READONLY) => Self::Read,
            _ => Self::Write,
        }
    }
}

impl Gathered {
    /// What is under way once a task has joined; `None` if it has to wait.
    #[inline]
    pub(super) fn admit(self, kind: Kind, path: Path, hold: u64) -> Option<Self> {
        let may_join = self.first.is_none_or(|(first, since)| match (path, first, kind) {
            (Path::Routed, ..) => !(self.has_select || self.has_watch && kind == Kind::Transaction),
            (Path::Local, ..) | (_, Kind::Transaction, _) | (.., Kind::Transaction) => false,
            (Path::Logged, ..) => since == hold && (kind != Kind::Write || first == Kind::Write),
        });
        let has_watch = self.has_watch || kind == Kind::Watch;
        may_join.then_some(Self { first: self.first.or(Some((kind, hold))), has_watch, ..self })
    }

    pub(super) fn selecting(self, has_select: bool) -> Self {
        Self { has_select, ..self }
    }

    #[inline]
    pub(super) fn is_empty(self) -> bool {
        self.first.is_none()
    }

    /// Whether reads have to keep their place among writes.
    #[inline]
    pub(super) fn is_writing(self) -> bool {
        matches!(self.first, Some((Kind::Write, _)))
    }

    /// Whether the connection's database is not certain yet.
    #[inline]
    pub(super) fn has_select(self) -> bool {
        self.has_select
    }
}

/// How long the replies of a client are that come later, and so how many it may wait for at once: they are all made
/// before it has taken the first.
#[derive(Debug)]
pub(super) struct Ahead {
    /// The longest lately, in bytes.
    longest: usize,
}

impl Default for Ahead {
    /// A new client waits for sixteen.
    fn default() -> Self {
        Self { longest: LATER_BYTES_MAX / 16 }
    }
}

impl Ahead {
    /// Notes the length of a reply.
    pub(super) fn note(&mut self, bytes: usize) {
        self.longest = bytes.max(self.longest - self.longest / 8);
    }

    /// How many replies may be waited for at once.
    pub(super) fn most(&self) -> usize {
        (LATER_BYTES_MAX / self.longest.max(LATER_BYTES_EXTRA)).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who reads large values waits for few at once; who has stopped, for as many as others.
    #[test]
    fn few_large_replies_are_waited_for() {
        let mut ahead = Ahead::default();
        assert_eq!(ahead.most(), 16);
        ahead.note(100 << 20);
        assert_eq!(ahead.most(), 1);
        (0..200).for_each(|_| ahead.note(5));
        assert_eq!(ahead.most(), LATER_BYTES_MAX / LATER_BYTES_EXTRA);
    }

    /// Which of the kinds may follow the first in the same hold.
    fn followers(path: Path, first: Kind) -> [bool; 4] {
        let gathered = Gathered::default().admit(first, path, 0).unwrap();
        [Kind::Read, Kind::Write, Kind::Watch, Kind::Transaction]
            .map(|it| gathered.admit(it, path, 0).is_some())
    }

    #[test]
    fn in_the_log_reads_follow_reads_or_writes_and_a_transaction_goes_alone() {
        assert_eq!(followers(Path::Logged, Kind::Read), [true, false, true, false]);
        assert_eq!(followers(Path::Logged, Kind::Write), [true, true, true, false]);
        assert_eq!(followers(Path::Logged, Kind::Transaction), [false; 4]);
        let writing = Gathered::default().admit(Kind::Write, Path::Logged, 0).unwrap();
        assert_eq!(writing.admit(Kind::Write, Path::Logged, 1), None, "of a later hold");
        assert_eq!(writing.admit(Kind::Read, Path::Local, 0), None, "a stale read");
    }

    #[test]
    fn a_routed_task_waits_only_for_watch_and_select() {
        assert_eq!(followers(Path::Routed, Kind::Transaction), [true; 4]);
        assert_eq!(followers(Path::Routed, Kind::Watch), [true, true, true, false]);
        let selecting =
            Gathered::default().admit(Kind::Transaction, Path::Routed, 0).unwrap().selecting(true);
        assert_eq!(selecting.admit(Kind::Read, Path::Routed, 0), None);
    }
}
