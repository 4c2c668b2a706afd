//! A replica's deadlines and timer tasks. No task keeps the replica alive while it sleeps.

use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future;

use super::Replica;
use crate::net::{Alarm, tick};
use crate::protocol::boundary::Input;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::time::Time;
use crate::protocol::transfer;
use crate::server::host::wakeup::{NEVER, Wakeup};
use crate::server::host::wall;

/// How often the measured round trips are passed to the shard.
const ROUND_TRIP_INTERVAL: Duration = transfer::TICK;

/// The longest wait that uses the precise timer. A longer wait uses the coarse `Alarm`, and may end a millisecond late.
const FINE_WAIT_MAX: Duration = Duration::from_millis(5);

/// A shard's deadlines, in nanoseconds of the host's clock. Each flush sets them, and [`run_timer`] and the listeners
/// read them without the shard's lock.
pub(super) struct Deadlines {
    /// When the shard wants to be woken.
    wake_at: AtomicU64,
    /// When its batched pushes are due.
    pushes_due: AtomicU64,
    wakeup: Wakeup,
}

impl Deadlines {
    pub(super) fn new() -> Self {
        Self {
            wake_at: AtomicU64::new(NEVER),
            pushes_due: AtomicU64::new(NEVER),
            wakeup: Wakeup::new(),
        }
    }

    /// Replaces both deadlines, and interrupts the timer if it would sleep too long. With `timer_sends_pushes`, the
    /// timer also fires when the pushes are due.
    #[inline]
    pub(super) fn set(
        &self,
        pushes_due: Option<Time>,
        wake_at: Option<Time>,
        timer_sends_pushes: bool,
    ) {
        let pushes_due = pushes_due.map_or(NEVER, Time::as_nanos);
        self.pushes_due.store(pushes_due, Ordering::Release);
        let wake_at = wake_at.map_or(NEVER, Time::as_nanos);
        let wake_at = if timer_sends_pushes { wake_at.min(pushes_due) } else { wake_at };
        self.wake_at.store(wake_at, Ordering::SeqCst);
        self.wakeup.request(wake_at);
    }

    /// Returns when the batched pushes are due, if there are any.
    #[inline]
    pub(super) fn pushes_due(&self) -> Option<u64> {
        Some(self.pushes_due.load(Ordering::Acquire)).filter(|due| *due != NEVER)
    }

    /// Wakes the timer task, which ends if the host is closed.
    pub(super) fn interrupt_timer(&self) {
        self.wakeup.interrupt();
    }
}

/// Wakes the shard at the times that it requests. Runs on the QUIC thread, which also sends the resulting messages.
///
/// The precise `Timer` costs wake-ups of another thread, while the QUIC thread's coarse `Alarm` does not. So the
/// `Alarm` is used wherever a millisecond of delay does no harm: for long waits, for batched pushes, and at a voter
/// (`ServiceState::Propose`), which under load sets a new short deadline all the time. Gossip's short waits use the
/// precise timer, because a peer that forwards pushes may batch them for less than a millisecond.
pub(super) async fn run_timer(replica: Weak<Replica>) {
    while let Some(replica) = replica.upgrade() {
        let deadlines = &replica.deadlines;
        let interrupted = deadlines.wakeup.listen();
        if replica.host.is_closed() {
            return;
        }
        let wake_at = deadlines.wake_at.load(Ordering::SeqCst);
        if wake_at <= replica.host.now().as_nanos() {
            // The shard sets a new time when it handles this input, which may happen later if it is locked.
            deadlines.wake_at.store(NEVER, Ordering::SeqCst);
            replica.handle(Input::Wake(wall()));
            drop(replica);
            future::yield_now().await;
            continue;
        }
        deadlines.wakeup.arm(wake_at);
        if deadlines.wake_at.load(Ordering::SeqCst) != wake_at {
            // The thread that changed the time may have seen the old deadline, and not interrupted this task.
            continue;
        }
        let deadline = replica.host.instant(wake_at);
        let may_be_late = deadline > Some(Instant::now() + FINE_WAIT_MAX)
            || replica.state().service == ServiceState::Propose
            || deadlines.pushes_due.load(Ordering::Acquire) == wake_at;
        drop(replica);
        let woken = async {
            match deadline {
                Some(deadline) if may_be_late => Alarm::new(deadline).await,
                Some(deadline) => drop(Timer::at(deadline).await),
                None => future::pending().await,
            }
        };
        future::or(woken, interrupted).await;
    }
}

/// On every tick of `Transfers`, tells the peers if a long command holds up the shard. At the home replica, it also
/// drives the node's transfers and updates the links' round trips. It runs on the QUIC event loop, since any other
/// thread may be waiting for the shard.
pub(super) async fn run_transfers(replica: Weak<Replica>) {
    let mut enqueued_before = 0;
    loop {
        tick(transfer::TICK).await;
        let Some(replica) = replica.upgrade().filter(|it| !it.host.is_closed()) else { return };
        let host = &replica.host;
        if replica.inbox.is_held_up(&mut enqueued_before) {
            host.send_packets(host.transfers.report_busy(host.now()));
        }
        if !replica.is_placed
            && let Some(net) = host.net.get()
        {
            host.send_packets(host.transfers.read_links(host.now(), &net.take_readings()));
            net.record_round_trips(|peer| host.transfers.round_trip(peer));
            host.send_packets(host.transfers.tick(host.now()));
        }
    }
}

/// Passes the links' round trips to the shard, which derives from them how long a forwarding peer batches pushes. Also
/// maintains the convergence samples.
pub(super) async fn update_round_trips(replica: Weak<Replica>) {
    loop {
        tick(ROUND_TRIP_INTERVAL).await;
        let Some(replica) = replica.upgrade().filter(|it| !it.host.is_closed()) else { return };
        replica.maintain_samples();
        let Some(mut guard) = replica.try_lock() else { continue };
        for (peer, round_trip) in
            guard.shard().changed_round_trips(|peer| replica.host.round_trip(peer))
        {
            // For a peer that is up already, this input only updates the round trip.
            guard.change(|shard, now, output| {
                shard.handle(now, Input::PeerUp(peer, round_trip), output)
            });
        }
    }
}
