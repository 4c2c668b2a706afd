//! Ordinary Redis clients at nodes that hold only some of the shards.

use std::collections::BTreeSet;

use crate::common::fleet::{Fleet, load};
use crate::common::{Client, NodeProcess, Reply, eventually};

fn ok() -> Reply {
    Reply::Simple("OK".into())
}

fn bulk(text: impl ToString) -> Reply {
    Reply::Bulk(text.to_string())
}

fn list(reply: Reply) -> Vec<Reply> {
    let Reply::List(all) = reply else { panic!("{reply:?} is no list") };
    all
}

fn text(reply: Reply) -> String {
    let Reply::Bulk(text) = reply else { panic!("{reply:?} is no string") };
    text
}

#[track_caller]
fn assert_error(reply: Reply, start: &str) {
    assert!(matches!(&reply, Reply::Error(text) if text.starts_with(start)), "{reply:?}");
}

/// `CLUSTER SLOTS`: each shard's last slot and the ports of its replicas, the master first.
pub(crate) fn slots(node: &NodeProcess) -> Vec<(i64, Vec<u16>)> {
    let port = |replica: &Reply| match &list(replica.clone())[..] {
        [Reply::Bulk(_), Reply::Integer(port), Reply::Bulk(_), _] => *port as u16,
        other => panic!("{other:?} is no endpoint"),
    };
    let range = |range| match &list(range)[..] {
        [_, Reply::Integer(last), replicas @ ..] => (*last, replicas.iter().map(port).collect()),
        other => panic!("{other:?} is no range"),
    };
    list(node.ask(&["CLUSTER", "SLOTS"])).into_iter().map(range).collect()
}

/// Three nodes with 6 shards, once each holds exactly its share and all agree on that.
pub(crate) fn balanced(replicas: usize, mode: &str) -> Fleet {
    let flags = [format!("--replicas={replicas}"), format!("--consistency={mode}")];
    let fleet = Fleet::start(3, &["--shards=6", &flags[0], &flags[1]]);
    eventually("the replicas to spread", || {
        let map = slots(&fleet.nodes[0]);
        let is_settled = |node: &NodeProcess| {
            let served = map.iter().filter(|(_, ports)| ports.contains(&node.resp.port())).count();
            let held = list(node.ask(&["QUORUMOR.DIGEST"])).len();
            (served, held) == (2 * replicas, 2 * replicas)
                && slots(node) == map
                && node.ask(&["QUORUMOR.MODE"]) == bulk(mode)
        };
        fleet.nodes.iter().all(is_settled).then_some(())
    });
    fleet
}

/// A key for each shard, with the ports of its replicas.
fn key_of_each_shard(node: &NodeProcess) -> Vec<(String, Vec<u16>)> {
    let (map, mut client) = (slots(node), node.client());
    let mut found = vec![None; map.len()];
    for key in (0..100).map(|number| format!("k{number}")) {
        let Reply::Integer(slot) = client.ask(&["CLUSTER", "KEYSLOT", &key]) else { panic!() };
        let shard = map.iter().position(|(last, _)| slot <= *last).unwrap();
        found[shard].get_or_insert((key, map[shard].1.clone()));
    }
    found.into_iter().map(Option::unwrap).collect()
}

/// A key of a shard that `node` does not hold.
fn foreign_key(node: &NodeProcess) -> String {
    let mut keys = key_of_each_shard(node).into_iter();
    keys.find(|(_, ports)| !ports.contains(&node.resp.port())).unwrap().0
}

fn pipelines_keep_their_order(client: &mut Client) {
    let step = |n: i64| format!("INCR c{k}\r\nECHO {n}\r\nGET c{k}\r\n", k = n % 20);
    client.send((0..400).map(step).collect::<String>().as_bytes());
    for n in 0..400 {
        for expected in [Reply::Integer(n / 20 + 1), bulk(n), bulk(n / 20 + 1)] {
            assert_eq!(client.reply().unwrap(), expected);
        }
    }
}

fn commands_span_all_shards(node: &NodeProcess) {
    let mut client = node.client();
    assert_eq!(client.ask(&["FLUSHALL"]), ok());
    assert_eq!(client.ask(&["RANDOMKEY"]), Reply::Nothing);
    load(node, 0..100);
    let keys: BTreeSet<_> = (0..100).map(|n| format!("key:{n}")).collect();
    assert_eq!(client.ask(&["DBSIZE"]), Reply::Integer(100));
    let mut listed: Vec<_> = list(client.ask(&["KEYS", "*"])).into_iter().map(text).collect();
    listed.sort();
    assert!(listed.iter().eq(&keys), "{listed:?}");
    assert!(keys.contains(&text(client.ask(&["RANDOMKEY"]))));
    let (mut cursor, mut scanned) = ("0".to_owned(), Vec::new());
    while scanned.is_empty() || cursor != "0" {
        let page = list(client.ask(&["SCAN", &cursor, "COUNT", "7"]));
        cursor = text(page[0].clone());
        scanned.extend(list(page[1].clone()).into_iter().map(text));
    }
    scanned.sort();
    assert_eq!(scanned, listed);
    let some = ["key:7", "none", "key:1", "key:2", "key:3", "key:4"];
    let with = |command| [&[command], &some[..]].concat();
    let values = [bulk(7), Reply::Nothing, bulk(1), bulk(2), bulk(3), bulk(4)];
    assert_eq!(list(client.ask(&with("MGET"))), values);
    for (command, count) in [("EXISTS", 5), ("DEL", 5), ("EXISTS", 0)] {
        assert_eq!(client.ask(&with(command)), Reply::Integer(count), "{command}");
    }
    assert_eq!(client.ask(&["FLUSHALL"]), ok());
    assert_eq!(client.ask(&["DBSIZE"]), Reply::Integer(0));
}

fn atomic_commands_need_one_shard(node: &NodeProcess) {
    let (keys, foreign, mut client) = (key_of_each_shard(node), foreign_key(node), node.client());
    let (one, other, tagged) = (&keys[0].0, &keys[1].0, format!("{{{foreign}}}x"));
    assert_error(client.ask(&["MSET", one, "1", other, "1"]), "CROSSSLOT");
    let mut transaction = |keys: [&String; 2]| {
        client.ask(&["MULTI"]);
        for key in keys {
            client.ask(&["SET", key, "1"]);
        }
        client.ask(&["EXEC"])
    };
    assert_error(transaction([one, other]), "CROSSSLOT");
    assert_eq!(node.ask(&["EXISTS", one, other]), Reply::Integer(0));
    assert_eq!(list(transaction([&foreign, &tagged])), [ok(), ok()]);
    let large = "x".repeat(3 << 20);
    assert_eq!(client.ask(&["SET", &foreign, &large]), ok());
    assert!(client.ask(&["GET", &foreign]) == bulk(large));
}

fn writes_can_be_followed(fleet: &Fleet) {
    let node = &fleet.nodes[0];
    let (foreign, mut client) = (foreign_key(node), node.client());
    assert_eq!(client.ask(&["WAIT", "1", "0"]), Reply::Integer(1));
    for (key, _) in key_of_each_shard(node) {
        client.ask(&["SET", &key, "old"]);
    }
    client.ask(&["SET", &foreign, "new"]);
    assert_eq!(client.ask(&["WAIT", "1", "0"]), Reply::Integer(1));
    assert!(matches!(client.ask(&["WAIT", "2", "50"]), Reply::Integer(0..2)));
    let stamp = text(client.ask(&["QUORUMOR.STAMP"]));
    let (write, shard) = stamp.split_once('/').unwrap();
    let unwritten = format!("{write}000000/{shard}");
    for other in &fleet.nodes {
        assert_eq!(other.ask(&["QUORUMOR.WAITFOR", &stamp, "0"]), Reply::Integer(1));
        assert_eq!(other.ask(&["GET", &foreign]), bulk("new"));
        assert_eq!(other.ask(&["QUORUMOR.WAITFOR", &unwritten, "10"]), Reply::Integer(0));
    }
    assert_error(client.ask(&["QUORUMOR.WAITFOR", write, "0"]), "ERR invalid stamp");
    eventually("both replicas to confirm the write", || {
        let holders = list(client.ask(&["QUORUMOR.TRACE"])).into_iter().map(list);
        let holders = holders.filter(|holder| holder[5] == bulk("holds"));
        let names: BTreeSet<_> = holders.map(|holder| text(holder[3].clone())).collect();
        names.iter().eq(["n1", "n2"]).then_some(())
    });
    assert_error(
        client.ask(&["QUORUMOR.WHY", &foreign]),
        &format!("ERR the key is in shard {shard}"),
    );
    let why = list(fleet.nodes[1].ask(&["QUORUMOR.WHY", &foreign]));
    assert_eq!(list(why[5].clone())[1], bulk(stamp));
}

/// Runs what does not depend on the mode.
fn exercised(mode: &str) -> Fleet {
    let fleet = balanced(2, mode);
    pipelines_keep_their_order(&mut fleet.nodes[0].client());
    commands_span_all_shards(&fleet.nodes[0]);
    atomic_commands_need_one_shard(&fleet.nodes[0]);
    writes_can_be_followed(&fleet);
    fleet
}

/// Every node answers every key, and `WAIT` reports the shard with the fewest copies.
#[test]
fn any_node_answers_any_key_in_eventual_mode() {
    let mut fleet = exercised("eventual");
    let node = &fleet.nodes[0];
    assert_error(node.ask(&["WATCH", &foreign_key(node)]), "NEEDSSTRONG");
    let (keys, dead) = (key_of_each_shard(node), fleet.nodes[2].resp.port());
    let key = |is_hit| &keys.iter().find(|(_, ports)| ports.contains(&dead) == is_hit).unwrap().0;
    let mut client = node.client();
    fleet.nodes[2].kill();
    assert_eq!(client.ask(&["SET", key(false), "1"]), ok());
    assert_eq!(client.ask(&["WAIT", "1", "0"]), Reply::Integer(1));
    eventually("the failover", || (client.ask(&["SET", key(true), "1"]) == ok()).then_some(()));
    assert_eq!(client.ask(&["SET", key(false), "2"]), ok());
    assert_eq!(client.ask(&["WAIT", "1", "200"]), Reply::Integer(0));
}

/// The same in strong mode, where `WATCH` guards a key of another node.
#[test]
fn any_node_answers_any_key_in_strong_mode() {
    let fleet = exercised("strong");
    let (key, mut client) = (foreign_key(&fleet.nodes[0]), fleet.nodes[0].client());
    for (is_disturbed, expected) in [(true, Reply::Nothing), (false, Reply::List(vec![ok()]))] {
        assert_eq!(client.ask(&["WATCH", &key]), ok());
        if is_disturbed {
            assert_eq!(fleet.nodes[1].ask(&["SET", &key, "theirs"]), ok());
        }
        client.ask(&["MULTI"]);
        client.ask(&["SET", &key, "ours"]);
        assert_eq!(client.ask(&["EXEC"]), expected);
    }
}

fn the_node_describes_the_cluster(node: &NodeProcess) {
    let mut client = node.client();
    let (id, nodes) =
        (text(client.ask(&["CLUSTER", "MYID"])), text(client.ask(&["cluster", "nodes"])));
    assert!(id.len() == 40 && nodes.lines().count() == 3, "{id} {nodes}");
    assert!(nodes.contains(&format!("{id} {}@0 myself,master", node.resp)), "{nodes}");
    assert_eq!(list(client.ask(&["CLUSTER", "SHARDS"])).len(), 6);
    assert_eq!(client.ask(&["CLUSTER", "KEYSLOT", "{foo}x"]), Reply::Integer(12_182));
    assert_eq!(client.ask(&["ASKING"]), ok());
    assert!(list(client.ask(&["HELLO"])).contains(&bulk("cluster")));
    assert_error(client.ask(&["CLUSTER"]), "ERR wrong number");
    assert_error(client.ask(&["CLUSTER", "KEYSLOT"]), "ERR wrong number");
    assert_error(client.ask(&["CLUSTER", "MEET", "x", "1"]), "ERR Quorumor places");
    assert_error(client.ask(&["CLUSTER", "X"]), "ERR unknown subcommand");
    client.ask(&["MULTI"]);
    assert_error(client.ask(&["CLUSTER", "INFO"]), "ERR 'CLUSTER' cannot");
    assert_error(client.ask(&["EXEC"]), "EXECABORT");
    let info = text(client.ask(&["INFO"]));
    for line in ["cluster_enabled:1", "mode:eventual", "consistency:eventual", "db0:keys=2,"] {
        assert!(info.contains(&format!("\n{line}")), "{line} in {info}");
    }
}

fn messages_cross_nodes_and_notifications_stay_at_replicas(fleet: &Fleet, own_key: &str) {
    let (node, foreign) = (&fleet.nodes[0], foreign_key(&fleet.nodes[0]));
    let mut subscriber = node.client();
    assert_eq!(node.ask(&["CONFIG", "SET", "notify-keyspace-events", "EA"]), ok());
    subscriber.ask(&["PSUBSCRIBE", "*"]);
    fleet.nodes[1].ask(&["PUBLISH", "news", "hello"]);
    assert_eq!(list(subscriber.reply().unwrap())[2..], [bulk("news"), bulk("hello")]);
    for key in [&foreign, own_key] {
        fleet.nodes[1].ask(&["SET", key, "1"]);
    }
    assert_eq!(list(subscriber.reply().unwrap())[2..], [bulk("__keyevent@0__:set"), bulk(own_key)]);
}

/// With one copy of each shard: what a node says about itself, and a dead node takes only its own shards down.
#[test]
fn a_shard_without_a_replica_is_an_error_and_the_others_go_on() {
    let mut fleet = balanced(1, "eventual");
    let (keys, node) = (key_of_each_shard(&fleet.nodes[0]), &fleet.nodes[0]);
    keys.iter().for_each(|(key, _)| assert_eq!(node.ask(&["SET", key, "1"]), ok()));
    let own = &keys.iter().find(|(_, ports)| ports[0] == node.resp.port()).unwrap().0;
    the_node_describes_the_cluster(node);
    messages_cross_nodes_and_notifications_stay_at_replicas(&fleet, own);
    assert_eq!(node.ask(&["SET", own, &"v".repeat(2 << 20)]), ok());
    for (limit, is_full) in [("1mb", true), ("0", false)] {
        assert_eq!(node.ask(&["CONFIG", "SET", "maxmemory", limit]), ok());
        eventually("the memory limit to apply", || {
            let reply = node.ask(&["SET", own, "1"]);
            let is_refused = matches!(reply, Reply::Error(text) if text.starts_with("OOM"));
            (is_refused == is_full).then_some(())
        });
    }

    let dead = fleet.nodes[2].resp.port();
    fleet.nodes[2].kill();
    let node = &fleet.nodes[0];
    eventually("the node to be missed", || {
        slots(node).iter().all(|(_, ports)| ports.len() == 1 && ports[0] != dead).then_some(())
    });
    for (key, ports) in &keys {
        if ports[0] == dead {
            assert_error(node.ask(&["GET", key]), "CLUSTERDOWN shard");
        } else {
            assert_eq!(node.ask(&["GET", key]), bulk(1));
        }
    }
    assert_error(node.ask(&["DBSIZE"]), "CLUSTERDOWN shard");
    let info = text(node.ask(&["CLUSTER", "INFO"]));
    assert!(info.contains("state:ok") && info.contains("slots_fail:546"), "{info}");
}
