//! Submits a simulated client's pipeline to its node. As in the Redis listener, `protocol::order` says which path each
//! command takes, and which commands must wait for the replies to earlier ones.

use std::collections::{BTreeSet, VecDeque};

use super::{HostContext, Replica};
use crate::protocol::cluster::outbound::Outbound;
use crate::protocol::command::operation::Moment;
use crate::protocol::command::task::Task;
use crate::protocol::order::{self, Access, ExecutionSite, InFlightTasks, Path};
use crate::protocol::strong::event::Submission;
use crate::protocol::wire::outcome::{Failure, Outcome, Token};
use crate::sim::defect::Defect;
use crate::sim::requests::{Command, PreparedCommand};

/// A pipeline that is partly submitted.
pub(super) struct Connection {
    /// The tokens of the submitted commands that have no reply yet.
    awaited_tokens: BTreeSet<Token>,
    /// The commands that are submitted once all those replies have arrived.
    unsent: VecDeque<(Token, Command)>,
}

impl HostContext<'_> {
    /// Submits one client's pipeline.
    pub(in crate::sim) fn submit(&mut self, mut pipeline: Vec<(Token, Command)>) {
        if self.plan.has_defect(Defect::ReversesPipelines) {
            pipeline.reverse();
        }
        // A single command on an unpartitioned node has no order to keep.
        if let ([(token, command)], None) = (&pipeline[..], &self.host.partition) {
            self.execute_alone(*token, command);
            return self.finish_pipeline();
        }
        self.submit_run(pipeline.into());
    }

    /// Records that the reply with this token has reached its client. If its connection waits for no other reply,
    /// submits that connection's next commands.
    pub(super) fn resume_connection(&mut self, token: Token) {
        let is_last_awaited =
            |it: &mut Connection| it.awaited_tokens.remove(&token) && it.awaited_tokens.is_empty();
        if let Some(index) = self.host.connections.iter_mut().position(is_last_awaited) {
            let connection = self.host.connections.remove(index);
            self.submit_run(connection.unsent);
        }
    }

    /// Submits a single command, outside any pipeline, to the home replica. An invalid command fails.
    pub(super) fn execute_alone(&mut self, token: Token, command: &Command) {
        let prepared = self.prepare(token, command);
        let wall = self.plan.wall(self.host.node_index, self.now);
        match prepared.as_ref().and_then(|prepared| prepared.task(wall)) {
            Some(task) => {
                // A read that follows a write of its client goes through the log. To exercise that path, submit some
                // reads as if they followed a write. The token's low bits are the request's index in its pipeline, so
                // this picks the indexes 0, 4, 8 and so on.
                let is_behind_write = self.plan.logs_some_reads && token.0.is_multiple_of(4);
                self.execute(token, &task, is_behind_write);
            }
            None => {
                // The home replica is the last in the list.
                let Some(home) = self.host.replicas.last_mut() else { return };
                let failure = Failure::Text("ERR invalid command".to_owned());
                home.output.outcomes.push((token, Outcome::failed(failure)));
            }
        }
    }

    /// Processes the home replica's output after a client's commands.
    pub(super) fn finish_pipeline(&mut self) {
        self.host.replicas.iter_mut().for_each(|home| home.allow_delayed_pushes());
        self.process_output(self.home_shard());
    }

    /// Submits the leading commands that may be in flight together (a *run*). The rest wait for the replies to those.
    fn submit_run(&mut self, mut unsent: VecDeque<(Token, Command)>) {
        let (mut in_flight, mut awaited_tokens) = (InFlightTasks::default(), BTreeSet::new());
        let mut outbound = Outbound::default();
        while let Some((token, command)) = unsent.front() {
            let (token, prepared) = (*token, self.prepare(*token, command));
            let wall = self.plan.wall(self.host.node_index, self.now);
            let task = prepared.as_ref().and_then(|prepared| prepared.task(wall));
            let task = task.expect("the simulator's own clients send valid commands");
            let site = match (&self.host.partition, self.host.home()) {
                (None, Some(home)) => home.replica_state().into(),
                _ => ExecutionSite::Remote,
            };
            let access = Access::of(&task);
            // These clients never accept stale reads. All commands of this call count as submitted under one lock of
            // the shard.
            let (accepts_stale, lock_id) = (false, 0);
            let path = order::path(access, accepts_stale, site);
            let Some(in_flight_with_task) = in_flight.admit(access, path, lock_id) else { break };
            let is_pending = match path {
                // The task may be executed directly at this node's own replica, but only if no earlier task is in
                // flight.
                Path::Route => {
                    self.execute_or_route(token, &task, in_flight.is_empty(), &mut outbound)
                }
                _ => self.execute(token, &task, in_flight_with_task.began_with_write()),
            };
            if is_pending {
                in_flight = in_flight_with_task;
                awaited_tokens.insert(token);
            }
            unsent.pop_front();
        }
        if !unsent.is_empty() {
            self.host.connections.push(Connection { awaited_tokens, unsent });
        }
        match self.host.partition {
            Some(_) => self.send_batches(outbound),
            None => self.finish_pipeline(),
        }
    }

    /// Chooses whether to send a command directly, as a script or as a transaction, and records how to decode its
    /// reply.
    fn prepare(&mut self, token: Token, command: &Command) -> Option<PreparedCommand> {
        let prepared = command.prepare(self.plan, &mut self.host.rng)?;
        self.host.pending_commands.insert(token, prepared.reply_format);
        Some(prepared)
    }

    /// Submits a task to the home replica. A read that `is_behind_write` goes through the log, after the writes before
    /// it. Returns whether the outcome comes later.
    fn execute(&mut self, token: Token, task: &Task<'_>, is_behind_write: bool) -> bool {
        let Some(Replica { shard, output, .. }) = self.host.replicas.last_mut() else {
            return false;
        };
        if self.host.is_leaving && task.step.is_write() {
            let failure = Failure::Unwritable("the node is leaving".to_owned());
            output.outcomes.push((token, Outcome::failed(failure)));
            return false;
        }
        let moment = Moment { wall: self.plan.wall(self.host.node_index, self.now), seed: token.0 };
        let submission = Submission { is_behind_write, ..Submission::new(token, task, moment) };
        let Some(outcome) = shard.submit(self.now, submission, output) else { return true };
        // Queue the immediate outcome like a later one, so that `process_output` delivers both kinds.
        output.outcomes.push((token, outcome));
        false
    }
}
