//! The verdict from a run's history, and the write that a partition has cost.

use std::fs;

use serde_json::Value;

use super::honesty::text;
use super::questions::{KINDS, compare};

const BOTH_MODES: &str = "--consistency eventual,strong --strategies eager+push-pull";

fn runs(report: &Value) -> &[Value] {
    report["runs"].as_array().expect("runs")
}

fn number(value: &Value) -> f64 {
    value.as_f64().expect("a number")
}

/// The witness is a read that began after a write's end, and returned an earlier value or none.
fn assert_stale_read(check: &Value) {
    assert!(check["finding"] == "violation" && check["is_promised"] == false, "{check}");
    let operations = check["witness"]["operations"].as_array().expect("a witness");
    let [older @ .., write, read] = &operations[..] else { panic!("{check}") };
    assert!(number(&write["ended_ms"]) < number(&read["began_ms"]), "{check}");
    assert!(write["write"].is_u64() && write["peer"] != read["peer"], "{check}");
    match older {
        [] => assert!(read["read"].is_null(), "{check}"),
        [older, ..] => {
            assert_eq!(older["write"], read["read"], "{check}");
            assert!(number(&older["ended_ms"]) < number(&write["began_ms"]), "{check}");
        }
    }
}

#[test]
fn strong_mode_gets_a_count_and_eventual_mode_a_witness() {
    for flags in [
        "--simulate --profiles lan --nodes 3",
        "--simulate --profiles wifi --nodes 5 --down 1",
        "--simulate --profiles lan --nodes 4 --shards 2 --replicas 3",
        "--profiles wifi --nodes 3",
    ] {
        let report = compare(&format!("{BOTH_MODES} --writes 96 --rate 100 {flags}"));
        for run in runs(&report) {
            let check = &run["linearizability"];
            if flags.contains("--simulate") {
                assert_eq!(check["operations"], 32, "{flags}: {check}");
                assert!(number(&check["seconds"]) < number(&run["seconds"]) / 5.0, "{check}");
            }
            if run["consistency"] == "strong" {
                let is_clean = check["finding"] == "no-violation" && check["witness"].is_null();
                assert!(is_clean && check["is_promised"] == true, "{flags}: {check}");
            } else if run["layout"]["replicas"] != 1 {
                assert_stale_read(check);
            }
        }
    }
}

/// The check can fail in strong mode too, but local reads promise nothing, so the comparison succeeds.
#[test]
fn local_reads_in_strong_mode_give_a_witness() {
    for kind in KINDS {
        let flags = "--consistency strong --read-at local --profiles wifi --nodes 3 --writes 300";
        let report = compare(&format!("{flags} --rate 200 {kind}"));
        assert_stale_read(&runs(&report)[0]["linearizability"]);
    }
}

#[test]
fn a_cluster_without_a_quorum_is_undecided() {
    let said = text("--consistency strong --profiles lan --nodes 3 --down 2 --writes 5 --runs 1");
    assert!(said.contains("Linearizability: strong mode is undecided"), "{said}");
}

#[test]
fn the_lost_write_of_a_partition_is_in_the_export_and_in_every_report() {
    let folder = tempfile::tempdir().expect("a folder");
    let [export, page] = ["out", "a.html"].map(|name| folder.path().join(name));
    let flags = "partition --rate 25 --writes 119 --keys 5 --runs 1";
    let report = compare(&format!("{flags} --simulate --export {}", export.display()));
    let [eventual, strong] = runs(&report) else { panic!("{report}") };
    assert!(strong["lost_write"].is_null());
    let lost = &eventual["lost_write"];
    let mut writes = csv::Reader::from_path(export.join("writes.csv")).expect("a table");
    let writes = Vec::from_iter(writes.records().map(|it| it.expect("a line")));
    let sides = ["loser", "winner"].map(|role| {
        let line = &writes[number(&lost[role]["value"]) as usize];
        let [node, key, issued] = [3, 4, 5].map(|at| line[at].parse::<f64>().expect("a number"));
        assert!(key == number(&lost["key"]) && (990.0..4_500.0).contains(&issued), "{lost}");
        assert_eq!(lost[role]["peer"], format!("n{}", node + 1.0));
        node % 2.0
    });
    assert_ne!(sides[0], sides[1], "{lost}");
    assert!(number(&lost["loser"]["lamport"]) <= number(&lost["winner"]["lamport"]), "{lost}");

    let said = text(&format!("{flags} --html {}", page.display()));
    for shown in [said, fs::read_to_string(page).expect("a page")] {
        for write in [&lost["loser"], &lost["winner"]] {
            let peer = write["peer"].as_str().expect("a name");
            assert!(shown.contains(&format!("value {} ", write["value"])), "{shown}");
            assert!(shown.contains(&format!("Lamport {} at {peer}", write["lamport"])), "{shown}");
        }
        assert!(shown.contains("mode had no violation in 32 operations after the load"), "{shown}");
        assert!(shown.contains("Eventual mode was not linearizable: n"), "{shown}");
    }
}
