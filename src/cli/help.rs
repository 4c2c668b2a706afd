//! Groups the commands and the flags in the help, and cuts `-h` to one screen.

use clap::{Arg, Command};

use super::compare::COLUMNS_DEFAULT;
use crate::lab::format::wrapped;

/// The indentation of a command's description in the list of commands.
const INDENT: &str = "               ";

const ABOUT: &str = "\
Quorumor is a replicated key-value store for a LAN.

Start here:
  quorumor dev                 three peers on this machine, with a dashboard
  quorumor node --create       the first machine of a LAN; prints a code
  quorumor node --join         each other machine; asks for the code
  quorumor compare --quick     how long writes take to reach every peer
";

const EXIT_CODES: &str = "\
Exit codes: 0 ok, 1 failed, 2 usage, 3 unreachable, 4 not found, 5 not converged
or a check failed, 6 wrong mode or no quorum, 7 refused, 8 too few samples for
a verdict. QUORUMOR_LOG=debug logs more detail.
";

const MORE: &str = "`quorumor COMMAND -h` shows a command's main options, and --help shows all.\n";

/// A heading with its commands or flags.
type Group = (&'static str, &'static [&'static str]);

const COMMANDS: [Group; 8] = [
    ("Start peers", &["node", "invite", "dev", "facetwit"]),
    ("Compare convergence times", &["compare", "report", "link", "simulate"]),
    ("Toggle the consistency mode", &["mode"]),
    ("Read and write", &["set", "get", "del", "keys", "watch", "call"]),
    ("Inspect", &["status", "members", "shards", "conflicts", "doctor"]),
    ("Change the members", &["leave", "retire", "recover"]),
    ("Move data", &["backup", "restore", "import", "orphans"]),
    ("Set up", &["keygen", "completions", "man"]),
];

/// The flags of `node` and `doctor`.
const NODE_FLAGS: [Group; 8] = [
    ("Start peers", &["create", "join", "instance", "name", "peer", "data", "config"]),
    (
        "Compare convergence times",
        &["strategy", "eager", "interval", "fanout", "profile", "allow-faults"],
    ),
    ("Toggle the consistency mode", &["consistency", "voters", "clock", "conditional-writes"]),
    ("Sharding", &["shards", "replicas"]),
    (
        "Network",
        &[
            "listen",
            "advertise",
            "resp",
            "http",
            "discovery",
            "cluster",
            "wire-level",
            "simulated-wire-level",
            "ready-file",
        ],
    ),
    ("Disk", &["durability", "sync-interval", "salvage", "merge"]),
    (
        "Limits",
        &["max-memory", "maxmemory-policy", "backlog-size", "max-value", "max-clients", "threads"],
    ),
    (
        "Security",
        &[
            "secret-file",
            "second-secret-file",
            "requirepass-file",
            "http-auth",
            "protected-mode",
            "tls-cert-file",
            "tls-key-file",
            "tls-ca-cert-file",
        ],
    ),
];

const COMPARE_FLAGS: [Group; 8] = [
    ("Runs", &["quick", "simulate", "runs", "seed", "deadline"]),
    ("Cluster", &["nodes", "consistency", "voters", "clock", "shards", "replicas"]),
    ("Gossip", &["strategies", "interval", "fanout", "topology"]),
    ("Network and faults", &["profiles", "loss", "down", "missed"]),
    (
        "Load",
        &["writes", "rate", "even", "keys", "values", "workload", "read-at", "peak", "threads"],
    ),
    (
        "Running servers and your own node",
        &["attach", "instance", "password-file", "against", "program", "challenge"],
    ),
    ("Output", &["html", "json", "csv", "export", "short", "wide"]),
    ("Checks", &["fail-if", "baseline"]),
];

/// The flags that `-h` shows, for the commands that have more than fit a screen.
const MAIN_FLAGS: [Group; 4] = [
    ("node", &["create", "join", "instance", "name", "peer", "consistency", "shards"]),
    ("doctor", &["instance", "peer", "data", "secret-file", "config", "json"]),
    ("dev", &["nodes", "consistency", "shards", "replicas", "profile"]),
    ("compare", &["quick", "nodes", "consistency", "profiles", "simulate", "html", "attach"]),
];

/// Groups the commands and flags under headings, and adds the alias `--mode` to every `--consistency`.
pub(super) fn arrange(program: Command) -> Command {
    let add_mode_alias = |flag: Arg| {
        if flag.get_long() == Some("consistency") { flag.visible_alias("mode") } else { flag }
    };
    let program = program.mut_subcommands(|command| match command.get_name() {
        "node" | "doctor" => group_flags(command.mut_args(add_mode_alias), &NODE_FLAGS),
        "compare" => group_flags(command.mut_args(add_mode_alias), &COMPARE_FLAGS)
            .max_term_width(COLUMNS_DEFAULT),
        _ => command.mut_args(add_mode_alias),
    });
    let mut text = format!("{ABOUT}\nUsage: quorumor <COMMAND> [OPTIONS]\n");
    for (heading, names) in COMMANDS {
        text += &format!("\n{heading}:\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let about = wrapped(&format!("{INDENT}{about}"), INDENT, COLUMNS_DEFAULT);
            text += &format!("  {:<12} {}", command.get_name(), about.trim_start());
        }
    }
    program
        .after_help(EXIT_CODES)
        .override_help(format!("{text}\n{MORE}--version prints the version.\n\n{EXIT_CODES}"))
}

/// For `-h`: reduces the help of the program and of its longest commands to one screen each.
pub(super) fn shorten(program: Command) -> Command {
    let groups = COMMANDS.map(|(heading, names)| format!("  {heading:<29}{}\n", names.join(", ")));
    let overview = format!("{ABOUT}\nCommands:\n{}\n{MORE}", groups.concat());
    MAIN_FLAGS.iter().fold(program.override_help(overview), |program, (name, main_flags)| {
        let hide_unless_main = |flag: Arg| {
            let is_hidden = flag.get_long().is_some_and(|long| !main_flags.contains(&long));
            flag.hide_env(true).hide(is_hidden).help_heading(None)
        };
        program.mut_subcommand(name, |it| {
            it.mut_args(hide_unless_main).after_help("--help shows all options.")
        })
    })
}

/// Puts the flags under their headings, in the given order. This works because clap orders headings by their first
/// flags, and `mut_arg` moves a flag to the end.
fn group_flags(command: Command, groups: &[Group]) -> Command {
    let flags =
        groups.iter().flat_map(|(heading, flags)| flags.iter().map(move |it| (*heading, *it)));
    flags.enumerate().fold(command, |command, (order, (heading, long))| {
        let flag = command.get_arguments().find(|it| it.get_long() == Some(long));
        let id = flag.expect("the groups name the command's flags").get_id().clone();
        command.mut_arg(id, |it| it.help_heading(heading).display_order(order))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_and_every_flag_of_node_and_compare_has_a_heading() {
        let program = crate::cli::program();
        let mut listed =
            Vec::from_iter(COMMANDS.iter().flat_map(|(_, names)| names.iter().copied()));
        let mut all = Vec::from_iter(program.get_subcommands().map(Command::get_name));
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
        for name in ["node", "compare"] {
            let mut flags = program.find_subcommand(name).unwrap().get_arguments();
            assert_eq!(
                flags.find(|it| !it.is_positional() && it.get_help_heading().is_none()),
                None
            );
        }
    }

    #[test]
    fn every_command_that_talks_to_a_node_takes_an_instance() {
        for command in crate::cli::program().get_subcommands() {
            let has = |long| command.get_arguments().any(|it| it.get_long() == Some(long));
            let talks = has("password-file") || command.get_name() == "doctor";
            assert!(!talks || has("instance"), "{}", command.get_name());
        }
    }
}
