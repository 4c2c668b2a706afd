//! Reports the consistency mode and the voters, and runs `quorumor mode`: requests a switch and phrases its outcome.

use serde::Serialize;

use super::members::{MemberError, MemberState, MemberStatus, Members};
use super::{Admin, diagnosis};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::NodeId;
use crate::protocol::shard::Shard;
use crate::protocol::strong::voters::fault_tolerance;
use crate::protocol::strong::{Posture, SwitchOrder, Switched};
use crate::server::replica::advice::{self, name_in, named, with_caution};

/// One voter, as a node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct VoterStatus {
    /// Its voter id, which is never reused.
    pub voter: u32,
    /// Its node.
    pub node: String,
    /// The name of that node.
    pub name: String,
    /// Whether it can be reached.
    pub up: bool,
    /// Whether it is being added, and does not vote yet. Only voters know this.
    pub joins: bool,
    /// How many slots of the log it had applied at its last report.
    pub applied: Option<u64>,
    /// How many slots it lags behind those that this node knows to be decided.
    pub behind: Option<u64>,
}

/// The state of the mode and the replicated log at a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct StrongStatus {
    /// `eventual` or `strong`; `mixed` while a partitioned cluster switches.
    pub mode: String,
    /// The current epoch. Even epochs are eventual, and odd ones strong.
    pub epoch: u32,
    /// How requests are answered here: `direct` from the local copy, `held` for now, through this voter's `log`, or by
    /// a voter that they are sent to (`forward`).
    pub posture: &'static str,
    /// Whether a switch is in progress.
    pub switching: bool,
    /// The names and ids of the members that this node waits for in a switch, or while it sets up or replaces the
    /// voters.
    pub waiting_for: Vec<String>,
    /// How many more members a new cluster needs to start in strong mode.
    pub missing_to_start: usize,
    /// What the node waits for, and the remedy.
    pub waits: Option<String>,
    /// A warning about the voters.
    pub warning: Option<String>,
    /// The node id of the voter that orders the log, as far as this node knows.
    pub primary: Option<String>,
    /// All voters.
    pub voters: Vec<VoterStatus>,
    /// Whether enough voters are reachable to serve this node's clients.
    pub reaches_voters: bool,
    /// This node's voter id.
    pub voter: Option<u32>,
    /// Whether this node is a voter that follows the log.
    pub following: bool,
    /// How many slots this node has applied, if it follows the log.
    pub applied: Option<u64>,
    /// How many slots this node knows to be decided.
    pub committed: u64,
    /// How many cells were written through the log in the last strong epoch.
    pub written: u64,
    /// How many of those cells this node has received, up to the first that is missing.
    pub held: u64,
    /// How many [orphans](crate::server::Node::orphans) this node keeps.
    pub orphans: usize,
}

impl StrongStatus {
    pub(super) fn of(shard: &Shard) -> Self {
        let status = shard.strong_status();
        let config = shard.config();
        let name = |node: NodeId| match name_in(shard, node) {
            Some(name) => name.to_owned(),
            None if node == config.node => config.name.clone(),
            None => String::new(),
        };
        let voters = status.voters.iter().map(|voter| VoterStatus {
            voter: voter.voter.0,
            node: voter.node.to_string(),
            name: name(voter.node),
            up: voter.up,
            joins: voter.joins,
            applied: voter.applied,
            behind: voter.applied.map(|applied| status.committed.saturating_sub(applied)),
        });
        Self {
            mode: shard.reported_mode().to_string(),
            epoch: status.epoch,
            posture: match status.posture {
                Posture::Direct => "direct",
                Posture::Held => "held",
                Posture::Log => "log",
                Posture::Forward => "forward",
            },
            switching: status.switching,
            waiting_for: status.waiting_for.iter().map(|node| named(&name(*node), *node)).collect(),
            missing_to_start: status.missing_to_start,
            waits: advice::waits(shard),
            warning: advice::warning(shard)
                .into_iter()
                .chain(shard.flag_warning())
                .reduce(|one, other| format!("{one}. Also, {other}")),
            primary: status.primary.map(|node| node.to_string()),
            voters: voters.collect(),
            reaches_voters: shard.reaches_voters(),
            voter: status.voter.map(|voter| voter.0),
            following: status.following,
            applied: status.applied,
            committed: status.committed,
            written: status.written,
            held: status.held,
            orphans: status.orphans,
        }
    }
}

/// Options of a mode switch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SwitchOptions {
    /// Members to leave out, by name or id prefix. Strong mode retires them. Writes that only they hold merge
    /// when they return, and lose any conflict with a strong write. A minority that leaves out the others becomes a
    /// separate cluster, which never merges with theirs if they switch too.
    pub without: Vec<String>,
    /// The new number of voters in strong mode, or `None` to keep the current one.
    pub voters: Option<usize>,
    /// Whether to only report what would be done.
    pub dry_run: bool,
}

/// The result of a mode switch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct SwitchReport {
    /// `done`, `already`, `possible`, `unreachable`, `cannot-leave-out`, `no-member`, `underway`,
    /// `no-quorum`, `aborted` or `unknown`; `unsupported` for `voters` in a partitioned cluster.
    pub outcome: &'static str,
    /// The mode that was asked for.
    pub to: String,
    /// The epoch after the request, if known.
    pub epoch: Option<u32>,
    /// The members that the outcome refers to, by id and name.
    pub nodes: Vec<String>,
    /// The voters of strong mode, or the prospective voters after a dry run.
    pub voters: Vec<String>,
    /// The outcome as a sentence, with advice.
    pub text: String,
}

/// A member that a switch to strong mode can leave out; see [`Node::absent_members`](crate::server::Node::absent_members).
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct AbsentMember {
    /// Its id.
    pub node: String,
    /// Its name.
    pub name: String,
    /// What to pass to `--without`: the name if it is unique and needs no quoting, else a prefix of the id.
    pub argument: String,
}

impl AbsentMember {
    fn new(member: &MemberStatus, all: &[MemberStatus]) -> Self {
        let MemberStatus { node, name, .. } = member.clone();
        let others = || all.iter().filter(|other| other.node != node);
        let needs_no_quoting = name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let prefix = &crate::text::short_id(&node);
        let has_unique_name = || others().all(|other| other.name != name);
        // `--without` looks names up first, so the prefix must not be another member's name either.
        let has_unique_prefix =
            || others().all(|other| other.name != *prefix && !other.node.starts_with(prefix));
        let argument = if needs_no_quoting && has_unique_name() {
            &name
        } else if has_unique_prefix() {
            prefix
        } else {
            &node
        };
        Self { argument: argument.to_owned(), node, name }
    }
}

/// Switches the mode of the whole cluster, and adds notes for the operator to the report's text.
pub(crate) async fn switch(
    admin: &Admin,
    to: Mode,
    options: &SwitchOptions,
) -> Result<SwitchReport, MemberError> {
    // The node has found its cluster, so it must not begin another.
    if let Some(diagnosis) = diagnosis::missing_guard(admin) {
        let report = SwitchReport::of(&admin.members, to, Switched::Unknown);
        return Ok(SwitchReport {
            outcome: "no-quorum",
            text: format!("nothing was changed. {diagnosis}"),
            ..report
        });
    }
    let mut left_out = Vec::new();
    for wanted in &options.without {
        let member = admin.members.find(wanted)?;
        let unknown = || MemberError::Unknown { wanted: wanted.clone() };
        left_out.push(member.node.parse::<NodeId>().map_err(|_| unknown())?);
    }
    let voters = options.voters.map(|voters| u32::try_from(voters).unwrap_or(u32::MAX));
    let order = SwitchOrder { to, without: left_out, voters, dry_run: options.dry_run };
    // The warning that a minority may split the cluster. Get it before the switch, which retires the members that it
    // leaves out.
    let split_warning = admin.members.split_warning().filter(|_| to == Mode::Strong);
    let mut report = admin.procedures.switch(&order).await;
    match (report.outcome, options.voters) {
        ("done" | "already", Some(voters)) => {
            let rounding_note = if voters.is_multiple_of(2) {
                format!(
                    " ({} will vote: an even number adds no fault tolerance)",
                    voters.saturating_sub(1)
                )
            } else {
                String::new()
            };
            report.text += &format!(
                ". Voters wanted: {voters}{rounding_note}; `quorumor mode` shows the current voters"
            );
        }
        ("possible", Some(voters)) if voters != report.voters.len() => {
            report.text += &format!(
                ". Voters wanted: {voters}; voters would be added or removed one at a time, \
                 to an odd number no greater than that"
            );
        }
        _ => {}
    }
    if report.outcome == "already" && !options.without.is_empty() {
        report.text += ". Nobody was left out: `quorumor retire` removes a lost member";
    }
    if let ("done" | "already", Some(warning)) = (report.outcome, admin.procedures.warning()) {
        report.text += &format!(". But {warning}");
    }
    if matches!(report.outcome, "done" | "possible") {
        report.text = with_caution(report.text, split_warning);
    }
    Ok(report)
}

/// Returns the members to leave out so that a switch that was refused as `unreachable` can succeed. That includes those
/// that `options` left out already.
pub(crate) fn absent_members(
    members: &Members,
    options: &SwitchOptions,
    report: &SwitchReport,
) -> Vec<AbsentMember> {
    let all = members.list();
    let is_blocking = |member: &&MemberStatus| {
        member.state == MemberState::Down
            && member.node.parse().is_ok_and(|id| report.nodes.contains(&named(&member.name, id)))
    };
    let mut absent: Vec<_> = all.iter().filter(is_blocking).cloned().collect();
    // Only a member that this node sees as down can be left out. The report may also name one that is up from here, for
    // example because another member cannot reach it. No list would help then.
    let are_all_down = absent.len() >= report.nodes.len();
    if report.outcome != "unreachable" || !are_all_down {
        return Vec::new();
    }
    absent.extend(options.without.iter().filter_map(|wanted| members.find(wanted).ok()));
    absent.sort_by(|one, other| (&one.name, &one.node).cmp(&(&other.name, &other.node)));
    absent.dedup_by(|one, other| one.node == other.node);
    absent.iter().map(|member| AbsentMember::new(member, &all)).collect()
}

impl SwitchReport {
    /// Adds the voters of strong mode to a successful report, and how many of them may fail. The members that the switch
    /// has `left_out` are about to lose their votes, and do not count.
    pub(super) fn with_voters(mut self, shard: &Shard, left_out: &[NodeId]) -> Self {
        if matches!(self.outcome, "done" | "already") {
            let name = |node: &NodeId| {
                if *node == shard.config().node {
                    named(&shard.config().name, *node)
                } else {
                    named(name_in(shard, *node).unwrap_or_default(), *node)
                }
            };
            let stays = |node: &&NodeId| self.outcome == "already" || !left_out.contains(node);
            self.voters = shard.ledger().voter_set.values().filter(stays).map(name).collect();
            self.text += &format!(". Voters now: {}", self.voters.join(", "));
        }
        if !self.voters.is_empty() {
            self.text += &format!(". In strong mode, {}", fault_tolerance(self.voters.len()));
        }
        self
    }

    /// Phrases the outcome of a switch to mode `to`, with advice.
    pub(crate) fn of(members: &Members, to: Mode, outcome: Switched) -> Self {
        let (split_warning, members) = (members.split_warning(), members.list());
        let nodes = nodes_concerned(&members, &outcome);
        let node_names = nodes.join(", ");
        let mut report = Self {
            outcome: "unknown",
            to: to.to_string(),
            epoch: None,
            nodes,
            voters: Vec::new(),
            text: String::new(),
        };
        (report.outcome, report.text) = match outcome {
            Switched::Done { epoch } => {
                report.epoch = Some(epoch.0);
                ("done", format!("{to} mode is active from epoch {}", epoch.0))
            }
            Switched::Already { epoch } => {
                report.epoch = Some(epoch.0);
                ("already", format!("{to} mode is active already, since epoch {}", epoch.0))
            }
            Switched::Possible { voters, .. } => {
                report.voters = labels(&members, &voters);
                let voter_names = report.voters.join(", ");
                (
                    "possible",
                    format!(
                        "the switch is possible with {node_names}; voters: {voter_names}. Nothing was changed"
                    ),
                )
            }
            Switched::Unreachable { nodes } if nodes.is_empty() => {
                let text = "this node is empty and has reached none of its peers; nothing was changed. \
                            `quorumor status` says what to do";
                ("unreachable", text.to_owned())
            }
            Switched::Unreachable { .. } => {
                let consequence = match split_warning {
                    Some(caution) => format!(" if they are lost for good. {caution}"),
                    None => ": writes that only they hold merge when they return, and lose any \
                             conflict with a strong write"
                        .to_owned(),
                };
                let text = format!(
                    "cannot reach {node_names}; nothing was changed. Start them, or leave them out with \
                     --without NODE{consequence}"
                );
                ("unreachable", text)
            }
            Switched::CannotLeaveOut { .. } => (
                "cannot-leave-out",
                format!(
                    "{node_names} cannot be left out: it is up, or the node that you ask; nothing \
                     was changed. Stop it first; if it has just stopped, try again in a few \
                     seconds"
                ),
            ),
            Switched::NoMember { node } => {
                ("no-member", format!("{node} is not a member: `quorumor members` lists them"))
            }
            Switched::Underway => {
                let text =
                    "another switch is under way; nothing was changed, try again when it is done";
                ("underway", text.to_owned())
            }
            Switched::LeavesOut { nodes } => {
                let node_names = if nodes.is_empty() { "nobody" } else { &node_names };
                (
                    "underway",
                    format!(
                        "another switch is under way, which leaves out {node_names}; nothing was changed, try \
                         again when it is done"
                    ),
                )
            }
            Switched::NoQuorum => {
                let text = "fewer than a majority of the voters can be reached; nothing was \
                            changed. `quorumor status` shows which are down: start them. If they \
                            are lost, `quorumor recover` continues with the survivors";
                ("no-quorum", text.to_owned())
            }
            Switched::Aborted { epoch, nodes } => {
                report.epoch = Some(epoch.0);
                let node_names = if nodes.is_empty() { "a member" } else { &node_names };
                (
                    "aborted",
                    format!(
                        "the switch was aborted because {node_names} went down, joined meanwhile or took \
                         too long; nothing is lost, eventual mode continues as epoch {}. \
                         `quorumor status` shows who is down or behind",
                        epoch.0
                    ),
                )
            }
            Switched::Unknown => {
                let text = "the outcome is not known yet: check `quorumor status`, then try again";
                ("unknown", text.to_owned())
            }
        };
        report
    }
}

/// Returns the labels of the nodes that the outcome of a switch refers to.
fn nodes_concerned(members: &[MemberStatus], outcome: &Switched) -> Vec<String> {
    match outcome {
        Switched::Possible { members: nodes, .. }
        | Switched::Unreachable { nodes }
        | Switched::LeavesOut { nodes }
        | Switched::Aborted { nodes, .. } => labels(members, nodes),
        Switched::CannotLeaveOut { node } => labels(members, &[*node]),
        Switched::NoMember { node } => vec![node.to_string()],
        _ => Vec::new(),
    }
}

/// Labels each node with its name and id.
fn labels(members: &[MemberStatus], nodes: &[NodeId]) -> Vec<String> {
    let name = |node: &NodeId| {
        let id = node.to_string();
        let member = members.iter().find(|member| member.node == id);
        named(member.map(|member| member.name.as_str()).unwrap_or_default(), *node)
    };
    nodes.iter().map(name).collect()
}
