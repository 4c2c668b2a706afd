//! The lease of a measurement session, and undoing the session when the lease ends.
//!
//! Every node cleans up by itself, so no single process has to survive. Before its first probe a node
//! writes the session's terms to a marker key, and resumes the lease if it finds that key after a restart.
//! A TTL on the probe keys would change the measured write and depend on the wall clocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_std::task;

use super::phase::{InFlight, Phase, ProbeKeys};
use super::{Command, LEASE, OPERATIONS_MAX, Outcome, Refusal, Terms, describe};
use crate::lock::Mutex;
use crate::protocol::boundary::Reply;
use crate::protocol::event::Event;
use crate::protocol::model::level::LEVEL_0_3;
use crate::protocol::operation::{Answer, Keys, Mode, Operation, Word};
use crate::protocol::time::Time;
use crate::server::node::{Node, WeakNode};
use crate::server::{MemberState, SwitchOptions};

const MARKER: &[u8] = b"__probe:quorumor-session";

const PARTITIONED: &str = "its cluster is partitioned, and only a cluster without --shards can be \
    measured while it runs. Nothing was changed. To compare layouts, run `quorumor compare --shards N`";

const UPGRADING: &str = "switching modes without some members needs wire level 22: finish the \
    upgrade, or leave out --consistency. Nothing was changed";

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The pause after a failed cleanup. Also the coordinator's head start, which saves duplicate deletions.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Keys per DEL: about a millisecond in the shard.
const DELETE_BATCH: usize = 1_000;

/// A node's session, if it has one. Locks here are taken after the shard's, never before.
#[derive(Default)]
pub(in crate::server) struct Probes {
    session: Mutex<Option<Arc<Session>>>,
    phase: Mutex<Option<Arc<Phase>>>,
    /// Whether there is a phase; spares other traffic the lock.
    recording: AtomicBool,
}

struct Session {
    id: u64,
    terms: Terms,
    /// When the lease ends; `None` once it has ended, which is final.
    expires: Mutex<Option<Instant>>,
    in_flight: Arc<AtomicUsize>,
    /// Whether an operator has chosen a mode during the session.
    keeps_mode: AtomicBool,
}

impl Probes {
    /// Whether a comparison is measuring now.
    pub(in crate::server) fn is_recording(&self) -> bool {
        self.recording.load(Ordering::Relaxed)
    }

    /// Records an event if it concerns a probe key.
    pub(in crate::server) fn observe(&self, now: Time, event: &Event) {
        if self.is_recording()
            && let Some(phase) = &*self.phase.lock()
        {
            phase.observe(now.since(Time::START), event);
        }
    }

    fn replace_phase(&self, next: Option<Arc<Phase>>) {
        let mut phase = self.phase.lock();
        self.recording.store(next.is_some(), Ordering::Relaxed);
        if let Some(previous) = std::mem::replace(&mut *phase, next) {
            previous.cancel();
        }
    }
}

/// Resumes the lease of a session that was open when the node stopped.
pub(in crate::server) fn resume(node: &Node) {
    if node.layout().is_some() {
        return;
    }
    let Some((id, mut terms)) = marker(node) else { return };
    // A backup can carry the marker into another cluster, whose mode is not this session's to change.
    let is_ours = node.enter().shard().members().any(|(member, _)| member == terms.coordinator);
    terms.restore = terms.restore.filter(|_| is_ours);
    if let Err(error) = begin(node, id, terms) {
        log::warn!("cannot clean up after an interrupted comparison: {error}");
    }
}

/// Carries out one command of session `id`.
pub(in crate::server) async fn serve(
    node: &Node,
    id: u64,
    command: Command,
) -> Result<Outcome, Refusal> {
    // The steps below would act on the control shard.
    if node.layout().is_some() {
        return Err(Refusal::Failed(PARTITIONED.to_owned()));
    }
    let probes = &node.host().probes;
    let session =
        || probes.session.lock().clone().filter(|it| it.id == id).ok_or(Refusal::NoSession);
    let phase = || session()?.renew().and(probes.phase.lock().clone().ok_or(Refusal::NoSession));
    match command {
        Command::Describe => return Ok(Outcome::Described(describe(node).await)),
        Command::Poll => return Ok(Outcome::Progress(phase()?.progress(node))),
        Command::Collect => return Ok(Outcome::Records(Box::new(phase()?.collect(node)))),
        Command::Open(terms) => {
            if !terms.absent.is_empty() && node.enter().shard().wire_level() < LEVEL_0_3 {
                return Err(Refusal::Failed(UPGRADING.to_owned()));
            }
            let _running = begin(node, id, terms.clone())?.renew()?;
            write_marker(node, id, terms).await.map_err(Refusal::Failed)?;
        }
        Command::Renew => drop(session()?.renew()?),
        Command::KeepMode => session()?.keeps_mode.store(true, Ordering::SeqCst),
        Command::Switch => {
            let _running = session()?.renew()?;
            let to = match session()?.terms.restore.ok_or(Refusal::OutOfBounds)? {
                (Mode::Eventual, _) => Mode::Strong,
                (Mode::Strong, _) => Mode::Eventual,
            };
            session()?.switch(node, to).await.map_err(Refusal::Failed)?;
        }
        Command::Prepare(plan) => {
            let (_running, config) = (session()?.renew()?, node.config());
            let (strategy, eager) = plan.spreading.unwrap_or((config.strategy, config.eager));
            probes.replace_phase(Some(Arc::new(Phase::new(session()?.keys(), plan)?)));
            node.enter().slot.shard.retune(strategy, eager, true);
        }
        Command::Start(at) => {
            drop(task::spawn(phase()?.run(node.clone(), at, session()?.renew()?)))
        }
        Command::Close => *session()?.expires.lock() = None,
    }
    Ok(Outcome::Done)
}

fn marker(node: &Node) -> Option<(u64, Terms)> {
    rmp_serde::from_slice(&node.get(MARKER)?).ok()
}

async fn write_marker(node: &Node, id: u64, terms: Terms) -> Result<(), String> {
    if node.read(|reader| reader.contains(MARKER, node.wall())) && marker(node).is_none() {
        return Err(format!("the key {} holds user data: rename it", MARKER.escape_ascii()));
    }
    let value = rmp_serde::to_vec(&(id, terms)).expect("terms can be encoded");
    node.set(MARKER, value).await.map(drop).map_err(|error| error.to_string())
}

fn begin(node: &Node, id: u64, terms: Terms) -> Result<Arc<Session>, Refusal> {
    let mut current = node.host().probes.session.lock();
    if current.is_some() {
        return Err(Refusal::Busy);
    } else if terms.keys > OPERATIONS_MAX {
        return Err(Refusal::OutOfBounds);
    }
    let (expires, coordinator) = (Mutex::new(Some(Instant::now() + LEASE)), terms.coordinator);
    let session = Arc::new(Session {
        id,
        terms,
        expires,
        in_flight: Arc::default(),
        keeps_mode: AtomicBool::new(false),
    });
    *current = Some(Arc::clone(&session));
    log::info!("comparison {id:016x} is attached through {coordinator:?}");
    let weak = node.downgrade();
    task::spawn(Arc::clone(&session).supervise(weak, coordinator == node.id()));
    Ok(session)
}

impl Session {
    /// Switches the mode. A member that went down after the session began is never left out.
    async fn switch(&self, node: &Node, to: Mode) -> Result<(), String> {
        let down = node.members().into_iter().filter(|it| it.state == MemberState::Down);
        let was_absent = |id: &String| id.parse().is_ok_and(|id| self.terms.absent.contains(&id));
        let without = match to {
            Mode::Strong => down.map(|member| member.node).filter(was_absent).collect(),
            Mode::Eventual => Vec::new(),
        };
        match node.switch_mode(to, &SwitchOptions { without, ..SwitchOptions::default() }).await {
            Ok(report) if matches!(report.outcome, "done" | "already") => Ok(()),
            Ok(report) => Err(format!("cannot switch to {to} mode: {}", report.text)),
            Err(error) => Err(error.to_string()),
        }
    }

    fn keys(&self) -> ProbeKeys {
        ProbeKeys::new(self.id, self.terms.keys)
    }

    /// Extends the lease. Cleanup waits until the result is dropped.
    fn renew(&self) -> Result<InFlight, Refusal> {
        let mut expires = self.expires.lock();
        *expires.as_mut().ok_or(Refusal::NoSession)? = Instant::now() + LEASE;
        Ok(InFlight::new(&self.in_flight))
    }

    fn has_ended(&self) -> bool {
        let mut expires = self.expires.lock();
        expires.take_if(|at| *at <= Instant::now());
        expires.is_none()
    }

    /// Waits for the end of the lease, then retries the cleanup for as long as the node runs.
    async fn supervise(self: Arc<Self>, node: WeakNode, is_coordinator: bool) {
        while !self.has_ended() {
            task::sleep(CHECK_INTERVAL).await;
        }
        let (mut is_turn, mut has_deleted, mut last_error) = (is_coordinator, false, String::new());
        while let Some(node) = node.upgrade().filter(|it| it.has_started() && !it.is_closed()) {
            let is_idle = self.in_flight.load(Ordering::SeqCst) == 0;
            let (probes, config) = (&node.host().probes, node.config());
            probes.replace_phase(None);
            node.enter().slot.shard.retune(config.strategy, config.eager, config.trace);
            if std::mem::replace(&mut is_turn, true) && is_idle {
                match self.undo(&node, &mut has_deleted).await {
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
            drop(node);
            task::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn undo(&self, node: &Node, has_deleted: &mut bool) -> Result<(), String> {
        if !*has_deleted {
            self.delete_keys(node).await?;
            *has_deleted = true;
        }
        if let Some((mode, epoch)) = self.terms.restore {
            let now = describe(node).await;
            now.unready.map_or(Ok(()), Err)?;
            // Otherwise the mode was restored, or an operator has chosen one since. An aborted switch
            // to strong mode uses up epochs, so that case goes by the last strong one.
            let last_strong = node.enter().shard().last_strong_epoch().map(|it| it.0);
            let is_switched = match mode {
                Mode::Strong => now.epoch > epoch && last_strong == Some(epoch),
                Mode::Eventual => now.epoch.checked_sub(epoch) == Some(1),
            };
            if is_switched && !self.keeps_mode.load(Ordering::SeqCst) {
                self.switch(node, mode).await?;
            }
        }
        if marker(node).is_some_and(|(id, _)| id == self.id) {
            node.delete(MARKER).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn delete_keys(&self, node: &Node) -> Result<(), String> {
        let keys: Vec<_> = self.keys().all().collect();
        for batch in keys.chunks(DELETE_BATCH) {
            let delete = Keys::Delete(batch.iter().map(|key| Word(key)).collect());
            match node.execute(&Operation::Keys(delete)).await {
                Reply::Operated { answer: Answer::Integer(_), .. } => {}
                Reply::Refused(why) => return Err(format!("cannot delete the probe keys: {why}")),
                _ => return Err("cannot delete the probe keys: writes are refused".to_owned()),
            }
        }
        Ok(())
    }
}
