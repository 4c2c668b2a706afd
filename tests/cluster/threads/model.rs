//! A sequential model of Redis, and a search for one order of all calls that explains every reply.
//!
//! The order must keep each connection's order, and put a call that was answered before one that was sent later.
//! The model shares no code with the server. It treats `BLPOP` as an `LPOP` at some moment of its wait, so the order
//! of waiters has a test of its own.

use std::collections::{BTreeMap, HashSet};

/// A command, or the commands of a transaction as `EXEC first;second`. Times are ticks of a shared counter.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) command: String,
    pub(super) reply: String,
    pub(super) sent: usize,
    pub(super) answered: usize,
}

/// Checks the calls of each connection, and the messages in the order in which a subscriber received them.
///
/// # Errors
/// If no order explains them. The text has the calls around the end of the longest valid order.
pub(super) fn check(history: &[Vec<Call>], messages: &[String]) -> Result<(), String> {
    let mut furthest = vec![0; history.len()];
    let mut stack = vec![(furthest.clone(), Model::default())];
    let mut seen = HashSet::new();
    while let Some((positions, model)) = stack.pop() {
        if positions.iter().sum::<usize>() > furthest.iter().sum() {
            furthest.clone_from(&positions);
        }
        let next = |client: usize| Some((client, history[client].get(positions[client])?));
        let mut calls: Vec<_> = (0..history.len()).filter_map(next).collect();
        // The call that was answered first is the likeliest, so it goes on top of the stack.
        calls.sort_by_key(|(_, call)| call.answered);
        let Some((_, first)) = calls.first() else {
            let surplus = &messages[model.published..];
            return if surplus.is_empty() {
                Ok(())
            } else {
                Err(format!("surplus messages: {surplus:?}"))
            };
        };
        for &(client, call) in calls.iter().rev().filter(|(_, call)| call.sent < first.answered) {
            let (mut positions, mut model) = (positions.clone(), model.clone());
            positions[client] += 1;
            let fits = model.apply(client, &call.command, messages).as_ref() == Some(&call.reply);
            if fits && seen.insert((positions.clone(), model.clone())) {
                stack.push((positions, model));
            }
        }
    }
    let mut text = "no order can continue with a marked call:\n".to_owned();
    for (client, (calls, end)) in history.iter().zip(furthest).enumerate() {
        for (index, call) in calls.iter().enumerate().take(end + 3).skip(end.saturating_sub(5)) {
            text += &format!("{} {client}: {call:?}\n", if index == end { '>' } else { ' ' });
        }
    }
    Err(text)
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Model<'a> {
    strings: BTreeMap<&'a str, u64>,
    /// Lists and sets.
    elements: BTreeMap<&'a str, Vec<&'a str>>,
    /// Each client's watched key with its value. Watched keys only grow, so every write changes that value.
    watches: BTreeMap<usize, (&'a str, Option<u64>)>,
    published: usize,
}

impl<'a> Model<'a> {
    /// Returns the reply, or `None` for a message that is not the next one.
    fn apply(&mut self, client: usize, command: &'a str, messages: &[String]) -> Option<String> {
        let (name, rest) = command.split_once(' ').unwrap();
        match name {
            "WATCH" => {
                self.watches.insert(client, (rest, self.strings.get(rest).copied()));
                Some("OK".into())
            }
            "EXEC" => {
                let watch = self.watches.remove(&client);
                if watch.is_some_and(|(key, value)| self.strings.get(key).copied() != value) {
                    return Some("nil".into());
                }
                let replies = rest.split(';').map(|it| self.apply(client, it, messages));
                Some(replies.collect::<Option<Vec<_>>>()?.join(" "))
            }
            "PUBLISH" => {
                self.published += 1;
                (messages.get(self.published - 1)? == rest).then(|| super::THREADS.to_string())
            }
            _ => Some(self.apply_to_keys(name, &rest.split(' ').collect::<Vec<_>>())),
        }
    }

    fn apply_to_keys(&mut self, name: &str, arguments: &[&'a str]) -> String {
        let (key, keys) = (arguments[0], arguments.iter());
        match name {
            "SET" | "MSET" => {
                self.strings
                    .extend(arguments.chunks(2).map(|it| (it[0], it[1].parse::<u64>().unwrap())));
                "OK".into()
            }
            "GET" | "MGET" => {
                let value = |key| self.strings.get(key).map_or("nil".into(), u64::to_string);
                keys.map(value).collect::<Vec<_>>().join(" ")
            }
            "EXISTS" => keys.filter_map(|it| self.strings.get(it)).count().to_string(),
            "DEL" => keys.filter_map(|it| self.strings.remove(it)).count().to_string(),
            "INCR" => self.strings.entry(key).and_modify(|it| *it += 1).or_insert(1).to_string(),
            "RPUSH" => {
                self.elements.entry(key).or_default().push(arguments[1]);
                self.elements[key].len().to_string()
            }
            "LPOP" | "BLPOP" => match self.elements.get_mut(key).filter(|it| !it.is_empty()) {
                Some(list) if name == "LPOP" => list.remove(0).into(),
                Some(list) => format!("{key} {}", list.remove(0)),
                None => "nil".into(),
            },
            "SADD" | "SREM" => {
                let set = self.elements.entry(key).or_default();
                let before = set.len();
                set.retain(|it| *it != arguments[1]);
                set.extend((name == "SADD").then_some(arguments[1]));
                set.sort_unstable();
                set.len().abs_diff(before).to_string()
            }
            "SUNION" => {
                let mut all: Vec<_> =
                    keys.filter_map(|it| self.elements.get(it)).flatten().copied().collect();
                all.sort_unstable();
                all.dedup();
                all.join(" ")
            }
            _ => panic!("the model has no {name}"),
        }
    }
}

/// Checks `command=reply, …` for each connection, with `|` between connections and `/` between phases.
/// All calls of a phase overlap.
fn accepts(text: &str, messages: &[&str]) -> bool {
    let mut history = [Vec::new(), Vec::new()];
    for (phase, text) in text.split(" / ").enumerate() {
        for (client, calls) in text.split('|').enumerate() {
            for (command, reply) in calls.split(',').filter_map(|it| it.trim().split_once('=')) {
                let (command, reply) = (command.into(), reply.into());
                history[client].push(Call {
                    command,
                    reply,
                    sent: 2 * phase,
                    answered: 2 * phase + 1,
                });
            }
        }
    }
    check(&history, &messages.iter().map(|&it| it.into()).collect::<Vec<_>>()).is_ok()
}

#[test]
fn one_wrong_reply_is_rejected() {
    for (history, right, wrong) in [
        ("MSET a 1 b 1=OK | MGET a b=", "nil nil", "1 nil"),
        ("MSET a 1 b 1=OK | EXISTS a b=", "2", "1"),
        ("SET a 1=OK, SET b 1=OK | MGET a b=", "1 nil", "nil 1"),
        ("SET a 1=OK, GET a=", "1", "nil"),
        ("SET a 1=OK / | GET a=", "1", "nil"),
        ("EXEC SADD a x;SADD b y=1 1 | SUNION a b=", "x y", "x"),
        ("WATCH a=OK / | INCR a=1 / EXEC INCR a=", "nil", "2"),
        ("WATCH a=OK / | INCR b=1 / EXEC INCR a=", "1", "nil"),
        ("RPUSH a x=1, LPOP a=x | BLPOP a 1=", "nil", "a x"),
        ("RPUSH a x=1 / | BLPOP a 1=", "a x", "nil"),
    ] {
        assert!(accepts(&format!("{history}{right}"), &[]), "{history}{right}");
        assert!(!accepts(&format!("{history}{wrong}"), &[]), "{history}{wrong}");
    }
}

#[test]
fn reordered_lost_and_repeated_messages_are_rejected() {
    assert!(accepts("PUBLISH c 1=4 | PUBLISH c 2=4", &["c 2", "c 1"]));
    for history in ["PUBLISH c 1=4, PUBLISH c 2=4", "PUBLISH c 1=4 / | PUBLISH c 2=4"] {
        assert!(accepts(history, &["c 1", "c 2"]));
        for wrong in [&["c 2", "c 1"][..], &["c 1"], &["c 1", "c 2", "c 2"]] {
            assert!(!accepts(history, wrong), "{history}: {wrong:?}");
        }
    }
}
