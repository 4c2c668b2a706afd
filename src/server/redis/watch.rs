//! Follows the changes of keys in all shards from one node.
//!
//! Each shard has one source, so a change appears once and a key's changes keep their order. Replicas apply writes at
//! different times, so a change of source counts as a gap.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::model::level::LEVEL_0_5;
use crate::server::admin::Admin;
use crate::server::rpc;
use crate::server::rpc::changes::{Cursor, KeyChange, Request};

/// One watch's position at each of its sources.
#[derive(Default)]
pub(crate) struct Watch {
    sources: BTreeMap<ShardId, NodeId>,
    cursors: BTreeMap<NodeId, Cursor>,
}

/// The result of one poll.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Update {
    pub(crate) changes: Vec<KeyChange>,
    /// Whether changes are lost, or a shard has no source now.
    pub(crate) has_gap: bool,
}

impl Watch {
    /// Fetches the changes since the last call, of the keys that start with `prefix`.
    pub(crate) async fn poll(&mut self, admin: &Admin, prefix: &[u8]) -> Update {
        let Self { sources, cursors } = std::mem::take(self);
        let (host, mut wanted) = (&admin.host, BTreeMap::<_, Vec<_>>::new());
        for shard in host.shards().ids() {
            let source = sources.get(&shard).copied().or(admin.requests.router.target(shard));
            source.into_iter().for_each(|node| wanted.entry(node).or_default().push(shard));
        }
        wanted.retain(|node, _| *node == host.id || host.net().level(*node) >= Some(LEVEL_0_5));
        let requests = wanted.iter().map(|(node, shards)| {
            let (shards, cursor) = (shards.clone(), cursors.get(node).copied());
            (
                *node,
                rpc::Request::Changes(Request { prefix: prefix.to_vec().into(), shards, cursor }),
            )
        });
        let responses = host.call_all(requests.collect()).await.each;
        let mut update = Update::default();
        for (node, response) in wanted.into_keys().zip(responses) {
            if let Some((rpc::Response::Changes(response), _)) = response {
                self.sources.extend(response.shards.into_iter().map(|shard| (shard, node)));
                self.cursors.insert(node, response.cursor);
                update.changes.extend(response.changes);
                update.has_gap |= response.has_gap;
            }
        }
        update.has_gap |= self.sources.len() < host.shards().shards();
        update
    }
}
