//! Decides which path a task takes, and whether it may start while its connection has other tasks in flight.
//!
//! The rule: a shard executes one connection's commands in the order sent. The Redis listener, `Db`, a replica's agent
//! and the simulator all use [`path`], and those with connections also call [`InFlightTasks::admit`]. On `Path::Queue`,
//! a voter then chooses between the log and a quorum query (`strong::requests::reads`).
//!
//! The tasks that a connection submits during one acquisition of a shard's lock are a *run*. The log keeps the order of
//! a run's writes and of the reads behind them. A run of only reads is answered from one state, or in one log entry.

use super::command::operation::{Expiry, Keys, Operation, Text, When};
use super::command::parse::{Command, Flags, Verb};
use super::command::task::{Step, Task};
use super::model::cell::{KEY_BYTES_MAX, RESERVED_PREFIX, VALUE_BYTES_MAX};
use super::model::database::Database;
use super::model::replica_state::{ReplicaState, ServiceState};

/// What a task does, as far as its path and its order depend on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    /// A read that needs only the keys that it names, and that the replica's mode does not refuse.
    NamedKeysRead,
    /// Any other read.
    OtherRead,
    /// `SET key value` without options, in the default database.
    Set,
    /// Any other write.
    Write,
    /// `WATCH`, which reads the watch hashes of its keys.
    Watch,
    /// `EXEC`, with the commands that were queued since `MULTI`.
    Transaction,
    /// Parks a blocked client.
    Park,
}

/// Where the task's shard is, as seen from the caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExecutionSite {
    /// A replica on this node that executes tasks on its own copy, as in eventual mode.
    Local,
    /// Like `Local`, but the node's clock is outvoted. Only the replica can then tell whether a read depends on it.
    Outvoted,
    /// A replica on this node that cannot execute tasks on its own: it is in strong mode, or it makes requests wait, as
    /// during a mode switch.
    Queueing,
    /// Another replica, to which the caller has only the shard's route.
    Remote,
}

/// How a task is executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Path {
    /// At once, from the replica's data, and without its lock if possible.
    Read,
    /// At once, by writing one cell under the replica's lock.
    Set,
    /// At once, under the replica's lock.
    Execute,
    /// Later: the replica queues the task for the log or a voter, or parks a blocked client until its keys change.
    Queue,
    /// The shard's route takes the task to a replica, which decides again.
    Route,
}

/// The path of a task. With `accepts_stale`, a replica's own data will do for a read in strong mode.
#[inline]
pub(crate) fn path(access: Access, accepts_stale: bool, site: ExecutionSite) -> Path {
    match (site, access) {
        (ExecutionSite::Remote, _) => Path::Route,
        (_, Access::Park) => Path::Queue,
        (ExecutionSite::Outvoted, Access::NamedKeysRead) => Path::Execute,
        (ExecutionSite::Local | ExecutionSite::Outvoted, _) => match access {
            Access::NamedKeysRead | Access::Watch => Path::Read,
            Access::Set => Path::Set,
            _ => Path::Execute,
        },
        (ExecutionSite::Queueing, Access::NamedKeysRead | Access::OtherRead) if accepts_stale => {
            Path::Read
        }
        (ExecutionSite::Queueing, _) => Path::Queue,
    }
}

/// The tasks of one connection that have no outcome yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct InFlightTasks {
    /// The first task, and the id of the lock acquisition in which it was submitted.
    first: Option<(Access, u64)>,
    /// Whether one of the tasks is a `WATCH`.
    has_watch: bool,
    /// Whether a transaction in flight contains a `SELECT` of another database. The connection's database is then
    /// unknown until the outcome arrives, because an aborted transaction does not change it.
    pub(crate) has_select: bool,
}

impl Access {
    /// Classifies a command by its row in the command table, before its task is built. An `OtherRead` may turn out to
    /// be a `NamedKeysRead`, and a `Write` a [`Self::Set`], which does not change when the task may start.
    #[inline]
    pub(crate) fn of_command(command: &Command) -> Self {
        match command.verb {
            Verb::Exec => Self::Transaction,
            Verb::Watch => Self::Watch,
            _ if command.flags.has(Flags::READONLY) => Self::OtherRead,
            _ => Self::Write,
        }
    }

    /// Classifies `SET key value` in the default database. Invalid arguments take the general path, which produces the
    /// errors.
    #[inline]
    pub(crate) fn of_set(key: &[u8], value: &[u8]) -> Self {
        let fits = key.len() <= KEY_BYTES_MAX && value.len() <= VALUE_BYTES_MAX;
        if fits && !key.starts_with(RESERVED_PREFIX) { Self::Set } else { Self::Write }
    }

    /// Classifies a task that has been built.
    #[inline]
    pub(crate) fn of(task: &Task<'_>) -> Self {
        match &task.step {
            Step::Wait(_) => Self::Park,
            Step::Batch { .. } => Self::Transaction,
            Step::Operation(Operation::Text(Text::Set {
                key,
                value,
                expiry: Expiry::None,
                when: When::Always,
                get: false,
            })) if task.context.database == Database::DEFAULT => Self::of_set(key, value),
            step if step.is_write() => Self::Write,
            // These reads need more than their named keys, or are refused in eventual mode.
            step if step.needs_whole_store() => Self::OtherRead,
            step if step.refusal_text(task.context.decides_locally, String::new).is_some() => {
                Self::OtherRead
            }
            Step::Operation(Operation::Keys(Keys::Versions(_))) => Self::Watch,
            _ => Self::NamedKeysRead,
        }
    }

    fn is_write(self) -> bool {
        matches!(self, Self::Set | Self::Write)
    }
}

impl From<ReplicaState> for ExecutionSite {
    #[inline]
    fn from(state: ReplicaState) -> Self {
        match state.service {
            ServiceState::Local if state.is_clock_outvoted => Self::Outvoted,
            ServiceState::Local => Self::Local,
            _ => Self::Queueing,
        }
    }
}

impl InFlightTasks {
    /// Returns the new state if the task may start now, or `None` if it must wait for the other tasks' outcomes.
    /// `lock_id` identifies the current acquisition of the replica's lock.
    #[inline]
    pub(crate) fn admit(self, access: Access, path: Path, lock_id: u64) -> Option<Self> {
        let may_start = self.first.is_none_or(|(first, first_lock_id)| match path {
            // A task that is answered at once would overtake the tasks in flight.
            Path::Read | Path::Set | Path::Execute => false,
            // A transaction runs alone: it waits for earlier tasks, and later tasks wait for it.
            Path::Queue if [first, access].contains(&Access::Transaction) => false,
            // The log keeps the order only within one run, so the task must be submitted under the same lock
            // acquisition. A write cannot join a run that began with a read: such reads are normally answered outside
            // the log, and the write could overtake them.
            Path::Queue => first_lock_id == lock_id && (first.is_write() || !access.is_write()),
            // Each shard gets its tasks as one run, so they keep their order. There are two exceptions. After a
            // transaction with a `SELECT`, only its outcome says which database the next task uses. And `EXEC` needs
            // the watch hashes that `WATCH` reads.
            Path::Route => !(self.has_select || self.has_watch && access == Access::Transaction),
        });
        let has_watch = self.has_watch || access == Access::Watch;
        may_start.then_some(Self {
            first: self.first.or(Some((access, lock_id))),
            has_watch,
            ..self
        })
    }

    #[inline]
    pub(crate) fn is_empty(self) -> bool {
        self.first.is_none()
    }

    /// Whether the run began with a write. Its later reads must then go through the log too, to stay in order with the
    /// writes.
    #[inline]
    pub(crate) fn began_with_write(self) -> bool {
        self.first.is_some_and(|(first, _)| first.is_write())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [Access; 4] =
        [Access::OtherRead, Access::Write, Access::Watch, Access::Transaction];

    /// Returns which of [`KINDS`] may follow `first` during the same lock acquisition.
    fn followers(path: Path, first: Access) -> [bool; 4] {
        let in_flight = InFlightTasks::default().admit(first, path, 0).unwrap();
        KINDS.map(|it| in_flight.admit(it, path, 0).is_some())
    }

    #[test]
    fn in_the_log_reads_follow_reads_or_writes_and_a_transaction_goes_alone() {
        assert_eq!(followers(Path::Queue, Access::OtherRead), [true, false, true, false]);
        assert_eq!(followers(Path::Queue, Access::Write), [true, true, true, false]);
        assert_eq!(followers(Path::Queue, Access::Transaction), [false; 4]);
        let writing = InFlightTasks::default().admit(Access::Set, Path::Queue, 0).unwrap();
        assert_eq!(writing.admit(Access::Write, Path::Queue, 1), None, "a later lock acquisition");
        assert_eq!(writing.admit(Access::OtherRead, Path::Read, 0), None, "a stale read");
    }

    #[test]
    fn a_routed_task_waits_only_for_watch_and_select() {
        assert_eq!(followers(Path::Route, Access::Transaction), [true; 4]);
        assert_eq!(followers(Path::Route, Access::Watch), [true, true, true, false]);
        let selecting =
            InFlightTasks::default().admit(Access::Transaction, Path::Route, 0).unwrap();
        let selecting = InFlightTasks { has_select: true, ..selecting };
        assert_eq!(selecting.admit(Access::OtherRead, Path::Route, 0), None);
    }

    #[test]
    fn strong_mode_answers_only_stale_reads_at_once() {
        for access in KINDS.into_iter().chain([Access::NamedKeysRead, Access::Set, Access::Park]) {
            assert_eq!(path(access, false, ExecutionSite::Queueing), Path::Queue);
            let is_read = matches!(access, Access::NamedKeysRead | Access::OtherRead);
            assert_eq!(path(access, true, ExecutionSite::Queueing) == Path::Read, is_read);
        }
    }
}
