//! Finds which parameters a comparison varied, because their flags got a list of values, as in `--nodes 3,5`.
//!
//! The values are derived from the rows (each the repeated runs of one configuration) and not from the flags, so this
//! also works for a saved report.

use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::sweep::Swept;
use crate::text::{counted, printable};

/// Something in which the rows of a comparison can differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::lab) enum List {
    Voters,
    /// The consistency mode, or the name of a user's program or an external store.
    Mode,
    /// How eventual mode spreads writes.
    Strategy,
    Profile,
    Topology,
    Clock,
    Layout,
    /// Whether the node that catches up is new or returns.
    Joiner,
    Workload,
    /// The kind of node at which clients read.
    ReadAt,
    /// A numeric parameter, which a chart can have as its axis.
    Number(Swept),
}

pub(in crate::lab) const SIZE: List = List::Number(Swept::Nodes);
pub(in crate::lab) const DOWN: List = List::Number(Swept::Down);

const LISTS: [List; 17] = [
    List::Voters,
    List::Mode,
    List::Strategy,
    List::Profile,
    List::Number(Swept::Nodes),
    List::Number(Swept::Missed),
    List::Topology,
    List::Number(Swept::Fanout),
    List::Number(Swept::Interval),
    List::Number(Swept::Loss),
    List::Number(Swept::Down),
    List::Number(Swept::Rate),
    List::Clock,
    List::Layout,
    List::Joiner,
    List::Workload,
    List::ReadAt,
];

impl List {
    /// Returns the parameters with more than one value in `rows`. The cluster size is left out if it just follows the
    /// number of voters.
    pub(in crate::lab) fn varied_in(rows: &[&Row]) -> Vec<Self> {
        let all_vote =
            rows.iter().all(|it| it.totals.conditions.voters_wanted == Some(it.summary.nodes));
        let lists = LISTS.into_iter().filter(|list| !(all_vote && *list == SIZE));
        lists.filter(|list| list.values(rows).len() > 1).collect()
    }

    /// Returns the row's value as text, or `None` if the row does not depend on this parameter.
    pub(in crate::lab) fn value(self, row: &Row) -> Option<String> {
        let conditions = &row.totals.conditions;
        match self {
            Self::Mode => Some(row.level()),
            // An external store runs on its own servers and network.
            Self::Profile | Self::Number(Swept::Nodes) if conditions.store.is_some() => None,
            Self::Voters => conditions.voters_wanted.map(|it| counted(it, "voter")),
            Self::Strategy => (!row.is_strong() && conditions.external_system().is_none())
                .then(|| row.method().to_string()),
            Self::Profile => Some(printable(&row.summary.profile)),
            Self::Topology => row.names_topology.then(|| conditions.topology.to_string()),
            Self::Clock => row.names_clock.then(|| row.totals.clock.to_string()),
            Self::Layout => row.shape().map(|it| it.to_string()),
            Self::Workload => conditions.workload.map(|it| it.to_string()),
            Self::ReadAt => conditions.read_at.filter(|_| row.is_strong()).map(|it| it.to_string()),
            Self::Joiner => conditions.joiner.map(|it| format!("a {it}")),
            Self::Number(Swept::Down) => {
                // The scheduled faults, and then the number of random nodes that crash as the load begins.
                let faults = conditions.chosen_faults();
                let random = (conditions.down > 0 || faults.is_empty()).then_some(conditions.down);
                let chosen = faults.iter().map(|it| format!("{it:#} "));
                Some(chosen.chain(random.map(|it| format!("{it} "))).collect::<String>() + "down")
            }
            Self::Number(axis) if axis != Swept::Nodes && !row.swept.contains(&axis) => None,
            Self::Number(axis) => row.value(axis).map(|it| axis.label(it)),
        }
    }

    /// Returns the distinct values among `rows`, in the order in which they first occur.
    pub(in crate::lab) fn values(self, rows: &[&Row]) -> Vec<String> {
        let values = rows.iter().filter_map(|row| self.value(row));
        split_by(values, String::clone).into_iter().map(|it| it.0).collect()
    }

    /// By default, `compare` measures two values of some parameters. If `rows` have exactly these two, returns the one
    /// that the report's answer is about. `None` thus means that the parameter has one value, or that the user chose
    /// its values.
    pub(in crate::lab) fn primary_default(self, rows: &[&Row]) -> Option<&'static str> {
        let [primary_default, other] = match self {
            Self::Mode => ["eventual", "strong"],
            Self::Strategy => ["eager+push-pull", "push-pull"],
            Self::Profile => ["lan", "loopback"],
            SIZE => ["5 nodes", "3 nodes"],
            Self::Joiner => ["a returning node", "a new node"],
            _ => return None,
        };
        let values = self.values(rows);
        (values == [primary_default, other] || values == [other, primary_default])
            .then_some(primary_default)
    }
}
