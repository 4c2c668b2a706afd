//! Tests the generated answer of each `compare` question (a named experiment such as `compare failover`) on synthetic
//! results, both where they agree with the textbook result and where they contradict it.
//!
//! A test describes each row (configuration) by the fields of a run's JSON that differ from a base run. The extra field
//! `ms` sets the time from issue to all nodes. `check` makes 3 runs of each row, so a count in an answer is three times
//! that in the row.

use serde_json::{Value, json};

use super::choice::Findings;
use super::throughput;
use crate::lab::results::run::Run;
use crate::lab::results::run::tests::sample_run;
use crate::lab::summary::ratios::Ratios;
use crate::lab::summary::row::Row;
use crate::lab::summary::{method, peak};

/// Merges JSON objects. A later object's fields replace an earlier one's.
fn merged(parts: &[&Value]) -> Value {
    parts.iter().flat_map(|it| it.as_object().unwrap().clone()).collect()
}

/// Makes 3 runs of each row. One has the given times and rates, one lies 1 to 4 % below them, and one 1 to 4 % above.
fn noisy_runs(seed: u64, base: &Value, rows: &[Value]) -> Vec<Value> {
    let (mut rng, mut all) = (fastrand::Rng::with_seed(seed), Vec::new());
    for row in rows {
        let mut factors = [0.99 - 0.03 * rng.f64(), 1.0, 1.01 + 0.03 * rng.f64()];
        rng.shuffle(&mut factors);
        for factor in factors {
            let mut run = merged(&[base, row]);
            for name in
                ["ms", "read_p50_ms", "catch_up_ms", "ops_per_second", "projected_ops_per_second"]
            {
                run[name] = json!(run[name].as_f64().map(|it| it * factor));
            }
            run["converge_from_issue_ms"] = json!({"p50": run["ms"], "p99": run["ms"], "n": 200});
            // Refused writes count as the slowest, and these rows leave their times open.
            let has_refusals =
                run["acked"].as_u64() < run["writes"].as_u64() && run["joiner"].is_null();
            run["issue_to_all_ms"] = if has_refusals {
                json!({"n": 200})
            } else {
                run["converge_from_issue_ms"].clone()
            };
            all.push(run);
        }
    }
    all
}

/// Checks that the answer is `expected`, and that it has at most three sentences of 30 words.
#[track_caller]
fn assert_short_and_equal(text: &str, expected: &str) {
    assert_eq!(text, expected);
    let word_counts = Vec::from_iter(text.split(". ").map(|it| it.split(' ').count()));
    assert!(word_counts.len() <= 3 && word_counts.iter().all(|it| *it <= 30), "{word_counts:?}");
}

/// Checks the answer to the question `name`. By default a row has 200 writes, which each reach all 3 nodes in 10 ms and
/// take 4 messages.
#[track_caller]
fn check_named(name: Option<&str>, rows: &[Value], expected: &str) {
    let undisturbed = json!({"ms": 10, "available_percent": 100, "conflicts": 0});
    let base = merged(&[&json!(sample_run(0, 1)), &undisturbed]);
    for seed in 0..10 {
        let runs: Vec<Run> = serde_json::from_value(noisy_runs(seed, &base, rows).into()).unwrap();
        assert_short_and_equal(&Findings::of(&Row::group(&runs), name).text, expected);
    }
}

/// Checks the answer of a report for which the user named no question.
#[track_caller]
fn check(rows: &[Value], expected: &str) {
    check_named(None, rows, expected);
}

fn strong(row: Value) -> Value {
    merged(&[&row, &json!({"consistency": "strong"})])
}

fn stale_reads(percent: u32) -> Value {
    json!({"reads": 100, "stale": percent})
}

/// The cases are: eventual mode is faster, strong mode is faster, both are equally fast, and strong mode refuses a
/// quarter of its writes.
#[test]
fn modes_names_the_faster_mode_and_what_it_costs() {
    let rows = |ms| {
        vec![
            json!({"ms": ms, "stale_reads": stale_reads(80)}),
            strong(json!({"ms": 30, "stale_reads": stale_reads(0), "messages_per_write": 12})),
        ]
    };
    check(
        &[rows(10), vec![json!({"eager": false, "ms": 150, "messages_per_write": 1})]].concat(),
        "Eventual mode reached all nodes in 10.0 ms, and strong mode in 30.0 ms with no stale reads (eventual: 80.0 %). \
         Strong mode took 3.0 times as long. Rounds alone took 150 ms.",
    );
    check(
        &rows(60),
        "Eventual mode reached all nodes in 60.0 ms, and strong mode in 30.0 ms with no stale reads (eventual: 80.0 %). \
         Eventual mode took 2.0 times as long.",
    );
    check(
        &rows(30),
        "Eventual mode reached all nodes in 30.0 ms, and strong mode in 30.0 ms with no stale reads (eventual: 80.0 %). \
         That is no clear difference.",
    );
    check(
        &[json!({}), strong(json!({"ms": 1, "acked": 150, "available_percent": 75}))],
        "Eventual mode reached all nodes in 10.0 ms. The share of clients served within 1 s was 100 % in eventual mode \
         and 75.0 % in strong mode. Over all runs in strong mode, 150 writes got no acknowledgement.",
    );
}

/// Describes a row by the `parts` of its account in ms, and by its causes: a kind, a peer, its time and its hidden time.
fn accounted(hops: usize, parts: Value, causes: &[(&str, &str, f64, f64)]) -> Value {
    let parts = parts.as_object().unwrap();
    let ms: f64 = parts.values().filter_map(Value::as_f64).sum();
    let median = parts.iter().map(|(part, ms)| json!({"part": part, "peers": [], "ms": ms}));
    let causes = causes.iter().map(|&(kind, peer, own, hidden)| {
        json!({"kind": kind, "peers": [peer], "value": 1, "slows_median": own + hidden >= ms / 5.0, "ms": own, "hidden_ms": hidden})
    });
    let (causes, minor): (Vec<_>, Vec<_>) = causes.partition(|it| it["slows_median"] == true);
    let account = json!({"median": Vec::from_iter(median), "hops": hops, "causes": causes, "minor_causes": minor});
    json!({"ms": ms, "explanation": {"account": account}})
}

fn far_eve() -> Value {
    accounted(1, json!({"distance": 11}), &[("distance", "eve", 10.0, 0.0)])
}

fn far_eve_with_syncs(ms: f64) -> Value {
    accounted(3, json!({"distance": 12, "disk": ms}), &[("distance", "eve", 10.0, 0.0)])
}

fn grouped(rows: &[Value]) -> Vec<Row> {
    let runs = noisy_runs(0, &json!(sample_run(0, 1)), rows);
    Row::group(&serde_json::from_value::<Vec<Run>>(runs.into()).unwrap())
}

#[test]
fn modes_says_what_both_pay_and_what_makes_the_difference() {
    let narrow = |distance, port| {
        [("distance", "eve", distance, 10.0 - distance), ("receiving", "dan", port, 0.0)]
    };
    for (row, ms, reason) in [
        (
            far_eve_with_syncs(7.0),
            "19.0",
            "Both pay 10.0 ms for eve's distance; strong mode adds 7.0 ms for disk syncs and 1.0 ms for 2 more messages.",
        ),
        // Eve is too small a share of strong mode's time to be its cause, and yet both pay for her.
        (
            far_eve_with_syncs(70.0),
            "82.0",
            "Both pay 10.0 ms for eve's distance; strong mode adds 70.0 ms for disk syncs and 1.0 ms for other parts.",
        ),
        (
            accounted(1, json!({"distance": 11.1}), &[("distance", "eve", 10.1, 0.0)]),
            "11.1",
            "That is no clear difference: both pay 10.0 ms for eve's distance.",
        ),
        (
            accounted(1, json!({"distance": 1, "unaccounted": 4}), &[]),
            "5.00",
            "Eventual mode adds 10.0 ms for eve's distance, minus 4.0 ms for other parts.",
        ),
        // Without dan's port, strong mode would still wait for eve.
        (
            accounted(1, json!({"distance": 1, "port": 15}), &narrow(0.0, 15.0)),
            "16.0",
            "Both pay 10.0 ms for dan's narrow downlink and eve's distance; strong mode adds 5.0 ms for dan's narrow \
             downlink and eve's distance.",
        ),
        // Strong mode has not recognized eve, but spends as much on distance. So it does not pay less for her.
        (
            accounted(
                1,
                json!({"distance": 11, "disk": 4, "unclear": 3, "batch": 2, "resend": 1, "port": 1}),
                &[],
            ),
            "22.0",
            "Strong mode adds 4.0 ms for disk syncs, 3.0 ms for either distance or busy processors and 4.0 ms for other \
             parts.",
        ),
    ] {
        let times =
            format!("Eventual mode reached all nodes in 11.0 ms, and strong mode in {ms} ms.");
        check(&[far_eve(), strong(row)], &format!("{times} {reason}"));
    }
}

#[test]
fn strategies_and_baselines_are_subtracted_like_modes() {
    let rounds =
        accounted(1, json!({"distance": 11, "round": 90}), &[("distance", "eve", 10.0, 0.0)]);
    check(
        &[far_eve(), merged(&[&rounds, &json!({"eager": false, "interval_ms": 100})])],
        "Eventual mode reached all nodes in 11.0 ms, of which 10.0 ms for eve's distance and 1.0 ms for the distance of one \
         message. Rounds alone took 101 ms, adding 90 ms for the next round (every 100 ms).",
    );
    let [a, b] = [2.0, 7.0].map(|ms| grouped(&[strong(far_eve_with_syncs(ms))]));
    for (ratios, words) in [
        (
            Ratios::new(&a, &b),
            "from 14.0 to 19.0 ms: both pay 10.0 ms for eve's distance; B adds 5.0 ms for disk syncs.",
        ),
        (
            Ratios::new(&b, &a),
            "from 19.0 to 14.0 ms: both pay 10.0 ms for eve's distance; A adds 5.0 ms for disk syncs.",
        ),
    ] {
        assert!(ratios.text().contains(words), "{}", ratios.text());
    }
    assert!(Ratios::new(&a, &a).reasons.is_empty());
}

#[test]
fn the_note_on_clocks_says_what_is_certain() {
    for (error_ms, words) in [
        (0.5, "and that strong mode took at least 7.00 ms longer."),
        (4.5, "but not which mode reached all nodes first."),
    ] {
        let rows = [far_eve(), strong(far_eve_with_syncs(7.0))];
        let rows = grouped(&rows.map(|it| merged(&[&it, &json!({"clock_error_ms": error_ms})])));
        let note = method::clock_error_note(&rows).unwrap();
        assert!(note.ends_with(words), "{note}");
    }
}

/// `clocks` needs rows with two clocks, and `voters` needs crashed nodes. Without them, the first report compares the
/// modes, and the second gives a plain ratio.
#[test]
fn rows_that_cannot_answer_a_question_get_another_answer() {
    check_named(
        Some("clocks"),
        &[json!({"eager": false})],
        "These rows cannot answer `clocks`. With rounds alone, eventual mode reached all nodes in 10.0 ms.",
    );
    check(
        &[3, 5].map(|it| strong(json!({"nodes": it, "voters_wanted": it, "ms": 100 * it}))),
        "The time to reach all nodes was 1.7 times as high with 5 voters as with 3 voters (500 against 300 ms).",
    );
}

#[test]
fn clocks_names_the_better_clock_only_if_the_difference_is_clear() {
    for (won, [lamport, hybrid], conclusion) in [
        (
            [10, 0],
            ["20.0", "0"],
            "Hybrid clocks followed real time better, helped by the one wall clock that these nodes share.",
        ),
        ([5, 10], ["10.0", "20.0"], "Lamport clocks followed real time better here."),
        ([1, 0], ["2.00", "0"], "That is no clear difference."),
        ([0, 0], ["0", "0"], "The clock made no difference."),
    ] {
        let row = |clock, won| json!({"clock": clock, "inversions": {"overwrites": 50, "older_won": won}});
        check(
            &[row("lamport", won[0]), row("hybrid", won[1]), strong(row("lamport", 0))],
            &format!(
                "In eventual mode, the older write won {lamport} % of the overwrites with Lamport clocks, and \
                 {hybrid} % with hybrid clocks. {conclusion}"
            ),
        );
    }
}

/// Without a failure, writers wait up to 5 ms. With one they wait longer, wait no longer, or get no acknowledgement.
#[test]
fn failover_reports_the_pause_and_the_lost_writes() {
    for (row, effect) in [
        (json!({"ack_ms": {"max": 235}}), "paused writes for up to 235 ms, and lost no write."),
        (
            json!({"ack_ms": {"max": 4}}),
            "made no writer wait longer than usual, and lost no write.",
        ),
        (
            json!({"acked": 190, "lost": 1}),
            "left 30 writes unacknowledged, and lost 3 acknowledged writes. Over all runs, 30 writes got no \
             acknowledgement and 3 acknowledged writes got lost.",
        ),
    ] {
        let rows =
            [json!({"ack_ms": {"max": 5}}), merged(&[&row, &json!({"faults": "primary@1s"})])];
        check(&rows.map(strong), &format!("In strong mode, losing the primary {effect}"));
    }
}

#[test]
fn voters_reports_the_failures_survived_and_any_contradiction_of_theory() {
    // Each set is (voters, the most failures that they survive, the most failures that are tried).
    let rows = |sets: &[(u32, u32, u32)]| {
        Vec::from_iter(sets.iter().flat_map(|&(voters, survived, tried)| {
            (0..=tried).map(move |down| {
                let acked = if down <= survived { 200 } else { 0 };
                strong(
                    json!({"nodes": voters, "voters_wanted": voters, "down": down, "acked": acked}),
                )
            })
        }))
    };
    check(
        &rows(&[(7, 3, 4), (3, 1, 2), (5, 2, 4)]),
        "3, 5 and 7 voters survived 1, 2 and 3 failures. One more failure stopped the writes. Over all runs, 2400 \
         writes got no acknowledgement.",
    );
    check(&rows(&[(7, 3, 1)]), "7 voters survived at least 1 failure. No more were tried.");
    check(
        &rows(&[(3, 2, 2), (5, 1, 2)]),
        "3 and 5 voters survived at least 2 and 1 failures. 5 voters stopped at 2 failures. Unless --deadline was too short, \
         that contradicts the rule that 2f+1 voters survive f failures.",
    );
}

#[test]
fn reads_reports_each_latency_and_where_reads_were_stale() {
    for ([primary, local], conclusion) in [
        ([0, 40], "Reads were stale only locally (40.0 %)."),
        ([1, 40], "Reads were stale at the primary (1.00 %) and locally (40.0 %)."),
        ([0, 0], "No read was stale."),
    ] {
        let row = |location, ms, stale_percent| {
            strong(
                json!({"read_at": location, "read_p50_ms": ms, "stale_reads": stale_reads(stale_percent)}),
            )
        };
        check(
            &[row("primary", 6, primary), row("local", 0, local)],
            &format!(
                "In strong mode, a read waited 6.00 ms at the primary and 0 ms locally. {conclusion}"
            ),
        );
    }
}

#[test]
fn operations_names_the_mode_that_sends_fewer_bytes() {
    for (bytes, size, sent, conclusion) in [
        (
            1_000_000,
            "1.0 MB",
            "2.0 MB",
            "replicating the data took 1000 times the bytes of the operation",
        ),
        (1_000, "1.0 kB", "2.0 kB", "neither the operation nor the data was clearly cheaper"),
        (
            100,
            "100 B",
            "200 B",
            "replicating the operation took 10 times the bytes of the data; try larger --values",
        ),
    ] {
        let row =
            |sent| json!({"workload": "append", "value_bytes": bytes, "bytes_per_write": sent});
        check(
            &[row(2 * bytes), strong(row(2_000))],
            &format!(
                "Appending 10 bytes to {size} sent {sent} in eventual mode (the data) and 2.0 kB in strong mode (the \
                 operation). For a value of \
                 {size}, {conclusion}."
            ),
        );
    }
}

#[test]
fn layouts_reports_the_memory_and_the_failures_survived() {
    let row = |name, bytes, survived| {
        let availability = Vec::from_iter((1..=3).map(|failures| {
            let worst_percent = if failures <= survived { 100 } else { 50 };
            json!({"failures": failures, "mean_percent": 100, "worst_percent": worst_percent, "worst_nodes": [], "worst_is_exact": true})
        }));
        json!({"layout": {
            "name": name, "shards": 1, "replicas": 1, "availability": availability, "memory_bytes_max": bytes,
            "memory_bytes_mean": 0, "keys_percent_max": 0, "replication_per_write": 0, "forwarding_per_write": 0,
            "rounds_per_write": 0,
        }})
    };
    for (bytes, survived, expected_text) in [(200, 0, "none"), (900, 2, "2")] {
        check(
            &[row("replicated", 600, 2), row("partitioned", bytes, survived), row("both", 400, 1)],
            &format!(
                "The fullest node held 600 B when replicated, {bytes} B when partitioned and 400 B with both. \
                 Eventual mode tolerates 2 failures when replicated, {expected_text} when partitioned \
                 and 1 with both."
            ),
        );
    }
}

#[test]
fn recovery_compares_a_returning_node_with_a_new_one() {
    let row = |joiner, missed, ms| json!({"joiner": joiner, "writes": missed, "catch_up_ms": ms});
    check(
        &[
            row("returning", 200, 900),
            row("returning", 10, 50),
            row("new", 200, 450),
            row("new", 10, 400),
        ],
        "After missing 10 writes, a returning node caught up 8.0 times sooner than a new one (50.0 against 400 ms). \
         After missing 200 writes, a returning node took 2.0 times as long as a new one (900 against 450 ms).",
    );
    check(
        &[merged(&[&row("returning", 10, 400), &json!({"voters": 5})]), row("new", 10, 402)],
        "After missing 10 writes, a returning node was not clearly faster than a new one (400 against 402 ms). Their \
         clusters had different numbers of voters.",
    );
}

#[test]
fn pictures_compares_the_measured_time_with_the_calculated_ones() {
    let row =
        |nodes, ms| json!({"nodes": nodes, "ms": ms, "value_bytes": 1_000_000, "port_mbit": 20});
    for (ms, conclusion) in [(500, "8.0 times as long"), (4_100, "so nothing was gained here")] {
        check(
            &[row(11, ms), row(2, 410)],
            &format!(
                "A picture of 1.0 MB was on 2 peers after 410 ms and 11 peers after {ms} ms. One copy alone takes \
                 400 ms, by calculation. With 11 peers, a sender that served everybody itself would need 4000 ms, {conclusion}."
            ),
        );
    }
}

/// The rows vary first in their size, then also in their profile, and finally in their rate too. Without a named
/// question, at most two parameters are compared.
#[test]
fn each_parameter_that_the_user_varied_is_compared() {
    let mut rows = vec![json!({"nodes": 2, "ms": 200}), json!({"nodes": 4, "ms": 201})];
    check(
        &rows,
        "The time to reach all nodes showed no clear difference: 200 ms with 2 nodes and 201 ms with 4 nodes.",
    );
    rows.extend([
        json!({"nodes": 9, "ms": 1, "unfinished": 2, "diverged": 1}),
        json!({"nodes": 8, "ms": 700}),
    ]);
    let incomplete = "Over all runs, 6 writes did not reach every node and 3 nodes diverged.";
    check(
        &rows,
        &format!(
            "The time to reach all nodes was 3.5 times as high with 8 nodes as with 2 nodes (700 against 200 ms). The \
             cluster did not finish its work with 9 nodes. {incomplete}"
        ),
    );
    rows.remove(2);
    rows.extend(
        [(2, 300), (8, 900)].map(|(nodes, ms)| json!({"nodes": nodes, "profile": "wan", "ms": ms})),
    );
    rows[..3].iter_mut().for_each(|it| it["profile"] = "wifi".into());
    check(
        &rows,
        "With 8 nodes, the time to reach all nodes was 1.3 times as high on wan as on wifi (900 against 700 ms). On wan, \
        the time to reach all nodes was 3.0 times as high with 8 nodes as with 2 nodes (900 against 300 ms).",
    );
    check_named(
        Some("modes"),
        &rows,
        "On wan with 8 nodes, eventual mode reached all nodes in 900 ms. From wifi to wan, the time to reach all nodes \
        went from 700 to 900 ms in eventual mode. From 2 nodes to 8 nodes, the time to reach all nodes went from 300 to \
        900 ms in eventual mode.",
    );
    rows.push(json!({"nodes": 8, "rate": 7}));
    check(&rows, "Too much varies, so nothing is ranked.");
}

/// The first case has a middle value and a row without pushes, which are both left out. The second is measured by the
/// question's own metric, and the third by the row in which that metric is highest.
#[test]
fn a_named_question_compares_the_ends_of_a_typed_list() {
    let modes = [("lan", 1), ("wifi", 90), ("wan", 40)].map(|(profile, ms)| {
        let row = |ms| json!({"profile": profile, "ms": ms});
        [row(ms), strong(row(4 * ms)), merged(&[&row(200 + ms), &json!({"eager": false})])]
    });
    check_named(
        Some("modes"),
        modes.as_flattened(),
        "On wan, eventual mode reached all nodes in 40.0 ms, and strong mode in 160 ms. Strong mode took 4.0 times as long. From lan to wan, the time to \
         reach all nodes went from 1.00 to 40.0 ms in eventual mode and from 4.00 to 160 ms in strong mode.",
    );
    let answer = |name, rows: &[Value]| {
        let runs = noisy_runs(0, &merged(&[&json!(sample_run(0, 1)), &json!({"ms": 10})]), rows);
        let runs: Vec<Run> = serde_json::from_value(runs.into()).unwrap();
        let rows = Row::group(&runs);
        let findings = Findings::of(&rows, Some(name));
        findings.text + &findings.remarks.concat()
    };
    let cuts =
        [(4, 0), (7, 4)].map(|(nodes, up)| json!({"nodes": nodes, "cut_writers": [up, nodes]}));
    let eventual = [4, 7].map(|nodes| json!({"nodes": nodes, "cut_writers": [4, 4]}));
    let text = answer("partition", &[eventual, cuts.map(strong)].concat());
    let ends = "From 4 nodes to 7 nodes, the side that could write stayed at 4 nodes in eventual mode and went \
        from 0 nodes to 4 nodes in strong mode.";
    assert!(text.contains(ends), "{text}");
    let reads =
        [("lan", "backup", 1), ("lan", "local", 0), ("wan", "backup", 80), ("wan", "local", 0)]
            .map(|(profile, at, ms)| {
                strong(json!({"profile": profile, "read_at": at, "read_p50_ms": ms}))
            });
    let text = answer("reads", &reads);
    assert!(
        text.contains("a reader's wait went from 1.00 to 80.0 ms in strong mode (backup)."),
        "{text}"
    );
}

/// Each case has the runs of 2 and of 3 nodes. A run's median is 100 ms times its factor. A single run counts as a
/// range of ±10 %, so 10 and 12 overlap, but 10 and 13 do not.
#[test]
fn overlapping_runs_have_no_winner() {
    let cases: [([&[_]; 2], _); 4] = [
        ([&[1, 2, 3], &[4, 7, 9]], "3.5 times as high with 3 nodes as with 2 nodes"),
        ([&[1, 2, 4], &[4, 7, 9]], "no clear difference: 200 ms with 2 nodes and 700 ms"),
        ([&[10], &[12]], "no clear difference"),
        ([&[13], &[10]], "1.3 times as high with 2 nodes as with 3 nodes"),
    ];
    for (sizes, expected_text) in cases {
        let runs = sizes.iter().zip(2..).flat_map(|(factors, nodes)| {
            let runs = factors.iter().enumerate().map(|(run, it)| json!(sample_run(run, *it)));
            runs.map(move |run| merged(&[&run, &json!({"nodes": nodes})]))
        });
        let runs: Vec<Run> = serde_json::from_value(runs.collect()).unwrap();
        let text = Findings::of(&Row::group(&runs), None).text;
        assert!(text.contains(expected_text), "{text}");
    }
}

/// The runs with one thread serve 100 and 200 requests per second. The slower run with two threads serves 210 or 190,
/// so the ranges are disjoint or overlap.
#[test]
fn overlapping_peak_rates_have_no_winner() {
    for (slowest, expected_text) in [(210, "2.0 times as fast"), (190, "not clearly faster")] {
        let runs = [(1, 100), (2, slowest), (1, 200), (2, 390)].map(|(threads, rate)| {
            merged(&[&peak_run(), &peak_row("ycsb-a", "replicated", [1, threads, rate, rate])])
        });
        let mut report = peak::Report::new(String::new(), None);
        report.runs = serde_json::from_value(json!(runs)).unwrap();
        let text = throughput::choose_and_answer(&report, &report.rows()).1;
        assert!(text.contains(expected_text), "{text}");
    }
}

/// The fields that all runs of `--peak` share.
fn peak_run() -> Value {
    json!({"consistency": "eventual", "reads": 1, "writes": 1, "seconds": 1, "convergence_ms": {}, "replicas_equal": true})
}

/// Builds a `--peak` row. A `projected` rate of 0 means that there is no projection.
fn peak_row(
    workload: &str,
    layout: &str,
    [nodes, threads, measured, projected]: [u32; 4],
) -> Value {
    json!({
        "workload": workload, "layout": {"name": layout, "shards": 1, "replicas": 1}, "nodes": nodes, "threads": threads,
        "ops_per_second": measured, "projected_ops_per_second": (projected > 0).then_some(projected),
    })
}

/// Checks the answer of a `--peak` report and that its text fits 80 columns. Returns the text.
#[track_caller]
fn check_peak(rows: &[Value], expected: &str) -> String {
    let base = peak_run();
    let mut report = peak::Report::new(String::new(), None);
    report.cores = 2;
    for seed in 0..10 {
        report.runs = serde_json::from_value(noisy_runs(seed, &base, rows).into()).unwrap();
        assert_short_and_equal(&throughput::choose_and_answer(&report, &report.rows()).1, expected);
    }
    let text = report.text(80);
    assert!(text.lines().all(|it| it.chars().count() <= 80), "{text}");
    text
}

#[test]
fn scale_up_reports_the_measured_and_the_projected_speedup() {
    for (measured, projected, speed, projection_sentence) in [
        (
            101,
            380,
            "not clearly faster",
            " With a core each, they are projected to be 1.9 times as fast for reads.",
        ),
        (50, 0, "2.0 times slower", ""),
    ] {
        check_peak(
            &[[1, 1, 100, 200], [1, 2, measured, projected]]
                .map(|it| peak_row("ycsb-c", "replicated", it)),
            &format!(
                "2 threads in place of 1 were {speed} for reads, on 2 cores shared with the clients.{projection_sentence}"
            ),
        );
    }
}

#[test]
fn scale_out_prefers_projected_rates_to_measured_ones() {
    let mut rows = [
        peak_row("ycsb-c", "replicated", [1, 1, 900, 1_000]),
        peak_row("ycsb-c", "replicated", [6, 1, 600, 5_000]),
        peak_row("ycsb-a", "replicated", [1, 1, 400, 500]),
        peak_row("ycsb-a", "replicated", [6, 1, 100, 200]),
        peak_row("ycsb-a", "partitioned", [1, 1, 300, 400]),
        peak_row("ycsb-a", "partitioned", [6, 1, 401, 1_750]),
    ];
    check_peak(
        &rows,
        "For reads, 6 nodes in place of 1 would be 5.0 times as fast with replicas, given a machine each. At 50 % \
         writes, they would be 3.5 times as fast with single-copy shards and 2.5 times slower with replicas. That takes \
         clients that know the slots.",
    );
    let plain = json!({"plain_clients": true, "projected_ops_per_second": 750});
    check_peak(
        &[&rows[2..], &[merged(&[&rows[5], &plain])]].concat(),
        "At 50 % writes, 6 nodes in place of 1 would be 3.5 times as fast with single-copy shards and 2.5 times slower \
         with replicas, given a machine each. That takes clients that know the slots: with plain clients, they would \
         be 1.5 times as fast with single-copy shards.",
    );
    rows.iter_mut().for_each(|it| it["projected_ops_per_second"] = Value::Null);
    check_peak(
        &rows,
        "For reads, 6 nodes in place of 1 were 1.5 times slower with replicas, on 2 shared cores. At 50 % writes, they \
         were not clearly faster with single-copy shards and 4.0 times slower with replicas. That takes clients that \
         know the slots.",
    );
}

/// Three partitioned nodes must be compared with two partitioned ones. Against two replicated nodes, the gain would be
/// 4.5 times, and most of it would come from the layout.
#[test]
fn scale_out_compares_cluster_sizes_within_one_layout() {
    let rows = [("replicated", 2, 100), ("partitioned", 2, 300), ("partitioned", 3, 450)];
    check_peak(
        &rows.map(|(layout, nodes, rate)| peak_row("ycsb-a", layout, [nodes, 1, rate, 0])),
        "At 50 % writes, 3 nodes in place of 2 were 1.5 times as fast with single-copy shards, on 2 shared cores. That \
         takes clients that know the slots.",
    );
}

#[test]
fn a_peak_report_has_no_answer_on_a_busy_machine_or_if_replicas_differ() {
    let mut rows = [("ycsb-a", 400), ("ycsb-c", 1_000)]
        .map(|(workload, rate)| peak_row(workload, "replicated", [1, 1, rate, 0]));
    let ratio = "On 2 shared cores, compared with ycsb-a, ycsb-c was 2.5 times as fast (1,000 against 400 requests per second).";
    let no_verdict = "None, because other processes saturated the machine.";
    for (others, answer) in [(5, ratio), (45, no_verdict)] {
        rows[0]["others_percent"] = others.into();
        assert_eq!(check_peak(&rows, answer).contains("machine saturated"), answer == no_verdict);
    }
    rows[0]["replicas_equal"] = false.into();
    let no_result = "None, because the replicas did not converge in time after ycsb-a on 1 node (eventual, replicated, 1 thread).";
    assert!(check_peak(&rows, no_result).contains("FAILED"));
}

#[test]
fn partition_reports_the_writable_nodes_and_the_discarded_writes() {
    for (lost, loss_text) in [(0, "lost no write"), (1, "discarded 1 acknowledged write")] {
        let rows = [strong(json!({"cut_writers": [2, 3], "lost": lost}))];
        let base = merged(&[&json!(sample_run(0, 1)), &json!({"conflicts": 0})]);
        let runs = noisy_runs(0, &base, &rows);
        let runs: Vec<Run> = serde_json::from_value(runs.into()).unwrap();
        let text = Findings::of(&Row::group(&runs), Some("partition")).text;
        assert!(
            text.contains("2 of 3 nodes") && text.contains(&format!("trong mode {loss_text}")),
            "{text}"
        );
    }
}

#[test]
fn an_attached_answer_reports_pauses_dropouts_and_catch_up() {
    let answer = |name, row: Value| {
        // A run counts as attached if it has a clock error. The extra field `longest_ms` sets its slowest write.
        let base = json!({"clock_error_ms": 0.1, "ms": 10, "ack_ms": {"max": 7}});
        let mut runs = noisy_runs(0, &merged(&[&json!(sample_run(0, 1)), &base]), &[row]);
        runs.truncate(1);
        for times in ["converge_from_issue_ms", "issue_to_all_ms"] {
            runs[0][times]["max"] = runs[0]["longest_ms"].as_f64().unwrap_or(20.0).into();
        }
        let runs: Vec<Run> = serde_json::from_value(runs.into()).unwrap();
        Findings::of(&Row::group(&runs), name).text
    };
    let dropout = |returned, catch_up_ms: Option<u32>| json!([{"name": "cyd", "was_primary": false, "returned": returned, "unlinked_ms": 4_200, "catch_up_ms": catch_up_ms}]);
    let (undisturbed, failover) = (answer(None, json!({})), Some("failover"));
    assert!(!undisturbed.contains("pause") && !undisturbed.contains("dropped"), "{undisturbed}");
    for (name, row, expected_text) in [
        (
            None,
            json!({"longest_ms": 1_200}),
            "There was a pause: writers waited up to 7.00 ms, and reaching all measured peers took up to 1200 ms.",
        ),
        (None, json!({"dropouts": dropout(true, Some(9))}), "cyd dropped out for over 4 s"),
        (
            failover,
            json!({"dropouts": dropout(true, Some(9))}),
            "wait 7.00 ms at most. Then cyd caught up within 9.00 ms",
        ),
        (failover, json!({"dropouts": dropout(true, None)}), "cyd returned, but did not catch up"),
        (failover, json!({"dropouts": dropout(false, None)}), "cyd did not return"),
        (
            failover,
            json!({"dropouts": dropout(false, None), "acked": 190}),
            "left 10 writes unacknowledged",
        ),
    ] {
        let text = answer(name, row);
        assert!(text.contains(expected_text), "{expected_text}: {text}");
    }
}
