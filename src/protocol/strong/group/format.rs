//! The bytes of the log's library: what its messages, records and state say, where it does not tell.
//!
//! Its pinned version fixes these formats, and the tests of `group` hold them against what it really writes. Numbers are
//! little-endian. What does not have the expected form is nothing to us, and is left for the library to judge.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Voter;

/// What begins a record of the library: its sign, the format, and the kind. It does not tell what is in its
/// records; that is read from them, as with `orders`.
const DECIDED: &[u8] = b"QR\x01\x04";

/// The same of what a voter has taken note of for a slot that is not decided.
const RECORDED: &[u8] = b"QR\x01\x06";

/// The same of a reservation.
pub(super) const RESERVED: &[u8] = b"QR\x01\x03";

/// The same of a record of our own: the slot is decided as it was recorded; see [`abridge`].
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

/// A voter's record that the first thing it has heard of a slot was the primary's proposal. A majority of them decide the
/// slot, whoever counts them: the fast path of QuePaxa, algorithm 4.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Vote {
    pub(in super::super) slot: u64,
    /// The library's name for the proposal: the primary, its life, and a number in that.
    proposal: (Voter, u64, u64),
}

impl Vote {
    /// The vote that a record is.
    pub(super) fn recorded(record: &[u8]) -> Option<Self> {
        let (slot, rest) = record.strip_prefix(RECORDED)?.split_first_chunk()?;
        // One byte says that there is a first proposal.
        Self::of(*slot, rest.strip_prefix(FIRST_STEP)?.strip_prefix(&[1])?)
    }

    /// The vote that a request asks for.
    pub(super) fn requested(request: &[u8]) -> Option<Self> {
        let (slot, rest) = request.get(HEAD_BYTES..)?.split_first_chunk()?;
        Self::of(*slot, rest.strip_prefix(FIRST_STEP)?)
    }

    fn of(slot: [u8; 8], proposal: &[u8]) -> Option<Self> {
        let (primary, rest) = proposal.strip_prefix(PRIMARY_PRIORITY)?.split_first_chunk()?;
        let (life, rest) = rest.split_first_chunk()?;
        let [slot, life, number] = [slot, *life, *rest.first_chunk()?].map(u64::from_le_bytes);
        Some(Self { slot, proposal: (Voter(u32::from_le_bytes(*primary)), life, number) })
    }

    pub(super) fn primary(self) -> Voter {
        self.proposal.0
    }
}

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
        let (kind, rest) = message.strip_prefix(b"QP\x01")?.split_first()?;
        // Behind cluster and epoch.
        let from = rest.get(16 + 8..)?.first_chunk()?;
        let slot = message.get(HEAD_BYTES..)?.first_chunk().copied().map(u64::from_le_bytes);
        let purpose = match (kind, slot) {
            (1, Some(slot)) if Vote::requested(message).is_some() => Purpose::Request(slot),
            (1, Some(slot)) => Purpose::SlowRequest(slot),
            (2, Some(slot)) => Purpose::Reply(slot),
            (3, Some(slot)) => Purpose::Decision(slot),
            (6, _) => Purpose::Forward,
            _ => Purpose::Other,
        };
        Some(Self { from: Voter(u32::from_le_bytes(*from)), purpose })
    }
}

/// The message that tells that the proposal in a [`Purpose::Request`] is decided: the same of another kind, without the step.
pub(super) fn decision_of(request: &[u8]) -> Bytes {
    let (head, step) = request.split_at(HEAD_BYTES + 8);
    [b"QP\x01\x03", &head[4..], &step[FIRST_STEP.len()..]].concat().into()
}

/// Makes a reservation reach one slot further, and answers that slot; leaves other records as they are.
///
/// A primary must not use its priority twice for a slot, so it reserves slots durably before it asks for them, and
/// after a start does without the priority in all that were reserved. The library renews a reservation only when it has
/// run out: every fifth slot would wait for the primary's sync before the backups begin theirs. With one slot more on
/// the disk, that slot is asked for while the next reservation is synced. To reserve more than is used is always safe.
pub(super) fn reserve_ahead(record: &mut Bytes) -> Option<u64> {
    let last = slot_of(record, RESERVED)?.checked_add(1)?;
    *record = sealed(&[RESERVED, &last.to_le_bytes()]);
    Some(last)
}

/// Whether records tell nothing but what is decided. A majority has made that durable before, so that a
/// voter which loses them learns it again; one that votes alone decides the same again.
pub(super) fn are_decisions(records: &[Bytes]) -> bool {
    records.iter().all(|record| record.starts_with(DECIDED))
}

/// Whether the slot of a recorded [`Vote`] has only entries that pass a test, and nothing of the library's own.
pub(super) fn has_only(vote: &[u8], test: fn(&[u8]) -> bool) -> bool {
    let all = || {
        // Behind the proposal's priority, name, tag and length.
        let (count, mut rest) = vote.get(PROPOSAL_AT + 8 + 20 + 1 + 4..)?.split_first_chunk()?;
        (0..u32::from_le_bytes(*count)).try_for_each(|_| {
            // Behind the entry's name, and the kind that ours have.
            let (length, entry) = rest.get(20..)?.strip_prefix(&[0])?.split_first_chunk()?;
            let (entry, after) = entry.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            rest = after;
            test(entry).then_some(())
        })
    };
    all().is_some()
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

/// A record as it is kept behind these others. Nearly every decision is for what the voter has just recorded, and says
/// only that: the entries would be a third of the journal.
pub(super) fn abridge(record: Bytes, before: &[Bytes]) -> Bytes {
    if let Some(slot) = slot_of(&record, DECIDED)
        && let Some(proposal) = proposal_recorded(slot, before)
        && record.get(DECIDED.len() + 8..record.len() - 4) == Some(proposal)
    {
        return [AS_RECORDED, &slot.to_le_bytes()].concat().into();
    }
    // The library's buffer is twice as long.
    Vec::from(record).into_boxed_slice().into()
}

/// Undoes [`abridge`]. What cannot be made whole is left for the library to refuse.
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
