//! Tests `link test` on modelled networks, whose true delays, losses and rates are known.

use super::*;
use crate::lock::Mutex;
use crate::protocol::model::level::LEVEL_MIN;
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

/// What a transfer has in flight at most, on average.
const WINDOW_KBIT: f64 = 6_500.0;

const BYTES_PER_MBIT: f64 = 125e3;

/// A mock cluster that computes its answers from the `machines`. A member's id is its index there.
struct Lan {
    machines: Vec<Machine>,
    /// Two machines whose link takes 30 ms longer.
    detour: Option<[usize; 2]>,
    /// The virtual time that the commands have taken so far.
    elapsed: Mutex<Duration>,
    /// 1 if all rates vary a little, and 0 if only lossy transfers do.
    noise: f64,
    rng: Mutex<fastrand::Rng>,
}

impl Lan {
    /// Creates `size` machines: wired ones, followed by `last`.
    fn new(size: usize, last: &[Machine]) -> Self {
        let machines = [&vec![WIRED; size - last.len()], last].concat();
        let rng = Mutex::new(fastrand::Rng::with_seed(0));
        Self { machines, detour: None, elapsed: Mutex::default(), noise: 0.0, rng }
    }

    /// Runs the link test through member 0, and returns its report as one line.
    fn run_link_test(&self) -> Result<String, AttachError> {
        let network = future::block_on(measure(self, NodeId(0), &|_| ()))?;
        Ok(Vec::from_iter(network.text(80).split_whitespace()).join(" "))
    }

    fn is_up(&self, node: NodeId) -> bool {
        *self.elapsed.lock() <= self.machines[node.0 as usize].lifetime
    }

    /// Returns the most that a transfer reaches on an empty medium, in Mbit/s: its share of both ports, what loss
    /// leaves of its congestion window, and what fits into its flow-control window.
    fn demand(&self, (from, to): (usize, usize), flows: &[(usize, usize)]) -> f64 {
        let [sender, receiver] = [from, to].map(|it| self.machines[it]);
        let sent = sender.mbit / flows.iter().filter(|flow| flow.0 == from).count() as f64;
        let received = receiver.mbit / flows.iter().filter(|flow| flow.1 == to).count() as f64;
        let round_trip_ms = 2.0 * (sender.delay_ms + receiver.delay_ms);
        let luck = 0.5 + self.rng.lock().f64();
        let congestion_kbit = luck * 40.0 / (sender.loss + receiver.loss).sqrt();
        sent.min(received).min(congestion_kbit.min(WINDOW_KBIT) / round_trip_ms)
    }

    /// Returns the rate in Mbit/s of each of the concurrent `flows`. They share the air equally, and what one cannot use
    /// goes to the others. Each then loses up to 8 % on a wire, and up to 2 % in the air.
    fn rates(&self, flows: &[(usize, usize)]) -> BTreeMap<(usize, usize), f64> {
        // A transfer crosses the air once for each wireless end.
        let crossings = |&(from, to): &(usize, usize)| {
            [from, to].into_iter().filter(|end| self.machines[*end].is_wireless).count() as f64
        };
        let mut rates = Vec::from_iter(flows.iter().map(|flow| (*flow, self.demand(*flow, flows))));
        // A transfer that fills the air or a port builds a queue. A lossy one behind it then gets a tenth of its rate.
        let is_lossy =
            |(from, to): (usize, usize)| self.machines[from].loss + self.machines[to].loss > 0.0;
        let queues_behind = |flow: &(usize, usize), other: &(usize, usize)| {
            let is_fast = [other.0, other.1].iter().all(|it| self.machines[*it].mbit >= WIRED.mbit);
            let fills_port =
                is_fast && crossings(other) == 0.0 && (other.0 == flow.1 || other.1 == flow.0);
            !is_lossy(*other) && (fills_port || crossings(flow) * crossings(other) > 0.0)
        };
        for (flow, rate) in rates.iter_mut().filter(|(flow, _)| is_lossy(*flow)) {
            *rate /= if flows.iter().any(|other| queues_behind(flow, other)) { 10.0 } else { 1.0 };
        }
        rates.sort_by(|one, other| one.1.total_cmp(&other.1));
        let (mut air, mut shares) = (MEDIUM_MBIT, flows.iter().map(crossings).sum::<f64>());
        for (flow, rate) in &mut rates {
            let count = crossings(flow);
            if count > 0.0 {
                *rate = rate.min(air / shares);
                (air, shares) = (air - count * *rate, shares - count);
            }
            *rate *=
                1.0 - self.noise * self.rng.lock().f64() * if count > 0.0 { 0.02 } else { 0.08 };
        }
        rates.into_iter().collect()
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
        rates: &BTreeMap<(usize, usize), f64>,
    ) -> (Outcome, Duration) {
        let ids = || (0..self.machines.len() as u128).map(NodeId);
        let outcome = match command {
            Command::Ping { peers, count, pause } => {
                let echoes = peers.iter().map(|it| self.echoes(member, it.0 as usize, *count));
                let time = *pause * u32::from(*count) * peers.len() as u32;
                return (Outcome::Echoes(echoes.collect()), time);
            }
            Command::Fetch(from, time) => {
                let rate = self.is_up(*from).then(|| rates[&(from.0 as usize, member)]);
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
            Command::Levels => Outcome::Levels(ids().map(|it| (it, LEVEL_MIN)).collect()),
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
        let (rates, mut longest) = (self.rates(&flows), Duration::ZERO);
        let each = Vec::from_iter(requests.iter().map(|(node, request)| {
            let Request::Probe(_, command) = request else { return None };
            let (outcome, time) = self.serve(node.0 as usize, command, &rates);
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

#[test]
fn loss_at_one_laptop_neither_hides_the_medium_nor_puts_a_wired_member_on_it() {
    let laptop = Machine { is_wireless: true, delay_ms: 4.0, ..WIRED };
    let cable = Machine { is_wireless: false, mbit: MEDIUM_MBIT, ..laptop };
    let mut found = 0;
    for seed in 0..100 {
        let measure = |machine: Machine| {
            let lan = Lan::new(5, &[machine, Machine { loss: 0.05, ..machine }]);
            let lan = Lan { noise: 1.0, rng: Mutex::new(fastrand::Rng::with_seed(seed)), ..lan };
            let network = future::block_on(measure(&lan, NodeId(0), &|_| ())).unwrap();
            let wireless = network.members.iter().filter(|it| it.wireless);
            (Vec::from_iter(wireless.map(|it| it.name.clone())), network.unsure_of_medium)
        };
        let (wireless, unsure) = measure(laptop);
        assert!(wireless == ["m3", "m4"] || wireless.is_empty() && unsure == ["m4"], "{seed}");
        found += wireless.len() / 2;
        assert!(measure(cable).0.is_empty(), "{seed}");
    }
    assert!(found >= 95, "{found}");
}

#[test]
fn a_rate_that_the_round_trip_limits_is_a_lower_bound() {
    let near = Machine { mbit: 1e3, ..WIRED };
    let lan = Lan::new(4, &[near, near, near, Machine { delay_ms: 20.0, ..near }]);
    let report = lan.run_link_test().unwrap();
    assert!(report.contains("is the round trip of m3:"), "{report}");
    assert!(
        report.contains(">162 >162") && report.contains("links of m3 may be faster"),
        "{report}"
    );
    let text = future::block_on(measure(&lan, NodeId(0), &|_| ())).unwrap().profile_toml();
    assert!(!text.contains("162"), "{text}");

    let uneven = |mbit| Member {
        round_trip_ms: 20.0,
        sends_mbit: Some(mbit),
        receives_mbit: Some(150.0),
        ..Member::default()
    };
    assert_eq!([98.0, 4.0].map(|it| uneven(it).link_rate(Some(it))), [None, Some(4.0)]);
}
