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

/// The prefix of a decision record: magic, format version and kind.
const DECIDED: &[u8] = b"QR\x01\x04";

/// The prefix of a record of proposals for an undecided slot.
const RECORDED: &[u8] = b"QR\x01\x06";

/// The prefix of the abridged decision that 0.1.0 wrote. It means that the recorded proposal was decided.
const AS_RECORDED: &[u8] = b"QR\x01\xff";

/// The offset of the first proposal in a [`RECORDED`] record: after the slot, the step and a tag.
const PROPOSAL_OFFSET: usize = RECORDED.len() + 8 + 4 + 1;

/// A proposal's priority and its proposer's key, which precede its batch.
const PROPOSAL_HEAD_BYTES: usize = 8 + 20;

/// How many records may lie between an abridged decision and its proposal, because the records of slots interleave.
/// This limit is part of the format.
const LOOK_BACK_RECORDS: usize = 8;

/// The offset of the slot in a message: after magic, format, kind, cluster, epoch, sender, receiver and progress.
const HEAD_BYTES: usize = 4 + 24 + 16;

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
    purpose: Purpose,
}

impl Head {
    /// Parses the header. Returns `None` if it is malformed.
    pub(crate) fn of(message: &[u8]) -> Option<Self> {
        let (kind, rest) = message.strip_prefix(b"QP\x01")?.split_first()?;
        // Skips the cluster and the epoch.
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

/// Whether all records are decisions. Losing one is safe: a majority has stored the proposal, so the voter learns the
/// decision again. A sole voter decides the same value again.
pub(super) fn are_decisions(records: &[Bytes]) -> bool {
    records.iter().all(|record| record.starts_with(DECIDED))
}

/// One past the highest slot in these records.
pub(super) fn recorded_end_of(records: &[Bytes]) -> u64 {
    let slot = |record: &Bytes| slot_of(record, DECIDED).or_else(|| slot_of(record, RECORDED));
    records.iter().filter_map(slot).max().map_or(0, |slot| slot.saturating_add(1))
}

/// The slot that a record is about, if it is of this kind.
fn slot_of(record: &[u8], kind: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*record.strip_prefix(kind)?.first_chunk()?))
}

/// Concatenates the parts into a record, and appends its checksum.
fn with_checksum(parts: &[&[u8]]) -> Bytes {
    let checksum = parts.iter().fold(0, |sum, part| crc32c::crc32c_append(sum, part));
    [parts, &[&checksum.to_le_bytes()]].concat().concat().into()
}

/// Expands an [`AS_RECORDED`] record into a full decision, using the records `before` it. Any other record is returned
/// unchanged. So is one whose proposal is missing, and the library then rejects it.
pub(super) fn unabridge(record: &Bytes, before: &[Bytes]) -> Bytes {
    let full_decision = |slot: u64| {
        Some(with_checksum(&[DECIDED, &slot.to_le_bytes(), proposal_recorded(slot, before)?]))
    };
    slot_of(record, AS_RECORDED).and_then(full_decision).unwrap_or_else(|| record.clone())
}

/// The proposal for `slot` in the last few records. If the slot had several, the result is not a valid proposal.
fn proposal_recorded(slot: u64, records: &[Bytes]) -> Option<&[u8]> {
    let mut last = records.iter().rev().take(LOOK_BACK_RECORDS);
    let record = last.find(|record| slot_of(record, RECORDED) == Some(slot))?;
    // The proposal ends before the tags of two other proposals and the checksum.
    record.get(PROPOSAL_OFFSET..record.len() - 2 - 4)
}

/// The configurations in an encoded state, each with its first slot.
pub(super) fn parse_configurations(core: &[u8]) -> Option<Vec<(u64, Vec<Voter>)>> {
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
    let mut configurations = Vec::new();
    for _ in 0..number(skip(4)?)? {
        let from = u64::from_le_bytes(skip(8)?.try_into().ok()?);
        let members = number(skip(4)?)?;
        let voter_bytes = skip(4 * members as usize)?;
        let voters = voter_bytes.chunks_exact(4).filter_map(number).map(Voter);
        configurations.push((from, voters.collect()));
    }
    Some(configurations)
}

/// The slot that a record is about, and the entries that were proposed or decided for it.
pub(super) fn entries_of(record: &[u8]) -> Option<(u64, Vec<&[u8]>)> {
    let decided = slot_of(record, DECIDED).map(|slot| (slot, DECIDED.len() + 8));
    let (slot, at) = decided.or_else(|| Some((slot_of(record, RECORDED)?, PROPOSAL_OFFSET)))?;
    Some((slot, entries_in(batch(&mut record.get(at + PROPOSAL_HEAD_BYTES..)?)?).collect()))
}

/// Passes the batches in a message to `found`, in order. Returns `None` if the message is malformed.
pub(crate) fn batches_in<'a>(message: &'a [u8], mut found: impl FnMut(&'a [u8])) -> Option<()> {
    let rest = &mut message.get(HEAD_BYTES..)?;
    let (before, proposals) = match Purpose::of(message) {
        Purpose::Forward => return batch(rest).map(&mut found),
        Purpose::Request(_) | Purpose::SlowRequest(_) => (8 + 4, 1),
        Purpose::Decision(_) => (8, 1),
        Purpose::Decisions => (8 + 4, length(&mut rest.get(8..)?)?),
        Purpose::Reply(_) => {
            rest.split_off(..8 + 4 + 4)?;
            // Two proposals, each absent (0), whole (1), or without its batch (2).
            return (0..2).try_for_each(|_| {
                let tag = *rest.split_off_first()?;
                rest.split_off(..if tag == 0 { 0 } else { PROPOSAL_HEAD_BYTES })?;
                if tag == 1 { batch(rest).map(&mut found) } else { Some(()) }
            });
        }
        Purpose::CatchUp | Purpose::Other => (0, 0),
    };
    rest.split_off(..before)?;
    (0..proposals).try_for_each(|_| {
        rest.split_off(..PROPOSAL_HEAD_BYTES)?;
        batch(rest).map(&mut found)
    })
}

/// Iterates over the application's entries in a batch, skipping the library's internal ones.
pub(crate) fn entries_in(batch: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = batch.get(4..).unwrap_or_default();
    let all = std::iter::from_fn(move || {
        // The proposer's key, then the kind.
        let is_ours = rest.split_off(..20 + 1)?.ends_with(&[0]);
        let bytes = length(&mut rest)?;
        Some(is_ours.then_some(rest.split_off(..bytes)?))
    });
    all.flatten()
}

/// Reads a batch after its tag and length.
fn batch<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    rest.split_off_first()?;
    let bytes = length(rest)?;
    rest.split_off(..bytes)
}

fn length(rest: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(*rest.split_off(..4)?.first_chunk()?) as usize)
}
