//! Emulates the bottlenecks that several senders share in a network profile: the *medium*, such as Wi-Fi, and each
//! node's *downlink*, which limits its total receive rate. Each bottleneck is a `LinkState` that only limits the rate.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{LinkState, Nodes, Ports, Profile};

/// A bottleneck on a packet's path, as (its rate limiter if it has one, the present time on that limiter's clock, how
/// many times the packet crosses it).
pub(crate) type BottleneckHop<'a> = (Option<&'a mut LinkState>, Duration, usize);

/// The rate limiters of the medium and of the downlinks.
#[derive(Debug, Default)]
pub(crate) struct SharedBottlenecks {
    medium: Option<LinkState>,
    /// The nodes that use the medium. With `None`, every packet crosses the medium once.
    wireless: Option<Nodes>,
    /// Each node's receive rate.
    downlink_rates: Ports,
    /// The limiter of each downlink, or `None` if it is unlimited. It is looked up for the node's first packet.
    downlinks: BTreeMap<usize, Option<LinkState>>,
    /// The longest that a packet may wait at a limiter before it is dropped.
    queue_wait_max: Duration,
}

impl SharedBottlenecks {
    pub(crate) fn of(profile: &Profile) -> Self {
        let queue_wait_max = profile.default.queue;
        Self {
            medium: profile.medium.map(|rate| LinkState::rate_limiter(rate, queue_wait_max)),
            wireless: profile.wireless.clone(),
            downlink_rates: profile.downlinks.clone(),
            downlinks: BTreeMap::new(),
            queue_wait_max,
        }
    }

    /// Returns how many times a packet crosses the medium: once for each wireless end, or just once if the profile
    /// names no wireless nodes. An unknown receiver counts as wired.
    pub(crate) fn crossings(&self, from: usize, to: Option<usize>) -> usize {
        let ends = [from].into_iter().chain(to);
        self.wireless.as_ref().map_or(1, |nodes| ends.filter(|node| nodes.contains(*node)).count())
    }

    /// Returns the shared bottlenecks on a packet's path: the medium and the receiver's downlink.
    pub(crate) fn hops(
        &mut self,
        from: usize,
        to: Option<usize>,
        now: Duration,
    ) -> [BottleneckHop<'_>; 2] {
        let crossings = self.crossings(from, to);
        let limiter = |to: &usize| {
            Some(LinkState::rate_limiter(self.downlink_rates.rate(*to)?, self.queue_wait_max))
        };
        let downlink =
            to.and_then(|to| self.downlinks.entry(to).or_insert_with_key(limiter).as_mut());
        [(self.medium.as_mut(), now, crossings), (downlink, now, 1)]
    }
}
