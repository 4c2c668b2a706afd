//! The failure detector's state for one peer: when it was last seen, how long it has left pings unanswered, and its
//! state in SWIM.
//!
//! The detector (`protocol::membership`) runs SWIM, and also pings a peer directly in two cases: if the peer is
//! suspected, or if it is the one neighbour in a ring that this node *watches*. The peer is *silent* from the first
//! unanswered ping, or the loss of its link, until a packet arrives. A slow link has *slack*: extra time for the peer
//! to answer, before its silence counts against it.

use std::time::Duration;

use foca::State;
use serde::Serialize;

use super::wire::Incarnation;
use crate::protocol::model::time::Time;

/// A peer without a link may be silent for this many times its slack, because reconnecting takes several round trips.
const RECONNECT_SLACK_FACTOR: u32 = 3;

/// Whether a peer answers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum PeerState {
    /// The peer answers.
    Up,
    /// The peer has not answered for a short time, or has no link. Other nodes may still reach it.
    Suspected,
    /// The peer answers neither this node nor, as far as SWIM knows, any other.
    Down,
}

/// A peer's state in SWIM.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SwimView {
    pub(super) state: State,
    /// SWIM's counter, which the peer raises to refute a suspicion.
    pub(super) incarnation: u16,
}

impl SwimView {
    /// Whether SWIM counts the peer as a member: alive or suspected, but not down.
    pub(super) fn is_active(self) -> bool {
        self.state != State::Down
    }
}

/// One peer, as this node sees it.
///
/// `state_since` is in the node's real time, because it is shown to users. All other times are on the failure
/// detector's local clock, which omits the time in which this node did not run.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) is_linked: bool,
    /// Whether the detector has emitted the peer's first `Alive` event.
    pub(super) was_reported_up: bool,
    /// The renewal number of the peer's current SWIM identity, as reported by the peer itself. It rises when the peer
    /// restarts or was declared dead.
    pub(super) renewal: Option<u64>,
    pub(super) state: PeerState,
    /// When the peer entered `state`, in real time.
    pub(super) state_since: Time,
    /// When a packet last arrived from the peer.
    pub(super) last_packet_at: Time,
    /// When the first unanswered ping was sent, or the link was lost.
    pub(super) silent_since: Option<Time>,
    /// Extra time to answer, granted because the link is slow.
    pub(super) slack: Duration,
    /// When the next ping is due, while the peer is silent.
    pub(super) ping_at: Time,
    /// Until this time, this node watches another neighbour instead of this peer. It is set if the peer stays silent
    /// here but refutes our suspicion through other nodes. The peer is then alive, and only our link to it is at fault.
    pub(super) unwatched_until: Time,
    /// Whether this node raised the current suspicion.
    pub(super) has_raised_suspicion: bool,
    /// `None` while SWIM does not know the peer.
    pub(super) swim: Option<SwimView>,
    /// When SWIM began to suspect it.
    swim_suspects_since: Option<Time>,
}

impl Peer {
    /// Creates a peer without a link. `now` is on the local clock, and `state_since` is the same moment in real time.
    pub(super) fn new(now: Time, state_since: Time) -> Self {
        Self {
            is_linked: false,
            was_reported_up: false,
            renewal: None,
            state: PeerState::Up,
            state_since,
            last_packet_at: now,
            silent_since: None,
            slack: Duration::ZERO,
            ping_at: now,
            unwatched_until: Time::START,
            has_raised_suspicion: false,
            swim: None,
            swim_suspects_since: None,
        }
    }

    /// Records a new link. The peer counts as just seen, and monitoring resumes at once.
    pub(super) fn on_link_up(&mut self, now: Time) {
        self.is_linked = true;
        self.last_packet_at = now;
        self.silent_since = None;
        self.unwatched_until = Time::START;
        self.has_raised_suspicion = false;
    }

    /// Records that the link is gone. The peer counts as silent from now on.
    pub(super) fn on_link_down(&mut self, now: Time) {
        self.is_linked = false;
        self.silent_since = Some(now);
    }

    /// Records a packet that arrived `ago` before `now`. Returns whether it shows that the peer is alive, which a
    /// packet from before the peer's current silence does not.
    pub(super) fn on_packet(&mut self, now: Time, ago: Duration) -> bool {
        // This is `now - ago`, but no earlier than the clock's start.
        let arrived_at = Time::from_nanos(now.since(Time::START + ago).as_nanos() as u64);
        self.last_packet_at = self.last_packet_at.max(arrived_at);
        if self.silent_since.is_some_and(|since| since > arrived_at) {
            return false;
        }
        self.silent_since = None;
        if self.swim.is_some_and(|view| view.state == State::Suspect) {
            // The peer is alive but has not refuted the suspicion yet. Keep pinging it, so that it learns of the
            // suspicion.
            self.start_pinging(now);
            self.ping_at = now + super::PING_INTERVAL;
        }
        true
    }

    /// Starts pinging the peer, unless it already counts as silent.
    pub(super) fn start_pinging(&mut self, now: Time) {
        if self.silent_since.is_none() {
            self.silent_since = Some(now);
            self.ping_at = now;
        }
    }

    /// Changes the slack. If it shrinks, the peer must not be suspected at once for silence that the old slack allowed.
    /// So the start of the silence moves later by the difference.
    pub(super) fn set_slack(&mut self, now: Time, slack: Duration) {
        let reduction = std::mem::replace(&mut self.slack, slack).saturating_sub(slack);
        self.silent_since = self.silent_since.map(|since| (since + reduction).min(now));
    }

    /// Returns how long the peer has been silent beyond `excused_silence`.
    pub(super) fn unexcused_silence(&self, now: Time) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| now.since(since + self.excused_silence()))
    }

    /// Returns how long the peer may be silent before that counts against it: the slack, or a multiple of it without a
    /// link.
    pub(super) fn excused_silence(&self) -> Duration {
        if self.is_linked { self.slack } else { RECONNECT_SLACK_FACTOR * self.slack }
    }

    /// Returns the incarnation that SWIM suspects, which the peer needs in order to refute the suspicion.
    pub(super) fn suspected_incarnation(&self) -> Option<Incarnation> {
        let view = self.swim.filter(|view| view.state == State::Suspect)?;
        Some(Incarnation { renewal: self.renewal?, incarnation: view.incarnation })
    }

    /// Updates the peer from its state in SWIM, and starts pinging it if SWIM doubts that it is alive. If the peer
    /// refutes this node's suspicion but is still silent here, it is not watched for `watch_backoff`.
    pub(super) fn update_from_swim(
        &mut self,
        renewal: u64,
        view: SwimView,
        now: Time,
        watch_backoff: Duration,
    ) {
        let has_changed = self.swim != Some(view) || self.renewal != Some(renewal);
        self.renewal = Some(renewal);
        self.swim = Some(view);
        if !has_changed {
            return;
        }
        match view.state {
            State::Alive => {
                if std::mem::take(&mut self.has_raised_suspicion) && self.silent_since.is_some() {
                    self.unwatched_until = now + watch_backoff;
                }
                self.swim_suspects_since = None;
            }
            State::Suspect => {
                self.swim_suspects_since = Some(now);
                if self.is_linked {
                    self.start_pinging(now);
                }
            }
            State::Down => {
                if self.is_linked {
                    self.start_pinging(now);
                }
            }
        }
    }

    /// Whether SWIM agrees that the peer is down: it does not know the peer, considers it down, or has suspected it for
    /// `refute_timeout`, in which a live peer would have refuted the suspicion.
    pub(super) fn is_down_in_swim(&self, now: Time, refute_timeout: Duration) -> bool {
        match self.swim.map(|view| view.state) {
            None | Some(State::Down) => true,
            Some(State::Suspect) => {
                self.swim_suspects_since.is_some_and(|since| now.since(since) >= refute_timeout)
            }
            Some(State::Alive) => false,
        }
    }

    /// Sets the state, and returns whether it changed. Here `now` is in real time.
    pub(super) fn set_state(&mut self, state: PeerState, now: Time) -> bool {
        if self.state == state {
            return false;
        }
        (self.state, self.state_since) = (state, now);
        true
    }
}
