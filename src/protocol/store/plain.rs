//! The most common merges: a small string that is a new key, and a value that replaces its own writer's.
//!
//! The result is that of the general merge in `entry`. Restarts and full syncs consist mostly of this.

use super::record::Plain;
use super::{Entry, NewCell, Store, footprint, hash_name, hash_version};
use crate::protocol::model::cell::Key;
use crate::protocol::model::database::Database;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::Dot;

impl Store {
    /// Returns false, and changes nothing, if the general merge is needed.
    #[inline]
    pub(super) fn merge_plain(&mut self, key: &Key, new: Plain<'_>) -> bool {
        if key.is_reserved() || self.is_flushing() {
            return false;
        }
        let Self { map, slots, books, reader, .. } = self;
        let name = hash_name(key, &[]);
        let hash = |it: Plain<'_>| hash_version(name, it.stamp, it.seq, it.value);
        map.put_plain(slots, key, new, |old, head| {
            match old {
                None => {
                    books.keys_live[Database::of(key).index()] += 1;
                    books.cells += 1;
                    books.bytes += key.len();
                }
                Some(old)
                    if old.stamp.origin == new.stamp.origin
                        && old.stamp < new.stamp
                        && old.seq < new.seq =>
                {
                    books.fingerprint.remove(hash(old));
                    books.index.remove(old.dot());
                    books.displaced.push(old.dot());
                    books.bytes -= old.value.len();
                    books.content_bytes -= old.value.len();
                }
                Some(_) => return false,
            }
            books.fingerprint.add(hash(new));
            books.index.insert(new.dot(), head.slot.home(0));
            books.bytes += new.value.len();
            books.content_bytes += new.value.len();
            books.newest = books.newest.max(Some(new.stamp));
            books.free_garbage(1);
            reader.usage.advance(|| &head.last_use);
            true
        })
    }

    /// Merges the next value of a count, or of a cell of a large key, that only one origin has written. The key keeps its
    /// layout and its counts. Hands the cell back if the general merge is needed.
    #[inline]
    pub(super) fn merge_next(
        &mut self,
        key: &Key,
        field: &[u8],
        new: NewCell,
    ) -> Result<(), NewCell> {
        let (of_role, is_flushing) = (role::role_of(key, field), self.is_flushing());
        let is_value = matches!(of_role, Role::Count | Role::Hash | Role::Set | Role::Sorted);
        let Some(value) = new.content.value().filter(|_| is_value && !is_flushing) else {
            return Err(new);
        };
        let Self { map, books, reader, .. } = self;
        let Some(mut kept) = map.unpacked_mut(key) else { return Err(new) };
        let (Entry { slot, whole, fields: Some(fields), .. }, last_use) = &mut *kept else {
            return Err(new);
        };
        let is_steady = (of_role == Role::Count || footprint::is_large(fields))
            && fields.live(Role::Deadline) + fields.live(Role::End) == 0
            && !(books.may_have_rival(new.stamp) && fields.is_new_type(of_role))
            && whole
                .as_ref()
                .is_none_or(|it| it.stamp() <= role::floor(of_role, new.stamp, &new.content));
        let found = is_steady.then(|| fields.cells.place(field)).flatten();
        let Some((at, old, old_value)) = found.and_then(|at| {
            let (_, old) = fields.cells.placed_at(at.place())?;
            Some((at, old, old.content.value().filter(|_| old.is_followed_by(&new))?))
        }) else {
            return Err(new);
        };
        let name = hash_name(key, field);
        let change = hash_version(name, new.stamp, new.seq, value).wrapping_sub(hash_version(
            name,
            old.stamp(),
            old.dot().seq,
            old_value,
        ));
        books.fingerprint.add(change);
        books.bytes = books.bytes + value.len() - old_value.len();
        books.content_bytes = books.content_bytes + value.len() - old_value.len();
        books.newest = books.newest.max(Some(new.stamp));
        books.displaced.push(old.dot());
        books.index.remove(old.dot());
        books.index.insert(Dot { seq: new.seq, ..old.dot() }, slot.home(at.place()));
        books.free_garbage(1);
        reader.usage.advance(|| last_use);
        let next = old.followed_by(new);
        if let Some((old, next)) = fields.cells.replace(at, next).zip(fields.cells.at_mut(at)) {
            next.move_into(old.content);
        }
        fields.sum.add(change);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::cell::{Content, Field, Seen};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};

    proptest! {
        #[test]
        #[ignore = "needs the optimised build of tests/run"]
        fn next_values_merge_as_in_general(
            is_large: bool,
            writes in proptest::collection::vec((0..24usize, 0..8u64, 0..6u64, 0..12u8), 1..60),
        ) {
            let names = [Field::whole_key(), role::deadline_field(), role::end_field(crate::protocol::model::time::WallTime(5))];
            let values = [role::count_field(Origin(1)), role::hash_field(b"a"), role::set_field(b"a", Origin(1)), role::sorted_field(b"a")];
            let filling = (0..if is_large { 70 } else { 0 }).map(|it| (role::hash_field(&[it]), 0, 0, 5));
            let name = |at: usize| names.get(at).unwrap_or(&values[at % 4]).clone();
            let writes = filling.chain(writes.into_iter().map(|it| (name(it.0), it.1, it.2, it.3)));
            let (mut short, mut general, key) = (Store::new(1), Store::new(1), Key::from("k"));
            for (seq, (field, origin, ahead, kind)) in (1..).zip(writes) {
                let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(seq + ahead), origin: Origin(1 + origin / 7) };
                let content = match kind {
                    0 => Content::Tombstone,
                    _ if field == names[2] => Content::Tombstone,
                    _ => role::count_value(seq as i64, (kind < 4).then_some(Stamp { lamport: Lamport(seq / 2), ..stamp })),
                };
                let seen = Seen::of(Vec::from_iter((kind == 4).then_some(Dot { origin: Origin(3), seq }))).unwrap();
                let new = || NewCell { stamp, seq, content: content.clone(), seen: seen.clone() };
                prop_assert_eq!(short.merge_cell(&key, &field, new(), true), general.merge_unpacked(&key, &field, new(), true));
            }
            let summary = |it: &Store| (
                (it.kept(&Default::default(), usize::MAX, false).0, it.displaced().to_vec()),
                (it.fingerprint(), it.bytes(), it.memory_bytes(), it.newest()),
                it.map.get(&key).unwrap().fields.as_ref().map(|it| (it.sum, it.cells.version())),
                Vec::from_iter((1..130).map(|seq| it.cell(Dot { origin: Origin(1), seq }))),
            );
            prop_assert_eq!(summary(&short), summary(&general));
        }

        #[test]
        fn it_does_what_the_general_merge_does(
            writes in proptest::collection::vec((0..3u8, 1..3u64, 1..40u64, proptest::option::weighted(0.9, 0..20usize)), 1..40),
        ) {
            let (mut short, mut general) = (Store::new(1), Store::new(1));
            for (seq, (key, origin, lamport, length)) in (1..).zip(writes) {
                let (key, field) = (Key::from(&[key][..]), Field::whole_key());
                let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(lamport), origin: Origin(origin) };
                let content = length.map_or(Content::Tombstone, |length| Content::from(vec![seq as u8; length]));
                let new = || NewCell { stamp, seq, content: content.clone(), seen: Seen::default() };
                prop_assert_eq!(
                    short.merge_cell(&key, &field, new(), true),
                    general.merge_unpacked(&key, &field, new(), true)
                );
            }
            let books = |it: &Store| {
                let dots = [1, 2].map(|origin| (1..40).map(|seq| it.next_seq(Origin(origin), seq)).collect::<Vec<_>>());
                (it.fingerprint(), it.memory_bytes(), it.keys_live(), it.displaced().to_vec(), it.books.newest, dots)
            };
            prop_assert_eq!(books(&short), books(&general));
            prop_assert_eq!(short.kept(&<_>::default(), usize::MAX, false).0, general.kept(&<_>::default(), usize::MAX, false).0);
        }
    }
}
