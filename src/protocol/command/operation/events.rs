//! Redis' names for the keyspace events of operations, where they cannot be derived from the written cells.

use super::{By, Combine, End, Hash, Lists, Operation, Sets, Sorted, Text};
use crate::protocol::command::change::REPLACED;

impl Operation<'_> {
    /// Returns two event names: one for the cells that the operation sets, and one for those that it deletes. An empty
    /// name means the default event for that kind of cell, such as `hset` or `srem`. `REPLACED` marks the clearing of a
    /// destination key, which is reported as `del` only if the key stays empty.
    #[inline]
    pub(super) fn events(&self) -> (&'static str, &'static str) {
        let by_end = |end: &End, left, right| if *end == End::Left { left } else { right };
        let (push, pop) = (|end| by_end(end, "lpush", "rpush"), |end| by_end(end, "lpop", "rpop"));
        match self {
            Self::Text(Text::Add { .. }) => ("incrby", ""),
            Self::Text(Text::AddFloat { .. }) => ("incrbyfloat", ""),
            Self::Text(Text::Append { .. }) => ("append", ""),
            Self::Text(Text::SetRange { .. }) => ("setrange", ""),
            Self::Text(Text::SetBit { .. }) => ("setbit", ""),
            Self::Hash(Hash::Add(..)) => ("hincrby", ""),
            Self::Hash(Hash::AddFloat(..)) => ("hincrbyfloat", ""),
            Self::Sets(Sets::Pop(..)) => ("", "spop"),
            Self::Sets(Sets::Store { how: Combine::Inter, .. }) => ("sinterstore", REPLACED),
            Self::Sets(Sets::Store { how: Combine::Union, .. }) => ("sunionstore", REPLACED),
            Self::Sets(Sets::Store { how: Combine::Diff, .. }) => ("sdiffstore", REPLACED),
            Self::Lists(Lists::Push { end, .. }) => (push(end), ""),
            Self::Lists(Lists::Pop { end, .. } | Lists::PopFirst { end, .. }) => ("", pop(end)),
            Self::Lists(Lists::Move { from_end, to_end, .. }) => (push(to_end), pop(from_end)),
            Self::Lists(Lists::Set(..)) => ("lset", ""),
            Self::Lists(Lists::Insert { .. }) => ("linsert", "linsert"),
            Self::Lists(Lists::Trim(..)) => ("", "ltrim"),
            Self::Sorted(Sorted::Add { increment: true, .. }) => ("zincr", ""),
            Self::Sorted(Sorted::Pop { greatest, .. }) => {
                ("", if *greatest { "zpopmax" } else { "zpopmin" })
            }
            Self::Sorted(Sorted::RemoveRange(_, By::Rank(..))) => ("", "zremrangebyrank"),
            Self::Sorted(Sorted::RemoveRange(_, By::Score(..))) => ("", "zremrangebyscore"),
            Self::Sorted(Sorted::RemoveRange(_, By::Name(..))) => ("", "zremrangebylex"),
            Self::Sorted(Sorted::Range { .. }) => ("zrangestore", REPLACED),
            _ => ("", ""),
        }
    }
}
