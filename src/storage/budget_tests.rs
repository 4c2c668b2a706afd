//! Seeded histories of a journal on a small disk, with overwrites, deletes, peers' writes, another program, a quota and
//! restarts. A small store stands in for the node, and admits writes as the node does.
//!
//! The checks use only the disk's size and the data's, and none of the budget's rules:
//! - A restart finds the store as it was at some time since its last durable write.
//! - No write is refused while the data takes at most 40 % of the disk, or soon after it has shrunk to that.
//! - Deletes work at a node whose space another program has taken.
//! - After a flush, writes resume if the tombstones fit into the space that was free.

mod cluster_tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use super::modelled_disk::{self, Disk};
use super::*;

/// The length of a record without its value. Keys are long, so that a few thousand tombstones fill a disk.
const KEY_BYTES: usize = 1_000;

const STEP_TIME: Duration = Duration::from_millis(50);

/// A write: its key, and the length of its value, or `None` for a delete.
type Write = (u32, Option<u32>);

/// Each key's last write, with its number in the history.
type Cells = BTreeMap<u32, (u32, Option<u32>)>;

struct Node<'a> {
    path: &'a Path,
    journal: Journal,
    cells: Cells,
    bytes: i64,
    live_count: i64,
    history: Vec<Write>,
    /// The length of `history` at the start. Each later write is one record.
    recovered_count: usize,
    /// The running snapshot, and the key at which it continues.
    snapshot: Option<(SnapshotWriter, u32)>,
    /// The node's clock, which advances by `STEP_TIME` with each background step.
    now: Instant,
    /// Like a real node, it waits for a second after a snapshot has failed.
    retry_at: Instant,
}

fn encode(key: u32, (number, value): (u32, Option<u32>)) -> Vec<u8> {
    let mut record = [key, number, value.unwrap_or(u32::MAX)].map(u32::to_le_bytes).concat();
    record.append(&mut vec![0; size(value) as usize - record.len()]);
    record
}

fn size(value: Option<u32>) -> i64 {
    KEY_BYTES as i64 + i64::from(value.unwrap_or(0))
}

fn live(cells: &Cells) -> BTreeMap<u32, u32> {
    cells.iter().filter_map(|(key, (_, value))| Some((*key, (*value)?))).collect()
}

impl<'a> Node<'a> {
    /// Starts a node, and checks that it has a prefix of `history` with at least `durable_count` writes.
    fn start(path: &'a Path, mut history: Vec<Write>, durable_count: usize) -> Self {
        let (mut cells, mut count) = (Cells::new(), 0);
        let mut visit = |frame: RecoveredFrame<'_>| {
            let word = |at: usize| u32::from_le_bytes(frame.bytes[at..at + 4].try_into().unwrap());
            count = count.max(word(4) as usize);
            let cell = cells.entry(word(0)).or_default();
            *cell = (*cell).max((word(4), Some(word(8)).filter(|it| *it != u32::MAX)));
            Ok(())
        };
        let (directory, options) =
            (Directory::open(path).unwrap(), JournalOptions::new(Sync::Always));
        let (journal, _) = Journal::open(&directory, options, &mut visit, &mut |_| {}).unwrap();
        assert!(count >= durable_count, "{count} of {durable_count} durable writes");
        history.truncate(count);
        let expected = history.iter().map(|(key, value)| (*key, (0, *value))).collect();
        assert!(live(&cells) == live(&expected), "not the store after {count} writes");
        let bytes = cells.values().map(|(_, value)| size(*value)).sum();
        let live_count = live(&cells).len() as i64;
        let node = Self {
            path,
            journal,
            cells,
            bytes,
            live_count,
            history,
            recovered_count: count,
            snapshot: None,
            now: Instant::now(),
            retry_at: Instant::now(),
        };
        node.publish();
        node.journal.space().prepare();
        node
    }

    /// Restarts the node, and returns the writes that it has lost.
    fn restart(mut self) -> (Self, Vec<Write>) {
        self.snapshot = None;
        self.journal.close();
        let durable_count = self.durable_count();
        let Self { path, journal, history, .. } = self;
        drop(journal);
        let node = Self::start(path, history.clone(), durable_count);
        let lost = history[node.history.len()..].to_vec();
        (node, lost)
    }

    fn durable_count(&self) -> usize {
        self.recovered_count + self.journal.durable().0 as usize
    }

    fn publish(&self) {
        let flush = size(None) * self.live_count;
        let estimate = Estimate {
            snapshot: self.bytes + 1,
            tombstones: 0,
            deletable: self.bytes,
            flush,
            log: 0,
        };
        self.journal.space().update_estimate(|it| *it = estimate);
    }

    fn merge(&mut self, (key, value): Write) {
        self.history.push((key, value));
        let cell = (self.history.len() as u32, value);
        let old = self.cells.insert(key, cell).map(|(_, old)| old);
        self.bytes += size(value) - old.map_or(0, size);
        self.live_count += i64::from(value.is_some()) - i64::from(old.flatten().is_some());
        self.publish();
        self.journal.append(&encode(key, cell));
    }

    /// Does a little of what a node does in the background: it collects tombstones and writes snapshots.
    fn step(&mut self) {
        self.now += STEP_TIME;
        while self.journal.pending_bytes() > 0 {
            std::thread::sleep(Duration::from_micros(50));
        }
        let (count, durable_count) = (self.cells.len(), self.durable_count());
        self.cells.retain(|_, (number, value)| value.is_some() || *number as usize > durable_count);
        self.bytes -= size(None) * (count - self.cells.len()) as i64;
        self.publish();
        if self.journal.space().plan_probe(self.now) {
            self.journal.space().probe();
        }
        match self.continue_snapshot() {
            Ok(()) | Err(StorageError::SnapshotOvertaken) => {}
            Err(_) => {
                self.journal.space().set_snapshot_blocked(true);
                self.retry_at = self.now + Duration::from_secs(1);
            }
        }
    }

    fn continue_snapshot(&mut self) -> Result<(), StorageError> {
        let Some((mut writer, start)) = self.snapshot.take() else {
            if self.now >= self.retry_at && self.journal.plan_snapshot(false, self.now) {
                let mut writer = self.journal.begin_snapshot()?;
                // This keeps the number of the last write, whose tombstone may have been collected.
                writer.write(&encode(u32::MAX, (self.history.len() as u32, None)))?;
                self.snapshot = Some((writer, 0));
            }
            return Ok(());
        };
        let mut bytes = 0;
        for (key, cell) in self.cells.range(start..) {
            if bytes > self.bytes / 12 {
                self.snapshot = Some((writer, *key));
                return Ok(());
            }
            writer.write(&encode(*key, *cell))?;
            bytes += size(cell.1);
        }
        writer.finish().map(drop)
    }

    /// Works in the background until `is_done`. Returns false if that takes long.
    fn step_until(&mut self, is_done: impl Fn(&Journal) -> bool) -> bool {
        let began = Instant::now();
        while !is_done(&self.journal) {
            if began.elapsed() > Duration::from_secs(20) {
                return false;
            }
            self.step();
            std::thread::yield_now();
        }
        true
    }

    /// Waits as a write must, and returns whether a client's write is accepted then.
    fn admits(&mut self, adds_data: bool) -> bool {
        let pressure = if adds_data { Pressure::Growth } else { Pressure::All };
        assert!(
            self.step_until(|it| it.space().pressure() < pressure && !it.space().awaits_probe()),
            "waits: {}",
            self.describe()
        );
        self.journal.is_open() && !(adds_data && self.journal.space().is_short())
    }

    fn describe(&self) -> String {
        format!("{} B of data, {:?}, {:?}", self.bytes, self.journal, self.journal.space())
    }
}

struct History<'a> {
    rng: fastrand::Rng,
    node: Node<'a>,
    disk: Disk,
    has_peers: bool,
    value_bytes_max: u32,
    next_key: u32,
    /// The bytes written since the last background step.
    unstepped_bytes: i64,
    /// Whether another program has taken space that it has not given back.
    is_squeezed: bool,
}

impl History<'_> {
    fn capacity(&self) -> i64 {
        self.disk.bytes.min(self.disk.quota)
    }

    fn fits(&self) -> bool {
        !self.is_squeezed && self.node.bytes <= self.capacity() * 2 / 5
    }

    /// Makes a write at this node or at a peer. Returns false if it is refused.
    fn write(&mut self, write: Write, is_local: bool) -> bool {
        if !self.node.admits(write.1.is_some() || !is_local) && is_local {
            assert!(!self.fits(), "refused: {}", self.node.describe());
            return false;
        }
        self.node.merge(write);
        self.unstepped_bytes += size(write.1);
        if self.unstepped_bytes > self.capacity() / 100 {
            self.unstepped_bytes = 0;
            self.node.step();
        }
        true
    }

    fn value(&mut self) -> Option<u32> {
        Some(self.rng.u32(..=self.value_bytes_max))
    }

    fn keys(&mut self) -> Vec<u32> {
        let mut keys: Vec<_> = live(&self.node.cells).into_keys().collect();
        self.rng.shuffle(&mut keys);
        keys
    }

    fn grow(&mut self, is_local: bool) {
        let target = self.capacity() * self.rng.i64(1..90) / 100;
        while self.node.bytes < target {
            self.next_key += 1;
            let write = (self.next_key, self.value());
            if !self.write(write, is_local) {
                return;
            }
        }
    }

    fn overwrite(&mut self, is_local: bool) {
        let (mut bytes, keys) = (self.rng.i64(0..self.capacity()), self.keys());
        for key in keys.into_iter().cycle() {
            let write = (key, self.value());
            bytes -= size(write.1);
            if bytes < 0 || !self.write(write, is_local) {
                return;
            }
        }
    }

    fn delete(&mut self, is_local: bool) {
        let keys = self.keys();
        for key in &keys[..self.rng.usize(..=keys.len())] {
            if !self.write((*key, None), is_local) {
                return;
            }
        }
    }

    /// Deletes all keys at once.
    fn flush(&mut self, is_local: bool) {
        if !self.node.admits(!is_local) && is_local {
            return;
        }
        self.node.step();
        let files = self.node.journal.disk_bytes() as i64;
        let free = self.capacity() - files - self.capacity() / 16;
        self.keys().into_iter().for_each(|key| self.node.merge((key, None)));
        if self.node.bytes < free.min(self.capacity() * 2 / 5) {
            self.await_writes();
        }
    }

    /// Another program takes most of the free space or all of it.
    fn squeeze(&mut self) {
        self.node.step();
        self.node.snapshot = None;
        let (was_open, used) =
            (self.node.journal.is_open(), modelled_disk::used_bytes(self.node.path));
        let left =
            if self.rng.bool() { 0 } else { self.rng.i64(0..=(self.capacity() - used).max(0) / 2) };
        self.set_disk(Disk { bytes: (used + left).min(self.disk.bytes), ..self.disk });
        if !std::mem::replace(&mut self.is_squeezed, true) && was_open && !self.has_peers {
            self.node.step();
            for key in self.keys().into_iter().take(50) {
                assert!(self.write((key, None), true), "a delete: {}", self.node.describe());
            }
        }
    }

    fn set_disk(&mut self, disk: Disk) {
        self.disk = disk;
        modelled_disk::set(self.node.path, disk);
    }

    fn await_writes(&mut self) {
        self.node.step();
        let accepts = |it: &Journal| it.is_open() && !it.space().is_lacking();
        assert!(self.node.step_until(accepts), "stuck: {}", self.node.describe());
    }
}

fn folder() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn run(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let folder = folder();
    let bytes = rng.i64(4 << 20..24 << 20);
    let disk = if rng.u8(..3) == 0 {
        Disk { bytes: 1 << 40, quota: bytes, is_shared: false }
    } else {
        Disk { bytes, quota: i64::MAX, is_shared: false }
    };
    modelled_disk::set(folder.path(), disk);
    let mut history = History {
        node: Node::start(folder.path(), Vec::new(), 0),
        disk,
        has_peers: rng.u8(..3) > 0,
        value_bytes_max: rng.choice([100, 10_000, 10_000, 60_000]).unwrap(),
        next_key: 0,
        unstepped_bytes: 0,
        is_squeezed: false,
        rng,
    };
    for _ in 0..12 {
        let (is_local, action) = (!history.has_peers || history.rng.bool(), history.rng.u8(..12));
        eprintln!(
            "seed {seed}: action {action}, local {is_local}, {:?}, {} B",
            history.disk, history.node.bytes
        );
        match action {
            0..3 => history.grow(is_local),
            3..5 => history.overwrite(is_local),
            5..7 => history.delete(is_local),
            7 => history.flush(is_local),
            8 if history.is_squeezed => {
                history.set_disk(disk);
                history.is_squeezed = false;
            }
            8 | 9 => history.squeeze(),
            _ => {
                let lost;
                (history.node, lost) = history.node.restart();
                if history.has_peers {
                    for write in lost {
                        history.write(write, false);
                    }
                }
            }
        }
        if history.fits() {
            history.await_writes();
        }
    }
    history.node.restart();
}

#[test]
fn writes_go_on_while_the_data_fits() {
    (0..16).for_each(run);
}

/// The data is near its limit at a restart, and writes follow at once.
#[test]
fn a_quota_is_found_again_at_a_restart() {
    [70_496, 70_852].into_iter().for_each(run);
}

/// Peers add more than fits under a quota, the node restarts, and they delete until the rest fits.
#[test]
fn restarts_of_an_overfull_node_leave_its_snapshot_s_space() {
    [70_329, 80_123, 80_275].into_iter().for_each(run);
}

/// Peers fill half of the disk with small keys, the node restarts, and they delete.
#[test]
fn deletes_of_small_keys_leave_the_snapshot_s_space() {
    [90_084, 90_705, 90_755].into_iter().for_each(run);
}

/// The state grows while the journal is too slow to reach its next segment, at which it would probe.
#[test]
fn writers_wait_for_a_probe_that_they_have_outrun() {
    let folder = folder();
    modelled_disk::set(folder.path(), Disk { bytes: 1 << 40, quota: 32 << 20, is_shared: false });
    let mut node = Node::start(folder.path(), Vec::new(), 0);
    assert!(!node.journal.space().has_quota());
    while !node.journal.space().awaits_probe() {
        node.bytes += 100_000;
        node.publish();
        assert!(node.bytes < 14 << 20, "more than fits under the quota");
    }
    assert!(node.admits(true) && node.journal.space().has_quota());
}

#[test]
fn a_sparse_spare_file_holds_no_space() {
    let folder = folder();
    let spare = std::fs::File::create(folder.path().join(directory::SPARE_FILE)).unwrap();
    spare.set_len(8 << 20).unwrap();
    let is_sparse = fs4::FileExt::allocated_size(&spare).unwrap() == 0;
    assert_eq!(usage::Usage::read(folder.path()).spare, if is_sparse { 0 } else { 8 << 20 });
    usage::resize_spare(folder.path(), 8 << 20).unwrap();
    let is_allocated = fs4::FileExt::allocated_size(&spare).unwrap() >= 8 << 20;
    assert_eq!(usage::Usage::read(folder.path()).spare == 8 << 20, is_allocated);
}

/// `QUORUMOR_TEST_SEED` sets the first of 1,000 seeds.
#[test]
#[ignore = "takes minutes"]
fn writes_go_on_for_minutes() {
    let first = std::env::var("QUORUMOR_TEST_SEED").map_or(1_000, |it| it.parse().unwrap());
    let run_both = |seed| [run, cluster_tests::run].into_iter().for_each(|run| run(seed));
    let failed =
        (first..first + 1_000).filter(|seed| std::panic::catch_unwind(|| run_both(*seed)).is_err());
    assert_eq!(failed.collect::<Vec<_>>(), [0; 0]);
}
