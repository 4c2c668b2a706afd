//! `quorumor import`: copies a Redis server's keys into a running cluster.
//!
//! Both sides are ordinary Redis connections, so the import works in both modes and with any number of shards. Only
//! streams need strong mode. Values are read with the commands of their type, and not with `DUMP`, whose payloads are
//! in Redis' RDB format.
//!
//! `source` finds the servers, `copy` copies their databases, and `expected_keys` checks that the target kept the keys.
//! `summary` records everything that was not copied, and decides the exit code. That includes *gaps*: missing data that
//! cannot be listed key by key, such as the keys of an unreachable master. `quorumor restore --as-new` is the same copy
//! with a `backup` as its source.

pub(super) mod backup;
mod connection;
mod copy;
mod expected_keys;
mod key;
mod partial;
mod source;
mod stream;
mod summary;
mod transaction;
mod ttl;

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};

use self::connection::{Endpoint, Error, Side};
use self::copy::{Copier, FieldTtls};
use self::expected_keys::ExpectedKeys;
use self::source::{SentinelOptions, Source};
use self::summary::{Job, Summary};
use super::Exit;
use super::defaults::RESP_PORT;
use super::instance::InstanceFlag;
use super::settings::parse;
use crate::embed::password::read_password;
use crate::text;

/// The environment variable with the source's password.
const SOURCE_PASSWORD_VARIABLE: &str = "QUORUMOR_SOURCE_PASSWORD";

/// The highest database that a cluster has.
const DATABASE_INDEX_MAX: u32 = 15;

/// The arguments. They are not checked by clap, whose errors would repeat a URL's password.
#[derive(Args)]
pub(super) struct ImportArgs {
    #[arg(value_name = "SOURCE")]
    #[arg(
        help = "A Redis server, a Sentinel, or any node of a Redis Cluster or another Quorumor cluster: \
                  redis://[USER:PASSWORD@]HOST[:PORT][/DB], or rediss:// for TLS. \
                  Without /DB, all databases are copied"
    )]
    source: String,

    /// Any node's Redis address: HOST:PORT, HOST, PORT, or a redis:// or rediss:// URL. The default port is 7401, or
    /// that of --instance.
    #[arg(value_name = "TARGET", default_value = "127.0.0.1")]
    target: String,

    #[command(flatten)]
    instance: InstanceFlag,

    /// What to do with a key that the cluster already has.
    #[arg(long, value_enum, default_value_t = Existing::Skip)]
    existing: Existing,

    /// What to leave out without failing, comma-separated. A cluster can hold neither.
    #[arg(long, value_enum, value_name = "WHAT", value_delimiter = ',')]
    without: Vec<Feature>,

    /// The master to copy, if the source is a Sentinel that monitors several.
    #[arg(long, value_name = "NAME")]
    sentinel_master: Option<String>,

    /// A file with the Sentinel's password, if it differs from its master's.
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    sentinel_password_file: Option<PathBuf>,

    /// A file with the source's password. QUORUMOR_SOURCE_PASSWORD can hold the password instead.
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    source_password_file: Option<PathBuf>,

    /// PEM certificates to trust for a rediss:// source, instead of the system's.
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    source_ca_file: Option<PathBuf>,

    /// A file with the node's password (a copy of its --requirepass-file).
    #[arg(long, value_name = "FILE", env = "QUORUMOR_PASSWORD_FILE", value_parser = parse::path())]
    password_file: Option<PathBuf>,

    /// PEM certificates to trust for a rediss:// target, instead of the system's.
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    ca_file: Option<PathBuf>,

    /// Prints the summary as JSON.
    #[arg(long)]
    json: bool,
}

impl std::fmt::Debug for ImportArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The URLs may hold passwords.
        f.debug_struct("ImportArgs").finish_non_exhaustive()
    }
}

/// The policy for keys that the target has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Existing {
    /// Keeps the cluster's key.
    Skip,
    /// Replaces it with the source's.
    Replace,
}

/// What a source can have and a cluster cannot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Feature {
    /// The TTLs of hash fields. The fields are copied, and never expire.
    FieldTtls,
    /// Function libraries.
    Functions,
}

/// Runs the import. Blocks.
pub(super) fn run(args: &ImportArgs) -> Exit {
    let prepare = || {
        let password =
            args.sentinel_password_file.as_deref().map(password_from_file).transpose()?;
        Ok((endpoints(args)?, SentinelOptions { master: args.sentinel_master.clone(), password }))
    };
    let ((source, target), sentinel) = match prepare() {
        Ok(prepared) => prepared,
        Err(exit) => return exit,
    };
    let mut summary = Summary::new(Job::Import);
    let outcome = Source::find(&source, &sentinel)
        .and_then(|source| import(source, &target, args, &mut summary));
    summary.finish(outcome.err(), args.json)
}

/// Parses the source and the target, in this order, and reads their passwords.
fn endpoints(args: &ImportArgs) -> Result<(Endpoint, Endpoint), Exit> {
    let usage = |reason: String| Exit::Usage.because(reason);
    let source_password = match &args.source_password_file {
        Some(path) => Some(password_from_file(path)?),
        None => std::env::var_os(SOURCE_PASSWORD_VARIABLE)
            .map(std::ffi::OsString::into_encoded_bytes)
            .filter(|password| !password.is_empty()),
    };
    if !args.source.contains("://") && is_redis_file(Path::new(&args.source)) {
        return Err(usage(
            "the source is a data file of Redis, which only Redis can read. Load it there with \
             `redis-server --port 6390 --dir FOLDER --dbfilename FILE.rdb`, or with `--appendonly yes` for \
             an AOF, and then run `quorumor import redis://127.0.0.1:6390`"
                .to_owned(),
        ));
    }
    let source =
        Endpoint::new(Side::Source, &args.source, source_password, args.source_ca_file.as_deref())
            .map_err(usage)?;
    if source.database.is_some_and(|database| database > DATABASE_INDEX_MAX) {
        return Err(usage(format!("only databases 0 to {DATABASE_INDEX_MAX} can be imported")));
    }

    let url = if args.target.contains("://") || args.target.contains('@') {
        args.target.clone()
    } else {
        let default = args.instance.get().default_port(RESP_PORT);
        let (host, port) = text::host_and_port(&args.target, default).map_err(usage)?;
        format!("redis://{}", text::address(&host, port))
    };
    let password = args.password_file.as_deref().map(password_from_file).transpose()?;
    let target =
        Endpoint::new(Side::Target, &url, password, args.ca_file.as_deref()).map_err(usage)?;
    if target.database.is_some() {
        return Err(usage("keys keep their database: remove /DB from the target".to_owned()));
    }
    Ok((source, target))
}

fn password_from_file(path: &Path) -> Result<Vec<u8>, Exit> {
    read_password(path).map(|file| file.0).map_err(|error| error.exit().because(error))
}

/// Copies each database of each source server. Then verifies the keys at the target, and reports a gap if a source
/// server has gained keys or its slots have moved meanwhile.
fn import(
    Source { mut servers, gaps }: Source,
    target: &Endpoint,
    args: &ImportArgs,
    summary: &mut Summary,
) -> Result<(), Error> {
    let mut target = target.open()?;
    let is_strong = match target.is_strong() {
        Err(error) if error.is_unknown_command() => {
            let reason =
                "the target is not a Quorumor node: give the address of a node's --resp listener";
            return Err(Error::Usage(reason.to_owned()));
        }
        is_strong => is_strong?,
    };
    // Refuse to import a cluster into itself: replacing a large key begins with a `DEL`, which would delete the
    // source's key.
    let members = target.members()?;
    if servers.iter().flat_map(|server| &server.quorumor_members).any(|node| members.contains(node))
    {
        return Err(Error::Usage("the source and the target are the same cluster".to_owned()));
    }

    let key_count = servers.iter().flat_map(|server| server.key_counts_by_database.values()).sum();
    summary.begin(servers.iter().map(|server| server.endpoint.address()).collect(), key_count);
    gaps.into_iter().for_each(|gap| summary.record_gap(gap));
    if servers.iter().any(|server| server.has_functions)
        && !args.without.contains(&Feature::Functions)
    {
        summary.record_gap(
            "the source's functions: rewrite them as scripts, and pass --without functions"
                .to_owned(),
        );
    }

    target.identify_as_import()?;
    let shard_first_slots = target.shard_first_slots();
    let mut expected_keys = ExpectedKeys::new();
    for server in &mut servers {
        let field_ttls = if !server.has_field_ttls {
            FieldTtls::Absent
        } else if args.without.contains(&Feature::FieldTtls) {
            FieldTtls::Drop
        } else {
            FieldTtls::Refuse
        };
        let mut source = server.endpoint.open()?;
        for (database, key_count) in server.key_counts_by_database.clone() {
            if database > DATABASE_INDEX_MAX {
                summary.fail_database(database, key_count);
                continue;
            }
            let copier = Copier {
                source: &mut source,
                target: &mut target,
                database,
                existing: args.existing,
                field_ttls,
                is_strong,
                backup_time: None,
                shard_first_slots: &shard_first_slots,
                expected_keys: &mut expected_keys,
                summary,
            };
            server.record_scan(database, copier.copy_database()?);
        }
    }
    expected_keys.verify(&mut target, summary)?;
    for server in &servers {
        server.find_gaps()?.into_iter().for_each(|gap| summary.record_gap(gap));
    }
    Ok(())
}

/// Whether a path has the extension of a snapshot or an append-only file of Redis.
fn is_redis_file(path: &Path) -> bool {
    path.extension()
        .is_some_and(|it| it.eq_ignore_ascii_case("rdb") || it.eq_ignore_ascii_case("aof"))
}
