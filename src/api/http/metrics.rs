//! The status as OpenMetrics text (specification 1.0).
//!
//! Names are those of the status, with the unit last as the specification asks.

use std::fmt::Write;

use crate::protocol::membership::PeerState;
use crate::server::Status;

/// The text of `/metrics`.
pub(super) fn render(status: &Status) -> String {
    let mut text = String::with_capacity(4 * 1024);
    let counters = &status.counters;
    let detector = &status.detector;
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
        ("orphans", "Orphaned writes excluded by a mode switch.", strong.orphans as f64),
        ("uptime_seconds", "Time since the start.", status.uptime_seconds),
    ];
    for (name, help, value) in gauges {
        family(&mut text, name, "gauge", help);
        let _ = writeln!(text, "quorumor_{name} {value}");
    }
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
    for (name, help, value) in totals {
        family(&mut text, name, "counter", help);
        let _ = writeln!(text, "quorumor_{name}_total {value}");
    }
    if let Some(storage) = &status.storage {
        let gauges = [
            ("disk_bytes", "Bytes in the data directory.", storage.disk_bytes as f64),
            ("pending_bytes", "Bytes that wait to be written.", storage.pending_bytes as f64),
            ("sync_last_seconds", "How long the last sync took.", storage.sync_last_ms / 1e3),
            ("sync_longest_seconds", "The longest sync.", storage.sync_longest_ms / 1e3),
        ];
        for (name, help, value) in gauges {
            family(&mut text, name, "gauge", help);
            let _ = writeln!(text, "quorumor_{name} {value}");
        }
        let totals = [
            ("syncs", "Syncs of the journal.", storage.syncs),
            ("records_discarded", "Records dropped for lack of space.", storage.records_discarded),
        ];
        for (name, help, value) in totals {
            family(&mut text, name, "counter", help);
            let _ = writeln!(text, "quorumor_{name}_total {value}");
        }
    }
    family(&mut text, "sent_messages", "counter", "Messages sent, one for each receiver.");
    for sent in &status.sent {
        let (kind, messages) = (sent.kind, sent.messages);
        let _ = writeln!(text, "quorumor_sent_messages_total{{kind=\"{kind}\"}} {messages}");
    }
    family(&mut text, "sent_bytes", "counter", "Bytes of the messages sent.");
    for sent in &status.sent {
        let (kind, bytes) = (sent.kind, sent.bytes);
        let _ = writeln!(text, "quorumor_sent_bytes_total{{kind=\"{kind}\"}} {bytes}");
    }
    family(&mut text, "round_trip_seconds", "gauge", "The measured round trip to each peer.");
    for peer in &status.peers {
        let (node, seconds) = (&peer.node, peer.round_trip_ms / 1e3);
        let _ = writeln!(text, "quorumor_round_trip_seconds{{peer=\"{node}\"}} {seconds}");
    }
    let help =
        "Downtime of each member that blocks purging of deleted and expired keys; 0 if it is up.";
    family(&mut text, "collection_blocked_seconds", "gauge", help);
    for blocker in &status.collection.blocked_by {
        let (node, seconds) = (&blocker.node, blocker.since_seconds.unwrap_or(0.0));
        let _ = writeln!(text, "quorumor_collection_blocked_seconds{{peer=\"{node}\"}} {seconds}");
    }
    text.push_str("# EOF\n");
    text
}

fn family(text: &mut String, name: &str, kind: &str, help: &str) {
    let _ = writeln!(text, "# TYPE quorumor_{name} {kind}\n# HELP quorumor_{name} {help}");
}
