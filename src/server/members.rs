//! Who belongs to the cluster, as this node sees it, and leaving it.
//!
//! [`Node::members`] is the one place that says who there is; commands and pages show it: the roster,
//! which every node has, and the links, which are this node's own.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::Event as Signal;
use serde::Serialize;

use super::node::Node;
use crate::protocol::boundary::Reply;
use crate::protocol::id::NodeId;
use crate::protocol::roster::State;

/// The most candidates that an ambiguous name is answered with.
const CANDIDATES_MAX: usize = 10;

/// How often a node that leaves looks whether the log still counts on its vote.
const VOTE_LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// What a member is, as this node sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberState {
    /// It can be reached.
    Up,
    /// It cannot be reached.
    Down,
    /// It was away too long, or somebody said so.
    Retired,
    /// It has left for good.
    Left,
}

impl MemberState {
    /// The word for it.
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
    /// Where it is reached, if that is known.
    pub address: Option<String>,
    /// What it is.
    pub state: MemberState,
    /// Whether it is the node that says so.
    pub this: bool,
    /// For how long it has been so, in seconds, if that is known.
    pub since_seconds: Option<f64>,
    /// The measured round trip, in milliseconds.
    pub round_trip_ms: Option<f64>,
}

/// Why a member cannot be retired. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MemberError {
    /// Nobody has such a name or id.
    #[error("no member has the name or id prefix {wanted:?}: `quorumor members` lists them")]
    Unknown {
        /// What was asked for.
        wanted: String,
    },
    /// Several have.
    #[error("{wanted:?} is ambiguous, it matches {}: give more digits of its id", candidates.join(", "))]
    Ambiguous {
        /// What was asked for.
        wanted: String,
        /// Members whose ids begin so, with their names.
        candidates: Vec<String>,
    },
    /// It is the node that was asked.
    #[error("{node} is the node that you are asking: use `quorumor leave` to remove it")]
    Itself {
        /// Its id.
        node: NodeId,
    },
    /// The node takes no writes now.
    #[error("nothing can be written now: {why}")]
    Unwritable {
        /// Why not.
        why: String,
    },
    /// It is up.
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

/// Why a node does not leave. It goes on as before.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LeaveError {
    /// There is nobody to leave anything to.
    #[error(
        "no peer is up to take over this node's data: to stop it, end its process (Ctrl-C); its \
         data directory keeps everything"
    )]
    Alone,
    /// Nobody says that it holds what this node has written.
    #[error(
        "no peer has confirmed within {within:?} that it holds all of this node's writes: try \
         again when `quorumor status --wait-converged 30s` succeeds"
    )]
    NotCovered {
        /// How long was waited.
        within: Duration,
    },
    /// Without its vote the others could decide nothing.
    #[error(
        "without this node's vote no majority of the voters would be up: {} down. Start the \
         missing voters, or remove them with `quorumor retire`, then try again",
        list(missed)
    )]
    Needed {
        /// The voters that are away.
        missed: Vec<NodeId>,
    },
    /// The log still counts on its vote.
    #[error(
        "the other voters have not taken over this node's vote within {within:?}: try again when `quorumor status` \
         shows them up"
    )]
    StillVotes {
        /// How long was waited.
        within: Duration,
    },
    /// It was asked to already.
    #[error("the node is leaving already")]
    Leaving,
}

fn list(nodes: &[NodeId]) -> String {
    let ids: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
    format!("{} {}", ids.join(", "), if ids.len() == 1 { "is" } else { "are" })
}

/// What became of the wish to leave.
#[derive(Debug, Default)]
pub(super) struct Leaving {
    stage: AtomicU8,
    left: Signal,
}

/// Has the node go on as before, unless it is told otherwise.
struct Stays<'a>(Option<(&'a Node, &'a Leaving)>);

impl Drop for Stays<'_> {
    fn drop(&mut self) {
        if let Some((node, leaving)) = self.0 {
            node.enter().stay();
            leaving.go(Leaving::STAYS);
        }
    }
}

impl Leaving {
    const STAYS: u8 = 0;
    const BEGUN: u8 = 1;
    const LEFT: u8 = 2;

    /// Whether clients' writes are refused since the node is about to go.
    pub(super) fn has_begun(&self) -> bool {
        self.stage.load(Ordering::Acquire) != Self::STAYS
    }

    fn go(&self, stage: u8) {
        self.stage.store(stage, Ordering::Release);
        if stage == Self::LEFT {
            self.left.notify(usize::MAX);
        }
    }
}

impl Node {
    /// Who belongs to the cluster, this node first, the others by id.
    pub fn members(&self) -> Vec<MemberStatus> {
        let this = MemberStatus {
            node: self.id().to_string(),
            name: self.name().to_owned(),
            address: Some(self.address().to_string()),
            state: MemberState::Up,
            this: true,
            since_seconds: Some(self.host().epoch.elapsed().as_secs_f64()),
            round_trip_ms: None,
        };
        let peers = self.net().peers().into_iter();
        let peers = peers.filter(|peer| !self.enter().shard().is_foreign(peer.id));
        let peers = peers.map(|peer| MemberStatus {
            node: peer.id.to_string(),
            name: peer.name,
            address: Some(peer.address.to_string()),
            state: MemberState::Up,
            this: false,
            since_seconds: Some(peer.since.elapsed().as_secs_f64()),
            round_trip_ms: Some(peer.round_trip.as_secs_f64() * 1e3),
        });
        let mut members: Vec<MemberStatus> = peers.collect();
        let now = self.now();
        let entered = self.enter();
        for (node, member) in entered.shard().members().filter(|(node, _)| *node != self.id()) {
            let state = match member.state {
                State::Active => MemberState::Down,
                State::Retired => MemberState::Retired,
                State::Left => MemberState::Left,
            };
            let id = node.to_string();
            if members.iter().all(|known| known.node != id) {
                let since = entered.shard().away_since(node).map(|since| now.since(since));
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
        drop(entered);
        members.sort_by(|one, other| one.node.cmp(&other.node));
        [this].into_iter().chain(members).collect()
    }

    /// The one member that has this name, or whose id begins with these digits.
    ///
    /// # Errors
    /// When there is none, or more than one.
    pub fn member(&self, wanted: &str) -> Result<MemberStatus, MemberError> {
        find(self.members(), wanted)
    }

    /// Retires the member that has this name, or whose id begins with these digits.
    ///
    /// # Errors
    /// When there is none or more than one, or when it is up or this node itself.
    pub fn retire(&self, wanted: &str) -> Result<MemberStatus, MemberError> {
        let member = self.member(wanted)?;
        let Ok(node) = member.node.parse::<NodeId>() else {
            return Err(MemberError::Unknown { wanted: wanted.to_owned() });
        };
        if member.this {
            return Err(MemberError::Itself { node });
        }
        if member.state == MemberState::Up {
            return Err(MemberError::IsUp { node, name: member.name });
        }
        match self.enter().retire(node) {
            Reply::Written { .. } => Ok(MemberStatus { state: MemberState::Retired, ..member }),
            Reply::Unwritable => {
                Err(MemberError::Unwritable { why: self.refuses_writes().unwrap_or_default() })
            }
            _ if member.state == MemberState::Retired => Ok(member),
            _ => Err(MemberError::Unknown { wanted: wanted.to_owned() }),
        }
    }

    /// Leaves the cluster: takes no more writes, and waits until a peer holds all that this node has
    /// written. Whoever runs the node hears of it by [`Node::left`] and closes it.
    ///
    /// # Errors
    /// When no peer is up, or none holds it in time. The node goes on as before then.
    ///
    /// A partitioned node first moves all its replicas away, so `within` must allow for copying them. It
    /// returns [`LeaveError::Alone`] if fewer nodes would remain than a shard has replicas.
    pub async fn leave(&self, within: Duration) -> Result<(), LeaveError> {
        match self.leaves_by_moves() {
            true => self.leave_by_moves(within).await,
            false => self.leave_roster(within).await,
        }
    }

    /// Leaves the only shard, or the control shard.
    pub(super) async fn leave_roster(&self, within: Duration) -> Result<(), LeaveError> {
        let leaving = &self.host().leaving;
        let begun = leaving.stage.compare_exchange(
            Leaving::STAYS,
            Leaving::BEGUN,
            Ordering::AcqRel,
            Ordering::Acquire,
        );
        if begun.is_err() {
            return Err(LeaveError::Leaving);
        }
        // Whoever asked may go away meanwhile, and then the node stays.
        let mut stays = Stays(Some((self, leaving)));
        let covered = self.hand_over(within).await;
        if covered.is_ok() {
            stays.0 = None;
            leaving.go(Leaving::LEFT);
        }
        covered
    }

    /// Says that this node has left if it ends for good: what keeps nothing on disk comes back as another member,
    /// and for this one the others would wait. Who votes stays, as the log counts on it.
    ///
    /// Nobody waits for an answer: it is pushed, and a node that is closed lets its pushes drain. Without
    /// eager pushes nobody hears of it.
    pub(super) fn leave_for_good(&self) {
        if self.replica().durable.is_none() && self.replica().takes_writes() {
            let mut entered = self.enter();
            if !entered.shard().has_vote() && entered.shard().peers().next().is_some() {
                entered.leave();
            }
        }
    }

    /// Waits until the node has left the cluster and is to be closed.
    pub async fn left(&self) {
        let leaving = &self.host().leaving;
        loop {
            let left = leaving.left.listen();
            if leaving.stage.load(Ordering::Acquire) == Leaving::LEFT {
                return;
            }
            left.await;
        }
    }

    async fn hand_over(&self, within: Duration) -> Result<(), LeaveError> {
        let deadline = Instant::now() + within;
        if self.enter().shard().peers().count() == 0 {
            return Err(LeaveError::Alone);
        }
        let missed = self.enter().shard().voters_missed();
        if !missed.is_empty() {
            return Err(LeaveError::Needed { missed });
        }
        // First what it has written, then that it goes: nobody may forget it before.
        for says_so in [false, true] {
            if says_so {
                self.enter().leave();
            }
            // All that is here: what it wrote in earlier lives, and what only it has of others.
            let vector = self.enter().shard().vector().clone();
            if !self.is_copied(&vector, || deadline).await {
                return Err(LeaveError::NotCovered { within });
            }
        }
        // It votes until the others have decided, with its help, that they need it no more, and know all that was
        // decided with its vote.
        while self.enter().shard().has_vote() {
            if Instant::now() >= deadline {
                return Err(LeaveError::StillVotes { within });
            }
            Timer::after(VOTE_LOOK_INTERVAL).await;
        }
        Ok(())
    }
}

/// A whole name tells more than the first digits of an id; and of several with one name, as a machine leaves them
/// that lost its directory, the one is meant that is away.
fn find(mut found: Vec<MemberStatus>, wanted: &str) -> Result<MemberStatus, MemberError> {
    let is_named = |member: &MemberStatus| !wanted.is_empty() && member.name == wanted;
    let is_away = |member: &MemberStatus| is_named(member) && member.state == MemberState::Down;
    let prefix = wanted.to_ascii_lowercase();
    if found.iter().any(is_away) {
        found.retain(is_away);
    } else if found.iter().any(is_named) {
        found.retain(is_named);
    } else {
        found.retain(|member| !prefix.is_empty() && member.node.starts_with(&prefix));
    }
    let wanted = wanted.to_owned();
    match (found.pop(), found.is_empty()) {
        (None, _) => Err(MemberError::Unknown { wanted }),
        (Some(only), true) => Ok(only),
        (Some(last), false) => {
            let all = found.into_iter().chain([last]).take(CANDIDATES_MAX);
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

    /// A member is found by its name, or by as many digits of its id as tell it from the others.
    #[test]
    fn members_are_found_by_name_or_beginning() {
        let members = vec![member(0xab << 120, "ada"), member(0xac << 120, "eve")];
        let found = |wanted: &str| find(members.clone(), wanted).map(|member| member.name);
        assert_eq!(found("ab").as_deref(), Ok("ada"));
        assert_eq!(found("AC00").as_deref(), Ok("eve"));
        assert_eq!(found(&members[0].node).as_deref(), Ok("ada"));
        let error = found("a").unwrap_err().to_string();
        assert!(error.contains("(ada)") && error.contains("(eve)"), "{error}");
        assert_eq!(found("eve").as_deref(), Ok("eve"));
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
