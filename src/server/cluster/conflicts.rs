//! Collects the members' conflict records into one list.
//!
//! Often only the node that made the losing write has a record, and sometimes several nodes do. Records are
//! deduplicated by the key and that write's dot.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use futures_util::future::join_all;

use super::{Cluster, Peer};
use crate::lock::Mutex;
use crate::protocol::command::change::Told;
use crate::protocol::model::cell::Key;
use crate::protocol::model::conflict::{Omitted, Record, Side};
use crate::protocol::model::database::Database;
use crate::protocol::model::stamp::Dot;
use crate::server::rpc::member::{Command, CommandOutput, PeerError, RecordsQuery, Version};

/// The recent conflicts of a cluster.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Conflicts {
    /// Each conflict once, newest first.
    pub list: Vec<Conflict>,
    /// The largest number of older records, of any key, that one member has dropped for lack of room.
    pub dropped: u64,
    /// The members that did not answer, by name. The list may lack their records.
    pub unanswered: Vec<(String, PeerError)>,
}

/// Two writes to one key, of which neither had seen the other.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Conflict {
    /// The key's Redis database.
    pub database: usize,
    /// The key.
    pub key: Vec<u8>,
    /// The write that prevailed. It may have been overwritten since.
    pub winner: ConflictWrite,
    /// The write that it replaced or hides.
    pub loser: ConflictWrite,
    /// The name of a member that recorded the conflict.
    pub seen_at: String,
    /// The time since that member recorded it.
    pub age: Duration,
}

/// One of the two writes of a [`Conflict`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConflictWrite {
    /// Its stamp and its writer.
    pub version: Version,
    /// What it did, as Redis' keyspace notifications name it: `set`, `del`, `hset` and so on. Otherwise `none`.
    pub change: &'static str,
    /// The field of a hash, or the member of a set or sorted set.
    pub field: Option<Vec<u8>>,
    /// The value, if the write has one. A score, a count and an expiry time (in Unix milliseconds) are decimal. For a
    /// counter, this is the writer's running total and not the lost increment, so do not add it back.
    pub value: Option<Vec<u8>>,
    /// Why the value is missing or incomplete.
    pub omitted: Option<Omitted>,
}

impl ConflictWrite {
    /// Converts one side of a record. `is_same_cell` says whether the other write is to the same field.
    fn of(Side { stamp, field, content, omitted, writer, .. }: Side, is_same_cell: bool) -> Self {
        // `Told` is a cell as a client would recognize it: an event, a field's name and a value.
        let Told { change, name, value } = Told::of(&field, &content);
        let change = match change {
            _ if omitted == Some(Omitted::Expired) => "none",
            // Two pushes never write the same element, so this must have been an `LSET`.
            "lpush" | "rpush" if is_same_cell => "lset",
            change => change,
        };
        Self {
            version: Version::with_writer_name(stamp, writer),
            change,
            field: name,
            value,
            omitted,
        }
    }
}

/// The records collected so far, by key and losing dot, each with its member's name and its age.
type CollectedRecords = BTreeMap<(Key, Dot), (Record, String, Duration)>;

impl Cluster {
    /// Lists the writes to `key` in database 0 that have recently lost to a concurrent write, with their values.
    pub async fn conflicts_of(&self, key: &[u8]) -> Conflicts {
        let key = Some(Key::from(&*Database::DEFAULT.stored_key(key)));
        self.conflicts(&RecordsQuery { key, ..RecordsQuery::ALL }).await
    }

    /// Returns the conflicts that the members have recorded. `query.records_max` also limits the list.
    pub(crate) async fn conflicts(&self, query: &RecordsQuery) -> Conflicts {
        let (collected, peers) = (Mutex::<CollectedRecords>::default(), self.peers());
        let results = join_all(
            peers.iter().map(|peer| self.collect_records(peer, query.clone(), &collected)),
        )
        .await;
        let mut conflicts = Conflicts::default();
        for (peer, result) in peers.into_iter().zip(results) {
            match result {
                Ok(dropped) => conflicts.dropped = conflicts.dropped.max(dropped),
                Err(error) => conflicts.unanswered.push((peer.name, error)),
            }
        }
        let mut records = Vec::from_iter(std::mem::take(&mut *collected.lock()).into_values());
        records.sort_by_key(|(record, _, age)| (*age, std::cmp::Reverse(record.number)));
        for (Record { key, winner, loser, .. }, seen_at, age) in
            records.into_iter().take(query.records_max)
        {
            let is_same_cell = winner.field == loser.field;
            let (database, key) = Database::split(&key);
            let [winner, loser] = [winner, loser].map(|side| ConflictWrite::of(side, is_same_cell));
            let (database, key) = (database.index(), key.to_vec());
            conflicts.list.push(Conflict { database, key, winner, loser, seen_at, age });
        }
        conflicts
    }

    /// At every member, drops the records of `key`, or all records. Returns the members that have not done so.
    pub(crate) async fn clear_conflicts(&self, key: Option<Key>) -> Vec<(String, PeerError)> {
        let clear = async |peer: Peer| {
            let result = self.call(peer.id, Command::ClearRecords(key.clone())).await;
            result.err().map(|error| (peer.name, error))
        };
        join_all(self.peers().into_iter().map(clear)).await.into_iter().flatten().collect()
    }

    /// Adds a member's records to `collected`, and returns how many the member has dropped for lack of room.
    async fn collect_records(
        &self,
        peer: &Peer,
        mut query: RecordsQuery,
        collected: &Mutex<CollectedRecords>,
    ) -> Result<u64, PeerError> {
        loop {
            let CommandOutput::Records(page) =
                self.call(peer.id, Command::Records(query.clone())).await?
            else {
                return Err(PeerError::Unreachable);
            };
            query.records_max = query.records_max.saturating_sub(page.records.len());
            query.before = page.records.last().map(|it| it.number);
            for record in page.records {
                let age = Duration::from_millis(page.now.0.saturating_sub(record.at.0));
                match collected.lock().entry((record.key.clone(), record.loser.dot())) {
                    Entry::Vacant(entry) => _ = entry.insert((record, peer.name.clone(), age)),
                    Entry::Occupied(mut entry) if rank(&record) > rank(&entry.get().0) => {
                        entry.insert((record, peer.name.clone(), age));
                    }
                    Entry::Occupied(_) => {}
                }
            }
            if !page.has_more || query.records_max == 0 || query.before.is_none() {
                return Ok(page.dropped);
            }
        }
    }
}

/// Ranks the members' records of the same losing write; the highest is kept.
///
/// A record that says that the value has expired ranks first. A member that still shows the value may not know of its
/// TTL. Next comes a record with the whole value, for which other members may have had no room.
fn rank(Record { winner, loser, .. }: &Record) -> impl Ord + use<> {
    let is_expired = loser.omitted == Some(Omitted::Expired);
    (
        is_expired,
        loser.omitted.is_none(),
        winner.stamp,
        winner.omitted.is_none(),
        loser.writer.is_some(),
    )
}
