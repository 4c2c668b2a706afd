//! `SCAN` while nodes come and go.

use std::collections::BTreeMap;

use crate::common::fleet::load;
use crate::common::{NodeProcess, Reply, eventually};
use crate::harness::Setup;

const KEYS: usize = 2_000;

everywhere!(a_cursor_is_valid_at_every_node_and_after_restarts);

fn a_cursor_is_valid_at_every_node_and_after_restarts(setup: Setup) {
    let mut fleet = setup.start(4, &[]);
    // The replicas learn of these keys in different orders.
    std::thread::scope(|scope| {
        for (at, node) in fleet.nodes.iter().enumerate() {
            scope.spawn(move || load(node, at * KEYS / 4..(at + 1) * KEYS / 4));
        }
    });
    let (mut seen, mut cursor) = (BTreeMap::<String, usize>::new(), "0".to_owned());
    for turn in 0..KEYS {
        let node = &fleet.nodes[turn % 4];
        let (next, keys) = page(node, &cursor);
        assert!(next.parse::<u64>().unwrap() < 1 << 53, "JavaScript would round {next}");
        keys.into_iter().for_each(|key| *seen.entry(key).or_default() += 1);
        cursor = next;
        if cursor == "0" {
            assert!(turn >= 10, "only {turn} pages");
            break;
        }
        // One node after the other is off for a few pages.
        if turn % 4 == 3 && turn < 16 {
            let off = turn / 4;
            fleet.nodes[off].end();
            let (next, keys) = page(&fleet.nodes[(off + 1) % 4], &cursor);
            keys.into_iter().for_each(|key| *seen.entry(key).or_default() += 1);
            cursor = next;
            fleet.nodes[off].start_again(&[]);
            fleet.await_ready();
            if cursor == "0" {
                break;
            }
        }
    }
    assert_eq!(seen.len(), KEYS);
    assert!(seen.values().all(|times| *times == 1), "keys were repeated");
}

/// The next cursor and the keys, from a node that has all keys.
fn page(node: &NodeProcess, cursor: &str) -> (String, Vec<String>) {
    eventually("a page", || {
        (node.ask(&["DBSIZE"]) == Reply::Integer(KEYS as i64)).then_some(())?;
        match node.ask(&["SCAN", cursor, "COUNT", "100"]) {
            Reply::List(parts) => match &parts[..] {
                [Reply::Bulk(next), Reply::List(keys)] => {
                    Some((next.clone(), keys.iter().cloned().map(Reply::text).collect()))
                }
                other => panic!("{other:?} is no page"),
            },
            _ => None,
        }
    })
}
