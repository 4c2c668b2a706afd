//! A read that follows a drawn write: just after the writer's reply, at the peer that gets the write last.
//!
//! Reads among the timed writes would change their times and costs. So some more writes are made after them, each with its
//! read. Such a write replaces one of the timed ones in the picture only if it took about as long.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::pairing::{Conversation, Message};
use super::write::Arrow;
use super::{Evidence, Explanation};
use crate::lab::results::statistics::{percentile, rounded};
use crate::protocol::model::stamp::Stamp;
use crate::protocol::shard::narration::Kind;

/// The most of these writes. They take about `PAIRS_TIME` together, unless the network is slow.
const PAIRS_MAX: usize = 30;
const PAIRS_TIME: Duration = Duration::from_millis(600);

/// A write and its read. Peers are numbers, as in the run's `History`.
#[derive(Clone, Copy)]
pub(in crate::lab) struct PlannedPair {
    pub(in crate::lab) at: Duration,
    pub(in crate::lab) writer: usize,
    pub(in crate::lab) reader: usize,
    /// A key that the load has written, so that it has an old value.
    pub(in crate::lab) key: usize,
    /// When the read is due after the write's request, if the writer cannot signal its reply.
    pub(in crate::lab) read_after: Duration,
}

/// The read of a pair, with times on the axis of the peers' notes.
pub(in crate::lab) struct FollowingRead {
    /// The write's stamp.
    pub(in crate::lab) stamp: Stamp,
    pub(in crate::lab) reader: usize,
    pub(in crate::lab) began: Duration,
    pub(in crate::lab) ended: Duration,
    pub(in crate::lab) is_stale: bool,
}

/// A read as the report stores it, with times in ms from the write's request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct RecordedRead {
    /// An index into the write's peers.
    pub(in crate::lab) peer: usize,
    pub(in crate::lab) sent_ms: f64,
    pub(in crate::lab) reply_ms: f64,
    /// Whether it returned the old value.
    pub(in crate::lab) is_stale: bool,
    pub(in crate::lab) messages: Vec<Arrow>,
}

impl Explanation {
    /// Plans pairs at the peers of which a write is drawn.
    pub(in crate::lab) fn plan_pairs(&self, evidence: &Evidence<'_>) -> Vec<PlannedPair> {
        let (history, run) = (evidence.history, evidence.run);
        let Some(account) = self.account.as_ref().filter(|_| !run.relies_on_rounds()) else {
            return Vec::new();
        };
        let acked = || history.writes.iter().filter(|it| it.ack.is_some());
        let writers = Vec::from_iter(self.writes.iter().filter_map(|write| {
            let times = account.grid_ms.get(write.writer)?.iter().enumerate();
            let times = times.filter(|(peer, _)| *peer != write.writer);
            let times = times.filter_map(|(peer, ms)| Some((peer, (*ms)?)));
            let (last, last_ms) = times.max_by(|one, other| one.1.total_cmp(&other.1))?;
            let writer = evidence.peers[write.writer].number;
            let waits = acked()
                .filter(|it| it.planned.node == writer)
                .filter_map(|it| Some(it.ack?.0.saturating_sub(it.issued_at?).as_secs_f64()));
            let wait = percentile(waits, 50)?;
            Some((writer, evidence.peers[last].number, wait, (last_ms / 1e3 - wait).max(wait)))
        }));
        // A read would wait for the query of an earlier one, so a pair should end before the next begins.
        let longest = writers.iter().map(|(.., wait, window)| wait + window).fold(0.0, f64::max);
        let pause = (1.0 / run.rate).clamp(0.01, PAIRS_TIME.as_secs_f64() / 4.0);
        let pause = pause.max(longest.min(PAIRS_TIME.as_secs_f64()));
        let count = ((PAIRS_TIME.as_secs_f64() / pause) as usize).min(PAIRS_MAX).max(writers.len());
        let keys = BTreeSet::from_iter(acked().map(|it| it.planned.key));
        let pairs = keys.into_iter().zip(writers.iter().cycle()).zip(0..count);
        let pair = |((key, &(writer, reader, wait, window)), index): ((_, &_), usize)| {
            // The reply's time varies, so the reads try several delays.
            let share = [0.1, 0.3, 0.0, 0.5][index / writers.len() % 4];
            let read_after = Duration::from_secs_f64(wait + share * window);
            let at = Duration::from_secs_f64(pause * index as f64);
            PlannedPair { at, writer, reader, key, read_after }
        };
        pairs.map(pair).collect()
    }
}

impl RecordedRead {
    /// `start` is the time of the write's request.
    pub(super) fn of(
        read: &FollowingRead,
        conversation: &Conversation<'_>,
        start: f64,
    ) -> Option<Self> {
        let peer = conversation.peers.iter().position(|it| it.number == read.reader)?;
        let [began, ended] = [read.began, read.ended].map(|at| conversation.common_time(peer, at));
        let sent = |kind| {
            let mut sent = Vec::from_iter(conversation.messages.values().copied().filter(|it| {
                (it.sent.0, it.kind) == (peer, kind)
                    && (began..=ended).contains(&conversation.time(it.sent))
                    && conversation.trigger_of(it.sent).is_none()
            }));
            sent.sort_by_key(|it| (it.received.0, it.sent));
            sent.dedup_by_key(|it| it.received.0);
            sent
        };
        // A voter asks the others, and any other member forwards the read to a voter.
        let mut messages = sent(Kind::Read);
        if messages.is_empty() {
            messages = sent(Kind::Forward);
        }
        let mut next = 0;
        while let Some(cause) = messages.get(next).map(|it| it.received) {
            let is_effect = |it: &&Message| {
                matches!(it.kind, Kind::Read | Kind::Forward)
                    && it.sent.0 == cause.0
                    && conversation.trigger_of(it.sent) == Some(cause)
            };
            messages.extend(conversation.messages.values().filter(is_effect));
            next += 1;
        }
        messages.retain(|it| conversation.time(it.received) <= ended);
        Some(Self {
            peer,
            sent_ms: rounded(began - start),
            reply_ms: rounded(ended - start),
            is_stale: read.is_stale,
            messages: messages.iter().map(|it| Arrow::of(it, conversation, start)).collect(),
        })
    }
}
