//! The *footprint* of a layout (a number of shards and replicas): its costs and fault tolerance, as stored in the JSON
//! and CSV reports of `compare`.

use serde::{Deserialize, Serialize};

use super::traffic::Traffic;
use crate::lab::plan::shape::Shape;
use crate::lab::results::availability::Availability;
use crate::lab::results::placement::{Placement, ShardNodes};
use crate::lab::results::record::Measured;
use crate::lab::results::run::Run;
use crate::lab::results::statistics::{Spread, rounded};
use crate::lab::results::verdict::Verdict;

/// The `layout` object of a run, or of all runs of a configuration.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Footprint {
    #[serde(flatten)]
    pub(in crate::lab) shape: Shape,
    /// For a whole configuration, the median of each cost over its runs.
    #[serde(flatten)]
    costs: Costs,
    /// Only for a whole configuration: the mean costs. Tables show these, because the means of the three kinds of
    /// message add up to the mean of all messages, and their medians need not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mean: Option<Costs>,
    /// For 1, 2, … failures, up to all nodes. Empty if no key was written.
    pub(in crate::lab) availability: Vec<Availability>,
    /// The shards at the end of a run. The first `PLOTTED_RUNS_MAX` runs list all of them, and later runs only those
    /// whose verdict is not ok. Empty for a whole configuration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::lab) placement: Vec<ShardResult>,
}

/// Memory, and messages by purpose.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Costs {
    pub(in crate::lab) memory_bytes_max: f64,
    pub(in crate::lab) memory_bytes_mean: f64,
    /// The largest percentage of all keys that one node stores.
    pub(in crate::lab) keys_percent_max: f64,
    /// Messages per write that replicate it.
    pub(in crate::lab) replication_per_write: f64,
    /// Messages per write that take a request to a node that holds the shard, or bring the reply.
    pub(in crate::lab) forwarding_per_write: f64,
    /// Messages per write of anti-entropy rounds, and of every kind that the two fields above do not count.
    pub(in crate::lab) rounds_per_write: f64,
}

/// One shard at the end of a run. Nodes are numbered from 0.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct ShardResult {
    pub(in crate::lab) shard: u16,
    pub(in crate::lab) replicas: Vec<usize>,
    pub(super) voters: Vec<usize>,
    pub(super) keys: usize,
    pub(in crate::lab) verdict: Verdict,
}

impl Footprint {
    /// Builds the footprint of one run. `memory` has the bytes of each node, and `sharded_result` the measurements of
    /// each shard. With `expects_refusals`, unacknowledged writes do not spoil a shard's verdict.
    pub(in crate::lab) fn of_run(
        shape: Shape,
        placement: &Placement,
        memory: &[usize],
        traffic: Traffic,
        by_shard: &[Measured],
        expects_refusals: bool,
        run: &Run,
    ) -> Self {
        let keys_at = |node| {
            let shards_at_node =
                placement.shards.iter().filter(|shard| shard.replicas.contains(&node));
            shards_at_node.map(|shard| shard.keys).sum::<usize>()
        };
        let keys_max = (0..memory.len()).map(keys_at).max().unwrap_or(0);
        let keys: usize = placement.shards.iter().map(|shard| shard.keys).sum();
        let per_write = |messages: u64| rounded(messages as f64 / run.writes.max(1) as f64);
        let shard_result = |(shard, measured): (&ShardNodes, &Measured)| ShardResult {
            shard: shard.id.0,
            replicas: shard.replicas.clone(),
            voters: shard.voters.clone(),
            keys: shard.keys,
            verdict: Verdict::of(measured, expects_refusals),
        };
        let shards = placement.shards.iter().zip(by_shard).map(shard_result);
        Self {
            shape,
            mean: None,
            costs: Costs {
                memory_bytes_max: memory.iter().copied().max().unwrap_or(0) as f64,
                memory_bytes_mean: rounded(
                    memory.iter().sum::<usize>() as f64 / memory.len() as f64,
                ),
                keys_percent_max: rounded(100.0 * keys_max as f64 / keys.max(1) as f64),
                replication_per_write: per_write(traffic.replication),
                forwarding_per_write: per_write(traffic.forwarding),
                rounds_per_write: per_write(traffic.rounds),
            },
            availability: (1..).map_while(|failures| placement.after_failures(failures)).collect(),
            placement: shards
                .filter(|it| run.run < PLOTTED_RUNS_MAX || it.verdict != Verdict::Ok)
                .collect(),
        }
    }

    /// Returns the costs that reports show: the mean over a configuration's runs, or those of a single run.
    pub(in crate::lab) fn mean_costs(&self) -> Costs {
        self.mean.unwrap_or(self.costs)
    }

    /// The most nodes that can fail, whichever they are, with every key still served. `None` without keys.
    pub(in crate::lab) fn failures_survived(&self) -> Option<usize> {
        // Index `n` is for `n + 1` failures, so the first index that loses keys is the number survived.
        self.availability.iter().position(|it| it.worst_percent < 100.0)
    }

    /// Combines the runs of one configuration, with their mean and worst availability.
    pub(in crate::lab) fn combine(runs: &[&Self]) -> Option<Self> {
        let aggregated = |aggregate: fn(Vec<f64>) -> Option<f64>| {
            let of = |number: fn(&Costs) -> f64| {
                aggregate(runs.iter().map(|it| number(&it.costs)).collect())
            };
            Some(Costs {
                memory_bytes_max: of(|it| it.memory_bytes_max)?,
                memory_bytes_mean: of(|it| it.memory_bytes_mean)?,
                keys_percent_max: of(|it| it.keys_percent_max)?,
                replication_per_write: of(|it| it.replication_per_write)?,
                forwarding_per_write: of(|it| it.forwarding_per_write)?,
                rounds_per_write: of(|it| it.rounds_per_write)?,
            })
        };
        let availability = (0..).map_while(|index| {
            let all: Vec<_> = runs.iter().filter_map(|run| run.availability.get(index)).collect();
            let worst = all.iter().min_by(|a, b| a.worst_percent.total_cmp(&b.worst_percent))?;
            Some(Availability {
                mean_percent: all.iter().map(|it| it.mean_percent).sum::<f64>() / all.len() as f64,
                worst_is_exact: all.iter().all(|it| it.worst_is_exact),
                ..Availability::clone(worst)
            })
        });
        Some(Self {
            shape: runs.first()?.shape,
            costs: aggregated(|all| Spread::of_numbers(all).median)?,
            mean: aggregated(|all| Some(rounded(all.iter().sum::<f64>() / all.len() as f64))),
            availability: availability.collect(),
            placement: Vec::new(),
        })
    }

    /// The CSV columns with their values, for up to `failures_max` failures.
    pub(in crate::lab) fn csv(&self, failures_max: usize) -> Vec<(String, String)> {
        let fixed = [
            ("name", self.shape.to_string()),
            ("shards", self.shape.shards.to_string()),
            ("replicas", self.shape.replicas.to_string()),
            ("memory_bytes_max", self.costs.memory_bytes_max.to_string()),
            ("memory_bytes_mean", self.costs.memory_bytes_mean.to_string()),
            ("keys_percent_max", self.costs.keys_percent_max.to_string()),
            ("replication_per_write", self.costs.replication_per_write.to_string()),
            ("forwarding_per_write", self.costs.forwarding_per_write.to_string()),
            ("rounds_per_write", self.costs.rounds_per_write.to_string()),
        ];
        let mut cells = Vec::from(fixed.map(|(name, value)| (format!("layout.{name}"), value)));
        for failures in 1..=failures_max {
            let found = self.availability.get(failures - 1);
            let values = [
                ("mean_percent", found.map(|it| it.mean_percent.to_string())),
                ("worst_percent", found.map(|it| it.worst_percent.to_string())),
                ("worst_is_exact", found.map(|it| it.worst_is_exact.to_string())),
            ];
            cells.extend(values.map(|(name, value)| {
                (format!("layout.availability.{failures}.{name}"), value.unwrap_or_default())
            }));
        }
        cells
    }
}

/// Only the first runs of a configuration keep plot data, which bounds the size of the JSON.
pub(in crate::lab) const PLOTTED_RUNS_MAX: usize = 5;
