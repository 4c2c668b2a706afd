//! CPU time per request, and the time to restart and to catch up, beside another build.

use std::time::{Duration, Instant};
use std::{slice, thread};

use crate::Settings;
use crate::client::{Batch, CONNECTIONS, PIPELINE, cpu_costs, prepare};
use crate::data::{COLLECTIONS, Kind, Shape, key, random, value};
use crate::figures::rounded;
use crate::servers::{IN_MEMORY, Server, await_writes, cluster, poll};
use crate::table::Table;

const BUILDS: [&str; 2] = ["This build", "Baseline"];
const SIZES: [usize; 4] = [5, 30, 100, 1000];
const ELEMENTS: usize = 100_000;
const RECOVERED_ELEMENTS: usize = 300_000;
const DURABLE: &str = "--durability interval --sync-interval 50ms";
/// Several sync intervals, so that a kill loses nothing.
const SYNC_TIME: Duration = Duration::from_millis(250);

/// Name, data, request and pipeline. `fill_in` replaces the placeholders.
const ON_SCALARS: [(&str, Kind, &str, usize); 7] = [
    ("GET", Kind::String, "GET {key}", PIPELINE),
    ("SET", Kind::String, "SET {key} {value}", PIPELINE),
    ("SET EX", Kind::StringWithTtl, "SET {key} {value} EX 3600", PIPELINE),
    ("INCR", Kind::Counter, "INCR {key}", PIPELINE),
    ("INCR with TTL", Kind::CounterWithTtl, "INCR {key}", PIPELINE),
    ("GET unpipelined", Kind::String, "GET {key}", 1),
    ("SET unpipelined", Kind::String, "SET {key} {value}", 1),
];

/// Name, data and request. Each request leaves the size of its key as it was.
const ON_COLLECTIONS: [(&str, Kind, &str); 13] = [
    ("HGET", Kind::Hash, "HGET {key} f{element}"),
    ("HSET", Kind::Hash, "HSET {key} f{element} {value}"),
    ("HGETALL", Kind::Hash, "HGETALL {key}"),
    (
        "MULTI/HSET/EXPIRE/EXEC",
        Kind::Hash,
        "MULTI;HSET {key} f{element} {value};EXPIRE {key} 3600;EXEC",
    ),
    ("SADD", Kind::Set, "SADD {key} member{element}"),
    ("SREM+SADD", Kind::Set, "SREM {key} member{element};SADD {key} member{element}"),
    ("SISMEMBER", Kind::Set, "SISMEMBER {key} member{element}"),
    ("SRANDMEMBER", Kind::Set, "SRANDMEMBER {key}"),
    ("ZADD", Kind::SortedSet, "ZADD {key} {score} member{element}"),
    ("ZRANK", Kind::SortedSet, "ZRANK {key} member{element}"),
    ("ZRANGE 0 9", Kind::SortedSet, "ZRANGE {key} 0 9"),
    ("LRANGE 0 9", Kind::List, "LRANGE {key} 0 9"),
    ("LPUSH+RPOP", Kind::List, "LPUSH {key} {value};RPOP {key}"),
];

pub(crate) fn run(settings: &Settings) {
    let builds =
        [settings.program(), settings.baseline().expect("this part needs `baseline=PATH`")];
    println!(
        "One node in memory with {} elements in all; 50 connections with pipelines of 16, on random \
         keys. Commands that share a row count as one request. Restart and catch-up use data \
         directories and {} elements.\n",
        rounded(settings.scaled(ELEMENTS) as f64, 0),
        rounded(settings.scaled(RECOVERED_ELEMENTS) as f64, 0),
    );
    scalars(settings, builds);
    collections(settings, builds);
    recovery(settings, builds);
}

fn scalars(settings: &Settings, builds: [&str; 2]) {
    let mut table = Table::default();
    for (name, kind, request, pipeline) in ON_SCALARS {
        if !settings.wants(&format!("scalar {name}")) {
            continue;
        }
        let shape = Shape::new(kind, 1, settings.scaled(ELEMENTS));
        let count = settings.scaled(if pipeline == 1 { 40_000 } else { 200_000 });
        let batches = prepare(pipeline, (0..count).map(|at| fill_in(request, shape, at)));
        for _ in 0..settings.runs() {
            table.compare(name, BUILDS, cost(builds, shape, &batches, count));
        }
    }
    table.print("CPU µs per request");
}

fn collections(settings: &Settings, builds: [&str; 2]) {
    let (mut ratios, mut times) = (Table::default(), Table::default());
    let mut measure = |name: &str, shape: Shape, count, request: &dyn Fn(usize) -> String| {
        if !settings.wants(&format!("{name} {}", shape.size)) {
            return;
        }
        let batches = prepare(PIPELINE, (0..count).map(request));
        let column = rounded(shape.size as f64, 0);
        for _ in 0..settings.runs() {
            let [ours, theirs] = cost(builds, shape, &batches, count);
            ratios.record(name, &column, ours / theirs);
            times.record(name, &column, ours);
        }
    };
    for size in SIZES {
        for (name, kind, request) in ON_COLLECTIONS {
            let shape = Shape::new(kind, size, settings.scaled(ELEMENTS));
            let weight =
                if name == "HGETALL" { size.div_ceil(20) } else { request.split(';').count() };
            measure(name, shape, settings.scaled(30_000 / weight), &|at| {
                fill_in(request, shape, at)
            });
        }
        for kind in COLLECTIONS {
            let shape = Shape::new(kind, size, settings.scaled(ELEMENTS));
            let (noun, empty) = (kind.name().to_lowercase(), Shape { keys: 0, ..shape });
            measure(&format!("Create {noun}"), empty, shape.keys, &|at| kind.write(at, 0..size));
            measure(&format!("DEL {noun}"), shape, shape.keys, &|at| format!("DEL {}", key(at)));
        }
    }
    ratios.print("CPU time, this build / baseline, by elements per key");
    times.print("CPU µs per request in this build");
}

fn fill_in(request: &str, shape: Shape, at: usize) -> String {
    request
        .replace("{key}", &key(random(at, shape.keys)))
        .replace("{element}", &random((at, "element"), shape.size).to_string())
        .replace("{score}", &random((at, "score"), 2 * shape.size).to_string())
        .replace("{value}", &value(at))
}

/// CPU microseconds per request at a new node of each build.
fn cost(builds: [&str; 2], shape: Shape, batches: &[Batch], requests: usize) -> [f64; 2] {
    let sides = builds.map(|build| cluster(build, 1, IN_MEMORY));
    shape.load(sides.iter().flatten());
    cpu_costs([&sides[0], &sides[1]], (1, CONNECTIONS), batches)
        .map(|nodes| nodes[0] / requests as f64)
}

fn recovery(settings: &Settings, builds: [&str; 2]) {
    let mut table = Table::default();
    let shapes = [(Kind::Counter, 1), (Kind::Hash, 20), (Kind::Hash, 100), (Kind::Set, 30)]
        .map(|(kind, size)| Shape::new(kind, size, settings.scaled(RECOVERED_ELEMENTS)));
    for (shape, is_grown) in shapes.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let rows = ["Restart", "Catch-up"].map(|what| format!("{what}: {}", shape.name(is_grown)));
        // At one node, a grown counter is no different from one in bulk.
        if (is_grown && shape.size == 1) || !rows.iter().any(|row| settings.wants(row)) {
            continue;
        }
        for run in 0..settings.runs() {
            let mut times = [[Duration::ZERO; 2]; 2];
            for side in [run % 2, 1 - run % 2] {
                times[side] = restart_and_catch_up(builds[side], shape, is_grown);
            }
            for (at, row) in rows.iter().enumerate() {
                table.compare(row, BUILDS, times.map(|it| it[at].as_secs_f64() * 1e3));
            }
        }
    }
    table.print("Milliseconds");
}

fn restart_and_catch_up(build: &str, shape: Shape, is_grown: bool) -> [Duration; 2] {
    let mut node = cluster(build, 1, DURABLE).remove(0);
    if is_grown {
        shape.grow(slice::from_ref(&node));
    } else {
        shape.load([&node]);
    }
    let size = node.ask("DBSIZE");
    thread::sleep(SYNC_TIME);

    // Before the join, because a member waits for its peers when it starts.
    let start = node.restart();
    poll("a restarted node to serve all keys", || node.ask("DBSIZE") == size);
    let restart = start.elapsed();

    let start = Instant::now();
    let joined = Server::node(build, DURABLE, Some(&node));
    // Grown keys all exist long before they are complete, so their number is not enough.
    await_writes(&node, slice::from_ref(&joined));
    poll("a new node to serve all keys", || joined.ask("DBSIZE") == size);
    [restart, start.elapsed()]
}
