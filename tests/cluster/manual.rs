//! The manual still shows every name that it has promised to programs, and the program understands its commands.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;
use std::path::Path;

use crate::common::{finish, quorumor, succeed};

/// The pages for developers. A name that only they show is no promise.
const FOR_DEVELOPERS: [&str; 5] = ["design", "development", "figures", "formats", "tour"];

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// The texts of the pages for users.
fn pages() -> Vec<String> {
    let entries = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/docs")).unwrap();
    let paths = entries.map(|it| it.unwrap().path()).filter(|path| {
        path.extension().is_some_and(|it| it == "md")
            && !FOR_DEVELOPERS.iter().any(|name| path.file_stem().unwrap() == *name)
    });
    paths.chain(["README.md".into(), "netconfig/README.md".into()]).map(read).collect()
}

/// The code blocks and code spans of a page.
fn code(page: &str) -> String {
    let pieces = page.split("```").enumerate().flat_map(|(index, piece)| match index % 2 {
        1 => vec![piece],
        _ => piece.split('`').skip(1).step_by(2).collect(),
    });
    Vec::from_iter(pieces).join(" ")
}

/// The `--help` of the program and of each command that it lists, as one line.
fn help() -> String {
    let mut text = succeed(quorumor().arg("--help"));
    let rows = text.lines().filter_map(|line| line.strip_prefix("  ")?.split_once("  "));
    let commands = rows.map(|it| it.0).filter(|it| !it.is_empty() && !it.contains(' '));
    for command in Vec::from_iter(commands.map(str::to_owned)) {
        text += &succeed(quorumor().args([&command, "--help"]));
    }
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Whether the text has the name, and not only as a part of a longer one. A setting counts within its flag.
fn shows(text: &str, name: &str) -> bool {
    let is_letter = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(name).any(|(at, _)| {
        !text[..at].ends_with(is_letter)
            && !text[at + name.len()..].starts_with(|c| is_letter(c) || c == '-')
    })
}

#[test]
fn every_promised_name_is_still_shown() {
    let shown = pages().iter().fold(help(), |text, page| text + " " + &code(page));
    let list = read("tests/fixtures/shown-names.txt");
    let names = Vec::from_iter(list.lines().filter(|it| !it.is_empty() && !it.starts_with('#')));
    let missing = Vec::from_iter(names.iter().filter(|name| !shows(&shown, name)));
    assert!(!names.is_empty() && missing.is_empty(), "no page or help shows {missing:?}");
}

#[test]
fn a_name_in_prose_or_in_a_longer_name_is_not_shown() {
    let shown = code("The `--max-memory` of `ack_ms`, lost.\n```sh\nquorumor --wide\n```\n");
    assert!(["--max-memory", "max-memory", "ack_ms", "--wide"].iter().all(|it| shows(&shown, it)));
    assert!(!["--max", "ack", "ms", "lost"].iter().any(|it| shows(&shown, it)));
}

/// Whether the program accepts these flags and their values. It checks them before it comes to a last `--help`.
fn parses(arguments: &str) -> bool {
    let words = arguments.split_whitespace().take_while(|word| !["#", "<"].contains(word));
    let words = words.map(|word| word.trim_matches('\''));
    let done = finish(quorumor().args(words).arg("--help"));
    // After a key, the help goes to standard error. An error has only a short usage, without the flags.
    (done.stdout + &done.stderr).contains("-V, --version")
}

#[test]
fn the_program_parses_every_command_of_every_page() {
    assert!(!parses("node --no-such-flag") && !parses("compare --runs many"));
    let text = pages().concat().replace("\\\n", "");
    let blocks = text.split("```").skip(1).step_by(2);
    let commands = Vec::from_iter(blocks.flat_map(|block| {
        let prefix = if block.starts_with("sh\n") { "quorumor " } else { "$ quorumor " };
        block.lines().filter_map(move |line| line.strip_prefix(prefix))
    }));
    let refused = Vec::from_iter(commands.iter().filter(|it| !parses(it)));
    assert!(!commands.is_empty() && refused.is_empty(), "{refused:#?}");
}
