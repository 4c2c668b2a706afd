//! The wires that packets of several senders share: the medium, and each node's port in the receiving direction.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{LinkState, Nodes, Ports, Profile};

/// A wire if it is limited, the time on its clock, and how often a packet takes it.
pub(crate) type Passage<'a> = (Option<&'a mut LinkState>, Duration, usize);

#[derive(Debug, Default)]
pub(crate) struct Junction {
    medium: Option<LinkState>,
    wireless: Option<Nodes>,
    rates: Ports,
    downlinks: BTreeMap<usize, LinkState>,
    queue: Duration,
}

impl Junction {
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

    /// How often a packet takes the medium. An unknown receiver counts as wired.
    pub(crate) fn crossings(&self, from: usize, to: Option<usize>) -> usize {
        let ends = [from].into_iter().chain(to);
        self.wireless.as_ref().map_or(1, |nodes| ends.filter(|it| nodes.contains(*it)).count())
    }

    pub(crate) fn passages(
        &mut self,
        from: usize,
        to: Option<usize>,
        now: Duration,
    ) -> [Passage<'_>; 2] {
        let (crossings, limited) =
            (self.crossings(from, to), to.and_then(|it| Some((it, self.rates.rate(it)?))));
        let downlink = limited.map(|(to, rate)| {
            self.downlinks.entry(to).or_insert_with(|| LinkState::wire(rate, self.queue))
        });
        [(self.medium.as_mut(), now, crossings), (downlink, now, 1)]
    }
}
