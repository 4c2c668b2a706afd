//! Sends and receives on a UDP socket. Normally it uses quinn-udp, which batches datagrams and lets the kernel split
//! and coalesce them (GSO and GRO). If the system refuses the socket options for that, each call handles one plain
//! datagram.
//!
//! A reply must come from the address that was dialled, or QUIC discards it. So a socket that is bound to all addresses
//! has to set each reply's source. On macOS, quinn-udp sets an IPv4 source in a way that the kernel ignores. On a Unix
//! system without GSO, such as macOS, such a datagram is therefore sent by [`system::send_from`]. It then has no
//! congestion mark (ECN).

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::IpAddr;

use mio::net::UdpSocket;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use socket2::SockRef;

use crate::system;

/// A socket's I/O mode: batched through quinn-udp, or one plain datagram per call.
#[derive(Debug)]
pub(super) enum Datagrams {
    Batched {
        state: UdpSocketState,
        /// Whether the socket is bound to all addresses.
        is_wildcard: bool,
    },
    Plain,
}

impl Datagrams {
    /// Sets the socket options for batching, or falls back to plain datagrams if the system refuses them.
    pub(super) fn for_socket(socket: &std::net::UdpSocket) -> Self {
        let is_wildcard = socket.local_addr().is_ok_and(|it| it.ip().is_unspecified());
        let batched = |state| Self::Batched { state, is_wildcard };
        UdpSocketState::new(socket.into()).map(batched).unwrap_or_else(|error| {
            log::debug!(
                "the system refuses QUIC's socket options, so datagrams are plain: {error}"
            );
            Self::Plain
        })
    }

    /// Fails only with `WouldBlock`. Any other error counts as a lost packet.
    pub(super) fn send(&self, socket: &UdpSocket, transmit: &Transmit<'_>) -> io::Result<()> {
        let Transmit { destination, contents, segment_size, src_ip, .. } = *transmit;
        let sent = match self {
            Self::Batched { state, is_wildcard } => {
                // Set an IPv4 source ourselves if there is no GSO, as on macOS. On Windows, `send_from` returns `None`.
                if *is_wildcard
                    && state.max_gso_segments() == 1
                    && segment_size.is_none()
                    && let Some(IpAddr::V4(source)) = src_ip.map(|it| it.to_canonical())
                    && let Some(sent) =
                        system::send_from(&SockRef::from(socket), source, destination, contents)
                {
                    sent
                } else {
                    return state.send(socket.into(), transmit);
                }
            }
            Self::Plain => socket.send_to(contents, destination),
        };
        match sent {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns how many buffers were filled, and whether more datagrams may be waiting.
    pub(super) fn receive(
        &self,
        socket: &UdpSocket,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> io::Result<(usize, bool)> {
        if let Self::Batched { state, .. } = self {
            // Read through `try_io`, because on Windows mio has to see the `WouldBlock`, or it never reports the socket
            // again.
            let count = socket.try_io(|| state.recv(socket.into(), buffers, metas))?;
            let may_have_more = system::READS_UNTIL_BLOCKED || count == buffers.len();
            return Ok((count, may_have_more));
        }
        let (len, addr) = socket.recv_from(&mut buffers[0])?;
        metas[0] = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
        let may_have_more = true;
        Ok((1, may_have_more))
    }

    /// Returns how many datagrams one call may send (GSO), and how many may arrive in one buffer (GRO).
    pub(super) fn segments_max(&self) -> (usize, usize) {
        match self {
            Self::Batched { state, .. } => (state.max_gso_segments(), state.gro_segments()),
            Self::Plain => (1, 1),
        }
    }

    pub(super) fn may_fragment(&self) -> bool {
        match self {
            Self::Batched { state, .. } => state.may_fragment(),
            Self::Plain => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_datagrams_arrive_one_at_a_time() {
        let bind = || UdpSocket::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let (sender, receiver) = (bind(), bind());
        let destination = receiver.local_addr().unwrap();
        for contents in [&b"one"[..], b"other"] {
            let transmit =
                Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
            Datagrams::Plain.send(&sender, &transmit).unwrap();
        }
        let (mut bytes, mut metas) = ([0; 16], [RecvMeta::default(); 2]);
        for expected in [&b"one"[..], b"other"] {
            let received = std::iter::repeat_with(|| {
                Datagrams::Plain.receive(&receiver, &mut [IoSliceMut::new(&mut bytes)], &mut metas)
            });
            assert_eq!(received.take(1_000_000).find_map(Result::ok), Some((1, true)));
            assert_eq!(
                (&bytes[..metas[0].len], metas[0].addr),
                (expected, sender.local_addr().unwrap())
            );
        }
    }
}
