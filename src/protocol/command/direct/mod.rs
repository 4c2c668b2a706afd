//! *Direct* commands, which the executing replica parses from their raw arguments.
//!
//! Other commands on keys are first parsed into an `Operation`, which programs can also build and pass to
//! `Client::execute`. A direct command enters the log as an `ArgumentList` instead. Every voter must therefore parse it
//! alike, so its parsing may change only with the wire level.
//!
//! Each command is one function that checks its arguments and keys before it writes, in Redis' order and with Redis'
//! errors. Only a reply that is too large may be found afterwards. The whole task or script is then refused, and its
//! writes are discarded.

pub(super) mod bits;
pub(crate) mod blocking;
pub(super) mod hyperloglog;
pub(super) mod keys;
pub(super) mod sort;
pub(super) mod sorted;
pub(super) mod streams;

use serde::{Deserialize, Serialize};

use super::operation::{Answer, Argument, Execution, Operation, Why, perform_in_any_mode};
use super::parse::DirectResult;
use super::parse::{
    Arguments, Call, Command, CommandError, CommandRequest, Flags, OwnedArguments, Run,
    supported_command,
};
use crate::protocol::store::Extent;

/// A direct command's name and arguments.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ArgumentList<'a>(#[serde(borrow)] pub(crate) Vec<Argument<'a>>);

impl<'a> From<Arguments<'a>> for ArgumentList<'a> {
    fn from(arguments: Arguments<'a>) -> Self {
        Self(arguments.iter().map(Argument).collect())
    }
}

impl<'a> ArgumentList<'a> {
    /// Returns the row of the command table for this command, or for its subcommand if it has one.
    fn command(&self) -> Option<&'static Command> {
        let command = supported_command(self.0.first()?)?;
        self.0.get(1).and_then(|name| command.subcommand(name)).or(Some(command))
    }

    /// Whether the command has all of `flags`.
    pub(crate) fn has_flags(&self, flags: Flags) -> bool {
        self.command().is_some_and(|command| command.flags.has(flags))
    }

    /// Whether the answer may contain the current time or an idle time.
    pub(crate) fn reads_clock(&self) -> bool {
        let is_named = |name: &[u8]| {
            self.0.first().is_some_and(|argument| argument.eq_ignore_ascii_case(name))
        };
        is_named(b"xpending") || is_named(b"xinfo") || is_named(b"time")
    }

    /// Returns how much of its keys the command touches, if it is a read: only their cheap metadata (`HEADER`), or
    /// possibly all their cells (`Whole`).
    pub(super) fn extent(&self) -> Extent {
        match self.command().map(|command| command.name) {
            Some("xlen" | "bitfield_ro") => Extent::HEADER,
            _ => Extent::Whole(0),
        }
    }

    /// Whether the command is a valid `FLUSHDB`.
    pub(crate) fn is_flush(&self) -> bool {
        let is_option = |argument: &Argument<'_>| {
            argument.eq_ignore_ascii_case(b"sync") || argument.eq_ignore_ascii_case(b"async")
        };
        self.0.len() <= 2
            && self.0.iter().skip(1).all(is_option)
            && self.command().is_some_and(|command| command.name == "flushdb")
    }

    /// Returns the reason why the command needs the total order of strong mode, if it does.
    pub(crate) fn needs_order(&self) -> Option<Why> {
        self.command()?.needs_order
    }

    pub(crate) fn to_owned_arguments(&self) -> OwnedArguments {
        self.0.iter().map(|argument| argument.0).collect()
    }

    /// Returns the command's keys, or none if its arguments are invalid.
    pub(crate) fn keys(&self) -> Vec<Argument<'a>> {
        let owned = self.to_owned_arguments();
        let positions = Call::new(owned.arguments()).ok().and_then(|call| call.key_positions());
        positions.into_iter().flatten().filter_map(|index| self.0.get(index).copied()).collect()
    }

    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Answer {
        perform(cx, self.to_owned_arguments().arguments())
    }
}

/// Executes a command, without checking whether the consistency mode allows it.
fn perform(cx: &mut Execution<'_>, arguments: Arguments<'_>) -> Answer {
    let Ok(Call { command: command @ Command { run: Some(Run::Direct(run)), .. }, .. }) =
        Call::new(arguments)
    else {
        // A node of a newer release has sent the command. `Misread` is an error reply with any text.
        return Answer::Misread(b"ERR this node cannot execute the command; upgrade it".to_vec());
    };
    // A direct command may read what it has just written. `start_staging` makes its writes visible to its later reads.
    if command.flags.has(Flags::WRITE) {
        cx.start_staging();
    }
    // Reset the keyspace events that an earlier command of a transaction or script may have set.
    cx.set_events("", "");
    // `run.0` is the command's function.
    match run.0(cx, &CommandRequest { arguments, now: cx.now() }) {
        Ok(answer) => answer,
        Err(CommandError::Refused(refused)) => refused.into(),
        Err(error) => Answer::Misread(error.text(command.name)),
    }
}

/// Returns the error text for a stream write in eventual mode.
pub(crate) fn needs_strong_error(command_name: &str) -> String {
    format!(
        "NEEDSSTRONG {command_name} writes to a stream, whose IDs and consumer groups need one order. Run `quorumor mode \
         strong`; `--conditional-writes local` does not cover streams"
    )
}

/// Performs an operation as part of a direct command, without checking whether the consistency mode allows it.
fn perform_operation(cx: &mut Execution<'_>, operation: &Operation<'_>) -> DirectResult {
    match perform_in_any_mode(cx, operation)? {
        Answer::Refused(refused) => Err(refused.into()),
        answer => Ok(answer),
    }
}

/// Builds a RESP3 map from named values. RESP2 encodes it as a flat array.
fn map_answer<const N: usize>(fields: [(&str, Answer); N]) -> Answer {
    Answer::Map(fields.into_iter().flat_map(|(name, value)| [Answer::bulk(name), value]).collect())
}
