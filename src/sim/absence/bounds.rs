//! The weaker check of a key's final contents, for a key whose exact contents the model cannot predict.
//!
//! The model cannot predict a key once a member has stayed away so long that it is *past the backlog*: a replica has
//! dropped a tombstone or other state that the member's writes had to merge with. By `docs/merging.md`, a
//! write may then survive a delete that it had not seen, or be set aside as an orphan.
//!
//! So this check computes two bounds for the contents: the additions that certainly survived, and those that possibly
//! did. An *addition* is a command that adds an item or increments a counter.
//!
//! An *item* is a string, or one field, member or element of a collection. Three rules still hold:
//! - An item stays removed if its remover had seen it.
//! - No write is applied twice.
//! - An acknowledged item is present if no command could have removed it, and the key has no orphan.

use super::command::{Action, Contents, NOT_INTEGER, Type, WRONG_TYPE, format_item};
use super::history::{KeyHistory, Write};
use crate::protocol::model::time::WallTime;

/// One command of a write. A transaction has several.
struct WriteCommand<'a> {
    /// The write's index in the history.
    write_index: usize,
    /// The command's index in the write.
    command_index: usize,
    write: &'a Write,
    action: &'a Action,
    /// `None` unless the write was acknowledged.
    reply: Option<&'a str>,
}

/// Checks that `shown`, the contents that a replica returns at the time `wall`, includes every write that certainly
/// survived, and only writes that possibly did.
pub(super) fn check(history: &KeyHistory, shown: &Contents, wall: WallTime) -> Result<(), String> {
    let commands = effective_commands(history);
    let (certain, possible) = survivors(history, &commands, wall);
    let is_within = is_within_bounds(shown, &certain, &possible);
    let [certain, possible] =
        [certain, possible].map(|all| Vec::from_iter(all.iter().map(|it| it.write_index)));
    if is_within {
        Ok(())
    } else {
        Err(format!(
            "shows {shown:?}; past the backlog, writes {certain:?} must show and only {possible:?} may"
        ))
    }
}

/// Returns the commands whose additions certainly survived, and those whose additions possibly did.
fn survivors<'a>(
    history: &KeyHistory,
    commands: &'a [WriteCommand<'a>],
    wall: WallTime,
) -> (Vec<&'a WriteCommand<'a>>, Vec<&'a WriteCommand<'a>>) {
    let is_orphan = |command: &WriteCommand<'_>| history.orphans.contains(&command.write.stamp);
    // Suppose that a writer past the backlog made the write W1, and overwrote it with W2, which later became an orphan.
    // W1 had no cell left for the other replicas to receive, so W1 counts as set aside too.
    let is_set_aside = |command: &WriteCommand<'_>| {
        is_orphan(command)
            || command.write.is_past_backlog
                && commands.iter().any(|other| {
                    is_orphan(other) && other.has_seen(command) && other.removes(command)
                })
    };
    // An addition is certainly gone if an acknowledged command has seen and removed it, and was not set aside.
    let is_removed = |command: &WriteCommand<'_>| {
        let took_effect = |other: &WriteCommand<'_>| other.reply.is_some() && !is_set_aside(other);
        commands
            .iter()
            .any(|other| took_effect(other) && other.has_seen(command) && other.removes(command))
    };
    // An acknowledged addition is certain if the key has no orphan, and nothing can have expired, hidden or removed it.
    let certainly_survived = |command: &WriteCommand<'_>| {
        let may_remove = |other: &WriteCommand<'_>| match other.action {
            Action::Expire(deadline) => *deadline <= wall,
            // A value of another type may hide this one.
            _ if other
                .added_type()
                .is_some_and(|key_type| Some(key_type) != command.added_type()) =>
            {
                true
            }
            // Any other command may have removed the item, unless the addition is known to come after it.
            _ => {
                other.position() != command.position()
                    && !command.has_seen(other)
                    && other.removes(command)
            }
        };
        command.reply.is_some() && history.orphans.is_empty() && !commands.iter().any(may_remove)
    };
    let possible: Vec<_> =
        commands.iter().filter(|it| it.added_type().is_some() && !is_removed(it)).collect();
    let certain: Vec<_> = possible.iter().copied().filter(|it| certainly_survived(it)).collect();
    (certain, possible)
}

/// Whether `shown` has the additions of all `certain` commands of its type, and nothing beyond those of the `possible`
/// ones. No item may appear twice.
fn is_within_bounds(
    shown: &Contents,
    certain: &[&WriteCommand<'_>],
    possible: &[&WriteCommand<'_>],
) -> bool {
    let items: Vec<_> = shown.value.split(' ').collect();
    match (shown.key_type, shown.value.parse::<i64>()) {
        (None, _) => certain.is_empty(),
        // A counter is a base plus increments. The base is the value of a `SET` that possibly survived. It may also be
        // 0, if no `SET` certainly survived. The increments sum to at least the certain ones, and at most the possible
        // ones.
        (Some(Type::String), Ok(number)) => {
            let set_commands = possible.iter().filter(|it| matches!(it.action, Action::Set(_)));
            let may_lack_base = !certain.iter().any(|it| matches!(it.action, Action::Set(_)));
            let mut bases = set_commands
                .map(|it| it.item().parse().unwrap_or(0))
                .chain(may_lack_base.then_some(0));
            bases.any(|base: i64| {
                (sum_of_increments(certain)..=sum_of_increments(possible))
                    .contains(&(number - base))
            })
        }
        (key_type, _) => {
            let is_possible_item = |item: &str| {
                possible.iter().any(|it| it.added_type() == key_type && it.item() == item)
            };
            let shows_only_possible = items
                .iter()
                .enumerate()
                .all(|(index, item)| is_possible_item(item) && !items[..index].contains(item));
            let shows_all_certain = certain
                .iter()
                .all(|it| it.added_type() != key_type || items.contains(&&*it.item()));
            shows_only_possible && shows_all_certain
        }
    }
}

/// Returns the history's commands, except those that failed, and deletes and removals that replied 0.
fn effective_commands(history: &KeyHistory) -> Vec<WriteCommand<'_>> {
    let mut commands = Vec::new();
    for (write_index, write) in history.writes.iter().enumerate() {
        for (command_index, action) in write.call.actions.iter().enumerate() {
            let reply = write.replies.as_ref().map(|all| &*all[command_index]);
            commands.push(WriteCommand { write_index, command_index, write, action, reply });
        }
    }
    commands.retain(|command| {
        !matches!(
            (command.action, command.reply),
            (_, Some(WRONG_TYPE | NOT_INTEGER)) | (Action::Delete | Action::Remove(..), Some("0"))
        )
    });
    commands
}

/// Sums the increments among `commands`. Histories use only positive increments, so the sum over more commands is never
/// smaller.
fn sum_of_increments(commands: &[&WriteCommand<'_>]) -> i64 {
    commands.iter().map(|it| if let Action::Increment(by) = it.action { *by } else { 0 }).sum()
}

impl WriteCommand<'_> {
    fn position(&self) -> (usize, usize) {
        (self.write_index, self.command_index)
    }

    /// Returns the type of the value that the command adds to, or `None` if it adds nothing.
    fn added_type(&self) -> Option<Type> {
        match self.action {
            Action::Set(_) => Some(Type::String),
            Action::Increment(_) | Action::Put(..) | Action::Push(..) => {
                self.action.required_type()
            }
            _ => None,
        }
    }

    /// Returns the item that the command adds, as a read shows it, or an empty string.
    fn item(&self) -> String {
        match self.action {
            Action::Set(value) | Action::Push(_, value) => value.clone(),
            Action::Put(_, name, value) => format_item(name, value),
            _ => String::new(),
        }
    }

    /// Whether this command's replica had `other` when it executed this command, or this command comes after `other` in
    /// the same transaction.
    fn has_seen(&self, other: &Self) -> bool {
        self.write.view.seen.contains(&other.write_index)
            || self.write_index == other.write_index && self.command_index > other.command_index
    }

    /// Whether this command removes or replaces what `other` added, provided that it takes effect after `other`. A pop
    /// without a reply may have removed any element.
    fn removes(&self, other: &Self) -> bool {
        match (self.action, other.action) {
            (Action::Set(_) | Action::Delete, _) => true,
            // `SADD` replaces nothing: adding a member again leaves it in the set.
            (Action::Put(Type::Set, ..), _) => false,
            (
                Action::Put(key_type, name, _) | Action::Remove(key_type, name),
                Action::Put(other_type, other_name, _),
            ) => (key_type, name) == (other_type, other_name),
            (Action::Pop(_), Action::Push(_, element)) => self.reply.is_none_or(|it| it == element),
            _ => false,
        }
    }
}
