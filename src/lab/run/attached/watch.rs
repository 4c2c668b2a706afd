//! Watches which peers drop out of a run of `compare --attach`, and how soon they catch up after they return.
//!
//! It polls the *coordinator*, the member through which the measurement runs. A peer has dropped out when the
//! coordinator has no link to it. It has caught up when it holds every write that the other peers held at its return.

use std::time::{Duration, Instant};

use async_io::Timer;

use super::session::{ByPeer, POLL_INTERVAL, Session};
use super::{AttachError, Relay};
use crate::lab::results::finished::Dropout;
use crate::lab::results::statistics::milliseconds;
use crate::protocol::id::NodeId;
use crate::protocol::operation::Mode;
use crate::protocol::version::VersionVector;
use crate::server::rpc::member::Snapshot;

/// The poll interval while no peer is absent or catching up. It can be long, because a silent peer loses its link only
/// after about 2 s.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Records the dropouts of one run.
pub(super) struct DropoutMonitor<'a, R> {
    session: &'a Session<'a, R>,
    /// The numbers of the peers that were live at the start.
    peers: Vec<usize>,
    /// Those of `peers` that were the primary of a shard at the start.
    primaries: Vec<usize>,
    /// The latest absence of each peer that has dropped out.
    absences: ByPeer<Absence>,
}

/// One period in which a peer had no link to the coordinator, and its recovery.
struct Absence {
    /// The time of the last poll at which the peer had no link.
    last_unlinked: Instant,
    /// The time of the first such poll.
    began: Instant,
    /// The other peers' states when this peer returned, which it must catch up with. `None` until it returns.
    targets: Option<Vec<Snapshot>>,
    /// The time from `last_unlinked` until the peer had caught up. `None` until then.
    catch_up_time: Option<Duration>,
}

impl<'a, R: Relay> DropoutMonitor<'a, R> {
    pub(super) async fn new(session: &'a Session<'a, R>) -> Result<Self, AttachError> {
        let (peers, ids) = (session.live_peers(), session.ids());
        let snapshots = session.snapshots(&peers).await?;
        let primaries = snapshots
            .iter()
            .filter(|(peer, it)| is_primary(ids[**peer], it))
            .map(|it| *it.0)
            .collect();
        Ok(Self { session, peers, primaries, absences: ByPeer::new() })
    }

    /// Returns the instructions for the user to cause a failure, in a run of this length.
    pub(super) fn failure_instructions(&self, length: Duration) -> String {
        let names = self.session.names();
        let primary_hint = match self.primaries[..] {
            [] => "Eventual mode has no primary, so any will do.".to_owned(),
            [0] => {
                format!("The primary is {}: to see it fail, attach to another member.", names[0])
            }
            [.., last] => format!(
                "{} primary is {}.",
                if self.primaries.len() > 1 { "A shard's" } else { "The" },
                names[last]
            ),
        };
        format!(
            "Now unplug or stop one machine other than {}, and bring it back 5 s later. {primary_hint} The run ends in {} s.",
            names[0],
            length.as_secs()
        )
    }

    /// Polls until an error occurs, so the caller races it against the run. With `excludes_dropouts`, a peer that drops
    /// out gets no further work in the session.
    pub(super) async fn run<T>(
        &mut self,
        excludes_dropouts: bool,
        notify: &(dyn Fn(&str) + Sync),
    ) -> Result<T, AttachError> {
        let (session, ids, names) = (self.session, self.session.ids(), self.session.names());
        loop {
            let is_idle = self.absences.values().all(|it| it.catch_up_time.is_some());
            Timer::after(if is_idle { IDLE_POLL_INTERVAL } else { POLL_INTERVAL }).await;
            let last_unlinked = Instant::now();
            let Some(own) = session.snapshots(&[0]).await?.remove(&0) else { continue };
            let (linked, away): (Vec<usize>, Vec<usize>) = self
                .peers
                .iter()
                .partition(|peer| **peer == 0 || own.sent.iter().any(|it| it.0 == ids[**peer]));
            for peer in away {
                let began = self
                    .absences
                    .get(&peer)
                    .filter(|it| it.targets.is_none())
                    .map_or(last_unlinked, |it| it.began);
                if self
                    .absences
                    .insert(
                        peer,
                        Absence { last_unlinked, began, targets: None, catch_up_time: None },
                    )
                    .is_none()
                {
                    notify(&format!("{} has dropped out.", names[peer]));
                }
                if excludes_dropouts {
                    session.drop_peer(peer, "its link ended")?;
                }
            }
            // Check the peers that have returned, but have not caught up yet.
            for (peer, absence) in self
                .absences
                .iter_mut()
                .filter(|(peer, absence)| linked.contains(peer) && absence.catch_up_time.is_none())
            {
                // The first poll after the return asks all linked peers, and their states become the targets.
                let queried = if absence.targets.is_none() { &linked[..] } else { &[*peer] };
                let mut snapshots = session.snapshots(queried).await?;
                let peer_state = snapshots.remove(peer);
                let targets =
                    absence.targets.get_or_insert_with(|| snapshots.into_values().collect());
                if peer_state.is_some_and(|peer_state| {
                    targets.iter().all(|target| has_caught_up_with(&peer_state, target))
                }) {
                    absence.catch_up_time = Some(absence.last_unlinked.elapsed());
                    notify(&format!("{} is back, and has caught up.", names[*peer]));
                }
            }
        }
    }

    /// Returns the report's record of each peer that lost its link or was dropped from the session.
    pub(super) fn dropouts(&self) -> Vec<Dropout> {
        let (names, live_peers) = (self.session.names(), self.session.live_peers());
        let gone = self
            .peers
            .iter()
            .filter(|it| self.absences.contains_key(it) || !live_peers.contains(it));
        Vec::from_iter(gone.map(|peer| Dropout {
            name: names[*peer].clone(),
            was_primary: self.primaries.contains(peer),
            returned: self.absences.get(peer).is_some_and(|it| it.targets.is_some()),
            unlinked_ms:
                self.absences.get(peer).map_or(0.0, |it| milliseconds(it.last_unlinked - it.began)),
            catch_up_ms: self.absences.get(peer).and_then(|it| it.catch_up_time).map(milliseconds),
        }))
    }
}

/// Whether `node`, by its own `snapshot`, is the primary of any shard in strong mode, the control shard included.
fn is_primary(node: NodeId, snapshot: &Snapshot) -> bool {
    let shards = snapshot.replicas.values().map(|it| (it.mode, it.primary));
    shards.chain([(snapshot.mode, snapshot.primary)]).any(|it| it == (Mode::Strong, Some(node)))
}

/// Whether `held` has all of `target`'s dots in the shards that both have. It is false for a member that has no replica
/// yet.
fn has_caught_up_with(held: &Snapshot, target: &Snapshot) -> bool {
    let has = |held: &VersionVector, target: &VersionVector| target.without(held).dots() == 0;
    has(&held.vector, &target.vector)
        && (!held.replicas.is_empty() || target.replicas.is_empty())
        && held.replicas.iter().all(|(shard, own)| {
            target.replicas.get(shard).is_none_or(|it| has(&own.vector, &it.vector))
        })
}
