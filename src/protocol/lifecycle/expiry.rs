//! Decides when an expired key may be purged. Every member purges locally, without a message per key.
//!
//! A key past its expiry time (its *deadline*) is invisible, by the clock of the node that serves the request. To
//! *purge* the key is to drop its cells. A node must not purge on time alone, for two reasons:
//!
//! - A write may still be in flight from a node that saw the key as live. If that is a `PERSIST`, the key comes back,
//!   and its cells are needed.
//! - The first write to an expired key includes an *end marker*, a cell that records the expiry. At other nodes the
//!   marker supersedes the expired cells, but spares concurrent writes that also recreate the key (`store::ends`). A
//!   node that has purged the key no longer knows that it existed, and writes it without an end marker. So before any
//!   node purges, every member must be ready to drop the expired cells by itself when a new write to the key arrives.
//!
//! # Watermarks
//! The members agree on what may be purged through *watermarks* (`store::claim` and `retraction` call a member's
//! watermarks its *claim*). They are one cell per member under a reserved key, which replicates like any other. They
//! describe many keys at once, by times and version vectors. The member publishes them periodically while expired keys
//! exist, never once per key.
//!
//! A member's watermarks have three parts. An expired key enters them one after the other:
//!
//! 1. `clock_floor` and `stable_dots` are two promises. The member evaluates client requests at the time `clock_floor`
//!    or later. And it admits no node that lacks the `stable_dots`, the dots that it knows to be stable (`stability`).
//!    They become part of its horizon.
//! 2. `purgeable` is a time and a set of dots. A key is *purgeable* if it expires by that time and the dots of all its
//!    cells are in that set. With this part the member declares that only nodes that know of the key's expiry will
//!    still write to it.
//! 3. `agreed` has the same form. It has the keys that the member has found in every member's part 2.
//!
//! To advance part 2, a member needs part 1 from every member's current incarnation and epoch. It also needs all writes
//! that each member had when it published that part. It then takes the minimum of their `clock_floor` times and the
//! intersection of their `stable_dots`. If a write to a key within those bounds arrives later, its writer had all the
//! key's cells and considered the key expired. No clock needs to be correct for this. [`GRACE`] bounds how far a clock
//! may go *back*, or how far the clock of a newly admitted node without watermarks may lag.
//!
//! Each part changes how the member treats the key:
//!
//! - Once the key is in its part 2, the member drops the key's old cells before it merges a write to it
//!   (`Expiry::purge_before_write`). It no longer needs an end marker for that.
//! - Once the key is in its part 3, the member knows that no other member needs an end marker either. If it recreates
//!   the key, it writes a *blank* end marker, which supersedes nothing.
//! - Once the key is in every member's part 3, the member purges it (`Shard::expire`). It works in *slices*, a bounded
//!   number of keys per wake-up. It journals the purged keys, so that older records do not bring them back, and does
//!   not notify its peers.
//!
//! Without part 3, a write could be lost. Node A purges a key and writes it again. A no longer knows the expiry time,
//! so its write cannot say that it came after the expiry. Node B still has the key, and recreates it with an end
//! marker, which supersedes A's write. So no node purges a key while any member may still write an end marker that is
//! not blank.
//!
//! # The fingerprint
//! One node may have purged a key that another still has, and their fingerprints must be equal all the same. So the
//! fingerprint leaves out all keys that expire by the greatest `purgeable` time of any member. Watermarks are cells, so
//! nodes with equal vectors compute the same time (`store::deadlines`).
//!
//! # After a join
//! A node that has joined a peer's full copy adopts that peer's watermarks. The peer does not advance them while it
//! sends the copy. If the join was not part of a resync, other members may rely on the node's own watermarks. The node
//! then keeps its own unless the peer's are further ahead.
//!
//! # Strong mode
//! All writes come from the log, which evaluates TTLs by its own clock. The log must never treat a purgeable key as
//! live. So a strong epoch starts the log's clock at the latest `purgeable` time of the active members. After that, a
//! voter declares nothing purgeable beyond the log time that it knows, and a non-voter nothing beyond the voters'
//! watermarks.
//!
//! Voters purge at different moments, but must get the same result from each log entry. An operation therefore depends
//! only on visible data. The first write to an absent or expired key uses the same dots at every voter, whether or not
//! that voter has purged the key (`Execution::prepare_new_key`).
//!
//! # Limitations
//! - Purging waits for a member that is away, until it is back or is retired without a backlog (`backlog`). That member
//!   may have removed a TTL, and the key's values are then needed.
//! - A node that has just joined a full copy may write an end marker for a key that other members have just purged. If
//!   they have written the key again with lower stamps, that end marker supersedes their writes.
//!
//! Sources: the same as for `stability`, and Redis for the semantics of TTLs.

use std::collections::BTreeMap;
use std::time::Duration;

use super::roster::Roster;
use crate::protocol::command::change::Change;
use crate::protocol::gossip::Gossip;
use crate::protocol::model::cell::{CellWrite, Content, Field, Key};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::model::version::VersionVector;
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::state::Replicated;
use crate::protocol::store::claim::WATERMARKS_KEY;
use crate::protocol::store::deadlines::bucket_floor;
use crate::protocol::store::index::KeyId;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Event;

pub(crate) use crate::protocol::store::claim::GRACE;
pub(crate) use crate::protocol::store::claim::{ExpiryWatermarks, Purgeable};

mod retraction;

/// The grace period is how long a key is kept after it has expired. This short one replaces [`GRACE`] under memory
/// pressure, when keeping keys for that long would stop writes. A key is still purged only after it has expired by
/// every member's clock.
const GRACE_MIN: Duration = Duration::from_secs(1);

/// From this percentage of the memory limit on, purging is *urgent*, and uses `GRACE_MIN`.
const URGENT_PERCENT: usize = 50;

/// The minimum time between two publications of a member's watermarks. Keys that expire meanwhile go into the next one
/// together. The pause does not apply if purging is urgent, or if the watermarks must be lowered because the clock was
/// set back (`retraction`).
const PUBLISH_PAUSE: Duration = Duration::from_secs(4);

/// The maximum size of a member's encoded watermarks: three vectors of some ten thousand origins. A member whose
/// watermarks are larger publishes none, and nothing is purged.
const WATERMARKS_BYTES_MAX: usize = 1 << 20;

/// The longest time between two checks of the wall clock while any key has a TTL, because the clock may be adjusted.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// How many keys are examined in one wake-up, and about how many cells are purged. That takes a millisecond, unless a
/// single key has more cells.
const SLICE_KEYS_MAX: usize = 2_048;
const SLICE_CELLS_MAX: usize = 4_096;

/// About how many bytes of key names are journaled at once.
const SLICE_BYTES_MAX: usize = 1 << 20;

/// The shortest wait for the next expiry event, so that one wake-up handles many expirations. An event is late by at
/// most this.
const EVENT_DELAY: Duration = Duration::from_millis(50);

/// The pause between two slices of purging, in which the node serves clients and peers.
const SLICE_PAUSE: Duration = Duration::from_millis(2);

/// A shard's state for purging expired keys. The store's TTL index is ordered by (expiry time, key id).
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// When to check for expired keys next.
    next_check_at: Option<Time>,
    /// The earliest expiry time of any key when that check was scheduled.
    first_deadline_when_scheduled: Option<WallTime>,
    /// Whether the check was scheduled under memory pressure.
    was_urgent: bool,
    /// The expiry time up to which a member that is short of memory wants keys purged.
    urgent_until: WallTime,
    /// This node's watermarks.
    own_watermarks: ExpiryWatermarks,
    /// The stamp of the cell with `own_watermarks`, or `None` if this node has never published any.
    published_stamp: Option<Stamp>,
    /// When this process last published its watermarks.
    published_at: Option<Time>,
    /// For each member, its latest watermarks whose cell is stable, with that cell's stamp.
    stable_watermarks: BTreeMap<NodeId, (Stamp, ExpiryWatermarks)>,
    /// The purge in progress, which continues at the next wake-up.
    purge_cursor: Option<PurgeCursor>,
    /// The first (expiry time, key id) in the TTL index for which no expiry event has been emitted.
    event_cursor: (u64, KeyId),
}

/// The cursor of an incremental purge.
#[derive(Debug)]
struct PurgeCursor {
    /// The keys that may be purged.
    agreed: Purgeable,
    /// The first (expiry time, key id) that has not been examined.
    from: (u64, KeyId),
}

impl Expiry {
    /// Restores the expiry state from the store when a shard starts.
    ///
    /// A directory that was restored from a backup has only other members' watermarks. Those members may already
    /// recreate expired keys with a blank end marker or none, and expect every node to drop the old cells by itself. So
    /// this node adopts the watermarks that are furthest ahead, as after a join. It skips watermarks that list dots
    /// which it lacks.
    pub(crate) fn recover(state: &Replicated) -> Self {
        let all_watermarks = state.store().member_watermarks();
        if let Some((_, stamp, _, watermarks)) =
            all_watermarks.iter().find(|(node, ..)| *node == state.config().node)
        {
            return Self {
                own_watermarks: watermarks.clone(),
                published_stamp: Some(*stamp),
                ..Self::default()
            };
        }
        let adoptable = all_watermarks
            .into_iter()
            .map(|(.., watermarks)| watermarks)
            .filter(|watermarks| state.vector().covers_across_folds(&watermarks.stable_dots));
        let furthest = adoptable
            .max_by_key(|watermarks| (watermarks.purgeable.until, watermarks.agreed.until));
        Self { own_watermarks: furthest.unwrap_or_default(), ..Self::default() }
    }

    /// Handles a wall clock that was set back to `wall`: moves back the times that lie ahead of it, and checks at once.
    pub(crate) fn rewind(&mut self, now: Time, wall: WallTime) {
        self.urgent_until = self.urgent_until.min(wall);
        self.event_cursor = self.event_cursor.min((wall.0.saturating_add(1), KeyId(0)));
        self.next_check_at = self.next_check_at.map(|_| now);
    }

    /// After a start or a join, tells the store again which keys are in this node's `agreed`, so that they get blank
    /// end markers. Does nothing during a resync.
    pub(crate) fn restore_agreed(&self, state: &mut Replicated) {
        if state.may(Duty::Upkeep) {
            state.store_mut().set_agreed_purgeable(self.own_watermarks.agreed.clone());
        }
    }

    /// Starts emitting events for keys that expire from now on, skipping those that have already expired.
    pub(crate) fn start_expiry_events(&mut self, state: &Replicated) {
        self.event_cursor = (state.wall().0.saturating_add(1), KeyId(0));
    }

    /// Emits an event for each key that has expired by this node's clock since the last call.
    pub(crate) fn emit_expiry_events(&mut self, state: &Replicated, output: &mut Output) {
        let (event_cursor, wall) = (self.event_cursor, state.wall());
        if !state.emits_changes() || event_cursor.0 > wall.0 {
            return;
        }
        let expired: Vec<_> =
            state.store().expiring_from(event_cursor, wall).take(SLICE_KEYS_MAX).collect();
        for (_, key_id) in &expired {
            if let Some(key) = state.store().key_by_id(*key_id)
                && state.store().reader().has_stored_value(&key)
            {
                output.events.push(Event::Changed { key, change: Change::EXPIRED });
            }
        }
        // If the limit cut the list short, resume right after its last key and not at the next millisecond, because
        // more keys may have the same expiry time.
        self.event_cursor = match expired.get(SLICE_KEYS_MAX - 1) {
            Some((deadline, key_id)) => (*deadline, KeyId(key_id.0.saturating_add(1))),
            None => (wall.0.saturating_add(1), KeyId(0)),
        };
    }

    /// Returns the time until the next expiry event is due.
    fn until_next_event(&self, state: &Replicated) -> Option<Duration> {
        if !state.emits_changes() {
            return None;
        }
        let (deadline, _) =
            state.store().expiring_from(self.event_cursor, WallTime(u64::MAX)).next()?;
        let left = Duration::from_millis(deadline.saturating_sub(state.wall().0));
        Some(left.clamp(EVENT_DELAY, CHECK_INTERVAL_MAX))
    }

    /// Returns the time at which to evaluate a client request made at `wall`.
    ///
    /// The watermarks promise that requests are not evaluated before this node's `clock_floor`, or before the greatest
    /// `purgeable` time of any member (`expiry_watermark`). So an earlier `wall` is raised to the promised time. It is
    /// never raised beyond this node's clock, which may have been set back since the promise.
    pub(crate) fn evaluation_time(&self, state: &Replicated, wall: WallTime) -> WallTime {
        let promised_time = self.own_watermarks.clock_floor.max(state.store().expiry_watermark());
        wall.max(promised_time.min(state.wall()))
    }

    /// Returns the earliest key that has been expired for the whole grace period.
    fn first_expired(&self, state: &Replicated) -> Option<(WallTime, Key)> {
        state.store().first_expiring().filter(|(deadline, _)| *deadline <= self.grace_cutoff(state))
    }

    /// Returns the wall time minus the grace period. Only keys that expire by then may be purged.
    pub(crate) fn grace_cutoff(&self, state: &Replicated) -> WallTime {
        let grace = if self.is_urgent(state) { GRACE_MIN } else { GRACE };
        WallTime(state.wall().0.saturating_sub(grace.as_millis() as u64))
    }

    /// Whether this member, or another that waits for its watermarks, needs the memory of expired keys.
    fn is_urgent(&self, state: &Replicated) -> bool {
        let is_needed =
            |deadline| deadline <= self.urgent_until || state.is_pressed(URGENT_PERCENT);
        state.store().first_deadline().is_some_and(is_needed)
    }

    /// Handles a member's new watermarks, which may ask for urgent purging.
    pub(crate) fn on_watermarks(&mut self, state: &Replicated, content: &Content) {
        if let Some(watermarks) = content
            .value()
            .and_then(ExpiryWatermarks::decode)
            .filter(|watermarks| watermarks.is_short_of_memory)
        {
            // Limit the effect of a member whose clock is far ahead.
            let latest_plausible =
                WallTime(state.wall().0.saturating_add(GRACE.as_millis() as u64));
            self.urgent_until = self.urgent_until.max(watermarks.clock_floor.min(latest_plausible));
        }
    }

    /// Whether the store still has keys that expired more than the grace period ago. Keys that expired more recently do
    /// not count.
    pub(crate) fn has_expired_keys(&self, state: &Replicated) -> bool {
        state.store().first_deadline().is_some_and(|deadline| deadline <= self.grace_cutoff(state))
    }

    /// Whether this node published its watermarks in an earlier incarnation. Other members ignore such watermarks, so
    /// they must be published again.
    fn published_under_old_origin(&self, state: &Replicated) -> bool {
        self.published_stamp.is_some_and(|stamp| stamp.origin != state.config().origin)
    }

    /// Returns the time of the next check for expired keys.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next_check_at
    }

    /// Schedules the next check, as long as any key has a TTL.
    pub(crate) fn schedule(&mut self, state: &Replicated, now: Time) {
        let first_deadline = state.store().first_deadline();
        // This runs after every input, so return early if nothing has changed.
        let is_urgent = self.is_urgent(state);
        let is_unchanged =
            (self.first_deadline_when_scheduled, self.was_urgent) == (first_deadline, is_urgent);
        if self.next_check_at.is_some() && is_unchanged && !state.emits_changes() {
            return;
        }
        (self.first_deadline_when_scheduled, self.was_urgent) = (first_deadline, is_urgent);
        let until_cutoff = first_deadline.map(|deadline| {
            let left = deadline.0.saturating_sub(self.grace_cutoff(state).0);
            Duration::from_millis(left).min(CHECK_INTERVAL_MAX)
        });
        let wait = match &self.purge_cursor {
            Some(_) => Some(SLICE_PAUSE),
            None if self.published_under_old_origin(state) || self.watermarks_are_ahead(state) => {
                Some(state.config().interval)
            }
            None => until_cutoff.map(|wait| wait.max(state.config().interval)),
        };
        let wait = wait.into_iter().chain(self.until_next_event(state)).min();
        // Never postpone a check that is already scheduled.
        self.next_check_at =
            self.next_check_at.into_iter().chain(wait.map(|wait| now + wait)).min();
    }

    /// Returns every member's latest watermarks whose cell is among the `stable` dots. Returns `None` unless each
    /// member has such watermarks from its current incarnation.
    ///
    /// Advancing `purgeable` needs every write that a member had when it published its watermarks. A stable cell
    /// guarantees that, because a dot counts as stable only once this node has all the dots that the members have
    /// reported.
    ///
    /// A member's new watermarks overwrite its previous ones in the store, and are not stable at first.
    /// `stable_watermarks` keeps the previous ones meanwhile. Otherwise each publication would stop all progress until
    /// every member had received it.
    pub(crate) fn stable_member_watermarks(
        &mut self,
        state: &Replicated,
        roster: &Roster,
        stable: &VersionVector,
    ) -> Option<Vec<(NodeId, Stamp, ExpiryWatermarks)>> {
        let stable_watermarks = &mut self.stable_watermarks;
        for (node, stamp, dot, watermarks) in state.store().member_watermarks() {
            if stable.contains(dot) {
                stable_watermarks.insert(node, (stamp, watermarks));
            } else if stable_watermarks
                .get(&node)
                .is_some_and(|(_, before)| !watermarks.covers(before))
            {
                // The new watermarks are lower than the previous ones, which this node therefore must not rely on any
                // more.
                stable_watermarks.remove(&node);
            }
        }
        let others = roster.awaited_members().filter(|(node, _)| *node != state.config().node);
        let members: Vec<_> =
            others.chain([(state.config().node, state.config().origin)]).collect();
        stable_watermarks.retain(|node, _| members.iter().any(|(member, _)| member == node));
        let of_member = |(node, origin)| {
            let (stamp, watermarks) =
                stable_watermarks.get(&node).filter(|(stamp, _)| stamp.origin == origin)?;
            Some((node, *stamp, watermarks.clone()))
        };
        members.into_iter().map(of_member).collect()
    }

    /// Returns the keys that all members have declared agreed, which may be purged.
    fn agreed_by_all(
        &self,
        state: &Replicated,
        all_watermarks: Option<&MemberWatermarks>,
    ) -> Option<Purgeable> {
        #[cfg(test)]
        if state.has_injected_bug(InjectedBug::PurgesEarly) {
            return Some(Purgeable {
                until: self.grace_cutoff(state),
                dots: state.vector().clone(),
            });
        }
        let mut agreed = Purgeable::intersection(
            all_watermarks?.iter().map(|(.., watermarks)| watermarks.agreed.clone()),
        )?;
        // Another member's fast clock must not make this node purge early.
        agreed.until = agreed.until.min(self.grace_cutoff(state));
        Some(agreed)
    }

    /// Returns the keys that this node may declare purgeable, given the members' watermarks.
    fn newly_purgeable(
        &self,
        state: &Replicated,
        all_watermarks: Option<&MemberWatermarks>,
        log: &LogView,
    ) -> Option<Purgeable> {
        let all_watermarks = all_watermarks?;
        // Declare nothing while the log's time is about to be set back, or a member's watermarks are from another
        // epoch.
        if log.will_rewind
            || all_watermarks.iter().any(|(_, stamp, _)| stamp.epoch != state.epoch())
        {
            return None;
        }
        let known_expired = all_watermarks.iter().map(|(.., watermarks)| Purgeable {
            until: watermarks.clock_floor,
            dots: watermarks.stable_dots.clone(),
        });
        let mut purgeable = Purgeable::intersection(known_expired)?;
        if let Some(voters) = &log.other_voters {
            purgeable.until = purgeable.until.min(log_time_bound(all_watermarks, log.wall, voters));
        }
        Some(purgeable)
    }

    /// Returns the watermarks to publish now, or `None`. New ones are published only if they bring the earliest expired
    /// key closer to being purged, if the clock was set back, or if the current ones are from an earlier incarnation.
    fn next_watermarks(
        &mut self,
        state: &mut Replicated,
        ClusterView { gossip, roster, log }: ClusterView<'_>,
        stable: VersionVector,
        all_watermarks: Option<&MemberWatermarks>,
        output: &mut Output,
    ) -> Option<ExpiryWatermarks> {
        let is_too_soon = self.published_at.is_some_and(|at| state.now().since(at) < PUBLISH_PAUSE)
            && !self.is_urgent(state)
            && !self.watermarks_are_ahead(state);
        let others = roster.active_members().filter(|(node, _)| *node != state.config().node);
        let are_all_linked =
            others.map(|(node, _)| node).all(|node| gossip.peers().live(node).is_some());
        // A peer that is receiving this node's full copy will adopt its watermarks, so they must not change meanwhile.
        if is_too_soon
            || !are_all_linked
            || roster.is_leaving()
            || log.is_fenced
            || gossip.is_sending_full_copy()
        {
            return None;
        }
        if self.watermarks_are_ahead(state) {
            // The clocks were set back, so the watermarks must be lowered instead (`retraction`).
            let lowered = self.retract(state, gossip, all_watermarks, output);
            return (lowered != self.own_watermarks || self.published_under_old_origin(state))
                .then_some(lowered);
        }
        // Advance the three parts in turn.
        let mut advanced = self.own_watermarks.clone();
        advanced.clock_floor = advanced.clock_floor.max(bucket_floor(self.grace_cutoff(state)));
        advanced.is_short_of_memory = state.is_pressed(URGENT_PERCENT);
        advanced.stable_dots.merge_across_folds(&stable);
        if let Some(purgeable) = self.newly_purgeable(state, all_watermarks, log) {
            advanced.purgeable.merge(&purgeable);
        }
        let purgeable = all_watermarks
            .into_iter()
            .flatten()
            .map(|(.., watermarks)| watermarks.purgeable.clone());
        advanced.agreed.merge(&Purgeable::intersection(purgeable).unwrap_or_default());
        let is_useful = self.advances_purge(state, &advanced);
        (is_useful || self.published_under_old_origin(state)).then_some(advanced)
    }

    /// Whether `advanced` and the published watermarks differ in which of their three parts include the earliest
    /// expired key. Published watermarks from an earlier incarnation or epoch count as including nothing.
    fn advances_purge(&self, state: &Replicated, advanced: &ExpiryWatermarks) -> bool {
        let is_current = self.published_stamp.is_some_and(|stamp| {
            (stamp.origin, stamp.epoch) == (state.config().origin, state.epoch())
        });
        self.first_expired(state).is_some_and(|(deadline, key)| {
            let has_all_cells = |dots: &VersionVector| state.store().has_only_dots_in(&key, dots);
            let parts_with_key = |watermarks: &ExpiryWatermarks, is_current: bool| {
                let includes_key =
                    |until: WallTime, dots| is_current && until >= deadline && has_all_cells(dots);
                let purgeable =
                    includes_key(watermarks.purgeable.until, &watermarks.purgeable.dots);
                let agreed = includes_key(watermarks.agreed.until, &watermarks.agreed.dots);
                (includes_key(watermarks.clock_floor, &watermarks.stable_dots), purgeable, agreed)
            };
            parts_with_key(advanced, true) != parts_with_key(&self.own_watermarks, is_current)
        })
    }

    /// Adopts the watermarks that the peer `source` had when it began the copy that this node has just joined. Returns
    /// the watermarks to publish, if any. `is_relied_on` says whether other members may rely on this node's current
    /// ones.
    pub(crate) fn adopt_watermarks(
        &mut self,
        state: &Replicated,
        source: Option<NodeId>,
        is_relied_on: bool,
    ) -> Option<ExpiryWatermarks> {
        let all_watermarks = state.store().member_watermarks().into_iter();
        // Skip watermarks that list dots which this node lacks. The source may have published them in an earlier
        // incarnation, and lost those dots since.
        let mut source_watermarks = all_watermarks.filter(|(node, .., watermarks)| {
            Some(*node) == source && state.vector().covers_across_folds(&watermarks.stable_dots)
        });
        let adopted =
            source_watermarks.next().map(|(.., watermarks)| watermarks).unwrap_or_default();
        // Watermarks that other members rely on must not go back.
        if is_relied_on && adopted.purgeable.until <= self.own_watermarks.purgeable.until {
            return None;
        }
        let clock_floor = adopted.clock_floor.max(self.own_watermarks.clock_floor);
        let watermarks = ExpiryWatermarks { clock_floor, ..adopted };
        self.purge_cursor = None;
        self.stable_watermarks.clear();
        self.own_watermarks = watermarks.clone();
        (self.published_stamp.is_some() || watermarks != ExpiryWatermarks::default())
            .then_some(watermarks)
    }

    /// Purges one slice of the keys that all members have agreed on.
    fn purge_slice(
        &mut self,
        state: &mut Replicated,
        gossip: &Gossip,
        PurgeCursor { agreed, from }: PurgeCursor,
        output: &mut Output,
    ) {
        let candidates: Vec<_> =
            state.store().expiring_from(from, agreed.until).take(SLICE_KEYS_MAX).collect();
        let mut resume_from = None;
        let (mut purged, mut cell_count, mut bytes) = (Vec::new(), 0, 0);
        for (deadline, key_id) in candidates {
            if cell_count >= SLICE_CELLS_MAX || bytes >= SLICE_BYTES_MAX {
                break;
            }
            resume_from = Some((deadline, KeyId(key_id.0.saturating_add(1))));
            let Some(key) = state.store().key_by_id(key_id) else { continue };
            let Some(stamp) = state.store().last_stamp_if_purgeable(&key, &agreed) else {
                continue;
            };
            let dots = state.store().dots_of_key(&key);
            // A delta to a peer has yet to send some of this key's cells, and the peer must get all of them. So leave
            // the key for a later purge. The peer will purge it by itself.
            if gossip.has_unsent(&dots) {
                continue;
            }
            cell_count += dots.len();
            bytes += key.len();
            purged.push((key, stamp));
        }
        if let Some(from) = resume_from {
            self.purge_cursor = Some(PurgeCursor { agreed, from });
        }
        if !purged.is_empty() {
            output.events.push(Event::Expired { count: purged.len() });
            self.purge(state, purged, output);
            state.store_mut().clear_displaced();
        }
    }

    /// Whether the store may still have keys that this node has declared purgeable. That rarely lasts more than a few
    /// seconds. This runs for every write, so it must be cheap.
    fn may_store_purgeable_keys(&self, state: &Replicated) -> bool {
        let until = self.own_watermarks.purgeable.until;
        until > WallTime(0)
            && state.store().first_deadline().is_some_and(|deadline| deadline <= until)
            && state.may(Duty::Upkeep)
    }

    /// Prepares for merging a write to `key`. If this node has declared the key purgeable, drops the key's old cells,
    /// because the write may come without an end marker that supersedes them.
    pub(crate) fn purge_before_write(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        key: &Key,
        output: &mut Output,
    ) {
        if key.is_reserved() || !self.may_store_purgeable_keys(state) {
            return;
        }
        let purgeable = &self.own_watermarks.purgeable;
        let Some(stamp) = state.store().last_stamp_if_purgeable(key, purgeable) else { return };
        // A delta may have yet to send some of the cells that are dropped here. Its receiver would never get them, so
        // abort that delta.
        let aborted_count = gossip.abort_deltas_with_unsent(&state.store().dots_of_key(key));
        state.counters_mut().deltas_given_up += aborted_count;
        self.purge(state, vec![(key.clone(), stamp)], output);
    }

    /// Journals the purge, and drops each key's cells up to its stamp.
    pub(crate) fn purge(
        &mut self,
        state: &mut Replicated,
        keys: Vec<(Key, Stamp)>,
        output: &mut Output,
    ) {
        state.counters_mut().keys_expired += keys.len() as u64;
        if state.has_journal() {
            output.append.purged(&keys);
        }
        for (key, stamp) in keys {
            state.store_mut().purge(&key, stamp);
        }
    }

    /// Runs the first half of the periodic check, if it is due: emits expiry events, and continues a purge in progress.
    ///
    /// Returns `None` if there is nothing more to do. Otherwise the caller must run the second half, `advance`, and
    /// pass it the returned value: whether there are keys past their grace period.
    pub(crate) fn begin_check(
        &mut self,
        state: &mut Replicated,
        gossip: &Gossip,
        now: Time,
        output: &mut Output,
    ) -> Option<bool> {
        self.next_check_at.take_if(|at| *at <= now)?;
        self.emit_expiry_events(state, output);
        #[cfg(test)]
        if state.has_injected_bug(InjectedBug::KeepsExpired) {
            return None;
        }
        let purge_cursor = self.purge_cursor.take();
        if !state.may(Duty::Upkeep) {
            return None;
        }
        if let Some(purge_cursor) = purge_cursor {
            self.purge_slice(state, gossip, purge_cursor, output);
            return None;
        }
        self.awaits_reports(state).then(|| self.has_expired_keys(state))
    }

    /// Whether this node needs the members to report their version vectors, from which it computes the stable dots
    /// (`stability`). It does while it has expired keys to purge, or watermarks to republish or lower.
    pub(crate) fn awaits_reports(&self, state: &Replicated) -> bool {
        self.has_expired_keys(state)
            || self.published_under_old_origin(state)
            || self.watermarks_are_ahead(state)
    }

    /// Starts purging the keys that all members have agreed on, and returns the next watermarks to publish, if any.
    pub(crate) fn advance(
        &mut self,
        state: &mut Replicated,
        cluster @ ClusterView { gossip, roster, .. }: ClusterView<'_>,
        stable: VersionVector,
        has_expired: bool,
        output: &mut Output,
    ) -> Option<ExpiryWatermarks> {
        let all_watermarks = self.stable_member_watermarks(state, roster, &stable);
        if has_expired && let Some(agreed) = self.agreed_by_all(state, all_watermarks.as_deref()) {
            self.purge_slice(state, gossip, PurgeCursor { agreed, from: (0, KeyId(0)) }, output);
        }
        self.next_watermarks(state, cluster, stable, all_watermarks.as_deref(), output)
    }

    /// Records that this node's watermarks were written with `stamp`.
    pub(crate) fn record_published(
        &mut self,
        state: &mut Replicated,
        now: Time,
        watermarks: ExpiryWatermarks,
        stamp: Stamp,
    ) {
        state.store_mut().set_agreed_purgeable(watermarks.agreed.clone());
        (self.own_watermarks, self.published_stamp, self.published_at) =
            (watermarks, Some(stamp), Some(now));
    }
}

/// Each member's watermarks, with the stamp of their cell.
type MemberWatermarks = [(NodeId, Stamp, ExpiryWatermarks)];

/// What expiry needs to know of the links, the members and the log.
#[derive(Clone, Copy)]
pub(crate) struct ClusterView<'a> {
    pub(crate) gossip: &'a Gossip,
    pub(crate) roster: &'a Roster,
    pub(crate) log: &'a LogView,
}

/// What expiry needs to know of the replicated log.
#[derive(Debug, Default)]
pub(crate) struct LogView {
    /// The other active voters. `None` in eventual mode.
    pub(crate) other_voters: Option<Vec<NodeId>>,
    /// The log's time, if this node follows the log.
    pub(crate) wall: Option<WallTime>,
    /// Whether that time is about to be set back.
    pub(crate) will_rewind: bool,
    /// Whether this node has promised not to write, for a mode switch.
    pub(crate) is_fenced: bool,
}

/// Returns a time that every future log entry treats as past. That is the log's time `wall`, rounded down to a bucket
/// boundary of the TTL index. A node that does not follow the log does not know the log's time. It takes the latest
/// `purgeable` time of the `voters`, which have applied this bound themselves.
fn log_time_bound(
    all_watermarks: &MemberWatermarks,
    wall: Option<WallTime>,
    voters: &[NodeId],
) -> WallTime {
    let voter_watermarks = all_watermarks.iter().filter(|(node, ..)| voters.contains(node));
    wall.map_or_else(
        || {
            voter_watermarks
                .map(|(.., watermarks)| watermarks.purgeable.until)
                .max()
                .unwrap_or_default()
        },
        bucket_floor,
    )
}

/// Prepares the publication of `watermarks`, and raises the horizon to their `stable_dots`. Returns the watermarks as
/// they will be written and their cell, or `None` if they are too large.
pub(crate) fn watermarks_cell(
    state: &mut Replicated,
    watermarks: ExpiryWatermarks,
    output: &mut Output,
) -> Option<(ExpiryWatermarks, CellWrite)> {
    // Watermarks from an earlier incarnation may list dots that were lost with that incarnation, so leave those out.
    let watermarks = ExpiryWatermarks {
        stable_dots: watermarks.stable_dots.intersection(state.vector()),
        ..watermarks
    };
    let value = watermarks.encode();
    if value.len() > WATERMARKS_BYTES_MAX {
        return None;
    }
    // Raise the horizon first, so that no node that lacks these dots is admitted.
    state.advance_horizon(&watermarks.stable_dots, output);
    let field = Field::new(&state.config().node.to_bytes());
    let (key, seen) = state.store().prepare_write(WATERMARKS_KEY, &field, state.config().origin);
    let cell = CellWrite { key, field, content: Content::from(value), seen };
    Some((watermarks, cell))
}

#[cfg(test)]
mod clock_tests;
#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod pressure_tests;
#[cfg(test)]
mod property_tests;
#[cfg(test)]
mod tests;
