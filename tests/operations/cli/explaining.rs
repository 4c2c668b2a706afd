//! The pictures and the reasons of an answer, in simulated and local runs. A test plants a cause, or none, and checks
//! what the answer blames.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::file;
use super::questions::{KINDS, column, compare};
use crate::common::{quorumor, succeed};

const BOTH_MODES: &str = "--consistency eventual,strong --strategies eager+push-pull";

/// Returns the terminal's text on one line, and the page, that `report` makes of a JSON report.
fn redrawn(report: &Value) -> (String, String) {
    let folder = tempfile::tempdir().unwrap();
    let json = file(&folder, "a.json", &report.to_string(), 0o600);
    let text = succeed(quorumor().args(["report", &json]));
    let page = std::fs::read_to_string(folder.path().join("a.html")).unwrap();
    (Vec::from_iter(text.split_whitespace()).join(" "), page.replace("&#39;", "'"))
}

/// Simulates five nodes on a LAN, to whose profile `planted` is added.
fn compare_on(planted: &str, flags: &str) -> Value {
    let folder = tempfile::tempdir().unwrap();
    let lan = "description = 'a'\nnodes = 5\ndefault = { latency = '250us', jitter = '50us' }";
    let profile = file(&folder, "a.toml", &format!("{lan}\n{planted}"), 0o600);
    compare(&format!("{flags} --simulate --profiles {profile}"))
}

fn items(list: &Value) -> std::slice::Iter<'_, Value> {
    list.as_array().unwrap().iter()
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap()
}

#[test]
fn a_strong_write_goes_through_the_primary_and_an_eventual_one_waits_for_no_peer() {
    for kind in KINDS {
        let report = compare(&format!("modes {kind} --writes 60 --profiles wan --nodes 3"));
        let writes = |run: usize| items(&report["runs"][run]["explanation"]["writes"]);
        let kinds = |write: &Value| {
            let mut kinds = Vec::new();
            for arrow in items(&write["messages"]) {
                // No message is faster than the link.
                assert!(
                    number(&arrow["received_ms"]) - number(&arrow["sent_ms"]) > 35.0,
                    "{write}"
                );
                let kind = arrow["kind"].as_str().unwrap().to_owned();
                kinds.extend((!kinds.contains(&kind)).then_some(kind));
            }
            kinds
        };
        let pushed = writes(0).next().unwrap();
        assert_eq!(kinds(pushed), ["push"], "{pushed}");
        let mut arrivals = items(&pushed["messages"]).map(|it| number(&it["received_ms"]));
        assert!(arrivals.all(|ms| ms > number(&pushed["reply_ms"])), "{pushed}");

        let ordered = writes(1).find(|it| it["writer"] != it["primary"]).unwrap();
        assert_eq!(kinds(ordered), ["forward", "proposal", "vote", "decision"], "{ordered}");
        assert_eq!(ordered["messages"][0]["to"], ordered["primary"]);
        assert!(number(&ordered["reply_ms"]) > 4.0 * 35.0, "{ordered}");
        let by_rounds = BTreeSet::from_iter(writes(2).flat_map(kinds));
        assert_eq!(Vec::from_iter(by_rounds), ["delta", "digest"]);

        let (text, page) = redrawn(&report);
        assert!(text.contains("strong mode adds "), "{text}");
        let picture = page.split("<figure>").nth(1).unwrap().split("</figure>").next().unwrap();
        for word in ["Eventual", "Rounds only", "(primary)", "to primary", "votes", "digest"] {
            assert!(picture.contains(word), "{word}");
        }
    }
}

#[test]
fn a_read_after_the_reply_is_old_in_eventual_mode_and_waits_for_the_new_value_in_strong_mode() {
    for kind in KINDS {
        for layout in ["--nodes 3", "--nodes 4"] {
            let flags = format!("modes {kind} {BOTH_MODES} {layout} --writes 60 --profiles wan");
            let report = compare(&flags);
            for (run, is_stale) in [(0, true), (1, false)] {
                let writes = &report["runs"][run]["explanation"]["writes"];
                let write = items(writes).find(|it| it["read"].is_object()).expect(&flags);
                let read = &write["read"];
                assert!(read["is_stale"] == is_stale && read["peer"] != write["writer"], "{write}");
                assert!(number(&read["sent_ms"]) >= number(&write["reply_ms"]), "{write}");
                let wait_ms = number(&read["reply_ms"]) - number(&read["sent_ms"]);
                assert_eq!(
                    [wait_ms < 35.0, read["messages"] == json!([])],
                    [is_stale; 2],
                    "{write}"
                );
            }
            let page = redrawn(&report).1;
            assert!(page.contains("old value") && page.contains("new value"), "{flags}");
        }
    }
}

#[test]
fn a_fault_s_answer_names_the_voters_and_the_refusals_that_it_draws() {
    let (text, page) = redrawn(&compare("partition --simulate --nodes 4"));
    assert!(text.contains("2 of 4 nodes in strong mode, with only 3 voters"), "{text}");
    assert!(page.contains("(voter)"));
    for question in ["partition --shards 6 --nodes 6", "failover --down primary@1s --profiles wan"]
    {
        let report = compare(&format!("{question} --simulate --consistency strong"));
        let last = items(&report["runs"]).next_back().unwrap();
        let count = |fate: &str| last["fault_timeline"]["counts"][fate].as_u64().unwrap_or(0);
        let (refused, failed) = (count("refused"), count("refused") + count("unknown"));
        let text = redrawn(&report).0;
        let words = [format!("refused {refused} write"), format!("{failed} failed with it")];
        assert!(words.iter().any(|it| text.contains(it)), "{refused}: {text}");
    }
}

#[test]
fn a_planted_cause_is_named_with_its_peer() {
    let large = "--values 4kb --rate 10";
    for (planted, flags, words) in [
        ("link = [{ from = 1, to = 3, latency = '10ms' }]", "", "the long link between n2 and n4"),
        ("link = [{ from = 0, to = 4, latency = '20ms' }]", "", "n1 and n5"),
        ("link = [{ from = 0, to = '*', latency = '10ms' }]", "", "n1's distance"),
        ("link = [{ from = 0, to = '*', latency = '20ms' }]", "", "n1's distance"),
        (
            "link = [{ from = '0-2', to = '3-4', latency = '20ms' }]",
            "",
            "the distance of n4 and n5",
        ),
        ("ports.4 = '1 Mbit/s'", "", "n5's narrow uplink"),
        ("", "--loss 20%", "for lost packets"),
        ("link = [{ from = '3-4', to = '*', latency = '4ms' }]", "", "the distance of n4 and n5"),
        ("ports.3 = '2 Mbit/s'", large, "n4's narrow uplink"),
        ("downlinks.2 = '4 Mbit/s'", large, "n3's narrow downlink"),
        ("link = [{ from = 3, to = '*', loss = '10%' }]", "", "n4's lost packets"),
        ("", "--interval 2s --deadline 1m", "for the next round (every 2000 ms)"),
    ] {
        for seed in 1..=5 {
            let report = compare_on(planted, &format!("modes --seed {seed} {flags}"));
            let (text, page) = redrawn(&report);
            let has_narrow_port = planted.contains("bit/s");
            assert_eq!(text.contains("narrow "), has_narrow_port, "seed {seed}: {text}");
            assert!(text.contains(words) && page.contains(words), "seed {seed}, {planted}: {text}");
            // Strong mode pays more for n1 only until the primary has moved away from it.
            let added = text.split_once(" mode adds ").and_then(|it| it.1.split(". ").next());
            if let Some(added) = added.filter(|it| it.contains("n1's distance")) {
                assert!(added.contains("primary n1's distance"), "seed {seed}, {planted}: {text}");
            }
        }
    }
}

#[test]
fn the_answer_names_the_mechanism_or_the_port_and_both_times() {
    let narrow_uplink = "ports.1 = '1 Mbit/s'";
    for (planted, flags, words) in [
        ("port = '20 Mbit/s'", "modes --values 7kb --rate 10", "sending 4 copies in turn"),
        ("port = '20 Mbit/s'", "modes --values 1mb --rate 1 --writes 10", "for waits at ports"),
        (
            narrow_uplink,
            "modes --values 100kb --rate 2 --writes 20 --deadline 5m",
            "n2's narrow uplink",
        ),
        (narrow_uplink, "modes --values 2kb", "n2's narrow uplink"),
        (narrow_uplink, "modes --values 7kb --deadline 5m", "n2's narrow uplink"),
        (
            "link = [{ from = 4, to = '*', latency = '20ms' }]",
            "modes --shards 4 --replicas 5",
            "n5",
        ),
    ] {
        let report = compare_on(planted, flags);
        for run in items(&report["runs"]).filter(|run| run["eager"] == true) {
            for cause in items(&run["explanation"]["account"]["causes"]) {
                let expected =
                    if planted == narrow_uplink { ["sending", "n2"] } else { ["distance", "n5"] };
                assert_eq!([&cause["kind"], &cause["peers"][0]], expected, "{flags}: {cause}");
            }
        }
        if !flags.contains("--shards") {
            let (text, page) = redrawn(&report);
            assert!(
                text.contains(words) && text.contains("and strong mode in "),
                "{flags}: {text}"
            );
            assert!(
                page.contains("Where the time goes") && page.contains("Who is slow"),
                "{flags}"
            );
        }
    }
}

#[test]
fn the_sentence_and_the_picture_come_from_the_run_of_the_table() {
    let mut report =
        compare_on("link = [{ from = 4, to = '*', latency = '20ms' }]", "modes --runs 3");
    for run in report["runs"].as_array_mut().unwrap() {
        let median = number(&run["converge_from_issue_ms"]["p50"]);
        for write in items(&run["explanation"]["writes"]) {
            let ms = items(&write["peers"]).map(|it| number(&it["stored_ms"])).fold(0.0, f64::max);
            assert!(ms <= 1.5 * median && median <= 1.5 * ms, "{ms} ms of {median}");
        }
        if run["run"] == 0 {
            run["converge_from_issue_ms"]["p50"] = (10.0 * median).into();
            run["explanation"]["account"]["causes"] = json!([{ "kind": "disk", "peers": ["other"], "value": 1.0, "slows_median": true, "ms": 9.0 }]);
        }
    }
    let (text, page) = redrawn(&report);
    assert!(text.contains("ms for n5's distance") && !page.contains("other's"), "{text}");
}

#[test]
fn other_writes_change_neither_the_primary_nor_the_picture() {
    let flags = "modes --simulate --writes 150 --consistency strong --nodes 12 --profiles wifi";
    for seed in 1..=5 {
        let report = compare(&format!("{flags} --seed {seed}"));
        for write in items(&report["runs"][0]["explanation"]["writes"]) {
            let name = |peer: &Value| &write["peers"][number(peer) as usize]["name"];
            assert_eq!(name(&write["primary"]), "n1", "{write}");
            let proposal = items(&write["messages"]).find(|it| it["kind"] == "proposal").unwrap();
            for result in items(&write["messages"])
                .filter(|it| it["kind"] == "forward" && it["to"] == write["writer"])
            {
                assert!(number(&result["sent_ms"]) > number(&proposal["received_ms"]), "{write}");
            }
        }
    }
}

#[test]
fn a_transfer_is_not_called_one_message() {
    let flags = "modes --simulate --profiles wan --values 1mb --rate 0.2 --writes 3";
    let (text, page) = redrawn(&compare(&format!("{flags} --strategies eager+push-pull")));
    assert!(text.contains("for the round trips of a transfer"), "{text}");
    assert!(page.contains("Where the time goes. Simulated."));
}

#[test]
fn a_role_is_not_blamed_for_the_laptops_that_have_it() {
    let (text, _) = redrawn(&compare("reads --simulate --profiles office"));
    assert!(
        text.contains("includes the distance of n4, n5 and n6") && text.contains("it waited 0.5"),
        "{text}"
    );
}

#[test]
fn a_report_from_before_accounts_keeps_its_cause() {
    let mut report = compare_on("link = [{ from = 4, to = '*', latency = '20ms' }]", "modes");
    for run in report["runs"].as_array_mut().unwrap() {
        run["explanation"].as_object_mut().unwrap().remove("account").unwrap();
        run["explanation"]["cause"].as_object_mut().map(|it| it.remove("ms"));
    }
    let (text, page) = redrawn(&report);
    assert!(
        text.contains("slowed by n5's distance") && !page.contains("Where the time goes"),
        "{text}"
    );
}

#[test]
fn equal_links_blame_no_peer() {
    let sizes = [("lan", 5), ("wifi", 3), ("wan", 7), ("lossy", 5), ("lan", 20)];
    for (profile, nodes) in sizes {
        for seed in 1..=20 {
            let flags = format!("--profiles {profile} --nodes {nodes} --seed {seed} --writes 100");
            for run in items(&compare(&format!("--simulate {BOTH_MODES} {flags}"))["runs"]) {
                let (explanation, nobody) = (&run["explanation"], [Value::Null, json!([])]);
                assert!(items(&explanation["writes"]).len() > 0, "{flags}");
                let cause = &explanation["cause"];
                assert!(nobody.contains(&cause["peers"]), "{flags}: {cause}");
            }
        }
    }
}

#[test]
fn a_report_without_a_recording_or_with_a_damaged_one_opens_without_the_picture() {
    let report = compare(&format!("--simulate {BOTH_MODES} --writes 50 --profiles lan --nodes 3"));
    assert!(redrawn(&report).1.contains("One write."));
    let mut without = report.clone();
    let mut damaged = report;
    for run in 0..2 {
        without["runs"][run].as_object_mut().unwrap().remove("explanation").unwrap();
        for write in damaged["runs"][run]["explanation"]["writes"].as_array_mut().unwrap() {
            write["messages"][0]["to"] = 99.into();
        }
    }
    for report in [without, damaged] {
        let (text, page) = redrawn(&report);
        assert!(text.contains("reached all nodes") && !page.contains("One write."), "{text}");
    }
}

#[test]
fn a_partition_s_timeline_agrees_with_its_profile_and_its_totals() {
    let report = compare("partition --simulate");
    for run in items(&report["runs"]) {
        let (timeline, is_strong) = (&run["fault_timeline"], run["consistency"] == "strong");
        let count = |fate: &str| timeline["counts"][fate].as_f64().unwrap_or(0.0);
        assert_eq!(count("refused"), number(&run["writes"]) - number(&run["acked"]));
        assert_eq!(count("discarded"), number(&run["conflicts"]));
        assert_eq!(
            [count("refused"), count("discarded")].map(|it| it > 0.0),
            [is_strong, !is_strong]
        );
        let (cut_off, others) = timeline["machines"].as_array().unwrap().split_at(2);
        for machine in cut_off {
            assert_eq!(machine["cut_off"], json!([[1.0, 4.0]]));
            assert!((4.0..5.0).contains(&number(&machine["caught_up"][0])), "{machine}");
        }
        for machine in others {
            assert!(items(&machine["writes"]).all(|it| it[0] != "refused"), "{machine}");
            assert_eq!(machine["cut_off"], json!([]));
        }
    }
    let (text, page) = redrawn(&report);
    let count = |run: usize, fate| &report["runs"][run]["fault_timeline"]["counts"][fate];
    for words in [
        format!("discarded {} acknowledged writes", count(0, "discarded")),
        format!("refused {} writes, delayed {}", count(1, "refused"), count(1, "waited")),
    ] {
        assert!(text.contains(&words), "{words}: {text}");
    }
    assert!(!text.contains("incomplete") && page.contains("Machines over time."), "{text}");
}

#[test]
fn a_failover_s_timeline_shows_the_primary_move_while_writes_wait() {
    for kind in KINDS {
        let flags = "--consistency strong --down primary@1s+1s --writes 300 --rate 100";
        let report = compare(&format!("failover {kind} {flags}"));
        let machines = &report["runs"][0]["fault_timeline"]["machines"];
        let (failed, down) = (&machines[0], &machines[0]["down"][0]);
        assert!(number(&down[0]) >= 1.0 && number(&down[1]) >= 2.0, "{failed}");
        assert!(number(&failed["caught_up"][0]) >= number(&down[1]), "{failed}");
        assert!(number(&failed["primary"][0][0]) < number(&down[0]), "{failed}");
        let mut terms = items(machines).skip(1).flat_map(|it| items(&it["primary"]));
        assert!(terms.any(|term| number(&term[0]) > 1.0), "{machines}");
        assert!(number(&report["runs"][0]["fault_timeline"]["counts"]["waited"]) > 0.0);
    }
}

#[test]
fn a_typed_list_of_modes_is_in_the_answer() {
    for question in ["reads --writes 100", "pictures --nodes 2,3 --values 50kb"] {
        let report = compare(&format!("{question} --simulate --consistency eventual,strong"));
        let text = redrawn(&report).0.to_lowercase();
        let answer = text.split("result:").nth(1).unwrap();
        assert!(answer.contains("eventual mode") && answer.contains("strong mode"), "{answer}");
    }
}

#[test]
fn a_typed_list_of_sizes_pushes_neither_a_mode_nor_a_loss_out_of_the_answer() {
    for (question, words) in [
        ("modes", "and strong mode in"),
        ("partition", "ventual mode discarded"),
        ("failover", "With rounds alone, losing"),
    ] {
        let (text, _) = redrawn(&compare(&format!("{question} --simulate --nodes 3,5,7")));
        assert!(text.split("Result:").nth(1).unwrap().contains(words), "{text}");
    }
}

#[test]
fn a_downlink_limits_a_picture() {
    let planted = "port = '100 Mbit/s'\ndownlinks.1 = '8 Mbit/s'";
    let report = compare_on(planted, "pictures --nodes 2,4 --values 200kb");
    assert_eq!(column(&report, "/downlink_mbit"), [8.0; 2]);
    let (text, _) = redrawn(&report);
    assert!(text.contains("200 ms, by calculation"), "{text}");
}

#[test]
fn a_medium_that_no_node_uses_is_never_full() {
    let report = compare("--simulate --profiles office --nodes 3 --values 20kb --writes 400");
    let (text, _) = redrawn(&report);
    assert!(!text.contains("medium"), "{text}");
}

#[test]
fn a_measured_profile_keeps_its_names_and_gets_no_invented_member() {
    let planted = "groups = { ada = 0, bob = 1, cyd = 2, lap1 = 3, lap2 = 4, wired = ['0-2', '5-'] }\n\
        ports.wired = '100 Mbit/s'\nlink = [{ from = ['lap1', 'lap2'], to = '*', latency = '4ms' }]";
    let (text, page) = redrawn(&compare_on(planted, "modes --writes 100"));
    assert!(text.contains("the distance of lap1 and lap2") && !text.contains("node 5"), "{text}");
    assert!(page.contains("ada") && page.contains("What makes the difference"), "{text}");
    let sizes = column(&compare_on(planted, "reads --writes 100"), "/nodes");
    assert!(sizes.iter().all(|nodes| *nodes == 5.0), "{sizes:?}");
}

/// The writes use a third of the downlink. By pushes alone, they reach all nodes in 33 ms.
#[test]
fn frequent_rounds_do_not_congest_a_narrow_downlink() {
    let flags =
        "--consistency eventual --strategies eager+push-pull --values 4kb --rate 10 --writes 200";
    let report = compare_on("downlinks.3 = '1 Mbit/s'", &format!("{flags} --interval 100ms"));
    assert!(column(&report, "/converge_from_issue_ms/p50")[0] < 66.0, "{report}");
}
