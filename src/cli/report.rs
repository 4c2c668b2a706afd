//! `quorumor report`: draws the HTML report from saved comparisons.

use std::path::{Path, PathBuf};

use clap::Args;

use super::Exit;
use super::compare::{COLUMNS_DEFAULT, is_dash, same_file, terminal_columns};
use super::exit::print;
use super::settings::parse;
use crate::lab::output::html::handout;
use crate::lab::output::{brief, html};
use crate::lab::summary::ratios::Ratios;
use crate::lab::summary::saved::{Comparison, File, SavedReport};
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
    fn inputs(&self) -> impl Iterator<Item = &PathBuf> {
        std::iter::once(&self.first).chain(&self.second)
    }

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
    let (page, text) = match render(args) {
        Ok(rendered) => rendered,
        Err(error) => return Exit::Usage.because(error),
    };
    if let Some(path) = args.inputs().find(|it| same_file(it, &output)) {
        return Exit::Usage.because(format!(
            "the report would overwrite {}: give --html another file",
            path.display()
        ));
    }
    if is_dash(&output) {
        return print(&page);
    }
    if let Err(error) = super::output_file::write(&output, |to| to.write_all(page.as_bytes())) {
        return Exit::Failed.because(format!("cannot write {}: {error}", output.display()));
    }
    announce_report(&output);
    print(&text)
}

/// Returns the HTML page and the text for the terminal.
fn render(args: &ReportArgs) -> Result<(String, String), String> {
    let columns = terminal_columns(std::io::stdout()).unwrap_or(COLUMNS_DEFAULT);
    let mut comparisons = Vec::new();
    for path in args.inputs() {
        let unreadable = |error| format!("cannot read {}: {error}", path.display());
        // Only comparisons at a fixed request rate can be drawn together. A file from `compare --peak` or `compare
        // lecture` is a report by itself.
        let single_file_report = match File::read(path).map_err(unreadable)? {
            File::Report(SavedReport::FixedRate(comparison)) => {
                let name = printable(&path.display().to_string());
                comparisons.push(Comparison { name, ..comparison });
                continue;
            }
            File::Report(SavedReport::Peak(report)) => {
                (handout::peak(&report), report.text(columns))
            }
            File::Lecture(lecture, reports) => {
                (handout::lecture(&lecture, &reports), brief::lecture(&lecture, &reports, columns))
            }
        };
        return args.second.is_none().then_some(single_file_report).ok_or_else(|| {
            format!("{} is from --peak or lecture: give it as the only file", path.display())
        });
    }
    let text = |comparison: &Comparison| {
        format!(
            "{}\n{}Repeat with: {}\n",
            comparison.name,
            brief::saved(comparison, columns),
            printable(&comparison.command)
        )
    };
    let text = match &comparisons[..] {
        [a, b] => {
            format!("{}\nA: {}\nB: {}", Ratios::new(&a.rows, &b.rows).text(), text(a), text(b))
        }
        single => single.iter().map(text).collect(),
    };
    Ok((html::render(&comparisons), text))
}

/// Tells the user where the report is.
pub(super) fn announce_report(path: &Path) {
    eprintln!("Wrote {}; open it in a browser.", printable(&path.display().to_string()));
}
