//! `COPY`, `MOVE` and `FLUSHDB`: the key commands that depend on database numbers.

use crate::protocol::command::operation::{Answer, Execution, KeyCopy, Refused};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};
use crate::protocol::model::database::Database;

/// Parses argument `index` as a database index.
pub(in crate::protocol::command) fn database_at(
    request: &CommandRequest<'_>,
    index: usize,
) -> Result<Database, CommandError> {
    Database::try_from(i64::from(request.int32(index)?))
        .map_err(|error| CommandError::Owned(error.to_string().into_bytes()))
}

/// `COPY source destination [DB index] [REPLACE]`.
pub(in crate::protocol::command) fn copy(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (from, to) = (request.argument(1), request.argument(2));
    let (mut target, mut replace, mut index) = (cx.context.database, false, 3);
    while index < request.len() {
        if request.is(index, "replace") {
            replace = true;
        } else if request.is(index, "db") && index + 1 < request.len() {
            index += 1;
            target = database_at(request, index)?;
        } else {
            return Err(Refused::Syntax.into());
        }
        index += 1;
    }
    if (target, to) == (cx.context.database, from) {
        return Err(Refused::SameKey.into());
    }
    let is_copied = cx.kind(&from).is_some()
        && (replace || cx.with_database(target, |cx| cx.kind(&to).is_none()));
    if is_copied {
        let value = KeyCopy::of(cx, &from);
        // The last argument names the keyspace event.
        cx.with_database(target, |cx| value.write(cx, &to, "copy_to"));
    }
    Ok(Answer::flag(is_copied))
}

/// `MOVE key index`.
pub(in crate::protocol::command) fn move_key(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (key, target) = (request.argument(1), database_at(request, 2)?);
    if target == cx.context.database {
        return Err(Refused::SameKey.into());
    }
    let is_moved =
        cx.kind(&key).is_some() && cx.with_database(target, |cx| cx.kind(&key).is_none());
    if is_moved {
        let value = KeyCopy::of(cx, &key);
        // The delete below is reported as the keyspace event `move_from`. The empty name keeps the default for other
        // cells.
        cx.set_events("", "move_from");
        cx.delete(&key);
        cx.with_database(target, |cx| value.write(cx, &key, "move_to"));
    }
    Ok(Answer::flag(is_moved))
}

/// `FLUSHDB [ASYNC|SYNC]`.
pub(in crate::protocol::command) fn flushdb(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let has_option = request.len() == 2 && (request.is(1, "sync") || request.is(1, "async"));
    if request.len() > 1 && !has_option {
        return Err(Refused::Syntax.into());
    }
    let database = cx.context.database;
    cx.flush(|key| Database::of(key) == database);
    Ok(Answer::Ok)
}
