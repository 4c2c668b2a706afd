//! Gathers what `protocol::cluster::readiness` needs to judge a partitioned node.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Partitioned, report};
use crate::protocol::cluster::overview::Overview;
use crate::protocol::cluster::readiness::{self, Readiness};
use crate::server::placement::Router as _;
use crate::server::replica::Replica;

impl Partitioned {
    /// Judges the node apart from its replicas.
    pub(super) async fn readiness(&self) -> Readiness {
        let overview = self.partition.overview();
        if let Some(why) = self.replicas.home.refuses_writes() {
            return Readiness::Unready(format!("refuses writes: {why}"));
        }
        let node = readiness::node(&overview, self.replicas.home.enter().shard(), self.host.now());
        if node == Readiness::Undecided && !self.has_been_ready.load(Ordering::Relaxed) {
            if let Some(why) = self.starting(&overview).await {
                return Readiness::Unready(format!("starting: {why}"));
            }
            self.has_been_ready.store(overview.has_quorum, Ordering::Relaxed);
        }
        node
    }

    /// What is left of start-up.
    async fn starting(&self, overview: &Overview) -> Option<String> {
        let starting = |it: &Arc<Replica>| {
            readiness::replica_starting(overview, it.enter().shard(), self.host.now())
        };
        let why = self.partition.serving().iter().find_map(starting);
        if why.is_some() || !readiness::expects_quorum(overview) {
            return why;
        }
        let why = readiness::cluster_starting(overview, self.replicas.home.enter().shard());
        match why {
            None => readiness::voters_starting(
                overview,
                &report::collect(&self.partition, overview).await,
            ),
            why => why,
        }
    }
}
