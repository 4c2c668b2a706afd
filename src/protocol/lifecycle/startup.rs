//! Tracks a node from its start until it is ready: it connects to its peers, catches up, and becomes a voter if it
//! should.
//!
//! Start-up goes through the `Stage`s. It ends only when the node has the cluster's data and, if it should vote, is an
//! up-to-date voter. In a rolling restart, the operator can then safely stop the next node. Start-up never begins
//! again, so a healthy node does not turn unready because a peer is down.
//!
//! A node that finds no peer reports that it is ready after a timeout. It stays in the first stage, though, so its
//! start-up continues if a peer appears. If it is empty and has a `Referral`, it serves no keys meanwhile
//! (`strong::mode::first_peer`).
//!
//! A starting node may *replace* an earlier member, for example its own former identity after it has lost its data.
//! Once it has caught up, it retires that member.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::wire::declaration::Dialect;
use crate::protocol::wire::declaration::Site;

/// How long after its first link a node waits for links to the other members, before it goes on without them. A node
/// with a data directory also waits this long for its first peer.
const LINK_WAIT: Duration = Duration::from_secs(3);

/// How long an in-memory node waits for its first peer, before it assumes that it is the first node of a new cluster.
/// This exceeds a peer's longest pause between two attempts to connect.
const FIRST_PEER_WAIT: Duration = Duration::from_secs(8);

/// How long a node in eventual mode waits to become a voter. In that mode it can serve without being one, and it might
/// wait forever if the other voters are lost.
const VOTE_WAIT: Duration = Duration::from_secs(30);

/// How the operator started a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Launch {
    /// Where the node runs: its address and data directory.
    pub(crate) site: Site,
    /// When the process started. A new member dates its membership from then, and long-standing members are preferred
    /// as voters. `None` where that does not apply, as in a data shard.
    pub(crate) started_at: Option<WallTime>,
    /// What tells the node that it is not meant to run alone. `None` in a data shard.
    pub(crate) referral: Option<Referral>,
    /// The explicit `--consistency`.
    pub(crate) consistency_flag: Option<Mode>,
    /// How many members a new strong cluster waits for, if fewer than `Config::voters`.
    pub(crate) initial_voter_count: Option<usize>,
    /// Whether this is a replica of a data shard in a partitioned cluster. The placement table then decides who the
    /// members are, so this node replaces none by itself.
    pub(crate) is_data_shard: bool,
    /// The interval at which the node checks for origins to fold; `None` if it starts no folds, and only applies those
    /// of other nodes.
    pub(crate) fold_interval: Option<Duration>,
    /// `--backlog-size`.
    pub(crate) backlog_size: Option<usize>,
    /// Random bytes from the system, which seed the consensus library.
    pub(crate) entropy: [u8; 32],
    /// How this build runs scripts, so that members can detect that their results might differ.
    pub(crate) dialect: Option<&'static Dialect>,
}

/// How the operator has referred a node to other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Referral {
    /// It has a peer address other than its own, or looks for peers with a secret that it has not made. Those peers may
    /// be as new as this node.
    Peer,
    /// It has redeemed an invitation, so its cluster exists already.
    Invitation,
}

/// Why a starting node is not ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Unready {
    #[error("starting: has met no peer yet")]
    Alone,
    #[error("starting: connecting to the other members")]
    Linking,
    #[error("starting: catching up on writes from its peers")]
    Behind,
    #[error("starting: not yet an up-to-date voter")]
    NotVoting,
    #[error("starting: the consistency mode is being switched")]
    Switching,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The node has no peer.
    Alone {
        since: Time,
    },
    /// The node has a peer, and is opening its links and catching up.
    Linking {
        since: Time,
    },
    /// The node has the cluster's roster and data. It may still wait for its vote or for a mode switch.
    CaughtUp {
        since: Time,
    },
    Ready,
}

/// The state of start-up.
#[derive(Clone, Debug)]
pub(crate) struct Startup {
    launch: Launch,
    stage: Stage,
    /// Whether this identity has never been in a roster.
    is_new: bool,
    /// The peers that were linked during start-up. A peer that runs at the same time as this node cannot be its former
    /// identity, so this node does not replace any of them.
    met_peers: BTreeSet<NodeId>,
    /// The members that this node replaces. It retires them as soon as it is linked to a majority.
    members_to_retire: Vec<NodeId>,
}

/// The facts on which start-up depends.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StartupView {
    pub(crate) has_peer: bool,
    /// Whether any link is *open*: the handshakes are done, and it carries writes in both directions.
    pub(crate) has_open_link: bool,
    /// Whether the links to all members and peers are open.
    pub(crate) has_all_links: bool,
    /// Whether the roster has several active members.
    pub(crate) has_several_members: bool,
    pub(crate) has_data: bool,
    /// Whether the node has a data directory.
    pub(crate) is_durable: bool,
    /// Whether the node is resyncing, or knows of writes that it has yet to fetch.
    pub(crate) is_catching_up: bool,
    /// Whether this node should be an up-to-date voter and is not.
    pub(crate) is_voting_pending: bool,
    pub(crate) is_strong: bool,
    /// Whether a mode switch is running or about to begin. Start-up waits for it.
    pub(crate) is_switch_due: bool,
    /// Whether the node's `--consistency strong` makes it wait for strong mode to begin, for example until enough
    /// initial voters have started. That alone does not make it unready. But it stays in `Stage::CaughtUp`, so its
    /// start-up continues once the others arrive.
    pub(crate) awaits_strong: bool,
}

impl Startup {
    pub(crate) fn new(now: Time, launch: Launch, is_new: bool) -> Self {
        Self {
            launch,
            stage: Stage::Alone { since: now },
            is_new,
            met_peers: BTreeSet::new(),
            members_to_retire: Vec::new(),
        }
    }

    pub(crate) fn launch(&self) -> &Launch {
        &self.launch
    }

    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(crate) fn has_met(&self, node: NodeId) -> bool {
        self.met_peers.contains(&node)
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        matches!(self.stage, Stage::CaughtUp { .. } | Stage::Ready)
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.stage == Stage::Ready
    }

    pub(crate) fn members_to_retire(&self) -> &[NodeId] {
        &self.members_to_retire
    }

    pub(crate) fn set_members_to_retire(&mut self, nodes: Vec<NodeId>) {
        self.members_to_retire = nodes;
    }

    /// Whether there is anything to do now: a stage for `advance` to check, or a member to retire.
    pub(crate) fn is_starting(&self, has_peer: bool) -> bool {
        match self.stage {
            Stage::Alone { .. } => has_peer,
            Stage::Linking { .. } | Stage::CaughtUp { .. } => true,
            Stage::Ready => !self.members_to_retire.is_empty(),
        }
    }

    /// Returns the reason why the node is not ready, if any.
    ///
    /// In strong mode, a node that has met all conditions still reports `NotVoting` until the next `advance` has moved
    /// it to `Stage::Ready`. Until then it may fall behind as a voter again, for example when the primary changes.
    /// Without this rule it could report ready, and then unready again.
    pub(crate) fn unready_reason(&self, now: Time, view: &StartupView) -> Option<Unready> {
        let awaits_advance =
            matches!(self.stage, Stage::CaughtUp { .. }) && view.is_strong && !view.awaits_strong;
        self.awaited_condition(now, view).or(awaits_advance.then_some(Unready::NotVoting))
    }

    /// Returns what the node is waiting for in its present stage, if anything.
    pub(crate) fn awaited_condition(&self, now: Time, view: &StartupView) -> Option<Unready> {
        match self.stage {
            Stage::Ready => None,
            Stage::Alone { since } if !view.has_peer => {
                let timeout = if !view.is_durable {
                    FIRST_PEER_WAIT
                } else if !view.has_several_members && view.has_data {
                    // The node has run alone before, so it expects no peer.
                    Duration::ZERO
                } else {
                    LINK_WAIT
                };
                (now.since(since) < timeout).then_some(Unready::Alone)
            }
            _ if view.is_catching_up => Some(Unready::Behind),
            Stage::Alone { .. } | Stage::Linking { .. } => Some(Unready::Linking),
            Stage::CaughtUp { since }
                if view.is_voting_pending && (view.is_strong || now.since(since) < VOTE_WAIT) =>
            {
                Some(Unready::NotVoting)
            }
            Stage::CaughtUp { .. } => view.is_switch_due.then_some(Unready::Switching),
        }
    }

    /// Moves on to the next stage if its conditions are met. `peers` are the linked peers. Returns whether this node
    /// has just reached `Stage::CaughtUp`.
    pub(crate) fn advance(
        &mut self,
        now: Time,
        peers: impl Iterator<Item = NodeId>,
        view: &StartupView,
    ) -> bool {
        self.met_peers.extend(peers);
        self.members_to_retire.retain(|node| !self.met_peers.contains(node));
        let had_caught_up = self.has_caught_up();
        if let Stage::Alone { .. } = self.stage {
            self.stage = Stage::Linking { since: now };
        }
        let has_linked = |since| {
            view.has_open_link
                && !view.is_catching_up
                && (view.has_all_links || now.since(since) >= LINK_WAIT)
        };
        self.stage = match self.stage {
            // The node has lost its last peer. Normally it is then alone again, and turns ready after a timeout. But a
            // new node that has already learned of other members may have only part of their data. It stays in
            // `Linking`, and so unready, until a peer is back.
            Stage::Linking { .. }
                if !(view.has_peer || self.is_new && view.has_several_members) =>
            {
                Stage::Alone { since: now }
            }
            Stage::Linking { since } if has_linked(since) => Stage::CaughtUp { since: now },
            Stage::CaughtUp { .. }
                if !view.awaits_strong && self.awaited_condition(now, view).is_none() =>
            {
                Stage::Ready
            }
            stage => stage,
        };
        self.has_caught_up() && !had_caught_up
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_startup(is_new: bool) -> Startup {
        let site = Site { address: ([127, 0, 0, 1], 7400).into(), directory: None };
        Startup::new(
            Time::START,
            Launch {
                site,
                started_at: None,
                referral: None,
                consistency_flag: None,
                initial_voter_count: None,
                is_data_shard: false,
                fold_interval: None,
                backlog_size: None,
                entropy: [0; 32],
                dialect: None,
            },
            is_new,
        )
    }

    #[test]
    fn a_node_is_ready_after_linking_catching_up_and_voting() {
        let (mut startup, now) = (new_startup(true), Time::START);
        let mut view = StartupView { has_peer: true, is_strong: true, ..StartupView::default() };
        // Returns whether the node has just joined, and why it is not ready.
        let mut step = |view: &StartupView| {
            (startup.advance(now, [NodeId(2)].into_iter(), view), startup.unready_reason(now, view))
        };
        assert_eq!(step(&view), (false, Some(Unready::Linking)));
        (view.has_open_link, view.has_all_links, view.is_catching_up) = (true, true, true);
        assert_eq!(step(&view), (false, Some(Unready::Behind)));
        (view.is_catching_up, view.is_voting_pending) = (false, true);
        assert_eq!(step(&view), (true, Some(Unready::NotVoting)));
        view.is_voting_pending = false;
        assert_eq!(
            startup.unready_reason(now, &view),
            Some(Unready::NotVoting),
            "not before the next step"
        );
        assert!(!startup.advance(now, [NodeId(2)].into_iter(), &view));
        view.is_voting_pending = true;
        assert_eq!(startup.unready_reason(now, &view), None);
        assert!(startup.is_ready() && startup.has_met(NodeId(2)));
    }

    #[test]
    fn a_lone_node_waits_longer_without_a_disk() {
        let unready = |is_durable, waited| {
            new_startup(false).unready_reason(
                Time::START + waited,
                &StartupView { is_durable, ..StartupView::default() },
            )
        };
        assert_eq!(unready(true, LINK_WAIT), None);
        assert_eq!(unready(false, LINK_WAIT), Some(Unready::Alone));
        assert_eq!(unready(false, FIRST_PEER_WAIT), None);
    }
}
