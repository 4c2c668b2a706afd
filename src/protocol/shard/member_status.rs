//! Queries on a shard about the members, start-up and the completeness of this replica's data.
//!
//! Some names from other modules need a word:
//!
//! - `gossip.full_copy_source()` is the peer whose full copy this node is fetching, if any.
//! - `HardState::is_unsynced` records durably that a long catch-up is incomplete.

use super::Shard;
use crate::protocol::lifecycle::startup::{Launch, Referral, Startup, StartupView, Unready};
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::replica_state::MissingData;
use crate::protocol::model::time::Time;
use crate::protocol::state::why::Writer;
use crate::protocol::strong::{mode, voters};
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::declaration::Declaration;
use crate::protocol::wire::member::{Handshake, State};

impl Shard {
    /// How the operator started this node.
    pub(crate) fn launch_options(&self) -> Option<&Launch> {
        self.view().launch()
    }

    /// Returns the node's referral while it is empty and waits for its first peer.
    pub(crate) fn pending_referral(&self) -> Option<Referral> {
        self.strong.switch().pending_referral()
    }

    /// Whether this replica was salvaged without the record of its voters, and has yet to learn its mode.
    pub(crate) fn has_forgotten_mode(&self) -> bool {
        self.strong.switch().has_forgotten_mode(self.view())
    }

    /// Whether the link to a member carries writes in both directions.
    pub(crate) fn is_open_to(&self, node: NodeId) -> bool {
        self.view().exchanges_writes_with(node)
    }

    /// Whether a peer belongs to another generation, or to a separate strong cluster.
    pub(crate) fn is_foreign(&self, peer: NodeId) -> bool {
        self.strong.generations().is_foreign(peer)
    }

    /// Whether the roster or a handshake shows that a peer belongs to this cluster. A link alone does not.
    pub(crate) fn is_cluster_member(&self, peer: NodeId) -> bool {
        self.strong.generations().has_same_history(peer)
            || self.roster.member(peer).is_some() && !self.is_foreign(peer)
    }

    /// The linked peers that belong to another cluster which still serves clients, with their names.
    pub(crate) fn separate_peers(&self) -> Vec<(NodeId, Option<String>)> {
        self.strong.generations().separate_peers(self.view())
    }

    /// Returns a warning if continuing without the absent members could split the cluster. Callers append it when they
    /// advise the operator to do that.
    pub(crate) fn split_warning(&self) -> Option<&'static str> {
        mode::split_warning(self.view())
    }

    /// Whether `is_in` holds for a majority of the active members. Resting members do not count, unless all of them
    /// rest.
    pub(crate) fn is_majority(&self, is_in: impl Fn(NodeId) -> bool) -> bool {
        self.roster.is_majority(&[], is_in)
    }

    /// The members that have set orphans aside, and how many.
    pub(crate) fn orphans_by_member(&self) -> impl Iterator<Item = (NodeId, usize)> {
        let staying = self.roster.members().filter(|(_, member)| member.state != State::Left);
        staying.filter_map(move |(node, _)| {
            Some((node, self.roster.declaration(node)?.orphans?.get()))
        })
    }

    /// The active members that shut down cleanly and are not linked.
    pub(crate) fn resting_members(&self) -> impl Iterator<Item = NodeId> {
        let members = self.roster.active_members().map(|(node, _)| node);
        members.filter(move |it| self.roster.rests(*it) && !self.gossip.is_linked(&self.state, *it))
    }

    /// The node that writes or wrote under an origin.
    pub(crate) fn writer_of(&self, origin: Origin) -> Writer {
        let writer = self.roster.writer(&self.state, origin);
        Writer { origin, node: writer.map(|(node, name)| (node, name.to_owned())) }
    }

    /// The cluster's wire level. Use a message or log operation of level N only if this is at least N.
    #[inline]
    pub(crate) fn wire_level(&self) -> u8 {
        self.state.level().get()
    }

    /// The highest wire level that each other active member supports, whether it is up or down.
    pub(crate) fn member_levels(&self) -> impl Iterator<Item = (NodeId, u8)> {
        let others =
            self.roster.active_members().filter(move |(node, _)| *node != self.state.config().node);
        others.map(move |(node, _)| (node, self.roster.levels(node).max))
    }

    /// Whether this node can trust its roster to list all members. Only then may it raise the wire level, because a
    /// member that it does not know of might not support the next one.
    ///
    /// That is so if the node has caught up with its cluster, if it takes part in a mode switch whose members are all
    /// in its roster, or if it expects no peers and has finished its start-up. It is never so while the node resyncs or
    /// leaves.
    pub(crate) fn knows_all_members(&self, now: Time) -> bool {
        // `alone_after` is set only for a node that may begin a cluster by itself if it finds no peer.
        let expects_no_peers =
            self.launch_options().is_some() && self.state.config().alone_after.is_some();
        // A switch names the members that take part (`fenced_with`), so the roster is complete once it lists them. The
        // node must not wait for the end of its start-up then: the new epoch keeps the wire level at which it begins,
        // so the level has to rise before that.
        let is_listed = |node: &NodeId| self.roster.active_origin(*node).is_some();
        let is_switching = self.launch_options().is_some()
            && self.view().is_fenced()
            && self.hard_state().fenced_with.iter().all(is_listed);
        (self.view().has_caught_up_since_start()
            || is_switching
            || expects_no_peers && self.unready_reason(now).is_none())
            && self.state.may(Duty::Membership)
            && !self.roster.is_leaving()
    }

    /// Returns the declaration for this node's roster entry, in which it tells the other members about itself, or
    /// `None` before `launch`.
    pub(crate) fn declaration(&self) -> Option<Declaration> {
        let launch = self.launch_options()?;
        let (site, dialect) = (Some(launch.site), launch.dialect.cloned());
        let own = self.state.config().node;
        // A new member dates its membership from the start of its process. A known member keeps its date.
        let since =
            self.roster.member(own).map_or(launch.started_at, |_| self.roster.member_since(own));
        Some(self.roster.complete_declaration(Declaration {
            since,
            site,
            dialect,
            ..mode::flag_declaration(self.view())
        }))
    }

    /// Whether this node has only ever run alone and has collected tombstones, and now meets a cluster of several
    /// members with which it has no origin in common.
    ///
    /// No member of that cluster has the dots in this node's horizon, so every one of them would have to join this
    /// node's full copy. To spare them that, this node resyncs instead, which drops its horizon.
    pub(crate) fn has_unrelated_history(&self, handshake: &Handshake) -> bool {
        let is_unknown = |origin| self.state.causal_context().last_seq(origin, u64::MAX) == 0;
        !self.state.horizon().is_empty()
            && handshake.rank.members > 1
            && !handshake.wants_full_copy
            && self.roster.members().all(|(node, _)| node == self.state.config().node)
            && handshake.digest.0.iter().all(|(origin, _)| is_unknown(origin))
    }

    /// The reason why start-up has not finished.
    pub(crate) fn unready_reason(&self, now: Time) -> Option<Unready> {
        let startup = self.startup.as_ref().filter(|startup| !startup.is_ready())?;
        startup.unready_reason(now, &self.startup_view())
    }

    /// Returns why this replica is known to lack much of the data, if it does. Writes that only a retired member had do
    /// not count as missing.
    pub(crate) fn missing_data(&self) -> Option<MissingData> {
        let has_members = self.roster.active_members().count() > 1;
        if self.replica_state().is_behind() || !self.state.may(Duty::Export) {
            Some(MissingData::Syncing)
        } else if self.state.integrity().is_damaged() && has_members {
            Some(MissingData::Damaged)
        } else {
            (self.is_far_behind_a_member() || self.hard_state().is_unsynced && has_members)
                .then_some(MissingData::Unsynced)
        }
    }

    /// Whether a member that has sent a handshake since this node's start is still far ahead.
    fn is_far_behind_a_member(&self) -> bool {
        // Until this node has caught up with its cluster, its roster may be incomplete, so every peer counts.
        let is_awaited = |peer| {
            !self.view().has_caught_up_since_start()
                || self.roster.active_members().any(|(node, _)| node == peer)
        };
        self.gossip.peers_far_ahead(&self.state).any(is_awaited)
    }

    /// Records durably when a long catch-up begins and ends, so that the node still knows of it after a restart.
    ///
    /// Right after a restart no peer is known to be ahead, so the catch-up would seem to have ended. The record
    /// therefore changes only once a linked peer has reported its version vector (`has_target`).
    pub(super) fn record_catch_up(&mut self, output: &mut Output) {
        if (self.gossip.is_far_behind() || self.hard_state().is_unsynced)
            && self.gossip.has_target()
        {
            let is_unsynced = self.is_far_behind_a_member();
            self.strong.set_far_behind(&self.state, is_unsynced, output);
        }
    }

    /// Whether start-up has work to do.
    pub(crate) fn is_starting(&self) -> bool {
        self.startup.as_ref().is_some_and(|it| it.is_starting(self.peers().next().is_some()))
    }

    /// Returns the facts from which `Startup` decides whether start-up has finished.
    pub(crate) fn startup_view(&self) -> StartupView {
        let members = self.roster.active_members().map(|(node, _)| node);
        StartupView {
            has_peer: self.peers().next().is_some(),
            has_open_link: self.peers().any(|peer| self.is_open_to(peer)),
            has_all_links: members.chain(self.peers()).all(|node| self.is_open_to(node)),
            has_several_members: self.roster.active_members().count() > 1,
            has_data: !self.state.vector().is_empty(),
            is_durable: self.state.has_journal(),
            is_catching_up: self.state.integrity().is_resyncing()
                || self.gossip.full_copy_source().is_some()
                || self.gossip.missing_dot_count(&self.state) > 0,
            is_voting_pending: self.is_voter_setup_pending(),
            is_strong: self.is_strong_mode(),
            is_switch_due: self.strong.switch().is_switch_due(self.view(), self.strong.voters()),
            awaits_strong: self.awaits_strong(),
        }
    }

    /// Whether this member has yet to learn if it was left out of a switch, or which of its writes are orphans.
    pub(crate) fn may_gain_orphans(&self) -> bool {
        let has_yet_to_catch_up =
            !self.view().has_caught_up_since_start() && self.roster.active_members().count() > 1;
        self.is_resync_pending() || has_yet_to_catch_up
    }

    /// Whether a resync or a join is running or due, or late writes have yet to merge. `left_out` means that a resync
    /// is due because this member missed a switch.
    pub(crate) fn is_resync_pending(&self) -> bool {
        self.state.integrity().is_resyncing()
            || self.hard_state().left_out
            || self.gossip.full_copy_source().is_some()
            || self.hard_state().has_late_writes
    }

    /// Whether this replica can delete keys now: its data is current, and it serves writes.
    pub(crate) fn may_evict(&self) -> bool {
        self.replica_state().is_current() && self.service().is_serving() && self.reaches_voters()
    }

    /// Whether this node may lead a fold now. All of these must be true:
    /// - Of the active members and the retired ones with a backlog, this node has the lowest id, and it exchanges
    ///   writes with all of them.
    /// - Neither this node nor any peer is leaving, or is waiting for a full copy.
    /// - This node has the writes that the last strong epoch began with (its base). If that epoch has ended, it also
    ///   has all of the log's writes.
    /// - No switch or recovery is running, and no recovery has superseded this node's generation.
    pub(crate) fn may_lead_fold(&self) -> bool {
        let (own, ledger) = (self.state.config().node, self.ledger());
        // A member that has left is still handing over its writes.
        let has_left = |peer| self.roster.member(peer).is_some_and(|it| it.state == State::Left);
        let is_lowest_and_linked =
            || self.roster.awaited_members().all(|(node, _)| node >= own && self.is_open_to(node));
        let has_leaving_or_resyncing_peer =
            || self.peers().any(|peer| has_left(peer) || self.peer_wants_full_copy(peer));
        let has_strong_epoch_base = || {
            ledger
                .opened
                .as_ref()
                .is_none_or(|it| self.state.vector().covers_across_folds(&it.base.0))
        };
        let is_leaving_or_joining =
            || self.roster.is_leaving() || self.gossip.full_copy_source().is_some();
        let is_history_changing =
            || self.is_switching() || self.is_recovering() || self.hard_state().is_superseded();
        is_lowest_and_linked()
            && !has_leaving_or_resyncing_peer()
            && has_strong_epoch_base()
            && ledger.has_last_strong_data(self.state.vector())
            && self.state.may(Duty::Upkeep)
            && !is_leaving_or_joining()
            && !is_history_changing()
    }

    /// Returns the absent members that this starting node replaces, such as the old identity of a machine that has lost
    /// its data directory. The node must retire those that are still active.
    ///
    /// The first value is the one whose `--consistency` flag the node inherits: of those with its name or site, the one
    /// with the latest roster entry, where active members come first. The second value is the whole list.
    pub(crate) fn predecessors(&self, startup: &Startup) -> (Option<NodeId>, Vec<NodeId>) {
        let mut replaced = self.roster.predecessors(
            &self.state,
            &self.gossip,
            startup.launch().site,
            startup.is_new(),
        );
        // A member that was linked during this start-up has run at the same time, so this node does not replace it.
        replaced.retain(|node| !startup.has_met(*node));
        let recency = |node: &NodeId| {
            (self.roster.active_origin(*node).is_some(), self.roster.entry_stamp(*node))
        };
        let flag_source = replaced.iter().copied().max_by_key(recency);
        // In a partitioned cluster, a node with a data directory that is down may return with data. A newcomer does not
        // replace it, although the control shard is always in strong mode.
        let keeps_absent_voters =
            self.state.config().shard == ShardId::CONTROL && self.state.has_journal();
        if replaced.is_empty()
            && !keeps_absent_voters
            && startup.is_new()
            && self.is_strong_mode()
            && voters::reaches_voter_majority(self.view())
        {
            // No member matches, so this new node replaces a voter that is down, whatever that voter's name. That is
            // safe in strong mode, where the absent voter cannot accept writes on its own.
            let mut members = self.roster.active_members().map(|(node, _)| node);
            replaced.extend(members.find(|node| {
                self.is_voter(*node)
                    && !self.gossip.is_linked(&self.state, *node)
                    && !startup.has_met(*node)
            }));
        }
        (flag_source, replaced)
    }
}
