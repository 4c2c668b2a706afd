//! A bounded queue of UDP packets that are released at their due time. It implements the latency of an injected fault.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};

use crate::net::driver::Alarm;

/// The memory that one queue may use: about a link's whole send window. Further packets are dropped.
const QUEUE_BYTES_MAX: usize = 32 << 20;

/// One UDP packet, in either direction.
pub(in crate::net) struct Packet {
    remote: SocketAddr,
    local: Option<IpAddr>,
    ecn: Option<EcnCodepoint>,
    pub(in crate::net) bytes: Box<[u8]>,
}

impl Packet {
    /// Copies `bytes`, one packet of `batch`, with the batch's addresses.
    pub(in crate::net) fn outgoing(batch: &Transmit<'_>, bytes: &[u8]) -> Self {
        Self { remote: batch.destination, local: batch.src_ip, ecn: batch.ecn, bytes: bytes.into() }
    }

    pub(super) fn incoming(batch: &RecvMeta, bytes: &[u8]) -> Self {
        Self { remote: batch.addr, local: batch.dst_ip, ecn: batch.ecn, bytes: bytes.into() }
    }

    /// Returns the packet in the form that a socket sends.
    pub(in crate::net) fn transmit(&self) -> Transmit<'_> {
        Transmit {
            destination: self.remote,
            ecn: self.ecn,
            contents: &self.bytes,
            segment_size: None,
            src_ip: self.local,
        }
    }

    /// Copies the packet to `buffer`, as a socket would.
    pub(super) fn receive_into(&self, buffer: &mut [u8]) -> RecvMeta {
        let len = self.bytes.len().min(buffer.len());
        buffer[..len].copy_from_slice(&self.bytes[..len]);
        RecvMeta { addr: self.remote, len, stride: len, ecn: self.ecn, dst_ip: self.local }
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.len()
    }
}

/// The delayed packets of one direction. Only one task may poll the queue.
#[derive(Default)]
pub(super) struct DelayQueue {
    /// Keyed by due time and sequence number, so that packets with equal due times keep their order.
    packets: BTreeMap<(Instant, u64), Packet>,
    last_sequence: u64,
    /// The memory that the packets use.
    bytes: usize,
    alarm: Option<Alarm>,
    consumer_waker: Option<Waker>,
    is_closed: bool,
}

impl DelayQueue {
    pub(super) fn push(&mut self, due: Instant, packet: Packet) {
        if self.bytes + packet.memory_bytes() > QUEUE_BYTES_MAX {
            return;
        }
        // If this packet becomes the first, the consumer has to set an earlier alarm.
        if self.packets.first_key_value().is_none_or(|((first, _), _)| due < *first) {
            self.wake_consumer();
        }
        self.bytes += packet.memory_bytes();
        self.last_sequence += 1;
        self.packets.insert((due, self.last_sequence), packet);
    }

    /// Gives each packet the due time that `new_due` returns for its old due time and its remote address. `None` drops
    /// the packet.
    pub(super) fn reschedule(&mut self, new_due: impl Fn(Instant, SocketAddr) -> Option<Instant>) {
        self.bytes = 0;
        for ((due, _), packet) in std::mem::take(&mut self.packets) {
            if let Some(due) = new_due(due, packet.remote) {
                self.push(due, packet);
            }
        }
    }

    /// Removes and returns the first packet once it is due. Returns `None` if the queue is closed.
    pub(super) fn poll_pop(&mut self, cx: &mut Context<'_>) -> Poll<Option<Packet>> {
        if self.is_closed {
            return Poll::Ready(None);
        }
        self.consumer_waker = Some(cx.waker().clone());
        let Some(first) = self.packets.first_entry() else { return Poll::Pending };
        let (due, _) = *first.key();
        let alarm = self.alarm.get_or_insert_with(|| Alarm::new(due));
        alarm.set_deadline(due);
        ready!(Pin::new(alarm).poll(cx));
        let packet = first.remove();
        self.bytes -= packet.memory_bytes();
        Poll::Ready(Some(packet))
    }

    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.wake_consumer();
    }

    fn wake_consumer(&mut self) {
        if let Some(consumer) = self.consumer_waker.take() {
            consumer.wake();
        }
    }
}
