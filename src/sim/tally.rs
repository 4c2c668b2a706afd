//! Counts the messages and bytes that simulated nodes send.
//!
//! A message counts once per receiver, whether or not it arrives. Its size is that of its encoding, without transport
//! overhead. A message with large values counts with the size of its offer, and the values count under `transfer`.

/// The names that `Message::kind` returns, except `publish`. `transfer` stands for the other frames of large-value
/// transfers.
const KINDS: [&str; 13] = [
    "push", "open", "digest", "delta", "credit", "decline", "ask", "answer", "members", "greet",
    "report", "strong", "transfer",
];

/// A number of messages and the bytes that they have together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Count {
    /// How many messages.
    pub messages: u64,
    /// How many bytes.
    pub bytes: u64,
}

/// The messages sent, by kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    counts: [Count; KINDS.len()],
}

impl Tally {
    /// Counts a message that was sent to one receiver. A kind that is not in `KINDS` is ignored.
    pub(super) fn add(&mut self, kind: &str, bytes: usize) {
        if let Some(index) = KINDS.iter().position(|known| *known == kind) {
            self.counts[index].messages += 1;
            self.counts[index].bytes += bytes as u64;
        }
    }

    /// The count of each kind.
    pub fn kinds(&self) -> impl Iterator<Item = (&'static str, Count)> {
        KINDS.into_iter().zip(self.counts)
    }

    /// Returns the count of one kind, or zero for an unknown name.
    pub fn of(&self, kind: &str) -> Count {
        self.kinds().find(|(known, _)| *known == kind).map(|(_, count)| count).unwrap_or_default()
    }

    /// All kinds together.
    pub(crate) fn total(&self) -> Count {
        self.counts.iter().fold(Count::default(), |sum, count| Count {
            messages: sum.messages + count.messages,
            bytes: sum.bytes + count.bytes,
        })
    }
}
