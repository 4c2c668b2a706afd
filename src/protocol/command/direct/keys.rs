//! Commands on keys that involve databases.

use crate::protocol::command::operation::{Answer, Desk, Refused, Snapshot};
use crate::protocol::command::parse::Done;
use crate::protocol::command::parse::{Asked, Misread};
use crate::protocol::model::database::Database;

/// The database that an argument names.
pub(in crate::protocol::command) fn database_at(
    it: &Asked<'_>,
    at: usize,
) -> Result<Database, Misread> {
    Database::try_from(i64::from(it.small(at)?))
        .map_err(|error| Misread::Owned(error.to_string().into_bytes()))
}

/// `COPY source destination [DB index] [REPLACE]`.
pub(in crate::protocol::command) fn copy(desk: &mut Desk<'_>, it: &Asked<'_>) -> Done {
    let (from, to) = (it.word(1), it.word(2));
    let (mut target, mut replace, mut at) = (desk.context.database, false, 3);
    while at < it.len() {
        if it.is(at, "replace") {
            replace = true;
        } else if it.is(at, "db") && at + 1 < it.len() {
            at += 1;
            target = database_at(it, at)?;
        } else {
            return Err(Refused::Syntax.into());
        }
        at += 1;
    }
    if (target, to) == (desk.context.database, from) {
        return Err(Refused::SameKey.into());
    }
    let is_copied =
        desk.kind(&from).is_some() && (replace || desk.within(target, |it| it.kind(&to).is_none()));
    if is_copied {
        let value = Snapshot::of(desk, &from);
        desk.within(target, |desk| value.write(desk, &to, "copy_to"));
    }
    Ok(Answer::flag(is_copied))
}

/// `MOVE key index`.
pub(in crate::protocol::command) fn move_key(desk: &mut Desk<'_>, it: &Asked<'_>) -> Done {
    let (key, target) = (it.word(1), database_at(it, 2)?);
    if target == desk.context.database {
        return Err(Refused::SameKey.into());
    }
    let is_moved = desk.kind(&key).is_some() && desk.within(target, |it| it.kind(&key).is_none());
    if is_moved {
        let value = Snapshot::of(desk, &key);
        desk.name_events("", "move_from");
        desk.delete(&key);
        desk.within(target, |desk| value.write(desk, &key, "move_to"));
    }
    Ok(Answer::flag(is_moved))
}

/// `FLUSHDB [ASYNC|SYNC]`.
pub(in crate::protocol::command) fn flushdb(desk: &mut Desk<'_>, it: &Asked<'_>) -> Done {
    if it.len() > 2 || it.len() == 2 && !it.is(1, "sync") && !it.is(1, "async") {
        return Err(Refused::Syntax.into());
    }
    let database = desk.context.database;
    desk.flush(|key| Database::of(key) == database);
    Ok(Answer::Ok)
}
