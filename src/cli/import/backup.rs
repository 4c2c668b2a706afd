//! `quorumor restore --as-new`: an import whose source is a backup.
//!
//! A backup consists of *pieces*, each with the cells of some whole keys. (They are unrelated to the pieces in which
//! nodes transfer large values.) Each piece is merged into a temporary store. That store takes the place of the source
//! server, and answers the read commands of `copy::Copier` as a node would. This keeps only one piece in memory at a
//! time, and leaves it to the store to assemble values from cells.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Seek;
use std::path::Path;
use std::time::Instant;

use redis::{Arg, Cmd, Value, cmd};

use super::Existing;
use super::connection::{CommandExecutor, Connection, Error, Replies, Side, command};
use super::copy::{Copier, FieldTtls};
use super::expected_keys::ExpectedKeys;
use super::partial;
use super::summary::{Job, Summary};
use super::ttl::BackupTime;
use crate::cli::Exit;
use crate::cli::backup::{bytes_bar, print_warning};
use crate::cli::keys::Target;
use crate::protocol::command::context::Context;
use crate::protocol::command::operation::{Answer, Moment};
use crate::protocol::command::parse::{Call, OwnedArguments};
use crate::protocol::command::task::Task;
use crate::protocol::lifecycle::restore::BackedUp;
use crate::protocol::model::database::Database;
use crate::protocol::model::role::Role;
use crate::protocol::model::time::WallTime;
use crate::protocol::store::Store;
use crate::server::MakeError;
use crate::server::admin::backup::each_piece;

/// The most keys in one pipeline.
const BATCH_KEYS: usize = 250;

/// What to restore, and how.
pub(in crate::cli) struct Plan<'a> {
    pub(in crate::cli) path: &'a Path,
    pub(in crate::cli) prefix: &'a [u8],
    pub(in crate::cli) existing: Existing,
    pub(in crate::cli) is_dry_run: bool,
    pub(in crate::cli) json: bool,
}

/// Verifies the whole file, and then writes its keys. Blocks.
pub(in crate::cli) fn run(mut file: File, target: &Target, plan: &Plan<'_>) -> Exit {
    let shown_path = plan.path.display();
    let key_count = match count_keys(&mut file, plan.prefix) {
        Ok(0) if !plan.prefix.is_empty() => {
            let prefix = plan.prefix.escape_ascii();
            return Exit::NotFound.because(format!(
                "no key in {shown_path} begins with \"{prefix}\"; --prefix takes no pattern"
            ));
        }
        Ok(keys) => keys,
        Err(error) => {
            return Exit::Failed.because(format!("{shown_path}: {error}; nothing was restored"));
        }
    };
    let target = match target.connect() {
        Ok(open) => Connection::new(Side::Target, open.address, open.transport),
        Err(failure) => return failure.into(),
    };
    let mut summary = Summary::new(if plan.is_dry_run { Job::DryRun } else { Job::Restore });
    summary.begin(vec![shown_path.to_string()], key_count);
    let outcome = restore(file, target, plan, &mut summary);
    summary.finish(outcome.err(), plan.json)
}

/// Counts the keys to restore, and rewinds the file.
fn count_keys(file: &mut File, prefix: &[u8]) -> Result<u64, MakeError> {
    let (bar, mut key_count) = (bytes_bar(file.metadata().ok().map(|it| it.len())), 0);
    bar.set_prefix("checking ");
    let count_piece = |cells: &[BackedUp]| {
        key_count += key_names(cells, prefix).values().map(|names| names.len() as u64).sum::<u64>();
        Ok::<_, MakeError>(())
    };
    let warning = each_piece(&mut *file, |bytes| bar.set_position(bytes), count_piece);
    bar.finish_and_clear();
    print_warning(warning?);
    file.rewind().map_err(MakeError::Read)?;
    Ok(key_count)
}

/// Copies the backup's keys to the target, piece by piece, and then verifies that the target still has them.
fn restore(
    file: File,
    mut target: Connection,
    plan: &Plan<'_>,
    summary: &mut Summary,
) -> Result<(), Error> {
    let is_strong = target.is_strong()?;
    // A target that never evicts can lose a restored key only because a client deletes it, which is no failure.
    if target.info()?.field("maxmemory_policy") == Some("noeviction") {
        summary.allow_deletes();
    }
    target.identify_as_import()?;
    let shard_first_slots = target.shard_first_slots();
    // A backup has absolute expiry times, so evaluate them by the target's clock.
    let (seconds, micros): (u64, u64) = target.query(&cmd("TIME"))?;
    let wall = WallTime(seconds.saturating_mul(1000).saturating_add(micros / 1000));
    let backup_time = BackupTime { instant: Instant::now(), wall };
    let (mut expected_keys, mut cleaned_databases) = (ExpectedKeys::new(), BTreeSet::new());
    let copy_piece = |cells: &[BackedUp]| {
        let names = key_names(cells, plan.prefix);
        if names.is_empty() {
            return Ok(());
        }
        let mut piece = Piece::new(cells, wall);
        for (database, names) in names {
            let database_index = database.index() as u32;
            piece.database = database;
            target.query::<()>(&command("SELECT", database_index))?;
            summary.begin_database(database_index);
            let mut copier = Copier {
                source: &mut piece,
                target: &mut target,
                database: database_index,
                existing: plan.existing,
                field_ttls: FieldTtls::Absent,
                is_strong,
                backup_time: Some(backup_time),
                shard_first_slots: &shard_first_slots,
                expected_keys: &mut expected_keys,
                summary,
            };
            // Once per database, delete the temporary keys that an interrupted restore has left.
            if !plan.is_dry_run && cleaned_databases.insert(database) {
                partial::discard_drafts(copier.target)?;
            }
            for names in names.chunks(BATCH_KEYS).map(<[_]>::to_vec) {
                if plan.is_dry_run { copier.dry_run(names) } else { copier.copy_by_name(names) }?;
            }
        }
        Ok::<_, Error>(())
    };
    each_piece(file, |_| {}, copy_piece)?;
    if plan.is_dry_run { Ok(()) } else { expected_keys.verify(&mut target, summary) }
}

/// Returns the non-internal keys that have a value and begin with `prefix`, by database. The input is sorted by key.
fn key_names(cells: &[BackedUp], prefix: &[u8]) -> BTreeMap<Database, Vec<Vec<u8>>> {
    let mut names = BTreeMap::<_, Vec<Vec<u8>>>::new();
    for cell in cells.iter().filter(|it| !it.is_deletion()).map(|BackedUp(stored)| &stored.cell) {
        let (database, name) = Database::split(&cell.key);
        // A `Deadline` cell holds only the key's TTL, so it does not show that the key has a value.
        let is_value = !cell.key.is_internal() && Role::of(&cell.field) != Role::Deadline;
        if is_value && name.starts_with(prefix) {
            let names = names.entry(database).or_default();
            if names.last().is_none_or(|last| last != name) {
                names.push(name.to_vec());
            }
        }
    }
    names
}

impl From<MakeError> for Error {
    fn from(error: MakeError) -> Self {
        Self::Backup(error.to_string())
    }
}

/// A store with one piece of a backup. Reads evaluate TTLs at `now`.
struct Piece {
    store: Store,
    /// The database that reads refer to, as after a `SELECT`.
    database: Database,
    now: WallTime,
}

impl Piece {
    fn new(cells: &[BackedUp], now: WallTime) -> Self {
        let mut store = Store::new(fastrand::u64(..));
        for BackedUp(stored) in
            cells.iter().filter(|BackedUp(stored)| !stored.cell.key.is_internal())
        {
            store.merge(stored.stamp, stored.seq, stored.cell.clone());
        }
        Self { store, database: Database::DEFAULT, now }
    }

    /// Executes a read command. Returns `None` for a command that is not about keys.
    fn answer(&self, command: &Cmd) -> Option<Answer> {
        let arguments = command.args_iter().filter_map(|argument| match argument {
            Arg::Simple(bytes) => Some(bytes),
            _ => None,
        });
        let owned: OwnedArguments = arguments.collect();
        let call = Call::new(owned.arguments()).ok()?;
        let step = call.step(self.now, None)?.ok()?;
        let task = Task::new(Context { database: self.database, ..Context::default() }, step);
        Some(task.read_store(&self.store, Moment { wall: self.now, seed: 0 }).answer)
    }
}

impl CommandExecutor for Piece {
    fn pipeline(&mut self, commands: &[Cmd]) -> Result<Replies, Error> {
        let reply = |command| self.answer(command).map_or(Ok(Value::Nil), to_resp2);
        Ok(Replies::new(Side::Source, commands.iter().map(reply).collect::<Result<_, _>>()?))
    }
}

/// Converts an answer to the value that a RESP2 client would receive.
fn to_resp2(answer: Answer) -> Result<Value, Error> {
    Ok(match answer {
        Answer::Ok => Value::Okay,
        Answer::Nil | Answer::NilArray => Value::Nil,
        Answer::Integer(number) => Value::Int(number),
        // The `Debug` format parses back to the same number.
        Answer::Double(number) => Value::BulkString(format!("{number:?}").into_bytes()),
        Answer::Status(text) => Value::SimpleString(text),
        Answer::Bulk(bytes) => Value::BulkString(bytes),
        Answer::Array(all) | Answer::Map(all) | Answer::Pairs(all) | Answer::Set(all) => {
            Value::Array(all.into_iter().map(to_resp2).collect::<Result<_, _>>()?)
        }
        Answer::Refused(reason) => return Err(Error::Backup(reason.to_string())),
        Answer::Misread(reason) => return Err(Error::Backup(reason.escape_ascii().to_string())),
    })
}
