//! A member's claim about expired keys, and its encoding. The parent module explains the protocol.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::deadlines::bound_before;
use crate::msgpack;
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::VersionVector;

/// Which keys nobody writes any more who takes them for alive.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Purgeable {
    /// They end by then.
    pub(crate) until: WallTime,
    /// All their cells have these dots.
    pub(crate) dots: VersionVector,
}

/// What a member claims.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Claim {
    pub(crate) judged: WallTime,
    pub(crate) held: VersionVector,
    pub(crate) purgeable: Purgeable,
    pub(crate) agreed: Purgeable,
    /// Whether the member is short of memory, and asks the others to claim `judged` too.
    pub(crate) urgent: bool,
}

/// The three vectors of a claim, and whether it is urgent, which version 0.1.0 did not store.
#[derive(Serialize, Deserialize)]
struct Tail(VersionVector, VersionVector, VersionVector, #[serde(default)] bool);

impl Claim {
    /// Three times, 8 bytes each, and a [`Tail`] in MessagePack.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let times = [self.judged, self.purgeable.until, self.agreed.until];
        let mut bytes = times.map(|time| time.0.to_be_bytes()).concat();
        let tail = Tail(
            self.held.to_send(),
            self.purgeable.dots.to_send(),
            self.agreed.dots.to_send(),
            self.urgent,
        );
        msgpack::append(&mut bytes, &tail);
        bytes
    }

    /// What was encoded; none if the bytes are no claim.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (judged, rest) = bytes.split_first_chunk::<8>()?;
        let (purgeable, rest) = rest.split_first_chunk::<8>()?;
        let (agreed, tail) = rest.split_first_chunk::<8>()?;
        let Tail(held, purgeable_dots, agreed_dots, urgent) = msgpack::decode(tail).ok()?;
        let time = |bytes: &[u8; 8]| WallTime(u64::from_be_bytes(*bytes));
        let purgeable = Purgeable { until: time(purgeable), dots: purgeable_dots };
        let agreed = Purgeable { until: time(agreed), dots: agreed_dots };
        Some(Self { judged: time(judged), held, purgeable, agreed, urgent })
    }

    /// Whether it claims all that an earlier one does.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.judged >= other.judged
            && self.held.spans(&other.held)
            && self.purgeable.covers(&other.purgeable)
            && self.agreed.covers(&other.agreed)
    }

    /// By when keys end of which an encoded claim says that they are purgeable.
    pub(crate) fn bound(bytes: &[u8]) -> Option<WallTime> {
        let until = bytes.get(8..16)?.try_into().ok()?;
        Some(bound_before(WallTime(u64::from_be_bytes(until))))
    }
}

impl Purgeable {
    /// What all of several say.
    pub(crate) fn common(all: impl Iterator<Item = Self>) -> Option<Self> {
        all.reduce(|one, other| Self {
            until: one.until.min(other.until),
            dots: one.dots.meet(&other.dots),
        })
    }

    /// Whether it names all keys that another does.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.until >= other.until && self.dots.spans(&other.dots)
    }

    /// Adds what else is so. Dots that come with a much earlier time are left out: a clock was set
    /// back, and they may belong to keys that are alive.
    pub(crate) fn merge(&mut self, other: &Self) {
        if self.until.0.saturating_sub(other.until.0) > 2 * GRACE.as_millis() as u64 {
            return;
        }
        self.until = self.until.max(other.until);
        self.dots.join(&other.dots);
    }
}

/// The key of the claims.
pub(crate) const CLAIMS_KEY: &[u8] = b"\0quorumor/passed";

/// How long after its deadline a key is left alone: more than clocks of one cluster differ, and more than
/// a clock is set back by what keeps it right.
pub const GRACE: Duration = Duration::from_secs(60);

/// Whether a key is that of the claims.
pub(crate) fn is_claim(key: &[u8]) -> bool {
    key == CLAIMS_KEY
}
