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
use super::candidates::{DialAction, Ticket};
use super::driver::tick;
use super::emulation::canonical;
use super::hello::CloseCode;
use super::identity::SERVER_NAME;
use super::link::Link;
use super::link_failure::LinkFailure;
use super::listener::{ConnectOutcome, peer_of};
use super::paths::PROBE_INTERVAL;
use super::wait::{unless, until};
use crate::protocol::id::NodeId;
use crate::protocol::model::slack;

/// The timeout from the first packet to the end of the TLS handshake. A new attempt detects a healed network sooner
/// than QUIC's retransmissions, whose interval doubles.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
/// The initial backoff after a failed attempt. It doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The maximum backoff for a peer that does not answer.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The backoff range after either end refused the other. It is long because another attempt can succeed only after an
/// operator has changed something.
const REFUSED_BACKOFF_MIN: Duration = Duration::from_secs(5);
const REFUSED_BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Exponential backoff between dial attempts.
struct DialBackoff {
    next: Duration,
}

impl DialBackoff {
    fn new() -> Self {
        Self { next: BACKOFF_MIN }
    }

    /// Returns how long an attempt stays open beyond [`CONNECT_TIMEOUT`]. That is the backoff that would follow it or, once
    /// the backoff is at its maximum, enough time for the slowest supported link.
    fn grace(&self) -> Duration {
        if self.next < BACKOFF_MAX { self.next.mul_f64(0.75) } else { 2 * BACKOFF_MAX }
    }

    /// Returns the current backoff with ±25% jitter, and doubles it for the next call.
    fn next(&mut self, refused: bool) -> Duration {
        let (min, max) = if refused {
            (REFUSED_BACKOFF_MIN, REFUSED_BACKOFF_MAX)
        } else {
            (BACKOFF_MIN, BACKOFF_MAX)
        };
        let pause = self.next.clamp(min, max);
        self.next = (pause * 2).min(max);
        pause.mul_f64(0.75 + fastrand::f64() / 2.0)
    }
}

impl Net {
    /// Keeps dialling `address` until the node closes, the candidate is removed, or the address turns out to be this
    /// node.
    pub(super) async fn keep_dialled(self, address: SocketAddr, ticket: Ticket) {
        let mut backoff = DialBackoff::new();
        let mut known_peer = self.inner.candidates.lock().remembered(address);
        let (members_only, mut was_dialled) = (known_peer.is_some(), false);
        while self.is_candidate(address, ticket) {
            // An incoming link from this address also confirms the candidate.
            known_peer = known_peer.or_else(|| self.linked_at(address));
            if self.link_for(address, known_peer).is_some() {
                self.record_peer_at(address, ticket, known_peer);
                let (since, is_better) =
                    (self.now(), self.wait_while_linked(address, ticket, known_peer).await);
                self.record_peer_at(address, ticket, known_peer);
                if !is_better {
                    // Reset the backoff, unless this task dialled the link and it broke right away.
                    if since.elapsed() > BACKOFF_MAX || !was_dialled {
                        backoff = DialBackoff::new();
                    }
                    self.pause(backoff.next(false)).await;
                    was_dialled = false;
                    continue;
                }
            }
            match self.next_dial_action(address, ticket) {
                DialAction::Dial => {}
                DialAction::WaitUntil(instant) => {
                    self.pause(instant.saturating_duration_since(self.now())).await;
                    continue;
                }
                DialAction::Stop => {
                    log::debug!("nobody answers at {address}; forgotten");
                    return;
                }
            }
            let mut healed = pin!(self.wait_for_heal(address));
            // An unanswered attempt stays open during the backoff that follows it, because the link may just be slow.
            let (began, grace) = (self.now(), backoff.grace());
            let Some(outcome) = self.connect(address, members_only, grace, healed.as_mut()).await
            else {
                backoff = DialBackoff::new();
                continue;
            };
            log::debug!("dialled {address}: {outcome:?}");
            if matches!(
                outcome,
                ConnectOutcome::Linked(_)
                    | ConnectOutcome::AlreadyLinked(_)
                    | ConnectOutcome::SelfConnection
            ) {
                self.inner.unlinked.clear(address, None);
            }
            let refused = matches!(outcome, ConnectOutcome::Refused);
            let already_waited = match outcome {
                ConnectOutcome::Lost(_) | ConnectOutcome::Unanswered => {
                    began.elapsed().saturating_sub(CONNECT_TIMEOUT)
                }
                _ => Duration::ZERO,
            };
            match outcome {
                ConnectOutcome::Linked(peer) if self.is_linked(peer) => {
                    (known_peer, was_dialled) = (Some(peer), true);
                    continue;
                }
                ConnectOutcome::Linked(peer) | ConnectOutcome::AlreadyLinked(peer) => {
                    known_peer = Some(peer);
                    self.record_peer_at(address, ticket, known_peer);
                }
                ConnectOutcome::SelfConnection => {
                    log::debug!("{address} is this node itself and is dialled no more");
                    return;
                }
                ConnectOutcome::NotAMember => {
                    return self.inner.candidates.lock().forget(address, ticket);
                }
                ConnectOutcome::Unanswered => self.report_unanswered(address, known_peer),
                ConnectOutcome::Refused => {}
                ConnectOutcome::Lost(reason) => {
                    log::debug!("the handshake with {address} broke off: {reason}")
                }
            }
            let pause = backoff.next(refused).saturating_sub(already_waited);
            if unless(healed, self.pause(pause)).await.is_none() {
                backoff = DialBackoff::new();
            }
        }
    }

    /// Reports an unanswered dial if a node is expected at `address`: it is a seed that never linked, or was announced
    /// recently. A silent member is merely down, and is reported only if this machine refuses to send to it.
    fn report_unanswered(&self, address: SocketAddr, known_peer: Option<NodeId>) {
        let announced = self.inner.candidates.lock().announced(address, self.now());
        let is_expected = announced.is_some() || (known_peer.is_none() && self.is_seed(address));
        if is_expected && self.linked_at(address).is_none() {
            self.report_silence(address, announced);
        } else if known_peer.is_some_and(|peer| !self.is_linked(peer))
            && let Some(denial) = LinkFailure::denial(self.local_address().ip(), address)
        {
            self.report(log::Level::Warn, address, known_peer, &denial);
        }
    }

    /// Completes when a fault that drops all packets to `address` is lifted after this call.
    fn wait_for_heal(&self, address: SocketAddr) -> impl Future<Output = ()> {
        let listener = self.inner.faults.as_ref().map(|faults| faults.listen_for_healing(address));
        async move {
            match listener {
                Some(healed) => healed.await,
                None => future::pending().await,
            }
        }
    }

    /// The direct link at `address`, or else any link to the peer that was found there.
    fn link_for(&self, address: SocketAddr, known_peer: Option<NodeId>) -> Option<Arc<Link>> {
        self.direct_link_at(canonical(address)).or_else(|| self.link(known_peer?))
    }

    /// Waits while the candidate's peer is linked. Returns true as soon as `address` should replace that link.
    async fn wait_while_linked(
        &self,
        address: SocketAddr,
        ticket: Ticket,
        known_peer: Option<NodeId>,
    ) -> bool {
        let current =
            || self.link_for(address, known_peer).filter(|_| self.is_candidate(address, ticket));
        while let Some(link) = current() {
            let is_other_path = link.hops() > 1 || link.address != canonical(address);
            let has_failed = || is_other_path && link.outage.is_stalled();
            let is_gone = || current().is_none_or(|it| !Arc::ptr_eq(&it, &link));
            let better = async {
                loop {
                    until(&self.inner.links_changed, || {
                        is_other_path && link.path().can_be_beaten()
                    })
                    .await;
                    let next = tick(PROBE_INTERVAL);
                    if self.is_better_at(address, &link).await {
                        return;
                    }
                    next.await;
                }
            };
            let changed = until(&self.inner.links_changed, || is_gone() || has_failed());
            let changed = future::or(changed, self.wait_for_heal(address));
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
    ) -> Option<ConnectOutcome> {
        let Some(endpoint) = self.endpoint() else {
            return Some(ConnectOutcome::Lost("shutting down".to_owned()));
        };
        let config = self.connection_config(address).client.clone();
        let connecting = match endpoint.connect_with(config, address, SERVER_NAME) {
            Ok(connecting) => connecting,
            Err(error) => {
                if self.is_seed(address) && !self.is_closing() {
                    self.report(log::Level::Warn, address, None, &LinkFailure::bad_address(&error));
                }
                return Some(ConnectOutcome::Lost(error.to_string()));
            }
        };
        let limit = CONNECT_TIMEOUT + grace + 2 * slack::of(self.emulated_round_trip(address));
        let connected = unless(healed, unless(self.pause(limit), connecting)).await?;
        Some(match connected {
            Some(Ok(connection))
                if members_only && !peer_of(&connection).is_ok_and(|it| self.is_member(it)) =>
            {
                connection.close(CloseCode::Unanswered.number(), b"another node was expected");
                ConnectOutcome::NotAMember
            }
            Some(Ok(connection)) => self.handshake(connection, true).await,
            None | Some(Err(ConnectionError::TimedOut)) => ConnectOutcome::Unanswered,
            Some(Err(error)) => self.on_connect_error(address, None, &error),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_its_limit_with_jitter() {
        let mut backoff = DialBackoff::new();
        let mut expected = BACKOFF_MIN;
        for _ in 0..20 {
            let pause = backoff.next(false);
            assert!(pause >= expected.mul_f64(0.75) && pause <= expected.mul_f64(1.25));
            expected = (expected * 2).min(BACKOFF_MAX);
        }
        assert!(backoff.next(true) >= REFUSED_BACKOFF_MIN.mul_f64(0.75));
        assert!(backoff.next(true) >= REFUSED_BACKOFF_MIN.mul_f64(1.5));
    }
}
