//! `compare --peak`, with real processes. No assertion depends on their speed.

use std::fs;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::questions::{column, compare};
use super::refuses;
use crate::common::fixtures::{fixture, releases_from};
use crate::common::{eventually, quorumor, succeed};

const SMALL: &str = "--peak --quick --keys 20 --values 8 --deadline 1m";

#[test]
fn every_layout_ends_with_equal_replicas_in_both_modes() {
    let flags = "--nodes 2 --shards 2 --replicas 2 --workload ycsb-a --consistency eventual,strong";
    let report = compare(&format!("{SMALL} {flags}"));
    assert_eq!(column(&report, "/layout/replicas"), [2.0, 1.0, 2.0].repeat(2));
    assert_eq!(column(&report, "/convergence_ms/n"), [40.0, 0.0, 40.0].repeat(2));
    for run in report["runs"].as_array().unwrap() {
        let number = |name: &str| run[name].as_f64().unwrap();
        let operations = number("reads") + number("writes");
        assert!((0.4..0.6).contains(&(number("reads") / operations)), "{run}");
        assert_eq!(number("ops_per_second"), operations / number("seconds"));
        assert_eq!(
            number("projected_ops_per_second"),
            operations / number("busiest_thread_seconds")
        );
        assert_eq!(run["replicas_equal"], true);
    }
}

#[test]
fn a_saved_report_gives_the_same_page_and_table() {
    let folder = tempfile::tempdir().unwrap();
    let read = |name| fs::read_to_string(folder.path().join(name)).unwrap();
    // A node that inherited this variable would not start.
    let run = |line: &str| {
        succeed(
            quorumor().args(line.split(' ')).current_dir(&folder).env("QUORUMOR_CONFIG", "absent"),
        )
    };
    let table = run(&format!(
        "compare {SMALL} --threads 1,2 --workload ycsb-c --json a.json --csv a.csv --html b.html"
    ));
    assert!(table.contains("Durability:") && read("b.html").contains("Durability: none."));
    assert_eq!((run("report a.json"), read("a.html")), (table, read("b.html")));

    let mut report: Value = serde_json::from_str(&read("a.json")).unwrap();
    assert_eq!(report["durability"][0], "none");
    let line = format!("\neventual,ycsb-c,replicated,1,1,1,2,{},0,", report["runs"][1]["reads"]);
    assert!(read("a.csv").contains(&line), "{}", read("a.csv"));

    // Other tests may have saturated the machine.
    for (others_percent, words) in [
        (90, "Result: none, because other processes"),
        (0, "Result: 2 threads in place of 1 were"),
        (0, "With a core each, they are projected to be "),
    ] {
        (0..2).for_each(|run| report["runs"][run]["others_percent"] = others_percent.into());
        fs::write(folder.path().join("a.json"), report.to_string()).unwrap();
        let text = Vec::from_iter(run("report a.json").split_whitespace()).join(" ");
        assert!(text.contains(words), "{text}");
    }

    for field in ["command", "version", "error"] {
        report[field] = "<script>\x1b".into();
    }
    fs::write(folder.path().join("a.json"), report.to_string()).unwrap();
    assert!(!run("report a.json").contains('\x1b') && !read("a.html").contains("<script"));
}

#[test]
fn a_released_report_is_drawn_and_its_fields_are_still_written() {
    let current = compare(&format!("{SMALL} --nodes 1"));
    for file in releases_from("0.7.0").map(|it| fixture(&format!("peak-{it}.json"))) {
        let released: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
        let page = succeed(quorumor().args(["report", "--html", "-"]).arg(file));
        assert!(page.contains("--peak") && page.contains("equal"), "{page}");
        for (old, new) in [(&released, &current), (&released["runs"][0], &current["runs"][0])] {
            let lost = old.as_object().unwrap().keys().find(|name| new.get(name).is_none());
            assert_eq!(lost, None);
        }
    }
}

#[test]
fn a_released_report_of_large_values_gets_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    for release in ["0.7.0", "0.8.0"] {
        let small = fs::read_to_string(fixture(&format!("peak-{release}.json"))).unwrap();
        let large = small.replace("--values 8 ", "--values 8192 ");
        let current = large.replace(release, env!("CARGO_PKG_VERSION"));
        for (report, warns) in [(small, false), (large, true), (current, false)] {
            let file = super::file(&folder, "peak.json", &report, 0o600);
            let page = succeed(quorumor().args(["report", "--html", "-"]).arg(file));
            assert_eq!(page.contains("travelled only once"), warns, "{report}");
        }
    }
}

#[test]
fn flags_that_would_have_no_effect_are_refused() {
    for (flags, advice) in [
        ("--simulate", "with --simulate"),
        ("--interval 100ms", "with --interval"),
        ("--strategies push", "with --strategies"),
        ("--fail-if lost>0", "with --fail-if"),
        ("--down 1", "with --down"),
        ("--consistency session", "eventual and strong"),
        ("--workload append", "one writer"),
        ("--threads 2,2", "2 twice"),
        ("--nodes 33", "1 to 32"),
        ("--nodes 2 --shards 4 --replicas 3", "raise --nodes"),
        ("--values 1mb", "lower --keys"),
    ] {
        refuses(
            &Vec::from_iter(["compare", "--peak"].into_iter().chain(flags.split(' '))),
            2,
            &[advice],
        );
    }
}

#[test]
fn no_node_or_folder_outlives_the_command_and_a_dead_node_fails_it() {
    let read = |path: String| fs::read_to_string(path).unwrap_or_default();
    let is_node = |id: &i32| read(format!("/proc/{id}/cmdline")).contains("--ready-file");
    for kills_node in [false, true] {
        let (folder, mut command) = (tempfile::tempdir().unwrap(), quorumor());
        command.args(["compare", "--peak", "--nodes", "2"]).env("TMPDIR", folder.path());
        let mut compare = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let nodes = eventually("two nodes", || {
            let threads = fs::read_dir(format!("/proc/{}/task", compare.id())).ok()?.flatten();
            let children: String =
                threads.map(|it| read(format!("{}/children", it.path().display()))).collect();
            let nodes =
                Vec::from_iter(children.split_whitespace().flat_map(str::parse).filter(is_node));
            (nodes.len() == 2).then_some(nodes)
        });
        if kills_node {
            kill_process(Pid::from_raw(nodes[0]).unwrap(), Signal::KILL).unwrap();
        } else {
            compare.kill().unwrap();
        }
        let output = compare.wait_with_output().unwrap();
        assert_eq!(output.status.code(), kills_node.then_some(1), "{output:?}");
        eventually("the nodes' end", || (!nodes.iter().any(is_node)).then_some(()));
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
    }
}
