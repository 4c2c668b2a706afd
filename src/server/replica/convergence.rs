//! Samples client writes and measures how long they take to reach every live peer.
//!
//! The node that took a sampled write sends each peer a [`Sampling::Watch`]. The peer responds as soon as
//! it holds the write, so nothing is polled. The response says how long the peer waited, which lets the
//! sampler subtract the return trip as NTP does (RFC 5905, section 8) without comparing clocks.
//! `docs/monitoring.md` lists the errors of this estimate.
//!
//! The messages travel on the RPC channel: they are not counted as protocol traffic, are no input to the
//! shard and do not flush batched pushes. Locks here are taken after the shard's, never before.

pub(crate) mod samples;
pub(crate) mod watches;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use self::samples::{Results, Samples};
use self::watches::{Watch, Watches};
use super::Replica;
use crate::lock::Mutex;
use crate::protocol::cluster::message::{Message as Routed, Outgoing};
use crate::protocol::cluster::reply::Reply;
use crate::protocol::id::NodeId;
use crate::protocol::shard::Shard;
use crate::protocol::stamp::Dot;
use crate::protocol::time::Time;
use crate::protocol::wire::outcome::Token;
use crate::server::host::Host;
use crate::server::rpc::Sampling;
use crate::task;

pub(crate) use samples::ConvergenceMetrics;

/// A sample is abandoned after this long: several times what strong mode needs on 2 s links.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest average time between samples. With [`TIMEOUT`], it bounds the samples in progress.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The time between samples for each peer, so that a node sends at most 50 watches a second.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(20);

/// How many samples may be taken ahead of the rate, so that a few quick writes are all measured.
const BURST: u32 = 5;

/// Whether a node samples, and the results of all its replicas.
pub(crate) struct Sampler {
    is_on: bool,
    results: Arc<Mutex<Results>>,
}

impl Sampler {
    pub(crate) fn new(is_on: bool) -> Self {
        Self { is_on, results: Arc::default() }
    }

    /// The convergence times of the samples that finished in the last minute, oldest first; at most 600.
    pub(crate) fn recent(&self, now: Time) -> Vec<Duration> {
        self.results.lock().recent(now)
    }

    /// The results of all samples since the start.
    pub(crate) fn metrics(&self) -> ConvergenceMetrics {
        self.results.lock().metrics()
    }
}

/// A replica's own samples, and the watches that it serves for its peers.
pub(in crate::server) struct Convergence {
    /// When the next write may be sampled, in nanoseconds of the node's clock.
    due_at: AtomicU64,
    /// The number of shards. Each gets an equal part of the node's sampling rate.
    shards: u32,
    /// These two spare the shard's hot path the locks.
    has_proposals: AtomicBool,
    has_watches: AtomicBool,
    samples: Mutex<Samples>,
    watches: Mutex<Watches>,
}

impl Convergence {
    /// A node that does not sample still serves its peers' watches.
    pub(in crate::server) fn new(host: &Host, sampler: &Sampler, has_data: bool) -> Self {
        Self {
            due_at: AtomicU64::new(if sampler.is_on && has_data { 0 } else { u64::MAX }),
            shards: host.shards().shards() as u32,
            has_proposals: AtomicBool::new(false),
            has_watches: AtomicBool::new(false),
            samples: Mutex::new(Samples::new(Arc::clone(&sampler.results))),
            watches: Mutex::default(),
        }
    }

    /// Abandons the samples that wait for a peer whose link went down.
    pub(in crate::server) fn peer_lost(&self, peer: NodeId) {
        self.samples.lock().peer_lost(peer);
    }

    /// Drops the samples and watches that are older than [`TIMEOUT`].
    pub(in crate::server) fn expire(&self, now: Time) {
        self.samples.lock().expire(now);
        self.watches.lock().expire(now);
    }

    fn watch(&self, dot: Dot, watch: Watch) {
        let mut watches = self.watches.lock();
        watches.insert(dot, watch);
        self.has_watches.store(true, Ordering::Relaxed);
    }

    /// Uses up one sample of the rate limit, a token bucket. Only called with the shard locked.
    fn charge(&self, now: Time, peers: usize) {
        let interval = INTERVAL_MIN.max(INTERVAL_PER_PEER * peers as u32) * self.shards;
        let nanos = |duration: Duration| duration.as_nanos() as u64;
        let earliest = now.as_nanos().saturating_sub(nanos(interval * (BURST - 1)));
        let due_at = self.due_at.load(Ordering::Relaxed).max(earliest) + nanos(interval);
        self.due_at.store(due_at, Ordering::Relaxed);
    }
}

impl Replica {
    /// Samples a request that was answered at once, if it wrote and a sample is due.
    #[inline]
    pub(in crate::server) fn sample_write(&self, shard: &Shard, now: Time, written: Option<Dot>) {
        if self.is_sample_due(now)
            && let Some(dot) = written
        {
            self.convergence.charge(now, shard.peers().count());
            self.start_sample(shard, now, dot);
        }
    }

    /// Samples a write among a data shard's replies, if a sample is due. It counts from the reply.
    pub(super) fn sample_routed(&self, shard: &Shard, routed: &[Outgoing]) {
        let now = self.host.now();
        let replies = routed.iter().flat_map(|outgoing| match &outgoing.message {
            Routed::Replies { replies, .. } => &replies[..],
            _ => &[],
        });
        let mut dots = replies.filter_map(|(_, outcome)| match outcome {
            Reply::Executed { written, .. } => written.map(|(_, dot)| dot),
            _ => None,
        });
        self.sample_write(shard, now, dots.next());
    }

    /// Samples a write that the log answers later, if a sample is due.
    #[inline]
    pub(in crate::server) fn sample_proposal(&self, shard: &Shard, now: Time, token: Token) {
        if self.is_sample_due(now) {
            self.convergence.charge(now, shard.peers().count());
            self.convergence.samples.lock().propose(token, now);
            self.convergence.has_proposals.store(true, Ordering::Relaxed);
        }
    }

    /// Starts the samples whose proposals are answered, and answers the watches that are met.
    #[inline]
    pub(in crate::server) fn advance_samples(&self, shard: &mut Shard) {
        if self.convergence.has_proposals.load(Ordering::Relaxed) {
            self.start_committed(shard);
        }
        if self.convergence.has_watches.load(Ordering::Relaxed) {
            self.answer_watches(shard);
        }
    }

    /// Handles a peer's message without blocking the link's thread.
    pub(in crate::server) fn receive_sampling(&self, peer: NodeId, message: Sampling) {
        let now = self.host.now();
        match message {
            Sampling::Held { id, waited } => {
                self.convergence.samples.lock().held(id, peer, waited, now);
            }
            Sampling::Watch { id, dot } => {
                self.convergence.watch(dot, Watch { peer, id, arrived: now });
                if let Some(slot) = self.inside_if_free() {
                    self.answer_watches(&slot.shard);
                } else if self.convergence.watches.lock().schedule_check()
                    && let Some(replica) = self.this.upgrade()
                {
                    // The thread in the shard may be past its own check.
                    task::spawn_blocking(move || {
                        let slot = replica.inside();
                        replica.convergence.watches.lock().begin_check();
                        replica.answer_watches(&slot.shard);
                    });
                }
            }
        }
    }

    /// An attached comparison is not disturbed, and its probes are not client writes.
    #[inline]
    fn is_sample_due(&self, now: Time) -> bool {
        now.as_nanos() >= self.convergence.due_at.load(Ordering::Relaxed)
            && !self.host.is_recording()
    }

    fn start_committed(&self, shard: &mut Shard) {
        let mut samples = self.convergence.samples.lock();
        let committed: Vec<_> = shard
            .answered()
            .iter()
            .filter_map(|(token, outcome)| samples.take_proposal(*token).zip(outcome.last_write()))
            .collect();
        self.convergence.has_proposals.store(samples.has_proposals(), Ordering::Relaxed);
        drop(samples);
        for (began, (_, dot)) in committed {
            self.start_sample(shard, began, dot);
        }
    }

    fn start_sample(&self, shard: &Shard, began: Time, dot: Dot) {
        let peers: Vec<_> = shard.peers().collect();
        if peers.is_empty() {
            return;
        }
        // A non-voter can get the log's reply before gossip brings it the write.
        let own = (!shard.holds(dot)).then_some(self.host.id);
        let (awaited, now) = (peers.iter().copied().chain(own).collect(), self.host.now());
        let id = self.convergence.samples.lock().start(began, now, awaited);
        if let Some(peer) = own {
            self.convergence.watch(dot, Watch { peer, id, arrived: now });
        }
        for peer in peers {
            if !self.host.send_sampling(peer, self.id, Sampling::Watch { id, dot }) {
                return self.convergence.samples.lock().unsent(id);
            }
        }
    }

    fn answer_watches(&self, shard: &Shard) {
        let mut watches = self.convergence.watches.lock();
        let met = watches.take_met(|dot| shard.holds(dot));
        self.convergence.has_watches.store(!watches.is_empty(), Ordering::Relaxed);
        drop(watches);
        for Watch { peer, id, arrived } in met {
            let now = self.host.now();
            let waited = now.since(arrived);
            if peer == self.host.id {
                self.convergence.samples.lock().held(id, peer, waited, now);
            } else {
                self.host.send_sampling(peer, self.id, Sampling::Held { id, waited });
            }
        }
    }
}
