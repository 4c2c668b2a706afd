//! Lists the simulator's scenarios of all kinds, and runs one by name.

use super::absence::{self, Coverage};
use super::story::Story;
use super::trial::{self, Verdict};
use super::{load, partitioned, scenario};

/// A scenario of any kind. A scenario generates a simulated run from a seed.
#[derive(Clone, Copy)]
pub(crate) enum AnyScenario {
    /// An unpartitioned cluster, in which every node holds all data.
    Replicated(scenario::Scenario),
    /// A cluster with `--shards`.
    Partitioned(partitioned::Scenario),
    /// Members leave and return, and the cluster is compared with a model of the merge rules.
    Absence(absence::Scenario),
    /// Large values on narrow links.
    Load(load::Scenario),
}

impl AnyScenario {
    /// Each scenario's name and description.
    pub(crate) fn list() -> impl Iterator<Item = (&'static str, &'static str)> {
        let non_replicated = Self::non_replicated().map(|(name, about, _)| (name, about));
        scenario::all().map(|it| (it.name, it.about)).chain(non_replicated)
    }

    /// Looks up a scenario. The error lists all names.
    pub(crate) fn named(name: &str) -> Result<Self, String> {
        scenario::Scenario::named(name).map(Self::Replicated).or_else(|error| {
            let names = || Vec::from_iter(Self::non_replicated().map(|(name, ..)| name)).join(", ");
            let found = Self::non_replicated().find(|(candidate, ..)| *candidate == name);
            found.map(|(.., scenario)| scenario).ok_or_else(|| format!("{error}, {}", names()))
        })
    }

    /// Runs the scenario, and writes its trace to `trace`. `nodes` overrides the cluster size that the seed would
    /// choose. Returns the result, and for an absence scenario also how much of the run was compared with the model.
    pub(crate) fn run(
        self,
        seed: u64,
        nodes: Option<usize>,
        trace: Option<&mut Story>,
    ) -> (Verdict, Option<Coverage>) {
        match self {
            Self::Replicated(scenario) => (trial::run(scenario.plan(seed, nodes), trace), None),
            Self::Partitioned(scenario) => (scenario.run(seed, nodes, trace), None),
            Self::Load(scenario) => (scenario.run(seed, nodes, trace), None),
            Self::Absence(scenario) => {
                let (result, coverage) = absence::run(scenario, seed, nodes, trace);
                (result, Some(coverage))
            }
        }
    }

    /// Returns all scenarios except the `Replicated` ones, each with its name and description.
    fn non_replicated() -> impl Iterator<Item = (&'static str, &'static str, Self)> {
        let partitioned =
            partitioned::SCENARIOS.iter().map(|it| (it.name, it.about, Self::Partitioned(*it)));
        partitioned
            .chain(absence::SCENARIOS.map(|it| (it.name(), it.about(), Self::Absence(it))))
            .chain(load::SCENARIOS.iter().map(|it| (it.name, it.about, Self::Load(*it))))
    }
}
