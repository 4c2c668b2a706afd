//! Eager pushes: a write is sent as soon as it is made, and relayed in large clusters.
//!
//! In a small cluster, the writer sends one message to all peers. In a large cluster it sends to a few *hubs*, and each
//! hub relays the write to a group of other nodes. A hub collects writes for a short time, the *relay window*, and then
//! relays them together. The module `peers` chooses the hubs. It describes each message as a `Leg`: the receivers, and
//! the nodes to which they must relay it.
//!
//! A large value may bypass the hubs. Its receivers then each get a part of it, a *stripe*, and forward that to each
//! other (`transfer::stripes`).
//!
//! Every message costs processor time, so a shard limits the rate of its pushes. Each push starts a short *pause*. A
//! write that comes during the pause is *held back*, and is sent together with the other writes of that pause. They
//! leave when the pause ends, when 256 KiB are waiting, or when the shard sends a message of another kind. A write
//! after a quiet time is never held back.
//!
//! Fast and slow links have a pause each, so that one laptop does not delay the wired peers. The pause of slow links
//! always applies. That of fast links applies only while the caller expects more input.
//!
//! The push of a large value may wait in the queue of a slow link, and a client may overwrite the value meanwhile. A
//! periodic check *withdraws* such pushes: it removes them from the queue.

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

/// The length of the pause after a push, per receiver. Even a tiny message costs its sender and receiver 80 to 200 µs
/// of processor time together.
const PAUSE_PER_PEER: Duration = Duration::from_micros(250);

/// More receivers than this do not lengthen the pause.
const PAUSE_PEERS_MAX: usize = 16;

/// How many bytes of pushes are held back at most. They are then sent in messages of about [`PUSH_BYTES_MAX`].
const HELD_BACK_BYTES_MAX: usize = 4 * PUSH_BYTES_MAX;

/// The shard's caller should send the held-back pushes when the pause ends. If it has not done so after this further
/// time, the shard's own timer sends them.
const HELD_BACK_TIMEOUT: Duration = Duration::from_millis(10);

/// How often the links' queues are checked for pushes of overwritten values, and how long the checks continue after a
/// large push even if they find nothing queued. The shard's caller may encode and queue that push later, on another
/// thread, so the first checks could miss it.
const WITHDRAWAL_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const WITHDRAWAL_CHECK_TIME_MIN: Duration = Duration::from_millis(500);

/// The schedule of the checks for queued pushes whose values were overwritten.
#[derive(Clone, Copy, Debug)]
struct WithdrawalCheck {
    due_at: Time,
    last_large_push_at: Time,
}

/// The pause of the fast or of the slow links.
#[derive(Debug, Default)]
struct Pause {
    /// When the pause ends.
    until: Time,
    /// The pushes that wait for that, because they followed the previous ones too soon.
    held_back: Vec<Send>,
}

impl Pause {
    /// Holds back those of `sends` that it `applies_to`, if they `may_wait` and the pause has not ended. Otherwise
    /// leaves them to be sent, and starts the next pause.
    fn apply(
        &mut self,
        now: Time,
        may_wait: bool,
        applies_to: impl Fn(&Send) -> bool,
        sends: &mut Vec<Send>,
    ) {
        if may_wait && now < self.until {
            return self.held_back.extend(sends.extract_if(.., |it| applies_to(it)));
        }
        let receiver_count: usize =
            sends.iter().filter(|it| applies_to(it)).map(|it| it.to.len()).sum();
        if receiver_count > 0 {
            let length = PAUSE_PER_PEER * receiver_count.min(PAUSE_PEERS_MAX) as u32;
            // The new pause counts from the end of the previous one, not from now. So after a quiet time the new pause
            // is over already, and a second push may follow this one at once. Only the third has to wait.
            self.until = (self.until.min(now) + length).max(now);
        }
    }

    fn due_at(&self) -> Option<Time> {
        (!self.held_back.is_empty()).then_some(self.until)
    }
}

/// The routing of this node's pushes, and the writes that wait to be pushed or relayed.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    /// The cached result of `Gossip::route`. It is computed only when it is needed, because many peers often come and
    /// go at once.
    route: Option<(Arc<[Leg]>, Duration)>,
    /// The writes that this node relays as a hub when the relay window closes, at `relay_deadline`.
    relay_batch: Vec<(Leg, Write)>,
    relay_batch_bytes: usize,
    relay_deadline: Option<Time>,
    fast_links: Pause,
    slow_links: Pause,
    /// Whether the caller expects no more input, so that the next output holds nothing back from fast links.
    has_input_stopped: bool,
    /// Set while large pushes may be queued.
    withdrawal_check: Option<WithdrawalCheck>,
    /// Whether the writes of the log and the roster are pushed even if [`Config::eager`] is off. That setting then
    /// affects only clients' writes.
    always_pushes_internal_writes: bool,
}

impl Pushes {
    /// Invalidates the cached route after a peer has come or gone, or its round trip has changed.
    pub(crate) fn invalidate_route(&mut self) {
        self.route = None;
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let held_back_timeout = self.due_at().map(|at| at + HELD_BACK_TIMEOUT);
        let check_at = self.withdrawal_check.map(|check| check.due_at);
        self.relay_deadline.into_iter().chain(held_back_timeout).chain(check_at).min()
    }

    fn due_at(&self) -> Option<Time> {
        self.fast_links.due_at().into_iter().chain(self.slow_links.due_at()).min()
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
    pub(crate) fn restore_held_back(&mut self, output: &mut Output) {
        for Pause { held_back, .. } in [&mut self.slow_links, &mut self.fast_links] {
            if !held_back.is_empty() {
                output.send.splice(..0, held_back.drain(..));
            }
        }
    }

    /// Holds back the pushes in `output` whose pause has not ended, unless it has a message of another kind. Also
    /// schedules the withdrawal check for a large push. Call it last, before the output is processed.
    pub(crate) fn hold_back(&mut self, now: Time, peers: &Peers, output: &mut Output) {
        self.restore_held_back(output);
        // With `comes_back`, the shard's caller promises to call `Shard::finish` again when the pause ends. Without
        // that promise nothing is held back.
        let comes_back = std::mem::take(&mut output.comes_back);
        let has_input_stopped = std::mem::take(&mut self.has_input_stopped);
        if output.send.is_empty() {
            return;
        }
        let is_push = |send: &Send| {
            send.lane == Lane::Push && matches!(send.envelope.message, Message::Push { .. })
        };
        let is_slow = |send: &Send| send.to.iter().all(|peer| peers.is_slow(*peer));
        let bytes: usize = output.send.iter().map(Send::bytes).sum();
        let may_wait = comes_back && bytes < HELD_BACK_BYTES_MAX && output.send.iter().all(is_push);
        let sends = &mut output.send;
        self.slow_links.apply(now, may_wait, |it| is_push(it) && is_slow(it), sends);
        let may_wait = may_wait && !has_input_stopped;
        self.fast_links.apply(now, may_wait, |it| is_push(it) && !is_slow(it), sends);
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
    /// Returns the messages with which this node pushes its own writes to the live peers, and the relay window.
    pub(super) fn route(&mut self, config: &Config) -> (Arc<[Leg]>, Duration) {
        let route = self.pushes.route.get_or_insert_with(|| {
            let window = config.relay_window.unwrap_or_else(|| self.peers.relay_window());
            let legs = self.overlay.push_targets(config.node, &self.peers);
            let legs = legs.unwrap_or_else(|| self.peers.legs(config.node, config.fanout));
            (legs.into_iter().map(|leg| leg.split_by_speed(&self.peers)).collect(), window)
        });
        route.clone()
    }

    /// Lets `output` hold back its pushes to slow links, and those to fast links too if the caller `expects_input`. The
    /// caller must complete an output again when they are due, and as soon as its input stops.
    pub(crate) fn allow_held_pushes(&mut self, expects_input: bool, output: &mut Output) {
        (output.comes_back, self.pushes.has_input_stopped) = (true, !expects_input);
    }

    /// Whether pushes to fast links are held back.
    pub(crate) fn holds_fast_pushes(&self) -> bool {
        self.pushes.fast_links.due_at().is_some()
    }

    /// Returns when the held-back pushes are due, if there are any.
    pub(crate) fn pushes_due_at(&self) -> Option<Time> {
        self.pushes.due_at()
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
        // The lab can spread writes as rumors instead (`overlay`).
        if self.overlay.rumor.is_some() {
            return self.send_rumor(state, write, output);
        }
        let bytes_to_stripe = self.bytes_to_stripe(write);
        if let Some(bytes) = bytes_to_stripe {
            let receivers: Arc<[_]> = self.peers.receivers().collect();
            let striped_count = state.transfers().forwarders(now, &receivers, bytes).len();
            // Compare how many copies of the value this node has to send. With stripes it sends one copy for all
            // `striped_count` receivers together, and one for each other receiver: `1 + receivers - striped_count`.
            // Through the hubs it sends one copy per hub. Bypass the hubs unless they need fewer copies.
            if striped_count > 0
                && receivers.len() - striped_count
                    < Peers::hub_count(receivers.len(), state.config().fanout)
            {
                return self.push_to(state, &receivers, write, output);
            }
        }
        let (legs, window) = self.route(state.config());
        let sender = state.sender();
        for leg in legs.iter() {
            if leg.is_batched {
                self.pushes.add_to_relay_batch(now, window, leg, write, sender, output);
            } else if let Some(groups) = leg.by_speed.as_ref().filter(|_| bytes_to_stripe.is_none())
            {
                groups.iter().for_each(|to| sender.push(to, None, write.clone(), output));
            } else if leg.relay.is_none() {
                self.push_to(state, &leg.to, write, output);
            } else {
                sender.push(&leg.to, leg.relay, write.clone(), output);
            }
        }
    }

    /// As a hub, relays the writes of a received push to the range of node ids `span`. `merged` has the result of
    /// merging each write here.
    pub(crate) fn relay(
        &mut self,
        state: &mut Replicated,
        now: Time,
        span: Span,
        mut writes: Vec<Write>,
        merged: Vec<Merge>,
        output: &mut Output,
    ) {
        // A shard without a roster never collects tombstones, so the problem below cannot occur there.
        let relays_only_winners = state.config().roster;
        #[cfg(test)]
        let relays_only_winners =
            relays_only_winners && !state.has_injected_bug(InjectedBug::RelaysLosers);
        if relays_only_winners {
            // Relay only the writes that won their merge here. A write may have lost to a tombstone that another node
            // has already collected. If the write reached that node, it would revive the deleted key.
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

    /// Drops the received writes that would add too many gaps or origins to the version vector. A round delivers them
    /// later.
    pub(crate) fn drop_fragmenting_writes(&self, state: &mut Replicated, writes: &mut Vec<Write>) {
        let received_count = writes.len();
        writes.retain(|write| {
            let seqs = (write.first_seq(), write.last_dot().seq);
            state.vector().leaves_room_for(write.stamp.origin, seqs)
        });
        state.counters_mut().writes_crowded_out += (received_count - writes.len()) as u64;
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

    /// Returns the size of a write's largest value, if the write may be sent in stripes. That is not allowed if an
    /// overlay restricts which nodes gossip with each other, because stripes travel between all receivers.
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
    use crate::protocol::wire::boundary::Input;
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

    /// Adds a set member.
    fn submit(shard: &mut Shard, time: Time, name: &str, output: &mut Output) {
        let operation = Operation::Sets(Sets::Add("s".into(), vec![name.as_bytes().into()]));
        let moment = Moment { wall: WallTime(1_000), seed: 0 };
        shard.execute(time, Token::default(), &operation, Some(moment), output);
    }

    /// Adds a set member. Returns the messages that are sent at once, and when the held-back ones are due.
    fn add(shard: &mut Shard, time: Time, name: &str) -> (Vec<Send>, Option<Time>) {
        let mut output = Output::default();
        submit(shard, time, name, &mut output);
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

    /// Node 2 is wired, and node 3 is a laptop.
    #[test]
    fn once_input_stops_only_a_slow_link_keeps_its_pause() {
        let mut shard = shard(1);
        let slow = Input::PeerUp(NodeId(3), Duration::from_millis(4));
        shard.handle(Time::START, slow, &mut Output::default());
        // Returns the receivers and the number of writes of each push.
        let mut finish = |micros, expects_input, name: Option<&str>| {
            let mut output = Output::default();
            name.inspect(|name| submit(&mut shard, after(micros), name, &mut output));
            shard.allow_held_pushes(expects_input, &mut output);
            shard.finish(after(micros), &mut output);
            Vec::from_iter(output.send.iter().map(|send| match &send.envelope.message {
                Message::Push { writes, .. } => (send.to[0].0, writes.len()),
                other => panic!("{other:?}"),
            }))
        };
        for name in ["a", "b"] {
            assert_eq!(finish(0, true, Some(name)), [(2, 1), (3, 1)]);
        }
        assert_eq!([finish(10, true, Some("c")), finish(20, true, Some("d"))], [[]; 2]);
        assert_eq!(finish(40, false, None), [(2, 2)]);
        assert_eq!(finish(60, false, Some("e")), [(2, 1)]);
        assert_eq!(finish(250, false, None), [(3, 3)]);
    }

    #[test]
    fn a_full_batch_does_not_wait() {
        let mut shard = shard(1);
        (0..2).for_each(|_| drop(add(&mut shard, after(0), "a")));
        let name = |number: usize| format!("{number:010000}");
        let sent = (1..100).find(|it| !add(&mut shard, after(100), &name(*it)).0.is_empty());
        assert_eq!(sent, Some(HELD_BACK_BYTES_MAX / 10_000 + 1));
    }
}
