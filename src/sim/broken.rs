//! Mutation tests for the checkers of eventual mode: each test injects one bug and expects a checker to detect it.
//!
//! A bug is injected by tampering with a node's messages, by crashing a node without notifying the checkers, or by a
//! `Careless` switch. The protocol under test is otherwise the production code. Each test finds the first seed of a
//! scenario at which the expected checker fails with the expected text, and then shows that the same run passes without
//! the bug. To reach a later checker, a test mutes the checkers that would fail first.

use std::collections::BTreeMap;
use std::time::Duration;

use super::check::{Checks, Fault};
use super::plan::{Act, ClientRequest, Delivery, Plan, Wires};
use super::scenario::Scenario;
use super::setup::Setup;
use super::trial;
use super::world::{Tamper, World};
use crate::protocol::cell::{Content, Seen, Write};
use crate::protocol::config::Durability;
use crate::protocol::delta::{Captured, EXCHANGES_MAX};
use crate::protocol::digest::DigestHash;
use crate::protocol::message::Message;
use crate::protocol::profile::Profile;
use crate::protocol::shard::{Careless, Shard};
use crate::protocol::stamp::Dot;
use crate::protocol::store::Fingerprint;
use crate::protocol::version::VersionVector;

/// The maximum number of seeds that a test tries.
const SEEDS_MAX: u64 = 1_000;

/// A bug to inject, with the run that should expose it.
struct Breach {
    scenario: &'static str,
    /// Modifies the plan. Most tests leave it unchanged.
    plan: fn(&mut Plan),
    tamper: fn() -> Tamper,
    /// The checkers whose failures are ignored.
    muted: &'static [&'static str],
    fate: Fate,
    /// The limit on concurrent exchanges that the checkers enforce.
    exchanges_max: usize,
    careless: Careless,
    /// The first seed to try. For a bug that rarely shows, it is a seed known to expose it.
    first_seed: u64,
}

/// A loss of a node's data about which the checkers are not notified.
#[derive(Clone, Copy, PartialEq)]
enum Fate {
    /// No such loss.
    Incarnations,
    /// The node crashes and restarts empty, as a new origin.
    Dies,
    /// The node crashes and restarts empty, under its previous origin.
    Forgets,
    /// At every start, the node's disk has lost half of what it had reported as durable.
    Lied,
}

impl Breach {
    fn of(scenario: &'static str, tamper: fn() -> Tamper) -> Self {
        Self {
            scenario,
            plan: |_| (),
            tamper,
            muted: &[],
            fate: Fate::Incarnations,
            exchanges_max: EXCHANGES_MAX,
            careless: Careless::No,
            first_seed: 1,
        }
    }

    fn muting(self, muted: &'static [&'static str]) -> Self {
        Self { muted, ..self }
    }

    fn run(&self, seed: u64, broken: bool) -> Option<Fault> {
        let scenario = Scenario::named(self.scenario).expect("there is one of this name");
        let mut plan = scenario.plan(seed, None);
        (self.plan)(&mut plan);
        if self.fate == Fate::Forgets {
            // With a roster, such a node would notice that its peers hold more of its writes than it does, and resync.
            plan.settings.roster = false;
        }
        if broken && matches!(self.fate, Fate::Dies | Fate::Forgets) {
            let late = plan.faults_end.mul_f64(0.9);
            plan.acts.extend([(late, Act::Crash(0)), (late, Act::Restart(0))]);
        }
        let mut setup = Setup::trial(&plan);
        if broken {
            setup.reuses_origins = self.fate == Fate::Forgets;
            setup.careless = self.careless;
            setup.disks_lie = self.fate == Fate::Lied;
        }
        let mut world = World::with_setup(plan, setup, false);
        let mut checks = Checks::new(&world);
        if broken {
            world.tamper = Some((self.tamper)());
            checks.muted = self.muted;
            checks.exchanges_max = self.exchanges_max;
            checks.hears_of_deaths = !matches!(self.fate, Fate::Dies | Fate::Forgets);
        }
        trial::conduct(checks, world, None).fault
    }

    /// Tries seeds until `checker` fails with a message that contains `words`, and asserts that this seed passes
    /// without the bug.
    fn is_noticed(&self, checker: &str, words: &str) {
        let mut others = BTreeMap::<String, u64>::new();
        for seed in (self.first_seed..=SEEDS_MAX).chain(1..self.first_seed) {
            let Some(fault) = self.run(seed, true) else { continue };
            if fault.checker == checker && fault.what.contains(words) {
                assert_eq!(self.run(seed, false), None, "unbroken, seed {seed} passes");
                return;
            }
            others.entry(format!("[{}] {}", fault.checker, fault.what)).or_insert(seed);
        }
        panic!("no [{checker}] said {words:?} in {SEEDS_MAX} seeds; instead: {others:#?}");
    }
}

/// Leaves all messages unchanged.
fn nothing() -> Tamper {
    Box::new(|_, _, _| true)
}

/// Crashes and restarts the nodes in turn, each ten times.
fn keep_dying(plan: &mut Plan) {
    for turn in 0..10 * plan.nodes {
        let at = plan.faults_end.mul_f64(turn as f64 / (10 * plan.nodes) as f64);
        let node = turn % plan.nodes;
        plan.acts.extend([(at, Act::Crash(node)), (at, Act::Restart(node))]);
    }
}

/// Crashes all nodes at once, after the last write.
fn crash_all_in_the_end(plan: &mut Plan) {
    plan.settings.durability = Durability::Always;
    plan.acts.retain(|(_, act)| matches!(act, Act::Ask { .. }));
    plan.acts.extend((0..plan.nodes).map(|node| (plan.faults_end, Act::Crash(node))));
}

/// Turns off eager push and slows the rounds, so that a write stays on one node for a while.
fn spread_slowly(plan: &mut Plan) {
    plan.settings.eager = false;
    plan.settings.interval = Duration::from_secs(1);
}

/// Marks the first chunk of a delta as its last, so the receiver merges the vector before the other chunks arrive.
fn merge_early() -> Tamper {
    Box::new(|shard, _, envelope| {
        if let Message::Delta { chunk, .. } = &mut envelope.message
            && chunk.number == 0
        {
            chunk.captured.get_or_insert_with(|| Captured {
                vector: shard.vector().clone(),
                lamport: shard.lamport(),
                horizon: Some(shard.horizon().clone()),
            });
        }
        true
    })
}

/// Removes from a delta the writes that superseded its cells while it was being sent.
fn skip_superseding() -> Tamper {
    let mut captured = BTreeMap::new();
    Box::new(move |shard: &Shard, to, envelope| {
        if let Message::Delta { chunk, .. } = &mut envelope.message {
            let vector: &mut VersionVector =
                captured.entry((shard.config().node, to, chunk.exchange)).or_default();
            if chunk.number == 0 {
                *vector = shard.vector().clone();
            }
            chunk.writes.retain(|write| vector.contains(write.dot()));
        }
        true
    })
}

/// Changes every write that is pushed or part of a delta.
fn change_writes(change: fn(&Shard, &mut Write)) -> Tamper {
    Box::new(move |shard, _, envelope| {
        let writes = match &mut envelope.message {
            Message::Push { writes, .. } => writes,
            Message::Delta { chunk, .. } => &mut chunk.writes,
            _ => return true,
        };
        writes.iter_mut().for_each(|write| change(shard, write));
        true
    })
}

/// A vector that is merged early contains dots whose cells have not arrived.
#[test]
fn a_vector_merged_early_is_noticed() {
    Breach::of("bulk", merge_early).is_noticed("vector", "claims");
}

/// After an early merge of the vector, the receiver skips the later chunks' cells as already known.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_vector_merged_early_loses_what_comes_later() {
    let breach = Breach::of("bulk", merge_early).muting(&["vector"]);
    breach.is_noticed("shown", "has reached it");
}

/// After an early merge of the vector, nodes have equal vectors but different data, which rounds never repair.
#[test]
fn a_vector_merged_early_makes_nodes_differ_for_ever() {
    let muted = &["vector", "shown", "batch", "conflict", "alarm", "acknowledged"];
    Breach::of("bulk", merge_early).muting(muted).is_noticed("same", "differ");
}

/// A cell is superseded while a delta is sent, and the receiver gets neither the cell nor its replacement.
#[test]
fn a_superseded_cell_that_is_skipped_is_noticed() {
    Breach::of("bulk", skip_superseding).is_noticed("vector", "claims");
}

/// If the only node with the skipped replacement then crashes, the others differ permanently.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_superseded_cell_that_is_skipped_makes_nodes_differ_for_ever() {
    let muted = &["vector", "shown", "batch", "conflict", "alarm", "acknowledged"];
    // Repair is turned off, because it would hide the divergence.
    let careless = Careless::LeavesDamage;
    let breach = Breach {
        plan: keep_dying,
        careless,
        first_seed: 279,
        ..Breach::of("bulk", skip_superseding)
    };
    breach.muting(muted).is_noticed("same", "differ");
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_value_that_nobody_wrote_is_noticed() {
    let forge = || change_writes(|_, write| write.cells[0].content = Content::from(&b"forged"[..]));
    Breach::of("calm", forge).is_noticed("invented", "forged");
}

/// With the check of messages muted, the forged value is detected when a node serves it.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_value_that_shows_and_nobody_wrote_is_noticed() {
    let forge = || change_writes(|_, write| write.cells[0].content = Content::from(&b"forged"[..]));
    let breach = Breach::of("calm", forge).muting(&["invented in messages"]);
    breach.is_noticed("invented", "shows \"forged\"");
}

#[test]
fn a_part_of_a_write_by_itself_is_noticed() {
    let split = || change_writes(|_, write| write.cells.truncate(1));
    Breach::of("batches", split).is_noticed("batch", "shows for");
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_conflict_that_is_none_is_noticed() {
    let strip = || {
        change_writes(|_, write| {
            write.cells.iter_mut().for_each(|cell| cell.seen = Seen::default())
        })
    };
    Breach::of("calm", strip).is_noticed("conflict", "which knew of it");
}

#[test]
fn a_conflict_that_is_not_told_is_noticed() {
    let know_all = || {
        change_writes(|shard, write| {
            for origin in shard.vector().iter().map(|(origin, _)| origin) {
                let all = Dot { origin, seq: u64::MAX };
                write.cells.iter_mut().for_each(|cell| cell.seen.insert(all));
            }
        })
    };
    Breach::of("hot-key", know_all).is_noticed("conflict", "does not say");
}

#[test]
fn a_fingerprint_that_does_not_fit_is_noticed() {
    let damage = || -> Tamper {
        Box::new(|_, _, envelope| {
            if let Message::Open { fingerprint, .. } = &mut envelope.message {
                *fingerprint = Fingerprint::default();
            }
            true
        })
    };
    Breach::of("calm", damage).is_noticed("alarm", "but other cells");
}

#[test]
fn a_peer_that_is_put_into_quarantine_is_noticed() {
    let run_away = || change_writes(|_, write| write.stamp.lamport.0 += 1 << 60);
    let breach = Breach::of("calm", run_away).muting(&["invented in messages"]);
    breach.is_noticed("alarm", "quarantines");
}

#[test]
fn an_answer_that_is_not_true_is_noticed() {
    let agree = || -> Tamper {
        Box::new(|_, _, envelope| {
            if let Message::Answer { covers, .. } = &mut envelope.message {
                *covers = true;
            }
            true
        })
    };
    Breach { plan: spread_slowly, ..Breach::of("calm", agree) }
        .is_noticed("answer", "which it does not");
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn chatter_without_an_end_is_noticed() {
    let chatter = || -> Tamper {
        Box::new(|_, _, envelope| {
            if let Message::Open { digest, hash, .. } = &mut envelope.message {
                *digest = None;
                *hash = DigestHash::of(&VersionVector::default());
            }
            true
        })
    };
    Breach::of("calm", chatter).is_noticed("quiet", "nothing to say");
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_cluster_that_never_agrees_is_noticed() {
    let mute = || -> Tamper {
        Box::new(|_, _, envelope| {
            !matches!(envelope.message, Message::Push { .. } | Message::Delta { .. })
        })
    };
    Breach::of("calm", mute).is_noticed("same", "after the faults have ended");
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_vector_that_shrinks_is_noticed() {
    let breach = Breach { fate: Fate::Forgets, ..Breach::of("calm", nothing) };
    breach.is_noticed("vector", "no longer claims");
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_dot_that_is_used_twice_is_noticed() {
    let breach = Breach { fate: Fate::Forgets, ..Breach::of("calm", nothing) };
    breach
        .muting(&["vector", "order", "shown", "batch", "conflict"])
        .is_noticed("dots", "was given");
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_stamp_that_goes_back_is_noticed() {
    let breach = Breach { fate: Fate::Dies, ..Breach::of("calm", nothing) };
    breach.muting(&["vector"]).is_noticed("order", "after");
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_deletion_that_is_undone_is_noticed() {
    let breach = Breach::of("batches", nothing);
    let breach = Breach { fate: Fate::Dies, plan: spread_slowly, ..breach };
    let muted = &["vector", "shown", "batch", "conflict"];
    breach.muting(muted).is_noticed("order", "has come back after its deletion");
}

/// A node loses writes that only it held, and the checkers are not notified of its crash.
#[test]
fn an_acknowledged_write_that_is_lost_is_noticed() {
    let breach = Breach::of("calm", nothing);
    let breach = Breach { fate: Fate::Dies, plan: spread_slowly, ..breach };
    let muted = &["vector", "order", "shown", "batch", "conflict"];
    breach.muting(muted).is_noticed("acknowledged", "was acknowledged");
}

#[test]
fn a_disk_that_forgets_what_it_had_synced_is_noticed() {
    let breach =
        Breach { fate: Fate::Lied, plan: crash_all_in_the_end, ..Breach::of("disks", nothing) };
    let muted = &["vector", "order", "shown", "batch", "conflict"];
    breach.muting(muted).is_noticed("acknowledged", "was acknowledged");
}

/// The checker is given a lower limit than the protocol's, so a normal run exceeds it.
#[test]
fn too_many_exchanges_are_noticed() {
    let breach = Breach { exchanges_max: 0, ..Breach::of("bulk", nothing) };
    breach.is_noticed("bounds", "at once");
}

/// Gossip with a node that lacks collected tombstones resurrects deleted keys.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn an_open_gate_is_noticed() {
    let breach = Breach { careless: Careless::OpensTheGate, ..Breach::of("absence", nothing) };
    breach.muting(&["vector"]).is_noticed("order", "has come back after its deletion");
}

/// If the members' reports are dropped, tombstones are never collected.
#[test]
fn a_tombstone_that_stays_is_noticed() {
    let withhold = || -> Tamper {
        Box::new(|_, _, envelope| !matches!(envelope.message, Message::Report { .. }))
    };
    Breach::of("deletes", withhold).is_noticed("collected", "tombstones are left");
}

/// The checkers to mute so that `resurrection` is the one that fails.
const BUT_RESURRECTION: &[&str] = &[
    "vector",
    "shown",
    "batch",
    "conflict",
    "order",
    "same",
    "acknowledged",
    "alarm",
    "collected",
];

/// Returns a bug in tombstone collection or in the purging of expired keys.
fn collecting(scenario: &'static str, careless: Careless) -> Breach {
    Breach { careless, ..Breach::of(scenario, nothing) }
}

/// If a tombstone is collected before every node has it, the deleted value reappears at nodes whose vector contains the
/// delete.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_tombstone_that_goes_too_early_is_noticed() {
    for scenario in ["deletes", "returns"] {
        let breach = collecting(scenario, Careless::CollectsEarly).muting(BUT_RESURRECTION);
        breach.is_noticed("resurrection", "which was deleted by");
    }
}

/// Scripts a write that travels over a slow link to a relay while its writer crashes. Meanwhile a delete with a greater
/// stamp spreads and is collected, also by the writer's next incarnation, which the relay does not learn of.
fn late_at_a_relay(plan: &mut Plan) {
    const WRITER: usize = 0;
    const RELAY: usize = 1;
    let others = || vec![2, 3];
    let set = |value: &str| ClientRequest::Set(b"k".to_vec(), value.as_bytes().to_vec());
    let profile = "description = 'one way is slow'\n[default]\nlatency = '1ms'\n\
                   [[link]]\nfrom = 0\nto = 1\none_way = true\nlatency = '2s'";
    plan.nodes = 4;
    plan.wires = Wires::Profile(Box::new(Profile::parse("late", profile).expect("it is one")));
    plan.delivery = Delivery::Lossy;
    plan.detection = Duration::from_secs(60);
    plan.settings.fanout = 1;
    plan.settings.eager = true;
    plan.settings.relay_window = Some(Duration::ZERO);
    plan.settings.interval = Duration::from_millis(50);
    plan.settings.durability = Durability::None;
    plan.settings.retire_after = Duration::from_secs(3_600);
    let at = Duration::from_millis;
    let ask = |node, requests| Act::Ask { node, requests };
    let cut = |from, to| Act::Cut { from, to, one_way: true };
    plan.acts = vec![
        (at(10_000), ask(3, vec![set("before")])),
        // From now on the writer receives nothing, and its messages reach only the relay.
        (at(12_000), cut(vec![RELAY, 2, 3], vec![WRITER])),
        (at(12_000), cut(vec![WRITER], others())),
        (at(12_100), ask(WRITER, vec![set("late")])),
        (
            at(12_101),
            ask(3, vec![set("once"), set("more"), ClientRequest::Delete(vec![b"k".to_vec()])]),
        ),
        (at(12_800), Act::Crash(WRITER)),
        (at(12_810), Act::Heal),
        (at(12_810), cut(others(), vec![RELAY])),
        (at(12_810), cut(vec![RELAY], vec![WRITER])),
        (at(12_820), Act::Restart(WRITER)),
        (at(15_000), Act::Heal),
    ];
    plan.faults_end = at(15_000);
}

/// A relay forwards a write that has lost to a delete. It reaches a node that has already collected that delete.
#[test]
fn a_relay_of_losers_is_noticed() {
    let breach = collecting("deletes", Careless::RelaysLosers);
    let breach = Breach { plan: late_at_a_relay, ..breach };
    breach.is_noticed("order", "has come back after its deletion");
}

/// A member may have lost data that its earlier incarnation reported. If that report still counts, the member's vector
/// comes to contain a delete that it never received.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_row_of_an_earlier_life_is_noticed() {
    let breach = collecting("retire-in-partition", Careless::KeepsOldRows);
    Breach { plan: keep_dying, ..breach }.is_noticed("vector", "claims");
}

/// A write that a member sent before it had the delete is still in flight while the others collect the tombstone.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_vector_that_does_not_cover_the_rows_is_noticed() {
    let breach = Breach { first_seed: 975, ..collecting("deletes", Careless::IgnoresRows) };
    // A version that the collected deletion had replaced shows again.
    breach.is_noticed("order", " after ");
}

#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_key_that_stays_after_its_end_is_noticed() {
    let breach = collecting("deadlines", Careless::KeepsExpired);
    breach.is_noticed("expired", "keys with deadlines that have passed are left");
}

/// An expired key is purged before the other nodes have reported their expiry watermarks. A node that still has the key
/// reports corruption.
#[test]
#[ignore = "needs the optimised build of tests/run"]
fn a_key_that_is_taken_out_too_early_is_noticed() {
    let breach = collecting("deadlines", Careless::ForgetsEarly);
    breach.is_noticed("alarm", "but other cells");
}
