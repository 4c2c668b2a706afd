//! A node: a shard, its links and its timer.

use std::cell::RefCell;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use event_listener::Event as Signal;

use super::addresses::{self, Addresses};
use super::aside::Aside;
use super::ask::Asked;
use super::config::NodeConfig;
use super::convergence::Convergence;
use super::detect::Detector;
use super::durable::{self, Durable, Risen};
use super::entered::Entered;
use super::latency::CommandLatency;
use super::line::Line;
use super::members::Leaving;
use super::operate::wall;
use super::options::StartOptions;
use super::probe::{self, Probes};
use super::progress::FillWords;
use super::publish::Listeners;
use super::rpc::{self, Calls};
use super::status::{Damaged, MessageCount, Sent};
use super::twin::Twin;
use crate::lock::Mutex;
use crate::net::{
    self, IdentityError, Lane as Link, Net, NetError, NetEvent, NodeIdentity, Sent as Queued,
    URGENT_EXCHANGE,
};
use crate::protocol::boundary::{Input, Lane, Output, Send};
use crate::protocol::codec;
use crate::protocol::id::NodeId;
use crate::protocol::message::{Envelope, Message};
use crate::protocol::shard::Shard;
use crate::protocol::store::Reader;
use crate::protocol::time::Time;
use crate::storage::{Position, Stopped, StorageError};

mod setup;
mod timers;

use setup::{net_config, random, shard_config};

/// How often the measured round trips are told to the shard.
const ROUND_TRIP_INTERVAL: Duration = Duration::from_millis(500);

/// How long a peer that misbehaved is kept out.
pub(super) const QUARANTINE: Duration = Duration::from_secs(60);

/// No deadline: later than any clock of ours shows.
const NEVER: u64 = u64::MAX;

/// When pushes that wait are tried again if somebody is in the shard.
const SPEAK_PAUSE: Duration = Duration::from_millis(1);

/// Longer messages are not copied out of the buffer that they were encoded in.
const SCRATCH_BYTES_MAX: usize = 64 << 10;

/// Why a node could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// Other machines could reach the node, and nothing tells friend from foe.
    #[error(
        "{listen} can be reached by other machines, but there is no cluster secret: make one with \
         `quorumor keygen FILE`, copy the file to every machine and pass --secret-file FILE, or \
         listen on 127.0.0.1"
    )]
    NeedsSecret {
        /// The address.
        listen: SocketAddr,
    },
    /// The links cannot be set up.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The journal stopped before the start was recorded.
    #[error(transparent)]
    Stopped(#[from] Stopped),
    /// The key in the data directory is none.
    #[error(
        "the identity in {path} is damaged: restore the directory from a backup, or move it away \
         and start with an empty one to sync from the peers"
    )]
    Identity {
        /// The directory.
        path: PathBuf,
    },
    /// The key of the node cannot be used.
    #[error(transparent)]
    Key(#[from] IdentityError),
    /// The system gave no random numbers.
    #[error("cannot get random numbers from the system: {0}")]
    Random(getrandom::Error),
}

/// A running member of a cluster; clones are handles to the same one.
///
/// It stops when it is closed or the last handle is dropped.
#[derive(Clone)]
pub struct Node(Arc<Inner>);

pub(super) struct Inner {
    pub(super) config: NodeConfig,
    pub(super) id: NodeId,
    /// The instant that the shard's clock counts from.
    pub(super) epoch: Instant,
    /// To be entered by [`Inner::inside`] or [`Inner::handle`].
    pub(super) shard: Mutex<Slot>,
    pub(super) line: Line,
    pub(super) reader: Reader,
    pub(super) detector: Detector,
    pub(super) net: OnceLock<Net>,
    /// When the shard wants to be woken, in nanoseconds of its clock.
    wake_at: AtomicU64,
    /// When its pushes that wait for others are to leave.
    speaks_at: AtomicU64,
    /// Until when `keep_time` sleeps; who wants to be woken later than that need not tell it.
    alarm_at: AtomicU64,
    /// Told when somebody wants to be woken before `alarm_at`.
    wake_sooner: Signal,
    /// Told when a peer has said something, which may have brought writes.
    pub(super) heard: Signal,
    closed: AtomicBool,
    /// Whether this node fills itself anew, and shows only what has come so far.
    pub(super) filling: AtomicBool,
    /// How requests are answered now.
    pub(super) posture: AtomicU8,
    /// What became of the wish to leave the cluster.
    pub(super) leaving: Leaving,
    /// Whether another node has our identity and stays in place of this one.
    pub(super) twin: Twin,
    pub(super) addresses: Addresses,
    pub(super) asked: Asked,
    pub(super) convergence: Convergence,
    pub(super) command_latency: CommandLatency,
    pub(super) listeners: Listeners,
    pub(super) durable: Option<Durable>,
    pub(super) sent: Sent,
    damaged: Damaged,
    pub(super) fill_words: FillWords,
    pub(super) aside: Aside,
    pub(super) calls: Calls,
    pub(super) probes: Probes,
    /// The node itself, for work that goes on elsewhere.
    pub(super) this: OnceLock<Weak<Inner>>,
}

/// The shard and the output that its inputs share.
pub(super) struct Slot {
    pub(super) shard: Shard,
    pub(super) output: Output,
}

impl Node {
    /// Starts a node: binds its address and begins to look for its peers.
    ///
    /// # Errors
    /// When the address cannot be used, or other machines could reach it and there is no secret.
    pub async fn start(config: NodeConfig) -> Result<Self, StartError> {
        Self::start_at(config, Instant::now()).await
    }

    /// Like [`Node::start`], with a clock that counts from `epoch`, so that the events of several
    /// nodes of one process can be compared.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_at(config: NodeConfig, epoch: Instant) -> Result<Self, StartError> {
        Self::start_with(config, StartOptions { epoch: Some(epoch), ..StartOptions::default() })
            .await
    }

    /// Like [`Node::start`], with further options.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_with(config: NodeConfig, options: StartOptions) -> Result<Self, StartError> {
        let (advertise, second_secret) = (options.advertise.clone(), options.second_secret.clone());
        let epoch = options.epoch.unwrap_or_else(Instant::now);
        let consistency = options.consistency.unwrap_or(config.consistency);
        let config = NodeConfig { consistency, ..config };
        if config.secret.is_none() && !config.listen.ip().is_loopback() {
            return Err(StartError::NeedsSecret { listen: config.listen });
        }
        let (config, mut shard, durable) = match config.storage.clone() {
            None => {
                let shard = Shard::new(shard_config(&config, &config.identity)?);
                (config, shard, None)
            }
            Some(storage) => {
                let risen = async_std::task::spawn_blocking(move || {
                    let dice = random()? as u32;
                    let shard_config = |identity: &NodeIdentity| shard_config(&config, identity);
                    let risen = durable::rise(&storage, &config.identity, shard_config, dice)?;
                    Ok::<_, StartError>((config, risen))
                });
                let (mut config, Risen { durable, identity, shard }) = risen.await?;
                config.identity = identity;
                (config, shard, Some(durable))
            }
        };
        let id = config.identity.node_id();
        shard.use_clock(options.clock);
        // Carried out with the first input.
        let mut output = Output::default();
        shard.launch(since(epoch), setup::launch(&config, &options)?, &mut output);
        let (filling, posture) = (shard.is_filling(), shard.posture());
        let inner = Arc::new(Inner {
            id,
            epoch,
            reader: shard.reader(),
            detector: Detector::new(id, since(epoch)).map_err(StartError::Random)?,
            shard: Mutex::new(Slot { shard, output }),
            line: Line::default(),
            net: OnceLock::new(),
            wake_at: AtomicU64::new(NEVER),
            speaks_at: AtomicU64::new(NEVER),
            alarm_at: AtomicU64::new(NEVER),
            wake_sooner: Signal::new(),
            heard: Signal::new(),
            closed: AtomicBool::new(false),
            filling: AtomicBool::new(filling),
            posture: AtomicU8::new(posture as u8),
            leaving: Leaving::default(),
            twin: Twin::default(),
            addresses: Addresses::default(),
            asked: Asked::default(),
            convergence: Convergence::new(!options.skips_sampling),
            command_latency: CommandLatency::default(),
            listeners: Listeners::default(),
            durable,
            sent: Sent::default(),
            damaged: Damaged::default(),
            fill_words: FillWords::default(),
            aside: Aside::default(),
            calls: Calls::default(),
            probes: Probes::default(),
            this: OnceLock::new(),
            config,
        });
        inner.this.set(Arc::downgrade(&inner)).expect("set once");
        if let Some(durable) = &inner.durable {
            durable.attach(Arc::downgrade(&inner));
            // The node is dropped when its last handle is, whatever this task waits for.
            let journal = durable.journal().unguarded();
            async_std::task::spawn(durable::keep_answering(Arc::downgrade(&inner)));
            async_std::task::spawn(durable::keep_state(Arc::downgrade(&inner), journal));
            async_std::task::spawn(durable::compact::keep_compact(Arc::downgrade(&inner)));
        }
        // Before a peer can delete the marker of an interrupted session.
        probe::resume(&Self(Arc::clone(&inner)));
        let weak = Arc::downgrade(&inner);
        let handler = move |net: &Net, event: NetEvent| {
            if let Some(inner) = weak.upgrade() {
                inner.link_event(net, event);
            }
        };
        let (links, second_secret) = (net_config(&inner.config), second_secret.as_ref());
        let net = Net::open(links, second_secret, options.allow_faults, Arc::new(handler))?;
        for peer in &inner.config.peers {
            net.dial(*peer);
        }
        if let Some(secret) = inner.config.secret.as_ref().filter(|_| inner.config.discovery) {
            net.discover(secret);
        }
        // Set once, here; what was to be sent before this line is made good by rounds.
        let _ = inner.net.set(net);
        if let Some((host, port)) = advertise {
            async_std::task::spawn(addresses::keep_advertising(Arc::downgrade(&inner), host, port));
        }
        // So that the shard says when it wants to be woken.
        inner.handle(Input::Wake(wall()));
        net::spawn(timers::keep_time(Arc::downgrade(&inner)));
        async_std::task::spawn(timers::keep_round_trips(Arc::downgrade(&inner)));
        Ok(Self(inner))
    }

    /// The node's id.
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// The node's name.
    pub fn name(&self) -> &str {
        &self.0.config.name
    }

    /// What it was told.
    pub fn config(&self) -> &NodeConfig {
        &self.0.config
    }

    /// Where peers reach it.
    pub fn address(&self) -> SocketAddr {
        self.net().local_address()
    }

    /// The time on its clock.
    pub fn now(&self) -> Time {
        self.0.now()
    }

    /// Looks for a member at `address`, for as long as the node runs.
    pub fn dial(&self, address: SocketAddr) {
        self.net().dial(address);
    }

    /// Looks for members at a host name or IP address. A name is resolved again as long as the node
    /// runs, at least every 5 seconds while one of its addresses has no link.
    pub fn dial_host(&self, host: &str, port: u16) {
        self.net().dial_host(host, port);
    }

    /// Whether it fills itself anew from its peers: reads show only what has come so far.
    pub fn is_filling(&self) -> bool {
        self.0.filling.load(Ordering::Acquire)
    }

    /// Sends the pushes that wait for others, if their time has come; else answers when that is.
    pub(crate) fn speak(&self) -> Option<Instant> {
        let speaks_at = self.0.speaks_at.load(Ordering::Acquire);
        if speaks_at == NEVER {
            return None;
        }
        if speaks_at > self.0.now().as_nanos() {
            return self.0.epoch.checked_add(Duration::from_nanos(speaks_at));
        }
        let Some(mut inside) = self.0.inside_if_free() else {
            // Whoever is in the shard sends them as well, if it has anything to be carried out.
            return Some(Instant::now() + SPEAK_PAUSE);
        };
        self.0.carry_out(&mut inside, self.0.now());
        None
    }

    /// Enters the shard for a batch of requests.
    pub fn enter(&self) -> Entered<'_> {
        let slot = self.0.inside();
        Entered::new(&self.0, slot, self.0.now())
    }

    /// How many messages and bytes it has sent, by kind.
    pub fn sent(&self) -> Vec<MessageCount> {
        self.0.sent.counts()
    }

    /// Tells the peers and stops. Other handles can still read. A node without a data directory leaves the
    /// cluster by that, unless it votes.
    pub async fn close(&self) {
        self.leave_for_good();
        if self.0.closed.swap(true, Ordering::AcqRel) {
            return;
        }
        self.0.wake_sooner.notify(usize::MAX);
        self.0.speak();
        self.net().close().await;
        let inner = Arc::clone(&self.0);
        async_std::task::spawn_blocking(move || inner.end()).await;
    }

    /// Whether it has been closed. It can still be read then, but says nothing to anybody.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    pub(super) fn inner(&self) -> &Inner {
        &self.0
    }

    pub(super) fn net(&self) -> &Net {
        self.0.net.get().expect("set before the node is handed out")
    }
}

impl Inner {
    /// A handle to this node, once it has started.
    pub(super) fn node(&self) -> Option<Node> {
        self.net.get().and(self.this.get())?.upgrade().map(Node)
    }

    pub(super) fn now(&self) -> Time {
        since(self.epoch)
    }

    /// Tells the shard the latest round trip to a peer, unless its link has gone down meanwhile.
    /// Returns false if the shard was busy.
    fn retime(&self, peer: NodeId, round_trip: Duration) -> bool {
        let now = self.now();
        let Some(mut slot) = self.inside_if_free() else { return false };
        let Slot { shard, output } = &mut *slot;
        if shard.peers().any(|live| live == peer) {
            shard.handle(now, Input::PeerUp(peer, round_trip), output);
            self.carry_out(&mut slot, now);
        }
        true
    }

    /// Sends the pushes and decisions that wait for others now.
    pub(super) fn speak(&self) {
        let (mut slot, now) = (self.inside(), self.now());
        let Slot { shard, output } = &mut *slot;
        shard.tell_decisions(now, output);
        self.carry_out(&mut slot, now);
    }

    /// Whether pushes wait for others.
    pub(super) fn holds_back(&self) -> bool {
        self.speaks_at.load(Ordering::Acquire) != NEVER
    }

    /// Carries out what a shard has put into its output, in the order of its fields, and empties it.
    ///
    /// Answers the place in the journal that answers to clients wait for, if they do.
    pub(super) fn carry_out(&self, slot: &mut Slot, now: Time) -> Option<Position> {
        let Slot { shard, output } = slot;
        shard.finish(now, output);
        // Before anything is said to anybody: who has answered a fence answers nothing past the log.
        self.posture.store(shard.posture() as u8, Ordering::Release);
        let durable = self.durable.as_ref();
        let waits = durable.and_then(|durable| durable.append(&mut output.append));
        output.send.drain(..).for_each(|send| self.send_aside(send));
        self.advance_samples(shard, &output.reply);
        self.answer(waits, &mut output.reply);
        self.tell_all(now, output.events.drain(..));
        shard.take_notices().into_iter().for_each(super::tell::log_notice);
        let speaks_at = shard.speaks_at().map_or(NEVER, Time::as_nanos);
        self.speaks_at.store(speaks_at, Ordering::Release);
        let wake_at = output.wake.take().map_or(NEVER, Time::as_nanos);
        self.wake_at.store(wake_at, Ordering::SeqCst);
        self.reset_timer(wake_at);
        waits
    }

    pub(super) fn send_one(&self, send: Send) {
        let link = match send.lane {
            Lane::Push => Link::Push,
            Lane::Vote => Link::Exchange { id: URGENT_EXCHANGE, last: false },
            Lane::Exchange { round, last } => Link::Exchange { id: round.0, last },
        };
        self.send(&send.to, link, &send.envelope);
    }

    /// What the shard wanted to be told of is durable.
    pub(super) fn made_durable(&self, token: u64) {
        self.handle(Input::Durable(token));
    }

    /// Whether clients' writes are taken.
    pub(super) fn takes_writes(&self) -> bool {
        let is_open = self.durable.as_ref().is_none_or(Durable::is_open);
        let stays = !self.leaving.has_begun() && self.twin.met().is_none();
        is_open && stays && !self.is_closed()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Records that this node ends in order, and closes its journal. Blocks.
    fn end(&self) {
        let Some(durable) = &self.durable else { return };
        {
            let mut slot = self.inside_after_all();
            let Slot { shard, output } = &mut *slot;
            shard.end(output);
            self.carry_out(&mut slot, self.now());
        }
        if !durable.is_open() {
            log::error!(
                "the data directory lacks some of this node's writes: they are recovered from \
                 peers that hold them"
            );
        }
        durable.journal().close();
    }

    pub(super) fn send(&self, to: &[NodeId], link: Link, envelope: &Envelope) {
        let Some(net) = self.net.get() else { return };
        let frame = frame(envelope);
        let kind = envelope.message.kind();
        for peer in to {
            match net.send(*peer, link, frame.clone()) {
                Queued::Queued => self.sent.count(kind, frame.len()),
                // A push that finds no room is made good by a round.
                Queued::QueueFull => self.sent.count_dropped(),
                Queued::NotConnected => {}
            }
        }
    }

    fn link_event(&self, net: &Net, event: NetEvent) {
        match event {
            // The links have told their story themselves.
            NetEvent::Refused { .. } => {}
            NetEvent::GivesWay { why } => self.twin.meet(why),
            NetEvent::Up { peer, name, round_trip, .. } => {
                self.handle(Input::PeerUp(peer, round_trip));
                self.detector.linked(net, self.now(), peer, &name);
                self.reset_timer(self.detector.wake_at());
                self.addresses.introduce(self, net, peer);
            }
            NetEvent::Down { peer, .. } => {
                self.handle(Input::PeerDown(peer));
                self.addresses.unlinked(peer);
                self.convergence.peer_lost(peer);
                self.detector.unlinked(net, self.now(), peer);
                self.reset_timer(self.detector.wake_at());
            }
            NetEvent::Frame { peer, lane: Link::Datagram, bytes } => {
                self.detector.datagram(net, self.now(), peer, &bytes);
                self.reset_timer(self.detector.wake_at());
            }
            NetEvent::Frame { peer, lane: Link::Exchange { id: rpc::EXCHANGE, .. }, bytes } => {
                self.receive_rpc(peer, &bytes);
            }
            NetEvent::Frame { peer, lane, bytes } => self.hear_aside(net, peer, lane, bytes),
        }
    }

    /// Takes in what a peer says.
    pub(super) fn hear(&self, net: &Net, peer: NodeId, bytes: &[u8]) {
        match codec::decode(bytes) {
            Ok(Envelope { message: Message::Members { members }, .. }) => {
                self.addresses.receive(self, net, peer, &members);
            }
            Ok(Envelope { message: Message::Publish { messages }, .. }) => {
                self.heard_published(&messages);
            }
            // What brings writes waits for the disk; rounds make good for it.
            Ok(envelope) if envelope.message.brings_writes() && self.is_crowded() => {
                self.sent.count_dropped();
            }
            Ok(envelope) => self.handle(Input::Message(peer, envelope)),
            Err(error) => {
                if let Some(count) = self.damaged.count(self.now()) {
                    log::warn!("dropped a frame from {peer:?} ({count} in total): {error}");
                }
            }
        }
    }

    /// Lets the timer look again, if it would sleep for too long.
    fn reset_timer(&self, wake_at: u64) {
        if wake_at < self.alarm_at.load(Ordering::SeqCst) {
            self.wake_sooner.notify(usize::MAX);
        }
    }

    fn is_crowded(&self) -> bool {
        self.durable.as_ref().is_some_and(Durable::is_crowded)
    }

    pub(super) fn frames_damaged(&self) -> u64 {
        self.damaged.frames()
    }
}

thread_local! {
    /// Where the messages of this thread are encoded.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A message as a frame.
///
/// It takes no more memory than it has bytes, as it may wait in queues that are bounded by these: a buffer of the
/// length that a message may have at most is about twice as long for a small push.
fn frame(envelope: &Envelope) -> Bytes {
    SCRATCH.with_borrow_mut(|scratch| {
        codec::encode_into(envelope, scratch);
        match scratch.len() {
            ..=SCRATCH_BYTES_MAX => Bytes::copy_from_slice(scratch),
            _ => Bytes::from(std::mem::take(scratch)),
        }
    })
}

/// The time on a clock that showed zero at `epoch`.
fn since(epoch: Instant) -> Time {
    Time::from_nanos(u64::try_from(epoch.elapsed().as_nanos()).unwrap_or(NEVER))
}

impl Drop for Inner {
    fn drop(&mut self) {
        // The timer may be waiting for a shard that wants nothing.
        self.wake_sooner.notify(usize::MAX);
        if let Some(durable) = &self.durable {
            durable.let_go();
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("name", &self.0.config.name).field("id", &self.0.id).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::protocol::boundary::{Reply, Request};
    use crate::protocol::config::Durability;
    use crate::protocol::id::Origin;
    use crate::protocol::id::ShardId;
    use crate::protocol::message::Scope;
    use crate::protocol::message::WIRE_VERSION;
    use crate::protocol::stamp::Epoch;
    use crate::server::config::NodeConfig;
    use crate::server::durable::StorageConfig;

    /// A frame has no room beyond its bytes.
    #[test]
    fn a_frame_takes_what_it_is_long() {
        let message = Message::Members { members: Vec::new() };
        let envelope = Envelope {
            version: WIRE_VERSION,
            shard: ShardId(0),
            scope: Scope::default(),
            epoch: Epoch(0),
            origin: Origin(1),
            message,
        };
        for _ in 0..2 {
            let frame = frame(&envelope);
            assert_eq!(frame, codec::encode(&envelope));
            let length = frame.len();
            assert_eq!(frame.try_into_mut().unwrap().capacity(), length);
        }
    }

    /// An answer that is given to whoever comes along, as those to requests that a switch has held, does
    /// not leave before what it tells of is durable.
    #[test]
    fn an_answer_that_comes_later_waits_for_the_disk() {
        async_std::task::block_on(async {
            let folder = tempfile::tempdir().unwrap();
            let mut config = NodeConfig::new("test", NodeIdentity::fresh().unwrap());
            let durability = Durability::Always;
            config.storage =
                Some(StorageConfig { durability, ..StorageConfig::new(folder.path()) });
            let node = Node::start(config).await.unwrap();
            let (sender, receiver) = mpsc::channel();
            let weak = Arc::downgrade(&node.0);
            let take = move |token, reply| {
                let durable =
                    weak.upgrade().and_then(|it| Some(it.durable.as_ref()?.journal().durable()));
                let _ = sender.send((token, reply, durable));
            };
            let answers = node.answers(take, std::task::Waker::noop().clone());
            for _ in 0..100 {
                let token = answers.token();
                let request = Request::Set { key: b"key", value: b"value" };
                let before = node.0.durable.as_ref().unwrap().journal().appended();
                node.0.handle(Input::Request(token, request));
                let (answered, reply, durable) = receiver.recv().unwrap();
                assert!(answered == token && matches!(reply, Reply::Written { .. }));
                assert!(durable > Some(before), "answered before it was durable");
            }
            node.close().await;
        });
    }
}
