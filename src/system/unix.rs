//! The system-specific functions for Linux and macOS.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::libc::{IP_PKTINFO, IPPROTO_IP, cmsghdr, in_pktinfo};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::{TimeVal, TimeValLike};
use nix::time::{ClockId, clock_gettime};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use socket2::{MsgHdr, SockAddr, Socket};

pub(crate) use async_signal::{Signal, Signals};
pub(crate) use std::fs::rename;

use super::Usage;

/// Whether mio reports a socket as readable again only after a read has returned `WouldBlock`.
pub(crate) const READS_UNTIL_BLOCKED: bool = false;

/// Whether the other end has closed or half-closed the connection. Only Linux detects that while unread bytes remain.
pub(crate) fn has_hung_up(stream: &mio::net::TcpStream) -> bool {
    #[cfg(target_os = "linux")]
    {
        let mut polled = [PollFd::new(stream, PollFlags::RDHUP)];
        poll(&mut polled, Some(&rustix::event::Timespec::default())).is_ok_and(|count| count > 0)
    }
    #[cfg(not(target_os = "linux"))]
    super::is_at_end(stream)
}

/// Blocks until standard output has lost its reader, as a pipe to `head` does. Returns false if it cannot tell.
pub(crate) fn await_closed_output() -> bool {
    let output = io::stdout();
    let mut polled = [PollFd::new(&output, PollFlags::HUP)];
    rustix::io::retry_on_intr(|| poll(&mut polled, None)).is_ok()
        && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// The socket on which systemd waits for [`notify_started`], if it does.
#[cfg(feature = "cli")]
pub(crate) fn service_manager() -> Option<std::ffi::OsString> {
    std::env::var_os("NOTIFY_SOCKET")
}

/// Tells systemd that the service has started. By `sd_notify(3)`, a leading `@` names an abstract socket.
#[cfg(feature = "cli")]
pub(crate) fn notify_started(socket: &OsStr) -> io::Result<()> {
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let address = match socket.as_encoded_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => {
            <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?
        }
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1\n", &address).map(drop)
}

/// Opens a file. If it has to be created, only this account can access it.
pub(crate) fn open_private(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    options.mode(0o600).open(path)
}

/// Creates a file that no other account can open at any moment. Fails if it exists.
pub(crate) fn create_secret(path: &Path) -> io::Result<File> {
    open_private(OpenOptions::new().write(true).create_new(true), path)
}

/// Creates a directory and its parents, for this account alone.
pub(crate) fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Opens a file or directory for reading.
pub(crate) fn open_any(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Returns the permission bits of a file if other accounts have any access to it, and otherwise `None`.
pub(crate) fn exposed_mode(file: &File) -> io::Result<Option<u32>> {
    Ok(Some(file.metadata()?.permissions().mode() & 0o777).filter(|mode| mode & 0o077 != 0))
}

/// Detects that this process is root, and that creating `file` or others beside it would lock out the account that
/// normally uses them. Returns the affected directory and that account's name.
///
/// The account is the owner of `file`. If `file` does not exist, it is the owner of the nearest existing ancestor, but
/// only if that is a service account.
pub(crate) fn locked_out_owner(file: &Path) -> Option<(PathBuf, String)> {
    let file = std::path::absolute(file).ok().filter(|_| geteuid().is_root())?;
    let (existing, metadata) = file.ancestors().find_map(|it| Some((it, it.metadata().ok()?)))?;
    let human_uids = if cfg!(target_os = "macos") { 501..60_000 } else { 1000..60_000 };
    // A service's directory belongs to no human's account, and is not writable by everybody.
    let is_service = !human_uids.contains(&metadata.uid()) && metadata.mode() & 0o002 == 0;
    if metadata.uid() == 0 || (existing != file && !is_service) {
        return None;
    }
    // Some file systems give every file the same owner, so that root locks nobody out. Create a file to find out.
    let directory = if existing == file { existing.parent()? } else { existing };
    let test_file = directory.join(format!(".quorumor-owner-{}", std::process::id()));
    let created = create_secret(&test_file).ok()?.metadata();
    fs::remove_file(&test_file).ok()?;
    (created.ok()?.uid() != metadata.uid())
        .then(|| (directory.to_owned(), account_name(metadata.uid())))
}

/// Returns an account's name, or `#UID` if it has none, in the form that `sudo -u` accepts.
fn account_name(uid: u32) -> String {
    let (accounts, uid) = (fs::read_to_string("/etc/passwd").unwrap_or_default(), uid.to_string());
    let line = accounts.lines().find(|line| line.split(':').nth(2) == Some(&uid));
    line.and_then(|it| it.split(':').next()).map_or_else(|| format!("#{uid}"), str::to_owned)
}

/// Returns the directory in which programs keep this account's state. `None` if it belongs to another account, as it
/// can under sudo.
pub(crate) fn state_directory() -> Option<PathBuf> {
    let absolute_path_in =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
    let path = absolute_path_in("XDG_STATE_HOME")
        .or_else(|| Some(absolute_path_in("HOME")?.join(".local/state")))?;
    let owner = path.ancestors().find_map(|it| it.metadata().ok())?.uid();
    (owner == geteuid().as_raw()).then_some(path)
}

/// Makes the creations, renames and deletions in a directory durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    sync_all(&File::open(path)?)
}

/// Makes a file's content and metadata durable.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| fall_back_to_fsync(file, error))
}

/// Makes a file's content and length durable.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data().or_else(|error| fall_back_to_fsync(file, error))
}

/// Retries with plain `fsync` if the sync was unsupported. On macOS, Rust syncs with `F_FULLFSYNC`, which some file
/// systems lack, such as SMB. Any other error is returned: after a failed sync the kernel may have dropped the data,
/// and a second sync would then report success.
fn fall_back_to_fsync(file: &File, error: io::Error) -> io::Result<()> {
    let unsupported = [Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOTTY, Errno::INVAL];
    if Errno::from_io_error(&error).is_some_and(|it| unsupported.contains(&it)) {
        Ok(rustix::io::retry_on_intr(|| rustix::fs::fsync(file))?)
    } else {
        Err(error)
    }
}

/// Binds a socket to the port of the multicast `group`, which it shares with other sockets. The socket receives only
/// the group's packets that arrive on one interface, once the caller has joined the group there.
pub(crate) fn bind_to_group(socket: &Socket, group: SocketAddr, interface: u32) -> io::Result<()> {
    socket.set_reuse_port(true)?;
    // By default Linux also delivers the packets of groups that only other sockets have joined, so turn that off. Other
    // systems deliver a packet only to the sockets that have joined on its interface.
    #[cfg(target_os = "linux")]
    match group {
        SocketAddr::V4(_) => socket.set_multicast_all_v4(false)?,
        SocketAddr::V6(_) => socket.set_multicast_all_v6(false)?,
    }
    // Bind to the interface too. Otherwise Linux treats the sockets of all interfaces as one SO_REUSEPORT group, and
    // may pick the wrong one. Older kernels require a privilege for this, so a failure is only logged.
    if cfg!(target_os = "linux")
        && group.is_ipv4()
        && let Err(error) = socket.bind_device_by_index_v4(std::num::NonZeroU32::new(interface))
    {
        log::debug!("cannot bind the mDNS socket to interface {interface}: {error}");
    }
    // macOS cannot send from a socket that is bound to a group, so there it is bound to all addresses.
    let address = match group {
        _ if cfg!(target_os = "linux") => group,
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, group.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, group.port()).into(),
    };
    socket.bind(&address.into())
}

/// Sends a datagram with the source address `source`. The socket must be bound to all addresses: on any other socket,
/// macOS would also undo the binding. The result is always `Some`; the Windows version returns `None` to leave sending
/// to quinn-udp.
///
/// The control message is built by hand, because the macOS kernel takes the source only from `IP_PKTINFO`
/// (`udp_check_pktinfo` in xnu's `bsd/netinet/udp_usrreq.c`).
pub(crate) fn send_from(
    socket: &Socket,
    source: Ipv4Addr,
    destination: SocketAddr,
    bytes: &[u8],
) -> Option<io::Result<usize>> {
    const LENGTH: usize = size_of::<cmsghdr>() + size_of::<in_pktinfo>();
    // The fields of `cmsghdr` are the length, the level and the type. On macOS the length has 32 bits.
    let length: &[u8] = if cfg!(target_os = "macos") {
        &(LENGTH as u32).to_ne_bytes()
    } else {
        &LENGTH.to_ne_bytes()
    };
    let header = [length, &IPPROTO_IP.to_ne_bytes(), &IP_PKTINFO.to_ne_bytes()];
    // The fields of `in_pktinfo`: the interface (0 for any), the source, and an address that only received packets use.
    let fields = [[0; 4], source.octets(), [0; 4]];
    let control =
        Vec::from_iter(header.into_iter().flatten().chain(fields.as_flattened()).copied());
    let (address, buffers) = (SockAddr::from(destination), [IoSlice::new(bytes)]);
    let message = MsgHdr::new().with_addr(&address).with_buffers(&buffers).with_control(&control);
    Some(socket.sendmsg(&message, 0))
}

pub(crate) fn usage() -> Option<Usage> {
    let used = getrusage(UsageWho::RUSAGE_SELF).ok()?;
    let time = |time: TimeVal| Duration::from_micros(time.num_microseconds().unsigned_abs());
    let resident_bytes = memory_stats::memory_stats()?.physical_mem as u64;
    // `max_rss` is in bytes on macOS, and in KiB on Linux.
    let unit_bytes = if cfg!(target_os = "macos") { 1 } else { 1024 };
    Some(Usage {
        resident_bytes,
        resident_bytes_max: resident_bytes.max(used.max_rss() as u64 * unit_bytes),
        user_time: time(used.user_time()),
        system_time: time(used.system_time()),
    })
}

/// How many files and sockets this process may have open, if there is a limit.
pub(crate) fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Extends a file to `bytes`, and reserves their space.
pub(crate) fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    // macOS reserves the given length beyond what the file already has, and `fs4` gives it the total.
    #[cfg(target_os = "macos")]
    {
        use nix::fcntl::{FcntlArg, fcntl};
        use nix::libc::{F_ALLOCATEALL, F_PEOFPOSMODE, fstore_t};
        let added = bytes.saturating_sub(fs4::FileExt::allocated_size(file)?);
        let mut request = fstore_t {
            fst_flags: F_ALLOCATEALL,
            fst_posmode: F_PEOFPOSMODE,
            fst_offset: 0,
            fst_length: added.cast_signed(),
            fst_bytesalloc: 0,
        };
        if added > 0 {
            fcntl(file, FcntlArg::F_PREALLOCATE(&mut request))?;
        }
        file.set_len(bytes)
    }
    #[cfg(not(target_os = "macos"))]
    fs4::FileExt::allocate(file, bytes)
}

/// Whether the file system of `path` has too few free inodes for a segment, a snapshot and their temporary files.
pub(crate) fn lacks_inodes(path: &Path) -> bool {
    // A file system that allocates inodes on demand reports a total of zero.
    rustix::fs::statvfs(path).is_ok_and(|disk| disk.f_files > 0 && disk.f_favail < 4)
}

/// How long this process may make a file, if there is a limit.
pub(crate) fn file_bytes_max() -> Option<u64> {
    getrlimit(Resource::Fsize).current
}

/// Reads a clock that runs while the machine sleeps, and that setting the date does not move. Its start is arbitrary.
pub(super) fn continuous_time() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::CLOCK_BOOTTIME;
    // On macOS this clock includes sleep, unlike `CLOCK_UPTIME_RAW`, which `Instant` reads.
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::CLOCK_MONOTONIC;
    // `rustix` would bypass the C library, where tests replace the clocks.
    clock_gettime(clock).expect("every kernel that Rust supports has this clock").into()
}

/// Does nothing: Linux and macOS have timers with a resolution of 1 ms by default.
pub(crate) fn use_fine_timers() {}

/// Whether the terminal window closes when this process ends, as after a double click on Windows.
pub(crate) fn owns_console() -> bool {
    false
}

/// Raises the soft limit on open files as far as the system allows.
pub(crate) fn raise_open_files_max() {
    let Rlimit { current: Some(current), maximum } = getrlimit(Resource::Nofile) else { return };
    // Try 1,048,576 first, and then 10,240. macOS reports no hard limit, but may refuse more than the latter.
    for wanted in [1 << 20, 10_240].map(|target| maximum.unwrap_or(target).min(target)) {
        if wanted <= current
            || setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_ok()
        {
            return;
        }
    }
}

/// Processes that are killed, with their descendants, when this is dropped or this process ends in any way.
///
/// The group's leader is a shell that waits for the end of its input, and then kills the whole group. The input is a
/// pipe from this process, so it ends even if this process is killed.
pub(crate) struct ProcessGroup(Child);

impl ProcessGroup {
    pub(crate) fn new() -> io::Result<Self> {
        Self::with_folder(Path::new(""))
    }

    /// Like `new`, but the leader also removes a temporary folder before it kills the group.
    pub(crate) fn with_folder(folder: &Path) -> io::Result<Self> {
        // The removal is tried twice, because a process may add a file during the first attempt.
        let script = r#"trap '' HUP INT TERM TTIN TTOU; read -r line
            [ -z "$1" ] || rm -rf -- "$1" || rm -rf -- "$1"; kill -KILL 0"#;
        let mut leader = Command::new("/bin/sh");
        leader.args(["-c", script, "sh"]).arg(folder).process_group(0);
        leader.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(Self)
    }

    /// A command for `program`. Pass its process to [`Self::adopt`].
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.process_group(self.0.id().cast_signed());
        command
    }

    /// A shell that runs `line`. Pass its process to [`Self::adopt`].
    pub(crate) fn shell(&self, line: &str) -> Command {
        let mut shell = self.command("/bin/sh");
        shell.args(["-c", line]);
        shell
    }

    /// Does nothing: on Unix, a process already starts in the group.
    pub(crate) fn adopt(&self, _process: u32) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // `wait` closes the leader's input first, which makes the leader kill the group. It fails only if the leader is
        // gone.
        let _ = self.0.wait();
    }
}

/// Returns an id that distinguishes a file from another that has replaced it at its path.
pub(crate) fn file_id(file: &std::fs::Metadata) -> u64 {
    file.ino()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_sync_is_repeated_only_if_it_was_not_supported() {
        let file = tempfile::tempfile().unwrap();
        fall_back_to_fsync(&file, Errno::NOTSUP.into()).unwrap();
        for code in [Errno::IO, Errno::NOSPC] {
            let error = fall_back_to_fsync(&file, code.into()).unwrap_err();
            assert_eq!(Errno::from_io_error(&error), Some(code));
        }
    }
}
