//! `compare --workload` and `--read-at`, and the load that is not typed.

use serde_json::{Value, json};

use super::questions::{KINDS, column, compare};
use super::{file, refuses, run};

const PLACES: &str = "--consistency strong --read-at primary,backup,non-voter,local";

/// Simulates 3 nodes, whose links take exactly 10 ms.
fn on_even_links(flags: &str) -> Value {
    let folder = tempfile::tempdir().expect("a folder");
    let profile =
        file(&folder, "even.toml", "description = 'even'\n[default]\nlatency = '10ms'", 0o600);
    compare(&format!("--simulate --profiles {profile} --nodes 3 --even {flags}"))
}

fn assert_page_has(report: &Value, parts: &[&str]) {
    let folder = tempfile::tempdir().expect("a folder");
    let json = file(&folder, "report.json", &report.to_string(), 0o600);
    let page = run(&["report", &json, "--html=-"]).stdout.replace('\u{a0}', " ");
    let page = page.split_once("</style>").expect("a page").1;
    let screen = page.split_once("</table>").expect("bars").0;
    parts.iter().for_each(|part| assert!(screen.contains(part), "{part}: {screen}"));
}

/// A voter asks the 2 others, which is one round trip and 4 messages. A non-voter adds a round trip and 2 messages.
#[test]
fn a_read_costs_the_round_trips_and_messages_of_its_place() {
    let report = on_even_links(&format!("{PLACES} --workload ycsb-c --writes 40 --rate 20"));
    assert_eq!(column(&report, "/nodes"), [4.0; 4]);
    assert_eq!(column(&report, "/voters"), [3.0; 4]);
    assert_eq!(column(&report, "/read_p50_ms"), [20.0, 20.0, 40.0, 0.0]);
    assert_eq!(column(&report, "/read_p99_ms"), [20.0, 20.0, 40.0, 0.0]);
    let messages = column(&report, "/messages_per_operation");
    let beyond_idle = Vec::from_iter(messages.iter().map(|it| (it - messages[3]).round()));
    assert_eq!(beyond_idle, [4.0, 4.0, 6.0, 0.0]);
    let waits =
        "20.0 ms at the primary, 20.0 ms at a backup, 40.0 ms at a non-voter and 0 ms locally";
    assert_page_has(&report, &["<h1>Where do reads go, and what do they cost?", waits]);
}

#[test]
fn only_local_reads_are_stale_in_every_layout_and_with_a_voter_down() {
    for flags in ["primary,backup,non-voter --down 1", "backup --shards 2"] {
        let report = on_even_links(&format!("reads --writes 12 --read-at local,{flags}"));
        let mut stale = 0;
        for run in report["runs"].as_array().expect("runs") {
            assert_eq!(run["stale_reads"]["reads"], 12, "{flags}");
            assert!(run["stale_reads"]["stale"] == 0 || run["read_at"] == "local", "{flags}");
            stale += run["stale_reads"]["stale"].as_u64().expect("a count");
        }
        assert!(stale > 0, "{flags}");
        assert_page_has(&report, &["Reads were stale only locally"]);
    }
}

#[test]
fn real_nodes_answer_reads_at_each_place() {
    let report = compare(&format!("{PLACES} --nodes 3 --writes 10"));
    assert_eq!(column(&report, "/stale_reads/reads"), [10.0; 4]);
    assert_eq!(column(&report, "/stale_reads/stale")[..3], [0.0; 3]);
}

#[test]
fn without_a_majority_only_local_reads_are_answered() {
    let report = on_even_links(&format!("{PLACES} --workload ycsb-c --writes 10 --down 2"));
    assert_eq!(column(&report, "/reads_unanswered"), [10.0, 10.0, 10.0, 0.0]);
    assert_eq!(column(&report, "/pairs_available_percent"), [0.0, 0.0, 0.0, 100.0]);
    assert_page_has(&report, &["without an answer at the primary", "(with refusals)"]);
}

#[test]
fn each_mix_has_its_share_of_reads_and_its_command_repeats_it() {
    let report = compare("--simulate --nodes 3 --workload ycsb-a,ycsb-b,ycsb-c --writes 40");
    assert_eq!(column(&report, "/converged"), [20.0, 2.0, 0.0].repeat(2));
    assert_eq!(column(&report, "/stale_reads/reads"), [20.0, 38.0, 40.0].repeat(2));
    let command = report["command"].as_str().and_then(|it| it.strip_prefix("quorumor compare"));
    assert_eq!(compare(command.expect("a command"))["runs"], report["runs"]);
}

/// Operations on one key are 20 ms apart, or 1 ms, and a write takes 10 ms to arrive.
#[test]
fn a_read_of_a_mix_is_stale_only_while_a_write_is_under_way() {
    let report = on_even_links("--workload ycsb-a --keys 1 --writes 60 --rate 50,1000");
    let stale = column(&report, "/stale_reads/stale");
    assert!(matches!(stale[..], [0.0, 10.0..=30.0, 0.0, 0.0]), "{stale:?}");
}

/// After append i of 10 the value has 100,000 + 10 i bytes, which is 100,055 on average, for each of 2 peers.
#[test]
fn an_append_sends_the_value_in_eventual_mode_and_the_operation_in_strong_mode() {
    for kind in KINDS {
        let report =
            compare(&format!("--workload append --values 100kb --writes 10 --even {kind}"));
        let bytes = column(&report, "/bytes_per_write");
        assert_eq!(column(&report, "/converged"), [10.0; 2]);
        assert_eq!(column(&report, "/conflicts"), [0.0; 2]);
        // On real nodes the bytes depend on timing, but each peer needs the last value.
        assert!(10.0 * bytes[0] > 200_200.0 && bytes[1] < 10e3, "{bytes:?}");
        if !kind.is_empty() {
            assert!((200_110.0..201_500.0).contains(&bytes[0]) && bytes[1] < 3e3, "{bytes:?}");
            let sent =
                format!("10 bytes to 100.0 kB sent {:.1} kB in eventual mode", bytes[0] / 1e3);
            let ratio = format!("the data took {:.0} times the bytes", bytes[0] / bytes[1]);
            assert_page_has(&report, &["<h1>Replicate the operation or the data?", &sent, &ratio]);
        }
    }
}

/// On slow links, rounds often find a voter a slot behind. One copy of the value would add 10 kB per write.
#[test]
fn rounds_send_a_voter_no_value_that_the_log_gives_it() {
    let flags = "--simulate --workload append --values 1mb --mode strong --profiles lan,wifi";
    for more in ["--rate 10,100", "--down 1", "--shards 2 --nodes 3", "--strategies push,pull"] {
        let report = compare(&format!("{flags} {more}"));
        let bytes = column(&report, "/bytes_per_write");
        assert!(bytes.iter().all(|it| *it < 10e3), "{more}: {bytes:?}");
        assert!(column(&report, "/converged").iter().all(|it| *it == 100.0), "{more}");
    }
}

/// `split` heals after 4 s.
#[test]
fn the_load_outlasts_its_faults_by_a_second_unless_it_is_typed() {
    for (flags, writes) in [
        ("--profiles split", 500.0),
        ("--down primary@5s", 600.0),
        ("--down n2@1s+2s", 400.0),
        ("--down n2@1s", 300.0),
        ("--profiles split --writes 7", 7.0),
    ] {
        let base = "--simulate --quick --nodes 2 --mode eventual --strategies push --rate 100";
        assert_eq!(column(&compare(&format!("{base} {flags}")), "/writes"), [writes], "{flags}");
    }
}

#[test]
fn a_load_that_is_not_typed_is_the_baselines() {
    let folder = tempfile::tempdir().expect("a folder");
    let flags = "--simulate --nodes 2 --mode eventual --workload ycsb-a";
    let before = compare(&format!("{flags} --writes 220 --rate 70 --keys 9 --values 33"));
    let flags = format!("{flags} --baseline {}", file(&folder, "b", &before.to_string(), 0o600));
    assert_eq!(compare(&flags)["runs"], before["runs"]);
    let longer = compare(&format!("{flags} --writes 240"));
    assert_eq!(column(&longer, "/writes"), [120.0]);
    assert_eq!(
        longer["notes"],
        json!(["The load is the baseline's: --rate 70 --keys 9 --values 33."])
    );
}

#[test]
fn contradictions_are_refused_with_advice() {
    for (flags, advice) in [
        ("--workload ycsb-d", "ycsb-a"),
        ("--workload append,append", "append twice"),
        ("--workload append --read-at local", "has no reads"),
        ("--workload ycsb-a --consistency session", "leave out session"),
        ("--workload ycsb-a --missed 5", "--missed"),
        ("--read-at primary --consistency eventual", "add strong"),
        ("--read-at backup --nodes 2", "needs 3 voters"),
    ] {
        refuses(&Vec::from_iter(["compare"].into_iter().chain(flags.split(' '))), 2, &[advice]);
    }
}
