//! Parses a Redis command, given as a list of arguments, into its keys and its [`Operation`].
//!
//! [`Call`] is the entry point. It needs no connection and no node, so a listener, a script and a router
//! can all use it. A caller without a RESP buffer collects its arguments into an [`OwnedArguments`].
//!
//! `table` lists the commands, `spec` defines its rows and `lookup` searches it. `reader` and one file per
//! data type parse the arguments.

mod arguments;
mod hashes;
mod keys;
mod lists;
mod lookup;
mod reader;
mod sets;
mod sorted;
mod spec;
mod table;
mod text;

use smallvec::SmallVec;

pub use arguments::Arguments;
pub(crate) use arguments::integer;
pub(crate) use arguments::{OwnedArguments, Span};
pub(super) use lists::{end_at, list_pop_at};
pub(crate) use lookup::supported_command;
pub use lookup::{Refusal, find};
pub(super) use reader::CommandRequest;
pub(in crate::protocol::command) use reader::DirectResult;
pub(crate) use reader::PATTERN_BYTES_MAX;
pub(crate) use reader::{CommandError, NOT_INT32, PATTERN_TOO_LONG};
pub use spec::{Command, Flags, Group, Verb};
pub(crate) use spec::{Movable, Run};
pub(crate) use table::SUPPORTED;

use self::reader::OperationParser;
use crate::protocol::command::operation::Operation;
use crate::protocol::command::script::{Invocation, Script};
use crate::protocol::command::task::Step;
use crate::protocol::model::time::WallTime;

/// A command with its arguments, including its name, whose arity has been checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'c, 'a> {
    pub(crate) command: &'c Command,
    pub(crate) arguments: Arguments<'a>,
}

impl<'a> Call<'_, 'a> {
    /// Looks up the command and checks its arity.
    pub(crate) fn new(arguments: Arguments<'a>) -> Result<Self, Refusal> {
        Ok(Self { command: find(arguments)?, arguments })
    }

    /// Names the command for a `NEEDSSTRONG` error. If only an option makes it need strong mode, that is named too.
    pub(crate) fn name_with_option(&self) -> String {
        const OPTIONS: [&str; 6] = ["INCR", "NX", "XX", "GT", "LT", "GET"];
        let after = |count| self.arguments.skip(count).iter();
        let options: Vec<_> = match self.command.name {
            "set" | "expire" | "expireat" | "pexpire" | "pexpireat" => after(3).collect(),
            // The first score ends the options.
            "zadd" => after(2)
                .take_while(|it| {
                    it.iter().all(u8::is_ascii_alphabetic) && !it.eq_ignore_ascii_case(b"inf")
                })
                .collect(),
            "lrem" => return format!("LREM ... {}", self.arguments.at(2).escape_ascii()),
            _ => Vec::new(),
        };
        let is_given =
            |name: &&str| options.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        let name = self.command.name.to_ascii_uppercase().replace('|', " ");
        OPTIONS
            .into_iter()
            .find(is_given)
            .map_or(name.clone(), |option| format!("{name} ... {option}"))
    }

    /// Returns the call's keys, or `None` if the arguments that locate them, such as `numkeys`, are invalid.
    pub(crate) fn keys(&self) -> Option<impl ExactSizeIterator<Item = &'a [u8]> + use<'a>> {
        let arguments = self.arguments;
        Some(self.key_positions()?.into_iter().map(move |index| arguments.at(index)))
    }

    /// Returns the positions of the call's keys among the arguments.
    pub(crate) fn key_positions(&self) -> Option<SmallVec<[usize; 4]>> {
        // A negative index in the command table counts from the end.
        let position = |index: i16| match usize::try_from(index) {
            Ok(index) => index,
            Err(_) => self.arguments.len() - usize::from(index.unsigned_abs()),
        };
        let (fixed, stride) = match self.command.keys {
            (0, ..) => (0..0, 1),
            (first, last, stride) => (position(first)..position(last) + 1, stride.unsigned_abs()),
        };
        // Movable keys are those whose positions depend on the arguments, such as the keys after `numkeys`.
        let movable = self
            .command
            .movable_keys
            .map_or(Some(0..0), |movable| movable.positions(self.arguments))?;
        Some(fixed.step_by(stride.into()).chain(movable).collect())
    }

    /// Whether the call is `FLUSHALL ASYNC` or `FLUSHDB ASYNC`.
    #[inline]
    pub(crate) fn is_async_flush(&self) -> bool {
        self.arguments.len() == 2
            && self.arguments.at(1).eq_ignore_ascii_case(b"async")
            && matches!(self.command.name, "flushall" | "flushdb")
    }

    /// Converts the call to the step of a task for a shard. Returns `None` for a command that is not about keys. For
    /// `EVAL` and its variants, `script` is the script to run, and without one the result is `None` too.
    #[inline]
    pub(crate) fn step(
        &self,
        now: WallTime,
        script: Option<&'a Script>,
    ) -> Option<Result<Step<'a>, CommandError>> {
        match self.command.run {
            _ if self.is_async_flush() => {
                Some(Ok(Step::Flush { is_all: self.command.name == "flushall" }))
            }
            // `run` is set only for the commands that are not parsed into an `Operation`.
            None => self.operation(now).map(|parsed| parsed.map(Step::Operation)),
            Some(Run::Direct(_)) => Some(Ok(Step::Command(self.arguments.into()))),
            Some(Run::Eval { .. }) => {
                let is_read_only = !self.command.may_write();
                Some(Invocation::new(script?, self.arguments, is_read_only).map(Step::Script))
            }
            // The listener answers the subcommands of `SCRIPT` itself.
            Some(Run::Script) => None,
        }
    }

    /// Parses the arguments into an operation. `now` is used to check relative expiry times for overflow. Returns
    /// `None` for a command that is not an operation on keys, such as `PING`.
    #[inline]
    pub(crate) fn operation(&self, now: WallTime) -> Option<Result<Operation<'a>, CommandError>> {
        let OperationParser(parse) = self.command.parser?;
        Some(parse(&CommandRequest { arguments: self.arguments, now }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::operation::{Argument, Text};

    fn split_arguments(line: &str) -> OwnedArguments {
        line.split(' ').map(str::as_bytes).collect()
    }

    #[test]
    fn a_list_of_arguments_parses_without_a_connection() {
        let (get, bad, ping) =
            (split_arguments("GET k"), split_arguments("set k v ex 0"), split_arguments("ping"));
        let operation =
            |owned| Call::new(OwnedArguments::arguments(owned)).unwrap().operation(WallTime(0));
        let Some(Ok(Operation::Text(Text::Get(Argument(key))))) = operation(&get) else {
            panic!("GET is an operation");
        };
        assert_eq!(key, b"k");
        assert!(matches!(operation(&bad), Some(Err(CommandError::BadTime))));
        assert!(operation(&ping).is_none());
        assert!(matches!(Call::new(split_arguments("get").arguments()), Err(Refusal::Arity(_))));
        assert!(matches!(
            Call::new(OwnedArguments::from_iter([]).arguments()),
            Err(Refusal::Unknown)
        ));
    }

    #[test]
    fn a_call_names_its_keys() {
        // Every key is one letter, and `expected` is their concatenation.
        for (line, expected) in [
            ("get a", Some("a")),
            ("mset a 1 b 2", Some("ab")),
            ("copy a b replace", Some("ab")),
            ("object encoding a", Some("a")),
            ("dbsize", Some("")),
            ("sintercard 2 a b", Some("ab")),
            ("sintercard 1 a limit 1", Some("a")),
            ("sintercard 3 a b", None),
            ("sintercard 0 a", None),
            ("zunionstore a 2 b c weights 1 2", Some("abc")),
            ("eval x 0 a", Some("")),
            ("blmpop 0 1 a left", Some("a")),
            ("xreadgroup group streams streams count 1 streams a b > >", Some("ab")),
            ("sort a by store store b store c", Some("ac")),
        ] {
            let owned = split_arguments(line);
            let keys = Call::new(owned.arguments()).unwrap().keys();
            let joined = keys.map(|keys| keys.collect::<Vec<_>>().concat());
            assert_eq!(joined.as_deref(), expected.map(str::as_bytes), "{line}");
        }
    }
}
