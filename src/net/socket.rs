//! The UDP socket and the runtime that quinn runs on.
//!
//! This socket replaces quinn's own socket for async-std. Under QUIC, it adds:
//! - an emulated network ([`Emulation`]), and injected link faults (`faults.rs`), which drop or delay packets;
//! - *tunnels*, which carry a connection's packets through another member (`tunnels.rs`);
//! - the *sideband*, non-QUIC packets that share the port (`sideband.rs`);
//! - a limit on the packets of unanswered dials (`dial_budget.rs`).
//!
//! Without emulation it is also faster than quinn's socket:
//! - it sends at once, and pauses briefly only after the kernel has refused a packet;
//! - it waits for readability only after a read that did not fill all buffers;
//! - the socket, the timers and all QUIC tasks run on a dedicated thread (`driver.rs`), which needs far fewer system
//!   calls than the executor.
//!
//! Invariants: segmentation offload (GSO), receive offload (GRO) and congestion marks (ECN) work as quinn-udp provides
//! them. A socket error never closes the endpoint, since UDP may lose any packet anyway.
//!
//! A node has only one QUIC socket.

use std::fmt;
use std::future::{Future, poll_fn};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, UdpPoller};

use super::datagrams::Datagrams;
use super::dial_budget::{DialBudget, is_initial};
use super::driver::{self, Alarm, Readiness};
use super::emulation::Emulation;
use super::faults::Faults;
use super::sideband::{Addresses, Inbox};
use super::tuning::LOOPBACK_PACKET_BYTES;
use super::tunnels::{Tunnels, alias_of};
use crate::task;

/// The requested size of the kernel's send and receive buffers; the kernel may grant less. It is 2 ms at 10 Gbit/s, so
/// that a burst to many peers is not dropped on this machine.
const KERNEL_BUFFER_BYTES: usize = 2 << 20;

/// The most bytes that the kernel coalesces into one buffer (GRO). quinn allocates many receive buffers, each with room
/// for `max_receive_segments` packets of the maximum size. So `max_receive_segments` is capped to the packets that fill
/// this size. Otherwise the buffers would total 13 MB, which gradually becomes resident.
const COALESCED_BYTES_MAX: usize = 64 << 10;

/// How long sending pauses after the kernel has refused a packet.
pub(super) const BUFFER_FULL_PAUSE: Duration = Duration::from_millis(1);

/// A socket's traffic counters. Bytes are UDP payload: add 28 bytes per datagram for IP and UDP.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    sent_datagrams: AtomicU64,
    sent_bytes: AtomicU64,
    received_datagrams: AtomicU64,
    received_bytes: AtomicU64,
}

/// A count of datagrams and of their bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatagramCount {
    /// UDP packets.
    pub datagrams: u64,
    /// Their payload; add 28 bytes each for IP and UDP.
    pub bytes: u64,
}

impl Traffic {
    /// Returns the totals sent, including packets that an emulated network or an injected fault then dropped.
    pub(super) fn sent(&self) -> DatagramCount {
        DatagramCount {
            datagrams: self.sent_datagrams.load(Ordering::Relaxed),
            bytes: self.sent_bytes.load(Ordering::Relaxed),
        }
    }

    /// Returns the totals received.
    pub(super) fn received(&self) -> DatagramCount {
        DatagramCount {
            datagrams: self.received_datagrams.load(Ordering::Relaxed),
            bytes: self.received_bytes.load(Ordering::Relaxed),
        }
    }

    fn count_sent(&self, transmit: &Transmit<'_>) {
        let bytes = transmit.contents.len();
        let datagrams = transmit.segment_size.map_or(1, |size| bytes.div_ceil(size.max(1)));
        self.sent_datagrams.fetch_add(datagrams as u64, Ordering::Relaxed);
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn count_received(&self, metas: &[RecvMeta]) {
        let (datagrams, bytes) = metas.iter().fold((0, 0), |(datagrams, bytes), meta| {
            (datagrams + meta.len.div_ceil(meta.stride.max(1)) as u64, bytes + meta.len as u64)
        });
        self.received_datagrams.fetch_add(datagrams, Ordering::Relaxed);
        self.received_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// A UDP socket for quinn, with or without an emulated network behind it.
pub(super) struct Socket {
    io: mio::net::UdpSocket,
    readiness: Arc<Readiness>,
    syscalls: Datagrams,
    emulation: Option<Emulation>,
    faults: Option<Arc<Faults>>,
    traffic: Arc<Traffic>,
    pub(super) tunnels: Arc<Tunnels>,
    pub(super) sideband_inbox: Inbox,
    pub(super) dial_budget: Arc<DialBudget>,
    is_ipv6: bool,
    /// Whether the kernel refused the last packet, so that sending must pause.
    is_buffer_full: AtomicBool,
}

impl Socket {
    /// Wraps a bound socket. With an emulation or faults, also spawns the tasks that send delayed packets.
    ///
    /// # Errors
    /// When the socket cannot be registered with the event loop.
    pub(super) fn new(
        socket: UdpSocket,
        emulation: Option<Emulation>,
        faults: Option<Arc<Faults>>,
        traffic: Arc<Traffic>,
    ) -> io::Result<Arc<Self>> {
        let (datagrams, options) =
            (Datagrams::for_socket(&socket), socket2::SockRef::from(&socket));
        // Best effort: without the larger buffers bursts may be lost and are then sent again.
        for result in [
            options.set_recv_buffer_size(KERNEL_BUFFER_BYTES),
            options.set_send_buffer_size(KERNEL_BUFFER_BYTES),
        ] {
            if let Err(error) = result {
                log::debug!("the kernel keeps its own buffer size: {error}");
            }
        }
        let dial_budget =
            DialBudget::new(options.send_buffer_size().unwrap_or(KERNEL_BUFFER_BYTES));
        socket.set_nonblocking(true)?;
        let mut io = mio::net::UdpSocket::from_std(socket);
        let socket = Arc::new(Self {
            readiness: Readiness::register(&mut io)?,
            tunnels: Arc::default(),
            sideband_inbox: Inbox::new(),
            dial_budget: Arc::new(dial_budget),
            is_ipv6: io.local_addr()?.is_ipv6(),
            io,
            syscalls: datagrams,
            emulation,
            faults,
            traffic,
            is_buffer_full: AtomicBool::new(false),
        });
        if let Some(emulation) = &socket.emulation {
            task::spawn(emulation.delivery_task(Arc::downgrade(&socket)));
        }
        if let Some(faults) = socket.faults.clone() {
            driver::spawn(Self::send_delayed(Arc::downgrade(&socket), faults));
        }
        Ok(socket)
    }

    /// Sends the packets that a link fault has delayed, for as long as the socket lives.
    async fn send_delayed(socket: Weak<Self>, faults: Arc<Faults>) {
        while let Some(packet) = poll_fn(|cx| faults.poll_outgoing(cx)).await {
            let Some(socket) = socket.upgrade() else { return };
            while socket.send_emulated(&packet.transmit()).is_err() {
                pause(BUFFER_FULL_PAUSE).await;
            }
        }
    }

    /// Sends a sideband packet, bypassing quinn. It may be lost.
    pub(super) fn send_sideband(&self, to: Addresses, contents: &[u8]) {
        let destination = match to.remote {
            SocketAddr::V4(address) if self.is_ipv6 => {
                (address.ip().to_ipv6_mapped(), address.port()).into()
            }
            other => other,
        };
        let transmit =
            Transmit { destination, ecn: None, contents, segment_size: None, src_ip: to.local };
        self.try_send(&transmit).ok();
    }

    /// Sends through the emulated network, if there is one. Fails as [`Self::send_now`] does.
    fn send_emulated(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(emulation) = &self.emulation else { return self.send_now(transmit) };
        emulation.send(transmit, |packet| self.send_now(packet));
        Ok(())
    }

    /// Hands a packet to the kernel now.
    ///
    /// # Errors
    /// Only [`io::ErrorKind::WouldBlock`], when the kernel's buffer is full.
    pub(super) fn send_now(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.syscalls.send(&self.io, transmit)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Some(emulation) = &self.emulation {
            emulation.wake_delivery_task();
        }
        if let Some(faults) = &self.faults {
            faults.close();
        }
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").field("io", &self.io).finish_non_exhaustive()
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, pause_timer: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // An alias is the made-up address of a tunnel. Its packets go to the relay, not to the kernel.
        if alias_of(transmit.destination).is_some() {
            self.tunnels.send(transmit);
            return Ok(());
        }
        // To QUIC, a packet that the budget refuses is lost.
        if is_initial(transmit.contents) && !self.dial_budget.admits(transmit.destination) {
            return Ok(());
        }
        let result = match &self.faults {
            Some(faults) if faults.intercept_outgoing(transmit) => Ok(()),
            _ => self.send_emulated(transmit),
        };
        match &result {
            Ok(()) => self.traffic.count_sent(transmit),
            Err(_) => self.is_buffer_full.store(true, Ordering::Relaxed),
        }
        result
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        // There are three sources, in this order: tunnels, packets that a fault has delayed, and the kernel.
        if let count @ 1.. = self.tunnels.receive(cx, self.is_ipv6, bufs, metas) {
            return Poll::Ready(Ok(count));
        }
        if let Some(faults) = &self.faults
            && let count @ 1.. = faults.release_incoming(cx, bufs, metas)
        {
            self.sideband_inbox.extract(bufs, &mut metas[..count]);
            return Poll::Ready(Ok(count));
        }
        loop {
            ready!(self.readiness.poll(cx));
            self.readiness.clear_readable();
            match self.syscalls.receive(&self.io, bufs, metas) {
                Ok((count, has_more)) => {
                    if has_more {
                        self.readiness.set_readable();
                    }
                    let metas = metas.get_mut(..count).unwrap_or_default();
                    self.traffic.count_received(metas);
                    for (meta, datagram) in metas.iter().zip(&*bufs) {
                        if is_initial(datagram) {
                            self.dial_budget.on_answer(meta.addr);
                        }
                    }
                    if let Some(faults) = &self.faults {
                        faults.intercept_incoming(bufs, metas);
                    }
                    self.sideband_inbox.extract(bufs, metas);
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => {
                    log::debug!("receiving failed and will be tried again: {error}");
                    self.readiness.set_readable();
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        let (send_segments, _) = self.syscalls.segments_max();
        send_segments
    }

    fn max_receive_segments(&self) -> usize {
        let (_, receive_segments) = self.syscalls.segments_max();
        let packet_bytes_max = usize::from(LOOPBACK_PACKET_BYTES);
        receive_segments.min(COALESCED_BYTES_MAX.div_ceil(packet_bytes_max))
    }

    fn may_fragment(&self) -> bool {
        self.syscalls.may_fragment()
    }
}

/// Makes one connection wait after the kernel has refused a packet.
///
/// It waits for a fixed time rather than for a writability event, because a UDP socket with write interest wakes the
/// poll for every packet sent. The pause costs no throughput, because in 1 ms the kernel sends far less than it
/// buffers.
#[derive(Debug)]
struct Poller {
    socket: Arc<Socket>,
    pause_timer: Option<Alarm>,
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.pause_timer.is_none() && !self.socket.is_buffer_full.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let pause_timer =
            self.pause_timer.get_or_insert_with(|| Alarm::new(Instant::now() + BUFFER_FULL_PAUSE));
        ready!(Future::poll(Pin::new(pause_timer), cx));
        self.pause_timer = None;
        self.socket.is_buffer_full.store(false, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

/// Implements quinn's `Runtime` on the QUIC thread of `driver`.
#[derive(Debug)]
pub(super) struct DriverRuntime;

impl Runtime for DriverRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Alarm::new(deadline))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        // quinn's tasks only move bytes, so any thread may run them.
        driver::spawn_task(future, driver::Portable::Always);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Socket::new(socket, None, None, Arc::new(Traffic::default()))?)
    }
}

impl AsyncTimer for Alarm {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.set_deadline(deadline);
    }

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Future::poll(self, cx)
    }
}

/// Sleeps for `duration`. Not meant for hot paths.
pub(super) async fn pause(duration: Duration) {
    Alarm::new(Instant::now() + duration).await;
}
