//! Deliberate bugs, which tests switch on to show that the checkers catch them.

use super::Replicated;
use crate::protocol::command::operation::MergeRules;
use crate::protocol::model::config::Config;

/// A rule that a shard breaks on purpose, to show that it is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum InjectedBug {
    /// The shard breaks no rule.
    #[default]
    No,
    /// The shard admits every peer, whatever its handshake shows.
    AdmitsAllPeers,
    /// The shard does not repair damaged data.
    LeavesDamage,
    /// The shard relays writes that lost to a version that it holds.
    RelaysLosers,
    /// For tombstone collection, the shard accepts a report from a member's earlier incarnation as one from its current
    /// incarnation.
    KeepsOldReports,
    /// The shard collects tombstones without holding all the dots that the members report.
    IgnoresReports,
    /// The shard collects tombstones without waiting for other members to hold them.
    CollectsEarly,
    /// The shard never purges expired keys.
    KeepsExpired,
    /// The shard purges expired keys regardless of other members' expiry watermarks.
    PurgesEarly,
    /// A voter answers reads without asking a majority.
    ReadsAlone,
    /// Of the reads that one connection has started together (a *run*), a voter sends only some through the log.
    SplitsReads,
    /// The log applies writes whose term has ended.
    IgnoresCutoffs,
    /// Voters do not end the term of a node that goes down, so the log can still apply its writes.
    SkipsCutoffs,
    /// A new TTL counts from the clock that decides expiry, so it starts too early.
    StartsTtlsEarly,
    /// A voter acknowledges a TTL without waiting for clock readings that were taken after the command arrived.
    TrustsOwnClocks,
    /// A voter answers writes before they are decided.
    AnswersEarly,
    /// A voter says that records are durable before they are.
    SyncsLate,
    /// A voter that has lost all its peers continues without a quorum.
    ContinuesWithoutQuorum,
    /// The shard treats writes of dropped origins as new.
    ForgetsFolds,
    /// The shard does not journal the cells that a fold merges.
    LosesMerges,
    /// A `DEL` that finds nothing never writes.
    IgnoresMissedDeletes,
    /// All origins set TTLs in one cell.
    SharesDeadlines,
    /// A count that begins under a TTL is not dated.
    DatesNoCounts,
}

impl InjectedBug {
    /// Returns the rules without the one that this bug breaks.
    pub(super) fn applied_to(self, rules: MergeRules) -> MergeRules {
        match self {
            Self::IgnoresMissedDeletes => MergeRules { replaces_missed_keys: false, ..rules },
            Self::SharesDeadlines => MergeRules { has_own_deadlines: false, ..rules },
            Self::DatesNoCounts => MergeRules { dates_counts_in: None, ..rules },
            _ => rules,
        }
    }
}

impl Replicated {
    pub(crate) fn inject_bug(&mut self, bug: InjectedBug) {
        self.injected_bug = bug;
    }

    pub(crate) fn has_injected_bug(&self, bug: InjectedBug) -> bool {
        self.injected_bug == bug
    }

    /// Lets a test change the settings of a running shard.
    pub(crate) fn config_mut(&mut self) -> &mut Config {
        &mut self.config
    }
}
