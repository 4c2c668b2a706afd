//! Estimates how long each peer's uplink and downlink take for a byte, and finds the narrow ones.
//!
//! A message that waits for a port waits for the bytes that the port passes meanwhile, including its own. Its wait
//! divided by those bytes is the port's time per byte if that port is the bottleneck, and more than that otherwise. So
//! the last of four copies does not make its receiver seem slow: the sender's uplink explains it with the same rate as
//! the first.

use std::collections::BTreeMap;

use super::account::ALIKE_FACTOR;
use super::flight::Flight;
use crate::lab::results::statistics::percentile;

/// The fewest flights by which a port or a link is judged.
pub(super) const FLIGHTS_MIN: usize = 3;

/// A narrow port slows all of its links, so it is judged by the faster ones. But a port may let a short burst pass at
/// once, which is always the first link's copy.
const FAST_LINKS_PERCENTILE: u32 = 30;

/// A port is narrow if it takes this many times as long for a byte as the fastest.
const NARROW_FACTOR: f64 = 2.5;

/// The two ports that a flight passes, as indexes.
pub(super) const UPLINK: usize = 0;
pub(super) const DOWNLINK: usize = 1;
const SIDES: [usize; 2] = [UPLINK, DOWNLINK];

/// For each side and peer: when each flight left that port, with the bytes that had passed until then.
pub(super) struct Queues([Vec<Vec<(f64, f64)>>; 2]);

#[derive(Debug, Default)]
pub(super) struct Ports {
    /// For each side, the peers' ports. `None` for one that too few values passed.
    by_side: [Vec<Option<Port>>; 2],
    /// The lowest `ms_per_byte_max` on each side.
    fastest: [f64; 2],
}

#[derive(Clone, Copy, Debug)]
struct Port {
    /// What its flights' excess shows. It is too high if other ports were the bottleneck.
    ms_per_byte: f64,
    /// An upper bound, which counts the links' jitter as a wait too.
    ms_per_byte_max: f64,
    /// The median excess of the flights that passed it.
    wait_ms: f64,
    /// Whether it is the bottleneck of some link, so that `ms_per_byte` is its own.
    is_bottleneck: bool,
}

/// The flights from one peer to another, with their medians. The arrays are by side.
struct Link<'a> {
    flights: Vec<&'a Flight>,
    ends: [usize; 2],
    wait_ms: f64,
    ms_per_byte: [f64; 2],
    ms_per_byte_max: [f64; 2],
}

struct Links<'a>(Vec<Link<'a>>);

impl Ports {
    pub(super) fn measure<'a>(
        flights: impl Iterator<Item = &'a Flight>,
        queues: &Queues,
        peer_count: usize,
    ) -> Self {
        let links = Links::of(flights, queues);
        let by_side =
            SIDES.map(|side| Vec::from_iter((0..peer_count).map(|peer| links.port(side, peer))));
        let fastest = by_side.each_ref().map(|ports| {
            percentile(ports.iter().flatten().map(|it| it.ms_per_byte_max), 0).unwrap_or(0.0)
        });
        Self { by_side, fastest }
    }

    /// Returns the peers whose port on this side is narrow, with how long a value waits there.
    pub(super) fn narrow(&self, side: usize) -> impl Iterator<Item = (usize, f64)> {
        let peers = 0..self.by_side[side].len();
        peers.filter_map(move |peer| Some((peer, self.narrow_port(side, peer)?.wait_ms)))
    }

    /// Returns for each of a flight's ports how long a value waits there, if it is narrow.
    pub(super) fn narrow_waits(&self, flight: &Flight) -> [Option<f64>; 2] {
        SIDES.map(|side| Some(self.narrow_port(side, flight.ends()[side])?.wait_ms))
    }

    /// Returns how long values usually wait at the slower of a flight's ports.
    pub(super) fn usual_wait(&self, flight: &Flight) -> f64 {
        let ports = SIDES.into_iter().filter_map(|side| self.by_side[side][flight.ends()[side]]);
        ports.map(|it| it.wait_ms).fold(0.0, f64::max)
    }

    /// Returns how long the fastest ports would take for the bytes that passed a flight's ports while it waited.
    pub(super) fn least_wait(&self, flight: &Flight, queues: &Queues) -> f64 {
        let waits = SIDES.map(|side| self.fastest[side] * queues.bytes_passed(flight, side));
        waits[UPLINK].max(waits[DOWNLINK])
    }

    /// Returns for each of a flight's ports the fraction of its wait that this port's rate explains, and that the fastest
    /// ports would save. If both ports are narrow, only the one at which values wait longer counts.
    pub(super) fn avoidable(&self, flight: &Flight, queues: &Queues) -> [f64; 2] {
        let bytes = SIDES.map(|side| queues.bytes_passed(flight, side));
        let saved = flight.port - self.least_wait(flight, queues);
        let waits = self.narrow_waits(flight);
        SIDES.map(|side| {
            let port = self.by_side[side][flight.ends()[side]];
            let port = port.filter(|_| waits[side] >= waits[opposite(side)]);
            let explained = port.map_or(0.0, |it| ALIKE_FACTOR * it.ms_per_byte * bytes[side]);
            if saved > 0.0 { explained.min(saved) / flight.port } else { 0.0 }
        })
    }

    fn narrow_port(&self, side: usize, peer: usize) -> Option<Port> {
        let port = self.by_side[side][peer]?;
        (port.is_bottleneck && port.ms_per_byte > NARROW_FACTOR * self.fastest[side])
            .then_some(port)
    }
}

impl<'a> Links<'a> {
    fn of(flights: impl Iterator<Item = &'a Flight>, queues: &Queues) -> Self {
        let mut by_ends = BTreeMap::<_, Vec<_>>::new();
        flights.for_each(|flight| by_ends.entry(flight.ends()).or_default().push(flight));
        Self(by_ends.into_iter().map(|(ends, flights)| Link::of(ends, flights, queues)).collect())
    }

    /// Returns the links that pass a peer's port.
    fn at(&self, side: usize, peer: usize) -> impl Iterator<Item = &Link<'a>> + Clone {
        self.0.iter().filter(move |it| it.ends[side] == peer)
    }

    fn ms_per_byte(&self, side: usize, peer: usize) -> Option<f64> {
        percentile(self.at(side, peer).map(|it| it.ms_per_byte[side]), FAST_LINKS_PERCENTILE)
    }

    fn port(&self, side: usize, peer: usize) -> Option<Port> {
        let (links, ms_per_byte) = (self.at(side, peer), self.ms_per_byte(side, peer)?);
        let waits = Vec::from_iter(links.clone().flat_map(|it| &it.flights).map(|it| it.excess));
        let upper_bounds = links.clone().map(|it| it.ms_per_byte_max[side]);
        // These links are about as fast as the port allows.
        let at_limit =
            Vec::from_iter(links.filter(|it| it.ms_per_byte[side] <= ALIKE_FACTOR * ms_per_byte));
        (waits.len() >= FLIGHTS_MIN).then_some(Port {
            ms_per_byte,
            ms_per_byte_max: percentile(upper_bounds, FAST_LINKS_PERCENTILE)?,
            wait_ms: percentile(waits, 50)?,
            is_bottleneck: at_limit.iter().any(|link| self.is_faster(opposite(side), link))
                || self.is_hub(side, peer, &at_limit),
        })
    }

    /// Whether a link's port on this side has been clearly faster on its other links.
    fn is_faster(&self, side: usize, link: &Link<'_>) -> bool {
        let ms_per_byte = self.ms_per_byte(side, link.ends[side]);
        ms_per_byte.is_some_and(|it| ALIKE_FACTOR * it < link.ms_per_byte[side])
    }

    /// Whether a port limits links whose other ends have no further link to be judged by, as between a primary and its
    /// backups. Their ports could explain the same waits. But it would be a coincidence if three of them had one rate,
    /// or if two looked like copies that are sent in turn.
    fn is_hub(&self, side: usize, peer: usize, at_limit: &[&Link<'_>]) -> bool {
        let other = opposite(side);
        let spokes = at_limit.iter().filter(|it| self.at(other, it.ends[other]).count() == 1);
        let wait = |percent| percentile(at_limit.iter().map(|it| it.wait_ms), percent);
        let are_in_turn = side == UPLINK && wait(0).map(|it| ALIKE_FACTOR * it) < wait(100);
        let are_most = 2 * at_limit.len() > self.at(side, peer).count();
        spokes.count() > 1 && are_most && (at_limit.len() > 2 || are_in_turn)
    }
}

impl<'a> Link<'a> {
    fn of(ends: [usize; 2], flights: Vec<&'a Flight>, queues: &Queues) -> Self {
        let median = |figure: &dyn Fn(&Flight) -> f64| {
            percentile(flights.iter().map(|it| figure(it)), 50).unwrap_or(0.0)
        };
        let per_byte = |wait: fn(&Flight) -> f64| {
            SIDES.map(|side| median(&|it| wait(it) / queues.bytes_passed(it, side)))
        };
        Self {
            ends,
            wait_ms: median(&|it| it.excess),
            ms_per_byte: per_byte(|it| it.excess),
            ms_per_byte_max: per_byte(|it| it.excess + it.jitter),
            flights,
        }
    }
}

impl Queues {
    pub(super) fn new(flights: &[Flight], peer_count: usize) -> Self {
        Self(SIDES.map(|side| {
            let mut queues = vec![Vec::new(); peer_count];
            for flight in flights {
                queues[flight.ends()[side]]
                    .push((flight.sent + flight.excess, flight.bytes as f64));
            }
            for queue in &mut queues {
                queue.sort_by(|one, other| one.0.total_cmp(&other.0));
                (1..queue.len()).for_each(|index| queue[index].1 += queue[index - 1].1);
            }
            queues
        }))
    }

    /// Returns the bytes that one of a flight's ports passed while it waited.
    fn bytes_passed(&self, flight: &Flight, side: usize) -> f64 {
        let queue = &self.0[side][flight.ends()[side]];
        let until =
            |ms| queue[..queue.partition_point(|it| it.0 <= ms)].last().map_or(0.0, |it| it.1);
        (until(flight.sent + flight.excess) - until(flight.sent)).max(flight.bytes as f64)
    }
}

fn opposite(side: usize) -> usize {
    UPLINK + DOWNLINK - side
}
