//! Starts a cluster in a given layout and mode, and runs a rule in all four combinations.

use crate::common::eventually;
use crate::common::fleet::Fleet;
use crate::common::servers::await_replication;

/// The number of shards in the partitioned layout.
pub(crate) const SHARDS: usize = 4;

/// A layout and a mode.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Setup {
    pub(crate) is_partitioned: bool,
    pub(crate) is_strong: bool,
}

impl Setup {
    /// Starts `size` nodes and waits until the cluster is at rest.
    ///
    /// Strong mode has three voters per shard, so from the fourth node on some nodes do not vote.
    /// Partitioned, each shard has three replicas, so from the fourth node on some nodes forward.
    pub(crate) fn start(self, size: usize, flags: &[&str]) -> Fleet {
        let own = self.flags(size);
        let flags: Vec<&str> =
            own.iter().map(String::as_str).chain(flags.iter().copied()).collect();
        let fleet = Fleet::start(size, &flags);
        self.await_rest(&fleet);
        fleet
    }

    /// The flags that select this layout and mode for `size` nodes.
    pub(crate) fn flags(self, size: usize) -> Vec<String> {
        let copies = size.min(3);
        let mut own = Vec::new();
        if self.is_strong {
            own.push("--consistency=strong".to_owned());
        }
        if self.is_partitioned {
            own.extend([format!("--shards={SHARDS}"), format!("--replicas={copies}")]);
        } else if self.is_strong {
            own.push(format!("--voters={copies}"));
        }
        own
    }

    /// Waits until all nodes are ready, no shard moves, and each node reads a write of every other.
    pub(crate) fn await_rest(self, fleet: &Fleet) {
        if self.is_partitioned {
            fleet.await_rest();
        }
        fleet.await_ready();
        await_replication(&fleet.nodes.iter().map(|node| node.resp).collect::<Vec<_>>());
        for node in &fleet.nodes {
            eventually("the node to be in its mode", || {
                ((node.status()["consistency"] == "strong") == self.is_strong).then_some(())
            });
        }
    }
}

/// Makes a module of four tests for each rule, a `fn(Setup)` of the same name.
macro_rules! everywhere {
    ($($(#[$attribute:meta])* $rule:ident),+ $(,)?) => {$(
        mod $rule {
            everywhere!(@test $(#[$attribute])* $rule, replicated_eventual, false, false);
            everywhere!(@test $(#[$attribute])* $rule, replicated_strong, false, true);
            everywhere!(@test $(#[$attribute])* $rule, partitioned_eventual, true, false);
            everywhere!(@test $(#[$attribute])* $rule, partitioned_strong, true, true);
        }
    )+};
    (@test $(#[$attribute:meta])* $rule:ident, $name:ident, $is_partitioned:literal, $is_strong:literal) => {
        #[test]
        $(#[$attribute])*
        fn $name() {
            super::$rule($crate::harness::Setup {
                is_partitioned: $is_partitioned,
                is_strong: $is_strong,
            });
        }
    };
}
