//! Everyday operation on real processes with default flags: rolling restarts gated on `/ready`, flag
//! changes, replacements and recovery.

mod absence;
pub(crate) mod attach;
mod clients;
mod lan;
mod weeks;

use std::fs;
use std::process::Command;

use crate::common::{Launch, NodeProcess, Reply, eventually, finish, free_port, quorumor, succeed};

/// Three nodes on fixed ports. As in the README, the first is told of no peer.
struct Fleet {
    nodes: Vec<NodeProcess>,
    keys: usize,
}

impl Fleet {
    fn start(always: &[&str], first: &[&str]) -> Self {
        let ports = [free_port(), free_port(), free_port()];
        let nodes = ports.iter().map(|port| {
            let mut arguments = vec![format!("--listen=127.0.0.1:{port}")];
            arguments.extend((*port != ports[0]).then(|| format!("--peer=127.0.0.1:{}", ports[0])));
            let more = ["--resp=127.0.0.1:0", "--http=127.0.0.1:0"].iter().chain(always);
            arguments.extend(more.map(|it| (*it).to_owned()));
            // One name for all, as on one machine without `--name`.
            let mut node = NodeProcess::prepare(Launch {
                name: "host".into(),
                arguments,
                ..Launch::default()
            });
            node.start_again(first);
            node
        });
        let fleet = Self { nodes: nodes.collect(), keys: 0 };
        fleet.nodes.iter().for_each(NodeProcess::await_ready);
        fleet
    }

    fn roll(&mut self, flags: &[&str], stop: fn(&mut NodeProcess)) {
        for node in &mut self.nodes {
            stop(node);
            node.start_again(flags);
            node.await_ready();
        }
    }

    /// The cluster settles in `mode` with three members, takes writes everywhere and has all keys.
    fn check(&mut self, mode: &str) {
        for node in &self.nodes {
            eventually(&format!("{mode} mode with three members"), || {
                let status = node.status();
                let serves = status["consistency"] == mode && status["strong"]["posture"] != "held";
                let has_two = |list: &str| status[list].as_array().is_some_and(|it| it.len() == 2);
                (serves && has_two("liveness") && has_two("peers")).then_some(())
            });
            node.await_ready();
            load(node, self.keys..self.keys + 500);
            self.keys += 500;
        }
        for node in &self.nodes {
            eventually("all keys", || {
                (node.ask(&["DBSIZE"]) == Reply::Integer(self.keys as i64)).then_some(())
            });
        }
    }
}

fn on_free_ports(name: &str) -> Launch {
    Launch::on_loopback(name, &[], &[])
}

fn load(node: &NodeProcess, keys: std::ops::Range<usize>) {
    let mut client = node.client();
    let requests: String =
        keys.clone().map(|key| format!("SET key:{key} {key:0100}\r\n")).collect();
    client.send(requests.as_bytes());
    keys.for_each(|_| assert_eq!(client.reply().expect("a reply"), Reply::Simple("OK".into())));
}

fn wipe(node: &mut NodeProcess) {
    node.kill();
    fs::remove_dir_all(node.folder().join("quorumor-data")).expect("the node has a directory");
}

fn run(node: &NodeProcess, command: &[&str]) -> String {
    succeed(quorumor().args(command).arg(format!("--http={}", node.http)))
}

/// In-memory nodes keep their data through rolling restarts, killed or stopped, in both modes.
#[test]
fn rolling_restarts_in_memory_keep_everything() {
    let mut fleet = Fleet::start(&["--durability=none"], &[]);
    fleet.check("eventual");
    fleet.roll(&["--consistency=strong"], NodeProcess::end);
    fleet.check("strong");
    fleet.roll(&["--consistency=eventual"], NodeProcess::kill);
    fleet.check("eventual");
}

/// Each operator action, in a seeded order, loses nothing and leaves a working cluster.
#[test]
fn operator_actions_lose_nothing() {
    let mut fleet = Fleet::start(&[], &["--consistency=strong"]);
    let mut mode = "strong";
    let mut rng = fastrand::Rng::with_seed(1);
    let mut actions = [
        "toggle", "toggle", "restart", "replace", "recover", "visit", "shutdown", "absence",
        "reuse", "copy", "compare",
    ];
    rng.shuffle(&mut actions);
    fleet.check(mode);
    for action in actions {
        eprintln!("{action} in {mode} mode");
        match action {
            "toggle" => {
                mode = if mode == "strong" { "eventual" } else { "strong" };
                fleet.roll(&["--consistency", mode], NodeProcess::end);
            }
            "restart" => fleet.roll(&[], NodeProcess::kill),
            "visit" => {
                let peer = [fleet.nodes[rng.usize(..3)].listen];
                let mut visitors = ["ada", "bob"].map(|name| NodeProcess::start(name, &peer));
                visitors.iter().for_each(NodeProcess::await_ready);
                visitors.iter_mut().for_each(NodeProcess::interrupt);
                eventually("both to be retired", || {
                    let http = format!("--http={}", fleet.nodes[0].http);
                    let retire = finish(quorumor().args(["retire", "ada", "bob", &http]));
                    retire.status.success().then_some(())
                });
            }
            "shutdown" => {
                let mut order: Vec<_> = fleet.nodes.iter_mut().collect();
                order.iter_mut().for_each(|node| node.interrupt());
                rng.shuffle(&mut order);
                order.iter_mut().for_each(|node| node.start_again(&[]));
            }
            "absence" => {
                mode = if mode == "strong" { "eventual" } else { "strong" };
                let (present, absent) = fleet.nodes.split_at_mut(2);
                absent[0].interrupt();
                present.iter_mut().for_each(NodeProcess::interrupt);
                present.iter_mut().for_each(|node| node.start_again(&["--consistency", mode]));
                eventually("the switch", || {
                    let strong = &present[0].status()["strong"];
                    (strong["mode"] == mode && strong["posture"] != "held").then_some(())
                });
                absent[0].start_again(&["--consistency", mode]);
            }
            "reuse" => {
                let mut reused = NodeProcess::prepare(on_free_ports("reused"));
                reused.start_again(&["--cluster=test"]);
                assert_eq!(reused.ask(&["SET", "foreign", "1"]), Reply::Simple("OK".into()));
                reused.interrupt();
                reused.start_again(&[&format!("--peer={}", fleet.nodes[0].listen)]);
                eventually("the refusal", || reused.output().contains("--merge").then_some(()));
            }
            "copy" => {
                let (original, mut copy) =
                    (&fleet.nodes[2], NodeProcess::prepare(on_free_ports("copy")));
                let data = original.folder().join("quorumor-data");
                original.while_paused(|| {
                    succeed(Command::new("cp").arg("-r").arg(data).arg(copy.folder()))
                });
                // Of two nodes that started within a second, either may stay.
                eventually("a clear age", || {
                    (original.status()["uptime_seconds"].as_f64()? > 3.0).then_some(())
                });
                let (status, said) = copy.start_in_vain();
                assert_eq!(status.code(), Some(7), "{said}");
            }
            "compare" => {
                let attach = ["compare", "--attach", &fleet.nodes[1].http.to_string()];
                let short = ["--consistency=eventual,strong", "--writes=20", "--runs=1"];
                succeed(quorumor().args(attach).args(short));
            }
            "replace" => {
                let node = &mut fleet.nodes[rng.usize(..3)];
                wipe(node);
                node.start_again(&[]);
                node.await_ready();
            }
            _ => {
                let (survivor, lost) = fleet.nodes.split_first_mut().unwrap();
                lost.iter_mut().for_each(NodeProcess::end);
                eventually("isolation", || {
                    survivor.status()["peers"].as_array()?.is_empty().then_some(())
                });
                run(survivor, &["recover"]);
                for node in lost {
                    node.start_again(&[]);
                    eventually("advice on rejoining", || {
                        node.output().contains("rejoin").then_some(())
                    });
                    assert_eq!(node.status()["keys"], fleet.keys);
                    wipe(node);
                    node.start_again(&[]);
                    node.await_ready();
                }
            }
        }
        fleet.check(mode);
    }
}

/// The log, `status` and `doctor` say what a switch by flag waits for, and then that the flag is ignored.
#[test]
fn a_pending_switch_is_reported() {
    let mut fleet = Fleet::start(&[], &["--consistency=strong"]);
    fleet.check("strong");
    fleet.roll(&["--consistency=eventual"], NodeProcess::end);
    fleet.check("eventual");
    let node = &mut fleet.nodes[1];
    node.end();
    node.start_again(&["--consistency=strong"]);
    let says = |text: &str| {
        eventually(text, || node.output().contains(text).then_some(()));
        let doctor = finish(
            quorumor()
                .args(["doctor", "--discovery=off"])
                .arg(format!("--http={}", node.http))
                .current_dir(node.folder()),
        );
        for said in [run(node, &["status"]), doctor.stdout] {
            assert!(said.contains(text), "{said}");
        }
    };
    says("1 of 3 members restarted with `--consistency strong`, and a switch takes 2");
    assert_eq!(node.status()["consistency"], "eventual");
    run(node, &["mode", "eventual"]);
    says("runs with `--consistency strong`, but the cluster is in eventual mode");
}

/// SIGTERM on the only full copy waits until the transfer to an empty node is complete, although each
/// chunk takes seconds and the last ones arrive long after the sender has queued them.
#[test]
fn the_last_copy_is_handed_over() {
    let folder = tempfile::tempdir().unwrap();
    let slow = folder.path().join("slow.toml");
    // The queue holds the whole transfer, so that its duration does not depend on packet loss.
    let link = "bandwidth = \"1 Mbit/s\"\nqueue = \"10s\"";
    fs::write(&slow, format!("description = \"slow\"\n[default]\n{link}\n")).unwrap();
    let flags = ["--durability=none", "--profile", slow.to_str().unwrap()];
    let mut full = NodeProcess::start_with("full", &[], &flags);
    load(&full, 0..6_000);
    let empty = NodeProcess::start_with("empty", &[full.listen], &flags[..1]);
    eventually("a link", || full.status()["peers"].get(0).map(drop));
    full.end();
    assert_eq!(empty.ask(&["DBSIZE"]), Reply::Integer(6_000));
}

/// No node is ready when two of three voters were salvaged, although all links are up.
#[test]
fn salvaged_voters_are_not_a_quorum() {
    let mut fleet = Fleet::start(&[], &["--consistency=strong"]);
    fleet.check("strong");
    fleet.nodes[1..].iter_mut().for_each(NodeProcess::end);
    for node in &mut fleet.nodes[1..] {
        for file in fs::read_dir(node.folder().join("quorumor-data")).unwrap() {
            let path = file.unwrap().path();
            let mut bytes = fs::read(&path).unwrap_or_default();
            if let Some(at) = bytes.windows(7).take(1 << 20).position(|it| it == b"key:100") {
                bytes[at] ^= 1;
                fs::write(path, bytes).unwrap();
            }
        }
        node.start_again(&["--salvage"]);
    }
    for node in &fleet.nodes {
        eventually("links", || node.status()["peers"].get(1).map(drop));
        let said = node.get("/ready");
        assert!(said.starts_with("HTTP/1.1 503"), "{said}");
    }
}

/// An empty node whose peer refuses it is not ready, so a rollout with a wrong secret stops there.
#[test]
fn a_refused_empty_node_is_not_ready() {
    let old = NodeProcess::start("old", &[]);
    let secret = old.folder().join("secret");
    succeed(quorumor().arg("keygen").arg(&secret));
    let new =
        NodeProcess::start_with("new", &[old.listen], &["--secret-file", secret.to_str().unwrap()]);
    let said = eventually("the reason", || {
        Some(new.get("/ready")).filter(|it| it.contains("another version or secret"))
    });
    assert!(said.starts_with("HTTP/1.1 503"), "{said}");
}
