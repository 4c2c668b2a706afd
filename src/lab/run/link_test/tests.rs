//! Tests `link test` on modelled networks, whose true delays, losses and rates are known.

use super::*;
use crate::lock::Mutex;
use crate::server::rpc::probe::Description;
use crate::server::rpc::{Responses, Timing};

/// One member, with the properties of its own link to the switch or access point.
#[derive(Clone, Copy)]
struct Machine {
    /// The rate in each direction.
    mbit: f64,
    /// The one-way delay.
    delay_ms: f64,
    /// The probability that a packet is lost on this link.
    loss: f64,
    is_wireless: bool,
    /// The machine stops responding after this time.
    lifetime: Duration,
}

const WIRED: Machine =
    Machine { mbit: 100.0, delay_ms: 0.1, loss: 0.0, is_wireless: false, lifetime: Duration::MAX };

/// The rate of the access point.
const MEDIUM_MBIT: f64 = 30.0;

const BYTES_PER_MBIT: f64 = 125e3;

/// A mock cluster that computes its answers from the `machines`. A member's id is its index there.
struct Lan {
    machines: Vec<Machine>,
    /// Two machines whose link takes 30 ms longer.
    detour: Option<[usize; 2]>,
    /// The virtual time that the commands have taken so far.
    elapsed: Mutex<Duration>,
}

impl Lan {
    /// Creates `size` machines: wired ones, followed by `last`.
    fn new(size: usize, last: &[Machine]) -> Self {
        let machines = [&vec![WIRED; size - last.len()], last].concat();
        Self { machines, detour: None, elapsed: Mutex::default() }
    }

    /// Runs the link test through member 0, and returns its report as one line.
    fn run_link_test(&self) -> Result<String, AttachError> {
        let network = future::block_on(measure(self, NodeId(0), &|_| ()))?;
        Ok(Vec::from_iter(network.text(80).split_whitespace()).join(" "))
    }

    fn is_up(&self, node: NodeId) -> bool {
        *self.elapsed.lock() <= self.machines[node.0 as usize].lifetime
    }

    /// Returns the rate in Mbit/s of one of the concurrent `flows`: an equal share of its bottleneck.
    fn rate(&self, (from, to): (usize, usize), flows: &[(usize, usize)]) -> f64 {
        // A transfer crosses the air once for each wireless end.
        let crossings = |&(sender, receiver): &(usize, usize)| {
            [sender, receiver].into_iter().filter(|end| self.machines[*end].is_wireless).count()
        };
        let flows_from = flows.iter().filter(|(sender, _)| *sender == from).count();
        let flows_to = flows.iter().filter(|(_, receiver)| *receiver == to).count();
        let sent = self.machines[from].mbit / flows_from as f64;
        let received = self.machines[to].mbit / flows_to as f64;
        let air = MEDIUM_MBIT / flows.iter().map(crossings).sum::<usize>() as f64;
        sent.min(received).min(if crossings(&(from, to)) > 0 { air } else { f64::MAX })
    }

    /// Returns the echoes of `count` pings between two machines. Each ping crosses both machines' links twice.
    fn echoes(&self, one: usize, other: usize, count: u16) -> Echoes {
        let [a, b] = [one, other].map(|it| self.machines[it]);
        let detour = if self.detour == Some([one.min(other), one.max(other)]) { 30.0 } else { 0.0 };
        let returned = f64::from(count) * ((1.0 - a.loss) * (1.0 - b.loss)).powi(2);
        let time = Duration::from_secs_f64((2.0 * (a.delay_ms + b.delay_ms) + detour) / 1e3);
        Echoes::Direct(vec![time; returned.round() as usize])
    }

    /// Executes a command at `member`. Returns the outcome, and how long the command takes.
    fn serve(
        &self,
        member: usize,
        command: &Command,
        flows: &[(usize, usize)],
    ) -> (Outcome, Duration) {
        let ids = || (0..self.machines.len() as u128).map(NodeId);
        let outcome = match command {
            Command::Ping { peers, count, pause } => {
                let echoes = peers.iter().map(|it| self.echoes(member, it.0 as usize, *count));
                let time = *pause * u32::from(*count) * peers.len() as u32;
                return (Outcome::Echoes(echoes.collect()), time);
            }
            Command::Fetch(from, time) => {
                let rate = self.is_up(*from).then(|| self.rate((from.0 as usize, member), flows));
                return (Outcome::Rate(rate.map(|mbit| (mbit * BYTES_PER_MBIT) as f32)), *time);
            }
            Command::Describe => Outcome::Described(Description {
                mode: Mode::Eventual,
                epoch: 0,
                unready: None,
                spreading: Default::default(),
                interval: Duration::ZERO,
                fanout: 0,
                clock: Default::default(),
                members: ids().map(|it| (it, format!("m{}", it.0))).collect(),
                structure: None,
            }),
            Command::Levels => Outcome::Levels(ids().map(|it| (it, LEVEL_28)).collect()),
            _ => Outcome::Done,
        };
        (outcome, Duration::ZERO)
    }
}

impl MemberRpc for Lan {
    async fn call_all(&self, requests: Vec<(NodeId, Request)>) -> Result<Responses, AttachError> {
        let flows = Vec::from_iter(requests.iter().filter_map(|(to, request)| match request {
            Request::Probe(_, Command::Fetch(from, _)) => Some((from.0 as usize, to.0 as usize)),
            _ => None,
        }));
        let mut longest = Duration::ZERO;
        let each = Vec::from_iter(requests.iter().map(|(node, request)| {
            let Request::Probe(_, command) = request else { return None };
            let (outcome, time) = self.serve(node.0 as usize, command, &flows);
            longest = longest.max(time);
            let timing = Timing { caller: Default::default(), callee: Default::default() };
            self.is_up(*node).then_some((Response::Probe(Ok(outcome)), timing))
        }));
        // The commands of one call run concurrently.
        *self.elapsed.lock() += longest;
        Ok(Responses { each, now: Duration::ZERO })
    }
}

#[test]
fn the_report_names_each_kind_of_bottleneck_in_small_and_large_clusters() {
    for (size, seconds_max) in [(5, 30), (50, 180)] {
        let (last, laptop) = (size - 1, Machine { is_wireless: true, delay_ms: 2.0, ..WIRED });
        for (machines, expected) in [
            (&[][..], "No measured member is clearly the weakest".to_owned()),
            (&[Machine { loss: 0.1, ..WIRED }], format!("is the loss at m{last}:")),
            (
                &[Machine { mbit: 4.0, ..WIRED }],
                format!("is the rate of m{last}: down to 4.00 Mbit/s"),
            ),
            (
                &[Machine { delay_ms: 8.0, ..WIRED }],
                format!("is the round trip of m{last}: up to 16.2 ms"),
            ),
            (&[laptop; 3], "is the shared medium of 30.0 Mbit/s".to_owned()),
        ] {
            let lan = Lan::new(size, machines);
            let report = lan.run_link_test().unwrap();
            assert!(
                report.contains(&expected) && !report.contains("differs"),
                "{expected}: {report}"
            );
            // Only the three laptops share a medium.
            assert_eq!(report.contains("slow each other"), machines.len() == 3, "{report}");
            assert!(*lan.elapsed.lock() < Duration::from_secs(seconds_max), "{expected}");
        }
        let report = Lan { detour: Some([1, 3]), ..Lan::new(size, &[]) }.run_link_test().unwrap();
        assert!(report.contains("The pair m1 and m3 differs: 30.4 ms"), "{report}");
        assert!(report.ends_with("is the link between m1 and m3."), "{report}");
    }
}

#[test]
fn a_member_that_drops_out_is_named_and_no_other() {
    let leaving = |mbit, seconds| Machine { mbit, lifetime: Duration::from_secs(seconds), ..WIRED };
    // The member leaves while the rates are measured (9 s), or during the search for a medium (16 s).
    for seconds in [9, 16] {
        let report = Lan::new(5, &[leaving(10.0, seconds)]).run_link_test().unwrap();
        assert!(report.contains("Not measured: m4 dropped out."), "{report}");
        assert_eq!(report.matches("Not measured").count(), 1, "{report}");
    }
    // The fastest member becomes the hub, against which the others are measured. If it leaves, the whole test fails.
    let slow = Machine { mbit: 10.0, ..WIRED };
    let error =
        Lan::new(3, &[slow, slow, leaving(1e3, 4)]).run_link_test().unwrap_err().to_string();
    assert!(error.starts_with("m2 dropped out"), "{error}");
}
