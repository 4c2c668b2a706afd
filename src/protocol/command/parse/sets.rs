//! Parses the set commands into operations.

use super::reader::{Asked, Misread, Read};
use crate::protocol::command::operation::{Combine, Operation, Refused, Sets};
use crate::protocol::store::Kind;

pub(super) fn sadd<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Add(it.word(1), it.words(2))))
}

pub(super) fn srem<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Remove(it.word(1), it.words(2))))
}

pub(super) fn smembers<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Members(it.word(1))))
}

pub(super) fn sismember<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Contains(it.word(1), it.word(2))))
}

pub(super) fn smismember<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::ContainsMany(it.word(1), it.words(2))))
}

pub(super) fn scard<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Size(it.word(1))))
}

pub(super) fn spop<'a>(it: &Asked<'a>) -> Read<'a> {
    let count = match it.len() {
        2 => None,
        3 => Some(it.positive(2)?),
        _ => return Err(Refused::Syntax.into()),
    };
    Ok(Operation::Sets(Sets::Pop(it.word(1), count)))
}

pub(super) fn srandmember<'a>(it: &Asked<'a>) -> Read<'a> {
    let count = match it.len() {
        2 => None,
        3 => Some(it.random_count(2)?),
        _ => return Err(Refused::Syntax.into()),
    };
    Ok(Operation::Sets(Sets::Random(it.word(1), count)))
}

pub(super) fn smove<'a>(it: &Asked<'a>) -> Read<'a> {
    let (from, to, member) = (it.word(1), it.word(2), it.word(3));
    Ok(Operation::Sets(Sets::Move { from, to, member }))
}

pub(super) fn sinter<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Combine(Combine::Inter, it.words(1))))
}

pub(super) fn sunion<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Combine(Combine::Union, it.words(1))))
}

pub(super) fn sdiff<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Combine(Combine::Diff, it.words(1))))
}

pub(super) fn sinterstore<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Store { how: Combine::Inter, to: it.word(1), keys: it.words(2) }))
}

pub(super) fn sunionstore<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Store { how: Combine::Union, to: it.word(1), keys: it.words(2) }))
}

pub(super) fn sdiffstore<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Sets(Sets::Store { how: Combine::Diff, to: it.word(1), keys: it.words(2) }))
}

pub(super) fn sintercard<'a>(it: &Asked<'a>) -> Read<'a> {
    let too_many = Misread::Text("ERR Number of keys can't be greater than number of args");
    let (keys, next) = it.counted_keys(1)?.ok_or(too_many)?;
    let mut limit = 0;
    for at in (next..it.len()).step_by(2) {
        if !it.is(at, "limit") || at + 1 == it.len() {
            return Err(Refused::Syntax.into());
        }
        limit = it.at_least(0, at + 1, "ERR LIMIT can't be negative")?;
    }
    Ok(Operation::Sets(Sets::InterSize { keys, limit }))
}

pub(super) fn sscan<'a>(it: &Asked<'a>) -> Read<'a> {
    it.part(Kind::Set, |key, part| Operation::Sets(Sets::Scan(key, part)))
}
