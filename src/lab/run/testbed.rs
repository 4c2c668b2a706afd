//! The `Testbed` trait: what a `compare` run needs from a cluster in this process, whether its nodes are real or
//! simulated.

use std::time::Duration;

use crate::lab::error::RunError;
use crate::lab::results::hosts::Hosts;
use crate::protocol::command::operation::Answer;
use crate::protocol::model::time::Time;
use crate::protocol::shard::narration::recording::{Note, Timeline};
use crate::protocol::wire::outcome::Written;
use crate::server::rpc::probe::Echoes;
use crate::sim::linearizable::Unanswered;

/// Extracts the value from the answer to a `GET`. Returns `Some(None)` for a missing key, and `None` for an error.
pub(super) fn value_in(answer: Answer) -> Option<Option<Vec<u8>>> {
    match answer {
        Answer::Bulk(value) => Some(Some(value)),
        Answer::Nil => Some(None),
        _ => None,
    }
}

/// A cluster to run an experiment on, with nodes numbered from 0. Reads return `None` if they fail. The testbed
/// adds no time limit to requests.
pub(in crate::lab) trait Testbed: Hosts {
    fn now(&self) -> Time;

    async fn sleep_until(&self, at: Time);

    /// Links the initial nodes with each other, and waits until that is done.
    async fn link(&self) -> Result<(), RunError>;

    /// Starts the network profile's schedule of partitions. The given node plays the profile's node 0 from now on.
    fn start_profile(&self, profile_node_zero: usize);

    /// `SET`. Returns the write's shard, stamp and dot.
    async fn set(&self, node: usize, key: &[u8], value: &[u8]) -> Result<Written, Unanswered>;

    /// `GET`. Returns `Some(None)` for a missing key.
    async fn get(&self, node: usize, key: &[u8]) -> Option<Option<Vec<u8>>>;

    /// `GET` at a replica, after `READONLY`.
    async fn get_locally(&self, node: usize, key: &[u8]) -> Option<Option<Vec<u8>>>;

    /// `APPEND`, decided by the node's own copy of the value, as with `--conditional-writes local`.
    async fn append(&self, node: usize, key: &[u8], value: &[u8]) -> Result<Written, Unanswered>;

    /// `WAIT` at `node` for `count` further copies among these `replicas`.
    async fn wait_copies(&self, node: usize, written: Written, count: usize, replicas: &[usize]);

    /// `QUORUMOR.WAITFOR` at a replica: waits until `node` holds the write.
    async fn wait_visible(&self, node: usize, written: Written);

    /// Cuts a node off without warning, or reconnects it. A silenced node does not count as running.
    fn silence(&self, node: usize, is_silent: bool);

    /// Shuts a node down cleanly. It keeps its data.
    async fn stop(&self, node: usize);

    /// Starts a node, and returns once it has begun to dial the others.
    async fn start(&self, node: usize) -> Result<(), RunError>;

    /// Returns (kind, messages, bytes) for the messages that the nodes have sent. A kind may appear more than once.
    fn sent(&self) -> Vec<(&'static str, u64, u64)>;

    /// Makes a node keep a trace, for at most `time`.
    fn start_trace(&self, node: usize, time: Duration);

    /// Adds a client's note to a node's trace, if it has one.
    fn record(&self, node: usize, note: Note);

    fn finish_trace(&self, node: usize) -> Option<Timeline>;

    /// Makes `node` send `count` probes to each of `peers` in turn, with `pause` between two probes. The links must be idle.
    async fn ping(&self, node: usize, peers: &[usize], count: u16, pause: Duration) -> Vec<Echoes>;

    async fn sleep(&self, time: Duration) {
        self.sleep_until(self.now() + time).await;
    }
}
