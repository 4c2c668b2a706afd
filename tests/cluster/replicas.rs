//! `get --all`, writers' names and `--eager off`, with real processes.

use crate::common::fleet::{Fleet, await_highest_level, command, run};
use crate::common::{Finished, NodeProcess, Reply, eventually, finish, quorumor};
use crate::keys::assert_ends;
use crate::web::Server;

/// The lines of a table, with single spaces and `N` for each Lamport counter.
fn rows(table: &str) -> Vec<String> {
    let row = |line: &str| {
        let mut words: Vec<_> = line.split_whitespace().collect();
        if let Some(at) = words.iter().position(|word| *word == "Lamport") {
            assert!(words[at + 1].parse::<u64>().is_ok(), "{line}");
            words[at + 1] = "N";
        }
        words.join(" ")
    };
    table.lines().map(row).collect()
}

/// Repeats a command until it exits with `code`, and returns its rows.
fn await_exit(code: i32, command: impl Fn() -> Finished) -> Vec<String> {
    eventually(&format!("exit code {code}"), || {
        Some(command()).filter(|it| it.status.code() == Some(code)).map(|it| rows(&it.stdout))
    })
}

#[test]
fn dev_shows_both_sides_of_a_cut_for_every_type() {
    let folder = tempfile::tempdir().unwrap();
    let dev = Server::start(folder.path(), "dev --nodes 2 --http 127.0.0.1:0 --interval 100ms");
    let second = dev.word_after("dev2  http://").replace("/status", "");
    let addresses = [dev.address.to_string(), second];
    let at = |peer: usize, line: &str| {
        finish(quorumor().args(line.split(' ')).arg(format!("--http={}", addresses[peer])))
    };
    let all = |key: &str| at(0, &format!("get {key} --all"));
    assert_eq!(await_exit(4, || all("k")), ["dev1 (no such key)", "dev2 (no such key)"]);
    assert_ends(at(0, "call RPUSH list 0 1 2 3 4 5 6 7 8 9 10"), 0, "11");
    assert_ends(at(0, "set ttl v"), 0, "OK");
    await_exit(0, || all("list"));
    await_exit(0, || all("ttl"));

    assert_ends(at(0, "link cut dev2"), 0, "cut");
    for (peer, line) in [
        (1, "set k \u{1b}blue"),
        (1, "set same v"),
        (0, "call RPUSH list 11"),
        (0, "call EXPIRE ttl 1000"),
        (0, "call HSET hash f v"),
        (0, "call SADD set m"),
        (0, "call ZADD zset 1.5 m"),
        (0, "call INCR count"),
        (0, "set same v"),
        (0, "set k red"),
    ] {
        assert_ends(at(peer, line), 0, "");
    }
    let split =
        [r#"dev1 "red" Lamport N at dev1"#, r#"dev2 "\u{1b}blue" Lamport N at dev2 differs"#];
    assert_eq!(rows(&all("k").stdout), split);
    let keys = [
        ("k", "of 2 replicas, 1 differs"),
        ("same", "differs"),
        ("list", "(list) 0, 1, 2, 3, 4, 5, 6, 7, 8, 9…"),
        ("ttl", "differs in its TTL"),
        ("hash", "(hash) f: v"),
        ("set", "(set) m"),
        ("zset", "(zset) m: 1.5"),
        ("count", r#""1""#),
    ];
    keys.iter().for_each(|(key, part)| assert_ends(all(key), 5, part));
    assert_ends(all("k --json"), 5, r#""state":"differs""#);

    assert_ends(at(0, "link heal"), 0, "");
    keys.iter().for_each(|(key, _)| drop(await_exit(0, || all(key))));
    assert_eq!(rows(&all("k").stdout)[1], r#"dev2 "red" Lamport N at dev1"#);
    assert_ends(at(0, "link stop dev1"), 0, "");
    assert_ends(all("k"), 5, "the peer is stopped");
    assert_ends(finish(quorumor().args(["get", "k", "--all", "--resp=1"])), 2, "--http");
}

#[test]
fn a_restarted_writer_keeps_its_name_and_an_absent_one_is_marked() {
    for flags in [&[][..], &["--shards=2", "--replicas=2"]] {
        let mut fleet = Fleet::start(2, flags);
        fleet.await_ready();
        fleet.nodes.iter().for_each(await_highest_level);
        run(&fleet.nodes[1], &["set", "k", "v", "--wait=50s"]);
        fleet.nodes[1].end();
        let all = |node: &NodeProcess| command(node, &["get", "k", "--all"]);
        let absent = await_exit(5, || all(&fleet.nodes[0]));
        assert!(absent[1].starts_with("n1 (no answer) the peer does not respond"), "{absent:?}");
        fleet.nodes[1].start_again(&[]);
        for node in &fleet.nodes {
            let both = [r#"n0 "v" Lamport N at n1"#, r#"n1 "v" Lamport N at n1"#];
            eventually("both replicas", || (await_exit(0, || all(node)) == both).then_some(()));
            let why = format!("{:?}", node.ask(&["QUORUMOR.WHY", "k"]));
            assert!(why.contains(r#""n1""#), "{why}");
        }
    }
}

#[test]
fn in_strong_mode_replicas_agree_while_a_key_is_written() {
    for layout in [&[][..], &["--shards=2", "--replicas=3"]] {
        let fleet = Fleet::start(3, &[&["--consistency=strong"], layout].concat());
        fleet.await_ready();
        run(&fleet.nodes[0], &["call", "INCR", "k"]);
        await_exit(0, || command(&fleet.nodes[0], &["get", "k", "--all"]));
        std::thread::scope(|scope| {
            let looks = scope.spawn(|| {
                (0..15).for_each(|_| drop(run(&fleet.nodes[0], &["get", "k", "--all"])));
            });
            let mut client = fleet.nodes[1].client();
            while !looks.is_finished() {
                client.ask(&["INCR", "k"]);
            }
        });
    }
}

#[test]
fn without_eager_push_a_write_waits_for_a_round() {
    for layout in [&[][..], &["--shards=2", "--replicas=2"]] {
        let fleet = Fleet::start(2, &[&["--eager=off", "--interval=500ms"], layout].concat());
        fleet.await_ready();
        let mut client = fleet.nodes[0].client();
        eventually("a write that has not arrived after 200 ms", || {
            client.ask(&["SET", "k", "v"]);
            (client.ask(&["WAIT", "1", "200"]) == Reply::Integer(0)).then_some(())
        });
        assert_eq!(client.ask(&["WAIT", "1", "50000"]), Reply::Integer(1));
        assert_ends(command(&fleet.nodes[0], &["set", "k", "w", "--wait=50s"]), 0, "OK on 2 of 2");
    }
}

#[test]
#[cfg(unix)]
fn without_eager_push_a_stop_and_the_log_wait_for_no_round() {
    use crate::common::fleet::{await_mode, switch};
    let mut fleet = Fleet::start(2, &["--eager=off", "--interval=1h"]);
    fleet.await_ready();
    run(&fleet.nodes[1], &["set", "k", "v"]);
    fleet.nodes[1].end();
    assert_eq!(run(&fleet.nodes[0], &["get", "k"]), "v");

    fleet.nodes[1].start_again(&[]);
    fleet.await_ready();
    switch(&fleet.nodes[0], &["strong", "--voters=1"]);
    fleet.nodes.iter().for_each(|node| await_mode(node, "strong"));
    run(&fleet.nodes[0], &["call", "XADD", "s", "*", "f", "v"]);
    let rows = await_exit(0, || command(&fleet.nodes[0], &["get", "s", "--all"]));
    assert_eq!(rows, ["n0 (stream) Lamport N at the log", "n1 (stream) Lamport N at the log"]);
}

/// The longer round trip makes each offer look as if it had met a queue. But the few pushes cannot have filled one.
#[test]
#[cfg(unix)]
#[ignore = "slow, so tests/full runs it"]
fn a_trickle_of_pushes_does_not_hold_up_rounds_after_the_latency_has_risen() {
    use std::time::Duration;
    let mut fleet = Fleet::start(3, &["--allow-faults", "--interval=20ms"]);
    fleet.await_ready();
    fleet.nodes[0].end();
    fleet.nodes[0].start_again(&["--eager=off"]);
    fleet.await_ready();
    let (mut writer, mut pusher) = (fleet.nodes[0].client(), fleet.nodes[1].client());
    let mut trickle = |seconds| {
        for _ in 0..2 * seconds {
            pusher.ask(&["SET", "small", "v"]);
            std::thread::sleep(Duration::from_millis(500));
        }
    };
    trickle(2);
    run(&fleet.nodes[0], &["link", "set", "--latency=30ms"]);
    trickle(2);
    for key in ["a", "b", "c", "d", "e"] {
        writer.ask(&["SET", key, &"v".repeat(4_000)]);
    }
    trickle(4);
    assert_eq!(
        fleet.nodes[2].client().ask(&["EXISTS", "a", "b", "c", "d", "e"]),
        Reply::Integer(5)
    );
}
