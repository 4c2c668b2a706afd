//! What 0.9.0 added to the log: entry headers and cutoffs. `cutoffs` in `fixtures/write.sh` has their history.

use crate::common::fixtures::start_cluster;

/// Each release, with the Unix time at which the day began on which its fixtures were written.
const RELEASES: [(&str, u64); 4] = [
    ("0.9.0", 1_798_934_400),
    ("0.10.0", 1_799_020_800),
    ("0.11.0", 1_799_107_200),
    ("0.12.0", 1_799_539_200),
];

/// The void write stays out, the TTL keeps its start, and the node that was cut off can write.
fn cutoffs_survive((release, day): (&str, u64), name: &str, flags: &[&str]) {
    let (_directories, nodes) = start_cluster(release, name, "strong", flags);
    for (length, node) in (4..).zip(&nodes) {
        assert_eq!(node.ask(&["RPUSH", "list", "new"]).text(), length.to_string());
        let expiry: u64 = node.ask(&["EXPIRETIME", "lease"]).text().parse().unwrap();
        assert!((day..day + 86_400).contains(&(expiry - 4_000_000_000)), "{expiry}");
    }
    let list = nodes[2].ask(&["LRANGE", "list", "0", "-1"]).text();
    assert_eq!(list, "before during after new new new");
}

#[test]
fn cutoffs_survive_without_shards() {
    for release in RELEASES {
        cutoffs_survive(release, "cutoffs", &[]);
    }
}

#[test]
fn cutoffs_survive_with_shards() {
    for release in RELEASES {
        cutoffs_survive(release, "sharded-cutoffs", &["--shards=2", "--replicas=3"]);
    }
}
