//! Refuses to start a node whose directory or ports are in use or belong to another user, and suggests a command that
//! works.
//!
//! The checks run before `--create` stores a secret or `--join` uses up its code.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use crate::cli::instance::{self, Instance, PORT_STEP};
use crate::cli::{Exit, usage};
use crate::storage::{LOCK_FILE, lock_holder};
use crate::system::{self, advice::quoted};

/// How many alternative ports are tried before port 0 is suggested, which lets the system choose.
const PORT_ATTEMPTS_MAX: u16 = 100;

/// Returns an error message if the `data` directory or any of the (flag, address) pairs is in use. The message ends
/// with this process's command line, changed so that it can run beside the other program.
///
/// `suggested_instance` is a free `--instance` number, with the addresses that it would use. If the directory is in
/// use, the suggested command has that `--instance`. Without a `suggested_instance`, it has a new `--data` directory.
pub(in crate::cli) fn in_use_message(
    data: Option<&Path>,
    addresses: &[(&str, SocketAddr)],
    suggested_instance: Option<(Instance, &[(&str, SocketAddr)])>,
) -> Option<String> {
    // Each change is a flag and its new value in the suggested command.
    let (mut text, mut flag_changes) = (String::new(), Vec::new());
    if let Some(data) = data
        && let Some(holder) = lock_holder(data)
    {
        let holder = holder.map_or("another process".to_owned(), |id| format!("process {id}"));
        text += &format!("  --data {} is in use by {holder}\n", data.display());
        flag_changes.push(match suggested_instance {
            Some((instance, _)) => ("--instance", instance.to_string()),
            None => ("--data", free_directory(data).display().to_string()),
        });
    }
    for (flag, address) in addresses.iter().filter(|(flag, address)| is_in_use(flag, *address)) {
        text += &format!("  {flag} {address} is in use\n");
    }
    // Find a free port for each address that the suggested command would find in use.
    let suggested_addresses =
        suggested_instance.map_or(addresses, |(_, instance_addresses)| instance_addresses);
    for &(flag, address) in
        suggested_addresses.iter().filter(|(flag, address)| is_in_use(flag, *address))
    {
        let ports = (1..=PORT_ATTEMPTS_MAX)
            .filter_map(|attempt| address.port().checked_add(attempt * PORT_STEP));
        let mut candidates = ports.map(|port| SocketAddr::new(address.ip(), port));
        // Skip the ports that the node's other listeners use, or that were already suggested for them.
        let is_reserved = |candidate: &SocketAddr| {
            suggested_addresses.iter().any(|(_, other)| other.port() == candidate.port())
                || flag_changes.iter().any(|(_, value)| *value == candidate.to_string())
        };
        let free =
            candidates.find(|candidate| !is_reserved(candidate) && !is_in_use(flag, *candidate));
        flag_changes.push((flag, free.unwrap_or(SocketAddr::new(address.ip(), 0)).to_string()));
    }
    if let Some((flag, value)) =
        flag_changes.iter().rfind(|(flag, _)| ["--http", "--instance"].contains(flag))
    {
        text += &format!(
            "Beside it, commands such as `set` and `get` reach this node with {flag} {value}.\n"
        );
    }
    (!flag_changes.is_empty()).then(|| {
        format!(
            "another node or program has what this node needs:\n{text}Stop it, or start this node beside it:\n  {}",
            command_with(&flag_changes)
        )
    })
}

/// Refuses to run as root in another user's directory, because that user could not read the files that root creates.
pub(in crate::cli) fn check_owner(data: &Path) -> Result<(), Exit> {
    let Some((owned_path, owner)) = system::locked_out_owner(&data.join(LOCK_FILE)) else {
        return Ok(());
    };
    Err(Exit::Refused.because(format!(
        "{} belongs to the account {owner}, whose node could not read files that root writes there. \
         Run this as that account:\n  sudo -u {} {}\nTo run the node as root, give {} to root first",
        owned_path.display(),
        quoted(&owner),
        command_with(&[]),
        data.display()
    )))
}

/// The first of `DATA-2`, `DATA-3`, … that does not exist.
fn free_directory(data: &Path) -> PathBuf {
    numbered(data).find(|it| !it.exists()).unwrap_or_default()
}

/// `DATA-2`, `DATA-3`, …
pub(in crate::cli) fn numbered(data: &Path) -> impl Iterator<Item = PathBuf> {
    (2..u32::MAX).map(|number| instance::numbered(data, number))
}

/// Whether another socket is bound to `address`. `--listen` is a UDP address, and the others are TCP.
fn is_in_use(flag: &str, address: SocketAddr) -> bool {
    let bound: io::Result<()> = match flag {
        "--listen" => system::bind_udp(address).map(drop),
        _ => TcpListener::bind(address).map(drop),
    };
    bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}

/// This process's command line, with other values for some flags.
pub(super) fn command_with(flag_changes: &[(&str, String)]) -> String {
    let is_changed = |argument: &str| flag_changes.iter().any(|(flag, _)| *flag == argument);
    let mut given = usage::arguments().into_iter().map(|it| it.to_string_lossy().into_owned());
    let mut arguments = Vec::new();
    while let Some(argument) = given.next() {
        match argument.split_once('=') {
            Some((flag, _)) if is_changed(flag) => {}
            Some((flag, value)) => arguments.push(format!("{}={}", quoted(flag), quoted(value))),
            // Drop the flag together with its value, which is the next argument.
            None if is_changed(&argument) => drop(given.next()),
            None => arguments.push(quoted(&argument)),
        }
    }
    arguments.extend(flag_changes.iter().map(|(flag, value)| format!("{flag} {}", quoted(value))));
    arguments.join(" ")
}
