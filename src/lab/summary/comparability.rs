//! Detects differences in set-up between the runs that two reports have for one configuration. If the set-ups differ,
//! the ratio of their results does not show a change in the software.

use crate::lab::format::listed;
use crate::lab::results::finished::Run;

/// Nodes transfer a repeated large value only once, so a load that repeats one looks faster and cheaper than it is.
const REPEATED_VALUES_WARNING: &str = "all large values were equal and travelled only once, as before 0.9.0, so its times and bytes \
    are too low. Measure it again.";

/// Returns a warning if a report from before 0.9.0 wrote the same large value again and again. A later report marks
/// such runs with `equal_values` and already contains a note on them, so it needs no warning.
pub(super) fn repeated_values(runs: &[Run]) -> Option<String> {
    let is_affected = |run: &Run| run.has_repeated_values() && !run.detail.equal_values;
    runs.iter().any(is_affected).then(|| format!("In this report {REPEATED_VALUES_WARNING}"))
}

/// Describes in sentences how the set-ups of two runs differ.
pub(super) fn differences(one: &Run, other: &Run) -> Vec<String> {
    // A number that an old report lacks is 0, and counts as no difference.
    let differs_in = |of: fn(&Run) -> f64| of(one) != of(other) && of(one) > 0.0 && of(other) > 0.0;
    let only_one_has = |has: fn(&Run) -> bool| has(one) != has(other);
    let (a, b) = (&one.detail, &other.detail);
    // A port is the uplink that all links of a node use together. If the writing node's port was unlimited, release
    // 0.9.0 reported no port rate, whereas later releases report that of another node. So if both runs used the same
    // profile, a rate that only one of them reports is no difference in set-up.
    let is_port_only_unreported = a.network_hash.is_some()
        && a.network_hash == b.network_hash
        && (a.measures.writer_port_unlimited || b.measures.writer_port_unlimited);
    let checks = [
        (only_one_has(|it| it.result.simulated), "--simulate"),
        (
            a.durability != b.durability && !a.durability.is_empty() && !b.durability.is_empty(),
            "--durability",
        ),
        (differs_in(|it| it.result.rate), "--rate"),
        (differs_in(|it| it.result.keys as f64), "--keys"),
        (differs_in(|it| it.result.value_bytes as f64), "--values"),
        (differs_in(|it| it.result.interval_ms), "--interval"),
        (differs_in(|it| it.result.fanout as f64), "--fanout"),
        (
            a.network_hash.as_ref().zip(b.network_hash.as_ref()).is_some_and(|(a, b)| a != b),
            "the profile's contents",
        ),
        (
            only_one_has(|it| it.detail.measures.medium_percent.is_some()),
            "whether links share a medium",
        ),
        (
            only_one_has(|it| it.detail.measures.port_mbit.is_some()) && !is_port_only_unreported,
            "whether a node's links share a port",
        ),
        (
            only_one_has(|it| it.detail.measures.zipf_ranks.is_some()),
            "the load on the hottest keys",
        ),
        (differs_in(|it| it.detail.measures.voters.unwrap_or(0) as f64), "the number of voters"),
        // A run counts `stranded` writes only if clients kept writing to the node that failed.
        (
            a.conditions.faults.is_some() && only_one_has(|it| it.detail.stranded.is_some()),
            "whether the failing node has clients",
        ),
    ];
    let differing = checks.into_iter().filter(|(differs, _)| *differs);
    let names = listed(differing.map(|(_, name)| name.to_owned()), "and");
    let mut sentences = Vec::new();
    if !names.is_empty() {
        sentences.push(format!("These are different experiments: they differ in {names}."));
    }
    if one.has_repeated_values() || other.has_repeated_values() {
        sentences.push(format!("In one report {REPEATED_VALUES_WARNING}"));
    }
    sentences
}
