//! Finds a node's Redis listener, connects to it, and reports failures with their exit codes.
//!
//! Users name a node by its HTTP address, as in every other command. `Target::connect` asks there only for the Redis
//! address. It sends no password with that request, because the HTTP API has no TLS.

use std::collections::HashMap;
use std::fmt::Display;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_lite::future;
use hyper::Method;
use redis::{Cmd, FromRedisValue, Value, cmd};

use crate::cli::Exit;
use crate::cli::client::{Endpoint, FetchError, fetch};
use crate::cli::defaults::RESP_PORT;
use crate::cli::resp::{REPLY_TIMEOUT, Transport, command, tls};
use crate::cli::settings::parse;
use crate::embed::password::find_password;
use crate::text;

// The flags that select a node's Redis listener.
#[derive(Debug, Args)]
pub(in crate::cli) struct Target {
    #[command(flatten)]
    pub(in crate::cli) endpoint: Endpoint,

    /// The node's Redis address, instead of --http.
    #[arg(id = "redis", long = "resp", value_name = "ADDR")]
    #[arg(value_parser = |text: &str| text::host_and_port(text, RESP_PORT))]
    resp: Option<(String, u16)>,

    /// Requires TLS, and trusts these PEM certificates.
    #[arg(long, value_name = "FILE", env = "QUORUMOR_CA_FILE", value_parser = parse::path())]
    ca_file: Option<PathBuf>,

    /// A client certificate for TLS.
    #[arg(long, value_name = "FILE", requires = "key_file", value_parser = parse::path())]
    cert_file: Option<PathBuf>,

    /// The key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "cert_file", value_parser = parse::path())]
    key_file: Option<PathBuf>,
}

/// Where to connect.
struct Listener {
    host: String,
    port: u16,
    has_tls: bool,
    /// The id of the node that should answer.
    node: Option<String>,
    /// The node's data directory, if its HTTP API has named one.
    data: Option<PathBuf>,
}

/// An authenticated connection.
pub(in crate::cli) struct Connection {
    pub(in crate::cli) transport: Transport,
    pub(in crate::cli) address: String,
    /// The advice to print if the connection fails at the current stage.
    pub(super) failure_advice: &'static str,
    /// Whether a complete write was sent. After that, a failure must not get an exit code that suggests a retry is
    /// safe.
    has_sent_write: bool,
}

/// A failure that is not printed yet. Converting it to its [`Exit`] prints it.
pub(in crate::cli) struct Failure {
    pub(super) exit: Exit,
    pub(super) reason: String,
}

impl Failure {
    pub(super) fn new(exit: Exit, reason: impl Display) -> Self {
        Self { exit, reason: reason.to_string() }
    }
}

impl From<Failure> for Exit {
    fn from(failure: Failure) -> Self {
        failure.exit.because(failure.reason)
    }
}

/// One member in the reply to `QUORUMOR.MEMBERS` or `QUORUMOR.TRACE`.
pub(super) struct Member(HashMap<String, Option<String>>);

impl Member {
    /// Returns a field's value; empty if it is nil.
    pub(super) fn field(&self, name: &str) -> &str {
        self.0.get(name).and_then(Option::as_deref).unwrap_or_default()
    }
}

impl Target {
    /// Connects, authenticates, and checks that the listener belongs to the node that the user named.
    pub(in crate::cli) fn connect(&self) -> Result<Connection, Failure> {
        let password =
            self.endpoint.credentials.password().map_err(|it| Failure::new(it.exit(), it))?;
        let Listener { host, port, has_tls, node, data } = match self.resp.clone() {
            Some((host, port)) => Listener { host, port, has_tls: false, node: None, data: None },
            None => self.find_listener()?,
        };
        let client_certificate = self.cert_file.as_deref().zip(self.key_file.as_deref());
        let has_tls = has_tls || self.ca_file.is_some() || client_certificate.is_some();
        let config =
            has_tls.then(|| tls::client_config(self.ca_file.as_deref(), client_certificate));
        let config = config.transpose().map_err(|reason| Failure::new(Exit::Usage, reason))?;
        let address = text::address(&host, port);
        let transport = Transport::open(&host, port, config, "--ca-file").map_err(|reason| {
            Failure::new(
                Exit::Unreachable,
                format!("cannot reach the node's --resp at {address}: {reason}"),
            )
        })?;
        let failure_advice = if has_tls {
            "if the node requires a client certificate, pass --cert-file and --key-file"
        } else {
            "is this the node's --resp address?"
        };
        let password =
            password.or_else(|| Some(find_password(&data?, transport.peer_address().ok()?)?.0));
        let mut connection =
            Connection { transport, address, failure_advice, has_sent_write: false };
        connection.query::<()>(&password.map_or(cmd("PING"), |it| command("AUTH", it)))?;
        // Behind a tunnel or port mapping, the port may belong to another node, so compare the ids.
        if let Some(node) = node {
            let is_expected_node =
                |it: &Member| it.field("this") == "1" && it.field("node") == node;
            if !connection.query_members("QUORUMOR.MEMBERS")?.iter().any(is_expected_node) {
                let reason = "this is not the node of --http: pass its Redis address with --resp";
                return Err(connection.fail(Exit::Unreachable, reason));
            }
        }
        connection.set_reply_timeout(Some(REPLY_TIMEOUT))?;
        connection.failure_advice = "nothing was changed";
        Ok(connection)
    }

    /// The HTTP API, for `get --all`. Refuses flags that it cannot honour.
    pub(super) fn http(&self) -> Result<&Endpoint, Failure> {
        let host = self.endpoint.address.host();
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let reason = if self.resp.is_some() {
            "--all asks the node's HTTP API: pass its address with --http in place of --resp"
        } else if !is_local && (self.ca_file.is_some() || self.cert_file.is_some()) {
            "--all asks the node's HTTP API, which has no TLS: run this on the node's machine, or \
             leave out --ca-file and --cert-file"
        } else {
            return Ok(&self.endpoint);
        };
        Err(Failure::new(Exit::Usage, reason))
    }

    /// Asks the node's HTTP API for the address of its Redis listener.
    fn find_listener(&self) -> Result<Listener, Failure> {
        let http = self.endpoint.without_password();
        let fail = |reason: &str| Failure::new(Exit::Unreachable, format!("{http}: {reason}"));
        let status = match future::block_on(fetch(&http, Method::GET, "/status", Duration::ZERO)) {
            Err(FetchError::Http(_)) => Err(fail("no HTTP here: pass a Redis address with --resp")),
            status => {
                status.map_err(|error| Failure::new(error.exit(), format!("{http}: {error}")))
            }
        }?;
        let bound_address =
            status["resp"]["address"].as_str().and_then(|it| it.parse::<SocketAddr>().ok());
        let bound_address = bound_address
            .ok_or_else(|| fail("the node names no Redis address: pass it with --resp"))?;
        // Choose the host for the Redis connection. If --http is a loopback address, the node is on this machine, so
        // use the address that its listener is bound to, unless that is a wildcard. Otherwise use the host of --http. A
        // host name is not resolved, because the TLS certificate may be issued for it.
        let host = match http.address.host().parse::<IpAddr>() {
            Ok(ip) if ip.is_loopback() && !bound_address.ip().is_unspecified() => {
                bound_address.ip().to_string()
            }
            Ok(_) if bound_address.ip().is_loopback() => {
                return Err(fail(
                    "the node takes Redis clients only on loopback: start it with --resp 0.0.0.0 \
                     and --requirepass-file, or run this on its machine with --resp PORT",
                ));
            }
            _ => http.address.host().to_owned(),
        };
        let node = status["node"].as_str().map(str::to_owned);
        Ok(Listener {
            host,
            port: bound_address.port(),
            has_tls: status["resp"]["tls"] == true,
            node,
            data: status["data"].as_str().map(PathBuf::from),
        })
    }
}

impl Connection {
    pub(super) fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Failure> {
        self.send(std::slice::from_ref(command));
        self.receive()
    }

    /// Sends commands, and returns whether all were sent. A failure is reported by the next read instead. A node that
    /// rejects a request by closing the connection first sends its reason, which says more than the write error.
    pub(super) fn send(&mut self, commands: &[Cmd]) -> bool {
        self.transport.send(commands).is_ok()
    }

    /// Sends a command that may change data.
    pub(super) fn execute_write<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Failure> {
        if self.send(std::slice::from_ref(command)) {
            (self.failure_advice, self.has_sent_write) =
                ("the command may have been executed", true);
        }
        self.receive()
    }

    pub(super) fn receive<T: FromRedisValue>(&mut self) -> Result<T, Failure> {
        let reply = self.receive_raw()?;
        self.parse(reply)
    }

    /// The next reply, which may be an error.
    pub(super) fn receive_raw(&mut self) -> Result<Value, Failure> {
        self.transport.receive().map_err(|reason| match reason {
            reason if reason.is_timeout() => self.connection_failed("timed out"),
            reason if reason.is_io_error() => self.connection_failed(reason),
            _ => self.connection_failed("not the Redis protocol"),
        })
    }

    /// Converts a reply to `T`. An error reply becomes a failure.
    pub(super) fn parse<T: FromRedisValue>(&self, reply: Value) -> Result<T, Failure> {
        match reply {
            Value::ServerError(error) => {
                Err(failure_from_reply(error.code(), error.details().unwrap_or_default()))
            }
            value => T::from_redis_value(value).map_err(|_| self.malformed()),
        }
    }

    /// Sends a command that lists members.
    pub(super) fn query_members(&mut self, command_name: &str) -> Result<Vec<Member>, Failure> {
        Ok(self.query::<Vec<_>>(&cmd(command_name))?.into_iter().map(Member).collect())
    }

    pub(super) fn set_reply_timeout(&self, timeout: Option<Duration>) -> Result<(), Failure> {
        self.transport.set_reply_timeout(timeout).map_err(|reason| self.connection_failed(reason))
    }

    pub(super) fn malformed(&self) -> Failure {
        self.fail(Exit::Failed, "unexpected reply; use the same release as the node")
    }

    fn connection_failed(&self, reason: impl Display) -> Failure {
        let exit = if self.has_sent_write { Exit::Failed } else { Exit::Unreachable };
        self.fail(exit, &format!("the connection failed ({reason}); {}", self.failure_advice))
    }

    fn fail(&self, exit: Exit, reason: &str) -> Failure {
        Failure::new(exit, format!("{}: {reason}", self.address))
    }
}

/// Converts an error reply into a failure with an exit code and advice.
fn failure_from_reply(code: &str, details: &str) -> Failure {
    let (exit, advice) = match code {
        "NOAUTH" | "WRONGPASS" => {
            (Exit::Refused, " Pass the node's password with --password-file.")
        }
        "WRONGTYPE" => (Exit::Refused, "; `quorumor call TYPE KEY` shows its type"),
        "ERR" if details.contains("requires TLS") => (Exit::Refused, ", or pass --ca-file"),
        "NEEDSSTRONG" | "NOQUORUM" | "SWITCHING" | "CLUSTERDOWN" => (Exit::WrongMode, ""),
        "UNKNOWN" => (Exit::Failed, ""),
        _ => (Exit::Refused, ""),
    };
    Failure::new(exit, format!("{code} {details}{advice}"))
}
