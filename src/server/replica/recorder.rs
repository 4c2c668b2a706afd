//! Records a replica's timeline while a dashboard polls it. Each entry (a *note*) is a message sent or received, or a
//! new *position* of the replica, which is its replication progress.
//!
//! Without a viewer each hook costs one atomic load, and no memory is held.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::lock::Mutex;
use crate::protocol::boundary::Send;
use crate::protocol::id::NodeId;
use crate::protocol::message::Message;
use crate::protocol::shard::Shard;
use crate::protocol::shard::narration::{Narration, Position, Slot, pairing_id};
use crate::protocol::time::Time;
use crate::server::rpc::timeline::{Note, Timeline};

/// How long recording continues after a viewer's last request: enough to change tabs.
const RECORDING_TIME: Duration = Duration::from_secs(15);

/// How far back the notes reach, and how many are kept: about 2 MB.
const HISTORY: Duration = Duration::from_secs(60);
const NOTES_MAX: usize = 6_000;

/// The most notes recorded per second, so that a viewer cannot slow a busy node.
const RATE_MAX: u32 = 2_000;

#[derive(Default)]
pub(super) struct Recorder {
    is_on: AtomicBool,
    /// `None` while nobody is viewing.
    recording: Mutex<Option<Recording>>,
}

/// The notes recorded for the current viewers.
struct Recording {
    ends_at: Time,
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

impl Recorder {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Starts or prolongs the recording, and returns the latest notes after `cursor`.
    pub(super) fn read(
        &self,
        now: Time,
        shard: &Shard,
        cursor: Option<u64>,
        notes_max: usize,
    ) -> Timeline {
        let mut recording = self.recording.lock();
        let recording = recording.get_or_insert_with(|| Recording::new(now));
        self.is_on.store(true, Ordering::Relaxed);
        recording.ends_at = now + RECORDING_TIME;
        // How many notes the viewer has not read. `None` for a new viewer, or for a cursor that is ahead of this
        // recording.
        let unread_count = cursor.and_then(|cursor| recording.cursor.checked_sub(cursor));
        let misses_notes =
            unread_count.is_none_or(|count| count > recording.notes.len().min(notes_max) as u64);
        let cursor_before = recording.cursor;
        // The rate limit may have dropped the last change of position, so check for one now. A viewer that misses notes
        // needs the position in full. Forgetting the last one makes `record_position` add it again, with all of the
        // latest log slots.
        recording.position.take_if(|_| misses_notes);
        recording.record_position(now, shard);
        let unread_count_now =
            unread_count.unwrap_or(u64::MAX).saturating_add(recording.cursor - cursor_before);
        let first_index =
            recording.notes.len().saturating_sub(unread_count_now.min(notes_max as u64) as usize);
        let notes = recording.notes.iter().skip(first_index);
        Timeline {
            now: now.since(Time::START),
            cursor: recording.cursor,
            has_gaps: recording.skipped_at.is_some_and(|at| now.since(at) < HISTORY),
            notes: notes.map(|(at, note)| (at.since(Time::START), note.clone())).collect(),
        }
    }

    /// Records a received message. Call it under the shard's lock, right before the message is handled, because viewers
    /// treat the next notes as its effect. The message's `identity` pairs this note with the sender's.
    pub(super) fn record_received(&self, now: Time, from: NodeId, message: &Message) {
        self.record(now, |recording| {
            recording.push(now, Note::Received { from, identity: pairing_id(message) })
        });
    }

    /// Records the shard's position after an input, and the messages that it sends.
    pub(super) fn record_output(&self, now: Time, shard: &Shard, sends: &[Send]) {
        self.record(now, |recording| recording.record_position(now, shard));
        for Send { to, envelope, .. } in sends {
            self.record(now, |recording| {
                let (identity, narration) =
                    (pairing_id(&envelope.message), Narration::of(&envelope.message, shard.mode()));
                recording.push(now, Note::Sent { to: to.to_vec(), identity, narration });
            });
        }
    }

    /// Calls `write` unless the rate limit is reached. Ends the recording instead if no viewer has asked for
    /// `RECORDING_TIME`.
    fn record(&self, now: Time, write: impl FnOnce(&mut Recording)) {
        let mut recording = self.recording.lock();
        recording.take_if(|recording| recording.ends_at <= now);
        let Some(recording) = &mut *recording else {
            return self.is_on.store(false, Ordering::Relaxed);
        };
        if now.since(recording.window_start) >= Duration::from_secs(1) {
            (recording.window_start, recording.notes_in_window) = (now, 0);
        }
        if recording.notes_in_window < RATE_MAX {
            recording.notes_in_window += 1;
            write(recording);
        } else {
            recording.skipped_at = Some(now);
        }
    }
}

impl Recording {
    fn new(now: Time) -> Self {
        // The first cursor is random, so that a cursor of an earlier recording does not fit this one.
        let (cursor, notes) = (fastrand::u64(..1 << 50), VecDeque::new());
        Self {
            ends_at: now,
            notes,
            cursor,
            window_start: now,
            notes_in_window: 0,
            skipped_at: None,
            position: None,
        }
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
        while self.notes.len() >= NOTES_MAX
            || self.notes.front().is_some_and(|(at, _)| now.since(*at) > HISTORY)
        {
            self.notes.pop_front();
        }
        self.notes.push_back((now, note));
        self.cursor += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::config::Config;
    use crate::protocol::id::Origin;
    use crate::protocol::message::RoundId;

    /// Floods the recorder with twice `RATE_MAX` messages a second. The notes stay within the rate and size limits, and
    /// are freed after `RECORDING_TIME` without a viewer.
    #[test]
    fn recording_is_bounded_and_ends_with_its_viewer() {
        let (recorder, shard) =
            (Recorder::default(), Shard::new(Config::new(NodeId(1), Origin(1), 0)));
        let at = |seconds| Time::START + Duration::from_secs(seconds);
        let flood = |seconds| {
            let message = Message::Credit { round: RoundId(1) };
            (0..2 * RATE_MAX)
                .for_each(|_| recorder.record_received(at(seconds), NodeId(2), &message));
        };
        assert!(!recorder.is_on());
        let first = recorder.read(at(0), &shard, None, usize::MAX);
        assert!(matches!(first.notes[..], [(_, Note::Reached(..))]) && !first.has_gaps);
        flood(1);
        let second = recorder.read(at(1), &shard, Some(first.cursor), usize::MAX);
        assert!(second.notes.len() == RATE_MAX as usize && second.has_gaps);
        (2..10).for_each(flood);
        assert_eq!(recorder.read(at(10), &shard, None, usize::MAX).notes.len(), NOTES_MAX);
        let few = recorder.read(at(10), &shard, Some(second.cursor), 5);
        assert!(matches!(few.notes[..], [_, _, _, _, (_, Note::Reached(..))]));
        flood(10 + RECORDING_TIME.as_secs());
        assert!(!recorder.is_on() && recorder.recording.lock().is_none());
    }
}
