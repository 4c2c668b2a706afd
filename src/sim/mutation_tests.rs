//! Mutation tests for the checkers of eventual mode: each test injects one bug and expects a checker to detect it.
//!
//! A bug is injected by tampering with a node's messages, by losing a node's data without notifying the checkers, or by
//! an `InjectedBug` switch. The protocol under test is otherwise the production code. Each test tries seeds of a
//! scenario until the expected checker fails with the expected text, and then shows that the same run passes without
//! the bug. To reach a later checker, a test mutes the checkers that would fail first.
//!
//! `MutationTest::new` takes the name of a scenario, and `assert_detected` the name of a checker:
//!
//! | Checker | Fails if |
//! |---|---|
//! | `shown` | a read at a node does not return the greatest write that has reached it |
//! | `order` | a key goes back to an older version |
//! | `invented` | a message or a store has a value that no client wrote |
//! | `batch` | only a part of a multi-key write is visible |
//! | `dots` | a dot or stamp is used twice |
//! | `vector` | a version vector shrinks, or has a dot whose write is missing |
//! | `conflict` | a conflict is reported wrongly, or not at all |
//! | `acknowledged` | an acknowledged write is lost although a node should still hold it |
//! | `answer` | a peer confirms a write that it lacks |
//! | `resurrection` | a deleted value reappears |
//! | `same`, `collected`, `expired` | at the end, nodes differ, or have tombstones or expired keys left |
//! | `quiet` | converged nodes send more than the openings of rounds |
//! | `bounds` | a node runs too many exchanges at once |
//! | `alarm` | a correct node is reported as damaged or malicious |

use std::collections::BTreeMap;
use std::time::Duration;

use super::check::{Checks, Violation};
use super::plan::{Act, ClientRequest, Delivery, Plan, Wires};
use super::scenario::Scenario;
use super::trial;
use super::world::{Tamper, World};
use crate::protocol::gossip::delta::{Captured, EXCHANGES_MAX};
use crate::protocol::model::cell::{Content, Seen, Write};
use crate::protocol::model::config::Durability;
use crate::protocol::model::digest::DigestHash;
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::version::VersionVector;
use crate::protocol::profile::Profile;
use crate::protocol::shard::{InjectedBug, Shard};
use crate::protocol::store::Fingerprint;
use crate::protocol::wire::message::Message;

/// The maximum number of seeds that a test tries.
const SEEDS_MAX: u64 = 1_000;

/// A bug to inject, with the run that should expose it.
struct MutationTest {
    scenario: &'static str,
    change_plan: fn(&mut Plan),
    /// Creates the hook that modifies or drops each message. The hook gets the sender's shard, the first receiver and
    /// the message.
    tamper: fn() -> Tamper,
    /// The checkers whose failures are ignored.
    muted: &'static [&'static str],
    hidden_loss: HiddenLoss,
    /// The limit on concurrent exchanges that the checkers enforce.
    exchanges_max: usize,
    injected_bug: InjectedBug,
    /// The first seed to try. For a bug that rarely shows, it is a seed known to expose it.
    first_seed: u64,
}

/// A loss of a node's data about which the checkers are not notified.
#[derive(Clone, Copy, PartialEq)]
enum HiddenLoss {
    /// No such loss.
    None,
    /// The node crashes and restarts empty, as a new origin.
    RestartsEmpty,
    /// The node crashes and restarts empty, under its previous origin.
    ReusesOrigin,
    /// At every start, the node's disk has lost half of what it had reported as durable.
    LosesSyncedFrames,
}

impl MutationTest {
    fn new(scenario: &'static str, tamper: fn() -> Tamper) -> Self {
        Self {
            scenario,
            change_plan: |_| (),
            tamper,
            muted: &[],
            hidden_loss: HiddenLoss::None,
            exchanges_max: EXCHANGES_MAX,
            injected_bug: InjectedBug::No,
            first_seed: 1,
        }
    }

    fn muting(self, muted: &'static [&'static str]) -> Self {
        Self { muted, ..self }
    }

    /// Runs one seed, with or without the bug. Returns the first violation that a checker finds.
    fn run(&self, seed: u64, has_bug: bool) -> Option<Violation> {
        let scenario = Scenario::named(self.scenario).expect("the scenario exists");
        let mut plan = scenario.plan(seed, None);
        (self.change_plan)(&mut plan);
        if self.hidden_loss == HiddenLoss::ReusesOrigin {
            // With a roster, such a node would notice that its peers hold more of its writes than it does, and resync.
            plan.settings.roster = false;
        }
        if has_bug
            && matches!(self.hidden_loss, HiddenLoss::RestartsEmpty | HiddenLoss::ReusesOrigin)
        {
            let crash_at = plan.faults_end.mul_f64(0.9);
            plan.acts.extend([(crash_at, Act::Crash(0)), (crash_at, Act::Restart(0))]);
        }
        plan = plan.varied();
        if has_bug {
            plan.reuses_origins = self.hidden_loss == HiddenLoss::ReusesOrigin;
            plan.injected_bug = self.injected_bug;
            plan.disks_lose_synced_frames = self.hidden_loss == HiddenLoss::LosesSyncedFrames;
        }
        let keeps_sent = false;
        let mut world = World::new(plan, keeps_sent);
        let mut checks = Checks::new(&world);
        if has_bug {
            world.tamper = Some((self.tamper)());
            checks.muted = self.muted;
            checks.exchanges_max = self.exchanges_max;
            checks.observes_crashes =
                !matches!(self.hidden_loss, HiddenLoss::RestartsEmpty | HiddenLoss::ReusesOrigin);
        }
        trial::run_with_checker(checks, world, None).violation
    }

    /// Tries seeds until `checker` fails with a message that contains `expected_text`, and asserts that this seed
    /// passes without the bug.
    fn assert_detected(&self, checker: &str, expected_text: &str) {
        let mut other_failures = BTreeMap::<String, u64>::new();
        for seed in (self.first_seed..=SEEDS_MAX).chain(1..self.first_seed) {
            let (with_bug, without_bug) = (true, false);
            let Some(violation) = self.run(seed, with_bug) else { continue };
            if violation.checker == checker && violation.what.contains(expected_text) {
                assert_eq!(
                    self.run(seed, without_bug),
                    None,
                    "seed {seed} must pass without the bug"
                );
                return;
            }
            other_failures
                .entry(format!("[{}] {}", violation.checker, violation.what))
                .or_insert(seed);
        }
        panic!(
            "no [{checker}] said {expected_text:?} in {SEEDS_MAX} seeds; instead: {other_failures:#?}"
        );
    }
}

/// Leaves all messages unchanged.
fn no_tampering() -> Tamper {
    Box::new(|_, _, _| true)
}

/// Crashes and restarts the nodes in turn, each ten times.
fn crash_repeatedly(plan: &mut Plan) {
    for number in 0..10 * plan.nodes {
        let at = plan.faults_end.mul_f64(number as f64 / (10 * plan.nodes) as f64);
        let node = number % plan.nodes;
        plan.acts.extend([(at, Act::Crash(node)), (at, Act::Restart(node))]);
    }
}

/// Replaces the plan's faults by one crash of all nodes after the last write. Writes are synced before they are
/// acknowledged, so none may be lost.
fn crash_all_at_the_end(plan: &mut Plan) {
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
            // `captured` is the sender's state, which only the last chunk carries.
            chunk.captured.get_or_insert_with(|| Captured {
                vector: shard.vector().clone(),
                lamport: shard.lamport(),
                horizon: Some(shard.horizon().clone()),
            });
        }
        true
    })
}

/// If a cell is overwritten while a delta is being sent, the delta carries the newer write instead. This removes such
/// writes.
fn skip_superseding() -> Tamper {
    let mut vectors_at_start = BTreeMap::new();
    Box::new(move |shard: &Shard, to, envelope| {
        if let Message::Delta { chunk, .. } = &mut envelope.message {
            let vector: &mut VersionVector =
                vectors_at_start.entry((shard.config().node, to, chunk.exchange)).or_default();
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
    MutationTest::new("bulk", merge_early).assert_detected("vector", "claims");
}

/// After an early merge of the vector, the receiver skips the later chunks' cells as already known.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_vector_merged_early_loses_what_comes_later() {
    let mutation = MutationTest::new("bulk", merge_early).muting(&["vector"]);
    mutation.assert_detected("shown", "has reached it");
}

/// After an early merge of the vector, nodes have equal vectors but different data, which rounds never repair.
#[test]
fn a_vector_merged_early_makes_nodes_differ_for_ever() {
    let muted = &["vector", "shown", "batch", "conflict", "alarm", "acknowledged"];
    MutationTest::new("bulk", merge_early).muting(muted).assert_detected("same", "differ");
}

/// A cell is superseded while a delta is sent, and the receiver gets neither the cell nor its replacement.
#[test]
fn a_superseded_cell_that_is_skipped_is_noticed() {
    MutationTest::new("bulk", skip_superseding).assert_detected("vector", "claims");
}

/// If the only node with the skipped replacement then crashes, the others differ permanently.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_superseded_cell_that_is_skipped_makes_nodes_differ_for_ever() {
    let muted = &["vector", "shown", "batch", "conflict", "alarm", "acknowledged"];
    // Repair is turned off, because it would hide the divergence.
    let injected_bug = InjectedBug::LeavesDamage;
    let mutation = MutationTest {
        change_plan: crash_repeatedly,
        injected_bug,
        first_seed: 279,
        ..MutationTest::new("bulk", skip_superseding)
    };
    mutation.muting(muted).assert_detected("same", "differ");
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_forged_value_in_a_message_is_noticed() {
    let forge = || change_writes(|_, write| write.cells[0].content = Content::from(&b"forged"[..]));
    MutationTest::new("calm", forge).assert_detected("invented", "forged");
}

/// With the check of messages muted (it has a name of its own for that), the forged value is detected when a node
/// serves it.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_forged_value_in_a_store_is_noticed() {
    let forge = || change_writes(|_, write| write.cells[0].content = Content::from(&b"forged"[..]));
    let mutation = MutationTest::new("calm", forge).muting(&["invented in messages"]);
    mutation.assert_detected("invented", "shows \"forged\"");
}

/// Messages carry only the first cell of each multi-key write.
#[test]
fn a_partial_write_is_noticed() {
    let split = || change_writes(|_, write| write.cells.truncate(1));
    MutationTest::new("batches", split).assert_detected("batch", "shows for");
}

/// A cell's `seen` lists the versions that its writer knew. Without it, an ordinary overwrite looks concurrent.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_false_conflict_is_noticed() {
    let clear_seen = || {
        change_writes(|_, write| {
            write.cells.iter_mut().for_each(|cell| cell.seen = Seen::default())
        })
    };
    MutationTest::new("calm", clear_seen).assert_detected("conflict", "which knew of it");
}

/// If every write claims to have seen all others, no conflict is reported.
#[test]
fn an_unreported_conflict_is_noticed() {
    let mark_all_seen = || {
        change_writes(|shard, write| {
            for origin in shard.vector().iter().map(|(origin, _)| origin) {
                let all = Dot { origin, seq: u64::MAX };
                write.cells.iter_mut().for_each(|cell| cell.seen.insert(all));
            }
        })
    };
    MutationTest::new("hot-key", mark_all_seen).assert_detected("conflict", "does not say");
}

/// Rounds open with a wrong fingerprint. A peer with an equal vector then reports corruption.
#[test]
fn a_wrong_fingerprint_is_noticed() {
    let clear_fingerprints = || -> Tamper {
        Box::new(|_, _, envelope| {
            if let Message::Open { fingerprint, .. } = &mut envelope.message {
                *fingerprint = Fingerprint::default();
            }
            true
        })
    };
    MutationTest::new("calm", clear_fingerprints).assert_detected("alarm", "but other cells");
}

/// A node quarantines a peer whose stamps are implausibly far ahead.
#[test]
fn a_peer_that_is_put_into_quarantine_is_noticed() {
    let inflate_stamps = || change_writes(|_, write| write.stamp.lamport.0 += 1 << 60);
    let mutation = MutationTest::new("calm", inflate_stamps).muting(&["invented in messages"]);
    mutation.assert_detected("alarm", "quarantines");
}

/// Every peer answers that it holds the write that it was asked about.
#[test]
fn a_false_confirmation_is_noticed() {
    let always_confirm = || -> Tamper {
        Box::new(|_, _, envelope| {
            if let Message::Answer { covers, .. } = &mut envelope.message {
                *covers = true;
            }
            true
        })
    };
    MutationTest { change_plan: spread_slowly, ..MutationTest::new("calm", always_confirm) }
        .assert_detected("answer", "which it does not");
}

/// Every round opens with the hash of an empty vector, so peers go on to exchange digests although they agree.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn traffic_after_convergence_is_noticed() {
    let falsify_digests = || -> Tamper {
        Box::new(|_, _, envelope| {
            if let Message::Open { digest, hash, .. } = &mut envelope.message {
                *digest = None;
                *hash = DigestHash::of(&VersionVector::default());
            }
            true
        })
    };
    MutationTest::new("calm", falsify_digests).assert_detected("quiet", "while idle");
}

/// All pushes and deltas are dropped, so no write leaves its node.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_cluster_that_never_agrees_is_noticed() {
    let drop_writes = || -> Tamper {
        Box::new(|_, _, envelope| {
            !matches!(envelope.message, Message::Push { .. } | Message::Delta { .. })
        })
    };
    MutationTest::new("calm", drop_writes).assert_detected("same", "after the faults have ended");
}

/// A node restarts empty, and the checkers are not notified of its crash. To them, its vector has lost dots.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_vector_that_shrinks_is_noticed() {
    let mutation = MutationTest {
        hidden_loss: HiddenLoss::ReusesOrigin,
        ..MutationTest::new("calm", no_tampering)
    };
    mutation.assert_detected("vector", "no longer claims");
}

/// A node restarts empty under its previous origin, and so numbers its writes from 1 again.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_dot_that_is_used_twice_is_noticed() {
    let mutation = MutationTest {
        hidden_loss: HiddenLoss::ReusesOrigin,
        ..MutationTest::new("calm", no_tampering)
    };
    mutation
        .muting(&["vector", "order", "shown", "batch", "conflict"])
        .assert_detected("dots", "was given");
}

/// A node restarts empty, so its keys go back to older versions while it catches up.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_stamp_that_goes_back_is_noticed() {
    let mutation = MutationTest {
        hidden_loss: HiddenLoss::RestartsEmpty,
        ..MutationTest::new("calm", no_tampering)
    };
    mutation.muting(&["vector"]).assert_detected("order", "after");
}

/// A node restarts empty and has lost a delete. It then gets the deleted value from a peer that lacks the delete.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_deletion_that_is_undone_is_noticed() {
    let mutation = MutationTest::new("batches", no_tampering);
    let mutation = MutationTest {
        hidden_loss: HiddenLoss::RestartsEmpty,
        change_plan: spread_slowly,
        ..mutation
    };
    let muted = &["vector", "shown", "batch", "conflict"];
    mutation.muting(muted).assert_detected("order", "has come back after its deletion");
}

/// A node loses writes that only it held, and the checkers are not notified of its crash.
#[test]
fn an_acknowledged_write_that_is_lost_is_noticed() {
    let mutation = MutationTest::new("calm", no_tampering);
    let mutation = MutationTest {
        hidden_loss: HiddenLoss::RestartsEmpty,
        change_plan: spread_slowly,
        ..mutation
    };
    let muted = &["vector", "order", "shown", "batch", "conflict"];
    mutation.muting(muted).assert_detected("acknowledged", "was acknowledged");
}

#[test]
fn a_disk_that_forgets_what_it_had_synced_is_noticed() {
    let mutation = MutationTest {
        hidden_loss: HiddenLoss::LosesSyncedFrames,
        change_plan: crash_all_at_the_end,
        ..MutationTest::new("disks", no_tampering)
    };
    let muted = &["vector", "order", "shown", "batch", "conflict"];
    mutation.muting(muted).assert_detected("acknowledged", "was acknowledged");
}

/// The checker is given a lower limit than the protocol's, so a normal run exceeds it.
#[test]
fn too_many_exchanges_are_noticed() {
    let mutation = MutationTest { exchanges_max: 0, ..MutationTest::new("bulk", no_tampering) };
    mutation.assert_detected("bounds", "at once");
}

/// Gossip with a peer that has missed deletes whose tombstones are already collected resurrects the deleted keys.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn gossip_with_a_peer_behind_the_horizon_is_noticed() {
    let mutation = MutationTest {
        injected_bug: InjectedBug::AdmitsAllPeers,
        ..MutationTest::new("absence", no_tampering)
    };
    mutation.muting(&["vector"]).assert_detected("order", "has come back after its deletion");
}

/// Members report which writes they hold. Without those reports, tombstones are never collected.
#[test]
fn an_uncollected_tombstone_is_noticed() {
    let drop_reports = || -> Tamper {
        Box::new(|_, _, envelope| !matches!(envelope.message, Message::Report { .. }))
    };
    MutationTest::new("deletes", drop_reports).assert_detected("collected", "tombstones are left");
}

/// The checkers to mute so that `resurrection` is the one that fails.
const ALL_BUT_RESURRECTION: &[&str] = &[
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

/// Returns a test for a bug in tombstone collection or in the purging of expired keys.
fn collection_bug(scenario: &'static str, injected_bug: InjectedBug) -> MutationTest {
    MutationTest { injected_bug, ..MutationTest::new(scenario, no_tampering) }
}

/// If a tombstone is collected before every node has it, the deleted value reappears at nodes whose vector contains the
/// delete.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_tombstone_collected_too_early_is_noticed() {
    for scenario in ["deletes", "returns"] {
        let mutation =
            collection_bug(scenario, InjectedBug::CollectsEarly).muting(ALL_BUT_RESURRECTION);
        mutation.assert_detected("resurrection", "which was deleted by");
    }
}

/// Replaces the plan by a script in which a write arrives after the delete that supersedes it has been collected.
///
/// The write travels for 2 s over a slow link to a *relay*, a peer that forwards pushes to the other nodes, and its
/// writer crashes. Meanwhile a delete with a greater stamp spreads and is collected. The writer's next incarnation
/// collects it too, and the relay does not learn of that incarnation.
fn delay_write_to_relay(plan: &mut Plan) {
    const WRITER: usize = 0;
    const RELAY: usize = 1;
    let other_nodes = || vec![2, 3];
    let set = |value: &str| ClientRequest::Set(b"k".to_vec(), value.as_bytes().to_vec());
    let profile = "description = 'one way is slow'\n[default]\nlatency = '1ms'\n\
                   [[link]]\nfrom = 0\nto = 1\none_way = true\nlatency = '2s'";
    plan.set_nodes(4);
    plan.wires =
        Wires::Profile(Box::new(Profile::parse("late", profile).expect("the profile is valid")));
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
    // These cuts are one-way. Times are in milliseconds.
    let cut = |from, to| Act::Cut { from, to, one_way: true };
    plan.acts = vec![
        (at(10_000), ask(3, vec![set("before")])),
        // From now on the writer receives nothing, and its messages reach only the relay.
        (at(12_000), cut(vec![RELAY, 2, 3], vec![WRITER])),
        (at(12_000), cut(vec![WRITER], other_nodes())),
        (at(12_100), ask(WRITER, vec![set("late")])),
        // The two writes raise node 3's Lamport counter, so that its delete wins against the slow write.
        (
            at(12_101),
            ask(3, vec![set("once"), set("more"), ClientRequest::Delete(vec![b"k".to_vec()])]),
        ),
        (at(12_800), Act::Crash(WRITER)),
        (at(12_810), Act::Heal),
        (at(12_810), cut(other_nodes(), vec![RELAY])),
        (at(12_810), cut(vec![RELAY], vec![WRITER])),
        (at(12_820), Act::Restart(WRITER)),
        (at(15_000), Act::Heal),
    ];
    plan.faults_end = at(15_000);
}

/// A relay forwards a write that has lost to a delete. It reaches a node that has already collected that delete.
#[test]
fn relaying_a_superseded_write_is_noticed() {
    let mutation = collection_bug("deletes", InjectedBug::RelaysLosers);
    let mutation = MutationTest { change_plan: delay_write_to_relay, ..mutation };
    mutation.assert_detected("order", "has come back after its deletion");
}

/// A member reports that it has a delete, then crashes and loses the delete. If the others still trust that report,
/// they collect the tombstone. The member later merges their vectors, and so claims a delete that no peer can send it
/// any more.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn trusting_an_earlier_incarnations_report_is_noticed() {
    let mutation = collection_bug("retire-in-partition", InjectedBug::KeepsOldReports);
    MutationTest { change_plan: crash_repeatedly, ..mutation }.assert_detected("vector", "claims");
}

/// A member sends a write before it has the delete that supersedes it. With this bug, the others collect the tombstone
/// while that write is still in flight.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn collecting_without_all_reported_writes_is_noticed() {
    let mutation =
        MutationTest { first_seed: 975, ..collection_bug("deletes", InjectedBug::IgnoresReports) };
    // The version that the collected delete had replaced becomes visible again, so its stamp goes back.
    mutation.assert_detected("order", " after ");
}

#[test]
#[ignore = "needs the optimised build of tests/full"]
fn an_unpurged_expired_key_is_noticed() {
    let mutation = collection_bug("deadlines", InjectedBug::KeepsExpired);
    mutation.assert_detected("expired", "keys with deadlines that have passed are left");
}

/// A node purges an expired key without waiting for the other nodes' reports on how far their expiry has advanced. A
/// node that still has the key then reports corruption.
#[test]
#[ignore = "needs the optimised build of tests/full"]
fn a_key_purged_too_early_is_noticed() {
    let mutation = collection_bug("deadlines", InjectedBug::PurgesEarly);
    mutation.assert_detected("alarm", "but other cells");
}
