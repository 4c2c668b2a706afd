//! The messages between servers, outside the replication protocol. These are plain data.
//!
//! `host::calls` carries them. `node::dispatch` passes each request to the module that serves it.

pub(crate) mod member;
pub(crate) mod probe;
pub(crate) mod recovery;
pub(crate) mod redis;
pub(crate) mod scripts;
pub(crate) mod transfer;
pub(crate) mod watch;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::model::id::ShardId;
use crate::protocol::model::stamp::Dot;

/// The largest batch of requests that `POST /probe` accepts and relays to the members. It fits the largest operation of
/// a `member::Command` with its envelope.
pub(crate) const FRAME_BYTES_MAX: usize = 17 << 20;

/// A request from one server to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// A step of the `compare --attach` session with this id.
    Probe(u64, probe::Command),
    /// A command of the dashboard or FaceTwit, or a query about the callee's replicas.
    Cluster(member::Command),
    /// Like `Cluster`, addressed to the callee's replica of a shard.
    Shard(ShardId, member::Command),
    /// A step of a backup or restore at the callee's replica of a shard.
    Transfer(ShardId, transfer::Request),
    /// A step of `quorumor recover` in a partitioned cluster.
    Recovery(recovery::Request),
    /// A query about the callee's Redis listeners.
    Listeners(redis::Request),
    /// An exchange between the script caches.
    Scripts(scripts::Message),
    /// A key watch's request to the feed with this id.
    Feed(u64, watch::Request),
}

/// The answer to the [`Request`] of the same name. `Cluster` also answers `Shard`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    Probe(Result<probe::Outcome, probe::Refusal>),
    Cluster(member::CommandResult),
    Transfer(transfer::Response),
    Recovery(recovery::Response),
    Listeners(redis::Response),
    Scripts(scripts::Message),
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

/// A message of *convergence sampling*, in which a node measures how long some of its writes take to reach its peers.
/// If a message is lost with its link, the `Watch` is sent again on the next link.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Sampling {
    /// Asks for a response once the receiver holds `dot` and all earlier writes of its origin. This is unrelated to key
    /// watches.
    Watch { id: u64, dot: Dot },
    /// The response, which says how long `ago` the write arrived. `waited` is the time since the `Watch` arrived.
    Arrived { id: u64, waited: Duration, ago: Duration },
}

/// Estimates the one-way delay of a link, from the `transit_time` of a request and its response together.
///
/// The delay is half of the transit time, as in NTP (RFC 5905, section 8), but at most half of the link's usual
/// `round_trip`. Any excess was spent in a queue or during an outage. Callers subtract the delay from a measured time,
/// so counting the excess would make a write look faster than it was.
pub(crate) fn one_way_delay(transit_time: Duration, round_trip: Option<Duration>) -> Duration {
    transit_time.min(round_trip.unwrap_or(transit_time)) / 2
}

impl Request {
    /// How long a caller waits for the response.
    pub(crate) fn time_limit(&self) -> Duration {
        match self {
            Self::Probe(_, command) => command.time_limit(),
            Self::Transfer(_, request) => request.time_limit(),
            Self::Listeners(request) => request.time_limit(),
            Self::Feed(..) => watch::PEER_TIMEOUT,
            Self::Scripts(_) => scripts::PEER_TIME,
            Self::Recovery(request) => request.time_limit(),
            Self::Cluster(command) | Self::Shard(_, command) => command.time_limit(),
        }
    }
}
