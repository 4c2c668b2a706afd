//! The rules by which commands choose their cells, so that concurrent deletes, TTLs and counts merge as they would on
//! one Redis server. They apply from wire level 31, because the entries of older logs must keep their effect.

use crate::protocol::model::level::LEVEL_MERGE_RULES;
use crate::protocol::model::stamp::Epoch;

/// The rules that a task follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct MergeRules {
    /// A `DEL` that finds nothing still replaces the key, if the task then creates it or if it only looks expired.
    /// Other such deletes write nothing: they would remove many new keys' first writes, and leave unbounded tombstones.
    pub(crate) replaces_missed_keys: bool,
    /// Each origin sets TTLs in its own cell (`role::deadline`).
    pub(crate) has_own_deadlines: bool,
    /// A count that begins under a TTL is as old as that TTL, but no older than this epoch, the current one. `None` in
    /// strong mode, where the only concurrent writes are those of earlier epochs.
    pub(crate) dates_counts_in: Option<Epoch>,
}

impl MergeRules {
    /// Returns the rules of a wire level. `eventual_epoch` is `None` in strong mode.
    #[inline]
    pub(crate) fn at(level: Option<u8>, eventual_epoch: Option<Epoch>) -> Self {
        let apply = level >= Some(LEVEL_MERGE_RULES);
        Self {
            replaces_missed_keys: apply,
            has_own_deadlines: apply,
            dates_counts_in: eventual_epoch.filter(|_| apply),
        }
    }
}
