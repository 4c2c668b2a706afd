//! Resolves duplicate identities: two running nodes with the same key, as after a data directory was copied. The node
//! with the longer uptime stays, and the younger one shuts down.
//!
//! Any node that sees both decides: a peer that is linked to one when the other connects, or the two themselves when
//! they connect. The younger node receives a dedicated close code, and reports it to the layers above as
//! [`NetEvent::GivesWay`](super::NetEvent). Every node tries to link to every other, so one common peer is enough to
//! detect a duplicate quickly.
//!
//! Invariant: a node that has crashed and restarted is never treated as a duplicate, although a peer may still hold the
//! link to its previous run. Both connections must therefore answer two probes before a decision. A dead node's last
//! packets may arrive late and pass for the first answer, but not for the answer to a later probe. A link that does not
//! answer is replaced as usual.
//!
//! If the two started within [`CLOSE_CALL`] of each other, their run ids decide instead, because each peer measures
//! uptimes slightly differently and all must reach the same decision.
//!
//! Duplicates that never have a peer in common are not detected. Each writes under its own origin
//! (`protocol/shard/recovery.rs`), so no data is lost or mixed up in the meantime.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use quinn::Connection;

use super::hello::{Ending, Farewell, FarewellCode, Hello, RefusedReason, Seniority};
use super::link::Link;
use super::socket::pause;
use super::{Net, NetEvent};

/// The minimum timeout for a probe's answer. It is many times what a busy machine needs, yet short compared with the
/// time in which a crashed node is detected as down.
const ANSWER_MIN: Duration = Duration::from_millis(500);
/// The timeout on a slow link, in round trips.
const ANSWER_ROUND_TRIPS: u32 = 5;
/// The maximum timeout, which keeps the whole check shorter than the handshake's timeout.
const ANSWER_MAX: Duration = Duration::from_millis(1500);
/// How often the connection is polled for an answer.
const LOOK_INTERVAL: Duration = Duration::from_millis(5);
/// A probe may be lost, so it is sent again after this many polls.
const LOOKS_PER_QUESTION: u32 = 20;
/// How many answers prove that a node is alive.
const ANSWERS: u32 = 2;

impl Net {
    /// Returns this node's uptime and run id.
    pub(super) fn seniority(&self) -> Seniority {
        Seniority {
            age: self.now().saturating_duration_since(self.inner.since),
            run: self.inner.run,
        }
    }

    /// Decides which node stays, if an existing link leads to another process with the same key as `new` and both are
    /// alive. If the existing link's node is the younger, closes that link.
    ///
    /// # Errors
    /// Returns the close reason for `new` if its node is the younger and must shut down.
    pub(super) async fn part_twins(&self, new: &Arc<Link>) -> Result<(), Farewell> {
        let old = self.inner.links.read().get(&new.peer).cloned();
        let Some(old) = old.filter(|old| old.run != new.run) else { return Ok(()) };
        let (old_lives, new_lives) =
            future::zip(answers(&old.connection), answers(&new.connection)).await;
        if !old_lives || !new_lives {
            return Ok(());
        }
        let (younger, elder) = match new.seniority().gives_way_to(old.seniority()) {
            true => (new, &old),
            false => (&old, new),
        };
        let words = format!(
            "'{}' at {} has the same identity {} as '{}' at {} and has been running longer ({} s): \
             a data directory was copied",
            elder.name,
            elder.address,
            new.peer,
            younger.name,
            younger.address,
            elder.seniority().age.as_secs()
        );
        let farewell = Farewell::new(FarewellCode::Twin, words);
        if Arc::ptr_eq(younger, new) {
            return Err(farewell);
        }
        self.refused(old.address, None, RefusedReason::Clone, &farewell.reason);
        old.close(&farewell);
        Ok(())
    }

    /// Returns the close reason for a connection that was dialled with this node's own key, either by itself or by a
    /// duplicate. If this node is the younger duplicate, it also requests its own shutdown.
    ///
    /// No liveness check is needed: this process started after the previous owner of its directory ended, and has just
    /// been dialled.
    pub(super) fn myself_or_twin(&self, hello: &Hello, connection: &Connection) -> Farewell {
        if hello.run == self.inner.run {
            return Farewell::new(FarewellCode::Myself, "this is the node itself");
        }
        let (ours, theirs) = (self.seniority(), hello.seniority());
        let at = super::emulation::canonical(connection.remote_address());
        let (code, elder, age) = match ours.gives_way_to(theirs) {
            true => (FarewellCode::Clone, format!("'{}' at {at}", hello.name), theirs.age),
            false => (FarewellCode::Twin, format!("'{}'", self.name()), ours.age),
        };
        let words = format!(
            "{elder} has the same identity {} and has been running longer ({} s): a data directory \
             was copied",
            self.node_id(),
            age.as_secs()
        );
        if code == FarewellCode::Clone {
            self.give_way(words.clone());
        }
        Farewell::new(code, words)
    }

    /// Requests a shutdown if the peer closed the connection because this node is the younger duplicate.
    pub(super) fn heed(&self, ending: &Ending) {
        if let Ending::Theirs(Farewell { code: FarewellCode::Twin, reason }) = ending {
            self.give_way(reason.clone());
        }
    }

    /// Notifies the layers above that this node must shut down.
    fn give_way(&self, why: String) {
        if let Some(handler) = self.handler() {
            handler(self, NetEvent::GivesWay { why });
        }
    }
}

/// Probes a connection, and returns whether the node at its other end is alive.
async fn answers(connection: &Connection) -> bool {
    let round_trip = connection.rtt();
    let patience = (round_trip * ANSWER_ROUND_TRIPS).clamp(ANSWER_MIN, ANSWER_MAX);
    let looks = patience.as_millis() / LOOK_INTERVAL.as_millis();
    for answer in 0..ANSWERS {
        if answer > 0 {
            // Packets that were in flight with the first answer must not count as the second.
            pause(round_trip * 2).await;
        }
        let before = connection.stats().udp_rx.datagrams;
        let mut look = 0;
        while connection.stats().udp_rx.datagrams == before {
            if connection.close_reason().is_some() || u128::from(look) >= looks {
                return false;
            }
            if look % LOOKS_PER_QUESTION == 0 {
                // The link's own probe, which every peer acknowledges and ignores (`outage.rs`).
                connection.send_datagram(Bytes::from_static(b"?")).ok();
            }
            look += 1;
            pause(LOOK_INTERVAL).await;
        }
    }
    connection.close_reason().is_none()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn seniority(age_ms: u64, run: u64) -> Seniority {
        Seniority { age: Duration::from_millis(age_ms), run }
    }

    #[test]
    fn the_younger_one_gives_way_and_a_close_call_is_decided_by_the_run() {
        assert!(seniority(1_000, 1).gives_way_to(seniority(5_000, 2)));
        assert!(!seniority(5_000, 2).gives_way_to(seniority(1_000, 1)));
        assert!(seniority(5_000, 2).gives_way_to(seniority(5_900, 1)));
        assert!(seniority(5_900, 2).gives_way_to(seniority(5_000, 1)));
    }

    proptest! {
        /// Of two runs exactly one yields. A peer that measures both uptimes later, or over slower links, reaches the
        /// same decision, except at the very edge of the tolerance.
        #[test]
        fn exactly_one_gives_way(
            ages in (0u64..10_000, 0u64..10_000),
            runs in (any::<u64>(), any::<u64>()),
            later in 0u64..100_000,
        ) {
            prop_assume!(runs.0 != runs.1);
            let (one, other) = (seniority(ages.0, runs.0), seniority(ages.1, runs.1));
            prop_assert_ne!(one.gives_way_to(other), other.gives_way_to(one));
            let (aged, too) = (seniority(ages.0 + later, runs.0), seniority(ages.1 + later, runs.1));
            prop_assert_eq!(aged.gives_way_to(too), one.gives_way_to(other));
        }
    }
}
