//! An empty or damaged node is not taken for its cluster: by its operator, a load balancer, a client or a backup.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;

use crate::common::fleet::{assert_loaded, command, load, run};
use crate::common::{NodeProcess, Reply, eventually, finish, free_port, succeed};
use crate::keys::assert_ends;
use crate::mistakes::{Home, listen};

const LAYOUTS: [&[&str]; 2] = [&[], &["--shards=2", "--replicas=1"]];

#[test]
fn a_member_s_missing_directory_is_not_made_anew() {
    let home = Home::new();
    let refusal = |folder, flags: &str, cause| {
        let line = format!("node {} --resp 0 --http 0 {flags}", listen());
        assert_ends(finish(&mut home.command(folder, &line)), 7, cause);
    };
    // The machine serves two clusters.
    succeed(&mut home.command("a", "keygen secret"));
    drop(home.node("a", "--data sharded --shards 2 --replicas 1 --create"));
    drop(home.node("a", "--data mounted --secret-file secret"));
    refusal("b", "--data sharded", "To start that member");
    let mounted = home.folder("a").join("mounted");
    fs::remove_dir_all(&mounted).unwrap();
    refusal("a", "--data mounted", "mount its disk");
    fs::create_dir(&mounted).unwrap();
    refusal("a", "--data mounted", "mount its disk");
    assert_eq!(fs::read_dir(&mounted).unwrap().count(), 0);
    // Another name, a new cluster and a replaced disk all start.
    drop(home.node("b", "--data trial"));
    drop(home.node("b", "--data sharded --create"));
    drop(home.node("a", "--data mounted --secret-file secret"));
}

#[test]
fn a_node_that_waits_for_its_first_peer_attracts_no_clients() {
    for layout in LAYOUTS {
        let absent = ([127, 0, 0, 1], free_port()).into();
        let node = NodeProcess::start_with("ada", &[absent], layout);
        let master = || node.ask(&["SENTINEL", "get-master-addr-by-name", "mymaster"]);
        node.await_ready();
        assert!(node.get("/ready?clients").starts_with("HTTP/1.1 503"));
        assert!(!matches!(master(), Reply::List(_)), "{:?}", master());
        run(&node, &["mode", "eventual", "--dry-run"]);
        assert!(node.get("/ready?clients").starts_with("HTTP/1.1 503"));
        run(&node, &["mode", "eventual"]);
        eventually("service", || {
            node.get("/ready?clients").starts_with("HTTP/1.1 200").then_some(())
        });
        assert_eq!(node.ask(&["SET", "k", "v"]).text(), "OK");
        assert!(matches!(master(), Reply::List(_)), "{:?}", master());
    }
}

#[test]
fn a_salvaged_node_s_backup_replaces_no_file() {
    for layout in LAYOUTS {
        let mut node = NodeProcess::start_with("ada", &[], layout);
        let (file, data) = (node.folder().join("nightly"), node.folder().join("quorumor-data"));
        let backup = ["backup", "--overwrite", file.to_str().unwrap()];
        let await_service = |node: &NodeProcess| {
            eventually("service", || {
                matches!(node.ask(&["DBSIZE"]), Reply::Integer(_)).then_some(())
            });
        };
        for numbers in [0..100, 100..200] {
            await_service(&node);
            load(&node, numbers);
            run(&node, &backup);
        }
        assert_loaded(&node, 0..200);
        let good = fs::read(&file).unwrap();
        node.end();
        let segment = data.join("segment-000000000001");
        let mut bytes = fs::read(&segment).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        bytes[used - 400..used - 300].fill(0xff);
        fs::write(&segment, bytes).unwrap();
        node.start_again(&["--salvage"]);
        await_service(&node);
        assert_ends(command(&node, &backup), 5, "nightly.damaged");
        assert_eq!(fs::read(&file).unwrap(), good);
        assert!(node.get("/backup").starts_with("HTTP/1.1 409"));
        let other = NodeProcess::start("bob", &[]);
        command(&other, &["restore", file.with_extension("damaged").to_str().unwrap()]);
        assert_eq!(other.ask(&["DBSIZE"]), node.ask(&["DBSIZE"]));
    }
}
