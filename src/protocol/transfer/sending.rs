//! The sending side of one link: open offers, and the parts that the peer has asked for.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::STALL;
use super::cache::{Cache, Name, Part, lifetime};
use super::frame::{Frame, Kind, Offer, Piece, Segment};
use super::outline::{LARGE_BYTES, Outline};
use super::window::Window;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;

/// The bytes that go along with an offer although pieces fill the window, so that small writes pass large ones.
const CARRIED_BYTES_MIN: usize = 16 << 10;

/// The most bytes that wait for a peer before messages are dropped that the protocol would repeat.
const OFFERED_BYTES_MAX: usize = 128 << 20;

/// The limit for clients' requests and replies, which nothing repeats: sixteen values of the largest size.
pub(super) const CLIENT_BYTES_MAX: usize = 1 << 30;

/// The most open offers.
pub(super) const OFFERS_MAX: usize = 16_384;

/// How long an offer stays open on an idle link. The peer may be fetching its parts elsewhere.
const OFFER_TIME: Duration = Duration::from_secs(30);

/// Says whether a peer has all parts of a staged entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Receipt(Arc<AtomicBool>);

#[derive(Debug, Default)]
pub(super) struct Sending {
    window: Window,
    queue_delay: Duration,
    offers: BTreeMap<u64, Open>,
    offered_bytes: usize,
    /// The parts to send, with the next offset, by the order of their requests.
    queue: BTreeMap<u64, (Arc<Part>, usize)>,
    /// Their keys in `queue`, the shortest part first.
    queued: BTreeMap<Name, u64>,
    /// Whether the last piece passed an older part.
    has_passed: bool,
    last_id: u64,
    /// When the peer last acknowledged bytes, or asked for some while none were queued.
    moved: Option<Time>,
}

/// An offer that the peer has yet to confirm.
#[derive(Debug)]
struct Open {
    shard: ShardId,
    kind: Kind,
    /// Keeps the parts in the cache.
    _parts: Vec<Arc<Part>>,
    /// The bytes that the peer will probably ask for.
    bytes: usize,
    sent: Time,
    receipt: Receipt,
}

impl Receipt {
    pub(crate) fn is_confirmed(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Whether the peer may still confirm it.
    pub(crate) fn is_open(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl Sending {
    pub(super) fn set_round_trip(&mut self, round_trip: Duration) {
        self.window.round_trip = round_trip;
    }

    pub(super) fn set_queue_delay(&mut self, delay: Duration) {
        self.queue_delay = delay;
    }

    /// The silence after which a transfer on this link has stalled.
    pub(super) fn stall(&self) -> Duration {
        STALL + 4 * (self.window.round_trip + self.queue_delay)
    }

    pub(super) fn has_offers(&self) -> bool {
        !self.offers.is_empty()
    }

    pub(super) fn window_bytes(&self) -> usize {
        self.window.bytes()
    }

    pub(super) fn offer(
        &mut self,
        now: Time,
        to: NodeId,
        outline: &Outline,
        cache: &mut Cache,
    ) -> Option<(Frame, Receipt)> {
        let Outline { shard, kind, .. } = *outline;
        let bytes_max = if matches!(kind, Kind::Request | Kind::Reply) {
            CLIENT_BYTES_MAX
        } else {
            OFFERED_BYTES_MAX
        };
        if self.offered_bytes >= bytes_max || self.offers.len() >= OFFERS_MAX {
            return None;
        }
        let (room, lifetime, is_stage) =
            (self.room(), lifetime(outline.bytes, self.stall()), kind == Kind::Stage);
        let (mut segments, mut named, mut carried, mut bytes) = (Vec::new(), Vec::new(), 0, 0);
        for (before, part) in &outline.parts {
            let (cached, name) = (cache.keep(now, part, lifetime), part.name);
            let is_new = cached.share_with(to);
            segments.extend((!before.is_empty()).then(|| Segment::Inline(before.clone())));
            // Another peer may be sending what a delta names.
            let may_carry = is_stage || !cached.is_staged && kind != Kind::Delta;
            if is_new && may_carry && carried + name.bytes <= room {
                carried += name.bytes;
                segments.push(Segment::Carried(name, part.bytes.clone()));
            } else {
                bytes += if is_new { name.bytes } else { 0 };
                named.push(Arc::clone(&cached.part));
                segments.push(Segment::Named(name));
            }
        }
        segments.push(Segment::Inline(outline.tail.clone()));
        let receipt = Receipt::default();
        let id = (is_stage || bytes > 0 || outline.bytes - carried > LARGE_BYTES).then(|| {
            self.last_id += 1;
            self.offered_bytes += bytes;
            let open =
                Open { shard, kind, _parts: named, bytes, sent: now, receipt: receipt.clone() };
            self.offers.insert(self.last_id, open);
            self.last_id
        });
        let mark = self.window.send(now, carried, self.window.bytes() / 2);
        Some((Frame::Offer(Offer { id, mark, shard, kind, segments }), receipt))
    }

    /// The bytes of parts that may go along with an offer.
    fn room(&self) -> usize {
        let (window, used) = (self.window.bytes(), self.window.in_flight());
        if used < 2 * window { window.saturating_sub(used).max(CARRIED_BYTES_MIN) } else { 0 }
    }

    /// Queues parts. Returns those that are gone.
    pub(super) fn want(
        &mut self,
        now: Time,
        parts: Vec<(Name, usize)>,
        cache: &Cache,
    ) -> Vec<Name> {
        if self.queue.is_empty() {
            self.moved = Some(now);
        }
        let mut gone = Vec::new();
        for (name, offset) in parts {
            let Some(part) = cache.get(name).filter(|_| offset < name.bytes) else {
                gone.push(name);
                continue;
            };
            self.last_id += 1;
            self.queue.insert(*self.queued.entry(name).or_insert(self.last_id), (part, offset));
        }
        gone
    }

    /// The next piece that fits the window: of the oldest part, or in turn with it, of a much shorter one.
    pub(super) fn next_piece(&mut self, now: Time) -> Option<Piece> {
        let (oldest, (part, _)) = self.queue.first_key_value()?;
        if self.window.in_flight() >= self.window.bytes() {
            return None;
        }
        let (shortest, key) = self.queued.first_key_value()?;
        self.has_passed = !self.has_passed && 4 * shortest.bytes <= part.name.bytes;
        let key = if self.has_passed { *key } else { *oldest };
        let ((part, next), bytes_max) = (self.queue.get_mut(&key)?, self.window.bytes() / 4);
        let (name, offset) = (part.name, *next);
        *next = name.bytes.min(offset + bytes_max);
        let bytes = part.bytes.slice(offset..*next);
        if *next == name.bytes {
            self.dequeue(name);
        }
        Some(Piece { name, offset, mark: self.window.send(now, bytes.len(), bytes_max), bytes })
    }

    fn dequeue(&mut self, name: Name) {
        if let Some(key) = self.queued.remove(&name) {
            self.queue.remove(&key);
        }
    }

    /// Returns how long the bytes were queued, if that exceeds the aim.
    pub(super) fn acknowledge(
        &mut self,
        now: Time,
        mark: u64,
        unwanted: Option<Name>,
    ) -> Option<Duration> {
        self.moved = Some(now);
        unwanted.into_iter().for_each(|name| self.dequeue(name));
        self.window.acknowledge(now, mark)
    }

    /// Closes an offer. Returns its shard if that waits for the receipt.
    pub(super) fn confirm(&mut self, id: u64) -> Option<ShardId> {
        let open = self.offers.remove(&id)?;
        self.offered_bytes -= open.bytes;
        open.receipt.0.store(true, Ordering::Release);
        (open.kind == Kind::Stage).then_some(open.shard)
    }

    /// The open offers, if the peer is taking bytes.
    pub(super) fn moving(&self, now: Time) -> impl Iterator<Item = (ShardId, Kind)> {
        let is_moving = self.moved.is_some_and(|at| now.since(at) < self.stall());
        self.offers.values().take_while(move |_| is_moving).map(|it| (it.shard, it.kind))
    }

    pub(super) fn tick(&mut self, now: Time) {
        self.window.expire(now, 3 * self.stall());
        if self.moved.is_some_and(|at| now.since(at) >= OFFER_TIME) {
            (self.queue, self.queued) = Default::default();
        }
        if self.queue.is_empty() {
            let expired = self.offers.extract_if(.., |_, it| now.since(it.sent) >= OFFER_TIME);
            self.offered_bytes -= expired.map(|(_, it)| it.bytes).sum::<usize>();
        }
    }
}
