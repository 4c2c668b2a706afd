//! Writes that are on disk before their reply: Quorumor's default beside Valkey with `appendfsync always`.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::{Duration, Instant};

use async_std::task;
use quorumor::Db;
use quorumor::types::Durability;

use crate::Settings;
use crate::cluster::{System, milliseconds};
use crate::common::succeed;
use crate::table::Table;

/// The clients, and the length of their pipelines.
const LOADS: [(usize, usize); 4] = [(1, 1), (1, 16), (50, 1), (50, 16)];

/// Set in the second process, which has the slow disk.
const SLOW_DISK: &str = "QUORUMOR_BENCH_SLOW_DISK";

pub(crate) fn run(settings: &Settings) {
    measure(settings);
    if std::env::var_os(SLOW_DISK).is_none() && settings.text("slow", "yes") == "yes" {
        // `Db` runs in the benchmark's process, so that has to start again with the library.
        let folder = tempfile::tempdir().unwrap();
        let library = folder.path().join("slow_disk.so");
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/bench/valkey/slow_disk.c");
        succeed(Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library));
        let mut again = Command::new(std::env::current_exe().unwrap());
        again.args(std::env::args().skip(1)).arg("parts=durable");
        assert!(again.env("LD_PRELOAD", library).env(SLOW_DISK, "").status().unwrap().success());
    }
}

fn measure(settings: &Settings) {
    let sync = sync_time();
    // Enough round trips for about half a second on either disk.
    let rounds = |clients: usize| (0.5 / (sync.as_secs_f64() + 2e-5 * clients as f64)) as usize;
    let systems = settings.systems();
    let names = systems.iter().map(System::name).collect();
    let table = Table::measure(names, settings.number("runs", 5), |at, column| {
        for (size, place) in [(1, "Alone"), (3, "Two replicas")] {
            let cluster = systems[at].start_with(size, Durability::default());
            for (clients, pipeline) in LOADS {
                let requests = rounds(clients) * clients * pipeline;
                let flags =
                    format!("-t set -r 100000 -d 100 -c {clients} -P {pipeline} -n {requests}");
                let (rate, _) = cluster.lag_after(|server| server.rate(&flags, &[]));
                column.compare(&format!("{place}, `-c {clients} -P {pipeline}`"), 0, rate);
            }
        }
        for tasks in [1, 50].into_iter().filter(|_| at == 0) {
            let rate = task::block_on(Box::pin(embedded(tasks, rounds(tasks))));
            column.note(&format!("Alone, `Db::set` from {tasks} at once"), 0, rate);
        }
    });
    println!(
        "Writes per second, when a sync takes {:.2} ms. The load is `redis-benchmark -t set -r 100000 -d 100`, with \
         `-c` clients and pipelines of `-P` commands. The written node syncs before it replies, and the others once a second.\n",
        milliseconds(sync)
    );
    table.print();
}

/// The median time to write 128 bytes into a preallocated file and sync them.
fn sync_time() -> Duration {
    let mut file: File = tempfile::tempfile().unwrap();
    (0..256).for_each(|_| file.write_all(&[0; 4096]).unwrap());
    file.sync_all().unwrap();
    let sync = |at: u64| {
        let began = Instant::now();
        file.write_all_at(&[1; 128], 128 * at).and_then(|()| file.sync_data()).unwrap();
        began.elapsed()
    };
    let mut times = Vec::from_iter((0..101).map(sync));
    times.sort();
    times[times.len() / 2]
}

/// Returns the rate at which `tasks` write through one `Db`, each `writes` times.
async fn embedded(tasks: usize, writes: usize) -> f64 {
    let folder = tempfile::tempdir().unwrap();
    let db = Db::builder("bench").data_dir(folder.path()).start().await.unwrap();
    let began = Instant::now();
    let write = |_| {
        let db = db.clone();
        task::spawn(async move {
            for _ in 0..writes {
                db.set(format!("key:{:012}", fastrand::u32(..100_000)), [b'x'; 100]).await.unwrap();
            }
        })
    };
    futures_util::future::join_all((0..tasks).map(write)).await;
    let rate = (tasks * writes) as f64 / began.elapsed().as_secs_f64();
    db.close().await;
    rate
}
