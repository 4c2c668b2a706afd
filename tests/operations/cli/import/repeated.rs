//! Imports that are repeated, or that meet clients' writes to the same keys.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::*;
use crate::common::fleet::{await_highest_level, run};
use crate::harness::Setup;

everywhere!(a_key_that_a_client_creates_meanwhile_is_kept, a_partial_key_is_never_deleted);

const UNFINISHED: &str = "quorumor:import:unfinished";

/// Each client's write comes after all of the import's checks, just before its write.
fn a_key_that_a_client_creates_meanwhile_is_kept(setup: Setup) {
    let (redis, fleet) = (RedisServer::start(&[]), setup.start(1, &["--durability=none"]));
    let (mut source, ours) = (connect(redis.address, 0), fleet.nodes[0].resp);
    eval::<()>(&mut source, "for n = 1, 600 do redis.call('RPUSH', 'large', n) end");
    send(&mut source, &["SET count 7", "HSET hash f theirs", "RPUSH list theirs"]);
    eval::<()>(&mut source, "for n = 1, 20 do redis.call('SADD', 'free:' .. n, n) end");
    let writes = ["INCR count", "HSET hash f ours", "RPUSH list ours", "RPUSH large ours"];
    let due = Mutex::new(BTreeMap::from(writes.map(|it| (it.split(' ').nth(1).unwrap(), it))));
    let target = proxy::start(ours, move |request| {
        if let ["SET" | "HSET" | "RPUSH", key, ..] = request {
            send(&mut connect(ours, 0), due.lock().unwrap().remove(*key).as_slice());
        }
        None
    });
    let (summary, _) = import_into(&format!("redis://{}", redis.address), target, &[], 0);
    let reads = ["GET count", "HVALS hash", "LRANGE list 0 -1", "LRANGE large 0 -1", "DBSIZE"];
    let found = reads.map(|it| fleet.nodes[0].ask(&it.split(' ').collect::<Vec<_>>()).text());
    assert_eq!(found, ["1", "ours", "ours", "ours", "24"]);
    assert!(summary["copied"] == 20 && summary["skipped"] == 4, "{summary}");
}

/// A client writes each key between two pages. Without its writes, the next run completes the keys.
fn a_partial_key_is_never_deleted(setup: Setup) {
    let (redis, fleet) = (RedisServer::start(&[]), setup.start(1, &["--durability=none"]));
    let (node, url) = (&fleet.nodes[0], format!("redis://{}", redis.address));
    let (mut source, ours) = (connect(redis.address, 0), node.resp);
    let mut target = connect(ours, 0);
    // The type's command names the key. Each has a client's write, and the command that takes it back.
    let mut keys = vec![
        ("HSET", "HSET HSET own 1", "HDEL HSET own"),
        ("RPUSH", "RPUSH RPUSH own", "LREM RPUSH 0 own"),
        ("SADD", "SADD SADD own", "SREM SADD own"),
        ("ZADD", "ZADD ZADD 1 own", "ZREM ZADD own"),
    ];
    let fill = "for n = 1, 1200 do
        redis.call('SADD', 'SADD', 'm' .. n) redis.call('HSET', 'HSET', n, n)
        redis.call('RPUSH', 'RPUSH', n % 7) redis.call('ZADD', 'ZADD', n / 7, n) end";
    eval::<()>(&mut source, fill);
    if setup.is_strong {
        keys.push(("XADD", "XADD XADD 9999-0 own 1", "XDEL XADD 9999-0"));
        eval::<()>(&mut source, "for n = 1, 600 do redis.call('XADD', 'XADD', n, 'a', 1) end");
    }
    let writes = keys.iter().map(|(key, write, _)| (*key, (*write).to_owned()));
    let proxy = proxy::between_pages(ours, writes.collect());
    assert_eq!(import_into(&url, proxy, &[], 1).0["failed"], keys.len());
    let (summary, said) = import(&url, node, &[], 1);
    assert!(summary["failed"] == keys.len() && said.contains("differs from the source"), "{said}");
    for (key, _, undo) in &keys {
        assert_eq!(ask::<u64>(&mut target, undo), 1, "the client's element of {key} is gone");
    }
    assert_eq!(import(&url, node, &[], 0).0["copied"], keys.len());
    assert_same(&mut source, &mut target);
    let entries = |server: &mut Connection| ask::<Value>(server, "XRANGE XADD - +");
    assert_eq!(entries(&mut target), entries(&mut source));
}

/// The second import reads the long list in other pages, and continues a partial copy of it.
#[test]
fn imports_on_both_sides_of_a_cut_merge_into_one() {
    let redis = RedisServer::start(&[]);
    let mut source = connect(redis.address, 0);
    eval::<()>(&mut source, "for n = 1, 1200 do redis.call('RPUSH', 'long', n % 7) end");
    eval::<()>(&mut source, "for n = 1, 9 do redis.call('RPUSH', 'wide', ('y'):rep(3e5) .. n) end");
    send(&mut source, &["RPUSH short a b a"]);
    let inflated = proxy::start(redis.address, |request| {
        (request[0] == "MEMORY").then_some(Value::Int(4_000_000))
    });
    for (is_partitioned, existing) in [(false, "skip"), (true, "skip"), (false, "replace")] {
        let fleet = Setup { is_partitioned, is_strong: false }.start(2, &["--allow-faults"]);
        let [one, other] = &fleet.nodes[..] else { unreachable!() };
        fleet.nodes.iter().for_each(await_highest_level);
        run(one, &["link", "cut", "n0", "n1"]);
        fleet.await_serving();
        import(&format!("redis://{}", redis.address), one, &["--existing", existing], 0);
        let mark = format!("HSET {UNFINISHED} long 1");
        let part = ["CLIENT SETINFO LIB-NAME quorumor-copy", "MULTI", "RPUSH long 1 2 3", "EXEC"];
        send(&mut connect(other.resp, 0), &[&part[..], &[&mark]].concat());
        import(&format!("redis://{inflated}"), other, &["--existing", existing], 0);
        run(one, &["link", "heal"]);
        for node in &fleet.nodes {
            run(node, &["status", "--wait-converged", "60s"]);
            assert_same(&mut source, &mut connect(node.resp, 0));
        }
    }
}

/// The source fails after the first page of each large key. The target refuses the TTL of the small one.
#[test]
fn a_failed_copy_keeps_the_elements_that_were_written_behind_a_cut() {
    let redis = RedisServer::start(&[]);
    let fill = "for n = 1, 3000 do
        redis.call('SADD', 'set', 'm' .. n) redis.call('HSET', 'hash', n, n)
        redis.call('RPUSH', 'list', n) redis.call('ZADD', 'sorted', n, n) end";
    eval::<()>(&mut connect(redis.address, 0), fill);
    send(&mut connect(redis.address, 0), &["SADD small m", "EXPIRE small 1000"]);
    let failing = proxy::start(redis.address, |request| match request {
        ["LRANGE" | "HSCAN" | "SSCAN" | "ZSCAN" | "ZRANGE", _, start, ..] if *start != "0" => {
            Some(Value::Okay)
        }
        ["PTTL", "small"] => Some(Value::Int(i64::MAX)),
        _ => None,
    });
    for is_partitioned in [false, true] {
        let fleet = Setup { is_partitioned, is_strong: false }.start(2, &["--allow-faults"]);
        let [one, other] = &fleet.nodes[..] else { unreachable!() };
        fleet.nodes.iter().for_each(await_highest_level);
        run(one, &["link", "cut", "n0", "n1"]);
        fleet.await_serving();
        let writes = [
            "SADD set own",
            "HSET hash own 1",
            "RPUSH list own",
            "ZADD sorted 1 own",
            "SADD small own",
        ];
        send(&mut connect(one.resp, 0), &writes);
        let (summary, _) = import(&format!("redis://{failing}"), other, &[], 1);
        assert_eq!(summary["failed"], 5);
        assert_eq!(ask::<u64>(&mut connect(other.resp, 0), "DBSIZE"), 0);
        run(one, &["link", "heal"]);
        for node in &fleet.nodes {
            run(node, &["status", "--wait-converged", "60s"]);
            for read in [
                "SMEMBERS set",
                "HKEYS hash",
                "LRANGE list 0 -1",
                "ZRANGE sorted 0 -1",
                "SMEMBERS small",
            ] {
                assert_eq!(ask::<Vec<String>>(&mut connect(node.resp, 0), read), ["own"], "{read}");
            }
        }
    }
}
