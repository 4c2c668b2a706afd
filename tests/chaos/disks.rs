//! Disks that are full, and disks that fail.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{NodeProcess, Reply, eventually, finish, quorumor};
use crate::site::Site;
use crate::{agree, nemesis, sealed};

/// The disk that is filled.
const DISK_BYTES: usize = 64 << 20;

/// How long one of these tests takes, at most.
const TAKES: Duration = Duration::from_secs(60);

/// Within what time writes are taken again when there is room again.
const REOPENED_WITHIN: Duration = Duration::from_secs(10);

/// Values that fill journals.
const VALUE_BYTES: usize = 48 * 1024;

/// Clients that load a disk.
const CLIENTS: usize = 4;

/// What must be shown under each key: the value acknowledged last, or one of those after it of which
/// nobody knows.
type Expected = BTreeMap<String, Vec<String>>;

/// Whether a write is refused only until a snapshot has made room: a disk that is full or being caught up with, and
/// not one that has failed.
pub(crate) fn refuses_for_now(text: &str) -> bool {
    text.starts_with("MISCONF")
        && (text.contains("no space") || text.contains("brought up to date"))
}

/// Adds long values until they are refused; answers what is expected under each key, and why
/// writes are refused.
fn write_until_refused(node: &NodeProcess) -> (Expected, String) {
    let door = node.resp;
    let clients = (0..CLIENTS).map(|client| {
        thread::spawn(move || {
            let mut expected = Expected::new();
            let mut line = crate::common::Client::connect(door);
            for number in 0.. {
                let key = format!("load{client}.{number}");
                let value = format!("{number}{}", ".".repeat(VALUE_BYTES));
                match line.ask(&["SET", &key, &value]) {
                    // The node does not claim what it could not make durable.
                    Reply::Error(text) if text.starts_with("UNKNOWN") => {
                        expected.insert(key, vec![String::new(), value]);
                    }
                    Reply::Error(text) => return (expected, text),
                    reply => {
                        assert_eq!(reply, Reply::Simple("OK".into()));
                        expected.insert(key, vec![value]);
                    }
                }
            }
            unreachable!("numbers do not end")
        })
    });
    let clients: Vec<_> = clients.collect();
    let mut all = Expected::new();
    let mut why = String::new();
    for client in clients {
        let (expected, text) = client.join().expect("no panic");
        all.extend(expected);
        why = text;
    }
    (all, why)
}

fn shows(node: &NodeProcess, expected: &Expected) {
    for (key, values) in expected {
        let shown = match node.ask(&["GET", key]) {
            Reply::Bulk(text) => text,
            Reply::Nothing => String::new(),
            other => panic!("GET {key} answered {other:?}"),
        };
        let head = |text: &String| text.trim_end_matches('.').to_owned();
        let heads: Vec<String> = values.iter().map(head).collect();
        assert!(values.contains(&shown), "{key} is {}, not of {heads:?}", head(&shown));
    }
}

/// What goes on while a node takes no writes: it reads, and hears of the writes of others.
fn goes_on(full: &NodeProcess, other: &NodeProcess, expected: &mut Expected, round: &str) {
    for (key, values) in expected.iter().filter(|(_, values)| values.len() == 1) {
        assert_eq!(full.ask(&["GET", key]), Reply::Bulk(values[0].clone()), "{key}");
    }
    assert!(matches!(full.ask(&["DBSIZE"]), Reply::Integer(_)));
    let key = format!("elsewhere-{round}");
    assert_eq!(other.ask(&["SET", &key, "yes"]), Reply::Simple("OK".into()));
    eventually("a write of a peer to be readable at a node without room", || {
        (full.ask(&["GET", &key]) == Reply::Bulk("yes".into())).then_some(())
    });
    expected.insert(key, vec!["yes".to_owned()]);
}

/// Waits until writes are taken again; how long that took.
fn reopened(node: &NodeProcess, expected: &mut Expected, round: &str) -> Duration {
    let began = Instant::now();
    let key = format!("after-{round}");
    eventually("writes to be taken again", || match node.client().try_ask(&["SET", &key, "yes"]) {
        Ok(Reply::Simple(_)) => Some(()),
        Ok(Reply::Error(text)) => {
            assert!(text.starts_with("MISCONF") || text.starts_with("UNKNOWN"), "{text}");
            None
        }
        Ok(other) => panic!("{other:?}"),
        Err(_) => None,
    });
    expected.insert(key, vec!["yes".to_owned()]);
    began.elapsed()
}

/// On a full disk writes are refused with the reason, reads and gossip go on, and when there is room
/// again writes are taken again; nothing that was acknowledged is lost.
#[test]
fn full() {
    sealed::run(TAKES, || {
        let site = Site::sealed(2, DISK_BYTES);
        let launch = |index| NodeProcess::launch(site.launch(index, "always"));
        let mut nodes: Vec<NodeProcess> = (0..2).map(launch).collect();
        agree(&nodes);
        let mut expected = Expected::new();
        for round in ["first", "second"] {
            site.fill(0);
            let (load, why) = write_until_refused(&nodes[0]);
            expected.extend(load);
            assert!(why.starts_with("MISCONF"), "{why}");
            assert!(why.contains("no space"), "{why}");
            // The node may have refused before its journal was full. A peer's writes fill the rest.
            let (ballast, mut number) = (".".repeat(20 * VALUE_BYTES), 0);
            let refused = eventually("the journal to be full", || {
                number += 1;
                nodes[1].ask(&["SET", &format!("ballast{}", number % 12), &ballast]);
                let refused = nodes[0].status()["writes_refused"].to_string();
                refused.contains("segment-").then_some(refused)
            });
            assert!(refused.contains("no space"), "{refused}");
            goes_on(&nodes[0], &nodes[1], &mut expected, round);
            site.make_room(0);
            let took = reopened(&nodes[0], &mut expected, round);
            println!("{round} time full: {why}; writes taken {took:?} after there was room");
            assert!(took < REOPENED_WITHIN, "{took:?}");
            agree(&nodes);
            nodes.iter().for_each(|node| shows(node, &expected));
        }
        let shared = crate::clients::Shared::new(2, 0, true);
        nemesis::restart_all(&mut nodes, &shared);
        agree(&nodes);
        nodes.iter().for_each(|node| shows(node, &expected));

        // Started without room: it holds what it had, and says why it takes nothing.
        nodes[0].kill();
        site.fill(0);
        nodes[0].start_again(&[]);
        shows(&nodes[0], &expected);
        let reply = nodes[0].ask(&["SET", "at-start", "no"]);
        assert!(matches!(&reply, Reply::Error(why) if why.contains("no space")), "{reply:?}");
        site.make_room(0);
        let took = reopened(&nodes[0], &mut expected, "at start");
        println!("full at the start: writes taken {took:?} after there was room");
        assert!(took < REOPENED_WITHIN, "{took:?}");
        nodes[0].kill();
        nodes[0].start_again(&[]);
        agree(&nodes);
        nodes.iter().for_each(|node| shows(node, &expected));
    });
}

/// Fills the disk with so many writes to so many keys; the journal has to give way to a snapshot, as no other
/// room comes.
fn fill_by_journal(writes: usize, keys: usize) {
    let try_out = || {
        let site = Site::sealed(1, DISK_BYTES);
        let node = NodeProcess::launch(site.launch(0, "interval"));
        let (mut line, mut expected, mut refused) = (node.client(), Expected::new(), 0);
        for number in 0..writes {
            let key = format!("key{}", number % keys);
            let value = format!("{number}{}", ".".repeat(VALUE_BYTES));
            match line.ask(&["SET", &key, &value]) {
                Reply::Error(text) => {
                    assert!(refuses_for_now(&text), "{text}");
                    refused += 1;
                    reopened(&node, &mut expected, "itself");
                }
                reply => {
                    assert_eq!(reply, Reply::Simple("OK".into()));
                    expected.insert(key, vec![value]);
                }
            }
        }
        println!(
            "{writes} writes of {VALUE_BYTES} bytes to {keys} keys, {refused} of them refused"
        );
        reopened(&node, &mut expected, "all");
        shows(&node, &expected);
    };
    sealed::run(TAKES, try_out);
}

/// A journal that is about to fill a small disk, or has, gives way to a snapshot: no other room is needed for
/// writes to be taken, however many there are.
#[test]
fn filled_by_the_journal() {
    fill_by_journal(6_000, 5);
}

/// The same where what is to be kept takes a third of the disk: the journal has to leave room for it.
#[test]
fn filled_by_the_journal_of_much() {
    fill_by_journal(4_000, 400);
}

/// A node that is started without room hears of the writes of others all the same.
#[test]
fn full_at_the_start() {
    sealed::run(TAKES, || {
        let site = Site::sealed(2, DISK_BYTES);
        let launch = |index| NodeProcess::launch(site.launch(index, "always"));
        let mut nodes: Vec<NodeProcess> = (0..2).map(launch).collect();
        agree(&nodes);
        nodes[0].kill();
        site.fill(0);
        nodes[0].start_again(&[]);
        goes_on(&nodes[0], &nodes[1], &mut Expected::new(), "at start");
    });
}

/// A disk that fails to write is not trusted any more: writes are refused for good, reads and gossip
/// go on, and after the disk was mended and the node restarted all is there that was acknowledged.
#[test]
fn failed() {
    sealed::run(TAKES, || {
        // The peer needs room for all that is written before the failure shows.
        let site = Site::sealed(2, 4 * DISK_BYTES);
        site.put_in_failing_disk(0);
        let launch = |index| NodeProcess::launch(site.launch(index, "always"));
        let mut nodes: Vec<NodeProcess> = (0..2).map(launch).collect();
        agree(&nodes);
        let (mut expected, mut why) = write_until_refused(&nodes[0]);
        if refuses_for_now(&why) {
            // Some kernels pass on that there is no room behind the disk, which is no failure yet.
            site.abort_file_system(0);
            why = eventually("the disk to fail", || {
                match nodes[0].client().try_ask(&["SET", "k", "v"]) {
                    Ok(Reply::Error(text))
                        if text.starts_with("MISCONF") && !refuses_for_now(&text) =>
                    {
                        Some(text)
                    }
                    _ => None,
                }
            });
        }
        println!("{why}");
        assert!(why.starts_with("MISCONF"), "{why}");
        assert!(why.contains("restart"), "{why}");
        goes_on(&nodes[0], &nodes[1], &mut expected, "failed");
        // It stays so, whatever the disk does now.
        site.mend_disk(0);
        assert!(matches!(nodes[0].ask(&["SET", "k", "v"]), Reply::Error(text) if text == why));
        nodes[0].kill();
        site.put_in_mended_disk(0);
        nodes[0].start_again(&[]);
        let took = reopened(&nodes[0], &mut expected, "failed");
        println!("after a restart writes were taken within {took:?}");
        agree(&nodes);
        nodes.iter().for_each(|node| shows(node, &expected));
    });
}

/// A thin disk runs out of blocks, and one sync fails. The kernel keeps the unwritten pages and marks them clean, so the
/// restarted node reads records that are not on the disk. The next mount no longer has them.
#[test]
fn a_failed_sync_leaves_a_directory_that_opens_after_a_reboot() {
    sealed::run(TAKES, || {
        let site = Site::sealed(1, DISK_BYTES);
        site.put_in_failing_disk(0);
        let mut node = NodeProcess::launch(site.launch(0, "always"));
        let mut expected = Expected::new();
        reopened(&node, &mut expected, "start");
        site.fill_behind_disk(0);
        let value = ".".repeat(VALUE_BYTES);
        let reply = node.client().try_ask(&["SET", "lost", &value]);
        assert!(!matches!(reply, Ok(Reply::Simple(_))), "the sync has not failed");
        expected.insert("lost".to_owned(), vec![String::new(), value]);
        site.mend_disk(0);
        for is_reboot in [false, true] {
            node.kill();
            if is_reboot {
                site.put_in_mended_disk(0);
            }
            node.start_again(&[]);
            reopened(&node, &mut expected, &is_reboot.to_string());
            shows(&node, &expected);
        }
    });
}

#[test]
fn a_lack_of_inodes_is_named() {
    sealed::run(TAKES, || {
        let site = Site::sealed(1, 16 * DISK_BYTES);
        let node = NodeProcess::launch(site.launch(0, "interval"));
        let files = site.use_up_inodes(0);
        let (_, why) = write_until_refused(&node);
        assert!(why.contains("no inodes") && !why.contains("MiB"), "{why}");
        let doctor = ["doctor", "--discovery=off", "--http=0", "--data"];
        let report = finish(quorumor().args(doctor).arg(files.with_file_name("new"))).stdout;
        assert!(report.contains("no inodes") && !report.contains("chown"), "{report}");
        std::fs::remove_dir_all(files).expect("a folder of ours");
        reopened(&node, &mut Expected::new(), "inodes");
    });
}
