//! Emulates a slow or lossy network between quinn and the real UDP socket. A *profile* describes that network: the
//! latency, loss and bandwidth between numbered nodes, and a schedule of partitions.
//!
//! In this file a *link* is the emulated path from this node to one address. For each UDP packet that quinn sends,
//! [`LinkState::fate`](crate::protocol::profile::LinkState::fate), which the simulator also uses, decides whether the
//! link drops, delays or duplicates it. A delayed packet is handed to the kernel when it is due. Emulation runs at the
//! sender, so a node needs to know only its own number in the profile and the number of the node at each address.
//!
//! Invariants:
//! - Each UDP packet gets its own random decision. A batch that the kernel would split (GSO) is split first.
//! - Delayed packets use bounded memory ([`DELAYED_BYTES_MAX`]). Further packets are dropped and counted, as by a
//!   switch whose buffer is full.
//! - Packets that are due at the same time leave in the order in which they were sent.
//! - Without a profile, or with one that has no effect, packets bypass this module.
//!
//! Timers fire about 50 to 100 µs late. Packets are released [`TIMER_LEAD`] early to compensate, so that the mean delay
//! is right and links of 1 ms can be emulated. [`Emulation::delays`] shows the remaining error.
//!
//! Not implemented: emulation at the receiver, and a medium shared by several processes.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use async_io::Timer;
use quinn::udp::Transmit;

use super::NetError;
use super::faults::delay::Packet;
use super::socket::{BUFFER_FULL_PAUSE, Socket, pause};
use crate::lock::Mutex;
use crate::protocol::profile::{DropReason, Fate, LinkState, Profile, SharedBottlenecks};
use crate::text;

/// The maximum total size of one node's delayed packets: 0.5 s at 1 Gbit/s.
const DELAYED_BYTES_MAX: usize = 64 << 20;
/// The maximum number of addresses with their own link state, and of addresses with a node number. Further addresses
/// share one link state.
const LINKS_MAX: usize = 4096;
/// The size limit of a profile's file: enough for a generated profile with the maximum number of tables and addresses.
const PROFILE_BYTES_MAX: u64 = 4 << 20;
/// How early packets are released, to compensate for timers that fire late.
const TIMER_LEAD: Duration = Duration::from_micros(60);
/// For how many packets the planned and the actual delay are recorded: enough for a steady median.
const DELAY_SAMPLES_MAX: usize = 1_000;

/// One node's emulated network. Clones share the same state.
#[derive(Clone)]
pub struct Emulation(Arc<Shared>);

/// The counters of one node's emulated links, in UDP packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EmulationCount {
    /// All packets submitted to a link.
    pub offered: u64,
    /// Dropped by random loss.
    pub lost: u64,
    /// Dropped by a partition.
    pub cut: u64,
    /// Dropped because a bandwidth-limited link's queue, the emulation's buffer or the kernel's send buffer was full.
    pub queue_full: u64,
    /// Delivered a second time.
    pub duplicated: u64,
}

struct Shared {
    profile: Profile,
    /// The time origin of `State::uplink`.
    created_at: Instant,
    state: Mutex<State>,
}

/// The bottlenecks that the emulated nodes of one process may share: a common medium such as Wi-Fi, and each receiver's
/// downlink.
struct Medium {
    /// The time origin of the bottlenecks' rate limiters.
    started_at: Instant,
    bottlenecks: Mutex<SharedBottlenecks>,
}

struct State {
    /// The rate limiter for everything that this node sends, if the profile has one.
    uplink: Option<LinkState>,
    medium: Arc<Medium>,
    /// The time origin of the profile's partition schedule.
    schedule_start: Instant,
    /// This node's number in the profile.
    own_number: usize,
    rng: fastrand::Rng,
    /// The number in the profile of the node at each known address.
    node_numbers: HashMap<SocketAddr, usize>,
    links: HashMap<SocketAddr, LinkState>,
    /// The link state shared by all addresses beyond [`LINKS_MAX`].
    overflow_link: LinkState,
    /// Delayed packets, keyed by due time and sequence number, each with the time at which it was sent.
    delayed: BTreeMap<(Instant, u64), (Instant, Packet)>,
    delayed_bytes: usize,
    /// The last sequence number. It keeps packets with equal due times in order.
    last_sequence: u64,
    /// The waker of the delivery task.
    delivery_waker: Option<Waker>,
    counters: EmulationCount,
    /// The planned and the actual delay of up to `DELAY_SAMPLES_MAX` packets.
    delay_samples: Vec<(Duration, Duration)>,
}

impl Emulation {
    /// Creates the network that `profile` describes for node number `me`, with the random seed `seed`. The partition
    /// schedule starts now, unless [`begin`](Self::begin) sets another time. The profile may list the nodes' addresses;
    /// for any other address, call [`place`](Self::place).
    pub fn new(profile: Profile, me: usize, seed: u64) -> Self {
        let node_numbers =
            profile.addresses().iter().map(|(address, node)| (canonical_address(*address), *node));
        let state = State {
            uplink: profile.uplink_limiter(me),
            medium: Arc::new(Medium {
                started_at: Instant::now(),
                bottlenecks: Mutex::new(SharedBottlenecks::of(&profile)),
            }),
            schedule_start: Instant::now(),
            own_number: me,
            rng: fastrand::Rng::with_seed(seed),
            node_numbers: node_numbers.take(LINKS_MAX).collect(),
            links: HashMap::new(),
            overflow_link: LinkState::new(profile.default_link()),
            delayed: BTreeMap::new(),
            delayed_bytes: 0,
            last_sequence: 0,
            delivery_waker: None,
            counters: EmulationCount::default(),
            delay_samples: Vec::new(),
        };
        Self(Arc::new(Shared { profile, created_at: Instant::now(), state: Mutex::new(state) }))
    }

    /// Makes this node use the same shared medium and downlinks as `other`, another node's emulation, if that is given.
    pub(crate) fn sharing_medium_with(self, other: Option<&Self>) -> Self {
        if let Some(medium) = other.map(|it| it.0.state.lock().medium.clone()) {
            self.0.state.lock().medium = medium;
        }
        self
    }

    /// The profile being emulated.
    pub fn profile(&self) -> &Profile {
        &self.0.profile
    }

    /// Maps `address` to the profile's node number `node`. Unknown addresses use the default link.
    pub fn place(&self, address: SocketAddr, node: usize) {
        let address = canonical_address(address);
        let mut state = self.0.state.lock();
        if state.node_numbers.len() < LINKS_MAX || state.node_numbers.contains_key(&address) {
            state.node_numbers.insert(address, node);
            state.links.remove(&address);
        }
    }

    /// Changes this node's number in the profile. The caller should also update the other nodes' numbers with `place`.
    pub(crate) fn renumber(&self, me: usize) {
        let mut state = self.0.state.lock();
        (state.own_number, state.uplink) = (me, self.0.profile.uplink_limiter(me));
        state.links.clear();
    }

    /// Sets the time origin of the schedule by which the profile's partitions begin and end.
    pub fn begin(&self, start: Instant) {
        let mut state = self.0.state.lock();
        state.schedule_start = start;
        state.delay_samples.clear();
        // Link states hold times relative to the old origin, so start with new ones.
        state.links.clear();
        state.overflow_link = LinkState::new(self.0.profile.default_link());
    }

    /// Returns the packet counters.
    pub fn count(&self) -> EmulationCount {
        self.0.state.lock().counters
    }

    /// Returns the planned and the actual delay of the first packets that waited for a timer since
    /// [`begin`](Self::begin).
    pub(crate) fn delays(&self) -> Vec<(Duration, Duration)> {
        self.0.state.lock().delay_samples.clone()
    }

    /// The profile's latency to `address` and back.
    pub(super) fn round_trip(&self, address: SocketAddr) -> Duration {
        let (state, profile) = (self.0.state.lock(), &self.0.profile);
        match state.node_numbers.get(&canonical_address(address)) {
            Some(&node) => {
                profile.link(state.own_number, node).latency
                    + profile.link(node, state.own_number).latency
            }
            None => 2 * profile.default_link().latency,
        }
    }

    /// Applies the profile to the packets in `transmit`. Packets that are due now go to `send_now`, and the others are
    /// delayed. If `send_now` fails, the packet is dropped and counted, because a retry would repeat its random
    /// decision.
    pub(super) fn send(
        &self,
        transmit: &Transmit<'_>,
        send_now: impl Fn(&Transmit<'_>) -> io::Result<()>,
    ) {
        let now = Instant::now();
        let packet_size = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        let mut state = self.0.state.lock();
        let first_due_before = state.first_due();
        for contents in transmit.contents.chunks(packet_size) {
            state.decide_fate(&self.0, now, transmit, contents);
        }
        // The delivery task has to reset its timer only if the earliest due time has become earlier.
        let delivery_waker = match (first_due_before, state.first_due()) {
            (Some(before), Some(after)) if after >= before => None,
            (_, None) => None,
            _ => state.delivery_waker.take(),
        };
        let due = state.take_due(now);
        drop(state);
        if let Some(waker) = delivery_waker {
            waker.wake();
        }
        let refused_count =
            due.iter().filter(|packet| send_now(&packet.transmit()).is_err()).count();
        if refused_count > 0 {
            self.0.state.lock().counters.queue_full += refused_count as u64;
        }
    }

    /// Returns the delivery task, which sends each delayed packet when it is due, until the socket is dropped.
    pub(super) fn delivery_task(&self, socket: Weak<Socket>) -> impl Future<Output = ()> + use<> {
        let emulation = self.clone();
        async move {
            let mut timer = Timer::never();
            loop {
                let due = emulation.0.state.lock().take_due(Instant::now());
                let Some(socket) = socket.upgrade() else { return };
                for packet in &due {
                    while socket.send_now(&packet.transmit()).is_err() {
                        pause(BUFFER_FULL_PAUSE).await;
                    }
                }
                drop(socket);
                emulation.wait_until_due(&mut timer).await;
            }
        }
    }

    /// Wakes the delivery task, so that it notices if its socket has been dropped.
    pub(super) fn wake_delivery_task(&self) {
        let waker = self.0.state.lock().delivery_waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits until the earliest delayed packet is due, or until `send` or `wake_delivery_task` wakes the delivery task.
    async fn wait_until_due(&self, timer: &mut Timer) {
        let mut timer_deadline = None;
        let mut was_polled = false;
        poll_fn(|cx| {
            let mut state = self.0.state.lock();
            // Whoever wakes this task takes the waker, so a missing waker means that the wait is over.
            if was_polled && state.delivery_waker.is_none() {
                return Poll::Ready(());
            }
            was_polled = true;
            state.delivery_waker = Some(cx.waker().clone());
            let due = state.first_due();
            drop(state);
            let Some(due) = due else { return Poll::Pending };
            if timer_deadline != Some(due) {
                timer_deadline = Some(due);
                timer.set_at(due.checked_sub(TIMER_LEAD).unwrap_or(due));
            }
            Pin::new(&mut *timer).poll(cx).map(|_| ())
        })
        .await;
    }
}

impl State {
    /// Returns the earliest due time of the delayed packets.
    fn first_due(&self) -> Option<Instant> {
        self.delayed.keys().next().map(|(due, _)| *due)
    }

    /// Lets the link decide whether one packet is dropped, and queues it for delivery if not.
    fn decide_fate(
        &mut self,
        shared: &Shared,
        now: Instant,
        transmit: &Transmit<'_>,
        contents: &[u8],
    ) {
        let schedule_time = now.saturating_duration_since(self.schedule_start);
        let address = canonical_address(transmit.destination);
        let has_own_link = self.links.len() < LINKS_MAX || self.links.contains_key(&address);
        let node_number = self.node_numbers.get(&address).copied();
        let link = if has_own_link {
            self.links.entry(address).or_insert_with(|| {
                LinkState::new(match node_number {
                    Some(node) => shared.profile.link(self.own_number, node),
                    None => shared.profile.default_link(),
                })
            })
        } else {
            &mut self.overflow_link
        };
        self.counters.offered += 1;
        let fate = {
            let mut bottlenecks = self.medium.bottlenecks.lock();
            let [medium, downlink] =
                bottlenecks.hops(self.own_number, node_number, self.medium.started_at.elapsed());
            // Each bottleneck is a tuple: its rate limiter, the time since that limiter's time origin, and how many
            // times the packet passes through the limiter.
            let uplink =
                (self.uplink.as_mut(), now.saturating_duration_since(shared.created_at), 1);
            link.fate_via([uplink, medium, downlink], schedule_time, contents.len(), &mut self.rng)
        };
        match fate {
            Fate::Drop(DropReason::Loss) => self.counters.lost += 1,
            Fate::Drop(DropReason::Cut) => self.counters.cut += 1,
            Fate::Drop(DropReason::QueueFull) => self.counters.queue_full += 1,
            Fate::Deliver { after, again } => {
                self.enqueue(now, after, transmit, contents);
                if let Some(again) = again {
                    self.counters.duplicated += 1;
                    self.enqueue(now, again, transmit, contents);
                }
            }
        }
    }

    /// Queues a packet to be sent after `delay`, or drops it if the delayed packets have reached their memory limit.
    fn enqueue(&mut self, now: Instant, delay: Duration, transmit: &Transmit<'_>, contents: &[u8]) {
        if self.delayed_bytes + contents.len() > DELAYED_BYTES_MAX {
            self.counters.queue_full += 1;
            return;
        }
        self.delayed_bytes += contents.len();
        self.last_sequence += 1;
        self.delayed
            .insert((now + delay, self.last_sequence), (now, Packet::outgoing(transmit, contents)));
    }

    /// Removes and returns the packets that are due by `now` plus `TIMER_LEAD`, in order, and samples their delays.
    fn take_due(&mut self, now: Instant) -> Vec<Packet> {
        let mut due = Vec::new();
        while let Some(first) = self.delayed.first_entry()
            && first.key().0.saturating_duration_since(now) <= TIMER_LEAD
        {
            let ((due_at, _), (sent_at, packet)) = first.remove_entry();
            let planned_delay = due_at - sent_at;
            if self.delay_samples.len() < DELAY_SAMPLES_MAX && planned_delay > TIMER_LEAD {
                self.delay_samples.push((planned_delay, now.saturating_duration_since(sent_at)));
            }
            self.delayed_bytes -= packet.bytes.len();
            due.push(packet);
        }
        due
    }
}

impl fmt::Debug for Emulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Emulation({} around node {})",
            self.0.profile.name(),
            self.0.state.lock().own_number
        )
    }
}

/// Reads a profile: a built-in one by its name, or a file if the name ends in `.toml`.
///
/// # Errors
/// When there is no such name or file, or the file is not a valid profile. The error says what is expected.
pub fn load_profile(name_or_path: &str) -> Result<Profile, NetError> {
    if !name_or_path.to_ascii_lowercase().ends_with(".toml") {
        return Ok(Profile::builtin(name_or_path)?);
    }
    let path = text::expand_home(PathBuf::from(name_or_path));
    let read = || -> io::Result<String> {
        let bytes = text::read_bounded(std::fs::File::open(&path)?, PROFILE_BYTES_MAX)?;
        // A profile in another encoding still opens, since that affects only its comments, names and description.
        Ok(encoding_rs::UTF_8.decode(&bytes).0.into_owned())
    };
    let text = read().map_err(|source| NetError::ProfileFile { path: path.clone(), source })?;
    Ok(Profile::parse(name_or_path, &text)?)
}

/// Converts an IPv4-mapped IPv6 address, as a dual-stack socket reports it, to the plain IPv4 address.
pub(super) fn canonical_address(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn emulation(text: &str) -> Emulation {
        let text = format!("description = 'test'\n{text}");
        Emulation::new(Profile::parse("test.toml", &text).unwrap(), 0, 7)
    }

    /// Sends `contents` through the emulation, in packets of `segment` bytes. Returns how many packets left at once.
    fn send_packets(
        emulation: &Emulation,
        to: &str,
        contents: &[u8],
        segment: Option<usize>,
    ) -> usize {
        let sent = std::cell::Cell::new(0);
        let transmit = Transmit {
            destination: to.parse().unwrap(),
            ecn: None,
            contents,
            segment_size: segment,
            src_ip: None,
        };
        let count = |_: &Transmit<'_>| {
            sent.set(sent.get() + 1);
            Ok(())
        };
        emulation.send(&transmit, count);
        sent.get()
    }

    #[test]
    fn loss_applies_to_each_packet_of_a_batch() {
        let lossy = emulation("[default]\nloss = '50%'");
        let sent = send_packets(&lossy, "127.0.0.1:1", &[0; 100 * 1000 + 1], Some(1000));
        let count = lossy.count();
        assert_eq!(count.offered, 101);
        assert_eq!(sent as u64 + count.lost, 101);
        assert!((20..80).contains(&count.lost), "{count:?}");
    }

    #[test]
    fn delayed_packets_leave_in_the_order_of_their_due_times() {
        let slow = emulation("[default]\nlatency = '10s'\n[[link]]\nfrom=0\nto=1\nlatency='5s'");
        slow.place("127.0.0.1:1".parse().unwrap(), 1);
        for (to, byte) in [("127.0.0.1:2", 2), ("127.0.0.1:1", 1), ("127.0.0.1:1", 11)] {
            assert_eq!(send_packets(&slow, to, &[byte], None), 0);
        }
        let mut state = slow.0.state.lock();
        assert!(state.take_due(Instant::now()).is_empty());
        let due = state.take_due(Instant::now() + Duration::from_secs(20));
        let bytes: Vec<u8> = due.iter().map(|delayed| delayed.bytes[0]).collect();
        assert_eq!(bytes, [1, 11, 2]);
        assert_eq!(state.delayed_bytes, 0);
    }

    /// Packets that are due after 1 minute are released 3 minutes late. The samples must show both delays, be limited
    /// in number, and be cleared by `begin`.
    #[test]
    fn a_late_timer_shows_in_the_delays() {
        let (slow, minute) = (emulation("[default]\nlatency = '60s'"), Duration::from_secs(60));
        send_packets(&slow, "127.0.0.1:1", &[0; DELAY_SAMPLES_MAX + 1], Some(1));
        let (due, _) = *slow.0.state.lock().delayed.keys().next().unwrap();
        slow.0.state.lock().take_due(due + 3 * minute);
        assert_eq!(slow.delays(), [(minute, 4 * minute); DELAY_SAMPLES_MAX]);
        slow.begin(Instant::now());
        assert_eq!(slow.delays(), []);
    }

    #[test]
    fn the_partition_schedule_starts_at_begin() {
        let split = emulation("[[partition]]\nfrom = 0\nto = 1\nstart = '2s'\nfor = '1h'");
        split.place("[::ffff:127.0.0.1]:1".parse().unwrap(), 1);
        assert_eq!(send_packets(&split, "127.0.0.1:1", &[1], None), 1);
        split.begin(Instant::now().checked_sub(Duration::from_secs(3)).unwrap());
        assert_eq!(send_packets(&split, "127.0.0.1:1", &[1], None), 0);
        assert_eq!(split.count().cut, 1);
        assert_eq!(send_packets(&split, "127.0.0.1:2", &[1], None), 1, "others are not cut off");
    }

    #[test]
    fn a_profile_can_list_node_addresses() {
        let cut = "[addresses]\n0 = '127.0.0.1:9'\n1 = '127.0.0.1:1'\n[[partition]]\nfrom = 0\nto = 1\n\
                   start = '0s'\nfor = '1h'";
        let cut = emulation(cut);
        assert_eq!(send_packets(&cut, "127.0.0.1:1", &[1], None), 0);
        assert_eq!(send_packets(&cut, "127.0.0.1:2", &[1], None), 1, "others are not cut off");
    }

    #[test]
    fn delayed_packets_use_bounded_memory() {
        let slow = emulation("[default]\nlatency = '60s'");
        let packet = vec![0; 60_000];
        for _ in 0..DELAYED_BYTES_MAX / packet.len() + 10 {
            send_packets(&slow, "127.0.0.1:1", &packet, None);
        }
        assert_eq!(slow.count().queue_full, 10);
        assert!(slow.0.state.lock().delayed_bytes <= DELAYED_BYTES_MAX);
    }
}
