//! `compare` gives the answers that are known from theory.

use super::file;
use super::honesty::{assert_says, text};
use super::questions::{column, compare};

#[test]
fn each_number_of_voters_survives_a_minority() {
    let report = compare("--simulate --voters 3,5,7 --writes 20");
    let served =
        [&[20.0, 20.0, 0.0][..], &[20.0, 20.0, 20.0, 0.0, 0.0], &[20.0, 20.0, 20.0, 20.0, 0.0]];
    assert_eq!(column(&report, "/acked"), served.concat());
    for flags in ["--profiles glomers", "--nodes 15"] {
        let report = compare(&format!("--simulate --voters 3 --writes 20 {flags}"));
        assert_eq!(column(&report, "/acked"), served[0]);
    }
    assert_says(
        "--shards 12 --down 0,1 --consistency strong --writes 40 --runs 2",
        "Note on strong, 1 down, partitioned: ",
    );
    let real = compare("--voters 7 --down 3,4 --writes 20");
    assert_eq!(
        (column(&real, "/acked"), column(&real, "/voters")),
        (vec![20.0, 0.0], vec![7.0; 2])
    );
    let report = compare("--simulate --voters 1,3 --consistency eventual,strong --writes 5");
    assert_eq!(
        compare(&report["command"].as_str().expect("text").replace("quorumor compare", "")),
        report
    );
}

#[test]
fn an_outage_in_some_runs_lowers_the_share() {
    let flags = "--consistency strong --nodes 7 --down 3 --writes 10 --runs 10";
    let report = compare(&format!("--simulate {flags}"));
    let down = column(&report, "/voters_down");
    let expected: Vec<_> = down.iter().map(|it| if *it <= 2.0 { 10.0 } else { 0.0 }).collect();
    assert_eq!(column(&report, "/acked"), expected);
    let share: f64 = expected.iter().sum();
    assert!(share > 50.0 && share < 100.0, "the median run would hide it: {down:?}");
    assert_eq!(report["configurations"][0]["served_percent"], share);
    let text = text(flags);
    for words in [
        &format!(" {share:.1} "),
        "3/5",
        &format!("runs, {} writes got no acknowledgement", 100.0 - share),
    ] {
        assert!(text.contains(words), "no {words:?} in {text}");
    }
}

/// Rounds on lossy links vary so much that the runs overlap, although their medians are far apart.
#[test]
fn overlapping_runs_are_a_tie() {
    let text = text(
        "--profiles lossy --nodes 4,5 --runs 3 --consistency eventual --strategies push-pull --writes 20",
    );
    let (_, figures) = text.split_once("showed no clear difference: ").expect(&text);
    let numbers = Vec::from_iter(figures.split(' ').filter_map(|it| it.parse::<f64>().ok()));
    assert!(numbers[2] > 1.25 * numbers[0], "{text}");
}

#[test]
fn each_primary_fails_in_its_turn() {
    let folder = tempfile::tempdir().expect("a folder");
    let profile = "description = ''\ndefault.latency = '1ms'\ndown = ['primary@1s', 'primary@2s', 'primary@3s']";
    let profile = file(&folder, "p.toml", profile, 0o600);
    let report =
        compare(&format!("--simulate --profiles {profile} --down 0 --even --writes 40 --rate 10"));
    // The third failure takes the majority of five.
    assert_eq!(column(&report, "/acked"), [40.0, 30.0]);
    assert_eq!(report["runs"][1]["voters_down"], 3);
}

#[test]
fn the_farthest_node_of_a_line_or_ring_is_so_many_hops_away() {
    let text = text("--profiles glomers --nodes 6 --topology line,ring --writes 100 --keys 100000");
    let words = "1.3 times as high with line as with ring (400 against 300 ms)";
    assert!(text.contains(words) && text.contains("400 ms (theory 400)"), "{text}");
}

#[test]
fn a_partition_delays_writes_by_its_length() {
    let report = compare(
        "--simulate --profiles split --down 0 --even --writes 500 --rate 100 --keys 1000000",
    );
    let (worst, served) =
        (column(&report, "/converge_from_issue_ms/max")[0], column(&report, "/available_percent"));
    assert!((2_990.0..4_000.0).contains(&worst), "{worst}");
    // Two of five nodes hold their writes for over 1 s during at least 2 s and at most 3 s of the 5 s.
    assert!(served[0] == 100.0 && (73.0..87.0).contains(&served[1]), "{served:?}");
}

#[test]
fn a_majority_is_confirmed_one_hop_after_it_has_the_write() {
    // Five of a ring of nine are within two hops, and seven of thirteen within three.
    let report = compare(
        "--simulate --profiles glomers --consistency majority --topology ring --nodes 9,13 --writes 20 --rate 5 --interval 1h",
    );
    for (ms, expected) in column(&report, "/ack_ms/max").into_iter().zip([300.0, 400.0]) {
        assert!((ms - expected).abs() < 1.0, "{ms} ms, not {expected}");
    }
}
