//! Generates the first table of `docs/commands.md` from the command table, and checks that it is current.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::resp::describe::docs_group;
use crate::protocol::command::parse::{Call, Command, Flags, OwnedArguments, SUPPORTED};
use crate::protocol::model::time::WallTime;

const HEAD: &str = "\
| Group | Both modes | Conditional | Strong mode only |
|---|---|---|---|
";

/// The indexes of the page's columns of commands.
const BOTH_MODES: usize = 0;
const CONDITIONAL: usize = 1;
const STRONG_ONLY: usize = 2;

/// Whether eventual mode refuses a call; `None` if it does not parse.
fn is_refused(arguments: &[&str]) -> Option<bool> {
    let call: OwnedArguments = arguments.iter().map(|argument| argument.as_bytes()).collect();
    let step = Call::new(call.arguments()).ok()?.step(WallTime(0), None)?.ok()?;
    let decides_locally = false;
    Some(step.refusal_text(decides_locally, String::new).is_some())
}

/// Returns a command's column, and the conditional forms of an otherwise unconditional command, such as `SET` with
/// `NX`. It builds sample calls from the command's usage string, and asks whether eventual mode refuses them.
fn classify(command: &Command) -> (usize, Vec<String>) {
    if command.subcommands.iter().chain([command]).any(|it| it.flags.has(Flags::STRONG)) {
        return (STRONG_ONLY, Vec::new());
    }
    // Build a call with only the required arguments. `1` is valid for all of them, except where a keyword is expected.
    let required = command.usage.split('[').next().unwrap_or_default().split_whitespace();
    let mut plain_call = vec![command.name];
    plain_call
        .extend(required.map(|argument| if argument.starts_with("LEFT") { "left" } else { "1" }));
    plain_call.resize(
        command.arity.unsigned_abs().into(),
        if command.name == "lmpop" { "left" } else { "1" },
    );
    match command.name {
        "linsert" => plain_call[2] = "before",
        // The sample calls cannot classify `LREM` and `WATCH`.
        "lrem" => return (BOTH_MODES, vec!["`LREM` with a count other than 0".to_owned()]),
        "watch" => return (CONDITIONAL, Vec::new()),
        _ => {}
    }
    if is_refused(&plain_call) == Some(true) {
        return (CONDITIONAL, Vec::new());
    }
    // Try each upper-case option of the usage string at every position after the key.
    let options =
        command.usage.split([' ', '[', ']', '|']).filter(|it| it.starts_with(char::is_uppercase));
    let is_conditional = |option: &&str| {
        (2..=plain_call.len()).any(|index| {
            let call = [&plain_call[..index], &[*option], &plain_call[index..]].concat();
            is_refused(&call) == Some(true)
        })
    };
    let conditional_options: Vec<_> = options.filter(is_conditional).collect();
    if conditional_options.is_empty() {
        return (BOTH_MODES, Vec::new());
    }
    let name = command.name.to_ascii_uppercase();
    (BOTH_MODES, vec![format!("`{name}` with {}", conditional_options.join(", "))])
}

#[test]
fn the_manual_lists_every_command() {
    let mut groups: BTreeMap<&str, [BTreeSet<String>; 3]> = BTreeMap::new();
    for command in SUPPORTED {
        let columns = groups.entry(docs_group(command)).or_default();
        let (column, conditional_forms) = classify(command);
        columns[column].insert(format!("`{}`", command.name.to_ascii_uppercase()));
        columns[CONDITIONAL].extend(conditional_forms);
    }
    let row = |(group, columns): (&str, [BTreeSet<String>; 3])| {
        // Separate plain names by commas. A form with options contains commas itself, so a semicolon follows it.
        let join_entries =
            |entries: BTreeSet<String>| Vec::from_iter(entries).join("; ").replace("`; `", "`, `");
        format!("| {group} | {} |\n", columns.map(join_entries).join(" | "))
    };
    let table = HEAD.to_owned() + &groups.into_iter().map(row).collect::<String>();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/commands.md");
    let page = std::fs::read_to_string(path).unwrap();
    let start = page.find(HEAD).unwrap();
    let end = start + page[start..].find("\n\n").unwrap() + 1;
    if std::env::var_os("QUORUMOR_TEST_WRITE").is_some() {
        std::fs::write(path, [&page[..start], &table, &page[end..]].concat()).unwrap();
    } else {
        assert_eq!(page[start..end], table, "the comment above the table says how to update it");
    }
}
