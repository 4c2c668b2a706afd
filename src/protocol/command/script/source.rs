//! Prepares a script's source: drops comments and indentation, and guards the keys that it stores in tables.
//!
//! Lua hashes tables and functions by their addresses, so one such key would make a table's order and length differ
//! between replicas. Lua has no hook for storing a key, so `prepare` inserts a *guard*, a call that refuses such keys:
//! `t[k] = 1` becomes `t[guard(k)] = 1`. It does so wherever `=` or `,` follows the brackets, which covers assignments,
//! multiple assignments and table constructors. Line numbers stay the same.

use memchr::memmem;

use crate::protocol::command::parse::CommandError;

/// The global that checks a key. `prelude.lua` defines it.
pub(super) const KEY_GUARD: &[u8] = b"__quorumor_key";

/// The flags that Redis accepts in a script's first line. Only the first two have an effect here.
const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Returns the flags of a first line such as `#!lua flags=no-writes`, and the source from the end of that line on.
pub(super) fn split_shebang(body: &[u8]) -> Result<(Vec<&str>, &[u8]), CommandError> {
    if !body.starts_with(b"#!") {
        return Ok((Vec::new(), body));
    }
    let invalid = || CommandError::Text("ERR Invalid script shebang");
    let (line, rest) = body.split_at(memchr::memchr(b'\n', body).ok_or_else(invalid)?);
    let error = |what: &str, token: &str| {
        CommandError::Owned(format!("ERR {what}: {token:.128}").into_bytes())
    };
    let mut tokens = str::from_utf8(line).map_err(|_| invalid())?.split_ascii_whitespace();
    if let Some(engine) = tokens.next().filter(|engine| *engine != "#!lua") {
        return Err(error("Unexpected engine in script shebang", engine));
    }
    let mut flags = Vec::new();
    for token in tokens {
        let listed = token
            .strip_prefix("flags=")
            .ok_or_else(|| error("Unknown lua shebang option", token))?;
        flags.extend(listed.split_terminator(','));
    }
    match flags.iter().find(|flag| !FLAGS.contains(flag)) {
        Some(flag) => Err(error("Unexpected flag in script shebang", flag)),
        None => Ok((flags, rest)),
    }
}

/// Strips comments and indentation, and inserts the key guards. `source` must compile.
pub(super) fn prepare(source: &[u8]) -> Result<Vec<u8>, CommandError> {
    if memmem::find(source, KEY_GUARD).is_some() {
        return Err(CommandError::Text(
            "ERR the name __quorumor_key is reserved; rename it in the script",
        ));
    }
    let mut code: Vec<u8> = Vec::new();
    // The offsets in `code` at which the contents of the unclosed brackets begin.
    let mut open_brackets = Vec::new();
    // The contents of the brackets that the previous token has closed, as a range of `code`.
    let mut just_closed = None::<(usize, usize)>;
    // The offsets at which a guard opens (true) or closes (false).
    let mut guard_edges = Vec::new();
    let mut rest = source;
    while let Some(&first) = rest.first() {
        let (token, is_blank) = next_token(rest);
        rest = &rest[token.len()..];
        if is_blank {
            // Keep the line breaks, and at most one space to separate tokens.
            code.extend(token.iter().filter(|byte| matches!(byte, b'\n' | b'\r')));
            code.extend(
                code.last().is_some_and(|last| !last.is_ascii_whitespace()).then_some(b' '),
            );
            continue;
        }
        let may_be_assigned = first == b',' || first == b'=' && rest.first() != Some(&b'=');
        // A literal integer needs no guard.
        if let Some((from, to)) = just_closed.take()
            && may_be_assigned
            && !code[from..to].iter().all(u8::is_ascii_digit)
        {
            guard_edges.extend([(from, true), (to, false)]);
        }
        match token {
            b"[" => open_brackets.push(code.len() + 1),
            b"]" => just_closed = open_brackets.pop().map(|from| (from, code.len())),
            _ => {}
        }
        code.extend_from_slice(token);
    }
    guard_edges.sort_unstable();
    let (mut prepared, mut copied_up_to) = (Vec::with_capacity(code.len()), 0);
    for (offset, opens) in guard_edges {
        prepared.extend_from_slice(&code[copied_up_to..offset]);
        prepared.extend_from_slice(if opens { KEY_GUARD } else { b"" });
        prepared.push(if opens { b'(' } else { b')' });
        copied_up_to = offset;
    }
    prepared.extend_from_slice(&code[copied_up_to..]);
    Ok(prepared)
}

/// Returns the string, comment or single byte that `rest` begins with, and whether it is whitespace or a comment.
pub(super) fn next_token(rest: &[u8]) -> (&[u8], bool) {
    let (length, is_blank) = match rest {
        [b'-', b'-', comment @ ..] => {
            let line = || memchr::memchr2(b'\n', b'\r', comment).unwrap_or(comment.len());
            (2 + long_bracket_length(comment).unwrap_or_else(line), true)
        }
        [quote @ (b'"' | b'\''), ..] => {
            let mut offset = 1;
            while offset < rest.len() && rest[offset] != *quote {
                offset += 1 + usize::from(rest[offset] == b'\\');
            }
            (rest.len().min(offset + 1), false)
        }
        [b' ' | b'\t'..=b'\r', ..] => (1, true),
        _ => (long_bracket_length(rest).unwrap_or(1), false),
    };
    (&rest[..length], is_blank)
}

/// Returns the length of the long bracket `[==[ ... ]==]` that `text` begins with, if any. An unclosed one extends to
/// the end of `text`.
fn long_bracket_length(text: &[u8]) -> Option<usize> {
    let level = text.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    let inside = text[1 + level..].strip_prefix(b"[")?;
    let closing_bracket = [&b"]"[..], &text[1..=level], b"]"].concat();
    // The opening bracket is as long as the closing one.
    Some(
        memmem::find(inside, &closing_bracket)
            .map_or(text.len(), |offset| offset + 2 * closing_bracket.len()),
    )
}
