//! Parses the list commands into operations. Most functions are named after their command, and run after the arity
//! check. Argument 0 is the command's name.
//!
//! For `LINDEX` and `LSET`, Redis looks at the key before it parses the index. `check_key_first` therefore defers a
//! parse error until the command is executed. Its second argument gives the answer if the key is missing.

use super::reader::{CommandError, CommandRequest, ParsedOperation};
use crate::protocol::command::operation::{Answer, End, Lists, Operation, Refused};
use crate::protocol::store::Kind;

/// The values of the argument `only_if_present` of `push`.
const ALWAYS: bool = false;
const ONLY_IF_PRESENT: bool = true;

/// Parses `key element [element ...]` into a push.
fn push<'a>(request: &CommandRequest<'a>, end: End, only_if_present: bool) -> ParsedOperation<'a> {
    Ok(Operation::Lists(Lists::Push {
        key: request.argument(1),
        elements: request.arguments_from(2),
        end,
        present: only_if_present,
    }))
}

pub(super) fn lpush<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    push(request, End::Left, ALWAYS)
}

pub(super) fn rpush<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    push(request, End::Right, ALWAYS)
}

pub(super) fn lpushx<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    push(request, End::Left, ONLY_IF_PRESENT)
}

pub(super) fn rpushx<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    push(request, End::Right, ONLY_IF_PRESENT)
}

fn pop<'a>(request: &CommandRequest<'a>, end: End) -> ParsedOperation<'a> {
    let count = match request.len() {
        2 => None,
        3 => Some(request.non_negative(2)?),
        _ => return Err(CommandError::Arity),
    };
    Ok(Operation::Lists(Lists::Pop { key: request.argument(1), end, count }))
}

pub(super) fn lpop<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    pop(request, End::Left)
}

pub(super) fn rpop<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    pop(request, End::Right)
}

pub(super) fn lmpop<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    list_pop_at(request, 1)
}

/// Parses `numkeys key [key ...] LEFT|RIGHT [COUNT count]`, starting at argument `index`.
pub(in crate::protocol::command) fn list_pop_at<'a>(
    request: &CommandRequest<'a>,
    index: usize,
) -> ParsedOperation<'a> {
    let (keys, next) = request.counted_keys(index)?.ok_or(Refused::Syntax)?;
    Ok(Operation::Lists(Lists::PopFirst {
        keys,
        end: end_at(request, next)?,
        count: request.pop_count(next + 1)?,
    }))
}

/// Parses argument `index` as `LEFT` or `RIGHT`.
pub(in crate::protocol::command) fn end_at(
    request: &CommandRequest<'_>,
    index: usize,
) -> Result<End, CommandError> {
    match (request.is(index, "left"), request.is(index, "right")) {
        (true, _) => Ok(End::Left),
        (_, true) => Ok(End::Right),
        _ => Err(Refused::Syntax.into()),
    }
}

pub(super) fn lrange<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Lists(Lists::Range(
        request.argument(1),
        request.integer(2)?,
        request.integer(3)?,
    )))
}

pub(super) fn llen<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Lists(Lists::Length(request.argument(1))))
}

pub(super) fn lindex<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let element =
        request.integer(2).map(|index| Operation::Lists(Lists::Index(request.argument(1), index)));
    request.check_key_first(Kind::List, || Answer::Nil, element)
}

pub(super) fn lset<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let set = request
        .integer(2)
        .map(|index| Operation::Lists(Lists::Set(request.argument(1), index, request.argument(3))));
    request.check_key_first(Kind::List, || Refused::NoKey.into(), set)
}

pub(super) fn linsert<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let before = request.is(2, "before");
    if !before && !request.is(2, "after") {
        return Err(Refused::Syntax.into());
    }
    let (key, pivot, element) = (request.argument(1), request.argument(3), request.argument(4));
    Ok(Operation::Lists(Lists::Insert { key, before, pivot, element }))
}

pub(super) fn lrem<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Lists(Lists::Remove(
        request.argument(1),
        request.integer(2)?,
        request.argument(3),
    )))
}

pub(super) fn ltrim<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Lists(Lists::Trim(request.argument(1), request.integer(2)?, request.integer(3)?)))
}

pub(super) fn lmove<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (from_end, to_end) = (end_at(request, 3)?, end_at(request, 4)?);
    Ok(Operation::Lists(Lists::Move {
        from: request.argument(1),
        to: request.argument(2),
        from_end,
        to_end,
    }))
}

pub(super) fn rpoplpush<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (from, to) = (request.argument(1), request.argument(2));
    Ok(Operation::Lists(Lists::Move { from, to, from_end: End::Right, to_end: End::Left }))
}

pub(super) fn lpos<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (mut rank, mut count, mut compared_max) = (1, None, 0);
    for index in (3..request.len()).step_by(2) {
        if index + 1 == request.len() {
            return Err(Refused::Syntax.into());
        }
        if request.is(index, "rank") {
            rank = request.integer(index + 1)?;
            if rank == 0 {
                return Err(CommandError::Text(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                     second ... or use negative to start from the end of the list",
                ));
            }
        } else if request.is(index, "count") {
            count = Some(request.integer_at_least(0, index + 1, "ERR COUNT can't be negative")?);
        } else if request.is(index, "maxlen") {
            compared_max =
                request.integer_at_least(0, index + 1, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(Refused::Syntax.into());
        }
    }
    let (key, element) = (request.argument(1), request.argument(2));
    Ok(Operation::Lists(Lists::Position { key, element, rank, count, compared_max }))
}
