//! The subcommands of `XGROUP`, and the read progress of a consumer group.
//!
//! Before it writes, a subcommand names its keyspace events with `set_events`: first the event for the cells that it
//! sets, then the event for those that it deletes.

use super::id::Id;
use super::layout::{Group, Meta, Stream, check_name_lengths};
use super::{error_with, no_group_error};
use crate::protocol::command::operation::{Answer, Execution};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};

const NO_KEY: CommandError = CommandError::Text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
     option to create an empty stream automatically.",
);

/// Computes a group's `entries-read` and `lag`, by Redis' rules.
///
/// A group counts the entries that it reads, and its lag is the number of entries ever added minus that count. If
/// `XDEL` has removed an entry ahead of the group, counting goes wrong. The count can then only be derived at the
/// stream's first and last entry, and is unknown in between.
pub(super) struct Progress {
    meta: Meta,
    /// The ID of the stream's first entry.
    first_id: Id,
}

impl Progress {
    pub(super) fn of(cx: &Execution<'_>, stream: Stream<'_>) -> Self {
        Self { meta: stream.meta, first_id: stream.first_id(cx) }
    }

    /// Returns the group's state after entry `id` was delivered to it.
    pub(super) fn advance(&self, group: Group, id: Id) -> Group {
        let trusted_count = group
            .entries_read
            .filter(|_| !self.has_deletion_from(id))
            .map(|read| read.saturating_add(1));
        Group {
            last_delivered: id,
            entries_read: trusted_count.or_else(|| self.entries_added_up_to(id)),
        }
    }

    /// Returns how many entries the group has yet to read, if that is known.
    pub(super) fn lag(&self, group: Group) -> Option<i64> {
        let trusted_count = group
            .entries_read
            .filter(|_| self.meta.added > 0 && !self.has_deletion_from(group.last_delivered));
        let entries_read =
            trusted_count.or_else(|| self.entries_added_up_to(group.last_delivered))?;
        Some(self.meta.added.wrapping_sub(entries_read).cast_signed())
    }

    /// Whether `XDEL` has left a gap among the remaining entries, at or after `id`.
    fn has_deletion_from(&self, id: Id) -> bool {
        let Meta { length, max_deleted, .. } = self.meta;
        length > 0 && max_deleted != Id::MIN && self.first_id <= max_deleted && id <= max_deleted
    }

    /// Returns how many entries were ever added up to and including `id`. That is known only at the ends of the stream.
    fn entries_added_up_to(&self, id: Id) -> Option<u64> {
        let Meta { length, last, max_deleted, added } = self.meta;
        let includes_all_entries = added == 0 || id == last || length == 0 && id < last;
        if includes_all_entries {
            return Some(added);
        }
        // If the stream has no gap, all removed entries came before its first one.
        let has_no_gap = max_deleted == Id::MIN || max_deleted < self.first_id;
        (id < last && id <= self.first_id && has_no_gap)
            .then(|| added.saturating_sub(length) + u64::from(id == self.first_id))
    }
}

/// Parses `[MKSTREAM] [ENTRIESREAD count]` after the ID. Returns whether `MKSTREAM` was given, and the count. A count
/// of -1 means unknown, and becomes `None`.
fn parse_options(request: &CommandRequest<'_>) -> Result<(bool, Option<u64>), CommandError> {
    let (mut makes_stream, mut entries_read, mut index) = (false, None, 5);
    while index < request.len() {
        if request.is(1, "create") && request.is(index, "mkstream") {
            makes_stream = true;
        } else if request.is(index, "entriesread") && index + 1 < request.len() {
            index += 1;
            entries_read = match request.integer(index)? {
                ..-1 => {
                    return Err(CommandError::Text(
                        "ERR value for ENTRIESREAD must be positive or -1",
                    ));
                }
                count => u64::try_from(count).ok(),
            };
        } else {
            let text =
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try XGROUP HELP.{}";
            return Err(error_with(text, [&request.argument(1), b""]));
        }
        index += 1;
    }
    Ok((makes_stream, entries_read))
}

/// Opens the stream of `XGROUP subcommand key group`. Fails if the stream or the group does not exist.
fn open_with_group<'k>(
    cx: &Execution<'_>,
    request: &CommandRequest<'k>,
) -> Result<Stream<'k>, CommandError> {
    let stream = Stream::open(cx, request.argument(2).0)?.ok_or(NO_KEY)?;
    stream
        .group(cx, &request.argument(3))
        .map(|_| stream)
        .ok_or_else(|| no_group_error(stream.key, &request.argument(3)))
}

pub(in crate::protocol::command) fn create(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (key, name, (makes_stream, entries_read)) =
        (request.argument(2), request.argument(3), parse_options(request)?);
    let existing = Stream::open(cx, &key)?;
    if existing.is_none() && !makes_stream {
        return Err(NO_KEY);
    }
    let last_delivered = if request.is(4, "$") {
        existing.map_or(Id::MIN, |stream| stream.meta.last)
    } else {
        Id::parse(&request.argument(4))?
    };
    check_name_lengths(&name, b"")?;
    if existing.and_then(|stream| stream.group(cx, &name)).is_some() {
        return Err(CommandError::Text("BUSYGROUP Consumer Group name already exists"));
    }
    let stream = existing.unwrap_or_else(|| Stream::create(cx, &key));
    cx.set_events("xgroup-create", "");
    stream.save(cx);
    stream.save_group(cx, &name, Group { last_delivered, entries_read });
    Ok(Answer::Ok)
}

pub(in crate::protocol::command) fn setid(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let ((_, entries_read), stream) = (parse_options(request)?, open_with_group(cx, request)?);
    let last_delivered = if request.is(4, "$") {
        stream.meta.last
    } else {
        // As in Redis, `-` and `+` are accepted here. An ID without a sequence number gets 0.
        Id::parse_bound(&request.argument(4), 0)?
    };
    cx.set_events("xgroup-setid", "");
    stream.save_group(cx, &request.argument(3), Group { last_delivered, entries_read });
    Ok(Answer::Ok)
}

pub(in crate::protocol::command) fn destroy(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let stream = Stream::open(cx, request.argument(2).0)?.ok_or(NO_KEY)?;
    cx.set_events("", "xgroup-destroy");
    Ok(Answer::flag(stream.remove_group(cx, &request.argument(3))))
}

pub(in crate::protocol::command) fn create_consumer(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (stream, group, consumer) =
        (open_with_group(cx, request)?, request.argument(3), request.argument(4));
    check_name_lengths(&group, &consumer)?;
    let is_new = !stream.has_consumer(cx, &group, &consumer);
    if is_new {
        stream.touch_consumer(cx, &group, &consumer);
    }
    Ok(Answer::flag(is_new))
}

pub(in crate::protocol::command) fn delete_consumer(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (stream, group, consumer) =
        (open_with_group(cx, request)?, request.argument(3), request.argument(4));
    // Deleting a consumer also drops its pending entries, and the reply is their number.
    let its_pending = stream.pending_in(cx, &group, (Id::MIN, Id::MAX), usize::MAX, |pending| {
        **pending.consumer == *consumer
    });
    cx.set_events("", "xgroup-delconsumer");
    stream.remove_consumer(cx, &group, &consumer);
    Ok(Answer::count(
        its_pending.iter().filter(|(id, _)| stream.acknowledge(cx, &group, *id)).count(),
    ))
}
