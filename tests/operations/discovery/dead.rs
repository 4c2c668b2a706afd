//! A computer room: all machines have one list of peers, and most of them are off.

use std::thread;
use std::time::{Duration, Instant};

use super::World;
use super::unlinked::lan;
use crate::common::{PROGRAM, succeed};

const NAMES: [&str; 3] = ["ada", "bob", "cyd"];

/// Starts a node with Linux's usual socket buffers. Its list has 100 dead addresses, and then the live ones.
fn start(world: &mut World, name: &str, preload: &str) {
    let peers = (101..=200).chain(1..=3).map(|it| format!("--peer=10.77.0.{it}"));
    let secret = format!("--secret-file={}", world.secret("secret"));
    let flags = Vec::from_iter(peers.chain([secret, "--discovery=off".to_owned()]));
    world.launch(
        name,
        &["env", preload, PROGRAM],
        &Vec::from_iter(flags.iter().map(String::as_str)),
    );
}

/// Returns the bytes that wait in a node's socket.
pub(super) fn unsent_bytes(world: &World, name: &str) -> usize {
    let table = succeed(world.on(name, "cat".as_ref()).args(["/proc/net/udp", "/proc/net/udp6"]));
    let row = table.lines().find(|line| line.contains(":1CE8 ")).expect("a socket on port 7400");
    let queues =
        row.split_whitespace().nth(4).and_then(|it| it.split_once(':')).expect("two queues");
    usize::from_str_radix(queues.0, 16).expect("a number")
}

#[test]
fn dead_addresses_do_not_disturb_the_live_links() {
    let mut world = lan(&NAMES);
    let preload = world.preload("buffers");
    NAMES.iter().for_each(|name| start(&mut world, name, &preload));
    let (began_at, mut peak_bytes, mut linked_after) = (Instant::now(), 0, None);
    while began_at.elapsed() < Duration::from_secs(20) {
        peak_bytes = peak_bytes.max(unsent_bytes(&world, "cyd"));
        if linked_after.is_none() && NAMES.iter().all(|name| world.peers(name).len() == 2) {
            linked_after = Some(began_at.elapsed());
        }
        thread::sleep(Duration::from_millis(200));
    }
    // The kernel doubles the 208 KiB. The lower bound shows that dials did wait for ARP.
    assert!((50_000..212_992).contains(&peak_bytes), "{peak_bytes} bytes");
    assert!(linked_after.is_some_and(|it| it < Duration::from_secs(10)), "{linked_after:?}");
    world.meet(&NAMES);
    for name in NAMES {
        let said = world.said(name);
        assert!(!said.contains(" is down"), "{said}");
    }
}
