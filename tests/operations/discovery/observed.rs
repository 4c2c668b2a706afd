//! `--join` and `doctor` report what they observed, on networks that are not as kind as one open switch.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;

use super::unlinked::lan;
use super::{World, ip};
use crate::common::{PROGRAM, eventually, finish, succeed};

#[track_caller]
fn assert_line(text: &str, parts: &[&str]) {
    assert!(text.lines().any(|line| parts.iter().all(|it| line.contains(it))), "{parts:?}: {text}");
}

#[test]
fn a_failed_join_lists_each_address_and_blames_only_a_refused_code() {
    let mut world = lan(&["ada", "bob"]);
    world.launch("ada", &[PROGRAM], &["--create", "--http=0.0.0.0"]);
    let cases = [
        ("10.77.0.99:7400", "the address"),
        ("10.77.0.1:7401", "connection refused"),
        ("10.77.0.1:7402", "no inviter answered"),
        ("10.77.0.2:7400", "this machine"),
        ("10.78.0.1:7400", "unreachable"),
    ];
    let join = |code: &str, peers: &str| {
        let done = finish(world.quorumor("bob").args(["node", "--join", code, "--peer", peers]));
        assert_eq!(done.status.code(), Some(3), "{}", done.stderr);
        done.stderr
    };
    let code = world.code("ada");
    let said = join(&code, &cases.map(|it| it.0).join(","));
    cases.into_iter().for_each(|(address, result)| assert_line(&said, &[address, result]));
    assert!(!said.contains("code"), "{said}");
    let other = if code.starts_with("0000") { "0097-0000-0098" } else { "0000-0000-0098" };
    assert_line(&join(other, "10.77.0.1"), &["10.77.0.1:7400", "has another code"]);
}

#[test]
fn a_failed_join_leads_with_the_likeliest_cause_and_lists_no_guessed_port() {
    let mut world = lan(&["ada", "bob", "cyd"]);
    world.start("ada", "secret", &[]);
    let code = world.invite("ada", &[PROGRAM], &[]);
    world.launch("bob", &[PROGRAM], &["--join", &code]);
    world.await_end("invite");
    let join = |flags: &[&str], lead: &[&str]| {
        let done = finish(world.quorumor("cyd").args(["node", "--join", &code]).args(flags));
        let (first, rest) = done.stderr.split_once('\n').unwrap();
        assert_eq!(done.status.code(), Some(3), "{}", done.stderr);
        assert_line(first, lead);
        assert!(rest.contains("10.77.0.1:7400") && !rest.contains("127.0.0.1"), "{rest}");
    };
    join(&[], &["used up or has expired", "Run `quorumor invite` on a member"]);
    succeed(world.on("ada", "nft".as_ref()).arg(
        "add table ip t; add chain ip t in { type filter hook input priority 0; }; add rule ip t in tcp dport 7400 drop",
    ));
    join(&["--peer=10.77.0.1"], &["firewall", "Open TCP port 7400"]);
}

/// As under Vagrant, each machine has the same address on the card with the default route.
#[test]
fn the_printed_command_joins_machines_with_two_cards() {
    let mut world = World::new(&["lan", "nat-ada", "nat-bob"]);
    for (name, address) in [("ada", "10.77.0.1/24"), ("bob", "10.77.0.2/24")] {
        world.machine(name, &[(&format!("nat-{name}"), "10.0.2.15/24"), ("lan", address)]);
        ip(&world.namespace(name), "route add default via 10.0.2.2");
    }
    eventually("the LAN's card", || {
        succeed(world.on("ada", "ip".as_ref()).args(["link", "show", "eth1"]))
            .contains("state UP")
            .then_some(())
    });
    world.launch("ada", &[PROGRAM], &["--create", "--discovery=off"]);
    let code = world.code("ada");
    let peers = "10.0.2.15:7400,10.77.0.1:7400";
    assert_line(&world.said("ada"), &["--join", peers]);
    world.launch("bob", &[PROGRAM], &["--join", &code, "--peer", peers]);
    world.meet(&["ada", "bob"]);
}

#[test]
fn the_machines_own_name_listens_on_the_lan() {
    let mut world = lan(&["ada", "bob"]);
    fs::write(world.folder.path().join("hosts"), "127.0.1.1 ada\n").unwrap();
    let named = ["unshare", "--uts", "sh", "-c", r#"hostname ada && exec "$0" "$@""#, PROGRAM];
    world.launch("ada", &named, &["--create", "--listen=ada"]);
    assert_eq!(world.status("ada")["listen"], "0.0.0.0:7400");
    world.launch("bob", &[PROGRAM], &["--join", &world.code("ada")]);
    world.meet(&["ada", "bob"]);
}

#[test]
fn a_loopback_name_below_the_machines_own_stays_on_loopback() {
    let mut world = lan(&["ada", "bob"]);
    let hosts = "127.0.0.1 ada.localhost bob.test\n127.0.1.1 ada bob\n";
    fs::write(world.folder.path().join("hosts"), hosts).unwrap();
    for (name, host) in [("ada", "ada.localhost"), ("bob", "bob.test")] {
        let script = format!(r#"hostname {name} && exec "$0" "$@""#);
        let named = ["unshare", "--uts", "sh", "-c", &script, PROGRAM];
        world.launch(name, &named, &["--create", "--listen", host]);
        assert_eq!(world.status(name)["listen"], "127.0.0.1:7400");
    }
}

#[test]
fn doctor_names_a_node_on_loopback_and_what_it_could_not_check() {
    let mut world = lan(&["ada", "bob"]);
    world.start("ada", "secret", &["--listen=127.0.1.1"]);
    let report = finish(world.quorumor("ada").args(["doctor", "--peer=10.77.0.2"])).stdout;
    assert_line(&report, &["warn  running node", "127.0.1.1"]);
    assert_line(&report, &["skip  network"]);
    assert_line(&report, &["FAIL  peer", "listens on 127.0.1.1"]);
}

/// Both nodes dial, which opens both firewalls for their link. A probe comes from another port.
#[test]
fn doctor_believes_a_link_that_its_probe_cannot_repeat() {
    let mut world = lan(&["ada", "bob"]);
    let peers = "--peer=10.77.0.1,10.77.0.2";
    for name in ["ada", "bob"] {
        succeed(world.on(name, "nft".as_ref()).arg(
            "add table inet t; add chain inet t in { type filter hook input priority 0; policy drop; }; \
             add rule inet t in iifname lo accept; add rule inet t in udp dport 5353 accept; \
             add rule inet t in udp sport 7400 udp dport 7400 accept",
        ));
        world.start(name, "secret", &[peers]);
    }
    world.meet(&["ada", "bob"]);
    for flags in [&[][..], &[peers]] {
        assert_line(
            &succeed(world.quorumor("ada").arg("doctor").args(flags)),
            &["ok    peer", "'bob' is linked"],
        );
    }
}

#[test]
fn doctor_reaches_a_peer_before_the_join() {
    let mut world = lan(&["ada", "bob"]);
    world.start("ada", "secret", &[]);
    let report =
        finish(world.quorumor("bob").args(["doctor", "--peer=10.77.0.1,10.77.0.1:9"])).stdout;
    assert_line(&report, &["10.77.0.1:7400", "a node answers"]);
    assert_line(&report, &["10.77.0.1:9", "nothing listens"]);
}

#[test]
fn doctor_knows_the_ports_of_a_renamed_program() {
    let mut world = lan(&["ada"]);
    let renamed = world.folder.path().join("store-v2").display().to_string();
    std::os::unix::fs::symlink(PROGRAM, &renamed).unwrap();
    world.launch("ada", &[&renamed], &["--create"]);
    world.code("ada");
    let report = succeed(world.quorumor("ada").arg("doctor"));
    assert_eq!(report.matches("in use by a node").count(), 4, "{report}");
}

#[test]
fn a_member_that_restarts_in_memory_does_not_serve_alone_unasked() {
    let mut world = lan(&["ada", "bob"]);
    world.launch("ada", &[PROGRAM], &["--create"]);
    world.launch("bob", &[PROGRAM], &["--join", &world.code("ada")]);
    world.set("ada", "key");
    eventually("the key", || (world.ask("bob", "EXISTS key") == ":1").then_some(()));
    world.stop("bob");
    super::invite::refuses(&world, "bob", "node --durability none", 7, "Remove the flag to rejoin");
    world.launch("bob", &[PROGRAM], &["--durability=none", "--listen=7500"]);
    assert_line(&world.said("bob"), &["the node has no peers"]);
    assert_eq!(world.status("bob")["listen"], "127.0.0.1:7500");
}
