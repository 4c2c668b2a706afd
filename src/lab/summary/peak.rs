//! The report of `compare --peak`, which measures the highest throughput: its runs as JSON holds them, and their
//! summary in rows.

use serde::{Deserialize, Serialize};

use super::saved::FORMAT_VERSION;
use super::warnings::SATURATED;
use crate::lab::plan::peak::{DURABILITY, Setup};
use crate::lab::results::network::median;
use crate::lab::results::peak::Run;
use crate::lab::results::statistics::Spread;
use crate::lab::run::peak::cores;
use crate::protocol::model::config::Durability;
use crate::text::counted;

/// The `kind` that distinguishes this report from the others of `compare --json`.
pub(super) const KIND: &str = "peak";

/// The highest share of the cores that other processes may take without a warning. The total CPU use would say nothing,
/// because a peak load fills the cores by itself.
const OTHERS_PERCENT_MAX: f64 = 20.0;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    format_version: u32,
    kind: String,
    /// The program's version.
    pub(in crate::lab) version: String,
    pub(in crate::lab) command: String,
    /// The name of the experiment that was asked for, such as `scale-out`.
    pub(in crate::lab) question: Option<String>,
    pub(in crate::lab) cores: usize,
    /// The same in every report, so a file may lack it.
    #[serde(default = "durability")]
    durability: [Durability; 1],
    pub(crate) notes: Vec<String>,
    /// Why not all runs were made.
    pub(crate) error: Option<String>,
    pub(crate) runs: Vec<Run>,
}

/// The runs of one `Setup`: a mode, workload, layout, cluster size and number of threads.
pub(in crate::lab) struct Row {
    pub(in crate::lab) setup: Setup,
    /// The operations per second on this machine, whose cores all nodes and clients share.
    pub(in crate::lab) measured: Spread,
    /// The operations per second, extrapolated from CPU time to a machine per node and a core per thread.
    pub(in crate::lab) projected: Spread,
    /// The median and the longest time until all replicas had a sampled write.
    pub(in crate::lab) p50_ms: Spread,
    pub(in crate::lab) max_ms: Spread,
    pub(in crate::lab) has_converged: bool,
}

fn durability() -> [Durability; 1] {
    [DURABILITY]
}

impl Report {
    pub(crate) fn new(command: String, question: Option<String>) -> Self {
        Self {
            format_version: FORMAT_VERSION,
            kind: KIND.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            command,
            question,
            cores: cores(),
            durability: durability(),
            notes: Vec::new(),
            error: None,
            runs: Vec::new(),
        }
    }

    /// Returns the share of the cores that other processes took, if it was too high in some row's median run. The rates
    /// then allow no verdict.
    pub(in crate::lab) fn saturated_percent(&self) -> Option<f64> {
        let median_like = |run: &Run| {
            let repeats = self.runs.iter().filter(|it| it.setup == run.setup);
            median(repeats.filter_map(|it| it.others_percent))
        };
        self.runs
            .iter()
            .filter_map(median_like)
            .reduce(f64::max)
            .filter(|it| *it > OTHERS_PERCENT_MAX)
    }

    pub(crate) fn has_converged(&self) -> bool {
        self.runs.iter().all(Run::has_converged)
    }

    /// The stored notes, and a warning about a busy machine.
    pub(in crate::lab) fn all_notes(&self) -> Vec<String> {
        let busy = self.saturated_percent().map(|others| format!(
            "Note: {SATURATED}: other processes took up to {others} % of the cores, so rates and projections are \
             unreliable. Repeat on an idle machine."
        ));
        self.notes.iter().cloned().chain(busy).collect()
    }

    /// Explains the measured and the projected rates.
    pub(in crate::lab) fn legend(&self) -> String {
        let projected = if self.has_projection() {
            "for a machine per node and a core per thread, from the CPU time of the busiest thread"
        } else {
            "not available, because the system does not report the CPU time of threads"
        };
        format!(
            "Measured: all nodes and clients share {}. Projected: {projected}. {}",
            counted(self.cores, "core"),
            self.durability_sentence()
        )
    }

    pub(in crate::lab) fn durability_sentence(&self) -> String {
        format!("Durability: {}.", self.durability[0])
    }

    pub(in crate::lab) fn has_projection(&self) -> bool {
        self.runs.iter().all(|it| it.projected_ops_per_second.is_some())
    }

    /// Summarizes the runs of each setup, in the order in which each first occurs.
    pub(in crate::lab) fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::<Row>::new();
        for &Run { setup, .. } in &self.runs {
            if rows.iter().any(|it| it.setup == setup) {
                continue;
            }
            let runs = || self.runs.iter().filter(|it| it.setup == setup);
            let spread = |of: fn(&Run) -> Option<f64>| Spread::of(&Vec::from_iter(runs().map(of)));
            rows.push(Row {
                setup,
                measured: spread(|it| Some(it.ops_per_second)),
                projected: spread(|it| it.projected_ops_per_second),
                p50_ms: spread(|it| it.convergence_ms.p50),
                max_ms: spread(|it| it.convergence_ms.max).worst(),
                has_converged: runs().all(Run::has_converged),
            });
        }
        rows
    }
}

impl Row {
    /// Describes the workload and mode, as the heading of the rows that share them.
    pub(in crate::lab) fn load_heading(&self) -> String {
        let Setup { workload, consistency, plain_clients, .. } = self.setup;
        let clients = if plain_clients { ", plain clients" } else { "" };
        format!(
            "{workload} ({:.0} % reads), {consistency} mode{clients}",
            100.0 * workload.read_share()
        )
    }

    pub(in crate::lab) fn has_same_load(&self, other: &Self) -> bool {
        self.load_heading() == other.load_heading()
    }
}
