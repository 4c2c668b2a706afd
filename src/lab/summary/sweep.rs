//! The numeric parameters that a comparison can *sweep*, which means measure at several values. Each can be a chart's
//! axis. This file reads their values from a run, and names them for reports.

use crate::lab::format::plain;
use crate::lab::plan::config::Consistency;
use crate::lab::results::run::Run;

/// A numeric parameter that a comparison can sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::lab) enum Swept {
    /// The writes that a node misses before it catches up.
    MissedWrites,
    Fanout,
    /// The time between anti-entropy rounds.
    Interval,
    /// The packet loss.
    Loss,
    /// The number of nodes that crash as the load begins.
    Down,
    Rate,
    /// The cluster size. Reports show it beside the profile, so `Swept::labelled_in` never returns it.
    Nodes,
}

/// The names of a swept parameter in a report.
pub(in crate::lab) struct Titles {
    /// Its column in the wide table.
    pub(in crate::lab) table_column: &'static str,
    pub(in crate::lab) chart_axis: &'static str,
    /// The question that a chart along it answers.
    pub(in crate::lab) question: &'static str,
}

impl Swept {
    /// Returns the parameters that a row's label must name: those that differ between `runs`. Missed writes, packet
    /// loss and crashed nodes are named even if all runs have the same value, provided that they were asked for.
    pub(in crate::lab) fn labelled_in(runs: &[Run]) -> Vec<Self> {
        let needs_label = |axis: &Self| {
            // Classic (synchronous) rounds have another default fan-out, so compare only runs of the same kind.
            let varies_among = |is_classic| {
                let same_kind = runs.iter().filter(|run| run.conditions.classic == is_classic);
                let mut values = same_kind.filter_map(|run| axis.value(run));
                values.next().is_some_and(|first| values.any(|it| it != first))
            };
            let first_value = runs.iter().find_map(|run| axis.value(run));
            let is_not_default = match axis {
                Self::MissedWrites | Self::Loss => first_value.is_some(),
                Self::Down => first_value > Some(0.0),
                _ => false,
            };
            [true, false].into_iter().any(varies_among) || is_not_default
        };
        let all =
            [Self::MissedWrites, Self::Fanout, Self::Interval, Self::Loss, Self::Down, Self::Rate];
        all.into_iter().filter(needs_label).collect()
    }

    /// Returns the run's value, or `None` if the run does not depend on this axis.
    pub(in crate::lab) fn value(self, run: &Run) -> Option<f64> {
        let conditions = &run.conditions;
        let uses_gossip = run.consistency == Consistency::Eventual && conditions.program.is_none();
        let uses_fanout = uses_gossip && conditions.has_fanout(run.eager);
        match self {
            Self::MissedWrites => conditions.joiner.map(|_| run.writes as f64),
            Self::Fanout => uses_fanout.then_some(run.fanout as f64),
            Self::Interval => uses_gossip.then_some(run.interval_ms),
            Self::Loss => conditions.loss_percent,
            Self::Down => Some(conditions.down as f64),
            Self::Rate => Some(run.rate),
            Self::Nodes => Some(run.nodes as f64),
        }
    }

    /// Formats a value for a row's name.
    pub(in crate::lab) fn label(self, value: f64) -> String {
        let value = plain(value);
        match self {
            Self::MissedWrites => format!("{value} missed"),
            Self::Fanout => format!("fan-out {value}"),
            Self::Interval => format!("rounds every {value} ms"),
            Self::Loss => format!("{value} % loss"),
            Self::Down => format!("{value} down"),
            Self::Rate => format!("{value} writes/s"),
            Self::Nodes => format!("{value} node{}", if value == "1" { "" } else { "s" }),
        }
    }

    pub(in crate::lab) fn titles(self) -> Titles {
        let (table_column, chart_axis, question) = match self {
            Self::MissedWrites => {
                ("missed", "Writes missed (log scale)", "How long does a node take to catch up?")
            }
            Self::Fanout => ("fanout", "Fan-out (log scale)", "Which fan-out is best?"),
            Self::Interval => (
                "interval",
                "Time between rounds (ms, log scale)",
                "How often should nodes gossip?",
            ),
            Self::Loss => ("loss %", "Packet loss (%)", "What does packet loss cost?"),
            Self::Down => {
                ("down", "Nodes that crash as the load begins", "What do crashed nodes cost?")
            }
            Self::Rate => ("rate", "Writes per second (log scale)", "What does more load cost?"),
            Self::Nodes => {
                ("nodes", "Nodes (log scale)", "How does convergence grow with the cluster?")
            }
        };
        Titles { table_column, chart_axis, question }
    }
}
