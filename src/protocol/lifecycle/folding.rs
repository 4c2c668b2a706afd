//! Folding: drops finished origins and past members, so that state stays proportional to live data and live members.
//!
//! Every start of a node adds an origin to all version vectors. An origin is *finished* once no member writes under it.
//! A fold replaces the finished origins in the vectors by one dot, its *marker*. In eventual mode it also merges their
//! cells: their shares of a counter, the *counts*, become one sum, and their adds of one set member become one add. The
//! fold's *floor* is a Lamport counter that all later writes exceed. A write is *stable* once every member holds it
//! (`stability`).
//!
//! # The invariant
//! Replicas exchange writes only while they have the same marker. All replicas with one marker had the same cells of
//! the dropped origins, and no write below the floor was in flight. So they derive the same cells from the fold, and
//! none of them merges a write a second time.
//!
//! # Steps
//! The active member with the lowest id leads, once no absent member has a `backlog`. Each step waits until the
//! previous one is stable.
//! 1. The leader picks the finished origins. Once all members hold their dots, any later removal from a set has seen
//!    all adds by those origins, so the adds can be merged.
//! 2. It writes an announcement, whose Lamport counter is the floor. Once all members hold that, they write above the
//!    floor.
//! 3. It writes the fold record, which lists the dropped dots and the *cut*: the dots that it holds of all other
//!    origins.
//! 4. It applies the fold and sends every peer a handshake. A member applies the fold when a handshake shows the
//!    marker.
//!
//! A member that has missed a fold, or holds writes that the record does not account for, must `join` a full copy. A
//! crash of the leader before step 4 leaves only a cell that the next fold removes.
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
use crate::protocol::store::claim::CLAIMS_KEY;

/// How often a server checks for origins to fold.
pub(crate) const FOLD_INTERVAL: Duration = Duration::from_secs(10);

/// How many times per interval the leader polls for stability reports during a fold.
const POLLS: u32 = 40;
/// How many times per interval the leader checks whether it can resume a paused fold.
const PAUSED_POLLS: u32 = 10;

/// A node without other members does its first fold at this many finished origins. Each start adds one.
const ALONE_ORIGINS_MIN: usize = 8;

/// The smaller side of a split folds only at this many finished origins. By then the other side is assumed to be gone.
const MINORITY_ORIGINS_MIN: usize = 500;

/// A fold that drops more origins than this triggers another fold. The next record is shorter, because it lists the
/// origins of earlier folds only by short hashes.
const RECORD_ORIGINS_MAX: usize = 64;

/// How many keys are pruned in one wake-up, and the pause before the next.
const PRUNED_MAX: usize = 1_024;
const PRUNE_PAUSE: Duration = Duration::from_millis(4);

/// The field of the announcement's cell, under `FOLD_KEY`.
const ANNOUNCEMENT_FIELD: &[u8] = &[0];

/// One replica's part in folding.
#[derive(Debug, Default)]
pub(crate) struct Folding {
    /// The time between two checks for origins to fold. `None` if this replica never leads.
    interval: Option<Duration>,
    next_check: Option<Time>,
    attempt: Option<Attempt>,
    /// When the next batch of keys is pruned (see `prune`), and the store slot at which it begins.
    pruning: Option<(Time, usize)>,
}

/// A fold that this node leads.
#[derive(Debug)]
struct Attempt {
    /// This node's origin, epoch and marker at the start. The attempt is cancelled if any of them changes.
    basis: (Origin, Epoch, Option<Dot>),
    /// The held dots of the origins to drop.
    dropped: VersionVector,
    /// The dots that must be stable before the next step.
    awaited: VersionVector,
    stage: Stage,
}

/// The last step that the leader has taken.
#[derive(Debug)]
enum Stage {
    Picked,
    /// Holds the announcement's stamp.
    Announced(Stamp),
    /// Holds the new marker.
    Recorded(Dot),
}

/// The leader's next action.
pub(crate) enum Step {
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
        (self.interval, self.next_check) = (interval, interval.map(|interval| now + interval));
        self.restart_pruning(now);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.next_check.into_iter().chain(self.pruning.map(|(at, _)| at)).min()
    }

    /// Whether a check is due. If so, schedules the next one.
    pub(crate) fn begin_step(&mut self, now: Time) -> bool {
        let is_due = self.next_check.is_some_and(|at| at <= now);
        if is_due {
            self.next_check = self.interval.map(|interval| now + interval);
        }
        is_due
    }

    pub(crate) fn give_up(&mut self) {
        self.attempt = None;
    }

    /// Pauses the fold while this node cannot lead. The fold resumes later; if it started over, a member that restarts
    /// often would prevent every fold.
    pub(crate) fn pause(&mut self, now: Time) {
        if self.attempt.is_some() {
            self.next_check = self.interval.map(|interval| now + interval / PAUSED_POLLS);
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
        let basis = (state.config().origin, state.epoch(), marker);
        self.attempt.take_if(|attempt| attempt.basis != basis);
        if self.attempt.is_none() {
            let dropped = finished_origins(state, roster, log_dependencies);
            let is_alone = roster.actives().all(|(node, _)| node == state.config().node);
            let is_minority = roster.may_be_minority(state.vector().floor());
            let origins_min = match (is_minority, is_alone && marker.is_none()) {
                (true, _) => MINORITY_ORIGINS_MIN,
                (_, true) => ALONE_ORIGINS_MIN,
                _ => 1,
            };
            // The last fold must be repeated if its record is long, or if it merged no cells because of strong mode and
            // the cluster is in eventual mode again.
            let must_repeat = state.fold().is_some_and(|last| {
                last.parameters.dropped.len() > RECORD_ORIGINS_MAX
                    || !last.merges_cells() && !state.epoch().is_strong()
            });
            // Also fold after a retirement. `may_be_minority` counts the members that were retired since the last fold.
            // Without a fold in between, members that are retired one by one would finally outnumber the active ones,
            // and look like the larger side of a split.
            let is_due = must_repeat || !roster.recently_retired(state.vector().floor()).is_empty();
            let (awaited, stage) = (dropped.clone(), Stage::Picked);
            self.attempt = (dropped.len() >= origins_min || is_due && !is_minority)
                .then_some(Attempt { basis, dropped, awaited, stage });
        }
        if self.attempt.is_some() {
            self.next_check = self.interval.map(|interval| state.now() + interval / POLLS);
        }
        self.attempt.is_some()
    }

    /// Returns the next step, once `stable` covers the previous one.
    pub(crate) fn advance(
        &mut self,
        state: &mut Replicated,
        roster: &Roster,
        log_dependencies: &LogDependencies,
        stable: &VersionVector,
    ) -> Step {
        let Some(attempt) = self.attempt.as_mut().filter(|it| stable.covers(&it.awaited)) else {
            return Step::Wait;
        };
        // Start over if the picked origins have changed: more of their dots may have arrived, or a member may have been
        // retired or have returned.
        let finished = finished_origins(state, roster, log_dependencies);
        if !attempt.dropped.iter().all(|(origin, held)| finished.origin(origin) == Some(held)) {
            self.attempt = None;
            return Step::Wait;
        }
        match attempt.stage {
            Stage::Picked => Step::Write(fold_cell(state, ANNOUNCEMENT_FIELD, Vec::new())),
            Stage::Announced(stamp) => {
                let marker = marker(stamp.lamport, state.rng().u32(..));
                let dropped = attempt.dropped.clone();
                let retained = roster.retained(&log_dependencies.voters);
                let parameters = fold_parameters(state, marker, dropped, &retained);
                attempt.stage = Stage::Recorded(marker);
                // The field is the leader's id and a byte that alternates with the fold's number. So this record
                // overwrites neither that of the current fold nor one that another leader may have applied.
                let field =
                    [&state.config().node.to_bytes()[..], &[parameters.number as u8 % 2]].concat();
                Step::Write(fold_cell(state, &field, Fold::encode(&parameters, state.fold())))
            }
            Stage::Recorded(marker) => {
                self.attempt = None;
                let fold = state.store().fold_record(Some(marker));
                fold.filter(|it| can_apply(state, it)).map_or(Step::Wait, Step::Apply)
            }
        }
    }

    /// Records that the cell of [`Step::Write`] was written with `stamp`. The next step waits until all members hold
    /// it.
    pub(crate) fn record_written(&mut self, state: &Replicated, stamp: Stamp) {
        let Some(attempt) = &mut self.attempt else { return };
        attempt.awaited.clone_from(state.vector());
        if let Stage::Picked = attempt.stage {
            attempt.stage = Stage::Announced(stamp);
        }
    }

    /// Makes `prune` start again at the first key, as is needed after a start, a fold or a join.
    pub(crate) fn restart_pruning(&mut self, now: Time) {
        self.pruning = Some(self.pruning.map_or((now, 0), |(at, _)| (at, 0)));
    }

    /// Prunes the next batch of keys, if one is due: removes the dropped origins from the dots that their cells list as
    /// seen.
    pub(crate) fn prune(&mut self, state: &mut Replicated, now: Time) {
        let Some((_, from)) = self.pruning.take_if(|(at, _)| *at <= now) else { return };
        let Some(fold) = state.fold().cloned() else { return };
        let end = state.store().slots().min(from + PRUNED_MAX);
        state.store_mut().prune_seen(from..end, &fold);
        self.pruning = (end < state.store().slots()).then(|| (now + PRUNE_PAUSE, end));
    }
}

/// Whether applying `fold` here gives the same result as at its leader.
pub(crate) fn can_apply(state: &Replicated, fold: &Fold) -> bool {
    let (held, parameters) = (state.vector(), &fold.parameters);
    let holds_same_dots = |(origin, dots)| held.origin(origin) == Some(dots);
    // A cell that the record does not account for can change the sums: a write below the floor may supersede some of
    // the counts to be merged, and a reapplied orphan may itself be such a count.
    let interferes = |(stamp, cell): (Stamp, CellWrite)| {
        let owner = role::owner(&cell.key, &cell.field).filter(|_| cell.content.value().is_some());
        !cell.key.is_reserved()
            && (stamp.lamport <= fold.floor()
                || owner.is_some_and(|origin| parameters.dropped.origin(origin).is_some()))
    };
    let unrecorded = held.without(&parameters.cut).without(&parameters.dropped);
    held.marker() == parameters.previous
        && state.may(Duty::Vouch)
        && !fold.drops(state.config().origin)
        && held.covers(&parameters.cut)
        && parameters.dropped.iter().all(holds_same_dots)
        && !(fold.merges_cells() && state.store().cells_among(&unrecorded).any(interferes))
}

/// Returns the held dots of the origins that no member writes under any more.
fn finished_origins(
    state: &Replicated,
    roster: &Roster,
    log_dependencies: &LogDependencies,
) -> VersionVector {
    let mut finished = state.vector().clone();
    let marker_origin = finished.marker().map(|marker| marker.origin);
    let in_use = [Some(state.config().origin), log_dependencies.log_origin, marker_origin];
    let retained = roster.retained(&log_dependencies.voters).into_iter();
    let of_members = retained.flat_map(|node| roster.open_origins(node));
    of_members.chain(in_use.into_iter().flatten()).for_each(|origin| finished.forget(origin));
    finished
}

/// Builds the content of a fold record. It keeps the roster entries and expiry claims of the members in `retained`.
fn fold_parameters(
    state: &Replicated,
    marker: Dot,
    dropped: VersionVector,
    retained: &BTreeSet<NodeId>,
) -> FoldParameters {
    let previous = state.vector().marker();
    let mut cut = state.vector().without(&dropped);
    previous.into_iter().for_each(|it| cut.forget(it.origin));
    // The roster is stored under the key `RESERVED_PREFIX`. Both keys have one cell per member, with its id as the
    // field.
    let cells =
        [RESERVED_PREFIX, CLAIMS_KEY].into_iter().flat_map(|key| state.store().cells_of(key));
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
    let (key, seen) = state.store().prepare(FOLD_KEY, &field, state.config().origin);
    CellWrite { key, field, content: Content::from(value), seen }
}
