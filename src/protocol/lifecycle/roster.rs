//! The roster: the cluster's members, which are the only nodes from which gossip accepts writes.
//!
//! # Entries are cells
//! The roster has one cell per member, its *entry*, under a reserved key. So it spreads, merges and converges like any
//! other data. An entry names the member's current *incarnation*: a period in which the member writes under one origin.
//! Incarnations have rising numbers. A member begins a new one at every start, and after a retirement, a resync or a
//! join.
//!
//! A node *enrolls*, that is, writes its own entry, when it first connects to a peer and after it begins a new
//! incarnation. Other members may overwrite the entry to retire the node. An entry also carries the member's
//! *declaration*, its settings and flags, so the node enrolls again when those change.
//!
//! Tombstone collection (`stability`) relies on entries being ordinary writes. Say that member A has admitted a new
//! node C, of which member B has not heard. B must not collect a tombstone that C lacks. But B collects only once it
//! has every dot that A has reported, and C's entry is one of them. So by then B knows C, and waits for C's report too.
//!
//! Admission is decided when a link comes up; see `gate`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use crate::protocol::gossip::Gossip;
use crate::protocol::model::cell;
use crate::protocol::model::cell::{CellWrite, Content, Field, Write};
use crate::protocol::model::config::Config;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::store::Store;
use crate::protocol::wire::declaration;
use crate::text::short_id;

pub use crate::protocol::wire::member::{
    Clearance, Former, Handshake, MEMBERS_MAX, Member, Rank, State,
};

mod gate;
mod majority;
mod past;
mod replacement;
mod writers;

pub(crate) use crate::protocol::wire::declaration::{Declaration, Site};
use crate::protocol::wire::level::DeclaredLevels;
use majority::Rest;

/// The key of the roster.
const ROSTER_KEY: &[u8] = cell::RESERVED_PREFIX;

/// The longest name in an entry, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The greatest incarnation number that is accepted from a peer or a journal record. The number grows by 2³² with every
/// start, so this allows a start every second for some ten years, with room to spare.
pub(crate) const INCARNATION_MAX: u64 = 1 << 62;

/// How many former origins a member's entry lists.
const FORMER_ORIGINS_MAX: usize = 8;

/// `Rank::collected` measures how much a replica has collected, by the number of dots in its horizon. A fold removes
/// dots from the horizon, but must not lower the rank. So each fold adds 2 to this power, which outweighs any number of
/// dots.
const FOLD_RANK_SHIFT: u32 = 44;

/// What is known here about a node's incarnations, from its handshakes and its entry.
#[derive(Clone, Copy, Debug, Default)]
struct LatestIncarnation {
    /// The incarnation number in the node's last handshake.
    incarnation: u64,
    /// The origin in that handshake, or `None` before the first.
    origin: Option<Origin>,
    /// That handshake's own number. Handshakes are counted, so that a delayed one is recognized.
    handshake_number: u32,
    /// All incarnations up to and including this number have ended.
    ended_up_to: u64,
}

/// The decoded member list, and this node's own membership state.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    members: BTreeMap<NodeId, (Stamp, Member)>,
    declarations: BTreeMap<NodeId, Declaration>,
    /// The wire levels that each member's entry declares.
    levels: BTreeMap<NodeId, DeclaredLevels>,
    /// The highest wire level that any entry has declared to be in use.
    level_in_use: u8,
    incarnations: BTreeMap<NodeId, LatestIncarnation>,
    /// The members whose changed entries `next_action` has not processed yet, and the first node that did not fit into
    /// the roster.
    changed_entries: BTreeSet<NodeId>,
    /// Whether there was no room for an entry.
    is_full: bool,
    /// The dot of this node's own entry.
    own_entry_dot: Option<Dot>,
    sent_handshake_count: u32,
    /// Whether this node was asked to leave, and so must not rejoin by itself.
    is_leaving: bool,
    /// Whether this node counts towards majorities, or is resting (see `majority`).
    rest: Rest,
    /// Whether the operator has set the number of voters at this node. This and the next two fields are part of this
    /// node's declaration.
    fixes_voters: bool,
    /// How many orphans this node has set aside.
    orphan_count: Option<NonZeroUsize>,
    /// This node's earlier origins, beyond the few in `Member::former`. They serve only to show which member made a
    /// write (see `writers`).
    past_origins: Vec<Origin>,
    /// The numbers of this node's earlier incarnations, the oldest first.
    ended_incarnations: Vec<u64>,
    /// In a data shard of a partitioned cluster: the active members that should not vote, such as leaving replicas.
    /// They are derived from the placement table.
    pub(crate) abstaining: BTreeSet<NodeId>,
    /// When each absent member's absence began.
    absent_since: BTreeMap<NodeId, Time>,
}

impl Roster {
    /// Applies a roster cell that has won its merge. Ignores an invalid entry.
    pub(crate) fn apply_entry(&mut self, field: &Field, stamp: Stamp, content: &Content) {
        let id = <[u8; 16]>::try_from(field.as_bytes()).map(NodeId::from_bytes);
        let (Ok(node), Some(value)) = (id, content.value()) else { return };
        let Some((member, declaration, levels)) = declaration::decode(value) else { return };
        let has_room = self.members.len() < MEMBERS_MAX || self.members.contains_key(&node);
        let is_within_limits =
            member.name.len() <= NAME_BYTES_MAX && member.former.len() <= FORMER_ORIGINS_MAX;
        if !is_within_limits || member.incarnation > INCARNATION_MAX {
            return;
        }
        if !has_room {
            if !std::mem::replace(&mut self.is_full, true) {
                self.changed_entries.insert(node);
            }
            return;
        }
        let ended_up_to = match member.state {
            State::Active => member.incarnation.saturating_sub(1),
            State::Retired | State::Left => member.incarnation,
        };
        let latest = self.incarnations.entry(node).or_default();
        latest.ended_up_to = latest.ended_up_to.max(ended_up_to);
        self.members.insert(node, (stamp, member));
        self.levels.insert(node, levels);
        self.level_in_use = self.level_in_use.max(levels.in_use);
        match declaration {
            Some(declaration) => self.declarations.insert(node, declaration),
            None => self.declarations.remove(&node),
        };
        self.changed_entries.insert(node);
    }

    /// Returns a member's origin, if the member is active.
    pub(crate) fn active_origin(&self, node: NodeId) -> Option<Origin> {
        let (_, member) = self.members.get(&node)?;
        (member.state == State::Active).then_some(member.origin)
    }

    /// Returns the active members with their origins.
    pub(crate) fn active_members(&self) -> impl Iterator<Item = (NodeId, Origin)> {
        self.members.keys().filter_map(|node| Some((*node, self.active_origin(*node)?)))
    }

    /// Returns the retired members for which the cluster keeps a backlog, the longest absent first.
    pub(crate) fn backlogged_members(&self) -> Vec<NodeId> {
        let mut nodes: Vec<_> =
            self.members.keys().copied().filter(|it| self.has_backlog(*it)).collect();
        nodes.sort_by_key(|node| (self.absent_since(*node), self.entry_stamp(*node)));
        nodes
    }

    pub(crate) fn has_backlog(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|it| it.state == State::Retired)
            && self.declaration(node).is_some_and(|it| it.has_backlog)
    }

    /// Returns the members that tombstone collection, expiry and folding wait for, with their origins: the active
    /// members, and retired ones with a backlog.
    pub(crate) fn awaited_members(&self) -> impl Iterator<Item = (NodeId, Origin)> {
        let members = self
            .members()
            .filter(|(node, it)| it.state == State::Active || self.has_backlog(*node));
        members.map(|(node, member)| (node, member.origin))
    }

    /// Whether `origin` is the present incarnation of a peer, according to the peer's last handshake.
    pub(crate) fn is_current_origin(&self, peer: NodeId, origin: Origin) -> bool {
        self.incarnations.get(&peer).is_some_and(|latest| latest.origin == Some(origin))
    }

    /// Records a peer's handshake. Returns whether it begins a new incarnation, or `None` if it is outdated or there is
    /// no room for the peer.
    pub(crate) fn record_handshake(
        &mut self,
        peer: NodeId,
        origin: Origin,
        handshake: &Handshake,
    ) -> Option<bool> {
        if self.incarnations.len() >= MEMBERS_MAX && !self.incarnations.contains_key(&peer) {
            return None;
        }
        let latest = self.incarnations.entry(peer).or_default();
        let last_handshake = (latest.incarnation, latest.handshake_number);
        if (handshake.incarnation, handshake.number) <= last_handshake && latest.origin.is_some() {
            return None;
        }
        let is_new_origin = latest.origin != Some(origin);
        // One incarnation number has only one origin, so ignore a handshake that names another.
        if is_new_origin && latest.origin.is_some() && handshake.incarnation == latest.incarnation {
            return None;
        }
        (latest.incarnation, latest.handshake_number) = (handshake.incarnation, handshake.number);
        latest.origin = Some(origin);
        Some(is_new_origin)
    }

    /// Whether `incarnation` is older than the peer's latest known incarnation.
    pub(crate) fn is_old_incarnation(&self, peer: NodeId, incarnation: u64) -> bool {
        self.incarnations.get(&peer).is_some_and(|latest| incarnation < latest.incarnation)
    }

    /// Whether the roster shows that this incarnation of a peer was retired, has left or was replaced by a later one.
    pub(crate) fn has_ended(&self, peer: NodeId, incarnation: u64) -> bool {
        self.incarnations.get(&peer).is_some_and(|latest| incarnation <= latest.ended_up_to)
    }

    /// Loads the roster from the store, as a shard does when it starts.
    pub(crate) fn load(config: &Config, store: &Store) -> Self {
        let mut roster = Self::default();
        for (stamp, dot, cell) in store.cells_of(ROSTER_KEY) {
            roster.apply_entry(&cell.field, stamp, &cell.content);
            let is_own = cell.field.as_bytes() == config.node.to_bytes();
            if is_own && roster.active_origin(config.node) == Some(config.origin) {
                roster.own_entry_dot = Some(dot);
            }
        }
        if let Some(declaration) = roster.declarations.get(&config.node) {
            roster.rest = if declaration.is_resting { Rest::Returned } else { Rest::Counts };
            (roster.fixes_voters, roster.orphan_count) =
                (declaration.fixes_voters, declaration.orphans);
            roster.past_origins.clone_from(&declaration.past_origins);
        }
        roster
    }
}

/// The action that a changed entry requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RosterAction {
    /// The roster has no room for the node with this id.
    NoRoomFor(NodeId),
    /// The peer's entry shows that it is no longer active, or has another origin than in its last handshake. The two
    /// nodes must stop gossiping, and exchange handshakes again.
    RepeatHandshake(NodeId),
    /// This node's entry says that it was retired, or names another origin with the same or a later incarnation number.
    /// The node must begin a new incarnation, with a number above `after`.
    RenewIncarnation { after: u64 },
    /// This node must rewrite its entry, which names an earlier incarnation.
    Enroll,
}

/// Returns the highest wire level that a cell declares in use, if the cell is a roster entry.
pub(crate) fn declared_level(cell: &CellWrite) -> Option<u8> {
    let value = cell.content.value().filter(|_| &*cell.key == ROSTER_KEY)?;
    declaration::decode(value).map(|(.., levels)| levels.in_use)
}

/// Returns the member name from an entry, without merging the entry into the roster.
pub(crate) fn entry_name(entry: &Write) -> Option<String> {
    let (member, ..) = declaration::decode(entry.cells.first()?.content.value()?)?;
    Some(member.name).filter(|name| name.len() <= NAME_BYTES_MAX)
}

/// Builds the cell for a member's entry.
pub(crate) fn entry_cell(
    state: &Replicated,
    node: NodeId,
    member: &Member,
    declaration: Option<(&Declaration, DeclaredLevels)>,
) -> CellWrite {
    let field = Field::new(&node.to_bytes());
    let (key, seen) = state.store().prepare_write(ROSTER_KEY, &field, state.config().origin);
    CellWrite {
        key,
        field,
        content: Content::from(&declaration::encode(member, declaration)[..]),
        seen,
    }
}

impl Roster {
    /// Returns all members, including past ones.
    pub(crate) fn members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.members.iter().map(|(node, (_, member))| (*node, member))
    }

    pub(crate) fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.get(&node).map(|(_, member)| member)
    }

    /// Returns the stamp of a member's entry.
    pub(crate) fn entry_stamp(&self, node: NodeId) -> Option<Stamp> {
        self.members.get(&node).map(|(stamp, _)| *stamp)
    }

    pub(crate) fn declaration(&self, node: NodeId) -> Option<&Declaration> {
        self.declarations.get(&node)
    }

    /// Returns when the member first joined the cluster. Longer-standing members sort first; `None` means before 0.5.0.
    pub(crate) fn member_since(&self, node: NodeId) -> Option<WallTime> {
        self.declaration(node)?.since
    }

    pub(crate) fn declarations(&self) -> impl Iterator<Item = &Declaration> {
        self.declarations.values()
    }

    pub(crate) fn levels(&self, node: NodeId) -> DeclaredLevels {
        self.levels.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn level_in_use(&self) -> u8 {
        self.level_in_use
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    pub(crate) fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Takes back a decision to leave. Returns whether there was one.
    pub(crate) fn cancel_leave(&mut self) -> bool {
        std::mem::take(&mut self.is_leaving)
    }

    /// Records that this node's entry was written as `dot`.
    pub(crate) fn record_own_entry(&mut self, dot: Dot) {
        self.own_entry_dot = Some(dot);
    }

    pub(crate) fn forget_own_entry(&mut self) {
        self.own_entry_dot = None;
    }

    /// Queues an entry to be processed again, as if it had changed.
    pub(crate) fn mark_changed(&mut self, node: NodeId) {
        self.changed_entries.insert(node);
    }

    pub(crate) fn on_link_up(&mut self, peer: NodeId) {
        self.absent_since.remove(&peer);
    }

    /// Starts timing a member's absence, unless it is already absent. Returns when the absence began, or `None` if the
    /// peer is no member.
    pub(crate) fn on_link_down(&mut self, peer: NodeId, now: Time) -> Option<Time> {
        self.members.contains_key(&peer).then(|| *self.absent_since.entry(peer).or_insert(now))
    }

    pub(crate) fn absent_since(&self, node: NodeId) -> Option<Time> {
        self.absent_since.get(&node).copied()
    }

    /// Returns the rank of this node's side of a network partition. If each side must join a full copy of the other's
    /// data when the partition heals, the side with the lower rank does so first.
    pub(crate) fn rank(&self, state: &Replicated) -> Rank {
        let first = self.active_members().map(|(node, _)| node).min();
        let members = self.active_members().count();
        Rank {
            members: u32::try_from(members).unwrap_or(u32::MAX),
            first: Reverse(first.unwrap_or(state.config().node)),
            collected: state.horizon().dots().saturating_add(
                state.fold().map_or(0, |fold| fold.parameters.number << FOLD_RANK_SHIFT),
            ),
            horizon: DigestHash::of(state.horizon()),
        }
    }

    /// Returns this node's most recent origins before the current one.
    fn former_origins(&self, state: &Replicated) -> Vec<Former> {
        let Some((_, member)) = self.members.get(&state.config().node) else {
            return Vec::new();
        };
        // Only releases before 0.4.0 use the fields other than `origin`.
        let no_dot = Dot { origin: Origin(0), seq: 0 };
        let previous = Former { origin: member.origin, first: 1, last: 0, by: no_dot };
        let has_ended = member.origin != state.config().origin;
        let mut former: Vec<_> =
            member.former.iter().copied().chain(has_ended.then_some(previous)).collect();
        former.drain(..former.len().saturating_sub(FORMER_ORIGINS_MAX));
        former
    }

    /// Builds the up-to-date entry for this node.
    pub(crate) fn own_entry(&self, state: &Replicated) -> Member {
        let (config, former) = (state.config(), self.former_origins(state));
        Member {
            state: if self.is_leaving { State::Left } else { State::Active },
            origin: config.origin,
            incarnation: config.incarnation,
            // A character takes up to 4 bytes.
            name: config.name.chars().take(NAME_BYTES_MAX / 4).collect(),
            former,
        }
    }

    /// Processes changed entries until one requires an action, and returns that action.
    pub(crate) fn next_action(
        &mut self,
        state: &Replicated,
        gossip: &Gossip,
        now: Time,
    ) -> Option<RosterAction> {
        while let Some(node) = self.changed_entries.pop_first() {
            let Some((_, member)) = self.members.get(&node) else {
                return Some(RosterAction::NoRoomFor(node));
            };
            let (member_state, origin, incarnation) =
                (member.state, member.origin, member.incarnation);
            if node != state.config().node {
                // Only a member itself writes an active entry for itself. If we have no link to it, the entry came
                // through other peers and shows that it is still running. So time its absence from now.
                if member_state == State::Active
                    && let Some(since) = self.absent_since.get_mut(&node)
                {
                    *since = now;
                }
                let is_link_open = gossip
                    .peers()
                    .live(node)
                    .is_some_and(|link| link.accepts_writes || link.sends_writes);
                if is_link_open
                    && (member_state != State::Active || !self.is_current_origin(node, origin))
                {
                    return Some(RosterAction::RepeatHandshake(node));
                }
                continue;
            }
            // This node's own entry has changed. A peer may have retired this incarnation. Or the entry has another
            // origin: that of an incarnation whose records this node has lost, or that of an earlier one.
            let is_current_origin = origin == state.config().origin;
            match member_state {
                State::Active | State::Left if is_current_origin => {}
                State::Retired if is_current_origin => {
                    return Some(RosterAction::RenewIncarnation { after: 0 });
                }
                _ if incarnation >= state.config().incarnation => {
                    return Some(RosterAction::RenewIncarnation { after: incarnation });
                }
                _ if !gossip.peers().is_empty() => return Some(RosterAction::Enroll),
                // Without a peer, enrolling can wait until a link comes up.
                _ => self.own_entry_dot = None,
            }
        }
        None
    }

    /// Completes this node's declaration with the fields that the roster keeps. `load` reads them back from the entry
    /// after a restart.
    pub(crate) fn complete_declaration(&self, declaration: Declaration) -> Declaration {
        let is_resting = self.rest != Rest::Counts;
        Declaration {
            is_resting,
            fixes_voters: self.fixes_voters,
            orphans: self.orphan_count,
            past_origins: self.past_origins.clone(),
            ..declaration
        }
    }

    /// Records how many orphans this node has set aside. Returns whether the number has changed.
    pub(crate) fn set_orphan_count(&mut self, count: usize) -> bool {
        let count = NonZeroUsize::new(count);
        std::mem::replace(&mut self.orphan_count, count) != count
    }

    /// Records that the operator has set the number of voters at this node.
    pub(crate) fn fix_voters(&mut self) {
        self.fixes_voters = true;
    }

    /// Whether the operator has set the number of voters at any member.
    pub(crate) fn are_voters_fixed(&self) -> bool {
        self.declarations().any(|it| it.fixes_voters)
    }

    /// Returns a message naming two active members that might get different results from a script, if there are any.
    /// A member's *dialect* describes how its build runs scripts, by the hash of a Lua self-test (`Dialect::fingerprint`).
    pub(crate) fn script_dialect_conflict(&self) -> Option<String> {
        let dialect = |(node, _)| Some((node, self.declaration(node)?.dialect.as_ref()?));
        let mut dialects = self.active_members().filter_map(dialect);
        let (first_node, first) = dialects.next()?;
        let other = dialects.find(|(_, dialect)| dialect.fingerprint != first.fingerprint)?;
        let [one, other] = [(first_node, first), other].map(|(node, dialect)| {
            format!("{} ({})", self.describe_member(node), dialect.platform)
        });
        Some(format!(
            "{one} and {other} may compute different results. Run release archives on both, or retire one"
        ))
    }

    /// Formats a member's name, if it is known, and its id.
    pub(crate) fn label(&self, node: NodeId) -> String {
        match self.member(node) {
            Some(member) => format!("{} ({})", member.name.escape_debug(), short_id(node)),
            None => format!("a node ({})", short_id(node)),
        }
    }

    /// Formats a member for a sentence, as in `member "bob"`.
    pub(crate) fn describe_member(&self, node: NodeId) -> String {
        let name = self.members.get(&node).map_or("", |(_, member)| &member.name);
        format!("member {name:?}")
    }

    /// Returns advice for the operator about members that are down, if there are any.
    pub(crate) fn absence_advice(&self, state: &Replicated, gossip: &Gossip) -> Option<String> {
        let members = self.active_members().map(|(node, _)| node);
        let mut absent = members
            .filter(|node| *node != state.config().node && gossip.peers().live(*node).is_none());
        let node = absent.next()?;
        let others = match absent.count() {
            0 => String::new(),
            count => format!(" The same goes for {count} more: see `quorumor members`."),
        };
        Some(format!(
            "Deleted and expired keys are kept for {}, which is down: start it, or run \
             `quorumor retire {}`.{others}",
            self.describe_member(node),
            short_id(node)
        ))
    }

    /// Returns the latest time T for which this node or an active member has declared that keys expiring by T may be
    /// purged. Members publish such statements as *watermarks* (see `lifecycle::expiry`).
    pub(crate) fn purgeable_until(&self, state: &Replicated) -> WallTime {
        let is_active = |node| node == state.config().node || self.active_origin(node).is_some();
        let all_watermarks =
            state.store().member_watermarks().into_iter().filter(|(node, ..)| is_active(*node));
        all_watermarks.map(|(.., watermarks)| watermarks.purgeable.until).max().unwrap_or_default()
    }
}

/// Whether a write is a peer's own entry, under its present origin.
pub(crate) fn is_entry_of(peer: NodeId, origin: Origin, entry: &Write) -> bool {
    let is_peer_entry =
        |cell: &CellWrite| &*cell.key == ROSTER_KEY && cell.field.as_bytes() == peer.to_bytes();
    matches!(&entry.cells[..], [cell] if is_peer_entry(cell)) && entry.stamp.origin == origin
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::shard::Shard;
    use crate::protocol::wire::boundary::Output;
    use crate::protocol::wire::event::Event;

    fn member(state: State, origin: u64) -> Member {
        let origin = Origin(origin);
        Member { state, origin, incarnation: 1, name: String::new(), former: Vec::new() }
    }

    /// When an unreachable member's active entry arrives through other peers, its absence is timed from then.
    #[test]
    fn active_entry_restarts_the_absence_timer() {
        let mut shard = Shard::new(Config::new(NodeId(0), Origin(0), 0));
        let (node, later) = (NodeId(1), Time::START + Duration::from_secs(9));
        let mut receive_entry = |state, now| {
            shard.roster_mut().absent_since.entry(node).or_insert(Time::START);
            shard.write_roster_entry(now, node, member(state, 1), false, &mut Output::default());
            shard.handle_roster_changes(now, &mut Output::default());
            shard.away_since(node)
        };
        assert_eq!(receive_entry(State::Retired, later), Some(Time::START));
        assert_eq!(receive_entry(State::Active, later), Some(later));
    }

    /// The roster holds at most `MEMBERS_MAX` members, and reports only the first node that does not fit.
    #[test]
    fn full_roster_is_reported_once() {
        let mut shard = Shard::new(Config::new(NodeId(0), Origin(0), 0));
        let mut unlisted = Vec::new();
        for node in 1..MEMBERS_MAX as u64 + 3 {
            assert_eq!(shard.is_roster_full(), node > MEMBERS_MAX as u64 + 1);
            let member = member(State::Active, node);
            let mut output = Output::default();
            shard.write_roster_entry(Time::START, NodeId(node.into()), member, false, &mut output);
            shard.handle_roster_changes(Time::START, &mut output);
            unlisted.extend(output.events.into_iter().filter_map(|event| match event {
                Event::Unlisted { node } => Some(node),
                _ => None,
            }));
        }
        assert_eq!(unlisted, [NodeId(MEMBERS_MAX as u128 + 1)]);
    }
}
