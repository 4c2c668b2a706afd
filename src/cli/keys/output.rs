//! Prints keys, values and replies as text or JSON. `get` and `call` write bytes unchanged to a pipe or file, and
//! escape them for a terminal. `keys` and `watch` always escape them.
//!
//! The error of a printing function is the code to exit with. It is [`Exit::Ok`] if the reader has closed the pipe, as
//! `head` does.

use std::io::{self, IsTerminal, Write};

use data_encoding::BASE64;
use redis::Value;
use serde_json::{Value as Json, json};

use crate::cli::Exit;
use crate::cli::exit::printed;
use crate::embed;
use crate::protocol::store::Kind;
use crate::text::{escape_invalid_utf8, printable};

pub(super) fn line(text: &str) -> Result<(), Exit> {
    write(format!("{text}\n").as_bytes())
}

pub(super) fn json_line(value: &Json) -> Result<(), Exit> {
    line(&json_text(value))
}

/// Serializes JSON on one line. It also escapes the control characters that JSON allows, because terminals interpret
/// some of them.
pub(super) fn json_text(value: &Json) -> String {
    let mut text = String::new();
    for character in value.to_string().chars() {
        if character.is_control() {
            text += &format!("\\u{:04x}", u32::from(character));
        } else {
            text.push(character)
        }
    }
    text
}

/// A key with its value, as one line. A collection is shown as JSON.
pub(super) fn entry(key: &[u8], kind: Kind, value: &embed::Value) -> String {
    let value = match value {
        embed::Value::String(bytes) => escaped(bytes),
        embed::Value::Stream => "(stream)".to_owned(),
        embed::Value::Oversized => format!("({}, too large to show)", kind.name()),
        other => format!("({}) {}", kind.name(), json_text(&json_value(other))),
    };
    format!("{} = {value}", escaped(key))
}

pub(super) fn json_entry(key: &[u8], kind: Kind, value: &embed::Value) -> Json {
    json!({ "key": json_bytes(key), "type": kind.name(), "value": json_value(value) })
}

/// Converts a value to JSON. Hashes become pairs because fields may not be UTF-8, and scores become strings because
/// they may be infinite.
fn json_value(value: &embed::Value) -> Json {
    use embed::Value::{Hash, List, Oversized, Set, SortedSet, Stream, String};
    match value {
        String(bytes) => json_bytes(bytes),
        Hash(fields) => fields
            .iter()
            .map(|(field, value)| json!([json_bytes(field), json_bytes(value)]))
            .collect(),
        List(all) => all.iter().map(|it| json_bytes(it)).collect(),
        Set(all) => all.iter().map(|it| json_bytes(it)).collect(),
        SortedSet(members) => members
            .iter()
            .map(|(member, score)| json!([json_bytes(member), score.to_string()]))
            .collect(),
        Stream | Oversized => Json::Null,
    }
}

/// Prints bytes as they are, or as escaped lines if the output is a terminal.
pub(super) fn value(bytes: &[u8]) -> Result<(), Exit> {
    if !io::stdout().is_terminal() {
        return write(bytes);
    }
    bytes.split_inclusive(|byte| *byte == b'\n').try_for_each(|text| {
        line(&escaped(text.strip_suffix(b"\r\n").or(text.strip_suffix(b"\n")).unwrap_or(text)))
    })
}

/// Prints a reply, one element per line.
pub(super) fn reply(reply: &Value, is_json: bool) -> Result<(), Exit> {
    if is_json {
        return json_line(&json_reply(reply));
    }
    let mut lines = Vec::new();
    if *reply != Value::Nil {
        flatten(reply, &mut lines);
    }
    value(&lines)
}

/// Bytes as one line of text, with control characters and invalid UTF-8 escaped.
pub(super) fn escaped(bytes: &[u8]) -> String {
    printable(&escape_invalid_utf8(bytes))
}

/// A string, or `{"base64": …}` for bytes that are not UTF-8.
pub(super) fn json_bytes(bytes: &[u8]) -> Json {
    str::from_utf8(bytes).map_or_else(|_| json!({ "base64": BASE64.encode(bytes) }), Json::from)
}

fn json_reply(reply: &Value) -> Json {
    match reply {
        Value::Okay => json!("OK"),
        Value::Int(number) => json!(number),
        Value::SimpleString(text) => json!(text),
        Value::BulkString(bytes) => json_bytes(bytes),
        Value::Array(all) => all.iter().map(json_reply).collect(),
        Value::Map(all) => all.iter().flat_map(|(key, it)| [key, it]).map(json_reply).collect(),
        Value::ServerError(error) => json!({ "error": error.to_string() }),
        // Nil, or a type that exists only after a `HELLO 3`.
        _ => Json::Null,
    }
}

/// Appends each element of a reply, however deeply nested, as a line. A nil element gives an empty line.
fn flatten(reply: &Value, lines: &mut Vec<u8>) {
    match reply {
        Value::Array(all) => return all.iter().for_each(|it| flatten(it, lines)),
        Value::BulkString(bytes) => lines.extend(bytes),
        Value::Nil => {}
        other => match json_reply(other) {
            Json::String(text) => lines.extend(text.bytes()),
            json => lines.extend(json.to_string().bytes()),
        },
    }
    lines.push(b'\n');
}

fn write(bytes: &[u8]) -> Result<(), Exit> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| printed(Err(error)))
}
