//! The clients that people have, against the real program: nodes as processes, and redis-cli,
//! redis-benchmark, redis-py, ioredis, node-redis and the `redis` crate at their doors.
//! [`applications`] runs programs that are built on them, and [`browser`] opens the web pages.
//!
//! Nothing is emulated here and nothing is shared with the code under test. What is shown is that a
//! client written for Redis needs no change: its opening words, its protocol version, its way to
//! send many requests at once.

#[macro_use]
#[path = "../common/harness.rs"]
mod harness;

mod applications;
mod blocking;
mod browser;
mod cache;
mod channels;
mod commands;
#[path = "../common/mod.rs"]
mod common;
mod exact;
mod input;
mod node;
mod observe;
mod redis_crate;
mod rules;
mod same;
mod scripts;
mod sentinel;
mod tls;

use std::net::SocketAddr;
use std::process::Command;

use common::needs::{python, tool};
use common::{Client, NodeProcess, Reply, cluster, eventually, finish, quorumor, succeed};

/// redis-cli, pointed at a door.
fn redis_cli(door: SocketAddr) -> Command {
    let mut command = tool("redis-cli");
    command.args(["-h", &door.ip().to_string(), "-p", &door.port().to_string()]);
    command
}

/// A node of its own in strong mode, which is a group of one.
fn strong(name: &str) -> NodeProcess {
    let node = NodeProcess::start_with(name, &[], &["--consistency", "strong", "--voters", "1"]);
    await_strong(&node);
    node
}

/// Three voters in strong mode.
fn strong_cluster() -> Vec<NodeProcess> {
    let strong = ["--consistency", "strong", "--voters", "3"];
    let first = NodeProcess::start_with("node-0", &[], &strong);
    let others = ["node-1", "node-2"];
    let others = others.map(|name| NodeProcess::start_with(name, &[first.listen], &strong));
    let nodes: Vec<NodeProcess> = [first].into_iter().chain(others).collect();
    nodes.iter().for_each(await_strong);
    nodes
}

fn await_strong(node: &NodeProcess) {
    eventually("strong mode to begin", || {
        node.ask(&["SETNX", "begun", "1"]);
        (node.ask(&["GET", "begun"]) == Reply::Bulk("1".into())).then_some(())
    });
}

/// What is written at one peer is read at each other, and what is deleted is gone everywhere.
#[test]
fn a_write_reaches_every_peer() {
    let nodes = cluster(3);
    assert_eq!(nodes[0].ask(&["SET", "greeting", "hello"]), Reply::Simple("OK".into()));
    for node in &nodes {
        eventually("the write to arrive", || {
            (node.ask(&["GET", "greeting"]) == Reply::Bulk("hello".into())).then_some(())
        });
    }
    assert_eq!(nodes[2].ask(&["DEL", "greeting"]), Reply::Integer(1));
    for node in &nodes {
        eventually("the delete to arrive", || {
            (node.ask(&["GET", "greeting"]) == Reply::Nothing).then_some(())
        });
    }
}

/// WAIT answers how many other peers hold this connection's last write.
#[test]
fn wait_counts_the_peers_that_hold_a_write() {
    let nodes = cluster(3);
    let mut client = nodes[1].client();
    assert_eq!(client.ask(&["SET", "k", "v"]), Reply::Simple("OK".into()));
    assert_eq!(client.ask(&["WAIT", "2", "30000"]), Reply::Integer(2));
    assert_eq!(nodes[0].ask(&["GET", "k"]), Reply::Bulk("v".into()));
    assert_eq!(nodes[2].ask(&["GET", "k"]), Reply::Bulk("v".into()));
}

/// In strong mode a connection is told whether its reads are local.
#[test]
fn local_reads_are_labelled() {
    let nodes = strong_cluster();
    let mut client = nodes[0].client();
    for (command, label) in [("READONLY", "reads:local"), ("READWRITE", "reads:linearizable")] {
        client.ask(&[command]);
        let told = client.ask(&["INFO", "log"]);
        assert!(matches!(&told, Reply::Bulk(text) if text.contains(label)), "{told:?}");
    }
}

/// Whoever reads at a peer sees all of a write that comes from another, or nothing of it.
#[test]
fn nobody_sees_a_part_of_a_write() {
    const ROUNDS: u32 = 4_000;
    let strong = strong_cluster();
    let eventual = cluster(2);
    // In strong mode what this peer has, without asking the others.
    for (nodes, local) in [(eventual, "READWRITE"), (strong, "READONLY")] {
        let (mut writer, mut reader) = (nodes[0].client(), nodes[1].client());
        assert_eq!(reader.ask(&[local]), Reply::Simple("OK".into()));
        let writes = std::thread::spawn(move || {
            for round in 0..ROUNDS {
                let round = round.to_string();
                let fields = (0..20).flat_map(|field| [field.to_string(), round.clone()]);
                let fields: Vec<_> = fields.collect();
                let request = ["HSET", "h"].into_iter().chain(fields.iter().map(String::as_str));
                writer.ask(&request.collect::<Vec<_>>());
                writer.ask(&["MSET", "a", &round, "b", &round]);
            }
        });
        while !writes.is_finished() {
            for question in [&["HVALS", "h"][..], &["MGET", "a", "b"]] {
                let Reply::List(values) = reader.ask(question) else { panic!("no list") };
                assert!(
                    values.windows(2).all(|pair| pair[0] == pair[1]),
                    "{question:?}: {values:?}"
                );
            }
        }
        writes.join().expect("all writes are answered");
    }
}

/// In either mode a message that is published within a transaction is heard if the transaction is carried out,
/// and only then.
#[test]
fn a_message_leaves_with_its_transaction() {
    let text = |text: &str| Reply::Bulk(text.into());
    for (mode, node) in [("eventual", cluster(1).remove(0)), ("strong", strong("alone"))] {
        let (mut client, mut hearer) = (node.client(), node.client());
        assert!(matches!(hearer.ask(&["SUBSCRIBE", "news"]), Reply::List(_)));
        let carry_out = |client: &mut Client, message: &str| {
            assert_eq!(client.ask(&["MULTI"]), Reply::Simple("OK".into()));
            for request in
                [&["SET", "k", message][..], &["PUBLISH", "news", message], &["GET", "k"]]
            {
                assert_eq!(client.ask(request), Reply::Simple("QUEUED".into()), "{mode}");
            }
            client.ask(&["EXEC"])
        };
        let done = |message| {
            Reply::List(vec![Reply::Simple("OK".into()), Reply::Integer(1), text(message)])
        };
        assert_eq!(carry_out(&mut client, "first"), done("first"));
        if mode == "strong" {
            assert_eq!(client.ask(&["WATCH", "k"]), Reply::Simple("OK".into()));
            assert_eq!(node.ask(&["SET", "k", "changed"]), Reply::Simple("OK".into()));
            assert_eq!(carry_out(&mut client, "never"), Reply::Nothing);
        }
        assert_eq!(carry_out(&mut client, "second"), done("second"));
        for message in ["first", "second"] {
            let told = Reply::List(vec![text("message"), text("news"), text(message)]);
            assert_eq!(hearer.reply().unwrap(), told, "{mode}");
        }
    }
}

/// What tells or depends on what is there, in one go with a write, comes after it in strong mode as well.
#[test]
fn what_follows_a_write_sees_it() {
    let node = strong("alone");
    let mut client = node.client();
    let (ok, queued) = (|| Reply::Simple("OK".into()), || Reply::Simple("QUEUED".into()));
    for number in 0..20 {
        client.send(b"SET a 1\r\nWATCH a\r\nMULTI\r\nINCR a\r\nEXEC\r\n");
        let expected = [ok(), ok(), ok(), queued(), Reply::List(vec![Reply::Integer(2)])];
        for expected in expected {
            assert_eq!(client.reply().unwrap(), expected, "{number}");
        }
    }
    let mut fresh = node.client();
    fresh.send(b"SET b 1\r\nQUORUMOR.STAMP\r\nREADONLY\r\nSET b 2\r\nGET b\r\n");
    assert_eq!(fresh.reply().unwrap(), ok());
    assert!(matches!(fresh.reply().unwrap(), Reply::Bulk(_)), "the stamp of the write");
    assert_eq!((fresh.reply().unwrap(), fresh.reply().unwrap()), (ok(), ok()));
    assert_eq!(fresh.reply().unwrap(), Reply::Bulk("2".into()));
}

/// What a client has written is what it watches, also at a member that has no vote and hears of it later.
#[test]
fn a_key_is_watched_as_the_log_has_it() {
    let voter = strong("voter");
    let flags = ["--consistency", "strong", "--voters", "1"];
    let other = NodeProcess::start_with("other", &[voter.listen], &flags);
    let mut client = other.client();
    eventually("the other to find a voter", || {
        (client.ask(&["SET", "k", "0"]) == Reply::Simple("OK".into())).then_some(())
    });
    let text = |number: u32| Reply::Bulk(number.to_string());
    for number in 1..=200 {
        for (request, reply) in [
            (&["SET", "k", &number.to_string()][..], Reply::Simple("OK".into())),
            (&["WATCH", "k"], Reply::Simple("OK".into())),
            (&["MULTI"], Reply::Simple("OK".into())),
            (&["GET", "k"], Reply::Simple("QUEUED".into())),
            (&["EXEC"], Reply::List(vec![text(number)])),
        ] {
            assert_eq!(client.ask(request), reply, "{number}: {request:?}");
        }
    }
    client.ask(&["WATCH", "k"]);
    assert_eq!(voter.ask(&["SET", "k", "changed"]), Reply::Simple("OK".into()));
    client.ask(&["MULTI"]);
    client.ask(&["GET", "k"]);
    assert_eq!(client.ask(&["EXEC"]), Reply::Nothing);
}

/// A member without a vote says how the log stands: who orders it, and how far the voters have come.
#[test]
fn who_does_not_vote_knows_the_log() {
    let voter = strong("voter");
    let flags = ["--consistency", "strong", "--voters", "1"];
    let other = NodeProcess::start_with("other", &[voter.listen], &flags);
    for number in 0..20 {
        assert_eq!(voter.ask(&["SET", "k", &number.to_string()]), Reply::Simple("OK".into()));
    }
    eventually("the other to hear of the log", || {
        let (there, here) = (voter.status()["strong"].clone(), other.status()["strong"].clone());
        let is_same = |name: &str| !there[name].is_null() && there[name] == here[name];
        assert!(here["applied"].is_null() && here["voter"].is_null(), "{here}");
        (is_same("primary") && is_same("committed") && here["voters"][0]["behind"] == 0)
            .then_some(())
    });
}

/// A peer at its limits refuses its own clients what would take more, and says so; what others write it takes
/// all the same, and reads go on. Nothing of it lasts longer than the limit.
#[test]
fn a_peer_at_its_limits_goes_on() {
    let limits = ["--max-memory", "1MiB", "--max-value", "3KiB", "--max-clients", "2"];
    let small = NodeProcess::start_with("small", &[], &limits);
    let other = NodeProcess::start("other", &[small.listen]);
    let ok = || Reply::Simple("OK".into());
    let refused = |reply: Reply, word: &str| match reply {
        Reply::Error(text) => assert!(text.starts_with(word), "{text}"),
        reply => panic!("{reply:?} instead of {word}"),
    };
    let mut client = small.client();
    refused(client.ask(&["SET", "k", &"v".repeat(4_000)]), "ERR too large");
    assert_eq!(client.ask(&["SET", "k", "v"]), ok());
    for key in 0..20 {
        assert_eq!(other.ask(&["SET", &format!("key{key}"), &"v".repeat(200_000)]), ok());
    }
    eventually("what the other wrote", || {
        (client.ask(&["STRLEN", "key19"]) == Reply::Integer(200_000)).then_some(())
    });
    refused(client.ask(&["SET", "k", "w"]), "OOM");
    assert_eq!(client.ask(&["EXPIRE", "k", "1000"]), Reply::Integer(1));
    assert_eq!(client.ask(&["GET", "k"]), Reply::Bulk("v".into()));
    let text = succeed(quorumor().args(["status", &small.http.to_string()]));
    assert!(text.contains("1.0 MiB: writes that add data are refused with -OOM"), "{text}");
    // With several threads, a later connection can otherwise be admitted first.
    let mut second = small.client();
    assert_eq!(second.ask(&["PING"]), Reply::Simple("PONG".into()));
    let mut third = Client::connect(small.resp);
    match third.reply() {
        Ok(reply) => refused(reply, "ERR max number of clients reached"),
        Err(error) => panic!("closed without a word: {error}"),
    }
    drop(second);
    assert_eq!(client.ask(&["CONFIG", "SET", "maxmemory", "0"]), ok());
    assert_eq!(client.ask(&["SET", "k", "w"]), ok());
    eventually("it to be everywhere", || {
        (other.ask(&["GET", "k"]) == Reply::Bulk("w".into())).then_some(())
    });
    let unlimited = NodeProcess::start_with("unlimited", &[], &["--max-memory", "0"]);
    assert_eq!(unlimited.ask(&["SET", "k", "v"]), ok());
}

/// A peer killed without warning disturbs nobody; an empty one that comes in its place is filled.
#[test]
fn a_killed_peer_is_replaced() {
    let mut nodes = cluster(3);
    assert_eq!(nodes[1].ask(&["SET", "before", "1"]), Reply::Simple("OK".into()));
    eventually("the write to arrive", || {
        (nodes[0].ask(&["GET", "before"]) == Reply::Bulk("1".into())).then_some(())
    });
    nodes[1].kill();
    assert_eq!(nodes[0].ask(&["SET", "meanwhile", "2"]), Reply::Simple("OK".into()));
    eventually("the survivors to agree", || {
        (nodes[2].ask(&["GET", "meanwhile"]) == Reply::Bulk("2".into())).then_some(())
    });
    let fresh = NodeProcess::start("fresh", &[nodes[2].listen]);
    for (key, value) in [("before", "1"), ("meanwhile", "2")] {
        eventually("the newcomer to be filled", || {
            (fresh.ask(&["GET", key]) == Reply::Bulk(value.into())).then_some(())
        });
    }
}

/// redis-cli writes at one peer and reads at another, in both versions of the protocol.
#[test]
fn redis_cli_works_at_any_peer() {
    let (eventual, strong) = (cluster(3), strong_cluster());
    let versions = [("-2", "two"), ("-3", "three")];
    for (nodes, (version, key)) in
        [&eventual, &strong].into_iter().flat_map(|it| versions.map(|v| (it, v)))
    {
        let cli = |node: &NodeProcess, words: &[&str]| {
            succeed(redis_cli(node.resp).arg("-e").arg(version).args(words))
        };
        assert_eq!(cli(&nodes[0], &["SET", key, "a value"]), "OK\n");
        eventually("the write to arrive", || {
            (cli(&nodes[2], &["GET", key]) == "a value\n").then_some(())
        });
        assert_eq!(cli(&nodes[2], &["EXISTS", key]), "1\n");
        assert_eq!(cli(&nodes[2], &["--scan", "--pattern", &key[..2]]), "");
        assert_eq!(cli(&nodes[2], &["--scan", "--pattern", key]), format!("{key}\n"));
        assert!(cli(&nodes[1], &["INFO"]).contains("redis_version:"));
        assert!(!cli(&nodes[1], &["COMMAND", "COUNT"]).is_empty());
    }
    // It has its help from the peer.
    let help = succeed(redis_cli(eventual[0].resp).args(["help", "set"]));
    assert!(help.contains("key value [NX|XX] [GET] "), "{help}");
    let refused = finish(redis_cli(eventual[0].resp).args(["-e", "NOSUCHCOMMAND", "x"]));
    assert!(!refused.status.success());
    assert!(refused.stderr.to_lowercase().contains("unknown command"), "{}", refused.stderr);
}

/// redis-benchmark, which stops at the first error reply, runs to its end against any peer.
#[test]
fn redis_benchmark_runs_to_its_end() {
    let nodes = cluster(3);
    for (node, pipeline) in nodes.iter().zip(["1", "16", "64"]) {
        let mut command = tool("redis-benchmark");
        command.args(["-h", &node.resp.ip().to_string(), "-p", &node.resp.port().to_string()]);
        command.args(["-t", "ping,set,get,incr,rpush,sadd,hset,zadd,lrange,mset"]);
        command.args(["-n", "2000", "-c", "20", "-r", "100", "--csv"]);
        let printed = succeed(command.args(["-P", pipeline]));
        let tests =
            ["PING_INLINE", "PING_MBULK", "SET", "GET", "INCR", "RPUSH", "SADD", "HSET", "MSET"];
        for test in tests {
            let row = printed.lines().find(|line| line.starts_with(&format!("\"{test}")));
            assert!(row.is_some(), "no row for {test} in\n{printed}");
        }
    }
    let sizes =
        |nodes: &[NodeProcess]| nodes.iter().map(|n| n.ask(&["DBSIZE"])).collect::<Vec<_>>();
    eventually("the peers to hold the same number of keys", || {
        let sizes = sizes(&nodes);
        (sizes[0] != Reply::Integer(0) && sizes.iter().all(|size| *size == sizes[0])).then_some(())
    });
}

/// In strong mode redis-benchmark runs all its tests but that of streams, at every peer, also with many
/// requests at once.
#[test]
fn redis_benchmark_runs_everything_in_strong_mode() {
    let nodes = strong_cluster();
    let tests = "ping_inline,ping_mbulk,set,get,incr,lpush,rpush,lpop,rpop,sadd,hset,spop,zadd,zpopmin,\
                 lrange_100,lrange_300,lrange_500,lrange_600,mset";
    for (node, pipeline) in nodes.iter().zip(["1", "16", "64"]) {
        let mut command = tool("redis-benchmark");
        command.args(["-h", &node.resp.ip().to_string(), "-p", &node.resp.port().to_string()]);
        command.args(["-t", tests, "-n", "1000", "-c", "20", "-r", "100", "--csv"]);
        let printed = succeed(command.args(["-P", pipeline]));
        // A heading, and a row for each; lists are filled once more for LRANGE.
        let rows = printed.lines().filter(|line| line.starts_with('"')).count();
        assert!(rows > tests.split(',').count(), "{printed}");
    }
}

/// redis-py opens with HELLO 3 and its own library's name, and gives up if that is refused.
#[test]
fn redis_py_works_at_any_peer() {
    let nodes = cluster(3);
    let ports: Vec<String> = nodes.iter().map(|node| node.resp.port().to_string()).collect();
    let said = succeed(python().args(["-c", REDIS_PY_SCRIPT]).args(&ports));
    assert_eq!(said.trim(), "all said");
}

/// In strong mode redis-py does what needs an order, at whichever peer.
#[test]
fn redis_py_works_in_strong_mode() {
    let nodes = strong_cluster();
    let ports: Vec<String> = nodes.iter().map(|node| node.resp.port().to_string()).collect();
    let said = succeed(python().args(["-c", REDIS_PY_STRONG_SCRIPT]).args(&ports));
    assert_eq!(said.trim(), "all said");
}

/// Arguments: the ports of three voters.
const REDIS_PY_STRONG_SCRIPT: &str = r#"
import sys
import redis

for protocol in (None, 3, 2):
    chosen = {} if protocol is None else {"protocol": protocol}
    one, two, three = [
        redis.Redis(port=int(port), decode_responses=True, **chosen) for port in sys.argv[1:]
    ]
    mark = f"p{protocol}:"
    # Of those who want a lock one gets it, and the others see at once who.
    assert one.set(mark + "lock", "one", nx=True, px=60_000) is True
    assert two.set(mark + "lock", "two", nx=True) is None
    assert three.get(mark + "lock") == "one"
    assert [one.incrby(mark + "n", 2), two.decr(mark + "n"), three.incrbyfloat(mark + "n", 0.5)] == [2, 1, 1.5]
    assert one.rpush(mark + "queue", "a", "b", "c") == 3
    assert [two.lpop(mark + "queue"), three.rpop(mark + "queue"), one.llen(mark + "queue")] == ["a", "c", 1]
    assert two.lmove(mark + "queue", mark + "done") == "b" and three.exists(mark + "queue") == 0
    assert one.zadd(mark + "z", {"m": 1, "n": 2}) == 2 and two.zincrby(mark + "z", 5, "m") == 6
    assert [tuple(it) for it in three.zpopmax(mark + "z", 1)] == [("m", 6.0)]
    assert one.sadd(mark + "s", "x") == 1 and two.spop(mark + "s") == "x" and three.scard(mark + "s") == 0
    assert one.getset(mark + "t", "1") is None and two.getdel(mark + "t") == "1"
    assert two.copy(mark + "n", mark + "copy") is True and one.rename(mark + "copy", mark + "new") is True
    # A transaction that depends on what it has watched is carried out once, and not after another's write.
    with one.pipeline() as pipe:
        pipe.watch(mark + "balance")
        pipe.multi()
        assert pipe.set(mark + "balance", "10").get(mark + "balance").execute() == [True, "10"]
        pipe.watch(mark + "balance")
        two.set(mark + "balance", "0")
        pipe.multi()
        pipe.set(mark + "balance", "11")
        try:
            pipe.execute()
            raise AssertionError("another's write came in between")
        except redis.WatchError:
            pass
    assert three.transaction(lambda pipe: pipe.multi() or pipe.incr(mark + "balance"), mark + "balance") == [1]
    assert one.wait(1, 1_000) >= 1
print("all said")
"#;

/// Arguments: the ports of three peers.
const REDIS_PY_SCRIPT: &str = r#"
import sys, time
import redis

assert redis.__version__.split(".")[0] == "8", redis.__version__
ports = [int(port) for port in sys.argv[1:]]

def eventually(ask):
    deadline = time.monotonic() + 60
    while not ask():
        assert time.monotonic() < deadline, "waited in vain"
        time.sleep(0.005)

for protocol in (None, 3, 2):
    chosen = {} if protocol is None else {"protocol": protocol}
    one, two, three = [
        redis.Redis(port=port, decode_responses=True, **chosen) for port in ports
    ]
    mark = f"p{protocol}:"
    assert one.ping() is True
    assert one.echo("words") == "words"
    assert one.set(mark + "a", "1") is True
    assert one.get(mark + "a") == "1"
    assert one.get(mark + "none") is None
    eventually(lambda: three.get(mark + "a") == "1")
    assert two.mset({mark + "b": "2", mark + "c": "3"}) is True
    assert two.mget(mark + "b", mark + "none", mark + "c") == ["2", None, "3"]
    assert two.exists(mark + "b", mark + "c", mark + "none") == 2
    eventually(lambda: one.mget(mark + "a", mark + "b", mark + "c") == ["1", "2", "3"])
    assert sorted(one.scan_iter(match=mark + "*")) == [mark + "a", mark + "b", mark + "c"]
    assert one.dbsize() >= 3
    assert "redis_version" in one.info()
    assert one.client_setname("a-client") is True
    assert one.client_getname() == "a-client"
    assert one.client_id() > 0
    with one.pipeline(transaction=False) as pipe:
        for number in range(500):
            pipe.set(mark + f"n{number}", number)
        for number in range(500):
            pipe.get(mark + f"n{number}")
        replies = pipe.execute()
    assert replies[:500] == [True] * 500
    assert replies[500:] == [str(number) for number in range(500)]
    eventually(lambda: three.get(mark + "n499") == "499")
    assert one.delete(mark + "a", mark + "none") == 1
    eventually(lambda: two.get(mark + "a") is None)
    assert one.info("keyspace")["db0"]["keys"] == one.dbsize()
    assert one.config_get("save") == {"save": ""}
    assert "redis-py" in one.client_info()["lib-name"]
    assert one.command_count() == len(one.command())
    raw = redis.Redis(port=ports[0], **chosen)
    every_byte = bytes(range(256))
    raw.set(every_byte, every_byte)
    assert raw.get(every_byte) == every_byte
    try:
        one.execute_command("NOSUCHCOMMAND", "x")
        raise AssertionError("an unknown command was answered")
    except redis.ResponseError as error:
        assert "unknown command" in str(error).lower(), error
    # A command that needs an order says so instead of being answered wrongly.
    for ordered in (
        lambda: one.setnx(mark + "d", "1"),
        lambda: one.set(mark + "d", "1", nx=True),
        lambda: one.lpop(mark + "list"),
        lambda: one.pipeline().set(mark + "d", "1").setnx(mark + "e", "1").execute(),
    ):
        try:
            ordered()
            raise AssertionError("a command that needs an order was answered")
        except redis.ResponseError as error:
            assert "NEEDSSTRONG" in str(error), error
    assert one.get(mark + "d") is None
    # Every type, written at two peers and read at the third one.
    assert [one.incr(mark + "count", 3), two.incr(mark + "other")] == [3, 1]
    assert one.pipeline().incr(mark + "count", 2).hset(mark + "hash", "f", "1").execute() == [5, 1]
    # What task queues do with a result.
    assert one.pipeline().setex(mark + "task", 100, "v").publish(mark + "task", "v").execute() == [True, 0]
    assert two.hset(mark + "hash", mapping={"g": "2", "h": "3"}) == 2
    assert one.sadd(mark + "set", "x", "y") == 2 and two.sadd(mark + "set", "z") == 1
    assert one.rpush(mark + "list", "a", "b") == 2
    assert one.zadd(mark + "sorted", {"m": 1.5, "n": 0.5}) == 2
    assert one.set(mark + "short", "v", px=200) is True
    eventually(lambda: three.get(mark + "count") == "5")
    eventually(lambda: three.hgetall(mark + "hash") == {"f": "1", "g": "2", "h": "3"})
    eventually(lambda: three.smembers(mark + "set") == {"x", "y", "z"})
    eventually(lambda: three.lrange(mark + "list", 0, -1) == ["a", "b"])
    scores = lambda: three.zrange(mark + "sorted", 0, -1, withscores=True)
    eventually(lambda: [tuple(it) for it in scores()] == [("n", 0.5), ("m", 1.5)])
    eventually(lambda: three.get(mark + "short") is None)
print("all said")
"#;

/// With a password, nothing is answered before it; with it, redis-cli goes on as usual.
#[test]
fn a_password_is_asked_for() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("password");
    std::fs::write(&file, "open sesame\n").unwrap();
    restrict(&file);
    let path = file.to_str().unwrap();
    let node = NodeProcess::start_with("guarded", &[], &["--requirepass-file", path]);
    let mut client = node.client();
    let is_error = |reply: &Reply, start: &str| match reply {
        Reply::Error(text) => text.starts_with(start),
        _ => false,
    };
    assert!(is_error(&client.ask(&["GET", "k"]), "NOAUTH"));
    assert!(is_error(&client.ask(&["AUTH", "wrong"]), "WRONGPASS"));
    assert!(is_error(&client.ask(&["GET", "k"]), "NOAUTH"));
    assert_eq!(client.ask(&["AUTH", "open sesame"]), Reply::Simple("OK".into()));
    assert_eq!(client.ask(&["GET", "k"]), Reply::Nothing);
    assert!(!node.output().contains("open sesame"), "the password is in the output");
}

/// Makes a file readable by its owner only, as secrets must be.
fn restrict(file: &std::path::Path) {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600))
        .expect("a file of our own");
}
