//! Tests in which an operator restarts, replaces and reconfigures simulated nodes that run with default settings. Other
//! test files share the `Fleet` harness.
//!
//! *The flag* is a machine's `--consistency`. A *visitor* is a member that joins briefly and is then switched off.

use super::*;
use crate::protocol::lifecycle::folding::FOLD_INTERVAL;
use crate::protocol::lifecycle::roster::Site;
use crate::protocol::lifecycle::startup::Launch;
use crate::protocol::model::config::{HESITATION, INTERVAL_DEFAULT};

/// A set of machines, each of which runs one node of `cluster`. A wiped machine gets a new node, with a new identity.
/// Methods of `Fleet` take a machine's index, and those of `Cluster` a node's. The two can differ.
pub(super) struct Fleet {
    pub(super) cluster: Cluster,
    /// The node that each machine runs.
    pub(super) nodes: Vec<usize>,
    /// The flag of each machine's next start.
    pub(super) flags: Vec<Option<Mode>>,
    /// The start time that each machine reports, if any. Members that first reported an earlier time are preferred as
    /// voters.
    pub(super) started: Vec<u64>,
    /// Whether the nodes have no data directory, so that every stop wipes them.
    in_memory: bool,
    backlog_size: Option<usize>,
    /// How many keys `assert_healthy_in` has written. It deletes every third key after writing it.
    keys_written: usize,
}

impl Fleet {
    /// Starts `size` machines with `flag`, each once the previous one is ready.
    pub(super) fn new(size: usize, flag: Option<Mode>) -> Self {
        let in_memory = false;
        Self::with_options(size, flag, in_memory, None)
    }

    /// Like `new`, with a `--backlog-size` in bytes.
    pub(super) fn with_backlog(size: usize, flag: Option<Mode>, backlog_size: usize) -> Self {
        let in_memory = false;
        Self::with_options(size, flag, in_memory, Some(backlog_size))
    }

    fn with_options(
        size: usize,
        flag: Option<Mode>,
        in_memory: bool,
        backlog_size: Option<usize>,
    ) -> Self {
        let cluster = Cluster::partly_started(0, 0, |config| {
            // These are the settings of a server with configured peers.
            config.name = format!("node-{}", config.node.0);
            (config.interval, config.hesitates) = (INTERVAL_DEFAULT, Some(HESITATION));
            config.alone_after = None;
        });
        let mut fleet = Self {
            cluster,
            nodes: Vec::new(),
            flags: Vec::new(),
            started: Vec::new(),
            in_memory,
            backlog_size,
            keys_written: 0,
        };
        (0..size).for_each(|_| fleet.add(flag));
        fleet
    }

    /// Starts a new machine, and waits until it is ready.
    pub(super) fn add(&mut self, flag: Option<Mode>) {
        self.add_without_waiting(flag);
        self.await_ready(self.nodes.len() - 1);
    }

    fn add_without_waiting(&mut self, flag: Option<Mode>) {
        let node = self.new_identity();
        self.nodes.push(node);
        self.flags.push(flag);
        self.start(self.nodes.len() - 1);
    }

    /// Adds `visitors` new machines, shuts them down, and waits until the voter set has had time to shrink.
    fn host_visitors(&mut self, visitors: usize, mode: Mode) {
        let size = self.nodes.len();
        (0..visitors).for_each(|_| self.add(None));
        self.assert_healthy_in(mode);
        (size..size + visitors).for_each(|machine| self.shut_down(machine));
        self.nodes.truncate(size);
        self.flags.truncate(size);
        self.cluster.advance(Duration::from_secs(14));
    }

    /// Lets the running members retire the absent ones, after 5 s instead of days. Each of the machines in `writers`
    /// deletes a key to bring that about.
    pub(super) fn retire_absent_members(&mut self, writers: &[usize]) {
        let set_retire_after = |cluster: &mut Cluster, timeout| {
            for shard in cluster.shards.iter_mut().flatten() {
                shard.state_mut().config_mut().retire_after = timeout;
            }
        };
        let usual = self.shard(writers[0]).config().retire_after;
        set_retire_after(&mut self.cluster, Duration::from_secs(5));
        // Members retire an absent peer only if it blocks the collection of a tombstone.
        for node in writers.iter().map(|machine| self.nodes[*machine]) {
            self.cluster.write(node, "gone", "soon");
            let token = self.cluster.submit_delete(node, &[b"gone"]);
            self.cluster.await_reply(token);
        }
        self.cluster.advance(Duration::from_secs(30));
        set_retire_after(&mut self.cluster, usual);
    }

    /// Adds a stopped node with an empty disk to the cluster, and returns its index.
    fn new_identity(&mut self) -> usize {
        self.cluster.shards.push(None);
        self.cluster.disks.push(Vec::new());
        self.cluster.shards.len() - 1
    }

    pub(super) fn shard(&self, machine: usize) -> &Shard {
        self.cluster.shard(self.nodes[machine])
    }

    pub(super) fn start(&mut self, machine: usize) {
        let address = ([127, 0, 0, 1], 7400 + machine as u16).into();
        // `directory` is the hash of the data directory's path. Any constant will do.
        let site = Site { address, directory: (!self.in_memory).then_some(1) };
        // These are the settings of an unpartitioned node that folds at the usual interval, and does not announce how
        // it runs scripts (`dialect`).
        let launch = Launch {
            site,
            started_at: self.started.get(machine).copied().map(WallTime),
            referral: None,
            consistency_flag: self.flags[machine],
            initial_voter_count: Some(3),
            is_data_shard: false,
            fold_interval: Some(FOLD_INTERVAL),
            backlog_size: self.backlog_size,
            entropy: [0; 32],
            dialect: None,
        };
        self.cluster.launches.insert(self.nodes[machine], launch);
        self.cluster.start(self.nodes[machine]);
    }

    /// Stops a machine without announcing a shutdown. It keeps its data directory, if it has one.
    pub(super) fn crash(&mut self, machine: usize) {
        self.cluster.stop(self.nodes[machine]);
        if self.in_memory {
            self.nodes[machine] = self.new_identity();
        }
    }

    /// Like `crash`, but the machine loses its data directory, and next starts as a new node.
    pub(super) fn crash_and_wipe(&mut self, machine: usize) {
        self.cluster.stop(self.nodes[machine]);
        self.nodes[machine] = self.new_identity();
    }

    /// Stops a machine as Ctrl-C does: it first announces a clean stop. Its peers then count it as resting, and leave
    /// it out when they count a majority of the running members. The voters' quorum is not affected.
    pub(super) fn shut_down(&mut self, machine: usize) {
        self.cluster
            .step(self.nodes[machine], |shard, now, output| shard.announce_shutdown(now, output));
        self.cluster.advance(Duration::from_millis(20));
        self.crash(machine);
    }

    /// Waits until these machines are in `mode`.
    pub(super) fn await_mode(&mut self, machines: &[usize], mode: Mode, within: Duration) {
        let deadline = self.cluster.now + within;
        while machines.iter().any(|it| self.shard(*it).ledger().mode() != mode) {
            assert!(self.cluster.now < deadline, "not {mode}: {:#?}", self.cluster.status());
            self.cluster.advance(Duration::from_millis(10));
        }
    }

    pub(super) fn await_ready(&mut self, machine: usize) {
        let node = self.nodes[machine];
        let deadline = self.cluster.now + Duration::from_secs(20);
        while let Some(why) = self.cluster.shard(node).unready_reason(self.cluster.now) {
            assert!(self.cluster.now < deadline, "node {node}: {why}: {:?}", self.cluster.status());
            self.cluster.advance(Duration::from_millis(10));
        }
    }

    /// Crashes one machine, starts it with `flag`, and returns as soon as it is ready.
    pub(super) fn restart(&mut self, machine: usize, flag: Option<Mode>) {
        self.crash(machine);
        self.start_with_flag(machine, flag);
    }

    /// Like `restart`, but the machine loses its data directory.
    fn restart_wiped(&mut self, machine: usize, flag: Option<Mode>) {
        self.crash_and_wipe(machine);
        self.start_with_flag(machine, flag);
    }

    fn start_with_flag(&mut self, machine: usize, flag: Option<Mode>) {
        self.flags[machine] = flag;
        self.start(machine);
        self.await_ready(machine);
    }

    /// Crashes all machines, starts them with `flag`, and waits until they are ready.
    pub(super) fn restart_together(&mut self, flag: Option<Mode>) {
        let machines = 0..self.nodes.len();
        machines.clone().for_each(|machine| self.crash(machine));
        self.flags.fill(flag);
        machines.clone().for_each(|machine| self.start(machine));
        machines.for_each(|machine| self.await_ready(machine));
    }

    /// Runs `quorumor mode` at a machine, and asserts that it succeeds.
    pub(super) fn switch_mode(&mut self, machine: usize, to: Mode) {
        let outcome = self.cluster.switch(self.nodes[machine], to);
        assert!(matches!(outcome, Switched::Done { .. } | Switched::Already { .. }), "{outcome:?}");
    }

    /// Asserts that the cluster settles in `mode`, accepts writes at every machine, has the keys that earlier calls of
    /// this method wrote, and lists no stopped node as an active member or a voter.
    pub(super) fn assert_healthy_in(&mut self, mode: Mode) {
        self.cluster.advance(Duration::from_secs(5));
        for &node in &self.nodes {
            let shard = self.cluster.shard(node);
            assert_eq!((shard.ledger().mode(), shard.mode()), (mode, mode), "node {node}");
            assert_eq!(shard.roster().active_members().count(), self.nodes.len());
            let voters = shard.strong_status().voters;
            assert!(voters.iter().all(|voter| voter.up), "{voters:?}");
            let key = self.keys_written.to_string();
            self.cluster.write(node, &key, &key);
            if self.keys_written.is_multiple_of(3) {
                let token = self.cluster.submit_delete(node, &[key.as_bytes()]);
                assert!(self.cluster.await_reply(token).is_written());
            }
            self.keys_written += 1;
        }
        self.cluster.converge();
        for key in 0..self.keys_written {
            let node = self.nodes[key % self.nodes.len()];
            let expected = (!key.is_multiple_of(3)).then(|| key.to_string());
            assert_eq!(self.cluster.read(node, &key.to_string()), expected);
        }
    }
}

/// Replacing the third node again and again leaves three voters and nothing that blocks collection.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn replaced_nodes_neither_vote_nor_block_collection() {
    for mode in [Mode::Eventual, Mode::Strong] {
        let mut fleet = Fleet::new(3, None);
        fleet.switch_mode(0, mode);
        for _ in 0..4 {
            fleet.restart_wiped(2, None);
            fleet.assert_healthy_in(mode);
        }
        assert_eq!(
            fleet.shard(0).strong_status().voters.len(),
            if mode == Mode::Strong { 3 } else { 0 }
        );
        fleet.cluster.run_until("collection", |cluster| cluster.shard(0).store().tombstones() == 0);
    }
}

/// A member crashes, and a new node starts at another address. In strong mode it replaces the crashed voter, which is
/// retired. In eventual mode it replaces no member, since an unreachable member may be accepting writes.
#[test]
fn a_newcomer_elsewhere_replaces_only_a_dead_voter() {
    for (mode, members) in [(Mode::Eventual, 4), (Mode::Strong, 3)] {
        let mut fleet = Fleet::new(3, Some(mode));
        fleet.assert_healthy_in(mode);
        fleet.crash(2);
        fleet.add(None);
        fleet.cluster.converge();
        assert_eq!(fleet.shard(0).roster().active_members().count(), members);
        fleet.start(2);
        fleet.assert_healthy_in(mode);
    }
}

/// A newcomer on the minority side retires no voter.
#[test]
fn a_newcomer_without_a_quorum_replaces_nobody() {
    let mut fleet = Fleet::new(3, Some(Mode::Strong));
    fleet.assert_healthy_in(Mode::Strong);
    (0..2).for_each(|it| fleet.crash(it));
    fleet.add_without_waiting(None);
    fleet.cluster.advance(Duration::from_secs(20));
    assert_eq!(fleet.shard(3).roster().active_members().count(), 4);
}

/// A new node that loses its only peer before it has the data does not turn ready.
#[test]
fn a_new_node_that_loses_its_only_peer_is_not_ready() {
    let in_memory = true;
    let mut fleet = Fleet::with_options(2, None, in_memory, None);
    fleet.assert_healthy_in(Mode::Eventual);
    fleet.crash_and_wipe(1);
    fleet.cluster.network = Box::new(|_, _, envelope| {
        if envelope.message.brings_writes() { TestDelivery::Lost } else { TestDelivery::Arrives }
    });
    fleet.start(1);
    fleet.cluster.advance(Duration::from_secs(1));
    fleet.crash_and_wipe(0);
    fleet.cluster.advance(Duration::from_secs(20));
    assert!(fleet.shard(1).unready_reason(fleet.cluster.now).is_some());
}

/// Random operator actions lose no write and never leave the cluster stuck.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn random_operator_actions_lose_nothing() {
    (0..16).for_each(run_random_actions);
}

/// The same on more seeds.
#[test]
#[ignore = "takes minutes"]
fn random_operator_actions_on_many_seeds_for_minutes() {
    (16..300).for_each(run_random_actions);
}

/// Runs eight random actions of an operator, and checks the cluster after each.
#[allow(clippy::disallowed_macros, reason = "a failure shows the seed and its actions")]
fn run_random_actions(seed: u64) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let flags = [None, Some(Mode::Eventual), Some(Mode::Strong)];
    // The flag that last changed the mode, and the mode that the cluster should be in.
    let mut last_flag = flags[rng.usize(..3)];
    let mut mode = last_flag.unwrap_or_default();
    let size = rng.usize(3..=6);
    let in_memory = rng.u8(..3) == 0;
    let mut fleet = Fleet::with_options(size, last_flag, in_memory, None);
    fleet.assert_healthy_in(mode);
    for _ in 0..8 {
        let mut order: Vec<_> = (0..size).collect();
        rng.shuffle(&mut order);
        let (action, flag, machine) = (rng.u8(..12), flags[rng.usize(..3)], order[0]);
        eprintln!("seed {seed}: action {action}, {flag:?}, {order:?}, in {mode} mode");
        match action {
            0..=2 => {
                // All machines restart with `flag`: together, in turn, or in turn with wiped directories.
                if action == 0 && !fleet.in_memory {
                    fleet.restart_together(flag)
                } else if action == 2 {
                    order.iter().for_each(|it| fleet.restart_wiped(*it, flag))
                } else {
                    order.iter().for_each(|it| fleet.restart(*it, flag))
                }
                if let Some(changed) = flag.filter(|_| flag != last_flag) {
                    (mode, last_flag) = (changed, flag);
                }
            }
            3 => fleet.restart_wiped(machine, fleet.flags[machine]),
            4 => {
                mode = flag.unwrap_or(Mode::Strong);
                fleet.switch_mode(machine, mode);
            }
            5 => {
                // A majority of the machines is lost, returns with its old data, and is then wiped.
                let lost = &order[rng.usize(1..=(size - 1) / 2)..];
                lost.iter().for_each(|it| fleet.crash(*it));
                // The survivors may include most of the voters, and then need no `quorumor recover`.
                if !fleet.shard(machine).has_working_majority() {
                    mode = flag.unwrap_or(mode);
                    fleet.cluster.recover_to(fleet.nodes[machine], mode);
                }
                lost.iter().for_each(|it| fleet.start(*it));
                fleet.cluster.advance(Duration::from_secs(10));
                lost.iter().for_each(|it| fleet.restart_wiped(*it, fleet.flags[*it]));
            }
            6 => {
                // Switch to the other mode and back, as `compare --attach` does.
                let other = if mode == Mode::Strong { Mode::Eventual } else { Mode::Strong };
                [other, mode].into_iter().for_each(|to| fleet.switch_mode(machine, to));
            }
            // The remaining actions need data directories.
            _ if fleet.in_memory => {}
            7 => {
                // Visitors come and go, and one machine is off for long enough to be retired.
                fleet.host_visitors(rng.usize(1..=4), mode);
                fleet.shut_down(machine);
                fleet.retire_absent_members(&order[1..2]);
                fleet.start(machine);
                fleet.await_ready(machine);
            }
            8 => {
                // All machines shut down, and start in another order.
                order.iter().for_each(|it| fleet.shut_down(*it));
                rng.shuffle(&mut order);
                order.iter().for_each(|it| fleet.start(*it));
                order.iter().for_each(|it| fleet.await_ready(*it));
            }
            9 => {
                // One machine is switched off for long, and the others toggle the flag meanwhile.
                let to =
                    if last_flag == Some(Mode::Strong) { Mode::Eventual } else { Mode::Strong };
                fleet.crash(machine);
                order[1..].iter().for_each(|it| fleet.shut_down(*it));
                fleet.flags.fill(Some(to));
                order[1..].iter().for_each(|it| fleet.start(*it));
                fleet.await_mode(&order[1..], to, Duration::from_secs(12));
                (mode, last_flag) = (to, Some(to));
                fleet.retire_absent_members(&order[1..2]);
                fleet.start(machine);
                fleet.await_ready(machine);
            }
            10 => {
                // A machine is given an old copy of its directory.
                let copy = fleet.cluster.disks[fleet.nodes[machine]].clone();
                fleet.assert_healthy_in(mode);
                fleet.shut_down(machine);
                fleet.cluster.disks[fleet.nodes[machine]] = copy;
                fleet.start(machine);
                fleet.await_ready(machine);
            }
            _ => {
                // A machine is wiped, and then gets its old directory back. The interim node is retired.
                let old = fleet.nodes[machine];
                fleet.restart_wiped(machine, fleet.flags[machine]);
                fleet.assert_healthy_in(mode);
                fleet.crash(machine);
                let node = Cluster::id(std::mem::replace(&mut fleet.nodes[machine], old));
                fleet.cluster.request(fleet.nodes[order[1]], Request::Retire { node });
                fleet.start(machine);
                fleet.await_ready(machine);
            }
        }
        fleet.assert_healthy_in(mode);
    }
}

/// A node reports that it is ready while it waits for enough members to begin strong mode, so that the operator starts
/// the next one. Once they are there, it must be unready until it votes, or an operator could stop another voter too
/// early.
#[test]
fn a_node_that_waited_for_strong_mode_is_ready_again_only_as_a_voter() {
    let mut fleet = Fleet::new(2, Some(Mode::Strong));
    fleet.cluster.advance(Duration::from_secs(5));
    fleet.add_without_waiting(Some(Mode::Strong));
    let mut was_unready = false;
    while fleet.shard(0).ledger().mode() != Mode::Strong {
        was_unready |= fleet.shard(0).unready_reason(fleet.cluster.now).is_some();
        assert!(fleet.cluster.now.since(Time::START) < Duration::from_secs(30), "no strong mode");
        fleet.cluster.advance(Duration::from_micros(200));
    }
    assert!(was_unready);
    (0..3).for_each(|machine| fleet.await_ready(machine));
    fleet.crash(0);
    fleet.cluster.write(fleet.nodes[1], "key", "value");
}
