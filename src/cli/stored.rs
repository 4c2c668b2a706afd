//! The secret, the node's name and the shared settings that `--create` and `--join` keep in the data directory, so that
//! later starts need no flags.
//!
//! *Shared* settings are those that must be the same on all members.
//!
//! The secret and the settings are stored in two files, and a `JoinFiles` value names such a pair. A normal start uses
//! the pair `JOINED`. With `--join --merge`, a node brings its data from one cluster into another. The new cluster's
//! pair is then stored as `MERGING`, and replaces `JOINED` only once the node replicates with that cluster.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::Exit;
use super::node::occupied;
use super::node::prepare::{InvalidSetting, check_name};
use super::settings::{Settings, parse};
pub(super) use crate::embed::joined::{JoinFiles, is_used};
use crate::embed::joined::{can_protect_secret, knows_members, toml_line};
use crate::net::Secret;
use crate::server::Node;
use crate::server::admin::cluster_file::ClusterRecord;
use crate::storage::{Directory, lock_holder};
use crate::{system, task};

/// The `heading` to pass to `store_secret_and_settings` if the settings file needs no comment at its top.
pub(super) const NO_HEADING: &str = "";

/// How often a merging node checks whether it has linked with its new cluster.
const MERGE_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl JoinFiles {
    /// Fills unset `settings` from the stored secret and settings.
    pub(super) fn fill_settings(self, settings: Settings) -> Result<Settings, Exit> {
        let Some(data) = settings.data_directory().filter(|it| self.secret_file(it).exists())
        else {
            return Ok(settings);
        };
        let Settings {
            name,
            cluster,
            shards,
            replicas,
            conditional_writes,
            clock,
            voters,
            mut peer,
            ..
        } = Settings::read(&self.settings_file(data))?;
        // The stored `peer` is the address of the member that invited this node. Before its first link the node knows
        // no other member, and without that address it would start a cluster of its own. Once the directory records
        // other members, the node no longer needs the address.
        if self == Self::JOINED && knows_members(data) {
            peer.clear();
        }
        let (secret_file, rest) = (Some(self.secret_file(data)), Settings::default());
        Ok(settings.or(Settings {
            secret_file,
            name,
            cluster,
            shards,
            replicas,
            conditional_writes,
            clock,
            voters,
            peer,
            ..rest
        }))
    }
}

/// Returns the TOML line for `--name`, or else for the name that is already stored. An invalid name is skipped, because
/// it would make every later start fail.
pub(super) fn name_toml(settings: &Settings, data: &Path) -> String {
    let stored = || {
        let text = fs::read_to_string(JoinFiles::JOINED.settings_file(data)).ok()?;
        toml::from_str::<Settings>(&text).ok()?.name
    };
    let name = settings.name.clone().filter(|it| check_name("--name", Some(it)).is_ok());
    name.or_else(stored).map(|name| toml_line("name", name)).unwrap_or_default()
}

/// Returns the data directory, or a usage error saying that `flag` needs one.
pub(super) fn directory_for<'a>(
    flag: &str,
    settings: &'a Settings,
) -> Result<&'a Path, InvalidSetting> {
    settings.data_directory().ok_or_else(|| {
        InvalidSetting::usage(format!(
            "{flag} keeps the secret in the data directory: remove --durability none"
        ))
    })
}

/// Opens a data directory for storing a secret. Fails if it is in use, or cannot hide a file from other accounts.
pub(super) fn open_for_secret(data: &Path) -> Result<Directory, Exit> {
    occupied::check_owner(data)?;
    let directory = Directory::open(data).map_err(|error| Exit::Failed.because(error))?;
    let name = data.display();
    match can_protect_secret(data) {
        Ok(true) => Ok(directory),
        Ok(false) => Err(Exit::Refused.because(format!(
            "{name} is on a drive that cannot hide the secret from other accounts, such as a shared folder or WSL's \
             /mnt/c. Repeat the command in your home folder, or with --data there"
        ))),
        Err(error) => Err(Exit::Failed.because(format!("cannot write in {name}: {error}"))),
    }
}

/// Stores a secret and the settings in the data directory. The secret is the one in `settings.secret_file`, or else a
/// new one. The settings file begins with `heading`. If the directory has a secret already, this only checks that
/// `settings` agree with what is stored.
///
/// This implements `--create`. A further `--instance` on one machine also uses it, to store the secret that it inherits
/// from another instance.
///
/// Returns whether the node should print a code for joining, which is the case if the directory records no other
/// member.
pub(super) fn store_secret_and_settings(settings: &Settings, heading: &str) -> Result<bool, Exit> {
    let data = check_create(settings)?;
    if !JoinFiles::JOINED.secret_file(data).exists() {
        let layout = parse::layout(settings.shards, settings.replicas)
            .map_err(|why| Exit::Usage.because(why))?;
        let secret = settings.secret_file.as_deref().map_or_else(Secret::generate, Secret::read);
        let secret = secret.map_err(|error| Exit::Refused.because(error))?;
        let directory = open_for_secret(data)?;
        // A directory with a journal already has a layout (`--shards` and `--replicas`), so store none for it.
        let layout = layout.filter(|_| !directory.has_journal().unwrap_or(true));
        let text = heading.to_owned() + &name_toml(settings, data) + &settings.shared_toml(layout);
        JoinFiles::JOINED
            .write(&directory, &secret, &text)
            .map_err(|why| Exit::Failed.because(why))?;
    }
    Ok(!knows_members(data))
}

/// Checks that `--create` can be carried out with these settings, and returns the data directory.
pub(super) fn check_create(settings: &Settings) -> Result<&Path, InvalidSetting> {
    // An invalid name that was stored would make later starts fail.
    check_name("--cluster", settings.cluster.as_deref())?;
    let data = directory_for("--create", settings)?;
    if JoinFiles::JOINED.secret_file(data).exists() {
        refuse_differences(settings, data)?;
    } else if let Some(why) = missing_secret_warning(settings) {
        return Err(InvalidSetting::new(Exit::Refused, why));
    }
    Ok(data)
}

/// Refuses a `--create` whose secret or shared settings differ from the stored ones. Otherwise the node would run with
/// the given values now, and with the stored ones after its next start without flags.
fn refuse_differences(settings: &Settings, data: &Path) -> Result<(), InvalidSetting> {
    let (secret_path, settings_path) =
        (JoinFiles::JOINED.secret_file(data), JoinFiles::JOINED.settings_file(data));
    let refuse = |flag: &str, file: &Path| {
        Err(InvalidSetting::new(
            Exit::Refused,
            format!(
                "this directory has a cluster already, stored without that --{flag}. Leave the flag out, change {}, \
             or create a new cluster with --data NEW_DIRECTORY",
                file.display()
            ),
        ))
    };
    let read = |file: &Path| {
        Secret::read(file)
            .map(|it| it.to_file_text())
            .map_err(|why| InvalidSetting::new(Exit::Refused, why))
    };
    if let Some(given) = &settings.secret_file
        && read(given)? != read(&secret_path)?
    {
        return refuse("secret-file", &secret_path);
    }
    let stored = Settings::read(&settings_path)?.shared_settings();
    let differing = settings.shared_settings().into_iter().find(|given| !stored.contains(given));
    differing.map_or(Ok(()), |(flag, _)| refuse(flag, &settings_path))
}

/// Returns a warning if `settings` have no secret, but the data directory was used with one. For an in-memory node, see
/// `ignored_member_warning`.
pub(super) fn missing_secret_warning(settings: &Settings) -> Option<String> {
    if settings.secret_file.is_some() {
        return None;
    }
    let Some(data) = settings.data_directory() else { return ignored_member_warning(settings) };
    ClusterRecord::read(data)?.had_secret().then(|| {
        format!(
            "{} belongs to a cluster with a secret, and without that this node runs alone. Start it with its former \
             flags and --secret-file FILE; add --create once to store the secret in the directory",
            data.display()
        )
    })
}

/// Returns a warning if the node runs in memory (`--durability none`), although its usual data directory belongs to a
/// cluster member that is not running.
///
/// The node deliberately does not use that directory's secret. If it did, a node that was started only for a test would
/// join the real cluster, where it could retire the stopped member and write data.
fn ignored_member_warning(settings: &Settings) -> Option<String> {
    let data = settings.instance().directory(settings.first_directory());
    let secret = JoinFiles::JOINED.secret_file(&data);
    (secret.exists() && knows_members(&data) && lock_holder(&data).is_none()).then(|| {
        format!(
            "--durability none ignores {}, which holds this member's secret and data, so the node has no peers. \
             Remove the flag to rejoin. For a test in memory, start a separate cluster with `quorumor keygen` and --secret-file",
            data.display()
        )
    })
}

/// Completes `--join --merge`. Waits until the node replicates with a peer of the new cluster, and then replaces the
/// `JOINED` files by the `MERGING` ones. Does nothing after any other start.
pub(super) async fn finish_merge(node: &Node, settings: &Settings) {
    let is_merging =
        |data: &&Path| settings.secret_file == Some(JoinFiles::MERGING.secret_file(data));
    let Some(data) = settings.data_directory().filter(is_merging) else { return };
    // `is_open_to` means that the link carries writes in both directions.
    let is_replicating = || {
        let guard = node.home().lock();
        let shard = guard.shard();
        shard.peers().any(|peer| shard.is_open_to(peer))
    };
    while !is_replicating() {
        task::sleep(MERGE_POLL_INTERVAL).await;
    }
    let renamed =
        [JoinFiles::secret_file, JoinFiles::settings_file].into_iter().try_for_each(|file| {
            system::rename(file(JoinFiles::MERGING, data), file(JoinFiles::JOINED, data))
        });
    match renamed.and_then(|()| system::sync_directory(data)) {
        Ok(()) => log::info!("merged; later starts need neither --join nor --merge"),
        Err(error) => log::error!("cannot store the new secret in {}: {error}", data.display()),
    }
}
