//! Keeps dials to machines that are off from filling the socket that the live links use.
//!
//! Linux holds a packet to such a machine for 3 s, while it waits for an ARP reply, and counts it against the socket's
//! send buffer meanwhile. With QUIC's retransmissions, 30 dials fill a buffer of the usual size, and nothing else can
//! be sent. So all dials share a budget of *unsent* packets: those of the last 3 s, to addresses that have not
//! answered.
//!
//! A dial waits for its turn to send its first packet. The socket drops its further packets while the budget is short,
//! because a first packet to another address is more likely to find a peer. An *expected* address, one that was
//! recently linked or announced, goes first and has a share of its own.
//!
//! A measurement's heartbeats to silent peers (`heartbeats.rs`) are held in the same way, and draw on the same budget.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use event_listener::Event;
use futures_lite::future;

use super::driver::Alarm;
use super::emulation::canonical_address;
use crate::lock::Mutex;

/// How long the kernel may hold a packet: three ARP requests, one second apart, and a margin.
const HELD_TIME: Duration = Duration::from_millis(3_200);

/// What Linux counts for a dial's packet of 1,200 bytes.
const PACKET_COST_BYTES: usize = 2_304;

/// The dials' share of the send buffer. With the usual buffer, 55 addresses get a turn every `HELD_TIME`.
const BUFFER_PERCENT: usize = 40;

/// The smallest budget in packets, however small the buffer is.
const PACKETS_MIN: usize = 16;

/// How long after its turn a dial may still send packets. That exceeds its longest timeout.
const DIAL_LIFETIME: Duration = Duration::from_secs(30);

/// Dials that begin to wait within this time get their turns in random order. Machines that share a long list of peers
/// then try different parts of it first.
const SHUFFLE_TIME: Duration = Duration::from_secs(1);

/// Heartbeats that were not sent when they were due may be made up for within this time. Their sender wakes less often than
/// a large buffer lets it send.
const HEARTBEAT_SLACK: Duration = Duration::from_millis(50);

/// A node's budget, which its dial tasks and its socket share.
#[derive(Debug)]
pub(super) struct DialBudget {
    ledger: Mutex<Ledger>,
    /// Notified when a waiting dial may have its turn sooner than it thought.
    freed: Event,
}

#[derive(Debug)]
struct Ledger {
    packets_max: usize,
    /// When each unsent packet was handed to the socket, oldest first, and its address.
    packets: VecDeque<(Instant, SocketAddr)>,
    waiting: BTreeSet<Ticket>,
    /// The dials that have had their turn and no answer.
    dials: HashMap<SocketAddr, Dial>,
    /// When the next heartbeat to a silent peer may be sent.
    heartbeat_due_at: Option<Instant>,
}

/// A dial's place in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket {
    is_unexpected: bool,
    rank: Instant,
    address: SocketAddr,
}

#[derive(Debug)]
struct Dial {
    began_at: Instant,
    is_unexpected: bool,
    /// Whether the packet that its turn has paid for is still to come.
    is_prepaid: bool,
}

/// Gives up a place in the queue when it is dropped.
struct Waiting<'a>(&'a DialBudget, Ticket);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.0.ledger.lock().waiting.remove(&self.1) {
            self.0.freed.notify(usize::MAX);
        }
    }
}

/// Whether a datagram begins with a QUIC Initial packet (RFC 9000, section 17.2.2). The second bit is not checked,
/// because peers may vary it (RFC 9287).
#[inline]
pub(super) fn is_initial(datagram: &[u8]) -> bool {
    matches!(datagram, [first, 0, 0, 0, 1, ..] if first & 0xb0 == 0x80)
}

impl DialBudget {
    pub(super) fn new(send_buffer_bytes: usize) -> Self {
        Self { ledger: Mutex::new(Ledger::new(send_buffer_bytes)), freed: Event::new() }
    }

    /// Waits until a dial to `address` may send its first packet. Loopback needs no ARP, and so no turn.
    pub(super) async fn turn(&self, address: SocketAddr, is_expected: bool) {
        let address = canonical_address(address);
        if address.ip().is_loopback() {
            return;
        }
        let rank = Instant::now() + SHUFFLE_TIME.mul_f64(fastrand::f64());
        let waiting = Waiting(self, Ticket { is_unexpected: !is_expected, rank, address });
        loop {
            let freed = self.freed.listen();
            let Err(retry_at) = self.ledger.lock().take_turn(waiting.1, Instant::now()) else {
                return;
            };
            future::or(freed, Alarm::new(retry_at)).await;
        }
    }

    /// Decides whether the socket sends an Initial packet to `address`.
    pub(super) fn admits(&self, address: SocketAddr) -> bool {
        self.ledger.lock().admits(canonical_address(address), Instant::now())
    }

    /// Decides whether a heartbeat is sent to a silent peer at `address`.
    pub(super) fn admits_heartbeat(&self, address: SocketAddr) -> bool {
        let address = canonical_address(address);
        address.ip().is_loopback() || self.ledger.lock().admits_heartbeat(address, Instant::now())
    }

    /// Records that an Initial packet has come from `address`, so the kernel holds no packets for it.
    pub(super) fn on_answer(&self, address: SocketAddr) {
        if self.ledger.lock().refund(canonical_address(address)) {
            self.freed.notify(usize::MAX);
        }
    }
}

impl Ledger {
    fn new(send_buffer_bytes: usize) -> Self {
        let packets_max = send_buffer_bytes / 100 * BUFFER_PERCENT / PACKET_COST_BYTES;
        Self {
            packets_max: packets_max.max(PACKETS_MIN),
            packets: VecDeque::new(),
            waiting: BTreeSet::new(),
            dials: HashMap::new(),
            heartbeat_due_at: None,
        }
    }

    /// Returns how many more packets fit into so many quarters of the budget.
    fn room(&mut self, quarters: usize, now: Instant) -> usize {
        while self.packets.pop_front_if(|(at, _)| *at + HELD_TIME <= now).is_some() {}
        (self.packets_max * quarters / 4).saturating_sub(self.packets.len())
    }

    /// Begins a dial, or queues it and returns when to try again.
    fn take_turn(&mut self, ticket: Ticket, now: Instant) -> Result<(), Instant> {
        let Ticket { is_unexpected, address, .. } = ticket;
        let room = self.room(if is_unexpected { 3 } else { 4 }, now);
        if self.waiting.range(..ticket).take(room).count() == room {
            self.waiting.insert(ticket);
            return Err(self.packets.front().map_or(now, |(at, _)| *at) + HELD_TIME);
        }
        self.waiting.remove(&ticket);
        self.packets.push_back((now, address));
        self.dials.retain(|_, dial| now < dial.began_at + DIAL_LIFETIME);
        self.dials.insert(address, Dial { began_at: now, is_unexpected, is_prepaid: true });
        Ok(())
    }

    fn admits(&mut self, address: SocketAddr, now: Instant) -> bool {
        let Some(dial) = self.dials.get_mut(&address) else { return true };
        if std::mem::take(&mut dial.is_prepaid) {
            return true;
        }
        let is_unexpected = dial.is_unexpected;
        // A repeat never takes the place of a waiting dial.
        let is_admitted =
            self.waiting.is_empty() && self.room(if is_unexpected { 2 } else { 4 }, now) > 0;
        self.packets.extend(is_admitted.then_some((now, address)));
        is_admitted
    }

    /// Heartbeats get at most half of the budget, and never the place of a waiting dial. They are spaced evenly, because
    /// the gap between two is the error of an outage's end.
    fn admits_heartbeat(&mut self, address: SocketAddr, now: Instant) -> bool {
        let due_at = self.heartbeat_due_at.unwrap_or(now);
        if now < due_at || !self.waiting.is_empty() || self.room(4, now) == 0 {
            return false;
        }
        let gap = HELD_TIME.div_f64((self.packets_max / 2) as f64);
        self.heartbeat_due_at = Some(now - (now - due_at).min(HEARTBEAT_SLACK) + gap);
        self.packets.push_back((now, address));
        true
    }

    /// Ends the dial of an address that has answered. Returns whether there was one.
    fn refund(&mut self, address: SocketAddr) -> bool {
        let was_dialled = self.dials.remove(&address).is_some();
        if was_dialled {
            self.packets.retain(|(_, to)| *to != address);
        }
        was_dialled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What Linux grants with `net.core.wmem_max` at 208 KiB.
    const BUFFER_BYTES: usize = 2 * 212_992;
    const STEP: Duration = Duration::from_millis(50);

    fn ticket(number: u16, is_unexpected: bool, rank: Instant) -> Ticket {
        Ticket { is_unexpected, rank, address: ([10, 0, 0, 1], number).into() }
    }

    /// Each dead address sends a packet at every step of a dial, and dials again after 2.5 s. A model of the kernel
    /// holds every packet for 3 s.
    #[test]
    fn dead_addresses_leave_most_of_the_buffer_and_all_get_turns() {
        for count in [1, 30, 100, 1_000] {
            let (mut ledger, start) = (Ledger::new(BUFFER_BYTES), Instant::now());
            let mut dials = Vec::from_iter((0..count).map(|it| (ticket(it, true, start), None)));
            let (mut held, mut turns) = (Vec::new(), vec![0; count.into()]);
            let waves = u32::from(count).div_ceil(55) + 1;
            for now in (0..70 * waves).map(|step| start + step * STEP) {
                held.retain(|at| now < *at + Duration::from_secs(3));
                for ((ticket, began_at), turns) in dials.iter_mut().zip(&mut turns) {
                    if began_at.take_if(|at| now >= *at + 50 * STEP).is_some() {
                        ticket.rank = now;
                    }
                    if began_at.is_none() && ledger.take_turn(*ticket, now).is_ok() {
                        (*began_at, *turns) = (Some(now), *turns + 1);
                    }
                    held.extend(
                        began_at.filter(|_| ledger.admits(ticket.address, now)).map(|_| now),
                    );
                }
                assert!(
                    held.len() * PACKET_COST_BYTES < BUFFER_BYTES / 3,
                    "{count}: {}",
                    held.len()
                );
                let expected = ticket(u16::MAX, false, now);
                assert_eq!(ledger.take_turn(expected, now), Ok(()), "a known peer never waits");
                assert!(ledger.admits(expected.address, now));
                assert!(ledger.refund(expected.address));
            }
            assert!(turns.iter().all(|it| *it > 0), "{count}: {turns:?}");
        }
    }

    /// Forty linked machines are switched off together, and their dials repeat at every step.
    #[test]
    fn repeats_to_expected_addresses_do_not_starve_a_new_one() {
        let (mut ledger, start) = (Ledger::new(BUFFER_BYTES), Instant::now());
        let lost = Vec::from_iter((0..40).map(|it| ticket(it, false, start)));
        assert!(lost.iter().all(|it| ledger.take_turn(*it, start).is_ok()));
        let gets_turn = (0..70).map(|step| start + step * STEP).any(|now| {
            lost.iter().chain(&lost).for_each(|it| _ = ledger.admits(it.address, now));
            ledger.take_turn(ticket(99, true, start), now).is_ok()
        });
        assert!(gets_turn);
    }

    /// Each silent peer asks for a heartbeat at every step.
    #[test]
    fn heartbeats_are_spaced_evenly_and_leave_room_for_dials() {
        for silent_count in [1, 4, 100] {
            let (mut ledger, start) = (Ledger::new(BUFFER_BYTES), Instant::now());
            let mut sent_at = start;
            for now in (0..200).map(|step| start + step * STEP) {
                for peer in 0..silent_count {
                    if ledger.admits_heartbeat(ticket(peer, false, now).address, now) {
                        sent_at = now;
                    }
                }
                assert!(now - sent_at <= 2 * STEP, "{silent_count}");
                assert!(ledger.packets.len() <= ledger.packets_max / 2 + 2, "{silent_count}");
                let dial = ticket(u16::MAX, true, now);
                assert!(ledger.take_turn(dial, now).is_ok() && ledger.refund(dial.address));
            }
        }
    }

    #[test]
    fn an_answer_frees_its_packets_and_lifts_the_limit() {
        let (mut ledger, now) = (Ledger::new(BUFFER_BYTES), Instant::now());
        let first_refused = (0..).find(|it| ledger.take_turn(ticket(*it, true, now), now).is_err());
        let (waiting, answering) =
            (ticket(first_refused.unwrap(), true, now), ticket(0, true, now));
        assert_eq!([(); 2].map(|()| ledger.admits(answering.address, now)), [true, false]);
        assert!(ledger.refund(answering.address) && ledger.admits(answering.address, now));
        assert_eq!(ledger.take_turn(waiting, now), Ok(()));
    }
}
