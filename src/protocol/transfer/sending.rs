//! The sending side of large-value transfers on one link.
//!
//! A message is sent as an *offer*. Each large section of the message, a *part*, is either included in the offer
//! (*carried*), or replaced by its hash (*named*). The peer requests the named parts that it lacks, and this node sends
//! them in *pieces*, as the flow-control window allows. An offer is *open* until the peer confirms that it has all
//! parts.
//!
//! A large part for several receivers may be *striped*: each receiver fetches one range, its *stripe*, from this node
//! and forwards it to the other receivers. That is not always faster, so this node measures it in a *trial* (see
//! `trial`). The trial begins with a *probe*, during which all receivers fetch everything from this node. Receivers
//! that then gain too little from stripes *fall back* to fetching whole copies.
//!
//! # Withdrawing pushes
//!
//! Suppose that a client overwrites a large key faster than the link can carry it, so that pushes of v1, v2 and v3 are
//! queued. This node *withdraws* a push whose cells have all been overwritten, here v2. A later gossip round delivers
//! its dots. But if some bytes of v1 have been sent, v1 is finished. Otherwise each value would be abandoned for the
//! next, and none would ever arrive.
//!
//! Receivers can exchange stripes only if they fetch the same values. So once a striped push has started for one
//! receiver, it is not withdrawn from the others either, except from those that lag (`STARTED_PARTS_MAX`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::activity::RequestIds;
use super::cache::{Cache, Part, PartName, lifetime};
use super::frame::{Frame, Kind, Offer, Piece, Segment};
use super::outline::{LARGE_BYTES, Outline, Subject};
use super::padding::Padding;
use super::queue::{FORWARDED_OFFER_ID, Queue, QueuedRange, SendRank};
use super::receiving::Receiving;
use super::stripes::{STRIPED_BYTES_MIN, Striping};
use super::trial::TrialStats;
use super::window::{QueueDelay, Window};
use super::{LinkProperties, STALL_TIMEOUT};
use crate::protocol::model::estimate::Estimate;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::share::Share;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;

/// An offer may carry this many bytes of parts even if pieces fill the window, so that a small write does not wait for
/// a large one. But an offer carries none once twice the window is in flight.
const CARRIED_BYTES_ALLOWED_MIN: usize = 16 << 10;

/// An offer carries at most this many bytes of parts, or `quick_part_bytes_max` if that is more.
const CARRIED_BYTES_MAX: usize = 256 << 10;

/// Once the open offers to a peer have this many bytes of *new* parts, those that the peer is not known to have,
/// further messages to it are dropped. The protocol retries them. Clients' requests and replies have
/// `OFFERED_CLIENT_BYTES_MAX` instead.
const OFFERED_BYTES_MAX: usize = 128 << 20;

/// A second limit like `OFFERED_BYTES_MAX`, as a fraction of the node's memory limit. `is_overloaded` says which offers
/// count against it.
const OFFERED_SHARE: Share = Share { divisor: 8, bytes_min: 8 << 20 };

/// The limit for clients' requests and replies, which are not retried. It fits sixteen values of the largest size.
pub(super) const OFFERED_CLIENT_BYTES_MAX: usize = 1 << 30;

/// The maximum number of open offers per link.
pub(super) const OFFERS_MAX: usize = 16_384;

/// How long an offer stays open while the peer fetches nothing over this link. It may be fetching the parts from
/// another node.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);

/// A receiver may get the same piece of a stripe twice, from the stripe's forwarder and from this node. Small pieces
/// keep that waste low. So such a piece has at most `max(part size / STRIPE_PIECE_DIVISOR, SHORT_STRIPE_PIECE_BYTES)`
/// bytes.
const STRIPE_PIECE_DIVISOR: usize = 32;
const SHORT_STRIPE_PIECE_BYTES: usize = 16 << 10;

/// A piece of a whole copy has at most the window's size divided by this, so that several pieces are in flight.
const PIECES_PER_WINDOW: usize = 4;

/// After this many stall timeouts, the window stops waiting for an acknowledgement.
const STALL_TIMEOUTS_PER_ACK: u32 = 3;

/// The time that striping costs in addition to its round trips.
const STRIPING_OVERHEAD: Duration = Duration::from_millis(4);

/// A receiver lags if this many parts of striped pushes have started for it and are not confirmed yet.
const STARTED_PARTS_MAX: usize = 3;

/// Says whether a peer has all parts of an offer. The open offer has one clone, and the caller of `offer` gets the
/// other. A voter keeps its clone when it *stages* a large log entry, which means that it sends the entry to the other
/// voters before proposing it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Receipt(Arc<AtomicBool>);

/// The sending side of one link, with the link's estimates.
#[derive(Debug, Default)]
pub(super) struct Sending {
    /// Whether `set_link` has described the link. A frame can also cross a link that is not announced, or has just closed.
    /// Such a link is not measured, and gets no reports.
    pub(super) is_up: bool,
    /// Whether the link is neither relayed nor within one machine.
    is_direct: bool,
    pub(super) estimate: Estimate,
    pub(super) trial_stats: TrialStats,
    pub(super) padding: Padding,
    /// The IDs of the open offers that have a new part large enough for stripes, and whose receivers forward stripes to
    /// each other. These offers take part in the trial.
    striped_offer_ids: BTreeSet<u64>,
    window: Window,
    /// The delay that this node's transfers currently add to a round trip.
    queue_delay: Duration,
    open_offers: BTreeMap<u64, OpenOffer>,
    /// The total size of the `new_parts` of all open offers.
    offered_bytes: usize,
    /// The ranges of parts that the peer has requested.
    queue: Queue,
    /// The parts that can still be withdrawn: only one push refers to them, and none of their bytes have been sent.
    withdrawable_parts: BTreeSet<PartName>,
    /// The last ID assigned to an offer or a request. `id_at_last_tick` is its value at the last tick.
    last_id: u64,
    id_at_last_tick: u64,
    /// When the peer last acknowledged bytes, or requested some while none were queued.
    progressed_at: Option<Time>,
}

/// An offer that the peer has yet to confirm.
#[derive(Debug)]
struct OpenOffer {
    shard: ShardId,
    kind: Kind,
    subject: Subject,
    /// Keeps the parts in the cache.
    parts: Vec<Arc<Part>>,
    /// The parts that the peer is not known to have, and will probably request.
    new_parts: Vec<PartName>,
    sent_at: Time,
    receipt: Receipt,
}

/// A message as it is offered to one peer.
#[derive(Default)]
struct OfferContent {
    segments: Vec<Segment>,
    /// The parts that the offer names but does not carry.
    named_parts: Vec<Arc<Part>>,
    /// Those named parts that the peer is not known to hold.
    new_parts: Vec<PartName>,
    /// The bytes of the parts that the offer carries.
    carried_bytes: usize,
}

impl OpenOffer {
    fn new_bytes(&self) -> usize {
        self.new_parts.iter().map(|it| it.bytes).sum()
    }
}

impl Receipt {
    pub(crate) fn is_confirmed(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Whether the other clone of this receipt still exists. If the caller of `offer` asks, that means that the offer
    /// is still open, so the peer may yet confirm it. If the offer asks, it means that the caller still waits for the
    /// confirmation.
    pub(crate) fn has_other_holder(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl Sending {
    pub(super) fn set_link(&mut self, LinkProperties { round_trip, is_direct }: LinkProperties) {
        (self.is_up, self.is_direct) = (true, is_direct);
        self.estimate.begin(round_trip);
    }

    /// Whether this node may fetch stripes from the peer as a forwarder.
    pub(super) fn can_be_forwarder(&self) -> bool {
        self.is_direct
    }

    /// Whether to try stripes with this peer: the link is direct, and the peer has not fallen back to whole copies.
    pub(super) fn should_stripe(&self, now: Time) -> bool {
        self.is_direct && !self.trial_stats.has_fallen_back(now)
    }

    /// Whether a striped offer is open.
    pub(super) fn has_striped_offers(&self) -> bool {
        !self.striped_offer_ids.is_empty()
    }

    fn round_trip(&self) -> Duration {
        self.estimate.round_trip().unwrap_or_default()
    }

    /// Returns the size up to which a part is sent so quickly that striping it, or waiting for a request, would only
    /// add round trips.
    pub(super) fn quick_part_bytes_max(&self) -> usize {
        self.window.bytes_delivered_in(STRIPING_OVERHEAD + 4 * self.round_trip())
    }

    /// Returns the bytes per second that the link has recently delivered, alongside this node's other traffic.
    pub(super) fn recent_rate(&self) -> usize {
        self.window.bytes_delivered_in(Duration::from_secs(1))
    }

    pub(super) fn set_queue_delay(&mut self, delay: Duration) {
        self.queue_delay = delay;
    }

    /// Returns the time without progress after which a transfer on this link counts as stalled.
    pub(super) fn stall_timeout(&self) -> Duration {
        STALL_TIMEOUT + 4 * (self.round_trip() + self.queue_delay)
    }

    /// Whether no requested range is queued.
    pub(super) fn is_queue_empty(&self) -> bool {
        self.queue.len() == 0
    }

    pub(super) fn has_offers(&self) -> bool {
        !self.open_offers.is_empty()
    }

    pub(super) fn window_bytes(&self) -> usize {
        self.window.bytes()
    }

    /// Builds the frame that offers a message, and tracks the offer if it needs a confirmation. Returns `None` if too
    /// much already waits for the peer.
    ///
    /// `forwarders` lists the receivers that exchange stripes. With `is_source_only` they begin by fetching everything
    /// from this node.
    pub(super) fn offer(
        &mut self,
        now: Time,
        to: NodeId,
        outline: &Outline,
        (forwarders, is_source_only): (Vec<NodeId>, bool),
        cache: &mut Cache,
    ) -> Option<(Frame, Receipt)> {
        let Outline { shard, kind, .. } = *outline;
        if !self.has_room_for(kind, cache) {
            return None;
        }
        let carried_bytes_max = self.carried_bytes_max();
        let receiver_index = forwarders.iter().position(|it| *it == to);
        // A consensus message has forwarders only so that a lagging voter can fetch its parts from other peers. That
        // voter forwards nothing itself.
        let is_forwarder = receiver_index.is_some() && kind != Kind::Log;
        // The other receivers wait for this one to fetch and forward its stripe. So a part that is large enough for
        // stripes is only named, and never carried.
        let carried_bytes_max = if is_forwarder {
            carried_bytes_max.min(STRIPED_BYTES_MIN - 1)
        } else {
            carried_bytes_max
        };
        let OfferContent { segments, named_parts, new_parts, carried_bytes } =
            self.build_content(now, to, outline, carried_bytes_max, cache);
        let receipt = Receipt::default();
        let is_in_trial = is_forwarder && new_parts.iter().any(|it| it.bytes >= STRIPED_BYTES_MIN);
        // An open offer keeps its named parts in the cache. That is needed if the peer will probably request some. It
        // is also a precaution if the named parts are large, because the peer may have dropped them from its own cache.
        // The offer of a staged entry is always opened, because the caller waits for its receipt.
        let needs_confirmation = kind == Kind::Stage
            || !new_parts.is_empty()
            || outline.bytes - carried_bytes > LARGE_BYTES;
        let id = needs_confirmation.then(|| {
            self.last_id += 1;
            let (subject, receipt) = (outline.subject.clone(), receipt.clone());
            let open = OpenOffer {
                shard,
                kind,
                subject,
                parts: named_parts,
                new_parts,
                sent_at: now,
                receipt,
            };
            self.offered_bytes += open.new_bytes();
            self.open_offers.insert(self.last_id, open);
            self.last_id
        });
        self.striped_offer_ids.extend(id.filter(|_| is_in_trial));
        // A mark is a number that the peer must acknowledge. One is added for every half window of carried bytes.
        let mark = self.window.record_sent(now, carried_bytes, self.window.bytes() / 2);
        let offer = Offer { id, mark, shard, kind, segments };
        let frame = match receiver_index {
            Some(receiver_index) => {
                Frame::Striped(offer, Striping { forwarders, receiver_index, is_source_only })
            }
            None => Frame::Offer(offer),
        };
        Some((frame, receipt))
    }

    /// Whether the open offers leave room for another one of this kind.
    fn has_room_for(&self, kind: Kind, cache: &Cache) -> bool {
        let bytes_max = if matches!(kind, Kind::Request | Kind::Reply) {
            OFFERED_CLIENT_BYTES_MAX
        } else if self.is_overloaded(OFFERED_SHARE.of(cache.memory_limit)) {
            return false;
        } else {
            OFFERED_BYTES_MAX
        };
        self.offered_bytes < bytes_max && self.open_offers.len() < OFFERS_MAX
    }

    /// Caches a message's parts, and decides for each whether the offer carries it or only names it.
    fn build_content(
        &mut self,
        now: Time,
        to: NodeId,
        outline: &Outline,
        carried_bytes_max: usize,
        cache: &mut Cache,
    ) -> OfferContent {
        let kind = outline.kind;
        let lifetime = lifetime(outline.bytes, self.stall_timeout());
        let OfferContent { mut segments, mut named_parts, mut new_parts, mut carried_bytes } =
            OfferContent::default();
        for (inline_bytes, part) in &outline.parts {
            let (cached, name) = (cache.insert(now, part, lifetime), part.name);
            // A part is new if the peer is not known to have it.
            let is_new = cached.add_holder(to);
            segments
                .extend((!inline_bytes.is_empty()).then(|| Segment::Inline(inline_bytes.clone())));
            // Do not carry a part that the peer may already be getting from another node. That applies to all parts of
            // a delta. It also applies to the parts of a staged entry, which its proposer sends to all voters, except
            // in the proposer's own offer.
            let may_carry = kind == Kind::Stage || !cached.is_staged && kind != Kind::Delta;
            if is_new && may_carry && carried_bytes + name.bytes <= carried_bytes_max {
                carried_bytes += name.bytes;
                segments.push(Segment::Carried(name, part.bytes.clone()));
            } else {
                new_parts.extend(is_new.then_some(name));
                // A part that a second message needs can no longer be withdrawn.
                if is_new && kind == Kind::Push {
                    self.withdrawable_parts.insert(name)
                } else {
                    self.withdrawable_parts.remove(&name)
                };
                named_parts.push(Arc::clone(&cached.part));
                segments.push(Segment::Named(name));
            }
        }
        segments.push(Segment::Inline(outline.tail.clone()));
        OfferContent { segments, named_parts, new_parts, carried_bytes }
    }

    /// Whether the open offers have at least `bytes_max` bytes of new parts. The largest offer does not count. Neither
    /// do those that clients wait for: requests, replies and staged entries.
    fn is_overloaded(&self, bytes_max: usize) -> bool {
        let is_awaited =
            // If the caller still holds the receipt, the offer is an entry that is being staged.
            |it: &OpenOffer| it.receipt.has_other_holder() || matches!(it.kind, Kind::Request | Kind::Reply);
        let sizes =
            self.open_offers.values().filter(|it| !is_awaited(it)).map(OpenOffer::new_bytes);
        self.offered_bytes >= bytes_max
            && sizes.clone().sum::<usize>() - sizes.max().unwrap_or(0) >= bytes_max
    }

    /// Returns how many bytes of parts an offer may carry: about the free space in the window, and none if twice the
    /// window is in flight. Without a limit, a long offer would delay the frames behind it, such as this node's own
    /// requests for parts.
    fn carried_bytes_max(&self) -> usize {
        let (window, in_flight_bytes) = (self.window.bytes(), self.window.in_flight_bytes());
        let bytes_max = self.quick_part_bytes_max().max(CARRIED_BYTES_MAX);
        if in_flight_bytes < 2 * window {
            window.saturating_sub(in_flight_bytes).clamp(CARRIED_BYTES_ALLOWED_MIN, bytes_max)
        } else {
            0
        }
    }

    /// Queues a range of one of this node's parts, which the peer has requested. Returns false if the part is no longer
    /// cached or the range is invalid.
    ///
    /// For a stripe, `offer_id` is the ID of its offer. The queue sorts the stripe by that ID, so it is sent before the
    /// parts of later offers.
    pub(super) fn on_want(
        &mut self,
        now: Time,
        (name, range): (PartName, Range<usize>),
        offer_id: Option<u64>,
        cache: &Cache,
    ) -> bool {
        let part = cache.get(name).filter(|_| !range.is_empty() && range.end <= name.bytes);
        let Some(part) = part else { return false };
        self.enqueue(now, (name, range), offer_id, Some(part));
        true
    }

    /// Handles the peer's request that this node forward a stripe of another node's part. The stripe is queued behind
    /// all of this node's own parts. An empty range cancels the request.
    pub(super) fn on_forward(&mut self, now: Time, name: PartName, range: Range<usize>) {
        if range.is_empty() {
            self.queue.remove((name, range.end));
        } else {
            self.enqueue(now, (name, range), Some(FORWARDED_OFFER_ID), None);
        }
    }

    /// Queues a range. `offer_id` is set for a stripe, and `part` is `None` for a forwarded stripe.
    fn enqueue(
        &mut self,
        now: Time,
        (name, range): (PartName, Range<usize>),
        offer_id: Option<u64>,
        part: Option<Arc<Part>>,
    ) {
        // Only stripes need this limit, because there can be no more whole parts than the cache has. If a range is
        // dropped here, the peer requests it again.
        if offer_id.is_some() && self.queue.len() >= OFFERS_MAX {
            return;
        }
        if self.queue.has_no_own_parts() {
            self.progressed_at = Some(now);
        }
        self.last_id += 1;
        let rank =
            SendRank { offer_id: offer_id.unwrap_or(self.last_id), request_id: self.last_id };
        let is_stripe = offer_id.is_some();
        self.queue.insert(
            (name, range.end),
            QueuedRange { rank, next_offset: range.start, is_stripe, part },
        );
    }

    /// Resumes forwarding a part after more of it has arrived. Returns whether the peer was waiting for it.
    pub(super) fn resume(&mut self, name: PartName) -> bool {
        self.queue.resume(name)
    }

    pub(super) fn next_padding(&mut self, now: Time) -> Option<Frame> {
        self.padding.next_frame(now, &mut self.window)
    }

    /// Takes the next piece whose bytes are available on this node, if the window has room.
    pub(super) fn next_piece(
        &mut self,
        now: Time,
        cache: &Cache,
        receiving: &Receiving,
        is_probing: bool,
    ) -> Option<Piece> {
        while self.window.in_flight_bytes() < self.window.bytes() {
            let (key @ (name, end), queued) = self.queue.next_range()?;
            let (offset, is_stripe) = (queued.next_offset, queued.is_stripe);
            let part = queued.part.clone().or_else(|| cache.get(name));
            let available = match &part {
                Some(part) => part.bytes.get(offset..end),
                // This node forwards the part while it is still receiving it.
                None => receiving.assembly(name).and_then(|it| it.bytes_from(offset)),
            };
            let Some(available) = available else {
                self.queue.suspend(key);
                continue;
            };
            let remaining = available.len().min(end - offset);
            let is_in_trial = is_stripe && self.striped_offer_ids.contains(&queued.rank.offer_id);
            let has_fallen_back = is_in_trial && self.trial_stats.has_fallen_back(now);
            let bytes_max = if is_stripe {
                SHORT_STRIPE_PIECE_BYTES.max(name.bytes / STRIPE_PIECE_DIVISOR)
            } else {
                usize::MAX
            };
            // Stripes have a tighter limit on the bytes in flight than the window. But a receiver that has fallen back
            // forwards nothing, so it gets the full window.
            let (length, mark) = if is_stripe && !has_fallen_back {
                let piece_bytes = self.window.stripe_piece_bytes(self.round_trip(), bytes_max)?;
                // Send a short remainder with this piece, instead of in a tiny piece of its own.
                let length =
                    if remaining < piece_bytes + piece_bytes / 2 { remaining } else { piece_bytes };
                (length, Some(self.window.record_sent_stripe(now, length)))
            } else {
                let piece_bytes = bytes_max.min(self.window.bytes() / PIECES_PER_WINDOW);
                let length = remaining.min(piece_bytes);
                (length, self.window.record_sent(now, length, piece_bytes))
            };
            let bytes = match &part {
                Some(part) => part.bytes.slice_ref(&available[..length]),
                None => Bytes::copy_from_slice(&available[..length]),
            };
            self.withdrawable_parts.remove(&name);
            self.queue.advance(key, offset + length);
            // This tells the receiver to fetch all stripes from this node, and none from forwarders.
            let is_source_only = has_fallen_back || is_in_trial && is_probing;
            return Some(Piece { name, offset, mark, bytes, is_source_only });
        }
        None
    }

    /// Handles the peer's acknowledgement of `mark`, and returns the number of acknowledged bytes. `unwanted` is a part
    /// that the peer no longer needs.
    pub(super) fn acknowledge(
        &mut self,
        now: Time,
        mark: u64,
        unwanted: Option<PartName>,
        queue_delay: &mut QueueDelay,
    ) -> usize {
        self.progressed_at = Some(now);
        unwanted.into_iter().for_each(|name| self.queue.remove_part(name));
        self.window.acknowledge(now, mark, &self.estimate, queue_delay)
    }

    /// Closes an offer that the peer has confirmed. For a staged entry, returns the shard that waits for the receipt.
    pub(super) fn confirm_offer(&mut self, id: u64) -> Option<ShardId> {
        let open = self.close_offer(id)?;
        open.receipt.0.store(true, Ordering::Release);
        if open.new_parts.iter().any(|it| it.bytes >= STRIPED_BYTES_MIN) {
            self.trial_stats.count_fetched_value();
        }
        (open.kind == Kind::Stage).then_some(open.shard)
    }

    fn close_offer(&mut self, id: u64) -> Option<OpenOffer> {
        let open = self.open_offers.remove(&id)?;
        self.striped_offer_ids.remove(&id);
        self.offered_bytes -= open.new_bytes();
        for name in &open.new_parts {
            self.withdrawable_parts.remove(name);
        }
        Some(open)
    }

    /// Returns the parts of open striped offers that have started sending.
    pub(super) fn started_parts(&self) -> impl Iterator<Item = PartName> {
        let parts = self
            .striped_offer_ids
            .iter()
            .filter_map(|id| self.open_offers.get(id))
            .flat_map(|it| &it.new_parts);
        parts.copied().filter(|it| !self.withdrawable_parts.contains(it))
    }

    /// Keeps `started_parts`, which have started sending to some receiver, from being withdrawn on this link. Does
    /// nothing if this link's receiver lags, so that it can skip those values and catch up.
    pub(super) fn mark_started(&mut self, started_parts: &BTreeSet<PartName>) {
        let keeps_up = || self.started_parts().nth(STARTED_PARTS_MAX - 1).is_none();
        if self.has_striped_offers() && keeps_up() {
            self.withdrawable_parts.retain(|it| !started_parts.contains(it));
        }
    }

    /// Withdraws the shard's unsent pushes whose cells have all been overwritten, and returns their offer IDs.
    ///
    /// A push is withdrawn only once the peer has requested its parts. That shows that the offer has arrived, so the
    /// withdrawal cannot overtake it.
    pub(super) fn withdraw_pushes(
        &mut self,
        shard: ShardId,
        is_still_stored: impl Fn(Dot) -> bool,
    ) -> BTreeSet<u64> {
        let is_queued_unsent = |name: &PartName| {
            self.withdrawable_parts.contains(name) && self.queue.has_ready_range(*name)
        };
        let is_obsolete = |(_, open): &(&u64, &OpenOffer)| {
            open.shard == shard
                && !open.new_parts.is_empty()
                && open.new_parts.iter().all(is_queued_unsent)
                && matches!(&open.subject, Subject::Cells(dots) if !dots.iter().any(|dot| is_still_stored(*dot)))
        };
        let obsolete =
            BTreeSet::from_iter(self.open_offers.iter().filter(is_obsolete).map(|(id, _)| *id));
        for id in &obsolete {
            self.close_offer(*id)
                .into_iter()
                .flat_map(|it| it.new_parts)
                .for_each(|name| self.queue.remove_part(name));
        }
        obsolete
    }

    /// Whether a later [`Self::withdraw_pushes`] could find anything.
    pub(super) fn has_withdrawable(&self) -> bool {
        !self.withdrawable_parts.is_empty()
    }

    /// Whether the link is active: the peer has acknowledged or requested bytes within the stall timeout.
    pub(super) fn is_active(&self, now: Time) -> bool {
        self.progressed_at.is_some_and(|at| now.since(at) < self.stall_timeout())
    }

    /// Whether the link is active, and the peer has yet to receive this part.
    pub(super) fn is_sending_part(&self, now: Time, name: PartName) -> bool {
        let mut offered = self.open_offers.values().flat_map(|it| &it.parts);
        self.is_active(now)
            && (self.queue.has_ready_range(name) || offered.any(|it| it.name == name))
    }

    /// Returns the shard and kind of each open offer, or nothing if the link is not active.
    pub(super) fn active_offers(&self, now: Time) -> impl Iterator<Item = (ShardId, Kind)> {
        let is_active = self.is_active(now);
        self.open_offers.values().take_while(move |_| is_active).map(|it| (it.shard, it.kind))
    }

    /// Returns the request IDs in the open offers of one kind, or none if the link is not active.
    pub(super) fn active_requests(&self, now: Time, kind: Kind) -> RequestIds {
        let (mut request_ids, is_active) = (RequestIds::default(), self.is_active(now));
        for open in self.open_offers.values().take_while(|_| is_active).filter(|it| it.kind == kind)
        {
            if let Subject::Requests(ids) = &open.subject {
                request_ids.append(ids);
            }
        }
        request_ids
    }

    /// Handles timeouts: drops the peer's outdated requests for ranges, stops waiting for overdue acknowledgements, and
    /// closes old offers.
    pub(super) fn tick(&mut self, now: Time, receiving: &Receiving) {
        let id_at_last_tick = std::mem::replace(&mut self.id_at_last_tick, self.last_id);
        self.queue.drop_stale_stripes(id_at_last_tick, |name| receiving.assembly(name).is_some());
        self.window.expire_marks(now, STALL_TIMEOUTS_PER_ACK * self.stall_timeout());
        if self.progressed_at.is_some_and(|at| now.since(at) >= OFFER_TIMEOUT) {
            self.queue = Queue::default();
        }
        while self.queue.has_no_own_parts()
            && let Some((&id, oldest)) = self.open_offers.first_key_value()
            && now.since(oldest.sent_at) >= OFFER_TIMEOUT
        {
            self.close_offer(id);
        }
    }
}
