//! Plans the *history phase*: concurrent writes and reads of a few keys, whose history is checked for linearizability.
//! It follows everything that a run measures, so it changes none of the figures. Simulated, local and attached runs all
//! carry out this plan.
//!
//! The phase consists of *bursts*. In a burst, two nodes write one key at nearly the same time, and other nodes read it
//! after each write's acknowledgement. A write's reads may overlap the other write. Each value begins with its write's
//! number, so a read tells which write it found.

use std::time::Duration;

use crate::lab::plan::point::Point;

/// The most keys of a phase. They must have no value before it.
pub(in crate::lab) const KEYS_MAX: usize = 4;

/// Each key gets at least this many bursts, if there are so many, so that a stale read can find an older value.
const BURSTS_PER_KEY_MIN: usize = 3;

const WRITES_PER_BURST: usize = 2;
const READS_PER_WRITE: usize = 3;

/// The phase has a third as many operations as the load, of which a quarter are writes. It issues its writes in a
/// twelfth of the load's time, and so at the load's rate. This keeps it under a fifth of a run, also in processor time,
/// unless a write and a read after it alone take longer than that.
const LOAD_WRITES_PER_BURST: usize = 3 * WRITES_PER_BURST * (1 + READS_PER_WRITE);
const LOAD_TIME_DIVISOR: u32 = 12;

/// The bounds after a long load: 512 operations, in 0.4 s.
const BURSTS_MAX: usize = 64;
const LENGTH_MAX: Duration = Duration::from_millis(400);

/// The delay of a write's first read. It is not zero, because operations with equal times have no order.
const READ_DELAY_MIN: Duration = Duration::from_micros(1);

/// A write of the phase, with the reads that follow it.
#[derive(Debug, Clone)]
pub(in crate::lab) struct HistoryWrite {
    /// The write's number, with which its value begins.
    pub(in crate::lab) number: usize,
    /// When it is issued, from the start of the phase.
    pub(in crate::lab) at: Duration,
    pub(in crate::lab) node: usize,
    /// The number of its key, below [`KEYS_MAX`].
    pub(in crate::lab) key: usize,
    /// The node of each read, and its delay after the write's acknowledgement.
    pub(in crate::lab) reads: Vec<(usize, Duration)>,
}

/// Returns the writes of the phase of run number `run`, in the order of issue.
///
/// `spread_time` is how long the load's writes took to reach all nodes. Stale reads occur within that time, so it bounds
/// the delays. `readers` returns the nodes that may read a key.
pub(in crate::lab) fn plan(
    point: &Point,
    run: usize,
    spread_time: Duration,
    writers: &[usize],
    readers: impl Fn(usize) -> Vec<usize>,
) -> Vec<HistoryWrite> {
    let mut rng = fastrand::Rng::with_seed(point.run_seed(run).rotate_left(16));
    let bursts = (point.writes / LOAD_WRITES_PER_BURST).clamp(1, BURSTS_MAX);
    let keys = (bursts / BURSTS_PER_KEY_MIN).clamp(1, KEYS_MAX);
    let readers = Vec::from_iter((0..keys).map(readers));
    let length = (point.issuing() / LOAD_TIME_DIVISOR).min(LENGTH_MAX);
    let (spacing, window) = (length / bursts as u32, spread_time.min(length / 2));
    let mut writes = Vec::new();
    for burst in 0..bursts {
        let (key, mut at) = (burst % keys, spacing * burst as u32);
        let mut nodes = rng.choose_multiple(writers.iter().copied(), WRITES_PER_BURST);
        rng.shuffle(&mut nodes);
        for node in nodes {
            let mut others = readers[key].clone();
            if others.len() > 1 {
                others.retain(|reader| *reader != node);
            }
            let reads = (0..READS_PER_WRITE).filter_map(|index| {
                // Squaring favours short delays, where stale reads are most likely.
                let share = if index == 0 { 0.0 } else { rng.f64() };
                Some((*rng.choice(&others)?, READ_DELAY_MIN + window.mul_f64(share * share)))
            });
            writes.push(HistoryWrite {
                number: writes.len(),
                at,
                node,
                key,
                reads: reads.collect(),
            });
            at += window.min(spacing).mul_f64(rng.f64());
        }
    }
    writes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::plan::config::tests::small_config;

    /// However long writes take to spread, the phase is issued within an eighth of the load's time.
    #[test]
    fn the_phase_is_a_small_part_of_any_load() {
        for (writes, rate, operations) in
            [(1, 200.0, 8), (300, 300.0, 96), (100, 5.0, 32), (1_000_000, 1e5, 512)]
        {
            let point = Point { writes, rate, ..small_config().points().remove(0) };
            let plan = plan(&point, 0, Duration::from_secs(60), &[0, 2, 5], |_| vec![0, 2]);
            assert_eq!(plan.iter().map(|it| 1 + it.reads.len()).sum::<usize>(), operations);
            assert!(plan.is_sorted_by_key(|it| it.at));
            for write in &plan {
                for (reader, delay) in &write.reads {
                    assert!([0, 2].contains(reader) && *reader != write.node, "{write:?}");
                    assert!(write.at + *delay <= point.issuing() / 8 + READ_DELAY_MIN, "{write:?}");
                }
            }
            assert!(plan.chunks(2).all(|it| it[0].key == it[1].key && it[0].node != it[1].node));
        }
    }
}
