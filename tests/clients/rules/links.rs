//! Members that reach each other only through a third.

use crate::common::fleet::{Fleet, command};
use crate::common::{NodeProcess, Reply, eventually};
use crate::harness::Setup;

everywhere!(a_missing_link_changes_nothing);

fn await_relayed(node: &NodeProcess, count: usize) {
    eventually(&format!("{count} relayed links at {}", node.name()), || {
        let status = node.status();
        let length = |list: &str| status[list].as_array().map_or(0, Vec::len);
        (length("relayed") == count && length("peers") == 2).then_some(())
    });
}

fn link(fleet: &Fleet, arguments: &[&str]) {
    let done = command(&fleet.nodes[1], &[&["link"], arguments].concat());
    assert!(done.status.success(), "{}", done.stderr);
}

fn a_missing_link_changes_nothing(setup: Setup) {
    let mut fleet = setup.start(3, &["--allow-faults"]);
    link(&fleet, &["cut", "n1", "n2"]);
    fleet.nodes[2].end();
    fleet.nodes[2].start_again(&[]);
    let [_, one, other] = &fleet.nodes[..] else { unreachable!() };
    [one, other].into_iter().for_each(|node| await_relayed(node, 1));
    setup.await_rest(&fleet);
    assert!(command(one, &["status"]).stdout.contains("through n0"));

    let mut subscriber = other.client();
    subscriber.ask(&["SUBSCRIBE", "news"]);
    for number in (0..10).map(|it| it.to_string()) {
        one.ask(&["PUBLISH", "news", &number]);
        assert_eq!(subscriber.reply().unwrap().text(), format!("message news {number}"));
    }
    std::thread::scope(|scope| {
        for mut client in fleet.nodes.iter().map(NodeProcess::client) {
            scope.spawn(move || {
                for _ in 0..50 {
                    let reply = client.ask(&["INCR", "count"]);
                    assert!(matches!(reply, Reply::Integer(_)), "{reply:?}");
                }
            });
        }
    });
    eventually("the sum", || (one.ask(&["GET", "count"]).text() == "150").then_some(()));
    assert_eq!(one.ask(&["DEL", "count"]), Reply::Integer(1));
    eventually("collection", || (one.status()["collection"]["tombstones"] == 0).then_some(()));

    link(&fleet, &["heal"]);
    [one, other].into_iter().for_each(|node| await_relayed(node, 0));
}
