//! Reads password files, and remembers in the data directory which one a node uses (`password.blob`).
//!
//! A later start takes the file from that record, so leaving out a flag never drops the password. A record that cannot
//! be read is an error for the same reason.
//!
//! If client certificates are a node's only guard, a random *token* stands in for the password in HTTP administration.
//! It lies in the data directory, and `token.blob` is its record.
//!
//! Commands on the node's machine use the record too, to find the password. They learn the directory from whatever
//! answers at the node's port, which may be another account's program. So the record has a *proof* for each listener: a
//! hash of the directory's path, the listener's address and the password. Nobody can write one for a file that they
//! cannot read, so a command never sends another private file, nor the password of another node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ring::hmac;
use serde::{Deserialize, Serialize};

use crate::api::http::is_own_address;
use crate::api::resp::settings::Password;
use crate::net::{IdentityError, Secret, read_private};
use crate::storage::{self, Directory, TOKEN_FILE, lock_holder};
use crate::{task, text};

/// The names of the two records, without their extension.
const PASSWORD_BLOB: &str = "password";
const TOKEN_BLOB: &str = "token";

/// How many leading bytes of a password file are used.
const PASSWORD_BYTES_MAX: usize = 4096;

/// A password, as a user would type it.
#[derive(Clone)]
pub(crate) struct PlainPassword(pub(crate) Vec<u8>);

/// Why a password file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PasswordError {
    #[error(transparent)]
    File(#[from] IdentityError),
    #[error("{} is empty: put the password into it", .0.display())]
    Empty(PathBuf),
}

/// The contents of `password.blob`, as MessagePack with field names.
#[derive(PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct PasswordRecord {
    /// An absolute path, or `None` once the user has removed the password.
    pub(crate) file: Option<PathBuf>,
    proofs: Vec<Vec<u8>>,
}

impl PlainPassword {
    /// Returns what the listeners check a client's password with.
    pub(crate) fn verifier(&self) -> Password {
        Password::new(&self.0)
    }

    /// Derives the key for the links of a node without a secret. That is slow, so it runs on another thread.
    pub(crate) async fn link_key(self) -> Secret {
        task::spawn_blocking(move || Secret::from_password(&self.0)).await
    }
}

impl std::fmt::Debug for PlainPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password(..)")
    }
}

impl PasswordRecord {
    /// Describes a node in `data` that requires the `password` from `file` at its `listeners`.
    pub(crate) fn new(
        data: &Path,
        file: &Path,
        password: &[u8],
        listeners: &[SocketAddr],
    ) -> std::io::Result<Self> {
        let data = std::path::absolute(data)?;
        let proofs = listeners.iter().map(|address| proof(&data, *address, password)).collect();
        Ok(Self { file: Some(std::path::absolute(file)?), proofs })
    }

    /// Reads the record of a data directory. Returns `None` if it has never had a password file.
    pub(crate) fn read(data: &Path) -> Result<Option<Self>, String> {
        Self::read_blob(data, PASSWORD_BLOB)
    }

    fn read_blob(data: &Path, name: &str) -> Result<Option<Self>, String> {
        // What is wrong with a directory that cannot be entered is reported when it is opened.
        if !data.join(format!("{name}.blob")).exists() {
            return Ok(None);
        }
        let bytes = storage::read_blob(data, name).map_err(|error| error.to_string())?;
        bytes.map(|it| crate::msgpack::decode_named(&it).map_err(|why| why.to_string())).transpose()
    }

    /// Stores the record durably, unless the directory has it already.
    pub(crate) fn write(&self, directory: &Directory) -> Result<(), String> {
        self.write_blob(directory, PASSWORD_BLOB)
    }

    fn write_blob(&self, directory: &Directory, name: &str) -> Result<(), String> {
        if Self::read_blob(directory.path(), name).is_ok_and(|it| it.as_ref() == Some(self)) {
            return Ok(());
        }
        let bytes = rmp_serde::to_vec_named(self).map_err(|error| error.to_string())?;
        directory.write_blob(name, &bytes).map_err(|error| error.to_string())
    }
}

/// Reads a password, without leading empty lines and trailing white space, from a file that only its owner can access.
pub(crate) fn read_password(path: &Path) -> Result<PlainPassword, PasswordError> {
    let bytes = read_private(path)?;
    // If the file is not text, its bytes are the password.
    let text = text::decode(&bytes).ok();
    let decoded = text.as_ref().map_or(bytes.as_slice(), String::as_bytes);
    let blank = &decoded[..decoded.len() - decoded.trim_ascii_start().len()];
    let decoded = &decoded[blank.iter().rposition(|byte| *byte == b'\n').map_or(0, |it| it + 1)..];
    if decoded.trim_ascii_end().len() > PASSWORD_BYTES_MAX {
        log::warn!("only the first {PASSWORD_BYTES_MAX} bytes of {path:?} are the password");
    }
    let password = decoded.get(..PASSWORD_BYTES_MAX).unwrap_or(decoded).trim_ascii_end();
    if password.is_empty() {
        Err(PasswordError::Empty(path.to_owned()))
    } else {
        Ok(PlainPassword(password.to_vec()))
    }
}

/// Returns the token of a data directory, or a new one.
pub(crate) fn token(data: Option<&Path>) -> Result<PlainPassword, IdentityError> {
    if let Some(Ok(stored)) = data.map(|it| read_password(&it.join(TOKEN_FILE))) {
        return Ok(stored);
    }
    let mut bytes = [0; 24];
    getrandom::fill(&mut bytes)?;
    Ok(PlainPassword(data_encoding::HEXLOWER.encode(&bytes).into_bytes()))
}

/// Stores the token of the HTTP listener at `address`, where the node's own account finds it. A node also runs without.
pub(crate) fn store_token(directory: &Directory, token: &PlainPassword, address: SocketAddr) {
    let file = directory.path().join(TOKEN_FILE);
    let store = || {
        if !read_password(&file).is_ok_and(|stored| stored.0 == token.0) {
            let text = String::from_utf8_lossy(&token.0);
            directory.write_text(TOKEN_FILE, &text).map_err(|error| error.to_string())?;
        }
        let record = PasswordRecord::new(directory.path(), &file, &token.0, &[address]);
        record.map_err(|error| error.to_string())?.write_blob(directory, TOKEN_BLOB)
    };
    if let Err(why) = store() {
        log::warn!(
            "backups and administration are closed, because their token cannot be stored: {why}"
        );
    }
}

/// Returns the password or token of the node that runs in `data`, if that node listens at `address` and this account can read
/// its files.
pub(crate) fn find_password(data: &Path, address: SocketAddr) -> Option<PlainPassword> {
    if !is_own_address(address.ip()) {
        return None;
    }
    lock_holder(data)?;
    [PASSWORD_BLOB, TOKEN_BLOB].into_iter().find_map(|name| find_in_record(data, name, address))
}

fn find_in_record(data: &Path, name: &str, address: SocketAddr) -> Option<PlainPassword> {
    let record = PasswordRecord::read_blob(data, name).ok()??;
    // Reading a pipe could block, or take another program's input.
    let password = read_password(&record.file.filter(|it| it.is_file())?).ok()?;
    let is_proven = |ip: IpAddr| {
        record.proofs.contains(&proof(data, SocketAddr::new(ip, address.port()), &password.0))
    };
    let bound_ips = [address.ip(), Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    bound_ips.into_iter().any(is_proven).then_some(password)
}

fn proof(data: &Path, listener: SocketAddr, password: &[u8]) -> Vec<u8> {
    let message = format!("{listener} {}", data.display());
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, password), message.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn only_the_password_of_the_running_node_at_an_address_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let [file, other_file] = ["password", "other"].map(|name| {
            let path = folder.path().join(name);
            crate::system::create_secret(&path).unwrap().write_all(name.as_bytes()).unwrap();
            path
        });
        let [directory, copy] =
            ["data", "copy"].map(|name| Directory::open(folder.path().join(name)).unwrap());
        let data = directory.path().to_owned();
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let listeners = ["127.0.0.1:1", "0.0.0.0:2"].map(address);
        let record = PasswordRecord::new(&data, &file, b"password", &listeners).unwrap();
        record.write(&directory).unwrap();
        for own in ["127.0.0.1:1", "127.0.0.1:2"] {
            assert_eq!(find_password(&data, address(own)).unwrap().0, b"password");
        }
        for other in ["127.0.0.1:3", "127.0.0.2:1", "192.0.2.1:2"] {
            assert!(find_password(&data, address(other)).is_none(), "{other}");
        }
        record.write(&copy).unwrap();
        assert!(find_password(copy.path(), listeners[0]).is_none(), "another directory");
        let guessed = PasswordRecord::new(copy.path(), &other_file, b"guess", &listeners);
        guessed.unwrap().write(&copy).unwrap();
        assert!(
            find_password(copy.path(), listeners[0]).is_none(),
            "a file that the writer cannot read"
        );
        drop(directory);
        assert!(find_password(&data, listeners[0]).is_none(), "a stopped node");
    }
}
