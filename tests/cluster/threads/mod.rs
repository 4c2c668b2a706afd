//! A node with several client threads guarantees what a node with one does.
//!
//! A new connection goes to the thread with the fewest, so consecutive connections are on different threads.
//! `QUORUMOR_TEST_SEED` chooses other requests.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop at once")]

mod connections;
mod effects;
mod history;
mod model;
mod ordering;
mod pipelines;
mod snapshots;
mod starvation;

use std::sync::Barrier;
use std::thread;

use fastrand::Rng;

use crate::common::fleet::{Fleet, await_mode};
use crate::common::{Client, NodeProcess, PROGRAM, eventually};
use crate::harness::Setup;

const THREADS: usize = 4;

fn start(setup: Setup, size: usize) -> Fleet {
    start_with_threads(setup, size, THREADS)
}

fn start_with_threads(setup: Setup, size: usize, threads: usize) -> Fleet {
    launch(setup, size, threads, &[])
}

fn launch(setup: Setup, size: usize, threads: usize, more: &[&str]) -> Fleet {
    let own = setup.flags(size);
    let mut flags = vec!["--discovery=off", "--conditional-writes=local"];
    flags.extend(own.iter().map(String::as_str).chain(more.iter().copied()));
    let threads = threads.to_string();
    let fleet = Fleet::launch(PROGRAM.as_ref(), size, &flags, &[("QUORUMOR_THREADS", &threads)]);
    // A single node serves seconds before it reports that it is ready.
    match &fleet.nodes[..] {
        [node] => await_mode(node, if setup.is_strong { "strong" } else { "eventual" }),
        _ => setup.await_rest(&fleet),
    }
    fleet
}

/// Opens `count` connections, spread evenly over the threads. The caller must hold no others.
fn connect(node: &NodeProcess, count: usize) -> Vec<Client> {
    let mut clients = vec![node.client()];
    await_info(&mut clients[0], "connected_clients", 1);
    for _ in 1..count {
        let mut client = node.client();
        assert_eq!(ask(&mut client, "PING"), "PONG");
        clients.push(client);
    }
    clients
}

/// Sends commands in one write. Spaces separate their arguments.
fn send(client: &mut Client, commands: &[impl AsRef<str>]) {
    let mut bytes = String::new();
    for command in commands {
        let arguments = command.as_ref().split(' ');
        bytes += &format!("*{}\r\n", arguments.clone().count());
        bytes.extend(arguments.map(|it| format!("${}\r\n{it}\r\n", it.len())));
    }
    client.send(bytes.as_bytes());
}

fn receive(client: &mut Client) -> String {
    client.reply().expect("a reply").text()
}

fn ask(client: &mut Client, command: &str) -> String {
    send(client, &[command]);
    receive(client)
}

fn pipeline(client: &mut Client, commands: &[impl AsRef<str>]) -> Vec<String> {
    send(client, commands);
    commands.iter().map(|_| receive(client)).collect()
}

/// A number from `INFO`, or the calls of a `cmdstat_` field.
fn info(client: &mut Client, field: &str) -> usize {
    let text = ask(client, "INFO everything");
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let value = value.unwrap_or_else(|| panic!("no {field} in {text}"));
    value.trim_start_matches("calls=").split(',').next().unwrap().parse().unwrap()
}

fn await_info(client: &mut Client, field: &str, value: usize) {
    eventually(&format!("{field} to be {value}"), || (info(client, field) == value).then_some(()));
}

/// Runs `work` for all clients at once, each with its index.
fn concurrently<T: Send>(
    clients: &mut [Client],
    work: impl Fn(usize, &mut Client) -> T + Sync,
) -> Vec<T> {
    let (work, barrier) = (&work, &Barrier::new(clients.len()));
    thread::scope(|scope| {
        let spawn = |(index, client)| {
            scope.spawn(move || {
                barrier.wait();
                work(index, client)
            })
        };
        let running: Vec<_> = clients.iter_mut().enumerate().map(spawn).collect();
        running.into_iter().map(|it| it.join().unwrap()).collect()
    })
}

/// Prints the seed, and returns the random source for each client index.
fn seeded() -> impl Fn(usize) -> Rng {
    let seed = crate::common::seed();
    move |index| Rng::with_seed(seed << 32 | index as u64)
}
