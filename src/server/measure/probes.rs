//! A node's side of `compare --attach`, which measures a live cluster. This file also dispatches the commands of `link
//! test`.
//!
//! One use of `compare --attach` is a *session*. It writes keys of its own, the *probe keys*, and may switch the mode
//! and change gossip settings. It runs *phases*, each one measured workload (see `phase`). Its commands reach all nodes
//! through one member, the *coordinator*. Each node gives the session a lease, which most commands renew. When the
//! lease ends, the node undoes the session's changes.
//!
//! Every node cleans up by itself, so no single process has to survive. Before its first probe write, a node stores the
//! session's parameters (`SessionTerms`) in a *marker* key. If the node finds that key after a restart, it starts a new
//! lease, and cleans up when that ends. A TTL on the probe keys would not do: it would change the measured write and
//! depend on the wall clocks.
//!
//! The lease can expire at one node while the session goes on at the others, for example if that node is cut off. If
//! the node deleted the probe keys now, the deletes would replicate and spoil the measurement. It therefore restores
//! only its own settings at once, and deletes the keys when the session seems to have ended everywhere
//! (`has_ended_everywhere`).
//!
//! In a phase with an outage, a node that cannot reach the coordinator keeps its lease until the phase's own end.
//!
//! The probe keys and the marker are in `Database::PROBES`, which clients never see. A marker that was stored
//! below wire level 26 is in database 0, with its keys.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::clients::{self, Handles};
use super::links::{self, Reservation};
use super::phase::{InFlight, Phase, ProbeKeys, execute};
use crate::lock::Mutex;
use crate::msgpack;
use crate::protocol::cluster::switching::last_epoch;
use crate::protocol::command::operation::{Answer, Argument, Expiry, Keys, Mode, Operation, Text};
use crate::protocol::model::config::{Durability, Strategy, Tuning};
use crate::protocol::model::database::Database;
use crate::server::admin::members::MemberState;
use crate::server::admin::mode::{self, SwitchOptions};
use crate::server::admin::{Admin, ready};
use crate::server::host::{Recording, wall};
use crate::server::redis::Redis;
use crate::server::replica::Replica;
use crate::server::rpc::probe::{
    Capacity, Command, Description, LEASE, OPERATIONS_MAX, Outcome, Refusal, SessionTerms,
    Structure, Syncs, Variation,
};
use crate::server::rpc::{Request, Response};
use crate::task;

const MARKER_KEY: &[u8] = b"__probe:quorumor-session";

/// How often a session checks whether its lease has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The pause between two attempts to clean up. Nodes other than the coordinator also wait this long before their first
/// attempt, so that normally the coordinator's deletes arrive first, and the same keys are not deleted twice.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// After this long without a command, a node checks whether the session may be running without it; see
/// `Session::sleep_and_check_isolation`. A short sleep that lasts this long shows that the process was suspended.
const SILENCE_TIME: Duration = LEASE.checked_div(5).expect("the divisor is not zero");

/// Keys per DEL: about a millisecond in the shard.
const DELETE_BATCH: usize = 1_000;

/// A node's session and its current phase, if it has them. To avoid deadlocks, never take a shard's lock while holding
/// one of these.
pub(crate) struct Probes {
    admin: Arc<Admin>,
    session: Mutex<Option<Arc<Session>>>,
    phase: Mutex<Option<Arc<Phase>>>,
    /// Keeps a link test from running together with a session or another link test.
    reservation: Reservation,
    pub(crate) handles: Handles,
}

struct Session {
    id: u64,
    database: Database,
    terms: SessionTerms,
    /// When the lease ends at this node. `None` once it has ended, after which it cannot be renewed.
    lease_ends_at: Mutex<Option<Instant>>,
    /// The last time at which the session may have been running: when this node got a command, or was suspended or cut
    /// off and so could not tell. Cleanup waits until `LEASE` has passed since this time. `None` once the session is
    /// known to be over, so that cleanup need not wait.
    last_active_at: Mutex<Option<Instant>>,
    /// How many of the session's commands and operations are running. Cleanup waits for zero.
    in_flight: Arc<AtomicUsize>,
    /// Whether someone else has switched the mode during the session. Cleanup must then not switch back.
    leaves_mode_as_is: AtomicBool,
}

impl Probes {
    /// Creates the node's `Probes`. If a session was open when the node stopped, resumes its lease, so that it is
    /// cleaned up.
    pub(crate) fn resume(admin: &Arc<Admin>) -> Arc<Self> {
        let (session, phase, reservation, handles) = Default::default();
        let probes =
            Arc::new(Self { admin: Arc::clone(admin), session, phase, reservation, handles });
        let home = &admin.replicas.home;
        if let Some((database, (id, mut terms))) =
            admin.replicas.of_key(MARKER_KEY).and_then(|it| stored_marker(&it))
        {
            // `restore` is the mode that cleanup switches back to. If the coordinator is no member here, the marker
            // came with a backup of another cluster, and this cluster's mode must not be changed.
            let is_from_this_cluster =
                home.lock().shard().members().any(|(node, _)| node == terms.coordinator);
            terms.restore = terms.restore.filter(|_| is_from_this_cluster);
            if let Err(error) = probes.start_lease(id, database, terms) {
                log::warn!("cannot clean up after an interrupted comparison: {error}");
            }
        }
        probes
    }

    /// Carries out one command of the session or link test `id`.
    pub(crate) async fn serve(
        self: &Arc<Self>,
        id: u64,
        command: Command,
        redis: &Redis,
    ) -> Result<Outcome, Refusal> {
        let (admin, home) = (&self.admin, &self.admin.replicas.home);
        let session =
            || self.session.lock().clone().filter(|it| it.id == id).ok_or(Refusal::NoSession);
        // Renews the lease, and returns the current phase.
        let renew_and_get_phase =
            || session()?.renew().and(self.phase.lock().clone().ok_or(Refusal::NoSession));
        match command {
            Command::Describe => return Ok(Outcome::Described(describe(admin).await)),
            Command::Poll => return Ok(Outcome::Progress(renew_and_get_phase()?.progress(admin))),
            Command::Collect => {
                return Ok(Outcome::Records(Box::new(renew_and_get_phase()?.collect(admin))));
            }
            // The cluster's wire level.
            Command::Level => return Ok(Outcome::Level(home.lock().shard().wire_level())),
            Command::Syncs => return Ok(Outcome::Syncs(sync_statistics(home))),
            Command::Writes => return Ok(Outcome::Writes(renew_and_get_phase()?.writes())),
            Command::Received(writes) => {
                return Ok(Outcome::Received(renew_and_get_phase()?.arrival_times(admin, &writes)));
            }
            Command::OpenHidden(terms) => self.open(id, terms).await?,
            Command::Renew => drop(session()?.renew()?),
            Command::KeepMode => session()?.leaves_mode_as_is.store(true, Ordering::SeqCst),
            Command::Switch => {
                let _running = session()?.renew()?;
                // `restore` has the original mode. Switch to the other one.
                let to = match session()?.terms.restore.ok_or(Refusal::OutOfBounds)? {
                    (Mode::Eventual, _) => Mode::Strong,
                    (Mode::Strong, _) => Mode::Eventual,
                };
                if to == Mode::Eventual {
                    clients::check_none(admin, id).await.map_err(Refusal::Failed)?;
                    // The user may have interrupted the comparison meanwhile.
                    session()?.renew()?;
                }
                session()?.switch(admin, to).await.map_err(Refusal::Failed)?;
            }
            Command::Prepare(plan) => {
                let _running = session()?.renew()?;
                let (spreading, variation) = (plan.spreading, plan.variation.clone());
                self.replace_phase(Some(Arc::new(Phase::new(session()?.keys(), plan)?)));
                let trace = true;
                apply_gossip_settings(admin, spreading, &variation.unwrap_or_default(), trace);
            }
            Command::Start(start) => drop(task::spawn(renew_and_get_phase()?.run(
                Arc::clone(admin),
                start,
                session()?.renew()?,
            ))),
            Command::StartOutage(start, terms) => {
                let phase = renew_and_get_phase()?;
                phase.outage.begin(Arc::clone(admin), id, start, terms);
                task::spawn(phase.run(Arc::clone(admin), start, session()?.renew()?));
            }
            Command::Outage => return Ok(Outcome::Outage(renew_and_get_phase()?.outage.records())),
            Command::Reads => {
                return Ok(Outcome::Reads(renew_and_get_phase()?.reads.lock().clone()));
            }
            Command::Refusals => {
                return Ok(Outcome::Refusals(renew_and_get_phase()?.refused_writes.lock().clone()));
            }
            Command::Capacity => return Ok(Outcome::Capacity(capacity(admin))),
            Command::Clients => return Ok(Outcome::Clients(clients::own(redis, &self.handles))),
            Command::CheckClients => {
                clients::check_none(admin, id).await.map_err(Refusal::Failed)?
            }
            Command::Close => session()?.close(),
            Command::Trace(time) => {
                session()?.renew()?;
                admin.host.start_trace(time);
            }
            Command::Notes => {
                session()?.renew()?;
                return Ok(Outcome::Notes(admin.host.finish_trace()));
            }
            Command::Stop => renew_and_get_phase()?.cancel(),
            // The latencies of the phase's reads.
            Command::Waits => {
                let reads = renew_and_get_phase()?.reads.lock().clone();
                return Ok(Outcome::Waits(reads.iter().map(|it| it.ended - it.began).collect()));
            }
            // The wire level of each link, and this node's highest.
            Command::Levels => {
                let mut levels = links::levels(&admin.host);
                levels.push((admin.host.id, admin.host.net().levels().max));
                return Ok(Outcome::Levels(levels));
            }
            // A peer asks whether the session's lease still runs here.
            Command::Check if session()?.has_ended_here() => return Err(Refusal::NoSession),
            Command::Check => {}
            // The remaining commands are those of `link test`.
            Command::Reserve(_)
                if self.session.lock().as_ref().is_some_and(|it| !it.has_ended_here()) =>
            {
                return Err(Refusal::Busy);
            }
            Command::Reserve(time) => {
                self.reservation.reserve(id, time)?;
                // The test will load the network. Keep the resulting delays out of the round-trip estimates.
                admin.host.transfers.assume_load_until(admin.host.now() + time.min(LEASE));
            }
            Command::Ping { peers, count, pause } => {
                return links::ping(&admin.host, &peers, count, pause).await.map(Outcome::Echoes);
            }
            Command::Fetch(peer, time) => {
                return Ok(Outcome::Rate(links::fetch(&admin.host, peer, time).await));
            }
        }
        Ok(Outcome::Done)
    }

    /// Opens a session and writes its marker. Fails while another session or a link test is running.
    async fn open(self: &Arc<Self>, id: u64, terms: SessionTerms) -> Result<(), Refusal> {
        // This only checks that no link test has reserved the node: a reservation of zero time reserves nothing.
        self.reservation.reserve(id, Duration::ZERO)?;
        // An earlier session may have ended here and still wait to clean up, because it might be running elsewhere. The
        // start of a new session proves that it is not. Close it, and give its cleanup time to finish.
        let ended = self.session.lock().clone().filter(|it| it.has_ended_here());
        if let Some(session) = ended {
            session.close();
            task::sleep(3 * RETRY_INTERVAL).await;
        }
        let session = self.start_lease(id, Database::PROBES, terms)?;
        let _running = session.renew()?;
        session.write_marker(&self.admin).await.map_err(Refusal::Failed)
    }

    /// Registers a session and spawns the task that cleans up after it.
    fn start_lease(
        self: &Arc<Self>,
        id: u64,
        database: Database,
        terms: SessionTerms,
    ) -> Result<Arc<Session>, Refusal> {
        let mut current = self.session.lock();
        if current.is_some() {
            return Err(Refusal::Busy);
        } else if terms.keys > OPERATIONS_MAX {
            return Err(Refusal::OutOfBounds);
        }
        let (lease_ends_at, coordinator) =
            (Mutex::new(Some(Instant::now() + LEASE)), terms.coordinator);
        let session = Arc::new(Session {
            id,
            database,
            terms,
            lease_ends_at,
            last_active_at: Mutex::new(Some(Instant::now())),
            in_flight: Arc::default(),
            leaves_mode_as_is: AtomicBool::new(false),
        });
        *current = Some(Arc::clone(&session));
        log::info!("a comparison is attached");
        log::debug!("comparison {id:016x} runs through {coordinator:?}");
        let weak = Arc::downgrade(self);
        task::spawn(
            Arc::clone(&session).clean_up_after_lease(weak, coordinator == self.admin.host.id),
        );
        Ok(session)
    }

    fn expects_outage(&self) -> bool {
        let now = self.admin.host.uptime();
        self.phase.lock().as_ref().is_some_and(|phase| phase.outage.is_expected(now))
    }

    /// Cancels the current phase, and makes `next`, if any, record the shards' events from here on.
    fn replace_phase(&self, next: Option<Arc<Phase>>) {
        let mut phase = self.phase.lock();
        self.admin.host.record_with(next.clone().map(|it| it as Arc<dyn Recording>));
        std::mem::replace(&mut *phase, next).inspect(|previous| previous.cancel());
    }
}

impl Session {
    /// Switches the mode. A switch to strong mode leaves out the members that were absent when the session began and
    /// are still down. A member that went down later is never left out.
    async fn switch(&self, admin: &Admin, to: Mode) -> Result<(), String> {
        let down = admin.members.list().into_iter().filter(|it| it.state == MemberState::Down);
        let was_absent = |id: &String| id.parse().is_ok_and(|id| self.terms.absent.contains(&id));
        let without = match to {
            Mode::Strong => down.map(|member| member.node).filter(was_absent).collect(),
            Mode::Eventual => Vec::new(),
        };
        match mode::switch(admin, to, &SwitchOptions { without, ..SwitchOptions::default() }).await
        {
            Ok(report) if matches!(report.outcome, "done" | "already") => Ok(()),
            // Its text advises a flag of `quorumor mode`.
            Ok(report) if report.outcome == "unreachable" => Err(format!(
                "cannot switch to {to} mode without {}: wake or start them, and try again",
                report.nodes.join(", ")
            )),
            Ok(report) => Err(format!("cannot switch to {to} mode: {}", report.text)),
            Err(error) => Err(error.to_string()),
        }
    }

    fn keys(&self) -> ProbeKeys {
        ProbeKeys::new(self.database, self.id, self.terms.keys)
    }

    /// Extends the lease, or fails if it has ended. Cleanup does not start until the returned guard is dropped.
    fn renew(&self) -> Result<InFlight, Refusal> {
        self.mark_active();
        let mut lease_ends_at = self.lease_ends_at.lock();
        *lease_ends_at.as_mut().ok_or(Refusal::NoSession)? = Instant::now() + LEASE;
        Ok(InFlight::new(&self.in_flight))
    }

    fn mark_active(&self) {
        self.last_active_at.lock().iter_mut().for_each(|at| *at = Instant::now());
    }

    /// Ends the lease, and lets the cleanup begin without asking the peers.
    fn close(&self) {
        *self.lease_ends_at.lock() = None;
        *self.last_active_at.lock() = None;
    }

    /// Whether the session could be running without this node's knowledge: this node sees the coordinator as down, and
    /// at most half of the members as up.
    fn is_cut_off(&self, admin: &Admin) -> bool {
        let members = admin.members.list();
        let count = |state| members.iter().filter(|it| it.state == state).count();
        let coordinator = self.terms.coordinator.to_string();
        count(MemberState::Up) <= count(MemberState::Down)
            && members.iter().any(|it| it.node == coordinator && it.state == MemberState::Down)
    }

    /// Whether the session was closed, or has been inactive here for `LEASE` and no linked peer reports a running
    /// lease.
    async fn has_ended_everywhere(&self, admin: &Admin) -> bool {
        let Some(last_active_at) = *self.last_active_at.lock() else { return true };
        if last_active_at.elapsed() < LEASE {
            return false;
        }
        let peers = admin.host.net().peer_ids().into_iter();
        let checks =
            Vec::from_iter(peers.map(|peer| (peer, Request::Probe(self.id, Command::Check))));
        let responses = admin.host.call_all(checks).await.each;
        let runs_at_a_peer =
            responses.iter().any(|it| matches!(it, Some((Response::Probe(Ok(_)), _))));
        !runs_at_a_peer
    }

    /// Sleeps for `time`, and then checks whether the session may be running without this node. It may if it has been
    /// inactive here for `SILENCE_TIME`, and this node either was suspended or is cut off. In that case the session is
    /// marked as active, which postpones the cleanup by another `LEASE`. During an expected outage, the lease itself is
    /// renewed.
    async fn sleep_and_check_isolation(&self, probes: &Weak<Probes>, time: Duration) {
        let began = Instant::now();
        task::sleep(time).await;
        let is_silent = self.last_active_at.lock().is_some_and(|at| at.elapsed() > SILENCE_TIME);
        let was_suspended = || began.elapsed() > SILENCE_TIME;
        if let Some(Probes { admin, .. }) =
            probes.upgrade().as_deref().filter(|it| it.expects_outage())
        {
            let coordinator = self.terms.coordinator;
            let is_linked = admin.host.net().link_level(coordinator).is_some();
            if was_suspended() || !is_linked && coordinator != admin.host.id {
                self.renew().ok();
            }
        }
        let is_cut_off = |probes: Arc<Probes>| {
            // `net` is unset until the node's socket is bound.
            probes.admin.host.net.get().is_some() && self.is_cut_off(&probes.admin)
        };
        if is_silent && (was_suspended() || probes.upgrade().is_some_and(is_cut_off)) {
            self.mark_active();
        }
    }

    /// Whether the lease has ended at this node. A lease that is found expired can no longer be renewed.
    fn has_ended_here(&self) -> bool {
        let mut lease_ends_at = self.lease_ends_at.lock();
        lease_ends_at.take_if(|at| *at <= Instant::now());
        lease_ends_at.is_none()
    }

    /// Waits for the end of the lease, and restores the node's settings. Then tries to undo the session's changes to
    /// the cluster, until that succeeds or the node stops.
    async fn clean_up_after_lease(self: Arc<Self>, probes: Weak<Probes>, is_coordinator: bool) {
        while !self.has_ended_here() {
            self.sleep_and_check_isolation(&probes, CHECK_INTERVAL).await;
        }
        // Only the coordinator cleans up in the loop's first pass. The other nodes wait for one `RETRY_INTERVAL`.
        let (mut may_clean_up, mut has_deleted_keys, mut last_error) =
            (is_coordinator, false, String::new());
        let is_running = |probes: &Arc<Probes>| {
            probes.admin.host.net.get().is_some() && !probes.admin.host.is_closed()
        };
        let weak = probes;
        while let Some(probes) = weak.upgrade().filter(is_running) {
            let is_idle = self.in_flight.load(Ordering::SeqCst) == 0;
            let admin = &probes.admin;
            probes.replace_phase(None);
            apply_gossip_settings(admin, None, &Variation::default(), admin.host.config.trace);
            let has_ended_everywhere = self.has_ended_everywhere(admin).await;
            if std::mem::replace(&mut may_clean_up, true) && is_idle && has_ended_everywhere {
                match self.undo_cluster_changes(admin, &mut has_deleted_keys).await {
                    Ok(()) => {
                        *probes.session.lock() = None;
                        return log::info!("comparison {:016x} has ended", self.id);
                    }
                    Err(error) if error == last_error => {}
                    Err(error) => {
                        log::info!("still cleaning up after a comparison: {error}");
                        last_error = error;
                    }
                }
            }
            drop(probes);
            self.sleep_and_check_isolation(&weak, RETRY_INTERVAL).await;
        }
    }

    /// Deletes the probe keys, restores the mode, and finally deletes the marker. `has_deleted_keys` lets a retry skip
    /// the first step.
    async fn undo_cluster_changes(
        &self,
        admin: &Admin,
        has_deleted_keys: &mut bool,
    ) -> Result<(), String> {
        if !*has_deleted_keys {
            self.delete_keys(admin).await?;
            *has_deleted_keys = true;
        }
        let has_own_marker = || async {
            let marker = self.read_marker(admin).await?.and_then(|value| decode_marker(&value));
            Ok::<_, String>(marker.is_some_and(|(id, _)| id == self.id))
        };
        if let Some((original_mode, original_epoch)) = self.terms.restore {
            let current = describe(admin).await;
            // Fail, and so retry later, while this node cannot serve clients.
            current.unready.map_or(Ok(()), Err)?;
            // Switch back only if the session's switch is still the latest. Otherwise another node has restored the
            // mode already, or an operator has chosen one since. Normally the session's switch led to `original_epoch +
            // 1`, and any later switch has raised the epoch further.
            let last_strong_epoch =
                admin.replicas.home.lock().shard().last_strong_epoch().map(|it| it.0);
            let is_still_switched = match original_mode {
                // In a partitioned cluster, the epoch also rises when one shard aborts an attempt, so a higher epoch
                // proves nothing. The marker then decides. It is deleted only after some node has restored the mode, so
                // while it exists, the mode must still be restored.
                _ if current.structure.is_some_and(|it| it.layout.is_some()) => {
                    current.mode != original_mode
                        && (current.epoch.checked_sub(original_epoch) == Some(1)
                            || has_own_marker().await?)
                }
                // The session switched from strong to eventual mode. An aborted attempt to switch back also raises the
                // epoch, but leaves the cluster in eventual mode. So check instead that no strong epoch has begun since
                // the original one.
                Mode::Strong => {
                    current.epoch > original_epoch && last_strong_epoch == Some(original_epoch)
                }
                Mode::Eventual => current.epoch.checked_sub(original_epoch) == Some(1),
            };
            if is_still_switched && !self.leaves_mode_as_is.load(Ordering::SeqCst) {
                self.switch(admin, original_mode).await?;
            }
        }
        if has_own_marker().await? {
            self.delete(admin, vec![Argument(MARKER_KEY)]).await?;
        }
        Ok(())
    }

    async fn delete_keys(&self, admin: &Admin) -> Result<(), String> {
        let keys: Vec<_> = self.keys().all().collect();
        for batch in keys.chunks(DELETE_BATCH) {
            self.delete(admin, batch.iter().map(|key| Argument(key)).collect()).await?;
        }
        Ok(())
    }

    async fn delete(&self, admin: &Admin, keys: Vec<Argument<'_>>) -> Result<(), String> {
        let outcome = execute(admin, self.database, Operation::Keys(Keys::Delete(keys))).await;
        outcome
            .into_checked_answer()
            .map(drop)
            .map_err(|why| format!("cannot delete the probe keys: {why}"))
    }

    /// Reads the marker's value. It is `None` if the key does not exist, and empty if the key has another type.
    async fn read_marker(&self, admin: &Admin) -> Result<Option<Vec<u8>>, String> {
        let get = Operation::Text(Text::Get(Argument(MARKER_KEY)));
        match execute(admin, self.database, get).await.answer {
            Ok(Answer::Nil) => Ok(None),
            Ok(Answer::Bulk(value)) => Ok(Some(value)),
            Ok(_) => Ok(Some(Vec::new())),
            Err(failure) => Err(format!("cannot read {}: {failure}", MARKER_KEY.escape_ascii())),
        }
    }

    /// Stores the session's id and parameters in the marker. Fails if that key holds something other than a marker.
    async fn write_marker(&self, admin: &Admin) -> Result<(), String> {
        if self.read_marker(admin).await?.is_some_and(|value| decode_marker(&value).is_none()) {
            return Err(format!(
                "the key {} holds user data: rename it",
                MARKER_KEY.escape_ascii()
            ));
        }
        let value = msgpack::encode(&(self.id, &self.terms));
        let set = Operation::set(MARKER_KEY, &value[..], Expiry::None);
        let outcome = execute(admin, self.database, set).await;
        outcome.into_checked_answer().map(drop).map_err(|error| error.to_string())
    }
}

/// Applies a phase's gossip settings to every data replica. Settings that the phase omits revert to the node's
/// configuration. `spreading` is the gossip strategy and whether pushes are eager, and `variation` has the interval,
/// the fanout and the topology. With `trace`, the shards emit the events that a phase records.
fn apply_gossip_settings(
    admin: &Admin,
    spreading: Option<(Strategy, bool)>,
    variation: &Variation,
    trace: bool,
) {
    let config = &admin.host.config;
    let (strategy, eager) = spreading.unwrap_or((config.strategy, config.eager));
    let (interval, fanout) =
        (variation.interval.unwrap_or(config.interval), variation.fanout.unwrap_or(config.fanout));
    for replica in admin.replicas.data() {
        let shard = &mut replica.lock().guarded.shard;
        shard.apply_tuning(Tuning { strategy, eager, interval, fanout, trace });
        shard.use_overlay(variation.overlay.as_ref().unwrap_or(&admin.host.overlay).clone());
    }
}

fn capacity(admin: &Admin) -> Capacity {
    let budget = admin.replicas.home.durable.as_ref().map(|it| it.journal.space().budget());
    let on_disk = budget.map(|it| (it.state_bytes_max() - it.state_bytes()).max(0));
    Capacity {
        memory_bytes: admin.host.memory.budget().free_bytes(),
        disk_bytes: on_disk.map(|bytes| bytes.try_into().unwrap_or(usize::MAX)),
        allows_faults: admin.host.net().allows_faults(),
    }
}

/// Returns the sync statistics of the journal, which all replicas of a node share.
fn sync_statistics(home: &Replica) -> Syncs {
    let Some(durable) = &home.durable else { return Syncs::default() };
    let (count, time) = durable.journal.syncs();
    Syncs { count, time, is_always: durable.durability == Durability::Always }
}

fn decode_marker(marker: &[u8]) -> Option<(u64, SessionTerms)> {
    msgpack::decode(marker).ok()
}

/// Looks for a marker in a replica's local data. Returns its database, and the session's id and parameters.
fn stored_marker(replica: &Replica) -> Option<(Database, (u64, SessionTerms))> {
    [Database::PROBES, Database::DEFAULT].into_iter().find_map(|database| {
        let key = database.stored_key(MARKER_KEY);
        let marker = replica
            .read(&key, |reader, _| reader.string(&key, wall(), |value| decode_marker(value?)))?;
        Some((database, marker))
    })
}

/// Returns this node's settings and its view of the cluster.
async fn describe(admin: &Admin) -> Description {
    let unready = ready::unready_reason(admin).await;
    let members = admin.members.list().into_iter();
    let members = members
        .filter(|member| matches!(member.state, MemberState::Up | MemberState::Down))
        .filter_map(|member| Some((member.node.parse().ok()?, member.name)))
        .collect();
    let (router, layout) = (&admin.requests.router, admin.host.layout);
    let (stored, has_mixed_modes) = (router.table(), router.common_mode().is_none());
    let fewest_replicas = layout.map(|_| router.fewest_replicas());
    let (config, guard) = (&admin.host.config, admin.replicas.home.lock());
    let status = guard.shard().strong_status();
    let (mode, epoch, is_switching) = match layout {
        Some(_) => (stored.table.mode, last_epoch(&stored.table).0, has_mixed_modes),
        None => (status.mode, status.epoch, status.switching),
    };
    let layout = layout.map(|it| (it.shards(), it.replicas()));
    let structure = Structure { topology: admin.host.overlay.topology(), layout, fewest_replicas };
    Description {
        mode,
        epoch,
        unready: unready.or_else(|| is_switching.then(|| "is switching modes".to_owned())),
        spreading: (config.strategy, config.eager),
        interval: config.interval,
        fanout: config.fanout,
        clock: guard.shard().clock(),
        members,
        structure: Some(structure).filter(|it| *it != Structure::default()),
    }
}
