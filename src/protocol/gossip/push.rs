//! Eager pushes: a write is sent as soon as it is made, and relayed in large clusters.
//!
//! `peers` decides the routing. A *leg* is the set of receivers of one message: in a small cluster, all peers. In a
//! large cluster, a *hub* relays to other nodes, and batches writes per leg until the relay window closes.
//!
//! A large value skips the hubs if its receivers can forward parts of it to each other (`transfer::stripes`).
//!
//! Every message costs processor time, so pushes are rate-limited. A write is pushed at once, unless pushes already
//! leave at their highest sustained rate. The write is then *held back* until the *pause* after the last push ends, 256
//! KiB are waiting, or a message of another kind is sent.
//!
//! A push of a large value may queue on a slow link. While such pushes are queued, a periodic check withdraws those
//! whose values were overwritten.

use std::sync::Arc;
use std::time::Duration;

use super::Gossip;
use super::peers::{Leg, Peers};
use crate::protocol::model::cell::Write;
use crate::protocol::model::config::Config;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::time::Time;
#[cfg(test)]
use crate::protocol::state::InjectedBug;
use crate::protocol::state::{Merge, Replicated};
use crate::protocol::transfer::VALUE_BYTES_MIN;
use crate::protocol::transfer::stripes::STRIPED_BYTES_MIN;
use crate::protocol::wire::boundary::{Lane, Output, PUSH_BYTES_MAX, Send, Sender};
use crate::protocol::wire::message::{Message, Span};

/// A hub relays its batch without waiting for the window once it exceeds this many bytes.
const RELAY_BATCH_BYTES_MAX: usize = 4 * PUSH_BYTES_MAX;

/// The sustained time between pushes, per receiver. Even a tiny message costs its sender and receiver 80 to 200 µs of
/// processor time together.
const PAUSE_PER_PEER: Duration = Duration::from_micros(250);
/// More receivers than this do not lengthen the pause.
const PAUSE_PEERS_MAX: usize = 16;

/// How many bytes are held back at most, in messages of [`PUSH_BYTES_MAX`].
const HELD_BYTES_MAX: usize = 4 * PUSH_BYTES_MAX;

/// How long after the end of a pause the shard's own timer sends held-back pushes, if the caller has not done so.
const HELD_TIMEOUT: Duration = Duration::from_millis(10);

/// How often queued pushes are checked for overwritten values, and the minimum time for which checks continue after a
/// large push. The minimum is needed because the caller may encode and queue that push later, on another thread.
const WITHDRAWAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const WITHDRAWAL_CHECK_TIME_MIN: Duration = Duration::from_millis(500);

/// The schedule of the checks for queued pushes whose values were overwritten.
#[derive(Clone, Copy, Debug)]
struct WithdrawalCheck {
    due_at: Time,
    last_large_push_at: Time,
}

/// The routing of this node's pushes, and the writes that wait to be pushed or relayed.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    /// The legs of a local write and the relay window, for the current set of live peers. Computed lazily, because many
    /// peers often come and go at once.
    route: Option<(Arc<[Leg]>, Duration)>,
    /// The writes that this node relays as a hub when the relay window closes, at `relay_deadline`.
    relay_batch: Vec<(Leg, Write)>,
    relay_batch_bytes: usize,
    relay_deadline: Option<Time>,
    /// Pushes that are held back because they followed the previous ones too soon.
    held: Vec<Send>,
    /// Until when pushes are held back.
    pause_until: Time,
    /// Set while large pushes may be queued.
    withdrawal_check: Option<WithdrawalCheck>,
    /// Whether internal writes are pushed even without [`Config::eager`], which then concerns only clients' writes.
    always_pushes_internal_writes: bool,
}

impl Pushes {
    /// Invalidates the cached route after a peer has come or gone, or its round trip has changed.
    pub(crate) fn reroute(&mut self) {
        self.route = None;
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let held_timeout = (!self.held.is_empty()).then(|| self.pause_until + HELD_TIMEOUT);
        let check_at = self.withdrawal_check.map(|check| check.due_at);
        self.relay_deadline.into_iter().chain(held_timeout).chain(check_at).min()
    }

    /// Withdraws overwritten pushes if a check is due, and schedules another check while pushes may still be queued.
    pub(crate) fn withdraw_overwritten(&mut self, state: &mut Replicated, now: Time) {
        let Some(check) = self.withdrawal_check.take_if(|check| check.due_at <= now) else {
            return;
        };
        let has_queued_pushes = state.withdraw_pushes();
        if has_queued_pushes || now.since(check.last_large_push_at) < WITHDRAWAL_CHECK_TIME_MIN {
            self.withdrawal_check =
                Some(WithdrawalCheck { due_at: now + WITHDRAWAL_CHECK_INTERVAL, ..check });
        }
    }

    /// Moves held-back pushes into `output`, so that later writes can be batched with them.
    #[inline]
    pub(crate) fn restore_held(&mut self, output: &mut Output) {
        if !self.held.is_empty() {
            output.send.splice(..0, self.held.drain(..));
        }
    }

    /// Holds back the messages in `output` if they are all pushes and other pushes were sent very recently. Must be the
    /// last step before the caller processes the output.
    pub(crate) fn hold_back(&mut self, now: Time, output: &mut Output) {
        self.restore_held(output);
        let is_push = |send: &Send| {
            send.lane == Lane::Push && matches!(send.envelope.message, Message::Push { .. })
        };
        let bytes: usize = output.send.iter().map(Send::bytes).sum();
        // `comes_back` is the caller's promise to finish the output again when the pause ends.
        let may_wait = std::mem::take(&mut output.comes_back) && now < self.pause_until;
        if may_wait && bytes < HELD_BYTES_MAX && output.send.iter().all(is_push) {
            self.held.append(&mut output.send);
        } else if output.send.iter().any(is_push) {
            let peers: usize =
                output.send.iter().filter(|it| is_push(it)).map(|it| it.to.len()).sum();
            let pause = PAUSE_PER_PEER * peers.min(PAUSE_PEERS_MAX) as u32;
            // The pause counts from the end of the previous pause. After a quiet time it has therefore already passed,
            // and a second push may follow this one at once.
            self.pause_until = (self.pause_until.min(now) + pause).max(now);
        }
        if bytes >= VALUE_BYTES_MIN && output.send.iter().any(pushes_large_value) {
            let first_check = WithdrawalCheck {
                due_at: now + WITHDRAWAL_CHECK_INTERVAL,
                last_large_push_at: now,
            };
            self.withdrawal_check.get_or_insert(first_check).last_large_push_at = now;
        }
    }

    /// Adds a write to the batch that is sent when the relay window closes.
    fn add_to_relay_batch(
        &mut self,
        now: Time,
        window: Duration,
        leg: &Leg,
        write: &Write,
        sender: Sender,
        out: &mut Output,
    ) {
        if window.is_zero() {
            return sender.push(&leg.to, leg.relay, write.clone(), out);
        }
        self.relay_batch_bytes += write.bytes();
        self.relay_batch.push((leg.clone(), write.clone()));
        self.relay_deadline.get_or_insert(now + window);
        if self.relay_batch_bytes > RELAY_BATCH_BYTES_MAX {
            self.flush_relay_batch(sender, out);
        }
    }

    /// Sends the relay batch, if its window has closed.
    pub(crate) fn wake(&mut self, now: Time, sender: Sender, output: &mut Output) {
        if self.relay_deadline.is_some_and(|deadline| deadline <= now) {
            self.flush_relay_batch(sender, output);
        }
    }

    fn flush_relay_batch(&mut self, sender: Sender, output: &mut Output) {
        self.relay_deadline = None;
        self.relay_batch_bytes = 0;
        for (leg, write) in self.relay_batch.drain(..) {
            sender.push(&leg.to, leg.relay, write, output);
        }
    }
}

fn pushes_large_value(send: &Send) -> bool {
    let Message::Push { writes, .. } = &send.envelope.message else { return false };
    writes.iter().any(|write| write.bytes() >= VALUE_BYTES_MIN)
}

impl Gossip {
    /// Returns the legs of a local write and the relay window.
    pub(super) fn route(&mut self, config: &Config) -> (Arc<[Leg]>, Duration) {
        let route = self.pushes.route.get_or_insert_with(|| {
            let window = config.relay_window.unwrap_or_else(|| self.peers.relay_window());
            let legs = self.overlay.push_targets(config.node, &self.peers);
            (legs.unwrap_or_else(|| self.peers.legs(config.node, config.fanout)).into(), window)
        });
        route.clone()
    }

    /// Returns when the held-back pushes are due, if there are any.
    pub(crate) fn pushes_due_at(&self) -> Option<Time> {
        (!self.pushes.held.is_empty()).then_some(self.pushes.pause_until)
    }

    /// Makes this node push its internal writes even if `Config::eager` is off.
    pub(crate) fn always_push_internal_writes(&mut self) {
        self.pushes.always_pushes_internal_writes = true;
    }

    /// Whether internal writes, such as those of the log and the roster, are pushed.
    pub(crate) fn pushes_internal_writes(&self, config: &Config) -> bool {
        config.eager || self.pushes.always_pushes_internal_writes
    }

    /// Queues a new write of this node for all peers. A lost push is not retransmitted.
    pub(crate) fn push(
        &mut self,
        state: &mut Replicated,
        now: Time,
        write: &Write,
        output: &mut Output,
    ) {
        if self.overlay.rumor.is_some() {
            return self.send_rumor(state, write, output);
        }
        if let Some(bytes) = self.bytes_to_stripe(write) {
            let receivers: Arc<[_]> = self.peers.receivers().collect();
            let striped = state.transfers().forwarders(now, &receivers, bytes).len();
            // With stripes, this node sends one copy for all `striped` receivers together, and one for each other
            // receiver. Through the hubs it sends one copy per hub. Skip the hubs unless they need fewer copies.
            if striped > 0
                && receivers.len() - striped < Peers::hubs(receivers.len(), state.config().fanout)
            {
                return self.push_to(state, &receivers, write, output);
            }
        }
        let (legs, window) = self.route(state.config());
        let sender = state.sender();
        for leg in legs.iter() {
            if leg.is_batched {
                self.pushes.add_to_relay_batch(now, window, leg, write, sender, output);
            } else if leg.relay.is_none() {
                self.push_to(state, &leg.to, write, output);
            } else {
                sender.push(&leg.to, leg.relay, write.clone(), output);
            }
        }
    }

    /// Relays the writes of a received push to the nodes in `span`. `merged` has the result of merging each write here.
    pub(crate) fn relay(
        &mut self,
        state: &mut Replicated,
        now: Time,
        span: Span,
        mut writes: Vec<Write>,
        merged: Vec<Merge>,
        output: &mut Output,
    ) {
        // Without a roster no tombstone is ever collected, so every write may be relayed.
        let only_winners = state.config().roster;
        #[cfg(test)]
        let only_winners = only_winners && !state.has_injected_bug(InjectedBug::RelaysLosers);
        if only_winners {
            // Relay only writes that won here. A write that lost to a tombstone must not reach a node that has
            // collected that tombstone.
            let mut merged = merged.into_iter();
            writes.retain(|_| merged.next() == Some(Merge::Applied));
        }
        let (_, window) = self.route(state.config());
        let sender = state.sender();
        for leg in self.peers.relay_legs(state.config().node, span, state.config().fanout) {
            for write in &writes {
                self.pushes.add_to_relay_batch(now, window, &leg, write, sender, output);
            }
        }
    }

    /// Drops pushed writes that would leave too many gaps in the vector.
    pub(crate) fn drop_fragmenting_writes(&self, state: &mut Replicated, writes: &mut Vec<Write>) {
        let sent = writes.len();
        writes.retain(|write| {
            let seqs = (write.first_seq(), write.last_dot().seq);
            state.vector().leaves_room_for(write.stamp.origin, seqs)
        });
        state.counters_mut().writes_crowded_out += (sent - writes.len()) as u64;
    }

    /// Pushes a write straight to these peers, and lets them exchange it in stripes if it is large enough.
    pub(crate) fn push_to(
        &self,
        state: &mut Replicated,
        to: &Arc<[NodeId]>,
        write: &Write,
        output: &mut Output,
    ) {
        state.sender().push(to, None, write.clone(), output);
        // A write large enough for stripes gets a message of its own, so the last message contains only this write.
        const { assert!(STRIPED_BYTES_MIN > PUSH_BYTES_MAX) };
        if let Some((bytes, send)) = self.bytes_to_stripe(write).zip(output.send.last_mut()) {
            send.forwarders = state.transfers().forwarders(state.now(), to, bytes);
        }
    }

    /// Returns the size of a write's largest value, if it may be sent in stripes. An overlay rules out stripes, because
    /// they would use links outside it.
    #[inline]
    fn bytes_to_stripe(&self, write: &Write) -> Option<usize> {
        let largest = write.cells.iter().filter_map(|it| Some(it.content.value()?.len())).max();
        largest.filter(|bytes| *bytes >= STRIPED_BYTES_MIN && self.overlay.is_default_mesh())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::operation::{Moment, Operation, Sets};
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::time::WallTime;
    use crate::protocol::shard::Shard;
    use crate::protocol::wire::boundary::{Input, Request};
    use crate::protocol::wire::outcome::Token;

    const BEGAN: Time = Time::from_nanos(1_000_000_000);

    fn after(micros: u64) -> Time {
        BEGAN + Duration::from_micros(micros)
    }

    /// Returns node 1 or node 2, with a link to the other one.
    fn shard(node: u128) -> Shard {
        let config =
            Config { roster: false, ..Config::new(NodeId(node), Origin(node as u64), node as u64) };
        let mut shard = Shard::new(config);
        let (peer, trip) = (NodeId(3 - node), Duration::from_millis(1));
        shard.handle(Time::START, Input::PeerUp(peer, trip), &mut Output::default());
        shard
    }

    /// Adds a set member. Returns the messages that are sent at once, and when the held-back ones are due.
    fn add(shard: &mut Shard, time: Time, name: &str) -> (Vec<Send>, Option<Time>) {
        let mut output = Output::default();
        let operation = Operation::Sets(Sets::Add("s".into(), vec![name.as_bytes().into()]));
        let moment = Moment { wall: WallTime(1_000), dice: 0 };
        let request = Request::Operate { operation: &operation, moment };
        shard.handle(time, Input::Request(Token::default(), request), &mut output);
        output.comes_back = true;
        shard.finish(time, &mut output);
        (output.send, shard.speaks_at())
    }

    /// With one peer the pause is 250 µs. After a quiet time two pushes leave at once, and further ones wait for the
    /// pause to end.
    #[test]
    fn a_write_waits_only_while_pushes_leave_at_their_highest_rate() {
        let mut shard = shard(1);
        let mut add = |time, name: &str| {
            let (sent, pushes_due_at) = add(&mut shard, time, name);
            (sent.len(), pushes_due_at)
        };
        assert_eq!([add(after(0), "a"), add(after(10), "a")], [(1, None); 2]);
        for number in 0..400 {
            assert_eq!(add(after(20), &number.to_string()), (0, Some(after(250))));
        }
        assert_eq!(add(after(250), "b"), (1, None));
        assert_eq!(add(after(300), "b"), (0, Some(after(500))));
        assert_eq!([add(after(5_000), "a"), add(after(5_010), "a")], [(1, None); 2]);
    }

    #[test]
    fn a_full_batch_does_not_wait() {
        let mut shard = shard(1);
        (0..2).for_each(|_| drop(add(&mut shard, after(0), "a")));
        let name = |number: usize| format!("{number:010000}");
        let sent = (1..100).find(|it| !add(&mut shard, after(100), &name(*it)).0.is_empty());
        assert_eq!(sent, Some(HELD_BYTES_MAX / 10_000 + 1));
    }
}
