//! Decides what `quorumor recover` does with each data shard after nodes are permanently lost. The input is a *survey*,
//! in which every surviving node reports its replicas.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::table::{Placement, Role, Table};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::protocol::strong::RecoveryRefused;

/// A surviving replica's report: its key count, and whether its shard still has a majority.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaState {
    keys: usize,
    majority: Majority,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Majority {
    Intact,
    Lost,
    /// The replica cannot tell now, for this reason.
    Unknown(String),
}

/// The replicas of all surviving nodes.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    pub(crate) nodes: BTreeMap<NodeId, BTreeMap<ShardId, ReplicaState>>,
    /// The table's version before the nodes were asked. A placement that has changed since may not match their answers.
    pub(crate) table_version: u64,
}

/// What happens to a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Action {
    /// It has lost its majority, and continues with the surviving replicas.
    Recover,
    /// No serving replica is left. One that was being handed over, or that has no role in the table, serves instead.
    Promote,
    /// Only a replica that had not caught up is left, and serves what it has.
    KeepPartial,
    /// No replica is left, and the shard starts empty.
    Reset,
}

/// How one shard is recovered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ShardPlan {
    pub(crate) action: Action,
    /// The replicas that serve afterwards. The first coordinates the shard's recovery.
    pub(crate) nodes: Vec<NodeId>,
    /// The highest key count among those replicas.
    pub(crate) key_count: usize,
}

/// A shard about which nothing can be decided now.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("shard {0}: {1}")]
pub(crate) struct Undecided(ShardId, String);

impl ReplicaState {
    pub(crate) fn of(shard: &Shard, wall: WallTime) -> Self {
        let majority = match shard.plan_recovery(None) {
            Ok(_) => Majority::Lost,
            Err(RecoveryRefused::HasQuorum) => Majority::Intact,
            Err(reason) => Majority::Unknown(reason.to_string()),
        };
        Self { keys: shard.store().keys_shown(wall), majority }
    }
}

impl Action {
    /// Whether the action may lose keys that every serving replica had applied. The operator must accept such a loss.
    pub(crate) fn loses_keys(self) -> bool {
        matches!(self, Self::KeepPartial | Self::Reset)
    }
}

impl Survey {
    /// Returns a plan for each shard that needs recovery. The shards in `known_lost` are treated as having lost their
    /// majority.
    pub(crate) fn plan(
        &self,
        table: &Table,
        known_lost: &BTreeSet<ShardId>,
    ) -> Result<BTreeMap<ShardId, ShardPlan>, Undecided> {
        let mut plans = BTreeMap::new();
        for (shard, placement) in table.placements() {
            let plan = self.plan_shard(shard, placement, known_lost.contains(&shard));
            plans
                .extend(plan.map_err(|reason| Undecided(shard, reason))?.map(|plan| (shard, plan)));
        }
        Ok(plans)
    }

    /// Changes the placements as the plans need.
    pub(crate) fn apply(&self, plans: &BTreeMap<ShardId, ShardPlan>, table: &mut Table) {
        for (shard, placement) in (0..).map(ShardId).zip(&mut table.shards) {
            match plans.get(&shard) {
                Some(ShardPlan { action: Action::Reset, .. }) => *placement = Placement::default(),
                Some(plan) => {
                    placement.members.retain(|(node, _)| self.nodes.contains_key(node));
                    plan.nodes.iter().for_each(|node| placement.set_role(*node, Role::Serving));
                }
                None => {}
            }
        }
    }

    /// Returns the plan for one shard, `None` if the shard needs no recovery, or the reason why that cannot be decided
    /// now.
    fn plan_shard(
        &self,
        shard: ShardId,
        placement: &Placement,
        is_known_lost: bool,
    ) -> Result<Option<ShardPlan>, String> {
        let survivors_with = |has_role: fn(Option<Role>) -> bool| -> Vec<(NodeId, &ReplicaState)> {
            let all = self
                .nodes
                .iter()
                .filter_map(|(node, by_shard)| Some((*node, by_shard.get(&shard)?)));
            all.filter(|(node, _)| has_role(placement.role(*node))).collect()
        };
        let make_plan = |action, mut replicas: Vec<(NodeId, &ReplicaState)>| {
            // Put the replicas that know of the lost majority first, so that one of them coordinates.
            replicas.sort_by_key(|(_, replica)| replica.majority != Majority::Lost);
            let key_count = replicas.iter().map(|(_, replica)| replica.keys).max().unwrap_or(0);
            let nodes = replicas.iter().map(|(node, _)| *node).collect();
            Ok(Some(ShardPlan { action, nodes, key_count }))
        };
        let serving = survivors_with(|role| role == Some(Role::Serving));
        let any_reports =
            |majority| serving.iter().any(|(_, replica)| replica.majority == majority);
        match serving.first().map(|(_, replica)| &replica.majority) {
            Some(_) if is_known_lost => return make_plan(Action::Recover, serving),
            Some(_) if any_reports(Majority::Intact) => return Ok(None),
            Some(Majority::Unknown(reason)) if !any_reports(Majority::Lost) => {
                return Err(reason.clone());
            }
            Some(_) => return make_plan(Action::Recover, serving),
            // The shard is new. It has never taken requests, so it has no data. The planner gives it new replicas.
            None if !placement.is_open => return Ok(None),
            None if placement.changed_in > self.table_version => {
                return Err("its replicas are moving; try again shortly".to_owned());
            }
            None => {}
        }
        // No serving replica has survived, so take the most complete of the others. A replica has no role if its node
        // has a new identity, or if it is kept only for its orphans.
        let choices = [
            (Action::Promote, survivors_with(|role| role == Some(Role::Leaving))),
            (Action::Promote, survivors_with(|role| role.is_none())),
            (
                Action::KeepPartial,
                survivors_with(|role| matches!(role, Some(Role::Joining { .. }))),
            ),
        ];
        let found = choices.into_iter().find(|(_, replicas)| !replicas.is_empty());
        let (action, replicas) = found.unwrap_or((Action::Reset, Vec::new()));
        make_plan(action, replicas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(0);
    const JOINING: Role = Role::Joining { replaces: None };

    /// One open shard with a lost serving replica at node 9, and these surviving ones at nodes 0, 1, ….
    fn cluster(replicas: &[(Option<Role>, Majority)]) -> (Survey, Table) {
        let mut placement = Placement { is_open: true, ..Placement::default() };
        placement.set_role(NodeId(9), Role::Serving);
        let mut survey = Survey::default();
        for (node, (role, majority)) in (0..).map(NodeId).zip(replicas.iter().cloned()) {
            role.into_iter().for_each(|role| placement.set_role(node, role));
            survey.nodes.insert(node, [(SHARD, ReplicaState { keys: 1, majority })].into());
        }
        (survey, Table { shards: vec![placement], ..Table::default() })
    }

    /// Plans and applies the recovery. Returns the action, and the nodes that serve afterwards.
    fn outcome(replicas: &[(Option<Role>, Majority)]) -> Option<(Action, Vec<u128>)> {
        let (survey, mut table) = cluster(replicas);
        let plans = survey.plan(&table, &BTreeSet::new()).unwrap();
        survey.apply(&plans, &mut table);
        Some((plans.get(&SHARD)?.action, table.shards[0].serving().map(|node| node.0).collect()))
    }

    #[test]
    fn the_most_complete_surviving_replica_continues() {
        let lost = |role| (role, Majority::Lost);
        let (serving, leaving) = (lost(Some(Role::Serving)), lost(Some(Role::Leaving)));
        assert_eq!(outcome(&[serving.clone(), (Some(Role::Serving), Majority::Intact)]), None);
        assert_eq!(outcome(&[leaving.clone(), serving]), Some((Action::Recover, vec![1])));
        let others = [lost(Some(JOINING)), lost(None), leaving];
        assert_eq!(outcome(&others), Some((Action::Promote, vec![2])));
        assert_eq!(outcome(&others[..2]), Some((Action::Promote, vec![1])));
        assert_eq!(outcome(&others[..1]), Some((Action::KeepPartial, vec![0])));
        assert_eq!(outcome(&[]), Some((Action::Reset, vec![])));
    }

    /// First a replica cannot tell whether its shard has a majority. Then the placement has changed since the survey.
    #[test]
    fn nothing_is_decided_on_answers_that_may_be_out_of_date() {
        let (survey, table) = cluster(&[(Some(Role::Serving), Majority::Unknown("busy".into()))]);
        assert_eq!(survey.plan(&table, &BTreeSet::new()), Err(Undecided(SHARD, "busy".into())));
        let (survey, mut table) = cluster(&[]);
        table.shards[0].changed_in = survey.table_version + 1;
        assert!(survey.plan(&table, &BTreeSet::new()).is_err());
    }
}
