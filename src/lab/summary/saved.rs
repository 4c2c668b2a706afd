//! Loads the files that `compare --json` writes, for `quorumor report` and `--baseline`. `older` upgrades those of
//! earlier releases. A comparison that has just finished is converted to the same types, so both give the same HTML page.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::lecture::{self, Lecture};
use super::{older, peak};
use crate::lab::results::note::{Note, NoteKind};
use crate::lab::results::run::Run;
use crate::lab::summary::row::Row;
use crate::text;

/// The version of the JSON and CSV formats. Reports without one have version 1.
pub(in crate::lab) const FORMAT_VERSION: u32 = 9;

/// The largest file that is read: a run takes about 2 kB, or up to 40 kB with plot data.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// What `compare --json` writes.
pub(crate) enum File {
    Report(SavedReport),
    /// The file of `compare lecture`, with the report of each of its experiments.
    Lecture(Lecture, Vec<SavedReport>),
}

/// The report of one comparison.
pub(crate) enum SavedReport {
    /// Latencies at a fixed request rate.
    FixedRate(Comparison),
    /// Peak throughput (`--peak`).
    Peak(peak::Report),
}

/// The results of a comparison at a fixed rate.
#[derive(Debug, Clone)]
pub(crate) struct Comparison {
    /// The file that it was read from, if any.
    pub(crate) name: String,
    /// The name of the experiment that was asked for, such as `failover`.
    pub(crate) question: Option<String>,
    pub(crate) rows: Vec<Row>,
    pub(crate) notes: Vec<Note>,
    pub(crate) command: String,
    pub(crate) version: String,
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
    #[error("it is from --peak or lecture")]
    NoFixedRate,
}

/// The fields that are parsed first, so that a newer format is reported as such.
#[derive(Default, Deserialize)]
#[serde(default, expecting = "a JSON object")]
struct Header {
    format_version: u32,
    /// `lecture`, `peak`, or empty for a comparison at a fixed rate.
    kind: String,
}

/// What is read from the report of a comparison at a fixed rate. Its rows are computed again from its runs.
#[derive(Deserialize)]
pub(super) struct StoredComparison {
    pub(super) runs: Vec<Run>,
    #[serde(default)]
    pub(super) notes: Vec<Note>,
    /// The kind of each of the `notes`.
    #[serde(default)]
    pub(super) note_kinds: Vec<NoteKind>,
    #[serde(default)]
    crossed: Vec<Crossed>,
    command: Option<String>,
    question: Option<String>,
    /// The version of the program that wrote the file.
    #[serde(default)]
    version: String,
}

/// A `--fail-if` condition that was true, and so made the comparison fail.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::lab) struct Crossed {
    /// The condition, as it was written.
    pub(in crate::lab) condition: String,
    /// The name of the row that met it.
    pub(in crate::lab) configuration: String,
}

impl File {
    pub(crate) fn read(path: &Path) -> Result<Self, ReadError> {
        let json = text::read(path, FILE_BYTES_MAX)?;
        if Header::parse(&json)?.kind != lecture::KIND {
            return SavedReport::parse(&json).map(Self::Report);
        }
        let lecture: Lecture = serde_json::from_str(&json)?;
        let reports = Some(lecture.reports()?).filter(|it| !it.is_empty());
        Ok(Self::Lecture(lecture, reports.ok_or(ReadError::Empty)?))
    }
}

impl SavedReport {
    pub(super) fn parse(json: &str) -> Result<Self, ReadError> {
        if Header::parse(json)?.kind == peak::KIND {
            let mut report: peak::Report = serde_json::from_str(json)?;
            older::upgrade_peak(&mut report);
            return (!report.runs.is_empty()).then_some(Self::Peak(report)).ok_or(ReadError::Empty);
        }
        let mut stored: StoredComparison = serde_json::from_str(json)?;
        older::upgrade(&mut stored);
        let StoredComparison { runs, mut notes, note_kinds, crossed, command, question, version } =
            stored;
        if runs.is_empty() {
            return Err(ReadError::Empty);
        }
        notes.iter_mut().zip(note_kinds).for_each(|(note, kind)| note.kind = kind);
        notes.extend(crossed.iter().map(Crossed::note));
        let command = command.unwrap_or_else(|| "(not recorded)".to_owned());
        let (name, rows) = (String::new(), Row::group(&runs));
        Ok(Self::FixedRate(Comparison { name, question, rows, notes, command, version }))
    }
}

impl Header {
    fn parse(json: &str) -> Result<Self, ReadError> {
        let header: Self = serde_json::from_str(json)?;
        match header.format_version {
            ..=FORMAT_VERSION => Ok(header),
            newer => Err(ReadError::Newer(newer)),
        }
    }
}

impl Crossed {
    pub(in crate::lab) fn note(&self) -> Note {
        NoteKind::Failure
            .note(format!("Failed --fail-if {}: {}.", self.condition, self.configuration))
    }
}
