//! The clients of a simulated partitioned cluster, each of which sends one pipeline after another.
//!
//! A key's prefix says how the clients use it, so that the checkers know which replies to expect.

use crate::protocol::wire::outcome::Token;
use crate::sim::defect::Defect;
use crate::sim::linearizable::Action;
use crate::sim::records::Records;
use crate::sim::requests::Command;
use crate::sim::world::World;

/// Set before the faults, and then only read.
pub(super) const READ_ONLY: &str = "fixed";
/// Set before the faults, and then only deleted.
pub(super) const DELETE_ONLY: &str = "doomed";
/// Used by one client only.
pub(super) const OWN: &str = "own";
/// Only incremented by 1, by all clients.
pub(super) const COUNTER: &str = "counter";

/// The number of keys with each prefix. `PRELOADED_KEYS` is for `READ_ONLY` and `DELETE_ONLY`, `OWN_KEYS` is per
/// client, and `SHARED_KEYS` is for counters and for the keys that all clients set.
pub(super) const PRELOADED_KEYS: usize = 16;
const OWN_KEYS: usize = 4;
const SHARED_KEYS: usize = 6;

/// An action with its keys. Only a read may have several keys, and is then sent as an `MGET`.
pub(super) type Request = (Vec<String>, Action);

#[derive(Debug, Default)]
pub(super) struct Clients {
    /// All requests with their outcomes, one record per key. A request's token is the index of its first record.
    pub(super) records: Records,
    clients: Vec<Client>,
}

#[derive(Debug)]
struct Client {
    node: usize,
    /// The node's incarnation when the client connected. The connection ends with it.
    incarnation: u32,
    awaited_reply_count: usize,
}

impl Clients {
    /// Connects a new client to a node, and returns its number.
    pub(super) fn connect(&mut self, world: &World, node: usize) -> usize {
        self.clients.push(Client {
            node,
            incarnation: world.incarnation(node),
            awaited_reply_count: 0,
        });
        self.clients.len() - 1
    }

    /// Returns a client's node, or `None` once that has stopped. The outcomes of its pending requests then stay
    /// unknown.
    pub(super) fn node_of(&self, world: &World, client: usize) -> Option<usize> {
        let Client { node, incarnation, .. } = self.clients[client];
        world.is_same_incarnation(node, incarnation).then_some(node)
    }

    /// Generates a random pipeline. No two writes have the same value.
    pub(super) fn random_pipeline(&self, client: usize, rng: &mut fastrand::Rng) -> Vec<Request> {
        let own = format!("{OWN}{client}.{}", rng.usize(..OWN_KEYS));
        let length = if rng.bool() { 1 } else { rng.usize(2..7) };
        let request = |position: usize| {
            let write = Action::Write(format!("v{}.{position}", self.records.all.len()));
            let (shared_index, preloaded_index) =
                (rng.usize(..SHARED_KEYS), rng.usize(..PRELOADED_KEYS));
            let (own, shared, read_only) = (
                own.clone(),
                format!("shared{shared_index}"),
                format!("{READ_ONLY}{preloaded_index}"),
            );
            match rng.u8(..100) {
                0..22 => (vec![own], write),
                22..26 => (vec![own], Action::Delete),
                26..50 => (vec![own], Action::Read),
                50..58 => (vec![shared], write),
                58..72 => (vec![shared], Action::Read),
                72..86 => (vec![format!("{COUNTER}{shared_index}")], Action::Increment(1)),
                86..88 => (vec![format!("{DELETE_ONLY}{preloaded_index}")], Action::Delete),
                88..95 => (vec![read_only], Action::Read),
                _ => (vec![read_only, own, format!("{READ_ONLY}{shared_index}")], Action::Read),
            }
        };
        (0..length).map(request).collect()
    }

    /// Records `requests`, and submits them as one pipeline at the client's node.
    pub(super) fn send(&mut self, world: &mut World, client: usize, requests: &[Request]) {
        self.clients[client].awaited_reply_count += requests.len();
        let (pipeline_id, mut commands) = (self.records.all.len(), Vec::new());
        for (keys, action) in requests {
            let (token, key) = (Token(self.records.all.len() as u64), keys[0].as_str());
            self.records.on_request(world.now(), token, client, pipeline_id, keys, action);
            let command = match action {
                Action::Write(value) => Command::new(["SET", key, value]),
                // An injected bug, to test the checkers: the reply is that of `DEL`, but the key stays.
                Action::Delete
                    if world.plan.has_defect(Defect::SkipsDeletes)
                        && key.starts_with(DELETE_ONLY) =>
                {
                    Command::new(["EXISTS", key])
                }
                Action::Delete => Command::new(["DEL", key]),
                Action::Increment(by) => Command::new(["INCRBY", key, &by.to_string()]),
                _ if keys.len() == 1 => Command::new(["GET", key]),
                _ => Command::new(["MGET"].into_iter().chain(keys.iter().map(String::as_str))),
            };
            commands.push((token, command));
        }
        world.with_host(self.clients[client].node, |host| host.submit(commands));
    }

    /// Counts a reply. Returns whether the client's pipeline is complete.
    pub(super) fn on_reply(&mut self, client: usize) -> bool {
        self.clients[client].awaited_reply_count -= 1;
        self.clients[client].awaited_reply_count == 0
    }
}
