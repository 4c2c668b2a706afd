//! The layouts that can be compared: replicated, partitioned, and both. Each is one more row of a report.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::server::Layout;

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
    /// Returns the layouts to compare for `wanted` on `nodes` nodes. With one replica, `Both` is left out.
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
