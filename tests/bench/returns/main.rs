//! What late writes cost a cluster in strong mode: the waits and traffic of a return, and everyday throughput.
//!
//! `cargo bench --bench returns -- [name=value ...]`. The builds take turns within each run.
//!
//! | Name | Default | Meaning |
//! |---|---|---|
//! | `parts` | waits,throughput | What to measure |
//! | `beside` | | Another build of the program, to measure as well |
//! | `keys` | 100000 | Keys in the store, and the range of the random keys |
//! | `writes` | 10000 | Offline writes of the returning member |
//! | `returns` | 1 | Runs of each kind of return |
//! | `runs` | 5 | Runs of each throughput test |
//! | `n` | 100000 | Requests in each throughput test |

#![allow(clippy::print_stdout, reason = "a bench prints what it measures")]
#![allow(clippy::unwrap_used, reason = "a bench that cannot go on stops")]

#[path = "../../common/mod.rs"]
mod common;
#[path = "../figures.rs"]
mod figures;
mod throughput;
mod waits;

use std::path::PathBuf;

struct Build {
    name: &'static str,
    program: PathBuf,
}

fn main() {
    let given = figures::arguments();
    let number =
        |name: &str, default: usize| given.get(name).map_or(default, |it| it.parse().unwrap());
    let mut builds = vec![Build { name: "This build", program: common::PROGRAM.into() }];
    builds.extend(given.get("beside").map(|path| Build {
        name: "Other build",
        program: std::fs::canonicalize(path).expect("`beside` names a program"),
    }));
    let keys = number("keys", 100_000);
    for part in given.get("parts").map_or("waits,throughput", String::as_str).split(',') {
        match part {
            "waits" => waits::report(&builds, keys, number("writes", 10_000), number("returns", 1)),
            "throughput" => {
                throughput::report(&builds, keys, number("n", 100_000), number("runs", 5))
            }
            _ => panic!("there is no part {part:?}"),
        }
        println!();
    }
}
