//! The readiness check: whether a node serves correctly, so that a rolling restart may move on to the next one.
//!
//! The check has three stages. Each can decide, or return `Undecided` and leave the answer to the next.
//!
//! 1. Nothing waits for an operator.
//! 2. The node's start-up has ended. This stage differs between nodes with and without `--shards`.
//! 3. Each serving replica can answer. In strong mode that takes a linearizable read.
//!
//! `protocol::lifecycle::startup` decides whether one replica's start-up has ended. `protocol::cluster::readiness` has
//! the rules for a partitioned node, and for stage 3.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_std::future::timeout;

use super::Admin;
use super::partitioned::{Partitioned, report};
use super::status::{self, Status, SyncStatus};
use crate::net::RefusedReason;
use crate::net::{stalled_for, tick};
use crate::protocol::cluster::overview::Overview;
use crate::protocol::cluster::readiness::{self, Readiness};
use crate::protocol::command::operation::{Keys, Mode, Operation};
use crate::protocol::lifecycle::resync::LONELY_MAX;
use crate::protocol::lifecycle::startup::Referral;
use crate::protocol::model::replica_state::{ServiceState, Wait};
use crate::server::placement::Router as _;
use crate::server::replica::Replica;
use crate::server::replica::list::Replicas;
use crate::task;

/// How long the readiness check waits for a linearizable read.
const QUORUM_READ_TIME: Duration = Duration::from_secs(2);

/// How often `wait_for_halt` polls. A halted node already refuses requests, so this can be slow.
const HALT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long after its start a node is unready if it has not synced with any peer. The wait is short, because all its
/// peers may be down.
const FIRST_SYNC_SECONDS_MAX: f64 = 2.0;

/// Whether a missing quorum is all that keeps this node from being ready: it has linked with its peers, and has all the
/// data that it can get. Waiting longer may not help such a node, because it can stay unready until another node
/// starts.
#[cfg(feature = "cli")]
pub(crate) fn lacks_quorum(admin: &Admin) -> bool {
    use crate::protocol::diagnosis::Service;
    use crate::protocol::lifecycle::startup::Unready;
    let home = &admin.replicas.home;
    let startup_wait = home.lock().shard().unready_reason(home.host.now());
    let is_seeking_peers = matches!(startup_wait, Some(Unready::Alone | Unready::Linking));
    let is_catching_up =
        |replica: &Arc<Replica>| replica.lock().shard().startup_view().is_catching_up;
    let control_lacks_quorum = admin.procedures.overview().is_some_and(|it| !it.has_quorum);
    !is_seeking_peers
        && (control_lacks_quorum || super::diagnosis::of(admin).service == Service::Blocked)
        && operator_problem(home).is_none()
        && !admin.replicas.all().iter().any(is_catching_up)
}

/// Returns why the node is not ready. It is ready when nothing waits for an operator, its start-up has ended, and each
/// replica that it serves from can answer.
pub(crate) async fn unready_reason(admin: &Admin) -> Option<String> {
    if let Some(why) = operator_problem(&admin.replicas.home) {
        return Some(why);
    }
    match admin.procedures.check_startup(admin).await {
        Readiness::Ready => return None,
        Readiness::Unready(why) => return Some(why),
        Readiness::Undecided => {}
    }
    let serving = admin.requests.router.serving();
    let checks: Vec<_> = serving.into_iter().map(|it| task::spawn(why_not_serving(it))).collect();
    let mut first_reason = None;
    for check in checks {
        first_reason = first_reason.or(check.await);
    }
    first_reason
}

/// Whether the node refuses all requests for keys until it meets other nodes, or an operator acts. It may be ready even
/// so, to let the next node start, but must attract no clients.
pub(crate) fn refuses_keys(admin: &Admin) -> bool {
    let service = admin.replicas.home.state().service;
    matches!(service, ServiceState::Halted | ServiceState::Wait(Wait::FirstPeer | Wait::Superseded))
        || admin.procedures.waits_to_begin().is_some()
}

/// Checks the start-up of a node without `--shards`.
///
/// A node of a new cluster that only waits for more members (`waits_to_begin`) counts as ready. A rolling start
/// launches the next node only once this one is ready. If this one were unready until then, neither would ever proceed.
pub(super) fn check_unpartitioned_startup(admin: &Admin) -> Readiness {
    let home = &admin.replicas.home;
    let startup_reason = || Some(home.lock().shard().unready_reason(home.host.now())?.to_string());
    match status::of(admin).unready().or_else(startup_reason) {
        Some(why) => Readiness::Unready(why),
        None if admin.procedures.waits_to_begin().is_some() => Readiness::Ready,
        None => Readiness::Undecided,
    }
}

impl Status {
    /// Returns why clients should use another node for now, if they should.
    ///
    /// A node that expects peers is not ready until its first round, for at most two seconds.
    pub fn unready(&self) -> Option<String> {
        // `fill` is the progress of a large incoming delta, and `filling` says that the node is resyncing.
        if let Some(sync) = &self.fill {
            let SyncStatus { from, percent, .. } = sync;
            return Some(format!("syncing from {from}: {percent} % received"));
        }
        if self.filling {
            let timeout_seconds = LONELY_MAX.as_secs();
            return Some(format!(
                "is resyncing and waits for an up-to-date peer; if all peers are resyncing, they \
                 continue with their own data after {timeout_seconds} seconds"
            ));
        }
        // `unmet`: the node expects peers, and has not completed a round with one.
        if self.unmet && self.uptime_seconds < FIRST_SYNC_SECONDS_MAX {
            return Some("has just been started and has met no peer yet".to_owned());
        }
        if !self.strong.reaches_voters {
            return Some("reaches too few voters".to_owned());
        }
        self.writes_refused.as_ref().map(|why| format!("refuses writes: {why}"))
    }
}

impl Partitioned {
    /// Runs stage 2 for a node with `--shards`. The checks of `unfinished_startup` are not repeated once the node has
    /// passed them with a quorum.
    pub(super) async fn readiness(&self) -> Readiness {
        let overview = self.partition.overview();
        if let Some(why) = self.replicas.home.growth_refusal() {
            return Readiness::Unready(format!("refuses writes: {why}"));
        }
        let readiness =
            readiness::of_node(&overview, self.replicas.home.lock().shard(), self.host.now());
        if readiness == Readiness::Undecided && !self.has_been_ready.load(Ordering::Relaxed) {
            if let Some(why) = self.unfinished_startup(&overview).await {
                return Readiness::Unready(format!("starting: {why}"));
            }
            // If the control shard has no quorum, some start-up checks may have been skipped, so they must run again
            // later.
            self.has_been_ready.store(overview.has_quorum, Ordering::Relaxed);
        }
        readiness
    }

    /// Describes the part of the start-up that is still pending, if any. It checks, in this order:
    /// 1. that this node's serving replicas have finished their own start-up;
    /// 2. that the node waits neither for its vote in the control shard nor for a change of the placement table;
    /// 3. that no replica in the cluster still waits to become a voter. This needs a report from every node.
    async fn unfinished_startup(&self, overview: &Overview) -> Option<String> {
        let startup_reason = |replica: &Arc<Replica>| {
            readiness::replica_startup_wait(overview, replica.lock().shard(), self.host.now())
        };
        let why = self.partition.serving().iter().find_map(startup_reason);
        if why.is_some() || !readiness::expects_quorum(overview) {
            return why;
        }
        let why = readiness::cluster_startup_wait(overview, self.replicas.home.lock().shard());
        if why.is_some() {
            return why;
        }
        let reports = report::collect(&self.partition, overview).await;
        readiness::voters_startup_wait(overview, &reports)
    }
}

/// Returns why a serving replica cannot answer requests now.
async fn why_not_serving(replica: Arc<Replica>) -> Option<String> {
    let readiness = readiness::replica(replica.lock().shard());
    let why = match readiness {
        Readiness::Ready => return None,
        Readiness::Unready(why) => why,
        Readiness::Undecided => try_quorum_read(&replica).await?,
    };
    Some(if replica.is_data_shard { format!("shard {}: {why}", replica.id.0) } else { why })
}

/// Tries a linearizable read at this replica, and returns why it failed.
async fn try_quorum_read(replica: &Replica) -> Option<String> {
    // The read is an `EXISTS` without keys.
    match timeout(QUORUM_READ_TIME, replica.execute(Operation::Keys(Keys::Exists(Vec::new()))))
        .await
    {
        Ok(outcome) => outcome.answer.err().map(|why| why.to_string()),
        Err(_) => Some(match replica.state().read_wait_reason() {
            Some(wait) => format!("this node waits for {wait}"),
            None => "a majority of the voters does not answer: see `quorumor status`".to_owned(),
        }),
    }
}

/// Waits until some replica halts because it cannot read its log. Returns the reason.
pub(crate) async fn wait_for_halt(replicas: &Replicas) -> String {
    loop {
        let is_halted = |it: &Arc<Replica>| it.state().service == ServiceState::Halted;
        if let Some(halted) = replicas.all().into_iter().find(is_halted) {
            return halted.lock().shard().halt_reason().unwrap_or_default().to_owned();
        }
        tick(HALT_POLL_INTERVAL).await;
    }
}

/// Whether a shard in strong mode is stuck with a departed member as a voter, because too few of the other voters are
/// up to remove it.
pub(crate) fn is_blocked_by_departed_voter(admin: &Admin) -> bool {
    admin.requests.router.serving().iter().chain([&admin.replicas.home]).any(|replica| {
        let guard = replica.lock();
        guard.shard().mode() == Mode::Strong && !guard.shard().votes_of_gone().is_empty()
    })
}

/// Describes a condition that only the operator can resolve, if there is one.
fn operator_problem(home: &Replica) -> Option<String> {
    if stalled_for().is_some() {
        return Some("cannot reach its peers while its network thread is stalled".to_owned());
    }
    let refused_links = home.host.net().stats().refused;
    let has_refused_link = [RefusedReason::Version, RefusedReason::WrongSecret]
        .iter()
        .any(|it| refused_links.contains_key(it));
    let guard = home.lock();
    let shard = guard.shard();
    let is_empty_and_alone =
        shard.store().keys_live() == 0 && shard.members().all(|(node, _)| node == home.host.id);
    if let Some(reason) = shard.halt_reason() {
        Some(reason.to_owned())
    } else if is_empty_and_alone && has_refused_link {
        Some("is empty, and a peer has another version or secret: see the log".to_owned())
    } else if shard.pending_referral() == Some(Referral::Invitation) {
        // Unlike a node with `--peer`, this one cannot be the first of a rolling start.
        Some("has not reached the cluster that it has joined".to_owned())
    } else if shard.is_superseded() || is_empty_and_alone {
        // `is_superseded`: the cluster went through a quorum-loss recovery without this node. Such a node always has a
        // warning. An empty node without other members has one only if its peers are of another generation.
        shard.generation_warning()
    } else {
        // The flag is `--consistency`. If it asks for strong mode and absent members keep that switch from starting,
        // the node makes clients wait until the operator acts.
        let awaited_condition =
            shard.describe_flag_blocker().filter(|_| shard.is_flag_blocked())?;
        Some(format!("waits for {awaited_condition}"))
    }
}
