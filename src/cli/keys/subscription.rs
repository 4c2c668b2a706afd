//! Receives the events of a watch from a node's Redis listener (`api::resp::watch`).
//!
//! The watch travels over pub/sub. The client subscribes to a channel whose name encodes its query. The node encodes
//! each list of events, cuts it into *pieces*, and sends one piece each time that the client repeats its `SSUBSCRIBE`.
//! A slow client therefore slows down only its own watch.
//!
//! Release 0.5.0 has only a channel per prefix, on which the node pushes numbered updates. Later nodes serve it too.

use std::time::Duration;

use redis::{Cmd, Value};
use serde::de::DeserializeOwned;

use super::connection::{Connection, Failure, Target};
use crate::api::resp::watch::{CHANNEL, CHANNEL_0_5, HEARTBEAT_INTERVAL};
use crate::cli::Exit;
use crate::cli::resp::command;
use crate::msgpack;
use crate::server::rpc::changes::Update;
use crate::server::rpc::watch::{Event, PieceAssembler, Query};

/// A node that sends no heartbeat for this long is considered down.
const SILENCE_MAX: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);

/// An open watch.
pub(super) struct Subscription {
    connection: Connection,
    protocol: Protocol,
    /// The command that subscribes to the 0.5.0 channel, in case the node refuses our first request. `None` if the
    /// query needs more than that channel offers.
    subscribe_0_5: Option<Cmd>,
}

enum Protocol {
    /// The current protocol, with the command that requests the next piece.
    Pieces(Cmd),
    /// The protocol of 0.5.0, with the number that the next update should have, once one has arrived.
    Updates(Option<u64>),
}

impl Subscription {
    /// Connects, and chooses the protocol by the node's version.
    pub(super) fn open(target: &Target, query: &Query) -> Result<Self, Failure> {
        let mut connection = target.connect()?;
        connection.failure_advice = "the node has stopped, or cannot be reached";
        connection.set_reply_timeout(Some(SILENCE_MAX))?;
        let info: String = connection.query(&command("INFO", "server"))?;
        let minor_version = info
            .split_once("quorumor_version:0.")
            .and_then(|(_, rest)| rest.split('.').next()?.parse::<u32>().ok());
        let mut subscribe_0_5 = query
            .is_supported_by_0_5()
            .then(|| command("SSUBSCRIBE", [CHANNEL_0_5, &query.prefix].concat()));
        // A 0.5 node gets `subscribe_0_5` at once. The watch fails if that node's channel cannot serve the query, or if
        // the node is older still.
        let protocol = match (minor_version, subscribe_0_5.take_if(|_| minor_version == Some(5))) {
            (_, Some(subscribe)) => {
                connection.query::<()>(&subscribe)?;
                Protocol::Updates(None)
            }
            (Some(..=5), _) => {
                return Err(Failure::new(
                    Exit::Unreachable,
                    "the node's release is too old for this watch: upgrade it",
                ));
            }
            _ => {
                // A random number makes the channel private to this client.
                let channel_suffix = msgpack::encode(&(
                    getrandom::u64().unwrap_or_else(|_| fastrand::u64(..)),
                    query,
                ));
                Protocol::Pieces(command("SSUBSCRIBE", [CHANNEL, &channel_suffix].concat()))
            }
        };
        Ok(Self { connection, protocol, subscribe_0_5 })
    }

    /// Waits for the next events; the list is empty after a heartbeat. `Event::Gap` (changes may be missing) and
    /// `Event::Current` (none are) may repeat.
    pub(super) fn next(&mut self) -> Result<Vec<Event>, Failure> {
        match (self.receive(), self.subscribe_0_5.take()) {
            // The node is at its limit of watches, so fall back to the 0.5.0 channel, which all watches of a prefix
            // share.
            (Err(Failure { exit: Exit::Refused, .. }), Some(subscribe)) => {
                self.protocol = Protocol::Updates(None);
                self.connection.query::<()>(&subscribe).map(|()| Vec::new())
            }
            (events, _) => events,
        }
    }

    fn receive(&mut self) -> Result<Vec<Event>, Failure> {
        let (connection, mut assembler) = (&mut self.connection, PieceAssembler::default());
        match &mut self.protocol {
            // The assembler returns the events once it has the last piece.
            Protocol::Pieces(request) => loop {
                connection.query::<()>(request)?;
                if let Some(events) = assembler
                    .add(receive_message(connection)?)
                    .map_err(|_| connection.malformed())?
                {
                    return Ok(events);
                }
            },
            Protocol::Updates(expected_number) => {
                let (number, update): (u64, Update) = receive_message(connection)?;
                let missed_update =
                    expected_number.replace(number.wrapping_add(1)).is_some_and(|it| it != number);
                let state = if update.has_gap || missed_update {
                    Event::Gap("too many at once, or a replica is down or syncing".to_owned())
                } else {
                    Event::Current
                };
                Ok([state].into_iter().chain(update.changes.into_iter().map(Event::from)).collect())
            }
        }
    }
}

/// Reads the next pub/sub message, and decodes its payload.
fn receive_message<T: DeserializeOwned>(connection: &mut Connection) -> Result<T, Failure> {
    let (_kind, _channel, payload): (Value, Value, Vec<u8>) = connection.receive()?;
    msgpack::decode(&payload).map_err(|_| connection.malformed())
}
