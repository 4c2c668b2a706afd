//! Checks at the end of a run that the nodes have converged, and that gossip is then idle.
//!
//! The convergence check (`same`) compares stamps, values and tombstones key by key. It then also compares each node's
//! `summary`, the hashes of its vector and of its data. The idle check (`quiet`) looks at the traffic after
//! convergence: nodes only open rounds that find no difference, and no exchange is left unfinished.
//!
//! The `Oracle` is the reference model, which knows the keys that clients have written.

use super::Violation;
use super::oracle::Oracle;
use crate::protocol::model::cell::Content;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::sim::plan::is_ending;
use crate::sim::world::{World, keeps_backlog};

/// A time at which no key has expired yet, so that a read returns all that is stored.
const BEFORE_ANY_EXPIRY: WallTime = WallTime(0);

/// The `COUNT` of each scan call. It is small, so that a scan takes several calls.
const SCAN_COUNT: usize = 16;

/// The name under which the tally counts the first message of a round.
const ROUND_OPENING: &str = "open";

/// Compares every node with the first, and checks each node's scan.
pub(super) fn check(world: &World, oracle: &Oracle) -> Result<(), Violation> {
    let mut shards = world.shards();
    let Some((first_node, first_shard)) = shards.next() else { return Ok(()) };
    for (node, shard) in shards {
        for (key_number, key) in oracle.keys() {
            let (expected, actual) = (content(first_shard, key), content(shard, key));
            // One of the two nodes may have collected a tombstone that the other still has. That is no difference.
            let is_collected = match (&expected, &actual) {
                (None, Some((stamp, Content::Tombstone))) => {
                    oracle.is_collected(first_shard, key_number, *stamp)
                }
                (Some((stamp, Content::Tombstone)), None) => {
                    oracle.is_collected(shard, key_number, *stamp)
                }
                _ => false,
            };
            if expected != actual && !is_collected {
                let text =
                    format!("{key} is {actual:?}, at n{} it is {expected:?}", first_node + 1);
                return Err(Violation::at_node(node, "same", text));
            }
        }
        let (expected, actual) = (first_shard.summary(), shard.summary());
        if expected != actual {
            let text = format!("sums up as {actual:?}, n{} as {expected:?}", first_node + 1);
            return Err(Violation::at_node(node, "same", text));
        }
    }
    for (node, shard) in world.shards() {
        check_scan(node, shard, oracle)?;
    }
    Ok(())
}

/// Checks that a scan returns exactly the readable keys, each once, and that the store's key count agrees.
fn check_scan(node: usize, shard: &Shard, oracle: &Oracle) -> Result<(), Violation> {
    let mut scanned = Vec::new();
    let mut cursor = 0;
    loop {
        cursor = shard
            .store()
            .scan(cursor, SCAN_COUNT, BEFORE_ANY_EXPIRY, |key, _| scanned.push(key.clone()));
        if cursor == 0 {
            break;
        }
    }
    let scanned_total = scanned.len();
    // The oracle does not list the keys that may have a TTL (`is_ending`), so only their count is compared.
    scanned.retain(|key| !is_ending(key));
    scanned.sort_unstable();
    let reader = shard.reader();
    let mut readable_keys: Vec<_> = oracle
        .keys()
        .map(|(_, key)| key.clone())
        .filter(|key| reader.contains(key, BEFORE_ANY_EXPIRY))
        .collect();
    readable_keys.sort_unstable();
    if scanned != readable_keys || shard.store().keys_live() != scanned_total {
        let (scanned, counted) = (scanned.len(), shard.store().keys_live());
        let text =
            format!("{} keys show, {scanned} are scanned, {counted} counted", readable_keys.len());
        return Err(Violation::at_node(node, "same", text));
    }
    Ok(())
}

/// Returns a node's stamp and content for a key.
fn content(shard: &Shard, key: &[u8]) -> Option<(Stamp, Content)> {
    let reader = shard.reader();
    let (stamp, _) = reader.stamp(key)?;
    let value = reader.string(key, BEFORE_ANY_EXPIRY, |value| value.map(Content::from));
    Some((stamp, value.unwrap_or(Content::Tombstone)))
}

/// Checks that since the tally was last reset, the nodes have kept opening rounds and sent nothing else, and that no
/// exchange is unfinished. If the cluster uses a roster, no tombstone, expired key or resync may remain either, except
/// at nodes that keep a backlog.
pub(super) fn check_quiet(world: &World) -> Result<(), Violation> {
    for (kind, count) in world.tally().kinds() {
        if kind != ROUND_OPENING && count.messages > 0 {
            let text = format!("{} messages of kind {kind} while idle", count.messages);
            return Err(Violation::without_node("quiet", text));
        }
    }
    for (node, shard) in world.shards() {
        if shard.exchanges() != (0, 0) {
            let (outgoing, incoming) = shard.exchanges();
            let text = format!("{outgoing} deltas out and {incoming} in are left hanging");
            return Err(Violation::at_node(node, "quiet", text));
        }
    }
    let uses_roster = world.plan().settings.roster;
    if uses_roster {
        for (node, shard) in world.shards().filter(|(_, shard)| !keeps_backlog(shard)) {
            let status = shard.collection();
            if status.tombstones > 0 {
                let text = format!("tombstones are left: {status:?}");
                return Err(Violation::at_node(node, "collected", text));
            }
            if shard.store().keys_with_deadline() > 0 {
                let text = "keys with deadlines that have passed are left".to_owned();
                return Err(Violation::at_node(node, "expired", text));
            }
            let is_resyncing = shard.is_resyncing();
            if is_resyncing {
                return Err(Violation::at_node(node, "collected", "is still resyncing".to_owned()));
            }
        }
    }
    if world.plan().nodes > 1 && world.tally().of(ROUND_OPENING).messages == 0 {
        return Err(Violation::without_node("quiet", "nobody opens rounds any more".to_owned()));
    }
    Ok(())
}
