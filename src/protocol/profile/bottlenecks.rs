//! Emulates the bottlenecks that several senders share: the medium, such as Wi-Fi, and each node's downlink.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{LinkState, Nodes, Ports, Profile};

/// A bottleneck on a packet's path: its rate limiter if it has one, the time on its clock, and how many times the
/// packet crosses it.
pub(crate) type BottleneckHop<'a> = (Option<&'a mut LinkState>, Duration, usize);

/// The rate limiters of the medium and of the downlinks.
#[derive(Debug, Default)]
pub(crate) struct SharedBottlenecks {
    medium: Option<LinkState>,
    wireless: Option<Nodes>,
    rates: Ports,
    downlinks: BTreeMap<usize, LinkState>,
    queue: Duration,
}

impl SharedBottlenecks {
    pub(crate) fn of(profile: &Profile) -> Self {
        let queue = profile.default.queue;
        Self {
            medium: profile.medium.map(|rate| LinkState::wire(rate, queue)),
            wireless: profile.wireless.clone(),
            rates: profile.downlinks.clone(),
            downlinks: BTreeMap::new(),
            queue,
        }
    }

    /// Returns how many times a packet crosses the medium. An unknown receiver counts as wired.
    pub(crate) fn crossings(&self, from: usize, to: Option<usize>) -> usize {
        let ends = [from].into_iter().chain(to);
        self.wireless.as_ref().map_or(1, |nodes| ends.filter(|it| nodes.contains(*it)).count())
    }

    /// Returns the shared bottlenecks on a packet's path: the medium and the receiver's downlink.
    pub(crate) fn hops(
        &mut self,
        from: usize,
        to: Option<usize>,
        now: Duration,
    ) -> [BottleneckHop<'_>; 2] {
        let (crossings, limited) =
            (self.crossings(from, to), to.and_then(|it| Some((it, self.rates.rate(it)?))));
        let downlink = limited.map(|(to, rate)| {
            self.downlinks.entry(to).or_insert_with(|| LinkState::wire(rate, self.queue))
        });
        [(self.medium.as_mut(), now, crossings), (downlink, now, 1)]
    }
}
