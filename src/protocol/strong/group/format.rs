//! The bytes of the log's library: what its messages, records and state say, where it does not tell.
//!
//! Its pinned version fixes these formats, and the tests of `group` hold them against what it really writes. Numbers are
//! little-endian. What does not have the expected form is nothing to us, and is left for the library to judge.

use bytes::Bytes;

use super::Voter;

/// What begins a record of the library: its sign, the format, and the kind. It does not tell what is in its
/// records; that is read from them, as with `orders`.
const DECIDED: &[u8] = b"QR\x01\x04";

/// The same of what a voter has taken note of for a slot that is not decided.
const RECORDED: &[u8] = b"QR\x01\x06";

/// The same of a reservation.
pub(super) const RESERVED: &[u8] = b"QR\x01\x03";

/// What a message of the log is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in super::super) enum Purpose {
    /// The primary asks for a slot to be recorded, in the step in which the replies of any majority decide it.
    Request(u64),
    /// Any voter asks for that in another step, or without the primary's priority.
    SlowRequest(u64),
    /// Answers a request for a slot.
    Reply(u64),
    /// Tells what a slot holds.
    Decision(u64),
    /// A backup hands entries to the primary.
    Forward,
    /// Anything else, and what is no message.
    Other,
}

impl Purpose {
    pub(in super::super) fn of(message: &[u8]) -> Self {
        Head::of(message).map_or(Self::Other, |head| head.purpose)
    }
}

/// What a message of the log begins with.
pub(in super::super) struct Head {
    /// Whom the library takes it to come from.
    pub(in super::super) from: Voter,
    purpose: Purpose,
}

impl Head {
    /// The library does not tell; it is read from the message, whose format the pinned version fixes. None if it is
    /// no message.
    pub(in super::super) fn of(message: &[u8]) -> Option<Self> {
        /// The first step, and the priority that only the primary has.
        const FAST_PATH: &[u8] = b"\x04\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff";
        let (kind, rest) = message.strip_prefix(b"QP\x01")?.split_first()?;
        // Behind cluster and epoch, and before the receiver and how far the sender is.
        let (from, rest) = rest.get(16 + 8..)?.split_first_chunk()?;
        let body = rest.get(4 + 8..)?.split_first_chunk();
        let purpose = match (kind, body.map(|(slot, rest)| (u64::from_le_bytes(*slot), rest))) {
            (1, Some((slot, rest))) if rest.starts_with(FAST_PATH) => Purpose::Request(slot),
            (1, Some((slot, _))) => Purpose::SlowRequest(slot),
            (2, Some((slot, _))) => Purpose::Reply(slot),
            (3, Some((slot, _))) => Purpose::Decision(slot),
            (6, _) => Purpose::Forward,
            _ => Purpose::Other,
        };
        Some(Self { from: Voter(u32::from_le_bytes(*from)), purpose })
    }
}

/// Makes a reservation reach one slot further, and answers that slot; leaves other records as they are.
///
/// A primary must not use its priority twice for a slot, so it reserves slots durably before it asks for them, and
/// after a start does without the priority in all that were reserved. The library renews a reservation only when it has
/// run out: every fifth slot would wait for the primary's sync before the backups begin theirs. With one slot more on
/// the disk, that slot is asked for while the next reservation is synced. To reserve more than is used is always safe.
pub(super) fn reserve_ahead(record: &mut Bytes) -> Option<u64> {
    let last = u64::from_le_bytes(*record.strip_prefix(RESERVED)?.first_chunk()?).checked_add(1)?;
    let mut ahead = [RESERVED, &last.to_le_bytes()].concat();
    ahead.extend(crc32c::crc32c(&ahead).to_le_bytes());
    *record = ahead.into();
    Some(last)
}

/// Whether records tell nothing but what is decided. A majority has made that durable before, so that a
/// voter which loses them learns it again; one that votes alone decides the same again.
pub(super) fn are_decisions(records: &[Bytes]) -> bool {
    records.iter().all(|record| record.starts_with(DECIDED))
}

/// The first slot after all that these records tell of.
pub(super) fn mark_of(records: &[Bytes]) -> u64 {
    let slot = |record: &Bytes| {
        let slot = record.strip_prefix(DECIDED).or_else(|| record.strip_prefix(RECORDED))?;
        Some(u64::from_le_bytes(*slot.first_chunk()?))
    };
    records.iter().filter_map(slot).max().map_or(0, |slot| slot.saturating_add(1))
}

/// The orders of voters in an encoded state, each with the first slot that it holds for.
pub(super) fn orders(core: &[u8]) -> Option<Vec<(u64, Vec<Voter>)>> {
    let mut rest = core;
    let mut skip = |count: usize| -> Option<&[u8]> {
        let (taken, after) = rest.split_at_checked(count)?;
        rest = after;
        Some(taken)
    };
    let number = |bytes: &[u8]| Some(u32::from_le_bytes(bytes.try_into().ok()?));
    skip(1 + 8)?;
    let leaders = number(skip(4)?)?;
    skip(4 * leaders as usize)?;
    skip(8 + 8)?;
    let settled = number(skip(4)?)?;
    skip(20 * settled as usize)?;
    skip(4 + 8)?;
    let mut orders = Vec::new();
    for _ in 0..number(skip(4)?)? {
        let from = u64::from_le_bytes(skip(8)?.try_into().ok()?);
        let members = number(skip(4)?)?;
        let order = skip(4 * members as usize)?;
        let voters = order.chunks_exact(4).filter_map(number).map(Voter);
        orders.push((from, voters.collect()));
    }
    Some(orders)
}
