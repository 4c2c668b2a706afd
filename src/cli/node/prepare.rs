//! Checks a node's settings, and reads the files that they name, without changing anything.
//!
//! A node starts only from a [`Prepared`], and `quorumor doctor` reports the problems of preparing one. So both judge
//! settings alike.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use bytesize::ByteSize;

use super::{guards, last_directory, siblings};
use crate::api::http::{HttpAccess, HttpSettings};
use crate::api::resp::tls::Tls;
use crate::cli::defaults::DATA_DIRECTORY;
use crate::cli::settings::{HttpAuth, OnOff, Settings, YesNo, parse, tls};
use crate::cli::{Exit, stored};
use crate::embed::INITIAL_VOTERS;
use crate::embed::password::{self, PlainPassword};
use crate::net::{self, Emulation, NodeIdentity, Secret};
use crate::protocol::model::cell::VALUE_BYTES_MAX;
use crate::protocol::model::config::{
    Durability, FANOUT_DEFAULT, INTERVAL_DEFAULT, VOTERS_DEFAULT,
};
use crate::protocol::profile::Profile;
use crate::server::config::setup;
use crate::server::{Layout, NodeConfig, StorageConfig};

/// All that a node and its listeners start with.
pub(in crate::cli) struct Prepared {
    pub(super) config: NodeConfig,
    pub(super) password: Option<PlainPassword>,
    /// What stands in for the password in HTTP administration, if client certificates are the only guard.
    pub(super) token: Option<PlainPassword>,
    pub(super) access: HttpAccess,
    pub(super) tls: Option<Tls>,
}

/// A setting that prevents a start. Converting it to [`Exit`] prints the message.
pub(in crate::cli) struct InvalidSetting {
    exit: Exit,
    pub(in crate::cli) message: String,
}

/// The settings that prevent a start, each under the name of `doctor`'s check. Converting this to [`Exit`] prints the
/// first.
#[derive(Default)]
pub(in crate::cli) struct Problems(pub(in crate::cli) Vec<(&'static str, InvalidSetting)>);

impl InvalidSetting {
    pub(in crate::cli) fn new(exit: Exit, message: impl fmt::Display) -> Self {
        Self { exit, message: message.to_string() }
    }

    pub(in crate::cli) fn usage(message: impl fmt::Display) -> Self {
        Self::new(Exit::Usage, message)
    }
}

impl From<InvalidSetting> for Exit {
    fn from(invalid: InvalidSetting) -> Self {
        invalid.exit.because(invalid.message)
    }
}

impl From<Problems> for Exit {
    fn from(problems: Problems) -> Self {
        problems.0.into_iter().next().map_or(Self::Failed, |(_, invalid)| invalid.into())
    }
}

impl Problems {
    /// Returns the value, or notes the problem.
    pub(in crate::cli) fn check<T>(
        &mut self,
        check: &'static str,
        result: Result<T, InvalidSetting>,
    ) -> Option<T> {
        result.map_err(|invalid| self.0.push((check, invalid))).ok()
    }
}

/// Adds to `settings` what the other instances in the folder and the remembered guards decide, and notes what
/// forbids a start in this folder. `obtains_secret` says that `--create` or `--join` has yet to store a secret.
pub(in crate::cli) fn complete(
    settings: Settings,
    obtains_secret: bool,
    problems: &mut Problems,
) -> Settings {
    let settings = siblings::add_peers_and_shared_settings(settings);
    if !obtains_secret {
        problems.check("data", siblings::check_related(&settings));
        problems.check("data", last_directory::check_folder(&settings));
    }
    let remembered = problems.check("password", guards::with_remembered(settings.clone()));
    let settings = remembered.unwrap_or(settings);
    if !obtains_secret {
        problems.check("secret", check_runs_alone_on_purpose(&settings));
    }
    settings
}

/// Prepares a start with complete `settings`. `obtains_secret` is as for [`complete`].
pub(in crate::cli) fn prepare(
    settings: &Settings,
    obtains_secret: bool,
) -> Result<Prepared, Problems> {
    let mut problems = Problems::default();
    let password = problems.check("password", guards::password(settings));
    let failed = |error: &dyn fmt::Display| InvalidSetting::new(Exit::Failed, error);
    let active = guards::policy(settings).active;
    let token = (active.client_certificates && !active.password)
        .then(|| password::token(settings.data_directory()).map_err(|error| failed(&error)))
        .and_then(|token| problems.check("password", token));
    let access = password.as_ref().and_then(|password| {
        problems.check("password", http_access(settings, password.as_ref().or(token.as_ref())))
    });
    let tls = problems.check("tls", client_tls(settings));
    let config = node_config(settings, &mut problems);
    let has_secret = obtains_secret || settings.secret_file.is_some();
    let exposure = setup::check_exposure(settings.listen(), has_secret);
    problems.check("secret", exposure.map_err(|error| failed(&error)));
    let levels = config.as_ref().map(setup::supported_levels).transpose();
    problems.check("settings", levels.map_err(|error| failed(&error)));
    problems.check("settings", check_name("--name", settings.name.as_deref()));
    problems.check("settings", check_name("--cluster", settings.cluster.as_deref()));
    problems.check("settings", check_listeners_differ(settings));
    problems.check("settings", check_ready_file(settings));
    match (config, password, access, tls) {
        (Some(config), Some(password), Some(access), Some(tls)) if problems.0.is_empty() => {
            Ok(Prepared { config, password, token, access, tls })
        }
        _ => Err(problems),
    }
}

/// Refuses a member of a cluster with a secret that lacks this secret, and so would run alone. A `--listen` shows that
/// the user wants that, and the banner then has a warning.
///
/// A node with a data directory needs a `--listen` with a host for this. A bare port is not enough, and neither is this
/// machine's own name if that resolves to loopback (`OwnName`). For an in-memory node any `--listen` is enough, because
/// it is then taken for a throwaway node.
fn check_runs_alone_on_purpose(settings: &Settings) -> Result<(), InvalidSetting> {
    let is_on_purpose = match settings.listen {
        None => false,
        Some(parse::Listen::Address(_)) => true,
        Some(_) => settings.data_directory().is_none(),
    };
    match stored::missing_secret_warning(settings).filter(|_| !is_on_purpose) {
        Some(reason) => Err(InvalidSetting::new(
            Exit::Refused,
            format!("{reason}. To run it alone, pass --listen 127.0.0.1"),
        )),
        None => Ok(()),
    }
}

fn node_config(settings: &Settings, problems: &mut Problems) -> Option<NodeConfig> {
    let identity = NodeIdentity::fresh().map_err(|error| InvalidSetting::new(Exit::Failed, error));
    let mut config = NodeConfig::new(settings.name(), problems.check("settings", identity)?);
    config.listen = settings.listen();
    config.discovery = settings.has_discovery();
    config.secret =
        settings.secret_file.as_deref().and_then(|it| problems.check("secret", read_secret(it)));
    config.emulation = problems.check("profile", emulation(settings)).flatten();
    if let Some(cluster) = &settings.cluster {
        config.cluster.clone_from(cluster);
    }
    config.expects_peers = settings.peer.iter().flatten().next().is_some();
    config.consistency = settings.consistency.unwrap_or_default();
    config.voters = settings.voters.map_or(VOTERS_DEFAULT, |voters| voters.0);
    config.strategy = settings.strategy.unwrap_or_default();
    config.eager = settings.eager != Some(OnOff::Off);
    config.interval = settings.interval.map_or(INTERVAL_DEFAULT, |interval| interval.0);
    config.fanout = settings.fanout.map_or(FANOUT_DEFAULT, |fanout| fanout.0);
    config.storage = problems.check("settings", storage_config(settings)).flatten();
    // As with Redis' maxmemory, 0 is no limit.
    config.memory_bytes_max = settings.max_memory.map(byte_count).filter(|limit| *limit > 0);
    let value_limit = problems.check("settings", value_limit(settings)).flatten();
    config.value_bytes_max = value_limit.map_or(config.value_bytes_max, byte_count);
    Some(NodeConfig {
        consistency_flag: settings.consistency,
        initial_voters: settings.voters.is_none().then_some(INITIAL_VOTERS),
        peer_hosts: settings.peer.iter().flatten().map(|it| (it.host.clone(), it.port)).collect(),
        referral: crate::embed::joined::referral(settings.data_directory(), config.discovery),
        guards: Some(guards::policy(settings)),
        guard_record: Some(guards::record(settings)),
        advertise: problems.check("settings", advertised_address(settings)).flatten(),
        clock: settings.clock.unwrap_or_default(),
        second_secret: problems.check("secret", second_secret(settings)).flatten(),
        allow_faults: settings.allow_faults,
        merge: settings.merge,
        wire_level: settings.wire_level,
        simulated_wire_levels: settings.simulated_wire_level.map(|level| (level, level)),
        layout: problems.check("settings", layout(settings)).flatten(),
        backlog_size: settings.backlog_size.map(byte_count),
        ..config
    })
}

fn read_secret(path: &Path) -> Result<Secret, InvalidSetting> {
    Secret::read(path).map_err(|error| InvalidSetting::new(Exit::Refused, error))
}

fn byte_count(size: ByteSize) -> usize {
    usize::try_from(size.as_u64()).unwrap_or(usize::MAX)
}

/// Validates `--max-value`. `None` selects the default, and so does a size of 0.
fn value_limit(settings: &Settings) -> Result<Option<ByteSize>, InvalidSetting> {
    let limit = ByteSize::b(VALUE_BYTES_MAX as u64);
    match settings.max_value.filter(|size| size.as_u64() > 0) {
        Some(size) if size > limit => {
            Err(InvalidSetting::usage(format!("--max-value {size} is too large: at most {limit}")))
        }
        size => Ok(size),
    }
}

/// Loads the `--profile` that the node emulates on its links, if there is one.
fn emulation(settings: &Settings) -> Result<Option<Emulation>, InvalidSetting> {
    let Some(name) = &settings.profile else { return Ok(None) };
    let profile = net::load_profile(name).map_err(InvalidSetting::usage)?;
    if !profile.faults.is_empty() {
        log::warn!("only `compare` applies the profile's `down`; use `quorumor link` here");
    }
    let index = index_in_profile(&profile, settings)?;
    Ok(Some(Emulation::new(profile, index, fastrand::u64(..))))
}

/// Returns this node's index in a network profile, found by its listen address. If the profile lists no addresses, all
/// links get its default settings, so any index works.
fn index_in_profile(profile: &Profile, settings: &Settings) -> Result<usize, InvalidSetting> {
    let addresses = profile.addresses();
    if addresses.is_empty() {
        return Ok(0);
    }
    let index = addresses.get(&settings.listen());
    index.copied().ok_or_else(|| {
        let name = profile.name();
        InvalidSetting::usage(format!(
            "profile {name:?} has [addresses], but not this node's --listen"
        ))
    })
}

pub(in crate::cli) fn check_name(flag: &str, name: Option<&str>) -> Result<(), InvalidSetting> {
    let checked = match name {
        None => Ok(()),
        Some("") => Err("it is empty"),
        Some(name) => net::check_name(name),
    };
    checked.map_err(|problem| InvalidSetting::usage(format!("{flag} cannot be used: {problem}")))
}

/// Checks that the Redis and the HTTP listener do not need the same port.
fn check_listeners_differ(settings: &Settings) -> Result<(), InvalidSetting> {
    let (resp, http) = (settings.resp(), settings.http());
    let covers = |one: SocketAddr, other: SocketAddr| {
        one == other
            || one.ip().is_unspecified()
                && (one.port(), one.is_ipv4()) == (other.port(), other.is_ipv4())
    };
    if resp.port() != 0 && (covers(resp, http) || covers(http, resp)) {
        let message = format!("--resp and --http both need port {}: change one", resp.port());
        return Err(InvalidSetting::usage(message));
    }
    Ok(())
}

/// Checks that `--ready-file` is no directory, and that its directory exists or will be created as a part of the data
/// directory's path.
fn check_ready_file(settings: &Settings) -> Result<(), InvalidSetting> {
    let Some(path) = &settings.ready_file else { return Ok(()) };
    let parent = path.parent().unwrap_or(path);
    let will_be_created = parent.as_os_str().is_empty()
        || settings.data_directory().is_some_and(|data| data.starts_with(parent));
    let is_directory = path.is_dir()
        || path.to_string_lossy().ends_with(std::path::is_separator)
        || settings.data_directory().is_some_and(|data| data.starts_with(path));
    let problem = if is_directory {
        format!("{} is a directory", path.display())
    } else if !will_be_created && !parent.is_dir() {
        format!("{} is not a directory", parent.display())
    } else {
        return Ok(());
    };
    Err(InvalidSetting::usage(format!("--ready-file: {problem}")))
}

fn layout(settings: &Settings) -> Result<Option<Layout>, InvalidSetting> {
    parse::layout(settings.shards, settings.replicas).map_err(InvalidSetting::usage)
}

/// Validates `--advertise`.
fn advertised_address(settings: &Settings) -> Result<Option<(String, u16)>, InvalidSetting> {
    let Some(address) = &settings.advertise else { return Ok(None) };
    let ip = address.host.parse::<IpAddr>();
    if address.port == 0 || ip.is_ok_and(|ip| ip.is_unspecified() || ip.is_multicast()) {
        return Err(InvalidSetting::usage(format!(
            "--advertise {address} cannot be dialled: give the host and port that peers can reach"
        )));
    }
    Ok(Some((address.host.clone(), address.port)))
}

fn second_secret(settings: &Settings) -> Result<Option<Secret>, InvalidSetting> {
    let Some(path) = &settings.second_secret_file else { return Ok(None) };
    if settings.secret_file.is_none() {
        return Err(InvalidSetting::usage("--second-secret-file needs --secret-file FILE"));
    }
    read_secret(path).map(Some)
}

/// Returns the storage settings, or `None` for a node that runs in memory.
fn storage_config(settings: &Settings) -> Result<Option<StorageConfig>, InvalidSetting> {
    let durability = settings.durability.unwrap_or_default();
    if durability == Durability::None {
        let contradiction = match (&settings.data, settings.salvage) {
            (Some(_), _) => Some("--data"),
            (None, true) => Some("--salvage"),
            (None, false) => None,
        };
        return match contradiction {
            Some(flag) => Err(InvalidSetting::usage(format!(
                "{flag} contradicts --durability none, which keeps nothing on disk: remove one of them"
            ))),
            None => Ok(None),
        };
    }
    let directory = settings.data.clone().unwrap_or_else(|| DATA_DIRECTORY.into());
    let mut storage = StorageConfig::new(directory);
    storage.durability = durability;
    storage.salvage = settings.salvage;
    if let Some(interval) = settings.sync_interval {
        storage.sync_interval = interval.0;
    }
    Ok(Some(storage))
}

pub(super) fn client_tls(settings: &Settings) -> Result<Option<Tls>, InvalidSetting> {
    let [certificate, key, client_ca] = settings.tls_files();
    tls::load(certificate, key, client_ca)
        .map_err(|why| InvalidSetting::usage(format!("{why}. `--tls-cert-file none` removes TLS")))
}

/// Returns the rules on who needs the password.
fn http_access(
    settings: &Settings,
    password: Option<&PlainPassword>,
) -> Result<HttpAccess, InvalidSetting> {
    let authenticates_local = settings.http_auth != Some(HttpAuth::Remote);
    if settings.http_auth == Some(HttpAuth::Always) && password.is_none() {
        return Err(InvalidSetting::usage("--http-auth always needs --requirepass-file FILE"));
    }
    let settings = HttpSettings { protected: settings.protected_mode != Some(YesNo::No) };
    Ok(HttpAccess {
        settings,
        password: password.map(PlainPassword::verifier),
        authenticates_local,
    })
}
