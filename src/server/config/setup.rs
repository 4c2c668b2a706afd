//! Derives the configuration of a node's shards and links from the node's own.

use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use twox_hash::XxHash3_64;

use super::NodeConfig;
use super::error::StartError;
use crate::net::discovery::interfaces;
use crate::net::{Limits, NetConfig, NetError, Secret};
use crate::protocol::cluster::layout::{CONTROL, Layout};
use crate::protocol::cluster::replica::configure;
use crate::protocol::command::operation::Mode;
use crate::protocol::command::script;
use crate::protocol::lifecycle::folding::FOLD_INTERVAL;
use crate::protocol::lifecycle::roster::Site;
use crate::protocol::lifecycle::startup::{Launch, Referral};
use crate::protocol::model::config::{Config, HESITATION};
use crate::protocol::model::id::{NodeId, Origin, ShardId};
use crate::protocol::model::time::WallTime;
use crate::protocol::shard::Shard;
use crate::protocol::wire::declaration::Dialect;
use crate::protocol::wire::level::Levels;
use crate::system;

/// How long a node that starts in strong mode looks for peers by mDNS before it begins alone.
const DISCOVERY_TIME: Duration = Duration::from_secs(3);

/// How long a starting node delays requests while it looks for peers by mDNS, because their cluster may be in strong
/// mode. The wait ends early once a peer reports the mode. It must exceed one second, because an mDNS responder answers
/// at most once a second.
const DISCOVERY_STARTUP_WAIT: Duration = Duration::from_secs(2);

/// How this build runs Lua scripts. Members compare it, to detect that their results might differ.
static DIALECT: LazyLock<Dialect> = LazyLock::new(|| Dialect {
    platform: system::platform(),
    fingerprint: script::self_test_hash(),
});

/// Describes where and with which flags the node runs, for `Shard::launch`.
pub(crate) fn launch(
    config: &NodeConfig,
    layout: Option<Layout>,
    referral: Option<Referral>,
) -> Result<Launch, StartError> {
    // A wildcard address does not identify the machine, so use its first interface's address.
    let mut address = config.listen;
    if address.ip().is_unspecified() {
        let mut addresses =
            interfaces().into_iter().flatten().flat_map(|interface| interface.addresses);
        address.set_ip(addresses.next().unwrap_or(address.ip()));
    }
    let directory_hash = config.storage.as_ref().map(|storage| {
        let path = storage.directory.canonicalize().unwrap_or_else(|_| storage.directory.clone());
        XxHash3_64::oneshot(path.as_os_str().as_encoded_bytes())
    });
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    Ok(Launch {
        entropy: entropy()?,
        site: Site { address, directory: directory_hash },
        started_at: Some(WallTime(u64::try_from(now.as_millis()).unwrap_or(u64::MAX))),
        referral,
        // In a partitioned cluster, this launches the control shard. That shard is always strong, so it gets no
        // `--consistency` flag. It waits for as many members as a data shard has replicas, so that it begins as soon as
        // the data shards can.
        consistency_flag: config.consistency_flag.filter(|_| layout.is_none()),
        initial_voter_count: layout.map(Layout::replicas).or(config.initial_voters),
        is_data_shard: false,
        fold_interval: Some(FOLD_INTERVAL),
        backlog_size: config.backlog_size,
        dialect: Some(&DIALECT),
    })
}

/// Returns a random seed for one shard's consensus library.
pub(crate) fn entropy() -> Result<[u8; 32], StartError> {
    let mut entropy = [0; 32];
    getrandom::fill(&mut entropy).map_err(StartError::Random)?;
    Ok(entropy)
}

/// Returns a random number from the system.
pub(crate) fn random() -> Result<u64, StartError> {
    getrandom::u64().map_err(StartError::Random)
}

/// Returns the configuration of one shard at node `id`: of the only shard, or of the given shard of a partitioned
/// cluster.
pub(crate) fn shard_config(
    config: &NodeConfig,
    id: NodeId,
    layout_and_shard: Option<(Layout, ShardId)>,
) -> Result<Config, StartError> {
    // Without storage a node cannot count its starts, so each start takes a random incarnation. 48 bits keep it far
    // below the highest that peers accept, 2⁶².
    let incarnation = random()? >> 16;
    let origin = Origin::of(id, incarnation);
    let seed = match config.seed {
        Some(seed) => seed ^ (id.0 as u64),
        None => random()?,
    };
    let mut shard_config = Config::new(id, origin, seed);
    shard_config.incarnation = incarnation;
    shard_config.name.clone_from(&config.name);
    shard_config.strategy = config.strategy;
    shard_config.eager = config.eager;
    shard_config.interval = config.interval;
    shard_config.fanout = config.fanout;
    shard_config.relay_window = config.relay_window;
    shard_config.trace = config.trace;
    shard_config.starts_strong = config.consistency == Mode::Strong;
    let has_peers = config.expects_peers || !config.peers.is_empty();
    // How long a node that starts in strong mode looks for peers before it begins alone; `None` is forever.
    shard_config.alone_after = match (has_peers, config.discovery) {
        (true, _) => None,
        (false, true) => Some(DISCOVERY_TIME),
        (false, false) => Some(Duration::ZERO),
    };
    // `hesitates` is the start-up wait: how long the node delays requests after its start, in case a peer reports that
    // the cluster is in strong mode.
    shard_config.hesitates = if config.discovery {
        Some(DISCOVERY_STARTUP_WAIT)
    } else {
        has_peers.then_some(HESITATION)
    };
    shard_config.voters = config.voters;
    shard_config.value_bytes_max = config.value_bytes_max;
    let is_control = layout_and_shard.is_some_and(|(_, id)| id == CONTROL);
    shard_config.memory_bytes_max = config.memory_bytes_max.filter(|_| !is_control);
    shard_config.hash_seed = random()?;
    if let Some(storage) = &config.storage {
        shard_config.durability = storage.durability;
    }
    if let Some((layout, id)) = layout_and_shard {
        configure(&mut shard_config, layout, id);
    }
    Ok(shard_config)
}

/// Returns the configuration of the node's links, which speak wire levels up to `level_max`.
pub(crate) fn net_config(config: &NodeConfig, level_max: u8) -> NetConfig {
    NetConfig {
        listen: config.listen,
        identity: config.identity.clone(),
        secret: config
            .secret
            .clone()
            .or_else(|| config.password_key.clone())
            .unwrap_or_else(Secret::public),
        cluster: config.cluster.clone(),
        name: config.name.clone(),
        version: level_max,
        hello: Vec::new(),
        emulation: config.emulation.clone(),
        limits: Limits::default(),
    }
}

/// Requires a secret if other machines can reach the node.
pub(crate) fn check_exposure(listen: SocketAddr, has_secret: bool) -> Result<(), StartError> {
    if has_secret || listen.ip().is_loopback() {
        Ok(())
    } else {
        Err(StartError::NeedsSecret { listen })
    }
}

/// Returns the wire levels that a node with this configuration supports.
pub(crate) fn supported_levels(config: &NodeConfig) -> Result<Levels, NetError> {
    let build_levels =
        config.simulated_wire_levels.map_or(Levels::BUILD, |(min, max)| Levels { min, max });
    let max = config.wire_level.map_or(build_levels.max, |pinned| pinned.min(build_levels.max));
    if max < build_levels.min {
        return Err(unusable_level(
            max,
            "this release no longer speaks it; start without --wire-level",
        ));
    }
    Ok(Levels { max, ..build_levels })
}

/// Sets a shard's supported wire levels. Fails if its stored state already uses a higher one.
pub(crate) fn apply_levels(shard: &mut Shard, levels: Levels) -> Result<(), NetError> {
    shard.support_levels(levels);
    if shard.wire_level() > levels.max {
        let problem = "the cluster of this data directory already uses a higher one; start the newer \
                       release without --wire-level, or restore a backup from before the upgrade";
        return Err(unusable_level(levels.max, problem));
    }
    Ok(())
}

/// Returns the error for an unusable wire level. `NetError::Name` reports any rejected setting.
fn unusable_level(level: u8, problem: &'static str) -> NetError {
    NetError::Name { what: "wire level", value: level.to_string(), problem }
}
