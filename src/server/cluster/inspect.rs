//! What each member holds for a key, and the conflicts that the members have seen.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::command::{Command, Done};
use super::{Cluster, PeerError};
use crate::protocol::id::NodeId;
use crate::protocol::operation::{Answer, Hash, Lists, Operation, Part, Sets, Sorted, Text, Word};
use crate::protocol::shard::Shard;
use crate::protocol::stamp::Stamp;
use crate::server::Node;

/// The most bytes of a value or key that are shown.
const PREVIEW_BYTES_MAX: usize = 1024;

/// The most elements of a collection that are shown.
const PREVIEW_ELEMENTS_MAX: u16 = 10;

/// The most conflicts, or losers of one key, that are listed.
const CONFLICTS_MAX: usize = 50;

/// A key in one member's own memory, whatever the mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Inspection {
    /// The Redis type, or `none`.
    pub kind: String,
    /// The start of the value or field as text; invalid UTF-8 is escaped as `\xNN`.
    pub preview: String,
    /// Whether there is more than the preview.
    pub truncated: bool,
    /// The version with the greatest stamp, which may be a deletion.
    pub winner: Option<Version>,
    /// Versions that lost a conflict at this member, the latest first.
    pub losers: Vec<Version>,
}

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Version {
    /// Its place in the order of writes.
    pub stamp: Stamp,
    /// The name of the member that wrote it, or a description.
    pub writer: String,
}

/// Two concurrent writes of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Conflict {
    pub(crate) key: String,
    pub(crate) winner: Version,
    pub(crate) loser: Version,
    /// The name of the member that noticed it.
    pub(crate) seen_at: String,
    pub(crate) age: Duration,
}

impl Cluster {
    /// What each member holds for `key`, or for one `field` or member of it, in the order of
    /// [`Cluster::peers`]. A partitioned cluster lists only the members that serve the key's shard.
    pub async fn inspect(
        &self,
        key: &[u8],
        field: Option<&[u8]>,
    ) -> Vec<(NodeId, Result<Inspection, PeerError>)> {
        let command = Command::Inspect(ByteBuf::from(key), field.map(ByteBuf::from));
        let (shard, holders) = self.holders(key);
        let results = self.call_these(holders, shard, command).await.into_iter();
        results
            .map(|(peer, result)| match result {
                Ok(Done::Inspected(inspection)) => (peer.id, Ok(inspection)),
                other => (peer.id, Err(other.err().unwrap_or(PeerError::Unreachable))),
            })
            .collect()
    }

    /// The latest conflicts at the reachable members, newest first and each once.
    pub(crate) async fn conflicts(&self) -> Vec<Conflict> {
        let mut all = Vec::new();
        for (_, result) in self.call_each(Command::Conflicts).await {
            if let Ok(Done::Conflicts(conflicts)) = result {
                all.extend(conflicts);
            }
        }
        all.sort_by_key(|conflict| conflict.age);
        let mut known = BTreeSet::new();
        all.retain(|it| known.insert((it.key.clone(), it.winner.stamp, it.loser.stamp)));
        all.truncate(CONFLICTS_MAX);
        all
    }
}

impl Inspection {
    pub(super) fn of(node: &Node, key: &[u8], field: Option<&[u8]>) -> Self {
        let (now, moment, entered) = (node.now(), node.moment(), node.enter());
        let shard = entered.shard();
        let why = shard.why(now, moment.wall, key, field);
        let answer = preview_read(why.kind, key, field).map(|read| entered.look(&read, moment));
        let winner = why.winner.map(|winner| Version::of(shard, winner.stamp));
        let losers = why.losers.iter().take(CONFLICTS_MAX);
        let losers = losers.map(|loser| Version::of(shard, loser.stamp)).collect();
        drop(entered);
        let (preview, truncated) = answer.map(|it| preview(why.kind, it)).unwrap_or_default();
        Self { kind: why.kind.to_owned(), preview, truncated, winner, losers }
    }
}

impl Version {
    fn of(shard: &Shard, stamp: Stamp) -> Self {
        let writer = match shard.writer(stamp.origin).node {
            Some((_, name)) => name,
            None if stamp.epoch.0 % 2 == 1 => "the log".to_owned(),
            None => format!("origin {}", stamp.origin),
        };
        Self { stamp, writer }
    }
}

/// The latest conflicts in the data replicas of `node`.
pub(super) fn conflicts(node: &Node) -> Vec<Conflict> {
    let mut latest = Vec::new();
    for replica in node.data_replicas() {
        latest.extend(replica_conflicts(&replica));
        latest.sort_by_key(|conflict| conflict.age);
        latest.truncate(CONFLICTS_MAX);
    }
    latest
}

fn replica_conflicts(node: &Node) -> Vec<Conflict> {
    let (now, entered) = (node.now(), node.enter());
    let shard = entered.shard();
    let latest = shard.latest_conflicts().take(CONFLICTS_MAX).map(|(at, conflict)| Conflict {
        key: escaped(&conflict.key).0,
        winner: Version::of(shard, conflict.winner),
        loser: Version::of(shard, conflict.loser),
        seen_at: node.name().to_owned(),
        age: now.since(at),
    });
    latest.collect()
}

/// The operation that reads the start of a key of this type.
fn preview_read<'a>(kind: &str, key: &'a [u8], field: Option<&'a [u8]>) -> Option<Operation<'a>> {
    let key = Word(key);
    let part = Part { cursor: 0, count: PREVIEW_ELEMENTS_MAX.into(), pattern: None };
    Some(match (kind, field) {
        ("string", _) => {
            Operation::Text(Text::GetRange { key, start: 0, end: PREVIEW_BYTES_MAX as i64 })
        }
        ("hash", Some(field)) => Operation::Hash(Hash::Get(key, Word(field))),
        ("hash", None) => Operation::Hash(Hash::Scan(key, part)),
        ("set", _) => Operation::Sets(Sets::Scan(key, part)),
        ("zset", _) => Operation::Sorted(Sorted::Scan(key, part)),
        ("list", _) => Operation::Lists(Lists::Range(key, 0, PREVIEW_ELEMENTS_MAX.into())),
        _ => return None,
    })
}

/// The answer to [`preview_read`] as text, and whether anything is left out.
fn preview(kind: &str, answer: Answer) -> (String, bool) {
    let (elements, has_more) = match &answer {
        Answer::Array(all) => match all.as_slice() {
            [cursor, Answer::Array(found)] => (found.as_slice(), *cursor != Answer::bulk("0")),
            all => all
                .split_at_checked(PREVIEW_ELEMENTS_MAX.into())
                .map_or((all, false), |(shown, rest)| (shown, !rest.is_empty())),
        },
        one => (std::slice::from_ref(one), false),
    };
    let mut bytes = Vec::new();
    for (index, element) in elements.iter().enumerate() {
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
    let (text, is_cut) = escaped(&bytes);
    (text, is_cut || has_more)
}

/// The start of `bytes` as text, and whether there were more.
fn escaped(bytes: &[u8]) -> (String, bool) {
    let shown = bytes.get(..PREVIEW_BYTES_MAX).unwrap_or(bytes);
    let chunks =
        shown.utf8_chunks().map(|it| format!("{}{}", it.valid(), it.invalid().escape_ascii()));
    (chunks.collect(), shown.len() < bytes.len())
}
