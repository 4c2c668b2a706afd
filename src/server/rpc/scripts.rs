//! The messages that the nodes' Lua script caches exchange.
//!
//! A node announces each `SCRIPT LOAD` and `SCRIPT FLUSH` to its peers, and asks them for a script that it lacks. Every
//! message carries the time of the sender's last flush, and scripts cached before that are dropped. So a node that
//! missed a flush cannot bring scripts back.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::command::script::Script;

/// How long a client waits for a peer that is linked but does not respond.
pub(crate) const PEER_TIME: Duration = Duration::from_millis(500);

/// A script's SHA-1 digest in lowercase hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Sha(String);

impl Sha {
    pub(crate) const LENGTH: usize = 40;

    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let is_digest = text.len() == Self::LENGTH && text.iter().all(u8::is_ascii_hexdigit);
        is_digest.then(|| Self(String::from_utf8_lossy(text).to_ascii_lowercase()))
    }

    pub(crate) fn of(script: &Script) -> Self {
        Self(script.sha().to_owned())
    }
}

/// A timestamp that orders loads and flushes: milliseconds since 1970, but always greater than the last flush that the
/// node knows of, and no less than any such timestamp that the node has seen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CacheTime(pub(crate) u64);

/// A cached script.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) script: Arc<Script>,
    /// When it was cached.
    pub(crate) cached: CacheTime,
    /// Whether it came with `SCRIPT LOAD`, and not with `EVAL`.
    pub(crate) is_loaded: bool,
}

/// A request between two caches, or its response. If either is lost, the peer catches up at its next lookup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Message {
    /// The time of the last flush that the sender knows of.
    pub(crate) flushed: CacheTime,
    /// Scripts for the receiver to cache.
    pub(crate) entries: Vec<Entry>,
    /// Scripts that the sender lacks, and wants in the response.
    pub(crate) wanted: Vec<Sha>,
}
