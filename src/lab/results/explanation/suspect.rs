//! Finds the *suspects* of a run: the peers and links that differ from the others in a measured figure. Whether one of
//! them has slowed the writes is for `cause` to say.

use std::collections::BTreeMap;

use super::account::Part;
use super::cause::CauseKind;
use super::flight::{Flights, NOISE_MS};
use super::path::Segment;
use super::ports::{DOWNLINK, FLIGHTS_MIN, UPLINK};
use crate::lab::results::statistics::percentile;

/// A figure differs if it exceeds the usual one by this factor, and a time also by `NOISE_MS`.
const DIFFERS_FACTOR: f64 = 2.0;

/// The fewest lost packets by which a peer is judged.
const LOST_PACKETS_MIN: f64 = 16.0;

/// A peer is starved if it is stalled for this fraction of the time more than is usual.
const STALLED_SHARE_MIN: f64 = 0.2;

#[derive(Clone, Copy, Debug)]
pub(super) struct Suspect {
    pub(super) kind: CauseKind,
    /// A link's ends, or the same peer twice. `None` for all links.
    pub(super) ends: Option<[usize; 2]>,
    /// The figure that differs.
    pub(super) value: f64,
    /// The fraction of a segment that would remain with the usual figure. Ports have their own in each segment.
    remains: f64,
}

impl Suspect {
    pub(super) fn all(flights: &Flights<'_>) -> Vec<Self> {
        let finders = [far_peers_and_links, lossy_peers, narrow_ports, slow_disks, starved_peers];
        finders.into_iter().flat_map(|find| find(flights)).collect()
    }

    /// Returns how much shorter a segment would be without this suspect.
    pub(super) fn adds(&self, segment: &Segment) -> f64 {
        let [from, to] =
            [segment.from, segment.to].map(|peer| self.ends.is_none_or(|it| it.contains(&peer)));
        let (is_involved, fraction) = match self.kind {
            CauseKind::Sending => (from, segment.avoidable[UPLINK]),
            CauseKind::Receiving => (to, segment.avoidable[DOWNLINK]),
            CauseKind::Link => (from && to, 1.0 - self.remains),
            _ => (from || to, 1.0 - self.remains),
        };
        // A round can overtake a push that is still travelling. The write has then waited because of the distance too.
        let has_overtaken = self.kind.part() == Part::Distance
            && segment.part == Part::Round
            && segment.ms < self.value;
        let is_affected = is_involved && (segment.part == self.kind.part() || has_overtaken);
        if is_affected { segment.ms * fraction } else { 0.0 }
    }

    fn at(kind: CauseKind, peer: usize, value: f64, remains: f64) -> Self {
        Self { kind, ends: Some([peer; 2]), value, remains }
    }
}

fn narrow_ports(flights: &Flights<'_>) -> Vec<Suspect> {
    let on_side = |(side, kind)| {
        let narrow = flights.ports.narrow(side);
        narrow.map(move |(peer, wait_ms)| Suspect::at(kind, peer, wait_ms, 0.0))
    };
    let sides = [(UPLINK, CauseKind::Sending), (DOWNLINK, CauseKind::Receiving)];
    sides.into_iter().flat_map(on_side).collect()
}

fn slow_disks(flights: &Flights<'_>) -> Vec<Suspect> {
    let syncs = flights.syncs.iter().map(|it| {
        percentile(it.iter().map(|it| it.end - it.start), 50).filter(|_| it.len() >= FLIGHTS_MIN)
    });
    let slow = differing(syncs, NOISE_MS);
    slow.map(|(peer, ms, usual)| Suspect::at(CauseKind::Disk, peer, ms, usual / ms)).collect()
}

fn starved_peers(flights: &Flights<'_>) -> Vec<Suspect> {
    let suspect = |(peer, share, usual)| {
        Suspect::at(CauseKind::Processor, peer, 100.0 * share, usual / share)
    };
    differing(flights.stalled_shares.iter().copied(), STALLED_SHARE_MIN).map(suspect).collect()
}

fn differs(figure: f64, usual: f64, margin: f64) -> bool {
    figure > (DIFFERS_FACTOR * usual).max(usual + margin)
}

/// Returns each peer whose figure differs from the usual one, which half of the peers do not exceed, with both figures.
fn differing(
    figures: impl Iterator<Item = Option<f64>> + Clone,
    margin: f64,
) -> impl Iterator<Item = (usize, f64, f64)> {
    let usual = percentile(figures.clone().flatten(), 50).unwrap_or(0.0);
    let known = figures.enumerate().filter_map(move |(peer, figure)| Some((peer, figure?, usual)));
    known.filter(move |(_, figure, _)| differs(*figure, usual, margin))
}

/// A peer is far if all of its links are, or half of them and those of most other peers are not, as in a far room. A link is
/// judged by its shortest delay, which a busy machine does not raise.
fn far_peers_and_links(flights: &Flights<'_>) -> Vec<Suspect> {
    let of_peer = |peer: usize| flights.delays.range((peer, 0)..(peer + 1, 0)).map(|(_, it)| it);
    let usual = percentile(flights.delays.values().map(|it| it.median), 0).unwrap_or(0.0);
    let is_long = |ms: f64| differs(ms, usual, NOISE_MS);
    let count = flights.conversation.peers.len();
    let far_by = |percent| {
        let is_far = |peer: &usize| {
            percentile(of_peer(*peer).map(|it| it.shortest), percent).is_some_and(is_long)
        };
        Vec::from_iter((0..count).filter(is_far))
    };
    let far = Some(far_by(50)).filter(|it| 2 * it.len() < count).unwrap_or_else(|| far_by(0));
    let far = BTreeMap::from_iter(far.into_iter().filter_map(|peer| {
        let ms = percentile(of_peer(peer).map(|it| it.median), 50)?;
        Some((peer, Suspect::at(CauseKind::Distance, peer, ms, usual / ms)))
    }));
    let links = flights.delays.iter().filter(|((one, other), delay)| {
        one < other && is_long(delay.shortest) && !far.contains_key(one) && !far.contains_key(other)
    });
    let links = links.map(|(&(one, other), delay)| Suspect {
        kind: CauseKind::Link,
        ends: Some([one, other]),
        value: delay.median,
        remains: usual / delay.median,
    });
    far.values().copied().chain(links).collect()
}

/// Suspects each peer whose links lose far more than those among the other peers that are not suspects. If there is
/// none, it suspects all links.
fn lossy_peers(flights: &Flights<'_>) -> Vec<Suspect> {
    // Returns the lost packets of some links, and their percentage.
    let loss = |counts: &dyn Fn(&[usize; 2]) -> bool| {
        let links = flights.losses.iter().filter(|((from, to), _)| counts(&[*from, *to]));
        let (lost, sent) =
            links.fold((0.0, 0.0), |sum, (_, it)| (sum.0 + it.lost, sum.1 + it.sent));
        (lost, 100.0 * lost / f64::max(sent + lost, 1.0), sent)
    };
    let count = flights.conversation.peers.len();
    let mut peers =
        Vec::from_iter((0..count).map(|peer| (peer, loss(&|ends| ends.contains(&peer)))));
    peers.sort_by(|one, other| other.1.1.total_cmp(&one.1.1));
    for worst in (1..count.div_ceil(2)).map(|length| &peers[..length]) {
        let (lost, percent, sent) =
            loss(&|ends| worst.iter().all(|(peer, _)| !ends.contains(peer)));
        // The other links must have carried enough packets to show a loss like the suspects'.
        let stands_out = |(_, (own_lost, own_percent, _)): &(_, (f64, f64, f64))| {
            let expected = sent * own_percent / 100.0;
            own_lost.min(expected) >= LOST_PACKETS_MIN && lost < expected / 5.0
        };
        if worst.iter().all(stands_out) {
            let suspect = |(peer, (_, own, _)): &(usize, (f64, f64, f64))| {
                Suspect::at(CauseKind::Loss, *peer, *own, percent / own)
            };
            return worst.iter().map(suspect).collect();
        }
    }
    let (lost, value, _) = loss(&|_| true);
    Vec::from_iter((lost >= LOST_PACKETS_MIN).then_some(Suspect {
        kind: CauseKind::Loss,
        ends: None,
        value,
        remains: 0.0,
    }))
}
