//! Blocking commands: a client that waits at a node is served before that node's later commands.

use crate::common::waiters::*;
use crate::common::{Reply, eventually};
use crate::harness::Setup;

everywhere!(waiters_come_first, many_waiters_are_served_in_order);

const FLAGS: &[&str] = &["--conditional-writes=local"];

/// The fourth node has no vote, or forwards. It is checked again with a member switched off.
fn waiters_come_first(setup: Setup) {
    let mut fleet = setup.start(4, FLAGS);
    let streams = if setup.is_strong { STREAM_CASES } else { &[] };
    check(fleet.nodes[3].resp, CASES.iter().chain(streams));
    fleet.nodes[1].end();
    fleet.nodes.remove(1);
    fleet.await_serving();
    check(fleet.nodes[0].resp, CASES.iter().chain(streams));
}

/// More clients wait than one round of attempts takes, and the pushes come from this node and another.
fn many_waiters_are_served_in_order(setup: Setup) {
    let fleet = setup.start(2, FLAGS);
    let server = fleet.nodes[0].resp;
    let mut waiters: Vec<_> = (1..=70).map(|at| block(server, "BLPOP l 0", at)).collect();
    let push = |range: std::ops::Range<usize>| {
        range.fold("RPUSH l".to_owned(), |command, it| format!("{command} {it}"))
    };
    assert_eq!(send(server, &format!("{};LPOP l", push(0..40)), true), "40;nil");
    fleet.nodes[0].ask(&["SET", "{l}served", "1"]);
    eventually("the pops to reach the other node", || {
        (send(fleet.nodes[1].resp, "EXISTS {l}served;EXISTS l", true) == "1;0").then_some(())
    });
    assert_eq!(send(fleet.nodes[1].resp, &push(40..60), true), "20");
    let mut await_elements = |range: std::ops::Range<usize>| {
        for at in range {
            assert_eq!(waiters[at].reply().unwrap().text(), format!("l {at}"));
        }
    };
    await_elements(0..60);
    assert_eq!(send(server, &format!("{};BLPOP l 0", push(60..71)), true), "11;l 70");
    await_elements(60..70);
    assert_eq!(fleet.nodes[0].ask(&["EXISTS", "l"]), Reply::Integer(0));
}
