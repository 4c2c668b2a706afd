//! `quorumor completions` and `quorumor man`: files generated from the command-line definition.

use std::fs;
use std::path::PathBuf;

use clap::{Args, Command};
use clap_complete::Shell;

use super::Exit;
use super::exit::print;

#[derive(Debug, Args)]
pub(super) struct CompletionsArgs {
    /// The shell that will load the script.
    #[arg(ignore_case = true)]
    shell: Shell,
}

#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// Writes one page per command into this directory, instead of printing the main page.
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
}

pub(super) fn completions(args: &CompletionsArgs, mut command: Command) -> Exit {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "quorumor", &mut script);
    print(&String::from_utf8_lossy(&script))
}

pub(super) fn man(args: &ManArgs, command: Command) -> Exit {
    let Some(directory) = &args.directory else {
        let mut page = Vec::new();
        clap_mangen::Man::new(command).render(&mut page).expect("a Vec takes all bytes");
        return print(&String::from_utf8_lossy(&page));
    };
    match fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory))
    {
        Ok(()) => Exit::Ok,
        Err(error) => Exit::Failed
            .because(format!("cannot write man pages to {}: {error}", directory.display())),
    }
}
