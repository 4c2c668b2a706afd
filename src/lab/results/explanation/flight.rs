//! Splits the time of each message and of each frame of a transfer, its *flight*, into measured parts.
//!
//! - *Processor* is the time in which an end was stalled.
//! - *Distance* is as long as a ping took on the idle link. On a busy machine, pings wait for processors too. As much of
//!   their time as varies is then *unclear*.
//! - The *excess* beyond those is a *resend's* if the sender counted a lost packet meanwhile.
//! - Otherwise it is a *port's*, if messages with values regularly wait there and pings did not. A port whose queue
//!   overflows is also the reason for its resends.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::pairing::{Conversation, Message, Place};
use super::ports::{DOWNLINK, UPLINK};
use super::{Evidence, ports};
use crate::lab::results::statistics::{milliseconds, percentile};
use crate::protocol::shard::narration::recording::Note;
use crate::protocol::transfer::{MessageSplitter, VALUE_BYTES_MIN};

/// On real machines, a shorter excess can be the nodes' own work, or the error of their clocks.
pub(super) const NOISE_MS: f64 = 1.0;

/// A real node notes a loss up to this long after the resent packet has arrived, plus a round trip.
const LOSS_DELAY_MS: f64 = 60.0;

/// A queue that overflows delays messages by more than this.
const OVERFLOW_MS: f64 = 10.0;

/// A peer is busy if it is stalled for this fraction of the time. A ping wakes several threads, so every tenth one then
/// waits.
const BUSY_SHARE_MIN: f64 = 0.02;

/// The bytes of a message that fit into one packet.
const PACKET_BYTES: usize = 1_200;

/// One message or frame. Times are in ms.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Flight {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) sent: f64,
    pub(super) received: f64,
    pub(super) bytes: usize,
    pub(super) distance: f64,
    /// The part of `distance` beyond the link's shortest delay.
    pub(super) jitter: f64,
    /// The part of `distance` that may be a wait for a processor.
    pub(super) unclear: f64,
    pub(super) excess: f64,
    /// The parts of `excess` that are accounted for.
    pub(super) port: f64,
    pub(super) resend: f64,
    /// For the uplink and the downlink, the fraction of `port` that a faster one would save.
    pub(super) avoidable: [f64; 2],
    /// Whether its bytes are mostly values.
    pub(super) has_value: bool,
    is_lossy: bool,
    /// Whether one of its ends was busy.
    is_busy: bool,
}

/// The one-way delays of an idle link, in ms.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delay {
    pub(super) shortest: f64,
    pub(super) median: f64,
    /// With the link's jitter.
    longest: f64,
}

/// The packets that a peer has sent to another, and lost.
#[derive(Clone, Debug, Default)]
pub(super) struct Losses {
    pub(super) sent: f64,
    /// 0 if a queue has overflowed.
    pub(super) lost: f64,
    times: Vec<f64>,
}

/// All flights of a run, and the measurements by which they are split. Links are (sender, receiver).
pub(super) struct Flights<'a> {
    pub(super) conversation: &'a Conversation<'a>,
    /// The messages that travelled whole come first, and then the frames of transfers.
    all: Vec<Flight>,
    /// The index in `all` of each message that travelled whole, by its receipt.
    whole: BTreeMap<Place, usize>,
    /// For each peer, the indexes of the frames that it sent or received, by the time of their receipt.
    pieces_at: Vec<Vec<usize>>,
    longest_piece_ms: f64,
    /// `None` for a link without pings.
    pub(super) delays: BTreeMap<(usize, usize), Delay>,
    pub(super) losses: BTreeMap<(usize, usize), Losses>,
    /// For each peer, when it waited for a processor.
    pub(super) stalls: Vec<Vec<Range<f64>>>,
    /// For each peer, the fraction of the time that its stalls take. `None` if it took no notes.
    pub(super) stalled_shares: Vec<Option<f64>>,
    /// For each peer, when it synced its journal.
    pub(super) syncs: Vec<Vec<Range<f64>>>,
    pub(super) ports: ports::Ports,
}

impl Flight {
    /// Returns the peers whose uplink and downlink it passes.
    pub(super) fn ends(&self) -> [usize; 2] {
        [self.from, self.to]
    }
}

impl<'a> Flights<'a> {
    pub(super) fn new(conversation: &'a Conversation<'a>, evidence: &Evidence<'_>) -> Self {
        let count = conversation.peers.len();
        let mut flights = Self {
            conversation,
            all: Vec::new(),
            whole: BTreeMap::new(),
            pieces_at: vec![Vec::new(); count],
            longest_piece_ms: 0.0,
            delays: delays(evidence),
            losses: BTreeMap::new(),
            stalls: vec![Vec::new(); count],
            stalled_shares: Vec::new(),
            syncs: vec![Vec::new(); count],
            ports: ports::Ports::default(),
        };
        flights.read_notes();
        flights.stalled_shares = (0..count).map(|peer| flights.stalled_share(peer)).collect();
        let has_transfers = evidence.run.value_bytes >= VALUE_BYTES_MIN;
        // A log entry with a smaller value may be a transfer too, which begins with an offer.
        let offers =
            BTreeSet::from_iter(conversation.pieces.iter().map(|it| (it.sent, it.received.0)));
        let is_offered = |Message { sent, received, .. }: &Message| {
            let later = offers.range((*sent, 0)..((sent.0 + 1, 0), 0));
            let mut soon = later.take_while(|(it, _)| {
                conversation.time(*it) <= conversation.time(*sent) + NOISE_MS
            });
            soon.any(|(_, to)| *to == received.0)
        };
        let is_whole = |it: &&Message| {
            let is_large = has_transfers && it.bytes >= Some(VALUE_BYTES_MIN);
            !(is_large
                || it.bytes.is_some_and(MessageSplitter::may_have_entry_parts) && is_offered(it))
        };
        for message in conversation.messages.values().filter(is_whole) {
            flights.whole.insert(message.received, flights.all.len());
            flights.add(message, evidence);
        }
        let mut pieces = Vec::from_iter(&conversation.pieces);
        pieces.sort_by(|a, b| {
            conversation.time(a.received).total_cmp(&conversation.time(b.received))
        });
        for piece in pieces {
            let index = flights.all.len();
            let Flight { from, to, sent, received, .. } = flights.add(piece, evidence);
            [from, to].into_iter().for_each(|peer| flights.pieces_at[peer].push(index));
            flights.longest_piece_ms = flights.longest_piece_ms.max(received - sent);
        }
        flights.find_overflows(has_transfers);
        flights.split_excess(evidence);
        flights
    }

    /// Returns the flight of a message, unless a transfer carried it.
    pub(super) fn of(&self, message: &Message) -> Option<&Flight> {
        Some(&self.all[*self.whole.get(&message.received)?])
    }

    /// Returns the frames of transfers that a peer sent or received, and that were under way during `span`.
    pub(super) fn pieces(&self, peer: usize, span: &Range<f64>) -> Vec<&Flight> {
        let indexes = &self.pieces_at[peer];
        let first = indexes.partition_point(|it| self.all[*it].received <= span.start);
        let later = indexes[first..].iter().map(|it| &self.all[*it]);
        let near = later.take_while(|it| it.received < span.end + self.longest_piece_ms);
        near.filter(|it| it.sent < span.end).collect()
    }

    /// Returns the whole messages that were under way on a link during `span`.
    pub(super) fn on_link(&self, (from, to): (usize, usize), span: &Range<f64>) -> Vec<&Flight> {
        let later = self.whole.range(self.conversation.place_after(to, span.start)..(to + 1, 0));
        let on_link = later.map(|(_, index)| &self.all[*index]).filter(|it| it.from == from);
        on_link.take_while(|it| it.sent < span.end).collect()
    }

    fn read_notes(&mut self) {
        let conversation = self.conversation;
        for peer in 0..conversation.peers.len() {
            for (place, note) in conversation.notes_of(peer) {
                let at = conversation.time(place);
                match *note {
                    Note::Stalled(time) => self.stalls[peer].push(at - milliseconds(time)..at),
                    Note::Synced(time) => self.syncs[peer].push(at - milliseconds(time)..at),
                    Note::Lost { to, packets } => {
                        if let Some(to) = conversation.peers.iter().position(|it| it.id == to) {
                            let losses = self.losses.entry((peer, to)).or_default();
                            losses.lost += packets as f64;
                            losses.times.push(at);
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    fn stalled_share(&self, peer: usize) -> Option<f64> {
        let began = self.conversation.common_time(peer, Duration::ZERO);
        let noted_ms = milliseconds(self.conversation.peers[peer].notes.last()?.0);
        let stalls = self.stalls[peer].iter().map(|it| it.end - it.start.max(began));
        Some(stalls.sum::<f64>() / noted_ms.max(1.0))
    }

    fn add(&mut self, message: &Message, evidence: &Evidence<'_>) -> Flight {
        let (from, to) = (message.sent.0, message.received.0);
        let sent = self.conversation.time(message.sent);
        let received = self.conversation.time(message.received).max(sent);
        let delay = self.delays.get(&(from, to)).copied().unwrap_or_default();
        // While a packet travels, nobody waits for its receiver.
        let arrived = received.min(sent + delay.shortest)..received;
        let overlap = |it: &Range<f64>| it.end.min(received) - it.start.max(arrived.start);
        let stalled = |peer: usize| {
            overlapping(&self.stalls[peer], &arrived).iter().map(overlap).sum::<f64>()
        };
        let moving = received - sent - stalled(to).max(stalled(from));
        let distance = moving.min(delay.longest);
        let is_busy = [from, to].iter().any(|it| self.stalled_shares[*it] >= Some(BUSY_SHARE_MIN));
        // Even the shortest ping may have waited, for about as long as the median one exceeds it.
        let certain = delay.shortest - (delay.median - delay.shortest);

        let bytes = message.bytes.unwrap_or(0);
        let losses = self.losses.entry((from, to)).or_default();
        losses.sent += bytes.div_ceil(PACKET_BYTES) as f64;
        let slack = if evidence.run.simulated { 0.0 } else { LOSS_DELAY_MS + 2.0 * delay.median };
        let next_loss = losses.times.get(losses.times.partition_point(|at| *at <= sent));
        let flight = Flight {
            from,
            to,
            sent,
            received,
            bytes,
            distance,
            jitter: (distance - delay.shortest).max(0.0),
            unclear: if is_busy { distance - certain.clamp(0.0, distance.max(0.0)) } else { 0.0 },
            is_busy,
            excess: moving - distance,
            has_value: 2 * bytes >= evidence.run.value_bytes.clamp(1, VALUE_BYTES_MIN),
            is_lossy: next_loss.is_some_and(|at| *at <= received + slack),
            ..Flight::default()
        };
        self.all.push(flight);
        flight
    }

    /// Random loss spares most short messages, but a full queue delays them all.
    fn find_overflows(&mut self, has_transfers: bool) {
        let mut by_link = BTreeMap::<_, Vec<_>>::new();
        for flight in self.all.iter().filter(|it| it.has_value && !has_transfers) {
            by_link.entry((flight.from, flight.to)).or_default().push(flight.excess);
        }
        // For each port, the excess of the single packets that it got during a flight with losses.
        let (mut by_port, mut lossy_until) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        let mut by_time = Vec::from_iter(&self.all);
        by_time.sort_by(|one, other| one.sent.total_cmp(&other.sent));
        for flight in by_time {
            for port in [(UPLINK, flight.from), (DOWNLINK, flight.to)] {
                let until = lossy_until.entry(port).or_insert(f64::MIN);
                if flight.bytes > PACKET_BYTES && flight.is_lossy {
                    *until = flight.received.max(*until);
                } else if flight.bytes <= PACKET_BYTES && flight.sent < *until {
                    by_port.entry(port).or_default().push(flight.excess);
                }
            }
        }
        let are_delayed = |excesses: Option<&Vec<f64>>, percent| {
            let excesses = excesses.filter(|it| it.len() >= ports::FLIGHTS_MIN);
            excesses.is_some_and(|it| percentile(it.iter().copied(), percent) > Some(OVERFLOW_MS))
        };
        for (&(from, to), losses) in &mut self.losses {
            let ports = [(UPLINK, from), (DOWNLINK, to)];
            if are_delayed(by_link.get(&(from, to)), 10)
                || ports.iter().any(|it| are_delayed(by_port.get(it), 30))
            {
                losses.lost = 0.0;
            }
        }
        for flight in &mut self.all {
            flight.is_lossy &= self.losses[&(flight.from, flight.to)].lost > 0.0;
        }
    }

    fn split_excess(&mut self, evidence: &Evidence<'_>) {
        let noise_ms = if evidence.run.simulated { 0.0 } else { NOISE_MS };
        let count = self.conversation.peers.len();
        let queues = ports::Queues::new(&self.all, count);
        let measured = self.all.iter().filter(|it| it.has_value && !it.is_lossy);
        self.ports = ports::Ports::measure(measured, &queues, count);
        for flight in &mut self.all {
            let narrow_waits = self.ports.narrow_waits(flight);
            // A short message that waits at no narrow port has more likely waited for a busy processor.
            let may_queue = !flight.is_busy
                || evidence.run.value_bytes > PACKET_BYTES
                || narrow_waits != [None; 2];
            let usual_wait =
                Some(self.ports.usual_wait(flight)).filter(|it| may_queue && *it >= noise_ms);
            let overflows = narrow_waits.map(|it| it > Some(OVERFLOW_MS));
            if flight.is_lossy && overflows.contains(&true) {
                (flight.port, flight.avoidable) = (flight.excess, overflows.map(f64::from));
                continue;
            }
            if flight.is_lossy {
                let mut wait = usual_wait.filter(|_| flight.has_value);
                // A resend costs nothing while the ports have other bytes to pass. For a single packet, that estimate
                // would be mostly jitter.
                if flight.bytes > PACKET_BYTES {
                    wait = wait.map(|it| it.max(self.ports.least_wait(flight, &queues)));
                }
                flight.port = wait.map_or(0.0, |it| it.min(flight.excess));
                flight.resend = flight.excess - flight.port;
            } else if usual_wait.is_some() {
                flight.port = flight.excess;
            }
            flight.avoidable = self.ports.avoidable(flight, &queues);
        }
    }
}

/// Returns those of the ordered `times` that overlap `span`.
pub(super) fn overlapping<'a>(times: &'a [Range<f64>], span: &Range<f64>) -> &'a [Range<f64>] {
    let times = &times[times.partition_point(|it| it.end <= span.start)..];
    &times[..times.partition_point(|it| it.start < span.end)]
}

fn delays(evidence: &Evidence<'_>) -> BTreeMap<(usize, usize), Delay> {
    let index = |number| evidence.peers.iter().position(|it| it.number == number);
    let both_ways = evidence.pings.iter().filter_map(|([one, other], round_trips)| {
        let at = |percent| percentile(round_trips.iter().map(|it| 1e3 * it.as_secs_f64()), percent);
        let shortest = at(0)? / 2.0;
        // All of a slow ping's extra time may have been in one direction.
        let delay = Delay { shortest, median: at(50)? / 2.0, longest: at(90)? - shortest };
        let (one, other) = (index(*one)?, index(*other)?);
        Some([((one, other), delay), ((other, one), delay)])
    });
    both_ways.flatten().collect()
}
