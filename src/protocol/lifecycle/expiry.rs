//! Expiry: when a key whose deadline has passed is forgotten, by everybody and without a message.
//!
//! A key past its deadline shows nothing, by the clock of whoever is asked. Its cells are still there: a
//! write that is on its way may take the deadline away or put it off, and the first write to the key that
//! finds it over begins with an *end*, which covers what is left at other nodes, and not what others write again at
//! the same time (`store::ends`). So the cells may go only when no write can come any more whose writer still saw the
//! key, and a node may write without an end only when everybody can tell such a write from one that belongs to what
//! has ended.
//!
//! # Claims
//! Each member has one cell under a key of the store's own, written again from time to time while
//! something has passed, and never for a single key. It claims three things:
//!
//! 1. *judged*, *held*: "I judge what clients ask by this time or a later one. I let in nobody who does
//!    not hold this." What it holds is what everybody holds (`stability`), and becomes part of its
//!    horizon.
//! 2. *purgeable*: "Of keys that end by this time, and whose cells have these dots, there will be no other
//!    write but by somebody who knew that they are over."
//! 3. *agreed*: "Of these keys all members claim that they are purgeable."
//!
//! A member makes the second claim once it has the first from every member, in this incarnation and epoch of
//! theirs, and all that those had when they made it. The time is the least of the times, the dots are
//! those in all of the vectors. A write that has not come by then was made by a member that had all these
//! cells, after the time at which it judges had passed the deadline. No clock need be right for that:
//! [`GRACE`] says how far a clock may go *back*, or be behind those of others where a node has been let
//! in that has not claimed anything yet.
//!
//! A write to a purgeable key drops what there is of it first (`Expiry::clear`): then it does not matter whether its writer
//! still had that or had forgotten it. So who claims that a key is agreed writes a blank end, which covers nothing. And once all
//! members claim that, its cells are taken out (`Shard::expire`), a bounded number in one waking. It is recorded which
//! keys were forgotten, so that older records do not bring them back; nobody is told.
//!
//! Whoever has forgotten a key does not know when it ended, and cannot say so with what it writes: an end would cover
//! that. This is what the third claim is for. Nobody forgets a key as long as there is one who may still write an end.
//!
//! # The fingerprint
//! One node may have forgotten a key and another not. The fingerprint leaves out all keys that end by the
//! greatest time that any member claims to be purgeable: claims are cells, so with equal vectors it is the same
//! time (`store`).
//!
//! # After a join
//! A node takes over what its peer claims, unless its own claim goes further. The peer claims nothing new while it
//! sends a full copy.
//!
//! # Strong mode
//! The log writes, and judges by its own time, which a strong epoch begins above all claims. A voter claims
//! nothing to be purgeable beyond the log's time as it knows it; who does not vote follows the voters. What an
//! operation decides depends on what keys show, and not on what is left of them: the first write to a key
//! that shows nothing uses up the same dots at every voter (`Execution::begin`).
//!
//! Left out:
//! - dropping values earlier, while a member is away. Until it is back or past the `backlog` it may have taken a deadline away, and
//!   the values are needed then;
//! - a node that has joined may write an end for a key that others have just forgotten, which covers what they have
//!   written with lower stamps since.
//!
//! Sources: as of `stability`; Redis for what a deadline means.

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
use crate::protocol::state::Careless;
use crate::protocol::state::Replicated;
use crate::protocol::store::claim::CLAIMS_KEY;
use crate::protocol::store::deadlines::bound_before;
use crate::protocol::store::index::Slot;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::Event;

pub use crate::protocol::store::claim::GRACE;
pub(crate) use crate::protocol::store::claim::{Claim, Purgeable};

mod retraction;

/// The same under memory pressure, when keeping keys for [`GRACE`] would stop writes. A key is still
/// purged only after it has expired by every member's clock.
const GRACE_MIN: Duration = Duration::from_secs(1);

/// How long a member waits after a claim before it makes the next one: what passes meanwhile shares it.
const CLAIM_PAUSE: Duration = Duration::from_secs(4);

/// The longest claim, in bytes: a vector of some ten thousand origins, three times. A member with a longer one
/// makes none, and nothing is forgotten.
const CLAIM_BYTES_MAX: usize = 1 << 20;

/// The longest time between two looks at the clock while some key has a deadline: clocks are set.
const LOOK_MAX: Duration = Duration::from_secs(60);

/// How many keys are looked at in one waking, and about how many cells are taken out: a millisecond's
/// work, unless a single key has more.
const SLICE_KEYS_MAX: usize = 2_048;
const SLICE_CELLS_MAX: usize = 4_096;

/// About how many bytes of names are recorded in one go.
const SLICE_BYTES_MAX: usize = 1 << 20;

/// How long listeners wait at the most for what has passed: many deadlines share a waking.
const TELL_PAUSE: Duration = Duration::from_millis(50);

/// How long clients and peers have the node for themselves between two slices.
const SLICE_PAUSE: Duration = Duration::from_millis(2);

/// What a shard keeps in mind about keys that end.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// When to look next, and the first deadline that there was when that was decided.
    next: Option<Time>,
    scheduled: Option<WallTime>,
    /// Whether that was decided under memory pressure.
    was_hurried: bool,
    /// Up to which deadline a member that is short of memory wants keys purged.
    urged: WallTime,
    /// What this node claims, under which stamp, and when it was claimed.
    own: Claim,
    stamp: Option<Stamp>,
    claimed: Option<Time>,
    /// The last claim of each member that everybody has.
    known: BTreeMap<NodeId, (Stamp, Claim)>,
    slice: Option<Slice>,
    /// The first deadline, and key with that, of which listeners have not been told that it has passed.
    untold: (u64, Slot),
}

/// Keys that are being taken out.
#[derive(Debug)]
struct Slice {
    agreed: Purgeable,
    /// The first that has not been looked at.
    from: (u64, Slot),
}

impl Expiry {
    /// What a shard finds in its store when it rises.
    ///
    /// A directory that was restored from a backup has only the claims of others. It takes one over, as after a join,
    /// because they already write keys without the end that would remove the expired cells here.
    pub(crate) fn of(state: &Replicated) -> Self {
        let claims = state.store().claims();
        if let Some((_, stamp, _, own)) = claims.iter().find(|it| it.0 == state.config().node) {
            return Self { own: own.clone(), stamp: Some(*stamp), ..Self::default() };
        }
        let valid = claims.into_iter().map(|it| it.3).filter(|it| state.vector().spans(&it.held));
        let own = valid.max_by_key(|it| (it.purgeable.until, it.agreed.until)).unwrap_or_default();
        Self { own, ..Self::default() }
    }

    /// The wall clock was set back to `wall`.
    pub(crate) fn rewind(&mut self, now: Time, wall: WallTime) {
        self.urged = self.urged.min(wall);
        self.untold = self.untold.min((wall.0.saturating_add(1), Slot(0)));
        self.next = self.next.map(|_| now);
    }

    /// Goes on with what this node had claimed to be agreed, unless it resyncs.
    pub(crate) fn go_on_claiming(&self, state: &mut Replicated) {
        if state.may(Duty::Upkeep) {
            state.store_mut().agree(self.own.agreed.clone());
        }
    }

    /// Sees to it that listeners are told of deadlines that pass from now on, and of none before.
    pub(crate) fn tell_deadlines(&mut self, state: &Replicated) {
        self.untold = (state.wall().0.saturating_add(1), Slot(0));
    }

    /// Tells listeners which keys have ended here since they were last told, by this node's clock.
    fn tell_passed(&mut self, state: &Replicated, output: &mut Output) {
        let (untold, wall) = (self.untold, state.wall());
        if !state.tells_changes() || untold.0 > wall.0 {
            return;
        }
        let passed: Vec<_> = state.store().ended_from(untold, wall).take(SLICE_KEYS_MAX).collect();
        for (_, slot) in &passed {
            if let Some(key) = state.store().key_at(*slot)
                && state.store().reader().remains(&key)
            {
                output.events.push(Event::Changed { key, change: Change::EXPIRED });
            }
        }
        // Where there are more they come with the next look: very many may have the same deadline.
        self.untold = match passed.get(SLICE_KEYS_MAX - 1) {
            Some((deadline, slot)) => (*deadline, Slot(slot.0.saturating_add(1))),
            None => (wall.0.saturating_add(1), Slot(0)),
        };
    }

    /// How long until listeners have something to be told.
    fn until_told(&self, state: &Replicated) -> Option<Duration> {
        if !state.tells_changes() {
            return None;
        }
        let (deadline, _) = state.store().ended_from(self.untold, WallTime(u64::MAX)).next()?;
        let left = Duration::from_millis(deadline.saturating_sub(state.wall().0));
        Some(left.clamp(TELL_PAUSE, LOOK_MAX))
    }

    /// By which time this node judges what a client asks at `wall`: never by one before what it has
    /// claimed, unless its clock has been set back since.
    pub(crate) fn judged_at(&self, state: &Replicated, wall: WallTime) -> WallTime {
        let claimed = self.own.judged.max(state.store().bound());
        wall.max(claimed.min(state.wall()))
    }

    /// The first key whose deadline has passed well enough.
    fn first_ended(&self, state: &Replicated) -> Option<(WallTime, Key)> {
        state.store().first_ending().filter(|(deadline, _)| *deadline <= self.well_passed(state))
    }

    /// What ends by then is well past its deadline.
    pub(crate) fn well_passed(&self, state: &Replicated) -> WallTime {
        let grace = if self.is_hurried(state) { GRACE_MIN } else { GRACE };
        WallTime(state.wall().0.saturating_sub(grace.as_millis() as u64))
    }

    /// Whether this member, or another that waits for it, needs the memory of expired keys.
    fn is_hurried(&self, state: &Replicated) -> bool {
        let is_wanted = |first| first <= self.urged || state.uses_memory(HURRY_PERCENT);
        state.store().first_deadline().is_some_and(is_wanted)
    }

    /// Takes note of a member's new claim.
    pub(crate) fn hear_claim(&mut self, state: &Replicated, content: &Content) {
        if let Some(claim) = content.value().and_then(Claim::decode).filter(|claim| claim.urgent) {
            let plausible = WallTime(state.wall().0.saturating_add(GRACE.as_millis() as u64));
            self.urged = self.urged.max(claim.judged.min(plausible));
        }
    }

    /// Whether keys have ended whose cells are kept.
    pub(crate) fn has_ended_keys(&self, state: &Replicated) -> bool {
        state.store().first_deadline().is_some_and(|deadline| deadline <= self.well_passed(state))
    }

    /// Whether what this node claims was claimed in an earlier incarnation, and so counts for nobody else.
    fn claim_is_old(&self, state: &Replicated) -> bool {
        self.stamp.is_some_and(|stamp| stamp.origin != state.config().origin)
    }

    /// When to look for keys that have ended next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next
    }

    /// Sees to it that deadlines are looked at, as long as there are any.
    pub(crate) fn schedule(&mut self, state: &Replicated, now: Time) {
        let first = state.store().first_deadline();
        // After every input this is all there is to do.
        let is_hurried = self.is_hurried(state);
        let is_same = (self.scheduled, self.was_hurried) == (first, is_hurried);
        if self.next.is_some() && is_same && !state.tells_changes() {
            return;
        }
        (self.scheduled, self.was_hurried) = (first, is_hurried);
        let ends = first.map(|deadline| {
            let left = deadline.0.saturating_sub(self.well_passed(state).0);
            Duration::from_millis(left).min(LOOK_MAX)
        });
        let wait = match &self.slice {
            Some(_) => Some(SLICE_PAUSE),
            None if self.claim_is_old(state) || self.claim_is_ahead(state) => {
                Some(state.config().interval)
            }
            None => ends.map(|wait| wait.max(state.config().interval)),
        };
        let wait = wait.into_iter().chain(self.until_told(state)).min();
        let next = self.next.into_iter().chain(wait.map(|wait| now + wait));
        self.next = next.min();
    }

    /// What every member claims, if all have claimed something in their present lives and it is known
    /// here what they held when they did.
    ///
    /// Of a member that has just claimed more it is what it claimed before: else one claim would hold up those of all
    /// others, until everybody has it.
    pub(crate) fn claims(
        &mut self,
        state: &Replicated,
        roster: &Roster,
        stable: &VersionVector,
    ) -> Option<Vec<(NodeId, Stamp, Claim)>> {
        let known = &mut self.known;
        for (node, stamp, dot, claim) in state.store().claims() {
            if stable.contains(dot) {
                known.insert(node, (stamp, claim));
            } else if known.get(&node).is_some_and(|(_, before)| !claim.covers(before)) {
                known.remove(&node);
            }
        }
        let others = roster.awaited().filter(|(node, _)| *node != state.config().node);
        let members: Vec<_> =
            others.chain([(state.config().node, state.config().origin)]).collect();
        known.retain(|node, _| members.iter().any(|(member, _)| member == node));
        let of_member = |(node, origin)| {
            let (stamp, claim) = known.get(&node).filter(|(stamp, _)| stamp.origin == origin)?;
            Some((node, *stamp, claim.clone()))
        };
        members.into_iter().map(of_member).collect()
    }

    /// What all members claim to be agreed.
    fn agreed_by_all(&self, state: &Replicated, claims: Option<&Claims>) -> Option<Purgeable> {
        #[cfg(test)]
        if state.is_careless(Careless::ForgetsEarly) {
            return Some(Purgeable {
                until: self.well_passed(state),
                dots: state.vector().clone(),
            });
        }
        let mut agreed = Purgeable::common(claims?.iter().map(|(.., claim)| claim.agreed.clone()))?;
        // A clock that is ahead of all others does not make this node forget anything early.
        agreed.until = agreed.until.min(self.well_passed(state));
        Some(agreed)
    }

    /// What this node can tell to be purgeable, by what the members claim.
    fn becomes_purgeable(
        &self,
        state: &Replicated,
        claims: Option<&Claims>,
        log: &LogView,
    ) -> Option<Purgeable> {
        let claims = claims?;
        if log.rewinds || claims.iter().any(|(_, stamp, _)| stamp.epoch != state.epoch()) {
            return None;
        }
        let held = claims
            .iter()
            .map(|(.., claim)| Purgeable { until: claim.judged, dots: claim.held.clone() });
        let mut purgeable = Purgeable::common(held)?;
        if let Some(voters) = &log.other_voters {
            purgeable.until = purgeable.until.min(passed_in_the_log(claims, log.wall, voters));
        }
        Some(purgeable)
    }

    /// What this node should claim by now, if that is of use for the first key that has ended.
    fn claim(
        &mut self,
        state: &mut Replicated,
        ClusterView { gossip, roster, log }: ClusterView<'_>,
        stable: VersionVector,
        claims: Option<&Claims>,
        output: &mut Output,
    ) -> Option<Claim> {
        let pause = self.claimed.is_some_and(|at| state.now().since(at) < CLAIM_PAUSE)
            && !self.is_hurried(state)
            && !self.claim_is_ahead(state);
        let others = roster.actives().filter(|(node, _)| *node != state.config().node);
        let all_here = others.map(|(node, _)| node).all(|node| gossip.peers().live(node).is_some());
        // Who is being filled takes over what this node claims.
        if pause || !all_here || roster.is_leaving() || log.is_fenced || gossip.is_donor() {
            return None;
        }
        if self.claim_is_ahead(state) {
            let claim = self.retract(state, gossip, claims, output);
            return (claim != self.own || self.claim_is_old(state)).then_some(claim);
        }
        let own = &self.own;
        let mut claim = own.clone();
        claim.judged = claim.judged.max(bound_before(self.well_passed(state)));
        claim.urgent = state.uses_memory(HURRY_PERCENT);
        claim.held.join(&stable);
        if let Some(purgeable) = self.becomes_purgeable(state, claims, log) {
            claim.purgeable.merge(&purgeable);
        }
        let purgeable = claims.into_iter().flatten().map(|(.., claim)| claim.purgeable.clone());
        claim.agreed.merge(&Purgeable::common(purgeable).unwrap_or_default());
        let counts = self.stamp.is_some_and(|stamp| {
            (stamp.origin, stamp.epoch) == (state.config().origin, state.epoch())
        });
        let useful = self.first_ended(state).is_some_and(|(deadline, key)| {
            let within = |dots: &VersionVector| state.store().is_within(&key, dots);
            let reach = |claim: &Claim, counts: bool| {
                let is = |until: WallTime, dots| counts && until >= deadline && within(dots);
                let purgeable = is(claim.purgeable.until, &claim.purgeable.dots);
                let agreed = is(claim.agreed.until, &claim.agreed.dots);
                (is(claim.judged, &claim.held), purgeable, agreed)
            };
            reach(&claim, true) != reach(own, counts)
        });
        (useful || self.claim_is_old(state)).then_some(claim)
    }

    /// Takes over what a peer claimed when it began the copy that this node has just joined. Returns the claim to write.
    pub(crate) fn take_over_claim(
        &mut self,
        state: &Replicated,
        donor: Option<NodeId>,
        is_relied_on: bool,
    ) -> Option<Claim> {
        let claims = state.store().claims().into_iter();
        // One of an earlier life of the donor may name what died with that.
        let mut of_donor = claims
            .filter(|(node, .., claim)| Some(*node) == donor && state.vector().spans(&claim.held));
        let taken = of_donor.next().map(|(.., claim)| claim).unwrap_or_default();
        // Other members may rely on this node's claim.
        if is_relied_on && taken.purgeable.until <= self.own.purgeable.until {
            return None;
        }
        let judged = taken.judged.max(self.own.judged);
        let claim = Claim { judged, ..taken };
        self.slice = None;
        self.known.clear();
        self.own = claim.clone();
        (self.stamp.is_some() || claim != Claim::default()).then_some(claim)
    }

    /// Takes out some of the keys of which everybody agrees that they are purgeable.
    fn take_out(
        &mut self,
        state: &mut Replicated,
        gossip: &Gossip,
        Slice { agreed, from }: Slice,
        output: &mut Output,
    ) {
        let looked_at: Vec<_> =
            state.store().ended_from(from, agreed.until).take(SLICE_KEYS_MAX).collect();
        let mut last = None;
        let (mut forgotten, mut cells, mut bytes) = (Vec::new(), 0, 0);
        for (deadline, slot) in looked_at {
            if cells >= SLICE_CELLS_MAX || bytes >= SLICE_BYTES_MAX {
                break;
            }
            last = Some((deadline, Slot(slot.0.saturating_add(1))));
            let Some(key) = state.store().key_at(slot) else { continue };
            let Some(stamp) = state.store().purgeable(&key, &agreed) else { continue };
            let dots = state.store().dots_at(&key);
            // Who is being sent part of it gets all of it, and takes it out in its turn.
            if gossip.owes(&dots) {
                continue;
            }
            cells += dots.len();
            bytes += key.len();
            forgotten.push((key, stamp));
        }
        if let Some(from) = last {
            self.slice = Some(Slice { agreed, from });
        }
        if !forgotten.is_empty() {
            output.events.push(Event::Expired { count: forgotten.len() });
            self.forget(state, forgotten, output);
            state.store_mut().forget_displaced();
        }
    }

    /// Whether any key is kept of which this node claims that it is purgeable: hardly ever for longer than a
    /// few seconds, and what is on the way of every write is to cost nothing otherwise.
    fn keeps_purgeable_keys(&self, state: &Replicated) -> bool {
        let until = self.own.purgeable.until;
        until > WallTime(0)
            && state.store().first_deadline().is_some_and(|deadline| deadline <= until)
            && state.may(Duty::Upkeep)
    }

    /// Drops what there is of a key that is purgeable, before a write to it is merged.
    pub(crate) fn clear(
        &mut self,
        state: &mut Replicated,
        gossip: &mut Gossip,
        key: &Key,
        output: &mut Output,
    ) {
        if key.is_reserved() || !self.keeps_purgeable_keys(state) {
            return;
        }
        let purgeable = &self.own.purgeable;
        let Some(stamp) = state.store().purgeable(key, purgeable) else { return };
        // Who has got a part of it would never get the rest.
        let given_up = gossip.give_up_owing(&state.store().dots_at(key));
        state.counters_mut().deltas_given_up += given_up;
        self.forget(state, vec![(key.clone(), stamp)], output);
    }

    pub(crate) fn forget(
        &mut self,
        state: &mut Replicated,
        keys: Vec<(Key, Stamp)>,
        output: &mut Output,
    ) {
        state.counters_mut().keys_expired += keys.len() as u64;
        if state.keeps_records() {
            output.append.forgotten(&keys);
        }
        for (key, stamp) in keys {
            state.store_mut().forget(&key, stamp);
        }
    }

    /// Does the part of an expiry step that needs no other component. Returns whether keys have ended,
    /// if the members' claims are to be looked at.
    pub(crate) fn begin_step(
        &mut self,
        state: &mut Replicated,
        gossip: &Gossip,
        now: Time,
        output: &mut Output,
    ) -> Option<bool> {
        self.next.take_if(|at| *at <= now)?;
        self.tell_passed(state, output);
        #[cfg(test)]
        if state.is_careless(Careless::KeepsExpired) {
            return None;
        }
        let slice = self.slice.take();
        if !state.may(Duty::Upkeep) {
            return None;
        }
        if let Some(slice) = slice {
            self.take_out(state, gossip, slice, output);
            return None;
        }
        self.awaits_reports(state).then(|| self.has_ended_keys(state))
    }

    /// Whether keys that have ended, or a claim to be renewed, wait for the members' reports.
    pub(crate) fn awaits_reports(&self, state: &Replicated) -> bool {
        self.has_ended_keys(state) || self.claim_is_old(state) || self.claim_is_ahead(state)
    }

    /// Purges what all members have agreed on, and returns the next claim to write.
    pub(crate) fn advance(
        &mut self,
        state: &mut Replicated,
        cluster @ ClusterView { gossip, roster, .. }: ClusterView<'_>,
        stable: VersionVector,
        ended: bool,
        output: &mut Output,
    ) -> Option<Claim> {
        let claims = self.claims(state, roster, &stable);
        if ended && let Some(agreed) = self.agreed_by_all(state, claims.as_deref()) {
            self.take_out(state, gossip, Slice { agreed, from: (0, Slot(0)) }, output);
        }
        self.claim(state, cluster, stable, claims.as_deref(), output)
    }

    /// This node's claim was written with `stamp`.
    pub(crate) fn note_claim(
        &mut self,
        state: &mut Replicated,
        now: Time,
        claim: Claim,
        stamp: Stamp,
    ) {
        state.store_mut().agree(claim.agreed.clone());
        (self.own, self.stamp, self.claimed) = (claim, Some(stamp), Some(now));
    }
}

/// Each member's claim, with its stamp.
type Claims = [(NodeId, Stamp, Claim)];

/// What expiry reads of the links, the members and the log.
#[derive(Clone, Copy)]
pub(crate) struct ClusterView<'a> {
    pub(crate) gossip: &'a Gossip,
    pub(crate) roster: &'a Roster,
    pub(crate) log: &'a LogView,
}

/// What expiry needs to know of the replicated log.
#[derive(Debug, Default)]
pub(crate) struct LogView {
    /// The other active voters, in strong mode.
    pub(crate) other_voters: Option<Vec<NodeId>>,
    /// The log's time, if this node follows the log.
    pub(crate) wall: Option<WallTime>,
    /// Whether that time is about to be set back.
    pub(crate) rewinds: bool,
    /// Whether this node has promised not to write.
    pub(crate) is_fenced: bool,
}

/// Up to where deadlines have passed for all that the log may still write, as far as is known here.
fn passed_in_the_log(claims: &Claims, wall: Option<WallTime>, voters: &[NodeId]) -> WallTime {
    let voters = claims.iter().filter(|(node, ..)| voters.contains(node));
    wall.map_or_else(
        || voters.map(|(.., claim)| claim.purgeable.until).max().unwrap_or_default(),
        bound_before,
    )
}

/// Raises the horizon for a claim, and returns the claim as it is written, with its cell.
pub(crate) fn claim_cell(
    state: &mut Replicated,
    claim: Claim,
    output: &mut Output,
) -> Option<(Claim, CellWrite)> {
    // Part of what was claimed in an earlier incarnation may be lost.
    let claim = Claim { held: claim.held.intersection(state.vector()), ..claim };
    let value = claim.encode();
    if value.len() > CLAIM_BYTES_MAX {
        return None;
    }
    // Before anybody who does not hold it is let in.
    state.advance_horizon(&claim.held, output);
    let field = Field::new(&state.config().node.to_bytes());
    let (key, seen) = state.store().prepare(CLAIMS_KEY, &field, state.config().origin);
    let cell = CellWrite { key, field, content: Content::from(value), seen };
    Some((claim, cell))
}

/// From this share of the memory limit on, expired keys are purged with a short clock tolerance.
const HURRY_PERCENT: usize = 50;

#[cfg(test)]
mod clock_tests;
#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod laws;
#[cfg(test)]
mod pressure_tests;
#[cfg(test)]
mod tests;
