//! Copies a stream: its entries and counters, then its groups, consumers and pending entries.
//!
//! An entry can be pending in a group although its message is deleted or trimmed. `XCLAIM` recreates pending entries at
//! the target, but it needs the message. So a *placeholder* message is added under that id, and removed once the groups
//! are copied.

use std::collections::{BTreeMap, HashMap};

use redis::{Cmd, FromRedisValue, Value};

use super::connection::{CommandExecutor, Error, Side, command, parse};
use super::key::{Key, PAGE_ELEMENTS_MAX, check_size};
use super::summary::Summary;

/// The most placeholders in one stream, about 100 MiB. Further pending entries without a message are dropped, and
/// counted in the summary.
const PLACEHOLDERS_MAX: usize = 500_000;

/// The field and value of a placeholder.
const PLACEHOLDER: [&str; 2] = ["deleted", ""];

/// The fields of an `XINFO` reply.
type Info = HashMap<String, Value>;

/// A pending entry's id, consumer, idle time and number of deliveries.
type PendingEntry = (String, Vec<u8>, u64, u64);

/// What [`copy_entries`] wrote to the target.
struct CopiedEntries {
    /// The number of messages, without placeholders.
    message_count: usize,
    /// The id of the first message.
    first_id: Option<(u64, u64)>,
    /// The ids of the placeholders. Those before the first message stand for trimmed messages, the others for deleted
    /// ones.
    placeholders: Vec<(u64, u64)>,
}

/// Copies a stream to a key that the target does not have.
pub(super) fn copy(
    key: &Key,
    source: &mut dyn CommandExecutor,
    target: &mut dyn CommandExecutor,
    summary: &mut Summary,
) -> Result<(), Error> {
    let (name, target_name) = (&key.name, key.target_name());
    // Read the groups first, so that no group has been delivered an entry beyond those that are copied.
    let groups: Vec<Info> = source.query(&command("XINFO", ("GROUPS", name)))?;
    let info: Info = source.query(&command("XINFO", ("STREAM", name)))?;
    let last_id: String = field(&info, "last-generated-id")?;

    // Create the empty stream through a temporary group, because no other command does so without using up an id.
    target.execute(&[
        command("XGROUP", ("CREATE", target_name, "import", 0, "MKSTREAM")),
        command("XGROUP", ("DESTROY", target_name, "import")),
    ])?;
    let entries = copy_entries(key, &groups, &last_id, source, target, summary)?;
    // Redis 6 has neither counter, so both options may be absent.
    let entries_added_option =
        field::<Option<u64>>(&info, "entries-added")?.map(|it| ("ENTRIESADDED", it));
    let max_deleted_option =
        field::<Option<String>>(&info, "max-deleted-entry-id")?.map(|it| ("MAXDELETEDID", it));
    let set_counters =
        command("XSETID", (target_name, &last_id, entries_added_option, max_deleted_option));
    target.execute(std::slice::from_ref(&set_counters))?;

    for group in &groups {
        summary.record_dropped_pending(copy_group(key, group, source, target)?);
    }
    remove_placeholders(key, entries, set_counters, target)
}

/// Whether the target's stream is only a partial copy, which no client has appended to or read in a group. That is
/// assumed if each of its groups has the same last delivered id at the source, and its last entry, if any, is a
/// placeholder or also exists at the source.
pub(super) fn is_subset(
    name: &[u8],
    source: &mut dyn CommandExecutor,
    target: &mut dyn CommandExecutor,
) -> Result<bool, Error> {
    let groups = |server: &mut dyn CommandExecutor| -> Result<Vec<(Vec<u8>, String)>, Error> {
        let groups: Vec<Info> = server.query(&command("XINFO", ("GROUPS", name)))?;
        groups.iter().map(|it| Ok((field(it, "name")?, field(it, "last-delivered-id")?))).collect()
    };
    let source_groups = groups(source)?;
    if !groups(target)?.iter().all(|group| source_groups.contains(group)) {
        return Ok(false);
    }
    let last: Vec<Value> = target.query(&command("XREVRANGE", (name, "+", "-", "COUNT", 1)))?;
    let Some(entry) = last.first() else { return Ok(true) };
    let (id, fields): (String, Vec<Vec<u8>>) = parse(entry.clone())?;
    Ok(fields == PLACEHOLDER.map(str::as_bytes)
        || source.query::<Vec<Value>>(&command("XRANGE", (name, &id, &id)))? == last)
}

/// Copies the messages up to `last_id`, and adds a placeholder for each pending entry that has no message.
fn copy_entries(
    key: &Key,
    groups: &[Info],
    last_id: &str,
    source: &mut dyn CommandExecutor,
    target: &mut dyn CommandExecutor,
    summary: &mut Summary,
) -> Result<CopiedEntries, Error> {
    let (name, target_name) = (&key.name, key.target_name());
    let (mut start, mut message_count) = ("-".to_owned(), 0);
    let (mut first_id, mut placeholders) = (None, Vec::new());
    loop {
        let read = command("XRANGE", (name, &start, last_id, "COUNT", key.elements_per_page()));
        // `page` sorts the writes by id, because `XADD` needs ascending ids and placeholders fall between the messages.
        let (mut page, mut end) = (BTreeMap::new(), last_id.to_owned());
        for entry in source.query::<Vec<Value>>(&read)? {
            let (id, fields): (String, Vec<Vec<u8>>) = parse(entry)?;
            check_size(fields.iter().map(Vec::len).sum())?;
            page.insert(parse_id(&id)?, command("XADD", (target_name, &id, fields)));
            end = id;
        }
        message_count += page.len();
        first_id = first_id.or(page.keys().next().copied());
        for group in groups {
            each_pending(name, group, &start, &end, source, |pending| {
                for (id, ..) in pending {
                    let parsed_id = parse_id(&id)?;
                    if !page.contains_key(&parsed_id) && placeholders.len() < PLACEHOLDERS_MAX {
                        page.insert(parsed_id, command("XADD", (target_name, &id, &PLACEHOLDER)));
                        placeholders.push(parsed_id);
                    }
                }
                Ok(())
            })?;
        }
        let writes: Vec<_> = page.into_values().collect();
        writes.chunks(PAGE_ELEMENTS_MAX).try_for_each(|writes| target.execute(writes))?;
        summary.tick();
        if end == last_id {
            break;
        }
        // A `(` makes the start of a range exclusive.
        start = format!("({end}");
    }
    Ok(CopiedEntries { message_count, first_id, placeholders })
}

/// Removes the placeholders, if any, and then restores the stream's counters with `set_counters`.
fn remove_placeholders(
    key: &Key,
    entries: CopiedEntries,
    set_counters: Cmd,
    target: &mut dyn CommandExecutor,
) -> Result<(), Error> {
    let CopiedEntries { message_count, first_id, mut placeholders } = entries;
    let target_name = key.target_name();
    if placeholders.is_empty() {
        return Ok(());
    }
    // Remove the leading placeholders with `XTRIM`, and only the others with `XDEL`. `XDEL` raises the highest deleted
    // id, which `XSETID` cannot reset to 0-0, whereas `XTRIM` leaves it unchanged.
    placeholders.retain(|id| first_id.is_some_and(|first_id| *id > first_id));
    for page in placeholders.chunks(PAGE_ELEMENTS_MAX) {
        let ids: Vec<_> =
            page.iter().map(|(time, sequence)| format!("{time}-{sequence}")).collect();
        target.execute(&[command("XDEL", (target_name, ids))])?;
    }
    target.execute(&[command("XTRIM", (target_name, "MAXLEN", message_count)), set_counters])
}

/// Copies a consumer group. Returns the number of pending entries that were dropped, because the target has neither
/// their message nor a placeholder.
fn copy_group(
    key: &Key,
    info: &Info,
    source: &mut dyn CommandExecutor,
    target: &mut dyn CommandExecutor,
) -> Result<u64, Error> {
    let (stream, target_name) = (&key.name, key.target_name());
    let group: Vec<u8> = field(info, "name")?;
    let last_delivered_id: String = field(info, "last-delivered-id")?;
    let entries_read_option =
        field::<Option<u64>>(info, "entries-read")?.map(|it| ("ENTRIESREAD", it));
    target.execute(&[command(
        "XGROUP",
        ("CREATE", target_name, &group, last_delivered_id, entries_read_option),
    )])?;

    let consumers: Vec<Info> = source.query(&command("XINFO", ("CONSUMERS", stream, &group)))?;
    for page in consumers.chunks(PAGE_ELEMENTS_MAX) {
        let mut writes = Vec::new();
        for consumer in page {
            let consumer: Vec<u8> = field(consumer, "name")?;
            writes.push(command("XGROUP", ("CREATECONSUMER", target_name, &group, consumer)));
        }
        target.execute(&writes)?;
    }

    let mut dropped = 0;
    each_pending(stream, info, "-", "+", source, |pending| {
        let claim = |(id, consumer, idle, deliveries): PendingEntry| {
            let options = ("IDLE", idle, "RETRYCOUNT", deliveries, "FORCE", "JUSTID");
            command("XCLAIM", (target_name, &group, consumer, 0, id, options))
        };
        let claims: Vec<_> = pending.into_iter().map(claim).collect();
        let mut replies = target.pipeline(&claims)?;
        for _ in &claims {
            // `XCLAIM` replies with an empty list if the message does not exist.
            dropped += u64::from(replies.take::<Value>()? == Value::Array(Vec::new()));
        }
        Ok(())
    })?;
    Ok(dropped)
}

/// Passes a group's pending entries in a range of ids to `visit`, a page at a time.
fn each_pending(
    stream: &[u8],
    group: &Info,
    start: &str,
    end: &str,
    source: &mut dyn CommandExecutor,
    mut visit: impl FnMut(Vec<PendingEntry>) -> Result<(), Error>,
) -> Result<(), Error> {
    let name: Vec<u8> = field(group, "name")?;
    let mut next = (field::<u64>(group, "pending")? > 0).then(|| start.to_owned());
    while let Some(start) = next {
        let read = command("XPENDING", (stream, &name, start, end, PAGE_ELEMENTS_MAX));
        let page = source.query::<Vec<Value>>(&read)?.into_iter().map(parse);
        let page: Vec<PendingEntry> = page.collect::<Result<_, _>>()?;
        // Only a full page can have a successor, which begins after the page's last id.
        next = page.get(PAGE_ELEMENTS_MAX - 1).map(|(id, ..)| format!("({id}"));
        visit(page)?;
    }
    Ok(())
}

/// Parses a stream id into (time, sequence number), the order in which ids sort.
fn parse_id(id: &str) -> Result<(u64, u64), Error> {
    let numbers =
        |(time, sequence): (&str, &str)| Some((time.parse().ok()?, sequence.parse().ok()?));
    id.split_once('-').and_then(numbers).ok_or(Error::Malformed(Side::Source))
}

/// Reads a field of an `XINFO` reply. A missing field reads as nil.
fn field<T: FromRedisValue>(info: &Info, name: &str) -> Result<T, Error> {
    parse(info.get(name).cloned().unwrap_or_default())
}
