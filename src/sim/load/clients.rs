//! Tracks the requests of a load simulation and validates their replies. Each write has a unique value, and most have a
//! unique key.
//!
//! An *answer* is a successful reply, as opposed to a refusal or "outcome unknown". Each request is *owed* some kind of
//! reply, depending on the health of its node. Requests are numbered in the order sent, and the number is also the
//! token.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use crate::protocol::command::operation::{Answer, Moment};
use crate::protocol::model::id::ShardId;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::wire::outcome::Token;
use crate::sim::plan::wall_at;
use crate::sim::requests::{ClientReply, Command};
use crate::sim::world::World;

/// One version of a key that a client has set.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The number of the request that wrote this version. It determines the value.
    write_number: usize,
    /// The number of the request that first wrote the key. It determines the name.
    first_write_number: usize,
    /// The size of the value.
    pub(super) bytes: usize,
}

/// A request that got its answer.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Answered {
    /// The node that was asked.
    pub node: usize,
    /// The size of the value.
    pub bytes: usize,
    /// When it was sent.
    pub asked: Time,
    /// How long its client waited.
    pub wait: Duration,
}

/// The reply that a request must get, from the weakest requirement to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum OwedReply {
    /// The node is down, so the request may get no reply.
    Nothing,
    /// Any reply, including "outcome unknown".
    Reply,
    AnswerOrRefusal,
    Answer,
}

pub(super) struct Request {
    pub(super) node: usize,
    pub(super) key: Key,
    pub(super) is_read: bool,
    pub(super) sent_at: Time,
    pub(super) owed_reply: OwedReply,
    /// The number of the repeating client that sent the request, or `None` for a single request.
    pub(super) client: Option<u32>,
}

#[derive(Clone, Copy)]
enum Outcome {
    /// There is no reply yet, or the reply was "outcome unknown".
    Unknown,
    Refused,
    /// The time of the answer, and the dot if the request wrote.
    Answered(Time, Option<Dot>),
}

#[derive(Default)]
pub(super) struct Requests {
    /// All requests, indexed by token.
    all: Vec<(Request, Outcome)>,
    /// The requests that are still owed a reply.
    pending: BTreeSet<usize>,
    /// How many requests had been sent when the cluster last converged.
    sent_before_convergence: usize,
    /// Since when the cluster is in strong mode. `None` in eventual mode and during a switch.
    pub(super) strong_since: Option<Time>,
    /// For each (node, shard), the time until which that node may route the shard's writes to a failed replica.
    pub(super) routes_broken_until: BTreeMap<(usize, ShardId), Time>,
}

impl Key {
    fn name(self) -> String {
        format!("k{}", self.first_write_number)
    }

    fn value(self) -> Vec<u8> {
        let name = format!("k{}", self.write_number);
        let mut value = name.as_bytes().repeat(self.bytes.div_ceil(name.len()));
        value.truncate(self.bytes);
        value
    }

    fn is_value_of(self, answer: &Answer) -> bool {
        matches!(answer, Answer::Bulk(bytes) if bytes[..] == self.value()[..])
    }

    fn read_command(self) -> Command {
        Command::new(["GET", &self.name()])
    }
}

impl Requests {
    /// Returns a new key for the next request to write.
    pub(super) fn new_key(&self, bytes: usize) -> Key {
        Key { write_number: self.all.len(), first_write_number: self.all.len(), bytes }
    }

    /// Returns a new version of `key` for the next request to write.
    pub(super) fn next_version(&self, key: Key, bytes: usize) -> Key {
        Key { first_write_number: key.first_write_number, ..self.new_key(bytes) }
    }

    /// Whether every replica would confirm an acknowledged write to `WAIT`.
    pub(super) fn is_confirmed(&self, world: &World, key: Key) -> bool {
        let (_, Outcome::Answered(_, Some(dot))) = self.all[key.write_number] else { return false };
        let shard = world.shard_of(&key.name());
        world.listed_replicas().filter(|(_, id, _)| *id == shard).all(|(.., it)| it.holds(dot))
    }

    /// Returns the nodes whose replica lacks a write's value. Until the write is acknowledged, all replicas count as
    /// lacking it.
    pub(super) fn lacking_nodes(&self, world: &World, key: Key) -> Vec<usize> {
        let dot = match self.all[key.write_number] {
            (_, Outcome::Answered(_, dot)) => dot,
            _ => None,
        };
        let shard = world.shard_of(&key.name());
        let replicas = world.listed_replicas().filter(|(_, id, _)| *id == shard);
        let lacking =
            replicas.filter(|(.., it)| dot.and_then(|dot| it.store().stamp(dot)).is_none());
        lacking.map(|(node, ..)| node).collect()
    }

    /// Records a new request, and returns the token and the command to submit.
    pub(super) fn register(&mut self, request: Request) -> (Token, Command) {
        let (number, key) = (self.all.len(), request.key);
        let command = if request.is_read {
            key.read_command()
        } else {
            Command::new([&b"SET"[..], key.name().as_bytes(), &key.value()])
        };
        self.pending.extend((request.owed_reply > OwedReply::Nothing).then_some(number));
        self.all.push((request, Outcome::Unknown));
        (Token(number as u64), command)
    }

    /// Lowers the requirement for a node's pending requests to at most `owed_reply`.
    pub(super) fn lower_owed_reply(&mut self, node: usize, owed_reply: OwedReply) {
        self.pending.retain(|number| {
            let (request, _) = &mut self.all[*number];
            if request.node == node {
                request.owed_reply = request.owed_reply.min(owed_reply);
            }
            request.owed_reply > OwedReply::Nothing
        });
    }

    /// Validates a reply, and returns its request.
    pub(super) fn check_reply(
        &mut self,
        world: &World,
        token: Token,
        reply: &ClientReply,
    ) -> Result<&Request, String> {
        let number = token.0 as usize;
        let (request, _) = &self.all[number];
        let now = world.now();
        let had_broken_route = || {
            let route = (request.node, world.shard_of(&request.key.name()));
            !request.is_read
                && self
                    .routes_broken_until
                    .get(&route)
                    .is_some_and(|until| request.sent_at <= *until)
        };
        self.all[number].1 = match reply {
            ClientReply::Answer(answer, written) if self.is_valid_answer(request, answer) => {
                Outcome::Answered(now, written.map(|(_, dot)| dot))
            }
            ClientReply::Refused(_) if request.owed_reply < OwedReply::Answer => Outcome::Refused,
            ClientReply::Unknown
                if request.owed_reply <= OwedReply::Reply || had_broken_route() =>
            {
                Outcome::Unknown
            }
            ClientReply::Answer(Answer::Bulk(_), _) => {
                return Err(format!("{request} got a wrong value"));
            }
            _ => {
                return Err(format!(
                    "{request} got {reply} after {:.1?}",
                    now.since(request.sent_at)
                ));
            }
        };
        self.pending.remove(&number);
        Ok(&self.all[number].0)
    }

    /// Whether the write of `key` has an unknown outcome and is owed no further reply, so that it may never arrive.
    pub(super) fn is_given_up(&self, key: Key) -> bool {
        matches!(self.all[key.write_number].1, Outcome::Unknown)
            && !self.pending.contains(&key.write_number)
    }

    /// The requests that are still owed a reply, oldest first.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Request> {
        self.pending.iter().map(|number| &self.all[*number].0)
    }

    pub(super) fn answered(&self) -> impl Iterator<Item = Answered> {
        self.all.iter().filter_map(|(Request { node, key, sent_at: asked, .. }, outcome)| {
            let Outcome::Answered(at, _) = outcome else { return None };
            Some(Answered { node: *node, bytes: key.bytes, asked: *asked, wait: at.since(*asked) })
        })
    }

    /// The keys of acknowledged writes, oldest first.
    pub(super) fn acknowledged_keys(&self) -> impl DoubleEndedIterator<Item = Key> {
        let acknowledged_writes = self.all.iter().filter(|(request, outcome)| {
            !request.is_read && matches!(outcome, Outcome::Answered(..))
        });
        acknowledged_writes.map(|(request, _)| request.key)
    }

    /// Checks the last write to each key in a converged cluster. It must be present if it was acknowledged, and the key
    /// must be absent if it was refused.
    pub(super) fn check_contents(&mut self, world: &World) -> Result<(), String> {
        let moment = Moment { wall: wall_at(world.now()), seed: 0 };
        let replicas: Vec<_> = world.listed_replicas().collect();
        let mut seen_keys = BTreeSet::new();
        let last_writes = self.all.iter().rev().filter(|(request, _)| {
            !request.is_read && seen_keys.insert(request.key.first_write_number)
        });
        for (write, outcome) in last_writes {
            let (read, shard) =
                (write.key.read_command().prepare_unwrapped(), world.shard_of(&write.key.name()));
            let task = read.task(moment.wall).expect("a GET is valid");
            // After convergence all replicas of a shard have the same fingerprint, so it suffices to read one.
            let replica = replicas.iter().find(|(_, id, _)| *id == shard);
            let answer =
                replica.map_or(Answer::Nil, |(.., it)| task.read_store(it.store(), moment).answer);
            match outcome {
                Outcome::Answered(..) if !write.key.is_value_of(&answer) => {
                    return Err(format!("{write} was acknowledged, and is lost"));
                }
                Outcome::Refused if answer != Answer::Nil => {
                    return Err(format!("{write} was refused, and took effect"));
                }
                _ => {}
            }
        }
        self.sent_before_convergence = self.all.len();
        Ok(())
    }

    /// Whether a `SET` got `OK`, or a `GET` got its value or a permitted nil. Nil is wrong if the write was
    /// acknowledged before the `GET` was sent, and one of these holds:
    /// - The cluster has been in strong mode since before the write, and both requests are owed an answer.
    /// - The cluster has converged since the write.
    fn is_valid_answer(&self, request: &Request, answer: &Answer) -> bool {
        if !request.is_read {
            return *answer == Answer::Ok;
        }
        let (write, outcome) = &self.all[request.key.write_number];
        let is_linearizable = self.strong_since.is_some_and(|since| since <= write.sent_at)
            && write.owed_reply.min(request.owed_reply) == OwedReply::Answer;
        let must_be_visible = matches!(outcome, Outcome::Answered(at, _) if *at <= request.sent_at)
            && (is_linearizable || request.key.write_number < self.sent_before_convergence);
        request.key.is_value_of(answer) || *answer == Answer::Nil && !must_be_visible
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.is_read { "GET" } else { "SET" };
        write!(f, "{name} {} ({} bytes) at node {}", self.key.name(), self.key.bytes, self.node)
    }
}
