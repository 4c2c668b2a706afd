//! The checker for an unpartitioned cluster that uses strong mode.
//!
//! Strong mode has other guarantees than eventual mode, so these checks replace those in `check`:
//! - `linearizable`: the clients' history is linearizable. If the cluster switches modes, this holds for each of its
//!   strong `periods`.
//! - `kept`: in a cluster that switches, an acknowledged write is present at the end, unless a client of the same node
//!   overwrote it or it is a justified orphan.
//! - `sees`: in a cluster that switches, a strong read reflects all writes acknowledged before it was sent. An eventual
//!   read reflects all writes in its node's version vector.
//! - `forgets`: expired keys are eventually purged.
//! - `replay`: voters that have applied the same prefix of the log have the same data.
//! - `stream`: see `streams`. `order` and `lost-update`: see `pipelines`. `past` and `lease`: see `promises`.
//! - `goes-on`: once the faults have ended, all nodes converge, and each serves a read and a write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::check::Fault;
use super::happening::Happening;
use super::kept::{done_at, may_show};
use super::linearizable::{self, Action, Budget};
use super::periods;
use super::plan::ClientRequest;
use super::promises::Promises;
use super::records::{Orphans, Record, Records, text};
use super::requests::Told;
use super::scenario::ENDING_MAX;
use super::trial::{Judge, Trial, Verdict};
use super::world::World;
use crate::protocol::event::Event;
use crate::protocol::expiry::GRACE;
use crate::protocol::model::level::LEVEL_0_4;
use crate::protocol::shard::Shard;
use crate::protocol::stamp::Stamp;
use crate::protocol::store::Fingerprint;
use crate::protocol::strong::{Posture, StrongEvent};
use crate::protocol::wire::member::State;
use crate::protocol::wire::outcome::Token;

/// How often the checker polls for convergence.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// How often it polls for the reply to a final request.
const REPLY_INTERVAL: Duration = Duration::from_millis(5);

/// The time limit for convergence after the faults, and for each final request. It allows for voter changes, and for
/// switches and requests that time out.
const PATIENCE: Duration = Duration::from_secs(90);

/// The first token of the final requests. The plan's tokens are far below it.
const LAST_TOKENS: u64 = 1 << 60;

/// The key that every node writes in the end.
const LAST_KEY: &str = "last";

#[derive(Default)]
pub(super) struct Judged {
    /// The clients' history. A record's client number is its node's index.
    records: Records,
    /// For each (epoch, slot) of the log, the first voter that reached it and that voter's fingerprint there.
    points: BTreeMap<(u32, u64), (usize, Fingerprint)>,
    /// The members that a switch may leave out: those that were named or retired.
    excluded: BTreeSet<usize>,
    /// The epochs that have begun.
    epochs: BTreeSet<u32>,
    /// Set only to show that `kept` finds a defect that `sees` would report first.
    pub(super) mutes_sees: bool,
}

impl Judged {
    pub(super) fn new(world: &World) -> Self {
        // A cluster that starts strong has not switched.
        let starts = world.plan().settings.strong.is_some_and(|strong| strong.starts);
        let epochs = if starts { BTreeSet::new() } else { BTreeSet::from([0]) };
        Self { epochs, ..Self::default() }
    }

    fn writes_to(&self, key: &str) -> Vec<&Record> {
        self.records.all.iter().filter(|it| it.key() == key && it.stores().is_some()).collect()
    }
}

impl Judge for Judged {
    fn run(trial: &mut Trial<'_, Self>) -> Result<(), Fault> {
        trial.streams.start(&mut trial.world);
        Promises::start(&mut trial.world);
        trial.pipelines.start(&mut trial.world);
        trial.run_until(trial.world.faults_end())?;
        if !trial.wait_for(PATIENCE, LOOK_INTERVAL, Trial::is_at_rest)? {
            return Err(trial.fault(None, "goes-on", trial.standing()));
        }
        trial.converged();
        if trial.world.plan().has_deadlines() {
            trial.await_collection()?;
        }
        trial.ask_all()?;
        trial.check_history()?;
        // A sole voter that has just restarted looks converged before its peers have what it applies again.
        trial.wait_for(PATIENCE, LOOK_INTERVAL, |it| it.check_stream().is_ok())?;
        trial.check_stream()
    }

    fn before(&mut self, world: &World, happening: &Happening) -> Result<(), Fault> {
        let Happening::Requests { node, requests } = happening else { return Ok(()) };
        let pipeline = self.records.all.len();
        for (token, request) in requests {
            let action = match request {
                ClientRequest::Set(_, value) => Action::Write(text(value)),
                ClientRequest::Get(_) => Action::Read,
                ClientRequest::SetAbsent(_, value) => {
                    Action::CompareAndSet { expected: None, new: text(value) }
                }
                ClientRequest::Increment(_) => Action::Increment(1),
                ClientRequest::Delete(keys) if !keys.is_empty() => Action::Delete,
                ClientRequest::Switch { without, .. } => {
                    self.excluded.extend(without);
                    continue;
                }
                _ => continue,
            };
            let key: Vec<_> = request.keys().take(1).map(text).collect();
            self.records.ask(world.now(), *token, *node, pipeline, &key, &action);
        }
        Ok(())
    }

    fn after(trial: &mut Trial<'_, Self>, told: Vec<(Token, Told)>) -> Result<(), Fault> {
        for event in &trial.world.output().events {
            if let Event::Strong(event) = event
                && let StrongEvent::Entered { epoch, .. } = **event
            {
                trial.judge.epochs.insert(epoch.0);
            } else if let Event::Enrolled { node, state: State::Retired, .. } = event {
                trial.judge.excluded.insert(trial.world.node(*node));
            }
        }
        told.iter().try_for_each(|(token, told)| trial.take_reply(*token, told))?;
        trial.judge.records.assign_periods(&trial.world);
        for (node, shard) in trial.world.shards() {
            let Some((epoch, slot, holds)) = shard.log_point() else { continue };
            let (first, before) =
                *trial.judge.points.entry((epoch.0, slot)).or_insert((node, holds));
            if before != holds {
                let (epoch, first) = (epoch.0, first + 1);
                let what = format!(
                    "holds {holds} after {slot} slots of epoch {epoch}, where n{first} holds {before}"
                );
                return Err(trial.fault(Some(node), "replay", what));
            }
        }
        Ok(())
    }

    fn count(&self, verdict: &mut Verdict) {
        // An aborted switch skips an epoch, and does not count.
        let is_next =
            |epoch: &&u32| epoch.checked_sub(1).is_some_and(|it| self.epochs.contains(&it));
        verdict.switches = self.epochs.iter().filter(is_next).count();
        (verdict.writes, verdict.conflicts) = (self.records.writes(), 0);
    }
}

impl Trial<'_, Judged> {
    fn check_stream(&self) -> Result<(), Fault> {
        self.world.shards().try_for_each(|(node, shard)| {
            let checked = self.streams.check(&self.world, shard);
            checked.map_err(|what| self.fault(Some(node), "stream", what))
        })
    }

    /// Waits until all expired keys are purged. After the last expiry, each member must first publish a few expiry
    /// watermarks.
    fn await_collection(&mut self) -> Result<(), Fault> {
        if self.wait_for(ENDING_MAX + 3 * GRACE, LOOK_INTERVAL, |it| it.world.has_collected())? {
            return Ok(());
        }
        let left = |(at, shard): (usize, &Shard)| {
            let (ended, deleted) = (shard.store().keys_with_deadline(), shard.store().tombstones());
            format!("n{}: {ended} keys with deadlines, {deleted} tombstones", at + 1)
        };
        let left: Vec<_> = self.world.shards().map(left).collect();
        Err(self.fault(None, "forgets", left.join("; ")))
    }

    /// Whether all nodes are up, agree on the mode and have the same data, and no client waits.
    fn is_at_rest(&self) -> bool {
        let world = &self.world;
        let all: Vec<_> = world.shards().map(|(_, shard)| shard.strong_status()).collect();
        all.iter().all(|it| !it.switching && (it.mode, it.epoch) == (all[0].mode, all[0].epoch))
            && world.is_converged()
            && !world.owes_reply()
    }

    fn standing(&self) -> String {
        let describe = |(at, shard): (usize, &Shard)| {
            format!("n{}: {:?} {:?}", at + 1, shard.strong_status(), shard.summary())
        };
        let all: Vec<_> = self.world.shards().map(describe).collect();
        format!("a client waits: {}; {}", self.world.owes_reply(), all.join("\n"))
    }

    fn take_reply(&mut self, token: Token, told: &Told) -> Result<(), Fault> {
        let settled = self.judge.records.settle(self.world.now(), token, told);
        let settled = settled.map_err(|what| self.fault(None, "linearizable", what))?;
        let Some(record) = settled.map(|at| &self.judge.records.all[at]) else { return Ok(()) };
        let node = Some(record.operation.client);
        if self.world.setup.is_always_strong {
            return match told {
                Told::NeedsStrong => Err(self.fault(node, "linearizable", record.to_string())),
                _ => Ok(()),
            };
        }
        let writes = self.judge.writes_to(record.key());
        // Locks are set with `SET NX`, so only one write may succeed.
        let done = writes.iter().filter(|it| done_at(it).is_some());
        if record.key().starts_with("lock") && done.count() > 1 {
            let what = format!("was set twice where nothing was: {}", listed(&writes));
            return Err(self.fault(node, "kept", what));
        }
        match record
            .shown()
            .is_none_or(|shown| self.judge.mutes_sees || self.may_see(record, shown, &writes))
        {
            true => Ok(()),
            false => Err(self.fault(node, "sees", format!("{record}, after {}", listed(&writes)))),
        }
    }

    /// Whether `read` may return `shown` in a cluster that switches modes. A strong read must reflect all writes
    /// acknowledged before it was sent, in either mode. An eventual read must reflect all writes in its node's vector.
    /// An eventual write of a member that a switch left out may still be missing at other nodes.
    fn may_see(&self, read: &Record, shown: Option<&str>, writes: &[&Record]) -> bool {
        let (judge, asked) = (&self.judge, read.operation.asked);
        let Some(shard) = self.world.shard(read.operation.client) else { return true };
        if writes.is_empty() || shard.is_filling() {
            return true;
        }
        // A held read is answered in the same step as writes that may follow it, so only immediate answers can be
        // compared with the node's state.
        let at_once = asked == self.world.now();
        let status = shard.strong_status();
        let is_newest = judge.epochs.last().is_none_or(|newest| *newest == status.epoch);
        // A node writes in an epoch only once it holds all writes of earlier strong epochs.
        let is_of_log = |stamp: Stamp| stamp.epoch.0 % 2 == 1 && stamp.epoch.0 < status.epoch;
        let orphans = self.orphans();
        let may_be_late = |it: &Record| {
            let writer = it.operation.client;
            judge.excluded.contains(&writer)
                && it.written.is_some_and(|(stamp, _)| !stamp.epoch.is_strong())
                && (writer != read.operation.client || shard.state().level().get() <= LEVEL_0_4)
        };
        let is_due =
            |it: &Record| done_at(it) < Some(asked) && !may_be_late(it) && !orphans.has(it);
        let holds = |it: &Record| {
            !orphans.has(it)
                && it.written.is_some_and(|(stamp, dot)| shard.holds(dot) || is_of_log(stamp))
        };
        match (status.posture, status.epoch % 2) {
            (Posture::Direct, _) => !at_once || may_show(writes, shown, holds),
            (_, 1) if is_newest => may_show(writes, shown, is_due),
            _ => true,
        }
    }

    fn orphans(&self) -> Orphans {
        let shards = self.world.shards().filter(|_| !self.judge.excluded.is_empty());
        Orphans::of(&self.world.setup, shards.map(|(_, shard)| shard))
    }

    /// Sends a final write to every node, and then reads every key at every node.
    fn ask_all(&mut self) -> Result<(), Fault> {
        let (nodes, is_always_strong) =
            (self.world.plan().nodes, self.world.setup.is_always_strong);
        for node in 0..nodes {
            self.insist(node, |attempt| {
                ClientRequest::Set(LAST_KEY.into(), attempt.to_string().into_bytes())
            })?;
        }
        let mut keys: BTreeSet<_> =
            self.judge.records.all.iter().map(|it| it.key().to_owned()).collect();
        // In eventual mode those writes have no order.
        keys.retain(|key| is_always_strong || key != LAST_KEY);
        let orphans = self.orphans();
        for (node, key) in (0..nodes).flat_map(|node| keys.iter().map(move |key| (node, key))) {
            let read = self.insist(node, |_| ClientRequest::Get(key.clone().into_bytes()))?;
            let (read, writes) = (&self.judge.records.all[read], self.judge.writes_to(key));
            let shown = read.shown().flatten();
            let counts = |it: &Record| !orphans.has(it);
            if !is_always_strong && !writes.is_empty() && !may_show(&writes, shown, counts) {
                let what = format!("{read}, after {}", listed(&writes));
                return Err(self.fault(Some(node), "kept", what));
            }
        }
        Ok(())
    }

    /// Repeats a request until it succeeds, and returns the index of its record. Retries are needed because a node may
    /// not be connected to all others yet, a new voter may be behind, and a request can time out over slow links.
    fn insist(
        &mut self,
        node: usize,
        request: impl Fn(usize) -> ClientRequest,
    ) -> Result<usize, Fault> {
        let deadline = self.world.now() + PATIENCE;
        loop {
            let at = self.judge.records.all.len();
            let token = Token(LAST_TOKENS + at as u64);
            self.step(Happening::Requests { node, requests: vec![(token, request(at))] }.into())?;
            self.wait_for(PATIENCE, REPLY_INTERVAL, |it| !it.world.owes_reply())?;
            let record = &self.judge.records.all[at];
            if record.is_acknowledged() {
                return Ok(at);
            } else if self.world.now() >= deadline {
                let what = format!("does not serve {record}; {}", self.standing());
                return Err(self.fault(Some(node), "goes-on", what));
            }
            self.run_until(self.world.now() + LOOK_INTERVAL)?;
        }
    }

    fn check_history(&self) -> Result<(), Fault> {
        if !self.world.setup.is_always_strong {
            return periods::check(&self.judge.records.all)
                .map_err(|what| self.fault(None, "linearizable", what));
        }
        let verdict = self.judge.records.history().check(Budget { steps: 100_000 });
        // Keys that start with `p` are only set and read, so their histories must be decidable at any length.
        let is_open = match &verdict {
            linearizable::Verdict::Undecided(keys) => keys.iter().any(|key| key.starts_with('p')),
            _ => false,
        };
        match verdict.is_violated() || is_open {
            true => Err(self.fault(None, "linearizable", verdict.to_string())),
            false => Ok(()),
        }
    }
}

fn listed(writes: &[&Record]) -> String {
    writes.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
