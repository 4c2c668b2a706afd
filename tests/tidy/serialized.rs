//! Pins the names that serde writes, so that a rename cannot silently change a released format.
//!
//! Every enum variant is encoded by name, also in messages, log entries and the journal. Field names count in the
//! types of [`NAMED_ROOTS`] and in all that they contain. [`LIST`] has a line for each such name. Types are identified
//! without their module, so they may move; a line is repeated if two types of the same name both produce it.
//!
//! What is left out: the order and types of fields, keys of JSON and TOML, values that are parsed from strings, and
//! types behind a macro or an alias. Hand-written impls are not read, so they must not name variants.

use std::collections::BTreeSet;

use super::source::tokens_and_strings;
use super::{files, none, read};

const LIST: &str = "tests/fixtures/serialized-names.txt";

/// The types that are passed to `rmp_serde::to_vec_named` or `write_named`.
const NAMED_ROOTS: &[&str] = &[
    "ClusterInfo",
    "ClusterRecord",
    "Declaration",
    "DeclaredLevels",
    "GuardRecord",
    "InstanceRecord",
    "InvitationPayload",
    "PasswordRecord",
    "Saved",
    "Table",
];

/// A type, a variant or a field, as tokens.
#[derive(Clone, Copy)]
struct Item<'a> {
    attributes: &'a [String],
    /// What follows the attributes and the visibility.
    rest: &'a [String],
}

impl<'a> Item<'a> {
    fn parse(tokens: &'a [String]) -> Self {
        let mut rest = tokens;
        while starts_with(rest, &["#", "["]) {
            rest = split_group(&rest[1..]).1;
        }
        let attributes = &tokens[..tokens.len() - rest.len()];
        if starts_with(rest, &["pub", "("]) {
            rest = split_group(&rest[1..]).1;
        } else if starts_with(rest, &["pub"]) {
            rest = &rest[1..];
        }
        Self { attributes, rest }
    }

    /// The arguments of all attributes with this name, including those inside `cfg_attr`.
    fn arguments(self, attribute: &str) -> Vec<&'a [String]> {
        let tails = (0..self.attributes.len()).map(|at| &self.attributes[at..]);
        let calls = tails.filter(|tail| starts_with(tail, &[attribute, "("]));
        calls.flat_map(|call| split_commas(split_group(&call[1..]).0)).collect()
    }

    fn has(self, attribute: &str, flag: &str) -> bool {
        self.arguments(attribute).iter().any(|it| it.last().is_some_and(|last| last == flag))
    }

    /// The values of `#[serde(key = "value")]`.
    fn options(self, key: &str) -> impl Iterator<Item = &'a str> {
        self.arguments("serde").into_iter().filter(move |it| it[0] == key).map(|it| match it {
            [_, _, value] => value.trim_matches('"'),
            _ => panic!("{} cannot read `{}`: extend it", file!(), it.concat()),
        })
    }

    /// The serialized variants or named fields.
    fn members(self) -> Vec<Self> {
        let Some(open) = self.rest.iter().position(|it| it == "{") else { return Vec::new() };
        let members = split_commas(split_group(&self.rest[open..]).0).into_iter().map(Self::parse);
        members.filter(|it| !it.has("serde", "skip")).collect()
    }

    /// The serialized name of a variant or a field, followed by its aliases.
    fn names(self, rename_all: Option<&str>) -> Vec<String> {
        let identifier = &self.rest[if starts_with(self.rest, &["r", "#"]) { 2 } else { 0 }];
        let renamed = self.options("rename").next().map(str::to_owned);
        let mut names = vec![renamed.unwrap_or_else(|| convert_case(identifier, rename_all))];
        names.extend(self.options("alias").map(|alias| format!("{alias} (alias)")));
        names
    }

    fn field_names(self, default_case: Option<&str>) -> Vec<String> {
        let case = self.options("rename_all").next().or(default_case);
        self.members().iter().flat_map(|field| field.names(case)).collect()
    }
}

fn starts_with(tokens: &[String], prefix: &[&str]) -> bool {
    tokens.get(..prefix.len()).is_some_and(|start| start == prefix)
}

/// Returns what is inside the bracket that `tokens` starts with, and what follows it.
fn split_group(tokens: &[String]) -> (&[String], &[String]) {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match token.as_str() {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" if depth == 1 => return (&tokens[1..at], &tokens[at + 1..]),
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
    }
    panic!("a bracket is not closed");
}

/// Splits at the commas that are outside brackets and generic arguments.
fn split_commas(tokens: &[String]) -> Vec<&[String]> {
    let mut depth = 0;
    let parts = tokens.split(|token| {
        match token.as_str() {
            "(" | "[" | "{" | "<" => depth += 1,
            ")" | "]" | "}" | ">" => depth -= 1,
            _ => {}
        }
        depth == 0 && token == ","
    });
    let parts = parts.filter(|part| !part.is_empty()).collect();
    assert_eq!(depth, 0, "{} cannot read `{}`: extend it", file!(), tokens.join(" "));
    parts
}

fn convert_case(identifier: &str, rename_all: Option<&str>) -> String {
    let mut snake_case = String::new();
    for letter in identifier.chars() {
        if letter.is_uppercase() && !snake_case.is_empty() {
            snake_case.push('_');
        }
        snake_case.push(letter.to_ascii_lowercase());
    }
    match rename_all {
        None => identifier.to_owned(),
        Some("lowercase") => identifier.to_ascii_lowercase(),
        Some("snake_case") => snake_case,
        Some("kebab-case") => snake_case.replace('_', "-"),
        Some(other) => panic!("{} does not know the case {other}: extend it", file!()),
    }
}

/// The number of tokens in the first type or module: up to its closing brace or its semicolon.
fn item_length(tokens: &[String]) -> usize {
    let mut rest = tokens;
    loop {
        match rest[0].as_str() {
            ";" => return tokens.len() - rest.len(),
            "{" => return tokens.len() - split_group(rest).1.len(),
            "(" | "[" => rest = split_group(rest).1,
            _ => rest = &rest[1..],
        }
    }
}

/// The types outside test modules that derive a serde trait, each with its name.
fn serde_types(mut tokens: &[String]) -> Vec<(&str, Item<'_>)> {
    let mut types = Vec::new();
    while let [first, tail @ ..] = tokens {
        assert!(
            !(first == "." && tail[0].starts_with("serialize_") && tail[0].ends_with("_variant")),
            "a call of `{}` names a variant that {LIST} cannot pin: derive `Serialize` instead",
            tail[0]
        );
        let item = Item::parse(tokens);
        tokens = tail;
        if item.has("derive", "Serialize") || item.has("derive", "Deserialize") {
            let (definition, after) = item.rest.split_at(item_length(item.rest));
            types.push((definition[1].as_str(), Item { rest: definition, ..item }));
            tokens = after;
        } else if item.has("cfg", "test") && starts_with(item.rest, &["mod"]) {
            tokens = &item.rest[item_length(item.rest)..];
        }
    }
    types
}

/// The names of the `roots` and of all types that they contain.
fn reachable<'a>(types: &[(&'a str, Item<'a>)], roots: &[&'a str]) -> BTreeSet<&'a str> {
    let (mut found, mut pending) = (BTreeSet::new(), roots.to_vec());
    while let Some(wanted) = pending.pop() {
        if !types.iter().any(|(name, _)| *name == wanted) || !found.insert(wanted) {
            continue;
        }
        for (_, item) in types.iter().filter(|(name, _)| *name == wanted) {
            pending.extend(["from", "try_from", "into"].iter().flat_map(|key| item.options(key)));
            let members = item.members();
            // A tuple struct has no named members.
            let parts = if members.is_empty() { vec![*item] } else { members };
            pending.extend(parts.iter().flat_map(|it| &it.rest[1..]).map(String::as_str));
        }
    }
    found
}

/// The lines that the list must have: `Enum::Variant`, `Enum::Variant.field` and `Struct.field`.
fn serialized_names(sources: &[String], roots: &[&str]) -> Vec<String> {
    let tokens: Vec<_> = sources.iter().map(|text| tokens_and_strings(text)).collect();
    let types: Vec<_> = tokens.iter().flat_map(|file| serde_types(file)).collect();
    let with_named_fields = reachable(&types, roots);
    for root in roots {
        assert!(with_named_fields.contains(root), "no serde type {root}: update NAMED_ROOTS");
    }
    let mut lines = Vec::new();
    for (name, item) in &types {
        let mut fields = Vec::new();
        if item.rest[0] == "struct" {
            fields.extend(item.field_names(None).iter().map(|it| format!("{name}.{it}")));
        } else if !item.has("serde", "untagged") {
            for variant in item.members() {
                let names = variant.names(item.options("rename_all").next());
                lines.extend(names.iter().map(|it| format!("{name}::{it}")));
                let inner = variant.field_names(item.options("rename_all_fields").next());
                fields.extend(inner.iter().map(|it| format!("{name}::{}.{it}", names[0])));
            }
        }
        if with_named_fields.contains(name) {
            lines.extend(fields);
        }
    }
    lines.sort();
    lines
}

fn differences(mut found: Vec<String>, list: &str) -> Vec<String> {
    let mut complaints = Vec::new();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match found.iter().position(|name| name == line) {
            Some(at) => _ = found.remove(at),
            None => complaints.push(format!(
                "`{line}` is gone, but stored data and older nodes may use it. Restore it, or keep the name with \
                 #[serde(rename = \"...\")]. Edit {LIST} only if you renamed the type, or the name is unreleased."
            )),
        }
    }
    let unlisted = |name| format!("`{name}` is not listed. If it is new, add it to {LIST}.");
    complaints.extend(found.iter().map(unlisted));
    complaints
}

#[test]
fn serialized_names_match_the_list() {
    let mut paths = files("src", ".rs");
    paths.retain(|path| !path.ends_with("tests.rs") && !path.contains("/tests/"));
    let sources: Vec<_> = paths.iter().map(|path| read(path)).collect();
    none(differences(serialized_names(&sources, NAMED_ROOTS), &read(LIST)));
}

#[test]
fn only_edits_that_change_a_serialized_name_are_reported() {
    let source = r#"
        #[derive(Serialize)] pub(crate) struct Root { pub map: Map<u8, Wrapper>, #[serde(skip)] cache: u8 }
        #[derive(Serialize)] struct Wrapper([Role; 2]);
        #[derive(Serialize)] struct Positional { first: u8 }
        #[derive(Debug, serde::Deserialize)]
        #[serde(rename_all = "kebab-case")]
        enum Role { ReadOnly, /* Not, this */ #[serde(rename = "Old")] New { since: u8 } }
        mod here { #[derive(Serialize)] enum Message<'a> { Ping(&'a str, u8), Pong } }
        #[cfg(test)] mod tests { #[derive(Serialize)] enum Sample { One } }
    "#;
    let list =
        "Message::Ping\nMessage::Pong\nRole::Old\nRole::Old.since\nRole::read-only\nRoot.map";
    // Each edit, with the number of names that are then gone and unlisted.
    let edits = [
        ("here", "there", [0, 0]),
        ("first", "second", [0, 0]),
        ("New", "Newer", [0, 0]),
        ("Pong", "#[serde(rename = \"Pong\")] Ack", [0, 0]),
        ("Pong", "Ack", [1, 1]),
        ("Pong", "#[serde(alias = \"Pong\")] Ack", [1, 2]),
        ("Pong", "", [1, 0]),
        ("Pong", "Pong, Ack", [0, 1]),
        ("Old", "Older", [2, 2]),
        ("kebab-case", "lowercase", [1, 1]),
        ("map", "table", [1, 1]),
        ("since", "from", [1, 1]),
        ("#[cfg(test)]", "", [0, 1]),
    ];
    for (from, to, expected) in edits {
        let found = differences(serialized_names(&[source.replace(from, to)], &["Root"]), list);
        let count = |text| found.iter().filter(|it| it.contains(text)).count();
        assert_eq!(["is gone", "is not listed"].map(count), expected, "{from} -> {to}: {found:?}");
    }
}

#[test]
#[should_panic(expected = "derive `Serialize` instead")]
fn a_hand_written_variant_is_rejected() {
    serde_types(&tokens_and_strings(r#"serializer.serialize_unit_variant("Mode", 0, "Strong")"#));
}
