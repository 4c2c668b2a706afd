//! Network profiles: small TOML files that describe the links of an emulated network.
//!
//! ```toml
//! description = "Two rooms with a thin cable between them."
//! nodes = 6                         # cluster size, if the user names none
//! edges = [[0, "1-2"], [2, "3-5"]]  # gossip topology; a full mesh by default
//! medium = "50 Mbit/s"              # shared by all links
//! wireless = "downstairs"           # or only by these nodes, behind an access point
//! port = "1 Gbit/s"                 # a node's send rate, over all its links
//! down = ["primary@1s+2s"]          # node failures in a comparison: node@start+length
//!
//! [addresses]                       # node addresses, if each node is a separate process
//! 0 = "10.0.0.1:7400"
//!
//! [groups]                          # names for sets of nodes
//! upstairs = "0-2"
//! downstairs = "3-5"
//!
//! [ports]                           # nodes with another send rate
//! downstairs = "100 Mbit/s"
//!
//! [downlinks]                       # a node's receive rate, over all its links
//! 5 = "10 Mbit/s"
//!
//! [default]                         # every link, unless overridden below
//! latency = "300us"                 # one way, mean
//! jitter = "50us"                   # latency ± jitter
//! loss = "0.1%"                     # also: duplicate, reorder
//! bandwidth = "1 Gbit/s"            # or "unlimited"
//! queue = "100ms"                   # longest wait in front of a full link
//!
//! [[link]]                          # later tables win, key by key
//! from = "upstairs"
//! to = "downstairs"
//! bandwidth = "10 Mbit/s"           # both directions, unless `one_way = true`
//!
//! [[partition]]
//! groups = ["upstairs", "downstairs"]
//! start = "2s"
//! for = "3s"                        # or `end = "5s"`; `every = "20s"` repeats it
//! ```
//!
//! If each of the `nodes` has a group of its own, such as `ada = 0`, those are the nodes' names.
//!
//! Nodes are numbered from 0. A set of nodes is a number, `"2"`, `"0-4"`, `"5-"`, `"even"`, `"odd"`, `"*"`, the name of
//! a group, or a list of these.
//!
//! A partition has one of two forms. With `groups`, it separates two nodes if each is in a group but no group has both.
//! A node in two groups can thus talk to both, and a node in none to all. With `from` and `to`, it cuts the links
//! between those nodes, in both directions unless `one_way = true`.
//!
//! This module only parses text; higher layers read the files. Unknown keys, impossible values and contradictions are
//! refused with the key or the line, and what would have been allowed. Probabilities are percentages in quotes, because
//! a bare `0.5` reads as a half to one person and as half a percent to the next.
//!
//! Not supported: profiles that include other profiles, and links that change other than by being cut.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

mod bottlenecks;
mod fault;
mod file;
mod link;
mod nodes;
mod ports;
pub(crate) mod topology;

pub(crate) use bottlenecks::SharedBottlenecks;
pub(crate) use fault::Fault;
pub use link::{Cut, DropReason, Fate, Link, LinkState, QUEUE_WAIT_DEFAULT};
use nodes::{NodeRange, Nodes};
pub(crate) use ports::Ports;

/// The profiles compiled into the program, so that `--profile lan` works anywhere.
const BUILTIN: [(&str, &str); 10] = [
    ("loopback", include_str!("../../../netconfig/loopback.toml")),
    ("lan", include_str!("../../../netconfig/lan.toml")),
    ("wifi", include_str!("../../../netconfig/wifi.toml")),
    ("wan", include_str!("../../../netconfig/wan.toml")),
    ("lossy", include_str!("../../../netconfig/lossy.toml")),
    ("split", include_str!("../../../netconfig/split.toml")),
    ("primary", include_str!("../../../netconfig/primary.toml")),
    ("glomers", include_str!("../../../netconfig/glomers.toml")),
    ("narrow", include_str!("../../../netconfig/narrow.toml")),
    ("office", include_str!("../../../netconfig/office.toml")),
];

/// A network: its default link, the links that differ, and when which of them are cut.
#[derive(Clone, Debug)]
pub struct Profile {
    name: String,
    description: String,
    /// A hash of the file's keys and values, without the description. Reports store it, so it must not change between
    /// releases.
    pub(crate) hash: u64,
    nodes: Option<usize>,
    addresses: BTreeMap<SocketAddr, usize>,
    default: Arc<Link>,
    overrides: Vec<Override>,
    partitions: Vec<Partition>,
    /// The gossip topology; empty for a full mesh.
    edges: Vec<LinkSelector>,
    /// The bandwidth that all links share, in bytes per second.
    pub(crate) medium: Option<std::num::NonZeroU64>,
    /// The nodes that are behind an access point, if only these use `medium`. With `None`, every packet between any two
    /// nodes crosses the medium once.
    wireless: Option<Nodes>,
    /// Each node's send rate, over all its links.
    pub(crate) ports: Ports,
    /// Each node's receive rate, over all its links.
    pub(crate) downlinks: Ports,
    /// The scheduled node failures of the key `down`.
    pub(crate) faults: Vec<Fault>,
    /// See `Profile::member_names`.
    member_names: Vec<String>,
}

/// Why a profile could not be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProfileError {
    /// The text is not TOML, or a key or the form of a value is not known.
    #[error("profile {profile:?}: {problem}")]
    Syntax {
        /// The profile's name or path.
        profile: String,
        /// What is wrong, with line, column and what was expected.
        problem: String,
    },
    /// The keys are known, but their values are out of range or contradict each other.
    #[error("profile {profile:?}, key `{key}`: {problem}")]
    Value {
        /// The profile's name or path.
        profile: String,
        /// The key, prefixed with its table.
        key: String,
        /// What is wrong and what is allowed.
        problem: String,
    },
    /// No built-in profile has this name.
    #[error(
        "there is no profile {name:?}; built in are {}; a path that ends in .toml works as well",
        Profile::builtin_names().collect::<Vec<_>>().join(", ")
    )]
    Unknown {
        /// The name asked for.
        name: String,
    },
}

/// Links that differ from the default: `change` lists what differs.
#[derive(Clone, Debug)]
struct Override {
    links: LinkSelector,
    change: LinkChange,
}

/// Selects the links between two sets of nodes.
#[derive(Clone, Debug)]
struct LinkSelector {
    from: Nodes,
    to: Nodes,
    one_way: bool,
}

/// The link settings that one TOML table sets. For `bandwidth`, `Some(None)` means unlimited.
#[derive(Clone, Copy, Debug, Default)]
struct LinkChange {
    latency: Option<Duration>,
    jitter: Option<Duration>,
    loss: Option<f64>,
    duplicate: Option<f64>,
    reorder: Option<f64>,
    bandwidth: Option<Option<std::num::NonZeroU64>>,
    queue: Option<Duration>,
}

/// A `[[partition]]` table: which links are cut, and when.
#[derive(Clone, Debug)]
struct Partition {
    separation: Separation,
    schedule: Cut,
}

/// The nodes that a partition separates.
#[derive(Clone, Debug)]
enum Separation {
    Groups(Vec<Nodes>),
    Links(LinkSelector),
}

impl Profile {
    /// Parses a profile. `name` is its name or path, for errors and reports.
    ///
    /// # Errors
    /// When the text is not TOML, has unknown keys, or values that are impossible. The error names the profile, the key
    /// or line, and what is allowed. The profile's author must fix it.
    pub fn parse(name: &str, text: &str) -> Result<Self, ProfileError> {
        file::parse(name, text)
    }

    /// The built-in profile of this name.
    ///
    /// # Errors
    /// [`ProfileError::Unknown`], which lists the valid names.
    pub fn builtin(name: &str) -> Result<Self, ProfileError> {
        let (name, text) = BUILTIN
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name.trim()))
            .ok_or_else(|| ProfileError::Unknown { name: name.to_owned() })?;
        Self::parse(name, text)
    }

    /// The names of all built-in profiles.
    pub fn builtin_names() -> impl Iterator<Item = &'static str> {
        BUILTIN.iter().map(|(name, _)| *name)
    }

    /// Returns the profile's built-in name or path.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the profile's one-sentence description.
    pub fn description(&self) -> &str {
        &self.description
    }

    /// The cluster size that this profile is meant for, if it says so.
    pub fn nodes(&self) -> Option<usize> {
        self.nodes
    }

    /// Returns the node number of each address. Nodes that run as separate processes have no other way to learn the
    /// numbers.
    pub fn addresses(&self) -> &BTreeMap<SocketAddr, usize> {
        &self.addresses
    }

    /// Returns the name of each of the profile's `nodes`, if it has a group for each of them alone, as a profile of `link
    /// test` does. Otherwise the list is empty.
    pub(crate) fn member_names(&self) -> &[String] {
        &self.member_names
    }

    /// Returns a node's name among the `member_names`, or else `prefix` and its number from 1.
    pub(crate) fn node_name(&self, node: usize, prefix: &str) -> String {
        self.member_names.get(node).cloned().unwrap_or_else(|| {
            let mut name = format!("{prefix}{}", node + 1);
            while self.member_names.contains(&name) {
                name.push('+');
            }
            name
        })
    }

    /// Returns how often a packet crosses the medium, on average over the links of a cluster of `nodes`.
    pub(crate) fn mean_crossings(&self, nodes: usize) -> f64 {
        self.wireless.as_ref().map_or(1.0, |wireless| {
            2.0 * (0..nodes).filter(|node| wireless.contains(*node)).count() as f64 / nodes as f64
        })
    }

    /// Returns the schedule of each partition.
    pub(crate) fn cuts(&self) -> impl Iterator<Item = Cut> {
        self.partitions.iter().map(|partition| partition.schedule)
    }

    /// When links are cut for the first time, if ever.
    pub fn first_cut(&self) -> Option<Duration> {
        self.cuts().map(|cut| cut.start).min()
    }

    /// Whether it changes nothing on any link, so that emulation can be left out altogether.
    pub fn is_transparent(&self) -> bool {
        self.default.is_transparent()
            && self.overrides.is_empty()
            && self.partitions.is_empty()
            && self.medium.is_none()
            && self.ports.lowest().or(self.downlinks.lowest()).is_none()
    }

    /// Returns the link that applies without an override, and to an unknown node.
    pub fn default_link(&self) -> Arc<Link> {
        Arc::clone(&self.default)
    }

    /// Returns the link from node `from` to node `to`. Nodes are numbered from 0. All links without overrides or cuts
    /// share one value.
    pub fn link(&self, from: usize, to: usize) -> Arc<Link> {
        let mut link = None;
        for rule in self.overrides.iter().filter(|rule| rule.links.contains(from, to)) {
            rule.change.apply(link.get_or_insert_with(|| (*self.default).clone()));
        }
        for partition in self.partitions.iter().filter(|it| it.separation.separates(from, to)) {
            link.get_or_insert_with(|| (*self.default).clone()).cuts.push(partition.schedule);
        }
        link.map_or_else(|| Arc::clone(&self.default), Arc::new)
    }

    /// The same network, with this probability of loss on every link.
    pub(crate) fn with_loss(&self, loss: f64) -> Self {
        let mut profile =
            Self { default: Arc::new(Link { loss, ..(*self.default).clone() }), ..self.clone() };
        profile.overrides.iter_mut().for_each(|rule| rule.change.loss = None);
        profile
    }

    /// The same network with the partitions of `other`, unless it has its own.
    pub(crate) fn or_partitions_of(&self, other: &Self) -> Self {
        let partitions =
            if self.partitions.is_empty() { &other.partitions } else { &self.partitions };
        Self { partitions: partitions.clone(), ..self.clone() }
    }

    /// Whether a name already denotes a set of nodes, so that no group may use it.
    pub(crate) fn is_reserved(name: &str) -> bool {
        NodeRange::parse(name).is_some()
    }

    /// Returns a new rate limiter for all packets that `node` sends, if its send rate is limited.
    pub(crate) fn uplink_limiter(&self, node: usize) -> Option<LinkState> {
        self.ports.rate(node).map(|rate| LinkState::rate_limiter(rate, self.default.queue))
    }

    /// Returns the highest node number that an edge, link, rate or partition names.
    pub(crate) fn highest_node(&self) -> Option<usize> {
        let in_partitions = self.partitions.iter().map(|partition| match &partition.separation {
            Separation::Groups(groups) => groups.iter().filter_map(Nodes::highest_node).max(),
            Separation::Links(ends) => ends.highest_node(),
        });
        let ends = self.overrides.iter().map(|it| &it.links).chain(&self.edges);
        ends.map(LinkSelector::highest_node)
            .chain(in_partitions)
            .chain([self.ports.highest_node(), self.downlinks.highest_node()])
            .max()?
    }

    /// Returns the latency that all links have, or `None` if any override sets a latency.
    pub(crate) fn common_latency(&self) -> Option<Duration> {
        self.overrides.iter().all(|it| it.change.latency.is_none()).then_some(self.default.latency)
    }

    /// When the last cut ends, counted from the start of the run; `None` if one repeats for ever,
    /// and zero if there are none.
    pub fn quiet_from(&self) -> Option<Duration> {
        self.partitions
            .iter()
            .map(|partition| {
                partition
                    .schedule
                    .every
                    .is_none()
                    .then(|| partition.schedule.start.saturating_add(partition.schedule.length))
            })
            .try_fold(Duration::ZERO, |latest, end| Some(latest.max(end?)))
    }
}

impl LinkSelector {
    fn highest_node(&self) -> Option<usize> {
        self.from.highest_node().max(self.to.highest_node())
    }

    /// Whether the direction from node `from` to node `to` is selected.
    fn contains(&self, from: usize, to: usize) -> bool {
        let forward = self.from.contains(from) && self.to.contains(to);
        let back = self.from.contains(to) && self.to.contains(from);
        forward || (back && !self.one_way)
    }
}

impl Separation {
    fn separates(&self, from: usize, to: usize) -> bool {
        match self {
            Self::Links(ends) => ends.contains(from, to),
            Self::Groups(groups) => {
                let grouped = |node| groups.iter().any(|group| group.contains(node));
                let together =
                    groups.iter().any(|group| group.contains(from) && group.contains(to));
                grouped(from) && grouped(to) && !together
            }
        }
    }
}

impl LinkChange {
    fn apply(&self, link: &mut Link) {
        link.latency = self.latency.unwrap_or(link.latency);
        link.jitter = self.jitter.unwrap_or(link.jitter);
        link.loss = self.loss.unwrap_or(link.loss);
        link.duplicate = self.duplicate.unwrap_or(link.duplicate);
        link.reorder = self.reorder.unwrap_or(link.reorder);
        link.bandwidth = self.bandwidth.unwrap_or(link.bandwidth);
        link.queue = self.queue.unwrap_or(link.queue);
    }
}

/// Names for sets of nodes, from the `[groups]` table.
type Groups = BTreeMap<String, Vec<NodeRange>>;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn parse(text: &str) -> Profile {
        Profile::parse("test.toml", &format!("description = 'test'\n{text}")).unwrap()
    }

    fn refusal(text: &str) -> String {
        let text = format!("description = 'test'\n{text}");
        Profile::parse("test.toml", &text).unwrap_err().to_string()
    }

    #[test]
    fn every_builtin_profile_parses_and_has_a_description() {
        for name in Profile::builtin_names() {
            let profile = Profile::builtin(name).unwrap();
            assert_eq!(profile.name(), name);
            assert!(!profile.description().is_empty(), "{name} has a description");
            assert_eq!(profile.is_transparent(), name == "loopback", "{name}");
        }
        let glomers = Profile::builtin("glomers").unwrap();
        assert_eq!(glomers.nodes(), Some(25));
        assert_eq!(glomers.link(3, 24).latency, 100 * MS);
        assert_eq!(glomers.quiet_from(), Some(Duration::ZERO));
    }

    #[test]
    fn the_error_for_an_unknown_profile_lists_the_builtin_ones() {
        let text = Profile::builtin("mars").unwrap_err().to_string();
        for fragment in
            ["mars", "loopback, lan, wifi, wan, lossy, split, primary, glomers", ".toml"]
        {
            assert!(text.contains(fragment), "{text}");
        }
    }

    #[test]
    fn split_separates_even_from_odd_nodes_and_heals() {
        let split = Profile::builtin("split").unwrap();
        let cut = |from, to, ms: u32| split.link(from, to).is_cut(ms * MS);
        assert!(!cut(0, 1, 999) && cut(0, 1, 1000) && cut(1, 0, 3999) && !cut(0, 1, 4000));
        assert!(!cut(0, 2, 2000) && !cut(1, 3, 2000) && cut(4, 3, 2000));
        assert!(cut(0, 1, 11_500), "it comes back every ten seconds");
        assert_eq!(split.quiet_from(), None);
    }

    #[test]
    fn later_tables_win_key_by_key_and_one_way_means_one_way() {
        let profile = parse(
            "[groups]\nfar = [2, '5-6']\n\
             [default]\nlatency = '10ms'\nloss = '1%'\nbandwidth = '8 Mbit/s'\n\
             [[link]]\nfrom = '*'\nto = 'far'\nlatency = '50ms'\n\
             [[link]]\nfrom = 0\nto = 'far'\none_way = true\nloss = '0%'\nbandwidth = 'unlimited'",
        );
        let (there, back, near) = (profile.link(0, 5), profile.link(5, 0), profile.link(0, 1));
        assert_eq!((there.latency, there.loss, there.bandwidth), (50 * MS, 0.0, None));
        assert_eq!((back.latency, back.loss), (50 * MS, 0.01));
        assert_eq!((near.latency, near.bandwidth.map(u64::from)), (10 * MS, Some(1_000_000)));
        assert!(Arc::ptr_eq(&near, &profile.default_link()), "ordinary links share one value");
    }

    #[test]
    fn a_node_in_two_groups_bridges_them_and_one_in_none_talks_to_all() {
        let profile = parse(
            "[[partition]]\ngroups = ['0-1', '1-2']\nstart = '1s'\nend = '3s'\n\
             [[partition]]\nfrom = 7\nto = 8\none_way = true\nstart = '5s'\nfor = '1s'",
        );
        let cut = |from, to| profile.link(from, to).is_cut(2000 * MS);
        assert!(cut(0, 2) && cut(2, 0));
        assert!(!cut(0, 1) && !cut(1, 2) && !cut(0, 3) && !cut(3, 2));
        assert!(profile.link(7, 8).is_cut(5500 * MS) && !profile.link(8, 7).is_cut(5500 * MS));
        assert_eq!(profile.quiet_from(), Some(6000 * MS));
    }

    #[test]
    fn a_node_has_the_lowest_send_rate_that_names_it_or_else_the_default() {
        let profile = parse(
            "port = '8 kbit/s'\n[groups]\nold = [2, 3]\n\
             [ports]\n1-2 = 'unlimited'\nold = '24 kbit/s'\n3 = '16 kbit/s'",
        );
        let rates = [0, 1, 2, 3].map(|node| profile.ports.rate(node).map(u64::from));
        assert_eq!(rates, [Some(1_000), None, Some(3_000), Some(2_000)]);
        assert!(!profile.is_transparent() && profile.highest_node() == Some(3));
    }

    #[test]
    fn nodes_have_names_only_if_each_has_a_group_of_its_own() {
        let saved = parse(
            "nodes = 2\n[groups]\nn3 = 0\n'member even' = 1\n'group 1' = [0, '2-']\n'group 2' = [1]\n\
            [[link]]\nfrom = 'group 1'\nto = 'group 2'",
        );
        assert_eq!(
            [0, 1, 2, 3].map(|node| saved.node_name(node, "n")),
            ["n3", "even", "n3+", "n4"]
        );
        assert_eq!(saved.highest_node(), Some(1));
        assert!(parse("nodes = 2\ngroups.far = 1").member_names().is_empty());
    }

    /// Each mistake is refused with the file, the key or line, and what would be allowed.
    #[test]
    fn mistakes_are_explained() {
        let cases: [(&str, &[&str]); 18] = [
            ("port = 7400", &["line 2", "a rate in quotes"]),
            ("[ports]\nmoon = '1 Mbit/s'", &["`ports.moon`", "even"]),
            ("delay = '1ms'", &["delay", "line 2", "nodes", "partition"]),
            ("[default]\nlatancy = '1ms'", &["latancy", "line 3", "latency", "bandwidth"]),
            ("[default]\nlatency = 5", &["line 3", "a time with its unit", "1.5ms"]),
            ("[default]\nlatency = '5 parsecs'", &["line 3", "a time with its unit"]),
            ("[default]\nlatency = '20min'", &["`default.latency`", "at most 1m"]),
            ("[default]\nloss = 0.5", &["line 3", "a percentage in quotes"]),
            ("[default]\nloss = '101%'", &["line 3", "a percentage in quotes"]),
            ("[default]\nloss = 'NaN%'", &["line 3", "a percentage in quotes"]),
            ("[default]\nbandwidth = '5 MB/s'", &["line 3", "Mbit/s", "unlimited"]),
            ("[default]\nlatency='1ms'\njitter = '2ms'", &["`default.jitter`", "at most the"]),
            ("[[link]]\nfrom = 0\nto = 'moon'", &["`link[0].to`", "moon", "even"]),
            ("[[link]]\nfrom = 0\nto = 1\njitter = '2ms'", &["`link[0].jitter`"]),
            ("[[partition]]\nstart = '1s'\nfor = '1s'", &["`partition[0]`", "groups", "from"]),
            ("[[partition]]\nfrom=0\nto=1\nstart='1s'", &["`partition[0]`", "`for` or `end`"]),
            ("[[partition]]\nfrom=0\nto=1\nstart='2s'\nend='1s'", &["ends before it starts"]),
            ("nodes = 0", &["`nodes`", "from 1 to"]),
        ];
        for (text, fragments) in cases {
            let refusal = refusal(text);
            assert!(refusal.contains("test.toml"), "{refusal}");
            for fragment in fragments {
                assert!(
                    refusal.contains(fragment),
                    "{text:?} should mention {fragment:?}: {refusal}"
                );
            }
        }
    }

    #[test]
    fn groups_cannot_multiply_into_gigabytes() {
        let [group, uses] = ["1,", "'g',"].map(|it| it.repeat(20_000));
        let text = format!("groups.g = [{group}]\nlink = [{{ from = [{uses}], to = 0 }}]");
        assert!(refusal(&text).contains("use ranges"));
    }

    #[test]
    fn an_address_belongs_to_one_node() {
        let profile = parse("[addresses]\n1 = '127.0.0.1:1'\n10 = '[::1]:1'");
        assert_eq!(profile.addresses().get(&"[::1]:1".parse().unwrap()), Some(&10));
        assert!(profile.is_transparent(), "it says nothing of any link");
        let twice = refusal("[addresses]\n1 = '127.0.0.1:1'\n2 = '127.0.0.1:1'");
        assert!(twice.contains("addresses.2") && twice.contains("assigned to node 1"), "{twice}");
        for number in ["even", "-1", "10000"] {
            let odd = refusal(&format!("[addresses]\n{number} = '127.0.0.1:1'"));
            assert!(odd.contains(&format!("addresses.{number}")), "{odd}");
        }
    }

    #[test]
    fn a_partition_that_never_heals_is_refused() {
        let text = refusal("[[partition]]\nfrom=0\nto=1\nstart='1s'\nfor='2s'\nevery='2s'");
        assert!(text.contains("partition[0].every") && text.contains("heals"), "{text}");
    }

    proptest! {
        /// No input makes the parser panic.
        #[test]
        fn any_text_is_read_or_refused(text in "[a-z0-9=\\[\\]\"'%.\n -]{0,200}") {
            if let Err(error) = Profile::parse("noise.toml", &text) {
                prop_assert!(error.to_string().contains("noise.toml"));
            }
        }

        /// A one-way `from`/`to` rule applies to exactly the pairs that it names.
        #[test]
        fn one_way_rules_apply_only_to_the_named_pairs(a in 0usize..9, b in 0usize..9, x in 0usize..9, y in 0usize..9) {
            let profile = parse(&format!(
                "[[link]]\nfrom = {a}\nto = {b}\none_way = true\nlatency = '7ms'"
            ));
            let rule = profile.link(x, y).latency == 7 * MS;
            prop_assert_eq!(rule, (x, y) == (a, b));
        }
    }
}
