//! Restarts a slow *full sync* with a much faster peer. In a full sync, a replica fetches all data from one peer, its
//! *source*. The source is switched at most once.
//!
//! An empty replica syncs from the first peer that connects, which may have a slow link. If the sync will take long,
//! the replica measures the bandwidth from the other peers that have the data, by requesting *padding* (filler bytes).
//! A new source sends everything again. So the replica switches only if the old source's link is the bottleneck, and a
//! whole copy from the new one takes under half as long as the rest from the old one.

use std::collections::BTreeMap;
use std::time::Duration;

use super::delta::Exchanges;
use super::{Gossip, Peers};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::transfer::PaddingBudget;
use crate::protocol::wire::boundary::Output;

/// How often a running sync is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Monitoring ends after this long without a delta or a new peer that holds the data.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// A sync with less remaining time than this keeps its source.
const REMAINING_SECONDS_MIN: f32 = 0.5;

/// How many of the nearest peers that hold the data are measured.
const CANDIDATES_MAX: usize = 4;

/// If padding from the source arrives this many times faster than its data, the bottleneck is a processor or disk and
/// not the link. The sync then keeps its source.
const PADDING_TO_DATA_RATIO_MAX: f32 = 3.0;

/// Monitors a full sync that is expected or in progress.
#[derive(Debug, Default)]
pub(super) struct SyncMonitor {
    /// How many dots each peer had at its handshake, as a measure of how much data it has.
    dot_counts: BTreeMap<NodeId, u64>,
    /// When the sync is next checked.
    pub(super) check_at: Time,
    /// When the monitoring ends, if no sync is running then.
    expires_at: Time,
    has_switched: bool,
}

impl Gossip {
    /// Records the number of dots that a peer holds, if this replica needs a full sync. The first such call starts the
    /// monitoring.
    pub(crate) fn record_possible_source(
        &mut self,
        state: &Replicated,
        peer: NodeId,
        dot_count: u64,
    ) {
        let lacks_all = || {
            state.integrity().is_resyncing()
                || !state.store().has_data() && dot_count > state.vector().dots()
        };
        // Measuring links needs the node's `Transfers`. `is_attached` says whether this shard uses them.
        if self.sync_monitor.is_some() || state.transfers().is_attached() && lacks_all() {
            let monitor = self.sync_monitor.get_or_insert_default();
            monitor.dot_counts.insert(peer, dot_count);
            (monitor.check_at, monitor.expires_at) =
                (state.now() + CHECK_INTERVAL, state.now() + IDLE_TIME);
        }
    }

    /// Aborts a full sync if another peer would be much faster, and returns that peer.
    pub(crate) fn leave_slow_source(
        &mut self,
        state: &mut Replicated,
        now: Time,
        output: &mut Output,
    ) -> Option<NodeId> {
        let monitor = self.sync_monitor.as_mut().filter(|it| it.check_at <= now)?;
        monitor.check_at = now + CHECK_INTERVAL;
        let Some((source, total_bytes, remaining_bytes)) = sync_progress(&self.exchanges, state)
        else {
            self.sync_monitor.take_if(|it| it.expires_at <= now);
            return None;
        };
        monitor.expires_at = now + IDLE_TIME;
        let (source_rate, source_dots) =
            (state.transfers().incoming_rate(source), *monitor.dot_counts.get(&source)?);
        // `full_copy_source` is set while this replica fetches a full copy to join with its own data. Only a resyncing
        // replica may then switch to another peer.
        let is_source_fixed = self.full_copy_source.is_some() && !state.integrity().is_resyncing();
        // Measuring is not worthwhile if the rest is hardly larger than the padding.
        let remaining_bytes_min =
            (REMAINING_SECONDS_MIN * source_rate).max(2.0 * PaddingBudget::SMALL.bytes as f32);
        if monitor.has_switched || is_source_fixed || remaining_bytes < remaining_bytes_min {
            return None;
        }
        let nearest = monitor.candidates(&self.peers, source, source_dots);
        // This returns a peer's rate if it is known. Otherwise it requests padding, and a later check gets the result.
        let mut measure_rate =
            |peer| state.transfers_mut().measure_rate_from(now, peer, PaddingBudget::SMALL);
        // Whether a whole copy at `rate` takes under half as long as the rest at `current_rate`.
        let is_worth_switching = |rate: f32, current_rate: f32| {
            rate * remaining_bytes > 2.0 * current_rate * total_bytes
        };
        let rates = nearest
            .iter()
            .take(CANDIDATES_MAX)
            .filter_map(|(_, peer)| Some((measure_rate(*peer)?, *peer)));
        let (rate, fastest_peer) = rates
            .max_by(|(one, _), (other, _)| one.total_cmp(other))
            .filter(|(rate, _)| is_worth_switching(*rate, source_rate))?;
        // Measure the source too. If its padding arrives much faster than its data, the link is not the bottleneck, and
        // another peer would not help.
        let source_padding_rate = measure_rate(source)?;
        let is_link_the_bottleneck = source_padding_rate < PADDING_TO_DATA_RATIO_MAX * source_rate;
        if !(is_link_the_bottleneck && is_worth_switching(rate, source_padding_rate)) {
            return None;
        }
        monitor.has_switched = true;
        self.abort_sync(state, now, source, output);
        Some(fastest_peer)
    }

    /// Declines and drops the deltas that are arriving from `source`, so that another peer's delta can begin at once.
    fn abort_sync(
        &mut self,
        state: &mut Replicated,
        now: Time,
        source: NodeId,
        output: &mut Output,
    ) {
        let incoming = self.exchanges.incoming.extract_if(.., |(from, _)| *from == source);
        for (_, delta) in Vec::from_iter(incoming) {
            self.send_decline(state, source, delta.round, output);
        }
        self.exchanges.forget(source);
        // Requests to other peers were postponed while that delta was arriving. Forget them, and allow new requests.
        self.exchanges.take_postponed();
        self.exchanges.is_paused = false;
        state.transfers_mut().drop_deltas(now, source);
    }
}

impl SyncMonitor {
    /// Returns the peers that could replace `source`, with their round trips, nearest first. Such a peer has at least
    /// 90% as many dots as `source`, this node accepts its writes, and it is not waiting for a full copy itself.
    fn candidates(
        &self,
        peers: &Peers,
        source: NodeId,
        source_dots: u64,
    ) -> Vec<(Duration, NodeId)> {
        let holders = self
            .dot_counts
            .iter()
            .filter(|(peer, dots)| **peer != source && **dots >= source_dots - source_dots / 10);
        let mut nearest = Vec::from_iter(holders.filter_map(|(peer, _)| {
            peers
                .live(*peer)
                .filter(|it| it.accepts_writes && !it.awaits_full_copy)
                .map(|it| (it.round_trip, *peer))
        }));
        nearest.sort_unstable();
        nearest
    }
}

/// Returns the running sync's source, total bytes and remaining bytes.
fn sync_progress(exchanges: &Exchanges, state: &Replicated) -> Option<(NodeId, f32, f32)> {
    if let Some(progress) = exchanges.progress() {
        // `brought` is how much of the delta has arrived.
        let remaining_bytes = progress.expected.bytes.saturating_sub(progress.brought.bytes);
        return Some((progress.from, progress.expected.bytes as f32, remaining_bytes as f32));
    }
    // While a first chunk with a large value is still arriving, the delta's size is unknown. The size of that transfer
    // is used instead.
    let (source, total_bytes, remaining_bytes) = state.transfers().awaited_delta()?;
    Some((source, total_bytes as f32, remaining_bytes as f32))
}
