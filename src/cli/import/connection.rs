//! Pipelined connections to the source and the target, and their errors.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use redis::{
    Client, Cmd, FromRedisValue, IntoConnectionInfo, RedisConnectionInfo, RedisError,
    TlsCertificates, Value, cmd,
};

use crate::cli::Exit;
use crate::text;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Long enough for a failover, or for the largest value on a slow link.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// Several times a system's whole trust store.
const CA_FILE_BYTES_MAX: u64 = 4 << 20;

/// Which of the two servers.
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

/// Why a key, or the whole import, failed.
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
    #[error("the source is a Quorumor node: use `quorumor backup` and `quorumor restore`")]
    SourceIsQuorumor,
    #[error("the target is not a Quorumor node: give the address of a node's --resp listener")]
    TargetIsNotQuorumor,
    /// The key is one that the cluster cannot hold.
    #[error("{0}")]
    Unsupported(String),
    #[error("the list changed while it was copied: stop its writers")]
    ListChanged,
}

impl Error {
    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Unreachable { .. } => Exit::Unreachable,
            Self::Denied { .. } | Self::Refused { .. } => Exit::Refused,
            Self::SourceIsQuorumor | Self::TargetIsNotQuorumor => Exit::Usage,
            Self::Malformed(_) | Self::Unsupported(_) | Self::ListChanged => Exit::Failed,
        }
    }
}

fn password_flag(side: Side) -> &'static str {
    match side {
        Side::Source => "--source-password-file",
        Side::Target => "--password-file",
    }
}

/// A server's address and credentials.
pub(super) struct Endpoint {
    side: Side,
    client: Client,
    user: Option<String>,
    password: Option<Vec<u8>>,
    /// The database that the URL names.
    pub(super) database: Option<u32>,
}

impl Endpoint {
    /// Parses a URL, whose own password takes precedence. Errors never quote the URL.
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
        // `Connection::open` authenticates, since a password file need not be UTF-8.
        let info = info.set_redis_settings(RedisConnectionInfo::default().set_skip_set_lib_name());
        let client = match ca_file {
            None => Client::open(info).map_err(|_| malformed())?,
            Some(path) => {
                let unusable = |why: &dyn fmt::Display| format!("{}: {why}", path.display());
                let pem = text::read(path, CA_FILE_BYTES_MAX).map_err(|why| unusable(&why))?;
                let trusted = TlsCertificates { client_tls: None, root_cert: Some(pem.into()) };
                Client::build_with_tls(info, trusted).map_err(|why| unusable(&why))?
            }
        };
        Ok(Self { side, client, user, password, database })
    }

    fn unreachable(&self, cause: &RedisError) -> Error {
        let address = self.client.get_connection_info().addr().to_string();
        Error::Unreachable { side: self.side, address, cause: cause.to_string() }
    }
}

/// An authenticated connection.
pub(super) struct Connection {
    endpoint: Endpoint,
    socket: redis::Connection,
}

impl Connection {
    pub(super) fn open(endpoint: Endpoint) -> Result<Self, Error> {
        let connect = || {
            let socket = endpoint.client.get_connection_with_timeout(CONNECT_TIMEOUT)?;
            socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
            socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
            Ok(socket)
        };
        let socket = connect().map_err(|cause| endpoint.unreachable(&cause))?;
        let mut greeting = cmd("PING");
        if let Some(password) = &endpoint.password {
            greeting = cmd("AUTH");
            greeting.arg(&endpoint.user).arg(password);
        }
        let mut connection = Self { endpoint, socket };
        match connection.query::<Value>(&greeting) {
            // Only the code is shown: a server that does not know AUTH repeats the arguments.
            Err(Error::Refused { side, reply }) if connection.endpoint.password.is_some() => {
                let code = reply.split(' ').next().unwrap_or_default();
                return Err(Error::Denied { side, reply: code.to_owned() });
            }
            Err(Error::Refused { side, reply }) if reply.starts_with("NOAUTH") => {
                return Err(Error::Denied { side, reply });
            }
            other => other?,
        };
        let Self { endpoint, socket } = &connection;
        socket
            .set_read_timeout(Some(REPLY_TIMEOUT))
            .map_err(|cause| endpoint.unreachable(&cause))?;
        Ok(connection)
    }

    /// Sends all commands, then reads their replies. Fails only if the connection does.
    pub(super) fn pipeline(&mut self, commands: &[Cmd]) -> Result<Replies, Error> {
        let mut packed = Vec::new();
        commands.iter().for_each(|command| command.write_packed_command(&mut packed));
        let sent =
            if packed.is_empty() { Ok(()) } else { self.socket.send_packed_command(&packed) };
        let replies: Result<Vec<Value>, _> =
            sent.and_then(|()| commands.iter().map(|_| self.socket.recv_response()).collect());
        let replies = replies.map_err(|cause| self.endpoint.unreachable(&cause))?;
        Ok(Replies { side: self.endpoint.side, values: replies.into_iter() })
    }

    /// Runs commands that must all succeed.
    pub(super) fn execute(&mut self, commands: &[Cmd]) -> Result<(), Error> {
        self.pipeline(commands)?.check(commands.len())
    }

    pub(super) fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Error> {
        self.pipeline(std::slice::from_ref(command))?.take()
    }
}

/// The replies of a pipeline, in order.
pub(super) struct Replies {
    side: Side,
    values: std::vec::IntoIter<Value>,
}

impl Replies {
    /// Consumes the next reply. An error inside an `EXEC` reply counts as the reply's.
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

    /// Consumes `count` replies and returns the first error among them.
    pub(super) fn check(&mut self, count: usize) -> Result<(), Error> {
        let mut outcome = Ok(());
        for _ in 0..count {
            outcome = outcome.and(self.take::<Value>().map(drop));
        }
        outcome
    }
}

/// Builds a command from its name and a tuple of arguments.
pub(super) fn command(name: &str, arguments: impl redis::ToRedisArgs) -> Cmd {
    let mut command = cmd(name);
    command.arg(arguments);
    command
}
