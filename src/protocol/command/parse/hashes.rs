//! Parses the hash commands into operations.

use super::reader::{Asked, Misread, Read};
use crate::protocol::command::operation::{Hash, Operation};
use crate::protocol::store::Kind;

pub(super) fn hset<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::Set(it.word(1), it.pairs(2)?)))
}

pub(super) fn hmset<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::SetMany(it.word(1), it.pairs(2)?)))
}

pub(super) fn hsetnx<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::SetAbsent(it.word(1), it.word(2), it.word(3))))
}

pub(super) fn hget<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::Get(it.word(1), it.word(2))))
}

pub(super) fn hmget<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::GetMany(it.word(1), it.words(2))))
}

pub(super) fn hdel<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::Delete(it.word(1), it.words(2))))
}

pub(super) fn hexists<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::Exists(it.word(1), it.word(2))))
}

pub(super) fn hlen<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::Size(it.word(1))))
}

pub(super) fn hkeys<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::Names(it.word(1))))
}

pub(super) fn hvals<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::Values(it.word(1))))
}

pub(super) fn hgetall<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::All(it.word(1))))
}

pub(super) fn hstrlen<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::Length(it.word(1), it.word(2))))
}

pub(super) fn hincrby<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Hash(Hash::Add(it.word(1), it.word(2), it.integer(3)?)))
}

pub(super) fn hincrbyfloat<'a>(it: &Asked<'a>) -> Read<'a> {
    if !it.float(3)?.is_finite() {
        return Err(Misread::Text("ERR value is NaN or Infinity"));
    }
    Ok(Operation::Hash(Hash::AddFloat(it.word(1), it.word(2), it.word(3))))
}

pub(super) fn hrandfield<'a>(it: &Asked<'a>) -> Read<'a> {
    let (count, values) = it.chosen("withvalues")?;
    Ok(Operation::Hash(Hash::Random { key: it.word(1), count, values }))
}

pub(super) fn hscan<'a>(it: &Asked<'a>) -> Read<'a> {
    it.part(Kind::Hash, |key, part| Operation::Hash(Hash::Scan(key, part)))
}
