//! Generates a run's load in advance: the time, node and key of each write.
//!
//! The load is *open-loop*: each write has a planned issue time, regardless of how earlier writes fared. A closed loop,
//! in which each write waits for the previous reply, slows down exactly when the system does and so omits the samples
//! that matter (coordinated omission). A real run on a busy machine may issue a write later than planned. Its latency
//! then counts from the actual issue, and the lag is measured and reported too, so that a generator that could not keep
//! up is visible.
//!
//! The load is a pure function of its parameters and a seed. Real and simulated runs, and every strategy and mode of
//! one comparison, plan the same writes for the same nodes at the same times, so that differences are due to the
//! strategy and not to chance. Only node failures move a write to another node.
//!
//! Arrivals follow a Poisson process, which models many independent clients. Given that n arrivals fall into a span,
//! their times are n independent uniform samples of it, sorted. Generating them that way gives exactly the requested
//! number of writes and a known length, and uses only integers, which are the same on every machine.
//!
//! Evenly spaced arrivals are also available. If their period divides the gossip interval, though, the writes always
//! fall at the same few moments between two rounds, which biases the measured times.
//!
//! Invariant: the same parameters give the same load. It may differ between versions of the program, because the
//! generator is `fastrand`'s.

use std::time::Duration;

/// The distribution of the writes' issue times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Arrivals {
    /// A Poisson process, as from many independent clients.
    #[default]
    Poisson,
    /// One every `1 / rate`, beginning half such a step after the start.
    Even,
}

/// The parameters that determine all writes of a run.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Workload {
    /// How many writes there are.
    pub(crate) writes: usize,
    /// Writes per second, over all nodes together; above zero.
    pub(crate) rate: f64,
    /// The distribution of the issue times.
    pub(crate) arrivals: Arrivals,
    /// How many nodes take writes, each write going to one of them with equal chance; at least one.
    pub(crate) nodes: usize,
    /// The number of distinct keys, each equally likely; at least one. Fewer keys cause more concurrent writes to one
    /// key, and thus more conflicts.
    pub(crate) keys: usize,
    /// The length of a value. Below [`VALUE_BYTES_DISTINCT`], values of different writes may be
    /// equal.
    pub(crate) value_bytes: usize,
    /// The seed for all random choices.
    pub(crate) seed: u64,
}

/// One write of the load. The reads of a mixed workload use this type too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PlannedWrite {
    /// Its number in the order of issue, from 0.
    pub(crate) index: usize,
    /// When it is issued, from the start of the load.
    pub(crate) at: Duration,
    /// The node, from 0, that it is sent to.
    pub(crate) node: usize,
    /// The number of its key, from 0; see [`key_name`].
    pub(crate) key: usize,
}

/// The value length from which all writes have distinct values. A value begins with its write's number in 16
/// hexadecimal digits.
pub(crate) const VALUE_BYTES_DISTINCT: usize = 16;

impl Workload {
    /// How long the writes take to issue; the last is issued before this.
    pub(crate) fn length(&self) -> Duration {
        Duration::from_secs_f64(self.writes as f64 / self.rate)
    }

    /// All writes, in the order of issue.
    pub(crate) fn plan(&self) -> Vec<PlannedWrite> {
        assert!(self.nodes > 0 && self.keys > 0 && self.rate > 0.0, "checked by the caller");
        let mut rng = fastrand::Rng::with_seed(self.seed);
        self.issue_times(&mut rng)
            .into_iter()
            .enumerate()
            .map(|(index, at)| PlannedWrite {
                index,
                at,
                node: rng.usize(..self.nodes),
                key: rng.usize(..self.keys),
            })
            .collect()
    }

    /// Returns the value of write `index`: its number, followed by random printable characters, so that a compressor
    /// can barely shorten it.
    pub(crate) fn value(&self, index: usize) -> Vec<u8> {
        crate::server::rpc::probe::value_of_write(self.seed, index, self.value_bytes)
    }

    /// Returns the writes' issue times, sorted.
    fn issue_times(&self, rng: &mut fastrand::Rng) -> Vec<Duration> {
        let length_nanos = u64::try_from(self.length().as_nanos()).unwrap_or(u64::MAX).max(1);
        let mut issue_times: Vec<u64> = match self.arrivals {
            Arrivals::Poisson => (0..self.writes).map(|_| rng.u64(..length_nanos)).collect(),
            Arrivals::Even => (0..self.writes as u128)
                // Each write lies in the middle of its own step: at (index + 1/2) / writes of the length.
                .map(|index| u128::from(length_nanos) * (2 * index + 1) / (2 * self.writes as u128))
                .map(|instant| u64::try_from(instant).expect("below the length"))
                .collect(),
        };
        issue_times.sort_unstable();
        issue_times.into_iter().map(Duration::from_nanos).collect()
    }
}

/// Parses the write's number from a value of at least [`VALUE_BYTES_DISTINCT`] bytes.
pub(in crate::lab) fn write_number(value: &[u8]) -> Option<usize> {
    usize::from_str_radix(str::from_utf8(value.get(..VALUE_BYTES_DISTINCT)?).ok()?, 16).ok()
}

/// The name of key number `key`, as it is stored: always 16 bytes below a billion keys, so that
/// bytes per write do not depend on which key was drawn.
pub(crate) fn key_name(key: usize) -> Vec<u8> {
    format!("compare{key:09}").into_bytes()
}

/// The number of a key from its name, or `None` for a key that no load writes.
pub(crate) fn key_number(name: &[u8]) -> Option<usize> {
    let digits = name.strip_prefix(b"compare")?;
    let well_formed = digits.len() >= 9 && digits.iter().all(u8::is_ascii_digit);
    well_formed.then(|| std::str::from_utf8(digits).ok()?.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn workload() -> Workload {
        Workload {
            writes: 4_000,
            rate: 1_000.0,
            arrivals: Arrivals::Poisson,
            nodes: 5,
            keys: 20,
            value_bytes: 100,
            seed: 7,
        }
    }

    /// 4,000 writes at 1,000 a second take 4 s, are in order, and use every node and key about
    /// equally (within six standard deviations of a binomial: 800 ± 152 and 200 ± 83).
    #[test]
    fn the_load_is_spread_evenly_over_nodes_and_keys() {
        let plan = workload().plan();
        assert_eq!(workload().length(), Duration::from_secs(4));
        assert!(plan.is_sorted_by_key(|write| write.at));
        assert!(plan.last().unwrap().at < Duration::from_secs(4));
        for node in 0..5 {
            let count = plan.iter().filter(|write| write.node == node).count();
            assert!(count.abs_diff(800) < 152, "node {node} has {count}");
        }
        for key in 0..20 {
            let count = plan.iter().filter(|write| write.key == key).count();
            assert!(count.abs_diff(200) < 83, "key {key} has {count}");
        }
    }

    /// The same seed gives the same load, another seed another one.
    #[test]
    fn the_load_is_a_function_of_its_seed() {
        assert_eq!(workload().plan(), workload().plan());
        assert_ne!(workload().plan(), Workload { seed: 8, ..workload() }.plan());
        assert_eq!(workload().value(3), workload().value(3));
    }

    /// The gaps of a Poisson process have a standard deviation equal to their mean (1 ms), within a tenth for 4,000
    /// samples. The gaps of even arrivals are all equal.
    #[test]
    fn arrival_gaps_have_the_expected_mean_and_deviation() {
        let spread_of = |arrivals| {
            let plan = Workload { arrivals, ..workload() }.plan();
            let gaps: Vec<f64> =
                plan.windows(2).map(|pair| (pair[1].at - pair[0].at).as_secs_f64() * 1e3).collect();
            let mean = gaps.iter().sum::<f64>() / gaps.len() as f64;
            let variance =
                gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / gaps.len() as f64;
            (mean, variance.sqrt())
        };
        let (mean, deviation) = spread_of(Arrivals::Poisson);
        assert!((mean - 1.0).abs() < 0.01 && (deviation - 1.0).abs() < 0.1, "{mean} {deviation}");
        let (mean, deviation) = spread_of(Arrivals::Even);
        assert!((mean - 1.0).abs() < 1e-6 && deviation < 1e-6, "{mean} {deviation}");
    }

    /// Even arrivals of two writes at 1 a second are at 0.5 s and 1.5 s.
    #[test]
    fn even_arrivals_begin_half_a_step_in() {
        let plan = Workload { arrivals: Arrivals::Even, writes: 2, rate: 1.0, ..workload() }.plan();
        let instants: Vec<u128> = plan.iter().map(|write| write.at.as_millis()).collect();
        assert_eq!(instants, [500, 1_500]);
    }

    proptest! {
        /// A key's name parses back to its number, and other names do not parse.
        #[test]
        fn key_names_round_trip(key in 0usize..10_000_000_000) {
            prop_assert_eq!(key_number(&key_name(key)), Some(key));
            prop_assert_eq!(key_number(format!("other{key:09}").as_bytes()), None);
        }

        /// Values have the requested length, and from 16 bytes on they differ between any two writes.
        #[test]
        fn values_are_distinct(bytes in 0usize..300, one in 0usize..1_000, other in 0usize..1_000) {
            let workload = Workload { value_bytes: bytes, ..workload() };
            prop_assert_eq!(workload.value(one).len(), bytes);
            if bytes >= VALUE_BYTES_DISTINCT && one != other {
                prop_assert_ne!(workload.value(one), workload.value(other));
            }
        }
    }
}
