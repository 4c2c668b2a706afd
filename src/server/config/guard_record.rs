//! `guards.blob`: the guards with which a data directory was last served, and its TLS files.
//!
//! A start that lacks one of those guards is refused, unless the operator removes it. So leaving out a flag never opens
//! the data. A record that cannot be read is an error for the same reason.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::net::Guards;
use crate::storage::{self, Directory, StorageError};

const BLOB: &str = "guards";

/// The value of a guard's setting that removes the guard.
pub(crate) const NONE: &str = "none";

/// The contents of the file, as MessagePack with field names.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct GuardRecord {
    pub(crate) required: Guards,
    /// Each of these is an absolute path or [`NONE`], once the operator has set it.
    pub(crate) tls_cert_file: Option<PathBuf>,
    pub(crate) tls_key_file: Option<PathBuf>,
    pub(crate) tls_ca_cert_file: Option<PathBuf>,
}

impl GuardRecord {
    /// Reads the record of a data directory. One that has never been guarded has the default.
    pub(crate) fn read(data: &Path) -> Result<Self, String> {
        // What is wrong with a directory that cannot be entered is reported when it is opened.
        if !data.join(format!("{BLOB}.blob")).exists() {
            return Ok(Self::default());
        }
        let bytes = storage::read_blob(data, BLOB).map_err(|error| error.to_string())?;
        crate::msgpack::decode_named(&bytes.unwrap_or_default()).map_err(|why| why.to_string())
    }

    /// Stores the record durably, unless the directory has it already.
    pub(crate) fn write(&self, directory: &Directory) -> Result<(), StorageError> {
        if Self::read(directory.path()).is_ok_and(|stored| stored == *self) {
            return Ok(());
        }
        let bytes = rmp_serde::to_vec_named(self).map_err(|why| {
            StorageError::io("encode a TLS path for", directory.path(), std::io::Error::other(why))
        })?;
        directory.write_blob(BLOB, &bytes)
    }
}

/// Returns the file that a guard's setting names, unless the setting removes the guard.
pub(crate) fn named_file(setting: Option<&Path>) -> Option<&Path> {
    setting.filter(|file| *file != Path::new(NONE))
}
