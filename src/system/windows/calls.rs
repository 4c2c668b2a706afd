//! Safe wrappers of the Windows functions that no maintained crate offers. The crate's only `unsafe` code.
//!
//! Access control lists are passed in their text form, SDDL, which `system/sddl.rs` reads.

#![allow(unsafe_code, reason = "foreign functions")]

use std::ffi::{OsStr, c_void};
use std::fs::File;
use std::io;
use std::os::windows::ffi::OsStrExt;
use std::os::windows::io::{AsRawHandle, FromRawHandle, OwnedHandle};
use std::os::windows::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::ptr::{self, null_mut};
use std::sync::Once;
use std::time::Duration;

use windows_sys::Win32::Foundation::{FILETIME, LocalFree, TRUE};
use windows_sys::Win32::Media::timeBeginPeriod;
use windows_sys::Win32::Security::Authorization::{
    ConvertSecurityDescriptorToStringSecurityDescriptorW, ConvertSidToStringSidW,
    ConvertStringSecurityDescriptorToSecurityDescriptorW, GetSecurityInfo, SDDL_REVISION_1,
    SE_FILE_OBJECT,
};
use windows_sys::Win32::Security::{
    DACL_SECURITY_INFORMATION, GetTokenInformation, PROTECTED_DACL_SECURITY_INFORMATION,
    SetFileSecurityW, TOKEN_QUERY, TOKEN_USER, TokenUser,
};
use windows_sys::Win32::System::Console::{GetConsoleProcessList, SetConsoleCtrlHandler};
use windows_sys::Win32::System::JobObjects::{
    AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
    JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation,
    SetInformationJobObject,
};
use windows_sys::Win32::System::ProcessStatus::{K32GetProcessMemoryInfo, PROCESS_MEMORY_COUNTERS};
use windows_sys::Win32::System::Threading::{
    CREATE_NEW_PROCESS_GROUP, GetCurrentProcess, GetProcessTimes, OpenProcess, OpenProcessToken,
    PROCESS_POWER_THROTTLING_CURRENT_VERSION, PROCESS_POWER_THROTTLING_IGNORE_TIMER_RESOLUTION,
    PROCESS_POWER_THROTTLING_STATE, PROCESS_SET_QUOTA, PROCESS_TERMINATE, ProcessPowerThrottling,
    SetProcessInformation,
};
use windows_sys::core::BOOL;

use crate::system::Usage;

/// Memory that Windows has allocated for a result. It is freed on drop.
struct LocalMemory<T>(*mut T);

impl<T> Drop for LocalMemory<T> {
    fn drop(&mut self) {
        // SAFETY: The pointer is null, or from a function whose documentation requires `LocalFree`.
        unsafe { LocalFree(self.0.cast()) };
    }
}

/// Converts the `BOOL` that a Windows function returns to a result. 0 means failure, with the cause in the last error.
fn check(result: BOOL) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Encodes text as UTF-16 with a terminating NUL.
fn to_wide_string(text: &OsStr) -> Vec<u16> {
    text.encode_wide().chain([0]).collect()
}

/// Processes that are killed, with their descendants, when this is dropped or this process ends in any way. It is a job
/// object, which Windows terminates when its handle is closed.
pub(crate) struct ProcessGroup(OwnedHandle);

impl ProcessGroup {
    pub(crate) fn new() -> io::Result<Self> {
        // SAFETY: Both arguments are optional, and the result is null or a new handle.
        let job = unsafe { into_owned_handle(CreateJobObjectW(ptr::null(), ptr::null())) }?;
        let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
        limits.BasicLimitInformation.LimitFlags = JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE;
        let (class, size) = (JobObjectExtendedLimitInformation, size_of_val(&limits) as u32);
        // SAFETY: The structure and its size are those that `class` requires.
        check(unsafe {
            SetInformationJobObject(job.as_raw_handle(), class, (&raw const limits).cast(), size)
        })?;
        Ok(Self(job))
    }

    /// Like `new`. Unlike on Unix, the caller has to remove the folder, because a job object removes no files.
    pub(crate) fn with_folder(_folder: &std::path::Path) -> io::Result<Self> {
        Self::new()
    }

    /// A command for `program`. Pass its process to [`Self::adopt`].
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.creation_flags(CREATE_NEW_PROCESS_GROUP);
        command
    }

    /// A shell that runs `line`. Pass its process to [`Self::adopt`].
    pub(crate) fn shell(&self, line: &str) -> Command {
        let mut shell = self.command("cmd");
        shell.raw_arg(format!("/D /S /C \"{line}\""));
        shell
    }

    /// Adds a process, and those that it starts from now on.
    pub(crate) fn adopt(&self, process: u32) -> io::Result<()> {
        // SAFETY: The result is null or a new handle.
        let process = unsafe {
            into_owned_handle(OpenProcess(PROCESS_SET_QUOTA | PROCESS_TERMINATE, 0, process))
        }?;
        // SAFETY: Both handles are open.
        check(unsafe { AssignProcessToJobObject(self.0.as_raw_handle(), process.as_raw_handle()) })
    }
}

/// Takes ownership of a handle that a Windows function has returned, or fails with the last error if it is null.
///
/// # Safety
/// `handle` must be null, or open and without another owner.
unsafe fn into_owned_handle(handle: *mut c_void) -> io::Result<OwnedHandle> {
    check(BOOL::from(!handle.is_null()))?;
    // SAFETY: The caller guarantees that the handle is open and has no other owner.
    Ok(unsafe { OwnedHandle::from_raw_handle(handle) })
}

/// Passes `call` a place for a string pointer, and returns a copy of the string that it stores there.
///
/// # Safety
/// If it succeeds, `call` must have stored a NUL-terminated string from `LocalAlloc`.
unsafe fn returned_text(call: impl FnOnce(*mut *mut u16) -> BOOL) -> io::Result<String> {
    let mut text = LocalMemory(null_mut());
    check(call(&raw mut text.0))?;
    // SAFETY: Reading stops at the NUL.
    let units =
        (0..).map(|index| unsafe { text.0.add(index).read() }).take_while(|unit| *unit != 0);
    Ok(String::from_utf16_lossy(&units.collect::<Vec<_>>()))
}

/// A security descriptor with the access control list that `list` describes in SDDL.
fn parse_descriptor(list: &str) -> io::Result<LocalMemory<c_void>> {
    let (list, mut descriptor) = (to_wide_string(list.as_ref()), LocalMemory(null_mut()));
    let parse = ConvertStringSecurityDescriptorToSecurityDescriptorW;
    // SAFETY: `list` ends with NUL, and the size is optional.
    check(unsafe { parse(list.as_ptr(), SDDL_REVISION_1, &raw mut descriptor.0, null_mut()) })?;
    Ok(descriptor)
}

/// Returns a security descriptor's access control list in SDDL.
fn format_access_list(descriptor: &LocalMemory<c_void>) -> io::Result<String> {
    let print = ConvertSecurityDescriptorToStringSecurityDescriptorW;
    let part = DACL_SECURITY_INFORMATION;
    // SAFETY: Both callers pass a descriptor from Windows, and the length is optional.
    unsafe { returned_text(|text| print(descriptor.0, SDDL_REVISION_1, part, text, null_mut())) }
}

/// `list` as Windows spells it, with aliases for well-known accounts.
pub(super) fn canonical_access_list(list: &str) -> io::Result<String> {
    format_access_list(&parse_descriptor(list)?)
}

/// A file's access control list, in SDDL.
pub(super) fn access_list(file: &File) -> io::Result<String> {
    let (handle, part) = (file.as_raw_handle(), DACL_SECURITY_INFORMATION);
    let (mut descriptor, no_account, no_list) = (LocalMemory(null_mut()), null_mut(), null_mut());
    let out = &raw mut descriptor.0;
    // SAFETY: The handle is open, and the pointers to the descriptor's parts are optional.
    match unsafe {
        GetSecurityInfo(handle, SE_FILE_OBJECT, part, no_account, no_account, no_list, no_list, out)
    } {
        0 => format_access_list(&descriptor),
        code => Err(io::Error::from_raw_os_error(code.cast_signed())),
    }
}

/// Replaces the access control list of a file or directory.
pub(super) fn set_access_list(path: &Path, list: &str) -> io::Result<()> {
    // Canonicalize, because only that form of a path may exceed 260 characters.
    let (path, descriptor) =
        (to_wide_string(path.canonicalize()?.as_os_str()), parse_descriptor(list)?);
    let part = DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION;
    // SAFETY: `path` ends with NUL, and the descriptor is valid.
    check(unsafe { SetFileSecurityW(path.as_ptr(), part, descriptor.0) })
}

/// The security identifier of the account that runs this process.
pub(super) fn account() -> io::Result<String> {
    // Aligned for a `TOKEN_USER`, with room for it and the longest identifier, of 68 bytes.
    let (mut token, mut user, mut used) = (null_mut(), [0_u64; 16], 0);
    let bytes = size_of_val(&user) as u32;
    // SAFETY: The token is ours to close. The identifier points into `user`, which outlives its use.
    unsafe {
        check(OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &raw mut token))?;
        let _owned_token = OwnedHandle::from_raw_handle(token);
        let user = user.as_mut_ptr().cast::<TOKEN_USER>();
        check(GetTokenInformation(token, TokenUser, user.cast(), bytes, &raw mut used))?;
        returned_text(|text| ConvertSidToStringSidW((*user).User.Sid, text))
    }
}

/// Passes console events to [`super::on_console_event`], in place of ending the process.
pub(super) fn handle_console_events() -> io::Result<()> {
    extern "system" fn handler(event: u32) -> BOOL {
        super::on_console_event(event);
        TRUE
    }
    // SAFETY: The handler is a safe function, and may run on any thread.
    check(unsafe { SetConsoleCtrlHandler(Some(handler), TRUE) })
}

/// Whether the terminal window closes when this process ends, as after a double click.
pub(crate) fn owns_console() -> bool {
    let mut process = 0;
    // SAFETY: There is room for one id, as the count says.
    unsafe { GetConsoleProcessList(&raw mut process, 1) == 1 }
}

/// Asks for timers with a resolution of 1 ms instead of 15.6 ms, until the process ends.
pub(crate) fn use_fine_timers() {
    static ASKED: Once = Once::new();
    // Opt out of power throttling of timers, or Windows 11 would ignore the request while the window is hidden. Earlier
    // versions refuse this setting, which does no harm.
    let no_timer_throttling = PROCESS_POWER_THROTTLING_STATE {
        Version: PROCESS_POWER_THROTTLING_CURRENT_VERSION,
        ControlMask: PROCESS_POWER_THROTTLING_IGNORE_TIMER_RESOLUTION,
        StateMask: 0,
    };
    let (setting, bytes) =
        (ptr::from_ref(&no_timer_throttling).cast(), size_of_val(&no_timer_throttling) as u32);
    // SAFETY: The setting has the type and size that its class requires.
    ASKED.call_once(|| unsafe {
        SetProcessInformation(GetCurrentProcess(), ProcessPowerThrottling, setting, bytes);
        timeBeginPeriod(1);
    });
}

pub(crate) fn usage() -> Option<Usage> {
    let mut memory = PROCESS_MEMORY_COUNTERS::default();
    let [mut began, mut ended, mut system, mut user] = [FILETIME::default(); 4];
    // SAFETY: Each pointer is to a local of the required type and size.
    unsafe {
        let (process, bytes) = (GetCurrentProcess(), size_of_val(&memory) as u32);
        check(K32GetProcessMemoryInfo(process, &raw mut memory, bytes)).ok()?;
        check(GetProcessTimes(
            process,
            &raw mut began,
            &raw mut ended,
            &raw mut system,
            &raw mut user,
        ))
        .ok()?;
    }
    // A `FILETIME` counts units of 100 ns, in two halves of 32 bits.
    let time = |file_time: FILETIME| {
        Duration::from_nanos(
            100 * (u64::from(file_time.dwHighDateTime) << 32 | u64::from(file_time.dwLowDateTime)),
        )
    };
    Some(Usage {
        resident_bytes: memory.WorkingSetSize as u64,
        resident_bytes_max: memory.PeakWorkingSetSize as u64,
        user_time: time(user),
        system_time: time(system),
    })
}
