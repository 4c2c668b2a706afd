//! What the connections of a listener share.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::buffers::Buffers;
use super::clients::Clients;
use super::completions::{Completion, Completions};
use super::monitor::Monitors;
use super::notify::Notify;
use super::pubsub::Subscriptions;
use super::rate::Rate;
use super::reply::Replies;
use super::settings::Settings;
use super::slowlog::SlowLog;
use super::stats::{Counter, Stats};
use super::thresholds::Thresholds;
use super::tls::Tls;
use super::waiting::Waiting;
use crate::protocol::command::operation::Answer;
use crate::protocol::wire::outcome::Outcome;
use crate::server::redis::RedisListener;
use crate::server::rpc::redis::{SubscriptionQuery, Tally};
use crate::server::{Answers, Listener, Node};
use crate::task;

/// What all connections of one listener share.
pub struct Shared {
    pub(super) node: Node,
    pub(super) settings: Settings,
    pub(super) address: SocketAddr,
    pub(super) clients: Clients,
    pub(super) counters: AtomicCounters,
    /// Buffers for reading.
    pub(super) inputs: Buffers,
    pub(super) answers: Arc<Answers>,
    /// Who hears what is published at peers.
    pub(super) listener: Arc<Listener>,
    /// Who has subscribed to what.
    pub(super) subscriptions: Arc<Subscriptions>,
    /// What is published of the changes of keys.
    pub(super) notify: Arc<Notify>,
    pub(super) watched: super::watch::Watched,
    pub(super) clients_max: AtomicUsize,
    /// Of commands, as `INFO` tells it.
    pub(super) rate: Rate,
    pub(super) stats: Stats,
    pub(super) waiting: Arc<Waiting>,
    pub(super) slowlog: SlowLog,
    pub(super) monitors: Monitors,
    pub(super) thresholds: Thresholds,
    /// If set, every connection uses TLS.
    pub(super) tls: Option<Tls>,
    pub(super) completions: Arc<Completions>,
}

impl RedisListener for Shared {
    fn bound_address(&self) -> SocketAddr {
        self.address
    }

    fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    fn tally(&self, query: &SubscriptionQuery, tally: &mut Tally) {
        self.subscriptions.tally(query, tally);
    }
}

impl Shared {
    /// Keeps the place of a reply that a task computes, so that the event loop does not wait for it.
    pub(super) fn reply_later(
        &self,
        replies: &mut Replies,
        answer: impl Future<Output = Answer> + Send + 'static,
    ) {
        let (token, completions) = (self.answers.token(), Arc::clone(&self.completions));
        replies.reserve(token, |outcome, replies| outcome.write(replies));
        task::spawn(async move {
            completions.push(Completion::Answer(token, Outcome::answered(answer.await)));
        });
    }

    /// The node behind the listener.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// What the operator has decided.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Where the listener listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// How many clients may be connected at a time, also by the limit on open files.
    pub fn clients_max(&self) -> usize {
        self.clients_max.load(Ordering::Relaxed).min(crate::system::client_files())
    }

    /// Lets so many clients be connected; who is connected stays.
    pub(super) fn limit_clients(&self, count: usize) {
        self.clients_max.store(count, Ordering::Relaxed);
    }

    /// Who is connected.
    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    /// Tokens for requests that the shard answers later; the answers find their connection.
    pub fn answers(&self) -> &Answers {
        &self.answers
    }

    /// What was counted.
    pub fn counters(&self) -> Counters {
        let counters = &self.counters;
        Counters {
            connections: counters.connections.get(),
            rejected: counters.rejected.get(),
            commands: counters.commands.get(),
            protocol_errors: counters.protocol_errors.get(),
            authentication_failures: counters.authentication_failures.get(),
        }
    }

    pub(super) fn reset_counters(&self) {
        self.stats.reset();
        let counters = &self.counters;
        counters.connections.reset();
        counters.rejected.reset();
        counters.commands.reset();
        counters.protocol_errors.reset();
        counters.authentication_failures.reset();
    }
}

/// Whether clients are told that this is a Redis Cluster.
pub(super) fn is_cluster(shared: &Shared) -> bool {
    shared.node().layout().is_some()
}

/// What was counted at this listener since it opened or since `CONFIG RESETSTAT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Connections accepted.
    pub connections: u64,
    /// Connections turned away: too many, or protected mode.
    pub rejected: u64,
    /// Requests answered.
    pub commands: u64,
    /// Connections closed because of bytes that are no request.
    pub protocol_errors: u64,
    /// Wrong users or passwords.
    pub authentication_failures: u64,
}

#[derive(Debug, Default)]
pub(super) struct AtomicCounters {
    pub(super) connections: Counter,
    pub(super) rejected: Counter,
    pub(super) commands: Counter,
    pub(super) protocol_errors: Counter,
    pub(super) authentication_failures: Counter,
}
