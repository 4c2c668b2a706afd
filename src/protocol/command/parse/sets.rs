//! Parses the set commands into operations. Each function is named after its command, and runs after the arity check.
//! Argument 0 is the command's name.

use super::reader::{CommandError, CommandRequest, ParsedOperation};
use crate::protocol::command::operation::{Combine, Operation, Refused, Sets};
use crate::protocol::store::Kind;

pub(super) fn sadd<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Add(request.argument(1), request.arguments_from(2))))
}

pub(super) fn srem<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Remove(request.argument(1), request.arguments_from(2))))
}

pub(super) fn smembers<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Members(request.argument(1))))
}

pub(super) fn sismember<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Contains(request.argument(1), request.argument(2))))
}

pub(super) fn smismember<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::ContainsMany(request.argument(1), request.arguments_from(2))))
}

pub(super) fn scard<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Size(request.argument(1))))
}

pub(super) fn spop<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let count = match request.len() {
        2 => None,
        3 => Some(request.non_negative(2)?),
        _ => return Err(Refused::Syntax.into()),
    };
    Ok(Operation::Sets(Sets::Pop(request.argument(1), count)))
}

pub(super) fn srandmember<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let count = match request.len() {
        2 => None,
        3 => Some(request.random_count(2)?),
        _ => return Err(Refused::Syntax.into()),
    };
    Ok(Operation::Sets(Sets::Random(request.argument(1), count)))
}

pub(super) fn smove<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (from, to, member) = (request.argument(1), request.argument(2), request.argument(3));
    Ok(Operation::Sets(Sets::Move { from, to, member }))
}

pub(super) fn sinter<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Combine(Combine::Inter, request.arguments_from(1))))
}

pub(super) fn sunion<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Combine(Combine::Union, request.arguments_from(1))))
}

pub(super) fn sdiff<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Combine(Combine::Diff, request.arguments_from(1))))
}

pub(super) fn sinterstore<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Store {
        how: Combine::Inter,
        to: request.argument(1),
        keys: request.arguments_from(2),
    }))
}

pub(super) fn sunionstore<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Store {
        how: Combine::Union,
        to: request.argument(1),
        keys: request.arguments_from(2),
    }))
}

pub(super) fn sdiffstore<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sets(Sets::Store {
        how: Combine::Diff,
        to: request.argument(1),
        keys: request.arguments_from(2),
    }))
}

pub(super) fn sintercard<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let too_many = CommandError::Text("ERR Number of keys can't be greater than number of args");
    let (keys, next) = request.counted_keys(1)?.ok_or(too_many)?;
    let mut limit = 0;
    for index in (next..request.len()).step_by(2) {
        if !request.is(index, "limit") || index + 1 == request.len() {
            return Err(Refused::Syntax.into());
        }
        limit = request.integer_at_least(0, index + 1, "ERR LIMIT can't be negative")?;
    }
    Ok(Operation::Sets(Sets::InterSize { keys, limit }))
}

pub(super) fn sscan<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    request.scan_operation(Kind::Set, |key, part| Operation::Sets(Sets::Scan(key, part)))
}
