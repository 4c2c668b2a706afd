//! Checks that no data is lost silently.
//!
//! The checker replays all answered requests on a model of a single Redis server (`redis`), and compares the converged
//! cluster with it. Two kinds of difference matter: the cluster lacks content that Redis would have, or shows content
//! that would have expired in Redis. Either is allowed if a node has reported a conflict on that key
//! (`Event::Conflict`) or has an orphan of it. Otherwise it is a *silent loss*, and the check fails.
//!
//! To check TTLs too, each key is also read with the clock set to just after each of its future expiry times. A key
//! with a request of unknown outcome is not compared with the model.
//!
//! The check is weaker once a replica may have *forgotten* a delete or an expiry. That means that it has dropped the
//! tombstone or the expired key while a member was away, because the backlog was full. For example, a server deletes
//! `k` while an absent laptop writes to `k`. Without the tombstone, the laptop's write survives when it returns, and
//! there may be no trace of a conflict (see `docs/merging.md`). From then on the checker therefore accepts
//! - content that would have expired in Redis;
//! - a value or a TTL that has survived a `DEL`, `PERSIST` or `RENAME`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::oracle::{EXPIRY_MARGINS_MS, read_contents, serving_replicas};
use super::redis::{Redis, SentCommand, Value};
use crate::protocol::command::operation::Answer;
use crate::protocol::model::id::Origin;
use crate::protocol::model::time::WallTime;
use crate::protocol::wire::outcome::Token;
use crate::sim::plan::wall_at;
use crate::sim::records;
use crate::sim::requests::ClientReply;
use crate::sim::world::World;

/// The checker for silent losses.
#[derive(Default)]
pub(super) struct Losses {
    /// All requests, in the order in which they were sent. Requests on one key do not overlap.
    requests: BTreeMap<Token, Request>,
    /// The node that writes, or once wrote, under each origin.
    node_of_origin: BTreeMap<Origin, usize>,
    /// The keys on which a node has reported a conflict.
    pub(super) conflicted_keys: BTreeSet<String>,
    /// Whether a replica may have forgotten a delete or an expiry. Set when a replica collects tombstones or purges
    /// keys, in a run that lets replicas do so before all absent members have the deletes.
    pub(super) may_have_forgotten_state: bool,
    /// All expiry times that commands have set on each key, in milliseconds. Each is a range, because a relative TTL
    /// starts at an unknown time between the request and its reply.
    expiries: BTreeMap<String, Vec<RangeInclusive<u64>>>,
    /// How many keys the last check compared with the model: those without a conflict, an orphan or a request of
    /// unknown outcome.
    pub(super) compared_key_count: usize,
}

struct Request {
    /// The request's commands. More than one form a transaction.
    commands: Vec<SentCommand>,
    /// `None` while the outcome is unknown.
    reply: Option<Reply>,
}

struct Reply {
    /// The answer to each command. Empty if the request was refused.
    answers: Vec<Answer>,
    /// For a write in eventual mode: the node that made it, and the end of that node's journal at the time of the
    /// reply.
    journal_position: Option<(usize, usize)>,
    /// Whether that node crashed before it had synced its journal up to that position.
    may_be_lost: bool,
}

impl Losses {
    /// Whether the model can predict the result of a command that is sent on this key now. It cannot while an earlier
    /// request on the key may still run. Nor can it close to an expiry time, because the command could run before or
    /// after the expiry.
    pub(super) fn can_predict(&self, key: &str, WallTime(now): WallTime) -> bool {
        let (margin_before, margin_after) = EXPIRY_MARGINS_MS;
        !self.has_pending_request(key)
            && !self.may_expire_within(key, now - margin_after..=now + margin_before)
    }

    pub(super) fn on_request(&mut self, token: Token, commands: Vec<SentCommand>) {
        self.requests.insert(token, Request { commands, reply: None });
    }

    /// Returns the keys of a request, each once. `None` stands for a flush, which affects all keys.
    pub(super) fn keys_of_request(&self, token: Token) -> impl Iterator<Item = Option<&str>> {
        let commands = self.requests.get(&token).into_iter().flat_map(|it| &it.commands);
        let keys = commands.flat_map(|it| [it.keys.first(), it.keys.last()]);
        BTreeSet::from_iter(keys.map(|it| it.map(String::as_str))).into_iter()
    }

    pub(super) fn on_reply(&mut self, world: &World, token: Token, outcome: &ClientReply) {
        let wall = wall_at(world.now());
        let Some(Request { commands, reply }) = self.requests.get_mut(&token) else { return };
        let (answers, written) = match outcome {
            ClientReply::Answer(Answer::Array(all), written) if commands.len() > 1 => {
                (all.clone(), *written)
            }
            ClientReply::Answer(answer, written) => (vec![answer.clone()], *written),
            // A command without keys is a flush. If one shard refuses it, another may still have run it, so it counts
            // as executed. That is safe, because in the model each key may also survive a flush.
            ClientReply::Refused(_) if commands[0].keys.is_empty() => (vec![Answer::Ok], None),
            ClientReply::Refused(_) | ClientReply::NeedsStrong => (Vec::new(), None),
            ClientReply::Unknown | ClientReply::Unexpected(_) => return,
        };
        for command in commands.iter().take(answers.len()) {
            let (Some(source), Some(target)) = (command.keys.first(), command.keys.last()) else {
                continue;
            };
            // Only `RENAME` has two keys, and its target inherits the source's expiry times. For any other command
            // `source` and `target` are the same key, so there is nothing to inherit.
            let mut expiries = self.expiries.get(source).cloned().unwrap_or_default();
            expiries.retain(|_| source != target);
            expiries.extend(command.expiry_range(wall));
            self.expiries.entry(target.clone()).or_default().extend(expiries);
        }
        let origin =
            written.filter(|(stamp, _)| !stamp.epoch.is_strong()).map(|(stamp, _)| stamp.origin);
        let writer = origin.and_then(|it| self.node_of_origin.get(&it).copied());
        let journal_position = writer.map(|node| (node, world.nodes[node].disk.end()));
        *reply = Some(Reply { answers, journal_position, may_be_lost: false });
    }

    /// Records the origins under which a node writes now. A node can take new origins while it runs.
    pub(super) fn observe_origins(&mut self, world: &World, node: usize) {
        let replicas = world.data_replicas().filter(|(owner, ..)| *owner == node);
        self.node_of_origin.extend(replicas.map(|(.., shard)| (shard.config().origin, node)));
    }

    /// Call this before a node with `Durability::Interval` crashes. Marks its eventual-mode writes that are not synced
    /// yet as possibly lost.
    pub(super) fn on_crash(&mut self, world: &World, node: usize) {
        let is_unsynced =
            |(writer, end)| writer == node && end > world.nodes[node].disk.durable_end();
        for reply in self.requests.values_mut().filter_map(|it| it.reply.as_mut()) {
            reply.may_be_lost |= reply.journal_position.is_some_and(is_unsynced);
        }
    }

    /// Checks a converged cluster. The error is the first key that fails, and a description.
    pub(super) fn check(&mut self, world: &World) -> Result<(), (String, String)> {
        let orphans = world.data_replicas().flat_map(|(.., shard)| shard.orphans());
        let mut exempt_keys: BTreeSet<_> = orphans.map(|it| records::text(&it.cell.key)).collect();
        exempt_keys.extend(self.conflicted_keys.iter().cloned());
        let mut redis = Redis::default();
        for Request { commands, reply } in self.requests.values() {
            let Some(reply) = reply else { continue };
            for (command, answer) in commands.iter().zip(&reply.answers) {
                let may_be_forgotten = self.may_have_forgotten_state && command.is_del_or_persist();
                let is_certain = !reply.may_be_lost && !may_be_forgotten;
                redis.run(command, answer, is_certain);
                // Exempt the target of `RENAME from to` in two cases:
                // - `from` is exempt. Whatever it has lost is missing from `to` as well.
                // - Deletes may have been forgotten. A write to `from` that the `RENAME` had not seen then stays in
                //   `from`, while Redis would have moved it to `to`.
                if let ([from, to], Answer::Ok) = (&command.keys[..], answer)
                    && (exempt_keys.contains(from) || self.may_have_forgotten_state)
                {
                    exempt_keys.insert(to.clone());
                }
            }
        }
        self.compared_key_count = 0;
        for (key, possible_values) in &redis.0 {
            let must_match = !exempt_keys.contains(key) && !self.has_pending_request(key);
            self.compared_key_count += usize::from(must_match);
            self.check_key(world, key, must_match.then_some(possible_values))
                .map_err(|it| (key.clone(), it))?;
        }
        Ok(())
    }

    /// Checks that the replicas agree on `key`, now and after each future expiry time. `possible_values` has the values
    /// that the key may have in the model, or is `None` if the key is not compared with the model. One of these values
    /// must match the replicas at all those times.
    fn check_key(
        &self,
        world: &World,
        key: &str,
        possible_values: Option<&BTreeSet<Value>>,
    ) -> Result<(), String> {
        let now = wall_at(world.now()).0;
        let (_, margin) = EXPIRY_MARGINS_MS;
        let after_expiries =
            self.expiries.get(key).into_iter().flatten().map(|it| it.end() + margin + 1);
        let times = [now].into_iter().chain(after_expiries.filter(|time| *time > now));
        let mut readings = Vec::new();
        for time in times.filter(|time| !self.may_expire_within(key, time - margin..=time + margin))
        {
            let mut contents_by_replica = serving_replicas(world, key)
                .map(|(_, shard)| read_contents(shard, key, WallTime(time)));
            let shown = contents_by_replica.next().ok_or("no node has a replica")?;
            if let Some(other) = contents_by_replica.find(|it| *it != shown) {
                return Err(format!("one node shows {shown:?}, and another {other:?}"));
            }
            readings.push((WallTime(time), shown));
        }
        let difference = |value: &Value| {
            readings.iter().find_map(|(wall, shown)| {
                let what =
                    match (value.missing_item(shown, *wall), value.expired_item(shown, *wall)) {
                        (Some(item), _) => format!("lacks {item}"),
                        (_, Some(item)) if !self.may_have_forgotten_state => {
                            format!("has the expired {item}")
                        }
                        _ => return None,
                    };
                Some(format!("at {} the cluster {what}: it shows {shown:?}", wall.0))
            })
        };
        // The result is `None` if any possible value matches, that is, has no difference.
        let differences: Option<Vec<_>> =
            possible_values.into_iter().flatten().map(difference).collect();
        match differences.and_then(|all| all.into_iter().next()) {
            Some(what) => Err(format!("no conflict and no orphan, but {what}")),
            None => Ok(()),
        }
    }

    /// Whether a request on `key` has no known outcome.
    fn has_pending_request(&self, key: &str) -> bool {
        let pending = self.requests.values().filter(|it| it.reply.is_none());
        pending.flat_map(|it| &it.commands).any(|command| command.touches(key))
    }

    fn may_expire_within(&self, key: &str, times: RangeInclusive<u64>) -> bool {
        let mut expiries = self.expiries.get(key).into_iter().flatten();
        expiries.any(|it| it.start() <= times.end() && times.start() <= it.end())
    }
}
