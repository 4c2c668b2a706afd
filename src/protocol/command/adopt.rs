//! Applies orphans as new writes, for `quorumor orphans --apply`.
//!
//! An *orphan* is a cell that a returning member wrote or received while it was away, and that could not merge by its
//! stamp. It stays hidden until the operator applies it. The member then submits a task whose body is `Step::Adopt`.
//! This file executes that task, key by key:
//!
//! 1. `MergedOrphans::merge` merges the key's orphans with each other, as gossip would have.
//! 2. `plan` compares the result with the key's current content, and finds the fields to write and any conflict. It
//!    skips values that the key already has, so applying the same orphans again changes nothing.
//! 3. `write` writes those fields under a new stamp.
//!
//! In strong mode every voter executes the task, and all must get the same result. Voters collect tombstones at
//! different times, so the task ignores tombstones and reads only visible cells. It therefore cannot distinguish a
//! deleted key or field from one that never existed.
//!
//! Counters need special care, because an increment is not stored as a difference. A *count* is the cell with one
//! origin's running total. Suppose that node A adds 100 to a counter, leaves, and adds 5 while it is away. Its orphan
//! is then a count of 105, and applying it is safe if it replaces the cluster's count of 100. But that cell may be
//! gone: a `DEL` or `SET` may have superseded it, or a fold may have added it to a *merged count*, the total of the
//! finished origins (a "sum" in ARCHITECTURE.md). Applying the orphan would then add the 100 again.
//!
//! The *whole-key* cell of a key stores its string, or the tombstone of a `DEL`. It supersedes the key's older cells.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::operation::{self, Answer, Argument, Execution, Operation, Refused, Sets};
use crate::protocol::model::cell::{Content, Field, Seen, is_reserved};
use crate::protocol::model::database::Database;
use crate::protocol::model::id::Origin;
use crate::protocol::model::number::integer;
use crate::protocol::model::role::{self, Role, superseding_threshold};
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::store::{Kind, VisibleKey};

/// All unapplied orphans of one key. Part of the log's format from wire level 22.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct OrphanedKey<'a> {
    /// The stored name, which includes the database.
    #[serde(borrow)]
    pub(crate) key: Argument<'a>,
    pub(crate) cells: Vec<(Stamp, Field, Content)>,
    /// What the orphans' writers had seen. Present from wire level 23.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) history: Option<History>,
}

/// The causal history of a key's orphans.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct History {
    /// The dot of each orphan, in the order of `OrphanedKey::cells`. A cell that is made from an orphan records that
    /// dot as its *source*. If another member has the same orphan and applies it later, the source shows that this has
    /// already been done.
    pub(crate) dots: Vec<Dot>,
    /// The dots of the writes to the key that the orphans' writers had seen. The orphans came after these writes, and
    /// so never conflict with them, whatever their stamps.
    pub(crate) seen: Seen,
}

/// Why a key's orphans are not applied. The task's answer for that key is the variant's number. It is nil for a key
/// that was applied, or skipped because it is reserved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Conflict {
    /// The orphans would replace a newer write.
    Newer = 1,
    /// The key's current type differs from that of the orphans.
    OtherType = 2,
    /// The orphan is a count, and its earlier increments may since have been deleted, or included in a newer string or
    /// a merged count. Applying it could add them again.
    Counter = 3,
}

impl Conflict {
    /// Decodes the task's answer for one key. Returns `None` if it reports no conflict.
    pub(crate) fn of(answer: &Answer) -> Option<Self> {
        let all = [Self::Newer, Self::OtherType, Self::Counter];
        all.into_iter().find(|conflict| *answer == Answer::Integer(*conflict as i64))
    }
}

/// Applies each key whole or not at all, and answers with one element per key. With `overwrites`, a conflict does not
/// stop a key from being applied.
pub(super) fn apply_orphans(
    cx: &mut Execution<'_>,
    keys: &[OrphanedKey<'_>],
    overwrites: bool,
) -> Result<Answer, Refused> {
    // Let the reads below see this task's own earlier writes.
    cx.start_staging();
    let answers = keys.iter().map(|OrphanedKey { key, cells, history }| {
        if is_reserved(key) {
            return Ok(Answer::Nil);
        }
        let ((database, name), orphans) =
            (Database::split(key), MergedOrphans::merge(cells, history.as_ref()));
        cx.with_database(database, |cx| {
            let plan = cx.read(name, |view| orphans.plan(view));
            match plan.conflict.filter(|_| !overwrites) {
                Some(conflict) => Ok(Answer::Integer(conflict as i64)),
                None => orphans.write(cx, name, &plan).map(|()| Answer::Nil),
            }
        })
    });
    answers.collect::<Result<_, _>>().map(Answer::Array)
}

/// The orphans of one key, without those that another orphan supersedes.
struct MergedOrphans<'a> {
    /// The stamp and content of each orphan, by `canonical_field`.
    cells: BTreeMap<Field, (Stamp, &'a Content)>,
    /// The type of the newest orphan that has a value. `None` if the orphans only delete, or change the TTL.
    kind: Option<Kind>,
    /// The dot of each orphan, by `canonical_field`. Empty below wire level 23.
    dots: BTreeMap<Field, Dot>,
    /// The writes to the key that the orphans' writers had seen. `None` below wire level 23.
    seen: Option<&'a Seen>,
    /// The sequence number of each writer's last orphan. A writer has seen all its own writes up to that one.
    last_seq_by_writer: BTreeMap<Origin, u64>,
}

/// The changes that applying a [`MergedOrphans`] makes to the key's current content.
#[derive(Default)]
struct Plan {
    /// Whether the key's current content is deleted first.
    replaces_key: bool,
    /// The fields to write.
    fields: Vec<Field>,
    conflict: Option<Conflict>,
}

impl<'a> MergedOrphans<'a> {
    fn merge(orphans: &'a [(Stamp, Field, Content)], history: Option<&'a History>) -> Self {
        // The newest `SET` or `DEL` among the orphans supersedes the older orphans. An orphan's age is its
        // `superseding_threshold`: its own stamp or, for a count, its *start stamp*, at which its origin began the
        // running total. End markers, which only record that the key expired, are dropped too.
        let whole_key_orphans = orphans.iter().filter(|(_, field, _)| field.is_whole_key());
        let whole_key_stamp = whole_key_orphans.map(|(stamp, ..)| *stamp).max();
        let mut surviving: Vec<_> = orphans
            .iter()
            .filter(|(stamp, field, content)| {
                role_of(field) != Role::EndMarker
                    && Some(superseding_threshold(role_of(field), *stamp, content))
                        >= whole_key_stamp
            })
            .collect();
        // If several orphans have the same field, the map `cells` keeps the one that comes last. So sort by stamp, but
        // put the adds of set members at the end: an add wins over a removal, whatever the stamps.
        // Likewise the longest deadline comes last, of those that no other orphan has overwritten.
        surviving.retain(|(stamp, field, _)| {
            role_of(field) != Role::Deadline
                || !orphans.iter().any(|(later, other, _)| other == field && later > stamp)
        });
        surviving.sort_by_key(|(stamp, field, content)| {
            let value = content.value();
            let deadline = value.filter(|_| role_of(field) == Role::Deadline);
            let is_add = role_of(field) == Role::Set && value.is_some();
            (is_add, deadline.map(|it| role::deadline_rank(*stamp, it)), *stamp)
        });
        let values = surviving.iter().filter(|(.., content)| content.value().is_some());
        let newest = values.filter_map(|(stamp, field, _)| Some((*stamp, kind_of(field)?))).max();
        let kind = newest.map(|(_, kind)| kind);
        // Concurrent writers may have left values of several types in the key. Clients saw only the type of the newest
        // value, so values of the other types become tombstones.
        let cells = surviving.into_iter().map(|(stamp, field, content)| {
            let is_hidden = kind_of(field).is_some_and(|field_kind| Some(field_kind) != kind);
            (
                canonical_field(field),
                (*stamp, if is_hidden { &Content::Tombstone } else { content }),
            )
        });
        // Orphans come in the order of their dots, so the map keeps the dot of each field's latest orphan.
        let dots = history.into_iter().flat_map(|history| {
            orphans
                .iter()
                .map(|(_, field, _)| canonical_field(field))
                .zip(history.dots.iter().copied())
        });
        let (dots, mut last_seq_by_writer) = (dots.collect::<BTreeMap<_, _>>(), BTreeMap::new());
        for dot in dots.values() {
            let last = last_seq_by_writer.entry(dot.origin).or_insert(dot.seq);
            *last = dot.seq.max(*last);
        }
        Self {
            cells: cells.collect(),
            kind,
            dots,
            last_seq_by_writer,
            seen: history.map(|history| &history.seen),
        }
    }

    /// Takes the `stamp` of the visible cell in `field`, and returns it if that cell can conflict with the orphans.
    /// Returns `None` if the orphans causally follow the cell, which is so in two cases:
    ///
    /// - The orphans' writers had seen the cell.
    /// - An earlier `Adopt` made the cell from another orphan, which these writers had seen or written. The cell then
    ///   has a new stamp, but its content is older than these orphans.
    fn conflicting_stamp(
        &self,
        view: VisibleKey<'_>,
        field: &Field,
        stamp: Stamp,
    ) -> Option<Stamp> {
        let writers_saw = |dot: Dot| {
            self.seen.is_some_and(|seen| seen.contains(dot))
                || self.last_seq_by_writer.get(&dot.origin).is_some_and(|last| *last >= dot.seq)
        };
        let is_cell_or_source_seen = view.dot(field).is_some_and(writers_saw)
            || view.source_orphan(field).is_some_and(writers_saw);
        (!is_cell_or_source_seen).then_some(stamp)
    }

    /// Whether the key already contains this orphan, or a later version of its count.
    fn is_applied(&self, view: VisibleKey<'_>, field: &Field, content: &Content) -> bool {
        // The value of a count does not show whether it includes the orphan, because later increments change it. So for
        // an origin's own, unmerged count, look for the orphan's dot. For anything else, compare the values.
        let is_writers_own_count =
            |dot: &&Dot| *field == role::count_field(dot.origin) && content.value().is_some();
        match self.dots.get(field).filter(is_writers_own_count) {
            Some(dot) if !role::is_merged_count(content) => view.has_counted(*dot),
            _ => looks_the_same(
                field,
                visible_cell(view, field).map(|(value, _)| value),
                content.value(),
            ),
        }
    }

    /// Whether applying the orphaned count `content` could add increments again that were merged or deleted (see the
    /// module's example). Also true if it would add a count to a key whose string is not a number.
    fn may_double_count(view: VisibleKey<'_>, field: &Field, content: &Content) -> bool {
        let is_not_a_number = |(text, _)| integer(text).is_none();
        match view.cell(field) {
            _ if role::is_merged_count(content) => true,
            // The key has an earlier version of this count, which the orphan replaces. That is safe, unless a fold has
            // turned that version into a merged count.
            Some((value, _)) => role::is_merged_count(&Content::from(value)),
            // The key has no version of this count. If the orphan's total includes earlier increments, the cluster may
            // have deleted or merged those. So only a count that began with the orphan's own write is safe.
            None => {
                !role::is_first_version(content)
                    || view.cell(&Field::whole_key()).is_some_and(is_not_a_number)
            }
        }
    }

    /// Decides what to write to the key whose current content is `view`, and whether that conflicts with other writes.
    fn plan(&self, view: VisibleKey<'_>) -> Plan {
        let unapplied = self
            .cells
            .iter()
            .filter(|(field, (_, content))| !self.is_applied(view, field, content));
        let unapplied: Vec<_> = unapplied.collect();
        // The key's visible cells, except those that an orphan would only rewrite with the same value.
        let differing_cells = || {
            view.cells().filter(|(field, value, _)| {
                let orphan = self.cells.get(&canonical_field(field));
                !orphan
                    .is_some_and(|(_, content)| looks_the_same(field, Some(value), content.value()))
            })
        };
        let newest_conflicting_stamp = || {
            differing_cells()
                .filter_map(|(field, _, stamp)| self.conflicting_stamp(view, &field, stamp))
                .max()
        };
        let replace_key = |conflict| Plan {
            replaces_key: true,
            fields: self.cells.keys().cloned().collect(),
            conflict,
        };
        // An orphaned `SET` or `DEL` replaces the whole key, so it conflicts with a newer write to any field. But if an
        // earlier `Adopt` has applied that orphan, the key is not replaced again, and the other orphans are checked one
        // by one below.
        let whole_key_field = Field::whole_key();
        let is_whole_key_applied = view
            .source_orphan(&whole_key_field)
            .is_some_and(|dot| self.dots.get(&whole_key_field) == Some(&dot));
        if let Some((stamp, _)) = self.cells.get(&whole_key_field).filter(|_| !is_whole_key_applied)
        {
            return if unapplied.is_empty() && differing_cells().next().is_none() {
                Plan::default()
            } else {
                replace_key((newest_conflicting_stamp() > Some(*stamp)).then_some(Conflict::Newer))
            };
        }
        // Any other orphan conflicts with a newer write to its own field. There are two stricter rules: an orphaned TTL
        // conflicts with a newer write to any field, and a count conflicts if it may be counted twice.
        let conflicting_stamp_of = |field: &Field| {
            visible_cell(view, field)
                .and_then(|(_, stamp)| self.conflicting_stamp(view, field, stamp))
        };
        let conflict =
            unapplied.iter().find_map(|(field, (stamp, content))| match role_of(field) {
                Role::Deadline => {
                    (newest_conflicting_stamp() > Some(*stamp)).then_some(Conflict::Newer)
                }
                // From wire level 23 the orphans have a `History`, and a count gets the precise check.
                Role::Count if self.seen.is_some() && content.value().is_some() => {
                    Self::may_double_count(view, field, content).then_some(Conflict::Counter)
                }
                // Without a `History`, assume that a string which is newer than the count's start stamp includes the
                // count.
                Role::Count
                    if conflicting_stamp_of(&Field::whole_key())
                        > Some(superseding_threshold(Role::Count, *stamp, content)) =>
                {
                    Some(Conflict::Counter)
                }
                _ => (conflicting_stamp_of(field) > Some(*stamp)).then_some(Conflict::Newer),
            });
        if view.kind().zip(self.kind).is_some_and(|(current, orphaned)| current != orphaned) {
            // The key has another type than the orphans, so they must replace it. That is no conflict if their writer
            // emptied the key first, for example by removing every member of a set before it created a hash there. Each
            // current element then has an orphan that removes it.
            let is_emptied = view.cells().all(|(field, ..)| {
                kind_of(&field).is_none() || self.cells.contains_key(&canonical_field(&field))
            });
            return replace_key(if is_emptied { conflict } else { Some(Conflict::OtherType) });
        }
        let fields = unapplied.into_iter().map(|(field, _)| field.clone()).collect();
        Plan { replaces_key: false, fields, conflict }
    }

    /// Carries out `plan`. Writes values before removals: otherwise the key could look empty in between, and would lose
    /// its TTL.
    ///
    /// Each new cell records the dot of its orphan as its source, by which a later `Adopt` recognizes the orphan as
    /// applied.
    fn write(&self, cx: &mut Execution<'_>, key: &[u8], plan: &Plan) -> Result<(), Refused> {
        if plan.replaces_key {
            let whole_key_orphan = self.cells.get(&Field::whole_key());
            let content =
                whole_key_orphan.map_or(Content::Tombstone, |(_, content)| (*content).clone());
            let source = self.dots.get(&Field::whole_key()).copied();
            cx.with_source_orphan(source, |cx| cx.put(key, Field::whole_key(), content));
        } else if self.kind.is_some() {
            // The orphans may create the key. If it is absent or expired, `prepare_new_key` first writes a cell that
            // keeps expired content or an old TTL from returning with them. That cell gets the oldest orphan as its
            // source.
            let oldest = self.cells.iter().min_by_key(|(_, (stamp, _))| *stamp);
            let source = oldest.and_then(|(field, _)| self.dots.get(field).copied());
            cx.with_source_orphan(source, |cx| cx.prepare_new_key(key));
        }
        let cells = plan.fields.iter().filter_map(|field| Some((field, self.cells.get(field)?.1)));
        let elements =
            cells.clone().filter(|(field, _)| !field.is_whole_key() && kind_of(field).is_some());
        let (values, removals): (Vec<_>, Vec<_>) =
            elements.partition(|(_, content)| content.value().is_some());
        // A replaced key has lost its old elements already.
        let removals = removals.into_iter().filter(|_| !plan.replaces_key);
        for (field, content) in values.into_iter().chain(removals) {
            let source = self.dots.get(field).copied();
            cx.with_source_orphan(source, |cx| {
                write_element(cx, key, field, content, source.is_some())
            })?;
        }
        let deadline = cells.clone().find(|(field, _)| role_of(field) == Role::Deadline);
        match deadline.map(|(_, content)| content.value().map(role::deadline)) {
            Some(Some(Some(deadline))) if cx.kind(key).is_some() => cx.expire(key, deadline),
            Some(Some(None)) => drop(cx.persist(key)),
            // The orphan removes the TTL, as emptying the key does.
            Some(None) => cx.remove_any_ttl(key),
            _ => {}
        }
        Ok(())
    }
}

/// Writes one orphaned hash field, member, list element, stream part or count. `has_history` says whether the orphan's
/// dot is known, as it is from wire level 23.
fn write_element(
    cx: &mut Execution<'_>,
    key: &[u8],
    field: &Field,
    content: &Content,
    has_history: bool,
) -> Result<(), Refused> {
    match (member_of(field), content.value()) {
        // A set member has one cell for each origin that added it, so let `SADD` or `SREM` choose the cells to write.
        (Some(member), value) => {
            let change = match value {
                Some(_) => Sets::Add,
                None if cx.kind(key) == Some(Kind::Set) => Sets::Remove,
                None => return Ok(()),
            };
            let operation = Operation::Sets(change(Argument(key), vec![Argument(member)]));
            operation::perform_in_any_mode(cx, &operation)?;
        }
        // Write the count without its old start stamp, so that it starts at this write. Otherwise any string or
        // whole-key tombstone with a higher stamp would supersede it, including one that this task writes.
        (None, Some(value)) if role_of(field) == Role::Count => {
            // If the field has a merged count, overwriting it would lose other origins' increments. So add the orphan
            // to it.
            let merged_count =
                cx.read(key, |view| view.cell(field).map(|(value, _)| Content::from(value)));
            let merged_count =
                merged_count.filter(|count| has_history && role::is_merged_count(count));
            let others_total =
                merged_count.as_ref().and_then(Content::value).map_or(0, role::count_total);
            let total = role::count_total(value).saturating_add(others_total);
            cx.put(key, field.clone(), role::count_value(total, None));
        }
        (None, _) => cx.put(key, field.clone(), content.clone()),
    }
    Ok(())
}

fn role_of(field: &Field) -> Role {
    Role::of(field.as_bytes())
}

/// Returns the type that a value in this field gives its key. `Kind::Other` is a stream.
fn kind_of(field: &Field) -> Option<Kind> {
    match role_of(field) {
        _ if field.is_whole_key() => Some(Kind::Text),
        Role::Count => Some(Kind::Text),
        Role::Hash => Some(Kind::Hash),
        Role::Set => Some(Kind::Set),
        Role::List => Some(Kind::List),
        Role::Sorted => Some(Kind::Sorted),
        Role::Other => Some(Kind::Other),
        Role::Deadline | Role::EndMarker => None,
    }
}

/// Returns the set member that the field belongs to, if any.
fn member_of(field: &Field) -> Option<&[u8]> {
    let (member, _) =
        role::split_set_field(field.as_bytes()).filter(|_| role_of(field) == Role::Set)?;
    Some(member)
}

/// Returns one field for all adds of a set member. Each origin that adds a member has its own field, so this replaces
/// the origin in the field by 0. All deadlines likewise get one field. Returns any other field unchanged.
fn canonical_field(field: &Field) -> Field {
    match member_of(field) {
        Some(member) => role::set_field(member, Origin(0)),
        None if role_of(field) == Role::Deadline => role::shared_deadline_field(),
        None => field.clone(),
    }
}

/// Returns the value in a field and its stamp. For a set member, returns the newest add.
fn visible_cell<'a>(view: VisibleKey<'a>, field: &Field) -> Option<(&'a [u8], Stamp)> {
    match role_of(field) {
        Role::Set => {}
        Role::Deadline => return view.deadline_cell(),
        _ => return view.cell(field),
    }
    let adds = view.add_dots(role::set_prefix_of(field.as_bytes()));
    adds.filter_map(|(add, _)| view.cell(&add)).max_by_key(|(_, stamp)| *stamp)
}

/// Whether two contents of a field look the same to a client.
fn looks_the_same(field: &Field, one: Option<&[u8]>, other: Option<&[u8]>) -> bool {
    match role_of(field) {
        Role::Count => one.map(role::count_total) == other.map(role::count_total),
        Role::Deadline => one.and_then(role::deadline) == other.and_then(role::deadline),
        _ => one == other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::context::Context;
    use crate::protocol::command::operation::{Mode, Moment};
    use crate::protocol::command::task::{Step, Task};
    use crate::protocol::model::stamp::{Epoch, Lamport};
    use crate::protocol::model::time::WallTime;
    use crate::protocol::store::Store;

    /// The cluster may have deleted the earlier increments of a count, so applying the whole count needs `overwrites`.
    #[test]
    fn a_count_whose_earlier_increments_are_missing_is_applied_only_with_overwrites() {
        let origin = Origin(7);
        let stamp = |lamport| Stamp { epoch: Epoch(0), lamport: Lamport(lamport), origin };
        // Applies a count that began at the stamp `start`, or with its own write, to an empty store. Returns the
        // conflict, and whether nothing was written.
        let apply = |mode, start, overwrites| {
            let cells = vec![(stamp(9), role::count_field(origin), role::count_value(105, start))];
            let history =
                Some(History { dots: vec![Dot { origin, seq: 2 }], seen: Seen::default() });
            let keys = vec![OrphanedKey { key: Argument(b"n"), cells, history }];
            let task = Task::new(Context::default(), Step::Adopt { keys, overwrites });
            let moment = Moment { wall: WallTime(1), seed: 0 };
            let is_out_of_memory = false;
            let done = task.execute(&Store::new(0), moment, mode, Origin(8), is_out_of_memory);
            let Answer::Array(answers) = done.answer else { panic!("{:?}", done.answer) };
            (Conflict::of(&answers[0]), done.cells.is_empty())
        };
        for mode in [Mode::Eventual, Mode::Strong] {
            let (earlier_start, overwrites) = (Some(stamp(1)), true);
            assert_eq!(apply(mode, earlier_start, !overwrites), (Some(Conflict::Counter), true));
            assert_eq!(apply(mode, earlier_start, overwrites), (None, false));
            assert_eq!(apply(mode, None, !overwrites), (None, false));
        }
    }
}
