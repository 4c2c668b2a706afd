//! Dials each candidate address until it is linked, and again whenever the link is lost.
//!
//! A candidate may be a wrong address, a node that is down, this node itself, or a second address of a linked peer. One
//! task per candidate dials it with exponential backoff. Jitter keeps two nodes that lost their link from colliding for
//! ever. While the peer is linked, the task is idle unless its address could replace the link (`paths`). The task ends
//! when the address turns out to be this node, or when `candidates` has removed it.
//!
//! Invariant: an isolated node reconnects without intervention. A seed is never abandoned, and the backoff stays short
//! enough that a healed network is noticed within seconds.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future;
use quinn::ConnectionError;

use super::Net;
use super::candidates::{Ticket, Turn};
use super::driver::tick;
use super::emulation::canonical;
use super::hello::FarewellCode;
use super::identity::SERVER_NAME;
use super::link::Link;
use super::listener::{Met, peer_of};
use super::obstacle::Obstacle;
use super::paths::PROBE_INTERVAL;
use super::wait::{unless, until};
use crate::protocol::id::NodeId;
use crate::protocol::model::slack;

/// The timeout from the first packet to the end of the TLS handshake. A new attempt detects a healed network sooner
/// than QUIC's retransmissions, whose interval doubles.
const CONNECT_MAX: Duration = Duration::from_millis(2500);
/// The initial backoff after a failed attempt. It doubles with each further failure.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
/// The maximum backoff for a peer that does not answer.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The backoff range after either end refused the other. It is long because another attempt can succeed only after an
/// operator has changed something.
const REFUSED_PAUSE_FIRST: Duration = Duration::from_secs(5);
const REFUSED_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Exponential backoff between dial attempts.
struct Pauses {
    next: Duration,
}

impl Pauses {
    fn new() -> Self {
        Self { next: PAUSE_FIRST }
    }

    /// Returns how long an attempt stays open beyond [`CONNECT_MAX`]. That is the backoff that would follow it or, once
    /// the backoff is at its maximum, enough time for the slowest supported link.
    fn grace(&self) -> Duration {
        if self.next < PAUSE_MAX { self.next.mul_f64(0.75) } else { 2 * PAUSE_MAX }
    }

    /// Returns the current backoff with ±25% jitter, and doubles it for the next call.
    fn next(&mut self, refused: bool) -> Duration {
        let (first, most) = match refused {
            true => (REFUSED_PAUSE_FIRST, REFUSED_PAUSE_MAX),
            false => (PAUSE_FIRST, PAUSE_MAX),
        };
        let pause = self.next.clamp(first, most);
        self.next = (pause * 2).min(most);
        pause.mul_f64(0.75 + fastrand::f64() / 2.0)
    }
}

impl Net {
    /// Keeps dialling `address` until the node closes, the candidate is removed, or the address turns out to be this
    /// node.
    pub(super) async fn keep_dialled(self, address: SocketAddr, ticket: Ticket) {
        let mut pauses = Pauses::new();
        let mut known = self.inner.candidates.lock().remembered(address);
        let (members_only, mut was_dialled) = (known.is_some(), false);
        while self.is_candidate(address, ticket) {
            // An incoming link from this address also confirms the candidate.
            known = known.or_else(|| self.linked_at(address));
            if self.link_for(address, known).is_some() {
                self.met_at(address, ticket, known);
                let (since, is_better) = (self.now(), self.rest(address, ticket, known).await);
                self.met_at(address, ticket, known);
                if !is_better {
                    // Reset the backoff, unless this task dialled the link and it broke right away.
                    if since.elapsed() > PAUSE_MAX || !was_dialled {
                        pauses = Pauses::new();
                    }
                    self.pause(pauses.next(false)).await;
                    was_dialled = false;
                    continue;
                }
            }
            match self.turn(address, ticket) {
                Turn::Dial => {}
                Turn::At(instant) => {
                    self.pause(instant.saturating_duration_since(self.now())).await;
                    continue;
                }
                Turn::Gone => {
                    log::debug!("nobody answers at {address}; forgotten");
                    return;
                }
            }
            let mut healed = pin!(self.healing(address));
            // An unanswered attempt stays open during the backoff that follows it, because the link may just be slow.
            let (began, grace) = (self.now(), pauses.grace());
            let Some(met) = self.connect(address, members_only, grace, healed.as_mut()).await
            else {
                pauses = Pauses::new();
                continue;
            };
            log::debug!("dialled {address}: {met:?}");
            if matches!(met, Met::Linked(_) | Met::Known(_) | Met::Myself) {
                self.inner.unlinked.clear(address, None);
            }
            let refused = matches!(met, Met::Refused);
            let paused = match met {
                Met::Lost(_) | Met::Unanswered => began.elapsed().saturating_sub(CONNECT_MAX),
                _ => Duration::ZERO,
            };
            match met {
                Met::Linked(peer) if self.is_linked(peer) => {
                    (known, was_dialled) = (Some(peer), true);
                    continue;
                }
                Met::Linked(peer) | Met::Known(peer) => {
                    known = Some(peer);
                    self.met_at(address, ticket, known);
                }
                Met::Myself => {
                    log::debug!("{address} is this node itself and is dialled no more");
                    return;
                }
                Met::Stranger => return self.inner.candidates.lock().forget(address, ticket),
                Met::Unanswered => self.unanswered(address, known),
                Met::Refused => {}
                Met::Lost(why) => log::debug!("the handshake with {address} broke off: {why}"),
            }
            let pause = pauses.next(refused).saturating_sub(paused);
            if unless(healed, self.pause(pause)).await.is_none() {
                pauses = Pauses::new();
            }
        }
    }

    /// Reports an unanswered dial if a node is expected at `address`: it is a seed that never linked, or was announced
    /// recently. A silent member is merely down, and is reported only if this machine refuses to send to it.
    fn unanswered(&self, address: SocketAddr, known: Option<NodeId>) {
        let announced = self.inner.candidates.lock().announced(address, self.now());
        let is_expected = announced.is_some() || (known.is_none() && self.is_seed(address));
        if is_expected && self.linked_at(address).is_none() {
            self.report_silence(address, announced);
        } else if known.is_some_and(|peer| !self.is_linked(peer))
            && let Some(denial) = Obstacle::denial(self.local_address().ip(), address)
        {
            self.report(log::Level::Warn, address, known, &denial);
        }
    }

    /// Completes when a fault that drops all packets to `address` is lifted after this call.
    fn healing(&self, address: SocketAddr) -> impl Future<Output = ()> {
        let listener = self.inner.faults.as_ref().map(|faults| faults.listen_for_healing(address));
        async move {
            match listener {
                Some(healed) => healed.await,
                None => future::pending().await,
            }
        }
    }

    /// The direct link at `address`, or else any link to the peer that was found there.
    fn link_for(&self, address: SocketAddr, known: Option<NodeId>) -> Option<Arc<Link>> {
        self.direct_link_at(canonical(address)).or_else(|| self.link(known?))
    }

    /// Waits while the candidate's peer is linked. Returns true as soon as `address` should replace that link.
    async fn rest(&self, address: SocketAddr, ticket: Ticket, known: Option<NodeId>) -> bool {
        let current =
            || self.link_for(address, known).filter(|_| self.is_candidate(address, ticket));
        while let Some(link) = current() {
            let is_other = link.hops() > 1 || link.address != canonical(address);
            let has_failed = || is_other && link.outage.is_stalled();
            let is_gone = || current().is_none_or(|it| !Arc::ptr_eq(&it, &link));
            let better = async {
                loop {
                    until(&self.inner.links_changed, || is_other && link.path().can_be_beaten())
                        .await;
                    let next = tick(PROBE_INTERVAL);
                    if self.is_better_at(address, &link).await {
                        return;
                    }
                    next.await;
                }
            };
            let changed = until(&self.inner.links_changed, || is_gone() || has_failed());
            let changed = future::or(changed, self.healing(address));
            if unless(changed, better).await.is_some() || !is_gone() && has_failed() {
                return true;
            }
        }
        false
    }

    /// Makes one connection attempt. Returns `None` if `healed` completes during the TLS handshake, because a new
    /// attempt is then faster.
    pub(super) async fn connect(
        &self,
        address: SocketAddr,
        members_only: bool,
        grace: Duration,
        healed: impl Future<Output = ()>,
    ) -> Option<Met> {
        let Some(endpoint) = self.endpoint() else {
            return Some(Met::Lost("shutting down".to_owned()));
        };
        let config = self.end(address).client.clone();
        let connecting = match endpoint.connect_with(config, address, SERVER_NAME) {
            Ok(connecting) => connecting,
            Err(error) => {
                if self.is_seed(address) && !self.is_closing() {
                    self.report(log::Level::Warn, address, None, &Obstacle::bad_address(&error));
                }
                return Some(Met::Lost(error.to_string()));
            }
        };
        let limit = CONNECT_MAX + grace + 2 * slack::of(self.emulated_round_trip(address));
        let connected = unless(healed, unless(self.pause(limit), connecting)).await?;
        Some(match connected {
            Some(Ok(connection))
                if members_only && !peer_of(&connection).is_ok_and(|it| self.is_member(it)) =>
            {
                connection.close(FarewellCode::Unanswered.number(), b"another node was expected");
                Met::Stranger
            }
            Some(Ok(connection)) => self.handshake(connection, true).await,
            None | Some(Err(ConnectionError::TimedOut)) => Met::Unanswered,
            Some(Err(error)) => self.ended(address, None, &error),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_limit_and_vary() {
        let mut pauses = Pauses::new();
        let mut expected = PAUSE_FIRST;
        for _ in 0..20 {
            let pause = pauses.next(false);
            assert!(pause >= expected.mul_f64(0.75) && pause <= expected.mul_f64(1.25));
            expected = (expected * 2).min(PAUSE_MAX);
        }
        assert!(pauses.next(true) >= REFUSED_PAUSE_FIRST.mul_f64(0.75));
        assert!(pauses.next(true) >= REFUSED_PAUSE_FIRST.mul_f64(1.5));
    }
}
