//! The titles, labels, legends, notes and file names of the pages and pictures of `compare`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::{Value, json};

use super::questions::compare;
use crate::common::fixtures::fixture;
use crate::common::{quorumor, succeed};

const FAILOVER: &str = "failover --simulate --writes 400 --keys 5 --nodes 3";

/// Returns the page that `quorumor report` makes of these reports.
fn page(reports: &[&Value]) -> String {
    let folder = tempfile::tempdir().expect("a folder");
    let names = &["a.json", "b.json"][..reports.len()];
    for (name, report) in names.iter().zip(reports) {
        fs::write(folder.path().join(name), report.to_string()).expect("a file");
    }
    succeed(quorumor().arg("report").args(names).args(["--html", "p.html"]).current_dir(&folder));
    fs::read_to_string(folder.path().join("p.html")).expect("a file")
}

/// Returns each text that stands between `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Vec<&'a str> {
    text.split(start).skip(1).filter_map(|rest| Some(rest.split_once(end)?.0)).collect()
}

/// Returns the contents of each exported picture, by its name.
fn export(flags: &str) -> BTreeMap<String, String> {
    let folder = tempfile::tempdir().expect("a folder");
    compare(&format!("{flags} --export {}", folder.path().display()));
    let names = fs::read_dir(&folder)
        .expect("a folder")
        .map(|it| it.expect("a file").file_name().into_string());
    let pictures = names.map(|it| it.expect("UTF-8")).filter(|name| name.ends_with(".svg"));
    pictures
        .map(|it| (it.clone(), fs::read_to_string(folder.path().join(it)).expect("a file")))
        .collect()
}

/// Makes the file of a lecture that has these reports.
fn lecture(reports: &[&Value]) -> Value {
    json!({"format_version": 8, "kind": "lecture", "version": "", "cores": 1, "notes": [], "questions": reports})
}

#[test]
fn a_notes_kind_decides_its_place_and_only_an_older_report_is_read_by_its_wording() {
    let mut report = compare("modes --simulate --writes 100 --keys 100000");
    let beside_answer = |report: &Value| {
        let page = page(&[report]);
        let first_section = between(&page, "<section>", "</section>")[0];
        between(first_section, "<p class=\"note small\">", "</p>").join("|")
    };
    report["notes"] = json!(["Failed: a", "Maelstrom divides b", "c"]);
    report["note_kinds"] = json!(["background", "of_a_later_release", "failure"]);
    assert_eq!(beside_answer(&report), "c|Maelstrom divides b");
    report.as_object_mut().unwrap().remove("note_kinds");
    assert_eq!(beside_answer(&report), "Failed: a|c");
}

#[test]
fn only_what_was_simulated_says_so_in_its_title() {
    let simulated = compare("modes --simulate --writes 20");
    let real: Value =
        serde_json::from_str(&simulated.to_string().replace(r#"ated":true"#, r#"ated":false"#))
            .unwrap();
    for (report, is_simulated) in [(&simulated, true), (&real, false)] {
        for (report, heading) in [(report, "h1"), (&lecture(&[report]), "h2")] {
            let page = page(&[report]);
            for tag in ["title", "h1", heading, "b"] {
                let title = between(&page, &format!("<{tag}>"), "<")[0];
                assert_eq!(title.to_lowercase().contains("simulated"), is_simulated, "{title}");
            }
        }
    }
    assert!(between(&page(&[&real, &simulated]), "<title>", "<")[0].contains("B is simulated"));
    let mixed = page(&[&lecture(&[&real, &simulated])]);
    let headings = between(&mixed, "<h2>", "<").into_iter().map(|it| it.contains("simulated"));
    assert_eq!(Vec::from_iter(headings), [false, true]);
    for (flag, is_simulated) in [("--simulate", true), ("", false)] {
        for (name, svg) in export(&format!("modes --writes 20 --nodes 3 {flag}")) {
            let title = between(&svg, "font-weight=\"bold\">", "<")[0];
            assert_eq!(title.contains("simulated"), is_simulated, "{name}");
        }
    }
}

#[test]
fn long_peer_names_keep_the_part_that_differs() {
    let report = compare("modes --simulate --writes 20").to_string();
    for (pattern, kept) in [
        ("lab-pc-1#.cs.example.edu", "lab-pc-1#"),
        ("workstation-in-room-10#", "10#"),
        ("workstation-#0.cs.example.edu", "-#0"),
        ("рабочая-станция-#.example", "-#"),
    ] {
        let name = |pattern: &str, number: u8| pattern.replace('#', &number.to_string());
        let renamed = (1..=5).fold(report.clone(), |json, number| {
            json.replace(&format!("\"n{number}\""), &format!("\"{}\"", name(pattern, number)))
        });
        let page = page(&[&serde_json::from_str(&renamed).unwrap()]);
        let labels = BTreeSet::from_iter(page.lines().filter(|it| it.contains('…')));
        for number in 1..=5 {
            assert!(labels.iter().any(|it| it.contains(&name(kept, number))), "{labels:?}");
        }
    }
}

#[test]
fn a_legend_key_has_one_meaning_on_a_page() {
    let failover = compare(FAILOVER);
    let losses = compare("--simulate --writes 20 --nodes 3 --loss 0,1%,2%");
    let pictures = compare("pictures --nodes 2,3 --values 20kb");
    let gossip = compare("gossip --nodes 2,3,4 --writes 10");
    let peak = serde_json::from_str(&fs::read_to_string(fixture("peak-0.10.0.json")).unwrap());
    let lecture = lecture(&[&peak.unwrap(), &gossip, &pictures, &failover]);
    let networks = compare(&format!("{FAILOVER} --profiles lan,wifi --consistency strong"));
    let pages: [&[&Value]; 6] =
        [&[&failover], &[&losses], &[&pictures], &[&lecture], &[&gossip, &pictures], &[&networks]];
    for reports in pages {
        let (page, mut meanings) = (page(reports), BTreeMap::new());
        for key in between(&page, "<span class=\"key\">", "</span>") {
            let (mark, label) = key.split_once("</svg>").unwrap();
            // Some labels add the voters after a colon.
            let label = label.trim().trim_start_matches("A: ").trim_start_matches("B: ");
            let label = label.split(':').next().unwrap();
            assert_eq!(*meanings.entry(mark).or_insert(label), label);
        }
        assert!(meanings.len() > 2, "{meanings:?}");
    }
}

#[test]
fn a_simulation_leaves_out_the_network_without_delay_and_draws_no_write_on_it() {
    let report = compare("--simulate --quick --writes 20");
    assert!(report["runs"].as_array().unwrap().iter().all(|run| run["profile"] == "lan"));
    assert!(page(&[&report]).contains("gets the old value"));
    let report = compare("--simulate --quick --writes 20 --profiles loopback");
    assert_eq!(report["runs"][0]["stale_reads"]["stale"], 0);
    assert!(!page(&[&report]).contains("gets the old value"));
}

#[test]
fn a_remark_names_the_network_that_its_figure_is_from() {
    let flags = "--simulate --quick --writes 100 --keys 20 --consistency eventual --profiles";
    let remark = |profiles| {
        let page = page(&[&compare(&format!("{flags} {profiles}"))]);
        between(&page, "Conflicts discarded ", " of the writes")[0].to_owned()
            + between(&page, " of the writes with rounds alone", ".")[0]
    };
    let [loopback, lan, both] = ["loopback", "lan", "loopback,lan"].map(remark);
    let figure = |remark: &str| remark.trim_start_matches("up to ").replace('\u{a0}', " ");
    let expected = [figure(&loopback) + " on loopback", figure(&lan) + " on lan"];
    assert!(expected.contains(&figure(&both)), "{both}: {expected:?}");
}

#[test]
fn only_a_strong_row_has_a_primary() {
    for (mode, has_primary) in [("eventual", false), ("strong", true)] {
        for more in ["", "--shards 2 --replicas 2 --down primary@1s+500ms", "--profiles lan,wifi"] {
            let page = page(&[&compare(&format!("{FAILOVER} --consistency {mode} {more}"))]);
            let results = page.split_once("id=\"appendix\"").unwrap().0;
            assert_eq!(results.contains("primary"), has_primary, "{mode} {more}");
        }
    }
}

/// The numbered names are those of release 0.9.0.
#[test]
fn recordings_do_not_shift_the_numbers_of_exported_charts() {
    for (flags, first, recordings) in [
        ("modes --simulate --writes 20", "01-writers-wait.svg", &["one-write.svg"][..]),
        (FAILOVER, "01-writers-wait.svg", &["machines-over-time.svg"]),
        (
            "--simulate --writes 20 --profiles lan",
            "01-writers-wait.svg",
            &["one-write-2.svg", "one-write.svg"],
        ),
    ] {
        let names = Vec::from_iter(export(flags).into_keys());
        let numbered =
            names.iter().zip(1..).take_while(|(it, n)| it.starts_with(&format!("{n:02}-")));
        assert_eq!(names[0], first);
        assert_eq!(names[numbered.count()..], *recordings);
    }
}
