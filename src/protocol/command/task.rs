//! Tasks: the requests that a shard executes, and their encoding in the log and between nodes.
//!
//! A [`Task`] is a `Step`, which says what to do, with the `Context` of the client's connection. The common commands
//! are parsed into an [`Operation`]. `Step` wraps it, and adds scripts,
//! internal work, and the [`direct`](super::direct) commands, which are executed from their raw arguments. The rules of
//! [`operation`](super::operation) hold for all of them: above all, every voter that executes a task must write the
//! same data.
//!
//! A task has one of two encodings. An operation with a default context is normally *plain*: it is encoded as just that
//! operation (`Task::encode_at` has the exception). Any other task is *tagged*: it begins with `TAG`, and carries its
//! context and wire level.
//!
//! A key's *stored name* is its name in the store, which also encodes its database.

use std::borrow::Cow;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::adopt::{self, OrphanedKey};
use super::change::EVICTED;
use super::context::{Context, Effects};
use super::direct::{self, ArgumentList};
use super::flush::{self, Flush};
use super::operation::{
    self, Answer, Argument, BATCH_MAX, ClockDoubt, Execution, Keys, MergeRules, Mode, Moment,
    Operation, Refused, Text, Version, Why,
};
use super::parse::Flags;
use super::script::Invocation;
use crate::msgpack;
use crate::protocol::model::cell::Cells;
use crate::protocol::model::database::Database;
use crate::protocol::model::id::Origin;
use crate::protocol::model::level::LEVEL_MAX;
use crate::protocol::model::skew::Disagreement;
use crate::protocol::store::{Extent, Limit, Reader, Store};

/// The first byte of a tagged task: MessagePack's `false`, which no encoded operation or restore batch starts with.
const TAG: u8 = 0xc2;

/// The level in a copy's task that has none yet. A context's fields are positional, so `is_copy` needs a level before
/// it. This one is fixed, so that the task means the same whichever release encodes it.
const ROUTED_COPY_LEVEL: u8 = 30;

/// A request to a shard.
#[derive(Clone, PartialEq, Debug)]
pub struct Task<'a> {
    pub(crate) context: Context,
    pub(crate) step: Step<'a>,
}

/// What a task does. Variant names are part of the log's format.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) enum Step<'a> {
    Operation(#[serde(borrow)] Operation<'a>),
    /// A direct command, as its raw arguments.
    Command(#[serde(borrow)] ArgumentList<'a>),
    Script(#[serde(borrow)] Invocation<'a>),
    /// `SELECT` inside a transaction.
    Select(Database),
    /// `FLUSHALL ASYNC`, or `FLUSHDB ASYNC` for the selected database.
    Flush {
        is_all: bool,
    },
    /// Deletes keys that an asynchronous flush has hidden, by their stored names.
    Sweep(#[serde(borrow)] Vec<Argument<'a>>),
    /// Deletes keys by their stored names, to free memory. With `is_volatile`, a key that has lost its TTL meanwhile is
    /// kept.
    Evict {
        #[serde(borrow)]
        keys: Vec<Argument<'a>>,
        is_volatile: bool,
    },
    /// A transaction. Its steps cannot be transactions or waits.
    Batch {
        /// The keys that must be unchanged, each with the hash that it had at `WATCH`.
        #[serde(borrow)]
        watched: Vec<(Database, Argument<'a>, Version)>,
        steps: Vec<Step<'a>>,
    },
    /// Parks a blocked client at one replica. The shard handles this step itself, and it never enters the log.
    Wait(#[serde(borrow)] Wait<'a>),
    /// Applies orphans as new writes, for `quorumor orphans --apply`. With `overwrites`, they also replace newer
    /// writes.
    Adopt {
        #[serde(borrow)]
        keys: Vec<OrphanedKey<'a>>,
        overwrites: bool,
    },
}

/// A wait until a blocking command is worth retrying. The answer is 1 if it is, and 0 when the lease expires.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Wait<'a> {
    #[serde(borrow)]
    pub(crate) command: ArgumentList<'a>,
    /// When the client began to wait, in microseconds since 1970. The longest-waiting client is woken first.
    pub(crate) since: u64,
    /// How long the replica keeps the client parked before it answers 0.
    pub(crate) lease: Duration,
}

/// The result of a task.
#[derive(Debug)]
pub(crate) struct TaskResult {
    pub(crate) cells: Cells,
    pub(crate) answer: Answer,
    pub(crate) effects: Option<Box<Effects>>,
    /// The work of the task's scripts, in units of about one Lua instruction. It is the same at every replica.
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

    /// Whether the step may change keys.
    #[inline]
    pub(crate) fn is_write(&self) -> bool {
        self.any(|step| match step {
            Self::Operation(operation) => operation.is_write(),
            Self::Command(arguments) => arguments.has_flags(Flags::WRITE),
            Self::Script(invocation) => !invocation.is_read_only,
            Self::Flush { .. } | Self::Sweep(_) | Self::Evict { .. } | Self::Adopt { .. } => true,
            Self::Select(_) | Self::Batch { .. } | Self::Wait(_) => false,
        })
    }

    /// Whether the step is refused at the memory limit. A script is checked later, at its first write command.
    #[inline]
    pub(crate) fn may_grow(&self) -> bool {
        self.any(|step| match step {
            Self::Operation(operation) => operation.may_grow(),
            Self::Command(arguments) => arguments.has_flags(Flags::DENYOOM),
            step => matches!(step, Self::Adopt { .. }),
        })
    }

    /// Whether the step is refused while disk space is low. This includes a script that may write, unless it has the
    /// flag `allow-oom`. The check cannot wait for the script's first write, as that of the memory limit does, because
    /// the script may run at another replica than the one whose disk is full.
    pub(crate) fn needs_disk_space(&self) -> bool {
        self.may_grow()
        || self.any(|step| {
        matches!(step, Self::Script(script) if !script.is_read_only && !script.allows_oom)
        })
    }

    /// Returns how many zeros the step may put before the bytes that it writes, as `SETRANGE` does.
    pub(crate) fn padding_bytes_max(&self) -> usize {
        let bytes = match self {
            Self::Operation(Operation::Text(Text::SetRange { offset, .. })) => {
                offset.unsigned_abs()
            }
            Self::Operation(Operation::Text(Text::SetBit { at, .. })) => at / 8,
            _ => 0,
        };
        bytes.min(u64::from(u32::MAX / 2)) as usize
    }

    pub(crate) fn has_script(&self) -> bool {
        self.any(|step| matches!(step, Self::Script(_)))
    }

    /// Whether the answer may contain the current time or an idle time. The log's clock advances only with entries, so
    /// in strong mode such a read has to enter the log to get a current time.
    pub(crate) fn reads_clock(&self) -> bool {
        self.any(|step| match step {
            Self::Command(arguments) => arguments.reads_clock(),
            step => matches!(step, Self::Script(_)),
        })
    }

    /// Whether the answer may contain a key's remaining TTL.
    pub(crate) fn reads_ttl(&self) -> bool {
        self.any_operation(|operation| {
            matches!(operation, Operation::Keys(Keys::TimeToLive { .. }))
        })
    }

    /// Whether the step may set or report a relative TTL, as `SET EX` and `TTL` do. It then depends on
    /// `Context::ttl_start`, the time from which such a TTL counts.
    pub(crate) fn uses_ttl_start(&self) -> bool {
        use operation::{Ends, Expiry};
        self.has_script()
            || self.any_operation(|operation| match operation {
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

    /// Whether `test` holds for any operation in this step, including those in transactions.
    fn any_operation(&self, test: impl Fn(&Operation<'_>) -> bool) -> bool {
        self.any(|step| match step {
            Self::Operation(Operation::Batch { operations, .. }) => operations.iter().any(&test),
            step => matches!(step, Self::Operation(operation) if test(operation)),
        })
    }

    /// Whether the step needs the whole store under the shard's lock. It is false only for a single operation or direct
    /// command that reads no keys but those that it names.
    #[inline]
    pub(crate) fn needs_whole_store(&self) -> bool {
        match self {
            Self::Operation(operation) => operation.needs_whole_store(),
            Self::Command(arguments) => arguments.has_flags(Flags::ANY_KEYS),
            _ => true,
        }
    }

    /// Whether the step, or a command in it, may read or delete every key of a database, as `SCAN` and `FLUSHDB` do.
    pub(crate) fn spans_database(&self) -> bool {
        self.any(|step| match step {
            Self::Operation(operation) => {
                operation.needs_whole_store() || *operation == Operation::Keys(Keys::Flush)
            }
            Self::Command(arguments) => arguments.is_flush(),
            step => matches!(step, Self::Flush { .. }),
        })
    }

    /// Returns the error text if eventual mode refuses the step. `describe_command` names the command in that text.
    ///
    /// With `decides_locally` (`--conditional-writes local`), only stream writes are refused. The commands inside a
    /// `Step::Batch` or script are not checked here, but one by one when they run.
    #[inline]
    pub(crate) fn refusal_text(
        &self,
        decides_locally: bool,
        describe_command: impl FnOnce() -> String,
    ) -> Option<String> {
        match self {
            Self::Command(arguments) if arguments.has_flags(Flags::STRONG) => {
                Some(direct::needs_strong_error(&describe_command()))
            }
            _ if decides_locally => None,
            // `needs_order` returns a reason if the command needs a total order of writes, as `SETNX` does.
            Self::Command(arguments) => Some(arguments.needs_order()?.refusal(&describe_command())),
            Self::Operation(operation) => {
                Some(operation.needs_order()?.refusal(&describe_command()))
            }
            Self::Batch { watched, .. } if !watched.is_empty() => {
                // `Together` is the reason for refusing `WATCH`.
                Some(Why::Together.refusal(&describe_command()))
            }
            _ => None,
        }
    }

    /// Returns the keys that the step names.
    pub(crate) fn keys(&self) -> Vec<Argument<'a>> {
        match self {
            Self::Operation(operation) => operation.keys(),
            Self::Command(command) | Self::Wait(Wait { command, .. }) => command.keys(),
            Self::Script(invocation) => invocation.keys.clone(),
            Self::Select(_) | Self::Flush { .. } => Vec::new(),
            Self::Sweep(keys) | Self::Evict { keys, .. } => keys.clone(),
            Self::Adopt { keys, .. } => keys.iter().map(|orphaned| orphaned.key).collect(),
            Self::Batch { watched, steps } => watched
                .iter()
                .map(|(_, key, _)| *key)
                .chain(steps.iter().flat_map(Self::keys))
                .collect(),
        }
    }

    /// Executes the step. A step that fails has written no cells, with two exceptions. A script keeps its writes from
    /// before an error. A stream command may find its reply too large (`TooMuch`) after it has written, and then the
    /// caller discards the writes.
    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Answer {
        if cx.mode() == Mode::Eventual
            && let Some(text) =
                self.refusal_text(cx.context.decides_locally, || "this command".to_owned())
        {
            // An operation has a typed refusal. Other steps return the text as an error reply (`Misread`).
            let reason =
                if let Self::Operation(operation) = self { operation.needs_order() } else { None };
            return match reason {
                Some(reason) => Refused::NeedsOrder(reason).into(),
                None => Answer::Misread(text.into_bytes()),
            };
        }
        match self {
            Self::Operation(operation) => {
                operation::perform_in_any_mode(cx, operation).unwrap_or_else(Answer::Refused)
            }
            Self::Command(arguments) => arguments.perform(cx),
            Self::Script(invocation) => invocation.perform(cx),
            Self::Select(database) => {
                cx.context.database = *database;
                Answer::Ok
            }
            Self::Flush { is_all: true } => Flush::All.begin(cx),
            Self::Flush { is_all: false } => Flush::Only(cx.context.database).begin(cx),
            Self::Sweep(keys) => flush::sweep(cx, keys),
            Self::Evict { keys, is_volatile } => {
                // Report the keyspace event `evicted` for the tombstones.
                cx.set_events("", EVICTED);
                evict(cx, keys, *is_volatile)
            }
            Self::Batch { watched, steps } => {
                let is_unchanged =
                    |(database, key, watch_hash): &(Database, Argument<'_>, Version)| {
                        cx.with_database(*database, |cx| cx.watch_hash(key)) == *watch_hash
                    };
                if !watched.iter().all(is_unchanged) {
                    return Answer::NilArray;
                }
                // Let each step read the writes of the earlier ones.
                cx.start_staging();
                let steps = steps.iter().map(|step| {
                    let operation =
                        if let Self::Operation(operation) = step { Some(operation) } else { None };
                    (operation, step.is_write(), move |cx: &mut Execution<'_>| step.perform(cx))
                });
                operation::perform_transaction(cx, steps).unwrap_or_else(Answer::Refused)
            }
            Self::Wait(_) => Refused::Syntax.into(),
            Self::Adopt { keys, overwrites } => {
                adopt::apply_orphans(cx, keys, *overwrites).unwrap_or_else(Answer::Refused)
            }
        }
    }

    /// Returns false for a transaction that is too long or contains another one.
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
    /// Creates a task. Only an operation with a default context can use the short, plain encoding. So for a single
    /// operation this resets the context, except for the database, and for `decides_locally` if eventual mode would
    /// refuse the operation without it. In particular, `is_copy` has no effect on such a task.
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

    /// Returns the scope of the flush, if the task is `FLUSHALL` or `FLUSHDB`.
    pub(crate) fn flush_scope(&self) -> Option<Flush> {
        match &self.step {
            Step::Operation(Operation::Keys(Keys::Flush)) | Step::Flush { is_all: true } => {
                Some(Flush::All)
            }
            Step::Flush { is_all: false } => Some(Flush::Only(self.context.database)),
            Step::Command(arguments) if arguments.is_flush() => {
                Some(Flush::Only(self.context.database))
            }
            _ => None,
        }
    }

    /// Whether the task is `DEL`, `UNLINK` or a flush.
    pub(crate) fn deletes_keys(&self) -> bool {
        matches!(self.step, Step::Operation(Operation::Keys(Keys::Delete(_))))
            || self.flush_scope().is_some()
    }

    /// Returns the first key, for prefetching. Returns `None` unless the task is an operation in the default database.
    #[inline]
    pub(crate) fn first_key(&self) -> Option<&'a [u8]> {
        match &self.step {
            _ if self.context.database != Database::DEFAULT => None,
            Step::Operation(Operation::Text(Text::Get(key) | Text::Set { key, .. })) => Some(key.0),
            Step::Operation(operation) => operation.keys().first().map(|key| key.0),
            _ => None,
        }
    }

    /// Returns the stored names that the task's keys have in the database of its context.
    pub(crate) fn stored_keys(&self) -> impl Iterator<Item = Cow<'a, [u8]>> + use<'a> {
        let database = self.context.database;
        self.step.keys().into_iter().map(move |key| database.stored_key(key.0))
    }

    /// Encodes the task for another node, with the level that it has. `is_out_of_memory` says whether this node is at its
    /// memory limit. A tagged task carries it, so that all replicas that run a script agree on whether to refuse its
    /// writes.
    pub(crate) fn encode(&self, is_out_of_memory: bool) -> Vec<u8> {
        if let Some(operation) = self.plain_operation() {
            return operation.encode();
        }
        let level = self.context.level.or(self.context.is_copy.then_some(ROUTED_COPY_LEVEL));
        self.encode_tagged(level, is_out_of_memory)
    }

    /// Encodes the task for a log at wire level `level`. A plain operation carries no level. The exception is an
    /// increment such as `INCR`, which may write a count or a string. All voters must write the same, so it is tagged.
    pub(crate) fn encode_at(&self, level: u8, is_out_of_memory: bool) -> Vec<u8> {
        match self.plain_operation() {
            Some(operation) if !operation.increments() => operation.encode(),
            _ => self.encode_tagged(Some(level), is_out_of_memory),
        }
    }

    /// Returns the task's operation, if that has a default context.
    fn plain_operation(&self) -> Option<&Operation<'a>> {
        match &self.step {
            Step::Operation(operation) if self.context == Context::default() => Some(operation),
            _ => None,
        }
    }

    fn encode_tagged(&self, level: Option<u8>, is_out_of_memory: bool) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(256);
        bytes.push(TAG);
        let context = Context { is_full: is_out_of_memory, level, ..self.context };
        msgpack::append(&mut bytes, &(context, &self.step));
        bytes
    }

    /// Whether an encoded task is refused while disk space is short.
    pub(crate) fn needs_disk_space(bytes: &'a [u8]) -> bool {
        Self::decode(bytes).is_ok_and(|task| task.step.needs_disk_space())
    }

    /// Whether an encoded task is more than a plain operation.
    pub(super) fn is_tagged(bytes: &[u8]) -> bool {
        bytes.first() == Some(&TAG)
    }

    /// Decodes and validates a task.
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

    /// Executes the task at a replica that writes as `origin`. The cells carry hints for their keyspace events.
    #[inline]
    pub(crate) fn execute(
        &self,
        store: &Store,
        moment: Moment,
        mode: Mode,
        origin: Origin,
        is_out_of_memory: bool,
    ) -> TaskResult {
        self.perform_and_finish(self.begin(store, moment, mode, origin, is_out_of_memory))
    }

    /// Like [`Self::execute`] in eventual mode, by the `rules` of the cluster's level. Returns `None` if the `clocks`
    /// disagree, and the task depends on which of them is right.
    #[inline]
    pub(crate) fn execute_eventually(
        &self,
        store: &Store,
        moment: Moment,
        (origin, rules): (Origin, MergeRules),
        is_out_of_memory: bool,
        clocks: Option<&Disagreement>,
    ) -> Option<TaskResult> {
        // An eviction may delete any key, and must go on.
        let doubt = clocks
            .filter(|_| !matches!(self.step, Step::Evict { .. }))
            .and_then(|clocks| ClockDoubt::new(clocks, self.step.is_write()));
        let mut cx = self.begin(store, moment, Mode::Eventual, origin, is_out_of_memory);
        (cx.rules, cx.clock_doubt) = (rules, doubt.as_ref());
        let result = self.perform_and_finish(cx);
        (!doubt.is_some_and(|it| it.affects_task())).then_some(result)
    }

    /// Prepares the task's execution under the shard's lock.
    #[inline]
    fn begin<'s>(
        &self,
        store: &'s Store,
        moment: Moment,
        mode: Mode,
        origin: Origin,
        is_out_of_memory: bool,
    ) -> Execution<'s> {
        let mut cx = Execution::new(store.reader(), Some(store), moment, mode, origin);
        cx.context = Context { is_full: is_out_of_memory || self.context.is_full, ..self.context };
        cx.rules = MergeRules::at(self.context.level, None);
        cx.enable_event_hints();
        cx
    }

    /// Executes a read without the shard's lock. Returns `None` if the task writes or needs more than the keys that it
    /// names. If the read would touch too much data, `limit` records that, and the result must be discarded.
    #[inline]
    pub(crate) fn read_unlocked(
        &self,
        reader: &Reader,
        limit: &Limit,
        moment: Moment,
    ) -> Option<TaskResult> {
        if self.step.is_write() || self.step.needs_whole_store() {
            return None;
        }
        // Pass `Mode::Strong` to skip the `refusal_text` check. The origin is never used, because nothing is written.
        let mut cx = Execution::new(reader, None, moment, Mode::Strong, Origin(0));
        cx.context = self.context;
        // The extent is how much of a key the command touches at most.
        let extent = || match &self.step {
            Step::Operation(operation) => operation.extent(),
            Step::Command(arguments) => arguments.extent(),
            _ => Extent::Whole(0),
        };
        cx.read_limit = limit.is_on().then(|| (limit, extent()));
        Some(self.perform_and_finish(cx))
    }

    /// Raises the task's wire level to at least `level`. A voter passes the level at which the strong epoch began. A
    /// plain operation carries no level of its own, and so runs at that one.
    pub(crate) fn raise_level(&mut self, level: Option<u8>) {
        self.context.level = self.context.level.max(level);
    }

    /// Executes the task as a read of `store`. The caller discards any cells that it would write.
    pub(crate) fn read_store(&self, store: &Store, moment: Moment) -> TaskResult {
        let mut cx = Execution::new(store.reader(), Some(store), moment, Mode::Strong, Origin(0));
        // No other replica has to reproduce the result, so the latest level is safe.
        cx.context = Context { level: Some(LEVEL_MAX), ..self.context };
        cx.enable_event_hints();
        self.perform_and_finish(cx)
    }

    /// Performs the step in `cx`, and collects the result. A refused task has no cells and no effects.
    #[inline]
    fn perform_and_finish(&self, mut cx: Execution<'_>) -> TaskResult {
        let answer = self.step.perform(&mut cx);
        let (effects, work) = (std::mem::take(&mut cx.effects), cx.script_work);
        let (cells, answer) = cx.finish(answer);
        let has_effects = effects != Effects::default() && !matches!(answer, Answer::Refused(_));
        TaskResult { cells, answer, effects: has_effects.then(|| Box::new(effects)), work }
    }
}

/// Deletes the keys with these stored names, or with `is_volatile` those of them that have a TTL. Answers with the
/// number deleted.
fn evict(cx: &mut Execution<'_>, stored_names: &[Argument<'_>], is_volatile: bool) -> Answer {
    let mut stored_names = stored_names.to_vec();
    stored_names.sort_unstable();
    stored_names.dedup();
    let removed = stored_names.iter().filter(|key| {
        let (database, name) = Database::split(key);
        cx.with_database(database, |cx| {
            (!is_volatile || cx.read(name, |view| view.deadline().is_some())) && cx.delete(name)
        })
    });
    Answer::count(removed.count())
}

#[cfg(test)]
mod tests {
    use super::*;

    const IS_OUT_OF_MEMORY: bool = false;

    /// A task without a level is encoded as 0.2.0 stored it. An unknown level is rejected.
    #[test]
    fn a_task_carries_its_level() {
        let task = Task::new(Context::default(), Step::Flush { is_all: true });
        let bytes_of_0_2_0 = b"\xc2\x92\x96\x00\xc2\xc2\xc2\xc2\xc0\x81\xa5Flush\x91\xc3";
        assert_eq!(task.encode(IS_OUT_OF_MEMORY), bytes_of_0_2_0);
        assert_eq!(Task::decode(bytes_of_0_2_0).unwrap(), task);
        let bytes = task.encode_at(LEVEL_MAX, IS_OUT_OF_MEMORY);
        let decoded = Task::decode(&bytes).unwrap();
        assert_eq!(
            (decoded.context.level, &decoded.encode(IS_OUT_OF_MEMORY)),
            (Some(LEVEL_MAX), &bytes)
        );
        assert!(Task::decode(&task.encode_at(LEVEL_MAX + 1, IS_OUT_OF_MEMORY)).is_err());
    }

    #[test]
    fn a_copy_stays_one_when_it_is_routed_or_logged() {
        let step = Step::Batch { watched: Vec::new(), steps: Vec::new() };
        let copy = Task::new(Context { is_copy: true, ..Context::default() }, step);
        for bytes in [copy.encode(IS_OUT_OF_MEMORY), copy.encode_at(LEVEL_MAX, IS_OUT_OF_MEMORY)] {
            assert!(Task::decode(&bytes).unwrap().context.is_copy);
        }
        let routed = copy.encode(IS_OUT_OF_MEMORY);
        assert_eq!(Task::decode(&routed).unwrap().context.level, Some(30), "as 0.12.0 encodes it");
    }
}
