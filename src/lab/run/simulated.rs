//! Simulated nodes for a run of `compare --simulate`: the same clients, protocol and evaluation as on real nodes, in
//! virtual time.
//!
//! The *driver* (`run::driver`) carries out a run through the `Testbed` trait. It and its clients are one future, which
//! `measure_point` polls by hand. While every client waits, `measure_point` steps the simulated cluster (the `Rig`)
//! until a step wakes a client. So time advances only while every client waits.
//!
//! Processing takes no time here, so what is measured is the protocol over the links. A write that needs no other node
//! is acknowledged at once. The same seed gives the same numbers on every machine.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_lite::future;

use crate::lab::error::RunError;
use crate::lab::plan::mix::Mix;
use crate::lab::plan::point::Point;
use crate::lab::results::hosts::Hosts;
use crate::lab::results::run::Run;
use crate::lab::run::driver;
use crate::lab::run::observations::RunState;
use crate::lab::run::testbed::{Testbed, value_in};
use crate::protocol::cluster::layout::Layout;
use crate::protocol::cluster::table::StoredTable;
use crate::protocol::model::config::FANOUT_DEFAULT;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::shard::copies::{Copies, RETRY_DELAY_MIN};
use crate::protocol::shard::narration::recording::{Note, Timeline};
use crate::protocol::wire::outcome::{Token, Written};
use crate::server::rpc::probe::Echoes;
use crate::sim::experiment::Experiment;
use crate::sim::linearizable::Unanswered;
use crate::sim::plan::{Settings, StrongSettings};
use crate::sim::rig::{CommandReply, Rig, RigOptions, RigOutput};

/// Performs run number `run` of `point`.
pub(crate) fn measure_point(point: &Point, run: usize) -> Result<Run, RunError> {
    let run_state = RunState::new(point, run);
    let state = State {
        rig: build_rig(point, run_state.workload.seed),
        layout: point.layout().unwrap_or(Layout::ONE),
        last_id: 0,
        wakers: BTreeMap::new(),
        replies: BTreeMap::new(),
        copy_waits: BTreeMap::new(),
    };
    let testbed = SimulatedTestbed { point, run_state: &run_state, state: RefCell::new(state) };
    let woken = Arc::new(WokenFlag::default());
    let waker = Waker::from(Arc::clone(&woken));
    let mut measured = Box::pin(driver::measure(&testbed, point, &run_state));
    loop {
        if let Poll::Ready(run) = measured.as_mut().poll(&mut Context::from_waker(&waker)) {
            return run;
        }
        while !woken.0.swap(false, Ordering::Relaxed) {
            testbed.state.borrow_mut().advance(&run_state);
        }
    }
}

/// Creates the simulated cluster for `point`.
fn build_rig(point: &Point, seed: u64) -> Rig {
    // The cluster starts in strong mode (`starts`), and stays in it (`is_judged`).
    let strong = StrongSettings { starts: true, voters: point.voter_count(), is_judged: true };
    let experiment = Experiment {
        nodes: point.nodes,
        profile: (*point.profile).clone(),
        settings: Settings {
            strategy: point.spreading.strategy,
            eager: point.spreading.eager,
            interval: point.interval,
            fanout: point.fanout.unwrap_or(FANOUT_DEFAULT),
            strong: point.is_strong().then_some(strong),
            roster: point.is_strong() || point.shape.is_some(),
            durability: point.durability(),
            ..Settings::default()
        },
        // The driver's clients issue the writes.
        writes: Vec::new(),
        deadline: point.deadline,
        seed,
    };
    let options = RigOptions {
        clock: point.clock,
        layout: point.layout(),
        overlay: point.overlay((0..point.nodes).map(Rig::id).collect()),
        initial_members: point.initial_node_count(),
        starts_nodes_later: point.conditions.joiner.is_some(),
        decides_locally: point.conditions.workload == Some(Mix::Append),
    };
    Rig::new(&experiment, options)
}

/// A waker that only records that it was woken.
#[derive(Default)]
struct WokenFlag(AtomicBool);

impl Wake for WokenFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// What a client waits for. `Time` sorts first, so the first key of `State::wakers` is the earliest timer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    Time(Time),
    /// The reply to a command, or a peer's answer to the queries of a `WAIT`.
    Reply(Token),
    /// Any step at this node.
    Node(usize),
}

/// The simulated cluster, and the clients that wait for it.
struct State {
    rig: Rig,
    layout: Layout,
    /// The last id given to a request or a wait.
    last_id: u64,
    /// The waker of each wait, by what it waits for and its id.
    wakers: BTreeMap<(Awaited, u64), Waker>,
    /// The replies that their clients have not taken yet.
    replies: BTreeMap<Token, CommandReply>,
    /// The progress of each `WAIT` that is under way.
    copy_waits: BTreeMap<Token, Copies>,
}

impl State {
    /// Performs the cluster's next step. If none is due before the clients' earliest timer, advances the time to that
    /// timer and fires it.
    fn advance(&mut self, run_state: &RunState) {
        let Some(&(Awaited::Time(timer_at), _)) = self.wakers.keys().next() else {
            unreachable!("every wait of the driver has a deadline");
        };
        match self.rig.step(timer_at) {
            Some(node) => self.process_output(run_state, node),
            None => wake_waiters(&mut self.wakers, Awaited::Time(timer_at)),
        }
    }

    /// Processes the events and replies from a node's last step, and wakes the clients that wait for them.
    fn process_output(&mut self, run_state: &RunState, node: usize) {
        let now = self.rig.now();
        for id in self.layout.ids() {
            if let Some(shard) = self.rig.shard(node, id) {
                run_state.observe_vector(node, now, id, shard.vector());
            }
        }
        self.rig.drain_outputs(|output| match output {
            RigOutput::Event(node, event) => run_state.observe_event(node, now, event),
            RigOutput::Reply(token, reply) => {
                self.replies.insert(token, reply);
                wake_waiters(&mut self.wakers, Awaited::Reply(token));
            }
            // A peer says whether it has the write that a `WAIT` asked about.
            RigOutput::CopyAnswer(token, answer) => {
                self.copy_waits.entry(token).and_modify(|it| it.on_reply(answer));
                wake_waiters(&mut self.wakers, Awaited::Reply(token));
            }
        });
        wake_waiters(&mut self.wakers, Awaited::Node(node));
    }
}

/// Removes and wakes all waits for `awaited`.
fn wake_waiters(wakers: &mut BTreeMap<(Awaited, u64), Waker>, awaited: Awaited) {
    wakers
        .extract_if((awaited, 0)..=(awaited, u64::MAX), |_, _| true)
        .for_each(|(_, waker)| waker.wake());
}

struct SimulatedTestbed<'a> {
    point: &'a Point,
    run_state: &'a RunState,
    state: RefCell<State>,
}

impl SimulatedTestbed<'_> {
    fn next_id(&self) -> u64 {
        let mut state = self.state.borrow_mut();
        state.last_id += 1;
        state.last_id
    }

    /// Waits until `check` returns a value. It is called again whenever `awaited` happens.
    async fn wait<T>(&self, awaited: Awaited, check: impl Fn(&mut State) -> Option<T>) -> T {
        let id = self.next_id();
        let poll = |context: &mut Context<'_>| {
            let mut state = self.state.borrow_mut();
            let Some(found) = check(&mut state) else {
                state.wakers.insert((awaited, id), context.waker().clone());
                return Poll::Pending;
            };
            Poll::Ready(found)
        };
        poll_fn(poll).await
    }

    /// Applies an action to the simulation, then processes the node's output.
    fn act(&self, node: usize, with_rig: impl FnOnce(&mut Rig)) {
        let mut state = self.state.borrow_mut();
        with_rig(&mut state.rig);
        state.process_output(self.run_state, node);
    }

    /// Sends the write command `name` with a key and a value.
    async fn write(
        &self,
        node: usize,
        name: &[u8],
        key: &[u8],
        value: &[u8],
    ) -> Result<Written, Unanswered> {
        let (_, written) = self.request(node, &[name, key, value]).await?;
        let (stamp, dot) = written.ok_or(Unanswered::Unknown)?;
        Ok(Written { shard: self.state.borrow().layout.shard_of(key), stamp, dot })
    }

    /// Sends a command to a node, and waits for its reply.
    async fn request(&self, node: usize, arguments: &[&[u8]]) -> CommandReply {
        let token = Token(self.next_id());
        self.act(node, |rig| rig.submit(node, token, arguments));
        self.wait(Awaited::Reply(token), |state| state.replies.remove(&token)).await
    }
}

impl Hosts for SimulatedTestbed<'_> {
    fn size(&self) -> usize {
        self.point.nodes
    }

    fn id(&self, node: usize) -> Option<NodeId> {
        self.state.borrow().rig.is_up(node).then(|| Rig::id(node))
    }

    fn table(&self, node: usize) -> Option<Arc<StoredTable>> {
        self.point.layout().and_then(|_| self.state.borrow().rig.table(node))
    }

    fn with_shard<T>(
        &self,
        node: usize,
        shard: ShardId,
        read: impl FnOnce(&Shard, Time) -> T,
    ) -> Option<T> {
        let state = self.state.borrow();
        Some(read(state.rig.shard(node, shard)?, state.rig.now()))
    }
}

impl Testbed for SimulatedTestbed<'_> {
    fn now(&self) -> Time {
        self.state.borrow().rig.now()
    }

    async fn sleep_until(&self, at: Time) {
        self.wait(Awaited::Time(at), |state| (state.rig.now() >= at).then_some(())).await;
    }

    async fn link(&self) -> Result<(), RunError> {
        let warm_up = self.state.borrow().rig.warm_up;
        self.sleep(warm_up).await;
        Ok(())
    }

    fn start_profile(&self, profile_node_zero: usize) {
        self.act(profile_node_zero, |rig| rig.begin_profile(profile_node_zero));
    }

    async fn set(&self, node: usize, key: &[u8], value: &[u8]) -> Result<Written, Unanswered> {
        self.write(node, b"SET", key, value).await
    }

    async fn get(&self, node: usize, key: &[u8]) -> Option<Option<Vec<u8>>> {
        let (answer, _) = self.request(node, &[b"GET", key]).await.ok()?;
        value_in(answer)
    }

    async fn get_locally(&self, node: usize, key: &[u8]) -> Option<Option<Vec<u8>>> {
        let state = self.state.borrow();
        value_in(state.rig.read_locally(node, state.layout.shard_of(key), &[b"GET", key])?)
    }

    async fn append(&self, node: usize, key: &[u8], value: &[u8]) -> Result<Written, Unanswered> {
        self.write(node, b"APPEND", key, value).await
    }

    /// Implements `WAIT`: queries the peers as a server does, until `count` of them have confirmed the write. If `node`
    /// does not have the write, a replica that has it sends the queries, and a round trip to that replica is added.
    async fn wait_copies(&self, node: usize, written: Written, count: usize, replicas: &[usize]) {
        let is_holder = |candidate: &&usize| {
            self.with_shard(**candidate, written.shard, |shard, _| shard.holds(written.dot))
                == Some(true)
        };
        let querying_node = *[node].iter().chain(replicas).find(is_holder).unwrap_or(&replicas[0]);
        let (token, mut is_enough) = (Token(self.next_id()), false);
        // Each pass sends the queries that are due, and waits for enough answers or the time to retry.
        while !is_enough {
            {
                let state = &mut *self.state.borrow_mut();
                let copies = state
                    .copy_waits
                    .entry(token)
                    .or_insert_with(|| Copies::new(token, written.dot));
                state.rig.request_copies(querying_node, written.shard, copies);
                state.process_output(self.run_state, querying_node);
            }
            let has_enough =
                |state: &mut State| (state.copy_waits[&token].confirmed() >= count).then_some(true);
            let retry_is_due = async {
                self.sleep(RETRY_DELAY_MIN).await;
                false
            };
            is_enough =
                future::or(self.wait(Awaited::Reply(token), has_enough), retry_is_due).await;
        }
        self.state.borrow_mut().copy_waits.remove(&token);
        let round_trip = (querying_node != node)
            .then(|| self.state.borrow_mut().rig.round_trip(node, querying_node));
        self.sleep(round_trip.unwrap_or(Duration::ZERO)).await;
    }

    async fn wait_visible(&self, node: usize, Written { shard, dot, .. }: Written) {
        // At a node without a replica of the shard there is nothing to wait for.
        let is_visible = |state: &mut State| {
            state.rig.shard(node, shard).is_none_or(|replica| replica.holds(dot)).then_some(())
        };
        self.wait(Awaited::Node(node), is_visible).await;
    }

    fn silence(&self, node: usize, is_silent: bool) {
        self.act(node, |rig| rig.set_paused(node, is_silent));
    }

    async fn stop(&self, node: usize) {
        self.act(node, |rig| rig.stop(node));
    }

    async fn start(&self, node: usize) -> Result<(), RunError> {
        self.act(node, |rig| rig.start(node));
        Ok(())
    }

    fn start_trace(&self, node: usize, _: Duration) {
        self.state.borrow_mut().rig.start_trace(node);
    }

    fn record(&self, node: usize, note: Note) {
        self.state.borrow_mut().rig.record(node, note);
    }

    fn finish_trace(&self, node: usize) -> Option<Timeline> {
        self.state.borrow_mut().rig.finish_trace(node)
    }

    async fn ping(&self, node: usize, peers: &[usize], count: u16, _: Duration) -> Vec<Echoes> {
        let mut rng = fastrand::Rng::with_seed(self.run_state.workload.seed ^ node as u64);
        let rig = &self.state.borrow().rig;
        let echoes =
            |peer: &usize| (0..count).filter_map(|_| rig.ping(node, *peer, &mut rng)).collect();
        peers.iter().map(echoes).map(Echoes::Direct).collect()
    }

    fn sent(&self) -> Vec<(&'static str, u64, u64)> {
        self.state
            .borrow()
            .rig
            .sent_by_kind()
            .map(|(kind, it)| (kind, it.messages, it.bytes))
            .collect()
    }
}
