//! Queries about the Redis listeners of a node's peers: their subscriptions, for `PUBSUB`, and their health, for
//! Sentinel clients.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

/// The most bytes of channel names that one peer returns.
pub(crate) const NAMES_BYTES_MAX: usize = 4 << 20;

/// How long a peer may take to report subscriptions.
const SUBSCRIPTIONS_TIME: Duration = Duration::from_secs(2);

/// How long a peer may take to report its readiness. It is short, because Sentinel clients have short timeouts.
const HEALTH_TIME: Duration = Duration::from_millis(750);

/// A `PUBSUB` query. `sharded` selects the channels of `SSUBSCRIBE`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum SubscriptionQuery {
    /// The channels that have subscribers and match `pattern`.
    Channels { sharded: bool, pattern: Option<ByteBuf> },
    /// The number of subscribers of each channel.
    Subscribers { sharded: bool, channels: Vec<ByteBuf> },
    /// A hash of each subscribed pattern, so that the caller can count the distinct ones.
    Patterns,
}

/// The result of a [`SubscriptionQuery`], from one node or several.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// The channels, or the hashes of the patterns.
    pub(crate) names: std::collections::BTreeSet<ByteBuf>,
    /// The numbers of subscribers, in the order of the query's channels.
    pub(crate) counts: Vec<usize>,
    /// Whether a peer withheld its names because they exceed [`NAMES_BYTES_MAX`].
    pub(crate) is_too_large: bool,
}

impl Tally {
    /// Adds `counts` to the counts so far, position by position.
    pub(crate) fn add_counts(&mut self, counts: impl ExactSizeIterator<Item = usize>) {
        self.counts.resize(self.counts.len().max(counts.len()), 0);
        for (sum, count) in self.counts.iter_mut().zip(counts) {
            *sum = sum.saturating_add(count);
        }
    }
}

/// A query to one peer. If the query or its response is lost, the result leaves that peer out.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Subscriptions(SubscriptionQuery),
    Health,
}

/// The answer to the [`Request`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Subscriptions(Tally),
    /// `bound` is the address of the peer's Redis listener, if it has one.
    Health {
        bound: Option<SocketAddr>,
        is_ready: bool,
    },
}

impl Request {
    pub(super) fn time_limit(&self) -> Duration {
        match self {
            Self::Subscriptions(_) => SUBSCRIPTIONS_TIME,
            Self::Health => HEALTH_TIME,
        }
    }
}
