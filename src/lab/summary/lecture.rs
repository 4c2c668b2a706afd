//! The JSON of `compare lecture`, which runs the *questions* (named experiments such as `compare failover`) one after
//! another. It holds the report of each question that finished.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::saved::{FORMAT_VERSION, ReadError, SavedReport};
use crate::lab::run::peak::cores;

/// The `kind` that distinguishes this report from the others of `compare --json`.
pub(crate) const KIND: &str = "lecture";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Lecture {
    format_version: u32,
    kind: String,
    /// The program's version.
    pub(in crate::lab) version: String,
    pub(in crate::lab) cores: usize,
    /// Why questions are missing.
    pub(crate) notes: Vec<String>,
    /// With `--attach`: the running cluster's measured network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) network: Option<crate::lab::results::network::Network>,
    /// With `--attach`: the title of each question that was left out, and the command that runs it without the cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) replays: Vec<(String, String)>,
    /// Each question's report, as unparsed JSON.
    questions: Vec<Box<RawValue>>,
}

impl Lecture {
    pub(crate) fn new() -> Self {
        Self {
            format_version: FORMAT_VERSION,
            kind: KIND.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cores: cores(),
            notes: Vec::new(),
            network: None,
            replays: Vec::new(),
            questions: Vec::new(),
        }
    }

    /// Adds one question's report, as written by `compare NAME --json`.
    pub(crate) fn add(&mut self, json: String) {
        self.questions.push(RawValue::from_string(json).expect("a report's own JSON"));
    }

    /// Parses the report of each question.
    pub(crate) fn reports(&self) -> Result<Vec<SavedReport>, ReadError> {
        self.questions.iter().map(|it| SavedReport::parse(it.get())).collect()
    }
}
