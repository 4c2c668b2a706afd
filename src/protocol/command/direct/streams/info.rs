//! `XINFO GROUPS`, `XINFO CONSUMERS` and `XINFO STREAM`.

use super::groups::Progress;
use super::id::Id;
use super::layout::{Direction, Group, Pending, Stream};
use super::pending::count_by_consumer;
use super::{error_with, no_group_error};
use crate::protocol::command::direct::map_answer;
use crate::protocol::command::operation::{Answer, Execution, Refused};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};

const ALL_IDS: (Id, Id) = (Id::MIN, Id::MAX);

/// How many entries `XINFO STREAM FULL` lists without a valid `COUNT`.
const DEFAULT_FULL_COUNT: usize = 10;

/// Streams use no radix tree here. `radix-tree-keys` and `radix-tree-nodes` report the values that Redis would have
/// with this many entries per node.
const ENTRIES_PER_RADIX_NODE: u64 = 100;

fn integer_answer(number: u64) -> Answer {
    Answer::Integer(number.cast_signed())
}

/// Opens the stream of `XINFO subcommand key`. Fails if it does not exist.
fn open_existing<'k>(
    cx: &Execution<'_>,
    request: &CommandRequest<'k>,
) -> Result<Stream<'k>, CommandError> {
    Ok(Stream::open(cx, request.argument(2).0)?.ok_or(Refused::NoKey)?)
}

fn concat_maps<const N: usize>(maps: [Answer; N]) -> Answer {
    Answer::Map(
        maps.into_iter()
            .flat_map(|map| if let Answer::Map(flat) = map { flat } else { Vec::new() })
            .collect(),
    )
}

fn describe_progress(cx: &Execution<'_>, stream: Stream<'_>, group: Group) -> Answer {
    map_answer([
        ("last-delivered-id", group.last_delivered.into()),
        ("entries-read", group.entries_read.map_or(Answer::Nil, integer_answer)),
        ("lag", Progress::of(cx, stream).lag(group).map_or(Answer::Nil, Answer::Integer)),
    ])
}

pub(in crate::protocol::command) fn groups(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let stream = open_existing(cx, request)?;
    let describe = |(name, group): (Vec<u8>, Group)| {
        let (consumer_count, pending_count) =
            (stream.consumers(cx, &name).len(), stream.all_pending(cx, &name).len());
        let counts = map_answer([
            ("name", Answer::Bulk(name)),
            ("consumers", Answer::count(consumer_count)),
            ("pending", Answer::count(pending_count)),
        ]);
        concat_maps([counts, describe_progress(cx, stream, group)])
    };
    Ok(Answer::Array(stream.groups(cx).into_iter().map(describe).collect()))
}

pub(in crate::protocol::command) fn consumers(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (stream, group) = (open_existing(cx, request)?, request.argument(3));
    stream.group(cx, &group).ok_or_else(|| no_group_error(stream.key, &group))?;
    let pending = stream.all_pending(cx, &group);
    let counts = count_by_consumer(&pending);
    let describe = |(name, last_seen_at): (Vec<u8>, u64)| {
        let pending = Answer::count(counts.get(&name[..]).copied().unwrap_or(0));
        map_answer([
            ("name", Answer::Bulk(name)),
            ("pending", pending),
            ("idle", integer_answer(cx.now().0.saturating_sub(last_seen_at))),
        ])
    };
    Ok(Answer::Array(stream.consumers(cx, &group).into_iter().map(describe).collect()))
}

/// `XINFO STREAM key [FULL [COUNT count]]`.
pub(in crate::protocol::command) fn stream(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let stream = open_existing(cx, request)?;
    // With `FULL`, the maximum length of each list in the reply, where 0 means no limit.
    let full_count = match request.len() {
        3 => None,
        4 if request.is(3, "full") => Some(DEFAULT_FULL_COUNT),
        6 if request.is(3, "full") && request.is(4, "count") => {
            Some(usize::try_from(request.integer(5)?).unwrap_or(DEFAULT_FULL_COUNT))
        }
        _ => {
            return Err(error_with(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try XINFO HELP.{}",
                [&request.argument(1), b""],
            ));
        }
    };
    let (meta, groups) = (stream.meta, stream.groups(cx));
    let totals = map_answer([
        ("length", integer_answer(meta.length)),
        ("radix-tree-keys", integer_answer(meta.length.div_ceil(ENTRIES_PER_RADIX_NODE))),
        ("radix-tree-nodes", integer_answer(meta.length.div_ceil(ENTRIES_PER_RADIX_NODE) + 1)),
        ("last-generated-id", meta.last.into()),
        ("max-deleted-entry-id", meta.max_deleted.into()),
        ("entries-added", integer_answer(meta.added)),
        ("recorded-first-entry-id", stream.first_id(cx).into()),
    ]);
    let outermost_entry = |direction| {
        stream
            .entries(cx, ALL_IDS, direction, 1)
            .map(|mut entries| entries.pop().unwrap_or(Answer::Nil))
    };
    let details = match full_count.map(|count| if count == 0 { usize::MAX } else { count }) {
        None => map_answer([
            ("groups", Answer::count(groups.len())),
            ("first-entry", outermost_entry(Direction::OldestFirst)?),
            ("last-entry", outermost_entry(Direction::NewestFirst)?),
        ]),
        Some(count) => map_answer([
            ("entries", Answer::Array(stream.entries(cx, ALL_IDS, Direction::OldestFirst, count)?)),
            (
                "groups",
                Answer::Array(
                    groups
                        .into_iter()
                        .map(|group| describe_group_in_full(cx, stream, group, count))
                        .collect(),
                ),
            ),
        ]),
    };
    Ok(concat_maps([totals, details]))
}

/// Describes a group for `XINFO STREAM FULL`. Each list of pending entries (Redis' *PEL*) has at most `count` rows.
fn describe_group_in_full(
    cx: &Execution<'_>,
    stream: Stream<'_>,
    (name, group): (Vec<u8>, Group),
    count: usize,
) -> Answer {
    let all_pending = stream.all_pending(cx, &name);
    let row = |(id, pending): &(Id, Pending), with_consumer: bool| {
        let consumer = with_consumer.then(|| Answer::bulk(&pending.consumer));
        Answer::Array(
            [(*id).into()]
                .into_iter()
                .chain(consumer)
                .chain([integer_answer(pending.delivered_at), integer_answer(pending.deliveries)])
                .collect(),
        )
    };
    let consumers = stream.consumers(cx, &name).into_iter().map(|(consumer, last_seen_at)| {
        let its_pending = all_pending.iter().filter(|(_, pending)| *pending.consumer == consumer);
        let (total, with_consumer) = (its_pending.clone().count(), false);
        let rows = its_pending.take(count).map(|entry| row(entry, with_consumer)).collect();
        map_answer([
            ("name", Answer::bulk(&consumer)),
            ("seen-time", integer_answer(last_seen_at)),
            ("pel-count", Answer::count(total)),
            ("pending", Answer::Array(rows)),
        ])
    });
    let with_consumer = true;
    let lists = map_answer([
        ("pel-count", Answer::count(all_pending.len())),
        (
            "pending",
            Answer::Array(
                all_pending.iter().take(count).map(|entry| row(entry, with_consumer)).collect(),
            ),
        ),
        ("consumers", Answer::Array(consumers.collect())),
    ]);
    concat_maps([
        map_answer([("name", Answer::Bulk(name))]),
        describe_progress(cx, stream, group),
        lists,
    ])
}
