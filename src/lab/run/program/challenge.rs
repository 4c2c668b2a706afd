//! The clients of `compare --challenge`, which grades a user's program on a Gossip Glomers exercise. They behave like
//! the clients of Maelstrom, the exercises' own test harness.
//!
//! Each node has one client, which makes one operation at a time: it broadcasts a new value, or reads all values that
//! the node has. There is no extra polling. After the load and a pause, a final read at each node shows which values
//! were lost.

use std::time::Duration;

use serde_json::{Value, json};

use super::network::Network;
use super::processes::{Failure, excerpt};
use super::requests::{Requests, is_error, write_number};
use crate::lab::plan::challenge::Challenge;
use crate::lab::results::challenge::History;
use crate::protocol::profile::topology::Topology;

/// The timeout of an operation. Its outcome is then unknown, and its client continues.
const OPERATION_TIME_MAX: Duration = Duration::from_secs(5);

/// The timeout for setting up. All nodes start at once, which is slow with some language runtimes.
const SET_UP_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum Operation {
    /// A broadcast of this value.
    Broadcast(usize),
    Read,
    FinalRead,
}

struct Clients<'a> {
    requests: Requests<'a, Operation>,
    /// The operations and their results, from which the run is graded.
    history: History,
}

/// Performs one run of `challenge` on the nodes behind `network`.
pub(super) async fn run(
    challenge: &Challenge,
    topology: Topology,
    seed: u64,
    mut network: Network<'_>,
) -> Result<History, Failure> {
    network.checks_like_maelstrom = true;
    let profile = challenge.profile();
    let graph = topology.graph(challenge.nodes, &profile);
    let mut requests =
        Requests::set_up(network, graph.as_ref(), SET_UP_TIME_MAX, "use more cores").await?;
    requests.timeout = OPERATION_TIME_MAX;
    requests.network.start_load(&profile);
    let mut clients = Clients { requests, history: History::default() };
    clients.apply_load(challenge, fastrand::Rng::with_seed(seed)).await?;
    clients.wait_until(challenge.load_duration + challenge.pause_before_final_read).await?;
    (0..challenge.nodes).for_each(|node| clients.read(Operation::FinalRead, node));
    while clients.requests.pending().next().is_some() {
        clients.handle_next_reply(Duration::MAX).await?;
    }
    clients.history.messages = clients.requests.network.costs.messages;
    clients.history.malformed_replies = clients.requests.errors.into_values().collect();
    clients.history.malformed_replies.extend(clients.requests.network.first_rejected_line);
    clients.history.warnings = clients.requests.warnings.into_values().collect();
    Ok(clients.history)
}

impl Clients<'_> {
    /// Starts random operations at random idle nodes, at the challenge's rate, until its load ends.
    async fn apply_load(
        &mut self,
        challenge: &Challenge,
        mut rng: fastrand::Rng,
    ) -> Result<(), Failure> {
        let mut next_due_at = Duration::ZERO;
        while next_due_at < challenge.load_duration {
            self.wait_until(next_due_at).await?;
            let is_idle =
                |node: &usize| self.requests.pending().all(|request| request.node != *node);
            let idle_nodes: Vec<_> = (0..challenge.nodes).filter(is_idle).collect();
            let Some(node) = rng.choice(idle_nodes) else {
                // All clients are busy. Wait for a reply, and continue the schedule from then.
                self.handle_next_reply(challenge.load_duration).await?;
                next_due_at = self.requests.network.now();
                continue;
            };
            if rng.bool() {
                let value = self.history.record_broadcast();
                let body = json!({ "message": value });
                self.requests.send(Operation::Broadcast(value), "broadcast", node, body);
            } else {
                self.read(Operation::Read, node);
            }
            // The gaps are uniform from zero to twice their mean, which is 1 / rate.
            next_due_at += Duration::from_secs_f64(2.0 * rng.f64() / f64::from(challenge.rate));
        }
        Ok(())
    }

    fn read(&mut self, operation: Operation, node: usize) {
        self.history.record_read_request();
        self.requests.send(operation, "read", node, json!({}));
    }

    /// Handles replies until `time`.
    async fn wait_until(&mut self, time: Duration) -> Result<(), Failure> {
        while self.requests.network.now() < time {
            self.handle_next_reply(time).await?;
        }
        Ok(())
    }

    /// Handles the next reply or timeout if it comes by `until`. Only a final read has to succeed: any other operation
    /// that times out or gets an error is ignored.
    async fn handle_next_reply(&mut self, until: Duration) -> Result<(), Failure> {
        let Some((request, reply)) = self.requests.next_completed(until).await? else {
            return Ok(());
        };
        let now = self.requests.network.now();
        let is_final = matches!(request.purpose, Operation::FinalRead);
        match (request.purpose, reply.filter(|reply| is_final || !is_error(reply))) {
            (_, None) if is_final => return Err(self.requests.timeout_failure(&request)),
            (_, None) => {}
            (Operation::Broadcast(value), Some(reply)) => {
                request.check_reply_type(&reply)?;
                self.history.record_ack(value, now);
            }
            (_, Some(reply)) => {
                let number_or_text = |value: &Value| {
                    write_number(value).ok_or_else(|| excerpt(value.to_string().as_bytes()))
                };
                let values = request.values_in_reply(&reply)?.iter().map(number_or_text);
                self.history.record_read_reply(
                    request.node,
                    (request.sent_at, now),
                    values,
                    is_final,
                );
            }
        }
        Ok(())
    }
}
