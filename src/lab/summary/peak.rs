//! The results of `--peak`, as JSON holds them, and as a table and CSV.

use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::lab::format::wrapped;
use crate::lab::plan::peak::Setup;
use crate::lab::results::peak::Run;
use crate::lab::results::statistics::Spread;
use crate::lab::run::peak::cores;
use crate::lab::summary::baseline::FILE_BYTES_MAX;
use crate::lab::summary::criteria::median;
use crate::lab::summary::saved::ReadError;
use crate::text::{self, counted, printable};

/// Tells this report from the others of `compare --json`.
const KIND: &str = "peak";

/// The two lines of each column's title.
pub(in crate::lab) const COLUMNS: [[&str; 2]; 8] = [
    ["", "layout"],
    ["", "nodes"],
    ["", "threads"],
    ["measured", "ops/s"],
    ["projected", "ops/s"],
    ["to all", "p50 ms"],
    ["to all", "max ms"],
    ["", "replicas"],
];

/// Paths in a run's JSON.
const CSV_COLUMNS: &str = "consistency workload layout.name layout.shards layout.replicas nodes threads reads writes \
    seconds ops_per_second busiest_thread_seconds projected_ops_per_second convergence_ms.p50 convergence_ms.p90 \
    convergence_ms.max convergence_ms.n convergence_ms.censored replicas_equal";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    format_version: u32,
    kind: String,
    pub(in crate::lab) version: String,
    pub(in crate::lab) command: String,
    pub(in crate::lab) cores: usize,
    pub(crate) notes: Vec<String>,
    /// Why not all runs were made.
    pub(crate) error: Option<String>,
    pub(crate) runs: Vec<Run>,
}

/// The runs of one setup.
pub(in crate::lab) struct Row {
    pub(in crate::lab) setup: Setup,
    pub(in crate::lab) measured: Spread,
    pub(in crate::lab) projected: Spread,
    pub(super) p50_ms: Spread,
    max_ms: Spread,
    pub(super) has_converged: bool,
}

impl Report {
    pub(crate) fn new(command: String) -> Self {
        Self {
            format_version: 7,
            kind: KIND.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            command,
            cores: cores(),
            notes: Vec::new(),
            error: None,
            runs: Vec::new(),
        }
    }

    /// Reads a file, if `compare --peak --json` wrote it.
    pub(crate) fn read(path: &Path) -> Option<Result<Self, ReadError>> {
        let json: Value = serde_json::from_str(&text::read(path, FILE_BYTES_MAX).ok()?).ok()?;
        (json["kind"] == KIND).then(|| Ok(Self::deserialize(json)?))
    }

    pub(crate) fn has_converged(&self) -> bool {
        self.runs.iter().all(Run::has_converged)
    }

    /// The table, which fits 80 columns, with text that is wrapped at `columns`.
    pub(crate) fn text(&self, columns: usize) -> String {
        let line = |[layout, nodes, threads, measured, projected, p50, max, replicas]: [&str;
                        8]| {
            let rates =
                format!("{layout:11} {nodes:>5} {threads:>7} {measured:>15} {projected:>10}");
            format!("  {rates} {p50:>7} {max:>7} {replicas:>9}").trim_end().to_owned() + "\n"
        };
        let mut text = wrapped(&self.legend(), "", columns);
        text.extend(self.notes.iter().map(|it| wrapped(&printable(it), "", columns)));
        text.push('\n');
        text.extend([0, 1].map(|at| line(COLUMNS.map(|title| title[at]))));
        for rows in self.rows().chunk_by(Row::has_same_load) {
            text += &format!("{}\n", rows[0].load());
            text.extend(rows.iter().map(|it| line(it.cells().each_ref().map(String::as_str))));
        }
        text + "\n" + &wrapped(&format!("Result: {}", self.sentence()), "", columns)
    }

    pub(crate) fn write_csv(&self, to: &mut dyn Write) -> io::Result<()> {
        let mut csv = csv::Writer::from_writer(to);
        csv.write_record(CSV_COLUMNS.split(' '))?;
        for run in &self.runs {
            let run = serde_json::to_value(run)?;
            let field = |path: &str| match path.split('.').fold(&run, |it, name| &it[name]) {
                Value::Null => String::new(),
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            csv.write_record(CSV_COLUMNS.split(' ').map(field))?;
        }
        csv.flush()
    }

    pub(in crate::lab) fn legend(&self) -> String {
        let projected = match self.has_projection() {
            true => {
                "for a machine per node and a core per thread, from the CPU time of the busiest thread"
            }
            false => "not available, because the system does not report the CPU time of threads",
        };
        format!(
            "Measured: all nodes and clients share {}. Projected: {projected}. To all: until every replica has \
             confirmed a write, at the measured load.",
            counted(self.cores, "core")
        )
    }

    pub(in crate::lab) fn has_projection(&self) -> bool {
        self.runs.iter().all(|it| it.projected_ops_per_second.is_some())
    }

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
    pub(in crate::lab) fn load(&self) -> String {
        let Setup { workload, consistency, .. } = self.setup;
        format!("{workload} ({:.0} % reads), {consistency} mode", 100.0 * workload.read_share())
    }

    pub(in crate::lab) fn has_same_load(&self, other: &Self) -> bool {
        self.load() == other.load()
    }

    /// One for each of [`COLUMNS`].
    pub(in crate::lab) fn cells(&self) -> [String; 8] {
        let range = match self.measured {
            Spread { n: 2.., min: Some(min), max: Some(max), .. } => {
                format!(" ±{:.0}%", 100.0 * (max - min) / (max + min))
            }
            _ => String::new(),
        };
        let replicas = match (self.has_converged, self.setup.layout.replicas) {
            (false, _) => "FAILED",
            (true, 1) => "one copy",
            (true, _) => "equal",
        };
        [
            self.setup.layout.to_string(),
            self.setup.nodes.to_string(),
            self.setup.threads.to_string(),
            rate(self.measured.median) + &range,
            rate(self.projected.median),
            median(self.p50_ms),
            median(self.max_ms),
            replicas.to_owned(),
        ]
    }
}

/// A whole number with thousands separators.
pub(super) fn rate(per_second: Option<f64>) -> String {
    let mut text = per_second.map_or("-".to_owned(), |it| format!("{it:.0}"));
    for at in (1..text.len().saturating_sub(2)).rev().step_by(3) {
        text.insert(at, ',');
    }
    text
}
