//! Finds the replicas that hold a write in a partitioned cluster, from any node.
//!
//! The replica that answers this node's requests for the shard *surveys* its peers once. A wait repeats short
//! surveys, so it follows moves and failovers, and a client that waits for ever occupies nothing at a peer.

use std::time::{Duration, Instant};

use async_lock::Semaphore;
use async_std::future::timeout;
use async_std::task;

use super::ask::Holder;
use super::cluster::{Command, Done};
use super::node::Node;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::stamp::Dot;

/// The most surveys that a node has open at other nodes. A peer serves 64 requests at once.
const REMOTE_SURVEYS_MAX: usize = 16;

/// How long a replica waits for its peers' answers.
pub(super) const SURVEY_TIME: Duration = Duration::from_secs(1);

/// How long a survey may take with its way to the replica and back.
const CALL_TIME: Duration = Duration::from_secs(3);

/// How long after its deadline a wait still takes results.
const GRACE_TIME: Duration = Duration::from_millis(250);

/// The pause between two surveys doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Limits a node's surveys at other nodes.
pub(super) struct Surveys(Semaphore);

impl Default for Surveys {
    fn default() -> Self {
        Self(Semaphore::new(REMOTE_SURVEYS_MAX))
    }
}

/// The pauses of one wait.
struct Backoff {
    pause: Duration,
    deadline: Option<Instant>,
}

impl Backoff {
    fn until(deadline: Option<Instant>) -> Self {
        Self { pause: PAUSE_MIN, deadline }
    }

    /// Pauses. Returns false if the time is over.
    async fn pause(&mut self) -> bool {
        task::sleep(time_left(self.deadline).min(self.pause)).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        !time_left(self.deadline).is_zero()
    }
}

impl Node {
    /// Waits until each write has `count` copies beside the first, or until `deadline`. Returns the lowest
    /// number of such copies. Without writes, it counts the live replicas of the weakest shard.
    pub(crate) async fn wait_copies(
        &self,
        writes: &[(ShardId, Dot)],
        count: usize,
        deadline: Option<Instant>,
    ) -> usize {
        let mut backoff = Backoff::until(deadline);
        // A caller that waits for no copy wants to know how many there are.
        let enough = if count == 0 { usize::MAX } else { count.saturating_add(1) };
        let mut copies = vec![0_usize; writes.len()];
        loop {
            let mut surveys = Vec::new();
            for (write, copies) in writes.iter().copied().zip(&mut copies) {
                if *copies < enough {
                    let node = self.clone();
                    let survey = async move { node.survey_shard(write, enough, deadline).await };
                    surveys.push((copies, task::spawn(survey)));
                }
            }
            for (copies, survey) in surveys {
                let holders = survey.await.unwrap_or_default();
                // The deadline may have cut this survey short.
                *copies = holders.iter().filter(|it| it.holds == Some(true)).count().max(*copies);
            }
            let fewest = copies.iter().copied().min().unwrap_or_else(|| self.fewest_replicas());
            let further = fewest.saturating_sub(1);
            if further >= count || !backoff.pause().await {
                return further;
            }
        }
    }

    /// Waits until reads through this node see a write, or until `deadline`. Returns whether they do.
    pub(crate) async fn wait_visible(
        &self,
        write: (ShardId, Dot),
        deadline: Option<Instant>,
    ) -> bool {
        let mut backoff = Backoff::until(deadline);
        loop {
            let holders = self.survey_shard(write, 0, deadline).await.unwrap_or_default();
            if holders.first().is_some_and(|replica| replica.holds == Some(true)) {
                return true;
            } else if !backoff.pause().await {
                return false;
            }
        }
    }

    /// What each replica of its shard says about a write.
    pub(crate) async fn shard_holders(
        &self,
        write: (ShardId, Dot),
        deadline: Option<Instant>,
    ) -> Vec<Holder> {
        if let Some(holders) = self.survey_shard(write, usize::MAX, deadline).await {
            return holders;
        }
        let (members, stored) = (self.members(), self.placement().unwrap_or_default());
        let silent = |node: NodeId| {
            let member = members.iter().find(|member| member.node == node.to_string());
            let name = member.map(|member| member.name.clone()).unwrap_or_default();
            Holder { node, name, holds: None, after: None }
        };
        stored.table.placement(write.0).into_iter().flat_map(|it| it.nodes()).map(silent).collect()
    }

    /// One survey, the surveying replica first; `None` if no replica answers.
    async fn survey_shard(
        &self,
        (shard, dot): (ShardId, Dot),
        enough: usize,
        deadline: Option<Instant>,
    ) -> Option<Vec<Holder>> {
        let replica = self.route_to(shard)?;
        let within = || time_left(deadline).min(SURVEY_TIME);
        if replica == self.id() {
            return Some(self.at_shard(shard)?.survey(dot, enough, within()).await);
        }
        let call = async {
            let _permit = self.host().calls.surveys.0.acquire().await;
            self.call_shard(replica, shard, Command::Survey { dot, enough, within: within() }).await
        };
        let limit = time_left(deadline).saturating_add(GRACE_TIME).min(CALL_TIME);
        match timeout(limit, Box::pin(call)).await {
            Ok(Ok(Done::Surveyed(holders))) => Some(holders),
            _ => None,
        }
    }

    /// The number of live, serving replicas in the shard that has the fewest.
    fn fewest_replicas(&self) -> usize {
        let (links, stored) = (self.net().addresses(), self.placement().unwrap_or_default());
        let is_up = |node: &NodeId| *node == self.id() || links.contains_key(node);
        stored.table.shards.iter().map(|it| it.serving().filter(is_up).count()).min().unwrap_or(0)
    }
}

fn time_left(deadline: Option<Instant>) -> Duration {
    deadline.map_or(Duration::MAX, |it| it.saturating_duration_since(Instant::now()))
}
