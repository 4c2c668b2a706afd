//! `compare NAME`: runs a *question*, a predefined comparison whose default flags the user can override.

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Command, FromArgMatches};

use super::Options;
use crate::lab::questions::{LECTURE, Question};
use crate::lab::summary::lecture;

/// Returns the parser of NAME. It accepts the name of each question in `LECTURE`, which lists all questions, and
/// `lecture` (`lecture::KIND`) to run them all.
pub(super) fn name_parser() -> PossibleValuesParser {
    let questions = LECTURE.map(|it| PossibleValue::new(it.name).help(it.title()));
    let all = PossibleValue::new(lecture::KIND).help("All of these, for a handout with --html");
    PossibleValuesParser::new(questions.into_iter().chain([all]))
}

/// Returns the user's options, plus the question's default for each flag that was not given. It appends those defaults
/// to the user's arguments, and parses the whole command line again.
pub(super) fn with_defaults(
    question: &Question,
    user_options: &Options,
) -> Result<Options, String> {
    let given = Vec::from_iter(user_options.flags());
    // A default has the form `--name` or `--name=value`.
    let is_unset = |default: &&str| {
        default["--".len()..].split('=').next().is_none_or(|name| !given.contains(&name))
    };
    // The defaults differ with `--attach`, which is given if there is an `endpoint`.
    let defaults =
        question.default_flags(user_options.endpoint().is_some()).split(' ').filter(is_unset);
    // `given.arguments` has the user's command line, with each value as a complete `--flag=value` argument.
    let user_arguments = user_options.given.arguments.iter().map(|(_, argument)| argument.clone());
    let arguments = user_arguments.chain(defaults.map(Into::into));
    let parser = Options::augment_args(Command::new("compare").no_binary_name(true));
    let parsed =
        parser.try_get_matches_from(arguments).and_then(|it| Options::from_arg_matches(&it));
    let mut options = parsed.map_err(|error| {
        let text = error.to_string();
        // Keep only the first paragraph of clap's error, without its usage text.
        let cause = text.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
        user_options.with_defaults_note(cause)
    })?;
    options.question = Some(question.name.to_owned());
    // A *contrast* is a strategy that the question's defaults add only for reference, and that the fixed bounds of
    // `--fail-if` skip. `--strategies` replaces those defaults, and with them the contrast.
    options.has_contrast =
        question.fails_node && user_options.endpoint().is_none() && !given.contains(&"strategies");
    Ok(options)
}

/// Returns a hint if a question's name was parsed as the host of `--attach`, as in `compare --attach failover`. That is
/// not an error, because a host may really have that name.
pub(super) fn argument_order_hint(options: &Options) -> Option<String> {
    let mut names = LECTURE.iter().map(|it| it.name).chain([lecture::KIND]);
    let arguments = &options.given.arguments;
    let name = names.find(|name| {
        arguments.iter().any(|(_, argument)| *argument == *format!("--attach={name}"))
    })?;
    Some(format!(
        "--attach takes {name} as a host. A question comes first: quorumor compare {name} --attach"
    ))
}

impl Options {
    /// Returns the question that NAME selects; `None` without a name, and for `lecture`.
    pub(super) fn question(&self) -> Option<&'static Question> {
        Question::by_name(self.question.as_deref()?)
    }

    /// Appends the question's default flags to an error, because one of them may be its cause.
    pub(super) fn with_defaults_note(&self, error: &str) -> String {
        self.question().map_or(error.to_owned(), |question| {
            let (name, defaults) =
                (question.name, question.default_flags(self.endpoint().is_some()));
            format!("{error}\nThe defaults of `{name}` are {}", defaults.replace('=', " "))
        })
    }

    /// Inserts the question's name into the command that repeats a comparison.
    pub(super) fn insert_question_name(&self, command: &mut String) {
        if let Some(name) = &self.question {
            *command = command.replacen("compare", &format!("compare {name}"), 1);
        }
    }
}
