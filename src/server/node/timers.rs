//! The tasks that tell a node that time has passed. None keeps it alive while it waits.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_io::Timer;
use futures_lite::future;

use super::super::operate::wall;
use super::{Inner, NEVER, ROUND_TRIP_INTERVAL};
use crate::net::{Alarm, Net};
use crate::protocol::boundary::Input;
use crate::protocol::strong::Posture;

/// Wakes the shard and the failure detector when they want to be woken; on the thread of QUIC, which sends what they say.
///
/// A busy voter's deadlines are always a few milliseconds away, and may be a millisecond late: that thread's own alarm wakes
/// nobody else for them. Gossip has the fine timer, since a relay waits for less than that.
pub(super) async fn keep_time(node: Weak<Inner>) {
    loop {
        let Some(inner) = node.upgrade().filter(|inner| !inner.closed.load(Ordering::Acquire))
        else {
            return;
        };
        let sooner = inner.wake_sooner.listen();
        let wakes = || (inner.wake_at.load(Ordering::SeqCst), inner.detector.wake_at());
        let (shard_at, detector_at) = wakes();
        let wake_at = shard_at.min(detector_at);
        if wake_at <= inner.now().as_nanos() {
            if wake_at == shard_at {
                // It says anew when it wants to be woken, which may be later if it is busy.
                inner.wake_at.store(NEVER, Ordering::SeqCst);
                inner.handle(Input::Wake(wall()));
            } else if let Some(net) = inner.net.get() {
                inner.detector.wake(net, inner.now(), inner.epoch);
            }
            drop(inner);
            future::yield_now().await;
            continue;
        }
        inner.alarm_at.store(wake_at, Ordering::SeqCst);
        if wakes() != (shard_at, detector_at) {
            // Whoever changed it may have seen the alarm before.
            continue;
        }
        let deadline = inner.epoch.checked_add(Duration::from_nanos(wake_at));
        let is_voter = inner.posture.load(Ordering::Acquire) == Posture::Log as u8;
        drop(inner);
        let woken = async {
            match deadline.filter(|_| wake_at != NEVER) {
                Some(deadline) if is_voter => Alarm::new(deadline).await,
                Some(deadline) => drop(Timer::at(deadline).await),
                None => future::pending().await,
            }
        };
        future::or(woken, sooner).await;
    }
}

/// Tells the shard how long the links take, which sets how long a hub gathers. Also expires
/// convergence samples.
pub(super) async fn keep_round_trips(node: Weak<Inner>) {
    let mut told = BTreeMap::new();
    loop {
        Timer::after(ROUND_TRIP_INTERVAL).await;
        let Some(inner) = node.upgrade().filter(|inner| !inner.closed.load(Ordering::Acquire))
        else {
            return;
        };
        inner.convergence.expire(inner.now());
        let links = inner.net.get().map(Net::round_trips).unwrap_or_default().into_iter();
        told = links
            .filter(|(peer, time)| told.get(peer) == Some(time) || inner.retime(*peer, *time))
            .collect();
    }
}
