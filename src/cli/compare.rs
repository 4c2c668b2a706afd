//! `quorumor compare`: its arguments, their validation, and the writing of reports.
//!
//! A *run* applies one load of writes to one cluster, and measures it. Every *axis* (a varied parameter, such as
//! `--nodes`) takes a list, and the combinations of their values are run. A *question* is a named, predefined
//! comparison, as in `quorumor compare failover`. `--quick` changes only the defaults, so other flags override it.
//!
//! Tables go to standard output; if JSON, CSV or HTML goes there (`-`), the table goes to standard error. The progress
//! bar is drawn on standard error, and only on a terminal.

pub(super) mod attach;
mod challenge;
pub(super) mod dashboard;
mod given;
mod lecture;
mod load;
mod named;
mod options;
mod peak;
mod plan;
mod runs;

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::Exit;
use super::exit::{print, with_sources};
use super::output_file::{self, OutputFile, Readers};
use super::settings::parse;
use crate::lab::output::export::Export;
use crate::lab::plan::config::{CompareConfig, Links, NODES_ASSUMED, NODES_QUICK, fill_if_empty};
use crate::lab::plan::workload::Arrivals;
use crate::lab::summary::threshold::Threshold;
use crate::net::{NetError, load_profile};
use crate::server::Layout;
use crate::sim::experiment;
use crate::text::time::format_duration;

pub(super) use options::Options;
use plan::Plan;
use runs::export_failed;
pub(super) use runs::runs_bar;

/// The most real nodes in one process: each has its own socket, timers and connections to all
/// others, and 100 nodes are 4,950 connections.
pub const NODES_REAL_MAX: usize = 100;

/// The most simulated nodes, if their memory fits the machine.
pub const NODES_SIMULATED_MAX: usize = experiment::NODES_MAX;

/// The most writes in one run. Recording a write takes about 50 bytes per node.
pub const WRITES_MAX: usize = 10_000_000;

/// The longest value, in bytes: larger ones measure the link, not the protocol.
pub const VALUE_BYTES_MAX: usize = 1 << 20;

/// The most runs of one configuration.
pub const RUNS_MAX: usize = 1_000;

/// The highest rate in writes per second. No cluster here sustains more, so a higher rate would only measure overload.
pub const RATE_MAX: f64 = 1_000_000.0;

/// The terminal width to assume if it is unknown.
pub(super) const COLUMNS_DEFAULT: usize = 80;

const UNOPTIMISED: &str =
    "This build is not optimised, so its times are too long. Measure with `cargo run --release`.";

/// Why arguments that parse individually are still invalid.
#[derive(Debug, thiserror::Error)]
enum OptionsError {
    /// A number out of its bounds.
    #[error("{flag} {given} is out of bounds: expected {expected}")]
    Bounds {
        /// The flag.
        flag: &'static str,
        /// The value that was given.
        given: String,
        /// The allowed range.
        expected: String,
    },
    /// A list is empty or has a duplicate.
    #[error("{flag} names {what}")]
    List {
        /// The flag.
        flag: &'static str,
        /// What is wrong with the list.
        what: String,
    },
    /// Two flags that exclude each other.
    #[error("{0}")]
    Together(&'static str),
    /// The numbers of shards and replicas are invalid.
    #[error("{0}")]
    Layout(String),
    /// A network profile is unreadable, missing or invalid.
    #[error("{}", with_sources(.0))]
    Profile(#[from] NetError),
}

impl Options {
    /// Builds and validates the comparison that the flags describe. Only its load and links get their defaults here.
    fn config(&self) -> Result<CompareConfig, OptionsError> {
        let defaults = if self.quick { LOAD_QUICK } else { LOAD_DEFAULT };
        let replicas = self.replicas.or(self.shards.map(|_| Layout::REPLICAS_DEFAULT));
        let profiles = if self.simulate { PROFILES_SIMULATED } else { PROFILES_DEFAULT };
        let mut config = CompareConfig {
            links: self.profiles_with_sizes(profiles)?,
            consistencies: self.consistency.clone(),
            methods: self.strategies.clone(),
            intervals: self.interval.clone(),
            fanouts: self.fanout.clone(),
            rates: self.rate.clone(),
            losses: self.loss.clone(),
            failures: self.down.clone(),
            topologies: self.topology.clone(),
            missed_write_counts: self.missed.clone(),
            clocks: self.clock.clone(),
            voter_counts: self.voters.clone(),
            // Without `--nodes`, each value of `--voters` also sets the cluster size, so that every node votes.
            all_nodes_vote: !self.voters.is_empty() && self.nodes.is_none(),
            failing_node_has_clients: self.question().is_some_and(|it| it.fails_node),
            cuts_network: self.question().is_some_and(|it| it.cuts_network),
            needs_gossip: self.question().is_some_and(|it| it.needs_gossip),
            programs: self.program.clone(),
            workloads: self.workload.clone(),
            read_at: self.read_at.clone(),
            layout: parse::layout(self.shards, replicas).map_err(OptionsError::Layout)?,
            writes: self.writes.unwrap_or(defaults.writes),
            arrivals: if self.even { Arrivals::Even } else { Arrivals::Poisson },
            keys: self.keys,
            value_bytes: self.values,
            runs: self.runs,
            seed: self.seed,
            deadline: self.deadline,
            simulate: self.simulate,
        };
        fill_if_empty(&mut config.rates, [defaults.rate]);
        check_numbers(&config)?;
        self.check_output_flags()?;
        Ok(config)
    }

    /// Loads each network profile, and pairs it with the cluster sizes to run on it: those of `--nodes`, or else the
    /// profile's own size, or else the defaults.
    fn profiles_with_sizes(&self, default_names: &[&str]) -> Result<Vec<Links>, OptionsError> {
        let defaults = if self.quick { NODES_QUICK } else { NODES_ASSUMED };
        let names = self.profiles.as_deref().unwrap_or_default();
        let names: Vec<&str> = match names {
            [] => default_names.to_vec(),
            names => names.iter().map(|name| name.trim()).collect(),
        };
        check_distinct("--profiles", &names)?;
        check_distinct("--nodes", self.nodes.as_deref().unwrap_or(defaults))?;
        names
            .into_iter()
            .map(|name| {
                let profile = load_profile(name)?;
                let profile_sizes = profile.nodes().map_or(defaults.to_vec(), |nodes| vec![nodes]);
                let nodes = self.nodes.clone().unwrap_or(profile_sizes);
                Ok(Links { profile: Arc::new(profile), nodes })
            })
            .collect()
    }

    /// Rejects output and baseline flags that contradict each other.
    fn check_output_flags(&self) -> Result<(), OptionsError> {
        let is_stdout = |path: &Option<PathBuf>| path.as_deref().is_some_and(is_dash);
        if is_stdout(&self.json) && is_stdout(&self.csv) {
            return Err(OptionsError::Together(
                "--json - and --csv - both write to standard output: give one of them a file",
            ));
        }
        if self.baseline.is_none() && self.fail_if.iter().any(Threshold::needs_baseline) {
            return Err(OptionsError::Together(
                "--fail-if with a multiple (x) compares with a baseline: add --baseline FILE",
            ));
        }
        Ok(())
    }
}

/// The default network profiles.
const PROFILES_DEFAULT: &[&str] = &["loopback", "lan"];

/// Those of a simulation, in which nothing takes any time on `loopback`.
const PROFILES_SIMULATED: &[&str] = &["lan"];

/// The default load of a run.
struct LoadDefaults {
    writes: usize,
    rate: f64,
}

/// The default comparison has 12 configurations. With 3 runs of 2.5 s each, their loads take 90 s.
const LOAD_DEFAULT: LoadDefaults = LoadDefaults { writes: 500, rate: 200.0 };

/// `--quick` has 6 configurations. With 3 runs of 1 s each, their loads take 18 s.
const LOAD_QUICK: LoadDefaults = LoadDefaults { writes: 300, rate: 300.0 };

/// Checks that each number is within its bounds.
fn check_numbers(config: &CompareConfig) -> Result<(), OptionsError> {
    let nodes_max = if config.simulate { NODES_SIMULATED_MAX } else { NODES_REAL_MAX };
    for nodes in config.links.iter().flat_map(|links| &links.nodes) {
        let kind = if config.simulate { "simulated nodes" } else { "real nodes (see --simulate)" };
        check_bounds("--nodes", *nodes, 1, nodes_max, kind)?;
    }
    check_bounds("--writes", config.writes, 1, WRITES_MAX, "writes")?;
    check_bounds("--keys", config.keys, 1, WRITES_MAX, "keys")?;
    check_bounds("--values", config.value_bytes, 0, VALUE_BYTES_MAX, "bytes")?;
    check_bounds("--runs", config.runs, 1, RUNS_MAX, "runs")?;
    for fanout in &config.fanouts {
        check_bounds("--fanout", *fanout, 1, nodes_max, "peers")?;
    }
    // No range contains NaN, so that is rejected too.
    if let Some(rate) = config.rates.iter().find(|it| !(RATE_MIN..=RATE_MAX).contains(*it)) {
        let expected = format!("{RATE_MIN} to {RATE_MAX} writes per second");
        return Err(out_of_bounds("--rate", rate, &expected));
    }
    if let Some(interval) =
        config.intervals.iter().find(|it| !(INTERVAL_MIN..=DURATION_MAX).contains(*it))
    {
        return Err(out_of_bounds("--interval", format_duration(*interval), "1ms to 1h"));
    }
    if config.deadline > DURATION_MAX {
        return Err(out_of_bounds("--deadline", format_duration(config.deadline), "at most 1h"));
    }
    Ok(())
}

/// The lowest rate: one write in 1,000 seconds. Anything slower is not a meaningful load.
const RATE_MIN: f64 = 0.001;

/// The shortest gossip interval. At this length, timers already fire about a tenth too late.
const INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The longest interval or deadline: an hour, which is enough for an interactive command.
const DURATION_MAX: Duration = Duration::from_secs(3_600);

fn check_bounds(
    flag: &'static str,
    given: usize,
    min: usize,
    max: usize,
    unit: &str,
) -> Result<(), OptionsError> {
    if (min..=max).contains(&given) {
        return Ok(());
    }
    Err(out_of_bounds(flag, given, &format!("{min} to {max} {unit}")))
}

fn out_of_bounds(flag: &'static str, given: impl ToString, expected: &str) -> OptionsError {
    OptionsError::Bounds { flag, given: given.to_string(), expected: expected.to_owned() }
}

/// Checks that a list is not empty and has no duplicates, which would be counted as extra runs.
fn check_distinct<T: PartialEq + std::fmt::Display>(
    flag: &'static str,
    list: &[T],
) -> Result<(), OptionsError> {
    if list.is_empty() {
        return Err(OptionsError::List { flag, what: "nothing".to_owned() });
    }
    match list.iter().enumerate().find(|(index, item)| list[..*index].contains(item)) {
        Some((_, twice)) => Err(OptionsError::List { flag, what: format!("{twice} twice") }),
        None => Ok(()),
    }
}

/// Runs the kind of comparison that the flags ask for, and prints its report.
pub(super) async fn run(given: Options) -> Exit {
    let order_hint = named::argument_order_hint(&given);
    for warning in given.given.ambiguity_warnings.iter().chain(&order_hint) {
        eprintln!("{warning}");
    }
    if let Err(reason) = attach::check(&given) {
        return Exit::Usage.because(reason);
    }
    let options = match given.question().map(|it| named::with_defaults(it, &given)) {
        Some(Ok(options)) => options,
        Some(Err(error)) => return Exit::Usage.because(error),
        // The only valid name that is not a single question is `lecture`, which runs them all.
        None if given.question.is_some() => return lecture::run(&given).await,
        None => given,
    };
    match options.challenge {
        _ if options.peak => peak::run(&options).await,
        Some(challenge) => challenge::run(&options, challenge).await,
        None => load::run(&options).await,
    }
}

/// Checks, before any run, that the output files can be written and that no flag would overwrite another's file.
/// Creates the directory of `--export`, but leaves no new file behind.
fn check_outputs(options: &Options) -> Result<(), String> {
    let mut created_files = Vec::new();
    let export = options.export.as_deref();
    export.map_or(Ok(()), std::fs::create_dir_all).map_err(export_failed)?;
    // Opening a pipe now would end its reader's input.
    let is_stream = |path: &Path| is_dash(path) || output_file::is_direct(path) && !path.is_dir();
    let mut files = options.outputs().filter(|path| !is_stream(path));
    let writable = files.try_for_each(|path| {
        let is_new = path.symlink_metadata().is_err();
        created_files.extend(is_new.then_some(path));
        let opened = File::options().append(true).create(true).open(path);
        let created = opened.and_then(|_opened| OutputFile::create(path, Readers::Usual));
        created.map(drop).map_err(|error| format!("cannot write {}: {error}", path.display()))
    });
    // Look for clashes before the new files are removed, because `same_file` can resolve only existing paths.
    let outputs = [("--json", &options.json), ("--csv", &options.csv), ("--html", &options.html)];
    // New results may replace the --baseline that they are compared with.
    let earlier_files = |flag, index| {
        let baseline = options.baseline.iter().filter(move |_| flag != "--json");
        outputs.iter().take(index).filter_map(|(_, path)| path.as_ref()).chain(baseline)
    };
    let clash = outputs.iter().enumerate().find_map(|(index, (flag, path))| {
        let path = path.as_ref()?;
        earlier_files(*flag, index).any(|file| same_file(file, path)).then_some((flag, path))
    });
    let export_tables =
        || export.iter().flat_map(|directory| Export::TABLES.map(|name| directory.join(name)));
    let clashing_with_export =
        options.outputs().find(|path| export_tables().any(|table| same_file(&table, path)));
    // Ignore errors, because a file may not have been created.
    created_files.into_iter().for_each(|path| drop(std::fs::remove_file(path)));
    if let Some(path) = clashing_with_export {
        return Err(format!("--export also writes {}: choose another file", path.display()));
    }
    writable.and(clash.map_or(Ok(()), |(flag, path)| {
        Err(format!("{flag} {} is also used by another flag: choose another file", path.display()))
    }))
}

/// Whether a path stands for standard output.
pub(super) fn is_dash(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Whether two paths are equal or lead to the same existing file.
pub(super) fn same_file(one: &Path, other: &Path) -> bool {
    one == other || one.canonicalize().is_ok_and(|one| Some(one) == other.canonicalize().ok())
}

/// Returns the terminal's width, or `None` if `output` is not a terminal.
pub(super) fn terminal_columns(output: impl IsTerminal) -> Option<usize> {
    let size = || terminal_size::terminal_size().map(|(width, _)| usize::from(width.0));
    output.is_terminal().then(|| size().unwrap_or(COLUMNS_DEFAULT))
}

/// Prints the text report, and writes the requested JSON, CSV and HTML. `text` gets the terminal's width, or `None`
/// without a terminal. Returns the exit code of printing the text.
fn write_outputs(
    options: &Options,
    text: &dyn Fn(Option<usize>) -> String,
    json: &dyn Fn() -> String,
    csv: &dyn Fn(&mut dyn Write) -> io::Result<()>,
    html: &dyn Fn() -> String,
) -> Result<Exit, String> {
    let is_stdout_taken = options.outputs().any(|path| is_dash(path));
    let mut print_exit = Exit::Ok;
    if is_stdout_taken {
        eprint!("{}", text(terminal_columns(io::stderr())));
    } else {
        print_exit = print(&text(terminal_columns(io::stdout())));
    }
    if let Some(path) = &options.json {
        write_to(path, |to| to.write_all(json().as_bytes()))?;
    }
    if let Some(path) = &options.csv {
        write_to(path, csv)?;
    }
    if let Some(path) = &options.html {
        write_to(path, |to| to.write_all(html().as_bytes()))?;
        if !is_dash(path) {
            super::report::announce_report(path);
        }
    }
    Ok(print_exit)
}

/// Passes `write` the file at `path`, or standard output for `-`.
fn write_to(
    path: &Path,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<(), String> {
    let written = if is_dash(path) {
        write(&mut io::stdout().lock())
    } else {
        output_file::write(path, write)
    };
    written.map_err(|error| format!("cannot write {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    #[derive(Debug, Parser)]
    #[command(name = "quorumor compare")]
    struct Compare {
        #[command(flatten)]
        args: Options,
    }

    fn parse(arguments: &str) -> Options {
        let arguments = ["quorumor compare"].into_iter().chain(arguments.split_whitespace());
        Compare::try_parse_from(arguments).unwrap().args
    }

    /// The argument definitions pass clap's consistency checks.
    #[test]
    fn the_arguments_are_well_defined() {
        Compare::command().debug_assert();
    }

    /// The command that a report prints reproduces the same configuration, for any flags.
    #[test]
    fn the_printed_command_repeats_the_comparison() {
        for arguments in [
            "",
            "--quick",
            "--quick --nodes 3 --rate 12.5",
            "--profiles glomers",
            "--profiles loopback,glomers",
            "--quick --profiles loopback,glomers",
            "--strategies push,eager+pull --profiles wan,netconfig/lan.toml --nodes 2,4,8 --simulate --even",
            "--interval 1s500ms --fanout 3 --runs 7 --seed 99 --deadline 1m --values 16 --keys 1",
            "--consistency session,strong --rate 5,10 --loss 0%,5% --down 1,n2@1s --clock hybrid --read-at local",
            "--missed 10,20 --topology ring,star --strategies rumor:2,classic-pull --shards 4 --replicas 2",
        ] {
            let config = parse(arguments).config().unwrap();
            let command = config.command_line(|_| true);
            let repeated = command.strip_prefix("quorumor compare").unwrap();
            let repeated = parse(repeated).config().unwrap();
            assert_eq!(format!("{repeated:?}"), format!("{config:?}"), "{command}");
        }
    }

    /// `--quick` does not override explicit flags.
    #[test]
    fn quick_changes_defaults_only() {
        let config = parse("--quick --writes 7").config().unwrap();
        assert_eq!((config.writes, config.rates[0]), (7, LOAD_QUICK.rate));
        assert_eq!(config.links[0].nodes, NODES_QUICK);
    }

    /// `--fail-if` accepts lists and may be repeated.
    #[test]
    fn fail_if_conditions_accumulate() {
        let args = parse("--fail-if p99>500ms,lost>0 --fail-if ack.p50>2ms");
        let texts: Vec<String> = args.fail_if.iter().map(ToString::to_string).collect();
        assert_eq!(texts, ["p99>500ms", "lost>0", "ack.p50>2ms"]);
    }

    /// Each mistake has an error that names the flag.
    #[test]
    fn errors_name_the_offending_flag() {
        let error = |arguments: &str| parse(arguments).config().unwrap_err().to_string();
        assert!(error("--nodes 0").starts_with("--nodes 0 is out of bounds"));
        assert!(error("--nodes 101").contains("--simulate"));
        assert!(parse("--nodes 101 --simulate").config().is_ok());
        assert!(error("--nodes 3,5,3").contains("3 twice"));
        assert!(error("--writes 0").starts_with("--writes 0"));
        assert!(error("--rate 0").starts_with("--rate 0"));
        assert!(error("--rate NaN").starts_with("--rate NaN"));
        assert!(error("--interval 0s").starts_with("--interval 0s"));
        assert!(error("--json - --csv -").contains("standard output"));
        assert!(error("--fail-if p99>1.5x").contains("--baseline"));
        assert!(error("--profiles moon").contains("there is no profile \"moon\""));
        assert!(error("--profiles moon.toml").starts_with("cannot read the profile moon.toml"));
    }

    /// Parse errors list the accepted values.
    #[test]
    fn unknown_values_are_refused_with_advice() {
        let refused = |arguments: &[&str]| {
            let arguments = ["quorumor compare"].iter().chain(arguments);
            Compare::try_parse_from(arguments).unwrap_err().to_string()
        };
        assert!(refused(&["--strategies", "rumour"]).contains("eager+push-pull"));
        assert!(refused(&["--fail-if", "p98>1ms"]).contains("expected p50, p90, p99 or max"));
        assert!(refused(&["--consistency", "weak"]).contains("eventual or strong"));
    }
}
