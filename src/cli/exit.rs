//! The exit codes of all commands, and helpers that print their output and errors.

use std::fmt;
use std::io;
use std::process::ExitCode;

use super::usage::without_passwords;
use crate::text::printable;

/// The longest error line. Parse errors quote the offending line, which can be as long as the file.
const LINE_CHARS_MAX: usize = 2000;

/// The exit codes, the same for every command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Ok = 0,
    /// A failure that no other code describes.
    Failed = 1,
    /// The command line, or a file that it names, is invalid.
    Usage = 2,
    /// The node or server cannot be reached.
    Unreachable = 3,
    /// The requested key, member or other item does not exist.
    NotFound = 4,
    /// Not converged in time, a threshold was crossed, or a comparison found strong mode not linearizable.
    NotConverged = 5,
    /// The operation is not possible in the current consistency mode, or there is no primary.
    WrongMode = 6,
    /// The server refused the operation, or it would not be safe.
    Refused = 7,
    /// A comparison has too few samples to pass or fail.
    TooFewSamples = 8,
}

impl Exit {
    /// Prints the reason to standard error and returns this code.
    pub(crate) fn because(self, reason: impl fmt::Display) -> Self {
        self.print_reason(&reason)
    }

    /// The body of `because`, which is not generic so that it is compiled only once.
    fn print_reason(self, reason: &dyn fmt::Display) -> Self {
        let lines: Vec<_> = without_passwords(reason.to_string()).lines().map(shortened).collect();
        eprintln!("quorumor: {}", lines.join("\n"));
        self
    }
}

/// Writes a command's data to standard output.
///
/// A closed pipe, as with `| head`, counts as success. Any other error is printed and is a failure.
pub(crate) fn print(text: &str) -> Exit {
    printed(super::terminal::STDOUT.print(text))
}

/// Formats a value as the output of `--json`.
pub(super) fn json_text(value: &impl serde::Serialize) -> String {
    serde_json::to_string_pretty(value).expect("strings and numbers") + "\n"
}

/// Converts the result of a write to standard output into an exit code, by the rules of [`print()`].
pub(crate) fn printed(written: io::Result<()>) -> Exit {
    match written {
        Ok(()) => Exit::Ok,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Ok,
        Err(error) => Exit::Failed.because(format!("cannot write to standard output: {error}")),
    }
}

/// Formats an error and its chain of causes on one line. It stops at a cause that the message already ends with.
pub(crate) fn with_sources(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) if !error.to_string().ends_with(&source.to_string()) => {
            format!("{error}: {}", with_sources(source))
        }
        _ => error.to_string(),
    }
}

/// Truncates one line of an error and makes it safe for a terminal.
fn shortened(line: &str) -> String {
    match line.char_indices().nth(LINE_CHARS_MAX) {
        Some((end, _)) => printable(&line[..end]) + "...",
        None => printable(line),
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}
