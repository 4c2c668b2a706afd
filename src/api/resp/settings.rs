//! The start-up settings of a Redis listener.
//!
//! The settings that can change at run time are stored in `Shared` or in the node, and `config` reports both kinds. The
//! password is stored only as a keyed hash.

use ring::hmac;

use super::parse::BULK_BYTES_MAX;

/// The default limit on connected clients, as in Redis.
pub(crate) const CLIENTS_MAX: usize = 10_000;

pub(crate) use crate::protocol::command::parse::PATTERN_BYTES_MAX;
pub(super) use crate::protocol::command::parse::{NOT_INT32, PATTERN_TOO_LONG};

/// The start-up settings of a Redis listener.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The password that clients must send with `AUTH` or `HELLO`, if any.
    pub password: Option<Password>,
    /// Whether clients from other machines are rejected if no password is set.
    pub protected: bool,
    /// The initial limit on connected clients. `CONFIG SET maxclients` can change it.
    pub clients_max: usize,
    /// The longest argument of a request, in bytes; at most `BULK_BYTES_MAX`, the longest value that
    /// travels between peers.
    pub bulk_bytes_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            password: None,
            protected: true,
            clients_max: CLIENTS_MAX,
            bulk_bytes_max: BULK_BYTES_MAX,
        }
    }
}

/// A password that can be checked but not read: its HMAC-SHA256 under a random key.
#[derive(Clone)]
pub struct Password {
    key: hmac::Key,
    /// One HMAC for each accepted encoding of the password.
    tag: hmac::Tag,
}

impl Password {
    /// Hashes `text` for later checks.
    ///
    /// # Panics
    /// When the operating system cannot provide random bytes.
    pub fn new(text: &[u8]) -> Self {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).expect("the operating system gives random bytes");
        let key = hmac::Key::new(hmac::HMAC_SHA256, &seed);
        Self { tag: hmac::sign(&key, text), key }
    }

    /// Whether `given` is the password. The time taken does not depend on where the two differ.
    pub fn matches(&self, given: &[u8]) -> bool {
        hmac::verify(&self.key, given, self.tag.as_ref()).is_ok()
    }
}

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Password(..)")
    }
}
