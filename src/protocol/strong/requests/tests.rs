//! Tests of request queueing and forwarding, without a shard.

use super::*;
use crate::protocol::command::operation::Moment;
use crate::protocol::model::config::Config;
use crate::protocol::wire::cutoff::Author;
use crate::protocol::wire::ledger::Voter;

/// A call of this size. It is not a valid task, and so counts as a write.
fn author() -> Author {
    Author::new(NodeId(1), Default::default())
}

fn call(bytes: usize) -> Call {
    Call::new(vec![0; bytes], Moment::default())
}

/// Requests are held while the cluster waits for strong mode to start. A second request arrives just as the first has
/// waited for `REQUEST_TIMEOUT`. Only the first one fails.
#[test]
fn held_requests_time_out_in_order() {
    let state = &mut Replicated::empty(Config::new(NodeId(1), Origin(1), 1));
    let (peers, hard_state, log) = (&Peers::default(), &HardState::default(), &mut Log::default());
    let (mut requests, mut output) = (Requests::default(), Output::default());
    let cx = &mut RequestContext {
        state,
        peers,
        hard_state,
        log,
        now: Time::START,
        output: &mut output,
    };
    let service = ServiceState::Wait(Wait::StrongStart);
    let requesters = [0, 1].map(|token| Requester::Client(Token(token), Time::START));
    let timeout_at = Time::START + REQUEST_TIMEOUT;
    for (requester, at) in requesters.into_iter().zip([Time::START, timeout_at]) {
        cx.now = at;
        assert!(requests.enqueue(cx, service, requester, call(1), None).is_none());
    }
    let awaits_strong_start = true;
    requests.fail_overdue(cx, service, awaits_strong_start);
    let failure = Failure::WaitTimedOut(Refusal::NotBegun, Wait::StrongStart);
    assert_eq!(requests.completed_outcomes, [(Token(0), Outcome::failed(failure))]);
    assert!(
        requests
            .release_held(timeout_at)
            .iter()
            .map(|(_, requester, _)| requester)
            .eq(&requesters[1..])
    );
    assert!(!requests.needs_poll());
}

/// A member that cannot propose a peer's forwarded request returns it unexecuted. Once it has returned request 1, it
/// returns request 2 as well, so that 2 cannot overtake 1. Request 3 comes after the peer has acknowledged the returns
/// (`stop_returning`), and is admitted.
#[test]
fn a_peers_requests_are_returned_until_it_acknowledges_the_return() {
    let (mut requests, peer) = (Requests::default(), NodeId(2));
    assert!(requests.record_forwarded(peer, Origin(1), 1));
    assert!(!requests.record_forwarded(peer, Origin(1), 1), "a duplicate");
    requests.forward_or_return(Requester::Peer(peer, 1, Time::START), call(1));
    assert!(requests.admit(Time::START, Requester::Peer(peer, 2, Time::START), call(1)).is_none());
    assert_eq!(
        requests.peer_outcomes[&peer],
        [1, 2].map(|number| (number, Relayed::Returned(Box::new(call(1)))))
    );
    requests.stop_returning(peer);
    assert!(requests.admit(Time::START, Requester::Peer(peer, 3, Time::START), call(1)).is_some());
}

#[test]
fn requests_go_to_the_voter_whose_handshake_is_complete() {
    let state = Replicated::empty(Config::new(NodeId(1), Origin(1), 1));
    let voters = [NodeId(2), NodeId(3)];
    let mut hard_state = HardState::default();
    hard_state.ledger.voter_set = (1..).map(Voter).zip(voters).collect();
    for handshaken_voter in voters {
        let mut peers = Peers::default();
        for voter in voters {
            peers.add_or_update(voter, Duration::from_millis(1), voter == handshaken_voter);
        }
        let chosen =
            Requests::default().ranked_voters(&state, &peers, &hard_state, &Log::default());
        assert_eq!(chosen[0], handshaken_voter);
    }
}

/// A member forwards a large and a small write in one message to one voter, and a separate small write to another. If a
/// request of the first message has to be resent, both are, so that they keep their order.
#[test]
fn all_requests_of_a_large_message_are_resent_together() {
    let state = &mut Replicated::empty(Config::new(NodeId(1), Origin(1), 1));
    state.begin_epoch(crate::protocol::model::stamp::Epoch(1));
    let (mut forwarded, voters) = (in_flight::InFlight::default(), [NodeId(2), NodeId(3)]);
    let requests = Vec::from([100_000, 10].map(|bytes| (Requester::Internal, call(bytes))));
    let sent = forwarded.send(state, Time::START, voters[0], author(), requests);
    let small = forwarded.send(
        state,
        Time::START,
        voters[1],
        author(),
        vec![(Requester::Internal, call(10))],
    );
    let [large, small] = [&sent, &small].map(|calls| calls[0].1.ticket.unwrap());
    // Large and small writes get tickets under separate sender ids. Otherwise the log would have to remember the ticket
    // of every small write that overtakes a slow large one. `oldest` is the first ticket that a sender id still waits
    // for, so the small write does not wait behind the large one.
    assert!(
        small.oldest == small.number && small.sender != large.sender,
        "the log would have to remember the small write's ticket"
    );

    let (peers, hard_state, log) = (&Peers::default(), &HardState::default(), &mut Log::default());
    let cx = &RequestContext {
        state,
        peers,
        hard_state,
        log,
        now: Time::START,
        output: &mut Output::default(),
    };
    // The first voter replies to only the second request, saying that it has no quorum. Yet both requests go to the
    // next voter, in their order.
    assert!(forwarded.close_for_retry_elsewhere(cx, voters[0], sent[1].0, &voters));
    let (to, messages) = forwarded.resend(cx, &voters).unwrap();
    assert!(to == voters[1] && messages.eq([sent]));
}

/// One client's reads must not see the data go back in time, but two voters may answer from different states.
///
/// A client sends three reads together, as run 1, and another client sends one, as run 2. All four are forwarded to the
/// first voter, and then repeated at the second. Each voter replies to only some of them.
#[test]
fn replies_to_one_run_of_reads_count_from_one_voter() {
    use crate::protocol::command::operation::{Answer, Keys, Operation};
    let state = &mut Replicated::empty(Config::new(NodeId(1), Origin(1), 1));
    let (mut forwarded, voters) = (in_flight::InFlight::default(), [2, 3, 4].map(NodeId));
    let read = Call::new(Operation::Keys(Keys::Size).encode(), Moment::default());
    let requests =
        Vec::from([1, 1, 1, 2].map(|run| (Requester::Internal, Call { run, ..read.clone() })));
    let first_number = forwarded.send(state, Time::START, voters[0], author(), requests)[0].0;
    let (peers, hard_state, log) = (&Peers::default(), &HardState::default(), &mut Log::default());
    let (now, output) = (Time::START, &mut Output::default());
    let cx = &RequestContext { state, peers, hard_state, log, now, output };
    assert_eq!(forwarded.resend(cx, &voters).unwrap().0, voters[1]);

    let reply = Relayed::from(Outcome::answered(Answer::Ok));
    // The first voter answers the second read of run 1. The second voter's replies to that run are then ignored, and
    // only its reply to the other client counts.
    assert!(forwarded.receive(now, voters[0], first_number + 1, &reply).is_some());
    let accepted = [0, 2, 3]
        .map(|offset| forwarded.receive(now, voters[1], first_number + offset, &reply).is_some());
    assert_eq!(accepted, [false, false, true]);
    // A third voter that is asked now has a state at least as new as the one that the second read saw. That suits the
    // third read. But the first read must not see newer data than the second, so it keeps waiting for the first voter.
    let repeated = forwarded.resend(cx, &voters).unwrap().1.flatten().map(|(number, _)| number);
    assert_eq!(Vec::from_iter(repeated), [first_number + 2]);
    assert!(forwarded.receive(now, voters[0], first_number, &reply).is_some());
}

/// A forwarded write without an outcome normally gets `UNKNOWN` 4.5 s after it arrived, even if it was sent late. That
/// is just before common clients time out and repeat it. `unknown_outcome_deadline` returns this early deadline.
///
/// The exception is a write that could not be sent for over half of `REQUEST_TIMEOUT`, because it waited for a
/// large-value transfer. Too little time would remain for it, so it gets the ordinary timeout instead.
#[test]
fn a_write_that_waited_long_for_a_transfer_gets_no_early_deadline() {
    let at_ms = |ms| Time::START + Duration::from_millis(ms);
    let client = Requester::Client(Token(0), Time::START);
    // The arguments are when the write was sent, and when the transfer that it waited for last made progress, if any.
    assert_eq!(client.unknown_outcome_deadline(at_ms(600), Some(at_ms(600))), Some(at_ms(4_500)));
    assert_eq!(client.unknown_outcome_deadline(at_ms(4_400), None), Some(at_ms(4_500)));
    assert_eq!(client.unknown_outcome_deadline(at_ms(4_400), Some(at_ms(4_400))), None);
}
