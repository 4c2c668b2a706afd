//! Random runs with large values: the scenarios `pictures` and `shards-pictures` of `quorumor simulate`. A *picture* is
//! a large value. A failed check is returned as a `Violation`.
//!
//! A seed determines the links, the size of a picture, and a few *episodes*, such as a failover or an overload. Every
//! node has clients with small requests during an episode, and the cluster must converge after it.
//!
//! Two more episodes may follow. In some runs, the primary is cut off while a client writes one picture after another.
//! And with an odd seed, a node fails while it receives a picture that it may have to forward to the other receivers.
//!
//! Half of the odd seeds limit the rate of each node's uplink, and give one node a rate of its own. All other seeds
//! limit the rate of each link, or of a medium that all nodes use.

use std::ops::Range;
use std::time::Duration;

use twox_hash::XxHash3_64;

use super::clients::Key;
use super::cluster::{Cluster, Conditions, SMALL_BYTES};
use super::links::Links;
use crate::protocol::cluster::layout::Layout;
use crate::protocol::command::operation::Mode;
use crate::sim::check::Violation;
use crate::sim::rig::FAILURE_DETECTION_DELAY;
use crate::sim::story::Story;
use crate::sim::trial::Verdict;
use crate::sim::variation::recent_level;

const MS: Duration = Duration::from_millis(1);

const EPISODES: usize = 3;

/// The rates from which a run draws, in Mbit/s.
const RATES_MBIT: [u32; 7] = [5, 10, 20, 20, 50, 100, 1_000];

/// The largest sizes are rare, because a run's cost is proportional to its bytes.
const PICTURE_BYTES: [usize; 10] =
    [100, 2_000, 20_000, 20_000, 60_000, 200_000, 200_000, 1_000_000, 3_000_000, 5_000_000];

/// Limits on how much is written in an overload, or by a node while it is cut off. Two writes are always allowed.
const BURST_BYTES_MAX: usize = 6_000_000;
const BURST_WRITES_MAX: usize = 1_000;

/// The size of each picture in `outage_in_stream`, where a client writes a steady stream of them.
const STREAM_PICTURE_BYTES: usize = 1_000_000;
/// How many milliseconds the stream runs before the outage. The log is first truncated after about 10 s, so the outage
/// comes before that in some runs and after it in others.
const STREAM_LEAD_MS: Range<u32> = 5_000..12_000;

/// Random loads on one layout.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Scenario {
    /// Its name.
    pub name: &'static str,
    /// What happens in it, in one sentence.
    pub about: &'static str,
    is_partitioned: bool,
}

/// The scenarios with large values.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "pictures",
        about: "values up to 5 MB on narrow links, through switches, failovers, returns and overload",
        is_partitioned: false,
    },
    Scenario {
        name: "shards-pictures",
        about: "partitioned: values up to 5 MB on narrow links, through the same",
        is_partitioned: true,
    },
];

/// Draws the episodes of a run, and performs them on the cluster.
struct Script {
    cluster: Cluster,
    rng: fastrand::Rng,
    node_count: usize,
    mode: Mode,
    picture_bytes: usize,
    /// Whether the run ends with `fail_forwarder`.
    fails_forwarder: bool,
    /// Whether a random node's links get extra delay in each episode.
    varies_delays: bool,
}

impl Scenario {
    /// The scenario with this name.
    pub fn named(name: &str) -> Option<Self> {
        SCENARIOS.iter().find(|scenario| scenario.name == name).copied()
    }

    /// Runs one seed. `nodes` is the cluster size, which is raised to at least 3. Without it, the size is drawn from
    /// the seed. `story` receives the trace.
    pub fn run(&self, seed: u64, nodes: Option<usize>, story: Option<&mut Story>) -> Verdict {
        let mut rng = fastrand::Rng::with_seed(seed ^ XxHash3_64::oneshot(self.name.as_bytes()));
        // Drawn even if it is not used, so that a replay with `--nodes` is the same run.
        let drawn_node_count = [3, 4, 5, 5][rng.usize(..4)];
        let (nodes, level) = (nodes.unwrap_or(drawn_node_count).max(3), recent_level(seed));
        let limits_uplinks = seed % 4 == 1;
        let links = if limits_uplinks {
            draw_uplinks(&mut rng, nodes)
        } else {
            draw_links(&mut rng, nodes)
        };
        let mut conditions = Conditions::new(nodes, links.profile());
        (conditions.name, conditions.seed, conditions.level) = (self.name, seed, level);
        let voters = if nodes >= 5 && rng.bool() { 5 } else { 3 };
        if self.is_partitioned {
            conditions.layout = Layout::new(rng.usize(1..=4), voters).ok();
        } else {
            conditions.voters = voters;
        }
        let mut script = Script {
            cluster: Cluster::new(conditions),
            node_count: nodes,
            mode: if rng.u8(..4) == 0 { Mode::Eventual } else { Mode::Strong },
            picture_bytes: PICTURE_BYTES[rng.usize(..PICTURE_BYTES.len())],
            fails_forwarder: seed % 2 == 1,
            varies_delays: seed % 5 == 4,
            rng,
        };
        let violation = script.run().err();
        script.cluster.verdict(violation, story)
    }
}

/// Draws a network in which one rate limits each link, or all links together. Some of these networks are wireless, and
/// some have one slow node.
fn draw_links(rng: &mut fastrand::Rng, nodes: usize) -> Links {
    let rate = RATES_MBIT[rng.usize(..RATES_MBIT.len())];
    let links = if rng.bool() { Links::shared(rate) } else { Links::switched(rate) };
    let links = if rng.u8(..3) == 0 { links.wireless() } else { links };
    match rng.u8(..4) {
        0 => links.with_slow(rng.usize(..nodes), RATES_MBIT[0].max(rate / 10)),
        _ => links,
    }
}

/// Draws a network that limits each node's uplink. One node's rate is drawn separately.
fn draw_uplinks(rng: &mut fastrand::Rng, nodes: usize) -> Links {
    let [rate, one_node_rate] = [(); 2].map(|()| RATES_MBIT[rng.usize(..RATES_MBIT.len())]);
    Links::ports(rate).with_port(rng.usize(..nodes), one_node_rate)
}

// The episodes use two methods of `Cluster` throughout. `pass` runs the simulation for a given time. `settle` stops the
// clients, waits for convergence and checks the data.
impl Script {
    fn run(&mut self) -> Result<(), Violation> {
        self.cluster.form(self.mode)?;
        for _ in 0..EPISODES {
            let delayed_node = self.varies_delays.then(|| self.rng.usize(..self.node_count));
            delayed_node
                .into_iter()
                .for_each(|it| self.cluster.set_delay(it, MS * self.rng.u32(2..10)));
            match self.rng.u8(..9) {
                0 | 1 => self.switch_during_transfer()?,
                2 | 3 => self.failover()?,
                4 | 5 => self.late_writes()?,
                6 => self.overload()?,
                _ => self.write_and_read_picture()?,
            }
            self.cluster.await_replies()?;
            self.cluster.settle()?;
        }
        if self.rng.u8(..3) == 0 {
            self.outage_in_stream()?;
            self.cluster.settle()?;
        }
        if self.fails_forwarder {
            self.fail_forwarder()?;
            self.cluster.settle()?;
        }
        Ok(())
    }

    /// Fails a receiver of a picture, within the time that the writer needs to send one copy. The other receivers must
    /// get the picture before that node returns, even if it was to forward a stripe to them.
    fn fail_forwarder(&mut self) -> Result<(), Violation> {
        self.picture_bytes =
            self.picture_bytes.clamp(STREAM_PICTURE_BYTES / 5, STREAM_PICTURE_BYTES);
        self.begin_episode("a forwarder's fault");
        let writer = self.rng.usize(..self.node_count);
        let failing_node = (writer + self.rng.usize(1..self.node_count)) % self.node_count;
        let key = self.cluster.set(writer, self.picture_bytes)?;
        let one_copy_time =
            self.cluster.transfer_time(self.picture_bytes) / (self.node_count as u32 - 1);
        self.cluster.pass(one_copy_time.mul_f64(self.rng.f64()))?;
        if self.mode == Mode::Eventual {
            self.cluster.allow_unknown_writes_via(failing_node);
        }
        let fail = [Cluster::crash, Cluster::freeze, Cluster::cut_off][self.rng.usize(..3)];
        fail(&mut self.cluster, failing_node);
        self.cluster.await_copies(key)?;
        self.cluster.bring_back(failing_node)
    }

    /// Cuts off the primary for a few seconds, while a client at another node writes one picture after another. The
    /// primary's own clients must get their replies although that stream goes on.
    fn outage_in_stream(&mut self) -> Result<(), Violation> {
        self.switch(Mode::Strong)?;
        self.cluster.settle()?;
        self.picture_bytes = STREAM_PICTURE_BYTES;
        self.begin_episode("an outage in a stream");
        let failing_node = self.cluster.primary().unwrap_or(0);
        let pause = self.cluster.transfer_time(self.picture_bytes).max(1_000 * MS);
        let writer = (failing_node + self.rng.usize(1..self.node_count)) % self.node_count;
        self.cluster.start_writer(writer, self.picture_bytes, pause);
        self.cluster.pass(MS * self.rng.u32(STREAM_LEAD_MS))?;
        self.cluster.cut_off_while_writing(failing_node)?;
        self.cluster.pass(MS * self.rng.u32(1_000..4_000))?;
        self.cluster.bring_back(failing_node)?;
        self.cluster.await_replies()
    }

    /// Writes a picture, and reads it at two random nodes.
    fn write_and_read_picture(&mut self) -> Result<(), Violation> {
        self.begin_episode("posts");
        let key = self.begin_picture_write()?;
        self.cluster.await_replies()?;
        (0..2).try_for_each(|_| self.cluster.get(self.rng.usize(..self.node_count), key))
    }

    /// Switches the mode while a picture is in flight.
    fn switch_during_transfer(&mut self) -> Result<(), Violation> {
        self.begin_episode("a toggle");
        let key = self.begin_picture_write()?;
        self.switch(if self.mode == Mode::Strong { Mode::Eventual } else { Mode::Strong })?;
        self.cluster.get(self.rng.usize(..self.node_count), key)
    }

    /// Fails a node, usually the primary, while a picture is in flight.
    fn failover(&mut self) -> Result<(), Violation> {
        if self.mode == Mode::Eventual {
            self.switch(Mode::Strong)?;
            self.cluster.settle()?;
        }
        self.begin_episode("a failover");
        let random_node = self.rng.usize(..self.node_count);
        let failing_node =
            self.cluster.primary().filter(|_| self.rng.u8(..4) > 0).unwrap_or(random_node);
        let key = self.begin_picture_write()?;
        if self.rng.bool() {
            self.cluster.crash(failing_node)
        } else {
            self.cluster.cut_off(failing_node)
        }
        self.cluster.pass(MS * self.rng.u32(..3_000))?;
        self.cluster.await_replies()?;
        self.cluster
            .get((failing_node + self.rng.usize(1..self.node_count)) % self.node_count, key)?;
        self.cluster.await_replies()?;
        self.cluster.bring_back(failing_node)?;
        self.cluster.pass(1_000 * MS)
    }

    /// A node writes pictures while it is cut off, and in most runs misses a switch to strong mode.
    fn late_writes(&mut self) -> Result<(), Violation> {
        if self.mode == Mode::Strong {
            self.switch(Mode::Eventual)?;
            self.cluster.settle()?;
        }
        let offline_node = self.rng.usize(..self.node_count);
        self.cluster.cut_off(offline_node);
        self.cluster.pass(2 * FAILURE_DETECTION_DELAY)?;
        let write_count = self.draw_burst_length();
        self.begin_episode(&format!("{write_count} offline writes"));
        (0..write_count)
            .try_for_each(|_| self.cluster.set(offline_node, self.picture_bytes).map(drop))?;
        if self.rng.u8(..4) > 0 {
            self.switch(Mode::Strong)?;
        }
        self.cluster.bring_back(offline_node)?;
        self.cluster.pass(1_000 * MS + self.cluster.transfer_time(write_count * self.picture_bytes))
    }

    /// Clients write pictures 10 times as fast as the links can carry them.
    fn overload(&mut self) -> Result<(), Violation> {
        let write_count = self.draw_burst_length();
        self.begin_episode(&format!("a burst of {write_count} writes"));
        self.cluster.overload();
        for _ in 0..write_count {
            self.cluster.set(self.rng.usize(..self.node_count), self.picture_bytes)?;
            self.cluster.pass(self.cluster.transfer_time(self.picture_bytes) / 10)?;
        }
        Ok(())
    }

    /// Traces the start of an episode, and starts a writer and a reader of small values at every node.
    fn begin_episode(&mut self, episode: &str) {
        self.cluster.trace_action(format!(
            "{episode}, with values of {} bytes in {} mode",
            self.picture_bytes, self.mode
        ));
        let pause =
            100 * MS * self.node_count as u32 + self.cluster.transfer_time(self.picture_bytes) / 8;
        for node in 0..self.node_count {
            self.cluster.start_writer(node, SMALL_BYTES, pause);
            self.cluster.start_reader(node, pause);
        }
    }

    /// Writes a picture at a random node, and returns at a random point of its transfer.
    fn begin_picture_write(&mut self) -> Result<Key, Violation> {
        let key = self.cluster.set(self.rng.usize(..self.node_count), self.picture_bytes)?;
        self.cluster.pass(
            (5 * MS + self.cluster.transfer_time(self.picture_bytes)).mul_f64(self.rng.f64()),
        )?;
        Ok(key)
    }

    fn draw_burst_length(&mut self) -> usize {
        self.rng.usize(2..=(BURST_BYTES_MAX / self.picture_bytes).clamp(2, BURST_WRITES_MAX))
    }

    fn switch(&mut self, to: Mode) -> Result<(), Violation> {
        self.mode = to;
        self.cluster.switch(to)
    }
}
