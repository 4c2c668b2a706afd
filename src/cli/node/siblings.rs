//! Lets the *instances* in one folder (nodes started with `--instance N`) form a cluster without a join code or a
//! network.
//!
//! Each node writes `instance.blob` into its data directory once it listens, and then dials the instances that are
//! running. If two start at the same time, the one that writes its file last therefore finds the other's. An instance
//! without a secret also inherits the secret and the shared settings from the lowest-numbered other one. A *sibling* is
//! any other instance that has run in the folder.
//!
//! Dialling and inheriting apply only to *related* instances: two that have a member in common, or of which one is
//! *unused*, meaning that it has no data and knows no members. Linking unrelated instances would let each overwrite the
//! other's keys. With `--merge`, all instances count as related.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::last_directory::is_new;
use super::prepare::InvalidSetting;
use crate::cli::Exit;
use crate::cli::instance::Instance;
use crate::cli::settings::{PeerAddress, Settings};
use crate::cli::stored::{self, JoinFiles};
use crate::embed::PEER_PORT;
use crate::embed::joined::COPIED_HEADING;
use crate::embed::password::PasswordRecord;
use crate::protocol::model::id::NodeId;
use crate::server::Node;
use crate::server::admin::cluster_file::ClusterRecord;
use crate::server::host::identity::examine_id;
use crate::storage::{self, lock_holder};

/// The name of `instance.blob`, without its extension.
const BLOB_NAME: &str = "instance";

/// The contents of `instance.blob`, as MessagePack with field names.
#[derive(PartialEq, Serialize, Deserialize)]
struct InstanceRecord {
    /// The instance number, which distinguishes `--instance 2` from a separate node with `--data quorumor-data-2`.
    instance: String,
    listen: SocketAddr,
    /// An absolute path.
    secret_file: Option<PathBuf>,
    /// The same file relative to the folder of the instances, if it is inside that folder.
    #[serde(default)]
    secret_in_folder: Option<PathBuf>,
    /// The settings that all members must share, as TOML.
    settings: String,
}

impl InstanceRecord {
    fn read(directory: &Path) -> Option<Self> {
        crate::msgpack::decode_named(&storage::read_blob(directory, BLOB_NAME).ok()??).ok()
    }

    /// Updates `secret_file` to the secret's current path, in case `directory` or its parent was moved.
    fn with_current_secret_path(self, directory: &Path) -> Self {
        let stored_copy = JoinFiles::JOINED.secret_file(directory);
        let name = self.secret_file.as_deref().and_then(Path::file_name);
        let in_folder = self.secret_in_folder.as_ref().map(|it| directory.with_file_name(it));
        // The file is either in the folder of the instances, or it is the copy that `--create` or `--join` has stored
        // in `directory`.
        let candidates = [in_folder, Some(stored_copy).filter(|it| it.file_name() == name)];
        let found = candidates.into_iter().flatten().find(|it| it.exists());
        Self { secret_file: found.or(self.secret_file), ..self }
    }
}

/// Another instance that has run.
struct Sibling {
    instance: Instance,
    record: InstanceRecord,
    is_running: bool,
    /// Whether it has data or knows members.
    is_used: bool,
    is_related: bool,
}

/// Returns the members recorded in a directory, including its own node, or `None` if it is unused.
fn recorded_members(data: &Path) -> Option<BTreeSet<NodeId>> {
    let others = ClusterRecord::read(data).into_iter().flat_map(|it| it.membership.members);
    stored::is_used(data).then(|| others.chain(examine_id(data)).collect())
}

/// Whether two instances are related, given their recorded members. `None` stands for an unused instance, which is
/// related to any other.
fn are_related(one: Option<&BTreeSet<NodeId>>, other: Option<&BTreeSet<NodeId>>) -> bool {
    one.zip(other).is_none_or(|(one, other)| !one.is_disjoint(other))
}

/// Returns the other instances that have run in this folder, lowest first.
fn siblings(settings: &Settings) -> Vec<Sibling> {
    let sibling = |instance: Instance| {
        let directory = instance.directory(settings.first_directory());
        let record =
            InstanceRecord::read(&directory).filter(|it| it.instance == instance.to_string())?;
        let (own_members, their_members) =
            (settings.data_directory().and_then(recorded_members), recorded_members(&directory));
        let is_related =
            settings.merge || are_related(own_members.as_ref(), their_members.as_ref());
        let (is_running, is_used) = (lock_holder(&directory).is_some(), their_members.is_some());
        Some(Sibling {
            instance,
            record: record.with_current_secret_path(&directory),
            is_running,
            is_used,
            is_related,
        })
    };
    Instance::all().filter(|it| *it != settings.instance()).filter_map(sibling).collect()
}

/// Whether another instance has run in this folder.
pub(super) fn exist(settings: &Settings) -> bool {
    !siblings(settings).is_empty()
}

/// Refuses to start if the folder has an unrelated instance, unless one of the two has a secret, which keeps them from
/// linking.
pub(super) fn check_related(settings: &Settings) -> Result<(), InvalidSetting> {
    let is_conflicting = |it: &&Sibling| !it.is_related && it.record.secret_file.is_none();
    match (siblings(settings).iter().find(is_conflicting), settings.data_directory()) {
        (Some(Sibling { instance, .. }), Some(data)) if settings.secret_file.is_none() => {
            Err(InvalidSetting::new(
                Exit::Refused,
                format!(
                    "{} and instance {instance} hold separate data, and as one cluster each could overwrite the other's keys. \
                 Move one of the directories to another folder, or pass --merge to combine them",
                    data.display()
                ),
            ))
        }
        _ => Ok(()),
    }
}

/// Returns an instance number to suggest: the lowest other one that is not running, and has no other cluster's data.
pub(super) fn lowest_free_instance(settings: &Settings) -> Option<Instance> {
    let own_members = settings.data_directory().and_then(recorded_members);
    let is_free = |instance: &Instance| {
        let directory = instance.directory(settings.first_directory());
        lock_holder(&directory).is_none()
            && are_related(own_members.as_ref(), recorded_members(&directory).as_ref())
            && default_address(*instance).port() != settings.listen().port()
    };
    // In-memory instances write no files, so assume that the lower-numbered ones are running.
    let lowest =
        if settings.data_directory().is_some() { Instance::FIRST } else { settings.instance() };
    Instance::all().filter(|it| *it >= lowest && *it != settings.instance()).find(is_free)
}

/// The addresses of the related instances that are running.
pub(in crate::cli) fn running_addresses(settings: &Settings) -> Vec<SocketAddr> {
    let running = siblings(settings).into_iter().filter(|it| it.is_running && it.is_related);
    running.map(|it| it.record.listen).collect()
}

/// The directories of the related instances, lowest first.
pub(super) fn related_directories(settings: &Settings) -> Vec<PathBuf> {
    let related = siblings(settings).into_iter().filter(|it| it.is_related);
    related.map(|it| it.instance.directory(settings.first_directory())).collect()
}

/// Returns an instance's default peer address on this machine.
pub(in crate::cli) fn default_address(instance: Instance) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, instance.default_port(PEER_PORT)).into()
}

/// Returns the secret and the shared settings of the lowest related instance.
fn settings_to_inherit(settings: &Settings) -> Option<Settings> {
    let data = settings.data_directory();
    // If this instance has data, do not inherit from an unused one, which has no cluster that the data could belong to.
    let is_source =
        |it: &Sibling| it.is_related && (it.is_used || !data.is_some_and(stored::is_used));
    let Sibling { record, .. } = siblings(settings).into_iter().find(is_source)?;
    let shared =
        Settings { secret_file: record.secret_file, ..toml::from_str(&record.settings).ok()? };
    // A directory in which a node has run keeps its own `--shards` and `--replicas`.
    Some(if data.is_none_or(is_new) {
        shared
    } else {
        Settings { shards: None, replicas: None, ..shared }
    })
}

/// Copies another instance's secret if this one has none, so that the secret survives the deletion of that instance's
/// directory.
pub(super) fn copy_secret(settings: &Settings) -> Result<(), Exit> {
    let lacks_secret =
        |data| settings.secret_file.is_none() && !JoinFiles::JOINED.secret_file(data).exists();
    if settings.data_directory().is_some_and(lacks_secret)
        && let Some(shared) = settings_to_inherit(settings).filter(|it| it.secret_file.is_some())
    {
        // Store the secret and the shared settings in this node's directory, as `--create` does.
        stored::store_secret_and_settings(&settings.clone().or(shared), COPIED_HEADING)?;
    }
    Ok(())
}

/// Returns a stopped instance that has the data which this unused one belongs to, if no related instance is running.
fn stopped_source(settings: &Settings) -> Option<Sibling> {
    let related = Vec::from_iter(siblings(settings).into_iter().filter(|it| it.is_related));
    let is_unused = settings.data_directory().is_some_and(|it| !stored::is_used(it));
    let is_alone = is_unused && related.iter().all(|it| !it.is_running);
    related.into_iter().find(|it| is_alone && it.is_used)
}

/// Adds the running related instances as peers, and fills unset settings from theirs. A stopped instance with data
/// counts as a peer of an unused one, which then waits for it and does not serve from its empty store.
pub(super) fn add_peers_and_shared_settings(settings: Settings) -> Settings {
    let shared = settings_to_inherit(&settings).unwrap_or_default();
    // A node with a secret of its own may have joined another cluster, so it inherits nothing.
    let mut settings = if settings.secret_file.is_none() { settings.or(shared) } else { settings };
    let peer = |address: SocketAddr| {
        Some(PeerAddress { host: address.ip().to_string(), port: address.port() })
    };
    let stopped = stopped_source(&settings).map(|Sibling { instance, record, .. }| {
        log::warn!(
            "this node is empty, and waits for instance {instance}, which has data: start that one"
        );
        record.listen
    });
    settings.peer.extend(running_addresses(&settings).into_iter().chain(stopped).map(peer));
    settings
}

/// Warns if a related instance runs without this node's secret or password.
fn warn_about_siblings(settings: &Settings) {
    let related = Vec::from_iter(siblings(settings).into_iter().filter(|it| it.is_related));
    let lacks_secret = |it: &&Sibling| it.is_running && it.record.secret_file.is_none();
    for Sibling { instance, .. } in
        related.iter().filter(lacks_secret).filter(|_| settings.secret_file.is_some())
    {
        log::warn!(
            "instance {instance} runs without this node's secret: restart it, and it takes the secret"
        );
    }
    let lacks_password = |it: &&Sibling| {
        let record = PasswordRecord::read(&it.instance.directory(settings.first_directory()));
        it.is_running && matches!(record, Ok(None))
    };
    for Sibling { instance, .. } in
        related.iter().filter(lacks_password).filter(|_| settings.password_file().is_some())
    {
        log::warn!(
            "instance {instance} runs without a password: restart it, and it takes this node's"
        );
    }
}

/// Writes this node's `instance.blob`, and dials the instances that have started since the settings were resolved.
pub(super) fn announce(node: &Node, settings: &Settings) {
    warn_about_siblings(settings);
    // An in-memory node has no directory to write to.
    let Some(directory) = node.directory() else { return };
    let mut listen = node.address();
    if listen.ip().is_unspecified() {
        listen.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    let secret_file = settings.secret_file.as_deref().and_then(|it| std::path::absolute(it).ok());
    let in_folder = |file: &Path| {
        let data = std::path::absolute(directory.path()).ok()?;
        Some(file.strip_prefix(data.parent()?).ok()?.to_owned())
    };
    let record = InstanceRecord {
        instance: settings.instance().to_string(),
        listen,
        secret_in_folder: secret_file.as_deref().and_then(in_folder),
        secret_file,
        settings: settings.shared_toml(node.layout()),
    };
    if InstanceRecord::read(directory.path()).as_ref() != Some(&record) {
        let bytes = rmp_serde::to_vec_named(&record).map_err(|error| error.to_string());
        if let Err(error) =
            bytes.and_then(|it| directory.write_blob(BLOB_NAME, &it).map_err(|it| it.to_string()))
        {
            log::warn!("other instances in this folder may not find this node: {error}");
        }
    }
    let is_dialled = |address: &SocketAddr| {
        settings.peer.iter().flatten().any(|it| it.to_string() == address.to_string())
    };
    for address in running_addresses(settings).iter().filter(|address| !is_dialled(address)) {
        node.dial_host(&address.ip().to_string(), address.port());
    }
}
