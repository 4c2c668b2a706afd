//! What the command table says about one command: its name, arity, flags and key positions.

use std::fmt;

use super::arguments::{Arguments, integer};
use super::reader::{Ask, Asked, Misread};
use crate::protocol::command::operation::{Answer, Execution, Why};

/// What a served command does, for the session to match on.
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
    LatencyEmpty,
    LatencyGraph,
    LatencyHelp,
    LatencyHistogram,
    LatencyReset,
    Module,
    ModuleHelp,
    ModuleList,
    Multi,
    Object,
    ObjectHelp,
    OwnDigest,
    OwnMembers,
    OwnMode,
    OwnStamp,
    OwnTrace,
    OwnWaitfor,
    OwnWhy,
    /// An operation on keys, which goes its way as a value.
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

/// Tells apart the commands that share a [`Verb`], which is public and cannot grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    /// The command that the verb names.
    Plain,
    /// Its counterpart for shard channels.
    Sharded,
    Monitor,
    Sentinel,
}

/// The chapter of the Redis manual that a command belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// About the bits of string values; Redis calls it `bitmap`.
    Bits,
    /// About the connection.
    Connection,
    /// About keys of any type.
    Generic,
    /// About hashes.
    Hash,
    /// About lists.
    List,
    /// What Redis does not have.
    Own,
    /// About messages between clients.
    Pubsub,
    /// About sets.
    Set,
    /// About sorted sets.
    Sorted,
    /// About several commands as one.
    Together,
    /// About the node.
    Server,
    /// About string values; Redis calls it `string`.
    Text,
}

/// Properties of a command, as clients know them from `COMMAND`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flags(u16);

impl Flags {
    /// No property.
    pub const NONE: Self = Self(0);
    /// May change keys.
    pub const WRITE: Self = Self(1);
    /// Never changes keys.
    pub const READONLY: Self = Self(1 << 1);
    /// May need more memory.
    pub const DENYOOM: Self = Self(1 << 2);
    /// Is for operators.
    pub const ADMIN: Self = Self(1 << 3);
    /// Not from scripts.
    pub const NOSCRIPT: Self = Self(1 << 4);
    /// Also while the node loads its data.
    pub const LOADING: Self = Self(1 << 5);
    /// Also while the node's data may be old.
    pub const STALE: Self = Self(1 << 6);
    /// Takes constant or logarithmic time per key.
    pub const FAST: Self = Self(1 << 7);
    /// Also before authentication.
    pub const NO_AUTH: Self = Self(1 << 8);
    /// Also while the node is busy.
    pub const ALLOW_BUSY: Self = Self(1 << 9);
    /// Is about messages between clients.
    pub const PUBSUB: Self = Self(1 << 10);
    /// Says itself how many keys follow.
    pub const MOVABLE_KEYS: Self = Self(1 << 11);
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

    /// These properties and `other`.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all of `other` are among these.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        let set = move |bit: &usize| self.0 & (1 << bit) != 0;
        (0..Self::NAMES.len()).filter(set).map(|bit| Self::NAMES[bit])
    }
}

/// One command that clients can call, or one subcommand (`client|id`).
#[derive(Debug)]
pub struct Command {
    /// What it does.
    pub verb: Verb,
    /// Which of the commands with that verb it is.
    pub(crate) variant: Variant,
    /// Its name in lower case; a subcommand's with its container's, divided by a bar.
    pub name: &'static str,
    /// How many arguments it takes, its name included; negative: at least that many.
    pub arity: i16,
    /// Its properties.
    pub flags: Flags,
    /// Its chapter.
    pub group: Group,
    /// The version of Redis that brought it.
    pub since: &'static str,
    /// What it does, for people.
    pub summary: &'static str,
    /// What follows its name, for people.
    pub usage: &'static str,
    /// First key, last key (negative: from the end) and step; zeros if there are none.
    pub keys: (i16, i16, i16),
    /// Its subcommands, if it is a container.
    pub subcommands: &'static [Command],
    /// What makes an operation on keys of it, if it is one.
    pub(super) ask: Option<Ask>,
    /// How it is executed, if it is about keys or scripts and no operation. Its `verb` is then [`Verb::Operate`].
    pub(crate) run: Option<Run>,
    /// Why eventual mode refuses it, for a command with `run`.
    pub(crate) needs_order: Option<Why>,
    /// Its chapter, where [`Group`] has no variant for it.
    pub(crate) chapter: Option<&'static str>,
    /// Where its keys are, if that depends on its arguments.
    pub(super) movable: Option<Movable>,
}

/// How a command that is no operation is executed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Run {
    Direct(Direct),
    /// `EVAL` and its relatives.
    Eval {
        by_sha: bool,
    },
    /// A subcommand of `SCRIPT`, which the listener answers.
    Script,
}

/// Parses and executes a command.
#[derive(Clone, Copy)]
pub(crate) struct Direct(
    pub(in crate::protocol::command) fn(&mut Execution<'_>, &Asked<'_>) -> Result<Answer, Misread>,
);

/// Keys whose positions depend on the arguments.
#[derive(Clone, Copy, Debug)]
pub(super) enum Movable {
    /// As many as the argument at this position says, after it.
    Counted(usize),
    /// The same for a script, which may have none.
    OfScript,
    /// The first half of what follows `STREAMS`.
    Streams,
    /// The one after `STORE`, if any.
    Stored,
}

impl fmt::Debug for Direct {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Direct")
    }
}

impl Movable {
    /// `None` if the arguments are invalid.
    pub(super) fn positions(self, arguments: Arguments<'_>) -> Option<std::ops::Range<usize>> {
        let counted = |at: usize, least: usize| {
            let count = usize::try_from(integer(arguments.at(at))?).ok();
            Some(
                at + 1
                    ..at + 1
                        + count.filter(|count| (least..arguments.len() - at).contains(count))?,
            )
        };
        // Skips the values of options, which may spell any word.
        let after = |mut at: usize, wanted: &[u8]| {
            while !arguments.get(at)?.eq_ignore_ascii_case(wanted) {
                at += match &arguments.at(at).to_ascii_lowercase()[..] {
                    b"group" | b"limit" => 3,
                    b"count" | b"block" | b"by" | b"get" => 2,
                    _ => 1,
                };
            }
            Some(at + 1).filter(|next| *next < arguments.len())
        };
        match self {
            Self::Counted(at) => counted(at, 1),
            Self::OfScript => counted(2, 0),
            Self::Streams => {
                after(1, b"streams").map(|first| first..first + (arguments.len() - first) / 2)
            }
            Self::Stored => {
                let last =
                    std::iter::successors(after(2, b"store"), |at| after(at + 1, b"store")).last();
                Some(last.map_or(0..0, |at| at..at + 1))
            }
        }
    }
}

impl Command {
    /// Whether its arguments parse to a task for a shard.
    pub(crate) fn is_operation(&self) -> bool {
        self.ask.is_some() || matches!(self.run, Some(Run::Direct(_) | Run::Eval { .. }))
    }

    /// Whether it may change keys, which a script's flags do not say.
    #[inline]
    pub(crate) fn may_write(&self) -> bool {
        self.flags.has(Flags::WRITE)
            || matches!(self.run, Some(Run::Eval { .. })) && !self.flags.has(Flags::READONLY)
    }

    pub(super) const fn variant(mut self, variant: Variant) -> Self {
        self.variant = variant;
        self
    }

    pub(super) const fn one_key(mut self) -> Self {
        self.keys = (1, 1, 1);
        self
    }

    pub(super) const fn second_key(mut self) -> Self {
        self.keys = (2, 2, 1);
        self
    }

    pub(super) const fn all_keys(mut self, step: i16) -> Self {
        self.keys = (1, -1, step);
        self
    }

    pub(super) const fn some_keys(mut self, first: i16, last: i16) -> Self {
        self.keys = (first, last, 1);
        self
    }

    pub(super) const fn no_key(mut self) -> Self {
        self.keys = (0, 0, 0);
        self
    }

    /// The first argument says how many keys follow it.
    pub(super) const fn counted_keys(self) -> Self {
        self.no_key().and_keys(Movable::Counted(1))
    }

    /// It has these keys after its fixed ones.
    pub(super) const fn and_keys(mut self, movable: Movable) -> Self {
        self.movable = Some(movable);
        self.flags = self.flags.and(Flags::MOVABLE_KEYS);
        self
    }

    pub(super) const fn with(mut self, subcommands: &'static [Command]) -> Self {
        self.subcommands = subcommands;
        self
    }

    pub(super) const fn taking(mut self, usage: &'static str) -> Self {
        self.usage = usage;
        self
    }

    /// Whether `count` arguments, the name included, are a number it takes.
    #[inline]
    pub(crate) fn takes(&self, count: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { count >= arity } else { count == arity }
    }

    /// Its name without the container's.
    pub(crate) fn own_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(_, own)| own)
    }

    /// The name of the container, or its own if it is in none.
    pub(crate) fn container(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(container, _)| container)
    }

    pub(in crate::protocol::command) fn subcommand(&self, name: &[u8]) -> Option<&'static Command> {
        self.subcommands.iter().find(|sub| sub.own_name().as_bytes().eq_ignore_ascii_case(name))
    }
}
