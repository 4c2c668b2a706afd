//! The client side of a `compare --attach` session: sends commands to the peers and tracks which still respond.
//!
//! All commands travel through one member, the *coordinator*. The *peers* are the members that answered at the start,
//! the coordinator included, and are identified by number. The other members are *absent*. A peer that stops answering
//! later has *dropped out*, and the rest are *live*.
//!
//! Each peer holds its side of the session on a lease, which `keep_alive` renews. If the lease expires, the peer undoes
//! the session's changes by itself.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use async_io::Timer;

use super::clock::Offset;
use super::{AttachError, MemberRpc};
use crate::lab::results::note::{Note, NoteKind};
use crate::lock::Mutex;
use crate::protocol::model::id::NodeId;
use crate::protocol::model::level::LEVEL_MIN;
use crate::server::rpc::member::Snapshot;
use crate::server::rpc::probe::{
    Command, Description, LEASE, Outcome, Refusal, key_name, key_prefix,
};
use crate::server::rpc::{Request, Response, Timing};
use crate::text::printable;

/// The coordinator's peer number.
pub(super) const COORDINATOR: usize = 0;

/// The number of round trips from which a clock offset is estimated.
const CLOCK_SAMPLES: usize = 10;

/// How long the peers may take to become ready, or to clean up.
const SETTLING_TIME_MAX: Duration = Duration::from_secs(20);

/// How long a mode switch waits for a member that no peer reaches. This outlasts a Wi-Fi stall of 2 s.
const ABSENT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a mode switch waits for a member that only the coordinator cannot reach: twice the longest pause between
/// dials.
const RELINK_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Values by peer number.
pub(super) type ByPeer<T> = BTreeMap<usize, T>;

/// A peer's answer to a command, with the call's timestamps. `None` if the peer did not answer.
type Answer = Option<(Result<Outcome, Refusal>, Timing)>;

/// One comparison's connection to the peers.
pub(super) struct Session<'a, R> {
    rpc: &'a R,
    /// A random number, by which the peers tell sessions apart.
    id: u64,
    /// The id and name of each peer, by peer number. The coordinator comes first.
    peers: Vec<(NodeId, String)>,
    /// Members that did not respond at the start.
    absent: Vec<(NodeId, String)>,
    /// The peers that have dropped out, each with a sentence that says why.
    dropped_out: Mutex<ByPeer<String>>,
    /// The coordinator's clock at its last response.
    coordinator_time: Mutex<Duration>,
}

impl<'a, R: MemberRpc> Session<'a, R> {
    /// Finds the members that respond. Changes nothing in the cluster.
    pub(super) async fn discover(rpc: &'a R, coordinator: NodeId) -> Result<Self, AttachError> {
        let (id, peers) = (fastrand::u64(..), vec![(coordinator, "the attached node".to_owned())]);
        let (absent, dropped_out, coordinator_time) = Default::default();
        let mut session = Self { rpc, id, peers, absent, dropped_out, coordinator_time };
        // At first the coordinator is the only peer. Its description lists all members.
        let members = session.await_ready().await?.into_values().flat_map(|it| it.members);
        session.peers = members.map(|(id, name)| (id, printable(&name))).collect();
        crate::text::make_names_unique(session.peers.iter_mut().map(|(id, name)| (*id, name)));
        session.peers.sort_by_key(|(id, name)| (*id != coordinator, name.clone()));
        // Ask every member once. Those that do not answer move from `peers` to `absent`, the highest number first, so
        // that each removal leaves the lower numbers valid.
        session.request_all(|_| Command::Describe).await?;
        let silent = std::mem::take(&mut *session.dropped_out.lock());
        session.absent = silent.keys().rev().map(|peer| session.peers.remove(*peer)).collect();
        session.absent.reverse();
        let Some(Outcome::Level(LEVEL_MIN..)) = session.ask(Command::Level).await? else {
            return Err(AttachError::Refused(format!(
                "measuring needs wire level {LEVEL_MIN}: upgrade the cluster"
            )));
        };
        Ok(session)
    }

    /// Repeats discovery until the absent members return or appear to be down, so that a mode switch may leave them
    /// out. Fails if an absent member has a link to another peer, but still none to the coordinator.
    pub(super) async fn await_absent(mut self) -> Result<Self, AttachError> {
        let began_at = self.coordinator_time();
        while !self.absent.is_empty() {
            let waited = self.coordinator_time().saturating_sub(began_at);
            match self.find_absent_with_other_link().await? {
                None if waited >= ABSENT_TIMEOUT => break,
                Some((member, peer)) if waited >= RELINK_TIMEOUT => {
                    return Err(AttachError::Refused(format!(
                        "{member} is up, but the attached node cannot reach it, and a switch would \
                         leave it out: attach to {peer}, or leave out --consistency. Nothing was changed"
                    )));
                }
                _ => {}
            }
            Timer::after(4 * POLL_INTERVAL).await;
            self = Self::discover(self.rpc, self.peers[COORDINATOR].0).await?;
        }
        Ok(self)
    }

    /// Finds an absent member that has a link to some peer but none to the coordinator. Returns the member's name and
    /// that peer's.
    async fn find_absent_with_other_link(&self) -> Result<Option<(&str, &str)>, AttachError> {
        let snapshots = self.snapshots(&self.live_peers()).await?;
        Ok(self.absent.iter().find_map(|(id, name)| {
            // `Snapshot::sent` has an entry for each link. The coordinator's snapshot comes first, so `find` returns
            // another peer only if the coordinator has no link to the member.
            let has_link =
                |snapshot: &Snapshot| snapshot.sent.iter().any(|(linked, _)| linked == id);
            let (peer, _) = snapshots.iter().find(|(_, snapshot)| has_link(snapshot))?;
            (*peer != COORDINATOR).then(|| (name.as_str(), self.peers[*peer].1.as_str()))
        }))
    }

    /// Returns a snapshot of the state of each of these peers that answers.
    pub(super) async fn snapshots(&self, peers: &[usize]) -> Result<ByPeer<Snapshot>, AttachError> {
        self.snapshots_under(&self.ids(), peers).await
    }

    /// Like `snapshots`, for peers that now have these `ids`.
    pub(super) async fn snapshots_under(
        &self,
        ids: &[NodeId],
        peers: &[usize],
    ) -> Result<ByPeer<Snapshot>, AttachError> {
        let nodes = Vec::from_iter(peers.iter().map(|peer| ids[*peer]));
        let states = peers.iter().zip(self.rpc.snapshots(&nodes).await?);
        Ok(states.filter_map(|(peer, state)| Some((*peer, state?))).collect())
    }

    /// Sends the coordinator a command.
    pub(super) async fn ask(&self, command: Command) -> Result<Option<Outcome>, AttachError> {
        let answer = self.send(&[COORDINATOR], |_| command.clone()).await?.remove(&COORDINATOR);
        Ok(answer.flatten().and_then(|(result, _)| result.ok()))
    }

    /// Records that a peer has dropped out, so that it gets no further work. Fails for the coordinator, without which
    /// no peer can be reached.
    fn drop_peer(&self, peer: usize, reason: &str) -> Result<(), AttachError> {
        let message = format!("{} dropped out: {reason}.", self.peers[peer].1);
        if peer == COORDINATOR {
            return Err(AttachError::Unreachable(message));
        }
        self.dropped_out
            .lock()
            .insert(peer, message + " Its writes and reads are left out from then on.");
        Ok(())
    }

    pub(super) fn absent(&self) -> &[(NodeId, String)] {
        &self.absent
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.peers.iter().map(|(_, name)| name.clone()).collect()
    }

    pub(super) fn ids(&self) -> Vec<NodeId> {
        self.peers.iter().map(|(id, _)| *id).collect()
    }

    /// Returns the name of the measurement's key number `key`. It contains the session's id, so it is no user's key.
    pub(super) fn probe_key(&self, key: usize) -> Vec<u8> {
        key_name(&key_prefix(self.id), key)
    }

    pub(super) fn live_peers(&self) -> Vec<usize> {
        (0..self.peers.len()).filter(|peer| !self.dropped_out.lock().contains_key(peer)).collect()
    }

    /// A sentence for each peer that dropped out.
    pub(super) fn dropout_notes(&self) -> Vec<Note> {
        self.dropped_out.lock().values().map(|it| NoteKind::Background.note(it)).collect()
    }

    /// Returns the time on the coordinator's clock at its last response.
    pub(super) fn coordinator_time(&self) -> Duration {
        *self.coordinator_time.lock()
    }

    /// Sends each of `peers` its command, and returns the answers without acting on silence or refusals.
    async fn send(
        &self,
        peers: &[usize],
        command: impl Fn(usize) -> Command,
    ) -> Result<ByPeer<Answer>, AttachError> {
        let request = |peer: &usize| (self.peers[*peer].0, Request::Probe(self.id, command(*peer)));
        let responses = self.rpc.call_all(peers.iter().map(request).collect()).await?;
        *self.coordinator_time.lock() = responses.now;
        let each = responses.each.into_iter();
        let answers = each.map(|response| match response? {
            (Response::Probe(result), timing) => Some((result, timing)),
            _ => None,
        });
        Ok(peers.iter().copied().zip(answers).collect())
    }

    /// Sends each of `peers` its command, and returns the outcomes. A peer that is silent or no longer has the session
    /// drops out. Any other refusal is an error.
    pub(super) async fn request(
        &self,
        peers: &[usize],
        command: impl Fn(usize) -> Command,
    ) -> Result<ByPeer<(Outcome, Timing)>, AttachError> {
        let mut outcomes = ByPeer::new();
        for (peer, answer) in self.send(peers, command).await? {
            let name = &self.peers[peer].1;
            let reason = match answer {
                Some((Ok(outcome), timing)) => {
                    outcomes.insert(peer, (outcome, timing));
                    continue;
                }
                Some((Err(refusal @ Refusal::NoSession), _)) => refusal.to_string(),
                Some((Err(refusal), _)) => {
                    return Err(AttachError::Refused(format!("{name}: {refusal}")));
                }
                None => "it died or became unreachable".to_owned(),
            };
            self.drop_peer(peer, &reason)?;
        }
        Ok(outcomes)
    }

    /// Like `request`, for all live peers.
    pub(super) async fn request_all(
        &self,
        command: impl Fn(usize) -> Command,
    ) -> Result<ByPeer<(Outcome, Timing)>, AttachError> {
        self.request(&self.live_peers(), command).await
    }

    /// Waits until all live peers serve clients in the same epoch, and returns their descriptions.
    pub(super) async fn await_ready(&self) -> Result<ByPeer<Description>, AttachError> {
        let deadline = Instant::now() + SETTLING_TIME_MAX;
        loop {
            let mut all = ByPeer::new();
            for (peer, (outcome, _)) in self.request_all(|_| Command::Describe).await? {
                if let Outcome::Described(description) = outcome {
                    all.insert(peer, description);
                }
            }
            let latest_epoch = all.values().map(|description| description.epoch).max();
            let lagging = all.iter().find(|(_, description)| {
                description.unready.is_some() || Some(description.epoch) != latest_epoch
            });
            let Some((peer, description)) = lagging else { return Ok(all) };
            if Instant::now() > deadline {
                let name = &self.peers[*peer].1;
                let reason =
                    description.unready.as_deref().unwrap_or("it has missed a switch of the mode");
                return Err(AttachError::Refused(format!("{name} is not ready: {reason}")));
            }
            Timer::after(POLL_INTERVAL).await;
        }
    }

    /// Estimates each live peer's clock offset from the timestamps of some calls. `Renew` serves as a command without
    /// other effects.
    pub(super) async fn measure_clock_offsets(&self) -> Result<ByPeer<Offset>, AttachError> {
        let mut offsets = ByPeer::new();
        for _ in 0..CLOCK_SAMPLES {
            for (peer, (_, timing)) in self.request_all(|_| Command::Renew).await? {
                let sample = Offset::from_timing(timing);
                offsets.entry(peer).or_insert(sample).narrow(sample);
            }
        }
        Ok(offsets)
    }

    /// Renews the leases until a call through the coordinator fails.
    ///
    /// Peers that have dropped out are included, because a peer that restarts resumes its lease. If that lease expired,
    /// the peer could undo the session in the middle of a run.
    pub(super) async fn keep_alive(&self) -> Result<(), AttachError> {
        let all: Vec<_> = (0..self.peers.len()).collect();
        loop {
            Timer::after(LEASE / 10).await;
            self.send(&all, |_| Command::Renew).await?;
        }
    }

    /// Ends the session, and waits until the responding peers have undone its changes. Returns the others.
    pub(super) async fn close(&self) -> Result<Vec<usize>, AttachError> {
        let deadline = Instant::now() + SETTLING_TIME_MAX;
        let all: Vec<_> = (0..self.peers.len()).collect();
        while Instant::now() < deadline {
            let answers = self.send(&all, |_| Command::Close).await?;
            let is_unfinished = |(peer, answer): (&usize, &Answer)| match answer {
                // A peer accepts `Close` while it cleans up, and refuses it once it is done.
                Some((result, _)) => result.is_ok(),
                // A silent peer cleans up when its lease expires.
                None => *peer == COORDINATOR,
            };
            if !answers.iter().any(is_unfinished) {
                return Ok(all.into_iter().filter(|peer| answers[peer].is_none()).collect());
            }
            Timer::after(POLL_INTERVAL).await;
        }
        Err(AttachError::NotRestored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::operation::Mode;
    use crate::server::rpc::Responses;
    use crate::server::rpc::member::CommandOutput;

    const SECOND: Duration = Duration::from_secs(1);

    /// A mock cluster of members 0 to 2, in which each call takes a third of a second. Member 2 gets its links to
    /// members 0 and 1 at the times in `linked_at`.
    struct Lan {
        linked_at: [Duration; 2],
        now: Mutex<Duration>,
    }

    impl Lan {
        fn serve(&self, node: NodeId, request: &Request, now: Duration) -> Option<Response> {
            let is_linked_to_member_2 = |member: u128| {
                self.linked_at.get(member as usize).is_none_or(|linked_at| *linked_at <= now)
            };
            let response = match request {
                Request::Probe(_, Command::Level) => Response::Probe(Ok(Outcome::Level(LEVEL_MIN))),
                Request::Probe(..) => Response::Probe(Ok(Outcome::Described(Description {
                    mode: Mode::Eventual,
                    epoch: 0,
                    unready: None,
                    spreading: Default::default(),
                    interval: Duration::ZERO,
                    fanout: 0,
                    clock: Default::default(),
                    members: (0..3).map(|it| (NodeId(it), format!("m{it}"))).collect(),
                    structure: None,
                }))),
                _ => {
                    let sent =
                        Vec::from_iter(is_linked_to_member_2(node.0).then_some((NodeId(2), 0)));
                    let snapshot = Box::new(Snapshot { sent, ..Snapshot::default() });
                    Response::Cluster(Ok(CommandOutput::MeasuredSnapshot(
                        snapshot,
                        Default::default(),
                    )))
                }
            };
            // Calls go through member 0, so member 2 answers only once those two are linked.
            (node.0 < 2 || is_linked_to_member_2(0)).then_some(response)
        }
    }

    impl MemberRpc for Lan {
        async fn call_all(&self, all: Vec<(NodeId, Request)>) -> Result<Responses, AttachError> {
            *self.now.lock() += SECOND / 3;
            let now = *self.now.lock();
            let timing = Timing { caller: Default::default(), callee: Default::default() };
            let each = all.iter().map(|(node, it)| Some((self.serve(*node, it, now)?, timing)));
            Ok(Responses { each: each.collect(), now })
        }
    }

    /// Returns how many members a mode switch would leave out, or why it is refused.
    fn count_absent(linked_at: [Duration; 2]) -> Result<usize, String> {
        let lan = Lan { linked_at, now: Mutex::default() };
        let session = async { Session::discover(&lan, NodeId(0)).await?.await_absent().await };
        let session = futures_lite::future::block_on(session);
        session.map(|it| it.absent().len()).map_err(|error| error.to_string())
    }

    /// Member 2 is left out if it never links. It is not if it returns within `ABSENT_TIMEOUT`, or if member 1 reaches
    /// it and the coordinator does within `RELINK_TIMEOUT`. If only member 1 ever reaches it, the switch is refused.
    #[test]
    fn a_switch_leaves_out_only_a_member_that_nobody_reaches_for_a_while() {
        let (always, never) = (Duration::ZERO, Duration::MAX);
        assert_eq!(count_absent([never, never]), Ok(1));
        assert_eq!(count_absent([3 * SECOND, 3 * SECOND]), Ok(0));
        assert_eq!(count_absent([8 * SECOND, always]), Ok(0));
        let refusal = count_absent([never, always]).unwrap_err();
        assert!(refusal.starts_with("m2 is up") && refusal.contains("attach to m1"), "{refusal}");
    }
}
