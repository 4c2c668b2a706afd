//! Phrases a partitioned cluster's problems as *notices* for the operator, each with its remedy.
//!
//! `protocol::cluster::trouble` detects most problems, as a `Trouble` with the shards that it affects. It uses the
//! `Overview`, which is this node's view of the placement table and the members, and the `Reports` of the nodes on
//! their replicas. A new cluster *forms* once enough nodes have started: it assigns its shards and opens them for
//! requests.

use serde::{Deserialize, Serialize};

use crate::protocol::cluster::overview::Overview;
use crate::protocol::cluster::report::Reports;
use crate::protocol::cluster::table::Placement;
use crate::protocol::cluster::trouble::{Trouble, troubles};
use crate::protocol::command::operation::Mode;
use crate::protocol::model::id::{NodeId, ShardId};
use crate::text::{counted, with_id};

/// How many shards a notice names before it only counts the rest.
const SHARDS_NAMED_MAX: usize = 12;

/// Something that an operator should know about a partitioned cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardNotice {
    /// The notice's subject.
    pub kind: NoticeKind,
    /// The facts and the remedy, as one line of plain text.
    pub text: String,
}

/// The subject of a [`ShardNotice`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum NoticeKind {
    /// The cluster has not formed yet.
    Forming,
    /// The placement cannot change, because the control shard has no quorum.
    PlacementFrozen,
    /// Shards have no copy on any member.
    Lost,
    /// All replicas of some shards are down.
    Unavailable,
    /// Shards in strong mode have no quorum.
    NoQuorum,
    /// A member is down.
    NodeDown,
    /// Shards have fewer serving copies or voters than they should.
    UnderReplicated,
    /// Strong mode runs with two replicas.
    NoFaultTolerance,
    /// A node is leaving.
    Leaving,
    /// A node keeps a replica only for its orphans.
    Orphans,
    /// A node cannot store writes.
    Unwritable,
    /// Two nodes that share a shard have no link.
    Unlinked,
}

impl ShardNotice {
    fn new(kind: NoticeKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }
}

/// Returns all notices, the most serious first.
pub(super) fn notices(overview: &Overview, reports: &Reports) -> Vec<ShardNotice> {
    let mut all: Vec<_> = forming_notice(overview).into_iter().collect();
    if !overview.has_quorum && !overview.table().shards.is_empty() {
        all.push(ShardNotice::new(
            NoticeKind::PlacementFrozen,
            "no replica can move and the mode cannot change, because the control shard has no \
             quorum: start the nodes that are down, or run `quorumor recover` if they are lost",
        ));
    }
    let mut troubles = troubles(overview, reports);
    // Every member that is down gets a notice, even if no shard is affected.
    for node in overview.members().difference(&overview.up) {
        troubles.entry(Trouble::Down(*node)).or_default();
    }
    all.extend(
        troubles
            .into_iter()
            .map(|(trouble, shards)| trouble_notice(overview, reports, trouble, &shards)),
    );
    if overview.layout.replicas() == 2 && overview.table().mode == Mode::Strong {
        all.push(ShardNotice::new(
            NoticeKind::NoFaultTolerance,
            "with --replicas 2, strong mode has no fault tolerance: a shard stops while a replica \
             that votes is down. A cluster with --replicas 3 survives one failure",
        ));
    }
    let draining = overview.members().into_iter().filter(|node| overview.is_draining(*node));
    all.extend(draining.map(|node| leaving_notice(overview, node)));
    all.extend(orphan_notices(overview, reports));
    all
}

/// Describes the nodes that a new cluster still needs to form, as the text that follows "waiting for".
pub(super) fn describe_missing_nodes(overview: &Overview) -> Option<String> {
    (overview.missing_node_count > 0).then(|| {
        let (missing, layout) =
            (counted(overview.missing_node_count, "more node"), overview.layout);
        format!(
            "{missing} to form the cluster; start each with --join, or with the secret and {layout}"
        )
    })
}

/// Formats shards as `shard 3` or `shards 3, 5`.
pub(super) fn format_shards(shards: &[ShardId]) -> String {
    let listed_ids: Vec<_> =
        shards.iter().take(SHARDS_NAMED_MAX).map(|it| it.0.to_string()).collect();
    match (shards.len(), listed_ids.join(", ")) {
        (1, one) => format!("shard {one}"),
        (..=SHARDS_NAMED_MAX, all) => format!("shards {all}"),
        (count, first) => format!("shards {first} and {} more", count - SHARDS_NAMED_MAX),
    }
}

/// Returns a member's name, with a prefix of its id if another member has that name too.
fn label(overview: &Overview, node: NodeId) -> String {
    let name = overview.name(node);
    if overview.members().into_iter().any(|it| it != node && overview.name(it) == name) {
        with_id(name, node)
    } else {
        name.to_owned()
    }
}

fn forming_notice(overview: &Overview) -> Option<ShardNotice> {
    let text = match describe_missing_nodes(overview) {
        Some(awaited) => format!("waiting for {awaited}"),
        None if overview.is_formed() => return None,
        None => "the cluster is forming: its shards open in a moment".to_owned(),
    };
    Some(ShardNotice::new(NoticeKind::Forming, text))
}

/// Phrases one problem, which affects `shards`.
fn trouble_notice(
    overview: &Overview,
    reports: &Reports,
    trouble: Trouble,
    shards: &[ShardId],
) -> ShardNotice {
    let wanted_copies = overview.layout.replicas();
    let (kind, text) = match trouble {
        Trouble::Down(node) => return down_notice(overview, node),
        Trouble::Lost => (
            NoticeKind::Lost,
            "no member has a copy. Start the node that had the last one on its data directory, \
             or run `quorumor recover --accept-loss` to continue without those keys"
                .to_owned(),
        ),
        Trouble::Emptied => (
            NoticeKind::Lost,
            "the last copy was in memory, so those keys are lost. Service continues without them"
                .to_owned(),
        ),
        Trouble::Unavailable => (
            NoticeKind::Unavailable,
            "every replica is down, so requests for those keys fail. Start one of their nodes"
                .to_owned(),
        ),
        Trouble::NoQuorum => (
            NoticeKind::NoQuorum,
            "no quorum, so requests for those keys fail. Start the nodes that are down, or run \
             `quorumor recover` if they are lost"
                .to_owned(),
        ),
        Trouble::QuorumInDoubt => (
            NoticeKind::NoQuorum,
            "no majority of the replicas is up, so requests for those keys may fail. Start the nodes \
             that are down, or run `quorumor recover` if they are lost"
                .to_owned(),
        ),
        Trouble::Unwritable(node) => {
            let why = reports.condition(node).and_then(|it| it.unwritable.as_deref());
            let text = format!(
                "{} cannot store writes, which blocks moves ({}). Repair that, or stop and retire it",
                label(overview, node),
                why.unwrap_or_default()
            );
            (NoticeKind::Unwritable, text)
        }
        Trouble::Unlinked(one, other) => {
            let text = format!(
                "{} and {} have no link to each other, which blocks moves. Run `quorumor doctor` \
                 on their machines",
                label(overview, one),
                label(overview, other)
            );
            (NoticeKind::Unlinked, text)
        }
        Trouble::Loading(node) => {
            let name = label(overview, node);
            let text = format!("{name} does not serve yet; `quorumor status` there says why");
            (NoticeKind::UnderReplicated, text)
        }
        Trouble::UnderReplicated => {
            let remedy = match wanted_copies.saturating_sub(overview.eligible_nodes(overview.table()).count()) {
                0 => "New copies are being made".to_owned(),
                missing => format!("Start {}", counted(missing, "more node")),
            };
            (NoticeKind::UnderReplicated, format!("fewer than {wanted_copies} copies. {remedy}"))
        }
        Trouble::LostVoters => (
            NoticeKind::UnderReplicated,
            "most voters are gone, which blocks strong mode. New ones are chosen within seconds; \
             if not, run `quorumor recover`"
                .to_owned(),
        ),
        Trouble::AwaitingVoter => {
            (NoticeKind::UnderReplicated, "a replica is still becoming a voter".to_owned())
        }
    };
    ShardNotice::new(kind, format!("{}: {text}", format_shards(shards)))
}

/// Phrases the notice for a member that is down, and says whether that blocks a move or a switch.
fn down_notice(overview: &Overview, node: NodeId) -> ShardNotice {
    // Plan the next table as if the absent members that hold replicas were up. If a shard of this member moves in that
    // table, the move is due and waits for the member.
    let planned_table = overview.planned_table(&overview.expected_members());
    let its_shards =
        || planned_table.shards.iter().filter(|placement| placement.role(node).is_some());
    let blocking_note = if its_shards().any(Placement::is_moving) {
        " and blocks a move"
    } else if planned_table.mode == Mode::Strong
        && its_shards().any(|placement| !placement.is_settled)
    {
        " and blocks the switch to strong mode"
    } else {
        ""
    };
    let text = format!(
        "{} is down with {}{blocking_note}: start it, or run `quorumor retire {:.8}` if it will not return",
        label(overview, node),
        counted(overview.shards_of(node).len(), "replica"),
        node.to_string(),
    );
    ShardNotice::new(NoticeKind::NodeDown, text)
}

fn leaving_notice(overview: &Overview, node: NodeId) -> ShardNotice {
    let eligible_count = overview.eligible_nodes(overview.table()).count();
    let missing_nodes_note = match overview.layout.replicas().saturating_sub(eligible_count) {
        0 => String::new(),
        missing => format!(", which needs {}", counted(missing, "more node")),
    };
    let text = format!(
        "{} is leaving and has {} to hand over{missing_nodes_note}; `quorumor leave --cancel` at that node keeps it",
        label(overview, node),
        counted(overview.shards_of(node).len(), "replica"),
    );
    ShardNotice::new(NoticeKind::Leaving, text)
}

/// Returns a notice for each node that keeps a replica only for its orphans, after the table has moved that shard away.
fn orphan_notices(overview: &Overview, reports: &Reports) -> impl Iterator<Item = ShardNotice> {
    reports.0.keys().filter_map(move |&node| {
        let shards = overview.shards_where(|shard, placement| {
            placement.role(node).is_none()
                && reports.replica(node, shard).is_some_and(|it| it.orphans > 0)
        });
        let text = format!(
            "{} keeps its old copy of {} for orphans that exist nowhere else, and cannot leave \
             before they are dismissed: run `quorumor orphans` at that node",
            label(overview, node),
            format_shards(&shards),
        );
        (!shards.is_empty()).then(|| ShardNotice::new(NoticeKind::Orphans, text))
    })
}
