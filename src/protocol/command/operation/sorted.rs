//! Sorted set operations. Each member is a cell with its score, and its last write wins.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::execution::{Execution, check_names};
use super::part::Part;
use super::{Answer, Argument, Refused, When, Why, part};
use crate::protocol::model::cell::{Content, Field};
use crate::protocol::model::number::index_range;
use crate::protocol::model::role;
use crate::protocol::store::{Kind, Order, Ordered, ScoreEdge, VisibleKey};

/// A bound of a range of scores.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Score {
    /// The score.
    pub at: f64,
    /// Whether the bound is exclusive.
    pub open: bool,
}

/// A bound of a lexicographical range, as in `ZRANGEBYLEX`. Such a range is meant for members that have the same score.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Name<'a> {
    /// `-`: before all members.
    First,
    /// `+`: after all members.
    Last,
    /// An inclusive bound.
    Closed(#[serde(borrow)] Argument<'a>),
    /// An exclusive bound.
    Open(#[serde(borrow)] Argument<'a>),
}

/// A range of members.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub enum By<'a> {
    /// By rank, with both bounds included. Negative ranks count from the end.
    Rank(i64, i64),
    /// By score.
    Score(Score, Score),
    /// By name, in lexicographical order.
    Name(#[serde(borrow)] Name<'a>, #[serde(borrow)] Name<'a>),
}

/// The direction in which `ZADD` may change an existing score.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Toward {
    /// Either direction.
    #[default]
    Any,
    /// `GT`: only to a greater score.
    Greater,
    /// `LT`: only to a lower score.
    Less,
}

/// An operation on sorted sets. In its variants, `score` and `scores` stand for `WITHSCORE` and `WITHSCORES`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "each is the command of that name, its fields are its arguments")]
pub enum Sorted<'a> {
    Add {
        #[serde(borrow)]
        key: Argument<'a>,
        /// NX or XX.
        when: When,
        /// GT or LT.
        toward: Toward,
        /// CH: returns the number of changed members instead of new ones.
        changed: bool,
        /// INCR, or ZINCRBY: adds to the score and returns the result.
        increment: bool,
        pairs: Vec<(Argument<'a>, f64)>,
    },
    Remove(#[serde(borrow)] Argument<'a>, Vec<Argument<'a>>),
    /// ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX.
    RemoveRange(#[serde(borrow)] Argument<'a>, #[serde(borrow)] By<'a>),
    Score(#[serde(borrow)] Argument<'a>, Argument<'a>),
    Scores(#[serde(borrow)] Argument<'a>, Vec<Argument<'a>>),
    /// ZCARD.
    Size(#[serde(borrow)] Argument<'a>),
    /// ZCOUNT and ZLEXCOUNT.
    Count(#[serde(borrow)] Argument<'a>, #[serde(borrow)] By<'a>),
    Range {
        #[serde(borrow)]
        key: Argument<'a>,
        #[serde(borrow)]
        by: By<'a>,
        reverse: bool,
        /// LIMIT: the offset and the count. A negative count means no limit.
        limit: Option<(i64, i64)>,
        scores: bool,
        /// The destination key of ZRANGESTORE.
        #[serde(borrow)]
        to: Option<Argument<'a>>,
    },
    Rank {
        #[serde(borrow)]
        key: Argument<'a>,
        member: Argument<'a>,
        reverse: bool,
        score: bool,
    },
    /// ZPOPMIN, or with `greatest`, ZPOPMAX.
    Pop {
        #[serde(borrow)]
        key: Argument<'a>,
        greatest: bool,
        count: Option<u64>,
    },
    Random {
        #[serde(borrow)]
        key: Argument<'a>,
        count: Option<i64>,
        scores: bool,
    },
    /// ZSCAN, with the cursor and options of one page.
    Scan(#[serde(borrow)] Argument<'a>, #[serde(borrow)] Part<'a>),
}

impl<'a> Sorted<'a> {
    pub(super) fn is_write(&self) -> bool {
        match self {
            Self::Range { to, .. } => to.is_some(),
            Self::Add { .. } | Self::Remove(..) | Self::RemoveRange(..) | Self::Pop { .. } => true,
            _ => false,
        }
    }

    /// Whether the operation may use more memory; see [`super::Operation::may_grow`].
    pub(super) fn may_grow(&self) -> bool {
        matches!(self, Self::Add { .. } | Self::Range { to: Some(_), .. })
    }

    /// Returns the reason why the operation needs the total order of strong mode, if it does.
    pub(super) fn needs_order(&self) -> Option<Why> {
        match self {
            Self::Add { increment: true, .. } => Some(Why::Count),
            Self::Add { when, toward, .. } if *when != When::Always || *toward != Toward::Any => {
                Some(Why::Condition)
            }
            Self::Pop { .. } => Some(Why::Take),
            Self::RemoveRange(_, By::Rank(..)) => Some(Why::Position),
            _ => None,
        }
    }

    pub(super) fn keys(&self) -> Vec<Argument<'a>> {
        match self {
            Self::Range { key, to: Some(to), .. } => vec![*to, *key],
            Self::Add { key, .. }
            | Self::Remove(key, _)
            | Self::RemoveRange(key, _)
            | Self::Score(key, _)
            | Self::Scores(key, _)
            | Self::Size(key)
            | Self::Count(key, _)
            | Self::Range { key, .. }
            | Self::Rank { key, .. }
            | Self::Pop { key, .. }
            | Self::Random { key, .. }
            | Self::Scan(key, _) => vec![*key],
        }
    }

    pub(super) fn perform(&self, cx: &mut Execution<'_>) -> Result<Answer, Refused> {
        match self {
            Self::Add { .. } => self.add(cx),
            Self::Remove(key, names) => {
                let names = part::dedup_names(names);
                let found = cx.read_as(key, Kind::Sorted, |view| {
                    let existing = names.iter().filter(|name| score(view, name).is_some());
                    existing.map(|name| name.to_vec()).collect::<Vec<_>>()
                })?;
                remove(cx, key, &found);
                Ok(Answer::count(found.len()))
            }
            Self::RemoveRange(key, by) => {
                let found = cx.read_as(key, Kind::Sorted, |view| {
                    let (reverse, limit) = (false, None);
                    let found = select_range(view, by, reverse, limit);
                    found.into_iter().map(|(_, member)| member.to_vec()).collect::<Vec<_>>()
                })?;
                remove(cx, key, &found);
                Ok(Answer::count(found.len()))
            }
            Self::Score(key, member) => cx.read_as(key, Kind::Sorted, |view| {
                score(view, member).map_or(Answer::Nil, Answer::Double)
            }),
            Self::Scores(key, names) => cx.read_as(key, Kind::Sorted, |view| {
                let scores = names.iter().map(|name| score(view, name));
                Answer::Array(
                    scores.map(|score| score.map_or(Answer::Nil, Answer::Double)).collect(),
                )
            }),
            Self::Size(key) => cx.read_as(key, Kind::Sorted, |view| {
                Answer::count(view.kind().map_or(0, |_| view.live_count(Kind::Sorted)))
            }),
            Self::Count(key, by) => cx.read_as(key, Kind::Sorted, |view| {
                let (reverse, limit) = (false, None);
                let count = match Members::of(view).ranks(by, reverse) {
                    Some(ranks) => ranks.len(),
                    None => select_range(view, by, reverse, limit).len(),
                };
                Answer::count(count)
            }),
            Self::Range { key, by, reverse, limit, scores, to } => {
                let Some(to) = to else {
                    return cx.read_as(key, Kind::Sorted, |view| {
                        to_answer(select_range(view, by, *reverse, *limit), *scores)
                    });
                };
                let found = cx.read_as(key, Kind::Sorted, |view| {
                    let found = select_range(view, by, *reverse, *limit);
                    let owned = found.into_iter().map(|(score, member)| (score, member.to_vec()));
                    owned.collect::<Vec<_>>()
                })?;
                let existed = cx.kind(to).is_some();
                if existed || !found.is_empty() {
                    cx.put(to, Field::whole_key(), Content::Tombstone);
                }
                for (score, member) in &found {
                    put(cx, to, member, *score);
                }
                Ok(Answer::count(found.len()))
            }
            Self::Rank { key, member, reverse, score: with_score } => {
                cx.read_as(key, Kind::Sorted, |view| {
                    let Some(score) = score(view, member) else {
                        return if *with_score { Answer::NilArray } else { Answer::Nil };
                    };
                    let members = Members::of(view);
                    let ascending_rank = members.count_before(score, ScoreEdge::At(member));
                    let rank =
                        if *reverse { members.len() - 1 - ascending_rank } else { ascending_rank };
                    if *with_score {
                        Answer::Array(vec![Answer::count(rank), Answer::Double(score)])
                    } else {
                        Answer::count(rank)
                    }
                })
            }
            Self::Pop { key, greatest, count } => {
                let pop_count = usize::try_from(count.unwrap_or(1)).unwrap_or(usize::MAX);
                let popped = cx.read_as(key, Kind::Sorted, |view| {
                    let members = Members::of(view);
                    let pop_count = pop_count.min(members.len());
                    let ranks = if *greatest {
                        members.len() - pop_count..members.len()
                    } else {
                        0..pop_count
                    };
                    let popped = members.in_ranks(ranks, *greatest);
                    part::check_answer_size(popped.iter().map(|(_, member)| *member))?;
                    let owned = |(score, member): (f64, &[u8])| (score, member.to_vec());
                    Ok(popped.into_iter().map(owned).collect::<Vec<_>>())
                })??;
                let names: Vec<_> = popped.iter().map(|(_, member)| member.clone()).collect();
                remove(cx, key, &names);
                let flat = popped
                    .into_iter()
                    .flat_map(|(score, member)| [Answer::Bulk(member), Answer::Double(score)]);
                Ok(match count {
                    None => Answer::Array(flat.collect()),
                    Some(_) => Answer::collect_bounded(Answer::Pairs, flat),
                })
            }
            Self::Random { key, count, scores } => {
                let size = cx.read_as(key, Kind::Sorted, |view| {
                    view.kind().map_or(0, |_| view.live_count(Kind::Sorted))
                })?;
                let indexes = part::choose_indexes(cx, size, *count)?;
                cx.read_as(key, Kind::Sorted, |view| {
                    let chosen = Members::of(view).at_ranks(&indexes);
                    match count {
                        None => Answer::bulk_or_nil(chosen.first().map(|(_, member)| *member)),
                        Some(_) => to_answer(chosen, *scores),
                    }
                })
            }
            Self::Scan(key, page) => cx.read_as(key, Kind::Sorted, |view| {
                // Redis writes scores as text here, in both versions of its protocol.
                let score = |value: &[u8]| {
                    Answer::bulk(crate::protocol::model::number::score(role::score(value)))
                };
                page.scan_page(view, Kind::Sorted, score)
            }),
        }
    }

    /// Executes `ZADD` or `ZINCRBY`. `self` must be `Add`.
    fn add(&self, cx: &mut Execution<'_>) -> Result<Answer, Refused> {
        let Self::Add { key, when, toward, changed, increment, pairs } = self else {
            return Err(Refused::Syntax);
        };
        check_names(pairs.iter().map(|(name, _)| name))?;
        // Apply the pairs in order, as Redis does: with `GT`, a member that is given twice gets the greater score.
        let mut new_scores = BTreeMap::new();
        let (mut new_count, mut changed_count, mut last_score) = (0, 0, None);
        for &(name, given_score) in pairs {
            let stored_score = cx.read_as(key, Kind::Sorted, |view| score(view, &name))?;
            let old_score = new_scores.get(&name).copied().or(stored_score);
            let new_score = match (increment, old_score) {
                (true, Some(old)) => old + given_score,
                _ => given_score,
            };
            if new_score.is_nan() {
                return Err(Refused::NotScore);
            }
            let is_allowed = match (when, old_score) {
                (When::Absent, Some(_)) | (When::Present, None) => false,
                (_, Some(old)) => match toward {
                    Toward::Any => true,
                    Toward::Greater => new_score > old,
                    Toward::Less => new_score < old,
                },
                _ => true,
            };
            if !is_allowed {
                continue;
            }
            last_score = Some(new_score);
            new_count += usize::from(old_score.is_none());
            changed_count += usize::from(old_score != Some(new_score));
            // If concurrent writes are possible, write even an unchanged score. It then gets a new stamp, and wins over
            // an older score that another node has written but this one has not seen yet.
            if old_score != Some(new_score) || cx.may_have_concurrent_writes() {
                new_scores.insert(name, new_score);
            }
        }
        if !new_scores.is_empty() {
            cx.prepare_new_key(key);
        }
        for (name, score) in new_scores {
            put(cx, key, &name, score);
        }
        Ok(match (increment, changed) {
            (true, _) => last_score.map_or(Answer::Nil, Answer::Double),
            (false, true) => Answer::count(changed_count),
            (false, false) => Answer::count(new_count),
        })
    }
}

fn score(view: VisibleKey<'_>, member: &[u8]) -> Option<f64> {
    view.kind()?;
    view.value(&role::sorted_field(member)).map(role::score)
}

fn put(cx: &mut Execution<'_>, key: &[u8], member: &[u8], score: f64) {
    cx.put(key, role::sorted_field(member), Content::from(&role::score_value(score)[..]));
}

/// Removes members, which must exist and be distinct.
fn remove(cx: &mut Execution<'_>, key: &[u8], members: &[Vec<u8>]) {
    let size = cx.read(key, |view| view.live_count(Kind::Sorted));
    for member in members {
        cx.put(key, role::sorted_field(member), Content::Tombstone);
    }
    if !members.is_empty() && members.len() == size {
        cx.on_collection_emptied(key, Kind::Sorted);
    }
}

/// The members of a sorted set, ordered by score and then by name; `None` if the key does not exist. A member's *rank*
/// is its index in this order.
struct Members<'a>(Option<Ordered<'a>>);

/// Converts a member and its cell's value to (score, member).
fn decode_score<'a>((member, value): (&'a [u8], &'a [u8])) -> (f64, &'a [u8]) {
    (role::score(value), member)
}

impl<'a> Members<'a> {
    fn of(view: VisibleKey<'a>) -> Self {
        Self(view.ordered(Kind::Sorted, Order::Score))
    }

    fn len(&self) -> usize {
        self.0.as_ref().map_or(0, Ordered::len)
    }

    /// Counts the members before a point in the order. `edge` locates that point among the members with `score`: before
    /// them all (`First`), after them all (`Last`), just before a name (`At`) or just after it (`After`).
    fn count_before(&self, score: f64, edge: ScoreEdge<'_>) -> usize {
        self.0.as_ref().map_or(0, |members| members.count_before_score(score, edge))
    }

    fn at_ranks(&self, ranks: &[usize]) -> Vec<(f64, &'a [u8])> {
        let chosen = self.0.as_ref().map(|members| members.at_indexes(ranks));
        chosen.unwrap_or_default().into_iter().map(decode_score).collect()
    }

    /// Returns the members with these ranks, in descending order if `reverse`.
    fn in_ranks(&self, ranks: Range<usize>, reverse: bool) -> Vec<(f64, &'a [u8])> {
        let found = self.0.iter().flat_map(|members| members.part(ranks.clone())).map(decode_score);
        if reverse { found.rev().collect() } else { found.collect() }
    }

    /// Returns the score of all members, if they have the same one.
    fn common_score(&self) -> Option<f64> {
        let (len, reverse) = (self.len(), false);
        let score_in =
            |ranks: Range<usize>| self.in_ranks(ranks, reverse).first().map(|(score, _)| *score);
        let (lowest, highest) = (score_in(0..1), score_in(len.saturating_sub(1)..len));
        lowest.filter(|_| lowest == highest)
    }

    /// Returns the ranks that `by` selects. With `reverse`, the bounds of `By::Rank` count from the highest score.
    /// Returns `None` for a range of names over members with different scores, because its members need not be
    /// adjacent.
    fn ranks(&self, by: &By<'_>, reverse: bool) -> Option<Range<usize>> {
        let len = self.len();
        let (from, to) = match by {
            By::Rank(start, end) => {
                let span = index_range(*start, *end, len).unwrap_or(0..0);
                return Some(if reverse { len - span.end..len - span.start } else { span });
            }
            By::Score(min, max) => {
                let from = self.count_before(
                    min.at,
                    if min.open { ScoreEdge::Last } else { ScoreEdge::First },
                );
                (
                    from,
                    self.count_before(
                        max.at,
                        if max.open { ScoreEdge::First } else { ScoreEdge::Last },
                    ),
                )
            }
            By::Name(min, max) => {
                let score = self.common_score()?;
                let from = match min {
                    Name::First => ScoreEdge::First,
                    Name::Last => ScoreEdge::Last,
                    Name::Closed(name) => ScoreEdge::At(name),
                    Name::Open(name) => ScoreEdge::After(name),
                };
                let to = match max {
                    Name::First => ScoreEdge::First,
                    Name::Last => ScoreEdge::Last,
                    Name::Closed(name) => ScoreEdge::After(name),
                    Name::Open(name) => ScoreEdge::At(name),
                };
                (self.count_before(score, from), self.count_before(score, to))
            }
        };
        Some(from..to.max(from))
    }
}

impl Name<'_> {
    /// Whether `member` satisfies this bound as the lower bound of a range.
    fn admits_as_min(&self, member: &[u8]) -> bool {
        match self {
            Self::First => true,
            Self::Last => false,
            Self::Closed(name) => **name <= *member,
            Self::Open(name) => **name < *member,
        }
    }

    /// Whether `member` satisfies this bound as the upper bound of a range.
    fn admits_as_max(&self, member: &[u8]) -> bool {
        match self {
            Self::First => false,
            Self::Last => true,
            Self::Closed(name) => **name >= *member,
            Self::Open(name) => **name > *member,
        }
    }
}

/// Returns the scores and members that `by` selects, in descending order if `reverse`. `limit` is the offset and count
/// within that result.
fn select_range<'a>(
    view: VisibleKey<'a>,
    by: &By<'_>,
    reverse: bool,
    limit: Option<(i64, i64)>,
) -> Vec<(f64, &'a [u8])> {
    let members = Members::of(view);
    let (offset, count) = limit.unwrap_or((0, -1));
    let Ok(offset) = usize::try_from(offset) else { return Vec::new() };
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let Some(ranks) = members.ranks(by, reverse) else {
        // The members of this range of names are not adjacent, so test each member.
        let By::Name(min, max) = by else { return Vec::new() };
        let mut all = members.in_ranks(0..members.len(), reverse);
        all.retain(|(_, member)| min.admits_as_min(member) && max.admits_as_max(member));
        return all.into_iter().skip(offset).take(count).collect();
    };
    let (from, to) = (offset.min(ranks.len()), offset.saturating_add(count).min(ranks.len()));
    let page = if reverse {
        ranks.end - to..ranks.end - from
    } else {
        ranks.start + from..ranks.start + to
    };
    members.in_ranks(page, reverse)
}

fn to_answer(found: Vec<(f64, &[u8])>, with_scores: bool) -> Answer {
    if with_scores {
        let pair = |(score, member)| [Answer::bulk(member), Answer::Double(score)];
        Answer::collect_bounded(Answer::Pairs, found.into_iter().flat_map(pair))
    } else {
        Answer::bulks(found.into_iter().map(|(_, member)| member))
    }
}
