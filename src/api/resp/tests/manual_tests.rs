//! Generates `docs/commands.md` from the command table, and checks that the page is current.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::resp::describe::docs_group;
use crate::protocol::command::parse::{Call, Command, Flags, OwnedArguments, SERVED};
use crate::protocol::time::WallTime;

const HEAD: &str = "# Commands

Generated from the command table by `QUORUMOR_TEST_WRITE=1 cargo test --lib manual_tests`. Strong mode supports every
command below. In eventual mode, *conditional* ones need [`--conditional-writes local`](redis.md#conditional-writes).
`COMMAND DOCS` has the arguments and subcommands. `SWAPDB` accepts only the same database twice.

| Group | Both modes | Conditional | Strong mode only |
|---|---|---|---|
";

/// Whether eventual mode refuses a call; `None` if it does not parse.
fn is_refused(arguments: &[&str]) -> Option<bool> {
    let call: OwnedArguments = arguments.iter().map(|argument| argument.as_bytes()).collect();
    let step = Call::new(call.arguments()).ok()?.step(WallTime(0), None)?.ok()?;
    Some(step.refusal(false, String::new).is_some())
}

/// Returns a command's column (0 for both modes, 1 for conditional, 2 for strong only), and the conditional forms of an
/// otherwise unconditional command.
fn classify(command: &Command) -> (usize, Vec<String>) {
    if command.subcommands.iter().chain([command]).any(|it| it.flags.has(Flags::STRONG)) {
        return (2, Vec::new());
    }
    let required = command.usage.split('[').next().unwrap_or_default().split_whitespace();
    let mut plain = vec![command.name];
    plain.extend(required.map(|argument| if argument.starts_with("LEFT") { "left" } else { "1" }));
    plain.resize(
        command.arity.unsigned_abs().into(),
        if command.name == "lmpop" { "left" } else { "1" },
    );
    match command.name {
        "linsert" => plain[2] = "before",
        "lrem" => return (0, vec!["`LREM` with a count other than 0".to_owned()]),
        "watch" => return (1, Vec::new()),
        _ => {}
    }
    if is_refused(&plain) == Some(true) {
        return (1, Vec::new());
    }
    let options =
        command.usage.split([' ', '[', ']', '|']).filter(|it| it.starts_with(char::is_uppercase));
    let is_conditional = |option: &&str| {
        (2..=plain.len())
            .any(|at| is_refused(&[&plain[..at], &[*option], &plain[at..]].concat()) == Some(true))
    };
    let conditional: Vec<_> = options.filter(is_conditional).collect();
    let name = command.name.to_ascii_uppercase();
    (
        0,
        (!conditional.is_empty())
            .then(|| format!("`{name}` with {}", conditional.join(", ")))
            .into_iter()
            .collect(),
    )
}

#[test]
fn the_manual_lists_every_command() {
    let mut groups: BTreeMap<&str, [BTreeSet<String>; 3]> = BTreeMap::new();
    for command in SERVED {
        let (columns, (column, forms)) =
            (groups.entry(docs_group(command)).or_default(), classify(command));
        columns[column].insert(format!("`{}`", command.name.to_ascii_uppercase()));
        columns[1].extend(forms);
    }
    let row = |(group, columns): (&str, [BTreeSet<String>; 3])| {
        format!(
            "| {group} | {} |\n",
            columns.map(|it| Vec::from_iter(it).join("; ").replace("`; `", "`, `")).join(" | ")
        )
    };
    let page = HEAD.to_owned() + &groups.into_iter().map(row).collect::<String>();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/commands.md");
    if std::env::var_os("QUORUMOR_TEST_WRITE").is_some() {
        std::fs::write(path, &page).unwrap();
    }
    assert_eq!(
        std::fs::read_to_string(path).unwrap(),
        page,
        "the page's first lines say how to update it"
    );
}
