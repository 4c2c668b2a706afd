//! `XREAD` and `XREADGROUP`. With `BLOCK`, a read that finds nothing does not wait here. It reports that its client
//! should wait, and the listener sends it again later.

use std::time::Duration;

use super::error_with;
use super::groups::Progress;
use super::id::Id;
use super::layout::{Direction, Pending, Stream, check_name_lengths};
use crate::protocol::command::context::Blocked;
use crate::protocol::command::direct::blocking::block_on_nil;
use crate::protocol::command::operation::{
    ANSWER_BYTES_MAX, Answer, Argument, Execution, Refused, integer,
};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{CommandError, CommandRequest};

#[derive(Default)]
struct Options<'a> {
    /// The maximum number of entries per stream.
    count: usize,
    block_timeout: Option<Duration>,
    /// The group and the consumer of `XREADGROUP`.
    group_and_consumer: Option<(Argument<'a>, Argument<'a>)>,
    /// `NOACK`: delivered entries do not become pending.
    needs_no_ack: bool,
    /// The index of the first key among the arguments, and the number of keys. One ID per key follows the keys.
    key_span: (usize, usize),
}

/// Where to read from in one stream.
#[derive(Clone, Copy)]
enum Position {
    /// `XREAD`: the entries after this ID.
    After(Id),
    /// `>`: the entries that were never delivered to the group.
    Undelivered,
    /// The consumer's pending entries after this ID.
    PendingAfter(Id),
}

impl<'a> Options<'a> {
    fn parse(request: &CommandRequest<'a>) -> Result<Self, CommandError> {
        let is_xreadgroup = request.is(0, "xreadgroup");
        let (mut options, mut index) = (Self { count: usize::MAX, ..Self::default() }, 1);
        loop {
            // Match on the option and the number of arguments after it. Each arm yields how many arguments it has used.
            index += match (
                &request.argument(index).to_ascii_lowercase()[..],
                request.len().saturating_sub(index + 1),
            ) {
                (b"block", 1..) => {
                    let text = CommandError::Text("ERR timeout is not an integer or out of range");
                    let timeout = u64::try_from(integer(&request.argument(index + 1)).ok_or(text)?);
                    options.block_timeout = Some(Duration::from_millis(
                        timeout.map_err(|_| CommandError::Text("ERR timeout is negative"))?,
                    ));
                    2
                }
                (b"count", 1..) => {
                    let count = usize::try_from(request.integer(index + 1)?).ok();
                    options.count = count.filter(|count| *count > 0).unwrap_or(usize::MAX);
                    2
                }
                (b"streams", remaining @ 1..) if remaining % 2 == 1 => {
                    return Err(CommandError::Text(
                        "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
                    ));
                }
                (b"streams", remaining @ 1..) => {
                    break options.key_span = (index + 1, remaining / 2);
                }
                (b"group", 2..) if is_xreadgroup => {
                    options.group_and_consumer =
                        Some((request.argument(index + 1), request.argument(index + 2)));
                    3
                }
                (b"noack", _) if is_xreadgroup => {
                    options.needs_no_ack = true;
                    1
                }
                (b"group", 2..) => {
                    return Err(CommandError::Text(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                    ));
                }
                (b"noack", _) => {
                    return Err(CommandError::Text(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                    ));
                }
                _ => return Err(Refused::Syntax.into()),
            };
        }
        match options.group_and_consumer {
            None if is_xreadgroup => {
                return Err(CommandError::Text("ERR Missing GROUP option for XREADGROUP"));
            }
            Some((group, consumer)) => check_name_lengths(&group, &consumer)?,
            None => {}
        }
        Ok(options)
    }

    /// Parses the ID argument for the stream at `key`. For `XREADGROUP`, also checks that the group exists.
    fn parse_position(
        &self,
        cx: &Execution<'_>,
        key: &[u8],
        id: &[u8],
    ) -> Result<Position, CommandError> {
        let stream = Stream::open(cx, key)?;
        if let Some((group, _)) = self.group_and_consumer
            && stream.and_then(|stream| stream.group(cx, &group)).is_none()
        {
            let text =
                "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option";
            return Err(error_with(text, [key, &group]));
        }
        let is_xreadgroup = self.group_and_consumer.is_some();
        match (id, is_xreadgroup) {
            (b"$", false) => Ok(Position::After(stream.map_or(Id::MIN, |stream| stream.meta.last))),
            (b">", true) => Ok(Position::Undelivered),
            (b"$", true) => Err(CommandError::Text(
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this \
                 consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return \
                 an empty result set.",
            )),
            (b">", false) => Err(CommandError::Text(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            (id, true) => Id::parse(id).map(Position::PendingAfter),
            (id, false) => Id::parse(id).map(Position::After),
        }
    }

    /// Reads one stream's entries. Returns `None` if the stream is left out of the reply.
    fn read(
        &self,
        cx: &mut Execution<'_>,
        stream: Stream<'_>,
        position: Position,
    ) -> Result<Option<Vec<Answer>>, Refused> {
        // `XREAD` has no group. It reads only `Position::After`, which does not use these placeholders.
        let (group, consumer) = self.group_and_consumer.unwrap_or((Argument(b""), Argument(b"")));
        let group_state = stream.group(cx, &group).unwrap_or_default();
        let after = match position {
            Position::After(id) => id,
            Position::Undelivered => group_state.last_delivered,
            Position::PendingAfter(id) => {
                return Ok(Some(self.redeliver_pending(cx, stream, &group, &consumer, id)));
            }
        };
        let Some(range) = after.next().map(|first| (first, Id::MAX)) else { return Ok(None) };
        let entries = stream.entries(cx, range, Direction::OldestFirst, self.count)?;
        if entries.is_empty() {
            return Ok(None);
        } else if matches!(position, Position::Undelivered) {
            // Record the delivery: advance the group, and make the entries pending for this consumer.
            let ids = stream.ids(cx, range, Direction::OldestFirst, entries.len());
            let progress = Progress::of(cx, stream);
            stream.touch_consumer(cx, &group, &consumer);
            stream.save_group(
                cx,
                &group,
                ids.iter().fold(group_state, |state, id| progress.advance(state, *id)),
            );
            let pending = Pending {
                consumer: consumer.to_vec().into(),
                delivered_at: cx.now().0,
                deliveries: 1,
            };
            ids.iter()
                .filter(|_| !self.needs_no_ack)
                .for_each(|id| stream.save_pending(cx, &group, *id, &pending));
        }
        Ok(Some(entries))
    }

    /// Returns the consumer's pending entries after the ID `after`, and counts another delivery of each. An entry that
    /// was deleted from the stream is listed with nil in place of its fields.
    fn redeliver_pending(
        &self,
        cx: &mut Execution<'_>,
        stream: Stream<'_>,
        group: &[u8],
        consumer: &[u8],
        after: Id,
    ) -> Vec<Answer> {
        stream.touch_consumer(cx, group, consumer);
        let Some(first) = after.next() else { return Vec::new() };
        let its_pending = stream.pending_in(cx, group, (first, Id::MAX), self.count, |pending| {
            *pending.consumer == *consumer
        });
        let mut redeliver = |(id, pending): (Id, Pending)| {
            let Some(entry) = stream.entry(cx, id) else {
                return Answer::Array(vec![id.into(), Answer::NilArray]);
            };
            let redelivered = Pending {
                delivered_at: cx.now().0,
                deliveries: pending.deliveries.saturating_add(1),
                ..pending
            };
            stream.save_pending(cx, group, id, &redelivered);
            entry
        };
        its_pending.into_iter().map(&mut redeliver).collect()
    }
}

/// `XREAD` and `XREADGROUP`.
pub(in crate::protocol::command) fn xread(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let options = Options::parse(request)?;
    let (first_key_index, key_count) = options.key_span;
    let parse_position = |key_index: usize| {
        let (key, id) = (request.argument(key_index), request.argument(key_index + key_count));
        Ok((key_index, options.parse_position(cx, &key, &id)?))
    };
    let positions = (first_key_index..first_key_index + key_count)
        .map(parse_position)
        .collect::<Result<Vec<_>, CommandError>>()?;
    let (mut found, mut bytes) = (Vec::new(), 0);
    for &(key_index, position) in &positions {
        let key = request.argument(key_index);
        let Some(stream) = Stream::open(cx, &key)? else { continue };
        if let Some(entries) = options.read(cx, stream, position)?.map(Answer::Array) {
            bytes += entries.bytes();
            found.push([Answer::bulk(key), entries]);
        }
        if bytes > ANSWER_BYTES_MAX {
            return Err(Refused::TooMuch.into());
        }
    }
    let answer = match () {
        () if found.is_empty() => Answer::NilArray,
        () if cx.context.is_resp3 => Answer::Map(found.into_iter().flatten().collect()),
        () => Answer::Array(found.into_iter().map(|pair| Answer::Array(pair.into())).collect()),
    };
    let Some(timeout) = options.block_timeout else { return Ok(answer) };
    // `$` stands for the stream's last ID at the time of the first attempt. If a later attempt resolved it again, it
    // would skip the entries that were added meanwhile. So pass on each ID with the index of the argument that it
    // replaces.
    let resolved = positions.into_iter().filter_map(|(key_index, position)| match position {
        Position::After(id) => Some((key_index + key_count, id.to_string())),
        _ => None,
    });
    Ok(block_on_nil(cx, answer, Blocked { timeout, resolved: resolved.collect() }))
}
