//! Looks up a command by its name, ignoring case.
//!
//! This runs once per request, so it uses a hash table built at compile time and allocates nothing.

use super::arguments::Arguments;
use super::spec::Command;
use super::table::{NOT_YET, NOT_YET_SUBCOMMANDS, SUPPORTED};

/// Why a request does not resolve to an executable command.
#[derive(Debug, Clone, Copy)]
pub enum Refusal {
    /// No such command, here or in Redis 7.
    Unknown,
    /// A container command, such as `CLIENT`, has no such subcommand.
    UnknownSubcommand,
    /// A wrong number of arguments.
    Arity(&'static Command),
    /// A subcommand with more arguments than it takes.
    Surplus,
    /// A command of Redis 7 that is not supported, though most may be added later. A subcommand is named as
    /// `container|subcommand`.
    NotYet(&'static str),
    /// A line of HTTP, which suggests a cross-protocol attack through a browser. The connection is closed, as in Redis.
    OtherProtocol,
}

/// Looks up a request's command and checks its arity.
///
/// # Errors
/// A [`Refusal`] if the request cannot be executed, whatever the state of the connection.
pub fn find(arguments: Arguments<'_>) -> Result<&'static Command, Refusal> {
    let command = match lookup(arguments.at(0)) {
        Some(Entry::Supported(command)) => command,
        Some(Entry::Refused(refusal)) => return Err(refusal),
        None => return Err(refuse_unknown(arguments.at(0))),
    };
    let command = if command.subcommands.is_empty() || arguments.len() == 1 {
        command
    } else {
        command
            .subcommand(arguments.at(1))
            .ok_or_else(|| refuse_subcommand(command, arguments.at(1)))?
    };
    if command.accepts_arity(arguments.len()) { Ok(command) } else { Err(Refusal::Arity(command)) }
}

/// Returns the refusal for a name that is not in the command table.
#[cold]
fn refuse_unknown(name: &[u8]) -> Refusal {
    let is_http = [&b"post"[..], b"host:"].iter().any(|prefix| prefix.eq_ignore_ascii_case(name));
    if is_http { Refusal::OtherProtocol } else { Refusal::Unknown }
}

/// Returns the refusal for a subcommand that `container` does not serve.
#[cold]
fn refuse_subcommand(container: &'static Command, name: &[u8]) -> Refusal {
    let is_match = |full_name: &&&str| {
        full_name.split_once('|').is_some_and(|(parent, subcommand)| {
            parent == container.name && subcommand.as_bytes().eq_ignore_ascii_case(name)
        })
    };
    match NOT_YET_SUBCOMMANDS.iter().find(is_match) {
        Some(name) => Refusal::NotYet(name),
        None => Refusal::UnknownSubcommand,
    }
}

/// The result of looking up a known name.
enum Entry {
    Supported(&'static Command),
    Refused(Refusal),
}

/// The size of the hash table, which uses linear probing. At about a quarter full, nearly every name is found in its
/// first bucket.
const BUCKETS: usize = 1024;

/// The hash table. A bucket holds 0 if it is empty, and otherwise one plus a command's *position*: its index in the
/// concatenation of `SUPPORTED` and `NOT_YET` (the unsupported commands).
static INDEX: [u16; BUCKETS] = build_index();

const fn build_index() -> [u16; BUCKETS] {
    let mut buckets = [0; BUCKETS];
    let mut position = 0;
    while position < SUPPORTED.len() + NOT_YET.len() {
        let mut bucket = hash(name_at(position).as_bytes());
        while buckets[bucket] != 0 {
            bucket = (bucket + 1) % BUCKETS;
        }
        // The cast is safe: both lists together are shorter than the table, which the loop above relies on too.
        buckets[bucket] = position as u16 + 1;
        position += 1;
    }
    buckets
}

const fn name_at(position: usize) -> &'static str {
    if position < SUPPORTED.len() {
        SUPPORTED[position].name
    } else {
        NOT_YET[position - SUPPORTED.len()]
    }
}

/// Hashes the length and five lowercased letters, which distinguish nearly all command names.
const fn hash(name: &[u8]) -> usize {
    let length = name.len();
    if length == 0 {
        return 0;
    }
    let letters = name[0] as u64
        | (name[length / 3] as u64) << 8
        | (name[length / 2] as u64) << 16
        | (name[length - 1] as u64) << 24
        | (name[length.saturating_sub(2)] as u64) << 32;
    // Setting bit 0x20 lowercases a letter. The multiplication is Fibonacci hashing, whose top bits select the bucket.
    let signature = (letters | 0x20_2020_2020) | (length as u64) << 40;
    (signature.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (64 - BUCKETS.ilog2())) as usize
}

#[inline]
fn lookup(name: &[u8]) -> Option<Entry> {
    let mut bucket = hash(name);
    loop {
        let position = usize::from(INDEX[bucket]).checked_sub(1)?;
        if name_at(position).as_bytes().eq_ignore_ascii_case(name) {
            return Some(entry(position));
        }
        bucket = (bucket + 1) % BUCKETS;
    }
}

fn entry(position: usize) -> Entry {
    if let Some(command) = SUPPORTED.get(position) {
        return Entry::Supported(command);
    }
    Entry::Refused(Refusal::NotYet(name_at(position)))
}

/// Returns the supported command with this name (`get`, `client|id`, `CONFIG`), if there is one.
pub(crate) fn supported_command(name: &[u8]) -> Option<&'static Command> {
    let (container, subcommand) = match memchr::memchr(b'|', name) {
        Some(bar) => (&name[..bar], Some(&name[bar + 1..])),
        None => (name, None),
    };
    match (lookup(container)?, subcommand) {
        (Entry::Supported(command), None) => Some(command),
        (Entry::Supported(command), Some(subcommand)) => command.subcommand(subcommand),
        (Entry::Refused(_), _) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every name resolves to its own entry in both upper and lower case, and no name is listed twice.
    #[test]
    fn every_name_is_found() {
        let count = SUPPORTED.len() + NOT_YET.len();
        let mut names: Vec<&str> = (0..count).map(name_at).collect();
        for name in &names {
            for name in [name.to_ascii_lowercase(), name.to_ascii_uppercase()] {
                let found = match lookup(name.as_bytes()) {
                    Some(Entry::Supported(command)) => command.name,
                    Some(Entry::Refused(Refusal::NotYet(name))) => name,
                    _ => "",
                };
                assert_eq!(found, name.to_ascii_lowercase());
            }
        }
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), count);
        assert!(lookup(b"").is_none());
        assert!(lookup(&[b'x'; 1000]).is_none());
        assert!(lookup(b"\xff\xfe").is_none());
    }
}
