//! The two ends of a safe restart: handing data over before a stop, and readiness after a start.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_std::future::timeout;
use async_std::task;

use super::node::Node;
use crate::net::RefusedReason;
use crate::protocol::boundary::Reply;
use crate::protocol::id::NodeId;
use crate::protocol::operation::{Keys, Operation};
use crate::protocol::stamp::Dot;
use crate::protocol::version::VersionVector;

/// How long the readiness check waits for a linearizable read.
const PROBE_TIME: Duration = Duration::from_secs(2);

/// How long a stopping node waits for a transfer to begin: three rounds at the default interval.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// So many bytes to one peer within [`IDLE_TIME`] are a transfer, and not just heartbeats.
const TRANSFER_BYTES_MIN: u64 = 32 << 10;

/// How long a stopping voter waits for the removal of voters that stopped before it.
const SHRINK_TIME: Duration = Duration::from_secs(10);

/// How long peers get to confirm before a stopping node checks its links again.
const CONFIRM_TIME: Duration = Duration::from_millis(250);

impl Node {
    /// Says why this node is not ready; `None` if it serves correctly and the next node may be restarted.
    ///
    /// In strong mode this performs a linearizable read, because linked voters may have lost their votes.
    /// A node that only waits for other members to start counts as ready, or a rolling start would never
    /// get to them.
    ///
    /// A partitioned node is judged by its own replicas. After a start it also waits until missing copies
    /// are restored.
    pub async fn unready(&self) -> Option<String> {
        if self.partition().is_some() {
            return match self.blocked() {
                None => self.replicas_unready().await,
                blocked => blocked,
            };
        }
        let reason = self.blocked().or_else(|| self.status().unready());
        let reason = reason.or_else(|| Some(self.enter().shard().unready(self.now())?.to_string()));
        if reason.is_some() || self.is_direct() || self.waits_to_begin().is_some() {
            return reason;
        }
        self.probe_quorum().await
    }

    /// Says why a linearizable read at this replica fails.
    pub(super) async fn probe_quorum(&self) -> Option<String> {
        match timeout(PROBE_TIME, self.execute(&Operation::Keys(Keys::Exists(Vec::new())))).await {
            Ok(Reply::Refused(why)) => Some(why.to_string()),
            Ok(_) => None,
            Err(_) => {
                Some("a majority of the voters does not answer: see `quorumor status`".to_owned())
            }
        }
    }

    /// Hands over to a linked peer what only this node has, for at most `within`. Call it before
    /// [`Node::close`], after clients have stopped writing.
    ///
    /// A node with a data directory only finishes running transfers. An in-memory node also waits for one
    /// to begin, and passes its vote on if the others cannot decide without it.
    /// In a partitioned cluster it moves a shard's only copy to another node, if there is one.
    ///
    /// A node that has handed everything over tells the others, who then leave it out of their majorities.
    pub async fn drain(&self, within: Duration) {
        let deadline = Instant::now() + within;
        let is_volatile = self.replica().durable.is_none();
        let patience = || deadline.saturating_duration_since(Instant::now()).min(IDLE_TIME);
        if self.partition().is_some() {
            if is_volatile {
                self.evacuate(deadline).await;
            }
            self.await_copies(deadline).await;
            let spawn = |replica: Self| {
                task::spawn(async move {
                    replica.copy_out(deadline).await;
                    replica.rest().await;
                })
            };
            for copy in self.data_replicas().into_iter().map(spawn).collect::<Vec<_>>() {
                copy.await;
            }
            if self.host().leaving.has_begun() {
                // The node holds no data any more, so it may stop whether or not this finishes.
                let _ = timeout(patience(), self.left()).await;
                return;
            }
        }
        if self.copy_out(deadline).await
            && is_volatile
            && self.is_needed_for_quorum()
            && let Err(error) = self.leave_roster(patience()).await
        {
            log::warn!("stopping without passing the vote on: {error}");
        }
        // Afterwards the others have a quorum without this node.
        let limit = deadline.min(Instant::now() + SHRINK_TIME);
        while self.enter().shard().is_changing_voters(self.now()) && Instant::now() < limit {
            task::sleep(CONFIRM_TIME / 10).await;
        }
        self.home().rest().await;
    }

    /// Tells this replica's peers that it stops in order, if they confirm all its writes.
    async fn rest(&self) {
        for is_told in [false, true] {
            let (vector, has_peer) = {
                let entered = self.enter();
                (entered.shard().vector().clone(), entered.shard().peers().next().is_some())
            };
            let deadline = Instant::now() + 2 * CONFIRM_TIME;
            if !has_peer || !self.is_copied(&vector, || deadline).await || is_told {
                return;
            }
            self.enter().rest();
        }
    }

    /// Waits until peers have what this replica holds. Returns false if it gave up.
    async fn copy_out(&self, deadline: Instant) -> bool {
        let is_volatile = self.replica().durable.is_none();
        let vector = self.enter().shard().vector().clone();
        let mut idle_until = Instant::now() + if is_volatile { IDLE_TIME } else { Duration::ZERO };
        let (mut has_waited, mut sent) = (false, self.bytes_sent());
        while self.enter().shard().peers().next().is_some() {
            // An exchange ends when its last chunk is queued, which on a slow link is long before it arrives.
            let sent_now = self.bytes_sent();
            let is_transferring = sent_now.iter().any(|(peer, bytes)| {
                bytes.saturating_sub(sent.get(peer).copied().unwrap_or(0)) >= TRANSFER_BYTES_MIN
            });
            if is_transferring || self.enter().shard().exchanges().0 > 0 {
                (idle_until, sent) = (Instant::now() + IDLE_TIME, sent_now);
            }
            if Instant::now() >= idle_until.min(deadline) {
                if has_waited {
                    log::warn!(
                        "stopping although no peer has confirmed a full copy of this node's data"
                    );
                }
                return false;
            }
            if self.is_copied(&vector, || Instant::now() + CONFIRM_TIME).await {
                break;
            }
            if !std::mem::replace(&mut has_waited, true) {
                let left = deadline.saturating_duration_since(Instant::now());
                log::info!("handing data over to a peer before stopping, for at most {left:.0?}");
            }
        }
        true
    }

    /// The UDP bytes sent on each link.
    fn bytes_sent(&self) -> BTreeMap<NodeId, u64> {
        self.net().peers().into_iter().map(|peer| (peer.id, peer.sent.bytes)).collect()
    }

    /// Whether some peer confirms each origin's writes in `vector` by the deadline.
    pub(super) async fn is_copied(
        &self,
        vector: &VersionVector,
        deadline: impl Fn() -> Instant,
    ) -> bool {
        for (origin, held) in vector.iter() {
            let last = Dot { origin, seq: held.dense() };
            if last.seq > 0 && self.wait(last, 1, Some(deadline())).await == 0 {
                return false;
            }
        }
        true
    }

    /// Names a condition that only the operator can end.
    fn blocked(&self) -> Option<String> {
        let refused = self.net().stats().refused;
        let is_refused = [RefusedReason::Version, RefusedReason::WrongSecret]
            .iter()
            .any(|it| refused.contains_key(it));
        let entered = self.enter();
        let shard = entered.shard();
        let is_empty_and_alone =
            shard.store().keys_live() == 0 && shard.members().all(|(node, _)| node == self.id());
        if let Some(reason) = shard.halted() {
            Some(reason.to_owned())
        } else if is_empty_and_alone && is_refused {
            Some("is empty, and a peer has another version or secret: see the log".to_owned())
        } else if shard.is_superseded() || is_empty_and_alone {
            shard.generation_warning()
        } else {
            let what = shard.flag_waits_for().filter(|_| shard.is_flag_blocked())?;
            Some(format!("waits for {what}"))
        }
    }

    /// Whether this node is one of fewer than three voters and has a peer to take over.
    pub(super) fn is_needed_for_quorum(&self) -> bool {
        let entered = self.enter();
        let shard = entered.shard();
        shard.has_vote() && shard.strong_status().voters.len() < 3 && shard.peers().next().is_some()
    }
}
