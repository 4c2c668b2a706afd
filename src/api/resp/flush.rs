//! `FLUSHALL ASYNC` and `FLUSHDB ASYNC` in eventual mode: delete in slices, so that other clients are served meanwhile.
//!
//! Strong mode does not use this. There one log entry hides all keys, because slices would not be linearizable.

use std::time::Duration;

use async_std::task;

use super::blocking::Blocking;
use crate::protocol::boundary::Reply;
use crate::protocol::command::flush::Flush;
use crate::protocol::command::task::{Context, Step};
use crate::protocol::model::database::Database;
use crate::protocol::model::stamp::{Dot, Stamp};
use crate::protocol::operation::{Answer, Keys, Mode, Operation, Word};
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
    /// The last delete. After one, a refusal must not say that nothing was changed.
    written: Option<(Stamp, Dot)>,
}

/// Runs a flush to its end, even if the client leaves and this future is dropped.
pub(super) async fn finish(client: Blocking, node: Node, which: Flush) -> Reply {
    let mut slices = Slices { client, node, written: None };
    task::spawn(async move {
        match slices.run(which).await {
            Ok(()) => slices.reply(Answer::Ok),
            Err(_) if slices.written.is_some() => slices.reply(Answer::Misread(INTERRUPTED.into())),
            Err(refusal) => *refusal,
        }
    })
    .await
}

impl Slices {
    async fn run(&mut self, which: Flush) -> Result<(), Box<Reply>> {
        for database in which.databases() {
            let size = self.ask(database, Keys::Size).await?;
            let mut cursor = (size != Answer::Integer(0)).then_some(0);
            while let Some(from) = cursor {
                if self.node.mode() == Mode::Strong {
                    // The mode was switched meanwhile, so the rest goes in one step.
                    let rest = Step::Flush { is_all: which == Flush::All };
                    return self.submit(database, rest).await.map(drop);
                }
                cursor = self.delete_slice(database, from).await?;
                task::sleep(SLICE_PAUSE).await;
            }
        }
        Ok(())
    }

    /// Returns the cursor of the next slice.
    async fn delete_slice(
        &mut self,
        database: Database,
        cursor: u64,
    ) -> Result<Option<u64>, Box<Reply>> {
        let scan = Keys::Scan { cursor, count: SLICE_KEYS, pattern: None, kind: None };
        let page = self.ask(database, scan).await?;
        let (next, names) = parse_page(&page).ok_or_else(|| Box::new(self.reply(page.clone())))?;
        if !names.is_empty() {
            self.ask(database, Keys::Delete(names)).await?;
        }
        Ok(Some(next).filter(|next| *next != 0))
    }

    async fn ask(&mut self, database: Database, keys: Keys<'_>) -> Result<Answer, Box<Reply>> {
        self.submit(database, Step::Operation(Operation::Keys(keys))).await
    }

    async fn submit(&mut self, database: Database, step: Step<'_>) -> Result<Answer, Box<Reply>> {
        match self.client.ask(&self.node, Context { database, ..Context::default() }, step).await {
            Reply::Operated {
                answer: answer @ (Answer::Ok | Answer::Integer(_) | Answer::Array(_)),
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
