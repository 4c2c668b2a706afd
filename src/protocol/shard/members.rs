//! Maintains the shard's membership: writes roster entries, admits peers' messages, raises the wire level and drives
//! start-up.
//!
//! A node *enrolls* by writing its own roster entry. Besides the member's state, an entry has a *declaration*: further
//! facts about the member, such as its `--consistency` flag and whether it is resting.

use super::Shard;
use crate::protocol::lifecycle::roster::{RosterAction, entry_cell};
use crate::protocol::lifecycle::startup::{Launch, Startup, Unready};
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::wire::boundary::{Output, Reply};
use crate::protocol::wire::declaration::Declaration;
use crate::protocol::wire::event::{Event, Notice};
use crate::protocol::wire::level::Levels;
use crate::protocol::wire::member::{Member, State};
use crate::protocol::wire::message::Message;
use crate::protocol::wire::outcome::Failure;

impl Shard {
    /// The members of the roster.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.roster.members()
    }

    /// Whether a member was refused because the roster is full.
    pub(crate) fn is_roster_full(&self) -> bool {
        self.roster.is_full()
    }

    /// Whether this node accepts `message` from `peer`, which has sent it as the incarnation `origin`.
    ///
    /// Gossip is accepted only from the incarnation that sent the peer's last handshake. That handshake has also
    /// decided whether this node accepts the peer's writes, and whether it sends writes to the peer.
    pub(crate) fn admits(&self, peer: NodeId, origin: Origin, message: &Message) -> bool {
        let live_link = match message {
            // A shard without a roster uses no handshakes.
            _ if !self.state.config().roster => return true,
            // Handshakes and messages other than gossip are accepted without an earlier handshake.
            Message::Handshake(_)
            | Message::Strong(_)
            | Message::Ask { .. }
            | Message::Answer { .. }
            | Message::Members { .. }
            | Message::Publish { .. } => return true,
            _ if !self.roster.is_current_origin(peer, origin) => return false,
            _ => self.gossip.peers().live(peer),
        };
        let Some(link) = live_link else { return false };
        // While this node waits for a full copy, it accepts no other data from the peer.
        let accepts_ordinary_data = !self.gossip.awaits_full_copy(&self.state, peer);
        match message {
            Message::Push { .. } | Message::Report { .. } => {
                link.accepts_writes && accepts_ordinary_data
            }
            Message::Delta { round, chunk, .. } => {
                // A full copy is a delta from the chosen source, computed against the empty version vector.
                let is_full_copy = || {
                    self.gossip.full_copy_source() == Some(peer)
                        && chunk.against == DigestHash::of(&VersionVector::default())
                        && self.gossip.expects_chunk(peer, *round, chunk)
                };
                link.accepts_writes && (accepts_ordinary_data || is_full_copy())
            }
            // `Open` begins a round, which is useful if data may flow in either direction.
            Message::Open { .. } => {
                link.sends_writes || link.accepts_writes && accepts_ordinary_data
            }
            _ => link.sends_writes || link.accepts_writes,
        }
    }

    /// Returns when this node noticed that a member became unreachable.
    pub(crate) fn away_since(&self, node: NodeId) -> Option<Time> {
        self.roster.absent_since(node)
    }

    /// Writes the roster entry of `node`, which may be this node or another member. For a retired member, `has_backlog`
    /// says whether the cluster keeps a backlog for it.
    pub(crate) fn write_roster_entry(
        &mut self,
        now: Time,
        node: NodeId,
        member: Member,
        has_backlog: bool,
        output: &mut Output,
    ) -> Reply {
        let state = member.state;
        let is_own = node == self.state.config().node;
        let declaration = if is_own {
            self.declaration()
        } else {
            Some(Declaration {
                has_backlog,
                ..self.roster.declaration(node).cloned().unwrap_or_default()
            })
        };
        let levels = if is_own { self.state.level().declared() } else { self.roster.levels(node) };
        let cell = entry_cell(&self.state, node, &member, declaration.as_ref().zip(Some(levels)));
        let Some((stamp, dot)) = self.writer().write_internal(now, [cell], output) else {
            return Reply::Failed(Failure::Exhausted);
        };
        if is_own {
            self.roster.record_own_entry(dot);
        }
        output.events.push(Event::Enrolled { node, state, dot });
        Reply::Written(stamp)
    }

    /// Writes this node's own entry.
    pub(crate) fn enroll_self(&mut self, now: Time, output: &mut Output) -> Reply {
        self.roster.update_past_origins(&self.state);
        let member = self.roster.own_entry(&self.state);
        let has_backlog = false;
        self.write_roster_entry(now, self.state.config().node, member, has_backlog, output)
    }

    /// Retires another member. If it `may_return`, the cluster keeps a backlog for it, unless the backlog's size is 0.
    pub(crate) fn retire(
        &mut self,
        now: Time,
        node: NodeId,
        may_return: bool,
        output: &mut Output,
    ) -> Reply {
        match self.roster.member(node) {
            Some(member) if member.state == State::Active && node != self.state.config().node => {
                let member = Member { state: State::Retired, ..member.clone() };
                let has_backlog = may_return && self.backlog.limit(&self.state) > 0;
                self.write_roster_entry(now, node, member, has_backlog, output)
            }
            _ => Reply::NoSuchMember,
        }
    }

    /// Reacts to roster entries that have changed.
    pub(crate) fn handle_roster_changes(&mut self, now: Time, output: &mut Output) {
        // `RenewIncarnation` means that this node's own entry has changed so that the node must take a new origin. That
        // fails if it has taken one too recently. No other node can do it instead, so the entry is then marked as
        // changed again, and a later call retries. It is marked after the loop, which would otherwise not end.
        let mut is_renewal_refused = false;
        while let Some(action) = self.roster.next_action(&self.state, &self.gossip, now) {
            match action {
                // The roster has no room for this member.
                RosterAction::NoRoomFor(node) => output.events.push(Event::Unlisted { node }),
                RosterAction::RepeatHandshake(node) => {
                    self.gossip.close(&mut self.state, node, output);
                    self.exchange_handshakes(now, node, output);
                }
                RosterAction::RenewIncarnation { after } => {
                    is_renewal_refused |= !self.renew_origin(now, after, output)
                }
                RosterAction::Enroll => drop(self.enroll_self(now, output)),
            }
        }
        if is_renewal_refused {
            self.roster.mark_changed(self.state.config().node);
        }
        // A node that was shut down cleanly is still marked as resting when it restarts, and does not count towards
        // majorities of the members. It clears that mark once it is linked with a majority.
        if self.roster.end_rest(&self.state, &self.gossip) {
            self.enroll_self(now, output);
        }
    }

    /// Marks this node as resting in its roster entry, so that majorities of the members no longer count it. Call it
    /// during a clean shutdown, once a peer has all of this node's data.
    pub(crate) fn announce_shutdown(&mut self, now: Time, output: &mut Output) {
        self.state.set_now(now);
        // Put the delayed pushes into `output`, so that the new entry is sent together with them.
        self.gossip.restore_held_pushes(output);
        if self.state.may(Duty::Membership)
            && !self.roster.is_leaving()
            && self.roster.begin_rest(&self.state, &self.gossip)
        {
            self.enroll_self(now, output);
        }
    }

    /// Publishes the number of this node's orphans in its roster entry, if that number has changed.
    pub(crate) fn declare_orphans(&mut self, now: Time, count: usize, output: &mut Output) {
        let config = self.state.config();
        let is_enrolled = self.roster.active_origin(config.node) == Some(config.origin);
        if self.roster.set_orphan_count(count) && is_enrolled {
            self.state.set_now(now);
            self.gossip.restore_held_pushes(output);
            self.enroll_self(now, output);
        }
    }

    /// Sets the wire levels that this node supports, before its first input.
    pub(crate) fn support_levels(&mut self, levels: Levels) {
        self.state.support_levels(levels, self.roster.level_in_use());
    }

    /// Adopts a wire level that another member has raised, or raises the level once all members support a higher one.
    pub(super) fn update_wire_level(&mut self, now: Time, output: &mut Output) {
        // A data shard of a partitioned cluster may move to any node, even to one with an older release. So its present
        // members must not raise the level by themselves.
        if self.launch_options().is_some_and(|launch| launch.is_data_shard) {
            return;
        }
        let mut has_risen = self.state.raise_level(self.roster.level_in_use());
        // Besides the members, every linked peer must support the new level. A peer that has left the roster may still
        // have to hand over its vote, and must understand the messages for that.
        let linked = self.peers().map(|peer| self.roster.levels(peer).max);
        let max_levels = self.member_levels().map(|(_, max)| max).chain(linked);
        if let Some(next_level) = self.state.level().next(max_levels)
            && self.knows_all_members(now)
        {
            has_risen |= self.state.raise_level(next_level);
            self.enroll_self(now, output);
        }
        if has_risen {
            let level = self.wire_level();
            self.state.notify(Notice::Info(format!("the cluster now uses wire level {level}")));
        }
    }

    /// Passes the start-up options to the shard, before its first input. A shard that never gets them ignores
    /// `--consistency`, replaces no member and is always ready.
    pub(crate) fn launch(&mut self, now: Time, launch: Launch, output: &mut Output) {
        let is_new = self.roster.member(self.state.config().node).is_none();
        self.startup = Some(Startup::new(now, launch, is_new));
        self.folding.start(now, launch.fold_interval);
        self.backlog.set_limit(launch.backlog_size);
        self.run_strong(self.state.now(), StrongInput::Launched, output);
        self.publish_state();
    }

    /// Takes the next step of start-up. A starting node may replace absent members, for example the member that ran on
    /// the same machine before its data directory was wiped. This retires them, once this node is linked with a
    /// majority of the others.
    pub(crate) fn advance_startup(&mut self, now: Time, output: &mut Output) {
        let Some(startup) = self.startup.as_ref().filter(|_| self.is_starting()) else {
            return;
        };
        // Advance a copy, and store it at the end. The calls below read `self.startup`, and must still see the old
        // stage.
        let (mut next_startup, view) = (startup.clone(), self.startup_view());
        let has_just_caught_up = next_startup.advance(now, self.peers(), &view);
        if has_just_caught_up && !next_startup.launch().is_data_shard {
            // This node inherits the `--consistency` flag of the latest member that it replaces.
            let (latest, to_retire) = self.predecessors(&next_startup);
            self.run_strong(now, StrongInput::Replaces(latest), output);
            next_startup.set_members_to_retire(to_retire);
        }
        let awaited =
            self.startup.as_ref().and_then(|startup| startup.awaited_condition(now, &view));
        if awaited == Some(Unready::NotVoting) {
            // This node waits to become a voter. It learns that the change is complete only from a voter's handshake,
            // so it asks the voters for one.
            let voters: Vec<_> = self.peers().filter(|peer| self.is_voter(*peer)).collect();
            voters.into_iter().for_each(|voter| self.request_handshake(now, voter, output));
        }
        if self.state.may(Duty::Membership)
            && let Some(replaced) =
                self.roster.replaceable(&self.state, &self.gossip, next_startup.members_to_retire())
        {
            for node in replaced {
                self.retire(
                    now,
                    node,
                    self.roster.may_return(node, next_startup.launch().site),
                    output,
                );
                self.state.notify(Notice::Info(format!(
                    "this node replaces member {}, which is now retired",
                    self.roster.label(node)
                )));
            }
            next_startup.set_members_to_retire(Vec::new());
        }
        self.startup = Some(next_startup);
    }
}
