//! Gathers the evidence for a run's `Explanation`: pings before the timed writes, and each node's trace during them. This
//! file plans the pings for all kinds of run, and observes a `Testbed`.

use std::time::Duration;

use futures_util::future::join_all;

use crate::lab::plan::point::Point;
use crate::lab::plan::workload::key_name;
use crate::lab::results::explanation::{FollowingRead, PeerNotes, PlannedPair, RoundTrips};
use crate::lab::run::clients::open_loop;
use crate::lab::run::link_test::peers_pinged_by;
use crate::lab::run::testbed::Testbed;
use crate::protocol::model::time::Time;
use crate::protocol::shard::narration::recording::Note;
use crate::server::rpc::probe::{Echoes, VALUE_HEAD_BYTES, value_of_write};

/// How many pings each peer takes part in, over all its links, and the bounds for one link.
const PINGS_PER_PEER: usize = 60;
const PINGS_PER_LINK_MIN: usize = 4;
const PINGS_PER_LINK_MAX: usize = 12;

/// The time between two pings in the whole cluster, if it has a few nodes. They must not queue at a narrow port.
const PING_PAUSE: Duration = Duration::from_millis(1);
const PING_PAUSE_FACTOR_MAX: usize = 6;

/// The pings of one peer: whom it pings, how often each, and with which pause.
pub(super) struct Pings {
    pub(super) peers: Vec<usize>,
    pub(super) count: u16,
    pub(super) pause: Duration,
}

impl Pings {
    /// Plans the pings of `node`, which is one of the `live` peers.
    pub(super) fn of(node: usize, live: &[usize]) -> Self {
        let index = live.iter().position(|it| *it == node).unwrap_or(0);
        let count = PINGS_PER_PEER / live.len().saturating_sub(1).max(1);
        Self {
            peers: peers_pinged_by(index, live),
            count: count.clamp(PINGS_PER_LINK_MIN, PINGS_PER_LINK_MAX) as u16,
            pause: PING_PAUSE * live.len().min(PING_PAUSE_FACTOR_MAX) as u32,
        }
    }

    /// Returns the round trips to each of the peers that answered on a direct link.
    pub(super) fn round_trips(self, node: usize, echoes: Vec<Echoes>) -> RoundTrips {
        let answered = self.peers.into_iter().zip(echoes).filter_map(|(peer, echoes)| {
            if let Echoes::Direct(times) = echoes { Some(([node, peer], times)) } else { None }
        });
        answered.collect()
    }
}

/// Returns how long the nodes must keep their traces.
pub(super) fn trace_time(point: &Point) -> Duration {
    point.issuing() + 3 * point.deadline
}

/// Pings the idle links, and then starts each running node's trace.
pub(super) async fn begin(testbed: &impl Testbed, point: &Point) -> RoundTrips {
    let live = &testbed.running();
    let round_trips = join_all(live.iter().map(async |&node| {
        let pings = Pings::of(node, live);
        let echoes = testbed.ping(node, &pings.peers, pings.count, pings.pause).await;
        pings.round_trips(node, echoes)
    }));
    let round_trips = round_trips.await.into_iter().flatten().collect();
    live.iter().for_each(|node| testbed.start_trace(*node, trace_time(point)));
    round_trips
}

/// Starts new traces, and makes the pairs of a write and a read. The reads' times are on the nodes' clock.
pub(super) async fn make_pairs(
    testbed: &impl Testbed,
    point: &Point,
    pairs: &[PlannedPair],
) -> Vec<FollowingRead> {
    testbed.running().iter().for_each(|node| testbed.start_trace(*node, trace_time(point)));
    let now = || testbed.now().since(Time::START);
    let make = async |PlannedPair { writer, reader, key, .. }| {
        let value = value_of_write(!0, key, point.value_bytes.max(VALUE_HEAD_BYTES));
        let (key, sent_at) = (key_name(key), now());
        testbed.record(writer, Note::Request);
        let stamp = testbed.set(writer, &key, &value).await.ok()?.stamp;
        testbed.record(writer, Note::Reply { stamp, sent_at });
        let began = now();
        testbed.record(reader, Note::Request);
        let is_stale = testbed.get(reader, &key).await? != Some(value);
        Some(FollowingRead { stamp, reader, began, ended: now(), is_stale })
    };
    let schedule = pairs.iter().map(|it| (it.at, *it)).collect();
    open_loop(testbed, schedule, make, point.deadline).await
}

/// Ends the traces of the running `nodes`. `names` is by node number.
pub(super) fn finish(
    testbed: &impl Testbed,
    (nodes, names): (&[usize], &[String]),
    load_start: Duration,
) -> Vec<PeerNotes> {
    let notes = nodes.iter().filter_map(|&node| {
        let peer = (node, names[node].as_str(), testbed.id(node)?);
        Some(PeerNotes::new(peer, testbed.finish_trace(node), |at| at.saturating_sub(load_start)))
    });
    notes.collect()
}
