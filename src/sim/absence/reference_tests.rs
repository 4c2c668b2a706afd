//! Every acknowledged write, as its cells, in stores that never collect, fold or retire.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::cell::{CellWrite, Content, Field};
use crate::protocol::model::role;
use crate::protocol::operation::{Answer, Moment};
use crate::protocol::stamp::{Dot, Stamp};
use crate::protocol::store::Store;
use crate::protocol::time::WallTime;
use crate::sim::requests::Command;

/// A cell of an acknowledged write.
pub(super) type Version = (Stamp, Dot, CellWrite);

#[derive(Default)]
pub(super) struct Reference {
    keys: BTreeMap<String, History>,
    /// Keys with a write whose outcome is unknown.
    pub(super) unknown: BTreeSet<String>,
}

struct History {
    store: Store,
    writes: Vec<Acknowledged>,
    /// Whether two writers did not know of each other.
    is_contended: bool,
    /// Whether a laptop has removed an offline write that another laptop still holds.
    may_return: bool,
}

struct Acknowledged {
    command: Vec<String>,
    dot: Dot,
    /// Whether a later writer had seen it.
    is_followed: bool,
}

/// What a history permits beyond the reference.
#[derive(Clone, Copy, Default)]
pub(super) struct Tolerance {
    /// A member was past the backlog.
    pub(super) has_forgotten: bool,
    /// A switch left a member out.
    pub(super) has_left_out: bool,
}

impl Reference {
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(String::as_str).filter(|key| !self.unknown.contains(*key))
    }

    /// Adds a write to one key. `knew` says what its writer had seen; `is_hidden`, whether the key had orphans.
    pub(super) fn add(
        &mut self,
        command: &[&str],
        cells: Vec<Version>,
        wall: WallTime,
        is_hidden: bool,
        knew: impl Fn(Dot) -> bool,
    ) {
        let new = || History {
            store: Store::new(0),
            writes: Vec::new(),
            is_contended: false,
            may_return: false,
        };
        let history = self.keys.entry(command[1].to_owned()).or_insert_with(new);
        for earlier in &mut history.writes {
            let is_known = knew(earlier.dot) && !is_hidden;
            earlier.is_followed |= is_known;
            history.is_contended |= !is_known;
        }
        let (stamp, dot, first) = cells[0].clone();
        let old: Vec<_> = history.store.all().collect();
        // A writer that has purged an expired key does not say that it begins again.
        let is_known = |field| old.iter().any(|(_, dot, it)| it.field == field && knew(*dot));
        if history.store.ended(&first.key, wall).is_some()
            && is_known(role::deadline_field())
            && !cells.iter().any(|(.., cell)| role::begins(&cell.field))
        {
            history.store = Store::new(0);
        }
        // A removal names the adds that its writer holds. Those stand for the duplicates that a fold has dropped.
        if command[0] == "SREM" {
            let prefix = role::set_prefix(command[2].as_bytes());
            for (_, add, cell) in old.iter().filter(|(_, add, _)| knew(*add)) {
                if role::has_set_prefix(&cell.field, &prefix)
                    && cells.iter().all(|(.., it)| it.field != cell.field)
                {
                    let mut removal = CellWrite { content: Content::Tombstone, ..cell.clone() };
                    removal.seen.insert(*add);
                    history.store.merge(stamp, add.seq + (1 << 32) * dot.seq, removal);
                }
            }
        }
        for (stamp, dot, cell) in cells {
            history.store.merge(stamp, dot.seq, cell);
        }
        let command = command.iter().map(|word| (*word).to_owned()).collect();
        history.writes.push(Acknowledged { command, dot, is_followed: false });
    }

    /// Notes that a write which a left-out member has just removed may come back, if another one `carries` it.
    pub(super) fn note_removal(&mut self, key: &str, carries: impl Fn(Dot) -> bool) {
        if let Some(history) = self.keys.get_mut(key) {
            history.may_return |= history.writes.iter().any(|it| carries(it.dot));
        }
    }

    /// Says what is wrong with what a replica shows for a key. `orphans` are the fields that are set aside.
    pub(super) fn judge(
        &self,
        key: &str,
        shown: &str,
        orphans: &[Field],
        tolerance: Tolerance,
        wall: WallTime,
    ) -> Result<(), String> {
        let History { store, writes, is_contended, may_return } = &self.keys[key];
        let expected = show(store, key, wall);
        let are_all = |names: &[&str]| writes.iter().all(|it| names.contains(&&*it.command[0]));
        let has_ttl = writes.iter().any(|it| it.command[0] == "PEXPIRE");
        let is_exact = !tolerance.has_forgotten && !tolerance.has_left_out;
        let is_right = if are_all(&["INCRBY"]) {
            // Only a sum that a fold has merged can leave an increment undecided.
            let total: i64 = writes.iter().map(|it| it.command[2].parse::<i64>().unwrap()).sum();
            let count = shown.parse::<i64>().unwrap_or(0);
            let is_undecided = tolerance.has_forgotten && !orphans.is_empty();
            if is_undecided { count <= total } else { count == total && orphans.is_empty() }
        } else if *may_return && tolerance.has_left_out {
            true
        } else if is_exact || !is_contended && !has_ttl {
            let has_counts = writes.iter().any(|it| it.command[0] == "INCRBY");
            // A fold makes the cluster forget which orphan a value was made from.
            let has_two_writers = writes.iter().any(|it| it.dot.origin != writes[0].dot.origin);
            let may_be_undecided = tolerance.has_forgotten
                && (has_counts || tolerance.has_left_out && has_two_writers);
            if orphans.is_empty() { shown == expected } else { may_be_undecided }
        } else if are_all(&["SET", "DEL"]) && orphans.is_empty() {
            // Nothing returns that a later writer had seen.
            let mut latest = writes.iter().filter(|it| !it.is_followed);
            latest.any(|it| it.command.get(2).map_or("nil", String::as_str) == shown)
        } else {
            true
        };
        match is_right {
            true => Ok(()),
            false => Err(format!(
                "{key} shows {shown:?} with the orphans {orphans:?}; the reference has {expected:?}"
            )),
        }
    }
}

/// All that a client can read of a key.
pub(super) fn show(store: &Store, key: &str, wall: WallTime) -> String {
    let read = |line: &str| {
        let prepared = Command::new(line.replace('$', key).split(' ')).plain();
        words(&prepared.task(wall).unwrap().look(store, Moment { wall, dice: 0 }).answer)
    };
    let sorted = |line, width| {
        let mut all: Vec<_> = read(line).chunks(width).map(|it| it.join("=")).collect();
        all.sort();
        all
    };
    let mut all = match &*read("TYPE $")[0] {
        "hash" => sorted("HGETALL $", 2),
        "set" => sorted("SMEMBERS $", 1),
        "list" => read("LRANGE $ 0 -1"),
        "zset" => read("ZRANGE $ 0 -1 WITHSCORES"),
        _ => read("GET $"),
    };
    all.extend(
        read("PEXPIRETIME $")
            .into_iter()
            .filter(|it| !it.starts_with('-'))
            .map(|it| format!("until {it}")),
    );
    all.join(" ")
}

pub(super) fn words(answer: &Answer) -> Vec<String> {
    match answer {
        Answer::Nil => vec!["nil".to_owned()],
        Answer::Integer(number) => vec![number.to_string()],
        Answer::Bulk(bytes) => vec![String::from_utf8_lossy(bytes).into_owned()],
        Answer::Status(text) => vec![text.to_string()],
        Answer::Array(all) | Answer::Set(all) | Answer::Map(all) | Answer::Pairs(all) => {
            all.iter().flat_map(words).collect()
        }
        other => vec![format!("{other:?}")],
    }
}
