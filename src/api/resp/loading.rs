//! Decides whether the Redis listener executes a request now, makes it wait, or refuses it.
//!
//! | Situation | Affected requests | What happens |
//! |---|---|---|
//! | The node is catching up | Those that need a key's value | They wait for up to 1 s, and then get `-LOADING` |
//! | The node does not know the mode yet | The same, except stale reads | They wait |
//! | The node is empty and has met no peer | All on keys | They wait for up to 5 s, and then get `-NOQUORUM` |
//! | The disk is far behind | Writes that may add data | They wait |
//!
//! A waiting request is *held*: it stays in the connection's input buffer and is retried, so it keeps its order and
//! takes no further memory. This module works out whether a command needs the current value of a key (its `Need`), and
//! `ReplicaState::admit` decides whether the replica can serve that.

use std::time::{Duration, Instant};

use super::clients::ClientHandle;
use super::command::{Command, Flags, Verb};
use crate::protocol::model::replica_state::Need;
use crate::protocol::model::replica_state::{ServiceState, Wait};
use crate::server::admin::{Admin, diagnosis};
use crate::server::requests::batch::Batch;
use crate::storage::Pressure;

/// How often a held request is tried again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// How long a connection is held during a catch-up before its requests are refused: below the usual timeouts of
/// clients.
const HOLD_MAX: Duration = Duration::from_secs(1);

/// How long a connection is held while the node waits for its first peer: as long as a shard holds a request.
const FIRST_PEER_HOLD_MAX: Duration = Duration::from_secs(5);

/// What the connection does with a request now.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum GateDecision {
    #[default]
    Execute,
    Hold,
    Refuse,
}

/// Tracks how long one connection has been held.
#[derive(Debug, Default)]
pub(super) struct LoadingGate {
    /// What the connection waits for, and since when.
    held_since: Option<(Wait, Instant)>,
    /// The decision on the last request.
    last_decision: GateDecision,
}

impl LoadingGate {
    /// Decides whether to execute, hold or refuse a request. `argument_count` includes the command name.
    #[inline]
    pub(super) fn admit(
        &mut self,
        batch: &mut Batch<'_>,
        client: &ClientHandle,
        command: &Command,
        argument_count: usize,
    ) -> GateDecision {
        let held_from = if may_add_data(command) {
            Some(Pressure::Growth)
        } else {
            command.may_write().then_some(Pressure::All)
        };
        if held_from.is_some_and(|it| batch.disk_pressure() >= it) {
            self.last_decision = GateDecision::Hold;
            return GateDecision::Hold;
        }
        let state = batch.requests.router.state();
        if state.is_current() {
            (self.held_since, self.last_decision) = (None, GateDecision::Execute);
            return GateDecision::Execute;
        }
        let is_read_only = command.flags.has(Flags::READONLY);
        // A plain `SET key value` does not depend on the current value, so it need not wait. Any other write may depend
        // on it.
        let is_plain_set = command.verb == Verb::Set && argument_count == 3;
        let may_read_and_write =
            (command.may_write() && !is_plain_set) || command.verb == Verb::Exec;
        let need = match (is_read_only, may_read_and_write) {
            (false, false) => Need::Nothing,
            (true, _) if client.reads_locally() => Need::StaleValue,
            _ => Need::Value,
        };
        self.last_decision = match state.admit(need) {
            // A node that has just started waits a few seconds for a peer to confirm the mode.
            ServiceState::Wait(Wait::UnknownMode) if need == Need::Value => GateDecision::Hold,
            ServiceState::Wait(wait @ Wait::CatchUp) => self.hold_or_refuse(wait, HOLD_MAX),
            // The shard would run a held request as soon as it serves, without waiting for the catch-up that follows.
            ServiceState::Wait(wait @ Wait::FirstPeer) if need != Need::Nothing || is_plain_set => {
                self.hold_or_refuse(wait, FIRST_PEER_HOLD_MAX)
            }
            // For any other reason to wait, the shard itself holds or refuses the request.
            _ => GateDecision::Execute,
        };
        self.last_decision
    }

    /// Returns the error text for the request that has just been refused. During a catch-up it starts with Redis'
    /// `LOADING` code, on which client libraries retry.
    pub(super) fn refusal_text(&self, admin: &Admin) -> String {
        match self.held_since {
            Some((Wait::FirstPeer, _)) => diagnosis::first_peer_failure(admin).to_string(),
            _ => format!("LOADING this node waits for {}", Wait::CatchUp),
        }
    }

    /// Whether the last request is held.
    pub(super) fn is_holding(&self) -> bool {
        self.last_decision == GateDecision::Hold
    }

    /// Holds requests until `hold_max` after the first that the connection has sent during this wait, and refuses them
    /// afterwards.
    fn hold_or_refuse(&mut self, wait: Wait, hold_max: Duration) -> GateDecision {
        self.held_since.take_if(|(earlier_wait, _)| *earlier_wait != wait);
        let (_, since) = self.held_since.get_or_insert_with(|| (wait, Instant::now()));
        if since.elapsed() < hold_max { GateDecision::Hold } else { GateDecision::Refuse }
    }
}

/// Whether a command may add data. Redis flags such commands `DENYOOM`. A script or a transaction may contain any of
/// them.
#[inline]
fn may_add_data(command: &Command) -> bool {
    // `EVAL` and `EVALSHA` are the commands that may write without the `WRITE` flag.
    let is_script = || command.may_write() && !command.flags.has(Flags::WRITE);
    command.flags.has(Flags::DENYOOM) || command.verb == Verb::Exec || is_script()
}
