//! The messages between servers, outside the replication protocol. These are plain data.
//!
//! `host::calls` carries them, and the part that a request is about serves it.

pub(crate) mod changes;
pub(crate) mod member;
pub(crate) mod probe;
pub(crate) mod recovery;
pub(crate) mod redis;
pub(crate) mod scripts;
pub(crate) mod timeline;
pub(crate) mod transfer;
pub(crate) mod watch;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::id::ShardId;
use crate::protocol::stamp::Dot;

/// The longest frame or relayed batch; the largest operation of a `cluster` command fits.
pub(crate) const FRAME_BYTES_MAX: usize = 17 << 20;

/// A request from one server to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// A step of the measurement session with this id.
    Probe(u64, probe::Command),
    Cluster(member::Command),
    /// Like `Cluster`, addressed to the callee's replica of a shard.
    Shard(ShardId, member::Command),
    /// A step of a backup or restore at the callee's replica of a shard.
    Transfer(ShardId, transfer::Request),
    Recovery(recovery::Request),
    Listeners(redis::Request),
    /// From wire level 22.
    Scripts(scripts::Message),
    /// From wire level 24.
    Changes(changes::Request),
    /// From wire level 25: a request about the feed with this id.
    Feed(u64, watch::Request),
}

/// The answer to the [`Request`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Probe(Result<probe::Outcome, probe::Refusal>),
    Cluster(member::CommandResult),
    Transfer(transfer::Response),
    Recovery(recovery::Response),
    Listeners(redis::Response),
    Scripts(scripts::Message),
    Changes(changes::Response),
    /// `None` if there is no such feed.
    Feed(Option<watch::Piece>),
}

/// The timestamps of a call at both ends.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Timing {
    /// On the caller's clock: request sent, response received.
    pub(crate) caller: (Duration, Duration),
    /// On the callee's clock: request received, response sent.
    pub(crate) callee: (Duration, Duration),
}

/// The result of several calls.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Responses {
    /// In the order of the requests; `None` where no response came in time.
    pub(crate) each: Vec<Option<(Response, Timing)>>,
    /// The caller's clock after the last response.
    pub(crate) now: Duration,
}

/// A message of convergence sampling. If one is lost with its link, the watch is sent again on the next link.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Sampling {
    /// Asks for [`Sampling::Held`] once the receiver holds `dot` and all earlier writes of its origin.
    Watch { id: u64, dot: Dot },
    /// The response, sent `waited` after the watch arrived.
    Held { id: u64, waited: Duration },
    /// The response from wire level 25, which also says how long `ago` the write arrived.
    Arrived { id: u64, waited: Duration, ago: Duration },
}

/// Estimates the one-way delay of a link, given that a request and its response together `travelled` this long.
///
/// It is half of that, as in NTP (RFC 5905, section 8), but at most half of the link's `round_trip`. The rest was spent
/// in a queue or during an outage, and subtracting it would make a write look faster than it was.
pub(crate) fn one_way(travelled: Duration, round_trip: Option<Duration>) -> Duration {
    travelled.min(round_trip.unwrap_or(travelled)) / 2
}

impl Request {
    /// How long a caller waits for the response.
    pub(crate) fn time_limit(&self) -> Duration {
        match self {
            Self::Probe(_, command) => command.time_limit(),
            Self::Transfer(_, request) => request.time_limit(),
            Self::Listeners(request) => request.time_limit(),
            Self::Changes(_) | Self::Feed(..) => watch::PEER_TIME,
            Self::Scripts(_) => scripts::PEER_TIME,
            Self::Recovery(request) => request.time_limit(),
            Self::Cluster(command) | Self::Shard(_, command) => command.time_limit(),
        }
    }
}
