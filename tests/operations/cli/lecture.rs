//! `compare NAME` and `compare lecture`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::questions::{column, compare};
use super::refuses;
use crate::common::{quorumor, succeed};

const NAMES: &str = "modes gossip partition scale-up scale-out layouts clocks reads operations failover recovery voters pictures lecture";

#[test]
fn the_simulated_lecture_makes_its_points_and_is_redrawn_from_its_json() {
    let folder = tempfile::tempdir().unwrap();
    let read = |name| fs::read_to_string(folder.path().join(name)).unwrap();
    let run = |line: &str| succeed(quorumor().args(line.split(' ')).current_dir(&folder));
    let text = run("compare lecture --simulate --runs 1 --json a.json --html b.html");
    assert_eq!((&run("report a.json"), read("a.html")), (&text, read("b.html")));
    let page = read("a.html");
    let sections = Vec::from_iter(page.split("<h2>").skip(1));
    let points = [
        "5 failures when replicated, none when partitioned and 2 with both",
        "more messages",
        "That growth is logarithmic",
        "and lost none",
        "Hybrid clocks followed real time better",
        "would need 7600 ms",
        "losing the primary paused writes",
        "stale only locally",
        "1.0 MB, replicating the data took",
        "100 writes, a returning node caught up",
        "3, 5 and 7 voters survived 1, 2 and 3 failures.",
    ];
    assert!(sections.len() == points.len() && page.contains("scale-up, scale-out"), "{text}");
    for (section, point) in sections.into_iter().zip(points) {
        assert!(section.contains(point), "{point}: {text}");
        assert_ne!(section.contains("<figure>"), section.contains("<table"), "{point}");
    }
    let (_, in_strong_mode) = page.split_once("writes; strong mode refused").unwrap();
    assert!(in_strong_mode.split('.').next().unwrap().ends_with("and lost none"), "{text}");
    fs::write(
        folder.path().join("a.json"),
        read("a.json").replace("\"wifi\"", r#""<script>\u001b""#),
    )
    .unwrap();
    assert!(!run("report a.json").contains('\x1b') && !read("a.html").contains("<script"));
}

#[test]
fn an_interrupted_lecture_keeps_its_finished_questions_and_fails() {
    let mut command = quorumor();
    command.args(["compare", "lecture", "--quick", "--runs=1", "--html=-"]);
    let mut lecture = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(lecture.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(progress.any(|it| it.starts_with("2/13 scale-out")));
    // Its second question takes at least 6 s.
    std::thread::sleep(std::time::Duration::from_millis(500));
    kill_process(Pid::from_child(&lecture), Signal::INT).unwrap();
    let output = lecture.wait_with_output().unwrap();
    let page = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1));
    assert!(page.contains("<h2>Do more threads") && page.contains("recovery, voters."), "{page}");
}

#[test]
fn flags_override_the_defaults_and_the_printed_command_repeats_them() {
    let report = compare("pictures --nodes 3,4 --values 200kb --mode strong --runs 1");
    assert_eq!(column(&report, "/nodes"), [3.0, 4.0]);
    assert_eq!(column(&report, "/port_mbit"), [20.0; 2]);
    assert!(report["question"] == "pictures" && report["runs"][0]["consistency"] == "strong");
    let command = report["command"].as_str().unwrap();
    assert_eq!(compare(command.strip_prefix("quorumor compare ").unwrap()), report);
}

#[test]
fn a_returning_and_a_new_node_meet_the_same_voters() {
    for flags in
        ["--simulate --nodes 3", "--simulate --nodes 5", "--simulate --nodes 7", "--deadline 1m"]
    {
        let report =
            compare(&format!("{flags} --consistency strong --missed 10 --keys 300 --runs 1"));
        let [voters, bytes] = ["/voters", "/catch_up_bytes"].map(|it| column(&report, it));
        assert!(voters[0] == voters[1] && bytes[0] < bytes[1], "{flags}: {voters:?}, {bytes:?}");
    }
}

#[test]
fn a_baseline_with_other_hot_keys_or_voters_is_another_experiment() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("old.json");
    for (flags, field, old, difference) in [
        ("--workload ycsb-a --writes 200", "zipf_ranks", None, "hottest keys"),
        ("--missed 100 --keys 10", "voters", Some(5), "number of voters"),
    ] {
        let flags = format!("--simulate --consistency strong --runs 1 {flags}");
        let mut report = compare(&flags);
        let current = report["runs"][0][field].clone();
        for (value, has_note) in [(current.clone(), false), (old.into(), true)] {
            report["runs"][0][field] = value;
            fs::write(&file, report.to_string()).unwrap();
            let again = compare(&format!("{flags} --baseline {}", file.display()));
            assert_eq!(again["runs"][0][field], current);
            assert_eq!(again["notes"].to_string().contains(difference), has_note);
        }
    }
}

#[test]
fn mistakes_name_the_default_or_the_order() {
    for (line, advice) in [
        ("scale-up --simulate", "defaults of `scale-up` are --peak"),
        ("voters --attach", "link test --save"),
        ("failover --attach --down 1", "would harm the cluster"),
        ("--attach --against a=redis://127.0.0.1:1", "from outside"),
        ("--attach --challenge 3b --program true", "your own program"),
        ("--attach modes --writes 0", "quorumor compare modes --attach"),
        ("lecture --nodes 3", "--nodes with a single question"),
        ("lecture --runs 0", "--runs 0"),
        ("modes --threads 2", "--peak"),
        ("voter", "voters"),
    ] {
        refuses(&Vec::from_iter(["compare"].into_iter().chain(line.split(' '))), 2, &[advice]);
    }
}

#[test]
fn the_help_lists_the_names_in_80_columns() {
    for line in ["--help", "-h", "compare --help", "compare -h"] {
        let help = succeed(quorumor().args(line.split(' ')));
        assert_eq!(help.lines().find(|it| it.chars().count() > 80), None);
        assert!(line.starts_with('-') || NAMES.split(' ').all(|it| help.contains(it)), "{help}");
    }
}

/// The answer on one line.
fn answer(line: &str) -> String {
    let text =
        succeed(quorumor().args(["compare", "--simulate", "--runs=1"]).args(line.split(' ')));
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn a_failing_node_strands_writes_with_rounds_alone_and_none_in_strong_mode() {
    let flags = "--down primary@1s --strategies push-pull --interval 1s";
    let said = answer(&format!("failover {flags}"));
    assert!(
        said.contains("writes only at the dead node") && said.contains("lost no write"),
        "{said}"
    );
    let report = compare(&format!("failover --simulate --consistency eventual {flags}"));
    assert!(column(&report, "/stranded")[0] > 0.0 && column(&report, "/lost") == [0.0]);
    assert!(compare(&format!("--simulate {flags}"))["runs"][0]["stranded"].is_null());
}

#[test]
fn a_failover_can_lose_writes_with_eager_push_and_in_strong_mode() {
    let flags = "failover --rate 10 --writes 20";
    let said = answer(&format!(
        "{flags} --consistency eventual --strategies eager+push-pull --profiles narrow --values 1mb --deadline 1m"
    ));
    assert!(said.contains("writes only at the dead node"), "{said}");

    // Both voters that have the writes fail for good.
    let folder = tempfile::tempdir().unwrap();
    let links = "description = 'a'\ndown = ['n1@1s', 'n2@1s']\ndownlinks.2 = '100 kbit/s'";
    let profile = super::file(&folder, "a.toml", links, 0o600);
    let line = format!(
        "compare {flags} --simulate --runs 1 --consistency strong --nodes 3 --values 10kb --deadline 5s --down 0 --profiles {profile}"
    );
    let done = super::run(&Vec::from_iter(line.split(' ')));
    let said = Vec::from_iter(done.stdout.split_whitespace()).join(" ");
    assert!(
        done.status.code() == Some(5) && said.contains("acknowledged writes got lost"),
        "{said}"
    );
    assert!(said.contains(", and lost ") && !said.contains("lost no write"), "{said}");
}

#[test]
fn answers_hold_on_other_links_and_compare_the_list_that_was_typed() {
    for (line, words) in [
        ("voters --profiles glomers", "survived 1, 2 and 3 failures"),
        ("partition --profiles wifi", "5 of 5 nodes in eventual mode and 3 of 5 nodes in strong"),
        (
            "failover --profiles wan --consistency strong --down primary@1s+2s",
            "left writes waiting",
        ),
        ("partition", "ventual mode discarded"),
        ("layouts --nodes 3,4 --writes 30 --consistency eventual", "With 3 nodes"),
    ] {
        let said = answer(line);
        assert!(said.contains(words), "{line}: {said}");
    }
}

#[test]
fn the_limit_of_pictures_ignores_absent_nodes_and_a_report_names_another_model() {
    let folder = tempfile::tempdir().unwrap();
    let reports = ["port = '20 Mbit/s'\nports.30 = '2 Mbit/s'", "default.bandwidth = '20 Mbit/s'"]
        .map(|links| {
            let profile =
                super::file(&folder, "a.toml", &format!("description = 'a'\n{links}"), 0o600);
            compare(&format!("pictures --nodes 3 --values 200kb --profiles {profile}"))
        });
    assert_eq!(column(&reports[0], "/port_mbit")[0], 20.0);
    let [old, new] = [0, 1]
        .map(|at| super::file(&folder, &format!("{at}.json"), &reports[at].to_string(), 0o600));
    for (other, differs) in [(&old, false), (&new, true)] {
        let page = succeed(quorumor().args(["report", &old, other, "--html=-"]));
        assert_eq!(page.contains("different experiments"), differs);
    }
}

#[test]
fn one_limited_port_is_reported_and_is_no_limit_for_other_writers() {
    let folder = tempfile::tempdir().unwrap();
    let profile = super::file(&folder, "a.toml", "description = 'a'\nports.4 = '20 Mbit/s'", 0o600);
    let flags = format!("pictures --nodes 5 --writes 9 --values 20kb --profiles {profile}");
    let mut report = compare(&flags);
    assert_eq!((column(&report, "/port_mbit"), &report["format_version"]), (vec![20.0], &9.into()));
    let new = super::file(&folder, "new.json", &report.to_string(), 0o600);
    assert!(!succeed(quorumor().args(["report", &new])).contains("One copy alone"));

    // As 0.9.0 wrote it.
    let run = report["runs"][0].as_object_mut().unwrap();
    run.retain(|name, _| name != "writer_port_unlimited");
    run["port_mbit"] = Value::Null;
    let old = super::file(&folder, "old.json", &report.to_string(), 0o600);
    assert!(!succeed(quorumor().args(["report", &old, &new])).contains("different experiments"));
}

#[test]
fn a_limited_port_changes_no_csv_column() {
    let folder = tempfile::tempdir().unwrap();
    let profile = super::file(&folder, "a.toml", "description = 'a'\nports.4 = '20 Mbit/s'", 0o600);
    let header = |profiles: &str| {
        let flags = "compare --simulate --nodes 5 --writes 9 --runs 1 --csv - --profiles";
        let csv = succeed(quorumor().args(flags.split(' ')).arg(profiles));
        csv.lines().next().unwrap().to_owned()
    };
    assert_eq!(header(&format!("{profile},lan")), header("lan"));
}

#[test]
fn the_rounds_that_failover_adds_need_no_baseline_and_cross_no_fixed_bound() {
    let folder = tempfile::tempdir().unwrap();
    let flags = "failover --simulate --consistency eventual --rate 50 --writes 120";
    let save = |name, report: Value| super::file(&folder, name, &report.to_string(), 0o600);
    // 0.8.0 had only this strategy.
    let old = save("old.json", compare(&format!("{flags} --strategies eager+push-pull")));
    let report = compare(&format!("{flags} --baseline {old} --fail-if issue.p50>50ms,p50>1.5x"));
    assert!(column(&report, "/converge_from_issue_ms/p50").iter().any(|it| *it > 50.0));

    let new = save("new.json", report);
    let crossed = |more: &str| {
        let line = format!("compare {flags} --runs 1 --json - {more}");
        let done = super::run(&Vec::from_iter(line.split(' ')));
        serde_json::from_str::<Value>(&done.stdout).unwrap()["crossed"].as_array().unwrap().len()
    };
    assert_eq!(crossed(&format!("--baseline {new} --fail-if issue.p50==1x")), 4);
    assert_eq!(crossed("--strategies eager+push-pull,push-pull --fail-if issue.p50>50ms"), 2);
}

#[test]
fn an_edited_profile_is_another_experiment_and_a_reworded_one_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let measure = |profile: &str, more: &str| {
        let profile = super::file(&folder, "a.toml", profile, 0o600);
        compare(&format!(
            "--simulate --consistency strong --runs 1 --writes 100 --profiles {profile}{more}"
        ))
    };
    let save = |name, report: &Value| super::file(&folder, name, &report.to_string(), 0o600);
    let old =
        save("old.json", &measure("description = 'a'\nnodes = 3\ndefault.latency = '1ms'", ""));
    for (profile, differs) in [
        ("# Ours\ndefault = { latency = '1ms' }\nnodes = 3\ndescription = 'b'", false),
        ("description = 'a'\nnodes = 3\ndefault.latency = '30ms'", true),
    ] {
        let new = measure(profile, &format!(" --baseline {old}"));
        assert_eq!(new.to_string().contains("the profile's contents"), differs, "{profile}");
        let text = succeed(quorumor().args(["report", &old, &save("new.json", &new)]));
        assert_eq!(text.contains("the profile's contents"), differs, "{text}");
    }
}

#[test]
fn an_older_attached_report_of_large_values_gets_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    let mut report = compare("--simulate --consistency strong --runs 1 --writes 5 --values 20kb");
    report["runs"][0]["clock_error_ms"] = 0.1.into();
    let new = super::file(&folder, "new.json", &report.to_string(), 0o600);
    report["runs"][0]["network"] = Value::Null;
    let old = super::file(&folder, "old.json", &report.to_string(), 0o600);
    for (files, warns) in [(&[&new][..], false), (&[&old], true), (&[&old, &new], true)] {
        let page = succeed(quorumor().arg("report").args(files).arg("--html=-"));
        assert_eq!(page.contains("travelled only once"), warns, "{files:?}");
    }
}

#[test]
fn exported_nodes_have_the_numbers_of_the_profile() {
    let folder = tempfile::tempdir().unwrap();
    let links = "description = 'a'\ndefault.latency = '1ms'\nports.0 = '1 Mbit/s'";
    let profile = super::file(&folder, "a.toml", links, 0o600);
    for seed in 1..=4 {
        let export = folder.path().join(seed.to_string());
        compare(&format!(
            "--simulate --consistency strong --nodes 3 --runs 1 --seed {seed} --writes 20 --rate 0.2 --even --values 100kb \
             --profiles {profile} --export {}",
            export.display()
        ));
        for line in fs::read_to_string(export.join("writes.csv")).unwrap().lines().skip(1) {
            let cells = Vec::from_iter(line.split(','));
            assert_eq!(cells[3] == "0", cells[6].parse::<f64>().unwrap() > 700.0, "{seed}: {line}");
        }
    }
}
