//! A password guards every way to the data, and outlasts a restart.

#![allow(clippy::unwrap_used, reason = "a helper of tests fails the test")]

use std::fs;

use futures_lite::future::block_on;
use quorumor::Db;

use crate::common::{Client, PATIENCE, Reply, eventually, finish, http_get, succeed};
use crate::keys::assert_ends;
use crate::mistakes::{Home, Running, listen};

/// An account with two private files in folder `a`.
fn home_with_passwords() -> Home {
    let home = Home::new();
    for name in ["password", "other"] {
        succeed(&mut home.command("a", &format!("keygen {name}")));
        fs::write(home.folder("a").join(name), format!("the {name}\n")).unwrap();
    }
    home
}

fn needs_password(node: &Running) -> bool {
    let reply = Client::connect(node.address("  redis  ").parse().unwrap()).ask(&["PING"]);
    matches!(reply, Reply::Error(why) if why.starts_with("NOAUTH"))
}

/// Runs a command of the node's own account, in a folder that has no files.
fn run(home: &Home, node: &Running, line: &str) -> String {
    let line = format!("{line} --http {}", node.address("http://"));
    eventually(&line, || {
        let done = finish(&mut home.command("elsewhere", &line));
        assert!(!done.stderr.contains("password"), "{}", done.stderr);
        done.status.success().then_some(done.stdout)
    })
}

#[test]
fn http_gives_data_only_to_the_account_that_can_read_the_password() {
    for layout in ["", "--shards 2 --replicas 1 --consistency strong"] {
        let home = home_with_passwords();
        let node = home.node("a", &format!("--requirepass-file password {layout}"));
        let http = node.address("http://").parse().unwrap();
        for path in ["/backup", "/conflicts", "/orphans", "/dashboard/conflicts"] {
            assert!(http_get(http, path).starts_with("HTTP/1.1 401"), "{path}");
        }
        run(&home, &node, "set hidden-key hidden-value");
        for path in [
            "/health",
            "/ready",
            "/metrics",
            "/status",
            "/members",
            "/shards",
            "/dashboard/timeline",
        ] {
            let response = http_get(http, path);
            assert!(
                !response.starts_with("HTTP/1.1 401") && !response.contains("hidden-"),
                "{response}"
            );
        }
        for line in ["backup saved", "restore saved", "conflicts", "get hidden-key --all"] {
            run(&home, &node, line);
        }
        assert_eq!(run(&home, &node, "get hidden-key"), "hidden-value");
        fs::remove_file(home.folder("a").join("password")).unwrap();
        for command in ["backup -", "get hidden-key"] {
            let line = format!("{command} --http {http}");
            assert_ends(finish(&mut home.command("a", &line)), 7, "--password-file");
        }
    }
}

#[test]
#[ignore = "slow, so tests/full runs it"]
fn without_a_secret_only_peers_with_the_password_link() {
    for layout in ["", "--shards 2 --replicas 1"] {
        let home = home_with_passwords();
        let node = home.node("a", &format!("--requirepass-file password {layout}"));
        let peer = format!("--peer {} {layout}", node.address("  peers  "));
        for (folder, flag) in [("b", ""), ("c", "--requirepass-file ../a/other")] {
            let stranger = home.node(folder, &format!("{peer} {flag}"));
            stranger.after("another cluster secret");
            assert!(!node.said().contains("is a member"), "{}", node.said());
        }
        let flags = format!("{peer} --requirepass-file ../a/password");
        let report =
            finish(&mut home.command("d", &format!("doctor --http 0 --listen 0 {flags}"))).stdout;
        assert!(report.contains("would link"), "{report}");
        home.node("d", &flags).after("In sync with 1 peer");
    }
}

#[test]
fn a_password_stays_until_it_is_removed() {
    let home = home_with_passwords();
    // The key that a password gives is no secret: it neither opens the node to the LAN, nor is missed later.
    let start =
        |flags: &str| home.start("a", &format!("node --listen 0 --resp 0 --http 0 {flags}"));
    run(&home, &start("--requirepass-file password --durability always"), "set k v");
    let node = start("");
    assert!(needs_password(&node));
    assert!(node.after("  peers  ").starts_with("127.0.0.1:"), "{}", node.said());
    drop(node);
    let plain_start =
        || finish(&mut home.command("a", &format!("node {} --resp 0 --http 0", listen())));
    fs::remove_file(home.folder("a").join("password")).unwrap();
    assert_ends(plain_start(), 7, "--requirepass-file none");
    assert_ends(
        finish(&mut home.command("a", "doctor --http 0 --listen 0")),
        1,
        "--requirepass-file none",
    );
    fs::write(home.folder("a").join("quorumor-data/password.blob"), "damaged").unwrap();
    assert_ends(plain_start(), 7, "--requirepass-file none");
    for (flags, has_password) in [
        ("--requirepass-file other", true),
        ("", true),
        ("--requirepass-file none", false),
        ("", false),
    ] {
        let node = start(flags);
        assert_eq!(needs_password(&node), has_password, "{flags}");
        assert_eq!(run(&home, &node, "get k"), "v");
    }
}

#[test]
fn a_node_that_joins_a_guarded_cluster_must_choose_a_password() {
    let home = home_with_passwords();
    let first = home.node("a", "--create --requirepass-file password");
    assert!(first.after("--join ").contains("--requirepass-file FILE"), "{}", first.said());
    let (code, peer) = (first.code(), first.address("  peers  "));
    let join = format!("--join {code} --peer {peer}");
    let refused =
        finish(&mut home.command("b", &format!("node {} --resp 0 --http 0 {join}", listen())));
    assert_ends(refused, 7, "--requirepass-file");
    assert!(!home.folder("b").join("quorumor-data/joined.secret").exists());
    let loopback = ([127, 0, 0, 1], 0).into();
    let embedded = Db::builder("db").listen(loopback).peer(&peer).join(&code);
    let error = block_on(embedded.clone().redis(loopback).start()).unwrap_err();
    assert!(error.to_string().contains("password"), "{error}");
    block_on(block_on(embedded.start()).unwrap().close());
    assert!(needs_password(&home.node("b", &format!("{join} --requirepass-file ../a/other"))));
    assert!(!needs_password(&home.node("c", &format!("{join} --requirepass-file none"))));
}

#[test]
fn another_instance_takes_the_password() {
    for secret in ["", "--create"] {
        let home = home_with_passwords();
        let first = home.node("a", &format!("--requirepass-file password {secret}"));
        let second = home.node("a", "--instance 2");
        assert!(needs_password(&second));
        second.after("In sync with 1 peer");
        run(&home, &second, "set k v");
        drop((first, second));
        for flags in ["--requirepass-file none", ""] {
            assert!(!needs_password(&home.node("a", flags)), "{flags}");
        }
        assert!(needs_password(&home.node("a", "--instance 2")));
    }
}

#[test]
fn an_embedded_node_guards_its_links_and_routes_alike() {
    let home = home_with_passwords();
    drop(home.node("a", "--requirepass-file password"));
    let any_port = "127.0.0.1:0".parse().unwrap();
    let remembering = Db::builder("ada").data_dir(home.folder("a").join("quorumor-data"));
    for builder in [Db::builder("ada").password("the password"), remembering] {
        let db = block_on(builder.http(any_port).start()).unwrap();
        assert!(http_get(db.http_address().unwrap(), "/backup").starts_with("HTTP/1.1 401"));
        let peer = format!("--durability none --peer {}", db.peer_address());
        home.node("b", &peer).after("another cluster secret");
        let _member = home.node("b", &format!("{peer} --requirepass-file ../a/password"));
        block_on(db.wait_peers(1, PATIENCE)).unwrap();
        block_on(db.close());
    }
}

/// The member has lost its disk, and with it the path of the password.
#[test]
fn an_empty_node_without_a_guard_fetches_no_guarded_data() {
    for layout in ["", "--shards 2 --replicas 1"] {
        let home = home_with_passwords();
        succeed(&mut home.command("a", "keygen secret"));
        let flags = format!("--secret-file ../a/secret {layout}");
        let first = home.node("a", &format!("{flags} --requirepass-file password"));
        run(&home, &first, "set k v");
        let flags = format!("{flags} --peer {}", first.address("  peers  "));
        let open = home.node("b", &flags);
        assert!(open.after("missing guard").contains("--requirepass-file"), "{}", open.said());
        let reply = Client::connect(open.address("  redis  ").parse().unwrap()).ask(&["GET", "k"]);
        assert!(matches!(reply, Reply::Error(_)), "{reply:?}");
        for (command, code) in [("status", 0), ("mode eventual", 6)] {
            let line = format!("{command} --http {}", open.address("http://"));
            assert_ends(finish(&mut home.command("b", &line)), code, "cannot link (");
        }
        drop(open);
        let guarded = home.node("b", &format!("{flags} --requirepass-file ../a/other"));
        assert_eq!(run(&home, &guarded, "get k"), "v");
        let chosen = home.node("c", &format!("{flags} --requirepass-file none"));
        assert_eq!(run(&home, &chosen, "get k"), "v");
    }
}

#[test]
fn a_guarded_node_joins_an_open_cluster_that_has_no_keys_yet() {
    let home = home_with_passwords();
    let first = home.node("a", "--create");
    let join = format!("--join {} --peer {}", first.code(), first.address("  peers  "));
    let second = home.node("b", &format!("{join} --requirepass-file ../a/password"));
    run(&home, &second, "set k v");
    assert_eq!(run(&home, &first, "get k"), "v");
}

#[test]
fn a_guarded_backup_is_not_restored_into_an_open_node() {
    let home = home_with_passwords();
    let guarded = home.node("a", "--requirepass-file password");
    for line in ["set k v", "backup saved"] {
        run(&home, &guarded, line);
    }
    let open = home.node("b", "");
    let restore = format!("restore saved --http {}", open.address("http://"));
    let refused = finish(&mut home.command("elsewhere", &restore));
    assert!(
        !refused.status.success() && refused.stderr.contains("--requirepass-file"),
        "{}",
        refused.stderr
    );
    drop(open);
    let chosen = home.node("b", "--requirepass-file none");
    run(&home, &chosen, "restore saved");
    assert_eq!(run(&home, &chosen, "get k"), "v");

    succeed(&mut home.command("c", "restore ../elsewhere/saved --data quorumor-data"));
    let start = format!("node {} --resp 0 --http 0", listen());
    assert_ends(finish(&mut home.command("c", &start)), 7, "--requirepass-file");
    assert_eq!(run(&home, &home.node("c", "--requirepass-file ../a/other"), "get k"), "v");
}

#[test]
fn a_program_s_password_stays_until_it_is_removed() {
    let home = Home::new();
    let data = home.folder("a").join("quorumor-data");
    let builder = Db::builder("ada").data_dir(data).redis("127.0.0.1:0".parse().unwrap());
    let starts =
        |builder: quorumor::Builder| block_on(builder.start()).map(|db| block_on(db.close()));
    for _ in 0..2 {
        starts(builder.clone().password("the password")).unwrap();
        let error = starts(builder.clone()).unwrap_err().to_string();
        assert!(error.contains("`password`, or `unguarded`"), "{error}");
    }
    let start = format!("node {} --resp 0 --http 0", listen());
    assert_ends(finish(&mut home.command("a", &start)), 7, "--requirepass-file");
    starts(builder.clone().unguarded(true)).unwrap();
    starts(builder).unwrap();
}
