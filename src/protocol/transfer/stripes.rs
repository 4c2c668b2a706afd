//! Lets the receivers of a large message part exchange it among themselves. The uplink of its sender, the *source*,
//! then carries one copy instead of one per receiver.
//!
//! The part is divided into one range per receiver, a *stripe*. Each receiver fetches its own stripe from the source,
//! and is that stripe's *forwarder*: it passes every piece on to the other receivers as it arrives. For example, if A
//! sends 3 MB to B, C and D, then B fetches the first MB from A, the second from C and the third from D. No byte takes
//! more than two hops.
//!
//! No receiver has to wait for a slow forwarder. When it has nothing left to fetch from the source, it picks the stripe
//! that lags most, and fetches the rest of that from the source too. So if one of n forwarders is slow, busy,
//! unreachable or dead, each other receiver fetches that 1/n of the part from the source. That costs the source about
//! one more copy in total.
//!
//! The routes are those of Mutualcast (Li, Chou and Zhang, 2005), with stripes of equal length.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::cache::Cache;
use super::outline::Outline;
use super::sending::Sending;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// The smallest part that is striped. Below it, the requests for stripes cost too much.
pub(crate) const STRIPED_BYTES_MIN: usize = 128 << 10;

/// The most receivers that exchange a part. The limit is needed because each pair of them has pieces in flight.
pub(crate) const STRIPES_MAX: usize = 64;

/// A stripe lags if more than 1/`LAG_DIVISOR` of it is still missing when the receiver has nothing left to fetch from
/// the source.
const LAG_DIVISOR: usize = 4;

/// During a *probe*, the source measures the rate of whole copies (see `trial`). Receivers then fetch all stripes from
/// it, and the forwarders send nothing. When the probe ends, the forwarders' stripes would seem to lag at once. So they
/// do not count as lagging for a further `2 * (the probe's duration - SHORT_PROBE_TIME)`.
///
/// A probe that is shorter than this gives them no such grace period. The source is then fast, and will send the rest
/// sooner than forwarders that have only just begun.
const SHORT_PROBE_TIME: Duration = Duration::from_millis(20);

/// Assigns a forwarder to each stripe of a message's large parts.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Striping {
    pub(super) forwarders: Vec<NodeId>,
    /// The receiver's index in `forwarders`.
    pub(super) receiver_index: usize,
    /// Whether the receiver must fetch all stripes from the source, because the source is measuring the rate of whole
    /// copies. Each piece from the source updates this flag.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_source_only: bool,
}

/// A `Striping` as one receiver uses it. `None` in `forwarders` means that it fetches that stripe from the source. The
/// default value stands for a part that is not striped.
#[derive(Debug, Default)]
pub(super) struct StripeRoutes {
    forwarders: Vec<Option<NodeId>>,
    receiver_index: usize,
    is_source_only: bool,
}

/// The reassembly buffer of an incoming part. A part that is not striped has a single stripe.
#[derive(Debug)]
pub(super) struct Assembly {
    /// The part's length.
    length: usize,
    /// Empty until the first piece.
    bytes: Vec<u8>,
    stripes: Vec<Stripe>,
    /// When this node began to fetch all stripes from the source, or `None` while it may use forwarders.
    source_only_since: Option<Time>,
    /// Until this time a stripe does not count as lagging, however much of it is missing; see `SHORT_PROBE_TIME`.
    lag_grace_until: Time,
}

/// A range of a part, which arrives from front to back.
#[derive(Debug)]
pub(super) struct Stripe {
    start: usize,
    /// The rest of the stripe, which has yet to arrive.
    pub(super) missing: Range<usize>,
    /// The peer that the stripe is being fetched from, or `None` for the part's source.
    pub(super) forwarder: Option<NodeId>,
    /// The forwarder that the source assigned.
    planned_forwarder: Option<NodeId>,
    received_at: Time,
}

/// Returns the receivers that should exchange a part of size `bytes`, or none if striping would gain nothing. It gains
/// something only if at least two of them would take long to get a whole copy.
pub(super) fn choose_forwarders(
    now: Time,
    links: &BTreeMap<NodeId, Sending>,
    receivers: &[NodeId],
    bytes: usize,
) -> Vec<NodeId> {
    if bytes < STRIPED_BYTES_MIN || receivers.len() > STRIPES_MAX {
        return Vec::new();
    }
    let linked = receivers.iter().filter_map(|peer| links.get_key_value(peer));
    let eligible = linked.filter(|(_, link)| link.should_stripe(now));
    let is_worthwhile =
        eligible.clone().filter(|(_, link)| bytes > link.quick_part_bytes_max()).count() >= 2;
    eligible.filter(|_| is_worthwhile).map(|(peer, _)| *peer).collect()
}

/// Returns the forwarders for `outline`, a message with log entries that the voter `to` has missed. They are the peers
/// that should still have its large parts cached, and `to` itself, which stands for the stripe that it fetches from
/// this node.
pub(super) fn catch_up_forwarders(
    now: Time,
    links: &BTreeMap<NodeId, Sending>,
    cache: &Cache,
    to: NodeId,
    outline: &Outline,
) -> Vec<NodeId> {
    let large_parts = outline.part_names().filter(|it| it.bytes >= STRIPED_BYTES_MIN);
    let is_eligible = |peer: &NodeId| links.get(peer).is_some_and(|it| it.should_stripe(now));
    let caching_peers = BTreeSet::from_iter(
        large_parts.flat_map(|it| cache.holders(it)).filter(|it| **it != to && is_eligible(it)),
    );
    if caching_peers.is_empty() || !is_eligible(&to) {
        return Vec::new();
    }
    [&to].into_iter().chain(caching_peers).copied().take(STRIPES_MAX).collect()
}

impl Striping {
    /// Decides from where this receiver fetches each stripe. It fetches its own from the source. It does the same for a
    /// stripe whose forwarder has no direct link to it, or is too old to forward.
    pub(super) fn routes(self, links: &BTreeMap<NodeId, Sending>) -> StripeRoutes {
        let Self { forwarders, receiver_index, is_source_only } = self;
        let usable_forwarder = |(index, peer)| {
            (index != receiver_index && links.get(&peer).is_some_and(Sending::can_be_forwarder))
                .then_some(peer)
        };
        let forwarders =
            forwarders.into_iter().take(STRIPES_MAX).enumerate().map(usable_forwarder).collect();
        StripeRoutes { forwarders, receiver_index, is_source_only }
    }
}

impl Assembly {
    /// Divides a part into stripes. This node's own stripe comes first, because other receivers wait for it.
    pub(super) fn new(
        now: Time,
        length: usize,
        StripeRoutes { forwarders, receiver_index, is_source_only }: &StripeRoutes,
    ) -> Self {
        let stripe_count = if length < STRIPED_BYTES_MIN { 1 } else { forwarders.len().max(1) };
        let boundary = |index: usize| length.min(index * length.div_ceil(stripe_count));
        let planned_forwarder =
            |index: usize| forwarders.get(index).copied().flatten().filter(|_| stripe_count > 1);
        let stripe = |index| Stripe {
            start: boundary(index),
            missing: boundary(index)..boundary(index + 1),
            forwarder: planned_forwarder(index).filter(|_| !is_source_only),
            planned_forwarder: planned_forwarder(index),
            received_at: now,
        };
        let stripes = (0..stripe_count)
            .map(|index| stripe((index + receiver_index % stripe_count) % stripe_count))
            .collect();
        Self {
            length,
            bytes: Vec::new(),
            stripes,
            source_only_since: is_source_only.then_some(now),
            lag_grace_until: now,
        }
    }

    pub(super) fn is_striped(&self) -> bool {
        self.stripes.len() > 1
    }

    /// Returns when the assembly began or last received bytes.
    pub(super) fn received_at(&self) -> Time {
        self.stripes.iter().map(|it| it.received_at).max().unwrap_or_default()
    }

    pub(super) fn incomplete_stripes(&self) -> impl Iterator<Item = &Stripe> {
        self.stripes.iter().filter(|it| !it.missing.is_empty())
    }

    /// Stores the bytes of a piece that continue a stripe, regardless of their sender. Returns how many were new.
    pub(super) fn add(&mut self, now: Time, offset: usize, bytes: &[u8]) -> usize {
        let (piece, mut new_bytes) = (offset..offset.saturating_add(bytes.len()), 0);
        self.bytes.resize(self.length, 0);
        for stripe in self.stripes.iter_mut().filter(|it| piece.contains(&it.missing.start)) {
            let (start, end) = (stripe.missing.start, stripe.missing.end.min(piece.end));
            self.bytes[start..end].copy_from_slice(&bytes[start - offset..end - offset]);
            (stripe.missing.start, stripe.received_at) = (end, now);
            new_bytes += end - start;
        }
        new_bytes
    }

    /// Switches between fetching all stripes from the source (`is_source_only`) and fetching them from their planned
    /// forwarders. Returns the planned forwarder and the missing range of each stripe that this changes.
    pub(super) fn set_source_only(
        &mut self,
        now: Time,
        is_source_only: bool,
    ) -> Vec<(NodeId, Range<usize>)> {
        if self.source_only_since.is_some() == is_source_only {
            return Vec::new();
        }
        if let Some(since) =
            std::mem::replace(&mut self.source_only_since, is_source_only.then_some(now))
        {
            self.lag_grace_until = now + 2 * now.since(since).saturating_sub(SHORT_PROBE_TIME);
        }
        let reassigned = self
            .stripes
            .iter_mut()
            .filter(|it| !it.missing.is_empty() && it.forwarder.is_some() == is_source_only);
        Vec::from_iter(reassigned.filter_map(|stripe| {
            (stripe.forwarder, stripe.received_at) =
                (stripe.planned_forwarder.filter(|_| !is_source_only), now);
            Some((stripe.planned_forwarder?, stripe.missing.clone()))
        }))
    }

    /// Returns the received bytes that start at `offset`, within one stripe.
    pub(super) fn bytes_from(&self, offset: usize) -> Option<&[u8]> {
        let stripe =
            self.stripes.iter().find(|it| (it.start..it.missing.start).contains(&offset))?;
        self.bytes.get(offset..stripe.missing.start)
    }

    /// Takes the part's bytes if they are complete, and resets the assembly to one empty stripe. If the caller then
    /// finds the bytes damaged, it fetches the whole part again without forwarders.
    pub(super) fn take_if_complete(&mut self, now: Time) -> Option<Bytes> {
        let is_complete = self.incomplete_stripes().next().is_none();
        is_complete.then(|| {
            std::mem::replace(self, Self::new(now, self.length, &StripeRoutes::default()))
                .bytes
                .into()
        })
    }

    /// If this node has nothing left to fetch from the source, picks a stripe to fetch from there instead of from its
    /// forwarder. Of the stripes that lag or have received nothing for `timeout`, it picks the one with the most
    /// missing bytes. Returns the stripe's former forwarder and its missing range.
    pub(super) fn reassign_lagging_stripe(
        &mut self,
        now: Time,
        timeout: Duration,
    ) -> Option<(NodeId, Range<usize>)> {
        if self.incomplete_stripes().any(|it| it.forwarder.is_none()) {
            return None;
        }
        let is_lagging = |stripe: &&mut Stripe| {
            stripe.missing.len() > (stripe.missing.end - stripe.start) / LAG_DIVISOR
                && self.lag_grace_until <= now
                || !stripe.missing.is_empty() && now.since(stripe.received_at) >= timeout
        };
        let stripe =
            self.stripes.iter_mut().filter(is_lagging).max_by_key(|it| it.missing.len())?;
        Some((stripe.forwarder.take()?, stripe.missing.clone()))
    }
}
