//! Computes the *view*: the state of the cluster that the dashboard's page draws.
//!
//! Its input is the members' *snapshots*, their reports of their state. The *observer* is the node that serves the
//! page. A *local* cluster runs all its members in this process. The structs' fields are the keys of the JSON that the
//! page reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::alerts::{self, Alert, Divergence};
use super::comparison::ComparisonView;
use super::keys::SpreadView;
use super::shards::ShardMap;
use super::{Dashboard, shard_alerts};
use crate::api::http::action::millis;
use crate::protocol::command::operation::Mode;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::version::VersionVector;
use crate::protocol::profile::topology::Topology;
use crate::server::admin::absence;
use crate::server::rpc::member::{NOT_ARRIVED, Snapshot};
use crate::server::{Link, LinkFault, Node, Peer, Presence};

/// A member and its last two snapshots.
#[derive(Debug)]
pub(super) struct ObservedMember {
    pub(super) peer: Peer,
    pub(super) last_snapshot: Option<Arc<Snapshot>>,
    pub(super) previous_snapshot: Option<Arc<Snapshot>>,
    /// The time since the last snapshot was requested.
    pub(super) snapshot_age: Option<Duration>,
}

#[derive(Serialize)]
pub(super) struct View {
    cluster: String,
    observer: String,
    /// `process` in a local cluster, whose members are all observed directly. `links` if they are observed over the
    /// observer's links.
    scope: &'static str,
    /// The observer's uptime.
    at_ms: f64,
    /// `eventual`, `strong`, or `mixed` while the shards of a partitioned cluster switch.
    mode: String,
    epoch: u32,
    switching: bool,
    primary: Option<String>,
    topology: Topology,
    can: Abilities,
    peers: Vec<PeerView>,
    links: Vec<LinkView>,
    shards: Option<ShardMap>,
    /// The convergence times of recently sampled writes: how long they took to reach the replicas.
    convergence: Option<Percentiles>,
    /// The total of the members' conflict counts.
    conflicts: u64,
    alerts: Vec<Alert>,
    /// When the last write made from the page reached each member.
    spread: Option<SpreadView>,
    comparison: ComparisonView,
}

/// The controls that the page may offer: injecting link faults, stopping a peer, and running a comparison.
#[derive(Serialize)]
struct Abilities {
    faults: bool,
    stop: bool,
    compare: bool,
}

#[derive(Serialize)]
struct PeerView {
    id: String,
    name: String,
    state: Presence,
    /// The hash of the version vector, with a suffix if the member has diverged: its data differs from that of a member
    /// with the same vector. It is equal at members that have the same data.
    digest: Option<String>,
    seen_ms_ago: Option<f64>,
    keys: usize,
    /// Cell writes that some member holds and this one lacks.
    lag: Option<u64>,
    /// Whether this member lacks writes, and no other member holds a strict superset of its writes.
    concurrent: bool,
    voter: bool,
    /// Strong if any of its replicas is in strong mode.
    mode: Mode,
}

#[derive(Serialize)]
struct LinkView {
    a: String,
    b: String,
    up: bool,
    /// Whether `a` and `b` gossip with each other in the cluster's topology.
    edge: bool,
    /// UDP bytes per second from `a` to `b`, and from `b` to `a`.
    ab: u64,
    ba: u64,
    /// This field and the next two are the injected fault.
    cut: bool,
    latency_ms: f64,
    loss: f64,
    /// The round trip and packet loss that the link's ends measure, whether or not faults are injected.
    round_trip_ms: Option<f64>,
    packet_loss: Option<f32>,
}

/// Percentiles of the convergence time. A percentile is `None` if it falls on a write that was refused or has not
/// arrived.
#[derive(Debug, PartialEq, Serialize)]
struct Percentiles {
    count: usize,
    not_arrived: usize,
    p50_ms: Option<f64>,
    p90_ms: Option<f64>,
    p99_ms: Option<f64>,
}

impl ObservedMember {
    /// The last snapshot, if the member is up.
    pub(super) fn live_snapshot(&self) -> Option<&Snapshot> {
        self.last_snapshot.as_deref().filter(|_| self.peer.presence == Presence::Up)
    }

    /// Bytes per second to each linked peer.
    fn send_rates(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.live_snapshot().into_iter().flat_map(|last| {
            let previous = self.previous_snapshot.as_deref().unwrap_or(last);
            let seconds = last.uptime.saturating_sub(previous.uptime).as_secs_f64();
            last.sent.iter().map(move |(to, total)| {
                let before = previous.sent.iter().find(|(peer, _)| peer == to);
                let bytes =
                    before.map_or(0, |(_, total_before)| total.saturating_sub(*total_before));
                (*to, if seconds > 0.0 { (bytes as f64 / seconds) as u64 } else { 0 })
            })
        })
    }
}

impl View {
    /// Builds the view that the observer `node` has of `members`, and updates `divergence`.
    pub(super) fn of(
        dashboard: &Dashboard,
        node: &Node,
        mut members: Vec<ObservedMember>,
        divergence: &mut Divergence,
    ) -> Self {
        let (cluster, faults) = (&dashboard.cluster, link_faults(&members));
        if !cluster.is_local() {
            mark_cut_peers(&mut members, node, &faults);
        }
        let live = || members.iter().filter_map(ObservedMember::live_snapshot);
        let empty_snapshot = Snapshot::default();
        // A minority may not know the current mode or primary, so take them from the member that is most up to date.
        let best_informed = live().max_by_key(|it| (it.epoch, it.has_quorum, it.vector.dots()));
        let best_informed = best_informed.unwrap_or(&empty_snapshot);
        let uptime = node.host().uptime();
        let diverged = divergence.update(&members, uptime);
        let shards = shard_map(dashboard, node, &members, &diverged);
        let mut alerts = alerts::collect(&members, cluster.is_local(), diverged.clone());
        alerts.splice(..0, alerts::diagnosis(node));
        alerts.extend(alerts::orphans(&members, absence::orphan_counts(node.replicas())));
        alerts.extend(alerts::unlinked(node.net().unlinked()));
        let view = Self {
            cluster: node.config().cluster.clone(),
            observer: node.id().to_string(),
            scope: if cluster.is_local() { "process" } else { "links" },
            at_ms: millis(uptime),
            mode: best_informed.mode.to_string(),
            epoch: best_informed.epoch,
            switching: live().any(|it| it.switching),
            primary: best_informed
                .primary
                .filter(|_| best_informed.mode == Mode::Strong)
                .map(|id| id.to_string()),
            topology: node.host().overlay.topology(),
            can: Abilities {
                faults: cluster.allows_faults(),
                stop: cluster.is_local(),
                compare: dashboard.comparison.is_enabled(),
            },
            peers: peer_views(&members, best_informed, &diverged),
            links: link_views(&members, &faults, &node.host().overlay),
            shards: None,
            // A peer that has missed a switch still has the times of the other mode, so leave it out.
            convergence: Percentiles::of(
                live()
                    .filter(|it| it.mode == best_informed.mode)
                    .flat_map(|it| &it.convergence)
                    .copied()
                    .collect(),
            ),
            conflicts: members
                .iter()
                .filter_map(|it| it.last_snapshot.as_ref())
                .map(|it| it.conflicts)
                .sum(),
            alerts,
            spread: dashboard.spreads.view(),
            comparison: dashboard.comparison.view(),
        };
        match shards {
            Some(shards) => view.with_shard_map(shards, &members, cluster.is_local()),
            None => view,
        }
    }

    /// Adapts the view to a partitioned cluster, which compares the replicas of each shard instead of whole peers.
    fn with_shard_map(
        mut self,
        shards: ShardMap,
        members: &[ObservedMember],
        is_in_process: bool,
    ) -> Self {
        self.mode = shards.mode.map_or("mixed".to_owned(), |mode| mode.to_string());
        self.switching = shards.mode.is_none();
        for (view, ObservedMember { peer, last_snapshot: last, .. }) in
            self.peers.iter_mut().zip(members)
        {
            (view.digest, view.concurrent) = (None, false);
            view.lag = last.as_ref().map(|_| shards.lag(peer.id));
        }
        self.alerts.splice(..0, shard_alerts::collect(&shards, members, is_in_process));
        Self { shards: Some(shards), ..self }
    }
}

impl Percentiles {
    /// Computes the percentiles by nearest rank, as `compare` does.
    fn of(mut samples: Vec<Duration>) -> Option<Self> {
        samples.sort_unstable();
        let count = samples.len();
        samples.retain(|time| *time != NOT_ARRIVED);
        // Writes that have not arrived count as the slowest, so a rank among them is past the end of `samples`.
        let percentile = |percent: usize| {
            let rank = (count * percent).div_ceil(100);
            samples.get(rank.checked_sub(1)?).copied().map(millis)
        };
        let not_arrived = count - samples.len();
        (count > 0).then(|| Self {
            count,
            not_arrived,
            p50_ms: percentile(50),
            p90_ms: percentile(90),
            p99_ms: percentile(99),
        })
    }
}

/// Returns the link faults, keyed by node pair with the lower id first.
fn link_faults(members: &[ObservedMember]) -> BTreeMap<(NodeId, NodeId), LinkFault> {
    let faults_by_end = members.iter().flat_map(|member| {
        let faults = member.last_snapshot.iter().flat_map(|last| &last.faults);
        faults.map(|(to, fault)| (member.peer.id, *to, *fault))
    });
    Link::combine(faults_by_end).into_iter().map(|link| ((link.a, link.b), link.fault)).collect()
}

/// Shows the peers that a fault cuts off from `node` as unreachable, although their links stay up until they time out.
fn mark_cut_peers(
    members: &mut [ObservedMember],
    node: &Node,
    faults: &BTreeMap<(NodeId, NodeId), LinkFault>,
) {
    for ObservedMember { peer, .. } in members {
        let pair = (peer.id.min(node.id()), peer.id.max(node.id()));
        if faults.get(&pair).is_some_and(|fault| fault.cut) {
            peer.presence = Presence::Unreachable;
        }
    }
}

/// Returns the map of shards, if the cluster is partitioned.
fn shard_map(
    dashboard: &Dashboard,
    node: &Node,
    members: &[ObservedMember],
    diverged: &BTreeSet<NodeId>,
) -> Option<ShardMap> {
    let layout = node.layout()?;
    let stored_placement = dashboard.cluster.placement();
    let mut map = ShardMap::of(layout, &stored_placement.table, members, diverged);
    // The table learns of `--consistency` only when the cluster forms. Until then, show this node's setting.
    if stored_placement.table.shards.is_empty() && node.config().consistency == Mode::Strong {
        map.mode = Some(Mode::Strong);
    }
    Some(map)
}

/// Builds the row of each member. `best_informed` supplies the voters, and the mode of a member without a snapshot.
fn peer_views(
    members: &[ObservedMember],
    best_informed: &Snapshot,
    diverged: &BTreeSet<NodeId>,
) -> Vec<PeerView> {
    let mut all_writes = VersionVector::default();
    members
        .iter()
        .filter_map(|it| it.last_snapshot.as_ref())
        .for_each(|it| all_writes.merge_across_folds(&it.vector));
    // The page shows members with equal digests as agreeing. Diverged members have equal digests but different data, so
    // their digests get a suffix: the index of the first member with the same digest and fingerprint.
    let displayed_digest = |id: NodeId, Snapshot { summary, .. }: &Snapshot| {
        let (digest, _) = summary;
        let has_same_summary =
            |other: &ObservedMember| other.live_snapshot().is_some_and(|it| it.summary == *summary);
        match members.iter().position(has_same_summary).filter(|_| diverged.contains(&id)) {
            Some(index) => format!("{digest}/{index}"),
            None => digest.to_string(),
        }
    };
    // A member is concurrent if it lacks some writes, but is not simply behind one other member.
    let is_concurrent = |Snapshot { vector, .. }: &Snapshot| {
        let dots = vector.dots();
        let is_ahead = |other: &Snapshot| {
            other.vector.dots() > dots && vector.without(&other.vector).dots() == 0
        };
        dots < all_writes.dots()
            && !members.iter().filter_map(|it| it.last_snapshot.as_deref()).any(is_ahead)
    };
    let mode_of = |Snapshot { mode, replicas, .. }: &Snapshot| {
        if replicas.values().any(|it| it.mode == Mode::Strong) { Mode::Strong } else { *mode }
    };
    let view =
        |ObservedMember { peer, last_snapshot: last, snapshot_age: age, .. }: &ObservedMember| {
            PeerView {
                id: peer.id.to_string(),
                name: peer.name.clone(),
                state: peer.presence,
                digest: last.as_deref().map(|it| displayed_digest(peer.id, it)),
                seen_ms_ago: age.map(millis),
                keys: last.as_ref().map_or(0, |it| it.keys),
                lag: last.as_ref().map(|it| all_writes.without(&it.vector).dots()),
                concurrent: last.as_deref().is_some_and(is_concurrent),
                voter: best_informed.voters.contains(&peer.id),
                mode: mode_of(last.as_deref().unwrap_or(best_informed)),
            }
        };
    members.iter().map(view).collect()
}

/// Builds the view of each pair of members that has a fault, or of which at least one is up.
fn link_views(
    members: &[ObservedMember],
    faults: &BTreeMap<(NodeId, NodeId), LinkFault>,
    overlay: &Overlay,
) -> Vec<LinkView> {
    let directed_rates = members
        .iter()
        .flat_map(|from| from.send_rates().map(|(to, rate)| ((from.peer.id, to), rate)));
    let rates: BTreeMap<_, _> = directed_rates.collect();
    let pairs = members
        .iter()
        .enumerate()
        .flat_map(|(index, a)| members.iter().skip(index + 1).map(move |b| (a, b)));
    let view = |(first, second): (&ObservedMember, &ObservedMember)| {
        let (a, b) = (first.peer.id, second.peer.id);
        let fault = faults.get(&(a.min(b), a.max(b)));
        if fault.is_none() && first.live_snapshot().is_none() && second.live_snapshot().is_none() {
            return None;
        }
        let fault = fault.copied().unwrap_or_default();
        let (rate_a_to_b, rate_b_to_a) = (rates.get(&(a, b)), rates.get(&(b, a)));
        let is_stopped = [first, second].iter().any(|it| it.peer.presence == Presence::Stopped);
        // A member reports a rate only for a peer that it has a link to.
        let up = rate_a_to_b.or(rate_b_to_a).is_some() && !fault.cut && !is_stopped;
        let rate = |rate: Option<&u64>| rate.copied().filter(|_| up).unwrap_or(0);
        let link_qualities = [(first, b), (second, a)]
            .into_iter()
            .filter_map(|(end, to)| end.live_snapshot()?.links.get(&to).filter(|_| up));
        Some(LinkView {
            round_trip_ms: link_qualities.clone().map(|it| it.round_trip).min().map(millis),
            packet_loss: link_qualities.filter_map(|it| it.loss).reduce(f32::max),
            a: a.to_string(),
            b: b.to_string(),
            up,
            edge: overlay.has_edge(a, b),
            ab: rate(rate_a_to_b),
            ba: rate(rate_b_to_a),
            cut: fault.cut,
            latency_ms: millis(fault.latency),
            loss: fault.loss,
        })
    };
    pairs.filter_map(view).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::protocol::model::id::Origin;

    pub(in crate::api::http::dashboard) fn observed(id: u128, last: Snapshot) -> ObservedMember {
        let peer = Peer { id: NodeId(id), name: format!("n{id}"), presence: Presence::Up };
        ObservedMember {
            peer,
            last_snapshot: Some(Arc::new(last)),
            previous_snapshot: None,
            snapshot_age: Some(Duration::ZERO),
        }
    }

    #[test]
    fn percentiles_go_by_nearest_rank() {
        let percentiles = |arrived, not_arrived| {
            let times = (1..=arrived).rev().map(Duration::from_millis);
            let all = std::iter::repeat_n(NOT_ARRIVED, not_arrived).chain(times).collect();
            Percentiles::of(all).map(|it| [it.p50_ms, it.p90_ms, it.p99_ms])
        };
        assert_eq!(percentiles(0, 0), None);
        assert_eq!(percentiles(1, 0), Some([Some(1.0); 3]));
        assert_eq!(percentiles(15, 0), Some([8.0, 14.0, 15.0].map(Some)));
        assert_eq!(percentiles(14, 1), Some([Some(8.0), Some(14.0), None]));
        assert_eq!(percentiles(0, 1), Some([None; 3]));
    }

    /// Nodes 1 and 2 each have writes that the other lacks, so both are concurrent. Node 3 is merely behind node 1.
    #[test]
    fn both_sides_of_a_partition_lag() {
        let snapshot_with_writes = |first, second| {
            let mut vector = VersionVector::default();
            vector.insert_all(Origin(1), 1, first);
            vector.insert_all(Origin(2), 1, second);
            Snapshot { vector, ..Snapshot::default() }
        };
        let all = [
            observed(1, snapshot_with_writes(10, 1)),
            observed(2, snapshot_with_writes(7, 6)),
            observed(3, snapshot_with_writes(9, 1)),
        ];
        let views = peer_views(&all, &Snapshot::default(), &BTreeSet::new());
        let lags: Vec<_> = views.iter().map(|it| (it.lag, it.concurrent)).collect();
        assert_eq!(lags, [(Some(5), true), (Some(3), true), (Some(6), false)]);
    }

    #[test]
    fn diverged_members_do_not_share_a_digest() {
        let mut damaged = Snapshot::default();
        // Give this member another fingerprint under the same digest.
        damaged.summary.1 = rmp_serde::from_slice(&rmp_serde::to_vec(&7_u128).unwrap()).unwrap();
        let sound = Snapshot::default;
        let all = [observed(1, sound()), observed(2, damaged), observed(3, sound())];
        let views = peer_views(&all, &sound(), &BTreeSet::from([1, 2, 3].map(NodeId)));
        assert_ne!(views[0].digest, views[1].digest);
        assert_eq!(views[0].digest, views[2].digest);
    }

    /// The second case has a new link, whose byte count starts over. The third has a restart, which resets the uptime.
    #[test]
    fn traffic_is_a_rate_and_is_zero_after_a_new_link_or_a_restart() {
        let sent = |ms, bytes| Snapshot {
            uptime: Duration::from_millis(ms),
            sent: vec![(NodeId(2), bytes)],
            ..Snapshot::default()
        };
        let rate = |previous, last| {
            let observed =
                ObservedMember { previous_snapshot: Some(Arc::new(previous)), ..observed(1, last) };
            observed.send_rates().collect::<Vec<_>>()
        };
        assert_eq!(rate(sent(1000, 100), sent(1500, 600)), [(NodeId(2), 1000)]);
        assert_eq!(rate(sent(1000, 100), sent(1500, 20)), [(NodeId(2), 0)]);
        assert_eq!(rate(sent(1000, 100), sent(10, 600)), [(NodeId(2), 0)]);
    }
}
