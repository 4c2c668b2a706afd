//! A scheduled node failure in a `compare` run. The node stops communicating, and still has its in-memory state if it
//! returns.
//!
//! It is written as `NODE@START` or `NODE@START+LENGTH`, such as `primary@1s` or `n3@500ms+2s`. The node is `primary`,
//! a name counted from `n1`, or a bare number counted from 0.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::text::time::{format_duration, parse_duration};

/// The latest start, and the longest length.
const TIME_MAX: Duration = Duration::from_secs(3_600);

/// The failure of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The node's number in the profile, where the first primary is 0. `None` means the node that is primary at that
    /// time.
    pub(crate) node: Option<usize>,
    /// When the node fails, counted from the start of the load.
    pub(crate) start: Duration,
    /// `None` if the node never returns.
    pub(crate) length: Option<Duration>,
}

impl Fault {
    /// Returns when the node comes back, or `None` if it never does.
    pub(crate) fn end(self) -> Option<Duration> {
        Some(self.start + self.length?)
    }

    /// Whether the node is down at this time.
    pub(crate) fn covers(self, at: Duration) -> bool {
        self.start <= at && self.end().is_none_or(|end| at < end)
    }

    fn parse(text: &str) -> Option<Self> {
        let parse_time = |text: &str| parse_duration(text.trim()).ok().filter(|it| *it <= TIME_MAX);
        let (who, when) = text.split_once('@')?;
        let node = match who.trim().strip_prefix(['n', 'N']) {
            _ if who.trim().eq_ignore_ascii_case("primary") => None,
            // `n1` is node 0.
            Some(digits) => Some(digits.parse::<usize>().ok()?.checked_sub(1)?),
            None => Some(who.trim().parse().ok()?),
        };
        let (start, length) = match when.split_once('+') {
            Some((start, length)) => (start, Some(parse_time(length).filter(|it| !it.is_zero())?)),
            None => (when, None),
        };
        Some(Self { node, start: parse_time(start)?, length })
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text).ok_or(format!(
            "{text:?} is not a fault: expected NODE@START or NODE@START+LENGTH with times up to 1h, such as \
             primary@1s or n3@500ms+3s (the first node is n1)"
        ))
    }
}

/// Writes the node as a bare number. The alternate form (`{:#}`) uses its name instead, such as `n1`, as charts do.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |it| format_duration(it).replace(' ', "");
        match self.node {
            None => write!(f, "primary@{}", time(self.start))?,
            Some(node) if f.alternate() => {
                write!(f, "n{}@{}", node.saturating_add(1), time(self.start))?
            }
            Some(node) => write!(f, "{node}@{}", time(self.start))?,
        }
        self.length.map_or(Ok(()), |length| write!(f, "+{}", time(length)))
    }
}
