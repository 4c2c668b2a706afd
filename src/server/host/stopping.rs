//! Tracks why a running node stops accepting writes and asks its owner to close it. Either it is leaving the cluster,
//! or an older node has the same identity (`net::duplicate_identity`).

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use event_listener::Event as Signal;

use crate::net::wait::until;
use crate::server::config::NodeConfig;

/// The node stopped because another node has the same identity.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this node is stopping: {why}. What to do: {remedy}. Two nodes cannot share an identity: to \
     add a node, start it with an empty directory, and it syncs from its peers"
)]
pub struct GaveWay {
    /// Describes the other node.
    pub why: String,
    /// What to do about it.
    pub remedy: String,
}

/// Whether and why a node is about to stop.
#[derive(Debug, Default)]
pub(crate) struct Stopping {
    is_leaving: AtomicBool,
    has_left: AtomicBool,
    /// Set once another node is known to have this node's identity. It describes that node.
    duplicate: OnceLock<String>,
    changed: Signal,
}

impl Stopping {
    /// Whether the node has begun to stop, for either reason.
    #[inline]
    pub(crate) fn has_begun(&self) -> bool {
        self.is_leaving() || self.duplicate.get().is_some()
    }

    /// Returns why clients' writes are refused, if they are.
    pub(crate) fn refusal(&self) -> Option<String> {
        if self.is_leaving() {
            Some("the node is leaving the cluster".to_owned())
        } else {
            self.duplicate.get().map(|why| format!("the node is stopping: {why}"))
        }
    }

    /// Whether the node is leaving the roster, or has left it.
    #[inline]
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    /// Marks the node as leaving. Returns false if it is leaving already.
    pub(crate) fn begin_leave(&self) -> bool {
        !self.is_leaving.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn cancel_leave(&self) {
        self.is_leaving.store(false, Ordering::Release);
    }

    pub(crate) fn finish_leave(&self) {
        self.has_left.store(true, Ordering::Release);
        self.changed.notify(usize::MAX);
    }

    /// Waits until the node has left.
    pub(crate) async fn left(&self) {
        until(&self.changed, || self.has_left.load(Ordering::Acquire)).await;
    }

    /// Marks the node as stopping because another node has its identity. The first reason is kept.
    pub(crate) fn stop_as_duplicate(&self, why: String) {
        self.duplicate.get_or_init(|| why);
        self.changed.notify(usize::MAX);
    }

    /// Waits until the node must stop because another node has its identity.
    pub(crate) async fn stopped_as_duplicate(&self, config: &NodeConfig) -> GaveWay {
        until(&self.changed, || self.duplicate.get().is_some()).await;
        let why = self.duplicate.get().cloned().unwrap_or_default();
        let remedy = match &config.storage {
            Some(storage) => format!(
                "if the data directory {} is the copy, remove it or start with another one; if it \
                 is the original, stop the other node first",
                storage.directory.display()
            ),
            None => "give one of the two another identity".to_owned(),
        };
        GaveWay { why, remedy }
    }
}
