//! The checker for an unpartitioned cluster that uses strong mode.
//!
//! Strong mode has other guarantees than eventual mode, so these checks replace those in `check`. A violation (a
//! `Violation`) is reported under one of these names:
//! - `linearizable`: the clients' history is linearizable. If the cluster switches modes, this holds for each period of
//!   strong mode (see `periods`).
//! - `kept`: in a cluster that switches, an acknowledged write is present at the end, unless a later write overwrote it
//!   or a member that was left out of a switch has set it aside as an orphan. Also, only one `SET NX` of a key
//!   succeeds.
//! - `sees`: in a cluster that switches, a strong read reflects all writes acknowledged before it was sent. An eventual
//!   read reflects all writes in its node's version vector.
//! - `forgets`: expired keys are eventually purged.
//! - `replay`: voters that have applied the same prefix of the log have the same data.
//! - `goes-on`: once the injected faults have ended, all nodes converge, and each serves a read and a write.
//! - `stream`: see `streams`. `order` and `lost-update`: see `pipelines`. `past` and `lease`: see `guarantees`.
//!
//! Apart from locks, the scenarios that switch modes write each checked key through a single node, which orders its
//! writes. For `kept` and `sees`, this file decides which writes a reader must see, and `single_writer` then says which
//! values it may get.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::check::Violation;
use super::guarantees::GuaranteeChecker;
use super::happening::Happening;
use super::linearizable::{self, Action, Budget};
use super::periods;
use super::plan::ClientRequest;
use super::records::{ExcusedWrites, Record, Records, text};
use super::requests::ClientReply;
use super::scenario::SCENARIO_TTL_MAX;
use super::single_writer::{acknowledged_at, is_valid_value};
use super::trial::{Trial, TrialChecker, Verdict};
use super::world::World;
use crate::protocol::lifecycle::expiry::GRACE;
use crate::protocol::model::level::LEVEL_LATE_WRITES;
use crate::protocol::model::stamp::Stamp;
use crate::protocol::shard::Shard;
use crate::protocol::store::Fingerprint;
use crate::protocol::strong::{Posture, StrongEvent};
use crate::protocol::wire::event::Event;
use crate::protocol::wire::member::State;
use crate::protocol::wire::outcome::Token;

/// How often the checker polls for convergence.
const CONVERGENCE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often it polls for the reply to a final request.
const REPLY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The time limit for convergence after the faults, and for each final request. It allows for voter changes, and for
/// switches and requests that time out.
const TIMEOUT: Duration = Duration::from_secs(90);

/// The first token (request id) of the requests that the checker sends at the end. The plan's tokens are far below it.
const FINAL_TOKEN_BASE: u64 = 1 << 60;

/// The key that every node writes in the end.
const FINAL_KEY: &str = "last";

/// The limit on the steps of the search for a linearization, for each key of a cluster that is always strong.
const SEARCH_BUDGET: Budget = Budget { steps: 100_000 };

/// What the checks have observed so far. The checks themselves are methods of `Trial`, because they also need the
/// world.
#[derive(Default)]
pub(super) struct StrongChecker {
    /// The clients' history. Each node has one client, so a record's `operation.client` is the index of its node.
    records: Records,
    /// For each (epoch, slot) of the log, the first voter that reached it and that voter's fingerprint there.
    fingerprints_by_slot: BTreeMap<(u32, u64), (usize, Fingerprint)>,
    /// The members that a switch may have left out: those that a switch request has listed in `without`, and those that
    /// were retired.
    excluded_members: BTreeSet<usize>,
    /// The epochs that have begun.
    begun_epochs: BTreeSet<u32>,
    /// Turns off `sees`. A test sets this to show that `kept` finds a bug that `sees` would report first.
    pub(super) skips_read_check: bool,
}

impl StrongChecker {
    pub(super) fn new(world: &World) -> Self {
        // `count` reports a switch for each two consecutive epochs. A cluster that starts in strong mode (`starts`)
        // enters its first strong epoch without a switch, so leave out epoch 0 for it.
        let starts_strong = world.plan().settings.strong.is_some_and(|strong| strong.starts);
        let begun_epochs = if starts_strong { BTreeSet::new() } else { BTreeSet::from([0]) };
        Self { begun_epochs, ..Self::default() }
    }

    /// Returns the records that set or delete `key`, whatever their outcome.
    fn writes_to(&self, key: &str) -> Vec<&Record> {
        self.records
            .all
            .iter()
            .filter(|it| it.key() == key && it.stored_value().is_some())
            .collect()
    }
}

impl TrialChecker for StrongChecker {
    fn run(trial: &mut Trial<'_, Self>) -> Result<(), Violation> {
        trial.stream_client.start(&mut trial.world);
        GuaranteeChecker::start(&mut trial.world);
        trial.pipeline_clients.start(&mut trial.world);
        trial.run_until(trial.world.faults_end())?;
        if !trial.wait_for(TIMEOUT, CONVERGENCE_POLL_INTERVAL, Trial::has_converged)? {
            return Err(trial.new_violation(None, "goes-on", trial.describe_nodes()));
        }
        trial.record_convergence();
        if trial.world.plan().has_deadlines() {
            trial.await_purge()?;
        }
        trial.send_final_requests()?;
        trial.check_history()?;
        // The stream check may fail at first although the cluster looks converged. If a sole voter has just restarted,
        // it may still have to apply its log again and gossip the results, and until then the stream lacks entries. So
        // give the check time to pass before reporting it.
        trial.wait_for(TIMEOUT, CONVERGENCE_POLL_INTERVAL, |it| it.check_stream().is_ok())?;
        trial.check_stream()
    }

    /// Records the clients' requests.
    fn before(&mut self, world: &World, happening: &Happening) -> Result<(), Violation> {
        let Happening::Requests { node, requests } = happening else { return Ok(()) };
        // Requests that are sent together form a pipeline, which is identified by the index of its first record.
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
                    self.excluded_members.extend(without);
                    continue;
                }
                _ => continue,
            };
            let first_key: Vec<_> = request.keys().take(1).map(text).collect();
            self.records.on_request(world.now(), *token, *node, pipeline, &first_key, &action);
        }
        Ok(())
    }

    /// Records new epochs, retirements and replies, and checks `replay`.
    fn after(
        trial: &mut Trial<'_, Self>,
        replies: Vec<(Token, ClientReply)>,
    ) -> Result<(), Violation> {
        for event in &trial.world.output().events {
            if let Event::Strong(event) = event
                && let StrongEvent::Entered { epoch, .. } = **event
            {
                trial.checker.begun_epochs.insert(epoch.0);
            } else if let Event::Enrolled { node, state: State::Retired, .. } = event {
                trial.checker.excluded_members.insert(trial.world.node(*node));
            }
        }
        replies.iter().try_for_each(|(token, reply)| trial.check_reply(*token, reply))?;
        trial.checker.records.assign_periods(&trial.world);
        for (node, shard) in trial.world.shards() {
            let Some((epoch, slot, fingerprint)) = shard.log_point() else { continue };
            let (first_node, expected) = *trial
                .checker
                .fingerprints_by_slot
                .entry((epoch.0, slot))
                .or_insert((node, fingerprint));
            if expected != fingerprint {
                let (epoch, first_number) = (epoch.0, first_node + 1);
                let what = format!(
                    "holds {fingerprint} after {slot} slots of epoch {epoch}, where n{first_number} holds {expected}"
                );
                return Err(trial.new_violation(Some(node), "replay", what));
            }
        }
        Ok(())
    }

    /// Adds the numbers of mode switches and writes to the run's result.
    fn count(&self, verdict: &mut Verdict) {
        // Epoch 1 after epoch 0 is a switch, and so is 2 after 1. An aborted switch goes from 0 straight to 2, and does
        // not count.
        let follows_previous =
            |epoch: &&u32| epoch.checked_sub(1).is_some_and(|it| self.begun_epochs.contains(&it));
        verdict.switches = self.begun_epochs.iter().filter(follows_previous).count();
        (verdict.writes, verdict.conflicts) = (self.records.acknowledged_write_count(), 0);
    }
}

impl Trial<'_, StrongChecker> {
    /// Checks `stream` at every running node.
    fn check_stream(&self) -> Result<(), Violation> {
        self.world.shards().try_for_each(|(node, shard)| {
            let checked = self.stream_client.check(&self.world, shard);
            checked.map_err(|what| self.new_violation(Some(node), "stream", what))
        })
    }

    /// Checks `forgets`: waits until all expired keys are purged. The time limit allows for the longest TTL, and then
    /// for the members to agree that the keys may be purged (see `lifecycle::expiry`).
    fn await_purge(&mut self) -> Result<(), Violation> {
        let timeout = SCENARIO_TTL_MAX + 3 * GRACE;
        if self.wait_for(timeout, CONVERGENCE_POLL_INTERVAL, |it| it.world.has_collected())? {
            return Ok(());
        }
        let describe_remaining = |(node, shard): (usize, &Shard)| {
            let (expiring, tombstones) =
                (shard.store().keys_with_deadline(), shard.store().tombstones());
            format!("n{}: {expiring} keys with deadlines, {tombstones} tombstones", node + 1)
        };
        let remaining: Vec<_> = self.world.shards().map(describe_remaining).collect();
        Err(self.new_violation(None, "forgets", remaining.join("; ")))
    }

    /// Whether all nodes are up, agree on the mode and have the same data, and no client waits.
    fn has_converged(&self) -> bool {
        let world = &self.world;
        let statuses: Vec<_> = world.shards().map(|(_, shard)| shard.strong_status()).collect();
        statuses
            .iter()
            .all(|it| !it.switching && (it.mode, it.epoch) == (statuses[0].mode, statuses[0].epoch))
            && world.is_converged()
            && !world.owes_reply()
    }

    fn describe_nodes(&self) -> String {
        let describe = |(node, shard): (usize, &Shard)| {
            format!("n{}: {:?} {:?}", node + 1, shard.strong_status(), shard.summary())
        };
        let all: Vec<_> = self.world.shards().map(describe).collect();
        format!("a client waits: {}; {}", self.world.owes_reply(), all.join("\n"))
    }

    /// Records a reply. In a cluster that switches modes, also checks `sees`, and that a lock is granted only once.
    fn check_reply(&mut self, token: Token, reply: &ClientReply) -> Result<(), Violation> {
        let index = self.checker.records.on_reply(self.world.now(), token, reply);
        let index = index.map_err(|what| self.new_violation(None, "linearizable", what))?;
        let Some(record) = index.map(|index| &self.checker.records.all[index]) else {
            return Ok(());
        };
        let node = Some(record.operation.client);
        // If the cluster is always strong, `check_history` checks all replies at the end. Only `NeedsStrong` is caught
        // here, since such a cluster must never give that reply.
        if self.world.plan.is_always_strong {
            return match reply {
                ClientReply::NeedsStrong => {
                    Err(self.new_violation(node, "linearizable", record.to_string()))
                }
                _ => Ok(()),
            };
        }
        let writes = self.checker.writes_to(record.key());
        // The keys `lock…` are set only with `SET NX` and never deleted, so only one write may succeed.
        let acknowledged = writes.iter().filter(|it| acknowledged_at(it).is_some());
        if record.key().starts_with("lock") && acknowledged.count() > 1 {
            let what = format!("was set twice by set-if-absent: {}", format_records(&writes));
            return Err(self.new_violation(node, "kept", what));
        }
        if record.read_value().is_none_or(|value_read| {
            self.checker.skips_read_check || self.is_valid_read(record, value_read, &writes)
        }) {
            Ok(())
        } else {
            Err(self.new_violation(
                node,
                "sees",
                format!("{record}, after {}", format_records(&writes)),
            ))
        }
    }

    /// Checks `sees`: whether `read` may return `value_read`, given all `writes` to its key. The reader is the node
    /// that got the read.
    ///
    /// - In eventual mode, the read must reflect the writes in the reader's version vector, and all writes of earlier
    ///   strong epochs.
    /// - In strong mode, it must reflect all writes that were acknowledged before it was sent, in either mode. The
    ///   exception is an eventual write by a member that a switch left out, which may not have merged yet.
    ///
    /// No read has to reflect a write that was set aside as an orphan.
    fn is_valid_read(&self, read: &Record, value_read: Option<&str>, writes: &[&Record]) -> bool {
        let (checker, sent_at) = (&self.checker, read.operation.asked);
        let Some(shard) = self.world.shard(read.operation.client) else { return true };
        // A resyncing node's data is incomplete, so its reads are not checked.
        if writes.is_empty() || shard.is_resyncing() {
            return true;
        }
        // An eventual read is compared with the reader's current version vector, which is fair only if the read was
        // answered at once. Suppose that a read had to wait, and is released in the same step as a write that came
        // after it. The vector then includes that write, although the read could not see it.
        let was_answered_at_once = sent_at == self.world.now();
        let status = shard.strong_status();
        let is_in_newest_epoch =
            checker.begun_epochs.last().is_none_or(|newest| *newest == status.epoch);
        // After a switch back to eventual mode, a node serves from its own copy only once it has all of the log's
        // writes.
        let is_earlier_strong_write =
            |stamp: Stamp| stamp.epoch.is_strong() && stamp.epoch.0 < status.epoch;
        let excused = self.excused_writes();
        // Whether a write may be a late write that the reader cannot see yet: an eventual write by a left-out member.
        // From wire level 24 the writer itself must see it, because it merges its late writes before it serves again.
        let may_be_late = |write: &Record| {
            let writer = write.operation.client;
            checker.excluded_members.contains(&writer)
                && write.written.is_some_and(|(stamp, _)| !stamp.epoch.is_strong())
                && (writer != read.operation.client
                    || shard.state().level().get() < LEVEL_LATE_WRITES)
        };
        let must_see_in_strong_mode = |write: &Record| {
            acknowledged_at(write) < Some(sent_at)
                && !may_be_late(write)
                && !excused.explains_absence_of(write)
        };
        let must_see_in_eventual_mode = |write: &Record| {
            !excused.explains_absence_of(write)
                && write
                    .written
                    .is_some_and(|(stamp, dot)| shard.holds(dot) || is_earlier_strong_write(stamp))
        };
        let is_strong_epoch = status.epoch % 2 == 1;
        match status.posture {
            // The node serves from its own copy, as in eventual mode.
            Posture::Direct => {
                !was_answered_at_once
                    || is_valid_value(writes, value_read, must_see_in_eventual_mode)
            }
            _ if is_strong_epoch && is_in_newest_epoch => {
                is_valid_value(writes, value_read, must_see_in_strong_mode)
            }
            // A switch is under way, so it is not known which mode has served the read.
            _ => true,
        }
    }

    /// Returns the writes that the running nodes' orphans excuse. If no member can have been left out, returns none,
    /// because an orphan is then no excuse for a missing write.
    fn excused_writes(&self) -> ExcusedWrites {
        let shards = self.world.shards().filter(|_| !self.checker.excluded_members.is_empty());
        ExcusedWrites::from_orphans(&self.world.plan, shards.map(|(_, shard)| shard))
    }

    /// Sends a final write to every node (`goes-on`), and then reads every key at every node (`kept`).
    fn send_final_requests(&mut self) -> Result<(), Violation> {
        let (nodes, is_always_strong) = (self.world.plan().nodes, self.world.plan.is_always_strong);
        for node in 0..nodes {
            self.retry_until_acknowledged(node, |attempt| {
                ClientRequest::Set(FINAL_KEY.into(), attempt.to_string().into_bytes())
            })?;
        }
        let mut keys: BTreeSet<_> =
            self.checker.records.all.iter().map(|it| it.key().to_owned()).collect();
        // In eventual mode the final writes have no order, so their key is not checked.
        keys.retain(|key| is_always_strong || key != FINAL_KEY);
        let excused = self.excused_writes();
        for (node, key) in (0..nodes).flat_map(|node| keys.iter().map(move |key| (node, key))) {
            let read_index = self
                .retry_until_acknowledged(node, |_| ClientRequest::Get(key.clone().into_bytes()))?;
            let (read, writes) =
                (&self.checker.records.all[read_index], self.checker.writes_to(key));
            let value_read = read.read_value().flatten();
            let must_survive = |it: &Record| !excused.explains_absence_of(it);
            if !is_always_strong
                && !writes.is_empty()
                && !is_valid_value(&writes, value_read, must_survive)
            {
                let what = format!("{read}, after {}", format_records(&writes));
                return Err(self.new_violation(Some(node), "kept", what));
            }
        }
        Ok(())
    }

    /// Repeats a request until it succeeds, and returns the index of its record. `request` gets a number that is unique
    /// to the attempt. Retries are needed because a node may not be connected to all others yet, a new voter may be
    /// behind, and a request can time out over slow links.
    fn retry_until_acknowledged(
        &mut self,
        node: usize,
        request: impl Fn(usize) -> ClientRequest,
    ) -> Result<usize, Violation> {
        let deadline = self.world.now() + TIMEOUT;
        loop {
            let index = self.checker.records.all.len();
            let token = Token(FINAL_TOKEN_BASE + index as u64);
            self.step(Happening::Requests { node, requests: vec![(token, request(index))] })?;
            self.wait_for(TIMEOUT, REPLY_POLL_INTERVAL, |it| !it.world.owes_reply())?;
            let record = &self.checker.records.all[index];
            if record.is_acknowledged() {
                return Ok(index);
            } else if self.world.now() >= deadline {
                let what = format!("does not serve {record}; {}", self.describe_nodes());
                return Err(self.new_violation(Some(node), "goes-on", what));
            }
            self.run_until(self.world.now() + CONVERGENCE_POLL_INTERVAL)?;
        }
    }

    /// Checks `linearizable`.
    fn check_history(&self) -> Result<(), Violation> {
        if !self.world.plan.is_always_strong {
            return periods::check(&self.checker.records.all)
                .map_err(|what| self.new_violation(None, "linearizable", what));
        }
        let verdict = self.checker.records.history().check(SEARCH_BUDGET);
        // `Undecided` lists the keys whose search ran out of steps, which is normally tolerated. But the scenarios only
        // set and read the keys that start with `p`, and such a history needs no search. If one of those is undecided,
        // the checker itself has failed.
        let is_undecided = match &verdict {
            linearizable::Verdict::Undecided(keys) => keys.iter().any(|key| key.starts_with('p')),
            _ => false,
        };
        if verdict.is_violated() || is_undecided {
            Err(self.new_violation(None, "linearizable", verdict.to_string()))
        } else {
            Ok(())
        }
    }
}

fn format_records(writes: &[&Record]) -> String {
    writes.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}
