//! The questions that a comparison answers, each with three numbers. Text and HTML reports lead with the first.

use bytesize::ByteSize;

use super::format::short;
use super::result::Verdict;
use super::row::{Row, split_by};
use super::statistics::Spread;
use super::sweep::Swept;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    Stores,
    TradeOff,
    Rumor,
    Topology,
    Sweep(Swept),
    Modes,
}

/// A number that every row of a question has.
#[derive(Clone, Copy)]
pub(super) struct Metric {
    pub(super) title: &'static str,
    unit: &'static str,
    pub(super) of: fn(&Row) -> Spread,
    pub(super) theory: fn(&Row) -> Option<f64>,
}

pub(super) struct Question<'a> {
    pub(super) topic: Topic,
    /// At least one.
    pub(super) rows: Vec<&'a Row>,
}

/// A value with its unit, what it is, and whose.
pub(super) struct Number {
    pub(super) value: String,
    pub(super) meaning: String,
    pub(super) row: String,
}

const fn metric(title: &'static str, unit: &'static str, of: fn(&Row) -> Spread) -> Metric {
    Metric { title, unit, of, theory: |_| None }
}

const WRITER: Metric = metric("Writer's wait", "ms", |row| row.summary.ack_ms.p50);
const READER: Metric = metric("Reader's wait", "ms", |row| row.spread(|it| it.read_p50_ms));
pub(super) const TO_ALL: Metric = Metric {
    theory: |row| row.summary.theory_ms.map(|it| it.p50).or(row.totals.measures.hops_p50_ms),
    ..metric("Time from issue to all", "ms", |row| row.summary.converge_from_issue_ms.p50)
};
pub(super) const TAIL: Metric =
    metric("p99 from issue to all", "ms", |row| row.summary.converge_from_issue_ms.p99);
const WORST: Metric = Metric {
    theory: |row| row.totals.measures.hops_max_ms,
    ..metric("Worst write", "ms", |row| row.summary.converge_from_issue_ms.max)
};
const STALE: Metric = metric("Stale reads", "%", |row| {
    Spread::of(
        &row.runs.iter().map(|run| Some(run.detail.stale_reads?.percent())).collect::<Vec<_>>(),
    )
});
pub(super) const AVAILABLE: Metric =
    metric("Served in 1 s", "%", |row| match row.totals.conditions.reads_back {
        true => row.spread(|it| it.pairs_available_percent),
        false => row.summary.available_percent,
    });
pub(super) const MESSAGES: Metric = metric("Messages per write", "", |row| row.costs()[0]);
const MISSED: Metric = Metric {
    theory: |row| row.totals.measures.rumor_theory_percent,
    ..metric("Nodes missed", "%", |row| row.spread(|it| it.rumor_missed_percent))
};
const REPAIRED: Metric =
    metric("Time until repaired", "ms", |row| row.spread(|it| it.repair_p50_ms));
const RESOLUTION: Metric = metric("Resolution", "ms", |row| row.spread(|it| it.resolution_p50_ms));
pub(super) const CATCH_UP: Metric =
    metric("Time to agree", "ms", |row| row.spread(|it| it.catch_up_ms));
pub(super) const CATCH_UP_BYTES: Metric =
    metric("Traffic", "B", |row| row.spread(|it| it.catch_up_bytes));

impl Metric {
    /// The row's median with its unit, and what theory expects.
    pub(super) fn text(&self, row: &Row) -> String {
        let theory = (self.theory)(row).filter(|it| *it > 0.0);
        let theory = theory.map_or(String::new(), |it| format!(" (theory {})", short(it)));
        match (self.of)(row).median {
            None if self.unit == "ms"
                && (row.summary.samples == 0 || row.summary.verdict != Verdict::Ok) =>
            {
                format!("not reached{theory}")
            }
            None => format!("-{theory}"),
            Some(bytes) if self.unit == "B" => ByteSize(bytes as u64).display().si().to_string(),
            Some(0.0) => format!("0 {}", self.unit).trim_end().to_owned() + &theory,
            Some(value) => {
                format!("{} {}", short(value), self.unit).trim_end().to_owned() + &theory
            }
        }
    }
}

impl<'a> Question<'a> {
    /// All questions, the most specific first. Of those on one topic, the last setting comes first: by default it is
    /// the largest and slowest.
    pub(super) fn all(rows: &'a [Row]) -> Vec<Self> {
        let mut settings = split_by(rows, |row| match row.totals.conditions.store {
            Some(_) => String::new(),
            None => row.setting(),
        });
        settings.reverse();
        let swept =
            rows.first().into_iter().flat_map(|row| &row.swept).map(|axis| Topic::Sweep(*axis));
        let mut topics: Vec<_> = swept.collect();
        let at = usize::from(topics.first() == Some(&Topic::Sweep(Swept::Missed)));
        topics.splice(at..at, [Topic::Stores, Topic::TradeOff, Topic::Rumor, Topic::Topology]);
        let ask =
            |topic: Topic| settings.iter().filter_map(move |(_, rows)| Self::new(topic, rows));
        let specific: Vec<_> = topics.into_iter().flat_map(ask).collect();
        if specific.is_empty() { ask(Topic::Modes).collect() } else { specific }
    }

    fn new(topic: Topic, all: &[&'a Row]) -> Option<Self> {
        let applies = |row: &&Row| match topic {
            Topic::Stores => row.totals.conditions.store.is_some(),
            Topic::TradeOff => all.iter().any(|it| it.totals.conditions.guarantee.is_some()),
            Topic::Rumor => row.totals.conditions.rumor.is_some(),
            Topic::Topology => row.names_topology,
            Topic::Sweep(Swept::Missed) => row.value(Swept::Missed).is_some(),
            Topic::Sweep(axis) => row
                .value(axis)
                .is_some_and(|own| all.iter().filter_map(|it| it.value(axis)).any(|it| it != own)),
            Topic::Modes => true,
        };
        let rows: Vec<_> = all.iter().copied().filter(applies).collect();
        (!rows.is_empty()).then_some(Self { topic, rows })
    }

    pub(super) fn title(&self) -> String {
        let question = match self.topic {
            Topic::Stores => return "How soon does each store have a write everywhere?".to_owned(),
            Topic::TradeOff => "What lies between eventual and strong?",
            Topic::Rumor => "How many nodes does a rumor miss?",
            Topic::Topology => "How does the topology affect convergence?",
            Topic::Sweep(axis) => axis.titles().2,
            Topic::Modes => "How long does a write take, and what does it cost?",
        };
        format!("{question} ({})", self.rows[0].setting())
    }

    /// The numbers that are shown for each row.
    pub(super) fn metrics(&self) -> &'static [Metric] {
        match self.topic {
            Topic::Stores => &[WRITER, TO_ALL, TAIL, RESOLUTION],
            Topic::TradeOff => &[WRITER, READER, STALE, AVAILABLE],
            Topic::Rumor => &[MISSED, REPAIRED, MESSAGES],
            Topic::Topology => &[TO_ALL, WORST, MESSAGES],
            Topic::Sweep(Swept::Missed) => &[CATCH_UP, CATCH_UP_BYTES],
            Topic::Sweep(Swept::Down) => &[TO_ALL, TAIL, AVAILABLE, MESSAGES],
            Topic::Sweep(_) => &[TO_ALL, TAIL, MESSAGES],
            Topic::Modes => &[WRITER, TO_ALL, STALE, MESSAGES],
        }
    }

    pub(super) fn numbers(&self) -> [Number; 3] {
        let (low, high) =
            (|metric| self.extreme(metric, false), |metric| self.extreme(metric, true));
        match self.topic {
            _ if self.rows.len() == 1 && self.metrics().len() >= 3 => {
                [0, 1, 2].map(|at| low(self.metrics()[at]))
            }
            Topic::Stores => [low(TO_ALL), high(TO_ALL), high(RESOLUTION)],
            Topic::TradeOff => [high(WRITER), high(STALE), low(AVAILABLE)],
            Topic::Rumor => [high(MISSED), low(MISSED), high(REPAIRED)],
            Topic::Topology => [low(WORST), high(WORST), low(MESSAGES)],
            Topic::Sweep(Swept::Missed) => [low(CATCH_UP), high(CATCH_UP), high(CATCH_UP_BYTES)],
            Topic::Sweep(Swept::Down) => [low(AVAILABLE), high(TO_ALL), high(TAIL)],
            Topic::Sweep(_) => [low(TO_ALL), high(TO_ALL), low(MESSAGES)],
            Topic::Modes => [low(TO_ALL), high(WRITER), high(STALE)],
        }
    }

    /// The row with the lowest or highest median. One that was not reached is the highest.
    fn extreme(&self, metric: Metric, is_highest: bool) -> Number {
        let unknown =
            if metric.unit == "ms" || !is_highest { f64::INFINITY } else { f64::NEG_INFINITY };
        let rank = |row: &Row| {
            (metric.of)(row).median.unwrap_or(unknown) * if is_highest { -1.0 } else { 1.0 }
        };
        let row = self
            .rows
            .iter()
            .min_by(|one, other| rank(one).total_cmp(&rank(other)))
            .unwrap_or(&self.rows[0]);
        let value = metric.text(row);
        let is_tie = self.rows.iter().all(|other| metric.text(other) == value);
        let rank = if is_highest { ", highest" } else { ", lowest" };
        Number {
            meaning: format!("{}{}", metric.title, if is_tie { "" } else { rank }),
            row: if is_tie && self.rows.len() > 1 {
                "all of them".to_owned()
            } else {
                row.variant()
            },
            value,
        }
    }

    /// How to read the answer.
    pub(super) fn note(&self) -> &'static str {
        match self.topic {
            Topic::Stores => {
                "Each store is written at its first server and polled with GET at the others. An \
                 arrival is timed late by at most the resolution: the time from the last poll that \
                 missed it to the reply that had it."
            }
            Topic::TradeOff if self.rows[0].totals.conditions.reads_back => {
                "Each client writes, and then reads its key at another peer. With session the \
                 reader first waits for the write, and with majority the writer waits for a \
                 majority of the replicas; a read at one of the rest can still be stale. A client \
                 is served if its write and its read each take at most 1 s, which differs only in a \
                 profile with a partition, such as split."
            }
            Topic::TradeOff => {
                "With majority the writer waits for a majority of the replicas. The reader's wait \
                 cannot be measured on a running cluster."
            }
            Topic::Rumor => {
                "A node is missed if the rumor did not bring it the write. Rounds repair that; the \
                 time is from issue to all, for such writes. Theory (Demers et al. 1987) assumes \
                 many nodes, and rounds that are rare beside the life of a rumor."
            }
            Topic::Topology => {
                "Pushes and rounds follow the edges. Theory is the links' latency times the hops to \
                 the farthest node."
            }
            Topic::Sweep(Swept::Missed) => {
                "From the node's first dial until it is a full member and agrees with its peers. A \
                 new node also fetches the keys from before the writes. Traffic is that of all \
                 nodes meanwhile."
            }
            Topic::Sweep(Swept::Loss) => {
                "Loss applies to packets. QUIC resends them, so loss costs time and no messages. \
                 The simulator resends them too, after a timeout and without congestion control."
            }
            Topic::Sweep(Swept::Down) => {
                "Random nodes crash as the load begins, and the others take seconds to notice. \
                 Times count the nodes that stay up."
            }
            Topic::Sweep(Swept::Fanout) => {
                "A writer pushes to every peer if there are at most fan-out of them, and otherwise \
                 through relays, which batch writes."
            }
            Topic::Sweep(_) | Topic::Modes => {
                "Issue to all is the time until the last node has a write. A stale read is one at \
                 another peer that misses a write just acknowledged."
            }
        }
    }
}
