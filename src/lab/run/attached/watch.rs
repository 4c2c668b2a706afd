//! Monitors which peers drop out of a run of `compare --attach`, and how soon they catch up after they return.
//!
//! It polls the *coordinator*, the member through which the measurement runs. Here a peer counts as dropped out as soon
//! as the coordinator has no link to it or does not hear it, even if the `Session` has not noticed yet. It has caught up when it holds
//! every write that the other peers held at its return.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future;

use super::guide::{Duty, Guide, Missing};
use super::outage::{CUT_PERIOD, OUTAGE_MAX};
use super::run::Load;
use super::session::{ByPeer, COORDINATOR, POLL_INTERVAL, Session};
use super::{AttachError, MemberRpc};
use crate::lab::plan::point::Point;
use crate::lab::results::faults::{FaultTimeline, Machine};
use crate::lab::results::record::Trace;
use crate::lab::results::run::Dropout;
use crate::lab::results::run::Run;
use crate::lab::results::statistics::{milliseconds, rounded};
use crate::lock::Mutex;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::version::VersionVector;
use crate::server::rpc::member::Snapshot;
use crate::server::rpc::probe::{Command, Outcome};
use crate::text::printable;

/// The poll interval while no peer is unlinked or catching up. It can be long, because a silent peer loses its link
/// only after about 2 s.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long an expected failure's run goes on after all peers have caught up.
const AFTERMATH: Duration = Duration::from_secs(2);

/// A returned peer's targets are taken again after this time. A fold can drop origins that they name, and the peer could
/// then never reach them.
const TARGETS_AGE_MAX: Duration = Duration::from_secs(3);

/// How much longer than at the start the peers may take to send their states. A request on a link that is about to end
/// gets no answer, and waiting for its timeout would hide a machine's return for 10 s.
const PATIENCE_MIN: Duration = Duration::from_millis(500);

/// How the monitor steers a run's load.
#[derive(Default)]
pub(super) struct Control<'a> {
    pub(super) ending: Mutex<Ending>,
    /// The peers that the nodes cut off themselves.
    pub(super) cut_off: Vec<usize>,
    /// Tells the user what to do.
    pub(super) on_start: Option<&'a (dyn Fn() + Sync)>,
}

/// When a load ends.
#[derive(Clone, Copy, Default)]
pub(super) enum Ending {
    #[default]
    AsPlanned,
    NotBefore(Instant),
    Now,
}

/// Records the dropouts of one run.
pub(super) struct DropoutMonitor<'a, R> {
    session: &'a Session<'a, R>,
    /// The numbers of the peers that were live at the start.
    peers: Vec<usize>,
    /// The id of each peer. One without a data directory has a new id after a restart.
    ids: Vec<NodeId>,
    /// Those of `peers` that were the primary of a shard at the start.
    primaries: Vec<usize>,
    /// The latest absence of each peer that has dropped out.
    absences: ByPeer<Absence>,
    /// Each change of the primary, as the coordinator sees it. With shards, that is the primary of its first shard.
    primary_changes: Vec<(Instant, Option<usize>)>,
    /// How long a poll waits for the peers' states. It grows whenever that is too short.
    patience: Duration,
}

/// One period in which a peer had no link to the coordinator, and its recovery.
struct Absence {
    /// The time of the last poll at which the peer had no link.
    last_unlinked_at: Instant,
    /// The time of the first such poll.
    first_unlinked_at: Instant,
    /// The peers' states, which it must catch up with, and when they were taken. `None` until it returns.
    catch_up_targets: Option<(Vec<Snapshot>, Instant)>,
    /// The time from `last_unlinked_at` until the peer had caught up. `None` until then.
    catch_up_time: Option<Duration>,
}

impl Control<'_> {
    pub(super) fn announce_start(&self) {
        if !self.cut_off.is_empty() {
            *self.ending.lock() = Ending::NotBefore(Instant::now() + CUT_PERIOD.end);
        }
        self.on_start.inspect(|notify| notify());
    }
}

impl Absence {
    fn needs_targets(&self) -> bool {
        self.catch_up_targets.as_ref().is_none_or(|(_, at)| at.elapsed() >= TARGETS_AGE_MAX)
    }

    fn caught_up_at(&self) -> Option<Instant> {
        Some(self.last_unlinked_at + self.catch_up_time?)
    }
}

impl<'a, R: MemberRpc> DropoutMonitor<'a, R> {
    pub(super) async fn new(session: &'a Session<'a, R>) -> Result<Self, AttachError> {
        let (peers, ids, asked_at) = (session.live_peers(), session.ids(), Instant::now());
        let snapshots = session.snapshots(&peers).await?;
        let primaries = snapshots
            .iter()
            .filter(|(peer, snapshot)| is_primary(ids[**peer], snapshot))
            .map(|(peer, _)| *peer)
            .collect();
        Ok(Self {
            session,
            peers,
            ids,
            primaries,
            absences: ByPeer::new(),
            primary_changes: Vec::new(),
            patience: PATIENCE_MIN + asked_at.elapsed(),
        })
    }

    /// Returns the instructions for the user to cause an outage; see `Duty::request`.
    pub(super) fn instructions(&self, point: &Point, is_local: bool, first_cut: &str) -> String {
        let names = self.session.names();
        let coordinator = &names[COORDINATOR];
        let primary_hint = match self.primaries[..] {
            [] => "Eventual mode has no primary.".to_owned(),
            [COORDINATOR] if !is_local => {
                format!("The primary is {coordinator}: to see it fail, attach to another member.")
            }
            [.., last] => format!(
                "{} primary is {}.",
                if self.primaries.len() > 1 { "A shard's" } else { "The" },
                names[last]
            ),
        };
        let request = duty_in(point).request(coordinator, is_local, first_cut);
        let seconds = point.issuing().as_secs();
        format!(
            "{request} {primary_hint} The writes go on for {seconds} s, or until all have caught up."
        )
    }

    pub(super) fn was_primary(&self, name: &str) -> bool {
        self.primaries.iter().any(|peer| self.session.names()[*peer] == name)
    }

    /// Returns the primary at the start, if there was just one.
    pub(super) fn first_primary(&self) -> Option<usize> {
        self.primaries.first().copied().filter(|_| self.primaries.len() == 1)
    }

    /// Returns the peers that the coordinator does not hear, although their links may not have ended yet.
    async fn silent_peers(&self) -> Result<Vec<NodeId>, AttachError> {
        let Some(Outcome::Outage(records)) = self.session.ask(Command::Outage).await? else {
            return Ok(Vec::new());
        };
        Ok(records.silences.iter().filter(|it| it.to.is_none()).map(|it| it.peer).collect())
    }

    /// Returns the states of those `peers` that answer, or `None` if one of them keeps the poll waiting.
    async fn states(&mut self, peers: &[usize]) -> Result<Option<ByPeer<Snapshot>>, AttachError> {
        let answered = async { self.session.snapshots_under(&self.ids, peers).await.map(Some) };
        let timed_out = async {
            Timer::after(self.patience).await;
            Ok(None)
        };
        let states = future::or(answered, timed_out).await?;
        if states.is_none() {
            self.patience += PATIENCE_MIN;
        }
        Ok(states)
    }

    /// Checks whether the `linked` peers that were absent have caught up. It takes one round of requests however many they
    /// are, since all peers return together if the coordinator was cut off.
    async fn check_catch_up(&mut self, linked: &[usize]) -> Result<(), AttachError> {
        let (mut returned, mut needs_targets) = (Vec::new(), false);
        for (peer, absence) in &self.absences {
            if linked.contains(peer) && absence.catch_up_time.is_none() {
                returned.push(*peer);
                needs_targets |= absence.needs_targets();
            }
        }
        if returned.is_empty() {
            return Ok(());
        }
        // The first poll after a return asks all linked peers, and their states become the targets.
        let Some(states) = self.states(if needs_targets { linked } else { &returned }).await?
        else {
            return Ok(());
        };
        for (peer, absence) in self.absences.iter_mut().filter(|it| returned.contains(it.0)) {
            if needs_targets && absence.needs_targets() {
                absence.catch_up_targets =
                    Some((states.values().cloned().collect(), Instant::now()));
            }
            if let Some((state, (targets, _))) =
                states.get(peer).zip(absence.catch_up_targets.as_ref())
                && targets.iter().all(|target| has_caught_up_with(state, target))
            {
                absence.catch_up_time = Some(absence.last_unlinked_at.elapsed());
            }
        }
        Ok(())
    }

    /// Gives an absent peer the id of a new member with its name.
    async fn recognize_restarts(&mut self, coordinator: &Snapshot) -> Result<(), AttachError> {
        let is_new = |id: &NodeId| {
            !self.ids.contains(id) && coordinator.sent.iter().any(|(linked, _)| linked == id)
        };
        if coordinator.sent.iter().any(|(id, _)| is_new(id))
            && let Some(Outcome::Described(cluster)) = self.session.ask(Command::Describe).await?
        {
            let names = self.session.names();
            for (id, name) in Vec::from_iter(cluster.members.iter().filter(|(id, _)| is_new(id))) {
                let peer = self.absences.keys().find(|peer| names[**peer] == printable(name));
                peer.inspect(|peer| self.ids[**peer] = *id);
            }
        }
        Ok(())
    }

    /// Polls until an error occurs, so the caller races it against the run. If the `point` expects an outage, it ends the
    /// load once all peers that dropped out have caught up.
    pub(super) async fn run<T>(
        &mut self,
        point: &Point,
        notify: &(dyn Fn(&str) + Sync),
        control: &Control<'_>,
    ) -> Result<T, AttachError> {
        let (session, expects_failure) = (self.session, point.has_attached_outage());
        let duty = if control.cut_off.is_empty() { duty_in(point) } else { Duty::Nothing };
        let peers = self.peers.clone();
        let mut guide = Guide::new(duty, session.names(), peers.len() - 1, Instant::now());
        loop {
            let caught_up_at =
                Option::<Vec<_>>::from_iter(self.absences.values().map(Absence::caught_up_at));
            let last_caught_up_at = caught_up_at.iter().flatten().max();
            let last_dropout_at = self.absences.values().map(|it| it.first_unlinked_at).max();
            let is_over = expects_failure
                && last_caught_up_at.is_some_and(|at| at.elapsed() >= AFTERMATH)
                // Another machine may just have been unplugged.
                && self.states(&peers).await?.is_some_and(|it| it.len() == peers.len());
            if is_over {
                *control.ending.lock() = Ending::Now;
            } else if let Some(at) = last_dropout_at.filter(|_| expects_failure) {
                *control.ending.lock() = Ending::NotBefore(at + OUTAGE_MAX);
            }
            let is_idle = caught_up_at.is_some() && !expects_failure;
            Timer::after(if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }).await;
            let polled_at = Instant::now();
            let Some(coordinator) = session.snapshots(&[COORDINATOR]).await?.remove(&COORDINATOR)
            else {
                continue;
            };
            if !is_idle {
                self.recognize_restarts(&coordinator).await?;
            }
            let silent = if expects_failure { self.silent_peers().await? } else { Vec::new() };
            let ids = &self.ids;
            let first_shard = coordinator.replicas.values().next();
            let primary = first_shard.map_or(coordinator.primary, |replica| replica.primary);
            let primary =
                ids.iter().position(|id| Some(*id) == primary && !self.primaries.is_empty());
            if self.primary_changes.last().is_none_or(|(_, last)| *last != primary) {
                self.primary_changes.push((polled_at, primary));
            }
            // `Snapshot::sent` has an entry for each of the coordinator's links.
            let (linked, unlinked): (Vec<usize>, Vec<usize>) =
                self.peers.iter().partition(|peer| {
                    **peer == COORDINATOR
                        || coordinator
                            .sent
                            .iter()
                            .any(|(id, _)| *id == ids[**peer] && !silent.contains(id))
                });
            let unheard = unlinked.iter().copied().filter(|peer| silent.contains(&ids[*peer]));
            let unheard = BTreeSet::from_iter(unheard);
            for &peer in &unlinked {
                // An absence continues if the peer has not returned since the last poll. Otherwise a new one begins.
                let ongoing =
                    self.absences.get(&peer).filter(|absence| absence.catch_up_targets.is_none());
                let first_unlinked_at =
                    ongoing.map_or(polled_at, |absence| absence.first_unlinked_at);
                let absence = Absence {
                    last_unlinked_at: polled_at,
                    first_unlinked_at,
                    catch_up_targets: None,
                    catch_up_time: None,
                };
                self.absences.insert(peer, absence);
            }
            self.check_catch_up(&linked).await?;
            let behind = self.absences.iter().filter(|(_, it)| it.catch_up_time.is_none());
            let behind = behind.map(|(peer, _)| *peer).collect();
            let missing = Missing { unlinked: unlinked.into_iter().collect(), unheard, behind };
            guide.observe(&missing, polled_at).iter().for_each(|sentence| notify(sentence));
        }
    }

    pub(super) fn timeline(&self, point: &Point, load: &Load, result: &Run) -> FaultTimeline {
        let (history, seconds, live) =
            (&load.history, rounded(result.seconds), self.session.live_peers());
        let time = |at: Instant| {
            rounded(at.saturating_duration_since(load.started_at).as_secs_f64().min(seconds))
        };
        let machines = self.session.names().into_iter().enumerate().map(|(peer, name)| {
            let absence = self.absences.get(&peer);
            let down = absence.map(|it| {
                let has_returned = it.catch_up_targets.is_some();
                (
                    time(it.first_unlinked_at),
                    if has_returned { time(it.last_unlinked_at) } else { seconds },
                )
            });
            let caught_up = absence.and_then(Absence::caught_up_at).map(time);
            Machine {
                name,
                down: Vec::from_iter(down),
                caught_up: Vec::from_iter(caught_up),
                lacks_records: !live.contains(&peer),
                ..Machine::default()
            }
        });
        let mut machines = Vec::from_iter(machines);
        let primaries =
            load.outage.amend(&mut machines, &self.session.ids(), seconds).unwrap_or_else(|| {
                self.primary_changes.iter().map(|(at, it)| (time(*at), *it)).collect()
            });
        for (peer, _) in history.arrivals_by_node.iter().filter(|_| point.cuts_network) {
            machines[*peer].cut_off = std::mem::take(&mut machines[*peer].down);
        }
        let has_lost_conflict = |write: &Trace| load.has_lost_conflict(write);
        let (records, has_converged) = ((history, &load.reads[..]), result.unfinished == 0);
        FaultTimeline::new(machines, seconds, &primaries, records, has_lost_conflict, has_converged)
    }

    /// Returns the report's record of each peer that lost its link or was dropped from the session.
    pub(super) fn dropouts(&self) -> Vec<Dropout> {
        let (names, live_peers) = (self.session.names(), self.session.live_peers());
        let dropped_out = self
            .peers
            .iter()
            .filter(|peer| self.absences.contains_key(peer) || !live_peers.contains(peer));
        Vec::from_iter(dropped_out.map(|peer| {
            let absence = self.absences.get(peer);
            Dropout {
                name: names[*peer].clone(),
                was_primary: self.primaries.contains(peer),
                returned: absence.is_some_and(|absence| absence.catch_up_targets.is_some()),
                unlinked_ms: absence.map_or(0.0, |absence| {
                    milliseconds(absence.last_unlinked_at - absence.first_unlinked_at)
                }),
                catch_up_ms: absence.and_then(|absence| absence.catch_up_time).map(milliseconds),
            }
        }))
    }
}

/// Returns what the user must do for a `point`, unless the nodes make the cut.
fn duty_in(point: &Point) -> Duty {
    match (point.has_attached_outage(), point.cuts_network) {
        (false, _) => Duty::Nothing,
        (true, true) => Duty::Cut,
        (true, false) => Duty::Failure,
    }
}

/// Whether `node`, by its own `snapshot`, is the primary of any shard in strong mode, the control shard included.
fn is_primary(node: NodeId, snapshot: &Snapshot) -> bool {
    let shards = snapshot.replicas.values().map(|it| (it.mode, it.primary));
    shards.chain([(snapshot.mode, snapshot.primary)]).any(|it| it == (Mode::Strong, Some(node)))
}

/// Whether `peer` has all of `target`'s dots in the shards that both have. In a partitioned cluster it is false while
/// `peer` has no data replica yet.
fn has_caught_up_with(peer: &Snapshot, target: &Snapshot) -> bool {
    let includes = |held: &VersionVector, wanted: &VersionVector| wanted.without(held).dots() == 0;
    includes(&peer.vector, &target.vector)
        && (!peer.replicas.is_empty() || target.replicas.is_empty())
        && peer.replicas.iter().all(|(shard, replica)| {
            target.replicas.get(shard).is_none_or(|other| includes(&replica.vector, &other.vector))
        })
}
