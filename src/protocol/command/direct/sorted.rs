//! Commands on several sorted sets: union, intersection, difference and `ZMPOP`.

use std::collections::BTreeMap;

use super::perform_operation;
use crate::protocol::command::change::REPLACED;
use crate::protocol::command::operation::{
    Answer, Argument, Combine, Execution, Operation, Refused, Sorted, exact_score,
};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};
use crate::protocol::model::cell::Content;
use crate::protocol::model::role;
use crate::protocol::store::{Kind, VisibleKey};

/// The options of `ZMPOP` and `BZMPOP`.
pub(super) struct PopOptions {
    /// Whether `MAX` was given rather than `MIN`.
    pops_max: bool,
    count: u64,
}

/// Whether a union, intersection or difference is returned, stored or only counted.
#[derive(Clone, Copy, PartialEq)]
enum Output {
    Members,
    Stored,
    Count,
}

/// The options of a union, intersection or difference.
struct Options {
    /// The factor for the scores of each source key.
    weights: Vec<f64>,
    /// Combines two scores of one member.
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    /// The `LIMIT` of `ZINTERCARD`; 0 means none.
    limit: u64,
}

impl PopOptions {
    /// Parses `MIN|MAX [COUNT count]`, starting at argument `index`.
    pub(super) fn parse(request: &CommandRequest<'_>, index: usize) -> Result<Self, CommandError> {
        if !request.is(index, "min") && !request.is(index, "max") {
            return Err(Refused::Syntax.into());
        }
        Ok(Self { pops_max: request.is(index, "max"), count: request.pop_count(index + 1)? })
    }

    /// Pops from the first of `keys` that has members. Answers with that key and the (member, score) pairs, or with
    /// nil.
    pub(super) fn pop_from_first(
        &self,
        cx: &mut Execution<'_>,
        keys: &[Argument<'_>],
    ) -> DirectResult {
        for &key in keys {
            let pop = Sorted::Pop { key, greatest: self.pops_max, count: Some(self.count) };
            if let Answer::Pairs(flat) = perform_operation(cx, &Operation::Sorted(pop))?
                && !flat.is_empty()
            {
                let pairs = flat.chunks(2).map(|pair| Answer::Array(pair.to_vec()));
                return Ok(Answer::Array(vec![Answer::bulk(key), Answer::Array(pairs.collect())]));
            }
        }
        Ok(Answer::NilArray)
    }
}

impl Options {
    /// Parses the options from argument `index` on, for a command with `source_count` source keys.
    fn parse(
        request: &CommandRequest<'_>,
        mut index: usize,
        source_count: usize,
        combination: Combine,
        output: Output,
    ) -> Result<Self, CommandError> {
        let mut options =
            Self { weights: vec![1.0; source_count], aggregate: sum, with_scores: false, limit: 0 };
        let is_weighted = combination != Combine::Diff && output != Output::Count;
        while index < request.len() {
            let remaining = request.len() - index - 1;
            if is_weighted && request.is(index, "weights") && remaining >= source_count {
                for weight in &mut options.weights {
                    index += 1;
                    *weight = exact_score(&request.argument(index))
                        .ok_or(CommandError::Text("ERR weight value is not a float"))?;
                }
            } else if is_weighted && request.is(index, "aggregate") && remaining > 0 {
                index += 1;
                options.aggregate = match &request.argument(index).to_ascii_lowercase()[..] {
                    b"sum" => sum,
                    b"min" => f64::min,
                    b"max" => f64::max,
                    _ => return Err(Refused::Syntax.into()),
                };
            } else if output == Output::Members && request.is(index, "withscores") {
                options.with_scores = true;
            } else if output == Output::Count && request.is(index, "limit") && remaining > 0 {
                index += 1;
                options.limit =
                    request.integer_at_least(0, index, "ERR LIMIT can't be negative")?;
            } else {
                return Err(Refused::Syntax.into());
            }
            index += 1;
        }
        Ok(options)
    }
}

/// As in Redis, an undefined score, such as the sum of both infinities, becomes 0.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

fn sum(one: f64, other: f64) -> f64 {
    zero_if_nan(one + other)
}

/// Returns the members of a sorted set with their scores. Members of a plain set have the score 1.
fn members<'a>(view: VisibleKey<'a>) -> Box<dyn Iterator<Item = (&'a [u8], f64)> + 'a> {
    match view.kind() {
        Some(Kind::Set) => Box::new(view.members().map(|member| (member, 1.0))),
        _ => Box::new(
            view.names_and_values(Kind::Sorted).map(|(member, score)| (member, role::score(score))),
        ),
    }
}

fn score_in(view: VisibleKey<'_>, member: &[u8]) -> Option<f64> {
    match view.kind()? {
        Kind::Set => view.has_member(&role::set_prefix(member)).then_some(1.0),
        _ => view.value(&role::sorted_field(member)).map(role::score),
    }
}

/// Combines the `sources`, given as (key, weight), and returns each member's score.
fn combine_scores(
    cx: &Execution<'_>,
    sources: &[(Argument<'_>, f64)],
    combination: Combine,
    options: &Options,
) -> BTreeMap<Vec<u8>, f64> {
    let mut scores = BTreeMap::new();
    for (index, (key, weight)) in sources.iter().enumerate() {
        cx.read(key, |view| match combination {
            _ if index == 0 || combination == Combine::Union => {
                members(view).for_each(|(member, score)| {
                    let score = zero_if_nan(score * weight);
                    let total = scores.entry(member.to_vec());
                    total
                        .and_modify(|total| *total = (options.aggregate)(*total, score))
                        .or_insert(score);
                })
            }
            Combine::Diff => scores.retain(|member, _| score_in(view, member).is_none()),
            // An intersection keeps the members that this source has too, and aggregates their scores.
            _ => scores.retain(|member, total| {
                score_in(view, member)
                    .map(|score| *total = (options.aggregate)(*total, score * weight))
                    .is_some()
            }),
        });
    }
    scores
}

/// Executes `command [destination] numkeys key [key ...] [options]`.
fn perform_combination(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
    combination: Combine,
    output: Output,
) -> DirectResult {
    let first_key_index = if output == Output::Stored { 3 } else { 2 };
    let Some(key_count) =
        usize::try_from(request.integer(first_key_index - 1)?).ok().filter(|count| *count > 0)
    else {
        let name = String::from_utf8_lossy(&request.argument(0)).to_ascii_lowercase();
        return Err(CommandError::Owned(
            format!("ERR at least 1 input key is needed for '{name}' command").into_bytes(),
        ));
    };
    if key_count > request.len() - first_key_index {
        return Err(Refused::Syntax.into());
    }
    let size = |key: &Argument<'_>| {
        cx.read(key, |view| match view.kind() {
            None | Some(Kind::Sorted) => Ok(view.live_count(Kind::Sorted)),
            Some(Kind::Set) => Ok(view.set_size()),
            Some(_) => Err(Refused::WrongKind),
        })
    };
    let keys = (first_key_index..first_key_index + key_count).map(|index| request.argument(index));
    // As in Redis, a key of the wrong type is reported before an invalid option.
    keys.clone().try_for_each(|key| size(&key).map(drop))?;
    let options =
        Options::parse(request, first_key_index + key_count, key_count, combination, output)?;
    let mut sources: Vec<_> = keys.zip(options.weights.iter().copied()).collect();
    if combination != Combine::Diff {
        // Sort by size. Redis adds scores in this order, which affects rounding, and an intersection is fastest if it
        // starts with its smallest set.
        sources.sort_by_cached_key(|(key, _)| size(key).unwrap_or(0));
    }
    let scores = combine_scores(cx, &sources, combination, &options);
    Ok(match output {
        Output::Count if options.limit > 0 => {
            Answer::count(scores.len().min(options.limit as usize))
        }
        Output::Count => Answer::count(scores.len()),
        Output::Stored => store_result(cx, &request.argument(1), &scores, combination),
        Output::Members => {
            // Adding zero turns -0 into 0. The sort is stable, so members with equal scores stay ordered by name.
            let mut ranked: Vec<_> =
                scores.into_iter().map(|(member, score)| (member, score + 0.0)).collect();
            ranked.sort_by(|(_, score), (_, other_score)| score.total_cmp(other_score));
            let with_score = |(member, score)| [Answer::Bulk(member), Answer::Double(score)];
            if options.with_scores {
                Answer::collect_bounded(Answer::Pairs, ranked.into_iter().flat_map(with_score))
            } else {
                Answer::bulks(ranked.into_iter().map(|(member, _)| member))
            }
        }
    })
}

/// Replaces `key` with a sorted set of `scores`, and answers with its size.
fn store_result(
    cx: &mut Execution<'_>,
    key: &[u8],
    scores: &BTreeMap<Vec<u8>, f64>,
    combination: Combine,
) -> Answer {
    let event = match combination {
        Combine::Union => "zunionstore",
        Combine::Inter => "zinterstore",
        Combine::Diff => "zdiffstore",
    };
    // The new members report the keyspace event `event`. The deletion of the old value (`REPLACED`) reports `del`, but
    // only if the result is empty.
    cx.set_events(event, REPLACED);
    let has_members = !scores.is_empty();
    cx.clear_destination(key, has_members);
    for (member, score) in scores {
        cx.put(key, role::sorted_field(member), Content::from(&role::score_value(*score)[..]));
    }
    Answer::count(scores.len())
}

/// `ZUNION`, `ZINTER`, `ZDIFF`, their `STORE` forms, and `ZINTERCARD`.
pub(in crate::protocol::command) fn combine(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let name = request.argument(0).to_ascii_lowercase();
    // The letter after the `z` tells the three families apart.
    let combination = match name.get(1) {
        Some(b'u') => Combine::Union,
        Some(b'i') => Combine::Inter,
        _ => Combine::Diff,
    };
    let output = match () {
        () if name.ends_with(b"store") => Output::Stored,
        () if name.ends_with(b"card") => Output::Count,
        () => Output::Members,
    };
    perform_combination(cx, request, combination, output)
}

pub(in crate::protocol::command) fn zmpop(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (keys, next) = request.counted_keys(1)?.ok_or(Refused::Syntax)?;
    PopOptions::parse(request, next)?.pop_from_first(cx, &keys)
}
