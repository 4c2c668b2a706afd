//! Checks that acknowledged writes keep enough copies when a replica is deleted, and that only the operator removes
//! nodes from the placement table. Also marks the writes whose last copy a crash has lost.

use super::Finding;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::table::Table;
use crate::protocol::model::id::ShardId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;
use crate::sim::partitioned::clients::COUNTER;
use crate::sim::partitioned::operator::Operator;
use crate::sim::records::Record;
use crate::sim::world::{World, index_of};

/// Checks that `replica` may be deleted: it has no orphans, enough other replicas serve according to `table`, and each
/// of them has a durable copy of its writes. Replicas that are resyncing, or whose node is gone, are not examined.
///
/// `records` are the clients' operations. `required_vector` is the replica's vector from when it left the roster. Only
/// the writes in that vector must have copies, because the replica got any later ones from replicas that stay.
pub(in crate::sim::partitioned) fn check_deletion(
    world: &World,
    layout: Layout,
    table: &Table,
    operator: &Operator,
    replica: &Shard,
    required_vector: &VersionVector,
    records: &[Record],
) -> Result<(), Finding> {
    let (shard_id, deleting_node) = (replica.config().shard, replica.config().node);
    let fail = |what: String| Err(("copies", format!("shard {shard_id} was deleted {what}")));
    if replica.orphans().next().is_some() {
        return fail("with its orphans".to_owned());
    }
    let serving = table.placement(shard_id).into_iter().flat_map(|placement| placement.serving());
    let serving: Vec<_> = serving.filter(|node| *node != deleting_node).map(index_of).collect();
    // After a retirement the cluster may have too few nodes for all copies.
    let serving_min = if operator.has_retired { 1 } else { layout.replicas() };
    if serving.len() < serving_min {
        return fail(format!("while only {} other replicas serve", serving.len()));
    }
    for node in serving.into_iter().filter(|node| !world.is_gone(*node)) {
        // This is the replica that `node` would recover from its disk.
        let copy = world.durable_copy(node, shard_id);
        // Skip a resyncing replica. It has set its cells aside, so its vector does not include them.
        if copy.as_ref().is_some_and(Shard::is_resyncing) {
            continue;
        }
        let is_missing = |write: &&Record| {
            dot_if_in_vector(layout, shard_id, replica.vector(), write)
                .is_some_and(|dot| required_vector.contains(dot))
                && !copy.as_ref().is_some_and(|copy| has_or_supersedes(copy, write, records))
        };
        if let Some(write) = records.iter().find(is_missing) {
            return fail(format!("while n{} has no durable copy of {write}", node + 1));
        }
    }
    Ok(())
}

/// Marks the writes of eventual mode whose last copy a node's crash has lost. `crashed_vectors` has the version vectors
/// that the node's replicas had just before the crash.
pub(in crate::sim::partitioned) fn mark_lost_writes(
    world: &World,
    layout: Layout,
    crashed_vectors: Vec<(ShardId, VersionVector)>,
    records: &mut [Record],
) {
    for (id, vector) in crashed_vectors {
        let vector_and_fold =
            |shard: &Shard| (shard.vector().clone(), shard.state().fold().cloned());
        // The copies that remain are in the memory of the running nodes, and on the disks of the others.
        let remaining_copies: Vec<_> = (0..world.plan().nodes)
            .filter_map(|node| match world.host(node) {
                Some(host) => host.shard(id).map(vector_and_fold),
                None => world.durable_copy(node, id).as_ref().map(vector_and_fold),
            })
            .collect();
        for record in records.iter_mut() {
            let is_eventual = record.written.is_some_and(|(stamp, _)| stamp.epoch.0 % 2 == 0);
            let has_no_copy_left = |dot| {
                !remaining_copies.iter().any(|(vector, fold)| {
                    // A fold removes finished origins from the vector, so their dots are looked up in the fold.
                    vector.contains(dot) || fold.as_ref().is_some_and(|it| it.lists(dot))
                })
            };
            record.is_lost_in_crash |= is_eventual
                && dot_if_in_vector(layout, id, &vector, record).is_some_and(has_no_copy_left);
        }
    }
}

/// Checks that the operator has retired, or told to leave, each node that is in the table `before` but not `after`.
pub(in crate::sim::partitioned) fn check_dropped_nodes(
    before: &Table,
    after: &Table,
    operator: &Operator,
) -> Result<(), Finding> {
    let removed = before.nodes.keys().filter(|node| !after.nodes.contains_key(node));
    match removed.map(|node| index_of(*node)).find(|node| !operator.dismissed.contains(node)) {
        Some(node) => Err(("suspicion", format!("n{} was removed from the table", node + 1))),
        None => Ok(()),
    }
}

/// Whether `copy` has `write`, or a write that supersedes it. The second case is needed because `copy` was recovered
/// from a journal, which need not contain the dot of a superseded write.
///
/// A `SET` or `DEL` is superseded by a greater stamp for its key. An increment is superseded by a later one of the same
/// origin and key, because that origin's count includes both.
fn has_or_supersedes(copy: &Shard, write: &Record, records: &[Record]) -> bool {
    let Some((stamp, dot)) = write.written else { return false };
    let has_dot = |dot| copy.vector().contains(dot) || copy.state().is_folded(dot);
    if write.stored_value().is_some() {
        let shown = copy.store().reader().stamp(write.key().as_bytes());
        return has_dot(dot) || shown.is_some_and(|(shown_stamp, _)| shown_stamp > stamp);
    }
    let is_later_increment_in_copy = |other: &Record| {
        let is_later = |other_dot: Dot| other_dot.origin == dot.origin && other_dot.seq > dot.seq;
        other.key() == write.key()
            && other.written.is_some_and(|(_, other_dot)| is_later(other_dot) && has_dot(other_dot))
    };
    has_dot(dot)
        || write.key().starts_with(COUNTER) && records.iter().any(is_later_increment_in_copy)
}

/// Returns the dot of the write in `record`, if its key belongs to `shard` and `vector` contains that dot.
fn dot_if_in_vector(
    layout: Layout,
    shard: ShardId,
    vector: &VersionVector,
    record: &Record,
) -> Option<Dot> {
    let (_, dot) = record.written?;
    (layout.shard_of(record.key().as_bytes()) == shard && vector.contains(dot)).then_some(dot)
}
