//! Copies one database, a `SCAN` page at a time.
//!
//! Strings and small collections are pipelined, and each is written atomically with its TTL. Streams and
//! large collections are written in pages. Meanwhile [`UNFINISHED`] holds the key's name, so that the run
//! after an interruption deletes the partial key instead of skipping it. A source that cannot change
//! needs pages only for a key that exceeds one [`Transaction`]. Strong mode can then build it under another name and
//! rename it, if it fits into one write.

use std::time::Instant;

use redis::{Cmd, cmd};

use super::Existing;
use super::connection::{Ask, Error, Replies, command};
use super::key::{Key, Kind, PAGE_ELEMENTS_MAX, check_size};
use super::ledger::Ledger;
use super::stream;
use super::summary::{Outcome, Summary};
use super::transaction::{Transaction, WRITE_BYTES_MAX, Write, combine, joined};
use super::ttl::{Expiry, Frozen, NO_SUCH_KEY, Ttl};

/// The target key that names the partly written key of its database.
const UNFINISHED: &str = "quorumor:import:unfinished";

/// The `COUNT` of each `SCAN`.
const SCAN_KEYS: usize = 1000;

/// A pipeline of whole values ends once it holds this much.
const BATCH_BYTES: usize = 4 << 20;

/// The longest key that a cluster holds.
const KEY_BYTES_MAX: usize = 64 << 10;

/// What to do about hash fields with a TTL, which a cluster cannot hold.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldTtls {
    /// The source has no such fields.
    Absent,
    /// The hash fails. Copying it would make the next run skip it and report success.
    Refuse,
    /// The fields are copied without their TTLs.
    Drop,
}

/// Copies keys of one database.
pub(super) struct Copier<'a> {
    pub(super) source: &'a mut dyn Ask,
    pub(super) target: &'a mut dyn Ask,
    pub(super) database: u32,
    pub(super) existing: Existing,
    pub(super) field_ttls: FieldTtls,
    pub(super) is_strong: bool,
    /// Set for a backup.
    pub(super) frozen: Option<Frozen>,
    /// The first slot of each of the target's shards. Only a backup needs them.
    pub(super) shards: &'a [u16],
    pub(super) ledger: &'a mut Ledger,
    pub(super) summary: &'a mut Summary,
}

/// A key's value, or a page of it, as a flat array.
struct Page {
    items: Vec<Vec<u8>>,
    /// How many hash fields among them have a TTL.
    expiring: u64,
}

impl Copier<'_> {
    /// Records each key's outcome in the summary, and returns the number of keys that the scan found. An error
    /// means that the import cannot go on.
    pub(super) fn copy_database(mut self) -> Result<u64, Error> {
        self.summary.begin_database(self.database);
        self.source.execute(&[command("SELECT", self.database)])?;
        self.target.execute(&[command("SELECT", self.database)])?;
        self.discard_unfinished()?;
        let (mut cursor, mut scanned) = (0_u64, 0);
        loop {
            let scan = command("SCAN", (cursor, "COUNT", SCAN_KEYS));
            let (next, names): (u64, Vec<Vec<u8>>) = self.source.query(&scan)?;
            scanned += names.len() as u64;
            self.copy_named(names)?;
            cursor = next;
            if cursor == 0 {
                return Ok(scanned);
            }
        }
    }

    /// Deletes the key that an interrupted run has written in part.
    pub(super) fn discard_unfinished(&mut self) -> Result<(), Error> {
        let name = self.target.query::<Option<Vec<u8>>>(&command("GET", UNFINISHED))?;
        name.map_or(Ok(()), |name| self.discard(&name))
    }

    /// Copies keys of the database that both sides have selected.
    pub(super) fn copy_named(&mut self, names: Vec<Vec<u8>>) -> Result<(), Error> {
        let names = self.select(names)?;
        let keys = self.inspect(names)?;
        self.copy_keys(&keys)
    }

    /// Records what [`Self::copy_named`] would do, and writes nothing.
    pub(super) fn rehearse(&mut self, names: Vec<Vec<u8>>) -> Result<(), Error> {
        let names = self.select(names)?;
        let keys = self.inspect(names)?;
        let checks: Vec<_> = keys.iter().map(|key| command("EXISTS", &key.name)).collect();
        let mut replies = self.target.pipeline(&checks)?;
        for key in keys {
            let exists = replies.take().map(|exists| self.summary.record_replacement(exists));
            self.summary.record(&key.name, exists.map(|()| Outcome::Copied));
        }
        Ok(())
    }

    /// The time from which the source counts the TTLs that it reports now.
    fn source_time(&self) -> Instant {
        self.frozen.map_or_else(Instant::now, |frozen| frozen.instant)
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
        if self.existing == Existing::Replace {
            return Ok(names);
        }
        let checks: Vec<_> = names.iter().map(|name| command("PTTL", name)).collect();
        let asked = Instant::now();
        let mut replies = self.target.pipeline(&checks)?;
        let mut absent = Vec::new();
        for name in names {
            match replies.take().map(|reply| Ttl::new(reply, asked)) {
                Ok(Ttl::Gone) => absent.push(name),
                Ok(ttl) => self.record_held(&name, Outcome::Skipped, ttl)?,
                Err(error) => self.summary.record(&name, Err(error)),
            }
        }
        Ok(absent)
    }

    fn record_held(&mut self, name: &[u8], outcome: Outcome, ttl: Ttl) -> Result<(), Error> {
        self.summary.record(name, Ok(outcome));
        let expiry = if let Ttl::Until(at) = ttl { Some(at) } else { None };
        self.ledger.add(self.database, name, outcome, expiry)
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
        let (mut batch, mut reads, mut writes, mut bytes) = (Vec::new(), Vec::new(), Vec::new(), 0);
        for key in keys {
            if self.frozen.is_some() && key.kind != Kind::String {
                bytes += self.add_transaction(key, &mut writes)?;
            } else if let Some(read) = key.read_whole() {
                batch.push(key);
                reads.extend([read, command("PTTL", &key.name)]);
                bytes += key.bytes;
            } else {
                self.copy_paged(key)?;
            }
            if bytes >= BATCH_BYTES {
                self.copy_batch(&std::mem::take(&mut batch), &std::mem::take(&mut reads))?;
                self.write_combined(std::mem::take(&mut writes))?;
                bytes = 0;
            }
        }
        self.copy_batch(&batch, &reads)?;
        self.write_combined(writes)
    }

    /// If the target refuses a transaction of several keys, each is tried alone. An outage ends the copy.
    fn write_combined(&mut self, writes: Vec<(Write<'_>, usize)>) -> Result<(), Error> {
        for group in combine(writes, self.shards) {
            match self.target.execute(&joined(&group)) {
                Ok(()) => group
                    .iter()
                    .try_for_each(|it| self.record_held(it.name, Outcome::Copied, it.ttl))?,
                Err(error) if error.is_outage() => return Err(error),
                Err(_) => self.write_batch(group)?,
            }
        }
        Ok(())
    }

    /// Adds the transaction that writes a key to `writes`, and returns its size. Copies a larger key in pages.
    fn add_transaction<'k>(
        &mut self,
        key: &'k Key,
        writes: &mut Vec<(Write<'k>, usize)>,
    ) -> Result<usize, Error> {
        let mut transaction = Transaction::new(&key.name, self.is_strong);
        let mut copier = Copier {
            source: &mut *self.source,
            target: &mut transaction,
            ledger: &mut *self.ledger,
            summary: &mut *self.summary,
            ..*self
        };
        let written = copier.write_elements(key).and_then(|_| copier.write_ttl(key));
        let bytes = transaction.bytes();
        match written {
            Ok(Some(_)) if transaction.is_too_large() => {
                let is_renamed = self.is_strong && bytes <= WRITE_BYTES_MAX;
                let drafted = is_renamed.then(|| key.drafted(UNFINISHED));
                self.copy_paged(drafted.as_ref().unwrap_or(key))?;
            }
            Ok(Some(ttl)) => {
                let commands = transaction.finish();
                writes.push((Write { name: &key.name, commands, ttl, expiring: 0 }, bytes));
            }
            other => self.summary.record(&key.name, other.map(|_| Outcome::Vanished)),
        }
        Ok(bytes)
    }

    /// `reads` has two commands for each key: its value and its TTL.
    fn copy_batch(&mut self, keys: &[&Key], reads: &[Cmd]) -> Result<(), Error> {
        let asked = self.source_time();
        let mut replies = self.source.pipeline(reads)?;
        let (mut values, mut questions) = (Vec::new(), Vec::new());
        for key in keys {
            match read_whole(key, &mut replies, asked) {
                Ok((items, ttl)) => {
                    questions.extend(self.ask_field_ttls(key, &items));
                    values.push((key, items, ttl));
                }
                Err(error) => self.summary.record(&key.name, Err(error)),
            }
        }
        let mut replies = self.source.pipeline(&questions)?;
        let mut writes = Vec::new();
        for (key, items, ttl) in values {
            let page = self.take_field_ttls(key, items, &mut replies);
            let expiry = ttl.expiry(self.frozen);
            match page.and_then(|it| Ok((write_whole(key, &it.items, expiry)?, it.expiring))) {
                Ok((Some(commands), expiring)) => {
                    writes.push(Write { name: &key.name, commands, ttl, expiring });
                }
                other => self.summary.record(&key.name, other.map(|_| Outcome::Vanished)),
            }
        }
        self.write_batch(writes)
    }

    fn write_batch(&mut self, mut writes: Vec<Write<'_>>) -> Result<(), Error> {
        let counts: Vec<_> = writes.iter().map(|write| write.commands.len()).collect();
        let commands: Vec<_> =
            writes.iter_mut().flat_map(|write| std::mem::take(&mut write.commands)).collect();
        let mut replies = self.target.pipeline(&commands)?;
        for (Write { name, ttl, expiring, .. }, count) in writes.into_iter().zip(counts) {
            let has_executed = replies.has_executed(count);
            if let Err(error) = replies.check(count) {
                self.summary.record(name, Err(error));
                // A transaction goes on after an error, and the next run would skip what it wrote.
                if has_executed {
                    self.target.execute(&[command("DEL", name)])?;
                }
            } else {
                self.summary.drop_field_ttls(expiring);
                self.record_held(name, Outcome::Copied, ttl)?;
            }
        }
        Ok(())
    }

    fn may_have_field_ttls(&self, key: &Key, items: &[Vec<u8>]) -> bool {
        key.kind == Kind::Hash && self.field_ttls != FieldTtls::Absent && !items.is_empty()
    }

    /// The command that reads the TTLs of the fields among `items`, if they can have any.
    fn ask_field_ttls(&self, key: &Key, items: &[Vec<u8>]) -> Option<Cmd> {
        self.may_have_field_ttls(key, items).then(|| {
            let fields: Vec<_> = items.iter().step_by(2).collect();
            command("HPTTL", (&key.name, "FIELDS", fields.len(), fields))
        })
    }

    /// Consumes the reply to [`Self::ask_field_ttls`], and removes the fields that have expired meanwhile.
    fn take_field_ttls(
        &self,
        key: &Key,
        items: Vec<Vec<u8>>,
        replies: &mut Replies,
    ) -> Result<Page, Error> {
        if !self.may_have_field_ttls(key, &items) {
            return Ok(Page { items, expiring: 0 });
        }
        let ttls: Vec<i64> = replies.take()?;
        let expiring = ttls.iter().filter(|ttl| **ttl >= 0).count() as u64;
        if expiring > 0 && self.field_ttls == FieldTtls::Refuse {
            return Err(Error::Unsupported(
                "hash fields cannot have TTLs: pass --without field-ttls to keep them for ever"
                    .to_owned(),
            ));
        }
        let live = items.into_iter().zip(ttls.iter().flat_map(|ttl| [*ttl != NO_SUCH_KEY; 2]));
        let items = live.filter_map(|(item, is_live)| is_live.then_some(item)).collect();
        Ok(Page { items, expiring })
    }

    fn copy_paged(&mut self, key: &Key) -> Result<(), Error> {
        let marked = self.target.execute(&[command("SET", (UNFINISHED, key.target()))]);
        let is_marked = marked.is_ok();
        let written = marked.and_then(|()| self.write_pages(key));
        match written.and_then(|it| it.map(|it| Ok((self.publish(key)?, it))).transpose()) {
            Err(error @ Error::Unreachable { .. }) => Err(error),
            Ok(Some((false, _))) => {
                self.summary.record(&key.name, Ok(Outcome::Skipped));
                self.discard(key.target())
            }
            Ok(Some((true, (ttl, expiring)))) => {
                // A key counts as copied only once the next run would no longer delete it.
                self.target.execute(&[command("DEL", UNFINISHED)])?;
                self.summary.drop_field_ttls(expiring);
                self.record_held(&key.name, Outcome::Copied, ttl)
            }
            other => {
                self.summary.record(&key.name, other.map(|_| Outcome::Vanished));
                if is_marked { self.discard(key.target()) } else { Ok(()) }
            }
        }
    }

    /// Gives a draft its name. Returns false if a client has created the key meanwhile, and that one stays.
    fn publish(&mut self, key: &Key) -> Result<bool, Error> {
        let names = (key.target(), &key.name);
        match self.existing {
            _ if key.target() == key.name => Ok(true),
            Existing::Replace => self.target.execute(&[command("RENAME", names)]).map(|()| true),
            Existing::Skip => self.target.query(&command("RENAMENX", names)),
        }
    }

    /// Returns the key's TTL and the number of its fields that had one; `None` if the key is gone.
    fn write_pages(&mut self, key: &Key) -> Result<Option<(Ttl, u64)>, Error> {
        let expiring = self.write_elements(key)?;
        // After an eviction between two pages, the later ones have created the key again.
        let length = self.source.query(&key.kind.length(&key.name))?;
        let held = self.target.query(&key.kind.length(key.target()))?;
        if held < length {
            return Err(Error::Incomplete { held, length });
        }
        Ok(self.write_ttl(key)?.map(|ttl| (ttl, expiring)))
    }

    /// Replaces the target's key by the source's elements. Returns the number of fields that had a TTL.
    fn write_elements(&mut self, key: &Key) -> Result<u64, Error> {
        self.target.execute(&[command("DEL", key.target())])?;
        match key.kind {
            Kind::Stream => stream::copy(key, self.source, self.target, self.summary).map(|()| 0),
            Kind::List => self.copy_list(key).map(|()| 0),
            Kind::Hash => self.copy_scanned(key, "HSCAN"),
            Kind::Set => self.copy_scanned(key, "SSCAN"),
            _ => self.copy_scanned(key, "ZSCAN"),
        }
    }

    /// Returns `None` if the key is gone.
    fn write_ttl(&mut self, key: &Key) -> Result<Option<Ttl>, Error> {
        let asked = self.source_time();
        let ttl = Ttl::new(self.source.query(&command("PTTL", &key.name))?, asked);
        let Some(expiry) = ttl.expiry(self.frozen) else { return Ok(None) };
        self.target.execute(expiry.map(|it| it.command(key.target())).as_slice())?;
        Ok(Some(ttl))
    }

    /// Returns the number of fields that had a TTL.
    fn copy_scanned(&mut self, key: &Key, scan: &str) -> Result<u64, Error> {
        let (mut cursor, mut expiring) = (0_u64, 0);
        loop {
            let read = command(scan, (&key.name, cursor, "COUNT", key.page_elements()));
            let (next, items): (u64, Vec<Vec<u8>>) = self.source.query(&read)?;
            let question = self.ask_field_ttls(key, &items);
            let mut replies = self.source.pipeline(question.as_slice())?;
            let page = self.take_field_ttls(key, items, &mut replies)?;
            self.target.execute(&key.add(&page.items)?)?;
            self.summary.tick();
            (cursor, expiring) = (next, expiring + page.expiring);
            if cursor == 0 {
                return Ok(expiring);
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

/// Consumes a key's value and TTL.
fn read_whole(
    key: &Key,
    replies: &mut Replies,
    asked: Instant,
) -> Result<(Vec<Vec<u8>>, Ttl), Error> {
    let items = match key.kind {
        Kind::String => replies.take::<Option<Vec<u8>>>().map(|value| value.into_iter().collect()),
        _ => replies.take(),
    };
    let ttl = Ttl::new(replies.take()?, asked);
    Ok((items?, ttl))
}

/// The commands that write a value and its TTL; `None` if the key is gone.
fn write_whole(
    key: &Key,
    items: &[Vec<u8>],
    expiry: Option<Option<Expiry>>,
) -> Result<Option<Vec<Cmd>>, Error> {
    let Some(expiry) = expiry.filter(|_| !items.is_empty()) else { return Ok(None) };
    if key.kind == Kind::String {
        return Ok(Some(vec![command("SET", (&key.name, items, expiry.map(Expiry::option)))]));
    }
    let mut commands = vec![cmd("MULTI"), command("DEL", &key.name)];
    commands.extend(key.add(items)?);
    commands.extend(expiry.map(|it| it.command(&key.name)));
    commands.push(cmd("EXEC"));
    Ok(Some(commands))
}
