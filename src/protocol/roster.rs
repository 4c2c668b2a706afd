//! The roster: who belongs to the cluster, and from whom writes are taken.
//!
//! # Entries are cells
//! The roster has one cell per member, under a key of the store's own: it spreads, merges and
//! converges like everything else. A node writes its own entry when it first meets somebody, and
//! after it has begun a new life; others may write that it is retired. That entries are ordinary
//! writes is what makes collection safe (`stability`): whoever holds all that a member had written
//! or seen also knows whom that member had let in by then.
//!
//! Who is let in, and who gives way, is decided when a link comes up: see `gate`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::boundary::{Output, Reply};
use super::cell::{self, CellWrite, Content, Field, Write};
use super::config::Config;
use super::digest::{Digest, DigestHash};
use super::event::Event;
use super::id::{NodeId, Origin};
use super::message::Message;
use super::recovery::life_after;
use super::shard::Shard;
use super::stability::Row;
use super::stamp::{Dot, Lamport, Stamp};
use super::store::Store;
use super::strong::{Knows, Start};
use super::time::Time;
use super::version::{Intervals, VersionVector};

mod declaration;
mod gate;
mod replacement;

pub(crate) use declaration::{Declaration, Site};

/// The key of the roster.
const ROSTER_KEY: &[u8] = cell::RESERVED_PREFIX;

/// The most nodes of which anything is remembered here: more than a cluster has, small enough that
/// an absurd roster costs a few hundred kilobytes.
pub const MEMBERS_MAX: usize = 4_096;

/// The longest name in an entry, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The greatest number of a life that others are believed, and of one that a record names: it grows
/// by 2³² with every start, so that this is a start every second for some ten years with room above.
pub(super) const INCARNATION_MAX: u64 = 1 << 62;

/// How many of its former origins a member names.
const FORMER_MAX: usize = 8;

/// What a member is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum State {
    /// It takes part: no tombstone is collected without it.
    Active,
    /// It was away too long, or somebody said so: it comes back anew.
    Retired,
    /// It has left for good.
    Left,
}

/// An entry of the roster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Member {
    /// What it is.
    pub state: State,
    /// The origin that it writes under.
    pub origin: Origin,
    /// The number of that incarnation.
    pub incarnation: u64,
    /// What people call it.
    pub name: String,
    /// The latest of the origins that it wrote under before.
    #[serde(default)]
    pub former: Vec<Former>,
}

/// A former origin of a member, and which of its writes the member has seen to when it began anew, as nobody had
/// them: it has made them anew, or had replaced or deleted them before. So nobody else need bring one of them, which
/// would bring back what its writer, perhaps alone, has deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Former {
    /// The origin.
    pub origin: Origin,
    /// The first of the writes that are seen to.
    pub first: u64,
    /// The last of them; 0 if there are none.
    pub last: u64,
    /// The write with which the last of them was made anew: only who holds all up to it may rely on that.
    pub by: Dot,
}

/// How a peer stands with the node that says so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Standing {
    /// It is cleared: what it sends is taken.
    Active,
    /// Its entry, with its present origin, is not in the roster.
    Unknown,
    /// Its life is over.
    Retired,
    /// It lacks something up to the horizon.
    Behind,
}

/// How strong the side is that a node belongs to; the greater one stays as it is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Rank {
    members: u32,
    first: Reverse<NodeId>,
    /// How many dots its horizon has.
    collected: u64,
    horizon: DigestHash,
}

/// What both sides of a new link say. See the module's documentation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Greet {
    /// Counts the greetings of the sender's life, so that a late one is told from a later one.
    pub number: u32,
    /// The number of the sender's incarnation.
    pub incarnation: u64,
    /// What it holds.
    pub digest: Digest,
    /// Its Lamport counter.
    pub lamport: Lamport,
    /// Whether it fills itself anew.
    pub filling: bool,
    /// How strong its side is.
    pub rank: Rank,
    /// Its own entry of the roster.
    pub entry: Option<Write>,
    /// How the receiver stands with it, under the origin that it knows of it.
    pub you: Option<(Origin, Standing)>,
    /// The greatest number of an incarnation of the receiver that the sender knows of. One that is
    /// greater than the receiver's own is of a life that it does not remember.
    pub yours: u64,
    /// What it knows of the group of voters and of the mode.
    pub knows: Option<Box<Knows>>,
    /// Whether it makes clients' writes by itself: the cluster runs, in eventual mode.
    pub direct: bool,
    /// How the cluster is to begin, as far as it knows.
    pub start: Start,
    /// Whether it wants to be greeted in return.
    pub asks: bool,
}

/// The present life of another node, as far as it is known here.
#[derive(Clone, Copy, Debug, Default)]
struct Life {
    incarnation: u64,
    origin: Option<Origin>,
    greeting: u32,
    /// Incarnations up to this one are over.
    over: u64,
}

/// Who belongs. See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Roster {
    pub(super) members: BTreeMap<NodeId, (Stamp, Member)>,
    pub(super) declarations: BTreeMap<NodeId, Declaration>,
    lives: BTreeMap<NodeId, Life>,
    /// Members whose entries have changed since they were last looked at, and the first for whose there was no
    /// room.
    changed: BTreeSet<NodeId>,
    /// Whether there was no room for an entry.
    is_full: bool,
    /// The dot of this node's own entry.
    own: Option<Dot>,
    greetings: u32,
    /// What members have reported.
    pub(super) rows: BTreeMap<NodeId, Row>,
    /// Since when members are away.
    pub(super) away: BTreeMap<NodeId, Time>,
}

impl Roster {
    /// Takes note of an entry that stands from now on.
    pub(super) fn note(&mut self, field: &Field, stamp: Stamp, content: &Content) {
        let id = <[u8; 16]>::try_from(field.as_bytes()).map(NodeId::from_bytes);
        let (Ok(node), Some(value)) = (id, content.value()) else { return };
        let Some((member, declaration)) = declaration::decode(value) else { return };
        let room = self.members.len() < MEMBERS_MAX || self.members.contains_key(&node);
        let fits = member.name.len() <= NAME_BYTES_MAX && member.former.len() <= FORMER_MAX;
        if !fits || member.incarnation > INCARNATION_MAX {
            return;
        }
        if !room {
            if !std::mem::replace(&mut self.is_full, true) {
                self.changed.insert(node);
            }
            return;
        }
        let over = match member.state {
            State::Active => member.incarnation.saturating_sub(1),
            State::Retired | State::Left => member.incarnation,
        };
        let life = self.lives.entry(node).or_default();
        life.over = life.over.max(over);
        self.members.insert(node, (stamp, member));
        match declaration {
            Some(declaration) => self.declarations.insert(node, declaration),
            None => self.declarations.remove(&node),
        };
        self.changed.insert(node);
    }

    /// The origin of a member that takes part.
    pub(super) fn active(&self, node: NodeId) -> Option<Origin> {
        let (_, member) = self.members.get(&node)?;
        (member.state == State::Active).then_some(member.origin)
    }

    /// The members that take part, with their origins.
    pub(super) fn actives(&self) -> impl Iterator<Item = (NodeId, Origin)> {
        self.members.keys().filter_map(|node| Some((*node, self.active(*node)?)))
    }

    /// Which writes of former origins their members have seen to, for one that holds this.
    pub(super) fn seen_to(&self, vector: &VersionVector) -> BTreeMap<Origin, RangeInclusive<u64>> {
        let former = self.members.values().flat_map(|(_, member)| &member.former);
        let dense = |origin| vector.origin(origin).map_or(0, Intervals::dense);
        let former = former.filter(|former| former.by.seq <= dense(former.by.origin));
        former.map(|former| (former.origin, former.first..=former.last)).collect()
    }

    /// Whether `origin` is the present life of a peer.
    pub(super) fn is_life(&self, peer: NodeId, origin: Origin) -> bool {
        self.lives.get(&peer).is_some_and(|life| life.origin == Some(origin))
    }

    /// Takes note of a greeting; `None` if it is a late one, else whether it begins a new life.
    fn meet(&mut self, peer: NodeId, origin: Origin, greet: &Greet) -> Option<bool> {
        if self.lives.len() >= MEMBERS_MAX && !self.lives.contains_key(&peer) {
            return None;
        }
        let life = self.lives.entry(peer).or_default();
        let before = (life.incarnation, life.greeting);
        if (greet.incarnation, greet.number) <= before && life.origin.is_some() {
            return None;
        }
        let new = life.origin != Some(origin);
        if new && life.origin.is_some() && greet.incarnation == life.incarnation {
            return None;
        }
        (life.incarnation, life.greeting) = (greet.incarnation, greet.number);
        life.origin = Some(origin);
        Some(new)
    }

    /// Whether a later life of a peer is known than this one.
    fn is_older(&self, peer: NodeId, incarnation: u64) -> bool {
        self.lives.get(&peer).is_some_and(|life| incarnation < life.incarnation)
    }

    fn is_over(&self, peer: NodeId, incarnation: u64) -> bool {
        self.lives.get(&peer).is_some_and(|life| incarnation <= life.over)
    }

    /// The roster as a shard that has risen finds it in its store.
    pub(super) fn of(config: &Config, store: &Store) -> Self {
        let mut roster = Self::default();
        for (stamp, dot, cell) in store.cells_of(ROSTER_KEY) {
            roster.note(&cell.field, stamp, &cell.content);
            let own = cell.field.as_bytes() == config.node.to_bytes();
            if own && roster.active(config.node) == Some(config.origin) {
                roster.own = Some(dot);
            }
        }
        roster
    }

    /// Forgets what was reported, and what is known of whom this node was.
    pub(super) fn begin_anew(&mut self) {
        self.rows.clear();
        self.own = None;
    }
}

impl Shard {
    /// The members of the roster.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &Member)> {
        self.roster.members.iter().map(|(node, (_, member))| (*node, member))
    }

    /// Whether there was no room for a member, so that it is not let in.
    pub fn is_roster_full(&self) -> bool {
        self.roster.is_full
    }

    /// Whether what a peer sends is taken, by what is known of it now.
    pub fn admits(&self, peer: NodeId, origin: Origin, message: &Message) -> bool {
        let standing = match message {
            _ if !self.config.roster => return true,
            Message::Greet(_)
            | Message::Strong(_)
            | Message::Ask { .. }
            | Message::Answer { .. }
            | Message::Members { .. }
            | Message::Publish { .. } => return true,
            _ if !self.roster.is_life(peer, origin) => return false,
            _ => self.peers.live(peer),
        };
        let Some(peer_now) = standing else { return false };
        let fill = self.fill.as_ref();
        match message {
            Message::Push { .. } | Message::Report { .. } => peer_now.takes && fill.is_none(),
            Message::Delta { round, chunk, .. } => {
                let follows = || self.exchanges.would_follow(peer, *round, chunk);
                peer_now.takes && fill.is_none_or(|fill| fill.donor() == Some(peer) && follows())
            }
            Message::Open { .. } => peer_now.gives || peer_now.takes && fill.is_none(),
            _ => peer_now.gives || peer_now.takes,
        }
    }

    /// Since when a member is away, as far as this node has noticed.
    pub fn away_since(&self, node: NodeId) -> Option<Time> {
        self.roster.away.get(&node).copied()
    }

    /// How strong this node's side is.
    fn rank(&self) -> Rank {
        let first = self.roster.actives().map(|(node, _)| node).min();
        let members = self.roster.actives().count();
        Rank {
            members: u32::try_from(members).unwrap_or(u32::MAX),
            first: Reverse(first.unwrap_or(self.config.node)),
            collected: self.horizon.dots(),
            horizon: DigestHash::of(&self.horizon),
        }
    }

    /// Writes an entry of the roster.
    pub(super) fn enroll(
        &mut self,
        now: Time,
        node: NodeId,
        member: Member,
        output: &mut Output,
    ) -> Reply {
        let state = member.state;
        let declaration = match node == self.config.node {
            true => self.declaration(),
            false => self.roster.declarations.get(&node).cloned(),
        };
        let value = declaration::encode(&member, declaration.as_ref());
        let field = Field::new(&node.to_bytes());
        let (key, seen) = self.store.prepare(ROSTER_KEY, &field, self.config.origin);
        let content = Content::from(&value[..]);
        let cell = CellWrite { key, field, content, seen };
        let Some((stamp, dot)) = self.write_own(now, [cell], output) else {
            return Reply::Exhausted;
        };
        if node == self.config.node {
            self.roster.own = Some(dot);
        }
        output.events.push(Event::Enrolled { node, state, dot });
        Reply::Written { stamp, dot, changed: 0 }
    }

    /// Writes this node's own entry: that it takes part, or that it has left.
    pub(super) fn enroll_self(&mut self, now: Time, output: &mut Output) -> Reply {
        let former = self.former_origins();
        self.enroll_with(now, former, output)
    }

    fn enroll_with(&mut self, now: Time, former: Vec<Former>, output: &mut Output) -> Reply {
        let state = if self.leaving { State::Left } else { State::Active };
        let name: String = self.config.name.chars().take(NAME_BYTES_MAX / 4).collect();
        let (origin, incarnation) = (self.config.origin, self.config.incarnation);
        let member = Member { state, origin, incarnation, name, former };
        self.enroll(now, self.config.node, member, output)
    }

    /// The latest origins of this node before the present one.
    fn former_origins(&self) -> Vec<Former> {
        let Some((_, member)) = self.roster.members.get(&self.config.node) else {
            return Vec::new();
        };
        let nobody = Dot { origin: Origin(0), seq: 0 };
        let last = Former { origin: member.origin, first: 1, last: 0, by: nobody };
        let is_over = member.origin != self.config.origin;
        let mut former: Vec<_> =
            member.former.iter().copied().chain(is_over.then_some(last)).collect();
        former.drain(..former.len().saturating_sub(FORMER_MAX));
        former
    }

    /// Tells everybody that this node has seen to what it `had` written under its former origins, as far as its
    /// donor did not hold that.
    pub(super) fn leave_behind(
        &mut self,
        now: Time,
        had: &VersionVector,
        donors: &VersionVector,
        output: &mut Output,
    ) {
        let by = Dot { origin: self.config.origin, seq: self.seq };
        let (mut former, mut is_news) = (self.former_origins(), false);
        for former in former.iter_mut().filter(|former| former.last == 0) {
            let dense = |of: &VersionVector| of.origin(former.origin).map_or(0, Intervals::dense);
            let (first, last) = (dense(donors) + 1, dense(had));
            if first <= last {
                (former.first, former.last, former.by, is_news) = (first, last, by, true);
            }
        }
        if is_news {
            self.enroll_with(now, former, output);
        }
    }

    /// Takes part again after it was told to leave.
    pub(super) fn stay(&mut self, now: Time, output: &mut Output) -> Reply {
        if !std::mem::take(&mut self.leaving) {
            return Reply::Nothing;
        }
        if self.renew(now, 0, output) {
            return Reply::Begun;
        }
        // Whoever knows that it had left says so when it greets, and by then it may begin anew.
        self.enroll_self(now, output)
    }

    /// Retires another member.
    pub(super) fn retire(&mut self, now: Time, node: NodeId, output: &mut Output) -> Reply {
        match self.roster.members.get(&node) {
            Some((_, member)) if member.state == State::Active && node != self.config.node => {
                let member = Member { state: State::Retired, ..member.clone() };
                self.enroll(now, node, member, output)
            }
            _ => Reply::Unknown,
        }
    }

    /// Draws the consequences of entries that have changed.
    pub(super) fn settle_roster(&mut self, now: Time, output: &mut Output) {
        // Nobody else looks at this node's own entry: what the pause forbids now is still to be done.
        let mut refused = false;
        while let Some(node) = self.roster.changed.pop_first() {
            let Some((_, member)) = self.roster.members.get(&node) else {
                output.events.push(Event::Unlisted { node });
                continue;
            };
            let (state, origin, incarnation) = (member.state, member.origin, member.incarnation);
            if node != self.config.node {
                // It says so itself: it is cut off from here, but not lost.
                if state == State::Active
                    && let Some(since) = self.roster.away.get_mut(&node)
                {
                    *since = now;
                }
                let life = self.roster.lives.get(&node).and_then(|life| life.origin);
                let open = self.peers.live(node).is_some_and(|link| link.takes || link.gives);
                if open && (state != State::Active || life != Some(origin)) {
                    self.close(node, output);
                    self.greet(now, node, true, output);
                }
                continue;
            }
            let is_own = origin == self.config.origin;
            match state {
                State::Active if is_own => {}
                State::Left if is_own => {}
                State::Retired if is_own => refused |= !self.renew(now, 0, output),
                _ if incarnation >= self.config.incarnation => {
                    refused |= !self.renew(now, incarnation, output);
                }
                _ if !self.peers.is_empty() => {
                    self.enroll_self(now, output);
                }
                _ => self.roster.own = None,
            }
        }
        if refused {
            self.roster.changed.insert(self.config.node);
        }
    }

    /// Goes on as a new origin, with all that is here: the old one is over, and what it said and is
    /// still under way does not count any more. The new life has a greater number than `after`.
    /// Answers whether it may begin now; if not, nothing has changed. A life that has been left is not
    /// followed by another one.
    fn renew(&mut self, now: Time, after: u64, output: &mut Output) -> bool {
        if self.leaving || !self.may_begin_anew(now) {
            return false;
        }
        self.begin_life(after, output);
        self.put_away_own(output);
        self.anew.kept_all = true;
        output.events.push(Event::Renewed { origin: self.config.origin });
        self.close_all(output);
        self.enroll_self(now, output);
        self.greet_all(now, output);
        true
    }

    /// Takes the next origin, of a life with a greater number than `after`, and one that no other copy
    /// of this node's directory begins: the number of the present life is part of its dice.
    pub(super) fn begin_life(&mut self, after: u64, output: &mut Output) {
        let before = self.config.incarnation;
        let dice = self.rng.u32(..) ^ before as u32;
        self.config.incarnation = life_after(before.max(after), dice);
        self.config.origin = Origin::of(self.config.node, self.config.incarnation);
        if self.keeps_records() {
            self.export_life(&mut output.append);
        }
        self.seq = 0;
        self.gave = false;
        self.roster.own = None;
        for link in self.peers.all_mut() {
            link.reported = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::protocol::boundary::{Input, Request, Token};
    use crate::protocol::delta::Captured;
    use crate::protocol::event::Distrust;
    use crate::protocol::time::WallTime;

    /// Story: a node that was retired goes on with all that it has, and is told that it is behind. It fills itself at
    /// once, but does not begin anew a third time before a pause.
    #[test]
    fn who_was_retired_and_is_behind_begins_anew_once() {
        let mut shard = Shard::new(Config::new(NodeId(0), Origin(0), 0));
        let mut output = Output::default();
        assert!(shard.renew(Time::START, 0, &mut output));
        shard.rebuild(Time::START, Distrust::Behind, &mut output);
        assert!(shard.is_filling());
        shard.fill = None;
        shard.rebuild(Time::START, Distrust::Behind, &mut output);
        assert!(!shard.is_filling());
    }

    /// Story: a node fills itself, takes a write, and is retired. It goes on filling itself, and does not bring what
    /// it had written back under the life that is over: in the end all of it is made anew.
    #[test]
    fn what_was_written_before_a_life_ended_is_made_anew() {
        for why in [Distrust::Asked, Distrust::Behind] {
            let mut shard = Shard::new(Config::new(NodeId(0), Origin(0), 0));
            let mut output = Output::default();
            let set = |shard: &mut Shard, key: &[u8], output: &mut Output| {
                let request = Request::Set { key, value: b"v" };
                shard.handle(Time::START, Input::Request(Token(0), request), output);
            };
            set(&mut shard, b"before", &mut output);
            shard.rebuild(Time::START, why, &mut output);
            set(&mut shard, b"meanwhile", &mut output);
            let shown = |shard: &Shard| {
                [&b"before"[..], b"meanwhile"].map(|key| shard.reader().contains(key, WallTime(0)))
            };
            assert_eq!(shown(&shard), [why == Distrust::Behind, true]);
            assert!(shard.renew(Time::START + Duration::from_secs(9), 0, &mut output));
            assert!(shard.is_filling() && shown(&shard) == [false; 2]);
            let (vector, horizon) = (VersionVector::default(), Some(VersionVector::default()));
            let nothing = Captured { vector, lamport: Lamport(0), horizon };
            shard.finish_filling(Time::START + Duration::from_secs(9), nothing, &mut output);
            assert_eq!(shown(&shard), [true; 2], "{why:?}");
        }
    }

    /// Story: a member that cannot be reached says through others that it takes part: it is not lost, and is
    /// counted as away anew.
    #[test]
    fn who_is_heard_of_is_not_lost() {
        let mut shard = Shard::new(Config::new(NodeId(0), Origin(0), 0));
        let (node, later) = (NodeId(1), Time::START + Duration::from_secs(9));
        let mut hear = |state, now| {
            let member = Member {
                state,
                origin: Origin(1),
                incarnation: 1,
                name: String::new(),
                former: Vec::new(),
            };
            shard.roster.away.entry(node).or_insert(Time::START);
            shard.enroll(now, node, member, &mut Output::default());
            shard.settle_roster(now, &mut Output::default());
            shard.away_since(node)
        };
        assert_eq!(hear(State::Retired, later), Some(Time::START));
        assert_eq!(hear(State::Active, later), Some(later));
    }

    /// A cluster remembers so many members and no more. Of the first for whom there is no room it says so.
    #[test]
    fn a_full_roster_says_so_once() {
        let mut shard = Shard::new(Config::new(NodeId(0), Origin(0), 0));
        let mut unlisted = Vec::new();
        for node in 1..MEMBERS_MAX as u64 + 3 {
            assert_eq!(shard.is_roster_full(), node > MEMBERS_MAX as u64 + 1);
            let (state, name) = (State::Active, String::new());
            let member =
                Member { state, origin: Origin(node), incarnation: 1, name, former: Vec::new() };
            let mut output = Output::default();
            shard.enroll(Time::START, NodeId(node.into()), member, &mut output);
            shard.settle_roster(Time::START, &mut output);
            unlisted.extend(output.events.into_iter().filter_map(|event| match event {
                Event::Unlisted { node } => Some(node),
                _ => None,
            }));
        }
        assert_eq!(unlisted, [NodeId(MEMBERS_MAX as u128 + 1)]);
    }
}
