//! Converts simulated clients' commands to tasks, and decodes their replies.
//!
//! A `Command` is what a client means to do. It becomes a `PreparedCommand`, the arguments that are really sent, and
//! those go through the Redis listener's parser. In a checked run a command may be *wrapped* in an equivalent script or
//! transaction, so every checker also covers those forms without special handling. `ReplyFormat` undoes the wrapping in
//! the reply.

use std::fmt;
use std::sync::LazyLock;

use super::defect::Defect;
use super::plan::ClientRequest;
use super::plan::Plan;
use crate::protocol::command::context::Context;
use crate::protocol::command::operation::{Answer, Argument, Keys, Operation, Refused, Version};
use crate::protocol::command::parse::{Call, OwnedArguments};
use crate::protocol::command::script::Script;
use crate::protocol::command::task::{Step, Task};
use crate::protocol::model::database::Database;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::model::time::WallTime;
use crate::protocol::strong::Refusal;
use crate::protocol::wire::outcome::{Failure, Outcome};

/// One command in this many is sent as a script, and one as a transaction.
const WRAP_ONE_IN: u8 = 8;

/// A script that runs the command in its arguments.
static PASS_THROUGH: LazyLock<Script> =
    LazyLock::new(|| compile("return redis.call(unpack(ARGV))"));
/// `INCRBY` as a script. Like `SET_ABSENT`, it gets the whole command as its arguments. Both read and then write, so
/// they match their command only if scripts are atomic.
static INCREMENT: LazyLock<Script> = LazyLock::new(|| {
    compile(
        "local sum = tonumber(redis.call('GET', KEYS[1]) or '0') + ARGV[3]
         redis.call('SET', KEYS[1], sum)
         return sum",
    )
});
/// `SET NX` as a script.
static SET_ABSENT: LazyLock<Script> = LazyLock::new(|| {
    compile(
        "if redis.call('EXISTS', KEYS[1]) == 1 then return false end
         return redis.call('SET', KEYS[1], ARGV[3])",
    )
});

/// Keys, each with the hash that `WATCH` returned for it.
pub(super) type WatchedKeys = Vec<(&'static str, Version)>;

/// A Redis command, its name first.
#[derive(Debug)]
pub(super) struct Command {
    arguments: Vec<Vec<u8>>,
    /// The commands that follow it in a transaction.
    following: Vec<Self>,
    /// The keys that its transaction watches.
    watched: WatchedKeys,
    database: Database,
}

/// A command in the form in which it is sent.
pub(super) struct PreparedCommand {
    pub(super) reply_format: ReplyFormat,
    /// The arguments of each command. There are several only in a transaction.
    calls: Vec<OwnedArguments>,
    watched: WatchedKeys,
    /// The script that the command calls by its hash.
    script: Option<&'static Script>,
    context: Context,
}

/// How to decode the reply to a command.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplyFormat {
    /// Whether the command was wrapped in a transaction, so that its answer is the last element of the reply.
    is_wrapped_in_transaction: bool,
    /// Whether the command is a plain `SET`, `MSET` or `DEL`. A trace does not show the answer to those.
    pub(super) is_plain_write: bool,
}

/// A reply, as its client understands it.
#[derive(Clone, Debug)]
pub(super) enum ClientReply {
    /// The command ran. If it wrote, the write's stamp and last dot follow.
    Answer(Answer, Option<(Stamp, Dot)>),
    /// Nothing was changed, for this reason.
    Refused(String),
    /// Nothing was changed, because eventual mode does not allow the command.
    NeedsStrong,
    /// The command may or may not have taken effect.
    Unknown,
    /// A reply that no command of the simulator should get.
    Unexpected(String),
}

impl Command {
    pub(super) fn new<W: AsRef<[u8]>>(arguments: impl IntoIterator<Item = W>) -> Self {
        Self {
            arguments: arguments.into_iter().map(|argument| argument.as_ref().to_vec()).collect(),
            following: Vec::new(),
            watched: Vec::new(),
            database: Database::DEFAULT,
        }
    }

    /// Sets the database that the command's connection has selected.
    pub(super) fn in_database(self, database: Database) -> Self {
        Self { database, ..self }
    }

    /// Makes a transaction, whose reply lists those of its commands.
    pub(super) fn followed_by(mut self, next: Self) -> Self {
        self.following.push(next);
        self
    }

    /// Makes a transaction that aborts if a key has changed.
    pub(super) fn watching(self, watched: WatchedKeys) -> Self {
        Self { watched, ..self }
    }

    /// Returns the command for a plan's request. It is empty for a request that is not about keys.
    pub(super) fn from_request(request: &ClientRequest) -> Self {
        let command =
            |name: &str, arguments: &[&[u8]]| Self::new([name.as_bytes()].iter().chain(arguments));
        match request {
            ClientRequest::Set(key, value) => command("SET", &[key, value]),
            ClientRequest::SetAll(pairs) => {
                let flattened = pairs.iter().flat_map(|(key, value)| [&key[..], &value[..]]);
                command("MSET", &flattened.collect::<Vec<_>>())
            }
            ClientRequest::Delete(_) => command("DEL", &request.keys().collect::<Vec<_>>()),
            ClientRequest::Get(key) => command("GET", &[key]),
            ClientRequest::SetAbsent(key, value) => command("SET", &[key, value, b"NX"]),
            ClientRequest::Increment(key) => command("INCRBY", &[key, b"1"]),
            ClientRequest::Note(key, field) => command("HSET", &[key, field, b"v"]),
            ClientRequest::Expire(key, Some(after)) => {
                command("PEXPIRE", &[key, after.as_millis().to_string().as_bytes()])
            }
            ClientRequest::Expire(key, None) => command("PERSIST", &[key]),
            ClientRequest::Ask(_) | ClientRequest::Switch { .. } => Self::new::<&str>([]),
        }
    }

    /// Prepares the command without wrapping it.
    pub(super) fn prepare_unwrapped(&self) -> PreparedCommand {
        let is_plain_write =
            matches!((self.name(), self.arguments.len()), (b"SET", 3) | (b"MSET" | b"DEL", _));
        let reply_format = ReplyFormat { is_wrapped_in_transaction: false, is_plain_write };
        let calls = [self]
            .into_iter()
            .chain(&self.following)
            .map(|command| command.arguments.iter().map(Vec::as_slice).collect());
        let context = Context { database: self.database, ..Context::default() };
        PreparedCommand {
            reply_format,
            calls: calls.collect(),
            watched: self.watched.clone(),
            script: None,
            context,
        }
    }

    /// Prepares the command in a random form: plain, script or transaction. Returns `None` if it is invalid or names no
    /// key, except for the commands that are never wrapped.
    pub(super) fn prepare(&self, plan: &Plan, rng: &mut fastrand::Rng) -> Option<PreparedCommand> {
        let mut unwrapped = self.prepare_unwrapped();
        unwrapped.context.decides_locally = plan.decides_locally;
        let is_transaction = !self.following.is_empty() || !self.watched.is_empty();
        // These commands are never wrapped.
        if self.name().starts_with(b"FLUSH") || self.name() == b"WATCH" || is_transaction {
            return Some(unwrapped);
        }
        let keys: Vec<_> = Call::new(unwrapped.calls[0].arguments()).ok()?.keys()?.collect();
        let arguments: Vec<&[u8]> = self.arguments.iter().map(Vec::as_slice).collect();
        // In a partitioned cluster several keys may be in several shards, which a script or transaction cannot span.
        let may_wrap = plan.wraps_commands && (plan.layout.is_none() || keys.len() == 1);
        // An injected bug sends a wrapped `SET` to `{key}`, another key of the same shard. Without that bug,
        // `misdirected` returns the arguments unchanged.
        let wrong_key = [b"{", *keys.first()?, b"}"].concat();
        let misdirected = |defect| match arguments[..] {
            [b"SET", _, value] if plan.has_defect(defect) => {
                vec![arguments[0], &wrong_key[..], value]
            }
            _ => arguments.clone(),
        };
        Some(match may_wrap.then(|| rng.u8(..WRAP_ONE_IN)) {
            Some(0) => {
                let (eval, script) = Self::script_for(&arguments, plan);
                let key_count = keys.len().to_string();
                let head = [eval, script.sha().as_bytes(), key_count.as_bytes()].into_iter();
                let call = head.chain(keys).chain(misdirected(Defect::MisdirectsScripts)).collect();
                PreparedCommand { calls: vec![call], script: Some(script), ..unwrapped }
            }
            Some(1) => {
                // `PreparedCommand::task` treats a single command as a plain one, so add an `EXISTS` to make this a
                // transaction.
                let mut calls = vec![OwnedArguments::from_iter([&b"EXISTS"[..], keys[0]])];
                if self.name() == b"MSET" {
                    calls.extend(Self::split_mset(&arguments));
                } else {
                    calls.push(OwnedArguments::from_iter(misdirected(
                        Defect::MisdirectsTransactions,
                    )));
                }
                PreparedCommand {
                    reply_format: ReplyFormat {
                        is_wrapped_in_transaction: true,
                        ..unwrapped.reply_format
                    },
                    calls,
                    ..unwrapped
                }
            }
            _ => unwrapped,
        })
    }

    /// Returns the `EVAL` variant and the script that have the same effect as the command. The scripts that read and
    /// then write are used only where strong mode makes them atomic.
    fn script_for(arguments: &[&[u8]], plan: &Plan) -> (&'static [u8], &'static Script) {
        match arguments[..] {
            [b"INCRBY", ..] if plan.is_always_strong => (b"EVAL", &INCREMENT),
            [b"SET", _, _, b"NX"] if plan.is_always_strong => (b"EVAL", &SET_ABSENT),
            [b"GET" | b"MGET" | b"PTTL" | b"XRANGE", ..] => (b"EVAL_RO", &PASS_THROUGH),
            _ => (b"EVAL", &PASS_THROUGH),
        }
    }

    /// Returns one `SET` for each pair of an `MSET`.
    fn split_mset(arguments: &[&[u8]]) -> Vec<OwnedArguments> {
        // `MSET` writes its cells in the order of the keys, so sort the `SET`s to give the cells the same dots.
        let mut pairs: Vec<_> = arguments[1..].chunks(2).collect();
        pairs.sort_by_key(|pair| pair[0]);
        let set = |pair: &[&[u8]]| OwnedArguments::from_iter([&b"SET"[..], pair[0], pair[1]]);
        pairs.into_iter().map(set).collect()
    }

    fn name(&self) -> &[u8] {
        self.arguments.first().map_or(&[], Vec::as_slice)
    }
}

impl PreparedCommand {
    /// Parses the command into a task. Returns `None` if an argument is invalid.
    pub(super) fn task(&self, wall: WallTime) -> Option<Task<'_>> {
        // `WATCH` is a connection command, which the parser leaves to the listener. Its task reads the keys' watch
        // hashes (`Keys::Versions`).
        if let [call] = &self.calls[..]
            && call.arguments().iter().next() == Some(b"WATCH")
        {
            let keys = call.arguments().skip(1).iter().map(Argument).collect();
            return Some(Task::new(
                self.context,
                Step::Operation(Operation::Keys(Keys::Versions(keys))),
            ));
        }
        let watched = self
            .watched
            .iter()
            .map(|(key, watch_hash)| (self.context.database, (*key).into(), *watch_hash));
        let steps = self
            .calls
            .iter()
            .map(|call| Call::new(call.arguments()).ok()?.step(wall, self.script)?.ok());
        let mut steps: Vec<_> = steps.collect::<Option<_>>()?;
        let step = if steps.len() > 1 || !self.watched.is_empty() {
            Step::Batch { watched: watched.collect(), steps }
        } else {
            steps.pop()?
        };
        Some(Task::new(self.context, step))
    }
}

impl ReplyFormat {
    /// Gives an outcome the answer that its command would have got without wrapping, and decodes it for the checkers.
    pub(super) fn decode(self, outcome: &mut Outcome) -> ClientReply {
        let written = outcome.last_write();
        let answer = match &mut outcome.answer {
            Ok(answer) => answer,
            Err(failure) => return ClientReply::from_failure(failure.clone()),
        };
        match answer {
            Answer::Array(all) if self.is_wrapped_in_transaction => {
                *answer = all.pop().unwrap_or(Answer::NilArray);
            }
            // A script returns `OK` as a status.
            Answer::Status(text) if text == "OK" => *answer = Answer::Ok,
            _ => {}
        }
        match answer {
            Answer::Refused(Refused::NeedsOrder(_)) => ClientReply::NeedsStrong,
            // `Misread` is any other error, as the text that Redis clients get.
            Answer::Misread(text) => ClientReply::from_error_text(&String::from_utf8_lossy(text)),
            answer => ClientReply::Answer(answer.clone(), written),
        }
    }
}

impl ClientReply {
    fn from_failure(failure: Failure) -> Self {
        match failure.without_details() {
            Failure::Refused(Refusal::Unknown) => Self::Unknown,
            Failure::Refused(why) => Self::Refused(format!("{why:?}")),
            Failure::Unwritable(_) => Self::Refused("Unwritable".to_owned()),
            failure => Self::from_error_text(&failure.to_string()),
        }
    }

    /// Classifies an error by its text.
    fn from_error_text(text: &str) -> Self {
        match text.split_once("; nothing was changed") {
            Some((why, _)) => Self::Refused(why.to_owned()),
            None if text.contains("NEEDSSTRONG") => Self::NeedsStrong,
            None => Self::Unexpected(text.to_owned()),
        }
    }
}

impl fmt::Display for ClientReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(text) | Self::Unexpected(text) => f.write_str(text),
            other => write!(f, "{other:?}"),
        }
    }
}

fn compile(source: &str) -> Script {
    Script::compile(source.as_bytes()).expect("the simulator's scripts are valid")
}
