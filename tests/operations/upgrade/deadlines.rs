//! What 0.12.0 added to the cells: a deadline for each origin, and counts that name their TTL. `deadlines` in
//! `fixtures/write.sh` has their history.

use crate::common::fixtures::{fixture, releases_from, start_cluster};
use crate::common::fleet::run;
use crate::common::{NodeProcess, eventually};

/// The longer of two concurrent TTLs, which has the lower stamp.
const LONGER: &str = "7258118402";

fn deadlines_merge(name: &str, flags: &[&str]) {
    for release in releases_from("0.12.0") {
        let (_directories, nodes) = start_cluster(release, name, "eventual", flags);
        for node in &nodes {
            for (request, reply) in [
                (["GET", "{a}filler"], "v"),
                (["EXPIRETIME", "{a}merged"], LONGER),
                (["EXPIRETIME", "{a}apart"], LONGER),
                // The increment has a higher stamp than the reset, but is as old as the TTL.
                (["EXISTS", "{a}limit"], "0"),
            ] {
                let what = format!("{request:?} to be {reply} at {}", node.name());
                eventually(&what, || (node.ask(&request).text() == reply).then_some(()));
            }
        }

        let node = NodeProcess::start("restored", &[]);
        let backup = fixture(&format!("{release}/{name}.backup"));
        run(&node, &["restore", &backup.display().to_string()]);
        assert_eq!(node.ask(&["EXPIRETIME", "{a}merged"]).text(), LONGER);
        assert_eq!(node.ask(&["INCR", "{a}limit"]).text(), "2");
        assert_eq!(node.ask(&["EXPIRETIME", "{a}limit"]).text(), "7258118400");
    }
}

#[test]
fn deadlines_merge_without_shards() {
    deadlines_merge("deadlines", &[]);
}

#[test]
fn deadlines_merge_with_shards() {
    deadlines_merge("sharded-deadlines", &["--shards=2", "--replicas=3"]);
}
