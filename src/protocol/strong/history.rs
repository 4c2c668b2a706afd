//! Compares this replica's history with a peer's, to decide whether the two may exchange data, and which of them must
//! adopt the other's generation or voters.
//!
//! A *group* is one replicated log with its voters. A cluster's history can fork in three ways, and each is stored in a
//! different place:
//! - An operator recovers or restores the cluster, which begins a new generation (`Generation`).
//! - The only voter loses its consensus records, and begins a successor group (`InitialConfig::succeeds`).
//! - In eventual mode, a group that has lost its majority is replaced by a new group (`Ledger::replaced`).
//!
//! A node is *superseded* if it has learned that its cluster was recovered without it.
//!
//! Only [`History`] compares these forks. Both ends of a link run the same comparison, and reach matching results.

use std::cmp::Reverse;
use std::sync::LazyLock;

use crate::protocol::command::operation::Mode;
use crate::protocol::lifecycle::roster::{Handshake, Rank};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::version::VersionVector;
use crate::protocol::strong::context::View;
use crate::protocol::wire::ledger::{InitialConfig, Ledger, Phase};
use crate::protocol::wire::lineage::{Generation, Kind, Lineage};

/// The history of one side of a handshake.
pub(crate) struct History<'a> {
    node: NodeId,
    /// The node's generation, and any recovery that is running in it.
    lineage: &'a Lineage,
    /// The initial configuration of the group that the node has agreed to belong to.
    group: Option<&'a InitialConfig>,
    /// That group's ledger, once its log has begun.
    ledger: Option<&'a Ledger>,
    vector: &'a VersionVector,
    /// Whether this side has applied a fold that the other side has missed. That proves that both come from the same
    /// cluster. Their version vectors may not show it, because the fold may have dropped all origins that they had in
    /// common.
    has_fold_that_other_missed: bool,
}

/// A voter group by its id and ledger.
type GroupRef<'a> = ([u8; 16], &'a Ledger);

/// How a peer's history relates to this node's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Relation {
    /// The same generation, so the two nodes may exchange data.
    Same,
    /// This node moves to the peer's generation.
    AdoptPeerGeneration,
    /// Not the same generation yet, but one side is expected to move to the other's.
    AdoptionExpected,
    /// Neither side moves to the other's generation, so they exchange no data.
    Foreign,
    /// The same generation, but another voter group, and neither side can adopt the other's.
    Split,
}

/// How a member reacts to a peer with a different voter group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GroupAction {
    /// Keep this member's group; the peer adopts it.
    Keep,
    /// Adopt the peer's group.
    Adopt,
    /// Adopt the peer's group, which the only voter of this member's group began after it had lost its records.
    AdoptSuccessor,
    /// Stay separate, because each group has a history that the other lacks.
    StaySeparate,
}

impl<'a> History<'a> {
    /// This replica's history, and that of the peer that sent a handshake.
    pub(crate) fn pair(view: View<'a>, peer: NodeId, handshake: &'a Handshake) -> (Self, Self) {
        static FIRST_LINEAGE: LazyLock<Lineage> = LazyLock::new(Lineage::default);
        // The handshake's group info has the peer's group and generation. A peer that omits it is in generation 0.
        let (group_info, vector) = (handshake.group_info.as_deref(), &handshake.digest.0);
        let ours = Self {
            node: view.state.config().node,
            lineage: &view.hard_state.lineage,
            group: view.hard_state.initial_config.as_ref(),
            ledger: view.hard_state.has_group().then_some(&view.hard_state.ledger),
            vector: view.state.vector(),
            has_fold_that_other_missed: view
                .state
                .fold()
                .is_some_and(|it| it.was_missed_by(vector)),
        };
        let theirs = Self {
            node: peer,
            lineage: group_info.map_or(&FIRST_LINEAGE, |info| &info.lineage),
            group: group_info.and_then(|info| info.initial_config.as_ref()),
            ledger: group_info.and_then(|info| info.ledger.as_ref()),
            vector,
            // A peer that sees that this node has missed its fold says so with the special rank `SUCCESSOR`.
            has_fold_that_other_missed: handshake.rank.members == Rank::SUCCESSOR,
        };
        (ours, theirs)
    }

    /// Decides how the peer's generation relates to this node's. Never returns `Split`, which the caller derives from
    /// `compare_voter_groups`.
    pub(crate) fn compare_generations(&self, theirs: &Self) -> Relation {
        if self.generation().id == theirs.generation().id {
            // Equal ids do not prove that both were in one cluster, because every new node starts in generation 0. A
            // new node must not join a superseded one. So if only one side is superseded, the two must also have writes
            // in common.
            let agree_on_being_superseded =
                self.lineage.superseded_by.is_some() == theirs.lineage.superseded_by.is_some();
            if agree_on_being_superseded || self.shares_writes_with(theirs) {
                Relation::Same
            } else {
                Relation::Foreign
            }
        } else if self.moves_to(theirs) {
            Relation::AdoptPeerGeneration
        } else if theirs.moves_to(self) || self.is_new_to(theirs) || theirs.is_new_to(self) {
            Relation::AdoptionExpected
        } else {
            Relation::Foreign
        }
    }

    /// Decides what this member does about a peer of the same generation that belongs to another group. `epoch` is this
    /// replica's.
    ///
    /// Returns `None` if both are in the same group, or if one side has no group or no log yet. The exception is a
    /// member whose group succeeds the peer's: it gets `Keep` even before its own log has begun.
    pub(crate) fn compare_voter_groups(&self, other: &Self, epoch: Epoch) -> Option<GroupAction> {
        let (ours, theirs, their_ledger) = (self.group?, other.group?, other.ledger?);
        if ours.succeeds.contains(&theirs.id) {
            return Some(GroupAction::Keep);
        }
        let ledger = self.ledger.filter(|_| ours.id != theirs.id)?;
        // A successor group starts with one voter, the node that began it. If that node is also the only voter of our
        // group, our group cannot have decided anything without it. So nothing is lost by adopting the successor.
        let initiator = theirs.voters.values().next();
        let was_only_voter = ledger.voter_set.values().all(|node| Some(node) == initiator);
        if theirs.succeeds.contains(&ours.id) && was_only_voter && their_ledger.epoch > epoch {
            return Some(GroupAction::AdoptSuccessor);
        }
        Some(pick_surviving_group((ours.id, ledger), (theirs.id, their_ledger)))
    }

    /// The nodes that vote.
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        self.ledger.iter().flat_map(|it| it.voter_set.values().copied()).collect()
    }

    fn generation(&self) -> &Generation {
        &self.lineage.generation
    }

    fn last_strong_epoch(&self) -> Option<Epoch> {
        Some(self.ledger?.opened.as_ref()?.epoch)
    }

    /// Whether this node holds writes from before `generation` began.
    fn has_writes_from_before(&self, generation: &Generation) -> bool {
        generation.origins.iter().any(|origin| self.vector.origin(*origin).is_some())
    }

    /// Whether this node is a newcomer that may join the other's cluster. A newcomer is in generation 0, has never been
    /// in strong mode or applied a fold, and has no writes from before the other's generation began. The other node
    /// must not be superseded.
    fn is_new_to(&self, other: &Self) -> bool {
        *self.lineage == Lineage::default()
            && self.last_strong_epoch().is_none()
            && !self.has_writes_from_before(other.generation())
            && self.vector.marker().is_none()
            && other.lineage.superseded_by.is_none()
    }

    /// Whether this node leaves its generation for the other's. There are four cases:
    /// 1. The other node is in a running recovery, which replaces this node's generation and names this node as a
    ///    survivor. While that recovery runs, no other case applies.
    /// 2. This node is a newcomer (`is_new_to`).
    /// 3. This node was restored from a backup that the other's cluster took in eventual mode (`Kind::Seeded`), and
    ///    that cluster has stayed in eventual mode ever since. This node then rejoins it.
    /// 4. Both nodes were restored from backups of the same generation, and the other has no log yet. Only one of them
    ///    may move: the one whose generation has the higher (kind, id).
    ///
    /// Cases 3 and 4 also require that this node has no log yet, and that neither node is superseded.
    fn moves_to(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.generation(), other.generation());
        if let Some(recovery) = &other.lineage.merging {
            return recovery.survivors.contains(&self.node) && theirs.replaced.contains(&ours.id);
        }
        if self.is_new_to(other) {
            return true;
        }
        let is_superseded = self.lineage.superseded_by.or(other.lineage.superseded_by).is_some();
        if is_superseded || self.ledger.is_some() {
            return false;
        }
        if ours.kind == Kind::Seeded && ours.parent == theirs.id {
            let is_eventual =
                |ledger: &Ledger| ledger.mode() == Mode::Eventual && ledger.phase == Phase::Settled;
            // Unrelated clusters all have the generation id 0, so the parent's id does not prove where the backup is
            // from.
            let is_source_of_backup =
                other.has_writes_from_before(ours) || other.has_fold_that_other_missed;
            return is_source_of_backup
                && other.ledger.is_none_or(is_eventual)
                && other.last_strong_epoch() < Some(ours.epoch);
        }
        matches!(theirs.kind, Kind::Restored | Kind::Seeded)
            && ours.parent == theirs.parent
            && other.ledger.is_none()
            && (theirs.kind, theirs.id) < (ours.kind, ours.id)
    }

    /// Whether the two version vectors have an origin in common.
    fn shares_writes_with(&self, other: &Self) -> bool {
        self.vector.iter().any(|(origin, _)| other.vector.origin(origin).is_some())
    }

    /// The number of the generation that replaced this node's, if the other knows of one.
    pub(crate) fn superseded_by(&self, other: &Self) -> Option<u32> {
        let (ours, theirs) = (self.generation(), other.generation());
        if ours.id == theirs.id {
            return other.lineage.superseded_by.filter(|_| self.shares_writes_with(other));
        }
        // Every cluster begins with the generation id 0, so finding that id in `replaced` does not prove that the
        // other's recovery was of our cluster. A node in generation 0 must also have writes from before that recovery.
        let is_related = ours.kind != Kind::Original || self.has_writes_from_before(theirs);
        (is_related && theirs.replaced.contains(&ours.id)).then_some(theirs.number)
    }
}

/// Decides which of two voter groups adopts the other, or that they stay separate. Both sides reach matching results.
///
/// The first of these rules that tells the groups apart picks the winner:
/// 1. A group that has opened a strong epoch since the two forked beats one that has not. For unrelated groups, any
///    strong epoch counts.
/// 2. If the groups are related, the one in the later epoch wins, and then the one that has replaced more groups.
/// 3. The lower id wins.
fn pick_surviving_group(ours: GroupRef<'_>, theirs: GroupRef<'_>) -> GroupAction {
    let forked_in = fork_epoch(ours, theirs);
    // Unrelated groups have `forked_in == None`, which is less than any epoch.
    let was_strong_since_fork = |(_, ledger): GroupRef<'_>| {
        ledger.opened.as_ref().is_some_and(|strong_epoch| Some(strong_epoch.epoch) > forked_in)
    };
    let rank = |group @ (id, ledger): GroupRef<'_>| {
        (
            was_strong_since_fork(group),
            forked_in.map(|_| (ledger.epoch, ledger.replaced.len())),
            Reverse(id),
        )
    };
    let (action, winner, loser) = if rank(ours) > rank(theirs) {
        (GroupAction::Keep, ours, theirs)
    } else {
        (GroupAction::Adopt, theirs, ours)
    };
    // The loser must not adopt the winner if it would have to discard a strong epoch of its own, or return to an
    // earlier epoch.
    let ((_, winning_ledger), (_, losing_ledger)) = (winner, loser);
    let is_loser_ahead = forked_in.is_some() && losing_ledger.epoch > winning_ledger.epoch;
    if was_strong_since_fork(loser) || is_loser_ahead { GroupAction::StaySeparate } else { action }
}

/// Returns the epoch in which two groups forked, or `None` if they are unrelated.
///
/// If one group replaced the other, that is the epoch of the replacement. Otherwise both may descend from a third
/// group, which one side replaced in epoch 4, say, and the other in epoch 6. They then forked in epoch 4. If there are
/// several such ancestors, the latest counts.
fn fork_epoch(ours: GroupRef<'_>, theirs: GroupRef<'_>) -> Option<Epoch> {
    let replaced_in = |(_, ledger): GroupRef<'_>, id| {
        ledger.replaced.iter().find(|(group, _)| *group == id).map(|(_, epoch)| *epoch)
    };
    let ((our_id, our_ledger), (their_id, _)) = (ours, theirs);
    let mut ancestors = our_ledger.replaced.iter().rev();
    replaced_in(theirs, our_id)
        .or(replaced_in(ours, their_id))
        .or_else(|| ancestors.find_map(|(id, epoch)| Some(replaced_in(theirs, *id)?.min(*epoch))))
}
