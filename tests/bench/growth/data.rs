//! The data sets: keys of one shape, and strings of mixed sizes. Every run gets the same ones.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::slice;

use crate::client::{Batch, Client, PIPELINE, prepare};
use crate::servers::{Server, await_writes};

pub(crate) const MIXED_KEYS: usize = 100_000;
/// Few enough that the buffers of a load do not show in resident memory.
const ELEMENTS_PER_BATCH: usize = 256;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    String,
    StringWithTtl,
    Counter,
    CounterWithTtl,
    Hash,
    Set,
    SortedSet,
    List,
}

pub(crate) const COLLECTIONS: [Kind; 4] = [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List];

/// Keys of one kind with `size` elements each. Values have 16 bytes, and members about 8.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) kind: Kind,
    pub(crate) size: usize,
    pub(crate) keys: usize,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::String => "String",
            Self::StringWithTtl => "String with TTL",
            Self::Counter => "Counter",
            Self::CounterWithTtl => "Counter with TTL",
            Self::Hash => "Hash",
            Self::Set => "Set",
            Self::SortedSet => "Sorted set",
            Self::List => "List",
        }
    }

    /// The request that adds these elements to a key.
    pub(crate) fn write(self, number: usize, elements: impl Iterator<Item = usize>) -> String {
        let key = key(number);
        let (command, element): (_, fn(usize) -> String) = match self {
            Self::String => return format!("SET {key} {}", value(number)),
            Self::StringWithTtl => return format!("SET {key} {} EX 3600", value(number)),
            Self::Counter => return format!("INCR {key}"),
            Self::CounterWithTtl => return format!("INCR {key};EXPIRE {key} 3600"),
            Self::Hash => ("HSET", |at| format!(" f{at} {}", value(at))),
            Self::Set => ("SADD", |at| format!(" member{at}")),
            Self::SortedSet => ("ZADD", |at| format!(" {at} member{at}")),
            Self::List => ("RPUSH", |at| format!(" {}", value(at))),
        };
        format!("{command} {key}{}", elements.map(element).collect::<String>())
    }
}

impl Shape {
    pub(crate) fn new(kind: Kind, size: usize, elements: usize) -> Self {
        Self { kind, size, keys: elements.div_ceil(size) }
    }

    pub(crate) fn name(self, is_grown: bool) -> String {
        let size = if self.size > 1 { format!(" of {}", self.size) } else { String::new() };
        format!("{}{size} ({})", self.kind.name(), if is_grown { "grown" } else { "bulk" })
    }

    /// Writes each key with one command, at each of these independent servers. Counters get two.
    pub(crate) fn load<'a>(self, servers: impl IntoIterator<Item = &'a Server>) {
        let requests = (0..self.keys).map(|key| self.kind.write(key, 0..self.size));
        let batches = prepare(ELEMENTS_PER_BATCH.div_ceil(self.size), requests);
        for server in servers {
            send(server, &batches);
            if self.kind == Kind::Counter {
                send(server, &batches);
            }
        }
    }

    /// Adds one element to every key in each pass; the nodes take turns. Counters get three passes.
    pub(crate) fn grow(self, nodes: &[Server]) {
        let passes = if self.kind == Kind::Counter { 3 } else { self.size };
        for (pass, node) in (0..passes).zip(nodes.iter().cycle()) {
            let requests = (0..self.keys).map(|key| self.kind.write(key, pass..=pass));
            send(node, &prepare(ELEMENTS_PER_BATCH, requests));
            if nodes.len() > 1 {
                await_writes(node, nodes);
            }
        }
    }
}

pub(crate) fn key(number: usize) -> String {
    format!("key:{number:08}")
}

pub(crate) fn value(number: usize) -> String {
    format!("value-{number:010}")
}

/// A pseudorandom number below `bound` that depends only on `seed`.
pub(crate) fn random(seed: impl Hash, bound: usize) -> usize {
    let mut hasher = DefaultHasher::new();
    seed.hash(&mut hasher);
    hasher.finish() as usize % bound
}

/// A key of 12, 20 or 40 bytes, and its value of 16, 50, 100 or 250.
pub(crate) fn mixed_pair(number: usize) -> (String, String) {
    let digits = [8, 16, 36][number % 3];
    (format!("key:{number:0digits$}"), "x".repeat([16, 50, 100, 250][number % 4]))
}

/// `SET` or `GET` for each of these mixed keys.
pub(crate) fn mixed(command: &str, keys: impl Iterator<Item = usize>) -> Vec<Batch> {
    let request = |(key, value)| match command {
        "SET" => format!("SET {key} {value}"),
        _ => format!("{command} {key}"),
    };
    prepare(PIPELINE, keys.map(mixed_pair).map(request))
}

fn send(server: &Server, batches: &[Batch]) {
    Client::connect(slice::from_ref(server), 2).replay(batches);
}
