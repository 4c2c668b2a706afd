//! The metrics by which the rows of a `compare` report are compared, and their formatting.
//!
//! A `Row` is the repeated runs of one configuration. A metric turns a row into a `Spread`: the range of the runs'
//! values, and the one value that tables show. That value is in the field `median`, but is not always a median. For
//! most percentages and costs it is *pooled*, a mean weighted by the size of each run. With `worst` it is the maximum.
//!
//! A write's *time to all* runs from its issue until all live replicas have it.

use self::Quantity::{Bytes, Count, Median, Messages, OtherTime, P99, Rounds, Share};
use self::Wait::{Reader, ToAll, Writer};
use crate::lab::format::{bytes, number, share, short};
use crate::lab::results::inversions::Inversions;
use crate::lab::results::statistics::Spread;
use crate::lab::summary::row::{Row, pooled};
use crate::text::counted;

/// A table adds a column for a metric's p99 if the p99 exceeds both `TAIL_FACTOR` times the median and `TAIL_MS_MIN`, a
/// delay that a person notices.
const TAIL_FACTOR: f64 = 5.0;
const TAIL_MS_MIN: f64 = 100.0;

/// One column of a table, or one quantity in a chart.
#[derive(Clone, Copy)]
pub(in crate::lab) struct Metric {
    pub(in crate::lab) title: &'static str,
    pub(in crate::lab) quantity: Quantity,
    pub(in crate::lab) spread_of: fn(&Row) -> Spread,
    /// The value that theory predicts for a row, if there is one.
    pub(in crate::lab) theory: fn(&Row) -> Option<f64>,
}

/// What a metric measures. Times are in milliseconds, and shares in percent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::lab) enum Quantity {
    Median(Wait),
    P99(Wait),
    OtherTime,
    Share,
    Bytes,
    /// A whole number of this noun.
    Count(&'static str),
    Rounds,
    Messages,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::lab) enum Wait {
    Writer,
    Reader,
    ToAll,
}

impl Quantity {
    pub(in crate::lab) fn is_time(self) -> bool {
        matches!(self, Median(_) | P99(_) | OtherTime)
    }
}

/// Defines a metric without a theoretical value.
pub(in crate::lab) const fn metric(
    title: &'static str,
    quantity: Quantity,
    spread_of: fn(&Row) -> Spread,
) -> Metric {
    Metric { title, quantity, spread_of, theory: |_| None }
}

/// The time from a write's issue to its acknowledgement.
pub(in crate::lab) const WRITE_LATENCY: Metric =
    metric("Writer's wait", Median(Writer), |row| row.ack_ms.p50);
pub(in crate::lab) const LONGEST_WAIT: Metric =
    metric("Longest wait", OtherTime, |row| row.ack_ms.max.worst());
pub(in crate::lab) const READ_LATENCY: Metric =
    metric("Reader's wait", Median(Reader), |row| row.measure_spread(|it| it.read_p50_ms));
/// How many gossip rounds the median write takes to reach all replicas, in the runs where only rounds spread writes. It
/// is the time to all divided by the round interval, rounded up. A write waits only part of an interval for its first
/// round, so a time of 2.3 intervals means 3 rounds.
pub(in crate::lab) const ROUNDS: Metric = Metric {
    theory: |row| {
        // The textbook formulas hold only for synchronous ("classic") rounds, and only if an exchange of up to four
        // messages ends within its round. `latency_rounds` is a link's latency divided by the interval.
        let ends_in_round = |latency_rounds: f64| 4.0 * latency_rounds < 1.0;
        let classic_model = row.runs[0]
            .epidemic_model()
            .filter(|model| model.classic_fanout.is_some() && ends_in_round(model.latency_rounds));
        classic_model.and(row.runs[0].rounds_expected).map(|it| it.closed_form)
    },
    ..metric("Rounds", Rounds, |row| {
        let runs = row.runs.iter().filter(|run| run.relies_on_rounds());
        let rounds =
            runs.map(|run| Some((run.issue_to_all_ms.times.p50? / run.interval_ms).ceil()));
        Spread::of(&rounds.collect::<Vec<_>>())
    })
};
pub(in crate::lab) const TIME_TO_ALL: Metric = Metric {
    // Without a prediction from the gossip model, use the latency of the hops through the topology's graph.
    theory: |row| row.theory_ms.map(|it| it.p50).or(row.measures.hops_p50_ms),
    ..metric("Time from issue to all", Median(ToAll), |row| row.issue_to_all_ms.p50)
};
pub(in crate::lab) const TIME_TO_ALL_P99: Metric =
    metric("p99 from issue to all", P99(ToAll), |row| row.issue_to_all_ms.p99);
pub(in crate::lab) const TIME_TO_ALL_MAX: Metric = Metric {
    theory: |row| row.measures.hops_max_ms,
    ..metric("Worst write", OtherTime, |row| row.issue_to_all_ms.max.worst())
};
pub(in crate::lab) const STALE_READ_SHARE: Metric = metric("Stale reads", Share, |row| {
    let runs: Vec<_> = row.runs.iter().map(|run| Some(run.stale_reads?.percent())).collect();
    Spread { median: row.stale_reads.map(|it| it.percent()), ..Spread::of(&runs) }
});
/// The percentage of clients that were served in time: their write and their read, if they make one, each took at most
/// a second.
pub(in crate::lab) const AVAILABILITY: Metric = metric("Served in 1 s", Share, |row| {
    Spread::pooled(row.runs.iter().map(|run| (run.served_percent(), run.operation_count())))
});
/// The percentage of writes that all live nodes had at the end.
pub(in crate::lab) const CONVERGED_SHARE: Metric = metric("On every node", Share, |row| {
    pooled(&row.runs, |it| Some(100.0 * it.converged as f64 / it.writes.max(1) as f64))
});
/// The percentage of overwrites in which the older value won: `SET k 2` began after `SET k 1` was acknowledged, and yet
/// lost to it.
pub(in crate::lab) const OLDER_WON_SHARE: Metric = metric("Older won", Share, |row| {
    let percent = |counts: Option<Inversions>| {
        counts
            .filter(|it| it.overwrites > 0)
            .map(|it| 100.0 * it.older_won as f64 / it.overwrites as f64)
    };
    let runs = row.runs.iter().filter_map(|run| percent(run.inversions));
    Spread { median: percent(row.inversions), ..Spread::of_numbers(runs.collect::<Vec<_>>()) }
});
pub(in crate::lab) const MEMORY: Metric = metric("Memory, fullest node", Bytes, |row| {
    let bytes = row.runs.iter().map(|it| Some(it.layout.as_ref()?.mean_costs().memory_bytes_max));
    Spread::pooled(bytes.map(|it| (it, 1)))
});
/// The most nodes that can fail at once, whichever they are, with every key still served.
pub(in crate::lab) const FAILURES_SURVIVED: Metric =
    metric("Failures survived", Count("node"), |row| {
        Spread::of(&[row.layout.as_ref().and_then(|it| Some(it.failures_survived()? as f64))])
    });
pub(in crate::lab) const CONFLICTS: Metric = metric("Conflicts", Share, Row::conflict_percent);
pub(in crate::lab) const MESSAGES_PER_WRITE: Metric =
    metric("Messages per write", Messages, Row::pooled_messages);
pub(in crate::lab) const MESSAGES_PER_OPERATION: Metric =
    metric("Messages per operation", Messages, |row| {
        Spread::pooled(row.runs.iter().map(|run| (run.measures.messages_per_operation, 1)))
    });
pub(in crate::lab) const BYTES_PER_WRITE: Metric =
    metric("Bytes per write", Bytes, Row::pooled_bytes);
/// With rumor mongering, the percentage of nodes that a write's rumor did not reach.
pub(in crate::lab) const RUMOR_MISSED_SHARE: Metric = Metric {
    theory: |row| row.measures.rumor_theory_percent,
    ..metric("Nodes missed", Share, |row| pooled(&row.runs, |it| it.measures.rumor_missed_percent))
};
/// The time to all for the writes whose rumor missed a node, so that anti-entropy rounds had to deliver them.
pub(in crate::lab) const REPAIR_TIME: Metric =
    metric("Time until repaired", OtherTime, |row| row.measure_spread(|it| it.repair_p50_ms));
/// An external store or program is polled to see when a write arrives, so an arrival is noticed late. This is the
/// median of the upper bounds on that error.
pub(in crate::lab) const POLL_RESOLUTION: Metric =
    metric("Resolution", OtherTime, |row| row.measure_spread(|it| it.resolution_p50_ms));
/// The time that a new or returning node takes to catch up. `CATCH_UP_BYTES` is the traffic of all nodes meanwhile.
pub(in crate::lab) const CATCH_UP_TIME: Metric =
    metric("Time to agree", OtherTime, |row| row.measure_spread(|it| it.catch_up_ms));
pub(in crate::lab) const CATCH_UP_BYTES: Metric =
    metric("Traffic", Bytes, |row| row.measure_spread(|it| it.catch_up_bytes));

pub(in crate::lab) fn format_median(spread: Spread) -> String {
    number(spread.median)
}

pub(in crate::lab) fn format_range(spread: Spread) -> String {
    format!("{}..{}", number(spread.min), number(spread.max))
}

impl Metric {
    /// Returns the row's value, or `None` if it was not measured.
    ///
    /// A time can also be missing because operations never finished. If 60% of the writes were refused, for example,
    /// there is no median time. So in a row with unserved operations, a missing time is returned as infinite, which
    /// tables show as "refused" or "not reached".
    pub(in crate::lab) fn value(&self, row: &Row) -> Option<f64> {
        let has_unserved =
            !row.complete || row.measures.pairs_available_percent.is_some_and(|it| it < 100.0);
        // A load without writes measures only the readers' times.
        let is_measured = row.writes > 0 || matches!(self.quantity, Median(Reader) | P99(Reader));
        let is_unreached = self.quantity.is_time() && has_unserved && is_measured;
        (self.spread_of)(row).median.or(is_unreached.then_some(f64::INFINITY))
    }

    /// Returns the p99 metric, if the median would hide a long tail in any of `rows`.
    pub(in crate::lab) fn tail_percentile_if_notable(&self, rows: &[&Row]) -> Option<Self> {
        let p99_metric = match self.quantity {
            Median(Writer) => metric("Writer's p99", P99(Writer), |row| row.ack_ms.p99),
            Median(Reader) => {
                metric("Reader's p99", P99(Reader), |row| row.measure_spread(|it| it.read_p99_ms))
            }
            Median(ToAll) => TIME_TO_ALL_P99,
            _ => return None,
        };
        let is_notable = |row: &&Row| {
            self.value(row)
                .zip(p99_metric.value(row))
                .is_some_and(|(p50, p99)| p99 > (p50 * TAIL_FACTOR).max(TAIL_MS_MIN))
        };
        rows.iter().any(is_notable).then_some(p99_metric)
    }

    /// Formats the row's value with its unit.
    pub(in crate::lab) fn formatted(&self, row: &Row) -> String {
        let unit = if self.quantity.is_time() { " ms" } else { "" };
        match (self.value(row), self.quantity) {
            (Some(f64::INFINITY), _) if row.has_correct_refusals() => "refused".to_owned(),
            (Some(f64::INFINITY), _) => "not reached".to_owned(),
            (None, _) => "-".to_owned(),
            (Some(count), Bytes) => bytes(count),
            (Some(count), Count(noun)) => counted(count as usize, noun),
            (Some(percent), Share) => format!("{} %", share(percent)),
            (Some(0.0), _) => format!("0{unit}"),
            (Some(value), _) => short(value) + unit,
        }
    }

    /// Formats the row's value, followed by the theoretical value if there is one.
    pub(in crate::lab) fn table_cell(&self, row: &Row) -> String {
        let theory = (self.theory)(row).filter(|it| *it > 0.0);
        self.formatted(row) + &theory.map_or(String::new(), |it| format!(" (theory {})", short(it)))
    }
}
