//! Samples client writes and measures their convergence: the time from a write's issue until the last replica has it. A
//! write that was refused, or has not arrived, counts as slower than all others.
//!
//! A sampled write is *pending* until it has an outcome, and with it a dot. Its sample is then *open* until every
//! member has confirmed the write.
//!
//! The node that accepted the write sends each peer an *arrival request* (`Sampling::Watch`, which is unrelated to the
//! watches of keys). A member without a link gets its request when it returns. The peer responds as soon as it holds
//! the write, so nothing is polled. The response says how long ago the write arrived and how long the peer had the
//! request, which lets the sampler subtract the return trip without comparing clocks. `docs/monitoring.md` lists the
//! errors of this estimate.
//!
//! The messages travel on the RPC channel: they are not counted as protocol traffic, are not inputs to the shard and do
//! not flush batched pushes. Locks here are taken after the shard's, never before.

mod arrivals;
pub(crate) mod samples;
pub(crate) mod watches;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use self::arrivals::Arrivals;
use self::samples::{ArrivalReport, Pending, Results, Samples};
use self::watches::{ArrivalRequest, ArrivalRequests};
use super::Replica;
use crate::lock::Mutex;
use crate::protocol::cluster::message::{Batch, CallKind, Message as Routed, Outgoing};
use crate::protocol::cluster::reply::Reply;
use crate::protocol::id::NodeId;
use crate::protocol::model::level::LEVEL_25;
use crate::protocol::operation::Mode;
use crate::protocol::roster::State;
use crate::protocol::shard::Shard;
use crate::protocol::stamp::Dot;
use crate::protocol::time::Time;
use crate::protocol::wire::outcome::Token;
use crate::server::host::Host;
use crate::server::rpc::Sampling;
use crate::server::rpc::member::NOT_ARRIVED;
use crate::task;

pub(crate) use samples::ConvergenceMetrics;

/// A write counts as not arrived after this long: several times what strong mode needs on 2 s links.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest average time between samples. With [`TIMEOUT`], it bounds the samples in progress.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The average time between samples is also at least this much per peer, so that a node sends no more than about 50
/// arrival requests a second.
const INTERVAL_PER_PEER: Duration = Duration::from_millis(20);

/// How many samples may be taken ahead of the rate, so that a few quick writes are all measured.
const BURST: u32 = 5;

/// The minimum age at which a write counts as overdue while all its replicas are linked.
const OVERDUE_AGE_MIN: Duration = Duration::from_secs(1);

/// Whether a node samples, and the results of all its replicas.
pub(crate) struct Sampler {
    is_on: bool,
    results: Arc<Mutex<Results>>,
}

impl Sampler {
    pub(crate) fn new(is_on: bool) -> Self {
        Self { is_on, results: Arc::default() }
    }

    /// Returns the last minute's convergence times in the current mode, with [`NOT_ARRIVED`] for each overdue sample of
    /// `replicas`.
    pub(crate) fn recent(
        &self,
        now: Time,
        replicas: impl IntoIterator<Item = Arc<Replica>>,
    ) -> Vec<Duration> {
        let mut times = self.results.lock().recent(now);
        let slowest = times.iter().filter(|it| **it != NOT_ARRIVED).max();
        // Allow twice the slowest recent time, because the confirmation travels as long as the write did.
        let overdue_after = slowest.map_or(Duration::ZERO, |it| *it * 2).max(OVERDUE_AGE_MIN);
        for replica in replicas {
            let overdue = replica.convergence.samples.lock().count_overdue(now, overdue_after);
            times.extend(std::iter::repeat_n(NOT_ARRIVED, overdue));
        }
        times
    }

    /// Returns the results of all samples since the start.
    pub(crate) fn metrics(&self) -> ConvergenceMetrics {
        self.results.lock().metrics()
    }
}

/// A replica's own samples, and the arrival requests that it has yet to answer.
pub(in crate::server) struct Convergence {
    /// When the next write may be sampled, in nanoseconds of the node's clock. It is `u64::MAX` if sampling is off.
    due_at: AtomicU64,
    /// The number of shards. Each gets an equal part of the node's sampling rate.
    shards: u32,
    /// Whether there are pending writes, and whether there are arrival requests. These two flags let the shard's hot
    /// path skip the locks.
    has_pending: AtomicBool,
    has_arrival_requests: AtomicBool,
    /// The shard's mode after its last input.
    is_strong: AtomicBool,
    samples: Mutex<Samples>,
    arrival_requests: Mutex<ArrivalRequests>,
    arrivals: Mutex<Arrivals>,
}

impl Convergence {
    /// Creates a replica's state. `has_data` is false for the control shard, whose writes are not sampled. A replica
    /// that does not sample still answers its peers' arrival requests.
    pub(in crate::server) fn new(host: &Host, sampler: &Sampler, has_data: bool) -> Self {
        Self {
            due_at: AtomicU64::new(if sampler.is_on && has_data { 0 } else { u64::MAX }),
            shards: host.shards().shards() as u32,
            has_pending: AtomicBool::new(false),
            has_arrival_requests: AtomicBool::new(false),
            is_strong: AtomicBool::new(false),
            samples: Mutex::new(Samples::new(Arc::clone(&sampler.results))),
            arrival_requests: Mutex::default(),
            arrivals: Mutex::default(),
        }
    }

    /// Records that a peer's link went down, so the arrival requests sent to it may be lost.
    pub(in crate::server) fn peer_lost(&self, peer: NodeId) {
        self.samples.lock().peer_lost(peer);
    }

    fn add_arrival_request(&self, request: ArrivalRequest) {
        let mut arrival_requests = self.arrival_requests.lock();
        arrival_requests.insert(request);
        self.has_arrival_requests.store(true, Ordering::Relaxed);
    }

    /// Takes one sample from the rate limit, a token bucket that holds `BURST` samples. Only called with the shard
    /// locked.
    fn use_sample_quota(&self, now: Time, peers: usize) {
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
            self.convergence.use_sample_quota(now, shard.peers().count());
            self.start_sample(shard, now, dot);
        }
    }

    /// Samples a write that was refused at once, if a sample is due.
    pub(in crate::server) fn sample_refusal(&self, shard: &Shard, now: Time) {
        if self.is_sample_due(now) {
            self.convergence.use_sample_quota(now, shard.peers().count());
            self.record_refusal(shard);
        }
    }

    /// Samples a write that the log answers later, if a sample is due.
    #[inline]
    pub(in crate::server) fn sample_proposal(&self, shard: &Shard, now: Time, token: Token) {
        if self.is_sample_due(now) {
            self.add_pending(shard, now, Pending::Proposed(token), now);
        }
    }

    /// Samples the first write of a batch that the node `router` has routed here, if a sample is due. The write's time
    /// counts from when the router sent the batch, an estimated half round trip ago.
    pub(super) fn sample_batch(&self, shard: &Shard, now: Time, router: NodeId, batch: &Batch) {
        if self.is_sample_due(now)
            && let Some(call) = batch.calls.iter().position(|it| it.kind == CallKind::Write)
        {
            let forwarding = self.host.round_trip(router).unwrap_or_default() / 2;
            let issued = Time::START + now.since(Time::START).saturating_sub(forwarding);
            let write = Pending::Routed { router, batch: batch.id, call: call as u32 };
            self.add_pending(shard, now, write, issued);
        }
    }

    /// Starts the samples of the pending routed writes that these outgoing replies answer.
    pub(super) fn sample_routed(&self, shard: &Shard, routed: &[Outgoing]) {
        if !self.convergence.has_pending.load(Ordering::Relaxed) {
            return;
        }
        let samples = &self.convergence.samples;
        for Outgoing { to: router, message } in routed {
            let (batch, replies) = match message {
                Routed::Replies { batch, replies } => (*batch, replies),
                // The router tries another replica, so this one forgets the batch's pending write.
                Routed::Declined { batch, .. } => {
                    samples.lock().drop_routed(*router, |it| it == *batch);
                    continue;
                }
                _ => continue,
            };
            for (call, reply) in replies {
                let write = Pending::Routed { router: *router, batch, call: *call };
                let Some(issued) = samples.lock().take_pending(write) else { continue };
                match reply {
                    Reply::Executed { written: Some((_, dot)), .. } => {
                        self.start_sample(shard, issued, *dot);
                    }
                    Reply::Refused(_) | Reply::Waited(..) => self.record_refusal(shard),
                    Reply::Executed { .. }
                    | Reply::TicketUnused
                    | Reply::TicketExpired
                    | Reply::Void(_) => {}
                }
            }
        }
    }

    /// Runs in each flush of the shard's output. Records arrivals, opens the samples of the pending writes that the log
    /// has answered, and answers the arrival requests whose writes have arrived.
    #[inline]
    pub(in crate::server) fn advance_samples(&self, shard: &mut Shard) {
        let is_strong = shard.mode() == Mode::Strong;
        if self.convergence.is_strong.load(Ordering::Relaxed) != is_strong {
            self.convergence.is_strong.store(is_strong, Ordering::Relaxed);
            self.convergence.samples.lock().record_switch(self.host.now());
        }
        self.convergence.arrivals.lock().record(shard.vector(), || self.host.now());
        if self.convergence.has_pending.load(Ordering::Relaxed) {
            self.start_answered_samples(shard);
        }
        if self.convergence.has_arrival_requests.load(Ordering::Relaxed) {
            self.answer_arrival_requests(shard);
        }
    }

    /// Expires the samples and arrival requests that are older than `TIMEOUT`, and sends arrival requests to the
    /// members that have returned.
    pub(super) fn maintain_samples(&self) {
        let (now, samples) = (self.host.now(), &self.convergence.samples);
        samples.lock().expire(now);
        self.convergence.arrival_requests.lock().expire(now);
        let has_open = samples.lock().has_open();
        if has_open && let Some(guard) = self.try_lock() {
            let linked: BTreeSet<_> = guard.shard().peers().collect();
            let mut members = self.other_members(guard.shard());
            members.insert(self.host.id);
            samples.lock().update_members(now, &members, |peer, id, dot| {
                linked.contains(&peer)
                    && self.host.send_sampling(peer, self.id, Sampling::Watch { id, dot })
            });
        }
    }

    /// Returns how long ago a write arrived at this replica, or zero if that is no longer recorded.
    pub(in crate::server) fn arrived_ago(&self, dot: Dot) -> Duration {
        let arrived = self.convergence.arrivals.lock().time_of(dot);
        arrived.map_or(Duration::ZERO, |at| self.host.now().since(at))
    }

    /// Handles a peer's message without blocking the link's thread.
    pub(in crate::server) fn receive_sampling(&self, peer: NodeId, message: Sampling) {
        let now = self.host.now();
        match message {
            // The response of a peer below wire level 25, which does not say when the write arrived.
            Sampling::Held { id, waited } => self.confirm(id, peer, waited, Duration::ZERO),
            Sampling::Arrived { id, waited, ago } => self.confirm(id, peer, waited, ago),
            Sampling::Watch { id, dot } => {
                self.convergence.add_arrival_request(ArrivalRequest {
                    peer,
                    id,
                    dot,
                    requested_at: now,
                });
                if let Some(guard) = self.try_lock() {
                    self.answer_arrival_requests(guard.shard());
                } else if self.convergence.arrival_requests.lock().schedule_check()
                    && let Some(replica) = self.this.upgrade()
                {
                    // The lock's holder may have checked the requests before this one was added, so check again once it
                    // unlocks.
                    task::spawn_blocking(move || {
                        let guard = replica.lock();
                        replica.convergence.arrival_requests.lock().begin_check();
                        replica.answer_arrival_requests(guard.shard());
                    });
                }
            }
        }
    }

    /// Whether the next write should be sampled. Never while `compare` is recording: sampling would disturb its
    /// measurement, and its writes are not client writes.
    #[inline]
    fn is_sample_due(&self, now: Time) -> bool {
        now.as_nanos() >= self.convergence.due_at.load(Ordering::Relaxed)
            && !self.host.is_recording()
    }

    fn add_pending(&self, shard: &Shard, now: Time, write: Pending, issued: Time) {
        self.convergence.use_sample_quota(now, shard.peers().count());
        self.convergence.samples.lock().add_pending(write, issued);
        self.convergence.has_pending.store(true, Ordering::Relaxed);
    }

    /// Opens the samples of the pending writes that the log has just answered, and records those that failed.
    fn start_answered_samples(&self, shard: &mut Shard) {
        let mut samples = self.convergence.samples.lock();
        let answered = shard.answered().iter().filter_map(|(token, outcome)| {
            let issued = samples.take_pending(Pending::Proposed(*token))?;
            Some((issued, outcome.last_write(), outcome.answer.is_err()))
        });
        let answered: Vec<_> = answered.collect();
        self.convergence.has_pending.store(samples.has_pending(), Ordering::Relaxed);
        drop(samples);
        for (issued, written, is_refused) in answered {
            match written {
                Some((_, dot)) => self.start_sample(shard, issued, dot),
                None if is_refused => self.record_refusal(shard),
                None => {}
            }
        }
    }

    /// Returns the other replicas that a write has to reach, with or without a link.
    fn other_members(&self, shard: &Shard) -> BTreeSet<NodeId> {
        let active = shard.members().filter(|(_, member)| member.state == State::Active);
        let members = active.map(|(node, _)| node).chain(shard.peers());
        members.filter(|node| *node != self.host.id).collect()
    }

    /// Counts a refused write as not arrived, unless this replica is the only one.
    fn record_refusal(&self, shard: &Shard) {
        if !self.other_members(shard).is_empty() {
            self.convergence.samples.lock().record_refusal(self.host.now());
        }
    }

    /// Opens the sample of the write `dot`, and sends an arrival request to each linked peer.
    fn start_sample(&self, shard: &Shard, issued: Time, dot: Dot) {
        let mut members = self.other_members(shard);
        if members.is_empty() {
            return;
        }
        // A non-voter can get the log's reply before gossip brings it the write. It then awaits its own arrival too,
        // with a request to itself.
        let awaited_self = (!shard.holds(dot)).then_some(self.host.id);
        members.extend(awaited_self);
        let (linked, now) = (shard.peers().chain(awaited_self).collect(), self.host.now());
        let id = self.convergence.samples.lock().start(dot, issued, now, &members, linked);
        if let Some(peer) = awaited_self {
            self.convergence.add_arrival_request(ArrivalRequest {
                peer,
                id,
                dot,
                requested_at: now,
            });
        }
        for peer in shard.peers() {
            if !self.host.send_sampling(peer, self.id, Sampling::Watch { id, dot }) {
                self.convergence.peer_lost(peer);
            }
        }
    }

    /// Records a member's response to the arrival request of sample `id`.
    fn confirm(&self, id: u64, peer: NodeId, waited: Duration, ago: Duration) {
        let report = ArrivalReport { waited, ago, round_trip: self.host.round_trip(peer) };
        self.convergence.samples.lock().confirm(id, peer, &report, self.host.now());
    }

    /// Responds to the arrival requests whose writes this replica holds.
    fn answer_arrival_requests(&self, shard: &Shard) {
        let mut arrival_requests = self.convergence.arrival_requests.lock();
        let satisfied = arrival_requests.take_satisfied(|dot| shard.holds(dot));
        self.convergence
            .has_arrival_requests
            .store(!arrival_requests.is_empty(), Ordering::Relaxed);
        drop(arrival_requests);
        for ArrivalRequest { peer, id, dot, requested_at } in satisfied {
            let (waited, ago) = (self.host.now().since(requested_at), self.arrived_ago(dot));
            if peer == self.host.id {
                self.confirm(id, peer, waited, ago);
            } else if shard.wire_level() >= LEVEL_25 {
                self.host.send_sampling(peer, self.id, Sampling::Arrived { id, waited, ago });
            } else {
                self.host.send_sampling(peer, self.id, Sampling::Held { id, waited });
            }
        }
    }
}
