//! Parses the hash commands into operations. Each function is named after its command, and runs after the arity check.
//! Argument 0 is the command's name.

use super::reader::{CommandError, CommandRequest, ParsedOperation};
use crate::protocol::command::operation::{Hash, Operation};
use crate::protocol::store::Kind;

pub(super) fn hset<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::Set(request.argument(1), request.pairs(2)?)))
}

pub(super) fn hmset<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::SetMany(request.argument(1), request.pairs(2)?)))
}

pub(super) fn hsetnx<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::SetAbsent(
        request.argument(1),
        request.argument(2),
        request.argument(3),
    )))
}

pub(super) fn hget<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::Get(request.argument(1), request.argument(2))))
}

pub(super) fn hmget<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::GetMany(request.argument(1), request.arguments_from(2))))
}

pub(super) fn hdel<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::Delete(request.argument(1), request.arguments_from(2))))
}

pub(super) fn hexists<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::Exists(request.argument(1), request.argument(2))))
}

pub(super) fn hlen<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::Size(request.argument(1))))
}

pub(super) fn hkeys<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::Names(request.argument(1))))
}

pub(super) fn hvals<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::Values(request.argument(1))))
}

pub(super) fn hgetall<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::All(request.argument(1))))
}

pub(super) fn hstrlen<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::Length(request.argument(1), request.argument(2))))
}

pub(super) fn hincrby<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Hash(Hash::Add(request.argument(1), request.argument(2), request.integer(3)?)))
}

pub(super) fn hincrbyfloat<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    if !request.float(3)?.is_finite() {
        return Err(CommandError::Text("ERR value is NaN or Infinity"));
    }
    Ok(Operation::Hash(Hash::AddFloat(
        request.argument(1),
        request.argument(2),
        request.argument(3),
    )))
}

pub(super) fn hrandfield<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (count, values) = request.random_options("withvalues")?;
    Ok(Operation::Hash(Hash::Random { key: request.argument(1), count, values }))
}

pub(super) fn hscan<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    request.scan_operation(Kind::Hash, |key, part| Operation::Hash(Hash::Scan(key, part)))
}
