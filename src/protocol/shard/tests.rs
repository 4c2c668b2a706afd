//! Tests of a few in-memory shards that exchange messages one at a time.

use std::collections::BTreeMap;

use super::*;
use crate::protocol::command::operation::{
    Answer, Argument, End, Expiry as Ttl, Lists, Moment, Operation,
};
use crate::protocol::gossip::delta::{Captured, Chunk, Load};
use crate::protocol::lifecycle::roster::State;
use crate::protocol::model::cell::Write;
use crate::protocol::model::cell::{CellWrite, Content, KEY_BYTES_MAX, WRITE_BYTES_MAX};
use crate::protocol::model::config::Strategy;
use crate::protocol::model::digest::{Digest, DigestHash};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::model::time::WallTime;
use crate::protocol::model::version::Intervals;
use crate::protocol::wire::boundary::Sender;
use crate::protocol::wire::boundary::{Lane, Request};
use crate::protocol::wire::chunk::ExchangeId;
use crate::protocol::wire::codec;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::event::ProtocolViolation;
use crate::protocol::wire::message::Interest;
use crate::protocol::wire::message::RoundId;
use crate::protocol::wire::outcome::{Failure, Outcome, Token};
use std::collections::VecDeque;

impl Shard {
    /// Submits an operation, by default at the shard's wall time. Even an immediate outcome goes into the output.
    pub(crate) fn execute(
        &mut self,
        now: Time,
        token: Token,
        operation: &Operation<'_>,
        moment: Option<Moment>,
        output: &mut Output,
    ) {
        self.set_now(now);
        let moment = moment.unwrap_or(Moment { wall: self.state.wall(), seed: 0 });
        let outcome =
            self.submit(now, Submission::new(token, &operation.clone().into(), moment), output);
        output.outcomes.extend(outcome.map(|outcome| (token, outcome)));
    }

    /// Executes a client's `SET` at `Time::START`.
    pub(in crate::protocol) fn execute_set(
        &mut self,
        key: &[u8],
        value: &[u8],
        output: &mut Output,
    ) {
        self.execute(Time::START, Token(0), &Operation::set(key, value, Ttl::None), None, output);
    }
}

/// Shards in memory, one for each node. Messages wait until they are delivered or dropped.
///
/// Methods take a node's index, which counts from 0. Its id and its origin count from 1, and comments use the id: node
/// 1 is `shards[0]`.
struct Cluster {
    now: Time,
    shards: Vec<Shard>,
    /// The undelivered messages, as (sender, receiver, frame).
    in_flight: VecDeque<(NodeId, NodeId, Vec<u8>)>,
    events: Vec<Event>,
    /// The kind of each message that was sent. "open" is the first message of a round.
    sent_kinds: Vec<&'static str>,
    /// A delta travels on a stream of its own. For each such stream, by (sender, receiver, round), whether its last
    /// message has been sent.
    streams: BTreeMap<(NodeId, NodeId, RoundId), bool>,
    /// The node whose outgoing messages are dropped.
    silent: Option<NodeId>,
}

impl Cluster {
    fn new(nodes: u64, configure: impl Fn(&mut Config)) -> Self {
        let shards = (1..=nodes).map(|node| {
            let id = NodeId(u128::from(node));
            let mut config = Config::new(id, Origin(node), node);
            // These tests count messages and inject faults, and the roster plays no part in either.
            config.roster = false;
            configure(&mut config);
            Shard::new(config)
        });
        let mut cluster = Self {
            now: Time::START,
            shards: shards.collect(),
            in_flight: VecDeque::new(),
            events: Vec::new(),
            sent_kinds: Vec::new(),
            streams: BTreeMap::new(),
            silent: None,
        };
        for one in 0..cluster.shards.len() {
            for other in 0..cluster.shards.len() {
                let peer = cluster.shards[other].state.config().node;
                cluster.handle(one, Input::PeerUp(peer, Duration::from_millis(1)));
            }
        }
        cluster.deliver();
        cluster.sent_kinds.clear();
        cluster
    }

    /// Gives one input to a shard, and queues the messages that it sends. Returns its reply, if any.
    fn handle(&mut self, index: usize, input: Input<'_>) -> Option<Reply> {
        let mut output = Output::default();
        self.shards[index].handle(self.now, input, &mut output);
        self.send(index, &mut output);
        output.reply.pop().map(|(_, reply)| reply)
    }

    /// Executes an operation, and queues the messages that it causes.
    fn execute(&mut self, index: usize, operation: &Operation<'_>) -> Outcome {
        let mut output = Output::default();
        self.shards[index].execute(self.now, Token(0), operation, None, &mut output);
        self.send(index, &mut output);
        output.outcomes.pop().unwrap().1
    }

    fn send(&mut self, index: usize, output: &mut Output) {
        let from = self.shards[index].state.config().node;
        for send in output.send.drain(..) {
            let frame = codec::encode(&send.envelope);
            for to in send.to.iter() {
                if let Lane::Exchange { round, last } = send.lane {
                    self.streams.insert((from, *to, round), last);
                }
                self.sent_kinds.push(send.envelope.message.kind());
                self.in_flight.push_back((from, *to, frame.clone()));
            }
        }
        self.events.append(&mut output.events);
    }

    fn set(&mut self, index: usize, key: &str, value: &str) -> Stamp {
        self.execute(index, &Operation::set(key, value, Ttl::None)).last_write().unwrap().0
    }

    fn deliver(&mut self) {
        while let Some((from, to, frame)) = self.in_flight.pop_front() {
            let index = self.shards.iter().position(|shard| shard.state.config().node == to);
            let Some(index) = index.filter(|_| self.silent != Some(from)) else { continue };
            self.handle(index, Input::Message(from, codec::decode(&frame).unwrap()));
        }
    }

    /// Advances the time. Fires each timer that becomes due, and delivers all messages after it.
    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = self.shards.iter().enumerate();
            let due = due.filter_map(|(index, shard)| shard.next_wake().map(|time| (time, index)));
            let Some((time, index)) = due.min().filter(|(time, _)| *time <= end) else { break };
            self.now = time;
            self.handle(index, Input::Wake(WallTime(0)));
            self.deliver();
        }
        self.now = end;
    }

    fn value(&self, index: usize, key: &str) -> Option<String> {
        let reader = self.shards[index].reader();
        reader.string(key.as_bytes(), WallTime(0), |value| {
            value.map(|value| String::from_utf8_lossy(value).into_owned())
        })
    }

    fn is_converged(&self) -> bool {
        self.shards.windows(2).all(|pair| pair[0].summary() == pair[1].summary())
    }
}

#[test]
fn a_write_is_pushed_to_all_peers_at_once() {
    let mut cluster = Cluster::new(3, |_| ());
    cluster.set(0, "k", "v");
    cluster.deliver();
    assert!((0..3).all(|index| cluster.value(index, "k").as_deref() == Some("v")));
    assert!(cluster.is_converged());
    assert_eq!(cluster.sent_kinds, ["push", "push"]);
}

#[test]
fn rounds_alone_converge_with_every_strategy() {
    for strategy in [Strategy::Push, Strategy::Pull, Strategy::PushPull] {
        let mut cluster = Cluster::new(4, |config| {
            config.eager = false;
            config.strategy = strategy;
            config.delta_bytes_max = 200;
        });
        for key in 0..100 {
            cluster.set(key % 4, &format!("k{key}"), "v");
            cluster.set(3 - key % 4, &format!("k{}", key / 2), "w");
        }
        cluster.advance(Duration::from_secs(20));
        assert!(cluster.is_converged(), "{strategy}");
        assert_eq!(cluster.shards[0].store().keys_live(), 100);
        cluster.sent_kinds.clear();
        cluster.advance(Duration::from_secs(1));
        assert_eq!(cluster.sent_kinds, ["open"; 4], "{strategy}: an equal hash ends the round");
    }
}

#[test]
fn a_missing_write_costs_a_round_trip_and_a_half() {
    for writer in 0..2 {
        let mut cluster = Cluster::new(2, |config| config.eager = false);
        cluster.set(writer, "k", "v");
        cluster.advance(Duration::from_secs(2));
        assert!(cluster.is_converged());
        // The `Open` message is the first half of a round trip. That leaves two more messages: a digest and a delta.
        let after_opening: Vec<_> =
            cluster.sent_kinds.iter().filter(|kind| **kind != "open").collect();
        assert!(after_opening.len() <= 2, "after the opening: {after_opening:?}");
    }
}

/// A node reports how many writes a peer lacked in their last round.
#[test]
fn rounds_reveal_a_peers_lag() {
    let mut cluster = Cluster::new(2, |config| config.eager = false);
    let peer = cluster.shards[1].state.config().node;
    assert_eq!(cluster.shards[0].lag(peer), None);
    // An empty peer sends no digest, so give it one write.
    cluster.set(1, "own", "v");
    for key in ["a", "b", "c"] {
        cluster.set(0, key, "v");
    }
    let mut lags = Vec::new();
    for _ in 0..500 {
        cluster.advance(Duration::from_millis(10));
        lags.extend(cluster.shards[0].lag(peer).map(|(writes, _)| writes));
    }
    lags.dedup();
    assert_eq!(lags, [3, 0]);
}

#[test]
fn the_greater_stamp_wins_a_conflict_and_an_event_is_emitted() {
    let mut cluster = Cluster::new(2, |_| ());
    let loser = cluster.set(0, "k", "one");
    let winner = cluster.set(1, "k", "two");
    assert!(winner > loser, "equal counters, and the higher origin wins");
    cluster.deliver();
    assert!((0..2).all(|index| cluster.value(index, "k").as_deref() == Some("two")));
    let conflict = Event::Conflict(Conflict { key: "k".into(), winner, loser });
    assert_eq!(cluster.events.iter().filter(|event| **event == conflict).count(), 2);
    // The next writer has seen both versions, so there is no new conflict.
    cluster.set(0, "k", "three");
    cluster.deliver();
    assert_eq!(cluster.shards.iter().map(|shard| shard.state.counters().conflicts).sum::<u64>(), 2);
}

#[test]
fn successive_overwrites_that_spread_only_by_rounds_are_no_conflict() {
    let mut cluster = Cluster::new(3, |config| config.eager = false);
    cluster.set(0, "k", "1");
    cluster.advance(Duration::from_secs(5));
    for round in 0..5 {
        cluster.set(round % 2, "k", "next");
        cluster.advance(Duration::from_secs(5));
    }
    assert!(cluster.is_converged());
    assert_eq!(cluster.shards.iter().map(|shard| shard.state.counters().conflicts).sum::<u64>(), 0);
}

/// Node 2 pushes a write with the greatest possible Lamport counter. Node 1 keeps its own counter, and quarantines node
/// 2: it accepts nothing more from it.
#[test]
fn a_runaway_stamp_is_refused_and_its_sender_quarantined() {
    let mut cluster = Cluster::new(2, |_| ());
    let mut output = Output::default();
    let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(u64::MAX), origin: Origin(2) };
    let cells = vec![cluster.shards[1].state.cell_write(b"k", Content::Tombstone, WallTime(0))];
    let to: std::sync::Arc<[_]> = [NodeId(1)].into();
    let sender = cluster.shards[1].state.sender();
    sender.push(&to, None, Write::new(stamp, 1, cells), &mut output);
    let envelope = output.send.remove(0).envelope;
    cluster.handle(0, Input::Message(NodeId(2), envelope));
    let is_quarantined = cluster.events.iter().any(|event| {
        matches!(event, Event::Quarantined { why: ProtocolViolation::Runaway { .. }, .. })
    });
    assert!(is_quarantined && cluster.shards[0].vector().is_empty());
    assert_eq!(cluster.shards[0].lamport(), Lamport(0));
    cluster.set(1, "other", "v");
    cluster.deliver();
    assert_eq!(cluster.value(0, "other"), None, "no further write of the peer is accepted");
}

/// `MSET` writes a repeated key only once, and `DEL` skips repeated and absent keys. The two requests therefore
/// use three dots in total.
#[test]
fn set_all_and_delete_are_one_write_each() {
    let mut cluster = Cluster::new(2, |_| ());
    let pairs: [(&[u8], &[u8]); 3] = [(b"a", b"1"), (b"b", b"2"), (b"a", b"3")];
    cluster.execute(0, &Operation::set_all(&pairs));
    let keys: [&[u8]; 3] = [b"a", b"a", b"nothing"];
    let outcome = cluster.execute(0, &Operation::delete(&keys));
    assert_eq!((outcome.last_write().unwrap().1.seq, outcome.answer), (3, Ok(Answer::Integer(1))));
    cluster.deliver();
    assert!(cluster.is_converged());
    assert_eq!((cluster.value(1, "a"), cluster.value(1, "b").as_deref()), (None, Some("2")));
    let keys: [&[u8]; 1] = [b"a"];
    assert_eq!(
        cluster.execute(1, &Operation::delete(&keys)),
        Outcome::answered(Answer::Integer(0))
    );
}

#[test]
fn one_output_pushes_only_the_last_of_consecutive_writes_to_a_key() {
    let mut cluster = Cluster::new(2, |_| ());
    let mut output = Output::default();
    for (key, value) in [("a", "1"), ("a", "2"), ("b", "3"), ("a", "4"), ("a", "5"), ("a", "6")] {
        cluster.shards[0].execute_set(key.as_bytes(), value.as_bytes(), &mut output);
    }
    assert_eq!(output.send.len(), 1);
    let envelope = output.send.remove(0).envelope;
    let Message::Push { writes, .. } = &envelope.message else { panic!("a push") };
    // A write's `covers` is the number of dots just before its own that it has overwritten, and that are not sent.
    let pushed: Vec<_> = writes.iter().map(|write| (write.seq, write.covers)).collect();
    assert_eq!(pushed, [(2, 1), (3, 0), (6, 2)]);
    cluster.handle(1, Input::Message(NodeId(1), envelope));
    assert!(cluster.is_converged());
    assert_eq!(cluster.value(1, "a").as_deref(), Some("6"));
}

/// A cell that memory corruption removed or changed is repaired from a peer, and both nodes converge.
#[test]
fn corruption_is_detected_and_repaired() {
    // The cell is first removed, and then given another value. A changed value may win or lose the repair, so in that
    // case the nodes only have to agree.
    for (corrupted, expected) in [(None, Some("v")), (Some("spoilt"), None)] {
        let mut cluster = Cluster::new(2, |config| config.interval = Duration::from_secs(1));
        for key in 0..10 {
            cluster.set(key % 2, &format!("k{key}"), "v");
        }
        cluster.advance(Duration::from_secs(5));
        assert!(cluster.is_converged());
        cluster.shards[0].state.store_mut().corrupt(b"k3", corrupted.map(str::as_bytes));
        assert!(!cluster.is_converged(), "the fingerprint shows it");
        cluster.advance(Duration::from_secs(30));
        assert!(cluster.is_converged(), "repaired: {corrupted:?}");
        let shown: Vec<_> = (0..2).map(|index| cluster.value(index, "k3")).collect();
        assert_eq!(shown[0], shown[1]);
        assert!(expected.is_none() || shown[0].as_deref() == expected, "{shown:?}");
        let repaired = |event: &Event| matches!(event, Event::Repaired { cells: 1, .. });
        assert!(cluster.events.iter().any(repaired));
    }
}

/// With more peers than the fan-out, a writer pushes to only some peers, which relay the write to the others. With a
/// `relay_window`, a node collects pushes for that long, and so needs fewer messages.
#[test]
fn beyond_the_fan_out_relays_forward_writes() {
    for window in [None, Some(Duration::from_millis(1))] {
        let mut cluster =
            Cluster::new(30, |config| (config.fanout, config.relay_window) = (4, window));
        for node in 0..30 {
            cluster.set(node, &format!("k{node}"), "v");
        }
        cluster.deliver();
        assert_eq!(
            cluster.is_converged(),
            window.is_none(),
            "on fast links only a configured window delays pushes"
        );
        cluster.advance(Duration::from_millis(10));
        assert!(cluster.is_converged());
        let pushes = cluster.sent_kinds.iter().filter(|kind| **kind == "push").count();
        assert!(
            window.is_none() || pushes < 30 * 29 / 2,
            "{pushes} messages for 30 writes to 29 others"
        );
    }
}

/// Wraps a message for node `to` in an envelope from origin 9.
fn envelope_for(to: u128, message: Message) -> Envelope {
    let mut output = Output::default();
    let shard = crate::protocol::model::id::ShardId(0);
    let sender = Sender { shard, epoch: Epoch(0), origin: Origin(9) };
    sender.send(NodeId(to), Lane::Push, message, &mut output);
    output.send.remove(0).envelope
}

/// Builds a vector from (origin, sequence number) pairs.
fn vector_of(dots: &[(u64, u64)]) -> VersionVector {
    let mut vector = VersionVector::default();
    for (origin, seq) in dots {
        vector.insert(Dot { origin: Origin(*origin), seq: *seq });
    }
    vector
}

/// Sets up two linked nodes with one write each, and delivers `message` from node 2 to node 1. Checks that node 1's
/// vector does not change. Returns the cluster and the protocol violations that node 1 reports.
fn deliver_from_peer(message: impl Fn(RoundId) -> Message) -> (Cluster, Vec<ProtocolViolation>) {
    let mut cluster = Cluster::new(2, |_| ());
    cluster.set(0, "a", "1");
    cluster.set(1, "b", "2");
    cluster.deliver();
    cluster.events.clear();
    // Node 1 opens the round that the message from node 2 replies to.
    let mut output = Output::default();
    let Shard { gossip, state, .. } = &mut cluster.shards[0];
    gossip.open_round(state, Time::START, NodeId(2), &mut output);
    let Message::Open { round, .. } = output.send[0].envelope.message else {
        panic!("the round does not begin with `Open`")
    };
    let before = cluster.shards[0].state.vector().clone();
    cluster.handle(0, Input::Message(NodeId(2), envelope_for(1, message(round))));
    assert_eq!(cluster.shards[0].state.vector(), &before, "no dot is added");
    let violations = cluster.events.iter().filter_map(|event| match event {
        Event::Quarantined { why, .. } => Some(*why),
        _ => None,
    });
    let violations = violations.collect();
    (cluster, violations)
}

/// Builds the last chunk of a delta, with no writes and with `vector` as the sender's version vector.
fn last_chunk(round: RoundId, vector: VersionVector) -> Message {
    // `against` is the hash of the digest that the delta answers, which here is node 1's vector. `captured` is the
    // sender's state, and only a delta's last chunk has it.
    let against = DigestHash::of(&vector_of(&[(1, 1), (2, 1)]));
    let exchange = ExchangeId(7);
    let captured = Some(Captured { vector, lamport: Lamport(2), horizon: None });
    let chunk = Chunk { exchange, against, number: 0, writes: vec![], captured, load: None };
    Message::Delta { round, chunk, digest: None }
}

/// Node 1 has made one write, but the peer's vector lists a second, in a digest or at the end of a delta. Node 1
/// concludes that another node writes under its origin, and reports `Impostor`.
#[test]
fn a_vector_with_writes_of_ours_that_we_never_made_is_refused() {
    let impostor =
        [ProtocolViolation::Impostor { dot: Dot { origin: Origin(1), seq: 2 }, made: 1 }];
    // The peer wants to receive a delta (`take`), and to send one (`give`).
    let interest = Interest { take: true, give: true };
    let digest =
        |round| Message::Digest { round, digest: Digest(vector_of(&[(1, 2)])), wish: interest };
    let (_, violations) = deliver_from_peer(digest);
    assert_eq!(violations, impostor);
    let (_, violations) =
        deliver_from_peer(|round| last_chunk(round, vector_of(&[(1, 2), (2, 1)])));
    assert_eq!(violations, impostor);
}

#[test]
fn a_vector_with_an_impossibly_high_sequence_number_is_refused() {
    let dot = Dot { origin: Origin(9), seq: u64::MAX };
    let message = |round| last_chunk(round, vector_of(&[(9, u64::MAX)]));
    let (_, violations) = deliver_from_peer(message);
    assert_eq!(violations, [ProtocolViolation::Overclaim { dot }]);
}

/// The receiver of a delta with several chunks reports its progress (`Event::DeltaProgress`) until the delta ends.
#[test]
fn a_long_delta_reports_its_progress() {
    let mut cluster = Cluster::new(2, |config| {
        config.eager = false;
        config.delta_bytes_max = 1_000;
    });
    for n in 0..100 {
        cluster.set(0, &format!("key{n:02}"), &"v".repeat(95));
    }
    cluster.advance(Duration::from_secs(5));
    assert!(cluster.is_converged());
    let reports: Vec<_> = cluster
        .events
        .iter()
        .filter_map(|event| match event {
            Event::DeltaProgress(progress) => Some(*progress),
            _ => None,
        })
        .collect();
    assert!(reports.len() >= 5, "{reports:?}");
    // `expected` is the sender's estimate of the whole delta, and `brought` is what has arrived so far.
    for report in &reports {
        assert_eq!((report.from, report.expected), (NodeId(1), Load { cells: 100, bytes: 10_000 }));
        assert_eq!(report.brought.bytes, 100 * report.brought.cells);
    }
    let cells = reports.iter().map(|report| report.brought.cells);
    assert!(cells.clone().is_sorted_by(|one, other| one < other) && cells.max() < Some(100));
    assert!(cluster.shards.iter().all(|shard| shard.progress().is_none()));
    // A short delta reports no progress.
    cluster.events.clear();
    cluster.set(0, "key", "value");
    cluster.advance(Duration::from_secs(5));
    assert!(cluster.is_converged());
    assert!(!cluster.events.iter().any(|event| matches!(event, Event::DeltaProgress(_))));
}

/// A node merges the vector at the end of a delta only if the delta answers its own digest. Here it answers another
/// vector, or belongs to another round. So node 1's vector must not change, and `deltas_filled`, which counts the
/// completed deltas, must stay 0.
#[test]
fn a_vector_is_merged_only_in_answer_to_a_digest() {
    for against in [vector_of(&[]), vector_of(&[(1, 1)])] {
        let (cluster, violations) =
            deliver_from_peer(|round| match last_chunk(round, vector_of(&[(3, 1)])) {
                Message::Delta { chunk, .. } => {
                    let chunk = Chunk { against: DigestHash::of(&against), ..chunk };
                    Message::Delta { round, chunk, digest: None }
                }
                other => other,
            });
        assert!(violations.is_empty() && cluster.shards[0].state.counters().deltas_filled == 0);
    }
    let (cluster, _) = deliver_from_peer(|_| last_chunk(RoundId(0), vector_of(&[(3, 1)])));
    assert_eq!(cluster.shards[0].state.counters().deltas_filled, 0, "nor in another round");
}

#[test]
fn a_stamp_of_a_later_epoch_is_refused() {
    let (_, violations) = deliver_from_peer(|_| {
        let stamp = Stamp { epoch: Epoch(1), lamport: Lamport(2), origin: Origin(2) };
        let cell = CellWrite::whole_key("k", Content::Tombstone);
        let writes = vec![Write::new(stamp, 2, vec![cell])];
        Message::Push { writes, relay: None }
    });
    assert_eq!(violations, [ProtocolViolation::Malformed]);
}

#[test]
fn a_quarantine_lasts_until_the_peer_is_down() {
    let impostor = |round| last_chunk(round, vector_of(&[(1, 2)]));
    let (mut cluster, _) = deliver_from_peer(impostor);
    cluster.handle(0, Input::PeerUp(NodeId(2), Duration::from_millis(2)));
    assert_eq!(
        cluster.shards[0].peers().count(),
        0,
        "a new round-trip time does not end the quarantine"
    );
    cluster.set(1, "c", "3");
    cluster.deliver();
    assert_eq!(cluster.value(0, "c"), None);
    cluster.handle(0, Input::PeerDown(NodeId(2)));
    cluster.handle(0, Input::PeerUp(NodeId(2), Duration::from_millis(2)));
    cluster.advance(Duration::from_secs(2));
    assert_eq!(cluster.value(0, "c").as_deref(), Some("3"));
}

#[test]
fn a_write_too_large_for_peers_is_refused_locally() {
    let mut cluster = Cluster::new(2, |_| ());
    let long = vec![b'x'; KEY_BYTES_MAX + 1];
    let value = vec![0; WRITE_BYTES_MAX / 2];
    let pairs: [(&[u8], &[u8]); 2] = [(b"a", &value), (b"b", &value)];
    for operation in [Operation::set(&long[..], "v", Ttl::None), Operation::set_all(&pairs)] {
        let outcome = cluster.execute(0, &operation);
        assert!(matches!(outcome.answer, Err(Failure::TooLarge { .. })), "{outcome:?}");
    }
    assert!(cluster.shards[0].vector().is_empty() && cluster.sent_kinds.is_empty());
    cluster.set(0, &"k".repeat(KEY_BYTES_MAX), "v");
    cluster.execute(0, &Operation::set_all(&pairs[..1]));
    cluster.deliver();
    assert!(cluster.is_converged() && cluster.shards[1].store().keys_live() == 2);
}

/// A node that has left does not rejoin through other nodes' writes or handshakes. It rejoins, under a new origin,
/// after `Request::Stay`, which cancels a leave.
#[test]
fn a_node_that_left_rejoins_only_on_request() {
    let mut cluster = Cluster::new(3, |config| config.roster = true);
    cluster.advance(Duration::from_secs(5));
    let states = |cluster: &Cluster| -> Vec<_> {
        let members = |index: usize| cluster.shards[index].members();
        let of_first = |index| members(index).find(|(node, _)| *node == NodeId(1));
        (0..3).map(|index| of_first(index).map(|(_, member)| member.state)).collect()
    };
    assert_eq!(states(&cluster), [Some(State::Active); 3]);
    let reply = cluster.handle(0, Input::Request(Token(0), Request::Stay));
    assert_eq!(reply, Some(Reply::Nothing));
    cluster.handle(0, Input::Request(Token(0), Request::Leave));
    let origin = cluster.shards[0].state.config().origin;
    let last_own_seq =
        |cluster: &Cluster| cluster.shards[0].vector().origin(origin).map(Intervals::last);
    let last = last_own_seq(&cluster);
    for round in 0..30 {
        cluster.set(1 + round % 2, &format!("k{round}"), "v");
        cluster.deliver();
        if round == 10 {
            for (one, other) in [(0, NodeId(2)), (1, NodeId(1))] {
                cluster.handle(one, Input::PeerDown(other));
                cluster.handle(one, Input::PeerUp(other, Duration::from_millis(1)));
            }
        }
        cluster.advance(Duration::from_secs(1));
    }
    assert_eq!(states(&cluster), [Some(State::Left); 3]);
    assert_eq!(cluster.shards[0].state.config().origin, origin);
    assert_eq!(last_own_seq(&cluster), last, "the node announces its leaving only once");
    // A node that has left also ignores a request for a resync.
    let reply = cluster.handle(0, Input::Request(Token(0), Request::Resync));
    assert_eq!(reply, Some(Reply::Nothing));

    cluster.handle(0, Input::Request(Token(0), Request::Stay));
    cluster.advance(Duration::from_secs(10));
    assert_eq!(states(&cluster), [Some(State::Active); 3]);
    assert_ne!(cluster.shards[0].state.config().origin, origin);
    cluster.set(0, "after", "v");
    cluster.advance(Duration::from_secs(5));
    assert!(cluster.is_converged());
    assert_eq!(cluster.value(2, "after").as_deref(), Some("v"));
}

/// Many peers send small chunks to one empty node at the same time, and none blocks another.
#[test]
fn many_peers_can_sync_one_node_concurrently() {
    let mut cluster = Cluster::new(15, |config| {
        config.eager = false;
        config.delta_bytes_max = 50;
    });
    cluster.set_first_node_linked(false);
    for key in 0..50 {
        cluster.set(1, &format!("k{key}"), "v");
    }
    cluster.advance(Duration::from_secs(60));
    assert!(cluster.shards[1..].windows(2).all(|pair| pair[0].summary() == pair[1].summary()));
    assert!(cluster.shards[0].vector().is_empty());
    cluster.set_first_node_linked(true);
    cluster.deliver();
    assert!(cluster.is_converged(), "no timer was needed");
    assert!(cluster.shards[0].state.counters().deltas_filled > 0);
}

/// A node sends at most 8 deltas of several chunks at once. Here 8 peers each get a first chunk and never ask for the
/// next. A ninth such delta is refused, but one that fits into a single chunk still goes out.
#[test]
fn a_single_chunk_delta_bypasses_the_exchange_limit() {
    let mut cluster = Cluster::new(1, |config| config.delta_bytes_max = 200);
    for key in 0..50 {
        cluster.set(0, &format!("k{key}"), "v");
    }
    // Each peer only wants to receive a delta.
    let interest = Interest { take: true, give: false };
    let mut chunks_for_digest = |peer: u128, peer_vector| {
        let round = RoundId(peer as u64);
        let message = Message::Digest { round, digest: Digest(peer_vector), wish: interest };
        cluster.in_flight.clear();
        cluster.handle(0, Input::Message(NodeId(peer), envelope_for(1, message)));
        assert_eq!(cluster.in_flight.len(), 1, "a request gets a chunk or a refusal");
        let envelope: Envelope = codec::decode(&cluster.in_flight[0].2).unwrap();
        usize::from(matches!(envelope.message, Message::Delta { .. }))
    };
    assert!(
        (10..18).all(|peer| chunks_for_digest(peer, vector_of(&[])) == 1),
        "each of 8 peers gets a first chunk"
    );
    assert_eq!(chunks_for_digest(18, vector_of(&[])), 0, "the limit on deltas is reached");
    let nearly_all: Vec<_> = (1..50).map(|seq| (1, seq)).collect();
    assert_eq!(chunks_for_digest(19, vector_of(&nearly_all)), 1);
}

/// Every stream that is opened for an exchange is also closed.
#[test]
fn the_streams_of_an_exchange_are_ended() {
    let mut cluster = Cluster::new(2, |config| {
        config.eager = false;
        config.delta_bytes_max = 100;
    });
    for key in 0..40 {
        cluster.set(key % 2, &format!("k{key}"), "v");
    }
    cluster.advance(Duration::from_secs(5));
    assert!(cluster.is_converged());
    assert!(cluster.sent_kinds.iter().filter(|kind| **kind == "delta").count() > 10);
    assert!(cluster.streams.values().all(|ended| *ended), "{:?}", cluster.streams);
}

/// Returns a cluster whose first node is empty and has no links, while the others hold `keys` keys.
fn cluster_with_empty_node(nodes: u64, keys: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes, |config| config.delta_bytes_max = 1_000);
    cluster.set_first_node_linked(false);
    for n in 0..keys {
        cluster.set(1 + n % (nodes as usize - 1), &format!("key{n:04}"), &"v".repeat(95));
    }
    cluster.deliver();
    cluster.streams.clear();
    cluster
}

impl Cluster {
    /// Links the first node with all others, or ends these links.
    fn set_first_node_linked(&mut self, up: bool) {
        let first = self.shards[0].state.config().node;
        for index in 1..self.shards.len() {
            let peer = self.shards[index].state.config().node;
            let input = |peer| {
                if up {
                    Input::PeerUp(peer, Duration::from_millis(1))
                } else {
                    Input::PeerDown(peer)
                }
            };
            self.handle(0, input(peer));
            self.handle(index, input(first));
        }
    }
}

/// A node that is far behind fetches the data from one peer, not from every peer that has it.
#[test]
fn missing_data_is_fetched_from_one_peer() {
    let keys = 1_000;
    let mut cluster = cluster_with_empty_node(5, keys);
    cluster.set_first_node_linked(true);
    cluster.deliver();
    assert!(cluster.is_converged());
    let counters = *cluster.shards[0].state.counters();
    let (new, repeated) = (counters.writes_remote, counters.writes_repeated);
    assert_eq!(new, keys as u64);
    assert!(repeated <= keys as u64 / 10, "{repeated} writes came twice");
    assert!(cluster.streams.values().all(|ended| *ended), "every stream has been ended");
}

/// If the sender of a long delta stalls, the receiver turns to another peer long before the exchange times out.
#[test]
fn a_stalled_sender_does_not_block_catch_up() {
    let mut cluster = cluster_with_empty_node(3, 1_000);
    cluster.set_first_node_linked(true);
    let source = loop {
        let (from, to, frame) = cluster.in_flight.pop_front().expect("a peer sends a chunk");
        let envelope: Envelope = codec::decode(&frame).unwrap();
        let index =
            cluster.shards.iter().position(|shard| shard.state.config().node == to).unwrap();
        // Only the first chunk of a long delta has a `load`, which is the delta's estimated size.
        let begins_long_delta =
            matches!(&envelope.message, Message::Delta { chunk, .. } if chunk.load.is_some());
        cluster.handle(index, Input::Message(from, envelope));
        if begins_long_delta {
            break from;
        }
    };
    cluster.silent = Some(source);
    cluster.deliver();
    assert!(!cluster.is_converged());
    cluster.advance(Duration::from_secs(5));
    assert_eq!(cluster.shards[0].state.counters().writes_remote, 1_000);
}

/// A push of several elements gives the same list and answer as single pushes. If one element is too long, it pushes
/// none. `clusters[0]` gets the single pushes, and `clusters[1]` the combined ones.
#[test]
fn elements_pushed_at_once_give_the_same_list_as_single_pushes() {
    let mut clusters = [0, 1].map(|_| Cluster::new(2, |config| config.value_bytes_max = 9));
    let (key, moment) = (Argument(b"l"), Moment { wall: WallTime(50), seed: 0 });
    let push = |cluster: &mut Cluster, end, elements: &[&str]| {
        let elements = elements.iter().map(|it| Argument::from(*it)).collect();
        cluster.execute(0, &Operation::Lists(Lists::Push { key, elements, end, present: false }))
    };
    for end in [End::Right, End::Left, End::Right] {
        let too_long = push(&mut clusters[1], end, &["f", "0123456789"]);
        assert!(matches!(too_long.answer, Err(Failure::TooLarge { .. })), "{too_long:?}");
        let elements = ["a", "b", "c", "d"];
        let [.., last] = elements.map(|element| push(&mut clusters[0], end, &[element]));
        assert_eq!(push(&mut clusters[1], end, &elements).answer, last.answer);
        clusters.iter_mut().for_each(Cluster::deliver);
        // Reads the whole list at one node of one cluster. `look` executes an operation without changing the store.
        let list = |index: usize, node: usize| {
            let range = Operation::Lists(Lists::Range(key, 0, -1));
            crate::protocol::command::operation::look(
                clusters[index].shards[node].store(),
                &range,
                moment,
            )
        };
        assert_eq!([list(1, 0), list(1, 1)], [list(0, 0), list(0, 0)]);
    }
    // A separate check, that readers see `MSET` as atomic. `undivided` runs a read, and returns `None` if a write of
    // several cells overlapped with it. Here that write happens inside the read.
    let pairs: [(&[u8], &[u8]); 2] = [(b"a", b"1"), (b"b", b"2")];
    let reader = clusters[1].shards[0].reader();
    let set = Operation::set_all(&pairs);
    assert_eq!(reader.undivided(|_| clusters[1].execute(0, &set)), None, "the write is atomic");
}
