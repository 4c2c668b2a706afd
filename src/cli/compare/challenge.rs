//! `compare --challenge`: grades users' node programs on an exercise of Gossip Glomers, the distributed systems
//! challenges that are built on Maelstrom. The programs run one at a time, and one that fails does not stop the others.

use futures_lite::{StreamExt, future};

use super::{Options, check_distinct, check_outputs, is_dash, runs_bar, write_to};
use crate::cli::Exit;
use crate::cli::exit::print;
use crate::lab::output::challenge::GradeSheet;
use crate::lab::plan::challenge::Challenge;
use crate::lab::results::challenge::{Grade, GradeOutcome};
use crate::lab::run::program;
use crate::protocol::profile::topology::Topology;
use crate::system::{Signal, Signals};
use crate::text::printable;

pub(super) async fn run(options: &Options, challenge: Challenge) -> Exit {
    let topology = match check(options) {
        Ok(topology) => topology,
        Err(error) => return Exit::Usage.because(error),
    };
    let mut signals = match Signals::new([Signal::Int, Signal::Term]) {
        Ok(signals) => signals,
        Err(error) => return Exit::Failed.because(error),
    };
    let (programs, seed) = (&options.program, options.seed);
    eprintln!("Each program runs for {:?}. Ctrl-C keeps the finished ones.", challenge.duration());
    let (progress, mut grades) = (runs_bar(programs.len() as u64), Vec::new());
    for name in programs {
        progress.set_message(printable(name));
        let stop = async {
            signals.next().await;
            None
        };
        let run = async { Some(program::grade(name, &challenge, topology, seed).await) };
        let Some(grade) = Box::pin(future::or(stop, run)).await else { break };
        grades.push(grade);
        progress.inc(1);
    }
    progress.finish_and_clear();
    // After a signal, the unfinished programs still get a row, which shows an error.
    let skipped = programs[grades.len()..].iter();
    grades.extend(skipped.map(|name| Grade::of(&challenge, name, Err("interrupted".to_owned()))));
    let sheet = GradeSheet { challenge, topology, seed, grades };
    match (write_sheet(options, &sheet), Grade::worst(&sheet.grades)) {
        (Err(error), _) => Exit::Failed.because(error),
        (Ok(printed), GradeOutcome::Pass) => printed,
        // A failed grade has the same exit code as a comparison that did not converge.
        (_, GradeOutcome::Fail) => Exit::NotConverged,
        (_, GradeOutcome::Error) => Exit::Failed,
    }
}

/// Checks the flags, and returns the topology that the programs are told to use.
fn check(options: &Options) -> Result<Topology, String> {
    check_distinct("--program", &options.program).map_err(|it| it.to_string())?;
    if options.outputs().filter(|path| is_dash(path)).count() > 1 {
        return Err("--json - and --csv - share standard output: give one a file".to_owned());
    }
    check_outputs(options)?;
    match options.topology[..] {
        [] => Ok(Topology::Grid),
        [one] if one != Topology::Profile => Ok(one),
        _ => Err("--challenge takes one --topology, such as grid or tree4".to_owned()),
    }
}

/// Prints the grades, and writes the requested JSON and CSV. Returns the exit code of printing.
fn write_sheet(options: &Options, sheet: &GradeSheet) -> Result<Exit, String> {
    let mut printed = Exit::Ok;
    if options.outputs().any(|path| is_dash(path)) {
        eprint!("{}", sheet.text());
    } else {
        printed = print(&sheet.text());
    }
    if let Some(path) = &options.json {
        write_to(path, |to| to.write_all(sheet.json().as_bytes()))?;
    }
    if let Some(path) = &options.csv {
        write_to(path, |to| sheet.write_csv(to))?;
    }
    Ok(printed)
}
