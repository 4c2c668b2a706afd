//! The system-specific functions for Windows. `calls` wraps the APIs that the standard library lacks.

mod calls;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::windows::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use futures_lite::Stream;
use socket2::Socket;
use windows_sys::Win32::Foundation::{
    ERROR_ACCESS_DENIED, ERROR_INVALID_FUNCTION, ERROR_NOT_SUPPORTED, ERROR_SHARING_VIOLATION,
};
use windows_sys::Win32::Storage::FileSystem::{FILE_FLAG_BACKUP_SEMANTICS, FILE_SHARE_DELETE};
use windows_sys::Win32::System::Console::{CTRL_BREAK_EVENT, CTRL_C_EVENT, CTRL_LOGOFF_EVENT};

pub(crate) use calls::{ProcessGroup, owns_console, usage, use_fine_timers};

pub(crate) use super::is_at_end as has_hung_up;
use super::sddl;

/// Whether mio reports a socket as readable again only after a read has returned `WouldBlock`.
pub(crate) const READS_UNTIL_BLOCKED: bool = true;

/// Returns false, for "cannot tell": Windows reports that standard output has lost its reader only at the next write.
pub(crate) fn await_closed_output() -> bool {
    false
}

/// Sends nothing and returns `None`, because on Windows quinn-udp sets a datagram's source address correctly.
pub(crate) fn send_from(
    _socket: &Socket,
    _source: Ipv4Addr,
    _destination: SocketAddr,
    _bytes: &[u8],
) -> Option<io::Result<usize>> {
    None
}

/// The pauses between attempts to rename a file that a virus scanner or indexer has open: 1 s in all.
const RENAME_PAUSES_MS: [u64; 6] = [1, 4, 15, 60, 220, 700];

static EVENTS: Mutex<ConsoleEvents> =
    Mutex::new(ConsoleEvents { signals: Vec::new(), wakers: Vec::new() });

/// All console events so far, and the wakers of the tasks that wait for one.
struct ConsoleEvents {
    signals: Vec<Signal>,
    wakers: Vec<Waker>,
}

/// A console event, by the name of its Unix counterpart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Signal {
    /// Ctrl-C or Ctrl-Break.
    Int,
    /// The console closes, and the process has 5 s left.
    Term,
    /// Never sent on Windows.
    Hup,
}

/// A stream of console events, with the interface of `async_signal::Signals` on Unix.
#[derive(Debug)]
pub(crate) struct Signals {
    /// Whether `Signal::Int` was requested. Such a stream yields all console events, and any other stream yields none.
    is_listening: bool,
    /// The index of the next event. As on Unix, each listener gets every signal since its creation.
    next: usize,
}

impl Signals {
    pub(crate) fn new<const N: usize>(wanted: [Signal; N]) -> io::Result<Self> {
        let is_listening = wanted.contains(&Signal::Int);
        if is_listening {
            calls::handle_console_events()?;
        }
        Ok(Self { is_listening, next: lock_events().signals.len() })
    }
}

impl Stream for Signals {
    type Item = io::Result<Signal>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !self.is_listening {
            return Poll::Pending;
        }
        let mut events = lock_events();
        if let Some(signal) = events.signals.get(self.next) {
            self.next += 1;
            return Poll::Ready(Some(Ok(*signal)));
        }
        events.wakers.retain(|waker| !waker.will_wake(context.waker()));
        events.wakers.push(context.waker().clone());
        Poll::Pending
    }
}

fn lock_events() -> MutexGuard<'static, ConsoleEvents> {
    EVENTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs on a thread that Windows starts for each console event.
fn on_console_event(event: u32) {
    let signal = match event {
        CTRL_C_EVENT | CTRL_BREAK_EVENT => Signal::Int,
        // Ignore this event. Only services get it, and they get it when any user logs off.
        CTRL_LOGOFF_EVENT => return,
        _ => Signal::Term,
    };
    let mut events = lock_events();
    events.signals.push(signal);
    let wakers = std::mem::take(&mut events.wakers);
    drop(events);
    wakers.into_iter().for_each(Waker::wake);
    if signal == Signal::Term {
        // Windows ends the process as soon as this handler returns, so block to give the node time to shut down.
        thread::sleep(Duration::MAX);
    }
}

/// Returns `None`, because the node does not run as a Windows service.
#[cfg(feature = "cli")]
pub(crate) fn service_manager() -> Option<std::ffi::OsString> {
    None
}

/// Does nothing, as there is no [`service_manager`].
#[cfg(feature = "cli")]
pub(crate) fn notify_started(_socket: &std::ffi::OsStr) -> io::Result<()> {
    Ok(())
}

/// Opens a file that only this account can access, if its file system has access control lists.
pub(crate) fn open_private(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let file = options.open(path)?;
    restrict_if_possible(path);
    Ok(file)
}

/// Creates a file that no other account can open at any moment. Fails if it exists.
pub(crate) fn create_secret(path: &Path) -> io::Result<File> {
    // The share mode keeps others from opening the file while this handle exists, and so until its access control list
    // is set.
    open_private(
        OpenOptions::new().write(true).create_new(true).share_mode(FILE_SHARE_DELETE),
        path,
    )
}

/// Creates a directory for this account alone, and its parents.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path).map(|()| restrict_if_possible(path))
}

/// Restricts a path to this account, or logs a warning. That fails on FAT, which has no access control lists, just as
/// it has no modes under Unix. Reading a secret from such a file system fails later, with that reason.
fn restrict_if_possible(path: &Path) {
    if let Err(error) = private_access_list().and_then(|list| calls::set_access_list(path, &list)) {
        log::warn!("cannot close {} to other accounts: {error}", path.display());
    }
}

/// Returns an access control list in its text form (SDDL): full access for this account, the system and administrators,
/// and nothing inherited from the parent.
fn private_access_list() -> io::Result<String> {
    Ok(format!("D:P(A;OICI;FA;;;{})(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)", calls::account()?))
}

/// Opens a file or directory for reading.
pub(crate) fn open_any(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
}

/// Returns the Unix mode 666 as a stand-in if other accounts have access to a file, and otherwise `None`.
pub(crate) fn exposed_mode(file: &File) -> io::Result<Option<u32>> {
    let allowed = calls::canonical_access_list(&private_access_list()?)?;
    Ok((!sddl::is_within(&calls::access_list(file)?, &allowed)).then_some(0o666))
}

/// Returns `None`. Unlike root on Unix, an elevated program runs under the same account, so its files lock nobody out.
pub(crate) fn locked_out_owner(_file: &Path) -> Option<(PathBuf, String)> {
    None
}

/// Where programs keep this account's state.
pub(crate) fn state_directory() -> Option<PathBuf> {
    std::env::var_os("LOCALAPPDATA").map(PathBuf::from).filter(|it| it.is_absolute())
}

/// Renames a file or directory, replacing any file of that name. Retries for up to 1 s while another program has the
/// file open.
pub(crate) fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    let mut pauses = RENAME_PAUSES_MS.into_iter().map(Duration::from_millis);
    while let Err(error) = fs::rename(&from, &to) {
        let is_busy = has_code(&error, &[ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION]);
        // Fail with this error unless the file is busy and a pause is left.
        thread::sleep(pauses.next().filter(|_| is_busy).ok_or(error)?);
    }
    // Flush the target, which is the documented way to store a file's metadata. Skip that if the target cannot be
    // opened: it is then a directory, or a file from `create_secret` that its holder flushes.
    OpenOptions::new().write(true).open(to).map_or(Ok(()), |file| file.sync_all())
}

/// Makes a file's content and metadata durable.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Makes a file's content and length durable.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Makes the creations, renames and deletions in a directory durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    // `FlushFileBuffers` needs write access, and only this flag opens a directory.
    let directory =
        OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)?;
    match directory.sync_all() {
        // Not every file system can flush a directory. The flush in `rename` must suffice there.
        Err(error)
            if has_code(
                &error,
                &[ERROR_ACCESS_DENIED, ERROR_INVALID_FUNCTION, ERROR_NOT_SUPPORTED],
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}

fn has_code(error: &io::Error, codes: &[u32]) -> bool {
    error.raw_os_error().is_some_and(|code| codes.contains(&code.cast_unsigned()))
}

/// Binds a socket to the port of the multicast `group`, on all addresses, because Windows binds only to local
/// addresses. Windows delivers a packet to the sockets that have joined the group on its interface, which is left to
/// the caller.
pub(crate) fn bind_to_group(socket: &Socket, group: SocketAddr, _interface: u32) -> io::Result<()> {
    let any: IpAddr = match group {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    socket.bind(&SocketAddr::new(any, group.port()).into())
}

/// Reads a clock that runs while the machine sleeps, and that setting the date does not move. Its start is arbitrary.
pub(super) fn continuous_time() -> Duration {
    // `Instant` reads the performance counter, which includes standby and hibernation.
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

/// Windows has no limit on open files that a node would reach.
pub(crate) fn open_files_max() -> Option<u64> {
    None
}

/// Does nothing, as there is no limit to raise.
pub(crate) fn raise_open_files_max() {}

/// Extends a file to `bytes`, and reserves their space.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    fs4::FileExt::allocate(file, bytes)
}

/// NTFS has no fixed number of inodes.
pub(crate) fn lacks_inodes(_path: &Path) -> bool {
    false
}

/// Windows does not limit the length of a process's files.
pub(crate) fn file_bytes_max() -> Option<u64> {
    None
}

/// Returns 0 for every file. The standard library has no stable file id on Windows, so a file counts as the same while
/// its path exists.
pub(crate) fn file_id(_file: &std::fs::Metadata) -> u64 {
    0
}

#[cfg(test)]
mod tests {
    use futures_lite::{StreamExt, future};
    use windows_sys::Win32::System::Console::CTRL_CLOSE_EVENT;

    use super::*;

    #[test]
    fn a_closing_console_is_reported_and_kept_waiting() {
        let mut signals = Signals::new([Signal::Int, Signal::Term]).unwrap();
        let mut next = || future::block_on(signals.next()).unwrap().unwrap();
        let closing = thread::spawn(|| on_console_event(CTRL_CLOSE_EVENT));
        assert_eq!(next(), Signal::Term);
        thread::spawn(|| on_console_event(CTRL_C_EVENT)).join().unwrap();
        assert_eq!(next(), Signal::Int);
        assert!(!closing.is_finished());
    }

    #[test]
    fn a_file_that_everybody_may_read_is_exposed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        drop(create_secret(&path).unwrap());
        // Add an entry that lets everybody (WD) read the file (FR).
        calls::set_access_list(&path, &(private_access_list().unwrap() + "(A;;FR;;;WD)")).unwrap();
        assert_eq!(exposed_mode(&File::open(&path).unwrap()).unwrap(), Some(0o666));
    }
}
