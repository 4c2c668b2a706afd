//! Which history a replica belongs to, and how it relates to a peer's.
//!
//! A history forks in three ways, each with its own stored form:
//! - An operator recovers or restores the cluster (`Generation::replaced`).
//! - The only voter loses its records, and begins a successor group (`InitialConfig::succeeds`).
//! - Voters without a majority are replaced in eventual mode (`Ledger::replaced`).
//!
//! A *group* is one log with its voters. It has been *used* if it has opened a strong epoch. A node is *superseded* if
//! its cluster was recovered without it.
//!
//! Only [`History`] compares these forms, and both ends of a link reach matching results.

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
    /// The group that the node has consented to. `ledger` is present once that group's log has begun.
    group: Option<&'a InitialConfig>,
    ledger: Option<&'a Ledger>,
    vector: &'a VersionVector,
    /// If true, both sides come from the same cluster. Their vectors may not show that, because the fold may have
    /// dropped their common origins.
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
    Join,
    /// One side is about to move to the other's generation.
    Pending,
    /// Another generation.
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
    /// Adopt the group that this member's sole voter has begun after it lost its records.
    AdoptSuccessor,
    /// Stay separate, because each group has a history that the other lacks.
    StaySeparate,
}

impl<'a> History<'a> {
    /// This replica's history, and that of the peer that sent a handshake.
    pub(crate) fn pair(view: View<'a>, peer: NodeId, handshake: &'a Handshake) -> (Self, Self) {
        static ORIGINAL: LazyLock<Lineage> = LazyLock::new(Lineage::default);
        // `knows` is the peer's view of the voters and of its generation.
        let (group_info, vector) = (handshake.knows.as_deref(), &handshake.digest.0);
        let ours = Self {
            node: view.state.config().node,
            lineage: &view.hard_state.lineage,
            group: view.hard_state.initial_config.as_ref(),
            ledger: view.hard_state.has_group().then_some(&view.hard_state.ledger),
            vector: view.state.vector(),
            has_fold_that_other_missed: view
                .state
                .fold()
                .is_some_and(|it| it.is_successor_of(vector)),
        };
        let theirs = Self {
            node: peer,
            lineage: group_info.map_or(&ORIGINAL, |info| &info.lineage),
            group: group_info.and_then(|info| info.initial_config.as_ref()),
            ledger: group_info.and_then(|info| info.ledger.as_ref()),
            vector,
            // The peer sends this special rank if this node has missed the peer's fold.
            has_fold_that_other_missed: handshake.rank.members == Rank::SUCCESSOR,
        };
        (ours, theirs)
    }

    pub(crate) fn compare_generations(&self, theirs: &Self) -> Relation {
        if self.generation().id == theirs.generation().id {
            // A superseded node accepts no new members. So if only one side is superseded, and the two share no writes,
            // they stay apart.
            let agree_on_being_superseded =
                self.lineage.superseded_by.is_some() == theirs.lineage.superseded_by.is_some();
            if agree_on_being_superseded || self.shares_writes_with(theirs) {
                Relation::Same
            } else {
                Relation::Foreign
            }
        } else if self.moves_to(theirs) {
            Relation::Join
        } else if theirs.moves_to(self) || self.is_new_to(theirs) || theirs.is_new_to(self) {
            Relation::Pending
        } else {
            Relation::Foreign
        }
    }

    /// Compares the voter groups within one generation. Returns `None` unless the two sides have different groups.
    /// `epoch` is this replica's.
    pub(crate) fn compare_voter_groups(&self, other: &Self, epoch: Epoch) -> Option<GroupAction> {
        let (ours, theirs, their_ledger) = (self.group?, other.group?, other.ledger?);
        if ours.succeeds.contains(&theirs.id) {
            return Some(GroupAction::Keep);
        }
        let ledger = self.ledger.filter(|_| ours.id != theirs.id)?;
        // A successor group has one first voter, its initiator. If that node was also the only voter that we know of,
        // the old group cannot have continued without it.
        let initiator = theirs.voters.values().next();
        let was_alone = ledger.voter_set.values().all(|node| Some(node) == initiator);
        if theirs.succeeds.contains(&ours.id) && was_alone && their_ledger.epoch > epoch {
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

    /// Whether this node holds writes from before the generation `fork` began.
    fn has_writes_from_before(&self, fork: &Generation) -> bool {
        fork.origins.iter().any(|origin| self.vector.origin(*origin).is_some())
    }

    /// Whether this node is new to the other's cluster, and may join it: it has never forked, been in strong mode or
    /// folded, and has no writes from before the other's generation. The other must not be superseded.
    fn is_new_to(&self, other: &Self) -> bool {
        *self.lineage == Lineage::default()
            && self.last_strong_epoch().is_none()
            && !self.has_writes_from_before(other.generation())
            && self.vector.marker().is_none()
            && other.lineage.superseded_by.is_none()
    }

    /// Whether this node moves to the other's generation. It does if it is
    /// - a survivor that a running recovery names,
    /// - a new node,
    /// - *seeded* (restored from a backup taken in eventual mode) from the other's cluster, which has been in eventual
    ///   mode ever since the backup, or
    /// - restored from the same cluster as the other, and neither has voters yet. Of two such nodes, the one whose
    ///   generation has the higher kind and id moves.
    fn moves_to(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.generation(), other.generation());
        if let Some(merging) = &other.lineage.merging {
            return merging.survivors.contains(&self.node) && theirs.replaced.contains(&ours.id);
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
            let is_backups_cluster =
                other.has_writes_from_before(ours) || other.has_fold_that_other_missed;
            return is_backups_cluster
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
        // Unrelated clusters are all generation 0, so there the id proves nothing, and this node must have writes from
        // before the fork.
        let is_related = ours.kind != Kind::Original || self.has_writes_from_before(theirs);
        (is_related && theirs.replaced.contains(&ours.id)).then_some(theirs.number)
    }
}

/// Decides which of two voter groups adopts the other, or that they stay separate. Both sides reach matching results.
///
/// A group that has been used since the fork wins over one that has not. Otherwise, among related groups, the later
/// epoch wins, and then the longer chain of replacements. The lower id breaks a tie.
fn pick_surviving_group(ours: GroupRef<'_>, theirs: GroupRef<'_>) -> GroupAction {
    let fork = fork_epoch(ours, theirs);
    let was_used = |(_, ledger): GroupRef<'_>| {
        ledger.opened.as_ref().is_some_and(|strong_epoch| Some(strong_epoch.epoch) > fork)
    };
    let rank = |group @ (id, ledger): GroupRef<'_>| {
        (was_used(group), fork.map(|_| (ledger.epoch, ledger.replaced.len())), Reverse(id))
    };
    let (action, winner, loser) = if rank(ours) > rank(theirs) {
        (GroupAction::Keep, ours, theirs)
    } else {
        (GroupAction::Adopt, theirs, ours)
    };
    // The loser cannot adopt the winner if that would discard a strong epoch, or take its epoch back.
    let ((_, winning_ledger), (_, losing_ledger)) = (winner, loser);
    let is_loser_ahead = fork.is_some() && losing_ledger.epoch > winning_ledger.epoch;
    if was_used(loser) || is_loser_ahead { GroupAction::StaySeparate } else { action }
}

/// Returns the epoch in which two groups forked: when one replaced the other, or when the first of them replaced their
/// latest common ancestor. Returns `None` if they are unrelated.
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
