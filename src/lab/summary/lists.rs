//! The lists that a comparison ran through, found from its rows, so that a saved report has them too.

use std::cmp::Reverse;

use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::sweep::Swept;
use crate::text::{counted, printable};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::lab) enum List {
    Voters,
    /// Also the programs and stores.
    Mode,
    Strategy,
    Profile,
    Topology,
    Clock,
    Layout,
    Joiner,
    Workload,
    ReadAt,
    Number(Swept),
}

/// In the order in which the answer takes them.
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
    /// Those with more than one value.
    pub(in crate::lab) fn among(rows: &[Row]) -> Vec<Self> {
        LISTS.into_iter().filter(|list| list.values(rows).len() > 1).collect()
    }

    /// `None` if the row does not depend on this list.
    pub(in crate::lab) fn value(self, row: &Row) -> Option<String> {
        let conditions = &row.totals.conditions;
        match self {
            Self::Mode => Some(row.level()),
            Self::Profile | Self::Number(Swept::Nodes) if conditions.store.is_some() => None,
            Self::Voters => conditions.voters_wanted.map(|it| counted(it, "voter")),
            Self::Strategy => (!row.is_strong() && conditions.outsider().is_none())
                .then(|| row.method().to_string()),
            Self::Profile => Some(printable(&row.summary.profile)),
            Self::Topology => row.names_topology.then(|| conditions.topology.to_string()),
            Self::Clock => row.names_clock.then(|| row.totals.clock.to_string()),
            Self::Layout => row.shape().map(|it| it.to_string()),
            Self::Workload => conditions.workload.map(|it| it.to_string()),
            Self::ReadAt => conditions.read_at.filter(|_| row.is_strong()).map(|it| it.to_string()),
            Self::Joiner => conditions.joiner.map(|it| it.to_string()),
            Self::Number(Swept::Down) => {
                let faults = conditions.chosen_faults();
                let random = (conditions.down > 0 || faults.is_empty()).then_some(conditions.down);
                let chosen = faults.iter().map(|it| format!("{it:#} "));
                Some(chosen.chain(random.map(|it| format!("{it} "))).collect::<String>() + "down")
            }
            Self::Number(axis) if axis != Swept::Nodes && !row.swept.contains(&axis) => None,
            Self::Number(axis) => row.value(axis).map(|it| axis.label(it)),
        }
    }

    fn values(self, rows: &[Row]) -> Vec<String> {
        let values = rows.iter().filter_map(|row| self.value(row));
        split_by(values, String::clone).into_iter().map(|it| it.0).collect()
    }

    /// Whether it has the values that `compare` takes if the user lists none.
    pub(in crate::lab) fn is_default(self, rows: &[Row]) -> bool {
        let default = match self {
            Self::Mode => ["eventual", "strong"],
            Self::Strategy => ["eager+push-pull", "push-pull"],
            Self::Profile => ["loopback", "lan"],
            Self::Number(Swept::Nodes) => ["3 nodes", "5 nodes"],
            Self::Joiner => ["returning node", "new node"],
            _ => return false,
        };
        self.values(rows) == default
    }

    /// Whether it describes what a cluster must cope with, and not how it works.
    pub(super) fn is_condition(self) -> bool {
        matches!(self, Self::Profile | Self::Number(_))
            && !matches!(self, Self::Number(Swept::Fanout | Swept::Interval))
    }

    /// A row for each value, as alike as possible in the other lists.
    ///
    /// Of several such sets it takes one that refused writes, then the last conditions, which by default are the
    /// hardest, and the first value of every other list. Failures take the last mode, by default the one with a primary.
    pub(in crate::lab) fn rows(self, rows: &[Row]) -> Vec<&Row> {
        let others: Vec<_> = Self::among(rows).into_iter().filter(|it| *it != self).collect();
        let values: Vec<_> = others.iter().map(|list| list.values(rows)).collect();
        let place = |row| -> Vec<_> {
            let own = others.iter().map(|list| list.value(row));
            own.zip(&values)
                .map(|(own, all)| all.iter().position(|it| Some(it) == own.as_ref()))
                .collect()
        };
        let placed = rows.iter().filter_map(|row| Some((self.value(row)?, row, place(row))));
        let by_value = split_by(placed, |it| it.0.clone());
        let around = |centre: &[Option<usize>]| {
            let distance = |place: &[Option<usize>]| {
                place
                    .iter()
                    .zip(centre)
                    .filter(|(a, b)| a.zip(**b).is_some_and(|(a, b)| a != b))
                    .count()
            };
            let nearest = by_value.iter().filter_map(|(_, all)| {
                all.iter().map(|it| (distance(&it.2), it.1)).min_by_key(|it| it.0)
            });
            let (distances, rows): (Vec<_>, Vec<_>) = nearest.unzip();
            let conditions = others.iter().zip(centre).filter(|it| {
                it.0.is_condition() || (self, *it.0) == (Self::Number(Swept::Down), Self::Mode)
            });
            let rank = (
                distances.iter().sum::<usize>(),
                Reverse(rows.iter().any(|row| row.refused() > 0)),
                Reverse(conditions.map(|it| *it.1).collect::<Vec<_>>()),
            );
            (rank, rows)
        };
        let sets = by_value.iter().flat_map(|it| &it.1).map(|it| around(&it.2));
        sets.min_by(|one, other| one.0.cmp(&other.0)).map(|it| it.1).unwrap_or_default()
    }
}
