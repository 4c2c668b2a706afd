//! Seeded histories of three such nodes, whose clients all write, with values of up to 1/32 of a disk. The nodes have
//! disks of their own or share one. Their writes reach each other late, and not at all during a partition.
//!
//! - No write is refused while the data has fitted since the cluster was last whole.
//! - Linked nodes with disks of their own together add less than half a disk, plus one value each.
//! - However full the disks are, deletes make the cluster whole: all nodes take writes, and have the same data.

use std::collections::VecDeque;

use super::*;
use crate::storage::budget::Budget;

const NODES: usize = 3;

/// How many random events any wait may take.
const EVENTS_MAX: usize = 50_000;

struct Cluster<'a> {
    rng: fastrand::Rng,
    nodes: Vec<Node<'a>>,
    /// The writes that each node has yet to get from each other. A node writes only the keys with its own remainder.
    links: [[VecDeque<Write>; NODES]; NODES],
    /// The data that the clients have written, and its size.
    data: Cells,
    bytes: i64,
    disk: Disk,
    value_bytes_max: u32,
    next_key: u32,
    is_partitioned: bool,
    has_outgrown: bool,
}

impl Cluster<'_> {
    /// Returns how much data must fit. A shared disk needs room for three copies, their journals and one snapshot.
    fn fitting_bytes(&self) -> i64 {
        self.disk.bytes * if self.disk.is_shared { 13 } else { 40 } / 100
    }

    /// Lets one node work in the background, or receive from one peer.
    fn run_event(&mut self) {
        let (from, to) = (self.rng.usize(..NODES), self.rng.usize(..NODES));
        let node = &mut self.nodes[to];
        if from == to {
            node.step();
        }
        let count = if self.is_partitioned && from != to { 0 } else { self.rng.usize(..4) };
        for _ in 0..count {
            if node.journal.space().pressure() == Pressure::None
                && let Some(write) = self.links[from][to].pop_front()
            {
                node.merge(write);
            }
        }
    }

    fn run_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..EVENTS_MAX {
            if is_done(self) {
                return;
            }
            self.run_event();
        }
        panic!("no {what}: {:#?}", self.describe());
    }

    fn describe(&self) -> Vec<String> {
        self.nodes.iter().map(Node::describe).collect()
    }

    fn must_wait(&self, index: usize, adds_data: bool) -> bool {
        let space = self.nodes[index].journal.space();
        let bytes = |link: &VecDeque<Write>| link.iter().map(|(_, value)| size(*value)).sum();
        let under_way = self.links[index].iter().map(bytes).max().filter(|_| !self.is_partitioned);
        let is_share_used = space.budget().is_share_used(NODES, 0, under_way.unwrap_or(0));
        space.pressure() == Pressure::All
            || adds_data
                && (space.pressure() == Pressure::Growth || space.awaits_probe() || is_share_used)
    }

    /// Makes a client's write at the key's node. Returns false if it is refused, which a delete never is.
    fn write(&mut self, (key, value): Write) -> bool {
        let index = key as usize % NODES;
        self.run_until("end of a write's wait", |it| !it.must_wait(index, value.is_some()));
        if value.is_some() && self.nodes[index].journal.space().is_short() {
            assert!(self.has_outgrown, "node {index} refused: {:#?}", self.describe());
            return false;
        }
        self.nodes[index].merge((key, value));
        (0..NODES)
            .filter(|to| *to != index)
            .for_each(|to| self.links[index][to].push_back((key, value)));
        let old = match value {
            Some(_) => self.data.insert(key, (0, value)),
            None => self.data.remove(&key),
        };
        self.bytes += value.map_or(0, |_| size(value)) - old.map_or(0, |(_, old)| size(old));
        self.has_outgrown |= self.bytes > self.fitting_bytes();
        // Clients are faster than the links.
        if self.rng.bool() {
            self.run_event();
        }
        true
    }

    /// Adds keys at all nodes, until the data takes `bytes` or all refuse.
    fn grow(&mut self, bytes: i64) {
        let mut refusals = 0;
        while self.bytes < bytes && refusals < NODES {
            self.next_key += 1;
            let write = (self.next_key, Some(self.rng.u32(..=self.value_bytes_max)));
            refusals = if self.write(write) { 0 } else { refusals + 1 };
        }
    }

    fn shuffled_data(&mut self) -> Vec<Write> {
        let mut data = Vec::from_iter(self.data.iter().map(|(key, (_, value))| (*key, *value)));
        self.rng.shuffle(&mut data);
        data
    }

    fn overwrite(&mut self) {
        let mut bytes = self.rng.i64(0..2 * self.fitting_bytes());
        for write in self.shuffled_data().into_iter().cycle() {
            bytes -= size(write.1);
            if bytes < 0 || !self.write(write) {
                return;
            }
        }
    }

    /// Deletes until at most half of what fits is left, and waits for the cluster to be whole.
    fn cure(&mut self) {
        let bytes = self.rng.i64(0..self.fitting_bytes() / 2);
        for (key, _) in self.shuffled_data() {
            if self.bytes > bytes {
                self.write((key, None));
            }
        }
        let is_whole =
            |node: &Node<'_>| node.journal.is_open() && !node.journal.space().is_lacking();
        self.run_until("whole cluster", |it| {
            it.links.iter().flatten().all(VecDeque::is_empty) && it.nodes.iter().all(is_whole)
        });
        assert!(self.nodes.iter().all(|node| live(&node.cells) == live(&self.data)));
        self.has_outgrown = false;
    }

    /// Restarts a node. It gets back what it has lost before anything else.
    fn restart(&mut self) {
        let index = self.rng.usize(..NODES);
        let (mut node, lost) = self.nodes.remove(index).restart();
        lost.into_iter().for_each(|write| node.merge(write));
        self.nodes.insert(index, node);
    }
}

pub(super) fn run(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let folder = folder();
    let paths = Vec::from_iter((0..NODES).map(|index| folder.path().join(index.to_string())));
    let is_shared = rng.u8(..3) == 0;
    let bytes = if is_shared { rng.i64(24 << 20..48 << 20) } else { rng.i64(4 << 20..12 << 20) };
    let disk = Disk { bytes, quota: i64::MAX, is_shared };
    paths.iter().for_each(|path| modelled_disk::set(path, disk));
    let node_bytes = if is_shared { bytes / NODES as i64 } else { bytes };
    let mut cluster = Cluster {
        nodes: paths.iter().map(|path| Node::start(path, Vec::new(), 0)).collect(),
        links: Default::default(),
        data: Cells::new(),
        bytes: 0,
        disk,
        value_bytes_max: (node_bytes / rng.choice([32, 32, 128]).unwrap()) as u32,
        next_key: 0,
        is_partitioned: false,
        has_outgrown: false,
        rng,
    };
    for _ in 0..6 {
        let action = cluster.rng.u8(..8);
        eprintln!("cluster seed {seed}: action {action}, {disk:?}, {} B", cluster.bytes);
        match action {
            0 | 1 => cluster.grow(cluster.fitting_bytes() - size(Some(cluster.value_bytes_max))),
            2 => {
                let values = NODES as i64 * size(Some(cluster.value_bytes_max));
                let bytes_max = cluster.bytes.max(bytes / 2) + values;
                cluster.grow(2 * bytes);
                assert!(is_shared || cluster.bytes <= bytes_max, "{} B were added", cluster.bytes);
            }
            3 => {
                cluster.is_partitioned = true;
                cluster.grow(2 * bytes);
                cluster.is_partitioned = false;
                cluster.run_until("merge", |it| it.links.iter().flatten().all(VecDeque::is_empty));
            }
            4 | 5 => cluster.overwrite(),
            6 => cluster.restart(),
            _ => cluster.cure(),
        }
    }
    cluster.cure();
    cluster.nodes.into_iter().for_each(|node| drop(node.restart()));
}

#[test]
fn deletes_make_a_cluster_whole() {
    (0..6).for_each(run);
}

/// A node restarts, and the other two begin their snapshots before its first check.
#[test]
fn a_restarted_node_waits_for_its_siblings_snapshots() {
    (0..10).for_each(|_| run(600_349));
}

#[test]
fn a_node_fills_a_tenth_of_an_empty_disk_before_its_peers_confirm() {
    let budget = |state| Budget { total: 32 << 20, files: state, snapshot: state, state };
    let (tenth, limit) = ((32 << 20) / 10, budget(0).state_bytes_max());
    assert!(!budget(tenth).is_share_used(NODES, 0, tenth));
    assert!(budget(limit).is_share_used(NODES, 0, tenth));
    assert!(budget(0).is_share_used(NODES, tenth, 0), "requests in the log");
}
