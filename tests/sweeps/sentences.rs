//! Recomputes the answer of `compare` from the exported writes, and ties each figure to the row that it names.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::collections::BTreeSet;
use std::ops::Range;

use crate::first_screen::{Row, between, compare, shows};

/// The name of each list, its flag with several values, and what stands there otherwise.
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
const FIGURES: [(&str, &str); 13] = [
    ("within 1 s", "Served in 1 s"),
    ("more writes to all", "On every node"),
    ("share of writes", "On every node"),
    ("catch up", "Time to agree"),
    ("caught up", "Time to agree"),
    ("older writes", "Older won"),
    ("rumors missed", "Nodes missed"),
    ("longest wait", "Longest wait"),
    ("slowest write", "Longest wait"),
    ("stale reads", "Stale reads"),
    ("p99", "p99 from issue to all"),
    ("fewer rounds", "Rounds"),
    ("number of rounds", "Rounds"),
];

const TO_ALL: &str = "Time from issue to all";
const MESSAGES: &str = "Messages per write";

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

fn values(list: &str, rows: &[Row]) -> BTreeSet<String> {
    rows.iter().filter_map(|row| value(list, row)).collect()
}

fn varying(rows: &[Row]) -> Vec<&'static str> {
    LISTS
        .iter()
        .map(|it| it.0)
        .chain(["joiner"])
        .filter(|list| values(list, rows).len() > 1)
        .collect()
}

/// Checks every sentence, and that each list but the default profiles has one.
pub(crate) fn check_answer(screen: &str, rows: &[Row], flags: &str) {
    let paragraphs = ["<p class=\"answer\">", "<p class=\"defaults small\">"];
    let text = paragraphs.map(|it| between(screen, it, "</p>").concat()).join(" ");
    let context = format!("{flags}: {text}");
    let (mut compared, mut set, mut undone) = (Vec::new(), Vec::new(), 0);
    let conflicts = rows.iter().map(|row| row.value("Conflicts")).fold(0.0, f64::max);
    assert_eq!(text.contains("Conflicts discarded"), conflicts > 0.0, "{context}");
    for sentence in text.trim().trim_end_matches('.').split(". ") {
        if let Some(rest) = sentence.strip_prefix("At worst") {
            undone = check_outage(rest, rows, &context);
        } else if let Some(rest) = sentence.strip_prefix("Conflicts discarded ") {
            let held = between(rest, "(", ")").concat();
            let row = rows.iter().find(|row| is_at(&held, "", row, rows)).expect(&context);
            let figure = rest.trim_start_matches("up to ");
            assert!(shows(figure, conflicts) && shows(figure, row.value("Conflicts")), "{context}");
        } else if let Some(rest) = sentence.strip_prefix("Rounds alone took ") {
            check_rounds_alone(rest, set[0], rows, &context);
            compared.push("strategy");
        } else if let Some((scope, rest)) = sentence.split_once("he fullest node held ") {
            assert!(compared.is_empty(), "layouts come first: {context}");
            set = along("layout", scope, rows);
            check_each(rest, "Memory, fullest node", &set, &context);
            for factor in between(rest, "(", " less)") {
                let [all, part] = [0, 1].map(|at| set[at].value("Memory, fullest node"));
                assert!(is_factor(factor, all / part), "{context}");
            }
            compared.push("layout");
        } else if let Some(rest) = sentence.strip_prefix("They served ") {
            check_each(rest, "Writes per second", &set, &context);
        } else if let Some(rest) = sentence.strip_prefix("All keys survive ") {
            let (own, other) = rest.split_once("; in ").unwrap_or((rest, ""));
            check_each(own, "Failures survived", &set, &context);
            if let Some((mode, counts)) = other.split_once(" mode ") {
                let twins: Vec<_> = set.iter().map(|it| twin(it, "mode", mode, rows)).collect();
                check_each(counts, "Failures survived", &twins, &context);
            }
        } else {
            let sentence = sentence.to_lowercase();
            let title = FIGURES.iter().find(|it| sentence.contains(it.0)).map_or(TO_ALL, |it| it.1);
            // Wherever writes were refused, the first figure is the availability.
            let is_refused = rows.iter().any(|row| row.counts()[0] > 0);
            assert!(!is_refused || !compared.is_empty() || title == "Served in 1 s", "{context}");
            let named =
                |list| values(list, rows).iter().filter(|it| mentions(&sentence, it)).count();
            let list = varying(rows).into_iter().find(|list| named(*list) > 1).expect(&context);
            assert!(list != "layout" || title == "Served in 1 s", "{context}");
            set = along(list, &sentence, rows);
            check_contrast(&sentence, list, title, &set, &context);
            compared.push(list);
        }
    }
    let wanted =
        varying(rows).into_iter().filter(|it| *it != "profile" || flags.contains("--profiles"));
    assert_eq!(BTreeSet::from_iter(compared), wanted.collect(), "{context}");
    assert_eq!(
        Some(undone),
        rows.iter().map(|it| it.counts()[0] + it.counts()[1]).max(),
        "{context}"
    );
}

fn mentions(text: &str, value: &str) -> bool {
    format!(" {} ", text.replace([',', '(', ')'], " ")).contains(&format!(" {value} "))
}

/// Whether `text` names a row's values in all lists `except` one. The default strategy goes without saying.
fn is_at(text: &str, except: &str, row: &Row, rows: &[Row]) -> bool {
    varying(rows).into_iter().filter(|list| *list != except).all(|list| {
        let Some(own) = value(list, row) else { return true };
        let is_implied = own == "eager+push-pull"
            || list == "size" && row.runs[0].0["voters_wanted"] == row.runs[0].0["nodes"];
        mentions(text, &own)
            || is_implied && !values(list, rows).iter().any(|it| mentions(text, it))
    })
}

/// The rows that `text` compares: one for each value of `list`.
fn along<'a>(list: &str, text: &str, rows: &'a [Row]) -> Vec<&'a Row> {
    let set: Vec<_> = rows
        .iter()
        .filter(|row| value(list, row).is_some() && is_at(text, list, row, rows))
        .collect();
    assert_eq!(set.len(), values(list, rows).len(), "{list}: {text}");
    set
}

/// The row that differs only by the `wanted` value of `list`.
fn twin<'a>(row: &Row, list: &str, wanted: &str, rows: &'a [Row]) -> &'a Row {
    let is_alike = |other: &&Row| {
        let lists = varying(rows).into_iter().filter(|it| *it != list);
        lists.filter_map(|it| value(it, row).zip(value(it, other))).all(|(one, other)| one == other)
    };
    rows.iter().filter(is_alike).find(|it| value(list, it).as_deref() == Some(wanted)).unwrap()
}

/// Whether `text` has "N times" for this `factor`.
fn is_factor(text: &str, factor: f64) -> bool {
    let shown = text.split(" times").next().unwrap().rsplit(' ').next().unwrap();
    let places = shown.split_once('.').map_or(0, |it| it.1.len());
    (shown.parse::<f64>().unwrap() - factor).abs()
        <= 0.5 * 0.1_f64.powi(places as i32) + 0.005 * factor
}

/// Whether `text` is the lowest and the highest figure of `rows`.
fn spans(text: &str, title: &str, rows: &[&Row]) -> bool {
    let (low, high) = text.split_once(" to ").unwrap_or((text, text));
    let end =
        |pick: fn(f64, f64) -> f64| rows.iter().map(|it| it.value(title)).reduce(pick).unwrap();
    shows(low, end(f64::min)) && shows(high, end(f64::max))
}

fn check_each(text: &str, title: &str, set: &[&Row], context: &str) {
    let figures: Vec<_> = text.split(", ").flat_map(|it| it.split(" and ")).collect();
    let is_right = figures.iter().zip(set).all(|(text, row)| shows(text, row.value(title)));
    assert!(is_right && figures.len() == set.len(), "{title}: {context}");
}

fn check_rounds_alone(text: &str, eager: &Row, rows: &[Row], context: &str) {
    let rounds = twin(eager, "strategy", "push-pull", rows);
    assert!(shows(text, rounds.value(TO_ALL)), "{context}");
    let Some((_, price)) = text.split_once(", with ") else { return };
    let factor = rounds.value(MESSAGES) / eager.value(MESSAGES);
    let mut fractions =
        "half third quarter fifth sixth seventh eighth ninth tenth".split(' ').zip(2..);
    let is_right = match fractions.find(|it| price.contains(it.0)) {
        Some((_, divisor)) => factor.recip().round() == f64::from(divisor),
        None if price.contains('%') => shows(price, 100.0 * factor),
        None => is_factor(price, factor),
    };
    assert!(is_right, "{factor}: {context}");
}

/// A sentence names winners exactly if their runs lie apart from the loser's, and gives their figures and ratio.
fn check_contrast(sentence: &str, list: &str, title: &str, set: &[&Row], context: &str) {
    let is_share = ["Served in 1 s", "On every node"].contains(&title);
    let beats_by = |margin: f64, one: &Row, other: &Row| {
        let (low, high) = if is_share { (other, one) } else { (one, other) };
        low.range(title)[1] * margin < high.range(title)[0]
    };
    let key = |row: &Row| if is_share { -row.value(title) } else { row.value(title) };
    let best = set.iter().min_by(|one, other| key(one).total_cmp(&key(other))).unwrap();
    // A difference of under 1 % may be rounded away.
    let is_clear_loser =
        |row: &&Row| set.iter().all(|it| beats_by(1.01, best, it) || beats_by(1.01, it, row));
    let named = |text: &str| -> Vec<&Row> {
        set.iter().copied().filter(|row| mentions(text, &value(list, row).unwrap())).collect()
    };
    let Some((claim, rest)) = sentence.split_once(" than ") else {
        let (_, figures) =
            sentence.split_once("no clear winner: ").or(sentence.split_once(" was ")).unwrap();
        assert!(spans(figures, title, set) && named(figures).len() == set.len(), "{context}");
        return assert!(!set.iter().any(is_clear_loser), "{sentence}: {context}");
    };
    let (winners, loser) = (named(claim), named(rest.split('(').next().unwrap())[0]);
    for row in set {
        let is_right = match winners.iter().any(|it| std::ptr::eq(*it, *row)) {
            true => beats_by(1.0, row, loser) && !beats_by(1.01, best, row),
            false => {
                beats_by(1.0, best, row) && !(is_clear_loser(row) && key(row) > key(loser) + 1e-3)
            }
        };
        assert!(is_right, "{:?} in {sentence}: {context}", value(list, row));
    }
    let has_figures = |text: &str, title, rows: &[&Row]| {
        let figures = text.split(['(', ')', ';']).nth(1).unwrap().split_once(" against ").unwrap();
        spans(figures.0, title, rows) && shows(figures.1, loser.value(title))
    };
    assert!(has_figures(rest, title, &winners), "{sentence}: {context}");
    let ratio =
        winners.iter().map(|it| loser.value(title) / it.value(title)).fold(f64::INFINITY, f64::min);
    let has_ratio = !between(rest, "(", ")")[0].contains('%')
        && winners.iter().chain([&loser]).all(|it| it.is_complete() && it.value(title).is_normal());
    assert_eq!(claim.contains(" times "), has_ratio, "{sentence}: {context}");
    assert!(!has_ratio || is_factor(claim, ratio), "{ratio}: {context}");

    let Some((_, price)) = rest.split_once(", but ") else { return };
    let (title, is_right) = match price.split(' ').next().unwrap() {
        "took" => {
            let least = winners.iter().map(|it| it.value(MESSAGES)).fold(f64::INFINITY, f64::min);
            (MESSAGES, is_factor(price, least / loser.value(MESSAGES)))
        }
        "writers" | "readers" => {
            for part in price.split(" and ") {
                let title =
                    if part.starts_with("writers") { "Writer's wait" } else { "Reader's wait" };
                assert!(has_figures(part, title, &named(part)), "{part}: {context}");
            }
            return;
        }
        "reads" => ("Stale reads", spans("100", "Stale reads", &winners)),
        _ => ("Stale reads", spans(price, "Stale reads", &winners)),
    };
    let is_clear = winners.iter().all(|it| it.range(title)[0] > loser.range(title)[1]);
    assert!(is_right && is_clear, "{price}: {context}");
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
        ("--strategies push,pull,push-pull --nodes 6", "push-pull than with"),
        ("--profiles lan,wan,wifi", "sooner on lan than on wan"),
        ("--nodes 3,6", "3 nodes or 6 nodes"),
        ("--nodes 4 --profiles split --rate 5 --clock lamport,hybrid", "eventual mode served more"),
        ("--strategies rumor:1,rumor:3 --nodes 12 --interval 1s", "fewer nodes with rumor:3"),
        ("--voters 3,5", "With 2 down, the cluster served more clients within 1 s with 5 voters"),
        ("--shards 4", "the fullest node held"),
    ] {
        let (screen, rows) = compare(&format!("{flags} --writes 20 --runs 1"));
        let first = between(&screen, "<p class=\"answer\">", ". ")[0];
        assert!(first.contains(opening), "{flags}: {first}");
        // There the sizes follow from the voters, and have no sentence.
        if !flags.contains("voters") {
            check_answer(&screen, &rows, flags);
        }
    }
}
