//! The embedding API on partitioned nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_lite::future::block_on;
use quorumor::protocol::operation::{Argument, Operation, Text};
use quorumor::server::{Cluster, PeerError};
use quorumor::{Builder, Change, Db, Error, Mode};

use crate::common::{PATIENCE, eventually};

/// Adds a node that dials the first.
async fn join(all: &mut Vec<Db>, shards: usize, replicas: usize) {
    start(all, Db::builder(format!("n{}", all.len())).shards(shards).replicas(replicas)).await;
}

async fn start(all: &mut Vec<Db>, mut builder: Builder) {
    if let Some(first) = all.first() {
        builder = builder.peer(first.peer_address());
    }
    all.push(builder.start().await.unwrap());
}

#[test]
fn bad_numbers_are_refused() {
    let builder = || Db::builder("a");
    for builder in [builder().shards(0), builder().replicas(2), builder().shards(2).replicas(17)] {
        assert!(matches!(block_on(builder.start()), Err(Error::Invalid(_))));
    }
}

/// One shard on two nodes leaves the third without a replica.
#[test]
fn a_node_without_a_replica_serves_every_method() {
    block_on(Box::pin(async {
        let mut all = Vec::new();
        join(&mut all, 1, 2).await;
        let unformed = all[0].wait_ready(Duration::from_millis(50)).await.unwrap_err();
        assert!(unformed.to_string().contains("needs 2 nodes"), "{unformed}");
        assert_eq!(all[0].mode(), Mode::Eventual);
        for _ in 0..2 {
            join(&mut all, 1, 2).await;
            all.last().unwrap().wait_ready(PATIENCE).await.unwrap();
        }
        let (holder, db) = (&all[0], &all[2]);
        let (local, mut remote) = (holder.watch("k"), db.watch("k"));
        assert_eq!(remote.recv().await, Some(Change::Lagged));
        db.set("k", "1").await.unwrap();
        assert_eq!((db.get("k").await.unwrap(), db.node().get("k")), (Some(b"1".to_vec()), None));
        db.wait_replicated(1, PATIENCE).await.unwrap();
        assert!(all[..2].iter().all(|db| db.node().get("k").is_some()));
        let too_many = db.wait_replicated(2, Duration::from_millis(50)).await;
        assert!(matches!(too_many, Err(Error::Timeout(_))));
        assert!(matches!(db.list_push("k", "x").await, Err(Error::WrongType)));
        assert!(matches!(db.compare_and_set("k", None, "2").await, Err(Error::NeedsStrong)));
        assert!(db.delete("k").await.unwrap());
        for mut watch in [local, remote] {
            assert_eq!(watch.recv().await, Some(Change::Updated(b"k".to_vec())));
            assert_eq!(watch.recv().await, Some(Change::Deleted(b"k".to_vec())));
        }
        db.wait_converged(PATIENCE).await.unwrap();

        db.switch_mode(Mode::Strong).await.unwrap();
        assert_eq!(db.mode(), Mode::Strong);
        assert!(db.compare_and_set("k", None, "2").await.unwrap());
        assert!(!db.compare_and_set("k", Some(b"1"), "3").await.unwrap());
        assert_eq!(holder.get("k").await.unwrap(), Some(b"2".to_vec()));
        db.wait_replicated(1, PATIENCE).await.unwrap();
    }));
}

/// A scan covers all shards, and routing errors are errors on every path.
#[test]
fn scans_span_shards_and_a_lost_shard_is_an_error() {
    block_on(Box::pin(async {
        // On disk, so that the lost shard may return.
        let (mut all, folder) = (Vec::new(), tempfile::tempdir().unwrap());
        for name in ["a", "b"] {
            let builder = Db::builder(name).shards(4).replicas(1);
            start(&mut all, builder.data_dir(folder.path().join(name))).await;
            all.last().unwrap().wait_ready(PATIENCE).await.unwrap();
        }
        let (db, keys) = (&all[0], (0..40).map(|n| format!("k{n}").into_bytes()));
        let keys: BTreeSet<_> = keys.collect();
        for key in &keys {
            db.set(key, "1").await.unwrap();
        }
        let lost =
            eventually("a shard to move", || keys.iter().find(|it| db.node().get(it).is_none()));
        let (mut scan, mut found) = (db.scan(""), BTreeSet::new());
        while let Some(page) = scan.next_page().await.unwrap() {
            found.extend(page);
        }
        assert_eq!(found, keys);
        let operations = keys.iter().map(|key| Operation::Text(Text::Get(Argument(key)))).collect();
        let batch = Operation::Batch { watched: Vec::new(), operations };
        assert!(
            matches!(db.execute(&batch).await, Err(Error::Invalid(it)) if it.starts_with("CROSSSLOT"))
        );

        all[1].node().close().await;
        let is_down = |text: &str| text.starts_with("CLUSTERDOWN");
        eventually("the shard to be down", || match block_on(db.get(lost)) {
            Err(Error::Unavailable(text)) => is_down(&text).then_some(()),
            other => panic!("{other:?}"),
        });
        let written = db.set(lost, "2").await;
        assert!(matches!(&written, Err(Error::Unavailable(it)) if is_down(it)), "{written:?}");
        let (cluster, get) =
            (Cluster::of(db.node().clone()), Operation::Text(Text::Get(Argument(lost))));
        let read = cluster.execute_at(db.node().id(), &get).await;
        assert!(matches!(&read, Err(PeerError::Refused(it)) if is_down(it)), "{read:?}");
    }));
}
