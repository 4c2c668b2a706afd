//! Sends and receives deltas: the cells that a peer lacks, in chunks. The transfer of one delta is an *exchange*.
//!
//! # Avoiding undetectable gaps
//! A node *marks* a dot by adding it to its version vector. Peers then never send it that cell again.
//!
//! A vector also lists dots whose cells have been overwritten, perhaps by another origin. Suppose that node A has seen
//! dot 5, but stores only the cell that replaced it. A makes node B mark dot 5, and dies before it has sent that
//! replacement. B now has neither cell, and no version vector reveals that. Three rules prevent it:
//!
//! 1. A chunk marks only the dots of the cells that it carries, and every cell has its own dot.
//! 2. The sender captures its vector when the exchange begins. The receiver merges that vector, and so marks the
//!    overwritten dots, only after every chunk has arrived. A receiver may refuse cells that it accepts only from the
//!    log. It then also waits until the log has delivered those.
//! 3. For every cell that was stored at the capture, the exchange carries that cell or its replacement.
//!    `Outgoing::on_displaced` is called for every cell that is overwritten during the exchange, and queues the
//!    replacements to be sent last.
//!
//! A cell that lost its value because its key expired is sent together with the key's *end marker*, the cell that
//! records the expiry (`store::ends`).
//!
//! The invariant is that for every marked dot, a node has that cell or a greater version, and that it has marked the
//! dot of every cell that it has. So nodes with equal vectors have equal cells.
//!
//! This is also why dots are per cell, not per write. Suppose that one write sets the keys x and y, and that x is then
//! overwritten at A. A sends B only y. If both cells had one dot, B would mark x too. It would lack the replacement of
//! x until the exchange completes, which may never happen.
//!
//! An interrupted exchange merges no vector, but the writes that it delivered stay. The receiver merges a vector only
//! if all chunks belong to one exchange, and that exchange answers a digest that the receiver has sent since it last
//! started. An answer to a digest from before a restart omits the cells that the receiver had then, and may have lost
//! since.
//!
//! Flow control is by credit: the receiver's acknowledgement of a chunk lets the sender send another, with up to
//! [`CREDIT_CHUNKS`] in flight. So an exchange takes little memory at either end and in the network, and a slow
//! receiver slows only its own exchange.
//!
//! # One sender at a time
//! If a node is far behind, every peer would send it the same large delta. So while a multi-chunk delta is arriving,
//! the node requests no others, and declines any other multi-chunk delta at its first chunk. A sender waits for credit
//! after its first chunk, so little is wasted. The node remembers these peers as *postponed*. When the delta is
//! complete, it asks them for the little that it still lacks. If the sender is silent for [`STALL`], the node requests
//! deltas from other peers too.
//!
//! Several senders would not be faster. A full sync is limited by its receiver, for which out-of-order cells are more
//! work, and each sender would scan all keys to find the part that it has to send.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use super::pacing::Pacing;
use crate::protocol::model::cell::{CellWrite, Content, WRITE_OVERHEAD_BYTES, Write};
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::{Intervals, VersionVector};
use crate::protocol::store::Store;
use crate::protocol::wire::chunk::ExchangeId;
use crate::protocol::wire::message::RoundId;

pub(crate) use crate::protocol::wire::chunk::{Captured, Chunk, Load, Progress};

/// The maximum number of chunks in flight: enough to saturate a link while credit returns.
pub(crate) const CREDIT_CHUNKS: u32 = 4;

/// The maximum number of multi-chunk deltas that a shard sends at once, and also that it receives. More would only
/// compete with each other.
pub(crate) const EXCHANGES_MAX: usize = 8;

/// An exchange is aborted once more than this many replacements for overwritten cells are queued.
///
/// This happens when a large delta is sent much more slowly than clients write. The next exchange has less to send.
const REPLACEMENTS_MAX: usize = 1 << 20;

/// The maximum number of gaps between received chunks. Reordering cannot cause this many, because only
/// [`CREDIT_CHUNKS`] chunks and their duplicates are in flight.
const GAPS_MAX: usize = 64;

/// The timeout after which an exchange with a silent peer is aborted. It is longer than any usable link takes for a
/// chunk. Slow links extend it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// How long a multi-chunk delta may be silent before this node requests deltas from other peers too. It is longer than
/// credit takes to return on any usable link, and much shorter than [`PATIENCE`].
pub(crate) const STALL: Duration = Duration::from_millis(500);

/// How long a multi-chunk delta may be silent before another one starts with the same peer. The second delta shares the
/// link, so on a slow link it only delays the first: a chunk takes 2 s at 1 Mbit/s.
const RESTART_AFTER: Duration = Duration::from_secs(3);

/// How many sent digests are remembered. At up to 100 rounds per second, each is remembered for at least `PATIENCE`.
const SENT_DIGESTS_MAX: usize = 1_024;

/// The sending end of an exchange.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) round: RoundId,
    /// When the exchange is aborted unless credit arrives.
    pub(crate) deadline: Time,
    id: ExchangeId,
    /// The hash of the receiver's digest that this delta answers.
    digest_hash: DigestHash,
    /// This node's vector and Lamport counter when the exchange began. They are sent with the last chunk.
    captured: Option<Captured>,
    /// The dots that the receiver lacks and that are not sent yet, as inclusive (origin, first, last) ranges.
    unsent_ranges: VecDeque<(Origin, u64, u64)>,
    /// The dots of the cells that have overwritten unsent cells. They are sent after `ranges`.
    replacements: BTreeSet<Dot>,
    /// The stamp of the write whose stored cells `next_dot` has most recently added to `replacements`. It adds all of
    /// them, so that they go into one chunk.
    queued_whole_write: Option<Stamp>,
    next_chunk_number: u32,
    /// How many more chunks may be sent before the receiver acknowledges one.
    credit: u32,
    is_overrun: bool,
    /// The delta's estimated size in cells and bytes, which the first of several chunks announces.
    estimated_load: Option<Load>,
    /// Whether the receiver is resyncing.
    is_full_copy: bool,
}

/// The receiving end of an exchange.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) round: RoundId,
    /// When the exchange is aborted unless a chunk arrives.
    pub(crate) deadline: Time,
    /// The number of received writes that this node lacked.
    pub(crate) new_write_count: usize,
    /// The received dots that this replica accepts only from the log.
    pub(super) refused_dots: VersionVector,
    /// The cells and bytes that have arrived so far.
    received: Load,
    /// The sender's estimate of the total size. Only a multi-chunk delta has one.
    expected: Option<Load>,
    /// When the first chunk arrived.
    started_at: Time,
    /// When the latest chunk arrived.
    last_chunk_at: Time,
    id: ExchangeId,
    /// The numbers of the applied chunks, each incremented by one, because `Intervals` counts from 1.
    applied_chunks: Intervals,
    /// The total number of chunks and the sender's vector, once the last chunk has arrived.
    ending: Option<(u64, Captured)>,
}

/// A shard's exchanges in flight, each with the peer at the other end.
#[derive(Debug, Default)]
pub(crate) struct Exchanges {
    pub(crate) outgoing: Vec<(NodeId, Outgoing)>,
    pub(crate) incoming: Vec<(NodeId, Incoming)>,
    /// The digests that this node has sent. The peer may answer each with one delta.
    sent_digests: VecDeque<(NodeId, RoundId, DigestHash)>,
    pub(super) pacing: Pacing,
    /// The peers to request a delta from once the incoming multi-chunk delta ends.
    postponed: BTreeSet<NodeId>,
    /// Whether all peers are postponed, because the log or a large transfer is already bringing the missing writes.
    pub(super) is_paused: bool,
    /// For each peer, the vector of its last complete delta, if that cannot be merged yet (rule 2 of the module docs).
    pub(super) deferred: BTreeMap<NodeId, Deferred>,
}

/// The sender's vector from a complete delta. It is merged once the `awaited` dots have arrived through the log.
#[derive(Debug)]
pub(super) struct Deferred {
    pub(super) awaited: VersionVector,
    pub(super) vector: VersionVector,
}

/// How to handle a received chunk, besides applying its writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ChunkAction {
    /// Track it in the incoming delta at this index.
    Track(usize),
    /// Ask the sender to stop sending the delta.
    Decline,
    /// Do nothing else.
    Ignore,
}

impl Exchanges {
    /// Returns the earliest deadline of any exchange.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let outgoing = self.outgoing.iter().map(|(_, exchange)| exchange.deadline);
        outgoing.chain(self.incoming.iter().map(|(_, delta)| delta.deadline)).min()
    }

    /// Extends the deadline of every exchange to at least `until`.
    pub(crate) fn extend_deadlines(&mut self, until: Time) {
        let outgoing = self.outgoing.iter_mut().map(|(_, it)| &mut it.deadline);
        for deadline in outgoing.chain(self.incoming.iter_mut().map(|(_, it)| &mut it.deadline)) {
            *deadline = until.max(*deadline);
        }
    }

    /// Returns the index of the outgoing exchange of `round` with `peer`.
    pub(crate) fn outgoing_index(&self, peer: NodeId, round: RoundId) -> Option<usize> {
        self.outgoing.iter().position(|(to, exchange)| *to == peer && exchange.round == round)
    }

    /// Records that this node is sending `peer` a digest with this hash.
    pub(crate) fn record_sent_digest(&mut self, peer: NodeId, round: RoundId, hash: DigestHash) {
        if self.sent_digests.len() == SENT_DIGESTS_MAX {
            self.sent_digests.pop_front();
        }
        self.sent_digests.push_back((peer, round, hash));
    }

    /// Finds or starts the incoming exchange that `chunk` belongs to.
    ///
    /// A first chunk starts an exchange, at most once for each digest sent to the peer. A multi-chunk delta is declined
    /// if another one is arriving, or if there are too many exchanges. The writes of a declined chunk are still
    /// applied.
    pub(crate) fn track_chunk(
        &mut self,
        peer: NodeId,
        round: RoundId,
        chunk: &Chunk,
        now: Time,
    ) -> ChunkAction {
        let id = chunk.exchange;
        let is_same_round =
            |(from, entry): &(NodeId, Incoming)| *from == peer && entry.round == round;
        if let Some(index) = self.incoming.iter().position(is_same_round) {
            return if self.incoming[index].1.id == id {
                ChunkAction::Track(index)
            } else {
                ChunkAction::Ignore
            };
        }
        // `against` is the hash of the digest that the delta answers.
        let sent_digest = (peer, round, chunk.against);
        let Some(digest_index) = self.sent_digests.iter().position(|entry| *entry == sent_digest)
        else {
            return ChunkAction::Ignore;
        };
        self.sent_digests.remove(digest_index);
        let is_busy =
            self.is_receiving_multi_chunk(now) || self.is_receiving_multi_chunk_from(peer, now);
        if !chunk.is_only() && (is_busy || self.incoming.len() >= EXCHANGES_MAX) {
            self.postponed.insert(peer);
            return ChunkAction::Decline;
        }
        self.incoming.push((peer, Incoming::new(round, id, now)));
        ChunkAction::Track(self.incoming.len() - 1)
    }

    /// Whether a multi-chunk delta is arriving and has not stalled. No other delta is requested meanwhile.
    pub(crate) fn is_receiving_multi_chunk(&self, now: Time) -> bool {
        let is_active =
            |entry: &Incoming| entry.expected.is_some() && now < entry.last_chunk_at + STALL;
        self.incoming.iter().any(|(_, entry)| is_active(entry))
    }

    /// Whether a multi-chunk delta is arriving from `peer`, even slowly.
    fn is_receiving_multi_chunk_from(&self, peer: NodeId, now: Time) -> bool {
        let is_active = |entry: &Incoming| {
            entry.expected.is_some() && now < entry.last_chunk_at + RESTART_AFTER
        };
        self.incoming.iter().any(|(from, entry)| *from == peer && is_active(entry))
    }

    /// Whether a delta may be requested from `peer` now. If not, adds the peer to `postponed`.
    pub(crate) fn may_request(&mut self, peer: NodeId, now: Time) -> bool {
        let is_allowed = !self.is_paused
            && !self.is_receiving_multi_chunk(now)
            && !self.is_receiving_multi_chunk_from(peer, now);
        if !is_allowed {
            self.postponed.insert(peer);
        }
        is_allowed
    }

    /// Removes and returns the postponed peers.
    pub(crate) fn take_postponed(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.postponed)
    }

    /// Stops sending a delta that `peer` has declined. Returns whether there was such a delta.
    pub(crate) fn on_declined(&mut self, peer: NodeId, round: RoundId) -> bool {
        let index = self.outgoing_index(peer, round);
        index.map(|index| self.outgoing.swap_remove(index)).is_some()
    }

    /// Whether `chunk` belongs to an incoming exchange or answers a sent digest; see [`Exchanges::track_chunk`].
    pub(crate) fn expects_chunk(&self, peer: NodeId, round: RoundId, chunk: &Chunk) -> bool {
        let is_same_round =
            |(from, entry): &&(NodeId, Incoming)| *from == peer && entry.round == round;
        match self.incoming.iter().find(is_same_round) {
            Some((_, entry)) => entry.id == chunk.exchange,
            None => self.sent_digests.contains(&(peer, round, chunk.against)),
        }
    }

    /// Returns the progress of the largest incoming multi-chunk delta.
    pub(crate) fn progress(&self) -> Option<Progress> {
        let in_flight = self.incoming.iter().filter_map(|(from, delta)| {
            let (received, since) = (delta.received, delta.started_at);
            delta.expected.map(|expected| Progress {
                from: *from,
                brought: received,
                expected,
                since,
            })
        });
        in_flight.max_by_key(|progress| progress.expected.cells)
    }

    /// Forgets the digests sent to `peer`, its offer and its deferred vector.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.sent_digests.retain(|(recipient, ..)| *recipient != peer);
        self.pacing.forget(peer);
        self.deferred.remove(&peer);
    }

    /// Whether another multi-chunk delta may be sent to `peer`: the limit is not reached, and no delta to that peer has
    /// begun or had credit within `RESTART_AFTER`.
    pub(crate) fn may_send_multi_chunk(&self, peer: NodeId, now: Time) -> bool {
        // A deadline is `PATIENCE` after the exchange's last activity. So this is `now < last activity +
        // RESTART_AFTER`.
        let is_active = |entry: &Outgoing| now + PATIENCE < entry.deadline + RESTART_AFTER;
        self.outgoing.len() < EXCHANGES_MAX
            && !self.outgoing.iter().any(|(to, entry)| *to == peer && is_active(entry))
    }

    /// Whether any outgoing delta goes to a resyncing peer.
    pub(crate) fn is_sending_full_copy(&self) -> bool {
        self.outgoing.iter().any(|(_, entry)| entry.is_full_copy)
    }

    /// Whether an outgoing delta has yet to send any of `dots`.
    pub(crate) fn has_unsent(&self, dots: &[Dot]) -> bool {
        self.outgoing.iter().any(|(_, entry)| entry.has_unsent(dots))
    }

    /// Aborts the outgoing deltas that have yet to send any of `dots`. Returns their number.
    pub(crate) fn abort_with_unsent(&mut self, dots: &[Dot]) -> u64 {
        self.outgoing.extract_if(.., |(_, entry)| entry.has_unsent(dots)).count() as u64
    }

    /// Notifies the outgoing deltas that a write with the dots `new_dots` has overwritten the given cells.
    #[inline]
    pub(crate) fn on_displaced(&mut self, displaced: &[Dot], new_dots: RangeInclusive<Dot>) {
        for (_, exchange) in &mut self.outgoing {
            exchange.on_displaced(displaced, &new_dots);
        }
    }

    /// Drops the exchanges with `peer` in one direction or both, without a message or an event.
    pub(crate) fn drop_directions(
        &mut self,
        peer: NodeId,
        drops_incoming: bool,
        drops_outgoing: bool,
    ) {
        if drops_incoming {
            self.pacing.forget(peer);
            self.incoming.retain(|(from, _)| *from != peer);
        }
        if drops_outgoing {
            self.outgoing.retain(|(to, _)| *to != peer);
        }
    }

    /// Removes the exchanges for whose peer and deadline `should_remove` returns true. Returns their peers and rounds.
    pub(crate) fn remove(
        &mut self,
        should_remove: impl Fn(NodeId, Time) -> bool,
    ) -> Vec<(NodeId, RoundId)> {
        let outgoing =
            self.outgoing.extract_if(.., |(to, entry)| should_remove(*to, entry.deadline));
        let mut removed: Vec<_> = outgoing.map(|(peer, entry)| (peer, entry.round)).collect();
        let incoming =
            self.incoming.extract_if(.., |(from, entry)| should_remove(*from, entry.deadline));
        removed.extend(incoming.map(|(peer, entry)| (peer, entry.round)));
        removed
    }
}

impl Outgoing {
    /// Plans a delta of the dots that `theirs` lacks. Returns `None` if there are none, unless the peer is resyncing.
    pub(crate) fn new(
        round: RoundId,
        id: ExchangeId,
        ours: Captured,
        theirs: &VersionVector,
        deadline: Time,
    ) -> Option<Self> {
        let lacking = ours.vector.minus(theirs);
        let unsent_ranges: VecDeque<_> = lacking
            .into_iter()
            .flat_map(|(origin, ranges)| {
                ranges.into_iter().map(move |(first, last)| (origin, first, last))
            })
            .collect();
        // The captured state includes the horizon only if the peer has requested a full copy.
        let is_full_copy = ours.horizon.is_some();
        (!unsent_ranges.is_empty() || is_full_copy).then(|| Self {
            round,
            deadline,
            id,
            digest_hash: DigestHash::of(theirs),
            captured: Some(ours),
            unsent_ranges,
            replacements: BTreeSet::new(),
            queued_whole_write: None,
            next_chunk_number: 0,
            // Only one chunk at first, because the receiver may decline the rest.
            credit: 1,
            is_overrun: false,
            estimated_load: None,
            is_full_copy,
        })
    }

    /// Adds `dots` to the delta, although the captured vector does not list them. A peer that needs all data also needs
    /// the cells of the origins that a fold has dropped from that vector.
    pub(crate) fn add_dots(&mut self, dots: &VersionVector) {
        for (origin, intervals) in dots.iter() {
            self.unsent_ranges
                .extend(intervals.ranges().iter().map(|(first, last)| (origin, *first, *last)));
        }
        self.unsent_ranges.make_contiguous().sort_unstable();
    }

    /// Records that a write with the dots `new_dots` has overwritten the given cells.
    ///
    /// If one of those cells was still unsent, the receiver gets that write instead.
    pub(crate) fn on_displaced(&mut self, displaced: &[Dot], new_dots: &RangeInclusive<Dot>) {
        let mut was_unsent = false;
        for dot in displaced {
            was_unsent |= self.is_in_unsent_range(*dot) | self.replacements.remove(dot);
        }
        if was_unsent {
            let origin = new_dots.start().origin;
            let seqs = new_dots.start().seq..=new_dots.end().seq;
            self.replacements.extend(seqs.map(|seq| Dot { origin, seq }));
            self.is_overrun |= self.replacements.len() > REPLACEMENTS_MAX;
        }
    }

    fn has_unsent(&self, dots: &[Dot]) -> bool {
        dots.iter().any(|dot| self.is_in_unsent_range(*dot) || self.replacements.contains(dot))
    }

    /// Whether `dot` is in one of the unsent ranges.
    fn is_in_unsent_range(&self, dot: Dot) -> bool {
        // The ranges are in the order of the dots.
        let index = self
            .unsent_ranges
            .partition_point(|&(origin, _, last)| (origin, last) < (dot.origin, dot.seq));
        self.unsent_ranges
            .get(index)
            .is_some_and(|&(origin, first, _)| origin == dot.origin && first <= dot.seq)
    }

    /// Adds credit for one more chunk, or for a full window after the first chunk.
    pub(crate) fn add_credit(&mut self, deadline: Time) {
        let more = if self.next_chunk_number == 1 { CREDIT_CHUNKS } else { 1 };
        self.credit = (self.credit + more).min(CREDIT_CHUNKS);
        self.deadline = deadline;
    }

    /// Whether the exchange cannot finish, because more than `REPLACEMENTS_MAX` replacements were queued.
    pub(crate) fn is_overrun(&self) -> bool {
        self.is_overrun
    }

    /// Returns the next chunk of about `bytes_max` bytes, if there is credit.
    ///
    /// The last chunk carries `captured` and ends the exchange.
    pub(crate) fn next_chunk(&mut self, store: &Store, bytes_max: usize) -> Option<Chunk> {
        self.credit = self.credit.checked_sub(1)?;
        self.queued_whole_write = None;
        let (mut writes, mut end_marker_writes): (Vec<Write>, Vec<Write>) = Default::default();
        let mut end_marker_dots = BTreeSet::new();
        let mut bytes = 0;
        while let Some(dot) = self.next_dot(store) {
            // The sums into which a fold has merged counts all have one stamp. They are not one write, so a chunk may
            // end between them. Such a cell is recognized by its origin: the replica has folded (`floor`, which
            // identifies the latest fold, is above 0), and its vector no longer lists that origin.
            let is_folded_cell = || {
                self.captured.as_ref().is_some_and(|captured| {
                    captured.vector.origin(dot.origin).is_none()
                        && captured.vector.floor() > 0
                        && !self.unsent_ranges.is_empty()
                })
            };
            let starts_new_write = || writes.last().map(|write| write.stamp) != store.stamp(dot);
            // A full chunk ends only between two writes.
            if bytes >= bytes_max && (is_folded_cell() || starts_new_write()) {
                break;
            }
            let Some((stamp, cell)) = store.cell(dot) else { break };
            self.advance_past(dot);
            // If this tombstone comes from the key's expiry, include the end marker that records the expiry. The marker
            // is sent without the other cells of its write. Those cells may come later, because an expired key is
            // invisible anyway.
            if cell.content == Content::Tombstone
                && let Some(end_marker) = store.covering_end_marker(dot)
                && let Some((end_marker_stamp, cell)) =
                    store.cell(end_marker).filter(|_| end_marker_dots.insert(end_marker))
            {
                bytes += append_cell(&mut end_marker_writes, end_marker_stamp, end_marker, cell);
            }
            bytes += append_cell(&mut writes, stamp, dot, cell);
        }
        writes.splice(..0, end_marker_writes);
        let number = self.next_chunk_number;
        self.next_chunk_number += 1;
        let is_last = self.next_dot(store).is_none();
        let captured = if is_last { self.captured.take() } else { None };
        let load = self.estimated_load.filter(|_| number == 0 && !is_last);
        Some(Chunk { exchange: self.id, against: self.digest_hash, number, writes, captured, load })
    }

    /// Estimates the delta's total size. It may have fewer cells than the receiver lacks dots, because many cells may
    /// have been overwritten.
    pub(crate) fn estimate_size(&mut self, store: &Store) {
        let lacking_dots =
            self.unsent_ranges.iter().map(|(_, first, last)| (last - first).saturating_add(1));
        let lacking_dots = lacking_dots.fold(0, u64::saturating_add);
        let (stored_cells, bytes) = (store.cells() as u64, store.bytes() as u64);
        let cells = lacking_dots.min(stored_cells);
        let bytes = u128::from(bytes) * u128::from(cells) / u128::from(stored_cells.max(1));
        self.estimated_load = Some(Load { cells, bytes: u64::try_from(bytes).unwrap_or(u64::MAX) });
    }

    /// Returns the dot of the next cell to send, skipping dots whose cells are no longer stored.
    fn next_dot(&mut self, store: &Store) -> Option<Dot> {
        while let Some(&(origin, first, last)) = self.unsent_ranges.front() {
            let next = store.next_seq(origin, first);
            match next {
                Some(seq) if seq <= last => return Some(Dot { origin, seq }),
                // Drop the ranges that have no stored cells left.
                _ => {
                    while let Some(&(range_origin, _, range_last)) = self.unsent_ranges.front()
                        && range_origin == origin
                        && next.is_none_or(|seq| range_last < seq)
                    {
                        self.unsent_ranges.pop_front();
                    }
                }
            }
        }
        while let Some(dot) = self.replacements.first().copied() {
            let Some(stamp) = store.stamp(dot) else {
                self.replacements.remove(&dot);
                continue;
            };
            if self.queued_whole_write == Some(stamp) {
                return Some(dot);
            }
            // Other cells of the same write may have arrived separately and not be queued. Queue them too, so that the
            // surviving cells of a write arrive together.
            self.queued_whole_write = Some(stamp);
            self.replacements.extend(store.dots_of_write(stamp, dot));
        }
        None
    }

    /// Advances past `dot`, which is being sent.
    fn advance_past(&mut self, dot: Dot) {
        match self.unsent_ranges.front_mut() {
            Some((_, first, last)) if *last > dot.seq => *first = dot.seq + 1,
            Some(_) => drop(self.unsent_ranges.pop_front()),
            None => drop(self.replacements.remove(&dot)),
        }
    }
}

/// Appends a cell to `writes`, extending the last write if the cell continues it. Returns the approximate number of
/// bytes added.
fn append_cell(writes: &mut Vec<Write>, stamp: Stamp, dot: Dot, cell: CellWrite) -> usize {
    let bytes = cell.bytes();
    match writes.last_mut() {
        Some(write) if write.stamp == stamp && write.next_seq() == Some(dot.seq) => {
            write.cells.push(cell);
            bytes
        }
        _ => {
            writes.push(Write::new(stamp, dot.seq, vec![cell]));
            bytes + WRITE_OVERHEAD_BYTES
        }
    }
}

#[cfg(test)]
impl Outgoing {
    /// Breaks rule 3 of the module docs, so that a test can show that the rule is needed.
    pub(crate) fn forget_replacements(&mut self) {
        self.replacements.clear();
    }
}

impl Incoming {
    /// Creates the receiving end of an exchange when its first chunk arrives.
    fn new(round: RoundId, id: ExchangeId, now: Time) -> Self {
        Self {
            round,
            deadline: now + PATIENCE,
            new_write_count: 0,
            refused_dots: VersionVector::default(),
            received: Load::default(),
            expected: None,
            started_at: now,
            last_chunk_at: now,
            id,
            applied_chunks: Intervals::default(),
            ending: None,
        }
    }

    /// Whether the delta has several chunks.
    pub(crate) fn is_multi_chunk(&self) -> bool {
        self.expected.is_some()
    }

    /// Records the size of a received chunk, and the delta's total size if the chunk announces it.
    pub(crate) fn record_received(&mut self, load: Load, expected: Option<Load>) {
        self.received.cells = self.received.cells.saturating_add(load.cells);
        self.received.bytes = self.received.bytes.saturating_add(load.bytes);
        self.expected = expected.or(self.expected);
    }

    /// Records that chunk `number` was applied. Returns the sender's vector once all chunks are applied.
    pub(crate) fn record_applied(
        &mut self,
        number: u32,
        captured: Option<Captured>,
        now: Time,
    ) -> Option<Captured> {
        (self.last_chunk_at, self.deadline) = (now, now + PATIENCE);
        if self.applied_chunks.ranges().len() < GAPS_MAX {
            self.applied_chunks.insert(u64::from(number) + 1);
        }
        if let Some(captured) = captured {
            self.ending = Some((u64::from(number) + 1, captured));
        }
        let is_complete =
            self.ending.as_ref().is_some_and(|(count, _)| self.applied_chunks.dense() >= *count);
        if is_complete { self.ending.take().map(|(_, captured)| captured) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::cell::{Field, Seen};
    use crate::protocol::model::role;
    use crate::protocol::model::stamp::{Epoch, Lamport};
    use crate::protocol::model::time::WallTime;

    /// Stores a tombstone for `key` under the given dot, and returns that dot.
    fn put(store: &mut Store, (origin, seq): (u64, u64), lamport: u64, key: &str) -> Dot {
        let origin = Origin(origin);
        let cell = CellWrite::whole_key(key, Content::Tombstone);
        store.merge(Stamp { epoch: Epoch(0), lamport: Lamport(lamport), origin }, seq, cell);
        Dot { origin, seq }
    }

    /// A write whose third cell was overwritten reaches this node as two fragments, with dots 1-2 and 4-5. Only the
    /// first fragment replaces an unsent cell, but the second is sent in the same chunk.
    #[test]
    fn surviving_cells_of_a_write_share_a_chunk() {
        let mut store = Store::new(7);
        let mut ours = VersionVector::default();
        for (seq, key) in [(1, "a"), (2, "b")] {
            ours.insert(put(&mut store, (1, seq), seq, key));
        }
        let theirs = VersionVector::default();
        let (round, id) = (RoundId(1), ExchangeId(1));
        let ours = Captured { vector: ours, lamport: Lamport(9), horizon: None };
        let new = Outgoing::new(round, id, ours, &theirs, Time::START);
        let mut exchange = new.unwrap();
        assert_eq!(exchange.next_chunk(&store, 1).unwrap().writes.len(), 1);
        assert_eq!(exchange.next_chunk(&store, 1), None, "the receiver may decline the rest");
        exchange.add_credit(Time::START);
        store.clear_displaced();
        for (first, keys) in [(1, ["b", "c"]), (4, ["d", "e"])] {
            let dots: Vec<_> =
                (first..).zip(keys).map(|(seq, key)| put(&mut store, (2, seq), 9, key)).collect();
            exchange.on_displaced(store.displaced(), &(dots[0]..=dots[1]));
            store.clear_displaced();
        }
        let chunk = exchange.next_chunk(&store, 1).unwrap();
        let sent: Vec<_> =
            chunk.writes.iter().map(|write| (write.seq, write.cells.len())).collect();
        assert_eq!(sent, [(1, 2), (4, 2)]);
        assert!(chunk.captured.is_some(), "and that was all");
    }

    /// If a string expires after a delta has begun, the receiver also gets the cell that records the expiry.
    #[test]
    fn expired_cell_is_sent_with_its_expiry_marker() {
        let (mut store, mut ours) = (Store::new(7), VersionVector::default());
        let merge = |store: &mut Store, origin, field, content| {
            let cell = CellWrite { key: "k".into(), field, content, seen: Seen::default() };
            let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(origin), origin: Origin(origin) };
            store.merge(stamp, 1, cell);
            Dot { origin: stamp.origin, seq: 1 }
        };
        let old = merge(&mut store, 1, Field::whole_key(), Content::from(&b"old"[..]));
        ours.insert(old);
        let (round, id) = (RoundId(1), ExchangeId(1));
        let ours = Captured { vector: ours, lamport: Lamport(9), horizon: None };
        let new = Outgoing::new(round, id, ours, &VersionVector::default(), Time::START);
        let end_marker =
            merge(&mut store, 2, role::end_marker_field(WallTime(5)), Content::Tombstone);
        let chunk = new.unwrap().next_chunk(&store, 1).unwrap();
        assert_eq!(chunk.writes.iter().map(Write::dot).collect::<Vec<_>>(), [end_marker, old]);
        let deleted = |write: &Write| write.cells[0].content == Content::Tombstone;
        assert!(chunk.writes.iter().all(deleted));
    }
}
