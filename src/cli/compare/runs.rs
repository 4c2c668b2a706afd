//! Executes the runs of a comparison in this process, until they are done or the user interrupts.
//!
//! A *point* is one combination of the compared parameters, and each point is run `--runs` times. It is measured on
//! real nodes, in the simulator, on a user's own nodes (`--program`), or on an external store (`--against`).

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_lite::{StreamExt, future};
use indicatif::{ProgressBar, ProgressStyle};

use super::plan::Plan;
use crate::lab::output::export::Export;
use crate::lab::plan::point::Point;
use crate::lab::results::note::NoteKind::{Background, Failure, Warning};
use crate::lab::results::run::{Measurements, Run};
use crate::lab::run::{cluster, program, simulated};
use crate::system::{Signal, Signals};
use crate::task;
use crate::text::counted;

/// A comparison that is expected to take at least this long prints its estimate first, unless it is a named question.
const ESTIMATE_THRESHOLD: Duration = Duration::from_secs(60);

/// The report's note on why the figures of a `--program` differ from those that Maelstrom prints.
const PROGRAM_UNITS_NOTE: &str = "Maelstrom divides messages by broadcasts plus reads, which halves them, and its latency \
    ends at the last stale read, before the last arrival. --challenge gives its figures.";

/// Creates a progress bar for `total` runs.
pub(in crate::cli) fn runs_bar(total: u64) -> ProgressBar {
    // Draws nothing where standard error is not a terminal.
    let progress = ProgressBar::new(total);
    let style = ProgressStyle::with_template("{bar:24} {pos}/{len} {elapsed} {msg}");
    progress.set_style(style.expect("a well-formed template"));
    // Redraw every second, because a single run can take minutes.
    progress.enable_steady_tick(Duration::from_secs(1));
    progress
}

pub(super) fn export_failed(error: io::Error) -> String {
    format!("cannot write the directory of --export: {error}")
}

/// Executes the first run of every point before any second run, so that a machine that slows down affects all points
/// equally. After an error, `results` has the finished runs.
///
/// If a `--program` fails, only the later runs of that point are skipped. The comparison ends once every point with a
/// program has failed.
pub(super) async fn measure(
    plan: &Plan,
    results: &mut Measurements,
    mut export: Option<&mut Export>,
) -> Result<(), String> {
    results.command = plan.command_line();
    results.notes.extend(plan.notes.iter().map(|it| Warning.note(it)));
    let (run_count, expected_duration) =
        (plan.points.len() * plan.config.runs, plan.expected_duration());
    if expected_duration >= ESTIMATE_THRESHOLD && results.question.is_none() {
        // Round to the nearest minute.
        let minutes = counted(expected_duration.as_secs().saturating_add(30) / 60, "minute");
        eprintln!("{run_count} runs will take roughly {minutes}. Ctrl-C keeps the finished ones.");
    }
    // Leave SIGHUP alone, so that `nohup` works.
    let mut signals = Signals::new([Signal::Int, Signal::Term]).map_err(|it| it.to_string())?;

    let program_point_count =
        plan.points.iter().filter(|it| it.conditions.program.is_some()).count();
    results.notes.extend((program_point_count > 0).then(|| Background.note(PROGRAM_UNITS_NOTE)));
    // The errors of failed programs, by index in `plan.points`.
    let mut failures = BTreeMap::new();

    let progress = runs_bar(run_count as u64);
    let all_runs = async {
        for run_index in 0..plan.config.runs {
            for (index, point) in plan.points.iter().enumerate() {
                if failures.contains_key(&index) {
                    progress.inc(1);
                    continue;
                }
                progress.set_message(point.to_string());
                let mut is_stopped = false;
                let stop = async {
                    signals.next().await;
                    is_stopped = true;
                };
                let run = run_once(plan, point.clone(), run_index, stop).await;
                let mut run = match run.map_err(|reason| format!("{point}: {reason}")) {
                    Err(reason) if point.conditions.program.is_some() && !is_stopped => {
                        let first_line = reason.lines().next().unwrap_or_default();
                        results.notes.push(Failure.note(format!("Failed: {first_line}")));
                        failures.insert(index, reason);
                        if failures.len() == program_point_count {
                            return Ok(());
                        }
                        progress.inc(1);
                        continue;
                    }
                    run => run?,
                };
                let exported = Export::take(export.as_deref_mut(), &mut run);
                results.runs.push(run);
                exported.map_err(export_failed)?;
                progress.inc(1);
            }
        }
        Ok(())
    };
    let result = Box::pin(all_runs).await;
    progress.finish_and_clear();
    let errors = failures.into_values().chain(result.err());
    errors.reduce(|text, next| format!("{text}\n{next}")).map_or(Ok(()), Err)
}

/// Executes one run of a point, and gives up when `stop` completes.
async fn run_once(
    plan: &Plan,
    point: Point,
    run_index: usize,
    stop: impl Future<Output = ()>,
) -> Result<Run, String> {
    let store = plan.stores.iter().find(|it| Some(&it.name) == point.conditions.store.as_ref());
    let measured: future::Boxed<_> = match (store.cloned(), point.conditions.program.clone()) {
        (Some(store), _) => {
            Box::pin(task::spawn_blocking(move || store.measure(&point, run_index)))
        }
        (_, Some(command)) => {
            Box::pin(async move { program::measure(&command, &point, run_index).await })
        }
        _ if plan.config.simulate => Box::pin(task::spawn_blocking(move || {
            simulated::measure_point(&point, run_index).map_err(|it| it.to_string())
        })),
        // The runner of real nodes handles `stop` itself.
        _ => {
            return cluster::measure_point(&point, run_index, stop)
                .await
                .map_err(|it| it.to_string());
        }
    };
    let stopped = async {
        stop.await;
        Err("interrupted".to_owned())
    };
    future::or(stopped, measured).await
}
