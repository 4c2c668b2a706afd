//! Tracks one client's wait for peers to hold a write, as in `WAIT`.
//!
//! The node queries each peer for the write's dot. A peer that lacks the write says so, and answers a second time when
//! the write arrives. The query is repeated because it can be lost with its link.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Shard;
use crate::protocol::gossip::queries::{DotRequester, QUERY_LIFETIME};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::wire::boundary::{Output, Reply};
use crate::protocol::wire::outcome::Token;

/// The delay before a query is first repeated, in addition to the link's round trip. The delay doubles with each
/// repetition, up to `RETRY_DELAY_MAX`.
pub(crate) const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
pub(crate) const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);
const _: () = assert!(RETRY_DELAY_MAX.as_millis() < QUERY_LIFETIME.as_millis());

/// Tracks which peers have confirmed one write.
pub(crate) struct Copies {
    token: Token,
    dot: Dot,
    /// The peers that have confirmed the write.
    holders: BTreeSet<NodeId>,
    /// For each linked peer: when it was last queried, and the delay until the next query.
    queried: BTreeMap<NodeId, (Time, Duration)>,
}

impl Copies {
    /// Starts waiting for copies of `dot`. Peers' answers appear in the shard's output as replies to `token`.
    pub(crate) fn new(token: Token, dot: Dot) -> Self {
        Self { token, dot, holders: BTreeSet::new(), queried: BTreeMap::new() }
    }

    /// Returns how many peers hold the write.
    pub(crate) fn confirmed(&self) -> usize {
        self.holders.len()
    }

    /// Queries the peers that are new or due. Call it every [`RETRY_DELAY_MIN`].
    pub(crate) fn query_peers(&mut self, shard: &mut Shard, now: Time, output: &mut Output) {
        self.queried.retain(|peer, _| shard.gossip.peers().live(*peer).is_some());
        let unconfirmed = shard
            .peers()
            .filter(|peer| !self.holders.contains(peer) && shard.halt_reason().is_none());
        for peer in unconfirmed.collect::<Vec<_>>() {
            let delay = match self.queried.get(&peer) {
                Some((queried_at, delay)) if now.since(*queried_at) < *delay => continue,
                Some((_, delay)) => 2 * *delay,
                None => {
                    RETRY_DELAY_MIN
                        + shard
                            .gossip
                            .peers()
                            .live(peer)
                            .map_or(Duration::ZERO, |link| link.round_trip)
                }
            };
            self.queried.insert(peer, (now, delay.min(RETRY_DELAY_MAX)));
            // In strong mode, the peer may lack the write only because this node delays its decisions to batch them.
            // Send them now.
            shard.run_strong(now, StrongInput::SendDecisions, output);
            // `awaits_yes` keeps the query open for the second answer.
            let requester = DotRequester { token: self.token, awaits_yes: true };
            shard.gossip.dot_queries.send_query(
                &mut shard.state,
                requester,
                peer,
                Some(self.dot),
                output,
            );
        }
    }

    /// Records a peer's answer. `covers` says whether the peer holds the write.
    pub(crate) fn on_reply(&mut self, reply: &Reply) {
        match *reply {
            Reply::Answer { peer, covers: true, .. } => self.holders.extend([peer]),
            Reply::Answer { peer, .. } => {
                // The peer will answer again by itself, so query it only rarely.
                self.queried.entry(peer).and_modify(|(_, delay)| *delay = RETRY_DELAY_MAX);
            }
            _ => {}
        }
    }
}
