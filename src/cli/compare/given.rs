//! Records which flags of `quorumor compare` are on the command line, so that a question or a baseline can fill in
//! the others.

use std::ffi::OsString;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::Options;

/// The command line as it was typed.
#[derive(Debug, Clone)]
pub(super) struct GivenFlags {
    /// A warning for each list that could be meant as one number with a thousands separator, such as `--rate 1,000`.
    pub(super) ambiguity_warnings: Vec<String>,
    /// The ids of the flags.
    pub(super) ids: Vec<String>,
    /// Each value, as the flag's name and a complete `--flag=value` argument.
    pub(super) arguments: Vec<(String, OsString)>,
}

impl FromArgMatches for GivenFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let ambiguity_warning = |flag: &str| {
            let values: Vec<_> = matches.get_raw(flag)?.filter_map(|it| it.to_str()).collect();
            // A thousands separator would be followed by exactly three digits.
            let is_ambiguous = values.len() > 1 && values[1..].iter().all(|it| it.len() == 3);
            is_ambiguous.then(|| {
                format!(
                    "--{flag} is a list: comparing {}. For one number, leave out the comma.",
                    values.join(" and ")
                )
            })
        };
        let ambiguity_warnings = ["rate", "nodes", "missed", "fanout"]
            .into_iter()
            .filter_map(ambiguity_warning)
            .collect();
        let ids = matches.ids().map(ToString::to_string);
        let ids =
            ids.filter(|id| matches.value_source(id) == Some(ValueSource::CommandLine)).collect();
        Ok(Self { ambiguity_warnings, ids, arguments: given_arguments(matches) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|given| *self = given)
    }
}

/// It defines no flags of its own, and only reads those of `Options`.
impl Args for GivenFlags {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Rebuilds the command line for `GivenFlags::arguments`: one `--flag=value` per value, without the question's name.
fn given_arguments(matches: &ArgMatches) -> Vec<(String, OsString)> {
    let mut arguments = Vec::new();
    for flag in Options::augment_args(Command::new("compare")).get_arguments() {
        let id = flag.get_id().as_str();
        let is_given = matches.value_source(id) == Some(ValueSource::CommandLine);
        let Some(long) = flag.get_long().filter(|_| is_given) else { continue };
        for value in matches.get_raw(id).into_iter().flatten() {
            let mut argument = OsString::from(format!("--{long}"));
            if flag.get_action().takes_values() {
                argument.extend(["=".as_ref(), value]);
            }
            arguments.push((long.to_owned(), argument));
        }
    }
    arguments
}
