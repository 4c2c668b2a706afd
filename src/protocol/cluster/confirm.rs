//! Asks other replicas to confirm that they durably store all writes that this replica had at one moment. Such a
//! request, with its resends and answers, is a *check*. A move runs one before a replica starts to serve or is deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use super::message::{Message, Outgoing};
use super::replica::ReplicaContext;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;

/// How long a check runs before it restarts. A resync or a mode switch may discard writes that the check lists, and
/// then nobody can confirm it. The new check lists the writes that the replica holds now.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// How often an unconfirmed check is sent again.
const RESEND_INTERVAL: Duration = Duration::from_millis(20);

/// Tracks a replica's check. At most one check is in flight.
#[derive(Debug)]
pub(super) struct Confirmation {
    /// The id of the latest check. Answers with any other id are ignored.
    last_id: u64,
    check: Option<Check>,
}

#[derive(Debug)]
struct Check {
    /// The placement version that the check applies to, and the nodes that must confirm.
    version_and_nodes: (u64, BTreeSet<NodeId>),
    /// This replica's epoch and version vector when the check began.
    epoch: Epoch,
    vector: VersionVector,
    unconfirmed: BTreeSet<NodeId>,
    began: Time,
    send_at: Time,
}

impl Confirmation {
    /// `seed` must be random, so that a late answer from before a restart matches no check.
    pub(super) fn new(seed: u64) -> Self {
        // Halve the seed, so that counting up cannot overflow.
        Self { last_id: seed >> 1, check: None }
    }

    /// Returns whether `nodes` is not empty and all of them have confirmed. The first call for a placement `version`
    /// and set of `nodes` begins a check, which captures the version vector to confirm. Later calls resend the request.
    /// `cx` supplies this replica's shard and the current time.
    pub(super) fn poll(
        &mut self,
        cx: &ReplicaContext<'_>,
        version: u64,
        nodes: impl IntoIterator<Item = NodeId>,
        outbox: &mut Vec<Outgoing>,
    ) -> bool {
        let (version_and_nodes, now) =
            ((version, nodes.into_iter().collect::<BTreeSet<_>>()), cx.now);
        self.check.take_if(|check| {
            check.version_and_nodes != version_and_nodes || now.since(check.began) >= CHECK_TIMEOUT
        });
        let check = self.check.get_or_insert_with(|| {
            self.last_id += 1;
            let (epoch, vector) = (cx.shard.state().epoch(), cx.shard.vector().to_send());
            let (_, nodes) = &version_and_nodes;
            let unconfirmed = nodes.clone();
            Check { unconfirmed, version_and_nodes, epoch, vector, began: now, send_at: now }
        });
        if check.send_at <= now {
            check.send_at = now + RESEND_INTERVAL;
            let message = Message::Check {
                id: self.last_id,
                epoch: check.epoch,
                vector: check.vector.clone(),
            };
            outbox.extend(
                check.unconfirmed.iter().map(|to| Outgoing { to: *to, message: message.clone() }),
            );
        }
        let (_, nodes) = &check.version_and_nodes;
        check.unconfirmed.is_empty() && !nodes.is_empty()
    }

    /// Makes the next [`Self::poll`] begin a new check.
    pub(super) fn reset(&mut self) {
        self.check = None;
    }

    pub(super) fn on_confirmed(&mut self, from: NodeId, id: u64) {
        if let Some(check) = self.check.as_mut().filter(|_| id == self.last_id) {
            check.unconfirmed.remove(&from);
        }
    }
}

/// Whether `shard` may confirm a check: it is undamaged, has reached the check's epoch and holds all dots of `vector`.
/// The confirmation must still wait until the journal is synced.
pub(super) fn can_confirm(shard: &Shard, epoch: Epoch, vector: &VersionVector) -> bool {
    shard.state().may(Duty::Vouch)
        && shard.state().epoch() >= epoch
        && shard.state().has_all(vector)
}
