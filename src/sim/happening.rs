//! The events that a simulated world executes, one per step: requests, messages, link changes, timers and injected
//! faults.
//!
//! This file also builds the *tokens* that pair a reply with its request. An *act* is a timed action in the run's plan,
//! such as a client's pipeline or a fault. Nodes are identified by their index.

use std::sync::Arc;

use super::plan::{Act, ClientRequest};
use crate::protocol::wire::message::Envelope;
use crate::protocol::wire::outcome::Token;

/// The number of low bits of a token that hold the request's index within its act.
const REQUEST_BITS: u32 = 16;

/// A simulation event, which the world executes as one step. Requests and faults come from the plan, and the other
/// events from the nodes' own activity.
#[derive(Debug)]
pub enum Happening {
    /// A client sends a pipeline of requests to a node.
    Requests {
        /// The node.
        node: usize,
        /// The requests, each with the token that identifies its reply; see `token`.
        requests: Vec<(Token, ClientRequest)>,
    },
    /// A message arrives.
    Message {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The message.
        envelope: Envelope,
    },
    /// A node can reach a peer from now on.
    PeerUp {
        /// The node.
        node: usize,
        /// The peer.
        peer: usize,
    },
    /// A node cannot reach a peer any more.
    PeerDown {
        /// The node.
        node: usize,
        /// The peer.
        peer: usize,
    },
    /// A node's timer fires.
    Wake {
        /// The node.
        node: usize,
    },
    /// A sync of a node's disk completes.
    Synced {
        /// The node.
        node: usize,
        /// The number of journal frames, counted from the start, that are now durable.
        frames: usize,
    },
    /// An action of the plan: an injected fault, a repair or an operator's command.
    Act(Act),
    /// An encoded message of a partitioned cluster's routing layer (`protocol::cluster`) arrives.
    Routed {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The message.
        frame: Arc<Vec<u8>>,
    },
    /// A timer of a simulated client or operator fires. The world leaves it to its caller.
    Timer(Timer),
}

/// A timer of a simulated client or operator. When it fires, its owner takes its next action. The comments below name
/// the modules of `sim` that own the timers.
#[derive(Clone, Copy, Debug)]
pub enum Timer {
    /// The client of `streams`, which appends to a Redis stream.
    Stream,
    /// A client of `pipelines`, by its number.
    Pipeline(u32),
    /// The client of `guarantees`, which takes locks.
    Guarantee,
    /// A client of `partitioned` or `load`, by its number.
    Client(u32),
    /// The operator of a partitioned cluster polls its status.
    Operator,
    /// A command of that operator becomes due. The number is its index in `Script::orders`.
    Order(u32),
}

impl Happening {
    /// Returns the node that handles the event, or `None` for an action of the plan or a timer.
    pub fn node(&self) -> Option<usize> {
        match self {
            Self::Requests { node, .. }
            | Self::Message { to: node, .. }
            | Self::Routed { to: node, .. }
            | Self::PeerUp { node, .. }
            | Self::PeerDown { node, .. }
            | Self::Synced { node, .. }
            | Self::Wake { node } => Some(*node),
            Self::Act(_) | Self::Timer(_) => None,
        }
    }
}

/// Builds the token that pairs a reply with its request, from the act's index in the plan and the request's index in
/// the act.
pub(crate) fn token(act: usize, request: usize) -> Token {
    Token((act as u64) << REQUEST_BITS | request as u64)
}

/// Returns the index of the act that a token belongs to.
pub(crate) fn act_of(token: Token) -> usize {
    usize::try_from(token.0 >> REQUEST_BITS).unwrap_or(usize::MAX)
}
