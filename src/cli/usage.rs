//! What happens around the parser: codes typed with spaces, `set --wait` before its key, and errors without passwords.

use std::ffi::OsString;

use super::keys::WAIT_DEFAULT;

/// The program's arguments, in which the groups of digits after `--join` are one, and `set --wait` has its time.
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
            // A time starts with a digit.
            [_, command, .., flag]
                if !is_data
                    && command == "set"
                    && flag == "--wait"
                    && !word.as_encoded_bytes().first().is_some_and(u8::is_ascii_digit) =>
            {
                flag.push(format!("={WAIT_DEFAULT}"));
                all.push(word);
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
    let takes_data = ["set", "get", "del", "keys", "watch", "call"].map(OsString::from);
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
