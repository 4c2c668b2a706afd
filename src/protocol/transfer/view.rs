//! One shard's interface to its node's large-value transfers. The shard uses it for three things:
//!
//! - To *stage* a large log entry, which is to send it to the voters before it is proposed.
//! - To read the estimates of a link's round trip and rate.
//! - To extend deadlines. A large value can take longer to send than a request's usual timeout. So the caller asks one
//!   of the `*_at` methods when the work that its request waits for last made progress, and passes that to
//!   `is_overdue`.
//!
//! If no `Transfers` is attached, as in a program that drives a `Shard` itself, the interface sends nothing and reports
//! no activity.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::activity::{GRACE, RequestIds};
use super::frame::Frame;
use super::window::INITIAL_WINDOW_BYTES;
use super::{
    Actions, Kind, MessageSplitter, Outline, Packet, PaddingBudget, Receipt, State, Transfers,
    WAIT_MAX, stripes,
};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::wire::boundary::Lane;
use crate::protocol::wire::boundary::move_all;

/// How often to call [`ShardTransfers::report_pending`].
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// If the shard's transfers make no progress for this long, a large request may be sent to another node as well. A peer
/// whose transfers do make progress reports that at least once a second.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// A shard's handle on its node's `Transfers`.
#[derive(Debug, Default)]
pub(crate) struct ShardTransfers {
    /// The node's transfers and this shard's id, or `None` if no `Transfers` is attached.
    attached: Option<(Transfers, ShardId)>,
    /// Frames for the shard's caller to send.
    outbox: Vec<Packet>,
}

impl ShardTransfers {
    pub(crate) fn new(transfers: &Transfers, shard: ShardId) -> Self {
        Self { attached: Some((transfers.clone(), shard)), outbox: Vec::new() }
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.attached.is_some()
    }

    /// Whether a request has timed out. `progressed_at` is when the work that the request waits for last made progress,
    /// as returned by one of the `*_at` methods below.
    ///
    /// The request gets until `deadline`, or until `GRACE` after `progressed_at` if that is later. A long command that
    /// blocks this node counts as progress for every request. No request gets more than `WAIT_MAX` beyond `deadline`.
    pub(crate) fn is_overdue(
        &self,
        deadline: Time,
        progressed_at: Option<Time>,
        now: Time,
    ) -> bool {
        // In `blocked_at`, the key `None` stands for this node.
        let own_blocked_at =
            || self.with_state(|state, _| state.activity.blocked_at.get(&None).copied());
        deadline <= now
            && (deadline + WAIT_MAX <= now
                || progressed_at.max(own_blocked_at()).is_none_or(|at| at + GRACE <= now))
    }

    /// Returns when any transfer of the shard last made progress, here or between other nodes. Used for waits that may
    /// depend on any of them, as during a mode switch.
    pub(crate) fn progressed_at(&self) -> Option<Time> {
        self.with_state(|state, shard| state.activity.progressed_at.get(&shard).copied())
    }

    /// Returns when this node last received bytes of log slots or deltas. Used by requests that wait for the node to
    /// catch up.
    pub(crate) fn fetched_at(&self) -> Option<Time> {
        self.with_state(|state, shard| state.activity.fetched_at.get(&shard).copied())
    }

    /// Returns when a long command last blocked `peer`.
    pub(crate) fn peer_blocked_at(&self, peer: NodeId) -> Option<Time> {
        self.with_state(|state, _| state.activity.blocked_at.get(&Some(peer)).copied())
    }

    /// Returns when this node's request `id` to `peer` was last known to be under way: it was in transit, it waited at
    /// the peer, its reply was in transit, or a long command blocked the peer. Without a link there are no such reports,
    /// so progress of any of the shard's transfers counts instead.
    pub(crate) fn pending_at(&self, peer: NodeId, id: u64) -> Option<Time> {
        let (is_linked, reported_at) = self.with_state(|state, _| {
            (state.links.get(&peer).is_some_and(|it| it.is_up), state.activity.pending_at(id))
        });
        if is_linked { reported_at.max(self.peer_blocked_at(peer)) } else { self.progressed_at() }
    }

    /// Tells peers which of their `requests` are still waiting at this node, so that they extend those deadlines. Each
    /// request is given by its sender and id. Sends nothing unless a transfer or a long command has recently been
    /// running.
    pub(crate) fn report_pending(
        &mut self,
        now: Time,
        requests: impl Iterator<Item = (NodeId, u64)>,
    ) {
        if !self.with_state(|state, shard| state.activity.is_recent(shard, now)) {
            return;
        }
        let mut reports = BTreeMap::<_, RequestIds>::new();
        requests.for_each(|(peer, id)| reports.entry(peer).or_default().extend([id]));
        for (peer, ids) in reports {
            let is_linked =
                self.with_state(|state, _| state.links.get(&peer).is_some_and(|it| it.is_up));
            if is_linked {
                self.outbox.push(Packet::control(peer, &Frame::Pending(ids)));
            }
        }
    }

    /// Withdraws the pushes of large values that are still queued, but whose cells have all been overwritten since.
    /// `is_still_stored` says whether the cell with a dot is still in the store. Returns whether other unsent pushes
    /// remain, so that the caller should check again later.
    pub(crate) fn withdraw_pushes(&mut self, is_still_stored: impl Fn(Dot) -> bool) -> bool {
        let Some((transfers, shard)) = &self.attached else { return false };
        let mut has_withdrawable = false;
        let links = &mut transfers.0.lock().links;
        // Receivers forward the stripes of a part to each other. So once a striped part has begun to go out to one
        // receiver, `mark_started` keeps it from being withdrawn from the others, unless they lag.
        let started_parts = BTreeSet::from_iter(links.values().flat_map(|it| it.started_parts()));
        for (peer, link) in links.iter_mut().filter(|(_, link)| link.is_up) {
            link.mark_started(&started_parts);
            let offer_ids = link.withdraw_pushes(*shard, &is_still_stored);
            if !offer_ids.is_empty() {
                self.outbox.push(Packet::control(*peer, &Frame::Withdrawn(offer_ids)));
            }
            has_withdrawable |= link.has_withdrawable();
        }
        has_withdrawable
    }

    /// Whether a large request is probably still in transit: it was sent, or one of the shard's transfers made
    /// progress, within the last `PROGRESS_TIMEOUT`.
    pub(crate) fn is_likely_in_transit(&self, sent_at: Time, now: Time) -> bool {
        now < sent_at.max(self.progressed_at().unwrap_or(sent_at)) + PROGRESS_TIMEOUT
    }

    /// Whether a message of one of these kinds is arriving.
    pub(crate) fn is_receiving(&self, kinds: &[Kind], now: Time) -> bool {
        self.with_state(|state, shard| {
            state
                .receiving
                .active_messages(now)
                .any(|(for_shard, kind)| for_shard == shard && kinds.contains(&kind))
        })
    }

    /// Whether a message of this kind is being sent.
    pub(crate) fn is_sending(&self, kind: Kind, now: Time) -> bool {
        self.with_state(|state, shard| {
            state.links.values().flat_map(|it| it.active_offers(now)).any(|it| it == (shard, kind))
        })
    }

    /// Whether this node's transfers to `peer` are making progress.
    pub(crate) fn is_sending_to(&self, peer: NodeId, now: Time) -> bool {
        self.with_state(|state, _| state.links.get(&peer).is_some_and(|it| it.is_active(now)))
    }

    /// Whether transfers to `peer` are making progress, and it has yet to receive some part of the message `outline`.
    pub(crate) fn is_sending_parts(&self, outline: &Outline, peer: NodeId, now: Time) -> bool {
        self.with_state(|state, _| {
            state
                .links
                .get(&peer)
                .is_some_and(|link| outline.part_names().any(|it| link.is_sending_part(now, it)))
        })
    }

    /// Returns how much longer a round trip may currently take, because small messages queue behind the transfers of
    /// any of the node's shards.
    pub(crate) fn queue_delay(&self, now: Time) -> Duration {
        self.with_state(|state, _| state.queue_delay.current(now))
    }

    /// Returns how many bytes may be in flight to `peer`.
    pub(crate) fn window_bytes(&self, peer: NodeId) -> usize {
        self.with_state(|state, _| {
            state.links.get(&peer).map_or(INITIAL_WINDOW_BYTES, |it| it.window_bytes())
        })
    }

    /// Returns those of the `receivers` that should each fetch only one stripe (range) of a value of size `bytes`, and
    /// forward it to the others. The list is empty if each receiver should get the whole value from this node.
    pub(crate) fn forwarders(&self, now: Time, receivers: &[NodeId], bytes: usize) -> Vec<NodeId> {
        self.with_state(|state, _| stripes::choose_forwarders(now, &state.links, receivers, bytes))
    }

    /// Prepares a log entry for [`Self::stage`]: splits it into parts, and decides which of the `voters` forward
    /// stripes of them to each other. Returns `None` if the entry is too small to have any parts.
    pub(crate) fn outline_entry(
        &self,
        now: Time,
        entry: &Bytes,
        voters: &[NodeId],
    ) -> Option<Outline> {
        let (transfers, shard) = self.attached.as_ref()?;
        let mut splitter = MessageSplitter::new(*shard, Kind::Stage, entry);
        splitter.split_entry(entry);
        let outline = transfers.build_outline(splitter.split_rest()?);
        let largest_part_bytes = outline.part_names().map(|it| it.bytes).max()?;
        Some(outline.with_forwarders(&self.forwarders(now, voters, largest_part_bytes)))
    }

    /// Sends a log entry to a peer's cache before it is proposed. The receipt shows when the peer has all of it.
    pub(crate) fn stage(&mut self, now: Time, to: NodeId, outline: &Outline) -> Option<Receipt> {
        let (bytes, receipt) = self.attached.as_ref()?.0.offer(now, to, outline)?;
        self.outbox.push(Packet { to, lane: Lane::Vote, bytes });
        Some(receipt)
    }

    pub(crate) fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.attached.as_ref()?.0.round_trip(peer)
    }

    /// Schedules pings to `peer` if its round-trip estimate may be too low. With `check_if_too_high`, it also does so
    /// if the estimate is only an upper bound.
    pub(crate) fn refine_round_trip(&self, peer: NodeId, check_if_too_high: bool) {
        if let Some((transfers, _)) = &self.attached
            && let Some(link) = transfers.0.lock().links.get_mut(&peer)
        {
            link.estimate.schedule_voter_echoes(check_if_too_high);
        }
    }

    /// Schedules periodic pings to `peer` until its round-trip estimate changes, so that a shorter round trip is
    /// noticed.
    pub(crate) fn watch_for_shorter_round_trip(&self, peer: NodeId) {
        if let Some((transfers, _)) = &self.attached
            && let Some(link) = transfers.0.lock().links.get_mut(&peer)
        {
            link.estimate.watch_for_fall();
        }
    }

    /// Returns the bytes per second that are arriving from `peer`, for all shards.
    pub(crate) fn incoming_rate(&self, peer: NodeId) -> f32 {
        self.with_state(|state, _| {
            state.links.get(&peer).map_or(0.0, |it| it.estimate.incoming_rate())
        })
    }

    /// Returns the measured rate of the link from `peer`, in bytes per second. If there is no recent measurement, it
    /// returns `None` and starts one, by asking the peer to send padding (filler bytes) within `budget`. The node
    /// measures only one link at a time.
    pub(crate) fn measure_rate_from(
        &mut self,
        now: Time,
        peer: NodeId,
        budget: PaddingBudget,
    ) -> Option<f32> {
        let (transfers, _) = self.attached.as_ref()?;
        let (is_measuring, rate) =
            (transfers.poll_rate_measurements(now), transfers.rate_from(now, peer));
        if rate.is_none() && !is_measuring {
            self.outbox.extend(transfers.request_padding(now, peer, budget));
        }
        rate
    }

    /// Returns (source, size, missing bytes) of the largest part that the oldest incomplete delta message lacks.
    pub(crate) fn awaited_delta(&self) -> Option<(NodeId, usize, usize)> {
        self.with_state(|state, shard| state.receiving.awaited_delta(shard))
    }

    /// Stops fetching the parts of a peer's deltas.
    pub(crate) fn drop_deltas(&mut self, now: Time, peer: NodeId) {
        let Some((transfers, shard)) = &self.attached else { return };
        let mut actions = Actions::default();
        transfers.0.lock().receiving.drop_deltas(now, peer, *shard, &mut actions);
        self.outbox.extend(actions.send);
    }

    /// Moves the frames that the methods above have queued to `packets`.
    #[inline]
    pub(crate) fn drain_packets(&mut self, packets: &mut Vec<Packet>) {
        move_all(&mut self.outbox, packets);
    }

    /// Reads the node's transfer state under its lock, or returns the default if none is attached.
    fn with_state<T: Default>(&self, read: impl FnOnce(&State, ShardId) -> T) -> T {
        self.attached
            .as_ref()
            .map(|(transfers, shard)| read(&transfers.0.lock(), *shard))
            .unwrap_or_default()
    }
}
