//! The commands that Redis does not have: what a write is called, where it is, why a key shows what it
//! shows, and what this peer holds.
//!
//! `QUORUMOR.STAMP` gives the [`mark`] of this connection's last write. At another peer, `QUORUMOR.WAITFOR`
//! waits until the write is there, so that a client which goes from peer to peer reads its own writes.

use std::time::{Duration, Instant};

use super::clients::Card;
use super::door::Shared;
use super::keys::Batch;
use super::mark;
use super::parse::{Arguments, integer};
use super::reply::Replies;
use super::session::{Found, Next, Session, Until, Wait};
use crate::protocol::id::ShardId;
use crate::protocol::operation::Mode;
use crate::protocol::shard::Shard;
use crate::protocol::stamp::{Dot, Stamp};
use crate::protocol::why::{Loser, Standing, Why, Writer};
use crate::server::{Holder, Node};

/// How long `QUORUMOR.TRACE` waits for the answers of peers: many round trips on any link.
const TRACE_PATIENCE: Duration = Duration::from_secs(1);

impl Session {
    /// `QUORUMOR.STAMP`: the mark of this connection's last write.
    pub(super) fn stamp(&self, batch: &mut Batch<'_>, replies: &mut Replies) {
        if batch.routed.is_none() {
            batch.enter().speak();
        }
        match self.latest_write(batch.node) {
            Some((shard, stamp, dot)) => replies.bulk(mark::format(shard, stamp, dot)),
            None => replies.null(),
        }
    }

    /// `QUORUMOR.WAITFOR stamp milliseconds`: answers 1 once this peer holds that write and all before it
    /// of its origin, 0 if that takes longer.
    pub(super) fn wait_for(
        &mut self,
        node: &Node,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> Next {
        match mark::parse(arguments.at(1), node.layout()) {
            Ok((shard, dot)) => {
                let Some(timeout) = timeout(arguments.at(2), replies) else { return Next::Go };
                self.awaited = shard.map(|shard| (shard, dot)).into_iter().collect();
                Next::Wait(Wait { until: Until::Here(dot), timeout })
            }
            Err(error) => {
                replies.error(error);
                Next::Go
            }
        }
    }

    /// `QUORUMOR.TRACE [stamp]`: who holds a write, by asking everybody.
    pub(super) fn trace(
        &mut self,
        node: &Node,
        arguments: Arguments<'_>,
        replies: &mut Replies,
    ) -> Next {
        let write = match arguments.len() {
            1 => self
                .latest_write(node)
                .map(|(shard, _, dot)| (shard, dot))
                .ok_or("ERR this connection has written nothing: name a write by its stamp"),
            2 => mark::parse(arguments.at(1), node.layout()),
            _ => Err("ERR wrong number of arguments for 'quorumor.trace' command"),
        };
        match write {
            Ok((shard, dot)) => {
                self.awaited = shard.map(|shard| (shard, dot)).into_iter().collect();
                Next::Wait(Wait { until: Until::Everywhere(dot), timeout: Some(TRACE_PATIENCE) })
            }
            Err(error) => {
                replies.error(error);
                Next::Go
            }
        }
    }

    /// The connection's last write, with its shard if the cluster is partitioned.
    fn latest_write(&self, node: &Node) -> Option<(Option<ShardId>, Stamp, Dot)> {
        match node.layout() {
            Some(_) => self.writes.last().map(|(shard, stamp, dot)| (Some(shard), stamp, dot)),
            None => self.last_write.map(|(stamp, dot)| (None, stamp, dot)),
        }
    }
}

/// A timeout in milliseconds, as `WAIT` has it: 0 is for ever.
pub(super) fn timeout(text: &[u8], replies: &mut Replies) -> Option<Option<Duration>> {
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

/// Answers `QUORUMOR.TRACE`.
pub(super) fn reply_holders(holders: &[Holder], replies: &mut Replies) {
    replies.array(holders.len());
    for holder in holders {
        replies.map(4);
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
        replies.bulk("answered-after-us");
        match holder.after {
            Some(after) => replies.integer(i64::try_from(after.as_micros()).unwrap_or(i64::MAX)),
            None => replies.null(),
        }
    }
}

/// `QUORUMOR.WHY key [field]`.
pub(super) fn why(
    batch: &mut Batch<'_>,
    card: &Card,
    arguments: Arguments<'_>,
    replies: &mut Replies,
) {
    if arguments.len() > 3 {
        return replies.error("ERR wrong number of arguments for 'quorumor.why' command");
    }
    let (key, name, wall) = (arguments.at(1), arguments.get(2), batch.now);
    let stored = card.database().stored(key);
    let now = batch.node.now();
    let Some(shard) = batch.node.layout().map(|layout| layout.shard_of(key)) else {
        return reply_why(key, None, &batch.enter().shard().why(now, wall, &stored, name), replies);
    };
    batch.leave();
    let Some(replica) = batch.node.serving_replica(shard) else {
        let topology = batch.node.topology(card.local_address());
        let holder =
            topology.and_then(|it| it.shards.get(usize::from(shard.0))?.reachable().next());
        let advice = match holder.and_then(|holder| holder.address) {
            Some(address) => format!("ask the node at {address}"),
            None => "ask a node that `quorumor shards` lists for it".to_owned(),
        };
        return replies.error(format!(
            "ERR the key is in shard {shard}, which this node does not hold: {advice}"
        ));
    };
    let why = replica.enter().shard().why(now, wall, &stored, name);
    reply_why(key, Some(shard), &why, replies);
}

fn reply_why(key: &[u8], shard: Option<ShardId>, why: &Why, replies: &mut Replies) {
    replies.map(4);
    replies.bulk("key");
    replies.bulk(key);
    replies.bulk("kind");
    replies.bulk(why.kind);
    replies.bulk("winner");
    match &why.winner {
        None => replies.null(),
        Some(Standing { stamp, dot, writer, bytes, ago }) => {
            replies.map(6);
            replies.bulk("stamp");
            replies.bulk(mark::format(shard, *stamp, *dot));
            reply_writer(writer, replies);
            replies.bulk("bytes");
            match bytes {
                Some(bytes) => replies.count(*bytes),
                // It is a deletion.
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
    replies.array(why.losers.len());
    for Loser { stamp, writer, to, ago } in &why.losers {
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

/// Three pairs of a map: who wrote something.
fn reply_writer(writer: &Writer, replies: &mut Replies) {
    replies.bulk("origin");
    replies.bulk(writer.origin.to_string());
    replies.bulk("node");
    match &writer.node {
        Some((node, _)) => replies.bulk(node.to_string()),
        // A former life of somebody, or of nobody who is known here.
        None => replies.null(),
    }
    replies.bulk("name");
    match &writer.node {
        Some((_, name)) => replies.bulk(name),
        None => replies.null(),
    }
}

/// The reply to `QUORUMOR.MODE`.
pub(super) fn mode(node: &Node) -> &'static str {
    match node.common_mode() {
        Some(Mode::Eventual) => "eventual",
        Some(Mode::Strong) => "strong",
        None => "mixed",
    }
}

/// `ROLE`: every node accepts writes, and Redis' word for that is master; it has no replicas of the
/// kind that Redis lists.
pub(super) fn role(replies: &mut Replies) {
    replies.array(3);
    replies.bulk("master");
    replies.integer(0);
    replies.array(0);
}

/// `QUORUMOR.MEMBERS`.
pub(super) fn members(shared: &Shared, replies: &mut Replies) {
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
        match &member.address {
            Some(address) => replies.bulk(address),
            None => replies.null(),
        }
    }
}

/// `QUORUMOR.DIGEST`: what this peer holds, in short and by origin. Peers with equal digests hold the
/// same writes, and then their fingerprints, over what they show, are equal as well.
///
/// A partitioned node answers with a list, one entry for each of its replicas.
pub(super) fn digest(batch: &mut Batch<'_>, replies: &mut Replies) {
    if batch.routed.is_none() {
        replies.map(4);
        return reply_digest(batch.enter().shard(), replies);
    }
    batch.leave();
    let replicas = batch.node.data_replicas();
    replies.array(replicas.len());
    for replica in replicas {
        let entered = replica.enter();
        replies.map(5);
        replies.bulk("shard");
        replies.integer(entered.shard().config().shard.0.into());
        reply_digest(entered.shard(), replies);
    }
}

/// Four pairs of a map: what one replica holds.
fn reply_digest(shard: &Shard, replies: &mut Replies) {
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
    for (origin, held) in vector.iter() {
        replies.map(3);
        replies.bulk("origin");
        replies.bulk(origin.to_string());
        replies.bulk("held-to");
        replies.bulk_integer(held.dense());
        replies.bulk("last");
        replies.bulk_integer(held.last());
    }
}

/// Finds out what a client waits for. In a partitioned cluster, `writes` replace the dot in `until`.
pub(super) async fn find_out(
    node: &Node,
    until: Until,
    writes: &[(ShardId, Dot)],
    deadline: Option<Instant>,
) -> Found {
    match (until, writes.first().copied()) {
        (Until::Peers(_, count), _) if node.layout().is_some() => {
            Found::Count(node.wait_copies(writes, count, deadline).await)
        }
        (Until::Here(_), Some(write)) => {
            Found::Count(usize::from(node.wait_visible(write, deadline).await))
        }
        (Until::Everywhere(_), Some(write)) => {
            Found::Holders(node.shard_holders(write, deadline).await)
        }
        // Who has written nothing waits for nothing but peers: every one holds that.
        (Until::Peers(None, peers), _) => Found::Count(node.meet(peers, deadline).await),
        (Until::Peers(Some(dot), peers), _) => Found::Count(node.wait(dot, peers, deadline).await),
        (Until::Here(dot), None) => Found::Count(usize::from(node.hold(dot, deadline).await)),
        (Until::Everywhere(dot), None) => Found::Holders(node.holders(dot, deadline).await),
    }
}
