//! The command line. Each command, or group of related commands, has its own module.
//!
//! Data goes to standard output, everything else to standard error. A setting is taken from its
//! flag, else from its `QUORUMOR_*` variable, else from the file that `--config` names, else it has
//! its default. Exit codes are the same for all commands; see [`Exit`].

mod addresses;
pub mod backup;
pub mod client;
pub mod compare;
mod conflicts;
mod defaults;
pub mod dev;
pub mod doctor;
pub mod exit;
mod facetwit;
mod generate;
mod help;
mod import;
mod instance;
mod invite;
mod join;
mod key_count;
pub mod keygen;
mod keys;
mod link;
mod link_test;
mod logging;
pub mod members;
pub mod mode;
pub mod node;
pub mod orphans;
mod output_file;
mod recover;
mod report;
mod resp;
pub mod restore;
pub mod settings;
mod shards;
pub mod shutdown;
pub mod simulate;
pub mod status;
mod stored;
pub(crate) mod terminal;
mod usage;

use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use futures_lite::future;

use crate::system::{self, advice::quoted};
use crate::task;
pub use exit::Exit;

/// A replicated key-value store for a LAN: every peer accepts writes, and peers gossip over QUIC
/// until all hold the same data. Any Redis client can talk to any peer.
#[derive(Debug, Parser)]
#[command(name = "quorumor", version, propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const GETTING_STARTED: &str = "\
Quorumor is a replicated key-value store for a LAN.

Try it on this machine:
  PROGRAM dev                three peers and a dashboard
  PROGRAM compare --quick    how long writes take to reach every peer

Or in three terminals:
  PROGRAM node, then PROGRAM node --instance 2 and --instance 3

Start peers on a LAN:
  PROGRAM node --create       on the first machine; prints a code
  PROGRAM node --join         on each other machine; asks for the code

Write and read:
  PROGRAM set KEY VALUE --wait
  PROGRAM get KEY

All commands:
  PROGRAM --help";

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs three peers in this process, in memory, with nothing to configure.
    Dev(dev::DevArgs),
    /// Runs FaceTwit, a small social site that shows replication at work.
    ///
    /// Starts three in-memory peers and a web page with guided steps. With --class, each pair of students
    /// gets its own. With --create, --join or --secret-file, or in a folder where it has joined before, it runs one
    /// peer of a LAN instead.
    Facetwit(Box<facetwit::FaceTwitArgs>),
    /// Runs one node.
    Node(Box<node::NodeArgs>),
    /// Prints a code with which other machines join this member's cluster.
    ///
    /// Run it beside a node that has a secret, and on each new machine `quorumor node --join`. It listens on
    /// the TCP port with the number of the node's UDP port, until the code is used up, has expired, or was guessed
    /// wrongly 5 times. It ends the code that --create has printed.
    Invite(invite::InviteArgs),
    #[command(flatten)]
    Keys(Box<keys::KeyCommand>),
    /// Measures how long writes take to reach all peers, and what that costs.
    Compare(Box<compare::Options>),
    /// Draws an HTML report with charts from one or two files of `compare --json`.
    Report(report::ReportArgs),
    /// Shows the status of a running node.
    Status(status::StatusArgs),
    /// Lists the members of the cluster.
    Members(members::MembersArgs),
    /// Shows where the shards of a sharded cluster are.
    Shards(shards::ShardsArgs),
    /// Shows the consistency mode of a running cluster, or switches it.
    Mode(mode::ModeArgs),
    /// Tests, cuts, heals and slows links; stops and starts `dev` peers.
    ///
    /// Faults need `quorumor dev`, or nodes that were started with --allow-faults. A fault affects both
    /// directions of a link and lasts until it is healed or the node that enforces it restarts.
    Link(link::LinkArgs),
    Conflicts(conflicts::ConflictsArgs),
    /// Lists, applies or discards writes that a returning member has set aside.
    Orphans(orphans::OrphansArgs),
    /// Removes a running node from the cluster and stops it.
    Leave(members::LeaveArgs),
    /// Stops waiting for a member that is down.
    Retire(members::RetireArgs),
    /// Backs up a running node to a file.
    Backup(backup::BackupArgs),
    /// Restores a backup into a running node or a new data directory.
    Restore(restore::RestoreArgs),
    /// Copies the keys of a Redis server or cluster into a running cluster.
    ///
    /// Copies strings, hashes, lists, sets, sorted sets and streams with their TTLs, and only reads from the
    /// source. Stop the source's writers first: later changes are not followed. An interrupted import can be
    /// run again. Keys that cannot be copied are named, and make the exit code 1.
    Import(import::ImportArgs),
    /// Continues with the surviving peers after the majority is lost for good.
    ///
    /// Start every node that survived, then run this once, against any of them. They merge their data and
    /// become a new generation of the cluster. Writes that no survivor has applied are lost. Other members
    /// can rejoin only with an empty data directory. Refuses while the cluster has a quorum.
    Recover(recover::RecoverArgs),
    /// Injects faults into a simulated cluster and checks its invariants.
    Simulate(simulate::SimulateArgs),
    /// Checks this machine and the settings, and suggests fixes.
    Doctor(Box<doctor::DoctorArgs>),
    /// Writes a new cluster secret into a file.
    Keygen(keygen::KeygenArgs),
    /// Prints a shell completion script.
    Completions(generate::CompletionsArgs),
    /// Prints or writes the man pages.
    Man(generate::ManArgs),
}

fn program() -> clap::Command {
    help::arrange(Cli::command())
}

/// Parses the command line, or exits. It refuses a command that names its node twice, as with both ADDR and `--http`.
/// Otherwise a command such as `leave` might act on the wrong node.
fn parse_command() -> Command {
    let arguments = usage::arguments();
    let wants_short_help = arguments.iter().any(|argument| argument == "-h");
    let parser = if wants_short_help { help::shorten(program()) } else { program() };
    let matches =
        parser.try_get_matches_from(arguments).unwrap_or_else(|error| usage::exit(&error));
    // Look for a second argument that names a node, beside `--http`. `status` is exempt: its ADDR argument itself has
    // the clap id `http`.
    let second_address = matches.subcommand().and_then(|(name, given)| {
        let is_typed = |id: &str| {
            given.ids().any(|it| it == id)
                && given.value_source(id) == Some(ValueSource::CommandLine)
        };
        let address_arguments = [("address", "ADDR"), ("redis", "--resp")];
        address_arguments
            .into_iter()
            .find(|(id, _)| name != "status" && is_typed("http") && is_typed(id))
    });
    if let Some((_, other)) = second_address {
        Cli::command()
            .error(
                clap::error::ErrorKind::ArgumentConflict,
                format!("give either {other} or --http, not both"),
            )
            .exit();
    }
    Cli::from_arg_matches(&matches).unwrap_or_else(|error| usage::exit(&error)).command
}

/// Prints the getting-started text, for a run without arguments.
fn print_getting_started() -> Exit {
    let is_double_click = system::owns_console();
    // Show the program as it was invoked, because it may not be on the PATH.
    let invoked_as = std::env::args_os().next().unwrap_or_else(|| "quorumor".into());
    let program = if is_double_click {
        r".\quorumor".to_owned()
    } else {
        quoted(&invoked_as.to_string_lossy())
    };
    eprintln!("{}", GETTING_STARTED.replace("PROGRAM", &program));
    if is_double_click {
        eprintln!(
            "\nType these in a terminal: right-click in this folder, then \"Open in Terminal\". Enter closes this window."
        );
        // Ignore errors, because the window closes either way.
        let _ = std::io::stdin().read_line(&mut String::new());
    }
    Exit::Usage
}

/// Runs the program and returns its exit code.
pub fn main() -> ExitCode {
    if std::env::args_os().len() < 2 {
        return print_getting_started().into();
    }
    system::use_fine_timers();
    system::raise_open_files_max();
    let command = parse_command();
    let default_log_filter = match command {
        // Log only user actions and problems. Otherwise every peer would report every link.
        Command::Dev(_) => {
            "warn,quinn=error,rustls=error,quorumor::server::host::detect=error,\
             quorumor::server::admin::diagnosis=error,\
             quorumor::cli=info,quorumor::server::cluster=info,quorumor::server::measure=info"
        }
        Command::Node(_) => "warn,quorumor=info,quinn=error,rustls=error",
        Command::Facetwit(ref args) if !args.is_class() => {
            "warn,quinn=error,rustls=error,quorumor::server::admin::diagnosis=error,\
             quorumor::server::admin::conflicts=error"
        }
        // The other commands print their own reports, and some start and stop dozens of nodes.
        _ => "error",
    };
    let _flush_guard = terminal::FlushOnDrop;
    // These commands run nodes for a long time, which a blocked terminal must not stall.
    if matches!(command, Command::Dev(_) | Command::Facetwit(_) | Command::Node(_)) {
        terminal::make_output_nonblocking();
    }
    let has_many_peers = matches!(command, Command::Dev(_) | Command::Facetwit(_));
    logging::start(default_log_filter, has_many_peers);
    // One thread runs all tasks: handing work from one thread to another costs more than the work.
    let one_thread = async_global_executor::GlobalExecutorConfig::default()
        .with_min_threads(1)
        .with_max_threads(1);
    async_global_executor::init_with_config(one_thread);
    // Use a `block_on` that only parks this thread. With async-std's, this thread would poll the sockets and hand every
    // packet over to the executor thread.
    let exit = future::block_on(task::spawn(async move {
        match command {
            Command::Dev(args) => Box::pin(dev::run(args)).await,
            Command::Facetwit(args) => Box::pin(facetwit::run(*args)).await,
            Command::Node(args) => Box::pin(node::run(*args)).await,
            Command::Invite(args) => invite::run(args).await,
            Command::Compare(args) => compare::run(*args).await,
            Command::Keys(command) => task::spawn_blocking(move || keys::run(*command)).await,
            Command::Report(args) => report::run(&args),
            Command::Status(args) => status::run(args).await,
            Command::Members(args) => members::list(args).await,
            Command::Shards(args) => shards::run(args).await,
            Command::Mode(args) => mode::run(args).await,
            Command::Link(args) => link::run(args).await,
            Command::Conflicts(args) => conflicts::run(args).await,
            Command::Orphans(args) => orphans::run(args).await,
            Command::Leave(args) => members::leave(args).await,
            Command::Retire(args) => members::retire(args).await,
            Command::Backup(args) => backup::run(args).await,
            Command::Restore(args) => restore::run(args).await,
            Command::Import(args) => task::spawn_blocking(move || import::run(&args)).await,
            Command::Recover(args) => recover::run(args).await,
            Command::Simulate(args) => simulate::run(&args),
            Command::Doctor(args) => task::spawn_blocking(move || doctor::run(&args)).await,
            Command::Completions(args) => generate::completions(&args, program()),
            Command::Man(args) => generate::man(&args, program()),
            Command::Keygen(args) => keygen::run(&args),
        }
    }));
    exit.into()
}
