//! Commands on keys: from a client's arguments to a task, and to its reply where that is known at once.
//!
//! What only reads goes past the shard where the keys it names are enough. Everything else enters the
//! shard, with the batch that it is part of.

use super::command::Command;
use super::door::Shared;
use super::keys::{Batch, keys, outcome};
use super::parse::Arguments;
use super::reply::{Protocol, Replies};
use super::session::Session;
use super::{ordered, scripts};
use crate::protocol::boundary::Reply;
use crate::protocol::command::flush::Flush;
use crate::protocol::command::parse::{Call, Misread};
use crate::protocol::command::script::Script;
use crate::protocol::command::task::{Context, Step, Task};
use crate::protocol::operation::{
    Answer, Keys, Mode, Moment, Operation, SCANNED_MAX, Text, When, Word,
};
use crate::protocol::stamp::{Dot, Stamp};

impl Session {
    /// What this connection adds to a task.
    #[inline]
    pub(super) fn context(&self, batch: &Batch<'_>) -> Context {
        Context {
            database: self.card.database(),
            decides_locally: batch.node.decides_locally(),
            is_resp3: self.protocol() == Protocol::Resp3,
            ..Context::default()
        }
    }

    /// Hands the task of a command to `run`, unless the command is refused and that has been answered.
    #[inline]
    pub(super) fn with_task<'b, T>(
        &self,
        (shared, batch): (&Shared, &mut Batch<'b>),
        call: Call<'_, '_>,
        replies: &mut Replies,
        run: impl FnOnce(&mut Batch<'b>, &Task<'_>, &mut Replies) -> T,
    ) -> Option<T> {
        let refuse = |misread: Misread, replies: &mut Replies| {
            replies.error(misread.text(call.command.name))
        };
        let script =
            scripts::named_by(shared, call).map_err(|misread| refuse(misread, replies)).ok()?;
        let step = read(batch, call, script.as_deref(), replies)?
            .map_err(|misread| refuse(misread, replies))
            .ok()?;
        let task = Task::new(self.context(batch), step);
        Some(run(batch, &task, replies))
    }

    /// Executes a command on keys whose reply is known at once.
    #[inline]
    pub(super) fn operate(
        &mut self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        command: &Command,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) {
        let written = self.with_task(
            (shared, batch),
            Call { command, arguments },
            replies,
            |batch, task, replies| {
                if let Some(which) = task.flush() {
                    return flush(batch, which, replies);
                } else if let Step::Operation(Operation::Keys(Keys::All { pattern })) = task.step {
                    keys(batch, task.context.database, &pattern, replies);
                    return None;
                }
                let mut reply = perform(batch, task);
                if task.step.has_script() {
                    batch.published.extend(ordered::published_by(&mut reply));
                }
                let (written, answer) = outcome(batch, reply, replies)?;
                answer.write(replies);
                written
            },
        );
        self.wrote(written.flatten());
    }
}

/// The step that a client asks for, unless the mode refuses it and that has been answered. What is wrong with the
/// arguments is left to the caller: a transaction answers that when it is executed.
#[inline]
pub(super) fn read<'a>(
    batch: &Batch<'_>,
    call: Call<'_, 'a>,
    script: Option<&'a Script>,
    replies: &mut Replies,
) -> Option<Result<Step<'a>, Misread>> {
    let Some(parsed) = call.step(batch.now, script) else {
        replies.error(not_in_transaction(&spelled(call.command)));
        return None;
    };
    if let Ok(step) = &parsed
        && batch.mode() == Mode::Eventual
        && let Some(text) =
            step.refusal(batch.node.decides_locally(), || format!("'{}'", what(call.command, step)))
    {
        replies.error(text);
        return None;
    }
    Some(parsed)
}

/// The error for a command that `MULTI` does not queue.
pub(super) fn not_in_transaction(name: &str) -> String {
    format!("ERR '{name}' cannot be part of a transaction here: send it outside MULTI")
}

/// What of a command needs an order, in its own words.
fn what(command: &Command, step: &Step<'_>) -> String {
    match step {
        Step::Operation(Operation::Text(Text::Set { when: When::Absent, .. })) => {
            "SET ... NX".to_owned()
        }
        Step::Operation(Operation::Text(Text::Set { when: When::Present, .. })) => {
            "SET ... XX".to_owned()
        }
        Step::Operation(Operation::Text(Text::Set { get: true, .. })) if command.name == "set" => {
            "SET ... GET".to_owned()
        }
        _ => spelled(command),
    }
}

/// A command's name as people write it.
fn spelled(command: &Command) -> String {
    command.name.to_ascii_uppercase().replace('|', " ")
}

/// Performs a task at this node alone: any in eventual mode, and in strong mode a read that may be stale.
#[inline]
pub(super) fn perform(batch: &mut Batch<'_>, task: &Task<'_>) -> Reply {
    let moment = Moment { wall: batch.now, dice: batch.dice() };
    // What writes has nothing to read again while others write.
    let read = if task.step.is_write() {
        None
    } else {
        batch.node.read(|reader| task.read(reader, moment))
    };
    match read {
        Some(answer) => Reply::Operated { answer, written: None },
        None if batch.is_direct() || task.step.is_write() => batch.enter().perform(task, moment),
        None => Reply::Operated {
            answer: task.look(batch.enter().shard().store(), moment),
            written: None,
        },
    }
}

/// A flush where every peer writes for itself: deletes what shows here, a thousand keys at a time,
/// so that nobody waits long for the shard.
fn flush(batch: &mut Batch<'_>, which: Flush, replies: &mut Replies) -> Option<(Stamp, Dot)> {
    let (mut cursor, mut last) = (0, None);
    loop {
        let now = batch.now;
        let mut keys = Vec::new();
        cursor = batch.enter().scan(cursor, SCANNED_MAX, now, |key, _| {
            keys.extend(which.covers(key).then(|| key.clone()))
        });
        if !keys.is_empty() {
            let task = Task::new(
                Context::default(),
                Step::Remove(keys.iter().map(|key| Word(key)).collect()),
            );
            let reply = batch.enter().perform(&task, Moment { wall: now, dice: 0 });
            last = outcome(batch, reply, replies)?.0.or(last);
        }
        batch.leave();
        if cursor == 0 {
            replies.ok();
            return last;
        }
    }
}

impl Answer {
    /// Writes the answer as a reply.
    pub(super) fn write(&self, replies: &mut Replies) {
        match self {
            Self::Ok => replies.ok(),
            Self::Nil => replies.null(),
            Self::NilArray => replies.null_array(),
            Self::Integer(number) => replies.integer(*number),
            Self::Double(number) => replies.double(*number),
            Self::Status(word) => replies.simple(word),
            Self::Bulk(bytes) => replies.bulk(bytes),
            Self::Array(all) => {
                replies.array(all.len());
                all.iter().for_each(|one| one.write(replies));
            }
            Self::Set(all) => {
                replies.set(all.len());
                all.iter().for_each(|one| one.write(replies));
            }
            Self::Map(all) => {
                replies.map(all.len() / 2);
                all.iter().for_each(|one| one.write(replies));
            }
            Self::Pairs(all) => {
                replies.pairs(all.len() / 2);
                for pair in all.chunks_exact(2) {
                    replies.pair();
                    pair.iter().for_each(|one| one.write(replies));
                }
            }
            Self::Refused(refused) => replies.error(refused.to_string()),
            Self::Misread(text) => replies.error(text),
        }
    }
}
