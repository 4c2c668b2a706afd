//! Tests adding, replacing and removing voters, and how a voter stores its consensus records.
//!
//! `Core` is a message of the consensus library, and `Install` a state transfer.

use crate::protocol::strong::event::StrongInput;
use std::collections::BTreeMap;
use std::ops::Range;

use super::*;
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::shard::recovery::Recovery;
use crate::protocol::strong::group::Purpose;
use crate::protocol::strong::log::{LONG_TAIL_BYTES, OVERFULL_TAIL_BYTES};
use crate::protocol::wire::record;
use crate::protocol::wire::record::{Append, Record};

fn voter_count(cluster: &Cluster, node: usize) -> usize {
    cluster.shard(node).ledger().voter_set.len()
}

/// Makes `proposer` propose to add `voter` at `node`, or to remove it if `node` is `None`.
fn propose_voter_change(
    cluster: &mut Cluster,
    proposer: usize,
    voter: Voter,
    node: Option<NodeId>,
) {
    let (now, shard) = (cluster.now, cluster.shards[proposer].as_mut().unwrap());
    let after = shard.ledger().reconfigurations;
    let entry = Entry::ChangeVoters { changes: vec![(voter, node)], after };
    assert!(shard.strong_mut().log.propose_entry(now, &entry));
    cluster.handle(proposer, Input::Wake(WallTime(0)));
}

/// Returns the recipient and the voter set of each handshake in `output`.
fn announced_voter_sets(output: &Output) -> Vec<(NodeId, BTreeMap<Voter, NodeId>)> {
    let announced = output.send.iter().filter_map(|send| match &send.envelope.message {
        Message::Handshake(handshake) => {
            Some((send.to[0], handshake.group_info.as_ref()?.ledger.as_ref()?.voter_set.clone()))
        }
        _ => None,
    });
    announced.collect()
}

/// One slot may have two entries: one removes a member's old voter id, and the next adds its new one. Handshakes carry
/// the ledger, and a peer adopts only one ledger per slot. If the member got a handshake from between the two entries,
/// it would ignore the complete ledger, and never learn that it votes. So handshakes are sent once, after the whole
/// slot has been applied.
#[test]
fn handshakes_never_announce_a_half_applied_slot() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    let (now, node) = (cluster.now, Cluster::id(2));
    let shard = cluster.shards[0].as_mut().unwrap();
    let ledger = shard.ledger();
    let (old, new, slot) = (ledger.voter_of(node).unwrap(), Voter(901), ledger.slot);
    let after = ledger.reconfigurations;
    let entries = [
        Entry::ChangeVoters { changes: vec![(old, None)], after },
        Entry::ChangeVoters { changes: vec![(new, Some(node))], after: after + 1 },
    ];
    let entries = entries.iter().map(|entry| entry.encode().into()).collect();
    let mut output = Output::default();
    shard.run_strong(now, StrongInput::Decided(slot, entries), &mut output);
    let voter_set = shard.ledger().voter_set.clone();
    assert!(voter_set.get(&new) == Some(&node) && !voter_set.contains_key(&old), "{voter_set:?}");
    let announced = announced_voter_sets(&output);
    assert_eq!(announced.len(), 2, "{announced:?}");
    assert!(
        announced.iter().all(|(_, announced)| *announced == voter_set),
        "{announced:?}, {voter_set:?}"
    );
    // A voter that asks to be added again has missed the handshake, so it gets another.
    let mut output = Output::default();
    let from = Sender {
        peer: node,
        origin: crate::protocol::model::id::Origin(0),
        epoch: shard.state().epoch(),
    };
    shard.run_strong(
        now,
        StrongInput::Message(from, StrongMessage::AddVoter { voter: new }),
        &mut output,
    );
    assert_eq!(announced_voter_sets(&output), [(node, voter_set)]);
}

/// Concurrent proposals to add voters never grow the set beyond the requested size.
#[test]
fn concurrent_additions_do_not_exceed_the_voter_count() {
    let mut cluster = Cluster::new(5, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    let removed_voter = *cluster.shard(0).ledger().voter_set.keys().next_back().unwrap();
    let proposer = (0..5).find(|node| {
        let voter = cluster.shard(*node).hard_state().voter;
        voter.is_some() && voter != Some(removed_voter)
    });
    let proposer = proposer.unwrap();
    let non_voters: Vec<_> =
        (0..5).filter(|node| cluster.shard(*node).hard_state().voter.is_none()).collect();
    propose_voter_change(&mut cluster, proposer, removed_voter, None);
    cluster.advance(Duration::from_millis(5));
    for (number, node) in (901..).zip(&non_voters) {
        propose_voter_change(&mut cluster, proposer, Voter(number), Some(Cluster::id(*node)));
    }
    for _ in 0..200 {
        cluster.advance(Duration::from_millis(50));
        assert!((0..5).all(|node| voter_count(&cluster, node) <= 3), "{:#?}", cluster.status());
    }
    assert_eq!(voter_count(&cluster, proposer), 3);
    for node in 0..5 {
        cluster.write(node, "k", "2");
    }
}

/// If the primary fails, a removed voter may be the only one with records of the last slots that it voted on. So it is
/// needed until a majority of the current voters has applied those slots. Until then, `settled_voters` is empty.
#[test]
fn a_removed_voter_is_needed_until_a_majority_has_applied_its_slots() {
    let mut cluster = Cluster::new(3, strong_with_voters::<1>);
    cluster.write(0, "k", "0");
    let order = SwitchOrder { voters: Some(3), ..SwitchOrder::to(Mode::Strong) };
    let switch_token = cluster.request(0, Request::Switch(&order));
    assert_eq!(cluster.await_switch(switch_token), Switched::Already { epoch: Epoch(1) });
    let settled_count =
        |cluster: &Cluster| voters::settled_voters(cluster.shard(0).strong_view()).len();
    cluster.run_until("three to vote", |cluster| {
        settled_count(cluster) == 3
            && cluster.shard(0).deciding_voters().into_iter().all(|it| it.len() == 3)
    });
    let shard = cluster.shards[0].as_mut().unwrap();
    let strong = &mut shard.strong();
    let group = strong.log.group().unwrap();
    let (own, first_slot) =
        (group.voter(), group.configuration_start(strong.hard_state.ledger.slot));
    assert!(first_slot > 0);
    let others: Vec<Voter> =
        strong.hard_state.ledger.voter_set.keys().copied().filter(|voter| *voter != own).collect();
    // `first_slot` is the first slot of the present voter set. Each case gives the number of slots that the two other
    // voters have applied, and the expected number of settled voters. Node 0 has applied all, so one more voter makes a
    // majority.
    for (applied, expected) in
        [([first_slot - 1; 2], 0), ([first_slot - 1, first_slot], 3), ([first_slot; 2], 3)]
    {
        for (voter, applied) in others.iter().zip(applied) {
            cluster.shards[0].as_mut().unwrap().strong_mut().log.set_applied(*voter, applied);
        }
        assert_eq!(settled_count(&cluster), expected, "{applied:?}");
    }
}

/// A machine that has lost its data directory returns as a new member. That member replaces the absent voter, so that
/// the cluster tolerates the next loss too.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn an_absent_voter_is_replaced() {
    let mut cluster = Cluster::partly_started(5, 3, strong_with_voters::<3>);
    cluster.write(0, "k", "0");
    for (gone, new) in [(0, 3), (1, 4)] {
        cluster.stop(gone);
        cluster.start(new);
        cluster.run_until("somebody else to vote", |cluster| {
            let shard = cluster.shard(new);
            shard.strong_status().applied.is_some()
                && shard.strong().log.learns_own_outcomes(shard.hard_state())
        });
        cluster.write(new, "k", &new.to_string());
    }
    assert_eq!(voter_count(&cluster, 2), 3);
}

/// No replacement is proposed without a quorum. Here voters 1 and 2 stop, and node 3 could replace one of them. Then
/// node 3 stops, and one of the two returns. A pending proposal would be decided at that moment, and might replace the
/// returning voter by node 3. Two of the three voters would be down again, and the writes below would hang.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn no_voter_is_replaced_without_a_quorum() {
    for returning in [1, 2] {
        let mut cluster = Cluster::partly_started(4, 3, strong_with_voters::<3>);
        cluster.write(0, "k", "0");
        cluster.start(3);
        cluster.advance(Duration::from_secs(1));
        cluster.stop(1);
        cluster.stop(2);
        cluster.advance(Duration::from_secs(20));
        cluster.stop(3);
        cluster.start(returning);
        // Use more slots than a change of the voters needs to take effect.
        for number in 0..200 {
            cluster.write(returning, "k", &number.to_string());
        }
    }
}

/// Two links are permanently down, so two voters each consider a different member lost. The voter set still stabilizes.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_voter_set_does_not_flap_when_links_are_down() {
    for (one, [other, third]) in [(0, [1, 2]), (1, [0, 2]), (2, [0, 1])] {
        let mut cluster = Cluster::partly_started(4, 3, strong_with_voters::<3>);
        cluster.write(0, "k", "0");
        cluster.disconnect(one, 3);
        cluster.disconnect(other, third);
        cluster.start(3);
        cluster.advance(Duration::from_secs(60));
        cluster.events.clear();
        cluster.advance(Duration::from_secs(60));
        let is_reconfiguration = |(_, event): &&(NodeId, StrongEvent)| {
            matches!(event, StrongEvent::VotersChanged { .. })
        };
        assert_eq!(
            cluster.events.iter().filter(is_reconfiguration).count(),
            0,
            "without {one} and 3"
        );
        cluster.write(one, "k", "1");
    }
}

/// Clients of all members keep writing and reading while the number of voters changes, and no request is refused.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn clients_do_not_notice_that_voters_change() {
    let mut cluster = Cluster::new(5, strong_with_voters::<3>);
    cluster.write(0, "k", "0");
    for voters in [1, 3, 5, 3, 1] {
        let order = SwitchOrder { voters: Some(voters), ..SwitchOrder::to(Mode::Strong) };
        let switch_token = cluster.request(0, Request::Switch(&order));
        let mut waiting = Vec::new();
        for round in 0..800 {
            for node in 0..5 {
                waiting.push(match round % 4 {
                    0 => cluster.submit_get(node, "k"),
                    _ => cluster.submit_set(node, "k", &round.to_string()),
                });
            }
            cluster.advance(Duration::from_millis(5));
        }
        assert!(matches!(cluster.await_switch(switch_token), Switched::Already { .. }));
        assert!(
            (0..5).all(|node| voter_count(&cluster, node) == voters as usize),
            "{:#?}",
            cluster.status()
        );
        for token in waiting {
            let reply = cluster.await_reply(token);
            assert!(
                !matches!(reply.answer, Err(Failure::Refused(_))),
                "{voters} voters: {reply:?}"
            );
        }
    }
}

/// Without a quorum, a voter may repeatedly propose to remove a surplus voter. Those proposals are later decided
/// together, and must remove only one voter.
#[test]
fn repeated_removal_proposals_remove_one_voter() {
    let mut cluster = Cluster::new(5, strong_with_voters::<5>);
    cluster.run_until("five to vote", |cluster| voter_count(cluster, 0) == 5);
    cluster.write(0, "k", "1");
    let shard = cluster.shards[0].as_mut().unwrap();
    let (now, ledger) = (cluster.now, shard.ledger());
    let voters: Vec<Voter> = ledger.voter_set.keys().copied().collect();
    let (slot, after) = (ledger.slot, ledger.reconfigurations);
    let removal = |voter: &Voter| Entry::ChangeVoters { changes: vec![(*voter, None)], after };
    let entries = voters[1..].iter().map(|voter| removal(voter).encode().into()).collect();
    shard.run_strong(now, StrongInput::Decided(slot, entries), &mut Output::default());
    assert_eq!(shard.ledger().voter_set.len(), 4);
}

/// An even voter set shrinks to an odd one.
#[test]
fn a_surplus_voter_is_removed() {
    let mut cluster = Cluster::new(4, strong_with_voters::<5>);
    // A start in strong mode would wait for five members, so switch explicitly.
    cluster.advance(Duration::from_millis(100));
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    assert_eq!(voter_count(&cluster, 0), 3);
    let proposer = (0..4).find(|node| cluster.shard(*node).hard_state().voter.is_some()).unwrap();
    let other = (0..4).find(|node| cluster.shard(*node).hard_state().voter.is_none()).unwrap();
    let id = Some(Cluster::id(other));
    propose_voter_change(&mut cluster, proposer, Voter(901), id);
    cluster.advance(Duration::from_millis(20));
    assert_eq!(voter_count(&cluster, proposer), 4);
    cluster.advance(Duration::from_secs(20));
    for node in 0..4 {
        assert_eq!(voter_count(&cluster, node), 3, "at {node}");
        cluster.write(node, "k", "1");
    }
}

#[test]
fn the_voter_set_is_frozen_during_a_switch() {
    let mut cluster = Cluster::new(4, |config| config.voters = 4);
    cluster.bootstrap_group(Mode::Eventual);
    cluster.on_drained(TestDelivery::Held);
    let before = cluster.shard(0).ledger().voter_set.clone();
    let switch_token = cluster.request_switch(0, Mode::Strong);
    cluster.run_until("the drain", |cluster| !cluster.held_messages.is_empty());
    let (voter, proposer) = (*before.keys().next().unwrap(), 0);
    propose_voter_change(&mut cluster, proposer, voter, None);
    cluster.advance(Duration::from_millis(50));
    assert_eq!(cluster.shard(0).ledger().voter_set, before);
    cluster.release_messages();
    assert_eq!(cluster.await_switch(switch_token), Switched::Done { epoch: Epoch(3) });
}

/// A voter that does not follow the log cannot truncate its records. At the size limit it stops taking part in
/// consensus, until it follows again.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn the_records_of_a_voter_that_does_not_follow_are_bounded() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    cluster.drop_messages(|_, to, message| to == 2 && matches!(message, StrongMessage::Install(_)));
    let mut output = Output::default();
    let shard = cluster.shards[2].as_mut().unwrap();
    shard.run_strong(shard.state().now(), StrongInput::StopFollowing, &mut output);
    cluster.disks[2].push(output.append.records);
    let value = "v".repeat(500_000);
    let mut peak_bytes = 0;
    for number in 0..120 {
        cluster.write(number % 2, &format!("k{}", number % 7), &value);
        let group = cluster.shard(2).strong().log.group().unwrap();
        peak_bytes = peak_bytes.max(group.records_bytes());
    }
    assert!(
        peak_bytes > LONG_TAIL_BYTES && peak_bytes < OVERFULL_TAIL_BYTES + (4 << 20),
        "{peak_bytes} bytes"
    );
    cluster.release_messages();
    cluster.write(1, "k", "2");
    cluster
        .run_until("the voter follows the log", |cluster| cluster.shard(2).hard_state().following);
    assert_eq!(cluster.read(2, "k").as_deref(), Some("2"));
    cluster.converge();
}

/// A snapshot stores a large log in several journal pieces (see `Cluster::disks`). Recovery restores the same records,
/// with or without a journal after the snapshot.
#[test]
fn the_records_of_the_log_are_exported_in_short_journal_pieces() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    for number in 0..40 {
        cluster.write(0, &format!("k{number}"), &"v".repeat(200_000));
    }
    let shard = cluster.shard(1);
    let (number, records) = shard.strong().log.group().unwrap().records();
    let mut append = Append::default();
    shard.export_life(&mut append);
    shard.export_head(&mut append);
    shard.export_strong(&mut append).export(&mut append);
    let pieces: Vec<_> = append.pieces().collect();
    let longest = pieces.iter().map(|piece| piece.len()).max().unwrap();
    assert!(pieces.len() >= 3 && longest < 3 << 20, "{} of {longest} bytes", pieces.len());
    for journal in [&[][..], &cluster.disks[1][cluster.disks[1].len() / 2..]] {
        let mut config = shard.config().clone();
        config.origin = Origin(0);
        let journal = journal.iter().map(Vec::as_slice);
        let recovery = Recovery::of(config.hash_seed, pieces.iter().copied().chain(journal));
        let (recovered, _) = recovery.into_shard(config, 9);
        let (recovered_number, recovered_records) = &recovered.strong().log.records();
        assert_eq!((*recovered_number, &recovered_records[..]), (number, records));
    }
}

/// A voter truncates its consensus records by replacing them with a *checkpoint*. That includes the slots in flight,
/// and so may span several journal pieces, which form one atomic *unit*. After a crash, the voter recovers either the
/// previous records or the whole checkpoint.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_large_checkpoint_is_recovered_atomically() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    let value = "v".repeat(15 << 20);
    cluster.advance(Duration::from_secs(1));
    let primary = (0..3).find(|node| cluster.shard(*node).is_primary()).unwrap();
    // Make the backups record several slots before they learn that the first is decided.
    cluster.on_strong_messages(move |_, to, message| match message {
        StrongMessage::Core { bytes, .. }
            if to != primary && !matches!(Purpose::of(bytes), Purpose::Request(_)) =>
        {
            TestDelivery::Held
        }
        _ => TestDelivery::Arrives,
    });
    (0..3).for_each(|_| cluster.write(primary, "k", &value));
    cluster.release_messages();
    cluster.converge();
    let units = (0..3)
        .flat_map(|node| multi_piece_units(&cluster.disks[node]).map(move |unit| (node, unit)));
    let bytes_of = |node: usize, unit: &Range<usize>| -> usize {
        cluster.disks[node][unit.clone()].iter().map(Vec::len).sum()
    };
    let (node, unit) = units.max_by_key(|(node, unit)| bytes_of(*node, unit)).unwrap();
    assert!(bytes_of(node, &unit) > value.len());
    // Returns the consensus records that a restart finds in the first `pieces` pieces.
    let recovered = |pieces| {
        let recovery = Recovery::of(1, &cluster.disks[node][..pieces]);
        let (shard, _) = recovery.into_shard(cluster.shard(node).config().clone(), 9);
        shard.strong().log.records()
    };
    let (before, after) = (recovered(unit.start), recovered(unit.end));
    // The checkpoint has replaced the records, rather than added to them.
    let ((number_before, records_before), (number_after, records_after)) = (&before, &after);
    assert!(number_after > number_before && !records_after.starts_with(records_before));
    for end in [unit.start + 1, unit.end - 1] {
        assert_eq!(recovered(end), before);
    }
    (0..3).for_each(|node| cluster.stop(node));
    (0..3).for_each(|node| cluster.start(node));
    cluster.write(1, "k", "2");
    assert_eq!(cluster.read(2, "k").as_deref(), Some("2"));
    cluster.converge();
}

/// Returns the range of journal pieces of each atomic unit that spans more than one piece.
fn multi_piece_units(disk: &[Vec<u8>]) -> impl Iterator<Item = Range<usize>> {
    let is_continuation = |piece: &Vec<u8>| {
        matches!(record::read(piece, &mut None).next(), Some(Ok(Record::UnitContinues)))
    };
    let continuations: Vec<bool> = disk.iter().map(is_continuation).chain([false]).collect();
    let starts = (0..disk.len())
        .filter(|index| !continuations[*index] && continuations[index + 1])
        .collect::<Vec<_>>();
    starts.into_iter().map(move |start| {
        let count = continuations[start + 1..]
            .iter()
            .take_while(|is_continuation| **is_continuation)
            .count();
        start..start + 1 + count
    })
}

/// A *candidate* has drawn a voter id but is not in the voter set yet. It must not follow the log: if other members
/// filled the vacancies, it would receive no more slots, and would wrongly consider itself up to date.
#[test]
fn a_candidate_does_not_follow_the_log() {
    let mut cluster = Cluster::new(4, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    let candidate = (0..4).find(|node| cluster.shard(*node).hard_state().voter.is_none()).unwrap();
    cluster.shards[candidate].as_mut().unwrap().hard_state_mut().voter = Some(Voter(77));
    cluster.events.clear();
    cluster.write(0, "k", "2");
    cluster.advance(Duration::from_secs(3));
    assert!(!cluster.has_caught_up(candidate), "{:?}", cluster.events);
    assert_eq!(cluster.read(candidate, "k").as_deref(), Some("2"));
}

/// The values for `lost_position` in `restores_old_voters`: it stops either the backup that campaigns, or another one.
const CAMPAIGNER: usize = 0;
const OTHER_BACKUP: usize = 1;

/// A voter *campaigns* to become primary: it proposes a log entry, and after applying that, a reconfiguration that
/// lists all voters. If a voter is replaced while those messages are delayed, they must not bring back the old voter
/// set.
///
/// First the campaigner itself is replaced, after any part of its campaign. Then another backup is replaced while the
/// campaign's first entry is delayed.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_delayed_campaign_does_not_restore_old_voters() {
    assert!(!(0..8).any(|milliseconds| restores_old_voters(milliseconds, CAMPAIGNER)));
    assert!(!restores_old_voters(0, OTHER_BACKUP));
}

#[test]
#[ignore = "known to fail: the library cannot withdraw a reconfiguration, so the old voters return until the manager repairs that"]
fn known_fault_a_voter_falls_silent_as_it_reconfigures_and_another_is_replaced() {
    assert!(!(1..8).any(|milliseconds| restores_old_voters(milliseconds, OTHER_BACKUP)));
}

/// Returns whether a delayed campaign for primary brings back an old voter set.
///
/// One backup campaigns. From `milliseconds` into its campaign, the network delays all its consensus messages. They
/// arrive only after the backup at `lost_position` has been stopped and replaced by node 5.
fn restores_old_voters(milliseconds: u64, lost_position: usize) -> bool {
    let (mut cluster, backups) = five_voters_and_a_spare();
    let (campaigner, lost, witness) = (backups[CAMPAIGNER], backups[lost_position], backups[2]);
    let hold_campaigner_messages = |cluster: &mut Cluster| {
        cluster.on_strong_messages(move |from, _, message| match message {
            StrongMessage::Core { .. } if from == campaigner => TestDelivery::Held,
            _ => TestDelivery::Arrives,
        })
    };
    if milliseconds == 0 {
        hold_campaigner_messages(&mut cluster);
    }
    start_campaign(&mut cluster, campaigner);
    cluster.advance(Duration::from_millis(milliseconds));
    hold_campaigner_messages(&mut cluster);
    cluster.advance(Duration::from_millis(20));
    cluster.stop(lost);
    cluster.advance(Duration::from_secs(20));
    let voters = |cluster: &Cluster| {
        let mut voters = cluster.shard(witness).strong().log.group().unwrap().latest_voters();
        voters.sort_unstable();
        voters
    };
    let voters_after_replacement = voters(&cluster);
    assert!(cluster.shard(5).has_vote());
    cluster.release_messages();
    let mut has_restored = false;
    for _ in 0..500 {
        cluster.advance(Duration::from_millis(10));
        has_restored |= voters(&cluster) != voters_after_replacement;
    }
    assert_eq!(voters(&cluster), voters_after_replacement);
    cluster.write(witness, "k", "1");
    has_restored
}

/// A campaigner is cut off while its reconfiguration is pending, and is replaced. It returns before a handshake can
/// tell it to give up its vote, and proposes the reconfiguration to the new voters itself.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_replaced_campaigner_that_returns_does_not_restore_itself() {
    for return_after in (0..600).step_by(40).map(Duration::from_millis) {
        let (mut cluster, backups) = five_voters_and_a_spare();
        let (campaigner, witness) = (backups[CAMPAIGNER], backups[2]);
        let others = || (0..6).filter(|node| *node != campaigner);
        let old_id = cluster.shard(campaigner).hard_state().voter.unwrap();
        let has_old_id = |cluster: &Cluster| {
            cluster.shard(witness).strong().log.group().unwrap().latest_voters().contains(&old_id)
        };
        start_campaign(&mut cluster, campaigner);
        // The campaign's first entry has left by now, and the reconfiguration has not.
        cluster.advance(Duration::from_millis(2));
        cluster.drop_messages(move |from, _, _| from == campaigner);
        cluster.advance(Duration::from_millis(20));
        others().for_each(|node| cluster.disconnect(campaigner, node));
        cluster.run_until("the replacement", |cluster| !has_old_id(cluster));
        cluster.advance(return_after);
        cluster.release_messages();
        others().for_each(|node| cluster.connect(campaigner, node));
        for _ in 0..300 {
            cluster.advance(Duration::from_millis(10));
            assert!(!has_old_id(&cluster), "{return_after:?}");
        }
        assert!(cluster.shard(5).has_vote());
        assert_eq!(cluster.shard(campaigner).hard_state().voter, None);
        cluster.write(campaigner, "k", "1");
    }
}

/// Returns a cluster in which nodes 0 to 4 vote and node 5 does not, and its backups.
fn five_voters_and_a_spare() -> (Cluster, Vec<usize>) {
    let mut cluster = Cluster::partly_started(6, 5, strong_with_voters::<5>);
    cluster.write(0, "k", "0");
    cluster.advance(Duration::from_secs(10));
    cluster.start(5);
    cluster.advance(Duration::from_secs(3));
    let mut backups = Vec::from_iter((0..5).filter(|node| !cluster.shard(*node).is_primary()));
    // The voter with the lowest id is the *manager*, which replaces lost voters. It must keep running, so sort it last.
    backups.sort_by_key(|node| std::cmp::Reverse(cluster.shard(*node).strong_status().voter));
    (cluster, backups)
}

/// Makes a voter campaign, by telling it that it is the preferred primary.
fn start_campaign(cluster: &mut Cluster, node: usize) {
    cluster.step(node, |shard, now, output| {
        shard.run_strong(now, StrongInput::PreferPrimaries(&[Cluster::id(node)]), output)
    });
    cluster.report_round_trip(Duration::from_millis(1));
}
