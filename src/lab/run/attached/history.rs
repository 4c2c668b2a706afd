//! Carries out the history phase (`plan::history`) on a running cluster, and checks the peers' records of it.
//!
//! A writer cannot signal its acknowledgement faster than its write travels. So each read has a planned time: when the
//! write is likely to be acknowledged, by the writer's times in the load, and beyond the errors of both clocks.
//!
//! The load of a run that cuts the network has reads of its own. That history is checked instead, as it includes the cut.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::clock::Offset;
use super::run::{Phase, Runner};
use super::session::ByPeer;
use super::watch::Control;
use super::{AttachError, MemberRpc};
use crate::lab::plan::history::{self, HistoryWrite};
use crate::lab::plan::point::Point;
use crate::lab::plan::read_at::ReadAt;
use crate::lab::results::linearizability::{Access, Linearizability, Request};
use crate::lab::results::run::Run;
use crate::lab::results::statistics::Samples;
use crate::server::rpc::probe::{Step, VALUE_HEAD_BYTES};
use crate::sim::linearizable::Unanswered;

/// The probe keys of all history phases. Phases take turns with them, because a write of unknown outcome could take
/// effect during the next phase, and would look like a violation there.
pub(super) const HISTORY_KEYS: usize = 16 * history::KEYS_MAX;

/// Time for the start command to reach the coordinator. It is short, because a late start only makes reads miss their aim.
const START_MARGIN: Duration = Duration::from_millis(25);

/// A write is taken to be acknowledged after this percentile of its writer's waits.
const WAIT_PERCENTILE: u32 = 75;

impl<R: MemberRpc> Runner<'_, R> {
    /// Runs the phase after the finished `run`, which is the session's run number `turn`. `offsets` are the latest.
    pub(super) async fn check_history(
        &self,
        run: &Run,
        turn: usize,
        mut offsets: ByPeer<Offset>,
    ) -> Result<Linearizability, AttachError> {
        let (began_at, live) = (Instant::now(), self.session.live_peers());
        let first_key =
            self.point.keys + super::READ_KEYS + turn * history::KEYS_MAX % HISTORY_KEYS;
        let snapshots = self.session.snapshots(&live).await?;
        let readers = |key| self.eligible_readers(&snapshots, first_key + key);
        let mut steps = Vec::new();
        for write in history::plan(self.point, run.run, run.spread_time(), &live, readers) {
            let HistoryWrite { number, at, node, key, reads } = write;
            let key = first_key + key;
            let step = Step { write: number, at, key, is_read: false, is_local: false };
            let error = |peer| offsets.get(&peer).map_or(Duration::ZERO, |it| it.error());
            let acked_at = at + usual_wait(run, node) + error(node);
            let is_local = self.point.conditions.read_at == Some(ReadAt::Local);
            steps.push((node, step));
            steps.extend(reads.into_iter().map(|(reader, delay)| {
                let at = acked_at + error(reader) + delay;
                (reader, Step { at, is_read: true, is_local, ..step })
            }));
        }
        steps.sort_by_key(|(_, step)| step.at);
        // Any outage is over.
        let point = &Point { failing_node_has_clients: false, ..self.point.clone() };
        let runner = Runner { point, variation: self.variation.clone(), ..*self };
        let control = Control::default();
        let phase =
            runner.run_phase_after(START_MARGIN, &steps, VALUE_HEAD_BYTES, &mut offsets, &control);
        let mut requests = requests(&phase.await?, &steps);
        requests.iter_mut().for_each(|it| it.key -= first_key);
        Ok(self.check(&requests, began_at.elapsed()))
    }

    pub(super) fn check(&self, requests: &[Request], time: Duration) -> Linearizability {
        let is_promised = self.point.promises_linearizability();
        Linearizability::check(requests, &self.session.names(), is_promised, time)
    }
}

/// Returns how long the load's writes at `peer` waited, without the slowest.
fn usual_wait(run: &Run, peer: usize) -> Duration {
    let writes = run.traces.iter().filter(|it| it.planned.node == peer);
    let waits = writes.filter_map(|it| Some(it.ack?.0.saturating_sub(it.issued_at?)));
    let wait = Samples::new(waits.collect(), 0).percentile(WAIT_PERCENTILE);
    wait.unwrap_or(Duration::MAX).min(run.spread_time())
}

/// Returns the history of a phase with these steps. The records come from other machines, so those that fit no step
/// are left out.
pub(super) fn requests(phase: &Phase, steps: &[(usize, Step)]) -> Vec<Request> {
    let request = |node, key, access, began, ended| {
        let clock_error = phase.clock_errors.get(&node).copied().unwrap_or_default();
        Request { node, key, access, began, ended, clock_error }
    };
    let keys = || steps.iter().map(|(_, step)| step.key);
    let keys = keys().min().unwrap_or(0)..=keys().max().unwrap_or(0);
    let reads = phase.reads.iter().flat_map(|(peer, reads)| {
        let reads = reads.iter().filter(|it| keys.contains(&it.key));
        reads.map(|it| request(*peer, it.key, Access::Read(it.found), it.began, Ok(it.ended)))
    });
    let mut requests = Vec::from_iter(reads);
    // A write that was read was issued, even if its peer has dropped out with its records.
    let found = phase.reads.values().flatten().filter_map(|it| Some((it.found?, Duration::ZERO)));
    let issued = phase.records.values().flat_map(|it| it.issued.iter().copied());
    let (issue_times, ack_times) = (BTreeMap::from_iter(found.chain(issued)), phase.ack_times());
    for (peer, Step { write, key, .. }) in steps.iter().filter(|(_, step)| !step.is_read) {
        let Some(began) = issue_times.get(write) else { continue };
        let is_refused = phase.refused_writes.contains(write);
        let why = if is_refused { Unanswered::Refused } else { Unanswered::Unknown };
        let ended = ack_times.get(write).copied().ok_or(why);
        requests.push(request(*peer, *key, Access::Write(*write), *began, ended));
    }
    requests
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::linearizability::Finding;
    use crate::lab::results::record::tests::{ms, trace};
    use crate::server::rpc::probe::{AnsweredRead, Records};

    /// Peer 0 has write 0 acknowledged, write 1 refused, and write 2 without a reply. Peer 1 has dropped out, and of its
    /// writes 3 and 4, peer 0 has read the first.
    #[test]
    fn a_value_from_a_peer_that_dropped_out_is_a_write_of_unknown_outcome() {
        let step = |write| Step { write, at: ms(0), key: 7, is_read: false, is_local: false };
        let steps = Vec::from_iter((0..5).map(|write| (write / 3, step(write))));
        let (acked_at, stamp) = trace(0, 0, 1, 1).ack.unwrap();
        let (issued, acked) = ((0..3).map(|it| (it, ms(0))).collect(), vec![(0, stamp, acked_at)]);
        let read = AnsweredRead { write: 0, key: 7, began: ms(5), ended: ms(6), found: Some(3) };
        let mut phase = Phase::default();
        phase.records.insert(0, Records { issued, acked, ..Records::default() });
        phase.reads.insert(0, vec![read]);
        phase.refused_writes.insert(1);
        let names = ["ada", "bob"].map(str::to_owned);
        let result = Linearizability::check(&requests(&phase, &steps), &names, true, ms(0));
        assert_eq!(result.finding, Finding::NoViolation);
        assert_eq!((result.operations, result.refused_writes, result.unknown_writes), (2, 1, 2));
    }
}
