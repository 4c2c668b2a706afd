//! Runs independent jobs on all cores, and delivers their results in job order.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;

/// Workers block once this many results per thread have not been received. It does not bound the received results that
/// wait for a slower, earlier job.
const CHANNEL_CAPACITY_PER_THREAD: usize = 64;

/// Runs the jobs `0..count` in parallel, and passes each result to `each` in job order, until `each` returns `Break`.
///
/// # Panics
/// If a job panics.
pub fn in_order<T: Send>(
    count: u64,
    job: impl Fn(u64) -> T + Sync,
    mut each: impl FnMut(T) -> ControlFlow<()>,
) {
    let threads = thread::available_parallelism().map_or(2, usize::from);
    let next = AtomicU64::new(0);
    let (done, results) = mpsc::sync_channel(threads * CHANNEL_CAPACITY_PER_THREAD);
    let work = |done: mpsc::SyncSender<(u64, T)>| loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        // Sending fails once `each` has returned `Break`.
        if number >= count || done.send((number, job(number))).is_err() {
            return;
        }
    };
    thread::scope(|scope| {
        for _ in 0..threads {
            let done = done.clone();
            scope.spawn(|| work(done));
        }
        drop(done);
        // A result that arrives before those of earlier jobs waits in `out_of_order`.
        let (mut out_of_order, mut next_to_deliver) = (BTreeMap::new(), 0);
        for (number, result) in results {
            out_of_order.insert(number, result);
            while let Some(result) = out_of_order.remove(&next_to_deliver) {
                next_to_deliver += 1;
                if each(result).is_break() {
                    return;
                }
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_arrive_in_order_despite_uneven_job_times() {
        let mut seen = Vec::new();
        let job = |number: u64| {
            (0..(number % 7) * 1_000).for_each(|more| _ = std::hint::black_box(more));
            number * 2
        };
        in_order(1_000, job, |result| {
            seen.push(result);
            ControlFlow::Continue(())
        });
        assert!(seen.into_iter().eq((0..1_000).map(|number| number * 2)));
    }

    #[test]
    fn a_break_stops_the_remaining_jobs() {
        let mut seen = 0;
        in_order(
            u64::MAX,
            |number| number,
            |number| {
                seen += 1;
                if number == 99 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            },
        );
        assert_eq!(seen, 100);
    }
}
