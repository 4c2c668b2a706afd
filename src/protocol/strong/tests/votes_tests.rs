//! Stories of a backup that counts its own vote and the primary's.

use super::*;

/// Voters at rest, with the places of the primary and of two backups.
fn at_rest(voters: usize) -> (Cluster, [usize; 3]) {
    let five: fn(&mut Config) = |config| (config.starts_strong, config.voters) = (true, 5);
    let mut cluster = Cluster::new(voters, if voters == 5 { five } else { strong });
    cluster.write(0, "key", "first");
    cluster.pass(Duration::from_secs(2));
    let primary = (0..voters).find(|at| cluster.shard(*at).is_primary()).unwrap();
    (cluster, [0, 1, 2].map(|after| (primary + after) % voters))
}

/// After how many messages in a row a write is acknowledged, if it is before anybody takes over.
fn hops(cluster: &mut Cluster, at: usize) -> Option<usize> {
    let token = cluster.set(at, "key", "second");
    (1..20).find(|_| {
        cluster.pass(cluster.hop);
        matches!(cluster.replies.get(&token), Some(Reply::Written { .. }))
    })
}

/// A write takes one round trip at any of three voters; two of five are no majority.
#[test]
fn a_write_at_a_backup_takes_one_round_trip_among_three() {
    for (voters, expected) in [(3, [2, 2, 2]), (5, [2, 4, 4])] {
        let (mut cluster, places) = at_rest(voters);
        assert_eq!(places.map(|at| hops(&mut cluster, at).unwrap()), expected);
    }
}

/// Where either vote is not durable, it takes that of the third voter.
#[test]
fn only_durable_votes_count() {
    for (slow, is_third_there) in [(0, true), (0, false), (1, true), (1, false)] {
        let (mut cluster, places @ [_, backup, third]) = at_rest(3);
        cluster.slow.insert(places[slow]);
        cluster.on_words(move |_, to, _| match to != third || is_third_there {
            true => Passing::Arrives,
            false => Passing::Lost,
        });
        assert_eq!(hops(&mut cluster, backup), is_third_there.then_some(4));
    }
}

/// What only a backup knows to be decided is read by all, when any voter is gone and the others have lost their memory.
#[test]
fn what_a_backup_has_counted_stays_decided() {
    for gone in 0..3 {
        let (mut cluster, places @ [primary, backup, third]) = at_rest(3);
        cluster.on_words(move |_, to, word| match word {
            Word::Core { bytes, .. } if Purpose::of(bytes) == Purpose::Forward => Passing::Arrives,
            _ if to == backup => Passing::Arrives,
            _ => Passing::Lost,
        });
        assert_eq!(hops(&mut cluster, backup), Some(2));
        let applied = [primary, third].map(|at| cluster.status()[at].applied.map(|it| it + 1));
        assert_eq!(applied, [cluster.status()[backup].applied; 2]);
        places.into_iter().for_each(|at| cluster.stop(at));
        cluster.let_go();
        let left = [(gone + 1) % 3, (gone + 2) % 3];
        left.into_iter().for_each(|at| cluster.start(at));
        for at in left {
            assert_eq!(cluster.value(at, "key").as_deref(), Some("second"));
        }
    }
}

/// The primary's vote counts only from the primary's own link and under its own number, and not for a later slot.
#[test]
fn a_forged_or_replayed_vote_decides_nothing() {
    let (mut cluster, [primary, backup, third]) = at_rest(3);
    let (sender, votes) = std::sync::mpsc::channel();
    cluster.on_words(move |_, to, word| match word {
        Word::Voted { from, vote } => sender.send((*from, *vote)).map(|()| Passing::Lost).unwrap(),
        Word::Core { bytes, .. }
            if to == backup && matches!(Purpose::of(bytes), Purpose::Decision(_)) =>
        {
            Passing::Lost
        }
        _ => Passing::Arrives,
    });
    let other = (cluster.shard(third).strong.standing.voter.unwrap(), 0);
    let mut replayed = None;
    for _ in 0..2 {
        let token = cluster.set(backup, "key", "second");
        cluster.pass(4 * cluster.hop);
        let (from, vote) = votes.try_recv().unwrap();
        let real = (primary, from, vote);
        let forged = [(third, from, vote), (third, other, vote)];
        for told @ (by, from, vote) in forged.into_iter().chain(replayed).chain([real]) {
            let envelope =
                cluster.shard(by).wrap(Message::Strong(Box::new(Word::Voted { from, vote })));
            cluster.handle(backup, Input::Message(Cluster::id(by), envelope));
            assert_eq!(cluster.replies.contains_key(&token), told == real);
        }
        replayed = Some(real);
    }
}

/// A backup that has clients does not leave strong mode before the others: they would refuse its first pushes.
#[test]
fn a_switch_is_learned_from_the_primary() {
    let (mut cluster, [_, backup, _]) = at_rest(3);
    assert_eq!(hops(&mut cluster, backup), Some(2));
    cluster.wish(backup, Mode::Eventual, &[]);
    let switched = (0..200).any(|_| {
        cluster.pass(cluster.hop);
        cluster.shard(backup).mode() == Mode::Eventual
    });
    assert!(switched && (0..3).all(|at| cluster.shard(at).mode() == Mode::Eventual));
}

/// Two votes are counted while three vote, and no longer once five do again.
#[test]
fn counting_follows_the_seats() {
    let (mut cluster, _) = at_rest(5);
    for (voters, quick) in [(3, 3), (5, 1)] {
        let order = SwitchOrder { voters: Some(voters), ..SwitchOrder::to(Mode::Strong) };
        cluster.ask(0, Request::Switch(&order));
        cluster.pass(Duration::from_secs(20));
        cluster.write(0, "key", "first");
        let is_quick = |at: &usize| {
            cluster.pass(10 * cluster.hop);
            hops(&mut cluster, *at) == Some(2)
        };
        assert_eq!((0..5).filter(is_quick).count(), quick);
    }
}

/// With 200 ms round trips, overlapping writes at any of five voters take two round trips at most.
#[test]
fn slow_links_cost_two_round_trips() {
    let mut cluster = Cluster::new(5, plain);
    cluster.hop = Duration::from_millis(100);
    report_round_trip(&mut cluster, Duration::from_millis(200));
    assert_eq!(cluster.switch(0, Mode::Strong, &[]), Switched::Done { epoch: Epoch(1) });
    cluster.pass(Duration::from_secs(3));
    let mut tokens = Vec::new();
    for write in 0..100 {
        tokens.push(cluster.set(write % 5, "key", "value"));
        cluster.pass(Duration::from_millis(41));
        if let Some(due) = write.checked_sub(9) {
            assert!(
                matches!(cluster.replies.get(&tokens[due]), Some(Reply::Written { .. })),
                "write {due}"
            );
        }
    }
}

/// Writes are still batched on a LAN whose handshakes were slow.
#[test]
fn slow_handshakes_do_not_prevent_batching() {
    let mut cluster = Cluster::new(5, plain);
    report_round_trip(&mut cluster, Duration::from_millis(200));
    cluster.switch(0, Mode::Strong, &[]);
    report_round_trip(&mut cluster, Duration::from_millis(2));
    cluster.write(0, "key", "value");
    let before = cluster.status()[0].committed;
    let tokens: Vec<_> = (0..50).map(|_| cluster.set(0, "key", "value")).collect();
    tokens.into_iter().for_each(|it| assert!(matches!(cluster.answer(it), Reply::Written { .. })));
    assert!(cluster.status()[0].committed <= before + 3);
}

fn report_round_trip(cluster: &mut Cluster, time: Duration) {
    for (at, peer) in (0..25).map(|pair| (pair / 5, Cluster::id(pair % 5))) {
        cluster.handle(at, crate::protocol::boundary::Input::PeerUp(peer, time));
    }
}
