//! Recovery: replays a data directory, and cleans up after a crash.
//!
//! [`read`] changes nothing. It visits the newest snapshot and the segments (the journal's files) from its number on,
//! in order. It returns a [`RepairPlan`] of the repairs that must precede any append: where to truncate a *torn tail*
//! (a write that a power failure interrupted), which files are obsolete, and which segment comes next.
//! [`RepairPlan::apply`] performs them. After a crash in between, the next start arrives at the same plan. A *salvage*
//! reads all files instead, skips what is unreadable, and repairs nothing.
//!
//! What must stay true: the visited records are an exact prefix of those appended since the snapshot, and include all
//! acknowledged ones; otherwise an error gives the location. To that end, segment numbers must be consecutive and start
//! at 1 or at the snapshot's number. A finished segment has an *end marker*, which says whether the next one exists.
//! And `journal.blob` has the number of the *required segment*: that segment or a later one must exist.
//!
//! A running journal discards records while its disk is full or has failed, which leaves a *gap*. The records after a
//! gap would not be an exact prefix. So recovery ignores the segments after it, unless a later snapshot has the effects
//! of the discarded records.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::directory::{
    Directory, file_names, journal_blob_path, read_required_segment, set_aside,
};
use super::error::{Rejected, StorageError};
use super::frame::{
    self, FILE_HEADER_BYTES, FileHeader, FileKind, FrameAtOffset, Kind, PAYLOAD_BYTES_MAX, Salt,
};
use super::segment::{
    Ending, is_truncated, is_zero, parse_file_number, scan, segment_path, snapshot_path,
};
use super::snapshot::{header_error, read_snapshot};
use crate::system;

/// The maximum size of a segment, which fits the longest record. It is bounded because a segment is read into memory at
/// once.
pub(crate) const SEGMENT_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + (1 << 20);
/// The maximum number of damaged locations that are listed. More would not help an operator.
const SKIPPED_MAX: usize = 1000;
/// While a snapshot is read, progress is reported each time this many more bytes have been read.
const PROGRESS_STEP_BYTES: u64 = 1 << 20;
const TRUNCATED: &str = "the file is truncated, possibly by an interrupted copy";

/// Where a record comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameKind {
    /// A piece of the state, as it was written into a snapshot.
    Snapshot,
    /// A record, as it was appended.
    Journal,
}

/// A record that was read back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveredFrame<'a> {
    /// Where it comes from.
    pub kind: FrameKind,
    /// The record's payload.
    pub bytes: &'a [u8],
}

/// The progress of a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// Bytes of files read so far.
    pub bytes_read: u64,
    /// Bytes of all files that will be read.
    pub bytes_total: u64,
}

/// A torn tail that was truncated: a write that was in flight when the power failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cut {
    /// The segment.
    pub path: PathBuf,
    /// The offset at which it was truncated.
    pub offset: u64,
    /// The number of bytes removed.
    pub bytes: u64,
}

/// Unreadable data that a salvage skipped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skipped {
    /// The file.
    pub path: PathBuf,
    /// The offset in the file.
    pub offset: u64,
    /// What was wrong.
    pub what: String,
}

/// The report of a recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The number of the snapshot that was read.
    pub snapshot: Option<u64>,
    /// How many segments were read.
    pub segments: u64,
    /// How many records were read, those of the snapshot included.
    pub frames: u64,
    /// The total size of the files that were read.
    pub bytes: u64,
    /// The torn tail that was truncated, if any.
    pub cut: Option<Cut>,
    /// Segments left out because records had been discarded before them and no snapshot was
    /// finished since. Nothing in them was reported durable.
    pub segments_after_gap: u64,
    /// The first thousand locations that a salvage skipped.
    pub skipped: Vec<Skipped>,
    /// The folder to which damaged snapshots were moved. This happens if the older files that they were to replace
    /// still exist, so that recovery could use those instead.
    pub set_aside: Option<PathBuf>,
}

/// The repairs that must precede any append.
#[derive(Debug, Default)]
pub(super) struct RepairPlan {
    pub(super) report: Recovery,
    /// The number of the segment in which the journal continues.
    pub(super) next_segment: u64,
    tail: Option<Tail>,
    /// Obsolete files, in a safe order of removal.
    obsolete_files: Vec<String>,
    /// Damaged snapshots, which are moved aside.
    damaged_snapshots: Vec<String>,
    /// Segments and snapshots that stay, with their lengths.
    pub(super) segment_lengths: BTreeMap<u64, u64>,
    pub(super) snapshot_lengths: BTreeMap<u64, u64>,
}

/// The end of the last segment with records, from where no frame says that it was synced.
///
/// After a failed sync, Linux keeps the pages that it could not write, and marks them clean. They can be read until the
/// machine restarts, and a second sync succeeds without writing them. So recovery writes the tail again.
#[derive(Debug)]
struct Tail {
    segment: u64,
    offset: usize,
    bytes: Vec<u8>,
    has_end_marker: bool,
}

type Visit<'a> = &'a mut dyn FnMut(RecoveredFrame<'_>) -> Result<(), Rejected>;

/// Reads a directory. Changes nothing.
pub(super) fn read(
    directory: &Directory,
    salvage: bool,
    visit: Visit<'_>,
    progress: &mut dyn FnMut(Progress),
) -> Result<RepairPlan, StorageError> {
    let path = directory.path();
    let names = file_names(path)?;
    let numbers =
        |prefix| names.iter().filter_map(|name| parse_file_number(name, prefix)).collect();
    let segments: BTreeSet<u64> = numbers("segment-");
    let snapshots: BTreeSet<u64> = numbers("snapshot-");
    let mut reader = Reader {
        directory,
        visit,
        progress,
        done_bytes: 0,
        total_bytes: 0,
        plan: RepairPlan::default(),
    };
    reader.plan.segment_lengths = file_lengths(&segments, |number| segment_path(path, number))?;
    reader.plan.snapshot_lengths = file_lengths(&snapshots, |number| snapshot_path(path, number))?;
    if salvage {
        reader.salvage(&segments, &snapshots)?;
    } else {
        check_required_segment(path, &segments, &snapshots)?;
        reader.replay(&segments, &snapshots)?;
    }
    Ok(reader.plan)
}

/// Returns the length of each numbered file.
fn file_lengths(
    numbers: &BTreeSet<u64>,
    path: impl Fn(u64) -> PathBuf,
) -> Result<BTreeMap<u64, u64>, StorageError> {
    let length = |number: &u64| {
        let path = path(*number);
        let length = path.metadata().map_err(|source| StorageError::io("read", &path, source))?;
        Ok((*number, length.len()))
    };
    numbers.iter().map(length).collect()
}

/// Checks that the required segment of `journal.blob`, or a later one, exists.
pub(super) fn check_required_segment(
    path: &Path,
    segments: &BTreeSet<u64>,
    snapshots: &BTreeSet<u64>,
) -> Result<(), StorageError> {
    match read_required_segment(path)? {
        // `journal.blob` is the first file that a directory gets, so a crash cannot explain its absence.
        None => Err(StorageError::Incomplete { path: journal_blob_path(path) }),
        // The very first start may have crashed between creating its segment and updating `journal.blob`.
        Some(0) if snapshots.is_empty() && segments.iter().all(|number| *number == 1) => Ok(()),
        Some(0) => {
            let what = "it records no segments, but segments exist";
            Err(StorageError::Damaged { path: journal_blob_path(path), offset: 0, what })
        }
        Some(required) if segments.last().is_none_or(|last| *last < required) => {
            Err(StorageError::Incomplete { path: segment_path(path, required) })
        }
        Some(_) => Ok(()),
    }
}

/// Records a location that a salvage skipped.
pub(super) fn record_skipped(skipped: &mut Vec<Skipped>, path: &Path, offset: u64, what: String) {
    if skipped.len() < SKIPPED_MAX {
        skipped.push(Skipped { path: path.to_owned(), offset, what });
    }
}

/// Returns the first missing segment number from `start` on.
fn first_missing_segment(segments: &BTreeSet<u64>, start: u64) -> Option<u64> {
    let last = segments.last().copied().unwrap_or(0).max(start);
    (start..=last).find(|number| !segments.contains(number))
}

/// Reads the files of a directory, and builds the plan.
struct Reader<'a> {
    directory: &'a Directory,
    visit: Visit<'a>,
    progress: &'a mut dyn FnMut(Progress),
    /// The bytes read so far, and the bytes to read in all, for `progress`.
    done_bytes: u64,
    total_bytes: u64,
    plan: RepairPlan,
}

impl Reader<'_> {
    /// Replays the chosen snapshot and the segments after it, and plans the removal of the files before it.
    fn replay(
        &mut self,
        segments: &BTreeSet<u64>,
        snapshots: &BTreeSet<u64>,
    ) -> Result<(), StorageError> {
        let path = self.directory.path().to_owned();
        let snapshot = self.choose_snapshot(segments, snapshots)?;
        let first_segment = snapshot.unwrap_or(1);
        if !segments.is_empty() || snapshot.is_some() {
            match first_missing_segment(segments, first_segment) {
                None => {}
                // The segments do not start at 1, so a snapshot must have replaced the earlier ones. Report that
                // snapshot as missing.
                Some(1) if snapshot.is_none() => {
                    let oldest = segments.first().copied().unwrap_or(1);
                    return Err(StorageError::Incomplete { path: snapshot_path(&path, oldest) });
                }
                Some(missing) => {
                    return Err(StorageError::Incomplete { path: segment_path(&path, missing) });
                }
            }
        }
        let lengths = self.plan.segment_lengths.range(first_segment..).map(|(_, length)| *length);
        let snapshot_bytes = snapshot.and_then(|it| self.plan.snapshot_lengths.get(&it)).copied();
        self.total_bytes = lengths.sum::<u64>() + snapshot_bytes.unwrap_or(0);
        if let Some(number) = snapshot {
            self.plan.report.snapshot = Some(number);
            let salvage = false;
            self.replay_snapshot(number, salvage)?;
        }
        let old_segments = segments.range(..first_segment).map(|it| (*it, "segment"));
        let old_snapshots = snapshots.range(..first_segment).map(|it| (*it, "snapshot"));
        for (number, kind) in old_segments.chain(old_snapshots) {
            self.plan.obsolete_files.push(format!("{kind}-{number:012}"));
        }
        self.replay_segments(segments, first_segment)
    }

    /// Chooses the snapshot to replay: the newest, unless it is damaged and the files that it replaced still exist.
    /// `None` means a replay from segment 1.
    fn choose_snapshot(
        &mut self,
        segments: &BTreeSet<u64>,
        snapshots: &BTreeSet<u64>,
    ) -> Result<Option<u64>, StorageError> {
        let path = self.directory.path().to_owned();
        let mut newest_damage = None;
        for number in snapshots.iter().rev() {
            // A replay could also start from an older snapshot or from segment 1, if all segments since then exist.
            let mut older_starts = snapshots.range(..*number).copied().chain([1]);
            let has_fallback = older_starts
                .any(|start| start < *number && first_missing_segment(segments, start).is_none());
            if !has_fallback {
                // Without a fallback it is pointless to verify this snapshot first. The replay will find any damage.
                // But if a newer snapshot is damaged and this one's segments are incomplete, report that damage as the
                // cause.
                return match newest_damage {
                    Some(error) if first_missing_segment(segments, *number).is_some() => Err(error),
                    _ => Ok(Some(*number)),
                };
            }
            let path = snapshot_path(&path, *number);
            let id = self.directory.id();
            // Verify the whole snapshot before any of it is replayed, while the fallback is still possible.
            let salvage = false;
            let verified = read_snapshot(&path, id, *number, salvage, &mut |_| Ok(()), &mut |_| {});
            match verified {
                Ok(_) => return Ok(Some(*number)),
                Err(error @ StorageError::Damaged { .. }) => {
                    newest_damage.get_or_insert(error);
                    self.plan.damaged_snapshots.push(format!("snapshot-{number:012}"));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    fn replay_snapshot(&mut self, number: u64, salvage: bool) -> Result<(), StorageError> {
        let path = snapshot_path(self.directory.path(), number);
        let (visit, progress) = (&mut self.visit, &mut self.progress);
        let (done_before, total_bytes) = (self.done_bytes, self.total_bytes);
        let (mut done_bytes, mut reported_bytes) = (done_before, done_before);
        let found = read_snapshot(
            &path,
            self.directory.id(),
            number,
            salvage,
            &mut |bytes| visit(RecoveredFrame { kind: FrameKind::Snapshot, bytes }),
            &mut |bytes| {
                done_bytes += bytes;
                if done_bytes - reported_bytes >= PROGRESS_STEP_BYTES {
                    reported_bytes = done_bytes;
                    progress(Progress { bytes_read: done_bytes, bytes_total: total_bytes });
                }
            },
        )?;
        self.plan.report.frames += found.piece_count;
        for skipped in found.skipped {
            record_skipped(&mut self.plan.report.skipped, &path, skipped.offset, skipped.what);
        }
        let length = self.plan.snapshot_lengths.get(&number).copied().unwrap_or(0);
        self.report_progress(length);
        Ok(())
    }

    fn report_progress(&mut self, bytes: u64) {
        self.done_bytes += bytes;
        self.plan.report.bytes += bytes;
        (self.progress)(Progress { bytes_read: self.done_bytes, bytes_total: self.total_bytes });
    }

    /// Replays the segments from `first` on, and plans where the journal continues.
    fn replay_segments(
        &mut self,
        segments: &BTreeSet<u64>,
        first: u64,
    ) -> Result<(), StorageError> {
        let path = self.directory.path().to_owned();
        let last = segments.last().copied().unwrap_or(0);
        let mut file = Vec::new();
        // `unmarked_end` is the segment and offset at which the records stop without an end marker, as after a crash.
        // No later segment may have records then.
        let mut unmarked_end: Option<(u64, usize)> = None;
        let mut last_before_gap = last;
        for number in segments.range(first..).copied() {
            let path_of_segment = segment_path(&path, number);
            load_segment(&path_of_segment, &mut file)?;
            let kind = FileKind::Segment;
            let header = FileHeader::decode(&file, kind, self.directory.id(), number)
                .map_err(|bad| header_error(&path_of_segment, bad))?;
            // A gap just before segment `first` is harmless, because the snapshot has the effects of the discarded
            // records. Any later gap ends the replay.
            if header.after_gap && number != first {
                self.plan.report.segments_after_gap = last - number + 1;
                last_before_gap = number - 1;
                break;
            }
            if let Some((unmarked_segment, records_end)) = unmarked_end {
                self.check_unused(
                    &file,
                    &path_of_segment,
                    header.salt(),
                    unmarked_segment,
                    records_end,
                )?;
                self.report_progress(file.len() as u64);
                continue;
            }
            let visit = &mut self.visit;
            let scan = scan(&file, header.salt(), |offset, bytes| {
                visit(RecoveredFrame { kind: FrameKind::Journal, bytes }).map_err(|reason| {
                    let (path, offset) = (path_of_segment.clone(), offset as u64);
                    StorageError::Rejected { path, offset, reason }
                })
            })?;
            self.plan.report.segments += 1;
            self.plan.report.frames += scan.record_count;
            if scan.record_count > 0 {
                self.plan.tail = Some(Tail {
                    segment: number,
                    offset: scan.synced_offset,
                    bytes: file.get(scan.synced_offset..scan.end_offset).unwrap_or_default().into(),
                    has_end_marker: matches!(scan.ending, Ending::Marker(_)),
                });
            }
            let offset = scan.end_offset as u64;
            let lacks_end_marker = matches!(scan.ending, Ending::Unmarked | Ending::Torn);
            if lacks_end_marker && is_truncated(&file, &header, scan.end_offset) {
                return Err(StorageError::Damaged {
                    path: path_of_segment,
                    offset,
                    what: TRUNCATED,
                });
            }
            match scan.ending {
                // This end marker says that the next segment exists.
                Ending::Marker(Kind::Rotated) if number == last => {
                    return Err(StorageError::Incomplete { path: segment_path(&path, last + 1) });
                }
                Ending::Marker(_) => {}
                Ending::Unmarked => unmarked_end = Some((number, scan.end_offset)),
                Ending::Torn => {
                    unmarked_end = Some((number, scan.end_offset));
                    let rest = file.get(scan.end_offset..).unwrap_or_default();
                    // The torn bytes reach up to the last byte that is not zero.
                    let bytes = rest.iter().rposition(|byte| *byte != 0).map_or(0, |it| it + 1);
                    let bytes = bytes as u64;
                    self.plan.report.cut = Some(Cut { path: path_of_segment, offset, bytes });
                }
                Ending::Damaged(what) => {
                    return Err(StorageError::Damaged { path: path_of_segment, offset, what });
                }
            }
            self.report_progress(file.len() as u64);
        }
        // A segment without records is replaced, and needs no end marker.
        self.plan.next_segment = self.plan.tail.as_ref().map_or(first, |tail| tail.segment + 1);
        debug_assert!(last_before_gap + 1 >= self.plan.next_segment, "no hole is left behind");
        // Remove the later segments from the last one backwards, so that after a crash the remaining numbers are still
        // consecutive. Segment `next_segment` is overwritten instead.
        let surplus = segments.range(self.plan.next_segment + 1..).rev();
        self.plan.obsolete_files.extend(surplus.map(|number| format!("segment-{number:012}")));
        Ok(())
    }

    /// Checks that the segment in `file` is unused. It must be, because the records of the earlier `unmarked_segment`
    /// stop at `records_end` without an end marker.
    fn check_unused(
        &self,
        file: &[u8],
        path: &Path,
        salt: Salt,
        unmarked_segment: u64,
        records_end: usize,
    ) -> Result<(), StorageError> {
        if is_zero(file.get(FILE_HEADER_BYTES..).unwrap_or_default()) {
            return Ok(());
        }
        if frame::find_header(file, salt, FILE_HEADER_BYTES, |_| true).is_some() {
            let what = "records end here, but the next segment has more";
            let path = segment_path(self.directory.path(), unmarked_segment);
            return Err(StorageError::Damaged { path, offset: records_end as u64, what });
        }
        let (path, offset) = (path.to_owned(), FILE_HEADER_BYTES as u64);
        let what = "no record begins here, though the segment is in use";
        Err(StorageError::Damaged { path, offset, what })
    }

    /// Visits everything that is readable in all snapshots and segments, and records what is damaged or missing.
    fn salvage(
        &mut self,
        segments: &BTreeSet<u64>,
        snapshots: &BTreeSet<u64>,
    ) -> Result<(), StorageError> {
        let path = self.directory.path().to_owned();
        let all = self.plan.segment_lengths.values().chain(self.plan.snapshot_lengths.values());
        self.total_bytes = all.sum();
        let required_by_blob = self.salvage_required_segment(segments);
        let first_expected = snapshots.last().copied().unwrap_or(1);
        if let Some(first) = segments.first().filter(|first| **first > first_expected) {
            let what = format!("the data before segment {first} is missing");
            record_skipped(&mut self.plan.report.skipped, &snapshot_path(&path, *first), 0, what);
        }
        for number in snapshots {
            self.replay_snapshot(*number, true)?;
            self.plan.report.snapshot = Some(*number);
        }
        let mut file = Vec::new();
        let (mut next_expected, mut required) = (None, required_by_blob);
        // The previous segment, if it has no end marker and no snapshot has replaced it.
        let mut unmarked_segment: Option<PathBuf> = None;
        let record_missing = |skipped: &mut Vec<Skipped>, number| {
            record_skipped(
                skipped,
                &segment_path(&path, number),
                0,
                "the segment is missing".to_owned(),
            );
        };
        for number in segments.iter().copied() {
            let segment = segment_path(&path, number);
            for missing in next_expected.into_iter().flat_map(|it| it..number) {
                record_missing(&mut self.plan.report.skipped, missing);
                if self.plan.report.skipped.len() >= SKIPPED_MAX {
                    break;
                }
            }
            next_expected = Some(number + 1);
            self.plan.report.segments += 1;
            if let Err(error) = load_segment(&segment, &mut file) {
                record_skipped(&mut self.plan.report.skipped, &segment, 0, error.to_string());
                continue;
            }
            // A crash leaves no records behind an unmarked end, except after a gap. An old copy of that segment does.
            let header = FileHeader::decode(&file, FileKind::Segment, self.directory.id(), number);
            if let Some(previous) = unmarked_segment.take()
                && header.is_ok_and(|header| !header.after_gap)
                && !is_zero(file.get(FILE_HEADER_BYTES..).unwrap_or_default())
            {
                let what = "its last records are missing, as in an old copy".to_owned();
                record_skipped(&mut self.plan.report.skipped, &previous, 0, what);
            }
            let skipped_count = self.plan.report.skipped.len();
            let end_marker = self.salvage_segment(&segment, &file, number);
            let is_reported = self.plan.report.skipped.len() > skipped_count;
            if end_marker.is_none() && !is_reported && number >= first_expected {
                unmarked_segment = Some(segment);
            }
            self.report_progress(file.len() as u64);
            // If the last segment's end marker says that another follows, that one is missing too. Report it unless
            // `salvage_required_segment` has.
            if end_marker == Some(Kind::Rotated) && segments.last() == Some(&number) {
                required = required.max(number + 1);
                if required > required_by_blob {
                    record_missing(&mut self.plan.report.skipped, required);
                }
            }
        }
        let last = segments.last().max(snapshots.last()).copied().unwrap_or(0);
        // Also skip the number of a missing segment, so that the new one is not mistaken for it.
        self.plan.next_segment = last.max(required) + 1;
        Ok(())
    }

    /// Returns the number of the required segment, or 0 if `journal.blob` is unreadable. Records a missing or
    /// unreadable `journal.blob`, or a missing required segment, as skipped.
    fn salvage_required_segment(&mut self, segments: &BTreeSet<u64>) -> u64 {
        let path = self.directory.path();
        let skipped = &mut self.plan.report.skipped;
        match read_required_segment(path) {
            Ok(Some(required)) => {
                if segments.last().copied().unwrap_or(0) < required {
                    let what = "the segment is missing, and so are all later ones".to_owned();
                    record_skipped(skipped, &segment_path(path, required), 0, what);
                }
                required
            }
            Ok(None) => {
                let what = "the file is missing: there may have been later segments".to_owned();
                record_skipped(skipped, &journal_blob_path(path), 0, what);
                0
            }
            Err(error) => {
                record_skipped(skipped, &journal_blob_path(path), 0, error.to_string());
                0
            }
        }
    }

    /// Visits the readable records of a segment. Returns the kind of its end marker, if it has one.
    fn salvage_segment(&mut self, path: &Path, file: &[u8], number: u64) -> Option<Kind> {
        let (kind, id) = (FileKind::Segment, self.directory.id());
        let salt = Salt::new(kind, id, number);
        let recovery = &mut self.plan.report;
        let header = FileHeader::decode(file, kind, id, number);
        if let Err(bad) = header {
            record_skipped(&mut recovery.skipped, path, 0, header_error(path, bad).to_string());
        }
        let mut offset = FILE_HEADER_BYTES;
        let mut records_end = offset;
        while offset < file.len() {
            match frame::read_at(file, salt, offset) {
                FrameAtOffset::Frame(Kind::Data, bytes) => {
                    match (self.visit)(RecoveredFrame { kind: FrameKind::Journal, bytes }) {
                        Ok(()) => recovery.frames += 1,
                        Err(reason) => {
                            record_skipped(
                                &mut recovery.skipped,
                                path,
                                offset as u64,
                                reason.to_string(),
                            );
                        }
                    }
                    offset += frame::FRAME_HEADER_BYTES + bytes.len();
                    records_end = offset;
                }
                FrameAtOffset::Frame(kind, _) => return Some(kind),
                bad => {
                    // Resume at the next valid frame header. Zeros up to the end of the file are unused space, not
                    // damage.
                    let next = frame::find_header(file, salt, offset + 1, |_| true);
                    let what = match bad {
                        FrameAtOffset::Bad(what) => what,
                        _ => "an expected record is missing",
                    };
                    let rest = file.get(offset..next.unwrap_or(file.len())).unwrap_or_default();
                    if next.is_some() || !is_zero(rest) {
                        record_skipped(&mut recovery.skipped, path, offset as u64, what.to_owned());
                    }
                    offset = next.unwrap_or(file.len());
                }
            }
        }
        if header.is_ok_and(|header| is_truncated(file, &header, records_end)) {
            record_skipped(&mut recovery.skipped, path, records_end as u64, TRUNCATED.to_owned());
        }
        None
    }
}

/// Reads a whole segment into `bytes`.
fn load_segment(path: &Path, bytes: &mut Vec<u8>) -> Result<(), StorageError> {
    let io_error = |source| StorageError::io("read", path, source);
    bytes.clear();
    let file = File::open(path).map_err(io_error)?;
    let read = file.take(SEGMENT_BYTES_MAX as u64 + 1).read_to_end(bytes).map_err(io_error)?;
    if read > SEGMENT_BYTES_MAX {
        let (path, offset) = (path.to_owned(), SEGMENT_BYTES_MAX as u64);
        return Err(StorageError::Damaged {
            path,
            offset,
            what: "the segment exceeds the size limit",
        });
    }
    Ok(())
}

impl RepairPlan {
    /// Performs the repairs that [`read`] planned: completes the last segment, moves damaged snapshots aside, and
    /// removes obsolete files.
    pub(super) fn apply(&mut self, directory: &Directory) -> Result<(), StorageError> {
        let path = directory.path();
        if let Some(tail) = self.tail.take() {
            match tail.complete(directory) {
                Ok(bytes) => drop(self.segment_lengths.insert(tail.segment, bytes)),
                // A full copy-on-write file system overwrites nothing, and must not keep the node from starting.
                Err(error) if error.is_no_room() && tail.has_end_marker => {}
                Err(error) => return Err(error),
            }
        }
        if !self.damaged_snapshots.is_empty() {
            let names: Vec<&str> = self.damaged_snapshots.iter().map(String::as_str).collect();
            self.report.set_aside = Some(set_aside(path, &names)?);
        }
        for name in &self.obsolete_files {
            let path = path.join(name);
            fs::remove_file(&path).map_err(|source| StorageError::io("remove", &path, source))?;
        }
        for name in self.obsolete_files.iter().chain(&self.damaged_snapshots) {
            if let Some(number) = parse_file_number(name, "segment-") {
                self.segment_lengths.remove(&number);
            }
            if let Some(number) = parse_file_number(name, "snapshot-") {
                self.snapshot_lengths.remove(&number);
            }
        }
        Ok(())
    }
}

impl Tail {
    /// Makes the tail durable. If the segment lacks an end marker, adds one and truncates the segment after it. Returns
    /// the segment's length.
    fn complete(&self, directory: &Directory) -> Result<u64, StorageError> {
        let path = segment_path(directory.path(), self.segment);
        let salt = Salt::new(FileKind::Segment, directory.id(), self.segment);
        let end = self.offset + self.bytes.len();
        let write = || {
            let mut file = OpenOptions::new().write(true).open(&path)?;
            file.seek(SeekFrom::Start(self.offset as u64))?;
            file.write_all(&self.bytes)?;
            // The records are synced first, because the marker declares them synced.
            system::sync_all(&file)?;
            if !self.has_end_marker {
                let marker = frame::encode_frame(Kind::Closed, &[], salt, end as u64, end as u32);
                file.write_all(&marker)?;
                // Sync before truncating: a short file without an end marker would look damaged.
                system::sync_data(&file)?;
                file.set_len((end + marker.len()) as u64)?;
                system::sync_all(&file)?;
            }
            Ok(file.metadata()?.len())
        };
        write().map_err(|source| StorageError::io("end", &path, source))
    }
}
