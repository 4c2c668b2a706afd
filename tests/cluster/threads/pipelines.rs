//! In strong mode a shard executes one connection's commands in the order sent.
//!
//! A writer raises a version in keys of every type, with and without TTLs, in one transaction. Clients at the primary,
//! the backups and a non-voter pipeline random reads, and none may see the version fall. The reads are the read-only
//! rows of `COMMAND`, so a new command fails the test until [`PROBES`] has a line for it.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Instant;

use fastrand::Rng;

use self::Tells::{Greatest, KeyCount, Nothing, Page, Reached, Unordered, Word};
use super::{ask, concurrently, pipeline, seeded, send, start_with_threads};
use crate::common::fleet::{await_voters, shards};
use crate::common::{Client, NodeProcess, PATIENCE, Reply};
use crate::harness::Setup;

/// The prefixes of the keys without and with a TTL. The hash tag is in the first shard, where `SCAN` begins.
const FAMILIES: [&str; 2] = ["{b}plain:", "{b}timed:"];

/// What the writer does to each family. In all commands `@` stands for its prefix, and `#` for a version.
const WRITES: [&str; 10] = [
    "SET @string # KEEPTTL",
    "APPEND @text x",
    "SETBIT @bits # 1",
    "HSET @hash # #",
    "RPUSH @list #",
    "SADD @set #",
    "ZADD @zset # #",
    "XADD @stream #-1 version #",
    "XREADGROUP GROUP group consumer STREAMS @stream >",
    "PFADD @new:# x",
];

/// The keys of a family that all versions share.
const SHARED: [&str; 8] = ["string", "text", "bits", "hash", "list", "set", "zset", "stream"];

/// In a probe `$` stands for this, and `%` for its SHA-1.
const SCRIPT: &str = "return(redis.call('GET',KEYS[1]))";

/// How many new versions each reader must have seen.
const VERSIONS_MIN: usize = 15;

/// How many transactions must succeed at each node.
const TRANSACTIONS_MIN: usize = 20;

/// What a reply tells of the version.
#[derive(Clone, Copy)]
enum Tells {
    /// It is the greatest number in the reply. `nil` tells nothing.
    Greatest,
    /// The same, behind a cursor.
    Page,
    /// It is the word with this index.
    Word(usize),
    /// It has reached `#`, unless this is the reply.
    Reached(&'static str),
    /// Each version adds a key to each family.
    KeyCount,
    Nothing,
    /// Nothing either, and a node without a replica refuses it.
    Unordered,
}

const PROBES: &[(&str, Tells)] = &[
    ("GET @string", Greatest),
    ("GET {b}expiring", Greatest),
    ("MGET @string @missing", Greatest),
    ("STRLEN @text", Greatest),
    ("GETRANGE @string 0 -1", Greatest),
    ("SUBSTR @string 0 -1", Greatest),
    ("GETBIT @bits #", Reached("0")),
    ("BITCOUNT @bits", Greatest),
    ("BITPOS @bits 1 # -1 BIT", Reached("-1")),
    ("BITFIELD_RO @bits GET u1 #", Reached("0")),
    ("PFCOUNT @new:#", Reached("0")),
    ("EXISTS @new:#", Reached("0")),
    ("TOUCH @new:#", Reached("0")),
    ("TYPE @new:#", Reached("none")),
    ("TTL @new:#", Reached("-2")),
    ("PTTL @new:#", Reached("-2")),
    ("EXPIRETIME @new:#", Reached("-2")),
    ("PEXPIRETIME @new:#", Reached("-2")),
    ("MEMORY USAGE @new:#", Reached("nil")),
    ("OBJECT ENCODING @new:#", Reached("nil")),
    ("OBJECT REFCOUNT @new:#", Reached("nil")),
    // These two refuse a key that exists.
    ("OBJECT FREQ @missing", Nothing),
    ("OBJECT IDLETIME @missing", Nothing),
    ("KEYS @new:*", Greatest),
    ("SCAN 0 MATCH @new:* COUNT 100000", Page),
    ("DBSIZE", KeyCount),
    ("RANDOMKEY", Nothing),
    ("HGET @hash #", Reached("nil")),
    ("HMGET @hash #", Reached("nil")),
    ("HEXISTS @hash #", Reached("0")),
    ("HSTRLEN @hash #", Reached("0")),
    ("HLEN @hash", Greatest),
    ("HKEYS @hash", Greatest),
    ("HVALS @hash", Greatest),
    ("HGETALL @hash", Greatest),
    ("HRANDFIELD @hash 100000", Greatest),
    ("HSCAN @hash 0 COUNT 100000", Page),
    ("SISMEMBER @set #", Reached("0")),
    ("SMISMEMBER @set #", Reached("0")),
    ("SCARD @set", Greatest),
    ("SMEMBERS @set", Greatest),
    ("SRANDMEMBER @set 100000", Greatest),
    ("SINTER @set @set", Greatest),
    ("SUNION @missing @set", Greatest),
    ("SDIFF @set @missing", Greatest),
    ("SINTERCARD 2 @set @set", Greatest),
    ("SSCAN @set 0 COUNT 100000", Page),
    ("LRANGE @list -2 -1", Greatest),
    ("LLEN @list", Greatest),
    ("LINDEX @list -1", Greatest),
    ("LPOS @list #", Reached("nil")),
    ("SORT_RO @list DESC LIMIT 0 1", Greatest),
    ("ZSCORE @zset #", Reached("nil")),
    ("ZMSCORE @zset #", Reached("nil")),
    ("ZRANK @zset #", Reached("nil")),
    ("ZREVRANK @zset #", Reached("nil")),
    ("ZCARD @zset", Greatest),
    ("ZCOUNT @zset -inf +inf", Greatest),
    ("ZLEXCOUNT @zset - +", Greatest),
    ("ZRANGE @zset -1 -1", Greatest),
    ("ZREVRANGE @zset 0 0", Greatest),
    ("ZRANGEBYSCORE @zset # #", Reached("")),
    ("ZREVRANGEBYSCORE @zset +inf -inf LIMIT 0 1", Greatest),
    ("ZRANGEBYLEX @zset - +", Greatest),
    ("ZREVRANGEBYLEX @zset + -", Greatest),
    ("ZRANDMEMBER @zset 100000", Greatest),
    ("ZSCAN @zset 0 COUNT 100000", Page),
    ("ZUNION 2 @missing @zset", Greatest),
    ("ZINTER 2 @set @zset", Greatest),
    ("ZDIFF 2 @zset @missing", Greatest),
    ("ZINTERCARD 2 @set @zset", Greatest),
    ("XLEN @stream", Greatest),
    ("XRANGE @stream # #", Reached("")),
    ("XREVRANGE @stream + - COUNT 1", Greatest),
    ("XREAD COUNT 1 STREAMS @stream #-0", Reached("nil")),
    ("XPENDING @stream group", Word(0)),
    ("XINFO STREAM @stream", Word(1)),
    ("XINFO GROUPS @stream", Word(5)),
    ("XINFO CONSUMERS @stream group", Word(3)),
    ("EVAL_RO $ 1 @string", Greatest),
    ("EVALSHA_RO % 1 @string", Greatest),
    // It describes one replica's copy, which may be behind.
    ("QUORUMOR.WHY @string", Unordered),
    ("WATCH @string", Nothing),
    ("UNWATCH", Nothing),
];

#[test]
#[ignore = "slow, so tests/full runs it"]
fn replicated_with_one_thread() {
    check(false, 1);
}

#[test]
#[ignore = "slow, so tests/full runs it"]
fn replicated_with_four_threads() {
    check(false, 4);
}

#[test]
#[ignore = "slow, so tests/full runs it"]
fn partitioned_with_one_thread() {
    check(true, 1);
}

#[test]
#[ignore = "slow, so tests/full runs it"]
fn partitioned_with_four_threads() {
    check(true, 4);
}

fn check(is_partitioned: bool, threads: usize) {
    let (fleet, random) =
        (start_with_threads(Setup { is_partitioned, is_strong: true }, 4, threads), seeded());
    assert_all_reads_have_probes(&fleet.nodes[0]);
    if !is_partitioned {
        await_voters(&fleet.nodes[0], 3);
    }
    let roles: Vec<_> = fleet.nodes.iter().map(|it| role(it, is_partitioned)).collect();
    assert!(roles.contains(&"non-voter") && roles.contains(&"backup"), "{roles:?}");

    let mut faults = race(&fleet.nodes, &random);
    faults.extend(fleet.nodes.iter().map(|node| lose_updates(node, &random)));
    let describe = |(role, fault): (_, Option<String>)| Some(format!("at a {role}: {}", fault?));
    let faults: Vec<_> = roles.iter().cycle().zip(faults).filter_map(describe).collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// The node's role in the shard of the keys.
fn role(node: &NodeProcess, is_partitioned: bool) -> &'static str {
    let status = node.status();
    let (log, voters) = if is_partitioned {
        (shards(node)["shards"][0].clone(), "replicas")
    } else {
        (status["strong"].clone(), "voters")
    };
    let is_voter = log[voters].as_array().unwrap().iter().any(|it| it["name"] == node.name());
    if !is_voter {
        "non-voter"
    } else if log["primary"] == status["node"] {
        "primary"
    } else {
        "backup"
    }
}

fn assert_all_reads_have_probes(node: &NodeProcess) {
    fn reads(rows: &Reply, found: &mut BTreeSet<String>) {
        let Reply::List(rows) = rows else { panic!("{rows:?}") };
        for row in rows {
            let Reply::List(row) = row else { panic!("{row:?}") };
            if row[2].clone().text().split(' ').any(|flag| flag == "readonly") {
                found.insert(row[0].clone().text().replace('|', " ").to_uppercase());
            }
            reads(&row[9], found);
        }
    }
    let mut names = BTreeSet::new();
    reads(&node.ask(&["COMMAND"]), &mut names);
    assert!(names.contains("GET") && names.contains("XINFO STREAM"), "{names:?}");
    let is_probed = |name: &str| {
        PROBES.iter().any(|(probe, _)| format!("{probe} ").starts_with(&format!("{name} ")))
    };
    names.retain(|name| !is_probed(name));
    assert!(names.is_empty(), "add these read-only commands to PROBES: {names:?}");
}

/// Runs one writer, and a reader at each node. Returns each reader's first fault.
fn race(nodes: &[NodeProcess], random: &(impl Fn(usize) -> Rng + Sync)) -> Vec<Option<String>> {
    let mut clients: Vec<_> = nodes.iter().map(NodeProcess::client).collect();
    let mut writer = nodes[random(0).usize(..nodes.len())].client();
    assert_eq!(ask(&mut writer, "FLUSHALL"), "OK");
    for family in FAMILIES {
        let create = format!("XGROUP CREATE {family}stream group 0 MKSTREAM");
        assert_eq!(ask(&mut writer, &create), "OK");
    }
    write(&mut writer, 1);
    for key in SHARED {
        assert_eq!(ask(&mut writer, &format!("EXPIRE {}{key} 3600", FAMILIES[1])), "1");
    }
    clients.push(writer);

    let (written, reading) = (AtomicUsize::new(1), AtomicUsize::new(nodes.len()));
    let began = Instant::now();
    let mut faults = concurrently(&mut clients, |index, client| {
        if index < nodes.len() {
            let fault = read(client, random(index), &written, began).err();
            reading.fetch_sub(1, SeqCst);
            return fault;
        }
        while reading.load(SeqCst) > 0 && began.elapsed() < PATIENCE {
            write(client, written.load(SeqCst) + 1);
            written.fetch_add(1, SeqCst);
        }
        None
    });
    faults.pop();
    faults
}

fn spell(command: &str, family: &str, version: usize) -> String {
    command.replace('@', family).replace('#', &version.to_string())
}

fn write(client: &mut Client, version: usize) {
    let mut commands = vec!["MULTI".to_owned()];
    commands.extend(FAMILIES.iter().flat_map(|family| WRITES.map(|it| spell(it, family, version))));
    let last = ["EXPIRE @new:# 3600", "SET {b}expiring # PX 500", "EXEC"];
    commands.extend(last.map(|it| spell(it, FAMILIES[1], version)));
    let results = pipeline(client, &commands).pop().unwrap();
    assert!(results.ends_with("1 OK") && !results.contains("ERR"), "{results}");
}

/// Pipelines reads until it has sent each probe to each family, and has seen [`VERSIONS_MIN`] versions.
fn read(
    client: &mut Client,
    mut random: Rng,
    written: &AtomicUsize,
    began: Instant,
) -> Result<(), String> {
    let sha = ask(client, &format!("SCRIPT LOAD {SCRIPT}"));
    let all = || PROBES.iter().flat_map(|probe| FAMILIES.map(|family| (probe, family)));
    let (mut unsent, mut rounds) = (Vec::new(), 0);
    let (mut seen, mut versions) = (0, BTreeSet::new());
    while rounds < 2 || versions.len() < VERSIONS_MIN {
        if began.elapsed() > PATIENCE {
            return Err(format!("only {} versions in {rounds} rounds", versions.len()));
        }
        if unsent.is_empty() {
            unsent.extend(all());
            random.shuffle(&mut unsent);
            rounds += 1;
        }
        let probes = unsent.split_off(unsent.len().saturating_sub(random.usize(2..8)));
        // A read also follows the writes that were answered before it was sent.
        seen = written.load(SeqCst).max(seen);
        let asked = seen + 1;
        let spell = |((probe, _), family): &(&(&str, Tells), &str)| {
            spell(probe, family, asked).replace('$', SCRIPT).replace('%', &sha)
        };
        let commands: Vec<_> = probes.iter().map(spell).collect();
        send(client, &commands);
        for (((_, tells), _), command) in probes.iter().zip(&commands) {
            let reply = client.reply().unwrap();
            let possible = tells.versions(reply.clone(), asked);
            let fault = match possible {
                None => "makes no sense".to_owned(),
                Some(it) if *it.end() < seen => format!("is older than version {seen}"),
                Some(it) if *it.start() > written.load(SeqCst) + 1 => "was never written".into(),
                Some(it) => {
                    seen = seen.max(*it.start());
                    versions.extend((it.start() == it.end()).then_some(seen));
                    continue;
                }
            };
            return Err(format!(
                "in {commands:?}, the reply to {command} {fault}: {:.200}",
                reply.text()
            ));
        }
    }
    Ok(())
}

impl Tells {
    /// The versions that give this reply, if `#` was `asked`.
    fn versions(self, reply: Reply, asked: usize) -> Option<RangeInclusive<usize>> {
        if matches!(reply, Reply::Error(_)) && !matches!(self, Unordered) {
            return None;
        }
        let text = reply.text();
        let mut numbers = text.split(' ').map(|word| word.rsplit(':').next()?.parse().ok());
        let version: usize = match self {
            Nothing | Unordered => return Some(0..=usize::MAX),
            Greatest if text == "nil" => return Some(0..=usize::MAX),
            Reached(absent) if text == absent => return Some(0..=asked - 1),
            Reached(_) => return Some(asked..=usize::MAX),
            Greatest => numbers.flatten().max()?,
            // A long page may be incomplete.
            Page if text.split(' ').count() > 300 => return Some(0..=usize::MAX),
            Page => numbers.skip(1).flatten().max()?,
            Word(index) => numbers.nth(index)??,
            // The division drops the key that expires.
            KeyCount => (numbers.next()?? / FAMILIES.len()).checked_sub(SHARED.len())?,
        };
        Some(version..=version)
    }
}

/// Clients of one node increment `balance` under a `WATCH` that also names a key with a TTL. Describes a loss.
fn lose_updates(node: &NodeProcess, random: &(impl Fn(usize) -> Rng + Sync)) -> Option<String> {
    let mut clients: Vec<_> = (0..6).map(|_| node.client()).collect();
    let setup = ["SET {b}balance 0", "SET {b}session x EX 3600"];
    assert_eq!(pipeline(&mut clients[0], &setup), ["OK"; 2]);
    let (successes, began) = (AtomicUsize::new(0), Instant::now());
    concurrently(&mut clients, |index, client| {
        let mut random = random(index);
        while successes.load(SeqCst) < TRANSACTIONS_MIN {
            assert!(began.elapsed() < PATIENCE, "only {successes:?} transactions succeeded");
            let reads = ["PTTL {b}session", "WATCH {b}balance {b}session", "GET {b}balance"];
            let balance = pipeline(client, &reads[random.usize(..2)..]).pop().unwrap();
            let next = balance.parse::<usize>().expect(&balance) + 1;
            let replies = pipeline(client, &["MULTI", &format!("SET {{b}}balance {next}"), "EXEC"]);
            assert!(["OK", "nil"].contains(&&*replies[2]), "{replies:?}");
            successes.fetch_add(usize::from(replies[2] == "OK"), SeqCst);
        }
    });
    let (balance, successes) = (ask(&mut clients[0], "GET {b}balance"), successes.into_inner());
    (balance != successes.to_string())
        .then(|| format!("{successes} increments succeeded, and the balance is {balance}"))
}
