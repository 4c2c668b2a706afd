//! Generations: keeping a recovered cluster apart from the members that it left behind.
//!
//! `quorumor recover` and `quorumor restore --data` fork a cluster's history. Each fork is a [`Generation`] with a
//! random id; a cluster that was never forked is generation 0. Every handshake carries the sender's generation, and
//! both sides compare them (`history.rs`). A node changes generation only if that loses no data.
//!
//! A peer of another generation is *foreign*. Its link stays up but carries only handshakes, so neither side
//! overwrites, retires or resyncs the other. Two clusters of the same generation are foreign to each other too, if each
//! has been in strong mode with its own voters. While such a link is up, the diagnosis at both ends reports the split.
//!
//! Example: A, B and C form a cluster. B and C fail, and the operator recovers A as generation 1. When B returns and
//! meets A, it learns that its generation was replaced, and is then *superseded*. It keeps its data, but stops serving
//! clients and accepts no new members, because any write that it acknowledged would be lost when it rejoins.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::lifecycle::roster::{Handshake, MEMBERS_MAX, entry_name};
use crate::protocol::model::id::NodeId;
use crate::protocol::model::replica_state::ServiceState;
use crate::protocol::model::stamp::Epoch;
use crate::protocol::model::time::Time;
use crate::protocol::model::version::VersionVector;
use crate::protocol::strong::context::{Context, View};
use crate::protocol::strong::history::Relation;
use crate::protocol::wire::event::Notice;
use crate::protocol::wire::hard_state::HardState;
use crate::protocol::wire::ledger::Voter;
use crate::protocol::wire::lineage::{Generation, Kind, Lineage};
use crate::protocol::wire::record::Append;
use recover::epoch_after;

mod recover;

pub(crate) use recover::{RecoveryPlan, RecoveryRefused};

/// The state of the node that took a backup.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BackupSource {
    generation: Generation,
    epoch: Epoch,
    /// Whether the node had stopped writing for a mode switch, or had voters and did not serve requests from its own
    /// copy. `fork` then treats the backup like one from strong mode.
    is_switching: bool,
    /// Whether the node needed a majority of the voters, and had none.
    has_lost_quorum: bool,
}

/// The peers' generations, according to their latest handshakes.
#[derive(Debug, Default)]
pub(crate) struct Generations {
    peers: BTreeMap<NodeId, PeerGeneration>,
    /// At the coordinator of a quorum-loss recovery, since when it has been fetching the surviving members' data. A
    /// restart resets this.
    fetching_since: Option<Time>,
    /// The last warning about other generations, so that it is not repeated.
    last_warning: Option<String>,
}

/// What a peer's last handshake said about its history.
#[derive(Debug)]
struct PeerGeneration {
    relation: Relation,
    /// The peer's name, which the roster may lack.
    name: Option<String>,
    is_superseded: bool,
    generation_number: u32,
    epoch: Epoch,
    /// The peer's voter id, if it has lost its consensus records and so cannot vote under that id any more.
    lost_voter_id: Option<Voter>,
    /// During a quorum-loss recovery, the peer's version vector, once the peer is in the new generation.
    vector: Option<VersionVector>,
}

impl BackupSource {
    /// Appends the first journal records of a directory that is restored from the backup. They begin a new generation
    /// with the random id `id`. `vector` is the backup's version vector.
    ///
    /// `epoch` is the latest epoch of any cell in the backup. A backup of release 0.1.0 does not record its node's
    /// epoch, so only the cells show in which mode it was taken.
    pub(crate) fn fork(&self, id: u64, epoch: Epoch, vector: &VersionVector, append: &mut Append) {
        let epoch = epoch.max(self.epoch);
        // A node that is restored from a backup of eventual mode (`Seeded`) may rejoin the cluster that the backup came
        // from. Any other backup begins a separate cluster, in a later epoch.
        let (kind, epoch) = if !epoch.is_strong() && !self.is_switching {
            (Kind::Seeded, epoch)
        } else {
            (Kind::Restored, epoch_after(epoch))
        };
        let mut generation = Generation { kind, ..self.generation.recovered(id, epoch, vector) };
        if !self.has_lost_quorum {
            // `recovered` has added the backup's generation to `replaced`, whose nodes stop serving when they meet this
            // one. Starting a copy of a healthy cluster must not stop the original, so remove it again.
            generation.replaced.pop();
        }
        // In a separate cluster, the first start retires the members that the backup lists.
        let has_old_roster = kind == Kind::Restored;
        let lineage = Lineage { has_old_roster, ..Lineage::new(generation, None) };
        let mut hard_state = HardState { lineage, ..HardState::default() };
        hard_state.raise_epoch(epoch);
        append.begin(crate::protocol::wire::record::Begin { incarnation: 0 });
        append.hard_state(&hard_state);
    }
}

impl Generations {
    /// Whether the last handshake of a peer showed the same history.
    pub(crate) fn has_same_history(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|it| it.relation == Relation::Same)
    }

    /// Whether a peer belongs to another generation, or to a separate strong cluster.
    pub(crate) fn is_foreign(&self, peer: NodeId) -> bool {
        let relation = self.peers.get(&peer).map(|it| it.relation);
        matches!(relation, Some(Relation::Foreign | Relation::Split))
    }

    /// The linked foreign peers that are not superseded, and so still serve clients as a separate cluster. Each comes
    /// with its name.
    pub(crate) fn separate_peers(&self, view: View<'_>) -> Vec<(NodeId, Option<String>)> {
        let foreign = view.gossip.peers().ids().filter(|peer| self.is_foreign(*peer));
        foreign
            .filter_map(|peer| Some((peer, self.peers.get(&peer)?)))
            .filter(|(_, peer_state)| !peer_state.is_superseded)
            .map(|(peer, peer_state)| (peer, peer_state.name.clone()))
            .collect()
    }

    /// Returns a warning that tells the operator what to do about nodes of different generations.
    pub(crate) fn generation_warning(&self, view: View<'_>) -> Option<String> {
        const REJOIN: &str = "move its data directory aside and start it empty";
        let ours = view.generation();
        if let Some(theirs) = view.hard_state.lineage.superseded_by {
            return Some(format!(
                "the cluster was recovered as generation {theirs} without this node, which keeps its \
                 data (`quorumor backup` copies it) but serves no clients. To rejoin, stop this node, \
                 {REJOIN}"
            ));
        }
        let linked = view.gossip.peers().ids().filter_map(|peer| self.peers.get(&peer));
        let foreign = linked.filter(|it| it.relation == Relation::Foreign);
        let (theirs, is_superseded) =
            foreign.map(|it| (it.generation_number, it.is_superseded)).max()?;
        if is_superseded && theirs >= ours {
            return Some("this node does not join peers that a recovery has left behind; it needs a link to a \
                 member of the recovered cluster (`--peer`)".to_owned());
        }
        let (which, side) = match theirs.cmp(&ours) {
            std::cmp::Ordering::Less => ("an older", "that generation"),
            std::cmp::Ordering::Equal => ("a different", "the side that you give up"),
            std::cmp::Ordering::Greater => ("a newer", "this generation"),
        };
        Some(format!(
            "this node (generation {ours}) exchanges no data with peers of {which} generation \
             ({theirs}). To rejoin, stop every node of {side}, {REJOIN}"
        ))
    }

    /// Returns the state that a backup records about this node.
    pub(crate) fn backup_source(&self, view: View<'_>, service: ServiceState) -> BackupSource {
        let needs_quorum = view.hard_state.has_group() && service != ServiceState::Local;
        BackupSource {
            generation: view.hard_state.lineage.generation.clone(),
            epoch: view.state.epoch(),
            is_switching: view.is_fenced() || needs_quorum,
            has_lost_quorum: needs_quorum && !self.has_working_majority(view),
        }
    }

    /// Whether a strong-mode message that a peer sent in `epoch` belongs to this generation. If the peer has sent no
    /// handshake yet, its message is accepted only if this node is in generation 0. This node's messages to itself are
    /// always accepted.
    pub(crate) fn shares_generation(&self, view: View<'_>, peer: NodeId, epoch: Epoch) -> bool {
        let generation = &view.hard_state.lineage.generation;
        match self.peers.get(&peer) {
            Some(peer_state) => peer_state.relation == Relation::Same && epoch >= generation.epoch,
            None => generation.kind == Kind::Original || peer == view.state.config().node,
        }
    }

    /// Stores a peer's generation. If the peer is of another generation or this node is superseded, warns the operator,
    /// but not twice in a row with the same text.
    fn record_peer(&mut self, cx: &mut Context<'_>, peer: NodeId, peer_state: PeerGeneration) {
        let may_warn = peer_state.relation == Relation::Foreign || cx.hard_state.is_superseded();
        let peers = &mut self.peers;
        if peers.len() >= MEMBERS_MAX {
            peers.retain(|peer, _| cx.gossip.peers().live(*peer).is_some());
        }
        peers.insert(peer, peer_state);
        if may_warn
            && let Some(warning) = self.generation_warning(cx.view())
            && self.last_warning.as_ref() != Some(&warning)
        {
            self.last_warning = Some(warning.clone());
            cx.state.notify(Notice::Warning(warning));
        }
    }

    /// The linked peers that are not foreign.
    pub(super) fn non_foreign_peers(&self, view: View<'_>) -> impl Iterator<Item = NodeId> {
        view.gossip.peers().ids().filter(move |peer| !self.is_foreign(*peer))
    }

    /// Records the generation that a peer has announced in its handshake. `relation` compares it with this node's.
    pub(crate) fn on_handshake(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        epoch: Epoch,
        handshake: &Handshake,
        relation: Relation,
    ) {
        // The group info is the peer's view of the voters and of its generation.
        let group_info = handshake.group_info.as_deref();
        let has_same_history = relation == Relation::Same;
        let peer_state = PeerGeneration {
            relation,
            name: handshake.entry.as_ref().filter(|_| !has_same_history).and_then(entry_name),
            is_superseded: group_info.is_some_and(|info| info.lineage.superseded_by.is_some()),
            generation_number: group_info
                .map_or(Generation::default().number, |info| info.lineage.generation.number),
            epoch,
            lost_voter_id: group_info.and_then(|info| info.lost_vote),
            vector: (has_same_history && cx.view().is_recovering())
                .then(|| handshake.digest.0.clone()),
        };
        self.record_peer(cx, peer, peer_state);
    }

    /// Moves this node to the generation in `lineage`. Gossip with each peer stops until its next handshake shows which
    /// generation it is in.
    pub(crate) fn move_to_generation(&mut self, cx: &mut Context<'_>, lineage: Lineage) {
        cx.state.notify(Notice::Info(format!("joined generation {}", lineage.generation.number)));
        cx.hard_state.join_generation(lineage);
        for peer_state in self.peers.values_mut() {
            peer_state.vector = None;
            if peer_state.relation == Relation::Same {
                peer_state.relation = Relation::AdoptionExpected;
            }
        }
        cx.gossip.close_all(cx.state, cx.output);
    }
}
