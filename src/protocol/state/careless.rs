//! Deliberate faults, which tests switch on to show that the checkers catch them.

use super::Replicated;
use crate::protocol::model::config::Config;

/// A rule that a shard breaks on purpose, to show that it is needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Careless {
    #[default]
    No,
    /// It lets everybody in.
    OpensTheGate,
    /// Damage is not repaired.
    LeavesDamage,
    /// It passes on what has lost to something that it holds.
    RelaysLosers,
    /// What an earlier incarnation of a member had counts for the present one.
    KeepsOldRows,
    /// It collects although it does not hold all that the members report.
    IgnoresRows,
    /// It collects what it holds itself, whoever else does.
    CollectsEarly,
    /// It never forgets keys that have expired.
    KeepsExpired,
    /// It forgets expired keys whatever others claim.
    ForgetsEarly,
    /// A voter answers reads without asking a majority.
    ReadsAlone,
    /// A voter sends only some reads of a run through the log.
    SplitsReads,
    /// The log applies writes whose term has ended.
    IgnoresCutoffs,
    /// Voters do not cut off a node that goes down.
    CutsNobodyOff,
    /// A TTL counts from the time by which keys expire.
    StartsTtlsEarly,
    /// A voter acknowledges a TTL without readings from after its command arrived.
    TrustsOwnClocks,
    /// A voter answers writes before they are decided.
    AnswersEarly,
    /// A voter says that records are durable before they are.
    SyncsLate,
    /// A voter that is left alone goes on alone.
    GoesOnAlone,
    /// It takes writes of dropped origins for new ones.
    ForgetsFolds,
    /// It does not record the cells that a fold merges.
    LosesMerges,
}

impl Replicated {
    pub(crate) fn break_rule(&mut self, how: Careless) {
        self.careless = how;
    }

    pub(crate) fn is_careless(&self, how: Careless) -> bool {
        self.careless == how
    }

    /// Lets a test change the settings of a running shard.
    pub(crate) fn config_mut(&mut self) -> &mut Config {
        &mut self.config
    }
}
