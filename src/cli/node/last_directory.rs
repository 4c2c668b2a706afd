//! Records the data directory that this user ran a node in last, so that a start in another folder can point to it.
//!
//! The record never selects a directory, and a node runs without it.

use std::path::{Path, PathBuf};
use std::{env, fs};

use super::prepare::InvalidSetting;
use super::{occupied, siblings};
use crate::cli::Exit;
use crate::cli::settings::Settings;
use crate::cli::stored::JoinFiles;
use crate::server::admin::cluster_file::ClusterRecord;
use crate::storage::{self, Examined};
use crate::system::{self, advice::quoted};
use crate::text::{self, SMALL_FILE_BYTES_MAX, printable};

/// The previously used data directory, if it differs from the configured one.
pub(in crate::cli) struct PreviousDirectory {
    path: String,
    /// Whether the user probably meant this directory: it belongs to a cluster with a secret, while the current
    /// settings have none.
    pub(in crate::cli) is_preferred: bool,
}

impl PreviousDirectory {
    /// Returns the recorded directory if it still exists, and is not the one of `settings`. An in-memory node has none.
    pub(in crate::cli) fn find(settings: &Settings) -> Option<Self> {
        let current = [settings.data_directory()?, settings.first_directory()]
            .map(|it| it.canonicalize().ok());
        let path = text::read(&record_path()?, SMALL_FILE_BYTES_MAX).ok()?;
        let recorded = Path::new(&path)
            .canonicalize()
            .ok()
            .filter(|it| !current.iter().flatten().any(|own| own == it))?;
        let has_secret = JoinFiles::JOINED.secret_file(&recorded).exists()
            || ClusterRecord::read(&recorded).is_some_and(|it| it.had_secret());
        Some(Self { path, is_preferred: has_secret && settings.secret_file.is_none() })
    }

    /// Returns the command that starts a node on this directory from any folder.
    pub(in crate::cli) fn command(&self) -> String {
        format!("quorumor node --data {}", printable(&quoted(&self.path)))
    }
}

/// Refuses to make a new default directory for a node that has no secret, peer or sibling, if the recorded directory
/// has a secret. The user most likely meant to start that member, and would write to a store that never reaches it.
///
/// A recorded directory without a secret refuses nothing, or every second trial would be refused.
pub(super) fn check_folder(settings: &Settings) -> Result<(), InvalidSetting> {
    let is_plain_first_start = !settings.is_data_given
        && settings.data_directory().is_some_and(is_new)
        && settings.peer.iter().flatten().next().is_none()
        && !siblings::exist(settings);
    let Some(previous) =
        PreviousDirectory::find(settings).filter(|it| is_plain_first_start && it.is_preferred)
    else {
        return Ok(());
    };
    let here = settings.first_directory();
    let here = std::path::absolute(here).unwrap_or_else(|_| here.to_owned());
    let command = |data: String| printable(&occupied::command_with(&[("--data", data)]));
    Err(InvalidSetting::new(
        Exit::Refused,
        format!(
            "this folder has no data directory, and you last ran a member of a cluster in another one. Writes to a new \
         node here would never reach that cluster.\nTo start that member:\n  {}\nTo start a separate, empty node:\n  {}",
            command(previous.path),
            command(here.display().to_string())
        ),
    ))
}

/// Whether no node has run in a directory.
pub(super) fn is_new(data: &Path) -> bool {
    matches!(storage::examine(data), Ok(Examined::Absent | Examined::New))
        || matches!(storage::has_journal(data), Ok(false))
}

/// Records the node's directory in place of the previous one, unless that one `is_preferred`. Returns the previous one.
pub(super) fn replace_record(settings: &Settings) -> Option<PreviousDirectory> {
    let previous = PreviousDirectory::find(settings);
    if !previous.as_ref().is_some_and(|it| it.is_preferred) {
        // An in-memory node records nothing.
        let (own, first) = (settings.data_directory()?, settings.first_directory());
        write_record(if is_new(first) { own } else { first });
    }
    previous
}

/// Writes the record. Returns `None` if it is not written, which callers ignore.
fn write_record(data: &Path) -> Option<()> {
    let (data, record_path) = (std::path::absolute(data).ok()?, record_path()?);
    // An experiment in the temporary folder must not replace the record of a permanent directory. Nor may the record be
    // written inside the data directory.
    let temporary_folders =
        [env::temp_dir(), env::temp_dir().canonicalize().unwrap_or(env::temp_dir())];
    let is_temporary = |path: &Path| temporary_folders.iter().any(|it| path.starts_with(it));
    if (is_temporary(&data) && !is_temporary(&record_path)) || record_path.starts_with(&data) {
        return None;
    }
    system::create_private_directory(record_path.parent()?).ok()?;
    fs::write(record_path, data.to_str()?).ok()
}

fn record_path() -> Option<PathBuf> {
    Some(system::state_directory()?.join("quorumor").join("last-directory"))
}
