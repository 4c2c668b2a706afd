//! Operating a cluster across machines: changing addresses, port mappings, secrets and passwords.

use std::fs;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use super::{World, ip};
use crate::common::needs::require;
use crate::common::{eventually, finish, succeed};

const NAMES: [&str; 3] = ["ada", "bob", "cyd"];

/// Three machines at 10.77.0.1, .2 and .3.
fn lan() -> World {
    let mut world = World::new(&["lan"]);
    for (number, name) in (1..).zip(NAMES) {
        world.machine(name, &[("lan", &format!("10.77.0.{number}/24"))]);
    }
    world
}

#[test]
fn peers_meet_when_dns_catches_up() {
    let mut world = lan();
    let hosts = world.folder.path().join("hosts");
    let publish = |record| fs::write(&hosts, record).expect("a file of ours");
    publish("10.77.0.99 seed\n");
    world.start("ada", "secret", &["--discovery=off", "--peer=seed"]);
    world.start("bob", "secret", &["--discovery=off"]);
    eventually("ada to try the stale address", || {
        fs::read_to_string(world.output("ada")).ok()?.find("10.77.0.99")
    });
    publish("10.77.0.2 seed\n");
    world.meet(&["ada", "bob"]);

    world.stop("bob");
    world.start("cyd", "secret", &["--discovery=off"]);
    publish("10.77.0.3 seed\n");
    world.meet(&["ada", "cyd"]);
}

/// Each machine maps port 17400 to 7400 and rewrites the source port of outgoing connections.
#[test]
fn advertised_addresses_give_a_full_mesh_behind_nat() {
    let mut world = lan();
    let rules = "add table ip nat; \
        add chain ip nat inbound { type nat hook prerouting priority -100; }; \
        add chain ip nat outbound { type nat hook postrouting priority 100; }; \
        add rule ip nat inbound udp dport 17400 redirect to :7400; \
        add rule ip nat outbound udp sport 7400 masquerade to :20000-60000 fully-random";
    require("nft");
    for name in NAMES {
        succeed(world.on(name, Path::new("nft")).arg(rules));
    }
    fs::write(world.folder.path().join("hosts"), "10.77.0.2 bob\n").expect("a file of ours");
    let flags = ["--discovery=off", "--peer=10.77.0.1:17400", "--advertise=bob:17400"];
    world.start("ada", "secret", &flags[..1]);
    world.start("cyd", "secret", &flags[..2]);
    world.meet(&["ada", "cyd"]);
    // The address reaches members that were there first, and those that come later.
    world.start("bob", "secret", &flags);
    world.meet(&NAMES);
    world.stop("cyd");
    world.start("cyd", "secret", &[flags[0], flags[1], "--listen=0.0.0.0:7500"]);
    world.meet(&NAMES);
}

/// Every restart uses a new port, so the mesh can only come back through mDNS.
#[test]
fn a_rolling_secret_rotation_cuts_nobody_off() {
    let mut world = lan();
    for name in NAMES {
        world.start(name, "old", &[]);
    }
    world.meet(&NAMES);
    let saw_wrong_secret = |world: &World, name| {
        fs::read_to_string(world.output(name)).expect("its log").contains("wrong_secret")
    };
    let old = world.secret("old");
    let both = ["--listen=0.0.0.0:7500", "--second-secret-file", &old];
    for (round, flags) in [&both[..], &["--listen=0.0.0.0:7600"]].into_iter().enumerate() {
        for name in NAMES {
            assert!(!saw_wrong_secret(&world, name), "{name}");
            world.stop(name);
            world.start(name, "new", flags);
            world.meet(&NAMES);
            world.set(name, &format!("{name}-{round}"));
        }
    }
    for name in NAMES {
        eventually("all writes to arrive", || (world.status(name)["keys"] == 6).then_some(()));
    }
    world.stop("cyd");
    world.start("cyd", "old", &["--peer=10.77.0.1:7600"]);
    eventually("the old secret to be refused", || saw_wrong_secret(&world, "cyd").then_some(()));
    assert!(world.peers("cyd").is_empty());
}

#[test]
fn only_commands_on_the_nodes_machine_find_the_password() {
    let mut world = lan();
    ip(&world.namespace("ada"), "addr add 10.77.0.11/24 dev eth0");
    let password = world.folder.path().join("password");
    fs::write(&password, "hunter2\n").expect("a file of ours");
    fs::set_permissions(&password, fs::Permissions::from_mode(0o600)).expect("a file of ours");
    let flags = ["--http=0.0.0.0:7402", "--protected-mode=no", "--requirepass-file=../password"];
    world.start_alone("ada", "secret", &flags);
    let code = |machine, command: &str| {
        finish(world.quorumor(machine).args(command.split(' '))).status.code()
    };
    assert_eq!(code("bob", "backup - --http 10.77.0.1"), Some(7));
    assert_eq!(code("bob", "backup - --http 10.77.0.1 --password-file password"), Some(0));
    assert_eq!(code("bob", "status 10.77.0.1"), Some(0));
    for own in ["127.0.0.1", "10.77.0.1", "10.77.0.11"] {
        assert_eq!(code("ada", &format!("backup - --http {own}")), Some(0), "{own}");
    }
}

#[test]
fn an_mdns_lookup_gets_only_the_addresses_of_its_link() {
    let mut world = World::new(&["left", "right"]);
    world.machine("ada", &[("left", "10.77.1.1/24")]);
    world.machine("mid", &[("left", "10.77.1.2/24"), ("right", "10.77.2.2/24")]);
    ip(&world.namespace("ada"), "route add 224.0.0.0/4 dev eth0");
    world.start("mid", "secret", &[]);
    let mut resolver = world.on("ada", &std::env::current_exe().expect("this test"));
    resolver.args(["--exact", "discovery::operation::the_resolver", "--ignored"]);
    resolver.env("NODE_ID", world.status("mid")["node"].as_str().expect("an id"));
    assert!(succeed(&mut resolver).contains("1 passed"));
}

/// The client of the test above, which runs it in a network namespace.
#[test]
#[ignore = "run by an_mdns_lookup_gets_only_the_addresses_of_its_link"]
fn the_resolver() {
    let id = std::env::var("NODE_ID").expect("set by the calling test");
    let group = Ipv4Addr::new(224, 0, 0, 251);
    let socket = UdpSocket::bind((group, 5353)).expect("a free port");
    socket.join_multicast_v4(&group, &Ipv4Addr::new(10, 77, 1, 1)).expect("an interface");
    socket.set_multicast_loop_v4(false).expect("a socket");
    socket.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout above zero");
    let header = [0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    let question = [&header[..], &[32], id.as_bytes(), b"\x05local\0", &[0, 1, 0, 1]].concat();
    // The node also answers its own browse questions, so skip the answer that follows one.
    let mut follows_question = true;
    let answer = eventually("an answer to the A question", || {
        socket.send_to(&question, (group, 5353)).expect("a route to the group");
        let mut packet = vec![0; 1500];
        socket.recv(&mut packet).ok()?;
        let is_answer = packet[2] & 0x80 != 0;
        let is_unasked = std::mem::replace(&mut follows_question, !is_answer);
        (is_answer && !is_unasked).then_some(packet)
    });
    let lists = |address: [u8; 4]| answer.windows(4).any(|bytes| bytes == address);
    assert!(lists([10, 77, 1, 2]) && !lists([10, 77, 2, 2]), "{answer:?}");
}
