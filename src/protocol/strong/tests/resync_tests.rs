//! Tests of resyncs in both modes, during switches and across upgrades.

use super::operator_tests::Fleet;
use super::*;
use crate::protocol::lifecycle::resync::LONELY_MAX;
use crate::protocol::wire::record::Append;

/// All voters resync in turn, before any of them follows the log again. No voter is left to send a state transfer, yet
/// the log resumes.
#[test]
fn the_log_resumes_after_all_voters_resync() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    cluster.converge();
    // `Install` is a state transfer, which a voter needs to follow the log again.
    cluster.drop_messages(|_, _, message| matches!(message, StrongMessage::Install(_)));
    for node in 0..3 {
        cluster.request(node, Request::Resync);
        cluster.run_until("the resync ends", |cluster| !cluster.shard(node).is_resyncing());
    }
    assert!(!cluster.has_following_voter());
    cluster.release_messages();
    cluster.run_until("a voter", |cluster| cluster.has_following_voter());
    cluster.write(1, "k", "2");
    cluster.converge();
    (0..3).for_each(|node| assert_eq!(cluster.read(node, "k").as_deref(), Some("2")));
}

/// If the only remaining member resyncs, it continues with its own data.
#[test]
fn the_last_member_keeps_its_data_through_a_resync() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut cluster = Cluster::new(2, |config| config.voters = 1);
        cluster.switch(0, mode);
        // The voter remains, if there is one.
        let remaining = cluster.status()[0].voter.map_or(1, |_| 0);
        let departing = 1 - remaining;
        cluster.write(remaining, "k", "v");
        cluster.stop(departing);
        let node = Cluster::id(departing);
        let retired = cluster.request(remaining, Request::Retire { node });
        assert!(cluster.request_replies.contains_key(&retired));
        cluster.request(remaining, Request::Resync);
        // A resync without any source ends after `LONELY_MAX`.
        cluster.advance(LONELY_MAX + Duration::from_secs(5));
        assert!(!cluster.shard(remaining).is_resyncing(), "{mode}");
        assert_eq!(cluster.read(remaining, "k").as_deref(), Some("v"), "{mode}");
    }
}

/// A member writes during a resync, while the others switch to strong mode without it. Its writes later merge through
/// the log.
#[test]
fn writes_during_a_resync_survive_a_missed_switch() {
    let mut cluster = Cluster::new(2, |config| config.voters = 1);
    cluster.write(1, "k", "1");
    cluster.converge();
    cluster.disconnect(0, 1);
    cluster.request(0, Request::Resync);
    cluster.request(1, Request::Retire { node: Cluster::id(0) });
    assert_eq!(cluster.switch(1, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    cluster.submit_set(0, "k", "2");
    cluster.submit_set(0, "late", "2");
    cluster.connect(0, 1);
    cluster.run_until("the resync ends", |cluster| !cluster.shard(0).is_resyncing());
    cluster.converge_after(Duration::from_secs(2));
    ["k", "late"].into_iter().for_each(|key| cluster.assert_all_show_without_orphans(key, "2"));
}

/// Node 0 writes a key, is fenced, and resyncs before the switch ends. It stays fenced, and its write survives.
#[test]
fn a_fenced_member_loses_nothing_in_a_resync() {
    let mut cluster = Cluster::new(3, |config| config.eager = false);
    cluster.bootstrap_group(Mode::Eventual);
    cluster.converge();
    cluster.drop_messages(|from, _, message| {
        from == 2 && matches!(message, StrongMessage::Fenced { .. })
    });
    cluster.write(0, "k", "v");
    let switch_token = cluster.request_switch(1, Mode::Strong);
    cluster.run_until("the fence", |cluster| cluster.shard(0).strong_view().is_fenced());
    cluster.request(0, Request::Resync);
    cluster.advance(Duration::from_millis(500));
    assert!(cluster.shard(0).strong_view().is_fenced());
    cluster.release_messages();
    cluster.await_switch(switch_token);
    cluster.run_until("the resync ends", |cluster| !cluster.shard(0).is_resyncing());
    cluster.converge();
    cluster.assert_all_show_without_orphans("k", "v");
}

/// Release 0.3.0 emptied its store when a resync began, and recorded that in the journal. A node that finds such a
/// record must keep and serve its data.
#[test]
fn a_resync_that_an_older_release_began_shows_and_keeps_all_data() {
    let mut fleet = Fleet::without_backlog(3);
    fleet.run_command(0, "mset|kept|1|deleted|1");
    fleet.settle();
    (0..2).for_each(|other| fleet.cluster.disconnect(2, other));
    fleet.run_command(2, "incrby|offline|5");
    fleet.retire(2);
    fleet.run_command(0, "del|deleted");
    fleet.cluster.advance(Duration::from_secs(30));
    fleet.crash(2);
    let mut append = Append::default();
    append.emptied();
    fleet.cluster.disks[2].push(append.records);
    fleet.start(2);
    fleet.await_ready(2);
    assert_eq!(fleet.run_command(2, "incr|offline"), Answer::Integer(6));
    (0..2).for_each(|other| fleet.cluster.connect(2, other));
    fleet.settle();
    assert_eq!(["kept", "deleted", "offline"].map(|key| fleet.read_number(0, key)), [1, 0, 6]);
}

/// Machine 2 loses the journal records of one key. Its resync must fetch the key again, and not treat it as deleted.
#[test]
fn a_damaged_directory_deletes_nothing() {
    let mut fleet = Fleet::without_backlog(3);
    for key in 0..40 {
        fleet.run_command(0, &format!("set|k{key}|1"));
        fleet.cluster.advance(Duration::from_millis(50));
    }
    fleet.settle();
    let key_count = fleet.shard(2).store().keys_live();
    fleet.crash(2);
    (0..2).for_each(|other| fleet.cluster.disconnect(2, other));
    let has_key_k17 = |piece: &Vec<u8>| piece.windows(3).any(|it| it == b"k17");
    fleet.cluster.disks[2].retain(|piece| !has_key_k17(piece));
    fleet.cluster.start_damaged(2);
    assert!(fleet.shard(2).store().keys_live() < key_count);
    (0..2).for_each(|other| fleet.cluster.connect(2, other));
    fleet.settle();
    assert_eq!([0, 2].map(|it| fleet.shard(it).store().keys_live()), [key_count; 2]);
}

/// A member returns with an offline write, after the others have removed it from the roster and folded its origin.
#[test]
fn the_write_of_a_dropped_origin_merges() {
    let mut fleet = Fleet::without_backlog(0);
    (0..3).for_each(|_| fleet.add(None));
    fleet.restart_and_write(2);
    fleet.settle();
    (0..2).for_each(|other| fleet.cluster.disconnect(2, other));
    fleet.run_command(2, "set|offline|1");
    fleet.crash(2);
    fleet.cluster.cut.clear();
    fleet.retire(2);
    for _ in 0..12 {
        fleet.settle();
        fleet.add_and_retire_visitor();
    }
    fleet.settle();
    fleet.start(2);
    fleet.cluster.advance(Duration::from_secs(30));
    fleet.settle();
    // `n` was incremented by machine 2 and by the 12 visitors.
    assert_eq!(
        [0, 2].map(|it| (fleet.read_number(it, "offline"), fleet.read_number(it, "n"))),
        [(1, 13); 2]
    );
}

/// There is no growing back-off between resyncs: each of 20 in a row ends within 2 s.
#[test]
fn a_member_that_resyncs_often_does_not_wait_longer() {
    let mut cluster = Cluster::new(3, default_config);
    cluster.write(0, "k", "v");
    for resyncs in 1..=20 {
        cluster.request(2, Request::Resync);
        cluster.advance(Duration::from_secs(2));
        let shard = cluster.shard(2);
        assert_eq!((shard.counters().rebuilds, shard.is_resyncing()), (resyncs, false));
    }
}

/// Node 3 has an offline write and misses a switch. When it returns, it joins a full copy, which makes that write an
/// orphan. Its disk has stopped syncing, so the other members learn of the join, but the restart loses its record. The
/// node must then find the orphan again.
#[test]
fn a_crash_after_a_join_loses_no_orphan() {
    let mut cluster = Cluster::at_level_23();
    (0..3).for_each(|other| cluster.disconnect(3, other));
    cluster.write(3, "k", "offline");
    assert_eq!(cluster.switch_without(0, Mode::Strong, &[3]), Switched::Done { epoch: Epoch(1) });
    cluster.write(0, "k", "newer");
    // Delay the full copy until node 3's disk is stuck.
    cluster.network = Box::new(|_, to, envelope| match envelope.message {
        Message::Delta { .. } if to == 3 => TestDelivery::Held,
        _ => TestDelivery::Arrives,
    });
    (0..3).for_each(|other| cluster.connect(3, other));
    cluster.run_until("a copy", |cluster| !cluster.held_messages.is_empty());
    cluster.stuck_disks.insert(3);
    cluster.release_messages();
    cluster.advance(Duration::from_secs(3));
    assert_eq!(cluster.shard(3).orphans().count(), 1);
    cluster.stuck_disks.clear();
    cluster.restart(3);
    cluster.converge_after(Duration::from_secs(5));
    assert_eq!(cluster.shard(3).orphans().count(), 1);
}
