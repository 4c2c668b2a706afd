//! The *questions* that `compare` answers: named experiments such as `compare failover`. Each has a file with its
//! default flags, rows, columns and chart, and with the code that generates its *answer*, a few sentences that sum up
//! the results. `compare lecture` runs all of them.
//!
//! A report has one `Row` per configuration, which contains its repeated runs. A `Parameter` is something in which rows
//! can differ, such as the cluster size with `--nodes 3,5`.
//!
//! An answer has at most three sentences of about 30 words, one picture and two notes (see `notes`). It reports the
//! measured rows even where they contradict the textbook result.
//!
//! The module `choice` selects the question that fits a report's rows, and `throughput` does so for `--peak`. Rows that
//! fit no question get the tables and charts of the module `topics`. If the user varied at most two parameters, the
//! module `sweep` writes an answer for such rows, with one ratio for each parameter.

mod attached;
pub(super) mod choice;
mod clocks;
mod failover;
mod gossip;
pub(super) mod history;
mod layouts;
mod losses;
mod modes;
pub(super) mod notes;
mod operations;
mod partition;
mod pictures;
mod reads;
mod recovery;
mod scale_out;
mod scale_up;
mod sweep;
#[cfg(test)]
mod tests;
pub(super) mod throughput;
mod topics;
pub(super) mod view;
mod voters;

use self::throughput::PeakStudy;
use self::view::Topic;
use crate::lab::plan::config::{CompareConfig, Consistency};
use crate::lab::summary::criteria::Metric;
use crate::lab::summary::lists::Parameter;
use crate::lab::summary::row::Row;

/// All questions, in the lecture's order.
pub(crate) const LECTURE: [&Question; 13] = [
    &scale_up::QUESTION,
    &scale_out::QUESTION,
    &layouts::QUESTION,
    &modes::QUESTION,
    &gossip::QUESTION,
    &partition::QUESTION,
    &clocks::QUESTION,
    &pictures::QUESTION,
    &failover::QUESTION,
    &reads::QUESTION,
    &operations::QUESTION,
    &recovery::QUESTION,
    &voters::QUESTION,
];

/// A named experiment: how to run it, and how to report on it.
pub(crate) struct Question {
    /// The word after `compare` on the command line.
    pub(crate) name: &'static str,
    /// The default flags of `compare`, separated by spaces, with `=` before each value.
    default_flags: &'static str,
    pub(crate) attach: Attach,
    /// The extra flags that the question needs on a saved profile of a cluster's network.
    replay_flags: &'static str,
    experiment: Experiment,
    /// Replaces the experiment's study on a running cluster.
    attached_study: Option<Study>,
    /// The metric in which the ends of a list are compared, and its name. Without one, the rows determine it.
    ends_metric: Option<(Metric, &'static str)>,
    /// Applies the defaults that depend on the network profiles. It is told whether the user gave `--deadline`.
    pub(crate) adjust: fn(&mut CompareConfig, bool),
    /// The modes for which a note says how to measure them too, if a running cluster was in the other one.
    hinted_modes: &'static [Consistency],
    /// Whether a node fails while it has clients, and the answer describes the pause. On a running cluster the user
    /// must make it fail. Otherwise the default `--strategies` add plain rounds as a *contrast*, whose rows are exempt
    /// from the fixed bounds of `--fail-if`, and may be missing in a baseline.
    pub(crate) fails_node: bool,
    /// Whether the network is cut in two. The answer then has the figures of refused and discarded writes, so that no
    /// remark need follow.
    pub(crate) cuts_network: bool,
    /// Whether only eventual mode can answer the question.
    pub(crate) needs_gossip: bool,
    /// Whether partitioned layouts are also measured with clients that do not know the slots.
    pub(crate) adds_plain_clients: bool,
}

/// Whether a question can be measured on a running cluster (`--attach`).
#[derive(Clone, Copy)]
pub(crate) enum Attach {
    /// It can, and these replace its default flags.
    WithFlags(&'static str),
    /// It cannot, for this reason, which is phrased to follow "because".
    Refused(&'static str),
}

/// The kind of load that a question runs, with the code that reports on it.
enum Experiment {
    /// Clients send requests at a given rate, and latencies are measured.
    FixedRate(Study),
    /// Clients send as fast as they get replies (`--peak`), and the rate is measured.
    PeakThroughput(PeakStudy),
}

/// How a question about a load at a fixed rate is reported.
struct Study {
    /// The report's table and chart.
    topic: Topic,
    /// The parameters whose values the answer compares. The rows that are passed to `answer` agree in every other
    /// parameter.
    compared_parameters: &'static [Parameter],
    /// Generates the answer's sentences from at least one row, or returns `None` if the rows cannot answer the
    /// question. Sentences begin in lower case, so that a phrase with the fixed parameter values can precede them.
    answer: Answerer,
}

type Answerer = fn(&[&Row]) -> Option<Vec<String>>;

impl Question {
    /// The base of a question's definition: it has no name, no flags and no rule of its own.
    const fn new(experiment: Experiment) -> Self {
        Self {
            name: "",
            default_flags: "",
            attach: Attach::WithFlags(""),
            replay_flags: "",
            experiment,
            attached_study: None,
            ends_metric: None,
            adjust: |_, _| {},
            hinted_modes: &[],
            fails_node: false,
            needs_gossip: false,
            cuts_network: false,
            adds_plain_clients: false,
        }
    }

    const fn fixed_rate(topic: Topic, compared: &'static [Parameter], answer: Answerer) -> Self {
        Self::new(Experiment::FixedRate(Study { topic, compared_parameters: compared, answer }))
    }

    pub(crate) fn by_name(name: &str) -> Option<&'static Self> {
        LECTURE.into_iter().find(|it| it.name == name)
    }

    /// Returns the default flags, which differ for a running cluster (`--attach`).
    pub(crate) fn default_flags(&self, is_attached: bool) -> &'static str {
        match self.attach {
            Attach::WithFlags(flags) if is_attached => flags,
            _ => self.default_flags,
        }
    }

    /// Returns a command that runs this question without `--attach`. It simulates the network that `link test --save
    /// ours.toml` has measured, unless the question is about peak throughput.
    pub(crate) fn replay_command(&self) -> String {
        let links = if self.is_peak() { "" } else { " --simulate --profiles ours.toml" };
        format!("quorumor compare {}{links} {}", self.name, self.replay_flags).trim_end().to_owned()
    }

    /// Whether machines are away during the load, and the answer describes the effect.
    pub(crate) fn has_outage(&self) -> bool {
        self.fails_node || self.cuts_network
    }

    pub(crate) fn title(&self) -> &'static str {
        match &self.experiment {
            Experiment::FixedRate(study) => study.topic.title,
            Experiment::PeakThroughput(study) => study.title,
        }
    }

    /// Whether the question measures peak throughput. That depends on CPU time, which the simulator does not model.
    pub(crate) fn is_peak(&self) -> bool {
        self.study().is_none()
    }

    fn study(&self) -> Option<&Study> {
        match &self.experiment {
            Experiment::FixedRate(study) => Some(study),
            Experiment::PeakThroughput(_) => None,
        }
    }
}

/// Capitalizes sentences, after prefixing the first with `fixed_phrase`. That phrase names the fixed parameter values,
/// as in "with 8 nodes", or is empty. A sentence that has the phrase already does not get it again.
fn with_fixed_phrase(fixed_phrase: &str, mut sentences: Vec<String>) -> Vec<String> {
    let words = fixed_phrase.trim_start_matches("in ");
    let has_phrase = |first: &str| first.contains(fixed_phrase) || first.starts_with(words);
    if let Some(first) = sentences.first_mut().filter(|first| !has_phrase(first)) {
        *first = format!("{fixed_phrase}, {first}");
    }
    sentences.iter_mut().filter_map(|it| it.get_mut(..1)).for_each(str::make_ascii_uppercase);
    sentences
}

/// Returns the first eventual-mode row and the first strong-mode row.
fn first_row_per_mode<'a>(rows: &[&'a Row]) -> [Option<&'a Row>; 2] {
    [false, true].map(|is_strong| rows.iter().copied().find(|it| it.is_strong() == is_strong))
}
