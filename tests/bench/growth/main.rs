//! What growth costs: memory by shape of key, CPU time by command and layout, and speed by threads.
//!
//! `cargo bench --bench growth -- [name=value ...]`. Needs Linux. Everything listens on free loopback
//! ports. Prints Markdown tables of medians and ranges; each ratio is computed within one run.
//!
//! | Name | Meaning | Default |
//! |---|---|---|
//! | `parts` | any of `shapes`, `commands`, `layouts`, `threads` | all; `commands` only with `baseline` |
//! | `runs` | repetitions | 3 |
//! | `only` | comma-separated substrings of row names; in a grid, the size follows: `HGET 30` | all rows |
//! | `scale` | a factor for the numbers of elements and requests | 1 |
//! | `program` | the build to measure; `Db::set` always uses the linked library | this build |
//! | `baseline` | the build that `commands` compares with | |
//! | `valkey` | the server that `shapes` compares with | `valkey-server` |

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

mod client;
mod commands;
mod data;
#[path = "../figures.rs"]
mod figures;
mod layouts;
mod servers;
mod shapes;
mod table;
mod threads;

use std::collections::HashMap;
use std::time::Instant;

const NAMES: [&str; 7] = ["parts", "runs", "only", "scale", "program", "baseline", "valkey"];

/// The arguments.
struct Settings(HashMap<String, String>);

impl Settings {
    fn text<'a>(&'a self, name: &str, usual: &'a str) -> &'a str {
        self.0.get(name).map_or(usual, String::as_str)
    }

    fn program(&self) -> &str {
        self.text("program", env!("CARGO_BIN_EXE_quorumor"))
    }

    fn baseline(&self) -> Option<&str> {
        self.0.get("baseline").map(String::as_str)
    }

    fn runs(&self) -> usize {
        self.text("runs", "3").parse().expect("`runs` takes a whole number")
    }

    fn scaled(&self, amount: usize) -> usize {
        let scale: f64 = self.text("scale", "1").parse().expect("`scale` takes a number");
        ((amount as f64 * scale) as usize).max(1)
    }

    /// Whether `only` selects a row. A number must match to its end, so 100 does not select 1000.
    fn wants(&self, row: &str) -> bool {
        let is_digit = |it: char| it.is_ascii_digit();
        self.text("only", "").split(',').any(|part| {
            row.match_indices(part).any(|(at, _)| {
                !(part.ends_with(is_digit) && row[at + part.len()..].starts_with(is_digit))
            })
        })
    }
}

fn main() {
    let settings = Settings(figures::arguments());
    for name in settings.0.keys() {
        assert!(NAMES.contains(&name.as_str()), "`{name}` is not one of {NAMES:?}");
    }
    let usual = match settings.baseline() {
        Some(_) => "shapes,commands,layouts,threads",
        None => "shapes,layouts,threads",
    };
    let names = settings.text("parts", usual).split(',');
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
        "shapes" => shapes::run,
        "commands" => commands::run,
        "layouts" => layouts::run,
        "threads" => threads::run,
        other => panic!("there is no part {other:?}"),
    }
}
