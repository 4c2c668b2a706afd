//! What a member declares about how it was started.
//!
//! A declaration follows the [`Member`] in the member's roster cell, so it replicates and persists with
//! it. The member's wire levels follow it. Cells written by 0.1.0 have neither.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::level::DeclaredLevels;
use super::member::Member;
use crate::msgpack::{self, DEPTH_MAX};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::WallTime;

/// Where a node runs. A node that lost its identity recognizes its predecessor by this.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Site {
    /// The machine's address and the configured peer port, which is 0 if the system picks it.
    pub(crate) address: SocketAddr,
    /// A hash of the data directory's path; `None` for a node that keeps nothing on disk.
    pub(crate) directory: Option<u64>,
}

/// How a build runs scripts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Dialect {
    /// The system and processor, on which results depend at wire level 21.
    pub(crate) platform: String,
    /// The [fingerprint](crate::protocol::command::script::fingerprint) of the results from level 22.
    pub(crate) fingerprint: u64,
}

/// How a member was started. Fields are encoded by name, so later releases can add some.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Declaration {
    pub(crate) site: Option<Site>,
    /// The `--consistency` flag of the member's latest start.
    pub(crate) flag: Option<Mode>,
    /// The member's vote for a switch, if its flag changed.
    pub(crate) request: Option<ModeRequest>,
    /// The ids of requests that `quorumor mode` cancelled at this member.
    pub(crate) cancelled: Vec<u64>,
    /// Whether the member shut down gracefully, and has not been linked with a majority since.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) is_resting: bool,
    /// Whether `quorumor mode strong --voters N` was given at this member.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) fixes_voters: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dialect: Option<Dialect>,
    /// Whether the member is retired, and the cluster still keeps a backlog for its return.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) has_backlog: bool,
    /// How many orphans its node has set aside.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) orphans: Option<NonZeroUsize>,
    /// The start time of the process that first added the member to the roster. `None` if it joined before 0.5.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<WallTime>,
    /// The member's earlier origins that [`Member::former`] lacks, the oldest first. From wire level 26.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) past_origins: Vec<Origin>,
}

/// Encodes the value of a roster cell.
pub(crate) fn encode(
    member: &Member,
    declaration: Option<(&Declaration, DeclaredLevels)>,
) -> Vec<u8> {
    let mut value = msgpack::encode(member);
    if let Some((declaration, levels)) = declaration {
        rmp_serde::encode::write_named(&mut value, declaration).expect("a Vec takes all bytes");
        rmp_serde::encode::write_named(&mut value, &levels).expect("a Vec takes all bytes");
    }
    value
}

/// Decodes the value of a roster cell.
pub(crate) fn decode(value: &[u8]) -> Option<(Member, Option<Declaration>, DeclaredLevels)> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(value);
    reader.set_max_depth(DEPTH_MAX);
    let member = Member::deserialize(&mut reader).ok()?;
    let declaration = Declaration::deserialize(&mut reader).ok();
    Some((member, declaration, DeclaredLevels::deserialize(&mut reader).unwrap_or_default()))
}

/// A member's vote for a switch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ModeRequest {
    pub(crate) id: u64,
    pub(crate) to: Mode,
    /// The last strong epoch when the request was made.
    pub(crate) after: Option<Epoch>,
}
