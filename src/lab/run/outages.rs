//! Injects the scheduled node failures (`Fault`s) of a `compare` run. A failed node is cut off from the network, and
//! may return later.
//!
//! A fault names either a node, or whichever node is the primary when the fault starts. The node that it takes down is
//! its *victim*. The load's clients avoid the nodes that are going to fail, so they must know all victims before the
//! run. The victim of a fault of the primary is therefore predicted at first, and corrected when the fault starts.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::lab::plan::point::Point;
use crate::lab::results::faults::Period;
use crate::lab::results::placement::Placement;
use crate::lab::run::testbed::Testbed;
use crate::lock::Mutex;
use crate::protocol::profile::Fault;

/// The faults of one run, each with its victim. The victim is given by its number in the `Testbed`, the real or
/// simulated cluster under test.
pub(in crate::lab) struct Outages(Mutex<Vec<(usize, Fault)>>);

/// Predicts the victim of each fault, assuming that the primary is always the first of `replicas` that is up. A fault
/// of the primary is dropped if no replica is up at its start.
pub(crate) fn victims(mut faults: Vec<Fault>, replicas: &[usize]) -> Vec<(usize, Fault)> {
    // Among simultaneous faults those that name a node come first, because they change which node is the primary.
    faults.sort_by_key(|fault| (fault.start, fault.node.is_none()));
    let mut predicted = Vec::new();
    for fault in faults {
        let first_up =
            || replicas.iter().copied().find(|node| !is_down(&predicted, *node, fault.start));
        let victim = fault.node.or_else(first_up);
        predicted.extend(victim.map(|victim| (victim, fault)));
    }
    predicted
}

fn is_down(faults: &[(usize, Fault)], node: usize, at: Duration) -> bool {
    faults.iter().any(|(victim, fault)| *victim == node && fault.covers(at))
}

impl Outages {
    /// Schedules the point's faults. The nodes in `down` stay down for the whole run.
    ///
    /// Faults use the network profile's node numbers, in which node 0 is the primary at the start. `testbed_numbers`
    /// maps each of those to the node's number in the testbed.
    pub(in crate::lab) fn new(
        point: &Point,
        testbed_numbers: &[usize],
        placement: &Placement,
        down: &[usize],
    ) -> Self {
        let mut faults = point.conditions.scheduled_faults();
        // Ignore faults of nodes that do not exist or are down anyway.
        let can_fail =
            |number: usize| testbed_numbers.get(number).is_some_and(|node| !down.contains(node));
        faults.retain(|fault| fault.node.is_none_or(can_fail));
        for fault in &mut faults {
            fault.node = fault.node.map(|number| testbed_numbers[number]);
        }
        // The expected order of primaries: first the profile's node 0, and then the first shard's replicas in their
        // order.
        let mut primary_order = [&testbed_numbers[..1], &placement.shards[0].replicas].concat();
        primary_order.retain(|node| !down.contains(node));
        Self(Mutex::new(victims(faults, &primary_order)))
    }

    /// Whether this node is the victim of no fault, past or predicted. Despite the name, that is also true of a node
    /// that is down for the whole run, since it has no faults.
    pub(in crate::lab) fn stays_up(&self, node: usize) -> bool {
        self.0.lock().iter().all(|(victim, _)| *victim != node)
    }

    /// Returns when a node was down, in a run that has lasted `seconds`.
    pub(in crate::lab) fn periods_of(&self, node: usize, seconds: f64) -> Vec<Period> {
        let faults = self.0.lock();
        let periods = faults.iter().filter(|(victim, _)| *victim == node).map(|(_, fault)| {
            (fault.start.as_secs_f64(), fault.end().map_or(seconds, |end| end.as_secs_f64()))
        });
        periods.collect()
    }

    /// Applies the faults on schedule, until the last failure or recovery. Returns the most voters of one shard that
    /// were down at once.
    pub(in crate::lab) async fn apply(
        &self,
        testbed: &impl Testbed,
        placement: &Placement,
    ) -> usize {
        let start_and_end =
            |(_, fault): &(usize, Fault)| [fault.start, fault.end().unwrap_or(fault.start)];
        let times: BTreeSet<_> = self.0.lock().iter().flat_map(start_and_end).collect();
        let (began, mut voters_down) = (testbed.now(), placement.voters_down(testbed));
        for at in times {
            testbed.sleep_until(began + at).await;
            let (mut faults, mut primary) = (self.0.lock(), placement.shards[0].primary(testbed));
            // Correct the prediction for a fault of the primary that starts now: its victim is the real primary. Keep
            // the prediction if there is no primary, or if another such fault has just taken it.
            for (victim, _) in
                faults.iter_mut().filter(|(_, fault)| fault.start == at && fault.node.is_none())
            {
                *victim = primary.take().unwrap_or(*victim);
            }
            // Disconnect or reconnect the victim of each fault that starts or ends now. Faults may overlap, so a node
            // returns only if no other fault still keeps it down.
            for (victim, _) in faults.iter().filter(|entry| start_and_end(entry).contains(&at)) {
                testbed.silence(*victim, is_down(&faults, *victim, at));
            }
            voters_down = voters_down.max(placement.voters_down(testbed));
        }
        voters_down
    }
}
