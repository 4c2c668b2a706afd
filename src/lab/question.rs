//! The questions that a comparison answers, each with three numbers. Text and HTML reports lead with the first.

use std::collections::BTreeSet;

use super::format::short;
use super::metric::{
    AVAILABLE, BYTES, CATCH_UP, CATCH_UP_BYTES, LONGEST_WAIT, MESSAGES, MISSED, Metric, READER,
    REPAIRED, RESOLUTION, ROUNDS, STALE, TAIL, TO_ALL, WORST, WRITER,
};
use super::row::{Row, split_by};
use super::sweep::Swept;
use crate::text::printable;

/// From this many sizes on, they are a sweep.
const SIZES_MIN: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Topic {
    Stores,
    Fault,
    TradeOff,
    Rumor,
    Topology,
    Sweep(Swept),
    Modes,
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Extreme {
    /// The lowest time or cost among the rows that did all the work.
    Best,
    Lowest,
    Highest,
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
        topics.splice(
            at..at,
            [Topic::Stores, Topic::Fault, Topic::TradeOff, Topic::Rumor, Topic::Topology],
        );
        let ask =
            |topic: Topic| settings.iter().filter_map(move |(_, rows)| Self::new(topic, rows));
        let specific: Vec<_> = topics.into_iter().flat_map(ask).collect();
        let profiles = split_by(rows, |row| row.summary.profile.clone());
        let sizes = profiles
            .iter()
            .rev()
            .filter_map(|(_, rows)| Self::new(Topic::Sweep(Swept::Nodes), rows));
        sizes
            .chain(if specific.is_empty() { ask(Topic::Modes).collect() } else { specific })
            .collect()
    }

    fn new(topic: Topic, all: &[&'a Row]) -> Option<Self> {
        let sizes: BTreeSet<_> = all.iter().map(|row| row.summary.nodes).collect();
        let applies = |row: &&Row| match topic {
            Topic::Stores => row.totals.conditions.store.is_some(),
            Topic::Fault => all.iter().any(|it| it.totals.conditions.faults.is_some()),
            Topic::Sweep(Swept::Nodes) => {
                sizes.len() >= SIZES_MIN
                    && row.totals.conditions.store.is_none()
                    && row.totals.conditions.joiner.is_none()
            }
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
            Topic::Sweep(axis @ Swept::Nodes) => {
                return format!(
                    "{} ({})",
                    axis.titles().2,
                    printable(&self.rows[0].summary.profile)
                );
            }
            Topic::Fault => "What happens when a node fails?",
            Topic::TradeOff => "What lies between eventual and strong?",
            Topic::Rumor => "How many nodes does a rumor miss?",
            Topic::Topology => "How does the topology affect convergence?",
            Topic::Sweep(axis) => axis.titles().2,
            Topic::Modes => "How long does a write take, and what does it cost?",
        };
        format!("{question} ({})", self.rows[0].setting())
    }

    /// What tells a row from the others here.
    pub(super) fn name(&self, row: &Row) -> String {
        match self.topic {
            Topic::Sweep(axis @ Swept::Nodes) => {
                format!("{}, {}{}", row.variant(), axis.label(row.summary.nodes as f64), row.mark())
            }
            _ => row.variant() + row.mark(),
        }
    }

    /// Whether it needs a table of its own.
    pub(super) fn is_specific(&self) -> bool {
        self.topic != Topic::Modes || self.counts_rounds()
    }

    pub(super) fn counts_rounds(&self) -> bool {
        self.rows.iter().any(|row| row.totals.conditions.classic)
    }

    /// The numbers that are shown for each row.
    pub(super) fn metrics(&self) -> Vec<Metric> {
        let usual: &[Metric] = match self.topic {
            Topic::Stores => &[WRITER, TO_ALL, TAIL, RESOLUTION],
            Topic::Fault => &[WRITER, LONGEST_WAIT, AVAILABLE, WORST],
            Topic::TradeOff => &[WRITER, READER, STALE, AVAILABLE],
            Topic::Rumor => &[MISSED, REPAIRED, MESSAGES, BYTES],
            Topic::Topology => &[TO_ALL, WORST, MESSAGES, BYTES],
            Topic::Sweep(Swept::Missed) => &[CATCH_UP, CATCH_UP_BYTES],
            Topic::Sweep(Swept::Down) => &[TO_ALL, TAIL, AVAILABLE, MESSAGES],
            _ if self.counts_rounds() => &[ROUNDS, TO_ALL, MESSAGES, BYTES],
            Topic::Sweep(_) => &[TO_ALL, TAIL, MESSAGES, BYTES],
            Topic::Modes => &[WRITER, TO_ALL, STALE, MESSAGES],
        };
        let mut all: Vec<_> = usual
            .iter()
            .flat_map(|it| [Some(*it), it.notable_tail(&self.rows)])
            .flatten()
            .collect();
        all.dedup_by_key(|it| it.title);
        all
    }

    pub(super) fn numbers(&self) -> [Number; 3] {
        let best = |metric| self.extreme(metric, Extreme::Best);
        let high =
            |it: Metric| self.extreme(it.notable_tail(&self.rows).unwrap_or(it), Extreme::Highest);
        let (served, metrics) = (self.extreme(AVAILABLE, Extreme::Lowest), self.metrics());
        match self.topic {
            Topic::Fault => [high(LONGEST_WAIT), served, high(WORST)],
            _ if self.rivals().len() == 1 && metrics.len() >= 3 => {
                [0, 1, 2].map(|at| self.extreme(metrics[at], Extreme::Highest))
            }
            Topic::Stores => [best(TO_ALL), high(TO_ALL), high(RESOLUTION)],
            Topic::TradeOff => [high(WRITER), high(STALE), served],
            Topic::Rumor => [high(MISSED), best(MISSED), high(REPAIRED)],
            Topic::Topology => [best(WORST), high(WORST), best(MESSAGES)],
            Topic::Sweep(Swept::Missed) => [best(CATCH_UP), high(CATCH_UP), high(CATCH_UP_BYTES)],
            Topic::Sweep(Swept::Down) => [served, best(TO_ALL), high(TAIL)],
            _ if self.rows.iter().all(|row| row.totals.conditions.classic) => {
                [best(ROUNDS), high(ROUNDS), best(MESSAGES)]
            }
            Topic::Modes if self.counts_rounds() => [best(TO_ALL), high(TO_ALL), best(MESSAGES)],
            Topic::Sweep(_) => [best(TO_ALL), high(TO_ALL), best(MESSAGES)],
            Topic::Modes => [best(TO_ALL), high(WRITER), high(STALE)],
        }
    }

    /// Only rows of the largest size compete: that a small cluster is faster says nothing.
    fn rivals(&self) -> Vec<&'a Row> {
        let largest = self.rows.iter().map(|row| row.summary.nodes).max();
        let mut rivals = self.rows.clone();
        rivals.retain(|row| self.topic == Topic::Stores || Some(row.summary.nodes) == largest);
        rivals
    }

    fn extreme(&self, metric: Metric, extreme: Extreme) -> Number {
        let rivals = self.rivals();
        let competes = |row: &&&Row| extreme != Extreme::Best || row.totals.complete;
        let ranked: Vec<_> = rivals
            .iter()
            .filter(competes)
            .filter_map(|row| Some((metric.value(row)?, *row)))
            .collect();
        let sign = if extreme == Extreme::Highest { -1.0 } else { 1.0 };
        let Some(&(value, row)) =
            ranked.iter().min_by(|one, other| (sign * one.0).total_cmp(&(sign * other.0)))
        else {
            let row = if rivals.iter().any(|row| competes(&row)) {
                "no measurement"
            } else {
                "no complete row"
            };
            return Number {
                value: "-".to_owned(),
                meaning: metric.title.to_owned(),
                row: row.to_owned(),
            };
        };
        let equal = ranked.iter().filter(|it| short(it.0) == short(value)).count();
        let rank = match extreme {
            _ if equal == rivals.len() => "",
            Extreme::Highest => ", highest",
            _ if rivals.iter().all(|row| competes(&row)) => ", lowest",
            _ => ", lowest of the complete rows",
        };
        let size =
            (rivals.len() < self.rows.len()).then(|| format!(" at {} nodes", row.summary.nodes));
        let name = row.variant() + row.mark();
        Number {
            value: metric.text(row),
            meaning: format!("{}{}{rank}", metric.title, size.unwrap_or_default()),
            row: match equal {
                1 => name,
                _ if equal == rivals.len() => "all of them".to_owned(),
                _ => format!("{name} and {} more", equal - 1),
            },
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
            Topic::Fault => {
                "NODE@START+LENGTH falls silent at START, and clients use the other nodes. Eventual \
                 mode has no primary, so there it is the first replica. The longest wait and the worst \
                 write, from issue to all, are those of all runs; a run waits for a node that returns."
            }
            Topic::TradeOff if self.rows[0].totals.conditions.reads_back => {
                "Each client writes, and then reads its key at another peer. With session the \
                 reader first waits for the write, and with majority the writer waits for a \
                 majority of the replicas; a read at one of the rest can still be stale. A client \
                 is served if its write and its read each take at most 1 s."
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
                "Loss applies to packets. QUIC resends them, and a resent packet is no new message. \
                 The simulator resends them too, after a timeout and without congestion control."
            }
            Topic::Sweep(Swept::Down) => {
                "Random nodes crash as the load begins, and the others notice after about 2 s. \
                 Times count the nodes that are up at the end."
            }
            _ if self.counts_rounds() => {
                "In a classic round every node calls fan-out random peers at once. Rounds are those of \
                 the median write. For a fan-out of 1 their theory is log2 n + ln n with push, \
                 log2 n + log2 ln n with pull and log3 n + log2 ln n with push-pull, each without a \
                 small constant. The theory of times is a Monte Carlo model."
            }
            Topic::Sweep(Swept::Fanout) => {
                "A writer pushes to every peer if there are at most fan-out of them, and otherwise \
                 through relays, which batch writes."
            }
            Topic::Sweep(_) => {
                "Issue to all is the time until the last node has a write. Messages and bytes are \
                 those of all nodes, with their idle rounds."
            }
            Topic::Modes => {
                "Issue to all is the time until the last node has a write. A stale read is one at \
                 another peer that misses a write just acknowledged."
            }
        }
    }
}
