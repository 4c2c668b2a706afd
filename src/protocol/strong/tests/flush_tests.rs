//! Tests that an asynchronous flush takes effect at once, although its keys are deleted later.
//!
//! `FLUSHALL ASYNC` writes one cell, the *flush mark*, which hides all older keys. The *sweep* then deletes those keys
//! in the background.

use super::*;
use crate::protocol::model::database::Database;
use crate::protocol::model::level::LEVEL_FLUSH_PER_DATABASE;
use crate::protocol::model::stamp::Dot;
use crate::protocol::store::Cursor;

impl Cluster {
    /// Whether any running node has yet to finish a sweep.
    fn is_flushing(&self) -> bool {
        self.shards.iter().flatten().any(|shard| shard.store().is_flushing())
    }

    /// Counts the client keys for which a node still stores a value, including those that a flush hides.
    fn stored_keys(&self, node: usize) -> usize {
        self.shard(node).store().keys_live()
    }
}

/// Starts three voters and a non-voter, with wall clocks. They hold the hashes `h1` to `h200`, a third with a TTL.
fn cluster_with_hashes() -> Cluster {
    let mut cluster = Cluster::new(4, strong_with_voters::<3>);
    cluster.clock_offsets = vec![0; 4];
    cluster.advance(Duration::from_secs(3));
    let fill = "for i = 1, 200 do redis.call('hset', 'h' .. i, 'a', 1, 'b', 2, 'c', 3) \
                if i % 3 == 0 then redis.call('expire', 'h' .. i, 500) end end";
    cluster.run_command(0, &format!("eval|{fill}|0"));
    cluster
}

/// Returns a random command on one of a few keys. `MODE` in it stands for `sync` or `async`.
fn random_command(rng: &mut fastrand::Rng) -> String {
    const LINES: [&str; 20] = [
        "flushall|MODE",
        "flushdb|MODE",
        "eval|redis.call('set', 'K', 1) redis.call('flushdb', 'MODE') return redis.call('incr', 'K')|0",
        "eval|redis.call('hset', 'K', 'e', 5) return redis.call('hlen', 'K')|0",
        "eval|return redis.call('keys', '*')|0",
        "set|K|1",
        "set|K|2|nx|ex|500",
        "incr|K",
        "hset|K|d|4",
        "hset|K|a|4",
        "hgetall|K",
        "sadd|K|m",
        "rpush|K|e",
        "expire|K|500",
        "persist|K",
        "del|K",
        "rename|K|h200",
        "move|K|1",
        "type|K",
        "dbsize",
    ];
    LINES[rng.usize(..LINES.len())].replace('K', &format!("h{}", rng.u8(190..=200)))
}

/// Two clusters run the same random commands and restarts, one with synchronous flushes and one with asynchronous ones.
/// All replies must be equal, even during a sweep.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn an_async_flush_is_indistinguishable_from_a_sync_flush() {
    for seed in 0..12 {
        let (mut rng, mut steps_during_sweep) = (fastrand::Rng::with_seed(seed), 0);
        let mut pair = [(cluster_with_hashes(), "sync"), (cluster_with_hashes(), "async")];
        for step in 0..80 {
            let line =
                if step == 3 { "flushall|MODE".to_owned() } else { random_command(&mut rng) };
            let (node, database) = (rng.usize(..4), i64::from(rng.u8(..4) == 0));
            let answers = pair.each_mut().map(|(cluster, flush_mode)| {
                [&line.replace("MODE", flush_mode), "dbsize"]
                    .map(|line| cluster.run_in_database(node, database, line))
            });
            assert_eq!(answers[0], answers[1], "seed {seed}, step {step}: {line}");
            let [_, (async_cluster, _)] = &pair;
            steps_during_sweep += usize::from(async_cluster.is_flushing());
            if rng.u8(..25) == 0 {
                for (cluster, _) in &mut pair {
                    cluster.restart(node);
                    cluster.run_until("caught up", |it| it.shard(node).reaches_voters());
                    cluster.advance(Duration::from_millis(50));
                }
            }
        }
        let [(expected, _), (cluster, _)] = &mut pair;
        cluster.run_until("swept", |it| !it.is_flushing());
        cluster.converge();
        expected.converge();
        assert!(steps_during_sweep > 0, "seed {seed}");
        assert!(
            (0..4).all(|node| cluster.stored_keys(node) == expected.stored_keys(0)),
            "seed {seed}"
        );
    }
}

#[test]
fn an_async_flush_writes_one_cell_and_hides_its_keys_from_a_data_backup() {
    let mut cluster = cluster_with_hashes();
    let written = cluster.status()[0].written;
    assert_eq!(cluster.run_command(0, "flushall|async"), Answer::Ok);
    // The log has written only the mark and the first deletes of the sweep.
    assert!(cluster.status()[0].written < written + 20 && cluster.stored_keys(0) > 180);
    cluster.run_command(0, "hset|h200|new|1");
    let (cells, _) = cluster.shard(0).back_up(&Cursor::default(), usize::MAX);
    let live = cells.iter().filter(|saved| !saved.0.cell.key.is_reserved() && !saved.is_deletion());
    let live_keys: Vec<_> = live.map(|saved| &saved.0.cell.key[..]).collect();
    assert_eq!(live_keys, [b"h200"]);
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn no_key_comes_back_whatever_interrupts_the_sweep() {
    let interruptions: [fn(&mut Cluster); 7] = [
        // The primary crashes.
        |cluster| {
            let primary = (0..4).find(|node| cluster.shard(*node).is_primary()).unwrap();
            cluster.stop(primary);
            cluster.run_until("swept by another", |it| !it.is_flushing());
            cluster.start(primary);
        },
        // All nodes restart.
        |cluster| {
            (0..4).for_each(|node| cluster.stop(node));
            (0..4).for_each(|node| cluster.start(node));
        },
        // A node loses its disk.
        |cluster| {
            cluster.restart_empty(1);
        },
        // The cluster switches to eventual mode, which first finishes the sweep.
        |cluster| {
            cluster.switch(0, Mode::Eventual);
            assert!(!cluster.shard(0).store().is_flushing());
        },
        // Node 0 recovers alone, to eventual mode.
        |cluster| {
            (1..4).for_each(|node| cluster.stop(node));
            cluster.recover_to(0, Mode::Eventual);
        },
        // Node 0 recovers alone with a damaged journal, to strong mode.
        |cluster| {
            (0..4).for_each(|node| cluster.stop(node));
            cluster.start_damaged(0);
            cluster.recover_to(0, Mode::Strong);
        },
        // Node 0 recovers alone, to strong mode.
        |cluster| {
            (1..4).for_each(|node| cluster.stop(node));
            cluster.recover_to(0, Mode::Strong);
        },
    ];
    for (number, interrupt) in interruptions.into_iter().enumerate() {
        let mut cluster = cluster_with_hashes();
        cluster.run_command(0, "flushall|async");
        cluster.run_command(0, "hset|h200|before|1");
        assert!(cluster.stored_keys(0) > 150);
        interrupt(&mut cluster);
        cluster.run_until("serving", |it| it.shard(0).reaches_voters());
        assert_eq!(cluster.run_command(0, "hset|h199|a|1"), Answer::Integer(1), "{number}");
        assert_eq!(cluster.run_command(0, "dbsize"), Answer::Integer(2), "{number}");
        cluster.run_until("swept", |it| !it.is_flushing());
        cluster.converge();
        assert_eq!(cluster.stored_keys(0), 2, "{number}");
        for key in ["h199", "h200"] {
            assert_eq!(
                cluster.run_command(0, &format!("hlen|{key}")),
                Answer::Integer(1),
                "{number}"
            );
        }
    }
}

/// A voter and a non-voter recover to eventual mode during a sweep. Both then write to flushed keys, and neither's
/// sweep may delete the other's new fields.
#[test]
fn survivors_of_a_recovery_keep_what_they_write_to_flushed_keys() {
    let mut cluster = cluster_with_hashes();
    cluster.run_command(0, "flushall|async");
    cluster.advance(Duration::from_millis(10));
    let voters: Vec<_> =
        (0..4).filter(|node| cluster.shard(0).is_voter(Cluster::id(*node))).collect();
    let survivors = [voters[0], (0..4).find(|node| !voters.contains(node)).unwrap()];
    voters[1..].iter().for_each(|node| cluster.stop(*node));
    assert!(survivors.iter().all(|node| cluster.shard(*node).store().is_flushing()));
    cluster.recover_to(survivors[0], Mode::Eventual);
    for key in (150..200).rev() {
        for node in survivors {
            cluster.run_command(node, &format!("hset|h{key}|by{node}|1"));
        }
    }
    cluster.converge();
    assert_eq!(cluster.run_command(survivors[1], "dbsize"), Answer::Integer(50));
    for key in 150..200 {
        assert_eq!(cluster.run_command(survivors[1], &format!("hlen|h{key}")), Answer::Integer(2));
    }
}

/// A snapshot lists cells by key, so a flush mark can be loaded before or after the keys that are newer than it.
#[test]
fn key_counts_do_not_depend_on_the_order_of_the_cells() {
    let mut cluster = cluster_with_hashes();
    for line in ["flushall|async", "hset|h200|a|1", "set|h199|v|px|100", "set|new|v|ex|9"] {
        cluster.run_command(0, line);
    }
    let (mut cells, now) =
        (cluster.shard(0).store().all_cells().collect::<Vec<_>>(), cluster.wall(0));
    for seed in 0..20 {
        fastrand::Rng::with_seed(seed).shuffle(&mut cells);
        let mut store = crate::protocol::store::Store::new(seed);
        cells.iter().for_each(|(stamp, dot, cell)| _ = store.merge(*stamp, dot.seq, cell.clone()));
        store.collect_everything();
        assert!(store.is_flushing() && store.keys_live() > 100);
        // Each pair counts all keys and those with a TTL, before and after `h199` expires.
        let counts =
            [now, WallTime(now.0 + 200)].map(|wall| store.key_counts_in(Database::DEFAULT, wall));
        assert_eq!(counts, [(3, 2), (2, 1)], "seed {seed}");
    }
}

/// A stored log must give the same cells at every voter, so each level keeps its rule.
#[test]
fn in_old_logs_a_flush_makes_the_new_keys_of_every_database_begin_with_a_tombstone() {
    let begins_with_tombstone = |level| {
        let mut cluster = Cluster::partly_started(3, 0, strong_with_voters::<3>);
        cluster.level = level;
        (0..3).for_each(|node| cluster.start(node));
        cluster.converge_after(Duration::from_secs(3));
        cluster.run_in_database(0, 1, "eval|for i = 1, 200 do redis.call('set', i, 1) end|0");
        let create = "eval|redis.call('select', 0) return redis.call('hset', 'new', 'a', 1)|0";
        assert_eq!(cluster.run_pipeline(0, 1, &["flushdb|async", create])[1], Answer::Integer(1));
        let shard = cluster.shard(0);
        let dots = shard
            .vector()
            .iter()
            .flat_map(|(origin, seqs)| (1..=seqs.dense()).map(move |seq| Dot { origin, seq }));
        let mut cells = dots.filter_map(|dot| shard.store().cell(dot));
        cells.any(|(_, cell)| &cell.key[..] == b"new" && cell.field.is_whole_key())
    };
    let levels = [LEVEL_FLUSH_PER_DATABASE - 1, LEVEL_FLUSH_PER_DATABASE];
    assert_eq!(levels.map(begins_with_tombstone), [true, false]);
}
