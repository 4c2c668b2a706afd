//! Parses the sorted set commands into operations. Each public function is named after its command, and runs after the
//! arity check. Argument 0 is the command's name.

use super::reader::{CommandError, CommandRequest, ParsedOperation};
use crate::protocol::command::operation::{
    Argument, By, Name, Operation, Refused, Score, Sorted, Toward, When, range_end,
};
use crate::protocol::store::Kind;

pub(super) fn zadd<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let increment = false;
    add(request, increment)
}

/// Parses `key [options] score member [score member ...]`. As in Redis, `ZINCRBY` is `ZADD` with `INCR`.
fn add<'a>(request: &CommandRequest<'a>, mut increment: bool) -> ParsedOperation<'a> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    let mut changed = false;
    let mut index = 2;
    while index < request.len() {
        let flags = [
            ("nx", &mut nx),
            ("xx", &mut xx),
            ("gt", &mut gt),
            ("lt", &mut lt),
            ("ch", &mut changed),
            ("incr", &mut increment),
        ];
        let Some((_, flag)) = flags.into_iter().find(|(option, _)| request.is(index, option))
        else {
            break;
        };
        *flag = true;
        index += 1;
    }
    let remaining = request.len() - index;
    if remaining == 0 || !remaining.is_multiple_of(2) {
        return Err(Refused::Syntax.into());
    }
    if nx && xx {
        let text = "ERR XX and NX options at the same time are not compatible";
        return Err(CommandError::Text(text));
    }
    if [gt, lt, nx].into_iter().filter(|set| *set).count() > 1 {
        let text = "ERR GT, LT, and/or NX options at the same time are not compatible";
        return Err(CommandError::Text(text));
    }
    if increment && remaining > 2 {
        let text = "ERR INCR option supports a single increment-element pair";
        return Err(CommandError::Text(text));
    }
    let pairs = (index..request.len())
        .step_by(2)
        .map(|index| Ok((request.argument(index + 1), request.score(index)?)));
    let pairs = pairs.collect::<Result<Vec<_>, CommandError>>()?;
    let when = if nx {
        When::Absent
    } else if xx {
        When::Present
    } else {
        When::Always
    };
    let toward = if gt {
        Toward::Greater
    } else if lt {
        Toward::Less
    } else {
        Toward::Any
    };
    let key = request.argument(1);
    Ok(Operation::Sorted(Sorted::Add { key, when, toward, changed, increment, pairs }))
}

pub(super) fn zincrby<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let increment = true;
    add(request, increment)
}

pub(super) fn zrem<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sorted(Sorted::Remove(request.argument(1), request.arguments_from(2))))
}

pub(super) fn zscore<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sorted(Sorted::Score(request.argument(1), request.argument(2))))
}

pub(super) fn zmscore<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sorted(Sorted::Scores(request.argument(1), request.arguments_from(2))))
}

pub(super) fn zcard<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sorted(Sorted::Size(request.argument(1))))
}

/// Parses a bound of a score range: `5`, `(5`, `-inf`.
fn score_bound(bytes: &[u8]) -> Result<Score, CommandError> {
    let (open, digits) = match bytes {
        [b'(', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    let at = range_end(digits).ok_or(CommandError::Text("ERR min or max is not a float"))?;
    Ok(Score { at, open })
}

/// Parses a bound of a lexicographical range: `[a`, `(a`, `-`, `+`.
fn name_bound(bytes: &[u8]) -> Result<Name<'_>, CommandError> {
    match bytes {
        b"-" => Ok(Name::First),
        b"+" => Ok(Name::Last),
        [b'[', name @ ..] => Ok(Name::Closed(Argument(name))),
        [b'(', name @ ..] => Ok(Name::Open(Argument(name))),
        _ => Err(CommandError::Text("ERR min or max not valid string range item")),
    }
}

/// Parses a range of scores from the arguments with the indexes `min` and `max`.
fn by_score<'a>(
    request: &CommandRequest<'a>,
    min: usize,
    max: usize,
) -> Result<By<'a>, CommandError> {
    let (min, max) = (request.arguments.at(min), request.arguments.at(max));
    Ok(By::Score(score_bound(min)?, score_bound(max)?))
}

/// Parses a lexicographical range from the arguments with the indexes `min` and `max`.
fn by_name<'a>(
    request: &CommandRequest<'a>,
    min: usize,
    max: usize,
) -> Result<By<'a>, CommandError> {
    let (min, max) = (request.arguments.at(min), request.arguments.at(max));
    Ok(By::Name(name_bound(min)?, name_bound(max)?))
}

/// Parses a range of ranks from the arguments with the indexes `start` and `end`.
fn by_rank<'a>(
    request: &CommandRequest<'a>,
    start: usize,
    end: usize,
) -> Result<By<'a>, CommandError> {
    Ok(By::Rank(request.integer(start)?, request.integer(end)?))
}

pub(super) fn zcount<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sorted(Sorted::Count(request.argument(1), by_score(request, 2, 3)?)))
}

pub(super) fn zlexcount<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sorted(Sorted::Count(request.argument(1), by_name(request, 2, 3)?)))
}

pub(super) fn zremrangebyscore<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sorted(Sorted::RemoveRange(request.argument(1), by_score(request, 2, 3)?)))
}

pub(super) fn zremrangebylex<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sorted(Sorted::RemoveRange(request.argument(1), by_name(request, 2, 3)?)))
}

pub(super) fn zremrangebyrank<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    Ok(Operation::Sorted(Sorted::RemoveRange(request.argument(1), by_rank(request, 2, 3)?)))
}

/// The kind of range that a command of the `ZRANGE` family implies. `Unspecified` leaves it to the options.
#[derive(Clone, Copy, PartialEq)]
enum RangeKind {
    Unspecified,
    Rank,
    Score,
    Name,
}

/// The order that a command implies.
#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Ascending,
    Descending,
}

/// Parses a command of the `ZRANGE` family, whose source key is argument `key_index`. That is 1, or 2 for
/// `ZRANGESTORE`, whose destination comes first. `implied_kind` and `direction` are what the command's name implies.
fn range<'a>(
    request: &CommandRequest<'a>,
    key_index: usize,
    implied_kind: RangeKind,
    direction: Direction,
) -> ParsedOperation<'a> {
    let (mut reverse, has_destination) = (direction == Direction::Descending, key_index == 2);
    let (mut range_kind, mut limit, mut with_scores) = (implied_kind, None, false);
    let mut index = key_index + 3;
    while index < request.len() {
        if request.is(index, "withscores") && !has_destination {
            with_scores = true;
        } else if request.is(index, "limit") && index + 2 < request.len() {
            limit = Some((request.integer(index + 1)?, request.integer(index + 2)?));
            index += 2;
        } else if request.is(index, "byscore") && range_kind == RangeKind::Unspecified {
            range_kind = RangeKind::Score;
        } else if request.is(index, "bylex") && range_kind == RangeKind::Unspecified {
            range_kind = RangeKind::Name;
        } else if request.is(index, "rev") && implied_kind == RangeKind::Unspecified && !reverse {
            reverse = true;
        } else {
            return Err(Refused::Syntax.into());
        }
        index += 1;
    }
    let is_by_rank = matches!(range_kind, RangeKind::Unspecified | RangeKind::Rank);
    // A range of ranks accepts `LIMIT` only with the count -1, meaning no limit, and then ignores the offset.
    let limit = limit.filter(|(_, count)| !is_by_rank || *count != -1);
    if limit.is_some() && is_by_rank {
        return Err(CommandError::Text(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    }
    if with_scores && range_kind == RangeKind::Name {
        return Err(CommandError::Text(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
        ));
    }
    // In a reversed range the upper bound comes first.
    let (min, max) =
        if reverse { (key_index + 2, key_index + 1) } else { (key_index + 1, key_index + 2) };
    let by = match range_kind {
        RangeKind::Unspecified | RangeKind::Rank => by_rank(request, key_index + 1, key_index + 2)?,
        RangeKind::Score => by_score(request, min, max)?,
        RangeKind::Name => by_name(request, min, max)?,
    };
    let to = has_destination.then(|| request.argument(1));
    Ok(Operation::Sorted(Sorted::Range {
        key: request.argument(key_index),
        by,
        reverse,
        limit,
        scores: with_scores,
        to,
    }))
}

pub(super) fn zrange<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    range(request, 1, RangeKind::Unspecified, Direction::Ascending)
}

pub(super) fn zrangestore<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    range(request, 2, RangeKind::Unspecified, Direction::Ascending)
}

pub(super) fn zrevrange<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    range(request, 1, RangeKind::Rank, Direction::Descending)
}

pub(super) fn zrangebyscore<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    range(request, 1, RangeKind::Score, Direction::Ascending)
}

pub(super) fn zrevrangebyscore<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    range(request, 1, RangeKind::Score, Direction::Descending)
}

pub(super) fn zrangebylex<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    range(request, 1, RangeKind::Name, Direction::Ascending)
}

pub(super) fn zrevrangebylex<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    range(request, 1, RangeKind::Name, Direction::Descending)
}

fn rank<'a>(request: &CommandRequest<'a>, direction: Direction) -> ParsedOperation<'a> {
    let score = match request.len() {
        3 => false,
        4 if request.is(3, "withscore") => true,
        _ => return Err(Refused::Syntax.into()),
    };
    Ok(Operation::Sorted(Sorted::Rank {
        key: request.argument(1),
        member: request.argument(2),
        reverse: direction == Direction::Descending,
        score,
    }))
}

pub(super) fn zrank<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    rank(request, Direction::Ascending)
}

pub(super) fn zrevrank<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    rank(request, Direction::Descending)
}

fn pop<'a>(request: &CommandRequest<'a>, direction: Direction) -> ParsedOperation<'a> {
    let greatest = direction == Direction::Descending;
    let count = match request.len() {
        2 => None,
        3 => Some(request.non_negative(2)?),
        _ => return Err(Refused::Syntax.into()),
    };
    Ok(Operation::Sorted(Sorted::Pop { key: request.argument(1), greatest, count }))
}

pub(super) fn zpopmin<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    pop(request, Direction::Ascending)
}

pub(super) fn zpopmax<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    pop(request, Direction::Descending)
}

pub(super) fn zrandmember<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    let (count, scores) = request.random_options("withscores")?;
    Ok(Operation::Sorted(Sorted::Random { key: request.argument(1), count, scores }))
}

pub(super) fn zscan<'a>(request: &CommandRequest<'a>) -> ParsedOperation<'a> {
    request.scan_operation(Kind::Sorted, |key, part| Operation::Sorted(Sorted::Scan(key, part)))
}
