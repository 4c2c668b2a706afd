//! Reports the peers' durability and how long their disk syncs took during a run of `compare --attach`, and warns if
//! the syncs dominate write latency.
//!
//! Each journal already times its own syncs, so measuring causes no extra ones. A strong write waits only for a
//! majority, so the run's sync time is that of the median peer and not of the slowest.

use super::session::{ByPeer, Session};
use super::{AttachError, MemberRpc};
use crate::lab::format::short;
use crate::lab::plan::config::Consistency;
use crate::lab::results::explanation::Part;
use crate::lab::results::run::Run;
use crate::lab::results::statistics::milliseconds;
use crate::protocol::model::config::Durability;
use crate::server::rpc::probe::{Command, Outcome, Syncs};

/// The shortest sync time that causes a warning. A faster sync takes no longer than the other steps of a write.
const SLOW_SYNC_MS: f64 = 1.0;

/// A strong write waits for the syncs of its own slot and of those before it: 2 to 5 were measured under load.
const SYNCS_PER_STRONG_WRITE: f64 = 4.0;

/// With `--durability always`, the default, an eventual write waits for the running sync and for its own.
const SYNCS_PER_EVENTUAL_WRITE: f64 = 2.0;

/// The number and total time of each live peer's syncs.
#[derive(Default)]
pub(super) struct Disks(ByPeer<Syncs>);

impl Disks {
    /// Reads each node's totals since its start.
    pub(super) async fn read<R: MemberRpc>(session: &Session<'_, R>) -> Result<Self, AttachError> {
        let mut all = Self::default();
        for (peer, (outcome, _)) in session.request_all(|_| Command::Syncs).await? {
            if let Outcome::Syncs(syncs) = outcome {
                all.0.insert(peer, syncs);
            }
        }
        Ok(all)
    }

    /// Returns each durability that a peer has. A node with a data directory has synced it at its start.
    pub(super) fn durabilities(&self) -> Vec<Durability> {
        let of = |syncs: &Syncs| match syncs {
            Syncs { is_always: true, .. } => Durability::Always,
            Syncs { count: 1.., .. } => Durability::Interval,
            _ => Durability::None,
        };
        let all = [Durability::Always, Durability::Interval, Durability::None].into_iter();
        all.filter(|it| self.0.values().any(|syncs| of(syncs) == *it)).collect()
    }

    /// Returns the syncs between the `earlier` reading and this one. A peer whose totals went down has restarted, and
    /// is left out.
    pub(super) fn since(&self, earlier: &Self) -> Self {
        let difference = |(peer, now): (&usize, &Syncs)| {
            let before = earlier.0.get(peer)?;
            let count = now.count.checked_sub(before.count)?;
            Some((*peer, Syncs { count, time: now.time.checked_sub(before.time)?, ..*now }))
        };
        Self(self.0.iter().filter_map(difference).collect())
    }

    /// Records the sync time in `run`. Adds a warning if syncs explain at least half of the median time to an
    /// acknowledgement, unless recorded writes show their share. The warning names a disk that is twice as slow as the
    /// median one.
    pub(super) fn record_in(&self, run: &mut Run, names: &[String]) {
        run.measures.sync_ms = self.median_ms(|_| true);
        let (awaited_sync_ms, syncs_per_write) = match run.consistency {
            Consistency::Strong => (run.measures.sync_ms, SYNCS_PER_STRONG_WRITE),
            // In eventual mode, writes wait for syncs only at peers with `--durability always`.
            Consistency::Eventual => {
                (self.median_ms(|syncs| syncs.is_always), SYNCS_PER_EVENTUAL_WRITE)
            }
        };
        let is_explained = run.consistency == Consistency::Strong
            && run
                .explanation
                .as_ref()
                .is_some_and(|it| it.account.as_ref().is_some_and(|it| it.ms_of(Part::Disk) > 0.0));
        if let Some((sync_ms, ack_ms)) = awaited_sync_ms.zip(run.ack_ms.p50)
            && sync_ms >= SLOW_SYNC_MS
            && syncs_per_write * sync_ms >= ack_ms / 2.0
            && !is_explained
        {
            let slowest = self.means_ms(|_| true).pop().filter(|(ms, _)| *ms >= 2.0 * sync_ms);
            let slowest =
                slowest.map(|(ms, peer)| format!(", and of {} ms at {}", short(ms), names[peer]));
            // An eventual write is pushed before its sync, so the disk delays only its acknowledgement.
            let (what, remedy) = match run.consistency {
                Consistency::Strong => (
                    "the times",
                    "a separate test cluster with --durability none and --secret-file leaves it out",
                ),
                Consistency::Eventual => (
                    "the writer's wait",
                    "with --durability interval they do not, but a crash can lose them",
                ),
            };
            run.findings.push(format!(
                "the disk decides {what}: writes wait for syncs of {} ms each{}; {remedy}",
                short(sync_ms),
                slowest.unwrap_or_default()
            ));
        }
    }

    /// Returns the median of `means_ms`, or `None` if that is 0.
    fn median_ms(&self, include: fn(&Syncs) -> bool) -> Option<f64> {
        let means = self.means_ms(include);
        means.get(means.len() / 2).map(|(mean, _)| *mean).filter(|mean| *mean > 0.0)
    }

    /// Returns (mean sync time, peer) in ascending order. The mean is 0 if the peer has not synced, or `include`
    /// excludes it.
    fn means_ms(&self, include: fn(&Syncs) -> bool) -> Vec<(f64, usize)> {
        let mean = |syncs: &Syncs| match u32::try_from(syncs.count) {
            Ok(count @ 1..) if include(syncs) => milliseconds(syncs.time / count),
            _ => 0.0,
        };
        let mut means: Vec<_> = self.0.iter().map(|(peer, syncs)| (mean(syncs), *peer)).collect();
        means.sort_by(|one, other| one.0.total_cmp(&other.0));
        means
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::lab::results::note::NoteKind;
    use crate::lab::results::run::tests::sample_run;
    use crate::lab::summary::row::Row;

    /// Returns three peers that each made 10 syncs of the given length. Before the run each made 5 syncs of a second,
    /// which `since` must remove.
    fn disks(micros: [u64; 3], is_always: bool) -> Disks {
        let after = |syncs_in_run: u64| {
            let time = |sync_micros| Duration::from_micros(5_000_000 + syncs_in_run * sync_micros);
            let all = micros.map(|sync_micros| Syncs {
                count: 5 + syncs_in_run,
                time: time(sync_micros),
                is_always,
            });
            Disks(all.into_iter().enumerate().collect())
        };
        after(10).since(&after(0))
    }

    fn names() -> [String; 3] {
        ["ada", "bob", "cyd"].map(str::to_owned)
    }

    #[test]
    fn the_disk_is_blamed_only_where_writes_wait_for_it() {
        use Consistency::{Eventual, Strong};
        // The median peer of `slow` syncs in 22 ms. Four such syncs are half of 176 ms, the longest strong write that
        // is blamed on the disk. Two are half of 88 ms, the limit for an eventual write with `--durability always`.
        let slow = [30_000, 200, 22_000];
        for (mode, is_always, micros, ack_ms, sync_ms, is_blamed) in [
            (Strong, false, slow, 113.0, Some(22.0), true),
            (Strong, false, slow, 177.0, Some(22.0), false),
            (Strong, false, [300, 22_000, 200], 1.7, Some(0.3), false),
            (Strong, false, [0; 3], 1.0, None, false),
            (Eventual, false, slow, 33.0, Some(22.0), false),
            (Eventual, true, slow, 33.0, Some(22.0), true),
            (Eventual, true, slow, 89.0, Some(22.0), false),
        ] {
            let mut run = sample_run(0, 1);
            (run.consistency, run.ack_ms.p50) = (mode, Some(ack_ms));
            run.clock_error_ms = Some(0.1);
            disks(micros, is_always).record_in(&mut run, &names());
            let row = Row::group(&[run]).remove(0);
            let caveat = row.caveats.iter().find(|it| it.kind == NoteKind::SlowDisk);
            assert_eq!((row.measures.sync_ms, caveat.is_some()), (sync_ms, is_blamed), "{ack_ms}");
            assert!(caveat.is_none_or(|it| it.text.contains("22.0 ms")), "{caveat:?}");
        }
    }

    #[test]
    fn the_slowest_disk_is_named_only_if_it_stands_out() {
        for (slowest, is_named) in [(22_000, true), (5_100, false)] {
            let mut run = sample_run(0, 1);
            (run.consistency, run.ack_ms.p50) = (Consistency::Strong, Some(20.0));
            disks([5_000, slowest, 4_000], false).record_in(&mut run, &names());
            assert_eq!(run.findings[0].contains("at bob"), is_named);
        }
    }
}
