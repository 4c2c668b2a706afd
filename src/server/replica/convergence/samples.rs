//! Convergence samples: a replica's samples in progress, and the results of all replicas of a node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;

use super::TIMEOUT;
use crate::lock::Mutex;
use crate::protocol::id::NodeId;
use crate::protocol::time::Time;
use crate::protocol::wire::outcome::Token;

/// Upper bounds in seconds, from loopback to [`TIMEOUT`].
const BUCKETS: [f64; 18] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 25.0, 60.0,
];

/// How long a result counts as recent.
const RECENT: Duration = Duration::from_secs(60);

/// The most recent results that are kept: a minute at the highest sampling rate.
const RECENT_MAX: usize = 600;

/// The outcomes of a node's samples since its start.
#[derive(Clone, Debug)]
pub(crate) struct ConvergenceMetrics {
    /// The convergence times of finished samples. Clones share their data.
    pub(crate) seconds: Histogram,
    /// Samples abandoned because a peer became unreachable.
    pub(crate) peer_lost: u64,
    /// Samples abandoned after [`TIMEOUT`].
    pub(crate) timed_out: u64,
}

/// The results of a node's samples. They outlive its replicas, so the counters never decrease.
pub(crate) struct Results {
    recent: VecDeque<(Time, Duration)>,
    metrics: ConvergenceMetrics,
}

pub(super) struct Samples {
    /// Sampled writes that wait for the log, and when they began.
    proposals: BTreeMap<Token, Time>,
    open: BTreeMap<u64, Sample>,
    results: Arc<Mutex<Results>>,
}

struct Sample {
    /// When the node took the write.
    began: Time,
    /// When it sent the watches.
    sent: Time,
    awaited: BTreeSet<NodeId>,
    /// The longest time from `sent` until a peer held the write, so far.
    slowest: Duration,
}

impl Default for Results {
    fn default() -> Self {
        let metrics =
            ConvergenceMetrics { seconds: Histogram::new(BUCKETS), peer_lost: 0, timed_out: 0 };
        Self { recent: VecDeque::new(), metrics }
    }
}

impl Results {
    pub(crate) fn recent(&self, now: Time) -> Vec<Duration> {
        let recent = self.recent.iter().filter(|(at, _)| now.since(*at) <= RECENT);
        recent.map(|(_, result)| *result).collect()
    }

    pub(crate) fn metrics(&self) -> ConvergenceMetrics {
        self.metrics.clone()
    }

    fn add(&mut self, now: Time, result: Duration) {
        self.metrics.seconds.observe(result.as_secs_f64());
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((now, result));
    }
}

impl Samples {
    pub(crate) fn new(results: Arc<Mutex<Results>>) -> Self {
        Self { proposals: BTreeMap::new(), open: BTreeMap::new(), results }
    }

    pub(crate) fn propose(&mut self, token: Token, now: Time) {
        self.proposals.insert(token, now);
    }

    pub(crate) fn take_proposal(&mut self, token: Token) -> Option<Time> {
        self.proposals.remove(&token)
    }

    pub(crate) fn has_proposals(&self) -> bool {
        !self.proposals.is_empty()
    }

    /// Returns the sample's id. It is random, because peers keep watches across a restart of this node.
    pub(crate) fn start(&mut self, began: Time, sent: Time, awaited: BTreeSet<NodeId>) -> u64 {
        let id = fastrand::u64(..);
        self.open.insert(id, Sample { began, sent, awaited, slowest: Duration::ZERO });
        id
    }

    /// Records a peer's response, and the result if it was the last one.
    pub(crate) fn held(&mut self, id: u64, peer: NodeId, waited: Duration, now: Time) {
        let Some(sample) = self.open.get_mut(&id) else { return };
        if !sample.awaited.remove(&peer) {
            return;
        }
        let elapsed = now.since(sample.sent);
        let return_trip = elapsed.saturating_sub(waited) / 2;
        sample.slowest = sample.slowest.max(elapsed - return_trip);
        if sample.awaited.is_empty() {
            let result = sample.sent.since(sample.began) + sample.slowest;
            self.open.remove(&id);
            self.results.lock().add(now, result);
        }
    }

    /// Abandons a sample whose watch could not be sent.
    pub(crate) fn unsent(&mut self, id: u64) {
        self.results.lock().metrics.peer_lost += u64::from(self.open.remove(&id).is_some());
    }

    pub(crate) fn peer_lost(&mut self, peer: NodeId) {
        let lost = self.open.extract_if(.., |_, sample| sample.awaited.contains(&peer));
        self.results.lock().metrics.peer_lost += lost.count() as u64;
    }

    pub(crate) fn expire(&mut self, now: Time) {
        let open = self.open.extract_if(.., |_, sample| now.since(sample.began) > TIMEOUT);
        let proposed = self.proposals.extract_if(.., |_, began| now.since(*began) > TIMEOUT);
        self.results.lock().metrics.timed_out += (open.count() + proposed.count()) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::NodeIdentity;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn at(millis: u64) -> Time {
        Time::START + ms(millis)
    }

    fn peers() -> [NodeId; 2] {
        [(); 2].map(|()| NodeIdentity::fresh().unwrap().node_id())
    }

    fn incomplete(samples: &Samples) -> (u64, u64) {
        let metrics = samples.results.lock().metrics();
        (metrics.peer_lost, metrics.timed_out)
    }

    /// The slowest peer decides, which need not be the last to respond.
    #[test]
    fn the_return_trip_is_subtracted() {
        let (mut samples, [near, far]) = (Samples::new(Arc::default()), peers());
        let id = samples.start(at(0), at(10), [near, far].into());
        // 5 ms each way and 70 ms of waiting: held at 85 ms.
        samples.held(id, near, ms(70), at(90));
        samples.held(id, near, ms(500), at(100));
        assert!(samples.results.lock().recent(at(100)).is_empty());
        // 50 ms each way: held at 60 ms.
        samples.held(id, far, ms(0), at(110));
        assert_eq!(samples.results.lock().recent(at(110)), [ms(85)]);
        assert!(samples.results.lock().recent(at(111) + RECENT).is_empty());
    }

    /// A peer cannot report a wait that is longer than the exchange.
    #[test]
    fn an_impossible_wait_is_capped() {
        let (mut samples, [peer, _]) = (Samples::new(Arc::default()), peers());
        let id = samples.start(at(0), at(0), [peer].into());
        samples.held(id, peer, Duration::MAX, at(7));
        assert_eq!(samples.results.lock().recent(at(7)), [ms(7)]);
    }

    #[test]
    fn unfinished_samples_are_counted_once() {
        let (mut samples, [lost, silent]) = (Samples::new(Arc::default()), peers());
        samples.start(at(0), at(0), [lost, silent].into());
        let late = samples.start(at(0), at(0), [silent].into());
        samples.propose(Token(1), at(0));
        samples.peer_lost(lost);
        samples.expire(at(0) + TIMEOUT);
        assert_eq!(incomplete(&samples), (1, 0));
        samples.expire(at(1) + TIMEOUT);
        samples.held(late, silent, ms(0), at(2) + TIMEOUT);
        assert_eq!(incomplete(&samples), (1, 2));
        assert!(samples.results.lock().recent.is_empty());
    }
}
