//! Link faults and slow links between real nodes over QUIC on loopback.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

use std::time::{Duration, Instant};

use async_std::task::{block_on, sleep};
use quorumor::net::NodeIdentity;
use quorumor::protocol::operation::{Answer, Argument, Mode, Operation, Text};
use quorumor::protocol::profile::Profile;
use quorumor::server::{Cluster, LinkFault, LocalOptions, Node, NodeConfig, PeerError};

use crate::common::client_of;

const DEADLINE: Duration = Duration::from_secs(60);
const LATENCY: Duration = LinkFault::LATENCY_MAX;

async fn until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        sleep(Duration::from_millis(10)).await;
    }
}

fn fault(cut: bool, latency: Duration, loss: f64) -> LinkFault {
    let mut fault = LinkFault::default();
    (fault.cut, fault.latency, fault.loss) = (cut, latency, loss);
    fault
}

fn links(node: &Node) -> usize {
    node.status().peers.len()
}

fn holds(node: &Node, key: &str) -> bool {
    node.get(key).is_some()
}

async fn start_local(consistency: Mode, profile: Option<Profile>) -> Cluster {
    let mut options = LocalOptions::default();
    (options.consistency, options.profile) = (consistency, profile);
    let cluster = Cluster::start_local(options).await.unwrap();
    until("a full mesh", || cluster.nodes().iter().all(|node| links(node) == 2)).await;
    cluster
}

/// A node that allows faults, and one that does not and dials it. Both know each other as members.
async fn start_pair() -> (Node, Node) {
    let mut config = NodeConfig::new("near", NodeIdentity::fresh().unwrap());
    config.allow_faults = true;
    let near = Node::start(config).await.unwrap();
    let far = start_peer(&near, NodeIdentity::fresh().unwrap()).await;
    client_of(&far).set("linked", "").await.unwrap();
    until("the first write", || holds(&near, "linked")).await;
    (near, far)
}

async fn start_peer(of: &Node, identity: NodeIdentity) -> Node {
    let mut config = NodeConfig::new("far", identity);
    config.peers = vec![of.address()];
    Node::start(config).await.unwrap()
}

async fn set_all_links(cluster: &Cluster, fault: LinkFault) {
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        cluster.set_link(cluster.nodes()[a].id(), cluster.nodes()[b].id(), fault).await.unwrap();
    }
}

fn assert_nobody_was_down(nodes: &[Node]) {
    for node in nodes {
        assert_eq!(node.status().detector.downs, 0, "at {}", node.name());
    }
}

#[test]
fn a_cut_at_one_end_blocks_both_directions_and_heals() {
    block_on(async {
        let (near, far) = start_pair().await;
        let cluster = Cluster::of(near.clone());
        for (round, fault) in [fault(true, Duration::ZERO, 0.0), fault(false, Duration::ZERO, 1.0)]
            .into_iter()
            .enumerate()
        {
            let (from_near, from_far) = (format!("near{round}"), format!("far{round}"));
            cluster.set_link(near.id(), far.id(), fault).await.unwrap();
            client_of(&near).set(&from_near, "").await.unwrap();
            client_of(&far).set(&from_far, "").await.unwrap();
            until("the link to end", || links(&near) + links(&far) == 0).await;
            assert!(!holds(&far, &from_near) && !holds(&near, &from_far));
            cluster.set_link(near.id(), far.id(), LinkFault::default()).await.unwrap();
            until("both writes", || holds(&far, &from_near) && holds(&near, &from_far)).await;
        }
    });
}

#[test]
fn a_cut_holds_when_the_peer_restarts_at_another_address() {
    block_on(async {
        let (near, far) = start_pair().await;
        let cluster = Cluster::of(near.clone());
        cluster.set_link(near.id(), far.id(), fault(true, Duration::ZERO, 0.0)).await.unwrap();
        far.close().await;
        let far = start_peer(&near, far.config().identity.clone()).await;
        client_of(&near).set("key", "").await.unwrap();
        until("the old link to end", || links(&near) == 0).await;
        sleep(Duration::from_secs(1)).await;
        assert!(links(&near) + links(&far) == 0 && !holds(&far, "key"));
        cluster.heal().await.unwrap();
        until("the write", || holds(&far, "key")).await;
    });
}

#[test]
fn invalid_faults_are_refused_with_a_remedy() {
    block_on(async {
        let (near, far) = start_pair().await;
        let (cut, stranger) = (fault(true, Duration::ZERO, 0.0), NodeIdentity::fresh().unwrap());
        for (at, peer, fault, remedy) in [
            (&far, near.id(), cut, "--allow-faults"),
            (&near, stranger.node_id(), cut, "quorumor members"),
            (&near, far.id(), fault(false, 2 * LATENCY, 0.0), "0 to 2000 ms"),
            (&near, far.id(), fault(false, Duration::ZERO, 1.5), "0 to 1"),
            (&near, far.id(), fault(false, Duration::ZERO, f64::NAN), "0 to 1"),
        ] {
            let result = Cluster::of(at.clone()).set_link(at.id(), peer, fault).await;
            let is_clear =
                matches!(&result, Err(PeerError::Invalid(text)) if text.contains(remedy));
            assert!(is_clear, "{result:?}");
        }
        assert_eq!(Cluster::of(near).links().await, []);
    });
}

#[test]
fn a_stopped_peer_returns_with_its_data_and_accuses_nobody() {
    block_on(async {
        let cluster = start_local(Mode::Eventual, None).await;
        let [first, second, stopped] = cluster.nodes() else { unreachable!() };
        // The cut keeps this write from the others until its node has stopped.
        for other in [first, second] {
            let cut = fault(true, Duration::ZERO, 0.0);
            cluster.set_link(stopped.id(), other.id(), cut).await.unwrap();
        }
        client_of(stopped).set("before", "").await.unwrap();
        cluster.stop(stopped.id()).unwrap();
        client_of(first).set("meanwhile", "").await.unwrap();
        until("the others to notice", || links(first) == 1).await;
        assert!(!holds(first, "before") && !holds(stopped, "meanwhile"));
        cluster.start(stopped.id()).unwrap();
        cluster.heal().await.unwrap();
        until("both writes", || holds(first, "before") && holds(stopped, "meanwhile")).await;
        assert_nobody_was_down(std::slice::from_ref(stopped));
    });
}

#[test]
fn a_sudden_latency_delays_writes_and_neither_end_gives_up() {
    block_on(async {
        let (near, far) = start_pair().await;
        let cluster = Cluster::of(near.clone());
        cluster.set_link(near.id(), far.id(), fault(false, LATENCY, 0.0)).await.unwrap();
        for (from, to, key) in [(&near, &far, "out"), (&far, &near, "in"), (&near, &far, "again")] {
            let began = Instant::now();
            client_of(from).set(key, "").await.unwrap();
            until("the write", || holds(to, key)).await;
            assert!(began.elapsed() >= LATENCY, "{key} arrived after {:?}", began.elapsed());
        }
        cluster.heal().await.unwrap();
        client_of(&near).set("healed", "").await.unwrap();
        until("the write", || holds(&far, "healed")).await;
        assert_nobody_was_down(&[near, far]);
    });
}

#[test]
fn a_slow_link_comes_back_although_one_end_does_not_know_the_latency() {
    block_on(async {
        let (near, far) = start_pair().await;
        let cluster = Cluster::of(near.clone());
        cluster.set_link(near.id(), far.id(), fault(true, Duration::ZERO, 0.0)).await.unwrap();
        until("the link to end", || links(&near) + links(&far) == 0).await;
        cluster.set_link(near.id(), far.id(), fault(false, LATENCY, 0.0)).await.unwrap();
        until("the link", || links(&near) + links(&far) == 2).await;
        assert_eq!((near.status().refused, far.status().refused), (0, 0));
    });
}

#[test]
fn strong_requests_succeed_in_slow_motion() {
    block_on(async {
        let cluster = start_local(Mode::Strong, None).await;
        let nodes = cluster.nodes();
        client_of(&nodes[0]).set("key", "fast").await.unwrap();
        set_all_links(&cluster, fault(false, LATENCY, 0.0)).await;
        let began = Instant::now();
        client_of(&nodes[1]).set("key", "slow").await.unwrap();
        assert!(began.elapsed() >= 2 * LATENCY);
        let get = Operation::Text(Text::Get(Argument(b"key")));
        let read = cluster.execute_at(nodes[2].id(), &get).await.unwrap();
        assert_eq!(read.answer, Answer::Bulk(b"slow".to_vec()));
        cluster.heal().await.unwrap();
        client_of(&nodes[2]).set("key", "fast again").await.unwrap();
        assert_nobody_was_down(nodes);
    });
}

#[test]
fn nodes_link_and_replicate_under_a_slow_profile() {
    block_on(async {
        let text = "description = 'slow'\n[default]\nlatency = '2s'";
        let mut options = LocalOptions::default();
        options.names.truncate(2);
        options.profile = Some(Profile::parse("slow.toml", text).unwrap());
        let cluster = Cluster::start_local(options).await.unwrap();
        let nodes = cluster.nodes();
        client_of(&nodes[0]).set("key", "").await.unwrap();
        until("the write", || holds(&nodes[1], "key")).await;
        assert_nobody_was_down(nodes);
    });
}
