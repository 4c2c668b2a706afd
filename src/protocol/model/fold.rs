//! The record of a fold, and its marker in version vectors. `lifecycle::folding` has the protocol.
//!
//! Every start of a node adds an origin to all version vectors. A fold drops the origins that no member writes under
//! any more, and puts one *marker* in their place: a dot of a reserved origin. The marker's sequence number is the
//! fold's *floor*. No cell that the members had from a dropped origin has a Lamport counter above the floor.
//!
//! The vectors then no longer say which dots of those origins the cluster had. But a join or a restore must know that
//! exactly, to tell a cell that the cluster has deleted from one that it has never seen. So the *fold record*, a
//! replicated cell, lists every origin that was ever dropped, with the dots that the members had of it. It names each
//! origin by a short hash, its *tag*. A vector and its fold record together are a replica's [`CausalContext`].
//!
//! A returning member may bring a dot that the record does not list. Suppose that the record lists the dots 1 to 3 of
//! the dropped origin X, and the member has made write 4 under X while it was offline. X then returns to the vectors
//! with the dots 1 to 4, and stays there until the next fold.

use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::id::Origin;
use super::packed::{Packer, Unpacker};
use super::stamp::{Dot, Epoch, Lamport, Stamp};
use super::version::{Intervals, VersionVector};
use crate::msgpack;

/// The reserved key under which fold records are stored.
pub(crate) const FOLD_KEY: &[u8] = b"\0quorumor/fold";

/// The origins reserved for markers. One node start in 4 billion draws such an origin by chance.
pub(super) const MARKERS: std::ops::RangeInclusive<Origin> =
    Origin(0xffff_fffe_0000_0000)..=Origin(0xffff_fffe_ffff_ffff);

/// A hash of a dropped origin. After 100,000 node starts, one unrelated origin in 11 million is mistaken for a dropped
/// one.
type Tag = [u8; TAG_BYTES];
const TAG_BYTES: usize = 5;

fn tag_of(origin: Origin) -> Tag {
    let [a, b, c, d, e, ..] = XxHash3_64::oneshot(&origin.0.to_le_bytes()).to_le_bytes();
    [a, b, c, d, e]
}

/// Returns the marker of a fold with this floor. `random` picks the marker's origin among `MARKERS`.
pub(crate) fn marker(floor: Lamport, random: u32) -> Dot {
    Dot { origin: Origin(MARKERS.start().0 | u64::from(random)), seq: floor.0 }
}

/// The parameters of one fold.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct FoldParameters {
    pub(crate) marker: Dot,
    /// The marker of the previous fold, which this fold's marker replaces.
    pub(crate) previous: Option<Dot>,
    /// Counts the cluster's folds, from 1.
    pub(crate) number: u64,
    /// The epoch in which the fold was made.
    pub(crate) epoch: Epoch,
    /// The dots that all members have of the origins that stay in the vectors.
    pub(crate) cut: VersionVector,
    /// The dots that all members have of the origins that this fold drops.
    pub(crate) dropped: VersionVector,
    /// The sorted dots of the roster entries and expiry watermarks (`lifecycle::expiry`) that survive the fold. They
    /// belong to the members that stay in the roster.
    pub(crate) kept: Vec<Dot>,
    /// The cluster's wire level, or `None` below level 24. It matters for the sums into which the fold merges counts:
    /// only from level 24 does a sum record the stamp of its latest increment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) level: Option<u8>,
}

/// A decoded fold record. Its bytes are:
/// 1. the parameters and the number of tags, in MessagePack;
/// 2. the sorted tags of all origins and markers ever dropped;
/// 3. for each tag, the origin's dots, in LEB128. The dots 1 to n, without a gap, are encoded as the even number 2n.
///    Any other set of k ranges is encoded as the odd number 2k + 1, followed by both ends of each range.
#[derive(Clone, Debug)]
pub(crate) struct Fold {
    pub(crate) parameters: FoldParameters,
    /// The value of the record's cell.
    bytes: Arc<[u8]>,
    /// The position of the tags within `bytes`.
    tags: std::ops::Range<usize>,
    /// The offset in `bytes` of each tag's dots, followed by the end of the last tag's dots. Computed on first use.
    dot_offsets: OnceLock<Vec<usize>>,
}

/// Encodes the dots of one origin, in the format that is described at `Fold`.
fn encode_dots(dots: &Intervals) -> Vec<u8> {
    let mut bytes = Packer::default();
    match dots.ranges() {
        [] | [(1, ..=DENSE_MAX)] => bytes.number(2 * dots.last()),
        ranges => {
            bytes.number(2 * ranges.len() as u64 + 1);
            ranges
                .iter()
                .flat_map(|(first, last)| [first, last])
                .for_each(|end| bytes.number(*end));
        }
    }
    bytes.0
}

/// The highest n for which the dots 1 to n can be encoded as 2n without overflow.
const DENSE_MAX: u64 = u64::MAX / 2;

/// Decodes the dots of one origin, and calls `on_range` with the first and last sequence number of each range. Returns
/// `None` if the input ends early.
fn read_dots(rest: &mut Unpacker<'_>, mut on_range: impl FnMut(u64, u64)) -> Option<()> {
    let number = rest.number()?;
    if number.is_multiple_of(2) {
        on_range(1, number / 2);
        return Some(());
    }
    (0..number / 2).try_for_each(|_| {
        on_range(rest.number()?, rest.number()?);
        Some(())
    })
}

/// All dots that a replica has seen.
#[derive(Clone, Copy)]
pub(crate) struct CausalContext<'a> {
    pub(crate) vector: &'a VersionVector,
    /// The fold whose marker is in the vector.
    pub(crate) fold: Option<&'a Fold>,
}

impl CausalContext<'_> {
    /// Whether `dot` is in the vector or is listed in the fold record.
    pub(crate) fn contains(self, dot: Dot) -> bool {
        self.vector.contains(dot) || self.fold.is_some_and(|it| it.lists(dot))
    }

    /// Whether the fold with this marker is the replica's current fold or an earlier one.
    pub(crate) fn has_applied(self, marker: Dot) -> bool {
        self.vector.contains(marker) || self.fold.is_some_and(|it| it.drops(marker.origin))
    }

    /// Whether the context contains all of `dots`. The marker of an earlier fold counts as contained.
    pub(crate) fn covers(self, dots: &VersionVector) -> bool {
        let mut missing = dots.without(self.vector);
        self.fold.inspect(|it| it.remove_dropped_from(&mut missing));
        missing.is_empty()
    }

    /// Returns the highest sequence number of `origin` in the context that is at most `seq_max`, or 0 if there is none.
    pub(crate) fn last_seq(self, origin: Origin, seq_max: u64) -> u64 {
        let last_in = |vector: &VersionVector| {
            let ranges = vector.origin(origin).map_or(&[][..], Intervals::ranges);
            let range = ranges.iter().rfind(|(first, _)| *first <= seq_max);
            range.map_or(0, |&(_, last)| last.min(seq_max))
        };
        last_in(self.vector).max(self.fold.map_or(0, |fold| last_in(&fold.listed_dots(origin))))
    }
}

impl Fold {
    /// Encodes a fold record. It includes all entries of `previous`, the record of the preceding fold.
    pub(crate) fn encode(parameters: &FoldParameters, previous: Option<&Self>) -> Vec<u8> {
        let dropped =
            parameters.dropped.iter().map(|(origin, dots)| (tag_of(origin), encode_dots(dots)));
        // The replaced marker is listed too. Its single byte 0 encodes the empty set of dots.
        let replaced_marker = parameters.previous.map(|marker| (tag_of(marker.origin), vec![0]));
        let new: Vec<_> = dropped.chain(replaced_marker).collect();
        let old = previous.into_iter().flat_map(|fold| {
            (0..).zip(fold.tags()).map(|(index, tag)| (*tag, fold.encoded_dots(index)))
        });
        // An origin that is dropped again replaces its old entry: new entries come first, and the sort is stable.
        let mut entries: Vec<_> =
            new.iter().map(|(tag, dots)| (*tag, &dots[..])).chain(old).collect();
        entries.sort_by_key(|(tag, _)| *tag);
        entries.dedup_by_key(|(tag, _)| *tag);
        let mut bytes = msgpack::encode(&(parameters, entries.len()));
        bytes.extend(entries.iter().flat_map(|(tag, _)| tag));
        bytes.extend(entries.iter().flat_map(|(_, dots)| *dots));
        bytes
    }

    /// Decodes a fold record, or returns `None` if it is malformed. The dots are decoded only when they are needed.
    pub(crate) fn decode(bytes: &Arc<[u8]>) -> Option<Self> {
        let mut rest = &bytes[..];
        let (parameters, tag_count): (FoldParameters, usize) = msgpack::take(&mut rest).ok()?;
        let tags_start = bytes.len() - rest.len();
        let tags = tags_start..tag_count.checked_mul(TAG_BYTES)?.checked_add(tags_start)?;
        // Each fold must raise the floor, and each tag's dots take at least one byte.
        let is_valid = MARKERS.contains(&parameters.marker.origin)
            && parameters.marker.seq > parameters.previous.map_or(0, |it| it.seq)
            && bytes.len().checked_sub(tags.end)? >= tag_count;
        is_valid.then(|| Self {
            parameters,
            bytes: bytes.clone(),
            tags,
            dot_offsets: OnceLock::new(),
        })
    }

    fn tags(&self) -> &[Tag] {
        self.bytes[self.tags.clone()].as_chunks().0
    }

    /// Returns the encoded dots of the tag at `index`.
    fn encoded_dots(&self, index: usize) -> &[u8] {
        let dot_offsets = self.dot_offsets.get_or_init(|| {
            let mut rest = Unpacker::new(&self.bytes[self.tags.end..]);
            let ends = self.tags().iter().map(|_| {
                // Only skip this tag's dots, to find where they end.
                read_dots(&mut rest, |_, _| ());
                self.bytes.len() - rest.len()
            });
            std::iter::once(self.tags.end).chain(ends).collect()
        });
        &self.bytes[dot_offsets[index]..dot_offsets[index + 1]]
    }

    /// Whether the members had `dot` when its origin was dropped.
    pub(crate) fn lists(&self, dot: Dot) -> bool {
        let mut is_listed = false;
        self.for_each_range(dot.origin, |first, last| {
            is_listed |= (first..=last).contains(&dot.seq)
        });
        is_listed
    }

    /// Returns the dots that the members had of `origin` when it was dropped.
    pub(crate) fn listed_dots(&self, origin: Origin) -> VersionVector {
        let mut dots = VersionVector::default();
        self.for_each_range(origin, |first, last| {
            // Skip the empty set, which is decoded as the range from 1 to 0, and the invalid ranges of a damaged
            // record.
            if 0 < first && first <= last {
                dots.insert_all(origin, first, last);
            }
        });
        dots
    }

    /// Calls `on_range` with each range of dots that the record lists for `origin`.
    fn for_each_range(&self, origin: Origin, on_range: impl FnMut(u64, u64)) {
        self.tag_index(origin)
            .and_then(|index| read_dots(&mut Unpacker::new(self.encoded_dots(index)), on_range));
    }

    /// Returns the index of a dropped origin's tag, or `None` if `origin` is not dropped.
    fn tag_index(&self, origin: Origin) -> Option<usize> {
        // An origin that remains in the vectors is not dropped, even if the record has a tag that matches it.
        let remains =
            origin == self.parameters.marker.origin || self.parameters.cut.origin(origin).is_some();
        if remains { None } else { self.tags().binary_search(&tag_of(origin)).ok() }
    }

    /// Whether another replica knows any origin that this fold has dropped. It does if the origin is in its vector, or
    /// is listed in its own fold record.
    pub(crate) fn shares_dropped_origin(
        &self,
        their_vector: &VersionVector,
        their_fold: Option<&Self>,
    ) -> bool {
        let their_tags = their_fold.map(Self::tags).unwrap_or_default();
        their_vector.iter().any(|(origin, _)| self.drops(origin))
            || self.tags().iter().any(|tag| their_tags.binary_search(tag).is_ok())
    }

    pub(crate) fn floor(&self) -> Lamport {
        Lamport(self.parameters.marker.seq)
    }

    /// Whether this fold or an earlier one has dropped `origin`, which may be the origin of a marker.
    pub(crate) fn drops(&self, origin: Origin) -> bool {
        self.tag_index(origin).is_some()
    }

    /// Whether the replica with `their_vector` belongs to this cluster and has missed this fold. It has missed the fold
    /// if its floor is lower. It belongs to this cluster if the record knows any origin in its vector.
    ///
    /// This is also true for a replica with an abandoned fold: it led a fold of its own, applied it, and became
    /// unreachable before any other member did.
    pub(crate) fn was_missed_by(&self, their_vector: &VersionVector) -> bool {
        let is_known = |origin| self.drops(origin) || self.parameters.cut.origin(origin).is_some();
        their_vector.floor() < self.floor().0
            && their_vector.iter().any(|(origin, _)| is_known(origin))
    }

    /// Removes the dropped origins and replaced markers from `vector`. The exception is an origin of which the vector
    /// has a dot that the record does not list. That origin stays, and gains all the dots that the record lists for it.
    pub(crate) fn remove_dropped_from(&self, vector: &mut VersionVector) {
        let origins = vector.iter().map(|(origin, _)| origin);
        let dropped: Vec<_> = origins.filter(|origin| self.drops(*origin)).collect();
        for origin in dropped {
            let listed_dots = self.listed_dots(origin);
            vector.merge(&listed_dots);
            if MARKERS.contains(&origin) || vector.origin(origin) == listed_dots.origin(origin) {
                vector.remove_origin(origin);
            }
        }
    }

    /// Whether the fold merges the dropped origins' counter cells and set additions. In strong mode it does not. All
    /// voters must have the same cells at each slot of the log, but they apply a fold outside the log, at different
    /// times.
    pub(crate) fn merges_cells(&self) -> bool {
        !self.parameters.epoch.is_strong()
    }
}

/// Comparisons between vectors of one cluster whose folds may differ.
///
/// A fold removes origins, so a vector from after it seems to lack dots that a vector from before it has. The two
/// cannot be compared dot by dot. Instead, a vector with a later fold counts as containing any vector with an earlier
/// one. That is exact if all members had the earlier vector's dots before the fold.
impl VersionVector {
    /// Returns the floor of the vector's latest fold, or 0 if it has no marker.
    pub(crate) fn floor(&self) -> u64 {
        self.marker().map_or(0, |marker| marker.seq)
    }

    /// Returns a sort key for the vector's fold. Of two replicas, the one with the earlier fold adopts the other's.
    pub(crate) fn fold_order(&self) -> Option<(u64, Origin)> {
        self.marker().map(|marker| (marker.seq, marker.origin))
    }

    /// Whether the vector includes the stored cell with this stamp and dot. If the vector has the cell's origin, the
    /// dot decides. If not, a fold may have dropped that origin, and the cell counts as included if its Lamport counter
    /// is at most the floor.
    pub(crate) fn includes_cell(&self, stamp: Stamp, dot: Dot) -> bool {
        self.origin(dot.origin)
            .map_or_else(|| stamp.lamport.0 <= self.floor(), |seqs| seqs.contains(dot.seq))
    }

    /// Whether this vector has all dots of `other`, like [`Self::covers`]. Always true if this vector has the later
    /// fold.
    pub(crate) fn covers_across_folds(&self, other: &Self) -> bool {
        self.floor() > other.floor() || self.covers(other)
    }

    /// Like [`Self::merge`], but if the folds differ, the result is the vector with the later fold.
    pub(crate) fn merge_across_folds(&mut self, other: &Self) {
        match self.floor().cmp(&other.floor()) {
            Ordering::Less => self.clone_from(other),
            Ordering::Equal => self.merge(other),
            Ordering::Greater => {}
        }
    }

    /// Like [`Self::intersection`], but if the folds differ, the result is the vector with the earlier fold.
    pub(crate) fn intersection_across_folds(&self, other: &Self) -> Self {
        match self.floor().cmp(&other.floor()) {
            Ordering::Less => self.clone(),
            Ordering::Equal => self.intersection(other),
            Ordering::Greater => other.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a vector with the dots 1 to 3 of each of these origins.
    fn vector(origins: std::ops::Range<u64>) -> VersionVector {
        let mut vector = VersionVector::default();
        origins.for_each(|origin| vector.insert_all(Origin(origin), 1, 3));
        vector
    }

    /// Encodes fold `number`, with the floor `10 * number`. It keeps the origins 0 to 2, and drops 1,000 origins from
    /// `1_000 * number` on. The first of these also has the dots 7 to 9.
    fn record(number: u64, previous: Option<&Fold>) -> Vec<u8> {
        let mut dropped = vector(1_000 * number..1_000 * (number + 1));
        dropped.insert_all(Origin(1_000 * number), 7, 9);
        let parameters = FoldParameters {
            level: None,
            marker: marker(Lamport(10 * number), number as u32),
            previous: previous.map(|it| it.parameters.marker),
            number,
            epoch: Epoch(0),
            cut: vector(0..3),
            dropped,
            kept: Vec::new(),
        };
        Fold::encode(&parameters, previous)
    }

    #[test]
    fn a_record_contains_exactly_the_dropped_origins() {
        let first = Fold::decode(&record(1, None).into()).unwrap();
        let second = Fold::decode(&record(2, Some(&first)).into()).unwrap();
        assert!(
            (0..100_000)
                .all(|origin| second.drops(Origin(origin)) == (1_000..3_000).contains(&origin))
        );
        let holds = |origin, seq| second.lists(Dot { origin: Origin(origin), seq });
        assert!(
            (1_001..2_000).all(|origin| holds(origin, 3) && !holds(origin, 4))
                && !holds(1, 1)
                && !holds(5_000, 1)
        );
        assert_eq!([3, 4, 9, 10].map(|seq| holds(1_000, seq)), [true, false, true, false]);
        // A replica has missed a fold only if its vector has a lower floor, and an origin or marker that the fold
        // knows. The origins 5 to 8 are unrelated.
        let mut their_vector = vector(5..9);
        assert!(!second.was_missed_by(&their_vector) && second.was_missed_by(&vector(5..1_001)));
        assert!(second.was_missed_by(&vector(0..1)), "a remaining origin also relates the two");
        their_vector.insert(first.parameters.marker);
        assert!(second.was_missed_by(&their_vector) && !first.was_missed_by(&their_vector));
        // The marker of an abandoned fold, whose floor lies between those of the two folds.
        let mut abandoned = vector(0..1);
        abandoned.insert(marker(Lamport(15), 99));
        assert!(second.was_missed_by(&abandoned) && !first.was_missed_by(&abandoned));
    }

    #[test]
    fn a_dot_that_the_fold_lacks_keeps_its_origin_until_the_next_fold() {
        let first = Fold::decode(&record(1, None).into()).unwrap();
        let (mut their_vector, late) =
            (vector(1_002..1_004), Dot { origin: Origin(1_001), seq: 4 });
        their_vector.insert(late);
        first.remove_dropped_from(&mut their_vector);
        assert_eq!((their_vector.len(), their_vector.dots()), (1, 4));
        let marker = marker(Lamport(20), 2);
        let parameters =
            FoldParameters { marker, dropped: their_vector.clone(), ..first.parameters.clone() };
        let second = Fold::decode(&Fold::encode(&parameters, Some(&first)).into()).unwrap();
        second.remove_dropped_from(&mut their_vector);
        assert!(their_vector.is_empty() && second.lists(late) && !first.lists(late));
    }

    #[test]
    #[ignore = "needs the optimised build of tests/full"]
    fn a_damaged_record_is_refused_or_harmless() {
        let bytes = record(1, None);
        // The record needs at least 6 bytes for each of its 1,000 origins.
        assert!((0..6_000).all(|length| Fold::decode(&bytes[..length].into()).is_none()));
        // Overwrite each of the first and last 60 bytes in turn.
        for index in (0..60).chain(bytes.len() - 60..bytes.len()) {
            let mut bytes = bytes.clone();
            bytes[index] = 0xdd;
            assert!(Fold::decode(&bytes.into()).is_none_or(|fold| {
                !fold.drops(Origin(50_000))
                    && (1_000..2_000)
                        .any(|origin| fold.lists(Dot { origin: Origin(origin), seq: 1 }))
            }));
        }
    }
}
