//! Finds which parameters a comparison varied, because their flags got a list of values, as in `--nodes 3,5`.
//!
//! The values are derived from the rows (each the repeated runs of one configuration) and not from the flags, so this
//! also works for a saved report.

use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::sweep::Swept;
use crate::text::{counted, printable};

/// Something in which the rows of a comparison can differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::lab) enum Parameter {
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

pub(in crate::lab) const CLUSTER_SIZE: Parameter = Parameter::Number(Swept::Nodes);
pub(in crate::lab) const NODES_DOWN: Parameter = Parameter::Number(Swept::Down);

const ALL_PARAMETERS: [Parameter; 17] = [
    Parameter::Voters,
    Parameter::Mode,
    Parameter::Strategy,
    Parameter::Profile,
    Parameter::Number(Swept::Nodes),
    Parameter::Number(Swept::MissedWrites),
    Parameter::Topology,
    Parameter::Number(Swept::Fanout),
    Parameter::Number(Swept::Interval),
    Parameter::Number(Swept::Loss),
    Parameter::Number(Swept::Down),
    Parameter::Number(Swept::Rate),
    Parameter::Clock,
    Parameter::Layout,
    Parameter::Joiner,
    Parameter::Workload,
    Parameter::ReadAt,
];

impl Parameter {
    /// Returns the parameters with more than one value in `rows`. The cluster size is left out if it just follows the
    /// number of voters.
    pub(in crate::lab) fn varied_in(rows: &[&Row]) -> Vec<Self> {
        let all_vote = rows.iter().all(|it| it.conditions.voters_wanted == Some(it.nodes));
        let candidates = ALL_PARAMETERS
            .into_iter()
            .filter(|parameter| !(all_vote && *parameter == CLUSTER_SIZE));
        candidates.filter(|parameter| parameter.values(rows).len() > 1).collect()
    }

    /// Returns the row's value as text, or `None` if the row does not depend on this parameter.
    pub(in crate::lab) fn value(self, row: &Row) -> Option<String> {
        let conditions = &row.conditions;
        match self {
            Self::Mode => Some(row.mode_name()),
            // An external store runs on its own servers and network.
            Self::Profile | Self::Number(Swept::Nodes) if conditions.store.is_some() => None,
            Self::Voters => conditions.voters_wanted.map(|it| counted(it, "voter")),
            Self::Strategy => (!row.is_strong() && conditions.external_system().is_none())
                .then(|| row.gossip_method().to_string()),
            Self::Profile => Some(printable(&row.profile)),
            Self::Topology => row.shows_topology.then(|| conditions.topology.to_string()),
            Self::Clock => row.shows_clock.then(|| row.clock.to_string()),
            Self::Layout => row.shape().map(|it| it.to_string()),
            Self::Workload => conditions.workload.map(|it| it.to_string()),
            Self::ReadAt => conditions.read_at.filter(|_| row.is_strong()).map(|it| it.to_string()),
            Self::Joiner => conditions.joiner.map(|it| format!("a {it}")),
            Self::Number(Swept::Down) => Some(nodes_down(row, true)),
            Self::Number(axis) if axis != Swept::Nodes && !row.swept_axes.contains(&axis) => None,
            Self::Number(axis) => row.swept_value(axis).map(|it| axis.label(it)),
        }
    }

    /// Returns the value that `rows` share, for display. Unlike `value`, it names a primary only if a row has one.
    pub(in crate::lab) fn label(self, rows: &[&Row]) -> Option<String> {
        match self {
            NODES_DOWN => Some(nodes_down(rows.first()?, rows.iter().any(|it| it.is_strong()))),
            _ => rows.iter().find_map(|row| self.value(row)),
        }
    }

    /// Returns a value with its preposition, such as "on wan" or "with 8 nodes".
    pub(in crate::lab) fn phrase(self, value: &str) -> String {
        match self {
            Self::Profile => format!("on {value}"),
            Self::Mode => format!("in {value} mode"),
            _ => format!("with {value}"),
        }
    }

    /// Returns the distinct values among `rows`, in the order in which they first occur.
    pub(in crate::lab) fn values(self, rows: &[&Row]) -> Vec<String> {
        let values = rows.iter().filter_map(|row| self.value(row));
        split_by(values, String::clone).into_iter().map(|(value, _)| value).collect()
    }

    /// By default, `compare` measures two values of some parameters, such as 3 and 5 nodes. If `rows` have exactly
    /// these two, returns the *headline value*: the one that the report's answer is about. For a parameter that varies,
    /// `None` thus means that its values were chosen by the user or by a question.
    pub(in crate::lab) fn headline_value(self, rows: &[&Row]) -> Option<&'static str> {
        let [headline, other] = match self {
            Self::Mode => ["eventual", "strong"],
            Self::Strategy => ["eager+push-pull", "push-pull"],
            Self::Profile => ["lan", "loopback"],
            CLUSTER_SIZE => ["5 nodes", "3 nodes"],
            Self::Joiner => ["a returning node", "a new node"],
            _ => return None,
        };
        let values = self.values(rows);
        (values == [headline, other] || values == [other, headline]).then_some(headline)
    }
}

/// Names the scheduled faults, and then the number of random nodes that crash as the load begins.
fn nodes_down(row: &Row, has_primary: bool) -> String {
    match (row.faults_label(has_primary), row.conditions.down) {
        (faults, 0) if !faults.is_empty() => faults + "down",
        (faults, count) => format!("{faults}{count} down"),
    }
}
