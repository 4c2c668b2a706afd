//! Gives each *group* (a FaceTwit cluster of students' laptops) that this laptop joins its own data directory:
//! `quorumor-data`, `quorumor-data-2`, …
//!
//! A directory records its group's members. If it were reused for another group, its node would in strong mode wait for
//! the former members, and serve nothing. A new secret therefore gets the next directory, and a secret that was used
//! before gets its old one. Nothing is moved or deleted.

use std::path::{Path, PathBuf};

use crate::cli::Exit;
use crate::cli::join::{self, BY_FACETWIT, JoiningProgram};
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

/// The first line of the settings that `--create` stores. It marks the directories that a later `--create` may resume.
const CREATED_MARK: &str = "# The settings of the group that was created here.\n";

/// Creates a group, or resumes the last one that was created here. Also returns whether to print an invitation code.
pub(super) fn create(settings: Settings) -> Result<(Settings, bool), Exit> {
    let first_directory = stored::directory_for("--create", &settings)?;
    let is_taken = |it: &Path| is_used(it) || JoinFiles::JOINED.secret_file(it).exists();
    let created = last_matching(first_directory, |it| join::is_marked(it, CREATED_MARK));
    let data = Some(created.unwrap_or_else(|| next_free(first_directory, is_taken)));
    let settings = Settings { data, ..settings };
    let prints_join_code = stored::create(&settings, &[CREATED_MARK, BY_FACETWIT].concat())?;
    if !prints_join_code {
        eprintln!(
            "resuming this folder's group; `quorumor invite` adds a laptop. For a new group, use a new folder"
        );
    }
    Ok((JoinFiles::JOINED.fill_settings(settings)?, prints_join_code))
}

/// Joins with `code` unless that was done before, and chooses the data directory that belongs to the resulting secret.
/// Without a code or `--secret-file`, resumes the last group that FaceTwit joined or created here, if there is one.
pub(super) async fn resolve_settings(
    mut settings: Settings,
    code: Option<Code>,
) -> Result<Settings, Exit> {
    let Some(first_directory) = settings.data_directory().map(Path::to_owned) else {
        return Ok(settings);
    };
    let uses_stored_secret = settings.secret_file.is_none() || code.is_some();
    if uses_stored_secret {
        // Find the directory whose stored settings mention this code or, without a code, FaceTwit. A new code gets a
        // new directory.
        let mark = code.map_or(BY_FACETWIT.to_owned(), join::heading);
        let joined = last_matching(&first_directory, |directory| join::is_marked(directory, &mark));
        let Some(directory) = joined.or_else(|| code.map(|_| next_free(&first_directory, is_used)))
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
    // A directory's cluster record says which secret it belongs to. A directory of 0.2.0 has no record. It can only
    // belong to a `--secret-file` group, because 0.2.0 had no `--join`.
    let belongs_to_group = |directory: &Path| match ClusterRecord::read(directory) {
        Some(record) => record.membership.belongs_to(&secret, cluster),
        None => !uses_stored_secret && is_used(directory),
    };
    let is_recorded = |directory: &Path| ClusterRecord::read(directory).is_some();
    // Prefer a directory that the group has used before. Next comes the one in which the secret was just found or
    // stored, unless its record shows another group's data.
    let secret_directory = settings
        .data
        .clone()
        .filter(|data| uses_stored_secret && !(is_used(data) && is_recorded(data)));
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

/// Returns the directory after the last taken one, so that a later group has a higher number. If the highest number is
/// taken, returns that directory.
fn next_free(first_directory: &Path, is_taken: impl Fn(&Path) -> bool) -> PathBuf {
    let Some(last_taken) = last_matching(first_directory, is_taken) else {
        return first_directory.to_owned();
    };
    let mut from_last_taken =
        numbered_directories(first_directory).skip_while(|directory| *directory != last_taken);
    from_last_taken.nth(1).unwrap_or_else(|| last_taken.clone())
}
