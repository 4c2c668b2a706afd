//! The expiry watermarks that each member publishes, and their encoding.
//!
//! To *purge* an expired key is to drop its cells. That is safe only when no write can arrive any more from a node that
//! still saw the key as live, such as a delayed `PERSIST`. To establish that, each member publishes *watermarks* in a
//! reserved key: times and version vectors that only advance, unless clocks are set back. They have three parts, and a
//! member advances each part only after it has the previous one from all members:
//! 1. `clock_floor` and `stable_dots`: "my clock has reached this time, and all members have these dots."
//! 2. `purgeable`: "every member knows that these keys have expired."
//! 3. `agreed`: "every member has declared these keys purgeable." A key is purged once every member's `agreed` covers
//!    it.
//!
//! `lifecycle::expiry` has the protocol.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::deadlines::bucket_floor;
use crate::msgpack;
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;

/// A set of expired keys that will get no more writes from a node that considers them live. It names no keys: a key is
/// in the set if it meets the conditions of both fields.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Purgeable {
    /// The keys expire at or before this time.
    pub(crate) until: WallTime,
    /// The dots of all their cells are in this vector.
    pub(crate) dots: VersionVector,
}

/// The expiry watermarks that one member has published.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ExpiryWatermarks {
    /// The member evaluates all further requests at this time or later, unless its clock is set back.
    pub(crate) clock_floor: WallTime,
    /// The dots that all members hold. The member admits no peer that lacks them.
    pub(crate) stable_dots: VersionVector,
    /// The keys that this member considers purgeable.
    pub(crate) purgeable: Purgeable,
    /// The keys that all members have declared purgeable, as far as this member knows.
    pub(crate) agreed: Purgeable,
    /// If set, the other members shorten their `GRACE` for the keys that expire by `clock_floor`, so that those keys
    /// are purged sooner.
    pub(crate) is_short_of_memory: bool,
}

/// The variable-length part of the encoding: `stable_dots`, the dots of `purgeable`, the dots of `agreed`, and
/// `is_short_of_memory`. Release 0.1.0 omits the last.
#[derive(Serialize, Deserialize)]
struct Tail(VersionVector, VersionVector, VersionVector, #[serde(default)] bool);

impl ExpiryWatermarks {
    /// Encodes the watermarks as three timestamps of 8 bytes each, followed by a [`Tail`] in MessagePack.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let times = [self.clock_floor, self.purgeable.until, self.agreed.until];
        let mut bytes = times.map(|time| time.0.to_be_bytes()).concat();
        let tail = Tail(
            self.stable_dots.to_send(),
            self.purgeable.dots.to_send(),
            self.agreed.dots.to_send(),
            self.is_short_of_memory,
        );
        msgpack::append(&mut bytes, &tail);
        bytes
    }

    /// Returns `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (clock_floor, rest) = bytes.split_first_chunk::<8>()?;
        let (purgeable, rest) = rest.split_first_chunk::<8>()?;
        let (agreed, tail) = rest.split_first_chunk::<8>()?;
        let Tail(stable_dots, purgeable_dots, agreed_dots, is_short_of_memory) =
            msgpack::decode(tail).ok()?;
        let time = |bytes: &[u8; 8]| WallTime(u64::from_be_bytes(*bytes));
        let purgeable = Purgeable { until: time(purgeable), dots: purgeable_dots };
        let agreed = Purgeable { until: time(agreed), dots: agreed_dots };
        Some(Self {
            clock_floor: time(clock_floor),
            stable_dots,
            purgeable,
            agreed,
            is_short_of_memory,
        })
    }

    /// Whether every watermark has advanced at least as far as in `other`.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.clock_floor >= other.clock_floor
            && self.stable_dots.covers_across_folds(&other.stable_dots)
            && self.purgeable.covers(&other.purgeable)
            && self.agreed.covers(&other.agreed)
    }

    /// Reads only `purgeable.until` from encoded watermarks: the time up to which all members know that keys have
    /// expired. It is rounded down to a bucket boundary of the TTL index (`deadlines`).
    pub(crate) fn decode_purgeable_until(bytes: &[u8]) -> Option<WallTime> {
        // It is the second of the three timestamps.
        let until = bytes.get(8..16)?.try_into().ok()?;
        Some(bucket_floor(WallTime(u64::from_be_bytes(until))))
    }
}

impl Purgeable {
    /// Returns the intersection of the sets, or `None` if `all` is empty.
    pub(crate) fn intersection(all: impl Iterator<Item = Self>) -> Option<Self> {
        all.reduce(|one, other| Self {
            until: one.until.min(other.until),
            dots: one.dots.intersection_across_folds(&other.dots),
        })
    }

    /// Whether this set includes all keys of `other`.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.until >= other.until && self.dots.covers_across_folds(&other.dots)
    }

    /// Extends this set by `other`, unless the time of `other` is more than twice `GRACE` earlier.
    ///
    /// Such a difference means that a clock was set back, say from 13:00 to 12:00. A key that was written since and
    /// expires at 12:30 may have its dots in `other`. With this set's time of 13:00, it would count as purgeable before
    /// it has expired.
    pub(crate) fn merge(&mut self, other: &Self) {
        if self.until.0.saturating_sub(other.until.0) > 2 * GRACE.as_millis() as u64 {
            return;
        }
        self.until = self.until.max(other.until);
        self.dots.merge_across_folds(&other.dots);
    }
}

/// The reserved key that stores the watermarks, one cell per member.
pub(crate) const WATERMARKS_KEY: &[u8] = b"\0quorumor/passed";

/// How long a key is kept after it expires, unless a member is short of memory. It exceeds both the clock skew within a
/// cluster and the backward steps of clock synchronization.
pub(crate) const GRACE: Duration = Duration::from_secs(60);

/// Whether `key` is the key that stores the watermarks.
pub(crate) fn is_watermarks_key(key: &[u8]) -> bool {
    key == WATERMARKS_KEY
}
