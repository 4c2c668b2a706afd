//! Estimates how long each peer's uplink and downlink take for a byte.
//!
//! A message that waits for a port waits for the bytes that the port passes meanwhile, including its own. Its wait
//! divided by those bytes is the port's time per byte if that port is the bottleneck, and more than that otherwise. So
//! the last of four copies does not make its receiver seem slow: the sender's uplink explains it with the same rate as
//! the first.

use std::collections::BTreeMap;

use super::flight::Flight;
use crate::lab::results::statistics::percentile;

/// The fewest flights by which a port or a link is judged.
pub(super) const FLIGHTS_MIN: usize = 3;

/// A narrow port slows all of its links, so it is judged by the faster ones. But a port may let a short burst pass at
/// once, which is always the first link's copy.
const FAST_LINKS_PERCENTILE: u32 = 30;

/// A port's rate explains a wait of up to this many times what it predicts.
const RATE_TOLERANCE: f64 = 1.5;

/// A port is narrow if it takes this many times as long for a byte as the fastest.
const NARROW_FACTOR: f64 = 2.5;

/// The two ports that a flight passes, as indexes.
pub(super) const UPLINK: usize = 0;
pub(super) const DOWNLINK: usize = 1;

/// For each side and peer: when each flight left that port, with the bytes that had passed until then.
pub(super) struct Queues([Vec<Vec<(f64, f64)>>; 2]);

/// For each side, the peers' ports. `None` for one that too few values passed.
#[derive(Debug, Default)]
pub(super) struct Ports {
    by_side: [Vec<Option<Port>>; 2],
    /// The lowest `ms_per_byte_max` on each side.
    fastest: [f64; 2],
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Port {
    /// What its flights' excess shows. It is too high if other ports were the bottleneck.
    ms_per_byte: f64,
    /// An upper bound, which counts the links' jitter as a wait too.
    ms_per_byte_max: f64,
    /// The median excess of the flights that passed it.
    pub(super) wait_ms: f64,
    /// Whether it is the bottleneck of some link, so that `ms_per_byte` is its own.
    is_bottleneck: bool,
    /// Whether no bottleneck at the other ends explains `ms_per_byte`, so that the port may really be that slow.
    may_be_as_slow: bool,
}

/// The medians of one link's flights. The rates are by side.
struct Link {
    ends: [usize; 2],
    wait_ms: f64,
    ms_per_byte: [f64; 2],
    ms_per_byte_max: [f64; 2],
}

fn peer_of(flight: &Flight, side: usize) -> usize {
    [flight.from, flight.to][side]
}

impl Queues {
    pub(super) fn new(flights: &[Flight], peer_count: usize) -> Self {
        Self([UPLINK, DOWNLINK].map(|side| {
            let mut queues = vec![Vec::new(); peer_count];
            for flight in flights {
                queues[peer_of(flight, side)]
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
        let queue = &self.0[side][peer_of(flight, side)];
        let until =
            |ms| queue[..queue.partition_point(|it| it.0 <= ms)].last().map_or(0.0, |it| it.1);
        (until(flight.sent + flight.excess) - until(flight.sent)).max(flight.bytes as f64)
    }
}

impl Link {
    fn of(flights: &[&Flight], queues: &Queues) -> Option<Self> {
        let median = |figure: &dyn Fn(&Flight) -> f64| {
            percentile(flights.iter().map(|it| figure(it)), 50).unwrap_or(0.0)
        };
        let rate = |wait: fn(&Flight) -> f64| {
            [UPLINK, DOWNLINK].map(|side| median(&|it| wait(it) / queues.bytes_passed(it, side)))
        };
        Some(Self {
            ends: flights.first().map(|it| [it.from, it.to])?,
            wait_ms: median(&|it| it.excess),
            ms_per_byte: rate(|it| it.excess),
            ms_per_byte_max: rate(|it| it.excess + it.jitter),
        })
    }
}

impl Ports {
    pub(super) fn measure<'a>(
        flights: impl Iterator<Item = &'a Flight>,
        queues: &Queues,
        peer_count: usize,
    ) -> Self {
        let mut by_link = BTreeMap::<_, Vec<_>>::new();
        flights
            .for_each(|flight| by_link.entry([flight.from, flight.to]).or_default().push(flight));
        let links = Vec::from_iter(by_link.values().filter_map(|it| Link::of(it, queues)));
        let links_of = |side: usize, peer: usize| {
            Vec::from_iter(links.iter().filter(|it| it.ends[side] == peer))
        };
        let rate = |side: usize, peer| {
            percentile(
                links_of(side, peer).iter().map(|it| it.ms_per_byte[side]),
                FAST_LINKS_PERCENTILE,
            )
        };
        let port = |side: usize, peer: usize| {
            let (own, other, ms_per_byte) =
                (links_of(side, peer), UPLINK + DOWNLINK - side, rate(side, peer)?);
            let flights = Vec::from_iter(own.iter().flat_map(|it| &by_link[&it.ends]));
            let agreeing = Vec::from_iter(
                own.iter().filter(|it| it.ms_per_byte[side] <= RATE_TOLERANCE * ms_per_byte),
            );
            // The other end is known to be faster.
            let is_alone = agreeing.iter().any(|link| {
                rate(other, link.ends[other])
                    .is_some_and(|it| RATE_TOLERANCE * it < link.ms_per_byte[other])
            });
            // Backups exchange values only with the primary, so their ports could explain all that its port does. But it
            // would be a coincidence if they had one rate, or if their rates looked like copies that are sent in turn.
            let wait =
                |percent| percentile(agreeing.iter().map(|it| it.wait_ms), percent).unwrap_or(0.0);
            let is_hub =
                agreeing.iter().filter(|it| links_of(other, it.ends[other]).len() == 1).count() > 1
                    && 2 * agreeing.len() > own.len()
                    && (agreeing.len() > 2
                        || side == UPLINK && RATE_TOLERANCE * wait(0) < wait(100));
            (flights.len() >= FLIGHTS_MIN).then_some(Port {
                ms_per_byte,
                ms_per_byte_max: percentile(
                    own.iter().map(|it| it.ms_per_byte_max[side]),
                    FAST_LINKS_PERCENTILE,
                )?,
                wait_ms: percentile(flights.iter().map(|it| it.excess), 50)?,
                is_bottleneck: is_alone || is_hub,
                may_be_as_slow: is_alone || is_hub,
            })
        };
        let mut by_side = [UPLINK, DOWNLINK]
            .map(|side| Vec::from_iter((0..peer_count).map(|peer| port(side, peer))));
        let [uplinks, downlinks] = &mut by_side;
        for Link { ends: [from, to], .. } in &links {
            if let (Some(uplink), Some(downlink)) = (&mut uplinks[*from], &mut downlinks[*to]) {
                uplink.may_be_as_slow |= !downlink.is_bottleneck;
                downlink.may_be_as_slow |= !uplink.is_bottleneck;
            }
        }
        let lowest = |ports: &Vec<Option<Port>>| {
            percentile(ports.iter().flatten().map(|it| it.ms_per_byte_max), 0)
        };
        Self { fastest: by_side.each_ref().map(|it| lowest(it).unwrap_or(0.0)), by_side }
    }

    /// Returns the peers whose port on this side is far slower than the fastest.
    pub(super) fn narrow(&self, side: usize) -> impl Iterator<Item = (usize, Port)> {
        let ports =
            self.by_side[side].iter().enumerate().filter_map(|(peer, port)| Some((peer, (*port)?)));
        ports.filter(move |(_, it)| {
            it.is_bottleneck && it.ms_per_byte > NARROW_FACTOR * self.fastest[side]
        })
    }

    fn of(&self, flight: &Flight) -> impl Iterator<Item = Port> {
        [UPLINK, DOWNLINK].into_iter().filter_map(|side| self.by_side[side][peer_of(flight, side)])
    }

    /// Returns how long values usually wait at the slower of a flight's ports.
    pub(super) fn usual_wait(&self, flight: &Flight) -> f64 {
        self.of(flight).map(|it| it.wait_ms).fold(0.0, f64::max)
    }

    /// Returns for each of a flight's ports the fraction of its wait that this port's rate explains, and that would be
    /// saved if it were the fastest. The flight would still wait for its other port.
    pub(super) fn avoidable(&self, flight: &Flight, queues: &Queues) -> [f64; 2] {
        let bytes = [UPLINK, DOWNLINK].map(|side| queues.bytes_passed(flight, side));
        let port = |side: usize| self.by_side[side][peer_of(flight, side)];
        [(UPLINK, DOWNLINK), (DOWNLINK, UPLINK)].map(|(side, other)| {
            let other_rate = port(other).filter(|it| it.may_be_as_slow).map(|it| it.ms_per_byte);
            let at_other = other_rate.unwrap_or(self.fastest[other]) * bytes[other];
            let remains = at_other.max(self.fastest[side] * bytes[side]);
            let explained =
                port(side).map_or(0.0, |it| RATE_TOLERANCE * it.ms_per_byte * bytes[side]);
            let saved = explained.min(flight.port - remains);
            if RATE_TOLERANCE * remains < flight.port { saved / flight.port } else { 0.0 }
        })
    }
}
