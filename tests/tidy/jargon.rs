//! Messages and help texts do without the protocol's own terms. Single words are JSON keys or metric names.

use super::source::{split, without_tests};
use super::{files, judge, none};

const TERMS: &[&str] = &["cell", "roster", "origin", "fold", "folded", "folding"];

/// Traces and protocol events, the descriptions of metrics, and the syntax of a stamp.
const EXEMPT: &[&str] =
    &["src/protocol/", "src/sim/", "src/api/http/metrics.rs", "src/api/resp/write_id.rs"];

fn speaks_plainly(file: &str, text: &str) -> Vec<String> {
    let (code, pieces) = split(text);
    // A mark in place of each piece shows which of them belong to tests.
    let mut marked: Vec<_> = code.chars().collect();
    pieces.iter().for_each(|(at, _)| marked[*at] = '$');
    let kept: Vec<_> = without_tests(&String::from_iter(marked)).chars().collect();
    let is_shown = |piece: &str| match piece.starts_with('/') {
        true => piece.starts_with("///") && file.starts_with("src/cli/"),
        false => piece.contains(' '),
    };
    let has_term = |piece: &str| {
        let prose = piece.split('{').map(|it| it.split_once('}').map_or(it, |(_, rest)| rest));
        let mut words = prose.flat_map(|it| it.split(|c: char| !c.is_alphabetic() && c != '_'));
        words.any(|word| TERMS.contains(&word.to_lowercase().trim_end_matches('s')))
    };
    let found = pieces.iter().filter(|(at, it)| kept[*at] == '$' && is_shown(it) && has_term(it));
    found.map(|(_, piece)| format!("{file}: say it in users' words: {piece}")).collect()
}

#[test]
fn users_meet_no_internal_terms() {
    let mut all = files("src", ".rs");
    all.retain(|file| !file.contains("tests") && !EXEMPT.iter().any(|it| file.starts_with(it)));
    none(judge(&all, speaks_plainly));
}

#[test]
fn an_internal_term_is_seen() {
    for (text, count) in [
        (r#"print("backed up {count} cells")"#, 1),
        ("/// Prints the roster.", 1),
        (r#"print("{cells} keys in a folder", json["cells"]) // a cell"#, 0),
        (r#"#[cfg(test)] fn a() { "an origin" }"#, 0),
    ] {
        assert_eq!(speaks_plainly("src/cli/a.rs", text).len(), count, "{text}");
    }
}
