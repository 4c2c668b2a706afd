//! One shard's interface to its node's large-value transfers. The shard uses it to *stage* log entries (send them to
//! the voters before they are proposed), to read link estimates, and to extend the deadlines of requests that wait for
//! a transfer.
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

/// The interval of [`ShardTransfers::report_pending`].
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// How long a large request may go without transfer progress before it is also sent to another node. A peer reports
/// progress within 1 s.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// A shard's handle on its node's `Transfers`.
#[derive(Debug, Default)]
pub(crate) struct ShardTransfers {
    node: Option<(Transfers, ShardId)>,
    /// Frames for the shard's caller to send.
    outbox: Vec<Packet>,
}

impl ShardTransfers {
    pub(crate) fn new(transfers: &Transfers, shard: ShardId) -> Self {
        Self { node: Some((transfers.clone(), shard)), outbox: Vec::new() }
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.node.is_some()
    }

    /// Whether a request's deadline, with any extension, has passed. `last_progress` is when the work that the request
    /// waits for was last seen, as returned by one of the `*_at` methods below. The request may run until `GRACE` after
    /// that, but at most `WAIT_MAX` beyond `deadline`. A long command on this node extends every deadline.
    pub(crate) fn is_overdue(
        &self,
        deadline: Time,
        last_progress: Option<Time>,
        now: Time,
    ) -> bool {
        let own_busy_at = || self.with_state(|state, _| state.activity.busy.get(&None).copied());
        deadline <= now
            && (deadline + WAIT_MAX <= now
                || last_progress.max(own_busy_at()).is_none_or(|at| at + GRACE <= now))
    }

    /// Returns when any transfer of the shard last made progress, here or between other nodes. Used for waits that may
    /// depend on any of them, as during a mode switch.
    pub(crate) fn progressed_at(&self) -> Option<Time> {
        self.with_state(|state, shard| state.activity.last_progress.get(&shard).copied())
    }

    /// Returns when this node last received bytes of log slots or deltas. Used by requests that wait for the node to
    /// catch up.
    pub(crate) fn fetched_at(&self) -> Option<Time> {
        self.with_state(|state, shard| state.activity.last_fetch.get(&shard).copied())
    }

    /// Returns when a long command last blocked `peer`.
    pub(crate) fn busy_at(&self, peer: NodeId) -> Option<Time> {
        self.with_state(|state, _| state.activity.busy.get(&Some(peer)).copied())
    }

    /// Returns when a request to `peer` was last known to be in transit, waiting there, or being answered. A peer below
    /// wire level 26 does not report this, so progress of any of the shard's transfers counts instead.
    pub(crate) fn pending_at(&self, peer: NodeId, id: u64) -> Option<Time> {
        let (supports_reports, reported) = self.with_state(|state, _| {
            (
                state.links.get(&peer).is_some_and(|it| it.supports_reports()),
                state.activity.pending_at(id),
            )
        });
        if supports_reports { reported.max(self.busy_at(peer)) } else { self.progressed_at() }
    }

    /// Reports to peers which of their requests are waiting here, if those may take longer than usual.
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
            let supports_reports = self.with_state(|state, _| {
                state.links.get(&peer).is_some_and(|it| it.supports_reports())
            });
            if supports_reports {
                self.outbox.push(Packet::control(peer, &Frame::Pending(ids)));
            }
        }
    }

    /// Withdraws the unsent pushes in which no cell satisfies `is_kept`. Returns whether other unsent pushes remain.
    pub(crate) fn withdraw_pushes(&mut self, is_kept: impl Fn(Dot) -> bool) -> bool {
        let Some((transfers, shard)) = &self.node else { return false };
        let mut has_withdrawable = false;
        let links = &mut transfers.0.lock().links;
        let started_parts = BTreeSet::from_iter(links.values().flat_map(|it| it.started_parts()));
        for (peer, link) in links.iter_mut().filter(|(_, link)| link.supports_reports()) {
            link.mark_started(&started_parts);
            let offers = link.withdraw(*shard, &is_kept);
            if !offers.is_empty() {
                self.outbox.push(Packet::control(*peer, &Frame::Withdrawn(offers)));
            }
            has_withdrawable |= link.has_withdrawable();
        }
        has_withdrawable
    }

    /// Whether a large request that was sent at `sent` is probably still in transit.
    pub(crate) fn is_likely_in_transit(&self, sent: Time, now: Time) -> bool {
        now < sent.max(self.progressed_at().unwrap_or(sent)) + PROGRESS_TIMEOUT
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

    /// Whether transfers to `peer` are making progress, and it has yet to receive some part of `outline`.
    pub(crate) fn is_sending_parts(&self, outline: &Outline, peer: NodeId, now: Time) -> bool {
        self.with_state(|state, _| {
            state
                .links
                .get(&peer)
                .is_some_and(|link| outline.names().any(|it| link.is_sending_part(now, it)))
        })
    }

    /// Returns the queueing delay that the node's transfers, for any shard, may currently add to a round trip.
    pub(crate) fn queue_delay(&self, now: Time) -> Duration {
        self.with_state(|state, _| state.queue_delay.current(now))
    }

    /// Returns how many bytes may be in flight to `peer`.
    pub(crate) fn window_bytes(&self, peer: NodeId) -> usize {
        self.with_state(|state, _| {
            state.links.get(&peer).map_or(INITIAL_WINDOW_BYTES, |it| it.window_bytes())
        })
    }

    /// Returns the `receivers` that should exchange a value of size `bytes` among themselves, if any.
    pub(crate) fn forwarders(&self, now: Time, receivers: &[NodeId], bytes: usize) -> Vec<NodeId> {
        self.with_state(|state, _| stripes::forwarders(now, &state.links, receivers, bytes))
    }

    /// Splits a log entry into parts for [`Self::stage`]. Returns `None` if it is too small to have any.
    pub(crate) fn outline(&self, now: Time, entry: &Bytes, voters: &[NodeId]) -> Option<Outline> {
        let (transfers, shard) = self.node.as_ref()?;
        let mut splitter = MessageSplitter::new(*shard, Kind::Stage, entry);
        splitter.split_entry(entry);
        let outline = transfers.outline(splitter.split_rest()?);
        let largest = outline.names().map(|it| it.bytes).max()?;
        Some(outline.striped(&self.forwarders(now, voters, largest)))
    }

    /// Sends a log entry to a peer's cache before it is proposed. The receipt shows when the peer has all of it.
    pub(crate) fn stage(&mut self, now: Time, to: NodeId, outline: &Outline) -> Option<Receipt> {
        let (bytes, receipt) = self.node.as_ref()?.0.offer(now, to, outline)?;
        self.outbox.push(Packet { to, lane: Lane::Vote, bytes });
        Some(receipt)
    }

    pub(crate) fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.node.as_ref()?.0.round_trip(peer)
    }

    /// Schedules pings to `peer` if its round-trip estimate may be too low or, with `too_high`, too high.
    pub(crate) fn refine_round_trip(&self, peer: NodeId, too_high: bool) {
        if let Some((transfers, _)) = &self.node
            && let Some(link) = transfers.0.lock().links.get_mut(&peer)
        {
            link.estimate.refine(too_high);
        }
    }

    /// Schedules periodic pings to `peer` until its round-trip estimate changes, so that a shorter round trip is
    /// noticed.
    pub(crate) fn watch_for_fall(&self, peer: NodeId) {
        if let Some((transfers, _)) = &self.node
            && let Some(link) = transfers.0.lock().links.get_mut(&peer)
        {
            link.estimate.watch_for_fall();
        }
    }

    /// Returns the bytes per second that are arriving from `peer`, for all shards.
    pub(crate) fn incoming_rate(&self, peer: NodeId) -> f32 {
        self.with_state(|state, _| state.links.get(&peer).map_or(0.0, |it| it.estimate.incoming()))
    }

    /// Returns the measured rate from `peer`, in bytes per second. If it is unknown, starts a measurement with padding
    /// (filler bytes), unless the node is already measuring a link.
    pub(crate) fn measure(
        &mut self,
        now: Time,
        peer: NodeId,
        budget: PaddingBudget,
    ) -> Option<f32> {
        let (transfers, _) = self.node.as_ref()?;
        let (is_busy, rate) = (transfers.awaits_padding(now), transfers.rate_from(now, peer));
        if rate.is_none() && !is_busy {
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
        let Some((transfers, shard)) = &self.node else { return };
        let mut actions = Actions::default();
        transfers.0.lock().receiving.drop_deltas(now, peer, *shard, &mut actions);
        self.outbox.extend(actions.send);
    }

    pub(crate) fn take_packets(&mut self) -> Vec<Packet> {
        std::mem::take(&mut self.outbox)
    }

    /// Reads the node's transfer state under its lock, or returns the default if none is attached.
    fn with_state<T: Default>(&self, read: impl FnOnce(&State, ShardId) -> T) -> T {
        self.node
            .as_ref()
            .map(|(transfers, shard)| read(&transfers.0.lock(), *shard))
            .unwrap_or_default()
    }
}
