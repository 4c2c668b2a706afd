//! The result of `--peak` in one sentence: a ratio, and the convergence time as its price.

use crate::lab::format::{listed, short};
use crate::lab::plan::peak::Setup;
use crate::lab::results::statistics::{Spread, ratio};
use crate::lab::summary::peak::{Report, Row, rate};
use crate::text::{counted, printable};

impl Report {
    /// Continues "Result:".
    pub(in crate::lab) fn sentence(&self) -> String {
        let rows = self.rows();
        if let Some(error) = &self.error {
            return format!("none, because the comparison is incomplete: {}.", printable(error));
        }
        if let Some(row) = rows.iter().find(|it| !it.has_converged) {
            return format!(
                "none, because the replicas did not converge in time after {}.",
                row.setup
            );
        }
        let slowest = rows.iter().filter_map(|it| it.p50_ms.median).reduce(f64::max);
        let price = slowest.map(|it| {
            format!(", and in the slowest row a write took {} ms to reach all replicas", short(it))
        });
        let answer = self.scaling(&rows).or_else(|| self.extremes(&rows));
        format!("{}{}.", answer.unwrap_or_default(), price.unwrap_or_default())
    }

    /// Compares each layout of the largest cluster with the smallest replicated one, if their sizes differ.
    fn scaling(&self, rows: &[Row]) -> Option<String> {
        let size = |row: &Row| (row.setup.nodes, row.setup.threads);
        let (small, large) = (rows.iter().map(size).min()?, rows.iter().map(size).max()?);
        let name = |(nodes, threads)| match (small.0 == large.0, small.1 == large.1) {
            (true, true) => None,
            (true, false) => Some(counted(threads, "thread")),
            (false, true) => Some(counted(nodes, "node")),
            (false, false) => {
                Some(format!("{} with {}", counted(nodes, "node"), counted(threads, "thread")))
            }
        };
        let has_layouts = varies(rows, |it| it.layout.scheme);
        let (mut clauses, mut measured) = (Vec::new(), Vec::new());
        for load in rows.chunk_by(Row::has_same_load) {
            let base = load.iter().find(|it| size(it) == small)?;
            let mut factors = Vec::new();
            for row in load.iter().filter(|it| size(it) == large) {
                let (own, other) = (self.judged(row), self.judged(base));
                let mut remarks = Vec::from_iter(has_layouts.then(|| row.setup.layout.to_string()));
                remarks.extend(overlap(own, other)?.then(|| "no clear difference".to_owned()));
                let mut text = times(factor(own, other)?);
                text.extend((!remarks.is_empty()).then(|| format!(" ({})", remarks.join(", "))));
                factors.push(text);
                measured.push(factor(row.measured, base.measured)?);
            }
            let mut clause = base.setup.workload.to_string();
            if varies(rows, |it| it.consistency) {
                clause += &format!(" in {} mode", base.setup.consistency);
            }
            clause += &format!(" at {} times", listed(factors, "and"));
            if clauses.is_empty() {
                clause += &format!(" the rate of {}", name(small)?);
                clause += if has_layouts { " without shards" } else { "" };
            }
            clauses.push(clause);
        }
        let (large, clauses, cores) =
            (name(large)?, clauses.join(", and "), counted(self.cores, "shared core"));
        if !self.has_projection() {
            return Some(format!("on {cores}, {large} served {clauses}"));
        }
        measured.sort_by(f64::total_cmp);
        let mut range = vec![times(*measured.first()?), times(*measured.last()?)];
        range.dedup();
        Some(format!(
            "{large} are projected to serve {clauses}; on {cores} they reached {} times",
            range.join(" to ")
        ))
    }

    /// Compares the fastest row with the slowest.
    fn extremes(&self, rows: &[Row]) -> Option<String> {
        let speed = |row: &&Row| self.judged(row).median.unwrap_or(0.0) as u64;
        let (slow, fast) = (rows.iter().min_by_key(speed)?, rows.iter().max_by_key(speed)?);
        let (verb, best) = (
            if self.has_projection() { "is projected to reach" } else { "reached" },
            self.judged(fast),
        );
        if rows.len() > 1 && overlap(best, self.judged(slow))? {
            return Some("throughput showed no clear difference".to_owned());
        }
        let mut text = format!("{} {verb} {} ops/s", fast.setup, rate(best.median));
        if rows.len() > 1 {
            text += &format!(
                ", {} times the rate of {}",
                times(factor(best, self.judged(slow))?),
                slow.setup
            );
        }
        if self.has_projection() {
            text += &format!(
                "; on {} it reached {}",
                counted(self.cores, "shared core"),
                rate(fast.measured.median)
            );
        }
        Some(text)
    }

    fn judged(&self, row: &Row) -> Spread {
        if self.has_projection() { row.projected } else { row.measured }
    }
}

/// Whether the rows differ in a part of their setup.
pub(in crate::lab) fn varies<T: PartialEq>(rows: &[Row], part: impl Fn(&Setup) -> T) -> bool {
    rows.iter().any(|it| part(&it.setup) != part(&rows[0].setup))
}

fn factor(one: Spread, other: Spread) -> Option<f64> {
    ratio(one.median, other.median)
}

/// Whether the runs' ranges overlap. A single run counts as ±10 %.
fn overlap(one: Spread, other: Spread) -> Option<bool> {
    let margin = if one.n.min(other.n) > 1 { 1.0 } else { 1.1 / 0.9 };
    Some(one.min? <= margin * other.max? && other.min? <= margin * one.max?)
}

fn times(factor: f64) -> String {
    match factor {
        ..0.095 => format!("{factor:.3}"),
        0.095..0.95 => format!("{factor:.2}"),
        _ => format!("{factor:.1}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each run has a layout, nodes, threads, and thousands of measured and projected operations per second.
    fn report(runs: &[(&str, usize, usize, u32, u32)]) -> Report {
        let mut report = Report::new(String::new());
        report.cores = 2;
        for &(layout, nodes, threads, measured, projected) in runs {
            let run = json!({
                "consistency": "eventual", "workload": "ycsb-a", "nodes": nodes, "threads": threads,
                "layout": { "name": layout, "shards": 1, "replicas": nodes }, "reads": 1, "writes": 1, "seconds": 1,
                "ops_per_second": measured * 1000, "projected_ops_per_second": (projected > 0).then_some(projected * 1000),
                "convergence_ms": { "p50": (nodes > 1).then_some(20 * nodes) }, "replicas_equal": true,
            });
            report.runs.push(serde_json::from_value(run).unwrap());
        }
        report
    }

    #[test]
    fn the_largest_clusters_are_compared_with_the_smallest_replicated_one() {
        let report = report(&[
            ("replicated", 1, 1, 400, 500),
            ("replicated", 3, 1, 200, 300),
            ("replicated", 6, 1, 100, 200),
            ("partitioned", 1, 1, 300, 400),
            ("partitioned", 6, 1, 320, 1750),
        ]);
        assert_eq!(
            report.sentence(),
            "6 nodes are projected to serve ycsb-a at 0.40 (replicated) and 3.5 (partitioned) times the rate of 1 node \
             without shards; on 2 shared cores they reached 0.25 to 0.80 times, and in the slowest row a write took 120 ms \
             to reach all replicas."
        );
        let text = report.text(80);
        assert!(
            text.contains(" 320,000  1,750,000 ")
                && text.lines().all(|it| it.chars().count() <= 80),
            "{text}"
        );
    }

    #[test]
    fn overlapping_runs_have_no_winner_and_a_missing_projection_is_not_claimed() {
        let sentence = |slowest| {
            let runs = [(1, 100), (2, slowest), (1, 200), (2, 390)];
            report(&runs.map(|(threads, rate)| ("replicated", 1, threads, rate, 0))).sentence()
        };
        let expected = |times| {
            format!(
                "on 2 shared cores, 2 threads served ycsb-a at {times} times the rate of 1 thread."
            )
        };
        assert_eq!(
            [sentence(210), sentence(190)],
            ["2.0", "1.9 (no clear difference)"].map(expected)
        );
    }

    #[test]
    fn one_size_compares_its_extremes_unless_replicas_are_unequal() {
        let mut report = report(&[("replicated", 1, 1, 400, 600), ("partitioned", 1, 1, 300, 400)]);
        assert_eq!(
            report.sentence(),
            "ycsb-a on 1 node (eventual, replicated, 1 thread) is projected to reach 600,000 ops/s, 1.5 times the rate \
             of ycsb-a on 1 node (eventual, partitioned, 1 thread); on 2 shared cores it reached 400,000."
        );
        report.runs[1].replicas_equal = false;
        assert!(report.sentence().starts_with("none, because the replicas did not converge"));
        assert!(!report.has_converged() && report.text(80).contains("FAILED"));
    }
}
