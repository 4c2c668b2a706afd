//! Tests of a busy primary, which sends fewer messages (see `batching`).
//!
//! After `BUSY_SLOTS` slots in a row, the primary asks only a majority to record a slot, and *skips* the other backups.
//! It asks all again every `ASK_ALL_INTERVAL_SLOTS` slots. It also waits, for at most `DELAY_MAX`, before it sends a
//! decision to a backup that has no active clients. None of this may keep a client waiting for long.

use std::cell::RefCell;
use std::rc::Rc;

use super::*;
use crate::protocol::strong::batching::{ASK_ALL_INTERVAL_SLOTS, BUSY_SLOTS, DELAY_MAX};
use crate::protocol::strong::group::Purpose;

/// How long a message takes.
const HOP: Duration = Duration::from_micros(100);

/// A cluster of voters whose primary is kept busy by one client, which writes again as soon as it is answered.
struct BusyCluster {
    cluster: Cluster,
    primary: usize,
    /// The backups that the primary asked to record the last write.
    contacted: Rc<RefCell<Vec<usize>>>,
    /// How many writes the client has made, which is also the last value written.
    writes: usize,
}

impl BusyCluster {
    /// Starts the voters, and writes until the primary counts as busy.
    fn new(voters: usize) -> Self {
        let (mut cluster, [primary, ..]) = votes_tests::idle_cluster(voters);
        cluster.hop = HOP;
        let mut busy = Self { cluster, primary, contacted: Rc::default(), writes: 0 };
        busy.drop_messages_to(None);
        for _ in 0..BUSY_SLOTS {
            assert_eq!(busy.write(), (2 * HOP, voters - 1));
        }
        assert_eq!(busy.write(), (2 * HOP, voters / 2));
        busy
    }

    /// Drops all further strong-mode messages to `silent_voter`, if there is one, and tracks which backups get
    /// requests.
    fn drop_messages_to(&mut self, silent_voter: Option<usize>) {
        let contacted = Rc::clone(&self.contacted);
        self.cluster.on_strong_messages(move |_, to, message| {
            // `Core` carries the consensus library's messages.
            if let StrongMessage::Core { bytes, .. } = message
                && let Purpose::Request(_) = Purpose::of(bytes)
            {
                contacted.borrow_mut().push(to);
            }
            if Some(to) == silent_voter { TestDelivery::Lost } else { TestDelivery::Arrives }
        });
    }

    /// Writes once. Returns how long the write took, and how many backups were asked to record it.
    fn write(&mut self) -> (Duration, usize) {
        self.contacted.borrow_mut().clear();
        self.writes += 1;
        let token = self.cluster.submit_set(self.primary, "key", &self.writes.to_string());
        let (reply, took) = self.timed_reply(token);
        assert!(reply.is_written(), "{reply:?}");
        (took, self.contacted.borrow().len())
    }

    /// Writes once, and asserts that the primary asked only one backup.
    fn write_with_one_backup(&mut self) {
        let (_, contacted) = self.write();
        assert_eq!(contacted, 1);
    }

    /// Waits for a reply. Returns it, and how long it took.
    fn timed_reply(&mut self, token: Token) -> (Outcome, Duration) {
        let began = self.cluster.now;
        while !self.cluster.replies.contains_key(&token) {
            assert!(self.cluster.now.since(began) < Duration::from_secs(10), "no answer");
            self.cluster.advance(HOP);
        }
        (self.cluster.await_reply(token), self.cluster.now.since(began))
    }

    /// Returns a backup that the primary skipped for the last write.
    fn skipped(&self) -> usize {
        (0..).find(|node| *node != self.primary && !self.contacted.borrow().contains(node)).unwrap()
    }

    fn is_applied_by_all(&self) -> bool {
        self.cluster.status().windows(2).all(|two| two[0].applied == two[1].applied)
    }
}

/// The primary asks a majority, and once per `ASK_ALL_INTERVAL_SLOTS` all backups. All voters apply the last write
/// within `DELAY_MAX`. After that pause the primary is no longer busy, and delays no message.
#[test]
fn a_busy_primary_contacts_a_majority_and_all_voters_apply() {
    for voters in [3, 5] {
        let mut busy = BusyCluster::new(voters);
        let mut writes: Vec<_> = (0..ASK_ALL_INTERVAL_SLOTS).map(|_| busy.write()).collect();
        writes.retain(|write| *write != (2 * HOP, voters / 2));
        assert_eq!(writes, [(2 * HOP, voters - 1)]);
        busy.cluster.advance(HOP);
        assert!(!busy.is_applied_by_all());
        busy.cluster.advance(DELAY_MAX);
        assert!(busy.is_applied_by_all());
        assert_eq!(busy.write(), (2 * HOP, voters - 1));
        busy.cluster.advance(HOP);
        assert!(busy.is_applied_by_all());
    }
}

/// If a backup that the primary relies on stops responding, one write is delayed briefly. That backup is skipped from
/// then on.
#[test]
fn a_failure_in_the_quorum_delays_one_write() {
    let mut busy = BusyCluster::new(3);
    let asked_backup = busy.contacted.borrow()[0];
    busy.drop_messages_to(Some(asked_backup));
    // The first write waits for `DELAY_MAX`, until the primary also asks the other backup. After that slow slot, the
    // second write asks both at once. The third asks only the backup that answered.
    let writes = [busy.write(), busy.write(), busy.write()];
    assert_eq!(writes, [(DELAY_MAX + 2 * HOP, 2), (2 * HOP, 2), (2 * HOP, 1)]);
    assert_eq!(busy.skipped(), asked_backup);
}

/// Clients of a skipped backup see the usual latency, and read all acknowledged writes.
#[test]
fn delayed_decisions_do_not_slow_a_backups_clients() {
    let mut busy = BusyCluster::new(3);
    let (skipped, asked_backup) = (busy.skipped(), busy.contacted.borrow()[0]);
    for (node, hops) in [(skipped, 4), (skipped, 4), (asked_backup, 4), (skipped, 4)] {
        let token = busy.cluster.submit_set(node, "other", "value");
        let (_, took) = busy.timed_reply(token);
        assert_eq!(took, hops * HOP);
        busy.cluster.advance(HOP);
    }

    let mut busy = BusyCluster::new(3);
    let token = busy.cluster.submit_get(busy.skipped(), "key");
    // The primary begins another slot meanwhile. No other voter has recorded it, so the read does not wait for it.
    busy.cluster.submit_set(busy.primary, "other", "value");
    let answer = Answer::Bulk(busy.writes.to_string().into());
    assert_eq!(busy.timed_reply(token), (Outcome::answered(answer), 2 * HOP));
}

/// `Request::Ask` asks a peer whether it holds a write. If the primary sends or receives such a query, it sends its
/// delayed decisions to all backups.
#[test]
fn a_query_for_copies_releases_delayed_decisions() {
    for at_primary in [true, false] {
        let mut busy = BusyCluster::new(3);
        let (primary, skipped) = (busy.primary, busy.skipped());
        let (node, peer) = if at_primary { (primary, skipped) } else { (skipped, primary) };
        busy.cluster.request(node, Request::Ask { peer: Cluster::id(peer), dot: None });
        busy.cluster.advance(2 * HOP);
        assert!(busy.is_applied_by_all());
    }
}

/// Acknowledged writes survive a primary that crashes before it has sent its last decisions. The backups must recover
/// those decisions both when a client's read needs them and, with `is_idle`, when no request arrives.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn writes_survive_a_primary_that_dies_with_delayed_decisions() {
    for (extra_writes, is_idle) in
        (0..8).flat_map(|extra_writes| [(extra_writes, false), (extra_writes, true)])
    {
        let mut busy = BusyCluster::new(3);
        (0..extra_writes).for_each(|_| busy.write_with_one_backup());
        let (skipped, applied) = (busy.skipped(), busy.cluster.status()[busy.primary].applied);
        busy.cluster.stop(busy.primary);
        if is_idle {
            let has_all =
                |cluster: &Cluster| cluster.status().iter().all(|it| it.applied >= applied);
            busy.cluster.run_until("all to have it", has_all);
        }
        assert_eq!(busy.cluster.read(skipped, "key"), Some(busy.writes.to_string()));
    }
}

/// Either backup takes over from a dead primary without a retransmission, however far behind the skipped backup is.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_skipped_backup_does_not_delay_a_takeover() {
    for (extra_writes, at_skipped) in
        (0..24).flat_map(|extra_writes| [(extra_writes, false), (extra_writes, true)])
    {
        let mut busy = BusyCluster::new(3);
        (0..extra_writes).for_each(|_| busy.write_with_one_backup());
        let node = if at_skipped { busy.skipped() } else { busy.contacted.borrow()[0] };
        busy.cluster.stop(busy.primary);
        let token = busy.cluster.submit_set(node, "key", "after");
        let (reply, took) = busy.timed_reply(token);
        assert!(reply.is_written(), "{reply:?}");
        assert!(
            took < Duration::from_millis(200),
            "{took:?} after {extra_writes}, skipped: {at_skipped}"
        );
    }
}

/// The end of strong mode is sent at once, so the backups do not refuse the first write of eventual mode.
#[test]
fn the_end_of_strong_mode_is_not_delayed() {
    let mut busy = BusyCluster::new(3);
    let token = busy.cluster.request_switch(busy.primary, Mode::Eventual);
    while busy.cluster.shard(busy.primary).mode() == Mode::Strong {
        busy.write();
    }
    busy.cluster.advance(HOP);
    assert!((0..3).all(|node| busy.cluster.shard(node).mode() == Mode::Eventual));
    assert_eq!(busy.cluster.await_switch(token), Switched::Done { epoch: Epoch(2) });
}
