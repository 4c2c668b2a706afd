//! Latency histograms of client commands. The Redis listener records them, and `/metrics` reads them.

use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;

/// Upper bounds in seconds, from a read in memory to a commit on slow links.
const BUCKETS: [f64; 19] = [
    0.00001, 0.000025, 0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05,
    0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// What a command does with keys. A pipeline has the greatest class of its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CommandClass {
    Other,
    Read,
    Write,
}

/// One histogram per [`CommandClass`]. Clones share their data.
#[derive(Clone, Debug)]
pub(crate) struct CommandLatency([Histogram; 3]);

impl Default for CommandLatency {
    fn default() -> Self {
        Self([(); 3].map(|()| Histogram::new(BUCKETS)))
    }
}

impl CommandLatency {
    pub(crate) fn observe(&self, class: CommandClass, latency: Duration) {
        self.0[class as usize].observe(latency.as_secs_f64());
    }

    /// Each class's label value and histogram.
    pub(crate) fn classes(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        ["other", "read", "write"].into_iter().zip(&self.0)
    }
}
