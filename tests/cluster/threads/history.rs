//! Random, partly pipelined calls on one shard, at one node of three, checked against the model.

use std::iter;
use std::sync::atomic::{AtomicUsize, Ordering};

use fastrand::Rng;

use super::model::{Call, check};
use super::{THREADS, ask, concurrently, connect, receive, seeded, send, start};
use crate::common::{Client, eventually};
use crate::harness::Setup;

/// Pipelines per connection.
const ROUNDS: usize = 120;

everywhere!(
    #[ignore = "slow, so tests/full runs it"]
    one_order_explains_all_replies
);

fn one_order_explains_all_replies(setup: Setup) {
    let (fleet, random, clock) = (start(setup, 3), seeded(), AtomicUsize::new(0));
    let mut clients = connect(&fleet.nodes[random(THREADS).usize(..3)], 2 * THREADS);
    let (clients, subscribers) = clients.split_at_mut(THREADS);
    for subscriber in &mut *subscribers {
        assert_eq!(ask(subscriber, "SUBSCRIBE news"), "subscribe news 1");
        assert_eq!(ask(subscriber, "SUBSCRIBE sport"), "subscribe sport 2");
    }
    let history = concurrently(clients, |index, client| {
        let (mut random, mut calls) = (random(index), Vec::new());
        for round in 0..ROUNDS {
            let commands = (0..random.usize(1..=3)).map(|_| command(&mut random)).collect();
            calls.extend(record(client, commands, &clock));
            if round % 12 == 0 {
                eventually("a watched increment to commit", || {
                    calls.extend(record(
                        client,
                        vec!["WATCH {t}n".into(), "GET {t}n".into()],
                        &clock,
                    ));
                    let next = calls.last()?.reply.parse().unwrap_or(0) + 1;
                    calls.extend(record(client, vec![format!("EXEC SET {{t}}n {next}")], &clock));
                    (calls.last()?.reply != "nil").then_some(())
                });
            }
        }
        calls
    });
    ask(&mut clients[0], "PUBLISH news end");
    let messages = concurrently(subscribers, |_, subscriber| {
        let next = || receive(subscriber).strip_prefix("message ").unwrap().to_owned();
        iter::repeat_with(next).take_while(|it| it != "news end").collect::<Vec<_>>()
    });
    for other in &messages[1..] {
        assert_eq!(*other, messages[0], "subscribers disagree");
    }
    check(&history, &messages[0])
        .unwrap_or_else(|error| panic!("{error}messages: {:?}", messages[0]));

    let read = "MGET {t}a {t}b {t}c {t}n";
    let values = ask(&mut clients[0], read);
    for node in &fleet.nodes {
        eventually("the replicas to agree", || {
            (ask(&mut node.client(), read) == values).then_some(())
        });
    }
}

/// A random command. In its template, `$` is a random number and `#` the hash tag.
fn command(random: &mut Rng) -> String {
    let templates = [
        "SET #a $",
        "SET #b $",
        "MSET #a $ #b $ #c $",
        "DEL #a #c",
        "INCR #n",
        "GET #a",
        "MGET #a #b #c #n",
        "MGET #n #c #b #a",
        "EXISTS #a #b #c",
        "EXEC GET #a;SET #b $;INCR #n;SET #c $",
        "EXEC GET #b;GET #c",
        "EXEC SADD #s x;SADD #u y",
        "EXEC SREM #s x;SREM #u y",
        "SUNION #s #u",
        "RPUSH #list $",
        "EXEC RPUSH #list $;SET #a $",
        "LPOP #list",
        "BLPOP #list 0.01",
        "PUBLISH news $",
        "PUBLISH sport $",
    ];
    random.choice(templates).unwrap().replace('#', "{t}").replace('$', &random.u32(..).to_string())
}

/// Sends the commands as one pipeline.
fn record(client: &mut Client, commands: Vec<String>, clock: &AtomicUsize) -> Vec<Call> {
    let sent = clock.fetch_add(1, Ordering::SeqCst);
    send(client, &commands.iter().flat_map(|it| requests(it)).collect::<Vec<_>>());
    let complete = |command: String| {
        for index in 1..requests(&command).len() {
            assert_eq!(receive(client), if index == 1 { "OK" } else { "QUEUED" }, "{command}");
        }
        let reply = receive(client);
        Call { command, reply, sent, answered: clock.fetch_add(1, Ordering::SeqCst) }
    };
    commands.into_iter().map(complete).collect()
}

fn requests(command: &str) -> Vec<&str> {
    match command.strip_prefix("EXEC ") {
        Some(queued) => iter::once("MULTI").chain(queued.split(';')).chain(["EXEC"]).collect(),
        None => vec![command],
    }
}
