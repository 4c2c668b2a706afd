//! Everything that differs between Linux, macOS and Windows.
//!
//! `unix` and `windows` define the same items, and `advice` has the commands that error messages suggest. Outside this
//! module only tests depend on the operating system. `docs/design.md` names the documentation that the Windows code
//! follows.
//!
//! `deadline` has deadlines that also expire while the machine sleeps, `files` keeps clients from using up the
//! process's file descriptors, `poll_timer` ends another thread's poll on time, and `sddl` reads Windows access control
//! lists.

pub(crate) mod advice;
mod deadline;
mod files;
mod poll_timer;
#[cfg(any(windows, test))]
mod sddl;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

pub(crate) use deadline::Deadline;
pub(crate) use files::{ClientFile, ExtraFiles, client_files, reserved_files};
pub(crate) use poll_timer::PollTimer;
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

/// The system and processor that this program was built for, such as `linux x86_64`.
pub(crate) fn platform() -> String {
    format!("{} {}", std::env::consts::OS, std::env::consts::ARCH)
}

/// Whether the processor has AES instructions that `ring` uses. No Raspberry Pi before model 5 does.
pub(crate) fn has_aes_instructions() -> bool {
    #[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(not(any(target_arch = "x86", target_arch = "x86_64", target_arch = "aarch64")))]
    false
}

/// The memory and CPU time that this process has used.
#[derive(Debug)]
pub(crate) struct Usage {
    pub(crate) resident_bytes: u64,
    pub(crate) resident_bytes_max: u64,
    pub(crate) user_time: Duration,
    pub(crate) system_time: Duration,
}

/// Returns two times in nanoseconds for each thread, by thread id: how long it has run, and how long it has waited for
/// a core.
///
/// Only Linux reports that. Elsewhere there is one entry, with the process's CPU time divided by the number of cores.
/// That is a lower bound for the busiest thread.
pub(crate) fn runnable_nanos() -> BTreeMap<u64, [u64; 2]> {
    if !cfg!(target_os = "linux") {
        let cores = std::thread::available_parallelism().map_or(1, usize::from) as u128;
        let per_core = |used: Usage| {
            let run_nanos = (used.user_time + used.system_time).as_nanos() / cores;
            let (thread_id, wait_nanos) = (0, 0);
            (thread_id, [run_nanos as u64, wait_nanos])
        };
        return usage().map(per_core).into_iter().collect();
    }
    thread_nanos("self")
}

/// Like [`runnable_nanos`] for the process with this id, but empty outside Linux.
pub(crate) fn thread_nanos(process: impl fmt::Display) -> BTreeMap<u64, [u64; 2]> {
    let read_thread = |thread: fs::DirEntry| {
        // `schedstat` begins with the time run and the time waited.
        let text = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        let mut fields = text.split_whitespace().map(|field| field.parse::<u64>().ok());
        Some((thread.file_name().to_str()?.parse().ok()?, [fields.next()??, fields.next()??]))
    };
    let threads = fs::read_dir(format!("/proc/{process}/task"));
    threads.into_iter().flatten().flatten().filter_map(read_thread).collect()
}

/// The unit of CPU times in `/proc`.
const TICK_NANOS: u64 = 10_000_000;

/// Returns the CPU time of a process in nanoseconds, including that of its ended threads. `None` outside Linux.
pub(crate) fn process_nanos(process: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The command's name ends with the last `)`. The 12th and 13th fields after it are `utime` and `stime`.
    let user_and_system = text.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    user_and_system.map(|it| Some(it.parse::<u64>().ok()? * TICK_NANOS)).sum()
}

/// Returns the busy time and the total time of all cores, in nanoseconds. Busy time includes that stolen by the
/// hypervisor, but not that spent in interrupts. `None` outside Linux.
pub(crate) fn machine_nanos() -> Option<[u64; 2]> {
    let text = fs::read_to_string("/proc/stat").ok()?;
    let ticks = Vec::from_iter(text.split_whitespace().skip(1).take(8).flat_map(str::parse::<u64>));
    let [user, nice, system, _idle, _iowait, _irq, _softirq, stolen] = ticks[..] else {
        return None;
    };
    Some([user + nice + system + stolen, ticks.iter().sum()].map(|it| it * TICK_NANOS))
}

/// Returns the memory of the machine, or of the container if that has less. `None` outside Linux.
pub(crate) fn memory_bytes() -> Option<u64> {
    let read_number = |path: &str, index: usize| {
        fs::read_to_string(path).ok()?.split_whitespace().nth(index)?.parse::<u64>().ok()
    };
    // The file begins with `MemTotal:` and a number of KiB.
    let machine = read_number("/proc/meminfo", 1)? * 1024;
    Some(read_number("/sys/fs/cgroup/memory.max", 0).map_or(machine, |limit| limit.min(machine)))
}

/// Returns an interface's MTU. `None` outside Linux.
pub(crate) fn mtu(interface: &str) -> Option<u32> {
    let path = Path::new("/sys/class/net").join(interface).join("mtu");
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Requests UDP socket buffers of `bytes`, and returns the smaller of the granted send and receive sizes.
pub(crate) fn granted_buffer_bytes(bytes: usize) -> io::Result<usize> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    // Ignore errors, and read back what was granted. Linux lowers a size that is too large, while other systems refuse
    // it and keep their default.
    let _ = (socket.set_recv_buffer_size(bytes), socket.set_send_buffer_size(bytes));
    let granted = socket.recv_buffer_size()?.min(socket.send_buffer_size()?);
    // Linux reports twice the size, for its own bookkeeping.
    Ok(if cfg!(target_os = "linux") { granted / 2 } else { granted })
}

/// Binds a UDP socket. On `[::]` it also serves IPv4, which is not the default on Windows.
pub(crate) fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if cfg!(windows) && address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Whether the next read of a connection would find that it has ended.
#[cfg(not(target_os = "linux"))]
pub(crate) fn is_at_end(stream: &mio::net::TcpStream) -> bool {
    match stream.peek(&mut [0]) {
        Ok(count) => count == 0,
        Err(error) => !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
    }
}

/// Whether a name is *clutter*: one that a file manager or a file system creates automatically. The names of all
/// systems count, because drives are shared between them.
pub(crate) fn is_clutter(name: &str) -> bool {
    const NAMES: &[&str] = &[
        "lost+found",
        ".directory",
        ".DS_Store",
        ".localized",
        "Icon\r",
        ".VolumeIcon.icns",
        ".apdisk",
        ".fseventsd",
        ".Spotlight-V100",
        ".TemporaryItems",
        ".DocumentRevisions-V100",
        ".metadata_never_index",
        "desktop.ini",
        "Thumbs.db",
        "$RECYCLE.BIN",
        "System Volume Information",
    ];
    // macOS keeps a file's attributes in `._NAME` where the file system has none.
    name.starts_with("._")
        || name.starts_with(".Trash")
        || NAMES.iter().any(|it| it.eq_ignore_ascii_case(name))
}

/// Whether a directory is absent, or has nothing but [clutter](is_clutter).
pub(crate) fn has_only_clutter(directory: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(true),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(entries.iter().all(|entry| is_clutter(&entry.file_name().to_string_lossy())))
}

/// Syncs the directory that contains `path`, so that a new file's name survives a power cut.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    match sync_directory(parent.unwrap_or(Path::new("."))) {
        // Ignore these errors: a write-only directory cannot be opened, and some network file systems cannot sync one.
        Err(error) if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => {
            Ok(())
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use super::*;

    #[test]
    fn the_process_uses_memory_and_time() {
        let used = usage().unwrap();
        assert!((1 << 20..=used.resident_bytes_max).contains(&used.resident_bytes), "{used:?}");
        while usage().unwrap().user_time == used.user_time {
            std::hint::black_box((0..1_000_000_u64).map(std::hint::black_box).max());
        }
        assert!(runnable_nanos().values().any(|[ran, _]| *ran > 0));
    }

    #[test]
    fn private_files_and_directories_are_closed_to_others() {
        let folder = tempfile::tempdir().unwrap();
        let directory = folder.path().join("a").join("b");
        create_private_directory(&directory).unwrap();
        drop(create_secret(&directory.join("secret")).unwrap());
        open_private(fs::File::options().write(true).create(true), &directory.join("data"))
            .unwrap();
        for path in [directory.join("secret"), directory.join("data"), directory.clone()] {
            assert_eq!(exposed_mode(&open_any(&path).unwrap()).unwrap(), None, "{path:?}");
        }
        let again = create_secret(&directory.join("secret")).unwrap_err();
        assert_eq!(again.kind(), ErrorKind::AlreadyExists);
    }

    /// The journal renames a segment that it keeps writing, and replaces and deletes files that `doctor` reads.
    #[test]
    fn open_files_can_be_renamed_and_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let (old, new) = (folder.path().join("old"), folder.path().join("new"));
        fs::write(&new, "replaced").unwrap();
        let mut file = open_private(fs::File::options().write(true).create(true), &old).unwrap();
        rename(&old, &new).unwrap();
        file.write_all(b"kept").unwrap();
        sync_directory(folder.path()).unwrap();
        let (mut reader, mut text) = (fs::File::open(&new).unwrap(), String::new());
        fs::remove_file(&new).unwrap();
        reader.read_to_string(&mut text).unwrap();
        drop((file, reader));
        assert_eq!((text.as_str(), fs::read_dir(folder.path()).unwrap().count()), ("kept", 0));
    }
}
