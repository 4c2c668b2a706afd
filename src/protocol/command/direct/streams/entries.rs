//! The commands on a stream's entries: `XADD`, `XTRIM`, `XLEN`, `XRANGE`, `XREVRANGE`, `XDEL` and `XSETID`.
//!
//! Before it writes, a command calls `set_events` with the names of two keyspace events: one for the cells that it
//! sets, and one for those that it deletes. An empty name selects the default event.

use super::id::Id;
use super::layout::{Direction, Stream};
use crate::protocol::command::operation::{Answer, Execution, Refused};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};

/// The most entries that a trim with `~` removes without `LIMIT`: Redis' default.
const APPROXIMATE_TRIM_LIMIT: u64 = 10_000;

const NOT_ABOVE_TOP: CommandError = CommandError::Text(
    "ERR The ID specified in XADD is equal or smaller than the target stream top item",
);

/// What a trim keeps: the newest entries up to a length (`MAXLEN`), or the entries from an ID on (`MINID`).
#[derive(Clone, Copy)]
enum Threshold {
    Length(u64),
    MinId(Id),
}

/// The ID that `XADD` asks for.
#[derive(Clone, Copy, Default)]
enum NewId {
    /// `*`: the current time, or the next free ID if that is higher.
    #[default]
    Automatic,
    /// `ms-*`: the next free sequence number within these milliseconds.
    AutomaticAt(u64),
    Given(Id),
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Options {
    threshold: Option<Threshold>,
    /// Whether `~` was given. Unlike in Redis the trim is still exact, but it removes at most `limit` entries, or by
    /// default `APPROXIMATE_TRIM_LIMIT`.
    is_approximate: bool,
    limit: Option<u64>,
    /// Whether `NOMKSTREAM` was given.
    must_exist: bool,
    id: NewId,
    /// The index of the argument with the entry's first field.
    first_field_index: usize,
}

impl Options {
    /// Parses the options of `XADD` if `is_xadd`, and otherwise those of `XTRIM`.
    fn parse(request: &CommandRequest<'_>, is_xadd: bool) -> Result<Self, CommandError> {
        let (mut options, mut index) = (Self::default(), 2);
        while index < request.len() {
            let (argument, remaining) = (request.argument(index), request.len() - index - 1);
            if (request.is(index, "maxlen") || request.is(index, "minid")) && remaining > 0 {
                index = options.parse_threshold(request, index)?;
            } else if request.is(index, "limit") && remaining > 0 {
                index += 1;
                let limit = u64::try_from(request.integer(index)?);
                options.limit = Some(
                    limit
                        .map_err(|_| CommandError::Text("ERR The LIMIT argument must be >= 0."))?,
                );
            } else if is_xadd && request.is(index, "nomkstream") {
                options.must_exist = true;
            } else if is_xadd {
                // The first argument that is not an option is the ID, and the entry's fields follow it.
                options.id = match argument.strip_suffix(b"-*") {
                    _ if *argument == *b"*" => NewId::Automatic,
                    Some(milliseconds) if !milliseconds.contains(&b'-') => {
                        let Id(milliseconds, _) = Id::parse(milliseconds)?;
                        NewId::AutomaticAt(milliseconds)
                    }
                    _ => NewId::Given(Id::parse(&argument)?),
                };
                break;
            } else {
                return Err(Refused::Syntax.into());
            }
            index += 1;
        }
        options.first_field_index = index + 1;
        Err(CommandError::Text(match (options.threshold, options.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !is_xadd => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (_, Some(_)) if !options.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(options),
        }))
    }

    /// Parses `MAXLEN|MINID [=|~] threshold` at argument `index`. Returns the index of its last argument.
    fn parse_threshold(
        &mut self,
        request: &CommandRequest<'_>,
        index: usize,
    ) -> Result<usize, CommandError> {
        if self.threshold.is_some() {
            return Err(CommandError::Text(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let has_operator =
            index + 2 < request.len() && (request.is(index + 1, "~") || request.is(index + 1, "="));
        self.is_approximate = has_operator && request.is(index + 1, "~");
        let threshold_index = index + 1 + usize::from(has_operator);
        self.threshold = Some(if request.is(index, "minid") {
            Threshold::MinId(Id::parse(&request.argument(threshold_index))?)
        } else {
            Threshold::Length(
                u64::try_from(request.integer(threshold_index)?)
                    .map_err(|_| CommandError::Text("ERR The MAXLEN argument must be >= 0."))?,
            )
        });
        Ok(threshold_index)
    }

    /// Trims the stream, and returns how many entries were removed. Saves the stream's metadata if entries were
    /// removed, or if the caller has changed it.
    fn trim(&self, cx: &mut Execution<'_>, mut stream: Stream<'_>, is_meta_changed: bool) -> usize {
        // `LIMIT 0` means no limit.
        let limit = self
            .limit
            .or(self.is_approximate.then_some(APPROXIMATE_TRIM_LIMIT))
            .filter(|limit| *limit > 0);
        let limit = limit.unwrap_or(u64::MAX);
        // Remove up to `count` of the oldest entries, with IDs up to `last_id`.
        let (last_id, count) = match self.threshold {
            Some(Threshold::Length(length)) => (Id::MAX, stream.meta.length.saturating_sub(length)),
            Some(Threshold::MinId(id)) => (id, u64::MAX),
            None => (Id::MIN, 0),
        };
        let count = usize::try_from(count.min(limit)).unwrap_or(usize::MAX);
        let mut trimmed = if count > 0 {
            stream.ids(cx, (Id::MIN, last_id), Direction::OldestFirst, count)
        } else {
            Vec::new()
        };
        // The range includes `last_id`, but `MINID` keeps the entry with that very ID.
        trimmed
            .pop_if(|id| matches!(self.threshold, Some(Threshold::MinId(min_id)) if min_id == *id));
        stream.meta.length = stream.meta.length.saturating_sub(trimmed.len() as u64);
        if is_meta_changed || !trimmed.is_empty() {
            stream.save(cx);
        }
        trimmed.iter().filter(|id| stream.remove_entry(cx, **id)).count()
    }
}

pub(in crate::protocol::command) fn xadd(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let is_xadd = true;
    let (key, options) = (request.argument(1), Options::parse(request, is_xadd)?);
    let fields = request.arguments_from(options.first_field_index);
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(CommandError::Arity);
    } else if matches!(options.id, NewId::Given(Id::MIN)) {
        return Err(CommandError::Text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let existing = Stream::open(cx, &key)?;
    if existing.is_none() && options.must_exist {
        return Ok(Answer::Nil);
    }
    let last_id = existing.map_or(Id::MIN, |stream| stream.meta.last);
    let exhausted = CommandError::Text(
        "ERR The stream has exhausted the last possible ID, unable to add more items",
    );
    let next @ Id(next_milliseconds, _) = last_id.next().ok_or(exhausted)?;
    let id = match options.id {
        NewId::Automatic => next.max(Id(cx.now().0, 0)),
        NewId::AutomaticAt(milliseconds) if milliseconds >= next_milliseconds => {
            next.max(Id(milliseconds, 0))
        }
        NewId::Given(id) if id >= next => id,
        _ => return Err(NOT_ABOVE_TOP),
    };
    let mut stream = existing.unwrap_or_else(|| Stream::create(cx, &key));
    cx.set_events("xadd", "xtrim");
    stream.add_entry(cx, id, &fields);
    stream.meta.last = id;
    stream.meta.length += 1;
    stream.meta.added += 1;
    let is_meta_changed = true;
    options.trim(cx, stream, is_meta_changed);
    Ok(id.into())
}

pub(in crate::protocol::command) fn xtrim(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (is_xadd, is_meta_changed) = (false, false);
    let (key, options) = (request.argument(1), Options::parse(request, is_xadd)?);
    cx.set_events("xtrim", "xtrim");
    Ok(Answer::count(
        Stream::open(cx, &key)?.map_or(0, |stream| options.trim(cx, stream, is_meta_changed)),
    ))
}

pub(in crate::protocol::command) fn xlen(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    Ok(Answer::Integer(
        Stream::open(cx, &request.argument(1))?
            .map_or(0, |stream| stream.meta.length.cast_signed()),
    ))
}

/// `XRANGE` and `XREVRANGE`.
pub(in crate::protocol::command) fn xrange(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let key = request.argument(1);
    // `XREVRANGE` takes the end of the range first.
    let (direction, start_index, end_index) = if request.is(0, "xrevrange") {
        (Direction::NewestFirst, 3, 2)
    } else {
        (Direction::OldestFirst, 2, 3)
    };
    let range = (
        Id::parse_start(&request.argument(start_index))?,
        Id::parse_end(&request.argument(end_index))?,
    );
    let mut count = usize::MAX;
    for index in (4..request.len()).step_by(2) {
        if !request.is(index, "count") || index + 1 == request.len() {
            return Err(Refused::Syntax.into());
        }
        count = usize::try_from(request.integer(index + 1)?).unwrap_or(0);
    }
    Ok(match Stream::open(cx, &key)? {
        None => Answer::Array(Vec::new()),
        Some(_) if count == 0 => Answer::NilArray,
        Some(stream) => Answer::Array(stream.entries(cx, range, direction, count)?),
    })
}

pub(in crate::protocol::command) fn xdel(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let key = request.argument(1);
    let Some(mut stream) = Stream::open(cx, &key)? else { return Ok(Answer::Integer(0)) };
    let mut ids =
        request.arguments_from(2).iter().map(|id| Id::parse(id)).collect::<Result<Vec<_>, _>>()?;
    cx.set_events("xdel", "xdel");
    ids.retain(|id| stream.remove_entry(cx, *id));
    if let Some(highest) = ids.iter().max() {
        stream.meta.max_deleted = stream.meta.max_deleted.max(*highest);
        stream.meta.length = stream.meta.length.saturating_sub(ids.len() as u64);
        stream.save(cx);
    }
    Ok(Answer::count(ids.len()))
}

/// `XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]`.
pub(in crate::protocol::command) fn xsetid(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (key, last_id, mut entries_added, mut max_deleted) =
        (request.argument(1), Id::parse(&request.argument(2))?, None, Id::MIN);
    for index in (3..request.len()).step_by(2) {
        if request.is(index, "entriesadded") && index + 1 < request.len() {
            let count = u64::try_from(request.integer(index + 1)?);
            entries_added =
                Some(count.map_err(|_| CommandError::Text("ERR entries_added must be positive"))?);
        } else if request.is(index, "maxdeletedid") && index + 1 < request.len() {
            max_deleted = Id::parse(&request.argument(index + 1))?;
            if last_id < max_deleted {
                return Err(CommandError::Text(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
        } else {
            return Err(Refused::Syntax.into());
        }
    }
    let mut stream = Stream::open(cx, &key)?.ok_or(Refused::NoKey)?;
    let newest_entry = stream.ids(cx, (Id::MIN, Id::MAX), Direction::NewestFirst, 1).pop();
    if newest_entry.is_some_and(|newest| last_id < newest) {
        return Err(CommandError::Text(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    } else if entries_added.is_some_and(|added| added < stream.meta.length) {
        return Err(CommandError::Text(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    (stream.meta.last, stream.meta.added) = (last_id, entries_added.unwrap_or(stream.meta.added));
    if max_deleted != Id::MIN {
        stream.meta.max_deleted = max_deleted;
    }
    cx.set_events("xsetid", "");
    stream.save(cx);
    Ok(Answer::Ok)
}
