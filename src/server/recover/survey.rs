//! What a surviving node of a partitioned cluster does for a recovery that another node runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{MERGE_TIME, RecoverError, wait_until};
use crate::protocol::cluster::recovery::ReplicaState;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::operation::Mode;
use crate::protocol::stamp::Epoch;
use crate::server::node::Node;

/// How long a node may take to list its replicas. One that has just crashed still has a link.
const SURVEY_TIME: Duration = Duration::from_secs(2);

/// How long a replica waits for the new table and its surviving peers.
const MEET_TIME: Duration = Duration::from_secs(10);

/// A request to a survivor. If it or its answer is lost, the caller times out.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Survey,
    /// Recovers a data shard with these replicas, once the node follows this version of the table.
    Recover {
        shard: ShardId,
        mode: Mode,
        with: Vec<NodeId>,
        version: u64,
    },
}

/// The answer to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The nodes that it reaches, itself included, and its replicas.
    Survey(BTreeSet<NodeId>, BTreeMap<ShardId, ReplicaState>),
    /// The epoch in which the shard continues.
    Recovered(Result<Epoch, String>),
}

impl Request {
    pub(crate) fn time_limit(&self) -> Duration {
        match self {
            Self::Survey => SURVEY_TIME,
            Self::Recover { .. } => MEET_TIME + MERGE_TIME + SURVEY_TIME,
        }
    }
}

pub(in crate::server) async fn serve(node: &Node, request: Request) -> Response {
    match request {
        Request::Survey => {
            let wall = node.wall();
            let state = |replica: Node| {
                let state = ReplicaState::of(replica.enter().shard(), wall);
                (replica.replica().id, state)
            };
            Response::Survey(reached(node), node.data_replicas().into_iter().map(state).collect())
        }
        Request::Recover { shard, mode, with, version } => {
            Response::Recovered(recover(node, shard, mode, &with, version).await)
        }
    }
}

/// This node and the peers of its generation that it has links to.
pub(super) fn reached(node: &Node) -> BTreeSet<NodeId> {
    node.enter().shard().peers().chain([node.id()]).collect()
}

async fn recover(
    node: &Node,
    shard: ShardId,
    mode: Mode,
    with: &[NodeId],
    version: u64,
) -> Result<Epoch, String> {
    let replica = node.at_shard(shard).ok_or("its replica is gone")?;
    let has_met = || {
        let plan = replica.enter().shard().plan_forced_recovery(mode);
        node.placement().is_some_and(|stored| stored.table.version >= version)
            && plan.is_ok_and(|plan| with.iter().all(|node| plan.survivors.contains(node)))
    };
    if !wait_until(MEET_TIME, has_met).await {
        let why = replica.enter().shard().plan_forced_recovery(mode).err();
        return Err(why.map_or("its replicas have not met".to_owned(), |why| why.to_string()));
    }
    replica.run_recovery(|entered| entered.force_recovery(mode)).await.map_err(
        |error| match error {
            RecoverError::Refused(why) => why.to_string(),
            other => other.to_string(),
        },
    )?;
    let epoch = replica.enter().shard().generation_epoch();
    Ok(epoch)
}
