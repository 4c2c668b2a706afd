//! `quorumor watch` and `quorumor keys`, as scripts use them.

use serde_json::{Value, json};

use crate::common::fleet::{
    Fleet, await_highest_level, await_voters, command, load, pipeline, run, switch,
};
use crate::common::watch::Watch;
use crate::common::{NodeProcess, eventually};
use crate::keys::assert_ends;

fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
fn keys_and_a_watch_show_the_same_values_of_every_type() {
    let node = NodeProcess::start("ada", &[]);
    load(&node, 0..2_500);
    switch(&node, &["strong"]);
    await_highest_level(&node);
    let writes = "SET t*a 1,HSET t*b f v,RPUSH t*c y x,SADD t*d y x,ZADD t*e 2.5 x -inf y,XADD t*f * f v,\
                  SET tx 1,SELECT 3,SET t*other 3";
    pipeline(&node, writes.split(',').map(str::to_owned));
    let expected = json!([
        ["t*a", "string", "1"],
        ["t*b", "hash", [["f", "v"]]],
        ["t*c", "list", ["y", "x"]],
        ["t*d", "set", ["x", "y"]],
        ["t*e", "zset", [["y", "-inf"], ["x", "2.5"]]],
        ["t*f", "stream", null],
    ]);
    for (database, expected) in [("0", expected), ("3", json!([["t*other", "string", "3"]]))] {
        let listed = run(&node, &["keys", "t*", "--values", "--json", "--database", database]);
        let watch = Watch::start(&node, &["t*", "--initial", "--database", database]);
        for text in [listed, watch.read_until("out", "current", 1)] {
            let entries = lines(&text).into_iter().filter(|it| it["key"].is_string());
            let mut entries =
                Vec::from_iter(entries.map(|it| json!([it["key"], it["type"], it["value"]])));
            entries.sort_by_key(Value::to_string);
            assert_eq!(json!(entries), expected);
        }
    }
    let text = run(&node, &["keys", "key:"]);
    let mut numbers = Vec::from_iter(text.lines().map(|key| key[4..].parse::<usize>().unwrap()));
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..2_500));
    node.ask(&["SET", "odd\n\u{1b}[2J", "a\nb"]);
    let odd = run(&node, &["keys", "odd", "--values"]);
    assert!(odd.ends_with("b\n") && !odd.trim_end().contains(char::is_control), "{odd:?}");
    assert_eq!(run(&node, &["keys", "none"]), "");
    assert_ends(command(&node, &["keys", "*"]), 0, "not a pattern");
}

#[test]
fn once_waits_for_a_key() {
    let node = NodeProcess::start("ada", &[]);
    let once = |more: &[&str]| command(&node, &[&["watch", "ready", "--once"], more].concat());
    assert_ends(once(&["--initial", "--timeout=1s"]), 5, "within 1s");
    let watches = [&["ready", "--once"][..], &["ready", "--once", "--initial"]];
    let watches = watches.map(|arguments| Watch::start(&node, arguments));
    node.ask(&["MSET", "ready", "yes", "ready2", "no"]);
    for mut watch in watches {
        assert!(eventually("the exit", || watch.0.try_wait().unwrap()).success());
        assert_eq!(lines(&watch.read_until("out", "ready", 1)).len(), 1);
    }
    node.ask(&["DEL", "ready2"]);
    assert_ends(once(&["--initial", "--timeout=50s"]), 0, "set ready = yes");
    assert_ends(once(&["--timeout=1s"]), 5, "--initial");
}

#[test]
#[cfg(unix)]
fn a_watch_ends_with_its_reader() {
    use std::io::{BufRead, BufReader};
    use std::process::Stdio;
    let node = NodeProcess::start("ada", &[]);
    let mut watch = crate::common::quorumor();
    watch.args(["watch", "k", &format!("--http={}", node.http)]);
    let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let first_line =
        |pipe: &mut dyn std::io::Read| BufReader::new(pipe).lines().next().unwrap().unwrap();
    let heading = first_line(watch.stderr.as_mut().unwrap());
    node.ask(&["SET", "k", "v"]);
    assert!(first_line(&mut watch.stdout.take().unwrap()).ends_with("set k = v"));
    eventually("the exit", || watch.try_wait().unwrap());
    assert!(watch.wait().unwrap().success());
    assert!(heading.contains("database 0"), "{heading}");
}

#[test]
fn a_watch_says_when_the_quorum_is_lost() {
    let mut fleet = Fleet::start(3, &["--consistency=strong"]);
    await_voters(&fleet.nodes[0], 3);
    let watch = Watch::start(&fleet.nodes[0], &[]);
    fleet.nodes[1..].iter_mut().for_each(NodeProcess::end);
    let gap = watch.read_until("out", r#""gap""#, 1);
    assert!(gap.contains("1 of 3 voters is reachable"), "{gap}");
    fleet.nodes[1].start_again(&[]);
    watch.read_until("out", r#""resumed""#, 1);
}

#[test]
fn a_copy_is_not_replaced_from_a_node_that_restarts_empty() {
    let mut fleet = Fleet::start(2, &[]);
    eventually("a write at both", || {
        command(&fleet.nodes[0], &["set", "k", "v", "--wait"]).stdout.find("2 of 2")
    });
    fleet.nodes.iter_mut().for_each(NodeProcess::end);
    std::fs::remove_dir_all(fleet.nodes[1].folder().join("quorumor-data")).unwrap();
    let waiting = Watch::start(&fleet.nodes[1], &["k", "--initial", "--once", "--timeout=5m"]);
    fleet.nodes[1].start_again(&[]);
    eventually("its wait", || fleet.nodes[1].status().to_string().find("first-peer"));
    let watch = Watch::start(&fleet.nodes[1], &["--initial"]);
    assert_eq!(lines(&watch.read_until("out", "event", 1))[0]["event"], "gap");
    fleet.nodes[0].start_again(&[]);
    let text = watch.read_until("out", "current", 1);
    assert!(text.split("current").next().unwrap().contains(r#""value":"v""#), "{text}");
    waiting.read_until("out", r#""value":"v""#, 1);
}

#[test]
fn a_watch_beyond_the_limit_is_refused_until_another_ends() {
    let node = NodeProcess::start("ada", &[]);
    let mut others = node.client();
    for id in 0..1_024_u16 {
        let channel = [
            &b"__quorumor_follow__:\x92\xcd"[..],
            &id.to_be_bytes(),
            b"\x93\x00\xc4\x01k\xa7Changes",
        ]
        .concat();
        others.send(&redis::cmd("SSUBSCRIBE").arg(channel).get_packed_command());
    }
    others.send(b"SSUBSCRIBE last\r\n");
    eventually("all subscriptions", || {
        node.ask(&["PUBSUB", "SHARDNUMSUB", "last"]).text().find("last 1")
    });
    assert_ends(command(&node, &["watch", "k"]), 7, "1024 watches");
    drop(others);
    eventually("the subscriptions to end", || {
        node.ask(&["PUBSUB", "SHARDNUMSUB", "last"]).text().find("last 0")
    });
    assert_ends(command(&node, &["watch", "k", "--once", "--timeout=2s"]), 5, "no change");
    let watches = [(); 2].map(|()| Watch::start(&node, &["k"]));
    node.ask(&["SET", "k", "v"]);
    for watch in watches {
        watch.read_until("out", r#""value":"v""#, 1);
    }
}
