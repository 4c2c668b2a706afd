//! The built-in client, and what clients see of refusals and limits, with real processes.

use std::fs::{self, File};

use crate::common::fleet::{Fleet, await_mode, command, run, switch};
use crate::common::watch::Watch;
use crate::common::{Finished, NodeProcess, eventually, finish, quorumor, succeed};
use serde_json::{Value, json};

fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

#[track_caller]
pub(crate) fn assert_ends(done: Finished, code: i32, part: &str) {
    let said = done.stdout + &done.stderr;
    assert!(done.status.code() == Some(code) && said.contains(part), "{}: {said}", done.status);
}

#[test]
fn values_keep_their_bytes_and_failures_have_exit_codes() {
    let node = NodeProcess::start("ada", &[]);
    let (path, http) = (node.folder().join("value"), format!("--http={}", node.http));
    let bytes: Vec<u8> = (0..=255).chain(*b"\r\n").collect();
    fs::write(&path, &bytes).unwrap();
    succeed(quorumor().args(["set", "raw", &http]).stdin(File::open(path).unwrap()));
    assert_eq!(quorumor().args(["get", "raw", &http]).output().unwrap().stdout, bytes);
    for (line, code, part) in [
        ("get raw --json", 0, r#"{"base64":"AAEC"#),
        ("set k \u{9b}2J", 0, "OK"),
        ("get k --json", 0, r"\u009b2J"),
        ("set k", 2, "standard input is empty"),
        ("set --wait 5 v", 2, "put --wait after the value"),
        ("set k --wait 5s", 2, "standard input is empty"),
        ("set k -1 --wait", 0, "OK on 1 of 1: ada "),
        ("set k -1 --wait=0s", 0, "OK on 1 of 1: ada "),
        ("call GET k --database 1", 4, "nil"),
        ("del k k", 0, "deleted 1 key"),
        ("get k", 4, "no such key"),
        ("del raw k", 4, "1 key did not exist"),
        ("call RPUSH list a b", 0, "2\n"),
        ("call LRANGE list 0 -1", 0, "a\nb\n"),
        ("call LRANGE list 0 -1 --json", 0, r#"["a","b"]"#),
        ("get list", 7, "WRONGTYPE"),
        ("call LPOP list", 6, "NEEDSSTRONG"),
        ("call SELECT 1", 2, "--database"),
        ("call NONSENSE", 7, "unknown command"),
        ("get k --resp 1", 2, "not both"),
    ] {
        assert_ends(command(&node, &line.split(' ').collect::<Vec<_>>()), code, part);
    }
    let ping = |flag: String| finish(quorumor().args(["call", "PING", &flag]));
    assert_ends(ping(format!("--resp={}", node.resp)), 0, "PONG");
    assert_ends(ping(format!("--resp={}", node.http)), 3, "--resp");
    assert_ends(ping(format!("--http={}", node.resp)), 3, "--resp");
}

#[test]
fn a_write_without_a_reply_has_an_unknown_outcome() {
    use std::io::{Read, Write};
    for (line, replies, code) in [
        ("call INCR n", 0, 3),
        ("call INCR n", 1, 1),
        ("set k v", 1, 1),
        ("del k", 1, 1),
        ("set k v --wait", 2, 1),
        ("get k", 1, 3),
        ("call GET k", 1, 3),
    ] {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("--resp={}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            for number in 0..=replies {
                assert!(stream.read(&mut [0; 256]).unwrap() > 0);
                stream.write_all(if number < replies { b"+OK\r\n" } else { b"" }).unwrap();
            }
        });
        assert_ends(
            finish(quorumor().args(line.split(' ')).arg(address)),
            code,
            "connection failed",
        );
        server.join().unwrap();
    }
}

#[test]
fn passwords_and_certificates_are_used() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key, password] =
        ["crt", "key", "password"].map(|it| folder.path().join(it).display().to_string());
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    succeed(quorumor().args(["keygen", &password]));
    let flags = [
        ["--tls-cert-file", &certificate],
        ["--tls-key-file", &key],
        ["--tls-ca-cert-file", &certificate],
        ["--requirepass-file", &password],
    ];
    let node = NodeProcess::start_with("ada", &[], flags.as_flattened());
    // Commands would find the file where the node has read it.
    let moved = format!("{password}.moved");
    fs::rename(&password, &moved).unwrap();
    let mut line = vec!["set", "k", "v", "--wait"];
    for (code, missing) in [
        (3, &["--ca-file", &certificate][..]),
        (3, &["--cert-file", &certificate, "--key-file", &key]),
        (7, &["--password-file", &moved]),
    ] {
        assert_ends(command(&node, &line), code, missing[0]);
        line.extend(missing);
    }
    let watch = Watch::start(&node, &line[4..]);
    run(&node, &line);
    watch.read_until("out", r#""value":"v""#, 1);
}

/// Writes 12 keys, and checks that each reaches its `replicas` and that a watch at another node shows it once.
fn assert_followed(fleet: &Fleet, prefix: &str, replicas: usize) {
    let watch = Watch::start(&fleet.nodes[0], &[prefix]);
    run(&fleet.nodes[1], &["set", "unwatched", "v"]);
    let keys: Vec<_> = (10..22).map(|number| format!("{prefix}{number}")).collect();
    for key in &keys {
        let result = parse(&run(&fleet.nodes[1], &["set", key, key, "--wait=50s", "--json"]));
        assert_eq!(result["replicas"].as_array().map(Vec::len), Some(replicas), "{result}");
        assert_eq!(run(&fleet.nodes[2], &["get", key]), *key);
    }
    let text = watch.read_until("out", r#""set""#, keys.len());
    let mut values: Vec<_> = text.lines().map(|line| parse(line)["value"].take()).collect();
    values.sort_by_key(Value::to_string);
    assert_eq!(json!(values), json!(keys), "{text}");
}

#[test]
fn writes_are_followed_in_both_modes_and_an_absent_member_is_named() {
    let mut fleet = Fleet::start(3, &[]);
    for mode in ["eventual", "strong"] {
        let await_members = |fleet: &Fleet| {
            let is_linked =
                |it: &NodeProcess| run(it, &["members", "--json"]).matches("\"up\"").count() == 3;
            eventually("all members", || fleet.nodes.iter().all(is_linked).then_some(()));
            fleet.await_ready();
        };
        await_members(&fleet);
        switch(&fleet.nodes[0], &[mode]);
        fleet.nodes.iter().for_each(|node| await_mode(node, mode));
        assert_followed(&fleet, mode, 3);
        let mut watch = Watch::start(&fleet.nodes[2], &[]);
        fleet.nodes[2].end();
        assert_eq!(watch.0.wait().unwrap().code(), Some(3));
        assert_ends(command(&fleet.nodes[0], &["set", "k", mode, "--wait=50s"]), 5, "n2 is away");
        fleet.nodes[2].start_again(&[]);
        await_members(&fleet);
        assert_ends(command(&fleet.nodes[0], &["set", "k", "v", "--wait=50s"]), 0, "3 of 3");
    }
}

#[test]
fn a_watch_covers_all_shards_and_reports_a_failover() {
    let mut fleet = Fleet::start(3, &["--shards=3", "--replicas=2"]);
    fleet.await_rest();
    for mode in ["strong", "eventual"] {
        switch(&fleet.nodes[0], &[mode]);
        fleet.nodes.iter().for_each(|node| await_mode(node, mode));
        assert_followed(&fleet, mode, 2);
    }
    let watch = Watch::start(&fleet.nodes[0], &[]);
    fleet.nodes[1..].iter_mut().for_each(NodeProcess::end);
    watch.read_until("out", r#""gap""#, 1);
    fleet.nodes[1].start_again(&[]);
    watch.read_until("out", r#""resumed""#, 1);
}

#[test]
fn a_refusal_keeps_its_code_unless_the_pipeline_had_an_effect() {
    let mut fleet = Fleet::start(2, &["--shards=2", "--replicas=1"]);
    fleet.await_rest();
    let (node, mut stopping) = (fleet.nodes.remove(0), fleet.nodes.remove(0));
    let is_remote = |key: &&str| node.ask(&["QUORUMOR.WHY", key]).text().starts_with("ERR");
    let [down, up] = if is_remote(&"a") { ["a", "b"] } else { ["b", "a"] };
    let mut client = node.client();
    std::thread::scope(|scope| {
        let stop = scope.spawn(|| stopping.end());
        while !stop.is_finished() {
            let reply = client.ask(&["SET", down, "1"]).text();
            assert!(!reply.contains("MISCONF"), "{reply}");
        }
    });
    eventually("the shard to be down", || {
        let reply = client.ask(&["GET", down]).text();
        (reply.starts_with("CLUSTERDOWN") && reply.contains("or start n1")).then_some(())
    });
    for (refused, count, last, code) in [
        ("GET", 400, "PING".to_owned(), "CLUSTERDOWN "),
        ("INCR", 1, format!("INCR {down}"), "CLUSTERDOWN "),
        ("INCR", 2000, format!("GET {up}"), "CLUSTERDOWN "),
        ("INCR", 1, "WAIT 0 1".to_owned(), "CLUSTERDOWN "),
        ("INCR", 1, format!("INCR {up}"), "ERR CLUSTERDOWN "),
        ("GET", 2000, format!("INCR {up}"), "ERR CLUSTERDOWN "),
        ("GET", 1, "PUBLISH news 1".to_owned(), "ERR CLUSTERDOWN "),
        ("GET", 1, "PING".to_owned(), "CLUSTERDOWN "),
    ] {
        client.send((format!("{refused} {down}\r\n").repeat(count) + &last + "\r\n").as_bytes());
        let replies: Vec<_> = (0..=count).map(|_| client.reply().unwrap().text()).collect();
        assert!(replies[0].starts_with(code), "{count} {refused}, {last}: {}", replies[0]);
        assert!(replies[1..].iter().all(|it| !it.starts_with("ERR")), "{count} {refused}, {last}");
    }
    // A pipeline that follows at once is a new one, however the last one ended.
    for earlier in ["WAIT 0 1", "XREAD BLOCK 1 STREAMS {UP}s $"].repeat(200) {
        client.ask(&earlier.replace("UP", up).split(' ').collect::<Vec<_>>());
        client.send(format!("INCR {down}\r\nINCR {up}\r\n").as_bytes());
        let [first, _] = [(); 2].map(|()| client.reply().unwrap().text());
        assert!(first.starts_with("ERR CLUSTERDOWN "), "after {earlier}: {first}");
    }
    // With lines of 32 bytes, a read ends exactly between two commands.
    let [first, read, last] = [("INCR", down), ("GET", down), ("INCR", up)]
        .map(|(command, key)| format!("{command:<29}{key}\r\n"));
    client.send((first + &read.repeat(1_100) + &last).as_bytes());
    assert!(client.reply().unwrap().text().starts_with("ERR CLUSTERDOWN "));
}

#[test]
fn a_value_that_reads_as_a_request_for_help_is_refused() {
    for (line, code) in
        [("set k -hello", 2), ("call set k -Very", 2), ("del -hello", 2), ("set -h", 0)]
    {
        assert_eq!(finish(quorumor().args(line.split(' '))).status.code(), Some(code), "{line}");
    }
}

#[test]
#[cfg(unix)]
fn most_open_files_are_for_clients() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    // This process needs as many sockets, and macOS starts it with 256.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.current.map(|it| it.max(1_024)), ..limit })
        .unwrap();
    let through =
        ["/bin/sh", "-c", "ulimit -n 512 && exec \"$0\" \"$@\""].map(str::to_owned).into();
    let mut launch = crate::common::Launch::on_loopback("few", &[], &["--threads=1"]);
    launch.through = through;
    let node = NodeProcess::launch(launch);
    let mut clients = Vec::new();
    for _ in 0..512 - 120 {
        let mut client = node.client();
        assert_eq!(client.ask(&["PING"]).text(), "PONG");
        clients.push(client);
    }
    assert_ends(command(&node, &["get", "k"]), 7, "max number of clients");
    clients.clear();
    eventually("room", || command(&node, &["call", "PING"]).status.success().then_some(()));
}

/// Before 0.4.0, `wifi` had no shared medium. Before 0.8.0, `lan` had no ports.
#[test]
fn a_baseline_with_another_model_of_the_network_is_another_experiment() {
    assert_baseline_differs("wifi", include_str!("../../netconfig/wifi.toml"), "medium");
    assert_baseline_differs("lan", include_str!("../../netconfig/lan.toml"), "port");
}

fn assert_baseline_differs(name: &str, profile: &str, new_key: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    let compare = |more: &str| {
        let line = format!(
            "compare --simulate --consistency eventual --strategies eager+push-pull --nodes 3 \
             --writes 100 --runs 1 --json new.json {more}"
        );
        succeed(quorumor().args(line.split(' ')).current_dir(&folder));
        parse(&fs::read_to_string(folder.path().join("new.json")).expect("a report"))
    };
    let old_profile = profile.replace(&format!("\n{new_key}"), "\n#");
    fs::write(folder.path().join("old.toml"), old_profile).expect("a profile");
    let mut old = compare("--profiles old.toml")["runs"][0].take();
    old["profile"] = json!(name);
    fs::write(folder.path().join("old.json"), json!({ "runs": [old] }).to_string())
        .expect("a baseline");
    let notes = compare(&format!("--profiles {name} --baseline old.json"))["notes"].to_string();
    assert!(notes.contains(&format!("share a {new_key}")), "{notes}");
}
