//! What a node prints of the story of its shard, and whom else it tells.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Replica;
use crate::protocol::event::Event;
use crate::protocol::roster::MEMBERS_MAX;
use crate::protocol::strong::StrongEvent;
use crate::protocol::time::Time;
use crate::protocol::wire::notice::Notice;
use crate::server::advice::{TO_BEGIN, awaited};

/// How long a peer that misbehaved is kept out.
const QUARANTINE: Duration = Duration::from_secs(60);

/// Logs a notice at its level.
pub(super) fn log_notice(notice: Notice) {
    match notice {
        Notice::Info(text) => log::info!("{text}"),
        Notice::Warning(text) => log::warn!("{text}"),
        Notice::Error(text) => log::error!("{text}"),
    }
}

impl Replica {
    /// Tells what happened, and those who listen which keys have changed.
    pub(super) fn tell_all(&self, now: Time, events: impl Iterator<Item = Event>) {
        let mut changes = Vec::new();
        for event in events {
            self.tell(now, &event);
            if let Event::Changed { key, change } = event {
                changes.push((key, change));
            }
        }
        self.host.heard_changes(&changes);
    }

    /// Prints an event, draws its consequences for the links, and hands it to the observer.
    fn tell(&self, now: Time, event: &Event) {
        match event {
            Event::Visible { .. } | Event::RoundOpened { .. } | Event::Changed { .. } => {}
            Event::Conflict(conflict) => log::debug!(
                "{}: {} lost to {}, written without knowledge of it",
                conflict.key,
                conflict.loser,
                conflict.winner
            ),
            Event::Filling(progress) => {
                if let Some(words) = self.fill_words.part(now, progress) {
                    log::info!("{words}");
                }
            }
            Event::Filled { peer, writes, .. } if self.fill_words.is_over() => {
                log::info!("sync from {peer:?} complete: {writes} writes were missing");
            }
            Event::Filled { peer, writes, .. } => {
                log::debug!("{peer:?} brought {writes} writes that were missing");
            }
            Event::GivenUp { peer, .. } => log::debug!("a delta with {peer:?} was given up"),
            Event::Damage { peer, hash } => log::warn!(
                "{peer:?} holds the same writes ({hash}) but different data: one replica is damaged; \
                 starting a full comparison"
            ),
            Event::Repaired { peer, cells } => {
                log::warn!("full comparison with {peer:?}: repaired {cells} cells");
            }
            Event::Enrolled { node, state, .. } => {
                log::info!("{node:?} is {state:?} in the roster")
            }
            Event::Unlisted { node } => log::error!(
                "cannot admit {node:?} or any other new member: the cluster has reached its limit \
                 of {MEMBERS_MAX} past and present members. Create a new cluster with `quorumor \
                 backup` and `quorumor restore --data`"
            ),
            Event::Collected { count } => log::debug!("{count} tombstones were collected"),
            Event::Claimed { dot } => log::trace!("{dot} says by when deadlines have passed"),
            Event::Expired { count } => log::debug!("{count} keys had expired and were forgotten"),
            Event::Renewed { origin } => log::info!("continuing as origin {origin:?}"),
            Event::Rebuilding { why } => {
                self.filling.store(true, Ordering::Release);
                log::warn!("starting a resync: {why}");
            }
            Event::Refilling => log::info!("resyncing from another peer"),
            Event::Rewritten { of, stamp, .. } => log::debug!("{of} was made anew as {stamp}"),
            Event::Redeleted { of, stamp, .. } => log::debug!("{of} was deleted anew by {stamp}"),
            Event::Rebuilt { kept } => {
                self.filling.store(false, Ordering::Release);
                match kept {
                    0 => log::info!("resync complete"),
                    _ => log::warn!(
                        "resync complete; reapplied {kept} writes that only this node held"
                    ),
                }
            }
            Event::Strong(event) => self.tell_strong(event),
            Event::Quarantined { peer, why } => {
                log::warn!("{peer:?} is quarantined for {QUARANTINE:?}: {why}");
                if let Some(net) = self.host.net.get() {
                    net.disconnect(*peer, &why.to_string(), QUARANTINE);
                }
            }
        }
        self.host.observe(now, event);
    }

    /// Prints an event about the replicated log and the mode.
    fn tell_strong(&self, event: &StrongEvent) {
        match event {
            StrongEvent::StaysEventual { peer } => log::warn!(
                "{peer:?} reports that an operator chose eventual mode for the cluster: `quorumor \
                 mode strong` switches it"
            ),
            StrongEvent::Awaits { missing, nodes } => log::info!(
                "holding client requests and waiting for {}{TO_BEGIN}",
                awaited(*missing, nodes.iter().map(|node| format!("{node:?}")))
            ),
            StrongEvent::Founded => log::info!("accepted the initial voter configuration"),
            StrongEvent::Fenced { epoch } => {
                log::info!("holding client writes until epoch {} begins", epoch.0);
            }
            StrongEvent::Entered { epoch, mode } => {
                log::warn!("epoch {} has begun here: {mode} mode", epoch.0);
            }
            StrongEvent::Aborted { epoch } => {
                log::warn!("the switch was aborted; epoch {} begins", epoch.0);
            }
            StrongEvent::Lagging => {
                log::warn!("log entries are missing: resyncing from another voter");
            }
            StrongEvent::CaughtUp { slot } => {
                log::info!("following the log again from slot {slot}")
            }
            StrongEvent::Forgot => log::warn!(
                "this node has lost consensus state that its peers have seen, so it stops using \
                 its voter id; it may vote again under a new one"
            ),
            StrongEvent::Unseated => log::info!("this node is no longer a voter"),
            StrongEvent::Bereft { nodes } => log::warn!(
                "the only voter cannot continue its log: waiting for {nodes:?} to report their \
                 data before starting a new log; remove a lost member with `quorumor retire`"
            ),
            StrongEvent::Succeeded { epoch } => log::warn!(
                "voting again in epoch {}, with a new log that starts from the members' data",
                epoch.0
            ),
            StrongEvent::Seated { nodes } => log::info!("the voters are {nodes:?}"),
            StrongEvent::Strangers { peer, ours, theirs } => log::error!(
                "this cluster (voters {ours:?}) has met the cluster of {peer:?} (voters \
                 {theirs:?}): both have been in strong mode, so they cannot merge and stay \
                 separate"
            ),
            StrongEvent::Orphaned { count } => log::warn!(
                "the cluster began an epoch without this node; writes that only it held are kept \
                 as orphans (cells: {count}): see `quorumor orphans`"
            ),
            StrongEvent::Differing => log::error!(
                "voters with the same writes hold different data: aborting the switch and \
                 starting a full comparison"
            ),
            StrongEvent::Away { nodes } => log::warn!(
                "switch aborted: {nodes:?} went down; start them and try again, or leave them out \
                 with --without"
            ),
            StrongEvent::Joined { nodes } => {
                log::warn!("switch aborted: {nodes:?} joined after it began; try again")
            }
        }
    }
}
