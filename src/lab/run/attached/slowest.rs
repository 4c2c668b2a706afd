//! Finds the slowest peer and link of a running cluster, for the report of `compare --attach`: those whose median time
//! from a write's issue to its arrival is clearly the longest.

use std::collections::BTreeMap;
use std::time::Duration;

use super::session::ByPeer;
use crate::lab::results::record::History;

/// The most delays that are kept per link, which is enough for a steady median.
const SAMPLES_PER_LINK_MAX: usize = 1_000;

/// A median is clearly the slowest if it exceeds `CLEAR_FACTOR` times the next one, plus `CLEAR_MARGIN`.
const CLEAR_FACTOR: f64 = 1.5;
const CLEAR_MARGIN: Duration = Duration::from_millis(1);

/// The times from a write's issue to its arrival, by (writer, receiver), over the runs of one point.
#[derive(Default)]
pub(super) struct Delays(BTreeMap<(usize, usize), Vec<Duration>>);

impl Delays {
    /// Adds the delays of one run.
    pub(super) fn add(&mut self, history: &History) {
        for (peer, arrivals) in &history.arrivals_by_node {
            for (write, arrived) in history.writes.iter().zip(arrivals) {
                let writer = write.planned.node;
                if let Some((issued, at)) =
                    write.issued_at.zip(*arrived).filter(|_| writer != *peer)
                {
                    let samples = self.0.entry((writer, *peer)).or_default();
                    samples.push(at.saturating_sub(issued));
                    samples.truncate(SAMPLES_PER_LINK_MAX);
                }
            }
        }
    }

    /// Names the slowest peer and link. Returns `None` if no peer is clearly the slowest.
    pub(super) fn describe(self, names: &[String]) -> Option<String> {
        let mut by_peer: ByPeer<Vec<Duration>> = ByPeer::new();
        for ((_, peer), samples) in &self.0 {
            by_peer.entry(*peer).or_default().extend(samples);
        }
        let (peer, ms) = slowest(by_peer)?;
        let link = slowest(self.0).map(|((from, to), ms)| {
            format!(", link {} to {} ({ms:.2} ms)", names[from], names[to])
        });
        Some(format!("slowest peer {} ({ms:.2} ms){}", names[peer], link.unwrap_or_default()))
    }
}

/// The group with clearly the greatest median, and that median in milliseconds.
fn slowest<K>(groups: BTreeMap<K, Vec<Duration>>) -> Option<(K, f64)> {
    let medians = groups.into_iter().map(|(key, mut samples)| {
        samples.sort_unstable();
        (key, samples[samples.len() / 2])
    });
    let mut medians = Vec::from_iter(medians);
    medians.sort_by_key(|(_, median)| *median);
    let (key, median) = medians.pop()?;
    let (_, next) = medians.pop()?;
    (median > next.mul_f64(CLEAR_FACTOR) + CLEAR_MARGIN)
        .then_some((key, median.as_secs_f64() * 1e3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clearly_slowest_peer_is_named() {
        let slowest_of_three = |third_ms| {
            slowest(BTreeMap::from(
                [1, 10, third_ms].map(|ms| (ms, vec![Duration::from_millis(ms)])),
            ))
        };
        assert_eq!([slowest_of_three(12), slowest_of_three(20)], [None, Some((20, 20.0))]);
    }
}
