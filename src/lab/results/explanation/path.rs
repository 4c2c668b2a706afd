//! Follows a timed write back from each peer to its request, and lists what it waited for.
//!
//! A node takes all notes of one input with the same time, so the message that caused a note is known. The walk goes
//! from that message to the one that caused it, and so on. A push or a delta may leave long after its sender got the
//! write, which is then a wait for a batch or for a round.

use std::collections::BTreeSet;
use std::ops::Range;

use super::Evidence;
use super::account::Part;
use super::flight::{Flight, Flights, NOISE_MS, overlapping};
use super::pairing::{Message, Place};
use crate::lab::results::statistics::milliseconds;
use crate::protocol::shard::narration::Kind;
use crate::protocol::shard::narration::recording::Note;

/// The most pairs of a write and a peer that are followed.
const PATHS_MAX: usize = 10_000;

/// A part of a write's time. `from` and `to` are the same peer if it was not spent on a link. The wait
/// for a round has the ends of the whole path.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub(super) part: Part,
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) ms: f64,
    /// See `Flight::avoidable`.
    pub(super) avoidable: [f64; 2],
}

/// A write's way to one peer. Its segments add up to `ms`.
#[derive(Debug, Default)]
pub(super) struct Path {
    pub(super) peer: usize,
    pub(super) ms: f64,
    pub(super) segments: Vec<Segment>,
    /// How many messages followed each other.
    pub(super) hops: usize,
    /// Whether one of them was a transfer that took round trips of its own.
    pub(super) has_transfer: bool,
}

/// A timed write, with its way to each peer that it reached, the slowest last.
#[derive(Debug)]
pub(super) struct Followed {
    pub(super) writer: usize,
    pub(super) paths: Vec<Path>,
}

/// Builds a `Path` backwards in time.
struct Walk<'a> {
    flights: &'a Flights<'a>,
    writer: usize,
    primary: Option<usize>,
    /// The time of the request.
    start: f64,
    /// When each peer got the write.
    arrivals: &'a [Option<f64>],
    path: Path,
}

/// The parts of a span of time that no segment accounts for yet.
type Open = Vec<Range<f64>>;

impl Followed {
    /// Follows the writes that reached a peer while all peers took notes, or evenly spaced ones among them.
    pub(super) fn sample(flights: &Flights<'_>, evidence: &Evidence<'_>) -> Vec<Self> {
        let history = evidence.history;
        let (conversation, peers) = (flights.conversation, flights.conversation.peers);
        let ends = peers.iter().filter(|it| it.has_gaps).filter_map(|it| it.notes.last());
        let notes_end = ends.map(|(at, _)| *at).min();
        let arrivals = Vec::from_iter(peers.iter().map(|peer| {
            history.arrivals_by_node.iter().find(|(number, _)| *number == peer.number)
        }));
        let arrival = |peer: usize, write: usize| arrivals[peer]?.1[write];
        let is_noted = |write: &usize| {
            notes_end.is_none_or(|end| (0..peers.len()).all(|it| arrival(it, *write) <= Some(end)))
        };
        let writes = Vec::from_iter((0..history.writes.len()).filter(is_noted));
        let step = (writes.len() * peers.len()).div_ceil(PATHS_MAX).max(1);
        let primary = peers.iter().position(|it| Some(&it.name) == evidence.first_primary.as_ref());
        let follow = |index: usize| {
            let write = Some(&history.writes[index]).filter(|it| it.ack.is_some())?;
            let writer = peers.iter().position(|it| it.number == write.planned.node)?;
            let start = conversation.common_time(writer, write.issued_at?);
            let time =
                |peer| Some(conversation.common_time(peer, arrival(peer, index)?).max(start));
            let arrivals = &Vec::from_iter((0..peers.len()).map(time));
            let mut paths = Vec::from_iter(arrivals.iter().enumerate().filter_map(|(peer, at)| {
                let path = Path { peer, ms: (*at)? - start, ..Path::default() };
                Some(
                    Walk { flights, writer, primary, start, arrivals, path }
                        .back_from(peer, (*at)?),
                )
            }));
            // The p99 is unknown if many writes did not reach a peer.
            let missing =
                arrivals.iter().position(Option::is_none).filter(|_| !evidence.is_sharded);
            paths.extend(missing.map(|peer| Path { peer, ms: f64::INFINITY, ..Path::default() }));
            paths.sort_by(|one, other| one.ms.total_cmp(&other.ms));
            (!paths.is_empty()).then_some(Self { writer, paths })
        };
        writes.into_iter().step_by(step).filter_map(follow).collect()
    }

    /// Returns the way to the last peer.
    pub(super) fn critical(&self) -> &Path {
        &self.paths[self.paths.len() - 1]
    }
}

impl Walk<'_> {
    fn back_from(mut self, mut peer: usize, mut at: f64) -> Path {
        let conversation = self.flights.conversation;
        if conversation.peers[peer].notes.is_empty() {
            // Only the distance is known.
            let delay = self.flights.delays.get(&(self.writer, peer)).map_or(0.0, |it| it.median);
            let distance = delay.min(at - self.start);
            self.add(Part::Distance, (self.writer, peer), distance);
            self.add(Part::Unaccounted, (peer, peer), at - self.start - distance);
            return Path { hops: 1, ..self.path };
        }
        let mut trigger = self.carrier(peer, at);
        while at > self.start {
            let Some(message) = trigger else {
                (at, trigger) = self.wait_at(peer, at);
                continue;
            };
            let sender = message.sent.0;
            let had = self.arrivals[sender].filter(|had| *had <= conversation.time(message.sent));
            match had.filter(|_| matches!(message.kind, Kind::Push | Kind::Delta)) {
                Some(had) => {
                    // Clocks that drift during the run can still make a message arrive before it was sent.
                    let since = had.min(at);
                    self.gossip(message, since..at);
                    (at, trigger) = (since, self.carrier(sender, had));
                }
                None => {
                    at = self.fly(message, self.start..at);
                    // Any input lets a node do what is due, but only a delta answers a digest.
                    trigger = self.trigger(message.sent).filter(|it| it.kind != Kind::Digest);
                }
            }
            peer = sender;
        }
        self.path
    }

    fn trigger(&self, effect: Place) -> Option<Message> {
        let conversation = self.flights.conversation;
        conversation.messages.get(&conversation.trigger_of(effect)?).copied()
    }

    /// Returns the message by which a peer got the write at this time. Of several that a resend has released together, it
    /// is the first that can have had the write.
    fn carrier(&self, peer: usize, at: f64) -> Option<Message> {
        let conversation = self.flights.conversation;
        let notes = conversation.notes_before(conversation.place_after(peer, at)).rev();
        let receipts = notes.take_while(|(place, _)| conversation.time(*place) == at);
        let messages = receipts.filter_map(|(place, _)| conversation.messages.get(&place));
        let can_carry = |message: &&Message| match message.kind {
            Kind::Push | Kind::Delta => self.arrivals[message.sent.0]
                .is_some_and(|had| had <= conversation.time(message.sent)),
            Kind::Digest | Kind::Read => false,
            _ => conversation.time(message.sent) >= self.start,
        };
        messages.filter(can_carry).last().copied()
    }

    /// Accounts for `span`, from when the sender of a push or a delta had the write until that message arrived.
    fn gossip(&mut self, message: Message, span: Range<f64>) {
        let (sender, mut at) = (message.sent.0, self.fly(message, span.clone()));
        if message.kind == Kind::Push {
            return self.wait(Part::Batch, sender, span.start..at);
        }
        let mut earlier = self.trigger(message.sent);
        while let Some(message) = earlier.filter(|_| at > span.start) {
            at = self.fly(message, span.start..at);
            earlier = self.trigger(message.sent);
        }
        let open = self.without_stalls(&[sender], span.start..at);
        self.add(Part::Round, (self.writer, self.path.peer), length(&open));
    }

    /// Accounts for the time before `at`, at which no message arrived, back to the last sync or message of the log.
    /// Returns the time at which the walk goes on, and that message.
    fn wait_at(&mut self, peer: usize, at: f64) -> (f64, Option<Message>) {
        let conversation = self.flights.conversation;
        let notes = conversation.notes_before(conversation.place_after(peer, at)).rev();
        for (place, note) in notes.take_while(|(place, _)| conversation.time(*place) > self.start) {
            let (ended, message) = (conversation.time(place), conversation.messages.get(&place));
            let is_of_log = |it: &&Message| {
                matches!(it.kind, Kind::Forward | Kind::Proposal | Kind::Vote | Kind::Decision)
            };
            if let Note::Synced(took) = note
                && milliseconds(*took) > 0.0
            {
                let began = self.start.max(ended - milliseconds(*took));
                self.wait(Part::Unaccounted, peer, ended..at);
                let mut open = self.without_stalls(&[peer], began..ended);
                self.cover(&mut open, began..ended, segment(Part::Disk, (peer, peer)));
                return (began, None);
            } else if let Some(message) = message.filter(is_of_log).filter(|_| ended < at) {
                self.wait(Part::Unaccounted, peer, ended..at);
                return (ended, Some(*message));
            }
        }
        self.wait(Part::Unaccounted, peer, self.start..at);
        (self.start, None)
    }

    /// Accounts for a message's time within `span`, and returns when that began.
    fn fly(&mut self, message: Message, span: Range<f64>) -> f64 {
        let link @ (from, to) = (message.sent.0, message.received.0);
        let span =
            self.flights.conversation.time(message.sent).clamp(span.start, span.end)..span.end;
        self.path.hops += 1;
        let mut open = vec![span.clone()];
        if let Some(flight) = self.flights.of(&message) {
            self.cover_by_flights(&mut open, &[flight], &[Part::Distance]);
            self.cover_by_stalls(&mut open, &[to, from], &span);
            // The stalls may lie anywhere in the flight.
            let mut left = length(&open);
            for (part, ms) in [(Part::Resend, flight.resend), (Part::Port, flight.port)] {
                let ms = left.min(ms);
                self.path.segments.push(Segment {
                    ms,
                    avoidable: flight.avoidable,
                    ..segment(part, link)
                });
                left -= ms;
            }
            self.add(Part::Unaccounted, link, left);
        } else {
            let delay = self.flights.delays.get(&link).map_or(0.0, |it| it.median);
            self.path.has_transfer |= span.end - span.start > 3.0 * delay;
            self.cover_by_stalls(&mut open, &[to, from], &span);
            self.cover_by_transfers(&mut open, link, &span);
            self.add(Part::Unaccounted, link, length(&open));
        }
        span.start
    }

    /// Accounts for a wait at one peer. It is `part`, unless the peer was stalled. A wait for no known reason may also be
    /// one for a transfer, as when a voter sends a large value ahead of its proposal, or one for the primary.
    fn wait(&mut self, part: Part, peer: usize, span: Range<f64>) {
        let mut open = self.without_stalls(&[peer], span.clone());
        if part == Part::Unaccounted {
            self.cover_by_transfers(&mut open, (peer, peer), &span);
            self.cover_by_primary(&mut open, peer, &span);
        }
        self.add(part, (peer, peer), length(&open));
    }

    /// A backup gives the primary some time before it proposes by itself. It then waits for whatever delays the primary's
    /// answer.
    fn cover_by_primary(&mut self, open: &mut Open, peer: usize, span: &Range<f64>) {
        let Some(primary) = self.primary.filter(|_| length(open) > NOISE_MS) else { return };
        self.cover_by_stalls(open, &[primary], span);
        for sync in overlapping(&self.flights.syncs[primary], span) {
            self.cover(open, sync.clone(), segment(Part::Disk, (primary, primary)));
        }
        for link in [(peer, primary), (primary, peer)].into_iter().filter(|_| peer != primary) {
            let flights = self.flights.on_link(link, span);
            self.cover_by_flights(open, &flights, &[Part::Port, Part::Resend, Part::Distance]);
        }
    }

    fn without_stalls(&mut self, peers: &[usize], span: Range<f64>) -> Open {
        let mut open = vec![span.clone()];
        self.cover_by_stalls(&mut open, peers, &span);
        open
    }

    fn cover_by_stalls(&mut self, open: &mut Open, peers: &[usize], span: &Range<f64>) {
        for &peer in peers {
            for stall in overlapping(&self.flights.stalls[peer], span) {
                self.cover(open, stall.clone(), segment(Part::Processor, (peer, peer)));
            }
        }
    }

    /// A transfer waits for a port or a resend whenever one of its frames does. Otherwise it waits for the frames that
    /// are travelling. With stripes, they also come from other peers, to which the sender must send them first.
    fn cover_by_transfers(
        &mut self,
        open: &mut Open,
        (from, to): (usize, usize),
        span: &Range<f64>,
    ) {
        let (at_receiver, at_sender) =
            (self.flights.pieces(to, span), self.flights.pieces(from, span));
        let (direct, others): (Vec<&Flight>, Vec<&Flight>) =
            at_receiver.into_iter().partition(|it| [it.from, it.to].contains(&from));
        let stripes = Vec::from_iter(others.iter().copied().filter(|it| it.to == to));
        let waits = [Part::Port, Part::Resend];
        self.cover_by_flights(open, &direct, &waits);
        self.cover_by_flights(open, &stripes, &waits);
        self.cover_by_flights(open, &direct, &[Part::Distance]);
        self.cover_by_flights(open, &stripes, &[Part::Distance]);
        self.cover_by_flights(open, &others, &[Part::Port, Part::Resend, Part::Distance]);
        self.cover_by_flights(open, &at_sender, &[Part::Port, Part::Resend, Part::Distance]);
        // The sender also waits while its receivers exchange stripes.
        let receivers =
            BTreeSet::from_iter(at_sender.iter().map(|it| it.to).filter(|_| !open.is_empty()));
        let passed_on =
            Vec::from_iter(receivers.into_iter().flat_map(|it| self.flights.pieces(it, span)));
        self.cover_by_flights(open, &passed_on, &[Part::Port, Part::Resend, Part::Distance]);
    }

    /// A flight first waits for the ports, then for resends, and then travels.
    fn cover_by_flights(&mut self, open: &mut Open, flights: &[&Flight], parts: &[Part]) {
        for (&part, flight) in
            parts.iter().flat_map(|part| flights.iter().map(move |it| (part, it)))
        {
            let (before, ms) = match part {
                Part::Port => (0.0, flight.port),
                Part::Resend => (flight.port, flight.resend),
                _ => (flight.excess, flight.distance - flight.unclear),
            };
            let segment =
                Segment { avoidable: flight.avoidable, ..segment(part, (flight.from, flight.to)) };
            let end = flight.sent + before + ms;
            self.cover(open, flight.sent + before..end, segment);
            if part == Part::Distance {
                self.cover(
                    open,
                    end..end + flight.unclear,
                    Segment { part: Part::Unclear, ..segment },
                );
            }
        }
    }

    /// Adds a segment for the open time within `span`.
    fn cover(&mut self, open: &mut Open, span: Range<f64>, segment: Segment) {
        let overlaps = |it: &Range<f64>| it.start.max(span.start) < it.end.min(span.end);
        if open.iter().any(overlaps) {
            let before = length(open);
            let sides = |it: &Range<f64>| {
                [it.start..it.end.min(span.start), it.start.max(span.end)..it.end]
            };
            *open = open.iter().flat_map(sides).filter(|it| !it.is_empty()).collect();
            self.path.segments.push(Segment { ms: before - length(open), ..segment });
        }
    }

    fn add(&mut self, part: Part, link: (usize, usize), ms: f64) {
        self.path.segments.extend((ms > 0.0).then(|| Segment { ms, ..segment(part, link) }));
    }
}

fn segment(part: Part, (from, to): (usize, usize)) -> Segment {
    Segment { part, from, to, ms: 0.0, avoidable: [0.0; 2] }
}

fn length(open: &Open) -> f64 {
    open.iter().map(|it| (it.end - it.start).max(0.0)).sum()
}
