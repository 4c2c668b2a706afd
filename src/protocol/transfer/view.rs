//! One shard's view of its node's transfers. Without any, as in a program that drives a `Shard` itself, nothing moves.

use std::time::Duration;

use bytes::Bytes;

use super::window::BYTES_FIRST;
use super::{Cutter, Kind, Outline, Packet, Receipt, State, Transfers, WAIT_MAX};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::wire::boundary::Lane;

/// How long work gets after its bytes have stopped moving: a request's usual timeout.
const GRACE: Duration = Duration::from_secs(5);

/// How long a large request waits for moving bytes before it goes to another node too. A peer reports them within 1 s.
const SILENCE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct ShardTransfers {
    node: Option<(Transfers, ShardId)>,
    /// Offers of staged entries, for the shard's caller to send.
    outbox: Vec<Packet>,
}

impl ShardTransfers {
    pub(crate) fn new(transfers: &Transfers, shard: ShardId) -> Self {
        Self { node: Some((transfers.clone(), shard)), outbox: Vec::new() }
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.node.is_some()
    }

    /// Whether a deadline has passed. Nothing times out while the shard's bytes move, here or between other nodes.
    pub(crate) fn is_overdue(&self, deadline: Time, now: Time) -> bool {
        deadline <= now && (deadline + WAIT_MAX <= now || !self.has_moved(now, GRACE))
    }

    /// Whether a large request that was sent at `sent` is probably still on its way to the voters.
    pub(crate) fn excuses(&self, sent: Time, now: Time) -> bool {
        now < sent + SILENCE || self.has_moved(now, SILENCE)
    }

    /// Whether a message of one of these kinds is arriving.
    pub(crate) fn is_receiving(&self, kinds: &[Kind], now: Time) -> bool {
        self.ask(|state, shard| {
            state.receiving.moving(now).any(|it| it.0 == shard && kinds.contains(&it.1))
        })
    }

    /// Whether a message of this kind is leaving.
    pub(crate) fn is_sending(&self, kind: Kind, now: Time) -> bool {
        self.ask(|state, shard| {
            state.links.values().flat_map(|it| it.moving(now)).any(|it| it == (shard, kind))
        })
    }

    /// What the node's transfers, of any shard, may add to a round trip now.
    pub(crate) fn delay(&self, now: Time) -> Duration {
        self.ask(|state, _| state.queue.at(now))
    }

    /// The bytes that may be in flight to a peer.
    pub(crate) fn window_bytes(&self, peer: NodeId) -> usize {
        self.ask(|state, _| state.links.get(&peer).map_or(BYTES_FIRST, |it| it.window_bytes()))
    }

    /// Prepares a log entry for [`Self::stage`].
    pub(crate) fn outline(&self, entry: &Bytes) -> Option<Outline> {
        let (transfers, shard) = self.node.as_ref()?;
        let mut cutter = Cutter::new(*shard, Kind::Stage, entry);
        cutter.entry(entry);
        Some(transfers.outline(cutter.end()?))
    }

    /// Sends an entry to a peer's memory.
    pub(crate) fn stage(&mut self, now: Time, to: NodeId, outline: &Outline) -> Option<Receipt> {
        let (bytes, receipt) = self.node.as_ref()?.0.offer(now, to, outline)?;
        self.outbox.push(Packet { to, lane: Lane::Vote, bytes });
        Some(receipt)
    }

    pub(crate) fn take_packets(&mut self) -> Vec<Packet> {
        std::mem::take(&mut self.outbox)
    }

    fn has_moved(&self, now: Time, within: Duration) -> bool {
        self.ask(|state, shard| state.moved.get(&shard).is_some_and(|at| now.since(*at) < within))
    }

    fn ask<T: Default>(&self, ask: impl FnOnce(&State, ShardId) -> T) -> T {
        self.node
            .as_ref()
            .map(|(transfers, shard)| ask(&transfers.0.lock(), *shard))
            .unwrap_or_default()
    }
}
