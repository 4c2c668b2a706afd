//! What a join makes of the cells of one key that only this replica holds.
//!
//! Two kinds cannot merge by their stamps:
//! - A write that *missed a switch*. It counts if nobody has written the same cells since, and an increment always does.
//! - An increment of a count that the peer has *merged* into a sum, or deleted. The count does not say which part is new.
//!
//! They become orphans, which are either applied by themselves as new writes, or set aside for an operator.

use std::collections::{BTreeMap, BTreeSet};

use super::Join;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::cell::{CellWrite, Content, Field, Key, Seen, Stamped};
use crate::protocol::model::level::LEVEL_0_4;
use crate::protocol::model::role::{self, Role};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::wire::ledger::Ledger;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// It merges as it is.
    Stays,
    /// The peer has seen it, and no longer holds it.
    Gone,
    /// It has no effect, and the peer's cells count in its place.
    Void,
    /// It is an orphan that is applied by itself.
    Pending,
    /// It is an orphan that waits for an operator.
    Aside,
}

/// The cells of one key on both sides.
pub(super) struct Sides<'a> {
    join: &'a Join<'a>,
    key: &'a Key,
    shared: Vec<Stamped>,
    pub(super) only_ours: Vec<Stamped>,
    pub(super) only_theirs: Vec<Stamped>,
    /// Of the peer's cells that this replica has not seen: their names, whether any has a value, and the greatest
    /// stamp of those that begin the key again.
    news: BTreeSet<Field>,
    has_new_value: bool,
    begun: Option<Stamp>,
    /// The stamp of the latest sum that a fold has merged only there.
    merged: Option<Stamp>,
    /// The names of this replica's merged sums and set members, if it has a fold that the peer lacks.
    folded: BTreeSet<Field>,
    /// If a switch has left this replica out: the orphans that the log has made the peer's cells from.
    logged: BTreeMap<Field, Seen>,
}

/// One name for all adds of a set member, and one for all counts.
fn group(cell: &CellWrite) -> Field {
    match role::role_of(&cell.key, &cell.field) {
        Role::Set | Role::Count => Field::new(role::set_prefix_of(&cell.field)),
        _ => cell.field.clone(),
    }
}

fn is_live(cell: &CellWrite) -> bool {
    cell.content.value().is_some()
}

/// Whether two cells decide by their stamps which of them shows.
fn are_rivals(ours: &CellWrite, theirs: &CellWrite) -> bool {
    ours.field == theirs.field || role::begins(&ours.field) || role::begins(&theirs.field)
}

fn is_live_count(cell: &CellWrite) -> bool {
    role::is_count(cell) && is_live(cell)
}

impl<'a> Sides<'a> {
    pub(super) fn new(
        join: &'a Join<'a>,
        key: &'a Key,
        shared: Vec<Stamped>,
        only_ours: Vec<Stamped>,
        only_theirs: Vec<Stamped>,
    ) -> Self {
        let new = || only_theirs.iter().filter(|it| !join.knows(it));
        let begins = new().filter(|(.., cell)| role::begins(&cell.field));
        let merged = only_theirs.iter().filter(|(.., cell)| role::is_merged(cell));
        let absorbs = |cell: &&CellWrite| {
            role::is_merged(cell) || is_live(cell) && role::role_of(key, &cell.field) == Role::Set
        };
        let ours = shared.iter().chain(&only_ours).filter(|_| join.foreign.is_some());
        let is_logged = |(stamp, _, cell): &&Stamped| {
            join.trust.left_out.is_some() && stamp.epoch.is_strong() && !cell.seen.is_empty()
        };
        let logged = only_theirs.iter().filter(is_logged);
        Self {
            logged: logged.map(|(.., cell)| (cell.field.clone(), cell.seen.clone())).collect(),
            news: new().map(|(.., cell)| group(cell)).collect(),
            has_new_value: new().any(|(.., cell)| is_live(cell)),
            begun: begins.map(|(stamp, ..)| *stamp).max(),
            merged: merged.map(|(stamp, ..)| *stamp).max(),
            folded: ours.map(|(.., cell)| cell).filter(absorbs).map(group).collect(),
            join,
            key,
            shared,
            only_ours,
            only_theirs,
        }
    }

    fn theirs(&self) -> impl Iterator<Item = &Stamped> {
        self.shared.iter().chain(&self.only_theirs)
    }

    /// Whether this replica may lack a cell of the peer only because its own fold has merged it into another.
    pub(super) fn may_be_folded(&self, cell: &CellWrite) -> bool {
        self.folded.contains(&group(cell))
    }

    /// Decides about each cell that only this replica holds, and each delete that it has forgotten and nobody else made.
    pub(super) fn verdicts(&self) -> Vec<(Stamped, Verdict)> {
        let mut all: Vec<_> =
            self.only_ours.iter().map(|it| (it.clone(), self.verdict(it))).collect();
        if self.key.is_reserved() {
            return all;
        }
        all.extend(self.forgotten_deletes().map(|it| {
            let verdict = self.after_switch(&it, false);
            (it, verdict)
        }));
        self.follow_expiry(&mut all);
        // What follows a write to the whole key depends on it, and a key is applied in one piece.
        let begins = |((.., cell), verdict): &(Stamped, _)| {
            role::begins(&cell.field) && *verdict == Verdict::Aside
        };
        let is_aside = all.iter().any(begins);
        let is_pending = all.iter().any(|(_, verdict)| *verdict == Verdict::Pending);
        let may_apply = self.join.state.level().get() >= LEVEL_0_4;
        let known = self.known();
        for (version, verdict) in
            all.iter_mut().filter(|(_, it)| matches!(it, Verdict::Stays | Verdict::Pending))
        {
            let is_later = |ledger: &Ledger| !self.join.has_missed(ledger, version);
            if is_aside || is_pending && !may_apply {
                *verdict = Verdict::Aside;
            } else if is_pending
                && !self
                    .join
                    .trust
                    .left_out
                    .is_some_and(|it| it.mode() == Mode::Strong && is_later(it))
            {
                *verdict = Verdict::Pending;
                version.2.seen.merge(&known);
                if role::is_count(&version.2)
                    && !self
                        .theirs()
                        .any(|(.., cell)| cell.field == version.2.field && is_live_count(cell))
                {
                    role::count_from_now(&mut version.2);
                }
            }
        }
        all
    }

    /// The peer's live cells that this replica has seen. An orphan may replace those, whatever their stamps.
    fn known(&self) -> Seen {
        let mut seen = Seen::default();
        let known = self.theirs().filter(|it| is_live(&it.2) && self.join.knows(it));
        known.for_each(|(_, dot, _)| seen.insert(*dot));
        seen
    }

    fn verdict(&self, version: &Stamped) -> Verdict {
        let (Join { theirs, foreign, trust, .. }, (stamp, dot, cell)) = (self.join, version);
        if let Some(fold) =
            foreign.filter(|it| role::is_merged(cell) && it.is_known_to(theirs.vector, theirs.fold))
        {
            // The peer has the parts of this sum, or some of them.
            let has_previous = fold
                .terms
                .previous
                .is_none_or(|it| theirs.contains(it) || self.join.has_dropped(it));
            return if has_previous && theirs.covers(&fold.terms.dropped) {
                Verdict::Void
            } else {
                Verdict::Aside
            };
        }
        // Another member may have had the same orphan.
        if theirs.contains(*dot) || self.logged.get(&cell.field).is_some_and(|it| it.contains(*dot))
        {
            return Verdict::Gone;
        }
        if self.key.is_reserved() {
            // Members below level 23 take nothing of a dropped origin.
            let is_refused =
                self.join.has_dropped(*dot) && self.join.state.level().get() < LEVEL_0_4;
            return if is_refused { Verdict::Gone } else { Verdict::Stays };
        }
        if is_live_count(cell) && self.has_unknown_part(version) {
            return Verdict::Aside;
        }
        let is_below_sum = role::begins(&cell.field) && self.merged > Some(*stamp);
        match trust.left_out.is_some_and(|ledger| self.join.has_missed(ledger, version)) {
            true => self.after_switch(version, !is_below_sum),
            false if is_below_sum && self.news.is_empty() => Verdict::Pending,
            false if is_below_sum => Verdict::Aside,
            false => Verdict::Stays,
        }
    }

    /// Whether the peer may have merged an earlier version of a count into a sum, or deleted it and forgotten that.
    fn has_unknown_part(&self, version: &Stamped) -> bool {
        let (stamp, dot, cell) = version;
        if let Some((.., theirs)) =
            self.theirs().find(|(.., it)| it.field == cell.field && is_live(it))
        {
            return role::is_merged(theirs);
        }
        let owner = role::owner(&cell.key, &cell.field);
        let is_dropped = owner.zip(self.join.theirs.fold).is_some_and(|(it, fold)| fold.drops(it));
        let floor = role::floor(Role::Count, *stamp, &cell.content);
        let is_covered = self.theirs().any(|(of, _, it)| role::begins(&it.field) && *of > floor);
        let may_be_deleted = owner == Some(dot.origin) && !is_covered && self.join.has_forgotten;
        (is_dropped && self.merged.is_some() || may_be_deleted) && !self.join.is_new_count(version)
    }

    /// Decides about a write that missed a switch. In eventual mode one that `may_stay` merges as it is.
    fn after_switch(&self, version: &Stamped, may_stay: bool) -> Verdict {
        let (Join { state, trust, is_blind, .. }, (stamp, _, cell)) = (self.join, version);
        let of_role = role::role_of(&cell.key, &cell.field);
        let is_covered = self.begun > Some(role::floor(of_role, *stamp, &cell.content));
        let is_eventual = trust.left_out.is_some_and(|it| it.mode() == Mode::Eventual);
        let may_stay = may_stay && is_eventual && state.level().get() >= LEVEL_0_4;
        // A write of a strong epoch is outside the base only if its log was lost.
        if *is_blind
            || !may_stay && stamp.epoch.is_strong() && state.store().stamp(version.1).is_some()
        {
            return Verdict::Aside;
        }
        let is_written = match of_role {
            _ if role::begins(&cell.field) => !self.news.is_empty(),
            Role::Count if is_live(cell) => {
                let theirs = self.theirs().find(|(.., it)| it.field == cell.field && is_live(it));
                let is_rewritten = theirs.is_some_and(|(of, ..)| of > stamp);
                return match theirs.is_some() || !is_covered || self.join.is_new_count(version) {
                    true if may_stay && !is_covered && !is_rewritten => Verdict::Stays,
                    true => Verdict::Pending,
                    false => Verdict::Aside,
                };
            }
            // An add wins over a removal that had not seen it.
            Role::Set
                if !is_covered
                    && !may_stay
                    && !is_live(cell)
                    && self.news.contains(&group(cell)) =>
            {
                return Verdict::Void;
            }
            Role::Set | Role::Count => is_covered,
            _ => is_covered || self.news.contains(&cell.field),
        };
        match is_written {
            // A removal conflicts only with values. It may have to remove one that the log has made of an orphan.
            true if !is_live(cell) && !self.has_new_value && !role::begins(&cell.field) => {
                Verdict::Pending
            }
            true => Verdict::Aside,
            false
                if may_stay
                    && !self.theirs().any(|(of, _, it)| of > stamp && are_rivals(cell, it)) =>
            {
                Verdict::Stays
            }
            false => Verdict::Pending,
        }
    }

    /// Tombstones for the peer's cells that a left-out replica has deleted, where it has collected the real ones.
    fn forgotten_deletes(&self) -> impl Iterator<Item = Stamped> {
        let Join { state, trust, .. } = self.join;
        let counts =
            trust.left_out.is_some() && !trust.is_damaged && !self.has_expired(self.theirs());
        let is_deleted = move |(stamp, dot, cell): &&Stamped| {
            counts
                && is_live(cell)
                && state.context().contains(*dot)
                && state.store().stamp(*dot).is_none()
                && !state.store().would_lose(*stamp, dot.seq, cell)
                && !self
                    .only_ours
                    .iter()
                    .any(|(.., it)| role::begins(&it.field) || it.field == cell.field)
                && !self.may_be_folded(cell)
        };
        let deleted = self.only_theirs.iter().filter(is_deleted);
        deleted.map(|(stamp, dot, cell)| {
            (*stamp, *dot, CellWrite { content: Content::Tombstone, ..cell.clone() })
        })
    }

    fn has_expired<'c>(&self, mut cells: impl Iterator<Item = &'c Stamped>) -> bool {
        let has_passed = |value| role::deadline(value) <= self.join.state.wall().0;
        cells.any(|(.., cell)| {
            cell.field == role::deadline_field() && cell.content.value().is_some_and(has_passed)
        })
    }

    /// A new write would begin a key again that has expired at the peer. So the pending orphans of such a key are void if
    /// it has expired here too, and otherwise bring the rest of it along.
    fn follow_expiry(&self, all: &mut Vec<(Stamped, Verdict)>) {
        if !all.iter().any(|(_, verdict)| *verdict == Verdict::Pending)
            || !self.has_expired(self.theirs())
        {
            return;
        }
        let deadline = role::deadline_field();
        let decides = |((.., cell), verdict): &(Stamped, Verdict)| {
            (role::begins(&cell.field) || cell.field == deadline)
                && matches!(verdict, Verdict::Stays | Verdict::Pending)
        };
        if all.iter().any(decides) {
            all.extend(
                self.shared
                    .iter()
                    .filter(|it| is_live(&it.2))
                    .map(|it| (it.clone(), Verdict::Pending)),
            );
        } else {
            let applied =
                all.iter_mut().filter(|(_, it)| matches!(it, Verdict::Stays | Verdict::Pending));
            applied.for_each(|(_, verdict)| *verdict = Verdict::Void);
        }
    }
}

impl Join<'_> {
    /// Whether this replica has seen a cell of the peer, or the orphan of which the log made it.
    fn knows(&self, (stamp, dot, cell): &Stamped) -> bool {
        let ours = self.state.context();
        let is_reapplied = stamp.epoch.is_strong()
            && (is_live(cell) || role::role_of(&cell.key, &cell.field) != Role::Set)
            && !cell.seen.is_empty();
        ours.contains(*dot) || is_reapplied && cell.seen.iter().all(|it| ours.contains(it))
    }

    fn has_dropped(&self, dot: Dot) -> bool {
        self.theirs.fold.is_some_and(|fold| fold.drops(dot.origin))
    }

    /// Whether the last switch to strong mode went on without a cell that the peer has not seen.
    fn has_missed(&self, ledger: &Ledger, (stamp, dot, cell): &Stamped) -> bool {
        let floor = role::floor(role::role_of(&cell.key, &cell.field), *stamp, &cell.content);
        let is_folded = self.is_blind && self.state.fold_holds(*dot);
        !ledger.admits(floor, *dot) && !is_folded
    }
}
