//! `doctor`'s checks of the cluster secret and the data directory.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::Path;

use super::{Finding, format_size};
use crate::cli::node::is_salvageable;
use crate::cli::node::last_directory::PreviousDirectory;
use crate::cli::settings::Settings;
use crate::cli::stored;
use crate::net::{IdentityError, Secret};
use crate::server::replica::durable::layout::examine_layout;
use crate::server::{Layout, StartError, examine};
use crate::storage::{Examined, StorageError, lock_holder};
use crate::system::{self, advice};

/// Less free disk space than this causes a warning.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// Describes the secret of a node that can start.
pub(super) fn describe_secret(settings: &Settings, obtains_secret: bool) -> Finding {
    match (&settings.secret_file, stored::missing_secret_warning(settings)) {
        (Some(path), _) => {
            let name = path.display();
            Finding::ok("secret", format!("{name} is valid, and only its owner can read it"))
        }
        (None, _) if obtains_secret => Finding::ok("secret", "none yet: the start obtains one"),
        (None, Some(fix)) => {
            Finding::warn("secret", "none, but the data directory was used with one", fix)
        }
        (None, None) => Finding::ok("secret", "none: a node serves this machine only"),
    }
}

/// Returns the advice for a secret file that cannot be used.
pub(super) fn secret_fix(path: &Path) -> Option<String> {
    Some(match Secret::read(path).err()? {
        _ if !path.exists() => format!(
            "copy it from another machine, or for a new cluster run `quorumor keygen {}`",
            path.display()
        ),
        IdentityError::Permissions { .. } => advice::make_private(path),
        IdentityError::File { .. } => {
            "run this as the owner of the file, or give this account a copy of its own".to_owned()
        }
        _ => "copy it again from another machine of the cluster".to_owned(),
    })
}

/// Checks the data directory as a starting node would. Being unable to create it is only a warning unless it
/// `is_needed`, and so is damage if the node `salvages`.
pub(super) fn check_data_directory(path: &Path, is_needed: bool, salvages: bool) -> Vec<Finding> {
    let name = path.display();
    let examined = match examine(path) {
        Ok(examined) => examined,
        Err(error) if salvages && is_salvageable(&error) => {
            let fix = "--salvage keeps the readable data; restore a backup if that is too little";
            return vec![Finding::warn("data", error.to_string(), fix)];
        }
        Err(error) => {
            return start_error_findings(path, &error)
                .into_iter()
                .chain(check_lock(path))
                .collect();
        }
    };
    // Test the directory itself or, if it is missing, the nearest ancestor that exists.
    let existing_path =
        path.ancestors().find(|ancestor| ancestor.as_os_str().is_empty() || ancestor.exists());
    // The empty ancestor of a relative path such as `data` is the current directory.
    let existing_path = match existing_path {
        Some(ancestor) if !ancestor.as_os_str().is_empty() => ancestor,
        _ => Path::new("."),
    };
    let description = match examined {
        Examined::Absent => format!("{name} does not exist yet and can be created"),
        Examined::New => format!("{name} is empty and can be written"),
        Examined::Begun => format!("{name} holds a node's data and can be written"),
    };
    let mut findings = vec![match try_writing_in(existing_path) {
        Ok(()) => Finding::ok("data", description),
        Err(error) => {
            let description = format!("{} cannot be written: {error}", existing_path.display());
            let fix = match examined {
                // Do not suggest taking over the existing ancestor, which may belong to another user.
                Examined::Absent if error.kind() != io::ErrorKind::StorageFull => {
                    format!("make {name} and give it to the node's account")
                }
                _ => writability_fix(&error, existing_path),
            };
            let fix = format!("{fix}, or choose another one with --data");
            if is_needed || examined != Examined::Absent {
                Finding::fail("data", description, fix)
            } else {
                Finding::warn("data", format!("{name} cannot be created here: {description}"), fix)
            }
        }
    }];
    if examined != Examined::Absent {
        findings.extend(check_permissions(path));
        findings.extend(check_lock(path));
    }
    findings.extend(check_free_space(existing_path));
    findings
}

/// Warns if these settings have no cluster secret, but the directory that this account last ran a node in has one. The
/// user is then probably in the wrong folder.
pub(super) fn check_previous_directory(settings: &Settings) -> Option<Finding> {
    let previous = PreviousDirectory::find(settings).filter(|it| it.is_preferred)?;
    let description = "an earlier node of this account has a cluster's secret in another directory";
    Some(Finding::warn(
        "data",
        description,
        format!("if you meant that one, run `{}`", previous.command()),
    ))
}

/// Checks that the data directory matches the `wanted` numbers of shards and replicas. Returns `None` if no node has
/// initialized the directory (it is not `Begun`), or if neither it nor `wanted` is partitioned.
pub(super) fn check_layout(path: &Path, wanted: Option<Layout>) -> Option<Finding> {
    crate::storage::examine(path).ok().filter(|examined| *examined == Examined::Begun)?;
    match examine_layout(path, wanted) {
        Ok(layout) => Some(Finding::ok(
            "data",
            format!("{} belongs to a cluster with {}", path.display(), layout?),
        )),
        Err(error) => Some(Finding::fail(
            "data",
            error.to_string(),
            "`quorumor shards` on another node shows the cluster's numbers",
        )),
    }
}

/// Converts a start-up error into a finding with a fix.
fn start_error_findings(path: &Path, error: &StartError) -> Vec<Finding> {
    let name = path.display();
    let fix = match error {
        StartError::Storage(StorageError::Foreign { .. } | StorageError::NotDirectory { .. }) => {
            "choose another one with --data".to_owned()
        }
        StartError::Storage(StorageError::DanglingLink { target, .. }) => {
            format!("`mkdir {}`, or choose another one with --data", target.display())
        }
        StartError::Storage(StorageError::NewerFormat { .. }) => {
            "run the newer program that wrote it".to_owned()
        }
        StartError::Storage(StorageError::ReadOnly { source, .. }) => writability_fix(source, path),
        error if is_salvageable(error) => {
            "restore a backup, or run `quorumor node --salvage` to keep the readable data"
                .to_owned()
        }
        _ => format!("look at {name}, or choose another one with --data"),
    };
    vec![Finding::fail("data", error.to_string(), fix)]
}

/// Returns the advice for making `path` writable.
fn writability_fix(error: &io::Error, path: &Path) -> String {
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => {
            format!("mount the disk of {} for writing", path.display())
        }
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            advice::more_inodes(path).unwrap_or_else(|| "free some space".to_owned())
        }
        _ => advice::change_owner(path),
    }
}

/// Checks that `folder` is writable by creating and removing a file.
fn try_writing_in(folder: &Path) -> io::Result<()> {
    let test_file = folder.join(format!(".quorumor-doctor-{}", std::process::id()));
    OpenOptions::new().write(true).create_new(true).open(&test_file)?;
    fs::remove_file(&test_file)
}

/// Warns if other accounts can access the directory.
fn check_permissions(path: &Path) -> Option<Finding> {
    let mode = system::exposed_mode(&system::open_any(path).ok()?).ok()??;
    let description = format!("{} is {}", path.display(), advice::describe_exposure(mode));
    Some(Finding::warn("data", description, advice::make_private(path)))
}

/// Reports the node that has locked the directory, if there is one. That is no problem.
fn check_lock(path: &Path) -> Option<Finding> {
    let process = lock_holder(path)?.map(|id| format!(" (process {id})")).unwrap_or_default();
    Some(Finding::ok("data", format!("{} is locked{process}: a node runs on it", path.display())))
}

fn check_free_space(folder: &Path) -> Option<Finding> {
    let free = fs4::available_space(folder).ok()?;
    let description = format!("{} free", format_size(free));
    Some(if free < FREE_BYTES_MIN {
        Finding::warn(
            "data",
            format!("only {description}; a node refuses writes when its disk is full"),
            "free some space, or choose another disk with --data",
        )
    } else {
        Finding::ok("data", description)
    })
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::Health;
    use super::*;

    #[test]
    fn the_advice_for_a_secret_file_fits_its_fault() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        assert!(secret_fix(&path).unwrap().contains("keygen"));
        Secret::generate().unwrap().write_new(&path).unwrap();
        assert_eq!(secret_fix(&path), None);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert!(secret_fix(&path).unwrap().contains("chmod 600"));
    }

    #[test]
    fn the_data_directory_is_checked_without_changing_it() {
        let folder = tempfile::tempdir().unwrap();
        let missing = folder.path().join("a").join("b");
        let findings = check_data_directory(&missing, true, false);
        assert!(findings[0].what.contains("can be created"), "{findings:?}");
        assert!(!missing.exists() && !folder.path().join("a").exists());

        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let findings = check_data_directory(folder.path(), true, false);
        assert!(
            findings.iter().any(|it| it.what.contains("open to other accounts")),
            "{findings:?}"
        );
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o700)).unwrap();
        assert!(
            check_data_directory(folder.path(), true, false)
                .iter()
                .all(|it| !it.what.contains("open to")),
            "{findings:?}"
        );
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "nothing is left behind");

        let file = folder.path().join("file");
        fs::write(&file, "").unwrap();
        assert_eq!(check_data_directory(&file, true, false)[0].health, Health::Fail);
        assert_eq!(check_data_directory(&file.join("below"), true, false)[0].health, Health::Fail);
    }

    /// Each directory that a starting node would refuse fails the check, with a specific fix.
    #[test]
    fn directories_refused_at_startup_fail_the_check() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        let first_finding = || {
            let finding = check_data_directory(&path, true, false).remove(0);
            (finding.health, finding.what, finding.fix.unwrap_or_default())
        };
        std::os::unix::fs::symlink(folder.path().join("gone"), &path).unwrap();
        let (health, description, fix) = first_finding();
        assert!(
            health == Health::Fail && description.contains("link") && fix.contains("mkdir"),
            "{description}"
        );
        fs::create_dir(folder.path().join("gone")).unwrap();
        assert_eq!(first_finding().0, Health::Ok);
        fs::write(path.join("thesis.txt"), "x").unwrap();
        let (health, description, fix) = first_finding();
        assert!(health == Health::Fail && description.contains("thesis.txt"), "{description}");
        assert!(fix.contains("--data"), "{fix}");
        fs::remove_file(path.join("thesis.txt")).unwrap();
        let directory = crate::storage::Directory::open(&path).unwrap();
        assert_eq!(first_finding().0, Health::Ok);
        directory.write_blob("roster", b"x").unwrap();
        drop(directory);
        fs::remove_file(path.join("journal.blob")).unwrap();
        let (health, description, fix) = first_finding();
        assert!(health == Health::Fail && description.contains("is missing"), "{description}");
        assert!(fix.contains("--salvage"), "{fix}");
        let read_only = io::Error::from(io::ErrorKind::ReadOnlyFilesystem);
        assert!(writability_fix(&read_only, &path).contains("mount"));
        assert!(writability_fix(&io::ErrorKind::PermissionDenied.into(), &path).contains("chown"));
    }
}
