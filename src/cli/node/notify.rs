//! Notifies the service manager (systemd) that a node has started, so that a rolling restart can move on to the next
//! node.
//!
//! A node with a data directory has its data and its vote as soon as it listens. An in-memory node must first get both
//! from its peers, or a rolling restart would lose all data.

use std::time::{Duration, Instant};

use async_io::Timer;

use crate::server::Node;
use crate::server::admin::{diagnosis, ready};
use crate::system;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the node waits for a missing quorum before it reports its start anyway. Peers that are running redial it
/// within that time, so a quorum that is still missing needs another node to start.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the node logs why the service manager is still waiting.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// Notifies the service manager, if there is one, once the node has started.
pub(super) async fn when_started(node: &Node) {
    let Some(socket) = system::service_manager() else { return };
    if node.config().storage.is_none()
        && let Some(missing) = await_ready(node).await
    {
        let diagnosis = diagnosis::of(node.admin());
        log::warn!(
            "telling the service manager that this node has started, although {missing}. {diagnosis}"
        );
    }
    if let Err(error) = system::notify_started(&socket) {
        log::warn!("cannot tell the service manager that the node has started: {error}");
    }
}

/// Waits until the node is ready, or until only the start of another node can make it ready. In the latter case,
/// returns what is missing.
async fn await_ready(node: &Node) -> Option<&'static str> {
    let (mut no_quorum_since, mut next_report) = (None, Instant::now() + REPORT_INTERVAL);
    loop {
        // The cases, in order: the node is ready but its cluster needs more members to begin; only a quorum is missing;
        // it is still catching up; it is ready.
        let not_ready_reason = node.unready().await;
        if not_ready_reason.is_none() && node.waits_to_begin().is_some() {
            return Some("it serves no clients, because the cluster waits for more nodes");
        } else if ready::lacks_quorum(node.admin()) {
            if no_quorum_since.get_or_insert_with(Instant::now).elapsed() >= QUORUM_TIMEOUT {
                return Some("a quorum is missing");
            }
        } else if let Some(why) = not_ready_reason {
            no_quorum_since = None;
            if Instant::now() >= next_report {
                log::warn!("the service manager waits until this node is ready; {why}");
                next_report = Instant::now() + REPORT_INTERVAL;
            }
        } else {
            let is_alone = node.config().expects_peers && node.home().peers().next().is_none();
            return is_alone.then_some("it has met no peer");
        }
        Timer::after(POLL_INTERVAL).await;
    }
}
