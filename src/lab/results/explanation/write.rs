//! One recorded write: the messages and disk syncs that belong to it, and the chain of them that its time depended on.
//!
//! A message belongs to a write if it brought the write to a peer, or caused a message that did. In strong mode, so do
//! the way to the primary and all messages about the write's slot.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Evidence;
use super::account::ALIKE_FACTOR;
use super::pairing::{Conversation, Message, Place};
use super::read::{FollowingRead, RecordedRead};
use crate::lab::results::statistics::{milliseconds, rounded};
use crate::protocol::model::stamp::Stamp;
use crate::protocol::shard::narration::Kind;
use crate::protocol::shard::narration::recording::Note;
use crate::protocol::transfer::VALUE_BYTES_MIN;

/// The most peers of which a write is kept. The picture needs one from the same backup in each mode.
const WRITERS_MAX: usize = 5;

/// A write that reached all peers. Times are in ms from its request, and peers are indexes into `peers`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct RecordedWrite {
    pub(in crate::lab) peers: Vec<Peer>,
    pub(in crate::lab) writer: usize,
    /// The voter that has proposed the write first, in strong mode.
    pub(in crate::lab) primary: Option<usize>,
    pub(in crate::lab) reply_ms: f64,
    /// In the order in which they were sent.
    pub(in crate::lab) messages: Vec<Arrow>,
    pub(in crate::lab) syncs: Vec<Sync>,
    /// Whether notes were dropped, so that messages may be missing.
    pub(in crate::lab) is_partial: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(in crate::lab) read: Option<RecordedRead>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Peer {
    pub(in crate::lab) name: String,
    /// When the write became visible there.
    pub(in crate::lab) stored_ms: f64,
}

/// A message between two peers.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Arrow {
    pub(in crate::lab) kind: Kind,
    pub(in crate::lab) from: usize,
    pub(in crate::lab) to: usize,
    pub(in crate::lab) sent_ms: f64,
    pub(in crate::lab) received_ms: f64,
}

/// A sync of a peer's journal.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(in crate::lab) struct Sync {
    pub(in crate::lab) peer: usize,
    pub(in crate::lab) began_ms: f64,
    pub(in crate::lab) ended_ms: f64,
}

/// A part of a write's critical path.
#[derive(Clone, Copy)]
enum Step {
    Message(Arrow),
    Sync(Sync),
}

impl Arrow {
    /// `start` is the time from which the arrow's times count.
    pub(super) fn of(message: &Message, conversation: &Conversation<'_>, start: f64) -> Self {
        let Message { sent, received, kind, .. } = *message;
        let [sent_ms, received_ms] =
            [sent, received].map(|it| rounded(conversation.time(it) - start));
        Self { kind, from: sent.0, to: received.0, sent_ms, received_ms: received_ms.max(sent_ms) }
    }
}

impl RecordedWrite {
    /// Returns for the first few peers the write whose time is nearest to the run's median, if one is like it. Shards and
    /// stripes send other messages than a picture could show. With `reads`, it must have one of them after its reply, and
    /// the sooner the better.
    pub(super) fn typical(
        conversation: &Conversation<'_>,
        evidence: &Evidence<'_>,
        reads: Option<&[FollowingRead]>,
    ) -> Vec<Self> {
        let is_drawn = !evidence.is_sharded && evidence.run.value_bytes < VALUE_BYTES_MIN;
        let Some(median_ms) = evidence.run.converge_from_issue_ms.p50.filter(|_| is_drawn) else {
            return Vec::new();
        };
        let notes = || (0..conversation.peers.len()).flat_map(|peer| conversation.notes_of(peer));
        // For each write, where each peer first noted it, and in which slot.
        let mut stores = BTreeMap::<Stamp, BTreeMap<_, _>>::new();
        for (place, note) in notes() {
            if let Note::Stored { stamp, slot } = note {
                stores.entry(*stamp).or_default().entry(place.0).or_insert((place, *slot));
            }
        }
        let nearest = |peer| {
            let alike = conversation.notes_of(peer).filter_map(|(reply, note)| {
                let Note::Reply { stamp, sent_at } = note else { return None };
                let stores = Vec::from_iter(stores.get(stamp)?.values().copied());
                let start = conversation.common_time(reply.0, *sent_at);
                let ms =
                    stores.iter().map(|it| conversation.time(it.0) - start).fold(0.0, f64::max);
                let factor = (ms / median_ms).max(median_ms / ms);
                if stores.len() != conversation.peers.len() || factor > ALIKE_FACTOR {
                    return None;
                }
                let mut selection =
                    Selection { conversation, start, end: start + ms, reply, stores, read: None };
                let Some(reads) = reads else { return Some((factor, selection)) };
                let read = reads.iter().find(|it| it.stamp == *stamp)?;
                let read = RecordedRead::of(read, conversation, start)?;
                let after_reply =
                    Some(read.sent_ms - selection.ms(reply)).filter(|it| *it >= 0.0)?;
                let before_last = ms - selection.ms(selection.stores[read.peer].0);
                selection.read = Some(read);
                Some((after_reply + before_last, selection))
            });
            Some(alike.min_by(|one, other| one.0.total_cmp(&other.0))?.1.to_write())
        };
        (0..conversation.peers.len()).filter_map(nearest).take(WRITERS_MAX).collect()
    }

    pub(in crate::lab) fn to_all_ms(&self) -> f64 {
        self.peers.iter().map(|peer| peer.stored_ms).fold(0.0, f64::max)
    }

    /// Whether the writer is not the primary. Eventual mode has no primary, so there any write counts.
    pub(in crate::lab) fn is_from_backup(&self) -> bool {
        self.primary != Some(self.writer)
    }

    /// Returns the messages of the write, and then those of its read.
    pub(in crate::lab) fn arrows(&self) -> impl Iterator<Item = &Arrow> {
        self.messages.iter().chain(self.read.iter().flat_map(|it| &it.messages))
    }

    /// Whether all indexes are those of peers, which a file may get wrong.
    pub(in crate::lab) fn is_consistent(&self) -> bool {
        let ends = self.arrows().flat_map(|arrow| [arrow.from, arrow.to]);
        let ends = ends.chain(self.read.iter().map(|it| it.peer));
        let indexes = ends.chain(self.syncs.iter().map(|sync| sync.peer)).chain(self.primary);
        indexes.chain([self.writer]).all(|index| index < self.peers.len())
    }

    /// Returns the peers on the critical path.
    pub(in crate::lab) fn critical_peers(&self) -> Vec<usize> {
        self.critical_path().iter().map(|step| step.end().0).collect()
    }

    /// Walks back from the last peer to store the write, each time to the message or sync that had ended last there.
    fn critical_path(&self) -> Vec<Step> {
        let mut unused = Vec::from_iter(self.syncs.iter().copied().map(Step::Sync));
        unused.extend(self.messages.iter().copied().map(Step::Message));
        let last_peer = self.peers.iter().position(|peer| peer.stored_ms == self.to_all_ms());
        let (mut path, mut at) = (Vec::new(), (last_peer.unwrap_or(0), self.to_all_ms()));
        loop {
            let ends = unused.iter().map(Step::end).enumerate();
            let earlier = ends.filter(|(_, (peer, ms))| *peer == at.0 && *ms <= at.1);
            let Some((index, _)) = earlier.max_by(|(_, a), (_, b)| a.1.total_cmp(&b.1)) else {
                return path;
            };
            let step = unused.remove(index);
            at = step.start();
            path.push(step);
        }
    }
}

impl Step {
    fn start(&self) -> (usize, f64) {
        match self {
            Self::Message(arrow) => (arrow.from, arrow.sent_ms),
            Self::Sync(sync) => (sync.peer, sync.began_ms),
        }
    }

    fn end(&self) -> (usize, f64) {
        match self {
            Self::Message(arrow) => (arrow.to, arrow.received_ms),
            Self::Sync(sync) => (sync.peer, sync.ended_ms),
        }
    }
}

/// Picks one write's notes out of a conversation.
struct Selection<'a> {
    conversation: &'a Conversation<'a>,
    /// The time of the request.
    start: f64,
    /// When the last peer stored the write.
    end: f64,
    reply: Place,
    /// For each peer, its `Stored` note, and at a voter the write's slot.
    stores: Vec<(Place, Option<u64>)>,
    read: Option<RecordedRead>,
}

impl Selection<'_> {
    fn to_write(&self) -> RecordedWrite {
        let peers = self.conversation.peers;
        // The first voter to apply the write knows its slot. Those that apply it later may apply more slots with it.
        let first_voter = self.stores.iter().filter_map(|(place, slot)| Some((*place, (*slot)?)));
        let first_voter = first_voter.min_by(|a, b| self.ms(a.0).total_cmp(&self.ms(b.0)));
        let (mut receipts, has_unpaired) = self.carriers();
        let mut primary = None;
        if let Some((stored, slot)) = first_voter {
            let (of_log, orderer) = self.log_messages(stored, slot);
            receipts.extend(of_log);
            primary = Some(orderer);
        }
        let messages = receipts.iter().map(|receipt| &self.conversation.messages[receipt]);
        let mut messages =
            Vec::from_iter(messages.map(|it| Arrow::of(it, self.conversation, self.start)));
        messages.sort_by(|one, other| one.sent_ms.total_cmp(&other.sent_ms));
        // A voter can send another write in one message with its vote. For this write, that message is the vote.
        let proposal = messages.iter().position(|it| it.kind == Kind::Proposal);
        for arrow in messages.iter_mut().skip(proposal.unwrap_or(usize::MAX)) {
            if arrow.kind == Kind::Forward && Some(arrow.to) == primary {
                arrow.kind = Kind::Vote;
            }
        }
        let peer = |(place, _): &(Place, _)| Peer {
            name: peers[place.0].name.clone(),
            stored_ms: self.ms(*place),
        };
        let mut write = RecordedWrite {
            peers: self.stores.iter().map(peer).collect(),
            writer: self.reply.0,
            primary,
            reply_ms: self.ms(self.reply),
            messages,
            syncs: Vec::new(),
            read: self.read.clone(),
            is_partial: has_unpaired || (0..peers.len()).any(|peer| self.lacks_notes(peer)),
        };
        write.syncs = (0..peers.len()).flat_map(|peer| self.awaited_syncs(&write, peer)).collect();
        write
    }

    /// Whether a peer's trace was full before the write was done.
    fn lacks_notes(&self, peer: usize) -> bool {
        let last = self.conversation.notes_of(peer).next_back();
        self.conversation.peers[peer].has_gaps
            && last.is_none_or(|(place, _)| self.conversation.time(place) <= self.end)
    }

    /// Returns the time of a note in ms from the request.
    fn ms(&self, place: Place) -> f64 {
        rounded(self.conversation.time(place) - self.start)
    }

    /// Returns the receipts of the messages that brought the write to each peer, and of those that caused them. Also
    /// returns whether the sender's note of one is missing.
    fn carriers(&self) -> (BTreeSet<Place>, bool) {
        let (mut receipts, mut has_unpaired) = (BTreeSet::new(), false);
        for (mut effect, _) in self.stores.iter().copied() {
            while let Some(receipt) = self.conversation.trigger_of(effect) {
                let message = self.conversation.messages.get(&receipt);
                has_unpaired |= message.is_none();
                // A round may have begun before the write.
                match message.filter(|it| self.ms(it.sent) >= 0.0) {
                    // What has caused a push or a message of the log may belong to another write.
                    Some(message)
                        if receipts.insert(receipt)
                            && matches!(message.kind, Kind::Delta | Kind::Digest) =>
                    {
                        effect = message.sent
                    }
                    _ => break,
                }
            }
        }
        (receipts, has_unpaired)
    }

    /// Returns the receipts of the messages about `slot`, of the way to the primary, and of a forwarded result. Also returns
    /// the primary, which has proposed the slot first. `first_store` is the write's first `Stored` note.
    fn log_messages(&self, first_store: Place, slot: u64) -> (Vec<Place>, usize) {
        let all = || self.conversation.messages.values().filter(|it| self.ms(it.sent) >= 0.0);
        let about_slot = || all().filter(|it| it.slot == Some(slot));
        let mut receipts = Vec::from_iter(about_slot().map(|it| it.received));
        let proposal = about_slot().filter(|it| it.kind == Kind::Proposal).map(|it| it.sent);
        let proposal =
            proposal.min_by(|a, b| self.ms(*a).total_cmp(&self.ms(*b))).unwrap_or(first_store);
        let forwards = || all().filter(|it| it.kind == Kind::Forward);
        // A member without a vote forwards to a voter, which may forward again. Results for others look the same.
        let (mut way, mut since) = (vec![self.reply.0], 0.0);
        while let Some(next) = forwards()
            .filter(|it| {
                way.last() == Some(&it.sent.0)
                    && !way.contains(&proposal.0)
                    && !way.contains(&it.received.0)
            })
            .filter(|it| since <= self.ms(it.sent) && self.ms(it.received) <= self.ms(proposal))
            .filter(|it| self.stores[it.received.0].1.is_some())
            .min_by_key(|it| (it.received.0 != proposal.0, it.sent))
        {
            receipts.push(next.received);
            way.push(next.received.0);
            since = self.ms(next.received);
        }
        let results = forwards().filter(|it| {
            (Some(&it.sent.0), it.received.0) == (way.get(1), self.reply.0)
                && self.ms(self.stores[it.sent.0].0) <= self.ms(it.sent)
                && self.ms(it.received) <= self.ms(self.reply)
        });
        receipts.extend(results.map(|it| it.received).max());
        (receipts, proposal.0)
    }

    /// Returns a peer's syncs that ended after the write had reached it, and before it was done with the write, without
    /// their part before the write. In eventual mode only the reply can wait for one.
    fn awaited_syncs(&self, write: &RecordedWrite, peer: usize) -> Vec<Sync> {
        let (is_writer, is_strong) = (peer == write.writer, write.primary.is_some());
        let receipts = write.messages.iter().filter(|it| it.to == peer).map(|it| it.received_ms);
        let first = receipts.chain(is_writer.then_some(0.0)).fold(f64::MAX, f64::min);
        let sends = write.messages.iter().filter(|it| it.from == peer).map(|it| it.sent_ms);
        let effects = sends.chain([write.peers[peer].stored_ms]).filter(|_| is_strong);
        let last = effects.chain(is_writer.then_some(write.reply_ms)).fold(0.0, f64::max);
        let last = last.min(write.to_all_ms().max(write.reply_ms));
        let syncs = self.conversation.notes_of(peer).filter_map(|(place, note)| {
            let Note::Synced(took) = note else { return None };
            let ended_ms = self.ms(place);
            Some(Sync {
                peer,
                began_ms: rounded(ended_ms - milliseconds(*took)).max(first),
                ended_ms,
            })
        });
        syncs.filter(|sync| first < sync.ended_ms && sync.ended_ms <= last).collect()
    }
}
