//! Resident memory for three shapes of data, and how much of it the memory limit counts.

use crate::cluster::{System, megabytes, resident, used_memory};
use crate::common::bench::Server;
use crate::table::Table;
use crate::{Settings, load};

type Fill = fn(&Server, usize) -> f64;

pub(crate) fn run(settings: &Settings) {
    let shapes: [(usize, &str, Fill); 3] = [
        (settings.number("strings", 1_000_000), "strings of 16 + 100 bytes", load::strings),
        (settings.number("hashes", 100_000), "hashes of 5 fields", load::hashes),
        (settings.number("members", 1_000_000), "members of one set", load::large_set),
    ];
    let systems = settings.systems();
    let names = systems.iter().map(System::name).collect();
    let table = Table::measure(names, settings.number("rounds", 1), |at, column| {
        for (count, shape, fill) in shapes {
            let cluster = systems[at].start(3);
            let empty = megabytes(resident(cluster.fullest()));
            cluster.lag_after(|server| fill(server, count));
            let fullest = cluster.fullest();
            let (resident, used) = (megabytes(resident(fullest)), megabytes(used_memory(fullest)));
            column.compare(&format!("{count} {shape}, resident MB"), 0, resident);
            column.note(
                &format!("{count} {shape}, growth / `used_memory`"),
                2,
                (resident - empty) / used,
            );
        }
    });
    println!(
        "The fullest of three nodes in memory, as soon as all hold the data. Growth is resident memory less that of an empty node.\n"
    );
    table.print();
}
