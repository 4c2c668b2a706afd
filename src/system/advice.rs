//! The commands and remedies that error messages suggest, as they apply to this operating system and its shell.

use std::io::{self, ErrorKind};
use std::path::Path;

/// Returns the argument for the system that this program was built for.
const fn for_this_system<T: Copy>(linux: T, macos: T, windows: T) -> T {
    if cfg!(windows) {
        windows
    } else if cfg!(target_os = "macos") {
        macos
    } else {
        linux
    }
}

/// How to synchronize the clock.
pub(crate) const SET_CLOCK: &str = for_this_system(
    "`timedatectl set-ntp true`, or install chrony",
    "turn on automatic time in System Settings",
    "turn on automatic time in Settings, or run `w32tm /resync`",
);

/// What to do if no network interface is up.
pub(crate) const NO_NETWORK_REMEDY: &str = for_this_system(
    "`ip -brief address` lists them; plug a cable in, or `ip link set NAME up`",
    "`ifconfig` lists them; connect to Wi-Fi or plug a cable in",
    "`ipconfig` lists them; connect to Wi-Fi or plug a cable in",
);

/// The command that shows the routes.
pub(crate) const SHOW_ROUTES: &str =
    for_this_system("`ip route`", "`netstat -rn`", "`route print`");

/// The command that shows which programs listen.
pub(crate) const SHOW_LISTENERS: &str =
    for_this_system("`ss -lpn` as root", "`sudo lsof -nPi`", "`netstat -abn` as administrator");

/// The names of Python 3, best first. On Windows, `python3` is often only a link to the Store.
pub(crate) const PYTHON: &[&str] =
    if cfg!(windows) { &["py", "python", "python3"] } else { &["python3", "python"] };

/// How to let sockets buffer `bytes`.
pub(crate) fn raise_buffers(bytes: usize) -> String {
    if cfg!(target_os = "linux") {
        format!("`sysctl -w net.core.rmem_max={bytes} net.core.wmem_max={bytes}`")
    } else {
        format!("raise the system's limit on socket buffers to {bytes} bytes")
    }
}

/// Quotes an argument for the shell, if necessary.
pub(crate) fn quoted(argument: &str) -> String {
    let plain_characters = if cfg!(windows) { "-._/:\\" } else { "-._/:" };
    if !argument.is_empty()
        && argument.chars().all(|it| it.is_ascii_alphanumeric() || plain_characters.contains(it))
    {
        argument.to_owned()
    } else if cfg!(windows) {
        format!("\"{}\"", argument.replace('"', "\"\""))
    } else {
        format!("'{}'", argument.replace('\'', r"'\''"))
    }
}

/// Describes, for an error message, a file whose permission bits `mode` let other accounts access it.
pub(crate) fn describe_exposure(mode: u32) -> String {
    if cfg!(windows) {
        "open to other accounts".to_owned()
    } else {
        format!("open to other accounts (mode {mode:03o})")
    }
}

/// How to deny other accounts access to a file or directory.
pub(crate) fn make_private(path: &Path) -> String {
    let name = quoted(&path.to_string_lossy());
    if !cfg!(windows) {
        return format!("`chmod {} {name}`", if path.is_dir() { 700 } else { 600 });
    }
    let account = std::env::var("USERNAME").unwrap_or_else(|_| "YOUR-ACCOUNT".to_owned());
    // Full access (F), which a directory's files (OI) and subdirectories (CI) inherit.
    let rights = if path.is_dir() { "(OI)(CI)F" } else { "F" };
    format!(
        "`icacls {name} /reset`, then `icacls {name} /inheritance:r /grant:r \"{account}:{rights}\"`"
    )
}

/// Whether a send error looks like macOS denying the Local Network permission. The caller must know that the error came
/// from this machine, and not by ICMP.
pub(crate) fn is_lan_denial(error: &io::Error) -> bool {
    error.kind() == ErrorKind::HostUnreachable
}

/// The cause to report after [`is_lan_denial`].
pub(crate) const LAN_DENIED_CAUSE: &str =
    "this machine does not let the program send to the local network";

/// The remedy for `LAN_DENIED_CAUSE`. A route can cause the same error, on any system.
pub(crate) const LAN_DENIED_REMEDY: &str = "on macOS, allow the app that started it, such as the terminal, under System Settings, \
    Privacy & Security, Local Network; otherwise check the routes and any VPN";

/// Returns what the user should check after a send to the LAN has failed with `error`.
pub(crate) fn remedy_for_send_error(error: &io::Error) -> &'static str {
    if is_lan_denial(error) {
        LAN_DENIED_REMEDY
    } else {
        "check the firewall's rules for outgoing UDP"
    }
}

/// What to do if the disk of a directory has no inodes left, which looks like a lack of space.
pub(crate) fn more_inodes(directory: &Path) -> Option<String> {
    super::lacks_inodes(directory).then(|| {
        format!(
            "remove some files from the disk of {}, which has no inodes left (`df -i`)",
            directory.display()
        )
    })
}

/// How to make the node's account the owner of a directory.
pub(crate) fn change_owner(path: &Path) -> String {
    format!(
        "{} {} to the node's account",
        for_this_system("`chown -R`", "`chown -R`", "grant"),
        path.display()
    )
}

/// A firewall whose rules name programs, rather than ports as on Linux.
pub(crate) struct ProgramFirewall {
    /// A command, as program and arguments, whose output contains `program_path`, ignoring case, once this program is
    /// allowed.
    pub(crate) query: (&'static str, &'static [&'static str]),
    /// The text to look for in the query's output.
    pub(crate) program_path: String,
    /// The command that allows the program.
    pub(crate) allow_command: String,
}

/// Returns how to query and change the firewall's rule for `program` on Windows or macOS, and `None` elsewhere.
pub(crate) fn program_firewall(program: &Path) -> Option<ProgramFirewall> {
    const MACOS: &str = "/usr/libexec/ApplicationFirewall/socketfilterfw";
    let program_path = program.to_string_lossy().into_owned();
    let program = quoted(&program_path);
    if cfg!(windows) {
        let query: &[_] = &["advfirewall", "firewall", "show", "rule", "name=Quorumor", "verbose"];
        let allow_command = format!(
            "as administrator, `netsh advfirewall firewall delete rule name=all program={program}`, \
             then `netsh advfirewall firewall add rule name=Quorumor dir=in action=allow \
             remoteip=localsubnet program={program}`"
        );
        return Some(ProgramFirewall { query: ("netsh", query), program_path, allow_command });
    }
    let allow_command =
        format!("`sudo {MACOS} --setblockall off --add {program} --unblockapp {program}`");
    cfg!(target_os = "macos").then_some(ProgramFirewall {
        query: (MACOS, &["--getglobalstate", "--listapps"]),
        program_path,
        allow_command,
    })
}
