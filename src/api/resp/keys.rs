//! The commands about keys and their values.
//!
//! Reads go past the shard, straight from the map into the reply. The first write of a batch enters
//! the shard, once; everything else of the batch that needs it, whichever client's it is, uses the same
//! entry, and the pushes to peers leave together, with the batch or a moment later. A read that follows a
//! write in one pipeline sees it, since the write is done by then.

use std::time::{Duration, Instant};

use super::parse::Arguments;
use super::reply::Replies;
use crate::protocol::boundary::Reply;
use crate::protocol::cell::{KEY_BYTES_MAX, WRITE_BYTES_MAX};
use crate::protocol::glob;
use crate::protocol::message::Published;
use crate::protocol::model::database::Database;
use crate::protocol::operation::{ANSWER_BYTES_MAX, Answer, Mode, Refused, SCANNED_MAX};
use crate::protocol::stamp::{Dot, Stamp};
use crate::protocol::store::Text;
use crate::protocol::time::WallTime;
use crate::server::partition::Requests;
use crate::server::{Entered, Node, Position};

/// After this many commands a batch leaves the shard for a moment: some tenths of a millisecond.
const BATCH_COMMANDS_MAX: u64 = 512;

/// After this time a batch leaves the shard for a moment, so that gossip gets in.
const BATCH_TIME_MAX: Duration = Duration::from_micros(500);

/// The way into the shard of one batch, of many clients' requests; made when it is first needed.
pub(super) struct Batch<'a> {
    pub(super) node: &'a Node,
    entered: Option<Entered<'a>>,
    waits: Option<Position>,
    /// The time of the batch, by which deadlines are judged.
    pub(super) now: WallTime,
    /// How often the shard was used.
    uses: u64,
    /// How many commands were executed since it was left.
    commands: u64,
    /// How often it was left.
    stays: u64,
    entered_at: Option<Instant>,
    /// What the clients of this batch publish.
    pub(super) published: Vec<Published>,
    /// What they ask of the shards of a partitioned cluster; it is sent when the batch ends.
    pub(super) routed: Option<Requests<'a>>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(node: &'a Node) -> Self {
        let now = node.wall();
        Self {
            node,
            entered: None,
            waits: None,
            now,
            uses: 0,
            commands: 0,
            stays: 0,
            entered_at: None,
            published: Vec::new(),
            routed: node.requests(),
        }
    }

    /// How writes are ordered.
    pub(super) fn mode(&self) -> Mode {
        self.node.mode()
    }

    /// Whether the node answers at once, by itself alone.
    #[inline]
    pub(super) fn is_direct(&self) -> bool {
        self.node.is_direct()
    }

    /// The error for a write that was just refused for lack of memory.
    pub(super) fn out_of_memory(&self) -> String {
        match self.entered.as_ref().and_then(|entered| entered.shard().memory_advice()) {
            Some(advice) => format!("{OOM} {advice}"),
            None => OOM.to_owned(),
        }
    }

    /// What decides what is random in one operation.
    pub(super) fn dice(&self) -> u64 {
        self.node.dice()
    }

    /// How often the shard was used so far: who sees no more than before has nothing to wait for.
    pub(super) fn uses(&self) -> u64 {
        self.uses
    }

    /// In which stay in the shard the batch is: what is handed to the replicated log in one stays together.
    pub(super) fn stay(&self) -> u64 {
        self.stays
    }

    /// Counts commands, and leaves the shard for a moment after many; not if the replicated log has to keep them in
    /// their order.
    #[inline]
    pub(super) fn count(&mut self, commands: u64) {
        self.commands += commands;
        if self.commands >= BATCH_COMMANDS_MAX && self.is_direct() {
            self.leave();
        }
    }

    /// Leaves the shard for a moment if it has been held for long.
    pub(super) fn breathe(&mut self) {
        if self.entered_at.is_some_and(|at| at.elapsed() >= BATCH_TIME_MAX) {
            self.leave();
        }
    }

    /// Leaves the shard, so that others get in.
    pub(super) fn leave(&mut self) {
        self.commands = 0;
        self.entered_at = None;
        if let Some(entered) = self.entered.take() {
            self.stays += 1;
            self.waits = entered.finish().max(self.waits);
        }
    }

    /// Ends the batch; its answers must not be given before the journal is durable up to there.
    pub(super) fn finish(mut self) -> Option<Position> {
        self.leave();
        self.routed.into_iter().for_each(Requests::submit);
        self.waits
    }

    #[inline]
    pub(super) fn enter(&mut self) -> &mut Entered<'a> {
        self.uses += 1;
        self.entered.get_or_insert_with(|| {
            self.entered_at = Some(Instant::now());
            let mut entered = self.node.enter();
            entered.comes_back();
            entered
        })
    }
}

/// What Redis says when it may use no more memory.
pub(super) const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The dot of a write and its answer, or nothing if it was refused and that has been answered.
#[inline]
pub(super) fn outcome(
    batch: &Batch<'_>,
    reply: Reply,
    replies: &mut Replies,
) -> Option<(Option<(Stamp, Dot)>, Answer)> {
    match reply {
        Reply::Operated { written, answer } => Some((written, answer)),
        Reply::Written { stamp, dot, .. } => Some((Some((stamp, dot)), Answer::Ok)),
        Reply::Nothing => Some((None, Answer::Ok)),
        Reply::TooLarge => {
            let value_bytes_max = batch.node.config().value_bytes_max;
            replies.error(format!(
                "ERR too large: the limit is {KEY_BYTES_MAX} bytes for a key, {value_bytes_max} \
                 for a value and {WRITE_BYTES_MAX} for one write"
            ));
            None
        }
        Reply::Reserved => {
            replies.error(Refused::Reserved.to_string());
            None
        }
        Reply::OutOfMemory => {
            replies.error(batch.out_of_memory());
            None
        }
        Reply::Unwritable => {
            let why = batch.node.refuses_writes().unwrap_or_default();
            replies.error(format!("MISCONF writes are refused, reads continue: {why}"));
            None
        }
        Reply::Refused(refusal) => {
            replies.error(refusal.to_string());
            None
        }
        Reply::Exhausted
        | Reply::Switched(_)
        | Reply::Answer { .. }
        | Reply::Unknown
        | Reply::Begun => {
            replies.error("ERR this node has used up its sequence numbers and refuses writes");
            None
        }
    }
}

/// `GET key`.
#[inline]
pub(super) fn get(batch: &Batch<'_>, arguments: Arguments<'_>, replies: &mut Replies) {
    let key = arguments.at(1);
    let start = replies.len();
    batch.node.read(|reader| {
        replies.truncate(start);
        reader.text(key, batch.now, |text| match text {
            Text::Is(value) => replies.bulk(value),
            Text::Nothing => replies.null(),
            Text::Another => replies.error(Refused::WrongKind.to_string()),
        });
    });
}

/// `MGET key [key ...]`; what is no string reads as nothing.
pub(super) fn mget(batch: &Batch<'_>, arguments: Arguments<'_>, replies: &mut Replies) {
    let start = replies.len();
    let fits = batch.node.read(|reader| {
        replies.truncate(start);
        replies.array(arguments.len() - 1);
        arguments.skip(1).iter().all(|key| {
            reader.string(key, batch.now, |value| replies.bulk_or_null(value));
            replies.len() - start <= ANSWER_BYTES_MAX
        })
    });
    if !fits {
        replies.truncate(start);
        replies.error(Refused::TooMuch.to_string());
    }
}

/// `SET key value`, without options; the dot of the write, if there was one.
#[inline]
pub(super) fn set(
    batch: &mut Batch<'_>,
    arguments: Arguments<'_>,
    replies: &mut Replies,
) -> Option<(Stamp, Dot)> {
    let reply = batch.enter().set(arguments.at(1), arguments.at(2));
    let (written, answer) = outcome(batch, reply, replies)?;
    answer.write(replies);
    written
}

/// `KEYS pattern`. Leaves the shard from time to time, so it is no snapshot: like `SCAN`, it tells
/// every key that is there from beginning to end.
pub(super) fn keys(
    batch: &mut Batch<'_>,
    database: Database,
    pattern: &[u8],
    replies: &mut Replies,
) {
    let mut keys = Found::new(database, pattern);
    let mut cursor = 0;
    loop {
        let now = batch.now;
        cursor = batch.enter().scan(cursor, SCANNED_MAX, now, |key, _| keys.take(key));
        batch.leave();
        if keys.bytes.len() > ANSWER_BYTES_MAX {
            return replies.error(Refused::TooMuch.to_string());
        }
        if cursor == 0 {
            return keys.reply(replies);
        }
    }
}

/// Keys gathered under the shard's lock, whose number is not known before the last.
struct Found<'a> {
    database: Database,
    pattern: Option<&'a [u8]>,
    bytes: Replies,
    count: usize,
}

impl<'a> Found<'a> {
    /// No keys yet.
    fn new(database: Database, pattern: &'a [u8]) -> Self {
        // A pattern that matches everything need not be tried.
        let pattern = Some(pattern).filter(|pattern| *pattern != b"*");
        Self { database, pattern, bytes: Replies::default(), count: 0 }
    }

    fn take(&mut self, key: &[u8]) {
        let (database, key) = Database::split(key);
        if database == self.database
            && self.pattern.is_none_or(|pattern| glob::matches(pattern, key))
        {
            self.bytes.bulk(key);
            self.count += 1;
        }
    }

    fn reply(&self, replies: &mut Replies) {
        replies.array(self.count);
        replies.append(&self.bytes);
    }
}
