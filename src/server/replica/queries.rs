//! Requests to a replica that complete later: tasks, a mode switch, and queries about which peers hold a write.
//!
//! Peers do not acknowledge pushes, so a node has to query them. A query travels on the same stream as ordinary pushes,
//! and cannot overtake them. It can overtake a large write, which has a stream of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use async_std::future::timeout;
use serde::Serialize;

use super::Replica;
use super::guard::ShardGuard;
use crate::protocol::command::operation::Operation;
use crate::protocol::command::task::Task;
use crate::protocol::lifecycle::roster::State;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::copies::{Copies, RETRY_DELAY_MAX, RETRY_DELAY_MIN};
use crate::protocol::store::Fingerprint;
use crate::protocol::strong::event::Submission;
use crate::protocol::strong::{Refusal, SwitchOrder, Switched};
use crate::protocol::wire::boundary::{Input, Reply, Request};
use crate::protocol::wire::outcome::{Outcome, Token};
use crate::server::host::moment;
use crate::server::host::pending::Mailbox;
use crate::server::rpc::member::Holder;

/// How long to wait for the shard's reply. It exceeds all of the shard's own timeouts.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// How often `await_dot` checks without being woken. Only a peer's message wakes it, but a write can also be applied
/// from the log at another time.
const ARRIVAL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How many unread answers a query buffers: a few per peer.
const ANSWERS_MAX: usize = 1_024;

/// One peer's answer in an `Agreement`: its summary of its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opinion {
    /// The peer.
    pub node: NodeId,
    /// The hash of its version vector and the fingerprint of its cells; `None` if it did not answer.
    pub holds: Option<(DigestHash, Fingerprint)>,
}

/// Whether this node and its live peers hold the same data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agreement {
    /// The hash of this node's version vector, and the fingerprint of its cells.
    pub ours: (DigestHash, Fingerprint),
    /// The summary of each live peer.
    pub theirs: Vec<Opinion>,
}

/// The JSON form says whether each peer agrees, and omits the peers' hashes.
impl Serialize for Agreement {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct PeerJson {
            node: String,
            answered: bool,
            agrees: bool,
        }
        #[derive(Serialize)]
        struct AgreementJson {
            converged: bool,
            digest: String,
            fingerprint: String,
            peers: Vec<PeerJson>,
        }
        let peers = self.theirs.iter().map(|opinion| PeerJson {
            node: opinion.node.to_string(),
            answered: opinion.holds.is_some(),
            agrees: opinion.holds == Some(self.ours),
        });
        AgreementJson {
            converged: self.is_unanimous(),
            digest: self.ours.0.to_string(),
            fingerprint: self.ours.1.to_string(),
            peers: peers.collect(),
        }
        .serialize(serializer)
    }
}

impl Agreement {
    /// Whether there is a live peer, and every live peer reported the same data as this node.
    pub fn is_unanimous(&self) -> bool {
        let agrees = |opinion: &Opinion| opinion.holds == Some(self.ours);
        !self.theirs.is_empty() && self.theirs.iter().all(agrees)
    }
}

/// Returns a task's outcome. Without an `immediate_outcome` from the shard, this waits for it at `mailbox`. Unless the
/// batch `is_durable`, the outcome is unknown: its write is in memory, and peers may have it.
pub(crate) async fn await_outcome(
    immediate_outcome: Option<Outcome>,
    is_durable: bool,
    mailbox: Option<Mailbox<'_, Outcome>>,
) -> Outcome {
    let outcome = match (immediate_outcome, mailbox) {
        // The shard eventually answers every request, unless the node is closed.
        (None, Some(mailbox)) => mailbox.receive(mailbox.opened_at + REPLY_TIMEOUT).await,
        (outcome, _) => outcome.filter(|it| is_durable || it.is_error()),
    };
    outcome.unwrap_or(Outcome::failed(Refusal::Unknown))
}

impl Replica {
    /// Executes an operation at this replica, in either mode.
    pub(crate) async fn execute(&self, operation: Operation<'_>) -> Outcome {
        let task = Task::from(operation);
        self.submit_with(|guard, token| guard.submit(Submission::new(token, &task, moment()))).await
    }

    /// Calls `submit` with the locked shard and a token, and waits for the outcome.
    pub(crate) async fn submit_with(
        &self,
        submit: impl FnOnce(&mut ShardGuard<'_>, Token) -> Option<Outcome>,
    ) -> Outcome {
        let mailbox = self.host.pending.open();
        let (outcome, position) = {
            let mut guard = self.lock();
            (submit(&mut guard, mailbox.token), guard.finish())
        };
        await_outcome(outcome, self.await_sync(position).await, Some(mailbox)).await
    }

    /// Switches the mode of this replica's shard.
    pub(crate) async fn switch(&self, order: &SwitchOrder) -> Switched {
        let mailbox = self.replies.open(1);
        let request = Input::Request(mailbox.token, Request::Switch(order));
        self.lock().change(|shard, now, output| shard.handle(now, request, output));
        match mailbox.receive(mailbox.opened_at + REPLY_TIMEOUT).await {
            Some(Reply::Switched(outcome)) => outcome,
            _ => Switched::Unknown,
        }
    }

    /// Waits until this replica holds `dot` and all earlier dots of its origin. Returns false at the deadline.
    pub(crate) async fn await_dot(&self, dot: Dot, deadline: Option<Instant>) -> bool {
        loop {
            // Listen before checking, so that a message in between is not missed.
            let received = self.message_received.listen();
            if self.lock().shard().holds(dot) {
                return true;
            } else if time_left(deadline).is_zero() {
                return false;
            }
            let _ = timeout(time_left(deadline).min(ARRIVAL_POLL_INTERVAL), received).await;
        }
    }

    /// Waits until peers have a copy of the writes in `vector`, before this node stops or leaves. For each origin, one
    /// peer must confirm that it has all of them. Returns false if that does not happen in time. `deadline` is called
    /// anew for each origin.
    ///
    /// If eager pushes are off, this first starts a round to send the writes.
    pub(crate) async fn wait_until_copied(
        &self,
        vector: &VersionVector,
        deadline: impl Fn() -> Instant,
    ) -> bool {
        self.lock().change(|shard, now, output| shard.push_round_now(now, output));
        for (origin, seqs) in vector.iter() {
            // `dense` is the highest sequence number without a gap before it.
            let last = Dot { origin, seq: seqs.dense() };
            if last.seq > 0 && self.wait_for_copies(last, 1, Some(deadline())).await == 0 {
                return false;
            }
        }
        true
    }

    /// Waits until `count` peers hold `dot` and all earlier dots of its origin. Returns how many have confirmed that.
    pub(crate) async fn wait_for_copies(
        &self,
        dot: Dot,
        count: usize,
        deadline: Option<Instant>,
    ) -> usize {
        let mailbox = self.replies.open(ANSWERS_MAX);
        let mut copies = Copies::new(mailbox.token, dot);
        // With a count of 0, still give all peers one `RETRY_DELAY_MIN` to confirm, so that the result is meaningful.
        let wanted = if count == 0 { self.peers().count() } else { count };
        loop {
            self.lock().change(|shard, now, output| copies.query_peers(shard, now, output));
            let until = Instant::now() + time_left(deadline).min(RETRY_DELAY_MIN);
            while copies.confirmed() < wanted {
                let Some(reply) = mailbox.receive(until).await else { break };
                copies.on_reply(&reply);
            }
            if copies.confirmed() >= count || time_left(deadline).is_zero() {
                // Also count the answers that are already queued. A deadline in the past does not wait.
                while let Some(reply) = mailbox.receive(mailbox.opened_at).await {
                    copies.on_reply(&reply);
                }
                return copies.confirmed();
            }
        }
    }

    /// Asks each peer once whether it holds a write, and collects answers until `enough` members hold it or `within`
    /// has passed. This node counts towards `enough`. Returns an entry for each active or linked member, this node
    /// first.
    pub(crate) async fn survey(&self, dot: Dot, enough: usize, within: Duration) -> Vec<Holder> {
        let mailbox = self.replies.open(ANSWERS_MAX);
        let sent_at = Instant::now();
        let until = sent_at + within;
        let peers: BTreeSet<NodeId> = self.peers().collect();
        let mut holder_count = usize::from(self.lock().shard().holds(dot));
        if holder_count < enough {
            self.ask_peers(&mailbox, peers.iter().copied().collect(), Some(dot));
        }
        let mut answers = BTreeMap::new();
        while answers.len() < peers.len() && holder_count < enough {
            let Some(reply) = mailbox.receive(until).await else { break };
            if let Reply::Answer { peer, covers: has_write, .. } = reply {
                answers.entry(peer).or_insert((has_write, sent_at.elapsed()));
                holder_count += usize::from(has_write);
            }
        }
        let guard = self.lock();
        let shard = guard.shard();
        let own = Holder {
            node: self.host.id,
            name: self.host.config.name.clone(),
            holds: Some(shard.holds(dot)),
            after: None,
        };
        let others = shard.members().filter(|(node, member)| {
            *node != self.host.id && (member.state == State::Active || peers.contains(node))
        });
        let others = others.map(|(node, member)| {
            let answer = answers.get(&node);
            Holder {
                node,
                name: member.name.clone(),
                holds: answer.map(|(has_write, _)| *has_write),
                after: answer.map(|(_, after)| *after),
            }
        });
        [own].into_iter().chain(others).collect()
    }

    /// Polls the peers until all have the same data as this node, or until the deadline. It compares their summaries:
    /// the hash of the version vector, and the fingerprint.
    pub(crate) async fn agreement(&self, deadline: Instant) -> Agreement {
        let mailbox = self.replies.open(ANSWERS_MAX);
        let mut summaries: BTreeMap<NodeId, _> = BTreeMap::new();
        let mut retry_interval = RETRY_DELAY_MIN;
        loop {
            let until = (Instant::now() + retry_interval).min(deadline);
            self.ask_peers(&mailbox, self.peers().collect(), None);
            loop {
                let agreement = self.compare_summaries(&summaries);
                if agreement.is_unanimous() || deadline <= Instant::now() {
                    return agreement;
                }
                let Some(reply) = mailbox.receive(until).await else { break };
                if let Reply::Answer { peer, hash, fingerprint, .. } = reply {
                    summaries.insert(peer, (hash, fingerprint));
                }
            }
            retry_interval = (retry_interval * 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Compares this node's data with the last answers of the peers that are up now.
    fn compare_summaries(
        &self,
        summaries: &BTreeMap<NodeId, (DigestHash, Fingerprint)>,
    ) -> Agreement {
        let ours = self.lock().shard().summary();
        let opinion = |node| Opinion { node, holds: summaries.get(&node).copied() };
        Agreement { ours, theirs: self.peers().map(opinion).collect() }
    }

    /// Returns the shard's live peers. Takes the lock briefly.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> + use<> {
        let peers: Vec<_> = self.lock().shard().peers().collect();
        peers.into_iter()
    }

    /// Returns this node and its linked peers of the same generation.
    pub(crate) fn reachable_nodes(&self) -> BTreeSet<NodeId> {
        self.peers().chain([self.host.id]).collect()
    }

    /// Asks `peers` for their summaries, and whether they hold `dot`. The answers arrive at `mailbox`.
    fn ask_peers(&self, mailbox: &Mailbox<'_, Reply>, peers: Vec<NodeId>, dot: Option<Dot>) {
        let mut guard = self.lock();
        for peer in peers {
            let query = Input::Request(mailbox.token, Request::Ask { peer, dot });
            guard.change(|shard, now, output| shard.handle(now, query, output));
        }
    }
}

/// Returns the time until a deadline, or the maximum duration for `None`.
pub(crate) fn time_left(deadline: Option<Instant>) -> Duration {
    deadline.map_or(Duration::MAX, |it| it.saturating_duration_since(Instant::now()))
}
