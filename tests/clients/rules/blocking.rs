//! Blocking commands: a client that waits at a node is served before that node's later commands.

use crate::common::servers::RedisServer;
use crate::common::{Client, Reply, eventually};
use crate::harness::Setup;
use std::net::SocketAddr;

everywhere!(waiters_come_first, many_waiters_are_served_in_order);

const FLAGS: &[&str] = &["--conditional-writes=local"];

/// Commands are separated by `;`, and `@` is a hash tag that differs between runs.
struct Case {
    before: &'static str,
    /// Each waiter's command and its reply, in the order in which they block.
    waiters: &'static [(&'static str, &'static str)],
    /// What another client sends then, and its replies.
    commands: &'static str,
    replies: &'static str,
}

const fn case(
    waiters: &'static [(&'static str, &'static str)],
    commands: &'static str,
    replies: &'static str,
) -> Case {
    Case { before: "", waiters, commands, replies }
}

const CASES: &[Case] = &[
    case(&[("BLPOP @l 0", "@l x")], "RPUSH @l x;LPOP @l", "1;nil"),
    case(&[("BRPOP @m @l 0", "@l y")], "RPUSH @l x y;LLEN @l;RPOP @l", "2;1;x"),
    case(&[("BLPOP @l 0", "@l x")], "LPUSH @l x;LPUSH @l y;LPOP @l", "1;1;y"),
    case(&[("BLPOP @l 0", "@l x")], "RPUSH @l x;DEL @l", "1;0"),
    case(&[("BLPOP @l 0", "@l x")], "RPUSH @l x;FLUSHDB", "1;OK"),
    case(&[("BLPOP @l 0", "@l x")], "RPUSH @l x y;BLPOP @l 0", "2;@l y"),
    case(&[("BLPOP @l 0", "@l x")], "RPUSH @m x;RENAME @m @l;LPOP @l", "1;OK;nil"),
    case(
        &[("BLPOP @l 0", "@l x")],
        "SELECT 1;RPUSH @l x;MOVE @l 0;SELECT 0;LPOP @l",
        "OK;1;1;OK;nil",
    ),
    case(&[("BLPOP @l 0", "@l x")], "SET @l v;GET @l;DEL @l;RPUSH @l x;LPOP @l", "OK;v;1;1;nil"),
    Case {
        before: "SET @m v",
        ..case(
            &[
                (
                    "BRPOPLPUSH @l @m 0",
                    "WRONGTYPE Operation against a key holding the wrong kind of value",
                ),
                ("BRPOPLPUSH @l @n 0", "x"),
            ],
            "RPUSH @l x;LPOP @n",
            "1;x",
        )
    },
    case(&[("BRPOPLPUSH @l @m 0", "x")], "SET @l v;DEL @l;RPUSH @l x;LPOP @m", "OK;1;1;x"),
    case(&[("BLMPOP 0 1 @l LEFT COUNT 2", "@l x y")], "RPUSH @l x y z;LPOP @l", "3;z"),
    case(&[("BLMOVE @l @m LEFT LEFT 0", "x")], "RPUSH @l x;LPOP @m;LPOP @l", "1;x;nil"),
    case(
        &[("BLPOP @n 0", "@n x"), ("BRPOPLPUSH @m @n 0", "x"), ("BRPOPLPUSH @l @m 0", "x")],
        "RPUSH @l x;LPOP @n;LPOP @m",
        "1;nil;nil",
    ),
    case(&[("BZPOPMIN @z 0", "@z b 2")], "ZADD @z 2 b;ZADD @z 1 a;ZPOPMAX @z", "1;1;a 1"),
    case(&[("BZPOPMAX @z 0", "@z b 2")], "ZADD @z 1 a 2 b;ZPOPMAX @z", "2;a 1"),
    case(&[("BZMPOP 0 1 @z MIN", "@z a 1")], "ZINCRBY @z 1 a;ZCARD @z", "1;0"),
    case(
        &[("BLPOP @l 0", "@l y")],
        "MULTI;RPUSH @l x y;LPOP @l;EXEC;LPOP @l",
        "OK;QUEUED;QUEUED;2 x;nil",
    ),
    case(&[("BLPOP @l 0", "@l x")], "RPUSH @l x;MULTI;LPOP @l;EXEC", "1;OK;QUEUED;nil"),
    case(
        &[("BLPOP @l 0", "@l y")],
        "EVAL redis.call([[rpush]],KEYS[1],[[x]],[[y]])return(redis.call([[lpop]],KEYS[1])) 1 @l;LPOP @l",
        "x;nil",
    ),
    case(
        &[("BLPOP @l 0", "@l a"), ("BRPOP @l 0", "@l d"), ("BLPOP @m @l 0", "@l b")],
        "RPUSH @l a b c d;LPOP @l",
        "4;c",
    ),
];

const STREAM_CASES: &[Case] = &[
    Case {
        before: "XGROUP CREATE @s g $ MKSTREAM;XGROUP CREATE @s h $",
        waiters: &[
            ("XREADGROUP GROUP g a BLOCK 0 STREAMS @s >", "@s 1-0 f 1"),
            ("XREADGROUP GROUP h b BLOCK 0 STREAMS @s >", "@s 1-0 f 1"),
        ],
        commands: "XADD @s 1 f 1;XREADGROUP GROUP g c STREAMS @s >",
        replies: "1-0;nil",
    },
    case(&[("XREAD BLOCK 0 STREAMS @s 0", "@s 1-0 f 1")], "XADD @s 1 f 1;XDEL @s 1", "1-0;1"),
];

/// A client that is the `count`-th to block at `server`.
fn block(server: SocketAddr, command: &str, count: usize) -> Client {
    let mut client = Client::connect(server);
    client.send(format!("{command}\r\n").as_bytes());
    let (mut observer, line) = (Client::connect(server), format!("blocked_clients:{count}\r"));
    eventually(&line, || observer.ask(&["INFO", "clients"]).text().contains(&line).then_some(()));
    client
}

fn send(server: SocketAddr, commands: &str, is_pipelined: bool) -> String {
    let (mut client, mut replies) = (Client::connect(server), Vec::new());
    let lines: Vec<_> = commands.split_terminator(';').map(|it| format!("{it}\r\n")).collect();
    for chunk in lines.chunks(if is_pipelined { usize::MAX } else { 1 }) {
        client.send(chunk.concat().as_bytes());
        replies.extend(chunk.iter().map(|_| client.reply().unwrap().text()));
    }
    replies.join(";")
}

fn check<'a>(server: SocketAddr, cases: impl Iterator<Item = &'a Case>) {
    for (number, case) in cases.enumerate() {
        for is_pipelined in [true, false] {
            let tag = format!("{{{number}-{is_pipelined}-{}}}", server.port());
            let tagged = |text: &str| text.replace('@', &tag);
            send(server, &tagged(case.before), false);
            let waiters = (1..).zip(case.waiters).map(|(at, it)| block(server, &tagged(it.0), at));
            let waiters: Vec<_> = waiters.collect();
            let replies = send(server, &tagged(case.commands), is_pipelined);
            assert_eq!(replies, tagged(case.replies), "{}", tagged(case.commands));
            for (mut waiter, (command, reply)) in waiters.into_iter().zip(case.waiters) {
                assert_eq!(waiter.reply().unwrap().text(), tagged(reply), "{command}");
            }
        }
    }
}

#[test]
fn the_cases_are_those_of_redis() {
    let redis = RedisServer::start(&[]);
    check(redis.address, CASES.iter().chain(STREAM_CASES));
}

/// The fourth node has no vote, or forwards. It is checked again with a member switched off.
fn waiters_come_first(setup: Setup) {
    let mut fleet = setup.start(4, FLAGS);
    let streams = if setup.is_strong { STREAM_CASES } else { &[] };
    check(fleet.nodes[3].resp, CASES.iter().chain(streams));
    fleet.nodes[1].end();
    fleet.nodes.remove(1);
    fleet.await_serving();
    check(fleet.nodes[0].resp, CASES.iter().chain(streams));
}

/// More clients wait than one round of attempts takes, and the pushes come from this node and another.
fn many_waiters_are_served_in_order(setup: Setup) {
    let fleet = setup.start(2, FLAGS);
    let server = fleet.nodes[0].resp;
    let mut waiters: Vec<_> = (1..=70).map(|at| block(server, "BLPOP l 0", at)).collect();
    let push = |range: std::ops::Range<usize>| {
        range.fold("RPUSH l".to_owned(), |command, it| format!("{command} {it}"))
    };
    assert_eq!(send(server, &format!("{};LPOP l", push(0..40)), true), "40;nil");
    fleet.nodes[0].ask(&["SET", "{l}served", "1"]);
    eventually("the pops to reach the other node", || {
        (send(fleet.nodes[1].resp, "EXISTS {l}served;EXISTS l", true) == "1;0").then_some(())
    });
    assert_eq!(send(fleet.nodes[1].resp, &push(40..60), true), "20");
    let mut await_elements = |range: std::ops::Range<usize>| {
        for at in range {
            assert_eq!(waiters[at].reply().unwrap().text(), format!("l {at}"));
        }
    };
    await_elements(0..60);
    assert_eq!(send(server, &format!("{};BLPOP l 0", push(60..71)), true), "11;l 70");
    await_elements(60..70);
    assert_eq!(fleet.nodes[0].ask(&["EXISTS", "l"]), Reply::Integer(0));
}
