//! Routes the messages of a user's node program, which speaks Maelstrom's protocol of JSON lines. Messages between
//! nodes cross the emulated links of a network profile. Messages to and from clients arrive at once.
//!
//! Nodes are named `n0`, `n1` and so on. Each has one client, whose number is one higher: `c1` belongs to `n0`.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::envelope;
use super::processes::{Failure, Processes, excerpt};
use crate::lab::results::record::Costs;
use crate::protocol::profile::topology::Graph;
use crate::protocol::profile::{Fate, LinkState, Profile, SharedBottlenecks};

/// The most bytes of messages that are in flight or queued for a node's input.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

/// The nodes count as flooding once their replies exceed the requests by this many.
const STRAY_REPLIES_MAX: u64 = 200_000;

/// `next_reply` yields after this many lines, so that other tasks and Ctrl-C are handled.
const LINES_PER_YIELD: u64 = 64;

/// A message as a node prints it. `src` and `body` are passed on as they are.
#[derive(Deserialize)]
#[serde(expecting = "an object with src, dest and body")]
struct Envelope<'a> {
    #[serde(borrow)]
    src: Option<&'a RawValue>,
    #[serde(borrow)]
    dest: Cow<'a, str>,
    #[serde(borrow)]
    body: &'a RawValue,
}

/// A message to a client.
pub(super) struct Reply {
    /// The number in the client's name.
    pub(super) client: usize,
    /// Whether the message has a string as its `src`.
    pub(super) has_src: bool,
    pub(super) body: Value,
}

/// The network between the nodes' processes and their clients. Times count from `started_at`.
pub(super) struct Network<'a> {
    processes: &'a mut Processes,
    nodes: usize,
    started_at: Instant,
    /// The link of each ordered pair, at index `sender * nodes + receiver`. Empty until the load begins.
    links: Vec<LinkState>,
    /// The limiter of each node's total send rate, if the profile has one.
    uplinks: Vec<Option<LinkState>>,
    /// The limiters of the shared medium and of the nodes' receive rates.
    bottlenecks: SharedBottlenecks,
    rng: fastrand::Rng,
    /// The messages in flight as (receiver, line), keyed by arrival time and id.
    in_flight: BTreeMap<(Duration, u64), (usize, String)>,
    in_flight_bytes: usize,
    /// The `id` of the last line that was formatted for a node.
    last_id: u64,
    lines_read: u64,
    /// How many more replies the nodes may send before they count as flooding. Each request adds one.
    replies_left: u64,
    /// The number of messages between nodes, and the bytes of their bodies. `start_load` resets both.
    pub(super) costs: Costs,
    /// The (sender, receiver) of all messages between nodes, including those before the load.
    used_pairs: BTreeSet<(usize, usize)>,
    /// Whether each line is also checked against Maelstrom's stricter rules.
    pub(super) checks_like_maelstrom: bool,
    /// What is wrong with the first line that Maelstrom would reject.
    pub(super) first_rejected_line: Option<String>,
}

impl<'a> Network<'a> {
    pub(super) fn new(processes: &'a mut Processes, nodes: usize, seed: u64) -> Self {
        Self {
            processes,
            nodes,
            started_at: Instant::now(),
            links: Vec::new(),
            uplinks: Vec::new(),
            bottlenecks: SharedBottlenecks::default(),
            rng: fastrand::Rng::with_seed(seed),
            in_flight: BTreeMap::new(),
            in_flight_bytes: 0,
            last_id: 0,
            lines_read: 0,
            replies_left: STRAY_REPLIES_MAX,
            costs: Costs::default(),
            used_pairs: BTreeSet::new(),
            checks_like_maelstrom: false,
            first_rejected_line: None,
        }
    }

    /// Starts the profile's schedule, the clock and the counters. Until then, messages arrive at once.
    pub(super) fn start_load(&mut self, profile: &Profile) {
        self.deliver_due();
        let link =
            |index: usize| LinkState::new(profile.link(index / self.nodes, index % self.nodes));
        self.links = (0..self.nodes * self.nodes).map(link).collect();
        self.uplinks = (0..self.nodes).map(|node| profile.uplink_limiter(node)).collect();
        self.bottlenecks = SharedBottlenecks::of(profile);
        self.started_at = Instant::now();
        self.costs = Costs::default();
    }

    pub(super) fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub(super) fn nodes(&self) -> usize {
        self.nodes
    }

    /// Returns for how long the node has printed no line.
    pub(super) fn silent_for(&self, node: usize) -> Duration {
        self.processes.silent_for(node)
    }

    /// Whether the nodes have sent messages to their neighbours only.
    pub(super) fn respects_topology(&self, graph: &Graph) -> bool {
        self.used_pairs.iter().all(|(from, to)| from == to || graph.neighbours(*from).contains(to))
    }

    /// Sends a node a request of its client, and returns the `msg_id`.
    pub(super) fn send_request(&mut self, node: usize, mut body: Value) -> u64 {
        // The `msg_id` is the id that `format_line` is about to give the message.
        body["msg_id"] = (self.last_id + 1).into();
        let line = self.format_line(format_args!("\"c{}\"", node + 1), node, body);
        self.processes.send(node, &line);
        self.replies_left += 1;
        self.last_id
    }

    /// Routes messages until one is for a client, and returns it. Returns `None` at time `until`.
    pub(super) async fn next_reply(&mut self, until: Duration) -> Result<Option<Reply>, Failure> {
        loop {
            self.deliver_due();
            let wake_at = self.in_flight.keys().next().map_or(until, |(due, _)| until.min(*due));
            let timer = async {
                Timer::at(self.started_at + wake_at).await;
                None
            };
            let line = future::or(async { Some(self.processes.next_line().await) }, timer).await;
            if let Some((node, line)) = line.transpose()? {
                self.lines_read += 1;
                if self.lines_read.is_multiple_of(LINES_PER_YIELD) {
                    future::yield_now().await;
                }
                let reply = self.route(node, &line).map_err(|problem| Failure { node, problem })?;
                self.check_flood()?;
                if reply.is_some() {
                    return Ok(reply);
                }
            }
            if self.now() >= until {
                return Ok(None);
            }
        }
    }

    /// Fails if the nodes send far too many messages or replies. The node that has printed the most lines gets the
    /// blame.
    fn check_flood(&self) -> Result<(), Failure> {
        let problem = if self.in_flight_bytes + self.processes.queued_bytes() > BUFFERED_BYTES_MAX {
            format!(
                "floods the network: over {} MiB of messages are waiting. Pass on only what is new",
                BUFFERED_BYTES_MAX >> 20
            )
        } else if self.replies_left == 0 {
            "floods its clients. Reply once to each request".to_owned()
        } else {
            return Ok(());
        };
        Err(Failure { node: self.processes.most_verbose_node(), problem })
    }

    /// Handles one line of node `from`. A message for a node is put on its link, and a message for a client is
    /// returned. An error continues a sentence that begins with the sender's name.
    fn route(&mut self, from: usize, line: &[u8]) -> Result<Option<Reply>, String> {
        if self.checks_like_maelstrom && self.first_rejected_line.is_none() {
            let flaw = envelope::flaw(line, self.nodes);
            self.first_rejected_line =
                flaw.map(|flaw| format!("Maelstrom rejects a line of n{from}: {flaw}"));
        }
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii();
        if line.is_empty() {
            return Ok(None);
        }
        let malformed = |error: serde_json::Error| {
            let reason = excerpt(error.to_string().replace("line 1 ", "").as_bytes());
            format!(
                "printed a line that is no message ({reason}). Print one JSON object per line, and log to standard error"
            )
        };
        let Envelope { src, dest, body } = serde_json::from_slice(line).map_err(malformed)?;
        let dest_number = |prefix: char| dest.strip_prefix(prefix)?.parse::<usize>().ok();
        if let Some(client) = dest_number('c') {
            self.replies_left -= 1;
            let has_src = src.is_some_and(|it| it.get().starts_with('"'));
            return Ok(Some(Reply {
                client,
                has_src,
                body: serde_json::from_str(body.get()).map_err(malformed)?,
            }));
        }
        let Some(to) = dest_number('n').filter(|it| *it < self.nodes) else {
            return Err(format!(
                "sent a message to \"{}\". The nodes are n0 to n{}, and there are no services",
                excerpt(dest.as_bytes()),
                self.nodes - 1
            ));
        };
        let src = src.ok_or("sent a message without src. Use the node_id of init")?;
        let (now, bytes) = (self.now(), body.get().len());
        self.used_pairs.insert((from, to));
        self.costs.messages += 1;
        self.costs.bytes += bytes as u64;
        // A message arrives at once if there is no link: before the load begins, and from a node to itself.
        let fate = match self.links.get_mut(from * self.nodes + to).filter(|_| from != to) {
            Some(link) => {
                let [medium, downlink] = self.bottlenecks.hops(from, Some(to), now);
                // The message passes three rate limiters: the sender's uplink, the shared medium and the receiver's
                // downlink. Each is given as (limiter, current time, how often the message passes through it).
                let hops = [(self.uplinks[from].as_mut(), now, 1), medium, downlink];
                link.fate_via(hops, now, bytes, &mut self.rng)
            }
            None => Fate::Deliver { after: Duration::ZERO, again: None },
        };
        if let Fate::Deliver { after, again } = fate {
            // `again` is the delay of a duplicate, if the link makes one.
            for delay in [after].into_iter().chain(again) {
                let line = self.format_line(src, to, body);
                self.in_flight_bytes += line.len();
                self.in_flight.insert((now + delay, self.last_id), (to, line));
            }
        }
        Ok(None)
    }

    /// Formats a message as a line with a new `id`. Maelstrom numbers its envelopes, and some programs require that.
    fn format_line(&mut self, src: impl Display, to: usize, body: impl Display) -> String {
        self.last_id += 1;
        format!("{{\"id\":{},\"src\":{src},\"dest\":\"n{to}\",\"body\":{body}}}\n", self.last_id)
    }

    /// Passes the messages whose arrival time has come to their nodes.
    fn deliver_due(&mut self) {
        let now = self.now();
        while let Some(first) = self.in_flight.first_entry().filter(|it| it.key().0 <= now) {
            let (to, line) = first.remove();
            self.in_flight_bytes -= line.len();
            self.processes.send(to, &line);
        }
    }
}
