//! `quorumor import`: copies a Redis server's keys into a running cluster.
//!
//! Both sides are ordinary Redis connections, so the import works in every mode and with any number of
//! shards. Values are read with the commands of their type, because `DUMP` payloads are RDB.

mod connection;
mod copy;
mod key;
mod stream;
mod summary;

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use redis::cmd;

use self::connection::{Connection, Endpoint, Error, Side};
use self::copy::Copier;
use self::summary::Summary;
use super::Exit;
use super::client::read_password;
use super::settings::parse;
use crate::text;

/// The environment variable with the source's password.
const SOURCE_PASSWORD_VARIABLE: &str = "QUORUMOR_SOURCE_PASSWORD";

/// A node's default Redis port.
const RESP_PORT: u16 = 7401;

/// The highest database that a cluster has.
const DATABASE_MAX: u32 = 15;

/// The arguments. They are not checked by clap, whose errors would repeat a URL's password.
#[derive(Args)]
pub(super) struct ImportArgs {
    #[arg(value_name = "SOURCE")]
    #[arg(
        help = "The Redis server: redis://[USER:PASSWORD@]HOST[:PORT][/DB], or rediss:// for TLS. \
                  Without /DB, all databases are copied"
    )]
    source: String,

    /// Any node's Redis address: HOST:PORT, HOST, PORT, or a redis:// or rediss:// URL.
    #[arg(value_name = "TARGET", default_value = "127.0.0.1:7401")]
    target: String,

    /// What to do with a key that the cluster already has.
    #[arg(long, value_enum, default_value_t = Existing::Skip)]
    existing: Existing,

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
enum Existing {
    /// Keeps the cluster's key.
    Skip,
    /// Replaces it with the source's.
    Replace,
}

/// Runs the import. Blocks.
pub(super) fn run(args: &ImportArgs) -> Exit {
    let (source, target) = match endpoints(args) {
        Ok(endpoints) => endpoints,
        Err(exit) => return exit,
    };
    let mut summary = Summary::new();
    let outcome = import(source, target, args.existing, &mut summary);
    summary.finish(outcome.err(), args.json)
}

fn endpoints(args: &ImportArgs) -> Result<(Endpoint, Endpoint), Exit> {
    let usage = |why: String| Exit::Usage.because(why);
    let source_password = match &args.source_password_file {
        Some(path) => Some(password_in(path)?),
        None => std::env::var_os(SOURCE_PASSWORD_VARIABLE)
            .map(std::ffi::OsString::into_encoded_bytes)
            .filter(|password| !password.is_empty()),
    };
    let source =
        Endpoint::new(Side::Source, &args.source, source_password, args.source_ca_file.as_deref())
            .map_err(usage)?;
    if source.database.is_some_and(|database| database > DATABASE_MAX) {
        return Err(usage(format!("only databases 0 to {DATABASE_MAX} can be imported")));
    }

    let url = match args.target.contains("://") || args.target.contains('@') {
        true => args.target.clone(),
        false => match text::host_and_port(&args.target, RESP_PORT).map_err(usage)? {
            (host, port) if host.contains(':') => format!("redis://[{host}]:{port}"),
            (host, port) => format!("redis://{host}:{port}"),
        },
    };
    let password = args.password_file.as_deref().map(password_in).transpose()?;
    let target =
        Endpoint::new(Side::Target, &url, password, args.ca_file.as_deref()).map_err(usage)?;
    if target.database.is_some() {
        return Err(usage("keys keep their database: remove /DB from the target".to_owned()));
    }
    Ok((source, target))
}

fn password_in(path: &Path) -> Result<Vec<u8>, Exit> {
    read_password(path).map(|file| file.decoded).map_err(|error| error.exit().because(error))
}

fn import(
    source: Endpoint,
    target: Endpoint,
    existing: Existing,
    summary: &mut Summary,
) -> Result<(), Error> {
    let only = source.database;
    let mut source = Connection::open(source)?;
    let mut target = Connection::open(target)?;
    // Together these two checks keep a server from being imported into itself.
    if mode(&mut source)?.is_some() {
        return Err(Error::SourceIsQuorumor);
    }
    let is_strong = mode(&mut target)?.ok_or(Error::TargetIsNotQuorumor)? == "strong";

    let info: String = source.query(&cmd("INFO"))?;
    if info.contains("cluster_enabled:1") {
        eprintln!("warning: the source is one node of a Redis Cluster; import from every master");
    }
    let mut databases = key_counts(&info);
    databases.retain(|(database, _)| only.is_none_or(|only| only == *database));
    summary.expect_keys(databases.iter().map(|(_, keys)| keys).sum());

    let mut copier = Copier { source, target, existing, is_strong, summary };
    for (database, keys) in databases {
        match database <= DATABASE_MAX {
            true => copier.copy_database(database)?,
            false => copier.summary.fail_database(database, keys),
        }
    }
    Ok(())
}

/// The server's consistency mode, if it is a Quorumor node.
fn mode(server: &mut Connection) -> Result<Option<String>, Error> {
    match server.query(&cmd("QUORUMOR.MODE")) {
        Ok(mode) => Ok(Some(mode)),
        Err(Error::Refused { reply, .. })
            if reply.contains("unknown command") || reply.starts_with("NOPERM") =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Each database that has keys, and their number, from `INFO` lines such as `db0:keys=3,expires=0`.
fn key_counts(info: &str) -> Vec<(u32, u64)> {
    let parse = |line: &str| {
        let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((database.parse().ok()?, rest.split(',').next()?.parse().ok()?))
    };
    info.lines().filter_map(parse).collect()
}
