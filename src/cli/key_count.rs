//! Counts the keys in a backup while it is streamed. Users think in keys, but the backup's trailer and a node's
//! response count only cells.

use std::io::{self, Read};
use std::sync::Arc;

use crate::lock::Mutex;
use crate::protocol::lifecycle::restore::{self, BackedUp};
use crate::protocol::model::cell::CellWrite;
use crate::protocol::model::role::{self, Role};
use crate::server::host::moment;
use crate::storage::{BackupPart, BackupReader};

/// Counts of the client data in a backup, without internal keys.
#[derive(Clone, Copy, Default)]
pub(super) struct KeyCount {
    /// The keys that have a value and have not expired.
    pub(super) keys: u64,
    /// The keys without a value, of which the backup has only a deletion.
    pub(super) deleted: u64,
    /// Strings, elements of collections and TTLs.
    pub(super) values: u64,
}

impl KeyCount {
    /// Adds the keys in `records`, which is one piece of a backup; no key spans two pieces. Returns `None` if this
    /// release cannot decode the piece.
    pub(super) fn with_records(mut self, records: &[u8]) -> Option<Self> {
        let (mut cells, now) = (restore::cells(records).ok()?, moment().wall);
        cells.retain(|BackedUp(kept)| !kept.cell.key.is_internal());
        for key_cells in
            cells.chunk_by(|BackedUp(one), BackedUp(next)| one.cell.key == next.cell.key)
        {
            let cells = || key_cells.iter().map(|BackedUp(kept)| (kept.stamp, &kept.cell));
            let is_value = |cell: &CellWrite| {
                cell.content.value().is_some() && Role::of(&cell.field) != Role::Deadline
            };
            let value_count = cells().filter(|(_, cell)| is_value(cell)).count() as u64;
            let has_value = value_count > 0;
            let deadline = role::visible_deadline(cells()).and_then(|(_, deadline)| deadline);
            let has_expired = deadline.is_some_and(|deadline| deadline <= now.0);
            self.values += value_count + u64::from(deadline.is_some());
            self.keys += u64::from(has_value && !has_expired);
            self.deleted += u64::from(!has_value);
        }
        Some(self)
    }
}

/// A reader that counts the keys of the backup passing through it. It stops counting at the first data that it cannot
/// decode, and leaves the error to its consumer.
pub(super) struct KeyCountingReader<R> {
    source: R,
    /// The parser of the backup; `None` once counting has stopped.
    reader: Option<BackupReader>,
    count: Arc<Mutex<KeyCount>>,
}

impl<R> KeyCountingReader<R> {
    /// Wraps `source`, and also returns a handle to the running count.
    pub(super) fn new(source: R) -> (Self, Arc<Mutex<KeyCount>>) {
        let count = Arc::default();
        (Self { source, reader: Some(BackupReader::new()), count: Arc::clone(&count) }, count)
    }
}

impl<R: Read> Read for KeyCountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.reader = self.reader.take().and_then(|mut reader| {
            reader.push(buffer.get(..length)?);
            while let Some(part) = reader.next_part().ok()? {
                if let BackupPart::Records(records) = part {
                    let mut count = self.count.lock();
                    *count = count.with_records(&records)?;
                }
            }
            Some(reader)
        });
        Ok(length)
    }
}
