//! `quorumor link test`: measures the network of a running cluster. All commands travel through one member, the
//! *coordinator*.
//!
//! 1. All pairs of members exchange single packets, which gives each pair's round trip and loss.
//! 2. Of the five members with the shortest round trips, the fastest becomes the *hub*. Each member's rate is measured
//!    against the hub, in both directions.
//! 3. One member sends to the hub while the hub sends to another. On a full-duplex switch these transfers do not
//!    compete. If they slow each other, the two members share a *medium*, such as Wi-Fi, and count as wireless.
//!
//! Two measurements would disturb each other, so the test reserves the members with a lease that it keeps renewing.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use async_io::Timer;
use futures_lite::future;

use super::attached::{AttachError, Relay};
use crate::lab::results::network::{Member, Network, Pair, Path, median};
use crate::lab::results::result::rounded;
use crate::lab::results::statistics::milliseconds;
use crate::protocol::id::NodeId;
use crate::protocol::model::level::LEVEL_28;
use crate::protocol::operation::Mode;
use crate::server::rpc::probe::{Command, Echoes, Outcome};
use crate::server::rpc::{Request, Response};
use crate::text::{distinguish, printable};

/// The ping budget for all pairs together. `PAIR_PINGS_MAX` limits a single pair.
const PINGS: usize = 15_000;
const PAIR_PINGS_MAX: usize = 200;

/// The time between two pings in the whole cluster. With their echoes they use under 1 Mbit/s.
const PING_PAUSE: Duration = Duration::from_millis(2);

/// One transfer lasts this time divided by the number of members, within the bounds below.
const TRANSFERS_TIME: Duration = Duration::from_secs(16);
const TRANSFER_TIME_MIN: Duration = Duration::from_millis(300);
const TRANSFER_TIME_MAX: Duration = Duration::from_millis(700);

const HUB_CANDIDATES: usize = 5;

/// Two concurrent transfers share a medium if their rates, each as a fraction of its rate alone, sum to less than this.
/// The sum is 2.0 on a switch, and 1.0 on one medium.
const SHARED_BELOW: f64 = 1.4;

/// A transfer has slowed down if it reaches less than this fraction of its rate alone.
const SLOWED_BELOW: f64 = 0.9;

/// The hub may be wireless too if a transfer between two wireless members exceeds this fraction of the rate to the hub.
/// With a wired hub the fraction is 0.5, because such a transfer crosses the air twice, and one to the hub only once.
const WIRELESS_HUB_ABOVE: f64 = 0.75;

/// The highest rate that is tested for a shared medium. Faster transfers may slow each other in the hub's CPU.
const MEDIUM_MBIT_MAX: f64 = 300.0;

/// How long the members refuse other measurements after each renewal of the reservation.
const RESERVATION: Duration = Duration::from_secs(3);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the commands of one test.
struct Caller<'a, R> {
    rpc: &'a R,
    /// A random number, by which the members tell this test's reservation from another's.
    id: u64,
}

/// A test in progress.
struct LinkTest<'a, R> {
    caller: &'a Caller<'a, R>,
    /// Tells the user which step is running.
    progress: &'a (dyn Fn(&str) + Sync),
    names: BTreeMap<NodeId, String>,
    /// The round trip and loss of each pair with a direct link, stored under both orders of the pair.
    paths: BTreeMap<(NodeId, NodeId), Path>,
    /// The results so far.
    network: Network,
}

/// Measures the network of the cluster that `coordinator` belongs to.
pub(crate) async fn measure(
    rpc: &impl Relay,
    coordinator: NodeId,
    progress: &(dyn Fn(&str) + Sync),
) -> Result<Network, AttachError> {
    let (caller, (names, paths, network)) =
        (&Caller { rpc, id: fastrand::u64(..) }, Default::default());
    let mut test = LinkTest { caller, progress, names, paths, network };
    let participants = test.find_members(coordinator).await?;
    let reserve_and_run = async {
        caller.reserve(&participants, RESERVATION).await?;
        future::or(
            Box::pin(test.run(coordinator, &participants)),
            caller.keep_reserved(&participants),
        )
        .await
    };
    let result = result.await;
    // A reservation that is not released expires.
    drop(caller.reserve(&participants, Duration::ZERO).await);
    result
}

impl<R: Relay> Caller<'_, R> {
    /// Sends each command to its member. Returns the outcomes in the same order, with `None` for a member that does not
    /// answer. A refusal is an error.
    async fn request(
        &self,
        commands: Vec<(NodeId, Command)>,
    ) -> Result<Vec<Option<Outcome>>, AttachError> {
        let requests =
            commands.into_iter().map(|(node, command)| (node, Request::Probe(self.id, command)));
        let responses = self.rpc.call_all(requests.collect()).await?.each.into_iter();
        Result::from_iter(responses.map(|response| match response {
            Some((Response::Probe(result), _)) => {
                result.map(Some).map_err(|why| AttachError::Refused(why.to_string()))
            }
            _ => Ok(None),
        }))
    }

    async fn reserve(&self, nodes: &[NodeId], time: Duration) -> Result<(), AttachError> {
        self.request(nodes.iter().map(|node| (*node, Command::Reserve(time))).collect())
            .await
            .map(drop)
    }

    /// Renews the reservation until an error occurs. A renewal that still waits for a silent member is abandoned when
    /// the next one is due.
    async fn keep_reserved<T>(&self, nodes: &[NodeId]) -> Result<T, AttachError> {
        Timer::after(RENEWAL_INTERVAL).await;
        loop {
            let renewal = async {
                self.reserve(nodes, RESERVATION).await?;
                future::pending().await
            };
            let pause = async {
                Timer::after(RENEWAL_INTERVAL).await;
                Ok::<_, AttachError>(())
            };
            future::or(renewal, pause).await?;
        }
    }
}

impl<R: Relay> LinkTest<'_, R> {
    /// Performs the three steps of the test.
    async fn run(
        mut self,
        coordinator: NodeId,
        participants: &[NodeId],
    ) -> Result<Network, AttachError> {
        self.ping_all_pairs(participants).await?;
        let mut members =
            Vec::from_iter(participants.iter().filter_map(|it| Some((*it, self.member(*it)?))));
        members.sort_by(|one, other| one.1.round_trip_ms.total_cmp(&other.1.round_trip_ms));
        if members.is_empty() {
            let why = self.network.unmeasured.join(" ");
            let advice =
                "there is no link to measure: start another peer, and check `quorumor members`.";
            return Err(AttachError::Refused(format!("{advice} {why}").trim_end().to_owned()));
        }
        let hub = self
            .find_hub(&Vec::from_iter(members.iter().map(|it| it.0).take(HUB_CANDIDATES)))
            .await?;
        self.measure_rates(hub, &mut members).await?;
        let medium_mbit = self.find_medium(hub, &mut members).await?;
        let answers =
            self.caller.request(members.iter().map(|it| (it.0, Command::Levels)).collect()).await?;
        for ((_, member), answer) in members.iter().zip(answers) {
            if answer.is_none() {
                self.network.unmeasured.push(format!("{} dropped out.", member.name));
            } else if member.sends_mbit.and(member.receives_mbit).is_none() {
                self.network.unmeasured.push(format!("A transfer with {} failed.", member.name));
            }
        }
        let state = self.caller.rpc.snapshots(&[coordinator]).await?.pop().flatten();
        let primary = state.filter(|it| it.mode == Mode::Strong).and_then(|it| it.primary);
        members.sort_by_key(|it| Some(it.0) != primary);
        let members = members.into_iter().map(|it| it.1).collect();
        Ok(Network { members, medium_mbit, ..self.network })
    }

    /// Learns the members' names, and returns the members that can take part, sorted by name. Notes why the others
    /// cannot.
    async fn find_members(&mut self, coordinator: NodeId) -> Result<Vec<NodeId>, AttachError> {
        let answers = self
            .caller
            .request(vec![(coordinator, Command::Describe), (coordinator, Command::Levels)])
            .await?;
        let [Some(Outcome::Described(cluster)), Some(Outcome::Levels(levels))] = &answers[..]
        else {
            return Err(AttachError::Unreachable("the node does not answer".to_owned()));
        };
        self.names = cluster.members.iter().map(|(id, name)| (*id, printable(name))).collect();
        distinguish(self.names.iter_mut().map(|(id, name)| (*id, name)));
        self.names.entry(coordinator).or_insert_with(|| coordinator.to_string());
        let mut participants = Vec::new();
        // `levels` has the wire level of each member that the coordinator reaches. The test's commands need level 28.
        for (id, name) in &self.names {
            match levels.iter().find(|it| it.0 == *id) {
                Some((_, LEVEL_28..)) => participants.push(*id),
                Some(_) if *id == coordinator => {
                    return Err(AttachError::Refused(format!(
                        "{name} runs at an older wire level: restart it without --wire-level, or ask another member"
                    )));
                }
                Some(_) => self.network.unmeasured.push(format!("{name} is linked at an older wire level: run 0.9.0 or later, without --wire-level.")),
                None => self.network.unmeasured.push(format!("{name} is unreachable.")),
            }
        }
        participants.sort_by_key(|node| &self.names[node]);
        Ok(participants)
    }

    /// Measures the round trip and loss of each pair of `nodes`, and stores them in `paths` and `network`.
    async fn ping_all_pairs(&mut self, nodes: &[NodeId]) -> Result<(), AttachError> {
        (self.progress)("round trips and loss");
        let size = nodes.len();
        let count = (2 * PINGS / (size * size)).clamp(3, PAIR_PINGS_MAX) as u16;
        // Assign each pair to one of its members, so that all members ping about equally many peers.
        let peers = |at: usize| {
            Vec::from_iter(
                (0..size)
                    .filter(|it| *it != at && (at < *it) == (at + it).is_multiple_of(2))
                    .map(|it| nodes[it]),
            )
        };
        let commands = (0..size).map(|at| {
            (nodes[at], Command::Ping { peers: peers(at), count, pause: PING_PAUSE * size as u32 })
        });
        let outcomes = self.caller.request(commands.collect()).await?;
        let silent =
            Vec::from_iter((0..size).filter(|at| outcomes[*at].is_none()).map(|at| nodes[at]));
        for (at, outcome) in outcomes.into_iter().enumerate() {
            let Some(Outcome::Echoes(all)) = outcome else {
                self.network.unmeasured.push(format!("{} did not answer.", self.names[&nodes[at]]));
                continue;
            };
            for (peer, echoes) in
                peers(at).into_iter().zip(all).filter(|it| !silent.contains(&it.0))
            {
                let mut names = [nodes[at], peer].map(|it| self.names[&it].clone());
                names.sort_unstable();
                match summarize_echoes(echoes, count) {
                    Ok(path) => {
                        self.paths.extend([((nodes[at], peer), path), ((peer, nodes[at]), path)]);
                        self.network.pairs.push(Pair { names, path });
                    }
                    Err(why) => {
                        self.network.unmeasured.push(format!("{} {why}.", names.join(" and ")))
                    }
                }
            }
        }
        Ok(())
    }

    /// Summarizes a member's paths. Returns `None` if it has no direct link.
    fn member(&self, node: NodeId) -> Option<Member> {
        let paths = || self.paths.iter().filter(|it| it.0.0 == node).map(|it| it.1);
        let lower_median = |of: fn(&Path) -> f64| {
            let mut all = Vec::from_iter(paths().map(of));
            all.sort_by(f64::total_cmp);
            all.get(all.len().saturating_sub(1) / 2).copied()
        };
        Some(Member {
            name: self.names[&node].clone(),
            round_trip_ms: lower_median(|it| it.round_trip_ms)?,
            loss_percent: lower_median(|it| it.loss_percent)?,
            ..Member::default()
        })
    }

    /// Runs one transfer for each (sender, receiver) in `flows`, all at once and for at least `time`. Returns the rate
    /// in Mbit/s of each transfer that succeeds. A pair without a direct link is skipped.
    async fn run_transfers(
        &self,
        flows: &[(NodeId, NodeId)],
        time: Duration,
    ) -> Result<Vec<f64>, AttachError> {
        let mut commands = Vec::new();
        for flow @ (from, to) in flows {
            let Some(path) = self.paths.get(flow) else { continue };
            // The congestion window needs some round trips to grow, but the test's total time is limited.
            let ramp_up = Duration::from_secs_f64(20.0 * path.round_trip_ms / 1e3);
            let time = time.max(ramp_up.min(TRANSFERS_TIME / self.names.len() as u32));
            commands.push((*to, Command::Fetch(*from, time)));
        }
        Ok(Vec::from_iter(self.caller.request(commands).await?.into_iter().filter_map(|outcome| {
            match outcome {
                Some(Outcome::Rate(rate)) => {
                    rate.filter(|it| *it > 0.0).map(|it| f64::from(it) * 8e-6)
                }
                _ => None,
            }
        })))
    }

    /// Returns the summed rate of concurrent transfers, or `None` if all fail. Failed transfers are omitted, so that
    /// one partner's failure does not count against the hub.
    async fn total_rate(&self, flows: &[(NodeId, NodeId)]) -> Result<Option<f64>, AttachError> {
        let rates = self.rates(flows, self.transfer_time()).await?;
        Ok(rates.into_iter().reduce(|sum, it| sum + it).map(rounded))
    }

    fn transfer_time(&self) -> Duration {
        (TRANSFERS_TIME / self.names.len() as u32).clamp(TRANSFER_TIME_MIN, TRANSFER_TIME_MAX)
    }

    /// Runs a short transfer between each pair of the candidates `nodes`, and returns the one whose rates have the
    /// greatest sum.
    async fn find_hub(&self, nodes: &[NodeId]) -> Result<NodeId, AttachError> {
        (self.progress)("looking for the fastest member");
        let mut sums = vec![0.0; nodes.len()];
        for (one, other) in (0..nodes.len()).flat_map(|one| (0..one).map(move |it| (one, it))) {
            let (from, to) =
                if (one + other).is_multiple_of(2) { (one, other) } else { (other, one) };
            let rate = self
                .rates(&[(nodes[from], nodes[to])], TRANSFER_TIME_MIN)
                .await?
                .pop()
                .unwrap_or(0.0);
            (sums[one], sums[other]) = (sums[one] + rate, sums[other] + rate);
        }
        Ok(nodes[(0..nodes.len())
            .max_by(|one, other| sums[*one].total_cmp(&sums[*other]))
            .unwrap_or(0)])
    }

    /// Measures each member's send and receive rates against the hub. The hub itself is measured against several
    /// members at once, since it may be faster than each of them. `members` are sorted by round trip.
    async fn measure_rates(
        &self,
        hub: NodeId,
        members: &mut [(NodeId, Member)],
    ) -> Result<(), AttachError> {
        let nearest = Vec::from_iter(members.iter().map(|it| it.0));
        for (index, (node, member)) in members.iter_mut().enumerate() {
            (self.progress)(&format!(
                "rates of {} ({} of {})",
                member.name,
                index + 1,
                nearest_first.len()
            ));
            // A member without a direct link to the hub is measured against the first member that it has a link to.
            let linked = [&hub]
                .into_iter()
                .chain(&nearest_first)
                .filter(|partner| self.paths.contains_key(&(*node, **partner)));
            let partners =
                Vec::from_iter(linked.take(if *node == hub { HUB_CANDIDATES } else { 1 }));
            member.sends_mbit = self
                .total_rate(&Vec::from_iter(partners.iter().map(|partner| (*node, **partner))))
                .await?;
            member.receives_mbit = self
                .total_rate(&Vec::from_iter(partners.iter().map(|partner| (**partner, *node))))
                .await?;
            if member.sends_mbit.and(member.receives_mbit).is_none() {
                self.check_hub(hub).await?;
            }
        }
        Ok(())
    }

    /// Fails if the hub has dropped out, because every transfer would then fail.
    async fn check_hub(&self, hub: NodeId) -> Result<(), AttachError> {
        let answer = self.caller.request(vec![(hub, Command::Levels)]).await?.pop().flatten();
        answer.map(drop).ok_or_else(|| {
            let name = &self.names[&hub];
            AttachError::Unreachable(format!(
                "{name} dropped out, and the rates are measured against it: repeat the test"
            ))
        })
    }

    /// Marks the members that share a medium with the slowest sender, or else with the median one. Returns the medium's
    /// rate.
    async fn find_medium(
        &self,
        hub: NodeId,
        members: &mut [(NodeId, Member)],
    ) -> Result<Option<f64>, AttachError> {
        let mut slow = Vec::from_iter(
            members
                .iter()
                .filter_map(|(node, it)| Some((*node, it.sends_mbit?, it.receives_mbit?))),
        );
        slow.retain(|(node, sends, receives)| {
            *node != hub && sends.max(*receives) < MEDIUM_MBIT_MAX
        });
        slow.sort_by(|(_, sends, _), (_, other_sends, _)| sends.total_cmp(other_sends));
        for first in [0, slow.len().div_ceil(2)] {
            let Some([(anchor, sends, _), others @ ..]) = slow.get(first..) else { break };
            let mut sharing = Vec::new();
            for (node, _, receives) in others.iter().chain(slow[..first].iter().skip(1)) {
                (self.progress)(&format!(
                    "{} and {} at once",
                    self.names[anchor], self.names[node]
                ));
                let both =
                    self.rates(&[(*anchor, hub), (hub, *node)], self.transfer_time()).await?;
                // On a shared medium both transfers slow down. If only one does, its acknowledgements have queued
                // behind the other.
                let is_shared = <[f64; 2]>::try_from(both).is_ok_and(|[to_hub, from_hub]| {
                    let (one, other) = (to_hub / sends, from_hub / receives);
                    one + other < SHARED_BELOW && one.max(other) < SLOWED_BELOW
                });
                if is_shared {
                    sharing.push((*node, *receives));
                }
            }
            let Some(rate) = median(sharing.iter().map(|(_, rate)| *rate)) else { continue };
            // Between two wireless members, a packet is on the air twice.
            let (partner, _) = sharing[0];
            let direct_rate = self.total_rate(&[(*anchor, partner)]).await?;
            let all_others_share = sharing.len() + 2 == members.len();
            let is_hub_wireless =
                direct_rate > Some(WIRELESS_HUB_ABOVE * sends) && all_others_share;
            for (node, member) in members {
                member.wireless =
                    is_hub_wireless || node == anchor || sharing.iter().any(|it| it.0 == *node);
            }
            return Ok(Some(if is_hub_wireless { 2.0 * rate } else { rate }));
        }
        self.find_lossy_medium(hub, members).await
    }

    /// Detects a lossy medium, which two transfers may fail to saturate, because loss slows each of them. Returns its
    /// rate in Mbit/s, and marks all members but the hub as wireless.
    ///
    /// The hub sends to several members while they send to it. A full-duplex link then carries the sum of the hub's
    /// send and receive rates, but a medium only about one of them.
    async fn find_lossy_medium(
        &self,
        hub: NodeId,
        members: &mut [(NodeId, Member)],
    ) -> Result<Option<f64>, AttachError> {
        let lossy = members.iter().find(|(node, it)| *node == hub && it.loss_percent > 0.0);
        let rates = lossy.and_then(|(_, it)| it.sends_mbit.zip(it.receives_mbit));
        let Some((sends, receives)) =
            rates.filter(|it| it.0.max(it.1) < MEDIUM_MBIT_MAX.min(1.5 * it.0.min(it.1)))
        else {
            return Ok(None);
        };
        let partners =
            members.iter().filter(|it| self.paths.contains_key(&(hub, it.0))).take(HUB_CANDIDATES);
        let flows = Vec::from_iter(partners.flat_map(|it| [(hub, it.0), (it.0, hub)]));
        let all = self.run_transfers(&flows, self.transfer_time()).await?;
        let medium = Some(rounded(all.iter().sum()))
            .filter(|it| all.len() == flows.len() && *it < SHARED_BELOW * sends.midpoint(receives));
        members.iter_mut().for_each(|(node, it)| it.wireless = medium.is_some() && *node != hub);
        Ok(medium)
    }
}

/// Derives a pair's path from the echoes of `packets` pings. An error is a phrase that follows the pair's names.
fn summarize_echoes(echoes: Echoes, packets: u16) -> Result<Path, &'static str> {
    let times = match echoes {
        Echoes::NoLink => return Err("have no link"),
        Echoes::Relayed => return Err("are linked only through a relay"),
        Echoes::Direct(times) => Vec::from_iter(times.into_iter().map(milliseconds)),
    };
    Ok(Path {
        round_trip_ms: rounded(median(times.iter().copied()).ok_or("lost every packet")?),
        shortest_ms: times.iter().copied().fold(f64::MAX, f64::min),
        loss_percent: rounded(100.0 * (1.0 - (times.len() as f64 / f64::from(packets)).sqrt())),
        packets,
    })
}
