//! The `QUORUMOR.*` commands, which Redis does not have. They identify a write, trace it across the cluster, explain a
//! key's value and summarize this node's data.
//!
//! `QUORUMOR.STAMP` returns the id of this connection's last write, in the format of `write_id`. The commands' syntax
//! calls that id a `stamp`. At another node, `QUORUMOR.WAITFOR` waits until that write has arrived, so that a client
//! that moves between nodes reads its own writes.

use crate::api::resp::completions::Found;
use crate::api::resp::shared::{Shared, is_partitioned_node};
use crate::api::resp::write_id::WriteIdFormat;
use std::time::{Duration, Instant};

use super::{Session, SessionFlow, Until, Wait};
use crate::api::resp::clients::ClientHandle;
use crate::api::resp::parse::{Arguments, integer};
use crate::api::resp::reply::Replies;
use crate::protocol::model::id::ShardId;
use crate::protocol::shard::Shard;
use crate::protocol::state::why::{Loser, Why, Winner, Writer};
use crate::protocol::wire::outcome::Written;
use crate::server::Node;
use crate::server::requests::Requests;
use crate::server::requests::batch::Batch;
use crate::server::rpc::member::Holder;

/// How long `QUORUMOR.TRACE` waits for the answers of peers: many round trips on any link.
const TRACE_TIMEOUT: Duration = Duration::from_secs(1);

impl Session {
    /// `QUORUMOR.STAMP`: replies with the id of this connection's last write.
    pub(super) fn reply_last_write_id(
        &self,
        shared: &Shared,
        batch: &mut Batch<'_>,
        replies: &mut Replies,
    ) {
        // Send the batched pushes now, so that the write is on its way when the client waits for it at another node.
        batch.unlock();
        shared.node().home().lock().send_pushes();
        batch.unlock();
        let write_id =
            self.writes.last().map(|write| WriteIdFormat::of(shared.node()).format(write));
        replies.bulk_or_null(write_id.as_ref().map(String::as_bytes));
    }

    /// `QUORUMOR.WAITFOR stamp milliseconds`: replies 1 once reads through this node see that write and all earlier
    /// writes of its origin, or 0 on timeout.
    pub(super) fn wait_for(
        &mut self,
        node: &Node,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> SessionFlow {
        let write = WriteIdFormat::of(node).parse(arguments.at(1));
        let Ok((shard, dot)) = write.map_err(|error| replies.error(error)) else {
            return SessionFlow::Continue;
        };
        let Some(timeout) = parse_timeout(arguments.at(2), replies) else {
            return SessionFlow::Continue;
        };
        SessionFlow::Wait(Wait { until: Until::Here(shard, dot), timeout })
    }

    /// `QUORUMOR.TRACE [stamp]`: asks every replica of a write's shard whether it holds the write.
    pub(super) fn trace(
        &mut self,
        node: &Node,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> SessionFlow {
        let write = match arguments.len() {
            1 => self
                .writes
                .last()
                .map(|write| (write.shard, write.dot))
                .ok_or("ERR this connection has written nothing: name a write by its stamp"),
            2 => WriteIdFormat::of(node).parse(arguments.at(1)),
            _ => Err("ERR wrong number of arguments for 'quorumor.trace' command"),
        };
        let Ok((shard, dot)) = write.map_err(|error| replies.error(error)) else {
            return SessionFlow::Continue;
        };
        SessionFlow::Wait(Wait {
            until: Until::Everywhere(shard, dot),
            timeout: Some(TRACE_TIMEOUT),
        })
    }
}

/// Parses a timeout in milliseconds as `WAIT` does. Returns `Some(None)` for 0, which means no timeout. If the text is
/// invalid, writes the error and returns `None`.
pub(super) fn parse_timeout(text: &[u8], replies: &mut Replies) -> Option<Option<Duration>> {
    let Some(milliseconds) = integer(text) else {
        replies.error("ERR timeout is not an integer or out of range");
        return None;
    };
    let Ok(milliseconds) = u64::try_from(milliseconds) else {
        replies.error("ERR timeout is negative");
        return None;
    };
    Some((milliseconds > 0).then_some(Duration::from_millis(milliseconds)))
}

/// Answers `QUORUMOR.TRACE` with one map per replica.
pub(super) fn reply_holders(holders: &[(Holder, Option<Instant>)], replies: &mut Replies) {
    replies.array(holders.len());
    for (holder, arrival) in holders {
        replies.map(5);
        replies.bulk("node");
        replies.bulk(holder.node.to_string());
        replies.bulk("name");
        replies.bulk(&holder.name);
        replies.bulk("state");
        replies.bulk(match holder.holds {
            Some(true) => "holds",
            Some(false) => "lacks",
            None => "silent",
        });
        let since_arrival = arrival.map(|arrival| arrival.elapsed());
        for (name, time) in [("answered-after-us", holder.after), ("arrived-us-ago", since_arrival)]
        {
            replies.bulk(name);
            match time {
                Some(time) => replies.integer(i64::try_from(time.as_micros()).unwrap_or(i64::MAX)),
                None => replies.null(),
            }
        }
    }
}

/// `QUORUMOR.WHY key [field]`: reports the winning write and the concurrent writes that lost.
pub(super) fn explain_key(
    shared: &Shared,
    batch: &mut Batch<'_>,
    handle: &ClientHandle,
    arguments: Arguments<'_>,
    replies: &mut Replies,
) {
    if arguments.len() > 3 {
        return replies.error("ERR wrong number of arguments for 'quorumor.why' command");
    }
    let (key, field, wall_time) = (arguments.at(1), arguments.get(2), batch.now);
    let stored_key = handle.database().stored_key(key);
    let (node, shard) = (shared.node(), shared.node().host().effective_layout().shard_of(key));
    batch.unlock();
    let Some(replica) = node.router().serving_replica(shard) else {
        let topology = node.redis().topology(handle.local_address());
        let endpoint = topology
            .and_then(|topology| topology.shards.get(usize::from(shard.0))?.reachable().next());
        let advice = match endpoint.and_then(|endpoint| endpoint.address) {
            Some(address) => format!("ask the node at {address}"),
            None => "ask a node that `quorumor shards` lists for it".to_owned(),
        };
        return replies.error(format!(
            "ERR the key is in shard {shard}, which this node does not hold: {advice}"
        ));
    };
    let explanation = replica.lock().shard().why(node.now(), wall_time, &stored_key, field);
    reply_explanation(key, shard, WriteIdFormat::of(node), &explanation, replies);
}

/// Writes the reply to `QUORUMOR.WHY`. The winner's `seen-ms-ago` says how long ago it arrived at this node, and a
/// loser's how long ago this node detected the conflict.
fn reply_explanation(
    key: &[u8],
    shard: ShardId,
    id_format: WriteIdFormat,
    explanation: &Why,
    replies: &mut Replies,
) {
    replies.map(4);
    replies.bulk("key");
    replies.bulk(key);
    replies.bulk("kind");
    replies.bulk(explanation.kind);
    replies.bulk("winner");
    match &explanation.winner {
        None => replies.null(),
        Some(Winner { stamp, dot, writer, bytes, ago }) => {
            replies.map(6);
            replies.bulk("stamp");
            replies.bulk(id_format.format(Written { shard, stamp: *stamp, dot: *dot }));
            reply_writer(writer, replies);
            replies.bulk("bytes");
            match bytes {
                Some(bytes) => replies.count(*bytes),
                // The winning write is a deletion.
                None => replies.null(),
            }
            replies.bulk("seen-ms-ago");
            match ago {
                Some(ago) => replies.integer(milliseconds(*ago)),
                None => replies.null(),
            }
        }
    }
    replies.bulk("losers");
    replies.array(explanation.losers.len());
    for Loser { stamp, writer, to, ago } in &explanation.losers {
        replies.map(6);
        replies.bulk("stamp");
        replies.bulk(stamp.to_string());
        reply_writer(writer, replies);
        replies.bulk("lost-to");
        replies.bulk(to.to_string());
        replies.bulk("seen-ms-ago");
        replies.integer(milliseconds(*ago));
    }
}

fn milliseconds(ago: Duration) -> i64 {
    i64::try_from(ago.as_millis()).unwrap_or(i64::MAX)
}

/// Writes the three map entries that identify a writer.
fn reply_writer(writer: &Writer, replies: &mut Replies) {
    replies.bulk("origin");
    replies.bulk(writer.origin.to_string());
    replies.bulk("node");
    match &writer.node {
        Some((node, _)) => replies.bulk(node.to_string()),
        // The writer is the replicated log, or a node that is not known here.
        None => replies.null(),
    }
    replies.bulk("name");
    replies.bulk_or_null(writer.node.as_ref().map(|(_, name)| name.as_bytes()));
}

/// `ROLE`: every node accepts writes, so it reports `master`. It has no replicas in Redis' sense.
pub(super) fn reply_role(replies: &mut Replies) {
    replies.array(3);
    replies.bulk("master");
    replies.integer(0);
    replies.array(0);
}

/// `QUORUMOR.MEMBERS`.
pub(super) fn reply_members(shared: &Shared, replies: &mut Replies) {
    let members = shared.node().members();
    replies.array(members.len());
    for member in members {
        replies.map(5);
        replies.bulk("node");
        replies.bulk(&member.node);
        replies.bulk("name");
        replies.bulk(&member.name);
        replies.bulk("state");
        replies.bulk(member.state.name());
        replies.bulk("this");
        replies.boolean(member.this);
        replies.bulk("address");
        replies.bulk_or_null(member.address.as_ref().map(String::as_bytes));
    }
}

/// `QUORUMOR.DIGEST`: the node's version vector, both as a hash (`digest`) and by origin, and the fingerprint of its
/// data. Nodes with equal hashes hold the same writes, so different fingerprints then mean corruption.
///
/// A partitioned node replies with a list that has one entry for each of its replicas.
pub(super) fn reply_digests(shared: &Shared, batch: &mut Batch<'_>, replies: &mut Replies) {
    if !is_partitioned_node(shared) {
        replies.map(4);
        return write_digest_entries(batch.lock_home().shard(), replies);
    }
    batch.unlock();
    let replicas = shared.node().replicas().data();
    replies.array(replicas.len());
    for replica in replicas {
        let guard = replica.lock();
        replies.map(5);
        replies.bulk("shard");
        replies.integer(guard.shard().config().shard.0.into());
        write_digest_entries(guard.shard(), replies);
    }
}

/// Writes the four map entries that summarize one replica's data.
fn write_digest_entries(shard: &Shard, replies: &mut Replies) {
    let (digest, fingerprint) = shard.summary();
    replies.bulk("digest");
    replies.bulk(digest.to_string());
    replies.bulk("fingerprint");
    replies.bulk(fingerprint.to_string());
    replies.bulk("counter");
    replies.bulk_integer(shard.lamport().0);
    replies.bulk("origins");
    let vector = shard.vector();
    replies.array(vector.len());
    for (origin, sequence_numbers) in vector.iter() {
        replies.map(3);
        replies.bulk("origin");
        replies.bulk(origin.to_string());
        // The node holds all of the origin's writes up to `held-to`. Between that and `last`, some are missing.
        replies.bulk("held-to");
        replies.bulk_integer(sequence_numbers.dense());
        replies.bulk("last");
        replies.bulk_integer(sequence_numbers.last());
    }
}

impl Until {
    /// Waits until the condition holds or the deadline passes, and returns the result.
    pub(in crate::api::resp) async fn wait(
        &self,
        requests: &Requests,
        deadline: Option<Instant>,
    ) -> Found {
        match self {
            Self::Peers(writes, count) => {
                Found::Count(requests.wait_copies(writes, *count, deadline).await)
            }
            Self::Here(shard, dot) => {
                Found::Count(requests.wait_visible(*shard, *dot, deadline).await.into())
            }
            Self::Everywhere(shard, dot) => {
                Found::Holders(requests.trace(*shard, *dot, deadline).await)
            }
        }
    }
}
