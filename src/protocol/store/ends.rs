//! End markers: cells that record that a key has expired, and delete the cells that it had until then.
//!
//! The first write to an expired key includes an end marker, whose field stores the deadline at which the key expired.
//! Suppose that a hash with the field `old` expires. Then node A sets its field `a`, and node B concurrently sets `b`.
//! Each also writes a marker. The result must have `a` and `b`, but not `old`. A deletion of the whole key would not do
//! that: A's deletion would also remove `b`, if `b` had the lower stamp.
//!
//! So each write carries the time up to which its writer knew of the key's expiries (`Seen::expired_until`). A marker
//! *covers* a cell, and so deletes it, only if both of these are true:
//!
//! - The cell's writer did not know of the marker's expiry.
//! - The cell's start stamp is below the marker's stamp. The start stamp is the cell's own stamp, except for a count,
//!   whose start is earlier (`role::count_start`).
//!
//! # Order of arrival
//!
//! The surviving cells must not depend on the order in which cells arrive. So a cell that is dropped must leave
//! something behind that beats every cell which it would have beaten, in case one arrives later:
//!
//! - A marker may be dropped for a marker with a later deadline and a greater stamp, which covers all that it covers.
//! - A marker may be dropped for a string or a whole-key deletion with a greater stamp, which removes all cells with
//!   lower start stamps.
//! - Several nodes can write the same string, hash field, score or shared deadline. The greatest stamp wins, whether or
//!   not its writer knew of the expiry. If a marker covers the winner, the winner is not dropped but becomes a
//!   tombstone. It then still beats a version with a lower stamp that the marker does not cover.
//! - A count, a set add, an origin's deadline or a list element has a single writer, and beats no other writer's value.
//!   So it is simply dropped. A dropped add may have replaced the tombstone of an earlier removal. A replica that
//!   receives that tombstone afterwards may store it, which is harmless, because it hides nothing.
//!
//! # Sending and collecting markers
//!
//! Replicas with the same dots must also have the same cells. Suppose that a marker has turned a value into a tombstone
//! at A, and A sent only the tombstone to B, while C has the original value. B and C would have equal vectors and
//! different fingerprints, which looks like corruption. So as long as the marker exists, A sends it together with the
//! tombstone (`gossip::delta`).
//!
//! A marker is collected like a tombstone, once it is causally stable. Every member has then seen it, so all further
//! writes have greater stamps, and the marker would cover none of them.

use std::ops::Bound;

use super::entry::{Entry, Fields, IncomingCell};
use super::index::KeyId;
use super::version::Cell;
use super::{Indexes, Merged};
use crate::protocol::model::cell::{Content, Field, Key};
use crate::protocol::model::role;
use crate::protocol::model::role::{Role, role_of};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;

/// Whether an end marker with this deadline and stamp covers the cell `old`: the cell's writer did not know of this
/// expiry, and its start stamp is below the marker's stamp.
fn covers((deadline, stamp): (WallTime, Stamp), role: Role, field: &[u8], old: &Cell) -> bool {
    old.last_known_expiry(role, field) < deadline && old.start_stamp(role) < stamp
}

/// Whether a covered cell of this role must remain as a tombstone, because it may have beaten other writers' versions.
pub(super) fn remains_as_tombstone(role: Role, field: &[u8]) -> bool {
    !matches!(role, Role::EndMarker | Role::Count | Role::List)
        && role::owner_of_add(role, field).is_none()
}

impl Fields {
    /// Iterates over the key's end markers, as (deadline, field, cell).
    pub(super) fn end_markers(&self) -> impl Iterator<Item = (WallTime, &[u8], &Cell)> {
        let (from, to) = Role::EndMarker.range();
        let range = || self.cells.range(Bound::Included(&from), Bound::Excluded(&to));
        // `live_count` includes all end markers, although they have no value.
        let cells = (self.live_count(Role::EndMarker) > 0).then(range).unwrap_or_default();
        let markers = cells.filter(|(field, _)| Role::of(field) == Role::EndMarker);
        markers.map(|(field, cell)| (role::end_marker_deadline(field), field, cell))
    }

    /// Turns a cell into a tombstone with the same stamp and dot, and updates the indexes.
    fn turn_into_tombstone(
        &mut self,
        key: &Key,
        key_id: KeyId,
        field: &[u8],
        indexes: &mut Indexes,
    ) {
        let Some(position) = self.cells.position_of(field) else { return };
        let Some(mut cell) = self.cells.at_mut(position).map(|cell| cell.clone()) else { return };
        indexes.remove_cell(key, field, cell.as_cell_ref());
        cell.content = Content::Tombstone;
        indexes.add_cell(key, field, cell.as_cell_ref(), key_id.location(position.cell_index()));
        self.replace(field, position, cell);
    }
}

impl Cell {
    /// Returns the time up to which this version's writer knew of the key's expiries. For an end marker, that is its
    /// own deadline.
    pub(super) fn last_known_expiry(&self, role: Role, field: &[u8]) -> WallTime {
        match role {
            Role::EndMarker => role::end_marker_deadline(field),
            _ => self.seen().expired_until(),
        }
    }
}

impl Entry {
    /// Whether the key has an end marker, which is rare.
    #[inline]
    pub(super) fn has_end_markers(&self) -> bool {
        self.fields.as_ref().is_some_and(|fields| fields.live_count(Role::EndMarker) > 0)
    }

    /// Iterates over the key's end markers.
    pub(super) fn end_marker_cells(&self) -> impl Iterator<Item = &Cell> {
        self.fields.iter().flat_map(|fields| fields.end_markers()).map(|(.., cell)| cell)
    }

    /// Finds an end marker that covers a cell with this `start_stamp`, whose writer knew of expiries up to
    /// `last_known_expiry`.
    pub(super) fn covering_end_marker_mut(
        &mut self,
        last_known_expiry: WallTime,
        start_stamp: Stamp,
    ) -> Option<&mut Cell> {
        let fields = self.fields.as_mut()?;
        let mut markers = fields.end_markers();
        let covering = markers.find(|(deadline, _, cell)| {
            *deadline > last_known_expiry && cell.stamp() > start_stamp
        });
        let field = covering.map(|(_, field, _)| Field::new(field))?;
        drop(markers);
        fields.cells.get_mut(&field)
    }

    /// Returns the dot of an end marker that covers `cell`.
    pub(super) fn covering_end_marker(&self, field: &[u8], cell: &Cell) -> Option<Dot> {
        let role = Role::of(field);
        let mut markers = self.fields.iter().flat_map(|fields| fields.end_markers());
        let covering = markers
            .find(|(deadline, _, marker)| covers((*deadline, marker.stamp()), role, field, cell));
        covering.map(|(.., marker)| marker.dot())
    }

    /// Whether `covering_end_marker_mut` would find a marker among those whose dots `is_eligible` accepts.
    pub(super) fn has_covering_end_marker(
        &self,
        last_known_expiry: WallTime,
        start_stamp: Stamp,
        is_eligible: impl Fn(Dot) -> bool,
    ) -> bool {
        let mut markers = self.fields.iter().flat_map(|fields| fields.end_markers());
        markers.any(|(deadline, _, cell)| {
            deadline > last_known_expiry && cell.stamp() > start_stamp && is_eligible(cell.dot())
        })
    }

    /// Merges an end marker. The caller has checked that neither the whole-key cell nor another marker beats it.
    ///
    /// Another node may have written a marker for the same deadline, which has the same field. If the new marker wins
    /// over that one, it drops the cells that it covers, or turns them into tombstones.
    pub(super) fn merge_end_marker(
        &mut self,
        field: &Field,
        mut incoming: IncomingCell<'_>,
    ) -> Merged {
        let marker = (role::end_marker_deadline(field), incoming.new.stamp());
        // A marker has no value. No correct peer sends one, so drop any that is there.
        incoming.new.content = Content::Tombstone;
        let fields = self.fields.get_or_insert_default();
        if let Some(stored) = fields.cells.get_mut(field)
            && let Some(result) = stored.merge_if_stored_wins(
                &incoming.new,
                Role::EndMarker,
                field,
                &incoming.indexes.causality,
            )
        {
            return result;
        }
        // The marker has won. Drop the fields that it covers and its own earlier version, and note the covered fields
        // that must remain as tombstones.
        let mut to_tombstone = Vec::new();
        // In strong mode, keys expire by the log's clock, on which the voters have agreed.
        let is_early = incoming.indexes.losses.is_early(marker.0)
            && !marker.1.epoch.is_strong()
            && !incoming.indexes.causality.wrote(incoming.new.dot());
        fields.remove_where(|old_field, old| {
            let role = role_of(incoming.key, old_field);
            let covered = covers(marker, role, old_field, old);
            if covered && is_early {
                incoming.indexes.losses.capture_ended(
                    incoming.key,
                    (field, &incoming.new),
                    (old_field, old),
                );
            }
            if covered && remains_as_tombstone(role, old_field) {
                if old.is_live() {
                    // Record a conflict if the marker's writer had not seen this value.
                    incoming.capture_if_concurrent(old_field, old);
                    to_tombstone.push(Field::new(old_field));
                }
                return false;
            }
            let is_dropped = covered || old_field == &**field;
            if is_dropped {
                incoming.supersede(old_field, old);
                // If `old` is a concurrent marker for the same expiry, `supersede` has just listed it as the loser of a
                // conflict. The two markers mean the same, so take it off that list.
                incoming.conflicts.pop_if(|loser| old_field == &**field && loser.dot == old.dot());
            }
            is_dropped
        });
        fields.compact(&mut incoming.indexes.dot_index);
        for covered_field in to_tombstone {
            fields.turn_into_tombstone(
                incoming.key,
                incoming.key_id,
                &covered_field,
                incoming.indexes,
            );
        }
        // A covered string becomes a tombstone too.
        let whole_key = Field::whole_key();
        if let Some(whole) = &mut self.whole_key_cell
            && whole.is_live()
            && covers(marker, Role::Other, &whole_key, whole)
        {
            if is_early {
                incoming.indexes.losses.capture_ended(
                    incoming.key,
                    (field, &incoming.new),
                    (&whole_key, whole),
                );
            }
            incoming.capture_if_concurrent(&whole_key, whole);
            incoming.indexes.remove_cell(incoming.key, &whole_key, whole.as_cell_ref());
            whole.content = Content::Tombstone;
            incoming.indexes.add_cell(
                incoming.key,
                &whole_key,
                whole.as_cell_ref(),
                incoming.key_id.location(0),
            );
        }
        // Store the marker itself.
        incoming.indexes.add_cell(
            incoming.key,
            field,
            incoming.new.as_cell_ref(),
            incoming.key_id.location(fields.cells.next_cell_index()),
        );
        if fields.insert(field.clone(), incoming.new, &incoming.indexes.hasher) {
            fields.update_dot_index(&mut incoming.indexes.dot_index);
        }
        Merged::Won { lost: incoming.conflicts }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::cell::{CellWrite, Seen};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::role::ListPosition;
    use crate::protocol::model::stamp::{Epoch, Lamport};
    use crate::protocol::store::Store;
    use crate::protocol::store::tests::{recomputed_fingerprint, store_from};

    /// One generated cell: its origin, its kind, one of two names, whether it has a value, the jump of its Lamport
    /// counter, and the time up to which its writer knows of expiries.
    ///
    /// The kinds are: 0 and 1 an end marker, 2 the whole-key cell, 3 the shared deadline, 4 a count, 5 a set member, 6 a list
    /// element, 7 an origin's deadline, and above that a hash field.
    type CellSpec = (u8, u8, u8, bool, u64, u64);

    /// Builds the writes of three origins. An origin never forgets an expiry that it knew of. A removal of an add targets
    /// another origin's add, which the remover has seen.
    fn history(specs: &[CellSpec]) -> Vec<(Stamp, u64, CellWrite)> {
        // Each origin's last sequence number, Lamport counter and known expiry.
        let mut last = BTreeMap::<Origin, (u64, u64, u64)>::new();
        let specs = specs.iter().map(|(origin, kind, name, is_live, jump, known)| {
            let origin = Origin(u64::from(*origin));
            let owner = Origin((origin.0 + 1) % 3);
            let (owner_seq, owner_lamport, owner_expiry) =
                last.get(&owner).copied().unwrap_or_default();
            let (seq, lamport, known_expiry) = last.entry(origin).or_default();
            (*seq, *lamport, *known_expiry) =
                (*seq + 1, *lamport + 1 + jump, (*known_expiry).max(*known));
            let field = match kind {
                0 | 1 => role::end_marker_field(WallTime((*known_expiry).max(1))),
                2 => Field::whole_key(),
                3 => role::shared_deadline_field(),
                7 => role::deadline_field(if *is_live { origin } else { owner }),
                4 => role::count_field(origin),
                5 => role::set_field(&[*name], if *is_live { origin } else { owner }),
                6 => {
                    let position = ListPosition { number: *seq as i64, origin, index: 0 };
                    role::list_field(position)
                }
                _ => role::hash_field(&[*name]),
            };
            let mut seen = Seen::default();
            if matches!(kind, 5 | 7) && !is_live && owner_seq > 0 {
                seen.insert(Dot { origin: owner, seq: owner_seq });
                (*lamport, *known_expiry) =
                    ((*lamport).max(owner_lamport + 1), (*known_expiry).max(owner_expiry));
            }
            seen.insert_expired_until(WallTime(*known_expiry));
            let content = match kind {
                0 | 1 => Content::Tombstone,
                4 => role::count_value(1, None),
                5 if !is_live => Content::Tombstone,
                5 | 6 => Content::from(&b""[..]),
                _ if *is_live => Content::from(&[9; 8][..]),
                _ => Content::Tombstone,
            };
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(*lamport), origin };
            (stamp, *seq, CellWrite { key: Key::from("k"), field, content, seen })
        });
        specs.collect()
    }

    /// Returns the stored cells except the removals of adds, each with its stamp, its dot and whether it is live.
    fn surviving_cells(store: &Store) -> BTreeMap<Field, (Stamp, Dot, bool)> {
        let cells = store.dump().into_iter().map(|((_, field), (stamp, dot, content))| {
            (field, (stamp, dot, content.value().is_some()))
        });
        let is_removal = |field: &Field, is_live: bool| {
            role::owner_of_add(Role::of(field), field).is_some() && !is_live
        };
        cells.filter(|(field, (.., is_live))| !is_removal(field, *is_live)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 4_000, ..ProptestConfig::default() })]

        /// Every merge order leaves the same cells, and the indexes and totals match them.
        #[test]
        #[ignore = "needs the optimised build of tests/full"]
        fn end_markers_merge_the_same_in_any_order(
            specs in proptest::collection::vec(
                (0..3u8, 0..10u8, 0..2u8, any::<bool>(), 0..6u64, 0..4u64), 1..14),
            order in any::<u64>(),
        ) {
            let history = history(&specs);
            let mut other = history.clone();
            fastrand::Rng::with_seed(order).shuffle(&mut other);
            let stores = [history, other].each_ref().map(store_from);
            let [one, other] = &stores;
            prop_assert_eq!(surviving_cells(one), surviving_cells(other));
            for mut store in stores {
                let live: Vec<_> = surviving_cells(&store).into_iter().filter(|(_, (.., is_live))| *is_live).collect();
                let has_value = live.iter().any(|(field, _)| Role::of(field) != Role::Deadline);
                prop_assert_eq!(store.keys_live(), usize::from(has_value));
                prop_assert_eq!(store.fingerprint(), recomputed_fingerprint(&store));
                prop_assert_eq!(store.cells(), store.dump().len());
                prop_assert_eq!(store.tombstones() + live.len(), store.cells());
                store.collect_everything();
                prop_assert_eq!((store.cells(), store.tombstones()), (live.len(), 0));
                let bytes = |(_, field): &(Key, Field), content: &Content| {
                    1 + field.as_bytes().len() + content.value().map_or(0, <[u8]>::len)
                };
                let left = store.dump();
                let bytes = left.iter().map(|(name, (.., content))| bytes(name, content));
                prop_assert_eq!(store.bytes(), bytes.sum::<usize>());
            }
        }
    }
}
