//! `FLUSHALL ASYNC` and `FLUSHDB ASYNC` in eventual mode: delete in slices, so that other clients are served meanwhile.
//!
//! Strong mode does not use this. There a flush is one log entry, because slices would not be linearizable.

use std::time::Duration;

use async_std::task;

use super::blocking::Blocking;
use super::command::Command;
use super::parse::Arguments;
use crate::protocol::boundary::Reply;
use crate::protocol::command::task::{Context, Flush, Step};
use crate::protocol::model::database::Database;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::operation::{Answer, Keys, Operation, Word};
use crate::server::Node;

/// The keys of one slice: under a millisecond of work.
const SLICE_KEYS: u64 = 512;

/// The pause after a slice. The shard's lock is not fair, so without it a waiting thread might not get its turn.
const SLICE_PAUSE: Duration = Duration::from_micros(100);

const INTERRUPTED: &str =
    "ERR the flush was interrupted, and may have deleted only a part of the keys; send it again";

/// A flush under way.
struct Slices {
    client: Blocking,
    node: Node,
    /// Whether a delete has been sent. A refusal must not say then that nothing was changed.
    has_begun: bool,
    written: Option<(Stamp, Dot)>,
}

#[inline]
pub(super) fn is_async(command: &Command, arguments: Arguments<'_>) -> bool {
    matches!(command.name, "flushall" | "flushdb")
        && arguments.iter().count() == 2
        && arguments.at(1).eq_ignore_ascii_case(b"async")
}

/// Runs a flush to its end, even if the client leaves and this future is dropped.
pub(super) async fn finish(client: Blocking, node: Node, which: Flush) -> Reply {
    let mut slices = Slices { client, node, has_begun: false, written: None };
    task::spawn(async move {
        for database in
            Database::all().filter(|it| which == Flush::All || which == Flush::Only(*it))
        {
            match slices.empty(database).await {
                Ok(()) => {}
                Err(_) if slices.has_begun => {
                    return slices.reply(Answer::Misread(INTERRUPTED.into()));
                }
                Err(refusal) => return *refusal,
            }
        }
        slices.reply(Answer::Ok)
    })
    .await
}

impl Slices {
    async fn empty(&mut self, database: Database) -> Result<(), Box<Reply>> {
        let mut cursor = (self.ask(database, Keys::Size).await? != Answer::Integer(0)).then_some(0);
        while let Some(from) = cursor {
            let scan = Keys::Scan { cursor: from, count: SLICE_KEYS, pattern: None, kind: None };
            let page = self.ask(database, scan).await?;
            let (next, names) =
                parse_page(&page).ok_or_else(|| Box::new(self.reply(page.clone())))?;
            if !names.is_empty() {
                self.has_begun = true;
                self.ask(database, Keys::Delete(names)).await?;
            }
            cursor = Some(next).filter(|next| *next != 0);
            task::sleep(SLICE_PAUSE).await;
        }
        Ok(())
    }

    async fn ask(&mut self, database: Database, keys: Keys<'_>) -> Result<Answer, Box<Reply>> {
        let (context, step) =
            (Context { database, ..Context::default() }, Step::Operation(Operation::Keys(keys)));
        match self.client.ask(&self.node, context, step).await {
            Reply::Operated {
                answer: answer @ (Answer::Integer(_) | Answer::Array(_)),
                written,
            } => {
                self.written = written.or(self.written);
                Ok(answer)
            }
            refusal => Err(Box::new(refusal)),
        }
    }

    fn reply(&self, answer: Answer) -> Reply {
        Reply::Operated { answer, written: self.written }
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
