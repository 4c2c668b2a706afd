//! Hands data and votes over to peers before a node stops.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_std::task;

use super::members::Members;
use crate::protocol::id::NodeId;
use crate::server::replica::Replica;

/// How long a stopping node waits for a transfer to begin: three rounds at the default interval.
const IDLE_TIME: Duration = Duration::from_secs(3);

/// So many bytes to one peer within [`IDLE_TIME`] are a transfer, and not just heartbeats.
const TRANSFER_BYTES_MIN: u64 = 32 << 10;

/// How long a stopping voter waits for the removal of voters that stopped before it.
const SHRINK_TIME: Duration = Duration::from_secs(10);

/// How long peers get to confirm before a stopping node checks its links again.
const CONFIRM_TIME: Duration = Duration::from_millis(250);

/// Drains the home replica. An in-memory one passes its vote on if the others cannot decide without it.
pub(super) async fn home(members: &Members, deadline: Instant) {
    let home = &members.home;
    if copy_out(home, deadline).await
        && home.durable.is_none()
        && is_needed_for_quorum(home)
        && let Err(error) = members.leave(patience(deadline)).await
    {
        log::warn!("stopping without passing the vote on: {error}");
    }
    // Afterwards the others have a quorum without this node.
    let limit = deadline.min(Instant::now() + SHRINK_TIME);
    while home.lock().shard().is_changing_voters(home.host.now()) && Instant::now() < limit {
        task::sleep(CONFIRM_TIME / 10).await;
    }
    rest(home).await;
}

/// How long a stopping node waits until it has left the roster.
pub(super) fn patience(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()).min(IDLE_TIME)
}

/// Tells this replica's peers that it stops in order, if they confirm all its writes.
pub(super) async fn rest(replica: &Replica) {
    for is_told in [false, true] {
        let (vector, has_peer) = {
            let guard = replica.lock();
            (guard.shard().vector().clone(), guard.shard().peers().next().is_some())
        };
        let deadline = Instant::now() + 2 * CONFIRM_TIME;
        if !has_peer || !replica.is_copied(&vector, || deadline).await || is_told {
            return;
        }
        replica.lock().change(|shard, now, output| shard.rest(now, output));
    }
}

/// Waits until peers have what this replica holds. Returns false if it gave up.
pub(super) async fn copy_out(replica: &Replica, deadline: Instant) -> bool {
    let is_volatile = replica.durable.is_none();
    let vector = replica.lock().shard().vector().clone();
    let mut idle_until = Instant::now() + if is_volatile { IDLE_TIME } else { Duration::ZERO };
    let (mut has_waited, mut sent) = (false, bytes_sent(replica));
    while replica.lock().shard().peers().next().is_some() {
        // An exchange ends when its last chunk is queued, which on a slow link is long before it arrives.
        let sent_now = bytes_sent(replica);
        let is_transferring = sent_now.iter().any(|(peer, bytes)| {
            bytes.saturating_sub(sent.get(peer).copied().unwrap_or(0)) >= TRANSFER_BYTES_MIN
        });
        if is_transferring || replica.lock().shard().exchanges().0 > 0 {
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
        if replica.is_copied(&vector, || Instant::now() + CONFIRM_TIME).await {
            break;
        }
        if !std::mem::replace(&mut has_waited, true) {
            let left = deadline.saturating_duration_since(Instant::now());
            log::info!("handing data over to a peer before stopping, for at most {left:.0?}");
        }
    }
    true
}

/// Whether this node is one of fewer than three voters and has a peer to take over.
pub(super) fn is_needed_for_quorum(replica: &Replica) -> bool {
    let guard = replica.lock();
    let shard = guard.shard();
    shard.has_vote() && shard.strong_status().voters.len() < 3 && shard.peers().next().is_some()
}

/// The UDP bytes sent on each link.
fn bytes_sent(replica: &Replica) -> BTreeMap<NodeId, u64> {
    replica.host.net().peers().into_iter().map(|peer| (peer.id, peer.sent.bytes)).collect()
}
