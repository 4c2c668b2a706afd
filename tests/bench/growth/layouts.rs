//! The CPU time that shards and the log add to a request.

use crate::Settings;
use crate::client::{CONNECTIONS, Client, cpu_costs};
use crate::data::{MIXED_KEYS, mixed, random};
use crate::servers::{await_writes, cluster};
use crate::table::Table;

const REQUESTS: usize = 400_000;
const PLAIN: &str = "--durability none";
const SHARDED: &str = "--durability none --shards 12 --replicas 1";
const STRONG: &str = "--consistency strong --voters 3";

/// Two clusters, as their numbers of nodes and their flags, and the connections to each.
type Pair = ([(usize, &'static str); 2], usize);

const PAIRS: [(&str, Pair); 5] = [
    ("One node with 12 shards / without", ([(1, SHARDED), (1, PLAIN)], CONNECTIONS)),
    ("Three nodes in strong / eventual mode", ([(3, STRONG), (3, PLAIN)], CONNECTIONS)),
    ("The same, both with data directories", ([(3, STRONG), (3, "")], CONNECTIONS)),
    ("One plain node / busiest of six", ([(1, PLAIN), (6, SHARDED)], CONNECTIONS)),
    ("The same with 300 connections", ([(1, PLAIN), (6, SHARDED)], 6 * CONNECTIONS)),
];

pub(crate) fn run(settings: &Settings) {
    let mut table = Table::default();
    for (name, layouts) in PAIRS {
        for _ in 0..settings.runs() {
            measure(settings, name, layouts, &mut table);
        }
    }
    println!(
        "Nodes are in memory, except that strong mode has data directories. \
         50 connections with pipelines of 16, on 100,000 random keys of 12 to 40 bytes \
         with values of 16 to 250. Of three nodes, the one with the clients counts: in strong mode, the \
         primary. The six have 12 shards, 1 replica and plain clients at each; their ratio projects from CPU time \
         how many times as much they would serve with a core each.\n"
    );
    table.print("CPU µs per request");
}

fn measure(settings: &Settings, name: &str, (layouts, connections): Pair, table: &mut Table) {
    let rows = ["SET", "GET"].map(|command| (command, format!("{name}: {command}")));
    let rows: Vec<_> = rows.into_iter().filter(|(_, row)| settings.wants(row)).collect();
    if rows.is_empty() {
        return;
    }
    let sides = layouts.map(|(size, flags)| {
        let nodes = cluster(settings.program(), size, flags);
        Client::connect(&nodes[..1], CONNECTIONS).replay(&mixed("SET", 0..MIXED_KEYS));
        nodes
    });
    let (size, flags) = layouts[1];
    let entries = if flags == SHARDED { size } else { 1 };
    let requests = settings.scaled(REQUESTS);
    for (command, row) in rows {
        if flags != SHARDED {
            await_writes(&sides[1][0], &sides[1]);
        }
        let batches = mixed(command, (0..requests).map(|at| random(at, MIXED_KEYS)));
        let costs = cpu_costs([&sides[0], &sides[1]], (entries, connections), &batches);
        let busiest = costs.map(|nodes| nodes.into_iter().take(entries).fold(0.0, f64::max));
        table.compare(&row, ["First", "Second"], busiest.map(|it| it / requests as f64));
    }
}
