//! Tests of members that do not know the cluster's current mode yet.

use super::*;

/// Node 2 has missed the switch from strong to eventual mode, and is asked for strong mode. It must not answer
/// `Already` from its outdated knowledge, but switch the cluster back.
#[test]
fn a_switch_request_is_not_answered_from_a_stale_mode() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "v");
    cluster.converge();
    // Node 2 hangs, so all messages to it are delayed until `release_messages`.
    cluster.network =
        Box::new(|_, to, _| if to == 2 { TestDelivery::Held } else { TestDelivery::Arrives });
    assert_eq!(cluster.switch(0, Mode::Eventual), Switched::Done { epoch: Epoch(2) });
    let token = cluster.request_switch(2, Mode::Strong);
    cluster.advance(Duration::from_secs(1));
    assert!(cluster.request_replies.is_empty());
    cluster.release_messages();
    assert_eq!(cluster.await_switch(token), Switched::Done { epoch: Epoch(3) });
    assert_eq!(cluster.switch(2, Mode::Strong), Switched::Already { epoch: Epoch(3) });
}

/// A switch request is forwarded to another voter if the first one goes down.
#[test]
fn a_forwarded_switch_request_survives_the_loss_of_its_voter() {
    let mut cluster = Cluster::new(4, strong_with_voters::<3>);
    cluster.write(3, "k", "v");
    assert!(cluster.shard(3).hard_state().voter.is_none(), "node 3 does not vote");
    let first_voter = std::sync::Arc::new(std::sync::Mutex::new(None));
    let first = std::sync::Arc::clone(&first_voter);
    cluster.on_strong_messages(move |_, to, message| match message {
        StrongMessage::Switch { .. } if first.lock().unwrap().is_none() => {
            *first.lock().unwrap() = Some(to);
            TestDelivery::Lost
        }
        _ => TestDelivery::Arrives,
    });
    let token = cluster.request_switch(3, Mode::Eventual);
    cluster.advance(Duration::from_millis(100));
    let voter = first_voter.lock().unwrap().unwrap();
    cluster.stop(voter);
    let began = cluster.now;
    assert_eq!(cluster.await_switch(token), Switched::Done { epoch: Epoch(2) });
    assert!(cluster.now.since(began) < Duration::from_secs(2));
}

/// A node with configured peers holds requests until a peer has reported the mode, because the cluster may be in strong
/// mode. If no peer answers, the wait is short.
#[test]
fn a_starting_node_waits_to_learn_the_mode() {
    let waits_for_mode = |config: &mut Config| {
        config.voters = 3;
        if config.node == Cluster::id(3) {
            // This is how long the node waits for a peer to report the mode.
            config.hesitates = Some(Duration::from_secs(1));
        }
    };
    let mut cluster = Cluster::partly_started(4, 3, waits_for_mode);
    assert_eq!(cluster.switch(0, Mode::Strong), Switched::Done { epoch: Epoch(1) });
    cluster.write(0, "k", "strong");
    cluster.start(3);
    let (write, read) = (cluster.submit_set(3, "new", "1"), cluster.submit_get(3, "k"));
    assert!(
        cluster.await_reply(write).last_write().is_some_and(|(stamp, _)| stamp.epoch == Epoch(1))
    );
    let strong = Answer::Bulk(b"strong".to_vec());
    assert!(
        matches!(cluster.await_reply(read), Outcome { answer: Ok(answer), .. } if answer == strong)
    );
    assert_eq!(cluster.shard(3).orphans().count(), 0);
    // Without a peer, the node serves once that time has passed.
    let mut alone = Cluster::partly_started(4, 0, waits_for_mode);
    alone.start(3);
    let began = alone.now;
    alone.write(3, "k", "v");
    let took = alone.now.since(began);
    assert!(took >= Duration::from_secs(1) && took < Duration::from_millis(1_100), "{took:?}");
}
