//! Wraps foca, an implementation of SWIM, and hides its generics, timers and callbacks.
//!
//! The wrapper keeps foca's timers, collects its outgoing packets, and feeds it what the failure detector learned by
//! other means: that a member is suspect, down or alive. It gossips only while updates are pending, not at a fixed
//! interval, so an idle cluster sends no gossip.
//!
//! A member's identity has a *renewal* number, which rises when it restarts or rejoins after being declared down.
//! Within one identity, its *incarnation* rises each time that it refutes a suspicion. That is SWIM's term, and has
//! nothing to do with a writer's origin.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{Config, Foca, Member, NoCustomBroadcast, Notification, Runtime, State, Timer};

use super::peer::SwimView;
use super::wire::{DATAGRAM_BYTES_MAX, Identity, Incarnation, NODE_IDS_BYTES, SwimCodec, to_wire};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;

/// How often SWIM probes a random member. The failure detector's own pings, from each node to one neighbour, notice a
/// failure sooner. SWIM's probes cover two other cases: a member fails together with the node that pings it, or only
/// other nodes can reach a member.
const PROBE_PERIOD: Duration = Duration::from_secs(1);
/// The timeout of a direct probe, after which indirect probes are sent. It exceeds the round trip of each built-in
/// profile.
const PROBE_ROUND_TRIP: Duration = Duration::from_millis(400);
/// The number of indirect probes, and of members that receive each gossip round.
const FAN_OUT: NonZeroUsize = NonZeroUsize::new(3).expect("three");
/// The time after which SWIM by itself declares a suspect down. It is long enough for a suspect that reaches any member
/// to refute.
const SUSPECT_TO_DOWN: Duration = Duration::from_secs(3);
/// How long a down member is remembered, so that a delayed update does not mark it alive again.
const REMEMBER_DOWN: Duration = Duration::from_secs(3600);
/// How often pending updates are gossiped to [`FAN_OUT`] members.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(100);
/// The most pending timers. foca keeps a handful, plus one per recent failure. With more failures than this within
/// [`REMEMBER_DOWN`], the timers that are due last are dropped.
const TIMERS_MAX: usize = 8192;

/// A deterministic random number generator for foca.
struct SeededRng(fastrand::Rng);

impl rand_core::TryRng for SeededRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(self.0.u32(..))
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(self.0.u64(..))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.fill(bytes);
        Ok(())
    }
}

/// The packets and timers that foca has requested.
#[derive(Default)]
struct Actions {
    datagrams: Vec<(NodeId, Vec<u8>)>,
    timers: Vec<(Timer<Identity>, Duration)>,
    /// This node's incarnation in the last packet sent. foca exposes it in no other way.
    incarnation: Option<u16>,
    /// How many times this node has taken a new renewal number.
    renewal_count: u64,
}

impl Runtime<Identity> for Actions {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        // Peers' states are read from foca's member list. That list omits this node, so track its renewals here.
        if let Notification::Rejoin(_) = notification {
            self.renewal_count += 1;
            self.incarnation = Some(0);
        }
    }

    fn send_to(&mut self, to: Identity, packet: &[u8]) {
        if let Some((datagram, incarnation)) = to_wire(packet) {
            self.incarnation = Some(incarnation);
            self.datagrams.push((to.node, datagram));
        }
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        self.timers.push((event, after));
    }
}

/// This node's SWIM instance.
pub(super) struct Swim {
    foca: Foca<Identity, SwimCodec, SeededRng, NoCustomBroadcast>,
    actions: Actions,
    /// Keyed by due time, kind and a sequence number. foca requires simultaneous timers to fire in order of kind.
    timers: BTreeMap<(Time, u8, u64), Timer<Identity>>,
    timer_seq: u64,
    /// When pending updates are next gossiped, if there are any.
    gossip_at: Option<Time>,
    /// This node's incarnation.
    incarnation: u16,
    /// Whether foca has been called since the last `take_changed`.
    may_have_changed: bool,
    /// The cluster size that foca is configured for.
    member_count: usize,
    /// The factor by which foca's timers are lengthened for slow links. The wrapper applies it, because foca cannot
    /// change its probe times while it runs.
    timer_factor: u32,
}

impl Swim {
    pub(super) fn new(me: Identity, seed: u64) -> Self {
        Self {
            foca: Foca::new(me, config(1), SeededRng(fastrand::Rng::with_seed(seed)), SwimCodec),
            actions: Actions::default(),
            timers: BTreeMap::new(),
            timer_seq: 0,
            gossip_at: None,
            incarnation: 0,
            may_have_changed: false,
            member_count: 1,
            timer_factor: 1,
        }
    }

    /// Returns this node's current incarnation.
    pub(super) fn incarnation(&self) -> Incarnation {
        Incarnation { renewal: self.foca.identity().renewal, incarnation: self.incarnation }
    }

    pub(super) fn renewal_count(&self) -> u64 {
        self.actions.renewal_count
    }

    /// Returns all members that SWIM knows, with their states.
    pub(super) fn members(&self) -> impl Iterator<Item = (Identity, SwimView)> {
        self.foca.iter_membership_state().map(|member| {
            let view = SwimView { state: member.state(), incarnation: member.incarnation() };
            (*member.id(), view)
        })
    }

    /// Returns whether any member's state may have changed since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.may_have_changed)
    }

    pub(super) fn take_datagrams(&mut self) -> Vec<(NodeId, Vec<u8>)> {
        std::mem::take(&mut self.actions.datagrams)
    }

    /// Returns when [`Swim::run_timers`] must next be called.
    pub(super) fn next_deadline(&self) -> Option<Time> {
        let timer = self.timers.keys().next().map(|(due, ..)| *due);
        timer.into_iter().chain(self.gossip_at).min()
    }

    /// Fires the timers that are due, and gossips if that is due.
    pub(super) fn run_timers(&mut self, now: Time) {
        // Fire only the timers that are already due, so that a new timer of zero length cannot cause an endless loop.
        let later = self.timers.split_off(&(now, u8::MAX, u64::MAX));
        let due = std::mem::replace(&mut self.timers, later);
        for timer in due.into_values() {
            // An error concerns only foca's bookkeeping, such as a probe cycle whose timers fired out of order. foca
            // recovers by itself.
            let _ = self.foca.handle_timer(timer, &mut self.actions);
            self.absorb_actions(now);
        }
        if self.gossip_at.is_some_and(|at| at <= now) {
            self.gossip_at = None;
            let _ = self.foca.gossip(&mut self.actions);
            self.absorb_actions(now);
        }
    }

    /// Handles a received packet.
    pub(super) fn on_packet(&mut self, packet: &[u8], now: Time) {
        // foca ignores a packet for an earlier identity of this node. It returns an error for one that makes no sense,
        // such as an announcement with updates, and that needs no handling.
        let _ = self.foca.handle_data(packet, &mut self.actions);
        self.absorb_actions(now);
    }

    /// Announces this node to a peer, so that each adds the other to its member list.
    pub(super) fn announce(&mut self, peer: Identity, now: Time) {
        let _ = self.foca.announce(peer, &mut self.actions);
        self.absorb_actions(now);
    }

    /// Marks a member as suspect, because it does not answer.
    pub(super) fn mark_suspect(&mut self, member: Identity, now: Time) {
        let known = self.members().find(|(identity, _)| *identity == member);
        if let Some((_, SwimView { state: State::Alive, incarnation })) = known {
            self.apply(Member::new(member, incarnation, State::Suspect), now);
        }
    }

    /// Marks a member as down.
    pub(super) fn mark_down(&mut self, member: Identity, now: Time) {
        let known = self.members().find(|(identity, _)| *identity == member);
        if let Some((_, view)) = known.filter(|(_, view)| view.is_active()) {
            self.apply(Member::new(member, view.incarnation, State::Down), now);
        }
    }

    /// Marks a member as alive, with the incarnation that it reported itself.
    pub(super) fn mark_alive(&mut self, member: Identity, reported: Incarnation, now: Time) {
        self.apply(Member::new(member, reported.incarnation, State::Alive), now);
    }

    /// Refutes a peer's suspicion of this node, unless it is already refuted.
    pub(super) fn refute(&mut self, suspected: Incarnation, now: Time) {
        let current = self.incarnation();
        if suspected.renewal == current.renewal && suspected.incarnation >= current.incarnation {
            // Tell foca that this node is suspected, which makes it increment the incarnation. foca shows that only in
            // its next packet, and may have no member to send one to, so increment our copy here.
            self.incarnation = suspected.incarnation.saturating_add(1);
            let me = *self.foca.identity();
            self.apply(Member::new(me, suspected.incarnation, State::Suspect), now);
        }
    }

    /// Rejoins with a renewal number above `known_renewal`, the number that other members have on record for this node.
    pub(super) fn renew_above(&mut self, known_renewal: u64, now: Time) {
        let me = Identity { renewal: known_renewal.saturating_add(1), ..*self.foca.identity() };
        if self.foca.change_identity(me, &mut self.actions).is_ok() {
            self.actions.renewal_count += 1;
            self.incarnation = 0;
        }
        self.absorb_actions(now);
    }

    /// Tells foca the number of members, because it retransmits each update more often in a larger cluster.
    pub(super) fn resize(&mut self, member_count: usize) {
        if member_count != self.member_count {
            self.member_count = member_count;
            let _ = self.foca.set_config(config(member_count));
        }
    }

    /// Lengthens the timers of probes and suspicions, pending ones included, for a link that needs `slack` of extra
    /// time to answer.
    pub(super) fn set_slack(&mut self, slack: Duration, now: Time) {
        let timer_factor = 1 + slack.div_duration_f32(PROBE_ROUND_TRIP).ceil() as u32;
        let old_factor = std::mem::replace(&mut self.timer_factor, timer_factor);
        if timer_factor == old_factor {
            return;
        }
        for ((due, kind, number), timer) in std::mem::take(&mut self.timers) {
            let due = if awaits_answer(&timer) {
                now + due.since(now) * timer_factor / old_factor
            } else {
                due
            };
            self.timers.insert((due, kind, number), timer);
        }
    }

    /// Applies an update of a member's state as if foca had received it, and gossips it.
    fn apply(&mut self, member: Member<Identity>, now: Time) {
        let should_broadcast = true;
        let _ = self.foca.apply_many(std::iter::once(member), should_broadcast, &mut self.actions);
        self.absorb_actions(now);
    }

    /// Must follow each call that makes foca act. Schedules the timers that foca requested, and a gossip round if
    /// updates are pending. Also notes that members' states and this node's incarnation may have changed.
    fn absorb_actions(&mut self, now: Time) {
        self.may_have_changed = true;
        if let Some(incarnation) = self.actions.incarnation.take() {
            self.incarnation = incarnation;
        }
        for (timer, after) in self.actions.timers.drain(..) {
            let kind = match timer {
                Timer::SendIndirectProbe { .. } => 0,
                Timer::ProbeRandomMember(_) => 1,
                _ => 2,
            };
            let after = if awaits_answer(&timer) { after * self.timer_factor } else { after };
            self.timer_seq += 1;
            self.timers.insert((now + after, kind, self.timer_seq), timer);
        }
        while self.timers.len() > TIMERS_MAX {
            self.timers.pop_last();
        }
        if self.gossip_at.is_none() && self.foca.updates_backlog() > 0 {
            self.gossip_at = Some(now + GOSSIP_INTERVAL);
        }
    }
}

/// Whether a timer is part of waiting for a member's answer, and must therefore be longer on slow links.
fn awaits_answer(timer: &Timer<Identity>) -> bool {
    !matches!(timer, Timer::RemoveDown(_))
}

/// Returns foca's settings for a cluster of this size.
fn config(member_count: usize) -> Config {
    // If each receiver retransmits an update 3 log n times, it reaches all members even with 10 % packet loss (Das et
    // al. 2002, section 4.1).
    let log2_members = (usize::BITS - member_count.leading_zeros()).max(2);
    let transmissions = 3 * log2_members;
    let transmissions = u8::try_from(transmissions).ok().and_then(NonZeroU8::new);
    let packet_bytes = NonZeroUsize::new(NODE_IDS_BYTES + DATAGRAM_BYTES_MAX);
    Config {
        probe_period: PROBE_PERIOD,
        probe_rtt: PROBE_ROUND_TRIP,
        num_indirect_probes: FAN_OUT,
        max_transmissions: transmissions.expect("between 6 and 192"),
        suspect_to_down_after: SUSPECT_TO_DOWN,
        remove_down_after: Some(REMEMBER_DOWN),
        max_packet_size: packet_bytes.expect("more than nothing"),
        notify_down_members: true,
        periodic_announce: None,
        periodic_announce_to_down_members: None,
        periodic_gossip: None,
    }
}
