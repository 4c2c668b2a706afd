//! `compare scale-out`: how adding nodes changes peak throughput, with replicas for reads and with shards for writes.
//!
//! All nodes run on one machine and share its cores, which limits the *measured* rate. The *projected* rate is
//! extrapolated from CPU time to a machine per node.

use super::throughput::{PeakStudy, speedup_phrase};
use super::{Attach, Experiment, Question};
use crate::lab::format::listed;
use crate::lab::plan::mix::Mix;
use crate::lab::plan::shape::Scheme;
use crate::lab::summary::peak::Row;
use crate::text::counted;

/// Measures peak throughput at several cluster sizes. It cannot measure a running cluster (`--attach`).
pub(super) const QUESTION: Question = Question {
    name: "scale-out",
    default_flags: "--peak --nodes=1,3,6 --shards=12 --replicas=1 --workload=ycsb-c,ycsb-a --runs=3 --quick",
    attach: Attach::Unsupported {
        reason: "it starts clusters of other sizes, under full load",
        replay_flags: "",
    },
    experiment: Experiment::PeakThroughput(PeakStudy {
        title: "Do more nodes serve more requests?",
        axis: ("Nodes", |setup| setup.nodes),
        scope: |setup| {
            format!("in {} mode with {}", setup.consistency, counted(setup.threads, "thread"))
        },
        answer,
    }),
};

/// Returns the sentences of the report's answer, which compare the largest cluster with the smallest: for reads, and
/// for a workload with writes. Returns `None` with fewer than two sizes, or if no two rows are comparable.
fn answer(rows: &[&Row], cores: usize) -> Option<Vec<String>> {
    let sizes = || rows.iter().map(|it| it.setup.nodes);
    let (fewest, most) = sizes().min().zip(sizes().max()).filter(|(min, max)| min < max)?;
    // Use the projected rates only if all rows have them, so that no ratio mixes the two kinds.
    let is_projected = rows.iter().all(|it| it.projected.median.is_some());
    let rate = |workload, scheme, nodes| {
        let mut same_workload = rows.iter().filter(|it| it.setup.workload == workload);
        let row =
            same_workload.find(|it| (it.setup.layout.scheme, it.setup.nodes) == (scheme, nodes))?;
        Some(if is_projected { row.projected } else { row.measured })
    };
    // Each scheme (replicated or partitioned) comes with its name in the sentence.
    let describe_workload = |workload: Mix, schemes: &[(Scheme, &str)]| {
        let speedups = Vec::from_iter(schemes.iter().filter_map(|(scheme, name)| {
            // Nobody would shard a single node, so if the smallest cluster has one node, compare with its unpartitioned
            // layout.
            let base =
                rate(workload, if fewest == 1 { Scheme::Replicated } else { *scheme }, fewest)?;
            Some(format!("{} with {name}", speedup_phrase(rate(workload, *scheme, most)?, base)?))
        }));
        if speedups.is_empty() {
            return None;
        }
        let verb = if is_projected { "would be" } else { "were" };
        let (load, all_speedups) = (workload.phrase(), listed(speedups, "and"));
        Some(format!("{load}, {most} nodes in place of {fewest} {verb} {all_speedups}."))
    };
    let shards = (Scheme::Partitioned, "single-copy shards");
    let replicas = (Scheme::Replicated, "replicas");
    // YCSB C only reads, and any replica can serve a read, so its sentence is about replicas alone.
    let mut sentences = Vec::from_iter(describe_workload(Mix::YcsbC, &[replicas]));
    // YCSB A has 50 % writes, and B has 5 %. The first that was measured gets a sentence.
    let mut with_writes = [Mix::YcsbA, Mix::YcsbB].into_iter();
    sentences.extend(with_writes.find_map(|it| describe_workload(it, &[shards, replicas])));
    if sentences.is_empty() {
        return None;
    }
    let cores = counted(cores, "core");
    sentences.push(if is_projected {
        format!("that is projected for a machine per node, since here all shared {cores}.")
    } else {
        format!("all nodes shared {cores}, so more of them need not be faster.")
    });
    Some(sentences)
}
