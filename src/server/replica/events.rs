//! Logs a shard's events and passes them to the node's configured observer. Also reports the changed keys to the node's
//! listeners and watches.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use log::Level;

use super::Replica;
use super::advice::display_name;
use super::progress::SyncLog;
use crate::lock::Mutex;
use crate::protocol::cluster::layout::CONTROL;
use crate::protocol::lifecycle::roster::{MEMBERS_MAX, State};
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::protocol::strong::StrongEvent;
use crate::protocol::wire::boundary::Output;
use crate::protocol::wire::event::{Distrust, Event, Notice};
use crate::server::rpc::member::Version;
use crate::text::printable;

/// How long a peer that misbehaved is kept out.
const QUARANTINE: Duration = Duration::from_secs(60);

/// Like the macros of `log`, for a line about one replica.
macro_rules! replica_log {
    ($event_log:expr, $level:ident, $($text:tt)+) => {
        $event_log.log(Level::$level, format_args!($($text)+))
    };
}

/// Writes the log lines about one replica, and suppresses repeated ones.
pub(super) struct EventLog {
    id: ShardId,
    /// Whether the replica is a data shard of a partitioned cluster.
    is_data_shard: bool,
    sync_log: SyncLog,
    /// The nodes that were logged as members. A member rewrites its roster entry whenever a detail changes, and only
    /// the first such write is logged.
    logged_members: Mutex<BTreeSet<NodeId>>,
}

impl Replica {
    /// Emits an output's events, and reports the changed keys to listeners and watches.
    pub(super) fn emit_events(&self, shard: &Shard, now: Time, output: &mut Output) {
        if self.id != CONTROL {
            self.host.observe_vector(now, self.id, shard.vector());
        }
        let mut changes = Vec::new();
        for event in output.events.drain(..) {
            self.emit_event(shard, now, &event);
            match event {
                Event::Changed { key, change } => changes.push((key, change)),
                // The watches check their replicas when woken, and so notice the resync.
                Event::FullCopyRequested { .. } => self.host.change_queues.wake(),
                // A join removes cells without events, so the watches have missed changes.
                Event::Joined { .. } => self.host.change_queues.report_gap(self.id),
                _ => {}
            }
        }
        self.host.change_queues.record(shard, &changes, &output.touched);
        output.touched.clear();
        self.host.listeners.report(&changes);
    }

    /// Logs an event and passes it to the observer. Also disconnects a quarantined peer.
    fn emit_event(&self, shard: &Shard, now: Time, event: &Event) {
        self.event_log.log_event(shard, now, event);
        if let Event::Quarantined { peer, why } = event
            && let Some(net) = self.host.net.get()
        {
            net.disconnect(*peer, &why.to_string(), QUARANTINE);
        }
        if self.id != CONTROL {
            self.host.observe(now, event);
        }
    }
}

impl EventLog {
    pub(super) fn new(id: ShardId, is_data_shard: bool) -> Self {
        Self { id, is_data_shard, sync_log: SyncLog::default(), logged_members: Mutex::default() }
    }

    /// Logs a notice at its level.
    fn log_notice(&self, notice: &Notice) {
        match notice {
            Notice::Info(text) => replica_log!(self, Info, "{text}"),
            // `Decision` is an automatic decision that affects performance. It bypasses `log`, so that it stays at the
            // info level on a partitioned node too. Only the control shard's decisions are demoted.
            Notice::Decision(text) if self.id == CONTROL => replica_log!(self, Info, "{text}"),
            Notice::Decision(text) => {
                let shard =
                    if self.is_data_shard { format!("shard {}: ", self.id) } else { String::new() };
                log::info!(target: "quorumor::server::cluster", "{shard}{text}");
            }
            Notice::Warning(text) => replica_log!(self, Warn, "{text}"),
            Notice::Error(text) => replica_log!(self, Error, "{text}"),
        }
    }

    /// Logs a line about this replica. A partitioned node prefixes the shard, and demotes info lines to debug because
    /// it has many shards.
    fn log(&self, level: Level, text: fmt::Arguments<'_>) {
        let demoted = if level == Level::Info { Level::Debug } else { level };
        match self.id {
            CONTROL => log::log!(demoted, "control shard: {text}"),
            shard if self.is_data_shard => log::log!(demoted, "shard {shard}: {text}"),
            _ => log::log!(level, "{text}"),
        }
    }

    /// Logs an event, unless it is too frequent or minor.
    fn log_event(&self, shard: &Shard, now: Time, event: &Event) {
        let name = |node: &NodeId| printable(&display_name(shard, *node));
        match event {
            Event::Visible { .. } | Event::RoundOpened { .. } | Event::Changed { .. } => {}
            Event::Conflict(conflict) => replica_log!(
                self,
                Debug,
                "{}: {} lost to {}, written without knowledge of it",
                conflict.key,
                Version::of(shard, conflict.loser),
                Version::of(shard, conflict.winner)
            ),
            Event::DeltaProgress(progress) => {
                if let Some(line) =
                    self.sync_log.line_for_chunk(now, progress, || name(&progress.from))
                {
                    replica_log!(self, Info, "{line}");
                }
            }
            Event::DeltaReceived { peer, writes, .. } if self.sync_log.finish() => {
                replica_log!(
                    self,
                    Info,
                    "sync from {peer} complete: {writes} writes were missing",
                    peer = name(peer)
                );
            }
            Event::DeltaReceived { peer, writes, .. } => {
                replica_log!(
                    self,
                    Debug,
                    "{peer} brought {writes} writes that were missing",
                    peer = name(peer)
                );
            }
            Event::DeltaAbandoned { peer, .. } => {
                replica_log!(self, Debug, "a delta with {peer} was given up", peer = name(peer))
            }
            Event::Damage { peer, hash } => replica_log!(
                self,
                Warn,
                "{peer} holds the same writes ({hash}) but different data: one replica is damaged; \
                 starting a full comparison",
                peer = name(peer)
            ),
            Event::Repaired { peer, cells } => {
                replica_log!(
                    self,
                    Warn,
                    "full comparison with {peer}: repaired {cells} entries",
                    peer = name(peer)
                );
            }
            Event::Enrolled { node, state: State::Active, .. } => {
                if self.logged_members.lock().insert(*node) {
                    replica_log!(self, Info, "{node} is a member", node = name(node));
                }
            }
            Event::Enrolled { node, .. } => {
                self.logged_members.lock().remove(node);
                replica_log!(self, Info, "{node} is no longer a member", node = name(node));
            }
            Event::Unlisted { node } => replica_log!(
                self,
                Error,
                "cannot admit {node} or any other new member: the cluster has reached its limit \
                 of {MEMBERS_MAX} past and present members. Create a new cluster with `quorumor \
                 backup` and `quorumor restore --data`",
                node = name(node)
            ),
            Event::Collected { count } => {
                replica_log!(self, Debug, "{count} tombstones were collected")
            }
            // This node wrote its expiry watermark.
            Event::WatermarkWritten { dot } => {
                replica_log!(self, Trace, "{dot} says by when deadlines have passed")
            }
            Event::Expired { count } => {
                replica_log!(self, Debug, "{count} keys had expired and were forgotten")
            }
            Event::Renewed { origin } => {
                replica_log!(self, Info, "continuing with the new writer id {origin}")
            }
            Event::FullCopyRequested { why } => {
                let level = if *why == Distrust::Behind { Level::Info } else { Level::Warn };
                self.log(level, format_args!("starting a resync: {why}"));
            }
            Event::SourceAbandoned => replica_log!(self, Info, "resyncing from another peer"),
            Event::Joined { kept: 0 } => replica_log!(self, Info, "resync complete"),
            Event::Joined { kept } => {
                replica_log!(
                    self,
                    Info,
                    "resync complete; kept {kept} writes or deletes that only this node held"
                )
            }
            Event::Notice(notice) => self.log_notice(notice),
            Event::Strong(event) => self.log_strong_event(event, name),
            Event::Quarantined { peer, why } => {
                replica_log!(
                    self,
                    Warn,
                    "{peer} is quarantined for {QUARANTINE:?}: {why}",
                    peer = name(peer)
                );
            }
        }
    }

    /// Logs an event about the replicated log or the mode.
    fn log_strong_event(&self, event: &StrongEvent, name: impl Fn(&NodeId) -> String) {
        let names = |nodes: &[NodeId]| Vec::from_iter(nodes.iter().map(&name)).join(", ");
        match event {
            StrongEvent::StaysEventual { peer } => replica_log!(
                self,
                Warn,
                "{peer} reports that an operator chose eventual mode for the cluster: `quorumor \
                 mode strong` switches it",
                peer = name(peer)
            ),
            // The node's diagnosis already reports this.
            StrongEvent::Awaits { .. } => {}
            StrongEvent::Bootstrapped => {
                replica_log!(self, Info, "accepted the initial voter configuration")
            }
            StrongEvent::Fenced { epoch } => {
                replica_log!(self, Info, "holding client writes until epoch {} begins", epoch.0);
            }
            StrongEvent::Entered { epoch, mode } => {
                replica_log!(self, Info, "{mode} mode has begun (epoch {})", epoch.0);
            }
            StrongEvent::Aborted { epoch } => {
                replica_log!(self, Warn, "the switch was aborted; epoch {} begins", epoch.0);
            }
            StrongEvent::Lagging => {
                replica_log!(self, Warn, "log entries are missing: resyncing from another voter");
            }
            StrongEvent::CaughtUp { slot } => {
                replica_log!(self, Info, "following the log again from slot {slot}")
            }
            StrongEvent::Forgot => replica_log!(
                self,
                Warn,
                "this node has lost consensus state that its peers have seen, so it stops using \
                 its voter id; it may vote again under a new one"
            ),
            StrongEvent::VoteGivenUp => replica_log!(self, Info, "this node is no longer a voter"),
            StrongEvent::RecoveryAwaits { nodes } => replica_log!(
                self,
                Warn,
                "the only voter cannot continue its log: waiting for {nodes} to report their \
                 data before starting a new log; remove a lost member with `quorumor retire`",
                nodes = names(nodes)
            ),
            StrongEvent::Succeeded { epoch } => replica_log!(
                self,
                Warn,
                "voting again in epoch {}, with a new log that starts from the members' data",
                epoch.0
            ),
            StrongEvent::VotersChanged { nodes } => {
                replica_log!(self, Info, "the voters are {nodes}", nodes = names(nodes))
            }
            StrongEvent::SeparateCluster { peer, ours, theirs } => replica_log!(
                self,
                Error,
                "this cluster (voters {ours}) has met the cluster of {peer} (voters \
                 {theirs}): both have been in strong mode, so they cannot merge and stay \
                 separate",
                peer = name(peer),
                ours = names(ours),
                theirs = names(theirs)
            ),
            StrongEvent::Orphaned { count } => replica_log!(
                self,
                Warn,
                "writes that this node made while it was away conflict with the cluster's, and are set aside \
                 as orphans (entries: {count}): see `quorumor orphans`"
            ),
            StrongEvent::Differing => replica_log!(
                self,
                Error,
                "voters with the same writes hold different data: aborting the switch and \
                 starting a full comparison"
            ),
            StrongEvent::Away { nodes } => replica_log!(
                self,
                Warn,
                "switch aborted: {nodes} went down; run `quorumor mode strong` again, which shows how to \
                 leave them out",
                nodes = names(nodes)
            ),
            StrongEvent::Joined { nodes } => {
                replica_log!(
                    self,
                    Warn,
                    "switch aborted: {nodes} joined after it began; try again",
                    nodes = names(nodes)
                )
            }
        }
    }
}
