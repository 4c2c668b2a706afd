//! Copies one database, a `SCAN` page at a time.
//!
//! Strings and small collections are pipelined, and each is written atomically with its TTL. Streams and
//! large collections are written in pages. Meanwhile [`UNFINISHED`] holds the key's name, so that the run
//! after an interruption deletes the partial key instead of skipping it.

use std::time::Instant;

use redis::{Cmd, cmd};

use super::Existing;
use super::connection::{Connection, Error, Replies, command};
use super::key::{Key, Kind, PAGE_ELEMENTS_MAX, check_size};
use super::stream;
use super::summary::{Outcome, Summary};

/// The target key that names the partly written key of its database.
const UNFINISHED: &str = "quorumor:import:unfinished";

/// The `COUNT` of each `SCAN`.
const SCAN_KEYS: usize = 1000;

/// A pipeline of whole values ends once it holds this much.
const BATCH_BYTES: usize = 4 << 20;

/// The longest key that a cluster holds.
const KEY_BYTES_MAX: usize = 64 << 10;

/// Copies databases between two open connections.
pub(super) struct Copier<'a> {
    pub(super) source: Connection,
    pub(super) target: Connection,
    pub(super) existing: Existing,
    pub(super) is_strong: bool,
    pub(super) summary: &'a mut Summary,
}

impl Copier<'_> {
    /// Records each key's outcome in the summary. An error means that the import cannot go on.
    pub(super) fn copy_database(&mut self, database: u32) -> Result<(), Error> {
        self.summary.begin_database(database);
        self.source.execute(&[command("SELECT", database)])?;
        self.target.execute(&[command("SELECT", database)])?;
        if let Some(name) = self.target.query::<Option<Vec<u8>>>(&command("GET", UNFINISHED))? {
            self.discard(&name)?;
        }
        let mut cursor = 0_u64;
        loop {
            let scan = command("SCAN", (cursor, "COUNT", SCAN_KEYS));
            let (next, names) = self.source.query(&scan)?;
            let names = self.select(names)?;
            let keys = self.inspect(names)?;
            self.copy_keys(&keys)?;
            cursor = next;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Drops the names that the target cannot hold or, by the policy, keeps.
    fn select(&mut self, mut names: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Error> {
        names.retain(|name| {
            let why = match name {
                _ if name.len() > KEY_BYTES_MAX => "the key is longer than 64 KiB",
                _ if name == UNFINISHED.as_bytes() => "the import reserves this name",
                _ => return true,
            };
            self.summary.record(name, Err(Error::Unsupported(why.to_owned())));
            false
        });
        if self.existing == Existing::Skip {
            let checks: Vec<_> = names.iter().map(|name| command("EXISTS", name)).collect();
            let mut replies = self.target.pipeline(&checks)?;
            names.retain(|name| match replies.take::<bool>() {
                Ok(false) => true,
                exists => {
                    self.summary.record(name, exists.map(|_| Outcome::Skipped));
                    false
                }
            });
        }
        Ok(names)
    }

    /// Finds each key's type and size.
    fn inspect(&mut self, names: Vec<Vec<u8>>) -> Result<Vec<Key>, Error> {
        let questions: Vec<_> = names.iter().map(|name| command("TYPE", name)).collect();
        let mut replies = self.source.pipeline(&questions)?;
        let (mut typed, mut questions) = (Vec::new(), Vec::new());
        for name in names {
            match replies.take::<String>().and_then(|kind| Kind::parse(&kind)) {
                Ok(Some(kind)) => {
                    questions.push(kind.length(&name));
                    if kind != Kind::String {
                        let usage = ("USAGE", &name, "SAMPLES", PAGE_ELEMENTS_MAX);
                        questions.push(command("MEMORY", usage));
                    }
                    typed.push((name, kind));
                }
                other => self.summary.record(&name, other.map(|_| Outcome::Vanished)),
            }
        }
        let mut replies = self.source.pipeline(&questions)?;
        let mut keys = Vec::new();
        for (name, kind) in typed {
            let length = replies.take();
            let memory = (kind != Kind::String).then(|| replies.take().ok()).flatten();
            match length.and_then(|length| self.admit(kind, length)) {
                Ok(length) => keys.push(Key::new(name, kind, length, memory)),
                Err(error) => self.summary.record(&name, Err(error)),
            }
        }
        Ok(keys)
    }

    /// Refuses what the target cannot hold, before it is read or an existing key is deleted for it.
    fn admit(&self, kind: Kind, length: usize) -> Result<usize, Error> {
        match kind {
            Kind::Stream if !self.is_strong => Err(Error::Unsupported(
                "streams need strong mode: run `quorumor mode strong` first".to_owned(),
            )),
            Kind::String => check_size(length).map(|()| length),
            _ => Ok(length),
        }
    }

    fn copy_keys(&mut self, keys: &[Key]) -> Result<(), Error> {
        let (mut batch, mut reads, mut bytes) = (Vec::new(), Vec::new(), 0);
        for key in keys {
            let Some(read) = key.read_whole() else {
                self.copy_paged(key)?;
                continue;
            };
            batch.push(key);
            reads.extend([read, command("PTTL", &key.name)]);
            bytes += key.bytes;
            if bytes >= BATCH_BYTES {
                self.copy_batch(&std::mem::take(&mut batch), &std::mem::take(&mut reads))?;
                bytes = 0;
            }
        }
        self.copy_batch(&batch, &reads)
    }

    /// `reads` has two commands for each key: its value and its TTL.
    fn copy_batch(&mut self, keys: &[&Key], reads: &[Cmd]) -> Result<(), Error> {
        let asked = Instant::now();
        let mut replies = self.source.pipeline(reads)?;
        let (mut writes, mut written) = (Vec::new(), Vec::new());
        for key in keys {
            match write_whole(key, &mut replies, asked) {
                Ok(Some(commands)) => {
                    written.push((key, commands.len()));
                    writes.extend(commands);
                }
                other => self.summary.record(&key.name, other.map(|_| Outcome::Vanished)),
            }
        }
        let mut replies = self.target.pipeline(&writes)?;
        for (key, count) in written {
            self.summary.record(&key.name, replies.check(count).map(|()| Outcome::Copied));
        }
        Ok(())
    }

    fn copy_paged(&mut self, key: &Key) -> Result<(), Error> {
        if let Err(error) = self.target.execute(&[command("SET", (UNFINISHED, &key.name))]) {
            return self.record_unless_fatal(key, Err(error));
        }
        let outcome = self.write_pages(key);
        let is_copied = matches!(outcome, Ok(Outcome::Copied));
        // A key counts as copied only once the next run would no longer delete it.
        if is_copied {
            self.target.execute(&[command("DEL", UNFINISHED)])?;
        }
        self.record_unless_fatal(key, outcome)?;
        if is_copied { Ok(()) } else { self.discard(&key.name) }
    }

    fn record_unless_fatal(
        &mut self,
        key: &Key,
        outcome: Result<Outcome, Error>,
    ) -> Result<(), Error> {
        if let Err(error @ Error::Unreachable { .. }) = outcome {
            return Err(error);
        }
        self.summary.record(&key.name, outcome);
        Ok(())
    }

    fn write_pages(&mut self, key: &Key) -> Result<Outcome, Error> {
        self.target.execute(&[command("DEL", &key.name)])?;
        match key.kind {
            Kind::Stream => stream::copy(key, &mut self.source, &mut self.target, self.summary)?,
            Kind::List => self.copy_list(key)?,
            Kind::Hash => self.copy_scanned(key, "HSCAN")?,
            Kind::Set => self.copy_scanned(key, "SSCAN")?,
            _ => self.copy_scanned(key, "ZSCAN")?,
        }
        let asked = Instant::now();
        match Ttl::remaining(self.source.query(&command("PTTL", &key.name))?, asked) {
            Ttl::Expired => return Ok(Outcome::Vanished),
            Ttl::Millis(ms) => self.target.execute(&[command("PEXPIRE", (&key.name, ms))])?,
            Ttl::None => {}
        }
        Ok(Outcome::Copied)
    }

    fn copy_scanned(&mut self, key: &Key, scan: &str) -> Result<(), Error> {
        let mut cursor = 0_u64;
        loop {
            let read = command(scan, (&key.name, cursor, "COUNT", key.page_elements()));
            let (next, items): (u64, Vec<Vec<u8>>) = self.source.query(&read)?;
            self.target.execute(&key.add(&items)?)?;
            self.summary.tick();
            cursor = next;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    fn copy_list(&mut self, key: &Key) -> Result<(), Error> {
        let page = key.page_elements();
        for first in (0..key.length).step_by(page) {
            let read = command("LRANGE", (&key.name, first, first + page - 1));
            let items: Vec<Vec<u8>> = self.source.query(&read)?;
            self.target.execute(&key.add(&items)?)?;
            self.summary.tick();
        }
        // Pushes and pops shift the indexes, so pages would have missed or repeated elements.
        let length: usize = self.source.query(&key.kind.length(&key.name))?;
        if length == key.length || length == 0 { Ok(()) } else { Err(Error::ListChanged) }
    }

    /// Deletes a partly written key, and only then the record of it.
    fn discard(&mut self, name: &[u8]) -> Result<(), Error> {
        self.target.execute(&[command("DEL", name)])?;
        self.target.execute(&[command("DEL", UNFINISHED)])
    }
}

/// Consumes a key's value and TTL, and returns the commands that write them; `None` if the key is gone.
fn write_whole(
    key: &Key,
    replies: &mut Replies,
    asked: Instant,
) -> Result<Option<Vec<Cmd>>, Error> {
    let items: Result<Vec<Vec<u8>>, _> = match key.kind {
        Kind::String => replies.take::<Option<Vec<u8>>>().map(|value| value.into_iter().collect()),
        _ => replies.take(),
    };
    let (ttl, items) = (replies.take()?, items?);
    let ttl = match Ttl::remaining(ttl, asked) {
        _ if items.is_empty() => return Ok(None),
        Ttl::Expired => return Ok(None),
        Ttl::Millis(ms) => Some(ms),
        Ttl::None => None,
    };
    if key.kind == Kind::String {
        return Ok(Some(vec![command("SET", (&key.name, &items, ttl.map(|ms| ("PX", ms))))]));
    }
    let mut commands = vec![cmd("MULTI"), command("DEL", &key.name)];
    commands.extend(key.add(&items)?);
    commands.extend(ttl.map(|ms| command("PEXPIRE", (&key.name, ms))));
    commands.push(cmd("EXEC"));
    Ok(Some(commands))
}

/// A key's time to live. It is copied as a duration, so the servers' clocks need not agree.
enum Ttl {
    None,
    Millis(u64),
    Expired,
}

impl Ttl {
    /// What is left now of a `PTTL` reply that was requested at `asked`.
    fn remaining(reply: i64, asked: Instant) -> Self {
        if reply == -1 {
            return Self::None;
        }
        let elapsed = u64::try_from(asked.elapsed().as_millis()).unwrap_or(u64::MAX);
        match u64::try_from(reply).unwrap_or(0).saturating_sub(elapsed) {
            0 => Self::Expired,
            ms => Self::Millis(ms),
        }
    }
}
