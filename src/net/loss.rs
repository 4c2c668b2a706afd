//! Distinguishes lost packets from reordered ones.
//!
//! QUIC declares a packet lost once later ones are acknowledged (RFC 9002, section 6.1), and quinn does not correct its
//! count if the packet arrives after all. Such a packet is therefore only a *suspect*. While a link has suspects, it
//! sends the peer its count of sent packets at each *reading* (a periodic sample of the link's counters), and the peer
//! answers how many of them are missing. The growth of that number is the number of suspects that were really lost. A
//! link without suspects sends nothing.
//!
//! For example, if there are 10 suspects and the missing packets rise from 50 to 53, then 3 were lost and 7 were late.
//!
//! Limitation: the peer counts duplicates too, so each duplicate hides one lost packet.

use crate::protocol::wire::framing::PACKET_COUNT_PREFIX;
use bytes::Bytes;

/// The largest difference between suspects and missing packets that is carried over to the next answer.
///
/// If a query overtakes some packets, the peer reports them as missing, and its next answer is lower by as many.
/// Carrying the difference lets the two errors cancel. But duplicates lower the peer's count for good. Carried without
/// a limit, that surplus would hide later losses.
const CARRY_PACKETS_MAX: i64 = 32;

/// A datagram with a query or an answer about the packets of one direction. If it is lost, the next reading asks again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PacketCount {
    /// The query: how many packets the sender has sent on this link.
    Sent(i64),
    /// The answer: that count minus the packets received.
    Missing(i64),
}

/// The suspects of one link.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    /// How many suspects await an answer.
    count: i64,
    /// How many of the missing packets earlier answers have already accounted for.
    accounted: i64,
    /// The peer's count of missing packets, if it has answered since the last reading.
    missing: Option<i64>,
}

impl PacketCount {
    pub(super) fn encode(self) -> Bytes {
        let (kind, packets) = match self {
            Self::Sent(packets) => (0, packets),
            Self::Missing(packets) => (1, packets),
        };
        [&PACKET_COUNT_PREFIX[..], &[kind], &packets.to_be_bytes()].concat().into()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, packets) = bytes.strip_prefix(&PACKET_COUNT_PREFIX)?.split_first()?;
        let packets = i64::from_be_bytes(packets.try_into().ok()?);
        match kind {
            0 => Some(Self::Sent(packets)),
            1 => Some(Self::Missing(packets)),
            _ => None,
        }
    }
}

impl Suspects {
    pub(super) fn add(&mut self, packets: u64) {
        self.count = self.count.saturating_add_unsigned(packets);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn on_answer(&mut self, missing: i64) {
        self.missing = Some(missing);
    }

    /// If the peer has answered, removes the suspects and returns the fraction of them that was lost.
    pub(super) fn resolve(&mut self) -> Option<f32> {
        let missing = self.missing.take().filter(|_| !self.is_empty())?;
        let suspects = std::mem::take(&mut self.count);
        let unaccounted = missing.saturating_sub(self.accounted);
        let lost = unaccounted.clamp(0, suspects);
        // What the suspects cannot explain, in either direction, stays unaccounted for until the next answer.
        let carry = (unaccounted - lost).clamp(-CARRY_PACKETS_MAX, CARRY_PACKETS_MAX);
        self.accounted = missing.saturating_sub(carry);
        Some(lost as f32 / suspects as f32)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::model::estimate::{Estimate, Reading};
    use crate::protocol::model::time::Time;

    /// A sender and the estimate that its readings feed.
    #[derive(Default)]
    struct Sender {
        suspects: Suspects,
        estimate: Estimate,
        now: Time,
        /// How many packets the peer lacks in total.
        missing: i64,
    }

    impl Sender {
        /// Takes a reading in which QUIC has declared the `lost` and the `late` packets lost, and returns the estimated
        /// loss. The peer's answer is off by `error`; with `None` the answer is lost.
        fn take_reading(&mut self, sent: u64, lost: u64, late: u64, error: Option<i64>) -> f32 {
            let reading = Reading {
                sent_packets: sent,
                suspect_packets: lost + late,
                confirmed_lost_share: self.suspects.resolve(),
                received_bytes: 99,
                ..Reading::default()
            };
            self.suspects.add(lost + late);
            self.missing += lost as i64;
            if let Some(error) = error.filter(|_| !self.suspects.is_empty()) {
                self.suspects.on_answer(self.missing + error);
            }
            self.now = self.now + Duration::from_millis(500);
            self.estimate.begin(Duration::from_millis(1));
            let is_loaded = false;
            self.estimate.add_reading(self.now, reading, is_loaded);
            self.estimate.quality().unwrap().loss.unwrap_or(0.0)
        }
    }

    #[test]
    fn the_loss_estimate_ignores_late_packets() {
        for seed in 0..40 {
            let (mut rng, mut sender) = (fastrand::Rng::with_seed(seed), Sender::default());
            let (sent, late) = (rng.u64(20..400), 0.4 * rng.f32());
            for true_loss in [0.0, 0.15, 0.0, 0.3] {
                let mut loss = 0.0;
                for _ in 0..300 {
                    let [lost, late] = [true_loss, late]
                        .map(|share| (0..sent).filter(|_| rng.f32() < share).count() as u64);
                    // 60% of the queries are answered, with an error of up to 5 packets.
                    let error = (rng.f32() < 0.6).then(|| rng.i64(-5..=5));
                    loss = sender.take_reading(sent, lost, late, error);
                }
                assert!((loss - true_loss).abs() < 0.035, "seed {seed}: {loss} for {true_loss}");
            }
        }
    }

    /// 10% of a burst is lost, and the peer's answer is used only at the next reading, in which nothing is sent. The
    /// loss must still be measured against the packets of the burst.
    #[test]
    fn a_loss_counts_against_the_burst_in_which_it_happened() {
        let mut sender = Sender::default();
        sender.take_reading(5_000, 500, 500, Some(0));
        let loss = sender.take_reading(0, 0, 0, None);
        assert!((0.04..=0.1).contains(&loss), "{loss}");
    }

    /// The peer has counted 100,000 duplicates, and then 15% of the packets are lost. The estimate must show that loss.
    #[test]
    fn old_duplicates_hide_no_later_loss() {
        let mut sender = Sender { missing: -100_000, ..Sender::default() };
        let loss = (0..200).map(|_| sender.take_reading(20, 3, 0, Some(0))).last().unwrap();
        assert!(loss > 0.12, "{loss}");
    }

    #[test]
    fn extreme_counts_are_safe_and_truncated_datagrams_are_rejected() {
        let mut suspects = Suspects::default();
        for packets in [i64::MIN, i64::MAX, -1, i64::MIN, 0, i64::MAX] {
            for count in [PacketCount::Sent(packets), PacketCount::Missing(packets)] {
                let bytes = count.encode();
                assert_eq!(PacketCount::decode(&bytes), Some(count));
                assert!((0..bytes.len()).all(|end| PacketCount::decode(&bytes[..end]).is_none()));
            }
            suspects.add(3);
            suspects.on_answer(packets);
            assert!((0.0..=1.0).contains(&suspects.resolve().unwrap()));
        }
    }
}
