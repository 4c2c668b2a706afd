//! Finds the peer and the link with the longest median time from a write's issue to its arrival.

use std::collections::BTreeMap;
use std::time::Duration;

use super::session::ByPeer;
use crate::lab::results::record::History;

/// Enough for a steady median.
const SAMPLES_PER_LINK_MAX: usize = 1_000;

/// Delays by writer and receiver, over the runs of one configuration.
#[derive(Default)]
pub(super) struct Delays(BTreeMap<(usize, usize), Vec<Duration>>);

impl Delays {
    pub(super) fn add(&mut self, history: &History) {
        for (peer, arrivals) in &history.visible {
            for (write, arrived) in history.writes.iter().zip(arrivals) {
                let writer = write.planned.node;
                if let Some((issued, at)) = write.issued.zip(*arrived).filter(|_| writer != *peer) {
                    let samples = self.0.entry((writer, *peer)).or_default();
                    samples.push(at.saturating_sub(issued));
                    samples.truncate(SAMPLES_PER_LINK_MAX);
                }
            }
        }
    }

    /// Names both; `None` if no write reached another peer.
    pub(super) fn describe(self, names: &[String]) -> Option<String> {
        let mut by_peer: ByPeer<Vec<Duration>> = ByPeer::new();
        for ((_, peer), samples) in &self.0 {
            by_peer.entry(*peer).or_default().extend(samples);
        }
        let ((peer, peer_ms), ((from, to), link_ms)) = (slowest(by_peer)?, slowest(self.0)?);
        Some(format!(
            "slowest peer {} ({peer_ms:.2} ms), link {} to {} ({link_ms:.2} ms)",
            names[peer], names[from], names[to]
        ))
    }
}

/// The group with the greatest median, and that median in milliseconds.
fn slowest<K>(groups: BTreeMap<K, Vec<Duration>>) -> Option<(K, f64)> {
    let medians = groups.into_iter().map(|(key, mut samples)| {
        samples.sort_unstable();
        (key, samples[samples.len() / 2])
    });
    medians.max_by_key(|it| it.1).map(|(key, median)| (key, median.as_secs_f64() * 1e3))
}
