//! Requests that arrive while the node catches up: held briefly, then refused with `-LOADING`.
//!
//! A held request stays in the connection's input buffer and is tried again, so it keeps its order
//! and takes no further memory. A plain `SET` is never held: it does not depend on what the key
//! holds, and the handshake has raised the Lamport counter above all writes that are on their way.

use std::time::{Duration, Instant};

use super::clients::Card;
use super::command::{Command, Flags, Verb};
use crate::protocol::operation::Mode;
use crate::protocol::store::availability::Availability;
use crate::server::placement::Router;

/// The error, with Redis' code, on which client libraries retry.
pub(super) const LOADING: &str =
    "LOADING this node is catching up with its peers: try again, or use another node";

/// How often a held request is tried again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// How long a connection is held: below the usual timeouts of clients.
const HOLD_MAX: Duration = Duration::from_secs(1);

/// What happens to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Admission {
    #[default]
    Execute,
    Hold,
    Refuse,
}

/// One connection's wait for the node.
#[derive(Debug, Default)]
pub(super) struct LoadingGate {
    held_since: Option<Instant>,
    last: Admission,
}

impl LoadingGate {
    /// Decides on a request with so many `arguments`, its name included.
    #[inline]
    pub(super) fn admit(
        &mut self,
        router: &dyn Router,
        client: &Card,
        command: &Command,
        arguments: usize,
    ) -> Admission {
        let availability = router.progress().availability();
        if availability == Availability::Serving {
            (self.held_since, self.last) = (None, Admission::Execute);
            return Admission::Execute;
        }
        let reads = command.flags.has(Flags::READONLY);
        let overwrites = command.verb == Verb::Set && arguments == 3;
        let updates = command.may_write() && !overwrites || command.verb == Verb::Exec;
        let accepts_stale = reads && client.reads_locally();
        // In strong mode the voters answer, whatever this node holds.
        let is_local = accepts_stale || router.mode() == Mode::Eventual;
        self.last = match availability {
            _ if !reads && !updates => Admission::Execute,
            Availability::Starting if !accepts_stale => Admission::Hold,
            Availability::Loading if is_local => self.wait(),
            _ => Admission::Execute,
        };
        self.last
    }

    /// Whether the last request is held.
    pub(super) fn is_holding(&self) -> bool {
        self.last == Admission::Hold
    }

    fn wait(&mut self) -> Admission {
        match self.held_since.get_or_insert_with(Instant::now).elapsed() < HOLD_MAX {
            true => Admission::Hold,
            false => Admission::Refuse,
        }
    }
}
