//! Parses the commands on keys of any type into operations.

use super::reader::{Asked, Misread, Read, Unit};
use crate::protocol::command::operation::{Inside, Keys, Only, Operation, Part, Refused};

pub(super) fn del<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Delete(it.words(1))))
}

pub(super) fn exists<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Exists(it.words(1))))
}

pub(super) fn type_of<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Type(it.word(1))))
}

pub(super) fn rename<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Rename { from: it.word(1), to: it.word(2), absent: false }))
}

pub(super) fn renamenx<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Rename { from: it.word(1), to: it.word(2), absent: true }))
}

pub(super) fn expire<'a>(it: &Asked<'a>) -> Read<'a> {
    expire_at(it, &Unit { seconds: true, absolute: false })
}

pub(super) fn pexpire<'a>(it: &Asked<'a>) -> Read<'a> {
    expire_at(it, &Unit { seconds: false, absolute: false })
}

pub(super) fn expireat<'a>(it: &Asked<'a>) -> Read<'a> {
    expire_at(it, &Unit { seconds: true, absolute: true })
}

pub(super) fn pexpireat<'a>(it: &Asked<'a>) -> Read<'a> {
    expire_at(it, &Unit { seconds: false, absolute: true })
}

fn expire_at<'a>(it: &Asked<'a>, unit: &Unit) -> Read<'a> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for at in 3..it.len() {
        let known = [("nx", &mut nx), ("xx", &mut xx), ("gt", &mut gt), ("lt", &mut lt)];
        let mut found = false;
        for (word, flag) in known {
            *flag |= it.is(at, word);
            found |= it.is(at, word);
        }
        if !found {
            return Err(Misread::Option(it.arguments.at(at).to_vec()));
        }
    }
    if nx && (xx || gt || lt) {
        let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(Misread::Text(text));
    }
    if gt && lt {
        return Err(Misread::Text("ERR GT and LT options at the same time are not compatible"));
    }
    let ends = it.time(2, unit)?;
    let only = match (nx, xx, gt, lt) {
        (true, ..) => Only::Absent,
        (_, _, true, _) => Only::Later,
        (_, true, _, true) => Only::PresentEarlier,
        (_, _, _, true) => Only::Earlier,
        (_, true, ..) => Only::Present,
        _ => Only::Always,
    };
    Ok(Operation::Keys(Keys::Expire { key: it.word(1), ends, only }))
}

pub(super) fn persist<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Persist(it.word(1))))
}

pub(super) fn ttl<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::TimeToLive { key: it.word(1), milliseconds: false }))
}

pub(super) fn pttl<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::TimeToLive { key: it.word(1), milliseconds: true }))
}

pub(super) fn expiretime<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::ExpireTime { key: it.word(1), milliseconds: false }))
}

pub(super) fn pexpiretime<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::ExpireTime { key: it.word(1), milliseconds: true }))
}

pub(super) fn object_encoding<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Encoding(it.word(2))))
}

pub(super) fn object_refcount<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Inside { key: it.word(2), wanted: Inside::References }))
}

pub(super) fn object_freq<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Inside { key: it.word(2), wanted: Inside::Frequency }))
}

pub(super) fn object_idletime<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Inside { key: it.word(2), wanted: Inside::IdleTime }))
}

pub(super) fn memory_usage<'a>(it: &Asked<'a>) -> Read<'a> {
    for at in (3..it.len()).step_by(2) {
        if !it.is(at, "samples") || at + 1 == it.len() || it.integer(at + 1)? < 0 {
            return Err(Refused::Syntax.into());
        }
    }
    Ok(Operation::Keys(Keys::Memory(it.word(2))))
}

pub(super) fn dbsize<'a>(_: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Size))
}

pub(super) fn randomkey<'a>(_: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::Random))
}

pub(super) fn flush<'a>(it: &Asked<'a>) -> Read<'a> {
    match it.len() {
        1 => Ok(Operation::Keys(Keys::Flush)),
        2 if it.is(1, "sync") || it.is(1, "async") => Ok(Operation::Keys(Keys::Flush)),
        _ => Err(Refused::Syntax.into()),
    }
}

pub(super) fn keys<'a>(it: &Asked<'a>) -> Read<'a> {
    Ok(Operation::Keys(Keys::All { pattern: it.pattern(1)? }))
}

pub(super) fn scan<'a>(it: &Asked<'a>) -> Read<'a> {
    let (Part { cursor, count, pattern }, kind) = it.part_from(it.cursor(1)?, 2)?;
    Ok(Operation::Keys(Keys::Scan { cursor, count, pattern, kind }))
}
