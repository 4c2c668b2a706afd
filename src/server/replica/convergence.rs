//! Measures convergence for a sample of the clients' writes: the time from a write's issue until the last replica has
//! it. A write that was refused, or has not arrived, counts as slower than all others.
//!
//! Suppose that node A picks one of its writes as a sample, and that B and C are the other members:
//!
//! 1. If the write has no outcome yet, as in strong mode, it has no dot by which peers could recognize it. It is
//!    *pending* until the outcome arrives.
//! 2. Once A knows the dot, it *starts* the sample: it soon sends B and C an *arrival request* for the dot. That
//!    message is `Sampling::Watch`, which is unrelated to the watches of keys. A member without a link gets its request
//!    when it returns.
//! 3. B responds as soon as it has the write, so A never polls. B says how long ago the write arrived, and how long B
//!    had the request. From these durations A estimates when the write arrived at B, without comparing clocks.
//!    `docs/operations.md` lists the errors of this estimate.
//! 4. When C has responded too, the later of the two arrivals gives the sample's result.
//!
//! These messages travel on the RPC channel. So they are not counted as protocol traffic, are not inputs to the shard,
//! and do not make it send the pushes that it delays for batching.
//!
//! Lock order: a thread may take this file's locks while it has the shard's lock, but never the other way round.

mod arrivals;
pub(crate) mod samples;
pub(crate) mod watches;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use self::arrivals::Arrivals;
use self::samples::{ArrivalReport, Pending, Results, Samples};
use self::watches::{ArrivalRequest, ArrivalRequests};
use super::Replica;
use crate::lock::Mutex;
use crate::net::{self, Alarm};
use crate::protocol::cluster::message::{Batch, CallKind, Message as Routed, Outgoing};
use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::State;
use crate::protocol::model::estimate::ACK_DELAY_MAX;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::protocol::wire::relayed::Relayed;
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

/// The arrival requests leave this long after the write, so that handling them does not delay it. By then QUIC has
/// resent a push that was lost on a LAN. An earlier request would restart QUIC's probe timer, and so postpone that.
const REQUEST_DELAY: Duration = ACK_DELAY_MAX.saturating_mul(3);

/// How many samples may be taken ahead of the rate, so that a few quick writes are all measured.
const BURST: u32 = 5;

/// A sample counts as overdue only after at least this long, unless it waits for a member without a link.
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

    /// Returns the last minute's convergence times in the current mode. Unfinished samples of `replicas` are included
    /// as [`NOT_ARRIVED`] if they are *overdue*: they are unusually old, or wait for a member without a link.
    pub(crate) fn recent(
        &self,
        now: Time,
        replicas: impl IntoIterator<Item = Arc<Replica>>,
    ) -> Vec<Duration> {
        let mut times = self.results.lock().recent(now);
        let slowest = times.iter().filter(|it| **it != NOT_ARRIVED).max();
        // A sample is old after twice the slowest recent time: the write travels to the peer, and the peer's response
        // needs as long to come back.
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
    shard_count: u32,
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
    /// Creates a replica's state. `holds_user_keys` is false for the control shard, whose writes are not sampled. A
    /// replica that does not sample still answers its peers' arrival requests.
    pub(in crate::server) fn new(host: &Host, sampler: &Sampler, holds_user_keys: bool) -> Self {
        Self {
            due_at: AtomicU64::new(if sampler.is_on && holds_user_keys { 0 } else { u64::MAX }),
            shard_count: host.effective_layout().shards() as u32,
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

    /// Counts one sample against the rate limit, by moving `due_at` one interval later. After an idle time, `due_at`
    /// lags the present by at most `BURST - 1` intervals, so that up to `BURST` writes in a row are sampled. Only
    /// called with the shard locked.
    fn use_sample_quota(&self, now: Time, peer_count: usize) {
        let interval = INTERVAL_MIN.max(INTERVAL_PER_PEER * peer_count as u32) * self.shard_count;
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

    /// If a sample is due, records a write as pending until the log answers it under `token`.
    #[inline]
    pub(in crate::server) fn sample_proposal(&self, shard: &Shard, now: Time, token: Token) {
        if self.is_sample_due(now) {
            self.add_pending(shard, now, Pending::Proposed(token), now);
        }
    }

    /// In a partitioned cluster, the node `sender` has routed a batch of its clients' requests to this replica. If a
    /// sample is due, records the batch's first write as pending. The write counts as issued when `sender` sent the
    /// batch, an estimated half round trip ago.
    pub(super) fn sample_batch(&self, shard: &Shard, now: Time, sender: NodeId, batch: &Batch) {
        if self.is_sample_due(now)
            && let Some(call_index) = batch.calls.iter().position(|it| it.kind == CallKind::Write)
        {
            let forwarding_delay = self.host.round_trip(sender).unwrap_or_default() / 2;
            let issued_at = Time::START + now.since(Time::START).saturating_sub(forwarding_delay);
            let write = Pending::Routed { sender, batch: batch.id, call_index: call_index as u32 };
            self.add_pending(shard, now, write, issued_at);
        }
    }

    /// Looks through this replica's outgoing replies to routed batches for the outcomes of pending writes. Starts the
    /// sample of each such write, or records that it was refused.
    pub(super) fn sample_routed(&self, shard: &Shard, outgoing: &[Outgoing]) {
        if !self.convergence.has_pending.load(Ordering::Relaxed) {
            return;
        }
        let samples = &self.convergence.samples;
        for Outgoing { to: sender, message } in outgoing {
            let (batch, replies) = match message {
                Routed::Replies { batch, replies } => (*batch, replies),
                // This replica has declined the batch, and the sender will try another replica. So forget the batch's
                // pending write.
                Routed::Declined { batch, .. } => {
                    samples.lock().drop_routed(*sender, |it| it == *batch);
                    continue;
                }
                _ => continue,
            };
            for (call, reply) in replies {
                let write = Pending::Routed { sender: *sender, batch, call_index: *call };
                let Some(issued_at) = samples.lock().take_pending(write) else { continue };
                match reply {
                    Relayed::Executed { written: Some((_, dot)), .. } => {
                        self.start_sample(shard, issued_at, *dot);
                    }
                    Relayed::Refused(_) | Relayed::Waited(..) => self.record_refusal(shard),
                    Relayed::Executed { .. }
                    | Relayed::Returned(_)
                    | Relayed::TicketUnused
                    | Relayed::TicketExpired
                    | Relayed::Void(_) => {}
                }
            }
        }
    }

    /// Runs in each flush of the shard's output. Records which writes have arrived, starts the samples of the pending
    /// writes that the log has answered, and answers the arrival requests whose writes have arrived.
    #[inline]
    pub(in crate::server) fn advance_samples(&self, shard: &Shard, outcomes: &[(Token, Outcome)]) {
        let is_strong = shard.mode() == Mode::Strong;
        if self.convergence.is_strong.load(Ordering::Relaxed) != is_strong {
            self.convergence.is_strong.store(is_strong, Ordering::Relaxed);
            self.convergence.samples.lock().record_switch(self.host.now());
        }
        self.convergence.arrivals.lock().record(shard.vector(), || self.host.now());
        if self.convergence.has_pending.load(Ordering::Relaxed) {
            self.start_answered_samples(shard, outcomes);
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
        // A sample is "open" from its start until it has a result.
        let has_open_samples = samples.lock().has_open();
        if has_open_samples && let Some(guard) = self.try_lock() {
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
        let arrived_at = self.convergence.arrivals.lock().time_of(dot);
        arrived_at.map_or(Duration::ZERO, |at| self.host.now().since(at))
    }

    /// Handles a peer's message without blocking the link's thread.
    pub(in crate::server) fn receive_sampling(&self, peer: NodeId, message: Sampling) {
        let now = self.host.now();
        match message {
            Sampling::Arrived { id, waited, ago } => self.record_response(id, peer, waited, ago),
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
                    // Another thread has the shard's lock, and may have checked the requests before this one was added.
                    // So check again once it unlocks. `schedule_check` is false if such a check is already scheduled.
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

    fn add_pending(&self, shard: &Shard, now: Time, write: Pending, issued_at: Time) {
        self.convergence.use_sample_quota(now, shard.peers().count());
        self.convergence.samples.lock().add_pending(write, issued_at);
        self.convergence.has_pending.store(true, Ordering::Relaxed);
    }

    /// Starts the samples of the pending writes that the log has just answered, and records those that failed.
    fn start_answered_samples(&self, shard: &Shard, outcomes: &[(Token, Outcome)]) {
        let mut samples = self.convergence.samples.lock();
        let answered = outcomes.iter().filter_map(|(token, outcome)| {
            let issued_at = samples.take_pending(Pending::Proposed(*token))?;
            Some((issued_at, outcome.last_write(), outcome.answer.is_err()))
        });
        let answered: Vec<_> = answered.collect();
        self.convergence.has_pending.store(samples.has_pending(), Ordering::Relaxed);
        drop(samples);
        for (issued_at, written, is_refused) in answered {
            match written {
                Some((_, dot)) => self.start_sample(shard, issued_at, dot),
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

    /// Starts the sample of the write `dot`, and schedules an arrival request to each linked peer.
    fn start_sample(&self, shard: &Shard, issued_at: Time, dot: Dot) {
        let mut members = self.other_members(shard);
        if members.is_empty() {
            return;
        }
        // A non-voter can get the log's reply before gossip brings it the write. The sample must then wait for this
        // replica too, so the replica adds an arrival request from itself.
        let awaited_self = (!shard.holds(dot)).then_some(self.host.id);
        members.extend(awaited_self);
        let (linked, now) = (shard.peers().chain(awaited_self).collect(), self.host.now());
        let id = self.convergence.samples.lock().start(dot, issued_at, now, &members, linked);
        if let Some(peer) = awaited_self {
            self.convergence.add_arrival_request(ArrivalRequest {
                peer,
                id,
                dot,
                requested_at: now,
            });
        }
        let (this, peers) = (self.this.clone(), Vec::from_iter(shard.peers()));
        net::spawn_portable(async move {
            Alarm::new(Instant::now() + REQUEST_DELAY).await;
            if let Some(replica) = this.upgrade() {
                replica.send_arrival_requests(id, dot, &peers);
            }
        });
    }

    fn send_arrival_requests(&self, id: u64, dot: Dot, peers: &[NodeId]) {
        for &peer in peers {
            self.convergence.samples.lock().record_request(id, peer, self.host.now());
            if !self.host.send_sampling(peer, self.id, Sampling::Watch { id, dot }) {
                self.convergence.peer_lost(peer);
            }
        }
    }

    /// Records a member's response to the arrival request of sample `id`.
    fn record_response(&self, id: u64, peer: NodeId, waited: Duration, arrived_ago: Duration) {
        let report = ArrivalReport { waited, arrived_ago, round_trip: self.host.round_trip(peer) };
        self.convergence.samples.lock().confirm(id, peer, &report, self.host.now());
    }

    /// Responds to the arrival requests whose writes have arrived at this replica.
    fn answer_arrival_requests(&self, shard: &Shard) {
        let mut arrival_requests = self.convergence.arrival_requests.lock();
        let satisfied = arrival_requests.take_satisfied(|dot| shard.holds(dot));
        self.convergence
            .has_arrival_requests
            .store(!arrival_requests.is_empty(), Ordering::Relaxed);
        drop(arrival_requests);
        for ArrivalRequest { peer, id, dot, requested_at } in satisfied {
            let (waited, arrived_ago) =
                (self.host.now().since(requested_at), self.arrived_ago(dot));
            if peer == self.host.id {
                self.record_response(id, peer, waited, arrived_ago);
            } else {
                self.host.send_sampling(
                    peer,
                    self.id,
                    Sampling::Arrived { id, waited, ago: arrived_ago },
                );
            }
        }
    }
}
