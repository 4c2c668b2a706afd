//! Tasks: everything that a client can ask of a shard, with the connection's settings.
//!
//! [`Operation`] is a released type and cannot grow, so a [`Task`] wraps it and adds databases, scripts and the
//! commands in [`direct`](super::direct). The rules of [`operation`](super::operation) hold for all of them.
//! A task that is just an operation is encoded as that operation.

use std::borrow::Cow;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::adopt::{self, OrphanedKey};
use super::change::EVICTED;
use super::context::{Context, Effects};
use super::direct::{self, ArgumentList};
use super::flush::{self, Flush};
use super::operation::{
    self, Answer, Argument, BATCH_MAX, Execution, Keys, Mode, Moment, Operation, Refused, Text,
    Version, Why,
};
use super::parse::Flags;
use super::script::Invocation;
use crate::msgpack;
use crate::protocol::model::cell::Cells;
use crate::protocol::model::database::Database;
use crate::protocol::model::id::Origin;
use crate::protocol::model::level::{LEVEL_0_3, LEVEL_0_4, LEVEL_0_7, LEVEL_MAX};
use crate::protocol::store::{Extent, Limit, Reader, Store};

/// Starts an encoded task: MessagePack's `false`, which starts no operation and no restore batch.
const TAG: u8 = 0xc2;

/// A request to a shard.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Task<'a> {
    pub(crate) context: Context,
    pub(crate) step: Step<'a>,
}

/// What a task does. Variant names are part of the log's format.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Step<'a> {
    Operation(#[serde(borrow)] Operation<'a>),
    Command(#[serde(borrow)] ArgumentList<'a>),
    Script(#[serde(borrow)] Invocation<'a>),
    /// `SELECT` inside a transaction.
    Select(Database),
    /// `FLUSHALL ASYNC`, or `FLUSHDB ASYNC` for the selected database.
    Flush {
        is_all: bool,
    },
    /// Deletes keys that such a flush has hidden, by their stored names.
    Sweep(#[serde(borrow)] Vec<Argument<'a>>),
    /// Deletes keys by their stored names, to free memory. With `is_volatile`, one that has lost its TTL meanwhile stays.
    Evict {
        #[serde(borrow)]
        keys: Vec<Argument<'a>>,
        is_volatile: bool,
    },
    /// A transaction. Its steps are no transactions or waits.
    Batch {
        #[serde(borrow)]
        watched: Vec<(Database, Argument<'a>, Version)>,
        steps: Vec<Step<'a>>,
    },
    /// Parks the client at one replica; never enters the log.
    Wait(#[serde(borrow)] Wait<'a>),
    /// Applies orphans, from wire level 22. With `overwrites`, also over newer writes.
    Adopt {
        #[serde(borrow)]
        keys: Vec<OrphanedKey<'a>>,
        overwrites: bool,
    },
}

/// A wait until a blocking command is worth another try. The answer is 1 if it is, and 0 after the lease.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Wait<'a> {
    #[serde(borrow)]
    pub(crate) command: ArgumentList<'a>,
    /// When the client began to wait, in microseconds since 1970; earlier ones are woken first.
    pub(crate) since: u64,
    pub(crate) lease: Duration,
}

/// The result of a task.
#[derive(Debug)]
pub(crate) struct Performed {
    pub(crate) cells: Cells,
    pub(crate) answer: Answer,
    pub(crate) effects: Option<Box<Effects>>,
    /// The work of its scripts, in about the time of one Lua instruction; the same at every replica.
    pub(crate) work: u64,
}

impl<'a> From<Operation<'a>> for Task<'a> {
    fn from(operation: Operation<'a>) -> Self {
        Self { context: Context::default(), step: Step::Operation(operation) }
    }
}

impl<'a> Step<'a> {
    /// Whether `test` holds for this step, or for any step of this transaction.
    #[inline]
    fn any(&self, test: impl Fn(&Self) -> bool) -> bool {
        match self {
            Self::Batch { steps, .. } => steps.iter().any(test),
            step => test(step),
        }
    }

    /// Whether it may change keys.
    #[inline]
    pub(crate) fn is_write(&self) -> bool {
        self.any(|step| match step {
            Self::Operation(operation) => operation.is_write(),
            Self::Command(words) => words.has(Flags::WRITE),
            Self::Script(invocation) => !invocation.is_read_only,
            Self::Flush { .. } | Self::Sweep(_) | Self::Evict { .. } | Self::Adopt { .. } => true,
            Self::Select(_) | Self::Batch { .. } | Self::Wait(_) => false,
        })
    }

    /// Whether it is refused at the memory limit. A script is judged by the first command that it writes with.
    #[inline]
    pub(crate) fn may_grow(&self) -> bool {
        self.any(|step| match step {
            Self::Operation(operation) => operation.may_grow(),
            Self::Command(words) => words.has(Flags::DENYOOM),
            step => matches!(step, Self::Adopt { .. }),
        })
    }

    /// Whether it is refused while disk space is short. A script that writes is, unless it has the flag `allow-oom`:
    /// another replica may take it, so the decision must come before it runs.
    pub(crate) fn needs_space(&self) -> bool {
        self.may_grow()
            || self
                .any(|step| matches!(step, Self::Script(it) if !it.is_read_only && !it.allows_oom))
    }

    pub(crate) fn has_script(&self) -> bool {
        self.any(|step| matches!(step, Self::Script(_)))
    }

    /// Whether its answer may contain the time or an idle time. The log's clock advances only with entries.
    pub(crate) fn reads_clock(&self) -> bool {
        self.any(|step| match step {
            Self::Command(words) => words.reads_clock(),
            step => matches!(step, Self::Script(_)),
        })
    }

    /// Whether its answer may contain the time that a key has left.
    pub(crate) fn reads_ttl(&self) -> bool {
        self.any_operation(|it| matches!(it, Operation::Keys(Keys::TimeToLive { .. })))
    }

    /// Whether it may set or report a relative TTL.
    pub(crate) fn uses_ttl_start(&self) -> bool {
        use operation::{Ends, Expiry};
        self.has_script()
            || self.any_operation(|it| match it {
                Operation::Text(Text::Set { expiry, .. } | Text::GetExpire { expiry, .. }) => {
                    matches!(expiry, Expiry::Ends(Ends::After(_)))
                }
                Operation::Keys(keys) => matches!(
                    keys,
                    Keys::TimeToLive { .. } | Keys::Expire { ends: Ends::After(_), .. }
                ),
                _ => false,
            })
    }

    fn any_operation(&self, test: impl Fn(&Operation<'_>) -> bool) -> bool {
        self.any(|step| match step {
            Self::Operation(Operation::Batch { operations, .. }) => operations.iter().any(&test),
            step => matches!(step, Self::Operation(operation) if test(operation)),
        })
    }

    /// Whether it may read other keys than those that it names.
    #[inline]
    pub(crate) fn needs_store(&self) -> bool {
        match self {
            Self::Operation(operation) => operation.needs_store(),
            Self::Command(words) => words.has(Flags::ANY_KEYS),
            _ => true,
        }
    }

    /// Whether it is about every key of a database, or contains a command that is.
    pub(crate) fn spans_database(&self) -> bool {
        self.any(|step| match step {
            Self::Operation(operation) => {
                operation.needs_store() || *operation == Operation::Keys(Keys::Flush)
            }
            Self::Command(words) => words.is_flush(),
            step => matches!(step, Self::Flush { .. }),
        })
    }

    /// Why eventual mode refuses it as an error text for `what`, if it does.
    #[inline]
    pub(crate) fn refusal(
        &self,
        decides_locally: bool,
        what: impl FnOnce() -> String,
    ) -> Option<String> {
        match self {
            Self::Command(words) if words.has(Flags::STRONG) => Some(direct::needs_strong(&what())),
            _ if decides_locally => None,
            Self::Command(words) => Some(words.needs_order()?.refusal(&what())),
            Self::Operation(operation) => Some(operation.needs_order()?.refusal(&what())),
            Self::Batch { watched, .. } if !watched.is_empty() => {
                Some(Why::Together.refusal(&what()))
            }
            _ => None,
        }
    }

    /// The keys that it names.
    pub(crate) fn keys(&self) -> Vec<Argument<'a>> {
        match self {
            Self::Operation(operation) => operation.keys(),
            Self::Command(command) | Self::Wait(Wait { command, .. }) => command.keys(),
            Self::Script(invocation) => invocation.keys.clone(),
            Self::Select(_) | Self::Flush { .. } => Vec::new(),
            Self::Sweep(keys) | Self::Evict { keys, .. } => keys.clone(),
            Self::Adopt { keys, .. } => keys.iter().map(|it| it.key).collect(),
            Self::Batch { watched, steps } => watched
                .iter()
                .map(|(_, key, _)| *key)
                .chain(steps.iter().flat_map(Self::keys))
                .collect(),
        }
    }

    /// Performs it. A step that fails has changed nothing, unless it is a script.
    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Answer {
        if cx.mode() == Mode::Eventual
            && let Some(text) =
                self.refusal(cx.context.decides_locally, || "this command".to_owned())
        {
            return match self {
                Self::Operation(operation) => {
                    operation.needs_order().map(Refused::NeedsOrder).map(Answer::from)
                }
                _ => None,
            }
            .unwrap_or(Answer::Misread(text.into_bytes()));
        }
        match self {
            Self::Operation(operation) => {
                operation::perform_allowed(cx, operation).unwrap_or_else(Answer::Refused)
            }
            Self::Command(words) => words.perform(cx),
            Self::Script(invocation) => invocation.perform(cx),
            Self::Select(database) => {
                cx.context.database = *database;
                Answer::Ok
            }
            Self::Flush { is_all: true } => Flush::All.begin(cx),
            Self::Flush { is_all: false } => Flush::Only(cx.context.database).begin(cx),
            Self::Sweep(keys) => flush::sweep(cx, keys),
            Self::Evict { keys, is_volatile } => {
                cx.name_events("", EVICTED);
                remove(cx, keys, *is_volatile)
            }
            Self::Batch { watched, steps } => {
                let is_unchanged =
                    |(database, key, version): &(Database, Argument<'_>, Version)| {
                        cx.within(*database, |cx| cx.version(key)) == *version
                    };
                if !watched.iter().all(is_unchanged) {
                    return Answer::NilArray;
                }
                cx.stage();
                let steps = steps.iter().map(|step| {
                    let operation =
                        if let Self::Operation(operation) = step { Some(operation) } else { None };
                    (operation, step.is_write(), move |cx: &mut Execution<'_>| step.perform(cx))
                });
                operation::perform_together(cx, steps).unwrap_or_else(Answer::Refused)
            }
            Self::Wait(_) => Refused::Syntax.into(),
            Self::Adopt { keys, overwrites } => {
                adopt::perform(cx, keys, *overwrites).unwrap_or_else(Answer::Refused)
            }
        }
    }

    fn is_well_formed(&self) -> bool {
        let is_batch = |step: &Self| {
            matches!(step, Self::Batch { .. } | Self::Operation(Operation::Batch { .. }))
        };
        match self {
            Self::Batch { steps, .. } => steps.len() <= BATCH_MAX && !steps.iter().any(is_batch),
            Self::Operation(operation) => operation.is_well_formed(),
            _ => true,
        }
    }
}

impl<'a> Task<'a> {
    /// A task with only as much of `context` as `step` depends on, so that most are encoded as plain operations.
    #[inline]
    pub(crate) fn new(context: Context, step: Step<'a>) -> Self {
        let context = match &step {
            Step::Operation(operation) => Context {
                database: context.database,
                decides_locally: context.decides_locally && operation.needs_order().is_some(),
                ..Context::default()
            },
            _ => context,
        };
        Self { context, step }
    }

    /// What it deletes, if it is `FLUSHALL` or `FLUSHDB`.
    pub(crate) fn flush(&self) -> Option<Flush> {
        match &self.step {
            Step::Operation(Operation::Keys(Keys::Flush)) | Step::Flush { is_all: true } => {
                Some(Flush::All)
            }
            Step::Flush { is_all: false } => Some(Flush::Only(self.context.database)),
            Step::Command(words) if words.is_flush() => Some(Flush::Only(self.context.database)),
            _ => None,
        }
    }

    /// Its first key, for prefetching; `None` unless it is an operation in the default database.
    #[inline]
    pub(crate) fn first_key(&self) -> Option<&'a [u8]> {
        match &self.step {
            _ if self.context.database != Database::DEFAULT => None,
            Step::Operation(Operation::Text(Text::Get(key) | Text::Set { key, .. })) => Some(key.0),
            Step::Operation(operation) => operation.keys().first().map(|key| key.0),
            _ => None,
        }
    }

    /// The stored names of the keys that it names.
    pub(crate) fn stored_keys(&self) -> impl Iterator<Item = Cow<'a, [u8]>> + use<'a> {
        let database = self.context.database;
        self.step.keys().into_iter().map(move |key| database.stored(key.0))
    }

    /// The bytes for a log entry or another node. `is_full`: whether this node is out of memory.
    pub(crate) fn encode(&self, is_full: bool) -> Vec<u8> {
        self.encode_at(self.context.level.unwrap_or_default(), is_full)
    }

    /// The same for a log of this wire level. A plain operation carries no level, unless it depends on it.
    pub(crate) fn encode_at(&self, level: u8, is_full: bool) -> Vec<u8> {
        if let Step::Operation(operation) = &self.step
            && self.context == Context::default()
            && (level < LEVEL_0_4 || !operation.increments())
        {
            return operation.encode();
        }
        let mut bytes = Vec::with_capacity(256);
        bytes.push(TAG);
        let is_copy = self.context.is_copy && level >= LEVEL_0_7;
        let level = Some(level).filter(|level| *level >= LEVEL_0_3);
        let context = Context { is_full, level, is_copy, ..self.context };
        msgpack::append(&mut bytes, &(context, &self.step));
        bytes
    }

    /// Whether an encoded task is refused while disk space is short.
    pub(crate) fn needs_space(bytes: &'a [u8]) -> bool {
        Self::decode(bytes).is_ok_and(|task| task.step.needs_space())
    }

    /// Whether an encoded task is more than a plain operation.
    pub(super) fn is_tagged(bytes: &[u8]) -> bool {
        bytes.first() == Some(&TAG)
    }

    /// The task that `bytes` are, or what is wrong with them.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, operation::DecodeError> {
        let Some(rest) = bytes.strip_prefix(&[TAG]) else {
            return Operation::decode(bytes).map(Self::from);
        };
        let (context, step): (Context, Step<'a>) = msgpack::decode(rest)?;
        if let Some(level) = context.level.filter(|level| *level > LEVEL_MAX) {
            let problem = format!("the task needs wire level {level}");
            Err(rmp_serde::decode::Error::Syntax(problem).into())
        } else if step.is_well_formed() {
            Ok(Self { context, step })
        } else {
            Err(operation::DecodeError::Batch)
        }
    }

    /// Executes it at a replica whose writes have `origin`.
    #[inline]
    pub(crate) fn execute(
        &self,
        store: &Store,
        moment: Moment,
        mode: Mode,
        origin: Origin,
        is_full: bool,
    ) -> Performed {
        let mut cx = Execution::new(store.reader(), Some(store), moment, mode, origin.into());
        cx.context = Context { is_full: is_full || self.context.is_full, ..self.context };
        cx.hint_events();
        self.finish(cx)
    }

    /// Answers it without the shard's lock; `None` if it writes or needs more than the keys that it names.
    #[inline]
    pub(crate) fn read(&self, reader: &Reader, limit: &Limit, moment: Moment) -> Option<Performed> {
        if self.step.is_write() || self.step.needs_store() {
            return None;
        }
        let mut cx = Execution::new(reader, None, moment, Mode::Strong, Origin(0).into());
        cx.context = self.context;
        let extent = || match &self.step {
            Step::Operation(operation) => operation.extent(),
            Step::Command(words) => words.extent(),
            _ => Extent::Whole(0),
        };
        cx.limit = limit.is_on().then(|| (limit, extent()));
        Some(self.finish(cx))
    }

    /// Runs it at `level` or above. Plain operations carry no level, and take that of their epoch.
    pub(crate) fn raise_level(&mut self, level: Option<u8>) {
        self.context.level = self.context.level.max(level);
    }

    /// Answers it from `store`. The caller drops whatever it would write.
    pub(crate) fn look(&self, store: &Store, moment: Moment) -> Performed {
        let mut cx =
            Execution::new(store.reader(), Some(store), moment, Mode::Strong, Origin(0).into());
        // No other replica has to agree.
        cx.context = Context { level: Some(LEVEL_MAX), ..self.context };
        cx.hint_events();
        self.finish(cx)
    }

    #[inline]
    fn finish(&self, mut cx: Execution<'_>) -> Performed {
        let answer = self.step.perform(&mut cx);
        let (effects, work) = (std::mem::take(&mut cx.effects), cx.work);
        let (cells, answer) = cx.finish(answer);
        let counts = effects != Effects::default() && !matches!(answer, Answer::Refused(_));
        Performed { cells, answer, effects: counts.then(|| Box::new(effects)), work }
    }
}

fn remove(cx: &mut Execution<'_>, stored: &[Argument<'_>], is_volatile: bool) -> Answer {
    let mut stored = stored.to_vec();
    stored.sort_unstable();
    stored.dedup();
    let removed = stored.iter().filter(|key| {
        let (database, name) = Database::split(key);
        cx.within(database, |cx| {
            (!is_volatile || cx.look(name, |shown| shown.deadline().is_some())) && cx.delete(name)
        })
    });
    Answer::count(removed.count())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// At level 21 a task has the bytes that 0.2.0 reads. Above, it keeps its level, and a later one is refused.
    #[test]
    fn a_task_carries_its_level() {
        let task = Task::new(Context::default(), Step::Flush { is_all: true });
        let released = b"\xc2\x92\x96\x00\xc2\xc2\xc2\xc2\xc0\x81\xa5Flush\x91\xc3";
        assert_eq!(task.encode_at(21, false), released);
        assert_eq!(Task::decode(released).unwrap(), task);
        let bytes = task.encode_at(LEVEL_MAX, false);
        let decoded = Task::decode(&bytes).unwrap();
        assert_eq!((decoded.context.level, &decoded.encode(false)), (Some(LEVEL_MAX), &bytes));
        assert!(Task::decode(&task.encode_at(LEVEL_MAX + 1, false)).is_err());
    }

    #[test]
    fn a_task_is_a_copy_only_from_level_26() {
        let step = Step::Batch { watched: Vec::new(), steps: Vec::new() };
        let plain = Task::new(Context::default(), step.clone());
        let copy = Task::new(Context { is_copy: true, ..Context::default() }, step);
        for level in 21..LEVEL_0_7 {
            assert_eq!(copy.encode_at(level, false), plain.encode_at(level, false));
        }
        assert!(Task::decode(&copy.encode_at(LEVEL_0_7, false)).unwrap().context.is_copy);
    }
}
