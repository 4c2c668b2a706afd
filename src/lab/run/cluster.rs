//! Real nodes for a run of `compare`: a whole cluster in this process, over real QUIC links on the loopback interface.
//! A network profile adds latency, loss and partitions to those links.
//!
//! All nodes share one clock, so instants at different nodes can be compared. They also share one QUIC thread and one
//! executor, which has a single thread under `quorumor compare`. At small scale a run thus measures the protocol and
//! the stack under it, and at large scale also the wait for CPU time. The report shows how late the writes were issued,
//! which tells when the machine was the limit.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future;
use tempfile::TempDir;

use crate::lab::error::{LINKING_TIME_MAX, RunError};
use crate::lab::plan::point::Point;
use crate::lab::results::hosts::Hosts;
use crate::lab::results::run::Run;
use crate::lab::run::driver::{self, poll_until};
use crate::lab::run::observations::RunState;
use crate::lab::run::testbed::{Testbed, value_in};
use crate::lock::Mutex;
use crate::net::{Emulation, NodeIdentity, Secret};
use crate::protocol::cluster::table::StoredTable;
use crate::protocol::command::operation::{Argument, Mode, Operation, Text};
use crate::protocol::command::task::Task;
use crate::protocol::gossip::overlay::Overlay;
use crate::protocol::model::config::FANOUT_DEFAULT;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::shard::Shard;
use crate::protocol::shard::narration::recording::{Note, Timeline};
use crate::protocol::wire::event::Event;
use crate::protocol::wire::outcome::{Outcome, Written};
use crate::server::host::Recording;
use crate::server::measure::{is_refusal, links};
use crate::server::requests::Client;
use crate::server::rpc::probe::Echoes;
use crate::server::{Node, NodeConfig, StorageConfig};
use crate::sim::linearizable::Unanswered;

/// Limits the number of concurrent handshakes times the number of link ends, n × (n − 1). That allows 2 handshakes at
/// 100 nodes, and 33 at 25. All nodes use one network thread, and a burst of handshakes that delays it makes their
/// failure detectors suspect each other.
const HANDSHAKES_TIMES_LINK_ENDS_MAX: usize = 20_000;
const CONCURRENT_HANDSHAKES_MIN: usize = 2;

/// How long the failure detector still gossips after linking, for each node of the cluster.
const SETTLING_TIME_PER_NODE: Duration = Duration::from_millis(40);

/// How long linked nodes may take to agree on the roster before the load begins anyway.
const SETTLING_TIME_MAX: Duration = Duration::from_secs(3);

/// The poll interval while the nodes are linking.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Performs one run of `point`. If `stop` completes first, it still closes the nodes and removes their files.
pub(crate) async fn measure_point(
    point: &Point,
    run: usize,
    stop: impl Future<Output = ()>,
) -> Result<Run, RunError> {
    let testbed = RealTestbed::new(point, Arc::new(RunState::new(point, run)))?;
    let measured = Box::pin(async {
        for node in 0..point.initial_node_count() {
            testbed.launch(node).await?;
        }
        let mut run = Box::pin(driver::measure(&testbed, point, &testbed.run_state)).await?;
        // Record how closely the emulation kept to the profile's delays.
        let emulations =
            testbed.running_nodes().into_iter().filter_map(|node| node.config().emulation.clone());
        run.measures.record_delays(emulations.flat_map(|emulation| emulation.delays()));
        Ok(run)
    });
    let stopped = async {
        stop.await;
        // Let a start or stop that is under way finish, so that `close` finds every node.
        drop(testbed.start_stop_lock.lock().await);
        Err(RunError::Interrupted)
    };
    let measured = future::or(stopped, measured).await;
    testbed.close().await;
    measured
}

/// Forwards one node's events to the run's recorder.
struct Observer {
    /// The node's number in the testbed.
    number: usize,
    run_state: Arc<RunState>,
}

impl Recording for Observer {
    fn event(&self, now: Time, event: &Event) {
        self.run_state.observe_event(self.number, now, event);
    }

    fn vector(&self, now: Time, shard: ShardId, vector: &VersionVector) {
        self.run_state.observe_vector(self.number, now, shard, vector);
    }
}

/// The cluster of one run. Nodes are identified by their index in `nodes`.
struct RealTestbed<'a> {
    point: &'a Point,
    run_state: Arc<RunState>,
    /// The instant from which all nodes count their time.
    clock_zero: Instant,
    secret: Secret,
    identities: Vec<NodeIdentity>,
    /// The settings for gossip along a graph, by rumor or in classic rounds.
    overlay: Overlay,
    /// `None` for a node that is stopped, silenced or not started yet.
    nodes: Vec<Mutex<Option<Node>>>,
    /// The silenced nodes, which still run but are cut off from the network. Each has its traffic counters from the
    /// moment that it was silenced.
    silenced_nodes: Mutex<BTreeMap<usize, (Node, TrafficCounters)>>,
    /// The index in `nodes` of the node that plays node 0 of the network profile, which names nodes by number. Suppose
    /// that this is 2. Then `nodes[2]` is the profile's node 0, `nodes[0]` is its node 2, and every other node's number
    /// is its index.
    profile_node_zero: Mutex<usize>,
    /// Holds the data directories. Nodes have them only if one joins or returns after the load.
    data_folder: Option<TempDir>,
    /// Held while a node starts or stops, because that node may then write files although it is not in `nodes`.
    start_stop_lock: async_lock::Mutex<()>,
}

impl<'a> RealTestbed<'a> {
    fn new(point: &'a Point, run_state: Arc<RunState>) -> Result<Self, RunError> {
        let identities = (0..point.nodes).map(|_| NodeIdentity::fresh());
        let identities: Vec<_> = identities.collect::<Result<_, _>>()?;
        Ok(Self {
            point,
            run_state,
            clock_zero: Instant::now(),
            secret: Secret::ephemeral()?,
            overlay: point.overlay(identities.iter().map(NodeIdentity::node_id).collect()),
            nodes: identities.iter().map(|_| Mutex::default()).collect(),
            identities,
            silenced_nodes: Mutex::default(),
            profile_node_zero: Mutex::default(),
            start_stop_lock: async_lock::Mutex::default(),
            data_folder: point.conditions.joiner.map(|_| tempfile::tempdir()).transpose()?,
        })
    }

    fn node(&self, node: usize) -> Option<Node> {
        self.nodes.get(node)?.lock().clone()
    }

    fn running_nodes(&self) -> Vec<Node> {
        (0..self.size()).filter_map(|node| self.node(node)).collect()
    }

    async fn read(&self, node: usize, key: &[u8], client: Client) -> Option<Option<Vec<u8>>> {
        let task = Operation::Text(Text::Get(Argument(key))).into();
        value_in(self.node(node)?.requests().submit(client, &task).await.answer.ok()?)
    }

    /// Starts a node, without links, and adds it to `nodes`.
    async fn launch(&self, number: usize) -> Result<Node, RunError> {
        let point @ Point { clock, conditions, .. } = self.point;
        let (seed, layout) = (self.run_state.workload.seed, self.point.layout());
        let mut node_config =
            NodeConfig::new(format!("n{}", number + 1), self.identities[number].clone());
        node_config.secret = Some(self.secret.clone());
        if self.point.is_strong() {
            (node_config.consistency, node_config.voters) =
                (Mode::Strong, self.point.voter_count());
        }
        // A node that expects peers does not bootstrap a cluster alone. That applies to all but the first node of a
        // partitioned cluster, and to a node that joins after the others.
        let joins_late = number >= self.point.initial_node_count();
        node_config.expects_peers = (layout.is_some() && number > 0) || joins_late;
        node_config.strategy = point.spreading.strategy;
        node_config.eager = point.spreading.eager;
        node_config.interval = point.interval;
        node_config.fanout = point.fanout.unwrap_or(FANOUT_DEFAULT);
        node_config.seed = Some(seed);
        node_config.trace = true;
        // All nodes use node 0's queue for the profile's shared medium, such as Wi-Fi.
        let first_emulation = self.node(0).and_then(|first| first.config().emulation.clone());
        node_config.emulation = Some(
            Emulation::new((*point.profile).clone(), number, seed)
                .sharing_medium_with(first_emulation.as_ref()),
        );
        node_config.storage = self.data_folder.as_ref().map(|it| StorageConfig {
            durability: self.point.durability(),
            ..StorageConfig::new(it.path().join(&node_config.name))
        });
        node_config.clock_zero = Some(self.clock_zero);
        node_config.clock = *clock;
        node_config.layout = layout;
        node_config.skips_sampling = true;
        node_config.overlay = self.overlay.clone();
        node_config.allow_faults = conditions.down > 0 || conditions.faults.is_some();
        let _starting = self.start_stop_lock.lock().await;
        let node = Node::start(node_config).await?;
        node.host().record_with(Some(Arc::new(Observer {
            number,
            run_state: Arc::clone(&self.run_state),
        })));
        *self.nodes[number].lock() = Some(node.clone());
        Ok(node)
    }

    /// Tells each running node's link emulation its own number in the profile, and the number of each peer's address.
    fn assign_profile_numbers(&self) {
        let mut numbers: Vec<usize> = (0..self.size()).collect();
        numbers.swap(0, *self.profile_node_zero.lock());
        let numbered_nodes: Vec<_> =
            (0..self.size()).filter_map(|node| Some((numbers[node], self.node(node)?))).collect();
        for (own_number, node) in &numbered_nodes {
            let Some(emulation) = node.config().emulation.as_ref() else { continue };
            for (number, peer) in numbered_nodes.iter().filter(|(number, _)| number != own_number) {
                emulation.place(peer.address(), *number);
            }
            emulation.renumber(*own_number);
        }
    }

    /// Stops all nodes concurrently, because each waits briefly to notify its peers.
    async fn close(&self) {
        let mut nodes = self.running_nodes();
        nodes.extend(self.silenced_nodes.lock().values().map(|(node, _)| node.clone()));
        let mut closing: Vec<_> = nodes.iter().map(|node| Box::pin(node.close())).collect();
        poll_fn(|context| {
            closing.retain_mut(|close| close.as_mut().poll(context).is_pending());
            if closing.is_empty() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

// `[Node]` implements `Hosts` too, so each method views its node as a slice of one, or of none if it is not running.
impl Hosts for RealTestbed<'_> {
    fn size(&self) -> usize {
        self.nodes.len()
    }

    fn id(&self, node: usize) -> Option<NodeId> {
        self.node(node).as_slice().id(0)
    }

    fn table(&self, node: usize) -> Option<Arc<StoredTable>> {
        self.node(node).as_slice().table(0)
    }

    fn with_shard<T>(
        &self,
        node: usize,
        shard: ShardId,
        read: impl FnOnce(&Shard, Time) -> T,
    ) -> Option<T> {
        self.node(node).as_slice().with_shard(0, shard, read)
    }
}

impl Testbed for RealTestbed<'_> {
    fn now(&self) -> Time {
        Time::START + self.clock_zero.elapsed()
    }

    async fn sleep_until(&self, at: Time) {
        if at > self.now() {
            Timer::at(self.clock_zero + at.since(Time::START)).await;
        } else {
            // Let other tasks run even when the load is behind schedule.
            future::yield_now().await;
        }
    }

    async fn link(&self) -> Result<(), RunError> {
        let nodes = self.running_nodes();
        self.assign_profile_numbers();
        // In a partitioned cluster, link every node with the first before any other. Two nodes that met each other
        // first could bootstrap a second control shard.
        for node in nodes.iter().skip(1).filter(|node| node.layout().is_some()) {
            node.dial(nodes[0].address());
            let peer =
                poll_until(self, LINKING_TIME_MAX, || node.enter().shard().peers().next()).await;
            peer.ok_or(RunError::NotFormed)?;
        }
        link_all(&nodes).await?;
        // Wait for the roster's and the failure detector's initial gossip, so that it is not measured with the load.
        Timer::after(SETTLING_TIME_PER_NODE * nodes.len() as u32).await;
        let summary = |node: &Node| node.enter().shard().summary();
        let agree = || nodes.iter().all(|node| summary(node) == summary(&nodes[0])).then_some(());
        poll_until(self, SETTLING_TIME_MAX, agree).await;
        Ok(())
    }

    fn start_profile(&self, profile_node_zero: usize) {
        *self.profile_node_zero.lock() = profile_node_zero;
        self.assign_profile_numbers();
        let now = Instant::now();
        self.running_nodes()
            .iter()
            .flat_map(|node| &node.config().emulation)
            .for_each(|it| it.begin(now));
    }

    async fn set(&self, node: usize, key: &[u8], value: &[u8]) -> Result<Written, Unanswered> {
        written_in(&self.node(node).ok_or(Unanswered::Refused)?.requests().set(key, value).await)
    }

    async fn get(&self, node: usize, key: &[u8]) -> Option<Option<Vec<u8>>> {
        self.read(node, key, Client::default()).await
    }

    async fn get_locally(&self, node: usize, key: &[u8]) -> Option<Option<Vec<u8>>> {
        self.read(node, key, Client { accepts_stale: true, ..Client::default() }).await
    }

    async fn append(&self, node: usize, key: &[u8], value: &[u8]) -> Result<Written, Unanswered> {
        let append = Text::Append { key: Argument(key), value: Argument(value) };
        let mut task = Task::from(Operation::Text(append));
        task.context.decides_locally = true;
        let node = self.node(node).ok_or(Unanswered::Refused)?;
        written_in(&node.requests().submit(Client::default(), &task).await)
    }

    async fn wait_copies(&self, node: usize, written: Written, count: usize, _: &[usize]) {
        if let Some(node) = self.node(node) {
            // `None` means no timeout.
            node.requests().wait_copies(&[written], count, None).await;
        }
    }

    async fn wait_visible(&self, node: usize, written: Written) {
        if let Some(node) = self.node(node) {
            node.requests().wait_visible(written.shard, written.dot, None).await;
        }
    }

    /// Moves the node between `nodes` and `silenced_nodes`, and takes it off or onto the network.
    fn silence(&self, number: usize, is_silent: bool) {
        let (mut running, mut silenced_nodes) =
            (self.nodes[number].lock(), self.silenced_nodes.lock());
        let Some(node) = running.take().or_else(|| Some(silenced_nodes.remove(&number)?.0)) else {
            return;
        };
        node.net().set_offline(is_silent);
        if is_silent {
            silenced_nodes.insert(number, (node.clone(), traffic_of(&node)));
        } else {
            *running = Some(node);
        }
    }

    async fn stop(&self, node: usize) {
        let _stopping = self.start_stop_lock.lock().await;
        let node = self.nodes[node].lock().take();
        if let Some(node) = node {
            node.close().await;
        }
    }

    async fn start(&self, node: usize) -> Result<(), RunError> {
        let (others, node) = (self.running_nodes(), self.launch(node).await?);
        self.assign_profile_numbers();
        others.iter().for_each(|other| node.dial(other.address()));
        Ok(())
    }

    fn start_trace(&self, node: usize, time: Duration) {
        self.node(node).inspect(|node| node.host().start_trace(time));
    }

    fn record(&self, node: usize, note: Note) {
        if let Some(node) = self.node(node) {
            node.host().trace(|trace, now| trace.record(now, || note));
        }
    }

    fn finish_trace(&self, node: usize) -> Option<Timeline> {
        self.node(node)?.host().finish_trace()
    }

    async fn ping(&self, node: usize, peers: &[usize], count: u16, pause: Duration) -> Vec<Echoes> {
        let Some(node) = self.node(node) else { return Vec::new() };
        let ids = Vec::from_iter(peers.iter().map(|peer| self.identities[*peer].node_id()));
        links::ping(node.host(), &ids, count, pause).await.unwrap_or_default()
    }

    fn sent(&self) -> TrafficCounters {
        let mut sent: TrafficCounters = self.running_nodes().iter().flat_map(traffic_of).collect();
        sent.extend(self.silenced_nodes.lock().values().flat_map(|(_, sent)| sent));
        sent
    }
}

/// Returns the write that a command has made, or why it is not acknowledged.
fn written_in(outcome: &Outcome) -> Result<Written, Unanswered> {
    let why = || if is_refusal(outcome) { Unanswered::Refused } else { Unanswered::Unknown };
    outcome.written.last().copied().ok_or_else(why)
}

/// Traffic counters: (message kind, count, bytes).
type TrafficCounters = Vec<(&'static str, u64, u64)>;

fn traffic_of(node: &Node) -> TrafficCounters {
    node.sent().into_iter().map(|it| (it.kind, it.messages, it.bytes)).collect()
}

/// Dials all pairs of nodes, a few at a time, and waits until each node is linked with all others.
async fn link_all(nodes: &[Node]) -> Result<(), RunError> {
    // Each link counts twice, once at each end.
    let wanted = nodes.len() * nodes.len().saturating_sub(1);
    let mut pairs = (0..nodes.len()).flat_map(|node| (0..node).map(move |peer| (node, peer)));
    let (mut dial_count, mut most_linked, mut last_progress_at) = (0, 0, Instant::now());
    loop {
        let linked: usize = nodes.iter().map(|node| node.enter().shard().peers().count()).sum();
        if linked == wanted {
            return Ok(());
        }
        if linked > most_linked {
            (most_linked, last_progress_at) = (linked, Instant::now());
        } else if last_progress_at.elapsed() > LINKING_TIME_MAX {
            return Err(RunError::NotLinked { linked, wanted });
        }
        let concurrent_handshakes =
            (HANDSHAKES_TIMES_LINK_ENDS_MAX / wanted).max(CONCURRENT_HANDSHAKES_MIN);
        // `linked / 2` links are up, and the other dials so far are handshakes in progress.
        let new_dials = (linked / 2 + concurrent_handshakes).saturating_sub(dial_count);
        for (node, peer) in pairs.by_ref().take(new_dials) {
            nodes[node].dial(nodes[peer].address());
            dial_count += 1;
        }
        // Poll less often in a large cluster, because counting the links costs CPU time too.
        Timer::after(POLL_INTERVAL * (1 + nodes.len() as u32 / 8)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::plan::config::tests::small_config;

    /// The future must be `Send`, so that it can be spawned on a multi-threaded executor.
    #[test]
    fn a_measurement_can_run_on_another_thread() {
        let point = Point { writes: 5, ..small_config().points().remove(0) };
        let measured = async move { measure_point(&point, 0, future::pending()).await };
        let run = futures_lite::future::block_on(async_global_executor::spawn(measured)).unwrap();
        assert_eq!((run.acked, run.converged), (5, 5));
    }
}
