//! The results of `quorumor link test`, and their division into *groups* of members with similar links. A pair of
//! members whose link differs from the others between their groups is an *outlier*.

use serde::{Deserialize, Serialize};

use super::statistics::Spread;

/// Two round trips differ if one exceeds the other times `DIFFERENCE_FACTOR` by more than this.
const DIFFERENCE_MS: f64 = 1.0;
const DIFFERENCE_FACTOR: f64 = 1.25;

/// Two loss rates differ if the higher exceeds twice the lower by more than this many percentage points.
pub(in crate::lab) const LOSS_DIFFERENCE: f64 = 3.0;

/// A pair is an outlier by its loss only if the difference also amounts to more than this many pings. A smaller one may
/// be chance.
const LOST_PINGS_BY_CHANCE: f64 = 3.0;

/// A transfer has at most 1 MiB in flight, and takes some round trips to get there. If its rate times its round trip
/// exceeds this many bytes, the round trip may have been its limit.
const IN_FLIGHT_BYTES_MAX: f64 = 350e3;

/// Converts Mbit/s times ms to bytes.
const BYTES_PER_KILOBIT: f64 = 125.0;

/// The measured network of a running cluster.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Network {
    /// The primary comes first, as in a profile, followed by the others from nearest to farthest.
    pub(crate) members: Vec<Member>,
    pub(in crate::lab) pairs: Vec<Pair>,
    /// The inferred bandwidth that the wireless members share, if there are any.
    pub(in crate::lab) medium_mbit: Option<f64>,
    /// A sentence for each member or pair that could not be measured.
    pub(crate) unmeasured: Vec<String>,
    /// The names of the members that may or may not share a medium.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(in crate::lab) unsure_of_medium: Vec<String>,
}

/// The measurements of one member.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(in crate::lab) name: String,
    /// The lower median of the round trips to the other members, so that one slow member does not inflate everyone's
    /// figure. `loss_percent` is chosen the same way.
    pub(in crate::lab) round_trip_ms: f64,
    pub(in crate::lab) loss_percent: f64,
    /// The send rate, excluding headers.
    pub(in crate::lab) sends_mbit: Option<f64>,
    pub(in crate::lab) receives_mbit: Option<f64>,
    /// Whether its transfers slow those of other members, from which a shared medium is inferred.
    pub(in crate::lab) wireless: bool,
}

/// Two members, and the measurements of the link between them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(in crate::lab) struct Pair {
    pub(in crate::lab) names: [String; 2],
    #[serde(flatten)]
    pub(in crate::lab) path: Path,
}

/// The measurements of one link.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::lab) struct Path {
    /// The median round trip.
    pub(in crate::lab) round_trip_ms: f64,
    /// The shortest round trip.
    pub(in crate::lab) shortest_ms: f64,
    /// The loss per direction, assuming that it is equal in both.
    pub(in crate::lab) loss_percent: f64,
    /// The number of pings that were sent to measure the link.
    pub(in crate::lab) packets: u16,
}

pub(in crate::lab) fn median(numbers: impl IntoIterator<Item = f64>) -> Option<f64> {
    Spread::of_numbers(Vec::from_iter(numbers)).median
}

/// Like `median`, but of two middle numbers it returns the lower.
pub(in crate::lab) fn lower_median(numbers: impl IntoIterator<Item = f64>) -> Option<f64> {
    super::statistics::percentile(numbers, 50)
}

/// Whether the round trip `one_ms` is significantly longer than `other_ms`.
pub(in crate::lab) fn is_longer(one_ms: f64, other_ms: f64) -> bool {
    one_ms > other_ms * DIFFERENCE_FACTOR + DIFFERENCE_MS
}

/// Whether two links differ significantly. Each is a round trip in ms and a loss in percent. The higher loss must
/// exceed twice the lower by more than `loss_difference`.
fn links_differ(links: [(f64, f64); 2], loss_difference: f64) -> bool {
    let [(one_ms, one_loss), (other_ms, other_loss)] = links;
    is_longer(one_ms, other_ms)
        || is_longer(other_ms, one_ms)
        || (one_loss - other_loss).abs() > loss_difference + one_loss.min(other_loss)
}

impl Member {
    /// Returns one of this member's rates, unless it is only a lower bound of what the link can carry.
    pub(in crate::lab) fn link_rate(&self, measured_mbit: Option<f64>) -> Option<f64> {
        let in_flight = |mbit: f64| mbit * self.round_trip_ms * BYTES_PER_KILOBIT;
        let highest = self.sends_mbit.into_iter().chain(self.receives_mbit).fold(0.0, f64::max);
        // A transfer's rate varies, so a similar one in the other direction has the same limit.
        measured_mbit.filter(|mbit| in_flight(highest.min(2.0 * mbit)) <= IN_FLIGHT_BYTES_MAX)
    }
}

impl Path {
    /// Returns the median times and the mean loss of `all`, or `None` if it is empty.
    pub(in crate::lab) fn typical(all: &[Self]) -> Option<Self> {
        Some(Self {
            round_trip_ms: median(all.iter().map(|it| it.round_trip_ms))?,
            shortest_ms: median(all.iter().map(|it| it.shortest_ms))?,
            loss_percent: all.iter().map(|it| it.loss_percent).sum::<f64>() / all.len() as f64,
            packets: all[0].packets,
        })
    }
}

impl Network {
    /// Returns the path between two members, if it was measured.
    pub(in crate::lab) fn path(&self, one: &Member, other: &Member) -> Option<Path> {
        let is_pair = |Pair { names: [a, b], .. }: &&Pair| {
            (a, b) == (&one.name, &other.name) || (b, a) == (&one.name, &other.name)
        };
        self.pairs.iter().find(is_pair).map(|pair| pair.path)
    }

    /// Estimates the pairs that have no direct link: their messages pass through the nearest member that both reach.
    pub(in crate::lab) fn relayed_pairs(&self) -> Vec<Pair> {
        let paths_from =
            |one| Vec::from_iter(self.members.iter().map(|other| self.path(one, other)));
        let paths = Vec::from_iter(self.members.iter().map(paths_from));
        let pairs = (0..paths.len()).flat_map(|one| (0..one).map(move |other| (one, other)));
        let relayed = pairs.filter(|&(one, other)| paths[one][other].is_none());
        Vec::from_iter(relayed.filter_map(|(one, other)| {
            let detours = paths[one].iter().zip(&paths[other]).filter_map(|(first, second)| {
                let (first, second) = first.zip(*second)?;
                Some(Path {
                    round_trip_ms: first.round_trip_ms + second.round_trip_ms,
                    shortest_ms: first.shortest_ms + second.shortest_ms,
                    loss_percent: first.loss_percent + second.loss_percent
                        - first.loss_percent * second.loss_percent / 100.0,
                    packets: first.packets,
                })
            });
            let path = detours.min_by(|a, b| a.round_trip_ms.total_cmp(&b.round_trip_ms))?;
            Some(Pair { names: [other, one].map(|it| self.members[it].name.clone()), path })
        }))
    }

    /// Divides the members into groups, each a list of indexes into `members`. A member is compared with the first
    /// member of each group. It joins the first group where both have a similar round trip and loss, and both are
    /// wireless or both wired.
    pub(in crate::lab) fn groups(&self) -> Vec<Vec<usize>> {
        let mut groups: Vec<Vec<usize>> = Vec::new();
        for (number, member) in self.members.iter().enumerate() {
            let is_similar = |first: &Member| {
                first.wireless == member.wireless
                    && !links_differ(
                        [first, member].map(|it| (it.round_trip_ms, it.loss_percent)),
                        LOSS_DIFFERENCE,
                    )
            };
            match groups.iter_mut().find(|group| is_similar(&self.members[group[0]])) {
                Some(group) => group.push(number),
                None => groups.push(vec![number]),
            }
        }
        groups
    }

    /// Returns the pairs with one end in each group, and their typical path. Returns `None` if no such pair was
    /// measured.
    pub(in crate::lab) fn pairs_between(
        &self,
        one: &[usize],
        other: &[usize],
    ) -> Option<(Vec<&Pair>, Path)> {
        let contains =
            |group: &[usize], name: &String| group.iter().any(|it| self.members[*it].name == *name);
        let pairs = Vec::from_iter(self.pairs.iter().filter(|Pair { names: [a, b], .. }| {
            contains(one, a) && contains(other, b) || contains(one, b) && contains(other, a)
        }));
        Path::typical(&Vec::from_iter(pairs.iter().map(|it| it.path))).map(|path| (pairs, path))
    }

    /// Returns the pairs that differ from the typical path between their groups, the slowest first.
    pub(in crate::lab) fn outlier_pairs(&self) -> Vec<&Pair> {
        let (groups, mut outliers) = (self.groups(), Vec::new());
        for (index, one) in groups.iter().enumerate() {
            let other_groups = groups[index..].iter();
            for (pairs, typical) in other_groups.filter_map(|other| self.pairs_between(one, other))
            {
                let chance_percent = 100.0 * LOST_PINGS_BY_CHANCE / f64::from(typical.packets);
                let margin = LOSS_DIFFERENCE.max(chance_percent);
                outliers.extend(pairs.into_iter().filter(|pair| {
                    links_differ(
                        [pair.path, typical].map(|it| (it.round_trip_ms, it.loss_percent)),
                        margin,
                    )
                }));
            }
        }
        outliers.sort_by(|one, other| other.path.round_trip_ms.total_cmp(&one.path.round_trip_ms));
        outliers
    }
}
