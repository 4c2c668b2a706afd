//! Tests of writes: transactions, data types, size limits and replication to a peer.

use super::*;
use crate::protocol::command::operation::Operation;
use crate::protocol::wire::outcome::Token;

/// The commands between `MULTI` and `EXEC` form one write. A refused command aborts the transaction, a command that
/// needs strong mode is refused when queued, and an invalid argument fails only its own command.
#[test]
fn transactions_are_one_write() {
    let listener = start_listener(Settings::default());
    let abort = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    let needs_strong_error = |command: &str, reason: &str| {
        format!(
            "-NEEDSSTRONG '{command}' {reason}. It needs strong mode: run `quorumor mode \
             strong`, or accept that risk with `--conditional-writes local`\r\n"
        )
    };
    let pop_reason =
        "gives an element to one client only, and two peers could pop it at the same time";
    let watch_reason =
        "makes several commands atomic, and another peer's writes could fall between them";
    Client::connect(&listener)
        .check("MULTI\r\nSET k v\r\nGET k\r\nINCR n\r\nINCR k\r\nEXEC", "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n*4\r\n+OK\r\n$1\r\nv\r\n:1\r\n-ERR value is not an integer or out of range\r\n")
        .check("MULTI\r\nSET k w\r\nDISCARD\r\nGET k", "+OK\r\n+QUEUED\r\n+OK\r\n$1\r\nv\r\n")
        .check("MULTI\r\nRESET\r\nGET k", "+OK\r\n+RESET\r\n$1\r\nv\r\n")
        .check("MULTI\r\nGET\r\nSET k w\r\nEXEC", &format!("+OK\r\n-ERR wrong number of arguments for 'get' command\r\n+QUEUED\r\n{abort}"))
        .check("MULTI\r\nLPOP l\r\nEXEC\r\nGET k", &format!("+OK\r\n{}{abort}$1\r\nv\r\n", needs_strong_error("LPOP", pop_reason)))
        .check("MULTI\r\nMULTI\r\nEXEC", "+OK\r\n-ERR MULTI calls can not be nested\r\n*0\r\n")
        .check("MULTI\r\nSUBSCRIBE c\r\nEXEC", &format!("+OK\r\n-ERR 'SUBSCRIBE' cannot be part of a transaction here: send it outside MULTI\r\n{abort}"))
        .check("MULTI\r\nSET y 1\r\nINCRBY y abc\r\nSET z 1 EX 0\r\nSELECT 16\r\nSET z 1\r\nEXEC", &format!("+OK\r\n{}*5\r\n+OK\r\n-ERR value is not an integer or out of range\r\n-ERR invalid expire time in 'set' command\r\n-ERR DB index is out of range\r\n+OK\r\n", "+QUEUED\r\n".repeat(5)))
        .check("MULTI\r\nEXPIRE y abc\r\nEXEC\r\nMGET y z", "+OK\r\n+QUEUED\r\n*1\r\n-ERR value is not an integer or out of range\r\n*2\r\n$1\r\n1\r\n$1\r\n1\r\n")
        .check("EXEC", "-ERR EXEC without MULTI\r\n")
        .check("DISCARD", "-ERR DISCARD without MULTI\r\n")
        .check("WATCH k", &needs_strong_error("WATCH", watch_reason));
}

/// The listener looks ahead to prefetch keys in a pipeline of array requests, but not in one of inline commands. Random
/// pipelines of `LPUSH` and `RPUSH` must give the same replies, lists and write ids in both forms, whatever commands
/// come between the pushes.
#[test]
fn list_pushes_give_the_same_results_with_and_without_lookahead() {
    let listeners = [start_listener(Settings::default()), start_listener(Settings::default())];
    let long_element = "x".repeat(1_025);
    let mut rng = fastrand::Rng::with_seed(7);
    for round in 0..60 {
        let (mut requests, mut push) = (vec!["SET s v".to_owned()], String::new());
        for number in 0..rng.usize(1..200) {
            // Mostly repeat the last push. Rarely use a long element, or add another command. All chances are out of
            // 256.
            let pushes = ["RPUSH l", "LPUSH l", "rpush l", "RPUSH m", "RPUSH l y", "LPUSH s"];
            let repeats = rng.u8(..) < 220 && !push.is_empty();
            push = if repeats { push } else { rng.choice(pushes).unwrap().to_owned() };
            let element = if rng.u8(..) < 3 { &long_element } else { &format!("{round}.{number}") };
            requests.push(format!("{push} {element}"));
            let others = ["LLEN l", "CLIENT REPLY SKIP", "DEL l", "SET l v", "RPUSH", "GET s"];
            requests.extend((rng.u8(..) < 9).then(|| rng.choice(others).unwrap().to_owned()));
        }
        let final_commands =
            ["LRANGE l 0 -1", "LRANGE m 0 -1", "QUORUMOR.STAMP", "FLUSHALL", "PING"];
        requests.extend(final_commands.map(str::to_owned));
        let inline_requests: String = requests.iter().map(|line| format!("{line}\r\n")).collect();
        let array_requests = requests
            .iter()
            .flat_map(|line| crate::api::resp::random_tests::random_commands::request(line))
            .collect();
        let results = listeners.iter().zip([inline_requests.into_bytes(), array_requests]).map(
            |(listener, sent)| {
                let mut client = Client::connect(listener);
                client.send(sent);
                let mut lines = vec![client.read_line()];
                while lines.last().is_some_and(|line| line != "+PONG") {
                    lines.push(client.read_line());
                }
                // The last four lines are the write id's length, the id, `+OK` and `+PONG`. The id names the node's own
                // origin, so compare only its Lamport counter and sequence number.
                let write_id = lines.drain(lines.len() - 4..).nth(1).unwrap();
                let counters = [write_id.split(['.', '@']).nth(1), write_id.rsplit('#').next()];
                (lines, counters.map(|counter| counter.unwrap().parse::<u64>().unwrap()))
            },
        );
        let [(inline_replies, inline_counters), (array_replies, array_counters)] =
            &results.collect::<Vec<_>>()[..]
        else {
            unreachable!()
        };
        assert_eq!(inline_replies, array_replies, "round {round}");
        // Allow a difference of 1, because a node also makes a write of its own on a timer.
        assert!(
            inline_counters.iter().zip(array_counters).all(|(a, b)| a.abs_diff(*b) <= 1),
            "round {round}: {inline_counters:?} {array_counters:?}"
        );
    }
}

/// Every data type can be written and deleted, and commands for another type get `WRONGTYPE`.
#[test]
fn every_data_type_is_stored_and_type_checked() {
    let listener = start_listener(Settings::default());
    let wrong_type_error = "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";
    Client::connect(&listener)
        .check(
            "HSET h a 1 b 2\r\nHSET h a 3\r\nHGETALL h",
            ":2\r\n:0\r\n*4\r\n$1\r\na\r\n$1\r\n3\r\n$1\r\nb\r\n$1\r\n2\r\n",
        )
        .check("SADD s x y x\r\nSREM s y z\r\nSMEMBERS s", ":2\r\n:1\r\n*1\r\n$1\r\nx\r\n")
        .check(
            "RPUSH l a b\r\nLPUSH l c d\r\nLRANGE l 0 -1",
            ":2\r\n:4\r\n*4\r\n$1\r\nd\r\n$1\r\nc\r\n$1\r\na\r\n$1\r\nb\r\n",
        )
        .check(
            "ZADD z 2 b 1 a\r\nZRANGE z 0 -1 WITHSCORES",
            ":2\r\n*4\r\n$1\r\na\r\n$1\r\n1\r\n$1\r\nb\r\n$1\r\n2\r\n",
        )
        .check("SET n 5\r\nINCRBY n 10\r\nDECR n\r\nGET n", "+OK\r\n:15\r\n:14\r\n$2\r\n14\r\n")
        .check("GET h", wrong_type_error)
        .check("INCR h", wrong_type_error)
        .check("LPUSH h x", wrong_type_error)
        .check("HGET s x", wrong_type_error)
        .check("TYPE h\r\nTYPE s\r\nTYPE l\r\nTYPE z", "+hash\r\n+set\r\n+list\r\n+zset\r\n")
        .check("SCAN 0 TYPE list", "*2\r\n$1\r\n0\r\n*1\r\n$1\r\nl\r\n")
        .check(
            "SET h now\r\nGET h\r\nHGETALL h",
            &format!("+OK\r\n$3\r\nnow\r\n{wrong_type_error}"),
        )
        .check("EXPIRE l 100\r\nTTL l\r\nPERSIST l\r\nTTL l", ":1\r\n:100\r\n:1\r\n:-1\r\n")
        .check("EXPIRE l -1\r\nEXISTS l", ":1\r\n:0\r\n")
        .check(
            "SET big 9223372036854775807\r\nINCR big",
            "+OK\r\n-ERR increment or decrement would overflow\r\n",
        )
        .check("DBSIZE\r\nFLUSHALL\r\nDBSIZE", ":5\r\n+OK\r\n:0\r\n");
}

/// A write at one node is readable at another once `WAIT` returns.
#[test]
fn writes_reach_the_peer() {
    let (nodes, [here, there]) = pubsub_tests::linked_pair();
    let (mut writer, mut reader) = (Client::connect(&here), Client::connect(&there));
    wait_until("the peers find each other", || {
        nodes.iter().all(|node| node.status().peers.len() == 1)
    });
    writer.check("WAIT 1 20000", ":1\r\n");
    for n in 0..20 {
        writer.check(&format!("SET k {n}\r\nWAIT 1 20000"), "+OK\r\n:1\r\n");
        reader.check("GET k", &format!("${}\r\n{n}\r\n", n.to_string().len()));
    }
    writer.check("WAIT 2 30", ":1\r\n");
    let value = "v".repeat(VALUE_BYTES_MAX / 256);
    writer.send(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len()));
    writer.expect_reply("+OK\r\n", "a long value").check("WAIT 1 20000", ":1\r\n");
    reader.check("STRLEN k", &format!(":{}\r\n", value.len()));
    reader.check("DEL k\r\nWAIT 1 20000", ":1\r\n:1\r\n");
    writer.check("EXISTS k", ":0\r\n");
}

/// A write that is too large to replicate is refused by the node that receives it.
#[test]
fn writes_are_bounded() {
    let listener = start_listener(Settings::default());
    let long = "k".repeat(KEY_BYTES_MAX + 1);
    let refused = format!(
        "-ERR too large: the limit is {KEY_BYTES_MAX} bytes for a key, {VALUE_BYTES_MAX} for a \
         value and {WRITE_BYTES_MAX} for one write\r\n"
    );
    let set = |key: &str| format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n$1\r\nv\r\n", key.len());
    let mset = format!(
        "*5\r\n$4\r\nMSET\r\n$1\r\na\r\n$1\r\n1\r\n${}\r\n{long}\r\n$1\r\nv\r\n",
        long.len()
    );
    let mut client = Client::connect(&listener);
    client.send(set(&long)).expect_reply(&refused, "SET").send(mset).expect_reply(&refused, "MSET");
    client.check("EXISTS a", ":0\r\n");
    client.send(set(&long[1..])).expect_reply("+OK\r\n", "the longest key");
    // Each value is valid alone, but two of them exceed the limit for one write.
    let large_value = "v".repeat(VALUE_BYTES_MAX / 2 + (3 << 20));
    let pair = |key: &str| format!("$1\r\n{key}\r\n${}\r\n{large_value}\r\n", large_value.len());
    client.send(format!("*5\r\n$4\r\nMSET\r\n{}{}", pair("a"), pair("b")));
    client.expect_reply(&refused, "two values");
    client.check("EXISTS a b", ":0\r\n");
}

/// `GET` reads a key atomically: during concurrent sets and deletes, it returns either the string or null.
#[test]
#[ignore = "slow, so tests/full runs it"]
fn a_get_never_sees_half_of_a_write() {
    const WRITES: usize = 40_000;
    let node = start_node(Vec::new());
    let listener = start_listener_at(&node, Settings::default());
    let writer = std::thread::spawn(move || {
        for _ in 0..WRITES {
            node.enter().set_plain(b"key", b"v").unwrap();
            node.enter().change(|shard, now, output| {
                shard.execute(now, Token(0), &Operation::delete(&[b"key"]), None, output);
                output.outcomes.clear();
            });
        }
    });
    let mut client = Client::connect(&listener);
    while !writer.is_finished() {
        client.send("GET key\r\n".repeat(100));
        let mut replies_read = 0;
        while replies_read < 100 {
            // Five bytes are a whole null reply, or the string's reply without its final CRLF.
            let mut head = [0; 5];
            client.0.read_exact(&mut head).unwrap();
            match &head {
                b"$-1\r\n" => {}
                b"$1\r\nv" => client.0.read_exact(&mut head[..2]).unwrap(),
                other => panic!("{:?}", other.escape_ascii().to_string()),
            }
            replies_read += 1;
        }
    }
    writer.join().unwrap();
}
