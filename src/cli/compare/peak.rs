//! `compare --peak`, which measures the highest throughput: checks its flags, executes the runs and writes the report.
//!
//! Each node is a process, and closed-loop clients keep it busy for a fixed time. A *setup* is one combination of mode,
//! workload, layout, nodes and threads.

use std::time::Duration;

use futures_lite::{StreamExt, future};

use super::{
    COLUMNS_DEFAULT, Options, OptionsError, UNOPTIMISED, check_bounds, check_distinct,
    check_outputs, runs_bar, write_outputs,
};
use crate::cli::Exit;
use crate::cli::exit::json_text;
use crate::cli::settings::parse;
use crate::lab::output::html;
use crate::lab::plan::config::{Consistency, comma_separated, duration_argument};
use crate::lab::plan::mix::Mix;
use crate::lab::plan::peak::{Load, Setup, clusters};
use crate::lab::run::peak;
use crate::lab::summary::peak::Report;
use crate::server::Layout;
use crate::system::{Signal, Signals};
use crate::task;

/// The flags that `--peak` accepts. All others are refused, so that a new flag cannot be ignored by mistake.
const FLAGS: [&str; 16] = [
    "nodes",
    "threads",
    "shards",
    "replicas",
    "workload",
    "consistency",
    "keys",
    "values",
    "runs",
    "seed",
    "deadline",
    "quick",
    "short",
    "html",
    "json",
    "csv",
];

/// The most nodes. Each is a process, to which the load generator opens at least 48 connections.
const NODES_MAX: usize = 32;

/// The maximum total size of all replicas' values, which must fit a laptop's memory along with the nodes' buffers.
const DATA_BYTES_MAX: u64 = 1_000_000_000;

/// Clients repeat a prepared sequence of requests. Its length is this many per key, within the two bounds.
const SEQUENCE_REQUESTS_PER_KEY: usize = 100;
const SEQUENCE_REQUESTS_MIN: usize = 5_000;
const SEQUENCE_REQUESTS_MAX: usize = 100_000;

/// How long one run applies its load, normally and with `--quick`.
const RUN_DURATION: Duration = Duration::from_secs(2);
const RUN_DURATION_QUICK: Duration = Duration::from_millis(500);

/// The validated measurement: what to run, and how often.
struct Plan {
    setups: Vec<Setup>,
    load: Load,
    runs: usize,
    /// The command that repeats the measurement.
    command: String,
    notes: Vec<String>,
}

pub(super) async fn run(options: &Options) -> Exit {
    let report = match measure(options).await {
        Ok(report) => report,
        Err(error) => return Exit::Usage.because(error),
    };
    if let (Some(error), true) = (&report.error, report.runs.is_empty()) {
        return Exit::Failed.because(error);
    }
    let written = write_outputs(
        options,
        &|columns| report.text(columns.unwrap_or(COLUMNS_DEFAULT)),
        &|| json_text(&report),
        &|to| report.write_csv(to),
        &|| html::handout::peak(&report),
    );
    match (&written, &report.error) {
        (Err(error), _) | (_, Some(error)) => Exit::Failed.because(error),
        (Ok(exit), None) if report.has_converged() => *exit,
        (Ok(_), None) => Exit::NotConverged
            .because("the replicas did not converge in time; --deadline gives them more time"),
    }
}

/// Runs the measurement. It fails only for invalid flags or unusable output files. Other errors are recorded in the
/// report.
pub(super) async fn measure(options: &Options) -> Result<Report, String> {
    let mut plan = Plan::of(options).map_err(|it| options.with_defaults_note(&it))?;
    check_outputs(options)?;
    options.insert_question_name(&mut plan.command);
    let mut report = Report::new(plan.command.clone(), options.question.clone());
    report.notes.clone_from(&plan.notes);
    report.error = plan.measure(&mut report).await.err();
    Ok(report)
}

impl Plan {
    /// Validates the flags, applies the defaults, and lists every combination of their values.
    fn of(options: &Options) -> Result<Self, String> {
        check_flags(options)?;
        let modes = given_or_default(
            &Vec::from_iter(options.consistency.iter().map(|it| it.mode)),
            &[Consistency::Eventual],
        );
        let workloads = given_or_default(&options.workload, &[Mix::YcsbA, Mix::YcsbC]);
        let cluster_sizes = given_or_default(
            options.nodes.as_deref().unwrap_or_default(),
            // A comparison of thread counts runs on one node by default.
            if options.threads.len() > 1 { &[1] } else { &[1, 3, 6] },
        );
        let mut threads = given_or_default(&options.threads, &[1]);
        threads.sort_unstable();
        check_values(options, &modes, &workloads, &cluster_sizes, &threads)
            .map_err(|it| it.to_string())?;
        let layout = parse::layout(
            options.shards,
            options.replicas.or(options.shards.map(|_| Layout::REPLICAS_DEFAULT)),
        )?;
        let exceeds_all_sizes =
            |replicas: &usize| cluster_sizes.iter().all(|nodes| nodes < replicas);
        if let Some(replicas) = options.replicas.filter(exceeds_all_sizes) {
            return Err(format!("--replicas {replicas} needs as many nodes: raise --nodes"));
        }

        let mut setups = Vec::new();
        for &consistency in &modes {
            for &workload in &workloads {
                let first = setups.len();
                for (layout, nodes) in clusters(layout, &cluster_sizes) {
                    setups.extend(threads.iter().map(|&threads| Setup {
                        consistency,
                        workload,
                        layout,
                        nodes,
                        threads,
                        plain_clients: false,
                    }));
                }
                if options.question().is_some_and(|it| it.adds_plain_clients) {
                    let with_plain_clients =
                        setups[first..].iter().filter_map(|it| it.with_plain_clients());
                    setups.extend(Vec::from_iter(with_plain_clients));
                }
            }
        }
        let (keys, value_bytes, seed, deadline) =
            (options.keys, options.values, options.seed, options.deadline);
        let duration = if options.quick { RUN_DURATION_QUICK } else { RUN_DURATION };
        // Here the default is one run, not that of the flag.
        let runs = if options.is_given("runs") { options.runs } else { 1 };
        let mut command = format!(
            "quorumor compare --peak --consistency {} --workload {} --nodes {} --threads {} --keys {keys} \
             --values {value_bytes} --runs {runs} --seed {seed} --deadline {}",
            comma_separated(&modes),
            comma_separated(&workloads),
            comma_separated(&cluster_sizes),
            comma_separated(&threads),
            duration_argument(deadline),
        );
        command.extend(
            layout.map(|it| format!(" --shards {} --replicas {}", it.shards(), it.replicas())),
        );
        command.extend(options.quick.then_some(" --quick"));
        let requests =
            (SEQUENCE_REQUESTS_PER_KEY * keys).clamp(SEQUENCE_REQUESTS_MIN, SEQUENCE_REQUESTS_MAX);
        let load = Load { keys, value_bytes, requests, seed, duration, deadline };
        Ok(Self { notes: report_notes(&setups), setups, load, runs, command })
    }

    /// Executes the first run of every setup before any second run. After an error, `report` has the finished runs.
    async fn measure(&self, report: &mut Report) -> Result<(), String> {
        let mut signals = Signals::new([Signal::Int, Signal::Term]).map_err(|it| it.to_string())?;
        let progress = runs_bar((self.runs * self.setups.len()) as u64);
        let all_runs = async {
            for run_index in 0..self.runs as u64 {
                let load = Load { seed: self.load.seed.wrapping_add(run_index), ..self.load };
                for &setup in &self.setups {
                    progress.set_message(setup.to_string());
                    // This future owns the directory, so that an interruption deletes it.
                    let folder = tempfile::tempdir()
                        .map_err(|it| format!("cannot create a temporary directory: {it}"))?;
                    let path = folder.path().to_owned();
                    let run =
                        task::spawn_blocking(move || peak::measure(setup, &load, &path)).await;
                    report.runs.push(run.map_err(|reason| format!("{setup}: {reason}"))?);
                    progress.inc(1);
                }
            }
            Ok(())
        };
        let stop = async {
            signals.next().await;
            Err("interrupted".to_owned())
        };
        let result = future::or(stop, all_runs).await;
        progress.finish_and_clear();
        result
    }
}

/// Returns the caveats for the report. All nodes and clients share this machine's cores, so the report also has a
/// *projection*: the rate that is estimated for a machine per node and a core per thread.
fn report_notes(setups: &[Setup]) -> Vec<String> {
    let takes_shard_lock = |setup: &Setup| {
        setup.workload.read_share() < 1.0 || setup.consistency == Consistency::Strong
    };
    let lock_note = setups.iter().any(|setup| setup.threads > 1 && takes_shard_lock(setup)).then_some(
        "Threads take turns at a shard for writes and in strong mode. The projection leaves out that wait, so it is an \
         upper bound.",
    );
    lock_note
        .into_iter()
        .chain(cfg!(debug_assertions).then_some(UNOPTIMISED))
        .map(str::to_owned)
        .collect()
}

fn check_flags(options: &Options) -> Result<(), String> {
    if let Some(flag) = options.flags().find(|it| *it != "peak" && !FLAGS.contains(it)) {
        return Err(format!(
            "--peak cannot be used with --{flag}: leave one out. It takes --{}",
            FLAGS.join(", --")
        ));
    }
    // The values of `--consistency` with a guarantee are `session` and `majority`.
    if options.consistency.iter().any(|it| it.guarantee.is_some()) {
        return Err("--peak takes only eventual and strong for --consistency".to_owned());
    }
    if options.workload.contains(&Mix::Append) {
        return Err(
            "--workload append has one writer at a fixed rate: leave it or --peak out".to_owned()
        );
    }
    Ok(())
}

fn check_values(
    options: &Options,
    modes: &[Consistency],
    workloads: &[Mix],
    cluster_sizes: &[usize],
    threads: &[usize],
) -> Result<(), OptionsError> {
    cluster_sizes
        .iter()
        .try_for_each(|it| check_bounds("--nodes", *it, 1, NODES_MAX, "nodes with --peak"))?;
    check_bounds("--keys", options.keys, 1, SEQUENCE_REQUESTS_MAX, "keys with --peak")?;
    // Build the usual configuration only for its checks of the remaining numbers.
    options.config()?;
    check_distinct("--consistency", modes)?;
    check_distinct("--workload", workloads)?;
    check_distinct("--threads", threads)?;
    if cluster_sizes
        .iter()
        .any(|nodes| (nodes * options.keys) as u64 * options.values as u64 > DATA_BYTES_MAX)
    {
        return Err(OptionsError::Together(
            "the nodes would hold over 1 GB together: lower --keys, --values or --nodes",
        ));
    }
    Ok(())
}

fn given_or_default<T: Clone>(given: &[T], default: &[T]) -> Vec<T> {
    if given.is_empty() { default } else { given }.to_vec()
}
