//! A node's way from its start to full membership: link, catch up, replace its predecessor, vote.
//!
//! Start-up ends once the cluster can lose another node. It never begins again, so a healthy node does not
//! turn unready because a peer is down.

use std::collections::BTreeSet;
use std::time::Duration;

use super::boundary::Output;
use super::id::NodeId;
use super::operation::Mode;
use super::roster::{Declaration, Site};
use super::shard::Shard;
use super::time::Time;

/// How long after its first link a node waits for the other members before it takes them for absent.
const LINK_TIME: Duration = Duration::from_secs(3);

/// How long an in-memory node waits to be found before it takes itself for the first of a new cluster:
/// longer than the longest pause between two dials of a peer.
const REDIAL_TIME: Duration = Duration::from_secs(8);

/// How long a node in eventual mode waits to become a voter. It serves without that, and the voters may be lost.
const VOTE_TIME: Duration = Duration::from_secs(30);

/// How the operator started a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Launch {
    pub(crate) site: Site,
    /// The explicit `--consistency`.
    pub(crate) flag: Option<Mode>,
    /// How many members a new strong cluster waits for, if fewer than `Config::voters`.
    pub(crate) initial_voters: Option<usize>,
    /// Random bytes from the system, which seed the consensus library.
    pub(crate) entropy: [u8; 32],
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
    Alone {
        since: Time,
    },
    Linking {
        since: Time,
    },
    /// The node has the cluster's roster and data.
    Joined {
        since: Time,
    },
    Ready,
}

/// The state of start-up.
#[derive(Debug)]
pub(super) struct Startup {
    launch: Launch,
    stage: Stage,
    /// Whether this identity has never been in a roster.
    is_new: bool,
    /// Peers linked during start-up. They ran beside this node, so it does not replace them.
    met: BTreeSet<NodeId>,
    /// Members to retire as soon as a majority is linked.
    replaces: Vec<NodeId>,
}

impl Shard {
    /// Tells a shard how it was started, before its first input. Without this call it follows no flag,
    /// replaces no member and is always ready.
    pub(crate) fn launch(&mut self, now: Time, launch: Launch, output: &mut Output) {
        self.startup = Some(Startup {
            launch,
            stage: Stage::Alone { since: now },
            is_new: !self.roster.members.contains_key(&self.config.node),
            met: BTreeSet::new(),
            replaces: Vec::new(),
        });
        self.store_flag(output);
    }

    /// Says why start-up has not finished.
    pub(crate) fn unready(&self, now: Time) -> Option<Unready> {
        match self.startup.as_ref()?.stage {
            Stage::Ready => None,
            Stage::Alone { since } if self.peers().next().is_none() => {
                let is_standalone = self.roster.actives().count() <= 1 && !self.vector.is_empty();
                let patience = match self.keeps_records() {
                    true if is_standalone => Duration::ZERO,
                    true => LINK_TIME,
                    false => REDIAL_TIME,
                };
                (now.since(since) < patience).then_some(Unready::Alone)
            }
            _ if self.is_catching_up() => Some(Unready::Behind),
            Stage::Alone { .. } | Stage::Linking { .. } => Some(Unready::Linking),
            Stage::Joined { since }
                if self.owes_vote() && (self.has_log() || now.since(since) < VOTE_TIME) =>
            {
                Some(Unready::NotVoting)
            }
            Stage::Joined { .. } => self.is_switch_due().then_some(Unready::Switching),
        }
    }

    pub(super) fn launched(&self) -> Option<&Launch> {
        self.startup.as_ref().map(|startup| &startup.launch)
    }

    /// Whether this node has learned the cluster's state since its start.
    pub(super) fn has_joined(&self) -> bool {
        self.startup
            .as_ref()
            .is_some_and(|it| matches!(it.stage, Stage::Joined { .. } | Stage::Ready))
    }

    /// What this node's roster entry declares.
    pub(super) fn declaration(&self) -> Option<Declaration> {
        Some(Declaration { site: Some(self.launched()?.site), ..self.flag_declaration() })
    }

    /// Whether [`Self::advance_startup`] has work to do.
    pub(super) fn is_starting(&self) -> bool {
        self.startup.as_ref().is_some_and(|startup| match startup.stage {
            Stage::Alone { .. } => self.peers().next().is_some(),
            Stage::Linking { .. } | Stage::Joined { .. } => true,
            Stage::Ready => !startup.replaces.is_empty(),
        })
    }

    pub(super) fn advance_startup(&mut self, now: Time, output: &mut Output) {
        let peers: Vec<_> = self.peers().collect();
        let (true, Some(startup)) = (self.is_starting(), &mut self.startup) else { return };
        startup.met.extend(peers);
        let mut replaces = std::mem::take(&mut startup.replaces);
        replaces.retain(|node| !startup.met.contains(node));
        let is_new = startup.is_new;
        let stage = match startup.stage {
            Stage::Alone { .. } => Stage::Linking { since: now },
            stage => stage,
        };
        let stage = match stage {
            // A new node that lost its donor has only part of the data, and waits for a member.
            Stage::Linking { .. }
                if self.peers().next().is_none()
                    && !(is_new && self.roster.actives().count() > 1) =>
            {
                Stage::Alone { since: now }
            }
            Stage::Linking { since } if self.has_linked(now.since(since)) => {
                replaces = self.succeed_predecessors(output);
                Stage::Joined { since: now }
            }
            Stage::Joined { .. } if self.unready(now).is_none() => Stage::Ready,
            stage => stage,
        };
        if self.unready(now) == Some(Unready::NotVoting) {
            // Only a voter's handshake says that a change of the voter set is complete.
            let voters: Vec<_> = self.peers().filter(|peer| self.votes(*peer)).collect();
            voters.into_iter().for_each(|voter| self.ask_greeting(now, voter, output));
        }
        if self.fill.is_none() && self.replace(now, &replaces, output) {
            replaces.clear();
        }
        if let Some(startup) = &mut self.startup {
            (startup.stage, startup.replaces) = (stage, replaces);
        }
    }

    fn is_catching_up(&self) -> bool {
        self.fill.is_some() || self.backlog() > 0
    }

    fn has_linked(&self, waited: Duration) -> bool {
        let members = self.roster.actives().map(|(node, _)| node);
        let has_all = members.chain(self.peers()).all(|node| self.is_open_to(node));
        self.peers().any(|peer| self.is_open_to(peer))
            && !self.is_catching_up()
            && (has_all || waited >= LINK_TIME)
    }

    /// Takes over the flag of the latest predecessor, and returns the members to retire.
    fn succeed_predecessors(&mut self, output: &mut Output) -> Vec<NodeId> {
        let Some(Startup { launch, is_new, met, .. }) = &self.startup else { return Vec::new() };
        let mut nodes = self.predecessors(launch.site, *is_new);
        nodes.retain(|node| !met.contains(node));
        let recency = |node: &NodeId| {
            (self.roster.active(*node).is_some(), self.roster.members.get(node).map(|it| it.0))
        };
        let latest = nodes.iter().copied().max_by_key(recency);
        if nodes.is_empty() && *is_new && self.has_log() && self.links_most_voters() {
            // Whatever its name, a newcomer takes the place of a voter that is down. In strong mode that
            // voter accepts no writes on its own.
            let mut members = self.roster.actives().map(|(node, _)| node);
            nodes.extend(
                members.find(|it| self.votes(*it) && !self.is_linked(*it) && !met.contains(it)),
            );
        }
        self.inherit_flag(latest, output);
        nodes
    }
}
