//! A stop or a rolling restart loses nothing, or says what it loses.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::common::eventually;
use crate::common::fleet::{Fleet, assert_loaded, load};
use crate::common::needs::tool;
use crate::common::servers::Process;
use crate::common::{Launch, NodeProcess, PATIENCE, PROGRAM, free_port, remove_settings};
use crate::harness::Setup;

const LAYOUTS: [&[&str]; 2] = [&[], &["--shards=2", "--replicas=2"]];

/// Stands in for systemd.
struct ServiceManager {
    socket: UnixDatagram,
    name: String,
    _folder: tempfile::TempDir,
}

impl ServiceManager {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let name = folder.path().join("notify").display().to_string();
        Self { socket: UnixDatagram::bind(&name).unwrap(), name, _folder: folder }
    }

    /// Starts `size` nodes, and waits until each has notified.
    fn start(&self, size: usize, flags: &[&str]) -> Fleet {
        let fleet = Fleet::launch(PROGRAM.as_ref(), size, flags, &[("NOTIFY_SOCKET", &self.name)]);
        (0..size).for_each(|_| self.await_notification());
        fleet
    }

    fn start_in_memory(&self, setup: Setup) -> Fleet {
        let flags = setup.flags(3);
        let flags = Vec::from_iter(flags.iter().map(String::as_str).chain(["--durability=none"]));
        let fleet = self.start(3, &flags);
        setup.await_rest(&fleet);
        fleet
    }

    fn await_notification(&self) {
        self.socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut message = [0; 64];
        let length = self.socket.recv(&mut message).expect("a notification");
        assert_eq!(&message[..length], b"READY=1\n");
    }
}

fn warns(node: &NodeProcess, words: &str) -> bool {
    node.output().lines().any(|line| line.contains("WARN") && line.contains(words))
}

everywhere!(nodes_without_a_disk_restart_in_turn);

fn nodes_without_a_disk_restart_in_turn(setup: Setup) {
    let manager = ServiceManager::new();
    let mut fleet = manager.start_in_memory(setup);
    load(&fleet.nodes[0], 0..1_000);
    for node in &mut fleet.nodes {
        node.end();
        node.start_again(&[]);
        manager.await_notification();
        assert_eq!(node.status()["keys"], 1_000, "at {}", node.name());
    }
    fleet.await_ready();
    assert_loaded(&fleet.nodes[0], 0..1_000);
    assert!(!fleet.nodes.iter().any(|it| warns(it, "last copy") || warns(it, "quorum is missing")));
}

#[test]
fn a_node_that_can_get_no_vote_notifies_and_warns() {
    std::thread::scope(|scope| {
        for is_partitioned in [false, true] {
            scope.spawn(move || {
                let manager = ServiceManager::new();
                let mut fleet = manager.start_in_memory(Setup { is_partitioned, is_strong: true });
                fleet.nodes[1..].iter_mut().for_each(NodeProcess::kill);
                fleet.nodes[1].start_again(&[]);
                manager.await_notification();
                eventually("the warning", || {
                    warns(&fleet.nodes[1], "a quorum is missing").then_some(())
                });

                fleet.nodes.iter_mut().for_each(NodeProcess::kill);
                fleet.nodes[0].start_again(&[]);
                manager.await_notification();
                eventually("the warning", || {
                    warns(&fleet.nodes[0], "the cluster waits for more nodes").then_some(())
                });
            });
        }
    });
}

#[test]
fn the_service_manager_may_have_an_abstract_socket() {
    let name = format!("quorumor-test-{}-{}", std::process::id(), free_port());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    ServiceManager { socket, name: format!("@{name}"), ..ServiceManager::new() }.start(1, &[]);
}

#[test]
fn only_the_node_that_stops_with_the_last_copy_warns() {
    for layout in LAYOUTS {
        let mut fleet = Fleet::start(2, &[&["--durability=none"], layout].concat());
        fleet.await_ready();
        load(&fleet.nodes[0], 0..100);
        fleet.nodes.iter_mut().for_each(NodeProcess::end);
        assert!(!warns(&fleet.nodes[0], "last copy"));
        assert!(warns(&fleet.nodes[1], "the last copy of 100 keys"));
    }
}

#[test]
fn without_eager_push_a_stop_waits_for_a_slow_link() {
    let folder = tempfile::tempdir().unwrap();
    let slow = folder.path().join("slow.toml");
    let link = "bandwidth = \"1 Mbit/s\"\nqueue = \"10s\"";
    fs::write(&slow, format!("description = \"slow\"\n[default]\n{link}\n")).unwrap();
    let flags = ["--eager=off", "--interval=1h", "--profile", slow.to_str().unwrap()];
    for (layout, strategy) in LAYOUTS.into_iter().zip(["--strategy=push-pull", "--strategy=pull"]) {
        let mut fleet = Fleet::start(2, &[&flags, layout, &[strategy]].concat());
        fleet.await_ready();
        load(&fleet.nodes[0], 0..10_000);
        fleet.nodes[0].end();
        assert_eq!(fleet.nodes[1].status()["keys"], 10_000);
        assert!(!warns(&fleet.nodes[0], "may lack"));
    }
}

#[test]
fn a_stop_warns_of_writes_that_no_peer_takes() {
    for layout in LAYOUTS {
        let mut fleet = Fleet::start(2, &[&["--eager=off", "--interval=1h"], layout].concat());
        fleet.await_ready();
        // Frozen first, or the first round of a new link could still bring the writes.
        fleet.nodes[1].signal(Signal::STOP);
        load(&fleet.nodes[0], 0..100);
        fleet.nodes[0].end();
        assert!(warns(&fleet.nodes[0], "the peers may lack up to"));
    }
}

/// The kernel gives process 1 only the signals that it handles.
#[test]
fn ctrl_c_ends_the_prompt_for_a_code_in_a_container() {
    let (folder, mut unshare) = (tempfile::tempdir().unwrap(), tool("unshare"));
    remove_settings(&mut unshare);
    unshare
        .args(["--pid", "--fork", "--kill-child", PROGRAM, "node", "--join"])
        .current_dir(&folder);
    let mut container =
        Process(unshare.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    let mut said = BufReader::new(container.0.stderr.take().unwrap()).lines();
    let prompt = said.next().unwrap().unwrap();
    assert!(prompt.starts_with("Enter the code"), "{prompt}");
    let node =
        fs::read_to_string(format!("/proc/{0}/task/{0}/children", container.0.id())).unwrap();
    kill_process(Pid::from_raw(node.trim().parse().unwrap()).unwrap(), Signal::INT).unwrap();
    assert_eq!(eventually("the end", || container.0.try_wait().unwrap()).code(), Some(1));
}

#[test]
fn a_member_at_a_terminal_is_not_asked_for_a_code_again() {
    let listen = format!("--listen=127.0.0.1:{}", free_port());
    let arguments = [&listen, "--resp=0", "--http=0", "--create"].map(str::to_owned).into();
    let first = NodeProcess::launch(Launch { name: "ada".into(), arguments, ..Launch::default() });
    let code = eventually("a code", || {
        Some(first.output().split_once("enter the code ")?.1.split_once('\n')?.0.to_owned())
    });
    let mut member = NodeProcess::start_with("bob", &[first.listen], &["--join", &code]);
    member.end();
    let mut script = tool("script");
    remove_settings(&mut script);
    script.args(["-qfec", r#"exec setpriv --pdeathsig KILL "$PROGRAM" node --join --listen 127.0.0.1:0 --resp 0 --http 0"#, "said"]);
    script.env("PROGRAM", PROGRAM).env("SHELL", "/bin/sh").current_dir(member.folder());
    let _terminal = Process(script.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap());
    eventually("the banner", || {
        fs::read_to_string(member.folder().join("said")).ok().filter(|it| it.contains("dashboard"))
    });
}
