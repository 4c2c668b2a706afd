//! Messages, log slots and version vectors in plain words, for the timeline that `recording` keeps.
//!
//! Keys and values appear only in fields named `commands`. The dashboard can thus remove those fields for a viewer who
//! may not read the data, and show the rest.
//!
//! Slots are numbered from 1 here: a voter that has applied 5 slots has applied "slot 5".

mod commands;
mod messages;
pub(crate) mod recording;

use serde::{Deserialize, Serialize};

use super::Shard;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::Origin;
use messages::pairing_id;
pub(crate) use messages::{Kind, Narration};

/// How many writers of a version vector are shown, and how many of each one's latest ranges.
const WRITERS_MAX: usize = 16;
const RANGES_MAX: usize = 8;

/// How many of a voter's latest consensus records are read for slots. A slot takes about two records.
const RECORDS_MAX: usize = 128;

/// A replica's replication progress.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Position {
    mode: Mode,
    /// Present only at a voter in strong mode.
    log: Option<LogPosition>,
    /// The version vector's entries for the members' current origins and for the log. It is empty in strong mode.
    vector: Vec<OriginRanges>,
}

/// The last slot that a voter has recorded, knows to be committed, and has applied.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    recorded: u64,
    committed: u64,
    applied: u64,
    is_primary: bool,
}

/// Which writes of one origin a replica holds.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct OriginRanges {
    origin: String,
    /// The name of the member that writes under the origin.
    writer: String,
    /// The first and last sequence number of each range.
    ranges: Vec<(u64, u64)>,
}

/// What a voter has recorded for a slot.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Slot {
    number: u64,
    summary: String,
    pub(crate) commands: Vec<String>,
}

impl Position {
    fn of(shard: &Shard) -> Self {
        let (mode, hard_state) = (shard.mode(), shard.strong.hard_state());
        if mode == Mode::Strong {
            let log = shard.strong.log().group().map(|group| LogPosition {
                recorded: group.recorded_end(),
                committed: group.decided_slot_count(),
                applied: hard_state.ledger.slot,
                is_primary: group.primary() == Some(group.voter()),
            });
            return Position { mode, log, vector: Vec::new() };
        }
        let log_writer = hard_state.ledger.opened.as_ref().map(|opened| (opened.origin, "the log"));
        let writers = shard
            .members()
            .map(|(_, member)| (member.origin, member.name.as_str()))
            .chain(log_writer);
        let origin_ranges = |(origin, writer): (Origin, &str)| {
            let ranges = shard.vector().origin(origin)?.ranges();
            let ranges = ranges[ranges.len().saturating_sub(RANGES_MAX)..].to_vec();
            Some(OriginRanges { origin: origin.to_string(), writer: writer.to_owned(), ranges })
        };
        Position {
            mode,
            log: None,
            vector: writers.filter_map(origin_ranges).take(WRITERS_MAX).collect(),
        }
    }
}

impl Slot {
    /// The latest slots that a voter has recorded after slot `after`.
    fn latest(shard: &Shard, after: u64) -> Vec<Self> {
        let slots = shard.strong.log().group().map(|group| group.latest_slots(RECORDS_MAX));
        // The log's own indexes start at 0, so index `after` is the slot that is shown as `after + 1`.
        let slots = slots.unwrap_or_default().split_off(&after).into_iter();
        let slot = |(index, entries): (u64, Vec<&[u8]>)| {
            let (summary, commands) = commands::of_entries(&entries);
            Slot { number: index + 1, summary, commands }
        };
        slots.map(slot).collect()
    }
}
