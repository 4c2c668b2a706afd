//! Splits an operation across the shards of a partitioned cluster, and merges their answers.
//!
//! A command that treats its keys independently (such as `MGET` or `DEL`), or covers the whole database (such as
//! `DBSIZE`), becomes one *part* per shard. Any other task must have all its keys in one shard. A `SCAN` visits the
//! shards in turn, and keeps the current shard in the low bits of its cursor.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::layout::Layout;
use crate::protocol::command::operation::{
    ANSWER_BYTES_MAX, Answer, Argument, Keys, Operation, Refused, Text, integer,
};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::id::ShardId;
use crate::protocol::store::scan::CURSOR_SHARD_BITS;
use crate::protocol::wire::outcome::{Failure, Outcome, Refusal, Written};

const _: () = assert!(Layout::SHARDS_MAX == 1 << CURSOR_SHARD_BITS);

/// The shards that an operation goes to.
#[derive(Debug)]
pub(crate) enum Split<'a> {
    One(ShardId),
    /// Independent parts, whose replies go to the [`Gather`] by their position.
    Many(Vec<(ShardId, Task<'a>)>, Gather),
    /// The operation cannot be routed.
    Refused(Failure),
}

/// Collects the replies to the parts of an operation.
#[derive(Debug)]
pub(crate) struct Gather {
    merge: Merge,
    answers: Vec<Answer>,
    unanswered_count: usize,
    /// The total size of the answers so far.
    answer_bytes: usize,
    /// The error to report instead of a merged answer: an error reply of a command, or a failure.
    error: Option<Result<Answer, Failure>>,
    written: Vec<Written>,
}

/// How the answers of the parts become one answer.
#[derive(Debug)]
enum Merge {
    Sum,
    Ok,
    Concatenate,
    /// For each key of the request, the index of the part that contains it.
    ByKey(Vec<usize>),
    /// One answer that is not nil, chosen by this random number.
    Any(u64),
}

/// Returns the shard that a `SCAN` cursor points into.
fn cursor_shard(cursor: u64) -> ShardId {
    ShardId((cursor % (1 << CURSOR_SHARD_BITS)) as u16)
}

/// Restricts a task to a shard's hash slots, so that its scripts and commands can access only that shard's keys. A
/// plain operation is left unchanged.
#[inline]
pub(crate) fn confine_to_shard<'t, 'a>(
    layout: Layout,
    shard: ShardId,
    mut task: Cow<'t, Task<'a>>,
) -> Cow<'t, Task<'a>> {
    if !matches!(task.step, Step::Operation(_)) {
        task.to_mut().context.slots = Some(layout.slots(shard).into_inner());
    }
    task
}

#[inline]
pub(crate) fn is_scan(task: &Task<'_>) -> bool {
    matches!(task.step, Step::Operation(Operation::Keys(Keys::Scan { .. })))
}

/// Turns a shard's cursor in the outcome of a `SCAN` into a cursor for the whole cluster.
pub(crate) fn to_cluster_cursor(layout: Layout, shard: ShardId, outcome: &mut Outcome) {
    let Ok(Answer::Array(parts)) = &mut outcome.answer else { return };
    let Some(Answer::Bulk(text)) = parts.first_mut() else { return };
    let id = u64::from(shard.0);
    let cursor = match integer(text).and_then(|it| u64::try_from(it).ok()) {
        // This shard is done. Continue at the start of the next, or end with 0 after the last.
        None | Some(0) => (id + 1) % layout.shards() as u64,
        Some(shard_cursor) => shard_cursor | id,
    };
    *text = cursor.to_string().into_bytes();
}

/// Decides which shards `task` goes to. `random` picks the shard whose answer to `RANDOMKEY` is used.
#[inline]
pub(crate) fn split<'a>(layout: Layout, task: &Task<'a>, random: u64) -> Split<'a> {
    let to_all_shards =
        |merge| split_into_parts(layout.ids().map(|id| (id, task.clone())).collect(), merge);
    let Step::Operation(operation) = &task.step else {
        return match task.flush_scope() {
            Some(_) => to_all_shards(Merge::Ok),
            None if task.step.spans_database() => Split::Refused(Failure::SpansShards),
            None => split_by_keys(layout, task),
        };
    };
    match operation {
        Operation::Text(Text::Get(key) | Text::Set { key, .. }) => Split::One(layout.shard_of(key)),
        Operation::Keys(Keys::Size) => to_all_shards(Merge::Sum),
        Operation::Keys(Keys::Flush) => to_all_shards(Merge::Ok),
        Operation::Keys(Keys::All { .. }) => to_all_shards(Merge::Concatenate),
        Operation::Keys(Keys::Random) => to_all_shards(Merge::Any(random)),
        Operation::Keys(Keys::Scan { cursor, .. }) => match cursor_shard(*cursor) {
            shard if usize::from(shard.0) < layout.shards() => Split::One(shard),
            _ => Split::Refused(Failure::InvalidCursor),
        },
        Operation::Batch { operations, .. }
            if operations
                .iter()
                .any(|it| it.needs_whole_store() || *it == Operation::Keys(Keys::Flush)) =>
        {
            Split::Refused(Failure::SpansShards)
        }
        _ => split_by_keys(layout, task),
    }
}

/// Routes a task by its keys. Keys in several shards are refused, unless the operation can be split by key.
fn split_by_keys<'a>(layout: Layout, task: &Task<'a>) -> Split<'a> {
    let keys = task.step.keys();
    let mut shards = keys.iter().map(|key| layout.shard_of(key));
    let first = shards.next().unwrap_or(ShardId(0));
    if shards.all(|shard| shard == first) {
        return Split::One(first);
    }
    let Step::Operation(operation) = &task.step else { return Split::Refused(Failure::CrossShard) };
    let (make_operation, answers_with_count): (fn(Vec<Argument<'a>>) -> Operation<'a>, _) =
        match operation {
            Operation::Keys(Keys::Delete(_)) => (|keys| Operation::Keys(Keys::Delete(keys)), true),
            Operation::Keys(Keys::Exists(_)) => (|keys| Operation::Keys(Keys::Exists(keys)), true),
            // `Keys::Versions` is `WATCH`.
            Operation::Keys(Keys::Versions(_)) => {
                (|keys| Operation::Keys(Keys::Versions(keys)), false)
            }
            Operation::Text(Text::GetMany(_)) => {
                (|keys| Operation::Text(Text::GetMany(keys)), false)
            }
            _ => return Split::Refused(Failure::CrossShard),
        };
    let (mut part_of_shard, mut parts) = (BTreeMap::new(), Vec::<(ShardId, Vec<_>)>::new());
    let mut part_of_key = Vec::with_capacity(keys.len());
    for key in keys {
        let shard = layout.shard_of(&key);
        let index = *part_of_shard.entry(shard).or_insert_with(|| {
            parts.push((shard, Vec::new()));
            parts.len() - 1
        });
        let (_, keys_of_part) = &mut parts[index];
        keys_of_part.push(key);
        part_of_key.push(index);
    }
    let make_task = |keys| Task::new(task.context, Step::Operation(make_operation(keys)));
    let parts = parts.into_iter().map(|(shard, keys)| (shard, make_task(keys))).collect();
    split_into_parts(parts, if answers_with_count { Merge::Sum } else { Merge::ByKey(part_of_key) })
}

fn split_into_parts(parts: Vec<(ShardId, Task<'_>)>, merge: Merge) -> Split<'_> {
    let (answers, unanswered_count) = (vec![Answer::Nil; parts.len()], parts.len());
    Split::Many(
        parts,
        Gather {
            merge,
            answers,
            unanswered_count,
            answer_bytes: 0,
            error: None,
            written: Vec::new(),
        },
    )
}

impl Gather {
    /// Records the outcome of one part. Returns the merged outcome once all parts have answered.
    pub(crate) fn add(&mut self, part_index: usize, outcome: Outcome) -> Option<Outcome> {
        self.written.extend(outcome.written.iter().copied());
        let is_error = outcome.is_error();
        match outcome.answer {
            Ok(answer) if !is_error => {
                self.answer_bytes += answer.bytes();
                if self.answer_bytes <= ANSWER_BYTES_MAX {
                    self.answers[part_index] = answer
                } else {
                    self.error = Some(Ok(Refused::TooMuch.into()));
                }
            }
            // Keep an earlier `UNKNOWN`. That part may have been applied, and this shard's error would tell the client
            // that nothing was changed.
            _ if self.error == Some(Err(Refusal::Unknown.into())) => {}
            error => self.error = Some(error),
        }
        self.unanswered_count -= 1;
        let answer = (self.unanswered_count == 0).then(|| match self.error.take() {
            // Some parts have written, so a plain error would wrongly tell the client that nothing was changed.
            Some(_) if !self.written.is_empty() => Err(Failure::PartlyApplied),
            error => error.unwrap_or_else(|| Ok(self.merge_answers())),
        })?;
        Some(Outcome { written: std::mem::take(&mut self.written).into(), ..Outcome::new(answer) })
    }

    fn merge_answers(&mut self) -> Answer {
        let answers = std::mem::take(&mut self.answers).into_iter();
        let elements = |answer| match answer {
            Answer::Array(all) => all.into_iter(),
            _ => Vec::new().into_iter(),
        };
        match &self.merge {
            Merge::Ok => Answer::Ok,
            Merge::Sum => {
                let count = |answer| if let Answer::Integer(count) = answer { count } else { 0 };
                Answer::Integer(answers.map(count).fold(0, i64::saturating_add))
            }
            Merge::Concatenate => Answer::Array(answers.flat_map(elements).collect()),
            Merge::ByKey(part_of_key) => {
                let mut parts: Vec<_> = answers.map(elements).collect();
                Answer::Array(
                    part_of_key
                        .iter()
                        .map(|index| parts[*index].next().unwrap_or(Answer::Nil))
                        .collect(),
                )
            }
            Merge::Any(random) => {
                let mut found: Vec<_> = answers.filter(|answer| *answer != Answer::Nil).collect();
                match found.len() as u64 {
                    0 => Answer::Nil,
                    count => found.swap_remove((random % count) as usize),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Dot, Epoch, Lamport, Stamp};

    fn layout() -> Layout {
        Layout::new(12, 3).unwrap()
    }

    fn arguments<'a>(keys: &[&'a str]) -> Vec<Argument<'a>> {
        keys.iter().map(|key| Argument::from(*key)).collect()
    }

    #[test]
    fn mget_keeps_the_order_of_its_keys_whichever_shard_answers_first() {
        let keys = ["a", "b", "c", "a", "{a}x", "d"];
        let Split::Many(parts, mut gather) =
            split(layout(), &Operation::Text(Text::GetMany(arguments(&keys))).into(), 0)
        else {
            panic!("these keys are in several shards");
        };
        let mut replies = parts.iter().enumerate().rev().map(|(index, (shard, part))| {
            assert!(part.step.keys().iter().all(|key| layout().shard_of(key) == *shard));
            gather.add(index, Outcome::answered(Answer::bulks(part.step.keys())))
        });
        assert_eq!(replies.find_map(|reply| reply), Some(Outcome::answered(Answer::bulks(keys))));
    }

    #[test]
    fn an_atomic_command_needs_one_shard() {
        let rename = |from: &'static str, to: &'static str| {
            let rename = Keys::Rename { from: from.into(), to: to.into(), absent: false };
            split(layout(), &Operation::Keys(rename).into(), 0)
        };
        assert!(matches!(rename("a", "b"), Split::Refused(Failure::CrossShard)));
        assert!(
            matches!(rename("a", "{a}b"), Split::One(shard) if shard == layout().shard_of(b"a"))
        );
    }

    #[test]
    fn an_unknown_outcome_in_one_shard_outranks_a_refusal_in_another() {
        for refusals in
            [[Refusal::Unknown, Refusal::NoQuorum], [Refusal::NoQuorum, Refusal::Unknown]]
        {
            let delete = Operation::Keys(Keys::Delete(arguments(&["a", "b"])));
            let Split::Many(_, mut gather) = split(layout(), &delete.into(), 0) else {
                panic!("two shards")
            };
            let reply = (0..)
                .zip(refusals)
                .find_map(|(index, why)| gather.add(index, Outcome::failed(why)));
            assert_eq!(reply, Some(Outcome::failed(Refusal::Unknown)));
        }
    }

    #[test]
    fn a_partly_applied_delete_never_claims_that_nothing_changed() {
        let origin = Origin(1);
        let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(1), origin };
        let write = Written { shard: ShardId(0), stamp, dot: Dot { origin, seq: 1 } };
        for written in [None, Some(write)] {
            let delete = Operation::Keys(Keys::Delete(arguments(&["a", "b"])));
            let Split::Many(_, mut gather) = split(layout(), &delete.into(), 0) else {
                panic!("two shards")
            };
            assert_eq!(
                gather.add(0, Outcome::answered(Answer::Integer(1)).with_writes(written)),
                None
            );
            let reply = gather.add(1, Outcome::failed(Refusal::NoQuorum)).unwrap();
            assert_eq!(reply == Outcome::failed(Refusal::NoQuorum), written.is_none());
        }
    }
}
