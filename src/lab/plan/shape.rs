//! The ways to place keys on nodes that `compare --shards` measures side by side, each as a row of the report.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::server::Layout;

/// One of the compared layouts. Unlike `Layout`, it can also describe an unpartitioned cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shape {
    #[serde(rename = "name")]
    pub(in crate::lab) scheme: Scheme,
    pub(in crate::lab) shards: usize,
    /// The number of nodes that hold each shard.
    pub(in crate::lab) replicas: usize,
}

/// How keys are assigned to nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::lab) enum Scheme {
    /// One shard, with a copy on every node.
    Replicated,
    /// Several shards, with one copy each.
    Partitioned,
    /// Several shards, with several copies each.
    Both,
}

impl Shape {
    /// Returns the layouts to compare on `nodes` nodes, if the user asks for `wanted`. With one replica, `Both` would
    /// equal `Partitioned` and is left out.
    pub(crate) fn compared(wanted: Layout, nodes: usize) -> Vec<Self> {
        let (shards, replicas) = (wanted.shards(), wanted.replicas());
        let mut shapes = vec![
            Self { scheme: Scheme::Replicated, shards: 1, replicas: nodes },
            Self { scheme: Scheme::Partitioned, shards, replicas: 1 },
        ];
        shapes.extend((replicas > 1).then_some(Self { scheme: Scheme::Both, shards, replicas }));
        shapes
    }

    /// Returns the layout that the nodes start with, or `None` for an unpartitioned cluster.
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
