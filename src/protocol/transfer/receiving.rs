//! The receiving side of large-value transfers.
//!
//! A peer offers a message in which the large sections, its *parts*, may be replaced by their hashes. This node *parks*
//! the message, fetches the parts that it lacks piece by piece, and delivers the message once it is complete.
//!
//! Each missing part is fetched from one peer, its *source*. If peers A and B both offer messages that need a part,
//! only A is asked. If A stalls or disconnects, B becomes the source and sends the rest.
//!
//! A part that goes to several receivers may be divided into ranges, called *stripes*. Each receiver fetches one stripe
//! from the source, and is that stripe's *forwarder* for the other receivers. Forwarders only reduce the source's load:
//! the source can always send their stripes instead.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::cache::{Cache, Part, PartName, lifetime};
use super::frame::{Frame, Kind, Offer, Piece, Segment};
use super::sending::{OFFERED_CLIENT_BYTES_MAX, OFFERS_MAX, Sending};
use super::stripes::{Assembly, StripeRoutes};
use super::{Actions, WAIT_MAX};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;

/// The longest message: the largest value, with room to spare.
const MESSAGE_BYTES_MAX: usize = 72 << 20;

/// The maximum bytes that parked messages contain inline or have requested. A part that several of them need counts
/// only for the one that requested it.
const PARKED_BYTES_MAX: usize = 2 * OFFERED_CLIENT_BYTES_MAX;

/// The maximum number of parked messages, from all peers together.
const PARKED_MESSAGES_MAX: usize = 4 * OFFERS_MAX;

/// If a source keeps sending other parts, but no piece of one part for this many stall timeouts, that part is requested
/// again.
const STALL_TIMEOUTS_BEFORE_REPEAT: u32 = 3;

/// If a forwarder sends nothing for this long, its stripe may be requested from the source instead, even if only a
/// little of the stripe is missing.
const FORWARDER_TIMEOUT: Duration = Duration::from_millis(100);

/// A message whose parts have all arrived.
#[derive(Debug)]
pub(crate) struct ArrivedMessage {
    pub(crate) from: NodeId,
    pub(crate) kind: Kind,
    segments: Vec<Bytes>,
}

/// A node's parked messages from all peers, and the downloads of their missing parts.
#[derive(Debug, Default)]
pub(super) struct Receiving {
    /// The incomplete messages, keyed in order of arrival.
    parked: BTreeMap<u64, ParkedMessage>,
    parked_bytes: usize,
    last_parked_key: u64,
    fetches: BTreeMap<PartName, Fetch>,
    /// When each peer last sent a piece.
    last_piece_at: BTreeMap<NodeId, Time>,
    /// For each source, the total bytes of its parts that have arrived, directly or through forwarders. Each `Ack`
    /// reports this to the source.
    arrived_bytes: BTreeMap<NodeId, u64>,
}

/// An offered message that waits for parts.
#[derive(Debug)]
struct ParkedMessage {
    from: NodeId,
    /// The time without a piece after which the message's sender counts as stalled. But once that sender has been
    /// silent for half of this time, the message's parts are already requested from other peers that have offered them.
    stall_timeout: Duration,
    /// How long the message's parts stay cached.
    cache_lifetime: Duration,
    parked_at: Time,
    /// How much this message has added to `parked_bytes`.
    charged_bytes: usize,
    offer: Offer,
    parts: BTreeMap<PartName, Arc<Part>>,
    /// The parts that have not arrived. Names sort by length, so the last is the largest part.
    missing: BTreeSet<PartName>,
}

/// The download of one missing part.
#[derive(Debug)]
struct Fetch {
    assembly: Assembly,
    source: NodeId,
    began_at: Time,
    /// When the part was last requested, or a piece of it last arrived.
    active_at: Time,
    /// The keys of the parked messages that need the part.
    parked_keys: BTreeSet<u64>,
}

impl ArrivedMessage {
    pub(crate) fn bytes(&self) -> usize {
        self.segments.iter().map(Bytes::len).sum()
    }

    /// Returns the message exactly as the sender encoded it.
    pub(crate) fn into_encoded(self) -> Vec<u8> {
        self.segments.concat()
    }
}

impl ParkedMessage {
    fn is_delta_of(&self, shard: ShardId) -> bool {
        (self.offer.shard, self.offer.kind) == (shard, Kind::Delta)
    }

    /// Adds a complete part to the message and to the cache.
    fn add_part(&mut self, now: Time, part: &Arc<Part>, cache: &mut Cache) {
        let cached = cache.insert(now, part, self.cache_lifetime);
        cached.add_holder(self.from);
        cached.is_staged |= self.offer.kind == Kind::Stage;
        self.parts.insert(part.name, Arc::clone(&cached.part));
        self.missing.remove(&part.name);
    }

    /// Tells the sender that it need not keep the offer's parts any longer. Only an offer with an id expects this.
    fn send_done(&self, actions: &mut Actions) {
        self.offer.id.into_iter().for_each(|id| actions.send_control(self.from, &Frame::Done(id)));
    }

    /// Confirms the complete message to its sender, and hands it to the caller. The exception is a log entry that was
    /// sent ahead of its proposal (`Kind::Stage`): its parts only stay in the cache.
    fn deliver(self, actions: &mut Actions) {
        self.send_done(actions);
        let Self { from, offer: Offer { kind, segments, .. }, parts, .. } = self;
        let segment_bytes = |segment| match segment {
            Segment::Inline(bytes) => Some(bytes),
            Segment::Named(name) | Segment::Carried(name, _) => {
                Some(parts.get(&name)?.bytes.clone())
            }
        };
        if kind != Kind::Stage
            && let Some(segments) = segments.into_iter().map(segment_bytes).collect()
        {
            actions.arrived.push(ArrivedMessage { from, kind, segments });
        }
    }
}

impl Fetch {
    /// Returns the id of the source's offer, which is needed to request single stripes from it (`Frame::WantRange`).
    /// Returns `None` if the part is not striped.
    fn striped_offer_id(&self, parked: &BTreeMap<u64, ParkedMessage>) -> Option<u64> {
        let waiting_messages = self.parked_keys.iter().filter_map(|key| parked.get(key));
        let mut from_source = waiting_messages.filter(|it| it.from == self.source);
        from_source.find_map(|it| it.offer.id).filter(|_| self.assembly.is_striped())
    }

    /// Returns the missing ranges that are expected from the source.
    fn ranges_from_source(&self) -> impl Iterator<Item = Range<usize>> {
        self.assembly
            .incomplete_stripes()
            .filter(|it| it.forwarder.is_none())
            .map(|it| it.missing.clone())
    }

    /// Returns when the fetch began or last received bytes, or when its source last sent a piece of any part, whichever
    /// is latest.
    fn progressed_at(&self, last_piece_at: &BTreeMap<NodeId, Time>) -> Time {
        let received_at = self.assembly.received_at();
        last_piece_at.get(&self.source).map_or(received_at, |at| received_at.max(*at))
    }
}

impl Receiving {
    /// Returns the reassembly buffer of a part that is being fetched.
    pub(super) fn assembly(&self, name: PartName) -> Option<&Assembly> {
        self.fetches.get(&name).map(|it| &it.assembly)
    }

    #[cfg(any(test, feature = "cli"))]
    pub(super) fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }

    /// Handles an offer: delivers its message if all parts are included or cached, and otherwise parks it. `link` is
    /// the link to `from`, and `routes` says which peers forward stripes.
    pub(super) fn on_offer(
        &mut self,
        now: Time,
        (from, link): (NodeId, &Sending),
        (mut offer, routes): (Offer, StripeRoutes),
        cache: &mut Cache,
        actions: &mut Actions,
    ) {
        // An offer or piece has a `mark` if its sender wants an acknowledgement, for flow control.
        if let Some(mark) = offer.mark {
            actions.send_control(from, &Frame::Ack { mark, unwanted: None, arrived: None });
        }
        let length = offer.segments.iter().map(Segment::bytes).fold(0, usize::saturating_add);
        if length > MESSAGE_BYTES_MAX {
            return;
        }
        // `present` collects the parts that the offer includes or the cache has. `missing` first lists all parts, and
        // `add_part` below removes the present ones.
        let (mut present, mut missing, mut inline_bytes) = (Vec::new(), BTreeSet::new(), 0);
        for segment in &mut offer.segments {
            let (name, part) = match segment {
                Segment::Inline(inline) => {
                    inline_bytes += inline.len();
                    continue;
                }
                Segment::Named(name) => (*name, cache.get(*name)),
                Segment::Carried(name, carried) => {
                    (*name, Part::received(*name, std::mem::take(carried)))
                }
            };
            *segment = Segment::Named(name);
            missing.insert(name);
            present.extend(part);
        }
        let stall_timeout = link.stall_timeout();
        let (lifetime, parts) = (lifetime(length, stall_timeout), BTreeMap::new());
        let mut parked = ParkedMessage {
            from,
            stall_timeout,
            cache_lifetime: lifetime,
            parked_at: now,
            charged_bytes: inline_bytes,
            offer,
            parts,
            missing,
        };
        for part in present {
            parked.add_part(now, &part, cache);
            // Other parked messages may be waiting for the same part.
            self.on_part_complete(now, &part, cache, actions);
        }
        if parked.missing.is_empty() {
            parked.deliver(actions)
        } else {
            self.park(now, parked, &routes, actions)
        }
    }

    /// Parks a message, and requests the missing parts that are not being fetched yet. Drops the message if too much is
    /// parked.
    fn park(
        &mut self,
        now: Time,
        mut parked: ParkedMessage,
        routes: &StripeRoutes,
        actions: &mut Actions,
    ) {
        if self.is_retransmission(&parked) {
            return parked.send_done(actions);
        }
        if self.parked.len() >= PARKED_MESSAGES_MAX || self.parked_bytes >= PARKED_BYTES_MAX {
            return;
        }
        let is_silent = |fetch: &Fetch| {
            let last_piece_at = self.last_piece_at.get(&fetch.source);
            let active_at = last_piece_at.map_or(fetch.active_at, |at| fetch.active_at.max(*at));
            now.since(active_at) >= parked.stall_timeout / 2
        };
        let has_silent_source =
            parked.missing.iter().filter_map(|name| self.fetches.get(name)).any(is_silent);
        self.last_parked_key += 1;
        let mut new_fetches = Vec::new();
        for name in &parked.missing {
            let fetch = self.fetches.entry(*name).or_insert_with(|| {
                new_fetches.push(*name);
                parked.charged_bytes += name.bytes;
                let (assembly, parked_keys) =
                    (Assembly::new(now, name.bytes, routes), BTreeSet::new());
                Fetch { assembly, source: parked.from, began_at: now, active_at: now, parked_keys }
            });
            fetch.parked_keys.insert(self.last_parked_key);
        }
        let source = parked.from;
        self.parked_bytes += parked.charged_bytes;
        self.parked.insert(self.last_parked_key, parked);
        self.request_parts(source, &new_fetches, actions);
        self.request_forwarded_stripes(new_fetches, actions);
        // This message needs a part that is already being fetched from a source that has gone silent. The message's
        // sender has that part too, so run `tick` now, which switches to another source.
        if has_silent_source {
            self.tick(now, actions);
        }
    }

    /// Whether `parked` is a consensus message with the same contents as one that is already parked, so that parking it
    /// too would add nothing.
    fn is_retransmission(&self, parked: &ParkedMessage) -> bool {
        let fetch = parked.missing.last().and_then(|name| self.fetches.get(name));
        let mut others =
            fetch.into_iter().flat_map(|it| &it.parked_keys).filter_map(|key| self.parked.get(key));
        parked.offer.kind == Kind::Log
            && others.any(|it| it.offer.segments == parked.offer.segments)
    }

    /// Asks the forwarders for their stripes of these parts.
    fn request_forwarded_stripes(&self, names: Vec<PartName>, actions: &mut Actions) {
        for name in names {
            for stripe in self.assembly(name).into_iter().flat_map(Assembly::incomplete_stripes) {
                if let Some(forwarder) = stripe.forwarder {
                    actions.send_control(forwarder, &Frame::Forward(name, stripe.missing.clone()));
                }
            }
        }
    }

    /// Requests the outstanding ranges of these parts from `source`. A source that does not support stripes sends
    /// everything from the first gap on.
    fn request_parts(&self, source: NodeId, names: &[PartName], actions: &mut Actions) {
        let mut unstriped = Vec::new();
        for (name, fetch) in names.iter().filter_map(|it| self.fetches.get_key_value(it)) {
            if let Some(offer_id) = fetch.striped_offer_id(&self.parked) {
                for range in fetch.ranges_from_source() {
                    actions.send_control(source, &Frame::WantRange(offer_id, *name, range));
                }
            } else {
                let first_gap =
                    fetch.assembly.incomplete_stripes().map(|stripe| stripe.missing.start).min();
                unstriped.extend(first_gap.map(|offset| (*name, offset)));
            }
        }
        if !unstriped.is_empty() {
            actions.send_control(source, &Frame::Want(unstriped));
        }
    }

    /// Requests a lagging forwarder's stripe from the source instead, so that the source does not sit idle.
    fn reassign_lagging_stripe(&mut self, now: Time, name: PartName, actions: &mut Actions) {
        if let Some(fetch) = self.fetches.get_mut(&name)
            && let Some(offer_id) = fetch.striped_offer_id(&self.parked)
            && let Some((forwarder, missing)) =
                fetch.assembly.reassign_lagging_stripe(now, FORWARDER_TIMEOUT)
        {
            fetch.active_at = now;
            // An empty range cancels the request.
            actions.send_control(forwarder, &Frame::Forward(name, missing.end..missing.end));
            actions.send_control(fetch.source, &Frame::WantRange(offer_id, name, missing));
        }
    }

    /// Stores and acknowledges a piece, and delivers the messages that are now complete. With each piece, a source also
    /// says whether to fetch all stripes from it or to use the forwarders. If that has changed, this node requests the
    /// stripes from their new senders.
    pub(super) fn on_piece(
        &mut self,
        now: Time,
        (from, link): (NodeId, &Sending),
        piece: Piece,
        cache: &mut Cache,
        actions: &mut Actions,
    ) {
        let Piece { name, offset, mark, bytes, is_source_only } = piece;
        let mut fetch = self.fetches.get_mut(&name);
        let is_wanted = fetch.as_ref().is_some_and(|fetch| {
            fetch.source == from
                || fetch.assembly.incomplete_stripes().any(|stripe| stripe.forwarder == Some(from))
        });
        let new_bytes = fetch.as_mut().map_or(0, |it| it.assembly.add(now, offset, &bytes));
        if let Some(fetch) = &fetch {
            *self.arrived_bytes.entry(fetch.source).or_default() += new_bytes as u64;
        }
        self.last_piece_at.insert(from, now);
        if let Some(mark) = mark {
            let arrived = self.arrived_bytes.get(&from).copied().filter(|_| link.is_up);
            actions.send_control(
                from,
                &Frame::Ack { mark, unwanted: (!is_wanted).then_some(name), arrived },
            );
        }
        let Some(fetch) = fetch.filter(|_| new_bytes > 0) else { return };
        fetch.active_at = now;
        if let Some(offer_id) =
            fetch.striped_offer_id(&self.parked).filter(|_| fetch.source == from)
        {
            // Request the rest of each affected stripe from its new sender, and cancel it at the old one. A `Forward`
            // with an empty range cancels a request at a forwarder and at the source alike.
            for (forwarder, missing) in fetch.assembly.set_source_only(now, is_source_only) {
                let cancel = Frame::Forward(name, missing.end..missing.end);
                let (for_source, for_forwarder) = if is_source_only {
                    (Frame::WantRange(offer_id, name, missing), cancel)
                } else {
                    (cancel, Frame::Forward(name, missing))
                };
                actions.send_control(from, &for_source);
                actions.send_control(forwarder, &for_forwarder);
            }
        }
        let (source, is_striped) = (fetch.source, fetch.assembly.is_striped());
        let Some(assembled) = fetch.assembly.take_if_complete(now) else {
            return self.reassign_lagging_stripe(now, name, actions);
        };
        match Part::received(name, assembled) {
            Some(part) => self.on_part_complete(now, &part, cache, actions),
            // The bytes do not match the part's checksum. If the part was striped, a forwarder may be at fault, so
            // fetch all of it again from the source. Otherwise drop the source's messages that need it, and turn to
            // another peer.
            None if is_striped => self.request_parts(source, &[name], actions),
            None => self.on_gone(now, source, &[name], actions),
        }
    }

    /// Adds a complete part to the messages that wait for it, and delivers the messages that lack no other part.
    fn on_part_complete(
        &mut self,
        now: Time,
        part: &Arc<Part>,
        cache: &mut Cache,
        actions: &mut Actions,
    ) {
        for key in self.fetches.remove(&part.name).into_iter().flat_map(|it| it.parked_keys) {
            let Some(parked) = self.parked.get_mut(&key) else { continue };
            parked.add_part(now, part, cache);
            if parked.missing.is_empty()
                && let Some(parked) = self.parked.remove(&key)
            {
                self.parked_bytes -= parked.charged_bytes;
                parked.deliver(actions);
            }
        }
    }

    /// Drops the messages of `from` that need parts that it no longer has, and requests those parts from other peers.
    pub(super) fn on_gone(
        &mut self,
        now: Time,
        from: NodeId,
        names: &[PartName],
        actions: &mut Actions,
    ) {
        self.drop_where(|it| it.from == from && names.iter().any(|name| it.missing.contains(name)));
        self.tick(now, actions);
    }

    /// Drops the parked messages whose offers `from` has withdrawn.
    pub(super) fn on_withdrawn(&mut self, from: NodeId, offer_ids: &BTreeSet<u64>) {
        self.drop_where(|it| {
            it.from == from && it.offer.id.is_some_and(|id| offer_ids.contains(&id))
        });
    }

    /// Returns (source, size, missing bytes) of the largest part that the shard's oldest parked delta lacks.
    pub(super) fn awaited_delta(&self, shard: ShardId) -> Option<(NodeId, usize, usize)> {
        let parked = self.parked.values().find(|it| it.is_delta_of(shard))?;
        let (name, fetch) = self.fetches.get_key_value(parked.missing.last()?)?;
        Some((
            fetch.source,
            name.bytes,
            fetch.assembly.incomplete_stripes().map(|it| it.missing.len()).sum(),
        ))
    }

    /// Drops the parked chunks of a peer's deltas. Each is confirmed as if it had arrived, so that the peer stops
    /// keeping its parts.
    pub(super) fn drop_deltas(
        &mut self,
        now: Time,
        from: NodeId,
        shard: ShardId,
        actions: &mut Actions,
    ) {
        let is_dropped = |it: &ParkedMessage| it.from == from && it.is_delta_of(shard);
        self.parked.values().filter(|it| is_dropped(it)).for_each(|it| it.send_done(actions));
        self.drop_where(is_dropped);
        self.tick(now, actions);
    }

    pub(super) fn link_down(&mut self, peer: NodeId) {
        self.last_piece_at.remove(&peer);
        self.arrived_bytes.remove(&peer);
        self.drop_where(|it| it.from == peer);
    }

    /// Drops parked messages, and the fetches that no remaining message needs.
    fn drop_where(&mut self, should_drop: impl Fn(&ParkedMessage) -> bool) {
        let dropped = self.parked.extract_if(.., |_, it| should_drop(it));
        self.parked_bytes -= dropped.map(|(_, it)| it.charged_bytes).sum::<usize>();
        self.fetches.retain(|_, fetch| {
            fetch.parked_keys.retain(|key| self.parked.contains_key(key));
            !fetch.parked_keys.is_empty()
        });
    }

    /// Drops the messages that have been parked for `WAIT_MAX`, and requests stalled parts and stripes again. If a
    /// part's source has gone silent or disconnected, the next peer that has offered the part becomes its source.
    pub(super) fn tick(&mut self, now: Time, actions: &mut Actions) {
        self.drop_where(|it| now.since(it.parked_at) >= WAIT_MAX);
        let mut stalled_by_source = BTreeMap::<_, Vec<_>>::new();
        for (name, fetch) in &mut self.fetches {
            let waiting_messages =
                || fetch.parked_keys.iter().filter_map(|key| self.parked.get(key));
            let last_piece_at = self.last_piece_at.get(&fetch.source);
            let silence =
                now.since(last_piece_at.map_or(fetch.active_at, |at| fetch.active_at.max(*at)));
            let message_of_active_source = waiting_messages()
                .find(|parked| parked.from == fetch.source && silence < parked.stall_timeout / 2);
            match message_of_active_source {
                Some(parked)
                    if now.since(fetch.active_at)
                        < STALL_TIMEOUTS_BEFORE_REPEAT * parked.stall_timeout =>
                {
                    continue;
                }
                // The source is sending other parts, but a request or a piece of this part may have been lost. Ask the
                // same source again.
                Some(_) => {}
                None => {
                    // Take the peer with the next higher id, wrapping around.
                    let senders = waiting_messages().map(|parked| parked.from);
                    let next_source = senders.min_by_key(|peer| (*peer <= fetch.source, *peer));
                    fetch.source = next_source.unwrap_or(fetch.source);
                }
            }
            fetch.active_at = now;
            stalled_by_source.entry(fetch.source).or_default().push((fetch.began_at, *name));
        }
        for (peer, mut parts) in stalled_by_source {
            // Request the oldest fetches first.
            parts.sort_unstable();
            self.request_parts(
                peer,
                &Vec::from_iter(parts.into_iter().map(|(_, name)| name)),
                actions,
            );
        }
        for name in Vec::from_iter(self.fetches.keys().copied()) {
            self.reassign_lagging_stripe(now, name, actions);
        }
    }

    /// Returns the shard and kind of each parked message that is making progress: the fetch of its largest missing part
    /// has recently begun or received bytes, or that part's source has recently sent a piece of any part.
    pub(super) fn active_messages(&self, now: Time) -> impl Iterator<Item = (ShardId, Kind)> {
        self.parked.values().filter_map(move |parked| {
            let fetch = self.fetches.get(parked.missing.last()?)?;
            let progressed_at = fetch.progressed_at(&self.last_piece_at);
            (now.since(progressed_at) < parked.stall_timeout / 2)
                .then_some((parked.offer.shard, parked.offer.kind))
        })
    }
}
