//! The tables and charts that suit a comparison, each under a question. Reports lead with the first.

use std::collections::BTreeSet;

use crate::lab::plan::mix::Mix;
use crate::lab::summary::criteria::{
    AVAILABLE, BYTES, CATCH_UP, CATCH_UP_BYTES, CONFLICTS, EVERYWHERE, LONGEST_WAIT, MEMORY,
    MESSAGES, MISSED, Metric, OLDER_WON, OPERATION_MESSAGES, READER, REPAIRED, RESOLUTION, ROUNDS,
    STALE, SURVIVED, TAIL, THROUGHPUT, TO_ALL, WORST, WRITER,
};
use crate::lab::summary::lists::List;
use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::sweep::Swept;

const SIZE: List = List::Number(Swept::Nodes);

const CONFLICTS_NOTE: &str =
    "Conflicts are writes that were discarded for a concurrent write to their key.";

/// From this many sizes on, they are a sweep.
const SIZES_MIN: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::lab) enum Topic {
    Reads,
    Workloads,
    Append,
    Stores,
    Programs,
    Voters,
    Fault,
    TradeOff,
    Rumor,
    Topology,
    Sweep(Swept),
    Modes,
}

pub(in crate::lab) struct Question<'a> {
    pub(in crate::lab) topic: Topic,
    /// At least one.
    pub(in crate::lab) rows: Vec<&'a Row>,
}

/// Rows that differ only in a swept value, each with that value, in ascending order.
pub(in crate::lab) type Curve<'a> = Vec<(f64, &'a Row)>;

impl<'a> Question<'a> {
    /// All questions, the most specific first. Each shows all values of the lists that the user chose, and one default
    /// profile and size. The last of those comes first, because it is the largest and slowest.
    pub(in crate::lab) fn all(rows: &'a [Row]) -> Vec<Self> {
        let has_voters = rows.iter().any(|row| row.totals.conditions.voters_wanted.is_some());
        let mut held = if has_voters { vec![List::Profile] } else { vec![List::Profile, SIZE] };
        held.retain(|list| list.is_default(rows));
        let settings = split_by(rows, |row| held.iter().filter_map(|it| it.value(row)).collect());
        let swept = rows.first().into_iter().flat_map(|row| &row.swept).copied();
        let topics = [
            Topic::Reads,
            Topic::Workloads,
            Topic::Append,
            Topic::Voters,
            Topic::Sweep(Swept::Nodes),
            Topic::Sweep(Swept::Missed),
            Topic::Stores,
            Topic::Programs,
            Topic::Fault,
            Topic::TradeOff,
            Topic::Rumor,
            Topic::Topology,
        ];
        let sweeps = swept.filter(|it| *it != Swept::Missed && !(has_voters && *it == Swept::Down));
        let ask = |topic| settings.iter().rev().filter_map(move |(_, rows)| Self::new(topic, rows));
        let specific: Vec<_> =
            topics.into_iter().chain(sweeps.map(Topic::Sweep)).flat_map(ask).collect();
        if specific.is_empty() { ask(Topic::Modes).collect() } else { specific }
    }

    fn new(topic: Topic, all: &[&'a Row]) -> Option<Self> {
        let sizes = |row: &Row| {
            let alike = all.iter().filter(|it| it.summary.profile == row.summary.profile);
            alike.map(|it| it.summary.nodes).collect::<BTreeSet<_>>().len()
        };
        let applies = |row: &&Row| match topic {
            Topic::Reads => row.totals.conditions.read_at.is_some(),
            Topic::Workloads => {
                row.totals.conditions.has_readers() && row.totals.conditions.read_at.is_none()
            }
            Topic::Append => row.totals.conditions.workload == Some(Mix::Append),
            // The other questions are about writes.
            _ if row.totals.conditions.workload == Some(Mix::YcsbC) => false,
            Topic::TradeOff if row.totals.conditions.workload.is_some() => false,
            Topic::Stores => row.totals.conditions.store.is_some(),
            Topic::Programs => all.iter().any(|it| it.totals.conditions.program.is_some()),
            Topic::Voters => {
                row.swept.contains(&Swept::Down)
                    && all.iter().any(|it| it.totals.conditions.voters_wanted.is_some())
            }
            Topic::Fault => all.iter().any(|it| it.totals.conditions.faults.is_some()),
            Topic::Sweep(Swept::Nodes) => {
                sizes(row) >= SIZES_MIN
                    && all.iter().all(|it| it.totals.conditions.voters_wanted.is_none())
                    && row.totals.conditions.store.is_none()
                    && row.totals.conditions.joiner.is_none()
            }
            Topic::TradeOff => all.iter().any(|it| it.totals.conditions.guarantee.is_some()),
            Topic::Rumor => row.totals.conditions.rumor.is_some(),
            Topic::Topology => {
                row.names_topology && all.iter().all(|it| it.totals.conditions.program.is_none())
            }
            Topic::Sweep(Swept::Missed) => row.value(Swept::Missed).is_some(),
            Topic::Sweep(axis) => row
                .value(axis)
                .is_some_and(|own| all.iter().filter_map(|it| it.value(axis)).any(|it| it != own)),
            Topic::Modes => true,
        };
        let rows: Vec<_> = all.iter().copied().filter(applies).collect();
        (!rows.is_empty()).then_some(Self { topic, rows })
    }

    pub(in crate::lab) fn title(&self) -> String {
        let question = match self.topic {
            Topic::Reads => "Where do reads go?",
            Topic::Workloads => "What does a mix of reads and writes cost?",
            Topic::Append => "Replicate the operation or the data?",
            Topic::Stores => "How soon does each store have a write everywhere?",
            Topic::Programs => "How does your protocol compare?",
            Topic::Voters => "How many failures do 2f+1 voters survive?",
            Topic::Fault => "What happens when a node fails?",
            Topic::TradeOff => "What lies between eventual and strong?",
            Topic::Rumor => "How many nodes does a rumor miss?",
            Topic::Topology => "How does the topology affect convergence?",
            Topic::Sweep(axis) => axis.titles().2,
            Topic::Modes if self.has_layouts() => {
                "What does each layout cost, and what does it survive?"
            }
            Topic::Modes => "How long does a write take, and what does it cost?",
        };
        let shared = |list: &List| list.value(self.rows[0]).filter(|_| !self.varies(*list));
        let mut setting: Vec<_> = [List::Profile, SIZE].iter().filter_map(shared).collect();
        setting.extend(
            shared(&List::Number(Swept::Down)).filter(|_| self.rows[0].totals.conditions.down > 0),
        );
        match setting.is_empty() {
            true => question.to_owned(),
            false => format!("{question} ({})", setting.join(", ")),
        }
    }

    fn has_layouts(&self) -> bool {
        self.varies(List::Layout)
    }

    fn varies(&self, list: List) -> bool {
        let first = list.value(self.rows[0]);
        self.rows.iter().any(|row| list.value(row) != first)
    }

    /// The axis of its curves.
    pub(in crate::lab) fn axis(&self) -> Option<Swept> {
        match self.topic {
            Topic::Sweep(axis) => Some(axis),
            Topic::Voters => Some(Swept::Down),
            _ => None,
        }
    }

    /// The curves along an axis, with their names.
    pub(in crate::lab) fn curves(&self, axis: Swept) -> Vec<(String, Curve<'a>)> {
        let points = self.rows.iter().filter_map(|row| Some((row.value(axis)?, *row)));
        let mut all = split_by(points, |(_, row)| {
            row.label(Some(axis)) + &row.layout_suffix() + &self.suffix(row, Some(axis))
        });
        all.iter_mut().for_each(|(_, curve)| curve.sort_by(|one, other| one.0.total_cmp(&other.0)));
        all
    }

    /// The profile and the size, where they differ and neither the `axis` nor the voters tell them.
    fn suffix(&self, row: &Row, axis: Option<Swept>) -> String {
        let is_size_told = axis == Some(Swept::Nodes)
            || row.totals.conditions.voters_wanted == Some(row.summary.nodes);
        let lists = if is_size_told { &[List::Profile][..] } else { &[List::Profile, SIZE] };
        let values = lists.iter().filter(|it| self.varies(**it)).filter_map(|it| it.value(row));
        values.fold(String::new(), |all, value| format!("{all}, {value}"))
    }

    /// What tells a row from the others here.
    pub(in crate::lab) fn name(&self, row: &Row) -> String {
        row.variant() + &self.suffix(row, None) + &row.voters_suffix() + row.mark()
    }

    /// Whether it needs a table of its own.
    pub(in crate::lab) fn is_specific(&self) -> bool {
        self.topic != Topic::Modes || self.counts_rounds()
    }

    pub(in crate::lab) fn counts_rounds(&self) -> bool {
        self.rows.iter().any(|row| row.totals.conditions.classic)
    }

    /// The numbers that are shown for each row.
    pub(in crate::lab) fn metrics(&self) -> Vec<Metric> {
        let usual: &[Metric] = match self.topic {
            Topic::Reads => &[READER, STALE, OPERATION_MESSAGES, AVAILABLE],
            Topic::Workloads => &[READER, WRITER, STALE, OPERATION_MESSAGES],
            Topic::Append => &[BYTES, MESSAGES, WRITER, TO_ALL],
            Topic::Stores => &[WRITER, TO_ALL, TAIL, RESOLUTION],
            Topic::Fault => &[WRITER, LONGEST_WAIT, AVAILABLE, WORST],
            Topic::TradeOff => &[WRITER, READER, STALE, AVAILABLE],
            Topic::Rumor => &[MISSED, REPAIRED, MESSAGES, BYTES],
            Topic::Topology => &[TO_ALL, WORST, MESSAGES, BYTES],
            Topic::Sweep(Swept::Missed) => &[CATCH_UP, CATCH_UP_BYTES],
            Topic::Programs => &[WRITER, TO_ALL, EVERYWHERE, MESSAGES],
            Topic::Voters | Topic::Sweep(Swept::Down) => &[TO_ALL, TAIL, AVAILABLE, MESSAGES],
            _ if self.counts_rounds() => &[ROUNDS, TO_ALL, MESSAGES, BYTES],
            Topic::Sweep(_) => &[TO_ALL, TAIL, MESSAGES, BYTES],
            Topic::Modes if self.has_layouts() => &[MEMORY, THROUGHPUT, SURVIVED, MESSAGES],
            Topic::Modes if self.rows.iter().any(|row| row.refused() > 0) => {
                &[AVAILABLE, WRITER, TO_ALL, STALE]
            }
            Topic::Modes if self.rows.iter().any(|row| row.names_clock) => {
                &[OLDER_WON, TO_ALL, STALE, MESSAGES]
            }
            Topic::Modes => &[WRITER, TO_ALL, STALE, MESSAGES],
        };
        let mut all: Vec<_> = usual
            .iter()
            .flat_map(|it| [Some(*it), it.notable_tail(&self.rows)])
            .flatten()
            .collect();
        all.dedup_by_key(|it| it.title);
        all.extend(self.has_conflicts().then_some(CONFLICTS));
        all
    }

    /// How to read the answer.
    pub(in crate::lab) fn note(&self) -> String {
        match self.has_conflicts() {
            true => format!("{} {CONFLICTS_NOTE}", self.topic_note()),
            false => self.topic_note().to_owned(),
        }
    }

    fn has_conflicts(&self) -> bool {
        self.rows.iter().any(|row| row.has_conflicts())
    }

    fn topic_note(&self) -> &'static str {
        match self.topic {
            Topic::Reads if self.rows[0].totals.conditions.reads_back => {
                "Each client writes, and then reads its key: 2 operations. Even the primary checks with a \
                 majority before it answers, a non-voter forwards the read, and a local read asks nobody."
            }
            Topic::Reads | Topic::Workloads => {
                "ycsb-a, ycsb-b and ycsb-c have 50, 95 and 100 % reads, of Zipfian keys. A read is \
                 stale if it misses a write that was acknowledged before it began."
            }
            Topic::Append => {
                "Eventual mode sends the data: the whole new value. Strong mode sends the operation, \
                 which each voter executes; non-voters get the data. Bytes are those of all nodes."
            }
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
            Topic::Voters | Topic::Sweep(Swept::Down) => {
                "Random nodes crash as the load begins. Strong mode needs a majority of its voters: \
                 at most 5 nodes unless --voters says more, or the replicas of a shard. Times \
                 count the nodes that are up at the end."
            }
            Topic::Programs => {
                "On every node: the writes that all nodes held at the end. Theory is flooding: the \
                 links' latency times the hops to the farthest node."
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
            Topic::Modes if self.has_layouts() => {
                "Writes per second are those acknowledged at the offered --rate; --peak finds the limit. \
                 Failures survived: any so many nodes can fail at once, and every key is still served."
            }
            Topic::Modes => {
                "Issue to all is the time until the last node has a write. A stale read is one at \
                 another peer that misses a write just acknowledged."
            }
        }
    }
}
