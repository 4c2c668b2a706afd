//! Gathers the tasks of many clients into one batch per shard. A task on several shards is sent as one *part* per
//! shard, and the outcomes of its parts are merged.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::message::{Call, CallKind};
use super::route::Calls;
use super::split::{Gather, Split};
use crate::protocol::command::task::Task;
use crate::protocol::model::id::ShardId;
use crate::protocol::wire::outcome::{Outcome, Token};

/// Tasks on their way to shards. If a client's tasks are added consecutively, those for one shard go into one batch, in
/// which they keep their order.
#[derive(Default)]
pub(crate) struct Outbound {
    /// The batch that is being filled for each shard.
    open_batches: BTreeMap<ShardId, Calls<CallWaiter>>,
    /// The earlier batches, which have reached their size limit.
    full_batches: Vec<(ShardId, Calls<CallWaiter>)>,
}

/// Identifies the request that waits for one call's outcome.
#[derive(Debug)]
pub(crate) struct CallWaiter {
    token: Token,
    /// If the call is one part of a multi-shard task: its index, and the collector of all parts' outcomes.
    part: Option<(usize, Arc<Mutex<Gather>>)>,
}

impl Outbound {
    /// Adds a client's task. Its outcome is returned at once, or delivered later under `token`. `execute_locally` may
    /// answer parts of a multi-shard task on this node, without a route.
    #[inline]
    pub(crate) fn add(
        &mut self,
        client: u64,
        accepts_stale: bool,
        token: Token,
        (task, split): (&Task<'_>, Split<'_>),
        mut execute_locally: impl FnMut(ShardId, &Task<'_>) -> Option<Outcome>,
    ) -> Option<Outcome> {
        let kind = match (task.step.is_write(), accepts_stale) {
            (true, _) => CallKind::Write,
            (false, true) => CallKind::StaleRead,
            (false, false) => CallKind::Read,
        };
        let is_out_of_memory = false;
        let call = |task: &Task<'_>| Call {
            operation: task.encode(is_out_of_memory),
            kind,
            ticket: None,
            run: 0,
        };
        match split {
            Split::Refused(failure) => return Some(Outcome::failed(failure)),
            Split::One(shard) => {
                self.push(client, shard, call(task), CallWaiter { token, part: None })
            }
            Split::Many(parts, gather) => {
                let gather = Arc::new(Mutex::new(gather));
                for (index, (shard, task)) in parts.iter().enumerate() {
                    let waiter = CallWaiter { token, part: Some((index, Arc::clone(&gather))) };
                    let Some(outcome) = execute_locally(*shard, task) else {
                        self.push(client, *shard, call(task), waiter);
                        continue;
                    };
                    if let Some((_, whole)) = waiter.complete(outcome) {
                        return Some(whole);
                    }
                }
            }
        }
        None
    }

    /// Returns the batches, in the order in which they must be submitted to their routes.
    pub(crate) fn into_batches(self) -> impl Iterator<Item = (ShardId, Calls<CallWaiter>)> {
        self.full_batches.into_iter().chain(self.open_batches)
    }

    #[inline]
    fn push(&mut self, client: u64, shard: ShardId, call: Call, waiter: CallWaiter) {
        let calls = self.open_batches.entry(shard).or_default();
        if calls.is_full_for(client, &call) {
            self.full_batches.push((shard, std::mem::take(calls)));
        }
        calls.push(client, call, waiter);
    }
}

impl CallWaiter {
    /// Records one shard's outcome. Returns the outcome of the whole task once its last part has completed.
    pub(crate) fn complete(self, outcome: Outcome) -> Option<(Token, Outcome)> {
        let Some((part, gather)) = self.part else { return Some((self.token, outcome)) };
        Some((self.token, gather.lock().ok()?.add(part, outcome)?))
    }
}
