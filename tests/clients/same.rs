//! In strong mode commands mean exactly what Redis means: the same requests, drawn at random, are put to a Redis as
//! well, and the same is answered. Some are such as people send, others any command with any words.
//!
//! Left out: what has no order of its own (it is sorted before it is compared), what is left to chance, cursors, and how
//! the last digits of a score are written, which Redis has changed between versions.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Stdio};

use fastrand::Rng;

use super::strong;
use crate::common::needs::tool;
use crate::common::{Client, NodeProcess, Reply, eventually, free_port};

/// How many requests are put to both.
const REQUESTS: usize = 20_000;

/// How many are sent at once.
const TOGETHER: usize = 100;

/// A Redis that ends with the test.
pub(super) struct Redis {
    process: Child,
    pub(super) address: SocketAddr,
}

impl Redis {
    fn start() -> Self {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let port = address.port().to_string();
        let settings = ["--port", &port, "--bind", "127.0.0.1", "--save", ""];
        let mut command = tool("redis-server");
        let child = command.args(settings).stdout(Stdio::null()).spawn().expect("it is installed");
        Self { process: child, address }
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn one_of<'a>(rng: &mut Rng, words: &[&'a str]) -> &'a str {
    words[rng.usize(..words.len())]
}

/// A request as people write it; a word in capitals within `<` and `>` stands for one that is drawn.
fn request(rng: &mut Rng) -> Vec<String> {
    let lists = [
        "RPUSH <L> <MANY>",
        "LPUSH <L> <MANY>",
        "LPOP <L>",
        "RPOP <L>",
        "LPOP <L> <NUMBER>",
        "RPOP <L> 2",
        "LINDEX <L> <NUMBER>",
        "LSET <L> <NUMBER> <M>",
        "LRANGE <L> <NUMBER> <NUMBER>",
        "LLEN <L>",
        "LTRIM <L> 1 -2",
        "LTRIM <L> 0 150",
        "LINSERT <L> BEFORE <M> <M>",
        "LINSERT <L> AFTER <M> <M>",
        "LREM <L> <NUMBER> <M>",
        "LPOS <L> <M> RANK -1 COUNT 0",
        "LMOVE <L> <L> LEFT RIGHT",
    ];
    let sorted = [
        "ZADD <Z> <SCORES>",
        "ZADD <Z> NX <SCORES>",
        "ZADD <Z> XX CH <SCORES>",
        "ZADD <Z> GT <SCORES>",
        "ZADD <Z> LT CH <SCORES>",
        "ZINCRBY <Z> 2 <M>",
        "ZRANGE <Z> <NUMBER> <NUMBER> WITHSCORES",
        "ZRANGE <Z> <NUMBER> <NUMBER> REV",
        "ZRANGE <Z> <BOUND> <BOUND> BYSCORE LIMIT 1 5",
        "ZRANGEBYSCORE <Z> <BOUND> <BOUND>",
        "ZREVRANGEBYSCORE <Z> <BOUND> <BOUND> LIMIT 0 <NUMBER>",
        "ZRANK <Z> <M>",
        "ZREVRANK <Z> <M>",
        "ZSCORE <Z> <M>",
        "ZCOUNT <Z> <BOUND> <BOUND>",
        "ZCARD <Z>",
        "ZREM <Z> <M> <M>",
        "ZREMRANGEBYRANK <Z> 0 1",
        "ZREMRANGEBYSCORE <Z> 7 8",
        "ZPOPMIN <Z> 3",
        "ZPOPMAX <Z>",
        "ZRANGESTORE <Z> <Z> <NUMBER> <NUMBER>",
    ];
    let others = [
        "SADD <S> <MANY>",
        "SREM <S> <M> <M>",
        "SMEMBERS <S>",
        "SCARD <S>",
        "SISMEMBER <S> <M>",
        "SINTER <S> <S>",
        "SDIFF <S> <S>",
        "SUNIONSTORE <S> <S> <S>",
        "SMOVE <S> <S> <M>",
        "HSET <H> <M> <NUMBER>",
        "HDEL <H> <M> <M>",
        "HINCRBY <H> <M> <NUMBER>",
        "HKEYS <H>",
        "HLEN <H>",
        "HSETNX <H> <M> 1",
        "HMGET <H> <M> <M>",
        "SET <T> <NUMBER>",
        "INCR <T>",
        "APPEND <T> 7",
        "GET <T>",
        "GETRANGE <T> 0 <NUMBER>",
        "GETEX <T>",
        "GETEX <T> PERSIST",
        "DEL <ANY>",
        "TYPE <ANY>",
        "EXPIRE <ANY> 1000",
        "RENAME <ANY> <ANY>",
        "COPY <ANY> t1 REPLACE",
        "EXISTS <ANY> <ANY>",
        "MULTI",
        "EXEC",
        "EXEC 1",
    ];
    let all: [&[&str]; 3] = [&lists, &sorted, &others];
    let all = all[rng.usize(..all.len())];
    let mut words = Vec::new();
    for word in one_of(rng, all).split(' ') {
        let member = |rng: &mut Rng| {
            let most = [5, 30, 150][rng.usize(..3)];
            format!("m{}", rng.usize(..most))
        };
        let scores = ["0", "-0", "1", "2.5", "-3", "10", "inf", "-inf", "7"];
        let count = [1, 2, 70][rng.usize(..3)];
        let drawn = match word {
            "<MANY>" => {
                words.extend((0..count).map(|_| member(rng)));
                continue;
            }
            "<SCORES>" => {
                for _ in 0..count {
                    words.extend([one_of(rng, &scores).to_owned(), member(rng)]);
                }
                continue;
            }
            "<M>" => member(rng),
            "<NUMBER>" => {
                one_of(rng, &["0", "1", "2", "-1", "-2", "5", "40", "-100", "200"]).into()
            }
            "<BOUND>" => one_of(rng, &["-inf", "+inf", "(1", "1", "(-3", "7", "(10", "0"]).into(),
            "<ANY>" => one_of(rng, &["l1", "l2", "z1", "z2", "s1", "s2", "h1", "h2", "t1"]).into(),
            // Now and then a key of another kind.
            key if key.starts_with('<') && rng.u8(..40) == 0 => "t1".into(),
            key if key.starts_with('<') => {
                format!("{}{}", key[1..key.len() - 1].to_lowercase(), rng.u8(1..3))
            }
            word => word.into(),
        };
        words.push(drawn);
    }
    words
}

/// What does not depend on an order that nobody promises.
fn ordered(reply: Reply, is_sorted: bool) -> Reply {
    match reply {
        Reply::List(mut replies) if is_sorted => {
            replies.sort_by_key(|reply| format!("{reply:?}"));
            Reply::List(replies)
        }
        reply => reply,
    }
}

/// A client of a node in strong mode, and one of Redis, which end with what else is returned.
pub(super) fn both() -> ([Client; 2], (NodeProcess, Redis)) {
    let node = strong("alone");
    let redis = Redis::start();
    let address = redis.address;
    eventually("Redis to answer", || Client::try_connect(address).ok());
    ([Client::connect(node.resp), Client::connect(address)], (node, redis))
}

fn encode<'a>(requests: impl IntoIterator<Item = &'a Vec<String>>) -> String {
    let mut bytes = String::new();
    for words in requests {
        bytes += &format!("*{}\r\n", words.len());
        words.iter().for_each(|word| bytes += &format!("${}\r\n{word}\r\n", word.len()));
    }
    bytes
}

#[test]
fn redis_answers_the_same() {
    let (mut clients, _servers) = both();
    let mut rng = Rng::with_seed(11);
    let mut queued: Option<Vec<Vec<String>>> = None;
    for client in &mut clients {
        client.ask(&["FLUSHALL"]);
    }
    for _ in 0..REQUESTS / TOGETHER {
        let requests: Vec<_> = (0..TOGETHER).map(|_| request(&mut rng)).collect();
        let bytes = encode(&requests);
        clients.iter_mut().for_each(|client| client.send(bytes.as_bytes()));
        for words in requests {
            let [ours, theirs] = clients.each_mut().map(|client| client.reply().expect("a reply"));
            let has_no_order =
                |words: &[String]| matches!(&*words[0], "SMEMBERS" | "SINTER" | "SDIFF" | "HKEYS");
            let of_queued = match (&*words[0], &ours) {
                ("EXEC", Reply::List(_)) => queued.take().unwrap_or_default(),
                _ => Vec::new(),
            };
            let normal = |reply: Reply| match reply {
                Reply::List(replies) if !of_queued.is_empty() => {
                    let each = replies.into_iter().zip(&of_queued);
                    Reply::List(each.map(|(it, words)| ordered(it, has_no_order(words))).collect())
                }
                reply => ordered(reply, has_no_order(&words)),
            };
            assert_eq!(normal(ours.clone()), normal(theirs), "{}", words.join(" "));
            match (&*words[0], ours) {
                ("MULTI", Reply::Simple(_)) => queued = Some(Vec::new()),
                ("EXEC", _) => queued = None,
                (_, Reply::Simple(text)) if text == "QUEUED" => {
                    queued.iter_mut().for_each(|it| it.push(words.clone()))
                }
                _ => {}
            }
        }
    }
}

/// What the keys hold before each rubbish request.
const HELD: &[&str] = &[
    "FLUSHALL",
    "SET s1 10",
    "SET s2 hello",
    "SET s3 9223372036854775807",
    "SET s4 1 PXAT 4000000000000",
    "RPUSH l1 a b c a 1",
    "RPUSH l2 x",
    "SADD t1 a b c 1 2",
    "HSET h1 a 1 b x c 2.5",
    "ZADD z1 1 a 2 b 3 c 3 d",
    "ZADD z2 5 b",
];

/// Any words behind the name of a command, now and then some that it knows.
fn rubbish(rng: &mut Rng, name: &str) -> Vec<String> {
    let keys = ["s1", "s2", "s3", "s4", "l1", "l2", "t1", "h1", "z1", "z2", "no", "no", ""];
    let numbers = [
        "0",
        "1",
        "2",
        "3",
        "-1",
        "-2",
        "10",
        "-0",
        "+1",
        "01",
        " 1",
        "1 ",
        "1.5",
        "1e3",
        "abc",
        "",
        "inf",
        "-inf",
        "nan",
        "0x10",
        "(1",
        "(",
        "[a",
        "(b",
        "-",
        "+",
        "4294967296",
        "99999999999999999999",
    ];
    let options = [
        "NX",
        "XX",
        "GT",
        "LT",
        "CH",
        "INCR",
        "GET",
        "KEEPTTL",
        "EX",
        "PX",
        "EXAT",
        "PERSIST",
        "LIMIT",
        "COUNT",
        "MATCH",
        "TYPE",
        "RANK",
        "MAXLEN",
        "WITHSCORES",
        "WITHVALUES",
        "BYSCORE",
        "BYLEX",
        "REV",
        "BYTE",
        "BIT",
        "BEFORE",
        "AFTER",
        "LEFT",
        "RIGHT",
        "REPLACE",
        "DB",
        "SYNC",
        "SAMPLES",
        "limit",
    ];
    let mut words: Vec<String> = name.split('|').map(str::to_owned).collect();
    for at in 0..rng.usize(..7) {
        let all: &[&str] = match rng.u8(..10) {
            0..8 if at == 0 => &keys,
            0..5 => &numbers,
            5..8 => &options,
            8 => &keys,
            _ => &["a", "b", "x", "f"],
        };
        words.push(one_of(rng, all).to_owned());
    }
    words
}

#[test]
fn redis_refuses_the_same() {
    let (mut clients, _servers) = both();
    let Reply::Bulk(about) = clients[1].ask(&["INFO", "server"]) else { panic!("INFO is text") };
    // Other versions check arguments in another order.
    assert!(
        about.contains("redis_version:7.0."),
        "put the redis-server of Redis 7.0 first on PATH, as Debian 12 and Ubuntu 24.04 install it"
    );
    // What has another meaning here, knows more than that Redis, or is about the connection.
    let other = [
        "readonly",
        "readwrite",
        "zrank",
        "zrevrank",
        "wait",
        "quit",
        "reset",
        "hello",
        "auth",
        "info",
        "subscribe",
        "psubscribe",
        "unsubscribe",
        "punsubscribe",
        "ssubscribe",
        "sunsubscribe",
        "monitor",
        "multi",
        "exec",
        "discard",
        "watch",
        "unwatch",
        "time",
        "role",
        "publish",
        "swapdb",
        "debug",
        "slowlog",
        "latency",
        "acl",
        "module",
        "client",
        "command",
        "config",
        "memory",
        "object",
        "pubsub",
    ];
    let [ours, theirs] = clients.each_mut().map(|client| match client.ask(&["COMMAND", "LIST"]) {
        Reply::List(names) => names,
        other => panic!("a list: {other:?}"),
    });
    let mut names: Vec<String> =
        ours.into_iter().filter(|name| theirs.contains(name)).map(text).collect();
    names.retain(|name| !other.contains(&name.split('|').next().unwrap_or(name)));
    names.retain(|name| !name.ends_with("|help"));
    // These would wait; `commands` sends them inside transactions.
    names.retain(|name| !["bl", "br", "bz"].iter().any(|start| name.starts_with(start)));
    names.extend(
        ["memory|usage", "object|encoding", "client|unblock", "pubsub|numsub"].map(str::to_owned),
    );
    names.sort();
    assert!(names.len() > 100, "most commands are compared: {names:?}");
    let held: Vec<Vec<String>> =
        HELD.iter().map(|it| it.split(' ').map(str::to_owned).collect()).collect();
    let mut rng = Rng::with_seed(12);
    for _ in 0..REQUESTS / TOGETHER {
        let requests: Vec<_> = (0..TOGETHER)
            .map(|_| {
                let name = &names[rng.usize(..names.len())];
                rubbish(&mut rng, name)
            })
            .collect();
        let bytes: String = requests.iter().map(|it| encode(&held) + &encode([it])).collect();
        clients.iter_mut().for_each(|client| client.send(bytes.as_bytes()));
        for words in requests {
            let [ours, theirs] = clients.each_mut().map(|client| {
                held.iter().for_each(|_| drop(client.reply().expect("a reply")));
                client.reply().expect("a reply")
            });
            let is_same = match (&*words[0], &ours, &theirs) {
                (_, Reply::Error(ours), Reply::Error(theirs)) => ours == theirs,
                (_, Reply::Error(_), _) | (_, _, Reply::Error(_)) => false,
                ("spop" | "srandmember" | "hrandfield" | "zrandmember" | "randomkey", ..)
                | ("scan" | "sscan" | "hscan" | "zscan", ..) => true,
                ("memory", Reply::Integer(_), Reply::Integer(_)) => true,
                ("ttl" | "pttl", Reply::Integer(ours), Reply::Integer(theirs)) => {
                    ours.signum() == theirs.signum()
                }
                // Where there are more digits than Redis counts with.
                (name, Reply::Bulk(ours), Reply::Bulk(theirs)) if name.contains("incr") => {
                    ours.parse::<f64>() == theirs.parse()
                }
                (name, ..) => {
                    let has_no_order = [
                        "smembers", "sinter", "sdiff", "sunion", "keys", "hkeys", "hvals",
                        "hgetall",
                    ];
                    let has_no_order = has_no_order.contains(&name);
                    ordered(ours.clone(), has_no_order) == ordered(theirs.clone(), has_no_order)
                }
            };
            assert!(is_same, "{words:?}: {ours:?} here, {theirs:?} in Redis");
        }
    }
}

fn text(reply: Reply) -> String {
    match reply {
        Reply::Bulk(text) => text,
        other => panic!("a word: {other:?}"),
    }
}
