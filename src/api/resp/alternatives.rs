//! What to use in place of the Redis commands that are left out by design.

/// Returns the advice for an unsupported command, given its lower-case name. A bar separates a command from its
/// subcommand, as in `module|load`.
pub(super) fn advice(name: &str) -> Option<&'static str> {
    Some(match name {
        _ if name.starts_with("geo") => {
            "there is no geospatial index; store geohashes that you compute in a sorted set"
        }
        "fcall" | "fcall_ro" | "function" => "run the Lua code with EVAL or EVALSHA",
        _ if name.starts_with("module|") => "modules cannot be loaded",
        "save" | "bgsave" | "bgrewriteaof" | "lastsave" => {
            "a node journals its writes and takes snapshots by itself; use 'quorumor backup' for a copy"
        }
        "dump" | "restore" | "restore-asking" | "migrate" => {
            "there is no RDB format; use COPY for a key, 'quorumor backup' and 'quorumor restore' for \
             a cluster, or 'quorumor import' to copy from Redis"
        }
        "sync" | "psync" | "replconf" | "replicaof" | "slaveof" => {
            "nodes replicate with their own protocol; add one with 'quorumor node --peer', or copy \
             from Redis with 'quorumor import'"
        }
        "failover" | "sentinel|failover" => "every node accepts writes, and failover is automatic",
        _ if name.starts_with("sentinel|") => "nodes monitor each other without configuration",
        "shutdown" => "send SIGTERM to the node, or remove it with 'quorumor leave'",
        _ => return None,
    })
}
