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

/// The words for the figure of a sweep, and its title in the model.
const FIGURES: [(&str, &str); 7] = [
    ("the time to catch up ", "Time to agree"),
    ("nodes missed ", "Nodes missed"),
    ("longest wait ", "Longest wait"),
    ("of stale reads ", "Stale reads"),
    ("p99 time to reach all nodes ", "p99 from issue to all"),
    ("number of rounds ", "Rounds"),
    ("the time to reach all nodes ", TO_ALL),
];

const TO_ALL: &str = "Time from issue to all";
const SERVED: &str = "Served in 1 s";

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

/// Checks the figures of every sentence, and that nothing undone goes unsaid.
pub(crate) fn check_answer(screen: &str, rows: &[Row], flags: &str) {
    let mut text = between(screen, "<p class=\"answer\">", "</p>").concat();
    assert!(text.split(". ").count() <= 3, "{flags}: {text}");
    // The remarks for which the answer has no room become notes.
    for note in between(screen, "<p class=\"note small\">", "</p>") {
        if ["Over all runs", "Conflicts discarded", "At worst"]
            .iter()
            .any(|it| note.starts_with(it))
        {
            text = format!("{text} {note}");
        }
    }
    let context = format!("{flags}: {text}");
    let conflicts = rows.iter().map(|row| row.value("Conflicts")).fold(0.0, f64::max);
    assert_eq!(text.contains("Conflicts discarded"), conflicts > 0.0, "{context}");
    let (mut undone, mut answer) = ([0; 2], Vec::new());
    // Eventual mode has no primary, so the same fault has another name there.
    let has_strong = rows.iter().any(|row| row.runs[0].0["consistency"] == "strong");
    assert!(has_strong || !text.contains("primary@"), "{context}");
    for sentence in text.trim().trim_end_matches('.').split(". ") {
        assert!(sentence.split(' ').filter(|it| *it != "%").count() <= 30, "{context}");
        let sentence = &sentence.replace("a node@", "primary@");
        if sentence.starts_with("Over all runs") {
            for part in items(sentence).skip(1).filter(|it| !it.ends_with("diverged")) {
                let count: usize = part.split(' ').next().unwrap().parse().unwrap();
                undone[usize::from(!part.ends_with("no acknowledgement"))] += count;
            }
        } else if let Some(rest) = sentence.strip_prefix("Conflicts discarded ") {
            assert!(shows(rest.trim_start_matches("up to "), conflicts), "{context}");
        } else if let Some(rest) = sentence.strip_prefix("At worst, ") {
            let least = rows.iter().map(|it| it.value(SERVED)).fold(100.0, f64::min);
            assert!(shows(rest, least), "{context}");
        } else {
            answer.push(sentence[..1].to_lowercase() + &sentence[1..]);
        }
    }
    let counts = [0, 1].map(|at| rows.iter().map(|it| it.counts()[at]).sum::<usize>());
    assert_eq!(undone, counts, "{context}");
    assert!(!answer.is_empty() || counts != [0; 2], "{context}");
    for sentence in &answer {
        assert!(is_true(sentence, &answer[0], rows), "{sentence}: {context}");
    }
}

/// Of each list, the rows that `sentence` names, or else those that the `first` sentence names, or else all.
fn named_rows<'a>(sentence: &str, first: &str, rows: &'a [Row]) -> Vec<&'a Row> {
    let mut set = Vec::from_iter(rows);
    for list in varying(rows) {
        let names = |text: &&str| values(list, rows).iter().any(|it| mentions(text, it));
        if let Some(text) = [sentence, first, "eager+push-pull"].into_iter().find(names) {
            set.retain(|row| value(list, row).is_none_or(|it| mentions(text, &it)));
        }
    }
    set
}

/// The `first` sentence of an answer names the values that all of them hold.
fn is_true(sentence: &str, first: &str, rows: &[Row]) -> bool {
    let after = |words: &str| sentence.split_once(words).map(|it| it.1);
    let mut set = named_rows(sentence, first, rows);
    let one = |list, wanted: &str| {
        *set.iter().find(|it| value(list, it).as_deref() == Some(wanted)).unwrap()
    };
    let each = |text: &str, title, set: &[&Row]| {
        items(text).count() == set.len()
            && items(text).zip(set).all(|(text, row)| shows(text, row.value(title)))
    };
    let is_on_difference =
        [" mode adds ", " as long", "that is no clear"].iter().any(|it| sentence.contains(it));
    if let Some((rest, title)) = FIGURES.iter().find_map(|it| Some((after(it.0)?, it.1))) {
        is_sweep(sentence, rest, title, rows)
    } else if let Some(rest) = after(", and strong mode in ") {
        let [eventual, strong] = modes(first, rows);
        shows(after("reached all nodes in ").unwrap(), eventual.value(TO_ALL))
            && is_strong_time(rest, eventual, strong)
    } else if first.contains(", and strong mode in ") && is_on_difference {
        is_difference(sentence, modes(first, rows))
    } else if let Some(rest) = after("the slower one adds ") {
        let figures = between(first, "(", " ms)")[0].split(" against ");
        let figures = Vec::from_iter(figures.map(|it| it.parse::<f64>().unwrap()));
        adds_up(rest, [figures[1], figures[0]])
    } else if let Some(rest) = after("at p99, writes took ") {
        items(rest.split(", mostly").next().unwrap()).all(|text| {
            let mode = text.rsplit(' ').nth(1).unwrap();
            let row = named_rows(first, first, rows)
                .into_iter()
                .find(|it| value("mode", it).unwrap() == mode);
            let ms = row.unwrap().value("p99 from issue to all");
            if text.starts_with("far longer") { !ms.is_finite() } else { shows(text, ms) }
        })
    } else if let Some(rest) = after("rounds alone took ") {
        shows(rest, twin(one("mode", "eventual"), "strategy", "push-pull", rows).value(TO_ALL))
    } else if sentence == "rounds alone did not converge" {
        !twin(one("mode", "eventual"), "strategy", "push-pull", rows).is_complete()
    } else if let Some(rest) = after("served within 1 s was ") {
        each(rest, SERVED, &set)
    } else if sentence.contains(" mode reached all nodes in ")
        || sentence.contains("did not converge")
    {
        set.iter().all(|row| {
            let time =
                after(&format!("{} mode reached all nodes in ", value("mode", row).unwrap()));
            time.map_or(!row.is_complete(), |it| shows(it, row.value(TO_ALL)))
        })
    } else if let Some(rest) = after("the fullest node held ") {
        set.retain(|it| value("mode", it) == value("mode", &rows[0]));
        each(rest, "Memory, fullest node", &set)
    } else if let Some(rest) = after(" mode tolerates ") {
        each(&rest.replace("none", "0"), "Failures survived", &set)
    } else if let Some(rest) = after("the older write won ") {
        let shares = [rest, after(", and ").unwrap()];
        let hybrid = one("clock", "hybrid");
        shows(shares[0], twin(hybrid, "clock", "lamport", rows).value("Older won"))
            && shows(shares[1], hybrid.value("Older won"))
    } else if let Some(rest) = after("after missing ") {
        let missed = rest.split(' ').next().unwrap().to_owned() + " missed";
        let back = one("missed writes", &missed);
        is_contrast(sentence, "Time to agree", [back, twin(back, "joiner", "new node", rows)])
    } else if sentence.contains("did not finish its work") {
        set.iter().any(|it| !it.is_complete())
    } else if sentence.contains("refused requests") {
        set.iter().any(|it| it.counts()[0] > 0) && set.iter().all(|it| it.counts()[1] == 0)
    } else if sentence.contains(", losing ") {
        let mut faulty = set.iter().filter(|it| it.runs[0].0["faults"].is_string());
        match ["up to ", "waiting "].into_iter().find_map(after) {
            Some(wait) => {
                shows(wait, faulty.map(|it| it.value("Longest wait")).fold(0.0, f64::max))
            }
            None if sentence.contains("no writer wait longer") => {
                let calm = set
                    .iter()
                    .find(|it| it.runs[0].0["faults"].is_null() && it.runs[0].0["down"] == 0)
                    .unwrap();
                let worst = faulty
                    .max_by(|a, b| a.value("Longest wait").total_cmp(&b.value("Longest wait")))
                    .unwrap();
                worst.counts()[0] == 0 && !is_apart(1.01, "Longest wait", [calm, worst])
            }
            None => faulty.any(|it| sentence.contains(&format!("left {} write", it.counts()[0]))),
        }
    } else if let Some((voters, rest)) =
        sentence.split_once(" voter").filter(|_| !sentence.contains("2f+1"))
    {
        let down = rest
            .split(" failure")
            .next()
            .unwrap()
            .trim_start_matches(|it: char| !it.is_ascii_digit());
        items(voters).zip(items(down)).all(|(voters, down)| {
            let is_it = |row: &&Row| {
                let run = &row.runs[0].0;
                [&run["voters_wanted"], &run["down"]].map(ToString::to_string) == [voters, down]
                    && run["faults"].is_null()
            };
            let found = Vec::from_iter(rows.iter().filter(is_it).map(Row::is_complete));
            !found.is_empty() && found.contains(&false) == rest.contains("stopped")
        })
    } else if sentence.contains("nothing is ranked") {
        varying(rows).len() > 2
    } else {
        // The unit tests of the questions cover the verdicts, which have no figure.
        !sentence.replace("2f+1", "").contains(|it: char| it.is_ascii_digit())
    }
}

fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(", ").flat_map(|it| it.split(" and "))
}

/// Whether it has both figures, and their ratio exactly if the runs lie apart. Under 1 % may be rounded away.
fn is_contrast(sentence: &str, title: &str, mut pair: [&Row; 2]) -> bool {
    let figures = between(sentence, "(", ")")[0].split(" against ");
    let are_shown = figures.zip(pair).all(|(text, row)| shows(text, row.value(title)));
    pair.sort_by(|one, other| one.value(title).total_cmp(&other.value(title)));
    let [low, high] = pair;
    are_shown
        && if sentence.contains(" times ") {
            is_apart(1.0, title, pair) && is_factor(sentence, high.value(title) / low.value(title))
        } else {
            !is_apart(1.01, title, pair) || !low.is_complete() || !high.is_complete()
        }
}

fn is_apart(margin: f64, title: &str, [low, high]: [&Row; 2]) -> bool {
    low.range(title)[1] * margin < high.range(title)[0]
}

/// Whether it names the extremes among the complete rows of one list.
fn is_sweep(sentence: &str, claim: &str, title: &str, rows: &[Row]) -> bool {
    let is_named = |list: &&str| values(list, rows).iter().any(|it| mentions(claim, it));
    let list = varying(rows).into_iter().find(is_named).unwrap_or("mode");
    let mut set = along(list, sentence, rows);
    set.retain(|it| it.is_complete() && !it.value(title).is_nan());
    set.sort_by(|one, other| one.value(title).total_cmp(&other.value(title)));
    let (low, high) = (set[0], set[set.len() - 1]);
    let names = |text: &str, row: &Row| {
        let mut alike = set.iter().filter(|it| (it.value(title) - row.value(title)).abs() < 1e-3);
        alike.any(|it| mentions(text, &value(list, it).unwrap()))
    };
    if let [_, highest, lowest] = Vec::from_iter(claim.split(" as "))[..] {
        return names(highest, high)
            && names(lowest, low)
            && is_contrast(claim, title, [high, low]);
    }
    let figures =
        claim.trim_start_matches("was ").trim_start_matches("showed no clear difference: ");
    items(figures).count() == set.len().min(2)
        && items(figures)
            .zip([low, high])
            .all(|(text, row)| shows(text, row.value(title)) && names(text, row))
        && (!is_apart(1.01, title, [low, high]) || low.value(title) == 0.0)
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

/// The eventual and the strong row that the `first` sentence compares.
fn modes<'a>(first: &str, rows: &'a [Row]) -> [&'a Row; 2] {
    let named = named_rows(first, first, rows);
    ["eventual", "strong"]
        .map(|mode| *named.iter().find(|it| value("mode", it).unwrap() == mode).unwrap())
}

/// Whether `text` has strong mode's time, and the stale reads.
fn is_strong_time(text: &str, eventual: &Row, strong: &Row) -> bool {
    let stale = text.split_once("with no stale reads (eventual: ").map(|it| it.1);
    shows(text, strong.value(TO_ALL))
        && stale.is_none_or(|share| {
            strong.value("Stale reads") == 0.0 && shows(share, eventual.value("Stale reads"))
        })
}

/// Whether `sentence` names the slower mode with the whole difference, exactly if the runs lie apart.
fn is_difference(sentence: &str, mut pair: [&Row; 2]) -> bool {
    pair.sort_by(|one, other| one.value(TO_ALL).total_cmp(&other.value(TO_ALL)));
    let ms = pair.map(|it| it.value(TO_ALL));
    let slower = value("mode", pair[1]).unwrap() + " mode ";
    match sentence.split_once(&slower).map(|it| it.1) {
        None => sentence.starts_with("that is no clear") && !is_apart(1.01, TO_ALL, pair),
        Some(claim) => {
            is_apart(1.0, TO_ALL, pair)
                && claim
                    .strip_prefix("adds ")
                    .map_or_else(|| is_factor(claim, ms[1] / ms[0]), |it| adds_up(it, ms))
        }
    }
}

/// Whether the amounts of a list add up to the difference of two times, which are printed with three digits.
fn adds_up(list: &str, [faster_ms, slower_ms]: [f64; 2]) -> bool {
    let sum = |text: &str| -> f64 {
        let before_units = text.split(" ms ").filter_map(|it| it.rsplit(' ').next());
        before_units.take(text.matches(" ms ").count()).map(|it| it.parse::<f64>().unwrap()).sum()
    };
    let (added, saved) = list.split_once(", minus ").unwrap_or((list, ""));
    (sum(added) - sum(saved) - (slower_ms - faster_ms)).abs() <= 0.01 * slower_ms + 1e-3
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
fn lists_of_clusters_get_true_answers() {
    check_lists(0..3);
}

#[test]
fn lists_of_sizes_and_settings_get_true_answers() {
    check_lists(3..7);
}

#[test]
fn lists_of_conditions_get_true_answers() {
    check_lists(7..LISTS.len());
}

#[test]
fn the_rows_choose_the_question() {
    for (flags, opening) in [
        ("", "With 5 nodes, eventual mode reached"),
        ("--strategies push,pull,push-pull --nodes 6", "as with push-pull"),
        ("--profiles lan,wan,wifi", "as high on wan as on lan"),
        ("--nodes 3,6", "with 3 nodes"),
        (
            "--nodes 4 --profiles split --rate 5 --keys 2 --clock lamport,hybrid",
            "the older write won",
        ),
        ("--strategies rumor:1,rumor:3 --nodes 12 --interval 1s", "share of nodes missed"),
        ("--voters 3,5", "3 and 5 voters survived 1 and 2 failures"),
        ("--down 0,primary@20ms", "losing the primary paused"),
        ("--shards 4", "The fullest node held"),
        ("--loss 0%,5% --rate 50,100", "5 % loss"),
        ("--loss 0%,5% --rate 50,100 --nodes 3,4", "nothing is ranked"),
    ] {
        let (screen, rows) = compare(&format!("{flags} --writes 20 --runs 1"));
        let first = between(&screen, "<p class=\"answer\">", ". ")[0];
        assert!(first.contains(opening), "{flags}: {first}");
        check_answer(&screen, &rows, flags);
    }
}
