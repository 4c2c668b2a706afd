//! Adjusts the arguments before clap parses them, and clap's errors afterwards.
//!
//! - A join code may be typed with spaces between its groups of digits.
//! - In `set --wait KEY VALUE`, clap would take KEY for the flag's optional time.
//! - Errors must not repeat the password of a URL.

use std::ffi::OsString;

use super::Exit;
use super::keys::WAIT_DEFAULT;

/// Returns the program's arguments, with the digit groups after `--join` merged into one, and the default time added to
/// a bare `set --wait`.
pub(super) fn arguments() -> Vec<OsString> {
    let mut adjusted: Vec<OsString> = Vec::new();
    let mut after_separator = false;
    for argument in std::env::args_os() {
        after_separator |= argument == "--";
        let is_digit_group = !after_separator
            && argument.as_encoded_bytes().iter().all(|it| it.is_ascii_digit() || *it == b'-');
        match &mut adjusted[..] {
            // Append a further group of digits to the join code.
            [.., flag, code]
                if is_digit_group
                    && ((flag == "--join" && !code.as_encoded_bytes().starts_with(b"-"))
                        || code.as_encoded_bytes().starts_with(b"--join=")) =>
            {
                code.push(argument)
            }
            // A duration starts with a digit, so any other argument is not the flag's value.
            [_, command, .., flag]
                if !after_separator
                    && command == "set"
                    && flag == "--wait"
                    && !argument.as_encoded_bytes().first().is_some_and(u8::is_ascii_digit) =>
            {
                flag.push(format!("={WAIT_DEFAULT}"));
                adjusted.push(argument);
            }
            _ => adjusted.push(argument),
        }
    }
    adjusted
}

/// Masks, in `text`, the user and password of every URL among the program's arguments.
pub(super) fn without_passwords(mut text: String) -> String {
    for argument in std::env::args_os() {
        let argument = argument.to_string_lossy();
        // Look for `USER:PASSWORD@`, after a URL's scheme, after `--flag=`, or at the argument's start.
        let Some((before_at, _)) = argument.rsplit_once('@').filter(|(text, _)| text.contains(':'))
        else {
            continue;
        };
        let start = before_at
            .split_once("://")
            .or(before_at.split_once('=').filter(|_| argument.starts_with('-')));
        let secret = start.map_or(before_at, |(_, rest)| rest);
        // The text may quote the argument as it is, or with the escapes of `Debug`.
        for form in [secret.to_owned(), secret.replace('\\', r"\\").replace('"', "\\\"")] {
            text = text.replace(&format!("{form}@"), "***@");
        }
    }
    text
}

/// Prints the parser's error or help, and exits.
pub(super) fn exit(error: &clap::Error) -> ! {
    // clap reads a value such as `-hello` as `-h`, and would print the help and succeed. For the commands that take
    // keys and values, exit with an error instead, so that this is not mistaken for a successful write.
    let args = arguments();
    let takes_data = ["set", "get", "del", "keys", "watch", "call"].map(OsString::from);
    let is_help_flag = |argument: &OsString| {
        ["-h", "--help", "-V", "--version"].iter().any(|flag| argument == flag)
    };
    let is_plain_help =
        matches!(&args[..], [_program, _command, argument] if is_help_flag(argument));
    if error.exit_code() == 0
        && !is_plain_help
        && args.get(1).is_some_and(|it| takes_data.contains(it))
    {
        eprintln!(
            "{error}\nquorumor: nothing was sent; put -- before a key or value that starts with -"
        );
        std::process::exit(Exit::Usage as i32);
    }
    let text = without_passwords(error.to_string());
    if text == error.to_string() {
        error.exit();
    }
    eprint!("{text}");
    std::process::exit(error.exit_code())
}
