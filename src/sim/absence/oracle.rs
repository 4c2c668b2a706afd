//! Builds the `KeyHistory` of each key by observing a simulated cluster, and reports mismatches with the model of the
//! merge rules. A mismatch is stored as a `Violation`.
//!
//! A `Call` is the part of a request that names one key. A replica's `View` of a key is the set of writes to it that
//! the replica has seen, according to its version vector and its latest fold. A *step* is one input that one simulated
//! node handles.
//!
//! The oracle learns a write's stamp and dots from the first journal that has them, so it knows a write even if the
//! client gets no reply.
//!
//! A replica *forgets* a delete, an expiry or a count when it collects the tombstone, purges the key or folds the
//! count. A member is *past the backlog* once the others no longer keep such state for it. If a write then arrives that
//! had to merge with the forgotten state, the model can no longer predict the key exactly, and the key only has to
//! satisfy the weaker checks in `bounds`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::AddAssign;

use serde::Serialize;

use super::command::{Action, Contents, reply_text};
use super::history::{Call, KeyHistory, View, Write};
use super::lan::SERVERS;
use crate::protocol::command::operation::{Answer, Moment};
use crate::protocol::model::cell::{CellWrite, Seen};
use crate::protocol::model::database::Database;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::{Time, WallTime};
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;
use crate::protocol::store::Cursor;
use crate::protocol::wire::outcome::Token;
use crate::protocol::wire::record::{self, Record};
use crate::sim::check::Violation;
use crate::sim::plan::{id_of, wall_at};
use crate::sim::records;
use crate::sim::requests::{ClientReply, Command};
use crate::sim::world::World;

/// The margins (before, after) around an expiry time. A request that is sent within them may find the key either
/// expired or not. It may wait for 5 s before it runs, and the log's clock may lag behind the wall clock.
pub(super) const EXPIRY_MARGINS_MS: (u64, u64) = (7_000, 1_000);

/// How much of a run was compared with the model.
#[derive(Clone, Copy, Default, Debug, Serialize)]
pub(crate) struct Coverage {
    /// The keys that were written.
    pub(crate) keys: usize,
    /// The keys that had to match the model exactly.
    pub(crate) keys_exact: usize,
    /// The replies that had to match the model exactly.
    pub(crate) replies_exact: usize,
    /// The requests that the progress check required to be answered, and that were.
    pub(crate) answers_owed: usize,
    /// The keys that the check for silent losses (`losses`) has compared with a single Redis server. Those are the keys
    /// without a conflict or an orphan.
    pub(crate) keys_lossless: usize,
}

/// The checker for the merge rules. It also keeps the trace and the first failure of the other checkers.
#[derive(Default)]
pub(super) struct Oracle {
    histories: BTreeMap<String, KeyHistory>,
    /// The call on each key that may still run.
    pending_calls: BTreeMap<String, PendingKeyCall>,
    /// Whether this run lets a member get past the backlog. If not, a replica that forgets state which a member still
    /// needs fails the check.
    pub(super) may_forget_needed_state: bool,
    /// The dots of the tombstones that joins have written in place of forgotten deletes; see `add_write`.
    join_tombstones: BTreeSet<Dot>,
    /// How many replies had to match the model exactly.
    replies_exact: usize,
    /// The run's trace: the time, the key if the line concerns only one, and the text.
    pub(super) trace: Vec<(Time, Option<String>, String)>,
    /// The first failed check.
    pub(super) violation: Option<Violation>,
}

/// A call that was sent and may still run.
struct PendingKeyCall {
    token: Token,
    call: Call,
    /// The positions of the call's commands in their transaction, or `None` outside a transaction.
    positions: Option<Vec<usize>>,
    /// The views on which the call may have run. These are all views, from the sending of the call onwards, of the
    /// replicas that could have served it.
    views: Vec<View>,
    has_written: bool,
}

/// A new write to one key, as one step has journaled it.
///
/// The oracle sees the replica only after the step, which may have gone on to merge other nodes' writes. The writer had
/// not seen those, and the two `*_merged_later` fields serve to leave them out of its view.
#[derive(Default)]
struct JournaledWrite {
    dots: Vec<Dot>,
    /// Used if this is a client's write: all dots that the step journaled after it, whether as cells or as additions to
    /// the version vector.
    dots_merged_later: VersionVector,
    /// Used if this is a delete that a join has written: only the dots that the step journaled after it as cells,
    /// except `replaced_dots`. `dots_merged_later` does not suit such a delete, because a join journals the peer's
    /// whole vector, including dots that the delete had seen.
    cells_merged_later: VersionVector,
    /// The dots that the write's cells had seen, and so replace.
    replaced_dots: Seen,
    /// Whether any of its cells is not a tombstone.
    has_value: bool,
    /// Whether the write found the key expired, and has a cell that replaces the expired contents. It is false if the
    /// same step had purged the key before.
    replaces_expired: bool,
    /// Whether the write replaced the whole key, or created it.
    starts_key_anew: bool,
    /// Whether the write has an *end marker*, the cell that records that the key has expired.
    has_end_marker: bool,
}

impl JournaledWrite {
    /// Adds one cell of the write. `was_purged` says that the same step purged its key earlier.
    fn add_cell(&mut self, dot: Dot, cell: &CellWrite, was_purged: bool) {
        self.dots.push(dot);
        self.replaced_dots.merge(&cell.seen);
        let has_expired =
            Role::of(&cell.field) == Role::EndMarker || cell.seen.expired_until() > WallTime(0);
        self.replaces_expired |=
            role::supersedes_older_cells(&cell.field) && has_expired && !was_purged;
        // A *filler* is a tombstone that only uses up a dot. In strong mode, a write that creates a key begins with
        // one, unless it has something to clear, such as an old TTL (see `prepare_new_key`).
        self.starts_key_anew |= role::clears_stored_cells(&cell.field) || role::is_filler(cell);
        self.has_end_marker |= Role::of(&cell.field) == Role::EndMarker;
        self.has_value |= cell.content.value().is_some();
    }
}

impl Oracle {
    pub(super) fn add_to_trace(&mut self, world: &World, key: Option<&str>, what: String) {
        if self.violation.is_none() {
            self.trace.push((world.now(), key.map(str::to_owned), what));
        }
    }

    /// Records a mismatch with the model, with the trace and the cells of its key. Only the first failure is kept.
    pub(super) fn fail(&mut self, world: &World, key: Option<&str>, what: &str) {
        let lines = self
            .trace
            .iter()
            .filter(|(_, line_key, _)| line_key.is_none() || line_key.as_deref() == key);
        let mut lines: String = lines.map(|(at, _, line)| format!("\n  {at} {line}")).collect();
        if let Some(key) = key {
            for (node, shard) in replicas(world, key) {
                lines += &format!("\n  node {node} holds: {}", describe_cells(shard, key));
            }
        }
        let what = format!("{}: {what}{lines}", key.unwrap_or("the cluster"));
        self.violation.get_or_insert(Violation {
            at: world.now(),
            node: None,
            checker: "model",
            what,
        });
    }

    /// Like `fail`, for a silent loss.
    pub(super) fn fail_with_loss(&mut self, world: &World, key: &str, what: &str) {
        if self.violation.is_none() {
            self.fail(world, Some(key), what);
            self.violation.iter_mut().for_each(|violation| violation.checker = "losses");
        }
    }

    /// Like `fail`, for a lack of progress. Adds the state of each replica.
    pub(super) fn fail_with_stall(&mut self, world: &World, key: Option<&str>, what: &str) {
        if self.violation.is_none() {
            self.fail(world, key, &format!("{what}{}", world.describe_replicas()));
            self.violation.iter_mut().for_each(|violation| violation.checker = "progress");
        }
    }

    /// Whether the documented merge rules determine the result of a request on this key now. They do not while another
    /// request on the key is pending, close to one of its expiry times, or while a replica has seen only some of a
    /// write's dots.
    pub(super) fn can_predict(&self, world: &World, key: &str) -> bool {
        let (now, (margin_before, margin_after)) = (wall_at(world.now()).0, EXPIRY_MARGINS_MS);
        let is_unpredictable = |write: &Write| {
            let has_only_some_dots = |(_, shard): (_, &Shard)| {
                write
                    .dots
                    .windows(2)
                    .any(|pair| has_seen(shard, pair[0]) != has_seen(shard, pair[1]))
            };
            write
                .expiries()
                .any(|deadline| deadline.0 < now + margin_before && now < deadline.0 + margin_after)
                || replicas(world, key).any(has_only_some_dots)
        };
        !self.pending_calls.contains_key(key)
            && !self.histories.get(key).is_some_and(|it| it.writes.iter().any(is_unpredictable))
    }

    /// Records a request before it is sent. Several `lines` are a transaction.
    pub(super) fn on_request(
        &mut self,
        world: &World,
        token: Token,
        client_node: usize,
        lines: &[&str],
    ) {
        let mut actions_by_key = BTreeMap::<_, Vec<_>>::new();
        for (position, (key, action)) in lines.iter().map(|it| Action::parse(it)).enumerate() {
            actions_by_key.entry(key).or_default().push((position, action));
        }
        for (key, key_actions) in actions_by_key {
            self.add_to_trace(
                world,
                Some(key),
                format!("node {client_node}: {}", lines.join("; ")),
            );
            let (positions, actions) = key_actions.into_iter().unzip();
            let call = Call { client_node, actions, wall: wall_at(world.now()) };
            let positions = (lines.len() > 1).then_some(positions);
            self.histories
                .entry(key.to_owned())
                .or_insert_with(|| KeyHistory::at_level(world.plan.level));
            self.pending_calls.insert(
                key.to_owned(),
                PendingKeyCall { token, call, positions, views: Vec::new(), has_written: false },
            );
        }
    }

    /// Adds a node's current view to each pending call that the node may serve.
    pub(super) fn observe_views(
        &mut self,
        world: &World,
        node: usize,
        reaches_client_node: impl Fn(usize) -> bool,
    ) {
        for (key, pending) in self
            .pending_calls
            .iter_mut()
            .filter(|(_, it)| !it.has_written && reaches_client_node(it.call.client_node))
        {
            let Some(shard) = replica(world, node, key) else { continue };
            let view = view_of(node, shard, &self.histories[key]);
            // In strong mode, or with shards, any replica may serve the call. Otherwise only the client's own node
            // does.
            let client_forwards = replica(world, pending.call.client_node, key)
                .is_some_and(|it| it.state().epoch().is_strong());
            let may_serve = view.is_strong
                || client_forwards
                || node == pending.call.client_node
                || world.plan.layout.is_some();
            if may_serve && !pending.views.contains(&view) {
                pending.views.push(view);
            }
        }
    }

    /// Adds the new writes that a step has appended to a node's journal, from `first_frame` on, to their keys'
    /// histories.
    ///
    /// One step may write and then merge other nodes' writes. The order of the journal tells which of the merged writes
    /// the writer had not seen.
    pub(super) fn observe_writes(&mut self, world: &World, node: usize, first_frame: usize) {
        let mut new_writes = BTreeMap::<_, JournaledWrite>::new();
        let (mut merged_dots, mut purged_keys) = (VersionVector::default(), BTreeSet::new());
        for frame in world.nodes[node].disk.records(first_frame) {
            for record in record::read(frame, &mut None) {
                if let Ok(Record::Purged(keys)) = &record {
                    purged_keys.extend(keys.iter().map(|(key, _)| key.clone()));
                }
                if let Ok(Record::VectorDots(dots)) = &record {
                    new_writes.values_mut().for_each(|write| {
                        write.dots_merged_later.merge(&dots.without(&merged_dots))
                    });
                    merged_dots.merge(dots);
                }
                // `Lost` is a cell that lost its merge.
                let Ok(Record::Cell(recorded) | Record::Lost(recorded)) = record else { continue };
                let (key, dot) = (
                    records::text(&recorded.cell.key),
                    Dot { origin: recorded.stamp.origin, seq: recorded.seq },
                );
                let Some(history) = self.histories.get_mut(&key) else { continue };
                if history.writes.iter().any(|write| write.dots.contains(&dot)) {
                    // The cell belongs to a known write. It came from a peer, or a join has journaled one of the
                    // replica's own cells again. For each new write found so far in this step, the cell counts as
                    // merged later.
                    let not_replacing =
                        new_writes.values_mut().filter(|write| !write.replaced_dots.contains(dot));
                    not_replacing.for_each(|write| _ = write.cells_merged_later.insert(dot));
                    if merged_dots.insert(dot) {
                        new_writes
                            .values_mut()
                            .for_each(|write| _ = write.dots_merged_later.insert(dot));
                    }
                    continue;
                }
                if let (Role::List, Some(element)) =
                    (Role::of(&recorded.cell.field), recorded.cell.content.value())
                {
                    history.ranks.insert(records::text(element), recorded.cell.field.to_vec());
                }
                let was_purged = purged_keys.contains(&recorded.cell.key);
                new_writes.entry((recorded.stamp, key)).or_default().add_cell(
                    dot,
                    &recorded.cell,
                    was_purged,
                );
            }
        }
        for ((stamp, key), write) in new_writes {
            if let Err(what) = self.add_write(world, node, &key, stamp, write) {
                self.fail(world, Some(&key), &what);
            }
        }
    }

    /// Adds a journaled write to its key's history, as a join's delete or as the result of the pending call.
    fn add_write(
        &mut self,
        world: &World,
        node: usize,
        key: &str,
        stamp: Stamp,
        write: JournaledWrite,
    ) -> Result<(), String> {
        self.observe_forgetting_and_orphans_of(world, key);
        let (Some(history), Some(shard)) = (self.histories.get_mut(key), replica(world, node, key))
        else {
            return Ok(());
        };
        let log_origin = shard.ledger().opened.as_ref().map(|it| it.origin);
        let is_cell_dropped =
            |dot: &Dot| has_seen(shard, *dot) && shard.store().stamp(*dot).is_none();
        let is_forgotten = |write: &Write| {
            (write.leaves_tombstone() || write.has_increment() || write.expiries().next().is_some())
                && write.dots.iter().any(is_cell_dropped)
        };
        // Clients' writes have the replica's origin or the log's. Only a join writes tombstones under another origin.
        let is_by_join = !write.has_value
            && ![Some(shard.config().origin), log_origin].contains(&Some(stamp.origin));
        if is_by_join && write.has_end_marker {
            // The join has deleted a key that expired while this node was disconnected. Work out which writes that
            // delete had seen. The replica has seen more by now, because the same step went on to merge the peer's
            // data. So leave out the writes whose cells it journaled after the delete, and those with a greater stamp.
            let mut seen = history
                .seen_writes(|dot| has_seen(shard, dot) && !write.cells_merged_later.contains(dot));
            seen.retain(|index| history.writes[*index].stamp < stamp);
            let line = format!("  write {} at node {node} ends {seen:?}", history.writes.len());
            let (view, wall) = (View { node, is_strong: false, seen }, wall_at(world.now()));
            let result = history.add_expiry_delete(view, wall, stamp, write.dots);
            self.add_to_trace(world, Some(key), line);
            return result;
        }
        // Suppose that the cluster has deleted a cell and collected the tombstone, and a member past the backlog
        // returns with that cell. Its join removes the cell, and writes a new tombstone for it (`docs/merging.md`).
        // The model already has the original delete, so it ignores this tombstone. If the tombstone removes more than
        // that delete did, the comparison with the model fails.
        let is_known_join_tombstone =
            write.dots.iter().all(|dot| self.join_tombstones.contains(dot));
        if is_by_join
            && (is_known_join_tombstone
                || self.may_forget_needed_state && history.writes.iter().any(is_forgotten))
        {
            self.join_tombstones.extend(write.dots);
            return Ok(());
        }
        self.add_client_write(world, node, key, stamp, write)
    }

    /// Adds `write` to the history as the effect of the command that is pending for `key`.
    fn add_client_write(
        &mut self,
        world: &World,
        node: usize,
        key: &str,
        stamp: Stamp,
        write: JournaledWrite,
    ) -> Result<(), String> {
        let JournaledWrite { dots, dots_merged_later, replaces_expired, starts_key_anew, .. } =
            write;
        let (Some(history), Some(shard)) = (self.histories.get_mut(key), replica(world, node, key))
        else {
            return Ok(());
        };
        let Some(pending) = self.pending_calls.get_mut(key).filter(|it| !it.has_written) else {
            return Err(format!("node {node} wrote {stamp} without a command"));
        };
        pending.has_written = true;
        let mut seen =
            history.seen_writes(|dot| has_seen(shard, dot) && !dots_merged_later.contains(dot));
        // `dots_merged_later` may include dots that the node had already seen before this step, so the line above may
        // have left out writes that the writer had seen. Add them back from the node's previous view.
        let previous_view = pending.views.iter().rfind(|it| it.node == node);
        let is_still_seen =
            |index: &&usize| history.writes[**index].dots.iter().any(|dot| has_seen(shard, *dot));
        seen.extend(previous_view.iter().flat_map(|it| &it.seen).filter(is_still_seen));
        let view = View { node, is_strong: stamp.epoch.is_strong(), seen };
        let mut call = pending.call.clone();
        // A request whose outcome was unknown may run long after it was sent, when its key has expired. So if the write
        // starts the key anew, run the model at the log's clock instead of the time of sending.
        if view.is_strong && starts_key_anew {
            call.wall = call.wall.max(shard.ledger().wall);
        }
        let line = format!(
            "  write {} at node {node}, stamp {stamp}, after {:?}",
            history.writes.len(),
            view.seen
        );
        let result = history.add_write(call, view, stamp, dots);
        // The roster does not always show that a writer is past the backlog. A node that was restored from an old copy
        // of its data directory is still a member, but may lack writes whose tombstones the others have already
        // collected. So compare the replicas instead: the writer is past the backlog if another replica has collected
        // up to dots that the writer lacks, or has a later fold.
        let has_left_writer_behind = |(_, other): (_, &Shard)| {
            !shard.state().causal_context().covers(other.horizon())
                || other.vector().fold_order() > shard.vector().fold_order()
        };
        if let Some(write) = history.writes.last_mut() {
            write.replaces_expired = replaces_expired;
            write.is_past_backlog =
                self.may_forget_needed_state && replicas(world, key).any(has_left_writer_behind);
        }
        self.add_to_trace(world, Some(key), line);
        self.observe_forgetting_and_orphans_of(world, key);
        result
    }

    /// Checks a reply, and returns it as text.
    pub(super) fn on_reply(
        &mut self,
        world: &World,
        token: Token,
        outcome: &ClientReply,
    ) -> String {
        let reply = match outcome {
            ClientReply::Answer(answer, _) => reply_text(answer),
            ClientReply::Refused(_) | ClientReply::NeedsStrong => format!("refused: {outcome}"),
            ClientReply::Unknown | ClientReply::Unexpected(_) => format!("unknown: {outcome}"),
        };
        let calls: Vec<_> = self.pending_calls.extract_if(.., |_, it| it.token == token).collect();
        for (key, pending) in calls {
            self.add_to_trace(world, Some(&key), format!("  -> {reply}"));
            self.observe_forgetting_and_orphans_of(world, &key);
            let result = match outcome {
                ClientReply::Answer(answer, _) => self.check_reply(&key, &pending, answer),
                ClientReply::Unexpected(what) => Err(format!("the reply is {what}")),
                ClientReply::Unknown => {
                    // The call may still run, so it stays pending unless it has already written.
                    self.pending_calls
                        .extend((!pending.has_written).then(|| (key.clone(), pending)));
                    Ok(())
                }
                _ if pending.has_written => Err("a refused command wrote".to_owned()),
                _ => Ok(()),
            };
            result.unwrap_or_else(|what| self.fail(world, Some(&key), &what));
        }
        reply
    }

    fn check_reply(
        &mut self,
        key: &str,
        pending: &PendingKeyCall,
        answer: &Answer,
    ) -> Result<(), String> {
        let replies = match (&pending.positions, answer) {
            (None, answer) => vec![reply_text(answer)],
            (Some(positions), Answer::Array(all)) => positions
                .iter()
                .map(|index| all.get(*index).map(reply_text).unwrap_or_default())
                .collect(),
            (Some(_), other) => return Err(format!("the transaction's reply is {other:?}")),
        };
        let history = self.histories.get_mut(key).expect("a key with an open call has a history");
        self.replies_exact += usize::from(history.is_exact());
        let write_index = history.latest_client_write().filter(|_| pending.has_written);
        match write_index.map(|index| history.writes[index].view.node) {
            Some(writer) => {
                // The nodes below `SERVERS` stay in the office, unlike the laptops, and so take part in every mode
                // switch.
                let is_never_late = writer < SERVERS;
                history.acknowledge(replies, is_never_late)
            }
            None => history.check_read(&pending.call, &pending.views, &replies),
        }
    }

    /// Records, for every key, whether replicas have forgotten part of it or hold orphans of it.
    pub(super) fn observe_forgetting_and_orphans(&mut self, world: &World) {
        for key in Vec::from_iter(self.histories.keys().cloned()) {
            self.observe_forgetting_and_orphans_of(world, &key);
        }
    }

    /// Like `observe_forgetting_and_orphans` for one key. Fails the check if the key has an orphan that its history
    /// does not justify.
    fn observe_forgetting_and_orphans_of(&mut self, world: &World, key: &str) {
        for (node, shard) in replicas(world, key) {
            let Some(history) = self.histories.get_mut(key) else { return };
            let was_exact = history.is_exact();
            if self.may_forget_needed_state {
                observe_forgetting(history, key, shard, wall_at(world.now()));
            }
            for orphan in shard.orphans().filter(|it| *it.cell.key == *key.as_bytes()) {
                if !history.justifies_orphan() {
                    let what =
                        format!("node {node} has set {} aside without a reason", orphan.stamp);
                    return self.fail(world, Some(key), &what);
                }
                history.orphans.insert(orphan.stamp);
            }
            if was_exact && !history.is_exact() {
                self.add_to_trace(
                    world,
                    Some(key),
                    format!("node {node} has forgotten a part of {key}"),
                );
            }
        }
    }

    /// Compares every key of a converged cluster with the model.
    pub(super) fn check_final_contents(&mut self, world: &World) {
        self.pending_calls.clear();
        self.observe_forgetting_and_orphans(world);
        let wall = wall_at(world.now());
        let check = |key: &str, history: &KeyHistory| {
            // The first replica is compared with the model, and the others with the first.
            let mut first = None;
            for (node, shard) in serving_replicas(world, key) {
                let shown = read_contents(shard, key, wall);
                match &first {
                    Some(first) if *first == shown => {}
                    Some(first) => {
                        return Err(format!("node {node} shows {shown:?}, and another {first:?}"));
                    }
                    None => history.check_contents(
                        first.insert(shown),
                        view_of(node, shard, history).seen,
                        wall,
                    )?,
                }
            }
            Ok(())
        };
        if let Some((key, what)) =
            self.histories.iter().find_map(|(key, it)| Some((key.clone(), check(key, it).err()?)))
        {
            self.fail(world, Some(&key), &what);
        }
    }

    pub(super) fn coverage(&self, answers_owed: usize, keys_lossless: usize) -> Coverage {
        let written_keys = || self.histories.values().filter(|it| !it.writes.is_empty());
        let keys_exact = written_keys().filter(|it| it.is_exact()).count();
        Coverage {
            keys: written_keys().count(),
            keys_exact,
            replies_exact: self.replies_exact,
            answers_owed,
            keys_lossless,
        }
    }
}

impl AddAssign for Coverage {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.keys_exact += other.keys_exact;
        self.replies_exact += other.replies_exact;
        self.answers_owed += other.answers_owed;
        self.keys_lossless += other.keys_lossless;
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keys, keys_exact, replies_exact, answers_owed, keys_lossless } = *self;
        let percent = (1_000 * keys_exact / keys.max(1)) as f64 / 10.0;
        if keys > 0 {
            write!(
                f,
                "compared exactly: {keys_exact} of {keys} keys ({percent}%), and {replies_exact} replies; "
            )?;
        }
        write!(
            f,
            "{keys_lossless} keys had to lose nothing; {answers_owed} requests had to be answered"
        )
    }
}

/// Returns the replicas of a key, except those that are kept only for their orphans.
pub(super) fn serving_replicas<'a>(
    world: &'a World,
    key: &'a str,
) -> impl Iterator<Item = (usize, &'a Shard)> {
    let shard = world.shard_of(key);
    world.listed_replicas().filter(move |(_, id, _)| *id == shard).map(|(node, _, it)| (node, it))
}

/// Lists the role and stamp of each cell that a replica has of `key`, for a failure message.
fn describe_cells(shard: &Shard, key: &str) -> String {
    let (backed_up, _) = shard.back_up(&Cursor::default(), usize::MAX);
    let cells = backed_up.into_iter().map(|it| it.0).filter(|it| *it.cell.key == *key.as_bytes());
    let descriptions = cells.map(|recorded| {
        format!(
            "{:?}{} {}.{}",
            Role::of(&recorded.cell.field),
            recorded.cell.content.value().map_or(" tombstone", |_| ""),
            recorded.stamp.epoch.0,
            recorded.stamp.lamport.0
        )
    });
    BTreeSet::from_iter(descriptions).into_iter().collect::<Vec<_>>().join(", ")
}

/// Reads a key as a `READONLY` client does.
pub(super) fn read_contents(shard: &Shard, key: &str, wall: WallTime) -> Contents {
    let (database, name) = Database::split(key.as_bytes());
    Contents::read(&records::text(name), |line| {
        let prepared = Command::new(line.split(' ')).in_database(database).prepare_unwrapped();
        let task = prepared.task(wall).expect("the reads are valid");
        reply_text(&task.read_store(shard.store(), Moment { wall, seed: 0 }).answer)
    })
}

/// Sets the history's `has_forgotten_state` if this replica still lacks a write to the key, but has already forgotten a
/// delete, an expiry or a count that this write has to merge with.
///
/// For example, a laptop sets `k` while it is away, and a server deletes `k` and later collects the tombstone. When the
/// laptop returns, its write can no longer be compared with the delete.
///
/// Also sets `is_past_backlog` on each missing write for whose writer the replica no longer keeps tombstones.
fn observe_forgetting(history: &mut KeyHistory, key: &str, shard: &Shard, wall: WallTime) {
    let seen = history.seen_writes(|dot| has_seen(shard, dot));
    for missing_index in (0..history.writes.len()).filter(|index| !seen.contains(index)) {
        let writer = id_of(history.writes[missing_index].view.node);
        // The replica has collected tombstones, and collection no longer waits for the writer.
        history.writes[missing_index].is_past_backlog |= !shard.horizon().is_empty()
            && shard.roster().awaited_members().all(|(member, _)| member != writer);
        let missing_write = &history.writes[missing_index];
        history.has_forgotten_state |= seen.iter().any(|index| {
            let seen_write = &history.writes[*index];
            let is_concurrent = !missing_write.view.seen.contains(index);
            let is_folded = seen_write.dots.iter().any(|dot| shard.state().is_folded(*dot));
            let is_cell_dropped = |dot: &Dot| {
                (is_folded || shard.horizon().contains(*dot)) && shard.store().stamp(*dot).is_none()
            };
            let is_collected = seen_write.dots.iter().any(is_cell_dropped);
            // A purgeable key counts as purged, because the replica purges it in the very step that merges the missing
            // write.
            let is_purged = seen_write.expiries().any(|deadline| deadline <= wall)
                && (is_collected
                    || missing_write.is_past_backlog
                        && shard
                            .store()
                            .is_declared_purgeable_by(key.as_bytes(), shard.config().node));
            let forgot_delete = is_concurrent && is_collected && seen_write.leaves_tombstone();
            let forgot_increment = is_folded && seen_write.has_increment();
            let affects_missing_write = is_concurrent || missing_write.is_past_backlog;
            forgot_delete || affects_missing_write && (is_purged || forgot_increment)
        });
    }
}

fn replica<'a>(world: &'a World, node: usize, key: &str) -> Option<&'a Shard> {
    world.host(node)?.shard(world.shard_of(key))
}

fn replicas<'a>(world: &'a World, key: &'a str) -> impl Iterator<Item = (usize, &'a Shard)> {
    (0..world.nodes.len()).filter_map(|node| Some((node, replica(world, node, key)?)))
}

/// Whether the replica has seen `dot`, according to its version vector or its latest fold. The cell itself may be gone.
fn has_seen(shard: &Shard, dot: Dot) -> bool {
    shard.state().causal_context().contains(dot)
}

fn view_of(node: usize, shard: &Shard, history: &KeyHistory) -> View {
    View {
        node,
        is_strong: shard.state().epoch().is_strong(),
        seen: history.seen_writes(|dot| has_seen(shard, dot)),
    }
}
