//! The types of a row in the command table: a command's name, arity, flags and key positions. A *container* is a
//! command that has subcommands, such as `CLIENT`.

use std::fmt;

use super::arguments::{Arguments, integer};
use super::reader::{CommandError, CommandRequest, OperationParser};
use crate::protocol::command::operation::{Answer, Execution, Why};

/// Identifies a supported command, so that the listener's session can dispatch on it. Variants that begin with `Own`
/// are Quorumor's own `QUORUMOR.*` commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "each is the command of that name; the table says what it does")]
pub enum Verb {
    Acl,
    AclCat,
    AclHelp,
    AclList,
    AclUsers,
    AclWhoami,
    Auth,
    Client,
    ClientGetname,
    ClientGetredir,
    ClientHelp,
    ClientId,
    ClientInfo,
    ClientKill,
    ClientList,
    ClientPause,
    ClientReply,
    ClientSetinfo,
    ClientSetname,
    /// `CLIENT NO-EVICT` and `CLIENT NO-TOUCH`, which are accepted and have no effect.
    ClientToggle,
    ClientTracking,
    ClientTrackinginfo,
    ClientUnblock,
    ClientUnpause,
    Command,
    CommandCount,
    CommandDocs,
    CommandGetkeys,
    CommandHelp,
    CommandInfo,
    CommandList,
    Config,
    ConfigGet,
    ConfigHelp,
    ConfigResetstat,
    ConfigRewrite,
    ConfigSet,
    /// A command such as `OBJECT` or `XGROUP`, whose subcommands run as [`Verb::Operate`].
    Container,
    /// The `HELP` of such a command.
    ContainerHelp,
    Discard,
    Echo,
    Exec,
    Get,
    Hello,
    Info,
    Memory,
    MemoryDoctor,
    MemoryHelp,
    MemoryMallocStats,
    MemoryPurge,
    MemoryStats,
    Mget,
    Latency,
    LatencyDoctor,
    /// `LATENCY HISTORY` and `LATENCY LATEST`, which always return an empty array.
    LatencyEmpty,
    LatencyGraph,
    LatencyHelp,
    LatencyHistogram,
    LatencyReset,
    Module,
    ModuleHelp,
    ModuleList,
    Monitor,
    Multi,
    OwnDigest,
    OwnMembers,
    OwnMode,
    OwnStamp,
    OwnTrace,
    OwnWaitfor,
    OwnWhy,
    /// A command on keys, which is parsed into a task for a shard.
    Operate,
    Ping,
    Psubscribe,
    Publish,
    /// Adds elements to a list; executed like [`Verb::Operate`].
    Push,
    Pubsub,
    PubsubChannels,
    PubsubHelp,
    PubsubNumpat,
    PubsubNumsub,
    Punsubscribe,
    Quit,
    Readonly,
    Readwrite,
    Reset,
    Role,
    Select,
    /// `SENTINEL` and its subcommands.
    Sentinel,
    Set,
    Slowlog,
    SlowlogGet,
    SlowlogHelp,
    SlowlogLen,
    SlowlogReset,
    Subscribe,
    Swapdb,
    Time,
    Unsubscribe,
    Unwatch,
    Wait,
    Watch,
}

/// The group that a command belongs to in the Redis documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// Bit operations on strings; Redis calls the group `bitmap`.
    Bits,
    /// Connection management.
    Connection,
    /// Commands on keys of any type.
    Generic,
    /// Hash commands.
    Hash,
    /// List commands.
    List,
    /// Quorumor's own commands, which Redis does not have.
    Own,
    /// Pub/sub commands.
    Pubsub,
    /// Set commands.
    Set,
    /// Sorted set commands.
    Sorted,
    /// Transaction commands.
    Together,
    /// Server management.
    Server,
    /// String commands; Redis calls the group `string`.
    Text,
}

/// A command's flags, as `COMMAND` reports them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flags(u16);

impl Flags {
    /// No flags.
    pub(crate) const NONE: Self = Self(0);
    /// May change keys.
    pub(crate) const WRITE: Self = Self(1);
    /// Never changes keys.
    pub(crate) const READONLY: Self = Self(1 << 1);
    /// May need more memory.
    pub(crate) const DENYOOM: Self = Self(1 << 2);
    /// Is an administrative command.
    pub(crate) const ADMIN: Self = Self(1 << 3);
    /// Is not allowed in scripts.
    pub(crate) const NOSCRIPT: Self = Self(1 << 4);
    /// Is allowed while the node loads its data.
    pub(crate) const LOADING: Self = Self(1 << 5);
    /// Is allowed while the node's data may be stale.
    pub(crate) const STALE: Self = Self(1 << 6);
    /// Takes constant or logarithmic time per key.
    pub(crate) const FAST: Self = Self(1 << 7);
    /// Is allowed before authentication.
    pub(crate) const NO_AUTH: Self = Self(1 << 8);
    /// Is allowed while the node is busy.
    pub(crate) const ALLOW_BUSY: Self = Self(1 << 9);
    /// Is a pub/sub command.
    pub(crate) const PUBSUB: Self = Self(1 << 10);
    /// Has key positions that depend on its arguments.
    pub(crate) const MOVABLE_KEYS: Self = Self(1 << 11);
    /// May wait for a write.
    pub(crate) const BLOCKING: Self = Self(1 << 12);
    /// Needs strong mode, whatever `--conditional-writes` says. Not shown to clients.
    pub(crate) const STRONG: Self = Self(1 << 13);
    /// May read keys that its arguments do not name. Not shown to clients.
    pub(crate) const ANY_KEYS: Self = Self(1 << 14);

    /// The names that `COMMAND` uses, lowest bit first.
    const NAMES: [&'static str; 13] = [
        "write",
        "readonly",
        "denyoom",
        "admin",
        "noscript",
        "loading",
        "stale",
        "fast",
        "no_auth",
        "allow_busy",
        "pubsub",
        "movablekeys",
        "blocking",
    ];

    /// Returns the union of these flags and `other`.
    pub(crate) const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all flags of `other` are set.
    pub(crate) const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of the flags that are set and that clients are shown.
    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        let is_set = move |bit: &usize| self.0 & (1 << bit) != 0;
        (0..Self::NAMES.len()).filter(is_set).map(|bit| Self::NAMES[bit])
    }
}

/// One command that clients can call, or one subcommand (`client|id`).
#[derive(Debug)]
pub struct Command {
    /// The verb that the session dispatches on.
    pub verb: Verb,
    /// Whether this is a pub/sub command's counterpart for shard channels.
    pub(crate) is_sharded: bool,
    /// The name in lower case. A subcommand is named as `container|subcommand`.
    pub name: &'static str,
    /// The number of arguments, including the name. A negative arity is a minimum.
    pub arity: i16,
    /// The command's flags.
    pub flags: Flags,
    /// The command's documentation group.
    pub group: Group,
    /// The version of Redis that introduced the command.
    pub since: &'static str,
    /// A one-line description, for help texts.
    pub summary: &'static str,
    /// The syntax of the arguments, for help texts.
    pub usage: &'static str,
    /// The positions of the keys among the arguments: the first, the last and the step between them. A negative
    /// position counts from the end. All three are zero if no key has a fixed position.
    pub keys: (i16, i16, i16),
    /// The subcommands, if this is a container.
    pub subcommands: &'static [Command],
    /// The parser, if the command is an operation on keys.
    pub(super) parser: Option<OperationParser>,
    /// How to execute a command on keys or scripts that is not an `Operation`. Its `verb` is then [`Verb::Operate`].
    pub(crate) run: Option<Run>,
    /// For a command with `run`: why it needs the total order of strong mode, if it does. An `Operation` says so
    /// itself.
    pub(crate) needs_order: Option<Why>,
    /// The name of the documentation group, if [`Group`] has no variant for it.
    pub(crate) group_name: Option<&'static str>,
    /// How to find the keys whose positions depend on the arguments.
    pub(crate) movable_keys: Option<Movable>,
}

/// How to execute a command that is not an `Operation`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Run {
    /// One function parses and executes the command, at the replica.
    Direct(Direct),
    /// `EVAL`, `EVALSHA` and their read-only forms.
    Eval { by_sha: bool },
    /// A subcommand of `SCRIPT`, which the listener answers.
    Script,
}

/// A function that parses and executes a command.
#[derive(Clone, Copy)]
pub(crate) struct Direct(pub(in crate::protocol::command) DirectFn);

type DirectFn = fn(&mut Execution<'_>, &CommandRequest<'_>) -> Result<Answer, CommandError>;

/// Keys whose positions depend on the arguments. `COMMAND` derives their key specifications from this.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Movable {
    /// The argument at this index is `numkeys`, and that many keys follow it.
    Counted(usize),
    /// Like `Counted(2)`, but `numkeys` may be 0.
    ScriptKeys,
    /// The first half of the arguments after `STREAMS`.
    Streams,
    /// The argument after the last `STORE` option of `SORT`, if any.
    SortDestination,
}

impl fmt::Debug for Direct {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Direct")
    }
}

impl Movable {
    /// Returns the positions of the keys, or `None` if the arguments are invalid.
    pub(super) fn positions(self, arguments: Arguments<'_>) -> Option<std::ops::Range<usize>> {
        // The keys after the `numkeys` at `index`, of which there must be at least `min`.
        let counted = |index: usize, min: usize| {
            let count = usize::try_from(integer(arguments.at(index))?).ok();
            let count = count.filter(|count| (min..arguments.len() - index).contains(count))?;
            Some(index + 1..index + 1 + count)
        };
        // Searches for a keyword from `index` on, and returns the index after it. Skips the values of the options of
        // `XREAD` and `SORT`, which could be spelled like a keyword.
        let after_keyword = |mut index: usize, keyword: &[u8]| {
            while !arguments.get(index)?.eq_ignore_ascii_case(keyword) {
                index += match &arguments.at(index).to_ascii_lowercase()[..] {
                    b"group" | b"limit" => 3,
                    b"count" | b"block" | b"by" | b"get" => 2,
                    _ => 1,
                };
            }
            Some(index + 1).filter(|next| *next < arguments.len())
        };
        match self {
            Self::Counted(index) => counted(index, 1),
            Self::ScriptKeys => counted(2, 0),
            Self::Streams => after_keyword(1, b"streams")
                .map(|first| first..first + (arguments.len() - first) / 2),
            Self::SortDestination => {
                let last = std::iter::successors(after_keyword(2, b"store"), |index| {
                    after_keyword(index + 1, b"store")
                })
                .last();
                Some(last.map_or(0..0, |index| index..index + 1))
            }
        }
    }
}

impl Command {
    /// Whether the command becomes a task for a shard: an `Operation`, a direct command or a script.
    pub(crate) fn becomes_task(&self) -> bool {
        self.parser.is_some() || matches!(self.run, Some(Run::Direct(_) | Run::Eval { .. }))
    }

    /// Whether the command may change keys. This includes `EVAL`, which has no `WRITE` flag.
    #[inline]
    pub(crate) fn may_write(&self) -> bool {
        self.flags.has(Flags::WRITE)
            || matches!(self.run, Some(Run::Eval { .. })) && !self.flags.has(Flags::READONLY)
    }

    pub(super) const fn sharded(mut self) -> Self {
        self.is_sharded = true;
        self
    }

    /// Declares that the first argument is the only key.
    pub(super) const fn one_key(mut self) -> Self {
        self.keys = (1, 1, 1);
        self
    }

    /// Declares that the second argument is the only key, as after a subcommand.
    pub(super) const fn second_key(mut self) -> Self {
        self.keys = (2, 2, 1);
        self
    }

    /// Declares that every `step`th argument is a key, starting with the first.
    pub(super) const fn all_keys(mut self, step: i16) -> Self {
        self.keys = (1, -1, step);
        self
    }

    /// Declares that the arguments from `first` to `last` are keys. A negative `last` counts from the end.
    pub(super) const fn key_range(mut self, first: i16, last: i16) -> Self {
        self.keys = (first, last, 1);
        self
    }

    pub(super) const fn no_key(mut self) -> Self {
        self.keys = (0, 0, 0);
        self
    }

    /// Declares that the first argument is the number of keys that follow it.
    pub(super) const fn counted_keys(self) -> Self {
        self.no_key().with_movable_keys(Movable::Counted(1))
    }

    /// Declares movable keys in addition to the fixed ones.
    pub(super) const fn with_movable_keys(mut self, movable: Movable) -> Self {
        self.movable_keys = Some(movable);
        self.flags = self.flags.and(Flags::MOVABLE_KEYS);
        self
    }

    pub(super) const fn with_subcommands(mut self, subcommands: &'static [Command]) -> Self {
        self.subcommands = subcommands;
        self
    }

    pub(super) const fn with_usage(mut self, usage: &'static str) -> Self {
        self.usage = usage;
        self
    }

    /// Whether the command accepts `count` arguments, including its name.
    #[inline]
    pub(crate) fn accepts_arity(&self, count: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { count >= arity } else { count == arity }
    }

    /// Returns the name without the container's prefix.
    pub(crate) fn short_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(_, own)| own)
    }

    /// Returns the container's name, or the command's own name if it is not a subcommand.
    pub(crate) fn container(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(container, _)| container)
    }

    pub(in crate::protocol::command) fn subcommand(&self, name: &[u8]) -> Option<&'static Command> {
        self.subcommands.iter().find(|sub| sub.short_name().as_bytes().eq_ignore_ascii_case(name))
    }
}
