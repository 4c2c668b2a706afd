//! Asks replicas to confirm that they durably hold everything that this one held at some instant.

use std::collections::BTreeSet;
use std::time::Duration;

use super::message::{Message, Outgoing};
use super::replica::Step;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;

/// How long a check lasts. A new one forgets writes that a resync or a switch has discarded meanwhile.
const CHECK_TIME: Duration = Duration::from_secs(5);

/// How often it is asked again.
const ASK_INTERVAL: Duration = Duration::from_millis(20);

/// The one check that a replica has under way.
#[derive(Debug)]
pub(super) struct Confirmation {
    last_id: u64,
    check: Option<Check>,
}

#[derive(Debug)]
struct Check {
    /// The version of the placement that it is about, and who is asked.
    subject: (u64, BTreeSet<NodeId>),
    epoch: Epoch,
    vector: VersionVector,
    waiting: BTreeSet<NodeId>,
    began: Time,
    ask_at: Time,
}

impl Confirmation {
    /// `seed` is random, so that a late answer to an earlier run matches no check.
    pub(super) fn new(seed: u64) -> Self {
        Self { last_id: seed >> 1, check: None }
    }

    /// Whether all `nodes`, and at least one, have confirmed. The first call about a version of the placement
    /// fixes the writes; further calls repeat the question.
    pub(super) fn poll(
        &mut self,
        step: &Step<'_>,
        version: u64,
        nodes: impl IntoIterator<Item = NodeId>,
        outbox: &mut Vec<Outgoing>,
    ) -> bool {
        let (subject, now) = ((version, nodes.into_iter().collect::<BTreeSet<_>>()), step.now);
        self.check
            .take_if(|check| check.subject != subject || now.since(check.began) >= CHECK_TIME);
        let check = self.check.get_or_insert_with(|| {
            self.last_id += 1;
            let (epoch, vector) = (step.shard.state().epoch(), step.shard.vector().to_send());
            Check { waiting: subject.1.clone(), subject, epoch, vector, began: now, ask_at: now }
        });
        if check.ask_at <= now {
            check.ask_at = now + ASK_INTERVAL;
            let message = Message::Check {
                id: self.last_id,
                epoch: check.epoch,
                vector: check.vector.clone(),
            };
            outbox.extend(
                check.waiting.iter().map(|to| Outgoing { to: *to, message: message.clone() }),
            );
        }
        check.waiting.is_empty() && !check.subject.1.is_empty()
    }

    /// Makes the next [`Self::poll`] begin a new check.
    pub(super) fn reset(&mut self) {
        self.check = None;
    }

    pub(super) fn confirmed(&mut self, from: NodeId, id: u64) {
        if let Some(check) = self.check.as_mut().filter(|_| id == self.last_id) {
            check.waiting.remove(&from);
        }
    }
}

/// Whether `shard` may confirm a check, once its journal is synced.
pub(super) fn passes(shard: &Shard, epoch: Epoch, vector: &VersionVector) -> bool {
    shard.state().may(Duty::Vouch)
        && shard.state().epoch() >= epoch
        && shard.state().has_all(vector)
}
