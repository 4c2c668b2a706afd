//! Joins this replica's data with a peer's full copy, by causal context.
//!
//! Gossip spreads a delete only while its tombstone exists. Suppose that node A deletes a key and collects the
//! tombstone while node B is away. B still has the key, and an ordinary merge would bring it back to A. So a join
//! compares each cell with the other side's *causal context*, the set of all dots that this side has ever seen:
//!
//! - If the other side has seen the cell's dot but no longer stores the cell, the cell was deleted there. The join
//!   removes it. This works in both directions, so "this replica's deletes" are the peer's cells that it has seen and
//!   no longer stores.
//! - Every other cell keeps its dot and stamp, and merges as usual. The module `disposition` lists the exceptions,
//!   which become orphans.
//!
//! The replica also adopts the peer's fold. A fold has a *record*, a replicated cell that lists the dropped origins,
//! and a *marker*, a dot that stands for those origins in version vectors (`model::fold`).
//!
//! `FullCopy` gathers the peer's cells, and `plan` computes a [`Plan`]. The shard applies the plan in one step, so an
//! interrupted join changes nothing, and a repeated join is idempotent. The exception is a replica that began without
//! data, which merges new cells as they arrive (`EarlyMerge`).
//!
//! A cell is *shared* if both sides store the same version of it. A *reserved* key stores the cluster's own data, such
//! as the roster. A *count* is the cell with the total of one origin's increments of a counter, and each further
//! increment overwrites it.
//!
//! Sources: Almeida, Shoker and Baquero 2018, "Delta State Replicated Data Types"; Gonçalves et al. 2017, "DottedDB".

mod disposition;

use std::collections::{BTreeMap, BTreeSet};

use super::backdate::backdate;
use super::roster::declared_level;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::cell::{CellWrite, Content, Key, Stamped, Write};
use crate::protocol::model::fold::{CausalContext, FOLD_KEY, Fold};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::role;
use crate::protocol::model::stamp::{Dot, Lamport};
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::store::claim::{ExpiryWatermarks, Purgeable, WATERMARKS_KEY};
use crate::protocol::wire::ledger::Ledger;
use disposition::{CellDisposition, KeySides, is_live_count};

/// Which of the peer's cells are merged as soon as they arrive. Only cells of client keys that this replica has not
/// seen qualify. All other cells that it lacks are buffered and then journaled in one step, which doubles their memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum EarlyMerge {
    #[default]
    Nothing,
    /// Only the cells of keys that the store does not have yet. It is used after an earlier copy was interrupted.
    NewKeys,
    All,
}

/// The part of a peer's full copy that has arrived so far.
#[derive(Debug, Default)]
pub(crate) struct FullCopy {
    early_merge: EarlyMerge,
    /// The dots of the received cells that this replica holds too.
    shared_dots: VersionVector,
    /// The shared cells that are live counts. A client may increment such a counter here before the join, which
    /// overwrites the shared version in the store. Without this copy of that version, the plan could not tell that the
    /// peer still has the count, and might conclude that the peer has deleted it.
    shared_counts: Vec<Stamped>,
    /// The received cells that this replica does not hold.
    unshared_cells: BTreeMap<Key, Vec<Stamped>>,
    /// The sequence number and Lamport counter of each origin's latest cell in the copy.
    latest_by_origin: BTreeMap<Origin, (u64, Lamport)>,
}

/// How far this replica's own state can be relied on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trust<'a> {
    /// Whether the replica may have lost cells that its vector lists. A missing cell then does not prove a delete, so
    /// the join keeps the peer's version of it.
    pub(crate) is_damaged: bool,
    /// Whether the replica has only ever run alone, so that no other node had the cells that it has deleted and
    /// collected.
    pub(crate) never_had_peer: bool,
    /// The ledger, if a switch to strong mode has left this replica out. The join then removes no peer's cell merely
    /// because this replica has seen it and lacks it. The other members could learn of such a delete only by joining
    /// this replica's copy, which voters cannot do. `disposition` turns each such delete into a new tombstone or an
    /// orphan instead.
    pub(crate) left_out_ledger: Option<&'a Ledger>,
}

/// The changes that a join makes.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// The dots of the cells to remove, by key.
    pub(crate) removed: Vec<(Key, VersionVector)>,
    /// The cells to merge after the removals: the peer's cells, and new tombstones for some of them.
    pub(crate) to_merge: Vec<Stamped>,
    pub(crate) orphans: Vec<Stamped>,
    /// The dots of this replica's cells of client keys that the peer has not seen, and that stay in the store.
    pub(crate) kept_dots: VersionVector,
    /// The replica's new version vector.
    pub(crate) vector: VersionVector,
    /// The replica's new horizon.
    pub(crate) horizon: VersionVector,
    /// Whether the new vector or horizon lacks dots of the old one. A replay of the journal merges the old and the new,
    /// which would bring those dots back, so the whole state must be journaled again.
    pub(crate) loses_dots: bool,
}

/// A copy cannot be joined now. It lacks the record of the peer's fold, or data that this replica needs from it, such as
/// the base of a mode switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct IncompleteCopy;

/// The peer's side of a join.
pub(crate) struct Peer<'a> {
    pub(crate) node: NodeId,
    pub(crate) copy: FullCopy,
    pub(crate) vector: &'a VersionVector,
    pub(crate) horizon: &'a VersionVector,
}

/// The inputs that all keys of one join have in common.
struct Join<'a> {
    state: &'a Replicated,
    trust: Trust<'a>,
    /// The peer's causal context.
    their_context: CausalContext<'a>,
    copy: &'a FullCopy,
    /// This replica's fold, if the peer has not applied it.
    unshared_fold: Option<&'a Fold>,
    /// Whether the replica continues with its own data and has no peer's copy, so that the cluster's data is unknown.
    has_no_peer: bool,
    /// Whether the peer has collected or folded deletes that this replica has not seen.
    has_unseen_deletes: bool,
    /// The expired keys that the peer has declared purgeable (`lifecycle::expiry`). The peer drops such a key's old
    /// cells as soon as a new write to the key reaches it.
    purgeable: Purgeable,
}

impl Peer<'_> {
    /// Returns the record of the peer's fold, if it has folded.
    pub(crate) fn fold(&self, state: &Replicated) -> Result<Option<Fold>, IncompleteCopy> {
        let record = |marker| self.copy.find_fold(state, marker).ok_or(IncompleteCopy);
        self.vector.marker().map(record).transpose()
    }
}

impl Plan {
    /// Returns the plan for a resync that has nothing to join.
    pub(crate) fn unchanged(state: &Replicated) -> Self {
        Self { vector: state.vector().clone(), horizon: state.horizon().clone(), ..Self::default() }
    }
}

impl FullCopy {
    pub(crate) fn new(early_merge: EarlyMerge) -> Self {
        Self { early_merge, ..Self::default() }
    }

    /// Adds the writes of a chunk, and returns those that the caller must merge at once.
    pub(crate) fn add(&mut self, state: &Replicated, writes: Vec<Write>) -> Vec<Write> {
        let mut to_merge_now = Vec::new();
        for write in writes {
            let (stamp, last) = (write.stamp, write.last_dot());
            let latest = self.latest_by_origin.entry(stamp.origin).or_insert((0, stamp.lamport));
            *latest = (*latest).max((last.seq, stamp.lamport));
            let dots = (write.seq..=last.seq).map(|seq| Dot { seq, ..last });
            let is_new = |(dot, cell): (Dot, &CellWrite)| {
                !cell.key.is_reserved()
                    && !state.causal_context().contains(dot)
                    && (self.early_merge == EarlyMerge::All || !state.store().has_cells(&cell.key))
            };
            if self.early_merge != EarlyMerge::Nothing && dots.clone().zip(&write.cells).all(is_new)
            {
                // A write that is merged at once counts as shared from then on.
                self.shared_dots.insert_all(stamp.origin, write.seq, last.seq);
                to_merge_now.push(write);
                continue;
            }
            for (dot, cell) in dots.zip(write.cells) {
                if stores_version(state, &(stamp, dot, cell.clone())) {
                    self.shared_dots.insert(dot);
                    self.shared_counts.extend(is_live_count(&cell).then_some((stamp, dot, cell)));
                } else {
                    self.unshared_cells
                        .entry(cell.key.clone())
                        .or_default()
                        .push((stamp, dot, cell))
                }
            }
        }
        to_merge_now
    }

    /// Returns the wire level that is in use according to the peer's roster.
    pub(crate) fn level(&self) -> u8 {
        let reserved = self
            .unshared_cells
            .iter()
            .filter(|(key, _)| key.is_reserved())
            .flat_map(|(_, cells)| cells);
        reserved.filter_map(|(.., cell)| declared_level(cell)).max().unwrap_or_default()
    }

    /// Returns the expiry watermarks that `node` has published, in the version that the peer has.
    fn watermarks_of(&self, state: &Replicated, node: NodeId) -> Option<ExpiryWatermarks> {
        let own = state.store().cells_of(WATERMARKS_KEY);
        let shared = own.iter().filter(|(_, dot, _)| self.shared_dots.contains(*dot));
        let mut all = self.unshared_cells.get(WATERMARKS_KEY).into_iter().flatten().chain(shared);
        let (.., cell) = all.find(|(.., cell)| *cell.field == node.to_bytes())?;
        ExpiryWatermarks::decode(cell.content.value()?)
    }

    /// Returns the record of the fold with this marker, from the copy or else from the local store.
    fn find_fold(&self, state: &Replicated, marker: Dot) -> Option<Fold> {
        let decode = |(.., cell): &Stamped| match &cell.content {
            Content::Value(bytes) => Fold::decode(bytes),
            Content::Tombstone => None,
        };
        let mut records =
            self.unshared_cells.get(&Key::from(FOLD_KEY)).into_iter().flatten().filter_map(decode);
        records
            .find(|it| it.parameters.marker == marker)
            .or_else(|| state.store().fold_record(Some(marker)))
    }
}

/// Whether this replica holds exactly this version of a cell.
fn stores_version(state: &Replicated, (stamp, dot, cell): &Stamped) -> bool {
    state.store().cell(*dot).is_some_and(|(own_stamp, own)| {
        (own_stamp, &own.key, &own.field, &own.content)
            == (*stamp, &cell.key, &cell.field, &cell.content)
    })
}

/// Whether this replica, with the context `ours`, has seen every dot in a peer's `horizon` and every dot that the
/// peer's `fold` has dropped. If so, it has missed none of the deletes whose tombstones the peer no longer has.
fn has_seen_collected(
    ours: CausalContext<'_>,
    horizon: &VersionVector,
    fold: Option<&Fold>,
) -> bool {
    let Some(Fold { parameters, .. }) = fold else { return ours.covers(horizon) };
    let mut collected = horizon.clone();
    // The fold's marker is not the dot of a write, so it is checked separately.
    collected.remove_origin(parameters.marker.origin);
    // This replica has seen the folded dots if it has applied the fold, or has the previous fold and the dropped dots.
    ours.covers(&collected)
        && (ours.has_applied(parameters.marker)
            || parameters.previous.is_none_or(|it| ours.has_applied(it))
                && ours.covers(&parameters.dropped))
}

/// Plans a join. Without a `peer`, the replica continues with its own data.
pub(crate) fn plan(
    state: &Replicated,
    trust: Trust<'_>,
    peer: Option<Peer<'_>>,
) -> Result<Plan, IncompleteCopy> {
    let (empty, has_no_peer) = (VersionVector::default(), peer.is_none());
    let peer = peer.unwrap_or(Peer {
        node: NodeId(0),
        copy: FullCopy::default(),
        vector: &empty,
        horizon: &empty,
    });
    let fold = peer.fold(state)?;
    let Peer { node, mut copy, vector, horizon } = peer;
    let their_context = CausalContext { vector, fold: fold.as_ref() };
    let unshared_fold =
        state.fold().filter(|own| !their_context.has_applied(own.parameters.marker));
    let purgeable = copy.watermarks_of(state, node).unwrap_or_default().purgeable;
    // Gather the keys on which the two sides differ, each with the cells that only the peer has. A count that was
    // shared when it arrived may have been overwritten here since. Only the peer has that version now.
    let mut cells = std::mem::take(&mut copy.unshared_cells);
    let is_replaced = |(_, dot, _): &Stamped| state.store().stamp(*dot).is_none();
    for (stamp, dot, count_cell) in copy.shared_counts.drain(..).filter(is_replaced) {
        cells.entry(count_cell.key.clone()).or_default().push((stamp, dot, count_cell));
    }
    // Add the keys with a cell that only this replica has. `folded_dots` returns the dots of the stored origins that a
    // vector lacks, so with an empty vector it includes every stored cell.
    let unshared = state.store().folded_dots(&empty).without(&copy.shared_dots);
    for (_, cell) in state.store().cells_among(&unshared) {
        cells.entry(cell.key).or_default();
    }
    let their_origins: BTreeSet<_> =
        cells.values().flatten().map(|(stamp, ..)| stamp.origin).collect();
    let has_unseen_deletes =
        !has_seen_collected(state.causal_context(), horizon, their_context.fold);
    let join = Join {
        state,
        trust,
        their_context,
        copy: &copy,
        unshared_fold,
        has_no_peer,
        has_unseen_deletes,
        purgeable,
    };
    let mut plan = Plan::default();
    let deleted = cells.into_iter().flat_map(|(key, cells)| join.plan_key(key, cells, &mut plan));
    let tombstones = join.backdated_tombstones(deleted.collect());
    plan.to_merge.extend(tombstones);
    join.plan_vector_and_horizon(their_origins, horizon, &mut plan);
    Ok(plan)
}

impl Join<'_> {
    /// Whether a peer's cell counts as deleted if this replica has seen it and no longer holds it.
    fn trusts_own_deletes(&self) -> bool {
        !self.trust.is_damaged && self.trust.left_out_ledger.is_none()
    }

    /// Creates a tombstone for each of these cells. Its stamp is just above the cell's, so it deletes no later write.
    fn backdated_tombstones(&self, mut deleted: Vec<Stamped>) -> Vec<Stamped> {
        deleted.sort_unstable_by_key(|(_, dot, _)| *dot);
        let tombstone = |(stamp, deleted_dot, mut cell): Stamped| {
            cell.content = Content::Tombstone;
            cell.seen.insert(deleted_dot);
            (stamp, cell)
        };
        backdate(self.state, deleted.into_iter().map(tombstone).collect())
    }

    /// Adds one key to the plan. `cells` are the peer's cells of the key that are not known to be shared. Returns the
    /// peer's cells that need a new tombstone.
    fn plan_key(&self, key: Key, cells: Vec<Stamped>, plan: &mut Plan) -> Vec<Stamped> {
        // This replica may have received some of those cells from other peers since they arrived.
        let (arrived_since, only_theirs): (Vec<_>, Vec<_>) =
            cells.into_iter().partition(|version| stores_version(self.state, version));
        let arrived_since: BTreeSet<_> = arrived_since.into_iter().map(|(_, dot, _)| dot).collect();
        let is_shared = |(_, dot, _): &Stamped| {
            self.copy.shared_dots.contains(*dot) || arrived_since.contains(dot)
        };
        let (shared, only_ours): (Vec<_>, Vec<_>) =
            self.state.store().cells_of(&key).into_iter().partition(is_shared);
        let sides = KeySides::new(self, &key, shared, only_ours, only_theirs);
        let (dispositions, mut removed) = (sides.dispositions(), VersionVector::default());
        // If one of this replica's cells or deletes becomes an orphan or is redundant, the key takes the peer's
        // content. This replica's deletes must then not remove any of the peer's cells.
        let takes_peer_content = dispositions.iter().any(|(_, disposition)| {
            !matches!(
                disposition,
                CellDisposition::Keep | CellDisposition::Remove | CellDisposition::NeedsTombstone
            )
        });
        // Nor do deletes apply to a reserved key if this replica has a fold that the peer lacks. A missing cell may
        // then have been removed by that fold, and not by a delete.
        let applies_deletes = self.trusts_own_deletes()
            && !takes_peer_content
            && (self.unshared_fold.is_none() || !key.is_reserved());
        let cleared_dots = self.plan_their_cells(&sides, applies_deletes, plan);
        let our_dots: BTreeSet<_> = sides.only_ours.iter().map(|(_, dot, _)| *dot).collect();
        let mut needs_tombstone = Vec::new();
        for (version, disposition) in dispositions {
            let (_, dot, _) = version;
            // A cell of ours that is not kept is removed, unless it stays as a tombstone.
            match disposition {
                CellDisposition::Keep if !key.is_reserved() => _ = plan.kept_dots.insert(dot),
                CellDisposition::Keep | CellDisposition::NeedsTombstone => {}
                _ if our_dots.contains(&dot) && !cleared_dots.contains(&dot) => {
                    _ = removed.insert(dot)
                }
                _ => {}
            }
            match disposition {
                CellDisposition::Orphan => plan.orphans.push(version),
                CellDisposition::NeedsTombstone => needs_tombstone.push(version),
                _ => {}
            }
        }
        if !removed.is_empty() {
            plan.removed.push((key, removed));
        }
        needs_tombstone
    }

    /// Plans the cells of a key that only the peer has. With `applies_deletes`, a cell that this replica has deleted is
    /// not merged. Returns the dots of the cells whose value was cleared here, and which stay as tombstones.
    fn plan_their_cells(
        &self,
        sides: &KeySides<'_>,
        applies_deletes: bool,
        plan: &mut Plan,
    ) -> BTreeSet<Dot> {
        let mut cleared_dots = BTreeSet::new();
        for (stamp, dot, cell) in &sides.only_theirs {
            let own = self.state.store().cell(*dot);
            // When a key has expired, an end marker (`store::ends`) clears the values of its cells. Each remains as a
            // tombstone with the same dot and stamp. If the peer still has the value, that value must not come back.
            if applies_deletes
                && own.as_ref().is_some_and(|(own_stamp, own_cell)| {
                    own_stamp == stamp && own_cell.content == Content::Tombstone
                })
            {
                cleared_dots.insert(*dot);
            } else if applies_deletes && sides.has_deleted_increments(*stamp, *dot, cell) {
                // The peer's count has new increments, but also some that this replica has deleted. They cannot be told
                // apart, so an operator has to decide.
                plan.orphans.push((*stamp, *dot, cell.clone()));
            } else if !applies_deletes
                || own.is_some()
                || !self.state.causal_context().contains(*dot)
                || sides.may_be_folded(cell)
            {
                // This replica's deletes do not apply, or it has not deleted the cell. A cell is not deleted if this
                // replica still stores its dot or has never seen it, or if its own fold may have merged it into
                // another.
                plan.to_merge.push((*stamp, *dot, cell.clone()));
            }
        }
        cleared_dots
    }

    /// Computes the new vector and horizon. `their_origins` are the origins of the peer's cells.
    fn plan_vector_and_horizon(
        &self,
        their_origins: BTreeSet<Origin>,
        horizon: &VersionVector,
        plan: &mut Plan,
    ) {
        let Self { state, trust, their_context, unshared_fold, .. } = self;
        let mut ours = self.own_dots(their_origins, plan);
        let mut new_horizon = state.horizon().clone();
        // Normally the replica keeps its horizon. A member that lacks those dots then has to join this replica's copy,
        // and so learns of the deletes whose tombstones were collected here. A left-out replica needs that too, in
        // eventual mode: it creates new tombstones only for this peer's cells, and other members may have other cells.
        //
        // The replica drops its horizon in three cases:
        // - It is damaged, so a cell that it lacks may have been lost and not deleted.
        // - It never had a peer, so no other node has the cells that it deleted.
        // - It was left out, and the members cannot join its copy. That is so in strong mode, and if a strong epoch
        //   began below wire level 24 (`legacy_epoch`, `allows_late_writes`).
        let members_cannot_join = |ledger: &Ledger| {
            ledger.mode() == Mode::Strong
                || !ledger.allows_late_writes()
                || ledger.legacy_epoch().is_some()
        };
        if trust.is_damaged
            || trust.never_had_peer
            || trust.left_out_ledger.is_some_and(members_cannot_join)
        {
            new_horizon = VersionVector::default();
        }
        // The peer's fold replaces this replica's.
        if let Some(marker) = state.vector().marker() {
            ours.remove_origin(marker.origin);
            new_horizon.remove_origin(marker.origin);
        }
        ours.merge(their_context.vector);
        plan.to_merge.iter().for_each(|(_, dot, _)| _ = ours.insert(*dot));
        new_horizon.merge(horizon);
        for vector in [&mut ours, &mut new_horizon] {
            their_context.fold.inspect(|fold| fold.remove_dropped_from(vector));
        }
        plan.loses_dots = trust.is_damaged
            || unshared_fold.is_some()
            || !CausalContext { vector: &new_horizon, ..*their_context }.covers(state.horizon());
        (plan.vector, plan.horizon) = (ours, new_horizon);
    }

    /// Returns the dots that this replica contributes to the new vector. `their_origins` are the origins of the peer's
    /// cells.
    fn own_dots(&self, their_origins: BTreeSet<Origin>, plan: &Plan) -> VersionVector {
        let Self { state, trust, unshared_fold, .. } = self;
        let store = state.store();
        let mut ours = state.vector().clone();
        if trust.is_damaged {
            // The vector may list cells that were lost. Keep only the dots of the cells that stay in the store, and all
            // dots of this node's current origin.
            ours = plan.kept_dots.clone();
            ours.merge(&self.copy.shared_dots);
            let own_last_dot = state.last_dot();
            (1..=own_last_dot.seq).for_each(|seq| _ = ours.insert(Dot { seq, ..own_last_dot }));
            store.reserved_dots().into_iter().for_each(|dot| _ = ours.insert(dot));
        } else if let Some(fold) = unshared_fold {
            // The replica gives up its own fold, which the peer lacks, so the origins that this fold dropped must
            // return to the vector. The fold record has only their hashes. An origin can therefore be restored only if
            // one of the two sides has a cell that names it.
            let stored = store.folded_dots(&VersionVector::default());
            their_origins
                .into_iter()
                .chain(stored.iter().map(|(origin, _)| origin))
                .for_each(|origin| ours.merge(&fold.listed_dots(origin)));
        }
        ours
    }

    /// Whether the peer has certainly seen no version of this local count, so that all its increments are new to the
    /// peer. Returns false if in doubt. The count's *owner* is the origin that made the increments.
    fn is_count_unseen_by_peer(&self, (stamp, dot, cell): &Stamped) -> bool {
        let Some(owner) =
            role::origin_in_field(&cell.key, &cell.field).filter(|_| !self.has_no_peer)
        else {
            return false;
        };
        // Find the owner's last dot that the peer has seen. Ignore dots after this version of the count: a handshake
        // may have brought the peer a later roster entry of the owner, without the writes before it.
        let seen_seq = self
            .their_context
            .last_seq(owner, if dot.origin == owner { dot.seq } else { u64::MAX });
        if seen_seq == 0 || dot.origin != owner {
            return seen_seq == 0;
        }
        // The count is new if its first increment came after the dot `seen_seq`, that is, with a higher Lamport
        // counter. The counter of that dot may be unknown here. But each dot advances the counter by at least one, so
        // any later dot of the owner gives an upper bound. For example, if dot 8 has the counter 20, then dot 5 had at
        // most 17.
        let store = self.state.store();
        let lamport_bound_at_seen = |(seq, lamport): (u64, Lamport)| {
            Some(lamport.0.saturating_sub(seq.checked_sub(seen_seq)?))
        };
        let next_stored = store
            .next_seq(owner, seen_seq)
            .and_then(|seq| Some((seq, store.stamp(Dot { seq, ..*dot })?.lamport)));
        let known_versions = [
            next_stored,
            self.copy.latest_by_origin.get(&owner).copied(),
            Some((dot.seq, stamp.lamport)),
        ];
        // `count_start` is the Lamport counter of the count's first increment.
        let count_start =
            role::first_increment(cell.content.value().unwrap_or_default(), *stamp).lamport.0;
        role::is_first_version(&cell.content)
            || known_versions
                .into_iter()
                .flatten()
                .filter_map(lamport_bound_at_seen)
                .any(|bound| bound < count_start)
    }
}
