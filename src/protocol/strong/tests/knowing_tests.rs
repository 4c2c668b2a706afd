//! Tests of members that do not know the cluster's current mode yet.

use super::*;

/// A member that has missed the end of strong mode must not answer a request for it with `Already`. It switches the
/// cluster back instead.
#[test]
fn who_asks_for_a_mode_is_not_told_what_held_before() {
    let mut cluster = Cluster::new(3, strong);
    cluster.write(0, "k", "v");
    cluster.converge();
    // Node 2 hangs, so all messages to it are held.
    cluster.network = Box::new(|_, to, _| if to == 2 { Passing::Waits } else { Passing::Arrives });
    assert_eq!(cluster.switch(0, Mode::Eventual, &[]), Switched::Done { epoch: Epoch(2) });
    let token = cluster.wish(2, Mode::Strong, &[]);
    cluster.pass(Duration::from_secs(1));
    assert!(cluster.replies.is_empty());
    cluster.let_go();
    assert_eq!(cluster.switched(token), Switched::Done { epoch: Epoch(3) });
    assert_eq!(cluster.switch(2, Mode::Strong, &[]), Switched::Already { epoch: Epoch(3) });
}

/// A switch request is forwarded to another voter if the first one goes down.
#[test]
fn a_wish_outlives_the_voter_that_it_was_passed_to() {
    let mut cluster = Cluster::new(4, strong);
    cluster.write(3, "k", "v");
    assert!(cluster.shard(3).hard_state().voter.is_none(), "it does not vote");
    let asked = std::sync::Arc::new(std::sync::Mutex::new(None));
    let first = std::sync::Arc::clone(&asked);
    cluster.on_words(move |_, to, word| match word {
        StrongMessage::Switch { .. } if first.lock().unwrap().is_none() => {
            *first.lock().unwrap() = Some(to);
            Passing::Lost
        }
        _ => Passing::Arrives,
    });
    let token = cluster.wish(3, Mode::Eventual, &[]);
    cluster.pass(Duration::from_millis(100));
    let voter = asked.lock().unwrap().unwrap();
    cluster.stop(voter);
    let began = cluster.now;
    assert_eq!(cluster.switched(token), Switched::Done { epoch: Epoch(2) });
    assert!(cluster.now.since(began) < Duration::from_secs(2));
}

/// A node with configured peers holds requests until a peer has reported the mode, because the cluster may be in strong
/// mode. If no peer answers, the wait is short.
#[test]
fn who_comes_first_asks_which_mode_holds() {
    let hesitant = |config: &mut Config| {
        config.voters = 3;
        if config.node == Cluster::id(3) {
            config.hesitates = Some(Duration::from_secs(1));
        }
    };
    let mut cluster = Cluster::of(4, 3, hesitant);
    assert_eq!(cluster.switch(0, Mode::Strong, &[]), Switched::Done { epoch: Epoch(1) });
    cluster.write(0, "k", "strong");
    cluster.start(3);
    let (write, read) = (cluster.set(3, "new", "1"), cluster.get(3, "k"));
    assert!(
        matches!(cluster.answer(write), Reply::Written { stamp, .. } if stamp.epoch == Epoch(1))
    );
    let strong = Answer::Bulk(b"strong".to_vec());
    assert!(matches!(cluster.answer(read), Reply::Operated { answer, .. } if answer == strong));
    assert_eq!(cluster.shard(3).orphans().count(), 0);
    let mut alone = Cluster::of(4, 0, hesitant);
    alone.start(3);
    let began = alone.now;
    alone.write(3, "k", "v");
    let took = alone.now.since(began);
    assert!(took >= Duration::from_secs(1) && took < Duration::from_millis(1_100), "{took:?}");
}
