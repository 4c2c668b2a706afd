//! Copies a stream: its entries and counters, then its groups, consumers and pending entries.

use std::collections::HashMap;

use redis::{FromRedisValue, Value};

use super::connection::{Connection, Error, Side, command};
use super::key::{Key, PAGE_ELEMENTS_MAX, check_size};
use super::summary::Summary;

/// The fields of an `XINFO` reply.
type Info = HashMap<String, Value>;

/// Copies a stream to a key that the target does not have.
pub(super) fn copy(
    key: &Key,
    source: &mut Connection,
    target: &mut Connection,
    summary: &mut Summary,
) -> Result<(), Error> {
    let name = &key.name;
    // Groups are read first, so none is ahead of the entries that are copied.
    let groups: Vec<Info> = source.query(&command("XINFO", ("GROUPS", name)))?;
    let info: Info = source.query(&command("XINFO", ("STREAM", name)))?;
    let last: String = field(&info, "last-generated-id")?;

    // No other command creates a stream without using up an id.
    target.execute(&[
        command("XGROUP", ("CREATE", name, "import", 0, "MKSTREAM")),
        command("XGROUP", ("DESTROY", name, "import")),
    ])?;
    let mut start = "-".to_owned();
    loop {
        let read = command("XRANGE", (name, &start, &last, "COUNT", key.page_elements()));
        let entries: Vec<Value> = source.query(&read)?;
        let mut writes = Vec::new();
        let mut is_complete = entries.is_empty();
        for entry in entries {
            let (id, fields): (String, Vec<Vec<u8>>) = parse(entry)?;
            check_size(fields.iter().map(Vec::len).sum())?;
            writes.push(command("XADD", (name, &id, fields)));
            is_complete = id == last;
            start = format!("({id}");
        }
        target.execute(&writes)?;
        summary.tick();
        if is_complete {
            break;
        }
    }
    // Redis 6 has neither counter.
    let added = field::<Option<u64>>(&info, "entries-added")?.map(|it| ("ENTRIESADDED", it));
    let deleted =
        field::<Option<String>>(&info, "max-deleted-entry-id")?.map(|it| ("MAXDELETEDID", it));
    target.execute(&[command("XSETID", (name, &last, added, deleted))])?;

    for group in &groups {
        summary.drop_pending(copy_group(name, group, source, target)?);
    }
    Ok(())
}

/// Returns the number of pending entries whose message is deleted, which `XCLAIM` cannot recreate.
fn copy_group(
    stream: &[u8],
    info: &Info,
    source: &mut Connection,
    target: &mut Connection,
) -> Result<u64, Error> {
    let group: Vec<u8> = field(info, "name")?;
    let delivered: String = field(info, "last-delivered-id")?;
    let read = field::<Option<u64>>(info, "entries-read")?.map(|it| ("ENTRIESREAD", it));
    target.execute(&[command("XGROUP", ("CREATE", stream, &group, delivered, read))])?;

    let consumers: Vec<Info> = source.query(&command("XINFO", ("CONSUMERS", stream, &group)))?;
    for page in consumers.chunks(PAGE_ELEMENTS_MAX) {
        let mut writes = Vec::new();
        for consumer in page {
            let consumer: Vec<u8> = field(consumer, "name")?;
            writes.push(command("XGROUP", ("CREATECONSUMER", stream, &group, consumer)));
        }
        target.execute(&writes)?;
    }

    let (mut start, mut dropped) = ("-".to_owned(), 0);
    loop {
        let read = command("XPENDING", (stream, &group, &start, "+", PAGE_ELEMENTS_MAX));
        let pending: Vec<Value> = source.query(&read)?;
        let mut claims = Vec::new();
        for entry in pending {
            let (id, consumer, idle, deliveries): (String, Vec<u8>, u64, u64) = parse(entry)?;
            let options = ("IDLE", idle, "RETRYCOUNT", deliveries, "FORCE", "JUSTID");
            claims.push(command("XCLAIM", (stream, &group, consumer, 0, &id, options)));
            start = format!("({id}");
        }
        let mut replies = target.pipeline(&claims)?;
        for _ in &claims {
            dropped += u64::from(replies.take::<Vec<String>>()?.is_empty());
        }
        if claims.len() < PAGE_ELEMENTS_MAX {
            return Ok(dropped);
        }
    }
}

/// A missing field reads as nil.
fn field<T: FromRedisValue>(info: &Info, name: &str) -> Result<T, Error> {
    parse(info.get(name).cloned().unwrap_or_default())
}

fn parse<T: FromRedisValue>(value: Value) -> Result<T, Error> {
    T::from_redis_value(value).map_err(|_| Error::Malformed(Side::Source))
}
