//! Blocking pops. Executing one never waits: it pops, or reports that the client should wait.
//!
//! The listener then parks the client at a replica (`state::waiters`) and sends the command again when it is woken.

use std::time::Duration;

use super::{perform_operation, sorted};
use crate::protocol::command::context::Blocked;
use crate::protocol::command::operation::{
    Answer, End, Execution, Lists, Mode, Moment, Operation, Refused, Sorted, float,
};
use crate::protocol::command::parse::DirectResult;
use crate::protocol::command::parse::{
    Call, CommandError, CommandRequest, Flags, OwnedArguments, end_at, list_pop_at,
};
use crate::protocol::model::database::Database;
use crate::protocol::model::id::Origin;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::{Kind, Store};

/// Executes blocked clients' commands one after another, only to find out which would succeed. Each command sees the
/// writes of the earlier ones, so one element wakes only one client. The writes never reach the store.
pub(crate) struct DryRun<'a>(Execution<'a>);

/// The result that a blocked command would have now.
pub(crate) enum Readiness {
    /// The command would return data or an error.
    Ready,
    /// The command is a pop, and none of its keys has the type that it pops from.
    Empty,
    /// The command has found nothing for another reason: it reads streams that have no new entries for it, or it is a
    /// move whose destination exists but whose source does not.
    Blocked,
}

impl<'a> DryRun<'a> {
    pub(crate) fn new(store: &'a Store, wall: WallTime) -> Self {
        // The random seed and the origin do not matter here. Pass `Mode::Strong`, which allows every command.
        let mut cx = Execution::new(
            store.reader(),
            Some(store),
            Moment { wall, seed: 0 },
            Mode::Strong,
            Origin(0),
        );
        cx.context.may_block = true;
        // Staging lets reads see the writes of the earlier commands.
        cx.start_staging();
        Self(cx)
    }

    /// Tries one client's command. Anything but a valid blocking command is `Ready`, so that its client does not stay
    /// parked.
    pub(crate) fn try_command(
        &mut self,
        database: Database,
        command: &OwnedArguments,
    ) -> Readiness {
        let (cx, arguments) = (&mut self.0, command.arguments());
        let Some(call) =
            Call::new(arguments).ok().filter(|call| call.command.flags.has(Flags::BLOCKING))
        else {
            return Readiness::Ready;
        };
        cx.context.database = database;
        // `XREAD` and `XREADGROUP` pop nothing, the `BZ` commands pop from sorted sets, and the others from lists.
        let popped_kind = match call.command.name.as_bytes() {
            [b'x', ..] => None,
            [b'b', b'z', ..] => Some(Kind::Sorted),
            _ => Some(Kind::List),
        };
        // As in Redis, a value of another type does not wake a pop.
        let is_pop = popped_kind.is_some();
        if is_pop && !call.keys().into_iter().flatten().any(|key| cx.kind(key) == popped_kind) {
            return Readiness::Empty;
        }
        super::perform(cx, arguments);
        match cx.effects.blocked.take() {
            Some(_) => Readiness::Blocked,
            None => Readiness::Ready,
        }
    }

    /// Whether a key is absent after the commands tried so far. A stored name includes the key's database.
    pub(crate) fn is_absent(&mut self, stored_name: &[u8]) -> bool {
        let (database, name) = Database::split(stored_name);
        self.0.with_database(database, |cx| cx.kind(name).is_none())
    }

    pub(crate) fn has_written(&self) -> bool {
        self.0.cells_written() > 0
    }
}

/// Parses a timeout in seconds, which may have a fraction.
fn parse_timeout(request: &CommandRequest<'_>, index: usize) -> Result<Duration, CommandError> {
    let seconds = float(&request.argument(index))
        .ok_or(CommandError::Text("ERR timeout is not a float or out of range"))?;
    match (seconds * 1_000.0).ceil() {
        milliseconds if milliseconds < 0.0 => Err(CommandError::Text("ERR timeout is negative")),
        milliseconds if milliseconds >= i64::MAX as f64 => {
            Err(CommandError::Text("ERR timeout is out of range"))
        }
        milliseconds => Ok(Duration::from_millis(milliseconds as u64)),
    }
}

/// Returns `answer`. If it is nil, also marks the client as blocked, except in a transaction or script, which never
/// waits.
pub(super) fn block_on_nil(cx: &mut Execution<'_>, answer: Answer, blocked: Blocked) -> Answer {
    if cx.context.may_block && matches!(answer, Answer::Nil | Answer::NilArray) {
        cx.effects.blocked = Some(blocked);
    }
    answer
}

/// Like `block_on_nil`, for a command whose arguments stay the same in later attempts. (`resolved` lists the arguments
/// to replace, such as `$` in `XREAD`.)
fn answer_or_block(cx: &mut Execution<'_>, answer: Answer, timeout: Duration) -> DirectResult {
    Ok(block_on_nil(cx, answer, Blocked { timeout, resolved: Vec::new() }))
}

/// Executes `command key [key ...] timeout`: pops from the first key that exists, and returns that key followed by the
/// element. The left `end` of a sorted set has the lowest score.
fn pop_first(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
    kind: Kind,
    end: End,
) -> DirectResult {
    let timeout = parse_timeout(request, request.len() - 1)?;
    for key in (1..request.len() - 1).map(|index| request.argument(index)) {
        if cx.read_as(&key, kind, |view| view.kind().is_some())? {
            let count = None;
            let pop = match kind {
                Kind::List => Operation::Lists(Lists::Pop { key, end, count }),
                _ => Operation::Sorted(Sorted::Pop { key, greatest: end == End::Right, count }),
            };
            let popped = match perform_operation(cx, &pop)? {
                Answer::Array(member_and_score) => member_and_score,
                element => vec![element],
            };
            return Ok(Answer::Array([Answer::bulk(key)].into_iter().chain(popped).collect()));
        }
    }
    answer_or_block(cx, Answer::NilArray, timeout)
}

pub(in crate::protocol::command) fn blpop(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    pop_first(cx, request, Kind::List, End::Left)
}

pub(in crate::protocol::command) fn brpop(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    pop_first(cx, request, Kind::List, End::Right)
}

pub(in crate::protocol::command) fn bzpopmin(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    pop_first(cx, request, Kind::Sorted, End::Left)
}

pub(in crate::protocol::command) fn bzpopmax(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    pop_first(cx, request, Kind::Sorted, End::Right)
}

/// Executes `BLMOVE` or `BRPOPLPUSH`.
fn move_element(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
    from_end: End,
    to_end: End,
) -> DirectResult {
    let timeout = parse_timeout(request, request.len() - 1)?;
    let moved = perform_operation(
        cx,
        &Operation::Lists(Lists::Move {
            from: request.argument(1),
            to: request.argument(2),
            from_end,
            to_end,
        }),
    );
    // If the source is a list, a type error must be about the destination.
    if cx.context.may_block
        && matches!(moved, Err(CommandError::Refused(Refused::WrongKind)))
        && cx.kind(&request.argument(1)) == Some(Kind::List)
    {
        return Ok(wrong_destination());
    }
    answer_or_block(cx, moved?, timeout)
}

/// Returns the error for a move whose source has an element, but whose destination is not a list.
///
/// This error ends a client's wait, whereas a source of the wrong type does not. So that the listener can tell them
/// apart, it is a plain error text (`Answer::Misread`) and not an `Answer::Refused`. Clients see the same text for
/// both.
pub(crate) fn wrong_destination() -> Answer {
    Answer::Misread(Refused::WrongKind.to_string().into_bytes())
}

pub(in crate::protocol::command) fn blmove(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    move_element(cx, request, end_at(request, 3)?, end_at(request, 4)?)
}

pub(in crate::protocol::command) fn brpoplpush(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    move_element(cx, request, End::Right, End::Left)
}

pub(in crate::protocol::command) fn blmpop(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (pop, timeout) = (list_pop_at(request, 2)?, parse_timeout(request, 1)?);
    let popped = perform_operation(cx, &pop)?;
    answer_or_block(cx, popped, timeout)
}

pub(in crate::protocol::command) fn bzmpop(
    cx: &mut Execution<'_>,
    request: &CommandRequest<'_>,
) -> DirectResult {
    let (keys, next) = request.counted_keys(2)?.ok_or(Refused::Syntax)?;
    let (pop, timeout) = (sorted::PopOptions::parse(request, next)?, parse_timeout(request, 1)?);
    let popped = pop.pop_from_first(cx, &keys)?;
    answer_or_block(cx, popped, timeout)
}
