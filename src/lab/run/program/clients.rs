//! The clients of Maelstrom's broadcast workload: they set the nodes up, broadcast the planned writes, and poll.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::network::Network;
use super::processes::{Failure, excerpt};
use super::readings::Readings;
use crate::lab::plan::point::Point;
use crate::lab::plan::workload::PlannedWrite;
use crate::lab::summary::finished::Run;
use crate::lab::summary::result::Costs;
use crate::lab::summary::saturation::LoadMeter;

/// The pause between two polls of a node, for each node of the cluster. It grows with the values that a read returns.
const POLL_PAUSE: Duration = Duration::from_micros(400);
const POLL_PAUSE_PER_VALUE: Duration = Duration::from_nanos(600);

/// About how many writes of a run are read at another node as soon as they are acknowledged.
const PROBES: usize = 200;

/// How long a node may take to answer if `--deadline` is shorter.
const PATIENCE_MIN: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
enum Request {
    /// `init` or `topology`.
    SetUp(&'static str),
    Broadcast(usize),
    Poll,
    /// A read that is stale if it lacks this write.
    Probe(usize),
}

impl Request {
    fn kind(self) -> &'static str {
        match self {
            Self::SetUp(kind) => kind,
            Self::Broadcast(_) => "broadcast",
            Self::Poll | Self::Probe(_) => "read",
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Polling {
    is_open: bool,
    next: Duration,
    /// When the last successful poll was sent.
    succeeded: Duration,
    /// Since when its polls have got errors only.
    refused: Option<Duration>,
}

pub(super) struct Clients<'a> {
    point: &'a Point,
    network: Network<'a>,
    readings: Readings,
    /// By `msg_id`, and so the oldest first: each request with its node and its time.
    open: BTreeMap<u64, (Request, usize, Duration)>,
    polling: Vec<Polling>,
    patience: Duration,
}

impl<'a> Clients<'a> {
    pub(super) async fn run(
        point: &'a Point,
        number: usize,
        network: Network<'a>,
    ) -> Result<Run, Failure> {
        let nodes = point.configuration.nodes;
        let mut plan = point.config.workload(nodes, number).plan();
        plan.iter_mut().for_each(|write| write.key = write.index);
        let mut clients = Self {
            point,
            network,
            readings: Readings::new(nodes, &plan),
            open: BTreeMap::new(),
            polling: vec![Polling::default(); nodes],
            patience: point.config.deadline.max(PATIENCE_MIN),
        };
        clients.set_up().await?;
        let meter = LoadMeter::start();
        clients.network.begin(&point.configuration.profile);
        clients.load(&plan).await?;
        let (end, load) = (clients.network.now(), meter.read());
        let costs = Costs { seconds: end.as_secs_f64(), ..clients.network.costs };
        // A node may have dropped a value since it was last polled.
        while clients.polling.iter().any(|it| it.succeeded < end) || clients.awaits_acks() {
            clients.step(Duration::MAX, |it, node| it.polling[node].succeeded < end).await?;
        }
        let mut run = clients.readings.into_run(point, number, costs);
        run.detail.busy_percent = load.map(|it| it.busy_percent);
        Ok(run)
    }

    async fn set_up(&mut self) -> Result<(), Failure> {
        let (nodes, graph) = (0..self.polling.len(), self.point.graph());
        let names: Vec<_> = nodes.clone().map(|it| format!("n{it}")).collect();
        let neighbours = |node: usize| -> Vec<_> {
            let is_edge = |other: &usize| {
                graph.as_ref().map_or(*other != node, |it| it.neighbours(node).contains(other))
            };
            nodes.clone().filter(is_edge).map(|it| &names[it]).collect()
        };
        let topology: BTreeMap<_, _> =
            nodes.clone().map(|it| (&names[it], neighbours(it))).collect();
        self.ask_all("init", |node| json!({ "node_id": names[node], "node_ids": names })).await?;
        self.ask_all("topology", |_| json!({ "topology": topology })).await
    }

    async fn ask_all(
        &mut self,
        kind: &'static str,
        body: impl Fn(usize) -> Value,
    ) -> Result<(), Failure> {
        (0..self.polling.len()).for_each(|node| self.send(Request::SetUp(kind), node, body(node)));
        while !self.open.is_empty() {
            self.step(Duration::MAX, |_, _| false).await?;
        }
        Ok(())
    }

    /// Issues the writes, and waits until all nodes have them or the deadline has passed.
    async fn load(&mut self, plan: &[PlannedWrite]) -> Result<(), Failure> {
        let is_behind = |it: &Self, node| it.readings.is_behind(node);
        for write in plan {
            while self.network.now() < write.at {
                self.step(write.at, is_behind).await?;
            }
            self.readings.issued(write, self.network.now());
            self.send(
                Request::Broadcast(write.index),
                write.node,
                json!({ "message": write.index }),
            );
        }
        let end = self.network.now() + self.point.config.deadline;
        while self.network.now() < end
            && (self.awaits_acks() || self.readings.missing().next().is_some())
        {
            self.step(end, is_behind).await?;
        }
        Ok(())
    }

    fn awaits_acks(&self) -> bool {
        self.open.values().any(|it| matches!(it.0, Request::Broadcast(_)))
    }

    fn send(&mut self, request: Request, node: usize, mut body: Value) {
        body["type"] = request.kind().into();
        let id = self.network.request(node, body);
        self.open.insert(id, (request, node, self.network.now()));
    }

    /// Polls the nodes that are due, and takes the next reply if it comes by `until`.
    async fn step(
        &mut self,
        until: Duration,
        needs_poll: impl Fn(&Self, usize) -> bool,
    ) -> Result<(), Failure> {
        let now = self.network.now();
        let mut wake = until.min(now + self.patience);
        for node in 0..self.polling.len() {
            match self.polling[node] {
                it if it.is_open || !needs_poll(self, node) => {}
                it if it.next > now => wake = wake.min(it.next),
                _ => {
                    self.polling[node].is_open = true;
                    self.send(Request::Poll, node, json!({}));
                }
            }
        }
        if let Some(&(_, _, sent)) = self.open.values().next() {
            if now >= sent + self.patience {
                return self.give_up_oldest();
            }
            wake = wake.min(sent + self.patience);
        }
        let Some(reply) = self.network.next_reply(wake).await? else { return Ok(()) };
        // Like Maelstrom's clients, these ignore what answers no open request.
        let id = reply["in_reply_to"].as_f64().map(|it| it as u64);
        let Some((request, node, sent)) = id.and_then(|id| self.open.remove(&id)) else {
            return Ok(());
        };
        self.take(request, node, sent, &reply).map_err(|expected| {
            let what = format!(
                "answered {} with {}. Expected {expected}",
                request.kind(),
                excerpt(reply.to_string().as_bytes())
            );
            Failure { node, what }
        })
    }

    /// A node may hold a broadcast for ever, as in a partition. One that answers nothing else hangs.
    fn give_up_oldest(&mut self) -> Result<(), Failure> {
        let Some((_, (request, node, _))) = self.open.pop_first() else { return Ok(()) };
        if let Request::Broadcast(write) = request {
            self.readings.failed(write, "no reply");
            return Ok(());
        }
        let (messages, nodes) = (self.network.costs.messages, self.polling.len());
        let advice = match messages > (4 * nodes * self.point.config.writes) as u64 {
            true => format!(
                "The nodes have sent each other {messages} messages: pass on only what is new, or lower --rate"
            ),
            false => "Reply with in_reply_to and flush the output, or raise --deadline".to_owned(),
        };
        Err(Failure {
            node,
            what: format!("did not answer {} within {:?}. {advice}", request.kind(), self.patience),
        })
    }

    /// The error says what the reply should have been.
    fn take(
        &mut self,
        request: Request,
        node: usize,
        sent: Duration,
        reply: &Value,
    ) -> Result<(), String> {
        let (now, nodes) = (self.network.now(), self.polling.len());
        let is_ok =
            reply["type"].as_str().and_then(|it| it.strip_suffix("_ok")) == Some(request.kind());
        let (is_error, polling) = (reply["type"] == "error", &mut self.polling[node]);
        let values = || match reply.get("messages") {
            Some(Value::Array(values)) => Ok(&values[..]),
            // Go prints an empty slice as null, or leaves it out. A list under another name is a mistake.
            Some(Value::Null) | None
                if reply.as_object().is_some_and(|it| !it.values().any(Value::is_array)) =>
            {
                Ok(&[][..])
            }
            _ => Err("a list named messages"),
        };
        match request {
            Request::SetUp(_) if is_ok => {}
            Request::Broadcast(write) if is_ok => {
                self.readings.acked(write, now);
                if nodes > 1 && write.is_multiple_of(self.point.config.writes.div_ceil(PROBES)) {
                    let other = node + fastrand::Rng::with_seed(write as u64).usize(1..nodes);
                    self.send(Request::Probe(write), other % nodes, json!({}));
                }
            }
            Request::Probe(write) if is_ok => self.readings.probed(write, values()?),
            Request::Poll if is_ok => {
                self.readings.polled(node, values()?, sent, now);
                let pause = POLL_PAUSE + POLL_PAUSE_PER_VALUE * values()?.len() as u32;
                *polling = Polling {
                    next: now + pause * nodes as u32,
                    succeeded: sent,
                    ..Polling::default()
                };
            }
            Request::Broadcast(write) if is_error => {
                self.readings.failed(write, &excerpt(reply.to_string().as_bytes()))
            }
            Request::Probe(_) if is_error => {}
            Request::Poll
                if is_error && now < *polling.refused.get_or_insert(now) + self.patience =>
            {
                (polling.is_open, polling.next) = (false, now + POLL_PAUSE * nodes as u32);
            }
            _ => return Err(format!("the type {}_ok", request.kind())),
        }
        Ok(())
    }
}
