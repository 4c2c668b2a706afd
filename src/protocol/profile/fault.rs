//! A scheduled node failure in a `compare` run. The node stops communicating, and still has its in-memory state if it
//! returns.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use humantime::{format_duration, parse_duration};

const TIME_MAX: Duration = Duration::from_secs(3_600);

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
    pub(crate) fn end(self) -> Option<Duration> {
        Some(self.start + self.length?)
    }

    pub(crate) fn covers(self, at: Duration) -> bool {
        self.start <= at && self.end().is_none_or(|end| at < end)
    }

    fn parse(text: &str) -> Option<Self> {
        let time = |text: &str| parse_duration(text.trim()).ok().filter(|it| *it <= TIME_MAX);
        let (who, when) = text.split_once('@')?;
        let node = match who.trim().strip_prefix(['n', 'N']) {
            _ if who.trim().eq_ignore_ascii_case("primary") => None,
            Some(name) => Some(name.parse::<usize>().ok()?.checked_sub(1)?),
            None => Some(who.trim().parse().ok()?),
        };
        let (start, length) = match when.split_once('+') {
            Some((start, length)) => (start, Some(time(length).filter(|it| !it.is_zero())?)),
            None => (when, None),
        };
        Some(Self { node, start: time(start)?, length })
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

/// The alternate form names the node as charts do.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = |it| format_duration(it).to_string().replace(' ', "");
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
