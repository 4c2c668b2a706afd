//! Lists the cluster's members, retires a member that is down, and takes this node out of the cluster.
//!
//! The list combines the roster, which names all members, with this node's links, which show who is up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_io::Timer;
use serde::Serialize;

use crate::protocol::lifecycle::roster::State;
use crate::protocol::model::id::NodeId;
use crate::protocol::wire::boundary::{Reply, Request};
use crate::protocol::wire::outcome::Failure;
use crate::server::replica::Replica;

/// The most candidates that the error for an ambiguous name lists.
const CANDIDATES_MAX: usize = 10;

/// How often a leaving node checks whether it is still a voter.
const VOTE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A member's state, as this node sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    /// It can be reached.
    Up,
    /// It cannot be reached.
    Down,
    /// It was away too long, or an operator retired it.
    Retired,
    /// It has left for good.
    Left,
}

impl MemberState {
    /// Returns the state's name, as in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Retired => "retired",
            Self::Left => "left",
        }
    }
}

/// A member of the cluster.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct MemberStatus {
    /// Its id.
    pub node: String,
    /// Its name.
    pub name: String,
    /// Its address, if known.
    pub address: Option<String>,
    /// Its state.
    pub state: MemberState,
    /// Whether it is the reporting node.
    pub this: bool,
    /// How long it has been in that state, in seconds, if known.
    pub since_seconds: Option<f64>,
    /// The measured round trip, in milliseconds.
    pub round_trip_ms: Option<f64>,
}

/// Why a member cannot be retired. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MemberError {
    /// No member has that name or id prefix.
    #[error("no member has the name or id prefix {wanted:?}: `quorumor members` lists them")]
    Unknown {
        /// The requested name or id prefix.
        wanted: String,
    },
    /// Several members match.
    #[error("{wanted:?} is ambiguous, it matches {}: give more digits of its id", candidates.join(", "))]
    Ambiguous {
        /// The requested name or id prefix.
        wanted: String,
        /// The ids and names of the matching members.
        candidates: Vec<String>,
    },
    /// The member is the node that received the request.
    #[error("{node} is the node that you are asking: use `quorumor leave` to remove it")]
    Itself {
        /// Its id.
        node: NodeId,
    },
    /// The node takes no writes now.
    #[error("nothing can be written now: {why}")]
    Unwritable {
        /// The reason.
        why: String,
    },
    /// The member is up.
    #[error(
        "{name} ({node}) is up: only a member that is down can be retired; run `quorumor leave` \
         on its machine, or stop it first"
    )]
    IsUp {
        /// Its id.
        node: NodeId,
        /// Its name.
        name: String,
    },
}

/// Why a node cannot leave. It stays a member and keeps running.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LeaveError {
    /// No peer is up to take over.
    #[error(
        "no peer is up to take over this node's data: to stop it, end its process (Ctrl-C); its \
         data directory keeps everything"
    )]
    Alone,
    /// No peer has confirmed in time that it holds this node's writes.
    #[error(
        "no peer has confirmed within {within:?} that it holds all of this node's writes: try \
         again when `quorumor status --wait-converged 30s` succeeds"
    )]
    NotCovered {
        /// The timeout that expired.
        within: Duration,
    },
    /// The other voters would have no quorum without this node.
    #[error(
        "without this node's vote no majority of the voters would be up: {} down. Start the \
         missing voters, or remove them with `quorumor retire`, then try again",
        ids_with_verb(missed)
    )]
    Needed {
        /// The voters that are away.
        missed: Vec<NodeId>,
    },
    /// This node is still a voter.
    #[error(
        "the other voters have not taken over this node's vote within {within:?}: try again when `quorumor status` \
         shows them up"
    )]
    StillVotes {
        /// The timeout that expired.
        within: Duration,
    },
    /// A leave is already in progress.
    #[error("the node is leaving already")]
    Leaving,
}

/// Formats the subject and verb of a sentence: `A is`, or `A, B are`.
fn ids_with_verb(nodes: &[NodeId]) -> String {
    let ids: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
    format!("{} {}", ids.join(", "), if ids.len() == 1 { "is" } else { "are" })
}

/// The members of the cluster: the roster of the home replica, and this node's links.
#[derive(Clone)]
pub(crate) struct Members {
    pub(crate) home: Arc<Replica>,
}

/// Cancels this node's leave when dropped, unless its field was set to `None`.
struct CancelLeaveGuard<'a>(Option<&'a Replica>);

impl Drop for CancelLeaveGuard<'_> {
    fn drop(&mut self) {
        if let Some(home) = self.0 {
            home.lock().request(Request::Stay);
            home.host.stopping.cancel_leave();
        }
    }
}

impl Members {
    /// Returns all members: this node first, the others by id.
    pub(crate) fn list(&self) -> Vec<MemberStatus> {
        let this = MemberStatus {
            node: self.home.host.id.to_string(),
            name: self.home.host.config.name.clone(),
            address: Some(self.home.host.net().local_address().to_string()),
            state: MemberState::Up,
            this: true,
            since_seconds: Some(self.home.host.clock_zero.elapsed().as_secs_f64()),
            round_trip_ms: None,
        };
        let peers = self.home.host.net().peers().into_iter();
        let peers = peers.filter(|peer| self.home.lock().shard().is_cluster_member(peer.id));
        let peers = peers.map(|peer| MemberStatus {
            node: peer.id.to_string(),
            name: peer.name,
            address: Some(peer.address.to_string()),
            state: MemberState::Up,
            this: false,
            since_seconds: Some(peer.since.elapsed().as_secs_f64()),
            round_trip_ms: Some(
                self.home.host.round_trip(peer.id).unwrap_or(peer.round_trip).as_secs_f64() * 1e3,
            ),
        });
        let mut members: Vec<MemberStatus> = peers.collect();
        // Add the members in the roster that have no link. One that is active counts as down.
        let now = self.home.host.now();
        let guard = self.home.lock();
        for (node, member) in guard.shard().members().filter(|(node, _)| *node != self.home.host.id)
        {
            let state = match member.state {
                State::Active => MemberState::Down,
                State::Retired => MemberState::Retired,
                State::Left => MemberState::Left,
            };
            let id = node.to_string();
            if members.iter().all(|known| known.node != id) {
                let since = guard.shard().away_since(node).map(|since| now.since(since));
                members.push(MemberStatus {
                    node: id,
                    name: member.name.clone(),
                    address: None,
                    state,
                    this: false,
                    since_seconds: since.map(|since| since.as_secs_f64()),
                    round_trip_ms: None,
                });
            }
        }
        drop(guard);
        members.sort_by(|one, other| one.node.cmp(&other.node));
        [this].into_iter().chain(members).collect()
    }

    /// Returns a warning if continuing without the absent members could split the cluster. Any advice to do so must
    /// include it.
    pub(crate) fn split_warning(&self) -> Option<&'static str> {
        self.home.lock().shard().split_warning()
    }

    /// Finds a member by name or id prefix.
    pub(crate) fn find(&self, wanted: &str) -> Result<MemberStatus, MemberError> {
        find(self.list(), wanted)
    }

    /// Retires the member with this name or id prefix. It must not be up.
    pub(crate) fn retire(&self, wanted: &str) -> Result<MemberStatus, MemberError> {
        let member = self.find(wanted)?;
        let Ok(node) = member.node.parse::<NodeId>() else {
            return Err(MemberError::Unknown { wanted: wanted.to_owned() });
        };
        if member.this {
            return Err(MemberError::Itself { node });
        }
        if member.state == MemberState::Up {
            return Err(MemberError::IsUp { node, name: member.name });
        }
        match self.retire_id(node) {
            Reply::Written(_) => Ok(MemberStatus { state: MemberState::Retired, ..member }),
            Reply::Failed(Failure::Unwritable(why)) => Err(MemberError::Unwritable { why }),
            // Retiring a member twice is not an error.
            _ if member.state == MemberState::Retired => Ok(member),
            _ => Err(MemberError::Unknown { wanted: wanted.to_owned() }),
        }
    }

    /// Leaves the roster of the only shard, or of the control shard.
    pub(crate) async fn leave(&self, within: Duration) -> Result<(), LeaveError> {
        let stopping = &self.home.host.stopping;
        if !stopping.begin_leave() {
            return Err(LeaveError::Leaving);
        }
        // If the caller is cancelled, the node stays.
        let mut cancel_guard = CancelLeaveGuard(Some(&self.home));
        self.hand_over(within).await?;
        cancel_guard.0 = None;
        stopping.finish_leave();
        Ok(())
    }

    /// Writes into the roster that a member is retired. This works the same in both modes, because the roster does not
    /// go through the log.
    pub(crate) fn retire_id(&self, node: NodeId) -> Reply {
        if self.home.takes_writes() {
            self.home.lock().request(Request::Retire { node })
        } else {
            Reply::Failed(Failure::Unwritable(self.home.write_refusal().unwrap_or_default()))
        }
    }

    /// At a shutdown, removes this node from the roster if it is a non-voter without a data directory. Such a node
    /// restarts under a new id, so its old entry would never be used again.
    ///
    /// The roster entry goes out with the pushes that are flushed when the node closes. Nothing waits for a
    /// confirmation.
    pub(crate) fn leave_if_ephemeral(&self) {
        if self.home.durable.is_none() && self.home.takes_writes() {
            let mut guard = self.home.lock();
            if !guard.shard().has_vote() && guard.shard().peers().next().is_some() {
                guard.request(Request::Leave);
            }
        }
    }

    /// Marks this node as having left, and waits until the others have its data and no longer need its vote.
    async fn hand_over(&self, within: Duration) -> Result<(), LeaveError> {
        let deadline = Instant::now() + within;
        if self.home.lock().shard().peers().count() == 0 {
            return Err(LeaveError::Alone);
        }
        let absent_voters = self.home.lock().shard().voters_missed();
        if !absent_voters.is_empty() {
            return Err(LeaveError::Needed { missed: absent_voters });
        }
        // Wait twice until a peer confirms a copy: first of this node's writes, before it leaves the roster, and then
        // of the roster entry that says that it has left.
        for announces_leave in [false, true] {
            if announces_leave {
                self.home.lock().request(Request::Leave);
            }
            // Use the whole vector, because this node may have the only copy of writes of its earlier origins, or of
            // other nodes.
            let vector = self.home.lock().shard().vector().clone();
            if !self.home.wait_until_copied(&vector, || deadline).await {
                return Err(LeaveError::NotCovered { within });
            }
        }
        // This node votes until the others have removed it and learned every decision that it took part in.
        while self.home.lock().shard().has_vote() {
            if Instant::now() >= deadline {
                return Err(LeaveError::StillVotes { within });
            }
            Timer::after(VOTE_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Finds a member by name, or else by id prefix. Among members of the same name it prefers one that is down. That is
/// typically the old identity of a machine that lost its directory, which the operator wants to retire.
fn find(mut members: Vec<MemberStatus>, wanted: &str) -> Result<MemberStatus, MemberError> {
    let is_named = |member: &MemberStatus| !wanted.is_empty() && member.name == wanted;
    let is_named_and_down =
        |member: &MemberStatus| is_named(member) && member.state == MemberState::Down;
    let prefix = wanted.to_ascii_lowercase();
    if members.iter().any(is_named_and_down) {
        members.retain(is_named_and_down);
    } else if members.iter().any(is_named) {
        members.retain(is_named);
    } else {
        members.retain(|member| !prefix.is_empty() && member.node.starts_with(&prefix));
    }
    let wanted = wanted.to_owned();
    match (members.pop(), members.is_empty()) {
        (None, _) => Err(MemberError::Unknown { wanted }),
        (Some(only), true) => Ok(only),
        (Some(last), false) => {
            let all = members.into_iter().chain([last]).take(CANDIDATES_MAX);
            let candidates = all.map(|member| format!("{} ({})", member.node, member.name));
            Err(MemberError::Ambiguous { wanted, candidates: candidates.collect() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u128, name: &str) -> MemberStatus {
        MemberStatus {
            node: NodeId(node).to_string(),
            name: name.to_owned(),
            address: None,
            state: MemberState::Down,
            this: false,
            since_seconds: None,
            round_trip_ms: None,
        }
    }

    /// A member is found by its name, or by a unique prefix of its id.
    #[test]
    fn members_are_found_by_name_or_id_prefix() {
        let members = vec![member(0xab << 120, "ada"), member(0xac << 120, "eve")];
        let found = |wanted: &str| find(members.clone(), wanted).map(|member| member.name);
        assert_eq!(found("ab").as_deref(), Ok("ada"));
        assert_eq!(found("AC00").as_deref(), Ok("eve"));
        assert_eq!(found(&members[0].node).as_deref(), Ok("ada"));
        let error = found("a").unwrap_err().to_string();
        assert!(error.contains("(ada)") && error.contains("(eve)"), "{error}");
        assert_eq!(found("eve").as_deref(), Ok("eve"));
        // A name takes precedence over an id prefix, and a member that is down over one that is up.
        let mut members =
            vec![member(0xab << 120, "ac"), member(0xac << 120, "eve"), member(1, "eve")];
        let node = |members: &Vec<_>, wanted| find(members.clone(), wanted).map(|it| it.node);
        assert_eq!(node(&members, "ac").as_ref(), Ok(&members[0].node));
        assert!(matches!(node(&members, "eve"), Err(MemberError::Ambiguous { .. })));
        members[1].state = MemberState::Up;
        assert_eq!(node(&members, "eve").as_ref(), Ok(&members[2].node));
        for wanted in ["", "b", "ad", "abc"] {
            assert!(matches!(found(wanted), Err(MemberError::Unknown { .. })), "{wanted}");
        }
    }
}
