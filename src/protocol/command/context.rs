//! The settings that a task runs with, and its side effects other than written cells.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::model::database::Database;
use crate::protocol::model::time::WallTime;

/// The `LIB-NAME` by which `import` and `restore --as-new` ask for [`Context::is_copy`].
pub(crate) const COPY_LIBRARY: &str = "quorumor-copy";

/// The settings that the client's connection and node attach to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) database: Database,
    /// Whether eventual mode may decide conditional writes on this replica's own view.
    pub(crate) decides_locally: bool,
    /// Whether the reply is for RESP3, which shapes some replies differently.
    pub(crate) is_resp3: bool,
    /// Whether a blocking command that finds nothing reports [`Blocked`] instead of nil.
    pub(crate) may_block: bool,
    /// Whether the node was out of memory when it accepted a script.
    pub(crate) is_full: bool,
    /// In a partitioned cluster, the first and last hash slot that the task may touch.
    pub(crate) slots: Option<(u16, u16)>,
    /// The wire level at which the task entered the log; `None` for 21. Commands and scripts behave as at that level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) level: Option<u8>,
    /// Whether the task copies keys from elsewhere, so that its cells must merge with those of another copy. From
    /// wire level 26.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_copy: bool,
    /// From the log entry: relative TTLs count from this time, if it is later than the task's.
    #[serde(skip)]
    pub(crate) ttl_start: WallTime,
}

/// The side effects of a task that the listener must carry out.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Effects {
    /// The channels and messages that scripts have published, and whether each is a shard channel.
    pub(crate) published: Vec<(serde_bytes::ByteBuf, serde_bytes::ByteBuf, bool)>,
    pub(crate) blocked: Option<Blocked>,
}

/// A blocking command found nothing.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Blocked {
    /// Zero waits indefinitely.
    pub(crate) timeout: Duration,
    /// Arguments to replace before waiting, by position: `$` of `XREAD` means the last ID at the first attempt.
    pub(crate) resolved: Vec<(usize, String)>,
}
