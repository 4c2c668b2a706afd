//! Exhaustive tests of recovery from corrupted files.
//!
//! A small journal of a few segments is damaged in every one of these ways: each bit flipped, each file truncated at
//! each byte, each file removed, and each subset of unsynced sectors lost. Recovery must return an exact prefix of the
//! records, or an error with the location.
//!
//! Each record is stored in a *frame*, whose header says up to which offset the file was synced when the frame was
//! written. A frame thereby *vouches* for the records before that offset: if one of them is unreadable, that is damage,
//! and not a write that a power failure has torn.
//!
//! Recovery has two modes. A normal start fails on damage. *Salvage* (`--salvage`) skips the damaged parts, and reports
//! them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use futures_lite::future::block_on;
use proptest::prelude::*;

use super::directory::file_names;
use super::frame::{self, FILE_HEADER_BYTES, FRAME_HEADER_BYTES, Kind};
use super::segment::{Ending, Scan, Segment, scan, segment_path};
use super::tests::{flipped, open_with, set_version, temp_directory};
use super::*;

type Records = Vec<Vec<u8>>;

// The arguments of `sample`.
const WITH_SNAPSHOT: bool = true;
const NO_SNAPSHOT: bool = false;
const CLOSED: bool = true;
const KILLED: bool = false;

// The last argument of `read`.
const SALVAGE: bool = true;
const NORMAL_START: bool = false;

/// An intact directory, with its files' contents and its records.
struct Sample {
    directory: Directory,
    _folder: tempfile::TempDir,
    files: BTreeMap<PathBuf, Vec<u8>>,
    records: Records,
}

/// Returns options with segments so short that a few records fill one.
fn options() -> JournalOptions {
    JournalOptions { segment_bytes: 220, ..JournalOptions::new(Sync::Always) }
}

/// Returns a distinct record whose length varies with `number`.
fn record(number: usize) -> Vec<u8> {
    format!("record {number} {}", "x".repeat(number * 7 % 40)).into_bytes()
}

/// Builds a journal of several segments, optionally after a snapshot. Unless `closed`, it is left as after a kill.
fn sample(with_snapshot: bool, closed: bool) -> Sample {
    let (folder, directory) = temp_directory();
    let (journal, ..) = open_with(&directory, options()).unwrap();
    let mut records = Vec::new();
    if with_snapshot {
        block_on(journal.synced(journal.append(b"in the snapshot"))).unwrap();
        let mut snapshot = journal.begin_snapshot().unwrap();
        for number in 0..4 {
            snapshot.write(&record(number)).unwrap();
            records.push(record(number));
        }
        snapshot.finish().unwrap();
    }
    for number in 10..19 {
        // Sync each record separately, so that each vouches for the previous one.
        block_on(journal.synced(journal.append(&record(number)))).unwrap();
        records.push(record(number));
    }
    if closed {
        journal.close();
    }
    let source = directory.path().to_owned();
    // Copy the files as a kill would leave them. A running journal may be preallocating its next segment.
    let names = file_names(&source).unwrap();
    let names = names.iter().filter(|name| !name.ends_with(".new") && *name != "lock");
    let target = folder.path().join("copy");
    fs::create_dir(&target).unwrap();
    let mut files = BTreeMap::new();
    for name in names {
        let bytes = fs::read(source.join(name)).unwrap();
        fs::write(target.join(name), &bytes).unwrap();
        if name != "format" {
            files.insert(target.join(name), bytes);
        }
    }
    drop(journal);
    let directory = Directory::open(&target).unwrap();
    Sample { directory, _folder: folder, files, records }
}

/// Runs recovery without changing the directory. Returns the records that it visited, even if it then failed.
fn read(directory: &Directory, salvage: bool) -> (Records, Result<Recovery, StorageError>) {
    let mut records = Vec::new();
    let mut visit = |frame: RecoveredFrame<'_>| {
        records.push(frame.bytes.to_vec());
        Ok(())
    };
    let plan = recovery::read(directory, salvage, &mut visit, &mut |_| {});
    (records, plan.map(|plan| plan.report))
}

fn is_segment(path: &Path) -> bool {
    path.to_string_lossy().contains("segment-")
}

/// Returns the offset of the record that contains `byte` in an intact file, or 0 within the file header.
fn record_at(sample: &Sample, path: &Path, byte: usize) -> u64 {
    let file = &sample.files[path];
    // A file with an extension, such as `journal.blob`, is a *blob*: a small file that is read as a whole. Its damage
    // is always reported at offset 0.
    if byte < FILE_HEADER_BYTES || path.extension().is_some() {
        return 0;
    }
    let mut offset = FILE_HEADER_BYTES;
    while offset < file.len() {
        let next = offset + frame::first_frame_bytes(&file[offset..]);
        // A frame header that starts with four zeros is the unused rest of the segment.
        if byte < next || file[offset..].iter().take(4).all(|it| *it == 0) {
            break;
        }
        offset = next;
    }
    offset as u64
}

/// The last segment that holds records, and where the last of them begins.
fn last_record(sample: &Sample) -> (PathBuf, usize) {
    let mut last = None;
    for (path, file) in sample.files.iter().filter(|(path, _)| is_segment(path)) {
        let mut offset = FILE_HEADER_BYTES;
        while offset < file.len() && file[offset..].iter().take(4).any(|it| *it != 0) {
            // The kind is in the upper 4 bits of the frame header's first little-endian word.
            if file[offset + 3] >> 4 == Kind::Data as u8 {
                last = Some((path.clone(), offset));
            }
            offset += frame::first_frame_bytes(&file[offset..]);
        }
    }
    last.expect("a sample has records")
}

/// Checks the fixture: it has several segments, and recovers exactly.
#[test]
fn samples_are_intact() {
    for (with_snapshot, closed) in [
        (NO_SNAPSHOT, CLOSED),
        (WITH_SNAPSHOT, CLOSED),
        (NO_SNAPSHOT, KILLED),
        (WITH_SNAPSHOT, KILLED),
    ] {
        let sample = sample(with_snapshot, closed);
        assert!(sample.files.keys().filter(|path| is_segment(path)).count() > 3);
        let (records, recovery) = read(&sample.directory, NORMAL_START);
        assert_eq!(records, sample.records);
        assert_eq!(recovery.unwrap().cut, None);
        let (records, recovery) = read(&sample.directory, SALVAGE);
        assert_eq!(records, sample.records);
        assert_eq!(recovery.unwrap().skipped, []);
    }
}

/// Flips every bit in turn. Recovery must either name the damaged record, or return all records except possibly a last
/// one that nothing vouches for. Salvage must recover all but the damaged record.
fn flip_every_bit(sample: &Sample, closed: bool) {
    let (last_path, last_offset) = last_record(sample);
    for (path, good) in &sample.files {
        for bit in 0..good.len() * 8 {
            fs::write(path, flipped(good, bit)).unwrap();
            let (records, recovery) = read(&sample.directory, NORMAL_START);
            let case = format!("{} byte {}", path.display(), bit / 8);
            assert!(sample.records.starts_with(&records), "{case}");
            match recovery {
                Ok(_) => {
                    // No frame vouches for the last record of a journal that was not closed.
                    let may_be_torn = *path == last_path && bit / 8 >= last_offset && !closed;
                    let least = sample.records.len() - usize::from(may_be_torn);
                    assert!(records.len() >= least, "{case}: {} records", records.len());
                }
                Err(StorageError::Damaged { path: named, offset, .. }) => {
                    assert_eq!((&named, offset), (path, record_at(sample, path, bit / 8)));
                }
                Err(error) => panic!("{case}: {error}"),
            }
            // Salvage would double the run time, so it runs for one bit of each byte: bit 0 of byte 0, bit 1 of byte 1,
            // and so on.
            if bit % 8 != bit / 8 % 8 {
                continue;
            }
            let (salvaged, recovery) = read(&sample.directory, SALVAGE);
            recovery.unwrap_or_else(|error| panic!("{case}: {error}"));
            assert!(is_all_but_one(&salvaged, &sample.records), "{case}: {salvaged:?}");
        }
        fs::write(path, good).unwrap();
    }
}

#[test]
fn every_flipped_bit_of_a_closed_journal_is_handled() {
    flip_every_bit(&sample(WITH_SNAPSHOT, CLOSED), CLOSED);
}

#[test]
fn every_flipped_bit_of_a_killed_journal_is_handled() {
    flip_every_bit(&sample(NO_SNAPSHOT, KILLED), KILLED);
}

/// Whether `some` is `all`, or `all` without one record.
fn is_all_but_one(some: &Records, all: &Records) -> bool {
    let same = some.iter().zip(all).take_while(|(a, b)| a == b).count();
    some == all || (some.len() + 1 == all.len() && some[same..] == all[same + 1..])
}

/// After any truncation, recovery returns all records or an error that names the file.
#[test]
fn every_file_truncated_at_every_byte() {
    for (with_snapshot, closed) in [(WITH_SNAPSHOT, CLOSED), (NO_SNAPSHOT, KILLED)] {
        let sample = sample(with_snapshot, closed);
        for (path, good) in &sample.files {
            for length in 0..good.len() {
                fs::write(path, &good[..length]).unwrap();
                let (records, recovery) = read(&sample.directory, NORMAL_START);
                let case = format!("{} cut to {length}", path.display());
                assert!(sample.records.starts_with(&records), "{case}");
                match recovery {
                    Ok(_) => assert_eq!(records, sample.records, "{case}"),
                    Err(StorageError::Damaged { path: named, offset, .. }) => {
                        assert_eq!(&named, path);
                        assert!(offset <= length as u64, "{case}: {offset}");
                    }
                    Err(error) => panic!("{case}: {error}"),
                }
                let (salvaged, recovery) = read(&sample.directory, SALVAGE);
                let skipped = recovery.unwrap_or_else(|error| panic!("{case}: {error}")).skipped;
                assert!(salvaged.iter().all(|it| sample.records.contains(it)), "{case}");
                assert!(salvaged == sample.records || !skipped.is_empty(), "{case}");
            }
            fs::write(path, good).unwrap();
        }
    }
}

/// A missing file is detected, unless it had no records yet.
#[test]
fn a_missing_file_is_detected() {
    for (with_snapshot, closed) in [(WITH_SNAPSHOT, CLOSED), (NO_SNAPSHOT, KILLED)] {
        let sample = sample(with_snapshot, closed);
        let (last_path, _) = last_record(&sample);
        for (path, good) in &sample.files {
            fs::remove_file(path).unwrap();
            let (records, recovery) = read(&sample.directory, NORMAL_START);
            match recovery {
                Ok(_) => {
                    assert!(*path > last_path, "{} is not missed", path.display());
                    assert_eq!(records, sample.records);
                }
                Err(error) => {
                    assert!(matches!(error, StorageError::Incomplete { .. }), "{error}");
                }
            }
            fs::write(path, good).unwrap();
        }
        for path in sample.files.keys().filter(|path| is_segment(path)) {
            fs::remove_file(path).unwrap();
        }
        let (_, recovery) = read(&sample.directory, NORMAL_START);
        assert!(matches!(recovery, Err(StorageError::Incomplete { .. })));
        // Now leave only `format`. The directory must not be taken for a new one, because a new one has `journal.blob`.
        for path in sample.files.keys().filter(|path| path.exists()) {
            fs::remove_file(path).unwrap();
        }
        let (_, recovery) = read(&sample.directory, NORMAL_START);
        assert!(matches!(recovery, Err(StorageError::Incomplete { .. })));
    }
}

/// Whenever removed files cost records, salvage reports something as skipped.
#[test]
fn salvage_reports_missing_records() {
    for with_snapshot in [true, false] {
        let sample = sample(with_snapshot, CLOSED);
        for (path, good) in &sample.files {
            fs::remove_file(path).unwrap();
            let (records, recovery) = read(&sample.directory, SALVAGE);
            let skipped = recovery.unwrap().skipped;
            assert!(records == sample.records || !skipped.is_empty(), "{}", path.display());
            fs::write(path, good).unwrap();
        }
        // Remove the last used segment, and the preallocated one, whose existence depends on timing.
        let last: Vec<_> = sample.files.range(last_record(&sample).0..).collect();
        last.iter().for_each(|(path, _)| fs::remove_file(path).unwrap());
        let (records, recovery) = read(&sample.directory, SALVAGE);
        assert!(records.len() < sample.records.len() && !recovery.unwrap().skipped.is_empty());
        last.iter().for_each(|(path, good)| fs::write(path, good).unwrap());
        let all: Vec<&PathBuf> = sample.files.keys().collect();
        // Remove the first files, as in an interrupted copy that started with the last.
        for number in 1..=all.len() {
            all.iter().take(number).filter(|path| path.exists()).for_each(|path| {
                fs::remove_file(path).unwrap();
            });
            let (records, recovery) = read(&sample.directory, SALVAGE);
            let skipped = recovery.unwrap().skipped;
            assert!(records == sample.records || !skipped.is_empty(), "{number} files");
        }
    }
}

/// A segment of another directory, or with another number, is reported as `Mixed`.
#[test]
fn a_foreign_segment_is_refused() {
    let (one, other) = (sample(NO_SNAPSHOT, CLOSED), sample(NO_SNAPSHOT, CLOSED));
    let names: Vec<&PathBuf> = one.files.keys().filter(|path| is_segment(path)).collect();
    let foreign = &other.files[&segment_path(other.directory.path(), 1)];
    fs::write(names[0], foreign).unwrap();
    let (records, recovery) = read(&one.directory, NORMAL_START);
    assert!(matches!(recovery, Err(StorageError::Mixed { path }) if path == *names[0]));
    assert!(records.is_empty());
    fs::write(names[0], &one.files[names[1]]).unwrap();
    assert!(matches!(read(&one.directory, NORMAL_START).1, Err(StorageError::Mixed { .. })));
}

#[test]
fn a_newer_segment_is_not_taken_for_damage() {
    let sample = sample(NO_SNAPSHOT, CLOSED);
    let path = segment_path(sample.directory.path(), 1);
    let mut bytes = sample.files[&path].clone();
    set_version(&mut bytes[..FILE_HEADER_BYTES], 9);
    fs::write(&path, bytes).unwrap();
    let (_, recovery) = read(&sample.directory, NORMAL_START);
    assert!(matches!(recovery, Err(StorageError::NewerFormat { found: 9, known: 1, .. })));
}

fn encode_frames(records: &[Vec<u8>]) -> Vec<u8> {
    let mut buffer = Vec::new();
    for record in records {
        frame::push(&mut buffer, Kind::Data, record, crc32c::crc32c(record));
    }
    buffer
}

/// Scans `file` as the content of `segment`.
fn scan_records(file: &[u8], segment: &Segment) -> (Records, Scan) {
    let mut records = Vec::new();
    let scan = scan(file, segment.salt(), |_, bytes| {
        records.push(bytes.to_vec());
        Ok::<(), ()>(())
    });
    (records, scan.unwrap())
}

/// A power loss keeps any subset of the sectors written since the last sync. For each subset, recovery returns a prefix
/// with all synced records, and reports no damage.
#[test]
fn any_subset_of_unsynced_sectors_may_be_lost() {
    const SECTOR: usize = 512;
    let (_folder, directory) = temp_directory();
    let after_gap = false;
    let mut segment = Segment::create(&directory, 1, 8192, after_gap).unwrap();
    let records: Records = (0..40).map(|number| vec![number as u8; 60 + number * 3 % 80]).collect();
    let (synced, unsynced) = records.split_at(8);
    segment.write(&mut encode_frames(synced)).unwrap();
    segment.sync().unwrap();
    let before = fs::read(&segment.path).unwrap();
    // Two writes without a sync in between, as with `Sync::Interval`.
    segment.write(&mut encode_frames(&unsynced[..20])).unwrap();
    segment.write(&mut encode_frames(&unsynced[20..])).unwrap();
    let after = fs::read(&segment.path).unwrap();
    let changed: Vec<usize> = (0..8192 / SECTOR)
        .filter(|sector| before[sector * SECTOR..][..SECTOR] != after[sector * SECTOR..][..SECTOR])
        .collect();
    // Enough sectors to be interesting, and few enough to try every subset.
    assert!((7..14).contains(&changed.len()), "{}", changed.len());
    let mut torn = 0;
    for subset in 0..1 << changed.len() {
        let mut file = before.clone();
        for (_, sector) in changed.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1) {
            let range = sector * SECTOR..(sector + 1) * SECTOR;
            file[range.clone()].copy_from_slice(&after[range]);
        }
        let (found, scan) = scan_records(&file, &segment);
        assert!(records.starts_with(&found) && found.len() >= synced.len(), "{subset:b}");
        // `Unmarked` means that the records end cleanly, and `Torn` that an unsynced write is incomplete.
        assert!(matches!(scan.ending, Ending::Unmarked | Ending::Torn), "{subset:b} {scan:?}");
        torn += usize::from(scan.ending == Ending::Torn);
    }
    assert!(torn > 10, "{torn}");
    // Once synced and vouched for, a missing sector is damage.
    segment.sync().unwrap();
    segment.write(&mut encode_frames(&[b"later".to_vec()])).unwrap();
    let vouched = fs::read(&segment.path).unwrap();
    // The last sector holds the vouching frame itself.
    let (_, changed) = changed.split_last().unwrap();
    for sector in changed {
        let mut file = vouched.clone();
        file[sector * SECTOR..(sector + 1) * SECTOR]
            .copy_from_slice(&before[sector * SECTOR..(sector + 1) * SECTOR]);
        let (_, scan) = scan_records(&file, &segment);
        assert!(matches!(scan.ending, Ending::Damaged(_)), "{sector} {scan:?}");
    }
}

/// The last record contains a copy of its own segment, and is torn. The frames in that copy are invalid at their new
/// offsets, so recovery must neither read them nor take them as evidence of damage.
#[test]
fn frames_inside_a_record_vouch_for_nothing() {
    let (_folder, directory) = temp_directory();
    let after_gap = false;
    let mut segment = Segment::create(&directory, 1, 8192, after_gap).unwrap();
    for number in 0..4 {
        segment.write(&mut encode_frames(&[record(number)])).unwrap();
        segment.sync().unwrap();
    }
    let copy = fs::read(&segment.path).unwrap()[..segment.write_offset()].to_vec();
    let last_offset = segment.write_offset();
    segment.write(&mut encode_frames(&[copy])).unwrap();
    let mut file = fs::read(&segment.path).unwrap();
    file[last_offset + FRAME_HEADER_BYTES] ^= 1;
    let (found, scan) = scan_records(&file, &segment);
    assert_eq!((found.len(), scan.end_offset, scan.ending), (4, last_offset, Ending::Torn));
}

proptest! {
    /// Random bytes never cause a panic, and never yield a record.
    #[test]
    fn random_bytes_yield_no_record(
        mut bytes in proptest::collection::vec(any::<u8>(), 0..400),
        tail in 0_usize..300
    ) {
        let directory = [7; 16];
        let salt = frame::Salt::new(frame::FileKind::Segment, directory, 1);
        bytes.resize(bytes.len() + tail, 0);
        let mut records = 0;
        let scan = scan(&bytes, salt, |_, _| { records += 1; Ok::<(), ()>(()) }).unwrap();
        prop_assert_eq!(records, 0);
        prop_assert!(matches!(scan.ending, Ending::Unmarked | Ending::Torn));
    }
}

proptest! {
    // Few cases, because each syncs a dozen times.
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// All appended records are recovered, whatever their sizes and batching.
    #[test]
    fn appended_records_are_recovered(
        records in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..700), 1..12)
    ) {
        let (_folder, directory) = temp_directory();
        let (journal, ..) = open_with(&directory, options()).unwrap();
        for record in &records {
            journal.append(record);
        }
        journal.close();
        prop_assert_eq!(&read(&directory, NORMAL_START).0, &records);
    }
}
