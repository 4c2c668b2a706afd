//! What happens around the parser: a short `-h`, codes typed with spaces, and errors without passwords.

use std::ffi::OsString;

use clap::{Arg, Command};

const OVERVIEW: &str = "\
Quorumor is a replicated key-value store for a LAN.

Start here:
  quorumor dev                 three peers on this machine, with a dashboard
  quorumor node --create       the first machine of a LAN; prints a code
  quorumor node --join CODE    each other machine
  quorumor compare --quick     how long writes take to reach every peer

Commands:
  Run         node, dev, facetwit
  Keys        set, get, del, watch, call
  Measure     compare, report, simulate, link
  Inspect     status, members, shards, doctor
  Change      mode, invite, leave, retire, recover
  Data        backup, restore, import, orphans
  Set up      keygen, completions, man

`quorumor COMMAND -h` shows a command's main options, and --help shows everything.
";

/// The flags that `-h` shows, for the commands that have more than fit a screen.
const MAIN_FLAGS: [(&str, &[&str]); 4] = [
    ("node", &["create", "join", "name", "peer", "data", "consistency", "shards"]),
    ("doctor", &["peer", "data", "secret-file", "config", "json"]),
    ("dev", &["nodes", "consistency", "shards", "replicas", "profile"]),
    ("compare", &["quick", "nodes", "consistency", "profiles", "simulate", "html", "attach"]),
];

/// Reduces the help of the program and its commands to a screen each.
pub(super) fn shorten(program: Command) -> Command {
    MAIN_FLAGS.iter().fold(program.override_help(OVERVIEW), |program, (name, main)| {
        let shorten = |flag: Arg| {
            let is_hidden = flag.get_long().is_some_and(|long| !main.contains(&long));
            flag.hide_env(true).hide(is_hidden)
        };
        program
            .mut_subcommand(name, |it| it.mut_args(shorten).after_help("--help shows all options."))
    })
}

/// The program's arguments, in which the groups of digits after `--join` are one.
pub(super) fn arguments() -> Vec<OsString> {
    let mut all: Vec<OsString> = Vec::new();
    let mut is_data = false;
    for word in std::env::args_os() {
        is_data |= word == "--";
        let is_group =
            !is_data && word.as_encoded_bytes().iter().all(|it| it.is_ascii_digit() || *it == b'-');
        match &mut all[..] {
            [.., flag, code]
                if is_group
                    && (flag == "--join" || code.as_encoded_bytes().starts_with(b"--join=")) =>
            {
                code.push(word)
            }
            _ => all.push(word),
        }
    }
    all
}

/// Replaces the user and password of every URL among the program's arguments.
pub(super) fn without_passwords(mut text: String) -> String {
    for word in std::env::args_os() {
        let word = word.to_string_lossy();
        let Some((before, _)) = word.rsplit_once('@').filter(|(it, _)| it.contains(':')) else {
            continue;
        };
        let start =
            before.split_once("://").or(before.split_once('=').filter(|_| word.starts_with('-')));
        let secret = start.map_or(before, |(_, rest)| rest);
        for form in [secret.to_owned(), secret.replace('\\', r"\\").replace('"', "\\\"")] {
            text = text.replace(&format!("{form}@"), "***@");
        }
    }
    text
}

/// Prints the parser's error or help, and exits.
pub(super) fn exit(error: &clap::Error) -> ! {
    // A value such as `-hello` reads as `-h`, and must not pass for a write.
    let words = arguments();
    let takes_data = ["set", "get", "del", "watch", "call"].map(OsString::from);
    let is_plain = matches!(&words[..], [_, _, word] if ["-h", "--help", "-V", "--version"].iter().any(|it| word == it));
    if error.exit_code() == 0 && !is_plain && words.get(1).is_some_and(|it| takes_data.contains(it))
    {
        eprintln!(
            "{error}\nquorumor: nothing was sent; put -- before a key or value that starts with -"
        );
        std::process::exit(2);
    }
    let text = without_passwords(error.to_string());
    if text == error.to_string() {
        error.exit();
    }
    eprint!("{text}");
    std::process::exit(error.exit_code())
}
