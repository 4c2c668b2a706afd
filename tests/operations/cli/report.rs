//! What `compare` measures beyond times, and the HTML report of `compare --html` and `report`.

use std::fs;

use serde_json::Value;

use super::{file, refuses, run};
use crate::common::fixtures::{fixture, releases_from};

/// Written by release 0.1.0; the file names its command.
const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/compare-0.1.0.json");

/// Written by release 0.2.0, in format 2.
const WITH_PLOTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/compare-0.2.0.json");

/// Written by release 0.3.0, in format 3.
const WITH_CONDITION: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/compare-0.3.0.json");

/// Written by release 0.4.0, in format 4.
const WITH_FAULT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/compare-0.4.0.json");

/// Written by release 0.5.0, in format 5.
const WITH_VOTERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/compare-0.5.0.json");

/// Written by release 0.6.0, in format 6.
const WITH_TREE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/compare-0.6.0.json");

/// Written by release 0.6.0, in format 6, with [`CUT`].
const WITH_CUT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/compare-0.6.0-split.json");

/// Written by release 0.7.0, in format 7.
const BY_DOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/compare-0.7.0.json");

/// Written by release 0.8.0, in format 8.
const WITH_PORTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/compare-0.8.0.json");

/// Most writes are issued during the cut, from 1 s to 4 s, and many lose a conflict.
const CUT: &str = "compare --simulate --consistency eventual --strategies eager+push-pull --profiles split \
    --topology tree3 --keys 2 --writes 100 --rate 25 --runs 1";

fn output(words: &str, more: &[&str]) -> String {
    let finished = run(&[&words.split_whitespace().collect::<Vec<_>>(), more].concat());
    assert!(finished.status.success(), "{words}: {}", finished.stderr);
    finished.stdout
}

fn compare(flags: &str) -> Value {
    let words = format!("compare --runs 1 --strategies eager+push-pull --json - {flags}");
    serde_json::from_str(&output(&words, &[])).expect("JSON")
}

#[test]
fn older_writes_win_after_a_partition_only_with_lamport_clocks() {
    let report = compare("--simulate --profiles split --clock lamport,hybrid --even --keys 50");
    let rows = report["configurations"].as_array().expect("rows");
    let won = |row: usize| rows[row]["inversions"]["older_won"].as_u64().expect("a count");
    assert!(rows.len() == 3 && rows[1]["clock"] == "hybrid");
    assert!(won(0) > 20, "{}", won(0));
    assert_eq!((won(1), won(2)), (0, 0));
    assert!(report["command"].as_str().expect("text").ends_with("--clock lamport,hybrid"));
    assert_eq!(
        report["runs"][0]["plots"]["timeline"]["partitions"][0],
        serde_json::json!([1.0, 4.0])
    );
}

#[test]
fn no_write_behind_a_cut_reaches_all_nodes_before_the_heal() {
    let flags = "compare --consistency eventual --strategies eager+push-pull --profiles split --nodes 4 --keys 2 \
        --writes 80 --rate 20 --runs 1";
    for kind in ["--simulate", "--simulate --shards 2 --replicas 4", ""] {
        let folder = tempfile::tempdir().expect("a folder");
        output(&format!("{flags} {kind} --export"), &[&folder.path().display().to_string()]);
        let mut writes = csv::Reader::from_path(folder.path().join("writes.csv")).expect("a table");
        let mut behind = 0;
        for write in writes.records().map(|it| it.expect("a line")) {
            // The second row has one replica of each shard.
            let [issued, to_all] = [5, 7].map(|at| write[at].parse().unwrap_or(f64::INFINITY));
            if &write[0] != "1" && (1_100.0..3_900.0).contains(&issued) {
                assert!((3_900.0..20_000.0).contains(&(issued + to_all)), "{kind}: {write:?}");
                behind += 1;
            }
        }
        assert!(behind > 30, "{kind}: {behind}");
    }
}

#[test]
fn the_share_of_conflicts_is_shown_where_writes_lost() {
    let flags = "--simulate --profiles split --nodes 3 --keys 2 --writes 100 --rate 25";
    let share = format!("{:.2}", compare(flags)["runs"][0]["conflicts"].as_f64().expect("a count"));
    let words = format!("compare --runs 1 --strategies eager+push-pull {flags}");
    let sentence = format!("Conflicts discarded {share} % of the writes in eventual mode.");
    let text = output(&words, &["--short"]);
    assert!(text.contains("in 1s conflicts") && text.contains(&format!(" {share}% ")), "{text}");
    assert!(text.replace('\n', " ").contains(&sentence), "{text}");
    let page = output(&words, &["--html=-"]).replace('\u{a0}', " ");
    let screen = page.split("<details><summary>").next().expect("the unfolded part");
    assert!(screen.contains("<th>Conflicts") && screen.contains(&sentence), "{screen}");
    let clocks = output(&words, &["--short", "--clock=lamport,hybrid"]);
    assert!(clocks.contains("Conflicts\n") && clocks.lines().all(|it| it.len() <= 80), "{clocks}");
    let calm =
        output("compare --simulate --profiles lan --nodes 3 --writes 5 --runs 1 --short", &[]);
    assert!(!calm.to_lowercase().contains("conflicts"), "{calm}");
}

#[test]
fn ratios_to_a_report_that_is_timed_by_stamp_get_a_warning() {
    const NOTE: &str = "when a write counts as arrived";
    let output =
        |words, more: &[&str]| Vec::from_iter(output(words, more).split_whitespace()).join(" ");
    let folder = tempfile::tempdir().expect("a folder");
    let json = file(&folder, "new.json", "", 0o600);
    let text = output(CUT, &["--baseline", WITH_CUT]);
    assert!(text.contains(NOTE), "{text}");
    output(CUT, &["--json", &json]);
    let [before, now] = [WITH_CUT, &json].map(|path| {
        let report: Value = serde_json::from_slice(&fs::read(path).expect("a file")).expect("JSON");
        report["runs"][0]["issue_to_all_ms"]["p50"].as_f64().expect("a time")
    });
    assert!(now > 2.0 * before, "{now} ms, and {before} ms before");
    for files in [[WITH_CUT, &json], [&json, WITH_CUT]] {
        let page = output("report --html -", &files);
        assert!(page.contains(NOTE) && page.contains("counts as present wherever the winner is"));
    }
    let released = releases_from("0.7.0")
        .map(|it| fixture(&format!("compare-{it}-split.json")).display().to_string());
    for baseline in released.chain([json]) {
        assert!(!output(CUT, &["--baseline", &baseline, "--fail-if", "p50>1.5x"]).contains(NOTE));
    }
}

#[test]
fn a_released_profile_with_ports_gives_its_released_times() {
    for release in releases_from("0.8.0") {
        let flags = format!(
            "compare --simulate --consistency eventual --strategies eager+push-pull --nodes 3 --values 20kb \
            --writes 100 --rate 5 --runs 1 --profiles ports.toml --baseline ../compare-{release}-ports.json \
            --fail-if p50>1.2x --fail-if p50<0.8x"
        );
        crate::common::succeed(
            crate::common::quorumor().args(flags.split(' ')).current_dir(fixture(release)),
        );
    }
}

#[test]
fn a_profile_that_a_release_has_saved_gives_its_released_times() {
    for release in releases_from("0.9.0") {
        let flags = format!(
            "compare --simulate --consistency strong --writes 100 --runs 1 --profiles saved.toml \
            --baseline ../compare-{release}-saved.json --fail-if ack.p50>1.2x --fail-if ack.p50<0.8x"
        );
        crate::common::succeed(
            crate::common::quorumor().args(flags.split(' ')).current_dir(fixture(release)),
        );
    }
}

#[test]
fn released_recordings_timelines_verdicts_and_plain_clients_are_drawn() {
    for (name, texts) in [
        ("compare-0.10.0-modes.json", ["One write", "slowed by n4"]),
        ("compare-0.10.0-partition.json", ["<svg", "refused"]),
        ("peak-0.10.0-plain.json", ["<svg", "plain"]),
        ("compare-0.11.0-modes.json", ["Where the time goes", "slowed by n4"]),
        ("compare-0.11.0-partition.json", ["<svg", "refused"]),
        ("peak-0.11.0-plain.json", ["<svg", "plain"]),
        ("compare-0.12.0-modes.json", ["no violation", "not linearizable"]),
        ("compare-0.12.0-partition.json", ["<svg", "not linearizable"]),
        ("peak-0.12.0-plain.json", ["<svg", "plain"]),
    ] {
        let page = output("report --html -", &[&fixture(name).display().to_string()]);
        assert!(texts.iter().all(|text| page.contains(text)), "{name} lacks one of {texts:?}");
    }
}

#[test]
fn stale_reads_are_measured_in_both_modes() {
    for kind in ["--simulate", ""] {
        let report = compare(&format!("--profiles wan --nodes 3 --writes 20 {kind}"));
        let [eventual, strong] = [0, 1].map(|run| &report["runs"][run]["stale_reads"]);
        assert!(eventual["reads"] == 40 && eventual["stale"].as_u64() > Some(30), "{eventual}");
        assert!(strong["reads"].as_u64() > Some(0) && strong["stale"] == 0, "{strong}");
    }
}

#[test]
fn plot_data_is_bounded() {
    let report =
        compare("--simulate --consistency eventual --profiles lan --nodes 30 --writes 1000");
    assert_eq!(report["format_version"], 9);
    let bytes = report["runs"][0]["plots"].to_string().len();
    assert!((1_000..12_000).contains(&bytes), "{bytes}");
}

#[test]
fn a_saved_comparison_gives_the_same_page_and_names_stay_text() {
    let folder = tempfile::tempdir().expect("a folder");
    let json = file(&folder, "a.json", "", 0o600);
    let flags =
        "compare --simulate --profiles lan --nodes 1,3 --runs 2 --writes 50 --html - --json";
    let page = output(flags, &[&json]);
    // One write, and folded: six comparisons, and three diagrams for each of three configurations.
    assert_eq!(page.matches("<figure>").count(), 16);
    output("report", &[&json]);
    assert!(fs::read_to_string(folder.path().join("a.html")).expect("the page") == page);

    let text = fs::read_to_string(&json).expect("JSON");
    fs::write(&json, text.replace("\"lan\"", "\"<u>\"").replace("\"n1\"", "\"<u>\""))
        .expect("ours");
    let page = output("report --html -", &[&json]);
    assert!(!page.contains("<u>") && page.contains("&lt;u&gt;"));
}

#[test]
fn each_form_of_a_report_has_the_durability() {
    let folder = tempfile::tempdir().expect("a folder");
    let [json, html] = ["a.json", "a.html"].map(|name| file(&folder, name, "", 0o600));
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ").to_lowercase();
    let small = "--runs 1 --nodes 3 --profiles loopback --consistency eventual";
    for (flags, durability) in [
        ("--simulate --writes 10 --short", "none"),
        ("--writes 10 --strategies eager+push-pull", "none"),
        ("--missed 10 --keys 10 --strategies eager+push-pull", "interval"),
    ] {
        let text = output(&format!("compare {small} {flags}"), &["--json", &json, "--html", &html]);
        for text in [text, fs::read_to_string(&html).expect("the page")] {
            let text = words(&text).replace(':', "");
            assert!(text.contains(&format!("durability {durability}.")), "{flags}: {text}");
        }
        let report: Value = serde_json::from_slice(&fs::read(&json).expect("ours")).expect("JSON");
        assert_eq!(report["runs"][0]["durability"][0], durability);
    }
    assert!(output("report --html -", &[WITH_PORTS]).contains("Durability: unknown."));
}

#[test]
fn a_released_report_is_drawn_and_compared() {
    let page = output("report --html -", &[RELEASED, RELEASED]);
    assert_eq!(page.matches("<figure>").count(), 3);
    assert!(page.contains("no plot data") && page.contains(">1.00</td>"));
    let latest = Vec::from_iter(
        releases_from("0.9.0")
            .map(|it| fixture(&format!("compare-{it}.json")).display().to_string()),
    );
    let earlier =
        [WITH_PLOTS, WITH_CONDITION, WITH_FAULT, WITH_VOTERS, WITH_TREE, BY_DOT, WITH_PORTS];
    for file in earlier.into_iter().chain(latest.iter().map(String::as_str)) {
        let page = output("report --html -", &[file, file]);
        assert!(page.matches("<figure>").count() > 3);
        assert!(!page.contains("no plot data") && page.contains(">1.00</td>"));
    }
}

#[test]
fn exported_tables_keep_their_released_columns() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = "compare --simulate --consistency eventual --strategies push-pull --profiles lan \
        --down 1@50ms --nodes 3 --writes 20 --runs 1 --export";
    output(flags, &[&folder.path().display().to_string()]);
    for (release, name) in
        releases_from("0.4.0").flat_map(|it| [(it, "rows.csv"), (it, "writes.csv")])
    {
        let [released, current] = [&*fixture(release), folder.path()].map(|folder| {
            let text = fs::read_to_string(folder.join(name)).expect("a table");
            format!("{},", text.lines().next().expect("a header"))
        });
        assert!(current.starts_with(&released), "{name} has {current} and had {released}");
    }
}

#[test]
fn unusable_files_are_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    for (text, advice) in [
        ("a,b", "compare --json"),
        (r#"{"runs":[]}"#, "no runs"),
        (r#"{"format_version":99}"#, "upgrade"),
    ] {
        refuses(&["report", &file(&folder, "a.json", text, 0o600)], 2, &["a.json", advice]);
    }
    let json = file(&folder, "a.json", &fs::read_to_string(RELEASED).expect("JSON"), 0o600);
    refuses(&["report", &json, "--html", &json], 2, &["overwrite"]);
    let peak = fixture("peak-0.11.0.json").display().to_string();
    refuses(&["compare", "--baseline", &peak], 2, &["baseline", "--peak"]);
    refuses(&["compare", "--json", "-", "--html", "-"], 2, &["--html"]);
    refuses(&["compare", "--clock", "hybrid,hybrid"], 2, &["twice"]);
}
