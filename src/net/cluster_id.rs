//! The *cluster ID check*: prevents a node from joining a cluster that its data directory does not belong to.
//!
//! A *cluster ID* is a hash of the secret and the cluster name, the same that discovery uses as its tag. A node's
//! *original cluster ID* (in fields named `home`) is the one under which its data was first stored. If its
//! configuration now gives another ID, the node counts as *changed*.
//!
//! There are two ways to become changed. An operator may start a directory from cluster X with cluster Y's secret by
//! mistake, and then the data must not mix. Or the operator may give all of X a new secret, and then its nodes must
//! still link. So a changed node links only with peers that have the same original cluster ID, or a member in common
//! with it. That rule never expires. The check also passes if either node runs with `--merge`, or is empty.
//!
//! An *empty* node has no data, and started without knowing another member. It adopts the original cluster ID of the
//! first peer that is not empty, and is then no longer empty itself. So a new node can join X after X's secret has
//! changed, but cannot then link with Y too and carry data between them.
//!
//! A node that lacks one of a peer's *guards*, such as its password, is refused too, unless its operator has chosen
//! that. This spares members of one cluster, and a cluster that an empty node with more guards joins.
//!
//! Both ends decide from the same two [`ClusterInfo`]s, which are appended to the hellos (the first messages on a
//! connection). The check guards against mistakes, not against an attacker who holds the secret.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use super::hello::{CloseCode, CloseReason, ClusterInfo, Hello, OriginalClusterId};
use super::{GuardPolicy, Net, Secret};
use crate::lock::Mutex;
use crate::protocol::model::id::NodeId;

/// The text with which this check's refusal begins, and by which it is recognized. The refusal has no close code of its
/// own, because a peer of an earlier release prints the message only for a code that it knows.
pub(super) const FOREIGN_DATA_PREFIX: &str = "foreign data directory";

/// The same for the refusal of a node that lacks a guard.
pub(super) const MISSING_GUARD_PREFIX: &str = "missing guard";

/// The maximum number of member ids in a `ClusterInfo`. Both ends send their lowest ids, so that two similar rosters
/// give overlapping lists even if they are longer than this.
const LISTED_MEMBERS_MAX: usize = 16;

/// The cluster membership recorded in a node's data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// The original cluster ID. `None` stands for the ID of the current secret and name.
    pub(crate) home: Option<OriginalClusterId>,
    pub(crate) has_data: bool,
    /// The other members, including those that were retired or have left.
    pub(crate) members: BTreeSet<NodeId>,
}

impl Membership {
    /// Whether the data was first stored under this secret and name, as far as that is known.
    pub(crate) fn belongs_to(&self, secret: &Secret, cluster: &str) -> bool {
        self.home.is_none_or(|home| home.tag == secret.discovery_tag(cluster))
    }
}

/// This node's state for the cluster ID check.
#[derive(Debug)]
pub(super) struct ClusterIdCheck {
    /// This node's id.
    id: NodeId,
    /// The cluster IDs that the configuration gives: one, or two if the node has a second secret.
    configured_ids: Vec<OriginalClusterId>,
    original_id: OriginalClusterId,
    is_empty: bool,
    /// Set by `--merge`.
    accepts_any_cluster: bool,
    /// The other members, as last read from the roster.
    roster: BTreeSet<NodeId>,
    /// The members listed by the peer whose cluster ID this node adopted. The roster learns of them later.
    inherited_members: BTreeSet<NodeId>,
    guards: GuardPolicy,
    /// Whether the node serves no clients. It then names its peers' guards as its own, so that no newcomer gets their
    /// data by way of it.
    passes_guards_on: bool,
    /// See `ClusterInfo::is_founder`.
    is_founder: bool,
}

impl ClusterIdCheck {
    /// Creates the state from the `stored` membership. If the node is empty or `accepts_any_cluster` is set, its
    /// original cluster ID is derived from `secret` and `cluster` instead.
    pub(super) fn new(
        id: NodeId,
        secret: &Secret,
        second_secret: Option<&Secret>,
        cluster: &str,
        stored: Membership,
        accepts_any_cluster: bool,
    ) -> Self {
        let cluster_id_of = |secret: &Secret| OriginalClusterId {
            tag: secret.discovery_tag(cluster),
            is_public: secret.is_public(),
        };
        let is_empty = !stored.has_data && stored.members.is_empty();
        Self {
            id,
            configured_ids: second_secret.into_iter().chain([secret]).map(cluster_id_of).collect(),
            original_id: stored
                .home
                .filter(|_| !is_empty && !accepts_any_cluster)
                .unwrap_or_else(|| cluster_id_of(secret)),
            is_empty,
            accepts_any_cluster,
            roster: stored.members,
            inherited_members: BTreeSet::new(),
            guards: GuardPolicy::default(),
            passes_guards_on: true,
            is_founder: false,
        }
    }

    /// Sets the guards of a node that serves clients.
    pub(super) fn with_guards(self, guards: Option<GuardPolicy>, is_founder: bool) -> Self {
        Self {
            guards: guards.unwrap_or_default(),
            passes_guards_on: guards.is_none(),
            is_founder,
            ..self
        }
    }

    /// Returns what this node appends to its hello.
    pub(super) fn cluster_info(&self) -> ClusterInfo {
        ClusterInfo {
            home: Some(self.original_id),
            changed: !self.configured_ids.contains(&self.original_id),
            empty: self.is_empty,
            merges: self.accepts_any_cluster,
            members: self.members().take(LISTED_MEMBERS_MAX).collect(),
            guards: self.guards.active,
            undecided_guards: self.guards.undecided,
            is_founder: self.is_founder,
        }
    }

    /// Refuses a peer whose data belongs to another cluster. The message names both nodes, so either end can log it.
    pub(super) fn check_peer(
        &self,
        own_name: &str,
        peer: NodeId,
        hello: &Hello,
    ) -> Result<(), CloseReason> {
        let (ours, theirs) = (self.cluster_info(), hello.cluster_info.clone().unwrap_or_default());
        let is_our_member = |id: &NodeId| *id == self.id || ours.members.contains(id);
        // All clusters that have no secret (`is_public`) and the same name have the same ID, so such a match proves
        // nothing.
        let has_same_id = theirs.home == Some(self.original_id) && !self.original_id.is_public;
        let has_common_member = theirs.members.iter().chain([&peer]).any(is_our_member);
        if !has_common_member {
            check_guards((own_name, &ours), (&hello.name, &theirs))?;
            check_guards((&hello.name, &theirs), (own_name, &ours))?;
        }
        let is_related = has_same_id || has_common_member;
        let either_accepts_any = [&ours, &theirs].iter().any(|info| info.empty || info.merges);
        let (changed_node, other_node) = match (ours.changed, theirs.changed) {
            _ if is_related || either_accepts_any => return Ok(()),
            (false, false) => return Ok(()),
            (_, true) => (hello.name.as_str(), own_name),
            (true, false) => (own_name, hello.name.as_str()),
        };
        let reason = format!(
            "{FOREIGN_DATA_PREFIX}: '{changed_node}' holds data from another secret or cluster name, and has no member \
             in common with '{other_node}'"
        );
        Err(CloseReason::new(CloseCode::Cluster, reason))
    }

    /// If this node is empty and the accepted peer is not, takes over the peer's original cluster ID and members.
    /// Returns whether this node's original cluster ID changed.
    fn adopt_cluster_id(&mut self, peer: NodeId, theirs: &ClusterInfo) -> bool {
        if !self.is_empty || theirs.empty {
            return false;
        }
        self.is_empty = false;
        let members = theirs.members.iter().take(LISTED_MEMBERS_MAX).copied().chain([peer]);
        self.inherited_members = members.filter(|id| *id != self.id).collect();
        let original_id = theirs.home.unwrap_or(self.original_id);
        std::mem::replace(&mut self.original_id, original_id) != original_id
    }

    /// Returns the other members that this node knows of, in ascending order.
    fn members(&self) -> impl Iterator<Item = NodeId> {
        self.roster.union(&self.inherited_members).copied()
    }
}

/// Whether a link was refused for this `cause` because the node `name` lacks a guard.
pub(crate) fn lacks_guard(cause: &str, name: &str) -> bool {
    cause.contains(MISSING_GUARD_PREFIX) && cause.contains(&format!("so '{name}' needs"))
}

/// Refuses a newcomer that lacks guards of a node. Each comes with its name.
fn check_guards(
    (name, node): (&str, &ClusterInfo),
    (newcomer_name, newcomer): (&str, &ClusterInfo),
) -> Result<(), CloseReason> {
    let has_cluster = !newcomer.empty || newcomer.is_founder || !newcomer.members.is_empty();
    let is_newcomer = !node.empty || !has_cluster;
    let Some(missing) = node.guards.shared_with(newcomer.undecided_guards).filter(|_| is_newcomer)
    else {
        return Ok(());
    };
    let reason = format!(
        "{MISSING_GUARD_PREFIX}: '{name}' guards the data with {missing}, so '{newcomer_name}' needs {}",
        missing.advice()
    );
    Err(CloseReason::new(CloseCode::Cluster, reason))
}

/// The [`ClusterIdCheck`] of a running node, behind a lock. Each new connection consults it, and the server keeps its
/// members and `is_empty` up to date.
pub(super) struct SharedClusterIdCheck {
    state: Mutex<ClusterIdCheck>,
    /// Set once `record_has_data` has updated `state`, so that later calls skip the lock.
    has_recorded_data: AtomicBool,
}

impl SharedClusterIdCheck {
    pub(super) fn new(state: ClusterIdCheck) -> Self {
        Self { state: Mutex::new(state), has_recorded_data: AtomicBool::new(false) }
    }

    /// Returns what this node appends to its hello.
    pub(super) fn cluster_info(&self) -> ClusterInfo {
        self.state.lock().cluster_info()
    }

    fn update_membership(&self, roster: BTreeSet<NodeId>, has_data: bool) -> Membership {
        let mut state = self.state.lock();
        state.roster = roster;
        state.is_empty &= !has_data;
        Membership { home: Some(state.original_id), has_data, members: state.members().collect() }
    }

    #[inline]
    fn record_has_data(&self, has_data: impl FnOnce() -> bool) {
        if !self.has_recorded_data.load(Ordering::Relaxed) && has_data() {
            self.state.lock().is_empty = false;
            self.has_recorded_data.store(true, Ordering::Relaxed);
        }
    }

    fn is_empty(&self) -> bool {
        self.state.lock().is_empty
    }

    fn is_member(&self, peer: NodeId) -> bool {
        self.state.lock().members().any(|member| member == peer)
    }

    /// Checks `peer` and lets an empty node adopt its cluster ID, under one lock. Returns whether this node's ID
    /// changed.
    fn check_and_adopt(
        &self,
        own_name: &str,
        peer: NodeId,
        hello: &Hello,
    ) -> Result<bool, CloseReason> {
        let mut state = self.state.lock();
        state.check_peer(own_name, peer, hello)?;
        let theirs = hello.cluster_info.clone().unwrap_or_default();
        if state.passes_guards_on {
            state.guards.active = state.guards.active.union(theirs.guards);
        }
        Ok(state.adopt_cluster_id(peer, &theirs))
    }
}

impl Net {
    /// Stores the other members from the roster, and returns what the data directory should record.
    pub(crate) fn update_membership(&self, roster: BTreeSet<NodeId>, has_data: bool) -> Membership {
        self.inner.cluster_check.update_membership(roster, has_data)
    }

    /// Marks the node as no longer empty if `has_data` returns true, so that the cluster ID check applies to it from
    /// now on. Once that has happened, a call costs one atomic load.
    #[inline]
    pub(crate) fn record_has_data(&self, has_data: impl FnOnce() -> bool) {
        self.inner.cluster_check.record_has_data(has_data);
    }

    /// Whether this node is still empty, so that the cluster ID check accepts any peer.
    pub(crate) fn is_empty(&self) -> bool {
        self.inner.cluster_check.is_empty()
    }

    pub(super) fn is_member(&self, peer: NodeId) -> bool {
        self.inner.cluster_check.is_member(peer)
    }

    /// Runs the cluster ID check on a peer that is about to be admitted. An empty node adopts the peer's ID.
    pub(super) fn check_cluster_id(&self, peer: NodeId, hello: &Hello) -> Result<(), CloseReason> {
        let id_changed = self.inner.cluster_check.check_and_adopt(self.name(), peer, hello)?;
        if id_changed {
            // This node was empty until now, so all its linked peers were empty too. Close those links. When the peers
            // reconnect, they adopt the new cluster ID from this node.
            for link in self.links() {
                link.close(&CloseReason::new(
                    CloseCode::Replaced,
                    "joined a cluster; reconnecting",
                ));
            }
        }
        Ok(())
    }
}
