//! Command properties that the listener needs, and the errors for commands that it does not serve.
//!
//! The command table and [`find`] are in `protocol::command::parse`. The same table answers `COMMAND` (in `describe`),
//! so a command's description always matches the checks made on execution. A `Command` is a row of that table, and its
//! `Verb` selects the code that executes it. A `Refusal` says why a request cannot execute, such as an unknown name or
//! a wrong number of arguments.
//!
//! The error texts are Redis 7's (`server.c`: `commandCheckExistence`, `commandCheckArity`) where Redis has the same
//! case. The main cases that it lacks are a Redis command that is not supported here, and a command that needs the
//! total order of strong mode (`NEEDSSTRONG`), whose error gives the reason and the remedy.

use std::borrow::Cow;

use super::alternatives::advice;
use super::parse::Arguments;
use super::reply::Replies;
use crate::protocol::command::operation::Why;

pub(super) use crate::protocol::command::parse::supported_command;
pub use crate::protocol::command::parse::{Command, Flags, Group, Refusal, Verb, find};

/// How many bytes of a client's arguments an error quotes, as in Redis.
const QUOTED_BYTES_MAX: usize = 128;

/// How many bytes of an argument `argument_excerpt` keeps.
const EXCERPT_BYTES_MAX: usize = 64;

impl Verb {
    /// Whether a RESP2 client may call this command while it is subscribed.
    pub(super) fn is_allowed_while_subscribed(self) -> bool {
        self.changes_subscriptions() || matches!(self, Self::Ping | Self::Quit | Self::Reset)
    }

    /// Whether this command changes the client's subscriptions.
    pub(super) fn changes_subscriptions(self) -> bool {
        use Verb::{Psubscribe, Punsubscribe, Subscribe, Unsubscribe};
        matches!(self, Subscribe | Psubscribe | Unsubscribe | Punsubscribe)
    }

    /// Whether this command executes immediately inside `MULTI` instead of being queued.
    pub(super) fn bypasses_multi_queue(self) -> bool {
        matches!(
            self,
            Self::Multi | Self::Exec | Self::Discard | Self::Watch | Self::Quit | Self::Reset
        )
    }
}

impl Command {
    /// Whether this command must wait until the client's earlier commands have their outcomes. Such a command either
    /// reports on their writes, as `WAIT` does, or has an effect that must not overtake them, as `PUBLISH` has.
    pub(super) fn waits_for_earlier_commands(&self) -> bool {
        matches!(
            self.verb,
            Verb::Wait
                | Verb::Publish
                | Verb::ClientKill
                | Verb::ClientUnblock
                | Verb::ConfigSet
                // The `Own` verbs are Quorumor's own commands, such as `QUORUMOR.STAMP`.
                | Verb::OwnStamp
                | Verb::OwnTrace
                | Verb::OwnWhy
                | Verb::OwnDigest
        )
    }

    /// Returns the ACL categories that Redis gives this command.
    pub(super) fn categories(&self) -> impl Iterator<Item = &'static str> + Clone {
        // The Redis categories of these commands do not follow from their documentation group.
        let affects_whole_database = ["flushall", "flushdb", "swapdb"].contains(&self.name);
        let is_dangerous = affects_whole_database || ["info", "keys", "role"].contains(&self.name);
        let is_sort = matches!(self.name, "sort" | "sort_ro");
        // A container is a command with subcommands, such as `CLIENT`. `group_name` overrides `group`.
        let group_category = match self.group {
            _ if !self.subcommands.is_empty() && self.container() != "command" => None,
            _ if self.group_name == Some("stream") => Some("@stream"),
            _ if self.group_name == Some("scripting") => Some("@scripting"),
            _ if self.group_name == Some("hyperloglog") => Some("@hyperloglog"),
            _ if affects_whole_database || self.name == "dbsize" => Some("@keyspace"),
            _ if self.name == "wait" || self.container() == "command" => Some("@connection"),
            Group::Bits => Some("@bitmap"),
            Group::Connection => Some("@connection"),
            Group::Generic if is_sort => None,
            Group::Generic => Some("@keyspace"),
            Group::Text => Some("@string"),
            Group::Hash => Some("@hash"),
            Group::List => Some("@list"),
            Group::Pubsub => self.flags.has(Flags::PUBSUB).then_some("@pubsub"),
            Group::Set => Some("@set"),
            Group::Sorted => Some("@sortedset"),
            Group::Together => Some("@transaction"),
            Group::Own | Group::Server => None,
        };
        let if_flag = |flag, name| self.flags.has(flag).then_some(name);
        let speed = if self.flags.has(Flags::FAST) { "@fast" } else { "@slow" };
        [
            group_category,
            if_flag(Flags::READONLY, "@read").filter(|_| group_category != Some("@scripting")),
            if_flag(Flags::WRITE, "@write"),
            (self.name == "role" || self.flags.has(Flags::ADMIN)).then_some("@admin"),
            Some(speed),
            if_flag(Flags::BLOCKING, "@blocking"),
            (is_dangerous || is_sort || self.flags.has(Flags::ADMIN)).then_some("@dangerous"),
        ]
        .into_iter()
        .flatten()
        .chain(["@list", "@set", "@sortedset"].into_iter().filter(move |_| is_sort))
    }
}

impl Refusal {
    /// Whether Redis sends this error even to a client that has not authenticated.
    pub(crate) fn precedes_authentication(self) -> bool {
        !matches!(self, Self::NotYet(_))
    }

    /// Writes the error, which repeats part of the request, as Redis does.
    pub fn write(self, arguments: Arguments<'_>, replies: &mut Replies) {
        let mut text = Vec::new();
        match self {
            Self::Unknown => {
                text.extend_from_slice(b"ERR unknown command '");
                text.extend_from_slice(c_string_prefix(arguments.at(0), QUOTED_BYTES_MAX));
                text.extend_from_slice(b"', with args beginning with: ");
                let start = text.len();
                for argument in arguments.skip(1).iter() {
                    let quoted_bytes = text.len() - start;
                    if quoted_bytes >= QUOTED_BYTES_MAX {
                        break;
                    }
                    text.push(b'\'');
                    text.extend_from_slice(c_string_prefix(
                        argument,
                        QUOTED_BYTES_MAX - quoted_bytes,
                    ));
                    text.extend_from_slice(b"' ");
                }
            }
            // `Surplus` is a subcommand with too many arguments.
            Self::UnknownSubcommand | Self::Surplus => {
                text.extend_from_slice(match self {
                    Self::Surplus => b"ERR unknown subcommand or wrong number of arguments for '",
                    _ => b"ERR unknown subcommand '",
                });
                text.extend_from_slice(c_string_prefix(arguments.at(1), QUOTED_BYTES_MAX));
                text.extend_from_slice(b"'. Try ");
                text.extend_from_slice(&arguments.at(0).to_ascii_uppercase());
                text.extend_from_slice(b" HELP.");
            }
            Self::Arity(command) => {
                text.extend_from_slice(match command.verb {
                    Verb::Exec => b"EXECABORT Transaction discarded because of: ",
                    _ => b"ERR ",
                });
                text.extend_from_slice(b"wrong number of arguments for '");
                text.extend_from_slice(command.name.as_bytes());
                text.extend_from_slice(b"' command");
            }
            // Cluster-aware clients send these commands to find out whether the server is part of a cluster, and
            // recognize this error.
            Self::NotYet("cluster" | "asking") => {
                text.extend_from_slice(b"ERR This instance has cluster support disabled");
            }
            // The text begins like that of a Redis with `DEBUG` disabled, which test suites recognize.
            Self::NotYet("debug") => text.extend_from_slice(
                b"ERR DEBUG command not allowed: it stops or changes a server for all its \
                  clients. Use OBJECT ENCODING or MEMORY USAGE to inspect a key, and INFO or \
                  'quorumor status' to inspect this node",
            ),
            Self::NotYet(name) if advice(name).is_some() => {
                let (advice, name) = (advice(name).unwrap_or_default(), name.to_ascii_uppercase());
                let name = name.replace('|', " ");
                text.extend(format!("ERR '{name}' is not supported by Quorumor: {advice}").bytes());
            }
            Self::NotYet(name) => {
                let name = name.to_ascii_uppercase().replace('|', " ");
                let rest = "by Quorumor; COMMAND LIST lists the supported commands";
                text.extend_from_slice(
                    format!("ERR '{name}' is not supported yet {rest}").as_bytes(),
                );
            }
            Self::OtherProtocol => text.extend_from_slice(b"ERR this is not an HTTP server"),
        }
        replies.error(text);
    }
}

/// Writes the `NEEDSSTRONG` error for the command named `command_name`, with the reason and the remedy.
pub(crate) fn needs_strong(replies: &mut Replies, command_name: &str, why: Why) {
    replies.error(why.refusal(&format!("'{command_name}'")));
}

/// Returns the start of a client's argument as text, for an error message.
pub(super) fn argument_excerpt(argument: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&argument[..argument.len().min(EXCERPT_BYTES_MAX)])
}

/// Appends the start of a client's argument, in quotes, to an error message.
pub(super) fn error_with_argument(error: &str, argument: &[u8]) -> Vec<u8> {
    [error.as_bytes(), b" '", &argument[..argument.len().min(QUOTED_BYTES_MAX)], b"'"].concat()
}

/// Returns at most `count` leading bytes, stopping at a NUL byte as a C string would.
fn c_string_prefix(bytes: &[u8], count: usize) -> &[u8] {
    let bytes = bytes.get(..count).unwrap_or(bytes);
    memchr::memchr(0, bytes).map_or(bytes, |end| &bytes[..end])
}

/// The longest command name that is cached.
const CACHED_NAME_BYTES_MAX: usize = 15;

/// Caches the lookup of a client's last command, by the name as it was sent. Most clients repeat a command many times
/// in a row.
#[derive(Debug, Default)]
pub(super) struct CommandLookupCache {
    /// The command's name, in the first `length` bytes.
    name: [u8; CACHED_NAME_BYTES_MAX],
    length: u8,
    command: Option<&'static Command>,
}

impl CommandLookupCache {
    /// Like [`find`], but checks the cache first.
    #[inline]
    pub(super) fn find(&mut self, arguments: Arguments<'_>) -> Result<&'static Command, Refusal> {
        let name = arguments.at(0);
        if let Some(command) = self.command
            && self.name.get(..usize::from(self.length)) == Some(name)
            && command.accepts_arity(arguments.len())
        {
            return Ok(command);
        }
        let command = find(arguments)?;
        // A subcommand is not cached, because the first argument alone does not identify it.
        if command.subcommands.is_empty()
            && !command.name.contains('|')
            && let Some(cached_name) = self.name.get_mut(..name.len())
        {
            cached_name.copy_from_slice(name);
            (self.length, self.command) = (name.len() as u8, Some(command));
        }
        Ok(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::resp::parse::tests::first_request;
    use crate::api::resp::reply::Protocol;

    /// Returns the error reply to an inline command, if it is refused.
    fn refusal_reply(line: &str) -> Option<String> {
        let request = first_request(format!("{line}\n").as_bytes());
        let arguments = request.arguments();
        let refusal = find(arguments).err()?;
        let mut replies = Replies::new(Vec::new(), Protocol::Resp2);
        refusal.write(arguments, &mut replies);
        Some(String::from_utf8(replies.into_buffer()).unwrap())
    }

    #[test]
    fn cached_lookup_matches_uncached_lookup() {
        let mut cache = CommandLookupCache::default();
        let lines = [
            "get a",
            "get b",
            "GET c",
            "get",
            "getx a",
            "ge a",
            "client id",
            "client",
            "client info",
            "get a",
        ];
        for line in lines {
            let request = first_request(format!("{line}\n").as_bytes());
            let arguments = request.arguments();
            let name = |found: Result<&Command, Refusal>| found.map(|command| command.name).ok();
            assert_eq!(name(cache.find(arguments)), name(find(arguments)), "{line}");
        }
    }

    /// Errors match Redis 7 wherever Redis has the same case.
    #[test]
    fn error_texts_match_redis() {
        for (line, text) in [
            ("GET", "-ERR wrong number of arguments for 'get' command\r\n"),
            ("GET a b", "-ERR wrong number of arguments for 'get' command\r\n"),
            ("set a", "-ERR wrong number of arguments for 'set' command\r\n"),
            ("client", "-ERR wrong number of arguments for 'client' command\r\n"),
            ("client setname", "-ERR wrong number of arguments for 'client|setname' command\r\n"),
            ("client foo", "-ERR unknown subcommand 'foo'. Try CLIENT HELP.\r\n"),
            ("FOO", "-ERR unknown command 'FOO', with args beginning with: \r\n"),
            ("FOO a b", "-ERR unknown command 'FOO', with args beginning with: 'a' 'b' \r\n"),
            ("\"\" a", "-ERR unknown command '', with args beginning with: 'a' \r\n"),
            ("\"a\\r\\nb\"", "-ERR unknown command 'a  b', with args beginning with: \r\n"),
        ] {
            assert_eq!(refusal_reply(line).as_deref(), Some(text), "{line}");
        }
        assert_eq!(refusal_reply("get a"), None);
        assert_eq!(refusal_reply("Client Id"), None);
        assert_eq!(refusal_reply("PING a b"), None, "`PING` checks its own maximum arity");
    }

    /// An error quotes at most 128 bytes of a client's arguments, as in Redis.
    #[test]
    fn errors_truncate_quoted_arguments() {
        let (x, y) = ("x".repeat(200), "y".repeat(100));
        let one_argument_error =
            format!("-ERR unknown command 'foo', with args beginning with: '{}' \r\n", &x[..128]);
        assert_eq!(refusal_reply(&format!("foo {x} b")), Some(one_argument_error));
        let (x, y) = (&x[..60], &y);
        let two_arguments_error = format!(
            "-ERR unknown command 'foo', with args beginning with: '{x}' '{}' \r\n",
            &y[..65]
        );
        assert_eq!(refusal_reply(&format!("foo {x} {y} z")), Some(two_arguments_error));
    }

    #[test]
    fn unsupported_commands_get_an_explanation() {
        assert_eq!(
            refusal_reply("acl Setuser x").unwrap(),
            "-ERR 'ACL SETUSER' is not supported yet by Quorumor; COMMAND LIST lists the supported commands\r\n"
        );
        let debug = refusal_reply("DEBUG SLEEP 0").unwrap();
        assert!(debug.starts_with("-ERR DEBUG command not allowed"), "{debug}");
        assert_eq!(
            refusal_reply("cluster nodes").unwrap(),
            "-ERR This instance has cluster support disabled\r\n"
        );
    }
}
