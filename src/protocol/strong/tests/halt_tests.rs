//! Tests that a node halts if this version cannot read the log, and that the log stays on its disk.

use super::*;
use crate::protocol::wire::ledger::CallRef;

/// The MessagePack of an enum variant `Newer`, which this version does not have.
const UNKNOWN_VARIANT: &[u8] = b"\x81\xa5Newer\x01";

/// The log decides an entry, or an operation within an entry, that only a newer version could decode. The readable part
/// of the slot is not applied either, and a restart stops at the same place.
#[test]
fn an_undecodable_entry_or_operation_halts_the_voters() {
    let delete = Operation::Keys(Keys::Delete(vec![Argument(b"k")])).encode();
    let call = |operation| CallRef {
        operation,
        moment: Moment::default(),
        in_order: false,
        ticket: None,
        author: None,
    };
    let calls = vec![call(&delete[..]), call(UNKNOWN_VARIANT)];
    let calls = Entry::Calls { by: 1, number: 1, epoch: Epoch(1), calls, rewinds: 0, header: None };
    for (entry, what) in [(UNKNOWN_VARIANT.to_vec(), "an entry"), (calls.encode(), "an operation")]
    {
        let mut cluster = Cluster::new(3, strong_with_voters::<3>);
        cluster.write(0, "k", "1");
        cluster.converge();
        let strong = cluster.shards[0].as_mut().unwrap().strong_mut();
        let slot = strong.hard_state.ledger.slot;
        strong.log.propose(cluster.now, entry).unwrap();
        for _ in 0..2 {
            cluster.advance(Duration::from_secs(10));
            let halted: Vec<_> =
                cluster.shards.iter().flatten().filter_map(|it| it.halt_reason()).collect();
            assert!(!halted.is_empty() && halted.iter().all(|it| it.contains(what)), "{halted:?}");
            for shard in cluster.shards.iter().flatten() {
                assert_eq!(shard.ledger().slot, slot);
                assert!(
                    shard.hard_state().has_voter_id() && shard.reader().contains(b"k", WallTime(0))
                );
            }
            (0..3).for_each(|node| cluster.stop(node));
            (0..3).for_each(|node| cluster.start(node));
        }
    }
}

/// A node that cannot read its consensus records halts, and keeps them. After a restart that can read them, it
/// continues under the same voter id.
#[test]
fn unreadable_consensus_records_are_kept() {
    let mut cluster = Cluster::new(3, strong_with_voters::<3>);
    cluster.write(0, "k", "1");
    cluster.converge();
    cluster.restart(1);
    let strong = cluster.shards[1].as_mut().unwrap().strong_mut();
    // The unreadable record is added only in memory, so the next restart does not see it.
    let (last_number, mut records) = strong.log.records();
    records.push(Bytes::from_static(b"a record of a newer version"));
    strong.log = log::Log::from_records((last_number, records));
    let (voter, records) = (strong.hard_state.voter, strong.log.records());
    cluster.advance(Duration::from_secs(3));
    let shard = cluster.shard(1);
    assert!(shard.halt_reason().unwrap().contains("consensus records"));
    assert_eq!(shard.strong().log.records(), records);
    assert_eq!(cluster.try_write(1, "k", "2"), Outcome::failed(Refusal::NoQuorum));
    cluster.restart(1);
    assert_eq!(cluster.read(1, "k").as_deref(), Some("1"));
    assert_eq!(cluster.shard(1).hard_state().voter, voter);
}
