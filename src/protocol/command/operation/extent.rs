//! Estimates how much of a key's data a read touches.
//!
//! A read without the shard's lock blocks writers of its key, so it must be short. The store compares the read's
//! `Extent` with the key's actual size, and a read that would be slow is repeated under the lock.
//!
//! | Extent | The read touches at most |
//! |---|---|
//! | `HEADER` | What is cheap for any key: its type, size, TTL and single names |
//! | `STRING`, `Text(n)` | The whole string, or n bytes of it |
//! | `ByName(n)` | n cells, found by name |
//! | `Ordered(order, n)` | n cells, found in a sort order that the first such read has to build |
//! | `Whole(n)` | The whole key, or n cells if that is more. `Whole(0)` is the default. |

use super::{By, Hash, Keys, Lists, Operation, Sets, Sorted, Text};
use crate::protocol::store::{Extent, Order};

impl Operation<'_> {
    pub(in crate::protocol::command) fn extent(&self) -> Extent {
        match self {
            // `Inside` is an `OBJECT` subcommand, such as `OBJECT REFCOUNT`.
            Self::Keys(
                Keys::Exists(_)
                | Keys::Type(_)
                | Keys::TimeToLive { .. }
                | Keys::ExpireTime { .. }
                | Keys::Inside { .. }
                | Keys::Versions(_),
            )
            | Self::Text(Text::Length(_) | Text::GetBit { .. })
            | Self::Hash(Hash::Size(_) | Hash::Exists(..) | Hash::Length(..))
            | Self::Sets(Sets::Size(_) | Sets::Contains(..) | Sets::ContainsMany(..))
            | Self::Lists(Lists::Length(_))
            | Self::Sorted(Sorted::Size(_) | Sorted::Score(..)) => Extent::HEADER,

            Self::Text(Text::Get(_) | Text::GetMany(_)) => Extent::STRING,
            Self::Text(
                Text::GetRange { start, end, .. }
                | Text::CountBits { range: Some((start, end)), .. },
            ) => range_length(*start, *end).map_or(Extent::STRING, Extent::StringBytes),

            Self::Hash(Hash::Get(..)) => Extent::ByName(1),
            Self::Hash(Hash::GetMany(_, names)) | Self::Sorted(Sorted::Scores(_, names)) => {
                Extent::ByName(names.len())
            }

            Self::Lists(Lists::Index(..)) => Extent::Ordered(Order::List, 1),
            Self::Lists(Lists::Range(_, start, end)) => {
                ordered_extent(Order::List, range_length(*start, *end))
            }
            Self::Sorted(Sorted::Rank { .. } | Sorted::Count(_, By::Score(..))) => {
                Extent::Ordered(Order::Score, 0)
            }
            Self::Sorted(Sorted::Range { by: By::Rank(start, end), .. }) => {
                ordered_extent(Order::Score, range_length(*start, *end))
            }
            Self::Sorted(Sorted::Range { by: By::Score(..), limit: Some((_, count)), .. }) => {
                ordered_extent(Order::Score, usize::try_from(*count).ok())
            }

            // A negative count allows repeats, so the reply may have more elements than the key.
            Self::Hash(Hash::Random { count: Some(count @ ..0), .. })
            | Self::Sets(Sets::Random(_, Some(count @ ..0)))
            | Self::Sorted(Sorted::Random { count: Some(count @ ..0), .. }) => {
                Extent::Whole(usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX))
            }
            _ => Extent::Whole(0),
        }
    }
}

/// Returns an upper bound on the length of the range from `start` to `end`. Returns `None` if `end` is below `start`,
/// or if only one index counts from the end, so that the length depends on the key's size.
fn range_length(start: i64, end: i64) -> Option<usize> {
    let length = usize::try_from(end.checked_sub(start)?).ok()?.checked_add(1)?;
    ((start < 0) == (end < 0)).then_some(length)
}

/// Returns the extent of reading `cells` cells in the order `by`, or the whole key if their number is unknown.
fn ordered_extent(by: Order, cells: Option<usize>) -> Extent {
    cells.map_or(Extent::Whole(0), |cells| Extent::Ordered(by, cells))
}

#[cfg(test)]
mod tests {
    use crate::protocol::command::context::Context;
    use crate::protocol::command::operation::{Mode, Moment};
    use crate::protocol::command::parse::{Call, OwnedArguments};
    use crate::protocol::command::task::Task;
    use crate::protocol::model::id::Origin;
    use crate::protocol::model::stamp::{Epoch, Lamport, Stamp};
    use crate::protocol::model::time::WallTime;
    use crate::protocol::store::{Limit, Store};

    const MOMENT: Moment = Moment { wall: WallTime(1), seed: 7 };

    fn with_task<T>(command: &str, run: impl FnOnce(&Task<'_>) -> T) -> T {
        let owned: OwnedArguments = command.split(' ').map(str::as_bytes).collect();
        let call = Call::new(owned.arguments()).ok().unwrap();
        run(&Task::new(Context::default(), call.step(MOMENT.wall, None).unwrap().ok().unwrap()))
    }

    /// Returns a store with the result of executing `commands`.
    fn store_of(commands: &[String]) -> Store {
        let (mut store, mut seq) = (Store::new(1), 0);
        for command in commands {
            let is_out_of_memory = false;
            let execute = |task: &Task<'_>| {
                task.execute(&store, MOMENT, Mode::Strong, Origin(1), is_out_of_memory)
            };
            for cell in with_task(command, execute).cells {
                seq += 1;
                let stamp = Stamp { epoch: Epoch(0), lamport: Lamport(seq), origin: Origin(1) };
                store.merge(stamp, seq, cell);
            }
        }
        store
    }

    /// Whether a read exceeds the limit for reads without the shard's lock.
    fn is_slow(store: &Store, command: &str) -> bool {
        let is_limited = true;
        exceeds(store, command, &Limit::new(is_limited))
    }

    /// Executes a read, and returns whether it exceeded `limit`.
    fn exceeds(store: &Store, command: &str, limit: &Limit) -> bool {
        with_task(command, |task| task.read_unlocked(store.reader(), limit, MOMENT).unwrap());
        limit.is_exceeded()
    }

    /// The keys are a string of 600 kB (`long`), a small set (`few`), a hash of 3,000 small fields (`wide`), the same
    /// hash with one value of 600 kB (`deep`), and a long list and sorted set.
    #[test]
    fn a_read_is_slow_only_if_it_touches_much_data() {
        let pairs: String = (0..3_000).map(|n| format!(" {n} {n}")).collect();
        let long = "x".repeat(600_000);
        let store = store_of(&[
            format!("SET long {long}"),
            "SADD few a b".to_owned(),
            format!("HSET wide{pairs}"),
            format!("HSET deep{pairs}"),
            format!("HSET deep 1 {long}"),
            format!("RPUSH list{pairs}"),
            format!("ZADD zset{pairs}"),
        ]);
        let quick = "STRLEN long, GETRANGE long 5 9, GETBIT long 9, BITFIELD_RO long GET u8 0, TTL long, GET wide, \
            SMEMBERS few, HGET wide 1, HLEN deep, HSTRLEN deep 1, LINDEX list -1, LRANGE list 0 9, ZSCORE zset 1";
        let slow = "GET long, MGET few long, BITCOUNT long, GETRANGE long 0 -1, BITPOS long 0, HGET deep 1, \
            HGETALL wide, SRANDMEMBER few -5000, LRANGE list 0 5000, LPOS list x, ZRANGE zset 0 -1";
        quick.split(", ").for_each(|command| assert!(!is_slow(&store, command), "{command}"));
        slow.split(", ").for_each(|command| assert!(is_slow(&store, command), "{command}"));

        // These reads are slow until one of them has run without a limit and cached the sorted order.
        let ranked = ["ZRANK zset 5", "ZCOUNT zset 1 9", "ZRANGE zset 0 9"];
        assert_eq!(ranked.map(|command| is_slow(&store, command)), [true; 3]);
        let is_limited = false;
        assert!(!exceeds(&store, ranked[0], &Limit::new(is_limited)));
        assert_eq!(ranked.map(|command| is_slow(&store, command)), [false; 3]);
    }
}
