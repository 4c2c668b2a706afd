//! Renders writes and log entries as short Redis-like commands for the dashboard. The probe keys of `compare --attach`
//! are left out.

use std::fmt::{self, Write as _};

use crate::protocol::command::operation::{
    Argument, End, Expiry, Hash, Keys, Lists, Operation, Sets, Sorted, Text, When,
};
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::cell::{CellWrite, Write};
use crate::protocol::model::database::{Database, is_probe};
use crate::protocol::model::role::{self, Role};
use crate::protocol::strong::late::LateBatch;
use crate::protocol::wire::ledger::Entry;

/// How many commands of a message or slot are shown, and how many arguments of each.
const COMMANDS_MAX: usize = 4;
const ARGUMENTS_MAX: usize = 5;

/// An argument of more than twice this many bytes is shortened to this many at each end.
const EDGE_BYTES: usize = 48;

/// Renders the first few cells of these writes as commands.
pub(super) fn of_writes(writes: &[Write]) -> Vec<String> {
    let cells = writes.iter().flat_map(|write| &write.cells);
    // A filler is a cell without content that only uses up a dot.
    let shown = cells.filter(|cell| !role::is_filler(cell) && !is_probe(&cell.key));
    first_few(shown.map(of_cell))
}

/// Returns a log slot's summary, which contains no key names, and its commands.
pub(super) fn of_entries(entries: &[&[u8]]) -> (String, Vec<String>) {
    let (mut calls, mut summary) = (Vec::new(), "no command");
    for entry in entries.iter().filter_map(|bytes| Entry::decode(bytes)) {
        match entry {
            Entry::Calls { calls: more, .. } => calls.extend(more),
            Entry::Prepare { .. } => summary = "prepare strong mode",
            Entry::Open { .. } => summary = "start strong mode",
            Entry::Abort { .. } => summary = "cancel the switch",
            Entry::Relax { .. } => summary = "end strong mode",
            // This entry changes nothing. A request for the current mode commits it only to check the quorum.
            Entry::Voters { wanted, before } if wanted == before => {}
            Entry::ChangeVoters { .. } | Entry::Voters { .. } => summary = "change the voters",
            Entry::Adopt { .. } => summary = "adopt a late write",
            Entry::Rewind(_) => summary = "set the clock back",
        }
    }
    calls.retain(|call| {
        !Task::decode(call.operation).is_ok_and(|it| it.context.database == Database::PROBES)
    });
    let commands = first_few(calls.iter().map(|call| match Task::decode(call.operation) {
        Ok(task) => of_step(&task.step) + &database_suffix(task.context.database),
        Err(_) if LateBatch::decode(call.operation).is_some() => {
            "(writes that missed the switch)".to_owned()
        }
        // The only other calls that are not tasks are the batches of a restore.
        Err(_) => "RESTORE".to_owned(),
    }));
    match calls.len() {
        0 => (summary.to_owned(), commands),
        1 => ("1 command".to_owned(), commands),
        count => (format!("{count} commands"), commands),
    }
}

fn database_suffix(database: Database) -> String {
    if database == Database::DEFAULT { String::new() } else { format!(" (database {database})") }
}

/// Returns the first `COMMANDS_MAX` commands, followed by "…" if there are more.
fn first_few(commands: impl Iterator<Item = String>) -> Vec<String> {
    let mut few: Vec<_> = commands.take(COMMANDS_MAX + 1).collect();
    few.iter_mut().skip(COMMANDS_MAX).for_each(|more| "…".clone_into(more));
    few
}

fn of_cell(CellWrite { key, field, content, .. }: &CellWrite) -> String {
    if key.is_reserved() {
        return "(the cluster's own data, such as the member list)".to_owned();
    }
    let ((key_database, key), field) = (Database::split(key), field.as_bytes());
    let member = role::split_set_field(field).map(|(member, _)| member).unwrap_or_default();
    let command = match (Role::of(field), content.value()) {
        (_, Some(value)) if field.is_empty() => format_command("SET", [key, value]),
        (_, None) if field.is_empty() => format_command("DEL", [key]),
        (Role::Count, Some(value)) => {
            format!(
                "{} (this writer's total: {})",
                format_command("INCRBY", [key]),
                role::count_total(value)
            )
        }
        (Role::Hash, Some(value)) => format_command("HSET", [key, role::name(field), value]),
        (Role::Hash, None) => format_command("HDEL", [key, role::name(field)]),
        (Role::Set, Some(_)) => format_command("SADD", [key, member]),
        (Role::Set, None) => format_command("SREM", [key, member]),
        (Role::Sorted, Some(_)) => format_command("ZADD", [key, role::name(field)]),
        (Role::Sorted, None) => format_command("ZREM", [key, role::name(field)]),
        (Role::List, Some(value)) => format_command("PUSH", [key, value]),
        (Role::Deadline, Some([])) => format_command("PERSIST", [key]),
        (Role::Deadline, Some(_)) => format_command("EXPIRE", [key]),
        _ => format_command("CHANGE", [key]),
    };
    command + &database_suffix(key_database)
}

fn of_step(step: &Step<'_>) -> String {
    let name = match step {
        Step::Operation(operation) => return of_operation(operation),
        Step::Command(arguments) => {
            return format_command("", arguments.0.iter().map(|argument| argument.0));
        }
        Step::Script(_) => "EVAL",
        Step::Batch { .. } => "MULTI",
        Step::Flush { .. } => "FLUSH",
        Step::Sweep(_) | Step::Evict { .. } => "DEL",
        Step::Select(_) | Step::Wait(_) | Step::Adopt { .. } => "CHANGE",
    };
    format_command(name, step.keys().iter().map(|key| key.0))
}

fn of_operation(operation: &Operation<'_>) -> String {
    let with_key = |name, key: &Argument<'_>, rest: &[Argument<'_>]| {
        format_command(name, [key].into_iter().chain(rest).map(|argument| argument.0))
    };
    let name = match operation {
        Operation::Text(Text::Set { key, value, when, expiry, .. }) => {
            let condition = match when {
                When::Always => "",
                When::Absent => " NX",
                When::Present => " XX",
            };
            let ttl = if matches!(expiry, Expiry::Ends(_)) { " (with a TTL)" } else { "" };
            return with_key("SET", key, &[*value]) + condition + ttl;
        }
        Operation::Text(Text::SetMany(pairs)) => {
            return format_command("MSET", pairs.iter().flat_map(|(key, value)| [key.0, value.0]));
        }
        Operation::Sorted(Sorted::Add { .. }) => "ZADD".to_owned(),
        Operation::Keys(Keys::Expire { .. }) => "EXPIRE".to_owned(),
        Operation::Text(Text::Append { key, value }) => return with_key("APPEND", key, &[*value]),
        Operation::Text(Text::Add { key, by }) => {
            return format!("{} {by}", with_key("INCRBY", key, &[]));
        }
        Operation::Hash(Hash::Set(key, pairs)) => {
            let pairs = pairs.iter().flat_map(|(field, value)| [field.0, value.0]);
            return format_command("HSET", [key.0].into_iter().chain(pairs));
        }
        Operation::Sets(Sets::Add(key, members)) => return with_key("SADD", key, members),
        Operation::Sets(Sets::Remove(key, members)) => return with_key("SREM", key, members),
        Operation::Lists(Lists::Push { key, elements, end, .. }) => {
            return with_key(if *end == End::Left { "LPUSH" } else { "RPUSH" }, key, elements);
        }
        Operation::Sets(Sets::Pop(..)) => "SPOP".to_owned(),
        Operation::Keys(Keys::Delete(_)) => "DEL".to_owned(),
        Operation::Batch { .. } => "MULTI".to_owned(),
        other => variant_names(other),
    };
    format_command(&name, operation.keys().iter().map(|key| key.0))
}

/// Returns the family and name of an operation, as in `LISTS.POP`. They are taken from the start of its `Debug` output,
/// so the arguments are never formatted.
fn variant_names(operation: &Operation<'_>) -> String {
    struct Names(String);
    impl fmt::Write for Names {
        fn write_char(&mut self, character: char) -> fmt::Result {
            match character {
                '(' if !self.0.contains('.') => self.0.push('.'),
                letter if letter.is_ascii_alphabetic() => self.0.push(letter.to_ascii_uppercase()),
                _ => return Err(fmt::Error),
            }
            Ok(())
        }

        fn write_str(&mut self, text: &str) -> fmt::Result {
            text.chars().try_for_each(|character| self.write_char(character))
        }
    }
    let mut names = Names(String::new());
    // The error ends the formatting after the second name.
    let _ = write!(names, "{operation:?}");
    names.0
}

/// Joins `name`, unless it is empty, and the first `ARGUMENTS_MAX` arguments.
fn format_command<'a>(name: &str, arguments: impl IntoIterator<Item = &'a [u8]>) -> String {
    let shown = arguments.into_iter().take(ARGUMENTS_MAX + 1).enumerate();
    let parts = shown.map(
        |(index, argument)| if index < ARGUMENTS_MAX { shortened(argument) } else { "…".into() },
    );
    let name = Some(name.to_owned()).filter(|name| !name.is_empty());
    name.into_iter().chain(parts).collect::<Vec<_>>().join(" ")
}

/// Returns an argument as text, without control characters, and without its middle if it is long.
fn shortened(bytes: &[u8]) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).replace(char::is_control, "\u{fffd}");
    match bytes.len().checked_sub(EDGE_BYTES).filter(|tail_start| *tail_start > EDGE_BYTES) {
        Some(tail_start) => {
            format!("{}…{}", text(&bytes[..EDGE_BYTES]), text(&bytes[tail_start..]))
        }
        None => text(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_named_and_bounded() {
        let value = [b"\x1b".as_slice(), &vec![b'x'; 1 << 20], b"end"].concat();
        let set = of_operation(&Operation::set(Argument(b"k"), Argument(&value), Expiry::None));
        assert!(set.starts_with("SET k \u{fffd}xx") && set.ends_with("xend") && set.len() < 128);
        let (key, value, expiry) = ("k".into(), "v".into(), Expiry::None);
        let absent = Text::Set { key, value, expiry, when: When::Absent, get: false };
        assert_eq!(of_operation(&Operation::Text(absent)), "SET k v NX");
        let add = Operation::Sets(Sets::Add("k".into(), vec!["m".into(); 1000]));
        assert_eq!(of_operation(&add), "SADD k m m m m …");
        let trim = Operation::Lists(Lists::Trim("k".into(), 0, 1));
        assert_eq!(of_operation(&trim), "LISTS.TRIM k");
        assert_eq!(of_operation(&Operation::Keys(Keys::Flush)), "KEYS.FLUSH");
    }
}
