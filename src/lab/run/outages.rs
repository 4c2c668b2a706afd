//! Injects the scheduled node failures (`Fault`s) of a `compare` run. A failed node is cut off from the network, and
//! may return later.
//!
//! A fault names either a node, or whichever node is the primary when it starts. Clients must know in advance which
//! nodes to avoid, so the *victim* of such a fault is first predicted, and corrected when the fault starts.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::lab::plan::point::Point;
use crate::lab::results::placement::Placement;
use crate::lab::run::testbed::Testbed;
use crate::lock::Mutex;
use crate::protocol::profile::Fault;

/// Each fault with its victim's number in the testbed.
pub(in crate::lab) struct Outages(Mutex<Vec<(usize, Fault)>>);

/// Predicts the victim of each fault, assuming that the primary is always the first of `replicas` that is up.
pub(crate) fn victims(mut faults: Vec<Fault>, replicas: &[usize]) -> Vec<(usize, Fault)> {
    faults.sort_by_key(|it| (it.start, it.node.is_none()));
    let mut hit = Vec::new();
    for fault in faults {
        let first_up = || replicas.iter().copied().find(|it| !is_down(&hit, *it, fault.start));
        let node = fault.node.or_else(first_up);
        hit.extend(node.map(|node| (node, fault)));
    }
    hit
}

fn is_down(faults: &[(usize, Fault)], node: usize, at: Duration) -> bool {
    faults.iter().any(|(victim, fault)| *victim == node && fault.covers(at))
}

impl Outages {
    /// Schedules the point's faults. `testbed_numbers` maps each node's number in the profile to its number in the
    /// testbed. The nodes in `down` stay down for the whole run.
    pub(in crate::lab) fn new(
        point: &Point,
        testbed_numbers: &[usize],
        placement: &Placement,
        down: &[usize],
    ) -> Self {
        let mut faults = point.conditions.chosen_faults();
        faults.retain(|it| {
            it.node.is_none_or(|at| nodes.get(at).is_some_and(|it| !down.contains(it)))
        });
        faults.iter_mut().for_each(|it| it.node = it.node.map(|at| nodes[at]));
        let mut replicas = [&nodes[..1], &placement.shards[0].replicas].concat();
        replicas.retain(|it| !down.contains(it));
        Self(Mutex::new(victims(faults, &replicas)))
    }

    /// Whether a node has not failed, and is not expected to.
    pub(in crate::lab) fn stays_up(&self, node: usize) -> bool {
        self.0.lock().iter().all(|(victim, _)| *victim != node)
    }

    /// Applies the faults on schedule, until the last failure or recovery. Returns the most voters of one shard that
    /// were down at once.
    pub(in crate::lab) async fn apply(
        &self,
        testbed: &impl Testbed,
        placement: &Placement,
    ) -> usize {
        let changes = |(_, it): &(usize, Fault)| [it.start, it.end().unwrap_or(it.start)];
        let times: BTreeSet<_> = self.0.lock().iter().flat_map(changes).collect();
        let (began, mut voters_down) = (testbed.now(), placement.voters_down(testbed));
        for at in times {
            testbed.sleep_until(began + at).await;
            let (mut faults, mut primary) = (self.0.lock(), placement.shards[0].primary(testbed));
            for (victim, _) in
                faults.iter_mut().filter(|(_, it)| it.start == at && it.node.is_none())
            {
                *victim = primary.take().unwrap_or(*victim);
            }
            for (victim, _) in faults.iter().filter(|it| changes(it).contains(&at)) {
                testbed.silence(*victim, is_down(&faults, *victim, at));
            }
            voters_down = voters_down.max(placement.voters_down(testbed));
        }
        voters_down
    }
}
