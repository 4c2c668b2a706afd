//! Selects and labels the rows, columns and curves of a `compare` report's tables and charts.
//!
//! A `Row` is the repeated runs of one configuration, and a `Metric` is a column. A `Topic` defines one table with its
//! chart. A `View` is a topic with the rows that it shows, which may have several network profiles and cluster sizes.

use crate::lab::summary::criteria::Quantity::P99;
use crate::lab::summary::criteria::{CONFLICTS, Metric};
use crate::lab::summary::lists::{CLUSTER_SIZE, NODES_DOWN, Parameter};
use crate::lab::summary::row::{Row, split_by};
use crate::lab::summary::sweep::Swept;

const CONFLICTS_NOTE: &str = "Conflicts are writes that were discarded for a concurrent write to their key. A write \
    that its own side had already overwritten is not counted.";

/// The definition of one table and its chart.
#[derive(Clone, Copy)]
pub(in crate::lab) struct Topic {
    pub(super) title: &'static str,
    /// Whether a row belongs to the topic. The second argument is all rows.
    pub(super) includes_row: fn(&Row, &[&Row]) -> bool,
    /// Chooses the columns, given the topic's rows.
    pub(super) columns: fn(&[&Row]) -> &'static [Metric],
    pub(in crate::lab) plot: Plot,
    /// How to read the table.
    pub(super) note: &'static str,
}

/// The kind of chart.
#[derive(Clone, Copy)]
pub(in crate::lab) enum Plot {
    /// A bar for each cell of the table.
    Bars,
    /// The bars, and where the time of a write goes.
    BarsWithAccounts,
    /// The bars, whose figures the terminal's general table of layouts has too.
    Layouts,
    /// A recorded write in each mode, or else as `Faults`. The terminal's general table of modes has the figures.
    Modes,
    /// The machines during a fault, or else the bars.
    Faults,
    /// The machines during a fault, the bars, and a chart of the write latency over the course of a run.
    BarsWithLatencyTimeline,
    /// A chart for each metric, against a swept numeric parameter.
    Curves(Swept, &'static [Metric]),
    /// A chart of one measured time against the cluster size, with calculated times for comparison.
    VersusCalculated(Metric, &'static [Metric]),
}

/// A topic with the rows that it shows.
pub(in crate::lab) struct View<'a> {
    pub(in crate::lab) topic: Topic,
    /// Never empty.
    pub(in crate::lab) rows: Vec<&'a Row>,
}

/// Rows that differ only in a swept value, each with that value, in ascending order.
pub(in crate::lab) type Curve<'a> = Vec<(f64, &'a Row)>;

impl Topic {
    /// Returns the parameter on the chart's x axis, or `None` for a bar chart.
    pub(in crate::lab) fn axis(&self) -> Option<Swept> {
        match self.plot {
            Plot::Curves(axis, _) => Some(axis),
            Plot::VersusCalculated(..) => Some(Swept::Nodes),
            _ => None,
        }
    }
}

impl<'a> View<'a> {
    /// Returns the topic's views of `rows`, omitting empty ones.
    ///
    /// By default `compare` measures two network profiles (`lan`, `loopback`) and two cluster sizes (5, 3). The first
    /// of each pair is the *headline value*, on which the answer reports. If the rows have exactly such a default pair,
    /// they are split by it. With both pairs there are thus four views, and the one for `lan` with 5 nodes comes first.
    /// Values that the user chose stay together in one view.
    pub(super) fn all(topic: Topic, rows: &[&'a Row]) -> Vec<Self> {
        let compares_sizes = topic.axis() == Some(Swept::Nodes)
            || rows.iter().any(|row| row.conditions.voters_wanted.is_some());
        // A topic that compares sizes or voters needs all sizes in one view.
        let parameters =
            [Parameter::Profile].into_iter().chain((!compares_sizes).then_some(CLUSTER_SIZE));
        let headlines = Vec::from_iter(
            parameters.filter_map(|parameter| Some((parameter, parameter.headline_value(rows)?))),
        );
        // The key has one letter per parameter: `a` if the row has the headline value, or else `b`.
        let sort_key = |row: &&'a Row| -> String {
            let letters = headlines.iter().map(|(parameter, headline)| {
                if parameter.value(row).as_deref() == Some(*headline) { 'a' } else { 'b' }
            });
            letters.collect()
        };
        let mut groups = split_by(rows.iter().copied(), sort_key);
        groups.sort_by(|(one, _), (other, _)| one.cmp(other));
        let to_view = |(_, group): (String, Vec<&'a Row>)| {
            let is_on_axis =
                |row: &Row| topic.axis().is_none_or(|axis| row.swept_value(axis).is_some());
            let included = group
                .iter()
                .copied()
                .filter(|row| (topic.includes_row)(row, &group) && is_on_axis(row));
            Some(Self { topic, rows: included.collect() }).filter(|view| !view.rows.is_empty())
        };
        groups.into_iter().filter_map(to_view).collect()
    }

    /// Returns the topic's title, followed by the profile, cluster size and failed nodes that all rows share.
    pub(in crate::lab) fn title(&self) -> String {
        self.title_with(None)
    }

    /// Returns the title with one more qualifier, if there is one.
    pub(in crate::lab) fn title_with(&self, qualifier: Option<&str>) -> String {
        let shared_value = |parameter: &Parameter| {
            parameter.label(&self.rows).filter(|_| !self.varies(*parameter))
        };
        let mut qualifiers: Vec<_> =
            [Parameter::Profile, CLUSTER_SIZE].iter().filter_map(shared_value).collect();
        qualifiers.extend(shared_value(&NODES_DOWN).filter(|_| self.rows[0].conditions.down > 0));
        qualifiers.extend(qualifier.map(str::to_owned));
        if qualifiers.is_empty() {
            self.topic.title.to_owned()
        } else {
            format!("{} ({})", self.topic.title, qualifiers.join(", "))
        }
    }

    /// Whether the report's general tables already show this view's columns.
    pub(in crate::lab) fn is_in_general_tables(&self) -> bool {
        matches!(self.topic.plot, Plot::Modes | Plot::Layouts)
    }

    /// Whether the rows of this view differ in `parameter`.
    fn varies(&self, parameter: Parameter) -> bool {
        let first = parameter.value(self.rows[0]);
        self.rows.iter().any(|row| parameter.value(row) != first)
    }

    /// Returns the curves along `axis`, each with its label. Rows whose labels differ only in `axis` form one curve.
    pub(in crate::lab) fn curves(&self, axis: Swept) -> Vec<(String, Curve<'a>)> {
        let points = self.rows.iter().filter_map(|row| Some((row.swept_value(axis)?, *row)));
        let mut curves = split_by(points, |(_, row)| {
            row.label_without_layout(Some(axis))
                + &row.layout_suffix()
                + &self.profile_and_size_suffix(row, Some(axis))
        });
        for (_, curve) in &mut curves {
            curve.sort_by(|(one, _), (other, _)| one.total_cmp(other));
        }
        curves
    }

    /// Returns a label suffix with the profile and the cluster size, where they vary. The size is omitted if `axis` or
    /// the number of voters already shows it.
    fn profile_and_size_suffix(&self, row: &Row, axis: Option<Swept>) -> String {
        let is_size_shown =
            axis == Some(Swept::Nodes) || row.conditions.voters_wanted == Some(row.nodes);
        let parameters = if is_size_shown {
            &[Parameter::Profile][..]
        } else {
            &[Parameter::Profile, CLUSTER_SIZE]
        };
        let values =
            parameters.iter().filter(|it| self.varies(**it)).filter_map(|it| it.value(row));
        values.fold(String::new(), |all, value| format!("{all}, {value}"))
    }

    /// Returns a label that distinguishes a row from the others in this view.
    pub(in crate::lab) fn row_label(&self, row: &Row) -> String {
        self.series_label(row) + &row.voters_suffix() + row.incomplete_suffix()
    }

    /// Returns the part of `row_label` that names the configuration.
    pub(in crate::lab) fn series_label(&self, row: &Row) -> String {
        row.variant_label() + &self.profile_and_size_suffix(row, None)
    }

    /// Returns the metrics that are shown for each row: the topic's columns, a p99 beside each median that would hide a
    /// long tail, and the conflicts if there were any.
    pub(in crate::lab) fn metrics(&self) -> Vec<Metric> {
        let columns = (self.topic.columns)(&self.rows).iter();
        let with_tails =
            columns.flat_map(|it| [Some(*it), it.tail_percentile_if_notable(&self.rows)]);
        let mut metrics = Vec::from_iter(with_tails.flatten());
        metrics.dedup_by(|a, b| matches!(a.quantity, P99(_)) && a.quantity == b.quantity);
        metrics.extend(self.has_conflicts().then_some(CONFLICTS));
        metrics
    }

    /// Returns the note on how to read the table.
    pub(in crate::lab) fn note(&self) -> String {
        if self.has_conflicts() {
            format!("{} {CONFLICTS_NOTE}", self.topic.note)
        } else {
            self.topic.note.to_owned()
        }
    }

    fn has_conflicts(&self) -> bool {
        self.rows.iter().any(|row| row.has_conflicts())
    }
}
