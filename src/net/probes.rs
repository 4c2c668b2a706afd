//! Asks a linked peer for an echo beside QUIC, which shows whether a path carries packets of some size, and how fast.
//!
//! A probe's body is a nonce and any padding. The peer returns all of it the way that it came.

use std::collections::HashMap;

use async_std::channel::{self, Receiver, Sender};

use super::sideband::{Kind, Packet};
use crate::lock::Mutex;
use crate::protocol::id::NodeId;

const NONCE_BYTES: usize = 8;

/// The probes of one link.
pub(super) struct Probes {
    me: NodeId,
    /// Those that await their echo, by nonce.
    pending: Mutex<HashMap<[u8; NONCE_BYTES], Sender<()>>>,
}

/// A probe, which may be sent several times. Dropping it withdraws it.
pub(super) struct Probe<'a> {
    probes: &'a Probes,
    body: Vec<u8>,
    echo: Receiver<()>,
}

impl Probes {
    pub(super) fn new(me: NodeId) -> Self {
        Self { me, pending: Mutex::default() }
    }

    /// Creates a probe whose body has at least `bytes`.
    pub(super) fn open(&self, bytes: usize) -> Probe<'_> {
        let (nonce, (sender, echo)) = (fastrand::u64(..).to_be_bytes(), channel::bounded(1));
        self.pending.lock().insert(nonce, sender);
        let mut body = nonce.to_vec();
        body.resize(bytes.max(NONCE_BYTES), 0);
        Probe { probes: self, body, echo }
    }

    /// Takes in a packet that the peer has sealed, and returns the echo if it is a probe.
    pub(super) fn receive<'a>(&self, packet: Packet<'a>) -> Option<Packet<'a>> {
        if packet.kind == Kind::Echo {
            self.close(packet.body);
        }
        (packet.kind == Kind::Probe).then_some(Packet { kind: Kind::Echo, node: self.me, ..packet })
    }

    /// Closing the channel wakes the prober.
    fn close(&self, body: &[u8]) {
        if let Some(nonce) = body.first_chunk::<NONCE_BYTES>() {
            self.pending.lock().remove(nonce);
        }
    }
}

impl Probe<'_> {
    pub(super) fn packet(&self) -> Packet<'_> {
        Packet { kind: Kind::Probe, node: self.probes.me, body: &self.body }
    }

    pub(super) async fn echoed(&self) {
        self.echo.recv().await.ok();
    }
}

impl Drop for Probe<'_> {
    fn drop(&mut self) {
        self.probes.close(&self.body);
    }
}
