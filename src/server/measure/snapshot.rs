//! Captures one member's current state for the dashboard, without keys or values. This `Snapshot` is unrelated to the
//! snapshots in the data directory.

use crate::protocol::lifecycle::stability::Reason;
use crate::server::admin::{Admin, holding};
use crate::server::host::wall;
use crate::server::replica::list::Replicas;
use crate::server::replica::{Replica, advice};
use crate::server::rpc::member::{ReplicaSnapshot, Snapshot};

/// Returns the state of this node.
pub(super) fn capture(admin: &Admin) -> Snapshot {
    let replicas = &admin.replicas;
    let (home, host) = (&replicas.home, &replicas.home.host);
    let sent = host.net().peers().into_iter().map(|it| (it.id, it.sent.bytes)).collect();
    let faults = host.net().faults();
    let convergence = replicas.sampler.recent(host.now(), replicas.data());
    let data =
        if host.layout.is_some() { sum_data_replicas(replicas) } else { capture_replica(home) };
    let (uptime, writes_refused) = (host.uptime(), home.growth_refusal());
    // `data.waits` names the members that a switch or the start of strong mode waits for. Without those, report any
    // other reason why requests wait.
    let other_wait = holding::of(admin).into_iter().next();
    let waits = data.waits.or(other_wait.map(|it| it.reason.to_string()));
    Snapshot { uptime, writes_refused, waits, sent, faults, convergence, ..data }
}

/// Returns the replica-related part of a partitioned node's state: totals, and an entry for each data replica.
fn sum_data_replicas(replicas: &Replicas) -> Snapshot {
    let has_quorum = replicas.home.lock().shard().has_working_majority();
    let mut total = Snapshot { has_quorum, ..Snapshot::default() };
    for replica in replicas.data() {
        let part = capture_replica(&replica);
        total.keys += part.keys;
        total.orphans += part.orphans;
        total.conflicts += part.conflicts;
        total.waits = total.waits.or(part.waits);
        total.blockers.extend(part.blockers);
        let Snapshot { vector, summary, keys, mode, epoch, primary, has_quorum, .. } = part;
        let copied_percent = replica.lock().shard().progress().map(|progress| progress.percent());
        total.replicas.insert(
            replica.id,
            ReplicaSnapshot {
                vector,
                summary,
                keys,
                mode,
                epoch,
                primary,
                has_quorum,
                copied_percent,
            },
        );
    }
    total.blockers.sort_unstable();
    total.blockers.dedup();
    total
}

/// Returns the part of the state that one replica's shard determines.
fn capture_replica(replica: &Replica) -> Snapshot {
    let guard = replica.lock();
    let shard = guard.shard();
    let strong = shard.strong_status();
    // The members that keep tombstones from being collected. Only those that are down are reported.
    let blockers = shard.collection().blocked_by.into_iter();
    Snapshot {
        vector: shard.vector().to_send(),
        summary: shard.summary(),
        keys: shard.store().keys_shown(wall()),
        mode: strong.mode,
        epoch: strong.epoch,
        switching: strong.switching,
        primary: strong.primary,
        voters: strong.voters.iter().map(|voter| voter.node).collect(),
        has_quorum: shard.reaches_voters(),
        waits: advice::waits(shard),
        blockers: blockers
            .filter(|(_, _, reason)| *reason == Reason::Down)
            .map(|(node, ..)| node)
            .collect(),
        orphans: strong.orphans,
        conflicts: shard.counters().conflicts,
        ..Snapshot::default()
    }
}
