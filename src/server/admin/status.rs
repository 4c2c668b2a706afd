//! A node's status, as the HTTP listener, `INFO` and the command line show it.
//!
//! The field names are those of the JSON. In them, `filling` means resyncing, and `fill` is the progress of any
//! incoming delta that has several chunks.

use std::time::Duration;

use serde::Serialize;

use super::Admin;
use super::members::{MemberState, MemberStatus};
use super::mode::StrongStatus;
use crate::net::discovery::DiscoveryStatus;
use crate::protocol::gossip::delta::Progress;
use crate::protocol::lifecycle::roster::State;
use crate::protocol::lifecycle::stability::Reason;
use crate::protocol::membership::{MembershipCounters, PeerState};
use crate::protocol::model::config::Durability;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::shard::Shard;
use crate::protocol::store::Fingerprint;
use crate::protocol::wire::boundary::Counters;
use crate::server::config::NodeConfig;
use crate::server::host::counters::MessageCount;
use crate::server::host::detect::Liveness;
use crate::server::host::wall;
use crate::server::replica::advice::{display_name, name_in};
use crate::server::replica::durable::Durable;

/// The progress of a full sync, or of another delta that has several chunks.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SyncStatus {
    /// The sender's name and id prefix.
    pub from: String,
    /// The percentage received, rounded down.
    pub percent: u8,
    /// Cells received.
    pub cells: u64,
    /// The estimated total of cells.
    pub cells_expected: u64,
    /// Bytes of keys, fields and values received.
    pub bytes: u64,
    /// The estimated total of bytes.
    pub bytes_expected: u64,
    /// How long it has taken so far, in seconds.
    pub seconds: f64,
}

impl SyncStatus {
    pub(crate) fn of(shard: &Shard, progress: &Progress, now: Time) -> Self {
        let Progress { from, brought: received, expected, since } = progress;
        Self {
            from: display_name(shard, *from),
            percent: progress.percent(),
            cells: received.cells,
            cells_expected: expected.cells,
            bytes: received.bytes,
            bytes_expected: expected.bytes,
            seconds: now.since(*since).as_secs_f64(),
        }
    }
}

/// How a node authenticates peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Security {
    /// Peers prove that they know the cluster's secret.
    Secret,
    /// There is no secret; only this machine can reach the node.
    LoopbackOnly,
}

/// A peer with which a link is up.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct PeerStatus {
    /// Its id.
    pub node: String,
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: String,
    /// The recent round trip, excluding time spent in queues, in milliseconds.
    pub round_trip_ms: f64,
    /// Its state in the failure detector.
    pub state: PeerState,
    /// How long it has been in that state, in seconds.
    pub state_seconds: f64,
    /// Whether it waits for a full copy, and so sends no data: it is resyncing, or fetches this node's copy for a join.
    pub filling: bool,
    /// How many of the writes that this node holds it lacked in its last digest.
    pub behind_writes: Option<u64>,
    /// The age of that digest, in seconds.
    pub behind_seconds: Option<f64>,
    /// How long the link has been up, in seconds.
    pub up_seconds: f64,
    /// UDP bytes sent to it.
    pub sent_bytes: u64,
    /// UDP bytes received from it.
    pub received_bytes: u64,
    /// Bytes that wait to be sent to it.
    pub queued_bytes: u64,
}

/// A node's storage settings and statistics. Counters count from its start.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct StorageStatus {
    /// The data directory.
    pub directory: String,
    /// When writes become durable.
    pub durability: Durability,
    /// How long records stay unsynced if no reply waits for them.
    #[serde(serialize_with = "in_seconds", rename = "sync_interval_seconds")]
    pub sync_interval: Duration,
    /// Bytes on disk.
    pub disk_bytes: u64,
    /// The number of syncs of the journal to disk.
    pub syncs: u64,
    /// How long the last sync took, in milliseconds.
    pub sync_last_ms: f64,
    /// How long the longest sync took, in milliseconds.
    pub sync_longest_ms: f64,
    /// Bytes that wait to be written.
    pub pending_bytes: usize,
    /// Records discarded for lack of space or because the disk failed.
    pub records_discarded: u64,
    /// Cells loaded at start-up.
    pub recovered_cells: usize,
    /// How long loading took, in seconds.
    pub recovered_seconds: f64,
}

impl StorageStatus {
    fn of(durable: &Durable) -> Self {
        let Durable { journal, recovery_stats: recovered, .. } = durable;
        let counts = journal.counts();
        Self {
            directory: journal.directory().path().display().to_string(),
            durability: durable.durability,
            sync_interval: durable.sync_interval,
            disk_bytes: journal.disk_bytes(),
            syncs: counts.syncs,
            sync_last_ms: counts.sync_last.as_secs_f64() * 1e3,
            sync_longest_ms: counts.sync_longest.as_secs_f64() * 1e3,
            pending_bytes: journal.pending_bytes(),
            records_discarded: counts.records_discarded,
            recovered_cells: recovered.cells,
            recovered_seconds: recovered.took.as_secs_f64(),
        }
    }
}

fn in_seconds<S: serde::Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(time.as_secs_f64())
}

/// The state of the collection of tombstones and expired keys.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Collection {
    /// The number of tombstones that await collection.
    pub tombstones: usize,
    /// The members that collection waits for.
    pub blocked_by: Vec<Blocker>,
    /// Whether enough members are up to retire absent ones automatically.
    pub retires: bool,
}

/// A member that the collection waits for.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Blocker {
    /// Its id.
    pub node: String,
    /// Its name.
    pub name: String,
    /// `down`, or `behind` if it has not yet confirmed all of this node's writes, or has writes that this node lacks.
    pub reason: &'static str,
    /// For how long it has been away, in seconds.
    pub since_seconds: Option<f64>,
}

impl Collection {
    fn of(shard: &Shard, now: Time) -> Self {
        let status = shard.collection();
        let blockers = status.blocked_by.into_iter().map(|(node, since, reason)| Blocker {
            node: node.to_string(),
            name: name_in(shard, node).unwrap_or_default().to_owned(),
            reason: match reason {
                Reason::Down => "down",
                Reason::Behind => "behind",
            },
            since_seconds: since.map(|since| now.since(since).as_secs_f64()),
        });
        Self {
            tombstones: status.tombstones,
            blocked_by: blockers.collect(),
            retires: status.retires,
        }
    }
}

/// A node's status. Counters count from its start.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Status {
    /// The program's version.
    pub version: &'static str,
    /// The node's id.
    pub node: String,
    /// The node's name.
    pub name: String,
    /// The cluster's name.
    pub cluster: String,
    /// The origin that the node currently writes under.
    pub origin: String,
    /// Where peers reach it.
    pub listen: String,
    /// How it authenticates peers.
    pub security: Security,
    /// The consistency mode; `mixed` while a partitioned cluster switches.
    pub consistency: String,
    /// The direction of anti-entropy rounds: push, pull or both.
    pub strategy: String,
    /// Whether writes are pushed at once.
    pub eager: bool,
    /// The time between two rounds, in milliseconds.
    pub interval_ms: f64,
    /// The most peers that this node pushes a write to directly.
    pub fanout: usize,
    /// How long it has been running, in seconds.
    pub uptime_seconds: f64,
    /// The storage status, or `None` for an in-memory node.
    pub storage: Option<StorageStatus>,
    /// Why clients' writes are refused now. If disk space is merely short, deletes still work.
    pub writes_refused: Option<String>,
    /// The estimated memory of cells and orphans.
    pub memory_bytes: usize,
    /// The memory limit. Depending on the eviction policy, it is kept by evicting keys or by refusing clients' writes.
    pub memory_bytes_max: Option<usize>,
    /// Whether it is resyncing.
    pub filling: bool,
    /// The progress of a full sync or a long catch-up.
    pub fill: Option<SyncStatus>,
    /// The mode and the replicated log.
    pub strong: StrongStatus,
    /// The collection of tombstones.
    pub collection: Collection,
    /// Live keys.
    pub keys: usize,
    /// How many of them have a TTL.
    pub keys_with_deadline: usize,
    /// Cells, tombstones included.
    pub cells: usize,
    /// Bytes of the keys and values of all cells.
    pub cell_bytes: usize,
    /// The greatest Lamport counter seen.
    pub lamport: u64,
    /// The number of origins in the version vector.
    pub origins: usize,
    /// The hash of the version vector.
    pub digest: String,
    /// The hash of all live cells.
    pub fingerprint: String,
    /// The shards' counters.
    #[serde(flatten)]
    pub counters: Counters,
    /// Messages sent, by kind.
    pub sent: Vec<MessageCount>,
    /// Messages dropped at a full queue; rounds repair them.
    pub sends_dropped: u64,
    /// Frames of peers that were damaged or not understood.
    pub frames_damaged: u64,
    /// Handshakes and peers refused.
    pub refused: u64,
    /// The state of member discovery on the LAN.
    pub discovery: DiscoveryStatus,
    /// The peers with which a link is up, except those of another generation or a separate cluster.
    pub peers: Vec<PeerStatus>,
    /// The failure detector's state for each active member, linked or not.
    pub liveness: Vec<Liveness>,
    /// The members that have left or were retired.
    pub gone: Vec<MemberStatus>,
    /// Whether the roster is full, so that new members are refused.
    pub roster_full: bool,
    /// Whether it expects peers and has not completed a round with one.
    #[serde(skip)]
    pub unmet: bool,
    /// The failure detector's counters.
    pub detector: MembershipCounters,
}

impl Security {
    pub(crate) fn of(config: &NodeConfig) -> Self {
        if config.secret.is_some() { Self::Secret } else { Self::LoopbackOnly }
    }
}

/// Returns a node's status. Figures about data are sums over its data replicas.
pub(crate) fn of(admin: &Admin) -> Status {
    let mut status = status_without_data(admin);
    let (mut digest, mut fingerprint) = (DigestHash::default(), Fingerprint::default());
    let counters = admin.replicas.visit_and_sum_counters(|shard| {
        let (shard_digest, shard_fingerprint) = shard.summary();
        (digest, fingerprint) = (digest.plus(shard_digest), fingerprint.plus(shard_fingerprint));
        add_data(&mut status, shard, admin.host.now(), wall());
    });
    Status { digest: digest.to_string(), fingerprint: fingerprint.to_string(), counters, ..status }
}

/// Returns the node-wide part of the status. The figures about data are zero, for `add_data` to fill.
fn status_without_data(admin: &Admin) -> Status {
    let (host, home, config) = (&admin.host, &admin.replicas.home, &admin.host.config);
    let (strong, uptime_seconds) = (admin.procedures.mode_status(), host.uptime().as_secs_f64());
    let liveness = host.detector.liveness(host.now());
    let peers = linked_peers(admin, &liveness);
    let (gone, active): (Vec<_>, Vec<_>) = admin
        .members
        .list()
        .into_iter()
        .partition(|member| matches!(member.state, MemberState::Left | MemberState::Retired));
    let liveness = member_liveness(liveness, active, &gone, uptime_seconds);
    let (storage, writes_refused) =
        (home.durable.as_deref().map(StorageStatus::of), home.growth_refusal());
    let (refused, detector) = (host.net().stats().refused.values().sum(), host.detector.counters());
    let (discovery, guard) = (host.net().discovery(), home.lock());
    let shard = guard.shard();
    let expects_peers = !config.peers.is_empty()
        || shard.members().any(|(node, member)| node != host.id && member.state == State::Active);
    // A round completes either by finding no difference, or by delivering a whole delta (`deltas_filled`).
    let completed_rounds = shard.counters().rounds_equal + shard.counters().deltas_filled;
    Status {
        version: env!("CARGO_PKG_VERSION"),
        node: host.id.to_string(),
        name: config.name.clone(),
        cluster: config.cluster.clone(),
        origin: shard.config().origin.to_string(),
        listen: host.net().local_address().to_string(),
        security: Security::of(config),
        consistency: strong.mode.clone(),
        strong,
        strategy: shard.config().strategy.to_string(),
        eager: shard.config().eager,
        interval_ms: config.interval.as_secs_f64() * 1e3,
        fanout: config.fanout,
        uptime_seconds,
        storage,
        writes_refused,
        memory_bytes: 0,
        memory_bytes_max: host.memory.budget().limit,
        filling: false,
        fill: None,
        collection: Collection {
            tombstones: 0,
            blocked_by: Vec::new(),
            retires: shard.collection().retires,
        },
        keys: 0,
        keys_with_deadline: 0,
        cells: 0,
        cell_bytes: 0,
        lamport: 0,
        origins: 0,
        digest: String::new(),
        fingerprint: String::new(),
        counters: Counters::default(),
        sent: host.sent.counts(),
        sends_dropped: host.sent.dropped(),
        frames_damaged: host.frames_damaged(),
        refused,
        discovery,
        peers,
        liveness,
        gone,
        roster_full: shard.is_roster_full(),
        unmet: expects_peers && completed_rounds == 0,
        detector,
    }
}

/// Returns the status of each linked peer, except those of another generation or cluster. `add_data` fills in how far
/// each is behind.
fn linked_peers(admin: &Admin, liveness: &[(NodeId, Liveness)]) -> Vec<PeerStatus> {
    let (host, home) = (&admin.host, &admin.replicas.home);
    let mut peers = host.net().peers();
    peers.retain(|peer| !home.lock().shard().is_foreign(peer.id));
    let peers = peers.into_iter().map(|peer| {
        let detected = liveness.iter().find(|(node, _)| *node == peer.id);
        let (state, state_seconds) = detected
            .map_or((PeerState::Up, 0.0), |(_, liveness_entry)| {
                (liveness_entry.state, liveness_entry.state_seconds)
            });
        PeerStatus {
            node: peer.id.to_string(),
            name: peer.name,
            address: peer.address.to_string(),
            round_trip_ms: host.round_trip(peer.id).unwrap_or(peer.round_trip).as_secs_f64() * 1e3,
            state,
            state_seconds,
            filling: false,
            behind_writes: None,
            behind_seconds: None,
            up_seconds: peer.since.elapsed().as_secs_f64(),
            sent_bytes: peer.sent.bytes,
            received_bytes: peer.received.bytes,
            queued_bytes: (peer.push_queue_bytes + peer.exchange_queue_bytes) as u64,
        }
    });
    peers.collect()
}

/// Adjusts the failure detector's list to the roster: drops the members that were retired or have left, and adds as
/// down those that it has never seen.
fn member_liveness(
    detected: Vec<(NodeId, Liveness)>,
    active: Vec<MemberStatus>,
    gone: &[MemberStatus],
    uptime_seconds: f64,
) -> Vec<Liveness> {
    let is_active = |it: &Liveness| gone.iter().all(|member| member.node != it.node);
    let mut liveness: Vec<_> =
        detected.into_iter().map(|(_, liveness)| liveness).filter(is_active).collect();
    for member in active.into_iter().filter(|member| member.state == MemberState::Down) {
        // The detector knows only the members that have had a link since this node started.
        if liveness.iter().all(|listed| listed.node != member.node) {
            let (state, state_seconds) = (PeerState::Down, uptime_seconds);
            let MemberStatus { node, name, .. } = member;
            liveness.push(Liveness { node, name, state, state_seconds });
        }
    }
    liveness
}

/// Adds one data replica's figures to `total`.
fn add_data(total: &mut Status, shard: &Shard, now: Time, wall: WallTime) {
    let store = shard.store();
    total.memory_bytes += shard.memory_bytes();
    total.keys += store.keys_shown(wall);
    total.keys_with_deadline += store.keys_ending(wall);
    total.cells += store.cells();
    total.cell_bytes += store.bytes();
    total.lamport = total.lamport.max(shard.lamport().0);
    total.origins += shard.vector().len();
    total.filling |= shard.is_resyncing();
    if total.fill.is_none() {
        total.fill = shard.progress().map(|progress| SyncStatus::of(shard, &progress, now));
    }
    let collection = Collection::of(shard, now);
    total.collection.tombstones += collection.tombstones;
    for blocker in collection.blocked_by {
        if total.collection.blocked_by.iter().all(|listed| listed.node != blocker.node) {
            total.collection.blocked_by.push(blocker);
        }
    }
    for node in shard.peers() {
        let id = node.to_string();
        let Some(peer) = total.peers.iter_mut().find(|peer| peer.node == id) else { continue };
        peer.filling |= shard.peer_wants_full_copy(node);
        if let Some((writes, digest_at)) = shard.lag(node) {
            *peer.behind_writes.get_or_insert(0) += writes;
            let age = now.since(digest_at).as_secs_f64();
            peer.behind_seconds = Some(peer.behind_seconds.unwrap_or(0.0).max(age));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::NodeIdentity;
    use crate::server::Node;

    /// A node is unready while it lacks data or voters, or refuses writes. It is also unready just after its start,
    /// unless it expects no peers.
    #[test]
    fn a_node_that_cannot_serve_is_not_ready() {
        let status = |peers: Vec<std::net::SocketAddr>| {
            let mut config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
            config.peers = peers;
            async_std::task::block_on(async { Node::start(config).await.unwrap().status() })
        };
        let alone = Status { uptime_seconds: 0.0, ..status(Vec::new()) };
        assert_eq!(alone.unready(), None);
        let unmet = Status { uptime_seconds: 0.0, ..status(vec![([127, 0, 0, 1], 9).into()]) };
        assert!(unmet.unready().unwrap().contains("no peer yet"));
        let timed_out = Status { uptime_seconds: 2.0, ..unmet };
        assert_eq!(timed_out.unready(), None);
        let filling = Status { filling: true, ..alone.clone() };
        assert!(filling.unready().unwrap().contains("is resyncing"));
        let mut cut_off = alone.clone();
        cut_off.strong.reaches_voters = false;
        assert_eq!(cut_off.unready().as_deref(), Some("reaches too few voters"));
        let full = Status { writes_refused: Some("the disk is full".to_owned()), ..alone };
        assert_eq!(full.unready().as_deref(), Some("refuses writes: the disk is full"));
    }
}
