//! Why a run took its time: an account of its writes' time, and a picture of a typical write.
//!
//! The nodes take notes during the timed writes, and ping each other before, while their links are idle.
//! 1. `pairing` turns the notes into messages.
//! 2. `flight` splits the time of each message, with the help of `ports`.
//! 3. `path` follows a write to each peer, and lists the `Segment`s of its time.
//! 4. `account` adds those up by part.
//! 5. `suspect` finds the peers that differ from the others, and `cause` measures their share of each part.
//!
//! `write` selects the messages of one write, for the picture, and `read` adds a read to it.

mod account;
mod cause;
mod flight;
mod pairing;
mod path;
mod ports;
mod read;
mod suspect;
mod write;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(in crate::lab) use self::account::{Account, LISTED_SHARE_MIN, Part};
pub(in crate::lab) use self::cause::{Cause, CauseKind, is_notable};
use self::flight::Flights;
use self::pairing::Conversation;
pub(in crate::lab) use self::pairing::PeerNotes;
use self::path::Followed;
pub(in crate::lab) use self::read::{FollowingRead, PlannedPair, RecordedRead};
pub(in crate::lab) use self::write::{Arrow, RecordedWrite};
use super::record::History;
use super::run::Run;

/// The explanation of one run, as the JSON report stores it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::lab) struct Explanation {
    /// Writes of a few peers that took about the median time. Empty for large values, and with shards.
    pub(in crate::lab) writes: Vec<RecordedWrite>,
    /// A summary of `account`.
    steps: Option<Steps>,
    /// The first of the account's causes that has one of the kinds of report JSON 8.
    cause: Option<Cause>,
    /// The name of the primary at the start of the timed writes, if those in `writes` had another.
    pub(in crate::lab) former_primary: Option<String>,
    pub(in crate::lab) account: Option<Account>,
}

/// How a typical write's time to all peers divides.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
struct Steps {
    total_ms: f64,
    /// How many messages followed each other.
    hops: usize,
    network_ms: f64,
    disk_ms: f64,
}

/// What was observed for an explanation. Peers are indexes into `peers`, except in `history`, which has their numbers.
pub(in crate::lab) struct Evidence<'a> {
    pub(in crate::lab) run: &'a Run,
    pub(in crate::lab) is_sharded: bool,
    /// The timed writes.
    pub(in crate::lab) history: &'a History,
    /// The name of the primary at the start of the timed writes. `None` in eventual mode, and with shards.
    pub(in crate::lab) first_primary: Option<String>,
    /// The live peers, with their notes on the time axis of `history`.
    pub(in crate::lab) peers: Vec<PeerNotes>,
    /// Bounds the error of a time difference between two peers' notes.
    pub(in crate::lab) clock_error: Duration,
    pub(in crate::lab) pings: RoundTrips,
}

/// The round trips of the pings between two peers, by the peers' numbers.
pub(in crate::lab) type RoundTrips = BTreeMap<[usize; 2], Vec<Duration>>;

impl Explanation {
    pub(in crate::lab) fn of(evidence: &Evidence<'_>) -> Option<Self> {
        let conversation = Conversation::new(&evidence.peers, evidence.clock_error);
        let flights = Flights::new(&conversation, evidence);
        let followed = Followed::sample(&flights, evidence);
        let account = Account::of(evidence, &flights, &followed)?;
        let sum = |parts: &[Part]| parts.iter().map(|part| account.ms_of(*part)).sum();
        let mut explanation = Self {
            writes: RecordedWrite::typical(&conversation, evidence, None),
            steps: Some(Steps {
                total_ms: account.total_ms(),
                hops: account.hops,
                network_ms: sum(&[Part::Distance, Part::Port, Part::Resend, Part::Unclear]),
                disk_ms: sum(&[Part::Disk]),
            }),
            cause: account.causes.iter().find(|it| it.kind != CauseKind::Processor).cloned(),
            former_primary: None,
            account: Some(account),
        };
        let has_moved = |first: &String| explanation.primary().is_some_and(|last| last != first);
        explanation.former_primary = evidence.first_primary.clone().filter(has_moved);
        Some(explanation)
    }

    /// Replaces drawn writes by those of the pairs that were made after the load. `evidence` has the notes of that time.
    pub(in crate::lab) fn add_reads(&mut self, evidence: &Evidence<'_>, reads: &[FollowingRead]) {
        let conversation = Conversation::new(&evidence.peers, evidence.clock_error);
        for write in RecordedWrite::typical(&conversation, evidence, Some(reads)) {
            let roles = |it: &RecordedWrite| (it.writer, it.primary, it.peers.len());
            if let Some(drawn) = self.writes.iter_mut().find(|it| roles(it) == roles(&write)) {
                *drawn = write;
            }
        }
    }

    /// Returns what slowed the writes. A report from before accounts has at most one cause.
    pub(in crate::lab) fn causes(&self) -> &[Cause] {
        self.account.as_ref().map_or(self.cause.as_slice(), |it| &it.causes)
    }

    /// Returns the name of the primary that ordered the typical writes.
    pub(in crate::lab) fn primary(&self) -> Option<&str> {
        let write = self.writes.first()?;
        Some(&write.peers.get(write.primary?)?.name)
    }
}
