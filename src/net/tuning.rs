//! QUIC's settings for a LAN, and the reasons for them.
//!
//! quinn's defaults suit a server on the internet. Here a handful of trusted peers keep one connection each for days,
//! and most messages are small and latency-sensitive. A daemon also must not buffer 100 MB for unauthenticated
//! connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    AckFrequencyConfig, ClientConfig, ConnectionId, ConnectionIdGenerator, EndpointConfig,
    MtuDiscoveryConfig, ServerConfig, TransportConfig, ValidationTokenConfig, VarInt,
};
use ring::hmac;

use super::congestion::CutTolerantCubicFactory;
use super::emulation::canonical_address;
use super::identity::{IdentityError, NodeIdentity, Secret, tls_configs};
use crate::protocol::model::estimate::ACK_DELAY_MAX;

/// A connection closes after this long without an answer, counted from the first unanswered packet. With the keep-alive
/// pings, a dead peer is detected after 7 to 9.5 s. That is long enough to replug a cable or change access points, and
/// short enough for a watching operator.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(7);
/// The ping interval of an idle link. A ping and its answer are about 130 bytes, so an idle link costs 50 bytes per
/// second, headers included.
const KEEP_ALIVE: Duration = Duration::from_millis(2500);
/// How many of a node's links use `IDLE_TIMEOUT` and `KEEP_ALIVE` unscaled. Further links are pinged less often,
/// because ping traffic grows with the square of the cluster's size.
const LINKS_PINGED_OFTEN: usize = 16;
/// Further links multiply `IDLE_TIMEOUT` and `KEEP_ALIVE` by this factor. The failure detector has its own probes, so
/// it is not slowed down.
const FURTHER_LINKS_IDLE_FACTOR: u32 = 4;
/// The round trip assumed before the first measurement. Handshake packets count as lost after three times this, which
/// must exceed the round trip of the slowest profile (200 ms).
const INITIAL_RTT: Duration = Duration::from_millis(100);
/// The receive window of one stream. At a round trip of 200 ms it still allows 5 MB/s per stream.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// How many exchanges (sequences of related frames, each on its own stream) may be open at once in each direction of a
/// link.
pub(super) const EXCHANGES_MAX: usize = 30;
/// The number of exchanges whose streams stay open as long as the link. They do not count against `EXCHANGES_MAX`.
pub(super) const LONG_LIVED_EXCHANGE_COUNT: usize = 3;
/// The maximum number of streams in each direction of a link: those of the exchanges, and the push stream for live
/// writes.
const STREAMS_MAX: u32 = (EXCHANGES_MAX + LONG_LIVED_EXCHANGE_COUNT + 1) as u32;
/// The flow control window of a whole link. It exceeds the sum of the stream windows, so no stream can block another.
const LINK_WINDOW_BYTES: u32 = (STREAMS_MAX + 1) * STREAM_WINDOW_BYTES;
/// Peers acknowledge after this many packets, or after [`ACK_DELAY_MAX`]. Compared with QUIC's default of every second
/// packet or 25 ms, this saves a quarter of the work, and detects the loss of a burst's last packet sooner.
const ACK_EVERY_PACKETS: u32 = 8;
/// The size of a link's datagram buffer in each direction. It has room for a dozen datagrams of Ethernet size, or a few
/// hundred failure detector probes, which a healthy peer never accumulates. A datagram that is not read in time is
/// worthless, so a full receive buffer drops its oldest one. `Link::send` refuses a datagram that does not fit into the
/// send buffer.
const DATAGRAM_BUFFER_BYTES: usize = 16 << 10;
/// The maximum number of connection attempts waiting to be accepted. Further ones are dropped without an answer.
const INCOMING_MAX: usize = 256;
/// The bytes buffered for connection attempts before they are accepted: per attempt, and in total.
const INCOMING_BYTES_MAX: u64 = 16 << 10;
const INCOMING_TOTAL_BYTES_MAX: u64 = 1 << 20;

/// The packet size on loopback. Ten packets fill the 64 KiB that the kernel takes in one call, which cuts the cost of a
/// busy link to a quarter.
///
/// MTU discovery is off on loopback, because its probes are just as large: they made up seven eighths of the traffic of
/// a node that caught up on 100 keys. If the loopback MTU is unusually small, QUIC detects the lost packets and falls
/// back to the minimum size.
pub(super) const LOOPBACK_PACKET_BYTES: u16 = 6_500;

/// The packet size that QUIC requires of every path, at which MTU discovery starts.
const QUIC_PACKET_BYTES_MIN: u16 = 1_200;
/// The upper bound of MTU discovery on a network, which is Ethernet's limit. Probing for jumbo frames would cost each
/// link without them three packets of that size, at its start and periodically afterwards.
const NETWORK_PACKET_BYTES_MAX: u16 = 1_452;
/// Makes MTU discovery try only the midpoint and the upper bound. The sizes in between gain too little.
const MTU_DISCOVERY_STEP_BYTES: u16 = (NETWORK_PACKET_BYTES_MAX - QUIC_PACKET_BYTES_MIN) / 2;

const CONNECTION_ID_BYTES: usize = 8;

/// All of a node's quinn configuration.
pub(super) struct QuicConfigs {
    pub(super) endpoint: EndpointConfig,
    pub(super) connections: ConnectionConfigs,
}

/// The connection configurations for network peers and for loopback peers.
pub(super) struct ConnectionConfigs {
    /// Index 0 is for the first `LINKS_PINGED_OFTEN` links, and index 1 for further ones.
    network: [ConnectionConfig; 2],
    loopback: [ConnectionConfig; 2],
}

/// The configurations for dialling and for accepting a connection.
#[derive(Clone)]
pub(super) struct ConnectionConfig {
    pub(super) client: ClientConfig,
    pub(super) server: Arc<ServerConfig>,
}

impl ConnectionConfigs {
    /// Returns the configuration for a connection with `address`, on a node that already has `link_count` links.
    pub(super) fn select(&self, address: SocketAddr, link_count: usize) -> &ConnectionConfig {
        let [first, further] = if canonical_address(address).ip().is_loopback() {
            &self.loopback
        } else {
            &self.network
        };
        if link_count < LINKS_PINGED_OFTEN { first } else { further }
    }
}

/// Sets up QUIC for `identity` in the cluster of `secret`.
///
/// Emulated links use Ethernet-sized packets even on loopback, so that a profile's per-packet rates affect as many
/// bytes as on a real network.
pub(super) fn quic_configs(
    secret: &Secret,
    second_secret: Option<&Secret>,
    identity: &NodeIdentity,
    is_emulated: bool,
) -> Result<QuicConfigs, IdentityError> {
    let tls = tls_configs(secret, second_secret, identity, crate::system::has_aes_instructions())?;
    let to_tls_error =
        |error: quinn::crypto::rustls::NoInitialCipherSuite| IdentityError::Tls(error.to_string());
    let client = Arc::new(QuicClientConfig::try_from(tls.client).map_err(to_tls_error)?);
    let server = Arc::new(QuicServerConfig::try_from(tls.server).map_err(to_tls_error)?);
    let mut mtu_discovery = MtuDiscoveryConfig::default();
    mtu_discovery.upper_bound(NETWORK_PACKET_BYTES_MAX).minimum_change(MTU_DISCOVERY_STEP_BYTES);
    let configs_for = |has_large_mtu: bool| {
        [1, FURTHER_LINKS_IDLE_FACTOR].map(|factor| {
            let mut transport_config = new_transport_config(factor);
            if has_large_mtu {
                transport_config.initial_mtu(LOOPBACK_PACKET_BYTES).mtu_discovery_config(None)
            } else {
                transport_config.mtu_discovery_config(Some(mtu_discovery.clone()))
            };
            connection_config(Arc::clone(&client), Arc::clone(&server), transport_config)
        })
    };
    let (network_has_large_mtu, loopback_has_large_mtu) = (false, !is_emulated);
    let connections = ConnectionConfigs {
        network: configs_for(network_has_large_mtu),
        loopback: configs_for(loopback_has_large_mtu),
    };

    // After a crash, a restarted node answers its old connections with stateless resets, so that peers need not wait
    // for the idle timeout. That needs a reset key that survives restarts, and connection ids that the new process
    // accepts as valid. quinn's default generator would reject the old ids.
    let reset_key =
        hmac::Key::new(hmac::HMAC_SHA256, &identity.derive_key(b"quic stateless reset"));
    let mut endpoint = EndpointConfig::new(Arc::new(reset_key));
    endpoint.cid_generator(|| Box::new(RandomConnectionIds));
    endpoint
        .max_udp_payload_size(LOOPBACK_PACKET_BYTES)
        .map_err(|error| IdentityError::Tls(error.to_string()))?;
    Ok(QuicConfigs { endpoint, connections })
}

fn connection_config(
    client: Arc<QuicClientConfig>,
    server: Arc<QuicServerConfig>,
    transport_config: TransportConfig,
) -> ConnectionConfig {
    let transport_config = Arc::new(transport_config);
    let mut client = ClientConfig::new(client);
    client.transport_config(Arc::clone(&transport_config));
    let mut server = ServerConfig::with_crypto(server);
    server
        .transport_config(transport_config)
        // Disable migration, with which an attacker who replays a packet could briefly redirect a connection. A peer
        // that changes its address is redialled instead.
        .migration(false)
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BYTES_MAX)
        .incoming_buffer_size_total(INCOMING_TOTAL_BYTES_MAX);
    // Send clients no tokens with which a later connection could skip address validation.
    let mut tokens = ValidationTokenConfig::default();
    tokens.sent(0);
    server.validation_token_config(tokens);
    ConnectionConfig { client, server: Arc::new(server) }
}

/// Generates connection ids of 8 random bytes.
struct RandomConnectionIds;

impl ConnectionIdGenerator for RandomConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let mut bytes = [0; CONNECTION_ID_BYTES];
        if getrandom::fill(&mut bytes).is_err() {
            // A guessable id would only help an attacker to send junk to a connection, not to read it.
            fastrand::fill(&mut bytes);
        }
        ConnectionId::new(&bytes)
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

/// Returns a connection's transport settings, with the idle timeout and the ping interval multiplied by `idle_factor`.
fn new_transport_config(idle_factor: u32) -> TransportConfig {
    let mut acks = AckFrequencyConfig::default();
    // The threshold is the number of packets that may arrive without an immediate acknowledgement.
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_EVERY_PACKETS - 1))
        .max_ack_delay(Some(ACK_DELAY_MAX));
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(
            (IDLE_TIMEOUT * idle_factor).try_into().expect("seconds fit into milliseconds"),
        ))
        .keep_alive_interval(Some(KEEP_ALIVE * idle_factor))
        .initial_rtt(INITIAL_RTT)
        .max_concurrent_bidi_streams(VarInt::from_u32(0))
        .max_concurrent_uni_streams(VarInt::from_u32(STREAMS_MAX))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(LINK_WINDOW_BYTES))
        .send_window(u64::from(LINK_WINDOW_BYTES))
        .congestion_controller_factory(Arc::new(CutTolerantCubicFactory))
        .ack_frequency_config(Some(acks))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER_BYTES))
        .datagram_send_buffer_size(DATAGRAM_BUFFER_BYTES);
    transport
}
