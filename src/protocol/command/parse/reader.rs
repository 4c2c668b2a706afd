//! What a client asks for: its words made into an operation.
//!
//! One function per command reads the arguments behind its name, whose number has been checked, and
//! one file per kind of value has those functions. They judge in Redis' order and with Redis' texts;
//! what depends on what a key holds is left to the operation. Times that a client gives relative to
//! now stay so, as in strong mode it is the log that says when that is.
//!
//! Some commands look at their key before they read all arguments; see [`Asked::behind_key`].

use std::fmt;

use super::arguments::{Arguments, integer};
use crate::protocol::command::operation::{
    Answer, Argument, Ends, Expiry, Keys, Operation, Part, Refused, exact_score, float,
};
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Kind;

/// The longest pattern that a client may ask with. Matching takes up to pattern times text steps, so
/// a pattern of megabytes against long keys would hold up everybody else; Redis has no limit.
pub const PATTERN_BYTES_MAX: usize = 4096;

/// What a client is told whose pattern is longer than that.
pub(crate) const PATTERN_TOO_LONG: &str = "ERR pattern is longer than 4096 bytes";

/// What a client is told of a number that must have 32 bits, as of a database.
pub(crate) const NOT_SMALL: &str =
    "ERR value is out of range, value must between -2147483648 and 2147483647";

/// The operation that a request is.
pub(in crate::protocol::command) type Read<'a> = Result<Operation<'a>, Misread>;

/// Half of the greatest number.
const HALF_MAX: u64 = i64::MAX as u64 / 2;

/// Makes an operation of a request.
#[derive(Clone, Copy)]
pub(super) struct Ask(pub(super) for<'a> fn(&Asked<'a>) -> Read<'a>);

/// A request: the arguments, the command's name included, and when it came.
pub(in crate::protocol::command) struct Asked<'a> {
    pub(in crate::protocol::command) arguments: Arguments<'a>,
    pub(in crate::protocol::command) now: WallTime,
}

/// Why a request is no operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Misread {
    /// What an operation says as well.
    Refused(Refused),
    /// A text for this case alone.
    Text(&'static str),
    /// The same with a client's words in it.
    Owned(Vec<u8>),
    /// A time that is none, of the command.
    BadTime,
    /// The number of arguments depends on the others and is wrong.
    Arity,
    /// Not an option.
    Option(Vec<u8>),
}

impl From<Refused> for Misread {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl Misread {
    /// What the client is told, for the command of that name.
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
                let shown = option.get(..128).unwrap_or(option);
                [b"ERR Unsupported option ", shown].concat()
            }
        }
    }
}

impl fmt::Debug for Ask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ask")
    }
}

impl<'a> Asked<'a> {
    pub(in crate::protocol::command) fn len(&self) -> usize {
        self.arguments.len()
    }

    pub(in crate::protocol::command) fn word(&self, index: usize) -> Argument<'a> {
        Argument(self.arguments.at(index))
    }

    pub(in crate::protocol::command) fn words(&self, from: usize) -> Vec<Argument<'a>> {
        self.arguments.skip(from).iter().map(Argument).collect()
    }

    pub(in crate::protocol::command) fn integer(&self, index: usize) -> Result<i64, Misread> {
        Ok(integer(self.arguments.at(index)).ok_or(Refused::NotInteger)?)
    }

    /// A number of 32 bits.
    pub(in crate::protocol::command) fn small(&self, index: usize) -> Result<i32, Misread> {
        i32::try_from(self.integer(index)?).map_err(|_| Misread::Text(NOT_SMALL))
    }

    pub(super) fn float(&self, index: usize) -> Result<f64, Misread> {
        Ok(float(self.arguments.at(index)).ok_or(Refused::NotFloat)?)
    }

    pub(super) fn score(&self, index: usize) -> Result<f64, Misread> {
        Ok(exact_score(self.arguments.at(index)).ok_or(Refused::NotFloat)?)
    }

    /// A number that is at least so great; else, and if it is none, the client is told `text`.
    pub(in crate::protocol::command) fn at_least(
        &self,
        least: u64,
        index: usize,
        text: &'static str,
    ) -> Result<u64, Misread> {
        let number = integer(self.arguments.at(index)).and_then(|it| u64::try_from(it).ok());
        number.filter(|number| *number >= least).ok_or(Misread::Text(text))
    }

    /// A count that is not negative.
    pub(super) fn positive(&self, index: usize) -> Result<u64, Misread> {
        self.at_least(0, index, "ERR value is out of range, must be positive")
    }

    /// How many elements are wanted at random: negative if one may come more than once.
    pub(super) fn random_count(&self, index: usize) -> Result<i64, Misread> {
        match self.integer(index)? {
            i64::MIN => Err(Misread::Text(
                "ERR value is out of range, value must between -9223372036854775807 and \
                 9223372036854775807",
            )),
            count => Ok(count),
        }
    }

    /// `key [count [word]]`: how many elements are wanted at random, and whether each with what the word names.
    pub(super) fn chosen(&self, word: &str) -> Result<(Option<i64>, bool), Misread> {
        let count = if self.len() > 2 { Some(self.random_count(2)?) } else { None };
        match self.len() {
            2 | 3 => Ok((count, false)),
            // Twice as many replies must still be a number.
            4 if self.is(3, word) => match count.map_or(0, i64::unsigned_abs) {
                ..=HALF_MAX => Ok((count, true)),
                _ => Err(Misread::Text("ERR value is out of range")),
            },
            _ => Err(Refused::Syntax.into()),
        }
    }

    /// An option as clients may write it, in either case.
    pub(in crate::protocol::command) fn is(&self, index: usize, option: &str) -> bool {
        self.arguments.get(index).is_some_and(|it| it.eq_ignore_ascii_case(option.as_bytes()))
    }

    /// The pairs from an argument on.
    pub(super) fn pairs(&self, from: usize) -> Result<Vec<(Argument<'a>, Argument<'a>)>, Misread> {
        if self.len() <= from || !(self.len() - from).is_multiple_of(2) {
            return Err(Misread::Arity);
        }
        Ok((from..self.len()).step_by(2).map(|at| (self.word(at), self.word(at + 1))).collect())
    }

    /// `numkeys key [key ...]` from an argument on, and where it goes on; nothing if there are fewer.
    pub(in crate::protocol::command) fn counted_keys(
        &self,
        at: usize,
    ) -> Result<Option<(Vec<Argument<'a>>, usize)>, Misread> {
        let count = self.at_least(1, at, "ERR numkeys should be greater than 0")?;
        let count = usize::try_from(count).ok().filter(|count| *count < self.len() - at);
        Ok(count
            .map(|count| ((at + 1..=at + count).map(|at| self.word(at)).collect(), at + 1 + count)))
    }

    /// `[COUNT count]` at the end of a pop from several keys.
    pub(in crate::protocol::command) fn pop_count(&self, at: usize) -> Result<u64, Misread> {
        let has_count = self.is(at, "count") && at + 1 < self.len();
        let count = if has_count {
            self.at_least(1, at + 1, "ERR count should be greater than 0")?
        } else {
            1
        };
        if at + 2 * usize::from(has_count) < self.len() {
            Err(Refused::Syntax.into())
        } else {
            Ok(count)
        }
    }

    /// A pattern; see [`PATTERN_BYTES_MAX`].
    pub(super) fn pattern(&self, index: usize) -> Result<Argument<'a>, Misread> {
        match self.arguments.at(index).len() {
            ..=PATTERN_BYTES_MAX => Ok(self.word(index)),
            _ => Err(Misread::Text(PATTERN_TOO_LONG)),
        }
    }

    /// What is read of the arguments behind a key that Redis looks at first: what is wrong with them is said only
    /// where that holds such a value, and without the key the answer is `absent`.
    pub(super) fn behind_key(
        &self,
        kind: Kind,
        absent: fn() -> Answer,
        read: Read<'a>,
    ) -> Read<'a> {
        match read {
            Err(Misread::Refused(fault)) => {
                let (key, absent) = (self.word(1), absent());
                Ok(Operation::Keys(Keys::Faulty { key, kind, absent, fault }))
            }
            read => read,
        }
    }

    /// `key cursor [MATCH pattern] [COUNT count]`, of which `scan` makes an operation.
    pub(super) fn part(
        &self,
        kind: Kind,
        scan: impl FnOnce(Argument<'a>, Part<'a>) -> Operation<'a>,
    ) -> Read<'a> {
        let cursor = self.cursor(2)?;
        let part = match self.part_from(cursor, 3) {
            Ok((_, Some(_))) => Err(Refused::Syntax.into()),
            part => part.map(|(part, _)| scan(self.word(1), part)),
        };
        let nothing = || Answer::Array(vec![Answer::bulk("0"), Answer::Array(Vec::new())]);
        self.behind_key(kind, nothing, part)
    }

    /// Where a scan goes on.
    pub(super) fn cursor(&self, at: usize) -> Result<u64, Misread> {
        let text = std::str::from_utf8(self.arguments.at(at)).unwrap_or("none");
        // As in C, none is the first, and a negative one is beyond all that there is.
        let negative = || text.parse().ok().map(i64::cast_unsigned);
        let cursor = if text.is_empty() { Some(0) } else { text.parse().ok().or_else(negative) };
        cursor.ok_or(Misread::Text("ERR invalid cursor"))
    }

    /// `[MATCH pattern] [COUNT count] [TYPE type]` from an argument on.
    pub(super) fn part_from(
        &self,
        cursor: u64,
        at: usize,
    ) -> Result<(Part<'a>, Option<Argument<'a>>), Misread> {
        let (mut part, mut kind) = (Part { cursor, count: 10, pattern: None }, None);
        for at in (at..self.len()).step_by(2) {
            if at + 1 == self.len() {
                return Err(Refused::Syntax.into());
            } else if self.is(at, "match") {
                part.pattern = Some(self.pattern(at + 1)?);
            } else if self.is(at, "count") {
                let count = self.integer(at + 1)?;
                part.count =
                    u64::try_from(count).ok().filter(|it| *it > 0).ok_or(Refused::Syntax)?;
            } else if self.is(at, "type") {
                kind = Some(self.word(at + 1));
            } else {
                return Err(Refused::Syntax.into());
            }
        }
        Ok((part, kind))
    }

    /// A time in seconds or milliseconds, from now or from 1970.
    pub(super) fn time(&self, index: usize, unit: &Unit) -> Result<Ends, Misread> {
        let number = self.integer(index)?;
        let milliseconds = if unit.seconds { number.checked_mul(1_000) } else { Some(number) };
        let milliseconds = milliseconds.ok_or(Misread::BadTime)?;
        let now = i64::try_from(self.now.0).unwrap_or(i64::MAX);
        match unit.absolute {
            true => Ok(Ends::At(milliseconds)),
            false if milliseconds.checked_add(now).is_none() => Err(Misread::BadTime),
            false => Ok(Ends::After(milliseconds)),
        }
    }

    /// A time to which a value is set, which Redis wants to be positive.
    pub(super) fn deadline(&self, index: usize, unit: &Unit) -> Result<Expiry, Misread> {
        match self.integer(index)? {
            ..=0 => Err(Misread::BadTime),
            _ => self.time(index, unit).map(Expiry::Ends),
        }
    }
}

/// What a client's time means.
#[derive(PartialEq)]
pub(super) struct Unit {
    pub(super) seconds: bool,
    pub(super) absolute: bool,
}

impl Unit {
    /// EX, PX, EXAT and PXAT.
    pub(super) fn of(option: &[u8]) -> Option<Self> {
        let is = |word: &str| option.eq_ignore_ascii_case(word.as_bytes());
        let (seconds, absolute) = (is("ex") || is("exat"), is("exat") || is("pxat"));
        (seconds || absolute || is("px")).then_some(Self { seconds, absolute })
    }
}

/// The result of such a command.
pub(in crate::protocol::command) type Done = Result<Answer, Misread>;
