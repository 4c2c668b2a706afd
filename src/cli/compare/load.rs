//! The usual kind of `compare`: measures clusters under a fixed rate of writes, and writes the report.
//!
//! With `--attach` the cluster is a running one. Otherwise the module `runs` executes the plan in this process.

use std::path::Path;

use super::runs::export_failed;
use super::{
    COLUMNS_DEFAULT, Options, Plan, UNOPTIMISED, attach, check_outputs, runs, write_outputs,
};
use crate::cli::Exit;
use crate::lab::output::export::Export;
use crate::lab::output::html;
use crate::lab::output::report::{Outcome, Report};
use crate::lab::results::note::NoteKind;
use crate::lab::results::run::Measurements;
use crate::lab::summary::baseline::Baseline;
use crate::lab::summary::saved::Comparison;

/// An exit code with its message.
pub(super) type Failure = (Exit, String);

pub(super) async fn run(options: &Options) -> Exit {
    let (report, failed) = match measure(options).await {
        Ok(measured) => measured,
        Err((exit, error)) => return exit.because(error),
    };
    match (write_report(options, &report), failed, report.outcome()) {
        (Err(error), ..) => Exit::Failed.because(error),
        (_, Some((exit, error)), _) => {
            exit.because(format!("{error}\nThe table shows the completed runs."))
        }
        (Ok(written), _, Outcome::Ok) => written,
        (.., Outcome::Failed) => Exit::NotConverged,
        (.., Outcome::TooFewSamples) => Exit::TooFewSamples,
    }
}

/// Runs the comparison. If at least one run finishes, returns the report and the failure, if any, that left it
/// incomplete.
pub(super) async fn measure(options: &Options) -> Result<(Report, Option<Failure>), Failure> {
    let usage_error = |error| (Exit::Usage, error);
    let read_baseline = |path: &Path| {
        Baseline::read(path)
            .map_err(|error| format!("cannot read the baseline {}: {error}", path.display()))
    };
    let baseline =
        options.baseline.as_deref().map(read_baseline).transpose().map_err(usage_error)?;
    let plan = Plan::of(options, baseline.as_ref())
        .map_err(|it| usage_error(options.with_defaults_note(&it)))?;
    check_outputs(options).map_err(usage_error)?;
    let export = options.export.as_deref().map(Export::create).transpose();
    let mut export = export.map_err(|it| usage_error(export_failed(it)))?;

    // `has_contrast` says that a question has added rows without eager push, only for reference.
    let (question, has_contrast) = (options.question.clone(), options.has_contrast);
    let mut measured = Measurements { question, has_contrast, ..Measurements::default() };
    let mut failed = match options.endpoint() {
        Some(endpoint) => attach::measure(&endpoint, &plan.config, &mut measured).await.err(),
        None => runs::measure(&plan, &mut measured, export.as_mut())
            .await
            .err()
            .map(|error| (Exit::Failed, error)),
    };
    // A failure before the first finished run leaves nothing to report.
    if let Some(failure) = failed.take_if(|_| measured.runs.is_empty()) {
        return Err(failure);
    }
    options.insert_question_name(&mut measured.command);
    let attached_question = options.question().filter(|_| options.endpoint().is_some());
    let hint = attached_question.and_then(|it| it.mode_hint(&options.consistency, &measured.runs));
    measured.notes.extend(hint.map(|it| NoteKind::Warning.note(it)));
    if cfg!(debug_assertions) && !options.simulate {
        measured.notes.push(NoteKind::Warning.note(UNOPTIMISED));
    }
    if failed.is_some() {
        let text = "The comparison is incomplete; only completed runs are shown.";
        measured.notes.push(NoteKind::Failure.note(text));
    }
    // Move the runs' remaining per-write traces into `--export`, or drop them without it.
    let exported = measured.runs.iter_mut().try_for_each(|run| Export::take(export.as_mut(), run));
    let report = Report::of(&plan.config, measured, &options.fail_if, baseline.as_ref());
    let exported =
        exported.and(export.map_or(Ok(()), |export| export.finish(&Comparison::of(&report))));
    let export_failure = exported.err().map(|error| (Exit::Failed, export_failed(error)));
    Ok((report, failed.or(export_failure)))
}

fn write_report(options: &Options, report: &Report) -> Result<Exit, String> {
    // `columns` is the terminal's width, or `None` for a pipe or file. A terminal gets the short table, and so does a
    // question (a predefined comparison) or `--short`. `--wide` always selects the full table.
    let text = |columns| match columns {
        Some(columns) if !options.wide => report.brief_text(columns),
        None if options.short || options.question.is_some() && !options.wide => {
            report.brief_text(COLUMNS_DEFAULT)
        }
        _ => report.wide_text(columns, options.wide),
    };
    let html = || html::render(&[Comparison::of(report)]);
    write_outputs(options, &text, &|| report.json(), &|to| report.write_csv(to), &html)
}
