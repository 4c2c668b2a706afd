//! Deltas: the cells that the other side lacks, sent in chunks, without losing any on the way.
//!
//! # The hole to avoid
//! A node no longer holds a write whose every cell was replaced, perhaps by another origin's write.
//! Suppose it marked such a dot as seen at a peer to which the replacing cell never came, and then
//! died: the peer would believe to hold what it does not, and no vector would show it. So:
//!
//! 1. a chunk marks only the dots that it carries, and every cell has a dot of its own;
//! 2. the sender's vector, captured when the exchange began, is merged by the receiver after every
//!    chunk has arrived, and every cell that it has refused has come through the log;
//! 3. for every cell that was live at the capture, the exchange carries that cell or whatever
//!    replaced it meanwhile. `Outgoing::displaced` sees to that: it is told of every cell that is
//!    replaced while the exchange runs, and lists what to send at the end.
//!
//! What has lost its value to the end of its key (`store::ends`) travels with that.
//!
//! What then holds at every moment: for every dot that a node has marked, it has that cell or
//! something greater in its place, and it has marked the dot of every cell that it has. So nodes
//! with equal vectors have equal cells.
//!
//! Why a dot per cell and not per write: of a write to two keys whose first cell was replaced, a
//! node passes on the second. With one dot for both, the receiver would mark the first as well,
//! without anything in its place until the exchange is complete, which it may never be.
//!
//! A broken exchange merges nothing; the writes that it brought stay. A vector is merged only after
//! a delta of which all parts belong to one sending, and which answers a digest that this node has
//! sent since it started: an answer to an earlier incarnation leaves out what that one held.
//!
//! Chunks flow against credit, [`CREDIT_CHUNKS`] ahead, so an exchange holds little memory at either
//! end and in between, and a slow receiver slows only its own.
//!
//! # One sender at a time
//! Who lacks much lacks it of everybody, and each of them would send all of it. So while a delta of
//! several parts comes in, others are not asked, and what they begin to send is *declined* with its
//! first part, before which they send no more. When the delta is over, those are asked for the rest, which
//! is little. A sender of which nothing has come for [`STALL`] holds up nobody: others are asked beside it.
//! Several senders would not be faster: a full sync is limited by its receiver, which has more work with
//! what comes out of order, and each sender looks at all keys to find its own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::protocol::model::cell::{CellWrite, Content, WRITE_OVERHEAD_BYTES, Write};
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::{Intervals, VersionVector};
use crate::protocol::store::Store;
use crate::protocol::wire::chunk::ExchangeId;
use crate::protocol::wire::message::RoundId;

pub use crate::protocol::wire::chunk::{Captured, Chunk, Load, Progress};

/// How many chunks may be under way: enough to fill a link while credit returns.
pub const CREDIT_CHUNKS: u32 = 4;

/// How many deltas of several parts a shard sends at once, and how many it receives: more only
/// compete.
pub const EXCHANGES_MAX: usize = 8;

/// How many cells may be waiting that were replaced behind an exchange's back before it is given up.
///
/// Reached when a bulk transfer runs much slower than writes come; the next one has less to send.
const REPLACING_MAX: usize = 1 << 20;

/// How many gaps there may be between the chunks that have arrived: more than come out of order on
/// any link, as no more are under way than [`CREDIT_CHUNKS`] and those doubled on the way.
const GAPS_MAX: usize = 64;

/// How long an exchange waits for the other side before it is given up: longer than any link worth
/// using takes for a chunk.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// How long nothing may come of a delta of several parts until others are asked beside it: longer than
/// credit takes to return on any link worth using, much shorter than [`PATIENCE`].
pub const STALL: Duration = Duration::from_millis(500);

/// How long a delta of several parts may be silent until another is begun with the same peer. That one
/// shares the link, so on a slow link it only delays the first: a chunk takes 2 s at 1 Mbit/s.
const RESTART_AFTER: Duration = Duration::from_secs(3);

/// How many rounds are remembered in which a peer was told what this node holds: as many as come
/// within the patience for an exchange, unless they come more than a hundred a second.
const TOLD_MAX: usize = 1_024;

/// The sending end of an exchange.
#[derive(Debug)]
pub(crate) struct Outgoing {
    /// The round that it belongs to.
    pub(crate) round: RoundId,
    /// When it is given up unless credit arrives.
    pub(crate) deadline: Time,
    id: ExchangeId,
    against: DigestHash,
    captured: Option<Captured>,
    /// What is still to be walked through: ranges of dots that the receiver lacks.
    ranges: VecDeque<(Origin, u64, u64)>,
    /// Cells that took the place of others before the walk came to those.
    replacing: BTreeSet<Dot>,
    /// The write of which all cells were put into `replacing`, as it goes into the next part.
    completed: Option<Stamp>,
    next_number: u32,
    credit: u32,
    overrun: bool,
    load: Option<Load>,
    /// Whether the receiver resyncs.
    fills: bool,
}

/// The receiving end of an exchange.
#[derive(Debug)]
pub(crate) struct Incoming {
    /// The round that it belongs to.
    pub(crate) round: RoundId,
    /// When it is given up unless a chunk arrives.
    pub(crate) deadline: Time,
    /// How many writes it brought that were missing.
    pub(crate) writes: usize,
    /// The dots that it brought and that this replica takes only from the log.
    pub(super) refused: VersionVector,
    brought: Load,
    expected: Option<Load>,
    since: Time,
    /// When the latest part came.
    heard: Time,
    id: ExchangeId,
    /// Numbers of the chunks applied, plus one.
    arrived: Intervals,
    /// How many chunks there are, once known, and the sender's vector.
    end: Option<(u64, Captured)>,
}

/// The exchanges of a shard that are under way, with the peer at the other end.
#[derive(Debug, Default)]
pub(crate) struct Exchanges {
    pub(crate) outgoing: Vec<(NodeId, Outgoing)>,
    pub(crate) incoming: Vec<(NodeId, Incoming)>,
    /// Rounds in which a peer was told what this node holds, and may answer with a delta.
    told: VecDeque<(NodeId, RoundId, DigestHash)>,
    /// Peers that are asked once the delta of several parts is over that comes in.
    postponed: BTreeSet<NodeId>,
    /// Whether all peers are postponed, because the log is bringing the missing writes.
    pub(super) is_paused: bool,
    /// Each peer's last complete delta, while some of its dots have yet to come through the log.
    pub(super) deferred: BTreeMap<NodeId, Deferred>,
}

/// The vector of a complete delta, which counts as held once the `awaited` dots are.
#[derive(Debug)]
pub(super) struct Deferred {
    pub(super) awaited: VersionVector,
    pub(super) vector: VersionVector,
}

/// What to do with a part of a delta beside applying its writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Followed {
    /// It belongs to this one of the incoming deltas.
    By(usize),
    /// Its sender is told to send no more of it.
    Declined,
    /// Nothing.
    No,
}

impl Exchanges {
    /// When the first is to be given up.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let outgoing = self.outgoing.iter().map(|(_, exchange)| exchange.deadline);
        outgoing.chain(self.incoming.iter().map(|(_, delta)| delta.deadline)).min()
    }

    /// Gives all exchanges at least until then.
    pub(crate) fn postpone(&mut self, until: Time) {
        let outgoing = self.outgoing.iter_mut().map(|(_, it)| &mut it.deadline);
        for deadline in outgoing.chain(self.incoming.iter_mut().map(|(_, it)| &mut it.deadline)) {
            *deadline = until.max(*deadline);
        }
    }

    /// Where the exchange of `round` with `peer` stands among the outgoing ones.
    pub(crate) fn position(&self, peer: NodeId, round: RoundId) -> Option<usize> {
        self.outgoing.iter().position(|(to, exchange)| *to == peer && exchange.round == round)
    }

    /// Takes note that `peer` is being told what this node holds, by a digest with this hash.
    pub(crate) fn tell(&mut self, peer: NodeId, round: RoundId, hash: DigestHash) {
        if self.told.len() == TOLD_MAX {
            self.told.pop_front();
        }
        self.told.push_back((peer, round, hash));
    }

    /// The receiving end of the exchange that a part belongs to, if that is to be followed.
    ///
    /// A first part makes one, once for each time that the peer was told what this node holds. With
    /// another of several parts under way, or too many, it is declined, unless it has only this part: its
    /// writes stay.
    pub(crate) fn follow(
        &mut self,
        peer: NodeId,
        round: RoundId,
        chunk: &Chunk,
        now: Time,
    ) -> Followed {
        let id = chunk.exchange;
        let is_it = |(from, one): &(NodeId, Incoming)| *from == peer && one.round == round;
        if let Some(at) = self.incoming.iter().position(is_it) {
            return match self.incoming[at].1.id == id {
                true => Followed::By(at),
                false => Followed::No,
            };
        }
        let told = (peer, round, chunk.against);
        let Some(told) = self.told.iter().position(|one| *one == told) else {
            return Followed::No;
        };
        self.told.remove(told);
        let is_busy = self.is_served(now) || self.is_served_by(peer, now);
        if !chunk.is_only() && (is_busy || self.incoming.len() >= EXCHANGES_MAX) {
            self.postponed.insert(peer);
            return Followed::Declined;
        }
        self.incoming.push((peer, Incoming::new(round, id, now)));
        Followed::By(self.incoming.len() - 1)
    }

    /// Whether somebody is sending this node much: others are not asked meanwhile.
    pub(crate) fn is_served(&self, now: Time) -> bool {
        let comes = |one: &Incoming| one.expected.is_some() && now < one.heard + STALL;
        self.incoming.iter().any(|(_, one)| comes(one))
    }

    /// Whether `peer` is sending this node much, however slowly.
    fn is_served_by(&self, peer: NodeId, now: Time) -> bool {
        let comes = |one: &Incoming| one.expected.is_some() && now < one.heard + RESTART_AFTER;
        self.incoming.iter().any(|(from, one)| *from == peer && comes(one))
    }

    /// Whether `peer` may be asked now; if not, it is asked later.
    pub(crate) fn may_ask(&mut self, peer: NodeId, now: Time) -> bool {
        let may = !self.is_paused && !self.is_served(now) && !self.is_served_by(peer, now);
        if !may {
            self.postponed.insert(peer);
        }
        may
    }

    /// Those that are to be asked now; forgets them.
    pub(crate) fn take_postponed(&mut self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.postponed)
    }

    /// Sends no more of what a peer has declined; whether there was such a delta.
    pub(crate) fn decline(&mut self, peer: NodeId, round: RoundId) -> bool {
        let at = self.position(peer, round);
        at.map(|at| self.outgoing.swap_remove(at)).is_some()
    }

    /// Whether a part would be followed; see [`Exchanges::follow`].
    pub(crate) fn would_follow(&self, peer: NodeId, round: RoundId, chunk: &Chunk) -> bool {
        let is_it = |(from, one): &&(NodeId, Incoming)| *from == peer && one.round == round;
        match self.incoming.iter().find(is_it) {
            Some((_, one)) => one.id == chunk.exchange,
            None => self.told.contains(&(peer, round, chunk.against)),
        }
    }

    /// How far the largest delta has come that is being received in several parts.
    pub(crate) fn progress(&self) -> Option<Progress> {
        let under_way = self.incoming.iter().filter_map(|(from, delta)| {
            let (brought, since) = (delta.brought, delta.since);
            delta.expected.map(|expected| Progress { from: *from, brought, expected, since })
        });
        under_way.max_by_key(|progress| progress.expected.cells)
    }

    /// Forgets what `peer` was told.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        self.told.retain(|(told, ..)| *told != peer);
        self.deferred.remove(&peer);
    }

    /// Whether one more delta of several parts may be sent to `peer`.
    pub(crate) fn has_room(&self, peer: NodeId, now: Time) -> bool {
        let is_active = |one: &Outgoing| now + PATIENCE < one.deadline + RESTART_AFTER;
        self.outgoing.len() < EXCHANGES_MAX
            && !self.outgoing.iter().any(|(to, one)| *to == peer && is_active(one))
    }

    /// Whether somebody who resyncs is being sent anything.
    pub(crate) fn fills(&self) -> bool {
        self.outgoing.iter().any(|(_, one)| one.fills)
    }

    /// Whether any of these is still to be sent to somebody.
    pub(crate) fn owe(&self, dots: &[Dot]) -> bool {
        self.outgoing.iter().any(|(_, one)| one.owes(dots))
    }

    /// Gives up what still has any of these to send; answers how many that were.
    pub(crate) fn give_up_owing(&mut self, dots: &[Dot]) -> u64 {
        self.outgoing.extract_if(.., |(_, one)| one.owes(dots)).count() as u64
    }

    /// Tells the outgoing ones that a write with the dots `by` took the place of `displaced`.
    #[inline]
    pub(crate) fn displaced(&mut self, displaced: &[Dot], by: RangeInclusive<Dot>) {
        for (_, exchange) in &mut self.outgoing {
            exchange.displaced(displaced, &by);
        }
    }

    /// Forgets what is under way with a peer, in one direction or both, without a word.
    pub(crate) fn drop_directions(&mut self, peer: NodeId, incoming: bool, outgoing: bool) {
        if incoming {
            self.incoming.retain(|(from, _)| *from != peer);
        }
        if outgoing {
            self.outgoing.retain(|(to, _)| *to != peer);
        }
    }

    /// Removes those that `hopeless` points out by peer and deadline.
    pub(crate) fn remove(
        &mut self,
        hopeless: impl Fn(NodeId, Time) -> bool,
    ) -> Vec<(NodeId, RoundId)> {
        let outgoing = self.outgoing.extract_if(.., |(to, one)| hopeless(*to, one.deadline));
        let mut removed: Vec<_> = outgoing.map(|(peer, one)| (peer, one.round)).collect();
        let incoming = self.incoming.extract_if(.., |(from, one)| hopeless(*from, one.deadline));
        removed.extend(incoming.map(|(peer, one)| (peer, one.round)));
        removed
    }
}

impl Outgoing {
    /// Plans a delta of the dots that `theirs` lacks. `None` if there are none, unless the peer is resyncing.
    pub(crate) fn new(
        round: RoundId,
        id: ExchangeId,
        ours: Captured,
        theirs: &VersionVector,
        deadline: Time,
    ) -> Option<Self> {
        let lacking = ours.vector.minus(theirs);
        let ranges: VecDeque<_> = lacking
            .into_iter()
            .flat_map(|(origin, ranges)| {
                ranges.into_iter().map(move |(first, last)| (origin, first, last))
            })
            .collect();
        let fills = ours.horizon.is_some();
        (!ranges.is_empty() || fills).then(|| Self {
            round,
            deadline,
            id,
            against: DigestHash::of(theirs),
            captured: Some(ours),
            ranges,
            replacing: BTreeSet::new(),
            completed: None,
            next_number: 0,
            // The receiver may decline what follows.
            credit: 1,
            overrun: false,
            load: None,
            fills,
        })
    }

    /// Sends these dots as well, which the vector does not name.
    pub(crate) fn include(&mut self, dots: &VersionVector) {
        for (origin, held) in dots.iter() {
            self.ranges.extend(held.ranges().iter().map(|(first, last)| (origin, *first, *last)));
        }
        self.ranges.make_contiguous().sort_unstable();
    }

    /// Takes note that the cells `displaced` were replaced by a write with the dots `by`.
    ///
    /// If the receiver was still to get one of them, it gets that write instead.
    pub(crate) fn displaced(&mut self, displaced: &[Dot], by: &RangeInclusive<Dot>) {
        let mut owed = false;
        for dot in displaced {
            owed |= self.is_ahead(*dot) | self.replacing.remove(dot);
        }
        if owed {
            let origin = by.start().origin;
            let seqs = by.start().seq..=by.end().seq;
            self.replacing.extend(seqs.map(|seq| Dot { origin, seq }));
            self.overrun |= self.replacing.len() > REPLACING_MAX;
        }
    }

    fn owes(&self, dots: &[Dot]) -> bool {
        dots.iter().any(|dot| self.is_ahead(*dot) || self.replacing.contains(dot))
    }

    /// Whether the walk is still to come to `dot`.
    fn is_ahead(&self, dot: Dot) -> bool {
        // The ranges are in the order of the dots.
        let at = self.ranges.partition_point(|range| (range.0, range.2) < (dot.origin, dot.seq));
        self.ranges.get(at).is_some_and(|range| range.0 == dot.origin && range.1 <= dot.seq)
    }

    /// Lets one more chunk go; as many as may be under way after the first.
    pub(crate) fn add_credit(&mut self, deadline: Time) {
        let more = if self.next_number == 1 { CREDIT_CHUNKS } else { 1 };
        self.credit = (self.credit + more).min(CREDIT_CHUNKS);
        self.deadline = deadline;
    }

    /// Whether it cannot be finished.
    pub(crate) fn is_overrun(&self) -> bool {
        self.overrun
    }

    /// The next chunk of about `bytes_max` bytes, if there is credit.
    ///
    /// The one with `captured` is the last, after which the exchange is over.
    pub(crate) fn next_chunk(&mut self, store: &Store, bytes_max: usize) -> Option<Chunk> {
        self.credit = self.credit.checked_sub(1)?;
        self.completed = None;
        let (mut writes, mut ended_by): (Vec<Write>, Vec<Write>) = Default::default();
        let mut ends = BTreeSet::new();
        let mut bytes = 0;
        while let Some(dot) = self.next_dot(store) {
            let full = bytes >= bytes_max;
            // The counts that a fold has merged share a stamp, and are no write.
            let is_folded = || {
                self.captured.as_ref().is_some_and(|it| {
                    it.vector.origin(dot.origin).is_none()
                        && it.vector.floor() > 0
                        && !self.ranges.is_empty()
                })
            };
            if full && (is_folded() || writes.last().map(|write| write.stamp) != store.stamp(dot)) {
                break;
            }
            let Some((stamp, cell)) = store.cell(dot) else { break };
            self.pass(dot);
            // The rest of the end's write may come later: a key that has ended shows nothing anyhow.
            if cell.content == Content::Tombstone
                && let Some(end) = store.end_over(dot)
                && let Some((of, cell)) = store.cell(end).filter(|_| ends.insert(end))
            {
                bytes += add(&mut ended_by, of, end, cell);
            }
            bytes += add(&mut writes, stamp, dot, cell);
        }
        writes.splice(..0, ended_by);
        let number = self.next_number;
        self.next_number += 1;
        let is_last = self.next_dot(store).is_none();
        let captured = if is_last { self.captured.take() } else { None };
        let load = self.load.filter(|_| number == 0 && !is_last);
        Some(Chunk { exchange: self.id, against: self.against, number, writes, captured, load })
    }

    /// About how much it brings in all: of the dots that the receiver lacks, many may have been
    /// replaced, and then there are fewer cells.
    pub(crate) fn estimate(&mut self, store: &Store) {
        let lacking = self.ranges.iter().map(|(_, first, last)| (last - first).saturating_add(1));
        let lacking = lacking.fold(0, u64::saturating_add);
        let (all, bytes) = (store.cells() as u64, store.bytes() as u64);
        let cells = lacking.min(all);
        let bytes = u128::from(bytes) * u128::from(cells) / u128::from(all.max(1));
        self.load = Some(Load { cells, bytes: u64::try_from(bytes).unwrap_or(u64::MAX) });
    }

    /// The next cell to send; passes over what is not kept any more.
    fn next_dot(&mut self, store: &Store) -> Option<Dot> {
        while let Some(&(origin, first, last)) = self.ranges.front() {
            let next = store.next_seq(origin, first);
            match next {
                Some(seq) if seq <= last => return Some(Dot { origin, seq }),
                // Nothing is kept of these ranges any more.
                _ => {
                    while let Some(range) = self.ranges.front()
                        && range.0 == origin
                        && next.is_none_or(|seq| range.2 < seq)
                    {
                        self.ranges.pop_front();
                    }
                }
            }
        }
        while let Some(dot) = self.replacing.first().copied() {
            let Some(stamp) = store.stamp(dot) else {
                self.replacing.remove(&dot);
                continue;
            };
            if self.completed == Some(stamp) {
                return Some(dot);
            }
            // Other cells of the same write may have come by themselves, and be owed to nobody. They
            // go along, so that what is left of a write arrives together.
            self.completed = Some(stamp);
            self.replacing.extend(store.dots_of(stamp, dot));
        }
        None
    }

    /// Goes on behind `dot`, which is being sent.
    fn pass(&mut self, dot: Dot) {
        match self.ranges.front_mut() {
            Some(range) if range.2 > dot.seq => range.1 = dot.seq + 1,
            Some(_) => drop(self.ranges.pop_front()),
            None => drop(self.replacing.remove(&dot)),
        }
    }
}

/// Adds a cell to what is sent, with others of its write if they are next to it; answers about how many bytes it takes.
fn add(writes: &mut Vec<Write>, stamp: Stamp, dot: Dot, cell: CellWrite) -> usize {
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
    /// Breaks rule 3, to show that it is needed.
    pub(crate) fn forget_replacing(&mut self) {
        self.replacing.clear();
    }
}

impl Incoming {
    /// The receiving end of an exchange of which a first chunk has come.
    fn new(round: RoundId, id: ExchangeId, now: Time) -> Self {
        Self {
            round,
            deadline: now + PATIENCE,
            writes: 0,
            refused: VersionVector::default(),
            brought: Load::default(),
            expected: None,
            since: now,
            heard: now,
            id,
            arrived: Intervals::default(),
            end: None,
        }
    }

    /// Whether it has several parts.
    pub(crate) fn is_long(&self) -> bool {
        self.expected.is_some()
    }

    /// Takes note of what a part has brought, and of how much it says that there is in all.
    pub(crate) fn brought(&mut self, load: Load, expected: Option<Load>) {
        self.brought.cells = self.brought.cells.saturating_add(load.cells);
        self.brought.bytes = self.brought.bytes.saturating_add(load.bytes);
        self.expected = expected.or(self.expected);
    }

    /// Takes note that the chunk `number` was applied; the sender's vector once all were.
    pub(crate) fn applied(
        &mut self,
        number: u32,
        captured: Option<Captured>,
        now: Time,
    ) -> Option<Captured> {
        (self.heard, self.deadline) = (now, now + PATIENCE);
        if self.arrived.ranges().len() < GAPS_MAX {
            self.arrived.insert(u64::from(number) + 1);
        }
        if let Some(captured) = captured {
            self.end = Some((u64::from(number) + 1, captured));
        }
        let complete = self.end.as_ref().is_some_and(|(count, _)| self.arrived.dense() >= *count);
        if complete { self.end.take().map(|(_, captured)| captured) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::cell::{Field, Seen};
    use crate::protocol::model::role;
    use crate::protocol::model::stamp::{Epoch, Lamport};
    use crate::protocol::model::time::WallTime;

    fn put(store: &mut Store, (origin, seq): (u64, u64), lamport: u64, key: &str) -> Dot {
        let origin = Origin(origin);
        let cell = CellWrite::whole_key(key, Content::Tombstone);
        store.merge(Stamp { epoch: Epoch(0), lamport: Lamport(lamport), origin }, seq, cell);
        Dot { origin, seq }
    }

    /// A write whose third cell was replaced comes as two pieces. Only the first takes the place of
    /// a cell that the receiver was still to get; the second goes along.
    #[test]
    fn what_is_left_of_a_write_goes_together() {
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
        store.forget_displaced();
        for (first, keys) in [(1, ["b", "c"]), (4, ["d", "e"])] {
            let dots: Vec<_> =
                (first..).zip(keys).map(|(seq, key)| put(&mut store, (2, seq), 9, key)).collect();
            exchange.displaced(store.displaced(), &(dots[0]..=dots[1]));
            store.forget_displaced();
        }
        let chunk = exchange.next_chunk(&store, 1).unwrap();
        let sent: Vec<_> =
            chunk.writes.iter().map(|write| (write.seq, write.cells.len())).collect();
        assert_eq!(sent, [(1, 2), (4, 2)]);
        assert!(chunk.captured.is_some(), "and that was all");
    }

    /// A string loses its value after a delta has begun: the receiver is told by what.
    #[test]
    fn what_has_ended_travels_with_its_end() {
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
        let end = merge(&mut store, 2, role::end_field(WallTime(5)), Content::Tombstone);
        let chunk = new.unwrap().next_chunk(&store, 1).unwrap();
        assert_eq!(chunk.writes.iter().map(Write::dot).collect::<Vec<_>>(), [end, old]);
        let deleted = |write: &Write| write.cells[0].content == Content::Tombstone;
        assert!(chunk.writes.iter().all(deleted));
    }
}
