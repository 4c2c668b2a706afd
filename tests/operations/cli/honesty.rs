//! `compare` says what its numbers leave out, and throws nothing away.

use std::fs;
use std::process::{Command, Stdio};

use super::questions::{P50, column, compare};
use super::{file, run};
use crate::common::{eventually, quorumor, succeed};

/// All output of a simulated comparison, on one line.
pub(super) fn text(flags: &str) -> String {
    let done = run(&format!("compare --simulate {flags}").split(' ').collect::<Vec<_>>());
    (done.stdout + &done.stderr).split_whitespace().collect::<Vec<_>>().join(" ")
}

pub(super) fn assert_says(flags: &str, words: &str) {
    let text = text(flags);
    assert!(text.contains(words), "{flags}: no {words:?} in {text}");
}

#[test]
fn refused_writes_are_named() {
    assert_says("--shards 6 --down 1 --writes 60 --runs 1", "of 60 writes were not acknowledged");
}

#[test]
fn a_row_that_missed_the_deadline_is_not_the_best() {
    let text =
        text("--strategies eager+push --fanout 1,4 --profiles wan --writes 20 --deadline 100ms");
    assert!(
        text.contains("fan-out 1 (incomplete)")
            && text
                .contains("ms with fan-out 4. The cluster did not finish its work with fan-out 1."),
        "{text}"
    );
}

#[test]
fn the_answer_names_an_outage_and_no_loser_of_a_tie() {
    assert_says(
        "--runs 1 --writes 40 --down 0,3",
        "refused requests with 3 down. Over all runs in strong mode, 40 writes got no acknowledgement.",
    );
    assert_says(
        "--runs 1 --writes 40 --consistency strong --down 3,4",
        "Result: the cluster refused requests with 3 down, and in 1 other row. Over all runs, 80 writes got no acknowledgement.",
    );
}

#[test]
fn the_result_names_the_writes_that_were_left_undone() {
    for (flags, words) in [
        (
            "--strategies push --interval 20ms,1h --deadline 1s",
            "60 writes did not reach every node",
        ),
        (
            "--consistency strong --profiles split --rate 5 --deadline 1ms",
            "writes got no acknowledgement",
        ),
        (
            "--shards 3 --profiles split --rate 5 --deadline 1ms --consistency strong",
            "writes got no acknowledgement",
        ),
    ] {
        let text = text(&format!("{flags} --writes 20"));
        let (notes, result) = text.split_once("Result: ").expect("a result");
        assert!(result.contains(words), "{text}");
        if words.starts_with("60 ") {
            assert!(notes.contains("60 of 60 writes had not reached every replica"), "{text}");
            continue;
        }
        // The result adds up the notes of all rows.
        let counts = notes.match_indices(" of 60 writes were not acknowledged");
        let refused: u32 = counts
            .map(|(at, _)| notes[..at].rsplit(' ').next().unwrap().parse::<u32>().unwrap())
            .sum();
        assert!(refused > 0 && result.contains(&format!(" {refused} {words}")), "{text}");
    }
}

#[test]
fn the_tail_is_shown_if_it_is_the_finding() {
    assert_says(
        "--profiles split --consistency session,strong --rate 40 --writes 200 --runs 1",
        "Writer's p99",
    );
}

#[test]
fn a_method_that_decides_the_result_is_named() {
    assert_says("--writes 3 --runs 1", "p99 is only its slowest write");
    assert_says("--nodes 50 --fanout 8,16 --writes 5 --runs 1", "the fan-out acts as 7");
    assert_says("--strategies classic-push --writes 5 --runs 1", "Rounds batch writes");
    assert_says(
        "--quick --profiles split --runs 1 --writes 300",
        "met only the writes that were still spreading",
    );
    assert_says("--profiles split --writes 5 --runs 1", "No partition was met");
    assert_says("--nodes 1,024 --writes 1 --runs 1 --consistency eventual", "comparing 1 and 024");
    assert_says("--rate 1,500 --writes 5 --runs 1", "comparing 1 and 500");
    assert_says(
        "--profiles wifi --nodes 10 --values 20kb --writes 30 --runs 1 --consistency eventual",
        "of the shared medium",
    );
    let plain = text("--consistency eventual,majority --writes 100 --runs 1");
    assert!(!plain.contains("Note"), "{plain}");
}

#[test]
fn a_pipe_gets_the_wide_table_and_definitions_need_asking() {
    let has = |flag| {
        let text = text(&format!("--writes 5 --runs 1 {flag}"));
        ["bytes/write", "by nearest rank", "writer waits"].map(|words| text.contains(words))
    };
    assert_eq!(has("--even"), [true, false, false]);
    assert_eq!(has("--wide"), [true, true, false]);
    assert_eq!(has("--short"), [false, false, true]);
}

#[test]
fn neighbouring_seeds_share_no_run() {
    let seeds = |seed| {
        column(&compare(&format!("--simulate --down 0 --writes 1 --runs 3 --seed {seed}")), "/seed")
    };
    let (one, two) = (seeds(1), seeds(2));
    assert!(one.iter().all(|seed| !two.contains(seed)), "{one:?} {two:?}");
}

#[test]
fn theory_includes_the_latency_of_the_links() {
    let report = compare(
        "--simulate --consistency eventual --strategies push,pull,push-pull --profiles glomers --nodes 12,40 --writes 200 --rate 50",
    );
    for (measured, rounds) in
        column(&report, P50).into_iter().zip(column(&report, "/rounds_expected/p50"))
    {
        assert!((measured / (100.0 * rounds) - 1.0).abs() < 0.2, "{measured} ms, {rounds} rounds");
    }
}

#[test]
fn the_replicated_layout_is_as_stale_beside_the_others() {
    let stale = |flags| {
        compare(&format!("--simulate --consistency eventual --nodes 6 --writes 30 {flags}"))["runs"]
            [0]["stale_reads"]
            .clone()
    };
    assert_eq!(stale("--shards 2"), stale("--down 0"));
}

#[test]
fn simulated_shards_form_with_any_seed() {
    for seed in 1..=12 {
        let report = compare(&format!(
            "--simulate --shards 4 --consistency strong --writes 5 --seed {seed}"
        ));
        assert_eq!(column(&report, "/converged"), [5.0; 3]);
    }
}

#[test]
fn ratios_come_first_and_include_catching_up() {
    let (folder, flags) =
        (tempfile::tempdir().expect("a folder"), "--missed 100 --keys 5 --runs 1");
    let json = file(&folder, "a.json", &compare(&format!("--simulate {flags}")).to_string(), 0o600);
    assert_says(&format!("{flags} --baseline {json}"), "catch-up time");
    let page = run(&["report", &json, &json, "--html=-"]).stdout;
    let first = page.split("<details").next().expect("a first screen");
    for part in ["<h1>How does B differ", "Time to agree", ">1.00</td>"] {
        assert!(first.contains(part), "{part}: {first}");
    }
    assert!(page.split("Appendix").nth(1).is_some_and(|it| it.contains("--missed")), "{page}");
}

#[test]
fn an_interrupted_comparison_reports_its_finished_runs() {
    for kind in ["--simulate", "--even"] {
        let folder = tempfile::tempdir().expect("a folder");
        let flags = "compare --runs=1000 --writes=50 --export=out --json=-".split(' ');
        let child = quorumor()
            .args(flags)
            .arg(kind)
            .current_dir(&folder)
            .stdout(Stdio::piped())
            .spawn()
            .expect("a start");
        let lines = || {
            fs::read_to_string(folder.path().join("out/writes.csv"))
                .map_or(0, |it| it.lines().count())
        };
        eventually("a finished run", || (lines() > 50).then_some(()));
        succeed(Command::new("kill").args(["-INT", &child.id().to_string()]));
        let done = child.wait_with_output().expect("an end");
        let report = serde_json::from_slice(&done.stdout).expect("JSON");
        assert_eq!(
            (done.status.code(), 1 + 50 * column(&report, "/writes").len()),
            (Some(1), lines())
        );
        assert!(report["notes"].to_string().contains("is incomplete"));
    }
}

#[test]
fn an_incomplete_row_has_no_ratio() {
    let folder = tempfile::tempdir().expect("a folder");
    let report = compare("--simulate --consistency strong --down 3 --writes 5").to_string();
    let json = file(&folder, "a.json", &report.replace("\"acked\":0", "\"acked\":1"), 0o600);
    assert!(!run(&["report", &json, &json, "--html=-"]).stdout.contains(">1.00</td></tr>"));
}

#[test]
fn classic_rounds_stand_beside_ours_with_a_formula_only_where_it_holds() {
    assert_says(
        "--writes 5 --strategies classic-push,eager+push,push",
        "push as with eager+push (",
    );
    let slow = text("--writes 5 --strategies classic-push --profiles wan --interval 20ms");
    let rounds =
        slow.rsplit("number of rounds was ").next().and_then(|it| it.split(" with ").next());
    assert!(rounds.is_some_and(|it| it.parse::<f64>().is_ok()), "{slow}");
}

#[test]
fn the_failing_primary_holds_a_shard() {
    assert_says(
        "--shards 4 --down primary@100ms --consistency eventual --writes 80 --runs 1",
        "partitioned (incomplete)",
    );
}

#[test]
fn an_interruption_leaves_no_temporary_directory() {
    for pause in [0, 5, 20, 300, 400, 500] {
        let folder = tempfile::tempdir().expect("a folder");
        let entries = || fs::read_dir(&folder).expect("a folder").count();
        let mut command = quorumor();
        command.args(["compare", "--missed=20000"]).env("TMPDIR", folder.path());
        let mut child = command.stdout(Stdio::null()).spawn().expect("a start");
        eventually("a directory", || (entries() > 0).then_some(()));
        std::thread::sleep(std::time::Duration::from_millis(pause));
        succeed(Command::new("kill").args(["-INT", &child.id().to_string()]));
        assert_eq!((child.wait().expect("an end").code(), entries()), (Some(1), 0));
    }
}
