//! `quorumor conflicts`: the values that lost, in both layouts and for late writes.

#![allow(clippy::unwrap_used, reason = "the helpers of a test fail it")]

use serde_json::{Value, json};

use crate::common::fleet::{Fleet, await_highest_level, command, run, switch};
use crate::common::{NodeProcess, eventually};
use crate::dashboard::response;
use crate::harness::Setup;

everywhere!(
    a_lost_value_is_listed_until_it_is_cleared,
    a_hidden_write_is_logged_without_its_key,
    a_removed_member_goes_with_its_ttl
);

fn listed(node: &NodeProcess, arguments: &[&str]) -> Vec<Value> {
    let text = command(node, &[&["conflicts", "--json"], arguments].concat()).stdout;
    serde_json::from_str::<Value>(&text).unwrap()["conflicts"].as_array().unwrap().clone()
}

/// Cuts `n2` off, and lets it write first. The others then write with higher stamps, in strong mode if asked.
fn conflict(setup: Setup, lost: &[&[&str]], won: &[&[&str]]) -> Fleet {
    let fleet = Setup { is_strong: false, ..setup }.start(3, &["--allow-faults"]);
    let (office, laptop) = (&fleet.nodes[0], &fleet.nodes[2]);
    fleet.nodes.iter().for_each(await_highest_level);
    run(office, &["link", "cut", "n2"]);
    eventually("the links to end", || (laptop.status()["peers"] == json!([])).then_some(()));
    fleet.await_serving();
    for request in lost {
        laptop.ask(request).text();
    }
    if setup.is_strong {
        switch(office, &["strong", "--without", "n2"]);
    }
    for request in won.iter().cycle().take(20 * won.len()) {
        office.ask(request).text();
    }
    run(office, &["link", "heal"]);
    fleet
}

fn a_hidden_write_is_logged_without_its_key(setup: Setup) {
    let fleet = conflict(
        setup,
        &[&["SET", "TOKEN", "TOKEN's value"]],
        &[&["SET", "{TOKEN}busy", "1"], &["INCRBY", "TOKEN", "5"]],
    );
    eventually("a warning", || {
        fleet.nodes.iter().find(|it| it.output().contains("lost to a concurrent write"))
    });
    let logs = String::from_iter(fleet.nodes.iter().map(NodeProcess::output));
    assert!(logs.contains("n2's write lost") && !logs.contains("TOKEN"), "{logs}");
}

fn a_removed_member_goes_with_its_ttl(setup: Setup) {
    let won: [&[&str]; 2] = [&["ZADD", "z", "2", "secret", "3", "other"], &["ZREM", "z", "secret"]];
    let fleet = conflict(setup, &[&["ZADD", "z", "1", "secret"]], &won);
    let is_stored = |node: &NodeProcess| {
        let bytes = std::fs::read(node.folder().join("quorumor-data/conflicts.blob"));
        bytes.is_ok_and(|it| it.windows(6).any(|it| it == b"secret"))
    };
    eventually("the record", || is_stored(&fleet.nodes[2]).then_some(()));
    eventually("a TTL", || (fleet.nodes[0].ask(&["EXPIRE", "z", "2"]).text() == "1").then_some(()));
    eventually("the member to go", || (!fleet.nodes.iter().any(is_stored)).then_some(()));
}

#[test]
fn a_write_between_two_of_another_type_has_not_won() {
    for is_partitioned in [false, true] {
        let mut hash: Vec<&[&str]> = vec![&["HSET", "u", "name", "ann"]];
        hash.extend([&["SET", "{u}busy", "1"][..]; 200]);
        hash.push(&["HSET", "u", "age", "30"]);
        let fleet =
            conflict(Setup { is_partitioned, is_strong: false }, &hash, &[&["SET", "u", "json"]]);
        eventually("both losses", || (listed(&fleet.nodes[1], &[]).len() == 2).then_some(()));
        assert_eq!(fleet.nodes[2].ask(&["HGETALL", "u"]).text(), "age 30");
        let text = run(&fleet.nodes[1], &["conflicts"]);
        assert!(
            text.contains(r#"lost  SET "json""#) && text.contains(r#"lost  HSET "name""#),
            "{text}"
        );
        assert!(!text.contains("won   SET"), "{text}");
    }
}

fn a_lost_value_is_listed_until_it_is_cleared(setup: Setup) {
    let picture = "p".repeat(1_000_000);
    let lost: [&[&str]; 4] = [
        &["SET", "{a}colour", "red\x1b[2J"],
        &["HSET", "{a}user", "name", "ada"],
        &["SET", "{a}picture", &picture],
        &["SET", "{a}session", "secret", "EX", "25"],
    ];
    let won: [&[&str]; 4] = [
        &["SET", "{a}colour", "blue"],
        &["HSET", "{a}user", "name", "bob"],
        &["SET", "{a}picture", "none"],
        &["SET", "{a}session", "none"],
    ];
    let mut fleet = conflict(setup, &lost, &won);
    eventually("the loser's terminal", || {
        fleet.nodes[2].output().contains("`quorumor conflicts` shows").then_some(())
    });
    eventually("all four", || (listed(&fleet.nodes[1], &[]).len() == 4).then_some(()));
    assert!(!fleet.nodes[2].output().contains("secret\""));

    for node in &mut fleet.nodes {
        node.end();
    }
    for node in &mut fleet.nodes {
        node.start_again(&[]);
    }
    let asked = &fleet.nodes[1];
    let text = eventually("all members to answer", || {
        Some(command(asked, &["conflicts"])).filter(|it| it.status.success())
    });
    let (text, winner) = (text.stdout, if setup.is_strong { "the log" } else { "n0" });
    let line =
        |part: &str| text.lines().find(|it| it.contains(part)).unwrap_or_else(|| panic!("{text}"));
    assert!(line(r#"lost  SET "red\u{1b}[2J""#).ends_with(" at n2"), "{text}");
    assert!(line(r#"won   SET "blue""#).contains(&format!(" at {winner}")), "{text}");
    assert!(line(r#"lost  HSET "name" "ada""#).contains("Lamport "), "{text}");
    assert!(
        line("ppp").contains("... (1000000 bytes)") && text.ends_with("4 conflicts\n"),
        "{text}"
    );
    assert!(listed(asked, &["{a}picture"])[0]["loser"]["value"] == picture);
    assert_eq!(listed(asked, &["{a}picture", "--database=1"]).len(), 0);
    assert!(
        run(&fleet.nodes[2], &["status"]).contains("4 recorded here: see `quorumor conflicts`")
    );

    let file = fleet.nodes[2].status()["storage"]["directory"].as_str().unwrap().to_owned();
    let file = fleet.nodes[2].folder().join(file).join("conflicts.blob");
    let is_stored =
        |value: &[u8]| std::fs::read(&file).unwrap().windows(value.len()).any(|it| it == value);
    run(asked, &["conflicts", "--clear", "{a}picture"]);
    assert!(listed(asked, &[]).len() == 3 && !is_stored(b"pppp") && is_stored(b"ada"));
    eventually("the TTL to end", || (!is_stored(b"secret")).then_some(()));
    assert!(run(asked, &["conflicts", "{a}session"]).contains("no longer known"));
    run(asked, &["conflicts", "--clear"]);
    assert_eq!(run(asked, &["conflicts"]), "No conflicts are recorded.\n");

    // The file is advisory, and a member that is off makes the list partial.
    fleet.nodes[2].end();
    let partial = command(&fleet.nodes[1], &["conflicts"]);
    assert!(
        partial.status.code() == Some(5) && partial.stderr.contains("n2: "),
        "{}",
        partial.stderr
    );
    std::fs::write(&file, "damaged").unwrap();
    fleet.nodes[2].start_again(&[]);
    let output = fleet.nodes[2].output();
    assert!(output.contains("conflicts are lost, but no data") && !output.contains("salvage"));
}

/// A node that was left out hands over its late writes, and then gets new replicas.
#[test]
fn a_writer_keeps_its_name_when_its_replica_is_replaced() {
    let setup = Setup { is_partitioned: true, is_strong: true };
    // A new replica then writes its roster entry before it has fetched the old one.
    let picture = "p".repeat(3_000_000);
    let lost: [&[&str]; 2] = [&["SET", "{a}kept", &picture], &["SET", "{a}colour", "red"]];
    let fleet = conflict(setup, &lost, &[&["SET", "{a}colour", "blue"]]);
    let node = &fleet.nodes[0];
    let copies = eventually("three copies", || {
        fleet.await_rest();
        let all = command(node, &["get", "--all", "{a}kept"]);
        (all.status.success() && all.stdout.lines().count() == 3).then_some(all.stdout)
    });
    assert!(copies.lines().all(|it| it.ends_with(" at n2")), "{copies}");
    assert!(run(node, &["conflicts"]).contains(" at n2\n"));
}

/// The delete and the equal values arrive in separate pushes.
#[test]
fn a_script_that_runs_at_two_linked_nodes_lists_only_its_difference() {
    let fleet = Setup { is_partitioned: false, is_strong: false }.start(2, &["--allow-faults"]);
    let [first, second] = &fleet.nodes[..] else { unreachable!() };
    run(first, &["link", "set", "n0", "n1", "--latency", "1s"]);
    let mut clients = [first.client(), second.client()];
    (0..20).for_each(|_| drop(clients[1].ask(&["SET", "busy", "1"])));
    for (client, last) in clients.iter_mut().zip(["edited", "v"]) {
        client.ask(&["HSET", "user", "a", "1"]);
        client.ask(&["DEL", "user"]);
        // Longer than writes wait to share a push.
        std::thread::sleep(std::time::Duration::from_millis(50));
        client.ask(&["HSET", "user", "a", "1", "b", "2", "last", last]);
    }
    run(first, &["status", "--wait-converged", "60s"]);
    let lost = Vec::from_iter(listed(first, &[]).iter().map(|it| it["loser"]["field"].clone()));
    assert!(lost.iter().all(|it| it == "last"), "{lost:?}");
}

/// Both cells stay in the first three keys. Only another type hides a value at once.
#[test]
fn hidden_large_and_expiring_values() {
    let picture = "p".repeat(1_500_000);
    let lost: [&[&str]; 9] = [
        &["SET", "equal", "v"],
        &["INCRBY", "total", "7"],
        &["SET", "type", "text"],
        &["SADD", "ttl", "l"],
        &["SET", "number", "1"],
        &["HSET", "session", "f", "secret"],
        &["SET", "a", &picture],
        &["SET", "b", &picture],
        &["SET", "c", &picture],
    ];
    let won: [&[&str]; 8] = [
        &["SET", "equal", "v"],
        &["SET", "total", "0"],
        &["HSET", "type", "f", "v"],
        &["SADD", "ttl", "o"],
        &["EXPIRE", "ttl", "9000"],
        &["INCR", "number"],
        &["HSET", "session", "f", "secret too"],
        &["MSET", "a", "1", "b", "1", "c", "1"],
    ];
    let fleet = conflict(Setup { is_partitioned: false, is_strong: false }, &lost, &won);
    let node = &fleet.nodes[0];
    run(node, &["status", "--wait-converged", "60s"]);
    let summary = |it: &Value| {
        [&it["key"], &it["winner"]["change"], &it["loser"]["change"]]
            .map(|it| it.as_str().unwrap())
            .join(" ")
    };
    let mut found = Vec::from_iter(listed(node, &[]).iter().map(summary));
    found.sort();
    assert_eq!(
        found,
        [
            "a set set",
            "b set set",
            "c set set",
            "session hset hset",
            "total set incrby",
            "type hset set"
        ]
    );
    assert!(run(node, &["conflicts", "session"]).contains("secret"));
    let total = run(node, &["conflicts", "total"]);
    assert!(total.contains(r#"a total of "7""#) && total.contains("do not add it"), "{total}");
    node.ask(&["PEXPIRE", "session", "1"]);
    eventually("the values to go", || {
        (!run(node, &["conflicts"]).contains("secret")).then_some(())
    });
    let clear = |body| response(node, "POST /conflicts/clear", "X-Quorumor: 1\r\n", body).0;
    assert_eq!([r#"{"database":3}"#, r#"{"key":"a","database":16}"#].map(clear), [400; 2]);
}
