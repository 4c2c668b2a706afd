//! The most common merge, without unpacking: a small string that is a new key, or replaces its own writer's.
//!
//! The result is that of the general merge in `entry`. Restarts and full syncs consist mostly of this.

use super::record::Plain;
use super::{Store, hash_version};
use crate::protocol::model::cell::Key;
use crate::protocol::model::database::Database;

impl Store {
    /// Returns false, and changes nothing, if the general merge is needed.
    #[inline]
    pub(super) fn merge_plain(&mut self, key: &Key, new: Plain<'_>) -> bool {
        if key.is_reserved() || self.is_flushing() {
            return false;
        }
        let Self { map, slots, books, reader, .. } = self;
        let hash = |it: Plain<'_>| hash_version(key, &[], it.stamp, it.seq, it.value);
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
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::cell::{Content, Field, Seen};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};
    use crate::protocol::store::NewCell;

    proptest! {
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
