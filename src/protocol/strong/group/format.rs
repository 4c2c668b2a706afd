//! Reads what the consensus library has no public call for, from its messages, records and state. Nothing here
//! changes what the library writes or sends.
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

/// The same of a record that 0.1.0 wrote in place of a decision: the slot is decided as it was recorded.
const AS_RECORDED: &[u8] = b"QR\x01\xff";

/// Where the first proposal begins in what is [`RECORDED`]: behind the slot, the step and a tag.
const PROPOSAL_AT: usize = RECORDED.len() + 8 + 4 + 1;

/// How far before an abridged record the other may be: those of the neighbouring slots come in between. Part of the format.
const LOOK_BACK_RECORDS: usize = 8;

/// What stands before the slot in a message: sign, format and kind; cluster and epoch; sender, receiver, and how far the
/// sender is.
const HEAD_BYTES: usize = 4 + 24 + 16;

/// The step that every slot begins with.
const FIRST_STEP: &[u8] = &4u32.to_le_bytes();

/// What a proposal of the primary begins with.
const PRIMARY_PRIORITY: &[u8] = &u64::MAX.to_le_bytes();

/// What a message of the log is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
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
    /// A voter asks for the decided slots that it lacks.
    CatchUp,
    /// Answers that with several of them.
    Decisions,
    /// Anything else, and what is no message.
    Other,
}

impl Purpose {
    pub(crate) fn of(message: &[u8]) -> Self {
        Head::of(message).map_or(Self::Other, |head| head.purpose)
    }
}

/// What a message of the log begins with.
pub(crate) struct Head {
    /// Whom the library takes it to come from.
    pub(crate) from: Voter,
    purpose: Purpose,
}

impl Head {
    /// The library does not tell; it is read from the message, whose format the pinned version fixes. None if it is
    /// no message.
    pub(crate) fn of(message: &[u8]) -> Option<Self> {
        let (kind, rest) = message.strip_prefix(b"QP\x01")?.split_first()?;
        // Behind cluster and epoch.
        let from = rest.get(16 + 8..)?.first_chunk()?;
        let slot = message.get(HEAD_BYTES..)?.first_chunk().copied().map(u64::from_le_bytes);
        let purpose = match (kind, slot) {
            (1, Some(slot)) if is_fast(message) => Purpose::Request(slot),
            (1, Some(slot)) => Purpose::SlowRequest(slot),
            (2, Some(slot)) => Purpose::Reply(slot),
            (3, Some(slot)) => Purpose::Decision(slot),
            (4, _) => Purpose::CatchUp,
            (5, _) => Purpose::Decisions,
            (6, _) => Purpose::Forward,
            _ => Purpose::Other,
        };
        Some(Self { from: Voter(u32::from_le_bytes(*from)), purpose })
    }
}

/// Whether a request is for the first step, with the primary's priority.
fn is_fast(request: &[u8]) -> bool {
    let proposal = request.get(HEAD_BYTES + 8..).and_then(|rest| rest.strip_prefix(FIRST_STEP));
    proposal.is_some_and(|proposal| proposal.starts_with(PRIMARY_PRIORITY))
}

/// Whether records tell nothing but what is decided. A majority has made that durable before, so that a
/// voter which loses them learns it again; one that votes alone decides the same again.
pub(super) fn are_decisions(records: &[Bytes]) -> bool {
    records.iter().all(|record| record.starts_with(DECIDED))
}

/// The first slot after all that these records tell of.
pub(super) fn mark_of(records: &[Bytes]) -> u64 {
    let slot = |record: &Bytes| slot_of(record, DECIDED).or_else(|| slot_of(record, RECORDED));
    records.iter().filter_map(slot).max().map_or(0, |slot| slot.saturating_add(1))
}

/// The slot that a record is about, if it is of this kind.
fn slot_of(record: &[u8], kind: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*record.strip_prefix(kind)?.first_chunk()?))
}

/// A record of these parts, with its checksum.
fn sealed(parts: &[&[u8]]) -> Bytes {
    let checksum = parts.iter().fold(0, |sum, part| crc32c::crc32c_append(sum, part));
    [parts, &[&checksum.to_le_bytes()]].concat().concat().into()
}

/// Restores the decision behind an [`AS_RECORDED`] record. What cannot be made whole is left for the library to refuse.
pub(super) fn unabridge(record: &Bytes, before: &[Bytes]) -> Bytes {
    let whole =
        |slot: u64| Some(sealed(&[DECIDED, &slot.to_le_bytes(), proposal_recorded(slot, before)?]));
    slot_of(record, AS_RECORDED).and_then(whole).unwrap_or_else(|| record.clone())
}

/// The proposal that the last few records have for a slot, if there was only one; else bytes that are no proposal.
fn proposal_recorded(slot: u64, records: &[Bytes]) -> Option<&[u8]> {
    let mut last = records.iter().rev().take(LOOK_BACK_RECORDS);
    let record = last.find(|record| slot_of(record, RECORDED) == Some(slot))?;
    // Before the tags of two other proposals, and the checksum.
    record.get(PROPOSAL_AT..record.len() - 2 - 4)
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

/// The slot that a record is about, and the entries that were proposed or decided for it.
pub(super) fn entries_of(record: &[u8]) -> Option<(u64, Vec<&[u8]>)> {
    let decided = slot_of(record, DECIDED).map(|slot| (slot, DECIDED.len() + 8));
    let (slot, at) = decided.or_else(|| Some((slot_of(record, RECORDED)?, PROPOSAL_AT)))?;
    // Skips the priority, the proposer's key, a tag and the length.
    let (count, mut rest) = record.get(at + 8 + 20 + 1 + 4..)?.split_first_chunk()?;
    let mut entries = Vec::new();
    for _ in 0..u32::from_le_bytes(*count) {
        let (kind, after) = rest.get(20..)?.split_first()?;
        let (length, after) = after.split_first_chunk()?;
        let entry;
        (entry, rest) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        // The other kinds are the library's own.
        entries.extend((*kind == 0).then_some(entry));
    }
    Some((slot, entries))
}
