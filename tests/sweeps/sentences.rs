//! Recomputes the answer of `compare` from the exported writes, and ties each figure to the row that it names.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::collections::BTreeSet;
use std::ops::Range;

use crate::first_screen::{Row, between, compare, shows};

/// The word for each list in the answer, its flag with several values, and what stands there otherwise.
const LISTS: [(&str, &str, &str); 14] = [
    ("mode", "--consistency eventual,strong", "--consistency eventual"),
    ("strategy", "--strategies eager+push,pull", "--strategies eager+push"),
    ("profile", "--profiles wan,split,lan", "--profiles wan"),
    ("size", "--nodes 4,5", "--nodes 4"),
    ("clock", "--clock lamport,hybrid", ""),
    ("interval", "--interval 300ms,50ms", ""),
    ("fan-out", "--fanout 1,3", ""),
    ("rate", "--rate 8,100", "--rate 8"),
    ("loss", "--loss 20%,0%", ""),
    ("failures", "--down 0,2,primary@20ms", ""),
    ("voters", "--voters 1,3", ""),
    ("topology", "--topology mesh,line", ""),
    ("missed writes", "--missed 5,30", "--writes 12"),
    ("layout", "--shards 2 --replicas 2", ""),
];

/// What `compare` refuses to combine.
const EXCLUSIVE: [[&str; 2]; 3] =
    [["failures", "missed writes"], ["voters", "missed writes"], ["voters", "layout"]];

/// The words for a figure, and its title in the model.
const FIGURES: [(&str, &str); 10] = [
    ("served within 1 s", "Served in 1 s"),
    ("reached every node", "On every node"),
    ("time to catch up", "Time to agree"),
    ("lost to an older write", "Older won"),
    ("a rumor missed", "Nodes missed"),
    ("longest wait", "Longest wait"),
    ("stale reads", "Stale reads"),
    ("the p99", "p99 from issue to all"),
    ("number of rounds", "Rounds"),
    ("median time", "Time from issue to all"),
];

/// A row's value in a list, from the JSON of its first run. `None` if it does not depend on the list.
fn value(list: &str, row: &Row) -> Option<String> {
    let run = &row.runs[0].0;
    let text = |pointer: &str| Some(run.pointer(pointer)?.as_str()?.to_owned());
    let number = |key: &str| run[key].as_f64();
    let gossips = run["consistency"] == "eventual";
    let prefix = match () {
        () if run["classic"] == true => "classic-",
        () if run["eager"] == true => "eager+",
        () => "",
    };
    let fans_out = prefix == "classic-" || prefix == "eager+" && run["topology"] == "mesh";
    Some(match list {
        "mode" => text("/guarantee").or(text("/consistency"))?,
        "strategy" if gossips => match number("rumor") {
            Some(k) => format!("rumor:{k}"),
            None => prefix.to_owned() + &text("/strategy")?,
        },
        "profile" => text("/profile")?,
        "size" => format!("{} nodes", run["nodes"]),
        "clock" | "topology" if gossips => text(&format!("/{list}"))?,
        "interval" if gossips => format!("rounds every {} ms", number("interval_ms")?),
        "fan-out" if gossips && fans_out => format!("fan-out {}", run["fanout"]),
        "rate" => format!("{} writes/s", number("rate")?),
        "loss" => format!("{} % loss", number("loss_percent")?),
        "failures" => {
            text("/faults").map_or(run["down"].to_string(), |it| it.replace("1@", "n2@")) + " down"
        }
        "voters" => format!("{} voters", number("voters_wanted")?).replace("1 voters", "1 voter"),
        "missed writes" => text("/joiner").map(|_| format!("{} missed", run["writes"]))?,
        "joiner" => text("/joiner")? + " node",
        "layout" => text("/layout/name")?,
        _ => return None,
    })
}

fn varying(rows: &[Row]) -> Vec<&'static str> {
    let values = |list| rows.iter().filter_map(|row| value(list, row)).collect::<BTreeSet<_>>();
    LISTS.iter().map(|it| it.0).chain(["joiner"]).filter(|list| values(list).len() > 1).collect()
}

/// Checks every sentence, and that each list has one.
pub(crate) fn check_answer(screen: &str, rows: &[Row], flags: &str) {
    let paragraphs = ["<p class=\"answer\">", "<p class=\"defaults small\">"];
    let text = paragraphs.map(|it| between(screen, it, "</p>").concat()).join(" ");
    let context = format!("{flags}: {text}");
    let (mut compared, mut title, mut undone) = (Vec::new(), "", 0);
    let conflicts = rows.iter().map(|row| row.value("Conflicts")).fold(0.0, f64::max);
    assert_eq!(text.contains("Conflicts discarded"), conflicts > 0.0, "{context}");
    for sentence in text.trim().trim_end_matches('.').split(". ") {
        if let Some(rest) = sentence.strip_prefix("At worst") {
            undone = check_outage(rest, rows, &context);
            continue;
        }
        if let Some(rest) = sentence.strip_prefix("Conflicts discarded ") {
            let held = between(rest, "(", ")").concat();
            let row = rows.iter().find(|row| is_at(&held, "", row, rows)).expect(&context);
            let figure = rest.trim_start_matches("up to ");
            assert!(shows(figure, conflicts) && shows(figure, row.value("Conflicts")), "{context}");
            continue;
        }
        let (head, ends) = sentence.split_once(" was ").unwrap();
        let (scope, words) = head.rsplit_once(", ").unwrap();
        if words != "it" {
            title = FIGURES.iter().find(|it| words.contains(it.0)).unwrap().1;
        }
        // Wherever writes were refused, the first figure is the availability.
        let is_refused = rows.iter().any(|row| row.counts()[0] > 0);
        assert!(!is_refused || !compared.is_empty() || title == "Served in 1 s", "{context}");
        let Some(scope) = scope.strip_prefix("By ") else {
            assert!(rows.len() == 1 && shows(ends, rows[0].value(title)), "{context}");
            continue;
        };
        let (list, held) = scope.split_once(" (").unwrap_or((scope, ""));
        let set: Vec<_> = rows
            .iter()
            .filter(|row| value(list, row).is_some() && is_at(held, list, row, rows))
            .collect();
        let values: BTreeSet<_> = rows.iter().filter_map(|row| value(list, row)).collect();
        assert_eq!(set.len(), values.len(), "{list}: {context}");
        check_ends(ends, list, title, &set, &context);
        compared.push(list);
    }
    assert_eq!(BTreeSet::from_iter(compared), BTreeSet::from_iter(varying(rows)), "{context}");
    assert_eq!(
        Some(undone),
        rows.iter().map(|it| it.counts()[0] + it.counts()[1]).max(),
        "{context}"
    );
}

/// Whether a row has the `held` values in all lists `except` one.
fn is_at(held: &str, except: &str, row: &Row, rows: &[Row]) -> bool {
    let held: Vec<_> = held.trim_matches([' ', '(', ')']).split(", ").collect();
    let is_implied = |list| {
        list == "size"
            && row.runs[0].0["voters_wanted"] == row.runs[0].0["nodes"]
            && !held.iter().any(|it| it.ends_with("nodes"))
    };
    let others = varying(rows).into_iter().filter(|list| *list != except && !is_implied(*list));
    others.filter_map(|list| value(list, row)).all(|it| held.contains(&it.as_str()))
}

/// Exactly the rows with the best and the worst figure are named, each with its own figures.
fn check_ends(ends: &str, list: &str, title: &str, set: &[&Row], context: &str) {
    let (best, worst) = match ends.strip_prefix("the same with ") {
        Some(all) => (all, all),
        None => ends.strip_prefix("best with ").unwrap().split_once(" and worst with ").unwrap(),
    };
    let figures = || set.iter().map(|row| row.value(title));
    let mut wanted = [figures().reduce(f64::min), figures().reduce(f64::max)].map(Option::unwrap);
    if ["Served in 1 s", "On every node"].contains(&title) {
        wanted.reverse();
    }
    for (end, wanted) in [best, worst].into_iter().zip(wanted) {
        let (names, figures) = end.trim_end_matches(')').split_once(" (").unwrap();
        let (names, figures): (Vec<_>, Vec<_>) = (
            names.split(", ").flat_map(|it| it.split(" or ")).collect(),
            figures.split(", ").collect(),
        );
        let (named, others): (Vec<&Row>, Vec<&Row>) =
            set.iter().partition(|row| names.contains(&value(list, row).unwrap().as_str()));
        assert!(
            named.len() == names.len() && others.iter().all(|it| it.value(title) != wanted),
            "{end}: {context}"
        );
        for row in named {
            assert!(
                shows(figures[0], wanted) && shows(figures[0], row.value(title)),
                "{end}, not {wanted}: {context}"
            );
            for price in figures[1..].iter().filter(|it| !it.starts_with("theory")) {
                let title =
                    if price.ends_with("reads") { "Stale reads" } else { "Messages per write" };
                assert!(
                    shows(price.trim_start_matches("with "), row.value(title)),
                    "{price}: {context}"
                );
            }
        }
    }
}

/// Returns how many writes the named row left undone.
fn check_outage(sentence: &str, rows: &[Row], context: &str) -> usize {
    let (held, text) = sentence.split_once("), ").unwrap_or(("", sentence));
    let row = rows.iter().find(|row| is_at(held, "", row, rows)).expect(context);
    let [refused, missing, all] = row.counts();
    for (count, what) in [(refused, "were refused"), (missing, "did not reach")] {
        let words = format!(" {count} of {all} writes {what}");
        assert_eq!(format!(" {text}").contains(&words), count > 0, "{words}: {context}");
    }
    refused + missing
}

/// Checks some of the [`LISTS`], alone and with each later one.
fn check_lists(some: Range<usize>) {
    let pairs =
        some.flat_map(|one| (one..LISTS.len()).map(move |other| [LISTS[one].0, LISTS[other].0]));
    for (seed, pair) in pairs.enumerate().filter(|it| !EXCLUSIVE.contains(&it.1)) {
        let is_listed = |list| pair.contains(&list) || list == "mode" && pair.contains(&"voters");
        let flags = LISTS.map(|(list, several, one)| if is_listed(list) { several } else { one });
        let runs = 1 + usize::from(pair[0] == pair[1]);
        let flags =
            format!("{} --keys 4 --runs {runs} --deadline 5s --seed {seed}", flags.join(" "));
        let (screen, rows) = compare(&flags);
        assert!(pair.iter().all(|list| varying(&rows).contains(list)), "{flags}");
        check_answer(&screen, &rows, &flags);
    }
}

#[test]
fn lists_of_clusters_have_their_best_and_worst() {
    check_lists(0..3);
}

#[test]
fn lists_of_sizes_and_settings_have_their_best_and_worst() {
    check_lists(3..7);
}

#[test]
fn lists_of_conditions_have_their_best_and_worst() {
    check_lists(7..LISTS.len());
}

#[test]
fn the_chosen_list_comes_before_the_default_ones_and_refusals_before_both() {
    for (flags, opening) in [
        ("--strategies push,pull,push-pull --nodes 6", "By strategy"),
        ("--profiles lan,wan,wifi", "By profile"),
        ("--nodes 3,6", "By size"),
        ("--nodes 4 --profiles split --rate 5 --clock lamport,hybrid", "By mode"),
        (
            "--strategies rumor:1,rumor:3 --nodes 12 --interval 1s",
            "By strategy, the share of nodes",
        ),
        ("--voters 3,5", "By voters (2 down), the share of clients"),
    ] {
        let (screen, rows) = compare(&format!("{flags} --writes 20 --runs 1"));
        assert!(screen.contains(&format!("<p class=\"answer\">{opening}")), "{flags}: {screen}");
        // There the sizes follow from the voters, and have no sentence.
        if !flags.contains("voters") {
            check_answer(&screen, &rows, flags);
        }
    }
}
