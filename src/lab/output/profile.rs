//! Converts a network measured by `quorumor link test` to a TOML profile, which the simulator and the link emulation
//! can replay.
//!
//! Members with similar links form a *group*. The largest group is the *typical* one, and supplies the profile's
//! defaults. The other groups, and pairs that differ from their groups, get overrides.
//!
//! In a profile, `port` and `[ports]` hold uplink rates: how fast a member sends over all its links. `medium` is the
//! bandwidth that all wireless members share.

use std::time::Duration;

use toml_writer::{ToTomlValue, TomlStringBuilder};

use crate::lab::format::{number, short, wrapped};
use crate::lab::results::network::{Member, Network, Path, lower_median, median};
use crate::lab::results::statistics::milliseconds;
use crate::lab::table;
use crate::protocol::profile::{Fate, LinkState, Profile};
use crate::text::printable;

/// The maximum number of outlier pairs that get their own link table. It keeps a profile within its limit on tables.
const OUTLIER_PAIRS_MAX: usize = 300;

/// A member's uplink rate is written only if it differs from the typical one by this factor.
const UPLINK_DIFFERENCE_FACTOR: f64 = 1.1;

/// A member's downlink counts as limited only if another member sends this many times as fast as it receives. Otherwise
/// the sender may have been the bottleneck.
const FASTER_SENDER_FACTOR: f64 = 1.5;

/// The rates that count as limited by the shared medium, as fractions of the medium's. A transfer between two wireless
/// members crosses the air twice, so it reaches only about half.
const MEDIUM_LIMITED_FRACTIONS: std::ops::Range<f64> = 0.4..1.3;

/// Converts a round trip in ms to a one-way delay in µs.
const ONE_WAY_MICROS_PER_ROUND_TRIP_MS: f64 = 500.0;

/// The lowest rate that is written, so that no rate is rounded to zero.
const RATE_MBIT_MIN: f64 = 0.01;

/// The number of pings per pair in the replay of a saved profile.
const REPLAYED_PINGS: usize = 101;

impl Network {
    /// The caveat that accompanies every replay of a measured network.
    pub(crate) const LIMITS: &str =
        "The simulator leaves out CPU time and disks, which dominate on a fast LAN.";

    /// Returns the profile as TOML. If it is used with more nodes than were measured, the extra ones join the largest
    /// group.
    pub(crate) fn profile_toml(&self) -> String {
        let groups = self.groups();
        // Searching in reverse makes the first of several equally large groups win.
        let typical_group =
            (0..groups.len()).rev().max_by_key(|index| groups[*index].len()).unwrap_or(0);
        let mut lines = self.header_lines();
        let typical_members = groups[typical_group].iter().map(|node| &self.members[*node]);
        let typical_rates = typical_members.filter_map(|it| it.link_rate(it.sends_mbit));
        let typical_uplink = self.rate_unless_medium_limited(median(typical_rates));
        lines.push(format!("port = {}", toml_rate(typical_uplink)));
        if self.medium_mbit.is_some() {
            // The members of a group are all wireless or all wired, so its first member decides.
            let wireless =
                (0..groups.len()).filter(|index| self.members[groups[*index][0]].wireless);
            lines.push(format!(
                "medium = {} # inferred from transfers that ran at once",
                toml_rate(self.medium_mbit)
            ));
            lines.push(format!(
                "wireless = [{}] # inferred",
                Vec::from_iter(wireless.map(toml_group_name)).join(", ")
            ));
        }
        self.write_groups(&groups, typical_group, &mut lines);
        self.write_rates(typical_uplink, &mut lines);
        let pairs = [self.pairs.clone(), self.relayed_pairs()].concat();
        Self { pairs, ..self.clone() }.write_links(&groups, typical_group, &mut lines);
        lines.join("\n") + "\n"
    }

    /// Pings each pair over the links of `profile`, and returns a table of each member's round trip beside the measured
    /// one. `profile` was read from `profile_toml`.
    pub(crate) fn replay_table(&self, profile: &Profile, columns: usize) -> String {
        let mut rng = fastrand::Rng::with_seed(0);
        let mut ping = |one: usize, other: usize| {
            let mut one_way = |link| match LinkState::new(link).fate(Duration::ZERO, 0, &mut rng) {
                Fate::Deliver { after, .. } => Some(milliseconds(after)),
                Fate::Drop(_) => None,
            };
            Some(one_way(profile.link(one, other))? + one_way(profile.link(other, one))?)
        };
        let rows = self.members.iter().enumerate().map(|(one, member)| {
            let measured_peers = (0..self.members.len())
                .filter(|other| self.path(member, &self.members[*other]).is_some());
            let round_trips = measured_peers
                .filter_map(|other| median((0..REPLAYED_PINGS).filter_map(|_| ping(one, other))));
            let cells = vec![short(member.round_trip_ms), number(lower_median(round_trips))];
            (printable(&member.name), cells)
        });
        table::compact(&["Measured (ms)", "Replayed (ms)"], &Vec::from_iter(rows), columns)
    }

    /// The opening comments, the description and the number of nodes.
    fn header_lines(&self) -> Vec<String> {
        let size = self.members.len();
        let comment = |text: &str| {
            wrapped(&format!("# {}", printable(text)), "# ", 100).trim_end().to_owned()
        };
        let mut lines =
            vec![comment(&format!("Measured by `quorumor link test`. {}", Self::LIMITS))];
        lines.extend(self.unmeasured.iter().map(|it| comment(&format!("Not measured: {it}"))));
        lines.extend((!self.relayed_pairs().is_empty()).then(|| {
            comment("Inferred: a pair without a direct link takes the way through the nearest member that both reach.")
        }));
        lines.push(format!(
            "description = {}",
            quoted(&format!("A measured LAN of {size} members. {}", self.weakest()))
        ));
        lines.push(format!("nodes = {size}"));
        lines
    }

    /// Writes `[groups]`, which gives each member's name its node number, and lists the nodes of each group.
    /// `typical_group` is an index into `groups`.
    fn write_groups(&self, groups: &[Vec<usize>], typical_group: usize, lines: &mut Vec<String>) {
        let size = self.members.len();
        lines.push("\n[groups] # node 0 is the first primary".to_owned());
        lines.extend(
            self.members
                .iter()
                .zip(0..)
                .map(|(member, number)| format!("{} = {number}", toml_member_name(&member.name))),
        );
        lines.push(
            "# Inferred: members with like links. Further nodes join the largest group.".to_owned(),
        );
        for (index, members) in groups.iter().enumerate() {
            let extra_nodes_range = (index == typical_group).then(|| format!("\"{size}-\""));
            lines.push(format!(
                "{} = [{}]",
                toml_group_name(index),
                Vec::from_iter(members.iter().map(usize::to_string).chain(extra_nodes_range))
                    .join(", ")
            ));
        }
    }

    /// Writes `[ports]` for the members whose uplink rate differs from the typical one, and `[downlinks]` for those
    /// whose receive rate is limited.
    fn write_rates(&self, typical_uplink: Option<f64>, lines: &mut Vec<String>) {
        let own_rate =
            |member: &Member, mbit| self.rate_unless_medium_limited(member.link_rate(mbit));
        let entry = |member: &Member, mbit| {
            let rate = toml_rate(own_rate(member, mbit));
            format!("{} = {rate}", toml_member_name(&member.name))
        };
        let has_other_uplink = |member: &&Member| {
            let uplink = own_rate(member, member.sends_mbit);
            match uplink.zip(typical_uplink) {
                Some((own, typical_rate)) => {
                    own.max(typical_rate) > UPLINK_DIFFERENCE_FACTOR * own.min(typical_rate)
                }
                // At least one rate is unlimited. A member that was not measured keeps the default.
                None => member.sends_mbit.is_some() && uplink != typical_uplink,
            }
        };
        lines.push("\n[ports]".to_owned());
        lines.extend(
            self.members.iter().filter(has_other_uplink).map(|it| entry(it, it.sends_mbit)),
        );
        lines.push("\n[downlinks] # where the receiver was the limit".to_owned());
        let has_limited_downlink = |member: &&Member| {
            let mut others = self.members.iter().filter(|other| other.name != member.name);
            own_rate(member, member.receives_mbit).is_some_and(|downlink| {
                others.any(|other| other.sends_mbit > Some(FASTER_SENDER_FACTOR * downlink))
            })
        };
        let limited = self.members.iter().filter(has_limited_downlink);
        lines.extend(limited.map(|it| entry(it, it.receives_mbit)));
    }

    /// Writes `[default]` from the typical group, and a `[[link]]` for each other pair of groups and each outlier.
    fn write_links(&self, groups: &[Vec<usize>], typical_group: usize, lines: &mut Vec<String>) {
        let all = Vec::from_iter(0..self.members.len());
        // `pairs_between` gives the median figures (a `Path`) of the measured pairs, if there are any. If the typical
        // group has no measured pair, the median over all pairs is the default.
        let default_link = self
            .pairs_between(&groups[typical_group], &groups[typical_group])
            .or_else(|| self.pairs_between(&all, &all));
        lines.extend(default_link.map(|(_, path)| {
            let fields = toml_link_fields(path);
            format!("\n[default] # inferred: both directions of a link are equal\n{fields}")
        }));
        let link = |from: String, to: String, path: Path| {
            format!("\n[[link]]\nfrom = {from}\nto = {to}\n{}", toml_link_fields(path))
        };
        for (from, from_nodes) in groups.iter().enumerate() {
            for (to, to_nodes) in groups.iter().enumerate().skip(from) {
                let is_default = (from, to) == (typical_group, typical_group);
                let group_link = self.pairs_between(from_nodes, to_nodes).filter(|_| !is_default);
                lines.extend(
                    group_link
                        .map(|(_, path)| link(toml_group_name(from), toml_group_name(to), path)),
                );
            }
        }
        for pair in self.outlier_pairs().into_iter().take(OUTLIER_PAIRS_MAX) {
            let [from, to] = &pair.names;
            lines.push(link(toml_member_name(from), toml_member_name(to), pair.path));
        }
    }

    /// Returns `None`, which a profile writes as unlimited, for a rate near the shared medium's. The medium was then
    /// the bottleneck, and the member's own rate is unknown.
    fn rate_unless_medium_limited(&self, rate: Option<f64>) -> Option<f64> {
        let is_medium_limited = |rate: f64| {
            self.medium_mbit
                .is_some_and(|medium| MEDIUM_LIMITED_FRACTIONS.contains(&(rate / medium)))
        };
        rate.filter(|rate| !is_medium_limited(*rate))
    }
}

/// Quotes a TOML string.
fn quoted(text: &str) -> String {
    TomlStringBuilder::new(&printable(text)).as_basic().to_toml_value()
}

fn toml_group_name(index: usize) -> String {
    format!("\"group {}\"", index + 1)
}

/// Returns a member's name as a TOML key, with a prefix if the name is reserved or could collide with a generated one.
fn toml_member_name(name: &str) -> String {
    let is_taken =
        Profile::is_reserved(name) || name.starts_with("group ") || name.starts_with("member ");
    quoted(&format!("{}{name}", if is_taken { "member " } else { "" }))
}

fn toml_rate(mbit: Option<f64>) -> String {
    mbit.map_or("\"unlimited\"".to_owned(), |mbit| {
        format!("\"{} Mbit/s\"", short(mbit.max(RATE_MBIT_MIN)))
    })
}

/// Formats a link's one-way latency, jitter and loss. The jitter is the median delay minus the shortest.
fn toml_link_fields(Path { round_trip_ms, shortest_ms, loss_percent, .. }: Path) -> String {
    let [latency, jitter] = [round_trip_ms, round_trip_ms - shortest_ms]
        .map(|ms| (ONE_WAY_MICROS_PER_ROUND_TRIP_MS * ms) as u64);
    format!("latency = \"{latency}us\"\njitter = \"{jitter}us\"\nloss = \"{loss_percent:.1}%\"")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::results::network::Pair;

    #[test]
    fn a_profile_reproduces_each_pair_even_with_reserved_member_names() {
        let names = ["even", "3", "group 1", "member even", "a\"\\\n[x]\u{7f}", "*"];
        // Members 0 to 3 are near and fast, 4 and 5 are far and slow, and the pair (3, 1) is an outlier.
        let delays = [0.25, 0.25, 0.25, 0.25, 8.0, 8.0];
        let round_trip = |one: usize, other: usize| {
            if (one, other) == (3, 1) { 30.0 } else { delays[one] + delays[other] }
        };
        let mut network = Network::default();
        for (one, name) in names.into_iter().enumerate() {
            let rate = Some(if one < 4 { 800.0 } else { 4.0 });
            network.members.push(Member {
                name: name.into(),
                round_trip_ms: delays[one] + 0.25,
                sends_mbit: rate,
                receives_mbit: rate,
                ..Member::default()
            });
            network.pairs.extend((0..one).map(|other| Pair {
                names: [name, names[other]].map(Into::into),
                path: Path {
                    round_trip_ms: round_trip(one, other),
                    shortest_ms: 0.4,
                    loss_percent: 0.0,
                    packets: 200,
                },
            }));
        }
        let text = network.profile_toml();
        let profile = Profile::parse("ours", &text).unwrap();
        for (one, other) in (0..6).flat_map(|one| (0..one).map(move |it| (one, it))) {
            assert_eq!(
                profile.link(other, one).latency.as_micros() as f64,
                500.0 * round_trip(one, other),
                "{text}"
            );
        }
        // Node 9 was not measured, so it joins the largest group, that of node 0.
        assert_eq!(profile.link(9, 5), profile.link(0, 5));
        // A profile holds rates in bytes per second: 800, 4 and 800 Mbit/s.
        assert_eq!(
            [0, 5, 9].map(|it| profile.ports.rate(it).unwrap().get()),
            [100_000_000, 500_000, 100_000_000]
        );
        // There is one table for near to far members, one for far to far, and one for the outlier.
        assert_eq!(text.matches("[[link]]").count(), 3, "{text}");
        assert!(network.weakest().ends_with("and *: down to 4.00 Mbit/s, so 1 MB takes 2000 ms."));
    }

    #[test]
    fn laptops_without_a_direct_link_are_as_far_apart_as_the_way_through_a_relay() {
        let names = ["ada", "bob", "cyd", "lap1", "lap2"];
        let delays = [0.2, 0.2, 0.2, 8.0, 8.0];
        let mut network = Network::default();
        for (one, name) in names.into_iter().enumerate() {
            let round_trip_ms = delays[one] + 0.2;
            network.members.push(Member { name: name.into(), round_trip_ms, ..Member::default() });
            network.pairs.extend((0..one.min(3)).map(|other| {
                let ms = delays[one] + delays[other];
                let path =
                    Path { round_trip_ms: ms, shortest_ms: ms, loss_percent: 0.0, packets: 9 };
                Pair { names: [name, names[other]].map(Into::into), path }
            }));
        }
        let profile = Profile::parse("ours", &network.profile_toml()).unwrap();
        assert!((16.3..16.5).contains(&(2.0 * milliseconds(profile.link(3, 4).latency))));
        assert_eq!(profile.member_names(), names);
        let table = network.replay_table(&profile, 80);
        let words = Vec::from_iter(table.split_whitespace()).join(" ");
        assert!(words.contains("cyd 0.400 0.400 lap1 8.20 8.20"), "{table}");
    }
}
