//! Tests of nodes that have lost part of their journal or snapshot, with the hole at every possible position. A
//! simulated disk is a list of journal pieces (`Cluster::disks`), and a hole removes one or more of them.

use super::*;
use crate::protocol::store::Cursor;
use crate::protocol::wire::record::Append;

/// Lost records are not mistaken for deletes: their keys are present again on all nodes, and deleted keys stay deleted.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_hole_deletes_nothing() {
    let build_cluster = || {
        let mut cluster = Cluster::new(3, default_config);
        for number in 0..12 {
            cluster.write(number % 3, &format!("k{number}"), "1");
            if number % 4 == 0 {
                // Make some writes arrive by anti-entropy rounds instead of pushes.
                cluster.disconnect(0, 1);
            }
            if number % 4 == 3 {
                cluster.converge();
                cluster.connect(0, 1);
                cluster.converge();
            }
        }
        for number in [3, 4, 5] {
            let key = format!("k{number}");
            cluster.submit_delete(number % 3, &[key.as_bytes()]);
        }
        cluster.converge_after(Duration::from_secs(3));
        cluster
    };
    let pieces = build_cluster().disks[0].len();
    assert!(pieces > 20, "{pieces} pieces");
    for length in [1, 3] {
        for first in 0..=pieces - length {
            let mut cluster = build_cluster();
            cluster.stop(0);
            cluster.disks[0].drain(first..first + length);
            cluster.start_damaged(0);
            // Restart again during the repair, so that the node knows of the damage only from its journal.
            cluster.advance(Duration::from_millis(first as u64 % 7));
            cluster.restart(0);
            cluster.converge_after(Duration::from_secs(2));
            for number in 0..12 {
                let expected = Some("1".to_owned()).filter(|_| !(3..6).contains(&number));
                for node in 0..3 {
                    let value = cluster.read(node, &format!("k{number}"));
                    assert_eq!(value, expected, "k{number} at {node}, {length} from {first}");
                }
            }
        }
    }
}

/// A hole in a snapshot deletes nothing either, although the snapshot starts with a version vector that includes the
/// lost cells.
#[test]
fn a_hole_in_a_snapshot_deletes_nothing() {
    let mut cluster = Cluster::new(2, default_config);
    for number in 0..12 {
        cluster.write(number % 2, &format!("k{number}"), "1");
    }
    cluster.converge();
    let snapshot_pieces = |cluster: &Cluster| {
        let shard = cluster.shard(0);
        let mut pieces = Vec::new();
        let mut add_piece = |fill: &mut dyn FnMut(&mut Append)| {
            let mut append = Append::default();
            fill(&mut append);
            pieces.push(append.records);
        };
        // The first piece has the node's incarnations and its version vector. Each further piece has a few cells.
        add_piece(&mut |append| {
            shard.export_life(append);
            shard.export_head(append);
        });
        let mut cursor = Some(Cursor::default());
        while let Some(from) = cursor.take() {
            add_piece(&mut |append| cursor = shard.export_cells(&from, 1, append));
        }
        pieces
    };
    let whole = snapshot_pieces(&cluster);
    assert!(whole.len() > 10, "{} pieces", whole.len());
    for hole in 1..whole.len() {
        let mut snapshot = snapshot_pieces(&cluster);
        snapshot.remove(hole);
        cluster.stop(0);
        cluster.disks[0] = snapshot;
        cluster.start_damaged(0);
        cluster.advance(Duration::from_millis(hole as u64));
        cluster.restart(0);
        cluster.converge_after(Duration::from_secs(2));
        for (node, number) in (0..2).flat_map(|node| (0..12).map(move |number| (node, number))) {
            let value = cluster.read(node, &format!("k{number}"));
            assert_eq!(value.as_deref(), Some("1"), "k{number} at {node} without piece {hole}");
        }
    }
}
