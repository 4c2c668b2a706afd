//! The *declaration* in a member's roster entry: how the member was started, and other facts that all members need to
//! know about it.
//!
//! A roster cell holds three values in a row: the [`Member`], its declaration and its wire levels. So a declaration
//! replicates and persists with the roster. Cells that 0.1.0 wrote have only the first value.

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

/// Where a node runs. A node that has lost its identity finds its own earlier roster entry by this site.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Site {
    /// The machine's address and the configured peer port, which is 0 if the system picks it.
    pub(crate) address: SocketAddr,
    /// A hash of the data directory's path; `None` for a node that keeps nothing on disk.
    pub(crate) directory: Option<u64>,
}

/// Identifies how a build runs scripts, so that members can detect whether they would compute different results.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Dialect {
    /// The operating system and processor. A message about differing fingerprints names them.
    pub(crate) platform: String,
    /// The [fingerprint](crate::protocol::command::script::fingerprint) of how this build runs scripts.
    pub(crate) fingerprint: u64,
}

/// What a member declares about itself. Fields are encoded by name, so later releases can add some.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Declaration {
    pub(crate) site: Option<Site>,
    /// The `--consistency` flag of the member's latest start.
    pub(crate) flag: Option<Mode>,
    /// The member's request to switch the mode, if it was restarted with a changed `--consistency`.
    pub(crate) request: Option<ModeRequest>,
    /// The ids of the `ModeRequest`s, from any member, that `quorumor mode` has cancelled at this member.
    pub(crate) cancelled: Vec<u64>,
    /// Whether the member announced a clean stop, and has not been linked with a majority since. Such a member is left
    /// out when a majority of the members is counted.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) is_resting: bool,
    /// Whether an operator has set the number of voters at this member, with `quorumor mode strong --voters N`.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) fixes_voters: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) dialect: Option<Dialect>,
    /// Whether the member is retired, and the cluster still keeps a backlog for its return.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) has_backlog: bool,
    /// How many orphans the member has set aside.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) orphans: Option<NonZeroUsize>,
    /// The start time of the process that first added the member to the roster. `None` if it joined before 0.5.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) since: Option<WallTime>,
    /// The member's earlier origins that [`Member::former`] lacks, oldest first. They let old writes be shown with
    /// their writer's name.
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

/// Decodes the value of a roster cell. If the cell has no wire levels, the member speaks only the first level.
pub(crate) fn decode(value: &[u8]) -> Option<(Member, Option<Declaration>, DeclaredLevels)> {
    let mut reader = rmp_serde::Deserializer::from_read_ref(value);
    reader.set_max_depth(DEPTH_MAX);
    let member = Member::deserialize(&mut reader).ok()?;
    let declaration = Declaration::deserialize(&mut reader).ok();
    Some((member, declaration, DeclaredLevels::deserialize(&mut reader).unwrap_or_default()))
}

/// A member's request to switch the mode. The cluster switches once a majority of the members request the same mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ModeRequest {
    /// A random id, by which `quorumor mode` can cancel the request.
    pub(crate) id: u64,
    pub(crate) to: Mode,
    /// The last strong epoch when the request was made. The request lapses once another strong epoch has begun.
    pub(crate) after: Option<Epoch>,
}
