//! Validates a line of a node's output as Maelstrom, the test harness of Gossip Glomers, does. Maelstrom stops reading
//! a node at the first line that it rejects.
//!
//! The rules are those of `parse-msg` in its `process.clj`, and of `Message` and `validate-msg` in its `net.clj`. Each
//! flaw fails a `compare --challenge`. `compare --program` tolerates some of them, such as an empty line.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::processes::excerpt;

/// Returns what is wrong with a line and how to fix it, or `None` if it is valid. `nodes` is the cluster size.
pub(super) fn flaw(line: &[u8], nodes: usize) -> Option<String> {
    if line.trim_ascii().is_empty() {
        return Some("it is an empty line. End each message with one newline".to_owned());
    }
    if line.starts_with("\u{feff}".as_bytes()) {
        return Some("it begins with a byte order mark. Print UTF-8 without one".to_owned());
    }
    let Ok(fields) = serde_json::from_slice::<BTreeMap<String, &RawValue>>(line) else {
        return Some("it is no JSON object. Print one with src, dest and body".to_owned());
    };
    if let Some(name) = ["src", "dest", "body"].into_iter().find(|it| !fields.contains_key(*it)) {
        return Some(format!("it has no {name}. Print src, dest and body"));
    }
    fields.iter().find_map(|(name, value)| {
        let text = value.get();
        let expected = match name.as_str() {
            "src" | "dest" if !is_address(text, nodes) => "the name of a node or client",
            "id" if !is_integer(text) => "an integer, or leave it out",
            "body" if !text.starts_with('{') && text != "null" => "an object",
            "src" | "dest" | "id" | "body" => return None,
            _ => {
                let name = excerpt(name.as_bytes());
                return Some(format!("it has {name} beside the body. Move that into the body"));
            }
        };
        Some(format!("its {name} is {}. Print {expected}", excerpt(text.as_bytes())))
    })
}

/// Whether a JSON value names a node or client. Names are compared as text, so `n01` is invalid.
fn is_address(json: &str, nodes: usize) -> bool {
    let name: String = serde_json::from_str(json).unwrap_or_default();
    let number = |prefix: char| {
        let digits = name.strip_prefix(prefix)?;
        digits.parse::<usize>().ok().filter(|it| it.to_string() == digits)
    };
    number('c').is_some() || number('n').is_some_and(|it| it < nodes)
}

fn is_integer(json: &str) -> bool {
    json.trim_start_matches('-').bytes().all(|it| it.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_validated_against_maelstroms_schema() {
        let good = r#"{"id": 7, "src": "n0", "dest": "n1", "body": {"msg_id": 1}}"#;
        for (old, new, expected_text) in [
            ("}}", "}} \r\n", None),
            ("\"id\": 7, ", "", None),
            ("n0", "c1", None),
            (r#"{"msg_id": 1}"#, "null", None),
            (good, "\n", Some("an empty line")),
            (good, " \r\n", Some("an empty line")),
            ("{\"id", "\u{feff}{\"id", Some("byte order mark")),
            (good, r#"["n0", "n1", {}]"#, Some("no JSON object")),
            ("\"id\"", "\"msg_id\"", Some("msg_id beside the body")),
            ("\"id\"", "\"\\u001b\"", Some("\\u{1b} beside the body")),
            ("7", "7.0", Some("its id is 7.0")),
            ("7", "null", Some("its id is null")),
            ("\"src\": \"n0\", ", "", Some("has no src")),
            ("\"n0\"", "0", Some("its src is 0")),
            ("n0", "", Some("its src is \"\"")),
            ("n0", "n2", Some("its src is \"n2\"")),
            ("n1", "n01", Some("its dest is \"n01\"")),
            (r#"{"msg_id": 1}"#, "[1]", Some("its body is [1]")),
        ] {
            let found = flaw(good.replace(old, new).as_bytes(), 2);
            let is_named = found.as_ref().map(|it| it.contains(expected_text.unwrap_or("?")));
            assert_eq!(is_named, expected_text.map(|_| true), "{new}: {found:?}");
        }
    }
}
