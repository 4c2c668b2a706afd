//! Runs a *guided step*, a scripted demonstration for a class. `steps` and `lessons` write the steps with the methods
//! of `Script`.
//!
//! Each action goes to the real cluster, and adds what it observed to the step's report. A *paced* step also stops at
//! *prompts*: it asks the class for a prediction, or waits for the Next button before an action.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_std::task;
use parking_lot::Mutex;
use quorumor::Mode;
use quorumor::server::{Cluster, Peer, PeerError, Presence, StrongStatus};
use quorumor::types::Stamp;

use super::guide::Line;
use super::listener::Permit;
use super::steps::{self, Step};
use super::{App, Error, control, store, text};

/// How long a step waits for a condition. The slowest one, the choice of a new primary, can take 20 s.
const WAIT_MAX: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running step.
pub(super) struct Script {
    app: Arc<App>,
    step: Step,
    pub(super) profile: String,
    /// Identifies this run. It increases with every run of any step.
    pub(super) run_id: u32,
    /// Whether it stops at its prompts.
    is_paced: bool,
    /// The permit to change the cluster. It is released at a prompt, so that the page's controls work meanwhile.
    permit: Mutex<Option<Permit>>,
}

/// The index of the choice that the class has predicted, if it was asked.
#[must_use]
pub(super) struct Prediction(Option<usize>);

/// A comment that a replica has acknowledged.
pub(super) struct AckedComment {
    pub(super) text: String,
    pub(super) stamp: Stamp,
    pub(super) latency: Duration,
}

/// Starts a step in the background. It replaces any step that is waiting at a prompt.
pub(super) fn start(
    app: &Arc<App>,
    step: Step,
    profile: String,
    is_paced: bool,
    permit: Permit,
) -> Result<(), Error> {
    text::check_name("profile name", &profile).map_err(Error::Invalid)?;
    let (run_id, permit) = (app.guide.begin(step), Mutex::new(Some(permit)));
    let script = Script { app: Arc::clone(app), step, profile, run_id, is_paced, permit };
    task::spawn(async move {
        let result = Box::pin(steps::run(&script, step)).await;
        // Release the permit first, so that a viewer who sees the end can start the next step.
        script.permit.lock().take();
        script.app.guide.finish(run_id, result.err().as_ref().map(error_sentence));
    });
    Ok(())
}

impl Script {
    pub(super) fn cluster(&self) -> &Cluster {
        &self.app.cluster
    }

    pub(super) fn add_line(&self, line: Line) {
        self.app.guide.add_line(self.run_id, line);
    }

    /// Asks what will happen, and waits for the answer.
    pub(super) async fn predict(
        &self,
        question: &str,
        choices: &[&str],
    ) -> Result<Prediction, Error> {
        let choice = self.prompt(question, choices).await?;
        if let Some(answer) = choice.and_then(|choice| choices.get(choice)) {
            self.add_line(Line::Prediction(format!("{question} You predict: {answer}.")));
        }
        Ok(Prediction(choice))
    }

    /// Announces an action, and waits for the Next button. The caller then performs the action.
    pub(super) async fn announce(&self, action: String) -> Result<(), Error> {
        self.prompt(&action, &[]).await?;
        self.add_line(Line::Action(action));
        Ok(())
    }

    /// States the conclusion, and whether the prediction was right. `came_true` has the index of each choice that
    /// describes what happened.
    pub(super) fn conclude(&self, prediction: Prediction, came_true: &[usize], text: &str) {
        let feedback = match prediction.0 {
            Some(predicted) if came_true.contains(&predicted) => "As you predicted. ",
            Some(_) => "Not as you predicted. ",
            None => "",
        };
        self.add_line(Line::Conclusion(format!("{feedback}{text}")));
    }

    /// Shows a prompt and returns the index of the chosen answer. A step that is not paced gets `None` at once. Fails if
    /// a viewer switches the mode meanwhile, because the step would then explain what has not happened.
    async fn prompt(&self, text: &str, choices: &[&str]) -> Result<Option<usize>, Error> {
        if !self.is_paced {
            return Ok(None);
        }
        let mode = control::newest_mode(self.cluster());
        self.permit.lock().take();
        let choices = choices.iter().map(|it| (*it).to_owned()).collect();
        let reply = self.app.guide.show_prompt(self.run_id, text.to_owned(), choices).recv().await;
        let (choice, permit) =
            reply.map_err(|_| Error::Unavailable("The step was left.".into()))?;
        *self.permit.lock() = Some(permit);
        if control::newest_mode(self.cluster()) != mode {
            return Err(steps::unexpected("The mode was switched during this step."));
        }
        Ok(choice)
    }

    /// Starts all stopped peers, and removes all link faults if the cluster allows changing them.
    pub(super) async fn remove_faults(&self) -> Result<(), Error> {
        let cluster = self.cluster();
        for peer in cluster.peers().iter().filter(|peer| peer.presence == Presence::Stopped) {
            cluster.start(peer.id)?;
        }
        if cluster.allows_faults() {
            cluster.heal().await?;
        }
        Ok(())
    }

    /// Brings the cluster from any state to a healthy one in `mode`, so that steps run in any order.
    pub(super) async fn prepare(&self, mode: Mode) -> Result<(), Error> {
        self.add_line(Line::Action(format!("Start from a healthy cluster in {mode} mode.")));
        self.remove_faults().await?;
        let nodes = self.cluster().nodes();
        // Each node in this process must have the same data as all the other reachable peers.
        let check_agreement = || async {
            for node in nodes {
                let agreement = node.agreement(Instant::now() + Duration::from_secs(1)).await;
                let reachable_count = self.reachable_peers().len();
                let agrees_with_all =
                    || agreement.is_unanimous() && agreement.theirs.len() + 1 >= reachable_count;
                if reachable_count > 1 && !agrees_with_all() {
                    return None;
                }
            }
            Some(())
        };
        self.wait_for("the replicas to reconnect", check_agreement).await?;
        self.switch_mode(mode).await
    }

    /// Switches the mode, and waits until every replica in this process serves in it.
    pub(super) async fn switch_mode(&self, mode: Mode) -> Result<(), Error> {
        control::switch(self.cluster(), mode, Vec::new()).await?;
        // If the whole cluster runs in this process (`is_local`), every node is a voter. In strong mode, also wait
        // until each follows the log.
        let is_ready = |status: StrongStatus| {
            status.mode == mode.to_string()
                && !status.switching
                && (mode == Mode::Eventual || !self.cluster().is_local() || status.following)
        };
        let nodes = self.cluster().nodes();
        let check_switched =
            || async { nodes.iter().all(|it| is_ready(it.status().strong)).then_some(()) };
        self.wait_for("the mode switch", check_switched).await
    }

    pub(super) fn reachable_peers(&self) -> Vec<Peer> {
        self.cluster().peers().into_iter().filter(|peer| peer.presence == Presence::Up).collect()
    }

    /// Picks three reachable replicas for a step. The last one runs in this process, so the step can still read from it
    /// after cutting its links.
    pub(super) fn pick_three_peers(&self) -> Result<[Peer; 3], Error> {
        let mut peers = self.reachable_peers();
        peers.sort_by_key(|peer| control::local_node(self.cluster(), peer.id).is_some());
        peers.last_chunk().cloned().ok_or_else(|| {
            let count = peers.len();
            Error::Unavailable(format!(
                "This step needs 3 replicas and reaches {count}. Start more."
            ))
        })
    }

    /// Returns the strong-mode status of a replica in this process.
    pub(super) fn strong_status(&self, peer: &Peer) -> Result<StrongStatus, Error> {
        let node = control::local_node(self.cluster(), peer.id).ok_or(PeerError::Unreachable)?;
        Ok(node.status().strong)
    }

    /// Writes a comment and reports it. The steps about conflicts show its Lamport counter, and the others its latency.
    pub(super) async fn write_comment(
        &self,
        peer: &Peer,
        text: &str,
    ) -> Result<AckedComment, Error> {
        let started = Instant::now();
        let stamp = store::comment(self.cluster(), peer.id, &self.profile, "Visitor", text).await?;
        let latency = started.elapsed();
        let detail = match self.step {
            Step::Concurrent | Step::Heal => format!("as Lamport\u{a0}{}", stamp.lamport.0),
            _ => format!("in {}", format_duration(latency)),
        };
        self.add_line(Line::Observation(format!("{} accepts “{text}” {detail}.", peer.name)));
        Ok(AckedComment { text: text.to_owned(), stamp, latency })
    }

    /// Reads the profile's comment at a replica.
    pub(super) async fn read_comment(&self, peer: &Peer) -> Result<Option<store::Comment>, Error> {
        Ok(store::read(self.cluster(), peer.id, &self.profile).await?.comment)
    }

    /// Reads at a replica until it answers, reports the answer, and returns whether that is `written`.
    pub(super) async fn read_matches(
        &self,
        peer: &Peer,
        written: &AckedComment,
    ) -> Result<bool, Error> {
        let what = format!("an answer from {}", peer.name);
        let read = self.wait_for(&what, || async { self.read_comment(peer).await.ok() }).await?;
        let shown = quote_comment(read.as_ref());
        self.add_line(Line::Observation(format!("A read at {} returns {shown}.", peer.name)));
        Ok(read.is_some_and(|comment| comment.text == written.text))
    }

    /// Fails the step if a replica answers with anything but `written`.
    pub(super) async fn require_read(
        &self,
        peer: &Peer,
        written: &AckedComment,
    ) -> Result<(), Error> {
        if self.read_matches(peer, written).await? {
            Ok(())
        } else {
            Err(Error::Unavailable(format!(
                "Expected “{}”. If somebody else commented meanwhile, run the step again.",
                written.text
            )))
        }
    }

    /// Polls until `check` returns a value. Fails after `WAIT_MAX`, naming `what` it waited for, or when the cluster
    /// closes.
    pub(super) async fn wait_for<T, F: Future<Output = Option<T>>>(
        &self,
        what: &str,
        check: impl Fn() -> F,
    ) -> Result<T, Error> {
        let started = Instant::now();
        while started.elapsed() < WAIT_MAX && !self.cluster().peers().is_empty() {
            if let Some(value) = check().await {
                return Ok(value);
            }
            task::sleep(POLL_INTERVAL).await;
        }
        Err(Error::Unavailable(format!(
            "Waited {} for {what}. Run Reset.",
            format_elapsed(started)
        )))
    }
}

/// Formats an error as one short sentence for the page.
pub(super) fn error_sentence(error: &Error) -> String {
    match error {
        // Keep the store's text up to the first semicolon. The rest is advice for operators.
        Error::Store(error) => {
            let why = error.to_string();
            let fact = why.split_once(';').map_or(why.as_str(), |(first, _)| first);
            format!("{}.", fact.trim_end_matches('.'))
        }
        other => other.to_string(),
    }
}

pub(super) fn quote_comment(comment: Option<&store::Comment>) -> String {
    comment.map_or("no comment".to_owned(), |comment| format!("“{}”", comment.text))
}

pub(super) fn format_elapsed(started: Instant) -> String {
    format_duration(started.elapsed())
}

/// Formats a duration, with a no-break space before the unit.
pub(super) fn format_duration(time: Duration) -> String {
    match time.as_secs_f64() * 1e3 {
        ms if ms < 10.0 => format!("{ms:.1}\u{a0}ms"),
        ms if ms < 1e3 => format!("{ms:.0}\u{a0}ms"),
        ms => format!("{:.1}\u{a0}s", ms / 1e3),
    }
}
