//! What applications do with one key.

use super::redis::Op::{self, *};
use crate::sim::absence::command::Type;

/// A name, and the requests among which a client chooses. The first one creates the key. Request number `n` writes
/// values that no other does, so that a read tells which requests it shows.
pub(super) type Pattern = (&'static str, fn(n: u8) -> Vec<Vec<Op>>);

/// Lists each request as often as its weight says.
fn weighted<const N: usize>(requests: [(usize, Vec<Op>); N]) -> Vec<Vec<Op>> {
    requests.into_iter().flat_map(|(weight, request)| vec![request; weight]).collect()
}

fn put(key_type: Type, name: u8, n: u8) -> Op {
    Put(key_type, name, if key_type == Type::Set { 0 } else { n })
}

pub(super) const PATTERNS: [Pattern; 16] = [
    ("limiter", |n| weighted([(1, vec![Increment(n), ExpireIfNew])])),
    ("limiter with resets", |n| {
        weighted([(3, vec![Increment(n), ExpireIfNew]), (1, vec![Delete])])
    }),
    ("sliding limiter", |n| weighted([(3, vec![Increment(n), Expire]), (1, vec![Delete])])),
    ("session string", |n| weighted([(1, vec![SetEx(n)]), (4, vec![Expire]), (1, vec![Delete])])),
    ("session hash", |n| {
        weighted([(2, vec![put(Type::Hash, n, n), Expire]), (3, vec![Expire]), (1, vec![Delete])])
    }),
    ("kept session", |n| weighted([(1, vec![SetEx(n)]), (3, vec![Expire]), (1, vec![Persist])])),
    ("cached string", |n| weighted([(2, vec![SetEx(n)]), (1, vec![Delete])])),
    ("cached list", |n| weighted([(2, vec![Delete, Push(n), Expire]), (1, vec![Delete])])),
    ("counter with SET", |n| weighted([(3, vec![Increment(n)]), (1, vec![Set(n)])])),
    ("counter with DEL", |n| weighted([(3, vec![Increment(n)]), (1, vec![Delete])])),
    ("cart", |n| {
        let remove = |name| (1, vec![Remove(Type::Hash, name)]);
        let add = (3, vec![put(Type::Hash, n % 2, n), Expire]);
        weighted([add, remove(0), remove(1), (1, vec![Delete])])
    }),
    ("presence", |n| {
        let remove = |name| (1, vec![Remove(Type::Set, name)]);
        weighted([(2, vec![put(Type::Set, n % 2, n), Expire]), remove(0), remove(1)])
    }),
    ("leaderboard", |n| weighted([(4, vec![put(Type::SortedSet, n % 3, n)]), (1, vec![Delete])])),
    ("queue", |n| weighted([(4, vec![Push(n)]), (1, vec![Delete])])),
    ("reused name", |n| weighted([(1, vec![Push(n), Expire]), (1, vec![Push(n)])])),
    ("mixed types", |n| {
        let add = |key_type| (2, vec![put(key_type, n, n), Expire]);
        weighted([add(Type::Hash), add(Type::Set), (1, vec![SetEx(n)]), (1, vec![Delete])])
    }),
];
