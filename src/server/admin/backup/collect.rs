//! Reads a partitioned cluster for a backup: one shard after another, each from one replica.
//!
//! Each shard is read from one replica, its *source*. To find it, the collector asks the reachable serving replicas
//! which writes they have, and waits until one of them has all of those. The source is read in *slices* of whole keys,
//! each of which ends with the cursor for the next. With `quorumor backup --local`, the sources are simply this node's
//! replicas.
//!
//! The collector keeps a local source alive with an `Arc`, so the backup continues even if that replica moves away. If
//! a remote source is lost after its first slice, the backup fails. Another replica cannot continue from the cursor,
//! because replicas order keys differently, and to start the shard again would leave two versions of a key in the file.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use super::catch_up::{CATCH_UP_TIME, POLL_INTERVAL, SEARCH_TIME, describe_all};
use super::{BackupAborted, LOCAL_ADVICE, reachable_nodes, serving_replicas, transfer};
use crate::protocol::cluster::table::Placement;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::version::VersionVector;
use crate::protocol::store::Cursor;
use crate::server::admin::Admin;
use crate::server::replica::Replica;
use crate::server::replica::advice::display_name;
use crate::server::rpc::transfer::{Described, Request, Response, Slice, StoreId};
use crate::task;

/// Produces the slices of a backup, shard by shard.
#[derive(Debug)]
pub(super) struct Collector {
    admin: Arc<Admin>,
    /// The nodes that were reachable when the backup began. Its warning does not name them, so it needs their writes.
    reachable_at_start: BTreeSet<NodeId>,
    /// The shards that have not been started. Their sources are known in advance only with `--local`.
    unstarted_shards: VecDeque<(ShardId, Option<Source>)>,
    /// The shard in progress, with the cursor of its next slice.
    current_shard: Option<(ShardId, Source, Cursor)>,
}

/// The replica that a shard is read from. Its `StoreId` changes with a restart or resync, which invalidates cursors.
#[derive(Debug)]
enum Source {
    Local(Arc<Replica>, StoreId),
    Remote(NodeId, StoreId),
}

impl Collector {
    /// Returns a collector for all shards of the cluster. With `only_own_replicas` it reads just this node's replicas,
    /// whatever their role or lag.
    pub(super) fn new(admin: Arc<Admin>, only_own_replicas: bool) -> Self {
        let with_local_source = |replica: Arc<Replica>| {
            let store = StoreId::of(replica.lock().shard());
            (replica.id, Some(Source::Local(replica, store)))
        };
        let unstarted_shards = if only_own_replicas {
            admin.replicas.data().into_iter().map(with_local_source).collect()
        } else {
            admin.host.effective_layout().ids().map(|shard| (shard, None)).collect()
        };
        let reachable_at_start = admin.replicas.home.reachable_nodes();
        Self { admin, reachable_at_start, unstarted_shards, current_shard: None }
    }

    pub(super) fn shards(&self) -> Vec<ShardId> {
        self.unstarted_shards.iter().map(|(shard, _)| *shard).collect()
    }

    /// Fails if this node already knows, without querying peers, that a shard cannot be read.
    pub(super) fn check(&self) -> Result<(), BackupAborted> {
        let is_missing = |shard: &ShardId| serving_replicas(&self.admin, *shard).is_empty();
        let without_source = self.unstarted_shards.iter().filter(|(_, source)| source.is_none());
        let missing: Vec<_> = without_source
            .map(|(shard, _)| *shard)
            .filter(is_missing)
            .map(|it| it.to_string())
            .collect();
        if missing.is_empty() {
            Ok(())
        } else {
            Err(BackupAborted(format!(
                "a backup would be incomplete: no live replica serves shard {}. `quorumor shards` names \
                 the nodes to start; {LOCAL_ADVICE}",
                missing.join(", ")
            )))
        }
    }

    /// Returns the next slice, or `None` after the last.
    pub(super) async fn next(&mut self) -> Result<Option<Slice>, BackupAborted> {
        let (shard, result) = match self.current_shard.take() {
            Some((shard, source, cursor)) => {
                (shard, self.read_slice(shard, &source, cursor).await.map(|slice| (source, slice)))
            }
            None => match self.unstarted_shards.pop_front() {
                Some((shard, Some(source))) => {
                    let slice = self.read_slice(shard, &source, Cursor::default()).await;
                    (shard, slice.map(|slice| (source, slice)))
                }
                Some((shard, None)) => (shard, self.begin_shard(shard).await),
                None => return Ok(None),
            },
        };
        let (source, mut slice) =
            result.map_err(|why| BackupAborted(format!("cannot read shard {shard}: {why}")))?;
        self.current_shard = slice.next.take().map(|cursor| (shard, source, cursor));
        Ok(Some(slice))
    }

    /// Finds a source and reads its first slice. Retries for up to `SEARCH_TIME`.
    async fn begin_shard(&self, shard: ShardId) -> Result<(Source, Slice), String> {
        let deadline = Instant::now() + SEARCH_TIME;
        let mut is_first_attempt = true;
        loop {
            let includes_non_serving = std::mem::take(&mut is_first_attempt);
            let error = match self.find_source(shard, includes_non_serving).await {
                Some(source) => match self.read_slice(shard, &source, Cursor::default()).await {
                    Ok(slice) => return Ok((source, slice)),
                    Err(why) => why,
                },
                None => {
                    "no live replica is known to be up to date; see `quorumor shards`".to_owned()
                }
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            task::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the replicas which writes they have. Then waits up to `CATCH_UP_TIME` until one serving replica has every
    /// write that any serving replica reported.
    ///
    /// With `includes_non_serving`, the source must also have the writes of the replicas that do not serve, since a
    /// leaving replica is usually about to hand its writes over. But if that replica's node was retired, they never
    /// arrive, so only the first attempt sets this.
    async fn find_source(&self, shard: ShardId, includes_non_serving: bool) -> Option<Source> {
        let deadline = Instant::now() + CATCH_UP_TIME;
        let mut does_quorum_read = true;
        let mut replicas = self.describe_replicas(shard, does_quorum_read).await;
        if !self.covers_acknowledged_writes(shard, &replicas) {
            return None;
        }
        // One quorum read is enough. The polls below only wait for a replica to catch up.
        does_quorum_read = false;
        let mut required_writes = VersionVector::default();
        for (_, replica) in replicas.iter().filter(|(_, it)| includes_non_serving || it.is_serving)
        {
            required_writes.merge_across_folds(&replica.held);
        }
        loop {
            let is_up_to_date = |replica: &Described| {
                replica.is_serving && replica.held.covers_across_folds(&required_writes)
            };
            match replicas.iter().find(|(_, replica)| is_up_to_date(replica)) {
                Some((peer, replica)) if *peer == self.admin.host.id => {
                    return Some(Source::Local(self.admin.replicas.get(shard)?, replica.store));
                }
                Some((peer, replica)) => return Some(Source::Remote(*peer, replica.store)),
                None if replicas.is_empty() || Instant::now() >= deadline => return None,
                None => task::sleep(POLL_INTERVAL).await,
            }
            replicas = self.describe_replicas(shard, does_quorum_read).await;
        }
    }

    /// Whether the replicas that have described themselves hold all writes that the backup needs.
    fn covers_acknowledged_writes(&self, shard: ShardId, replicas: &[(NodeId, Described)]) -> bool {
        let stored = self.admin.requests.router.table();
        let serving = stored.table.placement(shard).into_iter().flat_map(Placement::serving);
        let mut needed = serving.filter(|node| self.reachable_at_start.contains(node));
        // In strong mode, one voter that has completed a quorum read has them all.
        replicas.iter().any(|(_, it)| it.is_serving)
            && (self.admin.requests.router.common_mode() == Some(Mode::Strong)
                || needed.all(|node| replicas.iter().any(|(answered, _)| *answered == node)))
    }

    /// Asks a shard's reachable replicas for their version vectors. The answers are sorted by preference as a source:
    /// this node's replica first, and any that are being replaced last.
    ///
    /// With `does_quorum_read`, a replica in strong mode first does a quorum read, which brings it up to date.
    async fn describe_replicas(
        &self,
        shard: ShardId,
        does_quorum_read: bool,
    ) -> Vec<(NodeId, Described)> {
        let stored = self.admin.requests.router.table();
        let placement = stored.table.placement(shard).cloned().unwrap_or_else(Placement::default);
        let mut peers = reachable_nodes(&self.admin, placement.nodes());
        let is_replaced = |peer| placement.joining().any(|(_, replaces)| replaces == Some(peer));
        peers.sort_by_key(|peer| *peer != self.admin.host.id && is_replaced(*peer));
        let responses = describe_all(&self.admin, shard, peers, does_quorum_read).await;
        let described = responses.into_iter().filter_map(|(peer, response)| match response {
            Some(Response::Described(replica)) => Some((peer, replica)),
            _ => None,
        });
        described.collect()
    }

    async fn read_slice(
        &self,
        shard: ShardId,
        source: &Source,
        cursor: Cursor,
    ) -> Result<Slice, String> {
        let (peer, request) = match source {
            Source::Local(replica, store) => return transfer::slice(replica, *store, &cursor),
            Source::Remote(peer, store) => (*peer, Request::Slice(*store, cursor)),
        };
        let problem = match transfer::call(Arc::clone(&self.admin), peer, shard, request).await {
            Some(Response::Slice(slice)) => return slice,
            Some(_) => "handed it over meanwhile; try again when `quorumor shards` shows no moves",
            None => "stopped answering; try again",
        };
        Err(format!("{} {problem}", display_name(self.admin.replicas.home.lock().shard(), peer)))
    }
}
