//! A differential test: a key stored as a packed record must merge and read exactly as an unpacked key does.
//!
//! Two stores get the same random cells. One packs the key and merges in place where it can, and the other never does.
//! After each step, everything that can be observed must be equal.

use fastrand::Rng;

use super::partition::Stored;
use super::*;
use crate::protocol::model::role::{self, ListPosition};
use crate::protocol::model::stamp::{Epoch, Lamport};

const KINDS: [Kind; 6] = [Kind::Text, Kind::Hash, Kind::Set, Kind::List, Kind::Sorted, Kind::Other];
/// The names of fields and members. The last is long enough to need two bytes for its length.
const NAMES: [&[u8]; 5] = [b"", b"b", b"ab", b"c", &[b'a'; 130]];

/// Draws a field, usually one for a value of `kind` with one of the first `names` names. Sometimes it is the whole-key
/// field, the deadline, the marker of an expiry, or a hash field that makes a second type.
fn random_field(rng: &mut Rng, kind: Kind, names: usize) -> Field {
    let (name, origin) = (NAMES[rng.usize(..names)], Origin(rng.u64(1..3)));
    match (rng.u8(..40), kind) {
        (0..3, _) => Field::whole_key(),
        (3, _) => role::shared_deadline_field(),
        (4..6, _) => role::deadline_field(origin),
        (6, _) => role::end_marker_field(WallTime(rng.u64(..3))),
        (7, _) => role::hash_field(name),
        (_, Kind::Text) if names < 3 => Field::whole_key(),
        (_, Kind::Text) => role::count_field(origin),
        (_, Kind::Hash) => role::hash_field(name),
        (_, Kind::Set) => role::set_field(name, origin),
        (_, Kind::List) => role::list_field(ListPosition {
            number: name.len() as i64 - 1,
            origin,
            index: rng.u32(255..257),
        }),
        (_, Kind::Sorted) => role::sorted_field(name),
        (_, Kind::Other) => Field::new(&[b"x", name].concat()),
    }
}

/// Draws a tombstone, a counter's cell, a score, or bytes of a length around the limits of the packed form.
fn random_content(rng: &mut Rng, stamp: Stamp) -> Content {
    let earlier = Stamp { lamport: Lamport(stamp.lamport.0 - rng.u64(..9)), ..stamp };
    match rng.u8(..10) {
        0..2 => Content::Tombstone,
        2..4 => role::count_value(rng.i64(-5..5), Some(earlier)),
        4..6 => vec![rng.u8(..); rng.choice([0, 1, 127, 128, 400, 900]).unwrap()].into(),
        _ => Content::from(&role::score_value(rng.i8(-1..3).into())[..]),
    }
}

/// Collects everything that commands can read from the key.
fn read_results(visible: VisibleKey<'_>, field: &Field) -> impl PartialEq + fmt::Debug + use<> {
    let to_owned = |(name, value): (&[u8], &[u8])| (name.to_vec(), value.to_vec());
    let read_in_order = |(kind, by): (Kind, Order)| {
        let members = visible.ordered(kind, by)?;
        let counts_before = match by {
            Order::Score => {
                [ScoreEdge::First, ScoreEdge::At(b"b"), ScoreEdge::After(b"b"), ScoreEdge::Last]
                    .map(|edge| members.count_before_score(1.0, edge))
            }
            _ => [0, 1, 2, 3].map(|index| members.count_before_hash(kind, scan_hash(NAMES[index]))),
        };
        let parts =
            [0..9, 1..3, 2..2].map(|range| Vec::from_iter(members.part(range).map(to_owned)));
        Some((counts_before, parts))
    };
    let ordered =
        [(Kind::Hash, Order::Hash), (Kind::Set, Order::Hash), (Kind::Sorted, Order::Score)]
            .map(read_in_order);
    let mut cells =
        Vec::from_iter(visible.cells().map(|(field, value, stamp)| (field, value.to_vec(), stamp)));
    cells.sort();
    let list = [
        visible.list_elements().nth(1),
        visible.list_elements().nth_back(1),
        visible.list_elements().next_back(),
    ];
    // The results are nested because tuples of more than 12 items cannot be compared.
    (
        (
            visible.kind(),
            visible.deadline(),
            visible.end_marker_time(),
            visible.watch_hash(),
            visible.portable_memory_usage(),
        ),
        (
            visible.text().map(Vec::from),
            visible.count_of_origin(Origin(1)),
            visible.dot(field),
            visible.set_size(),
        ),
        KINDS.map(|kind| (visible.live_count(kind), visible.has_other_type_than(kind))),
        NAMES.map(|name| Vec::from_iter(visible.add_dots(&role::set_prefix(name)))),
        Vec::from_iter(visible.stream_range(b"xab", b"xb").rev().map(to_owned)),
        list.map(|element| element.map(|(position, value)| (position, value.to_vec()))),
        (ordered, cells, visible.cells_for_copy(Origin(9))),
    )
}

/// Collects the store's cells, indexes, totals and read results for comparison.
fn observable_state(
    store: &Store,
    key: &Key,
    field: &Field,
) -> impl PartialEq + fmt::Debug + use<> {
    let by_dot = |dot| (dot, (store.cell(dot), store.covering_end_marker(dot)));
    let splits_keys = false;
    let (exported, _) = store.export_cells(&Cursor::default(), usize::MAX, splits_keys);
    (
        exported,
        BTreeMap::from_iter(store.dots_of_key(key).into_iter().map(by_dot)),
        BTreeSet::from_iter(store.displaced().iter().copied()),
        (
            store.fingerprint(),
            store.clients_fingerprint_at(WallTime(1 << 63)),
            store.greatest_client_stamp(),
        ),
        (
            store.cells(),
            store.bytes(),
            store.tombstones(),
            store.keys_live(),
            store.first_deadline(),
        ),
        (
            store.indexes.foldable_keys.clone(),
            store.indexes.content_bytes,
            store.seen(key, field, Origin(1)),
        ),
        store.reader().read_key(key, WallTime(1), |visible| read_results(visible, field)),
    )
}

/// Sorts the losers of a merge, whose order depends on the key's form.
fn with_sorted_losers(mut merged: Merged) -> Merged {
    if let Merged::Won { lost } = &mut merged {
        lost.sort_by_key(|it| it.dot);
    }
    merged
}

const SEEDS: u64 = 240;
const STEPS: u64 = 40;

#[test]
fn a_packed_key_merges_and_reads_as_one_that_is_never_packed() {
    let (key, mut packed_steps) = (Key::from("k"), 0);
    for seed in 0..SEEDS {
        let rng = &mut Rng::with_seed(seed);
        let (kind, names) = (KINDS[seed as usize % 6], rng.usize(1..=NAMES.len()));
        // Large bases exercise the encodings of long counters and sequence numbers.
        let (origins, base) = (rng.u64(1..4), rng.choice([10, 1 << 32, u64::MAX / 2]).unwrap());
        let [mut packed, mut unpacked] = [(); 2].map(|()| Store::new(1));
        [&mut packed, &mut unpacked].into_iter().for_each(|it| it.set_own_origin(Origin(1)));
        for step in 0..STEPS {
            let (origin, seq) = (Origin(rng.u64(1..=origins)), base + step * 37);
            let lamport = Lamport(base + step + rng.u64(..3));
            // A second epoch begins around step 30.
            let stamp = Stamp { epoch: Epoch((step + rng.u64(..3)) as u32 / 30), lamport, origin };
            let (field, content) = (random_field(rng, kind, names), random_content(rng, stamp));
            let seen = if rng.bool() { packed.seen(&key, &field, origin) } else { Seen::default() };
            // Sometimes the cell comes from a snapshot, which lists a version that the cell had beaten.
            let absorbed_dots = Seen::from_entries(Vec::from_iter(
                (rng.u8(..9) == 0).then_some(Dot { origin: Origin(7), seq }),
            ))
            .unwrap();

            let cell = CellWrite {
                key: key.clone(),
                field: field.clone(),
                content: content.clone(),
                seen: seen.clone(),
            };
            // Before the merge, both stores must agree on a staged copy of the write, and on what would beat it.
            let [one, other] = [&packed, &unpacked].map(|store| {
                let mut draft = store.reader().draft_of(&key);
                draft.stage(field.clone(), content.clone(), origin);
                let staged = draft.read_key(WallTime(1), |visible| read_results(visible, &field));
                (
                    staged,
                    store.would_lose(stamp, seq, &cell),
                    store.covering_tombstones(stamp, seq, &cell),
                )
            });
            assert_eq!(one, other, "seed {seed}, step {step}");

            let new = || {
                (
                    NewCell { stamp, seq, content: content.clone(), seen: seen.clone() },
                    &absorbed_dots,
                )
            };
            // A key stays unpacked as long as no cell is the last of its write.
            let (is_last, in_place) = (rng.u8(..4) > 0, true);
            let packed_result =
                packed.merge_with_beaten_dots(&key, &field, new(), is_last, in_place);
            let (is_last, in_place) = (false, false);
            let unpacked_result =
                unpacked.merge_with_beaten_dots(&key, &field, new(), is_last, in_place);
            assert_eq!(
                with_sorted_losers(packed_result),
                with_sorted_losers(unpacked_result),
                "seed {seed}, step {step}"
            );
            assert_eq!(
                observable_state(&packed, &key, &field),
                observable_state(&unpacked, &key, &field),
                "seed {seed}, step {step}"
            );
            let entry = packed.map.get(&key).unwrap();
            packed_steps += usize::from(matches!(entry.stored(), Stored::Packed(..)));
            assert_eq!(
                packed.memory_bytes(),
                footprint::key_bytes(&entry.view()) + packed.tombstone_bytes()
            );
            drop(entry);
            if let Some(dot) = packed.indexes.tombstones.first().copied().filter(|_| rng.bool()) {
                assert_eq!(packed.collect_tombstone(dot), unpacked.collect_tombstone(dot));
            }
        }
    }
    // The test shows little unless the key was packed in a good part of the steps.
    assert!(packed_steps as u64 > SEEDS * STEPS / 3, "{packed_steps}");
}
