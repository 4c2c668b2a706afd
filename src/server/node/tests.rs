//! Tests of real nodes that run in this process and link over loopback.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use super::Node;
use crate::net::{NodeIdentity, Secret};
use crate::protocol::model::config::Durability;
use crate::protocol::shard::narration::recording::Note;
use crate::protocol::wire::boundary::{Reply, Request};
use crate::protocol::wire::outcome::Outcome;
use crate::server::config::{NodeConfig, StorageConfig};

/// Starts two in-memory nodes, of which the second dials the first. They push nothing, so only rounds carry writes.
fn start_pair() -> (Node, Node) {
    async_std::task::block_on(async {
        let secret = Secret::ephemeral().unwrap();
        let start = async |peers| {
            let mut config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
            config.secret = Some(secret.clone());
            config.peers = peers;
            config.eager = false;
            config.interval = Duration::from_millis(20);
            Node::start(config).await.unwrap()
        };
        let first = start(Vec::new()).await;
        let second = start(vec![first.address()]).await;
        (first, second)
    })
}

/// Races a resync against the request that `prepare` returns, at a node that holds `k` = `5`. Returns the request's
/// result.
///
/// The shard stays locked until both have started. With `is_request_first`, the request already waits for the lock when
/// the resync begins.
pub(crate) fn race_with_resync<T: Send, F: FnOnce() -> T + Send>(
    is_request_first: bool,
    prepare: impl FnOnce(&Node) -> F,
) -> T {
    let (donor, node) = start_pair();
    let deadline = Instant::now() + Duration::from_secs(30);
    donor.enter().set_plain(b"k", b"5").unwrap();
    while node.get("k").is_none() || node.is_loading() {
        assert!(Instant::now() < deadline, "the write did not arrive");
        std::thread::sleep(Duration::from_millis(5));
    }
    let request = prepare(&node);
    let result = std::thread::scope(|scope| {
        let mut guard = node.enter();
        let mut resync = || assert_eq!(guard.request(Request::Resync), Reply::Begun);
        if !is_request_first {
            resync();
        }
        let request = scope.spawn(request);
        std::thread::sleep(Duration::from_millis(50));
        if is_request_first {
            resync();
        }
        drop(guard);
        request.join().unwrap()
    });
    async_std::task::block_on(futures_lite::future::zip(donor.close(), node.close()));
    result
}

/// The node may be killed at any time after its start.
#[test]
fn a_node_has_recorded_its_use_of_a_secret_when_its_start_returns() {
    async_std::task::block_on(async {
        let folder = tempfile::tempdir().unwrap();
        let mut config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
        config.secret = Some(Secret::ephemeral().unwrap());
        config.storage = Some(StorageConfig::new(folder.path()));
        let node = Node::start(config).await.unwrap();
        assert!(super::ClusterRecord::read(folder.path()).is_some_and(|it| it.had_secret()));
        node.close().await;
    });
}

/// A deferred reply, such as one to a request that a switch has held, is not delivered before its write is durable.
#[test]
fn a_deferred_reply_waits_for_the_disk() {
    async_std::task::block_on(async {
        let folder = tempfile::tempdir().unwrap();
        let mut config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
        let durability = Durability::Always;
        config.storage = Some(StorageConfig { durability, ..StorageConfig::new(folder.path()) });
        let node = Node::start(config).await.unwrap();
        let (home, (sender, receiver)) = (node.home(), mpsc::channel());
        // Each reply is sent here together with the journal's durable position at the time of its delivery.
        let journal = home.durable.as_ref().unwrap().journal.unguarded();
        let on_reply = move |_, outcome| sender.send((outcome, journal.durable())).unwrap();
        let answers = node
            .host()
            .pending
            .register_handler(Box::new(on_reply), std::task::Waker::noop().clone());
        for _ in 0..100 {
            let before = home.durable.as_ref().unwrap().journal.appended();
            // Write, and queue the outcome as the deferred reply to a request.
            home.lock().change(|shard, now, output| {
                let outcome = shard.set(now, b"key", b"value", output).unwrap();
                output.outcomes.push((answers.token(), outcome));
            });
            let (outcome, durable): (Outcome, _) = receiver.recv().unwrap();
            assert!(outcome.last_write().is_some());
            assert!(durable > before, "answered before it was durable");
        }
        node.close().await;
    });
}

/// Polling a node's status in a tight loop does not starve its timers: rounds continue and deliver the write.
#[test]
fn polling_does_not_starve_the_timers() {
    let (first, second) = start_pair();
    let deadline = Instant::now() + Duration::from_secs(30);
    while second.enter().shard().peers().count() == 0 {
        assert!(Instant::now() < deadline, "not linked");
    }
    let rounds = |node: &Node| node.status().counters.rounds_opened;
    let before = rounds(&first);
    first.enter().set_plain(b"k", b"v").unwrap();
    while rounds(&first) < before + 5 || second.get("k").is_none() {
        assert!(Instant::now() < deadline, "no rounds");
    }
    // Flushing batched pushes does not stop the rounds either.
    for key in [b"l", b"m"] {
        let mut guard = first.enter();
        guard.set_plain(key, b"v").unwrap();
        let (batches_pushes, has_unflushed) = (true, false);
        guard.finish_batch(batches_pushes, has_unflushed);
    }
    while first.home().flush_pushes_if_due().is_some() {}
    let before = rounds(&first);
    while rounds(&first) < before + 5 || second.get("m").is_none() {
        assert!(Instant::now() < deadline, "no rounds after a push");
    }
}

/// A `Note::Reached` is the timeline entry that says that a replica's position (here its version vector) has changed.
/// The dashboard shows a received delta as having no effect unless the receiver's next entry is such a note. So it must
/// directly follow the `Note::Received`, with the same time.
#[test]
fn a_receipt_is_recorded_together_with_its_effect() {
    let (first, second) = start_pair();
    let notes = |node: &Node| node.home().timeline(None, usize::MAX);
    // A replica records only after its timeline was requested, so request both.
    notes(&first);
    let start = notes(&second).cursor;
    first.enter().set_plain(b"k", b"v").unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    while second.get("k").is_none() {
        assert!(Instant::now() < deadline, "the write did not arrive");
        std::thread::sleep(Duration::from_millis(5));
    }
    // The identities of the messages that carried the write.
    let carriers = Vec::from_iter(notes(&first).notes.iter().filter_map(|(_, note)| match note {
        Note::Sent { identity, narration, .. } => {
            narration.commands.iter().any(|it| it == "SET k v").then_some(*identity)
        }
        _ => None,
    }));
    let notes = second.home().timeline(Some(start), usize::MAX).notes;
    let shows_effect = notes.windows(2).any(|pair| match pair {
        [(received_at, Note::Received { identity, .. }), (reached_at, Note::Reached(..))] => {
            carriers.contains(identity) && received_at == reached_at
        }
        _ => false,
    });
    assert!(shows_effect, "{notes:#?}");
}

/// Two empty nodes agree. Once one has closed, the other has nobody to compare with, and reports no agreement.
#[test]
fn agreement_requires_a_live_peer() {
    let (first, second) = start_pair();
    let in_30_seconds = || Instant::now() + Duration::from_secs(30);
    assert!(async_std::task::block_on(first.agreement(in_30_seconds())).is_unanimous());
    async_std::task::block_on(second.close());
    let deadline = in_30_seconds();
    while first.enter().shard().peers().count() > 0 {
        assert!(Instant::now() < deadline, "the closed peer's link is still up");
    }
    assert!(!async_std::task::block_on(first.agreement(Instant::now())).is_unanimous());
}

/// Whether a node is loading or resyncing can be read while the shard's lock is held.
#[test]
fn loading_and_resyncing_are_read_without_the_lock() {
    let (node, _peer) = start_pair();
    let (answers, answered) = mpsc::channel();
    let (guard, caller) = (node.enter(), node.clone());
    std::thread::spawn(move || answers.send((caller.is_loading(), caller.home().is_resyncing())));
    assert!(
        answered.recv_timeout(Duration::from_secs(10)).is_ok(),
        "the calls wait for the shard's lock"
    );
    drop(guard);
}

/// An empty node links with any cluster that has its secret and name, but a node with data does not. So the network
/// layer must learn of the first write at once.
#[test]
fn a_node_stops_being_empty_with_its_first_write() {
    let (first, second) = start_pair();
    assert!(first.net().is_empty());
    first.enter().set_plain(b"k", b"v").unwrap();
    assert!(!first.net().is_empty());
    async_std::task::block_on(futures_lite::future::zip(first.close(), second.close()));
}

/// In strong mode, one backup's disk stops syncing while the other two voters commit large writes. The bytes that wait
/// for that disk must stay bounded, and the backup must get the last write once its disk resumes.
#[test]
fn a_voter_with_a_stalled_disk_bounds_its_queue_and_catches_up() {
    use crate::protocol::command::operation::{Argument, Expiry, Mode, Operation, Text, When};

    async_std::task::block_on(async {
        let (folder, secret) = (tempfile::tempdir().unwrap(), Secret::ephemeral().unwrap());
        let mut nodes = Vec::<Node>::new();
        for name in ["a", "b", "c"] {
            let mut config = NodeConfig::new(name, NodeIdentity::fresh().unwrap());
            (config.secret, config.consistency, config.voters) =
                (Some(secret.clone()), Mode::Strong, 3);
            config.storage = Some(StorageConfig::new(folder.path().join(name)));
            config.memory_bytes_max = Some(100 << 20);
            config.peers = nodes.iter().map(Node::address).collect();
            nodes.push(Node::start(config).await.unwrap());
        }
        let set = async |node: &Node, value: &[u8]| {
            let (key, value) = (Argument(b"k"), Argument(value));
            let set =
                Text::Set { key, value, expiry: Expiry::None, when: When::Always, get: false };
            node.requests().execute(Operation::Text(set)).await.into_checked_answer().is_ok()
        };
        let deadline = Instant::now() + Duration::from_secs(120);
        for node in &nodes {
            while !set(node, b"first").await {
                assert!(Instant::now() < deadline, "strong mode has not begun");
            }
        }
        // Put the primary last. The first node, a backup, gets the stalled disk.
        let is_primary = |it: &Node| it.status().strong.primary == Some(it.id().to_string());
        nodes.sort_by_key(is_primary);
        // Block that node's sync thread until `resume` is dropped.
        let (resume, resumed) = async_std::channel::bounded::<()>(1);
        let _stall = nodes[0].home().when_journaled(move || {
            if std::thread::current().name() == Some("journal-sync") {
                let _ = resumed.recv_blocking();
            }
        });
        // Write 20 MB, which the other two voters commit.
        for number in 0..40 {
            assert!(set(&nodes[2], &vec![number; 500_000]).await);
        }
        let pending = nodes[0].status().storage.unwrap().pending_bytes;
        drop(resume);
        assert!(pending < 20 << 20, "{pending} bytes wait for the disk");
        while nodes[0].get("k").is_none_or(|it| it[0] != 39) {
            assert!(Instant::now() < deadline, "the voter has not caught up");
            async_std::task::sleep(Duration::from_millis(20)).await;
        }
        for node in nodes {
            node.close().await;
        }
    });
}

/// Both nodes are named `test`. That name is ambiguous, and each node is found by the name plus the start of its id.
#[test]
fn peers_with_the_same_name_are_distinguished() {
    let (first, second) = start_pair();
    let (cluster, deadline) =
        (crate::server::Cluster::of(first.clone()), Instant::now() + Duration::from_secs(30));
    while cluster.peers().len() < 2 {
        assert!(Instant::now() < deadline, "no link");
        std::thread::sleep(Duration::from_millis(5));
    }
    let name = format!("test-{:.8}", second.id().to_string());
    assert_eq!(cluster.find(&name).unwrap().id, second.id());
    assert!(cluster.find("test").unwrap_err().to_string().contains("several"));
    async_std::task::block_on(futures_lite::future::zip(first.close(), second.close()));
}
