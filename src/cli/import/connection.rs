//! Pipelined Redis connections to an import's source and target, and the import's errors.
//!
//! The *source* is the server that keys are copied from, and the *target* is a node of the Quorumor cluster.

use std::collections::HashMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use redis::{Cmd, ConnectionAddr, FromRedisValue, IntoConnectionInfo, Value, cmd};
use rustls::ClientConfig;

use super::DATABASE_INDEX_MAX;
use super::partial::UNFINISHED_KEY;
use crate::cli::Exit;
pub(super) use crate::cli::resp::command;
use crate::cli::resp::{REPLY_TIMEOUT, Transport, tls};
use crate::protocol::command::context::COPY_LIBRARY;

/// Whether a server is the import's source or its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Target,
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Source => "the source",
            Self::Target => "the target",
        })
    }
}

/// Why a key, or the whole import, failed. The message of a key's error is printed after the key's name, so its "it" is
/// that key.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Error {
    #[error("cannot reach {side} at {address}: {cause}")]
    Unreachable { side: Side, address: String, cause: String },
    #[error("{side} denied access ({reply}): pass its password with {}", password_flag(*.side))]
    Denied { side: Side, reply: String },
    #[error("{side} replied: {reply}")]
    Refused { side: Side, reply: String },
    #[error("{0} sent a reply of an unexpected form")]
    Malformed(Side),
    /// The command-line arguments do not suit the servers that they name.
    #[error("{0}")]
    Usage(String),
    #[error("the source is still loading its data: wait until it has finished")]
    SourceIsLoading,
    #[error(
        "the source is a replica without a link to its master, so it may lack keys: \
         import from the master, or promote the replica with REPLICAOF NO ONE"
    )]
    SourceIsStale,
    #[error(
        "cannot keep the list of keys in a temporary file ({0}): set TMPDIR to another directory"
    )]
    KeyListFile(String),
    /// The backup cannot be read.
    #[error("{0}")]
    Backup(String),
    /// The cluster cannot store this key.
    #[error("{0}")]
    Unsupported(String),
    #[error("the list changed while it was copied: stop its writers")]
    SourceListChanged,
    #[error(
        "the target has {held} of its {length} elements: the target evicted it, or the source changed it"
    )]
    Incomplete { held: usize, length: usize },
    #[error("a client wrote it, or the target evicted it, before it was complete")]
    TargetChanged,
    #[error(
        "an earlier run left it partial, and it now differs from the source: delete it, pass --existing replace, \
         or keep it with `HDEL {UNFINISHED_KEY} KEY`"
    )]
    Diverged,
    #[error("the target evicted it, or a client deleted it: raise --max-memory on every node")]
    Evicted,
}

impl Error {
    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Unreachable { .. } => Exit::Unreachable,
            Self::Denied { .. } | Self::Refused { .. } => Exit::Refused,
            Self::Usage(_) => Exit::Usage,
            _ => Exit::Failed,
        }
    }

    /// Whether the error means that the server cannot serve any key at the moment.
    pub(super) fn is_outage(&self) -> bool {
        let codes = ["NOQUORUM", "CLUSTERDOWN", "SWITCHING", "LOADING", "TRYAGAIN", "UNKNOWN"];
        match self {
            // The code may be the second word, because a node puts `ERR` before it if a pipeline may have had an
            // effect.
            Self::Refused { reply, .. } => reply.split(' ').take(2).any(|it| codes.contains(&it)),
            _ => matches!(self, Self::Unreachable { .. }),
        }
    }

    pub(super) fn is_wrong_type(&self) -> bool {
        matches!(self, Self::Refused { reply, .. } if reply.starts_with("WRONGTYPE"))
    }

    pub(super) fn is_unknown_command(&self) -> bool {
        matches!(self, Self::Refused { reply, .. } if reply.contains("unknown command"))
    }
}

fn password_flag(side: Side) -> &'static str {
    match side {
        Side::Source => "--source-password-file, or a Sentinel's with --sentinel-password-file",
        Side::Target => "--password-file",
    }
}

fn ca_flag(side: Side) -> &'static str {
    match side {
        Side::Source => "--source-ca-file",
        Side::Target => "--ca-file",
    }
}

/// A server's address and credentials.
#[derive(Clone)]
pub(super) struct Endpoint {
    side: Side,
    host: String,
    port: u16,
    tls: Option<Arc<ClientConfig>>,
    user: Option<String>,
    password: Option<Vec<u8>>,
    /// The database that the URL names.
    pub(super) database: Option<u32>,
}

impl Endpoint {
    /// Parses a URL. A password in the URL takes precedence over `password`. Errors never quote the URL.
    pub(super) fn new(
        side: Side,
        url: &str,
        password: Option<Vec<u8>>,
        ca_file: Option<&Path>,
    ) -> Result<Self, String> {
        let malformed = || {
            format!(
                "{side} is not a URL of the form redis://[USER:PASSWORD@]HOST[:PORT][/DB]; \
                 percent-encode any / ? # in the password"
            )
        };
        let url = redis::parse_redis_url(url)
            .filter(|url| matches!(url.scheme(), "redis" | "rediss"))
            // An unencoded ? or # would turn the start of a password into the port, which errors show.
            .filter(|url| url.query().is_none() && url.fragment().is_none())
            .ok_or_else(malformed)?;
        let database = match url.path().trim_matches('/') {
            "" => None,
            number => Some(number.parse().map_err(|_| malformed())?),
        };
        let info = url.into_connection_info().map_err(|_| malformed())?;
        let user = info.redis_settings().username().map(str::to_owned);
        let password =
            info.redis_settings().password().map(|it| it.as_bytes().to_vec()).or(password);
        let (host, port, tls) = match info.addr().clone() {
            ConnectionAddr::TcpTls { host, port, .. } => {
                (host, port, Some(tls::client_config(ca_file, None)?))
            }
            ConnectionAddr::Tcp(host, port) if ca_file.is_none() => (host, port, None),
            _ => return Err(format!("{} needs a rediss:// URL for {side}", ca_flag(side))),
        };
        Ok(Self { side, host, port, tls, user, password, database })
    }

    /// Returns the endpoint of another server with the same credentials. An empty `host` means the same host.
    pub(super) fn with_address(&self, host: &str, port: u16) -> Self {
        let host = if host.is_empty() { &self.host } else { host };
        Self { host: host.to_owned(), port, ..self.clone() }
    }

    /// Returns the same server with another password, and as the default user unless `keeps_user`.
    pub(super) fn with_password(&self, password: Option<Vec<u8>>, keeps_user: bool) -> Self {
        Self { user: self.user.clone().filter(|_| keeps_user), password, ..self.clone() }
    }

    pub(super) fn address(&self) -> String {
        crate::text::address(&self.host, self.port)
    }

    /// Connects and authenticates.
    pub(super) fn open(&self) -> Result<Connection, Error> {
        let transport =
            Transport::open(&self.host, self.port, self.tls.clone(), ca_flag(self.side))
                .map_err(|cause| self.unreachable(cause))?;
        let mut connection = Connection::new(self.side, self.address(), transport);
        let handshake = match &self.password {
            Some(password) => command("AUTH", (&self.user, password)),
            None => cmd("PING"),
        };
        match connection.query::<Value>(&handshake) {
            // Show only the error code, because a server that does not know `AUTH` echoes the password.
            Err(Error::Refused { side, reply }) if self.password.is_some() => {
                let code = reply.split(' ').next().unwrap_or_default();
                return Err(Error::Denied { side, reply: code.to_owned() });
            }
            Err(Error::Refused { side, reply }) if reply.starts_with("NOAUTH") => {
                return Err(Error::Denied { side, reply });
            }
            other => other?,
        };
        connection
            .transport
            .set_reply_timeout(Some(REPLY_TIMEOUT))
            .map_err(|cause| self.unreachable(cause))?;
        Ok(connection)
    }

    fn unreachable(&self, cause: impl fmt::Display) -> Error {
        Error::Unreachable { side: self.side, address: self.address(), cause: cause.to_string() }
    }
}

/// Anything that executes Redis commands, such as a server connection or a piece of a backup.
pub(super) trait CommandExecutor {
    /// Executes the commands in order, and returns their replies. An error reply is one of the `Replies`. `Err` means
    /// that the executor itself has failed, as when its connection breaks.
    fn pipeline(&mut self, commands: &[Cmd]) -> Result<Replies, Error>;
}

impl dyn CommandExecutor + '_ {
    /// Runs commands that must all succeed.
    pub(super) fn execute(&mut self, commands: &[Cmd]) -> Result<(), Error> {
        self.pipeline(commands)?.check_next(commands.len())
    }

    pub(super) fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Error> {
        self.pipeline(std::slice::from_ref(command))?.take()
    }

    /// Runs commands in one transaction, and returns their replies; `None` if a watched key has changed.
    pub(super) fn transact(&mut self, commands: &[Cmd]) -> Result<Option<Replies>, Error> {
        let mut replies = self.pipeline(&[&[cmd("MULTI")], commands, &[cmd("EXEC")]].concat())?;
        Ok(replies.take_transaction(commands.len())?.map(|it| Replies::new(replies.side, it)))
    }
}

/// An authenticated connection.
pub(super) struct Connection {
    side: Side,
    address: String,
    transport: Transport,
}

impl CommandExecutor for Connection {
    fn pipeline(&mut self, commands: &[Cmd]) -> Result<Replies, Error> {
        self.transport.send(commands).map_err(|cause| self.unreachable(cause))?;
        let replies: Result<Vec<Value>, _> =
            commands.iter().map(|_| self.transport.receive()).collect();
        Ok(Replies::new(self.side, replies.map_err(|cause| self.unreachable(cause))?))
    }
}

impl Connection {
    pub(super) fn new(side: Side, address: String, transport: Transport) -> Self {
        Self { side, address, transport }
    }

    fn unreachable(&self, cause: impl fmt::Display) -> Error {
        let (side, address) = (self.side, self.address.clone());
        Error::Unreachable { side, address, cause: cause.to_string() }
    }

    pub(super) fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Error> {
        <dyn CommandExecutor>::query(self, command)
    }

    pub(super) fn is_strong(&mut self) -> Result<bool, Error> {
        Ok(self.query::<String>(&cmd("QUORUMOR.MODE"))? == "strong")
    }

    /// Identifies this connection to a Quorumor node as an import. The node then takes its conditional writes in both modes.
    pub(super) fn identify_as_import(&mut self) -> Result<(), Error> {
        self.query(&command("CLIENT", ("SETINFO", "LIB-NAME", COPY_LIBRARY)))
    }

    /// Returns the first hash slot of each shard of a partitioned cluster.
    pub(super) fn shard_first_slots(&mut self) -> Vec<u16> {
        let first_slot = |range: Vec<Value>| parse::<u16>(range.into_iter().next()?).ok();
        self.slot_ranges().into_iter().filter_map(first_slot).collect()
    }

    pub(super) fn info(&mut self) -> Result<Info, Error> {
        self.query(&cmd("INFO")).map(Info)
    }

    /// Returns the number of keys in each database of a Quorumor cluster. Leaves the last database selected.
    pub(super) fn database_sizes(&mut self) -> Result<Vec<u64>, Error> {
        let size_commands = |database| [command("SELECT", database), cmd("DBSIZE")];
        let mut replies =
            self.pipeline(&(0..=DATABASE_INDEX_MAX).flat_map(size_commands).collect::<Vec<_>>())?;
        // Each database has two replies: the OK of `SELECT`, and its size.
        (0..=DATABASE_INDEX_MAX)
            .map(|_| replies.check_next(1).and_then(|()| replies.take()))
            .collect()
    }

    /// Returns the reply to `CLUSTER SLOTS`: for each shard its first and last slot, and then its replicas. It is empty
    /// if the command fails.
    pub(super) fn slot_ranges(&mut self) -> Vec<Vec<Value>> {
        self.query(&command("CLUSTER", "SLOTS")).unwrap_or_default()
    }

    /// The node ids of a Quorumor cluster.
    pub(super) fn members(&mut self) -> Result<Vec<String>, Error> {
        let members: Vec<HashMap<String, Option<String>>> = self.query(&cmd("QUORUMOR.MEMBERS"))?;
        Ok(members.into_iter().filter_map(|mut member| member.remove("node")?).collect())
    }
}

/// The reply to `INFO`.
pub(super) struct Info(String);

impl Info {
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.fields().find(|(field, _)| *field == name).map(|(_, value)| value)
    }
}

/// The replies of a pipeline, in order.
pub(super) struct Replies {
    side: Side,
    values: std::vec::IntoIter<Value>,
}

impl Replies {
    pub(super) fn new(side: Side, values: Vec<Value>) -> Self {
        Self { side, values: values.into_iter() }
    }

    /// Consumes the next reply. An error inside an array, as from `EXEC`, fails the whole reply.
    pub(super) fn take<T: FromRedisValue>(&mut self) -> Result<T, Error> {
        let side = self.side;
        let value = self.values.next().ok_or(Error::Malformed(side))?;
        let parts = value.as_sequence().unwrap_or_default();
        for part in parts.iter().chain([&value]) {
            if let Value::ServerError(error) = part {
                let reply = format!("{} {}", error.code(), error.details().unwrap_or_default());
                return Err(Error::Refused { side, reply });
            }
        }
        T::from_redis_value(value).map_err(|_| Error::Malformed(side))
    }

    /// Consumes the replies from `MULTI` to `EXEC`, with `count` commands between them. Returns the commands' own
    /// replies; `None` if a watched key has changed.
    pub(super) fn take_transaction(&mut self, count: usize) -> Result<Option<Vec<Value>>, Error> {
        let queue_result = self.check_next(1 + count);
        match self.values.next() {
            Some(Value::Array(results)) => Ok(Some(results)),
            // `EXEC` has replied nil, for a changed key, or an error. Prefer an error from queuing, which names the
            // cause.
            other => {
                let exec_result = Self::new(self.side, other.into_iter().collect()).check_next(1);
                queue_result.and(exec_result).map(|()| None)
            }
        }
    }

    /// Consumes `count` replies and returns the first error among them.
    pub(super) fn check_next(&mut self, count: usize) -> Result<(), Error> {
        let mut outcome = Ok(());
        for _ in 0..count {
            outcome = outcome.and(self.take::<Value>().map(drop));
        }
        outcome
    }
}

/// Converts a part of a reply from the source.
pub(super) fn parse<T: FromRedisValue>(value: Value) -> Result<T, Error> {
    T::from_redis_value(value).map_err(|_| Error::Malformed(Side::Source))
}
