//! Lua scripts: a loaded script is known at every node, every replica meters a script alike, and only strong mode
//! lets one write after a read.

#[cfg(unix)]
use rustix::process::Signal;

use crate::common::{Client, NodeProcess, Reply, eventually};
use crate::harness::Setup;

everywhere!(
    #[ignore = "slow, so tests/full runs it"]
    a_loaded_script_is_known_at_every_node,
    a_flush_reaches_every_node,
    a_script_is_metered,
    a_script_that_checks_and_then_sets_needs_strong_mode
);

fn load(node: &NodeProcess, source: &str) -> String {
    node.ask(&["SCRIPT", "LOAD", source]).text()
}

fn exists(node: &NodeProcess, sha: &str) -> bool {
    node.ask(&["SCRIPT", "EXISTS", sha]) == Reply::List(vec![Reply::Integer(1)])
}

/// Sends inline commands in one write, and returns the replies as text.
fn pipeline(client: &mut Client, lines: &[&str]) -> Vec<String> {
    client.send((lines.join("\r\n") + "\r\n").as_bytes());
    lines.iter().map(|_| client.reply().unwrap().text()).collect()
}

fn a_loaded_script_is_known_at_every_node(setup: Setup) {
    let mut fleet = setup.start(4, &[]);
    let get = load(&fleet.nodes[0], "return redis.call('get', KEYS[1])");
    for node in &fleet.nodes {
        assert_eq!(node.ask(&["EVALSHA", &get, "1", "k"]), Reply::Nothing);
    }
    fleet.nodes[1].end();
    let [one, two] = ["return 1", "return 2"].map(|source| load(&fleet.nodes[0], source));
    // The scripts outlive the node that loaded them.
    fleet.nodes[0].end();
    fleet.nodes[0].start_again(&[]);
    fleet.nodes[1].start_again(&[]);
    fleet.add();
    setup.await_rest(&fleet);
    assert!(exists(&fleet.nodes[0], &one.to_uppercase()));
    let (read, unknown) = (format!("EVALSHA {get} 1 k"), format!("EVALSHA {} 0", "0".repeat(40)));
    let (call, both) = (format!("EVALSHA {one} 0"), format!("SCRIPT EXISTS x {two} {one}"));
    for node in [&fleet.nodes[1], &fleet.nodes[4]] {
        let lines = ["SET k a", &read, &unknown, "SET k b", "MULTI", &call, "EXEC", &both, &read];
        let noscript = "NOSCRIPT No matching script. Please use EVAL.";
        let expected = ["OK", "a", noscript, "OK", "OK", "QUEUED", "1", "0 1 1", "b"];
        assert_eq!(pipeline(&mut node.client(), &lines), expected);
    }
}

fn a_flush_reaches_every_node(setup: Setup) {
    let fleet = setup.start(3, &[]);
    let sha = load(&fleet.nodes[0], "return 1");
    assert_eq!(fleet.nodes[1].ask(&["SCRIPT", "FLUSH"]).text(), "OK");
    assert!(fleet.nodes.iter().all(|node| !exists(node, &sha)));
    let (again, ask) = ("SCRIPT LOAD \"return 1\"", format!("SCRIPT EXISTS {sha}"));
    let lines = [again, "SCRIPT FLUSH", &ask, "MULTI", "SCRIPT FLUSH", again, "EXEC"];
    let replies = pipeline(&mut fleet.nodes[2].client(), &lines);
    assert_eq!((&replies[2][..], &replies[6]), ("0", &format!("OK {sha}")));
    assert!(fleet.nodes.iter().all(|node| exists(node, &sha)));
}

/// The jobs differ only in bytes that Lua does not hash. The unit tests have the full sizes, and more cases.
fn a_script_is_metered(setup: Setup) {
    let fleet = setup.start(3, &["--conditional-writes=local"]);
    let job = |id| format!(r#"{{"id":"{id:05}","data":"{}"}}"#, "x".repeat(490));
    let jobs: Vec<_> = (0..2_000).map(job).collect();
    for some in jobs.chunks(200) {
        let add = ["SADD", "{q}jobs"].into_iter().chain(some.iter().map(String::as_str));
        let add: Vec<_> = add.collect();
        eventually("the jobs to be stored", || {
            matches!(fleet.nodes[0].ask(&add), Reply::Integer(_)).then_some(())
        });
    }
    let sum = "local sum = 0 for _, job in ipairs(redis.call('smembers', KEYS[1])) do \
               sum = sum + cjson.decode(job).id end redis.call('set', KEYS[2], sum)";
    // A debug build may take longer than a client waits.
    fleet.nodes[0].ask(&["EVAL", sum, "2", "{q}jobs", "{q}sum"]);
    for node in &fleet.nodes {
        let mut client = node.client();
        client.ask(&["READONLY"]);
        eventually("the sum", || {
            (client.ask(&["GET", "{q}sum"]).text() == "1999000").then_some(())
        });
        for command in ["EVAL", "EVAL_RO"] {
            let problem = [command, "return select(2, pcall(cjson.decode, '{'))", "1", "k"];
            eventually("our own error text", || {
                node.ask(&problem).text().ends_with("the text is not valid JSON").then_some(())
            });
        }
    }
}

/// With `--shards`, one of the four nodes forwards the script.
fn a_script_that_checks_and_then_sets_needs_strong_mode(setup: Setup) {
    const LOCK: &str = "redis.call('incr', KEYS[2]) if redis.call('exists', KEYS[1]) == 1 then return 0 end \
                        redis.pcall('set', KEYS[1], 'me') return 1";
    let fleet = setup.start(4, &[]);
    let lock = format!("EVAL \"{LOCK}\" 2 {{a}}lock {{a}}tries");
    for node in &fleet.nodes {
        let lines =
            ["DEL {a}lock {a}tries", &lock, "MULTI", &lock, "EXEC", "MGET {a}lock {a}tries"];
        let replies = pipeline(&mut node.client(), &lines);
        if setup.is_strong {
            assert_eq!(replies[1..], ["1", "OK", "QUEUED", "0", "me 2"]);
        } else {
            let refusal = "NEEDSSTRONG 'SET' after 'EXISTS' in a script";
            assert!(replies[1].starts_with(refusal) && replies[4] == replies[1], "{replies:?}");
            assert_eq!(replies[5], "nil nil");
        }
    }
    if !setup.is_strong {
        for node in &fleet.nodes {
            let lock = lock.replace("{a}", &format!("{{a}}{}", node.name()));
            let lines = ["CONFIG SET conditional-writes local", &lock];
            assert_eq!(pipeline(&mut node.client(), &lines), ["OK", "1"]);
        }
    }
}

#[test]
#[cfg(unix)]
fn a_frozen_node_holds_up_no_client_and_brings_no_flushed_script_back() {
    let fleet = Setup { is_partitioned: false, is_strong: false }.start(3, &[]);
    let [first, _, frozen] = &fleet.nodes[..] else { unreachable!() };

    let old = load(first, "return 1");
    frozen.signal(Signal::STOP);
    assert!(!exists(first, &"0".repeat(40)));
    eventually("the link to end", || {
        let info = first.ask(&["INFO", "replication"]).text();
        info.contains("connected_slaves:1").then_some(())
    });
    first.ask(&["SCRIPT", "FLUSH"]);
    let new = load(first, "return 2");
    frozen.signal(Signal::CONT);
    eventually("the new script to be found", || {
        assert!(!exists(first, &old));
        exists(frozen, &new).then_some(())
    });
    assert!(fleet.nodes.iter().all(|node| !exists(node, &old)));
}
