//! Links that change their path or reorder packets, and relays on narrow links.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::detour::Detour;
use super::unlinked::lan;
use super::{World, ip};
use crate::common::needs::require;
use crate::common::{NodeProcess, eventually, succeed};

fn isolate(world: &World, laptops: &[&str], how: &str) {
    for laptop in laptops {
        ip(
            &world.namespace("switch"),
            &format!("link set {laptop}-0 type bridge_slave isolated {how}"),
        );
    }
}

#[test]
fn a_relay_takes_over_before_the_link_times_out() {
    let names = ["hub", "ada", "bob"];
    let mut world = lan(&names);
    names.iter().for_each(|name| world.start(name, "secret", &[]));
    world.meet(&names);
    for (how, relayed) in [("on", 1), ("off", 0)] {
        isolate(&world, &names[1..], how);
        eventually("another path", || {
            world.set("ada", "key");
            let status = world.status("ada");
            let count = |list: &str| status[list].as_array().map_or(0, Vec::len);
            (count("relayed") == relayed && count("peers") == 2).then_some(())
        });
    }
    let said = world.said("ada");
    assert!(said.lines().all(|it| !it.contains("link down") || it.contains("replaced")), "{said}");
}

#[test]
fn small_writes_pass_a_large_one_at_a_narrow_relay() {
    let names = ["hub", "ada", "bob", "cyd"];
    let mut world = lan(&names);
    isolate(&world, &names[1..], "on");
    for name in names {
        ip(&world.namespace(name), "link set eth0 mtu 1280");
        world.start(name, "secret", &["--conditional-writes=local"]);
    }
    world.meet(&names);
    let narrow = "qdisc add dev eth0 root tbf rate 4mbit burst 16k latency 50ms";
    succeed(world.on("hub", Path::new("tc")).args(narrow.split(' ')));
    assert_eq!(world.ask("ada", "SETRANGE large 1999999 x"), ":2000000");
    let arrives = |key: &str| {
        eventually(key, || (world.ask("cyd", &format!("EXISTS {key}")) == ":1").then_some(()))
    };
    for key in (0..8).map(|it| format!("small{it}")) {
        world.set("bob", &key);
        arrives(&key);
    }
    assert_eq!(world.ask("cyd", "EXISTS large"), ":0");
    arrives("large");
    for name in names {
        let status = world.status(name);
        let sent: u64 =
            status["sent"].as_array().unwrap().iter().map(|it| it["bytes"].as_u64().unwrap()).sum();
        assert!(sent < 13_000_000, "{name} sent {sent} bytes, over two copies for each peer");
    }
    assert!(names.iter().all(|name| !world.said(name).contains("is down")));
}

#[test]
fn a_link_returns_to_the_nearer_relay_and_stays() {
    let names = ["hub", "ada", "bob", "far"];
    let (mut world, laptops) = (lan(&names), &names[1..3]);
    let await_relay = |world: &World, relay: &str| {
        for laptop in laptops {
            eventually(&format!("{laptop} to be relayed by {relay}"), || {
                let relayed = &world.status(laptop)["relayed"];
                (relayed.as_array()?.len() == 1 && relayed[0]["through"] == relay).then_some(())
            });
        }
    };
    isolate(&world, laptops, "on");
    names[..3].iter().for_each(|name| world.start(name, "secret", &[]));
    await_relay(&world, "hub");
    world.start("far", "secret", &["--allow-faults"]);
    world.meet(&names);
    succeed(world.quorumor("far").args(["link", "set", "far", "--latency", "20ms"]));
    world.stop("hub");
    await_relay(&world, "far");
    world.start("hub", "secret", &[]);
    await_relay(&world, "hub");
    let links = || world.said("ada").matches("link up: bob").count();
    let before = links();
    thread::sleep(Duration::from_secs(7));
    assert_eq!(links(), before);
}

/// A hub and the isolated laptops `ada` and `bob`. Each laptop has a subscriber to its own name.
fn subscribed_laptops(hub_mtu: u16) -> World {
    require("redis-cli");
    let names = ["hub", "ada", "bob"];
    let mut world = lan(&names);
    isolate(&world, &names[1..], "on");
    ip(&world.namespace("hub"), &format!("link set eth0 mtu {hub_mtu}"));
    names.iter().for_each(|name| world.start(name, "secret", &[]));
    world.meet(&names);
    for name in &names[1..] {
        let mut client = world.on(name, Path::new("redis-cli"));
        world.spawn(&format!("{name}-subscriber"), client.args(["-p", "7401", "SUBSCRIBE", name]));
    }
    world
}

/// Waits until a message of many packets has passed each way. Unlike a key, it has no way but the relayed link.
fn exchange_messages(world: &World, word: &str) {
    let message = word.repeat(10_000 / word.len());
    for (from, to) in [("ada", "bob"), ("bob", "ada")] {
        eventually(&format!("the message {word:?} at {to}"), || {
            world.ask(from, &format!("PUBLISH {to} {message}"));
            thread::sleep(Duration::from_millis(200));
            world.said(&format!("{to}-subscriber")).contains(&message).then_some(())
        });
    }
}

#[test]
fn a_relay_works_where_its_udp_packets_exceed_the_mtu() {
    exchange_messages(&subscribed_laptops(1240), "narrow");
}

#[test]
fn a_relay_uses_the_stream_for_as_long_as_its_udp_packets_are_lost() {
    let world = subscribed_laptops(1500);
    let nft = |rules: &str| succeed(world.on("hub", Path::new("nft")).arg(rules));
    exchange_messages(&world, "open");
    // Drops the packets from `ada` that have "QRMR" in place of QUIC's version.
    nft("add table ip wall; add chain ip wall in { type filter hook input priority 0; }; \
         add rule ip wall in ip saddr 10.77.0.2 udp dport 7400 @th,72,32 0x51524d52 drop");
    exchange_messages(&world, "filtered");
    nft("delete table ip wall");
    eventually("UDP", || world.said("ada").contains("to hub use UDP again").then_some(()));
    exchange_messages(&world, "reopened");
    ip(&world.namespace("hub"), "link set eth0 mtu 1240");
    exchange_messages(&world, "narrowed");
}

const NEAR: Option<Duration> = Some(Duration::ZERO);
const FAR: Option<Duration> = Some(Duration::from_millis(50));

fn await_path(node: &NodeProcess, path: &Detour) {
    eventually("the best path", || {
        (node.status()["peers"][0]["address"] == path.address.to_string()).then_some(())
    });
}

#[test]
fn a_link_returns_to_the_faster_path_and_stays() {
    let one = NodeProcess::start("one", &[]);
    let (lan, vpn) = (Detour::to(one.listen, |_| NEAR), Detour::to(one.listen, |_| FAR));
    let other = NodeProcess::start("other", &[lan.address, vpn.address]);
    await_path(&other, &lan);
    lan.set(|_| None);
    await_path(&other, &vpn);
    lan.set(|_| NEAR);
    await_path(&other, &lan);
    thread::sleep(Duration::from_secs(6));
    let said = other.output();
    let since = said.rsplit_once(&format!("link up: one at {}", vpn.address)).unwrap().1;
    assert_eq!(since.matches("link up").count(), 1, "{said}");
}

#[test]
fn a_link_leaves_a_path_that_has_become_slow() {
    let one = NodeProcess::start("one", &[]);
    let (first, second) = (Detour::to(one.listen, |_| NEAR), Detour::to(one.listen, |_| FAR));
    let other = NodeProcess::start("other", &[first.address, second.address]);
    await_path(&other, &first);
    // By then both handshakes have ended, and the link has seen how fast its path is.
    thread::sleep(Duration::from_secs(3));
    first.set(|_| FAR);
    second.set(|_| NEAR);
    await_path(&other, &second);
}

#[test]
fn reordered_packets_are_not_loss_and_lost_ones_among_them_are() {
    const LATE: Option<Duration> = Some(Duration::from_millis(30));
    let one = NodeProcess::start("one", &[]);
    let path = Detour::to(one.listen, |number| if number.is_multiple_of(4) { LATE } else { NEAR });
    let other = NodeProcess::start("other", &[path.address]);
    await_path(&other, &path);
    let mut connection = TcpStream::connect(other.resp).unwrap();
    let mut losses = || {
        for _ in 0..50 {
            connection.write_all(b"SET key value\r\n").unwrap();
            connection.read_exact(&mut [0; 5]).unwrap();
            thread::sleep(Duration::from_millis(3));
        }
        [&one, &other].map(|it| it.status()["packet_loss"].as_object()?.values().next()?.as_f64())
    };
    let began = Instant::now();
    let reordered = eventually("a measured loss", || {
        Some(losses()).filter(|it| began.elapsed().as_secs() >= 4 && !it.contains(&None))
    });
    assert!(reordered.iter().all(|it| *it < Some(0.03)), "{reordered:?}");
    path.set(|number| [LATE, NEAR, None, NEAR][number as usize % 4]);
    eventually("the loss at both ends", || {
        losses().iter().all(|it| *it > Some(0.07)).then_some(())
    });
}
