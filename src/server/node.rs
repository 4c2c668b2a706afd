//! A node: its parts, started and stopped together. `facade` has the methods that programs call.

mod dispatch;
mod facade;

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use super::admin::cluster_file::{self, ClusterFile, ClusterRecord};
use super::admin::conflicts::{self, ConflictFile};
use super::admin::members::Members;
use super::admin::partitioned::Partitioned;
use super::admin::unpartitioned::SingleShard;
use super::admin::{Admin, Procedures, absence};
use super::config::NodeConfig;
use super::config::error::StartError;
use super::config::referral;
use super::config::setup::{self, random, shard_config};
use super::host::Host;
use super::measure::clients::OpenHandle;
use super::measure::probes::Probes;
use super::placement::partition::Partition;
use super::placement::{Router, Unpartitioned};
use super::redis::Redis;
use super::replica::convergence::Sampler;
use super::replica::durable::Durable;
use super::replica::durable::open::RecoveredNode;
use super::replica::eviction::Evictor;
use super::replica::list::Replicas;
use super::replica::{Guarded, Replica, durable};
use super::requests::Requests;
use super::watch::leases::Leases;
use crate::net::{Membership, Net};
use crate::protocol::cluster::layout::{CONTROL, Layout};
use crate::protocol::cluster::template::Template;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::config::Durability;
use crate::protocol::shard::Shard;
use crate::protocol::wire::boundary::Output;
use crate::storage::Directory;
use crate::task;

/// A running member of a cluster; clones are handles to the same one.
///
/// It stops when it is closed or the last handle is dropped.
#[derive(Clone)]
pub struct Node(Arc<Parts>);

/// A node's top-level parts, which own the lower ones. Background tasks hold only weak references, so that dropping the
/// last `Node` stops them.
struct Parts {
    admin: Arc<Admin>,
    evictor: Arc<Evictor>,
    cluster_file: Arc<ClusterFile>,
    redis: Redis,
    /// The feeds of changes that peers' watches have opened at this node.
    feed_leases: Leases,
    /// This node's part in a `compare --attach` session.
    probes: Arc<Probes>,
}

/// A node's shards at its start: empty, or recovered from its data directory.
struct Loaded {
    /// The configuration, with the data directory's identity if there is one.
    config: NodeConfig,
    layout: Option<Layout>,
    /// The only shard, or the control shard.
    home: Shard,
    /// The data shards of a partitioned node.
    data_shards: Vec<Shard>,
    /// The journal and the locked data directory; `None` for an in-memory node.
    storage: Option<(Arc<Durable>, Directory)>,
}

impl Node {
    /// Starts a node: binds its address and begins to look for its peers.
    ///
    /// # Errors
    /// When the address or the data directory cannot be used, or other machines could reach the node and there is no
    /// secret.
    #[doc(hidden)]
    pub async fn start(config: NodeConfig) -> Result<Self, StartError> {
        // Complete the configuration. If the data directory has stored members' addresses, the node expects peers even
        // if `config` does not say so.
        let clock_zero = config.clock_zero.unwrap_or_else(Instant::now);
        let consistency = config.consistency_flag.unwrap_or(config.consistency);
        let cluster_record =
            config.storage.as_ref().and_then(|it| ClusterRecord::read(&it.directory));
        let cluster_record = cluster_record.unwrap_or_default();
        let expects_peers = config.expects_peers || cluster_record.addresses().next().is_some();
        let referral = referral::find(&config).await;
        let config = NodeConfig { consistency, expects_peers, referral, ..config };
        check_secret(&config, &cluster_record)?;
        let levels = setup::supported_levels(&config)?;
        // Load the shards, and note what the network layer must know to accept or refuse links.
        let Loaded { config, layout, home: mut shard, data_shards, storage } =
            Box::pin(load_shards(config)).await?;
        let (durable, directory) = storage.unzip();
        let membership = Membership {
            home: cluster_record.membership.home,
            has_data: super::replica::has_data(&shard) || !data_shards.is_empty(),
            members: cluster_file::other_members(&shard),
        };
        shard.use_clock(config.clock);
        setup::apply_levels(&mut shard, levels)?;
        let level = shard.wire_level();
        let launch = setup::launch(&config, layout, referral)?;
        // Build the parts, lowest first. Only the router and the procedures differ between the layouts.
        let overlay = config.overlay.clone();
        let host = Host::new(config, layout, overlay, levels, clock_zero);
        let host = Arc::new(host.map_err(StartError::Random)?);
        let mut output = Output::default();
        shard.launch(host.now(), launch, &mut output);
        // `Guarded` is the state behind a replica's lock.
        let home = Guarded::new(shard, output, None);
        let sampler = Sampler::new(!host.config.skips_sampling);
        let replicas = Arc::new(Replicas::new(host, home, durable, sampler));
        let home = Arc::clone(&replicas.home);
        let members = Members { home: Arc::clone(&home) };
        home.start_journal();
        let (router, procedures, partitioned): (Arc<dyn Router>, Arc<dyn Procedures>, _) =
            match layout {
                None => {
                    let single =
                        SingleShard { replicas: Arc::clone(&replicas), members: members.clone() };
                    (Arc::new(Unpartitioned(Arc::clone(&replicas))), Arc::new(single), None)
                }
                Some(layout) => {
                    // The mode that this node requests for the data shards, like `--consistency`. Eventual mode may be
                    // just the default, so it counts as a request only if the flag was given.
                    let config = &home.host.config;
                    let requested_mode = config
                        .consistency_flag
                        .or(Some(consistency).filter(|mode| *mode == Mode::Strong));
                    let template = Template::new(layout, launch, config.clock, levels);
                    let partition = Partition::new(&replicas, template, requested_mode);
                    partition.install_recovered(data_shards)?;
                    let partitioned =
                        Arc::new(Partitioned::new(Arc::clone(&partition), members.clone()));
                    (partition, Arc::clone(&partitioned) as _, Some(partitioned))
                }
            };
        let parts =
            Parts::new(replicas, router, members, procedures, directory, &cluster_record).await;
        // Open the links last, because peers' messages reach the parts from then on.
        if let Err(error) = parts.open_links(level, membership) {
            // Unlock the directory now, so that the caller can retry.
            home.host.close();
            parts.cluster_file.close();
            task::spawn_blocking(move || {
                parts.admin.conflict_file.close();
                home.unlock_directory();
            })
            .await;
            return Err(error.into());
        }
        parts.evictor.start();
        home.start();
        partitioned.iter().for_each(Partitioned::start);
        cluster_record
            .addresses()
            .for_each(|(member, address)| home.host.net().dial_remembered(member, address));
        // Record that this start has a secret, before the caller reports that the node runs.
        parts.cluster_file.refresh().await;
        parts.spawn_periodic_tasks();
        Ok(Self(parts))
    }

    /// Notifies the peers, stops the node and unlocks the data directory. Other handles can still read. A node without
    /// a data directory also leaves the cluster, unless it votes.
    pub async fn close(&self) {
        self.admin().members.leave_if_ephemeral();
        // Only the first call goes on.
        if !self.host().close() {
            return;
        }
        self.replicas().all().iter().for_each(|replica| replica.stop());
        // Record the peers' addresses while the links still know them.
        let refreshed = self.0.cluster_file.refresh();
        self.host().drain_transfers().await;
        self.net().close().await;
        refreshed.await;
        let node = self.clone();
        task::spawn_blocking(move || {
            node.0.cluster_file.close();
            node.admin().conflict_file.close();
            // Journal a clean shutdown of each data shard, and then of the home shard, which closes the journal.
            node.replicas().all_but_home().iter().for_each(|replica| replica.record_shutdown());
            node.home().shut_down_journal();
        })
        .await;
    }

    pub(crate) fn host(&self) -> &Arc<Host> {
        &self.0.admin.host
    }

    pub(crate) fn net(&self) -> &Net {
        self.host().net()
    }

    pub(crate) fn replicas(&self) -> &Replicas {
        &self.0.admin.replicas
    }

    /// Returns the only shard's replica, or the control shard's.
    pub(crate) fn home(&self) -> &Replica {
        &self.replicas().home
    }

    /// Returns the data directory, unless the node runs in memory.
    pub(crate) fn directory(&self) -> Option<&Directory> {
        self.home().durable.as_ref().map(|it| it.journal.directory())
    }

    pub(crate) fn durability(&self) -> Durability {
        self.home().durable.as_ref().map_or(Durability::None, |it| it.durability)
    }

    pub(crate) fn evictor(&self) -> &Evictor {
        &self.0.evictor
    }

    pub(crate) fn router(&self) -> &dyn Router {
        &*self.requests().router
    }

    pub(crate) fn requests(&self) -> &Requests {
        &self.0.admin.requests
    }

    pub(crate) fn admin(&self) -> &Arc<Admin> {
        &self.0.admin
    }

    pub(crate) fn redis(&self) -> &Redis {
        &self.0.redis
    }

    /// Counts a handle of the Rust API as a client of this node.
    pub(crate) fn open_handle(&self) -> OpenHandle {
        self.0.probes.handles.open()
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("name", &self.host().config.name)
            .field("id", &self.host().id)
            .finish()
    }
}

impl Parts {
    /// Builds the parts above the replicas and the router. Call it before the links open.
    async fn new(
        replicas: Arc<Replicas>,
        router: Arc<dyn Router>,
        members: Members,
        procedures: Arc<dyn Procedures>,
        directory: Option<Directory>,
        cluster_record: &ClusterRecord,
    ) -> Arc<Self> {
        let home = Arc::clone(&replicas.home);
        let evictor = Arc::new(Evictor::new(&replicas));
        let conflict_file = task::spawn_blocking({
            let (replicas, directory) = (Arc::clone(&replicas), directory.clone());
            move || ConflictFile::open(replicas, directory)
        });
        let admin = Arc::new(Admin {
            conflict_file: Arc::new(conflict_file.await),
            host: Arc::clone(&home.host),
            replicas,
            requests: Requests::new(router),
            members,
            procedures,
            outage_text: Default::default(),
        });
        let cluster_file = Arc::new(ClusterFile::new(home, directory, cluster_record.clone()));
        // If the node was stopped during a `compare --attach` session, its store still has a key that marks the
        // session. Read that key before the links open, or a peer's cleanup could delete it first.
        let probes = Probes::resume(&admin);
        let redis = Redis::new(&admin);
        Arc::new(Self {
            admin,
            evictor,
            cluster_file,
            redis,
            feed_leases: Leases::default(),
            probes,
        })
    }

    fn spawn_periodic_tasks(&self) {
        task::spawn(cluster_file::refresh_periodically(Arc::downgrade(&self.cluster_file)));
        task::spawn(conflicts::save_periodically(Arc::downgrade(&self.admin.conflict_file)));
        task::spawn(absence::share_totals_periodically(Arc::downgrade(&self.admin.replicas)));
        task::spawn(super::admin::diagnosis::publish_periodically(Arc::downgrade(&self.admin)));
    }
}

/// Requires a secret if other machines can reach the node. Warns if only an earlier start had one.
fn check_secret(config: &NodeConfig, cluster_record: &ClusterRecord) -> Result<(), StartError> {
    setup::check_exposure(config.listen, config.secret.is_some())?;
    if config.secret.is_none() && cluster_record.had_secret() {
        log::warn!(
            "the data directory was used with a secret; without it, this node reaches none of those members"
        );
    }
    Ok(())
}

/// Recovers the shards from the data directory. Without one, creates an empty home shard.
async fn load_shards(mut config: NodeConfig) -> Result<Loaded, StartError> {
    let wanted_layout = config.layout;
    let Some(storage) = config.storage.clone() else {
        let layout_and_shard = wanted_layout.map(|layout| (layout, CONTROL));
        let home = Shard::new(shard_config(&config, config.identity.node_id(), layout_and_shard)?);
        return Ok(Loaded {
            config,
            layout: wanted_layout,
            home,
            data_shards: Vec::new(),
            storage: None,
        });
    };
    task::spawn_blocking(move || {
        // This makes the new incarnation unique, even among copies of one data directory.
        let origin_seed = random()? as u32;
        let shard_config = |id, layout_and_shard| shard_config(&config, id, layout_and_shard);
        let RecoveredNode { durable, directory, identity, layout, home, data_shards: others } =
            durable::recover_node(
                &storage,
                &config.identity,
                wanted_layout,
                shard_config,
                origin_seed,
            )?;
        config.identity = identity;
        // Before the links open, so that no data arrives which a later start could serve openly.
        config.guard_record.iter().try_for_each(|record| record.write(&directory))?;
        let storage = Some((Arc::new(durable), directory));
        Ok(Loaded { config, layout, home, data_shards: others, storage })
    })
    .await
}

#[cfg(test)]
pub(super) mod tests;
