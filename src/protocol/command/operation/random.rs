//! The random sequence behind `SPOP`, `SRANDMEMBER`, `HRANDFIELD`, `ZRANDMEMBER`, `RANDOMKEY` and Lua's `math.random`.
//!
//! A log entry stores only a seed, and every voter derives the result from it, also when a later
//! version replays the entry. The sequence is therefore part of the storage format, and cannot come
//! from a library that may change its output. It equals that of `fastrand` 2.5.0.
//!
//! Algorithms: Wang Yi's wyrand (constants of version 4.2) and Lemire's multiply-and-reject sampling.

const INCREMENT: u64 = 0x2d35_8dcc_aa6c_78a5;
const MASK: u64 = 0x8bb8_4b93_962e_acc9;

/// A generator whose output for a seed never changes.
#[derive(Clone)]
pub(in crate::protocol::command) struct StableRng(u64);

impl StableRng {
    pub(in crate::protocol::command) fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Draws uniformly from `0..end`; 0 if that is empty.
    pub(in crate::protocol::command) fn below(&mut self, end: u64) -> u64 {
        let end = end.max(1);
        // This is 2⁶⁴ mod `end`. Rejecting the fractions below it makes every result equally likely.
        let rejection_threshold = end.wrapping_neg() % end;
        loop {
            // One step of wyrand yields the 64 random bits `high ^ low`, which the second product scales to `0..end`.
            self.0 = self.0.wrapping_add(INCREMENT);
            let (high, low) = multiply(self.0, self.0 ^ MASK);
            let (number, fraction) = multiply(high ^ low, end);
            if fraction >= rejection_threshold {
                return number;
            }
        }
    }
}

/// Returns the high and the low half of the 128-bit product.
fn multiply(one: u64, other: u64) -> (u64, u64) {
    let product = u128::from(one) * u128::from(other);
    ((product >> 64) as u64, product as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored logs depend on these numbers. The last range rejects about every second draw.
    #[test]
    fn sequence_for_a_seed_never_changes() {
        for (seed, end, expected) in [
            (0, 1000, [602, 4, 94, 304]),
            (7, 3, [2, 0, 2, 1]),
            (u64::MAX, 1 << 32, [280630565, 543144125, 2681924123, 804091294]),
            (
                1,
                (1 << 63) + 1,
                [7183785917964349656, 89281162653717348, 7204196869563128509, 7825417434741854613],
            ),
        ] {
            let mut sequence = StableRng::new(seed);
            assert_eq!([(); 4].map(|()| sequence.below(end)), expected, "seed {seed}");
        }
    }
}
