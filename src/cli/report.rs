//! `quorumor report`: draws the HTML report from saved comparisons.

use std::path::{Path, PathBuf};

use clap::Args;

use super::Exit;
use super::compare::{is_dash, same_file};
use super::exit::print;
use super::settings::parse;
use crate::lab::output::brief;
use crate::lab::output::html;
use crate::lab::summary::ratios::Ratios;
use crate::lab::summary::saved::Comparison;
use crate::text::printable;

#[derive(Debug, Args)]
pub(super) struct ReportArgs {
    /// A file written by `quorumor compare --json`.
    #[arg(value_name = "A.json", value_parser = parse::path())]
    first: PathBuf,

    /// A second file, drawn in the same charts and compared with the first.
    #[arg(value_name = "B.json", value_parser = parse::path())]
    second: Option<PathBuf>,

    /// Write the report to FILE, or to standard output if it is - [default: A.html or A-vs-B.html,
    /// next to A.json].
    #[arg(long, short = 'o', value_name = "FILE", value_parser = parse::path())]
    html: Option<PathBuf>,
}

impl ReportArgs {
    fn default_output(&self) -> PathBuf {
        let stem = |path: &Path| path.file_stem().unwrap_or_default().to_owned();
        let mut name = stem(&self.first);
        if let Some(second) = &self.second {
            name.push("-vs-");
            name.push(stem(second));
        }
        name.push(".html");
        self.first.with_file_name(name)
    }
}

/// Writes the report and prints the short table of each file.
pub(super) fn run(args: &ReportArgs) -> Exit {
    let output = args.html.clone().unwrap_or_else(|| args.default_output());
    let mut comparisons = Vec::new();
    for path in std::iter::once(&args.first).chain(&args.second) {
        match Comparison::read(path) {
            Ok(comparison) => comparisons.push(comparison),
            Err(error) => {
                return Exit::Usage.because(format!("cannot read {}: {error}", path.display()));
            }
        }
        if same_file(path, &output) {
            return Exit::Usage.because(format!(
                "the report would overwrite {}: give --html another file",
                path.display()
            ));
        }
    }
    let page = html::render(&comparisons);
    if is_dash(&output) {
        return print(&page);
    }
    if let Err(error) = std::fs::write(&output, page) {
        return Exit::Failed.because(format!("cannot write {}: {error}", output.display()));
    }
    announce(&output);
    let text = |it: &Comparison| {
        let (table, conclusion) = (brief::table(&it.rows), brief::conclusion(&it.rows, &it.notes));
        format!("{}\n{table}{conclusion}Repeat with: {}\n", it.name, printable(&it.command))
    };
    print(&match &comparisons[..] {
        [a, b] => {
            format!("{}\nA: {}\nB: {}", Ratios::new(&a.rows, &b.rows).text(), text(a), text(b))
        }
        one => one.iter().map(text).collect(),
    })
}

/// Tells the user where the report is.
pub(super) fn announce(path: &Path) {
    eprintln!("Wrote {}; open it in a browser.", printable(&path.display().to_string()));
}
