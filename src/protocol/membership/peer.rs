//! The failure detector's state for one peer: when it was last seen, how long it has left pings unanswered, and its
//! state in SWIM.

use std::time::Duration;

use foca::State;
use serde::Serialize;

use super::wire::Incarnation;
use crate::protocol::model::time::Time;

/// Without a link, this many times the slack is excused as silence, because reconnecting takes several round trips.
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

/// One peer, as this node sees it. All times except `state_since` are on the failure detector's local clock, which
/// omits the time in which this node did not run.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) linked: bool,
    /// Whether the peer has been reported as up.
    pub(super) reported_up: bool,
    /// The renewal number of the peer's current SWIM identity, as reported by the peer itself. It rises when the peer
    /// restarts or was declared dead.
    pub(super) renewal: Option<u64>,
    pub(super) state: PeerState,
    /// When the peer entered `state`, on the caller's clock.
    pub(super) state_since: Time,
    /// When a packet last arrived from the peer.
    pub(super) last_seen: Time,
    /// When the first unanswered ping was sent, or the link was lost.
    pub(super) silent_since: Option<Time>,
    /// Extra time to answer, granted because the link is slow.
    pub(super) slack: Duration,
    /// When the next ping is due, while the peer is silent.
    pub(super) ping_at: Time,
    /// Until this time, the peer is not chosen as the neighbour that this node watches. It has refuted this node's
    /// suspicion through other nodes, so only our link to it is at fault.
    pub(super) unwatched_until: Time,
    /// Whether this node raised the current suspicion.
    pub(super) raised_suspicion: bool,
    /// `None` while SWIM does not know the peer.
    pub(super) swim: Option<SwimView>,
    /// When SWIM began to suspect it.
    swim_suspects_since: Option<Time>,
}

impl Peer {
    /// Creates a peer without a link. `now` is the local time, and `state_since` the same moment on the caller's clock.
    pub(super) fn new(now: Time, state_since: Time) -> Self {
        Self {
            linked: false,
            reported_up: false,
            renewal: None,
            state: PeerState::Up,
            state_since,
            last_seen: now,
            silent_since: None,
            slack: Duration::ZERO,
            ping_at: now,
            unwatched_until: Time::START,
            raised_suspicion: false,
            swim: None,
            swim_suspects_since: None,
        }
    }

    /// Records a new link. The peer counts as just seen, and monitoring resumes at once.
    pub(super) fn link(&mut self, now: Time) {
        self.linked = true;
        self.last_seen = now;
        self.silent_since = None;
        self.unwatched_until = Time::START;
        self.raised_suspicion = false;
    }

    /// Records that the link is gone. The peer counts as silent from now on.
    pub(super) fn unlink(&mut self, now: Time) {
        self.linked = false;
        self.silent_since = Some(now);
    }

    /// Records a packet that arrived `ago` before `now`. Returns whether it is recent enough to show that the peer is
    /// alive.
    pub(super) fn on_packet(&mut self, now: Time, ago: Duration) -> bool {
        // This is `now - ago`, but no earlier than the clock's start.
        let arrived_at = Time::from_nanos(now.since(Time::START + ago).as_nanos() as u64);
        self.last_seen = self.last_seen.max(arrived_at);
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

    /// Changes the slack. If it shrinks, silence that was excused so far would suddenly count against the peer. To
    /// prevent that, the start of the silence moves later by the difference.
    pub(super) fn set_slack(&mut self, now: Time, slack: Duration) {
        let reduction = std::mem::replace(&mut self.slack, slack).saturating_sub(slack);
        self.silent_since = self.silent_since.map(|since| (since + reduction).min(now));
    }

    /// Returns how long pings have gone unanswered, beyond the excused silence.
    pub(super) fn silent_for(&self, now: Time) -> Duration {
        self.silent_since.map_or(Duration::ZERO, |since| now.since(since + self.excused_silence()))
    }

    /// Returns how much silence is excused because the link is slow.
    pub(super) fn excused_silence(&self) -> Duration {
        if self.linked { self.slack } else { RECONNECT_SLACK_FACTOR * self.slack }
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
        let changed = self.swim != Some(view) || self.renewal != Some(renewal);
        self.renewal = Some(renewal);
        self.swim = Some(view);
        if !changed {
            return;
        }
        match view.state {
            State::Alive => {
                if std::mem::take(&mut self.raised_suspicion) && self.silent_since.is_some() {
                    self.unwatched_until = now + watch_backoff;
                }
                self.swim_suspects_since = None;
            }
            State::Suspect => {
                self.swim_suspects_since = Some(now);
                if self.linked {
                    self.start_pinging(now);
                }
            }
            State::Down => {
                if self.linked {
                    self.start_pinging(now);
                }
            }
        }
    }

    /// Whether SWIM does not know the peer, considers it down, or has suspected it for long enough that it could have
    /// refuted.
    pub(super) fn is_down_in_swim(&self, now: Time, refute_timeout: Duration) -> bool {
        match self.swim.map(|view| view.state) {
            None | Some(State::Down) => true,
            Some(State::Suspect) => {
                self.swim_suspects_since.is_some_and(|since| now.since(since) >= refute_timeout)
            }
            Some(State::Alive) => false,
        }
    }

    /// Sets the state, and returns whether it changed. Here `now` is on the caller's clock.
    pub(super) fn set_state(&mut self, state: PeerState, now: Time) -> bool {
        if self.state == state {
            return false;
        }
        (self.state, self.state_since) = (state, now);
        true
    }
}
