//! `quorumor link test`: measures the network of a running cluster. All commands travel through one member, the
//! *coordinator*.
//!
//! 1. All pairs of members exchange single packets, which gives each pair's round trip and loss.
//! 2. Of the five members with the shortest round trips, the fastest becomes the *hub*. Each member's rate is measured
//!    against the hub, in both directions.
//! 3. Transfers that run at once show which members share a *medium*, such as Wi-Fi (see `medium`).
//!
//! Two measurements would disturb each other, so the test reserves the members with a lease that it keeps renewing.

mod medium;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use async_io::Timer;
use futures_lite::future;

use super::attached::{AttachError, MemberRpc};
use crate::lab::results::network::{Member, Network, Pair, Path, lower_median, median};
use crate::lab::results::statistics::{milliseconds, rounded};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::server::rpc::probe::{Command, Echoes, Outcome};
use crate::server::rpc::{Request, Response};
use crate::text::{make_names_unique, printable};

/// The number of pings in the whole test. They are divided among the pairs of members, within the bounds below.
const PINGS_TOTAL: usize = 15_000;
const PAIR_PINGS_MIN: usize = 3;
const PAIR_PINGS_MAX: usize = 200;

/// The time between two pings in the whole cluster. With their echoes they use under 1 Mbit/s.
const PING_PAUSE: Duration = Duration::from_millis(2);

/// One transfer lasts this time divided by the number of members, within the bounds below.
const TRANSFER_TIME_FOR_ALL_MEMBERS: Duration = Duration::from_secs(16);
const TRANSFER_TIME_MIN: Duration = Duration::from_millis(300);
const TRANSFER_TIME_MAX: Duration = Duration::from_millis(700);

/// A transfer should last this many round trips, so that its congestion window has time to grow.
const RAMP_UP_ROUND_TRIPS: f64 = 20.0;

/// Converts bytes per second to Mbit/s.
const MBIT_PER_BYTE: f64 = 8e-6;

/// How many members compete to be the hub. The hub is also measured against this many members at once.
const HUB_CANDIDATES: usize = 5;

/// A cheap command without effects (it asks for wire levels). An answer shows that the member is still there.
const LIVENESS_CHECK: Command = Command::Levels;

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
    rpc: &impl MemberRpc,
    coordinator: NodeId,
    progress: &(dyn Fn(&str) + Sync),
) -> Result<Network, AttachError> {
    let caller = &Caller { rpc, id: fastrand::u64(..) };
    let (names, paths, network) = Default::default();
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
    let result = reserve_and_run.await;
    // A reservation of zero releases the members. If that fails, their reservation expires by itself.
    drop(caller.reserve(&participants, Duration::ZERO).await);
    result
}

impl<R: MemberRpc> Caller<'_, R> {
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

impl<R: MemberRpc> LinkTest<'_, R> {
    /// Performs the three steps of the test.
    async fn run(
        mut self,
        coordinator: NodeId,
        participants: &[NodeId],
    ) -> Result<Network, AttachError> {
        self.ping_all_pairs(participants).await?;
        let mut members = Vec::from_iter(
            participants.iter().filter_map(|node| Some((*node, self.summarize_member(*node)?))),
        );
        members.sort_by(|(_, one), (_, other)| one.round_trip_ms.total_cmp(&other.round_trip_ms));
        if members.is_empty() {
            let why = self.network.unmeasured.join(" ");
            let advice =
                "there is no link to measure: start another peer, and check `quorumor members`.";
            return Err(AttachError::Refused(format!("{advice} {why}").trim_end().to_owned()));
        }
        let hub_candidates =
            Vec::from_iter(members.iter().map(|(node, _)| *node).take(HUB_CANDIDATES));
        let hub = self.find_hub(&hub_candidates).await?;
        self.measure_rates(hub, &mut members).await?;
        let medium_mbit = self.find_medium(hub, &mut members).await?;

        // Tell members that have dropped out from those whose transfers merely failed.
        let liveness_checks = members.iter().map(|(node, _)| (*node, LIVENESS_CHECK)).collect();
        let answers = self.caller.request(liveness_checks).await?;
        for ((_, member), answer) in members.iter().zip(answers) {
            if answer.is_none() {
                self.network.unmeasured.push(format!("{} dropped out.", member.name));
            } else if member.sends_mbit.and(member.receives_mbit).is_none() {
                self.network.unmeasured.push(format!("A transfer with {} failed.", member.name));
            }
        }
        // In strong mode, list the primary first: a network profile that is saved from this test makes the first member
        // its node 0.
        let snapshot = self.caller.rpc.snapshots(&[coordinator]).await?.pop().flatten();
        let primary = snapshot.filter(|it| it.mode == Mode::Strong).and_then(|it| it.primary);
        members.sort_by_key(|(node, _)| Some(*node) != primary);
        let members = members.into_iter().map(|(_, member)| member).collect();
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
        make_names_unique(self.names.iter_mut().map(|(id, name)| (*id, name)));
        self.names.entry(coordinator).or_insert_with(|| coordinator.to_string());
        let mut participants = Vec::new();
        // `levels` lists the members that the coordinator reaches.
        for (id, name) in &self.names {
            if levels.iter().any(|(member, _)| member == id) {
                participants.push(*id);
            } else {
                self.network.unmeasured.push(format!("{name} is unreachable."));
            }
        }
        participants.sort_by_key(|node| &self.names[node]);
        Ok(participants)
    }

    /// Measures the round trip and loss of each pair of `nodes`, and stores them in `paths` and `network`.
    async fn ping_all_pairs(&mut self, nodes: &[NodeId]) -> Result<(), AttachError> {
        (self.progress)("round trips and loss");
        let size = nodes.len();
        // There are about size² / 2 pairs.
        let count = (2 * PINGS_TOTAL / (size * size)).clamp(PAIR_PINGS_MIN, PAIR_PINGS_MAX) as u16;
        // All members ping at once. To keep `PING_PAUSE` between two pings in the whole cluster, each member pauses
        // `size` times as long.
        let pause = PING_PAUSE * size as u32;
        let commands = (0..size).map(|index| {
            (nodes[index], Command::Ping { peers: peers_pinged_by(index, nodes), count, pause })
        });
        let outcomes = self.caller.request(commands.collect()).await?;
        let silent_members = Vec::from_iter(
            (0..size).filter(|index| outcomes[*index].is_none()).map(|index| nodes[index]),
        );
        for (index, outcome) in outcomes.into_iter().enumerate() {
            let node = nodes[index];
            let Some(Outcome::Echoes(echoes_by_peer)) = outcome else {
                self.network.unmeasured.push(format!("{} did not answer.", self.names[&node]));
                continue;
            };
            let results = peers_pinged_by(index, nodes).into_iter().zip(echoes_by_peer);
            // A silent member is reported once, above, and not again for each of its pairs.
            for (peer, echoes) in results.filter(|(peer, _)| !silent_members.contains(peer)) {
                let mut names = [node, peer].map(|id| self.names[&id].clone());
                names.sort_unstable();
                match summarize_echoes(echoes, count) {
                    Ok(path) => {
                        self.paths.extend([((node, peer), path), ((peer, node), path)]);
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

    /// Returns a member's typical round trip and loss: the lower median of its paths, so that one bad peer does not
    /// count against it. Returns `None` if the member has no direct link.
    fn summarize_member(&self, node: NodeId) -> Option<Member> {
        let paths =
            || self.paths.iter().filter(|((from, _), _)| *from == node).map(|(_, path)| path);
        Some(Member {
            name: self.names[&node].clone(),
            round_trip_ms: lower_median(paths().map(|path| path.round_trip_ms))?,
            loss_percent: lower_median(paths().map(|path| path.loss_percent))?,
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
            // A pair with a long round trip needs more time to reach its full rate. It gets that, up to one member's
            // part of the time for all members.
            let ramp_up = Duration::from_secs_f64(RAMP_UP_ROUND_TRIPS * path.round_trip_ms / 1e3);
            let time =
                time.max(ramp_up.min(TRANSFER_TIME_FOR_ALL_MEMBERS / self.names.len() as u32));
            // The receiver performs the transfer, by downloading filler bytes from the sender.
            commands.push((*to, Command::Fetch(*from, time)));
        }
        let outcomes = self.caller.request(commands).await?;
        let rates = outcomes.into_iter().filter_map(|outcome| match outcome {
            Some(Outcome::Rate(Some(bytes_per_second))) if bytes_per_second > 0.0 => {
                Some(f64::from(bytes_per_second) * MBIT_PER_BYTE)
            }
            _ => None,
        });
        Ok(rates.collect())
    }

    /// Returns the summed rate of concurrent transfers, or `None` if all fail. Failed transfers are omitted, so that
    /// one partner's failure does not count against the hub.
    async fn total_rate(&self, flows: &[(NodeId, NodeId)]) -> Result<Option<f64>, AttachError> {
        let rates = self.run_transfers(flows, self.transfer_time()).await?;
        Ok(rates.into_iter().reduce(|sum, rate| sum + rate).map(rounded))
    }

    fn transfer_time(&self) -> Duration {
        (TRANSFER_TIME_FOR_ALL_MEMBERS / self.names.len() as u32)
            .clamp(TRANSFER_TIME_MIN, TRANSFER_TIME_MAX)
    }

    /// Runs a short transfer between each pair of the candidates `nodes`, and returns the one whose rates have the
    /// greatest sum.
    async fn find_hub(&self, nodes: &[NodeId]) -> Result<NodeId, AttachError> {
        (self.progress)("looking for the fastest member");
        let mut rate_sums = vec![0.0; nodes.len()];
        for (one, other) in (0..nodes.len()).flat_map(|one| (0..one).map(move |other| (one, other)))
        {
            // Alternate the direction, so that each candidate both sends and receives.
            let (from, to) =
                if (one + other).is_multiple_of(2) { (one, other) } else { (other, one) };
            let mut rates =
                self.run_transfers(&[(nodes[from], nodes[to])], TRANSFER_TIME_MIN).await?;
            let rate = rates.pop().unwrap_or(0.0);
            rate_sums[one] += rate;
            rate_sums[other] += rate;
        }
        let fastest =
            (0..nodes.len()).max_by(|one, other| rate_sums[*one].total_cmp(&rate_sums[*other]));
        Ok(nodes[fastest.unwrap_or(0)])
    }

    /// Measures each member's send and receive rates against the hub. The hub itself is measured against several
    /// members at once, since it may be faster than each of them. `members` are sorted by round trip.
    async fn measure_rates(
        &self,
        hub: NodeId,
        members: &mut [(NodeId, Member)],
    ) -> Result<(), AttachError> {
        let nearest_first = Vec::from_iter(members.iter().map(|(node, _)| *node));
        for (index, (node, member)) in members.iter_mut().enumerate() {
            (self.progress)(&format!(
                "rates of {} ({} of {})",
                member.name,
                index + 1,
                nearest_first.len()
            ));
            // A member without a direct link to the hub is measured against the first of `nearest_first` that it has a
            // link to.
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
        let answer = self.caller.request(vec![(hub, LIVENESS_CHECK)]).await?.pop().flatten();
        answer.map(drop).ok_or_else(|| {
            let name = &self.names[&hub];
            AttachError::Unreachable(format!(
                "{name} dropped out, and the rates are measured against it: repeat the test"
            ))
        })
    }
}

/// Returns the members that `nodes[index]` pings. Only one member of a pair pings the other. If that were always the
/// lower index, member 0 would do most of the work. So it is the lower index if the sum of both is even, and otherwise
/// the higher.
pub(super) fn peers_pinged_by<T: Copy>(index: usize, nodes: &[T]) -> Vec<T> {
    let pings =
        |other: &usize| *other != index && (index < *other) == (index + other).is_multiple_of(2);
    (0..nodes.len()).filter(pings).map(|other| nodes[other]).collect()
}

/// Computes a pair's round trip and loss from the echoes of `packets` pings. An error is the rest of a sentence that
/// begins with the two members' names.
pub(super) fn summarize_echoes(echoes: Echoes, packets: u16) -> Result<Path, &'static str> {
    let times = match echoes {
        Echoes::NoLink => return Err("have no link"),
        Echoes::Relayed => return Err("are linked only through a relay"),
        Echoes::Direct(times) => Vec::from_iter(times.into_iter().map(milliseconds)),
    };
    // A ping returns only if it survives both directions, so the square root gives the share that survives one.
    let one_way_delivery = (times.len() as f64 / f64::from(packets)).sqrt();
    Ok(Path {
        round_trip_ms: rounded(median(times.iter().copied()).ok_or("lost every packet")?),
        shortest_ms: times.iter().copied().fold(f64::MAX, f64::min),
        loss_percent: rounded(100.0 * (1.0 - one_way_delivery)),
        packets,
    })
}
