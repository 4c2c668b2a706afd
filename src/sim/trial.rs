//! A *trial*: one run of a plan under all checkers, and its result.
//!
//! [`run`] drives a world (a simulated cluster) step by step, writes its trace (a `Story`), and passes each step to a
//! checker. There are three checkers, because three kinds of cluster have different guarantees: `check` for eventual
//! mode, `strong_check` for a cluster with a log, and `partitioned`. The checker also drives the phase after the
//! injected faults: the wait for convergence, and the final reads.
//!
//! The first `Violation` that a checker finds ends the run.

use std::time::Duration;

use serde::Serialize;

use super::check::{Checks, Violation};
use super::guarantees::GuaranteeChecker;
use super::happening::{Happening, Timer};
use super::pipelines::PipelineClients;
use super::plan::Plan;
use super::requests::ClientReply;
use super::scenario::SCENARIO_TTL_MAX;
use super::story::Story;
use super::streams::StreamClient;
use super::strong_check::StrongChecker;
use super::tally::Tally;
use super::world::World;
use crate::protocol::gossip::delta::PATIENCE;
use crate::protocol::lifecycle::expiry::GRACE;
use crate::protocol::lifecycle::resync::LONELY_MAX;
use crate::protocol::model::time::Time;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::outcome::Token;

/// How often a world in eventual mode is polled for convergence.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The length of the final idle period, in intervals between gossip rounds.
const IDLE_ROUNDS: u32 = 3;

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// The plan's name.
    pub scenario: String,
    /// The plan's seed.
    pub seed: u64,
    /// How many nodes there were at the start.
    pub nodes: usize,
    /// The first violation that a checker found, if any.
    pub violation: Option<Violation>,
    /// How many steps it took.
    pub steps: u64,
    /// The run's duration in virtual time.
    pub lasted: Duration,
    /// The time from the end of the faults until convergence.
    pub converged_after: Option<Duration>,
    /// Writes acknowledged.
    pub writes: usize,
    /// The cells of acknowledged writes that were lost with the last node that held them.
    pub died: usize,
    /// Conflicts reported, summed over all nodes. It is 0 for an unpartitioned cluster that uses strong mode.
    pub conflicts: u64,
    /// How often the consistency mode was switched.
    pub switches: usize,
    /// Messages sent until convergence, or until the end of a run that did not converge.
    pub tally: Tally,
}

/// The result of a run in machine-readable form.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct VerdictJson {
    /// The scenario.
    pub(crate) scenario: String,
    /// The seed.
    pub(crate) seed: u64,
    /// How many nodes there were at the start.
    pub(crate) nodes: usize,
    /// Whether every check passed.
    pub(crate) ok: bool,
    /// A description of the first violation.
    #[serde(rename = "fault")]
    pub(crate) violation: Option<String>,
    /// How many steps it took.
    pub(crate) steps: u64,
    /// The run's duration in virtual time.
    pub(crate) virtual_ms: f64,
    /// The time from the end of the faults until convergence.
    pub(crate) converged_after_ms: Option<f64>,
    /// Writes acknowledged.
    pub(crate) writes: usize,
    /// The cells of acknowledged writes that were lost with the last node that held them.
    pub(crate) died: usize,
    /// Conflicts reported, summed over all nodes. It is 0 for an unpartitioned cluster that uses strong mode.
    pub(crate) conflicts: u64,
    /// How often the consistency mode was switched.
    pub(crate) switches: usize,
    /// Messages sent until convergence.
    pub(crate) messages: u64,
    /// Their bytes.
    pub(crate) bytes: u64,
    /// The command that repeats the run.
    pub(crate) replay: String,
}

/// A run in progress.
pub(super) struct Trial<'a, C> {
    pub(super) world: World,
    /// The checker for this kind of cluster.
    pub(super) checker: C,
    /// This field and the next two are extra clients, each with checks of its own. They are idle unless the checker
    /// starts them.
    pub(super) stream_client: StreamClient,
    pub(super) pipeline_clients: PipelineClients,
    guarantees: GuaranteeChecker,
    story: Option<&'a mut Story>,
    /// The result so far.
    verdict: Verdict,
}

/// The checkers of one kind of cluster.
pub(super) trait TrialChecker: Sized {
    /// Runs the trial from its start to its end.
    fn run(trial: &mut Trial<'_, Self>) -> Result<(), Violation>;

    /// Inspects an event before it is performed. It is not called for timers and routed messages.
    fn before(&mut self, world: &World, happening: &Happening) -> Result<(), Violation>;

    /// Checks the results of a step. `replies` holds its replies to commands.
    fn after(
        trial: &mut Trial<'_, Self>,
        replies: Vec<(Token, ClientReply)>,
    ) -> Result<(), Violation>;

    /// Handles a timer that this checker has set.
    fn timer(_trial: &mut Trial<'_, Self>, _timer: Timer) -> Result<(), Violation> {
        Ok(())
    }

    /// Adds this checker's own counts to the result.
    fn count(&self, verdict: &mut Verdict);
}

/// Runs a plan under all checkers, and writes its trace to `story`.
///
/// Some of the plan's requests are sent as scripts and transactions. A cluster with a log also gets a client that uses
/// a Redis stream and one that takes locks, and if it is always strong, clients that send pipelines. If the seed is a
/// multiple of 16, the nodes store their data by the rules of the oldest wire level. With seeds 2, 6, 10, … they speak
/// the previous release's.
pub fn run(plan: Plan, story: Option<&mut Story>) -> Verdict {
    let world = World::new(plan.varied(), story.is_some());
    match world.plan().settings.strong {
        Some(_) => run_with_checker(StrongChecker::new(&world), world, story),
        None => run_with_checker(Checks::new(&world), world, story),
    }
}

/// Runs a world that has not started yet under the given checker.
pub(super) fn run_with_checker<C: TrialChecker>(
    checker: C,
    world: World,
    story: Option<&mut Story>,
) -> Verdict {
    let verdict = Verdict::new(&world);
    let (stream_client, pipeline_clients, guarantees) = Default::default();
    let mut trial =
        Trial { world, checker, stream_client, pipeline_clients, guarantees, story, verdict };
    trial.story.iter_mut().for_each(|story| story.write_settings(&trial.world));
    let violation = C::run(&mut trial).err().or_else(|| {
        trial
            .pipeline_clients
            .check()
            .err()
            .map(|(check_name, what)| trial.new_violation(None, check_name, what))
    });
    let Trial { world, checker, story, mut verdict, .. } = trial;
    story.into_iter().for_each(|story| story.write_result(&world, violation.as_ref()));
    // A run that has converged reports only the messages until then, which `record_convergence` has saved.
    if verdict.converged_after.is_none() {
        verdict.tally = *world.tally();
    }
    checker.count(&mut verdict);
    Verdict { violation, lasted: world.now().since(Time::START), ..verdict }
}

impl<C: TrialChecker> Trial<'_, C> {
    /// Performs and checks all events up to `end`.
    pub(super) fn run_until(&mut self, end: Time) -> Result<(), Violation> {
        while let Some(event) = self.world.next(end) {
            self.step(event)?;
        }
        Ok(())
    }

    /// Runs until `condition` is true, and polls it every `interval`. Returns false if that takes longer than
    /// `timeout`.
    pub(super) fn wait_for(
        &mut self,
        timeout: Duration,
        interval: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Result<bool, Violation> {
        let deadline = self.world.now() + timeout;
        while !condition(self) {
            if self.world.now() >= deadline {
                return Ok(false);
            }
            self.run_until(self.world.now() + interval)?;
        }
        Ok(true)
    }

    /// Performs one event, traces it and checks it. A violation that is found before the event is returned only after
    /// it, so that the trace shows the event.
    pub(super) fn step(&mut self, event: Happening) -> Result<(), Violation> {
        self.verdict.steps += 1;
        let (result_before, timer) = match &event {
            Happening::Routed { .. } => (Ok(()), None),
            Happening::Timer(timer) => (Ok(()), Some(*timer)),
            happening => (self.checker.before(&self.world, happening), None),
        };
        let heading = self.story.as_ref().and_then(|story| story.heading(&self.world, &event));
        self.world.perform(event);
        match timer {
            Some(Timer::Stream) => self.stream_client.send_next(&mut self.world),
            Some(Timer::Pipeline(client)) => {
                self.pipeline_clients.send_next(&mut self.world, client as usize)
            }
            Some(Timer::Guarantee) => self.guarantees.send_next(&mut self.world),
            Some(timer) => C::timer(self, timer)?,
            None => {}
        }
        if let Some((story, heading)) = self.story.as_mut().zip(heading) {
            story.write_step(&self.world, heading);
        }
        let events = self.world.output().events.iter();
        self.verdict.conflicts +=
            events.filter(|it| matches!(it, Event::Conflict(_))).count() as u64;
        let (now, mut replies) =
            (self.world.now(), std::mem::take(&mut self.world.effects.client_replies));
        // The extra clients take their own replies, and the checker gets the rest.
        replies.retain(|(token, reply)| !self.stream_client.take_reply(now, *token, reply));
        replies.retain(|(token, reply)| {
            !self.pipeline_clients.take_reply(&mut self.world, *token, reply)
        });
        result_before?;
        self.guarantees
            .check_step(&self.world, &mut replies)
            .map_err(|(check_name, what)| self.new_violation(None, check_name, what))?;
        C::after(self, replies)
    }

    /// Records that the cluster has converged after the faults.
    pub(super) fn record_convergence(&mut self) {
        self.verdict.converged_after = Some(self.world.now().since(self.world.faults_end()));
        self.verdict.tally = *self.world.tally();
        self.trace(|_| "all replicas have converged".to_owned());
    }

    /// Adds a line to the trace, if tracing is on.
    pub(super) fn trace(&mut self, line: impl FnOnce(&C) -> String) {
        if let Some(story) = &mut self.story {
            story.write_line(self.world.now(), &line(&self.checker));
        }
    }

    pub(super) fn is_traced(&self) -> bool {
        self.story.is_some()
    }

    /// Returns a violation that the check `check_name` has found now, with the description `what`.
    pub(super) fn new_violation(
        &self,
        node: Option<usize>,
        check_name: &'static str,
        what: String,
    ) -> Violation {
        Violation { at: self.world.now(), node, checker: check_name, what }
    }
}

/// A trial in eventual mode has four phases: load and faults; convergence within a time limit; a wait in which
/// tombstones are collected and leftover exchanges time out; and an idle period, in which nodes only open rounds that
/// find no difference. `Checks::finish` compares the nodes' contents, at convergence and at the end.
impl TrialChecker for Checks {
    fn run(trial: &mut Trial<'_, Self>) -> Result<(), Violation> {
        let plan = trial.world.plan();
        // A node opens each round with one peer. This many rounds let every member exchange with every other a few
        // times.
        let rounds = u32::try_from(4 * plan.nodes + 20).unwrap_or(u32::MAX);
        let (interval, all_pairs_time) = (plan.settings.interval, plan.settings.interval * rounds);
        // Allow for reconnections (`detection` is how long a dead link takes to time out), and for stalled exchanges to
        // time out (`PATIENCE`). If all nodes resync at once, none can send a full copy, and they stop waiting for one
        // only after `LONELY_MAX`.
        let timeout = plan.detection * 3 + PATIENCE * 3 + LONELY_MAX + all_pairs_time;
        // An expired key is kept for `GRACE`. The members then need a few more messages to agree that it may be purged.
        let purge_time =
            if plan.has_deadlines() { SCENARIO_TTL_MAX + 2 * GRACE } else { Duration::ZERO };
        trial.run_until(trial.world.faults_end())?;
        if !trial.wait_for(timeout, POLL_INTERVAL, |trial| trial.world.is_converged())? {
            let what = match trial.checker.finish(&trial.world) {
                Err(violation) => {
                    format!("differ {timeout:?} after the faults have ended: {violation}")
                }
                Ok(()) => format!("do not agree {timeout:?} after the faults have ended"),
            };
            return Err(trial.new_violation(None, "same", what));
        }
        trial.record_convergence();
        trial.checker.finish(&trial.world)?;
        // A timeout is not an error here, because `quiet` below reports any tombstones and expired keys that are left.
        trial.wait_for(all_pairs_time + purge_time, POLL_INTERVAL, |trial| {
            trial.world.has_collected()
        })?;
        // Let any stalled exchange time out.
        trial.run_until(trial.world.now() + PATIENCE + PATIENCE / 2)?;
        trial.world.reset_tally();
        trial.run_until(trial.world.now() + interval * IDLE_ROUNDS)?;
        // Check that the idle nodes have only opened rounds.
        trial.checker.quiet(&trial.world)?;
        trial.checker.finish(&trial.world)
    }

    fn before(&mut self, world: &World, happening: &Happening) -> Result<(), Violation> {
        Checks::before(self, world, happening)
    }

    fn after(trial: &mut Trial<'_, Self>, _: Vec<(Token, ClientReply)>) -> Result<(), Violation> {
        trial.checker.after(&trial.world)
    }

    fn count(&self, verdict: &mut Verdict) {
        (verdict.writes, verdict.died) = (self.writes(), self.writes_died());
    }
}

impl Verdict {
    /// Returns an empty result for a world that has not started.
    pub(super) fn new(world: &World) -> Self {
        Self {
            scenario: world.plan().name.clone(),
            seed: world.plan().seed,
            nodes: world.plan.initial_members,
            violation: None,
            steps: 0,
            lasted: Duration::ZERO,
            converged_after: None,
            writes: 0,
            died: 0,
            conflicts: 0,
            switches: 0,
            tally: Tally::default(),
        }
    }

    /// Returns the command that repeats the run and prints its trace.
    pub fn replay(&self) -> String {
        format!(
            "quorumor simulate --scenario {} --seed {} --nodes {} --trace",
            self.scenario, self.seed, self.nodes
        )
    }

    /// Converts the result to its machine-readable form.
    pub(crate) fn to_json(&self) -> VerdictJson {
        let total = self.tally.total();
        let millis = |duration: Duration| duration.as_secs_f64() * 1e3;
        VerdictJson {
            scenario: self.scenario.clone(),
            seed: self.seed,
            nodes: self.nodes,
            ok: self.violation.is_none(),
            violation: self.violation.as_ref().map(ToString::to_string),
            steps: self.steps,
            virtual_ms: millis(self.lasted),
            converged_after_ms: self.converged_after.map(millis),
            writes: self.writes,
            died: self.died,
            conflicts: self.conflicts,
            switches: self.switches,
            messages: total.messages,
            bytes: total.bytes,
            replay: self.replay(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::scenario::Scenario;

    /// At this seed, a value reaches only one other node, which is away when the writer deletes the value right
    /// afterwards. The others collect the tombstone without ever having seen the value.
    #[test]
    fn a_deleted_value_held_only_by_an_absent_node_stays_deleted() {
        let verdict = run(Scenario::named("returns").unwrap().plan(800_879, None), None);
        assert_eq!(verdict.violation, None);
    }

    /// A node is retired while it rewrites its roster entry, and both entries get the same Lamport counter. The node
    /// must still be readmitted.
    #[test]
    fn two_entries_with_one_counter_do_not_shut_a_node_out() {
        let verdict = run(Scenario::named("returns").unwrap().plan(269_663, None), None);
        assert_eq!(verdict.violation, None);
    }

    #[test]
    fn a_result_includes_its_replay_command() {
        let verdict = run(Scenario::named("calm").unwrap().plan(9, Some(3)), None);
        assert_eq!(
            verdict.replay(),
            "quorumor simulate --scenario calm --seed 9 --nodes 3 --trace"
        );
        let again = run(Scenario::named("calm").unwrap().plan(9, Some(3)), None);
        assert_eq!((verdict.steps, verdict.lasted), (again.steps, again.lasted));
        assert!(verdict.to_json().ok && verdict.to_json().violation.is_none());
    }
}
