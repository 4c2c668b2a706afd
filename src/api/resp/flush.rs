//! `FLUSHALL ASYNC` and `FLUSHDB ASYNC`: delete in slices, so that other clients are served meanwhile.
//!
//! The ordinary flush follows the slices. It finds few keys, and guarantees that none outlives the command, even if a
//! failover has changed the order of the scan.

use std::time::Duration;

use async_std::task;

use super::blocking::Blocking;
use super::command::Command;
use super::parse::Arguments;
use crate::protocol::boundary::Reply;
use crate::protocol::command::direct::Words;
use crate::protocol::command::task::{Context, Flush, Step};
use crate::protocol::model::database::Database;
use crate::protocol::operation::{Answer, Keys, Operation, Word};
use crate::server::Node;

/// The keys of one slice: under a millisecond of work.
const SLICE_KEYS: u64 = 512;

/// The pause after a slice. The shard's lock is not fair, so without it a waiting thread might not get its turn.
const SLICE_PAUSE: Duration = Duration::from_micros(100);

#[inline]
pub(super) fn is_async(command: &Command, arguments: Arguments<'_>) -> bool {
    matches!(command.name, "flushall" | "flushdb")
        && arguments.iter().skip(1).any(|word| word.eq_ignore_ascii_case(b"async"))
}

pub(super) async fn finish(client: &Blocking, node: &Node, which: Flush) -> Reply {
    let only = if let Flush::Only(database) = which { Some(database) } else { None };
    let mut last = None;
    for database in Database::all().filter(|it| only.is_none_or(|only| only == *it)) {
        let context = Context { database, ..Context::default() };
        let mut ask = async |keys: Keys<'_>| {
            let step = Step::Operation(Operation::Keys(keys));
            let Reply::Operated { answer, written } = client.ask(node, context, step).await else {
                return None;
            };
            last = written.or(last);
            Some(answer)
        };
        let mut cursor = matches!(ask(Keys::Size).await, Some(Answer::Integer(1..))).then_some(0);
        // What fails here is left to the ordinary flush, which reports it.
        while let Some(from) = cursor {
            let page =
                ask(Keys::Scan { cursor: from, count: SLICE_KEYS, pattern: None, kind: None })
                    .await;
            let Some((next, names)) = page.as_ref().and_then(parse_page) else { break };
            if !names.is_empty()
                && !matches!(ask(Keys::Delete(names)).await, Some(Answer::Integer(_)))
            {
                break;
            }
            cursor = Some(next).filter(|next| *next != 0);
            task::sleep(SLICE_PAUSE).await;
        }
    }
    let step = match only {
        Some(_) => Step::Command(Words(vec![Word(b"flushdb")])),
        None => Step::Operation(Operation::Keys(Keys::Flush)),
    };
    let context = Context { database: only.unwrap_or_default(), ..Context::default() };
    match client.ask(node, context, step).await {
        Reply::Operated { answer, written } => {
            Reply::Operated { answer, written: written.or(last) }
        }
        refused => refused,
    }
}

/// The next cursor and the names in an answer to `SCAN`.
fn parse_page(page: &Answer) -> Option<(u64, Vec<Word<'_>>)> {
    let Answer::Array(parts) = page else { return None };
    let [Answer::Bulk(cursor), Answer::Array(names)] = &parts[..] else { return None };
    let names = names
        .iter()
        .filter_map(|name| if let Answer::Bulk(name) = name { Some(Word(name)) } else { None });
    Some((str::from_utf8(cursor).ok()?.parse().ok()?, names.collect()))
}
