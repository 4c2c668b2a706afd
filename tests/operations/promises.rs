//! Strong mode on real nodes: no write lands after it was settled, and no lock ends early.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::thread;
use std::time::{Duration, Instant};

use crate::common::fleet::{Fleet, await_highest_level, run};
use crate::common::{NodeProcess, PROGRAM, Reply, eventually, needs};
use crate::harness::Setup;

macro_rules! in_both_layouts {
    ($($rule:ident),+) => {$(
        mod $rule {
            everywhere!(@test $rule, replicated, false, true);
            everywhere!(@test $rule, partitioned, true, true);
        }
    )+};
}

in_both_layouts!(
    a_given_up_write_stays_out,
    a_frozen_voter_grants_a_whole_lease,
    a_slow_clock_shortens_no_lease
);

/// Repeats a request that is refused without effect.
fn served(node: &NodeProcess, request: &str) -> String {
    eventually(request, || match node.ask(&Vec::from_iter(request.split(' '))) {
        Reply::Error(error) => {
            assert!(error.contains("nothing was changed"), "{error}");
            None
        }
        reply => Some(reply.text()),
    })
}

/// Each node loses its network in turn, so both the primary and a backup do.
fn a_given_up_write_stays_out(setup: Setup) {
    let fleet = setup.start(3, &["--allow-faults"]);
    fleet.nodes.iter().for_each(await_highest_level);
    let mut given_up = 0;
    for (round, lost) in fleet.nodes.iter().enumerate() {
        let (other, mut client) = (&fleet.nodes[(round + 1) % 3], lost.client());
        served(lost, "SET {a}door shut");
        run(lost, &["link", "cut", lost.name()]);
        client.send(b"SET {a}door open\r\nINCR {a}n\r\n");
        let replies = [(); 2].map(|()| client.reply().unwrap().text());
        given_up += replies.iter().filter(|it| it.starts_with("UNKNOWN")).count();
        eventually("the others to notice", || {
            (other.status()["peers"].as_array()?.len() == 1).then_some(())
        });
        assert_eq!(served(other, "GET {a}door"), "shut");
        // The time that the error names.
        thread::sleep(Duration::from_secs(3));
        served(other, "INCR {a}n");
        served(other, "SET {a}door locked");
        fleet
            .nodes
            .iter()
            .for_each(|node| _ = crate::common::fleet::command(node, &["link", "heal"]));
        setup.await_rest(&fleet);
        served(lost, "SET {a}later 1");
        assert_eq!(served(lost, "MGET {a}door {a}n"), format!("locked {}", round + 1));
    }
    assert!(given_up > 0);
}

/// Takes the lock at one node, runs `meanwhile`, and tries at another node until that gets it too.
fn assert_lasts(
    fleet: &mut Fleet,
    [first, second]: [usize; 2],
    ttl: u128,
    meanwhile: impl FnOnce(&mut Fleet),
) {
    let (asked, request) = (Instant::now(), format!("SET {{a}}lock held NX PX {ttl}"));
    assert_eq!(served(&fleet.nodes[first], &request), "OK");
    meanwhile(fleet);
    eventually("the lock to end", || {
        (served(&fleet.nodes[second], &request) == "OK").then_some(())
    });
    // The clocks count whole milliseconds.
    assert!(asked.elapsed().as_millis() + 3 >= ttl, "granted again after {:?}", asked.elapsed());
    served(&fleet.nodes[second], "DEL {a}lock");
}

fn a_frozen_voter_grants_a_whole_lease(setup: Setup) {
    let mut fleet = setup.start(3, &[]);
    fleet.nodes.iter().for_each(await_highest_level);
    for frozen in 0..3 {
        let other = (frozen + 1) % 3;
        fleet.nodes[frozen].while_paused(|| {
            // The others report their clocks after a write, and those reports wait in the socket.
            served(&fleet.nodes[other], "SET {a}other 1");
            thread::sleep(Duration::from_millis(1_200));
        });
        served(&fleet.nodes[frozen], "GET {a}other");
        assert_lasts(&mut fleet, [frozen, other], 2_000, |_| ());
    }
}

fn a_slow_clock_shortens_no_lease(setup: Setup) {
    let (library, flags) = (needs::faketime().display().to_string(), setup.flags(3));
    let environment = [
        ("LD_PRELOAD", &*library),
        ("FAKETIME_TIMESTAMP_FILE", "clock"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    let mut fleet = Fleet::launch(PROGRAM.as_ref(), 3, &flags, &environment);
    setup.await_rest(&fleet);
    fleet.nodes.iter().for_each(await_highest_level);
    fleet.nodes[1..].iter_mut().for_each(NodeProcess::kill);
    std::fs::write(fleet.nodes[1].folder().join("clock"), "-20").unwrap();
    // The log's time stands still meanwhile.
    thread::sleep(Duration::from_secs(3));
    fleet.nodes[1].start_again(&[]);
    served(&fleet.nodes[1], "GET {a}other");
    assert_lasts(&mut fleet, [1, 0], 5_000, |fleet| fleet.nodes[2].start_again(&[]));
}
