//! Renders a node's copy of a keyas text for the dashboard and the CLI.

use crate::protocol::command::operation::{
    Answer, Argument, Hash, Lists, Operation, Part, Sets, Sorted, Text, look,
};
use crate::server::host::moment;
use crate::server::replica::Replica;
use crate::server::rpc::member::{Inspection, Version};

/// The most bytes of a value or key that are shown.
const PREVIEW_BYTES_MAX: usize = 1024;

/// The most elements of a collection that are shown.
const PREVIEW_ELEMENTS_MAX: u16 = 10;

/// The most writes that are listed as having lost to a key's current value.
const CONFLICTS_MAX: usize = 50;

/// Describes a key, or one field of it, at a replica: its type, a preview of its value, the write that set the value
/// (`winner`) and the concurrent writes that lost.
pub(super) fn describe_key(replica: &Replica, key: &[u8], field: Option<&[u8]>) -> Inspection {
    let (now, moment, guard) = (replica.host.now(), moment(), replica.lock());
    let shard = guard.shard();
    let provenance = shard.why(now, moment.wall, key, field);
    // `look` executes the read on the local store.
    let answer = preview_operation(provenance.kind, key, field)
        .map(|read| look(shard.store(), &read, moment));
    let winner = provenance.winner.map(|winner| Version::of(shard, winner.stamp));
    let losers = provenance.losers.iter().take(CONFLICTS_MAX);
    let losers = losers.map(|loser| Version::of(shard, loser.stamp)).collect();
    // `Inspection::fingerprint` is a hash of this one key, the same that `WATCH` uses.
    let key_hash = shard.reader().version(key, moment.wall).0;
    drop(guard);
    let (preview, truncated) = answer.map(|it| preview(provenance.kind, it)).unwrap_or_default();
    Inspection {
        kind: provenance.kind.to_owned(),
        preview,
        truncated,
        winner,
        losers,
        fingerprint: key_hash,
    }
}

/// Returns the operation that reads a preview of a key of this type.
fn preview_operation<'a>(
    kind: &str,
    key: &'a [u8],
    field: Option<&'a [u8]>,
) -> Option<Operation<'a>> {
    let key = Argument(key);
    let first_page = Part { cursor: 0, count: PREVIEW_ELEMENTS_MAX.into(), pattern: None };
    Some(match (kind, field) {
        ("string", _) => {
            Operation::Text(Text::GetRange { key, start: 0, end: PREVIEW_BYTES_MAX as i64 })
        }
        ("hash", Some(field)) => Operation::Hash(Hash::Get(key, Argument(field))),
        ("hash", None) => Operation::Hash(Hash::Scan(key, first_page)),
        ("set", _) => Operation::Sets(Sets::Scan(key, first_page)),
        ("zset", _) => Operation::Sorted(Sorted::Scan(key, first_page)),
        ("list", _) => Operation::Lists(Lists::Range(key, 0, PREVIEW_ELEMENTS_MAX.into())),
        _ => return None,
    })
}

/// Returns the answer to [`preview_operation`] as text, and whether it is truncated.
fn preview(kind: &str, answer: Answer) -> (String, bool) {
    let (elements, has_more) = match &answer {
        Answer::Array(all) => match all.as_slice() {
            // The answer to a scan: a cursor, which is 0 at the end, and the elements.
            [cursor, Answer::Array(found)] => (found.as_slice(), *cursor != Answer::bulk("0")),
            // The answer to a list's range, which asked for one element more than is shown.
            all => all
                .split_at_checked(PREVIEW_ELEMENTS_MAX.into())
                .map_or((all, false), |(shown, rest)| (shown, !rest.is_empty())),
        },
        one => (std::slice::from_ref(one), false),
    };
    let mut bytes = Vec::new();
    for (index, element) in elements.iter().enumerate() {
        // Fields alternate with their values, and members with their scores.
        let is_value = index % 2 == 1 && matches!(kind, "hash" | "zset");
        if index > 0 {
            bytes.extend(if is_value { b": " } else { b", " });
        }
        match element {
            Answer::Bulk(value) => bytes.extend(value.iter().take(PREVIEW_BYTES_MAX + 1)),
            Answer::Double(score) => bytes.extend(score.to_string().bytes()),
            _ => {}
        }
    }
    let (text, is_truncated) = truncated_text(&bytes);
    (text, is_truncated || has_more)
}

/// Returns the start of `bytes` as text, and whether it is truncated.
fn truncated_text(bytes: &[u8]) -> (String, bool) {
    let shown = bytes.get(..PREVIEW_BYTES_MAX).unwrap_or(bytes);
    (crate::text::escape_invalid_utf8(shown), shown.len() < bytes.len())
}
