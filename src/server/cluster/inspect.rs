//! Queries the members for their state, their copies of a key, and their timelines (the recent protocol activity that
//! the dashboard shows).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_std::future::timeout;
use futures_util::future::join_all;
use serde_bytes::ByteBuf;

use super::{Cluster, Peer};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::shard::narration::recording::Timeline;
use crate::server::rpc::member::{Command, CommandOutput, Inspection, PeerError, Snapshot};
use crate::task;

/// The most timeline entries that one request returns, from all members together.
const TIMELINE_ENTRIES_MAX: usize = 18_000;

/// How long a timeline request waits for a member, on top of two round trips. It is short, because one silent member
/// delays the timelines of all others by this long.
const TIMELINE_WAIT: Duration = Duration::from_millis(500);

impl Cluster {
    /// Returns each member's copy of `key`, or of one `field` or member of it, in the order of [`Cluster::peers`]. A
    /// partitioned cluster lists only the members that serve the key's shard.
    pub async fn inspect(
        &self,
        key: &[u8],
        field: Option<&[u8]>,
    ) -> Vec<(NodeId, Result<Inspection, PeerError>)> {
        let results = self.inspect_peers(key, field).await.into_iter();
        results.map(|(peer, result)| (peer.id, result)).collect()
    }

    pub(super) async fn inspect_peers(
        &self,
        key: &[u8],
        field: Option<&[u8]>,
    ) -> Vec<(Peer, Result<Inspection, PeerError>)> {
        let command = Command::Inspect(ByteBuf::from(key), field.map(ByteBuf::from));
        let (shard, holders) = self.holders(key);
        let results = self.call_peers(holders, shard, command).await.into_iter();
        results
            .map(|(peer, result)| match result {
                Ok(CommandOutput::Inspected(inspection)) => (peer, Ok(inspection)),
                other => (peer, Err(other.err().unwrap_or(PeerError::Unreachable))),
            })
            .collect()
    }

    /// Returns each member's timeline entries after its cursor. Members that cannot answer are left out.
    ///
    /// A timeline's times are on its member's clock. To align the clocks, each timeline comes with the instant on this
    /// process's clock that corresponds to its `now`. That instant is exact for a node in this process, and otherwise
    /// the midpoint of the call.
    pub(crate) async fn timelines(
        &self,
        shard: Option<ShardId>,
        cursors: &BTreeMap<NodeId, u64>,
    ) -> Vec<(NodeId, Instant, Timeline)> {
        let peers = self.peers();
        let notes_max = TIMELINE_ENTRIES_MAX / peers.len().max(1);
        let links = self.observer().map(|node| node.net().peers()).unwrap_or_default();
        let fetch = async |peer: NodeId| {
            let local = self.local_node(peer).ok();
            // A member without a link cannot answer.
            if local.is_none() {
                self.observer()?.net().link_level(peer)?;
            }
            let round_trip =
                links.iter().find(|it| it.id == peer).map_or(Duration::ZERO, |it| it.round_trip);
            let command = Command::Timeline { cursor: cursors.get(&peer).copied(), notes_max };
            let (cluster, sent_at) = (self.clone(), Instant::now());
            let call = task::spawn(async move { cluster.call_replica(peer, shard, command).await });
            let Ok(Ok(CommandOutput::Timeline(timeline))) =
                timeout(TIMELINE_WAIT + 2 * round_trip, call).await
            else {
                return None;
            };
            let exact_instant = local.map(|node| node.host().clock_zero + timeline.now);
            Some((peer, exact_instant.unwrap_or_else(|| sent_at + sent_at.elapsed() / 2), timeline))
        };
        join_all(peers.iter().map(|peer| fetch(peer.id))).await.into_iter().flatten().collect()
    }

    /// Returns what the dashboard shows of a member, if it responds.
    pub(crate) async fn snapshot(&self, peer: NodeId) -> Option<Snapshot> {
        match self.call(peer, Command::Snapshot).await {
            Ok(CommandOutput::MeasuredSnapshot(snapshot, links)) => {
                Some(Snapshot { links, ..*snapshot })
            }
            _ => None,
        }
    }
}
