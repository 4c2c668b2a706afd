//! Links that change their path, and relays on narrow links.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use super::unlinked::lan;
use super::{World, ip};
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

/// Another address of `target` for one client, with a delay each way. It passes packets while its switch is on.
fn detour(target: SocketAddr, delay: Duration) -> (SocketAddr, Arc<AtomicBool>) {
    let (socket, switch) = (
        Arc::new(UdpSocket::bind("127.0.0.1:0").expect("a port")),
        Arc::new(AtomicBool::new(true)),
    );
    let (address, is_on, out) =
        (socket.local_addr().expect("an address"), Arc::downgrade(&switch), socket.clone());
    let (sender, line) = std::sync::mpsc::channel::<(Instant, Vec<u8>, SocketAddr)>();
    socket.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
    thread::spawn(move || {
        let (mut client, mut buffer) = (target, [0; 8192]);
        while let Some(is_on) = is_on.upgrade() {
            if let Ok((length, from)) = socket.recv_from(&mut buffer)
                && is_on.load(Relaxed)
            {
                client = if from == target { client } else { from };
                let to = if from == target { client } else { target };
                sender
                    .send((Instant::now() + delay, buffer[..length].to_vec(), to))
                    .expect("a receiver");
            }
        }
    });
    thread::spawn(move || {
        for (due, packet, to) in line {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            out.send_to(&packet, to).ok();
        }
    });
    (address, switch)
}

#[test]
fn a_link_returns_to_the_faster_path_and_stays() {
    let one = NodeProcess::start("one", &[]);
    let [(lan, cable), (vpn, _on)] =
        [0, 50].map(|it| detour(one.listen, Duration::from_millis(it)));
    let other = NodeProcess::start("other", &[lan, vpn]);
    for (is_plugged, address) in [(true, lan), (false, vpn), (true, lan)] {
        cable.store(is_plugged, Relaxed);
        eventually("the best path", || {
            (other.status()["peers"][0]["address"] == address.to_string()).then_some(())
        });
    }
    thread::sleep(Duration::from_secs(6));
    let said = other.output();
    let since = said.rsplit_once(&format!("link up: one at {vpn}")).unwrap().1;
    assert_eq!(since.matches("link up").count(), 1, "{said}");
}
