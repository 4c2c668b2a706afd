//! Deliberate faults, which tests switch on to show that the checkers catch them.

use super::Replicated;
use crate::protocol::model::config::Config;

/// A rule that a shard breaks on purpose, to show that it is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum InjectedBug {
    #[default]
    No,
    /// The shard admits every peer, whatever its handshake shows.
    AdmitsAllPeers,
    /// Damage is not repaired.
    LeavesDamage,
    /// The shard relays writes that lost to a version that it holds.
    RelaysLosers,
    /// A collection report from a member's earlier incarnation counts for its current one.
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
    /// A voter sends only some reads of a run through the log.
    SplitsReads,
    /// The log applies writes whose term has ended.
    IgnoresCutoffs,
    /// Voters do not cut off a node that goes down.
    SkipsCutoffs,
    /// A new TTL counts from the clock that decides expiry, so it starts too early.
    StartsTtlsEarly,
    /// A voter acknowledges a TTL without clock readings from after its command arrived.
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
