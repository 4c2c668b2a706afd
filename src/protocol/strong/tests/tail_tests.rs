//! Tests the memory limit on the log's tail (the slots that a voter keeps in memory), and how a slow voter recovers
//! after the slots that it needs were truncated.

use super::*;
use crate::protocol::lifecycle::budget::{Budget, Usage};

/// The node's memory limit.
const MEMORY_LIMIT: usize = 32 << 20;
/// The *tail budget*: the memory that the tails of all the node's logs share under that limit.
const TAILS_BYTES_MAX: usize = MEMORY_LIMIT / 8;
const VALUE_BYTES: usize = 100_000;

/// Starts three voters under [`MEMORY_LIMIT`], each beside 15 other shards whose tails take `other_bytes` each. Returns
/// the cluster and the index of a backup.
fn memory_limited_cluster(other_bytes: usize) -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    let other = Usage::default().with_log(other_bytes);
    let usage = (0..15).fold(Usage::default(), |sum, _| sum.replace(Usage::default(), other));
    let budget = Budget { limit: Some(MEMORY_LIMIT), usage, ..Budget::default() };
    cluster
        .shards
        .iter_mut()
        .flatten()
        .for_each(|it| it.apply_memory_budget(&budget, Usage::default()));
    cluster.advance(Duration::from_secs(1));
    let is_primary = |it: &Shard| it.strong().log.is_primary(it.hard_state());
    let backup = (0..3).rfind(|node| !is_primary(cluster.shard(*node))).unwrap();
    (cluster, backup)
}

fn tail_bytes(cluster: &Cluster, node: usize) -> usize {
    cluster.shard(node).strong().log.tail_bytes()
}

/// Writes `count` large values at one voter. Returns the longest tail that any voter has had meanwhile, in bytes.
fn write_burst(cluster: &mut Cluster, node: usize, count: usize) -> usize {
    let value = "v".repeat(VALUE_BYTES);
    let longest = (0..count).map(|_| {
        cluster.write(node, "picture", &value);
        (0..3).map(|node| tail_bytes(cluster, node)).max().unwrap()
    });
    longest.max().unwrap()
}

/// The other shards' tails take none or half of the tail budget. This log may use the rest.
#[test]
fn slots_are_kept_for_a_slow_voter_only_within_the_tail_budget() {
    for other_bytes in [0, TAILS_BYTES_MAX / 30] {
        let ((mut cluster, slow), available_bytes) =
            (memory_limited_cluster(other_bytes), TAILS_BYTES_MAX - 15 * other_bytes);
        cluster.drop_messages(move |_, to, _| to == slow);
        let longest = write_burst(&mut cluster, (slow + 1) % 3, 25);
        assert!(
            longest.abs_diff(available_bytes) < 3 * VALUE_BYTES,
            "{longest} of {available_bytes} bytes"
        );
        cluster.release_messages();
        cluster.write(slow, "k", "2");
        cluster.converge();
    }
}

/// The voter has stopped following the log and gets no state transfer (`Install`), so it cannot truncate its tail. It
/// must stop taking slots once all tails of its node together reach twice the tail budget. The other shards' tails take
/// 1.5 times the budget, so this log's tail stops growing at half the budget.
#[test]
fn a_non_following_voter_stops_when_the_nodes_tails_are_twice_their_budget() {
    let (mut cluster, slow) = memory_limited_cluster(TAILS_BYTES_MAX / 10);
    cluster.drop_messages(move |_, to, message| {
        to == slow && matches!(message, StrongMessage::Install(_))
    });
    cluster
        .step(slow, |shard, now, output| shard.run_strong(now, StrongInput::StopFollowing, output));
    let longest = write_burst(&mut cluster, (slow + 1) % 3, 20);
    assert!(longest.abs_diff(TAILS_BYTES_MAX / 2) < 3 * VALUE_BYTES, "{longest} bytes");
    cluster.release_messages();
    cluster.run_until("the voter follows the log", |cluster| {
        cluster.shard(slow).hard_state().following
    });
    cluster.write(slow, "k", "2");
    cluster.converge();
}

/// An idle log drops its tail after about 10 s. It keeps a short tail for a voter that is down, but not a long one.
#[test]
fn tail_is_truncated_after_a_burst() {
    for (is_one_down, count, is_kept) in [(false, 3, false), (true, 3, true), (true, 12, false)] {
        let mut cluster = Cluster::new(3, strong_with_voters::<3>);
        cluster.write(0, "k", "1");
        if is_one_down {
            cluster.stop(2);
        }
        let value = "v".repeat(VALUE_BYTES);
        (0..count).for_each(|_| cluster.write(0, "picture", &value));
        cluster.advance(Duration::from_secs(5));
        assert!(tail_bytes(&cluster, 0) > count * VALUE_BYTES);
        cluster.advance(Duration::from_secs(6));
        for node in 0..2 {
            assert_eq!(
                tail_bytes(&cluster, node) > VALUE_BYTES,
                is_kept,
                "{count} values at {node}"
            );
        }
    }
}

/// A voter proposes a write and then receives nothing, until the others have truncated the write's slot. It skips that
/// slot by a state transfer, and must fetch the reply from another voter.
#[test]
fn a_voter_gets_the_replies_to_its_writes_in_truncated_slots() {
    let (mut cluster, slow) = memory_limited_cluster(TAILS_BYTES_MAX / 15);
    let other = (slow + 1) % 3;
    cluster.drop_messages(move |_, to, _| to == slow);
    // This is `GETDEL`, whose reply the voter could not compute again later.
    let take = Operation::Text(Text::Take(Argument(b"k")));
    let token = cluster.submit(slow, &take);
    cluster.advance(Duration::from_millis(20));
    assert_eq!(cluster.read(other, "k"), None);
    cluster.write(other, "k", "2");
    write_burst(&mut cluster, other, 6);
    cluster.release_messages();
    let reply = cluster.await_reply(token);
    let one = Answer::Bulk(b"1".to_vec());
    assert!(reply.answer == Ok(one), "{reply:?}");
    assert!(cluster.events.contains(&(Cluster::id(slow), StrongEvent::Lagging)));
    cluster.converge();
    cluster.assert_all_show("k", "2");
}
