//! Tests of empty nodes that wait for their first peer.

use super::*;
use crate::protocol::lifecycle::roster::Site;
use crate::protocol::lifecycle::startup::{Launch, Referral};
use crate::protocol::model::config::HESITATION;
use crate::protocol::model::replica_state::{ServiceState, Wait};

const REFERRALS: [Referral; 2] = [Referral::Peer, Referral::Invitation];
const FLAGS: [Option<Mode>; 3] = [None, Some(Mode::Eventual), Some(Mode::Strong)];

/// Longer than every timeout of a start.
const LONG_TIME: Duration = Duration::from_secs(60);

/// Returns a cluster of `nodes` machines, none of which runs yet.
fn machines(nodes: usize) -> Cluster {
    Cluster::partly_started(nodes, 0, |config| {
        config.name = format!("node-{}", config.node.0);
        (config.voters, config.hesitates, config.alone_after) = (3, Some(HESITATION), None);
    })
}

/// Starts or restarts a node as a server with this referral and `--consistency`.
fn launch(cluster: &mut Cluster, node: usize, referral: Option<Referral>, flag: Option<Mode>) {
    let launch = Launch {
        site: Site { address: ([127, 0, 0, 1], 7400 + node as u16).into(), directory: Some(1) },
        started_at: None,
        referral,
        consistency_flag: flag,
        initial_voter_count: Some(2),
        is_data_shard: false,
        fold_interval: None,
        backlog_size: None,
        entropy: [0; 32],
        dialect: None,
    };
    cluster.launches.insert(node, launch);
    cluster.restart(node);
}

/// Returns a cluster of two machines, of which only node 0 runs.
pub(super) fn lone_node(referral: Referral, flag: Option<Mode>) -> Cluster {
    let mut cluster = machines(2);
    launch(&mut cluster, 0, Some(referral), flag);
    cluster
}

#[track_caller]
fn assert_keeps_waiting(cluster: &mut Cluster, node: usize) {
    cluster.advance(LONG_TIME);
    assert_eq!(cluster.shard(node).service(), ServiceState::Wait(Wait::FirstPeer));
    let requests = [cluster.submit_get(node, "k"), cluster.submit_set(node, "k", "lost")];
    for token in requests {
        let reply = cluster.await_reply(token);
        assert!(matches!(reply.answer, Err(Failure::Refused(_))), "{reply:?}");
    }
}

/// Whatever its flags, and also after a restart, an empty node serves nothing until it reaches its cluster.
#[test]
fn an_empty_node_answers_only_from_its_clusters_data() {
    for referral in REFERRALS {
        for mode in [Mode::Eventual, Mode::Strong] {
            let mut cluster = machines(4);
            (0..3).for_each(|node| launch(&mut cluster, node, Some(Referral::Peer), Some(mode)));
            cluster.write(0, "k", "kept");
            (0..3).for_each(|node| cluster.disconnect(node, 3));
            for flag in [Some(Mode::Strong), Some(Mode::Eventual), None] {
                launch(&mut cluster, 3, Some(referral), flag);
                assert_keeps_waiting(&mut cluster, 3);
            }
            (0..3).for_each(|node| cluster.connect(node, 3));
            cluster.advance(Duration::from_secs(1));
            cluster.assert_all_show_without_orphans("k", "kept");
            cluster.write(3, "k", "new");
            assert_eq!(cluster.shard(3).mode(), mode);
        }
    }
}

#[test]
fn empty_nodes_with_one_list_of_peers_begin_a_cluster() {
    for flag in FLAGS {
        let mut cluster = lone_node(Referral::Peer, flag);
        assert_keeps_waiting(&mut cluster, 0);
        launch(&mut cluster, 1, Some(Referral::Peer), flag);
        cluster.write(0, "a", "1");
        cluster.write(1, "b", "2");
        cluster.converge();
        assert_eq!(cluster.shard(0).mode(), flag.unwrap_or_default());
    }
}

/// Node 0 has invited the others. They serve once one of them reaches it, even if it still waits for strong mode.
#[test]
fn invited_nodes_do_not_end_each_others_wait() {
    for flag in FLAGS {
        let mut cluster = machines(3);
        launch(&mut cluster, 0, None, flag);
        (1..3).for_each(|node| cluster.disconnect(0, node));
        for _start in 0..2 {
            (1..3).for_each(|node| launch(&mut cluster, node, Some(Referral::Invitation), flag));
            (1..3).for_each(|node| assert_keeps_waiting(&mut cluster, node));
        }
        cluster.connect(0, 1);
        cluster.advance(Duration::from_millis(100));
        assert_eq!(cluster.shard(2).pending_referral(), None);
        cluster.connect(0, 2);
        cluster.write(2, "k", "v");
        cluster.converge();
        assert_eq!(cluster.shard(2).mode(), flag.unwrap_or_default());
    }
}

#[test]
fn an_invited_node_recovers_from_a_lost_handshake() {
    let mut cluster = lone_node(Referral::Invitation, None);
    cluster.network = Box::new(|_, _, _| TestDelivery::Lost);
    launch(&mut cluster, 1, None, None);
    assert_keeps_waiting(&mut cluster, 0);
    cluster.network = Box::new(|_, _, _| TestDelivery::Arrives);
    cluster.run_until("the handshake", |it| it.shard(0).is_local());
}

/// A request for strong mode is refused, because its log could never merge with the cluster's.
#[test]
fn only_a_request_for_eventual_mode_ends_the_wait_and_that_lasts() {
    for (referral, flag) in REFERRALS.into_iter().flat_map(|it| FLAGS.map(|flag| (it, flag))) {
        let mut cluster = lone_node(referral, flag);
        assert_eq!(cluster.switch(0, Mode::Strong), Switched::Unreachable { nodes: Vec::new() });
        let dry_run = SwitchOrder { dry_run: true, ..SwitchOrder::to(Mode::Eventual) };
        let token = cluster.request(0, Request::Switch(&dry_run));
        assert!(matches!(cluster.await_switch(token), Switched::Possible { .. }));
        assert_keeps_waiting(&mut cluster, 0);
        assert_eq!(cluster.switch(0, Mode::Eventual), Switched::Done { epoch: Epoch(0) });
        assert_eq!(cluster.read(0, "k"), None);
        cluster.restart(0);
        cluster.write(0, "k", "v");
    }
}

#[test]
fn a_node_with_data_or_members_or_no_referral_serves_alone() {
    let mut cluster = lone_node(Referral::Peer, None);
    assert_keeps_waiting(&mut cluster, 0);
    launch(&mut cluster, 0, None, None);
    cluster.write(0, "k", "v");
    launch(&mut cluster, 0, Some(Referral::Peer), None);
    assert_eq!(cluster.read(0, "k").as_deref(), Some("v"));

    for referral in REFERRALS {
        let mut cluster = lone_node(referral, None);
        launch(&mut cluster, 1, None, None);
        cluster.converge();
        cluster.stop(1);
        cluster.restart(0);
        cluster.write(0, "k", "v");
    }
}

/// Stops a node, and starts it without the older records of its journal, as after the loss of a snapshot.
fn salvage(cluster: &mut Cluster, node: usize, lost_tenths: usize) {
    cluster.stop(node);
    let lost = cluster.disks[node].len() * lost_tenths / 10;
    cluster.disks[node].drain(..lost);
    cluster.start_damaged(node);
}

fn strong_cluster(nodes: usize, referral: Option<Referral>, flag: Option<Mode>) -> Cluster {
    let mut cluster = machines(nodes);
    (0..nodes).for_each(|node| launch(&mut cluster, node, referral, flag));
    cluster.advance(Duration::from_secs(3));
    cluster.switch(0, Mode::Strong);
    (0..40).for_each(|number| cluster.write(number % nodes, &format!("k{number}"), "old"));
    cluster.converge();
    cluster
}

/// The voter gets all keys and votes again. It waits for the other members however long they are away.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_voter_that_has_lost_its_older_records_becomes_whole() {
    for (referral, flag) in [(None, None), (Some(Referral::Peer), Some(Mode::Strong))] {
        for (node, lost_tenths) in (0..3).flat_map(|node| [2, 5, 9].map(|it| (node, it))) {
            let mut cluster = strong_cluster(3, referral, flag);
            let others = [1, 2].map(|it| (node + it) % 3);
            others.into_iter().for_each(|other| cluster.disconnect(node, other));
            salvage(&mut cluster, node, lost_tenths);
            cluster.advance(LONG_TIME);
            if lost_tenths > 2 {
                assert_ne!(cluster.shard(node).service(), ServiceState::Local);
            }
            others.into_iter().for_each(|other| cluster.connect(node, other));
            cluster.converge_after(Duration::from_secs(10));
            cluster.stop(others[0]);
            cluster.write(node, "k39", "new");
            assert_eq!(cluster.read(node, "k0").as_deref(), Some("old"));
        }
    }
}

/// An empty node is no member. The salvaged node's new writes must beat the strong ones, also after a restart.
#[test]
fn a_salvaged_node_goes_on_alone_only_on_request() {
    for flag in [None, Some(Mode::Strong)] {
        let mut cluster = machines(2);
        launch(&mut cluster, 0, None, None);
        cluster.advance(Duration::from_secs(3));
        cluster.switch(0, Mode::Strong);
        (0..40).for_each(|number| cluster.write(0, &format!("k{number}"), "old"));
        cluster.launches.get_mut(&0).unwrap().consistency_flag = flag;
        salvage(&mut cluster, 0, 5);
        launch(&mut cluster, 1, Some(Referral::Peer), None);
        for _ in 0..2 {
            assert_keeps_waiting(&mut cluster, 0);
            cluster.restart(0);
        }
        assert_keeps_waiting(&mut cluster, 1);
        cluster.stop(1);
        cluster.switch(0, Mode::Eventual);
        for value in ["new", "newer"] {
            cluster.write(0, "k39", value);
            assert_eq!(cluster.read(0, "k39").as_deref(), Some(value));
            cluster.restart(0);
        }
    }
}
