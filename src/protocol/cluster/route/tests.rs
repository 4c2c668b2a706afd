//! Scenario tests of a single `Route` at node 0, whose shard has replicas on nodes `A` and `B`.
//!
//! A *call* is one encoded task, and the route sends calls in batches. Here a call is given as (client id, kind). Its
//! *requester*, the tag that comes back with its outcome, is its index in the batch. So an entry of `out.outcomes` is
//! (call index, outcome).
//!
//! A replica *declines* a batch if it executes none of it. A write is *in doubt* if a replica may have proposed it
//! without reporting the outcome. In strong mode a batch is *hedged*: sent to a second replica too while the first is
//! silent.

use super::*;
use crate::protocol::cluster::table::Role;
use crate::protocol::command::operation::{Answer, Expiry, Operation};
use crate::protocol::model::id::Origin;
use crate::protocol::model::replica_state::Wait;
use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};
use crate::protocol::transfer::LinkProperties;

const NOW: Time = Time::START;
const DONE: Relayed = Relayed::Executed { answer: Answer::Ok, written: None };
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

/// A route and its accumulated output.
struct RouteHarness {
    route: Route<usize>,
    out: RouteOutput<usize>,
}

impl RouteHarness {
    fn new() -> Self {
        let route = Route::new(NodeId(0), ShardId(3), 7, &Transfers::default());
        let mut harness = Self { route, out: RouteOutput::default() };
        harness.place(&[A, B], &[A, B]);
        harness
    }

    /// Places the shard on the `serving` nodes, of which the `linked` ones are reachable.
    fn place(&mut self, serving: &[NodeId], linked: &[NodeId]) {
        let members = serving.iter().map(|node| (*node, Role::Serving)).collect();
        let placement =
            Placement { members, is_open: true, epoch: self.route.epoch, ..Placement::default() };
        self.route.update(NOW, Some(&placement), |node| linked.contains(&node), &mut self.out);
    }

    fn submit(&mut self, calls: &[(u64, CallKind)]) {
        let mut all = Calls::default();
        for (index, (client, kind)) in calls.iter().enumerate() {
            all.push(
                *client,
                Call { operation: Vec::new(), kind: *kind, ticket: None, run: 0 },
                index,
            );
        }
        self.route.submit(NOW, all, &mut self.out);
    }

    /// Takes the only batch that the route has sent, with its receiver.
    fn take_sent(&mut self) -> (NodeId, Batch) {
        match self.out.messages.pop() {
            Some(Outgoing { to, message: Message::Batch(batch) })
                if self.out.messages.is_empty() =>
            {
                (to, batch)
            }
            other => panic!("expected one batch, got {other:?}"),
        }
    }
}

#[test]
fn a_declined_batch_goes_to_the_next_replica_and_its_old_id_is_ignored() {
    let mut harness = RouteHarness::new();
    harness.submit(&[(1, CallKind::Write)]);
    let (to, first) = harness.take_sent();
    harness.route.on_declined(NOW, to, first.id, Decline::Moved, &mut harness.out);
    assert_eq!((to, harness.take_sent().0), (A, B));
    harness.route.on_declined(NOW, to, first.id, Decline::Moved, &mut harness.out);
    assert!(harness.out.messages.is_empty() && harness.out.outcomes.is_empty());
}

/// Client 1's write may have been applied, so neither it nor the read before it is repeated. Client 2 only reads, so
/// its call goes to `B`.
#[test]
fn after_a_lost_link_only_independent_reads_are_repeated() {
    let mut harness = RouteHarness::new();
    harness.submit(&[(1, CallKind::Read), (1, CallKind::Write), (2, CallKind::Read)]);
    harness.take_sent();
    harness.place(&[A, B], &[B]);
    harness.route.on_link_down(NOW, A, &mut harness.out);
    let unknown = Outcome::failed(Refusal::Unknown);
    assert_eq!(harness.out.outcomes, [(0, unknown.clone()), (1, unknown)]);
    let (to, batch) = harness.take_sent();
    assert_eq!((to, batch.calls.len()), (B, 1));
}

/// A write is made at `A`, and then `B` becomes the preferred replica. The next batch lists that write in `after`, for
/// `B` to wait for. `B` lacks it and declines the batch as `Behind`, so the route stays with `A`.
#[test]
fn a_new_replica_waits_for_recent_writes_or_the_old_one_is_kept() {
    let mut harness = RouteHarness::new();
    let dot = Dot { origin: Origin(9), seq: 4 };
    let written = Some((Stamp { epoch: Epoch(0), lamport: Lamport(4), origin: dot.origin }, dot));
    harness.submit(&[(1, CallKind::Write)]);
    let id = harness.take_sent().1.id;
    harness.route.on_replies(
        NOW,
        A,
        id,
        vec![(0, Relayed::Executed { answer: Answer::Ok, written })],
        &mut harness.out,
    );
    harness.place(&[B, A], &[A, B]);
    harness.submit(&[(1, CallKind::Read)]);
    let (to, batch) = harness.take_sent();
    assert_eq!((to, &batch.after[..]), (B, &[dot][..]));
    harness.route.on_declined(NOW, B, batch.id, Decline::Behind, &mut harness.out);
    assert!(harness.take_sent().1.after.is_empty());
    assert_eq!(harness.route.target(NOW + DECLINE_PAUSE), Some(A));
}

#[test]
fn a_shard_without_a_live_replica_is_an_error() {
    let mut harness = RouteHarness::new();
    harness.place(&[A, B], &[]);
    harness.submit(&[(1, CallKind::Read)]);
    assert!(harness.route.needs_early_tick() && harness.out.outcomes.is_empty());
    harness.route.tick(NOW + OUTAGE_TIMEOUT, &mut harness.out);
    assert_eq!(harness.out.outcomes, [(0, Outcome::failed(Failure::ShardDown(ShardId(3))))]);
    assert_eq!(harness.route.pending_bytes, 0);
}

/// The replica may hold a batch for longer than `REPLY_TIMEOUT`, for reasons that the route does not see. For example,
/// a voter reports that it is still working on the replica's late writes.
#[test]
fn a_batch_waits_for_the_own_replica_while_that_exists() {
    let (mut harness, me) = (RouteHarness::new(), NodeId(0));
    harness.route.epoch = Epoch(1);
    harness.place(&[me, A], &[A]);
    let own_replica = OwnReplica { epoch: None, resumed_late_dots: Vec::new() };
    harness.route.update_own_replica(NOW, Some(own_replica));
    harness.submit(&[(1, CallKind::Read), (2, CallKind::Write)]);
    assert_eq!(harness.take_sent().0, me);
    harness.route.tick(NOW + 2 * REPLY_TIMEOUT, &mut harness.out);
    assert_eq!(harness.out.outcomes, []);

    harness.route.update_own_replica(NOW + 2 * REPLY_TIMEOUT, None);
    harness.route.tick(NOW + 3 * REPLY_TIMEOUT, &mut harness.out);
    let unknown = Outcome::failed(Refusal::Unknown);
    assert_eq!(harness.out.outcomes, [(0, unknown.clone()), (1, unknown)]);
}

/// Returns a route in strong mode, and the batch of two writes with tickets that it has sent to `A`.
fn strong_harness() -> (RouteHarness, Batch) {
    let mut harness = RouteHarness::new();
    harness.route.epoch = Epoch(1);
    harness.route.enable_tickets(5);
    harness.submit(&[(1, CallKind::Write), (1, CallKind::Write)]);
    let (_, batch) = harness.take_sent();
    (harness, batch)
}

/// `A` is lost, so both writes go to `B` with the same tickets. `B` refuses the second one. But `A` may have proposed
/// it, so its client gets `UNKNOWN` instead of the refusal.
#[test]
fn strong_write_is_retried_with_its_ticket_and_stays_in_doubt() {
    let (mut harness, first) = strong_harness();
    harness.place(&[A, B], &[B]);
    harness.route.on_link_down(NOW, A, &mut harness.out);
    let (to, second) = harness.take_sent();
    assert!(
        to == B
            && second.calls[1].ticket.is_some()
            && second.calls[1].ticket == first.calls[1].ticket
    );
    let replies = vec![(0, DONE), (1, Relayed::Waited(Refusal::Switching, Wait::LateWrites))];
    harness.route.on_replies(NOW, B, second.id, replies, &mut harness.out);
    assert_eq!(
        harness.out.outcomes,
        [(0, Outcome::answered(Answer::Ok)), (1, Outcome::failed(Refusal::Unknown))]
    );
}

/// A third replica is 400 ms away, and none answers. redis-py would repeat the write after 5 s.
#[test]
fn a_far_replica_does_not_delay_the_unknown_of_a_write() {
    for epoch in [Epoch(0), Epoch(1)] {
        let (transfers, replicas) = (Transfers::default(), [A, B, NodeId(3)]);
        for (peer, millis) in replicas.into_iter().zip([1, 1, 400]) {
            let round_trip = Duration::from_millis(millis);
            transfers.link_up(peer, LinkProperties { round_trip, is_direct: true });
        }
        let route = Route { epoch, ..Route::new(NodeId(0), ShardId(3), 7, &transfers) };
        let mut harness = RouteHarness { route, out: RouteOutput::default() };
        harness.place(&replicas, &replicas);
        harness.route.is_switching = false;
        harness.route.enable_tickets(5);
        harness.route.tick(NOW, &mut harness.out);
        harness.submit(&[(1, CallKind::Write)]);
        assert_ne!(harness.take_sent().0, NodeId(3));
        for millis in (0..=4_600).step_by(50) {
            harness.route.tick(NOW + Duration::from_millis(millis), &mut harness.out);
        }
        assert_eq!(harness.out.outcomes, [(0, Outcome::failed(Refusal::Unknown))], "{epoch:?}");
    }
}

/// `A` hands the second write back unexecuted (`TicketUnused`). The route sends it again, without a ticket, but only
/// once the first write has its outcome.
#[test]
fn write_with_an_unused_ticket_is_retried_after_earlier_writes() {
    let (mut harness, first) = strong_harness();
    harness.route.on_replies(NOW, A, first.id, vec![(1, Relayed::TicketUnused)], &mut harness.out);
    assert!(harness.out.messages.is_empty());
    harness.route.on_replies(NOW, A, first.id, vec![(0, DONE)], &mut harness.out);
    assert!(matches!(harness.take_sent().1.calls[..], [Call { ticket: None, .. }]));
    assert_eq!(harness.out.outcomes.len(), 1);
}

#[test]
fn ticket_has_the_epoch_at_forwarding_time() {
    // At submission, either the node's own replica takes the batch and later declines it, or no replica exists.
    for first in [&[NodeId(0), A][..], &[]] {
        let mut harness = RouteHarness::new();
        harness.route.epoch = Epoch(1);
        harness.route.enable_tickets(5);
        harness.place(first, first);
        harness.submit(&[(1, CallKind::Write)]);
        harness.route.epoch = Epoch(3);
        harness.place(&[A, B], &[A, B]);
        if !first.is_empty() {
            let (own, batch) = harness.take_sent();
            harness.route.on_declined(NOW, own, batch.id, Decline::Moved, &mut harness.out);
        }
        assert_eq!(
            harness.take_sent().1.calls[0].ticket.as_ref().map(|it| it.epoch),
            Some(Epoch(3))
        );
    }
}

/// The batch goes to both replicas. The test tries every pair of outcomes of the two attempts, in either order.
#[test]
fn a_hedged_write_is_refused_only_if_neither_replica_can_have_applied_it() {
    const OUTCOMES: [&str; 5] = ["done", "refused", "unknown", "declined", "lost"];
    let later = NOW + Duration::from_millis(100);
    for case in 0..5 * 5 * 2 {
        let outcomes = [OUTCOMES[case % 5], OUTCOMES[case / 5 % 5]];
        let order = [[A, B], [B, A]][case / 25];
        let (mut harness, first) = strong_harness();
        harness.route.tick(later, &mut harness.out);
        let (to, second) = harness.take_sent();
        assert_eq!((to, &second.calls[0].ticket), (B, &first.calls[0].ticket));
        let RouteHarness { route, out } = &mut harness;
        for (outcome, node) in outcomes.into_iter().zip(order) {
            let mut reply = |it: Relayed| {
                route.on_replies(later, node, first.id, vec![(0, it.clone()), (1, it)], out)
            };
            match outcome {
                "done" => reply(DONE),
                "refused" => reply(Relayed::Refused(Refusal::NoQuorum)),
                "unknown" => reply(Relayed::Refused(Refusal::Unknown)),
                "declined" => route.on_declined(later, node, first.id, Decline::Loading, out),
                _ => route.on_link_down(later, node, out),
            }
        }
        // Further attempts find no quorum.
        for now in (1..5).map(|it| later + it * DECLINE_PAUSE) {
            route.tick(now, out);
            for Outgoing { to, message } in std::mem::take(&mut out.messages) {
                let Message::Batch(batch) = message else { panic!("{message:?}") };
                assert!(
                    !outcomes.contains(&"done") && batch.calls[0].ticket == first.calls[0].ticket
                );
                let refusals = [0, 1].map(|it| (it, Relayed::Refused(Refusal::NoQuorum)));
                route.on_replies(now, to, batch.id, refusals.into(), out);
            }
        }
        let expected = if outcomes.contains(&"done") {
            Outcome::answered(Answer::Ok)
        } else if outcomes.contains(&"unknown") || outcomes.contains(&"lost") {
            Outcome::failed(Refusal::Unknown)
        } else {
            Outcome::failed(Refusal::NoQuorum)
        };
        assert_eq!(out.outcomes, [(0, expected.clone()), (1, expected)], "{outcomes:?}");
    }
}

/// Client 1 reads twice, client 2 once. The replica is lost after it has answered only one of client 1's reads.
#[test]
fn a_read_is_not_repeated_after_a_later_one_of_its_client_was_answered() {
    // The answered call, the number of repeated calls, and the calls that fail.
    for (answered, repeated, failed) in [(0, 2, &[][..]), (1, 1, &[0])] {
        let mut harness = RouteHarness::new();
        harness.submit(&[(1, CallKind::Read), (1, CallKind::Read), (2, CallKind::Read)]);
        let (to, batch) = harness.take_sent();
        harness.route.on_replies(NOW, to, batch.id, vec![(answered, DONE)], &mut harness.out);
        harness.place(&[A, B], &[B]);
        harness.route.on_link_down(NOW, A, &mut harness.out);
        assert_eq!(harness.take_sent().1.calls.len(), repeated);
        let errors = harness.out.outcomes.iter().filter(|(_, it)| it.answer.is_err());
        assert_eq!(Vec::from_iter(errors.map(|(requester, _)| *requester)), failed);
    }
}

/// The batch is hedged, so both replicas answer it. Their data may differ, so a client whose reads were answered by
/// both could see the data go back in time. `B` is first to answer one of client 1's reads (calls 0 and 1). So `A`'s
/// answer to call 1 is not used, while its answer to client 2 is.
#[test]
fn two_replicas_never_share_the_reads_of_one_client() {
    let mut harness = RouteHarness::new();
    harness.route.epoch = Epoch(1);
    harness.submit(&[(1, CallKind::Read), (1, CallKind::Read), (2, CallKind::Read)]);
    let (_, batch) = harness.take_sent();
    let later = NOW + Duration::from_secs(3);
    harness.route.tick(later, &mut harness.out);
    assert_eq!(harness.take_sent().0, B);
    // Answers these calls from one replica. Returns the completed calls, each with whether it succeeded.
    let mut answer = |from, indexes: &[u32]| {
        let replies = indexes.iter().map(|it| (*it, DONE)).collect();
        harness.route.on_replies(later, from, batch.id, replies, &mut harness.out);
        Vec::from_iter(
            harness.out.outcomes.drain(..).map(|(requester, it)| (requester, it.answer.is_ok())),
        )
    };
    assert_eq!(answer(B, &[0]), [(0, true)]);
    assert_eq!(answer(A, &[0, 1, 2]), [(2, true)]);
    assert_eq!(answer(B, &[1, 2]), [(1, true)]);
}

impl RouteHarness {
    /// Submits a `SET` for each `true`. For each `false` it submits an empty write, which needs no disk space and so
    /// stands for a delete.
    fn submit_writes(&mut self, needs_space: &[bool]) {
        let mut all = Calls::default();
        for (index, needs_space) in needs_space.iter().enumerate() {
            let set = Operation::set("key", "value", Expiry::None).encode();
            let operation = if *needs_space { set } else { Vec::new() };
            all.push(1, Call { operation, kind: CallKind::Write, ticket: None, run: 0 }, index);
        }
        self.route.submit(NOW, all, &mut self.out);
    }

    /// Declines the only sent batch for lack of disk space. Returns the replica that declined it.
    fn decline_for_space(&mut self, now: Time) -> NodeId {
        let (to, batch) = self.take_sent();
        self.route.on_declined(
            now,
            to,
            batch.id,
            Decline::Unwritable("no space".to_owned()),
            &mut self.out,
        );
        to
    }
}

#[test]
fn a_delete_is_refused_only_when_every_replica_has_declined_it() {
    let mut harness = RouteHarness::new();
    // Both replicas decline a `SET`, which then fails.
    harness.submit_writes(&[true]);
    harness.decline_for_space(NOW);
    harness.decline_for_space(NOW);
    assert_eq!(std::mem::take(&mut harness.out.outcomes).len(), 1);

    // A later write that needs no space still tries each of them.
    let later = NOW + DECLINE_PAUSE;
    harness.submit_writes(&[false]);
    let first = harness.decline_for_space(later);
    assert_eq!(harness.out.outcomes, []);
    assert_ne!(harness.decline_for_space(later), first);
    assert_eq!(
        harness.out.outcomes,
        [(0, Outcome::failed(Failure::Unwritable("no space".to_owned())))]
    );
}

/// A `SET` and a delete are in doubt after the loss of `A`, and `B` has no space. Repeating only the delete could apply
/// it before the `SET`, so both fail with `UNKNOWN`.
#[test]
fn a_delete_does_not_overtake_a_write_in_doubt() {
    let mut harness = RouteHarness::new();
    harness.route.epoch = Epoch(1);
    harness.route.enable_tickets(5);
    harness.submit_writes(&[true, false]);
    harness.take_sent();
    harness.place(&[A, B], &[B]);
    harness.route.on_link_down(NOW, A, &mut harness.out);
    harness.decline_for_space(NOW);
    let unknown = Outcome::failed(Refusal::Unknown);
    assert_eq!(harness.out.outcomes, [(0, unknown.clone()), (1, unknown)]);
    assert!(harness.out.messages.is_empty());
}
