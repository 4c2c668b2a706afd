//! How memory, pauses, restart and join grow with the number of keys, on a node with a data directory.

use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::{kernel_bytes, megabytes, milliseconds, poll, resident};
use crate::common::bench::{Quorumor, Server};
use crate::common::{Client, Reply};
use crate::{Settings, load};

/// Estimates for both nodes together, with room for a snapshot beside the log.
const MEMORY_PER_KEY: u64 = 1000;
const DISK_PER_KEY: u64 = 1000;
/// Longer than the default interval between syncs. The bystander also sees a snapshot that starts in this time.
const SYNC_TIME: Duration = Duration::from_secs(2);

pub(crate) fn run(settings: &Settings) {
    let sizes = settings.numbers("keys", "1000000,10000000");
    check_room(*sizes.iter().max().unwrap() as u64);
    println!(
        "One node with `--durability interval` and strings of 16 + 100 bytes. Another client \
         alternates SET and GET during the load. A restart after SIGKILL and the join of an empty \
         node end when that node serves all keys.\n\n\
         | Keys | SET per s | Longest wait, ms | Resident MB | Bytes per key | Restart, s \
         | Resident MB after it | Join, s | Resident MB of the new node |\n|{}",
        "---|".repeat(9)
    );
    for keys in sizes {
        measure(&settings.binary, keys, "");
        settings
            .given
            .get("beside")
            .into_iter()
            .for_each(|other| measure(other, keys, ", other build"));
    }
    println!();
}

fn measure(binary: &str, keys: usize, label: &str) {
    let mut cluster = Quorumor::start(binary, 1, "--durability interval");
    let first = &mut cluster.servers[0];
    let (rate, wait) = load::longest_wait(first, || {
        let rate = load::strings(first, keys);
        thread::sleep(SYNC_TIME);
        rate
    });
    let (loaded, size) = (resident(first), first.ask("DBSIZE"));

    first.kill();
    let start = Instant::now();
    first.start_again();
    await_keys(first, &size);
    let (restart, restarted) = (start.elapsed(), resident(first));

    let start = Instant::now();
    cluster.add();
    await_keys(&cluster.servers[1], &size);
    let join = start.elapsed();
    println!(
        "| {keys}{label} | {} | {:.0} | {:.0} | {} | {:.1} | {:.0} | {:.1} | {:.0} |",
        crate::figures::rounded(rate, 0),
        milliseconds(wait),
        megabytes(loaded),
        loaded / keys as u64,
        restart.as_secs_f64(),
        megabytes(restarted),
        join.as_secs_f64(),
        megabytes(resident(&cluster.servers[1])),
    );
}

fn await_keys(server: &Server, size: &Reply) {
    poll("a node to serve all keys", Duration::from_millis(10), || {
        let reply = Client::try_connect(server.redis).and_then(|mut it| it.try_ask(&["DBSIZE"]));
        reply.is_ok_and(|reply| reply == *size)
    });
}

fn check_room(keys: u64) {
    let folder = std::env::temp_dir();
    let disk = rustix::fs::statvfs(&folder).unwrap();
    let memory = kernel_bytes("/proc/meminfo", "MemAvailable:");
    for (what, needed, free) in [
        ("memory".to_owned(), keys * MEMORY_PER_KEY, memory),
        (
            format!("disk in {}", folder.display()),
            keys * DISK_PER_KEY,
            disk.f_bavail * disk.f_frsize,
        ),
    ] {
        assert!(
            needed <= free,
            "{keys} keys need about {:.0} MB of {what}, but {:.0} MB are free; lower `keys`",
            megabytes(needed),
            megabytes(free),
        );
    }
}
