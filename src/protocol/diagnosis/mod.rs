//! Diagnoses a node: one sentence on whether it serves, and what to do if it does not.
//!
//! `status`, the log, errors, `/ready`, `doctor` and the dashboard all show this [`Diagnosis`]. A *finding* is one
//! problem. `replica` looks for findings in one replica, `shards` in the placement table of a partitioned cluster, and
//! [`Diagnoser`] reports the most serious one. The advice is an [`Action`] rather than text, so that a test can follow
//! it.

mod members;
mod replica;
mod shards;

use std::fmt;
use std::time::Duration;

use serde::Serialize;

use self::members::Members;
use crate::protocol::cluster::overview::Overview;
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::protocol::model::time::Time;
use crate::protocol::shard::Shard;
use crate::text::counted;

/// What clients can expect, from good to bad.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Service {
    Normal,
    /// The node serves, but a member is away, a switch is pending or the cluster has split.
    Degraded,
    /// The node holds requests for a reason that resolves without an operator.
    Waiting,
    /// The node refuses some or all requests until an operator acts.
    Blocked,
}

/// What an operator should do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Action {
    /// Start the given number of these members, or repair the network to them. A node cannot tell which is needed.
    Start(usize, Vec<NodeId>),
    /// Start the given number of nodes that are not members yet.
    Add(usize),
    /// Restart the given number of these members with `--consistency`.
    Restart(usize, Vec<NodeId>, Mode),
    /// Reunite a split cluster: carry one side's keys over in a backup, and start its nodes empty.
    Reunite,
    /// Any other advice, as a sentence without its full stop.
    Other(&'static str),
}

/// A description of a node's state, for operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Diagnosis {
    pub(crate) service: Service,
    /// A sentence with the facts.
    pub(crate) situation: String,
    pub(crate) action: Option<Action>,
    /// The action as a sentence, or empty.
    pub(crate) advice: String,
    /// The situation without the parts that change with every write, such as the wait for a round.
    pub(crate) stable_situation: String,
}

/// What is wrong with one replica or shard.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Finding {
    service: Service,
    description: String,
    action: Option<Action>,
}

/// Collects the facts about a node. Each call needs only one replica's lock.
pub(crate) struct Diagnoser {
    members: Members,
    now: Time,
    /// `None` while the shards switch.
    mode: Option<Mode>,
    /// How many shards a partitioned cluster has, or 0 if the cluster is not partitioned.
    shard_count: usize,
    /// Each finding with its shard, or with `None` if it concerns the whole node.
    findings: Vec<(Option<ShardId>, Finding)>,
    /// A warning that is appended to the advice while the node waits for strong mode to begin: continuing without the
    /// absent members could split the cluster.
    split_warning: Option<&'static str>,
}

impl Diagnoser {
    /// Starts a diagnosis from the home replica and, in a partitioned cluster, the `overview` of the placement table.
    pub(crate) fn new(home: &Shard, overview: Option<&Overview>, now: Time) -> Self {
        let members = Members::from_home(home, now);
        let (mode, shard_count, mut findings) = match overview {
            Some(overview) => (
                overview.mode(),
                overview.layout.shards(),
                shards::diagnose(overview, home, &members),
            ),
            None => {
                let finding = replica::diagnose(home, &members).map(|finding| (None, finding));
                (Some(home.ledger().mode()), 0, Vec::from_iter(finding))
            }
        };
        let clock_finding = replica::check_clock(home).filter(|_| mode == Some(Mode::Eventual));
        findings.splice(..0, clock_finding.map(|finding| (None, finding)));
        findings.splice(..0, members.split_finding().map(|finding| (None, finding)));
        let split_warning = home.split_warning().filter(|_| home.awaits_strong());
        Self { members, now, mode, shard_count, findings, split_warning }
    }

    /// Adds a replica that serves a shard of a partitioned cluster. Its finding replaces the one that was derived from
    /// the table, because the replica knows its voters better.
    pub(crate) fn add_replica(&mut self, replica: &Shard) {
        let shard = Some(replica.config().shard);
        self.members.add_lag(replica, self.now);
        self.findings.retain(|(finding_shard, _)| *finding_shard != shard);
        self.findings
            .extend(replica::diagnose(replica, &self.members).map(|finding| (shard, finding)));
    }

    /// Returns the diagnosis. If the disk limits the node, `disk_restriction` continues the sentence "Serving only", as
    /// in "reads: the disk failed".
    pub(crate) fn conclude(mut self, disk_restriction: Option<&str>) -> Diagnosis {
        let mode = self.mode.map_or("switching the mode".to_owned(), |mode| format!("{mode} mode"));
        let (service, situation, action) = match (self.worst_finding(), disk_restriction) {
            (Some((scope, finding)), _) if finding.service >= Service::Waiting => {
                let yet = if finding.service == Service::Waiting { " yet" } else { "" };
                (
                    finding.service,
                    format!("Not serving{scope}{yet}: {}", finding.description),
                    finding.action,
                )
            }
            (_, Some(disk_restriction)) => {
                (Service::Blocked, format!("Serving only {disk_restriction}"), None)
            }
            (Some((_, finding)), None) => (
                finding.service,
                format!("Serving, {mode}: {}", finding.description),
                finding.action,
            ),
            (None, None) => self.members.summary(&mode),
        };
        let is_summary = self.findings.is_empty() && disk_restriction.is_none();
        // Without eager pushes, the summary mentions that peers wait for the next round. That comes and goes with every
        // write, so the stable text leaves it out.
        self.members.awaits_round = false;
        let stable_situation = match disk_restriction {
            _ if is_summary => {
                let (_, summary, _) = self.members.summary(&mode);
                summary
            }
            // Drop the digits, because `disk_restriction` may contain a size that changes with every write of a peer.
            Some(_) => situation.replace(|it: char| it.is_ascii_digit(), ""),
            None => situation.clone(),
        };
        let advice = match (action.as_ref().map(|action| self.advice(action)), self.split_warning) {
            (Some(advice), Some(split_warning)) => format!("{advice} {split_warning}."),
            (advice, _) => advice.unwrap_or_default(),
        };
        Diagnosis {
            service,
            situation: format!("{}.", situation.trim_end_matches('.')),
            action,
            advice,
            stable_situation,
        }
    }

    /// Returns a phrase for the shards that have a finding of the worst service level, such as " 2 of 8 shards", and
    /// the first such finding. The phrase is empty if the whole node is affected.
    fn worst_finding(&self) -> Option<(String, Finding)> {
        let service = self.findings.iter().map(|(_, it)| it.service).max()?;
        let worst = Vec::from_iter(self.findings.iter().filter(|(_, it)| it.service == service));
        let (shard, mut finding) = worst[0].clone();
        let scope = match (shard, worst.len()) {
            (None, _) => return Some((String::new(), finding)),
            (Some(_), count) if count == self.shard_count => String::new(),
            (Some(shard), 1) => format!(" shard {shard}"),
            (Some(_), count) => format!(" {count} of {} shards", self.shard_count),
        };
        // The findings give different advice. Starting just enough members for one shard may not help the others, so
        // advise starting every member that any of them names.
        if worst.iter().any(|(_, other)| other.action != finding.action) {
            let absent = worst.iter().flat_map(|(_, other)| match &other.action {
                Some(Action::Start(_, nodes)) => nodes.as_slice(),
                _ => &[],
            });
            let mut absent = Vec::from_iter(absent.copied());
            absent.sort_unstable();
            absent.dedup();
            finding.action = Action::start(absent.len(), absent).or(finding.action);
            finding.description = format!("in shard {}, {}", shard?, finding.description);
        }
        Some((scope, finding))
    }

    fn advice(&self, action: &Action) -> String {
        match action {
            Action::Start(count, nodes) => {
                let names = self.members.format_choice(*count, nodes);
                match self.members.up.len() {
                    1 => format!("Check this node's network, or start {names}."),
                    _ => format!("Start or reconnect {names}."),
                }
            }
            Action::Add(count) => format!("Start {}.", counted(*count, "more node")),
            Action::Restart(count, nodes, to) => format!(
                "Restart {} with `--consistency {to}`, or run `quorumor mode {to}`.",
                self.members.format_choice(*count, nodes)
            ),
            Action::Reunite => "To reunite them, run `quorumor backup FILE` on the side that you give up, and stop its \
                nodes. Start each with a new --data directory and `--join`, then run `quorumor restore FILE --as-new`."
                .to_owned(),
            Action::Other(advice) => format!("{advice}."),
        }
    }
}

impl Action {
    /// Returns the advice to start `count` of `nodes`, or `None` if there is no node to start.
    fn start(count: usize, mut nodes: Vec<NodeId>) -> Option<Self> {
        nodes.sort_unstable();
        (!nodes.is_empty()).then(|| Self::Start(count.clamp(1, nodes.len()), nodes))
    }
}

impl Finding {
    fn waiting(description: impl Into<String>) -> Self {
        Self { service: Service::Waiting, description: description.into(), action: None }
    }

    fn blocked(description: impl Into<String>, action: Option<Action>) -> Self {
        Self { service: Service::Blocked, description: description.into(), action }
    }

    /// Reports that `needed_count` of `total_count` nodes must be reachable, and that those in `absent` are not. `noun`
    /// names such a node, as in "voter".
    fn too_few_reachable(
        noun: &str,
        total_count: usize,
        needed_count: usize,
        absent: Vec<NodeId>,
    ) -> Self {
        let up_count = total_count.saturating_sub(absent.len());
        let description = format!(
            "{up_count} of {} {} reachable",
            counted(total_count, noun),
            is_or_are(up_count)
        );
        Self::blocked(description, Action::start(needed_count.saturating_sub(up_count), absent))
    }

    /// Reports that `what` needs `missing_count` nodes in addition to the `up_count` reachable ones.
    fn too_few_nodes(what: &str, up_count: usize, missing_count: usize) -> Self {
        let description = format!(
            "{what} needs {} nodes, and {up_count} {} reachable",
            up_count + missing_count,
            is_or_are(up_count)
        );
        Self::blocked(description, Some(Action::Add(missing_count)))
    }

    /// Reports that `restarted_count` members have restarted with `--consistency` changed to `to`, and that
    /// `missing_count` of the `others` must do so too before the mode switches.
    fn too_few_restarts(
        to: Mode,
        restarted_count: usize,
        missing_count: usize,
        others: Vec<NodeId>,
    ) -> Self {
        let all = counted(restarted_count + others.len(), "member");
        Self {
            service: Service::Degraded,
            description: format!(
                "{restarted_count} of {all} restarted with `--consistency {to}`, and a switch takes {}",
                restarted_count + missing_count
            ),
            action: Some(Action::Restart(missing_count, others, to)),
        }
    }
}

impl Diagnosis {
    /// Reports that the network thread has not run for `time`, so the node's view of its peers is out of date.
    pub(crate) fn stalled(time: Duration) -> Self {
        const ADVICE: &str = "Restart this node if that lasts";
        let stable_situation = "Not replicating: the network thread is stalled".to_owned();
        Self {
            service: Service::Blocked,
            situation: format!("{stable_situation}, and has not run for {} s.", time.as_secs()),
            action: Some(Action::Other(ADVICE)),
            advice: format!("{ADVICE}."),
            stable_situation,
        }
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.service < Service::Waiting
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{} {}", self.situation, self.advice).trim_end())
    }
}

fn is_or_are(count: usize) -> &'static str {
    if count == 1 { "is" } else { "are" }
}
