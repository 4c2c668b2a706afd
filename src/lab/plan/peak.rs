//! Plans a peak throughput measurement (`compare --peak`): the clusters and their requests. Both depend only on the
//! flags.
//!
//! The requests are encoded in advance as a *sequence* of Redis pipelines, each for one node. The clients repeat that
//! sequence until the time is up.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;
use std::{fmt, iter};

use serde::{Deserialize, Serialize};

use crate::lab::plan::config::Consistency;
use crate::lab::plan::mix::{Mix, Zipf};
use crate::lab::plan::shape::{Scheme, Shape};
use crate::protocol::model::config::Durability;
use crate::protocol::transfer::VALUE_BYTES_MIN;
use crate::server::Layout;
use crate::text::counted;

/// The nodes keep their data in memory, as they would otherwise share one disk.
pub(in crate::lab) const DURABILITY: Durability = Durability::None;

/// The limit on the total size of the values in the request sequence, which is truncated to fit.
const SEQUENCE_BYTES_MAX: usize = 256 << 20;

const PIPELINE_REQUESTS_MAX: usize = 16;

/// The most bytes of values in a pipeline of several requests. A client reads replies only after it has sent a whole
/// pipeline, so the pipeline must fit into a socket's buffer.
const PIPELINE_BYTES_MAX: usize = 32 << 10;

/// How many bytes at the end of a large value are replaced with random ones each time that the value is sent.
const RANDOMIZED_TAIL_BYTES: usize = 16;

/// The cluster and workload of one report row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setup {
    pub(crate) consistency: Consistency,
    pub(crate) workload: Mix,
    pub(crate) layout: Shape,
    pub(crate) nodes: usize,
    /// The `--threads` of each node.
    pub(crate) threads: usize,
    /// Whether clients send each request to a random node, which forwards it if it has no replica of the key. Otherwise
    /// they know the slots, and send it straight to a replica.
    #[serde(default)]
    pub(crate) plain_clients: bool,
}

/// The load parameters that all rows share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Load {
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
    /// The number of requests in the sequence that clients repeat.
    pub(crate) requests: usize,
    pub(crate) seed: u64,
    pub(crate) duration: Duration,
    /// How long the replicas may take to agree afterwards.
    pub(crate) deadline: Duration,
}

/// Which nodes hold each key, so that clients send each request straight to a replica.
pub(in crate::lab) struct Routes {
    /// `None` for an unpartitioned cluster, which has one shard.
    pub(in crate::lab) layout: Option<Layout>,
    /// The node numbers of each shard's replicas.
    pub(in crate::lab) replicas: Vec<Vec<usize>>,
}

/// Encoded requests that are sent to one node together.
#[derive(Debug, Default)]
pub(in crate::lab) struct Pipeline {
    pub(in crate::lab) node: usize,
    bytes: Vec<u8>,
    /// The end offsets of large values in `bytes`. Nodes transfer a repeated large value only once, so each send must
    /// alter these values.
    large_value_ends: Vec<usize>,
    pub(in crate::lab) reads: usize,
    pub(in crate::lab) writes: usize,
}

/// Returns the clusters to measure, as (layout, number of nodes), grouped by kind of layout. A layout is skipped at a
/// size with fewer nodes than replicas.
pub(crate) fn clusters(layout: Option<Layout>, sizes: &[usize]) -> Vec<(Shape, usize)> {
    let mut all = Vec::new();
    for &nodes in sizes {
        let replicated = Shape { scheme: Scheme::Replicated, shards: 1, replicas: nodes };
        let shapes = layout.map_or(vec![replicated], |wanted| Shape::compared(wanted, nodes));
        let fitting = shapes.into_iter().filter(|shape| shape.replicas <= nodes);
        all.extend(fitting.map(|shape| (shape, nodes)));
    }
    all.sort_by_key(|(shape, nodes)| (shape.scheme as u8, *nodes));
    all
}

impl Setup {
    /// Returns the same setup with plain clients, if it has writes that nodes would then have to forward.
    pub(crate) fn with_plain_clients(self) -> Option<Self> {
        (self.layout.replicas < self.nodes && self.workload.read_share() < 1.0)
            .then_some(Self { plain_clients: true, ..self })
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { consistency, workload, layout, .. } = self;
        let (nodes, threads) = (counted(self.nodes, "node"), counted(self.threads, "thread"));
        let clients = if self.plain_clients { ", plain clients" } else { "" };
        write!(f, "{workload} on {nodes} ({consistency}, {layout}, {threads}{clients})")
    }
}

impl Pipeline {
    /// Returns the bytes to send. Each large value gets a new random tail at each call.
    pub(in crate::lab) fn bytes(&self) -> Cow<'_, [u8]> {
        let mut bytes = Cow::from(&self.bytes);
        for &end in &self.large_value_ends {
            fastrand::fill(&mut bytes.to_mut()[end - RANDOMIZED_TAIL_BYTES..end]);
        }
        bytes
    }
}

impl Routes {
    /// Returns the node number of a random replica of the key.
    pub(in crate::lab) fn random_replica(&self, key: &str, rng: &mut fastrand::Rng) -> usize {
        let shard = self.layout.map_or(0, |it| usize::from(it.shard_of(key.as_bytes()).0));
        self.replicas[shard][rng.usize(..self.replicas[shard].len())]
    }
}

impl Load {
    /// Returns the pipelines that write each key once.
    pub(in crate::lab) fn preload_pipelines(&self, routes: &Routes) -> Vec<Pipeline> {
        let is_read = false;
        self.encode(routes, (0..self.keys).map(|key| (key, is_read)))
    }

    /// Returns the pipelines that clients repeat during the load.
    pub(in crate::lab) fn load_pipelines(&self, routes: &Routes, workload: Mix) -> Vec<Pipeline> {
        let (zipf, mut rng) = (Zipf::new(self.keys), fastrand::Rng::with_seed(self.seed).fork());
        let length = self.requests.min(SEQUENCE_BYTES_MAX / self.value_bytes.max(1));
        let draw = || (zipf.sample(&mut rng), rng.f64() < workload.read_share());
        self.encode(routes, iter::repeat_with(draw).take(length))
    }

    /// Encodes (key number, is read) requests as pipelines, each for one node.
    ///
    /// The pipelines of all nodes form one sequence, which preserves the keys' skew. With a sequence per node, a node
    /// with rarely used keys could run ahead of the others.
    fn encode(
        &self,
        routes: &Routes,
        requests: impl Iterator<Item = (usize, bool)>,
    ) -> Vec<Pipeline> {
        let requests_per_pipeline =
            (PIPELINE_BYTES_MAX / self.value_bytes.max(1)).clamp(1, PIPELINE_REQUESTS_MAX);
        let (mut rng, mut value) = (fastrand::Rng::with_seed(self.seed), vec![0; self.value_bytes]);
        let (mut pipelines, mut unfilled_by_node) = (Vec::new(), BTreeMap::<_, Pipeline>::new());
        for (key, is_read) in requests {
            let key = format!("key:{key}");
            let node = routes.random_replica(&key, &mut rng);
            let pipeline = unfilled_by_node.entry(node).or_default();
            pipeline.node = node;
            if is_read {
                pipeline.bytes.extend(redis::Cmd::get(&key).get_packed_command());
                pipeline.reads += 1;
            } else {
                rng.fill(&mut value);
                pipeline.bytes.extend(redis::Cmd::set(&key, &value).get_packed_command());
                if value.len() >= VALUE_BYTES_MIN {
                    // Nodes deduplicate values of this size. The value ends before the command's final line break.
                    pipeline.large_value_ends.push(pipeline.bytes.len() - "\r\n".len());
                }
                pipeline.writes += 1;
            }
            if pipeline.reads + pipeline.writes == requests_per_pipeline {
                pipelines.extend(unfilled_by_node.remove(&node));
            }
        }
        pipelines.extend(unfilled_by_node.into_values());
        pipelines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resent_large_value_differs_but_keeps_its_resp_framing() {
        let (duration, deadline) = Default::default();
        let load = Load { keys: 1, value_bytes: 10_000, requests: 1, seed: 1, duration, deadline };
        let pipeline =
            &load.preload_pipelines(&Routes { layout: None, replicas: vec![vec![0]] })[0];
        let (one, other) = (pipeline.bytes(), pipeline.bytes());
        assert!(one != other && one[..100] == other[..100] && one.ends_with(b"\r\n"));
    }

    #[test]
    fn a_layout_skips_the_sizes_that_cannot_hold_its_copies() {
        let all = clusters(Layout::new(12, 3).ok(), &[3, 2]);
        let all: Vec<_> = all.iter().map(|(shape, nodes)| format!("{shape} {nodes}")).collect();
        assert_eq!(
            all,
            ["replicated 2", "replicated 3", "partitioned 2", "partitioned 3", "both 3"]
        );
    }

    /// Redis Cluster puts `key:0` and `key:1` into the lower half of the slots, and `key:2` and `key:3` into the upper.
    #[test]
    fn requests_go_to_the_replicas_of_their_keys_in_the_workloads_proportions() {
        let (duration, deadline) = Default::default();
        let load = Load { keys: 4, value_bytes: 1, requests: 100_000, seed: 1, duration, deadline };
        let routes =
            Routes { layout: Layout::new(2, 2).ok(), replicas: vec![vec![0, 1], vec![1, 2]] };
        let (mut requests, mut writes) = ([0; 3], 0);
        for pipeline in load.load_pipelines(&routes, Mix::YcsbB) {
            let text = String::from_utf8_lossy(&pipeline.bytes);
            let counts = ["GET", "SET"].map(|it| text.matches(it).count());
            assert_eq!(counts, [pipeline.reads, pipeline.writes]);
            requests[pipeline.node] += pipeline.reads + pipeline.writes;
            writes += pipeline.writes;
        }
        assert!(writes.abs_diff(5_000) < 300, "{writes}");
        // Compute the weight by which the lower shard's two keys exceed the upper shard's, as `Zipf::new` would: the
        // first 10,000 ranks are hashed, and the rest spreads evenly. YCSB's weights sum to 26.469.
        let mut hash = fastrand::Rng::with_seed(0);
        let weights = (1..=10_000).map(|rank| f64::from(rank).powf(-0.99));
        let excess: f64 = weights.map(|it| if hash.usize(..4) < 2 { it } else { -it }).sum();
        // Node 1 holds both shards and gets half of all requests. Nodes 0 and 2 each get half of one shard's requests.
        let lower = (25_000.0 * (1.0 + excess / 26.469)) as usize;
        for (count, expected) in requests.into_iter().zip([lower, 50_000, 50_000 - lower]) {
            assert!(count.abs_diff(expected) < 600, "{requests:?}");
        }
    }
}
