//! Digests: a version vector on the wire, and its hash, which is enough to show that two vectors are equal.

use std::fmt;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::version::VersionVector;

/// The hash of a version vector; equal vectors have equal hashes.
///
/// Two different vectors are mistaken for equal once in 2⁶⁴; the next write changes both hashes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct DigestHash(u64);

/// The version vector of a message's sender.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Digest(pub VersionVector);

impl DigestHash {
    /// Returns the hash of `vector`. Its numbers are hashed as one buffer, which takes a fraction of the time of
    /// hashing them one by one.
    #[doc(hidden)]
    pub fn of(vector: &VersionVector) -> Self {
        // Each origin and each range adds two numbers.
        let number_count = 2 * vector.len() + 2 * vector.ranges();
        let mut bytes = Vec::with_capacity(size_of::<u64>() * number_count);
        let mut add = |number: u64| bytes.extend_from_slice(&number.to_le_bytes());
        for (origin, held) in vector.iter() {
            add(origin.0);
            // The count marks where this origin's ranges end and the next origin begins.
            add(held.ranges().len() as u64);
            held.ranges().iter().for_each(|&(first, last)| {
                add(first);
                add(last);
            });
        }
        Self(XxHash3_64::oneshot(&bytes))
    }

    /// Combines the hashes of two shards into one. The result does not depend on the order.
    pub(crate) fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }
}

impl fmt::Display for DigestHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for DigestHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "digest hash {self}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::Dot;

    #[test]
    fn equal_vectors_hash_alike_and_others_do_not() {
        let dots = [(1, 1), (1, 2), (1, 4), (2, 1)].map(|(o, seq)| Dot { origin: Origin(o), seq });
        let mut forward = VersionVector::default();
        let mut backward = VersionVector::default();
        dots.iter().for_each(|dot| assert!(forward.insert(*dot)));
        dots.iter().rev().for_each(|dot| assert!(backward.insert(*dot)));
        assert_eq!(DigestHash::of(&forward), DigestHash::of(&backward));
        backward.insert(Dot { origin: Origin(1), seq: 3 });
        assert_ne!(DigestHash::of(&forward), DigestHash::of(&backward));
        assert_ne!(DigestHash::of(&VersionVector::default()), DigestHash::of(&forward));
    }
}
