//! Receives the events of a watch from a node's Redis listener (`api::resp::watch`).
//!
//! The watch travels over pub/sub. The client subscribes to a channel whose name encodes its query. The node encodes
//! each list of events, cuts it into *pieces*, and sends one piece each time that the client repeats its `SSUBSCRIBE`.
//! A slow client therefore slows down only its own watch.

use std::time::Duration;

use redis::{Cmd, Value};

use super::connection::{Connection, Failure, Target};
use crate::api::resp::watch::{CHANNEL, HEARTBEAT_INTERVAL};
use crate::cli::resp::command;
use crate::msgpack;
use crate::server::rpc::watch::{Event, PieceAssembler, Query};

/// A node that sends no heartbeat for this long is considered down.
const SILENCE_MAX: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);

/// An open watch.
pub(super) struct Subscription {
    connection: Connection,
    /// The command that requests the next piece.
    request: Cmd,
}

impl Subscription {
    pub(super) fn open(target: &Target, query: &Query) -> Result<Self, Failure> {
        let mut connection = target.connect()?;
        connection.failure_advice = "the node has stopped, or cannot be reached";
        connection.set_reply_timeout(Some(SILENCE_MAX))?;
        // A random number makes the channel private to this client.
        let channel = [CHANNEL, &msgpack::encode(&(fastrand::u64(..), query))].concat();
        Ok(Self { connection, request: command("SSUBSCRIBE", channel) })
    }

    /// Waits for the next events; the list is empty after a heartbeat. `Event::Gap` (changes may be missing) and
    /// `Event::Current` (none are) may repeat.
    pub(super) fn next(&mut self) -> Result<Vec<Event>, Failure> {
        let (connection, mut assembler) = (&mut self.connection, PieceAssembler::default());
        // The assembler returns the events once it has the last piece.
        loop {
            connection.query::<()>(&self.request)?;
            let (_kind, _channel, payload): (Value, Value, Vec<u8>) = connection.receive()?;
            let piece = msgpack::decode(&payload).map_err(|_| connection.malformed())?;
            if let Some(events) = assembler.add(piece).map_err(|_| connection.malformed())? {
                return Ok(events);
            }
        }
    }
}
