//! Tests of peers whose messages must not count: members of another strong cluster, other wire versions, stale copies
//! of a voter, and forged or replayed consensus messages.

use super::*;
use crate::protocol::diagnosis::{Action, Diagnoser, Service};

/// Starts two clusters that have never met: nodes 0 to 2, and nodes 3 to 5.
fn separate_halves(configure: fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::partly_started(6, 0, configure);
    cluster.cut = (0..3).flat_map(|one| (3..6).map(move |other| (one, other))).collect();
    (0..6).for_each(|node| cluster.start(node));
    cluster.advance(Duration::from_secs(2));
    cluster
}

fn connect_halves(cluster: &mut Cluster) {
    for (one, other) in cluster.cut.clone() {
        cluster.connect(one, other);
    }
    cluster.advance(Duration::from_secs(5));
}

/// Two clusters that have both been in strong mode do not merge. Each reports a member of the other, accepts no data
/// from it, and keeps serving.
#[test]
fn two_strong_clusters_that_meet_stay_apart() {
    let mut cluster = separate_halves(strong_with_voters::<3>);
    let is_in_first_half = |id: NodeId| Cluster::index_of(id) < 3;
    cluster.write(0, "k", "of the first");
    cluster.write(3, "k", "of the second");
    for _ in 0..2 {
        connect_halves(&mut cluster);
        for node in 0..6 {
            let expected = if node < 3 { "of the first" } else { "of the second" };
            assert_eq!(cluster.read(node, "k").as_deref(), Some(expected), "at {node}");
            let voters = &cluster.status()[node].voters;
            assert!(
                voters.len() == 3
                    && voters.iter().all(|it| is_in_first_half(it.node) == (node < 3))
            );
        }
        // `SeparateCluster` names a member of the other cluster, and the voters of both.
        for node in 0..6 {
            let reports_other_cluster = |(reporter, event): &(NodeId, StrongEvent)| {
                let is_other = |peer: &NodeId| is_in_first_half(*peer) != (node < 3);
                *reporter == Cluster::id(node)
                    && matches!(event, StrongEvent::SeparateCluster { peer, ours, theirs }
                        if is_other(peer)
                            && ours.len() == 3 && !ours.iter().any(is_other)
                            && theirs.len() == 3 && theirs.iter().all(is_other))
            };
            assert!(cluster.events.iter().any(reports_other_cluster), "at {node}");
        }
        for node in 0..6 {
            let diagnosis = Diagnoser::new(cluster.shard(node), None, cluster.now).conclude(None);
            assert_eq!(
                (diagnosis.service, diagnosis.action),
                (Service::Degraded, Some(Action::Reunite))
            );
        }
        // Cut the links, so that the next iteration checks a reconnection.
        let all: Vec<_> = (0..3).flat_map(|one| (3..6).map(move |other| (one, other))).collect();
        all.iter().for_each(|(one, other)| cluster.disconnect(*one, *other));
        assert_eq!(Diagnoser::new(cluster.shard(0), None, cluster.now).conclude(None).action, None);
    }
    cluster.write(1, "k", "still of the first");
    assert_eq!(cluster.read(4, "k").as_deref(), Some("of the second"));
}

/// A cluster that has never been in strong mode joins one that has. Its writes go through the log, and those
/// that conflict lose.
#[test]
fn a_cluster_that_was_never_strong_joins_one_that_was() {
    let mut cluster = separate_halves(default_config);
    cluster.write(0, "k", "of the first");
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    cluster.write(4, "k", "of the second");
    cluster.write(4, "other", "of the second");
    cluster.advance(Duration::from_secs(1));
    connect_halves(&mut cluster);
    cluster.converge_after(Duration::from_secs(30));
    for node in 0..6 {
        assert_eq!(cluster.read(node, "k").as_deref(), Some("of the first"), "at {node}");
        assert_eq!(cluster.read(node, "other").as_deref(), Some("of the second"), "at {node}");
    }
    (3..6).for_each(|node| assert_eq!(cluster.shard(node).orphans().count(), 0));
    assert!((3..6).any(|node| cluster.shard(node).conflicts().any(|it| &*it.key == b"k")));
    cluster.write(5, "k", "of all");
    assert_eq!(cluster.read(1, "k").as_deref(), Some("of all"));
}

/// A member with another wire version counts as unreachable: a switch names it and changes nothing, and the others keep
/// serving.
#[test]
fn a_member_of_another_wire_version_is_named() {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    cluster.converge();
    cluster.other_version = Some(3);
    // Node 3 restarts with the other version.
    cluster.restart(3);
    cluster.advance(Duration::from_secs(2));
    let refused = cluster.switch(0, Mode::Strong);
    assert_eq!(refused, Switched::Unreachable { nodes: vec![Cluster::id(3)] });
    assert!(
        cluster.decode_errors.iter().any(|why| why.contains("format version")),
        "{:?}",
        cluster.decode_errors
    );
    cluster.write(0, "k", "1");
    cluster.other_version = None;
    cluster.advance(Duration::from_secs(5));
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    assert_eq!(cluster.read(3, "k").as_deref(), Some("1"));
}

/// An old copy of a data directory lacks its voter's later votes. That voter id is never used again: the node votes
/// under a new id, and acknowledged writes survive.
#[test]
fn a_copied_directory_does_not_vote_as_before() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "copied");
    cluster.advance(Duration::from_secs(1));
    let copy = cluster.disks[2].clone();
    let before = cluster.shard(2).hard_state().voter;
    for number in 0..20 {
        cluster.write(number % 3, "k", &number.to_string());
    }
    cluster.stop(2);
    cluster.disks[2] = copy;
    cluster.start(2);
    cluster.advance(Duration::from_secs(10));
    assert_ne!(cluster.shard(2).hard_state().voter, before);
    assert!(cluster.status()[2].following);
    // `Forgot` reports that a voter has lost records.
    assert!(cluster.events.iter().any(|(_, event)| *event == StrongEvent::Forgot));
    cluster.stop(0);
    assert_eq!(cluster.read(2, "k").as_deref(), Some("19"));
    cluster.write(2, "k", "goes on");
}

/// A voter restarts from an old copy of its directory, and first votes with a peer that has not seen its lost records.
/// By the time it meets the peer that has, it has written more records than it lost. It must still take a new id.
#[test]
fn an_old_copy_is_noticed_by_a_voter_that_links_later() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "copied");
    cluster.advance(Duration::from_secs(1));
    let (copy, before) = (cluster.disks[2].clone(), cluster.shard(2).hard_state().voter);
    cluster.disconnect(1, 2);
    cluster.write(0, "k", "later");
    cluster.advance(Duration::from_secs(1));
    cluster.stop(2);
    cluster.disks[2] = copy;
    cluster.cut = vec![(0, 2)];
    cluster.start(2);
    (0..20).for_each(|number| cluster.write(2, "k", &number.to_string()));
    assert_eq!(cluster.shard(2).hard_state().voter, before);
    cluster.connect(0, 2);
    cluster.advance(Duration::from_secs(10));
    assert_ne!(cluster.shard(2).hard_state().voter, before);
    cluster.assert_all_show("k", "19");
}

/// A consensus message (`Core`) is rejected if a member passes on another voter's message under its own voter id.
#[test]
fn a_consensus_message_is_accepted_only_from_its_sender() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    cluster.advance(Duration::from_secs(2));
    let primary = (0..3).find(|node| cluster.shard(*node).is_primary()).unwrap();
    cluster.on_strong_messages(|_, _, _| TestDelivery::Held);
    cluster.submit_set(primary, "k", "2");
    let (_, to, frame) = cluster.held_messages[0].clone();
    let node = Cluster::index_of(to);
    // The forger is the third node: the three indexes add up to 3.
    let forger = 3 - primary - node;
    let mut message = crate::protocol::wire::codec::decode(&frame).unwrap().message;
    let Message::Strong(strong_message) = &mut message else { panic!("not a strong-mode message") };
    let StrongMessage::Core { from, .. } = &mut **strong_message else {
        panic!("not a consensus message")
    };
    *from = (cluster.shard(forger).hard_state().voter.unwrap(), 0);
    // The receiver's `recorded_end` rises when it accepts the request to record the slot.
    let recorded_end =
        |cluster: &Cluster| cluster.shard(node).strong().log.group().unwrap().recorded_end();
    let (before, forged) = (recorded_end(&cluster), cluster.shard(forger).wrap(message));
    cluster.handle(node, Input::Message(Cluster::id(forger), forged));
    assert_eq!(recorded_end(&cluster), before);
    cluster.release_messages();
    cluster.advance(Duration::from_millis(1));
    assert_eq!(recorded_end(&cluster), before + 1);
}

/// All consensus messages are replayed after the voters have restarted, and no operation is applied twice.
#[test]
fn messages_from_an_earlier_incarnation_change_nothing() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "n", "0");
    let is_replayed =
        |strong_message: &StrongMessage| matches!(strong_message, StrongMessage::Core { .. });
    cluster.on_strong_messages(move |_, _, strong_message| {
        if is_replayed(strong_message) {
            TestDelivery::ReplayedLater
        } else {
            TestDelivery::Arrives
        }
    });
    for node in (0..3).cycle().take(9) {
        cluster.execute(node, &Operation::Text(Text::Add { key: Argument(b"n"), by: 1 }));
        cluster.restart(node);
        cluster.advance(Duration::from_secs(1));
    }
    assert!(cluster.held_messages.len() > 9);
    cluster.release_messages();
    cluster.advance(Duration::from_secs(1));
    (0..3).for_each(|node| assert_eq!(cluster.read(node, "n").as_deref(), Some("9")));
}
