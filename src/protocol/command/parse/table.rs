//! The command table: the supported commands, and the Redis commands that are not supported.
//!
//! Names, arities, flags and key positions are those of Redis 7, because clients read them through `COMMAND` and route
//! by them. Every command of Redis 7.0 is in exactly one of the two lists, `SUPPORTED` and `NOT_YET`, so a client never
//! gets "unknown command" for one of them.
//!
//! A row begins with the function that says how the command is executed:
//!
//! | Function | The command is |
//! |---|---|
//! | `row` | Executed by the listener's session, which dispatches on the `Verb` |
//! | `operation` | Parsed into an `Operation` for a shard |
//! | `run`, `stream` | A *direct* command: one function parses and executes it at the replica |
//! | `script` | A command about Lua scripts |
//!
//! Its other arguments are the name, arity, flags, documentation group, first Redis version and summary. `stream` and
//! `script` fill in the group and version themselves. The groups `Text`, `Together` and `Own` are the commands on
//! strings, transactions and Quorumor's own commands.

use super::reader::{CommandError, CommandRequest, OperationParser, ParsedOperation};
use super::spec::{Command, Direct, Flags, Group, Movable, Run, Verb};
use super::{hashes, keys, lists, sets, sorted, text};
use crate::protocol::command::direct::streams::{entries, groups, info, pending, reading};
use crate::protocol::command::direct::{self, bits, blocking, hyperloglog};
use crate::protocol::command::operation::{Answer, Execution, Why};

use Group::{
    Bits, Connection, Generic, Hash, List, Own, Pubsub, Server, Set, Sorted, Text, Together,
};

// Common combinations of flags. A command with `DENYOOM` is refused at the memory limit.
const READ: Flags = Flags::READONLY;
const READ_FAST: Flags = Flags::READONLY.and(Flags::FAST);
const WRITE: Flags = Flags::WRITE;
const WRITE_DENYOOM: Flags = Flags::WRITE.and(Flags::DENYOOM);
const WRITE_FAST: Flags = Flags::WRITE.and(Flags::FAST);
const WRITE_DENYOOM_FAST: Flags = WRITE_DENYOOM.and(Flags::FAST);
const WRITE_BLOCKING: Flags = WRITE.and(Flags::BLOCKING);
/// Allowed even while the node's data is loading or stale.
const ANYTIME: Flags = Flags::LOADING.and(Flags::STALE);
const EXEC: Flags = Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE);
const TRANSACTION: Flags = EXEC.and(Flags::FAST).and(Flags::ALLOW_BUSY);
const ANYTIME_FAST: Flags = ANYTIME.and(Flags::FAST);
const BEFORE_AUTH: Flags =
    ANYTIME_FAST.and(Flags::NOSCRIPT).and(Flags::NO_AUTH).and(Flags::ALLOW_BUSY);
const CONNECTION: Flags = ANYTIME.and(Flags::NOSCRIPT);
const SUBSCRIPTION: Flags = CONNECTION.and(Flags::PUBSUB);
/// An administrative command that Redis also allows in scripts.
const SCRIPTABLE_ADMIN: Flags = ANYTIME.and(Flags::ADMIN);
const ADMIN: Flags = ANYTIME.and(Flags::NOSCRIPT).and(Flags::ADMIN);

/// Builds a row for a command without keys. A negative `arity` is a minimum.
const fn row(
    verb: Verb,
    name: &'static str,
    arity: i16,
    flags: Flags,
    group: Group,
    since: &'static str,
    summary: &'static str,
) -> Command {
    Command {
        verb,
        is_sharded: false,
        name,
        arity,
        flags,
        group,
        since,
        summary,
        usage: "",
        keys: (0, 0, 0),
        subcommands: &[],
        parser: None,
        run: None,
        needs_order: None,
        group_name: None,
        movable_keys: None,
    }
}

/// Builds a row for an operation whose first argument is a key.
const fn operation(
    parser: for<'a> fn(&CommandRequest<'a>) -> ParsedOperation<'a>,
    name: &'static str,
    arity: i16,
    flags: Flags,
    group: Group,
    since: &'static str,
    summary: &'static str,
) -> Command {
    let mut command = row(Verb::Operate, name, arity, flags, group, since, summary);
    command.parser = Some(OperationParser(parser));
    command.keys = (1, 1, 1);
    command
}

/// Builds a row for a command in [`direct`] whose first argument is a key.
const fn run(
    run: fn(&mut Execution<'_>, &CommandRequest<'_>) -> Result<Answer, CommandError>,
    name: &'static str,
    arity: i16,
    flags: Flags,
    group: Group,
    since: &'static str,
    summary: &'static str,
) -> Command {
    row(Verb::Operate, name, arity, flags, group, since, summary)
        .one_key()
        .with_run(Run::Direct(Direct(run)))
}

/// Builds a row for a stream command. Stream writes need strong mode.
const fn stream(
    perform: fn(&mut Execution<'_>, &CommandRequest<'_>) -> Result<Answer, CommandError>,
    name: &'static str,
    arity: i16,
    flags: Flags,
    summary: &'static str,
) -> Command {
    let flags = if flags.has(WRITE) { flags.and(Flags::STRONG) } else { flags };
    run(perform, name, arity, flags, Generic, "5.0.0", summary).group_name("stream")
}

/// Builds a row for a scripting command.
const fn script(
    run: Run,
    name: &'static str,
    arity: i16,
    flags: Flags,
    summary: &'static str,
) -> Command {
    let command =
        row(Verb::Operate, name, arity, flags.and(Flags::NOSCRIPT), Server, "2.6.0", summary);
    let command = command.with_run(run).group_name("scripting");
    if matches!(run, Run::Eval { .. }) {
        command.with_movable_keys(Movable::ScriptKeys)
    } else {
        command
    }
}

impl Command {
    const fn with_run(mut self, run: Run) -> Self {
        self.run = Some(run);
        self
    }

    /// Declares that the command needs the total order of strong mode, for the reason `why`.
    const fn ordered(mut self, why: Why) -> Self {
        self.needs_order = Some(why);
        self
    }

    /// Sets a documentation group for which `Group` has no variant. It overrides the row's group.
    const fn group_name(mut self, group_name: &'static str) -> Self {
        self.group_name = Some(group_name);
        self
    }

    /// Marks the command as a list push, with `Verb::Push`.
    const fn list_push(mut self) -> Self {
        self.verb = Verb::Push;
        self
    }

    /// Adds a parser to a command that also has its own fast path in the listener.
    const fn with_parser(
        mut self,
        parser: for<'a> fn(&CommandRequest<'a>) -> ParsedOperation<'a>,
    ) -> Self {
        self.parser = Some(OperationParser(parser));
        self
    }
}

/// All supported commands. One command per line reads better than rustfmt's one argument per line.
#[rustfmt::skip]
pub(crate) static SUPPORTED: &[Command] = &[
    row(Verb::Get, "get", 2, READ_FAST, Text, "1.0.0", "Returns the value of a key.").one_key().with_parser(text::get)
        .with_usage("key"),
    row(Verb::Set, "set", -3, WRITE_DENYOOM, Text, "1.0.0", "Sets the value of a key.").one_key().with_parser(text::set)
        .with_usage("key value [NX|XX] [GET] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]"),
    row(Verb::Mget, "mget", -2, READ_FAST, Text, "1.0.0", "Returns the values of several keys.").all_keys(1).with_parser(text::mget)
        .with_usage("key [key ...]"),
    operation(text::setex, "setex", 4, WRITE_DENYOOM, Text, "2.0.0", "Sets a value and its TTL in seconds.")
        .with_usage("key seconds value"),
    operation(text::psetex, "psetex", 4, WRITE_DENYOOM, Text, "2.6.0", "Sets a value and its TTL in milliseconds.")
        .with_usage("key milliseconds value"),
    operation(text::setnx, "setnx", 3, WRITE_DENYOOM_FAST, Text, "1.0.0", "Sets a key that does not exist.")
        .with_usage("key value"),
    operation(text::getset, "getset", 3, WRITE_DENYOOM_FAST, Text, "1.0.0", "Sets a value and returns the one before.")
        .with_usage("key value"),
    operation(text::getdel, "getdel", 2, WRITE_FAST, Text, "6.2.0", "Returns a value and deletes its key.")
        .with_usage("key"),
    operation(text::getex, "getex", -2, WRITE_FAST, Text, "6.2.0", "Returns a value and sets its expiry.")
        .with_usage("key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]"),
    operation(text::mset, "mset", -3, WRITE_DENYOOM, Text, "1.0.1", "Sets several keys in one write.").all_keys(2)
        .with_usage("key value [key value ...]"),
    operation(text::msetnx, "msetnx", -3, WRITE_DENYOOM, Text, "1.0.1", "Sets several keys if none exists.").all_keys(2)
        .with_usage("key value [key value ...]"),
    operation(text::append, "append", 3, WRITE_DENYOOM_FAST, Text, "2.0.0", "Adds bytes to the end of a value.")
        .with_usage("key value"),
    operation(text::strlen, "strlen", 2, READ_FAST, Text, "2.2.0", "Returns the length of a value.")
        .with_usage("key"),
    operation(text::getrange, "getrange", 4, READ, Text, "2.4.0", "Returns part of a value.")
        .with_usage("key start end"),
    operation(text::getrange, "substr", 4, READ, Text, "1.0.0", "Returns part of a value.")
        .with_usage("key start end"),
    operation(text::setrange, "setrange", 4, WRITE_DENYOOM, Text, "2.2.0", "Overwrites part of a value.")
        .with_usage("key offset value"),
    operation(text::getbit, "getbit", 3, READ_FAST, Bits, "2.2.0", "Returns one bit of a value.")
        .with_usage("key offset"),
    operation(text::setbit, "setbit", 4, WRITE_DENYOOM, Bits, "2.2.0", "Sets or clears one bit of a value.")
        .with_usage("key offset value"),
    operation(text::bitcount, "bitcount", -2, READ, Bits, "2.6.0", "Counts the bits that are set in a value.")
        .with_usage("key [start end [BYTE|BIT]]"),
    operation(text::incr, "incr", 2, WRITE_DENYOOM_FAST, Text, "1.0.0", "Increments an integer by one.")
        .with_usage("key"),
    operation(text::decr, "decr", 2, WRITE_DENYOOM_FAST, Text, "1.0.0", "Decrements an integer by one.")
        .with_usage("key"),
    operation(text::incrby, "incrby", 3, WRITE_DENYOOM_FAST, Text, "1.0.0", "Increments an integer.")
        .with_usage("key increment"),
    operation(text::decrby, "decrby", 3, WRITE_DENYOOM_FAST, Text, "1.0.0", "Decrements an integer.")
        .with_usage("key decrement"),
    operation(text::incrbyfloat, "incrbyfloat", 3, WRITE_DENYOOM_FAST, Text, "2.6.0", "Increments a floating-point number.")
        .with_usage("key increment"),
    operation(keys::del, "del", -2, WRITE, Generic, "1.0.0", "Deletes keys; says how many there were.").all_keys(1)
        .with_usage("key [key ...]"),
    operation(keys::del, "unlink", -2, WRITE_FAST, Generic, "4.0.0", "Deletes keys; here the same as DEL.").all_keys(1)
        .with_usage("key [key ...]"),
    operation(keys::exists, "exists", -2, READ_FAST, Generic, "1.0.0", "Counts which of the keys exist.").all_keys(1)
        .with_usage("key [key ...]"),
    operation(keys::exists, "touch", -2, READ_FAST, Generic, "3.2.1", "Counts which of the keys exist.").all_keys(1)
        .with_usage("key [key ...]"),
    operation(keys::type_of, "type", 2, READ_FAST, Generic, "1.0.0", "Returns the type of a key.")
        .with_usage("key"),
    operation(keys::rename, "rename", 3, WRITE, Generic, "1.0.0", "Renames a key.").key_range(1, 2)
        .with_usage("key newkey"),
    operation(keys::renamenx, "renamenx", 3, WRITE_FAST, Generic, "1.0.0", "Renames a key unless the new name exists.").key_range(1, 2)
        .with_usage("key newkey"),
    run(direct::keys::copy, "copy", -3, WRITE_DENYOOM, Generic, "6.2.0", "Copies a key.").key_range(1, 2).ordered(Why::Condition)
        .with_usage("source destination [DB destination-db] [REPLACE]"),
    operation(keys::expire, "expire", -3, WRITE_FAST, Generic, "1.0.0", "Sets a key's TTL in seconds.")
        .with_usage("key seconds [NX|XX|GT|LT]"),
    operation(keys::pexpire, "pexpire", -3, WRITE_FAST, Generic, "2.6.0", "Sets a key's TTL in milliseconds.")
        .with_usage("key milliseconds [NX|XX|GT|LT]"),
    operation(keys::expireat, "expireat", -3, WRITE_FAST, Generic, "1.2.0", "Sets a key's expiry in Unix seconds.")
        .with_usage("key unix-time-seconds [NX|XX|GT|LT]"),
    operation(keys::pexpireat, "pexpireat", -3, WRITE_FAST, Generic, "2.6.0", "Sets a key's expiry in Unix milliseconds.")
        .with_usage("key unix-time-milliseconds [NX|XX|GT|LT]"),
    operation(keys::persist, "persist", 2, WRITE_FAST, Generic, "2.2.0", "Removes a key's TTL.")
        .with_usage("key"),
    operation(keys::ttl, "ttl", 2, READ_FAST, Generic, "1.0.0", "Returns a key's TTL in seconds.")
        .with_usage("key"),
    operation(keys::pttl, "pttl", 2, READ_FAST, Generic, "2.6.0", "Returns a key's TTL in milliseconds.")
        .with_usage("key"),
    operation(keys::expiretime, "expiretime", 2, READ_FAST, Generic, "7.0.0", "Returns a key's expiry in Unix seconds.")
        .with_usage("key"),
    operation(keys::pexpiretime, "pexpiretime", 2, READ_FAST, Generic, "7.0.0", "Returns a key's expiry in Unix milliseconds.")
        .with_usage("key"),
    operation(keys::randomkey, "randomkey", 1, READ, Generic, "1.0.0", "Returns a random key.").no_key(),
    operation(keys::flush, "flushall", -1, WRITE, Server, "1.0.0", "Deletes all keys of all databases.").no_key()
        .with_usage("[ASYNC|SYNC]"),
    run(direct::keys::flushdb, "flushdb", -1, WRITE, Server, "1.0.0", "Deletes all keys of the selected database.").no_key()
        .with_usage("[ASYNC|SYNC]"),
    operation(keys::keys, "keys", 2, READ, Generic, "1.0.0", "Returns all keys that match a pattern.").no_key()
        .with_usage("pattern"),
    operation(keys::scan, "scan", -2, READ, Generic, "2.8.0", "Returns the keys, a few per call.").no_key()
        .with_usage("cursor [MATCH pattern] [COUNT count] [TYPE type]"),
    operation(keys::dbsize, "dbsize", 1, READ_FAST, Server, "1.0.0", "Returns the number of keys.").no_key(),
    row(Verb::Container, "object", -2, Flags::NONE, Generic, "2.2.3", "Inspects a key's internals.").with_subcommands(OBJECT),
    operation(hashes::hset, "hset", -4, WRITE_DENYOOM_FAST, Hash, "2.0.0", "Sets fields of a hash.")
        .with_usage("key field value [field value ...]"),
    operation(hashes::hmset, "hmset", -4, WRITE_DENYOOM_FAST, Hash, "2.0.0", "Sets fields of a hash.")
        .with_usage("key field value [field value ...]"),
    operation(hashes::hsetnx, "hsetnx", 4, WRITE_DENYOOM_FAST, Hash, "2.0.0", "Sets a field that does not exist.")
        .with_usage("key field value"),
    operation(hashes::hget, "hget", 3, READ_FAST, Hash, "2.0.0", "Returns a field of a hash.")
        .with_usage("key field"),
    operation(hashes::hmget, "hmget", -3, READ_FAST, Hash, "2.0.0", "Returns fields of a hash.")
        .with_usage("key field [field ...]"),
    operation(hashes::hdel, "hdel", -3, WRITE_FAST, Hash, "2.0.0", "Deletes fields of a hash.")
        .with_usage("key field [field ...]"),
    operation(hashes::hexists, "hexists", 3, READ_FAST, Hash, "2.0.0", "Says whether a field exists.")
        .with_usage("key field"),
    operation(hashes::hlen, "hlen", 2, READ_FAST, Hash, "2.0.0", "Counts the fields of a hash.")
        .with_usage("key"),
    operation(hashes::hkeys, "hkeys", 2, READ, Hash, "2.0.0", "Returns the names of all fields.")
        .with_usage("key"),
    operation(hashes::hvals, "hvals", 2, READ, Hash, "2.0.0", "Returns the values of all fields.")
        .with_usage("key"),
    operation(hashes::hgetall, "hgetall", 2, READ, Hash, "2.0.0", "Returns all fields with their values.")
        .with_usage("key"),
    operation(hashes::hstrlen, "hstrlen", 3, READ_FAST, Hash, "3.2.0", "Returns the length of a field's value.")
        .with_usage("key field"),
    operation(hashes::hincrby, "hincrby", 4, WRITE_DENYOOM_FAST, Hash, "2.0.0", "Increments an integer field.")
        .with_usage("key field increment"),
    operation(hashes::hincrbyfloat, "hincrbyfloat", 4, WRITE_DENYOOM_FAST, Hash, "2.6.0", "Increments a floating-point field.")
        .with_usage("key field increment"),
    operation(hashes::hrandfield, "hrandfield", -2, READ, Hash, "6.2.0", "Returns fields at random.")
        .with_usage("key [count [WITHVALUES]]"),
    operation(hashes::hscan, "hscan", -3, READ, Hash, "2.8.0", "Returns the fields, a few per call.")
        .with_usage("key cursor [MATCH pattern] [COUNT count]"),
    operation(sets::sadd, "sadd", -3, WRITE_DENYOOM_FAST, Set, "1.0.0", "Adds members to a set.")
        .with_usage("key member [member ...]"),
    operation(sets::srem, "srem", -3, WRITE_FAST, Set, "1.0.0", "Removes members from a set.")
        .with_usage("key member [member ...]"),
    operation(sets::smembers, "smembers", 2, READ, Set, "1.0.0", "Returns all members of a set.")
        .with_usage("key"),
    operation(sets::sismember, "sismember", 3, READ_FAST, Set, "1.0.0", "Says whether a set has a member.")
        .with_usage("key member"),
    operation(sets::smismember, "smismember", -3, READ_FAST, Set, "6.2.0", "Says which members a set has.")
        .with_usage("key member [member ...]"),
    operation(sets::scard, "scard", 2, READ_FAST, Set, "1.0.0", "Counts the members of a set.")
        .with_usage("key"),
    operation(sets::spop, "spop", -2, WRITE_FAST, Set, "1.0.0", "Pops random members.")
        .with_usage("key [count]"),
    operation(sets::srandmember, "srandmember", -2, READ, Set, "1.0.0", "Returns members at random.")
        .with_usage("key [count]"),
    operation(sets::smove, "smove", 4, WRITE_FAST, Set, "1.0.0", "Moves a member to another set.").key_range(1, 2)
        .with_usage("source destination member"),
    operation(sets::sinter, "sinter", -2, READ, Set, "1.0.0", "Returns the intersection of sets.").all_keys(1)
        .with_usage("key [key ...]"),
    operation(sets::sunion, "sunion", -2, READ, Set, "1.0.0", "Returns the union of sets.").all_keys(1)
        .with_usage("key [key ...]"),
    operation(sets::sdiff, "sdiff", -2, READ, Set, "1.0.0", "Returns the difference of sets.").all_keys(1)
        .with_usage("key [key ...]"),
    operation(sets::sinterstore, "sinterstore", -3, WRITE_DENYOOM, Set, "1.0.0", "Stores the intersection of sets.").all_keys(1)
        .with_usage("destination key [key ...]"),
    operation(sets::sunionstore, "sunionstore", -3, WRITE_DENYOOM, Set, "1.0.0", "Stores the union of sets.").all_keys(1)
        .with_usage("destination key [key ...]"),
    operation(sets::sdiffstore, "sdiffstore", -3, WRITE_DENYOOM, Set, "1.0.0", "Stores the difference of sets.").all_keys(1)
        .with_usage("destination key [key ...]"),
    operation(sets::sintercard, "sintercard", -3, READ, Set, "7.0.0", "Counts the intersection of sets.").counted_keys()
        .with_usage("numkeys key [key ...] [LIMIT limit]"),
    operation(sets::sscan, "sscan", -3, READ, Set, "2.8.0", "Returns the members, a few per call.")
        .with_usage("key cursor [MATCH pattern] [COUNT count]"),
    operation(lists::lpush, "lpush", -3, WRITE_DENYOOM_FAST, List, "1.0.0", "Adds elements in front.").list_push()
        .with_usage("key element [element ...]"),
    operation(lists::rpush, "rpush", -3, WRITE_DENYOOM_FAST, List, "1.0.0", "Adds elements at the end.").list_push()
        .with_usage("key element [element ...]"),
    operation(lists::lpushx, "lpushx", -3, WRITE_DENYOOM_FAST, List, "2.2.0", "Adds elements in front of a list that exists.")
        .with_usage("key element [element ...]"),
    operation(lists::rpushx, "rpushx", -3, WRITE_DENYOOM_FAST, List, "2.2.0", "Adds elements at the end of a list that exists.")
        .with_usage("key element [element ...]"),
    operation(lists::lpop, "lpop", -2, WRITE_FAST, List, "1.0.0", "Pops elements from the front.")
        .with_usage("key [count]"),
    operation(lists::rpop, "rpop", -2, WRITE_FAST, List, "1.0.0", "Pops elements from the end.")
        .with_usage("key [count]"),
    operation(lists::lmpop, "lmpop", -4, WRITE, List, "7.0.0", "Pops elements from the first list that exists.").counted_keys()
        .with_usage("numkeys key [key ...] LEFT|RIGHT [COUNT count]"),
    operation(lists::lrange, "lrange", 4, READ, List, "1.0.0", "Returns elements of a list.")
        .with_usage("key start stop"),
    operation(lists::llen, "llen", 2, READ_FAST, List, "1.0.0", "Counts the elements of a list.")
        .with_usage("key"),
    operation(lists::lindex, "lindex", 3, READ, List, "1.0.0", "Returns an element of a list.")
        .with_usage("key index"),
    operation(lists::lset, "lset", 4, WRITE_DENYOOM, List, "1.0.0", "Replaces an element of a list.")
        .with_usage("key index element"),
    operation(lists::linsert, "linsert", 5, WRITE_DENYOOM, List, "2.2.0", "Adds an element beside another.")
        .with_usage("key BEFORE|AFTER pivot element"),
    operation(lists::lrem, "lrem", 4, WRITE, List, "1.0.0", "Removes elements that are equal to a value.")
        .with_usage("key count element"),
    operation(lists::ltrim, "ltrim", 4, WRITE, List, "1.0.0", "Removes all elements outside a range.")
        .with_usage("key start stop"),
    operation(lists::lmove, "lmove", 5, WRITE_DENYOOM, List, "6.2.0", "Moves an element to another list.").key_range(1, 2)
        .with_usage("source destination LEFT|RIGHT LEFT|RIGHT"),
    operation(lists::rpoplpush, "rpoplpush", 3, WRITE_DENYOOM, List, "1.2.0", "Moves the last element to the front of another list.").key_range(1, 2)
        .with_usage("source destination"),
    operation(lists::lpos, "lpos", -3, READ, List, "6.0.6", "Returns indexes of matching elements.")
        .with_usage("key element [RANK rank] [COUNT num-matches] [MAXLEN len]"),
    operation(sorted::zadd, "zadd", -4, WRITE_DENYOOM_FAST, Sorted, "1.2.0", "Adds members with scores.")
        .with_usage("key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]"),
    operation(sorted::zincrby, "zincrby", 4, WRITE_DENYOOM_FAST, Sorted, "1.2.0", "Adds to the score of a member.")
        .with_usage("key increment member"),
    operation(sorted::zrem, "zrem", -3, WRITE_FAST, Sorted, "1.2.0", "Removes members.")
        .with_usage("key member [member ...]"),
    operation(sorted::zscore, "zscore", 3, READ_FAST, Sorted, "1.2.0", "Returns the score of a member.")
        .with_usage("key member"),
    operation(sorted::zmscore, "zmscore", -3, READ_FAST, Sorted, "6.2.0", "Returns the scores of members.")
        .with_usage("key member [member ...]"),
    operation(sorted::zcard, "zcard", 2, READ_FAST, Sorted, "1.2.0", "Counts the members of a sorted set.")
        .with_usage("key"),
    operation(sorted::zcount, "zcount", 4, READ_FAST, Sorted, "2.0.0", "Counts the members in a range of scores.")
        .with_usage("key min max"),
    operation(sorted::zlexcount, "zlexcount", 4, READ_FAST, Sorted, "2.8.9", "Counts the members in a range of names.")
        .with_usage("key min max"),
    operation(sorted::zrange, "zrange", -4, READ, Sorted, "1.2.0", "Returns members in a range.")
        .with_usage("key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]"),
    operation(sorted::zrangestore, "zrangestore", -5, WRITE_DENYOOM, Sorted, "6.2.0", "Stores members in a range.").key_range(1, 2)
        .with_usage("dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]"),
    operation(sorted::zrevrange, "zrevrange", -4, READ, Sorted, "1.2.0", "Returns members in a range, backwards.")
        .with_usage("key start stop [WITHSCORES]"),
    operation(sorted::zrangebyscore, "zrangebyscore", -4, READ, Sorted, "1.0.5", "Returns members in a range of scores.")
        .with_usage("key min max [WITHSCORES] [LIMIT offset count]"),
    operation(sorted::zrevrangebyscore, "zrevrangebyscore", -4, READ, Sorted, "2.2.0", "Returns members in a range of scores, backwards.")
        .with_usage("key max min [WITHSCORES] [LIMIT offset count]"),
    operation(sorted::zrangebylex, "zrangebylex", -4, READ, Sorted, "2.8.9", "Returns members in a range of names.")
        .with_usage("key min max [LIMIT offset count]"),
    operation(sorted::zrevrangebylex, "zrevrangebylex", -4, READ, Sorted, "2.8.9", "Returns members in a range of names, backwards.")
        .with_usage("key max min [LIMIT offset count]"),
    operation(sorted::zrank, "zrank", -3, READ_FAST, Sorted, "2.0.0", "Returns the rank of a member.")
        .with_usage("key member [WITHSCORE]"),
    operation(sorted::zrevrank, "zrevrank", -3, READ_FAST, Sorted, "2.0.0", "Returns the rank of a member from the end.")
        .with_usage("key member [WITHSCORE]"),
    operation(sorted::zpopmin, "zpopmin", -2, WRITE_FAST, Sorted, "5.0.0", "Pops the members with the lowest scores.")
        .with_usage("key [count]"),
    operation(sorted::zpopmax, "zpopmax", -2, WRITE_FAST, Sorted, "5.0.0", "Pops the members with the highest scores.")
        .with_usage("key [count]"),
    operation(sorted::zremrangebyrank, "zremrangebyrank", 4, WRITE, Sorted, "2.0.0", "Removes members in a range of ranks.")
        .with_usage("key start stop"),
    operation(sorted::zremrangebyscore, "zremrangebyscore", 4, WRITE, Sorted, "1.2.0", "Removes members in a range of scores.")
        .with_usage("key min max"),
    operation(sorted::zremrangebylex, "zremrangebylex", 4, WRITE, Sorted, "2.8.9", "Removes members in a range of names.")
        .with_usage("key min max"),
    operation(sorted::zrandmember, "zrandmember", -2, READ, Sorted, "6.2.0", "Returns members at random.")
        .with_usage("key [count [WITHSCORES]]"),
    operation(sorted::zscan, "zscan", -3, READ, Sorted, "2.8.0", "Returns the members, a few per call.")
        .with_usage("key cursor [MATCH pattern] [COUNT count]"),
    run(direct::sorted::combine, "zunion", -3, READ, Sorted, "6.2.0", "Returns the union of sorted sets.").counted_keys()
        .with_usage("numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]"),
    run(direct::sorted::combine, "zunionstore", -4, WRITE_DENYOOM, Sorted, "2.0.0", "Stores the union of sorted sets.").with_movable_keys(Movable::Counted(2))
        .with_usage("destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX]"),
    run(direct::sorted::combine, "zinter", -3, READ, Sorted, "6.2.0", "Returns the intersection of sorted sets.").counted_keys()
        .with_usage("numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]"),
    run(direct::sorted::combine, "zinterstore", -4, WRITE_DENYOOM, Sorted, "2.0.0", "Stores the intersection of sorted sets.").with_movable_keys(Movable::Counted(2))
        .with_usage("destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX]"),
    run(direct::sorted::combine, "zdiff", -3, READ, Sorted, "6.2.0", "Returns the difference of sorted sets.").counted_keys()
        .with_usage("numkeys key [key ...] [WITHSCORES]"),
    run(direct::sorted::combine, "zdiffstore", -4, WRITE_DENYOOM, Sorted, "6.2.0", "Stores the difference of sorted sets.").with_movable_keys(Movable::Counted(2))
        .with_usage("destination numkeys key [key ...]"),
    run(direct::sorted::combine, "zintercard", -3, READ, Sorted, "7.0.0", "Counts the intersection of sorted sets.").counted_keys()
        .with_usage("numkeys key [key ...] [LIMIT limit]"),
    run(direct::sorted::zmpop, "zmpop", -4, WRITE, Sorted, "7.0.0", "Pops members from the first sorted set that exists.").counted_keys().ordered(Why::Take)
        .with_usage("numkeys key [key ...] MIN|MAX [COUNT count]"),
    run(blocking::blpop, "blpop", -3, WRITE_BLOCKING, List, "2.0.0", "Pops the first element, or waits for one.").key_range(1, -2).ordered(Why::Take)
        .with_usage("key [key ...] timeout"),
    run(blocking::brpop, "brpop", -3, WRITE_BLOCKING, List, "2.0.0", "Pops the last element, or waits for one.").key_range(1, -2).ordered(Why::Take)
        .with_usage("key [key ...] timeout"),
    run(blocking::blmove, "blmove", 6, WRITE_BLOCKING.and(Flags::DENYOOM), List, "6.2.0", "Moves an element to another list, or waits for one.").key_range(1, 2).ordered(Why::Take)
        .with_usage("source destination LEFT|RIGHT LEFT|RIGHT timeout"),
    run(blocking::brpoplpush, "brpoplpush", 4, WRITE_BLOCKING.and(Flags::DENYOOM), List, "2.2.0", "Moves the last element to the front of a list, or waits for one.").key_range(1, 2).ordered(Why::Take)
        .with_usage("source destination timeout"),
    run(blocking::blmpop, "blmpop", -5, WRITE_BLOCKING, List, "7.0.0", "Pops elements from the first list that exists, or waits.").no_key().with_movable_keys(Movable::Counted(2)).ordered(Why::Take)
        .with_usage("timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]"),
    run(blocking::bzpopmin, "bzpopmin", -3, WRITE_BLOCKING.and(Flags::FAST), Sorted, "5.0.0", "Pops the member with the lowest score, or waits for one.").key_range(1, -2).ordered(Why::Take)
        .with_usage("key [key ...] timeout"),
    run(blocking::bzpopmax, "bzpopmax", -3, WRITE_BLOCKING.and(Flags::FAST), Sorted, "5.0.0", "Pops the member with the highest score, or waits for one.").key_range(1, -2).ordered(Why::Take)
        .with_usage("key [key ...] timeout"),
    run(blocking::bzmpop, "bzmpop", -5, WRITE_BLOCKING, Sorted, "7.0.0", "Pops members from the first sorted set that exists, or waits.").no_key().with_movable_keys(Movable::Counted(2)).ordered(Why::Take)
        .with_usage("timeout numkeys key [key ...] MIN|MAX [COUNT count]"),
    run(bits::bitop, "bitop", -4, WRITE_DENYOOM, Bits, "2.6.0", "Stores a bitwise combination of strings.").key_range(2, -1)
        .with_usage("AND|OR|XOR|NOT destkey key [key ...]"),
    run(bits::bitpos, "bitpos", -3, READ, Bits, "2.8.7", "Finds the first set or clear bit.")
        .with_usage("key bit [start [end [BYTE|BIT]]]"),
    run(bits::bitfield, "bitfield", -2, WRITE_DENYOOM, Bits, "3.2.0", "Reads and changes integers inside a string.").ordered(Why::Condition)
        .with_usage("key [GET encoding offset] [SET encoding offset value] [INCRBY encoding offset increment] [OVERFLOW WRAP|SAT|FAIL]"),
    run(bits::bitfield, "bitfield_ro", -2, READ_FAST, Bits, "6.0.0", "Reads integers inside a string.")
        .with_usage("key [GET encoding offset]"),
    run(hyperloglog::pfadd, "pfadd", -2, WRITE_DENYOOM_FAST, Text, "2.8.9", "Adds elements to a HyperLogLog.").ordered(Why::Condition).group_name("hyperloglog")
        .with_usage("key [element [element ...]]"),
    run(hyperloglog::pfcount, "pfcount", -2, READ, Text, "2.8.9", "Estimates the number of distinct elements.").all_keys(1).group_name("hyperloglog")
        .with_usage("key [key ...]"),
    run(hyperloglog::pfmerge, "pfmerge", -2, WRITE_DENYOOM, Text, "2.8.9", "Merges HyperLogLogs into the first.").all_keys(1).ordered(Why::Condition).group_name("hyperloglog")
        .with_usage("destkey [sourcekey [sourcekey ...]]"),
    run(direct::sort::sort, "sort", -2, WRITE_DENYOOM.and(Flags::ANY_KEYS), Generic, "1.0.0", "Sorts a list, set or sorted set.").with_movable_keys(Movable::SortDestination)
        .with_usage("key [BY pattern] [LIMIT offset count] [GET pattern] [ASC|DESC] [ALPHA] [STORE destination]"),
    run(direct::sort::sort, "sort_ro", -2, READ.and(Flags::ANY_KEYS).and(Flags::MOVABLE_KEYS), Generic, "7.0.0", "Sorts without storing the result.")
        .with_usage("key [BY pattern] [LIMIT offset count] [GET pattern] [ASC|DESC] [ALPHA]"),
    run(direct::keys::move_key, "move", 3, WRITE_FAST, Generic, "1.0.0", "Moves a key to another database.").ordered(Why::Condition)
        .with_usage("key db"),
    stream(entries::xadd, "xadd", -5, WRITE_DENYOOM_FAST, "Appends an entry to a stream.")
        .with_usage("key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] id field value [field value ...]"),
    stream(entries::xtrim, "xtrim", -4, WRITE, "Removes the oldest entries.")
        .with_usage("key MAXLEN|MINID [=|~] threshold [LIMIT count]"),
    stream(entries::xlen, "xlen", 2, READ_FAST, "Counts the entries of a stream.")
        .with_usage("key"),
    stream(entries::xrange, "xrange", -4, READ, "Returns a range of entries.")
        .with_usage("key start end [COUNT count]"),
    stream(entries::xrange, "xrevrange", -4, READ, "Returns a range of entries, the newest first.")
        .with_usage("key end start [COUNT count]"),
    stream(entries::xdel, "xdel", -3, WRITE_FAST, "Deletes entries.")
        .with_usage("key id [id ...]"),
    stream(entries::xsetid, "xsetid", -3, WRITE_DENYOOM_FAST, "Sets a stream's last ID.")
        .with_usage("key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]"),
    stream(reading::xread, "xread", -4, READ.and(Flags::BLOCKING), "Returns newer entries, or waits for some.").no_key().with_movable_keys(Movable::Streams)
        .with_usage("[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]"),
    stream(reading::xread, "xreadgroup", -7, WRITE_BLOCKING, "Delivers entries to a consumer of a group, or waits for some.").no_key().with_movable_keys(Movable::Streams)
        .with_usage("GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]"),
    stream(pending::xack, "xack", -4, WRITE_FAST, "Acknowledges pending entries.")
        .with_usage("key group id [id ...]"),
    stream(pending::xpending, "xpending", -3, READ, "Lists the pending entries of a group.")
        .with_usage("key group [IDLE min-idle-time] [start end count [consumer]]"),
    stream(pending::xclaim, "xclaim", -6, WRITE_FAST, "Gives pending entries to another consumer.")
        .with_usage("key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]"),
    stream(pending::xautoclaim, "xautoclaim", -6, WRITE_FAST, "Gives idle pending entries to another consumer.")
        .with_usage("key group consumer min-idle-time start [COUNT count] [JUSTID]"),
    row(Verb::Container, "xgroup", -2, Flags::NONE, Generic, "5.0.0", "Manages consumer groups.").with_subcommands(XGROUP).group_name("stream"),
    row(Verb::Container, "xinfo", -2, Flags::NONE, Generic, "5.0.0", "Inspects streams.").with_subcommands(XINFO).group_name("stream"),
    script(Run::Eval { by_sha: false }, "eval", -3, Flags::STALE, "Runs a Lua script.")
        .with_usage("script numkeys [key [key ...]] [arg [arg ...]]"),
    script(Run::Eval { by_sha: true }, "evalsha", -3, Flags::STALE, "Runs a cached script.")
        .with_usage("sha1 numkeys [key [key ...]] [arg [arg ...]]"),
    script(Run::Eval { by_sha: false }, "eval_ro", -3, Flags::STALE.and(READ), "Runs a script that only reads.")
        .with_usage("script numkeys [key [key ...]] [arg [arg ...]]"),
    script(Run::Eval { by_sha: true }, "evalsha_ro", -3, Flags::STALE.and(READ), "Runs a cached script that only reads.")
        .with_usage("sha1 numkeys [key [key ...]] [arg [arg ...]]"),
    row(Verb::Container, "script", -2, Flags::NONE, Server, "2.6.0", "Manages this node's script cache.").with_subcommands(SCRIPT).group_name("scripting"),
    row(Verb::Multi, "multi", 1, TRANSACTION, Together, "1.2.0", "Begins a transaction."),
    row(Verb::Exec, "exec", 1, EXEC, Together, "1.2.0", "Executes a transaction."),
    row(Verb::Discard, "discard", 1, TRANSACTION, Together, "2.0.0", "Drops a transaction."),
    row(Verb::Watch, "watch", -2, TRANSACTION, Together, "2.2.0", "Aborts the next transaction if keys change.").all_keys(1)
        .with_usage("key [key ...]"),
    row(Verb::Unwatch, "unwatch", 1, TRANSACTION, Together, "2.2.0", "Stops watching all keys."),
    row(Verb::Subscribe, "subscribe", -2, SUBSCRIPTION, Pubsub, "2.0.0", "Subscribes to channels, cluster-wide.")
        .with_usage("channel [channel ...]"),
    row(Verb::Unsubscribe, "unsubscribe", -1, SUBSCRIPTION, Pubsub, "2.0.0", "Cancels subscriptions.")
        .with_usage("[channel [channel ...]]"),
    row(Verb::Psubscribe, "psubscribe", -2, SUBSCRIPTION, Pubsub, "2.0.0", "Subscribes to channel patterns.")
        .with_usage("pattern [pattern ...]"),
    row(Verb::Punsubscribe, "punsubscribe", -1, SUBSCRIPTION, Pubsub, "2.0.0", "Cancels subscriptions.")
        .with_usage("[pattern [pattern ...]]"),
    row(Verb::Publish, "publish", 3, ANYTIME_FAST.and(Flags::PUBSUB), Pubsub, "2.0.0", "Publishes cluster-wide; counts the receivers on this node.")
        .with_usage("channel message"),
    row(Verb::Subscribe, "ssubscribe", -2, SUBSCRIPTION, Pubsub, "7.0.0", "Subscribes to shard channels, cluster-wide.").all_keys(1)
        .sharded().with_usage("shardchannel [shardchannel ...]"),
    row(Verb::Unsubscribe, "sunsubscribe", -1, SUBSCRIPTION, Pubsub, "7.0.0", "Cancels subscriptions to shard channels.").all_keys(1)
        .sharded().with_usage("[shardchannel [shardchannel ...]]"),
    row(Verb::Publish, "spublish", 3, ANYTIME_FAST.and(Flags::PUBSUB), Pubsub, "7.0.0", "Publishes to a shard channel; counts the receivers on this node.").one_key()
        .sharded().with_usage("shardchannel message"),
    row(Verb::Pubsub, "pubsub", -2, Flags::NONE, Pubsub, "2.8.0", "Inspects the cluster's subscriptions.").with_subcommands(PUBSUB),
    row(Verb::Slowlog, "slowlog", -2, Flags::NONE, Server, "2.2.12", "Inspects this node's slow log.").with_subcommands(SLOWLOG),
    row(Verb::Monitor, "monitor", 1, ADMIN, Server, "1.0.0", "Streams the commands of this node's clients."),
    row(Verb::Sentinel, "sentinel", -2, Flags::NONE, Server, "2.8.4", "Finds a ready node for Sentinel clients.").with_subcommands(SENTINEL),
    row(Verb::Latency, "latency", -2, Flags::NONE, Server, "2.8.13", "Latency events, which are not recorded.").with_subcommands(LATENCY),
    row(Verb::Acl, "acl", -2, Flags::NONE, Server, "6.0.0", "About users.").with_subcommands(ACL),
    row(Verb::Wait, "wait", 3, Flags::NOSCRIPT, Generic, "3.0.0", WAIT_SUMMARY)
        .with_usage("numreplicas timeout"),
    row(Verb::OwnWhy, "quorumor.why", -2, READ, Own, QUORUMOR_SINCE, "Says which write a key or field shows, and which lost to it.").one_key()
        .with_usage("key [field]"),
    row(Verb::OwnStamp, "quorumor.stamp", 1, ANYTIME_FAST, Own, QUORUMOR_SINCE, "Names this connection's last write."),
    row(Verb::OwnWaitfor, "quorumor.waitfor", 3, Flags::NOSCRIPT, Own, QUORUMOR_SINCE, "Waits until this node holds a write.")
        .with_usage("stamp milliseconds"),
    row(Verb::OwnTrace, "quorumor.trace", -1, Flags::NOSCRIPT, Own, QUORUMOR_SINCE, "Says which peers hold a write.")
        .with_usage("[stamp]"),
    row(Verb::OwnMode, "quorumor.mode", 1, ANYTIME_FAST, Own, QUORUMOR_SINCE, "Names the consistency mode."),
    row(Verb::OwnMembers, "quorumor.members", 1, ANYTIME, Own, QUORUMOR_SINCE, "Lists the members of the cluster."),
    row(Verb::OwnDigest, "quorumor.digest", 1, ANYTIME, Own, QUORUMOR_SINCE, "Says what this node holds."),
    row(Verb::Info, "info", -1, ANYTIME, Server, "1.0.0", "Returns facts and counters of this node.")
        .with_usage("[section [section ...]]"),
    row(Verb::Time, "time", 1, ANYTIME_FAST, Server, "2.6.0", "Returns this node's clock."),
    row(Verb::Role, "role", 1, CONNECTION.and(Flags::FAST), Server, "2.8.12", ROLE_SUMMARY),
    row(Verb::Auth, "auth", -2, BEFORE_AUTH, Connection, "1.0.0", "Authenticates the client.")
        .with_usage("[username] password"),
    row(Verb::Hello, "hello", -1, BEFORE_AUTH, Connection, "6.0.0", "Agrees on a protocol version.")
        .with_usage("[protover [AUTH username password] [SETNAME clientname]]"),
    row(Verb::Quit, "quit", -1, BEFORE_AUTH, Connection, "1.0.0", "Closes the connection."),
    row(Verb::Reset, "reset", 1, BEFORE_AUTH, Connection, "6.2.0", "Resets the connection."),
    row(Verb::Ping, "ping", -1, Flags::FAST, Connection, "1.0.0", "Answers PONG.")
        .with_usage("[message]"),
    row(Verb::Readonly, "readonly", 1, ANYTIME_FAST, Connection, "3.0.0", "In strong mode, allows local reads, which may be stale."),
    row(Verb::Readwrite, "readwrite", 1, ANYTIME_FAST, Connection, "3.0.0", "Cancels READONLY."),
    row(Verb::Echo, "echo", 2, ANYTIME_FAST, Connection, "1.0.0", "Returns its argument.")
        .with_usage("message"),
    row(Verb::Select, "select", 2, ANYTIME_FAST, Connection, "1.0.0", "Chooses a database, from 0 to 15.")
        .with_usage("index"),
    row(Verb::Client, "client", -2, Flags::NONE, Connection, "2.4.0", "Manages client connections.")
        .with_subcommands(CLIENT),
    row(Verb::Command, "command", -1, ANYTIME, Server, "2.8.13", "Describes the commands.")
        .with_subcommands(COMMAND),
    row(Verb::Config, "config", -2, Flags::NONE, Server, "2.0.0", "Shows the settings.").with_subcommands(CONFIG),
    row(Verb::Memory, "memory", -2, Flags::NONE, Server, "4.0.0", "About memory.").with_subcommands(MEMORY),
    row(Verb::Swapdb, "swapdb", 3, WRITE_FAST, Server, "4.0.0", "Accepts only the same database twice.")
        .with_usage("index1 index2"),
    row(Verb::Module, "module", -2, Flags::NONE, Server, "4.0.0", "About modules.").with_subcommands(MODULE),
];

/// The version of Quorumor, not of Redis, that introduced the `QUORUMOR.*` commands.
const QUORUMOR_SINCE: &str = "0.1.0";

const WAIT_SUMMARY: &str = "Waits until peers hold this connection's last write.";
const ROLE_SUMMARY: &str = "Says that this node accepts writes.";
const HELP_SUMMARY: &str = "Prints this help.";

#[rustfmt::skip]
static CLIENT: &[Command] = &[
    row(Verb::ClientGetname, "client|getname", 2, CONNECTION, Connection, "2.6.9", "Returns the name of this connection."),
    row(Verb::ClientGetredir, "client|getredir", 2, CONNECTION, Connection, "6.0.0", "Answers that nothing is tracked."),
    row(Verb::ClientHelp, "client|help", 2, ANYTIME, Connection, "5.0.0", HELP_SUMMARY),
    row(Verb::ClientId, "client|id", 2, CONNECTION, Connection, "5.0.0", "Returns the id of this connection."),
    row(Verb::ClientInfo, "client|info", 2, CONNECTION, Connection, "6.2.0", "Describes this connection."),
    row(Verb::ClientKill, "client|kill", -3, ADMIN, Connection, "2.4.0", "Closes connections.")
        .with_usage("<ip:port> | [ID id] [ADDR ip:port] [LADDR ip:port] [SKIPME yes|no] ..."),
    row(Verb::ClientList, "client|list", -2, ADMIN, Connection, "2.4.0", "Describes all connections.")
        .with_usage("[TYPE normal|master|replica|pubsub] [ID id ...]"),
    row(Verb::ClientToggle, "client|no-evict", 3, ADMIN, Connection, "7.0.0", "Accepted: connections are never evicted.")
        .with_usage("(ON|OFF)"),
    row(Verb::ClientToggle, "client|no-touch", 3, CONNECTION, Connection, "7.2.0", "Accepted: access times are not tracked.")
        .with_usage("(ON|OFF)"),
    row(Verb::ClientPause, "client|pause", -3, ADMIN, Connection, "3.0.0", "Refused: it would pause only one node.")
        .with_usage("<timeout> [WRITE|ALL]"),
    row(Verb::ClientReply, "client|reply", 3, CONNECTION, Connection, "3.2.0", "Chooses whether this connection gets replies.")
        .with_usage("(ON|OFF|SKIP)"),
    row(Verb::ClientSetinfo, "client|setinfo", 4, CONNECTION, Connection, "7.2.0", "Names the client's library.")
        .with_usage("(LIB-NAME|LIB-VER) <value>"),
    row(Verb::ClientSetname, "client|setname", 3, CONNECTION, Connection, "2.6.9", "Names this connection.")
        .with_usage("<name>"),
    row(Verb::ClientTracking, "client|tracking", -3, CONNECTION, Connection, "6.0.0", "Accepts OFF: what clients cache is not tracked.")
        .with_usage("(ON|OFF)"),
    row(Verb::ClientTrackinginfo, "client|trackinginfo", 2, CONNECTION, Connection, "6.2.0", "Answers that nothing is tracked."),
    row(Verb::ClientUnblock, "client|unblock", -3, ADMIN, Connection, "5.0.0", "Unblocks a blocked client.")
        .with_usage("<clientid> [TIMEOUT|ERROR]"),
    row(Verb::ClientUnpause, "client|unpause", 2, ADMIN, Connection, "6.2.0", "Does nothing: clients are never paused."),
];

#[rustfmt::skip]
static COMMAND: &[Command] = &[
    row(Verb::CommandCount, "command|count", 2, ANYTIME, Server, "2.8.13", "Returns the number of commands."),
    row(Verb::CommandDocs, "command|docs", -2, ANYTIME, Server, "7.0.0", "Returns what commands do.")
        .with_usage("[<command-name> ...]"),
    row(Verb::CommandGetkeys, "command|getkeys", -3, ANYTIME, Server, "2.8.13", "Returns the keys in a command.")
        .with_usage("<full-command>"),
    row(Verb::CommandHelp, "command|help", 2, ANYTIME, Server, "5.0.0", HELP_SUMMARY),
    row(Verb::CommandInfo, "command|info", -2, ANYTIME, Server, "2.8.13", "Returns flags and key positions of commands.")
        .with_usage("[<command-name> ...]"),
    row(Verb::CommandList, "command|list", -2, ANYTIME, Server, "7.0.0", "Returns the names of the commands.")
        .with_usage("[FILTERBY (MODULE <name>|ACLCAT <category>|PATTERN <pattern>)]"),
];

#[rustfmt::skip]
static CONFIG: &[Command] = &[
    row(Verb::ConfigGet, "config|get", -3, ADMIN, Server, "2.0.0", "Returns the settings that match a pattern.")
        .with_usage("<pattern> [<pattern> ...]"),
    row(Verb::ConfigHelp, "config|help", 2, ANYTIME, Server, "5.0.0", HELP_SUMMARY),
    row(Verb::ConfigResetstat, "config|resetstat", 2, ADMIN, Server, "2.0.0", "Resets this listener's statistics."),
    row(Verb::ConfigRewrite, "config|rewrite", 2, ADMIN, Server, "2.8.0", "Refused: settings are given at the start."),
    row(Verb::ConfigSet, "config|set", -4, ADMIN, Server, "2.0.0", "Changes settings of this node until it stops.")
        .with_usage("<setting> <value> ..."),
];

#[rustfmt::skip]
static MEMORY: &[Command] = &[
    row(Verb::MemoryDoctor, "memory|doctor", 2, Flags::NONE, Server, "4.0.0", "Reports memory use against the limit."),
    row(Verb::MemoryHelp, "memory|help", 2, ANYTIME, Server, "5.0.0", HELP_SUMMARY),
    row(Verb::MemoryMallocStats, "memory|malloc-stats", 2, Flags::NONE, Server, "4.0.0", "Reports that allocator stats are unavailable."),
    row(Verb::MemoryPurge, "memory|purge", 2, Flags::NONE, Server, "4.0.0", "Does nothing: the allocator frees memory by itself."),
    row(Verb::MemoryStats, "memory|stats", 2, Flags::NONE, Server, "4.0.0", "Returns total memory use."),
    operation(keys::memory_usage, "memory|usage", -3, READ, Server, "4.0.0", "Estimates the bytes that a key takes.")
        .with_usage("<key> [SAMPLES <count>]")
        .second_key(),
];

#[rustfmt::skip]
static OBJECT: &[Command] = &[
    operation(keys::object_encoding, "object|encoding", 3, READ, Generic, "2.2.3", "Names the encoding that Redis has for a value like this.")
        .with_usage("<key>")
        .second_key(),
    operation(keys::object_freq, "object|freq", 3, READ, Generic, "4.0.0", "Refused as by a Redis that does not evict by frequency.")
        .with_usage("<key>")
        .second_key(),
    row(Verb::ContainerHelp, "object|help", 2, ANYTIME, Generic, "6.2.0", HELP_SUMMARY),
    operation(keys::object_idletime, "object|idletime", 3, READ, Generic, "2.2.3", "Refused: access times are not tracked.")
        .with_usage("<key>")
        .second_key(),
    operation(keys::object_refcount, "object|refcount", 3, READ, Generic, "2.2.3", "Returns 1: values are not shared.")
        .with_usage("<key>")
        .second_key(),
];

#[rustfmt::skip]
static XGROUP: &[Command] = &[
    stream(groups::create, "xgroup|create", -5, WRITE_DENYOOM, "Creates a consumer group.").second_key()
        .with_usage("<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]"),
    stream(groups::create_consumer, "xgroup|createconsumer", 5, WRITE_DENYOOM, "Creates a consumer.").second_key()
        .with_usage("<key> <group> <consumer>"),
    stream(groups::delete_consumer, "xgroup|delconsumer", 5, WRITE, "Deletes a consumer and its pending entries.").second_key()
        .with_usage("<key> <group> <consumer>"),
    stream(groups::destroy, "xgroup|destroy", 4, WRITE, "Deletes a consumer group.").second_key()
        .with_usage("<key> <group>"),
    row(Verb::ContainerHelp, "xgroup|help", 2, ANYTIME, Generic, "5.0.0", HELP_SUMMARY).group_name("stream"),
    stream(groups::setid, "xgroup|setid", -5, WRITE, "Sets a group's last delivered ID.").second_key()
        .with_usage("<key> <group> <id|$> [ENTRIESREAD <count>]"),
];

#[rustfmt::skip]
static XINFO: &[Command] = &[
    stream(info::consumers, "xinfo|consumers", 4, READ, "Lists the consumers of a group.").second_key()
        .with_usage("<key> <group>"),
    stream(info::groups, "xinfo|groups", 3, READ, "Lists the consumer groups.").second_key()
        .with_usage("<key>"),
    row(Verb::ContainerHelp, "xinfo|help", 2, ANYTIME, Generic, "5.0.0", HELP_SUMMARY).group_name("stream"),
    stream(info::stream, "xinfo|stream", -3, READ, "Describes a stream.").second_key()
        .with_usage("<key> [FULL [COUNT <count>]]"),
];

#[rustfmt::skip]
static SCRIPT: &[Command] = &[
    script(Run::Script, "script|exists", -3, Flags::NONE, "Says which scripts are cached.")
        .with_usage("<sha1> [<sha1> ...]"),
    script(Run::Script, "script|flush", -2, Flags::NONE, "Empties the script cache of every node.")
        .with_usage("[ASYNC|SYNC]"),
    row(Verb::ContainerHelp, "script|help", 2, ANYTIME, Generic, "5.0.0", HELP_SUMMARY).group_name("scripting"),
    script(Run::Script, "script|kill", 2, Flags::ALLOW_BUSY, "Answers that no script runs: each stops at its step limit."),
    script(Run::Script, "script|load", 3, Flags::STALE, "Caches a script at every node.")
        .with_usage("<script>"),
];

#[rustfmt::skip]
static PUBSUB: &[Command] = &[
    row(Verb::PubsubChannels, "pubsub|channels", -2, ANYTIME.and(Flags::PUBSUB), Pubsub, "2.8.0", "Returns the channels that have subscribers.")
        .with_usage("[<pattern>]"),
    row(Verb::PubsubHelp, "pubsub|help", 2, ANYTIME, Pubsub, "6.2.0", HELP_SUMMARY),
    row(Verb::PubsubNumpat, "pubsub|numpat", 2, ANYTIME.and(Flags::PUBSUB), Pubsub, "2.8.0", "Counts the patterns that have subscribers."),
    row(Verb::PubsubNumsub, "pubsub|numsub", -2, ANYTIME.and(Flags::PUBSUB), Pubsub, "2.8.0", "Counts the subscribers of channels.")
        .with_usage("[<channel> ...]"),
    row(Verb::PubsubChannels, "pubsub|shardchannels", -2, ANYTIME.and(Flags::PUBSUB), Pubsub, "7.0.0", "Returns the shard channels that have subscribers.")
        .sharded().with_usage("[<pattern>]"),
    row(Verb::PubsubNumsub, "pubsub|shardnumsub", -2, ANYTIME.and(Flags::PUBSUB), Pubsub, "7.0.0", "Counts the subscribers of shard channels.")
        .sharded().with_usage("[<shardchannel> ...]"),
];

/// Builds a row for a subcommand of `SENTINEL`.
const fn sentinel(name: &'static str, arity: i16, summary: &'static str) -> Command {
    row(Verb::Sentinel, name, arity, ADMIN, Server, "2.8.4", summary)
}

#[rustfmt::skip]
static SENTINEL: &[Command] = &[
    sentinel("sentinel|ckquorum", 3, "Checks that a reachable node is ready.").with_usage("<master-name>"),
    sentinel("sentinel|get-master-addr-by-name", 3, "Returns the address of a ready node.").with_usage("<master-name>"),
    row(Verb::ConfigHelp, "sentinel|help", 2, ANYTIME, Server, "6.2.0", HELP_SUMMARY),
    sentinel("sentinel|master", 3, "Describes a ready node.").with_usage("<master-name>"),
    sentinel("sentinel|masters", 2, "Describes a ready node under each master name."),
    sentinel("sentinel|myid", 2, "Returns this node's id."),
    sentinel("sentinel|replicas", 3, "Describes the other nodes as replicas.").with_usage("<master-name>"),
    sentinel("sentinel|sentinels", 3, "Describes the other nodes as sentinels.").with_usage("<master-name>"),
    sentinel("sentinel|slaves", 3, "The same as REPLICAS.").with_usage("<master-name>"),
];

#[rustfmt::skip]
static SLOWLOG: &[Command] = &[
    row(Verb::SlowlogGet, "slowlog|get", -2, SCRIPTABLE_ADMIN, Server, "2.2.12", "Returns the newest entries: 10 by default, all with -1.")
        .with_usage("[<count>]"),
    row(Verb::SlowlogHelp, "slowlog|help", 2, ANYTIME, Server, "6.2.0", HELP_SUMMARY),
    row(Verb::SlowlogLen, "slowlog|len", 2, SCRIPTABLE_ADMIN, Server, "2.2.12", "Counts the entries."),
    row(Verb::SlowlogReset, "slowlog|reset", 2, SCRIPTABLE_ADMIN, Server, "2.2.12", "Removes all entries."),
];

#[rustfmt::skip]
static LATENCY: &[Command] = &[
    row(Verb::LatencyDoctor, "latency|doctor", 2, ADMIN, Server, "2.8.13", "Reports that latency is not recorded."),
    row(Verb::LatencyGraph, "latency|graph", 3, ADMIN, Server, "2.8.13", "Answers that there are none.")
        .with_usage("<event>"),
    row(Verb::LatencyHelp, "latency|help", 2, ANYTIME, Server, "2.8.13", HELP_SUMMARY),
    row(Verb::LatencyHistogram, "latency|histogram", -2, ADMIN, Server, "7.0.0", "Answers that there are none.")
        .with_usage("[<command> ...]"),
    row(Verb::LatencyEmpty, "latency|history", 3, ADMIN, Server, "2.8.13", "Answers that there are none.")
        .with_usage("<event>"),
    row(Verb::LatencyEmpty, "latency|latest", 2, ADMIN, Server, "2.8.13", "Answers that there are none."),
    row(Verb::LatencyReset, "latency|reset", -2, ADMIN, Server, "2.8.13", "Does nothing.")
        .with_usage("[<event> ...]"),
];

#[rustfmt::skip]
static ACL: &[Command] = &[
    row(Verb::AclCat, "acl|cat", -2, CONNECTION, Server, "6.0.0", "Returns the categories of commands, or the commands of one.")
        .with_usage("[<category>]"),
    row(Verb::AclHelp, "acl|help", 2, ANYTIME, Server, "6.0.0", HELP_SUMMARY),
    row(Verb::AclList, "acl|list", 2, ADMIN, Server, "6.0.0", "Describes the only user."),
    row(Verb::AclUsers, "acl|users", 2, ADMIN, Server, "6.0.0", "Names the only user."),
    row(Verb::AclWhoami, "acl|whoami", 2, CONNECTION, Server, "6.0.0", "Names the only user."),
];

#[rustfmt::skip]
static MODULE: &[Command] = &[
    row(Verb::ModuleHelp, "module|help", 2, ANYTIME, Server, "5.0.0", HELP_SUMMARY),
    row(Verb::ModuleList, "module|list", 2, Flags::ADMIN.and(Flags::NOSCRIPT), Server, "4.0.0", "Answers that there are none."),
];

/// The commands of Redis 7 that are not supported yet.
#[rustfmt::skip]
pub(super) static NOT_YET: &[&str] = &[
    "fcall",
    "asking", "bgrewriteaof", "bgsave",
    "cluster", "debug", "dump",
    "failover", "fcall_ro", "function", "geoadd", "geodist", "geohash",
    "geopos", "georadius", "georadius_ro", "georadiusbymember", "georadiusbymember_ro", "geosearch",
    "geosearchstore",
    "lastsave",
    "lcs", "lolwut",
    "migrate", "pfdebug", "pfselftest", "psync", "replconf", "replicaof",
    "restore", "restore-asking", "save", "shutdown", "slaveof", "sync",
];

/// The unsupported subcommands of supported commands.
#[rustfmt::skip]
pub(super) static NOT_YET_SUBCOMMANDS: &[&str] = &[
    "acl|deluser", "acl|dryrun", "acl|genpass", "acl|getuser", "acl|load", "acl|log", "acl|save", "acl|setuser",
    "client|caching",
    "script|debug",
    "command|getkeysandflags",
    "module|load", "module|loadex", "module|unload",
    "sentinel|config", "sentinel|failover", "sentinel|monitor", "sentinel|remove", "sentinel|reset", "sentinel|set",
];
