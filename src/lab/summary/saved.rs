//! A finished comparison as the HTML report needs it, from a JSON file of any version or from memory.

use std::io;
use std::path::Path;

use serde::Deserialize;

use crate::lab::results::finished::Measurements;
use crate::lab::summary::baseline::FILE_BYTES_MAX;
use crate::lab::summary::row::Row;
use crate::text;

/// The latest version of the JSON and CSV formats. Reports without one have version 1.
pub(in crate::lab) const FORMAT_VERSION: u32 = 8;

/// The results of one `compare` command.
#[derive(Debug)]
pub(crate) struct Comparison {
    /// The file that it was read from, if any.
    pub(crate) name: String,
    pub(crate) rows: Vec<Row>,
    pub(crate) notes: Vec<String>,
    pub(crate) command: String,
    pub(in crate::lab) version: String,
}

/// Why a file cannot be used as a comparison.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("expected the output of `quorumor compare --json`: {0}")]
    Format(#[from] serde_json::Error),
    #[error(
        "it has format version {0}, and this program reads up to {FORMAT_VERSION}: upgrade quorumor"
    )]
    Newer(u32),
    #[error("it has no runs: repeat `quorumor compare --json`")]
    Empty,
}

/// Read first, so that a newer format is reported as such.
#[derive(Default, Deserialize)]
#[serde(default, expecting = "a JSON object")]
struct Header {
    format_version: u32,
    version: String,
    crossed: Vec<Failure>,
}

#[derive(Deserialize)]
struct Failure {
    condition: String,
    configuration: String,
}

impl Comparison {
    /// Reads what `compare --json` wrote.
    pub(crate) fn read(path: &Path) -> Result<Self, ReadError> {
        let json = text::read(path, FILE_BYTES_MAX)?;
        let Header { format_version, version, crossed } = serde_json::from_str(&json)?;
        if format_version > FORMAT_VERSION {
            return Err(ReadError::Newer(format_version));
        }
        let Measurements { runs, mut notes, command } = serde_json::from_str(&json)?;
        if runs.is_empty() {
            return Err(ReadError::Empty);
        }
        notes.extend(crossed.iter().map(|it| failure(&it.condition, &it.configuration)));
        let name = text::printable(&path.display().to_string());
        let command = command.unwrap_or_else(|| "(not recorded)".to_owned());
        Ok(Self { name, rows: Row::group(&runs), notes, command, version })
    }
}

/// The note on a crossed condition.
pub(in crate::lab) fn failure(condition: &str, configuration: &str) -> String {
    format!("Failed --fail-if {condition}: {configuration}.")
}
