//! Accepts connections, exchanges *hellos* (the first message in each direction), and decides which connections become
//! links.
//!
//! Both ends of every connection run [`Net::handshake`], whichever dialled. Two nodes keep only one link, even if they
//! dial each other at once: the node with the larger id sends its hello first, and the other node answers only on the
//! connection that it keeps. `hello.rs` has the details of this rule, "one link per pair".
//!
//! Invariant: unauthenticated hosts cost little. Incoming handshakes are bounded in number, bytes and time. When many
//! are pending, a new client must first validate its address (QUIC retry). Every refused handshake is counted and
//! reported to the handler (the callback of the layers above), but warnings in the log are rate-limited (`refusals.rs`,
//! `unlinked.rs`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use quinn::{Connection, ConnectionError, Incoming, SendStream, TransportErrorCode};
use rustls::pki_types::CertificateDer;

use super::driver;
use super::emulation::canonical_address;
use super::frame::{FrameReader, STREAM_PUSH};
use super::hello::{
    CloseCode, CloseReason, ConnectionEnd, HELLO_BYTES_MAX, Hello, PeerHello, RefusedReason,
};
use super::identity::node_id_of_certificate;
use super::link::Link;
use super::link_failure::LinkFailure;
use super::tunnels::alias_of;
use super::wait::cancel_on;
use super::{LinkFault, Net, NetEvent};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::slack;
use crate::protocol::wire::level::Levels;

/// The maximum number of concurrent incoming handshakes. Further connections are refused.
const HANDSHAKES_MAX: usize = 256;
/// With this many handshakes pending, new clients must validate their address with a QUIC retry.
const HANDSHAKES_BEFORE_RETRY: usize = 128;
/// The timeout of an incoming TLS handshake. This end may not know the link's latency yet, so it allows for a
/// retransmission and two round trips on the slowest supported link. If the client goes silent, QUIC's idle timeout
/// ends the handshake sooner.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for exchanging hellos after the TLS handshake. It is thus also the longest time that a hello can be in
/// flight, on which the rule "one link per pair" relies.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns [`HELLO_TIMEOUT`] for a link with this round trip. On a slow link it is extended, to allow for two round
/// trips.
pub(super) fn hello_timeout(round_trip: Duration) -> Duration {
    HELLO_TIMEOUT + 2 * slack::of(round_trip)
}

/// Which end opened a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    /// This node dialled.
    Dialled,
    /// The peer dialled.
    Accepted,
}

/// The outcome of a connection attempt, dialled or accepted.
#[derive(Debug)]
pub(super) enum ConnectOutcome {
    /// A link is up.
    Linked(NodeId),
    /// Another link to this peer exists, or is about to come up.
    AlreadyLinked(NodeId),
    /// The node connected to itself, or began to shut down during the handshake.
    SelfOrShuttingDown,
    /// One side refused the other. The refusal has been counted and reported.
    Refused,
    /// The address did not answer.
    Unanswered,
    /// The address was remembered as a member's, but the node that answered is not a member.
    NotAMember,
    /// The attempt failed for this reason, which is not a refusal. For example, the connection was lost.
    Lost(String),
}

/// Why the exchange of hellos failed.
pub(super) enum HelloError {
    /// The connection was lost, or the peer closed it.
    ConnectionEnded(ConnectionError),
    /// This node turns the peer away, and has yet to close the connection with this reason.
    Rejected(CloseReason),
}

impl From<ConnectionError> for HelloError {
    fn from(error: ConnectionError) -> Self {
        Self::ConnectionEnded(error)
    }
}

impl From<CloseReason> for HelloError {
    fn from(close_reason: CloseReason) -> Self {
        Self::Rejected(close_reason)
    }
}

impl Net {
    /// Accepts connections until the endpoint is closed.
    pub(super) async fn accept(self, endpoint: quinn::Endpoint) {
        self.accept_all(&endpoint).await;
        if !self.is_closing() {
            log::error!("{}: the socket has failed; no peer can be reached", self.local_address());
        }
    }

    async fn accept_all(&self, endpoint: &quinn::Endpoint) {
        let handshake_count = Arc::new(AtomicUsize::new(0));
        while let Some(incoming) = endpoint.accept().await {
            let pending_handshakes = handshake_count.load(Ordering::Relaxed);
            if pending_handshakes >= HANDSHAKES_MAX {
                let address = canonical_address(incoming.remote_address());
                incoming.refuse();
                self.report_refusal(
                    address,
                    None,
                    RefusedReason::Busy,
                    "too many connections awaiting a handshake",
                );
            } else if pending_handshakes >= HANDSHAKES_BEFORE_RETRY && incoming.may_retry() {
                // This cannot fail, because `may_retry` returned true.
                incoming.retry().ok();
            } else {
                let (net, handshake_count) = (self.non_owning(), Arc::clone(&handshake_count));
                handshake_count.fetch_add(1, Ordering::Relaxed);
                driver::spawn(async move {
                    let address = canonical_address(incoming.remote_address());
                    let outcome = net.accept_connection(incoming).await;
                    handshake_count.fetch_sub(1, Ordering::Relaxed);
                    log::debug!("{address} connected: {outcome:?}");
                });
            }
        }
    }

    async fn accept_connection(&self, incoming: Incoming) -> ConnectOutcome {
        let address = canonical_address(incoming.remote_address());
        let server = Arc::clone(&self.connection_config(address).server);
        let connecting = match incoming.accept_with(server) {
            Ok(connecting) => connecting,
            // The packet could not be decrypted. It is usually a delayed packet of an attempt that has ended, so it
            // does not count as a refusal.
            Err(ConnectionError::TransportError(error))
                if error.code == TransportErrorCode::PROTOCOL_VIOLATION =>
            {
                return ConnectOutcome::Lost(error.to_string());
            }
            Err(error) => return self.on_connect_error(address, None, &error),
        };
        match cancel_on(self.pause(TLS_HANDSHAKE_TIMEOUT), connecting).await {
            Some(Ok(connection)) => self.handshake(connection, Direction::Accepted).await,
            None | Some(Err(ConnectionError::TimedOut)) => {
                self.report_refusal(address, None, RefusedReason::Silent, "handshake timed out");
                ConnectOutcome::Refused
            }
            Some(Err(error)) => self.on_connect_error(address, None, &error),
        }
    }

    /// Exchanges hellos over a connection whose TLS handshake is done, and makes it a link or closes it.
    pub(super) async fn handshake(
        &self,
        connection: Connection,
        direction: Direction,
    ) -> ConnectOutcome {
        let address = canonical_address(connection.remote_address());
        let result = future::or(self.exchange_hellos(&connection, direction), async {
            self.pause(hello_timeout(connection.min_rtt())).await;
            Err(CloseReason::no_hello().into())
        })
        .await;
        if result.is_err() {
            self.remove_link_of(&connection);
        }
        let peer = peer_of(&connection).ok();
        match result {
            Ok(outcome) => outcome,
            Err(HelloError::ConnectionEnded(error)) => match (ConnectionEnd::of(&error), peer) {
                (
                    ConnectionEnd::ClosedByPeer(CloseReason {
                        code: CloseCode::AlreadyLinked, ..
                    }),
                    Some(peer),
                ) => ConnectOutcome::AlreadyLinked(peer),
                _ => self.on_connect_error(address, peer, &error),
            },
            Err(HelloError::Rejected(close_reason)) => {
                connection.close(close_reason.code.number(), close_reason.message.as_bytes());
                match close_reason.code.refused_reason() {
                    Some(reason) => {
                        self.report_refusal(address, peer, reason, &close_reason.message);
                        ConnectOutcome::Refused
                    }
                    // Not a refusal: the node has dialled itself, or is shutting down. Either way, dialling should
                    // stop.
                    None => ConnectOutcome::SelfOrShuttingDown,
                }
            }
        }
    }

    async fn exchange_hellos(
        &self,
        connection: &Connection,
        direction: Direction,
    ) -> Result<ConnectOutcome, HelloError> {
        let peer = peer_of(connection)?;
        self.inner.quarantine.check(peer)?;
        if self.register_with_faults(connection, peer).is_some_and(|fault| fault.cut) {
            let reason = "the link is cut";
            connection.close(CloseCode::MayReconnect.number(), reason.as_bytes());
            return Ok(ConnectOutcome::Lost(reason.to_owned()));
        }
        self.await_link_recovery(peer).await;
        // If both ends have the same id, as when a node dials itself, the dialler sends first.
        let is_dialler = direction == Direction::Dialled;
        let sends_first = self.node_id() > peer || (self.node_id() == peer && is_dialler);
        if sends_first {
            self.initiate_hellos(connection, peer).await
        } else {
            self.answer_hello(connection, peer).await
        }
    }

    /// For fault injection, records which peer is at the connection's address. Returns the fault that is injected into
    /// this connection, or `None` if faults cannot apply to it.
    fn register_with_faults(&self, connection: &Connection, peer: NodeId) -> Option<LinkFault> {
        let faults = self.inner.faults.as_ref()?;
        // Faults apply only to the direct path. A relayed connection is recognized by its made-up address, an alias.
        let is_direct = alias_of(connection.remote_address()).is_none();
        is_direct.then(|| faults.record_address(connection.remote_address(), peer))
    }

    /// The role of the node with the larger id: sends the first hello, and admits the link if the peer answers.
    async fn initiate_hellos(
        &self,
        connection: &Connection,
        peer: NodeId,
    ) -> Result<ConnectOutcome, HelloError> {
        let was_empty = self.is_empty();
        let hello = self.encode_hello(self.has_working_link(peer));
        let to_peer = Link::open_push_stream(connection, hello).await?;
        let peer_hello = self.read_compatible_hello(connection).await?;
        if peer == self.node_id() {
            let message = "a node with our own identity answered";
            return Err(CloseReason::new(CloseCode::DuplicateIdentity, message).into());
        }
        let link = self.create_link(connection, peer, &peer_hello)?;
        self.resolve_duplicate_identity(&link).await?;
        let is_peer_empty = peer_hello.hello.cluster_info.as_ref().is_some_and(|info| info.empty);
        if is_peer_empty && was_empty && !self.is_empty() {
            // A node is *empty* while it has no data and no members, and an empty node adopts the cluster ID of a peer
            // that is not. Both hellos said "empty", but this node has joined a cluster since it sent its hello.
            // Reconnect, so that the peer gets a current hello and adopts that cluster's ID too.
            let reason = "joined a cluster; reconnecting";
            connection.close(CloseCode::Replaced.number(), reason.as_bytes());
            return Ok(ConnectOutcome::Lost(reason.to_owned()));
        }
        self.check_cluster_id(peer, &peer_hello.hello)?;
        self.admit_replacing(&link)?;
        Ok(self.start_link(link, to_peer, peer_hello))
    }

    /// The role of the node with the smaller id: reads the peer's hello, and answers only if it admits the link.
    async fn answer_hello(
        &self,
        connection: &Connection,
        peer: NodeId,
    ) -> Result<ConnectOutcome, HelloError> {
        let peer_hello = self.read_compatible_hello(connection).await?;
        if peer == self.node_id() {
            return Err(self.reject_own_identity(&peer_hello.hello, connection).into());
        }
        let link = self.create_link(connection, peer, &peer_hello)?;
        self.resolve_duplicate_identity(&link).await?;
        self.check_cluster_id(peer, &peer_hello.hello)?;
        if !self.admit_unless_linked(&link, peer_hello.hello.linked)? {
            connection.close(CloseCode::AlreadyLinked.number(), b"there is a link already");
            return Ok(ConnectOutcome::AlreadyLinked(peer));
        }
        let has_link = true;
        let to_peer = Link::open_push_stream(connection, self.encode_hello(has_link)).await?;
        Ok(self.start_link(link, to_peer, peer_hello))
    }

    fn start_link(
        &self,
        link: Arc<Link>,
        to_peer: SendStream,
        peer_hello: PeerHello,
    ) -> ConnectOutcome {
        let PeerHello { stream, reader, hello, .. } = peer_hello;
        link.start(self, hello.extra.into(), to_peer, stream, reader);
        self.inner.candidates.lock().clear_expected_node(link.peer);
        self.inner.unlinked.clear(link.address, Some(link.peer));
        self.on_link_up();
        ConnectOutcome::Linked(link.peer)
    }

    fn create_link(
        &self,
        connection: &Connection,
        peer: NodeId,
        peer_hello: &PeerHello,
    ) -> Result<Arc<Link>, CloseReason> {
        let closing = || CloseReason::new(CloseCode::ShuttingDown, "shutting down");
        let handler = self.handler().ok_or_else(closing)?;
        Ok(Link::new(self, handler, connection.clone(), peer, peer_hello))
    }

    /// Reads the peer's hello, and checks its cluster name and layout.
    async fn read_compatible_hello(
        &self,
        connection: &Connection,
    ) -> Result<PeerHello, HelloError> {
        let peer_hello = read_hello(connection, self.levels()).await?;
        peer_hello.hello.check_compatible(self.cluster(), self.name(), self.inner.layout)?;
        Ok(peer_hello)
    }

    /// Encodes this node's hello. `has_link` refers to a link to the receiver.
    fn encode_hello(&self, has_link: bool) -> Bytes {
        Hello {
            cluster: self.cluster().to_owned(),
            name: self.name().to_owned(),
            run_id: self.inner.run.id(),
            linked: has_link,
            extra: self.inner.hello_extra.clone(),
            uptime_ms: u64::try_from(self.run_info().uptime.as_millis()).unwrap_or(u64::MAX),
            level_max: Some(self.levels().max),
            layout: self.inner.layout,
            cluster_info: Some(self.inner.cluster_check.cluster_info()),
        }
        .to_bytes(self.levels().min)
    }

    /// Converts the QUIC error of a failed attempt to its outcome, and reports it if it is a refusal.
    pub(super) fn on_connect_error(
        &self,
        address: SocketAddr,
        peer: Option<NodeId>,
        error: &ConnectionError,
    ) -> ConnectOutcome {
        let connection_end = ConnectionEnd::of(error);
        // If the peer says that an older process runs under this node's identity, this node must shut down.
        self.yield_if_duplicate(&connection_end);
        match (&connection_end, connection_end.refused_reason()) {
            (
                ConnectionEnd::ClosedByPeer(CloseReason {
                    code: CloseCode::SelfConnection, ..
                }),
                _,
            ) => ConnectOutcome::SelfOrShuttingDown,
            (_, Some(reason)) => {
                self.report_refusal(address, peer, reason, &connection_end.to_string());
                ConnectOutcome::Refused
            }
            (_, None) => ConnectOutcome::Lost(connection_end.to_string()),
        }
    }

    /// Counts and logs a refusal, and notifies the handler.
    pub(super) fn report_refusal(
        &self,
        address: SocketAddr,
        peer: Option<NodeId>,
        reason: RefusedReason,
        cause: &str,
    ) {
        let (address, failure) =
            (self.peer_address_behind(address), LinkFailure::refusal(reason, cause));
        // `Busy` without a peer id means too many pending handshakes. That is transient, so it gets no entry in the
        // table of unlinked peers.
        let is_lasting = reason != RefusedReason::Busy || peer.is_some();
        // `Clone` means that a second process runs under the identity of another node. That other node may well be
        // linked, so do not list its id as unlinked.
        let peer = peer.filter(|_| reason != RefusedReason::Clone);
        let is_new_failure =
            is_lasting && self.inner.unlinked.record(address, peer, &failure, self.now());
        let now = self.now();
        let is_warning_due = self.inner.refusals.lock().record(address.ip(), reason, now);
        if is_warning_due || is_new_failure {
            log::warn!(
                "refused {address} ({reason}): {}. To fix: {}",
                failure.cause,
                failure.remedy
            );
        } else {
            log::debug!("refused {address} ({reason}): {cause}");
        }
        if let Some(handler) = self.handler() {
            handler(self, NetEvent::Refused { address, reason, why: cause.to_owned() });
        }
    }
}

/// Reads the peer's hello, the first frame of its push stream.
pub(super) async fn read_hello(
    connection: &Connection,
    levels: Levels,
) -> Result<PeerHello, HelloError> {
    let malformed = |message: &str| CloseReason::new(CloseCode::Malformed, message);
    let mut stream = connection.accept_uni().await?;
    let mut reader = FrameReader::new(HELLO_BYTES_MAX);
    let mut kind = [0];
    if stream.read_exact(&mut kind).await.is_err() || kind != [STREAM_PUSH] {
        return Err(connection.close_reason().map_or_else(
            || malformed("the first message was not a hello").into(),
            HelloError::ConnectionEnded,
        ));
    }
    let (hello, level) = loop {
        let frame = reader.next().map_err(|error| malformed(&error.to_string()))?;
        if let Some(frame) = frame {
            break Hello::from_bytes(&frame.bytes, levels)?;
        }
        match stream.read_chunk(HELLO_BYTES_MAX, true).await {
            Ok(Some(chunk)) => reader.feed(chunk.bytes),
            Ok(None) | Err(_) => {
                return Err(connection.close_reason().map_or_else(
                    || malformed("incomplete hello").into(),
                    HelloError::ConnectionEnded,
                ));
            }
        }
    };
    Ok(PeerHello { stream, reader, hello, level })
}

/// The node at the other end, by the key in its certificate.
pub(super) fn peer_of(connection: &Connection) -> Result<NodeId, CloseReason> {
    let certificates = connection
        .peer_identity()
        .and_then(|identity| identity.downcast::<Vec<CertificateDer<'static>>>().ok());
    certificates
        .and_then(|certificates| node_id_of_certificate(certificates.first()?).ok())
        .ok_or_else(|| CloseReason::new(CloseCode::Malformed, "no readable certificate"))
}

/// Tests with misbehaving peers. None of them may affect the node or its other peers.
#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Instant;

    use crate::lock::{Condvar, Mutex};
    use quinn::crypto::rustls::QuicClientConfig;

    use super::*;
    use crate::net::frame::{Frame, STREAM_EXCHANGE, encode_frames};
    use crate::net::identity::tls_without_certificate;
    use crate::net::socket::{DriverRuntime, Socket, Traffic};
    use crate::net::tuning::quic_configs;
    use crate::net::{Lane, Limits, NetConfig, NodeIdentity, Secret, Sent};

    const DEADLINE: Duration = Duration::from_secs(30);

    struct Node {
        net: Net,
        event_log: Arc<(Mutex<Vec<NetEvent>>, Condvar)>,
    }

    impl Node {
        fn start(secret: &Secret, seed: u8, limits: Limits) -> Self {
            let event_log = Arc::new((Mutex::new(Vec::new()), Condvar::default()));
            let handler_log = Arc::clone(&event_log);
            let handler = Arc::new(move |_: &Net, event: NetEvent| {
                handler_log.0.lock().push(event);
                handler_log.1.notify_all();
            });
            let config = NetConfig {
                listen: "127.0.0.1:0".parse().unwrap(),
                identity: NodeIdentity::from_seed([seed; 32]).unwrap(),
                secret: secret.clone(),
                cluster: "test".into(),
                name: format!("node-{seed}"),
                version: 1,
                hello: Vec::new(),
                emulation: None,
                limits,
            };
            let net = async_std::task::block_on(Net::bind(config, handler)).unwrap();
            Self { net, event_log }
        }

        fn wait<T>(&self, what: &str, wanted: impl Fn(&NetEvent) -> Option<T>) -> T {
            let deadline = Instant::now() + DEADLINE;
            let mut events = self.event_log.0.lock();
            loop {
                if let Some(found) = events.iter().find_map(&wanted) {
                    return found;
                }
                assert!(Instant::now() < deadline, "timed out waiting for {what}; got {events:#?}");
                events = self.event_log.1.wait_until(events, deadline);
            }
        }

        fn wait_refused(&self) -> (RefusedReason, String) {
            self.wait("a refusal", |event| match event {
                NetEvent::Refused { reason, why, .. } => Some((*reason, why.clone())),
                _ => None,
            })
        }

        fn wait_up(&self, name: &str) -> NodeId {
            self.wait("a peer", |event| match event {
                NetEvent::Up { peer, name: peer_name, .. } if peer_name == name => Some(*peer),
                _ => None,
            })
        }

        fn wait_down(&self, id: NodeId) -> String {
            self.wait("a link to go down", |event| match event {
                NetEvent::Down { peer, reason } if *peer == id => Some(reason.clone()),
                _ => None,
            })
        }

        /// Asserts that a well-behaved peer can still link, receive a frame and stay linked.
        fn assert_serves_honest_peer(&self, secret: &Secret, rogue: Option<NodeId>) {
            let honest = Node::start(secret, 99, Limits::default());
            honest.net.dial(self.net.local_address());
            let id = self.wait_up("node-99");
            honest.wait_up("node-1");
            let sent = self.net.send(id, Lane::Push, Bytes::from_static(b"hello"));
            assert_eq!(sent, Sent::Queued);
            honest.wait("a frame", |event| matches!(event, NetEvent::Frame { .. }).then_some(()));
            let others = self.net.peers().into_iter().filter(|it| Some(it.id) != rogue).count();
            assert_eq!(others, 1);
        }
    }

    fn first_node() -> (Secret, Node) {
        let secret = Secret::generate().unwrap();
        let node = Node::start(&secret, 1, Limits::default());
        (secret, node)
    }

    /// A raw QUIC client that holds the secret but need not follow the protocol.
    struct Rogue {
        connection: Connection,
        /// Keeps the client's socket open.
        _endpoint: quinn::Endpoint,
    }

    impl Rogue {
        async fn dial(secret: &Secret, node: &Node) -> Self {
            let identity = NodeIdentity::from_seed([7; 32]).unwrap();
            let quic = quic_configs(secret, None, &identity, false).unwrap();
            let client = quic.connections.select(node.net.local_address(), 0).client.clone();
            Self::dial_with(client, quic.endpoint, node).await.unwrap()
        }

        /// Dials the node and sends a valid hello, followed by `trailing`. Returns the client and its push stream.
        fn connect_and_link(secret: &Secret, node: &Node, trailing: &[u8]) -> (Self, SendStream) {
            let rogue = async_std::task::block_on(Self::dial(secret, node));
            let stream = async_std::task::block_on(rogue.send_hello(trailing));
            (rogue, stream)
        }

        async fn dial_with(
            client: quinn::ClientConfig,
            config: quinn::EndpointConfig,
            node: &Node,
        ) -> Result<Self, ConnectionError> {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            let socket = Socket::new(socket, None, None, Arc::new(Traffic::default())).unwrap();
            let endpoint = quinn::Endpoint::new_with_abstract_socket(
                config,
                None,
                socket,
                Arc::new(DriverRuntime),
            )
            .unwrap();
            let name = crate::net::identity::SERVER_NAME;
            let connecting = endpoint.connect_with(client, node.net.local_address(), name);
            Ok(Self { connection: connecting.unwrap().await?, _endpoint: endpoint })
        }

        /// Sends a valid hello, followed by the bytes of `trailing` on the same stream.
        async fn send_hello(&self, trailing: &[u8]) -> SendStream {
            let hello = Hello {
                cluster: "test".into(),
                name: "rogue".into(),
                run_id: 1,
                linked: false,
                extra: Vec::new(),
                layout: None,
                cluster_info: None,
                uptime_ms: 0,
                level_max: None,
            };
            let mut stream =
                Link::open_push_stream(&self.connection, hello.to_bytes(1)).await.unwrap();
            stream.write_all(trailing).await.unwrap();
            stream
        }
    }

    #[test]
    fn no_certificate_is_refused() {
        let (secret, node) = first_node();
        async_std::task::block_on(async {
            let crypto = QuicClientConfig::try_from(tls_without_certificate(&secret)).unwrap();
            let identity = NodeIdentity::from_seed([7; 32]).unwrap();
            let config = quic_configs(&secret, None, &identity, false).unwrap().endpoint;
            let client = quinn::ClientConfig::new(Arc::new(crypto));
            // In TLS 1.3 a client finishes its handshake before the server has verified the client's certificate.
            if let Ok(rogue) = Rogue::dial_with(client, config, &node).await {
                rogue.connection.closed().await;
            }
        });
        let (reason, why) = node.wait_refused();
        assert_eq!(reason, RefusedReason::NoCertificate, "{why}");
        node.assert_serves_honest_peer(&secret, None);
    }

    #[test]
    fn noise_instead_of_a_hello_is_refused() {
        let (secret, node) = first_node();
        let noises: [&[u8]; 4] =
            [b"GET / HTTP/1.1\r\n\r\n", &[STREAM_PUSH, 0, 0, 0, 4, 1, 2, 3, 4], &[0xff; 64], &[]];
        for noise in noises {
            async_std::task::block_on(async {
                let rogue = Rogue::dial(&secret, &node).await;
                let mut stream = rogue.connection.open_uni().await.unwrap();
                stream.write_all(noise).await.unwrap();
                stream.finish().unwrap();
                let error = rogue.connection.closed().await;
                let ConnectionError::ApplicationClosed(close) = error else {
                    panic!("{error}");
                };
                assert_eq!(close.error_code, CloseCode::Malformed.number());
            });
        }
        assert_eq!(node.wait_refused().0, RefusedReason::Malformed);
        assert_eq!(node.net.stats().refused[&RefusedReason::Malformed], 4);
        node.assert_serves_honest_peer(&secret, None);
    }

    #[test]
    fn a_peer_that_sends_no_hello_times_out() {
        let (secret, node) = first_node();
        let rogue = async_std::task::block_on(Rogue::dial(&secret, &node));
        let (reason, _) = node.wait_refused();
        assert_eq!(reason, RefusedReason::Silent);
        assert!(async_std::task::block_on(rogue.connection.closed()).to_string().contains("hello"));
    }

    #[test]
    fn a_frame_of_two_gigabytes_ends_the_link() {
        let (secret, node) = first_node();
        let rogue = Rogue::connect_and_link(&secret, &node, &[0xff; 100]);
        let reason = node.wait_down(node.wait_up("rogue"));
        assert!(reason.contains("2147483647 bytes was announced"), "{reason}");
        drop(rogue);
        node.assert_serves_honest_peer(&secret, None);
    }

    #[test]
    fn a_stream_of_unknown_kind_ends_the_link() {
        let (secret, node) = first_node();
        let rogue = async_std::task::block_on(async {
            let rogue = Rogue::dial(&secret, &node).await;
            let push = rogue.send_hello(&[]).await;
            let mut stream = rogue.connection.open_uni().await.unwrap();
            stream.write_all(&[77; 20]).await.unwrap();
            (rogue, push)
        });
        let reason = node.wait_down(node.wait_up("rogue"));
        assert!(reason.contains("unknown kind 77"), "{reason}");
        drop(rogue);
    }

    /// Incomplete frames on many streams count against one limit.
    #[test]
    fn too_many_incomplete_frames_close_the_link() {
        let secret = Secret::generate().unwrap();
        let limits = Limits { receive_bytes_max: 100_000, ..Limits::default() };
        let node = Node::start(&secret, 1, limits);
        let rogue = async_std::task::block_on(async {
            let rogue = Rogue::dial(&secret, &node).await;
            let mut streams = vec![rogue.send_hello(&[]).await];
            for id in 0..10u8 {
                // The node may close the link before all streams are open.
                let Ok(mut stream) = rogue.connection.open_uni().await else { break };
                // Each stream declares a frame of 1 MB, and sends only 20 kB of it.
                let mut bytes = vec![STREAM_EXCHANGE, 0, 0, 0, 0, 0, 0, 0, id];
                bytes.extend_from_slice(&1_000_000u32.to_be_bytes());
                bytes.resize(20_000, 0);
                stream.write_all(&bytes).await.ok();
                streams.push(stream);
            }
            (rogue, streams)
        });
        let reason = node.wait_down(node.wait_up("rogue"));
        assert!(reason.contains("incomplete frames"), "{reason}");
        drop(rogue);
        node.assert_serves_honest_peer(&secret, None);
    }

    /// A peer that never reads fills its own queue. Further frames for it are refused, and other peers are not blocked.
    #[test]
    fn a_peer_that_never_reads_fills_only_its_own_queue() {
        let (secret, node) = first_node();
        let rogue = Rogue::connect_and_link(&secret, &node, &[]);
        let id = node.wait_up("rogue");
        let frame = Bytes::from(vec![0; 100_000]);
        let mut queued = 0;
        while node.net.send(id, Lane::Push, frame.clone()) == Sent::Queued {
            queued += frame.len();
            assert!(queued < 64 << 20, "the queue never fills");
        }
        let peer = node.net.peers().into_iter().find(|peer| peer.id == id).unwrap();
        assert!(peer.push_queue_bytes <= Limits::default().push_queue_bytes_max);
        node.assert_serves_honest_peer(&secret, Some(id));
        drop(rogue);
    }

    #[test]
    fn random_packets_are_ignored() {
        let (secret, node) = first_node();
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut rng = fastrand::Rng::with_seed(7);
        for _ in 0..2000 {
            let mut packet = vec![0; rng.usize(0..1500)];
            rng.fill(&mut packet);
            socket.send_to(&packet, node.net.local_address()).unwrap();
        }
        node.assert_serves_honest_peer(&secret, None);
    }

    /// A peer with an incompatible wire level is refused with a readable reason.
    #[test]
    fn another_version_is_refused_with_a_readable_reason() {
        let (secret, node) = first_node();
        async_std::task::block_on(async {
            let rogue = Rogue::dial(&secret, &node).await;
            let mut stream = rogue.connection.open_uni().await.unwrap();
            // The magic bytes, the hello's version 1, and 99 as the lowest wire level.
            let hello = Bytes::from_static(b"qrmr\x01\x63anything");
            let mut chunks = Vec::new();
            encode_frames(
                &[STREAM_PUSH],
                &mut vec![Frame { bytes: hello, is_last: false }],
                &mut chunks,
            );
            stream.write_all_chunks(&mut chunks).await.unwrap();
            rogue.connection.closed().await;
        });
        let (reason, why) = node.wait_refused();
        assert_eq!(reason, RefusedReason::Version);
        assert_eq!(why, CloseReason::level_too_low(99, None, 1).message);
    }
}
