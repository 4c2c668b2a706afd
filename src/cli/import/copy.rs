//! Copies one database from the source to the target, a `SCAN` page at a time. A key is written in one of four ways:
//!
//! - *Whole*: a string or a small collection is read at once, and written atomically with its TTL.
//! - *In pages*: a stream or a large collection takes many writes, so an interruption can leave it incomplete. While
//!   it is being written it is *marked*: a hash at the target lists it as unfinished, so that a later run can resume
//!   it; see `partial`.
//! - *In one transaction*: if the source is a backup, the commands for all pages of a collection are first gathered
//!   in a `Transaction`, and then sent together. Only a key that exceeds the transaction's limit is written in pages.
//! - *As a draft*: in strong mode, a backup's key that exceeds that limit is written in pages under a temporary name,
//!   and then renamed, so that clients never see a part of it. The rename is a single write of the whole key, so a
//!   key above `WRITE_BYTES_MAX` is written under its own name instead.
//!
//! Clients may use the target during the copy, and `--existing skip` must keep what they write. So a key is written
//! only if the target lacks it. If the target accepts conditional writes, `NX` or `WATCH` also protects a key that a
//! client creates between that check and the write.
//!
//! For the same reason, `--existing skip` does not begin a key with a `DEL`. In eventual mode a client may have written
//! to the key at another node, and the `DEL` could supersede that write before the target node has even seen it. A
//! stream does begin with a `DEL`: streams need strong mode, where no write is unseen.
//!
//! A problem with one key is recorded in the `Summary`, and the copy goes on. An `Err` that leaves `Copier` aborts the
//! import.

use std::time::Instant;

use redis::{Cmd, cmd};

use super::Existing;
use super::connection::{CommandExecutor, Error, Replies, command};
use super::expected_keys::ExpectedKeys;
use super::key::{Key, Kind, PAGE_ELEMENTS_MAX, check_size};
use super::partial::{self, ChangeDetection, PageWriter, UNFINISHED_KEY};
use super::stream;
use super::summary::{Outcome, Summary};
use super::transaction::{Transaction, WRITE_BYTES_MAX, Write, combine};
use super::ttl::{BackupTime, Expiry, NO_SUCH_KEY, Ttl};

/// The `COUNT` of each `SCAN`.
const SCAN_KEYS: usize = 1000;

/// Keys that are read whole are collected into one pipeline, until their values add up to this size.
const BATCH_BYTES: usize = 4 << 20;

/// The longest key that a cluster can store.
const KEY_BYTES_MAX: usize = 64 << 10;

/// What to do about hash fields with a TTL. A cluster cannot store such a TTL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldTtls {
    /// The source has no such fields.
    Absent,
    /// The hash counts as failed and is not copied. If it were copied and only reported, the next run would skip it as
    /// an existing key, and report success although the TTLs are lost.
    Refuse,
    /// The fields are copied without their TTLs.
    Drop,
}

/// Copies keys of one database.
pub(super) struct Copier<'a> {
    pub(super) source: &'a mut dyn CommandExecutor,
    pub(super) target: &'a mut dyn CommandExecutor,
    pub(super) database: u32,
    pub(super) existing: Existing,
    pub(super) field_ttls: FieldTtls,
    /// Whether the target is in strong mode.
    pub(super) is_strong: bool,
    /// The fixed time at which the source is read, if it is a backup.
    pub(super) backup_time: Option<BackupTime>,
    /// The first hash slot of each of the target's shards.
    pub(super) shard_first_slots: &'a [u16],
    pub(super) expected_keys: &'a mut ExpectedKeys,
    pub(super) summary: &'a mut Summary,
}

/// A key's value, or a page of it, as a flat array.
struct Page {
    items: Vec<Vec<u8>>,
    /// How many of the hash fields in `items` have a TTL.
    expiring_field_count: u64,
}

/// Whether a paged copy continues the work of an earlier run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    /// An earlier run has left the key marked as unfinished.
    Resumed,
}

/// The result of a paged copy that did not fail.
enum PagedOutcome {
    /// The key was copied completely. The count is that of the hash fields that lost a TTL.
    Complete { ttl: Ttl, expiring_field_count: u64 },
    /// A client has written this key at the target, so the copy leaves it alone.
    Skipped,
    /// The key no longer exists at the source.
    Gone,
}

impl Copier<'_> {
    /// Records each key's outcome in the summary, and returns the number of keys that the scan found. An error
    /// means that the import cannot go on.
    pub(super) fn copy_database(mut self) -> Result<u64, Error> {
        self.summary.begin_database(self.database);
        self.source.execute(&[command("SELECT", self.database)])?;
        self.target.execute(&[command("SELECT", self.database)])?;
        partial::discard_drafts(self.target)?;
        let (mut cursor, mut scanned_count) = (0_u64, 0);
        loop {
            let scan = command("SCAN", (cursor, "COUNT", SCAN_KEYS));
            let (next, names): (u64, Vec<Vec<u8>>) = self.source.query(&scan)?;
            scanned_count += names.len() as u64;
            self.copy_by_name(names)?;
            cursor = next;
            if cursor == 0 {
                return Ok(scanned_count);
            }
        }
    }

    /// Copies keys of the database that both sides have selected.
    pub(super) fn copy_by_name(&mut self, mut names: Vec<Vec<u8>>) -> Result<(), Error> {
        // A scan can return a key twice.
        names.sort_unstable();
        names.dedup();
        // Resume the unfinished keys first. They exist at the target, so `--existing skip` would pass over them.
        let marked_keys = partial::marked_keys(self.target)?;
        let unfinished = names.extract_if(.., |name| marked_keys.contains(name)).collect();
        for key in self.read_types_and_sizes(unfinished)? {
            if key.kind == Kind::String {
                // The source's key has become a string since, and strings are never paged. Treat it like any other key.
                partial::unmark(self.target, &key.name)?;
                names.push(key.name);
            } else {
                self.copy_paged(&key, Attempt::Resumed)?;
            }
        }
        let names = self.names_to_copy(names)?;
        let keys = self.read_types_and_sizes(names)?;
        self.copy_keys(&keys)
    }

    /// Records what [`Self::copy_by_name`] would do, and writes nothing.
    pub(super) fn dry_run(&mut self, names: Vec<Vec<u8>>) -> Result<(), Error> {
        let names = self.names_to_copy(names)?;
        let keys = self.read_types_and_sizes(names)?;
        let checks: Vec<_> = keys.iter().map(|key| command("EXISTS", &key.name)).collect();
        let mut replies = self.target.pipeline(&checks)?;
        for key in keys {
            let exists = replies.take().map(|exists| self.summary.record_replacement(exists));
            self.summary.record(&key.name, exists.map(|()| Outcome::Copied));
        }
        Ok(())
    }

    /// Returns the instant that the source's TTL replies are relative to.
    fn source_time(&self) -> Instant {
        self.backup_time.map_or_else(Instant::now, |backup_time| backup_time.instant)
    }

    /// Returns the names to copy. Drops those that the target cannot store and, with `--existing skip`, those that it
    /// already has.
    fn names_to_copy(&mut self, mut names: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, Error> {
        names.retain(|name| {
            let reason = match name {
                _ if name.len() > KEY_BYTES_MAX => "the key is longer than 64 KiB",
                _ if name == UNFINISHED_KEY.as_bytes() => "the import reserves this name",
                _ => return true,
            };
            self.summary.record(name, Err(Error::Unsupported(reason.to_owned())));
            false
        });
        if self.existing == Existing::Replace {
            return Ok(names);
        }
        // Use `PTTL` and not `EXISTS`, because the final verification must know when a skipped key expires.
        let checks: Vec<_> = names.iter().map(|name| command("PTTL", name)).collect();
        let requested_at = Instant::now();
        let mut replies = self.target.pipeline(&checks)?;
        let mut absent = Vec::new();
        for name in names {
            match replies.take().map(|reply| Ttl::new(reply, requested_at)) {
                Ok(Ttl::Gone) => absent.push(name),
                Ok(ttl) => self.record_present(&name, Outcome::Skipped, ttl)?,
                Err(error) => self.summary.record(&name, Err(error)),
            }
        }
        Ok(absent)
    }

    /// Records the outcome of a key that now exists at the target. Also adds the key to `expected_keys`, against which
    /// the target is verified at the end of the import.
    fn record_present(&mut self, name: &[u8], outcome: Outcome, ttl: Ttl) -> Result<(), Error> {
        self.summary.record(name, Ok(outcome));
        let expiry = if let Ttl::Until(deadline) = ttl { Some(deadline) } else { None };
        self.expected_keys.add(self.database, name, outcome, expiry)
    }

    /// Asks the source for each key's type and size. A key that is gone or cannot be copied is recorded and left out.
    fn read_types_and_sizes(&mut self, names: Vec<Vec<u8>>) -> Result<Vec<Key>, Error> {
        let queries: Vec<_> = names.iter().map(|name| command("TYPE", name)).collect();
        let mut replies = self.source.pipeline(&queries)?;
        let (mut typed_names, mut queries) = (Vec::new(), Vec::new());
        for name in names {
            match replies.take::<String>().and_then(|kind| Kind::parse(&kind)) {
                Ok(Some(kind)) => {
                    queries.push(kind.length_command(&name));
                    if kind != Kind::String {
                        let usage = ("USAGE", &name, "SAMPLES", PAGE_ELEMENTS_MAX);
                        queries.push(command("MEMORY", usage));
                    }
                    typed_names.push((name, kind));
                }
                other => self.summary.record(&name, other.map(|_| Outcome::Vanished)),
            }
        }
        let mut replies = self.source.pipeline(&queries)?;
        let mut keys = Vec::new();
        for (name, kind) in typed_names {
            let length = replies.take();
            // The source may refuse `MEMORY USAGE`. `Key::new` then estimates the size.
            let memory = (kind != Kind::String).then(|| replies.take().ok()).flatten();
            match length.and_then(|length| self.check_storable(kind, length)) {
                Ok(length) => keys.push(Key::new(name, kind, length, memory)),
                Err(error) => self.summary.record(&name, Err(error)),
            }
        }
        Ok(keys)
    }

    /// Refuses a key that the target cannot store, before its value is read or an existing key is deleted for it.
    fn check_storable(&self, kind: Kind, length: usize) -> Result<usize, Error> {
        match kind {
            Kind::Stream if !self.is_strong => Err(Error::Unsupported(
                "streams need strong mode: run `quorumor mode strong` first".to_owned(),
            )),
            Kind::String => check_size(length).map(|()| length),
            _ => Ok(length),
        }
    }

    /// Copies each key in one of the four ways that the header describes. A key that needs pages is copied immediately.
    /// The others are collected up to `BATCH_BYTES`, and then copied together.
    fn copy_keys(&mut self, keys: &[Key]) -> Result<(), Error> {
        let (mut whole_keys, mut reads, mut transactions, mut bytes) =
            (Vec::new(), Vec::new(), Vec::new(), 0);
        for key in keys {
            if self.backup_time.is_some() && key.kind != Kind::String {
                bytes += self.prepare_transaction(key, &mut transactions)?;
            } else if let Some(read) = key.read_whole_command() {
                whole_keys.push(key);
                reads.extend([read, command("PTTL", &key.name)]);
                bytes += key.bytes;
            } else {
                self.copy_paged(key, Attempt::First)?;
            }
            if bytes >= BATCH_BYTES {
                self.copy_whole_keys(
                    &std::mem::take(&mut whole_keys),
                    &std::mem::take(&mut reads),
                )?;
                self.write_combined(std::mem::take(&mut transactions))?;
                bytes = 0;
            }
        }
        self.copy_whole_keys(&whole_keys, &reads)?;
        self.write_combined(transactions)
    }

    /// Whether a write must fail if its key exists.
    fn uses_conditional_writes(&self) -> bool {
        self.existing == Existing::Skip
    }

    /// Returns the `DEL` that precedes a collection under `--existing replace`.
    fn delete_if_replacing(&self, key: &Key) -> Option<Cmd> {
        (self.existing == Existing::Replace).then(|| command("DEL", key.target_name()))
    }

    /// Executes the writes, with several small keys of one shard in each transaction.
    fn write_combined(&mut self, writes: Vec<Write<'_>>) -> Result<(), Error> {
        combine(writes, self.shard_first_slots).iter().try_for_each(|group| self.write_group(group))
    }

    /// Writes a group of keys in one transaction. If that does not execute, retries each key alone.
    ///
    /// If the target answers that it cannot serve at the moment, the restore of a backup is aborted. An import from a
    /// server only records these keys as failed, and goes on.
    fn write_group(&mut self, group: &[Write<'_>]) -> Result<(), Error> {
        match (self.transact(group), group) {
            (Ok(Some(mut replies)), _) => {
                for write in group {
                    let written = replies.check_next(write.commands.len());
                    // A Redis transaction continues after a failed command, and so leaves a part of the key. Remove
                    // that part, or the next run would find that the key exists and skip it. The exception is
                    // `WRONGTYPE`: a client has created the key with another type, and that key stays.
                    if written.as_ref().is_err_and(|error| !error.is_wrong_type()) {
                        self.roll_back(write.key)?;
                    }
                    self.record_write(write, written.map(|()| true))?;
                }
                Ok(())
            }
            (Err(error @ Error::Unreachable { .. }), _) => Err(error),
            (Err(error), _) if error.is_outage() => match self.backup_time {
                Some(_) => Err(error),
                None => group.iter().try_for_each(|it| self.record_write(it, Err(error.clone()))),
            },
            // The transaction of a single key did not execute: it failed, or the key exists.
            (other, [write]) => self.record_write(write, other.map(|_| false)),
            _ => group.chunks(1).try_for_each(|alone| self.write_group(alone)),
        }
    }

    /// Runs the writes in one transaction. Returns `None`, and writes nothing, if a client has created one of the keys
    /// and `--existing skip` protects it.
    fn transact(&mut self, group: &[Write<'_>]) -> Result<Option<Replies>, Error> {
        if self.uses_conditional_writes() {
            let names: Vec<_> = group.iter().map(|write| &write.key.name).collect();
            let checks = [command("WATCH", &names), command("EXISTS", &names)];
            let mut replies = self.target.pipeline(&checks)?;
            let existing_count = replies.check_next(1).and_then(|()| replies.take::<usize>());
            if !matches!(existing_count, Ok(0)) {
                self.target.execute(&[cmd("UNWATCH")])?;
                return existing_count.map(|_| None);
            }
        }
        let commands: Vec<_> = group.iter().flat_map(|write| &write.commands).cloned().collect();
        self.target.transact(&commands)
    }

    /// Records the result of a write. `written` is `Ok(false)` if the key already existed.
    fn record_write(
        &mut self,
        write: &Write<'_>,
        written: Result<bool, Error>,
    ) -> Result<(), Error> {
        if matches!(written, Ok(true)) {
            self.summary.record_dropped_field_ttls(write.expiring_field_count);
            return self.record_present(&write.key.name, Outcome::Copied, write.ttl);
        }
        self.summary.record(&write.key.name, written.map(|_| Outcome::Skipped));
        Ok(())
    }

    /// For a backup's collection: adds the commands that write it in one transaction to `writes`, and returns their
    /// size. A key that is too large for that is copied in pages right away.
    fn prepare_transaction<'k>(
        &mut self,
        key: &'k Key,
        writes: &mut Vec<Write<'k>>,
    ) -> Result<usize, Error> {
        let mut transaction = Transaction::new(&key.name, self.is_strong);
        // Run the usual paged copy with `transaction` as its target, which only records the commands. `written` is the
        // key's TTL, or `None` if the key is gone.
        let mut copier = Copier {
            source: &mut *self.source,
            target: &mut transaction,
            expected_keys: &mut *self.expected_keys,
            summary: &mut *self.summary,
            ..*self
        };
        let written = copier.write_elements(key, 0).and_then(|_| copier.write_ttl(key));
        let bytes = transaction.bytes();
        match written {
            Ok(Some(_)) if transaction.is_too_large() => {
                let uses_draft = self.is_strong && bytes <= WRITE_BYTES_MAX;
                let draft = uses_draft.then(|| key.with_draft_name(UNFINISHED_KEY));
                self.copy_paged(draft.as_ref().unwrap_or(key), Attempt::First)?;
            }
            Ok(Some(ttl)) => {
                let commands = transaction.finish();
                writes.push(Write { key, commands, ttl, expiring_field_count: 0 });
            }
            other => self.summary.record(&key.name, other.map(|_| Outcome::Vanished)),
        }
        Ok(bytes)
    }

    /// Copies keys that are small enough to read whole. `reads` has two commands per key, for its value and its TTL.
    fn copy_whole_keys(&mut self, keys: &[&Key], reads: &[Cmd]) -> Result<(), Error> {
        let requested_at = self.source_time();
        let mut replies = self.source.pipeline(reads)?;
        let (mut values, mut field_ttl_queries) = (Vec::new(), Vec::new());
        for key in keys {
            match take_value_and_ttl(key, &mut replies, requested_at) {
                Ok((items, ttl)) => {
                    field_ttl_queries.extend(self.field_ttls_query(key, &items));
                    values.push((key, items, ttl));
                }
                Err(error) => self.summary.record(&key.name, Err(error)),
            }
        }
        let mut replies = self.source.pipeline(&field_ttl_queries)?;
        let (mut strings, mut collections) = (Vec::new(), Vec::new());
        for (key, items, ttl) in values {
            let page = self.take_field_ttls(key, items, &mut replies);
            let prepared = page.and_then(|page| {
                Ok((self.whole_value_commands(key, &page.items, ttl)?, page.expiring_field_count))
            });
            match prepared {
                Ok((Some(commands), expiring_field_count)) => {
                    let writes =
                        if key.kind == Kind::String { &mut strings } else { &mut collections };
                    writes.push(Write { key, commands, ttl, expiring_field_count });
                }
                other => self.summary.record(&key.name, other.map(|_| Outcome::Vanished)),
            }
        }
        // A string is a single `SET`, which needs no transaction. Its reply is nil if `NX` found the key.
        let sets: Vec<_> = strings.iter_mut().filter_map(|write| write.commands.pop()).collect();
        let mut replies = self.target.pipeline(&sets)?;
        for write in &strings {
            self.record_write(write, replies.take::<Option<String>>().map(|it| it.is_some()))?;
        }
        self.write_combined(collections)
    }

    /// Returns the commands that write a value and its TTL (a single `SET` for a string), or `None` if the key is gone.
    fn whole_value_commands(
        &self,
        key: &Key,
        items: &[Vec<u8>],
        ttl: Ttl,
    ) -> Result<Option<Vec<Cmd>>, Error> {
        // The outer `None` means that the key is gone, and the inner one that it has no TTL.
        let Some(expiry) = ttl.expiry(self.backup_time).filter(|_| !items.is_empty()) else {
            return Ok(None);
        };
        if key.kind == Kind::String {
            let options =
                (self.uses_conditional_writes().then_some("NX"), expiry.map(Expiry::option));
            return Ok(Some(vec![command("SET", (&key.name, items, options))]));
        }
        let mut commands = Vec::from_iter(self.delete_if_replacing(key));
        commands.extend(key.add_commands(items)?);
        commands.extend(expiry.map(|it| it.command(&key.name)));
        Ok(Some(commands))
    }

    fn may_have_field_ttls(&self, key: &Key, items: &[Vec<u8>]) -> bool {
        key.kind == Kind::Hash && self.field_ttls != FieldTtls::Absent && !items.is_empty()
    }

    /// The command that reads the TTLs of the fields among `items`, if they can have any.
    fn field_ttls_query(&self, key: &Key, items: &[Vec<u8>]) -> Option<Cmd> {
        self.may_have_field_ttls(key, items).then(|| {
            let fields: Vec<_> = items.iter().step_by(2).collect();
            command("HPTTL", (&key.name, "FIELDS", fields.len(), fields))
        })
    }

    /// Consumes the reply to [`Self::field_ttls_query`], and removes the fields that have expired meanwhile.
    fn take_field_ttls(
        &self,
        key: &Key,
        items: Vec<Vec<u8>>,
        replies: &mut Replies,
    ) -> Result<Page, Error> {
        if !self.may_have_field_ttls(key, &items) {
            return Ok(Page { items, expiring_field_count: 0 });
        }
        let ttls: Vec<i64> = replies.take()?;
        let expiring_field_count = ttls.iter().filter(|ttl| **ttl >= 0).count() as u64;
        if expiring_field_count > 0 && self.field_ttls == FieldTtls::Refuse {
            return Err(Error::Unsupported(
                "hash fields cannot have TTLs: pass --without field-ttls to keep them for ever"
                    .to_owned(),
            ));
        }
        // `items` alternates fields and values, so each TTL applies to two items.
        let live = items.into_iter().zip(ttls.iter().flat_map(|ttl| [*ttl != NO_SUCH_KEY; 2]));
        let items = live.filter_map(|(item, is_live)| is_live.then_some(item)).collect();
        Ok(Page { items, expiring_field_count })
    }

    /// Chooses how a paged copy detects that a client has written to the key. It needs no detection with `--existing
    /// replace`, which may overwrite such a write, nor for a draft, whose name no client uses.
    fn detection_for(&self, key: &Key) -> ChangeDetection {
        match self.existing {
            Existing::Skip if !key.is_draft() => ChangeDetection::Watch,
            _ => ChangeDetection::None,
        }
    }

    /// Removes the partial key that a failed transaction has left. If a client has written to the key since, removing
    /// it would lose that write. The key then stays, and is marked as unfinished.
    fn roll_back(&mut self, key: &Key) -> Result<(), Error> {
        let (name, detection) = (&key.name, self.detection_for(key));
        self.target.execute(
            (detection == ChangeDetection::Watch).then(|| command("WATCH", name)).as_slice(),
        )?;
        let rolled_back =
            self.target.query(&key.kind.length_command(name)).and_then(|target_length| {
                if detection == ChangeDetection::None
                    || partial::is_subset(key, target_length, self.source, self.target)?
                {
                    PageWriter::new(&mut *self.target, key, detection, target_length).roll_back()
                } else {
                    Err(Error::TargetChanged)
                }
            });
        self.target.execute(&[cmd("UNWATCH")])?;
        match rolled_back {
            Err(error) if matches!(error, Error::TargetChanged) || error.is_wrong_type() => {
                partial::mark(self.target, name)
            }
            other => other,
        }
    }

    /// Copies a key in pages and records the outcome.
    fn copy_paged(&mut self, key: &Key, attempt: Attempt) -> Result<(), Error> {
        let (detection, is_marked) = (self.detection_for(key), attempt == Attempt::Resumed);
        let outcome = match self.begin_paged(key, detection, is_marked) {
            Ok(Some(target_length)) => self.finish_paged(key, detection, target_length)?,
            // The marked key now has a client's data, so there is nothing left to resume.
            Ok(None) if is_marked => {
                partial::unmark(self.target, &key.name).map(|()| Ok(PagedOutcome::Skipped))?
            }
            other => other.map(|_| PagedOutcome::Skipped),
        };
        if let Err(error @ Error::Unreachable { .. }) = outcome {
            return Err(error);
        }
        self.target.execute(&[cmd("UNWATCH")])?;
        match outcome {
            Ok(PagedOutcome::Complete { ttl, expiring_field_count }) => {
                self.summary.record_dropped_field_ttls(expiring_field_count);
                return self.record_present(&key.name, Outcome::Copied, ttl);
            }
            Ok(PagedOutcome::Skipped) => self.summary.record(&key.name, Ok(Outcome::Skipped)),
            other => self.summary.record(&key.name, other.map(|_| Outcome::Vanished)),
        }
        Ok(())
    }

    /// Prepares a paged copy: watches the target's key if `detection` asks for that, and marks it as unfinished.
    /// `is_marked` says whether an earlier run has marked it.
    ///
    /// Returns how many of the source's elements the key already has. Returns `None`, and marks nothing, if a client
    /// has written the key and the copy must leave it alone.
    fn begin_paged(
        &mut self,
        key: &Key,
        detection: ChangeDetection,
        is_marked: bool,
    ) -> Result<Option<usize>, Error> {
        let (name, mut target_length) = (key.target_name(), 0);
        if detection == ChangeDetection::Watch {
            self.target.execute(&[command("WATCH", name)])?;
        }
        if detection != ChangeDetection::None
            && let Some(kind) = Kind::parse(&self.target.query::<String>(&command("TYPE", name))?)?
        {
            // The key exists. It can be our own partial copy only if it is marked and has the source's type.
            if !is_marked || kind != key.kind {
                return Ok(None);
            }
            target_length = self.target.query(&kind.length_command(name))?;
            if !partial::is_subset(key, target_length, self.source, self.target)? {
                // The key has elements that the source lacks, so it cannot be resumed. But the mark may be out of date:
                // another run may have finished the key without seeing the mark, and so without removing it. If the key
                // is at least as long as the source's, assume that it is complete, and skip it. If it is shorter, or is
                // a stream, fail it so that the user decides.
                let may_be_complete = target_length >= key.length && kind != Kind::Stream;
                return if may_be_complete { Ok(None) } else { Err(Error::Diverged) };
            }
        }
        partial::mark(self.target, name).map(|()| Some(target_length))
    }

    /// Writes the rest of a key that `begin_paged` has marked, and removes the mark. If the copy fails, this also
    /// removes the partial key. But if a client has written to that key meanwhile, the key and its mark both stay.
    ///
    /// The inner error fails this key, and the outer error aborts the whole run.
    fn finish_paged(
        &mut self,
        key: &Key,
        detection: ChangeDetection,
        target_length: usize,
    ) -> Result<Result<PagedOutcome, Error>, Error> {
        let name = key.target_name();
        let mut page_writer = PageWriter::new(&mut *self.target, key, detection, target_length);
        // Write through `page_writer`, which fails with `Error::TargetChanged` once a client has written to the key.
        let mut copier = Copier {
            source: &mut *self.source,
            target: &mut page_writer,
            expected_keys: &mut *self.expected_keys,
            summary: &mut *self.summary,
            ..*self
        };
        let mut outcome = copier.write_pages(key, target_length);
        let rolled_back = match &outcome {
            Err(error @ Error::Unreachable { .. }) => return Err(error.clone()),
            Ok(PagedOutcome::Complete { .. }) => Ok(()),
            _ => page_writer.roll_back(),
        };
        match rolled_back {
            // A client created the key before our first page. The key has none of our elements, so it counts as
            // skipped.
            Err(Error::TargetChanged)
                if target_length == 0
                    && !page_writer.has_written()
                    && matches!(outcome, Err(Error::TargetChanged)) =>
            {
                outcome = Ok(PagedOutcome::Skipped);
            }
            // A client's write has stopped the rollback. If the key still exists, it is partial and stays marked.
            Err(Error::TargetChanged) => {
                if self.target.query(&command("EXISTS", name))? {
                    return Ok(outcome.and(Err(Error::TargetChanged)));
                }
            }
            other => other?,
        }
        partial::unmark(self.target, name).map(|()| outcome)
    }

    /// Renames a draft to its real name; any other key has that name already. Returns `false` if a client has created
    /// the key meanwhile and it must be kept.
    fn rename_draft(&mut self, key: &Key) -> Result<bool, Error> {
        let names = (key.target_name(), &key.name);
        match self.existing {
            _ if !key.is_draft() => Ok(true),
            Existing::Replace => self.target.execute(&[command("RENAME", names)]).map(|()| true),
            Existing::Skip => self.target.query(&command("RENAMENX", names)),
        }
    }

    /// Writes the elements and the TTL of a key that has `target_length` elements so far, and renames it if it is a
    /// draft.
    fn write_pages(&mut self, key: &Key, target_length: usize) -> Result<PagedOutcome, Error> {
        let expiring_field_count = self.write_elements(key, target_length)?;
        // The target may have evicted the key between two pages. The later pages have then created it again, but
        // without the earlier elements. Compare the lengths to detect that.
        let source_length = self.source.query(&key.kind.length_command(&key.name))?;
        let target_length = self.target.query(&key.kind.length_command(key.target_name()))?;
        if target_length < source_length {
            return Err(Error::Incomplete { held: target_length, length: source_length });
        }
        let Some(ttl) = self.write_ttl(key)? else { return Ok(PagedOutcome::Gone) };
        Ok(if self.rename_draft(key)? {
            PagedOutcome::Complete { ttl, expiring_field_count }
        } else {
            PagedOutcome::Skipped
        })
    }

    /// Writes the source's elements to a key that has `target_length` of them. Returns how many fields had a TTL.
    fn write_elements(&mut self, key: &Key, target_length: usize) -> Result<u64, Error> {
        // A partial stream cannot be resumed, so start over. `DEL` is safe, because streams need strong mode, where the
        // target has seen every write.
        let delete_partial_stream =
            (key.kind == Kind::Stream).then(|| command("DEL", key.target_name()));
        self.target.execute(self.delete_if_replacing(key).or(delete_partial_stream).as_slice())?;
        match key.kind {
            Kind::Stream => stream::copy(key, self.source, self.target, self.summary).map(|()| 0),
            Kind::List => self.copy_list(key, target_length).map(|()| 0),
            Kind::Hash => self.copy_scanned(key, "HSCAN"),
            Kind::Set => self.copy_scanned(key, "SSCAN"),
            _ => self.copy_scanned(key, "ZSCAN"),
        }
    }

    /// Copies the key's TTL and returns it, or `None` if the key is gone.
    fn write_ttl(&mut self, key: &Key) -> Result<Option<Ttl>, Error> {
        let requested_at = self.source_time();
        let ttl = Ttl::new(self.source.query(&command("PTTL", &key.name))?, requested_at);
        let Some(expiry) = ttl.expiry(self.backup_time) else { return Ok(None) };
        self.target.execute(expiry.map(|it| it.command(key.target_name())).as_slice())?;
        Ok(Some(ttl))
    }

    /// Copies a collection with the given scan command. Returns the number of hash fields that had a TTL.
    fn copy_scanned(&mut self, key: &Key, scan: &str) -> Result<u64, Error> {
        let (mut cursor, mut expiring_field_count) = (0_u64, 0);
        loop {
            let read = command(scan, (&key.name, cursor, "COUNT", key.elements_per_page()));
            let (next, items): (u64, Vec<Vec<u8>>) = self.source.query(&read)?;
            let query = self.field_ttls_query(key, &items);
            let mut replies = self.source.pipeline(query.as_slice())?;
            let page = self.take_field_ttls(key, items, &mut replies)?;
            self.target.execute(&key.add_commands(&page.items)?)?;
            self.summary.tick();
            (cursor, expiring_field_count) =
                (next, expiring_field_count + page.expiring_field_count);
            if cursor == 0 {
                return Ok(expiring_field_count);
            }
        }
    }

    /// Appends the source's elements from index `target_length` on.
    fn copy_list(&mut self, key: &Key, target_length: usize) -> Result<(), Error> {
        let page_length = key.elements_per_page();
        for first in (target_length..key.length).step_by(page_length) {
            let read = command("LRANGE", (&key.name, first, first + page_length - 1));
            let items: Vec<Vec<u8>> = self.source.query(&read)?;
            self.target.execute(&key.add_commands(&items)?)?;
            self.summary.tick();
        }
        // Fail if the length has changed: pushes and pops shift the indexes, so the pages may have missed or repeated
        // elements. A length of 0 means that the key is gone, which is no failure.
        let source_length: usize = self.source.query(&key.kind.length_command(&key.name))?;
        if source_length == key.length || source_length == 0 {
            Ok(())
        } else {
            Err(Error::SourceListChanged)
        }
    }
}

/// Consumes the two replies with a key's value and TTL. Both are consumed even if the first is an error.
fn take_value_and_ttl(
    key: &Key,
    replies: &mut Replies,
    requested_at: Instant,
) -> Result<(Vec<Vec<u8>>, Ttl), Error> {
    let items = match key.kind {
        Kind::String => replies.take::<Option<Vec<u8>>>().map(|value| value.into_iter().collect()),
        _ => replies.take(),
    };
    let ttl = Ttl::new(replies.take()?, requested_at);
    Ok((items?, ttl))
}
