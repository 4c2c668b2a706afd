//! Parses the list commands into operations.

use super::reader::{Asked, Misread, Read};
use crate::protocol::command::operation::{Answer, End, Lists, Operation, Refused};
use crate::protocol::store::Kind;

fn push<'a>(it: &Asked<'a>, end: End, present: bool) -> Read<'a> {
    Ok(Operation::Lists(Lists::Push { key: it.word(1), elements: it.words(2), end, present }))
}

pub(super) fn lpush<'a>(it: &Asked<'a>) -> Read<'a> {
    push(it, End::Left, false)
}

pub(super) fn rpush<'a>(it: &Asked<'a>) -> Read<'a> {
    push(it, End::Right, false)
}

pub(super) fn lpushx<'a>(it: &Asked<'a>) -> Read<'a> {
    push(it, End::Left, true)
}

pub(super) fn rpushx<'a>(it: &Asked<'a>) -> Read<'a> {
    push(it, End::Right, true)
}

fn pop<'a>(it: &Asked<'a>, end: End) -> Read<'a> {
    let count = match it.len() {
        2 => None,
        3 => Some(it.positive(2)?),
        _ => return Err(Misread::Arity),
    };
    Ok(Operation::Lists(Lists::Pop { key: it.word(1), end, count }))
}

pub(super) fn lpop<'a>(it: &Asked<'a>) -> Read<'a> {
    pop(it, End::Left)
}

pub(super) fn rpop<'a>(it: &Asked<'a>) -> Read<'a> {
    pop(it, End::Right)
}

pub(super) fn lmpop<'a>(it: &Asked<'a>) -> Read<'a> {
    pop_at(it, 1)
}

/// Parses `numkeys key [key ...] LEFT|RIGHT [COUNT count]`, starting at argument `at`.
pub(in crate::protocol::command) fn pop_at<'a>(it: &Asked<'a>, at: usize) -> Read<'a> {
    let (keys, next) = it.counted_keys(at)?.ok_or(Refused::Syntax)?;
    Ok(Operation::Lists(Lists::PopFirst {
        keys,
        end: end(it, next)?,
        count: it.pop_count(next + 1)?,
    }))
}

pub(in crate::protocol::command) fn end(it: &Asked<'_>, at: usize) -> Result<End, Misread> {
    match (it.is(at, "left"), it.is(at, "right")) {
        (true, _) => Ok(End::Left),
        (_, true) => Ok(End::Right),
        _ => Err(Refused::Syntax.into()),
    }
}

pub(super) fn lrange<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Lists(Lists::Range(it.word(1), it.integer(2)?, it.integer(3)?)))
}

pub(super) fn llen<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Lists(Lists::Length(it.word(1))))
}

pub(super) fn lindex<'a>(it: &Asked<'a>) -> Read<'a> {
    let element = it.integer(2).map(|at| Operation::Lists(Lists::Index(it.word(1), at)));
    it.behind_key(Kind::List, || Answer::Nil, element)
}

pub(super) fn lset<'a>(it: &Asked<'a>) -> Read<'a> {
    let set = it.integer(2).map(|at| Operation::Lists(Lists::Set(it.word(1), at, it.word(3))));
    it.behind_key(Kind::List, || Refused::NoKey.into(), set)
}

pub(super) fn linsert<'a>(it: &Asked<'a>) -> Read<'a> {
    let before = it.is(2, "before");
    if !before && !it.is(2, "after") {
        return Err(Refused::Syntax.into());
    }
    let (key, pivot, element) = (it.word(1), it.word(3), it.word(4));
    Ok(Operation::Lists(Lists::Insert { key, before, pivot, element }))
}

pub(super) fn lrem<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Lists(Lists::Remove(it.word(1), it.integer(2)?, it.word(3))))
}

pub(super) fn ltrim<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Lists(Lists::Trim(it.word(1), it.integer(2)?, it.integer(3)?)))
}

pub(super) fn lmove<'a>(it: &Asked<'a>) -> Read<'a> {
    let (from_end, to_end) = (end(it, 3)?, end(it, 4)?);
    Ok(Operation::Lists(Lists::Move { from: it.word(1), to: it.word(2), from_end, to_end }))
}

pub(super) fn rpoplpush<'a>(it: &Asked<'a>) -> Read<'a> {
    let (from, to) = (it.word(1), it.word(2));
    Ok(Operation::Lists(Lists::Move { from, to, from_end: End::Right, to_end: End::Left }))
}

pub(super) fn lpos<'a>(it: &Asked<'a>) -> Read<'a> {
    let (mut rank, mut count, mut compared_max) = (1, None, 0);
    for at in (3..it.len()).step_by(2) {
        if at + 1 == it.len() {
            return Err(Refused::Syntax.into());
        }
        if it.is(at, "rank") {
            rank = it.integer(at + 1)?;
            if rank == 0 {
                return Err(Misread::Text(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                     second ... or use negative to start from the end of the list",
                ));
            }
        } else if it.is(at, "count") {
            count = Some(it.at_least(0, at + 1, "ERR COUNT can't be negative")?);
        } else if it.is(at, "maxlen") {
            compared_max = it.at_least(0, at + 1, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(Refused::Syntax.into());
        }
    }
    let (key, element) = (it.word(1), it.word(2));
    Ok(Operation::Lists(Lists::Position { key, element, rank, count, compared_max }))
}
