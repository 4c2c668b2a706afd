//! Strong mode: a primary, a replicated log, and the switch between the modes.
//!
//! # State machine replication
//! Some members are *voters*. They agree on one log (`group`), whose entries are clients' operations
//! with everything decided that is not deterministic, and apply it in order (`apply`) by the same
//! function that eventual mode uses. What an operation writes is an ordinary write under the log's own
//! origin, so the other members get it by push, digest and delta like any other write. They pass their
//! clients' operations to a voter (`requests`). A primary that is busy saves messages and syncs (`thrift`).
//!
//! A voter takes the log's writes from the log only: an operation decides by what its keys hold, and
//! that must be the same at every voter. If others have dropped the entries it lacks, it stops
//! *following*, takes writes as everybody does, and goes on from another voter's state (`catching_up`).
//!
//! # Reads
//! A voter that has asked a majority how far the log is, and has applied as much, answers by what it
//! holds: no client, at any member, reads older than an acknowledged write. The time by which keys
//! expire is that of the log.
//!
//! # The mode
//! The group is founded with the first switch (`founding`) and lives on in eventual mode, where it
//! decides nothing but switches. The ledger (`ledger`) says which epoch holds; members that do not
//! vote, or lag behind, learn it from greetings (`telling`). How a switch goes is told in `switch`.
//!
//! A group whose only voter has lost what it knew is followed by another one (`succession`).
//!
//! # What must stay true
//! - No write of a client is acknowledged in an eventual epoch by a member that is *fenced*, and no
//!   strong epoch opens before all members are fenced, but for those left out by name. What they had
//!   acknowledged by then is in the base, which a majority of the voters hold durably.
//! - Nothing of an earlier epoch that is not in the base counts; it is an *orphan* (`orphans`).
//! - Whoever answers past the log is not fenced, so the next strong epoch has not begun.
//!
//! Sources: Schneider 1990, "Implementing Fault-Tolerant Services Using the State Machine Approach";
//! Liskov and Cowling 2012, "Viewstamped Replication Revisited", for views and recovery.

mod apply;
mod catching_up;
mod clock;
pub(crate) mod context;
mod driving;
pub(crate) mod generation;
pub(crate) mod group;
mod halt;
mod large;
pub(crate) mod log;
pub(crate) mod mode;
mod orphans;
mod progress;
mod reads;
mod recording;
mod requests;
mod restoring;
mod rewind;
mod status;
#[cfg(test)]
mod tests;
mod thrift;
pub(crate) mod voters;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::protocol::command::operation::Mode;
use crate::protocol::model::digest::Digest;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::stamp::{Dot, Epoch};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
#[cfg(test)]
use crate::protocol::state::Careless;
#[cfg(test)]
use crate::protocol::wire::boundary::Lane;
use crate::protocol::wire::boundary::Output;
#[cfg(test)]
use crate::protocol::wire::event::Event;
use crate::protocol::wire::ledger::{Ledger, Phase};
#[cfg(test)]
use crate::protocol::wire::message::Message;
use crate::protocol::wire::standing::Standing;
use group::{Group, Head, Purpose};
use requests::Requests;

pub use crate::protocol::wire::ledger::Call;
pub use crate::protocol::wire::ledger::Voter;
pub use crate::protocol::wire::ledger::{Charter, VOTERS_MAX};
pub use crate::protocol::wire::orphan::Orphan;
pub use crate::protocol::wire::outcome::Refusal;
pub use crate::protocol::wire::switch::Start;
pub use crate::protocol::wire::switch::{SwitchOrder, Switched};
pub use crate::protocol::wire::word::Knows;
pub use crate::protocol::wire::word::{StrongEvent, Vote, Word};
pub(crate) use clock::STEP_MILLISECONDS_MIN;
pub(crate) use generation::BackupSource;

pub(crate) use generation::{RecoveryPlan, RecoveryRefused};
pub use recording::LogRecords;
pub(crate) use restoring::Batch;
pub use status::{StrongStatus, VoterStatus};

/// How often is looked at what waits: a few times within the time that a client should not notice.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// How many slots may pass until the log is cut: as many as a voter can be away without having to be
/// filled from another's state.
const CUT_SLOTS: u64 = 4_096;

/// How many bytes of records may come until the log is cut.
const CUT_BYTES: usize = 16 << 20;

/// The same while a voter that can be reached has yet to apply most of them.
const KEPT_BYTES_MAX: usize = 4 * CUT_BYTES;

/// How many bytes of records a voter may have that does not follow, and so cannot cut its log. With more it
/// takes no part until it follows again: twice what a voter that follows comes to have.
const RECORDS_BYTES_MAX: usize = 2 * KEPT_BYTES_MAX;

/// How many decided slots a voter that does not follow keeps until it can go on with them.
const PENDING_SLOTS_MAX: usize = 4_096;

/// And how many bytes of them.
const PENDING_BYTES_MAX: usize = 64 << 20;

/// How requests are answered here now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Posture {
    /// At once.
    Direct,
    /// Not now: a switch is under way.
    Held,
    /// Through the log.
    Log,
    /// By a voter.
    Forward,
}

/// Everything about the log and the mode at one member.
#[derive(Debug, Default)]
pub(crate) struct Strong {
    pub(crate) standing: Standing,
    pub(crate) log: log::Log,
    pub(crate) requests: Requests,
    pub(crate) orphans: orphans::Orphans,
    pub(crate) voters: voters::Voters,
    pub(crate) generations: generation::Generations,
    pub(crate) switch: mode::Switch,
    /// See [`Config::hesitates`](crate::protocol::model::config::Config::hesitates).
    hesitates_until: Option<Time>,
}

impl Strong {
    /// With what a start has found.
    pub(crate) fn risen(
        standing: Standing,
        recovered: (u64, Vec<Bytes>),
        orphans: BTreeMap<Dot, Orphan>,
    ) -> Self {
        let (log, orphans) = (log::Log::of(recovered), orphans::Orphans::of(orphans));
        Self { standing, log, orphans, ..Self::default() }
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.standing.ledger
    }

    /// The epoch that a start begins in.
    pub(crate) fn epoch(&self) -> Epoch {
        self.standing.ledger.epoch
    }
}

impl Shard {
    /// How requests are answered here now.
    pub fn posture(&self) -> Posture {
        let standing = &self.strong.standing;
        let ledger = &standing.ledger;
        if self.strong.log.halted.is_some()
            || standing.fenced > ledger.epoch
            || self.is_superseded()
        {
            return Posture::Held;
        }
        match ledger.mode() {
            Mode::Strong if standing.following && self.hears_what_it_puts() => Posture::Log,
            // The log is about to take it in, and nobody else can be asked.
            Mode::Strong if standing.sits(ledger) && ledger.seats.len() == 1 => Posture::Held,
            // It votes again as soon as enough others have greeted.
            Mode::Strong
                if self.strong.log.group.is_none() && standing.seated && standing.following =>
            {
                Posture::Held
            }
            Mode::Strong => Posture::Forward,
            // Eventual mode is about to end, and a write of a member without a fence would not count.
            Mode::Eventual if ledger.phase != Phase::Settled => Posture::Held,
            Mode::Eventual if !self.strong.log.ready => Posture::Held,
            // Which mode holds it may have forgotten.
            Mode::Eventual
                if self.state.doubted && standing.charter.is_some() && !self.follows() =>
            {
                Posture::Held
            }
            Mode::Eventual if self.awaits_strong() => Posture::Held,
            // What it wrote now would not count if the others are in strong mode.
            Mode::Eventual if self.state.config.hesitates.is_some() => Posture::Held,
            Mode::Eventual => Posture::Direct,
        }
    }

    /// Whether this voter hears what becomes of all that it puts to the log now: not if it is about to vote no
    /// longer, and not yet if slots are to come that the log does not tell it.
    pub(crate) fn hears_what_it_puts(&self) -> bool {
        self.strong.log.hears_what_it_puts(&self.strong.standing)
    }

    /// How writes are ordered.
    pub fn mode(&self) -> Mode {
        match self.posture() {
            Posture::Direct => Mode::Eventual,
            Posture::Held if !self.awaits_strong() => self.strong.ledger().mode(),
            _ => Mode::Strong,
        }
    }

    /// Whether this voter applies what the log decides.
    pub(crate) fn follows(&self) -> bool {
        self.strong.log.follows(&self.strong.standing)
    }

    /// Whether this voter takes the log's writes from the log only: also while it waits to vote again.
    fn is_bound(&self) -> bool {
        self.strong.standing.voter.is_some() && self.strong.standing.following
    }

    /// Sends a word to a member, behind the decisions that were held back for it.
    pub(crate) fn say(&mut self, to: NodeId, word: Word, output: &mut Output) {
        self.strong.log.say(&mut self.state, to, word, output);
    }

    /// Says a word to a member, which may be this one.
    pub(crate) fn say_or_hear(&mut self, now: Time, to: NodeId, word: Word, output: &mut Output) {
        match to == self.state.config.node {
            true => {
                let from = (self.state.config.origin, self.state.epoch);
                self.receive_word(now, to, from, word, output);
            }
            false => self.say(to, word, output),
        }
    }

    /// Says a word once everything recorded so far is durable.
    pub(crate) fn say_durably(&mut self, now: Time, to: NodeId, word: Word, output: &mut Output) {
        match self.state.keeps_records() {
            true => self.strong.log.say_durably(&mut self.state, to, word, output),
            false => self.say_or_hear(now, to, word, output),
        }
    }

    pub(crate) fn tell_strong(&self, event: StrongEvent, output: &mut Output) {
        output.tell_strong(event);
    }

    /// Takes in what a member says.
    pub(crate) fn receive_word(
        &mut self,
        now: Time,
        peer: NodeId,
        (origin, epoch): (Origin, Epoch),
        word: Word,
        output: &mut Output,
    ) {
        if !self.shares_generation(peer, epoch) {
            return;
        }
        match word {
            Word::Core { from, bytes, .. }
                if Head::of(&bytes).is_some_and(|it| it.from != from.0) =>
            {
                self.state.counters.messages_refused += 1;
            }
            Word::Core { to, from: (from, records), applied, bytes } => {
                match self.node_of(from) {
                    Some(node) if node != peer => {
                        self.state.counters.messages_refused += 1;
                        return;
                    }
                    Some(_) => self.hear_of((from, records), applied),
                    // Of one that has been seated since: the log tells.
                    None => {}
                }
                if !self.strong.ledger().seats.contains_key(&from) {
                    // It may have lost its seat, of which it is not told by the log.
                    self.ask_greeting(now, peer, output);
                }
                self.see_message(now, bytes.len());
                self.strong.log.thrift.hear(now, peer, Purpose::of(&bytes));
                let follows = self.follows();
                match &mut self.strong.log.group {
                    // The message is as good as lost: the log waits for this voter, or goes on without it.
                    Some(group) if !follows && group.records_bytes() > RECORDS_BYTES_MAX => {}
                    Some(group) if group.voter() == to => group.receive(now, bytes),
                    _ => {}
                }
            }
            Word::Applied { from, slot, wall, primary } if self.node_of(from.0) == Some(peer) => {
                self.strong.log.clocks.hear(now, peer, wall);
                self.hear_of(from, slot);
                self.hear_of_primary(primary);
            }
            Word::Applied { .. } | Word::Voted { .. } => self.state.counters.messages_refused += 1,
            Word::Ask { to, number } => self.tell_mark(now, peer, to, number, output),
            Word::Mark { from, number, mark } => {
                self.receive_mark(peer, from, (number, mark), output);
            }
            Word::Found { charter } => self.receive_found(now, peer, charter, output),
            Word::Founded { id } => self.receive_founded(now, peer, id, output),
            Word::Unfound { id } => self.receive_unfound(id, output),
            Word::Fence { epoch, members } => self.receive_fence(now, peer, epoch, members, output),
            Word::Succeed(proposal) => self.receive_succeed(now, peer, proposal, output),
            Word::Consent { number, held: Digest(held), lamport } => {
                self.receive_consent(now, (peer, number), held, lamport);
            }
            Word::Fenced { epoch, held: Digest(held), lamport } => {
                self.receive_fenced(now, peer, epoch, held, lamport, output);
            }
            Word::Drain { epoch, base: Digest(base) } => {
                self.receive_drain(now, peer, epoch, base, output);
            }
            Word::Drained { epoch, base, fingerprint } => {
                self.receive_drained(now, peer, epoch, (base, fingerprint), output);
            }
            Word::Catch { held: Digest(held) } => self.receive_catch(peer, epoch, &held, output),
            Word::Install(install) => self.receive_install(now, (peer, epoch), *install, output),
            Word::Forward { calls, anew } => {
                self.receive_forward(now, (peer, origin), (calls, anew), output);
            }
            Word::Forwarded { outcomes } => self.receive_forwarded(now, peer, outcomes, output),
            Word::Switch { id, order } => self.receive_switch(now, peer, id, order, output),
            Word::Switched { id, outcome } => self.receive_switched(peer, id, outcome, output),
            Word::Seat { voter } => self.receive_seat(now, peer, voter, output),
            Word::Offer { orphans } => self.receive_offer(now, peer, orphans, output),
            Word::Decided { orphans } => self.receive_decided(peer, orphans, output),
        }
    }

    /// What the log and the mode want after anything has happened.
    pub(crate) fn settle_strong(&mut self, now: Time, output: &mut Output) {
        self.begin_voting(now);
        self.advance_log(now, output);
        if self.strong.log.halted.is_some() {
            return;
        }
        self.settle_thrift(now, output);
        self.settle_ready();
        self.settle_hesitation(now);
        self.settle_posture(now, output);
        if self.strong.log.next.is_some_and(|at| at <= now) {
            self.strong.log.next = None;
            self.look(now, output);
            self.advance_log(now, output);
        }
        if self.strong.log.next.is_none() && self.has_to_look() {
            self.strong.log.next = Some(now + LOOK_INTERVAL);
        }
    }

    /// Sees to what follows from the requests that have shared the output, proposes what has gathered, and
    /// answers peers. To be called before an output is carried out.
    pub fn finish(&mut self, now: Time, output: &mut Output) {
        if self.is_unsettled {
            self.settle(now, output);
        }
        if !self.strong.requests.is_idle() {
            self.propose_all(now, output);
        }
        self.gossip.hold_back_pushes(now, output);
        output.wake = self.next_wake();
    }

    fn propose_all(&mut self, now: Time, output: &mut Output) {
        // What was decided at once has made room for what an entry had left over.
        let mut left = usize::MAX;
        while self.strong.requests.writes_gathered() < left {
            left = self.strong.requests.writes_gathered();
            self.propose_gathered(now, output);
            self.advance_log(now, output);
        }
        self.send_forwarded(now, output);
        if self.strong.log.next.is_none() && self.has_to_look() {
            self.strong.log.next = Some(now + LOOK_INTERVAL);
        }
    }

    /// Looks at what waits with every round as well: there may be a seat to be taken.
    pub(crate) fn strong_round(&mut self, now: Time) {
        if self.has_group() {
            self.strong.log.next = Some(now);
        }
    }

    pub(crate) fn strong_deadline(&self) -> Option<Time> {
        let strong = &self.strong;
        let hesitates = self.state.config.hesitates.and(strong.hesitates_until);
        let deadlines =
            [self.log_deadline(), strong.log.thrift.deadline(), strong.log.next, hesitates];
        deadlines.into_iter().flatten().min()
    }

    /// Hesitates no longer than a start may.
    fn settle_hesitation(&mut self, now: Time) {
        if let Some(pause) = self.state.config.hesitates {
            let until = *self.strong.hesitates_until.get_or_insert(now + pause);
            self.state.config.hesitates = self.state.config.hesitates.filter(|_| now < until);
        }
    }

    fn has_to_look(&self) -> bool {
        let strong = &self.strong;
        let votes = strong.standing.voter.is_some();
        strong.requests.waits()
            || self.switch_waits()
            || votes
                && (!strong.standing.following || strong.standing.ledger.phase != Phase::Settled)
            || !strong.log.ready
            || strong.standing.ledger.seat_of(self.state.config.node) != strong.standing.voter
            || self.is_starting()
            || strong.orphans.waits() && strong.standing.ledger.mode() == Mode::Strong
            || strong.standing.left_out
            || self.is_behind()
            || strong.log.log_time.is_ahead()
            || strong.log.unhurried
            || strong.log.group.is_some() && strong.log.told.0 != strong.standing.ledger.slot
    }

    /// Looks at what waits.
    fn look(&mut self, now: Time, output: &mut Output) {
        #[cfg(test)]
        if self.state.is_careless(Careless::GoesOnAlone) {
            self.go_on_alone(now);
        }
        self.retime_log();
        self.hurry(output);
        self.give_up_requests(now, output);
        self.advance_startup(now, output);
        self.follow_flag(now, output);
        self.look_at_founding(now, output);
        self.look_at_succession(now, output);
        self.look_at_recovery(now, output);
        self.look_at_switch(now, output);
        self.look_at_fence(now, output);
        self.look_for_state(now, output);
        self.catch_up(now, output);
        self.ask_marks_again(now, output);
        self.look_at_seats(now, output);
        self.tell_applied(now, output);
        self.look_at_log_time(now, output);
        self.look_at_orphans(now, output);
        self.look_at_what_was_left_out(now, output);
        if let Some(group) = &self.strong.log.group {
            self.strong.log.primary = group.primary();
        }
        self.send_forwarded(now, output);
    }

    /// A voter that reaches no other one takes all seats for its own, which is wrong.
    #[cfg(test)]
    fn go_on_alone(&mut self, now: Time) {
        let standing = &mut self.strong.standing;
        let ledger = &mut standing.ledger;
        let others = ledger.seats.values().filter(|node| **node != self.state.config.node);
        let is_alone = others.clone().count() > 0
            && others.clone().all(|node| self.gossip.peers().live(*node).is_none());
        let (Some(voter), Some(charter), true) = (standing.voter, &mut standing.charter, is_alone)
        else {
            return;
        };
        charter.voters = [(voter, self.state.config.node)].into();
        ledger.seats.clone_from(&charter.voters);
        ledger.slot = 0;
        let charter = charter.clone();
        let nothing = (0, Vec::new());
        self.strong.log.group =
            Group::new(&charter, voter, [7; 32], nothing, now, self.link_timing()).ok();
    }

    /// Makes the log of what was recorded, if this member votes and has not begun to.
    fn begin_voting(&mut self, now: Time) {
        let standing = &self.strong.standing;
        let (None, None, Some(charter), Some(voter)) =
            (&self.strong.log.halted, &self.strong.log.group, &standing.charter, standing.voter)
        else {
            return;
        };
        // Who has spoken before waits until enough others have told what they have heard of it.
        let speaks_again = self.strong.log.recovered.0 > 0;
        if speaks_again && self.strong.log.greeted.len() + 1 < standing.ledger.majority() {
            return;
        }
        let mut seed = [0; 32];
        self.state.rng.fill(&mut seed);
        // The library's priorities must be unpredictable, and the shard's generator is not.
        let entropy = self.launched().map(|launch| launch.entropy).unwrap_or_default();
        seed.iter_mut().zip(entropy).for_each(|(byte, secret)| *byte ^= secret);
        match Group::new(
            charter,
            voter,
            seed,
            self.strong.log.recovered.clone(),
            now,
            self.link_timing(),
        ) {
            Ok(group) => {
                self.strong.log.recovered = (0, Vec::new());
                self.strong.log.group = Some(group);
                self.strong.log.life = self.state.rng.u64(..);
            }
            Err(error) => self.halt(&format!("it cannot read its consensus records ({error})")),
        }
    }

    /// Whether this voter is the primary, as far as it knows.
    pub(crate) fn is_primary(&self) -> bool {
        self.strong.log.primary.is_some() && self.strong.log.primary == self.strong.standing.voter
    }

    /// The peers that get the log's writes by push: members that do not vote.
    pub(crate) fn learners(&self) -> Arc<[NodeId]> {
        let seats = &self.strong.ledger().seats;
        let votes = |peer: &NodeId| seats.values().any(|node| node == peer);
        self.gossip.peers().receivers().filter(|peer| !votes(peer)).collect()
    }

    /// Where a voter sits.
    pub(crate) fn node_of(&self, voter: Voter) -> Option<NodeId> {
        self.strong.standing.node_of(voter)
    }
}

impl Strong {
    /// About how much memory the orphans take.
    pub(crate) fn orphan_bytes(&self) -> usize {
        self.orphans.memory_bytes()
    }
}
