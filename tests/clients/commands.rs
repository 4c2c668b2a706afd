//! Streams, databases, blocking pops that need not wait, and the other commands beyond plain operations, beside Redis.

#![allow(clippy::unwrap_used, reason = "a helper that fails ends its test")]

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use fastrand::Rng;

use super::same::both;
use crate::common::{Client, Reply};

/// Capitals stand for a random choice, and `?` marks what may be left out.
#[rustfmt::skip]
const STREAMS: &[&str] = &[
    "xadd KEY ID f TEXT", "xadd KEY NEXT f TEXT g 2", "xadd KEY NEXT f v", "xadd KEY NEXT f v",
    "xadd KEY ?nomkstream maxlen ?= COUNT NEXT f v", "xadd KEY minid ID ?limit ?COUNT NEXT f v ?odd",
    "xtrim KEY maxlen COUNT", "xtrim KEY minid ID", "xlen KEY", "xdel KEY ID ?ID", "xrange KEY BOUND BOUND ?count ?COUNT",
    "xrevrange KEY + - ?count ?COUNT", "xsetid KEY ID ?entriesadded ?COUNT", "xread ?count ?COUNT streams KEY ?KEY ID ?ID",
    "xgroup create KEY GROUP ID ?mkstream", "xgroup create KEY GROUP 0 mkstream", "xgroup setid KEY GROUP ID",
    "xgroup destroy KEY GROUP", "xgroup createconsumer KEY GROUP NAME", "xgroup delconsumer KEY GROUP NAME",
    "xreadgroup group GROUP NAME count COUNT ?noack streams KEY >", "xreadgroup group GROUP NAME streams KEY >",
    "xreadgroup group GROUP NAME streams KEY ID", "xack KEY GROUP ID ?ID", "xpending KEY GROUP",
    "xpending KEY GROUP BOUND BOUND COUNT ?NAME", "xclaim KEY GROUP NAME 0 ID ID ?force ?justid",
    "xclaim KEY GROUP NAME 0 ID retrycount COUNT lastid ID", "xautoclaim KEY GROUP NAME 0 BOUND ?count ?COUNT ?justid",
    "xinfo groups KEY", "xinfo consumers KEY GROUP", "xinfo stream KEY", "xinfo stream KEY full", "type KEY", "del KEY",
    "rename KEY KEY", "copy KEY KEY replace", "llen KEY",
];

#[rustfmt::skip]
const SORTED_SETS: &[&str] = &[
    "zadd KEY SCORE NAME SCORE NAME", "zadd KEY SCORE NAME", "sadd KEY NAME NAME", "del KEY", "zrange KEY 0 -1 withscores",
    "zunion 2 KEY KEY ?withscores", "zinter 2 KEY KEY weights SCORE SCORE aggregate HOW withscores",
    "zdiff COUNT KEY KEY ?withscores", "zunionstore KEY 2 KEY KEY weights SCORE SCORE aggregate HOW",
    "zinterstore KEY 2 KEY KEY", "zdiffstore KEY 2 KEY KEY ?withscores", "zintercard 2 KEY KEY ?limit ?COUNT",
    "zmpop 2 KEY KEY HOW ?count ?COUNT", "bzpopmin KEY KEY TIMEOUT", "bzpopmax KEY TIMEOUT",
    "bzmpop TIMEOUT 2 KEY KEY HOW ?count ?COUNT", "sort KEY alpha ?desc ?limit ?COUNT ?COUNT",
];

#[rustfmt::skip]
const LISTS: &[&str] = &[
    "rpush KEY TEXT TEXT", "rpush KEY COUNT SCORE", "set KEY 1", "del KEY", "lrange KEY 0 -1", "blpop KEY KEY TIMEOUT",
    "brpop KEY TIMEOUT", "blmove KEY KEY left right TIMEOUT", "brpoplpush KEY KEY TIMEOUT",
    "blmpop TIMEOUT 2 KEY KEY left ?count ?COUNT", "sort KEY ?alpha ?desc ?limit ?COUNT ?COUNT", "sort_ro KEY ?store ?KEY",
    "mset w_1 COUNT w_2 COUNT", "hset h_1 f TEXT", "sort KEY by w_* get # get h_*->f", "sort KEY by no ?desc store KEY",
];

#[rustfmt::skip]
const BITS: &[&str] = &[
    "set KEY TEXT", "setbit KEY OFFSET 1", "del KEY", "rpush KEY x", "bitcount KEY", "strlen KEY", "bitop BITWISE KEY KEY ?KEY",
    "bitpos KEY COUNT ?INDEX ?INDEX ?bit", "bitpos KEY 0 ?INDEX", "bitfield KEY get WIDTH OFFSET",
    "bitfield KEY overflow OVERFLOW set WIDTH OFFSET AMOUNT get WIDTH OFFSET",
    "bitfield KEY overflow OVERFLOW incrby WIDTH OFFSET AMOUNT", "bitfield_ro KEY get WIDTH OFFSET ?set ?u8 ?0 ?1",
];

const SKETCHES: &[&str] = &[
    "pfadd KEY ?TEXT ?NAME ?NEXT",
    "pfcount KEY ?KEY",
    "pfmerge KEY ?KEY ?KEY",
    "del KEY",
    "set KEY x",
];

#[rustfmt::skip]
const DATABASES: &[&str] = &[
    "select DATABASE", "set KEY TEXT", "get KEY", "mget KEY KEY", "rpush KEY TEXT", "lrange KEY 0 -1", "del KEY KEY", "dbsize",
    "keys a*", "scan 0 match b count 1000", "move KEY DATABASE", "copy KEY KEY db DATABASE ?replace", "flushdb ?async",
    "expire KEY 1000", "persist KEY", "rename KEY KEY", "exists KEY KEY",
];

fn word(template: &str, rng: &mut Rng, step: usize) -> Option<String> {
    let choices: &[&str] = match template {
        "KEY" => &["a", "b"],
        "GROUP" => &["g", "g", "h"],
        "NAME" => &["x", "y", "z"],
        "TEXT" => &["1", "2", "word", "-7"],
        "COUNT" => &["0", "1", "1", "2", "2", "5", "-1", "x"],
        "INDEX" => &["0", "1", "-1", "-3", "9", "100"],
        "SCORE" => &["0", "1", "-1.5", "2.5", "inf", "-inf", "3"],
        "HOW" => &["min", "max", "sum"],
        "TIMEOUT" => &["0", "0", "1.5", "-1", "x"],
        "BITWISE" => &["and", "or", "xor", "not"],
        "WIDTH" => &["u1", "u8", "i5", "i64", "u63", "u64", "i16"],
        "OFFSET" => &["0", "3", "#1", "17", "-1"],
        "OVERFLOW" => &["wrap", "sat", "fail"],
        "AMOUNT" => &["1", "-1", "100", "-200", "70000", "4611686018427387904"],
        "DATABASE" => &["0", "1", "1", "15", "16", "x"],
        "NEXT" => return Some(format!("{step}-{}", ["0", "1", "*"][rng.usize(..3)])),
        "ID" if rng.u8(..8) > 0 => {
            return Some(format!("{}-{}", step.saturating_sub(rng.usize(..30)), rng.u8(..2)));
        }
        "ID" => &["0", "$", "x", "5"],
        "BOUND" if rng.bool() => {
            return Some(format!("{}{}", ["", "("][rng.usize(..2)], rng.usize(..=step)));
        }
        "BOUND" => &["-", "+"],
        _ => match template.strip_prefix('?') {
            Some(rest) => return rng.bool().then(|| word(rest, rng, step)).flatten(),
            None => &[template],
        },
    };
    Some(choices[rng.usize(..choices.len())].to_owned())
}

/// Removes times, the sign of a zero score, and figures of Redis' internal structures.
fn comparable(reply: Reply, is_pending: bool) -> Reply {
    if reply == Reply::Bulk("-0".into()) {
        return Reply::Bulk("0".into());
    }
    let Reply::List(all) = reply else {
        return if matches!(reply, Reply::Integer(1_000_000_000_000..)) && is_pending {
            Reply::Nothing
        } else {
            reply
        };
    };
    let varies = |name: &Reply| matches!(name, Reply::Bulk(name) if name.starts_with("radix") || name == "idle" || name == "seen-time");
    let is_row = is_pending
        && matches!(
            all[..],
            [Reply::Bulk(_), Reply::Bulk(_), Reply::Integer(_), Reply::Integer(_)]
        );
    let kept = all
        .iter()
        .enumerate()
        .filter(|(at, _)| !(*at > 0 && varies(&all[at - 1]) || is_row && *at == 2));
    Reply::List(kept.map(|(_, it)| comparable(it.clone(), is_pending)).collect())
}

/// Sends one command, alone or in a transaction, where blocking commands do not wait.
fn ask(client: &mut Client, words: &[&str], is_queued: bool) -> Reply {
    let reply = if is_queued {
        client.ask(&["MULTI"]);
        client.ask(words);
        client.ask(&["EXEC"])
    } else {
        client.ask(words)
    };
    comparable(reply, words[0] == "xpending" || words[0] == "xinfo")
}

#[test]
fn random_commands_get_the_replies_of_redis() {
    let (mut clients, _servers) = both();
    let rounds = std::env::var("QUORUMOR_TEST_ROUNDS").map_or(4, |it| it.parse().unwrap());
    let mut differences = BTreeMap::new();
    for (templates, seed) in [STREAMS, STREAMS, SORTED_SETS, LISTS, BITS, SKETCHES, DATABASES]
        .into_iter()
        .cycle()
        .zip(0..7 * rounds)
    {
        let (mut rng, mut story) = (Rng::with_seed(seed), Vec::new());
        clients
            .iter_mut()
            .for_each(|client| drop([client.ask(&["FLUSHALL"]), client.ask(&["SELECT", "0"])]));
        for step in 1..200 {
            let template = templates[rng.usize(..templates.len())];
            let words: Vec<String> =
                template.split(' ').filter_map(|it| word(it, &mut rng, step)).collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let is_queued = template.contains("TIMEOUT") || rng.u8(..5) == 0;
            let [ours, theirs] = clients.each_mut().map(|client| ask(client, &words, is_queued));
            story.push(words.join(" "));
            if ours != theirs {
                let story = story[story.len().saturating_sub(6)..].join("; ");
                differences.entry(template).or_insert(format!(
                    "seed {seed}: {story}\n  here  {ours:?}\n  Redis {theirs:?}"
                ));
                break;
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.into_values().collect::<Vec<_>>().join("\n"));
}

/// Everything that a server sends for these lines, after its reply to `HELLO`.
pub(super) fn transcript(address: SocketAddr, protocol: u8, lines: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(
        stream,
        "HELLO {protocol}\r\nFLUSHALL\r\nECHO begin\r\n{}\r\nQUIT\r\n",
        lines.replace(';', "\r\n")
    )
    .unwrap();
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).split_once("begin").unwrap().1.to_owned()
}

#[test]
fn replies_have_the_shapes_of_redis_in_both_protocols() {
    let (_, (node, redis)) = both();
    let lines = "XADD s 1 a b;XGROUP CREATE s g 0;XREAD STREAMS s 0;XREAD STREAMS s 1;XREAD BLOCK 1 STREAMS s $;\
        XREADGROUP GROUP g c STREAMS s >;XINFO GROUPS s;XDEL s 1;XREADGROUP GROUP g c STREAMS s 0;XPENDING s g;\
        ZADD z 1 a 2 b 3 c;ZUNION 1 z WITHSCORES;ZMPOP 1 z MIN;BZPOPMAX z 0;BLPOP no 0.01;BLMOVE no l LEFT LEFT 0.01;\
        MULTI;BLPOP no 0;BLMOVE no l LEFT LEFT 0;CONFIG GET databases;SELECT 3;SET k 3;SELECT 99;PING;EXEC;GET k;\
        WATCH k;SET k 4;MULTI;SELECT 0;EXEC;GET k;RESET;GET k";
    for protocol in [2, 3] {
        assert_eq!(
            transcript(node.resp, protocol, lines),
            transcript(redis.address, protocol, lines)
        );
    }
    let mut client = node.client();
    client.send(b"MULTI\r\nTIME\r\nINFO keyspace\r\nEXEC\r\n");
    let reply = (0..4).map(|_| client.reply().unwrap()).last();
    let Some(Reply::List(replies)) = reply else { panic!("{reply:?}") };
    assert!(
        matches!(&replies[..], [Reply::List(time), Reply::Bulk(info)] if time.len() == 2 && info.contains("db3:keys=1,"))
    );
}

#[test]
fn a_sketch_counts_as_in_redis_and_moves_between_the_two() {
    let (mut clients, _servers) = both();
    let hex = "return (redis.call('get', KEYS[1]):gsub('.', function(c) return ('%02x'):format(c:byte()) end))";
    let unhex = "redis.call('set', 'copy', (ARGV[1]:gsub('..', function(h) return string.char(tonumber(h, 16)) end))) \
        return redis.call('pfcount', 'copy')";
    for (from, to) in [(0, 10), (10, 1_000), (1_000, 60_000)] {
        let elements: Vec<String> = (from..to).map(|number| format!("element {number}")).collect();
        let add: Vec<&str> =
            ["PFADD", "sketch"].into_iter().chain(elements.iter().map(String::as_str)).collect();
        let [(ours, our_bytes), (theirs, their_bytes)] = clients.each_mut().map(|client| {
            client.ask(&add);
            let Reply::Bulk(bytes) = client.ask(&["EVAL", hex, "1", "sketch"]) else {
                panic!("a string")
            };
            (client.ask(&["PFCOUNT", "sketch"]), bytes)
        });
        assert_eq!(ours, theirs);
        assert_eq!(clients[0].ask(&["EVAL", unhex, "0", &their_bytes]), theirs);
        assert_eq!(clients[1].ask(&["EVAL", unhex, "0", &our_bytes]), theirs);
    }
}

#[test]
fn keyspace_events_have_the_names_of_redis() {
    let (clients, (node, redis)) = both();
    let lines = "SELECT 2;RPUSH l a b c d;LPUSH l e;RPOP l;LPOP l;LSET l 0 x;LINSERT l AFTER x y;LREM l 1 y;LTRIM l 0 1;\
        SORT l ALPHA STORE m;SORT l ALPHA STORE m;BLPOP l 0;LPOP l;HINCRBY h f 1;HINCRBYFLOAT h f 1;INCR n;APPEND n 1;\
        SETBIT n 1 1;RENAME n o;COPY o p;MOVE p 3;SADD s a b;SUNIONSTORE t s;SUNIONSTORE t no;ZADD z 1 a 2 b 3 c;\
        ZINCRBY z 1 a;ZPOPMIN z;ZUNIONSTORE y 1 z;ZREMRANGEBYSCORE y 0 9;PFADD u a;XADD x 1 a b;XADD x MAXLEN 1 2 a b;\
        XGROUP CREATE x g 0;XDEL x 2;SET end 1";
    let heard = |mut client: Client, address| {
        let mut subscriber = Client::connect(address);
        subscriber.ask(&["CONFIG", "SET", "notify-keyspace-events", "KA"]);
        subscriber.ask(&["PSUBSCRIBE", "__keyspace@*"]);
        lines.split(';').for_each(|line| drop(client.ask(&line.split(' ').collect::<Vec<_>>())));
        let events = std::iter::repeat_with(|| match subscriber.reply().unwrap() {
            Reply::List(parts) => format!("{:?}", &parts[2..]),
            other => panic!("{other:?}"),
        });
        let mut events: Vec<_> = events.take_while(|event| !event.contains(":end")).collect();
        events.dedup();
        events
    };
    let [ours, theirs] = clients;
    let (ours, theirs) = (heard(ours, node.resp), heard(theirs, redis.address));
    assert!(theirs.len() > 30);
    assert_eq!(ours, theirs);
}
