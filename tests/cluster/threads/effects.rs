//! A reply follows its command's effect, also where that effect is on another connection.

use super::{
    THREADS, ask, await_info, connect, info, pipeline, receive, send, start, start_with_threads,
};
use crate::common::{Client, NodeProcess, eventually};
use crate::harness::Setup;

everywhere!(
    an_unblocked_worker_takes_no_job,
    a_killed_client_writes_no_more,
    each_write_is_notified_under_the_setting_of_its_time
);

/// Runs `rule` at a node with one thread and at one with several. It gets the only client.
fn with_any_threads(setup: Setup, rule: impl Fn(&NodeProcess, &mut Client)) {
    for threads in [1, THREADS] {
        eprintln!("{threads} threads");
        let fleet = start_with_threads(setup, 1, threads);
        rule(&fleet.nodes[0], &mut connect(&fleet.nodes[0], 1)[0]);
    }
}

fn with_id(node: &NodeProcess) -> (Client, String) {
    let mut client = node.client();
    let id = ask(&mut client, "CLIENT ID");
    (client, id)
}

fn block(worker: &mut Client, operator: &mut Client) {
    send(worker, &["BLPOP jobs 0"]);
    await_info(operator, "blocked_clients", 1);
}

/// Lets a node find all that `send` sends at the same time, where it can be paused.
fn at_once(_node: &NodeProcess, send: impl FnOnce()) {
    #[cfg(unix)]
    _node.while_paused(send);
    #[cfg(not(unix))]
    send();
}

fn an_unblocked_worker_takes_no_job(setup: Setup) {
    with_any_threads(setup, |node, operator| {
        let (mut worker, id) = with_id(node);
        let unblock = &*format!("CLIENT UNBLOCK {id}");
        for _ in 0..10 {
            block(&mut worker, operator);
            let replies = pipeline(operator, &[unblock, unblock, "RPUSH jobs a", "LPOP jobs"]);
            assert_eq!(replies, ["1", "0", "1", "a"]);
            assert_eq!(receive(&mut worker), "nil");

            block(&mut worker, operator);
            assert_eq!(pipeline(operator, &["RPUSH jobs b", unblock]), ["1", "0"]);
            assert_eq!(receive(&mut worker), "jobs b");

            // This one may meet the worker's first attempt.
            send(&mut worker, &["BLPOP jobs 0"]);
            eventually("the worker", || (ask(operator, unblock) == "1").then_some(()));
            assert_eq!(info(operator, "blocked_clients"), 0);
            assert_eq!(receive(&mut worker), "nil");
        }
    });
}

fn a_killed_client_writes_no_more(setup: Setup) {
    with_any_threads(setup, |node, operator| {
        for _ in 0..5 {
            let (mut writer, id) = with_id(node);
            send(&mut writer, &["INCR count"; 500]);
            receive(&mut writer);
            let kill = format!("CLIENT KILL ID {id}");
            let replies = pipeline(operator, &[&*kill, "GET count", "CLIENT LIST"]);
            assert!(replies[0] == "1" && replies[2].lines().count() == 1, "{replies:?}");
            // A write follows all that is in the log.
            assert_eq!(ask(operator, "INCRBY count 0"), replies[1]);

            let (mut worker, id) = with_id(node);
            block(&mut worker, operator);
            let kill = format!("CLIENT KILL ID {id}");
            assert_eq!(pipeline(operator, &[&*kill, "RPUSH jobs a", "LPOP jobs"]), ["1", "1", "a"]);

            let [(mut one, first), (mut other, second)] = [(); 2].map(|()| with_id(node));
            at_once(node, || {
                send(&mut one, &[format!("CLIENT KILL ID {second}"), "QUIT".to_owned()]);
                send(&mut other, &[format!("CLIENT KILL ID {first}"), "QUIT".to_owned()]);
            });
            for mut client in [one, other] {
                while client.reply().is_ok() {}
            }
            await_info(operator, "connected_clients", 1);
        }
    });
}

fn each_write_is_notified_under_the_setting_of_its_time(setup: Setup) {
    with_any_threads(setup, |node, writer| {
        let mut subscriber = node.client();
        pipeline(
            &mut subscriber,
            &["n", "h"].map(|it| format!("SUBSCRIBE __keyspace@0__:{{t}}{it}")),
        );
        let commands = [
            &["CONFIG SET notify-keyspace-events K$h"][..],
            &["INCR {t}n"; 5],
            &["HSET {t}h a 1 b 2"; 2],
            &["DEL {t}h", "CONFIG SET notify-keyspace-events Kg", "INCR {t}n", "DEL {t}n"],
        ];
        pipeline(writer, &commands.concat());
        for event in [&["n incrby"; 5][..], &["h hset"; 2], &["n del"]].concat() {
            assert_eq!(receive(&mut subscriber), format!("message __keyspace@0__:{{t}}{event}"));
        }
    });
}

/// Whoever waits for `blocked_clients` would take it for the next client, and unblock that one too early.
#[test]
fn a_client_that_has_disconnected_does_not_count_as_blocked() {
    let fleet = start_with_threads(Setup { is_partitioned: false, is_strong: true }, 1, 1);
    let (mut worker, mut operator) = (fleet.nodes[0].client(), fleet.nodes[0].client());
    block(&mut worker, &mut operator);
    drop(worker);
    assert_eq!(ask(&mut operator, "DEL jobs"), "0");
    assert_eq!(info(&mut operator, "blocked_clients"), 0);
}

#[test]
fn a_worker_that_disconnects_beside_a_slow_script_takes_no_job() {
    const SCRIPT: &str = "for i = 1, 3e7 do end";
    for is_partitioned in [false, true] {
        let fleet = start(Setup { is_partitioned, is_strong: false }, 1);
        let mut clients = connect(&fleet.nodes[0], THREADS + 1);
        // The first and the last client share a thread.
        let mut worker = clients.pop().unwrap();
        let [runner, producer, ..] = &mut clients[..] else { unreachable!() };
        block(&mut worker, producer);
        // The second script keeps the thread busy when the shard is free again.
        let scripts = format!("EVAL_RO \"{SCRIPT}\" 1 busy\r\n").repeat(2);
        runner.send(format!("SET busy 1\r\n{scripts}").as_bytes());
        eventually("the script", || (ask(producer, "GET busy") == "1").then_some(()));
        if cfg!(target_os = "linux") {
            send(&mut worker, &["PING"]);
        }
        drop(worker);
        assert_eq!(pipeline(producer, &["RPUSH jobs a", "LPOP jobs"]), ["1", "a"]);
        assert_eq!([(); 3].map(|()| receive(runner)), ["OK", "nil", "nil"]);
    }
}
