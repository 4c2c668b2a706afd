//! A machine with few file descriptors, and a data directory that disappears.

use std::fs;
use std::net::TcpStream;

use crate::common::{Launch, NodeProcess, Reply, eventually};
use crate::harness::Setup;

everywhere!(a_deleted_directory_takes_no_write);

fn a_deleted_directory_takes_no_write(setup: Setup) {
    let fleet = setup.start(1, &["--durability=always"]);
    let node = &fleet.nodes[0];
    eventually("the deletion", || fs::remove_dir_all(node.folder().join("quorumor-data")).ok());
    let reply = node.client().try_ask(&["SET", "k", "v"]);
    assert!(matches!(reply, Ok(Reply::Error(_)) | Err(_)), "{reply:?}");
    eventually("the log", || node.output().contains("deleted or moved").then_some(()));
    assert!(node.get("/ready").starts_with("HTTP/1.1 503"));
}

fn limited(limit: &str, more: &[&str]) -> NodeProcess {
    let script = format!("ulimit {limit} 256 && exec \"$0\" \"$@\"");
    let through = ["sh", "-c", &script].map(str::to_owned).into();
    NodeProcess::launch(Launch { through, ..Launch::on_loopback("few", &[], more) })
}

#[test]
fn a_low_soft_limit_on_open_files_is_raised() {
    let node = limited("-Sn", &[]);
    let mut clients: Vec<_> = (0..300).map(|_| node.client()).collect();
    assert!(clients.iter_mut().all(|it| it.ask(&["PING"]).text() == "PONG"));
}

#[test]
fn surplus_clients_leave_files_for_storage() {
    check_surplus_clients(&limited("-n", &[]));
}

#[test]
fn the_files_of_threads_come_out_of_the_clients_share() {
    check_surplus_clients(&limited("-n", &["--threads=32"]));
}

fn check_surplus_clients(node: &NodeProcess) {
    let mut writer = node.client();
    let _idle = [(node.resp, 260), (node.http, 100)]
        .map(|(at, count)| (0..count).map(|_| TcpStream::connect(at).unwrap()).collect::<Vec<_>>());
    // More than a segment of the journal.
    let value = "v".repeat(1 << 20);
    (0..80).for_each(|_| assert_eq!(writer.ask(&["SET", "k", &value]).text(), "OK"));
    assert_eq!(node.client().reply().unwrap().text(), "ERR max number of clients reached");
    assert!(!node.output().contains("Too many open files"), "{}", node.output());
}
