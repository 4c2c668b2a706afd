//! A newcomer's mistakes that need default ports, multicast or a second account.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

use super::invite::refuses;
use super::unlinked::lan;
use crate::common::needs::require;
use crate::common::{PROGRAM, eventually, finish, succeed};

#[test]
fn doctor_tells_a_node_without_a_secret_of_the_lan() {
    let mut world = lan(&["ada", "bob"]);
    world.launch("ada", &[PROGRAM], &["--create"]);
    world.launch("bob", &[PROGRAM], &[]);
    let report = finish(world.quorumor("bob").arg("doctor")).stdout;
    assert!(report.contains("not linked with 1 node") && report.contains("--join"), "{report}");
}

#[test]
fn the_command_for_a_second_node_joins_it() {
    let mut world = lan(&["ada"]);
    world.launch("ada", &[PROGRAM], &["--create"]);
    let (folder, code) = (world.folder.path().join("ada"), world.code("ada"));
    let refused =
        finish(world.quorumor("ada").args(["node", "--join", &code]).current_dir(&folder));
    assert_eq!(refused.stderr.matches("is in use").count(), 4, "{}", refused.stderr);
    let line = format!("exec {}", refused.stderr.lines().last().unwrap());
    let mut shell = world.on("ada", "sh".as_ref());
    world.spawn("second", shell.args(["-c", &line]).current_dir(folder));
    eventually("a link", || (world.peers("ada").len() == 1).then_some(()));
}

#[test]
fn a_service_runs_below_a_closed_home_and_root_leaves_it_no_files() {
    let mut world = lan(&["ada"]);
    let folder = world.folder.path().join("ada");
    fs::create_dir(&folder).unwrap();
    chown(&folder, Some(999), None).unwrap();
    fs::set_permissions(world.folder.path(), Permissions::from_mode(0o700)).unwrap();
    fs::copy(PROGRAM, folder.join("quorumor")).unwrap();
    // Before the service's first start, and after it.
    for _ in 0..2 {
        for command in
            ["node --create", "node --join 0000-0000-0098", "node", "restore b --data new"]
        {
            refuses(&world, "ada", command, 7, "sudo -u");
        }
        let mut service = world.on("ada", "setpriv".as_ref());
        service.args(["--reuid=999", "./quorumor", "node", "--durability=always"]);
        world.spawn("ada", service.current_dir(&folder));
        eventually("a banner", || world.said("ada").contains("dashboard").then_some(()));
        world.set("ada", "key");
        world.stop("ada");
    }
    let mut files = fs::read_dir(folder.join("quorumor-data")).unwrap();
    assert!(files.all(|file| file.unwrap().metadata().unwrap().uid() == 999));
}

/// Like a Mac, ada has an interface that refuses IPv6 multicast. Bob can send none on his LAN, but has an idle
/// tunnel and a container bridge.
#[test]
fn multicast_is_a_warning_only_if_no_lan_works() {
    require("nft");
    let mut world = lan(&["bob"]);
    world.machine("ada", &[("lan", "10.77.0.2/24"), ("lan", "fe80::2/64")]);
    for line in [
        "link add utun0 type veth peer name docker0",
        "addr add 10.8.0.2/24 dev utun0",
        "addr add 172.17.0.1/16 dev docker0",
        "link set utun0 up",
        "link set docker0 up",
    ] {
        super::ip(&world.namespace("bob"), line);
    }
    for (machine, only) in [("ada", "meta nfproto ipv6"), ("bob", "oifname eth0")] {
        succeed(world.on(machine, "nft".as_ref()).arg(format!(
            "add table inet t; add chain inet t out {{ type filter hook output priority 0; }}; \
             add rule inet t out {only} udp dport 5353 drop"
        )));
        world.start(machine, "secret", &[]);
    }
    eventually("bob's warning", || world.said("bob").contains("cannot send mDNS").then_some(()));
    for (machine, warns) in [("bob", true), ("ada", false)] {
        let report = finish(world.quorumor(machine).arg("doctor")).stdout;
        let log = world.said(machine);
        let warned = [report.contains("--discovery off"), log.contains("cannot send mDNS")];
        assert_eq!(warned, [warns; 2], "{report}{log}");
    }
}
