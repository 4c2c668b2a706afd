//! Data that the target does not end up with, although no command fails.

use std::sync::Once;

use super::*;

#[test]
fn a_small_cache_fails_on_every_run_and_counts_what_it_holds() {
    let redis = RedisServer::start(&[]);
    let fill = "for n = 1, 3000 do redis.call('SET', n, string.rep('v', 1000), 'EX', 5000) end";
    eval::<()>(&mut connect(redis.address, 0), fill);
    let url = format!("redis://{}", redis.address);
    for policy in ["allkeys-lru", "noeviction"] {
        let node = single_node(&["--max-memory", "2MiB", "--maxmemory-policy", policy]);
        for _ in 0..2 {
            let (summary, _) = import(&url, &node, &[], 1);
            let count = |field: &str| summary[field].as_u64().unwrap();
            assert_eq!(count("copied") + count("skipped") + count("failed"), 3000);
            assert_eq!(count("evicted") > 0, policy == "allkeys-lru");
            assert!(ask::<u64>(&mut connect(node.resp, 0), "DBSIZE") <= 3000 - count("failed"));
        }
    }
}

#[test]
fn a_copied_key_may_expire_but_not_disappear() {
    let (redis, node) = (RedisServer::start(&[]), single_node(&[]));
    let mut source = connect(redis.address, 0);
    send(&mut source, &["SET brief 1", "SET kept 1", "SELECT 3", "SET lost 1 EX 5000"]);
    send(&mut connect(node.resp, 3), &["SET lost 0"]);
    let (theirs, ours) = (redis.address, node.resp);
    let source =
        proxy::start(theirs, |request| (request == ["PTTL", "brief"]).then_some(Value::Int(500)));
    let target = proxy::start(ours, move |request| {
        if request[0] == "WAIT" {
            send(&mut connect(ours, 3), &["DEL lost"]);
            let mut target = connect(ours, 0);
            eventually("the expiry", || (!ask::<bool>(&mut target, "EXISTS brief")).then_some(()));
        }
        None
    });
    let (summary, said) = import_into(&format!("redis://{source}"), target, &[], 1);
    assert!(summary["failed"] == 1 && summary["skipped"] == 0, "{summary}");
    assert!(said.contains("\"lost\" in database 3: the target evicted it"), "{said}");
}

#[test]
fn a_key_that_is_evicted_between_two_pages_is_not_left_partial() {
    let (redis, node) =
        (RedisServer::start(&[]), single_node(&["--consistency=strong", "--voters=1"]));
    let fill = "for n = 1, 1200 do
        redis.call('SADD', 'SADD', 'm' .. n) redis.call('HSET', 'HSET', n, n)
        redis.call('RPUSH', 'RPUSH', n) redis.call('XADD', 'XADD', n .. '-0', 'a', 1) end";
    eval::<()>(&mut connect(redis.address, 0), fill);
    let (ours, url) = (node.resp, format!("redis://{}", redis.address));
    for (existing, reason) in
        [("replace", "700 of its 1200 elements"), ("skip", "before it was complete")]
    {
        let deletes = ["SADD", "HSET", "RPUSH", "XADD"].map(|key| (key, format!("DEL {key}")));
        let target = proxy::between_pages(ours, deletes.into());
        let (summary, said) = import_into(&url, target, &["--existing", existing], 1);
        assert!(summary["failed"] == 4 && said.contains(reason), "{said}");
        assert_eq!(ask::<u64>(&mut connect(ours, 0), "DBSIZE"), 0);
    }
}

#[test]
fn a_transaction_that_fails_midway_leaves_no_key_for_the_next_run_to_skip() {
    let (redis, node) = (RedisServer::start(&[]), single_node(&[]));
    // The first ZADD takes 1 MiB of members. The last member is too long.
    let fill = "for n = 1, 20 do redis.call('ZADD', 'set', n, string.rep('a', 60000) .. n) end
        redis.call('ZADD', 'set', 21, string.rep('b', 70000))";
    eval::<()>(&mut connect(redis.address, 0), fill);
    // An estimate this low makes the import write the set in one transaction.
    let source =
        proxy::start(redis.address, |request| (request[0] == "MEMORY").then_some(Value::Int(1)));
    for _ in 0..2 {
        assert_eq!(import(&format!("redis://{source}"), &node, &[], 1).0["failed"], 1);
    }
}

#[test]
fn keys_that_appear_behind_the_scan_are_reported() {
    let (redis, node) = (RedisServer::start(&[]), single_node(&[]));
    let (theirs, once) = (redis.address, Once::new());
    send(&mut connect(theirs, 0), &["SET early 1"]);
    let source = proxy::start(theirs, move |request| {
        if request[0] == "TYPE" {
            once.call_once(|| {
                send(&mut connect(theirs, 0), &["SET a 1", "SELECT 4", "MSET b 1 c 1"])
            });
        }
        None
    });
    let url = format!("redis://{source}");
    let gaps = import(&url, &node, &[], 1).0["gaps"].to_string();
    assert!(gaps.contains("1 key that appeared in database 0"), "{gaps}");
    assert!(gaps.contains("2 keys that appeared in database 4"), "{gaps}");
    assert_eq!(import(&url, &node, &[], 0).0["copied"], 3);
}

/// The proxy answers `HPTTL` as Redis 7.4 does, since the installed server may be older.
#[test]
fn hashes_with_field_ttls_fail_unless_the_ttls_are_given_up() {
    let (redis, node) = (RedisServer::start(&[]), single_node(&[]));
    let mut source = connect(redis.address, 0);
    eval::<()>(&mut source, "for n = 1, 900 do redis.call('HSET', 'large', n, n) end");
    let fields = ["HSET large expiring 1", "HSET small a 1 expiring 2", "HSET plain expired 1 a 2"];
    send(&mut source, &[&fields[..], &["HSET gone expired 1"]].concat());
    let source = proxy::start(redis.address, |request| {
        let ttl = |field: &&str| match *field {
            "expiring" => Value::Int(60_000),
            "expired" => Value::Int(-2),
            _ => Value::Int(-1),
        };
        (request[0] == "HPTTL").then(|| Value::Array(request.iter().skip(4).map(ttl).collect()))
    });
    let (url, mut target) = (format!("redis://{source}"), connect(node.resp, 0));
    for _ in 0..2 {
        let (summary, said) = import(&url, &node, &[], 1);
        assert!(summary["failed"] == 2 && summary["vanished"] == 1, "{summary}");
        assert!(said.contains("\"small\" in database 0: hash fields cannot have TTLs"), "{said}");
        assert_eq!(ask::<Vec<String>>(&mut target, "KEYS *"), ["plain"]);
    }
    assert_eq!(ask::<Vec<String>>(&mut target, "HGETALL plain"), ["a", "2"]);
    let (summary, _) = import(&url, &node, &["--without", "field-ttls"], 0);
    assert!(summary["copied"] == 2 && summary["field_ttls_dropped"] == 2, "{summary}");
    assert_eq!(ask::<u64>(&mut target, "HLEN large"), 901);
}

#[test]
fn functions_are_reported_unless_they_are_given_up() {
    let (redis, node) = (RedisServer::start(&[]), single_node(&[]));
    let library = "#!lua name=library\nredis.register_function('one', function() return 1 end)";
    cmd("FUNCTION").arg(("LOAD", library)).exec(&mut connect(redis.address, 0)).unwrap();
    let url = format!("redis://{}", redis.address);
    assert!(import(&url, &node, &[], 1).0["gaps"].to_string().contains("--without functions"));
    import(&url, &node, &["--without", "functions"], 0);
}
