//! Clients that send pipelines, and the record of what they asked and were told.

use std::collections::BTreeMap;
use std::fmt;

use super::defect::Defect;
use super::world::World;
use crate::protocol::boundary::Reply;
use crate::protocol::operation::{self, Expiry, Keys, Operation, Text, When, Word};
use crate::protocol::stamp::{Dot, Stamp};
use crate::protocol::strong::Refusal;
use crate::protocol::time::Time;
use crate::sim::linearizable::{self, Action, Answer, Outcome};

/// How many keys there are of each kind; of own keys, for each client.
pub(super) const PRELOADED_KEYS: usize = 16;
const OWN_KEYS: usize = 4;
const SHARED_KEYS: usize = 6;

/// A key, by how it is used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Key {
    /// Set before the faults, and then only read.
    Fixed(usize),
    /// Set before the faults, and then only deleted.
    Doomed(usize),
    /// Used by one client only.
    Own(usize, usize),
    Shared(usize),
    Counter(usize),
}

/// One action on one key; a read of several is an `MGET`.
pub(super) type Request = (Vec<Key>, Action);

/// What became of one action on one key.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) key: Key,
    pub(super) pipeline: usize,
    pub(super) operation: linearizable::Operation,
    pub(super) written: Option<(Stamp, Dot)>,
    /// The error that the client got.
    pub(super) error: Option<String>,
    /// Whether the write was lost in a way that its durability allows.
    pub(super) has_died: bool,
}

#[derive(Debug, Default)]
pub(super) struct Clients {
    pub(super) records: Vec<Record>,
    /// The node of each connected client, and how many replies it waits for.
    connected: BTreeMap<usize, (usize, usize)>,
    connections: usize,
    /// How many records each open request has, by its first.
    open: BTreeMap<usize, usize>,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(number) => write!(f, "fixed{number}"),
            Self::Doomed(number) => write!(f, "doomed{number}"),
            Self::Own(client, number) => write!(f, "own{client}.{number}"),
            Self::Shared(number) => write!(f, "shared{number}"),
            Self::Counter(number) => write!(f, "counter{number}"),
        }
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.operation)?;
        if let Some((stamp, dot)) = self.written {
            write!(
                f,
                " (epoch {}, stamp {}, {}#{})",
                stamp.epoch.0, stamp.lamport.0, dot.origin, dot.seq
            )?;
        }
        self.error.iter().try_for_each(|error| write!(f, " ({error})"))
    }
}

impl Clients {
    /// Connects a new client to a node, and returns its number.
    pub(super) fn connect(&mut self, node: usize) -> usize {
        self.connections += 1;
        self.connected.insert(self.connections, (node, 0));
        self.connections
    }

    /// Ends the clients of a node that has stopped. The outcome of their open requests stays unknown.
    pub(super) fn disconnect(&mut self, node: usize) {
        self.connected.retain(|_, (at, _)| *at != node);
    }

    pub(super) fn node_of(&self, client: usize) -> Option<usize> {
        self.connected.get(&client).map(|(node, _)| *node)
    }

    pub(super) fn are_waiting(&self) -> bool {
        self.connected.values().any(|(_, waiting)| *waiting > 0)
    }

    /// A random pipeline. Every value is written once.
    pub(super) fn draw(&self, client: usize, rng: &mut fastrand::Rng) -> Vec<Request> {
        let own = Key::Own(client, rng.usize(..OWN_KEYS));
        let length = if rng.bool() { 1 } else { rng.usize(2..7) };
        let request = |at: usize| {
            let write = Action::Write(format!("v{}.{at}", self.records.len()));
            let (shared, preloaded) = (rng.usize(..SHARED_KEYS), rng.usize(..PRELOADED_KEYS));
            match rng.u8(..100) {
                0..22 => (vec![own], write),
                22..26 => (vec![own], Action::Delete),
                26..50 => (vec![own], Action::Read),
                50..58 => (vec![Key::Shared(shared)], write),
                58..72 => (vec![Key::Shared(shared)], Action::Read),
                72..86 => (vec![Key::Counter(shared)], Action::Increment(1)),
                86..88 => (vec![Key::Doomed(preloaded)], Action::Delete),
                88..95 => (vec![Key::Fixed(preloaded)], Action::Read),
                _ => (vec![Key::Fixed(preloaded), own, Key::Fixed(shared)], Action::Read),
            }
        };
        (0..length).map(request).collect()
    }

    pub(super) fn send(&mut self, world: &mut World, client: usize, requests: &[Request]) {
        let Some((node, waiting)) = self.connected.get_mut(&client) else { return };
        *waiting += requests.len();
        let (pipeline, mut numbered) = (self.records.len(), Vec::new());
        for (keys, action) in requests {
            let (first, names) = (self.records.len(), keys.iter().map(Key::to_string));
            self.open.insert(first, keys.len());
            numbered.push((first, names.collect::<Vec<_>>(), action));
            self.records.extend(keys.iter().map(|key| Record {
                key: *key,
                pipeline,
                operation: linearizable::Operation {
                    client,
                    key: key.to_string(),
                    action: action.clone(),
                    asked: world.now,
                    outcome: Outcome::Unknown,
                },
                written: None,
                error: None,
                has_died: false,
            }));
        }
        let skips_deletes = world.setup.has(Defect::SkipsDeletes);
        let operations =
            numbered.iter().map(|(first, keys, action)| match operation_of(keys, action) {
                Operation::Keys(Keys::Delete(keys))
                    if skips_deletes && keys[0].starts_with(b"d") =>
                {
                    (*first, Operation::Keys(Keys::Exists(keys)))
                }
                operation => (*first, operation),
            });
        world.with_node(*node, |node| node.router.submit(node.now, operations.collect()));
    }

    /// Records a reply. Returns the client if its pipeline is complete.
    ///
    /// # Errors
    /// When the request was answered before, or the reply does not fit it.
    pub(super) fn reply(
        &mut self,
        now: Time,
        first: usize,
        reply: &Reply,
    ) -> Result<Option<usize>, String> {
        let count = self.open.remove(&first).ok_or("a request was answered twice")?;
        for (part, record) in self.records[first..first + count].iter_mut().enumerate() {
            if record.settle(now, part, reply).is_none() {
                return Err(format!("{record} was answered {reply:?}"));
            }
        }
        let client = self.records[first].operation.client;
        let Some((_, waiting)) = self.connected.get_mut(&client) else { return Ok(None) };
        *waiting -= 1;
        Ok((*waiting == 0).then_some(client))
    }
}

impl Record {
    pub(super) fn is_acknowledged(&self) -> bool {
        self.operation.answer().is_some()
    }

    pub(super) fn is_unknown(&self) -> bool {
        self.operation.outcome == Outcome::Unknown
    }

    /// What a read returned.
    pub(super) fn shown(&self) -> Option<Option<&str>> {
        match self.operation.answer()? {
            Answer::Value(value) => Some(value.as_deref()),
            _ => None,
        }
    }

    /// What the key holds after a `SET` or `DEL`.
    pub(super) fn stores(&self) -> Option<Option<&str>> {
        match &self.operation.action {
            Action::Write(value) => Some(Some(value)),
            Action::Delete => Some(None),
            _ => None,
        }
    }

    /// `None` if the reply does not fit the request.
    fn settle(&mut self, at: Time, part: usize, reply: &Reply) -> Option<()> {
        use operation::Answer::{Array, Bulk, Integer, Misread, Nil, Ok};
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (answer, written) = match reply {
            Reply::Operated { answer: Array(all), written } => (all.get(part)?, *written),
            Reply::Operated { answer, written } => (answer, *written),
            Reply::Refused(why) => {
                self.error = Some(format!("{why:?}"));
                if *why != Refusal::Unknown {
                    self.operation.outcome = Outcome::Refused { at };
                }
                return Some(());
            }
            _ => return None,
        };
        let answer = match (&self.operation.action, answer) {
            (_, Misread(error)) => {
                let error = text(error);
                self.error = error.split(';').next().map(str::to_owned);
                self.operation.outcome = Outcome::Refused { at };
                return error.contains("nothing was changed").then_some(());
            }
            (Action::Read, Bulk(value)) => Answer::Value(Some(text(value))),
            (Action::Read, Nil) => Answer::Value(None),
            (Action::Write(_), Ok) => Answer::Done,
            (Action::Delete, Integer(count)) => Answer::Changed(*count > 0),
            (Action::Increment(_), Integer(sum)) => Answer::Sum(*sum),
            _ => return None,
        };
        self.written = written;
        self.operation.outcome = Outcome::Answered { at, answer, witness: None };
        Some(())
    }
}

fn operation_of<'a>(keys: &'a [String], action: &'a Action) -> Operation<'a> {
    let words: Vec<_> = keys.iter().map(|key| Word(key.as_bytes())).collect();
    let key = words[0];
    Operation::Text(match action {
        Action::Write(value) => {
            let value = Word(value.as_bytes());
            Text::Set { key, value, expiry: Expiry::None, when: When::Always, get: false }
        }
        Action::Delete => return Operation::Keys(Keys::Delete(words)),
        Action::Increment(by) => Text::Add { key, by: *by },
        _ if words.len() > 1 => Text::GetMany(words),
        _ => Text::Get(key),
    })
}
