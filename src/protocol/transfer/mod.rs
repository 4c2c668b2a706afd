//! Moves large values between nodes: once per receiver, and without delaying small messages.
//!
//! A node has one [`Transfers`] for all of its shards. It sits between message encoding and the links.
//!
//! 1. The sender splits a message into an [`Outline`]. Short runs of bytes stay inline. Each long one becomes a *part*,
//!    which is named by its hash.
//! 2. The sender sends the outline in an *offer*. The offer includes a part's bytes if the peer is not known to have
//!    them, they are quick to send, and the flow-control window has room.
//! 3. The receiver sets the message aside until it has all its parts. It requests each missing part from one peer,
//!    however many messages refer to it.
//! 4. That peer sends the part in *pieces*, as the window allows.
//! 5. The receiver restores the exact bytes of the message. The rest of the protocol sees only delay or loss.
//!
//! A large log entry is first *staged*: the proposer transfers it to the voters' caches, and proposes it afterwards.
//!
//! - `outline`, `frame`: splitting messages, and the wire format.
//! - `cache`: the parts that this node has.
//! - `sending`, `queue`, `window`: offers, pieces and flow control on one link.
//! - `receiving`: incomplete messages, and the parts that they wait for.
//! - `stripes`: each receiver fetches one range of a part (a *stripe*), and forwards it to the other receivers.
//! - `trial`: the sender measures whether stripes are faster than a whole copy for each receiver.
//! - `measuring`, `padding`: estimates of each link's round trip, loss and rate. Padding is filler bytes that are sent
//!   to measure the rate.
//! - `activity`: records which transfers and long commands are in progress. A request that may be waiting for one of
//!   them gets a later deadline.
//! - `view`: one shard's interface to the transfers.

mod activity;
mod cache;
mod frame;
mod measuring;
mod outline;
mod padding;
mod queue;
mod receiving;
mod sending;
pub(crate) mod stripes;
#[cfg(test)]
mod tests;
mod trial;
mod view;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use crate::lock::Mutex;
use crate::protocol::model::estimate::LoadDetector;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::wire::boundary::{Lane, Packet};
use crate::protocol::wire::framing::PIECE_EXCHANGE;
use crate::protocol::wire::message::RoundId;
use activity::Activity;
use cache::{Cache, Part, PartName};
use frame::Frame;
pub(crate) use frame::{Kind, is_frame};
pub(crate) use outline::{LARGE_BYTES, MessageSplitter, Outline, Subject, VALUE_BYTES_MIN};
pub(crate) use padding::PaddingBudget;
pub(crate) use receiving::ArrivedMessage;
use receiving::Receiving;
pub(crate) use sending::Receipt;
use sending::Sending;
use stripes::StripeRoutes;
use trial::StripeTrial;
pub(crate) use view::{REPORT_INTERVAL, ShardTransfers};
use window::{QUEUE_TIME, QueueDelay};

/// The interval of [`Transfers::tick`].
pub(crate) const TICK: Duration = Duration::from_millis(500);

/// The id of the long-lived stream that carries pieces. It is a `RoundId` because `Lane::Exchange` names its streams by
/// that type. Votes and pushes have priority over this stream.
const PIECE_STREAM: RoundId = RoundId(PIECE_EXCHANGE);

/// A transfer has stalled after this time without a piece, plus 4 round trips.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest that anything waits for a transfer. It must allow for a full queue of requests, which takes over 3
/// minutes to send at 20 Mbit/s.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// For how many ticks a node stops sending pieces when it loses a peer, if its pieces are causing long queues in the
/// network.
///
/// The lost peer may have been a primary, and replacing a primary takes over 100 round trips. If each of them waited
/// behind the pieces, clients would time out. The pause lets the queues drain.
const FAILOVER_PAUSE_TICKS: u8 = 3;

/// A node reports a shard's transfers to its peers only if it has already seen progress in that shard within this many
/// ticks.
const RECENT_PROGRESS_TICKS: u32 = 3;

/// A node's transfers in both directions. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Transfers(Arc<Mutex<State>>);

/// What the transport knows about a link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkProperties {
    /// The round trip of the handshake, which is the initial estimate.
    pub(crate) round_trip: Duration,
    /// Whether the link crosses the network straight to the peer: it is not relayed, and the peer is on another
    /// machine. Only such links use stripes.
    pub(crate) is_direct: bool,
}

/// The actions that the caller must carry out, in field order.
#[derive(Debug, Default)]
pub(crate) struct Actions {
    pub(crate) send: Vec<Packet>,
    pub(crate) arrived: Vec<ArrivedMessage>,
    /// A shard to wake, because a peer has confirmed that it has a large log entry which the shard waits to propose.
    pub(crate) shard_to_wake: Option<ShardId>,
}

/// The transfer state of a node, behind the lock of `Transfers`.
#[derive(Debug, Default)]
struct State {
    cache: Cache,
    /// The sending side and the estimates of each link.
    links: BTreeMap<NodeId, Sending>,
    receiving: Receiving,
    activity: Activity,
    /// The time that messages currently wait in the network's queues because of transfers.
    queue_delay: QueueDelay,
    trial: StripeTrial,
    /// The recent volume of this node's traffic, from which `is_loaded` is derived.
    load: LoadDetector,
    /// Whether this node's own traffic may have delayed the last round-trip samples.
    is_loaded: bool,
    /// Until this time a `link test` is running. Other members' transfers may then fill the network's queues, so this
    /// node puts a longer round trip down to load, and not to a slower link.
    link_test_until: Time,
    /// The ticks until pieces are sent again; see [`FAILOVER_PAUSE_TICKS`].
    pause_ticks_left: u8,
}

impl Transfers {
    /// Registers a new link.
    pub(crate) fn link_up(&self, peer: NodeId, properties: LinkProperties) {
        self.0.lock().links.entry(peer).or_default().set_link(properties);
    }

    /// Registers a link as if it had been up for a long time. A simulated cluster may begin with such links.
    #[cfg(any(test, feature = "cli"))]
    pub(crate) fn assume_old_link(&self, peer: NodeId, properties: LinkProperties) {
        self.link_up(peer, properties);
        self.0.lock().links.entry(peer).or_default().estimate.assume_old();
    }

    /// Drops the messages to and from a peer whose link has closed.
    pub(crate) fn link_down(&self, peer: NodeId) {
        let mut state = self.0.lock();
        state.links.remove(&peer);
        if state.queue_delay.is_long() && state.links.values().any(|it| !it.is_queue_empty()) {
            state.pause_ticks_left = FAILOVER_PAUSE_TICKS;
        }
        // The lost peer may have been forwarding stripes. Its failure would have made stripes look slower than they
        // are, so discard what the trial has measured.
        state.links.values_mut().for_each(|it| it.trial_stats.discard_results());
        state.activity.blocked_at.remove(&Some(peer));
        state.receiving.link_down(peer);
    }

    /// Sets the node's `--max-memory`. The limits on the cache, and on the bytes that are queued for a slow peer, scale
    /// with it.
    pub(crate) fn limit_memory(&self, limit: Option<usize>) {
        self.0.lock().cache.memory_limit = limit;
    }

    /// Builds a message's outline by naming its parts. Hashing happens outside the lock, and a cached part's hash is
    /// reused.
    pub(crate) fn build_outline(&self, splitter: MessageSplitter<'_>) -> Outline {
        splitter.finish(|bytes, to_owned| {
            let lookup_key = PartName::lookup_key(bytes);
            let cached_part = self.0.lock().cache.find_by_checksum(lookup_key);
            cached_part
                .filter(|it| it.bytes == bytes)
                .unwrap_or_else(|| Part::new(lookup_key, to_owned()))
        })
    }

    /// Returns the frame that offers a message to `to`, and a receipt that will show when that peer has all its parts.
    /// Returns `None` if too much is already queued for that peer.
    pub(crate) fn offer(
        &self,
        now: Time,
        to: NodeId,
        outline: &Outline,
    ) -> Option<(Bytes, Receipt)> {
        let (frame, receipt) = {
            let State { cache, links, trial, queue_delay, .. } = &mut *self.0.lock();
            // `striping` has the receivers that exchange stripes, and whether they must at first fetch everything from
            // this node. They must while the trial measures the rate of whole copies.
            let striping = match &outline.forwarders[..] {
                // A voter that has missed log entries can fetch stripes from the peers that still cache them.
                _ if outline.kind == Kind::Log => {
                    (stripes::catch_up_forwarders(now, links, cache, to, outline), false)
                }
                [] => (Vec::new(), false),
                forwarders => {
                    trial.probe_if_needed(now, links, forwarders);
                    (forwarders.to_vec(), trial.is_probing())
                }
            };
            let link = links.entry(to).or_default();
            link.set_queue_delay(queue_delay.current(now));
            link.offer(now, to, outline, striping, cache)?
        };
        Some((frame.encode(), receipt))
    }

    /// Handles a frame from a peer. The caller has checked it with [`is_frame`].
    pub(crate) fn receive(
        &self,
        now: Time,
        from: NodeId,
        frame: &[u8],
    ) -> Result<Actions, rmp_serde::decode::Error> {
        let (frame, mut actions) = (Frame::decode(frame)?, Actions::default());
        let state = &mut *self.0.lock();
        let State { cache, links, receiving, activity, queue_delay, trial, is_loaded, .. } = state;
        let link = links.entry(from).or_default();
        link.set_queue_delay(queue_delay.current(now));
        // The peers to which this frame may allow more pieces to be sent.
        let mut peers_to_serve: SmallVec<[NodeId; 1]> = smallvec![from];
        match frame {
            Frame::Offer(offer) => receiving.on_offer(
                now,
                (from, link),
                (offer, StripeRoutes::default()),
                cache,
                &mut actions,
            ),
            Frame::Striped(offer, striping) => {
                let offer = (offer, striping.routes(links));
                receiving.on_offer(now, (from, &links[&from]), offer, cache, &mut actions)
            }
            Frame::Piece(piece) => {
                // This node may be forwarding the part while it arrives. Resume the peers that were waiting for more of
                // it.
                let resumed_peers =
                    links.iter_mut().filter_map(|(to, it)| it.resume(piece.name).then_some(*to));
                peers_to_serve.extend(resumed_peers);
                queue_delay.record_received_piece(now);
                trial.record_other_traffic(now);
                receiving.on_piece(now, (from, &links[&from]), piece, cache, &mut actions);
            }
            Frame::Gone(names) => receiving.on_gone(now, from, &names, &mut actions),
            Frame::Want(parts) => {
                let mut gone = Vec::new();
                for (name, offset) in parts {
                    if !link.on_want(now, (name, offset..name.bytes), None, cache) {
                        gone.push(name);
                    }
                }
                if !gone.is_empty() {
                    actions.send_control(from, &Frame::Gone(gone));
                }
            }
            Frame::WantRange(offer_id, name, range) => {
                if !link.on_want(now, (name, range), Some(offer_id), cache) {
                    actions.send_control(from, &Frame::Gone(vec![name]));
                }
            }
            Frame::Forward(name, range) => link.on_forward(now, name, range),
            Frame::Ping(sent) => actions.send_control(from, &Frame::Echo(sent)),
            Frame::Echo(sent) => {
                let sent_at = Time::from_nanos(sent);
                let round_trip = now.since(sent_at);
                // A ping that may have queued behind this node's own traffic does not show the link's real round trip,
                // so tell the estimate whether the node was busy. A ping that was sent in the gap between two transfers
                // does not count as busy. Otherwise a node that keeps writing large values, such as a camera, would
                // always be busy, and would never notice a change of the round trip.
                let is_busy = *is_loaded || queue_delay.was_busy(now, round_trip);
                link.estimate
                    .add_echo(round_trip, is_busy && !queue_delay.is_between_transfers(sent_at));
            }
            Frame::Loss(loss) => link.estimate.on_loss_report(loss),
            Frame::WantPadding(request, budget) => link.padding.on_request(now, request, budget),
            Frame::Padding { request, mark, is_last, bytes } => {
                queue_delay.observe(now, QUEUE_TIME);
                link.padding.receive(now, request, bytes.len(), is_last);
                if let Some(mark) = mark {
                    actions.send_control(from, &Frame::Ack { mark, unwanted: None, arrived: None });
                }
            }
            Frame::Ack { mark, unwanted, arrived } => {
                let acknowledged_bytes = link.acknowledge(now, mark, unwanted, queue_delay);
                if let Some(arrived) = arrived {
                    trial.on_arrival_report(now, links, from, arrived, acknowledged_bytes);
                }
            }
            Frame::Done(offer_id) => {
                actions.shard_to_wake = link.confirm_offer(offer_id);
                if !link.has_striped_offers() {
                    trial.on_receiver_done(now, &mut link.trial_stats);
                }
            }
            Frame::Moving(shards) => {
                activity.progressed_at.extend(shards.into_iter().map(|it| (it, now)))
            }
            Frame::Pending(ids) => activity.record_pending(now, &ids),
            // A long command is blocking the peer.
            Frame::Busy => drop(activity.blocked_at.insert(Some(from), now)),
            Frame::Withdrawn(offer_ids) => receiving.on_withdrawn(from, &offer_ids),
        }
        state.send_pieces(now, peers_to_serve, &mut actions);
        Ok(actions)
    }

    /// Records that a long command is blocking one of this node's shards. Returns the frames that tell the peers, so
    /// that their requests wait longer. Returns no frames if the previous call was less than half a tick ago.
    pub(crate) fn report_busy(&self, now: Time) -> Vec<Packet> {
        let (mut state, mut actions) = (self.0.lock(), Actions::default());
        if state.activity.blocked_at.insert(None, now).is_none_or(|at| now.since(at) >= TICK / 2) {
            let peers = state.links.iter().filter(|(_, link)| link.is_up);
            peers.for_each(|(peer, _)| actions.send_control(*peer, &Frame::Busy));
        }
        actions.send
    }

    /// Retries stalled transfers and frees memory. Also tells the peers which of this node's transfers are still in
    /// progress, so that the requests which wait for them do not time out. Returns the frames to send.
    pub(crate) fn tick(&self, now: Time) -> Vec<Packet> {
        let (state, mut actions) = (&mut *self.0.lock(), Actions::default());
        if state.pause_ticks_left > 0 {
            state.pause_ticks_left -= 1;
            state.send_pieces(now, state.links.keys().copied().collect(), &mut actions);
        }
        let State { cache, links, receiving, .. } = state;
        receiving.tick(now, &mut actions);
        links.values_mut().for_each(|link| link.tick(now, receiving));
        cache.sweep(now);
        state.report_pending_requests(now, &mut actions);
        state.report_shard_progress(now, &mut actions);
        actions.send
    }

    /// Whether a peer may still request parts of an offered message.
    pub(crate) fn has_offers(&self) -> bool {
        self.0.lock().links.values().any(Sending::has_offers)
    }

    /// Whether [`Self::tick`] has nothing to do.
    #[cfg(any(test, feature = "cli"))]
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.0.lock();
        state.cache.is_empty()
            && state.receiving.is_empty()
            && state.links.values().all(Sending::is_queue_empty)
    }
}

impl State {
    /// Sends padding and pieces to `peers`, until their windows are full.
    fn send_pieces(&mut self, now: Time, peers: SmallVec<[NodeId; 1]>, actions: &mut Actions) {
        if self.pause_ticks_left > 0 {
            return;
        }
        let Self { cache, links, receiving, queue_delay, trial, .. } = self;
        for to in peers {
            let link = links.entry(to).or_default();
            while let Some(frame) = link.next_padding(now).or_else(|| {
                link.next_piece(now, cache, receiving, trial.is_probing()).map(Frame::Piece)
            }) {
                let lane = Lane::Exchange { round: PIECE_STREAM, last: false };
                actions.send.push(Packet { to, lane, bytes: frame.encode() });
                match frame {
                    Frame::Piece(_) => queue_delay.record_piece(now),
                    _ => queue_delay.observe(now, QUEUE_TIME),
                }
            }
        }
    }

    /// Keeps requests from timing out while they or their replies are in transit. Records which of its own requests
    /// this node is still sending, and tells each peer which replies are still on their way to it.
    fn report_pending_requests(&mut self, now: Time, actions: &mut Actions) {
        let Self { links, activity, .. } = self;
        for (peer, link) in links.iter() {
            activity.record_pending(now, &link.active_requests(now, Kind::Request));
            let replies = link.active_requests(now, Kind::Reply);
            if link.is_up && !replies.is_empty() {
                actions.send_control(*peer, &Frame::Pending(replies));
            }
        }
    }

    /// Records which shards have active transfers. If this node is sending something that requests at other nodes may
    /// be waiting for, it also names the shard to all peers.
    fn report_shard_progress(&mut self, now: Time, actions: &mut Actions) {
        let Self { links, receiving, activity, .. } = self;
        let catch_up_messages = receiving
            .active_messages(now)
            .filter(|(_, kind)| matches!(kind, Kind::Log | Kind::Delta));
        activity.fetched_at.extend(catch_up_messages.map(|(shard, _)| (shard, now)));
        let progressed_at = &mut activity.progressed_at;
        let outgoing = || links.values().flat_map(|link| link.active_offers(now));
        // Report a shard only if it was already active before this tick, so that a short transfer causes no broadcast.
        let was_already_active = |shard: &ShardId| {
            progressed_at
                .get(shard)
                .is_some_and(|at| now.since(*at) <= RECENT_PROGRESS_TICKS * TICK)
        };
        // Leave out pushes, because no request waits for them.
        let shards_to_report =
            outgoing().filter(|(shard, kind)| *kind != Kind::Push && was_already_active(shard));
        let shards_to_report = BTreeSet::from_iter(shards_to_report.map(|(shard, _)| shard));
        if !shards_to_report.is_empty() {
            let frame = Frame::Moving(shards_to_report);
            links.keys().for_each(|peer| actions.send_control(*peer, &frame));
        }
        progressed_at.extend(
            outgoing().chain(receiving.active_messages(now)).map(|(shard, _)| (shard, now)),
        );
    }
}

impl Packet {
    /// Builds the packet for a control frame, which has priority over bulk data.
    fn control(to: NodeId, frame: &Frame) -> Self {
        Self { to, lane: Lane::Vote, bytes: frame.encode() }
    }
}

impl Actions {
    fn send_control(&mut self, to: NodeId, frame: &Frame) {
        self.send.push(Packet::control(to, frame));
    }
}
