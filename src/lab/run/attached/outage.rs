//! What is special about an attached run with an *outage*, in which machines are cut off or stopped for a while: its
//! terms, its reads, and the timeline from the peers' records.
//!
//! Every peer reports when it heard each other one. The timeline takes the view of the peer that lost the fewest, so it is
//! the same on whichever side the command runs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::session::{ByPeer, COORDINATOR};
use crate::lab::plan::point::Point;
use crate::lab::results::faults::{Machine, TimedRead};
use crate::lab::results::record::{History, Trace};
use crate::lab::results::statistics::rounded;
use crate::net::Silence;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Stamp;
use crate::server::rpc::probe::{AnsweredRead, OutageRecords, OutageTerms, Step};

/// How long a run waits for a machine that has dropped out, even if its writes have ended.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(65);

/// When the nodes cut their links themselves, from the start of the writes.
pub(super) const CUT_PERIOD: Range<Duration> = Duration::from_secs(2)..Duration::from_secs(7);

/// What the peers have recorded of an outage, with times from the start of the writes.
#[derive(Default)]
pub(super) struct Observations(pub(super) ByPeer<OutageRecords>);

/// Returns the peers that the nodes cut off themselves: every second one, as in the profile `split`.
pub(super) fn side_to_cut(peers: &[usize]) -> Vec<usize> {
    peers.iter().copied().skip(1).step_by(2).collect()
}

/// Returns the terms for one peer. The coordinator's side makes the cut, so that an interrupted command can end it.
pub(super) fn terms(point: &Point, peer: usize, cut_off: &[usize], ids: &[NodeId]) -> OutageTerms {
    let cut_peers = cut_off.iter().filter(|_| !cut_off.contains(&peer)).map(|it| ids[*it]);
    OutageTerms {
        length: point.issuing() + OUTAGE_MAX + point.deadline,
        cut_peers: cut_peers.collect(),
        cut_period: CUT_PERIOD,
    }
}

/// Adds a read before each of the `writes`, at the same peer and of the key of a random write.
pub(super) fn with_reads(writes: &[(usize, Step)], seed: u64) -> Vec<(usize, Step)> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let pairs = writes.iter().flat_map(|&(peer, write)| {
        let key = writes[rng.usize(..writes.len())].1.key;
        [(peer, Step { key, is_read: true, ..write }), (peer, write)]
    });
    pairs.collect()
}

/// Judges each read. It is stale if a write was acknowledged before it began, and it returned a value that this write
/// should have replaced: none, or one that was acknowledged before that write was issued. Times that differ by less than
/// `clock_error` have no known order.
pub(super) fn judge_reads(
    reads: &ByPeer<Vec<AnsweredRead>>,
    writes: &[Trace],
    clock_error: Duration,
) -> Vec<TimedRead> {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for write in writes {
        let times = write.issued_at.zip(write.ack.map(|(at, _)| at));
        by_key.entry(write.planned.key).or_default().extend(times);
    }
    let judge = |peer: usize, read: &AnsweredRead| {
        let earlier = by_key.get(&read.key).into_iter().flatten();
        let earlier = earlier.filter(|(_, acked_at)| *acked_at + clock_error < read.began);
        let is_stale = earlier.map(|(issued_at, _)| *issued_at).max().is_some_and(|issued_at| {
            read.found.is_none_or(|found| {
                let ack = writes.get(found).and_then(|it| it.ack);
                ack.is_some_and(|(acked_at, _)| acked_at + clock_error < issued_at)
            })
        });
        TimedRead { node: peer, began: read.began, is_stale }
    };
    reads.iter().flat_map(|(peer, reads)| reads.iter().map(|it| judge(*peer, it))).collect()
}

/// Returns the key and stamp of each write that a peer overwrote after it had got it, but before all had, and before it
/// met a write that beats it. Such a write is not discarded, although its push may still wait on a link that outlasts the
/// cut, and then lose a conflict.
pub(super) fn overwritten_by_own_side(history: &History) -> BTreeSet<(usize, Stamp)> {
    let arrivals =
        BTreeMap::from_iter(history.arrivals_by_node.iter().map(|(node, at)| (*node, at)));
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for (index, write) in history.writes.iter().enumerate() {
        let issue = write.ack.zip(write.issued_at).map(|((_, stamp), at)| (index, stamp, at));
        by_key.entry(write.planned.key).or_default().extend(issue);
    }
    let mut overwritten = BTreeSet::new();
    for (key, writes) in &by_key {
        for &(index, stamp, issued_at) in writes {
            let (mut overwritten_at, mut settled_at) =
                (Duration::MAX, history.writes[index].reached_all_at.unwrap_or(Duration::MAX));
            for &(other, other_stamp, at) in writes {
                let arrived_at =
                    arrivals.get(&history.writes[other].planned.node).and_then(|all| all[index]);
                if arrived_at.is_some_and(|arrived_at| arrived_at.max(issued_at) < at) {
                    overwritten_at = overwritten_at.min(at);
                } else if other_stamp > stamp {
                    let met =
                        arrivals.values().filter_map(|all| Some(all[index]?.max(all[other]?)));
                    settled_at = met.fold(settled_at, Duration::min);
                }
            }
            overwritten.extend((overwritten_at < settled_at).then_some((*key, stamp)));
        }
    }
    overwritten
}

impl Observations {
    /// Returns the records of the peer that lost the fewest others.
    fn best_connected(&self) -> Option<&OutageRecords> {
        let lost = |it: &OutageRecords| BTreeSet::from_iter(it.silences.iter().map(|it| it.peer));
        let all = self.0.iter().map(|(peer, records)| (*peer, records));
        all.min_by_key(|(peer, records)| (lost(records).len(), *peer != COORDINATOR)).map(|it| it.1)
    }

    /// Returns when the first packet passed between a silent peer and any other, in either direction. One pair alone can
    /// take a second longer, because a host that has forgotten a neighbour asks for it only that often.
    fn end_of(&self, silence: &Silence<Duration>, ids: &[NodeId]) -> Option<Duration> {
        let middle = (silence.from + silence.to?) / 2;
        let same_outage = self.0.iter().flat_map(|(observer, records)| {
            let is_own = ids[*observer] == silence.peer;
            let silences =
                records.silences.iter().filter(move |it| is_own || it.peer == silence.peer);
            silences.filter_map(|it| it.to.filter(|to| (it.from..*to).contains(&middle)))
        });
        same_outage.min()
    }

    /// Replaces the absences that the coordinator has seen by those that the peers have measured, and marks the voters.
    /// Returns each change of the primary, or `None` if the peers are too old to measure anything.
    pub(super) fn amend(
        &self,
        machines: &mut [Machine],
        ids: &[NodeId],
        seconds: f64,
    ) -> Option<Vec<(f64, Option<usize>)>> {
        let records = self.best_connected()?;
        let time = |at: Duration| rounded(at.as_secs_f64().min(seconds));
        for (machine, id) in machines.iter_mut().zip(ids) {
            // A machine that has returned with a new identity stays silent under its old one.
            let seen_return = machine.down.last().map_or(seconds, |(_, to)| *to);
            let silences = records.silences.iter().filter(|it| it.peer == *id);
            machine.down = silences
                .clone()
                .map(|it| (time(it.from), self.end_of(it, ids).map_or(seconds, time)))
                .collect();
            if let Some(last) = machine.down.last_mut().filter(|it| it.1 == seconds) {
                last.1 = seen_return.max(last.0);
            }
            machine.linked = silences.filter_map(|it| it.linked_at).map(time).collect();
            machine.is_voter = records.voters.contains(id);
            if machine.down.is_empty() {
                machine.caught_up.clear();
            }
        }
        let number = |id: Option<NodeId>| ids.iter().position(|it| Some(*it) == id);
        Some(records.primaries.iter().map(|(at, id)| (time(*at), number(*id))).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::record::tests::{ms, trace};

    /// Node 0 is cut off until 100 ms, writes a key twice meanwhile, and once more afterwards.
    #[test]
    fn only_a_side_s_last_write_in_the_cut_can_be_discarded() {
        let mut writes = [trace(0, 10, 11, 1), trace(0, 20, 21, 2), trace(0, 120, 121, 3)];
        let [own, other] = [[11, 21, 121], [100, 100, 122]].map(|it| it.map(|at| Some(ms(at))));
        writes.iter_mut().zip(other).for_each(|(write, at)| write.reached_all_at = at);
        let arrivals_by_node = vec![(0, own.into()), (1, other.into())];
        let history = History { writes: writes.into(), arrivals_by_node };
        assert_eq!(overwritten_by_own_side(&history), [(0, writes[0].ack.unwrap().1)].into());
    }

    /// Nodes 0 and 1 write a key while they are apart, and meet at 100 ms. Node 1 writes it again before node 2 is back.
    #[test]
    fn a_write_that_has_lost_stays_discarded_while_another_machine_is_away() {
        let mut writes = [trace(0, 10, 11, 1), trace(0, 20, 21, 2), trace(0, 120, 121, 3)];
        for (write, node) in writes.iter_mut().zip([0, 1, 1]) {
            (write.planned.node, write.reached_all_at) = (node, Some(ms(200)));
        }
        let times = [[11, 100, 122], [100, 21, 121], [200, 200, 200]];
        let arrivals_by_node =
            times.map(|it| it.map(|at| Some(ms(at))).into()).into_iter().enumerate().collect();
        let history = History { writes: writes.into(), arrivals_by_node };
        assert_eq!(overwritten_by_own_side(&history), [(0, writes[1].ack.unwrap().1)].into());
    }

    /// Write 0 lasts from 0 to 10 ms, write 1 from 5 to 20, and write 2 from 30 to 40.
    #[test]
    fn a_read_is_stale_if_an_acknowledged_write_has_replaced_its_value() {
        let writes = [trace(0, 0, 10, 9), trace(0, 5, 20, 1), trace(0, 30, 40, 2)];
        for (began, found, is_stale) in [
            (9, None, false),
            (11, None, false),
            (13, None, true),
            (25, Some(0), false),
            (25, Some(1), false),
            (41, Some(0), false),
            (43, Some(0), true),
            (43, Some(1), true),
            (43, Some(2), false),
        ] {
            let read = AnsweredRead { write: 0, key: 0, began: ms(began), ended: ms(50), found };
            let judged = judge_reads(&[(0, vec![read])].into(), &writes, ms(2));
            assert_eq!(judged[0].is_stale, is_stale, "{found:?} at {began} ms");
        }
    }
}
