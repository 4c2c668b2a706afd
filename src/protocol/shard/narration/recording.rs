//! Records a timeline: of a replica for the dashboard, or of a whole node for `compare`.
//!
//! Each entry (a *note*) has the time of the input that caused it. So a note with the time of the last `Received` note
//! before it is an effect of that message.

use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::{Kind, Narration, Position, Slot, pairing_id};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::transfer::{VALUE_BYTES_MIN, is_frame as is_transfer};
use crate::protocol::wire::boundary::Send;
use crate::protocol::wire::codec;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::message::{Envelope, Message};

/// How far back a view reaches.
const HISTORY: Duration = Duration::from_secs(60);

/// How many notes a view keeps: about 2 MB.
pub(crate) const NOTES_MAX: usize = 6_000;

/// How many notes a trace holds: about 3 MB.
pub(crate) const TRACED_NOTES_MAX: usize = 24_000;

/// How many leading bytes of a frame identify it, with its length.
const IDENTIFYING_BYTES: usize = 96;

/// The most notes that a view records per second, so that a viewer cannot slow a busy node.
const RATE_MAX: u32 = 2_000;

/// The notes after a cursor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Timeline {
    /// The member's monotonic clock, which also times the notes.
    pub(crate) now: Duration,
    /// The cursor for the next request.
    pub(crate) cursor: u64,
    /// Whether a limit has recently dropped notes.
    pub(crate) has_gaps: bool,
    pub(crate) notes: Vec<(Duration, Note)>,
}

/// One timeline entry. `identity` is a number derived from the message, which pairs a `Sent` note with the `Received`
/// notes of other members. `narration` is the message in plain words.
///
/// Only a trace has the variants from `Request` on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Note {
    Sent {
        to: Vec<NodeId>,
        identity: u32,
        narration: Narration,
        /// Present only in a trace.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bytes: Option<usize>,
    },
    Received {
        from: NodeId,
        identity: u32,
    },
    /// The replica's position (its version vector, or its progress in the log) has changed. Lists the log slots that
    /// may have changed since the previous position.
    Reached(Position, Vec<Slot>),
    /// A client of `compare` has sent a write to this node.
    Request,
    /// That client has its acknowledgement. `sent_at` is the time of its `Request` note.
    Reply {
        stamp: Stamp,
        sent_at: Duration,
    },
    /// A write has become visible here, at a voter by applying `slot`. Noted only while the shard traces its writes.
    Stored {
        stamp: Stamp,
        slot: Option<u64>,
    },
    /// The journal has finished a sync that took this long.
    Synced(Duration),
    /// A frame of a large value's transfer: an offer, a request, a piece or an acknowledgement.
    SentPiece {
        to: NodeId,
        identity: u32,
        bytes: usize,
    },
    ReceivedPiece {
        from: NodeId,
        identity: u32,
    },
    /// The transport has counted packets to this peer as lost.
    Lost {
        to: NodeId,
        packets: u64,
    },
    /// The process has waited for a processor until now, for this long.
    Stalled(Duration),
}

/// What a recording is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// The latest notes of one replica, with text and positions, for the dashboard.
    View,
    /// The first notes of a node, with sizes and without text, to account for the time of `compare`'s writes.
    Trace,
}

/// A bounded list of notes.
#[derive(Debug)]
pub(crate) struct Recording {
    purpose: Purpose,
    notes: VecDeque<(Time, Note)>,
    /// The cursor after the last note. It rises by one with each note.
    cursor: u64,
    /// The start of the second that `RATE_MAX` is being counted in.
    window_start: Time,
    /// How much of `RATE_MAX` that second has used.
    notes_in_window: u32,
    /// When the rate limit last dropped a note.
    skipped_at: Option<Time>,
    /// The last position that was recorded.
    position: Option<Position>,
}

impl Recording {
    pub(crate) fn view(now: Time, first_cursor: u64) -> Self {
        Self {
            purpose: Purpose::View,
            notes: VecDeque::new(),
            cursor: first_cursor,
            window_start: now,
            notes_in_window: 0,
            skipped_at: None,
            position: None,
        }
    }

    pub(crate) fn trace() -> Self {
        Self { purpose: Purpose::Trace, ..Self::view(Time::START, 0) }
    }

    /// Adds a note, unless a limit is reached.
    pub(crate) fn record(&mut self, now: Time, note: impl FnOnce() -> Note) {
        if self.admits(now) {
            self.push(now, note());
        }
    }

    /// Records a received message. Call it right before the shard handles the message.
    pub(crate) fn record_received(&mut self, now: Time, from: NodeId, message: &Message) {
        self.record(now, || Note::Received { from, identity: pairing_id(message) });
    }

    /// Records the effects of an input, and then the messages that the shard sends. A view takes the shard's position
    /// as the effect, and a trace the writes that have become visible.
    pub(crate) fn record_output(
        &mut self,
        now: Time,
        shard: &Shard,
        events: &[Event],
        sends: &[Send],
    ) {
        let (is_trace, mode) = (self.purpose == Purpose::Trace, shard.mode());
        if is_trace {
            let is_voter = mode == Mode::Strong && shard.strong.log().group().is_some();
            let slot = is_voter.then(|| shard.strong.hard_state().ledger.slot);
            for event in events {
                if let Event::Visible { stamp, .. } = *event {
                    self.record(now, || Note::Stored { stamp, slot });
                }
            }
        } else if self.admits(now) {
            self.record_position(now, shard);
        }
        let narrate = if is_trace { Narration::without_text } else { Narration::of };
        for Send { to, envelope, .. } in sends {
            self.record(now, || Note::Sent {
                to: to.to_vec(),
                identity: pairing_id(&envelope.message),
                narration: narrate(&envelope.message, mode),
                bytes: is_trace.then(|| length_of(envelope)),
            });
        }
    }

    /// Records an encoded frame that belongs to a transfer, or else is a routed message.
    pub(crate) fn record_sent_frame(&mut self, now: Time, to: NodeId, frame: &[u8]) {
        let (identity, bytes) = (identity_of(frame), frame.len());
        self.record(now, || match is_transfer(frame) {
            true => Note::SentPiece { to, identity, bytes },
            false => {
                let narration = Narration::new(Kind::Forward, "");
                Note::Sent { to: vec![to], identity, narration, bytes: Some(bytes) }
            }
        });
    }

    /// The counterpart of `record_sent_frame`.
    pub(crate) fn record_received_frame(&mut self, now: Time, from: NodeId, frame: &[u8]) {
        let identity = identity_of(frame);
        self.record(now, || match is_transfer(frame) {
            true => Note::ReceivedPiece { from, identity },
            false => Note::Received { from, identity },
        });
    }

    /// Returns the latest `notes_max` notes after `cursor`.
    pub(crate) fn read(
        &mut self,
        now: Time,
        shard: &Shard,
        cursor: Option<u64>,
        notes_max: usize,
    ) -> Timeline {
        // How many notes the viewer has not read. `None` for a new viewer, or for a cursor that is ahead of this
        // recording.
        let unread_count = cursor.and_then(|cursor| self.cursor.checked_sub(cursor));
        let misses_notes =
            unread_count.is_none_or(|count| count > self.notes.len().min(notes_max) as u64);
        let cursor_before = self.cursor;
        // The rate limit may have dropped the last change of position, so check for one now. A viewer that misses notes
        // needs the position in full. Forgetting the last one makes `record_position` add it again, with all of the
        // latest log slots.
        self.position.take_if(|_| misses_notes);
        self.record_position(now, shard);
        let unread_count_now =
            unread_count.unwrap_or(u64::MAX).saturating_add(self.cursor - cursor_before);
        let first_index =
            self.notes.len().saturating_sub(unread_count_now.min(notes_max as u64) as usize);
        let notes = self.notes.iter().skip(first_index);
        Timeline {
            now: now.since(Time::START),
            cursor: self.cursor,
            has_gaps: self.skipped_at.is_some_and(|at| now.since(at) < HISTORY),
            notes: notes.map(|(at, note)| (at.since(Time::START), note.clone())).collect(),
        }
    }

    /// Returns all notes of a trace.
    pub(crate) fn finish(self, now: Time) -> Timeline {
        let has_gaps = self.notes.len() >= TRACED_NOTES_MAX;
        let notes = self.notes.into_iter().map(|(at, note)| (at.since(Time::START), note));
        Timeline { now: now.since(Time::START), cursor: 0, has_gaps, notes: notes.collect() }
    }

    /// Counts one note towards the limits, and returns whether it may be recorded.
    fn admits(&mut self, now: Time) -> bool {
        if self.purpose == Purpose::Trace {
            return self.notes.len() < TRACED_NOTES_MAX;
        }
        if now.since(self.window_start) >= Duration::from_secs(1) {
            (self.window_start, self.notes_in_window) = (now, 0);
        }
        let has_room = self.notes_in_window < RATE_MAX;
        if has_room {
            self.notes_in_window += 1;
        } else {
            self.skipped_at = Some(now);
        }
        has_room
    }

    /// Adds a note if the replica's position has changed. At a voter, the note also lists the latest log slots, except
    /// those that were already committed at the previous position.
    fn record_position(&mut self, now: Time, shard: &Shard) {
        let position = Position::of(shard);
        if self.position.as_ref() != Some(&position) {
            let committed_before =
                self.position.as_ref().and_then(|it| it.log).map_or(0, |it| it.committed);
            let slots =
                position.log.map(|_| Slot::latest(shard, committed_before)).unwrap_or_default();
            self.position = Some(position.clone());
            self.push(now, Note::Reached(position, slots));
        }
    }

    fn push(&mut self, now: Time, note: Note) {
        while self.purpose == Purpose::View
            && (self.notes.len() >= NOTES_MAX
                || self.notes.front().is_some_and(|(at, _)| now.since(*at) > HISTORY))
        {
            self.notes.pop_front();
        }
        self.notes.push_back((now, note));
        self.cursor += 1;
    }
}

/// `Message::bytes` is an upper estimate, which is good only for a large message.
fn length_of(envelope: &Envelope) -> usize {
    let estimate = envelope.message.bytes();
    if estimate < 2 * VALUE_BYTES_MIN { codec::encode(envelope).len() } else { estimate }
}

fn identity_of(frame: &[u8]) -> u32 {
    let head = frame.get(..IDENTIFYING_BYTES).unwrap_or(frame);
    XxHash3_64::oneshot_with_seed(frame.len() as u64, head) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::config::Config;
    use crate::protocol::model::id::Origin;
    use crate::protocol::wire::message::RoundId;

    fn at(seconds: u64) -> Time {
        Time::START + Duration::from_secs(seconds)
    }

    fn shard() -> Shard {
        Shard::new(Config::new(NodeId(1), Origin(1), 0))
    }

    /// Floods the recording with twice `RATE_MAX` messages a second.
    #[test]
    fn the_notes_stay_within_the_rate_and_size_limits() {
        let (mut recording, shard) = (Recording::view(at(0), 7), shard());
        let flood = |recording: &mut Recording, seconds| {
            let message = Message::Credit { round: RoundId(1) };
            (0..2 * RATE_MAX)
                .for_each(|_| recording.record_received(at(seconds), NodeId(2), &message));
        };
        let first = recording.read(at(0), &shard, None, usize::MAX);
        assert!(matches!(first.notes[..], [(_, Note::Reached(..))]) && !first.has_gaps);
        flood(&mut recording, 1);
        let second = recording.read(at(1), &shard, Some(first.cursor), usize::MAX);
        assert!(second.notes.len() == RATE_MAX as usize && second.has_gaps);
        (2..10).for_each(|seconds| flood(&mut recording, seconds));
        assert_eq!(recording.read(at(10), &shard, None, usize::MAX).notes.len(), NOTES_MAX);
        let few = recording.read(at(10), &shard, Some(second.cursor), 5);
        assert!(matches!(few.notes[..], [_, _, _, _, (_, Note::Reached(..))]));
    }
}
