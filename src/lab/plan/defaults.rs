//! The load that the user did not type: that of the baseline, or one that lasts through the faults.

use std::time::Duration;

use crate::lab::plan::axes::{Axes, Down};
use crate::lab::plan::config::CompareConfig;
use crate::lab::plan::mix::Mix;
use crate::lab::summary::finished::Run;

/// How long the load goes on after the last failure, return or heal: enough for a failover.
const AFTERMATH: Duration = Duration::from_secs(1);

/// Later events do not lengthen the load, since a profile may write "for ever" as an hour.
const EVENT_TIME_MAX: Duration = Duration::from_secs(60);

/// The fewest writes that outlast every fault, and the first occurrence of every partition, at the highest rate.
pub(crate) fn writes_through_faults(config: &CompareConfig, axes: &Axes) -> usize {
    let profiles = || config.links.iter().map(|links| &links.profile);
    let chosen = axes.downs.iter().filter_map(|down| match down {
        Down::Chosen(fault) => Some(fault),
        Down::Random(_) => None,
    });
    let faults = chosen.chain(profiles().flat_map(|it| &it.faults));
    let cuts = profiles().flat_map(|it| it.cuts()).map(|it| (it.start, it.length));
    let periods = faults.map(|it| (it.start, it.length.unwrap_or_default())).chain(cuts);
    let events = periods.flat_map(|(start, length)| [start, start.saturating_add(length)]);
    let rate = axes.rates.iter().copied().fold(config.rate, f64::max);
    let last = events.filter(|at| *at <= EVENT_TIME_MAX).max();
    last.map_or(0, |at| (rate * (at + AFTERMATH).as_secs_f64()).ceil() as usize)
}

/// Takes each number of the load from the baseline's runs of the same kind, unless it is typed or one of them has it
/// already. Returns the flags that changed, with their values.
pub(crate) fn adopt_load(
    config: &mut CompareConfig,
    axes: &Axes,
    baseline: &[Run],
    is_typed: impl Fn(&str) -> bool,
) -> Vec<String> {
    let is_alike = |run: &&Run| {
        let conditions = &run.detail.conditions;
        conditions.joiner.is_none() == axes.missed.is_empty()
            && conditions.workload.map_or(axes.mixes.is_empty(), |it| axes.mixes.contains(&it))
    };
    let mut changed = Vec::new();
    let mut adopt = |flag: &str, own: f64, of: &dyn Fn(&Run) -> Option<f64>| {
        // A report with only the stable fields has 0 for the others.
        let told = || baseline.iter().filter(is_alike).filter_map(of).filter(|it| *it > 0.0);
        let other = told().next().filter(|_| !is_typed(flag) && told().all(|it| it != own));
        changed.extend(other.map(|it| format!("--{flag} {it}")));
        other.unwrap_or(own)
    };
    let writes = |run: &Run| axes.missed.is_empty().then(|| run.operations() as f64);
    let keys = |run: &Run| {
        let conditions = &run.detail.conditions;
        let is_chosen = axes.programs.is_empty()
            && conditions.store.is_none()
            && conditions.workload != Some(Mix::Append);
        is_chosen.then_some(run.result.keys as f64)
    };
    let values = |run: &Run| Some(run.result.value_bytes as f64);
    config.writes = adopt("writes", config.writes as f64, &writes) as usize;
    config.rate = adopt("rate", config.rate, &|run| Some(run.result.rate));
    config.keys = adopt("keys", config.keys as f64, &keys) as usize;
    config.value_bytes = adopt("values", config.value_bytes as f64, &values) as usize;
    changed
}
