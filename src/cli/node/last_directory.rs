//! Records the data directory that this user ran a node in last, so that a start in another folder can point to it. A
//! second record lists the directories that had a secret, which it still knows when their disk is missing.
//!
//! The records never select a directory, and a node runs without them.

use std::env;
use std::path::{Path, PathBuf};

use super::prepare::InvalidSetting;
use super::{occupied, siblings};
use crate::cli::settings::Settings;
use crate::cli::stored::JoinFiles;
use crate::cli::{Exit, output_file};
use crate::server::admin::cluster_file::ClusterRecord;
use crate::storage::{self, Examined};
use crate::system::{self, advice::quoted};
use crate::text::{self, SMALL_FILE_BYTES_MAX, printable};

const LAST_DIRECTORY: &str = "last-directory";
/// One absolute path per line, the latest first.
const MEMBER_DIRECTORIES: &str = "member-directories";

/// How many directories with a secret are remembered.
const MEMBER_DIRECTORIES_MAX: usize = 100;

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
        let path = text::read(&record_path(LAST_DIRECTORY)?, SMALL_FILE_BYTES_MAX).ok()?;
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

/// Refuses to make a new directory for a node that has no secret, peer or sibling, if the user most likely meant a
/// member of a cluster, and would write to a store that never reaches it. That is so if a member's directory had the same
/// name, or if the last directory has a secret and the user has named none.
///
/// A directory without a secret refuses nothing, or every second trial would be refused.
pub(super) fn check_folder(settings: &Settings) -> Result<(), InvalidSetting> {
    let is_alone = settings.secret_file.is_none()
        && settings.peer.iter().flatten().next().is_none()
        && !siblings::exist(settings);
    if !is_alone || !settings.data_directory().is_some_and(is_new) {
        return Ok(());
    }
    let here = settings.first_directory();
    let here = std::path::absolute(here).unwrap_or_else(|_| here.to_owned());
    let name = settings.data_directory().and_then(Path::file_name);
    let mut namesakes = member_directories();
    namesakes.retain(|it| [name, here.file_name()].contains(&Path::new(it).file_name()));
    namesakes.sort_by_key(|it| Path::new(it) != here);
    let previous =
        PreviousDirectory::find(settings).filter(|it| it.is_preferred && !settings.is_data_given);
    let Some(member) = namesakes.into_iter().next().or(previous.map(|it| it.path)) else {
        return Ok(());
    };
    let command = |data: String| printable(&occupied::command_with(&[("--data", data)]));
    let way_back = if is_new(Path::new(&member)) {
        let record = record_path(MEMBER_DIRECTORIES).unwrap_or_default();
        format!(
            "That directory is missing or empty: mount its disk. To replace the disk, pass --join or --secret-file. \
             To forget the member, delete its line in {}.",
            printable(&record.to_string_lossy())
        )
    } else {
        format!("To start that member:\n  {}", command(member.clone()))
    };
    Err(InvalidSetting::new(
        Exit::Refused,
        format!(
            "{} has no data, and you have run a member of a cluster in {}. Writes to a new node here would never reach \
             that cluster.\n{way_back}\nTo start a separate, empty node, pass --create, or another name:\n  {}",
            printable(&here.to_string_lossy()),
            printable(&member),
            command(format!("{}-alone", here.display()))
        ),
    ))
}

/// Returns the directories that had a secret when a node last ran in them.
fn member_directories() -> Vec<String> {
    let text =
        record_path(MEMBER_DIRECTORIES).and_then(|it| text::read(&it, SMALL_FILE_BYTES_MAX).ok());
    text.unwrap_or_default().lines().filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

/// Whether no node has run in a directory.
pub(super) fn is_new(data: &Path) -> bool {
    matches!(storage::examine(data), Ok(Examined::Absent | Examined::New))
        || matches!(storage::has_journal(data), Ok(false))
}

/// Records the node's directory in place of the previous one, unless that one `is_preferred`. Returns the previous one.
pub(super) fn replace_record(settings: &Settings) -> Option<PreviousDirectory> {
    let previous = PreviousDirectory::find(settings);
    // An in-memory node records nothing.
    let (own, first) = (settings.data_directory()?, settings.first_directory());
    if !previous.as_ref().is_some_and(|it| it.is_preferred) {
        write_record(LAST_DIRECTORY, if is_new(first) { own } else { first }, str::to_owned);
    }
    if settings.secret_file.is_some() {
        write_record(MEMBER_DIRECTORIES, own, |own| {
            let others = member_directories().into_iter().filter(|it| it != own);
            let all = [own.to_owned()].into_iter().chain(others).take(MEMBER_DIRECTORIES_MAX);
            all.map(|line| line + "\n").collect()
        });
    }
    previous
}

/// Writes the record `name`, with the `contents` for the absolute path of `data`. Returns `None` if it is not written,
/// which callers ignore.
fn write_record(name: &str, data: &Path, contents: impl FnOnce(&str) -> String) -> Option<()> {
    let (data, record_path) = (std::path::absolute(data).ok()?, record_path(name)?);
    // An experiment in the temporary folder must not replace the record of a permanent directory. Nor may the record be
    // written inside the data directory.
    let temporary_folders =
        [env::temp_dir(), env::temp_dir().canonicalize().unwrap_or(env::temp_dir())];
    let is_temporary = |path: &Path| temporary_folders.iter().any(|it| path.starts_with(it));
    if (is_temporary(&data) && !is_temporary(&record_path)) || record_path.starts_with(&data) {
        return None;
    }
    system::create_private_directory(record_path.parent()?).ok()?;
    let contents = contents(data.to_str()?);
    output_file::write(&record_path, |file| file.write_all(contents.as_bytes())).ok()
}

fn record_path(name: &str) -> Option<PathBuf> {
    Some(system::state_directory()?.join("quorumor").join(name))
}
