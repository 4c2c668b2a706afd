//! Converts a network measured by `quorumor link test` to a TOML profile, which the simulator and the link emulation
//! can replay.
//!
//! Members with similar links form a *group*. The largest group is the *typical* one, and supplies the profile's
//! defaults. The other groups, and pairs that differ from their groups, get overrides.
//!
//! In a profile, `port` and `[ports]` hold uplink rates: how fast a member sends over all its links. `medium` is the
//! bandwidth that all wireless members share.

use crate::lab::format::{short, wrapped};
use crate::lab::results::network::{Member, Network, Path, median};
use crate::protocol::profile::Profile;
use crate::text::printable;

/// The maximum number of outlier pairs that get their own link table. It keeps a profile within its limit on tables.
const OUTLIER_PAIRS_MAX: usize = 300;

/// A member's rate is written only if it differs from the typical one by this factor.
const RATE_FACTOR: f64 = 1.1;

impl Network {
    /// The caveat that accompanies every replay of a measured network.
    pub(crate) const LIMITS: &str =
        "The simulator leaves out CPU time and disks, which dominate on a fast LAN.";

    /// Returns the profile as TOML. If it is used with more nodes than were measured, the extra ones join the largest
    /// group.
    pub(crate) fn profile(&self) -> String {
        let groups = self.groups();
        let typical = (0..groups.len()).rev().max_by_key(|it| groups[*it].len()).unwrap_or(0);
        let mut lines = self.header_lines();
        let typical_uplink = self.rate_unless_medium_limited(median(
            groups[typical].iter().filter_map(|it| self.members[*it].sends_mbit),
        ));
        lines.push(format!("port = {}", toml_rate(typical_uplink)));
        if self.medium_mbit.is_some() {
            let wireless = (0..groups.len()).filter(|it| self.members[groups[*it][0]].wireless);
            lines.push(format!(
                "medium = {} # inferred from transfers that ran at once",
                toml_rate(self.medium_mbit)
            ));
            lines.push(format!(
                "wireless = [{}] # inferred",
                Vec::from_iter(wireless.map(toml_group_name)).join(", ")
            ));
        }
        self.write_groups(&groups, typical, &mut lines);
        self.write_rates(typical_uplink, &mut lines);
        self.write_links(&groups, typical, &mut lines);
        lines.join("\n") + "\n"
    }

    /// The opening comments, the description and the number of nodes.
    fn header_lines(&self) -> Vec<String> {
        let size = self.members.len();
        let comment = |text: &str| {
            wrapped(&format!("# {}", printable(text)), "# ", 100).trim_end().to_owned()
        };
        let mut lines =
            vec![comment(&format!("Measured by `quorumor link test`. {}", Self::LIMITS))];
        lines.extend(
            self.unmeasured
                .iter()
                .map(|it| comment(&format!("Not measured, and not replayed: {it}"))),
        );
        lines.push(format!(
            "description = {}",
            quoted(&format!("A measured LAN of {size} members. {}", self.weakest()))
        ));
        lines.push(format!("nodes = {size}"));
        lines
    }

    /// Writes `[groups]`, which gives each member's name its node number, and lists the nodes of each group. `typical`
    /// is the index of the largest group.
    fn write_groups(&self, groups: &[Vec<usize>], typical: usize, lines: &mut Vec<String>) {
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
            let extra_nodes_range = (index == typical).then(|| format!("\"{size}-\""));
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
        let entry = |it: &Member, mbit| {
            format!(
                "{} = {}",
                toml_member_name(&it.name),
                toml_rate(self.rate_unless_medium_limited(mbit))
            )
        };
        let differs =
            |it: &&Member| match self.rate_unless_medium_limited(it.sends_mbit).zip(typical_uplink)
            {
                Some((one, other)) => one.max(other) > RATE_FACTOR * one.min(other),
                None => {
                    it.sends_mbit.is_some()
                        && self.rate_unless_medium_limited(it.sends_mbit) != typical_uplink
                }
            };
        lines.push("\n[ports]".to_owned());
        lines.extend(self.members.iter().filter(differs).map(|it| entry(it, it.sends_mbit)));
        lines.push("\n[downlinks] # where the receiver was the limit".to_owned());
        let is_limited = |member: &&Member| {
            let mut others = self.members.iter().filter(|it| it.name != member.name);
            self.rate_unless_medium_limited(member.receives_mbit)
                .is_some_and(|rate| others.any(|it| it.sends_mbit > Some(1.5 * rate)))
        };
        lines.extend(self.members.iter().filter(is_limited).map(|it| entry(it, it.receives_mbit)));
    }

    /// Writes `[default]` from the typical group, and a `[[link]]` for each other pair of groups and each outlier.
    fn write_links(&self, groups: &[Vec<usize>], typical: usize, lines: &mut Vec<String>) {
        let all = Vec::from_iter(0..self.members.len());
        let default_path = self
            .pairs_between(&groups[typical], &groups[typical])
            .or_else(|| self.pairs_between(&all, &all));
        lines.extend(default_path.map(|it| {
            format!(
                "\n[default] # inferred: both directions of a link are equal\n{}",
                toml_link_fields(it.1)
            )
        }));
        let link = |from, to, it| {
            format!("\n[[link]]\nfrom = {from}\nto = {to}\n{}", toml_link_fields(it))
        };
        for (one, other) in
            (0..groups.len()).flat_map(|one| (one..groups.len()).map(move |it| (one, it)))
        {
            let found = self
                .pairs_between(&groups[one], &groups[other])
                .filter(|_| (one, other) != (typical, typical));
            lines.extend(found.map(|it| link(toml_group_name(one), toml_group_name(other), it.1)));
        }
        lines.extend(self.outlier_pairs().iter().take(OUTLIER_PAIRS_MAX).map(|it| {
            link(toml_member_name(&it.names[0]), toml_member_name(&it.names[1]), it.path)
        }));
    }

    /// Returns `None`, which a profile writes as unlimited, for a rate near the shared medium's. The medium was then
    /// the bottleneck, and the member's own rate is unknown.
    fn rate_unless_medium_limited(&self, rate: Option<f64>) -> Option<f64> {
        rate.filter(|it| self.medium_mbit.is_none_or(|all| !(0.4..1.3).contains(&(it / all))))
    }
}

/// Quotes a TOML string. JSON's escapes are valid in TOML.
fn quoted(text: &str) -> String {
    serde_json::Value::from(printable(text)).to_string()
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
    mbit.map_or("\"unlimited\"".to_owned(), |it| format!("\"{} Mbit/s\"", short(it.max(0.01))))
}

/// Formats a link's one-way latency, jitter and loss. The jitter is the median delay minus the shortest.
fn toml_link_fields(Path { round_trip_ms, shortest_ms, loss_percent, .. }: Path) -> String {
    let [latency, jitter] =
        [round_trip_ms, round_trip_ms - shortest_ms].map(|it| (500.0 * it) as u64);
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
        let text = network.profile();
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
        assert_eq!(
            [0, 5, 9].map(|it| profile.ports.rate(it).unwrap().get()),
            [100_000_000, 500_000, 100_000_000]
        );
        assert_eq!(text.matches("[[link]]").count(), 3, "{text}");
        assert!(network.weakest().ends_with("and *: down to 4.00 Mbit/s, so 1 MB takes 2000 ms."));
    }
}
