//! Parses the consensus library's messages, records and state, for facts that it has no public call for. Nothing here
//! changes the library's output.
//!
//! The pinned version fixes these formats, and the tests of `group` check them against real output. Numbers are
//! little-endian. Malformed input is left for the library to reject.
//!
//! A *proposal* is a candidate value for a slot: a priority, the proposer's key and a *batch*, which is a list of
//! entries. Consensus on a slot proceeds in numbered *steps*.

use bytes::Bytes;

use super::Voter;
use crate::protocol::wire::framing::CONSENSUS_PREFIX;

/// The sizes of the library's fields.
const SLOT_BYTES: usize = 8;
const STEP_BYTES: usize = 4;
const COUNT_BYTES: usize = 4;
const TAG_BYTES: usize = 1;
const VOTER_BYTES: usize = 4;
const PRIORITY_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 4;
const CLUSTER_ID_BYTES: usize = 16;
const CONFIG_EPOCH_BYTES: usize = 8;

/// The size of the key that identifies a proposal or an entry: a voter and two 64-bit numbers.
const KEY_BYTES: usize = 20;

/// The highest byte that counts as a kind. The library uses 1 to 9. This crate's cost reports have the same prefix, but
/// continue with a MessagePack array, whose first byte is higher.
const KIND_MAX: u8 = 0x7f;

/// The kinds of messages.
const KIND_REQUEST: u8 = 1;
const KIND_REPLY: u8 = 2;
const KIND_DECISION: u8 = 3;
const KIND_CATCH_UP: u8 = 4;
const KIND_DECISIONS: u8 = 5;
const KIND_FORWARD: u8 = 6;

/// The tags before a proposal in a reply. With any other tag, the proposal comes without its batch.
const PROPOSAL_ABSENT: u8 = 0;
const PROPOSAL_WHOLE: u8 = 1;

/// The kinds of entries: one that the application has proposed, and a change of the voters.
const APPLICATION_ENTRY: u8 = 0;
const RECONFIGURATION_ENTRY: u8 = 2;

/// The prefix of a decision record: magic, format version and kind.
const DECISION_PREFIX: &[u8] = b"QR\x01\x04";

/// The prefix of a record of proposals for an undecided slot.
const PROPOSALS_PREFIX: &[u8] = b"QR\x01\x06";

/// The prefix of the abridged decision record that release 0.1.0 wrote. It does not repeat the decided proposal, but
/// refers to the one in the slot's earlier record of proposals.
const ABRIDGED_PREFIX: &[u8] = b"QR\x01\xff";

/// The offset of the first proposal in a record of proposals: after the slot, the step and a tag.
const PROPOSAL_OFFSET: usize = PROPOSALS_PREFIX.len() + SLOT_BYTES + STEP_BYTES + TAG_BYTES;

/// A proposal's priority and its proposer's key, which precede its batch.
const PROPOSAL_HEAD_BYTES: usize = PRIORITY_BYTES + KEY_BYTES;

/// How many records may lie between an abridged decision and its proposal, because the records of slots interleave.
/// This limit is part of the format.
const LOOK_BACK_RECORDS: usize = 8;

/// The size of a message's header: magic, format and kind (4 bytes), cluster, configuration epoch, sender, receiver and
/// the sender's count of decided slots. The message's slot follows, if it has one.
const HEAD_BYTES: usize = 4 + CLUSTER_ID_BYTES + CONFIG_EPOCH_BYTES + 2 * VOTER_BYTES + SLOT_BYTES;

/// The step that every slot begins with.
const FIRST_STEP: &[u8] = &4u32.to_le_bytes();

/// The highest priority, which only the primary's proposals have. A proposal begins with its priority.
const PRIMARY_PRIORITY: &[u8] = &u64::MAX.to_le_bytes();

/// The kind of a consensus message, with its slot if it has one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// The fast path: the primary asks voters to record a slot, and any majority of replies decides it.
    Request(u64),
    /// The slow path: a request in a later step, or without the primary's priority.
    SlowRequest(u64),
    /// Answers a request for a slot.
    Reply(u64),
    /// Announces a slot's decided value.
    Decision(u64),
    /// A backup hands entries to the primary.
    Forward,
    /// A voter asks for the decided slots that it lacks.
    CatchUp,
    /// The reply to `CatchUp`.
    Decisions,
    /// Any other message, or malformed bytes.
    Other,
}

impl Purpose {
    pub(crate) fn of(message: &[u8]) -> Self {
        Head::of(message).map_or(Self::Other, |head| head.purpose)
    }
}

/// The header of a consensus message.
pub(crate) struct Head {
    /// The sender that the library will see.
    pub(crate) from: Voter,
    pub(crate) purpose: Purpose,
}

impl Head {
    /// Parses the header. Returns `None` if it is malformed, or if the message is not the library's.
    pub(crate) fn of(message: &[u8]) -> Option<Self> {
        let (kind, rest) = message
            .strip_prefix(CONSENSUS_PREFIX)?
            .split_first()
            .filter(|(kind, _)| **kind <= KIND_MAX)?;
        let from = rest.get(CLUSTER_ID_BYTES + CONFIG_EPOCH_BYTES..)?.first_chunk()?;
        let slot = message.get(HEAD_BYTES..)?.first_chunk().copied().map(u64::from_le_bytes);
        let purpose = match (*kind, slot) {
            (KIND_REQUEST, Some(slot)) if is_fast_path(message) => Purpose::Request(slot),
            (KIND_REQUEST, Some(slot)) => Purpose::SlowRequest(slot),
            (KIND_REPLY, Some(slot)) => Purpose::Reply(slot),
            (KIND_DECISION, Some(slot)) => Purpose::Decision(slot),
            (KIND_CATCH_UP, _) => Purpose::CatchUp,
            (KIND_DECISIONS, _) => Purpose::Decisions,
            (KIND_FORWARD, _) => Purpose::Forward,
            _ => Purpose::Other,
        };
        Some(Self { from: Voter(u32::from_le_bytes(*from)), purpose })
    }
}

/// Whether a request is for the first step, with the primary's priority.
fn is_fast_path(request: &[u8]) -> bool {
    let proposal =
        request.get(HEAD_BYTES + SLOT_BYTES..).and_then(|rest| rest.strip_prefix(FIRST_STEP));
    proposal.is_some_and(|proposal| proposal.starts_with(PRIMARY_PRIORITY))
}

/// Whether all records are decisions. Losing one is safe: a majority has stored the proposal, so the voter learns the
/// decision again. A sole voter decides the same value again.
pub(super) fn are_decisions(records: &[Bytes]) -> bool {
    records.iter().all(|record| record.starts_with(DECISION_PREFIX))
}

/// One past the highest slot in these records.
pub(super) fn recorded_end_of(records: &[Bytes]) -> u64 {
    let slot = |record: &Bytes| {
        slot_of(record, DECISION_PREFIX).or_else(|| slot_of(record, PROPOSALS_PREFIX))
    };
    records.iter().filter_map(slot).max().map_or(0, |slot| slot.saturating_add(1))
}

/// The slot that a record is about, if the record begins with `prefix`.
fn slot_of(record: &[u8], prefix: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*record.strip_prefix(prefix)?.first_chunk()?))
}

/// Concatenates the parts into a record, and appends its checksum.
fn with_checksum(parts: &[&[u8]]) -> Bytes {
    let checksum = parts.iter().fold(0, |crc, part| crc32c::crc32c_append(crc, part));
    [parts, &[&checksum.to_le_bytes()]].concat().concat().into()
}

/// Expands an abridged decision record into a full one, taking the proposal from `earlier_records`. Any other record is
/// returned unchanged. So is one whose proposal is missing, and the library then rejects it.
pub(super) fn unabridge(record: &Bytes, earlier_records: &[Bytes]) -> Bytes {
    let full_decision = |slot: u64| {
        Some(with_checksum(&[
            DECISION_PREFIX,
            &slot.to_le_bytes(),
            find_recorded_proposal(slot, earlier_records)?,
        ]))
    };
    slot_of(record, ABRIDGED_PREFIX).and_then(full_decision).unwrap_or_else(|| record.clone())
}

/// The proposal for `slot` in the last few records. If the slot's record has several proposals, the result is not a
/// valid one.
fn find_recorded_proposal(slot: u64, records: &[Bytes]) -> Option<&[u8]> {
    let mut last = records.iter().rev().take(LOOK_BACK_RECORDS);
    let record = last.find(|record| slot_of(record, PROPOSALS_PREFIX) == Some(slot))?;
    // The proposal ends before the tags of two other proposals and the checksum.
    record.get(PROPOSAL_OFFSET..record.len() - 2 * TAG_BYTES - CHECKSUM_BYTES)
}

/// The configurations in the library's encoded state: each voter set with its first slot, and with the primary first.
pub(super) fn parse_configurations(library_state: &[u8]) -> Option<Vec<(u64, Vec<Voter>)>> {
    let mut rest = library_state;
    let mut take = |count: usize| -> Option<&[u8]> {
        let (taken, after) = rest.split_at_checked(count)?;
        rest = after;
        Some(taken)
    };
    let to_u32 = |bytes: &[u8]| Some(u32::from_le_bytes(bytes.try_into().ok()?));
    // Skip the version, the next slot and the initial order of the leaders.
    take(1 + SLOT_BYTES)?;
    let leader_count = to_u32(take(COUNT_BYTES)?)?;
    take(VOTER_BYTES * leader_count as usize)?;
    // Skip the configuration epoch, its first slot and the keys in the library's `settled` list.
    take(CONFIG_EPOCH_BYTES + SLOT_BYTES)?;
    let settled_count = to_u32(take(COUNT_BYTES)?)?;
    take(KEY_BYTES * settled_count as usize)?;
    // Skip `streak` and `quiet_until`, which the library uses to demote a leader.
    take(COUNT_BYTES + SLOT_BYTES)?;
    let mut configurations = Vec::new();
    for _ in 0..to_u32(take(COUNT_BYTES)?)? {
        let first_slot = u64::from_le_bytes(take(SLOT_BYTES)?.try_into().ok()?);
        let voter_count = to_u32(take(COUNT_BYTES)?)?;
        let voter_bytes = take(VOTER_BYTES * voter_count as usize)?;
        let voters = voter_bytes.chunks_exact(VOTER_BYTES).filter_map(to_u32).map(Voter);
        configurations.push((first_slot, voters.collect()));
    }
    Some(configurations)
}

/// The slot that a record is about, and the entries that were proposed or decided for it.
pub(super) fn entries_of(record: &[u8]) -> Option<(u64, Vec<&[u8]>)> {
    let decided =
        slot_of(record, DECISION_PREFIX).map(|slot| (slot, DECISION_PREFIX.len() + SLOT_BYTES));
    let (slot, proposal_offset) =
        decided.or_else(|| Some((slot_of(record, PROPOSALS_PREFIX)?, PROPOSAL_OFFSET)))?;
    let batch = read_batch(&mut record.get(proposal_offset + PROPOSAL_HEAD_BYTES..)?)?;
    Some((slot, entries_in(batch).collect()))
}

/// Passes the batches in a message to `on_batch`, in order. Returns `None` if the message is malformed.
pub(crate) fn batches_in<'a>(message: &'a [u8], mut on_batch: impl FnMut(&'a [u8])) -> Option<()> {
    let rest = &mut message.get(HEAD_BYTES..)?;
    let (bytes_to_skip, proposal_count) = match Purpose::of(message) {
        Purpose::Forward => return read_batch(rest).map(&mut on_batch),
        Purpose::Request(_) | Purpose::SlowRequest(_) => (SLOT_BYTES + STEP_BYTES, 1),
        Purpose::Decision(_) => (SLOT_BYTES, 1),
        Purpose::Decisions => (SLOT_BYTES + COUNT_BYTES, read_count(&mut rest.get(SLOT_BYTES..)?)?),
        Purpose::Reply(_) => {
            // A reply has the slot, the request's step, the sender's step, and two optional proposals.
            rest.split_off(..SLOT_BYTES + 2 * STEP_BYTES)?;
            return (0..2).try_for_each(|_| {
                let tag = *rest.split_off_first()?;
                rest.split_off(..if tag == PROPOSAL_ABSENT { 0 } else { PROPOSAL_HEAD_BYTES })?;
                if tag == PROPOSAL_WHOLE { read_batch(rest).map(&mut on_batch) } else { Some(()) }
            });
        }
        Purpose::CatchUp | Purpose::Other => (0, 0),
    };
    rest.split_off(..bytes_to_skip)?;
    (0..proposal_count).try_for_each(|_| {
        rest.split_off(..PROPOSAL_HEAD_BYTES)?;
        read_batch(rest).map(&mut on_batch)
    })
}

/// Whether any batch in a message has a reconfiguration.
pub(crate) fn has_reconfiguration(message: &[u8]) -> bool {
    let mut is_found = false;
    _ = batches_in(message, |batch| {
        is_found |= entries_of_kind(batch, RECONFIGURATION_ENTRY).next().is_some();
    });
    is_found
}

/// Iterates over the application's entries in a batch, skipping the library's internal ones.
pub(crate) fn entries_in(batch: &[u8]) -> impl Iterator<Item = &[u8]> {
    entries_of_kind(batch, APPLICATION_ENTRY)
}

fn entries_of_kind(batch: &[u8], kind: u8) -> impl Iterator<Item = &[u8]> {
    let mut rest = batch.get(COUNT_BYTES..).unwrap_or_default();
    let all = std::iter::from_fn(move || {
        // An entry has its key, a tag with its kind, its length and its payload.
        let has_kind = rest.split_off(..KEY_BYTES + TAG_BYTES)?.ends_with(&[kind]);
        let length = read_count(&mut rest)?;
        Some(has_kind.then_some(rest.split_off(..length)?))
    });
    all.flatten()
}

/// Takes a tag, a length and a batch of that length from `rest`, and returns the batch.
fn read_batch<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    rest.split_off_first()?;
    let length = read_count(rest)?;
    rest.split_off(..length)
}

/// Takes a 32-bit count or length from `rest`.
fn read_count(rest: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(*rest.split_off(..COUNT_BYTES)?.first_chunk()?) as usize)
}
