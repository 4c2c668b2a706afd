//! The settings that a task runs with, and its side effects other than written cells.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::model::database::Database;
use crate::protocol::model::time::WallTime;

/// The client library name that `quorumor import` and `restore --as-new` send with `CLIENT SETINFO LIB-NAME`. Such a
/// connection gets `Context::decides_locally`, and `Context::is_copy`.
pub(crate) const COPY_LIBRARY: &str = "quorumor-copy";

/// The settings that the client's connection and node attach to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) database: Database,
    /// Whether eventual mode checks the conditions of writes against this replica's own data, instead of refusing the
    /// writes. `--conditional-writes local` sets it, and so do imports.
    pub(crate) decides_locally: bool,
    /// Whether the reply is for RESP3, which shapes some replies differently.
    pub(crate) is_resp3: bool,
    /// Whether a blocking command that finds nothing reports [`Blocked`] along with its nil answer.
    pub(crate) may_block: bool,
    /// Whether the node that accepted the task was at its memory limit. A script uses it to refuse its writes, in the
    /// same way at every replica.
    pub(crate) is_full: bool,
    /// In a partitioned cluster, the first and last hash slot that the task may touch.
    pub(crate) slots: Option<(u16, u16)>,
    /// The wire level whose behaviour commands and scripts follow in strong mode. Voters use the higher of two levels:
    /// that at which the task entered the log, and that at which the strong epoch began. Not every encoding of a task
    /// carries its level, and `None` stands for level 21.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) level: Option<u8>,
    /// Whether the task is part of an import or restore. Importing the same key at two nodes must merge into one value.
    /// So the positions of a list's elements then do not depend on the writer, and restoring an absent key writes no
    /// tombstone for the whole key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_copy: bool,
    /// The time from which relative TTLs count, as chosen by the voter that proposed the task's log entry. In strong
    /// mode a task runs at the log's time, which may lag behind the real time, so a TTL that counted from there would
    /// end too early. It applies only if it is later than the task's own time.
    #[serde(skip)]
    pub(crate) ttl_start: WallTime,
}

/// The side effects of a task that the listener must carry out.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Effects {
    /// The channels and messages that scripts have published, and whether each is a shard channel.
    pub(crate) published: Vec<(serde_bytes::ByteBuf, serde_bytes::ByteBuf, bool)>,
    /// Set if the client must wait, and then send its command again.
    pub(crate) blocked: Option<Blocked>,
}

/// The report that a blocking command found nothing, so that its client must wait.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Blocked {
    /// How long the client may wait. Zero means indefinitely.
    pub(crate) timeout: Duration,
    /// Replacements for the command's arguments in later attempts, as (argument index, new text). For example, `$` in
    /// `XREAD` must keep meaning the stream's last ID at the first attempt.
    pub(crate) resolved: Vec<(usize, String)>,
}
