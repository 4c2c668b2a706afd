//! Makes sure that a backup has the writes that were acknowledged before it began, or refuses it.
//!
//! A backup is a read of all keys, so it is refused whenever such a read is, as without a quorum. Its source must then
//! hold what the other replicas *describe*: in strong mode the writes of a voter that has just completed a quorum read,
//! and in eventual mode those of every reachable member. An unpartitioned node is its own source, and waits here.
//! `collect` picks a source for each shard of a partitioned cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::future::timeout;

use super::{BeginBackupError, Collector, fitness, serving_replicas, transfer};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::{Keys, Mode, Operation};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::version::VersionVector;
use crate::server::admin::members::MemberState;
use crate::server::admin::{Admin, diagnosis};
use crate::server::rpc::transfer::{DAMAGE_LEVEL, Described, Request, Response};
use crate::task;

/// How long the first read may take. A request without a quorum fails in half of this time.
const READ_TIME: Duration = Duration::from_secs(10);

/// How long a backup looks for a source before it fails.
pub(super) const SEARCH_TIME: Duration = Duration::from_secs(20);

/// How long a search waits for one replica to get the other replicas' writes. After that it starts over with their
/// current vectors, as a resync or a mode switch may have discarded some of the awaited writes.
pub(super) const CATCH_UP_TIME: Duration = Duration::from_secs(5);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until a backup of all shards may begin.
pub(crate) async fn prepare(admin: &Arc<Admin>) -> Result<(), BeginBackupError> {
    let (is_unpartitioned, only_own_replicas) = (admin.host.layout.is_none(), false);
    fitness::check(admin, is_unpartitioned, only_own_replicas)?;
    if !is_unpartitioned {
        Collector::new(Arc::clone(admin), only_own_replicas).check()?;
    }
    let read = timeout(READ_TIME, admin.requests.execute(Operation::Keys(Keys::Size))).await;
    if !read.is_ok_and(|outcome| outcome.answer.is_ok()) {
        return Err(BeginBackupError::NotServing(diagnosis::of(admin).to_string()));
    }
    let deadline = Instant::now() + SEARCH_TIME;
    while !catch_up(admin).await {
        if Instant::now() >= deadline {
            return Err(BeginBackupError::Behind);
        }
        task::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Whether a shard of a partitioned cluster has only one replica, and that is damaged. Beside other replicas, a damaged
/// one is never a source.
pub(crate) async fn has_damaged_shard(admin: &Arc<Admin>) -> bool {
    let speaks_level =
        |node| node == admin.host.id || admin.host.net().link_level(node) >= Some(DAMAGE_LEVEL);
    let query = |shard| match serving_replicas(admin, shard)[..] {
        [node] if speaks_level(node) => {
            Some(transfer::call(Arc::clone(admin), node, shard, Request::IsDamaged))
        }
        _ => None,
    };
    for query in
        admin.host.layout.into_iter().flat_map(Layout::ids).filter_map(query).collect::<Vec<_>>()
    {
        if matches!(query.await, Some(Response::IsDamaged(true))) {
            return true;
        }
    }
    false
}

/// Sends `Describe` to the replicas of `shard` at `nodes`, and returns the responses in the same order.
pub(super) async fn describe_all(
    admin: &Arc<Admin>,
    shard: ShardId,
    nodes: Vec<NodeId>,
    reads_first: bool,
) -> Vec<(NodeId, Option<Response>)> {
    let query = |node| {
        let request = Request::Describe { reads_first };
        (node, task::spawn(transfer::call(Arc::clone(admin), node, shard, request)))
    };
    let mut responses = Vec::new();
    for (node, call) in Vec::from_iter(nodes.into_iter().map(query)) {
        responses.push((node, call.await));
    }
    responses
}

/// Waits up to `CATCH_UP_TIME` until an unpartitioned node holds what its peers describe. Returns whether it does.
///
/// In a partitioned cluster the peers describe nothing here, but the calls wait for the end of a link that has just
/// failed, so that the backup can name that member.
async fn catch_up(admin: &Arc<Admin>) -> bool {
    let (home, reads_first) = (&admin.replicas.home, true);
    let is_eventual = admin.requests.router.common_mode() == Some(Mode::Eventual);
    if !is_eventual
        && (admin.host.layout.is_some() || transfer::describe(home, reads_first).await.is_serving)
    {
        return true;
    }
    let linked_members = || {
        let members = admin.members.list().into_iter();
        let up = members.filter(|it| it.state == MemberState::Up && !it.this);
        Vec::from_iter(up.filter_map(|it| it.node.parse::<NodeId>().ok()))
    };
    let responses = describe_all(admin, home.id, linked_members(), reads_first).await;
    let (mut required_writes, mut has_witness) = (VersionVector::default(), false);
    for (_, response) in &responses {
        if let Some(Response::Described(Described { is_serving: true, held, .. })) = response {
            required_writes.merge_across_folds(held);
            has_witness = true;
        }
    }
    let has_answered =
        |peer: &NodeId| responses.iter().any(|(node, it)| node == peer && it.is_some());
    let deadline = Instant::now() + CATCH_UP_TIME;
    while !home.lock().shard().vector().to_send().covers_across_folds(&required_writes) {
        if Instant::now() >= deadline {
            return false;
        }
        task::sleep(POLL_INTERVAL).await;
    }
    // The backup names the members that are down, so all others must have answered.
    if is_eventual { linked_members().iter().all(has_answered) } else { has_witness }
}
