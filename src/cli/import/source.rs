//! Finds the servers that hold the source's keys, and afterwards looks for signs that the scan missed some.
//!
//! For a Sentinel the server is its master, and for a Redis Cluster node the servers are all masters. A Quorumor node
//! serves its whole cluster's keys, so it is the only server even if it reports cluster mode.
//!
//! A *gap* is a sentence for the user about keys that may be missing from the copy, but cannot be named.

use std::collections::{BTreeMap, HashMap};

use redis::{Value, cmd};

use super::connection::{Connection, Endpoint, Error, Info, Side, command, parse};
use crate::protocol::model::slot::SLOTS;
use crate::text::counted;

/// How to get from a Sentinel to its master.
pub(super) struct SentinelOptions {
    pub(super) master: Option<String>,
    pub(super) password: Option<Vec<u8>>,
}

/// The servers to copy from.
pub(super) struct Source {
    pub(super) servers: Vec<Server>,
    /// The parts of a Redis Cluster that cannot be read.
    pub(super) gaps: Vec<String>,
}

impl Source {
    /// Finds the servers behind the endpoint that the user has `given`. An unreachable master of a Redis Cluster is a
    /// gap, not an error.
    pub(super) fn find(given: &Endpoint, sentinel: &SentinelOptions) -> Result<Self, Error> {
        let (endpoint, mut connection) = follow_sentinel(given, sentinel)?;
        let info = connection.info()?;
        if info.field("cluster_enabled") != Some("1") || is_quorumor(&info) {
            return Ok(Self { servers: vec![Server::inspect(endpoint, None)?], gaps: Vec::new() });
        }
        let masters = cluster_masters(&mut connection)?;
        let (mut servers, mut gaps) = (Vec::new(), Vec::new());
        let unassigned = u64::from(SLOTS).saturating_sub(masters.values().sum());
        if unassigned > 0 {
            let slots = counted(unassigned, "slot");
            gaps.push(format!(
                "any keys in {slots} without a master: see `redis-cli --cluster check`"
            ));
        }
        for ((host, port), slot_count) in masters {
            match Server::inspect(endpoint.with_address(&host, port), Some(slot_count)) {
                Ok(server) => servers.push(server),
                Err(error) => {
                    gaps.push(format!("the keys in {}: {error}", counted(slot_count, "slot")))
                }
            }
        }
        Ok(Self { servers, gaps })
    }
}

/// One server of the source, as it was before the import.
pub(super) struct Server {
    pub(super) endpoint: Endpoint,
    /// The databases to copy, and how many keys each has.
    pub(super) key_counts_by_database: BTreeMap<u32, u64>,
    /// The nodes of its cluster, if it is a Quorumor node.
    pub(super) quorumor_members: Vec<String>,
    pub(super) has_functions: bool,
    /// Whether hash fields can have TTLs, as in Redis 7.4 and later.
    pub(super) has_field_ttls: bool,
    /// In a Redis Cluster: the number of slots that `CLUSTER SLOTS` assigns to this server, and the slots that it
    /// reports itself.
    slots: Option<(u64, SlotOwnership)>,
}

impl Server {
    /// Reads a server's key counts and features. Only a master of a Redis Cluster has an `assigned_slot_count`.
    fn inspect(endpoint: Endpoint, assigned_slot_count: Option<u64>) -> Result<Self, Error> {
        let mut connection = endpoint.open()?;
        let info = connection.info()?;
        if info.field("loading") == Some("1") {
            return Err(Error::SourceIsLoading);
        }
        if info.field("master_link_status").is_some_and(|status| status != "up") {
            return Err(Error::SourceIsStale);
        }
        let (mut key_counts_by_database, quorumor_members) = if is_quorumor(&info) {
            // Ask for each database's size, because a partitioned node's `INFO` counts only its own replicas.
            ((0..).zip(connection.database_sizes()?).collect(), connection.members()?)
        } else {
            (key_counts(&info), Vec::new())
        };
        key_counts_by_database.retain(|database, keys| {
            *keys > 0 && endpoint.database.is_none_or(|only| only == *database)
        });
        // Always scan the selected or default database, because a proxy's `INFO` may list none.
        key_counts_by_database.entry(endpoint.database.unwrap_or(0)).or_default();
        // Send `HPTTL` without arguments: any error but "unknown command" shows that the server has it.
        let has_field_ttls = match connection.query::<Value>(&cmd("HPTTL")) {
            Err(error @ Error::Refused { .. }) => !error.is_unknown_command(),
            other => other.map(|_| true)?,
        };
        let has_functions = info.field("number_of_functions").is_some_and(|count| count != "0");
        let slots = match assigned_slot_count {
            Some(slots) => Some((slots, SlotOwnership::read(&mut connection)?)),
            None => None,
        };
        Ok(Self {
            endpoint,
            key_counts_by_database,
            quorumor_members,
            has_functions,
            has_field_ttls,
            slots,
        })
    }

    /// Records how many keys the scan of a database returned. `find_gaps` reports any keys beyond that number.
    pub(super) fn record_scan(&mut self, database: u32, scanned_count: u64) {
        let key_count = self.key_counts_by_database.entry(database).or_default();
        // Redis counts expired keys that it has not deleted yet, which no scan returns. So keep its own count if that
        // is higher, or those keys would later look new.
        let is_redis = self.quorumor_members.is_empty();
        *key_count = if is_redis { scanned_count.max(*key_count) } else { scanned_count };
    }

    /// Describes the keys that the scans may have missed. Call it after the last server is copied.
    pub(super) fn find_gaps(&self) -> Result<Vec<String>, Error> {
        let current =
            Self::inspect(self.endpoint.clone(), self.slots.as_ref().map(|(slots, _)| *slots))?;
        let (address, mut gaps) = (self.endpoint.address(), Vec::new());
        // A migration is open, or the master disagrees with the cluster about its slots.
        let is_resharding = |(slots, ownership): &(u64, SlotOwnership)| {
            ownership.stable_slot_count() != Some(*slots)
        };
        if current.slots != self.slots || current.slots.as_ref().is_some_and(is_resharding) {
            gaps.push(format!(
                "any keys that moved to or from {address}: wait until resharding or failover \
                 has ended, and run the import again"
            ));
        }
        for (database, keys) in current.key_counts_by_database {
            let new_key_count = keys
                .saturating_sub(self.key_counts_by_database.get(&database).copied().unwrap_or(0));
            if new_key_count > 0 {
                gaps.push(format!(
                    "at least {} that appeared in database {database} of {address}: stop its \
                     writers, and run the import again with --existing replace",
                    counted(new_key_count, "key")
                ));
            }
        }
        Ok(gaps)
    }
}

/// A master's own line of `CLUSTER NODES`. Only that line shows its open migrations.
#[derive(PartialEq, Eq)]
struct SlotOwnership {
    /// The configuration epoch. It rises when the master gains a slot, so it reveals a slot that moved away and back.
    epoch: String,
    ranges: Vec<String>,
}

impl SlotOwnership {
    fn read(master: &mut Connection) -> Result<Self, Error> {
        let nodes: String = master.query(&command("CLUSTER", "NODES"))?;
        let own_line =
            nodes.lines().find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
                [_, _, flags, _, _, _, epoch, _, ref ranges @ ..] if flags.contains("myself") => {
                    let ranges = ranges.iter().map(|range| (*range).to_owned()).collect();
                    Some(Self { epoch: epoch.to_owned(), ranges })
                }
                _ => None,
            });
        own_line.ok_or(Error::Malformed(Side::Source))
    }

    /// Returns the number of slots, or `None` during a migration, which appears as `[SLOT->-NODE]` or `[SLOT-<-NODE]`.
    fn stable_slot_count(&self) -> Option<u64> {
        let length = |range: &String| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(slots_between(first.parse().ok()?, last.parse().ok()?))
        };
        self.ranges.iter().map(length).sum()
    }
}

/// Connects to the `given` server or, if that is a Sentinel, to its master.
fn follow_sentinel(
    given: &Endpoint,
    options: &SentinelOptions,
) -> Result<(Endpoint, Connection), Error> {
    let opened = match &options.password {
        // Try with the URL's user first, and then as the default user, because that user may exist only at the master.
        Some(password) => {
            let open = |keeps_user| given.with_password(Some(password.clone()), keeps_user).open();
            open(true).or_else(|error| match error {
                Error::Denied { .. } => open(false),
                _ => Err(error),
            })
        }
        None => given.open(),
    };
    let mut connection = match opened {
        // A Sentinel often has no password although its master has one. So retry without credentials, and accept that
        // connection only if it leads to a Sentinel.
        Err(denied @ Error::Denied { .. }) => {
            let mut anonymous =
                given.with_password(None, false).open().map_err(|_| denied.clone())?;
            if !anonymous.info().is_ok_and(|info| is_sentinel(&info)) {
                return Err(denied);
            }
            anonymous
        }
        opened => opened?,
    };
    if !is_sentinel(&connection.info()?) {
        return if options.master.is_some() || options.password.is_some() {
            Err(Error::Usage("the source is not a Sentinel: remove the --sentinel flags".into()))
        } else {
            Ok((given.clone(), connection))
        };
    }
    let masters: Vec<HashMap<String, String>> =
        connection.query(&command("SENTINEL", "MASTERS"))?;
    let names: Vec<_> = masters.iter().filter_map(|master| master.get("name").cloned()).collect();
    let name = match (&options.master, &names[..]) {
        (Some(name), _) if names.contains(name) => name,
        (None, [name]) => name,
        (_, []) => return Err(Error::Usage("the source is a Sentinel without a master".into())),
        _ => {
            let names = names.join(", ");
            return Err(Error::Usage(format!("pass --sentinel-master with one of: {names}")));
        }
    };
    let (host, port): (String, u16) =
        connection.query(&command("SENTINEL", ("GET-MASTER-ADDR-BY-NAME", name)))?;
    let master = given.with_address(&host, port);
    master.open().map(|connection| (master, connection))
}

/// The host and port of each master of a Redis Cluster, and its number of slots.
fn cluster_masters(node: &mut Connection) -> Result<BTreeMap<(String, u16), u64>, Error> {
    let mut masters = BTreeMap::new();
    for range in node.query::<Vec<Vec<Value>>>(&command("CLUSTER", "SLOTS"))? {
        let [first, last, Value::Array(master), ..] = &range[..] else {
            return Err(Error::Malformed(Side::Source));
        };
        let [host, port, ..] = &master[..] else { return Err(Error::Malformed(Side::Source)) };
        let host = parse::<Option<String>>(host.clone())?.unwrap_or_default();
        *masters.entry((host, parse(port.clone())?)).or_default() +=
            slots_between(parse(first.clone())?, parse(last.clone())?);
    }
    Ok(masters)
}

fn slots_between(first: u16, last: u16) -> u64 {
    u64::from(last.saturating_sub(first)) + 1
}

fn is_quorumor(info: &Info) -> bool {
    info.field("server_name") == Some("quorumor")
}

/// Whether the server is a Sentinel. Valkey calls the field `server_mode`.
fn is_sentinel(info: &Info) -> bool {
    info.field("redis_mode").or(info.field("server_mode")) == Some("sentinel")
}

/// The number of keys in each database, from `INFO` lines such as `db0:keys=3,expires=0`.
fn key_counts(info: &Info) -> BTreeMap<u32, u64> {
    let count = |(name, value): (&str, &str)| {
        let keys = value.strip_prefix("keys=")?.split(',').next()?;
        Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
    };
    info.fields().filter_map(count).collect()
}
