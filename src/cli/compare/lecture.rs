//! `compare lecture`: runs every *question* (a named, predefined comparison) in turn, and writes one combined report.
//!
//! Some questions are left out, and the report says so. A simulation cannot measure peak throughput. With `--attach`, a
//! question must work on a running cluster and be *unattended*: nobody has to stop a machine by hand.

use std::ffi::OsStr;
use std::io;

use futures_lite::{StreamExt, future};

use super::{COLUMNS_DEFAULT, Options, attach, check_outputs, load, named, peak, write_outputs};
use crate::cli::exit::json_text;
use crate::cli::{Exit, link_test};
use crate::lab::output::brief;
use crate::lab::output::html::handout;
use crate::lab::output::report::Outcome;
use crate::lab::questions::{Attach, LECTURE, Question};
use crate::lab::run::attached::AttachError;
use crate::lab::summary::lecture::Lecture;
use crate::system::{Signal, Signals};

/// The flags that apply to every question.
const FLAGS: [&str; 8] = ["html", "json", "simulate", "runs", "seed", "deadline", "quick", "short"];
/// The further flags that are allowed with `--attach`, beginning with that flag itself.
const ATTACHED_FLAGS: [&str; 4] = ["attach", "consistency", "instance", "password-file"];

pub(super) async fn run(options: &Options) -> Exit {
    if let Err(error) = check(options) {
        return Exit::Usage.because(error);
    }
    let mut signals = match Signals::new([Signal::Int, Signal::Term, Signal::Hup]) {
        Ok(signals) => signals,
        Err(error) => return Exit::Failed.because(error),
    };
    let (mut lecture, mut errors, mut has_converged) = (Lecture::new(), Vec::new(), true);
    let (endpoint, mut error_exit) = (options.endpoint(), Exit::Failed);
    let (mut questions, mut left_out): (Vec<_>, Vec<_>) =
        LECTURE.into_iter().partition(|question| match endpoint {
            Some(_) => matches!(question.attach, Attach::WithFlags(_)) && !question.has_outage(),
            None => !(question.is_peak() && options.simulate),
        });
    if let Some(endpoint) = &endpoint {
        eprintln!(
            "This takes a few minutes. Ctrl-C restores the cluster, and keeps the finished questions."
        );
        let interrupted = async {
            signals.next().await;
            Err((Exit::Failed, "interrupted".to_owned()))
        };
        match future::or(interrupted, link_test::measure(endpoint, "--attach")).await {
            Ok(network) => lecture.network = Some(network),
            Err((exit, error)) => return exit.because(error),
        }
        let is_strong = attach::fetch_status(endpoint, "--attach")
            .await
            .is_ok_and(|status| status["consistency"] == "strong");
        // Strong mode does not gossip its writes, so a question on gossip needs a switch to eventual mode.
        if is_strong
            && !options.given.arguments.iter().any(|(_, argument)| asks_for_eventual(argument))
        {
            let on_gossip = Vec::from_iter(questions.extract_if(.., |it| it.needs_gossip));
            lecture.notes.push(format!(
                "Left out: {}, as {}.",
                names(&on_gossip),
                AttachError::NoGossip
            ));
            left_out.extend(on_gossip);
        }
        // For each question that is left out, the report shows a standalone command that answers it without `--attach`.
        lecture.replays =
            left_out.iter().map(|it| (it.title().to_owned(), it.replay_command())).collect();
    } else {
        eprintln!("Each question takes up to 2 minutes. Ctrl-C keeps the finished ones.");
        lecture.notes.extend(
            (!left_out.is_empty()).then(|| {
                format!("Left out, as a simulation has no CPU time: {}.", names(&left_out))
            }),
        );
    }
    for (index, question) in questions.iter().enumerate() {
        eprintln!("{}/{} {}: {}", index + 1, questions.len(), question.name, question.title());
        let result =
            Box::pin(run_question(question, options)).await.map(|(json, question_converged)| {
                lecture.add(json);
                has_converged &= question_converged;
            });
        // A signal that arrived during the question ends the lecture. If that question has no answer, it is reported as
        // missing together with the later ones.
        let remaining = &questions[index + usize::from(result.is_ok())..];
        if future::poll_once(signals.next()).await.is_some() && !remaining.is_empty() {
            errors.push(format!("The lecture was interrupted. Missing: {}.", names(remaining)));
            break;
        }
        if let Err((exit, reason)) = result {
            errors.push(format!("Missing: {}. {reason}.", question.name));
            if exit == Exit::Refused {
                error_exit = exit;
            }
        }
    }
    lecture.notes.extend(errors.iter().cloned());
    match write_reports(options, &lecture) {
        Err(error) => Exit::Failed.because(error),
        Ok(_) if !errors.is_empty() => error_exit.because(errors.join("\n")),
        Ok(print_exit) if has_converged => print_exit,
        Ok(_) => Exit::NotConverged
            .because("a question did not converge, or failed a check; see its answer"),
    }
}

/// Rejects the flags that do not apply to all questions, and invalid values and outputs, before any question runs.
fn check(options: &Options) -> Result<(), String> {
    let attached_flags =
        if options.endpoint().is_some() { &ATTACHED_FLAGS[..] } else { &ATTACHED_FLAGS[..1] };
    let accepted_flags = [&FLAGS[..], attached_flags].concat();
    if let Some(flag) = options.flags().find(|it| !accepted_flags.contains(it)) {
        let flags = accepted_flags.join(", --");
        return Err(format!("lecture takes only --{flags}. Use --{flag} with a single question"));
    }
    super::Plan::of(options, None)?;
    check_outputs(options)
}

/// Runs one question. Returns its JSON report, and whether the cluster converged.
async fn run_question(
    question: &Question,
    given: &Options,
) -> Result<(String, bool), load::Failure> {
    let failed = |error| (Exit::Failed, error);
    let mut given = given.clone();
    // Only eventual mode gossips, so such a question ignores the other values of `--consistency`.
    if question.needs_gossip {
        given
            .given
            .arguments
            .retain(|(flag, argument)| flag != "consistency" || asks_for_eventual(argument));
    }
    let options = named::with_defaults(question, &given).map_err(failed)?;
    if question.is_peak() {
        let report = peak::measure(&options).await.map_err(failed)?;
        return match report.error.clone() {
            Some(error) => Err(failed(error)),
            None => Ok((json_text(&report), report.has_converged())),
        };
    }
    match load::measure(&options).await {
        Ok((report, None)) => Ok((report.json(), report.outcome() == Outcome::Ok)),
        Ok((_, Some(failure))) | Err(failure) => Err(failure),
    }
}

fn asks_for_eventual(argument: &OsStr) -> bool {
    argument.eq_ignore_ascii_case("--consistency=eventual")
}

/// Writes the reports. If no question has finished, existing files are left untouched.
fn write_reports(options: &Options, lecture: &Lecture) -> Result<Exit, String> {
    let reports = lecture.reports().map_err(|it| it.to_string())?;
    if reports.is_empty() {
        return Ok(Exit::Failed);
    }
    write_outputs(
        options,
        &|columns| brief::lecture(lecture, &reports, columns.unwrap_or(COLUMNS_DEFAULT)),
        &|| json_text(lecture),
        // A lecture has no CSV form, and `check` has rejected `--csv`.
        &|_| Err(io::ErrorKind::Unsupported.into()),
        &|| handout::lecture(lecture, &reports),
    )
}

fn names(questions: &[&Question]) -> String {
    Vec::from_iter(questions.iter().map(|it| it.name)).join(", ")
}
