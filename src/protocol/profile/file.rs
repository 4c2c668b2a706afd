//! Parses a network profile's TOML strictly: every key must be known, and every value must have its unit and be in
//! range. The parent module describes the format. Here the types named `…Text` hold a table or value as written, and
//! `ProfileValidator` checks and converts them.
//!
//! serde rejects unknown keys and lists the known ones. The value types here ([`Time`], [`Percent`], [`Rate`],
//! [`NodesText`]) reject a malformed value with an example of a valid one, and the TOML parser adds the line number and
//! an excerpt. Errors that involve several keys, such as jitter above latency or a partition without an end, are
//! reported afterwards with the key's name.
//!
//! Every number has an upper bound, so that no sum of delays can overflow, and a typo such as `latency = "20min"` gives
//! an error instead of a long wait.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use serde::de::{Deserializer, SeqAccess, Visitor};
use serde::{Deserialize, de};
use twox_hash::XxHash3_64;

use super::{
    Cut, Groups, Link, LinkChange, LinkSelector, NodeRange, Nodes, Override, Partition, Ports,
    Profile, ProfileError, Separation,
};
use crate::msgpack;
use crate::text::time::{format_duration, parse_duration};

/// The upper bound of a link's `latency`, `jitter` and `queue`. QUIC's default timers would not survive a slower link.
const LATENCY_MAX: Duration = Duration::from_secs(60);
/// The longest time in a partition's schedule. More than a day is assumed to be a typo.
const SCHEDULE_TIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Below 1 kbit/s (in bytes per second) a QUIC handshake takes longer than its timeout.
const BANDWIDTH_MIN: u64 = 125;
/// 1 Tbit/s, in bytes per second; write "unlimited" for more.
const BANDWIDTH_MAX: u64 = 125_000_000_000;
/// The largest cluster that a profile may name.
const NODES_MAX: usize = 10_000;
/// The most tables or entries of one kind, such as `link` or `edges`, because a lookup scans them all.
const TABLES_MAX: usize = 1_000;
/// The most entries in all sets of nodes together, with groups expanded. It bounds their memory to about 100 MB.
const RANGES_MAX: usize = 4_000_000;

/// A whole profile.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileText {
    description: String,
    nodes: Option<usize>,
    medium: Option<Rate>,
    wireless: Option<NodesText>,
    /// The default send rate of a node, over all its links. `ports` has the exceptions.
    port: Option<Rate>,
    #[serde(default)]
    ports: BTreeMap<String, Rate>,
    /// The receive rates of nodes, over all their links.
    #[serde(default)]
    downlinks: BTreeMap<String, Rate>,
    #[serde(default, deserialize_with = "deserialize_faults")]
    down: Vec<String>,
    #[serde(default)]
    edges: Vec<Vec<NodesText>>,
    #[serde(default)]
    addresses: BTreeMap<String, SocketAddr>,
    #[serde(default)]
    groups: BTreeMap<String, NodesText>,
    #[serde(default)]
    default: LinkText,
    #[serde(default)]
    link: Vec<OverrideText>,
    #[serde(default)]
    partition: Vec<PartitionText>,
}

/// The `[default]` table, or the same keys of a `[[link]]` table.
#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct LinkText {
    latency: Option<Time>,
    jitter: Option<Time>,
    loss: Option<Percent>,
    duplicate: Option<Percent>,
    reorder: Option<Percent>,
    bandwidth: Option<Rate>,
    queue: Option<Time>,
}

/// A `[[link]]` table. It repeats the keys of `LinkText`, because serde's `flatten` cannot be combined with
/// `deny_unknown_fields`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OverrideText {
    from: NodesText,
    to: NodesText,
    #[serde(default)]
    one_way: bool,
    latency: Option<Time>,
    jitter: Option<Time>,
    loss: Option<Percent>,
    duplicate: Option<Percent>,
    reorder: Option<Percent>,
    bandwidth: Option<Rate>,
    queue: Option<Time>,
}

/// A `[[partition]]` table.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PartitionText {
    groups: Option<Vec<NodesText>>,
    from: Option<NodesText>,
    to: Option<NodesText>,
    #[serde(default)]
    one_way: bool,
    start: Time,
    end: Option<Time>,
    #[serde(rename = "for")]
    length: Option<Time>,
    every: Option<Time>,
}

/// Reads and checks a whole profile.
pub(super) fn parse(name: &str, text: &str) -> Result<Profile, ProfileError> {
    let syntax = |error: toml::de::Error| ProfileError::Syntax {
        profile: name.to_owned(),
        problem: error.to_string().trim_end().to_owned(),
    };
    let file: FileText = toml::from_str(text).map_err(syntax)?;
    // Parse the text again as plain TOML, for a hash that ignores comments, formatting and the description.
    let mut hashed_table: toml::Table = toml::from_str(text).map_err(syntax)?;
    hashed_table.remove("description");
    let validator = ProfileValidator { profile: name, range_count: std::cell::Cell::new(0) };
    check_sizes(&file, &validator)?;
    let addresses = validator.addresses(&file.addresses)?;
    let groups = validator.groups(&file.groups)?;
    let default = validator.default_link(&file.default)?;
    let overrides: Vec<Override> = file
        .link
        .into_iter()
        .enumerate()
        .map(|(index, text)| validator.link_override(index, text, &groups))
        .collect::<Result<_, _>>()?;
    let partitions = file
        .partition
        .into_iter()
        .enumerate()
        .map(|(index, text)| validator.partition(index, text, &groups))
        .collect::<Result<_, _>>()?;
    let edges =
        file.edges.iter().map(|pair| validator.edge(pair, &groups)).collect::<Result<_, _>>()?;
    validator.check_jitter_of_overrides(&default, &overrides)?;
    let faults = file.down.iter().map(|it| it.parse()).collect::<Result<_, String>>();
    // Resolves `[ports]` or `[downlinks]`, in which each key names a set of nodes.
    let resolve_rates = |table: &str, rates: BTreeMap<String, Rate>| {
        Result::<Vec<_>, ProfileError>::from_iter(rates.into_iter().map(
            |(selector, Rate(rate))| {
                let key = format!("{table}.{selector}");
                Ok((validator.resolve_nodes(&key, &NodesText(vec![selector]), &groups)?, rate))
            },
        ))
    };
    if file.wireless.is_some() && file.medium.is_none() {
        let problem = "needs the access point's rate: add a line such as medium = \"50 Mbit/s\"";
        return Err(validator.error("wireless", problem));
    }
    Ok(Profile {
        wireless: file
            .wireless
            .map(|text| validator.resolve_nodes("wireless", &text, &groups))
            .transpose()?,
        ports: Ports {
            default: file.port.and_then(|Rate(rate)| rate),
            named: resolve_rates("ports", file.ports)?,
        },
        downlinks: Ports { default: None, named: resolve_rates("downlinks", file.downlinks)? },
        medium: file.medium.and_then(|Rate(rate)| rate),
        faults: faults.map_err(|why| validator.error("down", why))?,
        member_names: member_names(&groups, file.nodes.unwrap_or(0)).unwrap_or_default(),
        name: name.to_owned(),
        description: file.description,
        hash: XxHash3_64::oneshot(&msgpack::encode(&hashed_table)),
        nodes: file.nodes,
        addresses,
        default: Arc::new(default),
        overrides,
        partitions,
        edges,
    })
}

/// Returns the name of each node, or `None` unless each has a group of its own. `link test` also writes groups named
/// `group 1` and so on, and puts `member ` before a name that could be mistaken for something else.
fn member_names(groups: &Groups, nodes: usize) -> Option<Vec<String>> {
    let mut names =
        BTreeMap::from_iter(groups.iter().filter_map(|(name, ranges)| match ranges[..] {
            [NodeRange::Span { first, last }] if first == last && !name.starts_with("group ") => {
                Some((first, name.strip_prefix("member ").unwrap_or(name)))
            }
            _ => None,
        }));
    (0..nodes).map(|node| names.remove(&node).map(str::to_owned)).collect()
}

/// Checks the number of nodes, and the number of tables of each kind.
fn check_sizes(file: &FileText, validator: &ProfileValidator<'_>) -> Result<(), ProfileError> {
    if file.nodes.is_some_and(|nodes| !(1..=NODES_MAX).contains(&nodes)) {
        return Err(validator.error("nodes", format!("must be from 1 to {NODES_MAX}")));
    }
    let counts = [
        ("link", file.link.len()),
        ("partition", file.partition.len()),
        ("edges", file.edges.len()),
        ("down", file.down.len()),
        ("ports", file.ports.len()),
        ("downlinks", file.downlinks.len()),
    ];
    for (key, count) in counts {
        if count > TABLES_MAX {
            return Err(
                validator.error(key, format!("{count} tables, at most {TABLES_MAX} allowed"))
            );
        }
    }
    Ok(())
}

/// Converts the parts of a profile, and validates the values that depend on other keys. It holds the profile's name for
/// error messages.
struct ProfileValidator<'a> {
    profile: &'a str,
    /// The number of entries in all node sets so far, with groups expanded.
    range_count: std::cell::Cell<usize>,
}

impl ProfileValidator<'_> {
    /// Builds the error for the value of `key`.
    fn error(&self, key: impl Into<String>, problem: impl Into<String>) -> ProfileError {
        ProfileError::Value {
            profile: self.profile.to_owned(),
            key: key.into(),
            problem: problem.into(),
        }
    }

    /// Inverts the `[addresses]` table into a map from address to node number.
    fn addresses(
        &self,
        texts: &BTreeMap<String, SocketAddr>,
    ) -> Result<BTreeMap<SocketAddr, usize>, ProfileError> {
        let mut addresses = BTreeMap::new();
        for (number, address) in texts {
            let key = format!("addresses.{number}");
            let valid_number = number.parse().ok().filter(|number| *number < NODES_MAX);
            let Some(number) = valid_number else {
                let problem = format!("must be the number of a node, from 0 to {}", NODES_MAX - 1);
                return Err(self.error(key, problem));
            };
            if let Some(other) = addresses.insert(*address, number) {
                return Err(
                    self.error(key, format!("{address} is already assigned to node {other}"))
                );
            }
        }
        Ok(addresses)
    }

    fn groups(&self, texts: &BTreeMap<String, NodesText>) -> Result<Groups, ProfileError> {
        let mut groups = Groups::new();
        for (name, text) in texts {
            let key = format!("groups.{name}");
            if NodeRange::parse(name).is_some() || name == "*" {
                let problem = "this name already means a set of nodes; choose another";
                return Err(self.error(key, problem));
            }
            // A group cannot contain groups, so there are no cycles to detect.
            groups.insert(name.clone(), self.resolve_ranges(&key, text, &Groups::new())?);
        }
        Ok(groups)
    }

    /// Resolves a set of nodes, expanding the names of `groups`. `key` is for error messages.
    fn resolve_nodes(
        &self,
        key: &str,
        text: &NodesText,
        groups: &Groups,
    ) -> Result<Nodes, ProfileError> {
        Ok(Nodes::new(&self.resolve_ranges(key, text, groups)?))
    }

    fn resolve_ranges(
        &self,
        key: &str,
        text: &NodesText,
        groups: &Groups,
    ) -> Result<Vec<NodeRange>, ProfileError> {
        let mut ranges = Vec::new();
        for selector in &text.0 {
            self.range_count.update(|count| count + groups.get(selector).map_or(1, Vec::len));
            if self.range_count.get() > RANGES_MAX {
                return Err(self.error(key, format!("with groups written out, the sets have over {RANGES_MAX} entries: use ranges such as \"0-99\"")));
            }
            match (NodeRange::parse(selector), groups.get(selector)) {
                (Some(range), _) => ranges.push(range),
                (None, Some(group)) => ranges.extend_from_slice(group),
                (None, None) => {
                    let group_names: Vec<&str> = groups.keys().map(String::as_str).collect();
                    let problem = format!(
                        "{selector:?} names no nodes; allowed: 3, \"0-4\", \"5-\", \"even\", \"odd\", \
                         \"*\", or a group (here: {})",
                        if group_names.is_empty() {
                            "none".to_owned()
                        } else {
                            group_names.join(", ")
                        }
                    );
                    return Err(self.error(key, problem));
                }
            }
        }
        Ok(ranges)
    }

    fn edge(&self, pair: &[NodesText], groups: &Groups) -> Result<LinkSelector, ProfileError> {
        let [from, to] = pair else {
            return Err(self.error("edges", "each edge is a pair, as in [[0, 1], [1, \"2-4\"]]"));
        };
        let nodes = |text| self.resolve_nodes("edges", text, groups);
        Ok(LinkSelector { from: nodes(from)?, to: nodes(to)?, one_way: false })
    }

    fn default_link(&self, text: &LinkText) -> Result<Link, ProfileError> {
        let mut link = Link::default();
        self.link_change("default", text)?.apply(&mut link);
        self.check_jitter("default", &link)?;
        Ok(link)
    }

    /// Returns the link parameters that a table sets.
    fn link_change(&self, table: &str, text: &LinkText) -> Result<LinkChange, ProfileError> {
        let time = |key: &str, time: Option<Time>| match time {
            Some(Time(time)) if time > LATENCY_MAX => Err(self.error(
                format!("{table}.{key}"),
                format!("at most {} is allowed", format_duration(LATENCY_MAX)),
            )),
            other => Ok(other.map(|Time(time)| time)),
        };
        Ok(LinkChange {
            latency: time("latency", text.latency)?,
            jitter: time("jitter", text.jitter)?,
            loss: text.loss.map(|Percent(share)| share),
            duplicate: text.duplicate.map(|Percent(share)| share),
            reorder: text.reorder.map(|Percent(share)| share),
            bandwidth: text.bandwidth.map(|Rate(rate)| rate),
            queue: time("queue", text.queue)?,
        })
    }

    fn check_jitter(&self, table: &str, link: &Link) -> Result<(), ProfileError> {
        if link.jitter <= link.latency {
            return Ok(());
        }
        let problem = format!(
            "{} is more than the latency of {}; the delay is latency ± jitter, so at most the \
             latency is allowed",
            format_duration(link.jitter),
            format_duration(link.latency)
        );
        Err(self.error(format!("{table}.jitter"), problem))
    }

    /// Checks that jitter does not exceed latency for each override, applied to the default alone and on top of each
    /// earlier override, because several may apply to one link.
    fn check_jitter_of_overrides(
        &self,
        default: &Link,
        all: &[Override],
    ) -> Result<(), ProfileError> {
        for (index, rule) in all.iter().enumerate() {
            let mut link = default.clone();
            rule.change.apply(&mut link);
            self.check_jitter(&format!("link[{index}]"), &link)?;
            for earlier in &all[..index] {
                let mut link = default.clone();
                earlier.change.apply(&mut link);
                rule.change.apply(&mut link);
                self.check_jitter(&format!("link[{index}]"), &link)?;
            }
        }
        Ok(())
    }

    fn link_override(
        &self,
        index: usize,
        text: OverrideText,
        groups: &Groups,
    ) -> Result<Override, ProfileError> {
        let table = format!("link[{index}]");
        let links = LinkSelector {
            from: self.resolve_nodes(&format!("{table}.from"), &text.from, groups)?,
            to: self.resolve_nodes(&format!("{table}.to"), &text.to, groups)?,
            one_way: text.one_way,
        };
        let link = LinkText {
            latency: text.latency,
            jitter: text.jitter,
            loss: text.loss,
            duplicate: text.duplicate,
            reorder: text.reorder,
            bandwidth: text.bandwidth,
            queue: text.queue,
        };
        Ok(Override { links, change: self.link_change(&table, &link)? })
    }

    fn partition(
        &self,
        index: usize,
        text: PartitionText,
        groups: &Groups,
    ) -> Result<Partition, ProfileError> {
        let table = format!("partition[{index}]");
        let schedule = self.schedule(&table, &text)?;
        let separation = match (&text.groups, &text.from, &text.to) {
            (Some(sides), None, None) if sides.len() >= 2 && !text.one_way => Separation::Groups(
                sides
                    .iter()
                    .map(|side| self.resolve_nodes(&format!("{table}.groups"), side, groups))
                    .collect::<Result<_, _>>()?,
            ),
            (None, Some(from), Some(to)) => Separation::Links(LinkSelector {
                from: self.resolve_nodes(&format!("{table}.from"), from, groups)?,
                to: self.resolve_nodes(&format!("{table}.to"), to, groups)?,
                one_way: text.one_way,
            }),
            _ => {
                let problem = "needs either `groups`, a list of two or more sets of nodes, or \
                               `from` and `to`; `one_way` goes with `from` and `to` only";
                return Err(self.error(table, problem));
            }
        };
        Ok(Partition { separation, schedule })
    }

    /// Converts a partition's schedule: when it starts, how long it lasts, and how often it repeats.
    fn schedule(&self, table: &str, text: &PartitionText) -> Result<Cut, ProfileError> {
        let start = text.start.0;
        let length = match (text.end, text.length) {
            (Some(Time(end)), None) => end.checked_sub(start).unwrap_or_default(),
            (None, Some(Time(length))) => length,
            _ => return Err(self.error(table, "needs either `for` or `end`, not both")),
        };
        if length.is_zero() {
            return Err(self.error(table, "ends before it starts"));
        }
        let every = text.every.map(|Time(every)| every);
        if every.is_some_and(|every| every <= length) {
            let problem = "must be longer than the partition lasts, or it never heals";
            return Err(self.error(format!("{table}.every"), problem));
        }
        if start.max(length).max(every.unwrap_or_default()) > SCHEDULE_TIME_MAX {
            return Err(self.error(table, "times are limited to a day"));
        }
        Ok(Cut { start, length, every })
    }
}

impl NodeRange {
    /// Parses a set of nodes that needs no `[groups]` table: `3`, `0-4`, `5-`, `even`, `odd`, `*`.
    pub(super) fn parse(selector: &str) -> Option<Self> {
        match selector {
            "*" => return Some(Self::Span { first: 0, last: usize::MAX }),
            "even" => return Some(Self::Even),
            "odd" => return Some(Self::Odd),
            _ => {}
        }
        let number = |digits: &str| digits.trim().parse::<usize>().ok().filter(|n| *n < NODES_MAX);
        match selector.split_once('-') {
            None => number(selector).map(|node| Self::Span { first: node, last: node }),
            Some((first, "")) => number(first).map(|first| Self::Span { first, last: usize::MAX }),
            Some((first, last)) => {
                let (first, last) = (number(first)?, number(last)?);
                (first <= last).then_some(Self::Span { first, last })
            }
        }
    }
}

/// A span of time with its unit.
#[derive(Clone, Copy)]
struct Time(Duration);

/// A probability from 0 to 1, written as a percentage.
#[derive(Clone, Copy)]
struct Percent(f64);

/// Bytes per second, written in bits per second; `None` is without limit.
#[derive(Clone, Copy)]
struct Rate(Option<NonZeroU64>);

/// A set of nodes as written: ranges and group names, not yet resolved.
struct NodesText(Vec<String>);

/// Deserializes `down`, which is one node failure or a list of them.
fn deserialize_faults<'de, D: Deserializer<'de>>(source: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a fault such as \"primary@1s\", or a list of them")]
    enum Faults {
        One(String),
        Several(Vec<String>),
    }
    Ok(match Faults::deserialize(source)? {
        Faults::One(fault) => vec![fault],
        Faults::Several(all) => all,
    })
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let form = "a time with its unit in quotes, such as \"250us\", \"1.5ms\" or \"2s\"";
        deserialize_string_with(source, form, |text| parse_duration(text).ok().map(Self))
    }
}

impl<'de> Deserialize<'de> for Percent {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let form = "a percentage in quotes from \"0%\" to \"100%\", such as \"0.5%\"";
        deserialize_string_with(source, form, |text| {
            let share = text.trim().strip_suffix('%')?.trim().parse::<f64>().ok()?;
            (0.0..=100.0).contains(&share).then_some(Self(share / 100.0))
        })
    }
}

impl<'de> Deserialize<'de> for Rate {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        let form = "a rate in quotes from \"1 kbit/s\" to \"1000 Gbit/s\", such as \
                    \"100 Mbit/s\", or \"unlimited\"";
        deserialize_string_with(source, form, |text| {
            if text.trim().eq_ignore_ascii_case("unlimited") {
                return Some(Self(None));
            }
            // A capital B means bytes in "MBps" and "MB/s", so those stay errors.
            let units = ["bit/s", "Bit/s", "bits/s", "bit", "Bit", "bps", "b/s"];
            let text = units.iter().find_map(|unit| text.trim().strip_suffix(unit))?;
            let (digits, factor) = match text.char_indices().next_back()? {
                (prefix_start, 'k' | 'K') => (&text[..prefix_start], 1e3),
                (prefix_start, 'M' | 'm') => (&text[..prefix_start], 1e6),
                (prefix_start, 'G' | 'g') => (&text[..prefix_start], 1e9),
                _ => (text, 1.0),
            };
            let bytes = digits.trim().parse::<f64>().ok()? * factor / 8.0;
            let allowed = BANDWIDTH_MIN as f64..=BANDWIDTH_MAX as f64;
            allowed.contains(&bytes).then(|| Self(NonZeroU64::new(bytes as u64)))
        })
    }
}

/// Deserializes a string and parses it with `read`. On failure, the error describes the expected `form`.
fn deserialize_string_with<'de, D: Deserializer<'de>, T>(
    source: D,
    form: &'static str,
    read: impl Fn(&str) -> Option<T>,
) -> Result<T, D::Error> {
    struct Parser<F>(&'static str, F);

    impl<T, F: Fn(&str) -> Option<T>> Visitor<'_> for Parser<F> {
        type Value = T;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
            (self.1)(text).ok_or_else(|| E::invalid_value(de::Unexpected::Str(text), &self))
        }
    }

    source.deserialize_any(Parser(form, read))
}

impl<'de> Deserialize<'de> for NodesText {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        struct NodesVisitor;

        impl<'de> Visitor<'de> for NodesVisitor {
            type Value = NodesText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(
                    "nodes: a number, \"0-4\", \"5-\", \"even\", \"odd\", \"*\", a group's name, \
                     or a list of these",
                )
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<NodesText, E> {
                Ok(NodesText(vec![number.to_string()]))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<NodesText, E> {
                Ok(NodesText(vec![text.to_owned()]))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<NodesText, A::Error> {
                let mut selectors = Vec::new();
                while let Some(selector) = list.next_element::<NodeSelector>()? {
                    selectors.push(selector.0);
                }
                Ok(NodesText(selectors))
            }
        }

        source.deserialize_any(NodesVisitor)
    }
}

/// One element of a list of nodes: a number or a string, but not another list.
struct NodeSelector(String);

impl<'de> Deserialize<'de> for NodeSelector {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "a node's number, or a set of nodes in quotes")]
        enum Either {
            Number(u32),
            Text(String),
        }
        Ok(Self(match Either::deserialize(source)? {
            Either::Number(number) => number.to_string(),
            Either::Text(selector) => selector,
        }))
    }
}
