//! The `holding` list in `/status`: why a node makes client requests wait, by reason and shard.

use serde::Serialize;

use super::Admin;
use crate::protocol::model::replica_state::Wait;

/// One reason for holding requests, and the shards that it applies to.
#[derive(Debug, Serialize)]
pub(crate) struct Holding {
    pub(crate) reason: Wait,
    /// Empty without `--shards`.
    shards: Vec<u64>,
    /// A human-readable description.
    text: String,
}

/// Returns one entry for each reason for which some serving replica of this node holds requests.
pub(crate) fn of(admin: &Admin) -> Vec<Holding> {
    let serving = admin.requests.router.serving();
    let entry_for = |reason| {
        let mut waiting =
            serving.iter().filter(|it| it.state().read_wait_reason() == Some(reason)).peekable();
        // No entry unless some replica waits for this reason.
        waiting.peek()?;
        let partitioned = waiting.filter(|replica| replica.is_data_shard);
        let shards: Vec<_> = partitioned.map(|replica| u64::from(replica.id.0)).collect();
        let prefix = match shards[..] {
            [] => String::new(),
            [shard] => format!("in shard {shard}, "),
            _ => format!("in {} shards, ", shards.len()),
        };
        Some(Holding { reason, shards, text: format!("{prefix}this node waits for {reason}") })
    };
    Wait::ALL.into_iter().filter_map(entry_for).collect()
}
