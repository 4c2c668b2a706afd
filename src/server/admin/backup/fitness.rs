//! Decides whether a node's data is complete enough for a backup.
//!
//! A node that knows that its copy is partial (`MissingData`) refuses, so that a good backup is not replaced by a bad
//! one. In eventual mode, a member that is down may hold writes that no other has. That must not stop all backups, so
//! the backup is made with a *warning*, for which `quorumor backup` exits with 5. In a partitioned cluster, each replica
//! also checks its own copy when the backup asks it (module `transfer`).

use super::BeginBackupError;
use crate::protocol::command::operation::Mode;
use crate::protocol::diagnosis::{Diagnoser, Service};
use crate::protocol::model::replica_state::MissingData;
use crate::server::admin::members::MemberState;
use crate::server::admin::{Admin, diagnosis};
use crate::server::replica::Replica;
use crate::text::printable;

/// A refusal to back up a partial copy.
#[derive(Debug, thiserror::Error)]
#[error("this node has only part of the data, because {0}: back up another node, or {remedy}", remedy = remedy(*.0))]
pub(crate) struct Partial(MissingData);

fn remedy(gap: MissingData) -> &'static str {
    match gap {
        MissingData::Syncing => "try again later",
        _ => "try again after it has synced; `quorumor backup --local` saves what it has",
    }
}

/// Returns the warning that a backup needs, if any, or refuses the backup.
///
/// `is_unpartitioned` says that the home replica should have all keys. `only_own_replicas` is `quorumor backup
/// --local`, which saves whatever the node has: it is refused only during a sync, and any other gap becomes a warning.
pub(super) fn check(
    admin: &Admin,
    is_unpartitioned: bool,
    only_own_replicas: bool,
) -> Result<Option<String>, Partial> {
    let replicas = admin.replicas.data();
    let has_never_synced = is_unpartitioned && has_never_synced(admin);
    let mut gaps = Vec::new();
    // Gaps at this node matter only if the backup must read its replicas. A full backup of a partitioned cluster picks
    // a complete replica of each shard, at any node.
    if is_unpartitioned || only_own_replicas {
        gaps.extend(replicas.iter().filter_map(|replica| replica.lock().shard().missing_data()));
    }
    // A damaged or empty node may have lost its roster too. It then believes that it is the only member, and reports no
    // gap. So assume a gap until the node has synced with a peer.
    if has_never_synced && is_damaged(admin) {
        gaps.push(MissingData::Damaged);
    } else if has_never_synced && admin.replicas.home.lock().shard().store().keys_live() == 0 {
        gaps.push(MissingData::NeverSynced);
    }
    if let Some(gap) = gaps.iter().find(|gap| !only_own_replicas || **gap == MissingData::Syncing) {
        return Err(Partial(*gap));
    }
    // Only `--local` gets a backup from a node that does not serve.
    let outage = only_own_replicas.then(|| diagnosis::of(admin)).filter(|it| !it.is_serving());
    let members = admin.members.list();
    let down = members.iter().filter(|it| it.state == MemberState::Down);
    let down = Vec::from_iter(down.map(|it| printable(&it.name)));
    // In strong mode all writes go through the log, so no acknowledged write exists only at a member that is down.
    let is_strong = admin.requests.router.common_mode() == Some(Mode::Strong);
    let is_alone = !members.iter().any(|it| it.state == MemberState::Up && !it.this);
    Ok(match gaps.first() {
        Some(gap) => Some(format!("the node had only part of the data, because {gap}")),
        None if outage.is_some() => {
            outage.map(|it| format!("the backup may lack recent writes. The node reported: {it}"))
        }
        None if is_strong => None,
        None if !down.is_empty() => Some(format!(
            "the backup may lack recent writes, because the node could not reach {}",
            down.join(", ")
        )),
        None => (has_never_synced && is_alone).then(|| {
            "the backup may lack recent writes: the node had not synced with a peer".to_owned()
        }),
    })
}

/// Whether one of the node's own replicas has lost part of its journal, and has not been repaired by a peer.
pub(super) fn is_damaged(admin: &Admin) -> bool {
    admin.replicas.data().iter().any(|it| it.lock().shard().state().integrity().is_damaged())
}

/// Refuses if an unpartitioned node serves nothing until an operator acts, as without a quorum.
pub(super) fn check_not_blocked(admin: &Admin) -> Result<(), BeginBackupError> {
    let diagnoser = Diagnoser::new(admin.replicas.home.lock().shard(), None, admin.host.now());
    // A disk that takes no writes is no obstacle to a backup.
    let diagnosis = diagnoser.conclude(None);
    if diagnosis.service == Service::Blocked {
        return Err(BeginBackupError::NotServing(diagnosis.to_string()));
    }
    Ok(())
}

/// Returns why a backup would refuse this replica's copy, if it would. A data shard of a partitioned cluster is checked
/// on its own. An unpartitioned node gets the whole `check`.
pub(crate) fn gap(admin: &Admin, replica: &Replica) -> Option<MissingData> {
    if replica.is_data_shard {
        replica.lock().shard().missing_data()
    } else {
        let (is_unpartitioned, only_own_replicas) = (true, false);
        check(admin, is_unpartitioned, only_own_replicas).err().map(|Partial(gap)| gap)
    }
}

/// Whether the node is configured to have peers, but has completed no round with any since its start.
fn has_never_synced(admin: &Admin) -> bool {
    let (config, guard) = (&admin.host.config, admin.replicas.home.lock());
    let counters = guard.shard().counters();
    let expects_peers = config.expects_peers || !config.peers.is_empty();
    // A completed round either found no difference, or received a whole delta.
    expects_peers && counters.rounds_equal + counters.deltas_filled == 0
}
