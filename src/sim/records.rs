//! Records the simulated clients' requests on string keys and their replies, for the checkers.
//!
//! `Records` is the history of a run, with one `Record` for each key of each request. `ExcusedWrites` tells which
//! acknowledged writes may be missing from the data, because a replica has set them aside as orphans.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use super::linearizable::{Action, Answer, History, Operation, Outcome};
use super::periods::Periods;
use super::plan::Plan;
use super::requests::ClientReply;
use super::world::World;
use crate::protocol::command::operation;
use crate::protocol::model::cell::Key;
use crate::protocol::model::id::Origin;
use crate::protocol::model::level::LEVEL_LATE_WRITES;
use crate::protocol::model::role;
use crate::protocol::model::stamp::{Dot, Epoch, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::outcome::Token;

/// One request on one key, with its outcome.
#[derive(Debug)]
pub(super) struct Record {
    /// The index in `Records::all` of the first record of the pipeline in which the client sent this request.
    pub(super) pipeline_start: usize,
    /// The request, its times and its outcome, in the form that the linearizability checker takes.
    pub(super) operation: Operation,
    /// The stamp and last dot of the write, if the reply reported one.
    pub(super) written: Option<(Stamp, Dot)>,
    /// The error that the client got.
    pub(super) error: Option<String>,
    /// Whether the write's last copy was lost in a crash or with a disk, in a way that the durability setting allows.
    pub(super) is_lost_in_crash: bool,
    /// In a cluster that switches modes, the period of strong mode that served the request. A period is identified by
    /// the eventual epoch before it (see `periods`). It is `None` if eventual mode may have served the request, and in
    /// a cluster that never switches.
    pub(super) period: Option<Epoch>,
}

/// The history of a run's requests.
#[derive(Debug, Default)]
pub(super) struct Records {
    /// In the order in which the requests were sent.
    pub(super) all: Vec<Record>,
    /// The indexes in `all` of each request that has no reply yet, by its token.
    pending: BTreeMap<Token, Range<usize>>,
    periods: Periods,
}

/// The acknowledged writes that may be missing from the data because of an orphan. These are the orphans themselves,
/// and the writes that an orphan had overwritten before they reached another node.
///
/// For each key and origin, it stores the highest sequence number of such a write. That excuses the origin's earlier
/// writes to the key as well.
#[derive(Debug, Default)]
pub(super) struct ExcusedWrites(BTreeMap<(Key, Origin), u64>);

impl ExcusedWrites {
    /// Collects the orphans of `shards` that excuse a missing write. A write may become an orphan in only three cases.
    /// Any other orphan should have been merged, so the checkers still report its write as missing.
    pub(super) fn from_orphans<'a>(plan: &Plan, shards: impl Iterator<Item = &'a Shard>) -> Self {
        let mut excused = Self::default();
        let all = shards.flat_map(|shard| shard.orphans().map(move |orphan| (shard, orphan)));
        for (shard, orphan) in all {
            // 1. The cluster is below wire level 24. Only from that level on are late writes merged through the log, so
            //    any late write may become an orphan.
            let is_old_level = shard.state().level().get() < LEVEL_LATE_WRITES;
            // 2. The write was made in strong mode. It then becomes an orphan only if its log was lost.
            let is_from_lost_log = orphan.stamp.epoch.is_strong();
            // 3. The write is an increment, and the run limits the backlog's size. If the peers have dropped a member's
            //    backlog, they cannot merge its increments when it returns.
            let is_count_without_backlog =
                plan.backlog_size.is_some() && role::is_count(&orphan.cell);
            let is_justified = is_old_level || is_from_lost_log || is_count_without_backlog;
            if !is_justified {
                continue;
            }
            // `seen` lists the writes that the orphan overwrote. If this replica has never merged one of them, that
            // write is lost with the orphan. A merged write is normally in the version vector. But a fold removes
            // finished origins from the vector, and `is_folded` answers for their writes.
            let is_lost =
                |dot: &Dot| !shard.vector().contains(*dot) && !shard.state().is_folded(*dot);
            for dot in orphan.cell.seen.iter().filter(is_lost).chain([orphan.dot]) {
                let seq_max = excused.0.entry((orphan.cell.key.clone(), dot.origin)).or_default();
                *seq_max = dot.seq.max(*seq_max);
            }
        }
        excused
    }

    /// Whether an orphan explains the absence of this write.
    pub(super) fn explains_absence_of(&self, write: &Record) -> bool {
        write.written.is_some_and(|(_, dot)| {
            let seq_max = self.0.get(&(Key::from(write.key().as_bytes()), dot.origin));
            seq_max.is_some_and(|seq_max| *seq_max >= dot.seq)
        })
    }
}

impl Records {
    /// Records a request, with an unknown outcome until its reply. A read of several keys has one record for each key.
    pub(super) fn on_request(
        &mut self,
        now: Time,
        token: Token,
        client: usize,
        pipeline_start: usize,
        keys: &[String],
        action: &Action,
    ) {
        self.pending.insert(token, self.all.len()..self.all.len() + keys.len());
        for key in keys.iter().cloned() {
            let (action, outcome) = (action.clone(), Outcome::Unknown);
            let operation = Operation { client, key, action, asked: now, outcome };
            self.all.push(Record::new(pipeline_start, operation));
        }
    }

    /// Records a reply. Returns the index of the request's first record, or `None` if the request is not pending.
    ///
    /// # Errors
    /// When the reply is of the wrong type for the request.
    pub(super) fn on_reply(
        &mut self,
        now: Time,
        token: Token,
        reply: &ClientReply,
    ) -> Result<Option<usize>, String> {
        let Some(records) = self.pending.remove(&token) else { return Ok(None) };
        for (key_index, record) in self.all[records.clone()].iter_mut().enumerate() {
            record
                .on_reply(now, key_index, reply)
                .ok_or_else(|| format!("{record} was told {reply}"))?;
        }
        Ok(Some(records.start))
    }

    /// Assigns records to periods of strong mode, in a cluster that switches. Must be called after each step of the
    /// simulation.
    pub(super) fn assign_periods(&mut self, world: &World) {
        if !world.plan.is_always_strong {
            self.periods.observe(world, &mut self.all);
        }
    }

    pub(super) fn history(&self) -> History {
        let mut history = History::default();
        self.all.iter().for_each(|record| history.push(record.operation.clone()));
        history
    }

    /// How many writes were acknowledged.
    pub(super) fn acknowledged_write_count(&self) -> usize {
        self.all.iter().filter(|record| record.written.is_some()).count()
    }
}

pub(super) fn by_key(records: &[Record]) -> BTreeMap<&str, Vec<&Record>> {
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    records.iter().for_each(|record| keys.entry(record.key()).or_default().push(record));
    keys
}

impl Record {
    pub(super) fn new(pipeline_start: usize, operation: Operation) -> Self {
        Self {
            pipeline_start,
            operation,
            written: None,
            error: None,
            is_lost_in_crash: false,
            period: None,
        }
    }

    pub(super) fn key(&self) -> &str {
        &self.operation.key
    }

    pub(super) fn is_acknowledged(&self) -> bool {
        self.operation.answer().is_some()
    }

    /// Whether the request may or may not have taken effect: it has no reply, or the reply was `UNKNOWN`.
    pub(super) fn is_unknown(&self) -> bool {
        self.operation.outcome == Outcome::Unknown
    }

    /// Returns the value of a successful read, where `Some(None)` is nil.
    pub(super) fn read_value(&self) -> Option<Option<&str>> {
        match self.operation.answer()? {
            Answer::Value(value) => Some(value.as_deref()),
            _ => None,
        }
    }

    /// Returns the value that a `SET` stores, or `Some(None)` for a `DEL`.
    pub(super) fn stored_value(&self) -> Option<Option<&str>> {
        match &self.operation.action {
            Action::Write(value) | Action::CompareAndSet { new: value, .. } => Some(Some(value)),
            Action::Delete => Some(None),
            _ => None,
        }
    }

    /// Records the outcome. In a reply for several keys, this record's answer is at `key_index`. Returns `None` if the
    /// reply is of the wrong type for the request.
    fn on_reply(&mut self, at: Time, key_index: usize, reply: &ClientReply) -> Option<()> {
        use operation::Answer::{Array, Bulk, Integer, Nil, Ok};
        let (answer, written) = match reply {
            ClientReply::Answer(Array(all), written) => (all.get(key_index)?, *written),
            ClientReply::Answer(answer, written) => (answer, *written),
            ClientReply::Unexpected(_) => return None,
            ClientReply::Unknown | ClientReply::NeedsStrong | ClientReply::Refused(_) => {
                self.error = Some(reply.to_string());
                if !matches!(reply, ClientReply::Unknown) {
                    self.operation.outcome = Outcome::Refused { at };
                }
                return Some(());
            }
        };
        let answer = match (&self.operation.action, answer) {
            (Action::Read, Bulk(value)) => Answer::Value(Some(text(value))),
            (Action::Read, Nil) => Answer::Value(None),
            (Action::Write(_), Ok) => Answer::Done,
            (Action::Delete, Integer(count)) => Answer::Changed(*count > 0),
            (Action::CompareAndSet { .. }, Ok | Nil) => Answer::Changed(*answer == Ok),
            (Action::Increment(_), Integer(sum)) => Answer::Sum(*sum),
            _ => return None,
        };
        self.written = written;
        self.operation.outcome = Outcome::Answered { at, answer, witness: None };
        Some(())
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key(), self.operation)?;
        if let Some((Stamp { epoch, lamport, .. }, dot)) = self.written {
            write!(f, " (epoch {}, stamp {}, {dot})", epoch.0, lamport.0)?;
        }
        self.error.iter().try_for_each(|error| write!(f, " ({error})"))
    }
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
