//! The lines that `--trace` prints for a partitioned run.

use std::fmt::Write;

use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::cluster::table::{Placement, Role, Table};
use crate::protocol::event::Event;
use crate::protocol::id::{NodeId, ShardId};
use crate::protocol::time::Time;
use crate::sim::partitioned::clients::Record;
use crate::sim::partitioned::script::{Act, Script};
use crate::sim::partitioned::world::World;
use crate::sim::plan::Wires;
use crate::sim::story::Story;
use crate::sim::world::number_of;

/// Does nothing without a story.
pub(super) struct Trace<'a>(Option<&'a mut Story>);

impl<'a> Trace<'a> {
    pub(super) fn new(story: Option<&'a mut Story>, script: &Script) -> Self {
        let (mut trace, setup, settings) = (Self(story), script.setup, script.setup.settings);
        trace.line(Time::START, || {
            format!(
                "{} nodes with {} --durability {}: rounds every {:?} {} eager pushes, syncs within {:?}",
                setup.founders,
                setup.layout,
                settings.durability,
                settings.interval,
                if settings.eager { "with" } else { "without" },
                setup.sync_time_max,
            )
        });
        if let Wires::Uniform(link) = &script.plan.wires {
            let detection = script.plan.detection;
            trace.line(Time::START, || {
                format!("links: {link}; a cut is noticed after {detection:?}")
            });
        }
        trace
    }

    pub(super) fn line(&mut self, now: Time, text: impl FnOnce() -> String) {
        if let Some(story) = &mut self.0 {
            story.line(now, &text());
        }
    }

    pub(super) fn act(&mut self, now: Time, act: &Act) {
        self.line(now, || match act {
            Act::Start(at) => format!("n{} starts", at + 1),
            Act::Crash(at) => format!("n{} crashes", at + 1),
            Act::Freeze(at, time) => format!("n{} freezes for {time:?}", at + 1),
            Act::Isolate(side) => {
                let names: Vec<_> = side.iter().map(|at| format!("n{}", at + 1)).collect();
                format!("the links between {} and the rest are cut", names.join(", "))
            }
            Act::Cut(one, other) => format!("the link n{} to n{} is cut", one + 1, other + 1),
            Act::Heal => "all links are restored".to_owned(),
            Act::Leave(at) => format!("the operator drains n{}", at + 1),
            Act::Retire(at) => format!("the operator retires n{}", at + 1),
            Act::Destroy(at) => format!("n{} is lost with its disk", at + 1),
            Act::Switch(mode) => format!("the operator asks for {mode} mode"),
        });
    }

    /// Prints changes of membership, of voters and of the mode.
    pub(super) fn event(&mut self, now: Time, at: usize, shard: ShardId, event: &Event) {
        let place = || format!("n{} {}", at + 1, shard_name(shard));
        match event {
            Event::Enrolled { node, state, .. } => {
                self.line(now, || format!("{}: lists {} as {state:?}", place(), name(*node)));
            }
            Event::Strong(event) => self.line(now, || format!("{}: {event:?}", place())),
            Event::Renewed { .. } | Event::Rebuilding { .. } | Event::Rebuilt { .. } => {
                self.line(now, || format!("{}: {event:?}", place()));
            }
            _ => {}
        }
    }

    pub(super) fn table(&mut self, now: Time, before: &Table, table: &Table) {
        self.line(now, || {
            let mut text = format!("table {} ({})", table.version, table.mode);
            if table.nodes != before.nodes {
                for (node, entry) in &table.nodes {
                    let note = if entry.is_draining { " (draining)" } else { "" };
                    let _ = write!(text, " {}{note}", name(*node));
                }
            }
            for (id, new) in table.placements().filter(|(id, it)| before.placement(*id) != Some(it))
            {
                let _ = write!(text, "; shard {id}:{}", describe(new));
            }
            text
        });
    }

    /// Prints the state of every replica, and the longest wait of a client.
    pub(super) fn end(&mut self, world: &World, records: &[Record]) {
        for (at, node) in world.nodes() {
            for (id, shard) in node.data_shards().chain(node.shard(CONTROL).map(|it| (CONTROL, it)))
            {
                self.line(world.now, || {
                    let status = shard.strong_status();
                    let members =
                        shard.members().map(|(node, it)| format!("{} {:?}", name(node), it.state));
                    format!(
                        "n{} {}: epoch {}, {:?}, primary {}, {} voters, {} dots, {} orphans; {}",
                        at + 1,
                        shard_name(id),
                        status.epoch,
                        status.posture,
                        status.primary.map_or("none".to_owned(), name),
                        status.voters.len(),
                        shard.vector().dots(),
                        status.orphans,
                        members.collect::<Vec<_>>().join(", "),
                    )
                });
            }
        }
        let wait = |it: &Record| Some(it.operation.answered()?.since(it.operation.asked));
        let longest = records.iter().filter_map(wait).max().unwrap_or_default();
        self.line(world.now, || format!("the slowest successful request took {longest:.0?}"));
    }
}

fn name(node: NodeId) -> String {
    format!("n{}", number_of(node) + 1)
}

fn shard_name(shard: ShardId) -> String {
    if shard == CONTROL { "control".to_owned() } else { format!("shard {shard}") }
}

fn describe(placement: &Placement) -> String {
    let members = placement.members.iter().map(|(node, role)| match role {
        Role::Serving => format!(" {}", name(*node)),
        Role::Joining { .. } => format!(" {} (joining)", name(*node)),
        Role::Leaving => format!(" {} (leaving)", name(*node)),
    });
    let state = match (placement.is_open, placement.is_settled) {
        (false, _) => ", opening",
        (true, false) => ", switching",
        (true, true) => "",
    };
    members.chain([state.to_owned()]).collect()
}
