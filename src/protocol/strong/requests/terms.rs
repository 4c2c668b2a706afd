//! Keeps a write from taking effect long after its client was told `UNKNOWN`.
//!
//! The consensus library cannot withdraw an entry, so the log must ignore such a write when it is decided. For that,
//! each request carries an `Author`: the client's node, and that node's current term. The ledger stores the highest
//! term that the log has seen of each node, which is the node's cutoff. The log ignores a write whose term is below the
//! cutoff. A node raises its own term when it gives up a write, that is, answers it with `UNKNOWN`. The voters raise
//! the term of a node that goes down.
//!
//! Example: node A gives up `SET x 1` in term 0, and its client then sends `GET x` in term 1. That read must wait until
//! A's cutoff is 1. Otherwise the `SET` could still apply after the read had missed it.
//!
//! Applying a write raises its node's cutoff to the write's term. But a read normally bypasses the log, and a node that
//! is down sends nothing. In those cases a voter proposes an entry that only raises cutoffs. If reads wait too long for
//! that entry, as when the voter's disk hangs, the voter asks the other voters to propose one.
//!
//! `Terms` tracks this node's own term and, at a voter, the cutoffs that it has yet to propose.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::RequestContext;
use crate::msgpack;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::strong::log::linked_voters;
use crate::protocol::wire::cutoff::{Author, CUTOFFS_MAX, Term};
use crate::protocol::wire::framing::CUTOFF_REQUEST_PREFIX;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Ledger;
use crate::protocol::wire::ticket::Ticket;

/// How long a voter waits before it proposes cutoffs for nodes without a link, after it has restarted or was itself
/// counted as down. Its links may just not be up again yet.
const RECONNECT_GRACE: Duration = Duration::from_secs(2);

/// The most nodes that a member remembers as down. A non-voter never proposes their cutoffs, so its list could
/// otherwise grow without bound.
const DOWN_NODES_MAX: usize = 16 * CUTOFFS_MAX;

/// How long reads wait for a cutoff before this voter asks the others to propose it, and between repeats of that
/// request. It is enough for many commits on a LAN.
const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

/// A node's id in 64 bits, as `Ticket::sender_of` computes it.
type SenderId = u64;

/// Asks a voter to propose the cutoffs that the sender's reads wait for. It is repeated until they are applied.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CutoffRequest(Vec<Author>);

impl CutoffRequest {
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        msgpack::decode(bytes.strip_prefix(CUTOFF_REQUEST_PREFIX)?).ok()
    }
}

/// This node's own term, and the terms that the ledger's cutoffs have yet to reach.
#[derive(Debug, Default)]
pub(crate) struct Terms {
    /// The term of the requests that this node sends now.
    own_term: Term,
    /// For each node whose reads wait at this voter, the term that its cutoff must reach before they are answered.
    awaited_by_reads: BTreeMap<SenderId, Term>,
    /// When those reads began to wait, or when their cutoffs were last requested from the other voters.
    awaited_since: Option<Time>,
    /// The cutoffs that other voters have asked this one to propose, in a `CutoffRequest`.
    requested_by_voters: BTreeMap<SenderId, Term>,
    /// The nodes that are down, each with the cutoff to propose for it.
    down_nodes: BTreeMap<SenderId, Term>,
    /// When this node last restarted, or learned that the voters had counted it as down.
    reconnected_at: Option<Time>,
    /// Whether this voter has restarted, and has yet to find out who is down.
    has_restarted: bool,
    /// The number of the last entry that this voter proposed only to raise cutoffs.
    pub(super) last_cutoff_entry: Option<u64>,
}

impl Terms {
    /// Returns this node's id and current term, for the requests and entries that it sends now.
    pub(super) fn author(&mut self, cx: &RequestContext<'_>) -> Author {
        self.adopt_cutoff(cx.state, &cx.hard_state.ledger);
        Author::new(cx.state.config().node, self.own_term)
    }

    /// Raises this node's term to the cutoff that `ledger` stores for it, because the log would ignore requests in any
    /// lower term. The ledger may be this node's own or a peer's.
    pub(crate) fn adopt_cutoff(&mut self, state: &Replicated, ledger: &Ledger) {
        self.raise_own_term(state, ledger.cutoff(Ticket::sender_of(state.config().node)));
    }

    /// Raises this node's term to at least `term`. `term.down` is the log position at which the voters last counted
    /// this node as down. If that has risen, this node has been away, and `RECONNECT_GRACE` begins.
    pub(super) fn raise_own_term(&mut self, state: &Replicated, term: Term) {
        if term.down > self.own_term.down {
            self.reconnected_at = Some(state.now());
        }
        self.own_term.advance_to(term);
    }

    /// Called when a write was answered with `UNKNOWN`. Raises this node's term above the one in the write's `author`,
    /// if it had one.
    pub(super) fn give_up(&mut self, author: Option<Author>) {
        if let Some(author) = author {
            self.own_term.give_up(author.term);
        }
    }

    /// Called for a new read. If the read's node has given up writes that the log could still apply, delays all reads
    /// at this voter until that node's cutoff has reached the read's term. Returns whether it did. A read without an
    /// `author` is this node's own.
    pub(super) fn block_reads_until_cutoff(
        &mut self,
        cx: &RequestContext<'_>,
        author: Option<Author>,
    ) -> bool {
        let Author { node, term } =
            author.unwrap_or_else(|| Author::new(cx.state.config().node, self.own_term));
        // A node raises its term by itself only when it gives up a write. With no give-ups, it has taken the term from
        // a ledger. That cutoff is then already decided, so the read's quorum query will reflect it.
        let must_wait = term.give_ups > 0 && term > cx.hard_state.ledger.cutoff(node);
        if must_wait {
            self.awaited_by_reads.entry(node).or_default().advance_to(term);
        }
        must_wait
    }

    /// Whether reads must still wait for a cutoff. Forgets the terms that the cutoffs have reached.
    pub(super) fn are_reads_blocked(&mut self, hard_state: &HardState) -> bool {
        drop_reached_terms(&mut self.awaited_by_reads, hard_state);
        self.awaited_since.take_if(|_| self.awaited_by_reads.is_empty());
        !self.awaited_by_reads.is_empty()
    }

    /// If reads have waited for `REQUEST_INTERVAL`, asks the other voters to propose the cutoffs that they wait for.
    pub(crate) fn request_cutoffs(&mut self, cx: &mut RequestContext<'_>) {
        if !self.are_reads_blocked(cx.hard_state) {
            return;
        }
        let since = self.awaited_since.get_or_insert(cx.now);
        // On slow links, allow for two more round trips.
        if cx.now.since(*since) >= REQUEST_INTERVAL + cx.peers.request_slack.times(2, cx.now) {
            *since = cx.now;
            let request = CutoffRequest(cutoffs_for_one_entry(self.awaited_by_reads.iter()));
            for node in linked_voters(cx.peers, cx.hard_state) {
                cx.log.send_side_message(
                    cx.state,
                    cx.hard_state,
                    node,
                    (CUTOFF_REQUEST_PREFIX, &request),
                    cx.output,
                );
            }
        }
    }

    /// Notes the cutoffs that another voter has asked for, as far as they fit into one entry.
    pub(crate) fn receive(&mut self, CutoffRequest(authors): CutoffRequest) {
        let room = CUTOFFS_MAX.saturating_sub(self.requested_by_voters.len());
        for Author { node, term } in authors.into_iter().take(room) {
            self.requested_by_voters.entry(node).or_default().advance_to(term);
        }
    }

    /// Notes that a peer is back, so that this voter no longer proposes to end its term. An entry that is already
    /// proposed still takes effect.
    pub(crate) fn link_up(&mut self, peer: NodeId) {
        self.down_nodes.remove(&Ticket::sender_of(peer));
    }

    /// Notes that a peer is down, so that this voter proposes to end its term.
    pub(super) fn link_down(&mut self, cx: &RequestContext<'_>, peer: NodeId) {
        #[cfg(test)]
        if cx.state.has_injected_bug(crate::protocol::state::InjectedBug::SkipsCutoffs) {
            return;
        }
        let (node, ledger) = (Ticket::sender_of(peer), &cx.hard_state.ledger);
        // The new term must be above any that the peer may be using. Terms compare first by `down`, a log position. The
        // peer may have adopted a cutoff from a slot that this voter has recorded but not yet applied, so choose a
        // position after all recorded slots.
        let recorded_end = cx.log.group().map_or(0, |group| group.recorded_end()).max(ledger.slot);
        let (epoch, slot) = ledger.cutoff(node).down.max((ledger.epoch, recorded_end));
        if cx.hard_state.has_group() && self.down_nodes.len() < DOWN_NODES_MAX {
            self.down_nodes
                .insert(node, Term { down: (epoch, slot.saturating_add(1)), give_ups: 0 });
        }
    }

    pub(crate) fn record_restart(&mut self) {
        self.has_restarted = true;
    }

    pub(crate) fn has_restarted(&self) -> bool {
        self.has_restarted
    }

    /// After a restart, counts the members without a link as down, because this voter got no event for those that went
    /// down meanwhile. That includes this node, which has no link to itself, so the term of its writes from before the
    /// restart ends too.
    pub(crate) fn mark_unlinked_as_down(&mut self, cx: &RequestContext<'_>, members: Vec<NodeId>) {
        (self.has_restarted, self.reconnected_at) = (false, Some(cx.now));
        members
            .into_iter()
            .filter(|member| cx.peers.live(*member).is_none())
            .for_each(|member| self.link_down(cx, member));
    }

    /// Whether this voter has cutoffs to propose, now or after `RECONNECT_GRACE`, and is able to propose them.
    pub(crate) fn has_cutoffs_to_propose(&mut self, cx: &RequestContext<'_>) -> bool {
        drop_reached_terms(&mut self.down_nodes, cx.hard_state);
        drop_reached_terms(&mut self.requested_by_voters, cx.hard_state);
        let has_cutoffs = self.are_reads_blocked(cx.hard_state)
            || !self.requested_by_voters.is_empty()
            || !self.down_nodes.is_empty();
        has_cutoffs
            && cx.log.follows(cx.hard_state)
            && cx.log.learns_own_outcomes(cx.hard_state)
            && cx.log.has_quorum(cx.state, cx.peers, cx.hard_state)
    }

    /// The cutoffs to propose now: first those that reads wait for, here or at other voters, then those of nodes that
    /// are down.
    pub(super) fn cutoffs_to_propose(&mut self, cx: &RequestContext<'_>) -> Vec<Author> {
        if !self.has_cutoffs_to_propose(cx) {
            return Vec::new();
        }
        self.adopt_cutoff(cx.state, &cx.hard_state.ledger);
        let has_grace_elapsed =
            self.reconnected_at.is_none_or(|at| cx.now.since(at) >= RECONNECT_GRACE);
        let down_nodes = self.down_nodes.iter().filter(|_| has_grace_elapsed);
        cutoffs_for_one_entry(
            self.awaited_by_reads.iter().chain(&self.requested_by_voters).chain(down_nodes),
        )
    }
}

/// Converts (node, term) pairs into `Author`s, and keeps as many as fit into one entry.
fn cutoffs_for_one_entry<'a>(terms: impl Iterator<Item = (&'a SenderId, &'a Term)>) -> Vec<Author> {
    terms.map(|(node, term)| Author { node: *node, term: *term }).take(CUTOFFS_MAX).collect()
}

/// Removes the terms that the ledger's cutoffs have reached. Outside strong mode it removes all, because the log then
/// applies no writes and needs no cutoffs.
fn drop_reached_terms(terms: &mut BTreeMap<SenderId, Term>, hard_state: &HardState) {
    terms.retain(|node, term| {
        hard_state.is_strong_mode() && *term > hard_state.ledger.cutoff(*node)
    });
}
