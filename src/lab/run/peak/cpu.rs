//! Measures CPU time during a `compare --peak` run: that of the nodes' busiest thread, which limits their throughput,
//! and that of other processes, which disturb the run. Only Linux reports these times.

use std::collections::BTreeMap;

use crate::system;

/// CPU times since the processes and the machine started, in ns.
pub(super) struct Reading {
    /// For each node: the process's CPU time, and by thread id the time that each live thread has run and has waited
    /// for a core.
    nodes: Vec<(u64, BTreeMap<u64, [u64; 2]>)>,
    /// The CPU time of this process, which runs the clients.
    clients: u64,
    /// The busy time and the total time of all cores together.
    machine: [u64; 2],
}

impl Reading {
    /// Reads the times of the nodes with these process ids. Returns `None` if the system does not report them.
    pub(super) fn take(nodes: impl Iterator<Item = u32>) -> Option<Self> {
        let node = |id| Some((system::process_nanos(id)?, system::thread_nanos(id)));
        Some(Self {
            nodes: nodes.map(node).collect::<Option<_>>()?,
            clients: system::process_nanos(std::process::id())?,
            machine: system::machine_nanos()?,
        })
    }

    /// Returns the CPU time that the busiest thread of any node has used since `before`, or `None` if that is zero.
    ///
    /// A node's threads that started or ended meanwhile count as one thread, because `net::watchdog` moves a blocked
    /// event loop to a new thread, which continues its work.
    pub(super) fn busiest_seconds(&self, before: &Self) -> Option<f64> {
        let mut busiest = 0;
        for ((total, threads), (total_before, threads_before)) in
            self.nodes.iter().zip(&before.nodes)
        {
            // The CPU time of each thread that appears in both readings.
            let lasting = threads.iter().filter_map(|(id, [ran, _])| {
                let [ran_before, _] = threads_before.get(id)?;
                ran.checked_sub(*ran_before)
            });
            // The rest of the process's CPU time belongs to the threads that started or ended.
            let replaced = total.saturating_sub(total_before + lasting.clone().sum::<u64>());
            busiest = lasting.fold(busiest.max(replaced), u64::max);
        }
        (busiest > 0).then(|| busiest as f64 / 1e9)
    }

    /// Returns the percentage of all cores' time since `before` that went to processes other than the nodes and
    /// clients.
    pub(super) fn others_percent(&self, before: &Self) -> Option<f64> {
        let our_time = |reading: &Self| {
            reading.clients + reading.nodes.iter().map(|(total, _)| total).sum::<u64>()
        };
        let ([busy, total], [busy_before, total_before]) = (self.machine, before.machine);
        // The increase in busy time minus the increase in our time, rearranged so that only one subtraction can
        // underflow.
        let others = (busy + our_time(before)).saturating_sub(busy_before + our_time(self));
        let all = total.saturating_sub(total_before);
        (all > 0).then(|| (100.0 * others as f64 / all as f64).round())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a reading of one node with this `total` CPU time, and these (id, CPU time) `threads`. All times are in
    /// seconds.
    fn reading(total: u64, threads: &[(u64, u64)], machine: [u64; 2]) -> Reading {
        let nanos = |it| it * 1_000_000_000;
        let threads = threads.iter().map(|(id, ran)| (*id, [nanos(*ran), 0])).collect();
        Reading { nodes: vec![(nanos(total), threads)], clients: 0, machine: machine.map(nanos) }
    }

    #[test]
    fn a_replaced_thread_and_its_successor_count_as_one() {
        let before = reading(11, &[(1, 9), (2, 2)], [20, 100]);
        assert_eq!(reading(17, &[(1, 10), (2, 7)], [0; 2]).busiest_seconds(&before), Some(5.0));
        // Thread 2 ran 3 s more before thread 3 took over.
        let after = reading(20, &[(1, 13), (3, 2)], [35, 120]);
        assert_eq!(after.busiest_seconds(&before), Some(5.0));
        assert_eq!(after.others_percent(&before), Some(30.0));
        assert_eq!(before.busiest_seconds(&before), None);
    }
}
