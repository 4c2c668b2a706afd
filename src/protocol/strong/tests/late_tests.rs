//! Tests of how late writes pass through the log. `sim::absence` checks the merged results.
//!
//! A member writes while it is offline, and the others switch to strong mode without it. When it returns, it sends its
//! late writes to a voter in `Forward` messages, and gets their outcomes in `Forwarded`.

use super::*;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::level::LEVEL_MAX;

/// The non-voter that goes offline and misses the switch.
const LAPTOP: usize = 3;

/// Starts the three voters-to-be, nodes 0 to 2, and the laptop.
fn cluster_with_laptop() -> Cluster {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    cluster.converge();
    cluster
}

fn go_offline(cluster: &mut Cluster) {
    (0..LAPTOP).for_each(|server| cluster.disconnect(LAPTOP, server));
}

fn go_online(cluster: &mut Cluster) {
    (0..LAPTOP).for_each(|server| cluster.connect(LAPTOP, server));
}

/// Switches at node 0, leaving out the nodes in `without`, and asserts that the switch completes.
fn switch(cluster: &mut Cluster, to: Mode, without: &[usize]) {
    let outcome = cluster.switch_without(0, to, without);
    assert!(matches!(outcome, Switched::Done { .. }), "{outcome:?}");
}

fn go_online_and_converge(cluster: &mut Cluster) {
    go_online(cluster);
    cluster.converge_after(Duration::from_secs(5));
}

/// The laptop's late write cannot reach a voter. Its clients are refused after 5 s, while the other members serve
/// without that write.
#[test]
fn only_the_returning_members_clients_wait_and_for_five_seconds_at_most() {
    let mut cluster = cluster_with_laptop();
    go_offline(&mut cluster);
    cluster.write(LAPTOP, "k", "late");
    switch(&mut cluster, Mode::Strong, &[LAPTOP]);
    cluster.drop_messages(|from, _, message| {
        from == LAPTOP && matches!(message, StrongMessage::Forward { .. })
    });
    go_online(&mut cluster);
    cluster.advance(Duration::from_secs(2));
    let began = cluster.now;
    assert_eq!(cluster.try_write(LAPTOP, "k", "new"), Outcome::failed(Refusal::Switching));
    assert_eq!(cluster.now.since(began).as_secs(), 5);
    assert_eq!(cluster.read(0, "k"), None, "a late write must not spread by gossip");
    cluster.restart(LAPTOP);
    // The laptop still holds requests after a restart.
    assert_eq!(cluster.shard(LAPTOP).posture(), Posture::Held);
    cluster.release_messages();
    assert_eq!(cluster.read(LAPTOP, "k").as_deref(), Some("late"));
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn many_late_writes_merge_in_order_and_survive_an_interruption() {
    let mut cluster = cluster_with_laptop();
    go_offline(&mut cluster);
    // 400 elements of 6,000 bytes each, from four origins, need several batches.
    for number in 0..400 {
        if number % 100 == 0 {
            cluster.restart(LAPTOP);
        }
        cluster.run_command(LAPTOP, &format!("rpush|jobs|{number:06000}"));
    }
    switch(&mut cluster, Mode::Strong, &[LAPTOP]);
    // The laptop gets no outcome, so only its first batch merges.
    cluster.drop_messages(|_, to, message| {
        to == LAPTOP && matches!(message, StrongMessage::Forwarded { .. })
    });
    go_online(&mut cluster);
    cluster.run_until("a batch", |it| it.shard(0).reader().has_stored_value(b"jobs"));
    go_offline(&mut cluster);
    let Answer::Integer(merged @ 1..400) = cluster.run_command(0, "llen|jobs") else {
        panic!("only some of the elements should have merged")
    };
    for number in 0..400 {
        if number == merged {
            cluster.release_messages();
            go_online_and_converge(&mut cluster);
        }
        assert_eq!(cluster.run_command(1, "lpop|jobs"), Answer::bulk(format!("{number:06000}")));
    }
    assert_eq!(cluster.run_command(1, "lpop|jobs"), Answer::Nil);
    assert_eq!(cluster.orphans_and_conflicts(LAPTOP), (0, 0));
}

#[test]
fn a_voter_that_missed_the_slot_gets_late_writes_from_the_log() {
    let mut cluster = cluster_with_laptop();
    go_offline(&mut cluster);
    cluster.run_command(LAPTOP, "incrby|n|10");
    switch(&mut cluster, Mode::Strong, &[LAPTOP]);
    cluster.advance(Duration::from_secs(1));
    cluster.drop_messages(|_, to, message| {
        to == 2 && matches!(message, StrongMessage::Core { .. } | StrongMessage::Forward { .. })
    });
    assert_eq!(cluster.run_command(0, "exists|n"), Answer::Integer(0));
    cluster.connect(LAPTOP, 0);
    cluster.advance(Duration::from_secs(5));
    assert_eq!(cluster.run_command(0, "incr|n"), Answer::Integer(11));
    // Voter 2 misses the consensus messages (`Core`), and must not get the late write by gossip.
    let cells = cluster.shard(LAPTOP).store().cells_of(b"n");
    let (_, dot, _) = cells.into_iter().min_by_key(|(stamp, ..)| *stamp).unwrap();
    assert!(
        !cluster.shard(2).vector().contains(dot)
            && !cluster.shard(2).reader().has_stored_value(b"n")
    );
    cluster.release_messages();
    go_online_and_converge(&mut cluster);
    cluster.assert_all_show_without_orphans("n", "11");
    // It has caught up without a resync.
    assert_eq!(cluster.shard(2).counters().rebuilds, 0);
}

/// The laptop deletes a stream offline. If strong mode has appended to the stream since, the delete would remove only
/// its older entries, so it does not merge. Other late writes still do.
#[test]
fn a_late_delete_of_a_stream_that_has_grown_becomes_an_orphan() {
    for (mode, grows) in [(Mode::Strong, true), (Mode::Eventual, true), (Mode::Strong, false)] {
        let mut cluster = cluster_with_laptop();
        switch(&mut cluster, Mode::Strong, &[]);
        cluster.run_command(0, "xadd|s|1-1|f|v");
        switch(&mut cluster, Mode::Eventual, &[]);
        cluster.converge();
        go_offline(&mut cluster);
        assert_eq!(cluster.run_command(LAPTOP, "del|s"), Answer::Integer(1));
        cluster.write(LAPTOP, "k", "late");
        switch(&mut cluster, Mode::Strong, &[LAPTOP]);
        if grows {
            cluster.run_command(0, "xadd|s|2-1|f|v");
        }
        let stream_hash =
            |cluster: &Cluster, node| cluster.shard(node).reader().version(b"s", WallTime(0));
        let expected = if grows { stream_hash(&cluster, 0) } else { Default::default() };
        if mode == Mode::Eventual {
            switch(&mut cluster, mode, &[]);
        }
        go_online_and_converge(&mut cluster);
        (0..4).for_each(|node| assert_eq!(stream_hash(&cluster, node), expected, "{mode}"));
        assert_eq!(cluster.shard(LAPTOP).orphans().count(), usize::from(grows));
        cluster.assert_all_show("k", "late");
    }
}

/// Below wire level 24, a strong command that creates a key may delete the key's late cells. So the late writes that
/// missed such an epoch cannot merge, and become orphans.
#[test]
fn writes_that_missed_an_epoch_of_level_23_become_orphans_after_the_upgrade() {
    for switches_after_upgrade in [false, true] {
        let mut cluster = Cluster::at_level_23();
        go_offline(&mut cluster);
        cluster.run_command(LAPTOP, "sadd|s|late");
        switch(&mut cluster, Mode::Strong, &[LAPTOP]);
        cluster.run_command(0, "sadd|s|strong");
        cluster.level = LEVEL_MAX;
        (0..4).for_each(|node| cluster.restart(node));
        if switches_after_upgrade {
            cluster.advance(Duration::from_secs(5));
            switch(&mut cluster, Mode::Eventual, &[]);
            switch(&mut cluster, Mode::Strong, &[]);
            assert!(cluster.shard(0).ledger().allows_late_writes());
        }
        go_online_and_converge(&mut cluster);
        assert_eq!(cluster.orphans_and_conflicts(LAPTOP), (1, 0));
        assert_eq!(cluster.run_command(LAPTOP, "scard|s"), Answer::Integer(1));
    }
}

/// Strong mode creates the list `jobs` while a flush of database 1 is being swept. That must not remove the element
/// that the laptop has pushed offline.
#[test]
fn a_key_that_is_created_while_another_database_is_flushed_merges_with_late_writes() {
    let mut cluster = cluster_with_laptop();
    let fill = "for i = 1, 2000 do redis.call('set', 'k' .. i, 1) end";
    cluster.run_in_database(0, 1, &format!("eval|{fill}|0"));
    cluster.converge();
    go_offline(&mut cluster);
    cluster.run_command(LAPTOP, "rpush|jobs|offline");
    switch(&mut cluster, Mode::Strong, &[LAPTOP]);
    cluster.run_in_database(0, 1, "flushdb|async");
    cluster.run_command(0, "rpush|jobs|strong");
    assert!(cluster.shard(0).store().is_flushing());
    go_online_and_converge(&mut cluster);
    assert_eq!(cluster.run_command(0, "llen|jobs"), Answer::Integer(2));
}
