//! `COMMAND`, `ACL CAT` and the `HELP` subcommands, all generated from the command table.
//!
//! The replies have the shapes of Redis 7 (`server.c`: `commandCommand` and related functions), because client
//! libraries and `redis-cli` parse them. Only supported commands appear. Redis' `COMMAND DOCS` returns a tree of
//! arguments; this module returns only its top level, which is what people read.

use std::collections::BTreeSet;

use super::command::{Command, Flags, Group, Refusal, error_with_argument, supported_command};
use super::parse::Arguments;
use super::reply::Replies;
use crate::protocol::command::parse::{Call, Movable, SUPPORTED};
use crate::protocol::model::glob;

/// Answers `COMMAND`: every supported command in full.
pub(crate) fn reply_all(replies: &mut Replies) {
    replies.array(SUPPORTED.len());
    SUPPORTED.iter().for_each(|command| reply_info(command, replies));
}

/// Answers `COMMAND COUNT`.
pub(crate) fn reply_count(replies: &mut Replies) {
    replies.count(SUPPORTED.len());
}

/// Answers `COMMAND INFO [name ...]`.
pub(crate) fn reply_infos(names: Arguments<'_>, replies: &mut Replies) {
    if names.is_empty() {
        return reply_all(replies);
    }
    replies.array(names.len());
    for name in names.iter() {
        match supported_command(name) {
            Some(command) => reply_info(command, replies),
            None => replies.null(),
        }
    }
}

/// Answers `COMMAND DOCS [name ...]`. Unknown names are skipped, as in Redis.
pub(crate) fn reply_docs(names: Arguments<'_>, replies: &mut Replies) {
    if names.is_empty() {
        return reply_docs_of(SUPPORTED.iter(), replies);
    }
    reply_docs_of(names.iter().filter_map(supported_command), replies);
}

/// Answers `COMMAND LIST [FILTERBY ...]`; `arguments` are what follows `LIST`.
pub(crate) fn reply_list(arguments: Arguments<'_>, replies: &mut Replies) {
    if arguments.is_empty() {
        return reply_names(|_| true, replies);
    }
    let filter = arguments.at(1).to_ascii_lowercase();
    let value = arguments.at(2);
    if arguments.len() != 3 || !arguments.at(0).eq_ignore_ascii_case(b"filterby") {
        return replies.error("ERR syntax error");
    }
    match filter.as_slice() {
        b"module" => reply_names(|_| false, replies),
        b"aclcat" => {
            // Skip the `@` that begins each category.
            let wanted = |category: &str| category.as_bytes()[1..].eq_ignore_ascii_case(value);
            reply_names(|command| command.categories().any(wanted), replies);
        }
        b"pattern" => {
            let pattern = value.to_ascii_lowercase();
            reply_names(|command| glob::matches(&pattern, command.name.as_bytes()), replies);
        }
        _ => replies.error("ERR syntax error"),
    }
}

/// Answers `COMMAND GETKEYS full-command`; `arguments` are the full command.
pub(crate) fn reply_keys(arguments: Arguments<'_>, replies: &mut Replies) {
    let call = match Call::new(arguments) {
        Ok(call) => call,
        Err(Refusal::Arity(_)) => {
            return replies.error("ERR Invalid number of arguments specified for command");
        }
        Err(_) => return replies.error("ERR Invalid command specified"),
    };
    match call.keys() {
        None => replies.error("ERR Invalid arguments specified for command"),
        Some(keys) if keys.len() == 0 || names_channels(call.command) => {
            replies.error("ERR The command has no key arguments")
        }
        Some(keys) => {
            replies.array(keys.len());
            keys.for_each(|key| replies.bulk(key));
        }
    }
}

/// The group that `COMMAND DOCS` puts a command in.
pub(super) fn docs_group(command: &Command) -> &'static str {
    command.group_name.unwrap_or(match command.group {
        Group::Bits => "bitmap",
        Group::Connection => "connection",
        Group::Generic => "generic",
        Group::Server => "server",
        Group::Text => "string",
        Group::Hash => "hash",
        Group::List => "list",
        Group::Own => "quorumor",
        Group::Pubsub => "pubsub",
        Group::Set => "set",
        Group::Sorted => "sorted-set",
        Group::Together => "transactions",
    })
}

/// Answers the `HELP` of a container command, such as `CLIENT`, by listing its subcommands.
pub(crate) fn reply_help(container: &str, replies: &mut Replies) {
    let subcommands =
        supported_command(container.as_bytes()).map_or(&[][..], |command| command.subcommands);
    let name = container.to_ascii_uppercase();
    replies.array(1 + 2 * subcommands.len());
    replies.simple(&format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for command in subcommands {
        let line = format!("{} {}", command.short_name().to_ascii_uppercase(), command.usage);
        replies.simple(line.trim_end());
        replies.simple(&format!("    {}", command.summary));
    }
}

/// Answers `ACL CAT [category]`: the categories of the supported commands, or the commands in one category.
pub(crate) fn reply_categories(wanted: Arguments<'_>, replies: &mut Replies) {
    let categories: BTreeSet<&str> = SUPPORTED
        .iter()
        .flat_map(Command::categories)
        .map(|it| it.trim_start_matches('@'))
        .collect();
    let Some(name) = wanted.get(0) else {
        replies.array(categories.len());
        return categories.into_iter().for_each(|category| replies.bulk(category));
    };
    match categories.into_iter().find(|it| it.as_bytes().eq_ignore_ascii_case(name)) {
        Some(known) => {
            let is_in_category = |command: &Command| {
                command.categories().any(|category| category.trim_start_matches('@') == known)
            };
            reply_names(is_in_category, replies);
        }
        None => replies.error(error_with_argument("ERR Unknown category", name)),
    }
}

/// Writes the names of the commands and subcommands that `wanted` selects.
fn reply_names(wanted: impl Fn(&Command) -> bool, replies: &mut Replies) {
    let all =
        SUPPORTED.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands));
    let names: Vec<&str> = all.filter(|&command| wanted(command)).map(|it| it.name).collect();
    replies.array(names.len());
    names.iter().for_each(|name| replies.bulk(name));
}

/// Writes the ten elements with which Redis 7 describes a command.
fn reply_info(command: &Command, replies: &mut Replies) {
    let (first, last, step) = command.keys;
    replies.array(10);
    replies.bulk(command.name);
    replies.integer(i64::from(command.arity));
    reply_string_set(command.flags.names(), replies);
    replies.integer(i64::from(first));
    replies.integer(i64::from(last));
    replies.integer(i64::from(step));
    reply_string_set(command.categories(), replies);
    // Hints for cluster clients: none.
    replies.array(0);
    reply_key_specs(command, replies);
    replies.array(command.subcommands.len());
    command.subcommands.iter().for_each(|sub| reply_info(sub, replies));
}

/// Whether the command's key positions hold shard channels, which clients route like keys.
fn names_channels(command: &Command) -> bool {
    command.flags.has(Flags::PUBSUB)
}

/// Writes Redis 7 key specifications for what [`Call::key_positions`] finds: one for the fixed keys, and one for the
/// movable keys.
fn reply_key_specs(command: &Command, replies: &mut Replies) {
    let (first, last, step) = command.keys;
    let fixed = (first > 0).then(|| {
        // A negative `lastkey` counts from the end of the arguments. Any other counts from the first key.
        let last = if last < 0 { last } else { last - first };
        (BeginSearch::Index(first.into()), FindKeys::Range { last, step, limit: 0 })
    });
    let movable = command.movable_keys.map(|movable| match movable {
        Movable::Counted(index) => (BeginSearch::Index(index as i64), FindKeys::Counted),
        Movable::ScriptKeys => (BeginSearch::Index(2), FindKeys::Counted),
        // The shortest call ends with `STREAMS key id`, so the keyword comes no earlier than there.
        Movable::Streams => (
            BeginSearch::Keyword { keyword: "STREAMS", from: command.arity.abs() - 3 },
            FindKeys::Range { last: -1, step: 1, limit: 2 },
        ),
        Movable::SortDestination => (BeginSearch::Unknown, FindKeys::Unknown),
    });
    // These flags are the broadest access that the command could need. Redis reports narrower ones.
    let access: &[&str] = if names_channels(command) {
        &["not_key"]
    } else if command.may_write() {
        &["RW", "access", "update"]
    } else {
        &["RO", "access"]
    };
    let specs = fixed.into_iter().chain(movable);
    replies.array(specs.clone().count());
    for (begin_search, find_keys) in specs {
        replies.map(3);
        replies.bulk("flags");
        reply_string_set(access.iter().copied(), replies);
        replies.bulk("begin_search");
        begin_search.reply(replies);
        replies.bulk("find_keys");
        find_keys.reply(replies);
    }
}

/// The first step of a key specification: at which argument a client starts.
#[derive(Clone, Copy)]
enum BeginSearch {
    Index(i64),
    /// After the first `keyword` at index `from` or later.
    Keyword {
        keyword: &'static str,
        from: i16,
    },
    /// The client must ask `COMMAND GETKEYS`.
    Unknown,
}

impl BeginSearch {
    fn reply(self, replies: &mut Replies) {
        match self {
            Self::Index(index) => reply_step("index", None, &[("index", index)], replies),
            Self::Keyword { keyword, from } => {
                reply_step("keyword", Some(keyword), &[("startfrom", from.into())], replies);
            }
            Self::Unknown => reply_step("unknown", None, &[], replies),
        }
    }
}

/// The second step of a key specification: which arguments from there on are keys.
#[derive(Clone, Copy)]
enum FindKeys {
    /// Every `step`th up to `last`. With a `limit` of 2, only the first half of the remaining arguments counts.
    Range {
        last: i16,
        step: i16,
        limit: i16,
    },
    /// The first argument says how many keys follow it.
    Counted,
    Unknown,
}

impl FindKeys {
    fn reply(self, replies: &mut Replies) {
        let (kind, numbers): (_, &[_]) = match self {
            Self::Range { last, step, limit } => (
                "range",
                &[("lastkey", last.into()), ("keystep", step.into()), ("limit", limit.into())],
            ),
            Self::Counted => ("keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)]),
            Self::Unknown => ("unknown", &[]),
        };
        reply_step(kind, None, numbers, replies);
    }
}

/// Writes one step of a key specification.
fn reply_step(kind: &str, keyword: Option<&str>, numbers: &[(&str, i64)], replies: &mut Replies) {
    replies.map(2);
    replies.bulk("type");
    replies.bulk(kind);
    replies.bulk("spec");
    replies.map(usize::from(keyword.is_some()) + numbers.len());
    if let Some(keyword) = keyword {
        replies.bulk("keyword");
        replies.bulk(keyword);
    }
    for &(name, number) in numbers {
        replies.bulk(name);
        replies.integer(number);
    }
}

fn reply_docs_of<'a>(commands: impl Iterator<Item = &'a Command> + Clone, replies: &mut Replies) {
    replies.map(commands.clone().count());
    for command in commands {
        let has_subcommands = !command.subcommands.is_empty();
        let arguments = split_usage(command.usage);
        replies.bulk(command.name);
        replies.map(3 + usize::from(has_subcommands) + usize::from(!arguments.is_empty()));
        replies.bulk("summary");
        replies.bulk(command.summary);
        replies.bulk("since");
        replies.bulk(command.since);
        replies.bulk("group");
        replies.bulk(docs_group(command));
        if !arguments.is_empty() {
            replies.bulk("arguments");
            replies.array(arguments.len());
            arguments.into_iter().for_each(|argument| reply_argument(argument, replies));
        }
        if has_subcommands {
            replies.bulk("subcommands");
            reply_docs_of(command.subcommands.iter(), replies);
        }
    }
}

/// Writes one argument of a usage string for `COMMAND DOCS`. An argument in square brackets is optional.
fn reply_argument(argument: &str, replies: &mut Replies) {
    let optional_name = argument.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    replies.map(if optional_name.is_some() { 3 } else { 2 });
    replies.bulk("name");
    replies.bulk(optional_name.unwrap_or(argument));
    replies.bulk("type");
    replies.bulk("string");
    if optional_name.is_some() {
        replies.bulk("flags");
        replies.array(1);
        replies.simple("optional");
    }
}

/// Splits a usage string into arguments. A group in brackets or parentheses counts as one.
fn split_usage(usage: &str) -> Vec<&str> {
    let mut depth = 0;
    let split = usage.split(|letter| {
        depth += i32::from(matches!(letter, '[' | '(')) - i32::from(matches!(letter, ']' | ')'));
        letter == ' ' && depth == 0
    });
    split.filter(|argument| !argument.is_empty()).collect()
}

fn reply_string_set<'a>(strings: impl Iterator<Item = &'a str> + Clone, replies: &mut Replies) {
    replies.set(strings.clone().count());
    strings.for_each(|string| replies.simple(string));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::resp::parse::tests::first_request;
    use crate::api::resp::reply::Protocol;

    /// Returns the reply of `describe` to the arguments in `line`, with spaces for line ends.
    fn reply_to(line: &str, describe: impl Fn(Arguments<'_>, &mut Replies)) -> String {
        let request = first_request(format!("x {line}\n").as_bytes());
        let mut replies = Replies::new(Vec::new(), Protocol::Resp3);
        describe(request.arguments().skip(1), &mut replies);
        String::from_utf8(replies.into_buffer()).unwrap().replace("\r\n", " ")
    }

    /// `COMMAND GETKEYS` finds the keys at the positions that the command table gives.
    #[test]
    fn getkeys_returns_the_keys_of_a_command() {
        for (line, expected) in [
            ("get a", "*1 $1 a "),
            ("mset a 1 b 2 c 3", "*3 $1 a $1 b $1 c "),
            ("DEL a b", "*2 $1 a $1 b "),
            ("memory usage k", "*1 $1 k "),
            ("sintercard 2 a b limit 1", "*2 $1 a $1 b "),
            ("lmpop 1 a left", "*1 $1 a "),
            ("lmpop 3 a left", "-ERR Invalid arguments specified for command "),
            ("lmpop x a left", "-ERR Invalid arguments specified for command "),
            ("ping x", "-ERR The command has no key arguments "),
            ("get a b", "-ERR Invalid number of arguments specified for command "),
            ("nosuch a", "-ERR Invalid command specified "),
        ] {
            assert_eq!(reply_to(line, reply_keys), expected, "{line}");
        }
    }

    /// `COMMAND INFO` and `COMMAND DOCS` use the reply shapes of Redis 7.
    #[test]
    fn info_and_docs_have_redis_shapes() {
        assert_eq!(
            reply_to("GET nosuch", reply_infos),
            "*2 *10 $3 get :2 ~2 +readonly +fast :1 :1 :1 ~3 +@string +@read +@fast *0 *1 %3 $5 flags \
             ~2 +RO +access $12 begin_search %2 $4 type $5 index $4 spec %1 $5 index :1 $9 find_keys %2 \
             $4 type $5 range $4 spec %3 $7 lastkey :0 $7 keystep :1 $5 limit :0 *0 _ "
        );
        assert_eq!(
            reply_to("strlen nosuch", reply_docs),
            "%1 $6 strlen %4 $7 summary $30 Returns the length of a value. $5 since $5 2.2.0 $5 group \
             $6 string $9 arguments *1 %2 $4 name $3 key $4 type $6 string "
        );
        let arguments = "key [count [WITHVALUES]] (ON|OFF) [ID id ...]";
        let expected = ["key", "[count [WITHVALUES]]", "(ON|OFF)", "[ID id ...]"];
        assert_eq!(split_usage(arguments), expected);
    }

    /// `COMMAND LIST` filters by pattern, category and module.
    #[test]
    fn list_applies_its_filters() {
        let list = |line: &str| reply_to(line, reply_list);
        assert_eq!(list("filterby pattern ?get"), "*2 $4 mget $4 hget ");
        assert_eq!(list("FILTERBY pattern Client|I*"), "*2 $9 client|id $11 client|info ");
        assert!(list("filterby aclcat string").starts_with("*21 $3 get $3 set $4 mget $5 setex "));
        assert_eq!(list("filterby module any"), "*0 ");
        assert_eq!(list("filterby other x"), "-ERR syntax error ");
        assert_eq!(list("filterby"), "-ERR syntax error ");
        assert!(list("").contains(" $9 client|id "));
    }

    /// The `COMMAND` replies for all commands are well-formed, including their element counts.
    #[test]
    fn all_command_replies_are_well_formed() {
        for (line, describe) in [
            ("", reply_infos as fn(Arguments<'_>, &mut Replies)),
            ("", reply_docs),
            ("", reply_list),
        ] {
            let text = reply_to(line, describe);
            let mut tokens = text.split(' ').peekable();
            skip_reply(&mut tokens);
            assert_eq!(tokens.next(), Some(""), "nothing is left over");
        }
    }

    /// Consumes one reply from space-separated tokens, and checks its lengths. A bulk string that contains spaces spans
    /// several tokens.
    fn skip_reply<'a>(tokens: &mut std::iter::Peekable<impl Iterator<Item = &'a str>>) {
        let head = tokens.next().unwrap();
        let (kind, rest) = head.split_at(1);
        match kind {
            "*" | "~" => (0..rest.parse().unwrap()).for_each(|_: usize| skip_reply(tokens)),
            "%" => (0..2 * rest.parse::<usize>().unwrap()).for_each(|_| skip_reply(tokens)),
            "$" => {
                let mut length = tokens.next().unwrap().len();
                while length < rest.parse().unwrap() {
                    length += 1 + tokens.next().unwrap().len();
                }
                assert_eq!(length, rest.parse::<usize>().unwrap());
            }
            "+" | ":" => {}
            other => panic!("{other}{rest} is no reply expected here"),
        }
    }
}
