//! `quorumor keygen`: a new cluster secret.

use std::path::PathBuf;

use clap::Args;

use super::Exit;
use super::exit::print;
use super::settings::parse;
use crate::net::Secret;
use crate::system::advice::quoted;

/// Writes a new cluster secret to a file that only its owner can read.
///
/// Anyone with the secret can join the cluster. Pass it to the first node with --secret-file. Other
/// machines get it with a code from `quorumor invite`, or as a copy.
#[derive(Debug, Args)]
pub struct KeygenArgs {
    /// The file; it must not exist yet.
    #[arg(value_name = "FILE", default_value = "quorumor.secret")]
    #[arg(value_parser = parse::path())]
    file: PathBuf,
}

/// Writes the secret file and prints how to use it.
pub fn run(args: &KeygenArgs) -> Exit {
    let file = args.file.display();
    let written = Secret::generate().and_then(|secret| secret.write_new(&args.file));
    if let Err(error) = written {
        return Exit::Failed.because(error);
    }
    print(&format!(
        "wrote {file}: anyone with this file can join the cluster\n\n  quorumor node --secret-file {}\n  \
         quorumor invite    # in another terminal: prints a code for the next machine\n",
        quoted(&args.file.to_string_lossy())
    ))
}
