//! The HTTP client with which CLI commands talk to a running node, and its address and password flags.
//!
//! An *instance* is one of several nodes on a machine (`--instance N`). Each instance has its own default ports.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_std::future::timeout;
use async_std::net::TcpStream;
use bytes::Bytes;
use clap::Args;
use data_encoding::BASE64;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Method, Request, Response, StatusCode};
use serde_json::Value;
use smol_hyper::rt::FuturesIo;

use super::Exit;
use super::defaults::HTTP_PORT;
use super::exit::print;
use super::instance::{Instance, InstanceFlag};
use super::settings::parse;
use crate::api::http::HEADER;
use crate::embed::password::{PasswordError, PlainPassword, find_password, read_password};
use crate::system::advice::quoted;
use crate::task;
use crate::text;

/// The node's address, unless the command line or [`ADDRESS_VARIABLE`] gives another.
const DEFAULT_ADDRESS: &str = "127.0.0.1";

const ADDRESS_VARIABLE: &str = "QUORUMOR_HTTP";

/// The advice to print if no node answers on another machine.
pub(super) const REMOTE_ADVICE: &str = "By default a node answers only on its own machine: run this there, or start it with --http 0.0.0.0";

/// The timeout for a response, on top of any time that the request asks the node to wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a command tries to reach a node that is starting.
const START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The largest response body, unless the caller sets its own limit. The status of 1,000 peers takes a tenth of this.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// A request body.
pub(super) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// The flags that say which peer is asked.
#[derive(Debug, Clone, Args)]
pub(crate) struct HttpArgs {
    #[command(flatten)]
    pub(super) http: Endpoint,
}

impl HttpArgs {
    /// Applies the positional ADDR, which overrides `--http` and its environment variable.
    pub(super) fn override_address(&mut self, address: Option<HttpAddress>) {
        if let Some(address) = address {
            self.http.address = address;
        }
    }
}

/// A node's HTTP API and the credentials for it.
#[derive(Debug, Clone, Args)]
pub(super) struct Endpoint {
    /// The node's HTTP address: HOST:PORT, HOST, PORT or a URL. The default port is 7402, or that of --instance.
    #[arg(
        long = "http",
        id = "http",
        value_name = "ADDR",
        default_value = DEFAULT_ADDRESS,
        env = ADDRESS_VARIABLE
    )]
    pub(super) address: HttpAddress,

    #[command(flatten)]
    pub(super) instance: InstanceFlag,

    #[command(flatten)]
    pub(super) credentials: Credentials,
}

impl Endpoint {
    /// Creates an endpoint for an exact address, without credentials.
    pub(super) fn at(address: SocketAddr) -> Self {
        let address = HttpAddress { host: address.ip().to_string(), port: Some(address.port()) };
        Self { address, instance: InstanceFlag::default(), credentials: Credentials::default() }
    }

    /// Returns the endpoint without credentials, for the routes that need no password.
    pub(super) fn without_password(&self) -> Self {
        Self { credentials: Credentials::default(), ..self.clone() }
    }

    fn port(&self) -> u16 {
        self.address.port.unwrap_or(self.instance.get().default_port(HTTP_PORT))
    }

    /// Whether the address is one of this machine's loopback interface.
    pub(super) fn is_local(&self) -> bool {
        let host = &self.address.host;
        host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// Returns the advice to print if nothing listens at the address. `flag` is the command's flag for that address.
    pub(super) fn no_node_advice(&self, flag: &str) -> String {
        if !self.is_local() {
            return REMOTE_ADVICE.to_owned();
        }
        match self.instance.get() {
            Instance::FIRST => {
                format!(
                    "Start one with `quorumor node`, or name another with --instance N or {flag} PORT"
                )
            }
            instance => format!("Start it with `quorumor node --instance {instance}`"),
        }
    }

    /// The flags with which another command reaches the same node, quoted for the shell.
    pub(super) fn flags(&self) -> Vec<String> {
        let (mut flags, address) = (Vec::new(), self.to_string());
        let is_default = address == text::address(DEFAULT_ADDRESS, HTTP_PORT);
        // A variable in the environment could select another node, so even the default address is then spelled out.
        let has_variable = [ADDRESS_VARIABLE, "QUORUMOR_INSTANCE"]
            .iter()
            .any(|variable| std::env::var_os(variable).is_some());
        if !is_default || has_variable {
            flags.push(format!("--http {}", quoted(&address)));
        }
        if let Some(file) = &self.credentials.password_file {
            flags.push(format!("--password-file={}", quoted(&file.to_string_lossy())));
        }
        flags
    }

    /// Prints the node's response as JSON or formatted by `format_text`, or reports the error.
    pub(super) fn show(
        &self,
        response: Result<Value, FetchError>,
        json: bool,
        format_text: impl FnOnce(&Value) -> String,
    ) -> Exit {
        match response {
            Ok(response) if json => print(&format!("{response:#}\n")),
            Ok(response) => print(&format_text(&response)),
            Err(error) => error.report(self),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&text::address(&self.address.host, self.port()))
    }
}

/// Where the password comes from. It is never a flag's value, which other users can see.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct Credentials {
    /// A file with the node's password [default: the --requirepass-file of a node on this machine].
    #[arg(long, alias = "requirepass-file", value_name = "FILE", env = "QUORUMOR_PASSWORD_FILE")]
    #[arg(value_parser = parse::path())]
    password_file: Option<PathBuf>,

    /// The password that an earlier request has found in the node's data directory.
    #[arg(skip)]
    found: Arc<OnceLock<PlainPassword>>,
}

impl Credentials {
    pub(super) fn password(&self) -> Result<Option<Vec<u8>>, PasswordError> {
        let given = self.password_file.as_deref().map(read_password).transpose()?;
        Ok(given.or_else(|| self.found.get().cloned()).map(|it| it.0))
    }
}

impl PasswordError {
    /// The exit code for this error.
    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::File(_) => Exit::Refused,
            Self::Empty(_) => Exit::Usage,
        }
    }
}

/// The address of a node's HTTP listener: a host name or IP address, with an optional port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HttpAddress {
    host: String,
    /// `None` is the default port of the instance.
    port: Option<u16>,
}

impl HttpAddress {
    pub(super) fn host(&self) -> &str {
        &self.host
    }
}

impl FromStr for HttpAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse_with =
            |default_port| parse::host_and_port(parse::strip_http_url(text), default_port);
        let (host, port) = parse_with(HTTP_PORT)?;
        // The text names a port if a different default gives the same result.
        let (_, port_with_other_default) = parse_with(0)?;
        Ok(Self { host, port: (port_with_other_default == port).then_some(port) })
    }
}

impl fmt::Display for HttpAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&text::address(&self.host, self.port.unwrap_or(HTTP_PORT)))
    }
}

/// Why a request to a node failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("no node is listening. {0}")]
    NoNode(String),
    #[error("cannot reach the node: {0}; check the address and the network")]
    Unreachable(#[from] io::Error),
    #[error("the node does not answer; check its log and its --http address")]
    TimedOut,
    #[error(
        "the server does not speak HTTP or closed the connection: {0}; use the node's HTTP address"
    )]
    Http(#[from] hyper::Error),
    /// The connection broke during a request that changes something.
    #[error(
        "the connection ended: {0}; the change may have been applied, so check with `quorumor status`"
    )]
    Interrupted(hyper::Error),
    #[error("cannot read the response: {0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
    /// The node answered with a status other than 200, and with this text.
    #[error("{1}")]
    Refused(StatusCode, String),
    #[error("the response is not JSON: {0}; use the node's HTTP address")]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Password(#[from] PasswordError),
}

impl FetchError {
    /// Prints the error and returns its exit code.
    pub(super) fn report(&self, endpoint: &Endpoint) -> Exit {
        match self {
            Self::Password(error) => self.exit().because(error),
            _ => self.exit().because(format!("{endpoint}: {self}")),
        }
    }

    /// The exit code for this error.
    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Password(error) => error.exit(),
            Self::NoNode(_) | Self::Unreachable(_) | Self::TimedOut => Exit::Unreachable,
            Self::Refused(StatusCode::NOT_FOUND, _) => Exit::NotFound,
            Self::Refused(StatusCode::GATEWAY_TIMEOUT, _) => Exit::NotConverged,
            Self::Refused(StatusCode::BAD_REQUEST, _) => Exit::Usage,
            Self::Refused(..) => Exit::Refused,
            Self::Http(_) | Self::Interrupted(_) | Self::Body(_) | Self::Json(_) => Exit::Failed,
        }
    }
}

/// A connection for one request.
pub(super) struct Connection {
    sender: hyper::client::conn::http1::SendRequest<Body>,
    address: SocketAddr,
    password: Option<Vec<u8>>,
    found_password: Arc<OnceLock<PlainPassword>>,
    /// The task that performs hyper's I/O. Dropping the connection cancels it.
    driver: Option<task::JoinHandle<hyper::Result<()>>>,
}

impl Connection {
    /// Connects, with a timeout.
    pub(super) async fn open(endpoint: &Endpoint) -> Result<Self, FetchError> {
        timeout(RESPONSE_TIMEOUT, Self::connect(endpoint))
            .await
            .unwrap_or(Err(FetchError::TimedOut))
    }

    async fn connect(endpoint: &Endpoint) -> Result<Self, FetchError> {
        let password = endpoint.credentials.password()?;
        let (host, port) = (endpoint.address.host.clone(), endpoint.port());
        let look_up = move || {
            (host.as_str(), port).to_socket_addrs().map(Iterator::collect::<Vec<SocketAddr>>)
        };
        let addresses = task::spawn_blocking(look_up).await?;
        let stream =
            TcpStream::connect(&addresses[..]).await.map_err(|error| match error.kind() {
                io::ErrorKind::ConnectionRefused => {
                    FetchError::NoNode(endpoint.no_node_advice("--http"))
                }
                _ => error.into(),
            })?;
        // Send the IP address as the `Host` header. Without the password, the node rejects every host name but
        // `localhost`.
        let address = stream.peer_addr()?;
        let (sender, driver) =
            hyper::client::conn::http1::handshake(FuturesIo::new(stream)).await?;
        let driver = Some(task::spawn(driver));
        let found_password = Arc::clone(&endpoint.credentials.found);
        Ok(Self { sender, address, password, found_password, driver })
    }

    /// Sends a request, and returns once the head of the response has arrived.
    pub(super) async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Option<Body>,
    ) -> Result<Response<Incoming>, FetchError> {
        let Some(body) = body else { return self.request_or_log_in(method, path).await };
        // A node that denies an upload closes the connection, and the write error would hide the reason. So send a GET
        // first. The node checks access before the method, so the GET reveals a denial and has no side effects.
        let access_check = self.request_or_log_in(Method::GET, path).await?;
        if matches!(access_check.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
            return Ok(access_check);
        }
        read_body(access_check).await?;
        self.sender.ready().await?;
        self.request(method, path, Some(body)).await
    }

    /// Sends a request without a body. If the node wants a password and the user gave none, looks for it in the node's
    /// data directory, and repeats the request.
    async fn request_or_log_in(
        &mut self,
        method: Method,
        path: &str,
    ) -> Result<Response<Incoming>, FetchError> {
        let response = self.request(method.clone(), path, None).await?;
        if response.status() != StatusCode::UNAUTHORIZED || self.password.is_some() {
            return Ok(response);
        }
        let denial = error_from_response(response).await;
        self.sender.ready().await?;
        let status = read_body(self.request(Method::GET, "/status", None).await?).await?;
        let status: Value = serde_json::from_slice(&status).unwrap_or_default();
        let found =
            status["data"].as_str().and_then(|it| find_password(Path::new(it), self.address));
        let found = found.ok_or(denial)?;
        self.password = Some(self.found_password.get_or_init(|| found).0.clone());
        self.sender.ready().await?;
        self.request(method, path, None).await
    }

    async fn request(
        &mut self,
        method: Method,
        path: &str,
        body: Option<Body>,
    ) -> Result<Response<Incoming>, FetchError> {
        // If a request that changes something is cut off, the error must say that it may have been applied. Every POST
        // counts as a change, except `/inspect` and those whose query ends in `dry-run`.
        let is_change = method == Method::POST && !path.ends_with("dry-run") && path != "/inspect";
        let request = Request::builder().method(method).uri(path);
        // The node requires `HEADER` on a POST, because a page of another site cannot make a browser send it.
        let mut request = request.header(HOST, self.address.to_string()).header(HEADER, "1");
        if let Some(password) = &self.password {
            // Use Basic authentication, because a Bearer token cannot carry arbitrary bytes.
            let pair = BASE64.encode(&[b"default:", password.as_slice()].concat());
            request = request.header(AUTHORIZATION, format!("Basic {pair}"));
        }
        let empty_body = || Empty::new().map_err(|never| match never {}).boxed_unsync();
        let request = request.body(body.unwrap_or_else(empty_body));
        let request = request.expect("the CLI builds only well-formed paths");
        self.sender.send_request(request).await.map_err(if is_change {
            FetchError::Interrupted
        } else {
            FetchError::Http
        })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(driver) = self.driver.take() {
            task::spawn(driver.cancel());
        }
    }
}

/// Reads a response's whole body.
pub(super) async fn read_body(response: Response<Incoming>) -> Result<Bytes, FetchError> {
    read_body_up_to(response, RESPONSE_BYTES_MAX).await
}

async fn read_body_up_to(
    response: Response<Incoming>,
    bytes_max: usize,
) -> Result<Bytes, FetchError> {
    let body = Limited::new(response.into_body(), bytes_max);
    Ok(body.collect().await.map_err(FetchError::Body)?.to_bytes())
}

/// Converts an error response into a `FetchError` with its text.
async fn error_from_response(response: Response<Incoming>) -> FetchError {
    let status = response.status();
    match read_body(response).await {
        Ok(body) => FetchError::Refused(status, String::from_utf8_lossy(&body).trim().to_owned()),
        Err(error) => error,
    }
}

/// Starts a streamed download. Only the response's head has a timeout. Keep the returned connection alive while reading
/// the body.
pub(super) async fn open_stream(
    endpoint: &Endpoint,
    method: Method,
    path: &str,
) -> Result<(Connection, Incoming), FetchError> {
    let exchange = timeout(RESPONSE_TIMEOUT, send_request(endpoint, method, path, None)).await;
    let (connection, response) = exchange.unwrap_or(Err(FetchError::TimedOut))?;
    Ok((connection, response.into_body()))
}

/// Sends one request. On status 200, returns the response together with the connection that streams its body.
pub(super) async fn send_request(
    endpoint: &Endpoint,
    method: Method,
    path: &str,
    body: Option<Body>,
) -> Result<(Connection, Response<Incoming>), FetchError> {
    let mut connection = Connection::open(endpoint).await?;
    let response = connection.send(method, path, body).await?;
    match response.status() {
        StatusCode::OK => Ok((connection, response)),
        _ => Err(error_from_response(response).await),
    }
}

/// Posts a body and returns the response body. `wait_max` is how long the node may take; the timeout adds a margin.
pub(super) async fn post(
    endpoint: &Endpoint,
    path: &str,
    body: Bytes,
    wait_max: Duration,
) -> Result<Bytes, FetchError> {
    post_up_to(endpoint, path, body, wait_max, RESPONSE_BYTES_MAX).await
}

/// Like `post`, for a response of up to `bytes_max`.
pub(super) async fn post_up_to(
    endpoint: &Endpoint,
    path: &str,
    body: Bytes,
    wait_max: Duration,
    bytes_max: usize,
) -> Result<Bytes, FetchError> {
    let body = Full::new(body).map_err(|never| match never {}).boxed_unsync();
    let exchange = async {
        let (_connection, response) =
            send_request(endpoint, Method::POST, path, Some(body)).await?;
        read_body_up_to(response, bytes_max).await
    };
    timeout(wait_max + RESPONSE_TIMEOUT, exchange).await.unwrap_or(Err(FetchError::TimedOut))
}

/// Requests JSON. The timeout is `wait_max`, the time that the node was asked to wait, plus a margin.
pub(super) async fn fetch(
    endpoint: &Endpoint,
    method: Method,
    path: &str,
    wait_max: Duration,
) -> Result<Value, FetchError> {
    let exchange = async {
        let (_connection, response) = send_request(endpoint, method, path, None).await?;
        Ok(serde_json::from_slice(&read_body(response).await?)?)
    };
    timeout(wait_max + RESPONSE_TIMEOUT, exchange).await.unwrap_or(Err(FetchError::TimedOut))
}

/// Waits up to `limit` for a node that may still be starting, and returns the time that is left.
pub(super) async fn await_node(node: &Endpoint, limit: Duration) -> Result<Duration, FetchError> {
    let began_at = Instant::now();
    let remaining = || limit.saturating_sub(began_at.elapsed());
    while let Err(error) = open_stream(node, Method::GET, "/health").await {
        let may_be_starting = match &error {
            // Any HTTP response shows that the node has started.
            FetchError::Refused(..) => break,
            // A container's port forwarder accepts connections before the node does, and closes them. So retry, unless
            // the reply was not HTTP at all.
            FetchError::Http(error) => !error.is_parse(),
            error => error.exit() == Exit::Unreachable,
        };
        if !may_be_starting || remaining().is_zero() {
            return Err(error);
        }
        task::sleep(START_POLL_INTERVAL.min(remaining())).await;
    }
    Ok(remaining())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_addresses_are_parsed() {
        for (text, shown) in [
            ("127.0.0.1:7402", "127.0.0.1:7402"),
            ("10.0.0.1", "10.0.0.1:7402"),
            ("localhost:1", "localhost:1"),
            ("localhost", "localhost:7402"),
            ("[::1]:9", "[::1]:9"),
            ("::1", "[::1]:7402"),
            ("http://localhost:1", "localhost:1"),
            ("HTTP://[::1]:9/status?a", "[::1]:9"),
        ] {
            let address = text.parse::<HttpAddress>();
            assert_eq!(address.map(|it| it.to_string()).as_deref(), Ok(shown), "{text}");
        }
        for text in
            ["", ":", "https://localhost:1", "http://", "a b", "localhost:x", "localhost:99999"]
        {
            assert!(text.parse::<HttpAddress>().is_err(), "{text}");
        }
    }
}
