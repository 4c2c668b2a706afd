//! Keeps a `Recording` for a limited time: a replica's view while a dashboard polls it, or the node's trace.
//!
//! At other times each hook costs one atomic load, and no memory is held.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::lock::Mutex;
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::shard::narration::recording::{Recording, Timeline};

/// How long recording continues after a viewer's last request: enough to change tabs.
const VIEWING_TIME: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(crate) struct Recorder {
    is_on: AtomicBool,
    /// The recording, and when it ends.
    current: Mutex<Option<(Recording, Time)>>,
}

impl Recorder {
    /// Begins a new trace, which is dropped at `ends_at`.
    pub(super) fn start_trace(&self, ends_at: Time) {
        let mut current = self.current.lock();
        *current = Some((Recording::trace(), ends_at));
        self.is_on.store(true, Ordering::Relaxed);
    }

    /// Ends the trace, and returns its notes.
    pub(super) fn finish(&self, now: Time) -> Option<Timeline> {
        self.current.lock().take().map(|(recording, _)| recording.finish(now))
    }

    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Starts or prolongs a view, and returns the latest notes after `cursor`.
    pub(crate) fn read(
        &self,
        now: Time,
        shard: &Shard,
        cursor: Option<u64>,
        notes_max: usize,
    ) -> Timeline {
        let mut current = self.current.lock();
        // The first cursor is random, so that a cursor of an earlier recording does not fit this one.
        let (recording, ends_at) =
            current.get_or_insert_with(|| (Recording::view(now, fastrand::u64(..1 << 50)), now));
        *ends_at = now + VIEWING_TIME;
        self.is_on.store(true, Ordering::Relaxed);
        recording.read(now, shard, cursor, notes_max)
    }

    /// Calls `write` if there is a recording. Ends the recording instead if its time is up.
    #[inline]
    pub(crate) fn record(&self, now: Time, write: impl FnOnce(&mut Recording)) {
        if !self.is_on() {
            return;
        }
        let mut current = self.current.lock();
        current.take_if(|(_, ends_at)| *ends_at <= now);
        match &mut *current {
            Some((recording, _)) => write(recording),
            None => self.is_on.store(false, Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::config::Config;
    use crate::protocol::model::id::{NodeId, Origin};

    fn is_recording(recorder: &Recorder, seconds: u64) -> bool {
        let mut is_called = false;
        recorder.record(Time::START + Duration::from_secs(seconds), |_| is_called = true);
        is_called
    }

    #[test]
    fn a_recording_is_freed_when_its_time_is_up() {
        let (recorder, shard) =
            (Recorder::default(), Shard::new(Config::new(NodeId(1), Origin(1), 0)));
        assert!(!is_recording(&recorder, 0));
        for seconds in [0, 5] {
            recorder.read(Time::START + Duration::from_secs(seconds), &shard, None, 1);
        }
        assert!(is_recording(&recorder, 19) && !is_recording(&recorder, 20));
        assert!(recorder.current.lock().is_none());
    }
}
