//! Keeps a node's trace while `compare` has asked for one, and notes in it what no message shows: packets that QUIC
//! has lost, and times in which the process did not run.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::Host;
use crate::lock::Mutex;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
use crate::protocol::shard::narration::recording::{Note, Recording, Timeline};

/// How long a trace that nobody collects is kept, at most.
const TIME_MAX: Duration = Duration::from_secs(600);

/// How long the watching thread sleeps. If it wakes this much later than it can, the process was waiting for a processor.
const TICK: Duration = Duration::from_millis(1);

/// A node's lost packets are counted once in this many ticks, or more if the process has more nodes.
const TICKS_PER_LOSS_COUNT: usize = 20;

/// The tracing nodes of this process, which share one thread. It runs while there are any.
static WATCHED: Mutex<Vec<Watched>> = Mutex::new(Vec::new());

struct Watched {
    host: Weak<Host>,
    /// The packets that each link had lost at the last count.
    lost: BTreeMap<NodeId, u64>,
}

impl Host {
    /// Begins a new trace, which is dropped after `time`.
    pub(crate) fn start_trace(self: &Arc<Self>, time: Duration) {
        self.tracer.start_trace(self.now() + time.min(TIME_MAX));
        let (host, mut watched) = (Arc::downgrade(self), WATCHED.lock());
        if watched.is_empty() && thread::Builder::new().name("trace".into()).spawn(watch).is_err() {
            return;
        }
        watched.retain(|it| !it.host.ptr_eq(&host));
        watched.push(Watched { host, lost: self.lost_packets() });
    }

    /// Ends the trace, and returns its notes.
    pub(crate) fn finish_trace(&self) -> Option<Timeline> {
        self.tracer.finish(self.now())
    }

    /// Calls `write` with the present time, if there is a trace.
    #[inline]
    pub(crate) fn trace(&self, write: impl FnOnce(&mut Recording, Time)) {
        if self.tracer.is_on() {
            let now = self.now();
            self.tracer.record(now, |trace| write(trace, now));
        }
    }

    fn lost_packets(&self) -> BTreeMap<NodeId, u64> {
        let peers = self.net.get().map(|net| net.peers()).unwrap_or_default();
        peers.into_iter().map(|peer| (peer.id, peer.lost_datagrams)).collect()
    }
}

fn watch() {
    let (mut woke_at, mut shortest_sleep) = (Instant::now(), Duration::MAX);
    for tick in 0.. {
        thread::sleep(TICK);
        let slept = std::mem::replace(&mut woke_at, Instant::now()).elapsed();
        // Some systems have coarse timers.
        shortest_sleep = shortest_sleep.min(slept);
        let late = slept - shortest_sleep;
        let mut watched = WATCHED.lock();
        let (turn, mut index) = (tick % watched.len().max(TICKS_PER_LOSS_COUNT), 0);
        watched.retain_mut(|Watched { host, lost }| {
            let Some(host) = host.upgrade() else { return false };
            host.trace(|trace, now| {
                if late >= TICK {
                    trace.record(now, || Note::Stalled(late));
                }
            });
            if index == turn {
                let before = std::mem::replace(lost, host.lost_packets());
                for (&to, count) in lost.iter().filter(|(to, it)| before.get(to) < Some(it)) {
                    let packets = count - before.get(&to).unwrap_or(count);
                    host.trace(|trace, now| trace.record(now, || Note::Lost { to, packets }));
                }
            }
            index += 1;
            host.tracer.is_on()
        });
        if watched.is_empty() {
            return;
        }
    }
}
