//! Measured rates with two threads and with one. The client shares the machine's cores with the node.

use std::process::Command;
use std::thread;
use std::time::Instant;

use futures_lite::future::block_on;
use quorumor::Db;

use crate::Settings;
use crate::client::{Batch, CONNECTIONS, Client, PIPELINE, alternate, prepare};
use crate::data::{MIXED_KEYS, key, mixed, mixed_pair, random};
use crate::servers::cluster;
use crate::table::Table;

const COLUMNS: [&str; 2] = ["Two threads", "One thread"];
const WRITES: usize = 1_000_000;
const BITCOUNTS: usize = 30_000;
const BITMAPS: usize = 64;
const BITMAP_BYTES: usize = 64_000;

pub(crate) fn run(settings: &Settings) {
    let mut table = Table::default();
    let help = Command::new(settings.program()).args(["node", "--help"]).output().unwrap();
    if String::from_utf8_lossy(&help.stdout).contains("--threads") {
        served(settings, &mut table);
    } else {
        println!("Skipped: `{}` has no `--threads`.\n", settings.program());
    }
    if settings.wants("Db::set") {
        for _ in 0..settings.runs() {
            table.compare("Db::set", COLUMNS, embedded(settings.scaled(WRITES)));
        }
    }
    println!(
        "One node in memory, which shares {} cores with a client of 50 connections and pipelines of 16. \
         Writes go to 100,000 random keys of 12 to 40 bytes with values of 16 to 250.\n",
        thread::available_parallelism().unwrap()
    );
    table.print("Requests per second");
}

fn served(settings: &Settings, table: &mut Table) {
    let mut measure = |row, flags, data: &[Batch], batches: &[Batch], requests| {
        for _ in 0..settings.runs() {
            let sides = ["--threads 2", ""].map(|threads| {
                cluster(settings.program(), 1, &format!("--durability none {flags} {threads}"))
            });
            let mut clients = sides.each_ref().map(|it| Client::connect(it, CONNECTIONS));
            clients.iter_mut().for_each(|client| client.replay(data));
            let rates = rates(batches, requests, |side, slice| clients[side].replay(slice));
            table.compare(row, COLUMNS, rates);
        }
    };
    let row = "BITCOUNT of 64 kB";
    if settings.wants(row) {
        let (count, bitmap) = (settings.scaled(BITCOUNTS), "x".repeat(BITMAP_BYTES));
        let data = prepare(1, (0..BITMAPS).map(|at| format!("SET {} {bitmap}", key(at))));
        let requests = (0..count).map(|at| format!("BITCOUNT {}", key(random(at, BITMAPS))));
        measure(row, "", &data, &prepare(PIPELINE, requests), count);
    }
    for (row, flags) in [("SET, 12 shards", "--shards 12 --replicas 1"), ("SET, one shard", "")] {
        if settings.wants(row) {
            let count = settings.scaled(WRITES);
            let batches = mixed("SET", (0..count).map(|at| random(at, MIXED_KEYS)));
            measure(row, flags, &mixed("SET", 0..MIXED_KEYS), &batches, count);
        }
    }
}

fn embedded(writes: usize) -> [f64; 2] {
    let db = block_on(Db::builder("bench").start()).unwrap();
    let write = |pairs: &[(String, String)]| {
        block_on(async {
            for (key, value) in pairs {
                db.set(key, value).await.unwrap();
            }
        });
    };
    write(&(0..MIXED_KEYS).map(mixed_pair).collect::<Vec<_>>());
    let pairs: Vec<_> = (0..writes).map(|at| mixed_pair(random(at, MIXED_KEYS))).collect();
    let rates = rates(&pairs, writes, |side, slice| {
        thread::scope(|scope| {
            for share in slice.chunks(slice.len().div_ceil([2, 1][side])) {
                scope.spawn(|| write(share));
            }
        });
    });
    block_on(db.close());
    rates
}

/// The requests per second of two sides that take turns.
fn rates<T>(work: &[T], requests: usize, mut perform: impl FnMut(usize, &[T])) -> [f64; 2] {
    let mut seconds = [0.0; 2];
    alternate(work, |side, slice| {
        let start = Instant::now();
        perform(side, slice);
        seconds[side] += start.elapsed().as_secs_f64();
    });
    seconds.map(|it| requests as f64 / it)
}
