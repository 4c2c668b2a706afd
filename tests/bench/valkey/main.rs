//! Speed, memory, pauses and visibility on realistic keys, beside Valkey with replicas and beside Serf.
//!
//! `cargo bench --bench valkey -- [name=value ...]`. Needs Linux and redis-benchmark. Everything listens on free
//! loopback ports. Prints Markdown tables of medians and ranges. A rival that is not installed is skipped.
//!
//! | Part | Names and defaults |
//! |---|---|
//! | all | `parts` (speed,memory,pauses,visibility), `binary` (this build), `beside` (another build), `valkey` (valkey-server), `serf` (serf) |
//! | `speed` | `runs` (3), `n` (500000 requests), `range` (100000 keys), `hashes` (100000) |
//! | `durable` | `runs` (5), `slow` (yes: again with syncs that take 5 ms longer); it needs a C compiler |
//! | `memory` | `rounds` (1), `strings` (1000000), `hashes` (100000), `members` (1000000) |
//! | `pauses` | `runs` (3), `flushed` (500000 keys), `members` (1000000), `fields` (200000) |
//! | `visibility` | `rounds` (7), `sizes` (5,20), `samples` (100 per slice), `methods` (notified,polled), `range` (100000) |
//! | `cpu` | `rounds` (3), `sizes` (5,20), `writes` (600) |
//! | `instructions` | none; it needs valgrind |
//! | `builds` | `slices` (21), `setups` (eventual,strong,ttl,shards); it needs `beside` |
//! | `large` | `keys` (1000000,10000000) |

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

mod builds;
mod cluster;
#[path = "../../common/mod.rs"]
mod common;
mod cpu;
mod durable;
#[path = "../figures.rs"]
mod figures;
mod instructions;
mod large;
mod load;
mod memory;
mod pauses;
mod probes;
mod serf;
mod speed;
mod table;
mod visibility;

use std::collections::HashMap;
use std::time::Instant;

use cluster::System;

/// The arguments, and the programs that they name.
struct Settings {
    given: HashMap<String, String>,
    binary: String,
    valkey: Option<String>,
    serf: Option<String>,
}

impl Settings {
    fn read() -> Self {
        let given = figures::arguments();
        let program = |name: &str, usual: &str| {
            let program = given.get(name).map_or(usual, String::as_str);
            // Servers run in folders of their own, where a relative path would lead nowhere.
            let program = if program.contains('/') {
                std::path::absolute(program).unwrap().display().to_string()
            } else {
                program.to_owned()
            };
            let probe = std::process::Command::new(&program).arg("--version").output();
            if !probe.is_ok_and(|it| it.status.success()) {
                println!("Skipped: `{program}` cannot be run. Pass `{name}=PATH`.\n");
                return None;
            }
            Some(program)
        };
        let binary = program("binary", common::PROGRAM).expect("a quorumor binary");
        let (valkey, serf) = (program("valkey", "valkey-server"), program("serf", "serf"));
        Self { given, binary, valkey, serf }
    }

    fn text<'a>(&'a self, name: &str, usual: &'a str) -> &'a str {
        self.given.get(name).map_or(usual, String::as_str)
    }

    fn numbers(&self, name: &str, usual: &str) -> Vec<usize> {
        let positive = |word: &str| word.parse().ok().filter(|number| *number > 0);
        let numbers: Option<_> = self.text(name, usual).split(',').map(positive).collect();
        numbers.unwrap_or_else(|| panic!("`{name}` takes whole numbers above zero"))
    }

    fn number(&self, name: &str, usual: usize) -> usize {
        self.numbers(name, &usual.to_string())[0]
    }

    /// Quorumor in eventual mode, another build if one is named, and Valkey if it is installed.
    fn systems(&self) -> Vec<System<'_>> {
        let rival = self.valkey.as_deref().map(System::Valkey);
        let beside = self.given.get("beside").map(|it| System::Beside(it));
        [System::Eventual(&self.binary)].into_iter().chain(beside).chain(rival).collect()
    }
}

fn main() {
    let settings = Settings::read();
    let names = settings.text("parts", "speed,memory,pauses,visibility").split(',');
    let parts: Vec<_> = names.map(|name| (name, part(name))).collect();
    for (name, run) in parts {
        println!("## {name}\n");
        let start = Instant::now();
        run(&settings);
        println!("This part took {:.0} s.\n", start.elapsed().as_secs_f64());
    }
}

fn part(name: &str) -> fn(&Settings) {
    match name {
        "speed" => speed::run,
        "memory" => memory::run,
        "pauses" => pauses::run,
        "visibility" => visibility::run,
        "durable" => durable::run,
        "large" => large::run,
        "cpu" => cpu::run,
        "instructions" => instructions::run,
        "builds" => builds::run,
        other => panic!("there is no part {other:?}"),
    }
}
