//! Tests large-value transfers between `Transfers` instances on an in-memory network, without shards.
//!
//! A sender *offers* a message in which each large value, a *part*, may be replaced by its name. The receiver fetches
//! the missing parts in *pieces*. With several receivers, each may fetch one *stripe* of a part and forward it to the
//! others, instead of getting a whole copy from the sender.
//!
//! To offer a message, a test finds its parts with a `MessageSplitter`, and turns the result into an `Outline`. The
//! offer's `Receipt` is open while the offer runs, and confirmed once the receiver has all parts.

use std::collections::VecDeque;

use super::frame::Piece;
use super::*;
use crate::msgpack;
use crate::protocol::command::operation::{End, Expiry, Operation};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::Dot;

const SHARD: ShardId = ShardId(0);

const NODES: usize = 5;

/// An in-memory network that delivers one frame at a time, each in 1 ms. Node 0 either receives the messages, or pushes
/// one to all other nodes.
#[derive(Default)]
struct Mesh {
    nodes: [Transfers; NODES],
    now: Time,
    /// The frames in flight, as (sender, receiver, frame).
    frames: VecDeque<(usize, usize, Bytes)>,
    last_sender: usize,
    delivered_bytes: usize,
    /// Whether node 0 first measures how fast whole copies are, as a real sender does, before it uses stripes.
    measures_whole_copies: bool,
    /// The messages that any node has received completely, in that order.
    arrived: Vec<Vec<u8>>,
}

impl Mesh {
    /// Offers `message` from node `from` to node 0, as a reply.
    fn offer(&mut self, from: usize, message: &Bytes) -> Receipt {
        let mut splitter = MessageSplitter::new(SHARD, Kind::Reply, message);
        splitter.split_replies(message);
        let outline = self.nodes[from].build_outline(splitter.split_rest().unwrap());
        let (frame, receipt) = self.nodes[from].offer(self.now, NodeId(0), &outline).unwrap();
        self.frames.push_back((from, 0, frame));
        receipt
    }

    /// Links all nodes and pushes `message` from node 0. The receivers exchange stripes where their links allow it.
    fn push(&mut self, message: &Bytes, properties: impl Fn(usize, usize) -> LinkProperties) {
        for (one, other) in (0..NODES).flat_map(|one| (0..one).map(move |other| (other, one))) {
            self.nodes[one].link_up(NodeId(other as u128), properties(one, other));
            self.nodes[other].link_up(NodeId(one as u128), properties(one, other));
        }
        let (writer, receivers) = (&self.nodes[0], Vec::from_iter((1..NODES as u128).map(NodeId)));
        // Unless it is to be measured, set the rate of whole copies to 0, so that stripes always count as faster.
        for link in writer.0.lock().links.values_mut().filter(|_| !self.measures_whole_copies) {
            link.trial_stats.set_whole_copy_rate(self.now, 0, TICK);
        }
        let forwarders =
            ShardTransfers::new(writer, SHARD).forwarders(self.now, &receivers, message.len());
        let mut splitter = MessageSplitter::new(SHARD, Kind::Push, message);
        splitter.split_replies(message);
        let outline =
            writer.build_outline(splitter.split_rest().unwrap()).with_forwarders(&forwarders);
        for to in receivers {
            self.frames.push_back((
                0,
                to.0 as usize,
                writer.offer(self.now, to, &outline).unwrap().0,
            ));
        }
    }

    /// Runs until all nodes have freed their transfer state. `intercept` maps a sender and its frame to the frames that
    /// are delivered instead.
    fn run(&mut self, mut intercept: impl FnMut(usize, Bytes) -> Vec<Bytes>) {
        let deadline = self.now + 2 * WAIT_MAX;
        while !self.nodes.iter().all(Transfers::is_idle) {
            while let Some((from, to, frame)) = self.next_frame() {
                self.now = self.now + Duration::from_millis(1);
                for frame in intercept(from, frame) {
                    self.delivered_bytes += frame.len();
                    let actions = self.nodes[to]
                        .receive(self.now, NodeId(from as u128), &frame)
                        .unwrap_or_default();
                    self.send(to, actions.send);
                    self.arrived
                        .extend(actions.arrived.into_iter().map(ArrivedMessage::into_encoded));
                }
            }
            self.now = self.now + TICK;
            (0..NODES).for_each(|node| self.send(node, self.nodes[node].tick(self.now)));
            assert!(self.now < deadline, "the transfers do not end");
        }
    }

    /// Takes the oldest frame of the next sender in turn. As on a switch, a node that queues many frames does not delay
    /// those of the others.
    fn next_frame(&mut self) -> Option<(usize, usize, Bytes)> {
        let turns_to_wait = |sender| (sender + NODES - 1 - self.last_sender) % NODES;
        let index = (0..self.frames.len()).min_by_key(|it| turns_to_wait(self.frames[*it].0))?;
        self.last_sender = self.frames[index].0;
        self.frames.remove(index)
    }

    fn send(&mut self, from: usize, packets: Vec<Packet>) {
        self.frames.extend(packets.into_iter().map(|it| (from, it.to.0 as usize, it.bytes)));
    }
}

const DIRECT_LINK: LinkProperties = LinkProperties { round_trip: Duration::ZERO, is_direct: true };

/// Returns `bytes` random bytes.
fn value(seed: u64, bytes: usize) -> Bytes {
    let mut value = vec![0; bytes];
    fastrand::Rng::with_seed(seed).fill(&mut value);
    value.into()
}

/// Encodes a message in which each large value becomes a part. `number` makes messages with equal values differ.
fn message(number: usize, values: &[Bytes]) -> Bytes {
    msgpack::encode(&(number, values, "end")).into()
}

fn take_packets(shard: &mut ShardTransfers) -> Vec<Packet> {
    let mut packets = Vec::new();
    shard.drain_packets(&mut packets);
    packets
}

#[test]
fn a_value_offered_by_several_peers_is_sent_once_even_if_its_source_freezes() {
    // Node 1 falls silent after this many frames.
    for mut frames_left in [usize::MAX, 20] {
        let (mut mesh, values) = (Mesh::default(), [value(1, 1_000_000)]);
        let messages = Vec::from_iter((0..6).map(|number| message(number, &values)));
        let receipts = Vec::from_iter(
            messages.iter().zip([1, 2].repeat(3)).map(|(it, from)| mesh.offer(from, it)),
        );
        mesh.run(|from, frame| {
            frames_left = frames_left.saturating_sub(usize::from(from == 1));
            Vec::from_iter((from != 1 || frames_left > 0).then_some(frame))
        });
        assert!(mesh.arrived == messages && receipts.iter().all(Receipt::is_confirmed));
        assert!(mesh.delivered_bytes < 1_020_000, "{} bytes", mesh.delivered_bytes);
    }
}

#[test]
fn offers_to_a_silent_peer_follow_the_memory_limit() {
    let node = Transfers::default();
    node.limit_memory(Some(64 << 20));
    let mut number = 0;
    let mut offer = |kind, mebibytes: usize| {
        number += 1;
        let message = message(0, &[vec![number; mebibytes << 20].into()]);
        let mut splitter = MessageSplitter::new(SHARD, kind, &message);
        splitter.split_replies(&message);
        node.offer(Time::START, NodeId(0), &node.build_outline(splitter.split_rest().unwrap()))
            .map(|it| it.1)
    };
    // The limit ignores a log entry that is sent ahead of its proposal (`Stage`), and the largest other offer.
    let staged = offer(Kind::Stage, 9).unwrap();
    offer(Kind::Push, 9).unwrap();
    // Further offers may wait for the peer up to an eighth of the memory limit, 8 MiB.
    assert_eq!((0..10).filter_map(|_| offer(Kind::Log, 1)).count(), 8);
    // Replies to clients have a separate limit.
    assert!(staged.has_other_holder() && offer(Kind::Reply, 1).is_some());
}

#[test]
fn a_short_value_overtakes_a_long_one() {
    let mut mesh = Mesh::default();
    let [long, short] = [3_000_000, 100_000].map(|bytes| message(0, &[value(1, bytes)]));
    mesh.offer(1, &long);
    mesh.offer(1, &short);
    mesh.run(|_, frame| vec![frame]);
    assert!(mesh.arrived == [short, long]);
}

#[test]
fn an_offered_message_arrives_intact_although_other_frames_are_lost_repeated_or_cut_short() {
    for seed in 0..40 {
        let (mut mesh, mut rng) = (Mesh::default(), fastrand::Rng::with_seed(seed));
        let values =
            Vec::from_iter((0..5).map(|it| value(it, rng.usize(VALUE_BYTES_MIN..200_000))));
        let messages = Vec::from_iter(
            (0..6).map(|number| message(number, &rng.choose_multiple(values.clone(), 2))),
        );
        messages.iter().for_each(|it| _ = mesh.offer(rng.usize(1..3), it));
        mesh.run(|_, frame| disturb_frame(frame, &mut rng));
        mesh.arrived.sort();
        assert!(mesh.arrived == messages, "seed {seed}");
    }
}

/// Occasionally drops, duplicates or truncates a frame, unless it is an offer.
fn disturb_frame(frame: Bytes, rng: &mut fastrand::Rng) -> Vec<Bytes> {
    match (Frame::decode(&frame).unwrap(), rng.u8(..30)) {
        (Frame::Offer(_) | Frame::Striped(..), _) | (_, 3..) => vec![frame],
        (_, 0) => vec![],
        (_, 1) => vec![frame.clone(), frame],
        (_, 2) => vec![frame.slice(..rng.usize(..frame.len()))],
    }
}

#[test]
fn stripes_arrive_intact_although_frames_are_lost_repeated_or_cut_short() {
    for seed in 0..20 {
        let (mut mesh, mut rng) = (
            Mesh { measures_whole_copies: seed >= 10, ..Mesh::default() },
            fastrand::Rng::with_seed(seed),
        );
        let values = [value(1, rng.usize(100_000..300_000)), value(2, rng.usize(9_000..150_000))];
        let message = message(0, &values);
        mesh.push(&message, |_, _| DIRECT_LINK);
        mesh.run(|_, frame| disturb_frame(frame, &mut rng));
        assert!(mesh.arrived == vec![message; NODES - 1], "seed {seed}");
    }
}

/// Node 4 has only relayed links, so it gets a whole copy of 900 kB. Nodes 1 to 3 each get a stripe of 300
/// kB. Nodes 1 and 2 are linked only through a relay, so they fetch each other's stripe from node 0, which sends 2,400
/// kB in all.
#[test]
fn relayed_links_carry_no_stripes() {
    let (mut mesh, mut sent) = (Mesh::default(), [0; NODES]);
    let message = message(0, &[value(1, 900_000)]);
    mesh.push(&message, |one, other| LinkProperties {
        is_direct: (one, other) != (1, 2) && other != 4,
        ..DIRECT_LINK
    });
    mesh.run(|from, frame| {
        match Frame::decode(&frame).unwrap() {
            Frame::Piece(piece) => sent[from] += piece.bytes.len(),
            Frame::Want(_) | Frame::Ack { .. } | Frame::Done(_) => {}
            other => assert_ne!(from, 4, "{other:?}"),
        }
        vec![frame]
    });
    assert!(mesh.arrived == vec![message; NODES - 1]);
    assert_eq!(sent, [2_400_000, 300_000, 300_000, 600_000, 0]);
}

#[test]
fn a_part_damaged_by_a_forwarder_is_refetched_from_its_source() {
    let (mut mesh, message) = (Mesh::default(), message(0, &[value(1, 200_000)]));
    mesh.push(&message, |_, _| DIRECT_LINK);
    mesh.run(|from, frame| match Frame::decode(&frame).unwrap() {
        Frame::Piece(piece) if from == 1 => {
            vec![Frame::Piece(Piece { bytes: value(2, piece.bytes.len()), ..piece }).encode()]
        }
        _ => vec![frame],
    });
    assert!(mesh.arrived == vec![message; NODES - 1]);
}

#[test]
fn only_a_directly_linked_voter_fetches_missed_entries_from_the_other_holders() {
    let (node, message) = (Transfers::default(), message(0, &[value(1, 200_000)]));
    let mut splitter = MessageSplitter::new(SHARD, Kind::Log, &message);
    splitter.split_replies(&message);
    let outline = node.build_outline(splitter.split_rest().unwrap());
    // The sender counts each peer to which it has offered a part as a holder of that part. Node 1 is the first, so
    // there is no other holder to fetch from. Node 2's link is not direct. Only node 3 gets stripes.
    let is_striped = [(1, true), (2, false), (3, true)].map(|(peer, is_direct)| {
        node.link_up(NodeId(peer), LinkProperties { is_direct, ..DIRECT_LINK });
        let (frame, _) = node.offer(at(1), NodeId(peer), &outline).unwrap();
        matches!(Frame::decode(&frame), Ok(Frame::Striped(..)))
    });
    assert_eq!(is_striped, [false, false, true]);
}

#[test]
fn an_entry_is_in_transit_only_while_its_own_parts_are_being_sent() {
    let (node, peer) = (Transfers::default(), NodeId(1));
    let mut shard = ShardTransfers::new(&node, SHARD);
    let [own, other] = [1, 2].map(|seed| {
        let operation = Operation::set("key", &value(seed, 200_000)[..], Expiry::None).encode();
        shard.outline_entry(Time::START, &message(0, &[operation.into()]), &[]).unwrap()
    });
    shard.stage(at(1), peer, &own).unwrap();
    // The peer answers the offer of `own` with a request for its part, and the node begins to send that.
    let want = Transfers::default().receive(at(1), NodeId(0), &take_packets(&mut shard)[0].bytes);
    node.receive(at(1), peer, &want.unwrap().send[0].bytes).unwrap();
    // The peer never acknowledges anything, so at 9 s the link no longer counts as active.
    let is_sending = [(&own, 1), (&other, 1), (&own, 9)]
        .map(|(it, now)| shard.is_sending_parts(it, peer, at(now)));
    assert_eq!(is_sending, [true, false, false]);
}

#[test]
fn stripes_are_freed_if_their_writer_dies_halfway() {
    let (mut mesh, mut sent) = (Mesh::default(), 0);
    mesh.push(&message(0, &[value(1, 400_000)]), |_, _| DIRECT_LINK);
    let nodes = mesh.nodes.clone();
    mesh.run(|from, frame| {
        sent += if from == 0 { frame.len() } else { 0 };
        if sent > 200_000 {
            nodes.iter().for_each(|it| it.link_down(NodeId(0)));
            (1..NODES).for_each(|it| nodes[0].link_down(NodeId(it as u128)));
        }
        Vec::from_iter((from != 0 || sent <= 200_000).then_some(frame))
    });
    assert!(mesh.arrived.is_empty() && mesh.now < at(5), "{:?}", mesh.now);
}

#[test]
fn a_message_with_a_damaged_part_is_dropped() {
    let mut mesh = Mesh::default();
    mesh.offer(1, &message(0, &[value(1, 200_000)]));
    mesh.run(|_, frame| match Frame::decode(&frame).unwrap() {
        Frame::Piece(piece) => {
            vec![Frame::Piece(Piece { bytes: value(2, piece.bytes.len()), ..piece }).encode()]
        }
        _ => vec![frame],
    });
    assert!(mesh.arrived.is_empty());
}

#[test]
fn a_value_is_the_same_part_in_every_command() {
    let value = value(1, 20_000);
    let operations = [
        Operation::set("key", &value[..], Expiry::None),
        Operation::push("key".into(), vec!["small".into(), value[..].into()], End::Left),
    ];
    for operation in operations {
        let entry = message(0, &[operation.encode().into()]);
        let outline = ShardTransfers::new(&Transfers::default(), SHARD)
            .outline_entry(Time::START, &entry, &[])
            .unwrap();
        assert!(outline.parts.iter().map(|(_, part)| &part.bytes).eq([&value]));
    }
}

fn at(seconds: u64) -> Time {
    Time::START + Duration::from_secs(seconds)
}

#[test]
fn only_awaited_work_and_long_commands_extend_a_deadline() {
    let node = Transfers::default();
    let shard = ShardTransfers::new(&node, SHARD);
    // A peer reports at 400 s that its transfers for `SHARD` make progress.
    node.receive(at(400), NodeId(1), &Frame::Moving([SHARD].into()).encode()).unwrap();
    assert_eq!(ShardTransfers::new(&node, ShardId(1)).progressed_at(), None);
    let awaited_progress = shard.progressed_at();
    // The arguments of `is_overdue` are the deadline, the last progress of the awaited work, and the current time.
    // Progress at 400 s postpones a deadline to 405 s, but never by more than 300 s.
    assert!(
        !shard.is_overdue(at(390), awaited_progress, at(404))
            && shard.is_overdue(at(390), None, at(404))
    );
    assert!(
        shard.is_overdue(at(390), awaited_progress, at(405))
            && shard.is_overdue(at(100), awaited_progress, at(400))
    );
    // A long command on this node postpones every deadline in the same way.
    node.report_busy(at(404));
    assert!(!shard.is_overdue(at(390), None, at(408)) && shard.is_overdue(at(390), None, at(409)));
}

/// A requester extends the deadline of a forwarded request while the peer says that it still works on it.
///
/// The peer `voter` first reports requests 7, 8 and 10 as pending. Later it reports that a long command blocks it,
/// which counts for all requests to it, but not for those to `other`. The link to `unlinked` is not up, so it has no
/// reports, and any progress of the shard's transfers counts for its requests.
#[test]
fn a_forwarded_request_counts_as_pending_if_reported_or_its_peer_is_busy() {
    let [(requester, unlinked), (voter, other)] = [(NodeId(0), NodeId(3)), (NodeId(1), NodeId(2))];
    let [requester_node, voter_node] = [Transfers::default(), Transfers::default()];
    for (node, peer) in
        [(&requester_node, voter), (&requester_node, other), (&voter_node, requester)]
    {
        node.link_up(peer, DIRECT_LINK);
    }
    for (node, peer) in [(&requester_node, voter), (&voter_node, requester)] {
        node.receive(at(10), peer, &Frame::Moving([SHARD].into()).encode()).unwrap();
    }
    let [requester_shard, mut voter_shard] =
        [&requester_node, &voter_node].map(|it| ShardTransfers::new(it, SHARD));
    let deliver = |now, packets: Vec<Packet>| {
        assert!(packets.iter().map(|it| it.to).eq([requester]), "an unlinked peer gets no report");
        requester_node.receive(now, voter, &packets[0].bytes).unwrap();
    };
    voter_shard.report_pending(
        at(11),
        [(requester, 7), (requester, 8), (unlinked, 9), (requester, 10)].into_iter(),
    );
    deliver(at(11), take_packets(&mut voter_shard));
    let reported = [6, 7, 8, 9, 10].map(|id| requester_shard.pending_at(voter, id).is_some());
    assert_eq!(reported, [false, true, true, false, true]);
    assert_eq!(requester_shard.pending_at(unlinked, 9), Some(at(10)));
    deliver(at(12), voter_node.report_busy(at(12)));
    assert_eq!([voter, other].map(|it| requester_shard.pending_at(it, 9)), [Some(at(12)), None]);
}

/// Node 1 pushes four writes, of which all but write 3 are then overwritten. Write 0 arrives anyway, because its
/// transfer starts at once. Write 1 is withdrawn. Write 2 arrives twice, because its value is also offered in a reply.
#[test]
fn an_overwritten_push_is_withdrawn_unless_it_has_started_or_its_part_is_offered_again() {
    let mut mesh = Mesh::default();
    mesh.nodes[1].link_up(NodeId(0), DIRECT_LINK);
    let messages = Vec::from_iter((0..4).map(|it| message(0, &[value(it, 500_000)])));
    for (seq, message) in (0..).zip(&messages) {
        let cells = Subject::Cells([Dot { origin: Origin(1), seq }].into());
        let mut splitter = MessageSplitter::new(SHARD, Kind::Push, message).with_subject(cells);
        splitter.split_replies(message);
        let outline = mesh.nodes[1].build_outline(splitter.split_rest().unwrap());
        let (frame, _) = mesh.nodes[1].offer(mesh.now, NodeId(0), &outline).unwrap();
        mesh.frames.push_back((1, 0, frame));
    }
    mesh.offer(1, &messages[2]);
    let mut shard = ShardTransfers::new(&mesh.nodes[1], SHARD);
    mesh.run(|from, frame| {
        // The closure says which writes are still current.
        shard.withdraw_pushes(|dot| dot.seq == 3);
        let withdrawn = if from == 1 { take_packets(&mut shard) } else { Vec::new() };
        withdrawn.into_iter().map(|it| it.bytes).chain([frame]).collect()
    });
    assert!(mesh.arrived == [0, 2, 2, 3].map(|it| messages[it].clone()));
    assert!(mesh.delivered_bytes < 1_520_000, "{} bytes", mesh.delivered_bytes);
}

#[test]
fn a_lost_request_is_repeated_while_its_source_sends_other_parts() {
    let mut mesh = Mesh::default();
    mesh.offer(1, &message(0, &[value(1, 200_000)]));
    let node = &mesh.nodes[0];
    // The receiver answers the offer with a request, which is never delivered. It then gets pieces of another part.
    let lost = node.receive(mesh.now, NodeId(1), &mesh.frames[0].2).unwrap().send;
    let other = Frame::Piece(Piece {
        is_source_only: false,
        name: PartName::lookup_key(b"xy"),
        offset: 0,
        mark: None,
        bytes: "x".into(),
    });
    let mut repeated = (1..10).map(|ticks| mesh.now + ticks * TICK).flat_map(|now| {
        node.receive(now, NodeId(1), &other.encode()).unwrap();
        node.tick(now)
    });
    assert_eq!(repeated.next().unwrap().bytes, lost[0].bytes);
}
