//! Resident memory per key beside Valkey's, net of the empty process. Each figure has new processes.

use std::process::Command;

use crate::Settings;
use crate::data::{COLLECTIONS, Kind, Shape};
use crate::figures::rounded;
use crate::servers::{IN_MEMORY, Server, cluster};
use crate::table::Table;

const ELEMENTS: usize = 1_000_000;
const GRID_KEYS_MAX: usize = 250_000;
const GRID_SIZES: [usize; 5] = [1, 10, 100, 300, 1000];
const SHAPES: [(Kind, usize); 7] = [
    (Kind::Counter, 1),
    (Kind::Hash, 20),
    (Kind::Hash, 100),
    (Kind::Set, 30),
    (Kind::Set, 100),
    (Kind::SortedSet, 30),
    (Kind::List, 30),
];

pub(crate) fn run(settings: &Settings) {
    let valkey = settings.text("valkey", "valkey-server");
    if !Command::new(valkey).arg("--version").output().is_ok_and(|it| it.status.success()) {
        println!("Skipped: `{valkey}` cannot be run. Pass `valkey=PATH`.\n");
        return;
    }
    println!(
        "Resident memory with {} elements in all, less that of the empty process. Keys have 12 bytes, \
         values 16, and members about 8. Bulk keys are written whole at one node. Three nodes take turns \
         to add one element to each grown key, and the fullest node counts. Valkey is always loaded in bulk.\n",
        rounded(settings.scaled(ELEMENTS) as f64, 0)
    );
    common_shapes(settings, valkey, false);
    common_shapes(settings, valkey, true);
    grid(settings, valkey);
}

fn common_shapes(settings: &Settings, valkey: &str, is_grown: bool) {
    let shapes = SHAPES.map(|(kind, size)| Shape::new(kind, size, settings.scaled(ELEMENTS)));
    let mut table = Table::default();
    for _ in 0..settings.runs() {
        let mut ratios = Vec::new();
        for shape in shapes.into_iter().filter(|it| settings.wants(&it.name(is_grown))) {
            let bytes = bytes_per_key(settings.program(), valkey, shape, is_grown);
            table.compare(&shape.name(is_grown), ["Quorumor", "Valkey"], bytes);
            ratios.push(bytes[0] / bytes[1]);
        }
        if ratios.len() == shapes.len() {
            let mean = ratios.iter().product::<f64>().powf(1.0 / ratios.len() as f64);
            table.record("Geometric mean", "Ratio", mean);
        }
    }
    table.print("Bytes per key");
}

fn grid(settings: &Settings, valkey: &str) {
    let collections = COLLECTIONS.into_iter().flat_map(|kind| GRID_SIZES.map(|size| (kind, size)));
    let mut table = Table::default();
    for (kind, size) in collections.chain([(Kind::String, 1), (Kind::StringWithTtl, 1)]) {
        if !settings.wants(&format!("grid {} {size}", kind.name())) {
            continue;
        }
        let shape = Shape::new(kind, size, settings.scaled(ELEMENTS.min(GRID_KEYS_MAX * size)));
        for _ in 0..settings.runs() {
            let [ours, theirs] = bytes_per_key(settings.program(), valkey, shape, false);
            table.record(kind.name(), &rounded(size as f64, 0), ours / theirs);
        }
    }
    let keys = rounded(settings.scaled(GRID_KEYS_MAX) as f64, 0);
    table.print(&format!("Quorumor / Valkey by elements per key, up to {keys} keys"));
}

fn bytes_per_key(program: &str, valkey: &str, shape: Shape, is_grown: bool) -> [f64; 2] {
    let nodes = cluster(program, if is_grown { 3 } else { 1 }, IN_MEMORY);
    let sides = [&nodes[..], &[Server::valkey(valkey)]];
    let fullest = |side: &[Server]| side.iter().map(Server::resident_bytes).fold(0.0, f64::max);
    let empty = sides.map(fullest);
    if is_grown {
        shape.grow(&nodes);
        // Right after growing, Valkey is 2 to 3 times as large, which would flatter the ratio.
        shape.load(sides[1]);
    } else {
        shape.load(sides.into_iter().flatten());
    }
    [0, 1].map(|side| (fullest(sides[side]) - empty[side]) / shape.keys as f64)
}
