//! What absent members left in released directories: orphans and the backlog in 0.4.0, late writes and tickets since 0.5.0.
//! `absences` and `late` in `fixtures/write.sh` have their history.

use tempfile::TempDir;

use crate::common::fixtures::{releases_from, unpacked};
use crate::common::fleet::{await_highest_level, await_mode, command, run};
use crate::common::{NodeProcess, eventually};

/// A fixture's name, flags and release.
type Layout = (&'static str, &'static [&'static str], &'static str);

const SHARDS: &[&str] = &["--shards=2", "--replicas=5"];
const REPLICATED: Layout = ("absences", &[], "0.4.0");
const PARTITIONED: Layout = ("sharded-absences", SHARDS, "0.4.0");

struct Upgraded {
    layout: Layout,
    nodes: Vec<NodeProcess>,
    directories: Vec<TempDir>,
}

impl Upgraded {
    /// Starts all nodes but the last, which is retired.
    fn start(layout: Layout) -> Self {
        let mut cluster = Self { layout, nodes: Vec::new(), directories: Vec::new() };
        (0..4).for_each(|_| cluster.start_next());
        for node in &cluster.nodes {
            await_mode(node, "strong");
            await_highest_level(node);
        }
        cluster
    }

    fn start_next(&mut self) {
        let name = format!("{}-{}", self.layout.0, self.nodes.len());
        let directory = unpacked(&format!("{}/{name}", self.layout.2));
        let data = format!("--data={}", directory.path().display());
        let peers: Vec<_> = self.nodes.iter().map(|node| node.listen).collect();
        self.nodes.push(NodeProcess::start_with(
            &name,
            &peers,
            &[self.layout.1, &[&data]].concat(),
        ));
        self.directories.push(directory);
    }

    /// Kills and restarts the node that has returned.
    fn crash(&mut self) {
        self.nodes[3].kill();
        self.nodes[3].start_again(&[]);
        await_mode(&self.nodes[3], "strong");
    }

    fn assert_reply(&self, request: &str, reply: &str) {
        for node in &self.nodes {
            let got = node.ask(&request.split(' ').collect::<Vec<_>>()).text();
            assert_eq!(got, reply, "{request} at {}", node.name());
        }
    }
}

/// One set-aside and four pending orphans all wait for `--apply`, which applies each once.
fn orphans_survive(layout: Layout) {
    let mut cluster = Upgraded::start(layout);
    cluster.crash();
    let listed = run(&cluster.nodes[3], &["orphans"]);
    assert_eq!(listed.matches("not applied").count(), 5, "{listed}");
    cluster.assert_reply("MGET {p}string {p}count", "nil 100");
    eventually("the others to report them", || {
        run(&cluster.nodes[0], &["status"]).contains("5 writes set aside").then_some(())
    });

    for (applied, popped) in [(4, "a b"), (0, "nil")] {
        let done = command(&cluster.nodes[3], &["orphans", "--apply"]);
        let expected =
            format!("skipped \"conflict\": it has a newer write\n{applied} orphans applied\n");
        assert_eq!((done.status.code(), done.stdout), (Some(7), expected), "{}", done.stderr);
        cluster.assert_reply("MGET {p}string {p}count", "v 105");
        cluster.assert_reply("GET conflict", "strong");
        assert_eq!(cluster.nodes[0].ask(&["LPOP", "{p}list", "9"]).text(), popped);
        cluster.crash();
    }
    assert_eq!(
        run(&cluster.nodes[3], &["orphans", "--apply", "--overwrite"]),
        "1 orphan applied\n"
    );
    cluster.assert_reply("GET conflict", "offline");
    assert_eq!(run(&cluster.nodes[3], &["orphans"]), "no orphans at this peer\n");
}

#[test]
fn stored_orphans_survive() {
    orphans_survive(REPLICATED);
}

#[test]
fn stored_orphans_survive_with_shards() {
    orphans_survive(PARTITIONED);
}

/// The retired member's own writes are set aside. Those that 0.4.0 applied as another member's do not count again.
fn backlog_survives(layout: Layout) {
    let mut cluster = Upgraded::start(layout);
    let backlog = &cluster.nodes[0].status()["backlog"];
    let name = format!("{}-4", layout.0);
    let mut members = backlog["members"].as_array().unwrap().iter();
    assert!(members.any(|it| it["name"] == name && it["past"] == false), "{backlog}");
    cluster.assert_reply("GET visits", "5");
    assert_eq!(cluster.nodes[0].ask(&["LPOP", "applied"]).text(), "a");

    cluster.start_next();
    await_mode(&cluster.nodes[4], "strong");
    eventually("the late writes", || {
        (run(&cluster.nodes[4], &["orphans"]).matches("not applied").count() == 2).then_some(())
    });
    assert_eq!(run(&cluster.nodes[4], &["orphans", "--apply"]), "2 orphans applied\n");
    cluster.assert_reply("MGET late visits deleted conflict", "v 7 nil strong");
    cluster.assert_reply("LRANGE applied 0 -1", "b");
    assert_eq!(run(&cluster.nodes[4], &["orphans"]), "no orphans at this peer\n");
}

#[test]
fn a_member_returns_from_the_backlog() {
    backlog_survives(REPLICATED);
}

#[test]
fn a_member_returns_from_the_backlog_with_shards() {
    backlog_survives(PARTITIONED);
}

/// The log's late and forwarded writes count once, also when the retired member brings some of them again.
fn late_writes_survive(layout: Layout) {
    let mut cluster = Upgraded::start(layout);
    cluster.assert_reply("MGET late visits deleted conflict", "nil 115 nil strong");
    assert_eq!(cluster.nodes[0].ask(&["LPOP", "merged"]).text(), "a");
    // No stored ticket may pass for that of a new write.
    for (length, node) in (5..).zip(&cluster.nodes) {
        assert_eq!(node.ask(&["RPUSH", "forwarded", "new"]).text(), length.to_string());
    }

    cluster.start_next();
    await_mode(&cluster.nodes[4], "strong");
    eventually("the late writes", || {
        (cluster.nodes[4].ask(&["MGET", "late", "visits"]).text() == "v 117").then_some(())
    });
    cluster.assert_reply("MGET late visits deleted conflict", "v 117 nil strong");
    cluster.assert_reply("LRANGE merged 0 -1", "b");
    cluster.assert_reply("LRANGE forwarded 0 -1", "0 1 2 3 new new new new");
    for node in &cluster.nodes {
        assert_eq!(run(node, &["orphans"]), "no orphans at this peer\n");
    }
}

#[test]
fn late_writes_and_tickets_survive() {
    releases_from("0.5.0").for_each(|it| late_writes_survive(("late", &[], it)));
}

#[test]
fn late_writes_and_tickets_survive_with_shards() {
    releases_from("0.5.0").for_each(|it| late_writes_survive(("sharded-late", SHARDS, it)));
}
