//! Redis Cluster, Sentinel and replicas as the source.

use std::sync::Once;

use super::*;
use crate::common::needs::tool;

/// Three masters with 100 keys or so each, 300 in all.
fn redis_cluster() -> Vec<RedisServer> {
    let ranges = ["0 5000", "5001 11000", "11001 16383"];
    let (mut masters, mut meet) = (Vec::new(), Vec::<String>::new());
    for (index, range) in ranges.iter().enumerate() {
        let bus = free_port().to_string();
        let master = RedisServer::start(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
        let mut connection = connect(master.address, 0);
        let epoch = format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1);
        send(&mut connection, &[&epoch, &format!("CLUSTER ADDSLOTSRANGE {range}")]);
        meet.iter().for_each(|request| send(&mut connection, &[request]));
        meet.push(format!("CLUSTER MEET 127.0.0.1 {} {bus}", master.address.port()));
        masters.push(master);
    }
    let mut written = 0;
    for master in &masters {
        let mut connection = connect(master.address, 0);
        eventually("the cluster to form", || {
            ask::<String>(&mut connection, "CLUSTER INFO").contains("state:ok").then_some(())
        });
        let set = |n: &u32| cmd("SET").arg((format!("key:{n}"), n)).exec(&mut connection).is_ok();
        written += (0..300).filter(set).count();
    }
    assert_eq!(written, 300);
    masters
}

fn gaps(summary: &serde_json::Value) -> String {
    assert_eq!(summary["complete"], false);
    summary["gaps"].to_string()
}

#[test]
fn every_master_of_a_redis_cluster_is_copied_or_reported() {
    let (mut masters, node) = (redis_cluster(), single_node(&[]));
    let url = format!("redis://{}", masters[1].address);
    let (summary, _) = import(&url, &node, &[], 0);
    assert!(summary["copied"] == 300 && summary["complete"] == true, "{summary}");
    assert_eq!(summary["sources"].as_array().unwrap().len(), 3);
    assert_eq!(ask::<u64>(&mut connect(node.resp, 0), "DBSIZE"), 300);

    let lost = masters.pop().unwrap();
    let (address, keys) = (lost.address, ask::<u64>(&mut connect(lost.address, 0), "DBSIZE"));
    drop(lost);
    let (summary, _) = import(&url, &node, &[], 1);
    assert_eq!(summary["skipped"], 300 - keys);
    assert!(gaps(&summary).contains(&format!("5383 slots: cannot reach the source at {address}")));
    let printed = finish(&mut import_command(&url, &node)).stdout;
    assert!(printed.contains("not copied: the keys in 5383 slots"), "{printed}");
}

#[test]
fn slots_without_a_master_are_reported() {
    let bus = free_port().to_string();
    let redis = RedisServer::start(&["--cluster-enabled", "yes", "--cluster-port", &bus]);
    send(&mut connect(redis.address, 0), &["CLUSTER ADDSLOTSRANGE 0 16000"]);
    let (summary, _) = import(&format!("redis://{}", redis.address), &single_node(&[]), &[], 1);
    assert_eq!(summary["sources"], json!([redis.address.to_string()]));
    assert!(gaps(&summary).contains("383 slots without a master"), "{summary}");
}

#[test]
fn a_slot_that_moves_during_the_import_is_reported() {
    let (masters, node) = (redis_cluster(), single_node(&[]));
    let [from, to] = [masters[0].address, masters[1].address];
    let id = |server| ask::<String>(&mut connect(server, 0), "CLUSTER MYID");
    let set_slot = move |server, how: &str, other| {
        send(&mut connect(server, 0), &[&format!("CLUSTER SETSLOT 0 {how} {}", id(other))]);
    };
    let url = format!("redis://{from}");
    set_slot(to, "IMPORTING", from);
    set_slot(from, "MIGRATING", to);
    assert!(gaps(&import(&url, &node, &[], 1).0).contains("resharding"));
    for server in [from, to] {
        send(&mut connect(server, 0), &["CLUSTER SETSLOT 0 STABLE"]);
    }
    import(&url, &node, &[], 0);

    let once = Once::new();
    let target = proxy::start(node.resp, move |request| {
        if request[0] == "PTTL" {
            once.call_once(|| {
                set_slot(to, "IMPORTING", from);
                [to, from].into_iter().for_each(|server| set_slot(server, "NODE", to));
            });
        }
        None
    });
    assert!(gaps(&import_into(&url, target, &[], 1).0).contains("resharding"));
}

/// Starts a Sentinel with these lines in its configuration, and returns its URL.
fn sentinel(folder: &tempfile::TempDir, lines: &str) -> (Process, String) {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let settings = format!("bind 127.0.0.1\nport {}\n{lines}\n", address.port());
    let settings = file(folder, &address.port().to_string(), &settings, 0o600);
    let mut command = tool("redis-server");
    command.args([&settings, "--sentinel"]).current_dir(folder).stdout(Stdio::null());
    let process = Process(command.spawn().unwrap());
    eventually("the Sentinel to listen", || std::net::TcpStream::connect(address).ok());
    (process, format!("redis://{address}"))
}

#[test]
fn a_sentinel_leads_to_its_master() {
    let (folder, node) = (tempfile::tempdir().unwrap(), single_node(&[]));
    let [jobs, cache] = [(); 2].map(|()| RedisServer::start(&["--requirepass", "master"]));
    send(&mut connect(jobs.address, 0), &["AUTH master", "SET job 1", "SELECT 2", "SET job 2"]);
    send(&mut connect(cache.address, 0), &["AUTH master", "SET page 1"]);
    send(&mut connect(jobs.address, 0), &["AUTH master", "ACL SETUSER ops on >master +@all ~*"]);
    let [jobs, cache] = [("jobs", &jobs), ("cache", &cache)].map(|(name, master)| {
        let port = master.address.port();
        format!("sentinel monitor {name} 127.0.0.1 {port} 1\nsentinel auth-pass {name} master\n")
    });
    let password = ["--source-password-file", &file(&folder, "master", "master", 0o600)];

    let (_open, url) = sentinel(&folder, &jobs);
    assert_eq!(import(&url, &node, &password, 0).0["copied"], 2);

    let (_locked, url) = sentinel(&folder, &format!("{jobs}{cache}requirepass sentinel"));
    assert!(import(&url, &node, &password, 7).1.contains("--sentinel-password-file"));
    let own = file(&folder, "sentinel", "sentinel", 0o600);
    let passwords = [&password[..], &["--sentinel-password-file", &own]].concat();
    for choice in [&[][..], &["--sentinel-master", "other"]] {
        let (_, said) = import(&url, &node, &[&passwords, choice].concat(), 2);
        assert!(
            ["--sentinel-master", "jobs", "cache"].iter().all(|it| said.contains(it)),
            "{said}"
        );
    }
    let flags = [&passwords[..], &["--sentinel-master", "cache"]].concat();
    assert_eq!(import(&url, &node, &flags, 0).0["copied"], 1);
    assert_eq!(ask::<u64>(&mut connect(node.resp, 0), "EXISTS job page"), 2);

    let users = "user default off\nuser ops on >sentinel +@all allchannels";
    let (_with_user, url) = sentinel(&folder, &format!("{jobs}{users}"));
    assert_eq!(
        import(&url.replace("//", "//ops@"), &single_node(&[]), &passwords, 0).0["copied"],
        2
    );

    let (_idle, url) = sentinel(&folder, "");
    assert!(import(&url, &node, &[], 2).1.contains("without a master"));
}

#[test]
fn a_replica_is_a_source_only_while_it_is_in_sync() {
    let master =
        RedisServer::start(&["--requirepass", "master", "--repl-diskless-sync-delay", "0"]);
    send(&mut connect(master.address, 0), &["AUTH master", "SET key 1"]);
    let port = master.address.port().to_string();
    let (replica, node) =
        (RedisServer::start(&["--replicaof", "127.0.0.1", &port]), single_node(&[]));
    let url = format!("redis://{}", replica.address);
    assert!(import(&url, &node, &[], 1).1.contains("REPLICAOF NO ONE"));

    let mut connection = connect(replica.address, 0);
    send(&mut connection, &["CONFIG SET masterauth master"]);
    eventually("the replica to sync", || {
        ask::<String>(&mut connection, "INFO").contains("master_link_status:up").then_some(())
    });
    assert_eq!(import(&url, &node, &[], 0).0["copied"], 1);
}
