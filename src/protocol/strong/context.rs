//! The interface through which the parts of `Control` access the replica. Those parts manage the voter set, the mode
//! switch, the generations and the late writes.
//!
//! Their queries take a [`View`], and their changes take a [`Context`]. A *step* is one call into one of those parts
//! with a `Context`. A step gets work done in three ways:
//!
//! - It calls the log and the client requests directly.
//! - It queues other work of strong mode, such as entering an epoch, as a [`FollowUp`]. That runs right after the step.
//! - It queues work for the shard as an [`Effect`]. That runs after the whole input is handled.

use std::collections::{BTreeMap, BTreeSet};

use super::log::Log;
use super::requests::Requests;
use crate::protocol::gossip::Gossip;
use crate::protocol::lifecycle::roster::Roster;
use crate::protocol::lifecycle::startup::{Launch, Startup};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::majority::Tally;
use crate::protocol::model::stamp::{Epoch, Lamport};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::strong::event::Effect;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Voter;
use crate::protocol::wire::strong_message::{StrongEvent, StrongMessage};

/// Read access to the replica's data, links, roster and log.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) state: &'a Replicated,
    pub(crate) gossip: &'a Gossip,
    pub(crate) roster: &'a Roster,
    /// The node's start-up flags and progress. `None` until the shard is launched.
    pub(crate) startup: Option<&'a Startup>,
    pub(super) hard_state: &'a HardState,
    pub(super) log: &'a Log,
}

/// Access to the replica's components for one step that changes them.
pub(crate) struct Context<'a> {
    pub(crate) now: Time,
    pub(crate) state: &'a mut Replicated,
    pub(crate) gossip: &'a mut Gossip,
    pub(crate) roster: &'a Roster,
    pub(crate) startup: Option<&'a Startup>,
    pub(crate) hard_state: &'a mut HardState,
    pub(crate) log: &'a mut Log,
    pub(crate) requests: &'a mut Requests,
    pub(crate) output: &'a mut Output,
    /// The work to run after this step.
    pub(super) follow_ups: Vec<FollowUp>,
    pub(super) effects: &'a mut Vec<Effect>,
}

/// Work within strong mode that follows a step.
#[derive(Debug)]
pub(super) enum FollowUp {
    /// Send a message to a member, which may be this one.
    Send(NodeId, StrongMessage),
    /// Like `Send`, once all records so far are durable.
    SendDurably(NodeId, StrongMessage),
    /// Open anti-entropy rounds with these members, to fetch their writes.
    Fetch(Vec<NodeId>),
    /// Begin the epoch that the ledger names.
    EnterEpoch,
    /// Write the hard state to the journal.
    RecordHardState,
    /// Advance the pending switch requests.
    AdvanceSwitch,
    /// Refuse the pending switch requests, because these members are unreachable.
    FailSwitch(Vec<NodeId>),
}

/// The version vector and Lamport counter that each fenced member has reported.
pub(crate) type VectorReports = BTreeMap<NodeId, (VersionVector, Lamport)>;

/// Adds a member's report. Vectors of different folds cannot be merged, so this drops the reports from before the
/// latest fold, and the caller requests them again.
pub(crate) fn record_report(
    reports: &mut VectorReports,
    peer: NodeId,
    vector: VersionVector,
    lamport: Lamport,
) {
    reports.insert(peer, (vector, lamport));
    // A vector's `floor` is a number that rises with each fold, so the greatest one identifies the latest fold.
    let latest_floor = reports.values().map(|(vector, _)| vector.floor()).max();
    reports.retain(|_, (vector, _)| vector.is_empty() || Some(vector.floor()) == latest_floor);
}

/// The union of the reported vectors, and the greatest counter.
pub(crate) fn merge_reports(reports: &VectorReports) -> (VersionVector, Lamport) {
    let (mut base, mut lamport) = (VersionVector::default(), Lamport(0));
    for (vector, reported_lamport) in reports.values() {
        base.merge(vector);
        lamport = lamport.max(*reported_lamport);
    }
    (base, lamport)
}

/// The most members with which `Context::fetch_from` opens rounds at once.
const FETCH_SOURCES_MAX: usize = 16;

impl<'a> View<'a> {
    /// How the operator started this node.
    pub(crate) fn launch(self) -> Option<&'a Launch> {
        self.startup.map(Startup::launch)
    }

    /// Whether this node has linked with the cluster and caught up since its start.
    pub(crate) fn has_caught_up_since_start(self) -> bool {
        self.startup.is_some_and(Startup::has_caught_up)
    }

    /// The active members and this node, except those in `without`.
    pub(crate) fn members_without(self, without: &[NodeId]) -> Vec<NodeId> {
        let members =
            self.roster.active_members().map(|(node, _)| node).chain([self.state.config().node]);
        let members: BTreeSet<_> = members.filter(|node| !without.contains(node)).collect();
        members.into_iter().collect()
    }

    /// Counts the active members, this one included, for which `is_counted` returns true. The tally also notes which
    /// members are resting, that is, have announced a clean stop.
    pub(crate) fn tally(self, is_counted: impl Fn(NodeId) -> bool) -> Tally {
        Tally::of(self.members_without(&[]), |node| self.roster.rests(node), is_counted)
    }

    /// Whether `node` is this node, or exchanges writes with it in both directions.
    pub(crate) fn exchanges_writes_with(self, node: NodeId) -> bool {
        node == self.state.config().node
            || self
                .gossip
                .peers()
                .live(node)
                .is_some_and(|link| link.accepts_writes && link.sends_writes)
    }

    /// Whether a live peer has said that it is resyncing.
    pub(crate) fn is_peer_resyncing(self, peer: NodeId) -> bool {
        self.gossip.peers().live(peer).is_some_and(|link| link.awaits_full_copy)
    }

    /// Whether `node` is in the ledger's voter set.
    pub(crate) fn is_voter(self, node: NodeId) -> bool {
        self.hard_state.ledger.voter_of(node).is_some()
    }

    /// Whether this node has links to a majority of the voters; see `Log::has_quorum`.
    pub(crate) fn has_quorum(self) -> bool {
        self.log.has_quorum(self.state, self.gossip.peers(), self.hard_state)
    }

    /// The nodes that vote on the next slot, followed by each later voter set that this voter knows of.
    #[cfg(feature = "cli")]
    pub(crate) fn deciding_voters(self) -> Vec<Vec<NodeId>> {
        let Self { log, hard_state, .. } = self;
        let configurations =
            log.group().into_iter().flat_map(|group| group.configurations(hard_state.ledger.slot));
        configurations
            .map(|voters| voters.iter().filter_map(|voter| hard_state.node_of(*voter)).collect())
            .collect()
    }

    /// Whether this member is the only voter in its ledger, but has lost that voter id or no longer follows the log.
    pub(crate) fn has_lost_only_vote(self) -> bool {
        self.hard_state.has_lost_only_vote(self.state.config().node)
    }

    /// The voter id under which the voter set lists this node, if the node no longer has that id, as after losing its
    /// consensus records.
    pub(crate) fn lost_voter_id(self) -> Option<Voter> {
        let voter_id = self.hard_state.ledger.voter_of(self.state.config().node);
        voter_id.filter(|voter_id| Some(*voter_id) != self.hard_state.voter)
    }

    /// Whether this member has promised to write nothing more in the present epoch.
    pub(crate) fn is_fenced(self) -> bool {
        self.hard_state.fenced > self.state.epoch()
    }

    /// Whether a recovery is still merging the survivors' data.
    pub(crate) fn is_recovering(self) -> bool {
        self.hard_state.lineage.merging.is_some()
    }

    /// How many times this cluster was recovered or restored into a new directory.
    pub(crate) fn generation(self) -> u32 {
        self.hard_state.lineage.generation.number
    }

    /// The last epoch in which strong mode began.
    pub(crate) fn last_strong_epoch(self) -> Option<Epoch> {
        self.hard_state.ledger.opened.as_ref().map(|strong_epoch| strong_epoch.epoch)
    }
}

impl Context<'_> {
    pub(crate) fn view(&self) -> View<'_> {
        let Self { state, gossip, roster, startup, hard_state, log, .. } = self;
        View { state, gossip, roster, startup: *startup, hard_state, log }
    }

    /// Queues work to run after this step.
    pub(super) fn defer(&mut self, follow_up: FollowUp) {
        self.follow_ups.push(follow_up);
    }

    /// Queues work for the shard.
    pub(super) fn emit(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(crate) fn record_hard_state(&mut self) {
        self.state.record_hard_state(self.hard_state, self.output);
    }

    /// Sends a message to a peer at once.
    pub(crate) fn send(&mut self, to: NodeId, message: StrongMessage) {
        self.log.send_message(self.state, to, message, self.output);
    }

    /// Gives up this node's voter id for good, and emits `reason`.
    pub(crate) fn forget_voter(&mut self, reason: StrongEvent) {
        self.requests.requeue_reads();
        self.log.forget_voter(self.state, self.hard_state, reason, self.output);
    }

    /// Stops this member's own writes until `epoch` has begun. `members` are those that take part in the switch.
    pub(crate) fn fence(&mut self, epoch: Epoch, members: &[NodeId]) {
        if self.hard_state.fenced != epoch || self.hard_state.fenced_with != members {
            self.hard_state.fence(epoch, members);
            // A write is late if it has missed a switch to strong mode. The next strong epoch begins with all data of
            // the fenced members, which now include this one, so none of its writes is late any more.
            let has_late_writes = false;
            self.hard_state.set_has_late_writes(has_late_writes);
            self.state.store_mut().set_late(None);
            // Stop any repair of damaged cells. The switch relies on what this member reports about its data, and a
            // repair could change cells after that report.
            self.gossip.give_up_repair();
            self.record_hard_state();
            self.output.emit_strong(StrongEvent::Fenced { epoch });
        }
    }

    /// Opens anti-entropy rounds with up to `FETCH_SOURCES_MAX` of these members, to fetch their writes. It skips those
    /// that are down or are already sending a delta.
    pub(crate) fn fetch_from(&mut self, mut members: Vec<NodeId>) {
        members.retain(|node| {
            self.gossip.peers().live(*node).is_some() && !self.gossip.is_receiving_from(*node)
        });
        for node in members.into_iter().take(FETCH_SOURCES_MAX) {
            self.gossip.open_round(self.state, self.now, node, self.output);
        }
    }
}

/// A node without a shard, for tests of a single component.
#[cfg(test)]
pub(crate) mod fixture {
    use std::time::Duration;

    use super::*;
    use crate::protocol::model::config::Config;
    use crate::protocol::model::id::Origin;

    pub(crate) const OWN: NodeId = NodeId(1);

    /// Owns everything that a `Context` borrows.
    pub(crate) struct Parts {
        pub(crate) now: Time,
        pub(crate) hard_state: HardState,
        pub(crate) output: Output,
        state: Replicated,
        gossip: Gossip,
        roster: Roster,
        log: Log,
        requests: Requests,
        effects: Vec<Effect>,
    }

    impl Parts {
        /// An empty node, [`OWN`], without peers.
        pub(crate) fn new() -> Self {
            let state = Replicated::empty(Config::new(OWN, Origin(1), 7));
            Self {
                now: Time::START,
                hard_state: HardState::default(),
                output: Output::default(),
                roster: Roster::load(state.config(), state.store()),
                state,
                gossip: Gossip::default(),
                log: Log::default(),
                requests: Requests::default(),
                effects: Vec::new(),
            }
        }

        pub(crate) fn link(&mut self, peer: NodeId) {
            self.gossip.link_up(&self.state, self.now, peer, Duration::from_millis(1));
        }

        /// Borrows the parts for one step, and forgets the effects of earlier steps.
        pub(crate) fn context(&mut self) -> Context<'_> {
            let Self { now, hard_state, output, state, gossip, roster, log, requests, effects } =
                self;
            effects.clear();
            Context {
                now: *now,
                state,
                gossip,
                roster,
                startup: None,
                hard_state,
                log,
                requests,
                output,
                follow_ups: Vec::new(),
                effects,
            }
        }
    }
}
