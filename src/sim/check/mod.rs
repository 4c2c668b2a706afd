//! The invariant checkers for simulated runs in eventual mode, kept separate from the world that they check.
//!
//! `Checks` inspects every step of a world (a `Happening`) twice. Before the step, it predicts the step's effects in a
//! reference model, the `Oracle`. After the step, it compares the node with that model. A violation is reported as a
//! `Violation`, under one of the names below. The oracle numbers all writes and keys, and the checkers refer to them by
//! these numbers.
//!
//! A node *shows* the version of a key that a read there returns. The table is a summary, and each module gives the
//! exceptions, such as crashes, joins and collected tombstones.
//!
//! | checker | invariant | module |
//! |---|---|---|
//! | shown | a node shows exactly the greatest write that reached it, with the value as written | `shown` |
//! | order | the stamp that a node shows for a key only increases, so a delete is not undone | `shown` |
//! | invented | every cell in a message or a store was written by a client, and is unchanged | `oracle`, `shown` |
//! | batch | if a node shows one cell of a write, it shows all that are not superseded | `batch` |
//! | dots | no dot or stamp is used twice | `oracle` |
//! | vector | a version vector never shrinks, and the cell of each dot is held or superseded | `vector` |
//! | conflict | a node reports a conflict exactly when it merges two concurrent writes | `conflict` |
//! | acknowledged | an acknowledged write is lost only with the last node that held it | `acknowledged` |
//! | answer | a peer that confirms a write holds it | `answer` |
//! | resurrection | a node that holds a delete never shows a value that causally precedes the delete | `resurrection` |
//! | collected | at the end, no tombstone is left | `same` |
//! | expired | at the end, no expired key is left | `same` |
//! | same | at the end, all nodes have the same cells, summaries and counts | `same` |
//! | quiet | at the end, nodes send only the opening messages of rounds | `same` |
//! | bounds | concurrent exchanges, and so their memory, stay within the limit | `bounds` |
//! | alarm | no correct node is reported as damaged or malicious | `bounds` |
//!
//! The tests in `mutation_tests` inject bugs to show that each checker can fail.

mod acknowledged;
mod answer;
mod batch;
mod bounds;
mod conflict;
mod oracle;
mod resurrection;
mod same;
mod shown;
mod vector;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::happening::Happening;
use super::plan::{Act, ClientRequest, is_ending};
use super::world::World;
use crate::protocol::command::operation::Answer;
use crate::protocol::gossip::delta::EXCHANGES_MAX;
use crate::protocol::model::cell::{Content, Write};
use crate::protocol::model::stamp::Dot;
use crate::protocol::model::time::Time;
use crate::protocol::wire::event::{Conflict, Event};
use crate::protocol::wire::message::Message;
use crate::protocol::wire::outcome::{Failure, Outcome, Token};
use acknowledged::DurabilityChecker;
use answer::ConfirmationChecker;
use oracle::Oracle;
use shown::VisibilityChecker;
use vector::VectorChecker;

/// A name for `Checks::muted` that mutes the checker `invented` for messages, but not for stores.
const INVENTED_IN_MESSAGES: &str = "invented in messages";

/// An invariant violation that a checker found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The virtual time of the violation.
    pub at: Time,
    /// The affected node, if there is a single one.
    pub node: Option<usize>,
    /// The checker's name, as in the module's table.
    pub checker: &'static str,
    /// A description of the violation.
    pub what: String,
}

/// All checkers of a run. See the module's documentation.
#[derive(Debug)]
pub(crate) struct Checks {
    oracle: Oracle,
    visibility: VisibilityChecker,
    vectors: VectorChecker,
    durability: DurabilityChecker,
    confirmations: ConfirmationChecker,
    /// The writes whose replies have not reached their clients, by the oracle's numbers.
    unacknowledged_writes: BTreeMap<Token, usize>,
    /// The expected results of the current step.
    expected: ExpectedStep,
    /// The checkers whose failures are ignored, so that tests can reach the others.
    pub(super) muted: &'static [&'static str],
    /// The limit on a node's concurrent exchanges in one direction.
    pub(super) exchanges_max: usize,
    /// Whether the checkers are notified of crashes. Only tests turn this off.
    pub(super) observes_crashes: bool,
}

/// The inputs and expected results of a step, computed before it is performed.
#[derive(Debug, Default)]
struct ExpectedStep {
    /// The node to check after the step, if any.
    node: Option<usize>,
    requests: Vec<(Token, ClientRequest)>,
    /// The keys that the step may change, by the oracle's numbers.
    touched_keys: Vec<usize>,
    /// The writes that the step delivers or makes, by the oracle's numbers.
    writes: Vec<usize>,
    /// The dots that the step's message has delivered so far, to recognize one that it repeats.
    delivered_dots: BTreeSet<Dot>,
    conflicts: Vec<Conflict>,
    /// The node that stops or is rolled back in this step.
    stopped_node: Option<usize>,
    /// The cells that the step delivers as part of a peer's full copy. An empty node merges them in this step. Any
    /// other node merges them only when the copy is complete, in its join.
    full_copy_cells: Vec<FullCopyCell>,
}

/// A cell in a chunk of a peer's full copy.
#[derive(Clone, Copy, Debug)]
struct FullCopyCell {
    /// The oracle's number of its write.
    write_number: usize,
    key_number: usize,
    /// Its dot, unless the receiver held that dot already.
    new_dot: Option<Dot>,
}

/// How writes reach a node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    /// In a handshake, a push or an ordinary delta.
    Gossip,
    /// In the full copy that a resyncing node fetches.
    FullCopy,
}

impl Violation {
    /// Returns a violation at `node`. `Checks::unless_muted` fills in the time.
    fn at_node(node: usize, checker: &'static str, what: String) -> Self {
        Self { at: Time::START, node: Some(node), checker, what }
    }

    /// Returns a violation that concerns no single node.
    fn without_node(checker: &'static str, what: String) -> Self {
        Self { at: Time::START, node: None, checker, what }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [{}] ", self.at, self.checker)?;
        if let Some(node) = self.node {
            write!(f, "n{}: ", node + 1)?;
        }
        f.write_str(&self.what)
    }
}

impl Checks {
    /// Creates the checkers for a world that has not started yet.
    pub(crate) fn new(world: &World) -> Self {
        let nodes = world.plan().nodes;
        Self {
            oracle: Oracle::new(nodes),
            visibility: VisibilityChecker::new(nodes),
            vectors: VectorChecker::new(nodes),
            durability: DurabilityChecker::default(),
            confirmations: ConfirmationChecker::default(),
            unacknowledged_writes: BTreeMap::new(),
            expected: ExpectedStep::default(),
            muted: &[],
            exchanges_max: EXCHANGES_MAX,
            observes_crashes: true,
        }
    }

    /// Drops a violation if its checker is muted, and otherwise sets its time to now.
    fn unless_muted(&self, world: &World, result: Result<(), Violation>) -> Result<(), Violation> {
        match result {
            Err(violation) if self.muted.contains(&violation.checker) => Ok(()),
            Err(violation) => Err(Violation { at: world.now(), ..violation }),
            Ok(()) => Ok(()),
        }
    }

    /// How many cells of acknowledged writes were lost with the last node that had them, including overwritten cells.
    pub(crate) fn writes_died(&self) -> usize {
        self.durability.cells_lost()
    }

    /// How many client writes the oracle has recorded, including those whose replies have not reached their clients.
    pub(crate) fn writes(&self) -> usize {
        self.oracle.writes().len()
    }

    /// Inspects a step before it is performed.
    ///
    /// # Errors
    /// When a message carries a cell that no client wrote.
    pub(crate) fn before(&mut self, world: &World, happening: &Happening) -> Result<(), Violation> {
        let result = self.predict(world, happening);
        self.unless_muted(world, result)
    }

    /// Checks the world after a step.
    ///
    /// # Errors
    /// The first invariant that is violated.
    pub(crate) fn after(&mut self, world: &World) -> Result<(), Violation> {
        if let Some(node) = self.expected.stopped_node {
            self.on_crash(world, node);
        }
        let result = self.check_step(world);
        // A write counts as acknowledged only once its reply has been released to the client.
        for token in world.released() {
            if let Some(write_number) = self.unacknowledged_writes.remove(token) {
                self.durability.add(&self.oracle.writes()[write_number]);
            }
        }
        result
    }

    /// Records that a node has stopped and lost everything that is not on its disk.
    fn on_crash(&mut self, world: &World, node: usize) {
        // `frames` is how much of the node's journal has survived.
        self.oracle.roll_back(node, world.frames(node));
        self.visibility.forget(node);
        self.vectors.forget(node);
        self.durability.on_crash(world, &self.oracle);
    }

    fn check_step(&mut self, world: &World) -> Result<(), Violation> {
        let Some(node) = self.expected.node else { return Ok(()) };
        for (token, request) in std::mem::take(&mut self.expected.requests) {
            let result = self.check_reply(world, node, token, &request);
            self.unless_muted(world, result)?;
        }
        self.observe_events(world, node);
        let confirmations = self.confirmations.check(world, node, &self.oracle);
        self.unless_muted(world, confirmations)?;
        let ExpectedStep { conflicts, touched_keys, writes, .. } = &self.expected;
        self.unless_muted(world, bounds::check(world, node, self.exchanges_max))?;
        self.unless_muted(world, bounds::check_alarms(world, node, &self.oracle))?;
        self.unless_muted(world, conflict::check(world, node, &self.oracle, conflicts))?;
        let visibility = self.visibility.check(world, node, &self.oracle, touched_keys);
        self.unless_muted(world, visibility)?;
        self.unless_muted(world, resurrection::check(world, node, &self.oracle, touched_keys))?;
        self.unless_muted(world, batch::check(world, node, &self.oracle, writes))?;
        let vector = self.vectors.check(world, node, &self.oracle);
        self.unless_muted(world, vector)?;
        if world.has_disks() {
            // Save the model's state for this length of the journal, in case a crash cuts the journal back to it.
            self.oracle.checkpoint(node, world.frames(node));
        }
        Ok(())
    }

    /// Checks a world that should have converged.
    ///
    /// # Errors
    /// The first invariant that is violated.
    pub(crate) fn finish(&self, world: &World) -> Result<(), Violation> {
        self.unless_muted(world, same::check(world, &self.oracle))?;
        let keys: Vec<usize> = self.oracle.keys().map(|(key_number, _)| key_number).collect();
        for (node, _) in world.shards() {
            self.unless_muted(world, resurrection::check(world, node, &self.oracle, &keys))?;
        }
        self.unless_muted(world, self.durability.check(world, &self.oracle))
    }

    /// Checks that gossip was idle in a period after convergence.
    ///
    /// # Errors
    /// When nodes sent anything but the opening messages of rounds.
    pub(crate) fn quiet(&self, world: &World) -> Result<(), Violation> {
        self.unless_muted(world, same::check_quiet(world))
    }

    /// Updates the oracle with a node's own actions: internal writes, joins and tombstone collection.
    fn observe_events(&mut self, world: &World, node: usize) {
        let Some(shard) = world.shard(node) else { return };
        for &FullCopyCell { write_number, key_number, new_dot } in &self.expected.full_copy_cells {
            let is_merged = new_dot.is_some_and(|dot| shard.vector().contains(dot));
            self.expected.conflicts.extend(self.oracle.on_full_copy_cell(
                node,
                write_number,
                key_number,
                is_merged,
            ));
        }
        for event in &world.output().events {
            match event {
                // The node has written a roster entry or its expiry watermark.
                Event::Enrolled { dot, .. } | Event::WatermarkWritten { dot } => {
                    self.oracle.exclude_dot(*dot)
                }
                // The node has joined a peer's full copy, which may change any key.
                Event::Joined { .. } => {
                    self.oracle.on_join(node, shard);
                    self.visibility.forget(node);
                    self.vectors.forget(node);
                    self.expected.touched_keys =
                        self.oracle.keys().map(|(key_number, _)| key_number).collect();
                }
                Event::Collected { .. } => {
                    self.oracle.on_collection(shard);
                    self.expected.touched_keys =
                        self.oracle.keys().map(|(key_number, _)| key_number).collect();
                }
                _ => {}
            }
        }
        // Where the oracle cannot predict a key's contents, it takes them from the node.
        self.oracle.adopt_unpredictable_keys(node, shard, &self.expected.touched_keys);
    }

    /// Fills `expected` for a step that is about to be performed, and delivers the writes of its message to the oracle.
    fn predict(&mut self, world: &World, happening: &Happening) -> Result<(), Violation> {
        self.expected = ExpectedStep::default();
        match happening {
            Happening::Requests { node, requests } => {
                self.expected.node = Some(*node);
                self.expected.requests = requests.clone();
            }
            Happening::Message { from, to, envelope } => {
                self.expected.node = Some(*to);
                let is_admitted = world.shard(*to).is_some_and(|shard| {
                    shard.admits(world.id(*from), envelope.origin, &envelope.message)
                });
                // A handshake carries the sender's roster entry, which is a write.
                if let Message::Handshake(handshake) = &envelope.message {
                    self.expect_writes(world, *to, handshake.entry.as_slice(), Arrival::Gossip)?;
                }
                if !is_admitted {
                    return Ok(());
                }
                match &envelope.message {
                    Message::Push { writes, .. } => {
                        self.expect_writes(world, *to, writes, Arrival::Gossip)?
                    }
                    Message::Delta { chunk, .. } => {
                        let resync_source =
                            world.shard(*to).and_then(|shard| shard.gossip().full_copy_source());
                        let is_copy = resync_source == Some(world.id(*from));
                        let arrival = if is_copy { Arrival::FullCopy } else { Arrival::Gossip };
                        self.expect_writes(world, *to, &chunk.writes, arrival)?;
                    }
                    _ => {}
                }
            }
            Happening::PeerUp { node, .. }
            | Happening::PeerDown { node, .. }
            | Happening::Synced { node, .. }
            | Happening::Wake { node } => self.expected.node = Some(*node),
            Happening::Act(Act::Crash(node) | Act::End(node))
                if self.observes_crashes && world.shard(*node).is_some() =>
            {
                self.expected.stopped_node = Some(*node);
            }
            // The stopped node's disk is replaced by an older copy, which loses writes as a crash does.
            Happening::Act(Act::BringBack(node)) if world.shard(*node).is_none() => {
                self.expected.stopped_node = Some(*node);
            }
            Happening::Act(Act::Retire { node, .. } | Act::Resync(node)) => {
                self.expected.node = Some(*node);
            }
            Happening::Act(_) | Happening::Routed { .. } | Happening::Timer(_) => {}
        }
        Ok(())
    }

    /// Records in the oracle the writes that reach a node, and predicts their conflicts.
    fn expect_writes(
        &mut self,
        world: &World,
        node: usize,
        writes: &[Write],
        arrival: Arrival,
    ) -> Result<(), Violation> {
        let Some(shard) = world.shard(node) else { return Ok(()) };
        for write in writes {
            // The oracle models neither internal keys nor keys that may have a TTL (`is_ending`).
            if write.cells.iter().any(|cell| cell.key.is_reserved()) {
                self.oracle.exclude_dot(write.dot());
                continue;
            }
            if write.cells.iter().any(|cell| is_ending(&cell.key)) {
                self.oracle.exclude_write(write.last_dot());
                continue;
            }
            let write_number = match self.oracle.find_matching_write(node, write) {
                Err(_) if self.muted.contains(&INVENTED_IN_MESSAGES) => {
                    self.oracle.write_number_of(write.stamp)
                }
                found => Some(found?),
            };
            let Some(write_number) = write_number else { continue };
            if arrival == Arrival::FullCopy {
                for (seq, cell) in (write.seq..).zip(&write.cells) {
                    let new_dot =
                        Some(Dot { seq, ..write.dot() }).filter(|it| !shard.vector().contains(*it));
                    let key_number = self.oracle.key_number(&cell.key);
                    self.expected.full_copy_cells.push(FullCopyCell {
                        write_number,
                        key_number,
                        new_dot,
                    });
                }
                continue;
            }
            self.expected.writes.push(write_number);
            let origin = write.stamp.origin;
            // A write may replace earlier writes to its cell, whose dots directly precede its own. `covers` is the
            // number of those dots. The node counts them as received too, and skips their cells if they come later in
            // this message.
            let covered_seqs = write.seq.saturating_sub(u64::from(write.covers))..write.seq;
            self.expected.delivered_dots.extend(covered_seqs.map(|seq| Dot { origin, seq }));
            for (seq, cell) in (write.seq..).zip(&write.cells) {
                let key_number = self.oracle.key_number(&cell.key);
                self.expected.touched_keys.push(key_number);
                let dot = Dot { origin, seq };
                if self.oracle.is_skipped_after_join(node, shard, dot) {
                    continue;
                }
                let is_repeated = !self.expected.delivered_dots.insert(dot);
                let is_merged = !is_repeated && !shard.vector().contains(dot);
                self.expected.conflicts.extend(self.oracle.deliver(
                    node,
                    write_number,
                    key_number,
                    is_merged,
                ));
            }
        }
        Ok(())
    }

    /// Checks the reply to a client's request, and records its write in the oracle. The write stays unacknowledged
    /// until the reply goes out to the client.
    fn check_reply(
        &mut self,
        world: &World,
        node: usize,
        token: Token,
        request: &ClientRequest,
    ) -> Result<(), Violation> {
        // `Ask` is the query behind `WAIT`: does the peer hold this node's writes?
        if let ClientRequest::Ask(peer) = request {
            self.confirmations.on_query(world, node, token, *peer);
            return Ok(());
        }
        let outcome = world.output().outcomes.iter().find(|(to, _)| *to == token).map(|(_, it)| it);
        let (answer, written) =
            (outcome.map(|it| &it.answer), outcome.and_then(Outcome::last_write));
        let is_modelled = matches!(
            request,
            ClientRequest::Set(..) | ClientRequest::SetAll(_) | ClientRequest::Delete(_)
        );
        if !is_modelled && matches!(answer, Some(Ok(_) | Err(Failure::ClockSkew(_)))) {
            written.iter().for_each(|(_, dot)| self.oracle.exclude_write(*dot));
            return Ok(());
        }
        let cells = self.expected_cells(node, request);
        let expected = match request {
            ClientRequest::Delete(_) => Answer::count(cells.len()),
            _ => Answer::Ok,
        };
        if answer != Some(&Ok(expected)) || written.is_none() && !cells.is_empty() {
            let text =
                format!("answered {request:?} by {outcome:?}, where {} keys change", cells.len());
            return Err(Violation::at_node(node, "shown", text));
        }
        let Some((stamp, dot)) = written else { return Ok(()) };
        self.expected.touched_keys.extend(cells.iter().map(|(key_number, _)| *key_number));
        self.oracle.record_write(node, stamp, dot, cells)?;
        let write_number = self.oracle.writes().len() - 1;
        self.expected.writes.push(write_number);
        self.unacknowledged_writes.insert(token, write_number);
        Ok(())
    }

    /// Returns the cells that a request should write, in key order. If a key is named twice, its last value counts.
    /// Only visible keys are deleted.
    fn expected_cells(&mut self, node: usize, request: &ClientRequest) -> Vec<(usize, Content)> {
        let mut cells: Vec<(usize, Content)> = Vec::new();
        let mut set = |key_number: usize, content: Content| {
            cells.retain(|(other_number, _)| *other_number != key_number);
            cells.push((key_number, content));
        };
        match request {
            ClientRequest::Set(key, value) => {
                set(self.oracle.key_number(key), Content::from(&value[..]));
            }
            ClientRequest::SetAll(pairs) => {
                for (key, value) in pairs {
                    set(self.oracle.key_number(key), Content::from(&value[..]));
                }
            }
            ClientRequest::Delete(keys) => {
                for key in keys {
                    let key_number = self.oracle.key_number(key);
                    let shown = self.oracle.shown_write(node, key_number);
                    if shown.is_some_and(|(_, cell)| cell.content.value().is_some()) {
                        set(key_number, Content::Tombstone);
                    }
                }
            }
            // The oracle does not model these requests (`Note` is `HSET`). `strong_check` checks those of strong mode.
            ClientRequest::Ask(_)
            | ClientRequest::Get(_)
            | ClientRequest::SetAbsent(..)
            | ClientRequest::Increment(_)
            | ClientRequest::Note(..)
            | ClientRequest::Expire(..)
            | ClientRequest::Switch { .. } => {}
        }
        cells.sort_by_key(|(key_number, _)| self.oracle.key(*key_number).clone());
        cells
    }
}
