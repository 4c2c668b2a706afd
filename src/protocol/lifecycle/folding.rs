//! Folding: drops finished origins and past members, so that state stays proportional to live data and live members.
//!
//! Every start of a node adds an origin to all version vectors. An origin is *finished* once no member writes under it.
//! A fold removes the finished origins from the vectors, and puts one dot in their place, its *marker*.
//!
//! In eventual mode a fold also merges the cells of those origins. Suppose that node A has added 5 to a counter under
//! its first origin, and 2 under its second, and now runs under a third. The fold replaces the counts 5 and 2 by their
//! sum. Likewise, several adds of one set member become one add. Each replica computes these cells itself.
//!
//! # The invariant
//! Replicas exchange writes only while they have the same marker. When they applied that fold, they all had the same
//! cells of the dropped origins. No write below the fold's *floor* was in flight; the floor is a Lamport counter that
//! all later writes exceed. So all replicas compute the same merged cells, and none of them merges a write a second
//! time.
//!
//! # Steps
//! The active member with the lowest id leads the fold, once no absent member has a `backlog`. After each step, the
//! leader waits until the dots of that step are *stable*: every member has them durably (`stability`).
//! 1. The leader picks the finished origins. Once all members have their dots, a member that removes an element from a
//!    set has seen every add of it by those origins. No later removal needs to tell those adds apart, so they can be
//!    merged.
//! 2. The leader writes an empty cell, the announcement. Its Lamport counter becomes the floor, because a member that
//!    has received it stamps its own writes with higher counters.
//! 3. The leader writes the fold record. That lists the dots of the dropped origins, and the *cut*: the dots that the
//!    leader has of all other origins.
//! 4. The leader applies the fold, and sends every peer a handshake. A member applies the fold when it gets a handshake
//!    with the new marker.
//!
//! A member that has missed a fold, or has writes that the record does not account for (see `can_apply`), must `join` a
//! full copy. If the leader crashes before step 4, it leaves only a cell that the next fold removes.
//!
//! Source: the pruning of removed nodes in Apache Pekko's Distributed Data.

use std::collections::BTreeSet;
use std::time::Duration;

use super::roster::Roster;
use crate::protocol::model::cell::{CellWrite, Content, Field, RESERVED_PREFIX};
use crate::protocol::model::fold::{FOLD_KEY, Fold, FoldParameters, marker};
use crate::protocol::model::id::{NodeId, Origin};
use crate::protocol::model::integrity::Duty;
use crate::protocol::model::role;
use crate::protocol::model::stamp::{Dot, Epoch, Stamp};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::state::Replicated;
use crate::protocol::store::claim::WATERMARKS_KEY;

/// How often a server checks for origins to fold.
pub(crate) const FOLD_INTERVAL: Duration = Duration::from_secs(10);

/// During a fold, the leader checks this many times per `Folding::interval` whether the last step has become stable.
const POLLS_PER_INTERVAL: u32 = 40;
/// While a fold is paused, the leader checks this many times per `Folding::interval` whether it can resume.
const PAUSED_POLLS_PER_INTERVAL: u32 = 10;

/// A node without other members does its first fold only when this many origins are finished. Each start adds one.
const ALONE_ORIGINS_MIN: usize = 8;

/// A node that may be on the smaller side of a network partition (`Roster::may_be_minority`) folds only when this many
/// origins are finished. By then the larger side is assumed to be gone for good.
const MINORITY_ORIGINS_MIN: usize = 500;

/// A fold record lists the origins that it drops in full, and those of earlier folds only by short hashes. So if a fold
/// drops more origins than this, the leader folds once more, to replace the long record by a shorter one.
const RECORD_ORIGINS_MAX: usize = 64;

/// How many keys `prune` visits in one wake-up, and the pause before the next.
const PRUNE_KEYS_MAX: usize = 1_024;
const PRUNE_PAUSE: Duration = Duration::from_millis(4);

/// The field of the announcement's cell, under `FOLD_KEY`.
const ANNOUNCEMENT_FIELD: &[u8] = &[0];

/// One replica's part in folding.
#[derive(Debug, Default)]
pub(crate) struct Folding {
    /// The time between two checks for origins to fold. `None` if this replica never leads.
    interval: Option<Duration>,
    next_check_at: Option<Time>,
    attempt: Option<Attempt>,
    /// When the next batch of keys is pruned (see `prune`), and the key id at which it begins.
    next_pruning: Option<(Time, usize)>,
}

/// A fold that this node leads.
#[derive(Debug)]
struct Attempt {
    /// This node's origin, epoch and marker when the attempt began. The attempt is cancelled if any of them changes.
    began_under: (Origin, Epoch, Option<Dot>),
    /// The origins to drop, with the dots that this node has of them.
    dropped: VersionVector,
    /// The dots that must be stable before the next step.
    awaited: VersionVector,
    stage: Stage,
}

/// The last step that the leader has taken.
#[derive(Debug)]
enum Stage {
    /// It has picked the origins to drop.
    Picked,
    /// It has written the announcement, with this stamp.
    Announced(Stamp),
    /// It has written the fold record, with this marker.
    Recorded(Dot),
}

/// The leader's next action.
pub(crate) enum LeaderAction {
    Wait,
    Write(CellWrite),
    Apply(Fold),
}

/// The members and the origin that a fold must keep for the replicated log.
pub(crate) struct LogDependencies {
    pub(crate) voters: BTreeSet<NodeId>,
    /// The origin under which the log writes.
    pub(crate) log_origin: Option<Origin>,
}

impl Folding {
    /// Schedules the first check. Without an `interval`, this replica only follows other members' folds.
    pub(crate) fn start(&mut self, now: Time, interval: Option<Duration>) {
        (self.interval, self.next_check_at) = (interval, interval.map(|interval| now + interval));
        self.restart_pruning(now);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next_check_at.into_iter().chain(self.next_pruning.map(|(at, _)| at)).min()
    }

    /// Returns whether a check is due, in which the leader begins or advances a fold. If so, schedules the next one.
    pub(crate) fn begin_check(&mut self, now: Time) -> bool {
        let is_due = self.next_check_at.is_some_and(|at| at <= now);
        if is_due {
            self.next_check_at = self.interval.map(|interval| now + interval);
        }
        is_due
    }

    pub(crate) fn give_up(&mut self) {
        self.attempt = None;
    }

    /// Pauses the fold while this node cannot lead, for example because a member is down. The fold keeps its progress.
    /// If it had to start over, a member that restarts often would prevent every fold.
    pub(crate) fn pause(&mut self, now: Time) {
        if self.attempt.is_some() {
            self.next_check_at =
                self.interval.map(|interval| now + interval / PAUSED_POLLS_PER_INTERVAL);
        }
    }

    /// Begins a fold if enough origins are finished, a member was retired, or the last fold must be repeated. Returns
    /// whether a fold is in progress.
    pub(crate) fn ensure_attempt(
        &mut self,
        state: &Replicated,
        roster: &Roster,
        log_dependencies: &LogDependencies,
    ) -> bool {
        let marker = state.vector().marker();
        let began_under = (state.config().origin, state.epoch(), marker);
        self.attempt.take_if(|attempt| attempt.began_under != began_under);
        if self.attempt.is_none() {
            let dropped = finished_origins(state, roster, log_dependencies);
            let is_alone = roster.active_members().all(|(node, _)| node == state.config().node);
            let is_minority = roster.may_be_minority(state.vector().floor());
            let origins_min = match (is_minority, is_alone && marker.is_none()) {
                (true, _) => MINORITY_ORIGINS_MIN,
                (_, true) => ALONE_ORIGINS_MIN,
                _ => 1,
            };
            // The last fold must be repeated if its record is long (see `RECORD_ORIGINS_MAX`). It must also be repeated
            // in eventual mode if it was made in strong mode, where a fold merges no cells.
            let must_repeat = state.fold().is_some_and(|last| {
                last.parameters.dropped.len() > RECORD_ORIGINS_MAX
                    || !last.merges_cells() && !state.epoch().is_strong()
            });
            // Also fold after each retirement, because `may_be_minority` counts the members that were retired since the
            // last fold. Suppose that a cluster of 3 replaces one machine per month. Without folds it would soon have
            // more recently retired members than active ones, and would take itself for the smaller side of a network
            // partition.
            let has_other_reason =
                must_repeat || !roster.recently_retired(state.vector().floor()).is_empty();
            let (awaited, stage) = (dropped.clone(), Stage::Picked);
            self.attempt = (dropped.len() >= origins_min || has_other_reason && !is_minority)
                .then_some(Attempt { began_under, dropped, awaited, stage });
        }
        if self.attempt.is_some() {
            self.next_check_at =
                self.interval.map(|interval| state.now() + interval / POLLS_PER_INTERVAL);
        }
        self.attempt.is_some()
    }

    /// Returns the leader's next action. It is `Wait` until `stable`, the dots that all members have durably, includes
    /// those of the previous step.
    pub(crate) fn advance(
        &mut self,
        state: &mut Replicated,
        roster: &Roster,
        log_dependencies: &LogDependencies,
        stable: &VersionVector,
    ) -> LeaderAction {
        let Some(attempt) = self.attempt.as_mut().filter(|it| stable.covers(&it.awaited)) else {
            return LeaderAction::Wait;
        };
        // Start over if the picked origins have changed: more of their dots may have arrived, or a member may have been
        // retired or have returned.
        let finished = finished_origins(state, roster, log_dependencies);
        if !attempt.dropped.iter().all(|(origin, dots)| finished.origin(origin) == Some(dots)) {
            self.attempt = None;
            return LeaderAction::Wait;
        }
        match attempt.stage {
            Stage::Picked => LeaderAction::Write(fold_cell(state, ANNOUNCEMENT_FIELD, Vec::new())),
            Stage::Announced(stamp) => {
                let marker = marker(stamp.lamport, state.rng().u32(..));
                let dropped = attempt.dropped.clone();
                let retained = roster.retained(&log_dependencies.voters);
                let parameters = fold_parameters(state, marker, dropped, &retained);
                attempt.stage = Stage::Recorded(marker);
                // Choose a field that overwrites no record which is still needed. It begins with this node's id, which
                // protects a record that another leader may have applied. Its last byte alternates between 0 and 1,
                // which protects this node's own record of the current fold.
                let field =
                    [&state.config().node.to_bytes()[..], &[parameters.number as u8 % 2]].concat();
                LeaderAction::Write(fold_cell(
                    state,
                    &field,
                    Fold::encode(&parameters, state.fold()),
                ))
            }
            Stage::Recorded(marker) => {
                self.attempt = None;
                let fold = state.store().fold_record(Some(marker));
                fold.filter(|it| can_apply(state, it))
                    .map_or(LeaderAction::Wait, LeaderAction::Apply)
            }
        }
    }

    /// Records that the cell of [`LeaderAction::Write`] was written with `stamp`. The next step waits until all dots
    /// that this node has now are stable, including that cell's.
    pub(crate) fn record_written(&mut self, state: &Replicated, stamp: Stamp) {
        let Some(attempt) = &mut self.attempt else { return };
        attempt.awaited.clone_from(state.vector());
        if let Stage::Picked = attempt.stage {
            attempt.stage = Stage::Announced(stamp);
        }
    }

    /// Makes `prune` start again at the first key, as is needed after a start, a fold or a join.
    pub(crate) fn restart_pruning(&mut self, now: Time) {
        self.next_pruning = Some(self.next_pruning.map_or((now, 0), |(at, _)| (at, 0)));
    }

    /// Prunes the next keys, if that is due. Each cell lists the dots that its writer had seen, and pruning removes
    /// from those lists the origins that the current fold has dropped.
    pub(crate) fn prune(&mut self, state: &mut Replicated, now: Time) {
        let Some((_, from)) = self.next_pruning.take_if(|(at, _)| *at <= now) else { return };
        let Some(fold) = state.fold().cloned() else { return };
        let end = state.store().key_id_count().min(from + PRUNE_KEYS_MAX);
        state.store_mut().prune_causal_contexts(from..end, &fold);
        self.next_pruning = (end < state.store().key_id_count()).then(|| (now + PRUNE_PAUSE, end));
    }
}

/// Whether applying `fold` here gives the same result as at its leader.
pub(crate) fn can_apply(state: &Replicated, fold: &Fold) -> bool {
    let (ours, parameters) = (state.vector(), &fold.parameters);
    let has_same_dots = |(origin, dots)| ours.origin(origin) == Some(dots);
    // This replica may have cells that the leader lacked when it wrote the record. Two kinds would give different sums
    // here. A write at or below the floor may supersede some of the counts to be merged. And a live cell whose field
    // names a dropped origin may itself be such a count; it can be an orphan that was applied again.
    let changes_merged_cells = |(stamp, cell): (Stamp, CellWrite)| {
        let owner = role::origin_in_field(&cell.key, &cell.field)
            .filter(|_| cell.content.value().is_some());
        !cell.key.is_reserved()
            && (stamp.lamport <= fold.floor()
                || owner.is_some_and(|origin| parameters.dropped.origin(origin).is_some()))
    };
    let dots_outside_record = ours.without(&parameters.cut).without(&parameters.dropped);
    ours.marker() == parameters.previous
        && state.may(Duty::Vouch)
        && !fold.drops(state.config().origin)
        && ours.covers(&parameters.cut)
        && parameters.dropped.iter().all(has_same_dots)
        && !(fold.merges_cells()
            && state.store().cells_among(&dots_outside_record).any(changes_merged_cells))
}

/// Returns the origins that no member writes under any more, with the dots that this node has of them. The origins of
/// the retired members that the roster keeps do not count as finished (see `roster::past`).
fn finished_origins(
    state: &Replicated,
    roster: &Roster,
    log_dependencies: &LogDependencies,
) -> VersionVector {
    let mut finished = state.vector().clone();
    let marker_origin = finished.marker().map(|marker| marker.origin);
    let in_use = [Some(state.config().origin), log_dependencies.log_origin, marker_origin];
    let retained = roster.retained(&log_dependencies.voters).into_iter();
    let member_origins = retained.flat_map(|node| roster.open_origins(node));
    member_origins
        .chain(in_use.into_iter().flatten())
        .for_each(|origin| finished.remove_origin(origin));
    finished
}

/// Builds the content of a fold record. The members in `retained` keep their roster entries and their expiry watermarks
/// (see `expiry`). The fold removes those of all other members.
fn fold_parameters(
    state: &Replicated,
    marker: Dot,
    dropped: VersionVector,
    retained: &BTreeSet<NodeId>,
) -> FoldParameters {
    let previous = state.vector().marker();
    let mut cut = state.vector().without(&dropped);
    previous.into_iter().for_each(|it| cut.remove_origin(it.origin));
    // The roster is stored under the key `RESERVED_PREFIX`. Both keys have one cell per member, with its id as the
    // field.
    let cells =
        [RESERVED_PREFIX, WATERMARKS_KEY].into_iter().flat_map(|key| state.store().cells_of(key));
    let is_retained = |field: &Field| {
        field.as_bytes().try_into().is_ok_and(|id| retained.contains(&NodeId::from_bytes(id)))
    };
    let mut kept: Vec<_> =
        cells.filter(|(.., cell)| is_retained(&cell.field)).map(|(_, dot, _)| dot).collect();
    kept.sort_unstable();
    let number = state.fold().map_or(1, |last| last.parameters.number + 1);
    let level = state.level().recorded();
    FoldParameters { marker, previous, number, epoch: state.epoch(), cut, dropped, kept, level }
}

/// Builds a cell of `FOLD_KEY`: the announcement or a fold record.
fn fold_cell(state: &Replicated, field: &[u8], value: Vec<u8>) -> CellWrite {
    let field = Field::new(field);
    let (key, seen) = state.store().prepare_write(FOLD_KEY, &field, state.config().origin);
    CellWrite { key, field, content: Content::from(value), seen }
}
