//! The data directory: its lock, its format version, and *blobs*, which are small named files with a checksum.
//!
//! One process owns a directory at a time. It holds a lock on the file `lock`, which the operating system releases
//! however the process ends. The file `format` has the format version and the directory's random id. Every segment (a
//! file of the journal) and snapshot repeats the id, so that a file from another directory is detected. `journal.blob`
//! has the number of the *required segment*: that segment or a later one must exist, so a copy that lacks the journal
//! is detected. The number is 0 before the first segment.
//!
//! A directory is initialized in this order: `journal.blob` with 0, `format`, the caller's blobs, the first segment,
//! and `journal.blob` with that segment's number. After a crash between any two steps, initialization resumes, whereas
//! a partial copy is refused. The order tells the two apart, because a crash never leaves a file without those that
//! precede it. For example, a directory with a segment but no `format` is a partial copy.
//!
//! What must stay true: a foreign, incomplete or newer directory is refused before any of its data is changed, unless
//! it is to be salvaged; see `salvage`. Only its lock file and leftover temporary files may have been touched by then.
//! A blob is replaced atomically, even across a crash.
//!
//! Left out: network file systems, whose locks depend on the server.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crc32c::{crc32c, crc32c_append};

use super::error::StorageError;
use super::space::Space;
use crate::system;

/// The newest layout of a directory that this program knows.
pub(crate) const FORMAT_VERSION: u32 = 1;
/// The maximum size of a blob. Identities and rosters take kilobytes; data belongs in the journal.
pub(crate) const BLOB_BYTES_MAX: usize = 1 << 20;

/// The prefix of the files in which a node keeps the secret and the settings of the cluster that it has joined.
const JOINED_PREFIX: &str = "joined.";

/// The file with the token for HTTP administration.
pub(crate) const TOKEN_FILE: &str = "http.token";

pub(crate) const FORMAT_FILE: &str = "format";
pub(crate) const LOCK_FILE: &str = "lock";
/// The file that holds disk space for the time when the disk is full. It has no content, and may be missing.
pub(super) const SPARE_FILE: &str = "spare";
const FORMAT_MAGIC: &[u8; 8] = b"QRMRdir\n";
const BLOB_MAGIC: &[u8; 8] = b"QRMRblob";
const BLOB_SUFFIX: &str = ".blob";
const BLOB_NAME_MAX: usize = 32;
/// The name of the blob with the number of the required segment.
const JOURNAL_BLOB: &str = "journal";
/// The prefix of the numbered folders into which damaged files are moved.
const DAMAGED_PREFIX: &str = "damaged-";
/// The suffix of a file that is still being written, and is useless after a crash.
pub(super) const TEMPORARY_SUFFIX: &str = ".new";
/// How much of the lock file is read: more than any process id takes.
const LOCK_FILE_BYTES_MAX: u64 = 32;
/// How much of the `format` file is read: far more than it takes.
const FORMAT_BYTES_MAX: u64 = 4096;
/// The length of a blob's checksum.
const CRC_BYTES: usize = 4;

/// A data directory that this process has locked. Clones share the lock, which is released when the last one is
/// dropped.
#[derive(Debug, Clone)]
pub struct Directory {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    id: [u8; 16],
    /// Holds the lock as long as it is open.
    lock: File,
    is_journal_open: AtomicBool,
    space: Space,
}

impl Directory {
    /// Opens a data directory. If it does not exist, creates it with access only for this user.
    ///
    /// # Errors
    /// When it is in use, foreign, newer, incomplete, damaged or not writable. Its data is unchanged then.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, StorageError> {
        let path = path.as_ref();
        create_if_absent(path)?;
        // Check before locking too, so that no lock file is left in a foreign directory.
        check_is_new(path)?;
        let lock = lock(path)?;
        let is_new = check_is_new(path)?;
        remove_temporary_files(path)?;
        let id = if is_new { initialize(path)? } else { read_format(path)? };
        Ok(Self::from_locked(path, id, lock))
    }

    /// Wraps a directory that is already validated and locked.
    pub(super) fn from_locked(path: &Path, id: [u8; 16], lock: File) -> Self {
        let (path, is_journal_open) = (path.to_owned(), AtomicBool::new(false));
        let space = Space::new(&path);
        Self { inner: Arc::new(Inner { path, id, lock, is_journal_open, space }) }
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// Returns the random id that the directory got at its creation. A copy has the same id.
    pub fn id(&self) -> [u8; 16] {
        self.inner.id
    }

    #[inline]
    pub(crate) fn space(&self) -> &Space {
        &self.inner.space
    }

    /// Reads a blob. Returns `None` if it was never written.
    ///
    /// # Errors
    /// When it is damaged or cannot be read; the error names the file.
    pub(crate) fn read_blob(&self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        read_blob(&self.inner.path, name)
    }

    /// Writes a blob that only this user can read. It is durable when this returns, and a crash leaves either the old
    /// or the new content.
    ///
    /// # Errors
    /// When the name or the length is invalid, or the write fails. The old content then remains, unless only the final
    /// sync of the directory has failed.
    pub(crate) fn write_blob(&self, name: &str, bytes: &[u8]) -> Result<(), StorageError> {
        self.write_blob_up_to(name, bytes, BLOB_BYTES_MAX)
    }

    /// As [`Self::read_blob`], for a blob that may exceed [`BLOB_BYTES_MAX`].
    pub(crate) fn read_blob_up_to(
        &self,
        name: &str,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        read_blob_up_to(&self.inner.path, name, bytes_max)
    }

    /// As [`Self::write_blob`], with the size limit `bytes_max`.
    pub(crate) fn write_blob_up_to(
        &self,
        name: &str,
        bytes: &[u8],
        bytes_max: usize,
    ) -> Result<(), StorageError> {
        write_blob(&self.inner.path, name, bytes, bytes_max)
    }

    /// Writes a plain text file, with the durability and permissions of a blob.
    pub(crate) fn write_text(&self, name: &str, text: &str) -> Result<(), StorageError> {
        write_atomically(&self.inner.path.join(name), text.as_bytes())
    }

    /// Moves a blob into a new folder `damaged-<n>`. Does nothing if the blob does not exist.
    ///
    /// # Errors
    /// When it cannot be moved.
    pub(crate) fn set_aside_blob(&self, name: &str) -> Result<(), StorageError> {
        let path = blob_path(&self.inner.path, name)?;
        let file = format!("{name}{BLOB_SUFFIX}");
        if path.exists() { set_aside(&self.inner.path, &[&file]).map(drop) } else { Ok(()) }
    }

    /// Returns the path of a blob.
    ///
    /// # Errors
    /// When the name is invalid.
    pub(crate) fn blob_path(&self, name: &str) -> Result<PathBuf, StorageError> {
        blob_path(&self.inner.path, name)
    }

    /// Whether the journal has or may have been started. If so, a blob that is written before the journal's start, such
    /// as the identity, must exist: its absence means that it was lost.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub(crate) fn has_journal(&self) -> Result<bool, StorageError> {
        has_journal(&self.inner.path)
    }

    /// Releases the lock while handles still exist. The caller must not write through them afterwards.
    pub(crate) fn unlock(&self) {
        if let Err(error) = self.inner.lock.unlock() {
            log::warn!("cannot unlock {}: {error}", self.path().display());
        }
    }

    /// Takes exclusive use of this directory's journal.
    pub(super) fn lease_journal(&self) -> Result<JournalLease, StorageError> {
        if self.inner.is_journal_open.swap(true, Ordering::AcqRel) {
            return Err(StorageError::JournalOpen { path: self.inner.path.clone() });
        }
        Ok(JournalLease(self.clone()))
    }
}

/// Exclusive use of a directory's journal, released on drop.
#[derive(Debug)]
pub(super) struct JournalLease(Directory);

impl Drop for JournalLease {
    fn drop(&mut self) {
        self.0.inner.is_journal_open.store(false, Ordering::Release);
    }
}

/// Checksums the name along with the content, so that a renamed blob is detected.
fn blob_crc(name: &str, content: &[u8]) -> u32 {
    crc32c_append(crc32c(name.as_bytes()), content)
}

/// Creates a directory with access only for this user, unless it exists.
pub(crate) fn create_if_absent(path: &Path) -> Result<(), StorageError> {
    if is_absent(path)? {
        system::create_private_directory(path)
            .map_err(|source| StorageError::io("create", path, source))?;
        system::sync_parent(path)
            .map_err(|source| StorageError::io("sync the parent of", path, source))?;
    }
    Ok(())
}

/// Whether nothing exists at `path`, so that a directory could be created. Fails if something other than a directory is
/// in the way.
pub(super) fn is_absent(path: &Path) -> Result<bool, StorageError> {
    if path.is_dir() {
        return Ok(false);
    }
    match path.symlink_metadata() {
        Ok(found) if found.is_symlink() && !path.exists() => {
            let target = fs::read_link(path).unwrap_or_default();
            Err(StorageError::DanglingLink { path: path.to_owned(), target })
        }
        Ok(_) => Err(StorageError::NotDirectory { path: path.to_owned() }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            // A part of the path is a file. Name the nearest ancestor that exists.
            let mut ancestors = path.ancestors().skip(1);
            let file = ancestors.find(|it| it.exists()).unwrap_or(path);
            Err(StorageError::NotDirectory { path: file.to_owned() })
        }
        Err(source) => Err(StorageError::io("open", path, source)),
    }
}

/// Whether the directory is new: empty except for the leftovers of a crashed first start. Fails if it has other files
/// but no `format`.
pub(super) fn check_is_new(path: &Path) -> Result<bool, StorageError> {
    let names = file_names(path)?;
    if names.iter().any(|name| name == FORMAT_FILE) {
        return Ok(false);
    }
    let journal_blob = format!("{JOURNAL_BLOB}{BLOB_SUFFIX}");
    let mut first_start_files = vec![LOCK_FILE.to_owned(), SPARE_FILE.to_owned()];
    first_start_files
        .extend([FORMAT_FILE, &journal_blob].map(|name| format!("{name}{TEMPORARY_SUFFIX}")));
    if matches!(read_required_segment(path), Ok(Some(0))) {
        first_start_files.push(journal_blob);
    }
    let others: Vec<String> =
        names.into_iter().filter(|name| !first_start_files.contains(name)).collect();
    if others.iter().any(|name| is_data_file(name)) {
        return Err(StorageError::Incomplete { path: path.join(FORMAT_FILE) });
    }
    match others.into_iter().next() {
        None => Ok(true),
        Some(file) => Err(StorageError::Foreign { path: path.to_owned(), file }),
    }
}

/// Whether this is the name of a blob, segment, snapshot or other data file of this program, complete or temporary.
fn is_data_file(name: &str) -> bool {
    let name = name.strip_suffix(TEMPORARY_SUFFIX).unwrap_or(name);
    name.ends_with(BLOB_SUFFIX)
        || name == TOKEN_FILE
        || ["segment-", "snapshot-", DAMAGED_PREFIX, JOINED_PREFIX]
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

/// Whether a data directory may contain a file of this name.
pub(super) fn is_known_file(name: &str) -> bool {
    let is_format_file = name.strip_suffix(TEMPORARY_SUFFIX).unwrap_or(name) == FORMAT_FILE;
    is_format_file || [LOCK_FILE, SPARE_FILE].contains(&name) || is_data_file(name)
}

/// As [`Directory::has_journal`], of a directory that need not be open.
///
/// # Errors
/// When the directory cannot be read.
pub(crate) fn has_journal(path: &Path) -> Result<bool, StorageError> {
    let is_journal_file =
        |name: &String| name.starts_with("segment-") || name.starts_with("snapshot-");
    Ok(file_names(path)?.iter().any(is_journal_file)
        || !matches!(read_required_segment(path), Ok(Some(0))))
}

/// Reads the number of the required segment, which is 0 before the first segment. Returns `None` if `journal.blob` is
/// missing.
pub(super) fn read_required_segment(path: &Path) -> Result<Option<u64>, StorageError> {
    let Some(bytes) = read_blob(path, JOURNAL_BLOB)? else { return Ok(None) };
    let number = bytes.as_slice().try_into().map(u64::from_le_bytes);
    number.map(Some).map_err(|_| StorageError::Damaged {
        path: journal_blob_path(path),
        offset: 0,
        what: "the metadata file holds no number",
    })
}

/// Records that segment `number`, or a later one, must exist from now on.
pub(super) fn write_required_segment(path: &Path, number: u64) -> Result<(), StorageError> {
    write_blob(path, JOURNAL_BLOB, &number.to_le_bytes(), BLOB_BYTES_MAX)
}

pub(super) fn journal_blob_path(path: &Path) -> PathBuf {
    path.join(format!("{JOURNAL_BLOB}{BLOB_SUFFIX}"))
}

/// Returns a directory's sorted file names, except those that the operating system creates.
pub(crate) fn file_names(path: &Path) -> Result<Vec<String>, StorageError> {
    let listing = fs::read_dir(path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let listing = listing.map_err(|source| StorageError::io("list", path, source))?;
    let mut names: Vec<String> =
        listing.iter().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.retain(|name| !system::is_clutter(name));
    names.sort();
    Ok(names)
}

/// Locks the directory, and writes this process's id into the lock file for error messages. Closing the returned file
/// releases the lock.
pub(super) fn lock(path: &Path) -> Result<File, StorageError> {
    let lock_path = path.join(LOCK_FILE);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let mut file = system::open_private(&mut options, &lock_path)
        .map_err(|source| StorageError::io("open", &lock_path, source))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(StorageError::InUse {
                path: path.to_owned(),
                holder: read_holder_pid(file),
            });
        }
        Err(TryLockError::Error(source)) => {
            return Err(StorageError::io("lock", &lock_path, source));
        }
    }
    let written = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    match written {
        // The lock works without the process id, so a full disk must not prevent the start.
        Err(error) if !super::error::is_out_of_space(error.kind()) => {
            Err(StorageError::io("write", &lock_path, error))
        }
        _ => Ok(file),
    }
}

/// Reads the process id from a lock file. That fails on Windows, where a locked file cannot be read.
fn read_holder_pid(lock: File) -> Option<u32> {
    io::read_to_string(lock.take(LOCK_FILE_BYTES_MAX)).ok()?.trim().parse().ok()
}

/// Returns `Some` if a node has the directory open. The inner value is its process id, if that is known.
pub(crate) fn lock_holder(path: &Path) -> Option<Option<u32>> {
    let lock = File::open(path.join(LOCK_FILE)).ok()?;
    matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)).then(|| read_holder_pid(lock))
}

/// Removes the temporary files that an earlier process has left.
pub(super) fn remove_temporary_files(path: &Path) -> Result<(), StorageError> {
    for name in file_names(path)? {
        let final_name = name.strip_suffix(TEMPORARY_SUFFIX);
        if final_name.is_some_and(|name| name == FORMAT_FILE || is_data_file(name)) {
            let path = path.join(name);
            fs::remove_file(&path).map_err(|source| StorageError::io("remove", &path, source))?;
        }
    }
    Ok(())
}

/// Writes `journal.blob` and the `format` file of a new directory, and returns its random id.
fn initialize(path: &Path) -> Result<[u8; 16], StorageError> {
    write_required_segment(path, 0)?;
    let id = random_id(path)?;
    write_format(path, id)?;
    Ok(id)
}

pub(super) fn random_id(path: &Path) -> Result<[u8; 16], StorageError> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)
        .map_err(|error| StorageError::io("generate an id for", path, io::Error::other(error)))?;
    Ok(id)
}

/// Writes the `format` file: the magic bytes, the version, the id, and a checksum of them all.
pub(super) fn write_format(path: &Path, id: [u8; 16]) -> Result<(), StorageError> {
    let mut bytes = [FORMAT_MAGIC.as_slice(), &FORMAT_VERSION.to_le_bytes(), &id].concat();
    bytes.extend(crc32c(&bytes).to_le_bytes());
    write_atomically(&path.join(FORMAT_FILE), &bytes)
}

/// Verifies the `format` file, and returns the directory's id.
pub(super) fn read_format(path: &Path) -> Result<[u8; 16], StorageError> {
    let path = path.join(FORMAT_FILE);
    let mut bytes = Vec::new();
    File::open(&path)
        .and_then(|file| file.take(FORMAT_BYTES_MAX).read_to_end(&mut bytes))
        .map_err(|source| StorageError::io("read", &path, source))?;
    let damaged = |what| StorageError::Damaged { path: path.clone(), offset: 0, what };
    let rest = bytes
        .strip_prefix(FORMAT_MAGIC)
        .ok_or_else(|| damaged("the format file has an invalid header"))?;
    let has_valid_crc =
        bytes.split_last_chunk::<4>().is_some_and(|(body, crc)| crc32c(body).to_le_bytes() == *crc);
    let (version, id) = rest
        .split_first_chunk::<4>()
        .filter(|_| has_valid_crc)
        .ok_or_else(|| damaged("the format file has a wrong checksum"))?;
    let found = u32::from_le_bytes(*version);
    if found > FORMAT_VERSION {
        return Err(StorageError::NewerFormat { path, found, known: FORMAT_VERSION });
    }
    id.first_chunk().copied().ok_or_else(|| damaged("the format file is too short"))
}

/// As [`Directory::blob_path`], for a directory that need not be open.
///
/// # Errors
/// When the name is invalid.
pub(crate) fn blob_path(directory: &Path, name: &str) -> Result<PathBuf, StorageError> {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if name.is_empty() || name.len() > BLOB_NAME_MAX || !name.bytes().all(is_valid) {
        return Err(StorageError::BlobName { name: name.to_owned() });
    }
    Ok(directory.join(format!("{name}{BLOB_SUFFIX}")))
}

/// As [`Directory::read_blob`], in a directory that need not be open.
///
/// # Errors
/// When it is damaged or cannot be read; the error names the file.
pub(crate) fn read_blob(directory: &Path, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
    read_blob_up_to(directory, name, BLOB_BYTES_MAX)
}

fn read_blob_up_to(
    directory: &Path,
    name: &str,
    bytes_max: usize,
) -> Result<Option<Vec<u8>>, StorageError> {
    let path = blob_path(directory, name)?;
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(StorageError::io("read", &path, source)),
    };
    let mut bytes = Vec::new();
    // A blob file is the magic bytes, a checksum and the content. Stop one byte past the limit, which bounds the read
    // of an oversized file.
    file.take((bytes_max + BLOB_MAGIC.len() + CRC_BYTES + 1) as u64)
        .read_to_end(&mut bytes)
        .map_err(|source| StorageError::io("read", &path, source))?;
    let content = bytes
        .strip_prefix(BLOB_MAGIC)
        .and_then(|rest| rest.split_first_chunk::<4>())
        .filter(|(crc, content)| blob_crc(name, content).to_le_bytes() == **crc)
        .map(|(_, content)| content.to_vec());
    let what = "the metadata file has a wrong checksum";
    content.map(Some).ok_or(StorageError::Damaged { path, offset: 0, what })
}

fn write_blob(
    directory: &Path,
    name: &str,
    bytes: &[u8],
    bytes_max: usize,
) -> Result<(), StorageError> {
    let path = blob_path(directory, name)?;
    if bytes.len() > bytes_max {
        let (name, bytes) = (name.to_owned(), bytes.len());
        return Err(StorageError::BlobTooLarge { name, bytes, most: bytes_max });
    }
    let crc = blob_crc(name, bytes).to_le_bytes();
    write_atomically(&path, &[BLOB_MAGIC.as_slice(), &crc, bytes].concat())
}

/// Moves files of a directory into a new folder `damaged-<n>` in it. Returns the folder.
pub(super) fn set_aside(directory: &Path, names: &[&str]) -> Result<PathBuf, StorageError> {
    let existing_names = file_names(directory)?;
    let free_number =
        (1..).find(|number| !existing_names.contains(&format!("{DAMAGED_PREFIX}{number}")));
    let folder = directory.join(format!("{DAMAGED_PREFIX}{}", free_number.unwrap_or_default()));
    fs::create_dir(&folder).map_err(|source| StorageError::io("create", &folder, source))?;
    for name in names {
        let path = directory.join(name);
        system::rename(&path, folder.join(name))
            .map_err(|source| StorageError::io("move", &path, source))?;
    }
    sync_directory(&folder)?;
    sync_directory(directory)?;
    Ok(folder)
}

/// Writes a file atomically: under a temporary name, followed by a sync and a rename.
fn write_atomically(path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    let temporary = temporary_path(path);
    let result = create_private(&temporary).and_then(|mut file| {
        let written = file.write_all(bytes).and_then(|()| system::sync_all(&file));
        written.map_err(|source| StorageError::io("write", &temporary, source))
    });
    let result = result.and_then(|()| {
        system::rename(&temporary, path).map_err(|source| StorageError::io("rename", path, source))
    });
    if result.is_err() {
        // If this fails too, the next start removes the file.
        let _ = fs::remove_file(&temporary);
    }
    result?;
    sync_directory(path.parent().unwrap_or(Path::new(".")))
}

/// Returns the temporary name that a file has until it is complete.
pub(super) fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMPORARY_SUFFIX);
    name.into()
}

/// Creates or truncates a file, with access only for this user.
pub(super) fn create_private(path: &Path) -> Result<File, StorageError> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(true);
    system::open_private(&mut options, path)
        .map_err(|source| StorageError::io("create", path, source))
}

/// Syncs a directory, which makes its created, renamed and removed entries durable.
pub(super) fn sync_directory(path: &Path) -> Result<(), StorageError> {
    system::sync_directory(path).map_err(|source| StorageError::io("sync", path, source))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::tests::{flipped, set_version};

    fn is_private(path: &Path) -> bool {
        system::exposed_mode(&system::open_any(path).unwrap()).unwrap().is_none()
    }

    fn folder() -> tempfile::TempDir {
        tempfile::tempdir().unwrap()
    }

    /// A directory is created with its parents and private permissions, and keeps its id when reopened.
    #[test]
    fn a_directory_is_created_once_and_keeps_its_id() {
        let folder = folder();
        let path = folder.path().join("a/b");
        let id = Directory::open(&path).unwrap().id();
        assert_eq!(Directory::open(&path).unwrap().id(), id);
        assert_ne!(Directory::open(folder.path().join("c")).unwrap().id(), id);
        assert!(is_private(&path));
    }

    /// A second open names the lock's holder. Dropping the last handle releases the lock.
    #[test]
    fn the_lock_is_exclusive() {
        let folder = folder();
        let first = Directory::open(folder.path()).unwrap();
        let handle = first.clone();
        drop(first);
        let error = Directory::open(folder.path()).unwrap_err();
        let pid = std::process::id();
        let StorageError::InUse { holder, .. } = error else { panic!("{error}") };
        assert_eq!(lock_holder(folder.path()), Some(holder));
        assert!(cfg!(windows) || error.to_string().contains(&format!("process {pid}")), "{error}");
        drop(handle);
        assert_eq!(lock_holder(folder.path()), None);
        Directory::open(folder.path()).unwrap();
    }

    /// A directory with unrelated files is refused and left unchanged.
    #[test]
    fn a_foreign_directory_is_refused() {
        let folder = folder();
        fs::write(folder.path().join("thesis.txt"), "x").unwrap();
        let error = Directory::open(folder.path()).unwrap_err();
        assert!(matches!(&error, StorageError::Foreign { file, .. } if file == "thesis.txt"));
        assert_eq!(file_names(folder.path()).unwrap(), ["thesis.txt"]);
        let error = Directory::open(folder.path().join("thesis.txt")).unwrap_err();
        assert!(matches!(error, StorageError::NotDirectory { .. }));
    }

    /// Data files without a `format` file are a partial copy. An unrelated file beside them must not turn the error
    /// into `Foreign`, which advises emptying the directory.
    #[test]
    fn a_half_copied_directory_is_incomplete() {
        let names = ["segment-000000000001", "snapshot-000000000002", "identity.blob", "damaged-1"];
        for name in names {
            let folder = folder();
            fs::write(folder.path().join(name), "x").unwrap();
            let error = Directory::open(folder.path()).unwrap_err();
            assert!(matches!(error, StorageError::Incomplete { .. }), "{name}: {error}");
            assert_eq!(file_names(folder.path()).unwrap(), [name]);
            fs::write(folder.path().join("README"), "x").unwrap();
            let error = Directory::open(folder.path()).unwrap_err();
            assert!(matches!(error, StorageError::Incomplete { .. }), "{name}: {error}");
        }
        let folder = folder();
        write_required_segment(folder.path(), 3).unwrap();
        let error = Directory::open(folder.path()).unwrap_err();
        assert!(matches!(error, StorageError::Incomplete { .. }), "{error}");
    }

    /// A dangling symbolic link and a path below a file get specific errors.
    #[cfg(unix)]
    #[test]
    fn a_dangling_link_and_a_path_below_a_file_are_refused() {
        let folder = folder();
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(folder.path().join("gone"), &link).unwrap();
        let error = Directory::open(&link).unwrap_err();
        assert!(matches!(error, StorageError::DanglingLink { .. }), "{error}");
        assert!(error.to_string().contains("gone"), "{error}");
        fs::write(folder.path().join("file"), "x").unwrap();
        let error = Directory::open(folder.path().join("file/below")).unwrap_err();
        assert!(
            matches!(&error, StorageError::NotDirectory { path } if path.ends_with("file")),
            "{error}"
        );
        fs::create_dir(folder.path().join("gone")).unwrap();
        Directory::open(&link).unwrap();
    }

    /// Neither the leftovers of a crashed first start nor `lost+found` prevent a start.
    #[test]
    fn an_interrupted_initialization_resumes() {
        let folder = folder();
        fs::write(folder.path().join("format.new"), "QR").unwrap();
        fs::write(folder.path().join("journal.blob.new"), "QR").unwrap();
        fs::write(folder.path().join("lock"), "1\n").unwrap();
        fs::create_dir(folder.path().join("lost+found")).unwrap();
        let directory = Directory::open(folder.path()).unwrap();
        assert!(!directory.has_journal().unwrap());
        drop(directory);
        let names = ["format", "journal.blob", "lock"];
        assert_eq!(file_names(folder.path()).unwrap(), names);
        // A crash between writing `journal.blob` and the `format` file.
        fs::remove_file(folder.path().join("format")).unwrap();
        drop(Directory::open(folder.path()).unwrap());
        assert_eq!(file_names(folder.path()).unwrap(), names);
    }

    #[test]
    fn file_manager_metadata_is_ignored_and_kept() {
        let (folder, names) =
            (folder(), [".DS_Store", "._journal.blob", "._segment-1", "Thumbs.db"]);
        names.iter().for_each(|name| fs::write(folder.path().join(name), "other").unwrap());
        fs::create_dir(folder.path().join(".Trashes")).unwrap();
        assert!(!Directory::open(folder.path()).unwrap().has_journal().unwrap());
        fs::write(folder.path().join("format"), "damaged").unwrap();
        Directory::salvage(folder.path()).unwrap();
        assert!(names.iter().all(|name| folder.path().join(name).exists()));
    }

    /// A newer format is reported as such, and every flipped bit or truncation of the format file as damage.
    #[test]
    fn a_newer_or_damaged_format_file_is_refused() {
        let folder = folder();
        drop(Directory::open(folder.path()).unwrap());
        let path = folder.path().join(FORMAT_FILE);
        let good = fs::read(&path).unwrap();
        let mut newer = good.clone();
        set_version(&mut newer, 7);
        fs::write(&path, newer).unwrap();
        let error = Directory::open(folder.path()).unwrap_err();
        assert!(matches!(error, StorageError::NewerFormat { found: 7, known: 1, .. }), "{error}");
        for bit in 0..good.len() * 8 {
            fs::write(&path, flipped(&good, bit)).unwrap();
            let error = Directory::open(folder.path()).unwrap_err();
            assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
        }
        for length in 0..good.len() {
            fs::write(&path, &good[..length]).unwrap();
            let error = Directory::open(folder.path()).unwrap_err();
            assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
        }
    }

    /// A blob has its last written content, private permissions and a size limit. An error names a damaged one.
    #[test]
    fn blobs_are_private_bounded_and_verified() {
        let folder = folder();
        let directory = Directory::open(folder.path()).unwrap();
        assert_eq!(directory.read_blob("identity").unwrap(), None);
        directory.write_blob("identity", b"one").unwrap();
        directory.write_blob("identity", b"other").unwrap();
        directory.write_blob("empty", b"").unwrap();
        directory.write_blob("large", &vec![7; BLOB_BYTES_MAX]).unwrap();
        assert_eq!(directory.read_blob("identity").unwrap().as_deref(), Some(&b"other"[..]));
        assert_eq!(directory.read_blob("empty").unwrap().as_deref(), Some(&b""[..]));
        assert_eq!(directory.read_blob("large").unwrap().map(|it| it.len()), Some(BLOB_BYTES_MAX));
        let path = folder.path().join("identity.blob");
        assert!(is_private(&path));
        let too_large = directory.write_blob("large", &vec![7; BLOB_BYTES_MAX + 1]).unwrap_err();
        assert!(matches!(too_large, StorageError::BlobTooLarge { .. }));
        for name in ["", "../x", "A", "a.b", &"a".repeat(33)] {
            let error = directory.write_blob(name, b"").unwrap_err();
            assert!(matches!(error, StorageError::BlobName { .. }), "{name}");
        }
        let good = fs::read(&path).unwrap();
        for bit in 0..good.len() * 8 {
            fs::write(&path, flipped(&good, bit)).unwrap();
            let error = directory.read_blob("identity").unwrap_err();
            assert!(error.to_string().contains("identity.blob"), "{error}");
        }
        // A blob is not accepted under another's name.
        fs::copy(folder.path().join("large.blob"), &path).unwrap();
        directory.read_blob("identity").unwrap_err();
    }
}
