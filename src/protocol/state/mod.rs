//! The replicated state: the store, its version vector and the clocks.
//!
//! [`Replicated`] is the state that the shard's components borrow and work on. It validates writes, and knows which of
//! them are durable. It knows nothing of peers.
//!
//! A replica *holds* a dot if the dot is in its version vector. The dot's cell is then stored here, or has been
//! superseded or removed for good, so the replica never asks for it again.
//!
//! More methods are in the child modules: `origin` has this node's counters and incarnations, `resync` the horizon and
//! the steps of a resync, `folded` the latest fold, and `memory` the memory limit. The fields are private, but the
//! store, the transfers, the statistics and the random source are exposed by mutable reference.

mod arrivals;
mod changes;
pub(crate) mod clock;
mod durable;
mod folded;
#[cfg(test)]
mod injected_bug;
mod memory;
mod origin;
pub(crate) mod peer_clocks;
mod resync;
mod validation;
pub(crate) mod waiters;
pub(crate) mod why;

pub(crate) use durable::LamportReservation;
#[cfg(test)]
pub(crate) use injected_bug::InjectedBug;
pub(crate) use origin::incarnation_after;

pub(crate) use self::memory::{
    DiskUse, OtherLogs, SMALL_WRITE_BYTES, STRONG_COPIES, large_write_bytes,
};
use crate::protocol::command::change::Change;
use crate::protocol::command::operation::MergeRules;
use crate::protocol::model::cell::{Key, Seen, Write};
use crate::protocol::model::config::{Config, Durability, Tuning};
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::fold::Fold;
use crate::protocol::model::id::Origin;
use crate::protocol::model::integrity::Integrity;
use crate::protocol::model::skew::Disagreement;
use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::model::version::{Intervals, VersionVector};
use crate::protocol::store::{Fingerprint, Store};
use crate::protocol::transfer::ShardTransfers;
use crate::protocol::wire::boundary::{Counters, Output, Sender, move_all};
use crate::protocol::wire::chunk::Captured;
use crate::protocol::wire::event::{Event, Notice};
use crate::protocol::wire::level::{ClusterLevel, Levels};
use arrivals::Arrivals;
use clock::HybridClock;
use durable::DurableDots;
use peer_clocks::PeerClocks;
use why::Conflicts;

/// One replica's data and clocks.
pub(crate) struct Replicated {
    config: Config,
    /// The cluster's wire level.
    level: ClusterLevel,
    /// This shard's handle on the node's transfers of large values.
    transfers: ShardTransfers,
    epoch: Epoch,
    lamport: Lamport,
    /// The sequence number of this node's latest dot, which is how many cells its current origin has written.
    seq: u64,
    store: Store,
    vector: VersionVector,
    /// The dots up to which tombstones have been collected. It never exceeds `vector`.
    horizon: VersionVector,
    /// The latest fold that this replica has applied.
    fold: Option<Fold>,
    integrity: Integrity,
    /// Whether a peer holds dots of this node's origin that this node lacks, which shows that it has lost its own
    /// writes.
    has_amnesia: bool,
    /// The memory of the orphans, which counts towards the limit.
    orphan_bytes: usize,
    /// The memory of the node's other replicas, which counts as well.
    other_replicas_bytes: usize,
    /// The size of the other replicas' strong-mode logs.
    other_logs: OtherLogs,
    /// `None` without a data directory.
    disk: Option<DiskUse>,
    disk_limits: memory::RecentLimits,
    /// Whether eviction can still free memory in any of the node's replicas.
    can_evict: bool,
    /// Whether a merge that changes a key emits a keyspace event.
    emits_changes: bool,
    /// The last change event, with its write's stamp and its key, to suppress duplicates.
    last_change: Option<(Stamp, Key, Change)>,
    /// The keys that cells were merged into, for a watch that mirrors the data. `None` while no such watch needs them.
    touched_keys: Option<Vec<Key>>,
    /// Statistics for status reports and metrics.
    counters: Counters,
    rng: fastrand::Rng,
    /// The time of the current input.
    now: Time,
    /// The last wall-clock reading. The next field says when it was taken.
    wall: WallTime,
    wall_read_at: Time,
    /// The wall-clock part of the hybrid logical clock, or `None` if stamps come from a plain Lamport clock.
    hybrid: Option<HybridClock>,
    peer_clocks: PeerClocks,
    /// The Lamport counters that are reserved in the journal, so that none is reused after a crash.
    reservation: LamportReservation,
    /// The part of `vector` that is known to be durable.
    durable: DurableDots,
    conflicts: Conflicts,
    arrivals: Arrivals,
    /// Messages for the operator, until the server takes and logs them.
    notices: Vec<Notice>,
    #[cfg(test)]
    injected_bug: InjectedBug,
}

/// The result of a journal replay, apart from the cells.
#[derive(Default)]
pub(crate) struct Recovered {
    pub(crate) vector: VersionVector,
    pub(crate) horizon: VersionVector,
    pub(crate) lamport: Lamport,
    /// Whether part of the journal was lost.
    pub(crate) is_damaged: bool,
    pub(crate) reservation: LamportReservation,
}

impl Replicated {
    /// Builds the state from a journal replay. New writes continue after the last dot of `config.origin`.
    pub(crate) fn recovered(config: Config, mut store: Store, recovered: Recovered) -> Self {
        store.set_own_origin(config.origin);
        let Recovered { vector, horizon, lamport, is_damaged, reservation } = recovered;
        let mut state = Self {
            fold: None,
            seq: vector.origin(config.origin).map_or(0, Intervals::last),
            rng: fastrand::Rng::with_seed(config.seed),
            arrivals: Arrivals::starting_from(&vector),
            durable: DurableDots::recovered(vector.clone()),
            config,
            store,
            vector,
            horizon,
            lamport,
            integrity: if is_damaged { Integrity::Damaged } else { Integrity::Sound },
            reservation,
            level: ClusterLevel::new(Levels::BUILD),
            transfers: ShardTransfers::default(),
            epoch: Epoch::default(),
            has_amnesia: false,
            orphan_bytes: 0,
            other_replicas_bytes: 0,
            other_logs: OtherLogs::default(),
            disk: None,
            disk_limits: memory::RecentLimits::default(),
            can_evict: false,
            emits_changes: false,
            last_change: None,
            touched_keys: None,
            counters: Counters::default(),
            now: Time::START,
            wall: WallTime(0),
            wall_read_at: Time::START,
            hybrid: None,
            peer_clocks: PeerClocks::default(),
            conflicts: Conflicts::default(),
            notices: Vec::new(),
            #[cfg(test)]
            injected_bug: InjectedBug::No,
        };
        state.resume_fold();
        state
    }

    /// A state without any data.
    pub(crate) fn empty(config: Config) -> Self {
        let store = Store::new(config.hash_seed);
        Self::recovered(config, store, Recovered::default())
    }

    /// Completes a recovery with the values that strong mode and the resync have recovered. Call it before the first
    /// input.
    pub(crate) fn complete_recovery(
        &mut self,
        epoch: Epoch,
        orphan_bytes: usize,
        is_resyncing: bool,
    ) {
        (self.epoch, self.orphan_bytes) = (epoch, orphan_bytes);
        if is_resyncing {
            self.begin_resync();
        }
    }

    /// Makes stamps and messages carry `epoch` from now on. The Lamport counter and the dots go on, so none is reused.
    pub(crate) fn begin_epoch(&mut self, epoch: Epoch) {
        self.epoch = epoch;
    }

    /// Changes how writes spread and whether they are traced. No stored data depends on these settings.
    pub(crate) fn apply_tuning(&mut self, tuning: Tuning) {
        let Config { strategy, eager, interval, fanout, trace, .. } = &mut self.config;
        // This destructuring assignment copies each field of `tuning` into the configuration.
        Tuning {
            strategy: *strategy,
            eager: *eager,
            interval: *interval,
            fanout: *fanout,
            trace: *trace,
        } = tuning;
    }

    /// Makes this replica support the wire levels `levels` instead of this build's. It starts at the level `in_use`.
    /// Call it before the first input.
    pub(crate) fn support_levels(&mut self, levels: Levels, in_use: u8) {
        self.level = ClusterLevel::new(levels);
        self.level.raise(in_use);
    }

    /// Raises the wire level, which never falls. Returns whether it has risen.
    pub(crate) fn raise_level(&mut self, level: u8) -> bool {
        self.level.raise(level)
    }

    /// Sets the time of the current input.
    pub(crate) fn set_now(&mut self, now: Time) {
        self.now = now;
    }

    /// Records that the wall clock showed `wall` at `now`.
    pub(crate) fn set_wall(&mut self, now: Time, wall: WallTime) {
        (self.wall, self.wall_read_at) = (wall, now);
    }

    /// Returns the last wall-clock reading, without adding the time since.
    pub(crate) fn last_wall_reading(&self) -> WallTime {
        self.wall
    }

    /// Adds to the vector the dots of the earlier writes that `write` replaces. If an origin writes one cell under the
    /// dots 5, 6 and 7, it may send only write 7, with `Write::covers` set to 2. The dots 5 and 6 will not be sent, so
    /// they are added here.
    #[inline]
    pub(crate) fn add_covered_dots(&mut self, write: &Write) {
        if write.first_seq() < write.seq {
            self.vector.insert_all(write.stamp.origin, write.first_seq(), write.seq - 1);
        }
    }

    /// Adds a dot to the vector, and returns whether it is new. Outside a join, its cell is merged only then, so that
    /// no cell is merged twice.
    #[inline]
    pub(crate) fn add_dot(&mut self, dot: Dot) -> bool {
        self.vector.insert(dot)
    }

    /// Merges a peer's vector, once the peer has sent all the cells that this replica lacked, as at the end of a delta.
    /// Does nothing if the two vectors have different fold markers, as when one replica has applied a fold meanwhile.
    pub(crate) fn merge_peer_vector(&mut self, peer_vector: &VersionVector, output: &mut Output) {
        if peer_vector.marker() == self.vector.marker() {
            self.merge_into_vector(peer_vector, output);
        }
    }

    /// Adds dots to the vector, and journals those that are new.
    fn merge_into_vector(&mut self, dots: &VersionVector, output: &mut Output) {
        if self.has_journal() {
            output.append.held(&dots.without(&self.vector));
        }
        self.vector.merge(dots);
    }

    /// Returns the state that a delta's sender records when the exchange begins: the vector, and a Lamport counter that
    /// no sequence number in it exceeds. `with_horizon` adds the horizon, which a resyncing peer needs.
    pub(crate) fn capture(&self, with_horizon: bool) -> Captured {
        let horizon = with_horizon.then(|| self.horizon.to_send());
        Captured { vector: self.vector.to_send(), lamport: self.lamport, horizon }
    }

    /// Records the approximate arrival time of new dots.
    pub(crate) fn record_arrivals(&mut self, now: Time) {
        self.arrivals.sample(now, &self.vector);
    }
}

/// The result of merging a peer's write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Merge {
    /// All its cells were new, and are now the current versions.
    Applied,
    /// Some of its dots were new, but not all its cells became the current versions.
    PartlyApplied,
    /// All its dots were already held.
    Known,
}

impl Replicated {
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn level(&self) -> &ClusterLevel {
        &self.level
    }

    /// Returns the rules by which this replica executes commands in eventual mode.
    #[inline]
    pub(crate) fn merge_rules(&self) -> MergeRules {
        let rules = MergeRules::at(Some(self.level.get()), Some(self.epoch()));
        #[cfg(test)]
        let rules = self.injected_bug.applied_to(rules);
        rules
    }

    pub(crate) fn transfers(&self) -> &ShardTransfers {
        &self.transfers
    }

    pub(crate) fn transfers_mut(&mut self) -> &mut ShardTransfers {
        &mut self.transfers
    }

    /// Withdraws the unsent pushes of large values whose cells have all been overwritten since. Returns whether other
    /// unsent pushes remain.
    pub(crate) fn withdraw_pushes(&mut self) -> bool {
        self.transfers.withdraw_pushes(|dot| self.store.stamp(dot).is_some())
    }

    /// Whether large values travel as transfers. That needs the node's `Transfers`.
    pub(crate) fn uses_transfers(&self) -> bool {
        self.transfers.is_attached()
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn lamport(&self) -> Lamport {
        self.lamport
    }

    pub(crate) fn vector(&self) -> &VersionVector {
        &self.vector
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(crate) fn counters_mut(&mut self) -> &mut Counters {
        &mut self.counters
    }

    pub(crate) fn rng(&mut self) -> &mut fastrand::Rng {
        &mut self.rng
    }

    /// Returns the hash of the version vector and the fingerprint of the data.
    pub(crate) fn summary(&self) -> (DigestHash, Fingerprint) {
        (DigestHash::of(&self.vector), self.store.fingerprint())
    }

    /// Whether this node holds `dot` and all earlier dots of its origin.
    pub(crate) fn holds_up_to(&self, dot: Dot) -> bool {
        self.vector.origin(dot.origin).is_some_and(|held| held.dense() >= dot.seq)
            || self.is_folded(dot)
    }

    /// Returns the time of the current input.
    pub(crate) fn now(&self) -> Time {
        self.now
    }

    /// Whether this replica has a journal.
    pub(crate) fn has_journal(&self) -> bool {
        self.config.durability != Durability::None
    }

    /// Returns the shard, epoch and origin with which this replica's messages are labelled.
    pub(crate) fn sender(&self) -> Sender {
        Sender { shard: self.config.shard, epoch: self.epoch, origin: self.config.origin }
    }

    /// Lamport's rule for a received write: raises this node's counter to at least the write's.
    pub(crate) fn raise_lamport(&mut self, lamport: Lamport) {
        self.lamport = self.lamport.max(lamport);
    }

    /// Returns the wall-clock time of the current input, extrapolated from the last reading. It is zero before the
    /// first reading.
    pub(crate) fn wall(&self) -> WallTime {
        let since = self.now().since(self.wall_read_at);
        let since = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
        match self.wall {
            WallTime(0) => WallTime(0),
            WallTime(wall) => WallTime(wall.saturating_add(since)),
        }
    }

    pub(crate) fn peer_clocks(&self) -> &PeerClocks {
        &self.peer_clocks
    }

    pub(crate) fn peer_clocks_mut(&mut self) -> &mut PeerClocks {
        &mut self.peer_clocks
    }

    /// Compares `wall`, this node's present time, with the peers' clocks.
    #[inline]
    pub(crate) fn clock_disagreement(&self, wall: WallTime) -> Option<Disagreement> {
        self.peer_clocks.disagreement(self.now, self.config.node, wall)
    }

    /// Queues a notice, unless the queue is full.
    pub(crate) fn notify(&mut self, notice: Notice) {
        if self.notices.len() < NOTICES_MAX {
            self.notices.push(notice);
        }
    }

    /// Moves to `output` what components have queued here since the last call.
    #[inline]
    pub(crate) fn drain_into(&mut self, output: &mut Output) {
        self.transfers.drain_packets(&mut output.packets);
        if !self.notices.is_empty() {
            output.events.extend(self.notices.drain(..).map(Event::Notice));
        }
        if let Some(touched) = &mut self.touched_keys {
            move_all(touched, &mut output.touched);
        }
        if let Some(report) = self.store.take_losses(self.wall()) {
            output.losses.push(report);
        }
    }

    /// Makes a stamp from a backup file comparable with this cluster's stamps. A stamp from an unknown origin or a
    /// later epoch belongs to another history, so it gets the lowest epoch and counter.
    pub(crate) fn comparable_stamp(&self, stamp: Stamp) -> Stamp {
        let is_known_origin =
            self.vector.origin(stamp.origin).is_some() || self.has_dropped(stamp.origin);
        if is_known_origin && stamp.epoch <= self.epoch {
            stamp
        } else {
            Stamp { epoch: Epoch(0), lamport: Lamport(0), ..stamp }
        }
    }

    /// Adds to the vector the dots of the versions that a collected tombstone had superseded.
    ///
    /// Suppose that node A sets a key, and node B deletes it. This replica receives only B's tombstone, and then both
    /// nodes are retired. Only the tombstone's causal context names A's version, and collecting the tombstone would
    /// lose that. If A returned, it would find its dot missing from this vector. It would take its version for a write
    /// that the cluster has not seen, and keep it, which undoes the delete.
    ///
    /// Adding the dots is safe because every active member has the tombstone, so none stores any of these versions or
    /// ever will.
    pub(crate) fn add_superseded_dots(&mut self, superseded: &Seen, output: &mut Output) {
        let without_dropped_origins = superseded.without(|origin| self.has_dropped(origin));
        let new_dots = add_superseded_dots(
            without_dropped_origins.as_ref().unwrap_or(superseded),
            self.config.origin,
            self.lamport,
            &mut self.vector,
        );
        if !new_dots.is_empty() && self.has_journal() {
            output.append.held(&new_dots);
        }
    }
}

/// Adds to `vector` the dots that a collected tombstone had superseded, and returns those that were new.
///
/// It skips the dots of `own_origin`, and dots that would fragment the vector too much. It also skips a dot whose
/// sequence number exceeds the counter `lamport`, because no node can have issued it.
pub(crate) fn add_superseded_dots(
    superseded: &Seen,
    own_origin: Origin,
    lamport: Lamport,
    vector: &mut VersionVector,
) -> VersionVector {
    let mut new_dots = VersionVector::default();
    for dot in superseded.iter() {
        let is_plausible = dot.seq <= lamport.0 && dot.origin != own_origin;
        let has_room = vector.leaves_room_for(dot.origin, (dot.seq, dot.seq));
        if is_plausible && has_room && vector.insert(dot) {
            new_dots.insert(dot);
        }
    }
    new_dots
}

/// How many notices may wait for `Shard::finish`.
const NOTICES_MAX: usize = 64;
