//! Resolves duplicate identities: two running nodes with the same key, as after a data directory was copied. The node
//! with the longer uptime stays, and the younger one shuts down.
//!
//! Any node that sees both decides: a peer that is linked to one when the other connects, or the two themselves when
//! they connect. The younger node learns the result from a dedicated close code, unless it made the decision itself. It
//! then tells the layers above to shut it down, by the event [`NetEvent::GivesWay`](super::NetEvent). Every node tries
//! to link to every other, so one common peer is enough to detect a duplicate quickly.
//!
//! Invariant: a node that has crashed and restarted is never treated as a duplicate. A peer may still have the link to
//! its previous *run* (the process from one start to its end), and then sees two connections with one key. The peer
//! therefore probes both, and treats them as duplicates only if each answers twice. Once would not be enough, because a
//! dead node's last packets may arrive late and pass for an answer. If the old link does not answer, the new one
//! replaces it as usual.
//!
//! If the two nodes started within `UPTIME_TOLERANCE` of each other, their random run ids decide instead, because each
//! peer measures uptimes slightly differently and all must reach the same decision.
//!
//! Duplicates that neither connect to each other nor have a peer in common are not detected. Each writes under its own
//! origin (`protocol/shard/recovery.rs`), so no data is lost or mixed up in the meantime.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future;
use quinn::Connection;

use super::hello::{CloseCode, CloseReason, ConnectionEnd, Hello, RefusedReason, RunInfo};
use super::link::Link;
use super::socket::pause;
use super::{Net, NetEvent};

/// The minimum timeout for a probe's answer. It is many times what a busy machine needs, yet short compared with the
/// time in which a crashed node is detected as down.
const ANSWER_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// The timeout on a slow link, in round trips.
const ANSWER_ROUND_TRIPS: u32 = 5;
/// The maximum timeout, which keeps the whole check shorter than the handshake's timeout.
const ANSWER_TIMEOUT_MAX: Duration = Duration::from_millis(1500);
/// How often the connection is polled for an answer.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A probe may be lost, so it is sent again after this many polls.
const POLLS_PER_PROBE: u32 = 20;
/// How many answers prove that a node is alive.
const ANSWERS_REQUIRED: u32 = 2;

/// This run of the node, as distinct from earlier runs and from duplicates with the same key.
pub(super) struct Run {
    /// A random number drawn at every start, by which peers detect a restart.
    id: u64,
    started_at: Instant,
}

impl Run {
    pub(super) fn start(id: u64) -> Self {
        Self { id, started_at: Instant::now() }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    fn info(&self, now: Instant) -> RunInfo {
        RunInfo { uptime: now.saturating_duration_since(self.started_at), run_id: self.id }
    }
}

impl Net {
    /// Returns this node's uptime and run id.
    pub(super) fn run_info(&self) -> RunInfo {
        self.inner.run.info(self.now())
    }

    /// Decides which node stays, if an existing link leads to another process with the same key as `new` and both are
    /// alive. If the existing link's node is the younger, closes that link.
    ///
    /// # Errors
    /// Returns the close reason for `new` if its node is the younger and must shut down.
    pub(super) async fn resolve_duplicate_identity(
        &self,
        new: &Arc<Link>,
    ) -> Result<(), CloseReason> {
        let old = self.link(new.peer);
        let Some(old) = old.filter(|old| old.run_id != new.run_id) else { return Ok(()) };
        let (old_is_alive, new_is_alive) =
            future::zip(is_alive(&old.connection), is_alive(&new.connection)).await;
        if !old_is_alive || !new_is_alive {
            return Ok(());
        }
        let (younger, older) =
            if new.run_info().yields_to(old.run_info()) { (new, &old) } else { (&old, new) };
        let message = format!(
            "'{}' at {} has the same identity {} as '{}' at {} and has been running longer ({} s): \
             a data directory was copied",
            older.name,
            older.address,
            new.peer,
            younger.name,
            younger.address,
            older.run_info().uptime.as_secs()
        );
        let close_reason = CloseReason::new(CloseCode::YoungerDuplicate, message);
        if Arc::ptr_eq(younger, new) {
            return Err(close_reason);
        }
        self.report_refusal(old.address, None, RefusedReason::Clone, &close_reason.message);
        old.close(&close_reason);
        Ok(())
    }

    /// Returns the close reason for an incoming connection that has this node's own key. The dialler is either this
    /// node itself or a duplicate. If this node is the younger duplicate, it also requests its own shutdown.
    ///
    /// No liveness check is needed. The dialler cannot be an earlier run of this node, which had ended before this run
    /// could open the data directory.
    pub(super) fn reject_own_identity(
        &self,
        hello: &Hello,
        connection: &Connection,
    ) -> CloseReason {
        if hello.run_id == self.inner.run.id() {
            return CloseReason::new(CloseCode::SelfConnection, "this is the node itself");
        }
        let (ours, theirs) = (self.run_info(), hello.run_info());
        let peer_address = super::emulation::canonical_address(connection.remote_address());
        // `DuplicateIdentity` tells the other node that this one shuts down. `YoungerDuplicate` tells the other node to
        // shut down.
        let (code, older, uptime) = if ours.yields_to(theirs) {
            (
                CloseCode::DuplicateIdentity,
                format!("'{}' at {peer_address}", hello.name),
                theirs.uptime,
            )
        } else {
            (CloseCode::YoungerDuplicate, format!("'{}'", self.name()), ours.uptime)
        };
        let message = format!(
            "{older} has the same identity {} and has been running longer ({} s): a data directory \
             was copied",
            self.node_id(),
            uptime.as_secs()
        );
        if code == CloseCode::DuplicateIdentity {
            self.request_shutdown(message.clone());
        }
        CloseReason::new(code, message)
    }

    /// Requests a shutdown if the peer closed the connection because this node is the younger duplicate.
    pub(super) fn yield_if_duplicate(&self, connection_end: &ConnectionEnd) {
        if let ConnectionEnd::ClosedByPeer(CloseReason {
            code: CloseCode::YoungerDuplicate,
            message,
        }) = connection_end
        {
            self.request_shutdown(message.clone());
        }
    }

    /// Notifies the layers above that this node must shut down.
    fn request_shutdown(&self, message: String) {
        if let Some(handler) = self.handler() {
            handler(self, NetEvent::GivesWay { why: message });
        }
    }
}

/// Probes a connection, and returns whether the node at its other end is alive. Any packet from that node counts as an
/// answer.
async fn is_alive(connection: &Connection) -> bool {
    let round_trip = connection.rtt();
    let timeout = (round_trip * ANSWER_ROUND_TRIPS).clamp(ANSWER_TIMEOUT_MIN, ANSWER_TIMEOUT_MAX);
    let polls_max = timeout.as_millis() / POLL_INTERVAL.as_millis();
    for answer_index in 0..ANSWERS_REQUIRED {
        if answer_index > 0 {
            // Packets that were in flight with the first answer must not count as the second.
            pause(round_trip * 2).await;
        }
        let received_before = connection.stats().udp_rx.datagrams;
        let mut polls = 0;
        while connection.stats().udp_rx.datagrams == received_before {
            if connection.close_reason().is_some() || u128::from(polls) >= polls_max {
                return false;
            }
            if polls % POLLS_PER_PROBE == 0 {
                // This is the same probe as in `outage.rs`. Every peer acknowledges it, and otherwise ignores it.
                connection.send_datagram(Bytes::from_static(b"?")).ok();
            }
            polls += 1;
            pause(POLL_INTERVAL).await;
        }
    }
    connection.close_reason().is_none()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn run_info(uptime_ms: u64, run_id: u64) -> RunInfo {
        RunInfo { uptime: Duration::from_millis(uptime_ms), run_id }
    }

    #[test]
    fn the_younger_node_yields_and_the_run_id_breaks_ties() {
        assert!(run_info(1_000, 1).yields_to(run_info(5_000, 2)));
        assert!(!run_info(5_000, 2).yields_to(run_info(1_000, 1)));
        assert!(run_info(5_000, 2).yields_to(run_info(5_900, 1)));
        assert!(run_info(5_900, 2).yields_to(run_info(5_000, 1)));
    }

    proptest! {
        /// Of two runs exactly one yields. A peer that compares them later, when both uptimes have grown by the same
        /// amount, reaches the same decision.
        #[test]
        fn exactly_one_node_yields(
            (one_uptime, other_uptime) in (0u64..10_000, 0u64..10_000),
            (one_id, other_id) in (any::<u64>(), any::<u64>()),
            later in 0u64..100_000,
        ) {
            prop_assume!(one_id != other_id);
            let (one, other) = (run_info(one_uptime, one_id), run_info(other_uptime, other_id));
            prop_assert_ne!(one.yields_to(other), other.yields_to(one));
            let one_later = run_info(one_uptime + later, one_id);
            let other_later = run_info(other_uptime + later, other_id);
            prop_assert_eq!(one_later.yields_to(other_later), one.yields_to(other));
        }
    }
}
