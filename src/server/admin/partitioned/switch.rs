//! `quorumor mode` in a partitioned cluster: checks that every shard can switch, writes the new mode into the placement
//! table, and waits until the shards have followed.
//!
//! The decisions are in `protocol::cluster::switching`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use async_io::Timer;

use super::notices::format_shards;
use super::{Partitioned, report};
use crate::protocol::cluster::overview::Overview;
use crate::protocol::cluster::switching::{self, last_epoch};
use crate::protocol::cluster::table::Table;
use crate::protocol::command::operation::Mode;
use crate::protocol::strong::event::StrongInput;
use crate::protocol::strong::{SwitchOrder, Switched};
use crate::server::admin::mode::SwitchReport;
use crate::server::placement::table::TableError;

/// How long to wait for the shards. It is less than the 100 s after which `quorumor mode` gives up.
const SWITCH_TIME: Duration = Duration::from_secs(70);

/// How long to wait for a cluster to form.
const FORMING_TIME: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Partitioned {
    /// Switches all shards, or for a dry run checks whether that is possible.
    pub(super) async fn switch_shards(&self, order: &SwitchOrder) -> SwitchReport {
        let to = order.to;
        let has_begun = to == Mode::Eventual && !order.dry_run && self.begin_alone().await;
        let overview = self.partition.overview();
        let report = |outcome| SwitchReport::of(&self.members, to, outcome);
        // A report with its own outcome and text. `Switched::Unknown` only supplies the other fields.
        let custom_report =
            |outcome, text| SwitchReport { outcome, text, ..report(Switched::Unknown) };
        if order.voters.is_some() {
            let text = "the number of voters cannot be changed in a partitioned cluster, where it \
                        follows --replicas; nothing was changed. Run the command without --voters";
            return custom_report("unsupported", text.to_owned());
        }
        if to == Mode::Eventual
            && order.dry_run
            && self.replicas.home.lock().shard().pending_referral().is_some()
        {
            let text = "this node would stop waiting for its first peer, and begin a new cluster. Nothing was changed";
            return custom_report("possible", text.to_owned());
        } else if !overview.is_formed() && has_begun {
            let text = "this node no longer waits for its first peer, but the cluster has not formed yet. \
                        `quorumor shards` shows what it waits for";
            return custom_report("unknown", text.to_owned());
        } else if !overview.is_formed() {
            let text = "the cluster has not formed yet; nothing was changed. `quorumor shards` \
                        shows what it waits for";
            return custom_report("no-quorum", text.to_owned());
        }
        if !overview.has_quorum {
            return custom_report("no-quorum", TableError::NoQuorum.to_string());
        }
        let voters_note = match to {
            Mode::Strong => format!(". In each shard, {}", self.partition.describe_voters()),
            Mode::Eventual => String::new(),
        };
        if overview.mode() != Some(to) {
            if let Some(refusal) = self.find_refusal(&overview, order).await {
                return refusal;
            }
            if order.dry_run {
                let mut members = overview.members();
                members.retain(|node| !order.without.contains(node));
                let nodes: Vec<_> =
                    members.iter().map(|node| overview.display_name(*node)).collect();
                let text = format!(
                    "the switch is possible in every shard, with {}. Nothing was changed{voters_note}",
                    nodes.join(", ")
                );
                return SwitchReport { nodes, ..custom_report("possible", text) };
            }
        } else if order.dry_run {
            return report(Switched::Already { epoch: last_epoch(overview.table()) });
        }
        let begin = |table: &mut Table| switching::begin(table, order);
        let version = match self.partition.edit(begin).await {
            Ok((None, version)) => version,
            // There is nothing to begin: the mode is active already, or another switch must finish first.
            Ok((Some(outcome), _)) => return report(outcome),
            Err(error @ TableError::NoQuorum) => {
                return custom_report("no-quorum", error.to_string());
            }
            Err(error @ TableError::Unknown) => return custom_report("unknown", error.to_string()),
        };
        // The table no longer has the left-out nodes. Retire them from the roster too.
        for node in order.without.iter().copied().collect::<BTreeSet<_>>() {
            self.members.retire_id(node);
        }
        match self.await_switch(to, version).await {
            Switched::Done { epoch } => SwitchReport {
                epoch: Some(epoch.0),
                ..custom_report("done", format!("{to} mode is active in every shard{voters_note}"))
            },
            Switched::Underway => {
                custom_report("aborted", "another request has switched the mode back".to_owned())
            }
            _ => custom_report(
                "unknown",
                "some shards have not switched yet and keep trying: `quorumor shards` shows what \
                 they wait for"
                    .to_owned(),
            ),
        }
    }

    /// Ends the wait for a first peer, and then waits for the cluster to form if it has enough nodes. Returns whether
    /// the node was waiting.
    async fn begin_alone(&self) -> bool {
        let has_begun = self.replicas.home.lock().change(|shard, now, output| {
            let was_waiting = shard.pending_referral().is_some();
            shard.run_strong(now, StrongInput::BeginAlone, output);
            was_waiting && shard.pending_referral().is_none()
        });
        let deadline = Instant::now() + FORMING_TIME;
        let is_forming =
            |it: Overview| it.missing_node_count == 0 && !(it.is_formed() && it.has_quorum);
        while has_begun && is_forming(self.partition.overview()) && Instant::now() < deadline {
            Timer::after(POLL_INTERVAL).await;
        }
        has_begun
    }

    /// Queries all replicas, and returns a refusal if some shard could not complete the switch now.
    async fn find_refusal(&self, overview: &Overview, order: &SwitchOrder) -> Option<SwitchReport> {
        let report = |outcome| SwitchReport::of(&self.members, order.to, outcome);
        if let Some(outcome) = switching::refusal(overview, order) {
            return Some(report(outcome));
        }
        let reports = report::collect(&self.partition, overview).await;
        let nodes = switching::unreachable(overview, &reports, order);
        if !nodes.is_empty() {
            return Some(report(Switched::Unreachable { nodes }));
        }
        let stuck_shards = switching::stuck_shards(overview, &reports, order.to);
        (!stuck_shards.is_empty()).then(|| SwitchReport {
            text: format!(
                "too few replicas of {} are up; nothing was changed. Start the nodes that `quorumor \
                 shards` shows as down, or run `quorumor recover` if they are lost",
                format_shards(&stuck_shards)
            ),
            ..report(Switched::NoQuorum)
        })
    }

    /// Waits until the switch that table `version` asked for is complete, also at this node's replicas, and the live
    /// nodes know that. Returns `Underway` if another request has switched the mode back, and `Unknown` after a
    /// timeout.
    async fn await_switch(&self, to: Mode, version: u64) -> Switched {
        let deadline = Instant::now() + SWITCH_TIME;
        // The first table version that was seen with all shards switched.
        let mut switched_version = None;
        while Instant::now() < deadline {
            let overview = self.partition.overview();
            let table = overview.table();
            if table.version >= version && table.mode != to {
                return Switched::Underway;
            }
            if table.version >= version && table.settled_mode().is_some() {
                let switched_version = *switched_version.get_or_insert(table.version);
                let reports = report::collect(&self.partition, &overview).await;
                if switching::is_complete(&overview, &reports, switched_version) {
                    return Switched::Done { epoch: last_epoch(table) };
                }
            }
            Timer::after(POLL_INTERVAL).await;
        }
        Switched::Unknown
    }
}
