//! Sizes, classic rounds, chosen faults, a shared medium and exported charts.

use std::fs;

use super::file;
use super::questions::{KINDS, P50, column, compare};

#[test]
fn classic_push_takes_the_rounds_of_the_textbook() {
    let report = compare(
        "--simulate --strategies classic-push --nodes 16,200 --fanout 1,3 --writes 20 --rate 10",
    );
    assert_eq!(report["format_version"], 9);
    let cases = [(16.0, 1.0), (16.0, 3.0), (200.0, 1.0), (200f64, 3.0)];
    for (ms, (n, fanout)) in column(&report, P50).into_iter().zip(cases) {
        let formula = n.log(fanout + 1.0) + n.ln() / fanout;
        assert!((ms / 100.0 - formula).abs() < 1.5, "{n} nodes, fan-out {fanout}: {ms} ms");
    }
    for kind in KINDS {
        // With all peers as partners, the first round is enough. The simulator's rounds are exactly on time.
        let report = compare(&format!(
            "--strategies classic-push,classic-pull --fanout 4 --interval 500ms --writes 20 --rate 20 {kind}"
        ));
        let (time, bound) = (
            column(&report, "/converge_from_issue_ms/p90"),
            if kind.is_empty() { 900.0 } else { 502.0 },
        );
        assert!(time.iter().all(|ms| (100.0..bound).contains(ms)), "{time:?}");
    }
}

#[test]
fn a_chosen_node_fails_and_returns_on_time() {
    for kind in KINDS {
        let report = compare(&format!(
            "--down primary@300ms,2@300ms+3s --writes 100 --rate 100 --deadline 50s {kind}"
        ));
        assert_eq!(column(&report, "/converged"), column(&report, "/acked"));
        let worst = column(&report, "/converge_from_issue_ms/max");
        assert!(worst[0] < 2_000.0 && worst[1] > 2_500.0 && worst[3] > 2_500.0, "{worst:?}");
        assert_eq!(
            report["runs"][1]["plots"]["timeline"]["partitions"][0],
            serde_json::json!([0.3, 3.3])
        );
        // Only the loss of the primary makes writers wait.
        let waits = column(&report, "/ack_ms/max");
        assert!(kind.is_empty() || waits[2] > 3.0 * waits[3], "{waits:?}");
    }
    let folder = tempfile::tempdir().expect("a folder");
    let profile = file(
        &folder,
        "p.toml",
        "description = ''\ndown = ['1@100ms+1s', '1@500ms+1s']\ndefault.latency = '1ms'",
        0o600,
    );
    let report =
        compare(&format!("--simulate --profiles {profile} --shards 6 --writes 60 --rate 100"));
    let worst = column(&report, "/converge_from_issue_ms/max");
    assert!(worst.len() == 6 && worst.iter().all(|ms| *ms > 1_100.0), "{worst:?}");
}

/// A relay's span gets no pushes until its death is noticed, which takes real nodes under 2 s.
#[test]
fn simulated_nodes_notice_a_crash_in_time() {
    let report = compare(
        "--simulate --consistency eventual --nodes 25 --down 12 --interval 1s --writes 100 --rate 10 --even --keys 100000 --deadline 1m",
    );
    let [early, late] =
        [75, 95].map(|percent| column(&report, &format!("/plots/issue_to_all_ms/{percent}"))[0]);
    assert!(early < 5.0 && late > 100.0, "{early} {late}");
}

#[test]
fn all_links_share_the_medium() {
    let folder = tempfile::tempdir().expect("a folder");
    let profile = file(&folder, "p.toml", "description = ''\nmedium = '8 Mbit/s'", 0o600);
    for kind in KINDS {
        let report = compare(&format!(
            "--profiles {profile} --down 0 --consistency eventual --writes 40 --values 10kb --keys 100000 --deadline 1m {kind}"
        ));
        // Four copies of each value, at a megabyte per second.
        assert!(column(&report, "/seconds")[0] >= 1.6, "{kind}");
    }
}

#[test]
fn the_links_of_a_node_share_its_port() {
    let folder = tempfile::tempdir().expect("a folder");
    let profile = file(&folder, "p.toml", "description = ''\nport = '8 Mbit/s'", 0o600);
    for kind in KINDS {
        let report = compare(&format!(
            "--profiles {profile} --down 0 --consistency eventual --writes 5 --rate 5 --values 20kb --interval 1m {kind}"
        ));
        // Four copies, at a megabyte per second.
        assert!(column(&report, P50)[0] >= 80.0, "{kind}");
    }
}

/// One copy takes 400 ms. In a ring of 5, the writer sends two, and the farthest nodes get theirs after that.
#[test]
fn a_picture_travels_in_stripes_only_in_the_mesh() {
    let folder = tempfile::tempdir().expect("a folder");
    let profile = file(&folder, "p.toml", "description = ''\nport = '20 Mbit/s'", 0o600);
    let report = compare(&format!(
        "--simulate --profiles {profile} --topology mesh,ring --consistency eventual --writes 1 --values 1mb --interval 1m"
    ));
    let times = column(&report, P50);
    assert!((400.0..500.0).contains(&times[0]) && times[1] > 1_100.0, "{times:?}");
}

#[test]
fn a_size_sweep_is_exported_with_its_keys_and_its_command() {
    let folder = tempfile::tempdir().expect("a folder");
    let report = compare(&format!(
        "--simulate --nodes 4,16,300 --writes 5 --export {}",
        folder.path().display()
    ));
    assert_eq!(column(&report, "/nodes"), [4.0, 4.0, 16.0, 16.0, 300.0, 300.0]);
    let chart =
        fs::read_to_string(folder.path().join("01-time-from-issue-to-all.svg")).expect("a chart");
    for part in ["Nodes (log scale)", "theory", "rounds only", "--nodes 4,16,300"] {
        assert!(chart.contains(part), "{part}");
    }
    assert!(folder.path().join("03-bytes-per-write.svg").exists());
}

#[test]
fn one_large_size_runs_and_its_page_may_lie_in_the_export() {
    let folder = tempfile::tempdir().expect("a folder");
    let out = folder.path().join("out");
    compare(&format!(
        "--simulate --nodes 1000 --writes 1 --export {0} --html {0}/a.html",
        out.display()
    ));
    assert!(out.join("a.html").exists() && out.join("rows.csv").exists());
}

#[test]
fn a_fault_takes_the_name_that_charts_show() {
    let folder = tempfile::tempdir().expect("a folder");
    let profile = file(&folder, "p.toml", "description = ''\ndown = 'n1@100ms'", 0o600);
    for kind in KINDS {
        let report = compare(&format!("--profiles {profile} --down n3@0s --writes 40 {kind}"));
        for run in report["runs"].as_array().expect("runs") {
            let lanes = run["plots"]["timeline"]["peers"].as_array().expect("lanes");
            let mut names: Vec<_> = lanes.iter().filter_map(|it| it["name"].as_str()).collect();
            names.sort_unstable();
            assert_eq!(names, ["n2", "n4", "n5"]);
        }
    }
}

#[test]
fn a_report_passes_against_itself_and_against_the_spelling_of_0_4() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = "--simulate --nodes 3 --writes 200 --rate 200 --down 0@100ms+1s";
    let own = compare(flags).to_string();
    assert!(own.contains("\"0@100ms+1s\""));
    for json in [own.replace("\"0@100ms", "\"primary@100ms"), own] {
        let baseline = file(&folder, "baseline.json", &json, 0o600);
        let report = compare(&format!(
            "{flags} --baseline {baseline} --fail-if p99>1.5x,ack.p50>1.5x,lost>1x"
        ));
        assert_eq!(report["crossed"], serde_json::json!([]));
    }
}

#[test]
fn the_layout_of_a_configuration_has_medians_and_names_its_means() {
    let report = compare("--simulate --consistency eventual --shards 4 --writes 60 --runs 3");
    let mut differs = false;
    for (at, row) in report["configurations"].as_array().unwrap().iter().enumerate() {
        for (key, mean) in row["layout"]["mean"].as_object().unwrap() {
            let runs = report["runs"].as_array().unwrap().iter();
            let runs = runs.filter(|it| it["layout"]["name"] == row["layout"]["name"]);
            let mut all = Vec::from_iter(runs.map(|it| it["layout"][key].as_f64().unwrap()));
            all.sort_by(f64::total_cmp);
            assert_eq!(
                (all.len(), row["layout"][key].as_f64()),
                (3, Some(all[1])),
                "{key} of row {at}"
            );
            assert!((mean.as_f64().unwrap() - all.iter().sum::<f64>() / 3.0).abs() < 0.01, "{key}");
            differs |= *mean != row["layout"][key];
        }
    }
    assert!(differs);
}
