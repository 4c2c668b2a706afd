//! Redis' numbered databases, as a prefix of stored keys.
//!
//! A key of database 0 is stored under its own name. A key of another database is stored under `RESERVED_PREFIX`, the
//! database's number as one byte, and its name. No release has let a client write a key with that prefix, so the keys
//! of releases without databases all belong to database 0.
//!
//! One more database, [`Database::PROBES`], holds the *probes*: the keys that `compare --attach` writes to measure a
//! live cluster. No client can select that database, and [`Database::all`] leaves it out, so commands, watches and key
//! counts never include probes.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::cell::RESERVED_PREFIX;

/// How many databases clients have.
pub(crate) const DATABASES: usize = 16;

/// The length of an array that is indexed by [`Database::index`]: the clients' databases and that of the probes.
pub(crate) const DATABASE_INDEXES: usize = DATABASES + 1;

/// Whether a stored key is a probe of `compare --attach`.
#[inline]
pub(crate) fn is_probe(stored: &[u8]) -> bool {
    Database::of(stored) == Database::PROBES
}

/// The number of a database, below [`DATABASE_INDEXES`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "Encoded", into = "i64")]
pub(crate) struct Database(u8);

/// A database number received from another node. Unlike a client's, it may name the probe database.
#[derive(Deserialize)]
#[serde(transparent)]
struct Encoded(i64);

/// A number that names no database.
#[derive(Debug, thiserror::Error)]
#[error("ERR DB index is out of range")]
pub(crate) struct NoDatabase;

impl Database {
    /// The database that a connection begins with.
    pub(crate) const DEFAULT: Self = Self(0);

    /// The database of probe keys.
    pub(crate) const PROBES: Self = Self(DATABASES as u8);

    /// The databases of clients.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..DATABASES as u8).map(Self)
    }

    pub(crate) fn index(self) -> usize {
        self.0.into()
    }

    /// The name under which a key of this database is stored.
    #[inline]
    pub(crate) fn stored_key(self, name: &[u8]) -> Cow<'_, [u8]> {
        match self.0 {
            0 => Cow::Borrowed(name),
            number => Cow::Owned([RESERVED_PREFIX, &[number], name].concat()),
        }
    }

    /// The database of a stored key, and its name there.
    #[inline]
    pub(crate) fn split(stored: &[u8]) -> (Self, &[u8]) {
        match stored.strip_prefix(RESERVED_PREFIX) {
            // 1 to 15 are clients' databases, and 16 holds the probes. Any other byte means an internal key.
            Some([number @ 1..=16, name @ ..]) => (Self(*number), name),
            _ => (Self::DEFAULT, stored),
        }
    }

    /// The database of a stored key.
    #[inline]
    pub(crate) fn of(stored: &[u8]) -> Self {
        Self::split(stored).0
    }
}

impl TryFrom<i64> for Database {
    type Error = NoDatabase;

    fn try_from(number: i64) -> Result<Self, NoDatabase> {
        u8::try_from(number)
            .ok()
            .filter(|number| usize::from(*number) < DATABASES)
            .map(Self)
            .ok_or(NoDatabase)
    }
}

impl TryFrom<Encoded> for Database {
    type Error = NoDatabase;

    fn try_from(Encoded(number): Encoded) -> Result<Self, NoDatabase> {
        if number == i64::from(Self::PROBES) { Ok(Self::PROBES) } else { number.try_into() }
    }
}

impl From<Database> for i64 {
    fn from(database: Database) -> Self {
        database.0.into()
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::model::cell::is_reserved;

    proptest! {
        #[test]
        fn a_stored_key_splits_back_into_its_database_and_name(name in prop::collection::vec(any::<u8>(), 0..20), number in 0..16i64) {
            let database = Database::try_from(number).unwrap();
            let stored = database.stored_key(&name);
            prop_assert_eq!(Database::split(&stored), (database, &name[..]));
            prop_assert!(!is_reserved(&stored));
        }
    }

    #[test]
    fn peers_can_name_the_database_of_probes_and_clients_cannot() {
        let decode = |number: i64| crate::msgpack::decode(&crate::msgpack::encode(&number)).ok();
        assert_eq!([16, 17, -1].map(decode), [Some(Database::PROBES), None, None]);
        assert!(Database::try_from(16).is_err());
        assert!(is_probe(&Database::PROBES.stored_key(b"k")));
        assert!(Database::all().all(|it| !is_probe(&it.stored_key(b"__probe:k"))));
    }

    #[test]
    fn internal_keys_are_reserved_and_belong_to_database_0() {
        for key in [&b"\0quorumor"[..], b"\0quorumor/passed", b"\0quorumor\0x", b"\0quorumor\x11x"]
        {
            assert!(is_reserved(key) && Database::of(key) == Database::DEFAULT);
        }
    }
}
