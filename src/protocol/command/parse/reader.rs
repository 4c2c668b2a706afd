//! Helpers for parsing a request's arguments into an operation, and the errors of parsing.
//!
//! Each command has one parser function, in the file of its data type, which runs after the arity check. Parsers
//! validate in Redis' order and with Redis' error texts. Checks that depend on a key's content are left to the
//! operation. Relative times stay relative, because in strong mode the log decides the current time.
//!
//! Some commands check their key before they validate all arguments; see [`CommandRequest::check_key_first`].

use std::fmt;

use super::arguments::{Arguments, integer};
use crate::protocol::command::operation::{
    Answer, Argument, Ends, Expiry, Keys, Operation, Part, Refused, exact_score, float,
};
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Kind;

/// The maximum length of a glob pattern. Matching takes up to pattern length times text length steps, so a pattern of
/// megabytes against long keys would block all other clients. Redis has no limit.
pub(crate) const PATTERN_BYTES_MAX: usize = 4096;

/// The error for a pattern that exceeds `PATTERN_BYTES_MAX`.
pub(crate) const PATTERN_TOO_LONG: &str = "ERR pattern is longer than 4096 bytes";

/// The error for an argument that must fit 32 bits, such as a database index.
pub(crate) const NOT_INT32: &str =
    "ERR value is out of range, value must between -2147483648 and 2147483647";

/// The maximum length of an unsupported option that an error quotes.
const QUOTED_BYTES_MAX: usize = 128;

/// The `COUNT` of a scan that does not give one, as in Redis.
const DEFAULT_SCAN_COUNT: u64 = 10;

/// The result of parsing a request into an operation.
pub(in crate::protocol::command) type ParsedOperation<'a> = Result<Operation<'a>, CommandError>;

/// The largest count that can be doubled within an `i64`.
const DOUBLED_COUNT_MAX: u64 = i64::MAX as u64 / 2;

/// A function that parses a request into an operation.
#[derive(Clone, Copy)]
pub(super) struct OperationParser(
    pub(super) for<'a> fn(&CommandRequest<'a>) -> ParsedOperation<'a>,
);

/// A request to parse: its arguments, and its time of arrival. Argument 0 is the command's name. A missing argument
/// reads as empty.
pub(in crate::protocol::command) struct CommandRequest<'a> {
    pub(in crate::protocol::command) arguments: Arguments<'a>,
    pub(in crate::protocol::command) now: WallTime,
}

/// An error in parsing a request, or in executing a *direct* command, which is parsed and executed in one function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CommandError {
    /// An error that operations can return too.
    Refused(Refused),
    /// A fixed error text.
    Text(&'static str),
    /// An error text that is built at run time, usually to quote the client's arguments.
    Owned(Vec<u8>),
    /// An invalid expiry time. The text names the command.
    BadTime,
    /// A wrong number of arguments that the table's arity cannot detect, such as an incomplete pair.
    Arity,
    /// An unsupported option.
    Option(Vec<u8>),
}

impl From<Refused> for CommandError {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl CommandError {
    /// Returns the error text for the client. `command` is the command's name.
    pub(crate) fn text(&self, command: &str) -> Vec<u8> {
        match self {
            Self::Refused(refused) => refused.to_string().into_bytes(),
            Self::Text(text) => text.as_bytes().to_vec(),
            Self::Owned(text) => text.clone(),
            Self::BadTime => format!("ERR invalid expire time in '{command}' command").into_bytes(),
            Self::Arity => {
                format!("ERR wrong number of arguments for '{command}' command").into_bytes()
            }
            Self::Option(option) => {
                let quoted = option.get(..QUOTED_BYTES_MAX).unwrap_or(option);
                [b"ERR Unsupported option ", quoted].concat()
            }
        }
    }
}

impl fmt::Debug for OperationParser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ask")
    }
}

impl<'a> CommandRequest<'a> {
    pub(in crate::protocol::command) fn len(&self) -> usize {
        self.arguments.len()
    }

    pub(in crate::protocol::command) fn argument(&self, index: usize) -> Argument<'a> {
        Argument(self.arguments.at(index))
    }

    pub(in crate::protocol::command) fn arguments_from(&self, from: usize) -> Vec<Argument<'a>> {
        self.arguments.skip(from).iter().map(Argument).collect()
    }

    pub(in crate::protocol::command) fn integer(&self, index: usize) -> Result<i64, CommandError> {
        Ok(integer(self.arguments.at(index)).ok_or(Refused::NotInteger)?)
    }

    /// Parses a 32-bit integer.
    pub(in crate::protocol::command) fn int32(&self, index: usize) -> Result<i32, CommandError> {
        i32::try_from(self.integer(index)?).map_err(|_| CommandError::Text(NOT_INT32))
    }

    pub(super) fn float(&self, index: usize) -> Result<f64, CommandError> {
        Ok(float(self.arguments.at(index)).ok_or(Refused::NotFloat)?)
    }

    pub(super) fn score(&self, index: usize) -> Result<f64, CommandError> {
        Ok(exact_score(self.arguments.at(index)).ok_or(Refused::NotFloat)?)
    }

    /// Parses an integer that is at least `min`. Fails with `text` if the argument is smaller or not an integer.
    pub(in crate::protocol::command) fn integer_at_least(
        &self,
        min: u64,
        index: usize,
        text: &'static str,
    ) -> Result<u64, CommandError> {
        let number =
            integer(self.arguments.at(index)).and_then(|number| u64::try_from(number).ok());
        number.filter(|number| *number >= min).ok_or(CommandError::Text(text))
    }

    /// Parses a non-negative count.
    pub(super) fn non_negative(&self, index: usize) -> Result<u64, CommandError> {
        self.integer_at_least(0, index, "ERR value is out of range, must be positive")
    }

    /// Parses the count of a random choice, which is negative if elements may repeat.
    pub(super) fn random_count(&self, index: usize) -> Result<i64, CommandError> {
        match self.integer(index)? {
            i64::MIN => Err(CommandError::Text(
                "ERR value is out of range, value must between -9223372036854775807 and \
                 9223372036854775807",
            )),
            count => Ok(count),
        }
    }

    /// Parses `key [count [option]]` of a random choice. Returns the count, and whether the option, such as
    /// `WITHVALUES`, was given.
    pub(super) fn random_options(&self, option: &str) -> Result<(Option<i64>, bool), CommandError> {
        let count = if self.len() > 2 { Some(self.random_count(2)?) } else { None };
        match self.len() {
            2 | 3 => Ok((count, false)),
            // The option doubles the reply's length, which must still fit an `i64`.
            4 if self.is(3, option) => match count.map_or(0, i64::unsigned_abs) {
                ..=DOUBLED_COUNT_MAX => Ok((count, true)),
                _ => Err(CommandError::Text("ERR value is out of range")),
            },
            _ => Err(Refused::Syntax.into()),
        }
    }

    /// Whether argument `index` equals `option`, ignoring case.
    pub(in crate::protocol::command) fn is(&self, index: usize, option: &str) -> bool {
        self.arguments
            .get(index)
            .is_some_and(|argument| argument.eq_ignore_ascii_case(option.as_bytes()))
    }

    /// Parses the arguments from index `from` on as one or more pairs.
    pub(super) fn pairs(
        &self,
        from: usize,
    ) -> Result<Vec<(Argument<'a>, Argument<'a>)>, CommandError> {
        if self.len() <= from || !(self.len() - from).is_multiple_of(2) {
            return Err(CommandError::Arity);
        }
        Ok((from..self.len())
            .step_by(2)
            .map(|index| (self.argument(index), self.argument(index + 1)))
            .collect())
    }

    /// Parses `numkeys key [key ...]`, starting at argument `index`. Returns the keys and the index after them, or
    /// `None` if fewer than `numkeys` arguments follow.
    pub(in crate::protocol::command) fn counted_keys(
        &self,
        index: usize,
    ) -> Result<Option<(Vec<Argument<'a>>, usize)>, CommandError> {
        let count = self.integer_at_least(1, index, "ERR numkeys should be greater than 0")?;
        let count = usize::try_from(count).ok().filter(|count| *count < self.len() - index);
        Ok(count.map(|count| {
            let keys = (index + 1..=index + count).map(|key_index| self.argument(key_index));
            (keys.collect(), index + 1 + count)
        }))
    }

    /// Parses `[COUNT count]` at argument `index`, which must be the end of the command. The default is 1.
    pub(in crate::protocol::command) fn pop_count(
        &self,
        index: usize,
    ) -> Result<u64, CommandError> {
        let has_count = self.is(index, "count") && index + 1 < self.len();
        let count = if has_count {
            self.integer_at_least(1, index + 1, "ERR count should be greater than 0")?
        } else {
            1
        };
        let has_extra_arguments = index + 2 * usize::from(has_count) < self.len();
        if has_extra_arguments { Err(Refused::Syntax.into()) } else { Ok(count) }
    }

    /// Parses a glob pattern; see [`PATTERN_BYTES_MAX`].
    pub(super) fn pattern(&self, index: usize) -> Result<Argument<'a>, CommandError> {
        match self.arguments.at(index).len() {
            ..=PATTERN_BYTES_MAX => Ok(self.argument(index)),
            _ => Err(CommandError::Text(PATTERN_TOO_LONG)),
        }
    }

    /// Defers a parse error in `parsed`, for commands in which Redis checks the key first. For example, `HSCAN` with an
    /// invalid option returns an empty page if the key does not exist.
    ///
    /// The resulting operation (`Keys::Faulty`) reports the error only if the key has type `kind`, and answers `absent`
    /// if the key does not exist. Only `Refused` errors are deferred.
    pub(super) fn check_key_first(
        &self,
        kind: Kind,
        absent: fn() -> Answer,
        parsed: ParsedOperation<'a>,
    ) -> ParsedOperation<'a> {
        match parsed {
            Err(CommandError::Refused(fault)) => {
                let (key, absent) = (self.argument(1), absent());
                Ok(Operation::Keys(Keys::Faulty { key, kind, absent, fault }))
            }
            parsed => parsed,
        }
    }

    /// Parses `key cursor [MATCH pattern] [COUNT count]`, and builds the operation with `scan`.
    pub(super) fn scan_operation(
        &self,
        kind: Kind,
        scan: impl FnOnce(Argument<'a>, Part<'a>) -> Operation<'a>,
    ) -> ParsedOperation<'a> {
        let cursor = self.cursor(2)?;
        let operation = match self.scan_options(cursor, 3) {
            // Only `SCAN` has the option `TYPE`.
            Ok((_, Some(_))) => Err(Refused::Syntax.into()),
            options => options.map(|(page, _)| scan(self.argument(1), page)),
        };
        let empty_page = || Answer::Array(vec![Answer::bulk("0"), Answer::Array(Vec::new())]);
        self.check_key_first(kind, empty_page, operation)
    }

    /// Parses a scan cursor.
    pub(super) fn cursor(&self, index: usize) -> Result<u64, CommandError> {
        // Invalid UTF-8 is replaced by a text that does not parse either.
        let text = std::str::from_utf8(self.arguments.at(index)).unwrap_or("none");
        // As with C's `strtoul`, an empty string is 0, and a negative number wraps around to a cursor past the end.
        let negative = || text.parse().ok().map(i64::cast_unsigned);
        let cursor = if text.is_empty() { Some(0) } else { text.parse().ok().or_else(negative) };
        cursor.ok_or(CommandError::Text("ERR invalid cursor"))
    }

    /// Parses `[MATCH pattern] [COUNT count] [TYPE type]`, starting at argument `start`. Returns a `Part`, which
    /// describes one page of the scan, and the type name.
    pub(super) fn scan_options(
        &self,
        cursor: u64,
        start: usize,
    ) -> Result<(Part<'a>, Option<Argument<'a>>), CommandError> {
        let (mut page, mut kind) =
            (Part { cursor, count: DEFAULT_SCAN_COUNT, pattern: None }, None);
        for index in (start..self.len()).step_by(2) {
            if index + 1 == self.len() {
                return Err(Refused::Syntax.into());
            } else if self.is(index, "match") {
                page.pattern = Some(self.pattern(index + 1)?);
            } else if self.is(index, "count") {
                let count = self.integer(index + 1)?;
                page.count =
                    u64::try_from(count).ok().filter(|count| *count > 0).ok_or(Refused::Syntax)?;
            } else if self.is(index, "type") {
                kind = Some(self.argument(index + 1));
            } else {
                return Err(Refused::Syntax.into());
            }
        }
        Ok((page, kind))
    }

    /// Parses an expiry time in seconds or milliseconds, relative to now or to 1970.
    pub(super) fn expiry_time(
        &self,
        index: usize,
        unit: &ExpiryUnit,
    ) -> Result<Ends, CommandError> {
        let number = self.integer(index)?;
        let milliseconds = if unit.is_seconds { number.checked_mul(1_000) } else { Some(number) };
        let milliseconds = milliseconds.ok_or(CommandError::BadTime)?;
        let now = i64::try_from(self.now.0).unwrap_or(i64::MAX);
        if unit.is_absolute {
            Ok(Ends::At(milliseconds))
        } else if milliseconds.checked_add(now).is_none() {
            Err(CommandError::BadTime)
        } else {
            Ok(Ends::After(milliseconds))
        }
    }

    /// Parses the expiry time of `SET` and similar commands, which Redis requires to be positive.
    pub(super) fn positive_expiry(
        &self,
        index: usize,
        unit: &ExpiryUnit,
    ) -> Result<Expiry, CommandError> {
        match self.integer(index)? {
            ..=0 => Err(CommandError::BadTime),
            _ => self.expiry_time(index, unit).map(Expiry::Ends),
        }
    }
}

/// The unit and reference point of an expiry argument.
#[derive(PartialEq)]
pub(super) struct ExpiryUnit {
    /// Whether the unit is seconds rather than milliseconds.
    pub(super) is_seconds: bool,
    /// Whether the time counts from 1970 rather than from now.
    pub(super) is_absolute: bool,
}

impl ExpiryUnit {
    /// Parses the option `EX`, `PX`, `EXAT` or `PXAT`.
    pub(super) fn of(option: &[u8]) -> Option<Self> {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        let (is_seconds, is_absolute) = (is("ex") || is("exat"), is("exat") || is("pxat"));
        (is_seconds || is_absolute || is("px")).then_some(Self { is_seconds, is_absolute })
    }
}

/// The result of executing a direct command.
pub(in crate::protocol::command) type DirectResult = Result<Answer, CommandError>;
