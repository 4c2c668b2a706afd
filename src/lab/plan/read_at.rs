//! The places where a client of strong mode can read.

use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// A value of `--read-at`. Roles are those in the key's shard, at the time of the read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ReadAt {
    /// A linearizable read at the primary.
    Primary,
    /// The same at another voter.
    Backup,
    /// The same at a node that forwards it. Adds one node to the cluster.
    NonVoter,
    /// From a backup's own memory, as after READONLY.
    Local,
}

impl ReadAt {
    /// Returns the report's note for a cluster in which no peer has this role.
    pub(crate) fn absence_note(self) -> String {
        format!("Nothing was read {}, as no peer has that role.", self.phrase())
    }

    /// Returns the phrase that follows "read" in a report.
    pub(in crate::lab) fn phrase(self) -> &'static str {
        match self {
            Self::Primary => "at the primary",
            Self::Backup => "at a backup",
            Self::NonVoter => "at a non-voter",
            Self::Local => "locally",
        }
    }
}

impl fmt::Display for ReadAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no variant is skipped").get_name())
    }
}
