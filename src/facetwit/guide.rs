//! Holds the state of the latest *guided step* (a scripted demonstration), which all viewers share.
//!
//! Each *run* of a step adds lines to its report, and may wait at a *prompt* for a viewer's answer. A run passes its id
//! to each method, so that a run that has been replaced changes nothing.

use async_std::channel::{self, Receiver, Sender};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};

use super::Error;
use super::listener::Permit;
use super::steps::Step;

#[derive(Debug, Default)]
pub(super) struct Guide(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    report: Option<Report>,
    /// The steps that have reached their end.
    finished_steps: Vec<Step>,
    /// The ids of the latest run and of the latest prompt.
    last_run_id: u32,
    last_prompt_id: u32,
}

/// What one run has shown so far.
#[derive(Debug, Serialize)]
struct Report {
    id: u32,
    step: Step,
    running: bool,
    lines: Vec<Line>,
    prompt: Option<Prompt>,
}

/// A question with choices. Without choices, it describes the action that the Next button starts. `turn` is its id.
#[derive(Debug, Serialize)]
struct Prompt {
    turn: u32,
    text: String,
    choices: Vec<String>,
    #[serde(skip)]
    reply: Sender<Reply>,
}

/// A viewer's reply to a prompt: the index of the chosen answer, and the permit to change the cluster. There is only
/// one such permit, and a step does not have it while it waits at a prompt.
pub(super) type Reply = (Option<usize>, Permit);

/// One line of a report.
#[derive(Debug, Serialize)]
#[serde(tag = "kind", content = "text", rename_all = "kebab-case")]
pub(super) enum Line {
    Prediction(String),
    Action(String),
    Observation(String),
    /// A result of a model, not of a cluster.
    Model(String),
    /// Rows of cells; the first row has the headings.
    Table(Vec<Vec<String>>),
    Conclusion(String),
    /// Something for the class to do by hand.
    Manual(String),
    Failure(String),
}

impl Guide {
    /// Starts a new report and returns its id. This cancels a step that is waiting at a prompt.
    pub(super) fn begin(&self, step: Step) -> u32 {
        let mut state = self.0.lock();
        let id = state.last_run_id.wrapping_add(1);
        state.last_run_id = id;
        state.report = Some(Report { id, step, running: true, lines: Vec::new(), prompt: None });
        id
    }

    /// Drops the report, which cancels a step that is waiting at a prompt.
    pub(super) fn clear(&self) {
        self.0.lock().report = None;
    }

    pub(super) fn add_line(&self, run_id: u32, line: Line) {
        if let Some(report) = self.0.lock().report.as_mut().filter(|it| it.id == run_id) {
            report.lines.push(line);
        }
    }

    /// Shows a prompt. The channel closes without a reply if another step begins.
    pub(super) fn show_prompt(
        &self,
        run_id: u32,
        text: String,
        choices: Vec<String>,
    ) -> Receiver<Reply> {
        let (reply, receiver) = channel::bounded(1);
        let state = &mut *self.0.lock();
        if let Some(report) = state.report.as_mut().filter(|it| it.id == run_id) {
            state.last_prompt_id = state.last_prompt_id.wrapping_add(1);
            report.prompt = Some(Prompt { turn: state.last_prompt_id, text, choices, reply });
        }
        receiver
    }

    /// Answers a prompt, so that the step continues. Does nothing if another viewer has answered it. Otherwise acquires
    /// the permit to change the cluster, and passes it to the step.
    pub(super) fn answer(
        &self,
        prompt_id: u32,
        choice: Option<usize>,
        acquire_permit: impl FnOnce() -> Result<Permit, Error>,
    ) -> Result<(), Error> {
        let mut state = self.0.lock();
        let Some(Report { prompt, .. }) = &mut state.report else { return Ok(()) };
        let Some(Prompt { choices, reply, .. }) = prompt.as_ref().filter(|it| it.turn == prompt_id)
        else {
            return Ok(());
        };
        let is_invalid = choice.map_or(!choices.is_empty(), |choice| choice >= choices.len());
        if is_invalid {
            return Err(Error::Invalid("Choose one of the answers.".into()));
        }
        // The send can be ignored: the channel has room for this one reply, and its step is waiting for it.
        let _ = reply.try_send((choice, acquire_permit()?));
        *prompt = None;
        Ok(())
    }

    /// Ends a run. Without a `failure`, its step counts as finished.
    pub(super) fn finish(&self, run_id: u32, failure: Option<String>) {
        let state = &mut *self.0.lock();
        let Some(report) = state.report.as_mut().filter(|it| it.id == run_id) else { return };
        report.running = false;
        match failure {
            Some(why) => report.lines.push(Line::Failure(why)),
            None if !state.finished_steps.contains(&report.step) => {
                state.finished_steps.push(report.step)
            }
            None => {}
        }
    }

    /// Whether the page marks the step as done. `Reset` is never marked.
    pub(super) fn has_finished(&self, step: Step) -> bool {
        step != Step::Reset && self.0.lock().finished_steps.contains(&step)
    }

    pub(super) fn report_json(&self) -> Value {
        json!(self.0.lock().report)
    }
}
