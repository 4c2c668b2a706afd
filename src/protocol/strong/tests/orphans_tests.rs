//! Tests of writes that missed a switch to strong mode. They merge as late writes, or are set aside as orphans.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use super::*;
use crate::protocol::command::operation::{
    Argument, Ends, Expiry, Hash, Keys, Mode, Operation, Text,
};
use crate::protocol::model::cell::{CellWrite, Content};
use crate::protocol::model::id::Origin;
use crate::protocol::model::stamp::{Dot, Epoch, Stamp};
use crate::protocol::shard::recovery::Recovery;
use crate::protocol::wire::event::Event;
use crate::protocol::wire::record::Append;

/// Builds a cluster that has switched to strong mode without node 3, a non-voter that is cut off. Meanwhile node 3 has
/// overwritten `count` keys that all nodes have, from `k0` on, with the value "orphan". Despite that value, these
/// writes normally merge as late writes.
fn cluster_with_left_out_node(count: usize) -> Cluster {
    cluster_with_late_writes(count, |_| {})
}

/// Like `cluster_with_left_out_node`, but calls `write` for further writes before the switch.
fn cluster_with_late_writes(count: usize, write: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::new(4, |config| config.voters = 3);
    for key in ["lock", "hash", "number", "from", "to"] {
        cluster.write(0, key, "old");
    }
    for number in 0..count {
        cluster.write(3, &format!("k{number}"), "old");
    }
    cluster.converge();
    (0..3).for_each(|other| cluster.disconnect(3, other));
    for number in 0..count {
        cluster.write(3, &format!("k{number}"), "orphan");
    }
    write(&mut cluster);
    assert_eq!(cluster.switch_without(0, Mode::Strong, &[3]), Switched::Done { epoch: Epoch(1) });
    cluster
}

fn reconnect(cluster: &mut Cluster) {
    (0..3).for_each(|other| cluster.connect(3, other));
    cluster.converge_after(Duration::from_secs(10));
}

#[test]
fn late_writes_keep_their_stamps_and_lose_only_to_strong_writes() {
    let mut cluster = cluster_with_left_out_node(200);
    let before = cluster.shard(3).store().cells_of(b"k0");
    for number in 190..200 {
        cluster.write(1, &format!("k{number}"), "strong");
    }
    reconnect(&mut cluster);
    assert!(cluster.shard(3).hard_state().voter.is_none(), "node 3 does not vote");
    let counters = cluster.shard(3).counters();
    // `rebuilds` counts resyncs.
    assert_eq!((counters.orphans, counters.conflicts, counters.rebuilds), (0, 10, 0));
    (0..4).for_each(|node| assert_eq!(cluster.shard(node).store().cells_of(b"k0"), before));
    for number in [0, 100, 189] {
        assert_eq!(cluster.read(0, &format!("k{number}")).as_deref(), Some("orphan"));
    }
    assert_eq!(cluster.read(0, "k195").as_deref(), Some("strong"));
}

/// Node 3 writes several cells of each key. They all win if strong mode has not written the key, and otherwise all
/// lose. For example, a lock must not lose its TTL, and the TTL must not apply to another writer's value.
#[test]
fn the_late_writes_of_a_key_win_or_lose_together() {
    for is_written_in_strong_mode in [false, true] {
        let mut cluster = cluster_with_late_writes(0, |cluster| {
            let (hash, number) = (Argument::from("hash"), Argument::from("number"));
            let operations = [
                Operation::set("lock", "mine", Expiry::Ends(Ends::At(1 << 50))),
                Operation::Keys(Keys::Delete(vec![hash])),
                Operation::Hash(Hash::Set(hash, vec![("field".into(), "new".into())])),
                Operation::set(number, "100", Expiry::None),
                Operation::Text(Text::Add { key: number, by: 5 }),
            ];
            for operation in operations {
                cluster.submit(3, &operation);
            }
        });
        for key in ["lock", "hash", "number"].into_iter().filter(|_| is_written_in_strong_mode) {
            cluster.write(0, key, "7");
        }
        reconnect(&mut cluster);
        let values = ["lock", "number"].map(|key| cluster.read(0, key).unwrap());
        let (field, store) = (cluster.run_command(0, "hget|hash|field"), cluster.shard(0).store());
        let has_late_field = field == Answer::bulk("new");
        let keys_with_ttl = store.keys_with_deadline();
        assert_eq!(cluster.shard(3).orphans().count(), 0);
        if is_written_in_strong_mode {
            assert_eq!(values, ["7", "7"]);
            assert_eq!((has_late_field, keys_with_ttl), (false, 0));
        } else {
            assert_eq!(values, ["mine", "105"]);
            assert_eq!((has_late_field, keys_with_ttl), (true, 1));
        }
    }
}

/// A log entry holds at most 16 MiB, so a late write of 17 MiB becomes an orphan. The other late writes still merge.
#[test]
fn a_late_write_that_is_too_large_for_the_log_is_set_aside() {
    let mut cluster = cluster_with_left_out_node(1);
    cluster.write(3, "lock", &"v".repeat(17 << 20));
    reconnect(&mut cluster);
    assert_eq!(
        (cluster.shard(3).orphans().count(), cluster.shard(3).orphan_store().unapplied_count()),
        (1, 1)
    );
    assert_eq!(cluster.read(0, "k0").as_deref(), Some("orphan"));
}

/// The replies are lost and the member restarts, so it sends its late writes again.
#[test]
fn an_increment_that_is_sent_twice_counts_once() {
    let mut cluster = cluster_with_late_writes(0, |cluster| {
        (0..5).for_each(|_| _ = cluster.run_command(3, "incr|n"))
    });
    cluster.drop_messages(|_, to, message| {
        to == 3 && matches!(message, StrongMessage::Forwarded { .. })
    });
    reconnect(&mut cluster);
    assert_eq!(cluster.run_command(0, "incr|n"), Answer::Integer(6));
    cluster.restart(3);
    cluster.advance(Duration::from_secs(10));

    cluster.release_messages();
    cluster.advance(Duration::from_secs(10));
    cluster.assert_all_show_without_orphans("n", "6");
}

/// The log of an earlier release may hold `Adopt` entries, each of which applies one late write. A repeated entry must
/// not overwrite a newer value.
#[test]
fn an_adoption_by_an_earlier_release_is_applied_once() {
    let mut cluster = cluster_with_left_out_node(1);
    let (stamp, dot, cell) = cluster.shard(3).store().cells_of(b"k0").remove(0);
    for value in ["orphan", "strong"] {
        let entry = Entry::Adopt { stamp, dot, cell: cell.clone() };
        cluster.step(0, |shard, now, _| shard.strong_mut().log.propose_entry(now, &entry));
        cluster.handle(0, Input::Wake(WallTime(0)));
        cluster.advance(Duration::from_secs(1));
        assert_eq!(cluster.read(1, "k0").as_deref(), Some(value));
        cluster.write(0, "k0", "strong");
    }
}

/// Finding the late writes examines only the cells beyond the switch's *base*, the writes that the strong epoch began
/// with. There are normally very few such cells.
#[test]
fn late_writes_are_found_without_a_full_scan() {
    let mut cluster = cluster_with_left_out_node(100);
    let scan_for_late = |shard: &Shard| -> BTreeSet<_> {
        let ledger = shard.ledger();
        let cells = shard.state().store().all_cells();
        let is_admitted = |stamp, dot| ledger.is_on_time(stamp, dot);
        let late_cells = cells
            .filter(|(stamp, dot, cell)| !cell.key.is_reserved() && !is_admitted(*stamp, *dot));
        late_cells.map(|(_, dot, _)| dot).collect()
    };
    for round in 0..20 {
        cluster.write(round % 3, &format!("new{round}"), "strong");
    }
    let roster_cells = 4;
    for node in 0..3 {
        let examined = dots_beyond_base(cluster.shard(node)).count();
        assert!(examined <= roster_cells, "{examined} cells at {node}");
        assert!(scan_for_late(cluster.shard(node)).is_empty());
    }
    // Simulate the moment at which the left-out member learns of the epoch.
    let ledger = cluster.shard(0).ledger().clone();
    let shard = cluster.shards[3].as_mut().unwrap();
    shard.hard_state_mut().ledger = ledger;
    let examined: BTreeSet<_> = dots_beyond_base(shard).collect();
    let late_cells = scan_for_late(shard);
    assert_eq!(late_cells.len(), 100);
    assert!(
        late_cells.is_subset(&examined) && examined.len() <= 100 + roster_cells,
        "{}",
        examined.len()
    );
}

/// Returns the dots of the cells that the search for late writes examines.
fn dots_beyond_base(shard: &Shard) -> impl Iterator<Item = Dot> {
    let dots = late::dots_beyond_base(shard.state(), shard.ledger());
    shard.store().all_cells().map(|(_, dot, _)| dot).filter(move |dot| dots.contains(*dot))
}

/// Gives a shard one orphan of `bytes` bytes for each sequence number in `numbers`, as the end of a resync would.
fn add_orphans(shard: &mut Shard, numbers: RangeInclusive<u64>, bytes: usize, output: &mut Output) {
    let origin = Origin(9);
    let value = vec![7; bytes];
    let orphans = numbers.map(|seq| {
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(seq), origin };
        let cell = CellWrite::whole_key(seq.to_string().as_str(), Content::from(&value[..]));
        (stamp, Dot { origin, seq }, cell)
    });
    shard.run_strong(shard.state().now(), StrongInput::Joined(orphans.collect()), output);
}

/// Many orphans are added at once, and are then all marked as applied (`adopted`). The journal records for both are
/// split into short pieces, from which a recovery restores the orphans.
#[test]
fn very_many_orphans_are_recorded_in_short_journal_pieces() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    let shard = cluster.shards[0].as_mut().unwrap();
    let mut output = Output::default();
    add_orphans(shard, 1..=80, 1 << 20, &mut output);
    let dots: Vec<_> = (1..=80).map(|seq| Dot { origin: Origin(9), seq }).collect();
    shard.mark_orphans_applied(&dots, &mut output);
    let longest = output.append.pieces().map(<[u8]>::len).max().unwrap();
    assert!(longest < 3 << 20, "{longest} bytes");
    let (recovered, _) =
        Recovery::of(1, output.append.pieces()).into_shard(shard.config().clone(), 9);
    assert_eq!(recovered.orphans().filter(|orphan| orphan.adopted).count(), 80);
    assert!(recovered.orphans().eq(shard.orphans()));
}

/// A snapshot exports orphans in slices, each short unless a single orphan is longer. Orphans that are added meanwhile
/// are recovered from the journal.
#[test]
fn orphans_are_exported_in_slices() {
    let mut cluster = Cluster::new(1, strong_with_voters::<3>);
    let shard = cluster.shards[0].as_mut().unwrap();
    let mut journal = Output::default();
    add_orphans(shard, 1..=40, 30_000, &mut journal);
    add_orphans(shard, 50..=50, 500_000, &mut journal);
    journal.clear();
    let mut recovery = Recovery::new(1);
    let (mut slices, mut next) = (0, Some(Dot { origin: Origin(0), seq: 0 }));
    while let Some(from) = next {
        let mut append = Append::default();
        next = shard.export_orphans(from, 100_000, &mut append);
        let bytes = append.records.len();
        assert!(bytes < 140_000 || next.is_none() && bytes < 640_000, "{bytes} bytes");
        append.pieces().for_each(|piece| recovery.apply(piece).unwrap());
        slices += 1;
        if slices == 5 {
            add_orphans(shard, 41..=45, 30_000, &mut journal);
            add_orphans(shard, 0..=0, 30_000, &mut journal);
        }
    }
    assert!(slices >= 10, "{slices} slices");
    journal.append.pieces().for_each(|piece| recovery.apply(piece).unwrap());
    let (recovered, _) = recovery.into_shard(shard.config().clone(), 9);
    assert_eq!(recovered.orphans().count(), 47);
    assert!(recovered.orphans().eq(shard.orphans()));
}

/// Any number of orphans is kept and reported in one event. They count towards the memory limit, as they did in the
/// store.
#[test]
fn all_orphans_are_kept_and_reported_in_one_event() {
    const MANY: u64 = 100_000;
    let mut cluster = Cluster::new(1, strong_with_voters::<3>);
    let shard = cluster.shards[0].as_mut().unwrap();
    let mut output = Output::default();
    let before = shard.memory_bytes();
    add_orphans(shard, 1..=MANY, 100, &mut output);
    assert_eq!(shard.orphans().count() as u64, MANY);
    let orphaned_event = |count| Event::Strong(Box::new(StrongEvent::Orphaned { count }));
    assert_eq!(output.events, [orphaned_event(MANY as usize)]);
    shard.limit_memory(Some(before + 100 * MANY as usize));
    assert!(shard.is_full());
}

/// Dismissed orphans stay gone after a recovery from the journal, while a later orphan is recovered.
#[test]
fn dismissed_orphans_are_gone() {
    let mut cluster = Cluster::new(1, strong_with_voters::<3>);
    let shard = cluster.shards[0].as_mut().unwrap();
    let mut output = Output::default();
    let before = (shard.memory_bytes(), shard.orphan_bytes());
    add_orphans(shard, 1..=10, 100, &mut output);
    assert!(!shard.dismiss_orphans(9, &mut output), "the operator has not seen the tenth");
    assert!(shard.dismiss_orphans(10, &mut output));
    assert_eq!((shard.memory_bytes(), shard.orphan_bytes()), before);
    add_orphans(shard, 20..=20, 100, &mut output);
    let (recovered, _) =
        Recovery::of(1, output.append.pieces()).into_shard(shard.config().clone(), 9);
    assert_eq!(recovered.orphans().map(|orphan| orphan.dot.seq).collect::<Vec<_>>(), [20]);
    assert!(recovered.orphans().eq(shard.orphans()));
}
