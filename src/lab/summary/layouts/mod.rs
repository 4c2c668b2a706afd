//! Compares layouts: replicated, partitioned, and both.
//!
//! Each layout is one more row of an ordinary report, so thresholds and baselines apply to it. Its runs carry
//! a [`Footprint`] beside the usual times.
//!
//! - `traffic`: messages by purpose.
//! - `footprint`: memory, messages and availability, as JSON and CSV hold them.
//! - `panel`: the layouts of one mode side by side, as a table and in sentences.

pub(in crate::lab) mod footprint;
pub(in crate::lab) mod panel;
mod traffic;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::server::Layout;
pub(in crate::lab) use footprint::Footprint;
pub(in crate::lab) use traffic::Traffic;

/// The terms of a layout comparison. They follow the general ones.
pub(in crate::lab) const DEFINITIONS: &[(&str, &str)] = &[
    (
        "layout",
        "replicated: every node holds every key; partitioned: one copy of each shard; both: several \
         copies of each shard. Writes go to a random node, which forwards them if it lacks the \
         shard. Times to all and the verdict cover the replicas of each key's shard. With shards, stale \
         reads are real reads of extra writes in both modes",
    ),
    (
        "memory",
        "the bytes that a node's stores count for keys, values and their metadata at the end of \
         the run; not the memory of the process, which all nodes share",
    ),
    (
        "message kinds",
        "replication: pushes, and in strong mode all messages of the logs, including their periodic \
         reports; forwarding: requests to a node that \
         holds the shard, and their replies; rounds: anti-entropy and all else, which each replica \
         sends at any write rate",
    ),
    (
        "keys available",
        "the share of keys whose shard is still served after f nodes fail at once: by any live \
         replica in eventual mode, by a majority of its voters in strong mode. Computed from the \
         real placement, voters and key counts; failover pauses do not count. The mean is exact \
         over all sets of f nodes. The worst case tries every set if there are at most 20,000; \
         otherwise it is the result of a greedy search, marked ≤ unless it is known to be exact. \
         Over runs, the mean is averaged and the worst case is the lowest",
    ),
];

/// One of the compared layouts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shape {
    #[serde(rename = "name")]
    pub(in crate::lab) scheme: Scheme,
    pub(in crate::lab) shards: usize,
    pub(in crate::lab) replicas: usize,
}

/// How keys are assigned to nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::lab) enum Scheme {
    Replicated,
    Partitioned,
    Both,
}

impl Shape {
    /// The layouts to compare for `wanted` on so many nodes. With one replica there are only two.
    pub(crate) fn compared(wanted: Layout, nodes: usize) -> Vec<Self> {
        let (shards, replicas) = (wanted.shards(), wanted.replicas());
        let mut shapes = vec![
            Self { scheme: Scheme::Replicated, shards: 1, replicas: nodes },
            Self { scheme: Scheme::Partitioned, shards, replicas: 1 },
        ];
        shapes.extend((replicas > 1).then_some(Self { scheme: Scheme::Both, shards, replicas }));
        shapes
    }

    /// What the nodes are started with.
    pub(in crate::lab) fn layout(self) -> Option<Layout> {
        (self.scheme != Scheme::Replicated)
            .then(|| Layout::new(self.shards, self.replicas).expect("derived from a valid layout"))
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.scheme {
            Scheme::Replicated => "replicated",
            Scheme::Partitioned => "partitioned",
            Scheme::Both => "both",
        })
    }
}
