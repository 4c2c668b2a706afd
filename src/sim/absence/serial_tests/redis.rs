//! One key of one Redis server, and the search for an order of requests that gives a result. It shares no code with the
//! store, and knows nothing of stamps or cells.

use std::collections::BTreeSet;

use crate::sim::absence::command::{Contents, Type};

/// A command on the key. The last number is that of its request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Op {
    Set(u8),
    SetEx(u8),
    Delete,
    /// Adds 2 to the power of the number.
    Increment(u8),
    Expire,
    /// A rate limiter's second step: `EXPIRE` if the increment before it has created the key.
    ExpireIfNew,
    Persist,
    /// `HSET`, `SADD` or `ZADD`, with the item's name and value.
    Put(Type, u8, u8),
    Remove(Type, u8),
    Push(u8),
}

/// The kinds of result that no order gives. Each changes the server in one way. `docs/merging.md` has a sentence for each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Exception {
    /// A command that found nothing, or the removal of an item that another node was adding, may be left out.
    UnseenItem,
    /// Increments may change places, or leave only their renewal, because a reset discards all of one node's together.
    WholeCount,
    /// The key expires at some nodes only. A request finds it expired or live as its node did, and its TTL counts from
    /// when it was sent, but shortens none that it had not seen.
    ExpiredApart,
    /// A write may replace a value of another type.
    OtherType,
    /// A TTL of strong mode beats a longer late one.
    StrongTtl,
    /// A late `SET`, `DEL` or expiry removes the TTL, but not what the log has written under it.
    LateReset,
    /// Deletes and expiries are forgotten past the backlog, so any of the written items may remain.
    PastBacklog,
}

/// A request that a node has acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) ops: Vec<Op>,
    /// When it was sent, in milliseconds.
    pub(super) sent_at: u64,
    /// The requests that its node had seen, one bit for each.
    pub(super) seen: u8,
    pub(super) found: Found,
    pub(super) has_written: bool,
    /// Whether it was written by the log of strong mode.
    pub(super) is_strong: bool,
}

/// The key as a request's node had it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Found {
    Live,
    Expired,
    Nothing,
}

/// A key's content.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Value {
    key_type: Option<Type>,
    /// Names and values: in a list's order, and otherwise sorted. A string is one item without a name.
    items: Vec<(u8, i64)>,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Server {
    value: Value,
    deadline: Option<u64>,
    /// The bit of the request that has set the deadline.
    ttl_request: u8,
    clock: u64,
}

/// The TTL that a request's commands set.
#[derive(Clone, Copy)]
struct Ttl {
    deadline: u64,
    /// The request's bit.
    request: u8,
    /// The requests whose longer TTLs it replaces. Only with `Exception::ExpiredApart` can there be a longer one.
    may_shorten: u8,
}

/// The requests on one key, with the length of their TTLs and the time of the final read.
pub(super) struct History<'a> {
    pub(super) requests: &'a [Request],
    pub(super) ttl: u64,
    pub(super) read_at: u64,
}

/// The value of request `n`'s `SET`, which leaves the low bits to the increments.
fn string(n: u8) -> i64 {
    (i64::from(n) + 1) << 8
}

impl Op {
    /// Returns the command line.
    pub(super) fn line(self, key: &str, ttl: u64) -> String {
        match self {
            Self::Set(n) => format!("SET {key} {}", string(n)),
            Self::SetEx(n) => format!("SET {key} {} PX {ttl}", string(n)),
            Self::Delete => format!("DEL {key}"),
            Self::Increment(n) => format!("INCRBY {key} {}", 1 << n),
            Self::Expire | Self::ExpireIfNew => format!("PEXPIRE {key} {ttl}"),
            Self::Persist => format!("PERSIST {key}"),
            Self::Put(Type::Hash, name, n) => format!("HSET {key} {name} {n}"),
            Self::Put(Type::Set, name, _) => format!("SADD {key} {name}"),
            Self::Put(_, name, n) => format!("ZADD {key} {n} {name}"),
            Self::Remove(Type::Hash, name) => format!("HDEL {key} {name}"),
            Self::Remove(_, name) => format!("SREM {key} {name}"),
            Self::Push(n) => format!("RPUSH {key} {n}"),
        }
    }

    /// Whether this command removes or overwrites what `earlier` wrote.
    pub(super) fn undoes(self, earlier: Self) -> bool {
        match (self, earlier) {
            (Self::Set(_) | Self::SetEx(_) | Self::Delete, _) => true,
            (Self::Put(_, name, _) | Self::Remove(_, name), Self::Put(_, other, _)) => {
                name == other
            }
            _ => false,
        }
    }

    /// The type of the key to which the command adds.
    fn adds_to(self) -> Option<Type> {
        match self {
            Self::Increment(_) => Some(Type::String),
            Self::Put(key_type, ..) => Some(key_type),
            Self::Push(_) => Some(Type::List),
            _ => None,
        }
    }
}

impl Value {
    pub(super) fn of(contents: &Contents) -> Self {
        let item = |text: &str| match text.split_once('=') {
            Some((name, value)) => {
                (name.parse().expect("a number"), value.parse().expect("a number"))
            }
            None if contents.key_type == Some(Type::String) => (0, text.parse().expect("a number")),
            None => (text.parse().expect("a number"), 0),
        };
        let texts = contents.value.split(' ').filter(|_| contents.key_type.is_some());
        let mut items = Vec::from_iter(texts.map(item));
        if contents.key_type != Some(Type::List) {
            items.sort_unstable();
        }
        Self { key_type: contents.key_type, items }
    }

    pub(super) fn exists(&self) -> bool {
        self.key_type.is_some()
    }

    /// Whether the command writes an item that this value lacks.
    pub(super) fn lacks(&self, op: Op) -> bool {
        let number = self.items.first().filter(|_| self.key_type == Some(Type::String));
        let has = |item| self.key_type == op.adds_to() && self.items.contains(&item);
        match op {
            Op::Set(n) | Op::SetEx(n) => number.is_none_or(|(_, it)| it & !0xff != string(n)),
            Op::Increment(n) => number.is_none_or(|(_, it)| it & 1 << n == 0),
            Op::Put(_, name, n) => !has((name, n.into())),
            Op::Push(n) => !has((n, 0)),
            _ => false,
        }
    }
}

impl Server {
    fn emptied(&self) -> Self {
        Self { clock: self.clock, ..Self::default() }
    }

    fn after_expiry(self) -> Self {
        if self.deadline.is_some_and(|it| it <= self.clock) { self.emptied() } else { self }
    }

    fn run(mut self, ops: &[Op], ttl: Ttl) -> Self {
        let is_new = !self.value.exists();
        for op in ops {
            let Value { key_type, items } = &mut self.value;
            if op.adds_to().is_some_and(|needed| *key_type.get_or_insert(needed) != needed) {
                continue;
            }
            match *op {
                Op::Set(n) | Op::SetEx(n) => {
                    (*key_type, *items) = (Some(Type::String), vec![(0, string(n))]);
                    (self.deadline, self.ttl_request) =
                        (matches!(op, Op::SetEx(_)).then_some(ttl.deadline), ttl.request);
                }
                Op::Delete => items.clear(),
                Op::Increment(n) => {
                    *items = vec![(0, items.first().map_or(0, |it| it.1) + (1 << n))]
                }
                Op::ExpireIfNew if !is_new => {}
                Op::Expire | Op::ExpireIfNew => {
                    if self.deadline < Some(ttl.deadline) || ttl.may_shorten & self.ttl_request != 0
                    {
                        (self.deadline, self.ttl_request) = (Some(ttl.deadline), ttl.request);
                    }
                }
                Op::Persist => self.deadline = None,
                Op::Put(_, name, n) => {
                    items.retain(|(other, _)| *other != name);
                    items.push((name, n.into()));
                    items.sort_unstable();
                }
                Op::Remove(_, name) => items.retain(|(other, _)| *other != name),
                Op::Push(n) => items.push((n, 0)),
            }
            if self.value.items.is_empty() {
                self = self.emptied();
            }
        }
        self
    }
}

impl History<'_> {
    /// Returns the content, and whether it has a TTL, after each order in which a request follows all that it had seen.
    /// No request runs before it was sent.
    pub(super) fn results(&self, exceptions: &[Exception]) -> BTreeSet<(Value, bool)> {
        let mut states = BTreeSet::from([(0u8, Server::default())]);
        for _ in self.requests {
            let mut next = BTreeSet::new();
            for (done, server) in states {
                for index in (0..self.requests.len()).filter(|it| done & 1 << it == 0) {
                    if self.predecessors(index, exceptions) & !done == 0 {
                        let outcomes = self.outcomes(&server, index, exceptions);
                        next.extend(outcomes.into_iter().map(|it| (done | 1 << index, it)));
                    }
                }
            }
            states = next;
        }
        let read = |(_, server): (_, Server)| {
            let Server { value, deadline, .. } =
                Server { clock: self.read_at, ..server }.after_expiry();
            (value, deadline.is_some())
        };
        states.into_iter().map(read).collect()
    }

    fn predecessors(&self, index: usize, exceptions: &[Exception]) -> u8 {
        let counts = |index: &usize| matches!(self.requests[*index].ops[0], Op::Increment(_));
        let may_swap = exceptions.contains(&Exception::WholeCount) && counts(&index);
        let swapped = (0..index).filter(|it| may_swap && counts(it));
        swapped.fold(self.requests[index].seen, |seen, other| seen & !(1 << other))
    }

    /// Returns the states in which one request may leave the server.
    fn outcomes(&self, server: &Server, index: usize, exceptions: &[Exception]) -> Vec<Server> {
        use Exception::*;
        let Request { ops, sent_at, seen, found, has_written, is_strong } = &self.requests[index];
        let allows = |exception| exceptions.contains(&exception);
        let is_concurrent_with = |test: &dyn Fn(&Request) -> bool| {
            let others = self.requests.iter().enumerate().filter(|(other, _)| *other != index);
            others
                .filter(|(other, it)| seen & 1 << other == 0 && it.seen & 1 << index == 0)
                .any(|(_, it)| test(it))
        };
        let server = Server { clock: server.clock.max(*sent_at), ..server.clone() };

        let mut starts = vec![server.clone().after_expiry()];
        let will_expire = server.deadline.is_some_and(|it| it <= self.read_at);
        let adds_other_type =
            |op: &Op| op.adds_to().is_some_and(|it| Some(it) != server.value.key_type);
        let may_find_nothing = allows(ExpiredApart)
            && (*found == Found::Expired
                || will_expire && (*found == Found::Nothing || *is_strong))
            || allows(OtherType) && ops.iter().any(adds_other_type);
        starts.extend(may_find_nothing.then(|| server.emptied()));
        starts.extend(allows(ExpiredApart).then(|| server.clone()));

        let resets = |other: &Request| other.found == Found::Expired || other.ops[0].undoes(ops[0]);
        let part = match ops[..] {
            [Op::Increment(_), Op::Expire] if allows(WholeCount) && is_concurrent_with(&resets) => {
                Some(&ops[1..])
            }
            [Op::Increment(_), Op::ExpireIfNew]
                if allows(LateReset) && *is_strong && is_concurrent_with(&resets) =>
            {
                Some(&ops[..1])
            }
            [removal @ Op::Remove(..)]
                if allows(UnseenItem)
                    && is_concurrent_with(&|other| removal.undoes(other.ops[0])) =>
            {
                Some(&[][..])
            }
            _ => (allows(UnseenItem) && !has_written).then_some(&[][..]),
        };

        let ttl = Ttl {
            deadline: if allows(ExpiredApart) { *sent_at } else { server.clock } + self.ttl,
            request: 1 << index,
            may_shorten: if allows(StrongTtl) && *is_strong { u8::MAX } else { *seen },
        };
        let commands = [Some(&ops[..]), part].into_iter().flatten();
        commands.flat_map(|ops| starts.iter().map(move |it| it.clone().run(ops, ttl))).collect()
    }
}

#[test]
fn only_orders_that_respect_what_was_seen_count() {
    let results = |seen_by_delete| {
        let request = |ops, seen| Request {
            ops,
            sent_at: 0,
            seen,
            found: Found::Live,
            has_written: true,
            is_strong: false,
        };
        let requests = [
            request(vec![Op::Increment(0), Op::ExpireIfNew], 0),
            request(vec![Op::Increment(1), Op::ExpireIfNew], 1),
            request(vec![Op::Delete], seen_by_delete),
        ];
        Vec::from_iter(History { requests: &requests, ttl: 9, read_at: 1 }.results(&[]))
    };
    let two = Value { key_type: Some(Type::String), items: vec![(0, 2)] };
    assert_eq!(results(0b01), [(Value::default(), false), (two, true)]);
    assert_eq!(results(0b11), [(Value::default(), false)]);
}
