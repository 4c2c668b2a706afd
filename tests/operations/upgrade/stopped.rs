//! Clusters that were stopped under an earlier release, while one member was behind. `behind`, `limits` and `away` in
//! `fixtures/write.sh` have their history.

use tempfile::TempDir;

use crate::common::fixtures::unpacked;
use crate::common::fleet::{await_highest_level, await_mode, run, switch};
use crate::common::{NodeProcess, eventually};

/// Three members, of which the last returns after the others.
struct Stopped {
    release: &'static str,
    name: &'static str,
    nodes: Vec<NodeProcess>,
    directories: Vec<TempDir>,
}

impl Stopped {
    /// Starts two members. The third holds them at the lowest level of this build, though it has declared a lower one.
    fn start(release: &'static str, name: &'static str, mode: &str) -> Self {
        let mut cluster = Self { release, name, nodes: Vec::new(), directories: Vec::new() };
        (0..2).for_each(|_| cluster.start_next());
        for node in &cluster.nodes {
            await_mode(node, mode);
            assert_eq!(node.status()["wire"]["level"], super::OLD_LEVEL);
        }
        cluster
    }

    fn start_next(&mut self) {
        let name = format!("{}-{}", self.name, self.nodes.len());
        let directory = unpacked(&format!("{}/{name}", self.release));
        let data = format!("--data={}", directory.path().display());
        let peers: Vec<_> = self.nodes.iter().map(|node| node.listen).collect();
        self.nodes.push(NodeProcess::start_with(&name, &peers, &[&data]));
        self.directories.push(directory);
    }

    fn ask(&self, at: usize, request: &str) -> String {
        self.nodes[at].ask(&Vec::from_iter(request.split(' '))).text()
    }

    fn await_reply(&self, at: usize, request: &str, reply: &str) {
        let what = format!("{request} to be {reply} at {}", self.nodes[at].name());
        eventually(&what, || (self.ask(at, request) == reply).then_some(()));
    }

    /// Waits until all members hold the same cells, and checks that none had to be repaired for that.
    fn assert_converged(&self) {
        self.nodes.iter().for_each(await_highest_level);
        run(&self.nodes[0], &["status", "--wait-converged=30s"]);
        for node in &self.nodes {
            let status = node.status();
            assert!(status["damage"] == 0 && status["rebuilds"] == 0, "{status}");
            assert_eq!(status["strong"]["orphans"], 0);
        }
    }
}

/// The voter executes the slots that it has missed. By other rules it would write other cells than its peers have.
fn a_voter_replays_the_log_of(release: &'static str, error: &str, has_chain: bool) {
    let mut cluster = Stopped::start(release, "behind", "strong");
    cluster.await_reply(0, "GET last", "v");
    assert_eq!(cluster.ask(0, "INCR counter"), "2");
    cluster.start_next();
    cluster.assert_converged();
    for at in 0..3 {
        assert_eq!(cluster.ask(at, "MGET counted counter"), "2 2");
        assert_eq!(cluster.ask(at, "EXISTS set hash beside"), "3");
        assert!(cluster.ask(at, "GET error").contains(error), "{}", cluster.ask(at, "GET error"));
        assert_eq!(cluster.ask(at, "EXISTS chain") == "1", has_chain);
    }
}

#[test]
fn a_voter_replays_the_log_of_0_2_0() {
    a_voter_replays_the_log_of("0.2.0", "trailing characters", true);
}

#[test]
fn a_voter_replays_the_log_of_0_3_0() {
    a_voter_replays_the_log_of("0.3.0", "not valid JSON", true);
}

#[test]
fn a_voter_replays_the_log_of_0_4_0() {
    a_voter_replays_the_log_of("0.4.0", "not valid JSON", false);
}

#[test]
fn a_voter_replays_the_log_of_0_5_0() {
    a_voter_replays_the_log_of("0.5.0", "not valid JSON", false);
}

/// The disks were small, so the log's entries limit their writes. The voter discards the same one on a large disk.
#[test]
fn a_voter_replays_the_limits_of_0_12_0() {
    let mut cluster = Stopped::start("0.12.0", "limits", "strong");
    cluster.start_next();
    cluster.assert_converged();
    for at in 0..3 {
        assert_eq!(cluster.ask(at, "MGET small last"), "v v");
        assert_eq!(cluster.ask(at, "EXISTS large"), "0");
    }
}

fn an_absent_member_of_0_2_0_merges_its_writes(mode: &str) {
    let mut cluster = Stopped::start("0.2.0", "away", "eventual");
    if mode == "strong" {
        switch(&cluster.nodes[0], &["strong", "--without=away-2"]);
    }
    assert_eq!(cluster.ask(0, "INCRBY visits 10"), "110");
    assert_eq!(cluster.ask(0, "HSET hash b 2"), "1");
    // In eventual mode, the last of these writes has a higher stamp than the member's.
    (0..50).for_each(|_| assert_eq!(cluster.ask(0, "SET conflict online"), "OK"));
    cluster.start_next();
    for at in 0..3 {
        cluster.await_reply(at, "MGET late visits conflict", "v 115 online");
        cluster.await_reply(at, "LRANGE list 0 -1", "a b");
        cluster.await_reply(at, "HMGET hash a b", "1 2");
        cluster.await_reply(at, "SCARD set", "2");
        cluster.await_reply(at, "EXISTS deleted", "0");
    }
    cluster.assert_converged();
}

#[test]
fn an_absent_member_of_0_2_0_merges_its_writes_in_eventual_mode() {
    an_absent_member_of_0_2_0_merges_its_writes("eventual");
}

#[test]
fn an_absent_member_of_0_2_0_merges_its_writes_after_a_switch_without_it() {
    an_absent_member_of_0_2_0_merges_its_writes("strong");
}
