//! Gives each *group* (a FaceTwit cluster of students' laptops) that this laptop joins its own data directory:
//! `quorumor-data`, `quorumor-data-2`, …
//!
//! A directory stores its group's members, and in strong mode cannot serve without them. A new secret therefore gets
//! the next directory, and a secret that was used before gets its old one. Nothing is moved or deleted.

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

/// The highest directory number. Directories may have been deleted, so a gap does not end the search.
const DIRECTORIES_MAX: usize = 999;

/// The first line of the settings that `--create` stores. It marks the directories that a later `--create` may resume.
const CREATED: &str = "# The settings of the group that was created here.\n";

/// Creates a group, or resumes the last one that was created here. Also returns whether to print an invitation code.
pub(super) fn create(settings: Settings) -> Result<(Settings, bool), Exit> {
    let first = stored::directory_for("--create", &settings)?;
    let is_taken = |it: &Path| is_used(it) || JoinFiles::JOINED.secret_file(it).exists();
    let created = latest(first, |it| join::is_marked(it, CREATED));
    let data = Some(created.unwrap_or_else(|| next_free(first, is_taken)));
    let settings = Settings { data, ..settings };
    let invites = stored::create(&settings, &[CREATED, BY_FACETWIT].concat())?;
    if !invites {
        eprintln!(
            "resuming this folder's group; `quorumor invite` adds a laptop. For a new group, use a new folder"
        );
    }
    Ok((JoinFiles::JOINED.complete(settings)?, invites))
}

/// Joins with `code` unless that was done before, and chooses the data directory that belongs to the resulting secret.
/// Without a code or `--secret-file`, resumes the last group that FaceTwit joined or created here, if there is one.
pub(super) async fn resolve_settings(
    mut settings: Settings,
    code: Option<Code>,
) -> Result<Settings, Exit> {
    let Some(first) = settings.data_directory().map(Path::to_owned) else { return Ok(settings) };
    let has_joined = settings.secret_file.is_none() || code.is_some();
    if has_joined {
        // Find the directory whose stored settings mention this code or, without a code, FaceTwit. A new code gets a
        // new directory.
        let mark = code.map_or(BY_FACETWIT.to_owned(), join::heading);
        let joined = latest(&first, |directory| join::is_marked(directory, &mark));
        let Some(directory) = joined.or_else(|| code.map(|_| next_free(&first, is_used))) else {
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
    let is_ours = |directory: &Path| match ClusterRecord::read(directory) {
        Some(record) => record.membership.belongs_to(&secret, cluster),
        None => !has_joined && is_used(directory),
    };
    let is_recorded = |directory: &Path| ClusterRecord::read(directory).is_some();
    let own = settings.data.clone().filter(|it| has_joined && !(is_used(it) && is_recorded(it)));
    let directory = latest(&first, is_ours).or(own).unwrap_or_else(|| next_free(&first, is_used));
    if directory != first {
        eprintln!("{} is not this group's; this one uses {}", first.display(), directory.display());
    }
    Ok(Settings { data: Some(directory), ..settings })
}

fn numbered_directories(first: &Path) -> impl Iterator<Item = PathBuf> {
    [first.to_owned()].into_iter().chain(occupied::numbered(first)).take(DIRECTORIES_MAX)
}

/// Returns the existing directory with the highest number that satisfies `predicate`.
fn latest(first: &Path, predicate: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    numbered_directories(first)
        .filter(|directory| directory.exists() && predicate(directory))
        .last()
}

/// Returns the directory after the last taken one, so that a later group has a higher number. If the highest number is
/// taken, returns that directory.
fn next_free(first: &Path, is_taken: impl Fn(&Path) -> bool) -> PathBuf {
    let last = latest(first, is_taken);
    let mut later =
        numbered_directories(first).skip_while(|it| last.as_ref().is_some_and(|last| it != last));
    later.nth(last.is_some().into()).or(last.clone()).unwrap_or_default()
}
