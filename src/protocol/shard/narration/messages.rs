//! Describes a peer message in a sentence, for the dashboard's timeline. `{from}` and `{to}` in a text stand for the
//! two peers.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::commands;
use crate::protocol::command::operation::Mode;
use crate::protocol::strong::group::{Bundle, Purpose};
use crate::protocol::wire::message::Message;
use crate::protocol::wire::strong_message::StrongMessage;

/// How many leading bytes of a consensus message identify it. They include its header, slot and step.
const IDENTIFYING_BYTES: usize = 64;

/// The kinds of message that the timeline tells apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Push,
    Digest,
    Delta,
    Forward,
    Proposal,
    Vote,
    Decision,
    Read,
    Other,
}

/// One message in plain words.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Narration {
    pub(crate) kind: Kind,
    pub(crate) text: String,
    /// The commands that the message carries. Only this field may show keys and values.
    pub(crate) commands: Vec<String>,
    /// The log slot that the message is about, numbered from 1.
    pub(crate) slot: Option<u64>,
}

impl Narration {
    pub(crate) fn of(message: &Message, mode: Mode) -> Self {
        match message {
            Message::Open { .. } | Message::Digest { .. } | Message::Delta { .. }
                if mode == Mode::Strong =>
            {
                Self::new(
                    Kind::Other,
                    "Gossip goes on for members without a vote. Voters take writes only from the log.",
                )
            }
            Message::Push { writes, .. } => {
                let text = "{from} sends what is new to {to}, without being asked.";
                Self { commands: commands::of_writes(writes), ..Self::new(Kind::Push, text) }
            }
            Message::Open { .. } => Self::new(
                Kind::Digest,
                "{from} starts a gossip round with a summary of the writes that it holds. If {to} \
                 holds the same, there is no reply.",
            ),
            Message::Digest { .. } => Self::new(
                Kind::Digest,
                "The two differ, so {from} sends its version vector. {to} can now tell which \
                 writes {from} lacks.",
            ),
            Message::Delta { chunk, .. } => {
                let text = "{from} sends writes that {to} lacks.";
                Self {
                    commands: commands::of_writes(&chunk.writes),
                    ..Self::new(Kind::Delta, text)
                }
            }
            Message::Strong(strong_message) => Self::of_strong(strong_message),
            other => Self::new(
                Kind::Other,
                match other {
                    Message::Credit { .. } => "{from} confirms a delta from {to}.",
                    Message::Decline { .. } => "{from} gets these writes from another peer.",
                    Message::Handshake(_) => {
                        "{from} tells {to} who it is, and which mode it is in."
                    }
                    Message::Report { .. } => {
                        "{from} reports what it has stored, so that {to} can forget old deletes."
                    }
                    Message::Ask { .. } => "{from} asks whether {to} is up to date.",
                    _ => "{from} tells {to} what it holds.",
                },
            ),
        }
    }

    /// Returns only the message's kind and slot.
    pub(super) fn without_text(message: &Message, mode: Mode) -> Self {
        match message {
            Message::Push { .. } => Self::new(Kind::Push, ""),
            Message::Delta { .. } => Self::new(Kind::Delta, ""),
            Message::Open { .. } | Message::Digest { .. } => Self::new(Kind::Digest, ""),
            _ => Self { text: String::new(), ..Self::of(message, mode) },
        }
    }

    fn of_strong(strong_message: &StrongMessage) -> Self {
        let (kind, text) = match strong_message {
            StrongMessage::Core { bytes, .. } => {
                // A bundle has several messages of the consensus library. Describe the last.
                let last = Bundle::split(bytes.clone()).last().unwrap_or_default();
                return Self::of_consensus(Purpose::of(&last));
            }
            StrongMessage::Forward { .. } => {
                (Kind::Forward, "{from} passes clients' requests to {to}, a voter.")
            }
            StrongMessage::Forwarded { .. } => {
                (Kind::Forward, "{from} returns the results to {to}.")
            }
            StrongMessage::Ask { .. } => {
                (Kind::Read, "Before it answers a read, {from} asks {to} how long the log is.")
            }
            StrongMessage::Mark { mark, .. } => {
                let text = format!(
                    "The log of {{from}} ends at slot {mark}. {{to}} applies that much before it \
                     answers the read."
                );
                return Self::new(Kind::Read, text);
            }
            StrongMessage::RequestState { .. } => {
                (Kind::Digest, "{from} is too far behind, and asks {to} for its data.")
            }
            StrongMessage::Install(_) => {
                (Kind::Delta, "{from} sends its data in place of old log slots.")
            }
            StrongMessage::Applied { .. } => {
                (Kind::Other, "{from} tells {to} how much of the log it has applied.")
            }
            _ => (Kind::Other, "{from} and {to} arrange who votes, or a mode switch."),
        };
        Self::new(kind, text)
    }

    fn of_consensus(purpose: Purpose) -> Self {
        let (kind, index, text) = match purpose {
            Purpose::Request(index) => (
                Kind::Proposal,
                Some(index),
                "{from}, the primary, asks {to} to record its proposal for slot {slot}.",
            ),
            Purpose::SlowRequest(index) => (
                Kind::Proposal,
                Some(index),
                "Slot {slot} is still undecided, so {from} asks {to} to record a proposal for it.",
            ),
            Purpose::Reply(index) => (
                Kind::Vote,
                Some(index),
                "{from} has recorded a proposal for slot {slot}. Votes from a majority commit it.",
            ),
            Purpose::Decision(index) => {
                (Kind::Decision, Some(index), "Slot {slot} is committed, so {to} may apply it.")
            }
            Purpose::Forward => {
                (Kind::Forward, None, "{from} passes new commands to {to}, the primary.")
            }
            Purpose::CatchUp => {
                (Kind::Digest, None, "{from} asks {to} for the slots that it has missed.")
            }
            Purpose::Decisions => {
                (Kind::Decision, None, "{from} sends committed slots that {to} has missed.")
            }
            Purpose::Other => (Kind::Other, None, "{from} tells {to} where its log starts."),
        };
        let slot = index.map(|index| index.saturating_add(1));
        let text = text.replace("{slot}", &slot.unwrap_or_default().to_string());
        Self { slot, ..Self::new(kind, text) }
    }

    pub(super) fn new(kind: Kind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into(), commands: Vec::new(), slot: None }
    }
}

/// Returns an id that sender and receiver both derive from a message, to pair its send with its receipt. Messages with
/// equal ids are paired in order.
pub(super) fn pairing_id(message: &Message) -> u32 {
    let detail = match message {
        Message::Push { writes, .. } => {
            writes.first().map_or(0, |write| write.stamp.origin.0 ^ write.seq)
        }
        Message::Delta { round, chunk, .. } => round.0 ^ u64::from(chunk.number),
        Message::Open { round, .. }
        | Message::Digest { round, .. }
        | Message::Credit { round }
        | Message::Decline { round }
        | Message::Ask { round, .. }
        | Message::Answer { round, .. } => round.0,
        Message::Strong(strong_message) => match &**strong_message {
            StrongMessage::Core { bytes, .. } => {
                XxHash3_64::oneshot(bytes.get(..IDENTIFYING_BYTES).unwrap_or(bytes))
            }
            StrongMessage::Ask { number, .. } => *number,
            // Inverted, so that the answer differs from the query with the same number.
            StrongMessage::Mark { number, .. } => !number,
            StrongMessage::Applied { slot, wall, .. } => slot ^ wall.0,
            strong_message => strong_message.bytes() as u64,
        },
        other => other.bytes() as u64,
    };
    XxHash3_64::oneshot_with_seed(detail, message.kind().as_bytes()) as u32
}
