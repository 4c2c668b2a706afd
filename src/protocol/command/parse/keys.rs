//! Parses the commands on keys of any type into operations. Each public function is named after its command, and runs
//! after the arity check. Argument 0 is the command's name.

use super::reader::{CommandError, CommandRequest, ExpiryUnit, ParsedOperation};
use crate::protocol::command::operation::{Inside, Keys, Only, Operation, Part, Refused};

pub(super) fn del<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Delete(request.arguments_from(1))))
}

pub(super) fn exists<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Exists(request.arguments_from(1))))
}

pub(super) fn type_of<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Type(request.argument(1))))
}

pub(super) fn rename<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Rename {
        from: request.argument(1),
        to: request.argument(2),
        absent: false,
    }))
}

pub(super) fn renamenx<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Rename {
        from: request.argument(1),
        to: request.argument(2),
        absent: true,
    }))
}

pub(super) fn expire<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    parse_expire(request, &ExpiryUnit { is_seconds: true, is_absolute: false })
}

pub(super) fn pexpire<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    parse_expire(request, &ExpiryUnit { is_seconds: false, is_absolute: false })
}

pub(super) fn expireat<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    parse_expire(request, &ExpiryUnit { is_seconds: true, is_absolute: true })
}

pub(super) fn pexpireat<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    parse_expire(request, &ExpiryUnit { is_seconds: false, is_absolute: true })
}

/// Parses `key time [NX|XX|GT|LT]`, the arguments of `EXPIRE` and its variants.
fn parse_expire<'a>(request: &CommandRequest<'a>, unit: &ExpiryUnit) -> ParsedOperation<'a> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for index in 3..request.len() {
        let flags = [("nx", &mut nx), ("xx", &mut xx), ("gt", &mut gt), ("lt", &mut lt)];
        let mut is_known = false;
        for (option, flag) in flags {
            *flag |= request.is(index, option);
            is_known |= request.is(index, option);
        }
        if !is_known {
            return Err(CommandError::Option(request.arguments.at(index).to_vec()));
        }
    }
    if nx && (xx || gt || lt) {
        let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(CommandError::Text(text));
    }
    if gt && lt {
        return Err(CommandError::Text(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    let expires = request.expiry_time(2, unit)?;
    let only = match (nx, xx, gt, lt) {
        (true, ..) => Only::Absent,
        // `GT` never applies to a key without a TTL, so `XX GT` is the same as `GT`.
        (_, _, true, _) => Only::Later,
        (_, true, _, true) => Only::PresentEarlier,
        (_, _, _, true) => Only::Earlier,
        (_, true, ..) => Only::Present,
        _ => Only::Always,
    };
    Ok(Operation::Keys(Keys::Expire { key: request.argument(1), ends: expires, only }))
}

pub(super) fn persist<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Persist(request.argument(1))))
}

pub(super) fn ttl<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::TimeToLive { key: request.argument(1), milliseconds: false }))
}

pub(super) fn pttl<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::TimeToLive { key: request.argument(1), milliseconds: true }))
}

pub(super) fn expiretime<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::ExpireTime { key: request.argument(1), milliseconds: false }))
}

pub(super) fn pexpiretime<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::ExpireTime { key: request.argument(1), milliseconds: true }))
}

pub(super) fn object_encoding<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Encoding(request.argument(2))))
}

pub(super) fn object_refcount<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Inside { key: request.argument(2), wanted: Inside::References }))
}

pub(super) fn object_freq<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Inside { key: request.argument(2), wanted: Inside::Frequency }))
}

pub(super) fn object_idletime<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Inside { key: request.argument(2), wanted: Inside::IdleTime }))
}

pub(super) fn memory_usage<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    // `SAMPLES count` is checked and then ignored, because the size is not sampled.
    for index in (3..request.len()).step_by(2) {
        if !request.is(index, "samples")
            || index + 1 == request.len()
            || request.integer(index + 1)? < 0
        {
            return Err(Refused::Syntax.into());
        }
    }
    Ok(Operation::Keys(Keys::Memory(request.argument(2))))
}

pub(super) fn dbsize<'a>(_: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Size))
}

pub(super) fn randomkey<'a>(_: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::Random))
}

pub(super) fn flush<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    match request.len() {
        1 => Ok(Operation::Keys(Keys::Flush)),
        2 if request.is(1, "sync") || request.is(1, "async") => Ok(Operation::Keys(Keys::Flush)),
        _ => Err(Refused::Syntax.into()),
    }
}

pub(super) fn keys<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Keys(Keys::All { pattern: request.pattern(1)? }))
}

pub(super) fn scan<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (Part { cursor, count, pattern }, kind) = request.scan_options(request.cursor(1)?, 2)?;
    Ok(Operation::Keys(Keys::Scan { cursor, count, pattern, kind }))
}
