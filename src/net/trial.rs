//! Trial handshakes for `quorumor doctor`: whether a peer would link, without linking.
//!
//! After the TLS handshake, the end with the larger id sends its *hello*, the message with its cluster's settings, and
//! waits for the other's. A trial therefore dials with a throw-away identity whose id is smaller, reads the peer's
//! hello, applies the checks that the node would, and closes. The peer never receives a hello, so it admits nobody.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future;
use quinn::{Connection, ConnectionError, Endpoint};

use super::cluster_id::{ClusterIdCheck, Membership};
use super::discovery::{self, interfaces};
use super::hello::{CloseCode, CloseReason, ConnectionEnd, Hello};
use super::identity::SERVER_NAME;
use super::link_failure::{LinkFailure, bind_towards};
use super::listener::{HelloError, hello_timeout, peer_of, read_hello};
use super::socket::{DriverRuntime, Socket, pause};
use super::{GuardPolicy, NodeIdentity, RefusedReason, Secret, resolve, tuning};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::model::id::NodeId;
use crate::protocol::wire::level::Levels;

/// How many random identities are generated to find an id below the peer's. The search fails for about one peer in this
/// many.
const IDENTITY_DRAWS_MAX: usize = 1 << 16;

/// The time between the UDP probes that diagnose a silent address. It is short because a host sends few ICMP errors,
/// and the probes compete for them with the handshake and with a running node.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// The settings of the node on whose behalf trial handshakes are made.
pub(crate) struct Trial {
    pub(crate) listen: SocketAddr,
    /// The node's id; `None` if it has no identity yet.
    pub(crate) id: Option<NodeId>,
    pub(crate) name: String,
    pub(crate) cluster: String,
    pub(crate) secret: Secret,
    pub(crate) second_secret: Option<Secret>,
    pub(crate) levels: Levels,
    pub(crate) layout: Option<Layout>,
    /// What the node's data directory records about its cluster.
    pub(crate) membership: Membership,
    /// Set by `--merge`.
    pub(crate) accepts_any_cluster: bool,
    pub(crate) guards: GuardPolicy,
}

/// A connection with the endpoint that it was dialled from.
struct TrialConnection {
    endpoint: Endpoint,
    connection: Connection,
}

impl Trial {
    /// The addresses of a named peer, except the node's own. Blocks.
    pub(crate) fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, LinkFailure> {
        let found = resolve::lookup(host, port, self.listen).map_err(LinkFailure::bad_address)?;
        let local_interfaces = interfaces().unwrap_or_default();
        Ok(found
            .into_iter()
            .filter(|address| !discovery::is_own_address(*address, self.listen, &local_interfaces))
            .collect())
    }

    /// Discovers other nodes on the LAN. A node of another cluster is returned with the failure `other_cluster`.
    pub(crate) async fn browse(&self) -> Vec<(SocketAddr, Option<LinkFailure>)> {
        let secrets = self.second_secret.iter().chain([&self.secret]);
        let tags: Vec<_> = secrets.map(|secret| secret.discovery_tag(&self.cluster)).collect();
        let found = discovery::browse(self.listen, &tags).await.into_iter();
        found
            .map(|(address, is_ours)| (address, (!is_ours).then(LinkFailure::other_cluster)))
            .collect()
    }

    /// Makes a trial handshake with the peer at `address`. Returns the peer's name if it would link with the node.
    pub(crate) async fn handshake(&self, address: SocketAddr) -> Result<String, LinkFailure> {
        let mut id_bound = NodeId(u128::MAX);
        // The first attempt uses any identity. If its id is not below the peer's, the second attempt uses one that is.
        for _ in 0..2 {
            let mut draws = (0..IDENTITY_DRAWS_MAX).filter_map(|_| NodeIdentity::fresh().ok());
            let Some(identity) = draws.find(|it| it.node_id() < id_bound) else { break };
            let diagnosis = async {
                Err(LinkFailure::diagnose(self.listen.ip(), address, PROBE_INTERVAL).await)
            };
            let dialled = future::or(self.connect(&identity, address), diagnosis).await?;
            let peer = peer_of(&dialled.connection).map_err(refusal_failure)?;
            let result = if identity.node_id() < peer {
                Some(self.read_and_check_hello(&dialled.connection, peer).await)
            } else {
                None
            };
            dialled.close().await;
            match result {
                Some(result) => return result,
                None => id_bound = peer,
            }
        }
        Err(LinkFailure::refusal(RefusedReason::Busy, "the secret matches, but no hello was read"))
    }

    async fn connect(
        &self,
        identity: &NodeIdentity,
        address: SocketAddr,
    ) -> Result<TrialConnection, LinkFailure> {
        let (emulated, link_count) = (false, 0);
        let quic =
            tuning::quic_configs(&self.secret, self.second_secret.as_ref(), identity, emulated)
                .map_err(LinkFailure::bad_address)?;
        let client = quic.connections.select(address, link_count).client.clone();
        let endpoint = bind_towards(self.listen.ip(), address)
            .and_then(|socket| Socket::new(socket, None, None, Arc::default()))
            .and_then(|socket| {
                Endpoint::new_with_abstract_socket(
                    quic.endpoint,
                    None,
                    socket,
                    Arc::new(DriverRuntime),
                )
            })
            .map_err(LinkFailure::bad_address)?;
        let connecting = endpoint
            .connect_with(client, address, SERVER_NAME)
            .map_err(LinkFailure::bad_address)?;
        let connection = connecting.await.map_err(|error| connection_failure(&error))?;
        Ok(TrialConnection { endpoint, connection })
    }

    /// Reads and checks the peer's hello. Returns the peer's name.
    async fn read_and_check_hello(
        &self,
        connection: &Connection,
        peer: NodeId,
    ) -> Result<String, LinkFailure> {
        let timeout = async {
            pause(hello_timeout(connection.rtt())).await;
            Err(CloseReason::no_hello().into())
        };
        match future::or(read_hello(connection, self.levels), timeout).await {
            Ok(peer_hello) => self.check_hello(peer, peer_hello.hello).map_err(refusal_failure),
            Err(HelloError::Rejected(close_reason)) => Err(refusal_failure(close_reason)),
            Err(HelloError::ConnectionEnded(error)) => Err(connection_failure(&error)),
        }
    }

    /// Applies the checks of a real handshake to the peer's hello. Returns the peer's name.
    fn check_hello(&self, peer: NodeId, hello: Hello) -> Result<String, CloseReason> {
        hello.check_compatible(&self.cluster, &self.name, self.layout)?;
        if self.id == Some(peer) {
            let reason = format!(
                "'{}' has the same identity {peer}: a data directory was copied",
                hello.name
            );
            return Err(CloseReason::new(CloseCode::DuplicateIdentity, reason));
        }
        let id = self.id.unwrap_or(NodeId(0));
        ClusterIdCheck::new(
            id,
            &self.secret,
            self.second_secret.as_ref(),
            self.cluster.as_str(),
            self.membership.clone(),
            self.accepts_any_cluster,
        )
        .with_guards(Some(self.guards), false)
        .check_peer(&self.name, peer, &hello)?;
        Ok(hello.name)
    }
}

impl TrialConnection {
    /// Closes with a code that the peer does not count as a refusal.
    async fn close(self) {
        self.connection.close(CloseCode::MayReconnect.number(), b"a trial by `quorumor doctor`");
        future::or(self.endpoint.wait_idle(), pause(super::CLOSE_TIMEOUT)).await;
    }
}

/// Converts a close reason to a failure. One that is not a refusal counts as `Busy`, whose remedy is to try again.
fn refusal_failure(close_reason: CloseReason) -> LinkFailure {
    LinkFailure::refusal(
        close_reason.code.refused_reason().unwrap_or(RefusedReason::Busy),
        &close_reason.message,
    )
}

fn connection_failure(error: &ConnectionError) -> LinkFailure {
    let connection_end = ConnectionEnd::of(error);
    LinkFailure::refusal(
        connection_end.refused_reason().unwrap_or(RefusedReason::Busy),
        &connection_end.to_string(),
    )
}
