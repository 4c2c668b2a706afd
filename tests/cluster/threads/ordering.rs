//! The order of a pipeline across shards, of blocked clients, and of messages in a burst.

use std::iter;

use super::{
    THREADS, ask, await_info, concurrently, connect, pipeline, receive, seeded, send, start,
};
use crate::harness::Setup;

everywhere!(
    a_pipeline_reads_its_own_writes_across_shards,
    waiters_are_served_oldest_first_and_before_any_pop,
    each_element_wakes_exactly_one_waiter,
    subscribers_see_a_burst_in_one_order,
    scripts_and_transactions_publish_in_the_order_of_their_writes,
);

fn a_pipeline_reads_its_own_writes_across_shards(setup: Setup) {
    let (fleet, random) = (start(setup, 1), seeded());
    concurrently(&mut connect(&fleet.nodes[0], 2 * THREADS), |index, client| {
        let (mut random, mut values) = (random(index), [None::<u32>; 8]);
        let text = |value: Option<u32>| value.map_or("nil".into(), |it| it.to_string());
        for _ in 0..8 {
            let step = |_| {
                let (chosen, value) =
                    ([(); 3].map(|()| random.usize(..values.len())), random.u32(..));
                let keys = chosen.map(|it| format!("key:{index}:{it}"));
                match random.u8(..7) {
                    0 => (format!("ECHO {value}"), value.to_string()),
                    1 => (format!("GET {}", keys[0]), text(values[chosen[0]])),
                    2 => (
                        format!("MGET {}", keys.join(" ")),
                        chosen.map(|it| text(values[it])).join(" "),
                    ),
                    3 => {
                        let deleted = chosen.iter().filter_map(|it| values[*it].take()).count();
                        (format!("DEL {}", keys.join(" ")), deleted.to_string())
                    }
                    _ => {
                        values[chosen[0]] = Some(value);
                        (format!("SET {} {value}", keys[0]), "OK".into())
                    }
                }
            };
            let (commands, expected): (Vec<_>, Vec<_>) = (0..20).map(step).unzip();
            assert_eq!(pipeline(client, &commands), expected, "{commands:?}");
        }
    });
}

fn waiters_are_served_oldest_first_and_before_any_pop(setup: Setup) {
    let (fleet, mut random) = (start(setup, 1), seeded()(0));
    let mut clients = connect(&fleet.nodes[0], 2 * THREADS);
    for _ in 0..10 {
        random.shuffle(&mut clients);
        let (waiters, others) = clients.split_at_mut(THREADS);
        await_info(&mut others[0], "blocked_clients", 0);
        for (index, waiter) in waiters.iter_mut().enumerate() {
            send(waiter, &["BLPOP list 0"]);
            await_info(&mut others[0], "blocked_clients", index + 1);
        }
        concurrently(others, |index, client| {
            for element in 0..THREADS {
                if index == 0 {
                    let replies =
                        pipeline(client, &[&format!("RPUSH list {element}"), "LPOP list"]);
                    assert_eq!(replies, ["1", "nil"]);
                } else {
                    assert_eq!(pipeline(client, &["LPOP list"; 4]), ["nil"; 4]);
                }
            }
        });
        for (element, waiter) in waiters.iter_mut().enumerate() {
            assert_eq!(receive(waiter), format!("list {element}"));
        }
    }
}

/// The pops have no timeout, so a lost wake-up leaves one without a reply.
fn each_element_wakes_exactly_one_waiter(setup: Setup) {
    const EACH: usize = 60;
    let fleet = start(setup, 1);
    let mut clients = connect(&fleet.nodes[0], THREADS);
    let popped = concurrently(&mut clients, |index, client| {
        // Each client waits for its neighbour's push, which races with its own blocking.
        let exchange = |element| {
            ask(client, &format!("RPUSH {{t}}{} {element}", (index + 1) % 2));
            let reply = ask(client, &format!("BLPOP {{t}}empty {{t}}{} 0", index % 2));
            reply.split_once(' ').unwrap().1.parse().expect(&reply)
        };
        (index * EACH..(index + 1) * EACH).map(exchange).collect::<Vec<usize>>()
    });
    let mut popped = popped.concat();
    popped.sort_unstable();
    assert_eq!(popped, Vec::from_iter(0..THREADS * EACH));
    assert_eq!(ask(&mut clients[0], "EXISTS {t}0 {t}1"), "0");
}

fn subscribers_see_a_burst_in_one_order(setup: Setup) {
    const EACH: usize = 300;
    let fleet = start(setup, 1);
    let mut clients = connect(&fleet.nodes[0], 2 * THREADS);
    let (publishers, subscribers) = clients.split_at_mut(THREADS);
    concurrently(subscribers, |_, client| ask(client, "SUBSCRIBE news"));
    concurrently(publishers, |index, client| {
        let commands: Vec<_> = (0..EACH).map(|n| format!("PUBLISH news {index}:{n}")).collect();
        for chunk in commands.chunks(20) {
            assert_eq!(pipeline(client, chunk), vec![THREADS.to_string(); chunk.len()]);
        }
    });
    let received = concurrently(subscribers, |_, client| {
        iter::repeat_with(|| receive(client)).take(THREADS * EACH).collect::<Vec<_>>()
    });
    assert!(received.iter().all(|it| *it == received[0]), "subscribers disagree");
    for index in 0..THREADS {
        let prefix = format!("message news {index}:");
        let own = received[0].iter().filter_map(|it| it.strip_prefix(&prefix)?.parse().ok());
        assert_eq!(own.collect::<Vec<usize>>(), Vec::from_iter(0..EACH));
    }
}

/// Half of the clients publish a counter's new value from a script. The others raise it in a transaction, and publish a mark.
fn scripts_and_transactions_publish_in_the_order_of_their_writes(setup: Setup) {
    const EACH: usize = 100;
    const SCRIPT: &str = "EVAL redis.call('PUBLISH','news',redis.call('INCR',KEYS[1])) 1 n";
    let fleet = start(setup, 1);
    let mut clients = connect(&fleet.nodes[0], THREADS + 1);
    let (subscriber, publishers) = clients.split_first_mut().unwrap();
    ask(subscriber, "SUBSCRIBE news");
    let sums = concurrently(publishers, |index, client| {
        let round = |_| match index % 2 {
            0 => ask(client, SCRIPT),
            _ => {
                let publish = format!("PUBLISH news by{index}");
                pipeline(client, &["MULTI", "INCR n", &publish, "EXEC"]).remove(3)
            }
        };
        (0..EACH).map(round).collect::<Vec<_>>()
    });
    for count in 1..=THREADS * EACH {
        let has_raised = |it: &Vec<String>| it.contains(&format!("{count} 1"));
        let text =
            sums.iter().position(has_raised).map_or(count.to_string(), |it| format!("by{it}"));
        assert_eq!(receive(subscriber), format!("message news {text}"), "message {count}");
    }
}
