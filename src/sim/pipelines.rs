//! Clients that pipeline commands on a few keys in strong mode, and the checkers `order` and `lost-update`.
//!
//! Strong mode answers a read by a quorum query, or else through the log: for example a script, a `PTTL`, or a read of
//! a key that is about to expire. Within a pipeline, reads on these two paths must not overtake each other. The clients
//! mix both kinds, and start in bursts, so that they race each other.
//!
//! - `order`: `COUNT` and `BALANCE` only increase, so no reply of a pipeline may show a lower value than an earlier
//!   one.
//! - `lost-update`: a client increments `BALANCE` by sending `WATCH` and `GET`, and then a transaction that stores the
//!   value plus one. So no two committed transactions may store the same value. That could happen if the `GET` overtook
//!   the `WATCH`.

use std::collections::BTreeSet;
use std::time::Duration;

use super::happening::Timer;
use super::records::text;
use super::requests::{ClientReply, Command};
use super::schedule::to_u32;
use super::world::World;
use crate::protocol::command::operation::{Answer, Version};
use crate::protocol::model::time::Time;
use crate::protocol::wire::outcome::Token;

/// The keys share a hash tag and therefore a shard, because a connection's order holds only within one shard.
const BALANCE: &str = "{pipeline}balance";
const COUNT: &str = "{pipeline}count";
/// A key with a TTL. When it is about to expire, the reads that include it go through the log.
const SESSION: &str = "{pipeline}session";

/// The number of bursts per run.
const BURSTS: usize = 3;
const CLIENTS_PER_BURST: usize = 3;
const PIPELINES_PER_CLIENT: usize = 4;

/// The first of these clients' tokens, which pair replies with requests. It is above the tokens of plans and of final
/// checks, and below those of `guarantees` and `streams`.
const TOKEN_BASE: u64 = 3 << 59;

/// The clients, and all requests that they have sent.
#[derive(Debug, Default)]
pub(super) struct PipelineClients {
    clients: Vec<Client>,
    /// Indexed by token, counted from `TOKEN_BASE`.
    requests: Vec<Request>,
}

#[derive(Debug, Default)]
struct Client {
    /// The node that it is connected to, from its first pipeline on.
    node: Option<usize>,
    /// How many random pipelines it has sent, not counting transactions.
    pipelines_sent: usize,
    /// The index in `PipelineClients::requests` of the first request of its last pipeline.
    pipeline_start: usize,
    /// How many replies it waits for.
    awaited_reply_count: usize,
}

#[derive(Debug)]
struct Request {
    client: usize,
    /// The index of the first request of its pipeline, which identifies that pipeline.
    pipeline_start: usize,
    kind: RequestKind,
    /// `None` while the request is pending, and if it has failed.
    answer: Option<Answer>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RequestKind {
    Get(&'static str),
    /// `MGET` of the key and `SESSION`.
    GetWithSession(&'static str),
    /// Increments `COUNT`.
    Increment,
    /// `PTTL` of `SESSION`.
    SessionTtl,
    /// Writes `SESSION` with this TTL in milliseconds.
    RenewSession(u32),
    /// Watches `BALANCE` and `SESSION`.
    Watch,
    /// A watched transaction that sets `BALANCE`.
    StoreBalance(i64),
}

impl PipelineClients {
    /// Schedules the bursts, unless the cluster may leave strong mode.
    pub(super) fn start(&mut self, world: &mut World) {
        if !world.plan.is_always_strong {
            return;
        }
        for _ in 0..BURSTS {
            let at =
                Time::START + world.plan().warm_up + world.random_delay(world.plan().faults_end);
            for _ in 0..CLIENTS_PER_BURST {
                let at = at + world.random_delay(Duration::from_millis(5));
                world.set_timer(at, Timer::Pipeline(to_u32(self.clients.len())));
                self.clients.push(Client::default());
            }
        }
    }

    /// Sends a client's next pipeline: the transaction that follows a `WATCH`, or else a random one. A client stops for
    /// good if its node does not respond.
    pub(super) fn send_next(&mut self, world: &mut World, client: usize) {
        let node = self.clients[client].node.or_else(|| world.random_responsive_node(None));
        let Some(node) = node.filter(|it| world.is_responsive(*it)) else { return };
        let commands = match self.next_transaction(client) {
            _ if world.now() >= world.faults_end() => return,
            Some(transaction) => vec![transaction],
            None if self.clients[client].pipelines_sent == PIPELINES_PER_CLIENT => return,
            None => {
                self.clients[client].pipelines_sent += 1;
                let is_first = self.clients[client].node.is_none();
                let kinds = random_pipeline(world.network.rng(), is_first);
                kinds.into_iter().map(|kind| (kind, kind.command())).collect()
            }
        };
        let pipeline_start = self.requests.len();
        let pipelines_sent = self.clients[client].pipelines_sent;
        self.clients[client] = Client {
            node: Some(node),
            pipelines_sent,
            pipeline_start,
            awaited_reply_count: commands.len(),
        };
        let request = |(kind, _): &(RequestKind, Command)| Request {
            client,
            pipeline_start,
            kind: *kind,
            answer: None,
        };
        self.requests.extend(commands.iter().map(request));
        let tokens = (pipeline_start as u64..).map(|it| Token(TOKEN_BASE + it));
        let pipeline = tokens.zip(commands.into_iter().map(|(_, it)| it)).collect();
        world.with_host(node, |host| host.submit(pipeline));
    }

    /// Records a reply, and schedules the client's next pipeline if it has all its replies. Returns false if the token
    /// is not one of these clients'.
    pub(super) fn take_reply(
        &mut self,
        world: &mut World,
        token: Token,
        reply: &ClientReply,
    ) -> bool {
        let request =
            token.0.checked_sub(TOKEN_BASE).and_then(|index| self.requests.get_mut(index as usize));
        let Some(request) = request else { return false };
        if let ClientReply::Answer(answer, _) = reply {
            request.answer = Some(answer.clone());
        }
        self.clients[request.client].awaited_reply_count -= 1;
        if self.clients[request.client].awaited_reply_count == 0 {
            world.set_timer(world.now(), Timer::Pipeline(to_u32(request.client)));
        }
        true
    }

    /// Runs both checks. The error is the failed checker's name and a description.
    pub(super) fn check(&self) -> Result<(), (&'static str, String)> {
        let mut committed_balances = BTreeSet::new();
        for request in &self.requests {
            // A transaction that has committed answers with an array.
            if let (RequestKind::StoreBalance(value), Some(Answer::Array(_))) =
                (request.kind, &request.answer)
                && !committed_balances.insert(value)
            {
                return Err((
                    "lost-update",
                    format!("two transactions raised {BALANCE} to {value}"),
                ));
            }
        }
        for pipeline in
            self.requests.chunk_by(|one, next| one.pipeline_start == next.pipeline_start)
        {
            for key in [BALANCE, COUNT] {
                let observed =
                    Vec::from_iter(pipeline.iter().filter_map(|it| it.observed_values(key)));
                let mut neighbours = observed.iter().zip(observed.iter().skip(1));
                if neighbours
                    .any(|((_, after_first), (before_second, _))| after_first > before_second)
                {
                    return Err(("order", format!("{key} fell within the pipeline {pipeline:?}")));
                }
            }
        }
        Ok(())
    }

    /// Returns the transaction that increments the balance, if the client's last pipeline has watched and read it.
    fn next_transaction(&self, client: usize) -> Option<(RequestKind, Command)> {
        let Client { node: Some(_), pipeline_start, .. } = self.clients[client] else {
            return None;
        };
        let [
            Request { kind: RequestKind::Watch, answer: Some(Answer::Array(watch_hashes)), .. },
            read,
            ..,
        ] = &self.requests[pipeline_start..]
        else {
            return None;
        };
        let to_watch_hash = |answer: &Answer| match answer {
            Answer::Integer(hash) => Version(hash.cast_unsigned()),
            _ => Version::default(),
        };
        let watched = [BALANCE, SESSION].into_iter().zip(watch_hashes.iter().map(to_watch_hash));
        let (_, balance) = read.observed_values(BALANCE)?;
        let store = RequestKind::StoreBalance(balance + 1);
        Some((store, store.command().watching(watched.collect())))
    }
}

impl Request {
    /// Returns the value of `key` before and after this request, if its reply reveals them.
    fn observed_values(&self, key: &str) -> Option<(i64, i64)> {
        let value = match (self.kind, self.answer.as_ref()?) {
            (RequestKind::Increment, Answer::Integer(count)) if key == COUNT => {
                return Some((count - 1, *count));
            }
            (RequestKind::Get(read_key), answer) if read_key == key => answer,
            (RequestKind::GetWithSession(read_key), Answer::Array(all)) if read_key == key => {
                all.first()?
            }
            _ => return None,
        };
        match value {
            Answer::Bulk(digits) => text(digits).parse().ok().map(|it| (it, it)),
            Answer::Nil => Some((0, 0)),
            _ => None,
        }
    }
}

impl RequestKind {
    fn command(self) -> Command {
        match self {
            Self::Get(key) => Command::new(["GET", key]),
            Self::GetWithSession(key) => Command::new(["MGET", key, SESSION]),
            Self::Increment => Command::new(["INCRBY", COUNT, "1"]),
            Self::SessionTtl => Command::new(["PTTL", SESSION]),
            Self::RenewSession(ttl) => Command::new(["SET", SESSION, "v", "PX", &ttl.to_string()]),
            Self::Watch => Command::new(["WATCH", BALANCE, SESSION]),
            Self::StoreBalance(value) => Command::new(["SET", BALANCE, &value.to_string()]),
        }
    }
}

/// Returns a random pipeline. A client's first one gives `SESSION` a new TTL.
fn random_pipeline(rng: &mut fastrand::Rng, is_first: bool) -> Vec<RequestKind> {
    if is_first {
        // `SESSION` expires soon, within about a second, or not during the run.
        let ttl = [100, 900, 900, 3_600_000][rng.usize(..4)];
        return vec![
            RequestKind::RenewSession(ttl),
            RequestKind::Increment,
            RequestKind::Get(COUNT),
        ];
    } else if rng.bool() {
        return vec![RequestKind::Watch, RequestKind::Get(BALANCE)];
    }
    let length = rng.usize(2..7);
    let kind = |_| {
        let key = [BALANCE, COUNT][rng.usize(..2)];
        // Half of the commands are plain reads, and a quarter also read `SESSION`.
        match rng.u8(..8) {
            0 => RequestKind::SessionTtl,
            1 => RequestKind::Increment,
            2..4 => RequestKind::GetWithSession(key),
            _ => RequestKind::Get(key),
        }
    };
    (0..length).map(kind).collect()
}
