//! Hides passwords in the commands that `MONITOR` and `SLOWLOG` show.

use super::command::{Command, Verb};
use super::parse::Arguments;

const REDACTED: &[u8] = b"(redacted)";

/// Returns the arguments of a call, with every credential replaced.
pub(super) fn redacted<'a>(
    command: &Command,
    arguments: Arguments<'a>,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let verb = command.verb;
    let argument_is =
        move |index: usize, keyword: &[u8]| arguments.at(index).eq_ignore_ascii_case(keyword);
    let is_secret = move |index: usize| match verb {
        Verb::Auth => index > 0,
        // `HELLO [protover [AUTH username password] [SETNAME name]]`. Show only what is known to be harmless, so that a
        // misplaced password stays hidden too.
        Verb::Hello => {
            let is_credential =
                (1..=2).any(|distance| index > distance && argument_is(index - distance, b"auth"));
            let is_version = index == 1 && arguments.at(1).len() == 1;
            let is_harmless = index == 0
                || is_version
                || argument_is(index, b"auth")
                || argument_is(index, b"setname")
                || argument_is(index - 1, b"setname");
            is_credential || !is_harmless
        }
        // Hide the values of settings such as `requirepass` and `masterauth`.
        Verb::ConfigSet if index > 2 => {
            let name = arguments.at(index - 1).to_ascii_lowercase();
            name.ends_with(b"pass") || name.ends_with(b"auth")
        }
        _ => false,
    };
    arguments
        .iter()
        .enumerate()
        .map(move |(index, argument)| if is_secret(index) { REDACTED } else { argument })
}
