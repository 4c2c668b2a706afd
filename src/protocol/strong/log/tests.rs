//! Tests of the log of a single voter, without a shard.

use super::*;
use crate::protocol::model::config::Config;
use crate::protocol::model::id::Origin;
use crate::protocol::strong::group::GroupOutput;
use crate::protocol::wire::ledger::InitialConfig;

const NOW: Time = Time::START;

/// Starts the sole voter of a group from its consensus records and the number of the last one.
fn start_sole_voter(records: (u64, Vec<Bytes>)) -> (Log, Replicated, HardState) {
    let mut state = Replicated::empty(Config::new(NodeId(1), Origin(1), 1));
    let mut hard_state =
        HardState { voter: Some(Voter(9)), following: true, ..HardState::default() };
    hard_state.ledger.voter_set.insert(Voter(9), NodeId(1));
    let voters = hard_state.ledger.voter_set.clone();
    hard_state.initial_config =
        Some(InitialConfig { id: [1; 16], voters, wanted: 1, succeeds: Vec::new() });
    let mut log = Log::from_records(records);
    log.begin_voting(&mut state, &Peers::default(), &hard_state, NOW, [0; 32]);
    (log, state, hard_state)
}

#[test]
fn a_proposed_entry_is_committed() {
    let (mut log, mut state, hard_state) = start_sole_voter((0, Vec::new()));
    log.propose(NOW, b"entry".to_vec()).unwrap();
    let (mut work, mut committed) = (log.take_actions(), None);
    while let Some(action) = work.pop() {
        match action {
            GroupOutput::Persist(batch) => {
                work.extend(log.persist(&mut state, NOW, batch, &mut Output::default()));
            }
            GroupOutput::Commit { slot, entries } => {
                committed = log.commit(&hard_state, NOW, slot, entries)
            }
            _ => {}
        }
        work.extend(log.take_actions());
    }
    assert_eq!(committed, Some(vec![Bytes::from("entry")]));
}

/// Slots 0 and 2 are decided while the voter does not follow the log. Once it follows, it gets slot 0, and then stops
/// following because slot 1 is missing.
#[test]
fn buffered_slots_apply_once_the_voter_follows_and_a_gap_stops_it() {
    let (mut log, state, mut hard_state) = start_sole_voter((0, Vec::new()));
    let mut output = Output::default();
    hard_state.following = false;
    for slot in [0, 2] {
        assert_eq!(log.commit(&hard_state, NOW, slot, Vec::new()), None);
    }
    assert_eq!(log.next_pending(&state, &mut hard_state, &mut output), None);
    hard_state.following = true;
    assert_eq!(log.next_pending(&state, &mut hard_state, &mut output), Some((0, Vec::new())));
    hard_state.ledger.slot = 1;
    assert_eq!(log.next_pending(&state, &mut hard_state, &mut output), None);
    assert!(!hard_state.following);
}

/// A halted log keeps its records and refuses proposals. It stays halted even after it gives up its voter id.
#[test]
fn unreadable_records_halt_the_log_for_good() {
    let records = (1, vec![Bytes::from("unreadable")]);
    let (mut log, state, mut hard_state) = start_sole_voter(records.clone());
    assert_eq!(log.records(), records);
    assert_eq!(log.propose(NOW, Vec::new()), Err(Refused::Stopped));
    log.forget_voter(&state, &mut hard_state, StrongEvent::VoteGivenUp, &mut Output::default());
    assert!(log.halted().is_some());
}
