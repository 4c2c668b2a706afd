//! Turns the value of `compare --program`, which is a file or a command, into the shell command that starts one node.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use crate::system::advice::{PYTHON, quoted};

/// The interpreters for each file extension. The first that is on the `PATH` is used.
const INTERPRETERS: [(&str, &[&str]); 4] =
    [("py", PYTHON), ("js", &["node"]), ("rb", &["ruby"]), ("sh", &["sh"])];

/// How much of a file is read in search of a `#!` line.
const FIRST_LINE_BYTES_MAX: u64 = 256;

/// Returns the command that runs `program` if that names a file, and otherwise `program` itself.
///
/// A script is passed to its interpreter, because files that students submit often lose their permission to execute.
pub(super) fn shell_command(program: &str) -> String {
    let path = Path::new(".").join(program);
    if !path.is_file() {
        return program.to_owned();
    }
    let by_extension = || {
        let extension = path.extension()?;
        let (_, names) = INTERPRETERS.iter().find(|(known, _)| extension == *known)?;
        // If none is installed, use the first name, so that the shell's error says what is missing.
        names
            .iter()
            .find(|name| which::which(name).is_ok())
            .or(names.first())
            .map(|name| (*name).to_owned())
    };
    let file = quoted(&path.to_string_lossy());
    let interpreter = shebang_interpreter(&path).or_else(by_extension);
    interpreter.map_or(file.clone(), |interpreter| format!("{interpreter} {file}"))
}

/// Returns the interpreter command from the file's `#!` line, if it is installed on this machine.
fn shebang_interpreter(path: &Path) -> Option<String> {
    let file = BufReader::new(File::open(path).ok()?.take(FIRST_LINE_BYTES_MAX));
    let line = file.lines().next()?.ok()?;
    let arguments: Vec<_> = line.strip_prefix("#!")?.split_whitespace().collect();
    let is_installed = Path::new(arguments.first()?).is_file();
    is_installed.then(|| arguments.into_iter().map(quoted).collect::<Vec<_>>().join(" "))
}
