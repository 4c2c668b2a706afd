//! Runs `compare --attach` for the dashboard, one run at a time, and keeps the last report.
//!
//! The code that compares the modes belongs to `lab`, which is above this layer, so the command line supplies it as a
//! `Comparer`.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_lite::future::Boxed;
use hyper::StatusCode;
use serde::Serialize;

use crate::api::http::action::{ActionResult, Failure};
use crate::api::http::response::{json, respond};
use crate::lock::Mutex;
use crate::server::Node;
use crate::task;

/// The Content Security Policy of the report, which has one inline style sheet and no script.
const REPORT_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; img-src data:; frame-ancestors 'none'";

/// A callback that receives a comparison's progress messages.
pub(crate) type Progress = Box<dyn Fn(String) + Send + Sync>;

/// Compares the consistency modes through a node. Returns the HTML report or an error message.
pub(crate) type Comparer = fn(Node, Progress) -> Boxed<Result<String, String>>;

/// The state of the current or last comparison at one listener.
#[derive(Debug, Default)]
pub(in crate::api::http) struct Comparison {
    comparer: OnceLock<Comparer>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    /// The latest progress message, or the final result or error.
    text: String,
    /// The HTML of the last successful run.
    report: Option<Bytes>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Phase {
    #[default]
    Idle,
    Running,
    Done,
    Failed,
}

/// The comparison's state, as the page receives it.
#[derive(Serialize)]
pub(super) struct ComparisonView {
    state: Phase,
    text: String,
    has_report: bool,
}

impl Comparison {
    /// Enables comparisons. Only the first call has an effect.
    pub(in crate::api::http) fn enable(&self, comparer: Comparer) {
        self.comparer.get_or_init(|| comparer);
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.comparer.get().is_some()
    }

    pub(super) fn view(&self) -> ComparisonView {
        let state = self.state.lock();
        ComparisonView {
            state: state.phase,
            text: state.text.clone(),
            has_report: state.report.is_some(),
        }
    }

    /// Starts a comparison in the background, unless one is running.
    pub(super) fn start(self: &Arc<Self>, node: &Node) -> ActionResult {
        let Some(comparer) = self.comparer.get() else {
            let reason = "this program does not run comparisons: use `quorumor compare --attach`";
            return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, reason));
        };
        {
            let mut state = self.state.lock();
            if state.phase == Phase::Running {
                let reason = "a comparison is running already: wait for its report";
                return Err(Failure::new(StatusCode::CONFLICT, reason));
            }
            (state.phase, state.text) = (Phase::Running, "Contacting the peers.".to_owned());
        }
        let (this, reporter) = (Arc::clone(self), Arc::clone(self));
        let run = comparer(node.clone(), Box::new(move |text| reporter.state.lock().text = text));
        task::spawn(async move {
            let result = run.await;
            let mut state = this.state.lock();
            (state.phase, state.text) = match result {
                Ok(report) => {
                    state.report = Some(report.into());
                    (Phase::Done, "The report is ready, and the mode is restored.".to_owned())
                }
                Err(reason) => (Phase::Failed, reason),
            };
        });
        Ok(json(StatusCode::OK, &self.view()))
    }

    pub(super) fn report(&self) -> ActionResult {
        let missing = "there is no report yet: run the comparison from the dashboard";
        let report = self.state.lock().report.clone();
        let report = report.ok_or_else(|| Failure::new(StatusCode::NOT_FOUND, missing))?;
        let response = respond(StatusCode::OK, "text/html; charset=utf-8", report);
        Ok(super::with_policy(response, REPORT_POLICY))
    }
}
