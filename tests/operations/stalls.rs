//! A blocked output stalls no node, and a node whose network thread is stalled says so.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;

use rustix::fs::{Mode, OFlags};

use crate::common::fleet::{await_mode, switch};
use crate::common::{Launch, NodeProcess, cluster, eventually, needs, succeed};

#[test]
fn a_node_with_a_full_pipe_replicates_switches_and_exits() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("pipe");
    succeed(Command::new("mkfifo").arg(&path));
    let mut pipe = File::from(
        rustix::fs::open(&path, OFlags::RDWR | OFlags::NONBLOCK, Mode::empty()).unwrap(),
    );
    let script = format!(r#"exec "$0" "$@" >{} 2>&1"#, path.display());
    let mut paused = NodeProcess::launch(Launch {
        through: ["sh", "-c", &script].map(str::to_owned).into(),
        ..Launch::on_loopback("paused", &[], &[])
    });
    while pipe.write(b"x").is_ok() {}

    let others = ["bob", "cyd"].map(|name| NodeProcess::start(name, &[paused.listen]));
    for node in &others {
        assert_eq!(node.ask(&["SET", "key", node.name()]).text(), "OK");
        eventually("both links", || {
            (node.status()["verdict"]["text"] == "In sync with 2 peers, eventual mode.")
                .then_some(())
        });
    }
    switch(&others[0], &["strong"]);
    await_mode(&paused, "strong");
    assert_eq!(paused.ask(&["INCR", "count"]).text(), "1");
    paused.end();

    // Now even the banner finds no room.
    paused.start_again(&[]);
    eventually("the count", || (paused.ask(&["GET", "count"]).text() == "1").then_some(()));
}

#[test]
fn a_stalled_network_thread_shows_in_the_verdict_and_in_readiness() {
    let nodes = cluster(2);
    let node = &nodes[0];
    node.await_ready();
    let mut strace = needs::strace();
    strace.args(["-q", "-o", "/dev/null", "-e", "inject=/^epoll_p?wait:delay_enter=90000000"]);
    for thread in fs::read_dir(format!("/proc/{}/task", node.id())).unwrap().flatten() {
        if fs::read_to_string(thread.path().join("comm")).is_ok_and(|it| it == "quic\n") {
            strace.arg("-p").arg(thread.file_name());
        }
    }
    let mut strace = strace.spawn().unwrap();
    let ready = eventually("503", || Some(node.get("/ready")).filter(|it| it.contains(" 503 ")));
    let verdict = node.status()["verdict"].clone();
    strace.kill().unwrap();
    strace.wait().unwrap();
    assert!(ready.contains("network thread is stalled"), "{ready}");
    assert!(
        verdict["service"] == "blocked" && verdict.to_string().contains("stalled"),
        "{verdict}"
    );
    node.await_ready();
}
