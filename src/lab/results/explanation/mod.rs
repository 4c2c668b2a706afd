//! Why a run took its time: a picture of a typical write, the steps that it waited for, and the peer, link or disk
//! that slowed the writes, if one did.
//!
//! The evidence is gathered after the timed writes, so that observing changes no figure. The nodes record a few more
//! writes, and then ping each other. `pairing` turns their notes into messages, `write` selects those of each write,
//! and `cause` weighs them together with the pings and the timed writes.

mod cause;
mod pairing;
mod write;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(in crate::lab) use self::cause::{Cause, CauseKind};
use self::pairing::Conversation;
pub(in crate::lab) use self::pairing::PeerNotes;
pub(in crate::lab) use self::write::{Arrow, RecordedWrite, Steps};
use super::network::Path;
use super::record::History;

/// The explanation of one run, as the JSON report stores it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::lab) struct Explanation {
    /// The median recorded write of each peer that made some. Empty for large values, and with shards.
    pub(in crate::lab) writes: Vec<RecordedWrite>,
    /// What the first of those writes that began at a backup waited for.
    pub(in crate::lab) steps: Option<Steps>,
    pub(in crate::lab) cause: Option<Cause>,
    /// The name of the primary at the start of the timed writes, if the recorded ones had another.
    pub(in crate::lab) former_primary: Option<String>,
}

/// What was observed for an explanation. Peers have the numbers that they have in the run.
pub(in crate::lab) struct Evidence<'a> {
    pub(in crate::lab) names: &'a [String],
    /// The timed writes.
    pub(in crate::lab) history: &'a History,
    /// Whether only rounds carried the writes. Their time then says nothing about any peer.
    pub(in crate::lab) relies_on_rounds: bool,
    /// The primary at the start of the timed writes. `None` in eventual mode, and with shards.
    pub(in crate::lab) first_primary: Option<usize>,
    /// The notes of each live peer, or of none.
    pub(in crate::lab) notes: Vec<PeerNotes>,
    /// Bounds the error of a time difference between two peers' notes.
    pub(in crate::lab) clock_error: Duration,
    /// The pings between each pair of peers.
    pub(in crate::lab) paths: Vec<([usize; 2], Path)>,
}

impl Explanation {
    pub(in crate::lab) fn of(evidence: &Evidence<'_>) -> Self {
        let conversation = Conversation::new(&evidence.notes, evidence.clock_error);
        let mut recorded = RecordedWrite::all_in(&conversation, evidence.names);
        let cause = Cause::find(evidence, &recorded);
        recorded.sort_by(|one, other| one.to_all_ms().total_cmp(&other.to_all_ms()));
        let mut by_writer = super::record::groups_of(recorded, |a, b| a.writer == b.writer);
        by_writer.sort_by_key(|writes| writes[0].writer);
        let median = |mut writes: Vec<RecordedWrite>| writes.swap_remove((writes.len() - 1) / 2);
        let writes = Vec::from_iter(by_writer.into_iter().map(median));
        let steps = writes.iter().find(|it| it.is_from_backup()).map(RecordedWrite::steps);
        let explanation = Self { writes, steps, cause, former_primary: None };
        let first_primary = evidence.first_primary.map(|number| evidence.names[number].clone());
        let has_moved = |first: &String| explanation.primary().is_some_and(|last| last != first);
        Self { former_primary: first_primary.filter(has_moved), ..explanation }
    }

    /// Returns the name of the primary that ordered the recorded writes.
    pub(in crate::lab) fn primary(&self) -> Option<&str> {
        let write = self.writes.first()?;
        Some(&write.peers.get(write.primary?)?.name)
    }
}
