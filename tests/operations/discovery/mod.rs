//! Peers that find each other on a LAN, as real processes on real (virtual) network cards.
//!
//! Each test builds its own [`Lan`], which needs root and `ip`.

mod attach;
mod cable;
mod clients;
mod dead;
mod detour;
mod directories;
mod empty;
mod explained;
mod first;
mod graphs;
mod guides;
mod invite;
mod mac;
mod measured;
mod mistakes;
mod observed;
mod operation;
mod paths;
mod pictures;
mod platforms;
mod readme;
mod sleep;
mod unlinked;

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::common::lan::{Lan, Plug, ip};
use crate::common::needs::{require, tool};
use crate::common::{self, eventually, finish, quorumor, succeed};

/// Fake answers in the flood.
const FLOOD: u32 = 100_000;

/// A LAN and the processes on its machines.
struct World {
    lan: Lan,
    folder: tempfile::TempDir,
    nodes: Vec<(String, Child)>,
    /// Added to the environment of the nodes that start from now on.
    environment: Vec<(&'static str, String)>,
}

impl World {
    /// A world with these bridges.
    fn new(bridges: &[&str]) -> Self {
        Self {
            lan: Lan::new(bridges),
            folder: tempfile::tempdir().expect("a temporary folder"),
            nodes: Vec::new(),
            environment: Vec::new(),
        }
    }

    fn namespace(&self, machine: &str) -> String {
        self.lan.namespace(machine)
    }

    /// A machine with a network card for each plug.
    fn machine(&mut self, name: &str, plugs: &[Plug<'_>]) {
        self.lan.add_machine(name, plugs);
    }

    /// A command on a machine.
    fn on(&self, machine: &str, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace(machine)]).arg(program);
        crate::common::remove_settings(&mut command);
        command.stdin(Stdio::null()).current_dir(self.folder.path());
        command
    }

    fn quorumor(&self, machine: &str) -> Command {
        self.on(machine, Path::new(env!("CARGO_BIN_EXE_quorumor")))
    }

    /// Compiles a C file of this folder. Returns the argument of `env` that preloads it.
    fn preload(&self, name: &str) -> String {
        let source = format!("{}/tests/operations/discovery/{name}.c", env!("CARGO_MANIFEST_DIR"));
        let library = self.folder.path().join(format!("{name}.so"));
        // Running nodes may have loaded it.
        if !library.exists() {
            let mut cc = tool("cc");
            succeed(cc.args(["-shared", "-fPIC", "-o"]).arg(&library).args([&source, "-ldl"]));
        }
        format!("LD_PRELOAD={}", library.display())
    }

    fn secret(&self, name: &str) -> String {
        let path = self.folder.path().join(name);
        if !path.exists() {
            succeed(quorumor().arg("keygen").arg(&path));
        }
        path.display().to_string()
    }

    /// Starts a node with the one command of the README, and waits until it is ready.
    fn start(&mut self, machine: &str, secret: &str, more: &[&str]) {
        let secret = self.secret(secret);
        self.launch(machine, &[common::PROGRAM], &[&["--secret-file", &secret], more].concat());
    }

    /// Starts a cluster's first node, and tells it not to wait for another.
    fn start_alone(&mut self, machine: &str, secret: &str, more: &[&str]) {
        self.start(machine, secret, more);
        succeed(self.quorumor(machine).args(["mode", "eventual"]));
    }

    /// Starts a node with a program and only these flags, in the machine's own folder.
    fn launch(&mut self, machine: &str, program: &[&str], flags: &[&str]) {
        self.launch_with_input(machine, program, flags, "");
    }

    /// The same, with text on its standard input.
    fn launch_with_input(&mut self, machine: &str, program: &[&str], flags: &[&str], input: &str) {
        let ready = self.folder.path().join(format!("{machine}.ready"));
        // It stays behind after a kill.
        let _ = fs::remove_file(&ready);
        // Nodes resolve names from the world's hosts file. `ip netns exec` keeps the mount private.
        let script = r#"[ ! -f ../hosts ] || mount --bind ../hosts /etc/hosts && exec "$0" "$@""#;
        let mut command = self.on(machine, Path::new("sh"));
        command.args(["-c", script]).args(program);
        command.args(["node", "--name", machine]).args(flags);
        command.arg("--ready-file").arg(&ready).envs(self.environment.clone());
        // Where its data goes.
        let own = self.folder.path().join(machine);
        fs::create_dir_all(&own).expect("a folder of ours");
        self.spawn(machine, command.current_dir(own).stdin(common::input(input)));
        eventually(&format!("{machine} to be ready"), || ready.exists().then_some(()));
    }

    /// Ends the node of a machine in order.
    fn stop(&mut self, machine: &str) {
        self.signal(machine, "-TERM");
    }

    /// Signals the process of that name, and waits for its end.
    fn signal(&mut self, name: &str, signal: &str) -> ExitStatus {
        succeed(Command::new("kill").args([signal, &self.process(name).to_string()]));
        self.await_end(name)
    }

    fn await_end(&mut self, name: &str) -> ExitStatus {
        let at = self.nodes.iter().position(|(it, _)| it == name).expect("it was started");
        eventually(&format!("{name} to end"), || self.nodes[at].1.try_wait().expect("ours"));
        self.nodes.remove(at).1.wait().expect("a child of ours")
    }

    /// What the process of that name has printed.
    fn said(&self, name: &str) -> String {
        self.nodes
            .iter()
            .filter(|it| it.0 == name)
            .for_each(|it| crate::common::await_output(it.1.id()));
        fs::read_to_string(self.output(name)).expect("a file of ours")
    }

    /// Starts a command in the background, under a name.
    fn spawn(&mut self, name: &str, command: &mut Command) {
        let output = fs::File::create(self.output(name)).expect("a file of ours");
        command.stdout(output.try_clone().expect("an open file")).stderr(output);
        self.nodes.push((name.to_owned(), command.spawn().expect("ip is installed")));
    }

    /// Starts `quorumor invite` on a machine, under the name `invite`. Returns the code.
    fn invite(&mut self, machine: &str, program: &[&str], flags: &[&str]) -> String {
        let mut command = self.on(machine, Path::new(program[0]));
        self.spawn("invite", command.args(&program[1..]).arg("invite").args(flags));
        self.code("invite")
    }

    /// The code that the process of that name prints.
    fn code(&self, name: &str) -> String {
        eventually("a code", || {
            Some(self.said(name).split_once("enter the code ")?.1.get(..14)?.to_owned())
        })
    }

    fn output(&self, machine: &str) -> PathBuf {
        self.folder.path().join(format!("{machine}.output"))
    }

    fn process(&self, machine: &str) -> u32 {
        let found = self.nodes.iter().find(|(name, _)| name == machine);
        found.map(|(_, child)| child.id()).expect("a node that was started")
    }

    fn status(&self, machine: &str) -> Value {
        let text = succeed(self.quorumor(machine).args(["status", "--json"]));
        serde_json::from_str(&text).expect("JSON")
    }

    /// The names of the peers that a machine's node is linked with, in order.
    fn peers(&self, machine: &str) -> Vec<String> {
        let status = self.status(machine);
        let peers = status["peers"].as_array().expect("a list");
        let mut names: Vec<_> =
            peers.iter().map(|peer| peer["name"].as_str().expect("a name").to_owned()).collect();
        names.sort();
        names
    }

    /// Waits until these machines are linked with each other and with nobody else.
    fn meet(&self, machines: &[&str]) {
        for machine in machines {
            let mut others: Vec<_> = machines.iter().filter(|it| *it != machine).collect();
            others.sort();
            eventually(&format!("{machine} to be linked with {others:?}"), || {
                self.peers(machine).iter().eq(others.iter().copied()).then_some(())
            });
        }
    }

    /// Sets a key at a machine's node, with what every machine has to speak TCP.
    fn set(&self, machine: &str, key: &str) {
        let said = self.ask(machine, &format!("SET {key} x"));
        assert!(said.starts_with("+OK"), "{said}");
    }

    /// Sends an inline command and returns the first line of the reply.
    fn ask(&self, machine: &str, command: &str) -> String {
        let script = format!(
            "exec 3<>/dev/tcp/127.0.0.1/7401; printf '{command}\\r\\n' >&3; read -r line <&3; \
             echo \"$line\""
        );
        succeed(self.on(machine, Path::new("bash")).args(["-c", &script])).trim_end().to_owned()
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for (name, child) in &mut self.nodes {
            // It may have ended by itself.
            let _ = child.kill();
            let _ = child.wait();
            if thread::panicking() {
                let said = fs::read_to_string(self.folder.path().join(format!("{name}.output")));
                eprintln!("--- what {name} printed:\n{}", said.unwrap_or_default());
            }
        }
    }
}

/// Three machines toggle the mode by flag four times and keep all data. A fourth that finds them in strong
/// mode never answers from its empty store.
#[test]
fn the_flag_toggles_a_lan() {
    let mut world = World::new(&["lan"]);
    let names = ["ada", "bob", "cyd"];
    for (number, name) in names.iter().chain(&["dan"]).enumerate() {
        world.machine(name, &[("lan", &format!("10.77.0.{}/24", number + 1))]);
    }
    for (round, mode) in ["strong", "eventual", "strong", "eventual", "strong"].iter().enumerate() {
        // Twice together, then twice one by one.
        if matches!(round, 1 | 2) {
            names.iter().for_each(|name| world.stop(name));
        }
        for name in names {
            if round > 2 {
                world.stop(name);
            }
            world.start(name, "secret", &["--consistency", mode]);
        }
        for name in names {
            eventually(&format!("{mode} mode at {name}"), || {
                let status = world.status(name);
                (status["consistency"] == *mode && status["strong"]["posture"] != "held")
                    .then_some(())
            });
            world.set(name, &format!("{name}-{round}"));
        }
        for name in names {
            eventually("all keys", || {
                (world.ask(name, "DBSIZE") == format!(":{}", 3 * (round + 1))).then_some(())
            });
        }
    }
    assert_eq!(world.ask("ada", "INCRBY visits 100"), ":100");
    world.start("dan", "secret", &[]);
    assert_eq!(world.ask("dan", "INCR visits"), ":101");
}

/// The same command on every machine of a LAN, and no address typed: all are linked with all. One
/// that is started later, and one that was cut off meanwhile, belong to it as well.
#[test]
fn peers_find_each_other_without_an_address() {
    let mut world = World::new(&["lan"]);
    let names = ["ada", "bob", "cyd", "dan"];
    for (number, name) in names.iter().enumerate() {
        world.machine(name, &[("lan", &format!("10.77.0.{}/24", number + 1))]);
    }
    let began = Instant::now();
    for name in &names[..3] {
        world.start(name, "secret", &[]);
    }
    world.meet(&names[..3]);
    println!("three were linked after {:?}", began.elapsed());
    for name in &names[..3] {
        assert_eq!(world.status(name)["discovery"]["state"], "on");
        let said = fs::read_to_string(world.output(name)).expect("a file of ours");
        assert!(said.contains("LAN discovery on"), "{said}");
    }

    world.lan.plug("cyd", None);
    eventually("cyd to be alone", || world.peers("cyd").is_empty().then_some(()));
    // While the cable is out, somebody comes whom cyd has never heard of.
    world.start("dan", "secret", &[]);
    world.meet(&["ada", "bob", "dan"]);
    world.lan.plug("cyd", Some("lan"));
    let healed = Instant::now();
    world.meet(&names);
    println!("all were linked {:?} after the cable was in again", healed.elapsed());
    for name in &names {
        assert_eq!(world.status(name)["refused"], 0, "{name}");
    }
}

/// A machine with two network cards joins two LANs whose machines cannot reach each other.
#[test]
fn a_machine_with_two_cards_is_found_on_both() {
    let mut world = World::new(&["left", "right"]);
    world.machine("ada", &[("left", "10.77.1.1/24")]);
    world.machine("mid", &[("left", "10.77.1.2/24"), ("right", "10.77.2.2/24")]);
    world.machine("bob", &[("right", "10.77.2.1/24")]);
    for name in ["ada", "mid", "bob"] {
        world.start(name, "secret", &[]);
    }
    world.meet(&["ada", "mid", "bob"]);
    assert_eq!(world.status("ada")["relayed"][0]["through"], "mid");
    world.set("ada", "greeting");
    eventually("a write to reach the other LAN", || {
        (world.status("bob")["keys"] == 1).then_some(())
    });
}

/// IPv6 is enough, with addresses that mean something on this link only.
#[test]
fn peers_find_each_other_over_ipv6_alone() {
    let mut world = World::new(&["lan"]);
    for (number, name) in ["ada", "bob"].iter().enumerate() {
        world.machine(name, &[("lan", &format!("fe80::{}/64", number + 1))]);
        world.start(name, "secret", &["--listen", "[::]:7400"]);
    }
    world.meet(&["ada", "bob"]);
}

/// Clusters with other secrets, or the same secret and another name, share a LAN: nobody knocks at
/// the door of another cluster, let alone gets in.
#[test]
fn clusters_of_one_lan_do_not_meet() {
    let mut world = World::new(&["lan"]);
    let clusters: [(&str, &[&str], [&str; 2]); 3] = [
        ("one", &[], ["ada", "bob"]),
        ("other", &[], ["cyd", "dan"]),
        ("one", &["--cluster", "second"], ["eve", "fay"]),
    ];
    let names: Vec<_> = clusters.iter().flat_map(|(_, _, names)| names).copied().collect();
    for (number, name) in names.iter().enumerate() {
        world.machine(name, &[("lan", &format!("10.77.0.{}/24", number + 1))]);
    }
    // All the first machines, then all the second: each is there when strangers arrive.
    for member in 0..2 {
        for (secret, more, names) in &clusters {
            world.start(names[member], secret, more);
        }
    }
    for (_, _, names) in &clusters {
        world.meet(names);
    }
    for name in &names {
        eventually(&format!("{name} to have heard its peer and strangers"), || {
            let discovery = &world.status(name)["discovery"];
            let heard = |what: &str| discovery[what].as_u64().expect("a number");
            // Four strangers have said so once at least.
            (heard("found") >= 1 && heard("strangers") >= 4).then_some(())
        });
    }
    for (_, _, pair) in &clusters {
        for name in pair {
            let status = world.status(name);
            assert_eq!(status["refused"], 0, "{name}: {status:#}");
            assert_eq!(status["discovery"]["found"], 1, "{name}: {status:#}");
            let candidates = status["discovery"]["candidates"].as_u64().expect("a number");
            assert!(candidates <= 1, "{name}: {status:#}");
            assert_eq!(status["peers"].as_array().map(Vec::len), Some(1), "{name}");
        }
    }
}

/// What `/proc` says about a process: resident bytes, time on the processor in ticks, and the UDP
/// packets that its network namespace has sent.
fn usage(process: u32) -> (u64, u64, u64) {
    let read = |file: &str| fs::read_to_string(format!("/proc/{process}/{file}")).expect("it runs");
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let pages: u64 = words(&read("statm"))[1].parse().expect("a number");
    let stat = read("stat");
    let after_name = words(stat.rsplit_once(')').expect("a name").1);
    let ticks = [11, 12].map(|at: usize| after_name[at].parse::<u64>().expect("a number"));
    let snmp = read("net/snmp");
    let mut udp = snmp.lines().filter(|line| line.starts_with("Udp: "));
    let (names, numbers) = (words(udp.next().expect("a head")), words(udp.next().expect("a row")));
    let at = names.iter().position(|name| name == "OutDatagrams").expect("a column");
    (pages * 4096, ticks.iter().sum(), numbers[at].parse().expect("a number"))
}

/// A hundred thousand fake nodes, with the cluster's own tag, are shouted on the LAN: the node stays
/// small, idle and quiet, and members still find each other afterwards.
#[test]
fn a_flood_of_fake_nodes_does_no_harm() {
    let mut world = World::new(&["lan"]);
    world.machine("ada", &[("lan", "10.77.0.1/24")]);
    world.machine("bob", &[("lan", "10.77.0.2/24")]);
    world.machine("liar", &[("lan", "10.77.0.66/24")]);
    ip(&world.namespace("liar"), "route add 224.0.0.0/4 dev eth0");
    // The fakes are somewhere: what is sent to them leaves the machine.
    ip(&world.namespace("ada"), "route add default via 10.77.0.66");
    world.start("ada", "secret", &[]);
    let process = world.process("ada");
    let (bytes, ticks, packets) = usage(process);
    let began = Instant::now();
    let own = std::env::current_exe().expect("this test");
    let mut liar = world.on("liar", &own);
    liar.args(["--exact", "discovery::the_liar", "--ignored", "--nocapture"]);
    let said = succeed(&mut liar);
    assert!(said.contains("shouted"), "{said}");
    let status = world.status("ada");
    let seconds = began.elapsed().as_secs_f64();
    let (bytes_after, ticks_after, packets_after) = usage(process);
    let grown = bytes_after.saturating_sub(bytes) >> 10;
    let (ticks, packets) = (ticks_after - ticks, packets_after - packets);
    println!("{seconds:.1} s of flood: {grown} KiB, {ticks} ticks, {packets} packets sent");
    let found = status["discovery"]["found"].as_u64().expect("a number");
    let candidates = status["discovery"]["candidates"].as_u64().expect("a number");
    assert!(found > 0, "the flood was not even heard: {status:#}");
    assert!(found <= 256 && candidates <= 16, "{status:#}");
    assert!(grown < 16 << 10, "{grown} KiB");
    // A tick is a hundredth of a second: a tenth of a processor, unoptimized. Were everything read,
    // it would be a fifth and more.
    assert!((ticks as f64) < 20.0 + seconds * 10.0, "{ticks} ticks in {seconds} s");
    // Sixteen addresses, a dial per second each, of three packets each at most, and some questions.
    assert!((packets as f64) < 200.0 + seconds * 16.0 * 3.0, "{packets} packets in {seconds} s");

    world.start("bob", "secret", &[]);
    world.meet(&["ada", "bob"]);
}

/// The doctor finds nothing wrong with a machine that works, next to its node or without, and names
/// the fix for one whose cable is out, whose packets are short, or whose firewall is closed.
#[test]
fn the_doctor_names_what_is_wrong() {
    let mut world = World::new(&["lan"]);
    world.machine("ada", &[("lan", "10.77.0.1/24")]);
    let ada = world.namespace("ada");
    let secret = world.secret("secret");
    let examine = |world: &World| {
        let mut doctor = world.quorumor("ada");
        let finished = finish(doctor.args(["doctor", "--json", "--secret-file", &secret]));
        let report: Value = serde_json::from_str(&finished.stdout).expect("JSON");
        (finished.status.code(), report)
    };
    // The health and the fix of each finding of a check.
    let of = |report: &Value, check: &str| -> Vec<(String, String, String)> {
        let findings = report["findings"].as_array().expect("a list").iter();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        findings
            .filter(|finding| finding["check"] == check)
            .map(|it| (text(&it["health"]), text(&it["what"]), text(&it["fix"])))
            .collect()
    };
    let (code, report) = examine(&world);
    assert_eq!(code, Some(0), "{report:#}");
    for check in ["secret", "peer port", "redis port", "http port", "network", "multicast", "udp"] {
        let findings = of(&report, check);
        assert!(!findings.is_empty(), "{check}: {report:#}");
        assert!(findings.iter().all(|(health, ..)| health == "ok"), "{check}: {report:#}");
    }

    world.start_alone("ada", "secret", &[]);
    let (code, report) = examine(&world);
    assert_eq!(code, Some(0), "{report:#}");
    let (_, what, _) = &of(&report, "peer port")[0];
    let process = world.process("ada").to_string();
    assert!(what.contains("in use by a node") && what.contains(&process), "{what}");

    ip(&ada, "link set eth0 mtu 1000");
    let (code, report) = examine(&world);
    assert_eq!((code, &report["verdict"]), (Some(1), &Value::from("fail")), "{report:#}");
    assert!(of(&report, "network")[0].2.contains("mtu 1280"), "{report:#}");
    ip(&ada, "link set eth0 mtu 1500");

    require("nft");
    let rules = "add table inet filter; add chain inet filter input { type filter hook input \
                 priority 0; policy drop; }; add rule inet filter input iif lo accept";
    succeed(world.on("ada", Path::new("nft")).arg(rules));
    let (code, report) = examine(&world);
    let findings = of(&report, "firewall");
    assert_eq!((code, findings.len()), (Some(0), 3), "{report:#}");
    for ((health, what, fix), port) in findings.iter().zip(["7400", "5353", "7400"]) {
        assert_eq!(health, "warn", "{report:#}");
        assert!(what.contains(port) && fix.contains(port), "{report:#}");
    }
    succeed(world.on("ada", Path::new("nft")).args(["flush", "ruleset"]));

    ip(&ada, "link set eth0 down");
    let (code, report) = examine(&world);
    assert_eq!(code, Some(1), "{report:#}");
    assert!(of(&report, "network")[0].2.contains("link set"), "{report:#}");
    // The node has noticed it as well, and says where to look.
    eventually("the node to say that it cannot look for peers", || {
        (world.status("ada")["discovery"]["state"] == "failing").then_some(())
    });
    let said = fs::read_to_string(world.output("ada")).expect("a file of ours");
    assert!(said.contains("quorumor doctor"), "{said}");
    ip(&ada, "link set eth0 up");
    eventually("the node to look for peers again", || {
        (world.status("ada")["discovery"]["state"] == "on").then_some(())
    });
}

/// No test: the liar of the flood, which the test above runs on another machine.
#[test]
#[ignore = "run by a_flood_of_fake_nodes_does_no_harm"]
fn the_liar() {
    let group = Ipv4Addr::new(224, 0, 0, 251);
    let own = Ipv4Addr::new(10, 77, 0, 66);
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 5353)).expect("nobody else listens here");
    socket.join_multicast_v4(&group, &own).expect("there is a card");
    socket.set_read_timeout(Some(common::PATIENCE)).expect("a timeout above zero");
    // Any node's own words are the pattern: its packet, with another id in every place.
    socket.send_to(&question(), (group, 5353)).expect("a route to the group");
    let mut buffer = [0; 1500];
    let pattern = loop {
        let (length, _) = socket.recv_from(&mut buffer).expect("the node answers");
        let packet = &buffer[..length];
        if packet.windows(5).any(|five| five == b"node=") {
            break packet.to_vec();
        }
    };
    let at = pattern.windows(5).position(|five| five == b"node=").expect("just found") + 5;
    let id = pattern[at..at + 32].to_vec();
    let places: Vec<_> =
        (0..pattern.len() - 31).filter(|from| pattern[*from..from + 32] == id).collect();
    assert!(places.len() >= 3, "the id is in {} places", places.len());
    for number in 0..FLOOD {
        let mut fake = pattern.clone();
        for place in &places {
            fake[*place..place + 32].copy_from_slice(format!("{:032x}", number + 1).as_bytes());
        }
        // The address is the end of the packet.
        let end = fake.len() - 4;
        fake[end..].copy_from_slice(&(0x0a80_0000 + number).to_be_bytes());
        if socket.send_to(&fake, (group, 5353)).is_err() {
            // The queue is full: even a liar has to wait.
            thread::sleep(Duration::from_millis(1));
        }
    }
    println!("shouted {FLOOD} lies");
}

fn question() -> Vec<u8> {
    let mut packet = vec![0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in ["_quorumor", "_udp", "local"] {
        packet.push(u8::try_from(label.len()).expect("short"));
        packet.extend(label.as_bytes());
    }
    packet.extend([0, 0, 12, 0, 1]);
    packet
}
