//! Asks a peer whether it holds a write, and answers such queries.
//!
//! A peer answers at once. If it lacks the write, it answers again when the write arrives.
//! Every answer also summarizes the peer's data, so a query without a dot asks
//! only for that summary. A query's id is a random `RoundId`.

use std::collections::VecDeque;
use std::time::Duration;

use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::state::Replicated;
use crate::protocol::wire::boundary::{Lane, Output};
use crate::protocol::wire::message::{Message, RoundId};
use crate::protocol::wire::outcome::Token;

/// The maximum number of pending queries in each direction. Beyond it the oldest query is dropped, and its requester
/// retries.
const PENDING_QUERIES_MAX: usize = 4_096;

/// How long a node remembers a query about a write that it lacks.
pub(crate) const QUERY_LIFETIME: Duration = Duration::from_secs(1);

/// The local request that waits for a query's answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DotRequester {
    pub(crate) token: Token,
    /// Whether the requester, after a no, also waits for the second answer, which says that the write has arrived.
    pub(crate) awaits_yes: bool,
}

/// The queries that this node has sent or received, and for which another answer may follow.
#[derive(Debug, Default)]
pub(crate) struct DotQueries {
    /// The queries that this node has sent, oldest first.
    sent: VecDeque<(NodeId, RoundId, DotRequester)>,
    /// The queries that this node has answered with no, each with the time of that answer.
    answered_no: VecDeque<(NodeId, RoundId, Dot, Time)>,
}

impl DotQueries {
    pub(crate) fn send_query(
        &mut self,
        state: &mut Replicated,
        requester: DotRequester,
        peer: NodeId,
        dot: Option<Dot>,
        output: &mut Output,
    ) {
        let round = RoundId(state.rng().u64(..));
        push_bounded(&mut self.sent, (peer, round, requester));
        state.sender().send(peer, Lane::Push, Message::Ask { round, dot }, output);
    }

    /// Answers a peer's query. If this node lacks the write, remembers the query for a second answer.
    pub(crate) fn receive(
        &mut self,
        state: &Replicated,
        peer: NodeId,
        round: RoundId,
        dot: Option<Dot>,
        output: &mut Output,
    ) {
        let lacking = dot.filter(|dot| !state.holds_up_to(*dot));
        send_answer(state, peer, round, lacking.is_none(), output);
        if let Some(dot) = lacking {
            push_bounded(&mut self.answered_no, (peer, round, dot, state.now()));
        }
    }

    /// Sends the second answers for the writes that have arrived, and forgets expired queries.
    pub(crate) fn confirm_arrivals(&mut self, state: &Replicated, output: &mut Output) {
        self.answered_no.retain(|&(peer, round, dot, answered_at)| {
            let (is_unexpired, has_write) =
                (state.now().since(answered_at) < QUERY_LIFETIME, state.holds_up_to(dot));
            if is_unexpired && has_write {
                send_answer(state, peer, round, true, output);
            }
            is_unexpired && !has_write
        });
    }

    /// Returns the token of the request that waits for this answer. Forgets the query, unless the answer is no and the
    /// requester waits for a yes.
    pub(crate) fn take_requester(
        &mut self,
        peer: NodeId,
        round: RoundId,
        has_write: bool,
    ) -> Option<Token> {
        let index = self.sent.iter().rposition(|(to, id, _)| (*to, *id) == (peer, round))?;
        let (_, _, requester) = self.sent[index];
        if has_write || !requester.awaits_yes {
            self.sent.remove(index);
        }
        Some(requester.token)
    }

    /// Drops the queries to and from a peer.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.sent.retain(|(to, ..)| *to != peer);
        self.answered_no.retain(|(from, ..)| *from != peer);
    }
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() == PENDING_QUERIES_MAX {
        queue.pop_front();
    }
    queue.push_back(item);
}

fn send_answer(
    state: &Replicated,
    peer: NodeId,
    round: RoundId,
    has_write: bool,
    output: &mut Output,
) {
    let (hash, fingerprint) = state.summary();
    state.sender().send(
        peer,
        Lane::Push,
        Message::Answer { round, covers: has_write, hash, fingerprint },
        output,
    );
}
