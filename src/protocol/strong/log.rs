//! The replicated log at one member.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::group::Group;
use crate::protocol::gossip::Peers;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::{Lane, Output, PUSH_BYTES_MAX};
use crate::protocol::wire::ledger::{Entry, Voter};
use crate::protocol::wire::message::{Message, RoundId};
use crate::protocol::wire::standing::Standing;
use crate::protocol::wire::word::{StrongEvent, Word};

/// How many words may wait for the disk: what is dropped is asked for again.
const GATED_MAX: usize = 1_024;

/// One member's part in the replicated log.
#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(super) group: Option<Group>,
    /// Records that a start has found, until the group is made of them.
    pub(super) recovered: (u64, Vec<Bytes>),
    /// Why this member has stopped; see `halt`.
    pub(super) halted: Option<String>,
    /// Names this life as a proposer.
    pub(super) life: u64,
    /// Tokens of records that are being made durable, with the record's number.
    pub(super) persisting: VecDeque<(u64, u64)>,
    /// Whether no sync has been asked for the last of them yet.
    pub(super) unhurried: bool,
    /// What is said to members once what was recorded is durable.
    pub(super) gated: VecDeque<(u64, NodeId, Word)>,
    /// Slots that wait until this voter follows again.
    pub(super) pending: VecDeque<(u64, Vec<Bytes>)>,
    pub(super) pending_bytes: usize,
    /// How many bytes the slot that is being applied has written so far.
    pub(super) slot_bytes: usize,
    /// Whether a slot of the log is being applied.
    pub(super) applying: bool,
    /// Whether everybody is to be greeted once it has been.
    pub(super) greets: bool,
    pub(super) clocks: super::clock::Clocks,
    pub(super) log_time: super::rewind::LogTime,
    pub(super) thrift: super::thrift::Thrift,
    /// Whether all that happened before the present epoch is here.
    pub(super) ready: bool,
    /// What was heard of voters: the number of their last record, and how far they have come.
    pub(super) heard: BTreeMap<Voter, (u64, u64)>,
    /// When to look next.
    pub(super) next: Option<Time>,
    /// When this voter last asked for another's state.
    pub(super) asked_state: Option<Time>,
    /// Since when this voter needs another's state.
    pub(super) lags_since: Option<Time>,
    /// While a large message of the log is on its way.
    pub(super) still: Option<super::large::Still>,
    /// How many slots the other voters were last told to be applied here, and when.
    pub(super) told: (u64, Option<Time>),
    pub(super) primary: Option<Voter>,
    /// Voters that have greeted since the start: they would have said if this one had forgotten
    /// anything.
    pub(super) greeted: BTreeSet<NodeId>,
    /// Whether the standing has changed and is to be recorded.
    pub(super) changed: bool,
    /// How many slots others are known to have applied.
    pub(super) ahead: u64,
    /// How many were applied here when others were known to have more, and since when it is no more.
    pub(super) stuck: Option<(u64, Time)>,
    /// The strong epoch of which was looked whether all counts that is here.
    pub(super) judged: Option<Epoch>,
}

impl Log {
    /// With the consensus records that a start has found.
    pub(crate) fn of(recovered: (u64, Vec<Bytes>)) -> Self {
        Self { recovered, ..Self::default() }
    }

    /// The consensus replica, if this member votes now.
    pub(crate) fn group(&self) -> Option<&Group> {
        self.group.as_ref()
    }

    /// The number of the last consensus record.
    pub(crate) fn last_record(&self) -> u64 {
        self.group.as_ref().map_or(self.recovered.0, |group| group.records().0)
    }

    /// Whether this voter applies what the log decides.
    pub(crate) fn follows(&self, standing: &Standing) -> bool {
        self.group.is_some() && standing.following
    }

    /// Whether this voter hears what becomes of all that it puts to the log now: not if it is about to vote no
    /// longer, and not yet if slots are to come that the log does not tell it.
    pub(crate) fn hears_what_it_puts(&self, standing: &Standing) -> bool {
        let votes = |group: &Group| group.votes_on(standing.ledger.slot);
        self.group.as_ref().is_some_and(votes) && standing.sits(&standing.ledger)
    }

    /// Whether a majority of the voters can be reached, as far as links tell.
    pub(crate) fn has_quorum(
        &self,
        state: &Replicated,
        peers: &Peers,
        standing: &Standing,
    ) -> bool {
        let ledger = &standing.ledger;
        let here = |node: NodeId| node == state.config.node || peers.live(node).is_some();
        let up = ledger.seats.values().filter(|node| here(**node)).count();
        // Who has a seat may not be taken in by the log yet, and who has lost its own may still vote.
        let may_vote = |voter: &&Voter| standing.node_of(**voter).is_none_or(here);
        let decides = |voters: &[Voter]| 2 * voters.iter().filter(may_vote).count() > voters.len();
        let mut orders = self.group.iter().flat_map(|group| group.orders(ledger.slot));
        up >= ledger.majority()
            && orders.all(decides)
            && !standing.is_bereft(state.config.node)
            && !standing.is_superseded()
    }

    /// The number of a voter's last record and how many slots it has applied, as last heard.
    pub(crate) fn heard(&self, voter: Voter) -> Option<(u64, u64)> {
        self.heard.get(&voter).copied()
    }

    /// The primary, as of the last poll or report.
    pub(crate) fn primary(&self) -> Option<Voter> {
        self.primary
    }

    /// Whether others have come further in the log than this voter.
    pub(crate) fn is_behind(&self, standing: &Standing) -> bool {
        self.ahead > standing.ledger.slot
    }

    /// A voter names the primary: who does not vote learns it from nobody else.
    pub(crate) fn hear_of_primary(&mut self, primary: Option<Voter>) {
        if self.group.is_none() {
            self.primary = primary.or(self.primary);
        }
    }

    /// Somebody has applied so many slots.
    pub(crate) fn hear_of_slots(&mut self, standing: &Standing, slots: u64) {
        if self.follows(standing) {
            self.ahead = self.ahead.max(slots);
        }
    }

    /// A member reports its wall clock.
    pub(crate) fn hear_clock(&mut self, now: Time, peer: NodeId, wall: WallTime) {
        self.clocks.hear(now, peer, wall);
    }

    /// A voter of this group has completed a handshake.
    pub(crate) fn note_greeted(&mut self, peer: NodeId) {
        self.greeted.insert(peer);
    }

    /// The standing has changed, and is recorded whole at the end of the slot.
    pub(crate) fn note_changed(&mut self) {
        self.changed = true;
    }

    /// Has everything that waits polled without delay.
    pub(crate) fn poll_now(&mut self, now: Time) {
        self.next = Some(now);
    }

    /// Proposes an entry that nobody waits for by itself; says whether it was taken.
    pub(crate) fn propose_entry(&mut self, now: Time, entry: &Entry<'_>) -> bool {
        let Some(group) = &mut self.group else { return false };
        group.propose(now, entry.encode().into()).is_ok()
    }

    /// Asks for these voters. It is ignored while another change is under way.
    pub(crate) fn seat(&mut self, now: Time, voters: &[Voter]) {
        if let Some(group) = &mut self.group {
            let _ = group.seat(now, voters);
        }
    }

    /// Sends a word to a member, behind the decisions that were held back for it.
    pub(crate) fn say(
        &mut self,
        state: &mut Replicated,
        to: NodeId,
        word: Word,
        output: &mut Output,
    ) {
        for word in self.thrift.take_decisions(to).chain([word]) {
            let message = Message::Strong(Box::new(word));
            let lane = match message.bytes() > PUSH_BYTES_MAX {
                true => Lane::Exchange { round: RoundId(state.rng.u64(..)), last: true },
                false => Lane::Vote,
            };
            state.sender().send(to, lane, message, output);
        }
    }

    /// Sends a word once everything recorded so far is durable.
    pub(crate) fn say_durably(
        &mut self,
        state: &mut Replicated,
        to: NodeId,
        word: Word,
        output: &mut Output,
    ) {
        if !state.keeps_records() {
            return self.say(state, to, word, output);
        }
        if self.gated.len() >= GATED_MAX {
            return;
        }
        output.append.urgent = true;
        let token = state.be_told(output);
        self.gated.push_back((token, to, word));
    }

    /// Never speaks under its number again, and tells why.
    pub(crate) fn forget_voter(
        &mut self,
        state: &Replicated,
        standing: &mut Standing,
        why: StrongEvent,
        output: &mut Output,
    ) {
        standing.forget_voter();
        let number = self.last_record();
        self.group = None;
        self.recovered = (number + 1, Vec::new());
        self.pending.clear();
        self.persisting.clear();
        if state.keeps_records() {
            output.append.group(number + 1, true, &[]);
        }
        state.record_standing(standing, output);
        output.tell_strong(why);
    }

    /// Forgets the other voters and all messages for them, as a recovery replaces the group.
    pub(crate) fn reset(&mut self) {
        (self.primary, self.ahead, self.stuck) = (None, 0, None);
        self.heard.clear();
        self.greeted.clear();
        self.gated.clear();
        self.thrift = Default::default();
    }
}
