//! The tables and charts of `compare` that belong to no named question (such as `compare failover`).
//!
//! Each `Topic` defines one table with its chart. Its `includes_row` gets a row (the runs of one configuration) and all
//! rows, and says whether that row belongs in the table.

use super::modes;
use super::view::{Plot, Topic};
use crate::lab::summary::criteria::{
    AVAILABILITY, BYTES_PER_WRITE, CONVERGED_SHARE, MESSAGES_PER_WRITE, POLL_RESOLUTION,
    READ_LATENCY, REPAIR_TIME, ROUNDS, RUMOR_MISSED_SHARE, STALE_READ_SHARE, TIME_TO_ALL,
    TIME_TO_ALL_MAX, TIME_TO_ALL_P99, WRITE_LATENCY,
};
use crate::lab::summary::lists::{CLUSTER_SIZE, Parameter};
use crate::lab::summary::row::Row;
use crate::lab::summary::sweep::Swept;

/// The fewest cluster sizes that are plotted as a sweep.
const SWEPT_SIZES_MIN: usize = 3;

/// The fallback for rows that no other topic selects.
pub(super) const FALLBACK: Topic = Topic { includes_row: |_, _| true, ..modes::TOPIC };

/// External stores that are measured from outside (`--against`).
const STORES: Topic = Topic {
    title: "How soon does each store have a write everywhere?",
    includes_row: |row, _| row.conditions.store.is_some(),
    columns: |_| &[WRITE_LATENCY, TIME_TO_ALL, TIME_TO_ALL_P99, POLL_RESOLUTION],
    plot: Plot::Bars,
    note: "Each store is written at its first server and polled with GET at the others. An arrival is timed late by \
        at most the resolution: the time from the last poll that missed it to the reply that had it.",
};

/// The user's own node programs (`--program`), beside Quorumor.
const PROGRAMS: Topic = Topic {
    title: "How does your protocol compare?",
    includes_row: |_, all| all.iter().any(|it| it.conditions.program.is_some()),
    columns: |_| &[WRITE_LATENCY, TIME_TO_ALL, CONVERGED_SHARE, MESSAGES_PER_WRITE],
    plot: Plot::Bars,
    note: "On every node: the writes that all nodes held at the end. Theory is flooding: the links' latency times \
        the hops to the farthest node.",
};

/// Eventual mode with a session or majority guarantee, beside the two plain modes.
const GUARANTEES: Topic = Topic {
    title: "What lies between eventual and strong?",
    includes_row: |row, all| {
        row.conditions.workload.is_none() && all.iter().any(|it| it.conditions.guarantee.is_some())
    },
    columns: |_| &[WRITE_LATENCY, READ_LATENCY, STALE_READ_SHARE, AVAILABILITY],
    plot: Plot::Bars,
    note: "Each client writes and then, except with --attach, reads its key at another peer. With session the reader \
        first waits for the write, and with majority the writer waits for a majority of the replicas; a read at one \
        of the rest can still be stale. A client is served if its write and its read each take at most 1 s.",
};

/// Rumor mongering, in which a push may miss some nodes.
const RUMORS: Topic = Topic {
    title: "How many nodes does a rumor miss?",
    includes_row: |row, _| row.writes > 0 && row.conditions.rumor.is_some(),
    columns: |_| &[RUMOR_MISSED_SHARE, REPAIR_TIME, MESSAGES_PER_WRITE, BYTES_PER_WRITE],
    plot: Plot::Bars,
    note: "A node is missed if the rumor did not bring it the write. Rounds repair that; the time is from issue to \
        all, for such writes. Theory (Demers et al. 1987) assumes many nodes, and rounds that are rare beside the \
        life of a rumor.",
};

/// Gossip along the edges of a graph instead of a full mesh.
const TOPOLOGIES: Topic = Topic {
    title: "How does the topology affect convergence?",
    includes_row: |row, all| {
        row.writes > 0 && row.shows_topology && !(PROGRAMS.includes_row)(row, all)
    },
    columns: |_| &[TIME_TO_ALL, TIME_TO_ALL_MAX, MESSAGES_PER_WRITE, BYTES_PER_WRITE],
    plot: Plot::Bars,
    note: "Pushes and rounds follow the edges. Theory is the links' latency times the hops to the farthest node.",
};

/// Synchronous rounds, as in the literature on epidemics.
const CLASSIC_ROUNDS: Topic = Topic {
    title: "How many rounds does a write take?",
    includes_row: |row, _| row.writes > 0,
    columns: |_| &[ROUNDS, TIME_TO_ALL, MESSAGES_PER_WRITE, BYTES_PER_WRITE],
    plot: Plot::Bars,
    note: "In a classic round every node calls fan-out random peers at once. Rounds are those of the median write. \
        For a fan-out of 1 their theory is log2 n + ln n with push, log2 n + log2 ln n with pull and log3 n + \
        log2 ln n with push-pull, each without a small constant. The theory of times is a Monte Carlo model.",
};

/// Returns the topics that may include some of `rows`, in the order in which a report shows them. Each numeric
/// parameter with several values (a *sweep*) gets a topic with curves along it, but the cluster size needs
/// `SWEPT_SIZES_MIN` values.
pub(super) fn all(rows: &[&Row]) -> Vec<Topic> {
    let conditions = || rows.iter().map(|it| &it.conditions);
    let is_classic = conditions().any(|it| it.classic);
    // The questions `voters` and `recovery` have their own charts for their cluster sizes.
    let sweeps_sizes = CLUSTER_SIZE.values(rows).len() >= SWEPT_SIZES_MIN
        && conditions().all(|it| it.voters_wanted.is_none() && it.joiner.is_none());
    let mut axes = rows.first().map(|it| it.swept_axes.clone()).unwrap_or_default();
    axes.retain(|axis| Parameter::Number(*axis).values(rows).len() > 1);
    let mut topics = Vec::from_iter(sweeps_sizes.then(|| sweep_topic(Swept::Nodes, is_classic)));
    topics.extend([STORES, PROGRAMS, GUARANTEES, RUMORS, TOPOLOGIES]);
    topics.extend(axes.iter().map(|axis| sweep_topic(*axis, is_classic)));
    // A sweep of classic rounds already has the columns of this topic.
    topics.extend((is_classic && !sweeps_sizes && axes.is_empty()).then_some(CLASSIC_ROUNDS));
    topics
}

/// Returns the topic with curves along the numeric parameter `axis`. `is_classic` says whether rounds are synchronous.
fn sweep_topic(axis: Swept, is_classic: bool) -> Topic {
    let generic = Topic {
        title: axis.titles().question,
        includes_row: |row, _| row.writes > 0,
        columns: |_| &[TIME_TO_ALL, TIME_TO_ALL_P99, MESSAGES_PER_WRITE, BYTES_PER_WRITE],
        plot: Plot::Curves(axis, &[TIME_TO_ALL, MESSAGES_PER_WRITE, BYTES_PER_WRITE]),
        note: "Issue to all is the time until the last node has a write. Messages and bytes are those of all nodes, \
            with their idle rounds.",
    };
    match axis {
        Swept::Down => Topic {
            columns: |_| &[TIME_TO_ALL, TIME_TO_ALL_P99, AVAILABILITY, MESSAGES_PER_WRITE],
            plot: Plot::Curves(
                axis,
                &[AVAILABILITY, TIME_TO_ALL, MESSAGES_PER_WRITE, BYTES_PER_WRITE],
            ),
            note: "Random nodes crash as the load begins. Strong mode needs a majority of its voters: at most 5 \
                nodes unless --voters says more, or the replicas of a shard. Times count the nodes that are up.",
            ..generic
        },
        _ if is_classic => Topic {
            title: generic.title,
            plot: Plot::Curves(axis, &[ROUNDS, TIME_TO_ALL, MESSAGES_PER_WRITE, BYTES_PER_WRITE]),
            ..CLASSIC_ROUNDS
        },
        Swept::Loss => Topic {
            note: "Loss applies to packets. QUIC resends them, and a resent packet is no new message. The \
                simulator resends them too, after a timeout and without congestion control.",
            ..generic
        },
        Swept::Fanout => Topic {
            note: "A writer pushes to every peer if there are at most fan-out of them, and otherwise through \
                relays, which batch writes.",
            ..generic
        },
        _ => generic,
    }
}
