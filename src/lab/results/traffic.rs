//! Classifies the messages of a `compare` run by their purpose.

/// The messages that all nodes have sent, by purpose, and their bytes.
#[derive(Clone, Copy, Default)]
pub(in crate::lab) struct Traffic {
    /// Messages that carry writes to replicas: pushes, large values, and in strong mode the log's messages.
    pub(super) replication: u64,
    /// Requests to a node that holds the key's shard, and their replies.
    pub(super) forwarding: u64,
    /// Anti-entropy rounds, and every kind of message that the two fields above do not count.
    pub(super) rounds: u64,
    pub(in crate::lab) bytes: u64,
}

impl Traffic {
    /// Sums up (message kind, count, bytes) entries by purpose.
    pub(in crate::lab) fn of(kinds: Vec<(&'static str, u64, u64)>, is_strong: bool) -> Self {
        let mut sum = Self::default();
        for (kind, messages, bytes) in kinds {
            sum.bytes += bytes;
            match kind {
                // In eventual mode only the control shard has a log, so these messages replicate no client's write.
                "strong" if !is_strong => sum.rounds += messages,
                "push" | "strong" | "transfer" => sum.replication += messages,
                "route" => sum.forwarding += messages,
                _ => sum.rounds += messages,
            }
        }
        sum
    }

    pub(in crate::lab) fn messages(self) -> u64 {
        self.replication + self.forwarding + self.rounds
    }

    pub(in crate::lab) fn since(self, before: Self) -> Self {
        Self {
            replication: self.replication - before.replication,
            forwarding: self.forwarding - before.forwarding,
            rounds: self.rounds - before.rounds,
            bytes: self.bytes - before.bytes,
        }
    }
}
