//! Gives each *group* (a FaceTwit cluster of students' laptops) that this laptop joins its own data directory:
//! `quorumor-data`, `quorumor-data-2`, …
//!
//! A data directory records the members of its group. Suppose that a student joins a second group with the directory of
//! the first. In strong mode the node would wait for the first group's members, and serve nothing. So each group, which
//! is recognized by its secret, gets its own directory: a new group the next free one, and a known group the one that
//! it had before. Nothing is moved or deleted.
//!
//! `--create` and `--join` store the secret and a settings file in the directory (`JoinFiles::JOINED`). Comment lines
//! in that file, called *marks*, say how the directory was set up. A directory `is_used` once it has data or knows
//! other members.

use std::path::{Path, PathBuf};

use crate::cli::Exit;
use crate::cli::join::{self, FACETWIT_MARK, JoiningProgram};
use crate::cli::node::occupied;
use crate::cli::settings::Settings;
use crate::cli::stored::{self, JoinFiles, is_used};
use crate::net::Secret;
use crate::net::invitation::Code;
use crate::server::admin::cluster_file::ClusterRecord;
use crate::server::config::CLUSTER_DEFAULT;

/// The highest directory number. A search tries all numbers up to it, because directories in between may have been
/// deleted.
const DIRECTORIES_MAX: usize = 999;

/// The mark that `--create` writes as the first line of the stored settings. A later `--create` resumes the last
/// directory that has it.
const CREATED_MARK: &str = "# The settings of the group that was created here.\n";

/// Creates a group, or resumes the last one that was created in this folder. Returns the node's settings, and whether
/// to print an invitation code, which is so while the group has no other member.
pub(super) fn create(settings: Settings) -> Result<(Settings, bool), Exit> {
    let first_directory = stored::directory_for("--create", &settings)?;
    let is_taken = |it: &Path| is_used(it) || JoinFiles::JOINED.secret_file(it).exists();
    let created_directory = last_matching(first_directory, |it| join::is_marked(it, CREATED_MARK));
    let data = Some(created_directory.unwrap_or_else(|| next_free(first_directory, is_taken)));
    let settings = Settings { data, ..settings };
    let prints_join_code =
        stored::store_secret_and_settings(&settings, &[CREATED_MARK, FACETWIT_MARK].concat())?;
    if !prints_join_code {
        eprintln!(
            "resuming this folder's group; `quorumor invite` adds a laptop. For a new group, use a new folder"
        );
    }
    Ok((JoinFiles::JOINED.fill_settings(settings)?, prints_join_code))
}

/// Returns the node's settings, with the secret and the data directory of the group to run in. That group is:
/// - with a `code`, the one that issued it. The code is redeemed, unless an earlier run has done so;
/// - with `--secret-file`, the one with that secret;
/// - with neither, the last one that FaceTwit joined or created in this folder. If there is none, the settings are
///   returned unchanged.
pub(super) async fn resolve_settings(
    mut settings: Settings,
    code: Option<Code>,
) -> Result<Settings, Exit> {
    let Some(first_directory) = settings.data_directory().map(Path::to_owned) else {
        return Ok(settings);
    };
    let uses_stored_secret = settings.secret_file.is_none() || code.is_some();
    if uses_stored_secret {
        // Step 1: get the secret. A code that was redeemed before has left its own mark (`join::code_heading`) in some
        // directory, and a new code gets the next free directory. Without a code, look for `FACETWIT_MARK`.
        let mark = code.map_or(FACETWIT_MARK.to_owned(), join::code_heading);
        let marked_directory =
            last_matching(&first_directory, |directory| join::is_marked(directory, &mark));
        let Some(directory) =
            marked_directory.or_else(|| code.map(|_| next_free(&first_directory, is_used)))
        else {
            return Ok(settings);
        };
        settings = join::resolve_settings(
            Settings { data: Some(directory), ..settings },
            code,
            JoiningProgram::FaceTwit,
        )
        .await?;
    }
    // An unreadable secret is reported later, when the node starts.
    let Some(Ok(secret)) = settings.secret_file.as_deref().map(Secret::read) else {
        return Ok(settings);
    };
    let cluster = settings.cluster.as_deref().unwrap_or(CLUSTER_DEFAULT);
    // Step 2: choose the directory for that secret. It can differ from that of step 1, as when a new code leads to a
    // group that this laptop has been in before.
    //
    // A directory's `ClusterRecord` says which secret it belongs to. Release 0.2.0 wrote no record, and had no
    // `--join`. So a used directory without a record is taken only with `--secret-file`.
    let belongs_to_group = |directory: &Path| match ClusterRecord::read(directory) {
        Some(record) => record.membership.belongs_to(&secret, cluster),
        None => !uses_stored_secret && is_used(directory),
    };
    let has_cluster_record = |directory: &Path| ClusterRecord::read(directory).is_some();
    // Prefer a directory that the group has used before. Otherwise take `secret_directory`, that of step 1, unless it
    // is used and has a record, which can then only name another group. Otherwise take the next free one.
    let secret_directory = settings
        .data
        .clone()
        .filter(|data| uses_stored_secret && !(is_used(data) && has_cluster_record(data)));
    let directory = last_matching(&first_directory, belongs_to_group)
        .or(secret_directory)
        .unwrap_or_else(|| next_free(&first_directory, is_used));
    if directory != first_directory {
        eprintln!(
            "{} is not this group's; this one uses {}",
            first_directory.display(),
            directory.display()
        );
    }
    Ok(Settings { data: Some(directory), ..settings })
}

/// Whether FaceTwit has joined or created a group in this folder.
pub(super) fn exists(settings: &Settings) -> bool {
    last_matching(settings.first_directory(), |it| join::is_marked(it, FACETWIT_MARK)).is_some()
}

fn numbered_directories(first_directory: &Path) -> impl Iterator<Item = PathBuf> {
    [first_directory.to_owned()]
        .into_iter()
        .chain(occupied::numbered(first_directory))
        .take(DIRECTORIES_MAX)
}

/// Returns the existing directory with the highest number that satisfies `predicate`.
fn last_matching(first_directory: &Path, predicate: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    numbered_directories(first_directory)
        .filter(|directory| directory.exists() && predicate(directory))
        .last()
}

/// Returns the directory after the last taken one, so that a later group has a higher number. If directory number
/// `DIRECTORIES_MAX` is taken, there is no later one, and it returns that one.
fn next_free(first_directory: &Path, is_taken: impl Fn(&Path) -> bool) -> PathBuf {
    let Some(last_taken) = last_matching(first_directory, is_taken) else {
        return first_directory.to_owned();
    };
    let mut from_last_taken =
        numbered_directories(first_directory).skip_while(|directory| *directory != last_taken);
    from_last_taken.nth(1).unwrap_or_else(|| last_taken.clone())
}
