//! Batches the writes of a pipelined log, on links whose round trip is below `WAVES_BELOW`.
//!
//! A pipelined log lets many slots be undecided at once, so that a dead primary is replaced quickly. But the library
//! puts several entries into one slot only when it may start no further slot. So with a deep pipeline each write would
//! get a slot of its own, with its own messages and syncs.
//!
//! The primary therefore starts slots in *waves*. While slots 4 to 6 are undecided, for example, new entries wait. Once
//! those slots are decided, all waiting entries start together, as the next wave. The short messages of a wave to one
//! voter travel as one [`Bundle`].
//!
//! To the library this looks like a network that delays some messages.

use std::time::Duration;

use bytes::Bytes;

use crate::protocol::model::time::Time;
use crate::protocol::transfer::MessageSplitter;
use crate::protocol::wire::framing::BUNDLE_PREFIX;

/// The most messages from backups that wait for the next wave. That is more than the entries that 9 voters may have in
/// flight.
const WAITING_MAX: usize = 256;

/// The longest that a wave makes new entries wait. A write's timeout begins only when it is proposed. So without this
/// limit, its client would get no reply for as long as the log is stalled.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// No more messages are added to a bundle of this size. Beyond it, saving their headers gains little.
const BUNDLE_BYTES_MAX: usize = 8 << 10;

/// The primary's latest wave, and the entries that backups have forwarded during it.
#[derive(Debug, Default)]
pub(super) struct Waves {
    /// When the wave began.
    began_at: Time,
    /// One past the wave's last slot.
    end_slot: u64,
    /// The backups' messages with entries, which the library gets when the wave has ended.
    waiting: Vec<Bytes>,
}

/// Several short payloads of `Core` messages in one, each after its length in 2 bytes.
pub(crate) struct Bundle;

impl Waves {
    /// Whether new entries must wait, because the current wave has undecided slots. Entries that arrive at the instant
    /// at which the wave begins still join it.
    pub(super) fn blocks_new_entries(&self, now: Time, decided_count: u64) -> bool {
        self.began_at < now && now < self.began_at + WAIT_MAX && decided_count < self.end_slot
    }

    /// Records that the primary has asked the voters to record `slot`. If the wave began at this instant, a new slot
    /// joins it. If the wave has ended, the slot begins the next one. In any other case nothing changes, as for a
    /// retransmission.
    pub(super) fn record_slot(&mut self, now: Time, decided_count: u64, slot: u64) {
        if slot >= self.end_slot && !self.blocks_new_entries(now, decided_count) {
            (self.began_at, self.end_slot) = (now, slot + 1);
        }
    }

    /// Keeps a backup's message with entries for the next wave. Gives it back if too many are waiting.
    pub(super) fn queue_for_next_wave(&mut self, message: Bytes) -> Option<Bytes> {
        if self.waiting.len() >= WAITING_MAX {
            return Some(message);
        }
        self.waiting.push(message);
        None
    }

    pub(super) fn take_waiting(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.waiting)
    }
}

impl Bundle {
    /// Bundles `next` with `earlier`, which is a message or a bundle. Returns `None` if the bundle is full, or if a
    /// message is large enough for `protocol::transfer` to split its entries off.
    pub(crate) fn join(earlier: &[u8], next: &[u8]) -> Option<Bytes> {
        let (mut bundle, added) = if earlier.starts_with(BUNDLE_PREFIX) {
            (earlier.to_vec(), &[next][..])
        } else {
            (BUNDLE_PREFIX.to_vec(), &[earlier, next][..])
        };
        for message in added {
            if MessageSplitter::may_have_entry_parts(message.len())
                || bundle.len() >= BUNDLE_BYTES_MAX
            {
                return None;
            }
            bundle.extend(u16::try_from(message.len()).ok()?.to_le_bytes());
            bundle.extend(*message);
        }
        Some(bundle.into())
    }

    /// Iterates over the messages of a bundle, or yields `bytes` itself if it is not a bundle. A truncated message is
    /// dropped.
    pub(crate) fn split(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
        let lone_message = (!bytes.starts_with(BUNDLE_PREFIX)).then(|| std::mem::take(&mut bytes));
        let mut offset = BUNDLE_PREFIX.len();
        lone_message.into_iter().chain(std::iter::from_fn(move || {
            let (length, rest) = bytes.get(offset..)?.split_first_chunk()?;
            let message = rest.get(..usize::from(u16::from_le_bytes(*length)))?;
            offset += length.len() + message.len();
            Some(bytes.slice_ref(message))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A wave of slots 4 to 6 begins at 10 ms. Slot 7 is requested too late to join it, so the wave ends once 7 slots
    /// are decided. If none is decided, it ends after `WAIT_MAX`, however often slot 4 is requested again.
    #[test]
    fn a_wave_ends_when_decided_or_timed_out_despite_retransmissions() {
        let (mut waves, at) = (Waves::default(), |ms| Time::START + Duration::from_millis(ms));
        (4..7).for_each(|slot| waves.record_slot(at(10), 4, slot));
        waves.record_slot(at(11), 4, 7);
        let is_blocked = [(10, 4), (11, 4), (11, 6), (11, 7)]
            .map(|(ms, committed)| waves.blocks_new_entries(at(ms), committed));
        assert_eq!(is_blocked, [false, true, true, false]);
        for now in (10..5_000).step_by(250).map(at) {
            waves.record_slot(now, 4, 4);
            assert_eq!(
                waves.blocks_new_entries(now + Duration::from_millis(1), 4),
                now < at(1_010)
            );
        }
    }

    /// A bundle that is cut short yields only its complete messages. A message of 1,000 bytes is too long to be
    /// bundled.
    #[test]
    fn a_bundle_returns_its_whole_messages_in_order() {
        let messages = [&b"QP one"[..], b"QP", b"QP three"].map(Bytes::from_static);
        let two = Bundle::join(&messages[0], &messages[1]).unwrap();
        let three = Bundle::join(&two, &messages[2]).unwrap();
        assert!(Bundle::split(three.clone()).eq(messages.clone()));
        assert!(Bundle::split(messages[0].clone()).eq([messages[0].clone()]));
        for length in two.len()..three.len() {
            assert!(Bundle::split(three.slice(..length)).eq(messages[..2].iter().cloned()));
        }
        let long = [7; 1_000];
        assert!(Bundle::join(&two, &long).is_none() && Bundle::join(&long, b"QP").is_none());
    }
}
