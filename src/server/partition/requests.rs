//! Gathers the operations of many clients into one batch per shard, and returns their replies.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Partition;
use crate::lock::Mutex;
use crate::net::Cork;
use crate::protocol::boundary::{Reply, Token};
use crate::protocol::cluster::message::{Call, CallKind};
use crate::protocol::cluster::route::Calls;
use crate::protocol::cluster::split::{Gather, Split, split};
use crate::protocol::command::task::Task;
use crate::protocol::id::{Origin, ShardId};
use crate::protocol::stamp::{Dot, Stamp};
use crate::server::node::Node;
use crate::server::replica::Replica;

/// How many origins are remembered per shard and client. Each move, restart or switch adds one.
const ORIGINS_MAX: usize = 4;

/// Operations on their way to shards. Each shard executes its own in the order in which they were added.
pub(crate) struct Requests<'a> {
    partition: &'a Partition,
    open: BTreeMap<ShardId, Calls<Asker>>,
    full: Vec<(ShardId, Calls<Asker>)>,
}

/// The client that makes a request.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a> {
    /// Tells it from the other clients of the same [`Requests`].
    pub(crate) id: u64,
    /// Where its writes are noted before it is answered.
    pub(crate) writes: Option<&'a Arc<Writes>>,
    /// Whether a replica's own data will do in strong mode.
    pub(crate) accepts_stale: bool,
}

/// The latest writes of one client in each shard.
#[derive(Debug, Default)]
pub(crate) struct Writes(Mutex<Written>);

#[derive(Debug, Default)]
struct Written {
    last: Option<(ShardId, Stamp, Dot)>,
    by_shard: BTreeMap<ShardId, Vec<(Origin, u64)>>,
}

/// Who waits for the reply to one call.
#[derive(Debug)]
pub(super) struct Asker {
    token: Token,
    writes: Option<Arc<Writes>>,
    /// If the call is one part of an operation: its number, and where the parts meet.
    part: Option<(usize, Arc<Mutex<Gather>>)>,
}

impl Node {
    /// An empty set of requests; `None` unless the cluster is partitioned.
    #[inline]
    pub(crate) fn requests(&self) -> Option<Requests<'_>> {
        Some(Requests { partition: self.partition()?, open: BTreeMap::new(), full: Vec::new() })
    }
}

impl Requests<'_> {
    /// Adds a task. Its reply goes to whoever waits for `token`, unless it is returned at once.
    #[inline]
    pub(crate) fn add(
        &mut self,
        sender: Sender<'_>,
        token: Token,
        task: &Task<'_>,
    ) -> Option<Reply> {
        let kind = match (task.step.is_write(), sender.accepts_stale) {
            (true, _) => CallKind::Write,
            (false, true) => CallKind::StaleRead,
            (false, false) => CallKind::Read,
        };
        let asker = |part| Asker {
            token,
            writes: sender.writes.filter(|_| kind == CallKind::Write).cloned(),
            part,
        };
        let call = |task: &Task<'_>| Call { operation: task.encode(false), kind };
        match split(self.partition.layout, task, fastrand::u64(..)) {
            Split::Answered(reply) => return Some(reply),
            Split::One(shard) => self.push(sender.id, shard, call(task), asker(None)),
            Split::Many(parts, gather) => {
                let gather = Arc::new(Mutex::new(gather));
                for (at, (shard, part)) in parts.iter().enumerate() {
                    self.push(
                        sender.id,
                        *shard,
                        call(part),
                        asker(Some((at, Arc::clone(&gather)))),
                    );
                }
            }
        }
        None
    }

    /// Sends everything. Local replicas execute their batches before this returns, unless they are busy.
    pub(crate) fn submit(self) {
        let (now, _cork) = (self.partition.host.now(), Cork::new());
        for (shard, calls) in self.full.into_iter().chain(self.open) {
            self.partition.with_route(shard, |route, out| route.submit(now, calls, out));
        }
    }

    #[inline]
    fn push(&mut self, client: u64, shard: ShardId, call: Call, asker: Asker) {
        let calls = self.open.entry(shard).or_default();
        if calls.is_full_for(client) {
            self.full.push((shard, std::mem::take(calls)));
        }
        calls.push(client, call, asker);
    }
}

impl Asker {
    /// Passes on a shard's reply. `control` knows who waits for the token.
    pub(super) fn answer(self, control: &Replica, shard: ShardId, reply: Reply) {
        if let (Some(writes), Reply::Operated { written: Some(written), .. }) =
            (&self.writes, &reply)
        {
            writes.note(shard, *written);
        }
        let whole = match self.part {
            Some((part, gather)) => gather.lock().add(part, reply),
            None => Some(reply),
        };
        if let Some(reply) = whole {
            control.asked.answer(self.token, reply);
        }
    }
}

impl Writes {
    /// The write that was answered last.
    pub(crate) fn last(&self) -> Option<(ShardId, Stamp, Dot)> {
        self.0.lock().last
    }

    /// The dots that cover the client's writes.
    pub(crate) fn dots(&self) -> Vec<(ShardId, Dot)> {
        let written = self.0.lock();
        let shards = written.by_shard.iter();
        shards
            .flat_map(|(shard, dots)| {
                dots.iter().map(|&(origin, seq)| (*shard, Dot { origin, seq }))
            })
            .collect()
    }

    fn note(&self, shard: ShardId, (stamp, dot): (Stamp, Dot)) {
        let mut written = self.0.lock();
        written.last = Some((shard, stamp, dot));
        let dots = written.by_shard.entry(shard).or_default();
        match dots.iter_mut().find(|(origin, _)| *origin == dot.origin) {
            Some((_, seq)) => *seq = dot.seq.max(*seq),
            None => {
                dots.drain(..dots.len().saturating_sub(ORIGINS_MAX - 1));
                dots.push((dot.origin, dot.seq));
            }
        }
    }
}
