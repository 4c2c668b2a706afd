//! Checks two guarantees of strong mode, under the names `past` and `lease`. A simulated client sends random requests
//! to random nodes. It takes a lock with a TTL, reads, and writes *marks*: keys that are written only once, so that the
//! checker can see when a write takes effect.
//!
//! `past`: a write whose client got no definite reply must not take effect arbitrarily late. At some point the write is
//! *settled*, and if its mark has not appeared by then, it must never appear. A write that was sent to node A is
//! settled in either of two ways:
//! - A has replied `UNKNOWN`, and a later request at A succeeds, with no restart of A in between.
//! - A has lost all its links, the other nodes have served without it for `CUTOFF_TIME`, and then a request at one of
//!   them succeeds. This counts only if no client waits for the write any more, because A has replied `UNKNOWN` or has
//!   stopped.
//!
//! `lease`: a lock lasts its whole TTL from when it was requested, measured in true time even if a node's clock is
//! wrong. That also holds for a lock from the *virtual machine*: a simulated node whose clocks
//! stand still while it is paused.
//!
//! Both guarantees apply within one strong epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use super::happening::Timer;
use super::plan::Act;
use super::requests::{ClientReply, Command};
use super::world::{CLOCK_STOP_MIN, World};
use crate::protocol::command::operation::{Answer, Mode};
use crate::protocol::model::stamp::{Dot, Epoch};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::shard::Shard;
use crate::protocol::wire::outcome::Token;

/// The lock's key. The marks share its hash tag, so they are in the same shard.
const LOCK_KEY: &str = "{promise}lock";
const TTL: Duration = Duration::from_millis(600);

/// A tolerance, because each clock reading that goes into an expiry time is rounded down to milliseconds.
const ROUNDING: Duration = Duration::from_millis(3);

/// The documented time within which a majority cuts off an absent node, after which the log ignores that node's
/// outstanding writes.
const CUTOFF_TIME: Duration = Duration::from_secs(3);

/// The longest pause between two requests.
const PAUSE_MAX: Duration = Duration::from_millis(300);

/// The first of this client's tokens, which pair replies with requests. It lies between the tokens of `pipelines` and
/// of `streams`.
const TOKEN_BASE: u64 = 7 << 58;

/// The client and the state of both checks.
#[derive(Debug, Default)]
pub(super) struct GuaranteeChecker {
    /// Indexed by token, counted from `TOKEN_BASE`.
    requests: Vec<Request>,
    /// The marks that have not appeared and may still do so, by the index of their request.
    pending_marks: BTreeMap<usize, PendingMark>,
    /// The nodes that have no connection to any peer. A node is added only if it has a pending mark.
    isolated_nodes: BTreeMap<usize, Isolation>,
    /// The locks that were granted.
    grants: Vec<Grant>,
    /// Whether the node with the wrong clock, or the virtual machine, has ever been a voter while there were fewer than
    /// three. The correct clocks are no majority then, so `lease` is no longer checked.
    lacks_clock_majority: bool,
    /// When the virtual machine resumes from a pause that this client has scheduled. The client then requests the lock
    /// there.
    virtual_machine_resumes_at: Option<Time>,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    node: usize,
    /// How often that node had started when the request was sent.
    incarnation: u32,
    epoch: Epoch,
    sent_at: Time,
    is_lock: bool,
}

#[derive(Debug, Default)]
struct PendingMark {
    /// When the client got `UNKNOWN`, because its node had given up the write.
    given_up_at: Option<Time>,
    /// From when the mark must no longer appear.
    settled_at: Option<Time>,
}

#[derive(Debug)]
struct Isolation {
    /// Since when the node has had no connection.
    since: Time,
    /// When the other nodes first answered a request that was sent after they must have noticed the isolation.
    others_served_at: Option<Time>,
}

#[derive(Debug)]
struct Grant {
    epoch: Epoch,
    requested_at: Time,
    granted_at: Time,
}

/// The name of the checker that failed, and a description.
type CheckFailure = (&'static str, String);

impl GuaranteeChecker {
    /// Schedules the first request.
    pub(super) fn start(world: &mut World) {
        world.set_timer(Time::START + world.plan().warm_up, Timer::Guarantee);
    }

    /// Schedules the next call, unless the faults have ended. Sends one random request, if the chosen node and all
    /// replicas of the lock's shard are in strong mode.
    pub(super) fn send_next(&mut self, world: &mut World) {
        let now = world.now();
        if now >= world.faults_end() {
            return;
        }
        let next = now + world.random_delay(PAUSE_MAX);
        world.set_timer(next, Timer::Guarantee);
        let is_ready = |replica: &Shard| {
            replica.is_strong_mode() && Some(replica.state().epoch()) == newest_epoch(world)
        };
        let Some(epoch) = newest_epoch(world).filter(|_| lock_replicas(world).all(is_ready)) else {
            return;
        };
        // If the virtual machine has just resumed from this client's pause, request the lock there, while it still
        // relies on clock readings from before the pause.
        let resumed_machine = self
            .virtual_machine_resumes_at
            .take_if(|at| *at < now)
            .and(world.plan.virtual_machine_node);
        let Some(node) = resumed_machine.or_else(|| world.random_responsive_node(None)) else {
            return;
        };
        if world.shard(node).is_none()
            || !world.is_responsive(node)
            || world.settled_mode(node) != Some(Mode::Strong)
        {
            return;
        }
        // Kinds 0 and 1 request the lock, 2 is a read, and 3 and 4 write a mark. At a virtual machine, kind 1 is
        // followed by a pause.
        let (request_index, kind) = (self.requests.len(), world.network.rng().u8(..5));
        let kind = if resumed_machine.is_some() { 0 } else { kind };
        if kind == 1 && world.plan.virtual_machine_node == Some(node) {
            self.schedule_brief_pause(world, node);
        }
        let command = match kind {
            0 | 1 => {
                Command::new(["SET", LOCK_KEY, "held", "NX", "PX", &TTL.as_millis().to_string()])
            }
            2 => Command::new(["GET", &mark_key(0)]),
            _ => {
                self.pending_marks.insert(request_index, PendingMark::default());
                Command::new(["SET", &mark_key(request_index), "mark"])
            }
        };
        self.requests.push(Request {
            node,
            incarnation: world.incarnation(node),
            epoch,
            sent_at: now,
            is_lock: kind < 2,
        });
        world.with_host(node, |host| {
            host.submit(vec![(Token(TOKEN_BASE + request_index as u64), command)])
        });
    }

    /// Checks the world after a step, and removes this client's replies from `replies`.
    pub(super) fn check_step(
        &mut self,
        world: &World,
        replies: &mut Vec<(Token, ClientReply)>,
    ) -> Result<(), CheckFailure> {
        if self.requests.is_empty() {
            return Ok(());
        }
        self.check_marks(world)?;
        let own_tokens = TOKEN_BASE..TOKEN_BASE + self.requests.len() as u64;
        for (token, reply) in replies.extract_if(.., |(token, _)| own_tokens.contains(&token.0)) {
            let request_index = (token.0 - TOKEN_BASE) as usize;
            let request = self.requests[request_index];
            match reply {
                // The guarantees do not span a mode switch, so ignore the reply.
                _ if newest_epoch(world) != Some(request.epoch) => {}
                ClientReply::Answer(answer, written) => {
                    self.settle_marks(world, request);
                    if let Some((_, dot)) = written
                        && request.is_lock
                        && answer == Answer::Ok
                        && !self.lacks_clock_majority
                    {
                        self.check_grant(world, request, dot).map_err(|what| ("lease", what))?;
                    }
                }
                ClientReply::Unknown => {
                    _ = self
                        .pending_marks
                        .entry(request_index)
                        .and_modify(|it| it.given_up_at = Some(world.now()))
                }
                // The request was refused, so its mark needs no tracking.
                _ => _ = self.pending_marks.remove(&request_index),
            }
        }
        Ok(())
    }

    /// Schedules a pause of the virtual machine, just after a lock request has made it read the other voters' clocks.
    /// It then resumes with readings that are out of date. The pause is short, because a longer one would close the
    /// node's links, and the node would discard those readings.
    fn schedule_brief_pause(&mut self, world: &mut World, node: usize) {
        let begin = world.now() + CLOCK_STOP_MIN / 2;
        let end = begin + CLOCK_STOP_MIN + world.random_delay(CLOCK_STOP_MIN);
        if self.virtual_machine_resumes_at.is_none() && end < world.faults_end() {
            world.add_act(begin, Act::Pause(node));
            world.add_act(end, Act::Resume(node));
            self.virtual_machine_resumes_at = Some(end);
        }
    }

    /// Updates which nodes are isolated and which marks are pending. Fails `past` if a settled mark has appeared.
    fn check_marks(&mut self, world: &World) -> Result<(), CheckFailure> {
        let wrong_clock_node = world.plan.wrong_clock.map(|(node, _)| node);
        if let Some(node) = wrong_clock_node.or(world.plan.virtual_machine_node) {
            self.lacks_clock_majority |= lock_replicas(world).any(|replica| {
                replica.ledger().voter_set.len() < 3 && replica.is_voter(world.id(node))
            });
        }
        let is_isolated = |node| {
            (0..world.plan().nodes)
                .all(|peer| peer == node || !world.network.is_connected(node, peer))
        };
        self.isolated_nodes.retain(|node, _| is_isolated(*node));
        for request_index in Vec::from_iter(self.pending_marks.keys().copied()) {
            let Request { node, epoch, .. } = self.requests[request_index];
            let key = mark_key(request_index);
            // A mark has no TTL, so the time of the read does not matter.
            let has_mark =
                |replica: &Shard| replica.store().reader().contains(key.as_bytes(), WallTime(0));
            if newest_epoch(world) != Some(epoch) {
                self.pending_marks.remove(&request_index);
            } else if lock_replicas(world).any(has_mark) {
                if let Some(settled_at) =
                    self.pending_marks.remove(&request_index).and_then(|it| it.settled_at)
                {
                    let delay = world.now().since(settled_at);
                    return Err((
                        "past",
                        format!(
                            "{key} of n{} took effect {delay:?} after it was settled",
                            node + 1
                        ),
                    ));
                }
            } else if is_isolated(node) {
                let isolation = Isolation { since: world.now(), others_served_at: None };
                self.isolated_nodes.entry(node).or_insert(isolation);
            }
        }
        Ok(())
    }

    /// Records which pending marks are settled now that `served_request` has succeeded.
    fn settle_marks(&mut self, world: &World, served_request: Request) {
        self.isolated_nodes.remove(&served_request.node);
        for isolation in self.isolated_nodes.values_mut() {
            // `detection` is the time after which the other nodes must have noticed the isolation.
            if served_request.sent_at > isolation.since + world.plan().detection {
                isolation.others_served_at.get_or_insert(world.now());
            }
        }
        for (request_index, mark) in &mut self.pending_marks {
            let Request { node, incarnation, .. } = self.requests[*request_index];
            let is_given_up = mark.given_up_at.is_some_and(|at| at < served_request.sent_at);
            let is_settled_by_own_node = is_given_up
                && (node, incarnation) == (served_request.node, served_request.incarnation);
            let is_cut_off = self
                .isolated_nodes
                .get(&node)
                .and_then(|isolation| isolation.others_served_at)
                .is_some_and(|at| at + CUTOFF_TIME <= served_request.sent_at);
            // If the client still waits, its node may reconnect and send the write again under a new term. So cutting a
            // node off settles only the writes that no client waits for.
            let is_abandoned = is_given_up || !world.is_same_incarnation(node, incarnation);
            if is_settled_by_own_node || is_cut_off && is_abandoned {
                mark.settled_at.get_or_insert(world.now());
            }
        }
    }

    /// Checks `lease` for a lock that was just granted by the write `dot`: no other client may hold the lock, and its
    /// stored deadline must be at least a TTL after the request, in true time.
    fn check_grant(
        &mut self,
        world: &World,
        Request { node, epoch, sent_at, .. }: Request,
        dot: Dot,
    ) -> Result<(), String> {
        let (now, ttl) = (world.now(), TTL - ROUNDING);
        // A client certainly holds the lock from its grant until a TTL after its request.
        let overlaps = |other: &Grant| {
            other.epoch == epoch
                && now < other.requested_at + ttl
                && other.granted_at < sent_at + ttl
        };
        if self.grants.iter().any(overlaps) {
            return Err(format!("n{} granted a lock that another client holds", node + 1));
        }
        self.grants.push(Grant { epoch, requested_at: sent_at, granted_at: now });
        let replicas_with_lock = lock_replicas(world).filter(|it| it.store().stamp(dot).is_some());
        let deadline = replicas_with_lock
            .filter_map(|it| it.store().reader().deadline(LOCK_KEY.as_bytes()))
            .max();
        let deadline_min = world.plan.true_wall(sent_at + ttl);
        match deadline.filter(|deadline| *deadline < deadline_min) {
            Some(deadline) => {
                let early_ms = deadline_min.0 - deadline.0;
                Err(format!("n{} granted a lock that ends {early_ms} ms early", node + 1))
            }
            None => Ok(()),
        }
    }
}

fn mark_key(request_index: usize) -> String {
    format!("{{promise}}{request_index}")
}

/// Returns the running replicas of the shard that holds the lock and the marks.
fn lock_replicas(world: &World) -> impl Iterator<Item = &Shard> {
    let shard = world.shard_of(LOCK_KEY);
    world.data_replicas().filter(move |(_, id, _)| *id == shard).map(|(.., it)| it)
}

fn newest_epoch(world: &World) -> Option<Epoch> {
    lock_replicas(world).map(|it| it.state().epoch()).max()
}
