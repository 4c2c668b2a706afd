//! Generates the scenarios `laptops` and `laptops-losses` of `quorumor simulate`.
//!
//! The cluster (`CheckedLan`) has 3 *servers* and some *laptops*. Each node is at a numbered location, and reaches only
//! the nodes at the same one. The servers stay in the `OFFICE`, while the laptops go to other locations and return. In
//! a *run*, clients send random commands, laptops come and go, nodes restart and the mode is switched.
//!
//! The seed also selects the settings:
//! - Odd seeds use the default backlog and timers, and switch the mode while laptops are away.
//! - Even seeds vary the clock, the backlog's size and the size of a delta's chunks, and retire absent members within
//!   seconds. About a third of them switch the mode. Those without shards also restore old data directories.
//! - About one seed in 4 has shards, and one in 16 stores its data without the `MergeRules`.
//!
//! `tests/sweeps/returns.rs` runs particular seeds that reach rare cases. They would no longer reach them if the
//! sequence of random draws changed, so it must stay as it is.

use std::time::Duration;

use super::command::{Action, Type};
use super::lan::{CheckedLan, Conditions, HOME, LONG_WAIT, OFFICE, PURGE_WAIT, SECOND, SERVERS};
use super::oracle::Coverage;
use super::redis::SentCommand;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::flush::AT_ONCE_MAX;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::config::Durability;
use crate::protocol::model::database::Database;
use crate::protocol::model::level::LEVEL_MERGE_RULES;
use crate::protocol::state::clock::Clock;
use crate::protocol::wire::record::Append;
use crate::sim::plan::Act;
use crate::sim::story::Story;
use crate::sim::trial::Verdict;

pub(crate) const SCENARIOS: [Scenario; 2] = [Scenario::Merges, Scenario::Losses];

/// The number of turns in a run. A *turn* is one random action, such as some requests, a restart or a wait.
const TURN_COUNT: usize = 50;

/// In `Scenario::Losses`, clients move on to new keys after this many turns. A key that has had one conflict is never
/// checked for lost data again, so with fixed names there would soon be nothing left to check.
const TURNS_PER_KEY_SUFFIX: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scenario {
    /// Only commands that the model of the merge rules (`model`) supports, so that it can predict every reply.
    Merges,
    /// Also `SET NX` and `EX`, `RENAME`, flushes, a second database, `Durability::Interval`, and switches by restarts
    /// with another `--consistency`. The model of the merge rules is not used; `losses` checks that no data is lost
    /// silently.
    Losses,
}

impl Scenario {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Merges => "laptops",
            Self::Losses => "laptops-losses",
        }
    }

    pub(crate) fn about(self) -> &'static str {
        match self {
            Self::Merges => {
                "laptops write offline and return across mode switches; a model checks replies, data and progress"
            }
            Self::Losses => {
                "the same with more commands and settings; what one Redis would keep is kept, or is a conflict"
            }
        }
    }
}

/// Performs one run, and appends its trace to `story` if given. `node_count` counts servers and laptops together. There
/// is always at least one laptop.
pub(crate) fn run(
    scenario: Scenario,
    seed: u64,
    node_count: Option<usize>,
    story: Option<&mut Story>,
) -> (Verdict, Coverage) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let laptop_count = node_count.map_or(2, |it| it.saturating_sub(SERVERS).max(1));
    let replicas = if rng.bool() && laptop_count > 1 { 5 } else { 3 };
    let layout = Layout::new(2, replicas).ok().filter(|_| rng.u8(..4) == 0);
    let mut conditions =
        Conditions { seed, laptop_count, layout, scenario, ..Conditions::default() };
    if seed % 16 == 9 {
        conditions.level = LEVEL_MERGE_RULES - 1;
    }
    let has_default_settings = seed % 2 == 1;
    if !has_default_settings {
        conditions = Conditions {
            clock: [Clock::Lamport, Clock::Hybrid][rng.usize(..2)],
            backlog_size: [None, None, Some(0), Some(0), Some(1_000), Some(4_000)][rng.usize(..6)],
            chunk_bytes: [200, conditions.chunk_bytes][rng.usize(..2)],
            decides_locally: rng.bool(),
            has_short_timers: true,
            ..conditions
        };
    }
    let switches_mode = has_default_settings || rng.u8(..3) == 0;
    if scenario == Scenario::Losses {
        conditions.durability =
            if rng.u8(..4) == 0 { Durability::Always } else { Durability::Interval };
        conditions.switches_by_flag = rng.bool();
    }
    let mut driver = Driver {
        scenario,
        key_suffix: 0,
        lan: CheckedLan::new(conditions),
        node_count: SERVERS + laptop_count,
        switches_mode,
        may_split: !has_default_settings && layout.is_none() && rng.u8(..4) == 0,
        may_restore: !has_default_settings && layout.is_none(),
        backup: None,
        copied_laptop: None,
        value_counter: 0,
        rng,
    };
    driver.run();
    driver.lan.check_and_end_split();
    if let Some(story) = story {
        driver.lan.oracle.trace.iter().for_each(|(at, _, line)| story.write_line(*at, line));
    }
    (driver.lan.result(), driver.lan.coverage())
}

/// Draws the actions of a run, and performs them on the cluster.
struct Driver {
    scenario: Scenario,
    /// The number in the names of new keys.
    key_suffix: usize,
    lan: CheckedLan,
    rng: fastrand::Rng,
    node_count: usize,
    switches_mode: bool,
    /// Whether a laptop that is away may retire the servers. With `--consistency strong`, the laptops can then start a
    /// second strong cluster, which never merges with the first.
    may_split: bool,
    /// Whether backups and copies of data directories are restored.
    may_restore: bool,
    /// A backup that was taken and is not restored yet.
    backup: Option<Append>,
    /// The laptop whose data directory was copied and is not rolled back yet.
    copied_laptop: Option<usize>,
    /// Rises with each command, so that each written string, hash value and list element is unique.
    value_counter: usize,
}

impl Driver {
    fn run(&mut self) {
        self.send_requests(0, 15);
        let first_switch_turn = self.rng.usize(..TURN_COUNT / 2);
        for turn in 0..TURN_COUNT {
            if self.switches_mode && turn == first_switch_turn {
                self.leave_together();
                self.toggle_mode();
            }
            self.key_suffix = turn / TURNS_PER_KEY_SUFFIX;
            self.take_turn();
            if self.lan.is_split {
                return;
            }
        }
        self.come_back(&Vec::from_iter(SERVERS..self.node_count));
        self.lan.rejoin_and_check();
        // The merged data must survive tombstone collection and a restart.
        self.lan.advance(LONG_WAIT / 2);
        (0..self.node_count).for_each(|node| self.lan.restart(node));
        self.lan.rejoin_and_check();
    }

    /// Performs one random action. The more numbers an arm of the `match` has, the more likely its action is.
    fn take_turn(&mut self) {
        let (node, laptop) =
            (self.rng.usize(..self.node_count), self.rng.usize(SERVERS..self.node_count));
        let location = self.lan.locations[laptop];
        match self.rng.u8(..40) {
            0..10 => self.send_requests(node, 6),
            10..17 => self.send_requests(laptop, 6),
            17..20 => self.lan.move_to(&[laptop], self.rng.u8(HOME..HOME + 2)),
            20 => self.leave_together(),
            21..25 if location != OFFICE => {
                let laptops_there =
                    (SERVERS..self.node_count).filter(|it| self.lan.locations[*it] == location);
                let laptops = if self.rng.bool() { laptops_there.collect() } else { vec![laptop] };
                self.come_back(&laptops);
                // The returning laptop is now merging its data with the office's. Sometimes interrupt that: the laptop
                // leaves again, or a node restarts.
                match self.rng.u8(..6) {
                    0 | 1 => self.lan.move_to(&[laptop], location),
                    2 => self.lan.restart(laptop),
                    3 => self.lan.restart(node),
                    _ => {}
                }
            }
            25 | 26 => self.lan.restart(node),
            27..31 => self.lan.advance(SECOND * self.rng.u32(..4)),
            31..34 => self.lan.advance(if self.rng.u8(..8) == 0 { PURGE_WAIT } else { LONG_WAIT }),
            34..37 if self.switches_mode => self.toggle_mode(),
            37 if self.may_split && location != OFFICE => {
                self.lan.advance(2 * SECOND);
                self.lan.retire_others(laptop);
            }
            // Take a backup, or start a new node from the one taken earlier. That node is the spare machine, whose
            // number follows the laptops'. It can be started only once.
            38 if self.may_restore
                && !self.switches_mode
                && self.lan.world.host(self.node_count).is_none() =>
            {
                match self.backup.take() {
                    None => self.backup = Some(self.lan.back_up(node)),
                    Some(backup) => self.lan.start_spare_from(&backup),
                }
            }
            39 if self.may_restore => self.copy_or_roll_back(laptop),
            _ => {}
        }
    }

    /// Switches to the other mode while requests are in flight at every node.
    fn toggle_mode(&mut self) {
        for node in 0..self.node_count {
            self.send_request(node, Duration::ZERO);
        }
        self.lan.switch_mode(if self.lan.mode == Mode::Strong {
            Mode::Eventual
        } else {
            Mode::Strong
        });
    }

    /// Moves all laptops to one location outside the office, and writes at each. Each laptop then also has the others'
    /// offline writes.
    fn leave_together(&mut self) {
        self.lan.move_to(&Vec::from_iter(SERVERS..self.node_count), HOME);
        self.lan.advance(2 * SECOND);
        (SERVERS..self.node_count).for_each(|laptop| self.send_requests(laptop, 8));
    }

    /// Moves laptops to the office, and sends requests to them and to other nodes while they merge their data. Returns
    /// after a random time, when the merge may still be running.
    fn come_back(&mut self, laptops: &[usize]) {
        self.lan.move_to(laptops, OFFICE);
        self.lan.await_link(laptops[0]);
        let pause_max_ms = [4, 30, 200][self.rng.usize(..3)];
        for _ in 0..self.rng.usize(..20) {
            let node = if self.rng.bool() { laptops[0] } else { self.rng.usize(..self.node_count) };
            self.send_request(node, Duration::ZERO);
            self.lan.advance(Duration::from_millis(self.rng.u64(..pause_max_ms)));
        }
    }

    /// The first call copies `laptop`'s data directory. The next call rolls that same laptop back to the copy. Before
    /// the rollback it lets the cluster converge, so that the other nodes have all writes that the copy lacks. If any
    /// node has orphans, a call neither copies nor rolls back, and drops an existing copy.
    fn copy_or_roll_back(&mut self, laptop: usize) {
        if self.copied_laptop.is_some() {
            self.lan.rejoin_and_check();
        }
        match self.copied_laptop.take() {
            _ if self.lan.orphan_count() > 0 => {}
            None => {
                self.lan.act(Act::Copy(laptop));
                self.copied_laptop = Some(laptop);
            }
            Some(laptop) => {
                // The other nodes keep no backlog for the old copy. They may have dropped tombstones that it lacks, so
                // tell the oracle to allow that.
                self.lan.oracle.may_forget_needed_state = true;
                // Shut down, replace the disk by the copy, and start.
                [Act::End, Act::BringBack, Act::Restart]
                    .into_iter()
                    .for_each(|act| self.lan.act(act(laptop)));
            }
        }
    }

    fn send_requests(&mut self, node: usize, count: usize) {
        (0..count).for_each(|_| self.send_request(node, SECOND / 20));
    }

    /// Sends a command or a transaction, and waits up to `timeout` for the reply.
    fn send_request(&mut self, node: usize, timeout: Duration) {
        match self.scenario {
            Scenario::Merges => self.send_modelled(node, timeout),
            Scenario::Losses => self.send_any(node, timeout),
        }
    }

    /// Sends commands that the model of the merge rules supports.
    fn send_modelled(&mut self, node: usize, timeout: Duration) {
        // The keys of a transaction share a hash tag, so that they are in one shard.
        let tag = self.rng.u8(..2);
        let count = self.draw_command_count();
        let (mut lines, mut family) = (Vec::<String>::new(), self.rng.usize(..FAMILIES.len()));
        for _ in 0..count {
            let key = format!("{}{{{tag}}}", FAMILIES[family].name);
            let may_pop = count == 1;
            let line = self.draw_command(&FAMILIES[family], &key, may_pop);
            // The checker learns a list element's position from the element's cell. If a transaction pushes an element
            // and then removes it, no such cell is written. So leave out a `SET` or `DEL` that follows a push. For the
            // same reason, `may_pop` is false in a transaction.
            let has_pushed = lines.iter().any(|it| matches!(Action::parse(it).1, Action::Push(..)));
            let (key, action) = Action::parse(&line);
            let removes_pushed = has_pushed && matches!(action, Action::Set(_) | Action::Delete);
            if !removes_pushed && self.lan.oracle.can_predict(&self.lan.world, key) {
                lines.push(line);
            }
            if self.rng.bool() {
                family = self.rng.usize(..FAMILIES.len());
            }
        }
        if !lines.is_empty() {
            self.lan.request_in_database(Database::DEFAULT, node, &lines.join("; "), timeout);
        }
    }

    /// Sends commands for `Scenario::Losses`, including some that the model of the merge rules lacks.
    fn send_any(&mut self, node: usize, timeout: Duration) {
        let database = Database::try_from(i64::from(self.rng.u8(..4) == 0)).unwrap_or_default();
        if self.rng.u8(..100) == 0 {
            return self.flush(node, database);
        }
        // One request in four goes to the keys with the previous suffix.
        let key_suffix = self.key_suffix.saturating_sub(usize::from(self.rng.u8(..4) == 0));
        let name = |family: &KeyFamily| format!("{}{{{key_suffix}}}", family.name);
        let (mut lines, family) = (Vec::new(), &FAMILIES[self.rng.usize(..FAMILIES.len())]);
        let (key, other) = (name(family), name(&FAMILIES[self.rng.usize(..FAMILIES.len())]));
        for _ in 0..self.draw_command_count() {
            let may_pop = true;
            let modelled_command = self.draw_command(family, &key, may_pop);
            let set = format!("SET {key} {}000", self.value_counter);
            lines.push(match self.rng.u8(..16) {
                0 if family.is_replaceable => format!("{set} NX"),
                1 if family.gets_ttls => format!("{set} EX {}", self.rng.u8(8..40)),
                2 if family.gets_ttls => format!("{set} NX EX {}", self.rng.u8(8..40)),
                3 if family.is_replaceable && key != other => format!("RENAME {key} {other}"),
                _ => modelled_command,
            });
        }
        let wall = self.lan.wall();
        let mut keys = lines.iter().flat_map(|it| SentCommand::new(database, it, wall).keys);
        if keys.all(|key| self.lan.losses.can_predict(&key, wall)) {
            self.lan.request_in_database(database, node, &lines.join("; "), timeout);
        }
    }

    /// Sends a flush and waits for the reply, because it must not overlap later commands.
    fn flush(&mut self, node: usize, database: Database) {
        let (name, sync_option) = (
            ["FLUSHDB", "FLUSHDB", "FLUSHALL"][self.rng.usize(..3)],
            ["SYNC", "ASYNC"][self.rng.usize(..2)],
        );
        // An `ASYNC` flush runs in the background, while other requests are served, only if it has more than
        // `AT_ONCE_MAX` keys to delete. So create that many first.
        if sync_option == "ASYNC" && self.lan.mode == Mode::Strong && database == Database::DEFAULT
        {
            let pairs = (0..=AT_ONCE_MAX).map(|it| format!(" many{it}{{0}} 1"));
            self.lan.run_unmodelled(0, &[&format!("MSET{}", String::from_iter(pairs))]);
        }
        self.lan.request_in_database(database, node, &format!("{name} {sync_option}"), LONG_WAIT);
    }

    /// Draws the number of commands in a request. More than one make a transaction.
    fn draw_command_count(&mut self) -> usize {
        [1, 1, 1, 1, 2, 3][self.rng.usize(..6)]
    }

    /// Draws a command on `key` that the model of the merge rules supports.
    fn draw_command(&mut self, family: &KeyFamily, key: &str, may_pop: bool) -> String {
        self.value_counter += 1;
        let Self { rng, value_counter: value, lan, .. } = self;
        let item_number = rng.u8(..3);
        let (key_type, side) =
            (family.types[rng.usize(..family.types.len())], ["L", "R"][rng.usize(..2)]);
        match (rng.u8(..20), key_type) {
            (0..3, _) => key_type.read_command(key),
            (3, _) if family.gets_ttls => format!("PEXPIRETIME {key}"),
            (4..8, _) if family.gets_ttls => {
                format!("PEXPIREAT {key} {}", lan.wall().0 + rng.u64(8_000..40_000))
            }
            (8, _) if family.gets_ttls => format!("PERSIST {key}"),
            (9, _) if family.is_replaceable => format!("DEL {key}"),
            (10..13, Type::String) if family.is_replaceable => format!("SET {key} {value}000"),
            (13, Type::String) if family.is_replaceable => format!("SET {key} v{value}"),
            (10..15, Type::Hash) => format!("HDEL {key} f{item_number}"),
            (10..15, Type::Set) => format!("SREM {key} m{item_number}"),
            (10..15, Type::SortedSet) => format!("ZREM {key} m{item_number}"),
            (10..17, Type::List) if may_pop => format!("{side}POP {key}"),
            (_, Type::String) => format!("INCRBY {key} {}", rng.u8(1..10)),
            (_, Type::Hash) => format!("HSET {key} f{item_number} v{value}"),
            (_, Type::Set) => format!("SADD {key} m{item_number}"),
            (_, Type::SortedSet) => format!("ZADD {key} {} m{item_number}", rng.u8(..3)),
            (_, Type::List) => format!("{side}PUSH {key} v{value}"),
        }
    }
}

/// Keys that share a name prefix and get the same mix of commands.
struct KeyFamily {
    name: &'static str,
    /// The types whose commands the keys get.
    types: &'static [Type],
    /// Whether the keys get `DEL`, `RENAME` and `SET` without a TTL.
    is_replaceable: bool,
    gets_ttls: bool,
}

const FAMILIES: [KeyFamily; 11] = [
    KeyFamily { name: "string", types: &[Type::String], is_replaceable: true, gets_ttls: false },
    KeyFamily { name: "counter", types: &[Type::String], is_replaceable: false, gets_ttls: false },
    KeyFamily { name: "hash", types: &[Type::Hash], is_replaceable: true, gets_ttls: false },
    KeyFamily { name: "set", types: &[Type::Set], is_replaceable: true, gets_ttls: false },
    KeyFamily { name: "list", types: &[Type::List], is_replaceable: true, gets_ttls: false },
    KeyFamily { name: "sorted", types: &[Type::SortedSet], is_replaceable: true, gets_ttls: false },
    KeyFamily { name: "mixed", types: &Type::ALL, is_replaceable: true, gets_ttls: false },
    KeyFamily { name: "limit", types: &[Type::String], is_replaceable: true, gets_ttls: true },
    KeyFamily { name: "session", types: &[Type::Hash], is_replaceable: true, gets_ttls: true },
    KeyFamily { name: "queue", types: &[Type::List], is_replaceable: false, gets_ttls: true },
    KeyFamily { name: "any", types: &Type::ALL, is_replaceable: true, gets_ttls: true },
];
