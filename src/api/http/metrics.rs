//! `GET /metrics`: the status and the latency histograms, as Prometheus text or OpenMetrics.
//!
//! A metric is named after its field in the status, with the unit last. The help text says what it means.

mod format;

use std::fmt;

use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Response, StatusCode};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

use self::format::Format;
use super::response::{Body, respond};
use crate::protocol::membership::PeerState;
use crate::server::admin::absence::{self, BacklogStatus, MemberOrphans};
use crate::server::admin::partitioned::counts::ShardCounts;
use crate::server::redis::latency::CommandLatency;
use crate::server::replica::convergence::samples::ConvergenceMetrics;
use crate::server::{Node, Status, StorageStatus};

/// Responds with the node's metrics in the format that the request accepts.
pub(super) fn answer(node: &Node, headers: &HeaderMap) -> Response<Body> {
    let mut registry = Registry::with_prefix("quorumor");
    registry.register_collector(Box::new(Scrape {
        status: node.status(),
        packet_loss: super::status::packet_loss(node),
        backlog: absence::backlog(node.replicas()),
        orphan_counts: absence::orphan_counts(node.replicas()),
        shard_counts: node.admin().procedures.shard_counts(),
        convergence: node.replicas().sampler.metrics(),
        command_latency: node.redis().latency.clone(),
    }));
    let format = Format::negotiate(headers);
    let mut response =
        respond(StatusCode::OK, format.content_type(), format.encode(&registry).into());
    response.headers_mut().append(header::VARY, HeaderValue::from_static("accept"));
    response
}

/// The data that one scrape reports.
#[derive(Debug)]
struct Scrape {
    status: Status,
    packet_loss: std::collections::BTreeMap<String, f32>,
    backlog: BacklogStatus,
    /// The number of orphans at each member.
    orphan_counts: Vec<MemberOrphans>,
    shard_counts: ShardCounts,
    convergence: ConvergenceMetrics,
    command_latency: CommandLatency,
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = MetricWriter(encoder);
        write_gauges(&self.status, &mut out)?;
        write_shards(self.shard_counts, &mut out)?;
        write_absent_members(&self.backlog, &self.orphan_counts, &mut out)?;
        write_counters(&self.status, &mut out)?;
        if let Some(status) = &self.status.storage {
            write_storage(status, &mut out)?;
        }
        write_traffic(&self.status, &mut out)?;
        let help = "The recent share of lost packets between this node and each peer, in the worse direction.";
        let peers = self.packet_loss.iter().map(|(peer, loss)| (&**peer, Gauge(f64::from(*loss))));
        out.family("packet_loss_ratio", help, MetricType::Gauge, "peer", peers)?;
        write_convergence(&self.convergence, &mut out)?;
        let help = "Time to answer a Redis command or pipeline, including disk and quorum waits.";
        let classes =
            self.command_latency.classes().map(|(class, seconds)| (class, seconds.clone()));
        out.family("command_duration_seconds", help, MetricType::Histogram, "class", classes)
    }
}

fn write_gauges(status: &Status, out: &mut MetricWriter<'_>) -> fmt::Result {
    let strong = &status.strong;
    let voters_up = strong.voters.iter().filter(|voter| voter.up).count();
    let in_state = |state| status.liveness.iter().filter(|peer| peer.state == state).count() as f64;
    let gauges = [
        ("keys", "Live keys.", status.keys as f64),
        ("keys_with_deadline", "Live keys with a TTL.", status.keys_with_deadline as f64),
        ("cells", "Cells, tombstones included.", status.cells as f64),
        ("cell_bytes", "Bytes of the keys and values of all cells.", status.cell_bytes as f64),
        ("memory_bytes", "Estimated memory used by cells.", status.memory_bytes as f64),
        (
            "memory_limit_bytes",
            "Memory limit for cells; 0 for no limit.",
            status.memory_bytes_max.unwrap_or(0) as f64,
        ),
        (
            "writes_refused",
            "Whether clients' writes are refused.",
            f64::from(u8::from(status.writes_refused.is_some())),
        ),
        ("tombstones", "Tombstones not yet purged.", status.collection.tombstones as f64),
        (
            "collection_blockers",
            "Members that block purging of deleted and expired keys.",
            status.collection.blocked_by.len() as f64,
        ),
        ("filling", "Whether this node is resyncing.", f64::from(u8::from(status.filling))),
        ("peers", "Connected peers.", status.peers.len() as f64),
        ("peers_suspected", "Peers suspected to be down.", in_state(PeerState::Suspected)),
        ("peers_down", "Peers declared down.", in_state(PeerState::Down)),
        ("origins", "Origins in the version vector.", status.origins as f64),
        ("epoch", "Mode epoch: odd in strong mode.", f64::from(strong.epoch)),
        ("switching", "Whether the mode is being switched.", f64::from(u8::from(strong.switching))),
        ("voters", "Members that vote.", strong.voters.len() as f64),
        ("voters_up", "Voters that can be reached.", voters_up as f64),
        (
            "log_applied",
            "Slots of the log applied here.",
            strong.applied.map_or(f64::NAN, |applied| applied as f64),
        ),
        ("log_committed", "Slots of the log known to be decided.", strong.committed as f64),
        ("orphans", "Writes that this node has set aside.", strong.orphans as f64),
        ("uptime_seconds", "Time since the start.", status.uptime_seconds),
    ];
    out.gauges(&gauges)
}

fn write_shards(counts: ShardCounts, out: &mut MetricWriter<'_>) -> fmt::Result {
    let gauges = [
        ("shards", "Shards of the cluster; 1 if it is not partitioned.", counts.total),
        ("shards_held", "Shards of which this node holds a replica.", counts.held),
        ("shards_moving", "Shards with a joining or leaving replica.", counts.moving),
        (
            "shards_unavailable",
            "Shards without a serving replica that this node can reach.",
            counts.unavailable,
        ),
        (
            "shards_under_replicated",
            "Available shards with fewer reachable replicas than configured.",
            counts.under_replicated,
        ),
        (
            "shards_without_quorum",
            "Shards of a partitioned cluster that this node serves without a quorum.",
            counts.without_quorum,
        ),
    ];
    out.gauges(&gauges.map(|(name, help, count)| (name, help, count as f64)))
}

fn write_absent_members(
    backlog: &BacklogStatus,
    orphan_counts: &[MemberOrphans],
    out: &mut MetricWriter<'_>,
) -> fmt::Result {
    let past_backlog = backlog.members.iter().filter(|it| it.past).count();
    out.gauges(&[
        ("backlog_bytes", "Estimated memory kept for absent members.", backlog.bytes as f64),
        ("backlog_limit_bytes", "The limit of the backlog.", backlog.size_bytes as f64),
        (
            "members_past_backlog",
            "Retired members for which no backlog is kept.",
            past_backlog as f64,
        ),
    ])?;
    let help = "Writes that each member has set aside and that were not applied.";
    let members = orphan_counts.iter().map(|it| (&*it.node, Gauge(it.count as f64)));
    out.family("set_aside_writes", help, MetricType::Gauge, "peer", members)
}

fn write_counters(status: &Status, out: &mut MetricWriter<'_>) -> fmt::Result {
    let (counters, detector) = (&status.counters, &status.detector);
    let totals = [
        ("writes_local", "Writes accepted from clients.", counters.writes_local),
        ("writes_log", "Writes applied from the replicated log.", counters.writes_log),
        ("writes_remote", "Writes from peers that were missing here.", counters.writes_remote),
        ("writes_repeated", "Duplicate writes received from peers.", counters.writes_repeated),
        ("conflicts", "Writes that lost to a concurrent write.", counters.conflicts),
        ("rounds_opened", "Anti-entropy rounds started here.", counters.rounds_opened),
        ("rounds_equal", "Anti-entropy rounds that found no difference.", counters.rounds_equal),
        ("deltas_filled", "Deltas received completely.", counters.deltas_filled),
        ("deltas_given_up", "Deltas aborted.", counters.deltas_given_up),
        ("damage", "Equal vectors seen with different fingerprints.", counters.damage),
        ("messages_refused", "Messages refused.", counters.messages_refused),
        ("tombstones_collected", "Deletions forgotten.", counters.tombstones_collected),
        ("keys_expired", "Expired keys purged.", counters.keys_expired),
        ("rebuilds", "Resyncs started.", counters.rebuilds),
        ("quarantined", "Peers quarantined.", counters.quarantined),
        ("writes_crowded_out", "Pushes dropped for gaps.", counters.writes_crowded_out),
        ("sends_dropped", "Messages that found a full queue.", status.sends_dropped),
        ("frames_damaged", "Frames that could not be decoded.", status.frames_damaged),
        ("suspicions", "Times that a peer was suspected.", detector.suspected),
        ("downs", "Times that a peer was declared down.", detector.downs),
        ("renewals", "Times that peers declared this node down.", detector.renewals),
        ("detector_datagrams", "Failure detector datagrams sent.", detector.datagrams),
        ("detector_bytes", "Bytes of failure detector datagrams sent.", detector.datagram_bytes),
        ("detector_rubbish", "Invalid failure detector datagrams received.", detector.rubbish),
        ("detector_late", "Process pauses detected on this node.", detector.late),
        ("refused", "Handshakes and peers refused.", status.refused),
    ];
    out.counters(&totals)
}

fn write_storage(storage: &StorageStatus, out: &mut MetricWriter<'_>) -> fmt::Result {
    let gauges = [
        ("disk_bytes", "Bytes in the data directory.", storage.disk_bytes as f64),
        ("pending_bytes", "Bytes that wait to be written.", storage.pending_bytes as f64),
        ("sync_last_seconds", "How long the last sync took.", storage.sync_last_ms / 1e3),
        ("sync_longest_seconds", "The longest sync.", storage.sync_longest_ms / 1e3),
    ];
    let totals = [
        ("syncs", "Syncs of the journal.", storage.syncs),
        ("records_discarded", "Records dropped for lack of space.", storage.records_discarded),
    ];
    out.gauges(&gauges)?;
    out.counters(&totals)
}

/// Writes the metrics that are labelled by message kind or by peer.
fn write_traffic(status: &Status, out: &mut MetricWriter<'_>) -> fmt::Result {
    let help = "Messages sent, one for each receiver.";
    let messages = status.sent.iter().map(|sent| (sent.kind, ConstCounter::new(sent.messages)));
    out.family("sent_messages", help, MetricType::Counter, "kind", messages)?;

    let help = "Bytes of the messages sent.";
    let bytes = status.sent.iter().map(|sent| (sent.kind, ConstCounter::new(sent.bytes)));
    out.family("sent_bytes", help, MetricType::Counter, "kind", bytes)?;

    let help = "The measured round trip to each peer.";
    let peers = status.peers.iter().map(|peer| (&*peer.node, Gauge(peer.round_trip_ms / 1e3)));
    out.family("round_trip_seconds", help, MetricType::Gauge, "peer", peers)?;

    let help =
        "Downtime of each member that blocks purging of deleted and expired keys; 0 if it is up.";
    let blockers = status.collection.blocked_by.iter();
    let blockers = blockers.map(|it| (&*it.node, Gauge(it.since_seconds.unwrap_or(0.0))));
    out.family("collection_blocked_seconds", help, MetricType::Gauge, "peer", blockers)
}

fn write_convergence(metrics: &ConvergenceMetrics, out: &mut MetricWriter<'_>) -> fmt::Result {
    let help = "Time from the issue of a sampled write until every replica had it; 61 if it was \
                refused or did not arrive.";
    out.single("convergence_all_seconds", help, &metrics.all)?;
    let help = "Time until every live peer held a sampled write of this node.";
    out.single("convergence_seconds", help, &metrics.linked)?;
    let help = "Sampled writes that were not confirmed by every live peer.";
    let reasons = [("peer_lost", metrics.peer_lost), ("timeout", metrics.timed_out)];
    let reasons = reasons.map(|(reason, count)| (reason, ConstCounter::new(count)));
    out.family("convergence_incomplete", help, MetricType::Counter, "reason", reasons)
}

/// Writes metric families.
struct MetricWriter<'a>(DescriptorEncoder<'a>);

impl MetricWriter<'_> {
    fn single(&mut self, name: &str, help: &str, metric: &impl EncodeMetric) -> fmt::Result {
        metric.encode(self.0.encode_descriptor(name, help, None, metric.metric_type())?)
    }

    fn gauges(&mut self, gauges: &[(&str, &str, f64)]) -> fmt::Result {
        gauges.iter().try_for_each(|(name, help, value)| self.single(name, help, &Gauge(*value)))
    }

    fn counters(&mut self, counters: &[(&str, &str, u64)]) -> fmt::Result {
        counters
            .iter()
            .try_for_each(|(name, help, count)| self.single(name, help, &ConstCounter::new(*count)))
    }

    /// Writes one series for each value of `label`.
    fn family<'v>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        label: &str,
        series: impl IntoIterator<Item = (&'v str, impl EncodeMetric)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        series
            .into_iter()
            .try_for_each(|(value, metric)| metric.encode(family.encode_family(&[(label, value)])?))
    }
}

/// A gauge that prints whole numbers as `1` rather than `1.0`, for scripts that match the text.
struct Gauge(f64);

impl EncodeMetric for Gauge {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let whole = self.0 as i64;
        if whole as f64 == self.0 {
            encoder.encode_gauge(&whole)
        } else {
            encoder.encode_gauge(&self.0)
        }
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}
