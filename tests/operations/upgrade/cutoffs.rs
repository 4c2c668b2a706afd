//! What 0.9.0 added to the log: entry headers and cutoffs. `cutoffs` in `fixtures/write.sh` has their history.

use crate::common::fixtures::start_strong;

/// The void write stays out, the TTL keeps its start, and the node that was cut off can write.
fn cutoffs_survive(name: &str, flags: &[&str]) {
    let (_directories, nodes) = start_strong("0.9.0", name, flags);
    for (length, node) in (4..).zip(&nodes) {
        assert_eq!(node.ask(&["RPUSH", "list", "new"]).text(), length.to_string());
        // 4,000,000,000 s after the fixture was written, on 3 January 2027.
        let expiry: u64 = node.ask(&["EXPIRETIME", "lease"]).text().parse().unwrap();
        assert!((5_798_934_400..5_799_020_800).contains(&expiry), "{expiry}");
    }
    let list = nodes[2].ask(&["LRANGE", "list", "0", "-1"]).text();
    assert_eq!(list, "before during after new new new");
}

#[test]
fn cutoffs_survive_without_shards() {
    cutoffs_survive("cutoffs", &[]);
}

#[test]
fn cutoffs_survive_with_shards() {
    cutoffs_survive("sharded-cutoffs", &["--shards=2", "--replicas=3"]);
}
