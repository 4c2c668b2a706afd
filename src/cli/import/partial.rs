//! Tracks the large keys that an import writes a page of elements at a time, and that an interruption can leave
//! incomplete.
//!
//! The import copies keys from a *source* server to a *target* server. While it writes a large key, the key is
//! *marked*: the hash `UNFINISHED_KEY` at the target lists it, so that a later run can complete it.
//!
//! Clients can write to a marked key at any time, and with `--existing skip` the import must keep their writes. A later
//! run therefore resumes a key only if all its elements are also in the source's key (`is_subset`). And `PageWriter`
//! stops writing to a key as soon as another client has written to it.

use redis::{Arg, Cmd, Value, cmd};

use super::connection::{CommandExecutor, Error, Replies, Side, command};
use super::key::{Key, Kind, PAGE_BYTES};
use super::stream;

/// The target key whose fields are the names of the partly written keys of its database.
pub(super) const UNFINISHED_KEY: &str = "quorumor:import:unfinished";

/// The names of the partly written keys.
pub(super) fn marked_keys(target: &mut dyn CommandExecutor) -> Result<Vec<Vec<u8>>, Error> {
    target.query(&command("HKEYS", UNFINISHED_KEY))
}

pub(super) fn mark(target: &mut dyn CommandExecutor, name: &[u8]) -> Result<(), Error> {
    target.execute(&[command("HSET", (UNFINISHED_KEY, name, ""))])
}

pub(super) fn unmark(target: &mut dyn CommandExecutor, name: &[u8]) -> Result<(), Error> {
    target.execute(&[command("HDEL", (UNFINISHED_KEY, name))])
}

/// Deletes the *drafts* that an interrupted run has left in the selected database. A draft is a key that is built under
/// a temporary name, which begins with `UNFINISHED_KEY`. Drafts are marked like other incomplete keys.
pub(super) fn discard_drafts(target: &mut dyn CommandExecutor) -> Result<(), Error> {
    // Up to 0.6.0, `UNFINISHED_KEY` was a string with one name. Convert such a string into the hash.
    if let Ok(Some(name)) = target.query::<Option<Vec<u8>>>(&command("GET", UNFINISHED_KEY)) {
        let convert = [command("DEL", UNFINISHED_KEY), command("HSET", (UNFINISHED_KEY, name, ""))];
        target.transact(&convert)?;
    }
    for draft in marked_keys(target)?.iter().filter(|it| it.starts_with(UNFINISHED_KEY.as_bytes()))
    {
        target.execute(&[command("DEL", draft)])?;
        unmark(target, draft)?;
    }
    Ok(())
}

/// Whether all `target_length` elements of the target's key are also in the source's key. Both keys must have the same
/// type.
pub(super) fn is_subset(
    key: &Key,
    target_length: usize,
    source: &mut dyn CommandExecutor,
    target: &mut dyn CommandExecutor,
) -> Result<bool, Error> {
    let (name, page_length) = (&key.name, key.elements_per_page());
    let (scan, lookup, items_per_element) = match key.kind {
        Kind::String => return Ok(false),
        Kind::Stream => return stream::is_subset(name, source, target),
        Kind::List => {
            for first in (0..target_length).step_by(page_length) {
                let read =
                    command("LRANGE", (name, first, target_length.min(first + page_length) - 1));
                if source.query::<Vec<Vec<u8>>>(&read)? != target.query::<Vec<Vec<u8>>>(&read)? {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
        Kind::Hash => ("HSCAN", "HGET", 2),
        Kind::Set => ("SSCAN", "SISMEMBER", 1),
        Kind::SortedSet => ("ZSCAN", "ZSCORE", 2),
    };
    // Scan the target's elements, and look each one up at the source.
    let mut cursor = 0_u64;
    loop {
        let (next, items): (u64, Vec<Vec<u8>>) =
            target.query(&command(scan, (name, cursor, "COUNT", page_length)))?;
        let elements = items.chunks_exact(items_per_element);
        let lookups: Vec<_> = elements.clone().map(|it| command(lookup, (name, &it[0]))).collect();
        let mut replies = source.pipeline(&lookups)?;
        for element in elements {
            let is_same = match (key.kind, element) {
                // Compare scores as numbers, because servers format them differently.
                (Kind::SortedSet, [_, score]) => {
                    let score = str::from_utf8(score).ok().and_then(|it| it.parse().ok());
                    replies.take::<Option<f64>>()? == score
                }
                (_, [_, value]) => replies.take::<Option<Vec<u8>>>()?.as_ref() == Some(value),
                // A set's member: the reply to `SISMEMBER`.
                _ => replies.take()?,
            };
            if !is_same {
                return Ok(false);
            }
        }
        cursor = next;
        if cursor == 0 {
            return Ok(true);
        }
    }
}

/// How the import detects that another client has written to a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeDetection {
    /// No detection is needed, because the import is to replace the key anyway, or builds it under a temporary name.
    None,
    /// By `WATCH`. `EXEC` ends a watch, so a client's write could slip in before the next `WATCH`. Such a write is
    /// detected by the key's length.
    Watch,
}

/// Wraps the target, and runs the commands for one key in transactions, each checked as its `ChangeDetection` says.
/// Once another client has written to the key, it runs no more and fails with [`Error::TargetChanged`].
pub(super) struct PageWriter<'a> {
    target: &'a mut dyn CommandExecutor,
    key: &'a Key,
    detection: ChangeDetection,
    /// The key's length after the last transaction, or the error that forbids further transactions.
    expected_length: Result<usize, Error>,
    has_written: bool,
}

impl<'a> PageWriter<'a> {
    /// Creates a writer for a key that has `target_length` elements. With [`ChangeDetection::Watch`], the caller must
    /// have watched the key since before it counted them.
    pub(super) fn new(
        target: &'a mut dyn CommandExecutor,
        key: &'a Key,
        detection: ChangeDetection,
        target_length: usize,
    ) -> Self {
        Self { target, key, detection, expected_length: Ok(target_length), has_written: false }
    }

    /// Whether a transaction has run.
    pub(super) fn has_written(&self) -> bool {
        self.has_written
    }

    /// Deletes the incomplete key.
    ///
    /// Under [`ChangeDetection::Watch`], clients' writes must survive. In eventual mode a client may have added an
    /// element at another node, which the target has not received yet, and a `DEL` could remove that too. So this
    /// removes only the elements that the target has, a page at a time.
    pub(super) fn roll_back(&mut self) -> Result<(), Error> {
        let (name, kind, page_length) =
            (self.key.target_name(), self.key.kind, self.key.elements_per_page());
        let delete = |executor: &mut dyn CommandExecutor| executor.execute(&[command("DEL", name)]);
        if self.detection != ChangeDetection::Watch {
            return delete(self);
        }
        // A stream exists even without entries, so it always reaches the `DEL` below.
        while self.expected_length.clone()? > 0 || kind == Kind::Stream {
            let remove = match kind {
                Kind::String | Kind::Stream => return delete(self),
                Kind::List => command("LTRIM", (name, page_length, -1)),
                Kind::Set => command("SPOP", (name, page_length)),
                Kind::SortedSet => command("ZREMRANGEBYRANK", (name, 0, page_length - 1)),
                Kind::Hash => {
                    let pick = command("HRANDFIELD", (name, page_length));
                    command("HDEL", (name, self.target.query::<Vec<Vec<u8>>>(&pick)?))
                }
            };
            let results = self.transact(&[remove, kind.length_command(name)])?;
            Replies::new(Side::Target, results).check_next(2)?;
        }
        Ok(())
    }

    /// Runs `commands` in one transaction, and returns their replies. The same pipeline then watches the key again and
    /// reads its length. If that differs from the length that the commands have produced, another client has written to
    /// the key.
    fn transact(&mut self, commands: &[Cmd]) -> Result<Vec<Value>, Error> {
        let mut expected_length = self.expected_length.clone()?;
        let read_length = self.key.kind.length_command(self.key.target_name());
        // Find out which length the commands produce. Reading it inside the transaction, after the writes, would double
        // the transaction's cost. So that is done only for a stream. For other types, `length_after` derives it from
        // the writes' replies.
        let recount = (self.key.kind == Kind::Stream).then(|| read_length.clone());
        let queued = [commands, recount.as_slice()].concat();
        let mut pipeline = [&[cmd("MULTI")], &queued[..], &[cmd("EXEC")]].concat();
        let watch = (self.detection == ChangeDetection::Watch)
            .then(|| command("WATCH", self.key.target_name()));
        let watch_reply_count = usize::from(watch.is_some());
        pipeline.extend(watch.into_iter().chain([read_length]));

        let mut replies = self.target.pipeline(&pipeline)?;
        let executed = replies.take_transaction(queued.len()).and_then(|results| {
            let mut results = results.ok_or(Error::TargetChanged)?;
            self.has_written = true;
            expected_length = queued.iter().zip(&results).fold(expected_length, length_after);
            results.truncate(commands.len());
            Ok(results)
        });
        let reported_length = replies.check_next(watch_reply_count).and_then(|()| replies.take());
        // An unexpected length or type means that another client has changed the key, so the next transaction fails.
        self.expected_length = match (&executed, reported_length) {
            _ if self.detection == ChangeDetection::None => Ok(expected_length),
            (Err(Error::TargetChanged), _) => Err(Error::TargetChanged),
            (_, Ok(current_length)) if expected_length == current_length => Ok(current_length),
            (_, Err(error)) if !error.is_wrong_type() => Err(error),
            _ => Err(Error::TargetChanged),
        };
        executed
    }
}

impl CommandExecutor for PageWriter<'_> {
    /// Splits the commands into transactions of about `PAGE_BYTES` each.
    fn pipeline(&mut self, commands: &[Cmd]) -> Result<Replies, Error> {
        let (mut results, mut first, mut bytes) = (Vec::new(), 0, 0);
        for (index, command) in commands.iter().enumerate() {
            bytes += command.get_packed_command().len();
            if bytes >= PAGE_BYTES || index + 1 == commands.len() {
                results.extend(self.transact(&commands[first..=index])?);
                (first, bytes) = (index + 1, 0);
            }
        }
        Ok(Replies::new(Side::Target, results))
    }
}

/// Returns a key's length after a command, from its reply. Some commands reply with the new length, and others with the
/// number of added elements.
fn length_after(before: usize, (command, reply): (&Cmd, &Value)) -> usize {
    let (Some(Arg::Simple(name)), Value::Int(count)) = (command.args_iter().next(), reply) else {
        return before;
    };
    match name {
        b"RPUSH" | b"LLEN" | b"HLEN" | b"SCARD" | b"ZCARD" | b"XLEN" => *count as usize,
        b"HSET" | b"SADD" | b"ZADD" => before + *count as usize,
        _ => before,
    }
}
