//! A simulated cluster that is driven one command at a time, with checks after every step.
//!
//! Each node is at a numbered *place*, and reaches only the nodes at the same place. The *servers* stay at the place
//! called the *office*. The *laptops* leave it and return.

use std::sync::Arc;
use std::time::Duration;

use super::losses::Losses;
use super::oracle::{Coverage, Oracle};
use super::progress::{self, Progress, Unserved};
use super::random::Scenario;
use super::redis::Line;
use crate::protocol::clock::Clock;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::config::{
    DELTA_BYTES_MAX_DEFAULT, Durability, RETIRE_AFTER_DEFAULT, VOTERS_DEFAULT,
};
use crate::protocol::event::Event;
use crate::protocol::id::ShardId;
use crate::protocol::lifecycle::folding::FOLD_INTERVAL;
use crate::protocol::lifecycle::restore;
use crate::protocol::model::database::Database;
use crate::protocol::model::level::LEVEL_MAX;
use crate::protocol::operation::Mode;
use crate::protocol::profile::Link;
use crate::protocol::record::Append;
use crate::protocol::shard::Shard;
use crate::protocol::stamp::Epoch;
use crate::protocol::store::Cursor;
use crate::protocol::strong::{Posture, SwitchOrder};
use crate::protocol::time::{Time, WallTime};
use crate::protocol::verdict::{Judge, Service, Step};
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::strong_message::StrongEvent;
use crate::sim::happening::{Happening, Incident};
use crate::sim::plan::{Act, Plan, Settings, StrongSettings, Wires, id_of, wall_at};
use crate::sim::records;
use crate::sim::requests::{Command, Told};
use crate::sim::setup::Setup;
use crate::sim::trial::Verdict;
use crate::sim::world::World;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Stands for an absence of days: long enough for the office to retire a laptop, collect tombstones and fold.
pub(super) const DAYS: Duration = Duration::from_secs(25);

/// Stands for an absence of weeks: long enough to purge expired keys as well.
pub(super) const WEEKS: Duration = Duration::from_secs(100);

/// Nodes 0 to 2 are servers, which stay in the office. The others are laptops.
pub(super) const SERVERS: usize = 3;
pub(super) const OFFICE: u8 = 0;
pub(super) const HOME: u8 = 1;

/// A key that no history changes. A node that lacks it has a partial store.
const FIXED: &str = "fixed";

#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    pub(super) seed: u64,
    pub(super) laptops: usize,
    pub(super) clock: Clock,
    /// `--backlog-size`; `None` is the default, which no history fills.
    pub(super) backlog: Option<usize>,
    pub(super) layout: Option<Layout>,
    pub(super) chunk_bytes: usize,
    /// `--conditional-writes local`.
    pub(super) decides_locally: bool,
    /// Whether members retire and fold within seconds, and only 3 vote.
    pub(super) is_hurried: bool,
    /// `--wire-level`.
    pub(super) level: u8,
    pub(super) scenario: Scenario,
    pub(super) durability: Durability,
    /// Whether the mode is switched by restarts with another `--consistency`.
    pub(super) switches_by_flag: bool,
}

impl Default for Conditions {
    fn default() -> Self {
        let clock = Clock::Lamport;
        Self {
            seed: 1,
            laptops: 2,
            clock,
            backlog: None,
            layout: None,
            chunk_bytes: DELTA_BYTES_MAX_DEFAULT,
            decides_locally: false,
            is_hurried: false,
            level: LEVEL_MAX,
            scenario: Scenario::Merges,
            durability: Durability::Always,
            switches_by_flag: false,
        }
    }
}

/// The cluster and its checkers. Virtual time stops at the first failed check, which the oracle stores, and when two
/// separate clusters meet.
pub(super) struct Lan {
    pub(super) world: World,
    conditions: Conditions,
    /// The place of each node.
    pub(super) places: Vec<u8>,
    pub(super) oracle: Oracle,
    pub(super) losses: Losses,
    progress: Progress,
    pub(super) mode: Mode,
    /// The `--consistency` with which each node runs.
    flags: Vec<Option<Mode>>,
    /// The reply to each request, by its token.
    replies: Vec<Option<String>>,
    verdict: Verdict,
    /// The nodes with an index below this must hold [`FIXED`] after every step.
    whole: usize,
    /// Whether a node has warned of a split before it retired the others.
    has_cautioned: bool,
    /// Whether two clusters have met that cannot merge. Only [`Self::reunite`] goes on from there.
    pub(super) is_split: bool,
    #[cfg(test)]
    pub(super) witness: super::conflicts_tests::Witness,
}

impl Lan {
    pub(super) fn new(conditions: Conditions) -> Self {
        let Conditions {
            seed,
            laptops,
            clock,
            backlog,
            layout,
            chunk_bytes,
            decides_locally,
            is_hurried,
            level,
            scenario,
            durability,
            ..
        } = conditions;
        let (retire_after, folds, voters) = match is_hurried {
            true => (8 * SECOND, 2 * SECOND, 3),
            false => (RETIRE_AFTER_DEFAULT, FOLD_INTERVAL, VOTERS_DEFAULT),
        };
        let settings = Settings {
            roster: true,
            retire_after,
            durability,
            delta_bytes_max: chunk_bytes,
            strong: Some(StrongSettings { starts: false, voters, is_judged: false }),
            ..Settings::default()
        };
        let link = Link { latency: Duration::from_millis(2), ..Link::default() };
        let founders = SERVERS + laptops;
        // The last machine is a spare, which a backup may seed.
        let plan = Plan::idle(
            scenario.name(),
            seed,
            founders + 1,
            settings,
            Wires::Uniform(Arc::new(link)),
        );
        let plan = Plan { detection: SECOND, ..plan };
        let setup = Setup {
            layout,
            founders,
            clock,
            level,
            has_startup: true,
            folds: Some(folds),
            decides_locally,
            backlog_size: backlog,
            ..Setup::plain(&plan)
        };
        let world = World::with_setup(plan, setup, false);
        let mut lan = Self {
            places: vec![OFFICE; founders + 1],
            verdict: Verdict::new(&world),
            world,
            conditions,
            oracle: Oracle::default(),
            losses: Losses::default(),
            progress: Progress::default(),
            mode: Mode::Eventual,
            flags: vec![None; founders + 1],
            replies: Vec::new(),
            whole: 0,
            has_cautioned: false,
            is_split: false,
            #[cfg(test)]
            witness: Default::default(),
        };
        lan.oracle.may_forget = backlog.is_some();
        lan.note(&format!("{conditions:?}"));
        lan.pass(4 * SECOND);
        lan.meet();
        lan.unmodelled(0, &[&format!("SET {FIXED} 1")]);
        lan.meet();
        lan.whole = if layout.is_none() { founders } else { 0 };
        lan
    }

    pub(super) fn wall(&self) -> WallTime {
        wall_at(self.world.now())
    }

    pub(super) fn verdict(&self) -> Verdict {
        let (fault, lasted) = (self.oracle.fault.clone(), self.world.now().since(Time::START));
        Verdict { fault, lasted, tally: *self.world.tally(), ..self.verdict.clone() }
    }

    pub(super) fn coverage(&self) -> Coverage {
        self.oracle.coverage(self.progress.answered, self.losses.keys_held)
    }

    fn fail(&mut self, what: &str) {
        self.oracle.fail(&self.world, None, what);
    }

    fn note(&mut self, what: &str) {
        self.oracle.note(&self.world, None, what.to_owned());
    }

    /// Runs the world for `time`, or until `is_done`.
    fn pass_until(&mut self, time: Duration, is_done: impl Fn(&Self) -> bool) {
        let end = self.world.now() + time;
        while self.oracle.fault.is_none()
            && !self.is_split
            && !is_done(self)
            && let Some(incident) = self.world.next_incident(end)
        {
            if let Incident::Plain(Happening::PeerUp { node, peer }) = &incident {
                self.progress.link(&self.world, *node, *peer);
            }
            match incident.node() {
                Some(node) => self.step(node, |world| world.perform_incident(incident)),
                None => self.world.perform_incident(incident),
            }
        }
    }

    /// Performs a step at a node, and passes its results to the checkers.
    fn step(&mut self, node: usize, perform: impl FnOnce(&mut World)) {
        let Self { world, oracle, losses, progress, places, verdict, .. } = self;
        let position = world.frames(node);
        world.begin_step();
        perform(world);
        verdict.steps += 1;
        #[cfg(test)]
        self.witness.observe(world, node);
        if world.frames(node) > position {
            oracle.observe_writes(world, node, position);
            losses.observe_origins(world, node);
        }
        oracle.observe_views(world, node, |client| places[client] == places[node]);
        for event in &world.output().events {
            match event {
                Event::Conflict(conflict) => {
                    verdict.conflicts += 1;
                    losses.conflicts.insert(records::text(&conflict.key));
                }
                Event::Rebuilding { why } => {
                    oracle.note(world, None, format!("node {node} begins a join: {why:?}"));
                    oracle.observe_keys(world);
                }
                Event::Strong(event) if matches!(**event, StrongEvent::Strangers { .. }) => {
                    self.is_split = true;
                }
                Event::Rebuilt { .. } => oracle.observe_keys(world),
                Event::Collected { .. } | Event::Expired { .. } if oracle.may_forget => {
                    losses.has_forgotten = true;
                    oracle.observe_keys(world)
                }
                _ => {}
            }
        }
        let mut unserved = progress.overdue(world.now());
        for (token, told) in &world.effects.told {
            verdict.writes += usize::from(matches!(told, Told::Answer(_, Some(_))));
            self.replies[token.0 as usize] = Some(oracle.answer(world, *token, told));
            losses.answer(world, *token, told);
            if self.conditions.scenario == Scenario::Losses {
                losses.keys(*token).for_each(|key| oracle.note(world, key, format!("  -> {told}")));
            }
            unserved = unserved.or(progress.answer(world.now(), *token, told));
        }
        if let Some(Unserved { key, what }) = unserved {
            oracle.stall(world, Some(&key), &what);
        }
        let shard = world.shard(node).filter(|_| node < self.whole);
        if shard.is_some_and(|it| !it.store().reader().remains(FIXED.as_bytes())) {
            self.fail(&format!("node {node} has a partial store"));
        }
    }

    /// Waits until a laptop has a link to a server.
    pub(super) fn await_link(&mut self, laptop: usize) {
        self.pass_until(5 * SECOND, |lan| {
            (0..SERVERS).any(|it| lan.world.network.is_connected(laptop, it))
        });
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.pass_until(time, |_| false);
    }

    pub(super) fn act(&mut self, act: Act) {
        self.note(&format!("{act:?}"));
        if let Act::Crash(node) | Act::End(node) = act {
            self.progress.lose(&self.world, &self.places, node);
        }
        if let (Act::Crash(node), Durability::Interval) = (&act, self.conditions.durability) {
            self.losses.crash(&self.world, *node);
        }
        if let Act::Restart(node) = act {
            self.flags[node] = self.world.setup.flag;
        }
        match act {
            Act::Restart(node) | Act::End(node) | Act::Retire { node, .. } => {
                self.step(node, |world| world.perform(Happening::Act(act)))
            }
            _ => self.world.perform(Happening::Act(act)),
        }
    }

    pub(super) fn restart(&mut self, node: usize) {
        self.act(Act::Crash(node));
        self.act(Act::Restart(node));
    }

    /// Moves nodes to a place. Only nodes at the same place reach each other.
    pub(super) fn carry(&mut self, nodes: &[usize], place: u8) {
        self.note(&format!("{nodes:?} go to place {place}"));
        self.oracle.observe_keys(&self.world);
        for node in nodes {
            if std::mem::replace(&mut self.places[*node], place) != place {
                self.progress.lose(&self.world, &self.places, *node);
            }
        }
        self.world.set_places(&self.places);
        // A node that still asks for strong mode holds its clients until the operator corrects its flag.
        for node in nodes.iter().filter(|_| place == OFFICE) {
            if self.flags[*node] == Some(Mode::Strong)
                && self.world.setup.flag != Some(Mode::Strong)
            {
                self.restart(*node);
            }
        }
    }

    /// Makes `node` retire all members that are at another place.
    pub(super) fn retire_others(&mut self, node: usize) {
        self.has_cautioned |= self.world.shard(node).and_then(Shard::split_warning).is_some();
        for member in 0..self.places.len() {
            if self.places[member] != self.places[node] {
                self.act(Act::Retire { node, member });
            }
        }
    }

    /// Requests a mode switch without the laptops that are away, and waits for it. Returns whether it finished.
    pub(super) fn switch(&mut self, to: Mode) -> bool {
        let away = (0..self.places.len()).filter(|node| self.places[*node] != OFFICE);
        let without: Vec<_> = away.filter(|_| to == Mode::Strong).map(id_of).collect();
        self.note(&format!("switch to {to}"));
        let (order, layout) =
            (SwitchOrder { without, ..SwitchOrder::to(to) }, self.conditions.layout);
        let must_finish = progress::can_switch(&self.world, &self.places);
        // A changed `--consistency` switches the mode only if a majority of all members has it.
        let office = Vec::from_iter(
            self.world.hosts().map(|it| it.0).filter(|it| self.places[*it] == OFFICE),
        );
        let by_flag = self.conditions.switches_by_flag
            && self.world.setup.flag.unwrap_or_default() != to
            && 2 * office.len() > self.world.hosts().count();
        if by_flag {
            self.note(&format!("restarts with --consistency {to}"));
            self.world.setup.flag = Some(to);
            office
                .into_iter()
                .flat_map(|it| [Act::End(it), Act::Restart(it)])
                .for_each(|it| self.act(it));
        }
        for _ in 0..10 {
            if !by_flag {
                self.step(0, |world| world.order_switch(0, &order));
            }
            self.pass(2 * SECOND);
            let Some(host) = self.world.host(0) else { break };
            self.mode = match layout {
                None => host.home().map_or(self.mode, Shard::mode),
                Some(_) => host.stored().table.mode,
            };
            // A node with a changed flag reports strong mode while it still waits for it.
            let is_held = by_flag
                && self
                    .world
                    .shards()
                    .any(|(node, it)| self.places[node] == OFFICE && it.posture() == Posture::Held);
            if self.world.settled_mode(0) == Some(to) && !is_held {
                self.verdict.switches += 1;
                return true;
            }
        }
        self.note("the switch has not finished");
        if must_finish && !self.is_split {
            self.oracle.stall(&self.world, None, "the office has a majority, but does not switch");
        }
        false
    }

    /// Backs up a node, and returns the journal records that `quorumor restore --data` would write from that backup.
    pub(super) fn back_up(&mut self, node: usize) -> Append {
        self.note(&format!("backup of {node}"));
        let (shard, mut append) =
            (self.world.shard(node).expect("the node runs"), Append::default());
        shard.export_head(&mut append);
        restore::record(shard.back_up(&Cursor::default(), usize::MAX).0, &mut append);
        shard.backup_source().fork(7, Epoch(0), shard.vector(), &mut append);
        append
    }

    /// Starts the spare machine from a backup.
    pub(super) fn seed(&mut self, backup: &Append) {
        let spare = self.places.len() - 1;
        self.world.nodes[spare].disk.append(ShardId(0), backup);
        self.act(Act::Restart(spare));
    }

    pub(super) fn orphans(&self) -> usize {
        self.world.replicas().map(|(.., shard)| shard.orphans().count()).sum()
    }

    /// Sends a command, or a transaction of commands separated by `; `. Returns the reply if it comes in time.
    #[cfg(test)]
    pub(super) fn request(
        &mut self,
        node: usize,
        line: &str,
        patience: Duration,
    ) -> Option<String> {
        self.request_within(Database::DEFAULT, node, line, patience)
    }

    /// Sends a command or transaction to `database`, and returns the reply if it comes in time. The model of the merge
    /// rules supports only the default database.
    pub(super) fn request_within(
        &mut self,
        database: Database,
        node: usize,
        line: &str,
        patience: Duration,
    ) -> Option<String> {
        let lines: Vec<_> = line.split("; ").collect();
        let token = Token(self.replies.len() as u64);
        let parsed = Vec::from_iter(lines.iter().map(|it| Line::new(database, it, self.wall())));
        match parsed[0].keys.first() {
            Some(key) => self.progress.ask(&self.world, &self.places, token, node, key),
            None => self.whole = 0,
        }
        self.losses.ask(token, parsed);
        match self.conditions.scenario {
            Scenario::Merges => self.oracle.ask(&self.world, token, node, &lines),
            Scenario::Losses => {
                let what = format!("node {node}, database {}: {line}", database.index());
                self.losses
                    .keys(token)
                    .for_each(|key| self.oracle.note(&self.world, key, what.clone()));
            }
        }
        for (other, place) in self.places.iter().enumerate() {
            self.oracle.observe_views(&self.world, other, |client| self.places[client] == *place);
        }
        let commands = lines.iter().map(|it| Command::new(it.split(' ')).within(database));
        self.submit(node, Vec::from_iter(commands.reduce(Command::followed_by)), patience)
    }

    /// Runs a pipeline that the oracle does not see. It may delete [`FIXED`], but no key that the oracle tracks.
    pub(super) fn unmodelled(&mut self, node: usize, lines: &[&str]) {
        self.whole = 0;
        self.submit(node, lines.iter().map(|it| Command::new(it.split(' '))).collect(), DAYS);
    }

    /// Submits a pipeline, and returns its last reply if that comes in time.
    fn submit(
        &mut self,
        node: usize,
        pipeline: Vec<Command>,
        patience: Duration,
    ) -> Option<String> {
        let pipeline: Vec<_> = (self.replies.len() as u64..).map(Token).zip(pipeline).collect();
        self.replies.extend(pipeline.iter().map(|_| None));
        self.step(node, |world| world.with_host(node, |host| host.submit(pipeline)));
        self.pass_until(patience, |lan| lan.replies.last().is_some_and(Option::is_some));
        self.replies.last()?.clone()
    }

    /// Moves all nodes to the office, waits until they converge, and compares every replica with the model.
    pub(super) fn meet(&mut self) {
        self.carry(&(0..self.places.len()).collect::<Vec<_>>(), OFFICE);
        let mut calm = 0;
        for _ in 0..300 {
            self.pass(SECOND / 2);
            if self.oracle.fault.is_some() || self.is_split {
                return;
            }
            calm = if self.world.unrest().is_none() { calm + 1 } else { 0 };
            if calm == 4 {
                return self.compare();
            }
        }
        let what = format!("no rest: {}", self.world.unrest().unwrap_or_default());
        self.oracle.stall(&self.world, None, &what);
    }

    /// Finishes a history in which the cluster has split in two. A node must have warned of the split, every node's
    /// diagnosis must name the other side, and the split must end when one side restarts empty. The oracle models only
    /// one cluster, so it sees none of this.
    pub(super) fn reunite(&mut self) {
        if !self.is_split || self.oracle.fault.is_some() {
            return;
        }
        self.note("two separate clusters have met");
        if !self.has_cautioned {
            return self.fail("the cluster has split without a warning");
        }
        self.carry(&Vec::from_iter(0..self.places.len()), OFFICE);
        self.pass_unobserved(DAYS);
        let group = |shard: &Shard| shard.hard_state().initial_config.as_ref().map(|it| it.id);
        let verdict =
            |world: &World, shard: &Shard| Judge::new(shard, None, world.now()).conclude(None);
        let is_silent = |(_, shard): &(usize, &Shard)| {
            let told = verdict(&self.world, shard);
            let words = Vec::from_iter(told.situation.split([' ', ',']));
            let is_right = |(_, other): (usize, &Shard)| {
                words.contains(&&*other.config().name) == (group(other) != group(shard))
            };
            told.step != Some(Step::Reunite) || !self.world.shards().all(is_right)
        };
        let silent = self.world.shards().find(is_silent);
        if let Some((node, told)) = silent.map(|(node, it)| (node, verdict(&self.world, it))) {
            return self.fail(&format!("node {node} does not name the split: {told}"));
        }
        let kept = self.world.shard(0).and_then(group);
        let given_up = self.world.shards().filter(|(_, it)| group(it) != kept);
        let given_up = Vec::from_iter(given_up.map(|(node, _)| node));
        for act in [Act::End, Act::Wipe, Act::Restart] {
            given_up.iter().for_each(|node| self.world.perform(Happening::Act(act(*node))));
        }
        self.pass_unobserved(DAYS);
        let mut told = self.world.shards().map(|(_, it)| verdict(&self.world, it));
        let trouble = told.find(|it| it.service != Service::Normal).map(|it| it.to_string());
        drop(told);
        if let Some(trouble) = trouble.or_else(|| self.world.unrest()) {
            self.oracle.stall(&self.world, None, &format!("the split has not ended: {trouble}"));
        }
    }

    fn pass_unobserved(&mut self, time: Duration) {
        let end = self.world.now() + time;
        while let Some(incident) = self.world.next_incident(end) {
            self.world.begin_step();
            self.world.perform_incident(incident);
        }
    }

    fn compare(&mut self) {
        self.oracle.compare(&self.world);
        if let Err((key, what)) = self.losses.check(&self.world) {
            self.oracle.lose(&self.world, &key, &what);
        }
        let suspicious = self.world.replicas().find(|(.., it)| it.counters().quarantined > 0);
        if let Some((node, ..)) = suspicious {
            self.fail(&format!("node {node} has quarantined a peer"));
        }
    }
}
