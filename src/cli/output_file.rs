//! Writes the files that a user names on the command line.
//!
//! A file appears whole or not at all: it is written beside its destination, synced, and then renamed. A symbolic link
//! stays, and its target is replaced. A pipe, a device or an open descriptor, such as `/dev/stdout`, cannot be replaced,
//! so it is written directly.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use crate::system;

/// Who may read a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    /// Those who could read the file that it replaces, or else any new file.
    Usual,
    Owner,
}

/// A file that is being written. If it is dropped before [`Self::finish`], the destination stays as it was.
pub(super) struct OutputFile {
    file: File,
    destination: PathBuf,
    /// `None` if the destination is written directly.
    temporary: Option<PathBuf>,
}

impl OutputFile {
    pub(super) fn create(path: &Path, readers: Readers) -> io::Result<Self> {
        let existing = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found?),
        };
        if is_direct(path) {
            let file = File::options().append(true).open(path)?;
            return Ok(Self { file, destination: path.to_owned(), temporary: None });
        }
        let destination = follow_links(path);
        let temporary =
            destination.with_file_name(format!(".quorumor-{:08x}.part", fastrand::u32(..)));
        let file = match readers {
            Readers::Usual => File::create_new(&temporary)?,
            Readers::Owner => system::create_secret(&temporary)?,
        };
        if let Some(existing) = existing.filter(|_| readers == Readers::Usual) {
            // Some file systems have no permissions.
            let _ = file.set_permissions(existing.permissions());
        }
        Ok(Self { file, destination, temporary: Some(temporary) })
    }

    /// Whether an exit of the process before [`Self::finish`] would leave a temporary file behind.
    pub(super) fn has_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    /// If the file would replace another, gives it that name with one more extension instead, and returns the new name.
    pub(super) fn spare_destination(&mut self, extension: &str) -> Option<PathBuf> {
        (self.has_temporary() && self.destination.exists()).then(|| {
            self.destination.add_extension(extension);
            self.destination.clone()
        })
    }

    /// Puts the file in its place.
    pub(super) fn finish(&self) -> io::Result<()> {
        let Some(temporary) = &self.temporary else { return Ok(()) };
        system::sync_all(&self.file)?;
        match system::rename(temporary, &self.destination) {
            // The destination is mounted by itself, as into a container.
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                fs::copy(temporary, &self.destination)?;
                system::sync_all(&File::open(&self.destination)?)
            }
            renamed => renamed,
        }
    }

    /// Makes the finished file's name survive a power cut. Windows stores a rename with the file, and Unix with its
    /// directory.
    pub(super) fn sync_name(&self) -> io::Result<()> {
        if self.has_temporary() {
            system::sync_all(&self.file)?;
            system::sync_parent(&self.destination)?;
        }
        Ok(())
    }
}

impl Write for OutputFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        // A finished file has lost that name already.
        let _ = self.temporary.as_ref().map(fs::remove_file);
    }
}

/// Writes a whole file.
pub(super) fn write(
    path: &Path,
    contents: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = OutputFile::create(path, Readers::Usual)?;
    contents(&mut file)?;
    file.finish()
}

/// Removes the file that [`write()`] has made. A symbolic link stays, and so does whatever is written directly.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    if path.is_file() && !is_direct(path) { fs::remove_file(follow_links(path)) } else { Ok(()) }
}

/// Whether a path names something that exists and cannot be replaced.
pub(super) fn is_direct(path: &Path) -> bool {
    path.exists() && (!path.is_file() || is_descriptor(path))
}

/// Whether an existing path leads to one of a process's open descriptors.
pub(super) fn is_descriptor(path: &Path) -> bool {
    path.exists() && links(path).any(|it| it.starts_with("/proc") || it.starts_with("/dev/fd"))
}

/// Returns the path at the end of a chain of symbolic links, which need not exist.
fn follow_links(path: &Path) -> PathBuf {
    links(path).last().unwrap_or_default()
}

/// Returns `path`, and each target in its chain of symbolic links. The chain must have no loop.
fn links(path: &Path) -> impl Iterator<Item = PathBuf> {
    let next = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    std::iter::successors(Some(path.to_owned()), next)
}
