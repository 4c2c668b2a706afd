//! Checks the nodes' conflict records. For every cell, the test tracks which other cells its writer had seen. There are
//! two rules:
//! - If a concurrent write replaces a value, some node must record that value as lost.
//! - No node may record a value as lost to a write whose writer had stored that value, or a cell that overwrote it.
//!
//! The first rule does not apply to the value of a late write, if some writer saw that value and overwrote it. Suppose
//! that laptops A and B both have the late value. A returns, and a client overwrites the value through the log. Then B
//! returns, and that write replaces B's copy. A write through the log does not say which cells it had seen. So B cannot
//! tell whether there was a conflict, and records nothing. `a_late_value_overwritten_through_the_log_is_no_conflict`
//! tests this case.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::lan::{CheckedLan, Conditions, HOME, LONG_WAIT, OFFICE, SECOND, SERVERS};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::cell::{Content, Field};
use crate::protocol::model::conflict::Record;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::shard::Shard;
use crate::sim::world::World;

/// The servers, which stay in the office, and two laptops that come and go.
const NODES: usize = SERVERS + 2;

/// Identifies a cell by the stamp of its write and its field.
type TrackedCellId = (Stamp, Field);

/// A cell that some node has written, with what its writer knew.
struct TrackedCell {
    dot: Dot,
    content: Content,
    /// The cells that this one overwrote at its node, and transitively those that they overwrote.
    overwritten: BTreeSet<TrackedCellId>,
    /// All cells of the same key that causally precede this one, including those whose dots its writer had seen without
    /// ever storing them.
    past: BTreeSet<TrackedCellId>,
}

/// What has happened to the cells of one key at all nodes.
#[derive(Default)]
struct CellHistory {
    cells: BTreeMap<TrackedCellId, TrackedCell>,
    /// The cells of each node.
    by_node: BTreeMap<usize, NodeCells>,
    /// Whether a tombstone of the key has been collected, after which the key is no longer checked.
    has_collected: bool,
    /// The values that a concurrent write has replaced. The flag says that the value was a late write: the node that
    /// replaced it has a cell of a later epoch.
    replaced: BTreeMap<TrackedCellId, bool>,
    /// The values that a conflict record names as the loser.
    recorded: BTreeSet<TrackedCellId>,
}

/// The cells of one key at one node.
#[derive(Default)]
struct NodeCells {
    /// The cells after the node's last step.
    current: BTreeSet<TrackedCellId>,
    /// All cells that the node has held since its start.
    ever: BTreeSet<TrackedCellId>,
}

/// Tracks cells and conflict records after every step of a [`CheckedLan`]. In a step, one node handles one input.
#[derive(Default)]
pub(super) struct ConflictObserver {
    /// The keys to check. A test adds each key before it writes the key.
    keys: BTreeMap<String, CellHistory>,
    layout: Option<Layout>,
    /// The conflict records of all nodes.
    pub(super) records: Vec<Record>,
}

/// Whether a write of the first cell overwrites the second: it has the same field, or replaces the whole key, as `SET`
/// and `DEL` do.
fn overwrites((_, field): &TrackedCellId, (_, other): &TrackedCellId) -> bool {
    field.is_whole_key() || field == other
}

impl CellHistory {
    /// Returns the node's current cells of `key`, and starts to track the new ones. A cell appears first at the node
    /// that writes it, so that node's state tells what the writer had seen.
    fn observe(&mut self, node: usize, shard: &Shard, key: &str) -> BTreeSet<TrackedCellId> {
        let ever_held = &mut self.by_node.entry(node).or_default().ever;
        let mut current = BTreeSet::new();
        for (stamp, dot, cell) in shard.store().cells_of(key.as_bytes()) {
            let id = (stamp, cell.field);
            if !self.cells.contains_key(&id) {
                let (mut overwritten, mut past) = (BTreeSet::new(), BTreeSet::new());
                for (other_id, other) in &self.cells {
                    if ever_held.contains(other_id) && overwrites(&id, other_id) {
                        overwritten.extend(
                            other
                                .overwritten
                                .iter()
                                .chain([other_id])
                                .filter(|it| overwrites(&id, it))
                                .cloned(),
                        );
                    }
                    if shard.state().causal_context().contains(other.dot) {
                        past.extend(other.past.iter().chain([other_id]).cloned());
                    }
                }
                self.cells.insert(
                    id.clone(),
                    TrackedCell { dot, content: cell.content, overwritten, past },
                );
            }
            current.insert(id);
        }
        ever_held.extend(current.iter().cloned());
        let is_collected =
            |it: &TrackedCell| it.content == Content::Tombstone && shard.horizon().contains(it.dot);
        self.has_collected |= self.cells.values().any(is_collected);
        current
    }
}

impl ConflictObserver {
    /// Updates the history of each key after a step of `node`, and panics if the step made a false conflict record.
    pub(super) fn observe(&mut self, world: &World, node: usize) {
        let records = Vec::from_iter(world.output().losses.iter().flat_map(|it| &it.records));
        self.records.extend(records.iter().map(|(record, _)| record.clone()));
        for (key, history) in &mut self.keys {
            let shard_id = self.layout.unwrap_or(Layout::ONE).shard_of(key.as_bytes());
            let mut replicas = world.data_replicas();
            let Some((.., shard)) =
                replicas.find(|(owner, id, _)| (*owner, *id) == (node, shard_id))
            else {
                history.by_node.remove(&node);
                continue;
            };
            let current = history.observe(node, shard, key);
            let previous = std::mem::replace(
                &mut history.by_node.entry(node).or_default().current,
                current.clone(),
            );
            if history.has_collected {
                continue;
            }
            for (record, _) in records.iter().filter(|(record, _)| *record.key == *key.as_bytes()) {
                let [winner, loser] =
                    [&record.winner, &record.loser].map(|it| (it.stamp, it.field.clone()));
                let is_seen =
                    history.cells.get(&winner).is_some_and(|it| it.overwritten.contains(&loser));
                assert!(!is_seen, "node {node}: the winner had seen the loser in {record:?}");
                if history.cells.get(&loser).is_some_and(|it| it.content == record.loser.content) {
                    history.recorded.insert(loser);
                }
            }
            // A value that has disappeared needs a record, unless the node has received a causally later write that
            // overwrites it.
            for gone in previous
                .difference(&current)
                .filter(|it| history.cells[it].content.value().is_some())
            {
                let is_successor = |(id, cell): (&TrackedCellId, &TrackedCell)| {
                    overwrites(id, gone)
                        && cell.past.contains(gone)
                        && shard.state().causal_context().contains(cell.dot)
                };
                if !history.cells.iter().any(is_successor) {
                    let (gone_stamp, _) = gone;
                    let is_late = current.iter().any(|(stamp, _)| stamp.epoch > gone_stamp.epoch);
                    history.replaced.insert(gone.clone(), is_late);
                }
            }
        }
    }
}

/// Runs a random history. Returns how many values had to be recorded as lost, and how many of those were late.
fn run(seed: u64) -> (usize, usize) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let layout = Layout::new(2, 5).ok().filter(|_| seed.is_multiple_of(2));
    let chunk_bytes = [200, Conditions::default().chunk_bytes][rng.usize(..2)];
    let mut lan =
        CheckedLan::new(Conditions { seed, layout, chunk_bytes, ..Conditions::default() });
    lan.conflict_observer.layout = layout;
    for step in 0..200 {
        let (node, laptop) = (rng.usize(..NODES), rng.usize(SERVERS..NODES));
        match rng.u8(..40) {
            0..30 => {
                // The test moves on to new keys every 50 iterations. Only keys with an odd number get deletes, because
                // a key is no longer checked once one of its tombstones has been collected.
                let (kind, number) = (["s", "h"][rng.usize(..2)], step / 50 * 2 + rng.usize(..2));
                let (key, field) = (format!("{kind}{number}"), rng.u8(..3));
                let line = match (kind, rng.u8(..20)) {
                    (_, 0) if number % 2 == 1 => format!("DEL {key}"),
                    ("h", 1) if number % 2 == 1 => format!("HDEL {key} f{field}"),
                    ("s", _) | (_, 2) => format!("SET {key} v{step}"),
                    _ => format!("HSET {key} f{field} v{step}"),
                };
                lan.conflict_observer.keys.entry(key).or_default();
                // The `CheckedLan`'s own model does not see this command, so only the observer checks this key.
                lan.run_unmodelled(if rng.bool() { node } else { laptop }, &[&line]);
                lan.advance(Duration::from_millis(rng.u64(..4)));
            }
            30..33 => lan.move_to(&[laptop], HOME + rng.u8(..2)),
            33 | 34 => lan.move_to(&[laptop], OFFICE),
            35 => {
                lan.conflict_observer
                    .keys
                    .values_mut()
                    .for_each(|it| drop(it.by_node.remove(&node)));
                lan.restart(node);
            }
            36 | 37 => lan.advance(SECOND * rng.u32(..4)),
            38 => lan.advance(LONG_WAIT / 4),
            _ => {
                _ = lan.switch_mode(if lan.mode == Mode::Strong {
                    Mode::Eventual
                } else {
                    Mode::Strong
                })
            }
        }
    }
    lan.rejoin_and_check();
    assert_eq!(lan.result().violation.map(|it| it.what), None);
    let (mut lost_count, mut late_count) = (0, 0);
    for (key, history) in lan.conflict_observer.keys.iter().filter(|(_, it)| !it.has_collected) {
        let is_overwritten = |id| history.cells.values().any(|it| it.overwritten.contains(id));
        for (id, is_late) in
            history.replaced.iter().filter(|(id, is_late)| !(**is_late && is_overwritten(*id)))
        {
            assert!(history.recorded.contains(id), "no record of {id:?} of {key}");
            lost_count += 1;
            late_count += usize::from(*is_late);
        }
    }
    (lost_count, late_count)
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
#[allow(clippy::disallowed_macros, reason = "reports seeds")]
fn a_replaced_value_is_recorded_unless_its_winner_had_seen_it() {
    // The counts of `run`, summed separately for the partitioned (even) and the unpartitioned (odd) seeds.
    let mut required = [(0, 0); 2];
    for seed in 0..32 {
        eprintln!("seed {seed}");
        let (lost, late) = run(seed);
        let (lost_sum, late_sum) = &mut required[seed as usize % 2];
        *lost_sum += lost;
        *late_sum += late;
    }
    assert!(required.iter().all(|(lost, late)| *lost > 100 && *late > 5), "{required:?}");
}

/// Both laptops hold a late value. The first returns, and a write through the log overwrites the value. The second
/// laptop then returns with its stale copy.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_late_value_overwritten_through_the_log_is_no_conflict() {
    let (mut lan, laptops) = (CheckedLan::new(Conditions::default()), [SERVERS, SERVERS + 1]);
    lan.conflict_observer.keys.entry("k".to_owned()).or_default();
    lan.leave(&laptops);
    lan.run_unmodelled(laptops[0], &["SET k late"]);
    assert!(lan.switch_mode(Mode::Strong));
    lan.move_to(&laptops[..1], OFFICE);
    lan.advance(LONG_WAIT / 2);
    lan.run_unmodelled(0, &["SET k strong"]);
    lan.rejoin_and_check();
    let history = &lan.conflict_observer.keys["k"];
    // The second laptop has held both values, and no node has recorded either as lost.
    assert_eq!((history.by_node[&laptops[1]].ever.len(), history.recorded.len()), (2, 0));
}
