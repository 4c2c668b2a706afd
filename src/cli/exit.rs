//! How a command ends: its exit code, and the one line that says why.

use std::fmt;
use std::io;
use std::process::ExitCode;

use super::usage::without_passwords;
use crate::text::printable;

/// Parse errors quote the offending line, which can be as long as the file.
const LINE_CHARS_MAX: usize = 2000;

/// The exit codes, the same for every command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Exit {
    /// Done.
    Ok = 0,
    /// It did not work.
    Failed = 1,
    /// The command line or a file it names makes no sense.
    Usage = 2,
    /// Nobody answers.
    Unreachable = 3,
    /// There is no such thing.
    NotFound = 4,
    /// Not converged in time, or a threshold was crossed.
    NotConverged = 5,
    /// Not in this mode, or there is no primary.
    WrongMode = 6,
    /// Refused: by the other side, or because it would not be safe.
    Refused = 7,
    /// Too few samples for a verdict.
    TooFewSamples = 8,
}

impl Exit {
    /// Says why on standard error, and is this code.
    pub fn because(self, why: impl fmt::Display) -> Self {
        self.explain(&why)
    }

    fn explain(self, why: &dyn fmt::Display) -> Self {
        let lines: Vec<_> = without_passwords(why.to_string()).lines().map(shortened).collect();
        eprintln!("quorumor: {}", lines.join("\n"));
        self
    }
}

/// Writes a command's data to standard output.
///
/// A reader that has gone away (`| head`) has had what it wanted; anything else is a failure, and
/// said.
pub fn print(text: &str) -> Exit {
    printed(super::terminal::STDOUT.print(text))
}

/// What `--json` prints.
pub(super) fn json_text(value: &impl serde::Serialize) -> String {
    serde_json::to_string_pretty(value).expect("strings and numbers") + "\n"
}

/// How a command ends that has written its data to standard output by itself; see [`print()`].
pub fn printed(written: io::Result<()>) -> Exit {
    match written {
        Ok(()) => Exit::Ok,
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Exit::Ok,
        Err(error) => Exit::Failed.because(format!("cannot write to standard output: {error}")),
    }
}

/// An error and what caused it, in one line.
pub fn with_sources(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) if !error.to_string().ends_with(&source.to_string()) => {
            format!("{error}: {}", with_sources(source))
        }
        _ => error.to_string(),
    }
}

/// One line of an error, made safe for a terminal.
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
