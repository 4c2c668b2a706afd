//! Detects differences in set-up between the runs that two reports have for one configuration. If the set-ups differ,
//! the ratio of their results does not show a change in the software.

use crate::lab::format::listed;
use crate::lab::results::run::Run;
use crate::lab::summary::older::REPEATED_VALUES_WARNING;

/// Describes in sentences how the set-ups of two runs differ.
pub(super) fn differences(a: &Run, b: &Run) -> Vec<String> {
    // A number that a report lacks is 0, and counts as no difference.
    let differs_in = |of: fn(&Run) -> f64| of(a) != of(b) && of(a) > 0.0 && of(b) > 0.0;
    let only_one_has = |has: fn(&Run) -> bool| has(a) != has(b);
    // A port is the uplink that all links of a node use together. With the same profile, a port rate that only one run
    // reports is no difference in set-up.
    let is_same_profile = a.network_hash.is_some() && a.network_hash == b.network_hash;
    let checks = [
        (only_one_has(|it| it.simulated), "--simulate"),
        (
            a.durability != b.durability && !a.durability.is_empty() && !b.durability.is_empty(),
            "--durability",
        ),
        (a.reached_by != b.reached_by, "when a write counts as arrived"),
        (differs_in(|it| it.rate), "--rate"),
        (differs_in(|it| it.keys as f64), "--keys"),
        (differs_in(|it| it.value_bytes as f64), "--values"),
        (differs_in(|it| it.interval_ms), "--interval"),
        (differs_in(|it| it.fanout as f64), "--fanout"),
        (
            a.network_hash.as_ref().zip(b.network_hash.as_ref()).is_some_and(|(a, b)| a != b),
            "the profile's contents",
        ),
        (only_one_has(|it| it.measures.medium_percent.is_some()), "whether links share a medium"),
        (
            only_one_has(|it| it.measures.port_mbit.is_some()) && !is_same_profile,
            "whether a node's links share a port",
        ),
        (only_one_has(|it| it.measures.zipf_ranks.is_some()), "the load on the hottest keys"),
        (differs_in(|it| it.measures.voters.unwrap_or(0) as f64), "the number of voters"),
        // A run counts `stranded` writes only if clients kept writing to the node that failed.
        (
            a.conditions.faults.is_some() && only_one_has(|it| it.stranded.is_some()),
            "whether the failing node has clients",
        ),
    ];
    let differing = checks.into_iter().filter(|(differs, _)| *differs);
    let names = listed(differing.map(|(_, name)| name.to_owned()), "and");
    let mut sentences = Vec::new();
    if !names.is_empty() {
        sentences.push(format!("These are different experiments: they differ in {names}."));
    }
    if a.has_repeated_values() || b.has_repeated_values() {
        sentences.push(format!("In one report {REPEATED_VALUES_WARNING}"));
    }
    sentences
}
