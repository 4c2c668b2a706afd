//! Computes the default number of writes, so that the load lasts until after a comparison's faults.

use std::time::Duration;

use crate::lab::plan::config::{CompareConfig, Down};

/// How long the load continues after the last crash, restart or heal: enough for a failover.
const LOAD_AFTER_LAST_EVENT: Duration = Duration::from_secs(1);

/// Events after this time do not extend the load, since a profile may express "for ever" as an hour.
const EVENT_TIME_MAX: Duration = Duration::from_secs(60);

/// Returns the fewest writes with which the load, at the highest rate, outlasts the start and end of each node failure
/// and of each partition's first occurrence. Times after `EVENT_TIME_MAX` are ignored.
pub(crate) fn writes_through_faults(config: &CompareConfig) -> usize {
    let profiles = || config.links.iter().map(|links| &links.profile);
    let faults_from_flags = config.failures.iter().filter_map(|down| match down {
        Down::Chosen(fault) => Some(fault),
        Down::Random(_) => None,
    });
    let faults = faults_from_flags.chain(profiles().flat_map(|profile| &profile.faults));
    let cut_periods =
        profiles().flat_map(|profile| profile.cuts()).map(|cut| (cut.start, cut.length));
    let fault_periods = faults.map(|fault| (fault.start, fault.length.unwrap_or_default()));
    let periods = fault_periods.chain(cut_periods);
    let event_times = periods.flat_map(|(start, length)| [start, start.saturating_add(length)]);
    let highest_rate = config.rates.iter().copied().fold(0.0, f64::max);
    let last_event = event_times.filter(|at| *at <= EVENT_TIME_MAX).max();
    last_event
        .map_or(0, |at| (highest_rate * (at + LOAD_AFTER_LAST_EVENT).as_secs_f64()).ceil() as usize)
}
