//! A simulated cluster that is driven one command at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::reference_tests::{Reference, Tolerance, Version, show, words};
use crate::protocol::boundary::Request;
use crate::protocol::clock::Clock;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::switching;
use crate::protocol::config::Durability;
use crate::protocol::id::ShardId;
use crate::protocol::lifecycle::restore;
use crate::protocol::operation::Mode;
use crate::protocol::profile::Link;
use crate::protocol::record::{self, Append, Record};
use crate::protocol::shard::Shard;
use crate::protocol::stamp::{Dot, Epoch, Stamp};
use crate::protocol::store::Cursor;
use crate::protocol::strong::{Posture, SwitchOrder};
use crate::protocol::time::WallTime;
use crate::protocol::version::VersionVector;
use crate::protocol::wire::outcome::Token;
use crate::sim::happening::Happening;
use crate::sim::plan::{Act, Plan, Settings, StrongSettings, Wires, id_of, wall_at};
use crate::sim::requests::{Command, Told};
use crate::sim::setup::Setup;
use crate::sim::world::World;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// Long enough for the office to retire a laptop, collect and fold.
pub(super) const DAYS: Duration = Duration::from_secs(25);

/// Long enough to purge expired keys as well.
pub(super) const WEEKS: Duration = Duration::from_secs(100);

/// Nodes 0 to 2 are servers, which stay in the office. The others are laptops.
pub(super) const SERVERS: usize = 3;
pub(super) const OFFICE: u8 = 0;

/// A key that no history changes.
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
}

impl Default for Conditions {
    fn default() -> Self {
        let clock = Clock::Lamport;
        Self { seed: 1, laptops: 2, clock, backlog: None, layout: None, chunk_bytes: 300 }
    }
}

pub(super) struct Lan {
    pub(super) world: World,
    conditions: Conditions,
    pub(super) places: Vec<u8>,
    reference: Reference,
    pub(super) tolerance: Tolerance,
    pub(super) mode: Mode,
    told: BTreeMap<Token, Told>,
    /// What was done, for the message of a failure.
    history: Vec<String>,
    /// The nodes that have held [`FIXED`] since the start.
    whole: usize,
}

impl Lan {
    pub(super) fn new(conditions: Conditions) -> Self {
        let Conditions { seed, laptops, clock, backlog, layout, chunk_bytes } = conditions;
        let settings = Settings {
            roster: true,
            retire_after: 8 * SECOND,
            durability: Durability::Always,
            delta_bytes_max: chunk_bytes,
            strong: Some(StrongSettings { starts: false, voters: 3, is_judged: false }),
            ..Settings::default()
        };
        let link = Link { latency: Duration::from_millis(2), ..Link::default() };
        let founders = SERVERS + laptops;
        // The last machine is a spare, which a backup may seed.
        let plan =
            Plan::idle("absence", seed, founders + 1, settings, Wires::Uniform(Arc::new(link)));
        let plan = Plan { detection: SECOND, ..plan };
        let setup = Setup {
            layout,
            founders,
            clock,
            has_startup: true,
            folds: Some(2 * SECOND),
            backlog_size: backlog,
            ..Setup::plain(&plan)
        };
        let mut lan = Self {
            places: vec![OFFICE; plan.nodes],
            world: World::with_setup(plan, setup, false),
            conditions,
            reference: Reference::default(),
            tolerance: Tolerance { has_forgotten: backlog.is_some(), has_left_out: false },
            mode: Mode::Eventual,
            told: BTreeMap::new(),
            history: Vec::new(),
            whole: 0,
        };
        lan.pass(4 * SECOND);
        lan.meet();
        lan.run(0, &format!("SET {FIXED} 1"));
        lan.meet();
        lan.whole = if layout.is_none() { founders } else { 0 };
        lan
    }

    pub(super) fn wall(&self) -> WallTime {
        wall_at(self.world.now())
    }

    #[track_caller]
    pub(super) fn fail(&self, what: &str) -> ! {
        panic!("{:?}\n{}\n{what}", self.conditions, self.history.join("\n"));
    }

    fn note(&mut self, what: &str) {
        self.history.push(format!("{} {what}", self.world.now()));
    }

    /// Lets time pass, at most until `is_done`.
    fn pass_until(&mut self, time: Duration, is_done: impl Fn(&Self) -> bool) {
        let end = self.world.now() + time;
        loop {
            self.told.extend(self.world.effects.told.drain(..));
            if is_done(self) {
                return;
            }
            let Some(incident) = self.world.next_incident(end) else { return };
            let node = incident.node().filter(|node| *node < self.whole);
            self.world.perform_incident(incident);
            let shard = node.and_then(|node| self.world.shard(node));
            if shard.is_some_and(|it| !it.store().reader().remains(FIXED.as_bytes())) {
                self.fail(&format!("node {node:?} has a partial store"));
            }
        }
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.pass_until(time, |_| false);
    }

    pub(super) fn act(&mut self, act: Act) {
        self.note(&format!("{act:?}"));
        self.world.perform(Happening::Act(act));
    }

    pub(super) fn restart(&mut self, node: usize) {
        self.act(Act::Crash(node));
        self.act(Act::Restart(node));
    }

    /// Takes nodes to a place. Only nodes in one place reach each other.
    pub(super) fn carry(&mut self, nodes: &[usize], place: u8) {
        self.note(&format!("{nodes:?} go to place {place}"));
        nodes.iter().for_each(|node| self.places[*node] = place);
        for one in 0..self.places.len() {
            for other in 0..one {
                let is_cut = self.places[one] != self.places[other];
                self.world.network.set_cut(one, other, is_cut);
                self.world.network.set_cut(other, one, is_cut);
            }
        }
        self.world.links_changed();
    }

    /// Has a node retire all that are elsewhere.
    pub(super) fn retire_others(&mut self, node: usize) {
        for member in 0..self.places.len() {
            if self.places[member] != self.places[node] {
                self.act(Act::Retire { node, member });
            }
        }
    }

    /// Asks for a switch without the laptops that are away, and waits for it.
    pub(super) fn switch(&mut self, to: Mode) -> bool {
        let away = (0..self.places.len()).filter(|node| self.places[*node] != OFFICE);
        let without: Vec<_> = away.filter(|_| to == Mode::Strong).map(id_of).collect();
        self.note(&format!("switch to {to}"));
        self.tolerance.has_left_out |= to == Mode::Strong;
        let (order, layout) =
            (SwitchOrder { without, ..SwitchOrder::to(to) }, self.conditions.layout);
        for _ in 0..10 {
            self.world.with_host(0, |host| match layout {
                None => host.order(Request::Switch(&order)),
                Some(_) => {
                    for node in &order.without {
                        host.order(Request::Retire { node: *node });
                    }
                    let level = host.setup.level;
                    host.edit(|table| _ = switching::begin(table, &order, level));
                }
            });
            self.pass(2 * SECOND);
            let Some(host) = self.world.host(0) else { break };
            self.mode = match layout {
                None => host.home().unwrap().mode(),
                Some(_) => host.stored().table.mode,
            };
            if self.mode == to
                && (layout.is_none() || host.stored().table.settled_mode() == Some(to))
            {
                return true;
            }
        }
        false
    }

    /// The records of a directory that `quorumor restore --data` makes of a node's backup.
    pub(super) fn back_up(&mut self, node: usize) -> Append {
        self.note(&format!("backup of {node}"));
        let (shard, mut append) = (self.world.shard(node).unwrap(), Append::default());
        shard.export_head(&mut append);
        restore::record(shard.back_up(&Cursor::default(), usize::MAX).0, &mut append);
        shard.view().backup_source().fork(7, Epoch(0), shard.vector(), &mut append);
        append
    }

    /// Starts the spare machine from a backup.
    pub(super) fn seed(&mut self, backup: &Append) {
        let spare = self.places.len() - 1;
        self.world.nodes[spare].disk.append(ShardId(0), backup);
        self.act(Act::Restart(spare));
    }

    /// Every replica of a key's shard.
    fn replicas(&self, key: &str) -> impl Iterator<Item = (usize, &Shard)> {
        let shard = self.conditions.layout.map_or(ShardId(0), |it| it.shard_of(key.as_bytes()));
        self.world.hosts().filter_map(move |(node, host)| Some((node, host.shard(shard)?)))
    }

    fn all_replicas(&self) -> impl Iterator<Item = (usize, ShardId, &Shard)> {
        let hosts = self.world.hosts();
        hosts.flat_map(|(node, host)| host.data_shards().map(move |(id, shard)| (node, id, shard)))
    }

    pub(super) fn orphans(&self) -> usize {
        self.all_replicas().map(|(.., shard)| shard.orphans().count()).sum()
    }

    /// Runs a command on one key at a node, and returns the reply.
    pub(super) fn run(&mut self, node: usize, line: &str) -> String {
        let command: Vec<_> = line.split(' ').collect();
        let (token, key, wall) = (Token(self.history.len() as u64), command[1], self.wall());
        let positions: Vec<_> = self.world.nodes.iter().map(|it| it.disk.end()).collect();
        let has_orphans =
            |(_, shard): (_, &Shard)| shard.orphans().any(|it| *it.cell.key == *key.as_bytes());
        let is_hidden = self.replicas(key).any(has_orphans);
        self.world.begin_step();
        self.world.with_host(node, |host| host.submit(vec![(token, Command::new(&command))]));
        self.pass_until(20 * SECOND, |lan| lan.told.contains_key(&token));
        let mut written = None;
        let reply = match self.told.remove(&token) {
            Some(Told::Answer(answer, numbers)) => {
                written = numbers;
                words(&answer).join(" ")
            }
            Some(Told::Refused(why)) => format!("refused: {why}"),
            Some(Told::NeedsStrong) => "refused".to_owned(),
            other => {
                self.reference.unknown.insert(key.to_owned());
                format!("{other:?}")
            }
        };
        self.note(&format!("node {node}: {line} -> {reply}"));
        if let Some((stamp, dot)) = written {
            let cells = self.journaled(&positions, stamp);
            let holders =
                self.replicas(key).map(|(_, it)| it).filter(|it| it.vector().contains(dot));
            let writer = holders.min_by_key(|it| it.config().origin != dot.origin);
            let (vector, fold) = writer
                .map(|it| (it.vector().clone(), it.state.fold().cloned()))
                .unwrap_or_default();
            let late = self.arrived_after(&positions, stamp);
            let holds =
                |it: Dot| vector.contains(it) || fold.as_ref().is_some_and(|fold| fold.holds(it));
            let knew = |it: Dot| holds(it) && !late.contains(it);
            self.reference.add(&command, cells, wall, is_hidden, knew);
            if node >= SERVERS && ["DEL", "HDEL", "SREM", "ZREM"].contains(&command[0]) {
                let vectors = self.replicas(key).filter(|(of, _)| *of != node);
                let (laptops, servers): (Vec<_>, Vec<_>) = vectors
                    .map(|(of, it)| (of, it.vector().clone()))
                    .partition(|(of, _)| *of >= SERVERS);
                let is_in = |all: &[(usize, VersionVector)], dot| {
                    all.iter().any(|(_, it)| it.contains(dot))
                };
                self.reference
                    .note_removal(key, |dot| is_in(&laptops, dot) && !is_in(&servers, dot));
            }
        }
        reply
    }

    /// The dots that a writer got between making a write and acknowledging it.
    fn arrived_after(&self, positions: &[usize], stamp: Stamp) -> VersionVector {
        let is_writer = |(.., it): &(_, _, &Shard)| it.config().origin == stamp.origin;
        let (mut late, mut is_made) = (VersionVector::default(), false);
        let Some((node, ..)) = self.all_replicas().find(is_writer) else { return late };
        for piece in self.world.nodes[node].disk.records(positions[node]) {
            for record in record::read(piece, &mut None) {
                match record.unwrap() {
                    Record::Cell(it) if it.stamp == stamp => is_made = true,
                    Record::Cell(it) | Record::Lost(it) if is_made => {
                        late.insert(Dot { origin: it.stamp.origin, seq: it.seq });
                    }
                    Record::Held(held) if is_made => late.merge(&held),
                    _ => {}
                }
            }
        }
        late
    }

    /// The cells of a write, from the journal that has most of them.
    fn journaled(&self, positions: &[usize], stamp: Stamp) -> Vec<Version> {
        let of_disk = |(node, from): (usize, &usize)| {
            let mut cells = Vec::new();
            for piece in self.world.nodes[node].disk.records(*from) {
                for record in record::read(piece, &mut None) {
                    if let Record::Cell(it) = record.unwrap()
                        && it.stamp == stamp
                        && !it.cell.key.is_reserved()
                    {
                        cells.push((stamp, Dot { origin: stamp.origin, seq: it.seq }, it.cell));
                    }
                }
            }
            cells
        };
        let values = |cells: &Vec<Version>| {
            cells.iter().filter(|(.., it)| it.content.value().is_some()).count()
        };
        let all = positions.iter().enumerate().map(of_disk);
        all.max_by_key(|cells| (cells.len(), values(cells))).unwrap()
    }

    /// Says what keeps the running nodes from being at rest.
    fn unrest(&self) -> Option<String> {
        let mut summaries = BTreeMap::new();
        let running = self.world.hosts().count();
        for (node, id, shard) in self.all_replicas() {
            let table = self.world.host(node)?.stored();
            if self.conditions.layout.is_some() {
                if !table.table.is_at_rest() || table.table.nodes.len() != running {
                    return Some(format!("node {node} has the table {:?}", table.table));
                }
                if table.table.placement(id)?.role(id_of(node)).is_none() {
                    continue;
                }
            }
            let is_waiting = shard.view().is_resync_pending() || shard.posture() == Posture::Held;
            if is_waiting || *summaries.entry(id).or_insert(shard.summary()) != shard.summary() {
                let all =
                    self.all_replicas().filter(|(_, of, _)| *of == id).map(|(node, _, it)| {
                        let open: Vec<_> = it
                            .peers()
                            .filter(|peer| it.view().is_open_to(*peer))
                            .map(|it| self.world.node(it))
                            .collect();
                        let state = (
                            it.state.epoch(),
                            it.posture(),
                            it.view().is_resync_pending(),
                            it.summary().1,
                        );
                        format!("\n  {node}: {state:?} open to {open:?} {:?}", it.vector())
                    });
                return Some(format!(
                    "shard {id} differs at node {node}:{}",
                    all.collect::<String>()
                ));
            }
        }
        let shards = self.conditions.layout.map_or(1, Layout::shards);
        (summaries.len() < shards).then(|| "a shard has no replica".to_owned())
    }

    /// Brings everybody to the office, and compares every replica with the reference.
    #[track_caller]
    pub(super) fn meet(&mut self) {
        self.carry(&(0..self.places.len()).collect::<Vec<_>>(), OFFICE);
        let mut calm = 0;
        for _ in 0..300 {
            self.pass(SECOND / 2);
            calm = if self.unrest().is_none() { calm + 1 } else { 0 };
            if calm == 4 {
                return self.compare();
            }
        }
        self.fail(
            &format!("no rest: {:?}", self.unrest().unwrap_or_default()).replace("\\n", "\n"),
        );
    }

    /// The replicas of a key that are not kept for their orphans alone.
    fn serving(&self, key: &str) -> impl Iterator<Item = (usize, &Shard)> {
        self.replicas(key).filter(|(node, shard)| {
            let stored = self.world.host(*node).unwrap().stored();
            stored
                .table
                .placement(shard.config().shard)
                .is_none_or(|it| it.role(id_of(*node)).is_some())
        })
    }

    #[track_caller]
    fn compare(&self) {
        for key in self.reference.keys() {
            let orphans = self.replicas(key).flat_map(|(_, shard)| shard.orphans());
            let orphans = orphans.filter(|it| *it.cell.key == *key.as_bytes());
            let orphans: Vec<_> = orphans.map(|it| it.cell.field.clone()).collect();
            let first = self.shown(key);
            for (node, shard) in self.serving(key) {
                let shown = show(shard.store(), key, self.wall());
                if shown != first {
                    self.fail(&format!(
                        "node {node} shows {shown:?} for {key}, and another {first:?}"
                    ));
                }
            }
            if let Err(wrong) =
                self.reference.judge(key, &first, &orphans, self.tolerance, self.wall())
            {
                self.fail(&wrong);
            }
        }
        if let Some((node, ..)) = self.all_replicas().find(|(.., it)| it.counters().quarantined > 0)
        {
            self.fail(&format!("node {node} has quarantined a peer"));
        }
    }

    /// What the first replica of a key shows.
    pub(super) fn shown(&self, key: &str) -> String {
        show(self.serving(key).next().unwrap().1.store(), key, self.wall())
    }

    /// The sum of one number of every replica.
    pub(super) fn count(&self, of: impl Fn(&Shard) -> u64) -> u64 {
        self.all_replicas().map(|(.., shard)| of(shard)).sum()
    }
}
