//! Pairs the peers' notes of sent and received messages, and puts all notes on one time axis.
//!
//! Peers on different machines share no clock, so after conversion a message can seem to arrive before it was sent.
//! Each peer's notes are then shifted together, by as little as makes that impossible. The true offsets are one such
//! shift, so none exceeds the clocks' error.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use crate::lab::results::statistics::{milliseconds, percentile};
use crate::protocol::model::id::NodeId;
use crate::protocol::shard::narration::Kind;
use crate::protocol::shard::narration::recording::{Note, Timeline};

/// One peer's notes. There are none if it is too old to take any.
pub(in crate::lab) struct PeerNotes {
    /// The peer's number in the run.
    pub(super) number: usize,
    pub(super) name: String,
    pub(super) id: NodeId,
    pub(super) notes: Vec<(Duration, Note)>,
    /// Whether notes were dropped.
    pub(super) has_gaps: bool,
}

/// A note's place: the index of its peer in the `Conversation`, and its index in that peer's notes.
pub(super) type Place = (usize, usize);

/// A message, or a frame of a transfer, that both of its ends have noted.
#[derive(Clone, Copy)]
pub(super) struct Message {
    pub(super) sent: Place,
    pub(super) received: Place,
    pub(super) kind: Kind,
    pub(super) slot: Option<u64>,
    /// Known only in a trace.
    pub(super) bytes: Option<usize>,
}

/// The notes of all peers, and the messages between them.
pub(super) struct Conversation<'a> {
    pub(super) peers: &'a [PeerNotes],
    /// By the place of their receipt.
    pub(super) messages: BTreeMap<Place, Message>,
    /// The frames of the transfers that carried the large messages.
    pub(super) pieces: Vec<Message>,
    /// For each peer, what to add to its times in ms.
    shifts: Vec<f64>,
}

impl PeerNotes {
    /// `convert` turns a time on the peer's clock into the time since the load began.
    pub(in crate::lab) fn new(
        (number, name, id): (usize, &str, NodeId),
        timeline: Option<Timeline>,
        convert: impl Fn(Duration) -> Duration,
    ) -> Self {
        let (mut notes, has_gaps) = timeline.map(|it| (it.notes, it.has_gaps)).unwrap_or_default();
        for (at, note) in &mut notes {
            *at = convert(*at);
            if let Note::Reply { sent_at, .. } = note {
                *sent_at = convert(*sent_at);
            }
        }
        // Several threads take notes.
        notes.sort_by_key(|(at, _)| *at);
        Self { number, name: name.to_owned(), id, notes, has_gaps }
    }
}

impl<'a> Conversation<'a> {
    pub(super) fn new(peers: &'a [PeerNotes], clock_error: Duration) -> Self {
        let shifts = vec![0.0; peers.len()];
        let mut conversation =
            Self { peers, messages: BTreeMap::new(), pieces: Vec::new(), shifts };
        conversation.pair(milliseconds(clock_error));
        if !clock_error.is_zero() {
            conversation.order_by_causality();
        }
        conversation
    }

    /// Returns all notes of a peer with their places, in the order in which it made them.
    pub(super) fn notes_of(
        &self,
        peer: usize,
    ) -> impl DoubleEndedIterator<Item = (Place, &'a Note)> + use<'a> {
        self.notes_before((peer, self.peers[peer].notes.len()))
    }

    pub(super) fn notes_before(
        &self,
        (peer, end): Place,
    ) -> impl DoubleEndedIterator<Item = (Place, &'a Note)> + use<'a> {
        let notes = self.peers[peer].notes[..end].iter().enumerate();
        notes.map(move |(index, (_, note))| ((peer, index), note))
    }

    /// Returns the place of a peer's first note after a time on the common axis.
    pub(super) fn place_after(&self, peer: usize, ms: f64) -> Place {
        (peer, self.peers[peer].notes.partition_point(|(at, _)| self.common_time(peer, *at) <= ms))
    }

    /// Returns the time of a note on the common axis, in ms.
    pub(super) fn time(&self, (peer, index): Place) -> f64 {
        self.common_time(peer, self.peers[peer].notes[index].0)
    }

    /// Converts a time since the load began, as a peer has measured it.
    pub(super) fn common_time(&self, peer: usize, time: Duration) -> f64 {
        1e3 * time.as_secs_f64() + self.shifts[peer]
    }

    /// Returns the place of the receipt that caused a note, if a message did. The sender's note may be missing.
    pub(super) fn trigger_of(&self, effect: Place) -> Option<Place> {
        let (input, note) = self
            .notes_before(effect)
            .rev()
            .take_while(|(place, _)| self.time(*place) == self.time(effect))
            .find(|(_, note)| matches!(note, Note::Received { .. } | Note::Request))?;
        matches!(note, Note::Received { .. }).then_some(input)
    }

    /// Pairs each receipt with the first unpaired send of the same identity, if that can have preceded it.
    fn pair(&mut self, clock_error_ms: f64) {
        let mut sends = HashMap::<_, VecDeque<_>>::new();
        for (peer, PeerNotes { id, .. }) in self.peers.iter().enumerate() {
            for (sent, note) in self.notes_of(peer) {
                let (to, identity, kind, slot, bytes) = match note {
                    Note::Sent { to, identity, narration, bytes } => {
                        (&to[..], identity, narration.kind, narration.slot, *bytes)
                    }
                    Note::SentPiece { to, identity, bytes } => {
                        (std::slice::from_ref(to), identity, Kind::Other, None, Some(*bytes))
                    }
                    _ => continue,
                };
                for receiver in to {
                    let message = Message { sent, received: sent, kind, slot, bytes };
                    sends.entry((*id, *receiver, *identity)).or_default().push_back(message);
                }
            }
        }
        for (peer, PeerNotes { id, .. }) in self.peers.iter().enumerate() {
            for (received, note) in self.notes_of(peer) {
                let (Note::Received { from, identity } | Note::ReceivedPiece { from, identity }) =
                    note
                else {
                    continue;
                };
                let latest = self.time(received) + clock_error_ms;
                let unpaired = sends.get_mut(&(*from, *id, *identity));
                let message =
                    unpaired.and_then(|it| it.pop_front_if(|it| self.time(it.sent) <= latest));
                let message = message.map(|message| Message { received, ..message });
                match note {
                    Note::Received { .. } => self.messages.extend(message.map(|it| (received, it))),
                    _ => self.pieces.extend(message),
                }
            }
        }
    }

    /// Finds shifts with which no message arrives before it was sent. There are none if a clock drifts, or if a sender was
    /// stopped before it took its note. The earliest messages of each link are then left out.
    fn order_by_causality(&mut self) {
        let mut by_link = BTreeMap::<_, Vec<_>>::new();
        for Message { sent, received, .. } in self.messages.values() {
            let ms = self.time(*received) - self.time(*sent);
            by_link.entry((sent.0, received.0)).or_default().push(ms);
        }
        let without_earliest = |percent| {
            let times = by_link
                .iter()
                .filter_map(|(link, ms)| Some((*link, percentile(ms.iter().copied(), percent)?)));
            least_shifts(&times.collect(), self.peers.len())
        };
        if let Some(shifts) = [0, 10, 50].into_iter().find_map(without_earliest) {
            self.shifts = shifts;
        }
    }
}

/// Delays each receiver until no link's time is negative. One delay can require another, but unless the times contradict
/// each other, no chain is longer than the number of peers (Bellman-Ford).
fn least_shifts(times: &BTreeMap<(usize, usize), f64>, peer_count: usize) -> Option<Vec<f64>> {
    let mut shifts = vec![0.0; peer_count];
    for _ in 0..=peer_count {
        let before = shifts.clone();
        for (&(from, to), ms) in times {
            shifts[to] = f64::max(shifts[to], shifts[from] - ms);
        }
        if shifts == before {
            return Some(shifts);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::shard::narration::Narration;

    /// Three peers exchange messages that take 1 ms. The second one's clock is 3 ms behind, and the third was stopped
    /// for 8 ms before it noted one message.
    #[test]
    fn one_late_note_shifts_no_peer() {
        let ids = [1, 2, 3].map(NodeId);
        let mut notes = vec![Vec::new(); 3];
        let links = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)];
        for (identity, (from, to)) in (0..120).zip(links.into_iter().cycle()) {
            let at = |peer: usize, ms: u32| {
                Duration::from_millis((10 + 20 * identity + ms - [0, 3, 0][peer]).into())
            };
            let narration = Narration {
                kind: Kind::Push,
                text: String::new(),
                commands: Vec::new(),
                slot: None,
            };
            let sent = Note::Sent { to: vec![ids[to]], identity, narration, bytes: None };
            notes[from].push((at(from, if identity == 3 { 8 } else { 0 }), sent));
            notes[to].push((at(to, 1), Note::Received { from: ids[from], identity }));
        }
        let peers = Vec::from_iter(notes.into_iter().enumerate().map(|(number, notes)| {
            PeerNotes { number, name: String::new(), id: ids[number], notes, has_gaps: false }
        }));
        let shifts = Conversation::new(&peers, Duration::from_millis(10)).shifts;
        assert_eq!(Vec::from_iter(shifts.into_iter().map(f64::round)), [0.0, 2.0, 0.0]);
    }
}
