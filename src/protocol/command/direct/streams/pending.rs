//! The commands on a consumer group's *pending* entries, which were delivered but not acknowledged: `XACK`, `XPENDING`,
//! `XCLAIM` and `XAUTOCLAIM`.

use std::collections::BTreeMap;

use super::id::Id;
use super::layout::{Group, Pending, Stream, check_name_lengths};
use super::{error_with, no_key_or_group_error};
use crate::protocol::command::operation::{Answer, Argument, Execution, Refused, integer};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};

/// How many pending entries `XAUTOCLAIM` scans per entry that it may claim.
const SCANNED_PER_CLAIM: usize = 10;

/// How many entries `XAUTOCLAIM` may claim without `COUNT`.
const DEFAULT_AUTOCLAIM_COUNT: usize = 100;

/// The parameters with which `XCLAIM` and `XAUTOCLAIM` transfer entries to a consumer.
struct Claim<'a> {
    stream: Stream<'a>,
    group: Argument<'a>,
    consumer: Argument<'a>,
    /// Only entries that have been idle for this many milliseconds are claimed.
    min_idle_ms: u64,
    /// The delivery time to record, in milliseconds since 1970.
    delivered_at: u64,
    /// The delivery count to record (`RETRYCOUNT`). Without it, a claim counts as one more delivery.
    delivery_count: Option<u64>,
    /// `JUSTID`: the reply has only IDs, and the claim does not count as a delivery.
    is_just_id: bool,
}

/// Parses an integer argument, or fails with the text `error`.
fn parse_integer_or(
    request: &CommandRequest<'_>,
    index: usize,
    error: &'static str,
) -> Result<i64, CommandError> {
    integer(&request.argument(index)).ok_or(CommandError::Text(error))
}

/// Opens the stream and the group of `command key group`.
fn open_with_group<'k>(
    cx: &Execution<'_>,
    request: &CommandRequest<'k>,
) -> Result<(Stream<'k>, Group), CommandError> {
    let (key, group) = (request.argument(1), request.argument(2));
    let found =
        Stream::open(cx, key.0)?.and_then(|stream| Some((stream, stream.group(cx, &group)?)));
    found.ok_or_else(|| no_key_or_group_error(&key, &group))
}

impl Pending {
    /// Returns the milliseconds since the last delivery.
    pub(super) fn idle_ms(&self, cx: &Execution<'_>) -> u64 {
        cx.now().0.saturating_sub(self.delivered_at)
    }
}

impl<'a> Claim<'a> {
    fn new(
        cx: &Execution<'_>,
        request: &CommandRequest<'a>,
        stream: Stream<'a>,
        min_idle_ms: i64,
    ) -> Result<Self, Refused> {
        let (group, consumer, min_idle_ms) =
            (request.argument(2), request.argument(3), u64::try_from(min_idle_ms).unwrap_or(0));
        check_name_lengths(&group, &consumer)?;
        Ok(Self {
            stream,
            group,
            consumer,
            min_idle_ms,
            delivered_at: cx.now().0,
            delivery_count: None,
            is_just_id: false,
        })
    }

    /// Transfers a pending entry to the claiming consumer, and returns its part of the reply.
    fn transfer(&self, cx: &mut Execution<'_>, id: Id, pending: &Pending, entry: Answer) -> Answer {
        let deliveries = self
            .delivery_count
            .unwrap_or(pending.deliveries.saturating_add(u64::from(!self.is_just_id)));
        let claimed = Pending {
            consumer: self.consumer.to_vec().into(),
            delivered_at: self.delivered_at,
            deliveries,
        };
        self.stream.touch_consumer(cx, &self.group, &self.consumer);
        self.stream.save_pending(cx, &self.group, id, &claimed);
        if self.is_just_id { id.into() } else { entry }
    }
}

pub(in crate::protocol::command) fn xack(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (key, group) = (request.argument(1), request.argument(2));
    let Some(stream) = Stream::open(cx, &key)?.filter(|stream| stream.group(cx, &group).is_some())
    else {
        return Ok(Answer::Integer(0));
    };
    let ids =
        request.arguments_from(3).iter().map(|id| Id::parse(id)).collect::<Result<Vec<_>, _>>()?;
    Ok(Answer::count(ids.into_iter().filter(|id| stream.acknowledge(cx, &group, *id)).count()))
}

/// `XPENDING key group [[IDLE ms] start end count [consumer]]`.
pub(in crate::protocol::command) fn xpending(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    if request.len() == 3 {
        let (stream, _) = open_with_group(cx, request)?;
        return Ok(summarize(&stream.all_pending(cx, &request.argument(2))));
    } else if !(6..=9).contains(&request.len()) {
        return Err(Refused::Syntax.into());
    }
    let (min_idle_ms, start_index) = if request.is(3, "idle") {
        (u64::try_from(request.integer(4)?).unwrap_or(0), 5)
    } else {
        (0, 3)
    };
    if start_index + 3 > request.len() {
        return Err(Refused::Syntax.into());
    }
    let count = usize::try_from(request.integer(start_index + 2)?).unwrap_or(0);
    let range = (
        Id::parse_start(&request.argument(start_index))?,
        Id::parse_end(&request.argument(start_index + 1))?,
    );
    let consumer = (start_index + 3 < request.len()).then(|| request.argument(start_index + 3));
    let is_wanted = |pending: &Pending| {
        pending.idle_ms(cx) >= min_idle_ms
            && consumer.is_none_or(|name| **pending.consumer == *name)
    };
    let (stream, _) = open_with_group(cx, request)?;
    let listed = stream.pending_in(cx, &request.argument(2), range, count, is_wanted);
    let row = |(id, pending): (Id, Pending)| {
        let numbers = [pending.idle_ms(cx), pending.deliveries]
            .map(|number| Answer::Integer(number.cast_signed()));
        Answer::Array(
            [id.into(), Answer::bulk(&pending.consumer)].into_iter().chain(numbers).collect(),
        )
    };
    Ok(Answer::collect_bounded(Answer::Array, listed.into_iter().map(row)))
}

/// Counts each consumer's pending entries.
pub(super) fn count_by_consumer(all: &[(Id, Pending)]) -> BTreeMap<&[u8], usize> {
    let mut counts = BTreeMap::new();
    all.iter().for_each(|(_, pending)| *counts.entry(&pending.consumer[..]).or_default() += 1);
    counts
}

/// Builds the short reply of `XPENDING`: the number of pending entries, the first and last ID, and each consumer's
/// count.
fn summarize(all: &[(Id, Pending)]) -> Answer {
    let (Some((first, _)), Some((last, _))) = (all.first(), all.last()) else {
        return Answer::Array(vec![Answer::Integer(0), Answer::Nil, Answer::Nil, Answer::NilArray]);
    };
    let counts = count_by_consumer(all)
        .into_iter()
        .map(|(name, count)| Answer::bulks([name, count.to_string().as_bytes()]));
    Answer::Array(vec![
        Answer::count(all.len()),
        (*first).into(),
        (*last).into(),
        Answer::Array(counts.collect()),
    ])
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [options]`.
pub(in crate::protocol::command) fn xclaim(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (stream, mut group) = open_with_group(cx, request)?;
    let mut claim = Claim::new(
        cx,
        request,
        stream,
        parse_integer_or(request, 4, "ERR Invalid min-idle-time argument for XCLAIM")?,
    )?;
    // The options begin at the first argument that is not an ID.
    let ids: Vec<_> = request.arguments_from(5).iter().map_while(|id| Id::parse(id).ok()).collect();
    let (now, mut is_forced, mut last_id, mut index) = (cx.now().0, false, Id::MIN, 5 + ids.len());
    // A negative or future delivery time becomes the current time.
    let clamp_to_now = |time: i64| u64::try_from(time).map_or(now, |time| time.min(now));
    while index < request.len() {
        let (option, has_value) =
            (request.argument(index).to_ascii_lowercase(), index + 1 < request.len());
        // Skip the option and its value now. Below, the value is at `index - 1`.
        index += if matches!(&option[..], b"force" | b"justid") { 1 } else { 2 };
        match (&option[..], has_value) {
            (b"force", _) => is_forced = true,
            (b"justid", _) => claim.is_just_id = true,
            (b"idle", true) => {
                let idle_ms = parse_integer_or(
                    request,
                    index - 1,
                    "ERR Invalid IDLE option argument for XCLAIM",
                )?;
                claim.delivered_at = clamp_to_now(now.cast_signed().saturating_sub(idle_ms));
            }
            (b"time", true) => {
                claim.delivered_at = clamp_to_now(parse_integer_or(
                    request,
                    index - 1,
                    "ERR Invalid TIME option argument for XCLAIM",
                )?);
            }
            (b"retrycount", true) => {
                claim.delivery_count = parse_integer_or(
                    request,
                    index - 1,
                    "ERR Invalid RETRYCOUNT option argument for XCLAIM",
                )?
                .try_into()
                .ok();
            }
            (b"lastid", true) => last_id = Id::parse(&request.argument(index - 1))?,
            _ => {
                return Err(error_with(
                    "ERR Unrecognized XCLAIM option '{}'{}",
                    [&request.argument(index - 2), b""],
                ));
            }
        }
    }
    if last_id > group.last_delivered {
        group.last_delivered = last_id;
        stream.save_group(cx, &claim.group, group);
    }
    let claimed = ids.into_iter().filter_map(|id| {
        // As in Redis, an entry that was deleted from the stream stops being pending.
        let Some(entry) = stream.entry(cx, id) else {
            stream.acknowledge(cx, &claim.group, id);
            return None;
        };
        let pending = match stream.pending(cx, &claim.group, id) {
            Some(pending) => {
                Some(pending).filter(|pending| pending.idle_ms(cx) >= claim.min_idle_ms)
            }
            // `FORCE` also claims an entry that is not pending.
            None => is_forced.then(|| Pending { deliveries: 1, ..Pending::default() }),
        };
        Some(claim.transfer(cx, id, &pending?, entry))
    });
    Ok(Answer::collect_bounded(Answer::Array, claimed))
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`.
pub(in crate::protocol::command) fn xautoclaim(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let min_idle_ms =
        parse_integer_or(request, 4, "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = Id::parse_start(&request.argument(5))?;
    let (mut count, mut is_just_id, mut index) = (DEFAULT_AUTOCLAIM_COUNT, false, 6);
    while index < request.len() {
        if request.is(index, "count") && index + 1 < request.len() {
            index += 1;
            count = usize::try_from(request.integer_at_least(1, index, "ERR COUNT must be > 0")?)
                .unwrap_or(usize::MAX);
        } else if request.is(index, "justid") {
            is_just_id = true;
        } else {
            return Err(Refused::Syntax.into());
        }
        index += 1;
    }
    let (stream, _) = open_with_group(cx, request)?;
    let claim = Claim { is_just_id, ..Claim::new(cx, request, stream, min_idle_ms)? };
    let scanned_max = count.saturating_mul(SCANNED_PER_CLAIM);
    // List one more entry than may be examined, to get the cursor for the next call.
    let mut listed = stream
        .pending_in(cx, &claim.group, (start, Id::MAX), scanned_max.saturating_add(1), |_| true)
        .into_iter();
    let (mut claimed, mut deleted) = (Vec::new(), Vec::new());
    for (id, pending) in listed.by_ref().take(scanned_max) {
        match stream.entry(cx, id) {
            None => {
                stream.acknowledge(cx, &claim.group, id);
                deleted.push(id.into());
            }
            Some(entry) if pending.idle_ms(cx) >= claim.min_idle_ms => {
                claimed.push(claim.transfer(cx, id, &pending, entry))
            }
            Some(_) => {}
        }
        if claimed.len() + deleted.len() == count {
            break;
        }
    }
    let cursor = listed.next().map_or(Id::MIN, |(id, _)| id);
    Ok(Answer::collect_bounded(
        Answer::Array,
        [cursor.into(), Answer::Array(claimed), Answer::Array(deleted)],
    ))
}
