//! `quorumor simulate`: runs whole clusters in virtual time, under all checkers.
//!
//! The scenario, the seed and the number of nodes determine a run. The same three give the same trace, byte for byte,
//! on every machine. A failed run prints the command that replays it.
//!
//! A run's result is a `Verdict`, whose `violation` is the first violated invariant. A `Story` is
//! the run's trace. Some scenarios also report their `Coverage`: how much of the run was compared with a reference
//! model.

use std::fmt;
use std::io::{self, Write};
use std::ops::ControlFlow;

use clap::Args;
use serde::Serialize;

use super::Exit;
use super::compare::runs_bar;
use crate::lab::run::parallel;
use crate::sim::absence::Coverage;
use crate::sim::catalog::AnyScenario;
use crate::sim::scenario::NODES_MAX;
use crate::sim::story::Story;
use crate::sim::trial::{Verdict, VerdictJson};

/// Simulates a cluster in virtual time, injects faults and checks invariants.
///
/// The seed determines the network, workload and faults. After the faults, all nodes must converge
/// and go idle. Exits with code 1 if an invariant is violated.
#[derive(Debug, Args)]
pub struct SimulateArgs {
    /// Random seed.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,

    /// Number of consecutive seeds to run, starting at --seed.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,

    /// Fault scenario; see --list.
    #[arg(long, value_name = "NAME", default_value = "mixed")]
    scenario: String,

    /// Number of nodes [default: derived from the seed].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=NODES_MAX as u64))]
    nodes: Option<u64>,

    /// Prints every event with its virtual time.
    #[arg(long)]
    trace: bool,

    /// Prints JSON.
    #[arg(long)]
    json: bool,

    /// Lists the scenarios.
    #[arg(long)]
    list: bool,
}

/// The output of `--json`.
#[derive(Serialize)]
struct Report {
    ok: bool,
    runs: Vec<Run>,
}

#[derive(Serialize)]
struct Run {
    #[serde(flatten)]
    verdict: VerdictJson,
    #[serde(flatten)]
    coverage: Option<Coverage>,
}

/// Runs the requested simulations and prints their results.
pub fn run(args: &SimulateArgs) -> Exit {
    match simulate_and_print(args, &mut io::stdout().lock()) {
        Ok(exit) => exit,
        // The reader, such as `head`, has closed the pipe.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Ok,
        Err(error) => Exit::Failed.because(error),
    }
}

/// Runs the seeds in parallel, and prints their results in order. Of several seeds, only the failed ones are described,
/// unless `--trace` is set.
fn simulate_and_print(args: &SimulateArgs, out: &mut impl Write) -> io::Result<Exit> {
    if args.list {
        for (name, description) in AnyScenario::list() {
            writeln!(out, "{name:<19} {description}")?;
        }
        return Ok(Exit::Ok);
    }
    let name = args.scenario.trim().to_ascii_lowercase();
    let scenario = match AnyScenario::named(&name) {
        Ok(scenario) => scenario,
        Err(error) => return Ok(Exit::Usage.because(error)),
    };
    let nodes = args.nodes.and_then(|nodes| usize::try_from(nodes).ok());
    let run_seed = |offset| {
        let mut story = Story::default();
        let (seed, trace) = (args.seed.wrapping_add(offset), args.trace.then_some(&mut story));
        let (verdict, coverage) = scenario.run(seed, nodes, trace);
        (story, verdict, coverage)
    };
    let progress = runs_bar(args.seeds);
    let (mut totals, mut json_runs, mut print_result) =
        (SimulationTotals::default(), Vec::new(), Ok(()));
    parallel::in_order(args.seeds, run_seed, |(story, verdict, coverage)| {
        totals.add(&verdict, coverage);
        if args.json {
            json_runs.push(Run { verdict: verdict.to_json(), coverage });
        } else if args.trace || args.seeds == 1 || verdict.violation.is_some() {
            let text = format!("{}{}", story.text(), describe(&verdict, coverage));
            print_result = progress.suspend(|| out.write_all(text.as_bytes()));
        }
        progress.inc(1);
        if print_result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    progress.finish_and_clear();
    print_result?;
    if args.json {
        serde_json::to_writer_pretty(
            &mut *out,
            &Report { ok: totals.failed == 0, runs: json_runs },
        )?;
        writeln!(out)?;
    } else if args.seeds > 1 {
        writeln!(out, "scenario {name}: {totals}")?;
    }
    Ok(if totals.failed == 0 { Exit::Ok } else { Exit::Failed })
}

/// Summarizes one run in a few lines.
fn describe(verdict: &Verdict, coverage: Option<Coverage>) -> String {
    let total = verdict.tally.total();
    let mut text = format!(
        "scenario {}, seed {}, {} nodes: {} writes, {} lost updates reported, {} messages of {} bytes\n",
        verdict.scenario,
        verdict.seed,
        verdict.nodes,
        verdict.writes,
        verdict.conflicts,
        total.messages,
        total.bytes,
    );
    if verdict.died > 0 {
        text += &format!("{} versions were lost with their last replica\n", verdict.died);
    }
    if verdict.switches > 0 {
        text += &format!("the mode was switched {} times\n", verdict.switches);
    }
    if let Some(after) = verdict.converged_after {
        text += &format!("converged {after:.0?} after the last fault\n");
    }
    if let Some(coverage) = coverage {
        text += &format!("{coverage}\n");
    }
    text += &match &verdict.violation {
        None => "ok: all invariants held\n".to_owned(),
        Some(violation) => format!("BROKEN: {violation}\nreplay: {}\n", verdict.replay()),
    };
    text
}

/// The totals of several runs.
#[derive(Default)]
struct SimulationTotals {
    runs: u64,
    failed: u64,
    writes: usize,
    conflicts: u64,
    switches: usize,
    steps: u64,
    coverage: Option<Coverage>,
}

impl SimulationTotals {
    fn add(&mut self, verdict: &Verdict, coverage: Option<Coverage>) {
        self.runs += 1;
        self.failed += u64::from(verdict.violation.is_some());
        self.writes += verdict.writes;
        self.conflicts += verdict.conflicts;
        self.switches += verdict.switches;
        self.steps += verdict.steps;
        if let Some(coverage) = coverage {
            *self.coverage.get_or_insert_default() += coverage;
        }
    }
}

impl fmt::Display for SimulationTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { runs, failed, writes, conflicts, switches, steps, coverage } = self;
        write!(
            f,
            "{runs} runs, {failed} broken; {writes} writes, {conflicts} lost updates reported, \
             {switches} switches of the mode, {steps} steps"
        )?;
        coverage.iter().try_for_each(|coverage| write!(f, "\n{coverage}"))
    }
}
