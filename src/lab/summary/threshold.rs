//! Parses and checks the conditions of `compare --fail-if`, under which a comparison counts as failed.
//!
//! ```text
//! condition  = metric operator number [unit]        p99>500ms   lost>0   ack.p50>=2ms   p99>1.2x
//! conditions = condition { "," condition }
//! operator   = ">" | ">=" | "<" | "<=" | "=="
//! unit       = "us" | "ms" | "s" | "x"
//! ```
//!
//! The metrics `p50`, `p90`, `p99` and `max` are times from the acknowledgement until all nodes have a write. With the
//! prefix `issue.` they start at the issue instead, and with `ack.` they run from the issue to the acknowledgement. The
//! other metrics are named as in the JSON: `lost`, `diverged`, `unfinished`, `conflicts`, `messages_per_write`,
//! `bytes_per_write` and `acked_per_second`.
//!
//! A time without unit is in milliseconds, as in the JSON; other metrics have no unit. The unit `x` means a multiple of
//! the baseline's value, for any metric, and needs `--baseline`.
//!
//! A condition is checked for each configuration, with the exceptions in `Threshold::rows_to_check`. Times and costs
//! are checked against the median over its runs (one noisy run must not fail a build), and counts against the worst run
//! (one lost write must). A percentile that falls on a write that never finished is *not reached*. It is greater than
//! every number, so `p99>500ms` then fails the comparison.

use std::fmt;
use std::str::FromStr;

use crate::lab::results::statistics::{Percentiles, Spread, ratio};
use crate::lab::summary::row::Row;

/// A condition under which a comparison fails.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Threshold {
    /// The metric that is checked.
    pub(crate) metric: Metric,
    operator: Operator,
    bound: Bound,
    /// The condition as the user wrote it, for messages.
    text: String,
}

/// A metric that a condition can check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    /// A percentile of the time from acknowledgement to arrival at all nodes.
    Converge(Percentile),
    /// A percentile of the time from issue to acknowledgement.
    Ack(Percentile),
    /// A percentile of the time from issue to arrival at all nodes.
    Issue(Percentile),
    /// Lost writes.
    Lost,
    /// Diverged nodes.
    Diverged,
    /// Unfinished writes.
    Unfinished,
    /// Writes dropped for a concurrent one.
    Conflicts,
    /// Messages per write.
    MessagesPerWrite,
    /// Bytes per write.
    BytesPerWrite,
    /// Writes acknowledged per second.
    AckedPerSecond,
}

/// The percentile of a time that a condition checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Percentile {
    /// The median.
    P50,
    /// The 90th percentile.
    P90,
    /// The 99th percentile.
    P99,
    /// The slowest.
    Max,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
    Equal,
}

/// The value that the metric is compared with.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Bound {
    /// A number in the metric's own unit.
    Absolute(f64),
    /// A multiple of what the baseline measured.
    TimesBaseline(f64),
}

/// The result of checking a condition for one configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finding {
    /// The condition is false, so the configuration passes.
    Kept,
    /// The condition is true, so the comparison fails.
    Crossed,
    /// The condition cannot be evaluated, because the metric or the baseline's value is missing.
    Unknown,
}

/// Why a condition cannot be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ThresholdError {
    /// The condition has no operator.
    #[error(
        "{0:?} has no operator: expected a condition such as p99>500ms, with >, >=, <, <= or =="
    )]
    Operator(String),
    /// Not the name of a metric.
    #[error(
        "{0:?} is not a metric: expected p50, p90, p99 or max (from acknowledgement to all; \
         ack.p99 to acknowledgement, issue.p99 from issue to all), lost, diverged, unfinished, \
         conflicts, messages_per_write, bytes_per_write or acked_per_second"
    )]
    Metric(String),
    /// Not a number.
    #[error("{0:?} is not a number with a unit: expected one such as 500ms, 0.5s, 20 or 1.2x")]
    Number(String),
    /// A unit that the metric does not have.
    #[error("{metric} cannot be compared with {bound:?}: its unit is {expected}")]
    Unit {
        /// The metric.
        metric: String,
        /// The bound as written.
        bound: String,
        /// The units that the metric accepts.
        expected: &'static str,
    },
}

impl Threshold {
    /// Whether the bound is a multiple of the baseline's value.
    pub(crate) fn needs_baseline(&self) -> bool {
        matches!(self.bound, Bound::TimesBaseline(_))
    }

    /// Checks the condition for the `current` results, given the baseline's results for the same configuration.
    pub(crate) fn check(&self, current: &Row, baseline: Option<&Row>) -> Finding {
        let value = self.metric.of(current);
        // A missing time was not reached and counts as infinite, but any other missing value is unknown.
        let is_unmeasured = value.is_none() && !self.metric.is_time();
        if is_unmeasured || self.metric.lacks_writes(current) {
            return Finding::Unknown;
        }
        let (value, bound) = match self.bound {
            Bound::Absolute(bound) => (value.unwrap_or(f64::INFINITY), bound),
            Bound::TimesBaseline(bound) => {
                let before = baseline.and_then(|before| self.metric.of(before));
                match (ratio(value, before), value, before) {
                    (Some(ratio), ..) => (ratio, bound),
                    // The baseline reached this percentile, and the current run did not.
                    (None, None, Some(_)) => (f64::INFINITY, bound),
                    _ => return Finding::Unknown,
                }
            }
        };
        if self.operator.holds_for(value, bound) { Finding::Crossed } else { Finding::Kept }
    }

    /// Returns the rows to check, with their indexes.
    ///
    /// Some rows may measure a user's own program in place of Quorumor. Quorumor's rows are then only a reference, and
    /// are skipped. The exceptions are `conflicts` and `bytes_per_write`, which are checked on all rows, because such a
    /// program gets no keys or values.
    pub(in crate::lab) fn rows_to_check<'a>(
        &self,
        rows: &'a [Row],
    ) -> impl Iterator<Item = (usize, &'a Row)> {
        let is_program = |row: &Row| row.conditions.program.is_some();
        let checks_all = matches!(self.metric, Metric::BytesPerWrite | Metric::Conflicts)
            || !rows.iter().any(is_program);
        // Rows without writes are skipped. If all rows lack writes they stay, so that the verdict is unknown.
        let lacks_writes = move |row: &Row| self.metric.lacks_writes(row);
        let all_lack_writes = rows.iter().all(lacks_writes);
        rows.iter().enumerate().filter(move |(_, row)| {
            let is_skipped = lacks_writes(row) && !all_lack_writes;
            (checks_all || is_program(row)) && !is_skipped
        })
    }
}

impl Metric {
    /// Returns the metric's value for a configuration, or `None` if it was not reached or not measured.
    pub(crate) fn of(self, row: &Row) -> Option<f64> {
        let column = |percentiles: &Percentiles, percentile| -> Spread {
            match percentile {
                Percentile::P50 => percentiles.p50,
                Percentile::P90 => percentiles.p90,
                Percentile::P99 => percentiles.p99,
                Percentile::Max => percentiles.max,
            }
        };
        match self {
            Metric::Converge(percentile) => column(&row.converge_ms, percentile).median,
            Metric::Ack(percentile) => column(&row.ack_ms, percentile).median,
            Metric::Issue(percentile) => column(&row.converge_from_issue_ms, percentile).median,
            Metric::Lost => Some(row.lost as f64),
            Metric::Diverged => Some(row.diverged as f64),
            Metric::Unfinished => Some(row.unfinished as f64),
            Metric::Conflicts => Some(row.conflicts as f64),
            Metric::MessagesPerWrite => row.messages_per_write.median,
            Metric::BytesPerWrite => row.bytes_per_write.median,
            Metric::AckedPerSecond => row.acked_per_second.median,
        }
    }

    /// Whether the metric is a time, cost or rate of writes, and the load had no writes.
    fn lacks_writes(self, row: &Row) -> bool {
        row.writes == 0
            && !matches!(self, Self::Lost | Self::Diverged | Self::Unfinished | Self::Conflicts)
    }

    /// Whether the metric is a time.
    pub(crate) fn is_time(self) -> bool {
        matches!(self, Metric::Converge(_) | Metric::Ack(_) | Metric::Issue(_))
    }
}

impl Operator {
    fn holds_for(self, value: f64, bound: f64) -> bool {
        match self {
            Operator::Greater => value > bound,
            Operator::GreaterOrEqual => value >= bound,
            Operator::Less => value < bound,
            Operator::LessOrEqual => value <= bound,
            Operator::Equal => value == bound,
        }
    }
}

/// The operators, each listed before any that is its prefix.
const OPERATORS: [(&str, Operator); 5] = [
    (">=", Operator::GreaterOrEqual),
    ("<=", Operator::LessOrEqual),
    ("==", Operator::Equal),
    (">", Operator::Greater),
    ("<", Operator::Less),
];

impl FromStr for Threshold {
    type Err = ThresholdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let operator_start =
            text.find(['>', '<', '=']).ok_or_else(|| ThresholdError::Operator(text.to_owned()))?;
        let (name, rest) = text.split_at(operator_start);
        let (operator, bound) = OPERATORS
            .iter()
            .find_map(|(sign, operator)| Some((*operator, rest.strip_prefix(sign)?)))
            .ok_or_else(|| ThresholdError::Operator(text.to_owned()))?;
        let metric: Metric = name.trim().parse()?;
        let bound = parse_bound(metric, name.trim(), bound.trim())?;
        Ok(Self { metric, operator, bound, text: text.trim().to_owned() })
    }
}

/// Reads a number with its unit, and turns times into milliseconds.
fn parse_bound(metric: Metric, name: &str, text: &str) -> Result<Bound, ThresholdError> {
    let unit_start = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(unit_start);
    let number: f64 = number.parse().map_err(|_| ThresholdError::Number(text.to_owned()))?;
    match (unit.trim().to_ascii_lowercase().as_str(), metric.is_time()) {
        ("x", _) => Ok(Bound::TimesBaseline(number)),
        ("", _) | ("ms", true) => Ok(Bound::Absolute(number)),
        ("us" | "µs", true) => Ok(Bound::Absolute(number / 1_000.0)),
        ("s", true) => Ok(Bound::Absolute(number * 1_000.0)),
        (_, is_time) => Err(ThresholdError::Unit {
            metric: name.to_owned(),
            bound: text.to_owned(),
            expected: if is_time { "us, ms, s or x" } else { "none (a plain number) or x" },
        }),
    }
}

impl FromStr for Metric {
    type Err = ThresholdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let unknown = || ThresholdError::Metric(text.to_owned());
        let percentile = |name: &str| match name {
            "p50" => Ok(Percentile::P50),
            "p90" => Ok(Percentile::P90),
            "p99" => Ok(Percentile::P99),
            "max" => Ok(Percentile::Max),
            _ => Err(unknown()),
        };
        let text = text.to_ascii_lowercase();
        match (text.split_once('.'), text.as_str()) {
            (Some(("ack", name)), _) => Ok(Metric::Ack(percentile(name)?)),
            (Some(("issue", name)), _) => Ok(Metric::Issue(percentile(name)?)),
            (Some(("converge", name)), _) => Ok(Metric::Converge(percentile(name)?)),
            (_, "lost") => Ok(Metric::Lost),
            (_, "diverged") => Ok(Metric::Diverged),
            (_, "unfinished") => Ok(Metric::Unfinished),
            (_, "conflicts") => Ok(Metric::Conflicts),
            (_, "messages_per_write") => Ok(Metric::MessagesPerWrite),
            (_, "bytes_per_write") => Ok(Metric::BytesPerWrite),
            (_, "acked_per_second") => Ok(Metric::AckedPerSecond),
            (_, name) => Ok(Metric::Converge(percentile(name)?)),
        }
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::run::Run;
    use crate::lab::results::run::tests::sample_run;

    fn check(condition: &str, run: Run) -> Finding {
        let condition: Threshold = condition.parse().unwrap();
        condition.check(&Row::group(&[run])[0], None)
    }

    /// The sample run has p50 100 ms, p99 198 ms, acknowledgements of 20 µs, 4 messages and 300
    /// bytes per write, 3 conflicts: conditions hold exactly where they should.
    #[test]
    fn conditions_apply_exactly_at_their_bounds() {
        for crossed in [
            "p99>197ms",
            "p99>=198ms",
            "p99 == 198",
            "p99<0.2s",
            "p99<=198000us",
            "converge.max>=200ms",
            "ack.p50>19us",
            "ack.p50<21µs",
            "messages_per_write>3.9",
            "bytes_per_write>=300",
            "acked_per_second<101",
            "conflicts>2",
            "lost==0",
        ] {
            assert_eq!(check(crossed, sample_run(0, 1)), Finding::Crossed, "{crossed}");
        }
        for kept in ["p99>198ms", "p99>0.198s", "p50<100ms", "ack.max>1ms", "lost>0", "diverged>0"]
        {
            assert_eq!(check(kept, sample_run(0, 1)), Finding::Kept, "{kept}");
        }
    }

    /// A percentile that was not reached is above every bound and below none.
    #[test]
    fn not_reached_is_above_every_bound() {
        let mut run = sample_run(0, 1);
        run.converge_ms.p99 = None;
        assert_eq!(check("p99>1000000s", run.clone()), Finding::Crossed);
        assert_eq!(check("p99<1000000s", run), Finding::Kept);
    }

    #[test]
    fn write_times_are_not_checked_for_a_load_without_writes() {
        let reads = Run { writes: 0, nodes: 5, ..sample_run(0, 1) };
        let rows = Row::group(&[reads.clone(), sample_run(0, 1)]);
        let limit: Threshold = "p99>1ms".parse().unwrap();
        let indexes: Vec<_> = limit.rows_to_check(&rows).map(|(index, _)| index).collect();
        assert_eq!(indexes, [1]);
        assert_eq!(
            (limit.rows_to_check(&rows[..1]).count(), check("p99>1ms", reads)),
            (1, Finding::Unknown)
        );
    }

    /// A run twice as slow as the baseline exceeds 1.9x but not 2.1x. Without a baseline the result is unknown.
    #[test]
    fn multiples_refer_to_the_baseline() {
        let before = &Row::group(&[sample_run(0, 1)])[0];
        let now = &Row::group(&[sample_run(0, 2)])[0];
        let check =
            |condition: &str, before| condition.parse::<Threshold>().unwrap().check(now, before);
        assert_eq!(check("p50>1.9x", Some(before)), Finding::Crossed);
        assert_eq!(check("p50>2.1x", Some(before)), Finding::Kept);
        assert_eq!(check("p50>2.1x", None), Finding::Unknown);
        assert_eq!(check("lost>1x", Some(before)), Finding::Kept, "0 against 0");
    }

    #[test]
    fn spaces_in_a_condition_are_ignored() {
        let condition: Threshold = " ack.p99 >= 2 ms ".parse().unwrap();
        assert_eq!(
            (condition.to_string().as_str(), condition.bound),
            ("ack.p99 >= 2 ms", Bound::Absolute(2.0))
        );
    }

    #[test]
    fn each_kind_of_mistake_gives_its_own_error() {
        let error = |text: &str| text.parse::<Threshold>().unwrap_err();
        assert_eq!(error(""), ThresholdError::Operator(String::new()));
        assert_eq!(error("p99"), ThresholdError::Operator("p99".to_owned()));
        assert_eq!(error("p99=5ms"), ThresholdError::Operator("p99=5ms".to_owned()));
        assert_eq!(error("p98>5ms"), ThresholdError::Metric("p98".to_owned()));
        assert_eq!(error("ack.p98>5ms"), ThresholdError::Metric("ack.p98".to_owned()));
        assert_eq!(error(">5ms"), ThresholdError::Metric(String::new()));
        assert_eq!(error("p99>"), ThresholdError::Number(String::new()));
        assert_eq!(error("p99>fast"), ThresholdError::Number("fast".to_owned()));
        assert_eq!(error("p99>-5ms"), ThresholdError::Number("-5ms".to_owned()));
        assert_eq!(error("p99>1.2.3"), ThresholdError::Number("1.2.3".to_owned()));
        assert!(matches!(error("p99>5h"), ThresholdError::Unit { .. }));
        assert!(matches!(error("lost>5ms"), ThresholdError::Unit { .. }));
    }
}
